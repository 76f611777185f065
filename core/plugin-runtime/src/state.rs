//! The plugins that an instance has loaded, and their running services.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{InstanceId, SqlError};
use basalt_catalog::plugins::{PluginDef, PluginVersion, Plugins, ServiceConfig, ServiceDef};
use basalt_plan::Prepared;
use basalt_plugin_abi::network::NetworkResult;
use basalt_plugin_abi::protocol::{Operation, Route, ServiceIdentity};
use basalt_runtime::{Completion, Mono, Resolver, Spawner};
use basalt_session::SessionContext;
use basalt_types::SqlType;

use crate::loader::{Library, Loader};
use crate::message::Proposal;

/// The state of all plugins on an instance.
#[derive(Default)]
pub struct PluginState {
    /// The tier of the instance.
    pub(crate) tier: String,
    pub(crate) loader: RefCell<Option<Rc<dyn Loader>>>,
    /// The plugins that are enabled, being changed or still running, by name.
    pub(crate) slots: RefCell<BTreeMap<String, Slot>>,
    /// Whether the instance is shutting down, so that no service may run.
    pub(crate) is_closing: Cell<bool>,
    /// The last number given to a service.
    pub(crate) last_service: Cell<u32>,
    pub(crate) network: RefCell<NetworkState>,
}

/// The TCP connections of all plugins on an instance.
#[derive(Default)]
pub struct NetworkState {
    /// The accept in progress on each port, or `None` while a fiber waits for it. It outlives its
    /// service, so that the next version receives the connection.
    pub accepts: BTreeMap<String, Option<Completion<NetworkResult>>>,
    pub connections: BTreeMap<u64, Connection>,
}

/// A TCP connection that a service has accepted.
pub struct Connection {
    /// The [`Service::id`] of its owner.
    pub service: u32,
    /// A read whose wait has timed out. The next read takes its result, so that no bytes are lost.
    pub unfinished_read: Option<Completion<NetworkResult>>,
}

/// The state of one plugin on an instance.
#[derive(Default)]
pub struct Slot {
    /// The loaded versions, by [`PluginVersion::id`].
    pub modules: BTreeMap<u64, Rc<Module>>,
    /// The services of all versions that have started and not yet stopped.
    pub services: Vec<Rc<Service>>,
    /// The uncommitted change for which this instance has prepared.
    pub proposal: Option<Proposal>,
    /// The services whose last start has failed, by [`PluginVersion::id`] and name.
    pub failures: BTreeMap<(u64, String), StartFailure>,
    /// Whether a task is running lifecycle callbacks, which must not overlap.
    pub is_busy: bool,
    /// The earliest time for the next report of failing services to the ring.
    pub next_report: Mono,
}

/// A failed start of a service.
pub struct StartFailure {
    pub error: SqlError,
    pub retry_at: Mono,
}

/// A loaded version of a plugin.
pub struct Module {
    pub plugin: String,
    pub version: String,
    /// The [`PluginVersion::id`] of the installation.
    pub id: u64,
    pub is_postgresql: bool,
    pub library: Rc<dyn Library>,
    /// Idle session contexts of the plugin's role, with default settings.
    pub contexts: RefCell<Vec<SessionContext>>,
    /// The plans of the plugin's statements, by their text before translation.
    pub statements: RefCell<BTreeMap<String, PlannedStatement>>,
    /// The open tables. The plugin refers to them by position.
    pub tables: RefCell<Vec<Rc<OpenTable>>>,
    /// The invocations that wait for each key.
    pub waiters: RefCell<BTreeMap<u64, Vec<Resolver<()>>>>,
    pub counters: Cell<Counters>,
}

/// The plan of one of a plugin's statements.
pub struct PlannedStatement {
    pub prepared: Arc<Prepared>,
    /// The natural types of the values for which the plan was made. They decide the type of a
    /// parameter that the statement does not constrain.
    pub value_types: Vec<SqlType>,
}

/// The numbers of a module's invocations.
#[derive(Clone, Copy, Default)]
pub struct Counters {
    pub calls: u64,
    pub errors: u64,
    pub panics: u64,
}

/// A table that a plugin accesses by key. All names are quoted for use in SQL.
pub struct OpenTable {
    pub name: String,
    pub key: Vec<String>,
    /// The equality operator of each key column.
    pub key_operators: Vec<String>,
    pub columns: Vec<String>,
    /// The plan of each operation, by its number of parameters.
    pub plans: RefCell<BTreeMap<(Operation, usize), Arc<Prepared>>>,
}

/// A service on this instance.
pub struct Service {
    pub id: u32,
    pub name: String,
    pub module: Rc<Module>,
    pub phase: Cell<ServicePhase>,
    /// The configuration that the service has last been given.
    pub config: RefCell<ServiceConfig>,
    /// A [`PluginDef::revision`] that has this configuration, or 0.
    pub config_revision: Cell<u64>,
    /// The handlers by number. Jobs are listed only until they start.
    pub routes: RefCell<Vec<(u32, Route)>>,
    /// The number of procedure calls and requests in progress.
    pub calls: Cell<usize>,
    /// The number of jobs in progress.
    pub jobs: Cell<usize>,
    /// The leaders that the service has last been told about.
    pub leaders: Cell<Leaders>,
    pub is_healthy: Cell<bool>,
    pub next_health_check: Cell<Mono>,
    /// The time at which the service is recreated because its state may be inconsistent.
    pub restart_at: Cell<Mono>,
    /// Ends the wait for a connection when it is dropped.
    pub acceptor: RefCell<Option<Resolver<()>>>,
    /// The invocations to wake when the service is canceled.
    stop_signals: RefCell<Vec<Resolver<()>>>,
}

