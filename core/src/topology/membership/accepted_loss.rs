//! The first start of a [reverted](super::history) data directory whose loss the operator has
//! accepted, by removing the file `reverted`.
//!
//! As in a recovery from a lost quorum, missing changes of rows are accepted, but a missed bucket
//! move or change of a table is not, because statements would then return wrong results. The
//! instance accepts no clients and applies no schema change until that has been checked.

use basalt_base::{BucketId, Timestamp};
use basalt_cluster::slots::SlotEntry;
use basalt_cluster::{RingEntry, RingState};
use basalt_runtime::StopReason;
use basalt_shard::ShardReplica;

use super::history;
use super::state::history::Standing;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::services::readiness;
use crate::services::wait;
use crate::transactions::txn::remote::global_copies::announce;

/// Completes the acceptance of a loss, if the operator has begun one.
///
/// # Errors
/// The reason to stop, if the replica set no longer fits the cluster or the disk fails.
pub async fn finish(instance: &InstanceHandle) -> Result<(), StopReason> {
    if instance.borrow().membership.history.record.standing == Standing::Current {
        return Ok(());
    }
    loop {
        if matches!(instance.borrow().env.phase, Phase::Closing | Phase::Stopped) {
            return Ok(());
        }
        let deadline = instance.borrow().env.leader_wait_deadline();
        let is_synced = readiness::sync_with_ring(instance, deadline).await.is_some();
        if is_synced && has_applied_log(&instance.borrow()) {
            let agreement = check_agreement(&instance.borrow());
            // The operator may now put back a newer directory, which lacks the ring's last entries.
            agreement.inspect_err(|_| end_ring_term(&mut instance.borrow_mut()))?;
            // A consumer may have received changes that are now lost.
            let invalidation = RingEntry::Slot(SlotEntry::Invalidate { before: Timestamp::MAX });
            if announce(instance, invalidation).await.is_ok() {
                break;
            }
        }
        wait::pause(instance).await;
    }
    if instance.borrow().env.phase != Phase::Running {
        return Ok(());
    }
    tracing::warn!("continuing without the lost commits: all replication slots are invalid");
    end_ring_term(&mut instance.borrow_mut());
    instance.borrow_mut().membership.history.record.standing = Standing::Current;
    history::save(instance).await.map_err(StopReason::DiskFailed)
}

/// Makes the ring's leader forget what it has heard from this instance, unless that is the leader.
fn end_ring_term(state: &mut State) {
    let ring = state.replicas.ring.as_ref().filter(|ring| !ring.group.is_leader());
    if let Some((leader, term)) =
        ring.and_then(|ring| Some((ring.group.leader()?, ring.group.term())))
    {
        history::ask_to_resign(state, leader, term);
    }
}

/// Returns whether the local replica has applied all entries of its replica set's earlier terms.
fn has_applied_log(state: &State) -> bool {
    let shard = state.replicas.shard.as_ref().filter(|shard| !shard.is_loading());
    shard.is_some_and(|shard| {
        shard.group.leader().is_some() && shard.applied_term == shard.group.term()
    })
}

fn check_agreement(state: &State) -> Result<(), StopReason> {
    let replicas = state.replicas.ring.as_ref().zip(state.replicas.shard.as_ref());
    match replicas.and_then(|(ring, shard)| missed_change(&ring.state, shard)) {
        Some(change) => Err(StopReason::Unusable(format!(
            "this data directory has gone back in time, and cannot continue without the lost \
             commits, because it has missed {change}; start a newer copy of the directory, or \
             restore a backup into a new cluster"
        ))),
        None => Ok(()),
    }
}

/// Describes a change in `ring` that `shard` lacks and cannot catch up with, if there is one.
fn missed_change(ring: &RingState, shard: &ShardReplica) -> Option<String> {
    let set = shard.group.id();
    let is_assigned = |bucket| ring.buckets.range_of(bucket).is_some_and(|at| at.owner == set);
    let mut buckets = ring.buckets_in_tier_of(set).ids();
    if buckets.any(|bucket| is_assigned(bucket) != shard.ledger.owns(bucket))
        || ring.global_copies.contains(&set) && !shard.ledger.owns(BucketId::GLOBAL)
    {
        return Some("a bucket move".to_owned());
    }
    let mut defined = shard.store.tables().filter_map(|stored| ring.catalog.by_id(stored.id));
    let changed = defined.find(|table| table.version > shard.schema)?;
    Some(format!("a change of table \"{}\"", changed.name))
}
