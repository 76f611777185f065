//! The interface through which procedural code runs SQL statements.
//!
//! A procedure, trigger or plugin is synchronous code on a fiber. It calls its [`SqlRunner`] for
//! each statement, and the call returns when the statement has finished, wherever its rows are.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::Prepared;
use basalt_types::{Datum, SqlType};

use crate::sink::RowSink;

/// The database as procedural code sees it. Statements run as the current role, and in the current
/// transaction if there is one.
pub trait SqlRunner {
    /// Plans one statement. `types` holds the types of its leading parameters, with `Unknown` for
    /// those to be inferred.
    fn prepare(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>>;

    /// Returns whether a plan that the caller has kept may still be executed.
    fn is_current(&self, prepared: &Prepared) -> bool;

    /// Runs a current plan, sends its result to `rows`, and returns the number of rows that it
    /// returned or changed.
    ///
    /// # Errors
    /// A failed statement changes no rows, and the transaction can continue. The exceptions are
    /// conflicts and interrupts: after one of them, every further statement and the commit fail
    /// with the same error, so ignoring it does no harm.
    fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64>;

    /// Accounts for one step of a loop, and lets other tasks run if the time slice is used up.
    ///
    /// # Errors
    /// Fails if the statement that started the code has been interrupted.
    fn charge(&mut self) -> SqlResult<()>;
}
