//! Temporary tables.
//!
//! They are tables like others, in a schema of the session's own, `pg_temp_7` for the session with process id 7, that its
//! search path begins with. So they work wherever rows lie. The session drops the schema when it ends; what sessions left
//! that ended with their instance is dropped when another one there makes its first temporary table.
//!
//! What `ON COMMIT` says, and what `ROLLBACK` undoes, is done before the client is told that the transaction is over.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::roles::ADMIN;
use basalt_exec::Memory;
use basalt_pgwire::{Encoding, backend};
use basalt_plan::{OnCommit, Plan, Prepared};
use basalt_planner::bind::TEMPORARY_PREFIX;
use basalt_types::quote_identifier;

use super::engine::{Attempt, Call, Engine, Interrupt, SessionContext};
use super::pid;
use super::rows::{Presentation, ResultFormats, RowWriter};
use crate::message_loop::Conversation;

/// The temporary tables of a session, as far as the ends of transactions concern them.
#[derive(Debug, Default)]
pub(super) struct Temporary {
    /// Its schema, once it may have a table.
    schema: Option<String>,
    tables: Vec<Table>,
    /// Statements to be run before the client hears of the end of the transaction.
    due: Vec<String>,
}

#[derive(Debug)]
struct Table {
    /// The name with its schema, as SQL writes it.
    name: String,
    on_commit: OnCommit,
    /// The present transaction has made it.
    is_new: bool,
}

impl Temporary {
    /// What the search path begins with.
    pub fn schema(&self) -> Option<&str> {
        self.schema.as_deref()
    }

    /// A transaction has ended, if only one of a single statement.
    pub fn end_transaction(&mut self, is_committed: bool) {
        let due = &mut self.due;
        self.tables.retain_mut(|table| {
            let name = &table.name;
            if table.on_commit == OnCommit::Drop || (table.is_new && !is_committed) {
                due.push(format!("DROP TABLE IF EXISTS {name} CASCADE"));
                return false;
            }
            if table.on_commit == OnCommit::DeleteRows && is_committed {
                due.push(format!("DELETE FROM {name}"));
            }
            table.is_new = false;
            table.on_commit != OnCommit::PreserveRows
        });
    }
}

/// Whether a statement makes a temporary table, and what `ON COMMIT` says of it.
pub(super) fn made_by(prepared: &Prepared) -> Option<OnCommit> {
    match &prepared.plan {
        Plan::Ddl(change, _) => change.temporary,
        _ => None,
    }
}

impl<E: Engine> Conversation<E> {
    /// Gives the session its schema for temporary tables, unless it has it.
    pub(super) async fn open_temporary(&mut self) -> SqlResult<()> {
        if self.temporary.schema.is_some() {
            return Ok(());
        }
        let all = "SELECT string_agg(nspname, ' ') FROM pg_catalog.pg_namespace";
        if let Some(names) = self.ask_apart(all).await? {
            let instance = self.client.sessions.instance;
            for name in names.split(' ') {
                let pid = name.strip_prefix(TEMPORARY_PREFIX).and_then(|pid| pid.parse().ok());
                let is_left = |pid: &u32| {
                    pid::is_of(*pid, instance) && self.client.sessions.by_pid(*pid).is_none()
                };
                if pid.filter(is_left).is_some() {
                    self.run_apart(&drop_schema(name)).await?;
                }
            }
        }
        let pid = self.context.values.backend_pid;
        self.temporary.schema = Some(format!("{TEMPORARY_PREFIX}{pid}"));
        self.put_settings_in_force();
        Ok(())
    }

    /// A statement has made a temporary table.
    pub(super) fn note_temporary(&mut self, prepared: &Prepared) {
        let Some(on_commit) = made_by(prepared) else { return };
        let Plan::Ddl(change, _) = &prepared.plan else { return };
        if let Some(DdlRequest::CreateTable(create)) = &change.request {
            let (schema, name) = (quote_identifier(&create.schema), quote_identifier(&create.name));
            let is_new = self.block.is_some();
            if is_new || on_commit != OnCommit::PreserveRows {
                let name = format!("{schema}.{name}");
                self.temporary.tables.push(Table { name, on_commit, is_new });
            }
        }
    }

    /// Does what the end of a transaction asks for.
    pub(super) async fn settle_temporary(&mut self) {
        for sql in std::mem::take(&mut self.temporary.due) {
            // The table may be gone already.
            let _ = self.run_apart(&sql).await;
        }
    }

    /// Drops the temporary tables of the session.
    pub(super) async fn close_temporary(&mut self) {
        if let Some(schema) = std::mem::take(&mut self.temporary).schema {
            // Otherwise the next one does it.
            let _ = self.run_apart(&drop_schema(&schema)).await;
        }
    }

    /// The only value that a query of our own gives, as text; see [`Conversation::run_apart`].
    pub(super) async fn ask_apart(&self, sql: &str) -> SqlResult<Option<String>> {
        let rows = self.run_apart(sql).await?;
        let row = first_row(&rows).next();
        Ok(row.flatten().map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    /// Runs a statement of our own beside the client's transaction. The client hears nothing of it, and cannot interrupt it.
    /// Gives its rows as messages.
    pub(super) async fn run_apart(&self, sql: &str) -> SqlResult<Vec<u8>> {
        let context = self.context_apart();
        let prepared = self.engine.prepare(&context, sql, &[])?;
        self.run_prepared_apart(&context, &prepared).await
    }

    /// All rights, and so no schema but `pg_catalog` to search: the client may have made what it finds in others.
    pub(super) fn context_apart(&self) -> SessionContext {
        SessionContext {
            user: ADMIN,
            superuser: true,
            search_path: Arc::new([]),
            transaction: None,
            ..self.context.clone()
        }
    }

    pub(super) async fn run_prepared_apart(
        &self,
        context: &SessionContext,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<Vec<u8>> {
        let interrupt = Interrupt::default();
        let call = Call { prepared, params: &[], context, interrupt: &interrupt };
        let (formats, encoding) = (ResultFormats::default(), Encoding::UTF8);
        let columns = prepared.columns.as_deref().unwrap_or_default();
        let shown = Presentation { formats: &formats, style: &context.values.style, encoding };
        let memory = Memory::new(usize::MAX, &self.client.sessions.results);
        let mut buffer = Vec::new();
        let limit = self.client.sessions.limits.result_bytes;
        let mut rows = RowWriter::new(&mut buffer, columns, shown, limit, &memory);
        let outcome = match self.engine.try_execute(&call, &mut rows) {
            Attempt::Done(outcome) => outcome,
            Attempt::MustWait => self.engine.execute(&call, &mut rows).await,
        };
        outcome.result.map(|_| buffer)
    }
}

/// The tag and the length of a `DataRow`.
const DATA_ROW_HEADER: usize = 5;

/// The values of a result that has at most one row, from its messages.
pub(super) fn first_row(rows: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    backend::values_of(rows.get(DATA_ROW_HEADER..).unwrap_or_default())
}

pub(super) fn drop_schema(name: &str) -> String {
    format!("DROP SCHEMA IF EXISTS {} CASCADE", quote_identifier(name))
}
