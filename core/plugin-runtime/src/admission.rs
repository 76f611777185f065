//! The choice of the service that runs a call.
//!
//! A call goes to the version that this instance's catalog shows as enabled. It waits while that
//! service is starting or has an outdated configuration, so that a restart or a change of the
//! plugin delays calls instead of failing them.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::PluginDef;
use basalt_plugin_abi::protocol::{Callback, Input, Output};

use crate::invoke;
use crate::manager::PluginManager;
use crate::state::{Placed, Service, Slot, placed};

/// The maximum number of calls in progress, per plugin and instance.
const CALLS_MAX: usize = 1_000;
/// The interval at which a call checks whether its service is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A call in progress, which delays the stopping of its service.
pub struct Admitted {
    pub service: Rc<Service>,
    pub handler: u32,
}

/// The result of looking for a handler. `T` is what matching its route has produced.
pub enum Lookup<T> {
    Found(Admitted, T),
    /// A service that may have the handler is not ready yet.
    Pending,
    /// A service that may have the handler could not start, or has too many calls.
    Failed(SqlError),
    Missing,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.service.calls.update(|calls| calls - 1);
    }
}

impl Admitted {
    /// Runs the handler in a task of its own, so that this future can be dropped at any time.
    pub async fn run(self, manager: &PluginManager, input: Input) -> SqlResult<Output> {
        let (spawner, manager) = (manager.engine.spawner(), manager.clone());
        let (result, resolver) = spawner.completion();
        spawner.spawn(async move {
            let callback = Callback::Run { service: self.service.id, handler: self.handler, input };
            resolver.resolve(invoke::run_detached(&manager, &self.service, callback, None).await);
            drop(self);
        });
        result.await.unwrap_or_else(|| Err(SqlError::internal("the handler has disappeared")))
    }
}

impl Slot {
    /// Admits a call of `service`, unless the plugin has too many.
    pub fn admit<T>(&self, service: &Rc<Service>, handler: u32, matched: T) -> Lookup<T> {
        if self.services.iter().map(|service| service.calls.get()).sum::<usize>() >= CALLS_MAX {
            let message =
                format!("plugin \"{}\" has too many calls in progress", service.module.plugin);
            let error = SqlError::new(SqlState::InsufficientResources, message);
            return Lookup::Failed(
                error.with_detail(format!("The limit is {CALLS_MAX} per instance.")),
            );
        }
        service.calls.update(|calls| calls + 1);
        Lookup::Found(Admitted { service: service.clone(), handler }, matched)
    }

    /// Returns whether `service` has the configuration of `def`, and no other instance can be
    /// serving a newer one.
    fn is_current(&self, service: &Service, def: &PluginDef, placed: Placed<'_>) -> bool {
        if service.config_revision.get() != def.revision
            && *service.config.borrow() == placed.def.config
        {
            service.config_revision.set(def.revision);
        }
        let is_held = self
            .proposal
            .as_ref()
            .is_some_and(|change| change.holds_calls && change.def.revision == def.revision);
        service.config_revision.get() == def.revision && !is_held
    }
}

impl PluginManager {
    /// Looks for a handler of the enabled version of `plugin`. `find` searches one service.
    pub(crate) fn find_handler<T>(
        &self,
        plugin: &str,
        find: impl Fn(&Service) -> Option<(u32, T)>,
    ) -> Lookup<T> {
        let Some(def) = &self.def(plugin) else { return Lookup::Missing };
        let slots = self.state.slots.borrow();
        let (slot, mut result) = (slots.get(plugin), Lookup::Missing);
        for placed in placed(def, &self.state.tier) {
            let Some(slot) = slot else { return Lookup::Pending };
            match slot.service(placed).filter(|service| service.is_serving()) {
                Some(service) => match find(service) {
                    Some(_) if !slot.is_current(service, def, placed) => return Lookup::Pending,
                    Some((handler, matched)) => return slot.admit(service, handler, matched),
                    None => {}
                },
                None if matches!(result, Lookup::Pending) => {}
                None => {
                    let failed =
                        |error: &SqlError| Lookup::Failed(not_running(plugin, placed.name, error));
                    result =
                        slot.failure(placed).map_or(Lookup::Pending, |last| failed(&last.error));
                }
            }
        }
        result
    }
}

/// Repeats `lookup` while its result is pending. Returns `None` if there is no such handler.
///
/// # Errors
/// `55000` if the service could not start, `53000` if it has too many calls, or `57P03` if it is
/// not ready within the leader wait timeout.
pub async fn admit<T>(
    manager: &PluginManager,
    lookup: impl Fn() -> Lookup<T>,
) -> SqlResult<Option<(Admitted, T)>> {
    let deadline = manager.engine.leader_wait_deadline();
    loop {
        // A restarted instance replays old definitions until it has caught up.
        let found = if manager.engine.is_caught_up() { lookup() } else { Lookup::Pending };
        let now = manager.engine.now();
        match found {
            Lookup::Found(admitted, matched) => return Ok(Some((admitted, matched))),
            Lookup::Missing => return Ok(None),
            Lookup::Failed(error) => return Err(error),
            Lookup::Pending if now >= deadline || manager.state.is_closing.get() => {
                let message = "the plugin's service is not ready on this instance";
                return Err(SqlError::new(SqlState::CannotConnectNow, message));
            }
            Lookup::Pending => manager.pause_for(POLL_INTERVAL).await,
        }
    }
}

fn not_running(plugin: &str, service: &str, cause: &SqlError) -> SqlError {
    let message =
        format!("service \"{service}\" of plugin \"{plugin}\" is not running on this instance");
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(format!(
        "Its last start failed with SQLSTATE {}. See the server log.",
        cause.state.code()
    ))
}
