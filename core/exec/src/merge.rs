//! The per-row logic of MERGE.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::{Merge, MergeAction};

use super::ExecContext;
use super::operator::{Row, evaluated};
use crate::write_set::{Changes, Place};

/// Applies the first matching WHEN clause to a source row. Returns whether a row was inserted,
/// updated or deleted.
pub(super) fn merge_row(
    plan: &Merge,
    row: &Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    // Primary key columns are never NULL, so a NULL means that no target row matched.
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

/// Returns the location and values of the matched target row. Fails with 21000 if the statement has
/// already changed it.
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
