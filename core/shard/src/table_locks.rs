//! Table locks on one leader, which `LOCK TABLE` and schema changes take.
//!
//! Ordinary statements take no table locks, so they pay nothing while there are none. They only
//! wait at their start for conflicting ones. In the other direction, a new lock waits for the open
//! transactions that would hold a conflicting lock in PostgreSQL, such as those with writes to the
//! table. Waiters poll, because table locks are rare and long.
//!
//! Like row locks, these exist only in the leader's memory. A transaction that loses them cannot
//! commit.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{SqlResult, TableId, TransactionId, TransactionProgress};
use basalt_cluster::activity::TableLockStatus;
use basalt_runtime::{Mono, Now};
use basalt_types::lock_tag::TableLockMode;

use crate::row_locks::{RowWait, deadlock};

/// How long a wait must last before deadlock detection sees it. While a lock is being acquired on
/// several replica sets, brief cycles occur that resolve by themselves.
const DEADLOCK_DELAY: Duration = Duration::from_millis(500);
/// The time after which a transaction can give up a wait without telling the leader, and still not
/// be mistaken for a member of a deadlock.
pub const BRIEF_WAIT: Duration = Duration::from_millis(100);
/// The time after which a wait that was not renewed is assumed to have been abandoned.
const WAIT_EXPIRY: Duration = Duration::from_millis(500);
/// The bit that distinguishes the numbers of table lock waits from those of row lock waits.
const TABLE_WAIT_BIT: u64 = 1 << 63;

/// A transaction's need for a table in some mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableRequest {
    pub transaction: TransactionId,
    /// The process ID of the transaction's session.
    pub pid: i32,
    pub table: TableId,
    pub mode: TableLockMode,
}

#[derive(Debug)]
struct TableLock {
    request: TableRequest,
    /// The number of the statement that took the lock, and of its attempt.
    statement: u64,
    attempt: u64,
    /// The transactions that may still use the table, because they used it before the lock was
    /// requested, here or on another replica set. The lock is granted once there are none.
    exempt: Vec<TransactionId>,
    /// Whether the lock is one of [`TableLocks::lock_for_priority`].
    is_for_priority: bool,
}

#[derive(Debug)]
struct TableWait {
    request: TableRequest,
    blockers: Vec<TransactionId>,
    number: u64,
    since: Now,
    renewed: Mono,
    is_victim: bool,
}

/// The table locks of a leader, and the transactions that wait for a table.
#[derive(Debug, Default)]
pub struct TableLocks {
    locks: BTreeMap<TableId, Vec<TableLock>>,
    waits: BTreeMap<TransactionId, TableWait>,
    last_wait: u64,
}

impl TableLocks {
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Returns the transactions whose locks keep `transaction` from using `table` in `mode`. `None`
    /// stands for a statement outside a transaction.
    pub fn holders_against(
        &self,
        transaction: Option<TransactionId>,
        table: TableId,
        mode: TableLockMode,
    ) -> impl Iterator<Item = TransactionId> {
        let locks = self.locks.get(&table).into_iter().flatten();
        let conflicting = locks.filter(move |lock| {
            let is_exempt = |id| id == lock.request.transaction || lock.exempt.contains(&id);
            lock.request.mode.conflicts_with(mode)
                && !transaction.map_or(lock.is_for_priority, is_exempt)
        });
        conflicting.map(|lock| lock.request.transaction)
    }

    /// Returns the tables that `transaction` has locked.
    pub fn tables_of(&self, transaction: TransactionId) -> impl Iterator<Item = TableId> {
        let requests = self.locks.values().flatten().map(|lock| lock.request);
        requests.filter(move |request| request.transaction == transaction).map(|of| of.table)
    }

    /// Returns the tables whose rows `transaction` may replace, according to its locks.
    pub fn replaceable_by(&self, transaction: TransactionId) -> impl Iterator<Item = TableId> {
        self.locks.keys().copied().filter(move |table| self.may_replace(transaction, *table))
    }

    /// Returns whether `transaction` has a lock on `table` that keeps all others from writing and
    /// locking its rows, as a rewrite does.
    pub fn may_replace(&self, transaction: TransactionId, table: TableId) -> bool {
        self.locks.get(&table).into_iter().flatten().any(|lock| {
            lock.request.transaction == transaction && lock.request.mode >= TableLockMode::Redefine
        })
    }

    /// Returns the other transactions whose locks conflict with `request`, granted or not.
    pub fn conflicting_lockers(&self, request: TableRequest) -> Vec<TransactionId> {
        let holders = self.holders_against(None, request.table, request.mode);
        holders.filter(|id| *id != request.transaction).collect()
    }

    /// Takes or updates a lock for the statement that `progress` describes. From now on it blocks
    /// every other transaction except those in `exempt`.
    pub fn lock(
        &mut self,
        request: TableRequest,
        progress: TransactionProgress,
        exempt: Vec<TransactionId>,
    ) {
        let locks = self.locks.entry(request.table).or_default();
        match locks.iter_mut().find(|lock| lock.request == request && !lock.is_for_priority) {
            Some(lock) => lock.exempt = exempt,
            None => {
                let (statement, attempt) = (progress.completed_statements + 1, progress.attempt);
                let is_for_priority = false;
                locks.push(TableLock { request, statement, attempt, exempt, is_for_priority });
            }
        }
    }

