//! The HTTP/1.1 client for the requests of plugins.
//!
//! Each request has a thread and a connection of its own, so that name resolution and TLS handshakes
//! take no time from the instance.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use basalt_core::plugin::abi::protocol::{HttpFetch, HttpRequest, HttpResponse};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tokio::sync::oneshot;

use super::message::{content_length, header, header_lines, is_token, to_pairs};

/// The maximum number of requests in progress, per instance.
const REQUESTS_MAX: usize = 64;
/// The longest timeout of a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The files in which operating systems keep their trusted certificates.
pub const ROOT_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The TLS configuration, which trusts the certificates in `SSL_CERT_FILE` or else the system's.
static TLS: LazyLock<Result<Arc<ClientConfig>, rustls::Error>> = LazyLock::new(|| {
    let chosen = std::env::var("SSL_CERT_FILE").ok();
    let mut files = chosen.as_deref().into_iter().chain(ROOT_FILES);
    let certificates = files.find_map(|file| CertificateDer::pem_file_iter(file).ok());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.into_iter().flatten().flatten());
    #[expect(deprecated, reason = "the provider with post-quantum key exchange is slow to build")]
    let builder =
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    Ok(builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth()
        .into())
});

/// The sender of one instance's outbound requests.
#[derive(Default)]
pub struct Client {
    /// A token of which each request in progress holds a clone.
    in_progress: Arc<()>,
}

impl Client {
    /// Sends `request` and returns its response.
    pub async fn send(&self, request: HttpFetch) -> io::Result<HttpResponse> {
        let (sender, receiver) = oneshot::channel();
        let token = self.in_progress.clone();
        if Arc::strong_count(&token) > REQUESTS_MAX + 1 {
            return Err(io::Error::other("too many requests are in progress"));
        }
        std::thread::Builder::new().name("http-client".to_owned()).spawn(move || {
            let _ = sender.send(fetch(&request));
            drop(token);
        })?;
        receiver.await.map_err(io::Error::other)?
    }
}

/// The parts of a URL.
#[derive(Debug, PartialEq, Eq)]
struct Url<'a> {
    is_tls: bool,
    /// The host and any port, as written.
    authority: &'a str,
    host: &'a str,
    port: u16,
    /// The path and query, which may be empty.
    path: &'a str,
}

impl Url<'_> {
    fn parse(text: &str) -> Option<Url<'_>> {
        let (scheme, rest) = text.split('#').next()?.split_once("://")?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let is_tls = scheme == "https";
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, if is_tls { 443 } else { 80 }),
        };
        let is_valid = (is_tls || scheme == "http")
            && !authority.contains('@')
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Url { is_tls, authority, host: host.trim_matches(['[', ']']), port, path })
    }
}

/// A connection whose operations fail at a deadline.
struct TimedStream {
    stream: TcpStream,
    deadline: Instant,
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(time_left(self.deadline)?))?;
        self.stream.read(buffer)
    }
}

impl Write for TimedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(time_left(self.deadline)?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn fetch(fetch: &HttpFetch) -> io::Result<HttpResponse> {
    let deadline = Instant::now() + TIMEOUT_MAX.min(Duration::from_micros(fetch.timeout_us));
    // The URL may contain secrets, so errors do not quote it.
    let url = Url::parse(&fetch.request.target).ok_or_else(|| io::Error::other("invalid URL"))?;
    let message = encode_request(&fetch.request, &url)
        .ok_or_else(|| io::Error::other("invalid method or header"))?;
    let mut connected = Err(ErrorKind::AddrNotAvailable.into());
    for address in (url.host, url.port).to_socket_addrs()? {
        connected =
            connected.or_else(|_| TcpStream::connect_timeout(&address, time_left(deadline)?));
    }
    let mut stream = TimedStream { stream: connected?, deadline };
    if !url.is_tls {
        return exchange(&mut stream, &message, fetch);
    }
    let name = ServerName::try_from(url.host.to_owned()).map_err(io::Error::other)?;
    let connection = TLS.clone().and_then(|config| ClientConnection::new(config, name));
    exchange(&mut StreamOwned::new(connection.map_err(io::Error::other)?, stream), &message, fetch)
}

fn encode_request(request: &HttpRequest, url: &Url<'_>) -> Option<Vec<u8>> {
    let HttpRequest { method, headers, body, .. } = request;
    let mut lines = header_lines(headers).filter(|_| is_token(method))?;
    if header(headers, "host").is_none() {
        lines.insert_str(0, &format!("Host: {}\r\n", url.authority));
    }
    if !body.is_empty() || !["GET", "HEAD"].contains(&method.as_str()) {
        lines += &format!("Content-Length: {}\r\n", body.len());
    }
    let slash = if url.path.starts_with('/') { "" } else { "/" };
    let head = format!("{method} {slash}{} HTTP/1.1\r\n{lines}Connection: close\r\n\r\n", url.path);
    Some([head.as_bytes(), body].concat())
}

/// The bytes of a response that have been received and not yet parsed.
struct Incoming<'a> {
    stream: io::Take<&'a mut dyn Read>,
    buffer: Vec<u8>,
}

