//! The start of the network operations that the process performs for plugins, subscriptions and
//! logins.

use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::encode;
use basalt_runtime::{Completion, Effect, PluginExchange};

use crate::state::State;

/// Passes `request` to the process. Returns its number and the completion for its result.
pub fn start(state: &mut State, request: &NetworkRequest) -> (u64, Completion<NetworkResult>) {
    let (network, (result, resolver)) =
        (&mut state.plugins.network, state.env.spawner.completion());
    network.last_request += 1;
    let number = network.last_request;
    network.pending.insert(number, resolver);
    let (exchange, message) = (PluginExchange::Outbound(number), encode(request).into());
    state.env.effects.push(Effect::Plugin { exchange, message });
    (number, result)
}
