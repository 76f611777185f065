//! READ COMMITTED on a replica set's leader: a snapshot per statement, and locks instead of
//! validation at commit.
//!
//! A statement reads a new snapshot, and then locks the rows that it writes or selects for locking,
//! and those that its [constraint checks](basalt_exec::constraints::constraint_locks) rely on. Its
//! result stands if none of them changed between the snapshot and the lock. Otherwise the statement
//! is rolled back and runs again on a newer snapshot. It keeps its locks, except on deleted rows,
//! so the same rows cannot change again:
//!
//! ```text
//!   A: UPDATE … SET n = n + 1   reads n = 1 ── waits ── locks, sees the change ── reads n = 2
//!   B: UPDATE … SET n = n + 1   locks, writes n = 2 ──── COMMIT
//! ```
//!
//! Unless its snapshot is [retained](super::retained_snapshots), nothing that a statement has read
//! is kept after it ends.
//!
//! The commit only confirms that the locks
//! were held throughout, which fails if the leader has changed or a locked row has migrated.

use std::collections::BTreeSet;

use basalt_base::{
    SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId, TransactionProgress,
};
use basalt_exec::constraints::constraint_locks::{self, REMOVED_KEYS, UNIQUE_VALUES};
use basalt_plan::RowLock;
use basalt_storage::Store;
use basalt_storage::inline_key::Key;
use basalt_types::schema::{ColumnIndex, TableDef};

use super::{LatestReads, OpenTransaction, ReadValidity, Transactions, check_not_moved};
use crate::replica::ShardReplica;
use crate::row_locks::{LockKey, RowLocks};

impl Transactions {
    /// Checks that the result of a distributed statement stands, after it has taken all its locks,
    /// and then releases its snapshot. Without a running statement, checks only that the
    /// transaction still has its locks.
    ///
    /// The replica sets were read at different times, so the reads form one snapshot only if all of
    /// them are still current. On a global snapshot, only the locked rows have to be.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if the statement must run again, or SQLSTATE `40001` if the
    /// transaction has lost its locks or a table has changed.
    pub fn validate_statement(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let id = progress.id;
        if progress.first_answered.is_none() && !self.contains(id) {
            // Only abandoned attempts have used this replica set.
            return Ok(());
        }
        let open = self.resume(shard, progress)?;
        open.check_table_versions(&shard.store)?;
        let is_current = if open.is_pinned {
            !self.locked_rows_changed(shard, id)
        } else {
            let validity = open.validity(shard);
            if validity == ReadValidity::Invalidated {
                // An earlier reader of the retained snapshot is affected, so repeating this one is
                // futile.
                return Err(open.explain_conflict(shard, id));
            }
            validity == ReadValidity::Valid
                && shard.conflicting_prepared(Some(id), self.reads_of(id)).is_none()
        };
        if !is_current {
            return Err(SqlError::statement_outdated());
        }
        if let Some(open) = self.open.get_mut(&id).filter(|open| !open.retained.is_active()) {
            if std::mem::take(&mut open.is_pinned) {
                self.bucket_pins.remove(&id);
            }
            open.forget_statement();
        }
        Ok(())
    }

    /// Fails with [`SqlError::statement_outdated`] if a statement at READ COMMITTED is already
    /// certain to run again, because a row that it has locked so far has changed.
    pub fn check_locked_rows(
        &self,
        shard: &ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let has_snapshot = self.open.get(&progress.id).is_some_and(|open| open.gc_pin.is_some());
        if progress.is_read_committed
            && has_snapshot
            && self.locked_rows_changed(shard, progress.id)
        {
            return Err(SqlError::statement_outdated());
        }
        Ok(())
    }

