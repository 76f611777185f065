//! The delivery of rows to storage that is private to a transaction, because it has created,
//! truncated or rewritten their table.
//!
//! ```text
//!   rewrite ── sorter ─┐
//!   COPY ── write set ─┼─► sorted blocks ─► the owners of their buckets ─► log ─► trees
//!   restore ───────────┘
//! ```
//! The rows are logged and stored at once, without locks, a write buffer or intents. The commit
//! only changes the catalog, and a rollback drops the storage.

use std::collections::BTreeMap;

use basalt_base::{GroupId, SqlResult};
use basalt_types::write_block::{BlockBuilder, WriteBlock};

use crate::context::replicas::bucket_map::BucketMap;
use crate::services::wait;
use crate::statements::ddl::message::DraftRequest;
use crate::transactions::txn::locks::table_owners::Owners;

/// Stores `block`, which must be in bucket and key order and fit in a log entry, on the replica
/// sets that own its rows. Each call needs a new attempt of the transaction.
///
/// # Errors
/// `23505` if a key is not new, `53200` if the rows do not fit in memory, or as
/// [`Owners::complete`].
pub async fn fill(owners: Owners<'_>, block: WriteBlock) -> SqlResult<()> {
    // A replica set may buffer the rows until the commit.
    owners.transaction.count_written(block.len(), block.size());
    let (shares, deadline) = {
        let state = owners.instance.borrow();
        (divide(&state.replicas.bucket_map, &block), state.env.leader_wait_deadline())
    };
    let send = async |(group, writes): &(GroupId, WriteBlock)| {
        let transaction = owners.transaction.progress(*group);
        let request = || DraftRequest::Fill { transaction, writes: writes.clone() };
        owners.complete(*group, request, deadline).await.map(drop)
    };
    wait::join(shares.iter().map(send)).await.into_iter().collect()
}

/// Returns the part of `block` that each replica set owns.
pub fn divide(map: &BucketMap, block: &WriteBlock) -> Vec<(GroupId, WriteBlock)> {
    if let Some(only) = map.groups().first().filter(|_| map.groups().len() == 1) {
        return vec![(*only, block.clone())];
    }
    let writes = block.writes();
    let Some(first) = writes.first().map(|write| map.owners(write.bucket)) else {
        return Vec::new();
    };
    let buckets = || writes.chunk_by(|a, b| a.bucket == b.bucket);
    if buckets().all(|of_bucket| map.owners(of_bucket[0].bucket) == first) {
        return first.iter().map(|group| (*group, block.clone())).collect();
    }
    let mut shares = BTreeMap::<GroupId, BlockBuilder>::new();
    for of_bucket in buckets() {
        for group in map.owners(of_bucket[0].bucket) {
            let share = shares.entry(*group).or_default();
            for write in of_bucket {
                share.push_copy(write);
            }
        }
    }
    shares.into_iter().map(|(group, share)| (group, share.finish())).collect()
}
