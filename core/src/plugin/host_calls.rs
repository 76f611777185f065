//! The requests of plugin code that need neither SQL nor the network: waits, logging, password
//! checks and information about the instance.

use std::time::Duration;

use basalt_base::{GroupId, SqlResult};
use basalt_plugin_abi::network::Transport;
use basalt_plugin_abi::protocol::{Info, Reply};
use basalt_session::audit::{LoginAttempt, LoginChannel};

use super::values::EPOCH_OFFSET_US;
use crate::routine::routine_context::RoutineContext;
use crate::security::passwords;
use crate::state::State;
use crate::state::plugin::{Module, Service};
use crate::wait::{self, with_timeout};

/// The longest wait. A longer timeout would overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// Converts a timeout from a plugin.
pub fn timeout(microseconds: u64) -> Duration {
    Duration::from_micros(microseconds).min(TIMEOUT_MAX)
}

/// Describes the instance to the code of `service`.
pub fn info(state: &State, service: Option<&Service>) -> Reply {
    let mut info = Info {
        service: service.map(|service| service.id),
        server_version: env!("CARGO_PKG_VERSION").to_owned(),
        tier: state.env.config.tier.clone(),
        instance_id: state.env.instance_id().0,
        address: state.env.config.address.clone(),
        is_replicaset_leader: state.replicas.leads_own_group(),
        ring_leader: state.replicas.leader_of(GroupId::RING).map_or(0, |leader| leader.0),
        is_simulated: state.plugins.loader.as_ref().is_some_and(|loader| loader.is_simulated()),
        ..Info::default()
    };
    if let Some(ring) = &state.replicas.ring {
        (info.ring_term, info.ring_applied) = (ring.group.term().0, ring.applied.0);
        if let Some(cluster) = &ring.state.cluster {
            (info.cluster_name, info.cluster_uuid) =
                (cluster.name.clone(), cluster.uuid.to_string());
        }
        if let Some(own) = ring.state.instances.get(&state.env.instance_id()) {
            (info.instance_name, info.instance_uuid) = (own.name.clone(), own.uuid.to_string());
        }
        if let Some(set) = ring.state.replicasets.get(&state.replicas.own_group()) {
            (info.replicaset_name, info.replicaset_uuid) = (set.name.clone(), set.uuid.to_string());
        }
    }
    Reply::Info(Box::new(info))
}

/// Returns the clocks of the current turn and transaction.
pub fn now(routine_context: &RoutineContext<'_>) -> Reply {
    let now = routine_context.instance.borrow().env.now;
    let wall = now.wall.since_2000();
    let began = routine_context.context.transaction.as_ref().map_or(wall, |own| own.began());
    Reply::Time {
        monotonic_ns: now.mono.0,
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
            .wait(wait::next_turn(routine_context.instance))
            .map(|()| Reply::Flag(false));
    }
    let (woken, timer) = {
        let state = &mut *routine_context.instance.borrow_mut();
        let (woken, resolver) = state.env.spawner.completion();
        module.waiters.borrow_mut().entry(key).or_default().push(resolver);
        let now = state.env.now.mono;
        (woken, timeout_us.map(|us| state.env.sleep_until(now + timeout(us))))
    };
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
    routine_context: &RoutineContext<'_>,
    user: &str,
    password: &str,
) -> SqlResult<Reply> {
    let attempt = LoginAttempt { channel: LoginChannel::Plugin, user, client: None, session: None };
    match routine_context.wait(passwords::log_in(
        routine_context.instance,
        &attempt,
        &Transport::Plaintext,
        password,
        |_, _| Ok(()),
    ))? {
        Ok(()) => Ok(Reply::Flag(true)),
        Err(error) if error.state.code().starts_with("28") => Ok(Reply::Flag(false)),
        Err(error) => Err(error),
    }
}
