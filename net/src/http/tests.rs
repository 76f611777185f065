//! Tests of the server's limits, over loopback. The test's own task takes the place of the reactor.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::message::{BODY_BYTES_MAX, PORT_BODY_BYTES_MAX};
use super::*;
use crate::platform::Endpoint;
use crate::tokio_platform::{TokioPlatform, block_on};

const PATIENCE: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(300);
const NO_TIMEOUTS: Timeouts = Timeouts { idle: PATIENCE, request: PATIENCE };
const HEAD: &str = "HEAD / HTTP/1.1\r\n\r\n";

struct Server {
    address: String,
    inbox: Rc<Inbox<TokioPlatform, ()>>,
}

/// Runs `test` on the thread of a new server that has `timeouts`.
fn run(timeouts: Timeouts, test: impl AsyncFnOnce(Server) + 'static) {
    let test = async move {
        let platform = TokioPlatform::new(Default::default(), None, None);
        let listener = platform.listen(&Endpoint::Tcp("127.0.0.1:0".to_owned())).await.unwrap();
        let (address, inbox) = (listener.address(), Rc::new(Inbox::new(Arc::default())));
        let policy = Policy::new(HttpAuth::Auto, &address, false);
        let server = Server { address, inbox: inbox.clone() };
        let port = Port { platform, inbox, policy, timeouts, body_bytes: Cell::new(0) };
        tokio::task::spawn_local(Rc::new(port).accept(listener));
        tokio::time::timeout(PATIENCE / 2, test(server)).await.expect("the test timed out");
    };
    block_on(test).unwrap();
}

impl Server {
    /// Sends `bytes` on a new connection.
    async fn send(&self, bytes: impl AsRef<[u8]>) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_all(bytes.as_ref()).await.unwrap();
        stream
    }

    /// Sends a request for a plugin with a body of `len` bytes.
    async fn post(&self, len: usize) -> TcpStream {
        let head = format!("POST /plugin HTTP/1.1\r\nContent-Length: {len}\r\n\r\n");
        self.send([head.into_bytes(), vec![0; len]].concat()).await
    }

    /// Waits for the only request that reaches the plugins, and returns it and its reply channel.
    async fn forwarded(&self) -> (HttpRequest, oneshot::Sender<Bytes>) {
        while self.inbox.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut inputs = Vec::new();
        self.inbox.take(&mut inputs);
        let Ok([ReactorInput::HttpRequest { message, reply }]) = <[_; 1]>::try_from(inputs) else {
            panic!("expected one request for a plugin");
        };
        (decode(&message).unwrap(), reply)
    }
}

/// Returns the status line and headers of the next response.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

/// Returns the status of each response, once the server has closed the connection.
async fn statuses(mut stream: TcpStream) -> Vec<u16> {
    let mut responses = Vec::new();
    // Closing a connection that has unread input resets it.
    let _ = stream.read_to_end(&mut responses).await;
    let responses = String::from_utf8(responses).unwrap();
    responses.split("HTTP/1.1 ").skip(1).map(|rest| rest[..3].parse().unwrap()).collect()
}

#[test]
fn health_is_a_status_code() {
    let report = r#"{"live": true, "ready": false}"#;
    assert_eq!(health(Some(report.to_owned()), "live").status, 200);
    assert_eq!(health(Some(report.to_owned()), "ready").status, 503);
    assert_eq!(health(Some("nonsense".to_owned()), "live").status, 503);
    assert_eq!(health(None, "live").status, 503);
}

