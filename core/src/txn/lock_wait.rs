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
use basalt_shard::row_locks::{Grant, Locker, Row, deadlock};
use basalt_shard::transactions::lost;

use super::deadlocks;
use crate::rpc::message::Waiter;
use crate::state::Shared;
use crate::wait::LOCK_LOOK;

/// Waits until `locker` is granted the lock on `row`, or the lock is free.
///
/// # Errors
/// `40P01` for a deadlock, `55P03` after `lock_timeout`, `40001` if the transaction has ended or a
/// later attempt has replaced this wait, or the error of `interrupt`.
pub async fn wait_for_row(
    me: &Shared,
    row: Row,
    who: Locker,
    waiter: Waiter,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (freed, deadline) = {
        let state = &mut *me.borrow_mut();
        let timeout = waiter.timeout_ms.map(Duration::from_millis);
        let deadline = timeout.map_or(Mono::NEVER, |timeout| state.now.mono + timeout);
        let freed = state.transactions.locks.wait(&state.spawner, row, who)?;
        state.begin_wait(waiter.pid, WaitEvent::TransactionEnd, Some(who.id));
        (freed, deadline)
    };
    let mut freed = pin!(freed);
    // `Some(None)` means that the wait was dropped without a result.
    let mut answer = None;
    let mut pause = deadlocks::GRACE;
    while answer.is_none() && interrupt.reason().is_none() && me.borrow().now.mono < deadline {
        let look = {
            let state = &mut *me.borrow_mut();
            let at = deadline.min(state.now.mono + std::mem::replace(&mut pause, LOCK_LOOK));
            state.deadline(at)
        };
        let mut look = pin!(look);
        answer = poll_fn(|context| {
            if interrupt.reason().is_some() {
                return Poll::Ready(None);
            }
            match freed.as_mut().poll(context) {
                Poll::Ready(answer) => Poll::Ready(Some(answer)),
                Poll::Pending => look.as_mut().poll(context).map(|_| None),
            }
        })
        .await;
        if answer.is_none() {
            deadlocks::search_if_new(me);
        }
    }
    me.borrow_mut().waits.end(waiter.pid);
    if answer.is_none() {
        me.borrow_mut().transactions.locks.stop_waiting(who.id);
    }
    interrupt.check()?;
    match answer {
        Some(Some(Grant::Taken)) => Ok(()),
        Some(Some(Grant::Deadlock)) => Err(deadlock()),
        Some(None) => Err(lost()),
        None => {
            let message = "canceling statement due to lock timeout";
            Err(SqlError::new(SqlState::LockNotAvailable, message))
        }
    }
}
