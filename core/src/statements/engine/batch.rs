//! The forwarding of a [batch](basalt_session::batch) of a client or of a routine, with one request
//! per replica set.
//!
//! Each execution remains a statement of its own, under the number that it would have had anyway.
//!
//! | replica sets | the leaders | if an execution fails or must wait |
//! |---|---|---|
//! | one | run the executions in order | it ends the batch, or waits as usual |
//! | several | run their shares concurrently | the whole batch is undone, and runs one by one |
//!
//! The second kind is *speculative*. Its executions commute, because each uses the rows of only one
//! replica set. They never wait, because they take their locks in another order than the client
//! chose. Their reads are validated together, unless all are within the transaction's
//! [horizon](basalt_session::horizon), and are discarded if the batch is undone. One that is a
//! whole transaction also [carries its commit](super::batch_commit).

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{GroupId, SqlResult, SqlState, TransactionProgress};
use basalt_exec::NullSink;
use basalt_runtime::PeerAddr;
use basalt_session::batch::BATCH_RESULT_BYTES_MAX;
use basalt_session::follower_reads::ReadPreference;
use basalt_session::{
    BatchResult, BoundStatement, Call, CommandCompletion, Interrupt, Outcome, SessionContext,
    Transaction,
};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::Datum;

use super::route_feedback::{record_local_statement, record_remote_statement};
use super::steps::{complete, statement_of};
use crate::context::read_only::check_cluster_writable;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{
    End, Execute, Executed, Execution, ForwardedStatement, RequestKind, ResponseKind, ShortList,
    StatementOutput, format4,
};
use crate::services::rpc::client::call_leader_once;
use crate::services::rpc::row_codec::{RowEncoding, column_count};
use crate::services::wait::{self, unless_interrupted};
use crate::statements::query::route::{Route, home_owner_for};
use crate::statements::query::sequences::remote_sequences::check_sequence_unchanged;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::statements::query::statement::{choose_snapshot, is_read_only};
use crate::statements::remote::{charge_statement, handler, request};
use crate::transactions::txn::commit::{self, coordinator, definitions};
use crate::transactions::txn::reads::read_age::publish_local_reads;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// The maximum size of the texts of the different statements in a batch, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the parameters of all executions in a batch, in bytes. Each execution has
/// its own copy of a routine's variable, so together they could exceed the size of a message.
const PARAMETER_BYTES_MAX: usize = 1 << 20;

/// The part of a batch for one replica set, while it is being collected.
#[derive(Default)]
pub(super) struct Share {
    statements: ShortList<ForwardedStatement>,
    executions: ShortList<Execution>,
}

/// A batch on the instance of its session.
pub(super) struct Batch<'a> {
    pub instance: &'a InstanceHandle,
    pub context: &'a SessionContext,
    pub transaction: &'a Transaction,
    pub interrupt: &'a Interrupt,
    /// The executions in order, each with its replica set.
    pub calls: Vec<(GroupId, Call<'a>)>,
    is_speculative: bool,
}

