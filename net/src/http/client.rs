//! The HTTP client for the requests of plugins.
//!
//! All requests run on one background thread, so that name resolution and TLS handshakes take no
//! time from the instances. They share its connections.
//!
//! No request follows a redirect or uses a proxy. Servers are verified with the certificates in
//! `SSL_CERT_FILE`, or else with the system's.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use basalt_core::plugin::abi::protocol::{HttpFetch, HttpResponse};
use reqwest::Url;
use rustls::{ClientConfig, RootCertStore};
use tokio::runtime::Handle;

use super::message::{to_headers, to_pairs};
use crate::affinity::CpuAffinity;
use crate::tls_client::{self, Verification};

/// The maximum number of requests in progress, per instance.
const REQUESTS_MAX: usize = 64;
/// The longest timeout of a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The maximum number of servers to which idle connections are kept.
const POOLS_MAX: usize = 8;
/// The maximum number of idle connections to one server.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// The time after which an idle connection is not reused. Many servers close one after five
/// seconds, and a request that is sent at that moment fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The runtime of the background thread, which starts with the first request.
static RUNTIME: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
    // Each name is resolved on a blocking thread, which a request's timeout does not stop.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().max_blocking_threads(REQUESTS_MAX).build()?;
    let handle = runtime.handle().clone();
    let run = move || {
        // The thread has inherited the core of the instance that sent the first request.
        if let Err(error) = CpuAffinity::of_process().and_then(|cores| cores.apply()) {
            tracing::warn!(%error, "could not unpin the HTTP client; it shares an instance's core");
        }
        runtime.block_on(std::future::pending::<()>());
    };
    std::thread::Builder::new().name("http-client".to_owned()).spawn(run)?;
    Ok(handle)
});

static TLS: LazyLock<ClientConfig> = LazyLock::new(|| {
    // Plain HTTP must work on a system without certificates.
    let roots = tls_client::read_roots(None).unwrap_or_else(|_| RootCertStore::empty());
    tls_client::config(Verification::Full, roots)
});

thread_local! {
    /// The connection pools of the background thread, by origin, with the last used one first.
    /// reqwest limits only the idle connections per server, so with a single pool, a plugin that
    /// calls many servers could use up the file descriptors of the process.
    static POOLS: RefCell<VecDeque<(String, reqwest::Client)>> = RefCell::default();
}

/// The sender of one instance's outbound requests.
#[derive(Default)]
pub struct Client {
    /// A token of which each request in progress holds a clone.
    in_progress: Rc<()>,
}

impl Client {
    /// Sends `request` and returns its response.
    pub async fn send(&self, request: HttpFetch) -> io::Result<HttpResponse> {
        let token = self.in_progress.clone();
        if Rc::strong_count(&token) > REQUESTS_MAX + 1 {
            return Err(io::Error::other("too many requests are in progress"));
        }
        let runtime = RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        runtime.spawn(fetch(request)).await?
    }
}

/// Returns the connection pool for the server of `url`. A new pool may close the least recently
/// used one, whose requests in progress still complete.
fn pool(url: &Url) -> reqwest::Result<reqwest::Client> {
    let origin = url.origin().ascii_serialization();
    POOLS.with_borrow_mut(|pools| {
        let position = pools.iter().position(|(known, _)| *known == origin);
        let pool = match position.and_then(|position| pools.remove(position)) {
            Some((_, pool)) => pool,
            None => reqwest::Client::builder()
                .tls_backend_preconfigured(TLS.clone())
                .no_proxy()
                .redirect(reqwest::redirect::Policy::none())
                .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .build()?,
        };
        pools.push_front((origin, pool.clone()));
        pools.truncate(POOLS_MAX);
        Ok(pool)
    })
}

async fn fetch(fetch: HttpFetch) -> io::Result<HttpResponse> {
    let HttpFetch { request, timeout_us, response_bytes_max } = fetch;
    let (method, headers) = (request.method.parse().ok().zip(to_headers(&request.headers)))
        .ok_or_else(|| io::Error::other("invalid method or header"))?;
    let url = Url::parse(&request.target)
        .map_err(|error| io::Error::other(format!("invalid URL: {error}")))?;
    let mut builder = pool(&url)
        .map_err(describe)?
        .request(method, url)
        .headers(headers)
        .timeout(TIMEOUT_MAX.min(Duration::from_micros(timeout_us)));
    if !request.body.is_empty() || !["GET", "HEAD"].contains(&request.method.as_str()) {
        builder = builder.header("content-length", request.body.len()).body(request.body);
    }
    let (mut response, mut body) = (builder.send().await.map_err(describe)?, Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        if (body.len() + chunk.len()) as u64 > response_bytes_max {
            return Err(io::Error::other("the response is too large"));
        }
        body.extend_from_slice(&chunk);
    }
    let (status, headers) = (response.status().as_u16(), to_pairs(response.headers()));
    Ok(HttpResponse { status, headers, body })
}

