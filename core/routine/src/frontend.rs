//! The [statement runner](runner)'s view of a routine, a plugin or a subscription.
//!
//! The methods of this frontend wait by suspending the routine context's fiber, not by returning
//! `Pending`.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use basalt_base::{SqlResult, UserId};
use basalt_catalog::roles::ADMIN;
use basalt_exec::{Memory, NullSink, RowSink, SqlRunner};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared, ResultColumn};
use basalt_runtime::futures::suspend_once;
use basalt_session::runner::{self, Caller, Frontend};
use basalt_session::{Interrupt, Notice, Role, SessionContext, SessionLimits, Tag};
use basalt_types::{Datum, SqlType};

use crate::engine::RoutineEngine;
use crate::routine_context::RoutineContext;

/// The maximum number of cursors in a session beyond which routines cannot open more.
const CURSORS_MAX: usize = 10_000;

/// A routine context, with the destination of its current statement's rows.
pub(crate) struct RoutineFrontend<'a, 'h> {
    routine_context: &'a mut RoutineContext<'h>,
    rows: &'a mut dyn RowSink,
    /// The number of rows that the runner has produced itself.
    sent: u64,
}

impl<'h> RoutineContext<'h> {
    /// Runs an `operation` of the runner to its end, and sends any result to `rows`.
    pub(crate) fn with_runner<T>(
        &mut self,
        rows: &mut dyn RowSink,
        operation: impl AsyncFnOnce(&mut RoutineFrontend<'_, 'h>) -> T,
    ) -> T {
        let suspender = self.suspender;
        let frontend = &mut RoutineFrontend { routine_context: self, rows, sent: 0 };
        let mut operation = pin!(operation(frontend));
        // `Suspender::wait` would hide the fiber's scheduler from the statements of the operation,
        // which could then neither yield within a row nor wait for a temporary file.
        loop {
            match operation.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(output) => return output,
                Poll::Pending => suspender.wait(suspend_once()),
            }
        }
    }

    /// Runs the utility statement `stmt`, whose plan is `prepared`, and returns its row count.
    pub(crate) fn run_utility(
        &mut self,
        stmt: &SessionStmt,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        self.with_runner(rows, async |frontend| {
            let tag = runner::run_utility(frontend, stmt, prepared, params).await?;
            // As in PostgreSQL, only returned rows count, not those that `EXECUTE` has changed.
            Ok(if prepared.columns.is_some() { tag.rows.unwrap_or(frontend.sent) } else { 0 })
        })
    }

    /// Completes the schema change `prepared`, and returns the number of rows in a new table.
    pub(crate) fn finish_ddl(&mut self, prepared: &Prepared, params: &[Datum]) -> SqlResult<u64> {
        self.with_runner(&mut NullSink, async |frontend| {
            let tag = runner::finish_ddl(frontend, prepared, params, Tag::default()).await?;
            Ok(tag.rows.unwrap_or(0))
        })
    }
}

impl Frontend for RoutineFrontend<'_, '_> {
    type Engine = dyn RoutineEngine;

    fn caller(&self) -> Caller {
        self.routine_context.caller()
    }

    fn engine(&self) -> &Self::Engine {
        self.routine_context.engine
    }

    fn context(&self) -> &SessionContext {
        &self.routine_context.context
    }

    fn context_mut(&mut self) -> &mut SessionContext {
        &mut self.routine_context.context
    }

    fn session_user(&self) -> UserId {
        let context = self.context();
        self.engine()
            .role(context, ADMIN, &context.values.session_user)
            .unwrap_or(Role::UNPRIVILEGED)
            .id
    }

    fn statements_max(&self) -> usize {
        SessionLimits::default().statements
    }

    fn cursors_max(&self) -> usize {
        CURSORS_MAX
    }

    fn memory(&self) -> Memory {
        self.routine_context.engine.statement_memory(&self.routine_context.context.memory)
    }

    fn apply_settings(&mut self) {
        self.routine_context.apply_settings();
    }

    fn notice(&mut self, notice: Notice) {
        self.routine_context.add_notice(notice);
    }

    fn send_rows(&mut self, _: &[ResultColumn], rows: &[Vec<Datum>]) -> SqlResult<()> {
        self.sent += rows.len() as u64;
        self.routine_context.engine.count_rows(rows.len());
        self.routine_context.count_steps(rows.len());
        rows.iter().try_for_each(|row| self.rows.row(row))
    }

    async fn yield_if_needed(&mut self) -> SqlResult<()> {
        self.routine_context.charge()
    }

    async fn settle(&mut self) -> SqlResult<()> {
        self.routine_context.settle()
    }

    async fn wait<T>(
        &mut self,
        operation: impl AsyncFnOnce(&Self::Engine, &SessionContext, &Interrupt) -> SqlResult<T>,
    ) -> SqlResult<T> {
        self.routine_context.settle()?;
        self.routine_context.block_on(operation(
            self.engine(),
            self.context(),
            self.routine_context.interrupt,
        ))
    }

    async fn plan(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        self.routine_context.prepare(sql, types)
    }

    async fn named_plan(&mut self, name: &str) -> SqlResult<Option<Arc<Prepared>>> {
        let Some(stored) = self.context().routines.statement(name)? else { return Ok(None) };
        // The stored plan may be another role's. The new one stays private for the same reason.
        let text = runner::text_to_replan(self.engine(), self.context(), &stored);
        let altered = runner::altered_parameter_types(self.engine(), self.context(), &stored);
        let own =
            self.routine_context.prepare(&text, altered.as_ref().unwrap_or(&stored.params))?;
        runner::check_same_shape(&stored, &own).map(|()| Some(own))
    }

    async fn execute(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Tag> {
        let RoutineFrontend { routine_context, rows, .. } = self;
        routine_context.check_tables_not_in_use(prepared)?;
        let transaction = routine_context.transaction()?;
        let count = match prepared.plan {
            Plan::Session(_) => routine_context.run_in_engine(prepared, params, *rows)?,
            _ => routine_context.run_atomically(&transaction, prepared, params, *rows)?,
        };
        Ok(Tag { rows: Some(count), ..Tag::default() })
    }

    async fn collect(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.routine_context.execute_unaudited(prepared, params, rows).map(drop)
    }

    fn require_transaction(&mut self) -> SqlResult<()> {
        self.routine_context.transaction().map(drop)
    }

    async fn fire_immediate_triggers(&mut self) -> SqlResult<()> {
        self.routine_context.fire_deferred(false)
    }
}
