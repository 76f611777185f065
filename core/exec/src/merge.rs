//! What MERGE does about one row of its source.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::{Merge, MergeAction};

use super::ExecContext;
use super::operator::{Row, evaluated};
use crate::write_set::{Changes, Place};

/// Whether a row was inserted, changed or deleted.
pub(super) fn merge_row(
    plan: &Merge,
    row: &Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    // No column of a key is NULL in a row that is there.
    let is_matched = !row[plan.first + usize::from(plan.table.primary_key[0])].is_null();
    for clause in plan.clauses.iter().filter(|clause| clause.is_matched == is_matched) {
        if let Some(condition) = &clause.condition
            && !condition.eval_condition(row, &context.eval)?
        {
            continue;
        }
        match &clause.action {
            MergeAction::Nothing => return Ok(false),
            MergeAction::Delete => {
                let (place, _) = matched(plan, row, changes, context)?;
                changes.delete(place, context)?;
            }
            MergeAction::Update(assignments) => {
                let (place, old) = matched(plan, row, changes, context)?;
                let mut new = old.clone();
                for (column, value) in assignments {
                    new[usize::from(*column)] = value.eval(row, &context.eval)?;
                }
                changes.renew(place, &old, new, context)?;
            }
            MergeAction::Insert(values) => {
                let mut new = evaluated(values.iter(), row, context)?;
                changes.complete_row(&mut new, context)?;
                let place = changes.place(&new, context)?;
                if let Some(conflict) = changes.conflict(&place, &new, context)? {
                    return Err(changes.violation(&conflict, &new, context));
                }
                changes.put(place, &new, context)?;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

/// The row of the table, and where it is. `21000` if the statement has changed it already.
fn matched(
    plan: &Merge,
    row: &Row,
    changes: &Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<(Place, Row)> {
    let old = row[plan.first..plan.first + plan.table.columns.len()].to_vec();
    let place = changes.place(&old, context)?;
    if changes.has(&place) {
        let message = "MERGE command cannot affect row a second time";
        return Err(SqlError::new(SqlState::CardinalityViolation, message)
            .with_hint("Ensure that not more than one source row matches any one target row."));
    }
    Ok((place, old))
}