impl Incoming<'_> {
    /// Reads more bytes. Returns `false` at the end of the stream.
    fn read_more(&mut self) -> io::Result<bool> {
        let mut bytes = [0; 16 << 10];
        let len = self.stream.read(&mut bytes)?;
        self.buffer.extend_from_slice(&bytes[..len]);
        if self.stream.limit() == 0 {
            Err(io::Error::other("the response is too large"))
        } else {
            Ok(len > 0)
        }
    }

    /// Removes a prefix that `parse` returns the length of, reading until it is complete.
    fn take<T>(
        &mut self,
        parse: impl Fn(&[u8]) -> io::Result<Option<(usize, T)>>,
    ) -> io::Result<T> {
        loop {
            if let Some((len, parsed)) = parse(&self.buffer)? {
                self.buffer.drain(..len);
                return Ok(parsed);
            }
            if !self.read_more()? {
                return Err(io::Error::other("the response is incomplete"));
            }
        }
    }

    fn take_bytes(&mut self, len: usize) -> io::Result<Vec<u8>> {
        self.take(|bytes| Ok(bytes.get(..len).map(|bytes| (len, bytes.to_vec()))))
    }
}

fn exchange(
    stream: &mut (impl Read + Write),
    message: &[u8],
    fetch: &HttpFetch,
) -> io::Result<HttpResponse> {
    stream.write_all(message).and_then(|()| stream.flush())?;
    read_response(stream, fetch.response_bytes_max, fetch.request.method == "HEAD")
}

fn read_response(stream: &mut dyn Read, bytes_max: u64, is_head: bool) -> io::Result<HttpResponse> {
    let mut incoming =
        Incoming { stream: Read::take(stream, bytes_max.saturating_add(1)), buffer: Vec::new() };
    let mut response = incoming.take(parse_head)?;
    while response.status < 200 {
        response = incoming.take(parse_head)?;
    }
    if is_head || [204, 304].contains(&response.status) {
        return Ok(response);
    }
    if header(&response.headers, "transfer-encoding").is_some() {
        while let len @ 1.. = incoming.take(parse_chunk_size)? {
            response.body.extend(incoming.take_bytes(len)?);
            incoming.take_bytes(2)?;
        }
    } else if let Some(len) = content_length(&response.headers).map_err(io::Error::other)? {
        response.body = incoming.take_bytes(len)?;
    } else {
        while incoming.read_more()? {}
        response.body = incoming.buffer;
    }
    Ok(response)
}

fn parse_head(bytes: &[u8]) -> io::Result<Option<(usize, HttpResponse)>> {
    let mut headers = [httparse::EMPTY_HEADER; 128];
    let mut parsed = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(len) = parsed.parse(bytes).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let status = parsed.code.unwrap_or_default();
    Ok(Some((len, HttpResponse { status, headers: to_pairs(parsed.headers), body: Vec::new() })))
}

fn parse_chunk_size(bytes: &[u8]) -> io::Result<Option<(usize, usize)>> {
    match httparse::parse_chunk_size(bytes).map_err(|_| io::Error::other("invalid chunk size"))? {
        httparse::Status::Complete((len, size)) => {
            Ok(Some((len, usize::try_from(size).unwrap_or(usize::MAX))))
        }
        httparse::Status::Partial => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_or_refused() {
        let url = Url { is_tls: true, authority: "[::1]", host: "::1", port: 443, path: "?a=b" };
        assert_eq!(Url::parse("https://[::1]?a=b#c"), Some(url));
        assert_eq!(Url::parse("http://h:81/x").map(|url| (url.port, url.path)), Some((81, "/x")));
        for text in ["ftp://h/", "h/x", "http://u:p@h:1/", "http://h/a b", "http://h:x/"] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }

    #[test]
    fn responses_must_be_complete_and_within_the_limit() {
        let cases = [
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc", "ab"),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
                "abc",
            ),
            ("HTTP/1.0 200 OK\r\n\r\nall", "all"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", "the response is incomplete"),
            (&format!("HTTP/1.0 200 OK\r\n\r\n{:100}", ""), "the response is too large"),
        ];
        for (text, expected) in cases {
            let body =
                read_response(&mut text.as_bytes(), 100, false).map(|response| response.body);
            let found = body
                .map_or_else(|error| error.to_string(), |body| String::from_utf8(body).unwrap());
            assert_eq!(found, expected);
        }
    }
}
