//! The HTTP client for the requests of plugins.
//!
//! All requests run on one background thread, so that name resolution and TLS handshakes take no
//! time from the instances. They share its connections.

use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use basalt_core::plugin::abi::protocol::{HttpFetch, HttpResponse};
use rustls::RootCertStore;
use tokio::runtime::Handle;

use super::message::{to_headers, to_pairs};
use crate::tls_client::{self, Verification};

/// The maximum number of requests in progress, per instance.
const REQUESTS_MAX: usize = 64;
/// The longest timeout of a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

/// The runtime of the background thread, which starts with the first request.
static RUNTIME: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let run = move || runtime.block_on(std::future::pending::<()>());
    std::thread::Builder::new().name("http-client".to_owned()).spawn(run)?;
    Ok(handle)
});

/// The client, which trusts the certificates in `SSL_CERT_FILE` or else the system's. It follows no
/// redirect and uses no proxy.
static CLIENT: LazyLock<io::Result<reqwest::Client>> = LazyLock::new(|| {
    // Plain HTTP must work on a system without certificates.
    let roots = tls_client::read_roots(None).unwrap_or_else(|_| RootCertStore::empty());
    let tls = tls_client::config(Verification::Full, roots);
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy();
    builder.redirect(reqwest::redirect::Policy::none()).build().map_err(describe)
});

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
        initialized(&RUNTIME)?.spawn(fetch(request)).await?
    }
}

fn initialized<T>(result: &io::Result<T>) -> io::Result<&T> {
    result.as_ref().map_err(|error| io::Error::other(error.to_string()))
}

async fn fetch(fetch: HttpFetch) -> io::Result<HttpResponse> {
    let HttpFetch { request, timeout_us, response_bytes_max } = fetch;
    let (method, headers) = (request.method.parse().ok().zip(to_headers(&request.headers)))
        .ok_or_else(|| io::Error::other("invalid method or header"))?;
    let mut builder = initialized(&CLIENT)?
        .request(method, &request.target)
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
    use std::net::TcpListener;

    use basalt_core::plugin::abi::protocol::HttpRequest;

    use super::*;

    /// Returns the body of the response to a request for `target`, or the error.
    fn get(target: String) -> String {
        let (method, (headers, body, peer)) = ("GET".to_owned(), Default::default());
        let request = HttpRequest { method, target, headers, body, peer };
        let fetch = HttpFetch { request, timeout_us: 10_000_000, response_bytes_max: 50 };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        match runtime.block_on(Client::default().send(fetch)) {
            Ok(response) => String::from_utf8(response.body).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn responses_are_limited_and_redirects_are_not_followed() {
        let cases = [
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n", "a"),
            ("HTTP/1.0 302 Found\r\nLocation: /other\r\n\r\nmoved", "moved"),
            (&format!("HTTP/1.0 200 OK\r\n\r\n{:51}", ""), "the response is too large"),
        ];
        for (response, expected) in cases {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = listener.accept().unwrap();
                    assert!(stream.read(&mut [0; 1_000]).unwrap() > 0);
                    stream.write_all(response.as_bytes()).unwrap();
                });
                assert_eq!(get(format!("http://{}/", listener.local_addr().unwrap())), expected);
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
