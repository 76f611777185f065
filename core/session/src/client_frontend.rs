//! The statement runner's view of a client, and the parts of utility statements that concern the
//! portals of the extended protocol.

use std::borrow::Cow;
use std::sync::Arc;

use basalt_base::{SqlResult, UserId};
use basalt_exec::{Memory, RowSink};
use basalt_parser::{DiscardTarget, Fetch, SessionStmt};
use basalt_plan::{Plan, Prepared, ResultColumn};
use basalt_types::{Datum, SqlType};

use crate::context::SessionContext;
use crate::cursors::{BINARY, CursorRows, ValueRows, duplicate};
use crate::engine::{Engine, Interrupt, LockReleaseScope, Notice, Tag};
use crate::execution::{self, RowDestination};
use crate::message_loop::{Session, execution};
use crate::producer::{Owner, Query};
use crate::replay::journal::Obstacle;
use crate::result_rows::{ResultEncoding, ResultFormats, RowWriter};
use crate::row_handles;
use crate::runner::{self, Caller, Frontend};

/// A client's session, with the result formats of its current statement.
pub(super) struct ClientFrontend<'a, E> {
    pub session: &'a mut Session<E>,
    pub formats: &'a ResultFormats,
}

/// Returns whether `prepared`, which has succeeded, leaves work for [`Session::finish_statement`].
#[inline]
pub(super) fn needs_finishing(context: &SessionContext, prepared: &Prepared) -> bool {
    matches!(prepared.plan, Plan::Ddl(..))
        || context.channels.statement_actions.borrow().count() > 0
}

impl<E: Engine> Session<E> {
    /// Queues the notifications of a statement that has succeeded with `tag`, and
    /// [completes](runner::finish_ddl) it if it is a schema change. Returns its final tag.
    pub(super) async fn finish_statement(
        &mut self,
        prepared: &Prepared,
        params: &[Datum],
        tag: Tag,
    ) -> SqlResult<Tag> {
        self.queue_channel_actions().await?;
        let mut frontend = ClientFrontend { session: self, formats: &ResultFormats::default() };
        runner::finish_ddl(&mut frontend, prepared, params, tag).await
    }

    /// Runs a utility statement other than transaction control.
    pub(super) async fn run_utility(
        &mut self,
        stmt: &SessionStmt,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        formats: &ResultFormats,
    ) -> SqlResult<Tag> {
        // Cursors share their namespace with portals.
        let mut is_portal = |name| {
            !self.context.routines.cursors.borrow().contains(name)
                && self.portals.get_mut(name).is_ok()
        };
        match stmt {
            SessionStmt::Declare { name, .. } if is_portal(name) => {
                return Err(duplicate(name, "already exists"));
            }
            SessionStmt::Fetch { name, fetch: Fetch::Forward(count @ 0..), is_move: true }
                if is_portal(name) =>
            {
                return self.move_portal(name, usize::try_from(*count).unwrap_or(usize::MAX)).await;
            }
            SessionStmt::Close { name: Some(name) } if is_portal(name) => {
                self.portals.remove(name);
                return Ok(Tag { command: "CLOSE CURSOR", rows: None });
            }
            SessionStmt::Close { name: None } | SessionStmt::Discard(DiscardTarget::All) => {
                self.portals.clear()
            }
            _ => {}
        }
        let tag = runner::run_utility(
            &mut ClientFrontend { session: self, formats },
            stmt,
            prepared,
            params,
        )
        .await?;
        self.queue_channel_actions().await?;
        match stmt {
            // The cursor may be kept only if the rows that it has read are committed.
            SessionStmt::Declare { name, .. } if self.block.is_none() => {
                if let Err(error) = self.wait_for_commit().await {
                    return runner::close_cursor(&self.context, name).and(Err(error));
                }
            }
            SessionStmt::Discard(target @ (DiscardTarget::All | DiscardTarget::Temp))
                if self.block.is_none() =>
            {
                if *target == DiscardTarget::All {
                    let pid = self.context.values.backend_pid;
                    if let Some(release) =
                        self.engine.release_locks(pid, LockReleaseScope::Discarded)
                    {
                        release.await;
                    }
                    self.drop_temp_schema().await;
                }
                // No rollback can restore the temporary schema, so it leaves the search path.
                self.context.routines.temporary.take();
                self.apply_settings();
            }
            _ => {}
        }
        Ok(tag)
    }
}

