//! Waiting for a row lock.
//!
//! A wait ends when the lock is granted, the statement is interrupted or times out, or the waiter
//! is chosen as a deadlock victim. The leader's lock table detects local deadlocks, and the
//! distributed detector finds those that span replica sets.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_exec::constraints::constraint_locks::is_pseudo_bucket;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockRequest, LockWaitOutcome, Locker, deadlock};
use basalt_shard::transactions::{Turn, transaction_lost};

use super::deadlocks;
use super::table_admission::{TableUse, wait_for_tables};
use super::write_admission::{wait_for_resolution, wait_for_writes_to};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::WaitingSession;
use crate::services::wait::{self, INTERRUPT_POLL_INTERVAL, yield_if_slice_spent};

/// The interval at which a prepare that waits for a large commit renews its place at the gate.
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The conflict that prevents a transaction from locking rows.
pub enum LockConflict {
    /// Another transaction holds a lock that conflicts with this request.
    Row(LockRequest),
    /// This prepared transaction has written one of the rows.
    Prepared(TransactionId),
    /// Write admission currently blocks one of these tables.
    Table(Vec<TableId>),
    /// A table lock of another transaction conflicts with this use of a table.
    TableLock(TableUse),
    /// Another transaction has reserved one of the rows.
    Reserved(Turn),
}

/// A transaction that must lock rows on this replica set, and may wait for them.
pub struct LockAcquirer<'a> {
    pub instance: &'a InstanceHandle,
    pub locker: Locker,
    pub waiter: WaitingSession,
    pub interrupt: &'a Interrupt,
}

impl LockAcquirer<'_> {
    /// Acquires row locks by calling `acquire`, which either takes them or returns the conflict
    /// that prevents it. Waits for each conflict to clear and then calls `acquire` again.
    pub async fn acquire_waiting(
        &self,
        mut acquire: impl FnMut(&mut State) -> SqlResult<Option<LockConflict>>,
    ) -> SqlResult<()> {
        let LockAcquirer { instance, locker, waiter, interrupt } = *self;
        let mut allowance = instance.borrow().env.wait_allowance();
        loop {
            yield_if_slice_spent(instance).await;
            interrupt.check()?;
            let conflict = acquire(&mut instance.borrow_mut())?;
            match conflict {
                None => return Ok(()),
                Some(LockConflict::Row(row)) => {
                    wait_for_row(instance, row, locker, waiter, interrupt).await?;
                }
                Some(LockConflict::Reserved(turn)) => {
                    wait_for_turn(instance, turn, locker, waiter, interrupt).await?;
                }
                Some(LockConflict::Prepared(id)) => {
                    let resolved =
                        |deadline| wait_for_resolution(instance, id, deadline, interrupt);
                    wait::within(instance, &mut allowance, resolved).await?;
                }
                Some(LockConflict::TableLock(used)) => {
                    let uses = std::iter::once(used);
                    wait_for_tables(instance, Some(locker.id), uses, waiter, interrupt).await?;
                    // The wait also ends with the term, but a schema change's fence outlasts it.
                    instance.borrow().replicas.leading_term()?;
                }
                Some(LockConflict::Table(tables)) => {
                    let deadline = allowance.deadline(instance.borrow().env.now.mono);
                    instance.borrow().admission().check_blocker_in_doubt(deadline)?;
                    let admitted = |_| {
                        wait::unless_interrupted(interrupt, wait_for_writes_to(instance, tables))
                    };
                    wait::within(instance, &mut allowance, admitted).await;
                }
            }
        }
    }
}

/// Waits until the `turn` of `locker` has come, or its time is up. `lock_timeout` does not apply,
/// because the statement has not asked for a lock.
///
/// # Errors
/// The error of `interrupt`.
pub async fn wait_for_turn(
    instance: &InstanceHandle,
    turn: Turn,
    locker: Locker,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    {
        let state = &mut *instance.borrow_mut();
        state.transactions.join_queue(locker, turn, state.env.now.mono);
        state.begin_wait(waiter.pid, WaitEvent::TransactionEnd, None);
    }
    let is_queued = move |state: &State| state.transactions.is_queued(locker.id, turn);
    let queuing = wait::with_background(
        wait::while_blocked(instance, turn.until, is_queued),
        wait::boxed(|| deadlocks::break_cycles_of_turns(instance, locker.id)),
    );
    wait::unless_interrupted(interrupt, queuing).await;
    let state = &mut *instance.borrow_mut();
    state.end_wait(waiter.pid);
    state.transactions.leave_queue(locker.id);
    // A transaction that has ended meanwhile would never remove its place in the queue.
    if locker.statement > 0 && !state.transactions.contains(locker.id) {
        state.transactions.release_reservation(locker.id);
    }
    interrupt.check()
}

/// Waits until `locker` is granted the lock on `row`, or the lock is free.
///
/// # Errors
/// `40P01` for a deadlock, `55P03` after `lock_timeout`, `40001` if the transaction has ended or a
/// later attempt has replaced this wait, or the error of `interrupt`.
pub async fn wait_for_row(
    instance: &InstanceHandle,
    row: LockRequest,
    locker: Locker,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let key = row.key.clone();
    let explained = |state: &State, error| state.explain_deadlock(error, waiter.pid, &key);
    let (granted, deadline) = {
        let state = &mut *instance.borrow_mut();
        let timeout = waiter.timeout_ms.map(Duration::from_millis);
        let deadline = timeout.map_or(Mono::NEVER, |timeout| state.env.now.mono + timeout);
        let (table, bucket, _) = row.key;
        if let Some(shard) = state.replicas.shard.as_ref().filter(|_| !is_pseudo_bucket(bucket)) {
            shard.load.record_lock_wait(table, bucket);
        }
        let granted = state.transactions.locks.wait(&state.env.spawner, row, locker);
        let granted = granted.map_err(|error| explained(state, error))?;
        state.begin_wait(waiter.pid, WaitEvent::TransactionEnd, Some(locker.id));
        (granted, deadline)
    };
    let mut granted = pin!(granted);
    // `Some(None)` means that the wait was dropped without a result.
    let mut result = None;
    let mut pause = deadlocks::SEARCH_DELAY;
    while result.is_none()
        && interrupt.reason().is_none()
        && instance.borrow().env.now.mono < deadline
    {
        let poll_timer = {
            let state = &mut *instance.borrow_mut();
            let at = deadline
                .min(state.env.now.mono + std::mem::replace(&mut pause, INTERRUPT_POLL_INTERVAL));
            state.env.deadline(at)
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
    instance.borrow_mut().end_wait(waiter.pid);
    if result.is_none() {
        instance.borrow_mut().transactions.locks.stop_waiting(locker.id);
    }
    interrupt.check()?;
    match result {
        Some(Some(LockWaitOutcome::Granted)) => Ok(()),
        Some(Some(LockWaitOutcome::Deadlock(blockers))) => {
            Err(explained(&instance.borrow(), deadlock(locker.id, &blockers)))
        }
        Some(None) => Err(transaction_lost()),
        None => {
            let message = "canceling statement due to lock timeout";
            Err(SqlError::new(SqlState::LockNotAvailable, message))
        }
    }
}
