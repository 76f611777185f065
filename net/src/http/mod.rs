//! The HTTP server for metrics, health checks and the cluster page. It supports only `GET`, with
//! one request per connection.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::runtime::Inspect;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::clients::accept_each;
use crate::inbox::{Inbox, ReactorInput};
use crate::platform::{Platform, TlsNegotiation, Writer, with_timeout, write_all};

/// The maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// The maximum size of a request line and its headers, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The timeout for a whole connection, from accept to close.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const PAGE: &str = include_str!("page.html");

/// Accepts HTTP connections on `listener` until the runtime stops, and serves each in its own task,
/// which reaches the reactor through `inbox`.
pub async fn accept<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    listener: P::Listener,
) {
    let open = Rc::new(());
    accept_each(&platform, &listener, |reader, writer, _| {
        if Rc::strong_count(&open) <= CONNECTIONS_MAX {
            let exchange = exchange::<P, M>(platform.clone(), inbox.clone(), reader, writer);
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
    reader: P::Reader,
    writer: P::Writer,
) {
    let admitted = platform.negotiate_tls(TlsNegotiation::Direct, reader, writer).await;
    let Ok((mut reader, mut writer)) = admitted else { return };
    let mut head = Vec::new();
    let response = loop {
        match parse(&head) {
            Request::Partial if head.len() < HEAD_BYTES_MAX => {}
            Request::Get(path) => break route(&inbox, &path).await,
            Request::OtherMethod => break HttpResponse::text(405, "only GET is supported\n"),
            Request::Partial | Request::Bad => {
                break HttpResponse::text(400, "malformed HTTP request\n");
            }
        }
        let read = poll_fn(|context| {
            inbox.poll_read(&mut reader, context, |bytes| head.extend_from_slice(bytes))
        });
        let Ok(Some(())) = read.await else { return };
    };
    if write_all(&mut writer, response.encode()).await.is_ok() {
        let _ = poll_fn(|context| writer.poll_shutdown(context)).await;
    }
    // Wait for the client to close, because a reset could discard part of the response.
    while let Ok(Some(())) = poll_fn(|context| inbox.poll_read(&mut reader, context, |_| ())).await
    {
    }
}

#[derive(PartialEq, Eq, Debug)]
enum Request {
    Partial,
    Get(String),
    OtherMethod,
    Bad,
}

fn parse(head: &[u8]) -> Request {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(head) {
        Err(_) => Request::Bad,
        Ok(httparse::Status::Partial) => Request::Partial,
        Ok(httparse::Status::Complete(_)) if request.method != Some("GET") => Request::OtherMethod,
        Ok(httparse::Status::Complete(_)) => {
            let target = request.path.unwrap_or("/");
            Request::Get(target.split(['?', '#']).next().unwrap_or("/").to_owned())
        }
    }
}

async fn route<P: Platform, M>(inbox: &Inbox<P, M>, path: &str) -> HttpResponse {
    match path {
        "/" => HttpResponse {
            status: 200,
            content_type: "text/html; charset=utf-8",
            body: PAGE.to_owned(),
        },
        "/metrics" => match inspect(inbox, Inspect::Metrics).await {
            Some(mut body) => {
                inbox.counters.render(&mut body);
                HttpResponse { status: 200, content_type: "text/plain; version=0.0.4", body }
            }
            None => HttpResponse::stopping(),
        },
        "/health/live" => health(inspect(inbox, Inspect::Health).await, "live"),
        "/health/ready" => health(inspect(inbox, Inspect::Health).await, "ready"),
        "/api/v1/cluster" => match inspect(inbox, Inspect::Cluster).await {
            Some(body) => HttpResponse { status: 200, content_type: "application/json", body },
            None => HttpResponse::stopping(),
        },
        _ => HttpResponse::text(404, "not found\n"),
    }
}

async fn inspect<P: Platform, M>(inbox: &Inbox<P, M>, subject: Inspect) -> Option<String> {
    let (reply, response) = oneshot::channel();
    inbox.push(ReactorInput::Inspect { subject, reply });
    response.await.ok()
}

fn health(body: Option<String>, field: &str) -> HttpResponse {
    let Some(body) = body else { return HttpResponse::stopping() };
    let report: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    let status = if report[field] == true { 200 } else { 503 };
    HttpResponse { status, content_type: "application/json", body }
}

struct HttpResponse {
    status: u16,
    content_type: &'static str,
    body: String,
}

impl HttpResponse {
    fn text(status: u16, body: &str) -> HttpResponse {
        HttpResponse { status, content_type: "text/plain; charset=utf-8", body: body.to_owned() }
    }

    fn stopping() -> HttpResponse {
        HttpResponse::text(503, "the instance is shutting down\n")
    }

    fn encode(&self) -> Bytes {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            404 => "Not Found",
            405 => "Method Not Allowed",
            _ => "Service Unavailable",
        };
        Bytes::from(format!(
            "HTTP/1.1 {} {reason}\r\nContent-Type: {}\r\nContent-Length: {}\r\n\
             Cache-Control: no-store\r\nConnection: close\r\n\r\n{}",
            self.status,
            self.content_type,
            self.body.len(),
            self.body
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_classified() {
        let cases = [
            ("GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\n\r\n", Request::Get("/metrics".to_owned())),
            ("GET / HTTP/1.0\r\n\r\n", Request::Get("/".to_owned())),
            ("GET / HTTP/1.1\r\nHost:", Request::Partial),
            ("POST / HTTP/1.1\r\n\r\n", Request::OtherMethod),
            ("\0\0\0\u{8}garbage\r\n\r\n", Request::Bad),
        ];
        for (head, expected) in cases {
            assert_eq!(parse(head.as_bytes()), expected, "{head:?}");
        }
    }

    #[test]
    fn health_is_a_status_code() {
        let report = r#"{"live": true, "ready": false}"#;
        assert_eq!(health(Some(report.to_owned()), "live").status, 200);
        assert_eq!(health(Some(report.to_owned()), "ready").status, 503);
        assert_eq!(health(Some("nonsense".to_owned()), "live").status, 503);
        assert_eq!(health(None, "live").status, 503);
    }
}
