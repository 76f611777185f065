//! The network operations that the process performs for plugins, subscriptions and logins.

pub mod state;

use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::{decode, encode};
use basalt_runtime::{Completion, Effect, PluginExchange};

use crate::context::state::State;

/// Passes `request` to the process. Returns its number and the completion for its result.
pub fn start(state: &mut State, request: &NetworkRequest) -> (u64, Completion<NetworkResult>) {
    let (number, (result, resolver)) = (next_number(state), state.env.spawner.completion());
    state.outbound.pending.insert(number, resolver);
    let (exchange, message) = (PluginExchange::Outbound(number), encode(request).into());
    state.env.effects.push(Effect::Plugin { exchange, message });
    (number, result)
}

/// Returns a number that this instance has not passed to its process yet.
pub fn next_number(state: &mut State) -> u64 {
    state.outbound.last_request += 1;
    state.outbound.last_request
}

/// Completes the request `number` with the encoded result `message`.
pub fn on_result(state: &mut State, number: u64, message: &[u8]) {
    if let Some(waiter) = state.outbound.pending.remove(&number) {
        waiter.resolve(decode(message).unwrap_or_else(|| Err("malformed response".to_owned())));
    }
}

/// Discards the result of the request `number` if it has not arrived yet.
pub fn forget(state: &mut State, number: u64) {
    state.outbound.pending.remove(&number);
}
