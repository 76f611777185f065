//! The receiving side of the requests about plugins.

use std::time::Duration;

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState};
use basalt_plugin_abi::protocol::{Input, Output, Route};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;

use crate::admission::{self, Lookup};
use crate::manager::PluginManager;
use crate::message::{PluginRequest, PluginResponse, Proposal, RpcRequest};
use crate::state::{Service, placed};
use crate::{modules, procedure, remote_call, rpc, supervisor};

/// The interval at which a request checks whether the services are ready.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The time after which a request that has not been fulfilled is returned for a retry.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// Executes `request`.
pub async fn handle(
    manager: &PluginManager,
    request: PluginRequest,
    interrupt: &Interrupt,
) -> PluginResponse {
    let result = match request {
        PluginRequest::Call(request) => {
            let served = remote_call::serve(manager, request, interrupt).await;
            return served.unwrap_or_else(PluginResponse::Failed);
        }
        PluginRequest::Rpc(request) => {
            return serve(manager, request).await.unwrap_or_else(PluginResponse::Failed);
        }
        PluginRequest::Prepare(proposal) => prepare(manager, proposal).await,
        PluginRequest::Settle { plugin, index } => {
            poll(manager, index, || Ok(supervisor::is_settled(manager, &plugin))).await
        }
    };
    match result {
        Ok(true) => PluginResponse::Done,
        Ok(false) => PluginResponse::NotReady,
        Err(error) => PluginResponse::Failed(error),
    }
}

/// Waits until the ring has been applied up to `index`. Returns the deadline of the round, or
/// `None` if that has passed.
async fn catch_up(manager: &PluginManager, index: LogIndex) -> Option<Mono> {
    let deadline = manager.engine.now() + ROUND_TIMEOUT;
    manager.engine.wait_ring_applied(index, deadline).await.then_some(deadline)
}

/// Catches up with the ring and supervises the services until `is_done`. Returns `false` if that
/// takes more than one round.
async fn poll(
    manager: &PluginManager,
    index: LogIndex,
    is_done: impl Fn() -> SqlResult<bool>,
) -> SqlResult<bool> {
    let Some(deadline) = catch_up(manager, index).await else { return Ok(false) };
    while manager.engine.now() < deadline {
        supervisor::advance(manager);
        if is_done()? {
            return Ok(true);
        }
        manager.pause_for(POLL_INTERVAL).await;
    }
    Ok(false)
}

/// Loads the version of `proposal`, and starts the services that it adds to this instance.
async fn prepare(manager: &PluginManager, proposal: Proposal) -> SqlResult<bool> {
    let Proposal { plugin, version, def, transaction, index, .. } = &proposal;
    if catch_up(manager, *index).await.is_none() || manager.state.is_closing.get() {
        return Ok(false);
    }
    {
        let drafts = &manager.engine.ring()?.drafts;
        let slots = &mut *manager.state.slots.borrow_mut();
        let slot = slots.entry(plugin.clone()).or_default();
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
    modules::load(manager, plugin, version, installed).await?;
    if def.enabled.as_ref() != Some(version) || proposal.holds_calls {
        return Ok(true);
    }
    poll(manager, *index, || have_started(manager, &proposal)).await
}

/// Returns whether all services that `proposal` places on this instance are running.
///
/// # Errors
/// The error of one that could not start, or a mismatch of their procedures.
fn have_started(manager: &PluginManager, proposal: &Proposal) -> SqlResult<bool> {
    let Proposal { plugin, def, .. } = proposal;
    let slots = manager.state.slots.borrow();
    let Some(slot) = slots.get(plugin) else { return Ok(false) };
    let mut services: Vec<&Service> = Vec::new();
    for placed in placed(def, &manager.state.tier) {
        match (slot.service(placed).filter(|service| service.is_serving()), slot.failure(placed)) {
            (Some(service), _) => services.push(service),
            (None, Some(failure)) => return Err(failure.error.clone()),
            (None, None) => return Ok(false),
        }
    }
    let catalog = manager.engine.ring()?.catalog.in_database(def.database);
    procedure::check_declarations(&catalog, def, &services).map(|()| true)
}

/// Runs an RPC handler of the sender's version if that is running, and otherwise of the enabled
/// one. The two differ only during an upgrade.
async fn serve(manager: &PluginManager, request: RpcRequest) -> SqlResult<PluginResponse> {
    let RpcRequest { plugin, version, service: name, path, id, body } = request;
    let is_route =
        |route: &Route| matches!(route, Route::Rpc { path: known } if *known == path).then_some(());
    let find = |service: &Service| service.find_route(is_route).filter(|_| service.name == name);
    let lookup = || -> Lookup<()> {
        let is_enabled =
            manager.def(&plugin).is_some_and(|def| def.enabled.as_ref() == Some(&version));
        let slots = manager.state.slots.borrow();
        let exact = slots.get(&plugin).filter(|_| !is_enabled).and_then(|slot| {
            let mut running =
                slot.services.iter().filter(|s| s.is_serving() && s.module.version == version);
            running.find_map(|service| Some(slot.admit(service, find(service)?.0, ())))
        });
        exact.unwrap_or_else(|| manager.find_handler(&plugin, find))
    };
    let Some((call, ())) = admission::admit(manager, lookup).await? else {
        let message = format!(
            "service \"{name}\" of plugin \"{plugin}\" has no RPC route \"{path}\" on this instance"
        );
        return Err(SqlError::new(SqlState::UndefinedFunction, message));
    };
    match call.run(manager, Input::Rpc { request_id: id.into_bytes(), body: body.into() }).await? {
        Output::Bytes(body) => {
            rpc::check_size(&body).map(|()| PluginResponse::Payload(body.into()))
        }
        _ => Err(SqlError::internal("the RPC handler returned no response")),
    }
}
