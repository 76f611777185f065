//! The operator's commands that tune a running cluster: `basalt set-weight` and `basalt promote`.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_cluster::RingEntry;

use super::shutdown::apply_in_ring;
use crate::feed::slots::{sync_with_ring, with_ring};
use crate::message::{RequestKind, ResponseKind};
use crate::rpc::client;
use crate::state::InstanceHandle;
use crate::transport::pending_requests::RpcOutcome;
use crate::wait;

/// The interval at which a leadership transfer is requested again. It exceeds an election timeout,
/// so that a transfer in progress can end.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);

fn unknown_name(kind: &str, name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("no {kind} has the name \"{name}\""))
        .with_hint("Run `basalt status` to list the names.")
}

/// Gives the replica set `name` the `weight`, and returns the reply for the operator.
pub async fn set_weight(instance: &InstanceHandle, name: &str, weight: u32) -> SqlResult<String> {
    sync_with_ring(instance).await?;
    let found = with_ring(instance, |ring| {
        ring.replicaset_by_name(name).map(|set| (set.id, set.is_leaving()))
    })?;
    let (id, was_leaving) = found.ok_or_else(|| unknown_name("replica set", name))?;
    apply_in_ring(instance, RingEntry::SetReplicasetWeight { id, weight }).await?;
    let canceled = if was_leaving { ", and is no longer being drained" } else { "" };
    Ok(format!("replica set {name} has the weight {weight}{canceled}"))
}

/// Makes the instance `name` the leader of its replica set, and returns the reply for the operator.
pub async fn promote(instance: &InstanceHandle, name: &str) -> SqlResult<String> {
    sync_with_ring(instance).await?;
    let found = with_ring(instance, |ring| {
        let mut members = ring.instances.values().filter(|member| member.is_member());
        let member = members.find(|member| member.name == name)?;
        Some((member.id, member.replicaset, member.is_online()))
    })?;
    let (to, group, is_online) = found.ok_or_else(|| unknown_name("instance", name))?;
    let refuse = |problem: &str| {
        SqlError::new(SqlState::ObjectNotInPrerequisiteState, format!("instance {name} {problem}"))
    };
    if !is_online {
        return Err(refuse("is not online"));
    }
    // Such a leader would refuse new rows until the governor replaces it.
    let shortage = match check_room(instance, to, group).await {
        Err(SqlState::DiskFull) => Some(("has a full disk", "Add disk space")),
        Err(SqlState::OutOfMemory) => Some(("is out of memory", "Raise its --memory")),
        _ => None,
    };
    if let Some((problem, remedy)) = shortage {
        return Err(refuse(problem).with_hint(format!("{remedy}, or delete rows first.")));
    }
    let deadline = instance.borrow().env.leader_wait_deadline();
    while instance.borrow().replicas.leader_of(group) != Some(to) {
        if instance.borrow().env.now.mono >= deadline {
            return Err(refuse("has not become the leader").with_hint(
                "Retry once it has caught up, and the leader has no schema change or large write.",
            ));
        }
        let request = RequestKind::TransferLeadership { group, to };
        client::call_leader(instance, group, request, deadline).await;
        wait::pause_for(instance, TRANSFER_INTERVAL).await;
    }
    Ok(format!("instance {name} leads its replica set"))
}

/// Asks the member `id` of `group` whether it has room for new rows. Fails with the SQLSTATE with
/// which it would refuse them, and succeeds if it does not respond.
async fn check_room(
    instance: &InstanceHandle,
    id: InstanceId,
    group: GroupId,
) -> Result<(), SqlState> {
    let (own_id, handler) = (instance.borrow().env.instance_id(), instance.borrow().handler);
    let (request, deadline) =
        (RequestKind::CheckRoom, instance.borrow().env.now.mono + TRANSFER_INTERVAL);
    let outcome = if id == own_id {
        RpcOutcome::Response(handler(instance, request).await)
    } else {
        client::call_instance(instance, id, group, request, deadline).await
    };
    let RpcOutcome::Response(ResponseKind::Failed(error)) = outcome else { return Ok(()) };
    Err(error.state)
}
