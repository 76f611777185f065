//! Waiting for a row lock.
//!
//! A wait ends when the lock is granted, the statement is interrupted or times out, or the waiter
//! is chosen as a deadlock victim. The leader's lock table detects local deadlocks, and the
//! distributed detector finds those that span replica sets.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, TransactionId, TransactionProgress};
use basalt_cluster::activity::WaitEvent;
use basalt_exec::constraint_locks::{ConstraintLocks, is_pseudo_bucket};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockRequest, LockWaitOutcome, Locker, deadlock};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ReadSet;

use super::deadlocks;
use super::table_admission::{TableUse, wait_for_tables};
use super::write_admission::wait_for_resolution;
use crate::rpc::message::WaitingSession;
use crate::state::{InstanceHandle, State};
use crate::wait::{self, INTERRUPT_POLL_INTERVAL, yield_if_slice_spent};

/// The interval at which a blocked request checks whether its tables are writable.
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The conflict that prevents a transaction from locking rows.
pub enum LockConflict {
    /// Another transaction holds a lock that conflicts with this request.
    Row(LockRequest),
    /// This prepared transaction has written one of the rows.
    Prepared(TransactionId),
    /// Write admission currently blocks one of the tables.
    Table,
    /// A table lock of another transaction conflicts with this use of a table.
    TableLock(TableUse),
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
        let mut deadline = instance.borrow().leader_wait_deadline();
        loop {
            yield_if_slice_spent(instance).await;
            interrupt.check()?;
            let conflict = acquire(&mut instance.borrow_mut())?;
            match conflict {
                None => return Ok(()),
                Some(LockConflict::Row(row)) => {
                    wait_for_row(instance, row, locker, waiter, interrupt).await?;
                    deadline = instance.borrow().leader_wait_deadline();
                }
                Some(LockConflict::Prepared(id)) => {
                    wait_for_resolution(instance, id, deadline, interrupt).await?;
                }
                Some(LockConflict::TableLock(used)) => {
                    let uses = std::iter::once(used);
                    wait_for_tables(instance, Some(locker.id), uses, waiter, interrupt).await?;
                    // The wait also ends with the term, but a schema change's fence outlasts it.
                    instance.borrow().leading_term()?;
                    deadline = instance.borrow().leader_wait_deadline();
                }
                Some(LockConflict::Table) => {
                    instance.borrow().check_blocker_in_doubt(deadline)?;
                    wait::pause_for(instance, LOCK_POLL_INTERVAL).await;
                }
            }
        }
    }
}

/// Runs the deferred foreign key checks that this leader holds for a committing transaction, and
/// locks the parent rows, so that no other transaction can be about to remove them.
///
/// # Errors
/// `23503` for a violation, or the errors of [`wait_for_row`].
pub async fn lock_deferred_parents(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if instance.borrow().transactions.deferred_checks(progress.id).is_empty() {
        return Ok(());
    }
    // The locks belong to the last statement, because no further one will complete.
    let locker =
        Locker { statement: progress.completed_statements, ..Locker::for_statement(progress) };
    let waiter = WaitingSession { pid: 0, timeout_ms: None };
    let acquirer = LockAcquirer { instance, locker, waiter, interrupt };
    acquirer.acquire_waiting(|state| state.try_lock_deferred_parents(progress, locker)).await
}

impl State {
    fn try_lock_deferred_parents(
        &mut self,
        progress: TransactionProgress,
        locker: Locker,
    ) -> SqlResult<Option<LockConflict>> {
        if !self.is_shard_leader() {
            // Either the lease is renewed, or the transaction is discarded with the term.
            return Ok(self.transactions.contains(progress.id).then_some(LockConflict::Table));
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.check_intact(shard, progress)?;
        transactions.rollback_to_savepoint(progress);
        let (parents, reads) = self.check_deferred_fks(progress.id, &[])?;
        self.try_lock_parents(locker, &parents, &reads)
    }

    /// Locks the `parents` that foreign key checks have found with `reads`, or returns the conflict
    /// after which the checks must run again.
    pub fn try_lock_parents(
        &mut self,
        locker: Locker,
        parents: &ConstraintLocks,
        reads: &ReadSet,
    ) -> SqlResult<Option<LockConflict>> {
        if parents.iter().any(|(table, ..)| self.is_table_locked(*table)) {
            return Ok(Some(LockConflict::Table));
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        let reads = std::iter::once((reads, Timestamp::MAX));
        if let Some(id) = shard.conflicting_prepared(Some(locker.id), reads) {
            return Ok(Some(LockConflict::Prepared(id)));
        }
        let requests = parents.iter().map(LockRequest::for_constraint);
        Ok(transactions.locks.acquire_until_conflict(requests, locker).map(LockConflict::Row))
    }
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
    let (granted, deadline) = {
        let state = &mut *instance.borrow_mut();
        let timeout = waiter.timeout_ms.map(Duration::from_millis);
        let deadline = timeout.map_or(Mono::NEVER, |timeout| state.now.mono + timeout);
        let (table, bucket, _) = row.key;
        if let Some(shard) = state.shard.as_ref().filter(|_| !is_pseudo_bucket(bucket)) {
            shard.load.record_lock_wait(table, bucket);
        }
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
    instance.borrow_mut().end_wait(waiter.pid);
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
