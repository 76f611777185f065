//! The adoption of the buckets of a replica set that an operator has given up.
//!
//! The ring names one heir. As in a handover, the heir's log changes first and the bucket map
//! second. A leader whose map is stale may repeat both steps after a bucket has migrated onward.
//! That has no effect, because the bucket has reached the epoch of the loss by then, and the ring
//! moves only buckets that it still lists for the lost replica set.

use basalt_base::{BucketId, GroupId, SqlResult, Term};
use basalt_cluster::RingEntry;
use basalt_cluster::bucket_owners::BucketRange;
use basalt_shard::txn::ledger::BucketChange;

use super::handover::{POLL_INTERVAL, apply_bucket_change};
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::services::wait;
use crate::transactions::txn::remote::global_copies::announce;

/// The buckets that the bucket map still assigns to the lost replica set `from`.
struct Inheritance {
    from: GroupId,
    epoch: u32,
    ranges: Vec<BucketRange>,
}

/// Makes this replica set the owner of the buckets that it has inherited. Runs as part of
/// housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(inheritance) = next_inheritance(&state.replicas) else { return };
    let Ok(term) = state.replicas.leading_term() else { return };
    let Some(migration) = state.replicas.migration_in(term).ok().filter(|own| !own.is_busy) else {
        return;
    };
    migration.is_busy = true;
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        if let Err(error) = adopt(&instance, term, inheritance).await {
            tracing::debug!(%error, "could not adopt the buckets of a lost replica set: will retry");
        }
        // Give the local bucket map time to show the change.
        wait::pause_for(&instance, POLL_INTERVAL).await;
        let state = &mut *instance.borrow_mut();
        let now = state.env.now.mono;
        if let Ok(migration) = state.replicas.migration_in(term) {
            migration.end_task(now);
        }
    });
}

fn next_inheritance(replicas: &Replicas) -> Option<Inheritance> {
    let ring = &replicas.ring.as_ref()?.state;
    let is_own = |heir| heir == Some(replicas.own_group());
    ring.lost_replicasets.iter().filter(|(_, lost)| is_own(lost.heir)).find_map(|(from, lost)| {
        let ranges = ring.buckets.ranges().iter().filter(|range| range.owner == *from);
        let ranges: Vec<BucketRange> = ranges.copied().collect();
        (!ranges.is_empty()).then_some(Inheritance { from: *from, epoch: lost.epoch, ranges })
    })
}

async fn adopt(instance: &InstanceHandle, term: Term, inheritance: Inheritance) -> SqlResult<()> {
    let Inheritance { from, epoch, ranges } = inheritance;
    let (owner, source) = {
        let replicas = &instance.borrow().replicas;
        (replicas.own_group(), Some((from, replicas.seen_ring_index())))
    };
    let buckets = ranges.iter().flat_map(|range| range.first.0..=range.last.0).map(BucketId);
    let change = BucketChange::Adopt { buckets: buckets.collect(), epoch };
    apply_bucket_change(instance, term, change).await?;
    for range in ranges {
        let (first, last) = (range.first.0, range.last.0);
        announce(instance, RingEntry::SetBucketOwner { first, last, owner, source }).await?;
    }
    Ok(())
}
