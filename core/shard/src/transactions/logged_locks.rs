//! The shared row locks that a prepared transaction has logged with its final vote.
//!
//! No validation follows a [final vote](crate::txn::ledger::FinalVote), so its locks must hold
//! until the transaction ends, even if its coordinator or this leader fails. They are ordinary
//! `FOR KEY SHARE` locks, which only the outcome releases, and which each new leader takes again
//! before it serves.

use basalt_base::{TableId, TransactionId};
use basalt_plan::RowLock;
use basalt_storage::inline_key::Key;
use bytes::Bytes;

use super::Transactions;
use crate::replica::ShardReplica;
use crate::row_locks::{LockRequest, Locker, bucket_of};
use crate::txn::ledger::SharedLock;

/// The maximum number of locks that one vote logs.
const LOGGED_LOCKS_MAX: usize = 64;

impl Transactions {
    /// Returns the locks of the transaction `id` on the rows for which `is_written` returns
    /// `false`, or `None` if a vote cannot log all of them.
    pub fn locks_to_log(
        &self,
        id: TransactionId,
        is_written: impl Fn(TableId, &[u8]) -> bool,
    ) -> Option<Vec<SharedLock>> {
        let mut logged = Vec::new();
        for row @ (table, bucket, key) in self.locks.keys_of(id, u64::MAX) {
            if bucket_of(row).is_none() || is_written(*table, key.as_slice()) {
                continue;
            }
            // An empty key stands for all rows of the bucket.
            if self.locks.mode_held(row, id) != Some(RowLock::KeyShare)
                || key.as_slice().is_empty()
                || logged.len() == LOGGED_LOCKS_MAX
            {
                return None;
            }
            logged.push((*table, (*bucket, Bytes::copy_from_slice(key.as_slice()))));
        }
        Some(logged)
    }

    /// Keeps the locks of the transaction `id`, which has logged some, until
    /// [`Transactions::close_prepared`].
    pub fn keep_logged_locks(&mut self, id: TransactionId) {
        assert!(self.logged_lockers_term.is_some(), "{id:?} votes before the locks are restored");
        self.logged_lockers.insert(id);
    }

    /// Closes the transaction `id`, whose outcome has been logged, and releases all its locks.
    pub fn close_prepared(&mut self, id: TransactionId) {
        self.logged_lockers.remove(&id);
        self.close(id);
    }

    /// Takes the logged locks once `shard` leads a new term and has applied its log, and releases
    /// those of an earlier term. Must be called whenever `shard` has advanced.
    #[inline]
    pub fn restore_logged_locks(&mut self, shard: &ShardReplica) {
        if self.logged_lockers_term != shard.leader_term() {
            self.replace_logged_locks(shard);
        }
    }

    fn replace_logged_locks(&mut self, shard: &ShardReplica) {
        for id in std::mem::take(&mut self.logged_lockers) {
            self.close(id);
        }
        let term = shard.leader_term().filter(|_| shard.reflects_whole_log());
        self.logged_lockers_term = term;
        let lockers = shard.ledger.prepared().filter(|(_, of)| !of.shared_locks().is_empty());
        let mut lockers = lockers.peekable();
        if term.is_none() || lockers.peek().is_none() {
            return;
        }
        basalt_runtime::sometimes!("transaction: a new leader restores logged locks");
        // The transactions of an earlier term of this leader may still hold the same rows.
        self.retain_term(term);
        while self.locks.is_releasing() {
            self.locks.continue_releasing();
        }
        for (id, prepared) in lockers {
            let request = |(table, (bucket, key)): &SharedLock| {
                LockRequest::new((*table, *bucket, Key::new(key)), RowLock::KeyShare)
            };
            let locker = Locker { id, statement: 0, is_distributed: true };
            self.locks.acquire(prepared.shared_locks().iter().map(request), locker);
            self.logged_lockers.insert(id);
        }
    }
}
