//! The execution of the steps that [`dispatch`] chooses for a statement that may wait.

use std::cell::Cell;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult};
use basalt_exec::{CommandTag, RowSink};
use basalt_runtime::Mono;
use basalt_session::retry::{RetryPolicy, RetryScope};
use basalt_session::runner::reads_session_views;
use basalt_session::{Call, CommandCompletion, CommitBarrier, Interrupt, Notice, Outcome, Tag};

use super::dispatch::Outcome::{
    BucketMoving, Declined, Deposed, FollowersDeclined, Routed, Waited,
};
use super::dispatch::{self, Attempts, Delay, Placement, Step, next_step};
use super::route_feedback::check_forwarding;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::message::Reason::NeedsCoordinator;
use crate::foundations::message::StatementOutput;
use crate::services::wait::{self, boxed, unless_interrupted};
use crate::statements::ddl;
use crate::statements::follower::mirror;
use crate::statements::follower::routing::{FollowerOutcome, FollowerRouter};
use crate::statements::query::distributed::blind_insert::{self, BlindInsert};
use crate::statements::query::distributed::coordinator;
use crate::statements::query::local;
use crate::statements::query::local::attempt::StatementResult;
use crate::statements::query::route::Route;
use crate::statements::query::sequences::remote_sequences::check_sequence_unchanged;
use crate::statements::query::sequences::sequence_prefetch;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::statements::remote::sender::{Recipient, RemoteCall};
use crate::transactions::txn::commit::local_commit::commit_barrier_at;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::reads::read_age;
use crate::transactions::txn::state::{TxnState, WaitReason};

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
    if first.is_none()
        && let Some(result) =
            mirror::reads::execute(instance, statement, call.interrupt, rows).await?
    {
        return Ok(ExecutionResult::Local((result, None), None));
    }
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
    let mut exact_route = None;
    if first.is_none() && may_insert_blindly(&instance.borrow(), call, statement) {
        call.interrupt.check()?;
        route.set(Some(Route::Several));
        match boxed(|| blind_insert::run(instance, statement, call.interrupt, rows)).await? {
            BlindInsert::Committed(tag) => return Ok(ExecutionResult::remote(Ok(tag), effects)),
            BlindInsert::Routed(group) => exact_route = Some(Route::One(group)),
            BlindInsert::Declined => {}
        }
    }
    let followers = FollowerRouter::new(instance, call, statement);
    let timeout = instance.borrow().env.config.times.leader_wait_timeout;
    let now = instance.borrow().env.now.mono;
    let began = first.map_or(now, |first| first.began);
    let commits = !access.relations.writes.is_empty() && call.context.transaction.is_none();
    let attempts = Attempts {
        may_use_followers: followers.is_some(),
        is_unforwardable: access.effects.has_lasting_effects
            || access.effects.reads_connection
            || reads_session_views(call.prepared)
            || access.is_internal
            // Only this instance has the values that a replay repeats.
            || call.context.repeats_draws()
                && (access.effects.uses_sequences || !access.relations.writes.is_empty())
            || commits && converts_rows(call),
        commits,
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
            Step::Route => Continue(Routed(dispatcher.choose_route(exact_route.take())?)),
            Step::Follower => dispatcher.offer_to_followers(rows).await?,
            Step::Point | Step::Local => boxed(|| dispatcher.run_locally(rows)).await?,
            Step::Forward(group) => dispatcher.forward(group, rows).await?,
            Step::Distribute => dispatcher.distribute(rows).await?,
            Step::Wait(delay) => Continue(
                boxed(|| wait(instance, call.interrupt, &dispatcher.attempts, delay)).await,
            ),
            Step::Fail(failure) => return Err(failure.error()),
        };
        let outcome = match progress {
            Break(result) => return Ok(result),
            Continue(outcome) => outcome,
        };
        dispatcher.attempts.record(outcome, instance.borrow().env.now.mono);
        step = next_step(&dispatcher.attempts, outcome);
    }
}

/// Returns whether `statement`, which `call` has requested, begins as a [`blind_insert`].
fn may_insert_blindly(state: &State, call: &Call<'_>, statement: Statement<'_>) -> bool {
    blind_insert::applies(state, statement)
        && check_forwarding(&state.env, &state.replicas, call, Route::Several).is_ok()
}

