//! The execution of the steps that [`dispatch`] chooses for a statement that may wait.

use std::cell::Cell;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_exec::{CommandTag, RowSink};
use basalt_runtime::Mono;
use basalt_session::retry::{RetryPolicy, RetryScope};
use basalt_session::runner::reads_session_views;
use basalt_session::{Call, CommandCompletion, CommitBarrier, Interrupt, Notice, Outcome, Tag};

use super::dispatch::Outcome::{
    BucketMoving, Deposed, FollowersDeclined, NeedsCoordinator, NoResponse, NotExecuted, NotLeader,
    Routed, RowsLost, Waited,
};
use super::dispatch::{self, Attempts, Delay, Failure, Placement, Step, next_step};
use super::route_feedback::check_forwarding;
use crate::ddl;
use crate::deadline::LeaderDeadline;
use crate::errors::{no_leader, outcome_unknown};
use crate::follower::routing::{FollowerOutcome, FollowerRouter};
use crate::message::{ForwardedRequest, RequestKind, ResponseKind, format3};
use crate::query::distributed::coordinator;
use crate::query::forward::forwarded_rows::Inbox;
use crate::query::local::attempt::StatementResult;
use crate::query::route::Route;
use crate::query::sequences::remote_sequences::check_sequence_unchanged;
use crate::query::sequences::sequence_prefetch;
use crate::query::statement::Statement;
use crate::query::statement::call_context::{CallContext, CallMode};
use crate::query::statement::side_effects::SideEffects;
use crate::query::{forward, local};
use crate::replicas::Replicas;
use crate::rpc::client::PendingCall;
use crate::rpc::row_codec::RowEncoding;
use crate::rpc::stream_reader::read_result;
use crate::state::InstanceHandle;
use crate::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::transport::pending_requests::RpcOutcome;
use crate::txn::commit::forwarded_write;
use crate::txn::commit::local_commit::commit_barrier_at;
use crate::txn::locks::table_owners::Owners;
use crate::txn::reads::read_age;
use crate::txn::state::{TxnState, WaitReason};
use crate::wait::{self, boxed, unless_interrupted};

/// The result of a statement, by where it was executed.
pub(super) enum ExecutionResult {
    Local(StatementResult, Option<CommitBarrier>),
    Remote(Outcome),
}

impl ExecutionResult {
    /// Returns the `result` of a statement that involved other instances, with the warnings that
    /// `effects` has collected.
    pub(super) fn remote(result: SqlResult<CommandTag>, effects: &SideEffects) -> ExecutionResult {
        let notices = as_notices(effects.take_warnings());
        let result = result.map(|tag| CommandCompletion { tag: tag.into(), notices });
        ExecutionResult::Remote(Outcome { result, barrier: None })
    }

    /// Returns whether this is the result of a write that affected at least one row.
    pub(super) fn has_changed_rows(&self) -> bool {
        let tag: Tag = match self {
            ExecutionResult::Local((Ok(tag), _), _) => (*tag).into(),
            ExecutionResult::Remote(Outcome { result: Ok(done), .. }) => done.tag,
            _ => return false,
        };
        matches!(tag.command, "INSERT 0" | "UPDATE" | "DELETE" | "MERGE") && tag.rows > Some(0)
    }

    /// Returns whether the result may reveal the contents of stored rows to the client. This is
    /// true of a success and of an error caused by the data, such as a constraint violation.
    pub(super) fn reveals_rows(&self) -> bool {
        let error = match self {
            ExecutionResult::Local((result, _), _) => result.as_ref().err(),
            ExecutionResult::Remote(outcome) => outcome.result.as_ref().err(),
        };
        error.is_none_or(|error| error.state.is_data_error())
    }
}

/// The result of a step: the statement's own, or the reason for another step.
type Progress = SqlResult<ControlFlow<ExecutionResult, dispatch::Outcome>>;

/// A request that a fast path has sent, and that has not ended its statement.
pub(super) struct FirstAttempt {
    pub began: Mono,
    /// See [`Attempts::silent_until`].
    pub silent_until: Mono,
    pub outcome: dispatch::Outcome,
}

