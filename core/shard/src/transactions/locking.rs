//! The row locks that an open transaction takes, by isolation level.
//!
//! | | SERIALIZABLE | READ COMMITTED |
//! |---|---|---|
//! | written rows | the first [`WRITE_LOCKS_MAX`] | all |
//! | selected rows and constraint locks | all | all |
//! | selected and parent rows, beyond a threshold | [by bucket](crate::row_locks) | by bucket |
//!
//! A serializable transaction can leave written rows unlocked, because validation detects their
//! changes. It must still not overwrite a row that another transaction has locked, so it checks
//! them against the lock table when it commits.
//!
//! No transaction locks the rows that it writes to a table that it has created, or has
//! changed under an exclusive lock, because no other transaction can write or lock them.

use std::collections::BTreeSet;

use basalt_base::{SqlResult, TableId, TransactionId, TransactionProgress};
use basalt_exec::constraints::constraint_locks::REMOVED_KEYS;
use basalt_plan::RowLock;
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::{OpenTransaction, Transactions, row_locked};
use crate::replica::ShardReplica;
use crate::row_locks::{LockKey, LockRequest, Locker, RowLocks, write_locks};
use crate::table_locks::TableLocks;

/// The number of locks beyond which a serializable transaction stops locking the rows that it
/// writes, unless its memory for locks runs out first. This bounds the memory of a bulk load.
const WRITE_LOCKS_MAX: usize = 10_000;

fn is_removed_key(request: &LockRequest) -> bool {
    request.key.1 == REMOVED_KEYS
}

impl Transactions {
    /// Returns the first of `requests` that the transaction must wait for, if any.
    ///
    /// The requests before it are granted. Each retry of the statement then gets further than the
    /// last, and statements that need the same rows cannot deadlock.
    pub fn first_blocked(
        &mut self,
        progress: TransactionProgress,
        requests: impl Iterator<Item = LockRequest> + Clone,
    ) -> Option<LockRequest> {
        let requests = requests.filter(|request| !is_removed_key(request));
        if !progress.is_read_committed {
            // Without a wait, a serializable transaction may leave written rows unlocked.
            self.locks.first_conflict(requests.clone(), Some(progress.id))?;
        }
        self.locks.acquire_until_conflict(requests, Locker::for_statement(progress))
    }

    /// Grants `requests`, none of which may be [blocked](Transactions::first_blocked). A removed
    /// parent key is not locked, but kept for [`Transactions::locked_rows_changed`].
    #[inline(always)]
    pub fn lock(
        &mut self,
        progress: TransactionProgress,
        requests: impl IntoIterator<Item = LockRequest>,
    ) {
        for request in requests {
            if !is_removed_key(&request) {
                self.locks.acquire([request], Locker::for_statement(progress));
            } else if progress.is_read_committed
                && let Some(open) = self.open.get_mut(&progress.id)
            {
                open.latest.removed_keys.insert(request.key);
            }
        }
    }

    /// Releases the current statement's locks in `mode` on `rows`. `number` must increase within an
    /// attempt, so that a delayed duplicate cannot release a lock that was taken again.
    pub fn unlock(
        &mut self,
        progress: TransactionProgress,
        number: u64,
        mode: RowLock,
        rows: &BTreeSet<LockKey>,
    ) {
        let Some(open) = self.open.get_mut(&progress.id) else { return };
        let is_current = [open.attempt, open.latest.attempt] == [progress.attempt; 2];
        if !is_current || number <= open.latest.last_unlock {
            return;
        }
        open.latest.last_unlock = number;
        self.locks.release_if(progress.id, |statement, held| {
            statement > progress.completed_statements
                && held.mode == mode
                && rows.contains(&held.key)
        });
    }

    /// Returns whether the transaction `id` holds a lock on the row `key` that is strong enough for
    /// its write to that row, if any. A prepared transaction has no locks after a leader change.
    pub fn is_write_locked(&self, id: TransactionId, key: &LockKey) -> bool {
        self.open.get(&id).is_some_and(|open| !open.has_unlocked_writes)
            && self.locks.mode_held(key, id).is_some()
    }

    /// Checks that the transaction `id` may commit `writes`: this replica set owns their buckets,
    /// and no other transaction has locked their rows or prepared writes to them. Fails with
    /// SQLSTATE `40001` otherwise.
    pub fn check_writes(
        &self,
        shard: &ShardReplica,
        writes: &[RowWrite],
        id: TransactionId,
    ) -> SqlResult<()> {
        shard.check_writes(writes, id)?;
        let requests = || writes.iter().flat_map(|write| write_locks(&shard.store, write));
        if self.open.get(&id).is_some_and(|open| open.has_unlocked_writes)
            && self.locks.first_conflict(requests(), Some(id)).is_some()
        {
            return Err(row_locked());
        }
        Ok(())
    }
}

impl OpenTransaction {
    /// Returns whether the schema changes of this transaction, which is `id`, keep all others from
    /// writing and locking the rows of the stored `table`.
    #[inline]
    pub(super) fn is_sole_writer(
        &self,
        locks: &TableLocks,
        id: TransactionId,
        table: TableId,
    ) -> bool {
        self.draft.contains(table) && (self.draft.is_private(table) || locks.may_replace(id, table))
    }

    /// Locks the rows of `writes`, none of which may be [blocked](Transactions::first_blocked).
    pub(super) fn lock_writes(
        &mut self,
        locks: &mut RowLocks,
        table_locks: &TableLocks,
        store: &Store,
        progress: &TransactionProgress,
        writes: &[RowWrite],
    ) {
        let mut capacity = match self.is_read_committed {
            true => usize::MAX,
            false => {
                let limit = WRITE_LOCKS_MAX.min(locks.escalation_threshold.unwrap_or(usize::MAX));
                limit.saturating_sub(locks.held_by(progress.id))
            }
        };
        let locker = Locker::for_statement(*progress);
        for write in writes {
            if self.is_sole_writer(table_locks, progress.id, write.table) {
                continue;
            }
            write_locks(store, write).for_each(|request| match capacity {
                0 => self.has_unlocked_writes = true,
                _ => {
                    capacity -= 1;
                    locks.acquire_written(request, locker);
                }
            });
            if capacity == 0 && self.has_unlocked_writes {
                return;
            }
        }
    }
}
