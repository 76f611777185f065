//! The HTTP server for metrics, health checks, the cluster page and the routes of plugins. hyper
//! implements the protocol, and [`access`] admits each request.
//!
//! The server runs on the instance's thread, and its clients are anonymous. It therefore limits the
//! number of connections, the time that they take, the size of [requests](message), and the work
//! that each [connection](stream) does at once.

mod access;
mod client;
mod message;
mod stream;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use basalt_core::plugin::RESERVED_PATHS;
use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse, decode, encode};
use basalt_core::runtime::{Inspect, Mono};
use basalt_core::security::http::{GRANTED, METRICS_HEADER, access_request};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use tokio::sync::oneshot;

use crate::clients::accept_each;
use crate::inbox::{Inbox, ReactorInput};
use crate::metrics::render_certificate_expiry;
use crate::platform::{Listener, Platform, Reader, TlsNegotiation, with_timeout};
pub use access::HttpAuth;
use access::{Decision, Policy};
pub use client::Client;
use message::{Reservation, read_request, to_response};
use stream::Stream;

/// The maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// The maximum number of connections that wait for plugins. The rest keep health checks working
/// while handlers are slow.
pub const PLUGIN_REQUESTS_MAX: usize = 56;
const TIMEOUTS: Timeouts =
    Timeouts { idle: Duration::from_secs(10), request: Duration::from_secs(20) };
/// The maximum size of a request line and its headers, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// The cluster page. It is one document, so that it needs no further requests and no other paths.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let script = concat!(
        include_str!("page/elements.js"),
        include_str!("page/history.js"),
        include_str!("page/charts.js"),
        include_str!("page/main.js"),
    );
    include_str!("page/index.html")
        .replace("/* style */", include_str!("page/style.css"))
        .replace("/* script */", script)
});

/// The time limits of a connection. One of them applies at any moment.
#[derive(Clone, Copy)]
struct Timeouts {
    /// The time in which a client must read its previous response and send the head of a request.
    idle: Duration,
    /// The time from the head of a request until its response is ready.
    request: Duration,
}

/// Accepts HTTP connections on `listener` until the runtime stops, and serves each in its own task,
/// which reaches the reactor through `inbox`.
pub async fn accept<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    listener: P::Listener,
    auth: HttpAuth,
) {
    let policy = Policy::new(auth, &listener.address(), platform.tls_required().http);
    let port = Port { platform, inbox, policy, timeouts: TIMEOUTS, body_bytes: Cell::new(0) };
    Rc::new(port).accept(listener).await;
}

/// The state that the connections of a listener share. The listener and each connection hold one
/// reference to it.
struct Port<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    policy: Policy,
    timeouts: Timeouts,
    /// The total size of the bodies of the requests in progress.
    body_bytes: Cell<usize>,
}

