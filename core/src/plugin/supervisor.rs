//! The loop that makes an instance's services match the catalog.
//!
//! [`next_step`] compares one plugin's services with its definition and decides what to do. One task
//! per plugin executes the steps, so that its lifecycle callbacks run one at a time. An instance
//! that restarts, joins or has missed a change needs nothing else.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::{PluginDef, ServiceConfig};
use basalt_cluster::ring_entry::RingEntry;
use basalt_plugin_abi::protocol::Callback;
use basalt_runtime::Mono;

use super::admission::plugin_defs;
use super::{invoke, modules, network};
use crate::message::RequestKind;
use crate::rpc::client;
use crate::state::plugin::{
    Leaders, Placed, Service, ServicePhase, Slot, StartFailure, config_json, placed,
};
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The time after which a lifecycle callback is canceled, and for which a stopping service may
/// finish its calls.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(30);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before another attempt to start a service, or to report its health.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which a stopping service is checked for calls in progress.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One action on a plugin's services.
enum Step {
    /// Starts the service `name` of the version that `def` enables.
    Start {
        def: Arc<PluginDef>,
        name: String,
    },
    Stop(Rc<Service>),
    Configure(Rc<Service>, ServiceConfig),
    /// Starts the jobs of a staged service.
    Activate(Rc<Service>),
    ReportLeaders(Rc<Service>),
    CheckHealth(Rc<Service>),
}

/// Starts the pending steps of all plugins, as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let names: BTreeSet<String> = {
        let state = instance.borrow();
        let enabled = plugin_defs(&state.replicas).iter().filter(|(_, def)| def.enabled.is_some());
        enabled.map(|(name, _)| name).chain(state.plugins.slots.keys()).cloned().collect()
    };
    for plugin in names {
        let state = &mut *instance.borrow_mut();
        forget_obsolete(state, &plugin);
        report_failures(instance, state, &plugin);
        let has_work = next_step(state, &plugin).is_some();
        let is_enabled = committed(state, &plugin).is_some_and(|def| def.enabled.is_some());
        let slot = state.plugins.slots.entry(plugin.clone()).or_default();
        if has_work && !std::mem::replace(&mut slot.is_busy, true) {
            state.env.spawner.spawn(run_steps(instance.clone(), plugin));
        } else if !slot.is_busy
            && !is_enabled
            && slot.proposal.is_none()
            && slot.services.is_empty()
        {
            state.plugins.slots.remove(&plugin);
        }
    }
}

/// Returns whether this instance's services of `plugin` match the catalog, as far as they can.
pub fn is_settled(state: &State, plugin: &str) -> bool {
    let services = state.plugins.slots.get(plugin).into_iter().flat_map(|slot| &slot.services);
    let is_routine = |step: Step| matches!(step, Step::ReportLeaders(_) | Step::CheckHealth(_));
    services.into_iter().all(|service| service.is_serving())
        && next_step(state, plugin).is_none_or(is_routine)
}

/// Returns the definition that this instance's services must match, if they may run at all.
fn committed<'a>(state: &'a State, plugin: &str) -> Option<&'a Arc<PluginDef>> {
    plugin_defs(&state.replicas)
        .get(plugin)
        .filter(|_| state.replicas.caught_up && !state.plugins.is_closing)
}

/// Forgets a proposal whose transaction has ended, and the modules and failures of versions that
/// are no longer needed.
fn forget_obsolete(state: &mut State, plugin: &str) {
    let (def, is_closing) = (committed(state, plugin).cloned(), state.plugins.is_closing);
    let slot = state.plugins.slots.entry(plugin.to_owned()).or_default();
    let is_open = |id| {
        state.replicas.ring.as_ref().is_some_and(|ring| ring.state.drafts.open.contains_key(&id))
    };
    slot.proposal.take_if(|proposal| is_closing || !is_open(proposal.transaction));
    let defs = || def.iter().chain(slot.proposal.iter().map(|proposal| &proposal.def));
    let is_installed =
        |id: u64| defs().any(|def| def.versions.values().any(|version| version.id == id));
    slot.modules.retain(|id, _| is_installed(*id));
    slot.failures.retain(|(id, name), _| {
        let mut wanted = defs().flat_map(|def| placed(def, &state.env.config.tier));
        wanted.any(|placed| placed.version.id == *id && placed.name == name)
    });
}

