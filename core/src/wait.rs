//! Async helpers for tasks: sleeping, yielding to the next turn, combining futures, and waiting for
//! the log.
//!
//! A task borrows the instance between await points, never across one.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_consensus::group::commit_waiters::Release;
use basalt_runtime::{Completion, Mono};
use basalt_session::Interrupt;

use super::state::Shared;
use crate::membership::phase::Phase;
use crate::rpc::message::ResponseKind;

/// The default delay between retries, for example when looking for a leader.
pub const RETRY: Duration = Duration::from_millis(20);
/// The longest that a task waits for a leader to become known before it retries anyway.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(250);
/// The interval at which a blocked or sleeping statement checks for interrupts and deadlines.
pub const LOCK_LOOK: Duration = Duration::from_millis(100);
/// The interval for polling whether the WAL is durable.
const LOG_POLL: Duration = Duration::from_millis(1);

/// Sleeps for [`RETRY_DELAY`].
pub async fn pause(me: &Shared) {
    pause_for(me, RETRY).await;
}

/// Sleeps for `time`.
pub async fn pause_for(me: &Shared, time: Duration) {
    let pause = {
        let state = &mut *me.borrow_mut();
        let at = state.now.mono + time;
        state.sleep_until(at)
    };
    pause.await;
}

/// Waits before retrying a request to the leader of `group`. If a leader is known, sleeps for
/// `time`. Otherwise waits for one, at most for [`LEADERLESS_PAUSE`] or until `deadline`.
pub async fn pause_for_leader(me: &Shared, group: GroupId, time: Duration, deadline: Mono) {
    let leaderless = {
        let state = &mut *me.borrow_mut();
        let late = deadline.min(state.now.mono + LEADERLESS_PAUSE);
        let is_led = state.leader_of(group).is_some();
        (!is_led).then(|| (state.wait_for_leader(group), state.deadline(late)))
    };
    match leaderless {
        Some((led, late)) => drop(in_time(led, late).await),
        None => pause_for(me, time).await,
    }
}

/// Suspends the task once, until a waker that it has already registered fires.
pub async fn woken() {
    let mut is_woken = false;
    poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Yields until the scheduler gives this task a time slice in a later turn.
pub async fn next_turn(me: &Shared) {
    let turn = {
        let state = &mut *me.borrow_mut();
        state.slices.next(&state.spawner)
    };
    turn.await;
}

/// Yields like [`next_turn`], but only if a time slice's worth of work has been done in this turn.
/// Call it before each small unit of work.
pub async fn share_turn(me: &Shared) {
    let is_spent = me.borrow().slices.is_one_spent();
    if is_spent {
        next_turn(me).await;
    }
}

/// Waits for `future`, or returns `None` when `timer` fires first.
pub async fn in_time<T>(what: impl Future<Output = Option<T>>, late: Completion<()>) -> Option<T> {
    let (mut what, mut late) = (pin!(what), pin!(late));
    poll_fn(|context| match what.as_mut().poll(context) {
        Poll::Pending => late.as_mut().poll(context).map(|_| None),
        ended => ended,
    })
    .await
}

/// Waits for `future`, or returns `None` as soon as `interrupt` is raised.
pub async fn unless_interrupted<T>(
    interrupt: &Interrupt,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| match interrupt.reason() {
        Some(_) => Poll::Ready(None),
        None => future.as_mut().poll(context).map(Some),
    })
    .await
}

/// Runs `futures` concurrently, and returns their outputs in input order.
pub async fn join<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut waiting: Vec<_> = futures.into_iter().map(Box::pin).map(Some).collect();
    let mut ended: Vec<Option<F::Output>> = waiting.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (future, end) in waiting.iter_mut().zip(&mut ended) {
            if let Some(running) = future
                && let Poll::Ready(output) = running.as_mut().poll(context)
            {
                (*future, *end) = (None, Some(output));
            }
        }
        if waiting.iter().all(Option::is_none) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    ended.into_iter().flatten().collect()
}

/// Waits for `future` while also polling `background`, which never completes and is dropped
/// afterward.
pub async fn beside<T>(
    what: impl Future<Output = T>,
    meanwhile: impl Future<Output = Infallible>,
) -> T {
    let (mut what, mut meanwhile) = (pin!(what), pin!(meanwhile));
    poll_fn(|context| match what.as_mut().poll(context) {
        Poll::Pending => meanwhile.as_mut().poll(context).map(|never| match never {}),
        ended => ended,
    })
    .await
}

/// Waits until all WAL records appended so far are durable, or the instance has stopped.
pub async fn log_is_durable(me: &Shared) {
    let target = me.borrow().durability.wal().map_or(0, |wal| wal.last_lsn().0);
    loop {
        let pause = {
            let state = &mut *me.borrow_mut();
            if state.phase == Phase::Stopped || state.durability.durable() >= target {
                return;
            }
            let at = state.now.mono + LOG_POLL;
            state.sleep_until(at)
        };
        pause.await;
    }
}

/// Returns `response` once the replica set's log is committed up to `index`, or immediately if that
/// is `None`. Returns `NotLeader` if the entry is overwritten or its fate is unknown, so that the
/// caller retries on the next leader.
pub async fn settled(me: &Shared, index: Option<LogIndex>, response: ResponseKind) -> ResponseKind {
    let waiting = {
        let state = &mut *me.borrow_mut();
        let spawner = state.spawner.clone();
        let shard = state.shard.as_mut();
        index.and_then(|index| shard.map(|shard| shard.wait_committed(&spawner, index)))
    };
    let Some(waiting) = waiting else { return response };
    match waiting.await {
        Some(Release::Committed) => response,
        _ => ResponseKind::NotLeader(None),
    }
}
