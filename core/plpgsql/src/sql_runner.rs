//! The services that a program needs in addition to running statements.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_exec::{Memory, SqlRunner};
use basalt_parser::Fetch;
use basalt_plan::Prepared;
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType, TextContext};

use crate::trace::Trace;

/// The database as a PL/pgSQL routine sees it. A transaction is always in progress.
pub trait RoutineRunner: SqlRunner {
    /// Returns the current role.
    fn user(&self) -> UserId;

    /// Evaluates a query that [is an expression](Prepared::is_expression).
    fn evaluate(&mut self, query: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Datum>;

    /// Returns whether statements can need round trips, which a batch would save.
    fn may_batch(&self) -> bool;

    /// Runs some of the first `statements`, each with its parameters, as if one after another.
    /// `is_last` promises that if all succeed, the routine returns without an error or further SQL.
    fn execute_batch(
        &mut self,
        statements: Vec<(Arc<Prepared>, Vec<Datum>)>,
        is_last: bool,
    ) -> BatchOutcome;

    /// Returns SQL text that names the domain of the field `at` of `row`, if that has a domain with
    /// constraints.
    fn field_domain(&self, row: CompositeType, at: usize) -> Option<String>;

    /// Returns whether a user-defined cast applies to the assignment of a value of `from` to `to`.
    fn has_user_cast(&self, from: SqlType, to: SqlType) -> bool;

    /// Returns the settings for converting between values and text.
    fn text_context(&self) -> TextContext<'_>;

    /// Returns the value of a setting, or `None` if it does not exist.
    fn setting(&self, name: &str) -> Option<String>;

    /// Returns a new account for buffered rows.
    fn memory(&self) -> Memory;

    /// Queues a message for the client.
    fn notice(&mut self, severity: &'static str, message: SqlError);

    /// Returns the top of the call stack. Each routine stores its own entry there while it runs.
    fn trace(&mut self) -> &mut Option<Rc<Trace>>;

    /// Sets a savepoint for a block with exception handlers.
    fn begin_subtransaction(&mut self) -> SqlResult<()>;

    /// Releases the latest savepoint.
    fn commit_subtransaction(&mut self);

    /// Rolls back to the latest savepoint and releases it.
    ///
    /// # Errors
    /// Fails after a conflict or an interrupt, which no handler may catch.
    fn roll_back_subtransaction(&mut self) -> SqlResult<()>;

    /// Commits or rolls back the transaction, and begins another.
    ///
    /// # Errors
    /// `2D000` if the transaction belongs to a caller or has a savepoint.
    fn restart_transaction(&mut self, end: TransactionEnd) -> SqlResult<()>;

    /// Opens a cursor in the session, and returns its name.
    ///
    /// # Errors
    /// `42P03` if the name is in use, and the errors of the query.
    fn open_cursor(&mut self, cursor: OpenCursor) -> SqlResult<Arc<str>>;

    /// Moves one of the session's cursors.
    ///
    /// # Errors
    /// `34000` if it does not exist, or `55000` if it cannot move backward.
    fn fetch_cursor(&mut self, name: &str, fetch: Fetch) -> SqlResult<Fetched>;

    /// Closes one of the session's cursors.
    ///
    /// # Errors
    /// `34000` if it does not exist, or `0A000` if its query has done work for rows that were not
    /// read.
    fn close_cursor(&mut self, name: &str) -> SqlResult<()>;
}

/// The outcome of [`RoutineRunner::execute_batch`].
pub enum BatchOutcome {
    /// The results of the first statements, if any. Only the last can be an error.
    Ran(Vec<SqlResult<BatchedRows>>),
    /// The batch has met a lock or an error, and has had no effect.
    Undone,
}

/// The result of a statement that has succeeded in a batch.
pub struct BatchedRows {
    pub rows: Vec<Vec<Datum>>,
    /// The number of rows that the statement has returned or changed.
    pub count: u64,
}

/// A `COMMIT` or `ROLLBACK` in a procedure.
#[derive(Clone, Copy, Debug)]
pub struct TransactionEnd {
    pub commits: bool,
    /// Whether the next transaction has the same modes (`AND CHAIN`).
    pub chains: bool,
}

/// A request to open a cursor.
pub struct OpenCursor {
    /// The name, or `None` to generate one.
    pub name: Option<Arc<str>>,
    pub query: Arc<Prepared>,
    pub params: Vec<Datum>,
    /// `SCROLL`, `NO SCROLL`, or `None` for neither.
    pub scroll: Option<bool>,
    /// Whether a loop reads the cursor, which must then outlast a `COMMIT` in that loop.
    pub is_pinned: bool,
    /// Whether that loop is over a query, so that the cursor has no variable.
    pub is_query_loop: bool,
}

/// The result of moving a cursor.
pub struct Fetched {
    pub query: Arc<Prepared>,
    /// The number of rows passed.
    pub count: u64,
    /// The first of them.
    pub row: Option<Vec<Datum>>,
}
