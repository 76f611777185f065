//! The delivery of a distributed statement's constraint locks and writes to their replica sets.
//!
//! Each replica set gets one [`Share`]. To wait for locks without causing deadlocks, a statement
//! must visit the replica sets in order. Most locks are free, though, so the first attempt of a
//! small statement sends all shares at once, and a leader that would have to wait refuses:
//!
//! ```text
//!   in order   A ─► B ─► C
//!   at once    A, B, C
//!   refused    A, B, C ─► roll back ─► run again ─► A ─► B ─► C
//! ```
//! An autocommit statement saves even that round trip, by leaving its shares to the
//! [commit](crate::transactions::txn::commit::unsent_writes).

use std::collections::BTreeMap;

use basalt_base::{BucketId, GroupId, SqlResult};
use basalt_exec::constraints::constraint_locks::REMOVED_KEYS;
use basalt_exec::{ConstraintLocks, RowOrder};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::fetch::{ROWS_PER_TURN, RemoteExecutor, Share};
use super::row_cache::RemoteRowCache;
use crate::services::wait::{self, next_turn};
use crate::transactions::txn::commit::large_commit::is_large;
use crate::transactions::txn::commit::unsent_writes::UnsentWrites;
use crate::transactions::txn::message::{ApplyBatch, OnLockConflict, ShardRequest};
use crate::transactions::txn::remote::apply_batches::LOCKS_MAX;

/// The shares of one statement.
pub struct Shares {
    by_group: BTreeMap<GroupId, Share>,
    /// Whether each share fits in one batch, and no replica set holds further writes.
    is_small: bool,
    has_global_writes: bool,
    has_sharded_writes: bool,
}

impl Shares {
    /// Returns whether each share can be sent in one request.
    pub fn is_small(&self) -> bool {
        self.is_small
    }

    /// Returns whether the statement's commit can deliver the shares.
    pub fn may_go_with_commit(&self) -> bool {
        self.is_small && self.has_sharded_writes && !self.has_global_writes
    }
}

impl RemoteExecutor<'_> {
    /// Divides the constraint `locks` and the `writes` of a statement by replica set. `orders` are
    /// those of the first writes.
    pub async fn divide(
        &self,
        cache: &RemoteRowCache,
        locks: ConstraintLocks,
        writes: Vec<RowWrite>,
        orders: Vec<RowOrder>,
    ) -> SqlResult<Shares> {
        let entry_rows = self.instance.borrow().env.config.limits.entry_rows;
        let mut shares = Shares {
            is_small: locks.len() <= LOCKS_MAX
                && !is_large(&writes, entry_rows)
                && cache.held_writes.borrow().is_empty(),
            by_group: self.divide_locks(cache, locks).await,
            has_global_writes: false,
            has_sharded_writes: false,
        };
        let mut orders = orders.into_iter();
        for (count, write) in writes.into_iter().enumerate() {
            let order = orders.next().unwrap_or_default();
            if count % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                next_turn(self.instance).await;
            }
            if write.bucket != BucketId::GLOBAL {
                shares.has_sharded_writes = true;
                shares
                    .by_group
                    .entry(cache.owner(write.bucket))
                    .or_default()
                    .add_write(write, order);
                continue;
            }
            shares.has_global_writes = true;
            self.begin_global_writes(cache).await?;
            for group in cache.owners.global_copies().iter() {
                shares.by_group.entry(*group).or_default().add_write(write.clone(), order.clone());
            }
        }
        Ok(shares)
    }

    async fn divide_locks(
        &self,
        cache: &RemoteRowCache,
        locks: ConstraintLocks,
    ) -> BTreeMap<GroupId, Share> {
        // Only READ COMMITTED on a global snapshot locks removed keys. Other transactions detect
        // new children by validating their reads.
        let checks_removed_keys =
            self.transaction.is_read_committed() && self.transaction.has_global_snapshot();
        let mut shares = BTreeMap::<GroupId, Share>::new();
        for (count, (table, bucket, key)) in locks.into_iter().enumerate() {
            if count % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                next_turn(self.instance).await;
            }
            let row = (table, (bucket, Bytes::from(key)));
            if bucket != REMOVED_KEYS {
                shares.entry(cache.owner(bucket)).or_default().locks.push(row);
            } else if checks_removed_keys {
                // The children were searched for on the replica sets of the global snapshot.
                let groups = cache.owners.groups().iter();
                for group in groups.filter(|group| self.transaction.has_participant(**group)) {
                    shares.entry(*group).or_default().locks.push(row.clone());
                }
            }
        }
        shares
    }

    /// Records `shares` as executed, and returns them for the commit to deliver.
    /// [`Shares::may_go_with_commit`] must hold.
    pub fn leave_unsent(&self, shares: Shares) -> UnsentWrites {
        let mut unsent = BTreeMap::new();
        for (group, Share { locks, mode, writes, orders }) in shares.by_group {
            let batch = ApplyBatch { locks, mode, writes, orders, part: 0, is_last: true };
            unsent.insert(group, (self.transaction.progress(group), batch));
        }
        for (group, (_, batch)) in &unsent {
            self.transaction.record_request(*group);
            self.transaction.record_participant(*group);
            if !batch.writes.is_empty() {
                self.transaction.record_execution(*group, true);
            }
        }
        UnsentWrites::new(unsent)
    }

    /// Returns whether [`RemoteExecutor::send_at_once`] would save a round trip.
    pub fn gains_by_sending_at_once(&self, shares: &Shares) -> bool {
        let state = self.instance.borrow();
        let remote = shares.by_group.keys().filter(|group| !state.serves_group(**group));
        shares.is_small && remote.count() > 1
    }

    /// Sends all `shares` concurrently.
    ///
    /// # Errors
    /// `40001` if a leader would have had to wait. The statement may then hold locks out of order,
    /// and must [release](RemoteExecutor::release_statement) them before it waits for any.
    pub async fn send_at_once(&self, shares: Shares) -> SqlResult<()> {
        let send = |(group, share)| self.send_share(group, share, OnLockConflict::Refuse);
        wait::join(shares.by_group.into_iter().map(send)).await.into_iter().collect()
    }

    /// Restarts the statement, and waits until all leaders have released its locks.
    pub async fn release_statement(&self) -> SqlResult<()> {
        self.transaction.restart_statement();
        let roll_back = |group| {
            let transaction = self.transaction.progress(group);
            self.call(group, ShardRequest::RollBackTo { transaction })
        };
        let responses = wait::join(self.transaction.involved().into_iter().map(roll_back)).await;
        responses.into_iter().try_for_each(|response| response.map(drop))
    }

    /// Sends `shares` to one replica set after another, each of which may wait for locks. If all
    /// rows are global, the first copy already orders the statements, and the other copies are
    /// written concurrently.
    pub async fn send_in_order(&self, shares: Shares) -> SqlResult<()> {
        let send =
            |(group, share)| self.send_share(group, share, OnLockConflict::Wait(self.waiter));
        let mut rest = shares.by_group.into_iter();
        for (group, share) in rest.by_ref() {
            let is_first_copy = !shares.has_sharded_writes && !share.writes.is_empty();
            send((group, share)).await?;
            if is_first_copy {
                break;
            }
        }
        wait::join(rest.map(send)).await.into_iter().collect()
    }
}