    /// Takes a lock that only gives a running statement priority, and protects nothing. It blocks
    /// the statements of all transactions except those in `exempt`. Other locks, and statements
    /// outside transactions, ignore it.
    pub fn lock_for_priority(&mut self, request: TableRequest, exempt: Vec<TransactionId>) {
        let lock = TableLock { request, statement: 0, attempt: 0, exempt, is_for_priority: true };
        self.locks.entry(request.table).or_default().push(lock);
    }

    /// Releases the locks of [`TableLocks::lock_for_priority`] that `transaction` holds.
    pub fn release_priority(&mut self, transaction: TransactionId) {
        self.release_if(|lock| lock.is_for_priority && lock.request.transaction == transaction);
    }

    /// Releases all locks of `transaction` and ends its wait.
    pub fn release(&mut self, transaction: TransactionId) {
        self.waits.remove(&transaction);
        self.release_if(|lock| lock.request.transaction == transaction);
    }

    /// Releases the locks of the statements that, according to `progress`, were rolled back.
    #[inline(always)]
    pub fn release_rolled_back(&mut self, progress: &TransactionProgress) {
        self.release_if(|lock| {
            lock.request.transaction == progress.id
                && lock.statement > progress.completed_statements
                && lock.attempt < progress.attempt
        });
    }

    fn release_if(&mut self, is_released: impl Fn(&TableLock) -> bool) {
        if !self.locks.is_empty() {
            self.locks.retain(|_, locks| {
                locks.retain(|lock| !is_released(lock));
                !locks.is_empty()
            });
        }
    }

    /// Starts or renews the wait of `request` for `blockers`.
    ///
    /// # Errors
    /// `40P01` if the wait was chosen as a deadlock victim.
    pub fn wait(
        &mut self,
        request: TableRequest,
        blockers: Vec<TransactionId>,
        now: Now,
    ) -> SqlResult<()> {
        let earlier = self.waits.remove(&request.transaction);
        let mut wait = earlier.filter(|wait| wait.request == request).unwrap_or_else(|| {
            self.last_wait += 1;
            let number = TABLE_WAIT_BIT | self.last_wait;
            let (blockers, renewed) = (Vec::new(), now.mono);
            TableWait { request, blockers, number, since: now, renewed, is_victim: false }
        });
        if wait.is_victim {
            basalt_runtime::sometimes!("transaction: a deadlock on a table lock");
            return Err(deadlock(request.transaction, &wait.blockers));
        }
        (wait.blockers, wait.renewed) = (blockers, now.mono);
        self.waits.insert(request.transaction, wait);
        Ok(())
    }

    pub fn stop_waiting(&mut self, transaction: TransactionId) {
        self.waits.remove(&transaction);
    }

    /// Drops the waits that were abandoned without [`TableLocks::stop_waiting`].
    pub fn expire_waits(&mut self, now: Mono) {
        self.waits.retain(|_, wait| now < wait.renewed + WAIT_EXPIRY);
    }

    pub fn has_waiters(&self) -> bool {
        !self.waits.is_empty()
    }

    /// Returns the transactions that are waiting.
    pub fn waiters(&self) -> impl Iterator<Item = TransactionId> {
        self.waits.keys().copied()
    }

    /// Returns the transactions for which others are waiting.
    pub fn blocking(&self) -> impl Iterator<Item = TransactionId> {
        self.waits.values().flat_map(|wait| wait.blockers.iter().copied())
    }

    /// Returns the waits that have lasted long enough to be part of a deadlock.
    pub fn long_waits(&self, now: Mono) -> impl Iterator<Item = RowWait> {
        let long = self.waits.values().filter(move |wait| {
            // The factor allows for the last request of a brief wait, which is renewed until its end.
            now >= wait.since.mono + DEADLOCK_DELAY
                && wait.renewed >= wait.since.mono + BRIEF_WAIT * 3
        });
        long.map(|wait| RowWait {
            transaction: wait.request.transaction,
            number: wait.number,
            blockers: wait.blockers.clone(),
        })
    }

    /// Makes the wait of `transaction` fail with a deadlock, if it is still the one with `number`.
    pub fn abort_waiter(&mut self, transaction: TransactionId, number: u64) {
        if let Some(wait) = self.waits.get_mut(&transaction) {
            wait.is_victim |= wait.number == number;
        }
    }

    /// Returns the locks and waits for `pg_locks`. A lock that is still awaited appears as both.
    pub fn status(&self) -> Vec<TableLockStatus> {
        let status = |TableRequest { transaction, pid, table, mode }, wait: Option<&TableWait>| {
            let waits_since = wait.map(|wait| wait.since.wall.since_2000());
            let blockers = wait.map_or(Vec::new(), |wait| wait.blockers.clone());
            TableLockStatus { transaction, pid, table, mode, waits_since, blockers }
        };
        let held = self.locks.values().flatten().map(|lock| status(lock.request, None));
        held.chain(self.waits.values().map(|wait| status(wait.request, Some(wait)))).collect()
    }
}
