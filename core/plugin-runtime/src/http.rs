//! The HTTP routes of plugins.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlState};
use basalt_catalog::plugins::Plugins;
use basalt_plugin_abi::protocol::{HttpRequest, HttpResponse, Input, Output, Route};
use itertools::Itertools;

use crate::admission::{self, Lookup};
use crate::manager::PluginManager;

/// The values of a route's path parameters, by name.
type Parameters = Vec<(String, String)>;

/// Returns whether any plugin is enabled.
pub fn has_enabled_plugin(defs: &Plugins) -> bool {
    defs.values().any(|def| def.enabled.is_some())
}

/// Runs the handler of the route that matches `request`, and returns its response.
pub async fn serve(manager: &PluginManager, request: HttpRequest) -> HttpResponse {
    let path = request.target.split(['?', '#']).next().unwrap_or_default();
    let lookup = || match find(manager, &request.method, path) {
        // The process omits the body of the response.
        Lookup::Missing if request.method == "HEAD" => find(manager, "GET", path),
        found => found,
    };
    let (call, parameters) = match admission::admit(manager, lookup).await {
        Ok(Some(found)) => found,
        Ok(None) => return no_route(manager, path),
        Err(error) => return HttpResponse::text(503, format!("{}\n", error.message)),
    };
    match call.run(manager, Input::Http { request, parameters }).await {
        Ok(Output::Http(response)) => response,
        Ok(_) => HttpResponse::text(500, "the handler returned no response\n"),
        Err(error) => error_response(&error),
    }
}

/// Returns 405 if `path` has routes for other methods than that of the request, and otherwise 404.
fn no_route(manager: &PluginManager, path: &str) -> HttpResponse {
    let mut allowed = BTreeSet::new();
    for service in manager.state.services().into_iter().filter(|service| service.is_serving()) {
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
fn find(manager: &PluginManager, method: &str, path: &str) -> Lookup<Parameters> {
    let matches = |route: &Route| match route {
        Route::Http { method: allowed, path: pattern } if allowed == method || allowed == "ANY" => {
            match_path(pattern, path)
        }
        _ => None,
    };
    let mut result = Lookup::Missing;
    let Some(defs) = manager.defs() else { return result };
    for plugin in defs.keys() {
        match manager.find_handler(plugin, |service| service.find_route(matches)) {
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
