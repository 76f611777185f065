//! The operator's commands that tune a running cluster: `basalt set-weight`, `promote` and `move`.

use std::ops::RangeInclusive;
use std::time::Duration;

use basalt_base::{BucketId, GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_cluster::bucket_moves::{BucketMove, MoveReason};
use basalt_cluster::homes::{Home, REPLICASETS_SETTING};
use basalt_cluster::{RingEntry, RingState};
use basalt_runtime::Wall;

use super::message::MoveSubject;
use super::shutdown::apply_in_ring;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait;
use crate::topology::feed::slots::{sync_with_ring, with_ring};

/// The interval at which a leadership transfer is requested again. It exceeds an election timeout,
/// so that a transfer in progress can end.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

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

/// Pins `subject` to the replica set `to`, or unpins it for `None`, and returns the reply for the
/// operator. Waits for the buckets to arrive, for at most the leader wait timeout.
pub async fn move_buckets(
    instance: &InstanceHandle,
    subject: &MoveSubject,
    to: Option<&str>,
) -> SqlResult<String> {
    sync_with_ring(instance).await?;
    let (first, last) = with_ring(instance, |ring| buckets_of(ring, subject))??;
    let name = with_ring(instance, |ring| ring.describe_buckets(first, last))?;
    let Some(to) = to else {
        let pin = with_ring(instance, |ring| ring.pin_among(first, last).copied())?;
        let pin = pin.ok_or_else(|| not_possible(format!("{name} is not pinned")))?;
        apply_in_ring(instance, RingEntry::UnpinBuckets { first: pin.first, at: pin.at }).await?;
        return Ok(format!("{name} is no longer pinned"));
    };
    let now = instance.borrow().env.now.wall;
    let planned = with_ring(instance, |ring| plan_move(ring, first..=last, to, now))??;
    let leader =
        instance.borrow().replicas.leader_of(planned.to).filter(|_| planned.from != planned.to);
    if let Some(leader) = leader
        && let Err(state @ (SqlState::DiskFull | SqlState::OutOfMemory)) =
            check_room(instance, leader, planned.to).await
    {
        return Err(SqlError::new(state, format!("replica set {to} has no room for more rows")));
    }
    apply_in_ring(instance, RingEntry::PinBuckets(vec![planned])).await?;
    let deadline = instance.borrow().env.leader_wait_deadline();
    while !with_ring(instance, |ring| ring.has_arrived(&planned))? {
        if instance.borrow().env.now.mono >= deadline {
            return Ok(format!("{name} is pinned to replica set {to}, and is still moving there"));
        }
        wait::pause_for(instance, ARRIVAL_POLL_INTERVAL).await;
    }
    Ok(format!("{name} is on replica set {to}, and is pinned there"))
}

fn not_possible(message: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// Returns the first and the last bucket of `subject`. Fails unless they can be placed by
/// themselves.
fn buckets_of(ring: &RingState, subject: &MoveSubject) -> SqlResult<(BucketId, BucketId)> {
    let homes = ring.homes();
    match subject {
        MoveSubject::Bucket(bucket) => {
            if ring.buckets.range_of(*bucket).is_none() {
                let message = format!("bucket {} does not exist", bucket.0);
                return Err(SqlError::new(SqlState::UndefinedObject, message));
            }
            let Some(home) = homes.values().find(|home| home.buckets.contains(*bucket)) else {
                return Ok((*bucket, *bucket));
            };
            let home = ring.describe_buckets(home.buckets.first(), home.buckets.last());
            Err(not_possible(format!("bucket {} is a part of {home}", bucket.0))
                .with_hint("Move the whole home with --database."))
        }
        MoveSubject::Home(name) => {
            let home = homes.get(&ring.catalog.databases.require(name)?.id);
            let home = home
                .ok_or_else(|| not_possible(format!("database {name} has no table in its home")))?;
            Ok((home.buckets.first(), home.buckets.last()))
        }
    }
}

/// Returns the operator's move of `buckets` to the replica set `name`, which is decided `at` that
/// time. Fails if the governor would not carry it out.
fn plan_move(
    ring: &RingState,
    buckets: RangeInclusive<BucketId>,
    name: &str,
    at: Wall,
) -> SqlResult<BucketMove> {
    let (first, last) = buckets.into_inner();
    let to = ring.replicaset_by_name(name).ok_or_else(|| unknown_name("replica set", name))?.id;
    if !ring.may_rebalance(to) {
        return Err(not_possible("rebalancing is paused".to_owned())
            .with_hint("Run ALTER SYSTEM RESET governor_move_buckets."));
    }
    let is_fixed = |home: &Home| home.replica_sets.is_some() && home.buckets.contains(first);
    if ring.homes().values().any(is_fixed) {
        let message = format!("the setting {REPLICASETS_SETTING} places this home");
        return Err(not_possible(message).with_hint("Reset it with ALTER DATABASE."));
    }
    let from = ring.buckets.range_of(first).map_or(to, |range| range.owner);
    Ok(BucketMove { first, last, from, to, reason: MoveReason::Operator, at, is_pinned: true })
}
