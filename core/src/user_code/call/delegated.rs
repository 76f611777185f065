//! The execution of a statement that another instance has [delegated](super::delegation) to this
//! leader, with all its user code.
//!
//! An autocommit statement runs in a transaction of this instance, which is repeated after a
//! conflict, and can [continue](crate::transactions::txn::commit::delegated) on other replica sets.
//! A statement of a transaction block runs in a copy of that transaction, which is confined to this
//! replica set.

use basalt_base::{CatalogVersion, SqlError, SqlResult};
use basalt_exec::{CommandTag, RowSink, SqlRunner};
use basalt_plan::{Plan, Prepared};
use basalt_plugin_runtime as plugin;
use basalt_routine::payload::decode;
use basalt_routine::{RoutineContext, must_be_serializable};
use basalt_session::{Call, InterruptReason, Transaction, Undo};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::Datum;
use basalt_types::function_def::FunctionBody;

use super::body;
use super::work::run_as_statement;
use crate::context::state::{Delegated, InstanceHandle, ReceiptBuilder, State};
use crate::foundations::message::{BlockProgress, UserCode};
use crate::statements::engine::{InstanceEngine, plugins};
use crate::statements::query::distributed::deferred_fk;
use crate::transactions::txn::commit;
use crate::transactions::txn::history::needs_several_entries;

/// Implements
/// [`RoutineRunner::execute_delegated`](crate::context::state::RoutineRunner::execute_delegated).
pub(super) async fn execute(
    instance: &InstanceHandle,
    call: &Call<'_>,
    Delegated { user_code, commit }: Delegated<'_>,
    rows: &mut dyn RowSink,
) -> (SqlResult<CommandTag>, Option<Box<BlockProgress>>) {
    let (engine, mut progress) = (InstanceEngine::new(instance.clone()), None);
    let body = |routine_context: &mut RoutineContext<'_>| {
        let arguments: Vec<Datum> = decode(user_code.arguments.clone())?;
        let mut statement = DelegatedStatement { instance, call, arguments, rows };
        statement.check_runnable()?;
        routine_context.share_statement_time();
        let result = match commit {
            Some((id, receipt)) => statement.run_and_commit(routine_context, id, receipt),
            None => {
                let transaction = routine_context.transaction()?;
                let result = statement.run_in_block(routine_context, &transaction, user_code);
                progress = Some(Box::new(progress_of(&instance.borrow(), &transaction)));
                result
            }
        };
        call.context.routines.notices.replace(std::mem::take(&mut routine_context.notices));
        result
    };
    let result = RoutineContext::run(&engine, call.interrupt, call.context.clone(), body).await;
    (result, progress)
}

/// Returns the constructor of the command tag of `prepared`, if it is a query or DML.
pub(super) fn command_of(prepared: &Prepared) -> Option<fn(u64) -> CommandTag> {
    match &prepared.plan {
        Plan::Query(_) => Some(CommandTag::Select),
        Plan::Insert(_) => Some(CommandTag::Insert),
        Plan::Update(_) => Some(CommandTag::Update),
        Plan::Delete(_) => Some(CommandTag::Delete),
        Plan::Merge(_) => Some(CommandTag::Merge),
        _ => None,
    }
}

fn progress_of(state: &State, transaction: &Transaction) -> BlockProgress {
    let known = transaction.definitions.borrow();
    BlockProgress {
        transaction: transaction.delegated_progress(state.replicas.own_group()),
        definitions: known.as_ref().map_or_else(Vec::new, |known| known.reads.keys()),
        is_large: needs_several_entries(state, transaction.id()),
    }
}

struct DelegatedStatement<'a> {
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    /// The arguments of a `CALL`.
    arguments: Vec<Datum>,
    rows: &'a mut dyn RowSink,
}