/// Decides what to do next for `plugin`. New services start before old ones stop, so that an
/// upgrade has no gap, but their jobs start afterward.
fn next_step(state: &State, plugin: &str) -> Option<Step> {
    let (now, tier, unused) = (state.env.now.mono, &state.env.config.tier, Slot::default());
    let slot = state.plugins.slots.get(plugin).unwrap_or(&unused);
    let committed = committed(state, plugin);
    let defs = || committed.into_iter().chain(slot.proposal.iter().map(|proposal| &proposal.def));
    if let Some(broken) = slot.services.iter().find(|service| service.restart_at.get() <= now) {
        return Some(Step::Stop(broken.clone()));
    }
    for def in defs() {
        let may_start = |placed: &Placed<'_>| {
            slot.service(*placed).is_none()
                && slot.failure(*placed).is_none_or(|last| last.retry_at <= now)
        };
        if let Some(placed) = placed(def, tier).find(may_start) {
            return Some(Step::Start { def: def.clone(), name: placed.name.clone() });
        }
    }
    let enabled = committed.into_iter().flat_map(|def| placed(def, tier));
    let running: Vec<_> =
        enabled.filter_map(|placed| Some((slot.service(placed)?, placed.def))).collect();
    if let Some((service, def)) =
        running.iter().find(|(service, def)| *service.config.borrow() != def.config)
    {
        return Some(Step::Configure((*service).clone(), def.config.clone()));
    }
    let is_wanted = |service: &Service| {
        defs().flat_map(|def| placed(def, tier)).any(|placed| service.implements(placed))
    };
    if let Some(obsolete) = slot.services.iter().find(|service| !is_wanted(service)) {
        return Some(Step::Stop(obsolete.clone()));
    }
    running.into_iter().find_map(|(service, _)| {
        let step = match service.phase.get() {
            ServicePhase::Staged => Step::Activate,
            _ if leaders(state, service) != service.leaders.get() => Step::ReportLeaders,
            _ if service.next_health_check.get() <= now => Step::CheckHealth,
            _ => return None,
        };
        Some(step(service.clone()))
    })
}

/// Returns the current leaders. During an election, the one that `service` knows remains.
fn leaders(state: &State, service: &Service) -> Leaders {
    let known = service.leaders.get();
    Leaders {
        replicaset: state.replicas.leader_of(state.replicas.own_group()).or(known.replicaset),
        ring: state.replicas.leader_of(GroupId::RING).or(known.ring),
    }
}

async fn run_steps(instance: InstanceHandle, plugin: String) {
    loop {
        forget_obsolete(&mut instance.borrow_mut(), &plugin);
        let Some(step) = next_step(&instance.borrow(), &plugin) else { break };
        match step {
            Step::Start { def, name } => start(&instance, &plugin, &def, &name).await,
            Step::Stop(service) => stop(&instance, &service).await,
            Step::Configure(service, config) => configure(&instance, &service, config).await,
            Step::Activate(service) => {
                service.phase.set(ServicePhase::Active);
                invoke::start_jobs(&instance, &service);
            }
            Step::ReportLeaders(service) => report_leaders(&instance, &service).await,
            Step::CheckHealth(service) => {
                let result =
                    notify(&instance, &service, Callback::HealthCheck { service: service.id })
                        .await;
                service.is_healthy.set(result.is_ok());
                service
                    .next_health_check
                    .set(instance.borrow().env.now.mono + HEALTH_CHECK_INTERVAL);
            }
        }
    }
    with_slot(&instance, &plugin, |slot| slot.is_busy = false);
}

fn with_slot(instance: &InstanceHandle, plugin: &str, change: impl FnOnce(&mut Slot)) {
    change(instance.borrow_mut().plugins.slots.entry(plugin.to_owned()).or_default());
}

/// Runs a lifecycle callback and logs its error. A panic has the service recreated.
async fn notify(
    instance: &InstanceHandle,
    service: &Rc<Service>,
    callback: Callback,
) -> SqlResult<()> {
    let name = match callback {
        Callback::Start { .. } => "on_start",
        Callback::Stop { .. } => "on_stop",
        Callback::Configure { .. } => "on_config_change",
        Callback::ReplicasetLeaderChange { .. } => "on_replicaset_leader_change",
        Callback::ClusterLeaderChange { .. } => "on_cluster_leader_change",
        _ => "on_health_check",
    };
    let deadline = instance.borrow().env.now.mono + CALLBACK_TIMEOUT;
    let Err(error) = invoke::run_detached(instance, service, callback, Some(deadline)).await else {
        return Ok(());
    };
    let plugin = &service.module.plugin;
    tracing::warn!(plugin, service = service.name, callback = name, %error, "plugin callback failed");
    if matches!(error.state, SqlState::ExternalRoutineException | SqlState::QueryCanceled) {
        invoke::schedule_restart(&instance.borrow(), service);
    }
    let message = format!("{name} of service \"{}\" failed: {}", service.name, error.message);
    Err(SqlError {
        state: SqlState::ExternalRoutineException,
        message,
        retry_reason: None,
        ..error
    })
}

