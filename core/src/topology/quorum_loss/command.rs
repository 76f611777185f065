//! The coordinator of a recovery, on the instance that the operator has contacted.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_cluster::RingEntry;
use basalt_cluster::slots::SlotEntry;
use basalt_cluster::topology::InstanceState::Expelled;
use basalt_runtime::{Lane, PeerAddr};

use super::plan::{GroupRecovery, RecoveryPlan, Survey};
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::starting;
use crate::foundations::message::{Body, RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait;
use crate::topology::membership::shutdown::apply_in_ring;

/// The time after which an instance that has not responded counts as lost. It exceeds any lease.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles an operator's request to plan a recovery or, if `plan_id` is given, to apply that plan.
/// Sends the outcome to `from` under the request ID `request`.
pub async fn recover(
    instance: InstanceHandle,
    from: PeerAddr,
    request: u64,
    plan_id: Option<String>,
) {
    let outcome = run(&instance, plan_id, &[]).await;
    instance.borrow_mut().send(from, Lane::Fast, Body::CommandReply { request, outcome });
}

/// Plans or applies a recovery as [`recover`] does, and returns the reply for the operator. The
/// plan gives up the replica sets with the names in `give_up`.
pub async fn run(
    instance: &InstanceHandle,
    plan_id: Option<String>,
    give_up: &[String],
) -> SqlResult<String> {
    let was_busy = std::mem::replace(&mut instance.borrow_mut().quorum_loss.is_recovering, true);
    let outcome = match was_busy {
        true => Err(SqlError::new(SqlState::ObjectInUse, "another recovery is in progress")),
        false => plan_or_apply(instance, plan_id, give_up).await,
    };
    instance.borrow_mut().quorum_loss.is_recovering &= was_busy;
    outcome
}

async fn plan_or_apply(
    instance: &InstanceHandle,
    plan_id: Option<String>,
    give_up: &[String],
) -> SqlResult<String> {
    instance.borrow_mut().quorum_loss.pending_plan = None;
    let survey = survey(instance).await?;
    let ring = instance.borrow().replicas.ring.as_ref().ok_or_else(starting)?.state.clone();
    let plan = RecoveryPlan::new(&ring, &survey, give_up)?;
    let (id, description) = (plan.id(), plan.describe(&ring));
    let Some(confirmed) = plan_id else {
        instance.borrow_mut().quorum_loss.pending_plan = Some(id.clone());
        return Ok(format!(
            "{description}\nMake sure that the expelled instances are stopped, not merely cut off. \
             Then repeat this\ncommand with --apply {id}"
        ));
    };
    if confirmed != id {
        let message = format!("plan {confirmed} does not match the state of the cluster");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Run the command without --apply to get a new plan."));
    }
    apply(instance, &plan).await?;
    Ok(format!("applied plan {id}; start new instances to restore the replication factor"))
}

/// Collects the facts of every instance that responds in time.
///
/// # Errors
/// `57P03` if an instance is still starting, because it must not be counted as lost.
async fn survey(instance: &InstanceHandle) -> SqlResult<Survey> {
    let ids: Vec<InstanceId> = {
        let state = instance.borrow();
        let known = state.replicas.ring.as_ref().ok_or_else(starting)?.state.instances.values();
        known.filter(|known| known.current.state != Expelled).map(|known| known.id).collect()
    };
    let ask = |id: &InstanceId| call(instance, *id, RequestKind::RecoveryFacts);
    let mut survey = Survey::new();
    for (id, response) in ids.iter().zip(wait::join(ids.iter().map(ask)).await) {
        match response {
            // Another instance may have taken over the address.
            Some(ResponseKind::RecoveryFacts(from, facts)) if from == *id => {
                survey.insert(from, *facts);
            }
            Some(ResponseKind::Failed(error)) => return Err(error),
            _ => {}
        }
    }
    Ok(survey)
}

/// Executes `plan`. The lost instances are expelled before any replica set resumes, so that they
/// stop if they return.
async fn apply(instance: &InstanceHandle, plan: &RecoveryPlan) -> SqlResult<()> {
    let is_ring = |one: &&GroupRecovery| one.request.group == GroupId::RING;
    if let Some(ring) = plan.groups.iter().find(is_ring) {
        force(instance, ring).await?;
    }
    let at = instance.borrow().env.now.wall;
    for entry in plan.give_up.entries(at) {
        apply_in_ring(instance, entry).await?;
    }
    for id in plan.lost.iter().copied() {
        let (at, is_expelled) = {
            let state = instance.borrow();
            let known = state.replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(&id));
            (state.env.now.wall, known.is_none_or(|known| known.current.state == Expelled))
        };
        if !is_expelled {
            let (current, target, reason) = (Some(Expelled), Some(Expelled), "recovery".into());
            let entry = RingEntry::SetInstanceState { id, current, target, reason, at };
            apply_in_ring(instance, entry).await?;
        }
    }
    // A subscriber may have received changes that are now lost.
    apply_in_ring(instance, RingEntry::Slot(SlotEntry::Invalidate { before: Timestamp::MAX }))
        .await?;
    if !plan.commits.is_empty() {
        let commits = plan.commits.iter().copied().collect();
        apply_in_ring(instance, RingEntry::RecoverCommits(commits)).await?;
    }
    let index = instance.borrow().replicas.ring.as_ref().ok_or_else(starting)?.applied;
    for set in plan.groups.iter().filter(|one| !is_ring(one)) {
        // The survivor must know the recovered commits before it could presume an abort.
        if !plan.commits.is_empty() {
            confirm(instance, set.survivor, RequestKind::WaitRingApplied { index }).await?;
        }
        force(instance, set).await?;
    }
    Ok(())
}

async fn force(instance: &InstanceHandle, recovery: &GroupRecovery) -> SqlResult<()> {
    confirm(instance, recovery.survivor, RequestKind::ForceGroup(recovery.request.clone())).await
}

/// Sends `request` to `survivor`, and fails unless it is carried out.
async fn confirm(
    instance: &InstanceHandle,
    survivor: InstanceId,
    request: RequestKind,
) -> SqlResult<()> {
    match call(instance, survivor, request).await {
        Some(ResponseKind::Done) => Ok(()),
        Some(ResponseKind::Failed(error)) => Err(error),
        _ => Err(SqlError::new(SqlState::CannotConnectNow, "a survivor stopped responding")
            .with_hint("Run the command without --apply to plan the rest of the recovery.")),
    }
}

/// Sends `request` to the instance `to`, and returns its response if it arrives in time. Keeps
/// trying while the link is down, because a link may recover.
async fn call(
    instance: &InstanceHandle,
    to: InstanceId,
    request: RequestKind,
) -> Option<ResponseKind> {
    let (own, handler, deadline) = {
        let state = instance.borrow();
        (state.env.instance_id(), state.handler, state.env.now.mono + RESPONSE_TIMEOUT)
    };
    if to == own {
        return Some(handler(instance, request).await);
    }
    while instance.borrow().env.now.mono < deadline {
        match client::call_instance(instance, to, GroupId::RING, request.clone(), deadline).await {
            RpcOutcome::Response(response) => return Some(response),
            _ => wait::pause(instance).await,
        }
    }
    None
}