impl DelegatedStatement<'_> {
    /// Fails with [`SqlError::needs_session`] if this instance cannot run the statement.
    fn check_runnable(&self) -> SqlResult<()> {
        let prepared = self.call.prepared;
        let can_run = match &prepared.plan {
            Plan::Call(plan) => {
                let is_available = || {
                    plugin::procedure::is_available(
                        &plugins::manager(self.instance),
                        &plan.procedure,
                    )
                };
                plan.procedure.inputs().count() == self.arguments.len()
                    && (plan.procedure.body != FunctionBody::Plugin || is_available())
            }
            _ => prepared.procedural.is_some() && command_of(prepared).is_some(),
        };
        can_run.then_some(()).ok_or_else(SqlError::needs_session)
    }

    /// Runs the statement once, in the transaction of `routine_context`. The session replaces the
    /// tag of a `CALL`.
    fn run(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<CommandTag> {
        let Call { prepared, params, .. } = *self.call;
        self.rows.restart();
        if let Plan::Call(plan) = &prepared.plan {
            let outputs = body::run(self.instance, routine_context, plan, &self.arguments)?;
            if !outputs.is_empty() {
                self.rows.row(&outputs)?;
            }
            return Ok(CommandTag::Select(0));
        }
        basalt_runtime::sometimes!("routine: a statement is delegated to its leader");
        let tag = routine_context.run_procedural(prepared, params, self.rows, None)?;
        Ok(command_of(prepared).expect("the statement can run")(tag.rows.unwrap_or(0)))
    }

    /// Fails with [`SqlError::needs_session`] if the statement, which may have failed, has done
    /// something that its response cannot express.
    fn check_changes(&self, routine_context: &RoutineContext<'_>) -> SqlResult<()> {
        let Call { prepared, context, .. } = self.call;
        let settings = context.settings.borrow();
        // This copy lacks the values that a reset restores, and has written its rows in the formats
        // with which the statement began.
        let needs_session = routine_context.frames.has_used_session
            || settings.has_reset()
            || prepared.columns.is_some() && *settings.text_style() != context.values.style;
        if needs_session { Err(SqlError::needs_session()) } else { Ok(()) }
    }

    /// Runs an autocommit statement until it commits as the write `id`, or fails for good.
    fn run_and_commit(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        id: WriteId,
        receipt: ReceiptBuilder<'_>,
    ) -> SqlResult<CommandTag> {
        let (mut retries, mark) = (routine_context.retry_policy(), routine_context.context.mark());
        let prepared = self.call.prepared;
        loop {
            let error = match self.attempt(routine_context, receipt) {
                Ok(tag) => return Ok(tag),
                Err(error) => routine_context.abort(error),
            };
            if self.instance.borrow().replicas.leading_term().ok() != Some(id.term) {
                return Err(error);
            }
            routine_context.retry(error.clone(), &mut retries)?;
            routine_context.notices.clear();
            routine_context.roll_back_session(&mark, Undo::Attempt);
            if error.is_table_changed()
                && prepared.procedural.is_some()
                && !routine_context.is_current(prepared)
            {
                return Err(error);
            }
        }
    }

    /// Runs an autocommit statement once, and commits it with its `receipt`.
    fn attempt(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        receipt: ReceiptBuilder<'_>,
    ) -> SqlResult<CommandTag> {
        let (instance, Call { prepared, context, interrupt, .. }) = (self.instance, *self.call);
        let (is_read_committed, keeps_snapshot) = {
            let settings = context.settings.borrow();
            (settings.is_read_committed(), settings.is_repeatable_read() || settings.read_only())
        };
        routine_context.begin(is_read_committed && !must_be_serializable(prepared));
        let transaction = routine_context.transaction()?;
        // Only a session takes a snapshot of several replica sets for a whole transaction.
        transaction.is_confined.set(keeps_snapshot);
        routine_context.frames.current.owns_transaction = matches!(prepared.plan, Plan::Call(_));
        let result = self.run(routine_context);
        let result = result.and_then(|tag| routine_context.fire_deferred(true).map(|()| tag));
        self.check_changes(routine_context)?;
        let tag = result?;
        routine_context.check_transaction()?;
        if !transaction.has_written() {
            return routine_context.commit_durably().map(|()| tag);
        }
        if transaction.has_deferred_checks() {
            routine_context.settle()?;
            let checked =
                routine_context.block_on(deferred_fk::check(instance, &transaction, interrupt));
            routine_context.check_confinement(&transaction).and(checked)?;
        }
        if transaction.participant_count() > 1 {
            // Other replica sets must not act on rows that this one may yet lose.
            routine_context.settle()?;
        }
        let receipt = receipt(tag, &routine_context.notices);
        // The commit ends the transaction, which must not be rolled back if its outcome is unknown.
        routine_context.context.transaction = None;
        routine_context.block_on(commit::delegated::commit(
            instance,
            &transaction,
            receipt,
            interrupt,
        ))?;
        context.routines.has_committed.set(true);
        Ok(tag)
    }

    /// Runs the statement in `transaction`, the copy of its transaction block. After an error, that
    /// is as it was before the statement.
    fn run_in_block(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        transaction: &Transaction,
        user_code: &UserCode,
    ) -> SqlResult<CommandTag> {
        transaction.unlocked_sequences.replace(user_code.unlocked_sequences.clone());
        // This copy of the transaction numbers its snapshots from the start, so release the
        // snapshots of earlier statements first.
        commit::rollback_to_savepoint(self.instance, transaction);
        transaction.next_attempt();
        let result = run_as_statement(routine_context, &mut |routine_context| {
            self.check_catalog(user_code.catalog)?;
            let result = self.run(routine_context);
            // Check these even after an error. A stale definition may have caused it, and it can
            // reveal rows, which the session could not validate on another replica set if the
            // transaction continues from a savepoint. An ID outlasts that rollback as well.
            self.check_catalog(user_code.catalog)?;
            self.check_changes(routine_context)?;
            routine_context.check_confinement(transaction)?;
            if transaction.assigned_id.get().is_some() {
                return Err(SqlError::needs_session());
            }
            let tag = result?;
            routine_context.check_transaction()?;
            let group = self.instance.borrow().replicas.own_group();
            if routine_context.context.routines.cursors.borrow().rows().next().is_some()
                || !transaction.is_delegable(group)
            {
                return Err(SqlError::needs_session());
            }
            basalt_runtime::sometimes!("routine: a statement of a block completes on its leader");
            Ok(tag)
        });
        if self.call.interrupt.reason() == Some(InterruptReason::Disconnected) {
            self.call.interrupt.check()?;
        }
        result
    }

    /// Fails with [`SqlError::table_changed`] if this leader's catalog does not have the `expected`
    /// version.
    fn check_catalog(&self, expected: Option<CatalogVersion>) -> SqlResult<()> {
        let current =
            self.instance.borrow().replicas.committed_catalog(self.call.context.database)?;
        let is_same = expected.is_none_or(|version| version == current.version);
        is_same.then_some(()).ok_or_else(SqlError::table_changed)
    }
}
