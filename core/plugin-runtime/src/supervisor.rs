//! The loop that makes an instance's services match the catalog.
//!
//! [`next_step`] compares one plugin's services with its definition and decides what to do. One
//! task per plugin executes the steps, so that its lifecycle callbacks run one at a time. An
//! instance that restarts, joins or has missed a change needs nothing else.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::{PluginDef, ServiceConfig};
use basalt_cluster::ring_entry::RingEntry;
use basalt_plugin_abi::protocol::Callback;
use basalt_runtime::Mono;

use crate::manager::PluginManager;
use crate::state::{
    Leaders, Placed, Service, ServicePhase, Slot, StartFailure, config_json, placed,
};
use crate::{invoke, modules, network};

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
pub fn advance(manager: &PluginManager) {
    let mut names: BTreeSet<String> = manager.state.slots.borrow().keys().cloned().collect();
    if let Some(defs) = manager.defs() {
        let enabled = defs.iter().filter(|(_, def)| def.enabled.is_some());
        names.extend(enabled.map(|(name, _)| name.clone()));
    }
    for plugin in names {
        forget_obsolete(manager, &plugin);
        report_failures(manager, &plugin);
        let has_work = next_step(manager, &plugin).is_some();
        let is_enabled = committed(manager, &plugin).is_some_and(|def| def.enabled.is_some());
        let slots = &mut *manager.state.slots.borrow_mut();
        let slot = slots.entry(plugin.clone()).or_default();
        if has_work && !std::mem::replace(&mut slot.is_busy, true) {
            manager.engine.spawner().spawn(run_steps(manager.clone(), plugin));
        } else if !slot.is_busy
            && !is_enabled
            && slot.proposal.is_none()
            && slot.services.is_empty()
        {
            slots.remove(&plugin);
        }
    }
}

/// Returns whether this instance's services of `plugin` match the catalog, as far as they can.
pub(crate) fn is_settled(manager: &PluginManager, plugin: &str) -> bool {
    let slots = manager.state.slots.borrow();
    let services = slots.get(plugin).into_iter().flat_map(|slot| &slot.services);
    let is_routine = |step: Step| matches!(step, Step::ReportLeaders(_) | Step::CheckHealth(_));
    services.into_iter().all(|service| service.is_serving())
        && next_step(manager, plugin).is_none_or(is_routine)
}

/// Returns the definition that this instance's services must match, if they may run at all.
fn committed(manager: &PluginManager, plugin: &str) -> Option<Arc<PluginDef>> {
    manager.def(plugin).filter(|_| manager.engine.is_caught_up() && !manager.state.is_closing.get())
}

/// Forgets a proposal whose transaction has ended, and the modules and failures of versions that
/// are no longer needed.
fn forget_obsolete(manager: &PluginManager, plugin: &str) {
    let (def, is_closing) = (committed(manager, plugin), manager.state.is_closing.get());
    let slots = &mut *manager.state.slots.borrow_mut();
    let slot = slots.entry(plugin.to_owned()).or_default();
    let is_open = |id| manager.engine.ring().is_ok_and(|ring| ring.drafts.open.contains_key(&id));
    slot.proposal.take_if(|proposal| is_closing || !is_open(proposal.transaction));
    let defs = || def.iter().chain(slot.proposal.iter().map(|proposal| &proposal.def));
    let is_installed =
        |id: u64| defs().any(|def| def.versions.values().any(|version| version.id == id));
    slot.modules.retain(|id, _| is_installed(*id));
    slot.failures.retain(|(id, name), _| {
        let mut wanted = defs().flat_map(|def| placed(def, &manager.state.tier));
        wanted.any(|placed| placed.version.id == *id && placed.name == name)
    });
}

/// Decides what to do next for `plugin`. New services start before old ones stop, so that an
/// upgrade has no gap, but their jobs start afterward.
fn next_step(manager: &PluginManager, plugin: &str) -> Option<Step> {
    let (now, tier, unused) = (manager.engine.now(), &manager.state.tier, Slot::default());
    let slots = manager.state.slots.borrow();
    let slot = slots.get(plugin).unwrap_or(&unused);
    let committed = committed(manager, plugin);
    let defs = || committed.iter().chain(slot.proposal.iter().map(|proposal| &proposal.def));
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
    let enabled = committed.iter().flat_map(|def| placed(def, tier));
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
            _ if leaders(manager, service) != service.leaders.get() => Step::ReportLeaders,
            _ if service.next_health_check.get() <= now => Step::CheckHealth,
            _ => return None,
        };
        Some(step(service.clone()))
    })
}

/// Returns the current leaders. During an election, the one that `service` knows remains.
fn leaders(manager: &PluginManager, service: &Service) -> Leaders {
    let known = service.leaders.get();
    Leaders {
        replicaset: manager.engine.leader_of(manager.engine.own_group()).or(known.replicaset),
        ring: manager.engine.leader_of(GroupId::RING).or(known.ring),
    }
}

async fn run_steps(manager: PluginManager, plugin: String) {
    let manager = &manager;
    loop {
        forget_obsolete(manager, &plugin);
        let Some(step) = next_step(manager, &plugin) else { break };
        match step {
            Step::Start { def, name } => start(manager, &plugin, &def, &name).await,
            Step::Stop(service) => stop(manager, &service).await,
            Step::Configure(service, config) => configure(manager, &service, config).await,
            Step::Activate(service) => {
                service.phase.set(ServicePhase::Active);
                invoke::start_jobs(manager, &service);
            }
            Step::ReportLeaders(service) => report_leaders(manager, &service).await,
            Step::CheckHealth(service) => {
                let result =
                    notify(manager, &service, Callback::HealthCheck { service: service.id }).await;
                service.is_healthy.set(result.is_ok());
                service.next_health_check.set(manager.engine.now() + HEALTH_CHECK_INTERVAL);
            }
        }
    }
    with_slot(manager, &plugin, |slot| slot.is_busy = false);
}