impl<'a> Batch<'a> {
    /// Creates a batch without executions.
    pub fn new(
        instance: &'a InstanceHandle,
        context: &'a SessionContext,
        transaction: &'a Transaction,
        interrupt: &'a Interrupt,
    ) -> Batch<'a> {
        Batch {
            instance,
            context,
            transaction,
            interrupt,
            calls: Vec::new(),
            is_speculative: false,
        }
    }

    /// Runs the `shares` in the session's transaction. Returns `None` if they have been undone.
    pub async fn run_in_transaction(
        &self,
        shares: BTreeMap<GroupId, Share>,
    ) -> SqlResult<Option<Vec<SqlResult<BatchResult>>>> {
        let Batch { instance, context, transaction, interrupt, .. } = *self;
        commit::wait_for_rollback(instance, transaction.id()).await;
        // One statement that writes ends the use of the snapshot for all of them.
        let calls = || self.calls.iter().map(|(_, call)| call.prepared);
        if let Some(prepared) = calls().find(|prepared| !is_read_only(prepared)).or(calls().next())
        {
            choose_snapshot(context, prepared);
        }
        let completed = transaction.completed_statements();
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.begin_reads();
        match self.run(shares).await {
            Ok(Some(results)) => Ok(Some(results)),
            ended => {
                basalt_runtime::sometimes!("batch: undone");
                transaction.roll_back_to(completed);
                transaction.restart_statement();
                commit::rollback_to_savepoint(instance, transaction);
                transaction.forget_unused_participants();
                interrupt.check().and(ended)
            }
        }
    }

    /// Adds `statements` up to the first that cannot join the batch, and returns the requests.
    pub async fn divide(&mut self, statements: &'a [BoundStatement]) -> BTreeMap<GroupId, Share> {
        let (mut shares, mut plans) = (BTreeMap::<_, Share>::new(), BTreeMap::new());
        let (mut is_repeatable, mut text_bytes, mut parameter_bytes) = (true, 0, 0);
        for (position, BoundStatement { prepared, params }) in (0..).zip(statements) {
            charge_statement(self.instance).await;
            let call = Call { prepared, params, context: self.context, interrupt: self.interrupt };
            let (effects, own) =
                (SideEffects::default(), self.instance.borrow().replicas.own_group());
            let last = self.calls.last().map(|(group, _)| *group);
            effects.batch_group.set(if shares.contains_key(&own) { Some(own) } else { last });
            let Some(group) = self.instance.borrow().batch_route(&call, &effects) else { break };
            // The seed of the dry run keeps hidden keys in the order of their executions.
            let effects = if prepared.is_repeatable() { effects } else { SideEffects::default() };
            let Ok(execution) = request::execution_of(&call, &effects) else { break };
            parameter_bytes += execution.parameters.bytes();
            if parameter_bytes > PARAMETER_BYTES_MAX {
                break;
            }
            let spreads = self.calls.first().is_some_and(|(first, _)| *first != group);
            // At READ COMMITTED, a leader would refuse to read concurrently with the others.
            let must_read_in_order =
                self.transaction.is_read_committed() && prepared.access.relations.writes.is_empty();
            is_repeatable &= prepared.is_repeatable() && !must_read_in_order;
            if (spreads || self.is_speculative) && !is_repeatable {
                break;
            }
            let plans: &mut Vec<_> = plans.entry(group).or_default();
            let known = plans.iter().position(|known| Arc::ptr_eq(known, prepared));
            if known.is_none() {
                text_bytes += prepared.text.len();
                match request::statement_of(self.instance, &call) {
                    Ok(statement) if text_bytes <= TEXT_BYTES_MAX => {
                        shares.entry(group).or_default().statements.push(statement);
                    }
                    _ => break,
                }
                plans.push(prepared.clone());
            }
            let statement = known.unwrap_or(plans.len() - 1) as u32;
            let execution = Execution { position, statement, ..execution };
            shares.entry(group).or_default().executions.push(execution);
            self.calls.push((group, call));
            self.is_speculative |= spreads;
        }
        shares
    }

    /// Runs the `shares` and records them in the transaction. Returns `None` if they must be
    /// undone.
    async fn run(
        &self,
        shares: BTreeMap<GroupId, Share>,
    ) -> SqlResult<Option<Vec<SqlResult<BatchResult>>>> {
        let Batch { instance, transaction, interrupt, .. } = *self;
        publish_local_reads(&mut instance.borrow_mut().replicas, transaction);
        let count = shares.len();
        let send = async |(group, share)| Some((group, self.send(group, share, count).await?));
        let responses = wait::join(shares.into_iter().map(send)).await;
        let responses: Option<BTreeMap<_, _>> = responses.into_iter().collect();
        let Some(mut responses) = responses else { return Ok(None) };
        let mut results = Vec::with_capacity(self.calls.len());
        for (group, call) in &self.calls {
            let response = responses.get_mut(group).expect("each replica set has responded");
            if let Some(output) = response.outputs.pop() {
                results.push(Ok(self.record(*group, call, output).await?));
                continue;
            }
            // On its own, a statement can be distributed, planned again or written in parts.
            if let End::Failed { error, .. } = std::mem::take(&mut response.end)
                && error.retry_reason.is_none()
                && error.state != SqlState::OutOfMemory
            {
                if error.state.is_data_error() {
                    // The error depends on rows, so it counts as a read.
                    transaction.record_response(*group);
                }
                results.push(Err(error));
            }
            break;
        }
        // No result may reach the client before it is known to agree with all others.
        match coordinator::validate_reads(instance, transaction, None, interrupt).await {
            Err(error) if error.is_statement_outdated() => return Ok(None),
            validated => validated?,
        }
        for changes in responses.into_values().filter_map(|response| response.changes) {
            self.context.apply(*changes)?;
        }
        if self.is_speculative {
            basalt_runtime::sometimes!("batch: runs on several replica sets");
        } else {
            basalt_runtime::sometimes!("batch: runs on one replica set");
        }
        Ok(Some(results))
    }

    /// Sends `share`, one of `count`, to the leader of `group`. Returns the response with its last
    /// output first, or `None` if there is none, or if a speculative share is incomplete.
    async fn send(&self, group: GroupId, share: Share, count: usize) -> Option<Box<Executed>> {
        let Batch { instance, transaction, interrupt, is_speculative, .. } = *self;
        let executions = share.executions.len();
        let request = Arc::new(self.request(group, share, count, transaction.progress(group)));
        transaction.record_request(group);
        definitions::begin_definition_reads(&instance.borrow().replicas, self.context);
        let outcome = if instance.borrow().serves_group(group) {
            self.serve_locally(request, None).await
        } else {
            let deadline = instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT;
            let request = RequestKind::Execute(request);
            unless_interrupted(interrupt, call_leader_once(instance, group, request, deadline))
                .await?
        };
        let RpcOutcome::Response(ResponseKind::Executed(mut response)) = outcome else {
            return None;
        };
        response.outputs.reverse();
        (!is_speculative || response.outputs.len() == executions).then_some(response)
    }

    /// Returns the request for the `share` of `group`, which is one of `count`. `progress` is that
    /// of the transaction before the batch.
    pub fn request(
        &self,
        group: GroupId,
        Share { statements, executions }: Share,
        count: usize,
        mut progress: TransactionProgress,
    ) -> Execute {
        progress.has_other_participants |= self.is_speculative;
        let plans = self.calls.iter().map(|(_, call)| &**call.prepared);
        Execute {
            group,
            session: request::session_of(self.context, plans),
            transaction: Some(progress),
            statements,
            executions,
            is_speculative: self.is_speculative,
            result_bytes_max: Some((BATCH_RESULT_BYTES_MAX / count) as u32),
            ..Execute::default()
        }
    }

    /// Runs `request` on this instance, which leads its replica set, as the write `id` if there is
    /// one.
    pub async fn serve_locally(
        &self,
        mut request: Arc<Execute>,
        id: Option<WriteId>,
    ) -> RpcOutcome {
        let Batch { instance, interrupt, .. } = *self;
        let own = PeerAddr::new(instance.borrow().env.config.address.as_str());
        let is_complete = instance.borrow_mut().rpc.received_templates.complete(&own, &mut request);
        assert!(is_complete, "a request that has not been encoded has its templates");
        RpcOutcome::Response(wait::boxed(|| handler::serve(instance, request, id, interrupt)).await)
    }

    /// Records in the transaction that `call` has run on `group` with `output`.
    async fn record(
        &self,
        group: GroupId,
        call: &Call<'_>,
        output: StatementOutput,
    ) -> SqlResult<BatchResult> {
        let rows = self.read_output(group, call, &output)?;
        let BatchResult { rows, completion } =
            self.count(group, call, rows, complete(call, group, output))?;
        let mut outcome = Outcome { result: Ok(completion), barrier: None };
        definitions::finish_statement(self.instance, call, &mut outcome, &mut NullSink).await;
        outcome.result.map(|completion| BatchResult { rows, completion })
    }

    /// Notes the leader's position in the `output` of `call` on `group`, and returns its rows.
    pub fn read_output(
        &self,
        group: GroupId,
        call: &Call<'_>,
        output: &StatementOutput,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        self.instance.borrow_mut().observe_report(group, output.report);
        let (mut rows, columns) = (Vec::new(), column_count(call.prepared));
        RowEncoding::Values { columns }.read(output.rows.first.clone(), &mut rows)?;
        Ok(rows)
    }

    /// Counts that `call` has run on `group`, and returns its result for the session.
    pub fn count(
        &self,
        group: GroupId,
        call: &Call<'_>,
        rows: Vec<Vec<Datum>>,
        completion: CommandCompletion,
    ) -> SqlResult<BatchResult> {
        let mut outcome = Outcome { result: Ok(completion), barrier: None };
        let state = &mut *self.instance.borrow_mut();
        state.env.collector.record_statement(state.env.now.mono, state.env.now.mono, None, false);
        if state.serves_group(group) {
            record_local_statement(&mut state.env, call);
        } else {
            state.record_forwarded(call, state.env.now.mono);
            record_remote_statement(
                &mut state.env,
                &state.replicas,
                call,
                Route::One(group),
                &mut outcome,
            );
        }
        outcome.result.map(|completion| BatchResult { rows, completion })
    }
}