async fn start(instance: &InstanceHandle, plugin: &str, def: &PluginDef, name: &str) {
    let Some((version_name, version)) = def.enabled_version() else { return };
    let started = async {
        let loaded = modules::load(instance, plugin, version_name, version).await;
        let module = loaded
            .inspect_err(|error| tracing::warn!(plugin, %error, "could not load a plugin"))?;
        let service = {
            let state = &mut *instance.borrow_mut();
            state.plugins.last_service += 1;
            let config = version.services[name].config.clone();
            let service =
                Rc::new(Service::new(state.plugins.last_service, name.to_owned(), module, config));
            service.leaders.set(leaders(state, &service));
            service
        };
        with_slot(instance, plugin, |slot| slot.services.push(service.clone()));
        let (identity, config) =
            (service.module.identity(name), config_json(&service.config.borrow()));
        let result =
            notify(instance, &service, Callback::Start { service: service.id, identity, config })
                .await;
        result.inspect_err(|_| remove(instance, &service)).map(|()| service)
    };
    let (started, key) = (started.await, (version.id, name.to_owned()));
    let now = instance.borrow().env.now.mono;
    with_slot(instance, plugin, |slot| match started {
        Ok(service) => {
            tracing::info!(plugin, version = version_name, service = name, "started a service");
            service.phase.set(ServicePhase::Staged);
            service.next_health_check.set(now + HEALTH_CHECK_INTERVAL);
            slot.failures.remove(&key);
        }
        Err(error) => {
            drop(slot.failures.insert(key, StartFailure { error, retry_at: now + RETRY_DELAY }))
        }
    });
}

/// Lets a service finish its calls, stops it, and then cancels whatever it still runs.
async fn stop(instance: &InstanceHandle, service: &Rc<Service>) {
    service.phase.set(ServicePhase::Stopping);
    service.acceptor.take();
    drain(instance, || service.calls.get() == 0).await;
    let _ = notify(instance, service, Callback::Stop { service: service.id }).await;
    service.cancel();
    drain(instance, || service.jobs.get() == 0).await;
    remove(instance, service);
    with_slot(instance, &service.module.plugin, |slot| {
        slot.services.retain(|other| other.id != service.id)
    });
    let module = &service.module;
    tracing::info!(
        plugin = module.plugin,
        version = module.version,
        service = service.name,
        "stopped a service"
    );
}

fn remove(instance: &InstanceHandle, service: &Service) {
    service.cancel();
    network::close_all(&mut instance.borrow_mut(), service);
    with_slot(instance, &service.module.plugin, |slot| {
        slot.services.retain(|other| other.id != service.id)
    });
}

async fn drain(instance: &InstanceHandle, is_done: impl Fn() -> bool) {
    let deadline: Mono = instance.borrow().env.now.mono + CALLBACK_TIMEOUT;
    while !is_done() && instance.borrow().env.now.mono < deadline {
        wait::pause_for(instance, DRAIN_POLL_INTERVAL).await;
    }
}

/// Gives a service its new configuration. If it refuses, it is recreated with that configuration,
/// because it must not keep serving with the old one.
async fn configure(instance: &InstanceHandle, service: &Rc<Service>, config: ServiceConfig) {
    let (old, new) = (config_json(&service.config.borrow()), config_json(&config));
    match notify(instance, service, Callback::Configure { service: service.id, old, new }).await {
        Ok(()) => drop(service.config.replace(config)),
        Err(_) => service.restart_at.set(instance.borrow().env.now.mono),
    }
}

async fn report_leaders(instance: &InstanceHandle, service: &Rc<Service>) {
    let current = leaders(&instance.borrow(), service);
    let known = service.leaders.replace(current);
    let changes = [
        (
            current.replicaset != known.replicaset,
            Callback::ReplicasetLeaderChange { service: service.id },
        ),
        (current.ring != known.ring, Callback::ClusterLeaderChange { service: service.id }),
    ];
    for (_, callback) in changes.into_iter().filter(|(has_changed, _)| *has_changed) {
        if notify(instance, service, callback).await.is_err() {
            service.is_healthy.set(false);
        }
    }
}

/// Proposes the set of this instance's failing services of `plugin`, if the ring has another.
fn report_failures(instance: &InstanceHandle, state: &mut State, plugin: &str) {
    let (Some(ring), Some(slot)) = (&state.replicas.ring, state.plugins.slots.get(plugin)) else {
        return;
    };
    let is_failing = |placed: &Placed<'_>| {
        slot.failure(*placed).is_some()
            || slot.service(*placed).is_some_and(|service| !service.is_healthy.get())
    };
    let enabled =
        committed(state, plugin).into_iter().flat_map(|def| placed(def, &state.env.config.tier));
    let services: BTreeSet<String> =
        enabled.filter(is_failing).map(|placed| placed.name.clone()).collect();
    let (own, now) = (state.env.instance_id(), state.env.now.mono);
    let reported = ring.state.failing_services.get(&(own, plugin.to_owned()));
    if reported.map_or(services.is_empty(), |reported| *reported == services)
        || now < slot.next_report
    {
        return;
    }
    state.plugins.slots.entry(plugin.to_owned()).or_default().next_report = now + RETRY_DELAY;
    let entry =
        RingEntry::SetFailingServices { instance: own, plugin: plugin.to_owned(), services };
    let (instance, request) = (instance.clone(), RequestKind::Ring { entry: entry.encode() });
    state.env.spawner.spawn(async move {
        client::call_leader(&instance, GroupId::RING, request, now + RETRY_DELAY).await;
    });
}