/// A statement on its way to a result.
struct Dispatcher<'a> {
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    statement: Statement<'a>,
    /// The route of the latest attempt, or `None` once the statement has ended on this instance.
    route: &'a Cell<Option<Route>>,
    followers: Option<FollowerRouter<'a>>,
    attempts: Attempts,
    reroutes: RetryPolicy,
    /// The leader wait timeout.
    timeout: Duration,
}

/// Executes a statement locally, on a follower, on a remote leader, or as a distributed statement.
/// Retries across leader changes and bucket migrations until the leader wait timeout expires. Sets
/// `route` to the route of the last attempt, or to `None` if that was local. Continues after the
/// `first` attempt, if there is one.
pub(super) async fn run(
    instance: &InstanceHandle,
    call: &Call<'_>,
    effects: &SideEffects,
    route: &Cell<Option<Route>>,
    first: Option<&FirstAttempt>,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecutionResult> {
    let (statement, access) = (statement_of(call, effects), &call.prepared.access);
    if let Some(transaction) = call.context.transaction.as_deref().filter(|own| own.has_draft()) {
        let owners = Owners { instance, transaction, interrupt: call.interrupt };
        boxed(|| ddl::statement::prepare_for(owners, call.prepared)).await?;
    }
    if access.effects.uses_sequences {
        for sequence in &access.effects.advanced_sequences {
            check_sequence_unchanged(&instance.borrow().replicas, call.context, *sequence)?;
        }
        boxed(|| sequence_prefetch::run(instance, statement, call.interrupt)).await?;
    }
    let followers = FollowerRouter::new(instance, call, statement);
    let timeout = instance.borrow().env.config.times.leader_wait_timeout;
    let now = instance.borrow().env.now.mono;
    let began = first.map_or(now, |first| first.began);
    let attempts = Attempts {
        may_use_followers: followers.is_some(),
        is_unforwardable: access.effects.has_lasting_effects
            || access.effects.reads_connection
            || reads_session_views(call.prepared)
            || access.is_internal,
        commits: !access.relations.writes.is_empty() && call.context.transaction.is_none(),
        now: began,
        deadline: LeaderDeadline::new(began, timeout),
        ..Attempts::default()
    };
    let reroutes = RetryPolicy::new(RetryScope::Route);
    let mut dispatcher =
        Dispatcher { instance, call, statement, route, followers, attempts, reroutes, timeout };
    let mut step = Step::Route;
    if let Some(&FirstAttempt { silent_until, outcome, .. }) = first {
        dispatcher.attempts.silent_until = silent_until;
        dispatcher.attempts.record(outcome, now);
        step = next_step(&dispatcher.attempts, outcome);
    }
    loop {
        let progress = match step {
            Step::Route => Continue(Routed(dispatcher.choose_route()?)),
            Step::Follower => dispatcher.offer_to_followers(rows).await?,
            Step::Point | Step::Local => boxed(|| dispatcher.run_locally(rows)).await?,
            Step::Forward(group) => dispatcher.forward(group, rows).await?,
            Step::Distribute => dispatcher.distribute(rows).await?,
            Step::Wait(delay) => boxed(|| dispatcher.wait(delay)).await?,
            Step::Fail(Failure::NoLeader(group)) => return Err(no_leader(group)),
            Step::Fail(Failure::OutcomeUnknown) => return Err(outcome_unknown()),
        };
        let outcome = match progress {
            Break(result) => return Ok(result),
            Continue(outcome) => outcome,
        };
        dispatcher.attempts.record(outcome, instance.borrow().env.now.mono);
        step = next_step(&dispatcher.attempts, outcome);
    }
}

impl<'a> Dispatcher<'a> {
    fn choose_route(&self) -> SqlResult<Placement> {
        self.call.interrupt.check()?;
        let state = self.instance.borrow();
        let route = if self.attempts.is_distributed {
            Route::Several
        } else {
            state.route(&self.statement)
        };
        check_forwarding(&state.env, &state.replicas, self.call, route)?;
        self.route.set(Some(route));
        Ok(self.placement(route))
    }

    fn placement(&self, route: Route) -> Placement {
        let state = self.instance.borrow();
        match route {
            Route::One(group)
                if state.can_run_locally(self.call.prepared)
                    && group == state.replicas.own_group() =>
            {
                Placement::Own
            }
            Route::One(group) => Placement::Remote(group),
            Route::Several => Placement::Several,
        }
    }

    /// Takes a new attempt number, because an earlier unanswered request may still be delivered.
    fn next_attempt(&self) {
        if let Some(transaction) = &self.call.context.transaction {
            transaction.next_attempt();
        }
    }

    fn publish_local_reads(&self) {
        if let Some(transaction) = &self.call.context.transaction {
            read_age::publish_local_reads(&mut self.instance.borrow_mut().replicas, transaction);
        }
    }

    async fn offer_to_followers(&mut self, rows: &mut dyn RowSink) -> Progress {
        let followers = self.followers.as_mut().expect("the statement may use followers");
        let route = self.route.get().expect("the statement has been routed");
        Ok(match boxed(|| followers.execute(route, rows)).await {
            FollowerOutcome::Done { target, result }
                if target.follower == self.instance.borrow().env.instance_id() =>
            {
                self.route.set(None);
                Break(ExecutionResult::Local((result, None), None))
            }
            FollowerOutcome::Done { target, result } => {
                self.route.set(Some(Route::One(target.group)));
                Break(ExecutionResult::remote(result, self.statement.side_effects))
            }
            FollowerOutcome::Distributed => Continue(NeedsCoordinator),
            FollowerOutcome::Declined { has_waited } => {
                if has_waited {
                    self.attempts.deadline.restart(self.instance.borrow().env.now.mono);
                }
                Continue(FollowersDeclined(self.placement(route)))
            }
        })
    }

    async fn run_locally(&self, rows: &mut dyn RowSink) -> Progress {
        let group = self.instance.borrow().replicas.own_group();
        self.next_attempt();
        let outcome =
            match local::run(self.instance, self.statement, self.call.interrupt, rows).await {
                None => Deposed(group),
                Some((Err(error), _)) if error.is_bucket_not_owned() => NeedsCoordinator,
                Some(result) => {
                    self.route.set(None);
                    let barrier = {
                        let state = &mut *self.instance.borrow_mut();
                        barrier_for(&mut state.replicas, &mut state.txn, &result, self.call)
                    };
                    return Ok(Break(ExecutionResult::Local(result, barrier)));
                }
            };
        rows.restart();
        Ok(Continue(outcome))
    }

    async fn distribute(&mut self, rows: &mut dyn RowSink) -> Progress {
        let Dispatcher { instance, call, statement, .. } = *self;
        if self.route.get() != Some(Route::Several) {
            // The statement cannot be forwarded, so the coordinator fetches its rows instead.
            self.attempts.is_distributed = true;
            self.choose_route()?;
        }
        self.publish_local_reads();
        let result = boxed(|| coordinator::run(instance, statement, call.interrupt, rows)).await;
        let now = instance.borrow().env.now.mono;
        // A delegated statement does not wait for a bucket, because it raises the same error if it
        // needs its session. It returns there in both cases.
        if let Err(error) = &result
            && !(call.context.is_remote && error.is_bucket_not_owned())
            && self.reroutes.allows_within(error, now, self.timeout)
        {
            rows.restart();
            return Ok(Continue(BucketMoving));
        }
        Ok(Break(ExecutionResult::remote(result, statement.side_effects)))
    }

    /// Returns the request for the leader of `group`, which the caller must then send.
    #[inline]
    fn request(&self, group: GroupId, rows: &dyn RowSink) -> SqlResult<ForwardedRequest> {
        let Dispatcher { instance, call, statement, .. } = *self;
        let request = forward::request(instance, group, call, statement.side_effects, rows)?;
        // Even a statement that fails can leave row locks on the leader.
        if let Some(transaction) = &call.context.transaction {
            transaction.record_request(group);
        }
        Ok(request)
    }

    /// Sends the statement, which commits nothing, to the leader of `group`. Returns the inbox for
    /// its first `rows`, and the call.
    fn send(
        &mut self,
        group: GroupId,
        rows: &dyn RowSink,
    ) -> SqlResult<(Inbox<'a>, PendingCall<'a>)> {
        let Dispatcher { instance, statement, .. } = *self;
        let mut request = self.request(group, rows)?;
        // A lost message must leave time for a retry. The retry itself may take until the
        // deadline, in case the leader or the network is merely slow.
        let timeout =
            if self.attempts.has_lost_response { self.timeout } else { KEEPALIVE_TIMEOUT };
        let deadline = self.attempts.deadline.at().min(instance.borrow().env.now.mono + timeout);
        self.attempts.silent_until = deadline;
        let inbox = Inbox::new(instance, statement, &mut request, rows);
        let request = RequestKind::Execute(request);
        Ok((inbox, PendingCall::to_leader(instance, group, request, deadline)))
    }

    async fn forward(&mut self, group: GroupId, rows: &mut dyn RowSink) -> Progress {
        let Dispatcher { instance, call, statement, .. } = *self;
        let commits = self.attempts.commits;
        self.next_attempt();
        self.publish_local_reads();
        statement.side_effects.roll_back(instance, call.context).await?;
        let encoding;
        let mut response = if commits {
            let request = self.request(group, rows)?;
            encoding = RowEncoding::of(&request, call.prepared);
            let (request, deadline) = (RequestKind::Execute(request), self.attempts.deadline.at());
            boxed(|| forwarded_write::call(instance, group, request, deadline, call.interrupt))
                .await
        } else {
            let (inbox, pending) = self.send(group, rows)?;
            encoding = inbox.encoding;
            let pending = pin!(unless_interrupted(call.interrupt, pending));
            match inbox.receive_until(pending, call.interrupt, rows).await {
                Ok(response) => response,
                Err(error) if error.state == SqlState::SerializationFailure => {
                    rows.restart();
                    return Ok(Continue(RowsLost(group)));
                }
                Err(error) => return Err(error),
            }
        };
        if let Some(RpcOutcome::Response(response @ ResponseKind::Rows { .. })) = &mut response {
            return self.receive_rows(group, response, encoding, rows).await;
        }
        rows.restart();
        outcome_without_rows(instance, call, statement.side_effects, group, commits, response)
            .map(Continue)
    }

    async fn receive_rows(
        &self,
        group: GroupId,
        response: &mut ResponseKind,
        encoding: RowEncoding,
        rows: &mut dyn RowSink,
    ) -> Progress {
        let Dispatcher { instance, call, statement, .. } = *self;
        let ResponseKind::Rows { rows: result, details, report, .. } = response else {
            return Err(SqlError::internal("unexpected response type"));
        };
        instance.borrow_mut().observe_report(group, *report);
        // Repeat the statement's changes to its session first, because they can affect the format
        // of its rows.
        let applied = match details {
            Some(details) if !details.changes.is_empty() => {
                let state = instance.borrow();
                details.changes.apply(&CallContext::new(CallMode::FastPath(&state), statement))
            }
            _ => Ok(()),
        };
        // A cancellation comes too late for a write that has committed.
        let interrupt = if self.attempts.commits { &Interrupt::default() } else { call.interrupt };
        let result = std::mem::take(result);
        let delivered = applied.and(read_result(instance, result, encoding, interrupt, rows).await);
        if delivered.as_ref().is_err_and(|error| error.state == SqlState::SerializationFailure) {
            rows.restart();
            return Ok(Continue(RowsLost(group)));
        }
        let result = process_response(call, statement.side_effects, group, response, delivered);
        Ok(Break(ExecutionResult::Remote(Outcome { result, barrier: None })))
    }

    async fn wait(&self, delay: Delay) -> Progress {
        match delay {
            Delay::Handover => wait::pause(self.instance).await,
            Delay::Leader(group) => {
                let pause = wait::pause_for_leader(
                    self.instance,
                    group,
                    wait::RETRY_DELAY,
                    self.attempts.deadline.at(),
                );
                unless_interrupted(self.call.interrupt, pause).await;
            }
        }
        Ok(Continue(Waited))
    }
}

/// Returns the reason for another step after a `response` of `group` that has no rows, or the
/// statement's error. `None` stands for an interrupted wait. See [`Attempts::commits`].
pub(super) fn outcome_without_rows(
    instance: &InstanceHandle,
    call: &Call<'_>,
    effects: &SideEffects,
    group: GroupId,
    commits: bool,
    response: Option<RpcOutcome>,
) -> SqlResult<dispatch::Outcome> {
    let Some(response) = response else {
        // The request was already sent, so a write may have been executed despite the interrupt.
        return Err(call
            .interrupt
            .check()
            .err()
            .filter(|_| !commits)
            .unwrap_or_else(outcome_unknown));
    };
    let error = match response {
        RpcOutcome::Response(ResponseKind::Failed(error)) => error,
        RpcOutcome::Response(ResponseKind::FailedWithSequences(error, sequences)) => {
            *effects.change_sequences(call.context) = sequences;
            error
        }
        RpcOutcome::Response(ResponseKind::LogPosition { .. }) => return Ok(NotExecuted),
        RpcOutcome::Unknown => return Ok(NoResponse(group)),
        _ => return Ok(NotLeader(group)),
    };
    let format = instance.borrow().replicas.cluster_format();
    if error.is_bucket_not_owned() || format3::is_planned_differently(&error, format) {
        return Ok(NeedsCoordinator);
    }
    if error.state == SqlState::QueryCanceled {
        call.interrupt.check()?;
    }
    // The statement planned successfully here, so the error depends on rows and counts as a read.
    if let Some(transaction) = &call.context.transaction
        && error.state.is_data_error()
    {
        transaction.record_response(group);
    }
    Err(error)
}

/// Returns the barrier for the reply to a local statement. Call it before any further wait, because
/// the statement's log index can name another entry in a later term.
pub(super) fn barrier_for(
    replicas: &mut Replicas,
    txn: &mut TxnState,
    (result, wait): &StatementResult,
    call: &Call<'_>,
) -> Option<CommitBarrier> {
    let index = (*wait)?;
    let writes = !call.prepared.access.relations.writes.is_empty();
    let commits = writes && result.is_ok() && call.context.transaction.is_none();
    let reason = if commits { WaitReason::Commit } else { WaitReason::Read };
    Some(commit_barrier_at(replicas, txn, index, reason))
}

/// Processes the response of `group`'s leader to a forwarded statement: updates the transaction's
/// progress, unless the rows could not be `delivered`.
///
/// # Errors
/// `08007` if an autocommit write was executed but its result rows cannot be delivered.
fn process_response(
    call: &Call<'_>,
    effects: &SideEffects,
    group: GroupId,
    response: &mut ResponseKind,
    delivered: SqlResult<()>,
) -> SqlResult<CommandCompletion> {
    let ResponseKind::Rows { tag, count, report, details, .. } = response else {
        return Err(SqlError::internal("unexpected response type"));
    };
    let (tag, count, report, mut notices) = (*tag, *count, *report, Vec::new());
    if let Some(details) = details.take() {
        notices = as_notices(details.warnings);
        if let Some(sequences) = details.sequences {
            *effects.change_sequences(call.context) = sequences;
        }
    }
    let done = delivered.and_then(|()| match CommandTag::from_wire(tag, count) {
        Some(tag) => Ok(CommandCompletion { tag: tag.into(), notices }),
        None => Err(SqlError::internal("unknown command tag in response")),
    });
    let writes = !call.prepared.access.relations.writes.is_empty();
    let Some(transaction) = &call.context.transaction else {
        return if writes { done.map_err(|_| outcome_unknown()) } else { done };
    };
    if done.is_ok() {
        transaction.advance(group, writes, report);
        if writes {
            let rows = usize::try_from(count).unwrap_or(usize::MAX);
            transaction.count_written(rows, call.bytes());
        }
    }
    done
}

pub(super) fn as_notices(warnings: Vec<SqlError>) -> Vec<Notice> {
    warnings.into_iter().map(Notice::warning).collect()
}

/// Combines the plan, parameters and session context of `call` with the record of its
/// `side_effects` into an executable [`Statement`].
#[inline]
pub(super) fn statement_of<'a>(call: &Call<'a>, side_effects: &'a SideEffects) -> Statement<'a> {
    Statement {
        prepared: call.prepared,
        params: call.params,
        context: call.context,
        side_effects,
        receipt: None,
    }
}
