//! Conversions between the requests and responses of hyper and those of the plugin interface.

use std::cell::Cell;

use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};

/// The maximum size of a request's body, in bytes.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// The maximum total size of the bodies of a port's requests in progress, in bytes.
pub const PORT_BODY_BYTES_MAX: usize = 64 << 20;
/// The size up to which a body is always accepted, so that uploads cannot block small requests.
const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// The headers that describe the connection, which a plugin cannot set.
const FRAMING_HEADERS: [HeaderName; 3] =
    [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING];

/// One request's share of [`PORT_BODY_BYTES_MAX`]. Dropping it returns the share.
pub struct Reservation<'a> {
    /// The sum of the port's reservations.
    port_bytes: &'a Cell<usize>,
    bytes: usize,
}

impl<'a> Reservation<'a> {
    pub fn new(port_bytes: &'a Cell<usize>) -> Reservation<'a> {
        Reservation { port_bytes, bytes: 0 }
    }

    /// Adds `bytes` to the reservation. Returns false instead if the port has no room for them.
    fn grow(&mut self, bytes: usize) -> bool {
        let port_bytes = self.port_bytes.get() + bytes;
        if port_bytes > PORT_BODY_BYTES_MAX && self.bytes + bytes > SMALL_BODY_BYTES_MAX {
            return false;
        }
        self.port_bytes.set(port_bytes);
        self.bytes += bytes;
        true
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.port_bytes.set(self.port_bytes.get() - self.bytes);
    }
}

/// Reads a `request` from the client at `peer`, and charges its body to `reservation`.
///
/// # Errors
/// Returns the response for a body that is malformed or too large, or for which there is no room.
pub async fn read_request(
    request: Request<Incoming>,
    peer: String,
    reservation: &mut Reservation<'_>,
) -> Result<HttpRequest, HttpResponse> {
    let too_large = || HttpResponse::text(413, "the request is too large\n");
    let (mut head, mut incoming) = request.into_parts();
    if incoming.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    // Each chunk is copied, because even one of a single byte keeps a whole read buffer alive.
    let mut body = Vec::new();
    while let Some(frame) = incoming.frame().await {
        let frame = frame.map_err(|_| HttpResponse::text(400, "malformed HTTP request\n"))?;
        let Some(chunk) = frame.data_ref() else { continue };
        if body.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        if !reservation.grow(chunk.len()) {
            return Err(HttpResponse::text(503, "too many large requests are in progress\n"));
        }
        body.extend_from_slice(chunk);
    }
    // If the target is a whole URL, its authority replaces the Host header (RFC 9112, 3.2.2).
    if let Some(host) = head.uri.authority().and_then(|host| host.as_str().parse().ok()) {
        head.headers.insert(header::HOST, host);
    }
    let target = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    let (method, headers) = (head.method.to_string(), to_pairs(&head.headers));
    Ok(HttpRequest { method, target, headers, body, peer })
}

/// Converts `headers` to pairs whose names are in lower case.
pub fn to_pairs(headers: &HeaderMap) -> Vec<(String, String)> {
    let pair = |(name, value): (&HeaderName, &HeaderValue)| {
        (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    headers.iter().map(pair).collect()
}

/// Converts `pairs` to headers, without those that describe the connection. Returns `None` if one
/// is invalid, and so could inject others.
pub fn to_headers(pairs: &[(String, String)]) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let name = HeaderName::try_from(name).ok()?;
        if !FRAMING_HEADERS.contains(&name) {
            headers.try_append(name, HeaderValue::from_bytes(value.as_bytes()).ok()?).ok()?;
        }
    }
    Some(headers)
}

/// Returns the value of the first header called `name`.
pub fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| &**value)
}

/// Converts a handler's `response`, or returns one with status 500 if it is invalid.
pub fn to_response(response: HttpResponse) -> Response<Full<Bytes>> {
    let status = StatusCode::from_u16(response.status).ok();
    let status = status.filter(|status| (200..600).contains(&status.as_u16()));
    let Some((status, mut headers)) = status.zip(to_headers(&response.headers)) else {
        return to_response(HttpResponse::text(500, "the handler's response is invalid\n"));
    };
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    let mut converted = Response::new(Full::from(response.body));
    (*converted.status_mut(), *converted.headers_mut()) = (status, headers);
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_cannot_change_the_framing() {
        let convert = |name: &str, value: &str| {
            let headers = vec![(name.to_owned(), value.to_owned())];
            to_response(HttpResponse { status: 200, headers, body: vec![b'x'] })
        };
        assert!(!convert("Content-Length", "77").headers().contains_key(header::CONTENT_LENGTH));
        assert_eq!(convert("location", "/\r\nSet-Cookie: a").status(), 500);
    }
}
