//! Waiting for a row that another transaction has changed or locked.
//!
//! Who waits does so until the row is handed over, its session gives up, or it turns out that it waits for itself:
//! [`row_locks`](crate::shard::row_locks) sees that among the rows of one leader, [`deadlocks`](super::deadlocks) among all.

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

/// Waits until `who` has the lock of a row, or nobody has it.
///
/// # Errors
/// `40P01`; `55P03` after `lock_timeout`; `40001` if its transaction is over or a later attempt waits in its place;
/// that of `interrupt`.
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
    // `None` in it: nobody will ever say.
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
