//! Waiting for a row lock.
//!
//! A wait ends when the lock is granted, the statement is interrupted or times out, or the waiter
//! is chosen as a deadlock victim. The leader's lock table detects local deadlocks, and the
//! distributed detector finds those that span replica sets.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::activity::WaitEvent;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockKey, LockWaitOutcome, Locker, deadlock};
use basalt_shard::transactions::transaction_lost;

use super::deadlocks;
use crate::rpc::message::WaitingSession;
use crate::state::InstanceHandle;
use crate::wait::INTERRUPT_POLL_INTERVAL;

/// Waits until `locker` is granted the lock on `row`, or the lock is free.
///
/// # Errors
/// `40P01` for a deadlock, `55P03` after `lock_timeout`, `40001` if the transaction has ended or a
/// later attempt has replaced this wait, or the error of `interrupt`.
pub async fn wait_for_row(
    instance: &InstanceHandle,
    row: LockKey,
    locker: Locker,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (granted, deadline) = {
        let state = &mut *instance.borrow_mut();
        let timeout = waiter.timeout_ms.map(Duration::from_millis);
        let deadline = timeout.map_or(Mono::NEVER, |timeout| state.now.mono + timeout);
        let granted = state.transactions.locks.wait(&state.spawner, row, locker)?;
        state.begin_wait(waiter.pid, WaitEvent::TransactionEnd, Some(locker.id));
        (granted, deadline)
    };
    let mut granted = pin!(granted);
    // `Some(None)` means that the wait was dropped without a result.
    let mut result = None;
    let mut pause = deadlocks::SEARCH_DELAY;
    while result.is_none() && interrupt.reason().is_none() && instance.borrow().now.mono < deadline
    {
        let poll_timer = {
            let state = &mut *instance.borrow_mut();
            let at = deadline
                .min(state.now.mono + std::mem::replace(&mut pause, INTERRUPT_POLL_INTERVAL));
            state.deadline(at)
        };
        let mut poll_timer = pin!(poll_timer);
        result = poll_fn(|context| {
            if interrupt.reason().is_some() {
                return Poll::Ready(None);
            }
            match granted.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(Some(result)),
                Poll::Pending => poll_timer.as_mut().poll(context).map(|_| None),
            }
        })
        .await;
        if result.is_none() {
            deadlocks::search_if_new(instance);
        }
    }
    instance.borrow_mut().monitor.wait_events.end(waiter.pid);
    if result.is_none() {
        instance.borrow_mut().transactions.locks.stop_waiting(locker.id);
    }
    interrupt.check()?;
    match result {
        Some(Some(LockWaitOutcome::Granted)) => Ok(()),
        Some(Some(LockWaitOutcome::Deadlock)) => Err(deadlock()),
        Some(None) => Err(transaction_lost()),
        None => {
            let message = "canceling statement due to lock timeout";
            Err(SqlError::new(SqlState::LockNotAvailable, message))
        }
    }
}