impl<'a> Dispatcher<'a> {
    /// Routes the statement, unless its route is `known`.
    fn choose_route(&self, known: Option<Route>) -> SqlResult<Placement> {
        self.call.interrupt.check()?;
        let state = self.instance.borrow();
        let route = if self.attempts.is_distributed {
            Route::Several
        } else {
            known.unwrap_or_else(|| state.route(&self.statement))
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
            FollowerOutcome::Distributed => Continue(Declined(NeedsCoordinator)),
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
                Some((Err(error), _)) if error.is_for_coordinator() => Declined(NeedsCoordinator),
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
            self.choose_route(None)?;
        }
        self.publish_local_reads();
        let result = boxed(|| coordinator::run(instance, statement, call.interrupt, rows)).await;
        let now = instance.borrow().env.now.mono;
        if let Err(error) = &result
            && self.reroutes.allows_within(error, now, self.timeout)
        {
            rows.restart();
            return Ok(Continue(BucketMoving));
        }
        Ok(Break(ExecutionResult::remote(result, statement.side_effects)))
    }

    /// Returns the time by which the leader must respond to a request that commits nothing, or send
    /// a keepalive.
    fn response_deadline(&mut self) -> Mono {
        // A lost message must leave time for a retry. The retry itself may take until the
        // deadline, in case the leader or the network is merely slow.
        let timeout =
            if self.attempts.has_lost_response { self.timeout } else { KEEPALIVE_TIMEOUT };
        let now = self.instance.borrow().env.now.mono;
        self.attempts.silent_until = self.attempts.deadline.at().min(now + timeout);
        self.attempts.silent_until
    }

    async fn forward(&mut self, group: GroupId, rows: &mut dyn RowSink) -> Progress {
        let Dispatcher { instance, call, statement, .. } = *self;
        self.next_attempt();
        self.publish_local_reads();
        statement.side_effects.roll_back(instance, call.context).await?;
        let remote = RemoteCall { instance, call, effects: statement.side_effects, group };
        let request = remote.request(None, rows)?;
        let recipient = if self.attempts.commits {
            Recipient::CommittingLeader(self.attempts.deadline.at())
        } else {
            Recipient::Leader(self.response_deadline())
        };
        let transaction = call.context.transaction.as_deref();
        // Even a statement that fails can leave row locks on the leader.
        if let Some(transaction) = transaction {
            transaction.record_request(group);
        }
        match remote.execute(request, recipient, rows).await {
            Ok(Ok(output)) => {
                let result = Ok(complete(call, group, output));
                Ok(Break(ExecutionResult::Remote(Outcome { result, barrier: None })))
            }
            Ok(Err(miss)) => Ok(Continue(dispatch::Outcome::of(group, miss))),
            Err(error) => {
                // The statement planned successfully here, so such an error counts as a read.
                if let Some(transaction) = transaction.filter(|_| error.state.is_data_error()) {
                    transaction.record_response(group);
                }
                Err(error)
            }
        }
    }
}

/// Carries out [`Step::Wait`] for a statement that has made these `attempts`.
pub async fn wait(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    attempts: &Attempts,
    delay: Delay,
) -> dispatch::Outcome {
    match delay {
        Delay::Handover => wait::pause(instance).await,
        Delay::Leader(group) => {
            let deadline = attempts.deadline.at();
            let pause = wait::pause_for_leader(instance, group, wait::RETRY_DELAY, deadline);
            unless_interrupted(interrupt, pause).await;
        }
    }
    Waited
}

/// Returns whether the rows of `call` must be converted to its client's encoding. Only its session
/// can do that, and a failure to do so must prevent a commit.
pub fn converts_rows(call: &Call<'_>) -> bool {
    call.prepared.columns.is_some() && call.context.settings.borrow().client_encoding().converts()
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

/// Records in the transaction of `call` that it has run on the leader of `group` with `output`, and
/// returns its completion.
pub(super) fn complete(
    call: &Call<'_>,
    group: GroupId,
    output: StatementOutput,
) -> CommandCompletion {
    let tag = Tag::from(output.tag);
    if let Some(transaction) = &call.context.transaction {
        let writes = !call.prepared.access.relations.writes.is_empty();
        transaction.advance(group, writes, output.report);
        if writes {
            let rows = usize::try_from(tag.rows.unwrap_or(0)).unwrap_or(usize::MAX);
            transaction.count_written(rows, call.bytes());
        }
    }
    CommandCompletion { tag, notices: output.notices }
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
