//! The life of a request from another instance, from its arrival to its response.
//!
//! Requests start in the order of their arrival, whenever no task is ready. Most statements, lookups
//! and steps of commits end at once, or wait only for the log. Any other request continues in a
//! task, which is polled before the next request starts:
//!
//! ```text
//!   arrived ─► start_next ─┬► it has ended ──────────────────────────────────────► response
//!                          ├► it waits for a log entry ─► queue ─► send_released ─► response
//!                          └► any other request ────────► task ──────────────────► response
//! ```
//! The queue of arrivals is empty at the end of every turn.

use basalt_runtime::{Completion, Lane, PeerAddr, Resolver};
use basalt_session::InterruptReason;

use super::{dispatch, try_dispatch};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::frames::Urgency;
use crate::context::transport::inflight_requests::{self, Caller};
use crate::foundations::message::{Body, Request, RequestKind, Response, ResponseKind};
use crate::services::wait::{boxed, with_background};
use crate::statements::remote::handler::{self, Progress};
use crate::transactions::monitor::activity::is_large_report;

/// Starts the oldest request that has arrived. Returns `false` if there is none.
pub fn start_next(instance: &InstanceHandle) -> bool {
    let Some((from, request)) = instance.borrow_mut().rpc.next_arrival() else { return false };
    // A client's statement is admitted like that of a local session.
    let forwarded = request.kind.forwarded();
    let is_admitted = forwarded.is_none() || instance.borrow().env.scheduler.try_admit(0);
    let progress = match forwarded {
        Some(_) if !is_admitted => None,
        Some(forwarded) => handler::try_start(instance, forwarded, request.kind.write_id()),
        // The task of a retransmitted request keeps its response for the copies.
        None if is_retransmitted(&instance.borrow(), &request.kind) => None,
        None => try_dispatch(&mut instance.borrow_mut(), &request.kind).map(Progress::from),
    };
    let state = &mut *instance.borrow_mut();
    match progress {
        Some(Progress::Ended(kind)) => {
            let response = Response { id: request.id, kind };
            send(state, from, response, request.kind.response_may_be_deferred());
        }
        Some(Progress::Committing(held, None)) => {
            let caller = register(state, from, &request, None);
            state.rpc.held_responses.push(caller, held);
        }
        Some(progress) => {
            let call = IncomingCall::register(instance, state, from, &request);
            state.env.spawner.spawn(finish_statement(call, Box::new(progress)));
        }
        None => {
            let call = IncomingCall::register(instance, state, from, &request);
            state.env.spawner.spawn(handle_request(call, request.kind, is_admitted));
        }
    }
    true
}

/// Sends the held responses whose log entries have an outcome. It must be called in each turn, after
/// the log has advanced.
#[inline]
pub fn send_released(state: &mut State) {
    while let Some((caller, response)) = state.rpc.held_responses.pop_released() {
        let response = end(state, &caller, response);
        respond(state, caller, response);
    }
}

/// Gives each request that has arrived a task, so that it can be interrupted or outlast the turn.
pub fn spawn_all(instance: &InstanceHandle, state: &mut State) {
    while let Some((from, request)) = state.rpc.next_arrival() {
        spawn_request(instance, state, from, request);
    }
}

/// Starts a task that executes a request from the peer `from` and sends the response.
pub fn spawn_request(
    instance: &InstanceHandle,
    state: &mut State,
    from: PeerAddr,
    request: Request,
) {
    let call = IncomingCall::register(instance, state, from, &request);
    let is_admitted = request.kind.forwarded().is_none();
    state.env.spawner.spawn(handle_request(call, request.kind, is_admitted));
}

fn is_retransmitted(state: &State, kind: &RequestKind) -> bool {
    kind.is_retransmitted(|id| state.replicas.has_open_draft(id))
}

/// A request that a task executes.
struct IncomingCall {
    instance: InstanceHandle,
    caller: Caller,
    /// Ends when the caller's interrupt is raised.
    interrupted: Completion<()>,
}

impl IncomingCall {
    /// Registers `request` from the peer `from`. This precedes the first poll of its task, because
    /// a cancellation can arrive in the same turn.
    fn register(
        instance: &InstanceHandle,
        state: &mut State,
        from: PeerAddr,
        request: &Request,
    ) -> IncomingCall {
        let (interrupted, waker) = state.env.spawner.completion();
        let caller = register(state, from, request, Some(waker));
        IncomingCall { instance: instance.clone(), caller, interrupted }
    }
}