pub(super) fn may_write(call: &Call<'_>) -> bool {
    !call.prepared.access.relations.writes.is_empty()
}

impl State {
    /// Returns the replica set to which `call` can be sent in a batch, if there is one.
    fn batch_route(&self, call: &Call<'_>, effects: &SideEffects) -> Option<GroupId> {
        let Call { prepared, context, .. } = call;
        let statement = statement_of(call, effects);
        // A dry run would not predict the values of a volatile statement.
        let is_at_home = || {
            self.replicas
                .sole_owner(context.database)
                .or(home_owner_for(&self.replicas, &statement))
                .is_some()
        };
        let mut sequences = prepared.access.effects.advanced_sequences.iter();
        let is_allowed = !reads_ring_only(prepared)
            && !format4::applies(self.replicas.cluster_format())
            && !context.transaction.as_ref()?.has_global_snapshot()
            && context.settings.borrow().read_preference() == ReadPreference::Leader
            && !definitions::may_postdate_snapshot(prepared, context)
            && (prepared.access.locking.strongest_lock.is_none() || !self.has_unsent_releases())
            && check_cluster_writable(&self.replicas, prepared, context).is_ok()
            && sequences.all(|id| check_sequence_unchanged(&self.replicas, context, *id).is_ok())
            && (prepared.is_repeatable() || is_at_home());
        match is_allowed.then(|| self.route(&statement))? {
            Route::One(group) => Some(group),
            Route::Several => None,
        }
    }
}
