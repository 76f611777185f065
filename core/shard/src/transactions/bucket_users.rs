//! Finds the transactions and statements that depend on buckets staying in this replica set.
//!
//! Read sets, row locks and buffered writes exist only on this leader and do not move with a
//! bucket. A handover therefore waits for the transactions that have any of them in its buckets.

use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_base::{BucketId, InstanceId, TableId, TransactionId};
use basalt_runtime::Mono;

use super::{AlsoAffected, BucketHold, BucketUser, OpenTransaction, Transactions};
use crate::replica::ShardReplica;
use crate::row_locks::bucket_of;
use crate::txn::ReadSet;

/// The longest that a transaction can pin the buckets before it has taken its global snapshot.
const PIN_MAX: Duration = Duration::from_secs(5);
/// The number of row locks above which a transaction is assumed to have some in every bucket.
const LOCKS_EXAMINED_MAX: usize = 1_000;

impl Transactions {
    /// Makes handovers wait until the transaction `id` ends or the pin expires, so that it can take
    /// a global snapshot.
    pub fn pin_buckets(&mut self, id: TransactionId, now: Mono) {
        self.bucket_pins.insert(id, now);
    }

    /// Drops the bucket pins that have expired.
    pub fn drop_old_pins(&mut self, now: Mono) {
        self.bucket_pins.retain(|_, since| now < *since + PIN_MAX);
    }

    /// Returns whether any transaction reads a global snapshot or is about to take one.
    pub fn has_pinned_buckets(&self) -> bool {
        !self.bucket_pins.is_empty() || self.open.values().any(|open| open.has_global_snapshot())
    }

    /// Makes handovers wait for a statement of the transaction `id` until the guard is dropped.
    pub fn hold_buckets(&mut self, id: TransactionId, now: Mono) -> BucketHold {
        let statement = Rc::new((id, now));
        self.holds.retain(|hold| hold.strong_count() > 0);
        self.holds.push(Rc::downgrade(&statement));
        BucketHold { _statement: statement }
    }

    /// Returns whether the transaction `id` is open on this leader or runs a long statement on it.
    pub fn is_active(&self, id: TransactionId) -> bool {
        self.contains(id) || self.holds.iter().filter_map(Weak::upgrade).any(|hold| hold.0 == id)
    }

    /// Returns whether an open transaction began on this leader less than `age` before `now`.
    pub fn has_younger_than(&self, age: Duration, now: Mono) -> bool {
        self.open.values().any(|open| now.since(open.opened_at) < age)
    }

    /// Returns the users of `buckets`. A transaction can be listed several times.
    pub fn users_of(
        &self,
        shard: &ShardReplica,
        buckets: &BTreeSet<BucketId>,
        also: AlsoAffected,
    ) -> Vec<BucketUser> {
        let is_affected = |(id, open): &(&TransactionId, &OpenTransaction)| {
            also == AlsoAffected::All
                || also == AlsoAffected::Serializable && !open.is_read_committed
                || open.uses_any(buckets)
                || self.has_locks_in(**id, buckets)
        };
        let open = self.each_open().filter(is_affected).map(|(id, open)| open.as_bucket_user(*id));
        let holds = self.holds.iter().filter_map(Weak::upgrade).map(|hold| *hold);
        let pins = self.bucket_pins.iter().map(|(id, since)| (*id, *since));
        let running = holds.chain(pins);
        let running =
            running.map(|(id, at)| BucketUser { id, since: Some(at), is_abortable: true });
        let logged = logged_users(shard, buckets);
        let logged = logged.map(|id| BucketUser { id, since: None, is_abortable: false });
        open.chain(running).chain(logged).collect()
    }

    /// Returns the transactions that have an explicit or implicit lock on a table that satisfies
    /// `is_wanted`.
    pub fn lockers_of(&self, is_wanted: impl Fn(TableId) -> bool) -> Vec<BucketUser> {
        let has_lock = |(id, open): &(&TransactionId, &OpenTransaction)| {
            self.table_locks
                .tables_of(**id)
                .chain(open.table_versions.keys().copied())
                .any(&is_wanted)
                || open.table_uses.has_any(&is_wanted)
        };
        self.each_open().filter(has_lock).map(|(id, open)| open.as_bucket_user(*id)).collect()
    }

    fn has_locks_in(&self, id: TransactionId, buckets: &BTreeSet<BucketId>) -> bool {
        let mut locked = self.locks.keys_of(id, u64::MAX).filter_map(bucket_of);
        self.locks.held_by(id) > LOCKS_EXAMINED_MAX || locked.any(|at| buckets.contains(&at))
    }
}

/// Returns the transactions in the log that have written or locked rows of `buckets`, possibly
/// in earlier terms.
fn logged_users<'a>(
    shard: &'a ShardReplica,
    buckets: &'a BTreeSet<BucketId>,
) -> impl Iterator<Item = TransactionId> + 'a {
    let prepared = shard
        .ledger
        .prepared()
        .filter(|(_, prepared)| prepared.buckets().any(|bucket| buckets.contains(&bucket)));
    let large = shard.store.has_intents().then(|| BucketUser::large_commit(shard).id);
    prepared.map(|(id, _)| id).chain(shard.drafts().keys().copied()).chain(large)
}

impl BucketUser {
    /// Returns the user that stands for the large commit in progress on `shard`. Its ID belongs to
    /// no instance, and differs from that of the previous large commit.
    pub fn large_commit(shard: &ShardReplica) -> BucketUser {
        let number = shard.store.last_resolved_decision().0 + 1;
        let id = TransactionId { instance: InstanceId(0), number };
        BucketUser { id, since: None, is_abortable: false }
    }
}

impl OpenTransaction {
    fn as_bucket_user(&self, id: TransactionId) -> BucketUser {
        BucketUser { id, since: Some(self.opened_at), is_abortable: !self.draft.pins_buckets }
    }

    /// Returns whether the transaction has read or written any of `buckets`, or relies on all of
    /// them.
    fn uses_any(&self, buckets: &BTreeSet<BucketId>) -> bool {
        let has_read = |reads: &ReadSet| buckets.iter().any(|bucket| reads.depends_on(*bucket));
        self.has_global_snapshot()
            || self.draft.pins_buckets
            || has_read(&self.reads)
            || has_read(&self.latest.reads)
            || self.writes.buckets().any(|bucket| buckets.contains(&bucket))
    }
}