fn with_slot(manager: &PluginManager, plugin: &str, change: impl FnOnce(&mut Slot)) {
    change(manager.state.slots.borrow_mut().entry(plugin.to_owned()).or_default());
}

/// Runs a lifecycle callback and logs its error. A panic has the service recreated.
async fn notify(
    manager: &PluginManager,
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
    let deadline = manager.engine.now() + CALLBACK_TIMEOUT;
    let Err(error) = invoke::run_detached(manager, service, callback, Some(deadline)).await else {
        return Ok(());
    };
    let plugin = &service.module.plugin;
    tracing::warn!(plugin, service = service.name, callback = name, %error, "plugin callback failed");
    if matches!(error.state, SqlState::ExternalRoutineException | SqlState::QueryCanceled) {
        invoke::schedule_restart(manager, service);
    }
    let message = format!("{name} of service \"{}\" failed: {}", service.name, error.message);
    Err(SqlError {
        state: SqlState::ExternalRoutineException,
        message,
        retry_reason: None,
        ..error
    })
}

async fn start(manager: &PluginManager, plugin: &str, def: &PluginDef, name: &str) {
    let Some((version_name, version)) = def.enabled_version() else { return };
    let started = async {
        let loaded = modules::load(manager, plugin, version_name, version).await;
        let module = loaded
            .inspect_err(|error| tracing::warn!(plugin, %error, "could not load a plugin"))?;
        manager.state.last_service.update(|last| last + 1);
        let (id, config) =
            (manager.state.last_service.get(), version.services[name].config.clone());
        let service = Rc::new(Service::new(id, name.to_owned(), module, config));
        service.leaders.set(leaders(manager, &service));
        with_slot(manager, plugin, |slot| slot.services.push(service.clone()));
        let (identity, config) =
            (service.module.identity(name), config_json(&service.config.borrow()));
        let result =
            notify(manager, &service, Callback::Start { service: service.id, identity, config })
                .await;
        result.inspect_err(|_| remove(manager, &service)).map(|()| service)
    };
    let (started, key) = (started.await, (version.id, name.to_owned()));
    let now = manager.engine.now();
    with_slot(manager, plugin, |slot| match started {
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
async fn stop(manager: &PluginManager, service: &Rc<Service>) {
    service.phase.set(ServicePhase::Stopping);
    service.acceptor.take();
    drain(manager, || service.calls.get() == 0).await;
    let _ = notify(manager, service, Callback::Stop { service: service.id }).await;
    service.cancel();
    drain(manager, || service.jobs.get() == 0).await;
    remove(manager, service);
    with_slot(manager, &service.module.plugin, |slot| {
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

fn remove(manager: &PluginManager, service: &Service) {
    service.cancel();
    network::close_all(manager, service);
    with_slot(manager, &service.module.plugin, |slot| {
        slot.services.retain(|other| other.id != service.id)
    });
}

async fn drain(manager: &PluginManager, is_done: impl Fn() -> bool) {
    let deadline: Mono = manager.engine.now() + CALLBACK_TIMEOUT;
    while !is_done() && manager.engine.now() < deadline {
        manager.pause_for(DRAIN_POLL_INTERVAL).await;
    }
}

/// Gives a service its new configuration. If it refuses, it is recreated with that configuration,
/// because it must not keep serving with the old one.
async fn configure(manager: &PluginManager, service: &Rc<Service>, config: ServiceConfig) {
    let (old, new) = (config_json(&service.config.borrow()), config_json(&config));
    match notify(manager, service, Callback::Configure { service: service.id, old, new }).await {
        Ok(()) => drop(service.config.replace(config)),
        Err(_) => service.restart_at.set(manager.engine.now()),
    }
}

async fn report_leaders(manager: &PluginManager, service: &Rc<Service>) {
    let current = leaders(manager, service);
    let known = service.leaders.replace(current);
    let changes = [
        (
            current.replicaset != known.replicaset,
            Callback::ReplicasetLeaderChange { service: service.id },
        ),
        (current.ring != known.ring, Callback::ClusterLeaderChange { service: service.id }),
    ];
    for (_, callback) in changes.into_iter().filter(|(has_changed, _)| *has_changed) {
        if notify(manager, service, callback).await.is_err() {
            service.is_healthy.set(false);
        }
    }
}

/// Proposes the set of this instance's failing services of `plugin`, if the ring has another.
fn report_failures(manager: &PluginManager, plugin: &str) {
    let (engine, slots) = (&manager.engine, &mut *manager.state.slots.borrow_mut());
    let (Ok(ring), Some(slot)) = (engine.ring(), slots.get_mut(plugin)) else { return };
    let is_failing = |placed: &Placed<'_>| {
        slot.failure(*placed).is_some()
            || slot.service(*placed).is_some_and(|service| !service.is_healthy.get())
    };
    let def = committed(manager, plugin);
    let enabled = def.iter().flat_map(|def| placed(def, &manager.state.tier));
    let services: BTreeSet<String> =
        enabled.filter(is_failing).map(|placed| placed.name.clone()).collect();
    let (own, now) = (engine.instance_id(), engine.now());
    let reported = ring.failing_services.get(&(own, plugin.to_owned()));
    if reported.map_or(services.is_empty(), |reported| *reported == services)
        || now < slot.next_report
    {
        return;
    }
    drop(ring);
    slot.next_report = now + RETRY_DELAY;
    let entry =
        RingEntry::SetFailingServices { instance: own, plugin: plugin.to_owned(), services };
    engine.propose(entry, now + RETRY_DELAY);
}
