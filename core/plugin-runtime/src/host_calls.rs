//! The requests of plugin code that need neither SQL nor the network: waits, logging, password
//! checks and information about the instance.

use std::time::Duration;

use basalt_base::SqlResult;
use basalt_plugin_abi::protocol::{Info, Reply};
use basalt_routine::{RoutineContext, wait};
use basalt_runtime::futures::with_timeout;
use basalt_session::audit::{LoginAttempt, LoginChannel};

use crate::manager::PluginManager;
use crate::state::{Module, Service};
use crate::values::EPOCH_OFFSET_US;

/// The longest wait. A longer timeout would overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// Converts a timeout from a plugin.
pub fn timeout(microseconds: u64) -> Duration {
    Duration::from_micros(microseconds).min(TIMEOUT_MAX)
}

/// Describes the instance to the code of `service`.
pub fn info(manager: &PluginManager, service: Option<&Service>) -> Reply {
    Reply::Info(Box::new(Info {
        service: service.map(|service| service.id),
        is_simulated: manager
            .state
            .loader
            .borrow()
            .as_ref()
            .is_some_and(|loader| loader.is_simulated()),
        ..manager.engine.info()
    }))
}

/// Returns the clocks of the current turn and transaction.
pub fn now(routine_context: &RoutineContext<'_>) -> Reply {
    let wall = routine_context.engine.wall();
    let began = routine_context.context.transaction.as_ref().map_or(wall, |own| own.began());
    Reply::Time {
        monotonic_ns: routine_context.engine.now().0,
        wall_us: wall + EPOCH_OFFSET_US,
        transaction_us: began + EPOCH_OFFSET_US,
    }
}

/// Writes a plugin's `message` to the log, with the target `plugin`.
pub fn log(module: &Module, level: u8, message: &str) {
    let (plugin, version) = (&module.plugin, &module.version);
    match level {
        ..=1 => tracing::error!(target: "plugin", plugin, version, "{message}"),
        2 => tracing::warn!(target: "plugin", plugin, version, "{message}"),
        3 => tracing::info!(target: "plugin", plugin, version, "{message}"),
        4 => tracing::debug!(target: "plugin", plugin, version, "{message}"),
        _ => tracing::trace!(target: "plugin", plugin, version, "{message}"),
    }
}

/// Waits until `key` is woken, and returns `false` if `timeout_us` expires first.
pub fn wait(
    routine_context: &RoutineContext<'_>,
    module: &Module,
    key: u64,
    timeout_us: Option<u64>,
) -> SqlResult<Reply> {
    if timeout_us == Some(0) {
        return routine_context
            .wait(wait::next_turn(routine_context.engine))
            .map(|()| Reply::Flag(false));
    }
    let engine = routine_context.engine;
    let (woken, resolver) = engine.spawner().completion();
    module.waiters.borrow_mut().entry(key).or_default().push(resolver);
    let timer = timeout_us.map(|us| engine.timer(engine.now() + timeout(us)));
    let result = match timer {
        Some(timer) => routine_context.wait(with_timeout(woken, timer)),
        None => routine_context.wait(woken),
    };
    let waiters = &mut *module.waiters.borrow_mut();
    if let Some(others) = waiters.get_mut(&key) {
        others.retain(|waiter| !waiter.is_abandoned());
        if others.is_empty() {
            waiters.remove(&key);
        }
    }
    Ok(Reply::Flag(result?.is_some()))
}

/// Ends the current waits for `key`.
pub fn wake(module: &Module, key: u64) {
    let waiters = module.waiters.borrow_mut().remove(&key);
    waiters.into_iter().flatten().for_each(|waiter| waiter.resolve(()));
}

/// Returns whether `user` may log in with `password`.
pub fn authenticate(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    user: &str,
    password: &str,
) -> SqlResult<Reply> {
    let attempt = LoginAttempt { channel: LoginChannel::Plugin, user, client: None, session: None };
    match routine_context.wait(manager.engine.log_in(&attempt, password))? {
        Ok(()) => Ok(Reply::Flag(true)),
        Err(error) if error.state.code().starts_with("28") => Ok(Reply::Flag(false)),
        Err(error) => Err(error),
    }
}