impl<E: Engine> Frontend for ClientFrontend<'_, E> {
    type Engine = E;

    fn caller(&self) -> Caller {
        Caller::Client
    }

    fn engine(&self) -> &E {
        &self.session.engine
    }

    fn context(&self) -> &SessionContext {
        &self.session.context
    }

    fn context_mut(&mut self) -> &mut SessionContext {
        &mut self.session.context
    }

    fn session_user(&self) -> UserId {
        self.session.session_role.id
    }

    fn statements_max(&self) -> usize {
        self.session.client.sessions.limits.statements
    }

    fn cursors_max(&self) -> usize {
        self.session.client.sessions.limits.portals
    }

    fn memory(&self) -> Memory {
        let sessions = &self.session.client.sessions;
        Memory::new(sessions.limits.result_bytes, &self.context().memory)
    }

    fn apply_settings(&mut self) {
        self.session.apply_settings();
    }

    fn notice(&mut self, notice: Notice) {
        self.session.client.notice(&notice);
    }

    fn send_rows(&mut self, columns: &[ResultColumn], rows: &[Vec<Datum>]) -> SqlResult<()> {
        let mut rows = Cow::Borrowed(rows);
        if row_handles::uses_handles(self.context(), columns) {
            row_handles::shorten(self.context(), columns, rows.to_mut(), || self.memory())?;
        }
        let Session { client, context, .. } = &mut *self.session;
        let encoding = ResultEncoding {
            formats: self.formats,
            style: &context.values.style,
            encoding: client.encoding,
        };
        let (limit, out) = (client.sessions.limits.result_bytes, &mut client.out);
        let mut writer = RowWriter::new(&mut out.bytes, columns, encoding, limit, &out.memory);
        rows.iter().try_for_each(|row| writer.row(row))
    }

    async fn yield_if_needed(&mut self) -> SqlResult<()> {
        self.session.yield_if_needed(0).await
    }

    async fn settle(&mut self) -> SqlResult<()> {
        self.session.wait_for_barriers().await
    }

    async fn wait<T>(
        &mut self,
        operation: impl AsyncFnOnce(&E, &SessionContext, &Interrupt) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let Session { engine, context, client, .. } = &*self.session;
        let (engine, context, shared) = (engine.clone(), context.clone(), client.shared.clone());
        self.session.wait_for(operation(&engine, &context, &shared.interrupt)).await
    }

    async fn plan(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        self.session.plan(sql, types).await
    }

    async fn named_plan(&mut self, name: &str) -> SqlResult<Option<Arc<Prepared>>> {
        self.session.current_plan(name).await
    }

    async fn execute(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Tag> {
        self.session.check_statement(prepared)?;
        let Session { client, engine, context, settings, .. } = &mut *self.session;
        let execution = execution(context, settings, prepared, params, self.formats);
        let tag = execution::run(client, &**engine, execution, RowDestination::Reply).await?;
        if !needs_finishing(context, prepared) {
            return Ok(tag);
        }
        Box::pin(self.session.finish_statement(prepared, params, tag)).await
    }

    async fn collect(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.session.check_may_run(prepared)?;
        let Session { client, engine, context, settings, .. } = &mut *self.session;
        if prepared.is_lazy() {
            client.journal.give_up(Obstacle::Cursor);
        }
        let execution = execution(context, settings, prepared, params, self.formats);
        execution::collect(client, &**engine, execution, rows).await?;
        self.session.queue_channel_actions().await
    }

    async fn materialize(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<CursorRows> {
        self.session.check_may_run(prepared)?;
        // The plan of a cursor that is opened again does not correspond to its text.
        if prepared.procedural.is_some() {
            self.session.client.journal.give_up(Obstacle::Cursor);
        }
        self.session
            .materialize(prepared, params, BINARY, usize::MAX)
            .await
            .map(CursorRows::Spooled)
    }

    async fn open_cursor_rows(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<CursorRows> {
        let columns = prepared.columns.as_deref().unwrap_or_default();
        if prepared.access.locks_any_rows() && row_handles::uses_handles(self.context(), columns) {
            // Spooled rows are in binary format, which a long row identifier does not have.
            let mut rows = ValueRows::new(self.memory());
            self.collect(prepared, params, &mut rows).await?;
            return Ok(CursorRows::Values(rows));
        }
        if !self.session.may_suspend(prepared) {
            return self.materialize(prepared, params).await;
        }
        self.session.check_may_run(prepared)?;
        let (formats, encoding) = (ResultFormats::all(BINARY.format), BINARY.encoding);
        let query =
            Query { prepared: prepared.clone(), params: params.to_vec(), formats, encoding };
        let rows = self.session.start_producer(Owner::Cursor(name.to_owned()), query).await?;
        Ok(CursorRows::Spooled(rows))
    }

    fn require_transaction(&mut self) -> SqlResult<()> {
        self.session.begin_implicit();
        Ok(())
    }

    async fn fire_immediate_triggers(&mut self) -> SqlResult<()> {
        self.session.fire_deferred_triggers(false).await
    }
}
