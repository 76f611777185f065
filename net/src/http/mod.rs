//! The HTTP server for metrics, health checks, the cluster page and the routes of plugins. It serves
//! one request per connection, after [`access`] has admitted it.

mod access;
mod client;
mod message;

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::plugin::RESERVED_PATHS;
use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse, decode, encode};
use basalt_core::runtime::Inspect;
use basalt_core::security::http::{GRANTED, access_request};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::clients::accept_each;
use crate::inbox::{Inbox, ReactorInput};
use crate::platform::{
    Listener, Platform, Reader, TlsNegotiation, Writer, with_timeout, write_all,
};
pub use access::HttpAuth;
use access::{Decision, Policy};
pub use client::{Client, ROOT_FILES};
use message::{RequestHead, encode_response, parse_request};

/// The maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// The maximum number of connections that wait for plugins. The rest keep health checks working
/// while handlers are slow.
pub const PLUGIN_REQUESTS_MAX: usize = 56;
/// The timeout for a whole connection, from accept to close.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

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
            let exchange =
                exchange::<P, M>(platform.clone(), inbox.clone(), policy, reader, writer, peer);
            let (platform, open) = (platform.clone(), open.clone());
            platform.clone().spawn(async move {
                let _open = open;
                with_timeout(&platform, REQUEST_TIMEOUT, exchange).await;
            });
        }
    })
    .await;
}

async fn exchange<P: Platform, M>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    policy: Policy,
    reader: P::Reader,
    writer: P::Writer,
    peer: String,
) {
    let admitted = platform.negotiate_tls(TlsNegotiation::Direct, reader, writer).await;
    let Ok((mut reader, mut writer)) = admitted else { return };
    let response = match read_request(&inbox, &mut reader, &mut writer).await {
        None => return,
        Some(Err(refusal)) => encode_response(&refusal, true),
        Some(Ok(request)) => {
            let has_body = request.method != "HEAD";
            let request = HttpRequest { peer, ..request };
            let decision = policy.decide(&request, reader.is_encrypted());
            encode_response(&respond(&inbox, request, decision).await, has_body)
        }
    };
    if write_all(&mut writer, response).await.is_ok() {
        let _ = poll_fn(|context| writer.poll_shutdown(context)).await;
    }
    // Wait for the client to close, because a reset could discard part of the response.
    while let Ok(Some(())) = poll_fn(|context| inbox.poll_read(&mut reader, context, |_| ())).await
    {
    }
}

/// Reads a request, or returns the response that refuses it. Returns `None` if the connection ends.
async fn read_request<P: Platform, M>(
    inbox: &Inbox<P, M>,
    reader: &mut P::Reader,
    writer: &mut P::Writer,
) -> Option<Result<HttpRequest, HttpResponse>> {
    let mut read_more = async |buffer: &mut Vec<u8>| {
        let read = poll_fn(|context| {
            inbox.poll_read(reader, context, |bytes| buffer.extend_from_slice(bytes))
        });
        read.await.ok().flatten()
    };
    let mut received = Vec::new();
    let RequestHead { mut request, body_len, expects_continue } = loop {
        match parse_request(&received) {
            Ok(None) => read_more(&mut received).await?,
            Ok(Some(head)) => break head,
            Err(refusal) => return Some(Err(refusal)),
        }
    };
    if expects_continue && request.body.len() < body_len {
        write_all(writer, Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n")).await.ok()?;
    }
    while request.body.len() < body_len {
        read_more(&mut request.body).await?;
    }
    request.body.truncate(body_len);
    Some(Ok(request))
}

/// Returns the response to `request`, for which the port's policy has made `decision`.
async fn respond<P: Platform, M>(
    inbox: &Inbox<P, M>,
    request: HttpRequest,
    decision: Decision,
) -> HttpResponse {
    let credentials = match decision {
        Decision::Serve => return route(inbox, request).await,
        Decision::Refuse(response) => return response,
        Decision::Check(credentials) => credentials,
    };
    let (reply, verdict) = oneshot::channel();
    let message = encode(&access_request(credentials, request.peer.clone())).into();
    inbox.push(ReactorInput::HttpAccess { message, reply });
    match verdict.await.ok().and_then(|message| decode::<HttpResponse>(&message)) {
        Some(verdict) if verdict.status == GRANTED => route(inbox, request).await,
        refusal => refusal.unwrap_or_else(stopping),
    }
}

async fn route<P: Platform, M>(inbox: &Inbox<P, M>, request: HttpRequest) -> HttpResponse {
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
