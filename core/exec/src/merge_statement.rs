//! The per-row logic of MERGE.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::{Merge, MergeAction};

use super::ExecContext;
use super::operator::{Row, eval_exprs};
use crate::prefetch::announce_nextval;
use crate::write_set::{RowLocation, WriteSet};

/// The action that a MERGE takes for one row.
pub struct MergeStep<'p> {
    pub action: &'p MergeAction,
    /// The row to insert, if it was evaluated in advance.
    inserted: Option<Row>,
}

impl<'p> MergeStep<'p> {
    /// Chooses the first matching WHEN clause for `row`, a source row joined with its target row.
    pub fn choose(plan: &'p Merge, row: &Row, context: &ExecContext<'_>) -> SqlResult<Self> {
        // Primary key columns are never NULL, so a NULL means that no target row matched.
        let is_matched =
            !row[plan.target_offset + usize::from(plan.table.primary_key[0])].is_null();
        for clause in plan.clauses.iter().filter(|clause| clause.is_matched == is_matched) {
            if let Some(condition) = &clause.condition
                && !condition.eval_condition(row, &context.eval)?
            {
                continue;
            }
            return Ok(MergeStep { action: &clause.action, inserted: None });
        }
        Ok(MergeStep { action: &MergeAction::Nothing, inserted: None })
    }

    /// Chooses the step for each of `rows`. Evaluates the rows to insert, in order to announce the
    /// reads that will check their keys against `changes`.
    pub fn choose_ahead(
        plan: &'p Merge,
        rows: &[Row],
        changes: &WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> Vec<SqlResult<Self>> {
        let steps: Vec<_> = rows.iter().map(|row| MergeStep::choose(plan, row, context)).collect();
        for step in steps.iter().flatten() {
            if let MergeAction::Insert(values) = step.action {
                announce_nextval(values, 1, context);
            }
        }
        let evaluate = |(step, row): (SqlResult<Self>, &Row)| {
            let mut step = step?;
            if let MergeAction::Insert(values) = step.action {
                let new = step.inserted.insert(eval_exprs(values.iter(), row, context)?);
                changes.announce_insert(new, None, context);
            }
            Ok(step)
        };
        steps.into_iter().zip(rows).map(evaluate).collect()
    }

    /// Buffers the modification for `row` in `changes`. Returns whether a row was inserted, updated
    /// or deleted.
    pub fn apply(
        self,
        plan: &Merge,
        row: &Row,
        changes: &mut WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        match self.action {
            MergeAction::Nothing => return Ok(false),
            MergeAction::Delete => {
                let (location, old) = target_row(plan, row, changes)?;
                changes.delete(location, &old, context)?;
            }
            MergeAction::Update(assignments) => {
                let (location, old) = target_row(plan, row, changes)?;
                let mut new = old.clone();
                for (column, value) in assignments {
                    new[usize::from(*column)] = value.eval(row, &context.eval)?;
                }
                changes.update(location, &old, new, context)?;
            }
            MergeAction::Insert(values) => {
                let evaluate = || eval_exprs(values.iter(), row, context);
                let mut new = self.inserted.map_or_else(evaluate, Ok)?;
                changes.complete_row(&mut new, context)?;
                let location = changes.locate(&new)?;
                if let Some(conflict) = changes.conflict(&location, &new, context)? {
                    return Err(changes.unique_violation(&conflict, &new, context));
                }
                changes.put(location, None, &new, context)?;
            }
        }
        Ok(true)
    }
}

/// Extracts the target table's row from the joined MERGE `row`, and returns its location and
/// values. Fails with 21000 if `changes` shows that the statement has already modified that target
/// row.
fn target_row(plan: &Merge, row: &Row, changes: &WriteSet<'_>) -> SqlResult<(RowLocation, Row)> {
    let old = row[plan.target_offset..plan.target_offset + plan.table.columns.len()].to_vec();
    let location = changes.locate(&old)?;
    if changes.is_changed(&location) {
        let message = "MERGE command cannot affect row a second time";
        return Err(SqlError::new(SqlState::CardinalityViolation, message)
            .with_hint("Ensure that not more than one source row matches any one target row."));
    }
    Ok((location, old))
}
