//! The reporting of each client statement to the engine, for `pg_stat_statements` and the slow
//! statement log.
//!
//! Only the client's own session reports a statement, so it counts once, however often it is
//! retried and however many instances take part in it.

use std::time::Duration;

use basalt_base::{SqlResult, SqlState, UserId};
use basalt_cluster::statistics::StatementKey;
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Mono;

use crate::engine::Engine;
use crate::message_loop::Session;
use crate::output_queue::CommitBarrier;
use crate::statement_audit;

/// A client statement whose reply has been written, although perhaps not yet released.
#[derive(Debug)]
pub struct FinishedStatement<'a> {
    pub key: StatementKey,
    /// The text as the client sent it, which may contain secrets.
    pub text: &'a str,
    pub pid: i32,
    pub began: Mono,
    /// The number of rows returned or changed, or the SQLSTATE of the error.
    pub result: Result<u64, SqlState>,
    /// The barrier that holds the reply, if any.
    pub barrier: Option<CommitBarrier>,
    /// Whether the statement counts in `pg_stat_statements`.
    pub is_tracked: bool,
    /// The duration from which the statement is logged, or `None` if it never is.
    pub log_threshold: Option<Duration>,
}

/// The state of a session when a statement began, which the statement may change.
#[derive(Clone, Copy)]
pub(super) struct StatementStart {
    began: Mono,
    user: UserId,
}

impl<E: Engine> Session<E> {
    /// Starts to measure the client statement `prepared`.
    pub(super) fn start_timing(&mut self, prepared: &Prepared) -> StatementStart {
        (self.client.statement_rows, self.client.statement_barrier) = (0, None);
        self.client.shared.status.set_query_id(prepared.query_id);
        StatementStart { began: self.engine.now(), user: self.context.user }
    }

    /// Reports the statement `prepared`, which the client sent as `text` and which has ended with
    /// `result`.
    pub(super) fn end_timing(
        &mut self,
        start: StatementStart,
        prepared: &Prepared,
        text: &str,
        result: &SqlResult<()>,
    ) {
        let rows = result.is_ok().then_some(self.client.statement_rows);
        statement_audit::end_client_statement(&*self.engine, &self.context, prepared, rows);
        // As in PostgreSQL, `EXECUTE` counts as the statement that it names, and `PREPARE` not at
        // all.
        let named;
        let (prepared, text) = match &prepared.plan {
            Plan::Session(SessionStmt::Execute { name, explain: None, .. }) => {
                let Ok(Some(found)) = self.context.routines.statement(name) else { return };
                named = found;
                (&*named, &*named.text)
            }
            _ => (prepared, text),
        };
        let settings = self.settings.borrow();
        let is_tracked = match &prepared.plan {
            _ if result.is_err() => false,
            Plan::Session(SessionStmt::Prepare { .. }) => false,
            Plan::Query(_) | Plan::Point(_) => settings.tracking().tracks_queries,
            Plan::Insert(_) | Plan::Update(_) | Plan::Delete(_) | Plan::Merge(_) => {
                settings.tracking().tracks_queries
            }
            _ => settings.tracking().tracks_utilities,
        };
        let (query_id, database) = (prepared.query_id, self.context.database);
        self.engine.record_statement(FinishedStatement {
            key: StatementKey { query_id, user: start.user, database },
            text,
            pid: self.context.values.backend_pid,
            began: start.began,
            result: result.as_ref().map(|()| self.client.statement_rows).map_err(|e| e.state),
            barrier: self.client.statement_barrier.take(),
            is_tracked,
            log_threshold: settings.log_threshold(),
        });
    }
}