    /// Returns whether a write that was committed or prepared after the current statement's
    /// snapshot affects the locks of the transaction `id`, or a bucket has migrated. The snapshot
    /// must still be protected from garbage collection.
    pub fn locked_rows_changed(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        let Some(open) = self.open.get(&id) else { return true };
        let check = LockCheck { open, id, locks: &self.locks, store: &shard.store };
        let has_changed = open.bucket_changes != shard.ledger.changes()
            || check.has_committed_change()
            || check.has_prepared_change(shard);
        if has_changed {
            basalt_runtime::sometimes!("read committed: rows changed before they were locked");
        }
        has_changed
    }
}

impl OpenTransaction {
    /// Discards the previous statement's reads and snapshot if the request that carries `progress`
    /// starts a new statement or attempt.
    ///
    /// # Errors
    /// SQLSTATE `40001` if a locked row has migrated, or `53200` if the statement's snapshot was
    /// revoked.
    pub(super) fn continue_read_committed(
        &mut self,
        shard: &ShardReplica,
        locks: &RowLocks,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let (attempt, statement) = (progress.attempt, progress.completed_statements + 1);
        let is_new = (self.latest.attempt, self.latest.statement) != (attempt, statement);
        if (progress.void_attempts.0..progress.void_attempts.1).contains(&self.latest.attempt) {
            self.latest.reads = Default::default();
        }
        self.switch_snapshot(progress.snapshot);
        self.is_pinned &= progress.has_global_snapshot;
        if is_new {
            self.forget_statement();
            self.latest = LatestReads { attempt, statement, ..LatestReads::default() };
        }
        check_not_moved(shard, locks, progress, self.locks_checked_at)?;
        self.locks_checked_at = shard.ledger.changes();
        let has_read = !self.reads.is_empty() || !self.latest.reads.is_empty();
        if self.gc_pin.is_none() && (self.is_pinned || has_read) {
            return Err(SqlError::new(SqlState::OutOfMemory, "out of memory")
                .with_detail("The row versions that the statement's snapshot needs were freed."));
        }
        Ok(())
    }

    /// Returns the rows that this transaction, `id`, has locked and that others have deleted since
    /// its snapshot.
    pub(super) fn deleted_locked_rows(
        &self,
        store: &Store,
        locks: &RowLocks,
        id: TransactionId,
    ) -> BTreeSet<LockKey> {
        if self.gc_pin.is_none() || locks.held_by(id) == 0 {
            return BTreeSet::new();
        }
        let is_used = |table| self.table_versions.contains_key(&table);
        let written = store.written_after(self.snapshot_ts, is_used).filter(|row| is_used(row.0));
        let is_deleted = |(table, bucket, key): &LockKey| {
            matches!(store.cached_row(*table, *bucket, key.as_slice(), Timestamp::MAX), Ok(None))
        };
        let rows = written.map(|(table, bucket, key)| (table, bucket, Key::new(key)));
        rows.filter(|row| locks.mode_held(row, id).is_some() && is_deleted(row)).collect()
    }

    /// Discards the current statement's read set, and its snapshot unless that is global. A
    /// retained snapshot keeps both.
    pub(super) fn forget_statement(&mut self) {
        let reads = std::mem::take(&mut self.latest.reads);
        self.latest.removed_keys.clear();
        // An installed definition also creates a table in the write buffer.
        self.table_versions
            .retain(|table, _| self.writes.table(*table).is_some() && !self.draft.contains(*table));
        if self.retained.is_active() {
            self.reads.absorb(reads);
        } else if !self.is_pinned {
            self.gc_pin = None;
        }
    }

    /// Releases the current statement's snapshot if over `lag_max` writes follow it. A distributed
    /// statement that is still running then fails.
    pub(super) fn revoke_snapshot_if_lagging(&mut self, shard: &ShardReplica, lag_max: usize) {
        self.retained.revoke_if_lagging(&shard.store, lag_max);
        if shard.store.writes_after(self.snapshot_ts) > lag_max {
            self.gc_pin = None;
        }
    }
}

/// A comparison of concurrent writes with the locks of one transaction.
struct LockCheck<'a> {
    open: &'a OpenTransaction,
    id: TransactionId,
    locks: &'a RowLocks,
    store: &'a Store,
}

