//! The receiving side of the requests about plugins.

use std::time::Duration;

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState};
use basalt_plugin_abi::protocol::{Input, Output, Route};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;

use super::admission::{self, Lookup, plugin_defs};
use super::{modules, procedure, remote_call, rpc, supervisor};
use crate::errors::starting;
use crate::message::ResponseKind;
use crate::message::plugin::{PluginRequest, Proposal, RpcRequest};
use crate::readiness;
use crate::state::plugin::{Service, placed};
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The interval at which a request checks whether the services are ready.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The time after which a request that has not been fulfilled is returned for a retry.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// Executes `request`. The response `NotLeader` means that the sender should repeat it.
pub async fn handle(
    instance: &InstanceHandle,
    request: PluginRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let result = match request {
        PluginRequest::Call(request) => {
            let served = remote_call::serve(instance, request, interrupt).await;
            return served.unwrap_or_else(ResponseKind::Failed);
        }
        PluginRequest::Rpc(request) => {
            return serve(instance, request).await.unwrap_or_else(ResponseKind::Failed);
        }
        PluginRequest::Prepare(proposal) => prepare(instance, proposal).await,
        PluginRequest::Settle { plugin, index } => {
            poll(instance, index, |state| Ok(supervisor::is_settled(state, &plugin))).await
        }
    };
    match result {
        Ok(true) => ResponseKind::Done,
        Ok(false) => ResponseKind::NotLeader(None),
        Err(error) => ResponseKind::Failed(error),
    }
}

/// Waits until the ring has been applied up to `index`. Returns the deadline of the round, or `None`
/// if that has passed.
async fn catch_up(instance: &InstanceHandle, index: LogIndex) -> Option<Mono> {
    let deadline = instance.borrow().env.now.mono + ROUND_TIMEOUT;
    readiness::wait_ring_applied(instance, index, deadline).await.then_some(deadline)
}

/// Catches up with the ring and supervises the services until `is_done`. Returns `false` if that
/// takes more than one round.
async fn poll(
    instance: &InstanceHandle,
    index: LogIndex,
    is_done: impl Fn(&State) -> SqlResult<bool>,
) -> SqlResult<bool> {
    let Some(deadline) = catch_up(instance, index).await else { return Ok(false) };
    while instance.borrow().env.now.mono < deadline {
        supervisor::advance(instance);
        if is_done(&instance.borrow())? {
            return Ok(true);
        }
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    Ok(false)
}

/// Loads the version of `proposal`, and starts the services that it adds to this instance.
async fn prepare(instance: &InstanceHandle, proposal: Proposal) -> SqlResult<bool> {
    let Proposal { plugin, version, def, transaction, index, .. } = &proposal;
    if catch_up(instance, *index).await.is_none() || instance.borrow().plugins.is_closing {
        return Ok(false);
    }
    {
        let state = &mut *instance.borrow_mut();
        let drafts = &state.replicas.ring.as_ref().ok_or_else(starting)?.state.drafts;
        let slot = state.plugins.slots.entry(plugin.clone()).or_default();
        let is_open = |proposal: &Proposal| drafts.open.contains_key(&proposal.transaction);
        match slot.proposal.as_ref().filter(|known| is_open(known)) {
            _ if !is_open(&proposal) => return Err(transaction_lost()),
            Some(known) if known.transaction == *transaction => {}
            Some(_) => {
                let message = format!("plugin \"{plugin}\" is being changed concurrently");
                return Err(SqlError::new(SqlState::SerializationFailure, message));
            }
            None => {
                slot.proposal = Some(proposal.clone());
                slot.failures.clear();
            }
        }
    }
    let installed =
        def.versions.get(version).ok_or_else(|| SqlError::internal("unknown plugin version"))?;
    modules::load(instance, plugin, version, installed).await?;
    if def.enabled.as_ref() != Some(version) || proposal.holds_calls {
        return Ok(true);
    }
    poll(instance, *index, |state| have_started(state, &proposal)).await
}

/// Returns whether all services that `proposal` places on this instance are running.
///
/// # Errors
/// The error of one that could not start, or a mismatch of their procedures.
fn have_started(state: &State, proposal: &Proposal) -> SqlResult<bool> {
    let Proposal { plugin, def, .. } = proposal;
    let (Some(ring), Some(slot)) = (&state.replicas.ring, state.plugins.slots.get(plugin)) else {
        return Ok(false);
    };
    let mut services: Vec<&Service> = Vec::new();
    for placed in placed(def, &state.env.config.tier) {
        match (slot.service(placed).filter(|service| service.is_serving()), slot.failure(placed)) {
            (Some(service), _) => services.push(service),
            (None, Some(failure)) => return Err(failure.error.clone()),
            (None, None) => return Ok(false),
        }
    }
    procedure::check_declarations(&ring.in_database(def.database).catalog, def, &services)
        .map(|()| true)
}

/// Runs an RPC handler of the sender's version if that is running, and otherwise of the enabled
/// one. The two differ only during an upgrade.
async fn serve(instance: &InstanceHandle, request: RpcRequest) -> SqlResult<ResponseKind> {
    let RpcRequest { plugin, version, service: name, path, id, body } = request;
    let is_route =
        |route: &Route| matches!(route, Route::Rpc { path: known } if *known == path).then_some(());
    let find = |service: &Service| service.find_route(is_route).filter(|_| service.name == name);
    let lookup = |state: &State| -> Lookup<()> {
        let is_enabled = plugin_defs(&state.replicas)
            .get(&plugin)
            .is_some_and(|def| def.enabled.as_ref() == Some(&version));
        let exact = state.plugins.slots.get(&plugin).filter(|_| !is_enabled).and_then(|slot| {
            let mut running =
                slot.services.iter().filter(|s| s.is_serving() && s.module.version == version);
            running.find_map(|service| Some(slot.admit(service, find(service)?.0, ())))
        });
        exact.unwrap_or_else(|| {
            state.plugins.find_handler(&state.env, &state.replicas, &plugin, find)
        })
    };
    let Some((call, ())) = admission::admit(instance, lookup).await? else {
        let message = format!(
            "service \"{name}\" of plugin \"{plugin}\" has no RPC route \"{path}\" on this instance"
        );
        return Err(SqlError::new(SqlState::UndefinedFunction, message));
    };
    match call.run(instance, Input::Rpc { request_id: id.into_bytes(), body: body.into() }).await? {
        Output::Bytes(body) => rpc::check_size(&body).map(|()| ResponseKind::Payload(body.into())),
        _ => Err(SqlError::internal("the RPC handler returned no response")),
    }
}