#[test]
fn requests_are_answered_after_the_client_has_closed_its_side() {
    run(NO_TIMEOUTS, async |server| {
        let post = |rest: &str| format!("POST / HTTP/1.1\r\n{rest}");
        let chunked = |chunks: &str| post(&format!("Transfer-Encoding: chunked\r\n\r\n{chunks}"));
        let too_long = BODY_BYTES_MAX + 1;
        for (request, expected) in [
            (HEAD.repeat(2), &[200, 200][..]),
            ("GET http://localhost HTTP/1.1\r\n\r\n".to_owned(), &[200]),
            ("GET http://example.com/ HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), &[401]),
            (post("Content-Length: 1\r\n\r\na") + HEAD, &[405, 200]),
            (post("Content-Length: 1\r\nContent-Length: 2\r\n\r\nab") + HEAD, &[400]),
            (post("Content-Length: 2\r\n\r\na"), &[400]),
            (post(&format!("Content-Length: {too_long}\r\n\r\n")) + HEAD, &[413]),
            (post(&format!("Long: {}\r\n\r\n", "a".repeat(2 * HEAD_BYTES_MAX))), &[431]),
            (chunked("x\r\n") + HEAD, &[400]),
            (chunked(&format!("{too_long:x}\r\n{}\r\n0\r\n\r\n", "a".repeat(too_long))), &[413]),
        ] {
            let mut stream = server.send(&request).await;
            stream.shutdown().await.unwrap();
            assert_eq!(statuses(stream).await, expected, "{request:.100}");
        }
    });
}

#[test]
fn a_connection_of_a_plugin_outlives_the_idle_timeout_while_it_has_a_request() {
    run(Timeouts { idle: SHORT, ..NO_TIMEOUTS }, async |server| {
        let stream = server.send("GET /plugin?a HTTP/1.1\r\n\r\n".repeat(2)).await;
        for _ in 0..2 {
            let (request, reply) = server.forwarded().await;
            assert_eq!(request.target, "/plugin?a");
            for idle_request in ["", "GET / HT", "GET / HTTP/1.1\r\nHost: localhost\r\n"] {
                assert_eq!(statuses(server.send(idle_request).await).await, [0; 0]);
            }
            reply.send(encode(&HttpResponse::text(201, "")).into()).unwrap();
        }
        assert_eq!(statuses(stream).await, [201, 201]);
    });
}

#[test]
fn a_request_that_times_out_has_a_response() {
    run(Timeouts { request: SHORT, ..NO_TIMEOUTS }, async |server| {
        let slow_client = server.send("POST /plugin HTTP/1.1\r\nContent-Length: 2\r\n\r\na").await;
        assert_eq!(statuses(slow_client).await, [408]);
        let slow_handler = server.send("GET /plugin HTTP/1.0\r\n\r\n");
        assert!(read_head(&mut slow_handler.await).await.contains(" 504 "));
    });
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    run(Timeouts { idle: SHORT, ..NO_TIMEOUTS }, async |server| {
        let mut stream = server.send("").await;
        while stream.write_all("GET / HTTP/1.1\r\n\r\n".repeat(100).as_bytes()).await.is_ok() {}
    });
}

#[test]
fn connections_are_limited_and_the_last_ones_are_not_kept_alive() {
    run(NO_TIMEOUTS, async |server| {
        let mut open = Vec::new();
        for number in 1..=CONNECTIONS_MAX {
            let mut stream = server.send(HEAD).await;
            let is_last = read_head(&mut stream).await.contains("connection: close");
            assert_eq!(is_last, number >= PLUGIN_REQUESTS_MAX, "{number}");
            open.push(stream);
        }
        assert_eq!(statuses(server.send(HEAD).await).await, [0; 0]);
    });
}

#[test]
fn large_bodies_share_a_limit() {
    run(NO_TIMEOUTS, async |server| {
        let mut waiting = Vec::new();
        for _ in 0..PORT_BODY_BYTES_MAX / BODY_BYTES_MAX {
            waiting.push((server.post(BODY_BYTES_MAX).await, server.forwarded().await.1));
        }
        assert_eq!(statuses(server.post(1 << 20).await).await, [503]);
        let _small = server.post(1_000).await;
        assert_eq!(server.forwarded().await.0.body.len(), 1_000);

        let (mut stream, reply) = waiting.pop().unwrap();
        drop(reply);
        read_head(&mut stream).await;
        let _large = server.post(1 << 20).await;
        assert_eq!(server.forwarded().await.0.body.len(), 1 << 20);
    });
}

#[test]
fn a_busy_connection_lets_the_thread_poll_its_other_sockets() {
    const REQUESTS: usize = 1_000;
    run(NO_TIMEOUTS, async |server| {
        let stream = server.send(HEAD.repeat(REQUESTS)).await.into_std().unwrap();
        let (mut answered, mut buffer) = (0, vec![0; 1 << 20]);
        while answered < REQUESTS {
            // The reactor waits like this between two turns.
            tokio::task::yield_now().await;
            let len = std::io::Read::read(&mut &stream, &mut buffer).unwrap_or(0);
            let responses = String::from_utf8_lossy(&buffer[..len]).matches("200 OK").count();
            // The kernel may deliver the responses of several time slices together.
            assert!(responses <= REQUESTS / 4, "{responses} responses between two turns");
            answered += responses;
        }
    });
}