impl LockCheck<'_> {
    fn is_used(&self, table: TableId) -> bool {
        self.open.table_versions.contains_key(&table)
    }

    fn has_committed_change(&self) -> bool {
        let mut used = self.open.table_versions.keys();
        if used.any(|table| self.store.is_flushed_after(*table, self.open.snapshot_ts)) {
            return true;
        }
        let written = self.store.written_after(self.open.snapshot_ts, |table| self.is_used(table));
        let mut seen = BTreeSet::new();
        let mut rows = written.filter(|row| self.is_used(row.0) && seen.insert(*row));
        rows.any(|(table, bucket, key)| {
            let Ok(newest) = self.store.cached_row(table, bucket, key, Timestamp::MAX) else {
                return true;
            };
            self.is_affected(&(table, bucket, Key::new(key)), newest.as_deref())
        })
    }

    /// Returns whether a prepared write affects the locks. Its transaction normally holds locks of
    /// its own, but not after a leader change.
    fn has_prepared_change(&self, shard: &ShardReplica) -> bool {
        let mut others = shard.ledger.prepared().filter(|(id, _)| *id != self.id);
        others.any(|(_, prepared)| {
            let mut writes = prepared.writes.iter().filter(|write| self.is_used(write.table));
            prepared.intents.iter().any(|table| self.is_used(*table))
                || writes.any(|write| {
                    let key = (write.table, write.bucket, Key::new(&write.key));
                    self.is_affected(&key, write.row.as_deref())
                })
        })
    }

    /// Returns whether replacing the snapshot's version of the row `key` with `new` changes a
    /// locked row, takes a locked unique value or references a removed key.
    fn is_affected(&self, key: &LockKey, new: Option<&[u8]>) -> bool {
        let (table, mode) = (key.0, self.locks.mode_held(key, self.id));
        let mode = mode.max(self.locks.bucket_mode_held(key, self.id));
        let cached = self.store.cached_row(table, key.1, key.2.as_slice(), self.open.snapshot_ts);
        // An uncached row counts as one that shares no key with `new`.
        let old = cached.as_ref().ok().and_then(|row| row.as_deref());
        if cached.is_ok() && old == new {
            return false;
        }
        let Some(new) = new else { return mode.is_some() };
        let keys = self.store.unique_key_changes(table, || old, new);
        let is_locked = |value: &Vec<u8>| {
            self.locks.mode_held(&(table, UNIQUE_VALUES, Key::new(value)), self.id).is_some()
        };
        mode.is_some_and(|mode| {
            mode > RowLock::KeyShare || keys.removes_referenced || cached.is_err()
        }) || keys.added.iter().any(is_locked)
            || self.references_removed_key(table, old, new)
    }

    /// Returns whether the row version `new` references a removed key and `old` does not.
    fn references_removed_key(&self, table: TableId, old: Option<&[u8]>, new: &[u8]) -> bool {
        let removed = &self.open.latest.removed_keys;
        let Some(table) = self.store.table(table).filter(|_| !removed.is_empty()) else {
            return false;
        };
        let is_removed = |key: &[u8]| removed.contains(&(table.id, REMOVED_KEYS, Key::new(key)));
        table.constraints.foreign_keys.iter().any(|key| {
            let reference = |row| self.reference(table, &key.columns, row);
            reference(new).is_some_and(|referenced| {
                (is_removed(&referenced)
                    || is_removed(&constraint_locks::any_reference(&key.columns)))
                    && old.and_then(reference) != Some(referenced)
            })
        })
    }

    /// Returns the key that `row` references through `columns`, or `None` if it references none.
    fn reference(&self, table: &TableDef, columns: &[ColumnIndex], row: &[u8]) -> Option<Vec<u8>> {
        let row = self.store.decode_row(table.id, row)?;
        // Stored rows were validated when they were written, so decoding cannot fail.
        constraint_locks::reference(table, columns, |column| row.datum(column)).ok()?
    }
}
