//! The work of a statement that runs further statements, and its rollback after an error.

use basalt_base::SqlResult;
use basalt_routine::RoutineContext;

use crate::errors::not_retried;

/// One attempt at the work of a statement.
pub(super) type Work<'w, T> = &'w mut dyn FnMut(&mut RoutineContext<'_>) -> SqlResult<T>;

/// Runs `work` as one statement of the current transaction.
pub(super) fn run_as_statement<T>(
    routine_context: &mut RoutineContext<'_>,
    work: Work<'_, T>,
) -> SqlResult<T> {
    let transaction = routine_context.transaction()?;
    let done = transaction.completed_statements();
    let notifications = routine_context.context.channels.statement_actions.borrow().count();
    let cursors = routine_context.context.routines.cursors.borrow().mark();
    let settings = routine_context.context.settings.borrow().overrides();
    let lasting_calls = transaction.lasting_calls.get();
    let statements = routine_context.context.routines.statements.borrow().clone();
    let output = work(routine_context);
    routine_context.report_released_snapshots(&transaction);
    routine_context.settle().and(output).map_err(|error| {
        transaction.roll_back_to(done);
        routine_context.engine.rollback_to_savepoint(&transaction);
        routine_context.context.channels.statement_actions.borrow_mut().truncate(notifications);
        routine_context.context.routines.cursors.borrow_mut().close_since(cursors);
        if error.is_table_changed() {
            if transaction.lasting_calls.get() != lasting_calls {
                return not_retried();
            }
            // The session repeats the statement.
            routine_context.context.routines.statements.replace(statements);
            routine_context.notices.clear();
            routine_context.context.settings.borrow_mut().rollback_to_savepoint(settings);
        }
        error
    })
}
