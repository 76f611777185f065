//! The choice of the service that runs a call.
//!
//! A call goes to the version that this instance's catalog shows as enabled. It waits while that
//! service is starting or has an outdated configuration, so that a restart or a change of the plugin
//! delays calls instead of failing them.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::{PluginDef, Plugins};
use basalt_plugin_abi::protocol::{Callback, Input, Output};

use super::invoke;
use crate::env::Env;
use crate::replicas::Replicas;
use crate::state::plugin::{Placed, PluginState, Service, Slot, placed};
use crate::state::{InstanceHandle, State};
use crate::wait;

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
    pub async fn run(self, instance: &InstanceHandle, input: Input) -> SqlResult<Output> {
        let (spawner, instance) = (instance.borrow().env.spawner.clone(), instance.clone());
        let (result, resolver) = spawner.completion();
        spawner.spawn(async move {
            let callback = Callback::Run { service: self.service.id, handler: self.handler, input };
            resolver.resolve(invoke::run_detached(&instance, &self.service, callback, None).await);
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

impl PluginState {
    /// Looks for a handler of the enabled version of `plugin`. `find` searches one service.
    pub fn find_handler<T>(
        &self,
        env: &Env,
        replicas: &Replicas,
        plugin: &str,
        find: impl Fn(&Service) -> Option<(u32, T)>,
    ) -> Lookup<T> {
        let Some(def) = plugin_defs(replicas).get(plugin) else { return Lookup::Missing };
        let (slot, mut result) = (self.slots.get(plugin), Lookup::Missing);
        for placed in placed(def, &env.config.tier) {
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

    /// Returns a description of an enabled service that is not running on this instance, if any.
    pub fn awaited_plugin(&self, env: &Env, replicas: &Replicas) -> Option<String> {
        plugin_defs(replicas).iter().find_map(|(plugin, def)| {
            let slot = self.slots.get(plugin);
            let is_serving =
                |placed| slot.and_then(|slot| slot.service(placed)).is_some_and(|s| s.is_serving());
            let missing = placed(def, &env.config.tier).find(|placed| !is_serving(*placed))?;
            Some(format!("service {} of plugin {plugin}", missing.name))
        })
    }
}

/// Returns the committed definitions of all plugins.
pub fn plugin_defs(replicas: &Replicas) -> &Plugins {
    static NONE: Plugins = Plugins::new();
    replicas.ring.as_ref().map_or(&NONE, |ring| &ring.state.catalog.plugins)
}

/// Repeats `lookup` while its result is pending. Returns `None` if there is no such handler.
///
/// # Errors
/// `55000` if the service could not start, `53000` if it has too many calls, or `57P03` if it is
/// not ready within the leader wait timeout.
pub async fn admit<T>(
    instance: &InstanceHandle,
    lookup: impl Fn(&State) -> Lookup<T>,
) -> SqlResult<Option<(Admitted, T)>> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        let (found, now) = {
            let state = instance.borrow();
            // A restarted instance replays old definitions until it has caught up.
            (
                if state.replicas.caught_up { lookup(&state) } else { Lookup::Pending },
                state.env.now.mono,
            )
        };
        match found {
            Lookup::Found(admitted, matched) => return Ok(Some((admitted, matched))),
            Lookup::Missing => return Ok(None),
            Lookup::Failed(error) => return Err(error),
            Lookup::Pending if now >= deadline || instance.borrow().plugins.is_closing => {
                let message = "the plugin's service is not ready on this instance";
                return Err(SqlError::new(SqlState::CannotConnectNow, message));
            }
            Lookup::Pending => wait::pause_for(instance, POLL_INTERVAL).await,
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
