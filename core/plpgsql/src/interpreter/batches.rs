//! Groups of consecutive SQL statements that run as one batch, to save round trips.
//!
//! ```text
//!   UPDATE account SET … WHERE id = a;            ┐
//!   SELECT balance INTO x FROM account WHERE …;   │ one batch
//!   UPDATE branch SET … WHERE id = b;             ┘
//!   INSERT INTO history VALUES (a, x);              depends on x
//! ```
//! The first statement of a group runs the others ahead of time. Each then takes its turn as usual,
//! except that its result is already there, so `FOUND`, `ROW_COUNT`, assignments and error contexts
//! need no rules of their own. A group contains no savepoint, so an error in any turn also undoes
//! the statements that have run ahead.
//!
//! Only current plans join a group, because planning can fail, and must do so in its turn.
//!
//! A group can also carry the commit of its transaction, if the routine is certain to return after
//! it. Its results must then need no conversion, and it must be followed by the end of the routine
//! or by `RETURN` of a variable.

use basalt_base::SqlResult;
use basalt_exec::RowSink;
use basalt_types::SqlType;

use super::Interpreter;
use super::plans::{Bound, volatile_command};
use crate::ast::{
    CachedPlan, IntoClause, Query, Reference, Slot, Sql, Statement, StatementKind, Target,
};
use crate::sql_runner::{BatchOutcome, BatchedRows};

/// The maximum number of statements in a group.
const GROUP_STATEMENTS_MAX: usize = 32;
/// The limit on the consecutive failures to batch a group that count. Each doubles the number of
/// executions for which the group is left alone.
const MISSES_MAX: u8 = 6;

/// Returns the SQL and the `INTO` clause of `kind`, if it is a statement that can join a group.
#[inline(always)]
pub fn groupable(kind: &StatementKind) -> Option<(&Sql, Option<&IntoClause>)> {
    match kind {
        StatementKind::Perform(sql) => Some((sql, None)),
        StatementKind::Run { query: Query::Static(sql), into } => Some((sql, into.as_ref())),
        _ => None,
    }
}

/// Sends the rows of a statement that has run ahead to `sink`, and returns its row count.
pub fn replay(result: SqlResult<BatchedRows>, sink: &mut dyn RowSink) -> SqlResult<u64> {
    let BatchedRows { rows, count } = result?;
    rows.iter().try_for_each(|row| sink.row(row)).map(|()| count)
}

