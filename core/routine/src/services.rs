//! The services that the PL/pgSQL interpreter needs besides statements: subtransactions, cursors
//! and messages.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_exec::{Memory, NullSink};
use basalt_parser::{CursorOptions, Fetch};
use basalt_plan::Prepared;
use basalt_plpgsql::{BatchOutcome, Fetched, OpenCursor, RoutineRunner, Trace, TransactionEnd};
use basalt_session::cursors::{CursorDefinition, LoopBatch, no_cursor};
use basalt_session::{Notice, SessionMark, Undo, runner};
use basalt_types::composite::CompositeType;
use basalt_types::function_def::{AliasKind, DomainRef};
use basalt_types::{Datum, SqlType, TextContext};

use crate::frames::Savepoint;
use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Returns the current state of the transaction and its session.
    pub(crate) fn savepoint(&self) -> SqlResult<Savepoint> {
        Ok(Savepoint {
            is_nested: false,
            completed_statements: self.transaction()?.completed_statements(),
            session: self.context.mark(),
            locks: self.engine.locks_mark(),
        })
    }

    /// Undoes the changes to the session since `savepoint`.
    pub(crate) fn restore_session(&mut self, savepoint: &Savepoint, undo: Undo) {
        self.roll_back_session(&savepoint.session, undo);
        self.release_locks_since(savepoint.locks);
    }

    /// Undoes the changes to the session since `mark`, other than its locks.
    pub fn roll_back_session(&mut self, mark: &SessionMark, undo: Undo) {
        if self.context.roll_back(mark, undo) {
            self.apply_settings();
        }
    }

    /// Checks that the cursor `name` exists. If a delegated call does not find it, its session may
    /// have it.
    fn require_cursor(&mut self, name: &str) -> SqlResult<()> {
        if self.context.routines.cursors.borrow().contains(name) {
            return Ok(());
        }
        self.require_session().and(Err(no_cursor(name)))
    }
}

impl RoutineRunner for RoutineContext<'_> {
    fn user(&self) -> UserId {
        self.context.user
    }

    fn evaluate(&mut self, query: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Datum> {
        self.evaluate_expression(query, params)
    }

    fn may_batch(&self) -> bool {
        // A delegated statement is expected to stay on this replica set.
        !self.context.is_remote && !self.engine.leads_database(self.context.database)
    }

    fn execute_batch(
        &mut self,
        statements: Vec<(Arc<Prepared>, Vec<Datum>)>,
        is_last: bool,
    ) -> BatchOutcome {
        self.run_batch(statements, is_last)
    }

    fn field_domain(&self, row: CompositeType, at: usize) -> Option<String> {
        let ring = self.engine.ring_for(&self.context).ok()?;
        let domain = ring.catalog.field_domain(row.oid(), row.shape().field_ids[at])?;
        domain.has_constraints().then(|| DomainRef::new(&domain).type_name())
    }

    fn has_user_cast(&self, from: SqlType, to: SqlType) -> bool {
        let Ok(ring) = self.engine.ring_for(&self.context) else { return false };
        ring.catalog.functions.aliases().any(|def| {
            let kind = def.alias.map(|alias| alias.kind);
            matches!(kind, Some(AliasKind::ImplicitCast | AliasKind::AssignmentCast))
                && def.types() == [from.uncollated(), to.uncollated()]
                && def.domains().next().is_none()
        })
    }

    fn text_context(&self) -> TextContext<'_> {
        let began = self.context.transaction.as_ref().map(|own| own.began());
        TextContext::new(&self.context.values.style, began.unwrap_or(self.frames.statement_time))
    }

    fn setting(&self, name: &str) -> Option<String> {
        Some(self.context.settings.borrow().show(name).ok()?.1.into_owned())
    }

    fn memory(&self) -> Memory {
        self.engine.statement_memory(&self.context.memory)
    }

    fn notice(&mut self, severity: &'static str, message: SqlError) {
        self.add_notice(Notice { severity, message });
    }

    fn trace(&mut self) -> &mut Option<Rc<Trace>> {
        &mut self.frames.trace
    }

    fn begin_subtransaction(&mut self) -> SqlResult<()> {
        // These changes belong to callers, and must survive a rollback to this savepoint.
        self.write_pending(None)?;
        let is_nested = self.context.settings.borrow_mut().set_has_savepoint(true);
        let savepoint = Savepoint { is_nested, ..self.savepoint()? };
        self.frames.savepoints.push(savepoint);
        Ok(())
    }

    fn commit_subtransaction(&mut self) {
        let savepoint = self.frames.savepoints.pop().expect("a subtransaction has begun");
        let mut settings = self.context.settings.borrow_mut();
        settings.release_savepoint(savepoint.session.settings());
        settings.set_has_savepoint(savepoint.is_nested);
    }

    fn roll_back_subtransaction(&mut self) -> SqlResult<()> {
        let savepoint = self
            .frames
            .savepoints
            .pop()
            .ok_or_else(|| SqlError::internal("there is no savepoint"))?;
        self.context.settings.borrow_mut().set_has_savepoint(savepoint.is_nested);
        self.check_transaction().and(self.interrupt.check())?;
        let transaction = self.transaction()?;
        if transaction.completed_statements() > savepoint.completed_statements {
            transaction.roll_back_to(savepoint.completed_statements);
            self.engine.rollback_to_savepoint(&transaction);
        }
        self.restore_session(&savepoint, Undo::Failure);
        Ok(())
    }

    fn restart_transaction(&mut self, end: TransactionEnd) -> SqlResult<()> {
        let modes = end.chains.then(|| self.context.settings.borrow().modes());
        self.end_and_begin(end.commits)?;
        modes.map_or(Ok(()), |modes| self.context.settings.borrow_mut().chain_modes(modes))
    }

    fn open_cursor(&mut self, cursor: OpenCursor) -> SqlResult<Arc<str>> {
        let OpenCursor { name, query, params, scroll, is_pinned, is_query_loop } = cursor;
        // As in PostgreSQL, a loop does not prefetch rows if its body can end the transaction.
        let batch = if self.frames.current.owns_transaction {
            LoopBatch::Single
        } else {
            LoopBatch::Prefetched
        };
        // The rows of a cursor are not known when it is opened.
        self.with_audit(&query, &params, |_| Ok(0))?;
        let query_loop = is_query_loop.then_some(batch);
        let options = CursorOptions { scroll, is_binary: false, with_hold: false };
        let definition =
            CursorDefinition { text: query.text.clone(), query, options, is_pinned, query_loop };
        self.with_runner(&mut NullSink, async |frontend| {
            runner::open_cursor(frontend, name.as_deref(), definition, &params).await.map(Arc::from)
        })
    }

    fn fetch_cursor(&mut self, name: &str, fetch: Fetch) -> SqlResult<Fetched> {
        self.require_cursor(name)?;
        let (query, _) = self.context.routines.cursors.borrow().query(name)?;
        let (count, row) = self.with_runner(&mut NullSink, async |frontend| {
            runner::fetch_first(frontend, name, fetch).await
        })?;
        Ok(Fetched { query, count, row })
    }

    fn close_cursor(&mut self, name: &str) -> SqlResult<()> {
        self.require_cursor(name)?;
        runner::close_cursor(&self.context, name)
    }
}
