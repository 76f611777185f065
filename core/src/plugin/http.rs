//! The HTTP routes of plugins.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlState};
use basalt_plugin_abi::protocol::{
    HttpRequest, HttpResponse, Input, Output, Route, decode, encode,
};
use basalt_runtime::{Effect, PluginExchange};
use itertools::Itertools;

use super::admission::{self, Lookup, plugin_defs};
use super::network;
use crate::security;
use crate::state::{InstanceHandle, State};

/// The values of a route's path parameters, by name.
type Parameters = Vec<(String, String)>;

/// Returns whether any plugin is enabled.
pub fn has_enabled_plugin(state: &State) -> bool {
    plugin_defs(&state.replicas).values().any(|def| def.enabled.is_some())
}

/// Handles an inbound request, or the result of an outbound one.
pub fn on_message(
    instance: &InstanceHandle,
    state: &mut State,
    exchange: PluginExchange,
    message: &[u8],
) {
    match exchange {
        PluginExchange::Outbound(number) => network::on_result(state, number, message),
        PluginExchange::Inbound(_) => {
            let (instance, request) = (instance.clone(), decode(message));
            state.env.spawner.spawn(async move {
                let response = match request {
                    Some(request) => serve(&instance, request).await,
                    None => HttpResponse::text(400, "malformed HTTP request\n"),
                };
                let message = encode(&response).into();
                instance.borrow_mut().env.effects.push(Effect::Plugin { exchange, message });
            });
        }
    }
}

async fn serve(instance: &InstanceHandle, request: HttpRequest) -> HttpResponse {
    if request.target == security::http::TARGET {
        return security::http::check_access(instance, &request).await;
    }
    let path = request.target.split(['?', '#']).next().unwrap_or_default();
    let lookup = |state: &State| match find(state, &request.method, path) {
        // The process omits the body of the response.
        Lookup::Missing if request.method == "HEAD" => find(state, "GET", path),
        found => found,
    };
    let (call, parameters) = match admission::admit(instance, lookup).await {
        Ok(Some(found)) => found,
        Ok(None) => return no_route(&instance.borrow(), path),
        Err(error) => return HttpResponse::text(503, format!("{}\n", error.message)),
    };
    match call.run(instance, Input::Http { request, parameters }).await {
        Ok(Output::Http(response)) => response,
        Ok(_) => HttpResponse::text(500, "the handler returned no response\n"),
        Err(error) => error_response(&error),
    }
}

/// Returns 405 if `path` has routes for other methods than that of the request, and otherwise 404.
fn no_route(state: &State, path: &str) -> HttpResponse {
    let mut allowed = BTreeSet::new();
    for service in state.plugins.services().filter(|service| service.is_serving()) {
        for (_, route) in service.routes.borrow().iter() {
            if let Route::Http { method, path: pattern } = route
                && match_path(pattern, path).is_some()
            {
                allowed.insert(method.clone());
            }
        }
    }
    if allowed.is_empty() {
        return HttpResponse::text(404, "not found\n");
    }
    let mut response = HttpResponse::text(405, "method not allowed\n");
    response.headers.push(("allow".to_owned(), allowed.iter().join(", ")));
    response
}

/// Returns the response for an error of a handler. The client is anonymous, so it learns the
/// message only if the request was at fault or the plugin has chosen the text.
fn error_response(error: &SqlError) -> HttpResponse {
    let code = error.state.code();
    let status = match (error.state, &code[..2]) {
        (SqlState::NoDataFound, _) => 404,
        (SqlState::InvalidPassword, _) => 401,
        (SqlState::InsufficientPrivilege, _) => 403,
        (SqlState::RaiseException, _) | (_, "22") => 400,
        (_, "23") => 409,
        (_, "08" | "40" | "53" | "57") => 503,
        _ => 500,
    };
    if status == 500 {
        tracing::warn!(%error, "a plugin's HTTP handler failed");
    }
    let message = if status == 500 { "internal error" } else { &error.message };
    let body = serde_json::json!({ "error": message, "sqlstate": code }).to_string();
    let mut headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    if status == 401 {
        headers.push(("www-authenticate".to_owned(), "Basic realm=\"basalt\"".to_owned()));
    }
    HttpResponse { status, headers, body: body.into_bytes() }
}

/// Looks for the handler of a request in all plugins. A service's earlier routes take precedence.
fn find(state: &State, method: &str, path: &str) -> Lookup<Parameters> {
    let matches = |route: &Route| match route {
        Route::Http { method: allowed, path: pattern } if allowed == method || allowed == "ANY" => {
            match_path(pattern, path)
        }
        _ => None,
    };
    let mut result = Lookup::Missing;
    for plugin in plugin_defs(&state.replicas).keys() {
        match state.plugins.find_handler(&state.env, &state.replicas, plugin, |service| {
            service.find_route(matches)
        }) {
            found @ Lookup::Found(..) => return found,
            Lookup::Missing => {}
            _ if matches!(result, Lookup::Pending) => {}
            other => result = other,
        }
    }
    result
}

/// Returns the parameters of `pattern` in `path`, still percent-encoded, if it matches.
pub fn match_path(pattern: &str, path: &str) -> Option<Parameters> {
    let (mut segments, mut parameters) = (path.split('/'), Vec::new());
    for expected in pattern.split('/') {
        if let Some(name) = expected.strip_prefix('*') {
            parameters.push((name.to_owned(), segments.collect::<Vec<_>>().join("/")));
            return Some(parameters);
        }
        match (expected.strip_prefix(':'), segments.next()?) {
            (Some(name), value) if !value.is_empty() => {
                parameters.push((name.to_owned(), value.to_owned()))
            }
            (None, value) if value == expected => {}
            _ => return None,
        }
    }
    segments.next().is_none().then_some(parameters)
}
