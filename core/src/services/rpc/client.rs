//! The RPC client: requests to a specific instance or to the current leader of a Raft group.
//!
//! A request has one of three outcomes ([`RpcOutcome`]): it got a response, it was definitely not
//! executed and is safe to retry, or its outcome is unknown. A request to the local instance calls
//! its `Handler` directly.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError};
use basalt_runtime::{Completion, Lane, Mono};
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::frames::Urgency;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::context::transport::relay_state::Interest;
use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::message::{Body, RequestKind, ResponseKind, ShardRequest};
use crate::foundations::phase::Phase;
use crate::services::wait::{self, RETRY_DELAY, pause_for, pause_for_leader, with_timeout};

/// The maximum backoff between retries to a leader that reports that it is not ready yet.
const RETRY_MAX: Duration = Duration::from_millis(320);
/// How long to wait for the response to a canceled request. A stopping instance waits slightly
/// longer than this for the statements that it has interrupted.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a read waits for a follower's response or its first keepalive. That is sent after at
/// most 300 ms, and the round trip between data centers can take 250 ms.
const FOLLOWER_READ_TIMEOUT: Duration = Duration::from_millis(600);
/// The same for other requests, whose first keepalive takes up to two regular intervals.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Sends a request to the leader of `group`, following redirects and retrying whenever the request
/// was definitely not executed. Returns [`RpcOutcome::NotExecuted`] if `deadline` passes or the
/// instance stops first.
pub fn call_leader(
    instance: &InstanceHandle,
    group: GroupId,
    kind: RequestKind,
    deadline: impl Into<LeaderDeadline>,
) -> impl Future<Output = RpcOutcome> {
    // An `async` wrapper would hold one more copy of the request.
    call_leader_tracking(instance, group, kind, deadline.into(), None)
}

/// Sends a request to the leader of `group`, following redirects and retrying until `deadline`
/// whenever the request was definitely not executed. Sets `sent` whenever a leader may be executing
/// the request, so that a caller that drops the future knows whether the outcome is ambiguous.
pub async fn call_leader_tracking(
    instance: &InstanceHandle,
    group: GroupId,
    kind: RequestKind,
    mut deadline: LeaderDeadline,
    sent: Option<&Cell<bool>>,
) -> RpcOutcome {
    let mark_sent = |is_sent| {
        if let Some(sent) = sent {
            sent.set(is_sent);
        }
    };
    let mut hint = None;
    let mut retry = RETRY_DELAY;
    loop {
        // Reset the backoff. It grows only while the same leader reports that it is not ready.
        let pause = std::mem::replace(&mut retry, RETRY_DELAY);
        let began = instance.borrow().env.now.mono;
        let (leader, is_local) = {
            let state = instance.borrow();
            if state.env.phase == Phase::Stopped || deadline.has_passed(began) {
                return RpcOutcome::NotExecuted;
            }
            let leader = hint.take().or_else(|| state.rpc.presumed_leader(&state.replicas, group));
            (leader, leader == Some(state.env.instance_id()))
        };
        if let Some(leader) = leader {
            mark_sent(true);
            let outcome = if is_local {
                let handler = instance.borrow().handler;
                RpcOutcome::Response(handler(instance, kind.clone()).await)
            } else {
                call_instance(instance, leader, group, kind.clone(), deadline.at()).await
            };
            match outcome {
                RpcOutcome::Response(ResponseKind::NotLeader(other)) => {
                    if other == Some(leader) {
                        retry = RETRY_MAX.min(pause * 2);
                    }
                    hint = other;
                    deadline.record_attempt(began, instance.borrow().env.now.mono);
                }
                RpcOutcome::NotExecuted => {}
                decided => return decided,
            }
            mark_sent(false);
        }
        match hint {
            Some(_) => pause_for(instance, retry).await,
            None => pause_for_leader(instance, group, retry, deadline.at()).await,
        }
    }
}

/// Sends a transaction or bucket migration request to the leader of the replica set `group`.
/// Follows redirects, and retries until `deadline` whenever the request was definitely not
/// executed.
pub fn call_shard(
    instance: &InstanceHandle,
    group: GroupId,
    kind: ShardRequest,
    deadline: impl Into<LeaderDeadline>,
) -> impl Future<Output = RpcOutcome> {
    call_leader(instance, group, RequestKind::Shard { group, request: kind }, deadline)
}

/// Converts an unsuccessful outcome into an error: the remote error if there is one, and otherwise
/// SQLSTATE `40001`.
pub fn outcome_to_error(outcome: RpcOutcome) -> SqlError {
    match outcome {
        RpcOutcome::Response(ResponseKind::Failed(error)) => error,
        _ => transaction_lost(),
    }
}

