//! The HTTP server for metrics, health checks, the cluster page and the routes of plugins. hyper
//! implements the protocol, and [`access`] admits each request.

mod access;
mod client;
mod message;
mod stream;

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::plugin::RESERVED_PATHS;
use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse, decode, encode};
use basalt_core::runtime::Inspect;
use basalt_core::security::http::{GRANTED, access_request};
use bytes::Bytes;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use tokio::sync::oneshot;

use crate::clients::accept_each;
use crate::inbox::{Inbox, ReactorInput};
use crate::metrics::render_certificate_expiry;
use crate::platform::{Listener, Platform, Reader, TlsNegotiation, with_timeout};
pub use access::HttpAuth;
use access::{Decision, Policy};
pub use client::Client;
use message::{read_request, to_response};
use stream::Stream;

/// The maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// The maximum number of connections that wait for plugins. The rest keep health checks working
/// while handlers are slow.
pub const PLUGIN_REQUESTS_MAX: usize = 56;
/// The interval in which a connection must receive the head of a request, or complete a response.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a request line and its headers, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;

const PAGE: &str = include_str!("page.html");

/// Accepts HTTP connections on `listener` until the runtime stops, and serves each in its own task,
/// which reaches the reactor through `inbox`.
pub async fn accept<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    listener: P::Listener,
    auth: HttpAuth,
) {
    let policy = Policy::new(auth, &listener.address(), platform.tls_required().http);
    let open = Rc::new(());
    accept_each(&platform, &listener, |reader, writer, peer| {
        if Rc::strong_count(&open) <= CONNECTIONS_MAX {
            let (inbox, open) = (inbox.clone(), open.clone());
            let connection = Connection { platform: platform.clone(), inbox, policy, peer, open };
            platform.spawn(connection.serve(reader, writer));
        }
    })
    .await;
}

/// An accepted connection.
struct Connection<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    policy: Policy,
    peer: String,
    /// A token of which the listener and each of its connections hold a clone.
    open: Rc<()>,
}

impl<P: Platform, M> Connection<P, M> {
    /// Serves requests until the client closes the connection or makes no progress.
    async fn serve(self, reader: P::Reader, writer: P::Writer) {
        let has_progressed = Cell::new(false);
        let mut serving = pin!(async {
            let admitted = self.platform.negotiate_tls(TlsNegotiation::Direct, reader, writer);
            let Ok((reader, writer)) = admitted.await else { return };
            let is_encrypted = reader.is_encrypted();
            let handle = async |request| {
                has_progressed.set(true);
                let mut response =
                    to_response(match read_request(request, self.peer.clone()).await {
                        Ok(request) => {
                            let decision = self.policy.decide(&request, is_encrypted);
                            respond(&self.platform, &self.inbox, request, decision).await
                        }
                        Err(refusal) => refusal,
                    });
                // Idle connections must not take the places that health checks need.
                if Rc::strong_count(&self.open) > PLUGIN_REQUESTS_MAX {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                has_progressed.set(true);
                Ok::<_, Infallible>(response)
            };
            let mut protocol = http1::Builder::new();
            protocol.half_close(true).auto_date_header(false).max_buf_size(HEAD_BYTES_MAX);
            let service = service_fn(handle);
            // A client that violates the protocol has had its response, if one could be sent.
            let _ = protocol.serve_connection(Stream::<P>::new(reader, writer), service).await;
        });
        while with_timeout(&self.platform, PROGRESS_TIMEOUT, &mut serving).await.is_none()
            && has_progressed.take()
        {}
    }
}

/// Returns the response to `request`, for which the port's policy has made `decision`.
async fn respond<P: Platform, M>(
    platform: &P,
    inbox: &Inbox<P, M>,
    request: HttpRequest,
    decision: Decision,
) -> HttpResponse {
    let credentials = match decision {
        Decision::Serve => return route(platform, inbox, request).await,
        Decision::Refuse(response) => return response,
        Decision::Check(credentials) => credentials,
    };
    let (reply, verdict) = oneshot::channel();
    let message = encode(&access_request(credentials, request.peer.clone())).into();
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
    let is_get = request.method == "GET";
    let only_get = || HttpResponse::text(405, "only GET is supported\n");
    let path = access::path(&request);
    match path {
        _ if !RESERVED_PATHS.contains(&path) => {
            forward(inbox, &request).await.unwrap_or_else(|| match is_get {
                true => not_found(),
                false => only_get(),
            })
        }
        _ if !is_get => only_get(),
        "/" => page(200, "text/html; charset=utf-8", PAGE.to_owned()),
        "/metrics" => inspect(inbox, Inspect::Metrics).await.map_or_else(stopping, |mut body| {
            inbox.counters.render(&mut body);
            render_certificate_expiry(&mut body, platform.certificate_expiry());
            page(200, "text/plain; version=0.0.4", body)
        }),
        "/health/live" => health(inspect(inbox, Inspect::Health).await, "live"),
        "/health/ready" => health(inspect(inbox, Inspect::Health).await, "ready"),
        "/api/v1/cluster" => inspect(inbox, Inspect::Cluster)
            .await
            .map_or_else(stopping, |body| page(200, "application/json", body)),
        _ => not_found(),
    }
}

/// Passes `request` to the plugins. Returns `None` if there are none.
async fn forward<P: Platform, M>(
    inbox: &Inbox<P, M>,
    request: &HttpRequest,
) -> Option<HttpResponse> {
    let (reply, response) = oneshot::channel();
    inbox.push(ReactorInput::HttpRequest { message: encode(request).into(), reply });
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

fn stopping() -> HttpResponse {
    HttpResponse::text(503, "the instance is shutting down\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_a_status_code() {
        let report = r#"{"live": true, "ready": false}"#;
        assert_eq!(health(Some(report.to_owned()), "live").status, 200);
        assert_eq!(health(Some(report.to_owned()), "ready").status, 503);
        assert_eq!(health(Some("nonsense".to_owned()), "live").status, 503);
        assert_eq!(health(None, "live").status, 503);
    }
}
