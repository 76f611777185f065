//! The life of a request from another instance, from its arrival to its response.
//!
//! Requests start in the order of their arrival, whenever no task is ready. Most statements end in
//! the turn in which they start, and need no task, keepalive or cancellation. Any other request
//! continues in a task, which is polled before the next request starts:
//!
//! ```text
//!   arrived ─► start_next ─┬► a statement that has ended ───────────────────────► response
//!                          ├► a statement that waits for a commit ─► task ──────► response
//!                          └► any other request ───────────────────► task ──────► response
//! ```
//! The queue of arrivals is empty at the end of every turn.

use std::rc::Rc;

use basalt_runtime::{Completion, Lane, PeerAddr};
use basalt_session::{Interrupt, InterruptReason};

use super::{dispatch, statements};
use crate::message::{Body, Request, RequestKind, Response, ResponseKind};
use crate::monitor::activity::is_large_report;
use crate::query::forward::guest_statement::{self, Progress};
use crate::state::{InstanceHandle, State};
use crate::transport::frames::Urgency;
use crate::transport::inflight_requests::{self, InflightKey};
use crate::wait::{boxed, with_background};

/// The number of arrivals for which the queue keeps room between turns.
const QUEUE_CAPACITY_KEPT: usize = 256;

/// Starts the oldest request that has arrived. Returns `false` if there is none.
pub fn start_next(instance: &InstanceHandle) -> bool {
    let Some((from, request)) = next_arrival(&mut instance.borrow_mut()) else { return false };
    // A client's statement is admitted like that of a local session.
    let forwarded = request.kind.forwarded();
    let is_admitted = forwarded.is_none() || instance.borrow().env.scheduler.try_admit(0);
    let progress = forwarded
        .filter(|_| is_admitted)
        .and_then(|forwarded| statements::try_start(instance, forwarded, request.kind.write_id()));
    let state = &mut *instance.borrow_mut();
    match progress {
        Some(Progress::Ended(kind)) => {
            let body = Body::Response(Response { id: request.id, kind });
            state.rpc.add_to_frame(&mut state.env, &state.replicas, from, body, Urgency::EndOfTurn);
        }
        Some(progress) => {
            let call = IncomingCall::register(instance, state, from, request.id);
            state.env.spawner.spawn(finish_statement(call, Box::new(progress)));
        }
        None => {
            let call = IncomingCall::register(instance, state, from, request.id);
            state.env.spawner.spawn(handle_request(call, request.kind, is_admitted));
        }
    }
    true
}

/// Gives each request that has arrived a task, so that it can be interrupted or outlast the turn.
pub fn spawn_all(instance: &InstanceHandle, state: &mut State) {
    while let Some((from, request)) = next_arrival(state) {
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
    let call = IncomingCall::register(instance, state, from, request.id);
    let is_admitted = request.kind.forwarded().is_none();
    state.env.spawner.spawn(handle_request(call, request.kind, is_admitted));
}

#[inline]
fn next_arrival(state: &mut State) -> Option<(PeerAddr, Request)> {
    if state.rpc.arrived.is_empty() {
        state.rpc.arrived.shrink_to(QUEUE_CAPACITY_KEPT);
    }
    state.rpc.arrived.pop_front()
}

/// A request that a task executes. Its caller gets keepalives, and can interrupt it.
struct IncomingCall {
    instance: InstanceHandle,
    from: PeerAddr,
    id: u64,
    key: InflightKey,
    interrupt: Rc<Interrupt>,
    /// Ends when `interrupt` is raised.
    interrupted: Completion<()>,
}

impl IncomingCall {
    /// Registers the request `id` from the peer `from`. This precedes the first poll of its task,
    /// because a cancellation can arrive in the same turn.
    fn register(
        instance: &InstanceHandle,
        state: &mut State,
        from: PeerAddr,
        id: u64,
    ) -> IncomingCall {
        let (interrupted, waker) = state.env.spawner.completion();
        let (key, interrupt) = state.rpc.inflight.begin(&from, id, state.env.now.mono, waker);
        IncomingCall { instance: instance.clone(), from, id, key, interrupt, interrupted }
    }

    /// Ends the request, and returns the response to send in place of `response`.
    fn end(&self, response: ResponseKind) -> ResponseKind {
        let state = &mut *self.instance.borrow_mut();
        let response = inflight_requests::retryable_if_disconnected(response, &self.interrupt);
        if self.interrupt.reason() == Some(InterruptReason::Disconnected)
            && matches!(response, ResponseKind::NotLeader(_))
        {
            // The caller assumes that the request had no effect, but it may have buffered writes.
            state.abort_transactions_of(&self.from);
        }
        response
    }

    /// Sends the response `kind`. If `may_defer` is set, a success can wait for a later frame.
    fn respond(self, kind: ResponseKind, may_defer: bool) {
        let State { rpc, env, replicas, .. } = &mut *self.instance.borrow_mut();
        rpc.inflight.end(self.key);
        let is_deferred = may_defer && matches!(kind, ResponseKind::Done);
        let lane = lane_of(&kind);
        let body = Body::Response(Response { id: self.id, kind });
        if is_deferred {
            rpc.add_to_frame(env, replicas, self.from, body, Urgency::Deferred);
        } else {
            rpc.send(env, replicas, self.from, lane, body);
        }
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
    let may_defer = kind.response_may_be_deferred();
    let is_retransmitted =
        kind.is_retransmitted(|id| call.instance.borrow().replicas.has_open_draft(id));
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
    let running = dispatch(&call.instance, kind, &call.interrupt);
    let response = with_background(running, wake_on(&mut call.interrupted)).await;
    let response = call.end(response);
    if is_retransmitted {
        call.instance.borrow_mut().rpc.request_dedup.keep_response(&call.from, call.id, &response);
    }
    call.respond(response, may_defer);
}

/// Continues a statement that has made `progress`, and responds to it.
async fn finish_statement(mut call: IncomingCall, progress: Box<Progress>) {
    let running = boxed(|| guest_statement::finish(&call.instance, *progress, &call.interrupt));
    let response = with_background(running, wake_on(&mut call.interrupted)).await;
    let response = call.end(response);
    call.respond(response, false);
}