impl<P: Platform, M: 'static> Port<P, M> {
    async fn accept(self: Rc<Self>, listener: P::Listener) {
        accept_each(&self.platform, &listener, |reader, writer, peer| {
            if self.connections() < CONNECTIONS_MAX {
                self.platform.spawn(self.clone().serve(reader, writer, peer));
            }
        })
        .await;
    }

    fn connections(self: &Rc<Self>) -> usize {
        Rc::strong_count(self) - 1
    }

    /// Serves the requests of the client at `peer` until it closes the connection or is idle.
    async fn serve(self: Rc<Self>, reader: P::Reader, writer: P::Writer, peer: String) {
        let (platform, idle) = (&self.platform, self.timeouts.idle);
        let idle_deadline = Cell::new(platform.now().mono + idle);
        let mut serving = pin!(async {
            let admitted = platform.negotiate_tls(TlsNegotiation::Direct, reader, writer);
            let Ok((reader, writer)) = admitted.await else { return };
            let is_encrypted = reader.is_encrypted();
            let service = service_fn(async |request| {
                idle_deadline.set(Mono::NEVER);
                let response = self.handle(request, peer.clone(), is_encrypted).await;
                idle_deadline.set(platform.now().mono + idle);
                Ok::<_, Infallible>(response)
            });
            let mut protocol = http1::Builder::new();
            protocol.half_close(true).auto_date_header(false).max_buf_size(HEAD_BYTES_MAX);
            let stream = Stream::new(platform.clone(), reader, writer);
            // A client that violates the protocol has had its response, if one could be sent.
            let _ = protocol.serve_connection(stream, service).await;
        });
        loop {
            // No wait is longer than `idle`, so none outlasts a deadline that is set during it.
            let left = idle_deadline.get().since(platform.now().mono).min(idle);
            if left.is_zero() || with_timeout(platform, left, &mut serving).await.is_some() {
                return;
            }
        }
    }

    /// Returns the response to `request`. A timeout also has a response, because clients repeat a
    /// request if a reused connection is closed without one.
    async fn handle(
        self: &Rc<Self>,
        request: Request<Incoming>,
        peer: String,
        is_encrypted: bool,
    ) -> Response<Full<Bytes>> {
        let mut is_read = false;
        let responding = async {
            let mut reservation = Reservation::new(&self.body_bytes);
            let request = match read_request(request, peer, &mut reservation).await {
                Ok(request) => request,
                Err(refusal) => return refusal,
            };
            is_read = true;
            let decision = self.policy.decide(&request, is_encrypted);
            respond(&self.platform, &self.inbox, request, decision, is_encrypted).await
        };
        let response = with_timeout(&self.platform, self.timeouts.request, responding).await;
        let mut response = to_response(match response {
            Some(response) => response,
            None if is_read => HttpResponse::text(504, "the request timed out\n"),
            None => HttpResponse::text(408, "the request's body did not arrive in time\n"),
        });
        // Idle connections must not take the places that health checks need.
        if !is_read || self.connections() >= PLUGIN_REQUESTS_MAX {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// Returns the response to `request`, for which the port's policy has made `decision`.
async fn respond<P: Platform, M>(
    platform: &P,
    inbox: &Inbox<P, M>,
    request: HttpRequest,
    decision: Decision,
    is_encrypted: bool,
) -> HttpResponse {
    let credentials = match decision {
        Decision::Serve => return route(platform, inbox, request).await,
        Decision::Refuse(response) => return response,
        Decision::Check(credentials) => credentials,
    };
    let (reply, verdict) = oneshot::channel();
    let mut check = access_request(credentials, request.peer.clone(), is_encrypted);
    if access::path(&request) == "/metrics" {
        check.headers.push((METRICS_HEADER.to_owned(), String::new()));
    }
    let message = encode(&check).into();
    inbox.push(ReactorInput::HttpAccess { message, reply });
    match verdict.await.ok().and_then(|message| decode::<HttpResponse>(&message)) {
        Some(verdict) if verdict.status == GRANTED => route(platform, inbox, request).await,
        refusal => refusal.unwrap_or_else(stopping),
    }
}

async fn route<P: Platform, M>(
    platform: &P,
    inbox: &Inbox<P, M>,
    request: HttpRequest,
) -> HttpResponse {
    // hyper omits the body of the response to a HEAD request.
    let is_get = ["GET", "HEAD"].contains(&request.method.as_str());
    let path = access::path(&request);
    if !RESERVED_PATHS.contains(&path) {
        let missing = if is_get { not_found } else { method_not_allowed };
        return forward(inbox, request).await.unwrap_or_else(missing);
    }
    match path {
        _ if !is_get => method_not_allowed(),
        "/" => page(200, "text/html; charset=utf-8", PAGE.clone()),
        "/metrics" => inspect(inbox, Inspect::Metrics).await.map_or_else(stopping, |mut body| {
            inbox.counters.render(&mut body);
            render_certificate_expiry(&mut body, platform.certificate_expiry());
            page(200, "text/plain; version=0.0.4", body)
        }),
        "/health/live" => health(inspect(inbox, Inspect::Health).await, "live"),
        "/health/ready" => health(inspect(inbox, Inspect::Health).await, "ready"),
        "/api/v1/cluster" => inspect(inbox, Inspect::Cluster).await.map_or_else(stopping, |body| {
            let permission = access::cross_origin_permission(&request, &body);
            let mut response = page(200, "application/json", body);
            response.headers.extend(permission);
            response
        }),
        _ => not_found(),
    }
}

/// Passes `request` to the plugins. Returns `None` if there are none.
async fn forward<P: Platform, M>(
    inbox: &Inbox<P, M>,
    request: HttpRequest,
) -> Option<HttpResponse> {
    let (reply, response) = oneshot::channel();
    inbox.push(ReactorInput::HttpRequest { message: encode(&request).into(), reply });
    // The body can be large, and the handler slow.
    drop(request);
    decode(&response.await.ok()?)
}

async fn inspect<P: Platform, M>(inbox: &Inbox<P, M>, subject: Inspect) -> Option<String> {
    let (reply, response) = oneshot::channel();
    inbox.push(ReactorInput::Inspect { subject, reply });
    response.await.ok()
}

fn health(body: Option<String>, field: &str) -> HttpResponse {
    let Some(body) = body else { return stopping() };
    let report: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    page(if report[field] == true { 200 } else { 503 }, "application/json", body)
}

fn page(status: u16, content_type: &str, body: String) -> HttpResponse {
    let headers = vec![("content-type".to_owned(), content_type.to_owned())];
    HttpResponse { status, headers, body: body.into_bytes() }
}

/// Returns the encoded response to a request beyond [`PLUGIN_REQUESTS_MAX`].
pub fn too_many_requests() -> Bytes {
    encode(&HttpResponse::text(503, "too many requests are in progress\n")).into()
}

fn not_found() -> HttpResponse {
    HttpResponse::text(404, "not found\n")
}

fn method_not_allowed() -> HttpResponse {
    let mut response = HttpResponse::text(405, "only GET and HEAD are supported\n");
    response.headers.push(("allow".to_owned(), "GET, HEAD".to_owned()));
    response
}

fn stopping() -> HttpResponse {
    HttpResponse::text(503, "the instance is shutting down\n")
}
