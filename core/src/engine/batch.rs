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
use std::task::Poll;

use basalt_base::format::FormatVersion;
use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, TransactionProgress, format, wire_struct,
};
use basalt_exec::{BoundedRows, CommandTag, NullSink, RowSink};
use basalt_runtime::PeerAddr;
use basalt_session::batch::{BATCH_EXECUTIONS_MAX, BATCH_RESULT_BYTES_MAX};
use basalt_session::follower_reads::ReadPreference;
use basalt_session::horizon::ReadReport;
use basalt_session::{
    BatchResult, BoundStatement, Call, CommandCompletion, Interrupt, Outcome, SessionContext,
    SessionSequences, Transaction,
};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::receipts::{Receipt, WriteId};
use basalt_types::Datum;
use bytes::Bytes;

use super::route_feedback::{record_local_statement, record_remote_statement};
use super::steps::{as_notices, statement_of};
use crate::message::{
    BatchExecution, BatchPrepare, ExecutionMode, ForwardedBatch, ForwardedRequest,
    ForwardedStatement, Parameters, RequestKind, ResponseKind,
};
use crate::query::forward::guest_session::{ResolvedStatement, charge_statement, resolve_all};
use crate::query::forward::guest_statement::try_execute;
use crate::query::local::attempt::StatementResult;
use crate::query::planning::specialize;
use crate::query::route::{Route, home_owner_for};
use crate::query::sequences::remote_sequences::check_sequence_unchanged;
use crate::query::statement::side_effects::SideEffects;
use crate::query::statement::{choose_snapshot, is_read_only};
use crate::query::{forward, local};
use crate::read_only::check_cluster_writable;
use crate::rpc::client::call_leader_once;
use crate::state::{InstanceHandle, State};
use crate::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::transport::pending_requests::RpcOutcome;
use crate::txn::commit::forwarded_write::LOGGED_BYTES_MAX;
use crate::txn::commit::{self, coordinator, definitions, participant};
use crate::txn::history::needs_several_entries;
use crate::txn::reads::read_age::publish_local_reads;
use crate::txn::reads::ring_reads::reads_ring_only;
use crate::wait::{self, respond_when_committed, unless_interrupted};

/// The maximum size of the texts of the different statements in a batch, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the parameters of all executions in a batch, in bytes. Each execution has
/// its own copy of a routine's variable, so together they could exceed the size of a message.
const PARAMETER_BYTES_MAX: usize = 1 << 20;

/// A leader's response to its share of a batch.
#[derive(Default)]
pub struct BatchResponse {
    /// The results of the executions that have succeeded, in order.
    pub(super) results: Vec<ExecutionResult>,
    /// The final error of the next execution, or `None` if there is none or it must run on its own.
    error: Option<SqlError>,
    sequences: SessionSequences,
}

/// A leader's response to a share with a prepare, all of whose executions have succeeded.
pub struct VotedShare {
    pub response: BatchResponse,
    /// The encoded response to the prepare. It is `None` in the copy that is logged.
    pub vote: Option<Bytes>,
    /// A log index that is committed, for the ID of the sender's next write.
    pub committed: LogIndex,
}

wire_struct!(VotedShare { response, vote, committed });

pub(super) struct ExecutionResult {
    /// The [command tag](CommandTag::to_wire).
    tag: (u8, u64),
    rows: Vec<Vec<Datum>>,
    warnings: Vec<SqlError>,
    /// The age of the rows that the execution has read, if the leader reports it.
    report: Option<ReadReport>,
}

wire_struct!(BatchResponse { results, error, sequences });
wire_struct!(ExecutionResult {
    tag,
    rows,
    warnings,
    #[since(4)]
    report
});

/// The part of a batch for one replica set, while it is being collected.
#[derive(Default)]
pub(super) struct Share {
    statements: Vec<ForwardedStatement>,
    executions: Vec<BatchExecution>,
}