/// Returns the root cause of `error`. It never quotes the URL, which may contain secrets.
fn describe(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |cause| (*cause).source());
    io::Error::other(causes.last().map(ToString::to_string).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::process::Command;

    use basalt_core::plugin::abi::protocol::HttpRequest;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    fn request(target: String, timeout: Duration) -> HttpFetch {
        let request = HttpRequest { method: "GET".to_owned(), target, ..HttpRequest::default() };
        HttpFetch { request, timeout_us: timeout.as_micros() as u64, response_bytes_max: 50 }
    }

    fn body_or_error(result: io::Result<HttpResponse>) -> String {
        result.map_or_else(|error| error.to_string(), |ok| String::from_utf8(ok.body).unwrap())
    }

    /// Returns the body of the response to a request for `target`, or the error.
    fn get(target: String) -> String {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        body_or_error(runtime.block_on(Client::default().send(request(target, PATIENCE))))
    }

    fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        (listener, url)
    }

    /// Accepts a connection, answers its first `requests`, and returns it.
    fn answer(listener: TcpListener, requests: usize) -> TcpStream {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        for _ in 0..requests {
            assert!(stream.read(&mut [0; 1_000]).unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").unwrap();
        }
        stream
    }

    #[tokio::test]
    async fn connections_are_reused_but_kept_only_for_the_last_servers() {
        let mut streams = Vec::new();
        for _ in 0..=POOLS_MAX {
            let (listener, url) = listen();
            let server = tokio::task::spawn_blocking(move || answer(listener, 2));
            for _ in 0..2 {
                assert_eq!(body_or_error(fetch(request(url.clone(), PATIENCE)).await), "ok");
            }
            streams.push(server.await.unwrap());
        }
        // The connection must end before its idle timeout could be the reason.
        streams[0].set_read_timeout(Some(IDLE_TIMEOUT / 2)).unwrap();
        let closed = tokio::task::spawn_blocking(move || streams[0].read(&mut [0]));
        assert_eq!(closed.await.unwrap().unwrap(), 0);
    }

    #[tokio::test]
    async fn a_server_that_stops_in_the_body_causes_a_timeout() {
        let (listener, url) = listen();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 1_000]);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no");
            stream
        });
        let error = body_or_error(fetch(request(url, Duration::from_millis(500))).await);
        assert_eq!(error, "operation timed out");
        drop(server);
    }

    #[tokio::test]
    async fn an_instance_has_a_limited_number_of_requests_in_progress() {
        let (client, (_silent, url)) = (Client::default(), listen());
        let send = || Box::pin(client.send(request(url.clone(), PATIENCE)));
        let mut waiting: Vec<_> = (0..REQUESTS_MAX).map(|_| send()).collect();
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        assert!(waiting.iter_mut().all(|request| request.as_mut().poll(context).is_pending()));
        assert_eq!(body_or_error(send().await), "too many requests are in progress");
    }

    /// Runs itself in a new process, whose first request it then controls.
    #[test]
    fn requests_inherit_neither_a_proxy_nor_the_core_of_the_instance() {
        const PROXY: &str = "http://127.0.0.1:1";
        if std::env::var("http_proxy").as_deref() != Ok(PROXY) {
            let mut test = Command::new(std::env::current_exe().unwrap());
            test.arg("requests_inherit_neither").env_clear().env("http_proxy", PROXY);
            let output = String::from_utf8(test.output().unwrap().stdout).unwrap();
            return assert!(output.contains(" 1 passed"), "{output}");
        }
        let all_cores = CpuAffinity::current().unwrap();
        let (listener, url) = listen();
        std::thread::spawn(move || answer(listener, 1));
        let instance = std::thread::spawn(move || {
            CpuAffinity::single(rustix::thread::sched_getcpu()).unwrap().apply().unwrap();
            get(url)
        });
        assert_eq!(instance.join().unwrap(), "ok");
        let runtime = RUNTIME.as_ref().unwrap();
        let cores = runtime.block_on(runtime.spawn(async { CpuAffinity::current().unwrap() }));
        assert_eq!(cores.unwrap(), all_cores);
    }

    #[test]
    fn responses_are_limited_and_redirects_are_not_followed() {
        let cases = [
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n", "a"),
            ("HTTP/1.0 302 Found\r\nLocation: /other\r\n\r\nmoved", "moved"),
            (&format!("HTTP/1.0 200 OK\r\n\r\n{:51}", ""), "the response is too large"),
        ];
        for (response, expected) in cases {
            let (listener, url) = listen();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = listener.accept().unwrap();
                    assert!(stream.read(&mut [0; 1_000]).unwrap() > 0);
                    stream.write_all(response.as_bytes()).unwrap();
                });
                assert_eq!(get(url), expected);
            });
        }
    }

    #[test]
    fn errors_do_not_quote_the_url() {
        for target in ["ftp://host/?key=secret", "http://127.0.0.1:1/?key=secret", "secret"] {
            let error = get(target.to_owned());
            assert!(!error.is_empty() && !error.contains("secret"), "{error}");
        }
    }
}
