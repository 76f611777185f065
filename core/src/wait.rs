//! Waiting: for a while, for a turn, for several things at once, for a log.
//!
//! A task borrows the instance between two waits, never across one.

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

/// Between two attempts to find a leader.
pub const RETRY: Duration = Duration::from_millis(20);
/// Who waits for a leader looks this often by itself.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(250);
/// How often those who wait for a row, or for a time, look whether they still should.
pub const LOCK_LOOK: Duration = Duration::from_millis(100);
/// How often a new instance looks whether its first log batch is on disk.
const LOG_POLL: Duration = Duration::from_millis(1);

/// A short wait before the next attempt.
pub async fn pause(me: &Shared) {
    pause_for(me, RETRY).await;
}

/// Waits for so long.
pub async fn pause_for(me: &Shared, time: Duration) {
    let pause = {
        let state = &mut *me.borrow_mut();
        let at = state.now.mono + time;
        state.sleep_until(at)
    };
    pause.await;
}

/// A short wait before the leader of `group` is asked for anything again. Where none is known there is nobody
/// to ask: then until there is one, or for a while, at most until `deadline`.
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

/// Waits until the task is woken, by whatever it has looked at.
pub async fn woken() {
    let mut is_woken = false;
    poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Waits for a slice of the next turn.
pub async fn next_turn(me: &Shared) {
    let turn = {
        let state = &mut *me.borrow_mut();
        state.slices.next(&state.spawner)
    };
    turn.await;
}

/// As [`next_turn`], if a slice was spent in this one. For what is done in small steps, before each.
pub async fn share_turn(me: &Shared) {
    let is_spent = me.borrow().slices.is_one_spent();
    if is_spent {
        next_turn(me).await;
    }
}

/// Waits for `what`, but not after `late` has ended.
pub async fn in_time<T>(what: impl Future<Output = Option<T>>, late: Completion<()>) -> Option<T> {
    let (mut what, mut late) = (pin!(what), pin!(late));
    poll_fn(|context| match what.as_mut().poll(context) {
        Poll::Pending => late.as_mut().poll(context).map(|_| None),
        ended => ended,
    })
    .await
}

/// Waits for `future`, or gives `None` as soon as the statement is to end.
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

/// Waits for all of these; gives what came of each, in their order.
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

/// Waits for `what`, and does something else until then.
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

/// Waits until what the log was given so far is on disk. The turns in between write it.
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

/// Gives a response once everything up to `index` is committed. Where this instance lost its lead, the next leader is to
/// be asked: it knows whether the entry is there.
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