impl Share {
    /// Returns the request for this share of `group`, which is one of `count`.
    pub fn into_request(
        self,
        group: GroupId,
        count: usize,
        prepare: Option<Box<BatchPrepare>>,
    ) -> ForwardedRequest {
        let batch = ForwardedBatch { executions: self.executions, shares: count as u32, prepare };
        ForwardedRequest::batch(group, self.statements, batch)
    }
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
            choose_snapshot(&instance.borrow().replicas, context, prepared);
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
            let Ok(parameters) = Parameters::encode(&prepared.params, params) else { break };
            parameter_bytes += parameters.bytes();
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
            // The seed of the dry run keeps hidden keys in the order of their executions.
            let effects = if prepared.is_repeatable() { effects } else { SideEffects::default() };
            let known = plans.iter().position(|known| Arc::ptr_eq(known, prepared));
            let known = known.filter(|_| effects.random.seed().is_none());
            if known.is_none() {
                text_bytes += prepared.text.len();
                let call = Call { params: &[], ..call };
                match forward::describe(self.instance, group, &call, &effects) {
                    Ok(statement) if text_bytes <= TEXT_BYTES_MAX => {
                        shares.entry(group).or_default().statements.push(statement);
                    }
                    _ => break,
                }
                plans.push(prepared.clone());
            }
            let statement = known.unwrap_or(plans.len() - 1) as u32;
            let execution = BatchExecution { position, statement, parameters };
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
            let Some(result) = response.results.pop() else {
                if response.error.as_ref().is_some_and(|error| error.state.is_data_error()) {
                    // The error depends on rows, so it counts as a read.
                    transaction.record_response(*group);
                }
                results.extend(response.error.take().map(Err));
                break;
            };
            results.push(Ok(self.record(*group, call, result).await?));
        }
        // No result may reach the client before it is known to agree with all others.
        match coordinator::validate_reads(instance, transaction, None, interrupt).await {
            Err(error) if error.is_statement_outdated() => return Ok(None),
            validated => validated?,
        }
        if let Some((_, response)) = responses.pop_first() {
            self.context.sequences.replace(response.sequences);
        }
        if self.is_speculative {
            basalt_runtime::sometimes!("batch: runs on several replica sets");
        } else {
            basalt_runtime::sometimes!("batch: runs on one replica set");
        }
        Ok(Some(results))
    }

    /// Sends `share`, one of `count`, to the leader of `group`. Returns the response with its last
    /// result first, or `None` if there is none, or if a speculative share is incomplete.
    async fn send(&self, group: GroupId, mut share: Share, count: usize) -> Option<BatchResponse> {
        let Batch { instance, transaction, interrupt, is_speculative, .. } = *self;
        self.add_state(&mut share, transaction.progress(group));
        let executions = share.executions.len();
        let request = share.into_request(group, count, None);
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
        let RpcOutcome::Response(ResponseKind::Payload(bytes)) = outcome else { return None };
        let mut response: BatchResponse = format::decode(bytes, "batch response").ok()?;
        response.results.reverse();
        (!is_speculative || response.results.len() == executions).then_some(response)
    }

    /// Adds the state of the session and of the transaction to `share`.
    pub fn add_state(&self, share: &mut Share, mut progress: TransactionProgress) {
        progress.has_other_participants |= self.is_speculative;
        share.statements[0].transaction = Some(progress);
        share.statements[0].sequences = Some(self.context.sequences.borrow().clone());
    }

    /// Runs the share in `request` on this instance, which leads its replica set, as [`serve`]
    /// does.
    pub async fn serve_locally(
        &self,
        mut request: ForwardedRequest,
        id: Option<WriteId>,
    ) -> RpcOutcome {
        let Batch { instance, interrupt, .. } = *self;
        let own = PeerAddr::new(instance.borrow().env.config.address.as_str());
        let is_complete = instance.borrow_mut().rpc.received_templates.complete(&own, &mut request);
        assert!(is_complete, "a request that has not been encoded has its templates");
        let served = async {
            match resolve_all(instance, &request, interrupt).await {
                Ok(statements) => serve(instance, &request, statements, id, interrupt).await,
                Err(error) => ResponseKind::Failed(error),
            }
        };
        RpcOutcome::Response(Box::pin(served).await)
    }

    /// Records in the transaction that `call` has run on `group` with `result`.
    async fn record(
        &self,
        group: GroupId,
        call: &Call<'_>,
        result: ExecutionResult,
    ) -> SqlResult<BatchResult> {
        self.transaction.advance(group, may_write(call), result.report);
        if may_write(call) {
            self.transaction.count_written(result.tag.1 as usize, call.bytes());
        }
        let BatchResult { rows, completion } = self.accept(group, call, result)?;
        let mut outcome = Outcome { result: Ok(completion), barrier: None };
        definitions::finish_statement(self.instance, call, &mut outcome, &mut NullSink).await;
        outcome.result.map(|completion| BatchResult { rows, completion })
    }

    /// Counts that `call` has run on `group`, and converts its result for the session.
    pub fn accept(
        &self,
        group: GroupId,
        call: &Call<'_>,
        ExecutionResult { tag: (command, count), rows, warnings, report }: ExecutionResult,
    ) -> SqlResult<BatchResult> {
        let tag = CommandTag::from_wire(command, count)
            .ok_or_else(|| SqlError::internal("unknown command tag in response"))?;
        let result = Ok(CommandCompletion { tag: tag.into(), notices: as_notices(warnings) });
        let mut outcome = Outcome { result, barrier: None };
        let state = &mut *self.instance.borrow_mut();
        state.observe_report(group, report);
        state.env.collector.record_statement(state.env.now.mono, state.env.now.mono, None, false);
        if state.serves_group(group) {
            record_local_statement(&mut state.env, call);
        } else {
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

/// Runs this leader's share of a batch, and responds once all that it has read is committed.
/// `statements` are those of `request`, and `write_id` is that of a share with a prepare.
pub async fn serve(
    instance: &InstanceHandle,
    request: &ForwardedRequest,
    statements: Vec<ResolvedStatement>,
    write_id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    let ExecutionMode::Batch(share) = &request.mode else { unreachable!("a batch is served") };
    let term = instance.borrow().replicas.leading_term().ok();
    let ended = run_share(instance, request, share, &statements, interrupt).await;
    // Other batches can reuse the guest sessions while this one waits for the log.
    drop(statements);
    match ended {
        // In another term, the log index could name another entry.
        Ok(_) if instance.borrow().replicas.leading_term().ok() != term => {
            ResponseKind::Failed(transaction_lost())
        }
        Ok((response, _)) if share.prepare.is_some() => {
            wait::boxed(|| vote(instance, share, response, write_id, interrupt)).await
        }
        Ok((response, index)) => {
            let response = ResponseKind::Payload(format::encode(&response));
            respond_when_committed(instance, index, response).await
        }
        Err(error) => ResponseKind::Failed(error),
    }
}

/// Prepares the transaction of `share`, which has just run on this leader with `response`.
async fn vote(
    instance: &InstanceHandle,
    share: &ForwardedBatch,
    response: BatchResponse,
    write_id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    let request = share.prepare.as_deref().zip(write_id).filter(|(prepare, id)| {
        id.attempt == prepare.transaction.id
            && response.results.len() == share.executions.len()
            && !needs_several_entries(&instance.borrow(), id.attempt)
    });
    let Some((BatchPrepare { transaction, primary, offer }, id)) = request else {
        return ResponseKind::Failed(transaction_lost());
    };
    let mut voted = VotedShare { response, vote: None, committed: id.after };
    let results = format::encode(&voted);
    // Without a final vote, a coordinator that has lost the results can still abort.
    let (offer, logged) = match results.len() <= LOGGED_BYTES_MAX {
        true => (Some(offer), ResponseKind::Payload(results)),
        false => (None, ResponseKind::Failed(transaction_lost())),
    };
    let receipt = &Receipt { id, response: logged.encode() };
    let vote =
        participant::prepare(instance, *transaction, *primary, offer, Some(receipt), interrupt)
            .await;
    if let Some(shard) = &instance.borrow().replicas.shard {
        voted.committed = shard.group.committed();
    }
    voted.vote = Some(vote.encode());
    ResponseKind::Payload(format::encode(&voted))
}

/// Returns the response to `request`, whose executions are `share`, and the log index that must
/// commit before it is sent.
async fn run_share(
    instance: &InstanceHandle,
    request: &ForwardedRequest,
    share: &ForwardedBatch,
    statements: &[ResolvedStatement],
    interrupt: &Interrupt,
) -> SqlResult<(BatchResponse, Option<LogIndex>)> {
    let malformed = || SqlError::internal("malformed batch");
    let progress = request.statements.first().and_then(|first| first.transaction);
    let progress = progress.ok_or_else(malformed)?;
    // No statement of a batch changes its session, so the first one describes it for all.
    let context = &*statements[0].context;
    let transaction = context.transaction.as_ref().ok_or_else(malformed)?;
    let (mut response, mut observed) = (BatchResponse::default(), None);
    let sends_reports = instance.borrow().replicas.cluster_format() >= FormatVersion(4);
    let mut bytes_left = BATCH_RESULT_BYTES_MAX / share.shares.max(1) as usize;
    for BatchExecution { position, statement, parameters } in &share.executions {
        charge_statement(instance).await;
        let prepared = &statements.get(*statement as usize).ok_or_else(malformed)?.prepared;
        if *position as usize >= BATCH_EXECUTIONS_MAX || !prepared.may_run_ahead() {
            break;
        }
        // The statements in between run on other replica sets.
        let number = progress.completed_statements + u64::from(*position);
        while transaction.completed_statements() < number {
            transaction.next_statement();
        }
        let params = &parameters.decode(&prepared.params)?;
        let better = specialize(instance, context, prepared, params, interrupt).await;
        let prepared = better.as_ref().unwrap_or(prepared);
        let (call, effects) =
            (Call { prepared, params, context, interrupt }, SideEffects::default());
        effects.is_speculative.set(share.shares > 1);
        effects.random.start(request.statements[*statement as usize].random_seed);
        let mut rows = BoundedRows::new(bytes_left, SqlError::bucket_not_owned);
        let (result, index) = run_statement(instance, &call, &effects, &mut rows).await?;
        observed = observed.max(index);
        match result {
            Ok(tag) => {
                bytes_left -= rows.bytes();
                let (rows, warnings) = (rows.into_rows(), effects.take_warnings());
                // An execution that reads no bucket leaves the report of an earlier one.
                let is_own = transaction.completed_statements() > number
                    && transaction.last_executor().is_some();
                let report = transaction.last_report().filter(|_| is_own && sends_reports);
                response.results.push(ExecutionResult {
                    tag: tag.to_wire(),
                    rows,
                    warnings,
                    report,
                });
            }
            Err(error) => {
                // On its own, a statement can be distributed, planned again or written in parts.
                let is_final = error.retry_reason.is_none() && error.state != SqlState::OutOfMemory;
                if !is_final {
                    effects.roll_back(instance, context).await?;
                }
                response.error = is_final.then_some(error);
                break;
            }
        }
    }
    interrupt.check()?;
    response.sequences = context.sequences.take();
    Ok((response, observed))
}

/// Runs one execution. Fails if leadership is lost, or if a speculative one would have to wait.
async fn run_statement(
    instance: &InstanceHandle,
    call: &Call<'_>,
    effects: &SideEffects,
    rows: &mut BoundedRows,
) -> SqlResult<StatementResult> {
    let statement = statement_of(call, effects);
    let attempt =
        try_execute(&mut instance.borrow_mut(), call.prepared, statement, call.interrupt, rows);
    if let Poll::Ready(result) = attempt {
        return Ok(result);
    }
    if effects.is_speculative.get() {
        return Err(transaction_lost());
    }
    rows.restart();
    local::run(instance, statement, call.interrupt, rows).await.ok_or_else(transaction_lost)
}