/// The stages in the life of a service, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServicePhase {
    /// `on_start` is running.
    Starting,
    /// The service can serve calls, but its jobs wait until its version is the only one running.
    Staged,
    Active,
    /// The service finishes its calls, and accepts no more.
    Stopping,
    /// Whatever still runs is unwound at its next host call.
    Cancelled,
}

/// The leaders of an instance's two Raft groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leaders {
    pub replicaset: Option<InstanceId>,
    pub ring: Option<InstanceId>,
}

/// A service that a plugin's definition places on this instance.
#[derive(Clone, Copy)]
pub struct Placed<'a> {
    pub version: &'a PluginVersion,
    pub name: &'a String,
    pub def: &'a ServiceDef,
}

/// Returns the services of the enabled version of `def` that run in `tier`.
pub fn placed<'a>(def: &'a PluginDef, tier: &'a str) -> impl Iterator<Item = Placed<'a>> {
    def.enabled_version().into_iter().flat_map(move |(_, version)| {
        let services = version.services.iter().filter(move |(_, def)| def.tiers.contains(tier));
        services.map(move |(name, def)| Placed { version, name, def })
    })
}

impl PluginState {
    /// Creates the state of an instance in `tier`, for which every plugin is missing.
    pub fn new(tier: String) -> PluginState {
        PluginState { tier, ..PluginState::default() }
    }

    /// Gives the instance access to the files and libraries of plugins.
    pub fn set_loader(&self, loader: Rc<dyn Loader>) {
        self.loader.replace(Some(loader));
    }

    /// Makes the supervisor stop all services, because the instance is shutting down.
    pub fn close(&self) {
        self.is_closing.set(true);
    }

    /// Returns whether no plugin runs or is being changed.
    pub fn is_empty(&self) -> bool {
        self.slots.borrow().is_empty()
    }

    /// Returns a description of a service that `defs` enables but that is not running, if any.
    pub fn awaited_service(&self, defs: &Plugins) -> Option<String> {
        let slots = self.slots.borrow();
        defs.iter().find_map(|(plugin, def)| {
            let slot = slots.get(plugin);
            let is_serving =
                |placed| slot.and_then(|slot| slot.service(placed)).is_some_and(|s| s.is_serving());
            let missing = placed(def, &self.tier).find(|placed| !is_serving(*placed))?;
            Some(format!("service {} of plugin {plugin}", missing.name))
        })
    }

    /// Returns the services of all plugins.
    pub(crate) fn services(&self) -> Vec<Rc<Service>> {
        self.slots.borrow().values().flat_map(|slot| &slot.services).cloned().collect()
    }
}

impl Slot {
    /// Returns the running service that implements `placed`.
    pub fn service(&self, placed: Placed<'_>) -> Option<&Rc<Service>> {
        self.services.iter().find(|service| service.implements(placed))
    }

    /// Returns the reason why the last start of `placed` has failed.
    pub fn failure(&self, placed: Placed<'_>) -> Option<&StartFailure> {
        self.failures.get(&(placed.version.id, placed.name.clone()))
    }
}

impl Service {
    pub fn new(id: u32, name: String, module: Rc<Module>, config: ServiceConfig) -> Service {
        Service {
            id,
            name,
            module,
            phase: Cell::new(ServicePhase::Starting),
            config: RefCell::new(config),
            config_revision: Cell::new(0),
            routes: RefCell::default(),
            calls: Cell::new(0),
            jobs: Cell::new(0),
            leaders: Cell::default(),
            is_healthy: Cell::new(true),
            next_health_check: Cell::new(Mono::NEVER),
            restart_at: Cell::new(Mono::NEVER),
            acceptor: RefCell::default(),
            stop_signals: RefCell::default(),
        }
    }

    pub fn implements(&self, placed: Placed<'_>) -> bool {
        self.module.id == placed.version.id && self.name == *placed.name
    }

    /// Returns whether the service has started and is not stopping.
    pub fn is_serving(&self) -> bool {
        matches!(self.phase.get(), ServicePhase::Staged | ServicePhase::Active)
    }

    /// Returns the first result of `matches` for the service's routes, with that route's handler.
    pub fn find_route<T>(&self, matches: impl Fn(&Route) -> Option<T>) -> Option<(u32, T)> {
        self.routes.borrow().iter().find_map(|(handler, route)| Some((*handler, matches(route)?)))
    }

    /// Returns a completion that resolves when the service is [canceled](Service::cancel).
    pub fn stop_signal(&self, spawner: &Spawner) -> Completion<()> {
        let signals = &mut *self.stop_signals.borrow_mut();
        if signals.len() > 2 * (self.calls.get() + self.jobs.get()) {
            signals.retain(|signal| !signal.is_abandoned());
        }
        let (completion, resolver) = spawner.completion();
        if self.phase.get() != ServicePhase::Cancelled {
            signals.push(resolver);
        }
        completion
    }

    /// Ends whatever the service is still running.
    pub fn cancel(&self) {
        self.phase.set(ServicePhase::Cancelled);
        self.stop_signals.take().into_iter().for_each(|signal| signal.resolve(()));
    }
}

impl Module {
    /// Returns the full name of this version's `service`.
    pub fn identity(&self, service: &str) -> ServiceIdentity {
        let (plugin, version) = (self.plugin.clone(), self.version.clone());
        ServiceIdentity { plugin, version, service: service.to_owned() }
    }
}

/// Returns a configuration as the text of a JSON object.
pub fn config_json(config: &ServiceConfig) -> String {
    let member = |(key, value): (&String, &String)| format!("{}:{value}", serde_json::json!(key));
    format!("{{{}}}", config.iter().map(member).collect::<Vec<_>>().join(","))
}