/// Sends a request to the presumed leader of `group` without retrying. Returns
/// [`RpcOutcome::NotExecuted`] if no leader is known or this instance is the leader.
pub async fn call_leader_once(
    instance: &InstanceHandle,
    group: GroupId,
    kind: RequestKind,
    deadline: Mono,
) -> RpcOutcome {
    PendingCall::to_leader(instance, group, kind, deadline).await
}

/// Sends a request to the presumed leader of `group` without retrying, and cancels it if
/// `interrupt` is raised. After canceling, waits briefly for the response, which usually settles
/// whether the request was executed. Returns `None` if the outcome remains unknown.
pub async fn call_leader_interruptible(
    instance: &InstanceHandle,
    group: GroupId,
    kind: RequestKind,
    deadline: Mono,
    interrupt: &Interrupt,
) -> Option<RpcOutcome> {
    PendingCall::to_leader(instance, group, kind, deadline).or_cancel(interrupt).await
}

/// Sends a request about `group` to the instance `to`, as [`call_leader_interruptible`] does.
pub async fn call_instance_interruptible(
    instance: &InstanceHandle,
    to: InstanceId,
    group: GroupId,
    kind: RequestKind,
    deadline: Mono,
    interrupt: &Interrupt,
) -> Option<RpcOutcome> {
    PendingCall::to_instance(instance, to, group, kind, deadline).or_cancel(interrupt).await
}

/// Sends a request to one instance without retrying. `group` is the Raft group that the request
/// concerns.
pub async fn call_instance(
    instance: &InstanceHandle,
    to: InstanceId,
    group: GroupId,
    kind: RequestKind,
    deadline: Mono,
) -> RpcOutcome {
    PendingCall::to_instance(instance, to, group, kind, deadline).await
}

/// A request that has been sent without retrying, as a future for its outcome. It is far smaller
/// than the request, which the future of an `async` function would contain.
pub struct PendingCall<'a> {
    group: GroupId,
    /// Whether the request has statements that commit nothing. If its response is lost, it must be
    /// canceled, because it could keep running and its session can no longer cancel it.
    is_statement: bool,
    /// The request, or `None` if it could not be sent.
    sent: Option<(RequestGuard<'a>, Completion<RpcOutcome>)>,
}

impl<'a> PendingCall<'a> {
    /// Sends a request to the presumed leader of `group`, unless none is known or this instance is
    /// the leader.
    #[inline]
    pub fn to_leader(
        instance: &'a InstanceHandle,
        group: GroupId,
        kind: RequestKind,
        deadline: Mono,
    ) -> PendingCall<'a> {
        let leader = {
            let state = &*instance.borrow();
            let leader = state.rpc.presumed_leader(&state.replicas, group);
            leader.filter(|id| *id != state.env.instance_id())
        };
        match leader {
            Some(leader) => PendingCall::to_instance(instance, leader, group, kind, deadline),
            None => PendingCall { group, is_statement: false, sent: None },
        }
    }

    #[inline]
    fn to_instance(
        instance: &'a InstanceHandle,
        to: InstanceId,
        group: GroupId,
        kind: RequestKind,
        deadline: Mono,
    ) -> PendingCall<'a> {
        let is_statement = matches!(kind, RequestKind::Execute(_));
        let sent = start_request(instance, to, group, kind, deadline);
        if sent.is_none() {
            note_redirect(instance, to, group, &RpcOutcome::NotExecuted);
        }
        PendingCall { group, is_statement, sent }
    }

    /// Awaits the outcome as [`call_leader_interruptible`] does.
    async fn or_cancel(mut self, interrupt: &Interrupt) -> Option<RpcOutcome> {
        if let Some(outcome) = wait::unless_interrupted(interrupt, &mut self).await {
            return Some(outcome);
        }
        let Some((guard, completion)) = self.sent else { return Some(RpcOutcome::NotExecuted) };
        let timer = {
            let state = &mut *guard.instance.borrow_mut();
            state.rpc.requests.interrupt(guard.id);
            guard.send_cancel(state);
            let at = state.env.now.mono + CANCEL_TIMEOUT;
            state.env.deadline(at)
        };
        with_timeout(completion, timer).await
    }
}

impl Future for PendingCall<'_> {
    type Output = RpcOutcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<RpcOutcome> {
        let PendingCall { group, is_statement, sent } = &mut *self;
        let Some((guard, completion)) = sent else { return Poll::Ready(RpcOutcome::NotExecuted) };
        let outcome = ready!(Pin::new(completion).poll(context)).unwrap_or(RpcOutcome::Unknown);
        guard.has_ended = true;
        if *is_statement && matches!(outcome, RpcOutcome::Unknown) {
            guard.send_cancel(&mut guard.instance.borrow_mut());
        }
        note_redirect(guard.instance, guard.to, *group, &outcome);
        Poll::Ready(outcome)
    }
}

