//! The initial assignment of a tier's buckets.
//!
//! The ring chooses one replica set per tier, its *founder*. That replica set's log is
//! authoritative for its buckets as any other's is, so its leader repeats the decision there. Until
//! then, requests for the buckets are retried as they are during a handover.

use basalt_base::TierBuckets;
use basalt_shard::txn::ledger::BucketChange;

use super::handover::apply_bucket_change;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;

/// Makes this replica set the owner of its tier's buckets if the ring has assigned them to it. Runs
/// as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(tier) = buckets_to_found(&state.env, &state.replicas) else { return };
    let Ok(term) = state.replicas.leading_term() else { return };
    let Some(migration) = state.replicas.migration_in(term).ok().filter(|own| !own.is_busy) else {
        return;
    };
    migration.is_busy = true;
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        basalt_runtime::sometimes!("buckets: a tier is founded");
        // After a failure, the next leader or the next round of housekeeping tries again.
        let _ = apply_bucket_change(&instance, term, BucketChange::Found(tier)).await;
        let state = &mut *instance.borrow_mut();
        let now = state.env.now.mono;
        if let Ok(migration) = state.replicas.migration_in(term) {
            migration.end_task(now);
        }
    });
}

fn buckets_to_found(env: &Env, replicas: &Replicas) -> Option<TierBuckets> {
    let shard = replicas.shard.as_ref().filter(|shard| !shard.ledger.is_founder())?;
    let tier = replicas.ring.as_ref()?.state.tier_of(shard.group.id())?;
    let is_chosen = tier.founder == Some(shard.group.id())
        || tier.founder.is_some() && basalt_runtime::canary!(EverySetFoundsTier);
    (is_chosen && replicas.knows_all_handovers(env)).then_some(tier.buckets)
}
