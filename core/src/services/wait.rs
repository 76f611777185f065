//! Async helpers for tasks: sleeping, yielding to the next turn, combining futures, and waiting for
//! the log.
//!
//! A task borrows the instance between await points, never across one.

use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_runtime::Mono;
pub use basalt_runtime::futures::{boxed, join, suspend_once, with_background, with_timeout};
pub use basalt_session::unless_interrupted;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::{EntryRole, HeldResponse};
use crate::foundations::deadline::WaitAllowance;
use crate::foundations::message::ResponseKind;
use crate::foundations::phase::Phase;

/// The default delay between retries, for example when looking for a leader.
pub const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest that a task waits for a leader to become known before it retries anyway.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(250);
/// The interval at which a blocked or sleeping statement checks for interrupts and deadlines.
pub const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sleeps for [`RETRY_DELAY`].
pub async fn pause(instance: &InstanceHandle) {
    pause_for(instance, RETRY_DELAY).await;
}

/// Sleeps for `time`.
pub async fn pause_for(instance: &InstanceHandle, time: Duration) {
    let pause = {
        let state = &mut *instance.borrow_mut();
        let at = state.env.now.mono + time;
        state.env.sleep_until(at)
    };
    pause.await;
}

/// Waits for the turn in which `is_blocked` becomes false, but at most until `deadline` and for
/// [`INTERRUPT_POLL_INTERVAL`]. The caller then checks its timeouts and its condition again,
/// because another task may have been first.
pub async fn for_release(
    instance: &InstanceHandle,
    deadline: Mono,
    is_blocked: impl Fn(&State) -> bool + 'static,
) {
    let (released, timer) = {
        let state = &mut *instance.borrow_mut();
        assert!(is_blocked(state), "a task that is not blocked would be woken in every round");
        let released = state.blocked_tasks.add(&state.env.spawner, Box::new(is_blocked));
        let at = deadline.min(state.env.now.mono + INTERRUPT_POLL_INTERVAL);
        (released, state.env.sleep_until(at))
    };
    with_timeout(released, timer).await;
}

/// Waits until `is_blocked` is false, or until `deadline`.
pub async fn while_blocked(
    instance: &InstanceHandle,
    deadline: Mono,
    is_blocked: impl Fn(&State) -> bool + Clone + 'static,
) {
    while is_blocked(&instance.borrow()) && instance.borrow().env.now.mono < deadline {
        for_release(instance, deadline, is_blocked.clone()).await;
    }
}

/// Runs `wait` with the deadline that `allowance` leaves, and deducts the time that it takes.
pub async fn within<F: Future>(
    instance: &InstanceHandle,
    allowance: &mut WaitAllowance,
    wait: impl FnOnce(Mono) -> F,
) -> F::Output {
    let began = instance.borrow().env.now.mono;
    let output = wait(allowance.deadline(began)).await;
    allowance.spend(instance.borrow().env.now.mono.since(began));
    output
}

/// Waits before retrying a request to the leader of `group`. If a leader is known, sleeps for
/// `time`. Otherwise waits for one, at most for [`LEADERLESS_PAUSE`] or until `deadline`.
pub async fn pause_for_leader(
    instance: &InstanceHandle,
    group: GroupId,
    time: Duration,
    deadline: Mono,
) {
    let leaderless = {
        let state = &mut *instance.borrow_mut();
        let timer = deadline.min(state.env.now.mono + LEADERLESS_PAUSE);
        let has_leader = state.replicas.leader_of(group).is_some();
        (!has_leader)
            .then(|| (state.rpc.wait_for_leader(&state.env, group), state.env.deadline(timer)))
    };
    match leaderless {
        Some((leader_known, timer)) => drop(with_timeout(leader_known, timer).await),
        None => pause_for(instance, time).await,
    }
}

/// Yields until the scheduler gives this task a time slice in a later turn.
pub async fn next_turn(instance: &InstanceHandle) {
    let turn = {
        let state = &mut *instance.borrow_mut();
        state.env.scheduler.enqueue(&state.env.spawner)
    };
    turn.await;
}

/// Yields to other tasks until a later turn of the event loop if this turn's time slice is used up,
/// and otherwise returns immediately. Call it before each small unit of work.
pub async fn yield_if_slice_spent(instance: &InstanceHandle) {
    let is_spent = instance.borrow().env.scheduler.is_slice_spent();
    if is_spent {
        next_turn(instance).await;
    }
}

/// Waits until all WAL records appended so far are durable, or the instance has stopped.
pub async fn wait_wal_durable(instance: &InstanceHandle) {
    let target = instance.borrow().replication.persistence.wal().map_or(0, |wal| wal.last_lsn().0);
    let is_pending = move |state: &State| {
        state.env.phase != Phase::Stopped && state.replication.persistence.durable_lsn() < target
    };
    while_blocked(instance, Mono::NEVER, is_pending).await;
}

/// Returns `response` once the replica set's log is committed up to `index`, or immediately if that
/// is `None`. Returns `NotLeader` if the entry is overwritten or its fate is unknown, so that the
/// caller retries on the next leader.
pub async fn respond_when_committed(
    instance: &InstanceHandle,
    index: Option<LogIndex>,
    response: ResponseKind,
) -> ResponseKind {
    let held = hold(&mut instance.borrow_mut(), index, response);
    held.release().await
}

/// Holds `response` as [`respond_when_committed`] does, without waiting for it.
#[inline]
pub fn hold(state: &mut State, index: Option<LogIndex>, response: ResponseKind) -> HeldResponse {
    HeldResponse::new(&state.env, &mut state.replicas, index, EntryRole::Repeatable, response)
}

/// Calls `start` now and after every `interval`, and returns the output of the first of its futures
/// to complete. The earlier ones keep running, because they may be merely slow.
pub async fn first_of_repeated<F: Future>(
    instance: &InstanceHandle,
    interval: Duration,
    start: impl Fn() -> F,
) -> F::Output {
    let mut running = Vec::new();
    loop {
        running.push(Box::pin(start()));
        let first = std::future::poll_fn(|context| {
            let mut polled = running.iter_mut().map(|future| future.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending).map(Some)
        });
        let timer = {
            let state = &mut *instance.borrow_mut();
            state.env.deadline(state.env.now.mono + interval)
        };
        if let Some(output) = with_timeout(first, timer).await {
            return output;
        }
    }
}