/// Registers `request`, so that its caller at `address` gets keepalives and can interrupt it. An
/// interrupt resolves the `waker` of its task, if it has one.
fn register(
    state: &mut State,
    address: PeerAddr,
    request: &Request,
    waker: Option<Resolver<()>>,
) -> Caller {
    let (id, may_defer) = (request.id, request.kind.response_may_be_deferred());
    let (key, interrupt) = state.rpc.inflight.begin(&address, id, state.env.now.mono, waker);
    if request.kind.is_for_follower() {
        state.rpc.inflight.hasten_keepalive(&key, state.env.now.mono);
    }
    Caller { address, id, key, interrupt, may_defer }
}

/// Ends the request of `caller`, and returns the response to send in place of `response`.
fn end(state: &mut State, caller: &Caller, response: ResponseKind) -> ResponseKind {
    let response = inflight_requests::retryable_if_disconnected(response, &caller.interrupt);
    if caller.interrupt.reason() == Some(InterruptReason::Disconnected)
        && matches!(response, ResponseKind::NotLeader(_))
    {
        // The caller assumes that the request had no effect, but it may have buffered writes.
        state.abort_transactions_of(&caller.address);
    }
    response
}

/// Sends the response `kind` to `caller`, and removes its request.
fn respond(state: &mut State, caller: Caller, kind: ResponseKind) {
    state.rpc.inflight.end(caller.key);
    send(state, caller.address, Response { id: caller.id, kind }, caller.may_defer);
}

/// Sends `response` to the peer `to`. If `may_defer` is set, a success can wait for a later frame.
#[inline]
fn send(state: &mut State, to: PeerAddr, response: Response, may_defer: bool) {
    let State { rpc, env, replicas, .. } = state;
    let is_deferred = may_defer && matches!(response.kind, ResponseKind::Done);
    let urgency = if is_deferred { Urgency::Deferred } else { Urgency::EndOfTurn };
    match lane_of(&response.kind) {
        Lane::Fast => rpc.add_to_frame(env, replicas, to, Body::Response(response), urgency),
        lane => rpc.send(env, replicas, to, lane, Body::Response(response)),
    }
}

/// Returns the lane for `response`. A long result must not delay heartbeats and commits.
fn lane_of(response: &ResponseKind) -> Lane {
    match response {
        ResponseKind::Batch(_)
        | ResponseKind::FileChunk(_)
        | ResponseKind::FeedPage(_)
        | ResponseKind::CopiedRows(_) => Lane::Bulk,
        ResponseKind::Activity(report) if is_large_report(report) => Lane::Bulk,
        _ => Lane::Fast,
    }
}

/// Has the current task polled once `interrupted` ends. A waiting request notices its interrupt
/// only then. Until then it would stay in a lock queue, and could acquire the lock for a statement
/// that has already failed.
async fn wake_on(interrupted: &mut Completion<()>) -> std::convert::Infallible {
    interrupted.await;
    std::future::pending().await
}

/// Executes the request `kind`, after its admission unless it `is_admitted`, and responds to it.
async fn handle_request(mut call: IncomingCall, kind: RequestKind, is_admitted: bool) {
    let is_retransmitted = is_retransmitted(&call.instance.borrow(), &kind);
    if !is_admitted {
        let admitted = {
            let env = &mut call.instance.borrow_mut().env;
            env.scheduler.admit(&env.spawner, 0)
        };
        // The wait precedes every check, so it has the same effect as a delay in the network.
        if let Some(admitted) = admitted {
            admitted.await;
        }
    }
    let running = dispatch(&call.instance, kind, &call.caller.interrupt);
    let response = with_background(running, wake_on(&mut call.interrupted)).await;
    let (state, caller) = (&mut *call.instance.borrow_mut(), call.caller);
    let response = end(state, &caller, response);
    if is_retransmitted {
        state.rpc.request_dedup.keep_response(&caller.address, caller.id, &response);
    }
    respond(state, caller, response);
}

/// Continues a statement that has made `progress`, and responds to it.
async fn finish_statement(mut call: IncomingCall, progress: Box<Progress>) {
    let interrupt = &call.caller.interrupt;
    let running = boxed(|| handler::finish(&call.instance, *progress, interrupt));
    let response = with_background(running, wake_on(&mut call.interrupted)).await;
    let state = &mut *call.instance.borrow_mut();
    let response = end(state, &call.caller, response);
    respond(state, call.caller, response);
}
