//! Routes a job's task to the right instance, and serves the [worker](basalt_backup::worker) that
//! runs it there.
//!
//! The grant in a task is a secret. It passes through this module as opaque bytes, and is neither
//! logged nor stored.

use basalt_backup::protocol::{self, Delegation, Order, Place, Request};
use basalt_backup::worker::{Input, Output, TASK_BYTES};
use basalt_base::{DatabaseId, GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_exec::Memory;
use basalt_plugin_abi::network::NetworkRequest;
use basalt_plugin_abi::protocol::Reply;
use basalt_runtime::futures::Task;
use basalt_runtime::memory::MemoryDemand;
use bytes::Bytes;

use crate::context::state::{Caller, InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::outbound;
use crate::services::rpc::client::call_instance;
use crate::services::wait;

/// Runs the task of `delegation` at its place, and returns the encoded outcome. If that place is
/// this instance, `execute` handles the task's requests.
///
/// # Errors
/// The task's error, `40001` if its instance is lost, or one for which the job
/// [runs it itself](basalt_backup::worker::is_declined).
pub async fn run<'a>(
    instance: &InstanceHandle,
    delegation: Delegation,
    execute: &dyn Fn(Request) -> Task<'a, SqlResult<Bytes>>,
) -> SqlResult<Bytes> {
    let Delegation { place, order } = delegation;
    let peer = find_peer(&instance.borrow(), &place);
    if let Some((peer, group)) = peer {
        let deadline = instance.borrow().env.leader_wait_deadline();
        let request = RequestKind::BackupTask(order.clone());
        match call_instance(instance, peer, group, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Payload(outcome)) => return Ok(outcome),
            RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
            RpcOutcome::NotExecuted => {}
            RpcOutcome::Response(_) | RpcOutcome::Unknown => {
                basalt_runtime::sometimes!("backup: the instance that runs a task is lost");
                let message = "lost the instance that was transferring an object";
                return Err(SqlError::new(SqlState::SerializationFailure, message));
            }
        }
    }
    let _memory = reserve_memory(instance).await?;
    let task = outbound::next_number(&mut instance.borrow_mut());
    // The worker keeps a task until it has ended, so every request gets its response.
    let mut input = Input::Start(order);
    loop {
        let response = match step(instance, task, input).await? {
            Output::Request(request) => match Request::decode(request) {
                Ok(request) => execute(request).await,
                Err(error) => Err(error),
            },
            Output::Finished(outcome) => {
                basalt_runtime::sometimes!("backup: an instance has run a task");
                return Ok(outcome);
            }
            Output::Failed(error) => return Err(error),
        };
        input = response.map_or_else(Input::Failure, Input::Response);
    }
}

/// Runs a task that another instance has passed on for a superuser.
pub async fn handle_request(instance: &InstanceHandle, order: Order) -> ResponseKind {
    // The tasks that use a slot, and so need a session, stay on their job's instance.
    let caller = Caller { pid: 0, database: DatabaseId::DEFAULT };
    let request = Request::Delegate(Delegation { place: Place::Coordinator, order }).encode();
    let backups = instance.borrow().backups.clone();
    let outcome = backups.execute(instance, caller, request).await;
    outcome.map_or_else(ResponseKind::Failed, ResponseKind::Payload)
}

/// Returns the instance at `place` and its replica set, or `None` if that is this instance or there
/// is no such instance online.
fn find_peer(state: &State, place: &Place) -> Option<(InstanceId, GroupId)> {
    let Place::Near { address, position } = place else { return None };
    let instances = &state.replicas.ring.as_ref()?.state.instances;
    let online = || instances.values().filter(|member| member.is_online());
    // Instances can all advertise the address of a load balancer.
    let mut addressed =
        online().filter(|member| !address.is_empty() && member.endpoints.pg == *address);
    let peer = match (addressed.next(), addressed.next()) {
        (Some(only), None) => only,
        _ => {
            let groups = state.replicas.bucket_map.groups();
            let group = groups.iter().nth(*position as usize % groups.len().max(1))?;
            let leader = state.replicas.leader_of(*group)?;
            online().find(|member| member.id == leader)?
        }
    };
    (peer.id != state.env.instance_id()).then_some((peer.id, peer.replicaset))
}

/// Reserves the memory of a task, after waiting for other tasks to free theirs if necessary.
///
/// # Errors
/// `53200` unless twice [`TASK_BYTES`] is free, which leaves room for rows.
async fn reserve_memory(instance: &InstanceHandle) -> SqlResult<Memory> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        {
            let state = instance.borrow();
            let usage = state.memory.usage(&state.env, &state.replicas);
            let budget = &state.memory.budgets.instance;
            let available = usage.available(MemoryDemand::Growth);
            let needed = 2 * TASK_BYTES as u64;
            if available >= needed {
                let memory = Memory::new(TASK_BYTES, budget);
                memory.charge(TASK_BYTES);
                return Ok(memory);
            } else if available + (budget.used() as u64) < needed || state.env.now.mono >= deadline
            {
                let message = "the instance has too little free memory";
                return Err(SqlError::new(SqlState::OutOfMemory, message));
            }
        }
        wait::pause(instance).await;
    }
}

/// Passes `input` to the `task` in this instance's worker, and returns the reply.
async fn step(instance: &InstanceHandle, task: u64, input: Input) -> SqlResult<Output> {
    let request = NetworkRequest::BackupTask { task, input: input.encode().into() };
    drop(input);
    let (_, reply) = outbound::start(&mut instance.borrow_mut(), &request);
    drop(request);
    match reply.await {
        Some(Ok(Reply::Bytes(output))) => protocol::decode(output.into()),
        Some(Err(reason)) => Err(SqlError::new(SqlState::IoError, reason)),
        _ => Err(SqlError::new(SqlState::IoError, "the instance's worker does not respond")),
    }
}
