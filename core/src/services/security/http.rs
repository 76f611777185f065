//! The check of the credentials with which an HTTP client asks for the cluster page or the metrics.
//!
//! The host sends an [`access_request`] like a request for a plugin's route, and serves the page if
//! the response has the status [`GRANTED`]. Otherwise it passes the response on to the client.
//!
//! An instance without a [catalog lease](crate::services::catalog_lease) cannot tell whether a
//! password is still valid. It checks none, and answers a request for the metrics with only its
//! leadership, which the open health check reveals too. Alerts can then tell an outage from a
//! failed machine.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::{READ_ALL_STATS, User};
use basalt_cluster::admin::metrics::render_leadership;
use basalt_plugin_abi::network::Transport;
use basalt_plugin_abi::protocol::{HttpRequest, HttpResponse};
use basalt_session::audit::{LoginAttempt, LoginChannel};

use super::passwords;
use crate::context::state::InstanceHandle;

/// The status of the response that grants access.
pub const GRANTED: u16 = 204;
/// The target of an access request. The host never forwards a client's request for it.
pub(crate) const TARGET: &str = "/";
/// The header that an access request has if its client uses TLS.
const TLS_HEADER: &str = "tls";
/// The header that the host adds to an access request if its client asks for the metrics.
pub const METRICS_HEADER: &str = "metrics";

/// Returns the request that checks `credentials`, in the form `user:password`, of the client at the
/// address `peer`. It has none of the client's headers.
pub fn access_request(credentials: Vec<u8>, peer: String, is_encrypted: bool) -> HttpRequest {
    let (method, target) = ("GET".to_owned(), TARGET.to_owned());
    let headers = Vec::from_iter(is_encrypted.then(|| (TLS_HEADER.to_owned(), String::new())));
    HttpRequest { method, target, headers, body: credentials, peer }
}

/// Returns the response that asks a client for a name and password.
pub fn challenge() -> HttpResponse {
    let mut response =
        HttpResponse::text(401, "the name and password of a member of pg_monitor are required\n");
    let scheme = "Basic realm=\"basalt\", charset=\"UTF-8\"";
    response.headers.push(("www-authenticate".to_owned(), scheme.to_owned()));
    response
}

/// Answers an [`access_request`].
pub(crate) async fn check_access(instance: &InstanceHandle, request: &HttpRequest) -> HttpResponse {
    let credentials = str::from_utf8(&request.body).ok().and_then(|text| text.split_once(':'));
    let Some((user, password)) = credentials else { return challenge() };
    let client = Some(request.peer.as_str());
    let attempt = LoginAttempt { channel: LoginChannel::Http, user, client, session: None };
    let has_header = |wanted: &str| request.headers.iter().any(|(name, _)| name == wanted);
    let transport = if has_header(TLS_HEADER) { Transport::Tls } else { Transport::Plaintext };
    let login = passwords::log_in(instance, &attempt, &transport, password, may_monitor);
    let Err(error) = login.await else {
        return HttpResponse::text(GRANTED, "");
    };
    let status = match error.state {
        SqlState::InvalidPassword => return challenge(),
        SqlState::InvalidAuthorizationSpecification | SqlState::InsufficientPrivilege => 403,
        SqlState::CannotConnectNow if has_header(METRICS_HEADER) => {
            let state = instance.borrow();
            let groups = state.replicas.groups().map(|group| (group.id(), group.is_leader()));
            return HttpResponse::text(200, render_leadership(groups));
        }
        _ => 503,
    };
    let hint = error.fields.hint.as_ref().map(|hint| format!("{hint}\n")).unwrap_or_default();
    HttpResponse::text(status, format!("{}\n{hint}", error.message))
}

/// Requires the privilege that shows the statements of all sessions in SQL, as the page does.
fn may_monitor(catalog: &Catalog, role: &User) -> SqlResult<()> {
    if catalog.rights(role.id).includes(READ_ALL_STATS) {
        return Ok(());
    }
    Err(SqlError::new(SqlState::InsufficientPrivilege, "permission denied to monitor the cluster")
        .with_hint("Grant pg_monitor to the role."))
}
