//! Repairs a replica whose cold tables have a damaged file.
//!
//! Replicas flush and compact independently, so no other replica has the same file. The damaged one
//! therefore replaces its whole state with a snapshot of the leader's:
//!
//! ```text
//!   hand over leadership ─► pause applying ─► fetch a later snapshot ─► skip the entries up to it
//! ```
//! Its log is intact, so it keeps voting and acknowledging entries, except while it loads the
//! snapshot's rows. If no replica can help, it keeps serving the rows that are readable.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::raft;
use basalt_shard::ShardReplica;
use basalt_storage::snapshot::SnapshotError;

use super::state::snapshot::{SnapshotFetch, StagedSnapshot};
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::persistence::cold::message::ColdRequest;
use crate::persistence::replication::snapshot::install::{fetch, load_installed};
use crate::services::rpc::client::call_instance;
use crate::services::wait;

/// The interval between checks for damaged files, once there has been any.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failed repair.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The interval at which a damaged leader tries to hand over leadership. It limits how often
/// leadership moves if all replicas are damaged.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request, or the wait for the entries up to the snapshot, may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Hands over leadership or starts a repair if this replica has a damaged file.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let (now, checks) = (state.env.now.mono, &mut state.replication.cold_checks);
    if state.cold.is_repairing() || now < checks.repair_not_before {
        return;
    }
    checks.repair_not_before = now + CHECK_INTERVAL;
    if !checks.is_damage_confirmed || !state.cold.has_damaged_files(&state.replicas) {
        return;
    }
    let Some(shard) = &mut state.replicas.shard else { return };
    if shard.group.is_leader() && now >= checks.handover_not_before {
        // Choose at random, because the best candidate may be damaged too.
        let candidates: Vec<InstanceId> = shard.group.transfer_candidates().map(|p| p.id).collect();
        if let Some(successor) = state.env.rng.choose(&candidates) {
            tracing::warn!("a cold table has a damaged file: transferring leadership");
            checks.handover_not_before = now + HANDOVER_INTERVAL;
            shard.group.transfer_leader(*successor);
        }
    } else if let (Some(leader), Some(_)) = (shard.group.leader(), shard.follower_position()) {
        // Do not wait until a former leader has applied its speculated entries, because applying
        // them may require the damaged file.
        state.cold.begin_repair();
        shard.is_apply_paused = true;
        state.env.spawner.spawn(run(instance.clone(), shard.group.id(), leader));
    }
}

async fn run(instance: InstanceHandle, group: GroupId, leader: InstanceId) {
    tracing::warn!("a cold table has a damaged file: fetching the leader's snapshot");
    let result = repair(&instance, group, leader).await;
    let state = &mut *instance.borrow_mut();
    state.cold.end_repair(result.is_ok());
    match result {
        Ok(()) => {
            basalt_runtime::sometimes!("cold: a replica is repaired");
            tracing::info!("replaced the damaged files");
        }
        Err(error) => {
            tracing::warn!(%error, "could not replace the damaged files");
            state.replication.cold_checks.repair_not_before = state.env.now.mono + RETRY_DELAY;
        }
    }
    state.cold.update_throttle(&state.env, &mut state.replicas);
}

async fn repair(
    instance: &InstanceHandle,
    group: GroupId,
    leader: InstanceId,
) -> Result<(), SnapshotError> {
    let index = find_snapshot(instance, group, leader).await?;
    let address = {
        let state = &mut *instance.borrow_mut();
        let is_free = !state.replication.snapshots.fetching.contains_key(&group);
        let found = state
            .rpc
            .address_of(&state.replicas, leader)
            .zip(state.replicas.group(group).map(|member| member.term()));
        let (address, term) = found
            .filter(|_| is_free && may_skip_to(&state.replicas, index))
            .ok_or_else(superseded)?;
        let begun = SnapshotFetch::new(term, index, address.clone(), state.env.now.mono);
        state.replication.snapshots.fetching.insert(group, begun);
        address
    };
    let result = match fetch(instance, group, index, &address).await {
        Ok(staged) => {
            let deadline = instance.borrow().env.now.mono + STEP_TIMEOUT;
            let is_behind = |state: &State| {
                state.replicas.shard.as_ref().is_some_and(|s| s.last_queued() < index)
            };
            while is_behind(&instance.borrow()) && instance.borrow().env.now.mono < deadline {
                wait::pause(instance).await;
            }
            instance.borrow_mut().install_repair(index, staged)
        }
        Err(error) => Err(error),
    };
    load_installed(instance, group).await;
    // A leader that has offered a snapshot in the meantime offers it again.
    let snapshots = &mut instance.borrow_mut().replication.snapshots;
    snapshots.fetching.remove(&group);
    snapshots.needs_cleanup.insert(group);
    result
}

/// Waits until `leader` has a snapshot that is later than this replica's state, and returns its
/// index.
async fn find_snapshot(
    instance: &InstanceHandle,
    group: GroupId,
    leader: InstanceId,
) -> Result<LogIndex, SnapshotError> {
    // Give up eventually, because the leader's snapshots may be failing.
    let give_up_at = instance.borrow().env.leader_wait_deadline();
    while instance.borrow().env.now.mono < give_up_at {
        let position =
            instance.borrow().replicas.shard.as_ref().and_then(ShardReplica::follower_position);
        let after = position.ok_or_else(superseded)?;
        let request = RequestKind::Cold(ColdRequest::FindSnapshot { after });
        let deadline = instance.borrow().env.now.mono + STEP_TIMEOUT;
        match call_instance(instance, leader, group, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Applied { index }) => return Ok(index),
            RpcOutcome::Response(ResponseKind::Done) => {
                wait::pause_for(instance, CHECK_INTERVAL).await
            }
            _ => break,
        }
    }
    Err(SnapshotError::Corrupt("the leader has no snapshot to offer".into()))
}

fn superseded() -> SnapshotError {
    SnapshotError::Corrupt("it no longer follows this replica's state".into())
}

fn may_skip_to(replicas: &Replicas, index: LogIndex) -> bool {
    replicas.shard.as_ref().is_some_and(|shard| shard.may_skip_to(index))
}

impl State {
    fn install_repair(
        &mut self,
        index: LogIndex,
        staged: StagedSnapshot,
    ) -> Result<(), SnapshotError> {
        let may_skip = may_skip_to(&self.replicas, index);
        let (Some(shard), StagedSnapshot::Shard(fetched)) = (&mut self.replicas.shard, staged)
        else {
            return Err(superseded());
        };
        let (unloaded, position) = *fetched;
        if !may_skip || shard.last_queued() < index {
            return Err(superseded());
        }
        shard.skip_to(index, position);
        self.replication.snapshots.installed = Some(unloaded);
        let (group, term) = (shard.group.id(), shard.applied_term);
        let membership = shard.group.membership().clone();
        self.transactions.close_all();
        self.replication.register_snapshot(
            &mut self.env,
            &mut self.replicas,
            group,
            raft::SnapshotMeta { index, term, membership },
        );
        Ok(())
    }
}
