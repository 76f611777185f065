//! `CHECKPOINT`: makes every online replica write a snapshot, so that a restart replays little WAL.

use std::collections::BTreeSet;

use basalt_base::{GroupId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_session::{Interrupt, Notice};

use super::state::ReplicationState;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::broadcast;
use crate::services::wait;

/// Executes `CHECKPOINT`. Returns a warning if some instances did not respond.
///
/// # Errors
/// `58030` if an instance could not write its snapshot, or the error of `interrupt`.
pub async fn execute(instance: &InstanceHandle, interrupt: &Interrupt) -> SqlResult<Vec<Notice>> {
    // An instance that is still writing extends the deadline with keepalives.
    let (peers, deadline) =
        (broadcast::online_peers(instance), instance.borrow().env.leader_wait_deadline());
    let own_index = {
        let state = &mut *instance.borrow_mut();
        state.replication.request_checkpoint(&state.replicas)
    };
    let remote = broadcast::broadcast(instance, &peers, &RequestKind::Checkpoint, deadline);
    let outcomes = wait::unless_interrupted(interrupt, remote).await;
    interrupt.check()?;
    wait_for_snapshot(instance, own_index, interrupt).await?;
    let mut silent = BTreeSet::new();
    for (id, outcome) in outcomes.unwrap_or_default() {
        match outcome {
            RpcOutcome::Response(ResponseKind::Done) => {}
            RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
            _ => silent.extend([id]),
        }
    }
    let names = broadcast::instance_names(instance, &silent).join(", ");
    let warning =
        SqlError::new(SqlState::Warning, format!("no checkpoint was confirmed by {names}"));
    Ok((!silent.is_empty()).then(|| Notice::warning(warning)).into_iter().collect())
}

/// Waits until this instance has a snapshot with every entry that it knows to be committed.
///
/// # Errors
/// As [`execute`].
pub async fn write_locally(instance: &InstanceHandle, interrupt: &Interrupt) -> SqlResult<()> {
    let index = {
        let state = &mut *instance.borrow_mut();
        state.replication.request_checkpoint(&state.replicas)
    };
    wait_for_snapshot(instance, index, interrupt).await
}

async fn wait_for_snapshot(
    instance: &InstanceHandle,
    index: LogIndex,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let group = instance.borrow().replicas.own_group();
    let failures_before = instance.borrow().replication.snapshot_failures(group);
    let is_written = |state: &State| {
        state.replicas.group(group).is_none_or(|member| member.node().snapshot().index >= index)
    };
    while !is_written(&instance.borrow()) {
        interrupt.check()?;
        if instance.borrow().replication.snapshot_failures(group) > failures_before {
            let own = [instance.borrow().env.instance_id()].into();
            let name = broadcast::instance_names(instance, &own).concat();
            let message = format!("checkpoint failed on instance {name}");
            return Err(SqlError::new(SqlState::IoError, message)
                .with_hint("The log of that instance has the reason."));
        }
        wait::pause(instance).await;
    }
    Ok(())
}

impl ReplicationState {
    /// Makes a snapshot of the replica set due, and returns the index that it will cover.
    fn request_checkpoint(&mut self, replicas: &Replicas) -> LogIndex {
        let index = replicas.shard.as_ref().map_or(LogIndex(0), |shard| shard.group.committed());
        self.snapshots.checkpoint_index = index;
        index
    }

    fn snapshot_failures(&self, group: GroupId) -> u32 {
        self.snapshots.failures.get(&group).copied().unwrap_or(0)
    }
}
