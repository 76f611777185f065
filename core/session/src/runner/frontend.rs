//! The interface between the statement runner and the caller of a statement.

use std::sync::Arc;

use basalt_base::{SqlResult, UserId};
use basalt_exec::{Memory, RowSink};
use basalt_plan::{Prepared, ResultColumn};
use basalt_types::{Datum, SqlType};

use super::checks::Caller;
use crate::context::SessionContext;
use crate::cursors::{CursorRows, ValueRows};
use crate::engine::{Interrupt, Notice, StatementEngine, Tag};

/// The services that the runner needs from the caller of one statement.
// An instance has one thread, so no future needs a `Send` bound.
#[allow(async_fn_in_trait)]
pub trait Frontend {
    type Engine: StatementEngine + ?Sized;

    fn caller(&self) -> Caller;

    fn engine(&self) -> &Self::Engine;

    fn context(&self) -> &SessionContext;

    fn context_mut(&mut self) -> &mut SessionContext;

    /// Returns the role whose memberships decide `SET ROLE`.
    fn session_user(&self) -> UserId;

    /// Returns the maximum number of named prepared statements.
    fn statements_max(&self) -> usize;

    /// Returns the maximum number of open cursors.
    fn cursors_max(&self) -> usize;

    /// Returns a new account for rows that outlive the statement.
    fn memory(&self) -> Memory;

    /// Derives the context's user, search path and formats from its settings.
    fn apply_settings(&mut self);

    /// Queues a message for the client.
    fn notice(&mut self, notice: Notice);

    /// Delivers result `rows` that the runner has produced itself.
    fn send_rows(&mut self, columns: &[ResultColumn], rows: &[Vec<Datum>]) -> SqlResult<()>;

    /// Lets other tasks run if the caller has used up its turn. Fails on an interrupt.
    async fn yield_if_needed(&mut self) -> SqlResult<()>;

    /// Waits until the commits that earlier results depend on are durable. This must precede a
    /// change of the session that no rollback undoes.
    async fn settle(&mut self) -> SqlResult<()>;

    /// Awaits an `operation` of the engine, subject to the statement's timeout and cancellation.
    async fn wait<T>(
        &mut self,
        operation: impl AsyncFnOnce(&Self::Engine, &SessionContext, &Interrupt) -> SqlResult<T>,
    ) -> SqlResult<T>;

    /// Plans `sql`, given the declared `types` of its leading parameters.
    async fn plan(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>>;

    /// Returns a plan of the prepared statement `name` for the current user and catalog, or `None`
    /// for an empty statement. Fails with SQLSTATE 26000 if it does not exist.
    async fn named_plan(&mut self, name: &str) -> SqlResult<Option<Arc<Prepared>>>;

    /// Checks a statement, runs it in the engine, and delivers its rows to the caller.
    async fn execute(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Tag>;

    /// Checks and runs a query, and adds its rows to `rows`.
    async fn collect(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()>;

    /// Checks and runs a query, and returns its rows. By default they are kept in memory.
    async fn materialize(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<CursorRows> {
        let mut rows = ValueRows::new(self.memory());
        self.collect(prepared, params, &mut rows).await?;
        Ok(CursorRows::Values(rows))
    }

    /// Like [`Frontend::materialize`], for the cursor `name`, which ends with its transaction. The
    /// caller may return only the first rows, and must then add the others before they are fetched.
    async fn open_cursor_rows(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<CursorRows> {
        let _ = name;
        self.materialize(prepared, params).await
    }

    /// Makes the rest of the statement run in one transaction, if none is in progress.
    fn require_transaction(&mut self) -> SqlResult<()>;

    /// Fires the deferred triggers that `SET CONSTRAINTS` has made immediate.
    async fn fire_immediate_triggers(&mut self) -> SqlResult<()>;
}
