//! The work of a statement that runs further statements, and its rollback after an error.

use basalt_base::SqlResult;
use basalt_routine::RoutineContext;
use basalt_session::Undo;

use crate::foundations::errors::not_retried;

/// One attempt at the work of a statement.
pub(super) type Work<'w, T> = &'w mut dyn FnMut(&mut RoutineContext<'_>) -> SqlResult<T>;

/// Runs `work` as one statement of the current transaction.
pub(super) fn run_as_statement<T>(
    routine_context: &mut RoutineContext<'_>,
    work: Work<'_, T>,
) -> SqlResult<T> {
    let transaction = routine_context.transaction()?;
    let (done, mark) = (transaction.completed_statements(), routine_context.context.mark());
    let lasting_calls = transaction.lasting_calls.get();
    let output = work(routine_context);
    routine_context.report_released_snapshots(&transaction);
    routine_context.settle().and(output).map_err(|error| {
        transaction.roll_back_to(done);
        routine_context.engine.rollback_to_savepoint(&transaction);
        // The session repeats a statement after a schema change, unless it has had lasting effects.
        if error.is_table_changed() && transaction.lasting_calls.get() == lasting_calls {
            routine_context.roll_back_session(&mark, Undo::Attempt);
            routine_context.notices.clear();
            return error;
        }
        routine_context.roll_back_session(&mark, Undo::Failure);
        if error.is_table_changed() { not_retried() } else { error }
    })
}
