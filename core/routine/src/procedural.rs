//! The execution of [procedural](basalt_plan::procedural) statements, and of deferred triggers.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{BucketId, SqlError, SqlResult, SqlState, UserId};
use basalt_cluster::draft::is_draft_version;
use basalt_exec::procedural::{
    DeferredTrigger, PendingWrites, ProceduralRunner, ProceduralStatement, StepTime,
    TransitionRows, TriggerCall,
};
use basalt_exec::spill::wait_for;
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_exec::{
    CteRows, ExecContext, Memory, NullSink, PendingChildren, Reader, RowSink, ScanPosition,
    ScanRequest, ScanSink, Slice, SqlRunner, VirtualRows,
};
use basalt_expr::context::NoRow;
use basalt_expr::function::{Body, Function, Volatility};
use basalt_expr::index_expression::is_computable;
use basalt_expr::regex::RegexCache;
use basalt_expr::{CatalogFunctions, EvalContext, Expr};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::procedural::{BoundTrigger, ChangedTable, RowChange};
use basalt_plan::{Physical, Plan, Prepared, TableAccess};
use basalt_session::routines::CopyEvents;
use basalt_session::{Call, Tag, runner};
use basalt_types::Datum;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{ColumnDef, TableDef, TableRef};
use basalt_types::trigger::TriggerEvent;
use basalt_types::write_block::{BlockBuilder, WriteBlock};
use bytes::Bytes;

use crate::engine::{BuiltInFunctions, Evaluation};
use crate::routine_context::RoutineContext;
use crate::wait;

/// The interval at which a statement checks whether its temporary files have caught up.
const DISK_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The services that a [`RoutineContext`] provides to the remainder of one procedural statement.
struct Callbacks<'s, 'h> {
    routine_context: RefCell<&'s mut RoutineContext<'h>>,
    prepared: &'s Arc<Prepared>,
    /// The number of statements that the transaction had completed when this one began.
    started_after: u64,
    /// The evaluator of built-in functions, which few statements need.
    built_ins: OnceCell<Box<dyn BuiltInFunctions>>,
}

