//! The view of bucket handovers that the simulator checks.

use std::collections::BTreeMap;

use basalt_base::{BucketId, CatalogVersion, GroupId, TableId};
use basalt_shard::txn::ledger::OwnershipState;
use basalt_storage::Store;
use xxhash_rust::xxh3::Xxh3;

use crate::entry::instance::Instance;

/// A hash of the rows of each bucket, for each table and its definition version.
pub type RowDigests = BTreeMap<(TableId, CatalogVersion), BTreeMap<BucketId, u64>>;

/// The final rows of a migration, as its source has frozen them or as its destination has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalRows {
    pub source: GroupId,
    pub destination: GroupId,
    pub attempt: u64,
    /// The lowest of the buckets.
    pub bucket: BucketId,
    pub digests: RowDigests,
}

/// One replica's part in handovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoverView {
    pub group: GroupId,
    /// The buckets that it serves, in ascending order.
    pub served: Vec<BucketId>,
    pub frozen: Option<FinalRows>,
    /// The migrations whose last part it has applied, but whose buckets it does not own yet.
    pub received: Vec<FinalRows>,
}

impl Instance {
    /// Returns the local replica's part in handovers. This scans the rows of their buckets.
    pub fn handovers(&self) -> Option<HandoverView> {
        let state = self.state.borrow();
        let (ring, shard) = (state.replicas.ring.as_ref()?, state.replicas.shard.as_ref()?);
        let group = shard.group.id();
        let rows = |source, destination, attempt, buckets: &[BucketId]| {
            let digests = digests(&shard.store, buckets);
            Some(FinalRows { source, destination, attempt, bucket: *buckets.first()?, digests })
        };
        let frozen: Vec<BucketId> = shard.ledger.frozen().iter().copied().collect();
        let frozen = state
            .replicas
            .outbound_migration()
            .and_then(|out| rows(group, out.progress.destination?, out.attempt, &frozen));
        let mut complete: BTreeMap<(GroupId, u64), Vec<BucketId>> = BTreeMap::new();
        for (bucket, ownership) in shard.ledger.ownerships() {
            if let OwnershipState::Arriving { from, attempt, is_complete: true, .. } =
                ownership.state
            {
                complete.entry((from, attempt)).or_default().push(bucket);
            }
        }
        let received =
            complete.iter().filter_map(|((from, attempt), at)| rows(*from, group, *attempt, at));
        let all =
            std::iter::once(BucketId::GLOBAL).chain(ring.state.buckets_in_tier_of(group).ids());
        let served = all.filter(|bucket| shard.ledger.owns(*bucket)).collect();
        Some(HandoverView { group, served, frozen, received: received.collect() })
    }
}

fn digests(store: &Store, buckets: &[BucketId]) -> RowDigests {
    let digest = |table: TableId, bucket: BucketId| {
        let mut hasher = Xxh3::new();
        store.audit_rows(table, bucket, &mut |_, row| hasher.update(row));
        (bucket, hasher.digest())
    };
    let by_bucket = |table: TableId| -> BTreeMap<BucketId, u64> {
        buckets.iter().map(|bucket| digest(table, *bucket)).collect()
    };
    store.tables().map(|table| ((table.id, table.version), by_bucket(table.id))).collect()
}
