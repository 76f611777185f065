//! The progress of this replica set's outbound bucket migrations.

use std::collections::BTreeMap;

use basalt_base::{BucketId, GroupId};
use basalt_cluster::activity::MigrationProgress;
use basalt_shard::txn::ledger::OwnershipState;

use super::Replicas;
use super::leader::migration::Outbound;

/// Buckets that the source has given to the replica set `to` in the attempt numbered `attempt`.
#[derive(Clone, Debug)]
pub struct Handover {
    pub to: GroupId,
    pub attempt: u64,
    /// The buckets, in ascending order.
    pub buckets: Vec<BucketId>,
}

/// Returns whether buckets are frozen, or given away without the bucket map showing it yet.
pub fn is_handing_over(replicas: &Replicas) -> bool {
    replicas.has_frozen_buckets() || !unfinished_handovers(replicas).is_empty()
}

/// Returns the handovers that this replica set has logged but not completed.
pub fn unfinished_handovers(replicas: &Replicas) -> Vec<Handover> {
    let mut given: BTreeMap<(GroupId, u64), Vec<BucketId>> = BTreeMap::new();
    for (bucket, ownership) in replicas.shard.iter().flat_map(|shard| shard.ledger.ownerships()) {
        if let OwnershipState::Given { to, attempt } = ownership.state
            && (bucket == BucketId::GLOBAL
                || replicas.bucket_map.owner(bucket) == replicas.own_group())
        {
            given.entry((to, attempt)).or_default().push(bucket);
        }
    }
    given.into_iter().map(|((to, attempt), buckets)| Handover { to, attempt, buckets }).collect()
}

/// Returns the progress of the outbound migration, if this instance drives one.
pub fn migration_progress(replicas: &Replicas) -> Option<MigrationProgress> {
    let Outbound { progress, drain, .. } = replicas.outbound_migration()?;
    Some(MigrationProgress { blockers: drain.blockers().to_vec(), ..progress.clone() })
}