/// Sends a request to `to`, a follower of `group` that may be this instance, without retrying.
/// Returns `None` if it does not respond or declines the request.
pub async fn call_follower(
    instance: &InstanceHandle,
    to: InstanceId,
    group: GroupId,
    kind: RequestKind,
) -> Option<ResponseKind> {
    let (own_id, handler, deadline) = {
        let state = instance.borrow();
        let timeout = if kind.is_for_follower() { FOLLOWER_READ_TIMEOUT } else { FOLLOWER_TIMEOUT };
        let timeout = timeout.min(state.env.config.times.leader_wait_timeout);
        (state.env.instance_id(), state.handler, state.env.now.mono + timeout)
    };
    let outcome = if to == own_id {
        RpcOutcome::Response(handler(instance, kind).await)
    } else {
        let (_guard, completion) = start_request(instance, to, group, kind, deadline)?;
        completion.await?
    };
    match outcome {
        RpcOutcome::Response(ResponseKind::NotLeader(_)) => None,
        RpcOutcome::Response(response) => Some(response),
        RpcOutcome::NotExecuted | RpcOutcome::Unknown => None,
    }
}

/// Updates the leader hint for `group` if the instance `to` is unreachable or not the leader.
#[inline]
fn note_redirect(instance: &InstanceHandle, to: InstanceId, group: GroupId, outcome: &RpcOutcome) {
    let leader = match outcome {
        RpcOutcome::Response(ResponseKind::NotLeader(leader)) => *leader,
        RpcOutcome::NotExecuted => None,
        _ => return,
    };
    let state = &mut *instance.borrow_mut();
    state.rpc.note_not_leader(&state.replicas, group, to, leader);
}

/// Sends a request about `group` to the instance `to`. Returns a guard that cancels the request
/// when dropped, and a completion for its outcome. Returns `None` if the recipient's address is
/// unknown, or its link is down and there is no relay.
fn start_request(
    instance: &InstanceHandle,
    to: InstanceId,
    group: GroupId,
    mut kind: RequestKind,
    deadline: Mono,
) -> Option<(RequestGuard<'_>, Completion<RpcOutcome>)> {
    let state = &mut *instance.borrow_mut();
    // The admin socket works before the ring has confirmed that this process is not a copy.
    if !state.replicas.caught_up
        && group != GroupId::RING
        && state.replicas.former_address(&state.env).is_some()
    {
        return None;
    }
    let address = state.rpc.address_of(&state.replicas, to)?;
    // Fail fast, because a message sent over a broken link is dropped silently.
    if state.rpc.is_link_broken(&address) && state.rpc.reachability.relay_for(&address).is_none() {
        // A relay is sought only for a watched peer.
        state.rpc.reachability.watch(to, Interest::Active, state.env.now.mono);
        return None;
    }
    let is_write = kind.write_id().is_some();
    if let Some(request) = kind.forwarded_mut() {
        assert!(request.is_well_formed(is_write), "a request contradicts itself");
        let are_known = state.rpc.sent_templates.record_sent(to, request);
        Arc::make_mut(request).omits_templates = are_known;
    }
    let (request, completion) =
        state.rpc.requests.open(&state.env.spawner, to, group, kind, deadline);
    let id = request.id;
    if request.boot.is_none() {
        state.rpc.requests.expect_boot_id(state.env.now.mono);
    }
    if request.kind.is_retransmitted(|id| state.replicas.has_open_draft(id)) {
        state.rpc.requests.keep_copy(&request, state.env.now.mono);
    }
    let urgency = if request.kind.may_be_deferred() {
        Urgency::Deferred
    } else {
        state.rpc.reachability.watch(to, Interest::Active, state.env.now.mono);
        Urgency::EndOfTurn
    };
    state.rpc.add_to_frame(
        &mut state.env,
        &state.replicas,
        address,
        Body::Request(request),
        urgency,
    );
    Some((RequestGuard { instance, to, id, has_ended: false }, completion))
}

/// A guard for a request in flight. Dropping it before the request has ended cancels the request.
struct RequestGuard<'a> {
    instance: &'a InstanceHandle,
    to: InstanceId,
    id: u64,
    /// Whether the request is known to have ended, which spares a search for it.
    has_ended: bool,
}

impl RequestGuard<'_> {
    /// Asks the recipient to stop the request.
    fn send_cancel(&self, state: &mut State) {
        let State { rpc, env, replicas, .. } = state;
        rpc.send_to(env, replicas, self.to, Lane::Fast, Body::CancelRequest { request: self.id });
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        // The borrow fails only while the whole instance is being dropped, when no cancellation can
        // be sent.
        let Ok(mut state) = self.instance.try_borrow_mut() else { return };
        if state.rpc.requests.cancel(self.id) {
            self.send_cancel(&mut state);
        }
    }
}