impl RoutineContext<'_> {
    /// Runs a procedural statement in the current transaction. With `copy`, it is a batch of that
    /// `COPY`. After an error, the caller must roll the statement back.
    pub fn run_procedural(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
        copy: Option<&mut CopyEvents>,
    ) -> SqlResult<Tag> {
        self.check_past(prepared)?;
        if let Some(copy) = copy {
            let (mut snapshot, is_last) = (copy.snapshot.take(), copy.is_last);
            let mut batch = |routine_context: &mut Self| {
                routine_context.attempt_procedural(prepared, params, rows, copy)
            };
            let tag = self.with_shared_snapshot(&mut snapshot, is_last, &mut batch);
            copy.snapshot = snapshot;
            return tag;
        }
        if prepared.is_lazy()
            && let Some(step) = self.context.routines.lazy_step.take()
        {
            return self.run_lazy_step(step, prepared, params, rows);
        }
        let mut is_restart = false;
        let command_id = prepared.procedural.as_ref().and_then(|plan| plan.command_id);
        self.with_snapshot(command_id, &mut |routine_context| {
            if std::mem::replace(&mut is_restart, true) {
                rows.restart();
            }
            routine_context.attempt_procedural(
                prepared,
                params,
                rows,
                &mut CopyEvents { is_last: true, ..CopyEvents::default() },
            )
        })
    }

    fn attempt_procedural(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
        batch: &mut CopyEvents,
    ) -> SqlResult<Tag> {
        let plan = prepared
            .procedural
            .as_ref()
            .ok_or_else(|| SqlError::internal("the statement is not procedural"))?;
        let CopyEvents { events, memory, is_last, .. } = batch;
        let memory =
            &*memory.get_or_insert_with(|| self.engine.statement_memory(&self.context.memory));
        let steps_before = self.draft_steps();
        let outer_tables = self.frames.tables_in_use.len();
        self.frames.tables_in_use.extend(plan.tables.iter().map(|changed| changed.table.clone()));
        self.frames.statements.push(prepared.clone());
        let result = self.with_callbacks(prepared, params, |routine_context, eval| {
            let statement = ProceduralStatement {
                prepared,
                plan,
                sql_runner: routine_context,
                reader: routine_context,
                eval,
                memory,
            };
            if let Plan::Ddl(ddl, _) = &prepared.plan {
                let plain = Arc::new(Prepared { procedural: None, ..Prepared::clone(prepared) });
                let has_started = Cell::new(false);
                let done = statement.around_truncate(|| {
                    has_started.set(true);
                    routine_context.run(&plain, &[], &mut NullSink)
                });
                // The engine audits `plain`, but never sees it if a `BEFORE` trigger fails.
                if let (Err(error), false) = (&done, has_started.get()) {
                    routine_context.routine_context.borrow().audit_failure(&plain, error);
                }
                done?;
                return Ok(Tag { command: ddl.tag, rows: None });
            }
            let tag = statement.run(events, rows)?;
            if *is_last {
                statement.finish(events)?;
            }
            Ok(tag.into())
        });
        let result = result.and_then(|tag| self.check_own_definitions(prepared).map(|()| tag));
        self.frames.statements.pop();
        self.frames.tables_in_use.truncate(outer_tables);
        self.frames.has_nested_writes &= outer_tables > 0;
        result.map_err(|error| {
            // The pending writes of enclosing statements can be dropped too. A savepoint would have
            // written them, so no handler can keep those statements from failing.
            // A query has no writes of its own to drop.
            if !plan.tables.is_empty() {
                self.frames.pending.clear();
            }
            // Without a new step, the draft has at most been rebased on a concurrent change.
            if self.draft_steps() > steps_before
                && let Some(in_use) = self.changed_by_own_code(prepared, &error)
            {
                return self.doom(in_use);
            }
            self.redact(prepared, error)
        })
    }

    /// Calls `body` with the procedural query `prepared`, which changes no table itself.
    pub(crate) fn with_query<T>(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        memory: &Memory,
        body: impl FnOnce(ProceduralStatement<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let plan = prepared.procedural.as_deref().expect("the query is procedural");
        self.frames.statements.push(prepared.clone());
        let result = self.with_callbacks(prepared, params, |callbacks, eval| {
            let (sql_runner, reader) = (callbacks, callbacks);
            body(ProceduralStatement { prepared, plan, sql_runner, reader, eval, memory })
        });
        self.frames.statements.pop();
        result.map_err(|error| self.redact(prepared, error))
    }

    /// Removes the values that the current user may not read from an `error` of `prepared`.
    fn redact(&self, prepared: &Prepared, error: SqlError) -> SqlError {
        let (context, required) = (&self.context, &prepared.access.relations.required);
        let transaction = context.transaction.as_deref();
        self.engine.redact(context.user, context.database, transaction, required, error)
    }

    /// Adds the definitions of the procedural statement `prepared` to the transaction, after its
    /// internal statements have read their rows.
    pub(crate) fn check_own_definitions(&mut self, prepared: &Prepared) -> SqlResult<()> {
        if self.frames.has_committed_early {
            return Ok(());
        }
        if let Some(wait) = self.engine.catalog_wait(self.interrupt) {
            self.block_on(wait)?;
        }
        let reads = &prepared.access.relations.definition_reads;
        let catalog = self.engine.committed_catalog(self.context.database)?;
        if !self.transaction()?.is_read_committed() && !reads.hold_in(&catalog) {
            // The statement is rolled back, so it can be planned again.
            return Err(SqlError::table_changed());
        }
        self.read_definitions(reads)
    }

    /// Records in the audit log that `prepared` has failed with `error` before it could run.
    pub(crate) fn audit_failure(&self, prepared: &Arc<Prepared>, error: &SqlError) {
        let call =
            Call { prepared, params: &[], context: &self.context, interrupt: self.interrupt };
        self.engine.audit_failure(&call, error);
    }

    /// Returns the number of catalog changes that the current transaction has made.
    pub(crate) fn draft_steps(&self) -> usize {
        let Some(transaction) = &self.context.transaction else { return 0 };
        transaction.draft.borrow().as_ref().map_or(0, |draft| draft.step_count())
    }

    /// Fails with 55006 if `prepared` would drop, empty or alter a table that a running statement
    /// or an open cursor uses.
    #[inline(always)]
    pub(crate) fn check_tables_not_in_use(&self, prepared: &Prepared) -> SqlResult<()> {
        if !matches!(prepared.plan, Plan::Ddl(..)) {
            return Ok(());
        }
        let cursors = self.context.routines.cursors.borrow();
        let ring = self.engine.ring_for(&self.context)?;
        let running = self.frames.statements.iter();
        let read = running.flat_map(|running| &running.access.relations.direct_reads).copied();
        let read = read.chain(cursors.active_queries().flat_map(|query| query.access.tables()));
        let read = read.filter_map(|id| ring.catalog.by_id(id));
        runner::check_tables_not_in_use(prepared, self.frames.tables_in_use.iter().chain(read))
    }

    /// Returns the error to report in place of `error` if the user code of `prepared` has
    /// altered a table that the statement changes. Repeating the statement would not help.
    fn changed_by_own_code(&self, prepared: &Prepared, error: &SqlError) -> Option<SqlError> {
        let ring = self.engine.ring_for(&self.context).ok()?;
        let version = ring.catalog.version;
        let has_altered = is_draft_version(version) && version != prepared.catalog_version;
        let plan =
            prepared.procedural.as_ref().filter(|_| has_altered && error.is_table_changed())?;
        let table = plan.tables.iter().map(|changed| &changed.table).find(|planned| {
            ring.catalog.by_id(planned.id).is_none_or(|table| table.version != planned.version)
        })?;
        let message = format!(
            "cannot alter \"{}\" because it is being used by active queries in this session",
            table.name
        );
        Some(SqlError::new(SqlState::ObjectInUse, message))
    }

    /// Converts the encoded `rows` for the schema change `prepared`. Its functions can run queries,
    /// which see the old tables, but cannot write, because the change has not copied all rows yet.
    /// As in PostgreSQL, those of an index run as the owner of the table, who may have written
    /// them.
    pub fn convert_rows(
        &mut self,
        prepared: &Arc<Prepared>,
        rewrite: &mut TableRewrite,
        rows: &[Bytes],
    ) -> SqlResult<WriteBlock> {
        let TableDef { owner, columns, .. } = rewrite.table();
        let calls_routine =
            |of: &ColumnDef| of.hidden && !of.calls.is_empty() && !is_computable(of);
        let (owner, computes_index) = (*owner, columns.iter().any(calls_routine));
        if !computes_index || self.context.user == owner {
            return self.convert_as_current_user(prepared, rewrite, rows);
        }
        let definer = definer(owner);
        let caller = self.apply_clauses(&definer)?;
        let writes = self.convert_as_current_user(prepared, rewrite, rows);
        self.restore_caller(&definer, caller);
        writes
    }

    fn convert_as_current_user(
        &mut self,
        prepared: &Arc<Prepared>,
        rewrite: &mut TableRewrite,
        rows: &[Bytes],
    ) -> SqlResult<WriteBlock> {
        self.frames.is_in_schema_change = true;
        // The rollback of a query that fails must not undo the work of the schema change so far.
        self.transaction()?.next_statement();
        let (slice, memory) =
            (&Slice::unlimited(), &self.engine.statement_memory(&self.context.memory));
        let (cte_rows, virtual_cache) = (&CteRows::default(), &VirtualRows::default());
        let mut writes = BlockBuilder::default();
        for row in rows {
            self.with_callbacks(prepared, &[], |reader, eval| {
                let context = ExecContext {
                    reader,
                    eval,
                    memory,
                    slice,
                    cte_rows,
                    virtual_cache,
                    instrumentation: None,
                    kept_tables: None,
                    interleaving: None,
                    carried: None,
                    procedural: None,
                };
                rewrite.convert(row, &context, &mut writes)
            })?;
        }
        Ok(writes.finish())
    }

    /// Evaluates the sole expression of `query`, which has no side effects other than those of the
    /// user-defined functions that it calls.
    pub(crate) fn evaluate_expression(
        &mut self,
        query: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<Datum> {
        let expr = query
            .sole_expression()
            .ok_or_else(|| SqlError::internal("the query is not an expression"))?;
        self.read_definitions(&query.access.relations.definition_reads)?;
        self.check_past(query)?;
        if query.procedural.is_some() {
            return self.with_snapshot(None, &mut |routine_context| {
                routine_context.with_callbacks(query, params, |_, eval| expr.eval(&NoRow, &eval))
            });
        }
        self.with_eval(query, params, |eval| expr.eval(&NoRow, &eval))
    }

    /// Checks the relations of `prepared` if the transaction reads the past. The engine does not
    /// learn of the views in a statement that is evaluated here.
    #[inline]
    fn check_past(&self, prepared: &Prepared) -> SqlResult<()> {
        match self.context.transaction.as_ref().and_then(|own| own.past()) {
            Some(past) => self.engine.check_past(self.context.database, prepared, past),
            None => Ok(()),
        }
    }

    /// Evaluates expressions of `prepared` that neither have side effects nor call user code.
    pub(crate) fn evaluate_all(
        &self,
        prepared: &Prepared,
        exprs: &[Expr],
        params: &[Datum],
    ) -> SqlResult<Vec<Datum>> {
        self.with_eval(prepared, params, |eval| {
            exprs.iter().map(|expr| expr.eval(&NoRow, &eval)).collect()
        })
    }

    fn with_eval<T>(
        &self,
        prepared: &Prepared,
        params: &[Datum],
        body: impl Fn(EvalContext<'_>) -> T,
    ) -> T {
        let (call, mut output) = (Evaluation { prepared, params, context: &self.context }, None);
        self.engine
            .evaluate(call, self.frames.statement_time, &mut |eval| output = Some(body(eval)));
        output.expect("the engine has called the body")
    }

    fn with_callbacks<T>(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        body: impl FnOnce(&Callbacks<'_, '_>, EvalContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let (session, statement_time) = (self.context.values.share(), self.frames.statement_time);
        let (transaction, engine) = (self.transaction()?, self.engine);
        let (transaction_time, started_after) =
            (transaction.began(), transaction.completed_statements());
        let (rng, slice) = (engine.statement_rng(), engine.new_slice());
        let callbacks = Callbacks {
            routine_context: RefCell::new(self),
            prepared,
            started_after,
            built_ins: OnceCell::new(),
        };
        let eval = EvalContext {
            params,
            param_failures: &[],
            transaction_time,
            statement_time,
            session: &session,
            rng: &rng,
            catalog: Some(&callbacks),
            budget: slice.work(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        };
        let result = body(&callbacks, eval);
        engine.charge_slice(&slice);
        result
    }

    /// Writes the pending changes that `statement` could see, or all of them for `None`.
    #[inline(always)]
    pub(crate) fn write_pending(&mut self, statement: Option<&Prepared>) -> SqlResult<()> {
        if self.frames.pending.is_empty() { Ok(()) } else { self.write_visible_pending(statement) }
    }

    /// Performs [`RoutineContext::write_pending`] when some changes are pending.
    fn write_visible_pending(&mut self, statement: Option<&Prepared>) -> SqlResult<()> {
        self.take_snapshots()?;
        let statement = statement
            .filter(|of| !matches!(of.plan, Plan::Ddl(..) | Plan::Call(_) | Plan::Session(_)));
        let is_seen = |(_, writes): &(Arc<Prepared>, PendingWrites)| {
            statement.is_none_or(|statement| {
                statement.access.tables().any(|id| id == writes.table.table.id)
            })
        };
        let mut due = std::mem::take(&mut self.frames.pending);
        self.frames.pending.extend(due.extract_if(.., |pending| !is_seen(pending)));
        for (procedural, writes) in due {
            self.write_changes(&procedural, writes)?;
        }
        Ok(())
    }

    /// Records whether the user code's `statement` may write to a table that a running statement
    /// changes.
    pub(crate) fn note_writes(&mut self, statement: &Prepared) {
        let is_written = |table: &TableRef| {
            let mut tables = table.partitioning.ancestors.iter().chain([&table.id]);
            matches!(statement.plan, Plan::Ddl(..) | Plan::Call(_) | Plan::Session(_))
                || tables.any(|id| statement.access.relations.writes.contains(id))
        };
        self.frames.has_nested_writes |= self.frames.tables_in_use.iter().any(is_written);
    }

    /// Fires the deferred triggers: all of them if the transaction `is_committing`, and otherwise
    /// those that are now immediate. A commit then finishes its tracked transaction ID.
    pub fn fire_deferred(&mut self, is_committing: bool) -> SqlResult<()> {
        let transaction = self.transaction()?;
        let (queue, loop_start) =
            (&transaction.deferred_triggers, transaction.completed_statements());
        let current_modes = || (!is_committing).then(|| transaction.constraint_modes());
        let mut position = queue.borrow().first_due(current_modes().as_ref());
        while position < queue.borrow().end() {
            let modes = current_modes();
            let time = StepTime { loop_start, now: transaction.completed_statements() };
            let take = || queue.borrow_mut().poll_take(position, modes.as_ref(), time);
            let due = wait_for(&|| self.wait_for_disk(), take)?;
            position += 1;
            self.charge()?;
            let Some(deferred) = due else { continue };
            let table =
                self.engine.ring_for(&self.context)?.catalog.by_id(deferred.table.id).cloned();
            table.map_or(Ok(()), |table| self.fire_constraint_trigger(&deferred, &table))?;
        }
        let id = transaction.unfinished_id().filter(|_| is_committing);
        id.map_or(Ok(()), |id| self.finish_transaction_id(id))
    }

    /// Returns the rows of a page of a transition table, given its handle as the only argument.
    pub(crate) fn transition_page(&self, arguments: &[Datum]) -> SqlResult<Datum> {
        let [Datum::Int8(handle)] = *arguments else {
            return Err(SqlError::internal("a page of a transition table has no handle"));
        };
        let table = self.context.routines.transition_tables.borrow().table_of(handle)?;
        table.page(handle, &|| self.wait_for_disk())
    }

    /// Waits until temporary file I/O may have made progress.
    pub(crate) fn wait_for_disk(&self) -> SqlResult<()> {
        self.wait(wait::pause_for(self.engine, DISK_POLL_INTERVAL))
    }

    /// Fires `deferred`, unless it has been dropped from `table`, the current definition.
    fn fire_constraint_trigger(
        &mut self,
        deferred: &DeferredTrigger,
        table: &TableRef,
    ) -> SqlResult<()> {
        if let Some(recheck) = deferred.recheck_statement(table)? {
            basalt_runtime::sometimes!("routine: a deferrable key is checked again");
            return self.run_internal(&recheck, &[], &mut NullSink);
        }
        if table.constraints.triggers.iter().any(|trigger| trigger.oid == deferred.trigger.oid) {
            basalt_runtime::sometimes!("routine: a deferred trigger fires");
            let mut call = deferred.call();
            // The table or its columns may have been renamed since the row was written.
            if table.version != deferred.table.version {
                (call.table, call.row_type) = (table, table.row_type());
            }
            self.call_trigger(&call)?;
        }
        Ok(())
    }
}

impl Callbacks<'_, '_> {
    /// Calls `body` with the evaluator of built-in functions that do not wait.
    fn with_calls<T>(&self, body: impl FnOnce(&dyn BuiltInFunctions, Evaluation<'_>) -> T) -> T {
        let RoutineContext { engine, context, .. } = &**self.routine_context.borrow();
        let built_ins = self.built_ins.get_or_init(|| engine.built_in_functions());
        body(&**built_ins, Evaluation { prepared: self.prepared, params: &[], context })
    }

    /// Calls a built-in function that has side effects, as an internal statement.
    fn call_volatile(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum> {
        let whole = &self.prepared.access.effects;
        let mut access = TableAccess { effects: whole.of_calls(), ..TableAccess::default() };
        access.effects.is_volatile = true;
        access.effects.exports_snapshot = whole.exports_snapshot;
        let args = args
            .iter()
            .zip(&*function.args)
            .map(|(value, ty)| Expr::constant(value.clone(), *ty))
            .collect();
        let function = basalt_expr::function::by_oid(function.oid).expect("it is built in").into();
        let plan =
            Plan::Query(Physical::Values { rows: vec![vec![Expr::Call { function, args }]] });
        let mut rows: Vec<Vec<Datum>> = Vec::new();
        self.run(&Arc::new(self.prepared.internal(plan, access)), &[], &mut rows)?;
        Ok(rows.pop().and_then(|mut row| row.pop()).unwrap_or(Datum::Null))
    }
}

impl CatalogFunctions for Callbacks<'_, '_> {
    fn call(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum> {
        match function.body {
            Body::User(body) => {
                self.routine_context.borrow_mut().call_function(function, body, args)
            }
            _ if function.volatility == Volatility::Volatile => self.call_volatile(function, args),
            _ => {
                // A trigger's condition is not part of the plan, which may thus have been
                // delegated.
                if basalt_expr::reads_connection(&function.name) {
                    self.routine_context.borrow_mut().require_session()?;
                }
                self.with_calls(|calls, caller| calls.call(caller, function, args))
            }
        }
    }

    fn count_indirect_rows(&self, rows: u64) {
        self.routine_context.borrow().context.routines.indirect_rows.update(|sum| sum + rows);
    }

    fn read_clock(&self) -> Option<i64> {
        self.with_calls(|calls, caller| calls.read_clock(caller))
    }

    fn draw_random(&self, fresh: u64) -> u64 {
        self.with_calls(|calls, caller| calls.draw_random(caller, fresh))
    }

    fn next_hidden_key(&self, random: u128) -> Option<u128> {
        self.with_calls(|calls, caller| calls.next_hidden_key(caller, random))
    }
}

impl ProceduralRunner for Callbacks<'_, '_> {
    fn run(
        &self,
        statement: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.routine_context.borrow_mut().run_internal(statement, params, rows)
    }

    fn statement(&self) -> &Arc<Prepared> {
        self.prepared
    }

    fn read(
        &self,
        query: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.routine_context.borrow_mut().read_snapshot(query, params, rows).map(drop)
    }

    fn queue(
        &self,
        table: &Arc<ChangedTable>,
        change: RowChange,
        read_after: Option<u64>,
    ) -> SqlResult<()> {
        let mut routine_context = self.routine_context.borrow_mut();
        let command_id = routine_context.command_id()?;
        let read_after = read_after.unwrap_or(command_id);
        let pending = &mut routine_context.frames.pending;
        match pending.iter_mut().rfind(|(_, writes)| Arc::ptr_eq(&writes.table, table)) {
            Some((_, writes)) => {
                writes.changes.push(change);
                writes.read_after = writes.read_after.max(read_after);
            }
            None => pending.push((
                self.prepared.clone(),
                PendingWrites {
                    table: table.clone(),
                    changes: vec![change],
                    postponed: None,
                    read_after,
                },
            )),
        }
        Ok(())
    }

    fn completed_statements(&self) -> SqlResult<u64> {
        Ok(self.routine_context.borrow().transaction()?.completed_statements())
    }

    fn command_id(&self) -> SqlResult<Option<u64>> {
        let mut routine_context = self.routine_context.borrow_mut();
        let command_id = routine_context.command_id()?;
        Ok(routine_context.transaction()?.has_written().then_some(command_id))
    }

    fn pending_children(&self) -> PendingChildren {
        let transaction = self.routine_context.borrow().transaction();
        transaction.map(|own| own.pending_children()).unwrap_or_default()
    }

    fn flush(&self) -> SqlResult<()> {
        self.routine_context.borrow_mut().write_pending(None)
    }

    fn flush_or_postpone(&self) -> SqlResult<bool> {
        self.routine_context.borrow_mut().write_or_postpone(self.prepared)
    }

    fn check_condition(&self, trigger: &BoundTrigger) -> SqlResult<()> {
        let RoutineContext { engine, context, .. } = &**self.routine_context.borrow();
        engine.ring_for(context)?.catalog.check_statement(context.user, &trigger.required)
    }

    fn fire(&self, call: &TriggerCall<'_>) -> SqlResult<Option<Vec<Datum>>> {
        let mut routine_context = self.routine_context.borrow_mut();
        let is_applied =
            routine_context.frames.is_applying_changes && routine_context.frames.current.calls == 0;
        if is_applied && !call.trigger.is_per_row && call.event != TriggerEvent::Truncate {
            return Ok(None);
        }
        routine_context.call_trigger(call)
    }

    fn fire_or_defer(&self, trigger: DeferredTrigger) -> SqlResult<()> {
        let mut routine_context = self.routine_context.borrow_mut();
        let transaction = routine_context.transaction()?;
        if !trigger.is_deferred(&transaction.constraint_modes()) {
            return routine_context.fire_constraint_trigger(&trigger, &trigger.table);
        }
        // A deferred trigger would fire after the restriction has ended, with the privileges of the
        // session's user.
        if routine_context.context.settings.borrow().is_restricted()
            && routine_context.context.values.backend_pid != 0
        {
            let message = "cannot fire deferred trigger within security-restricted operation";
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        let memory = || routine_context.engine.statement_memory(&routine_context.context.memory);
        let time =
            StepTime { loop_start: self.started_after, now: transaction.completed_statements() };
        let queue = &transaction.deferred_triggers;
        queue.borrow_mut().push(trigger, time, memory)?;
        wait_for(&|| routine_context.wait_for_disk(), || queue.borrow_mut().poll_written())
    }

    fn add_paged_table(&self, rows: &Rc<TransitionRows>) -> u32 {
        self.routine_context.borrow().context.routines.transition_tables.borrow_mut().add(rows)
    }

    fn as_owner(&self, owner: UserId, body: &mut dyn FnMut() -> SqlResult<()>) -> SqlResult<()> {
        if self.routine_context.borrow().context.user == owner {
            return body();
        }
        let definer = definer(owner);
        let caller = self.routine_context.borrow_mut().apply_clauses(&definer)?;
        let result = body();
        self.routine_context.borrow_mut().restore_caller(&definer, caller);
        result
    }

    fn charge(&self, rows: usize) -> SqlResult<()> {
        let mut routine_context = self.routine_context.borrow_mut();
        routine_context.engine.count_rows(rows);
        routine_context.count_steps(rows);
        routine_context.charge()
    }

    fn wait_for_disk(&self) -> SqlResult<()> {
        self.routine_context.borrow().wait_for_disk()
    }
}

/// Returns an empty routine whose clauses make `owner` the current user.
fn definer(owner: UserId) -> FunctionDef {
    FunctionDef { owner, is_security_definer: true, ..FunctionDef::inline_block(String::new()) }
}

fn no_rows<T>() -> SqlResult<T> {
    Err(SqlError::internal("the remainder of a procedural statement cannot read tables"))
}

impl Reader for Callbacks<'_, '_> {
    fn prefers_bucket(&self, bucket: BucketId) -> bool {
        self.routine_context.borrow().engine.owns(bucket)
    }

    fn get(&self, _: &TableDef, _: BucketId, _: &[u8]) -> SqlResult<Option<Bytes>> {
        no_rows()
    }

    fn scan<'s>(
        &'s self,
        _: &ScanRequest<'_>,
        _: &mut ScanPosition,
        _: usize,
        _: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        no_rows()
    }

    fn run_query(&self, plan: Physical, access: TableAccess) -> SqlResult<Vec<Vec<Datum>>> {
        let (query, mut rows) = (self.prepared.internal(Plan::Query(plan), access), Vec::new());
        self.routine_context
            .borrow_mut()
            .read_committed_rows(&Arc::new(query), &mut rows)
            .map(|()| rows)
    }

    fn virtual_rows(&self, _: &VirtualTable, _: Option<&[Datum]>) -> SqlResult<Vec<Vec<Datum>>> {
        no_rows()
    }
}