impl Interpreter<'_> {
    /// Runs the group at the start of `statements` as a batch, if that pays. Returns the number of
    /// statements that must not start another group.
    #[inline(never)]
    pub(super) fn run_ahead(&mut self, statements: &[Statement]) -> usize {
        assert!(self.early_results.is_empty(), "a group starts within another");
        let [first, second, ..] = statements else { return 0 };
        let (Some((sql, _)), Some(_)) = (groupable(&first.kind), groupable(&second.kind)) else {
            return 0;
        };
        self.may_batch = self.sql_runner.may_batch();
        let Some(head) = sql.plan.borrow().clone().filter(|_| self.may_batch) else { return 0 };
        if head.batch_skips.replace(head.batch_skips.get().saturating_sub(1)) > 0 {
            return 0;
        }
        let group = self.bind_group(statements);
        let is_last = group.len() > 1 && self.returns_after(&group, statements);
        let (plans, calls): (Vec<_>, Vec<_>) = (group.into_iter())
            .map(|bound| (bound.plan.clone(), (bound.plan.prepared.clone(), bound.params)))
            .unzip();
        let covered = match self.sql_runner.execute_batch(calls, is_last) {
            BatchOutcome::Ran(results) => {
                self.early_results.extend(plans.into_iter().zip(results));
                self.early_results.len()
            }
            // The rest of the group would probably meet the same lock or error.
            BatchOutcome::Undone => plans.len(),
        };
        let misses = head.batch_misses.get();
        if self.early_results.len() > 1 {
            head.batch_misses.set(0);
        } else {
            head.batch_skips.set((1 << misses) - 1);
            head.batch_misses.set((misses + 1).min(MISSES_MAX));
        }
        covered
    }

    /// Binds the first of `statements` for as long as they do not depend on each other's results.
    fn bind_group(&mut self, statements: &[Statement]) -> Vec<Bound> {
        let (mut group, mut assigned) = (Vec::new(), Vec::<Slot>::new());
        let mut may_have_failed = false;
        for statement in statements.iter().take(GROUP_STATEMENTS_MAX) {
            let Some((sql, into)) = groupable(&statement.kind) else { break };
            if sql.references.iter().any(|reference| assigned.contains(&reference.slot)) {
                break;
            }
            let Some(bound) = self.bind_if_planned(sql) else { break };
            // A statement that is never reached must not wait for a lock.
            if may_have_failed && volatile_command(&bound.plan.prepared).is_some() {
                break;
            }
            group.push(bound);
            let targets = into.map_or(&[][..], |into| &into.targets);
            if !targets.iter().all(|target| self.is_plain(target)) {
                break;
            }
            may_have_failed |= into.is_some_and(|into| into.is_strict)
                || targets.iter().any(|target| self.program.variables[target.slot].is_not_null);
            assigned.extend(targets.iter().map(|target| target.slot).chain([self.program.found]));
        }
        group
    }

    /// Returns whether the routine is certain to return once `group`, the first of `statements`,
    /// has succeeded.
    fn returns_after(&self, group: &[Bound], statements: &[Statement]) -> bool {
        let program = self.program;
        let needs_no_value = self.result_type == SqlType::Void || !program.outputs.is_empty();
        let returns = match statements.get(group.len()).map(|next| &next.kind) {
            None => {
                let end = |list: &[Statement]| list.as_ptr_range().end;
                needs_no_value && end(statements) == end(&program.body.statements)
            }
            Some(StatementKind::Return(None)) => needs_no_value,
            Some(StatementKind::Return(Some(sql))) => match sql.references[..] {
                [Reference { slot, field: None, .. }] => {
                    sql.is_reference && self.types[slot].ty == self.result_type
                }
                _ => false,
            },
            Some(_) => false,
        };
        returns
            && !program.options.returns_set
            && !self.result_type.is_row()
            && group
                .iter()
                .zip(statements)
                .all(|(bound, statement)| self.accepts_any_result(&statement.kind, &bound.plan))
    }

    /// Returns whether the statement `kind` of a group cannot fail in its turn, after `plan` has
    /// returned at most one row.
    fn accepts_any_result(&self, kind: &StatementKind, plan: &CachedPlan) -> bool {
        let StatementKind::Run { into, .. } = kind else { return true };
        let (Some(into), Some(columns)) = (into, &plan.prepared.columns) else {
            return into.is_none() && plan.prepared.columns.is_none();
        };
        !into.is_strict
            && plan.row_type().is_ok()
            && into.targets.len() <= columns.len()
            && into.targets.iter().zip(columns.iter()).all(|(target, column)| {
                let ty = &self.types[target.slot];
                self.is_plain(target)
                    && !self.program.variables[target.slot].is_not_null
                    && !ty.ty.is_row()
                    && ty.ty.uncollated() == column.ty.uncollated()
                    && (ty.typmod < 0 || ty.typmod == column.typmod)
            })
    }

    /// Returns whether an assignment to `target` evaluates no subscript or domain constraint, which
    /// could see the writes of later statements.
    fn is_plain(&self, Target { slot, path }: &Target) -> bool {
        let ty = &self.types[*slot];
        let has_plain_fields = || match ty.ty {
            SqlType::Composite(row) => row.try_shape().is_ok_and(|shape| {
                shape.fields.iter().enumerate().all(|(at, field)| {
                    !field.ty.is_row() && self.sql_runner.field_domain(row, at).is_none()
                })
            }),
            _ => true,
        };
        path.is_empty() && ty.domain.is_none() && has_plain_fields()
    }
}
