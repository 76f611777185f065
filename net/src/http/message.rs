//! The HTTP/1.1 encoding of the server's requests and responses.

use std::fmt::Write;

use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse};
use bytes::Bytes;

/// The maximum size of a request line and its headers, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The maximum size of a request's body, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The headers that describe the connection, which a plugin cannot set.
const FRAMING_HEADERS: [&str; 3] = ["connection", "content-length", "transfer-encoding"];

/// A request whose body may be incomplete.
pub struct RequestHead {
    pub request: HttpRequest,
    pub body_len: usize,
    /// Whether the client waits for permission to send the body.
    pub expects_continue: bool,
}

/// Parses the start of a request. Returns `None` if the headers are incomplete.
///
/// # Errors
/// Returns the response for a request that is malformed or too large.
pub fn parse_request(bytes: &[u8]) -> Result<Option<RequestHead>, HttpResponse> {
    let malformed = || HttpResponse::text(400, "malformed HTTP request\n");
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut parsed = httparse::Request::new(&mut headers);
    let head_len = match parsed.parse(bytes) {
        Ok(httparse::Status::Partial) if bytes.len() < HEAD_BYTES_MAX => return Ok(None),
        Ok(httparse::Status::Complete(len)) => len,
        _ => return Err(malformed()),
    };
    let headers = to_pairs(parsed.headers);
    if header(&headers, "transfer-encoding").is_some() {
        return Err(HttpResponse::text(411, "the request needs a Content-Length\n"));
    }
    let body_len = content_length(&headers).map_err(|_| malformed())?.unwrap_or(0);
    if body_len > BODY_BYTES_MAX {
        return Err(HttpResponse::text(413, "the request is too large\n"));
    }
    let expects_continue =
        header(&headers, "expect").is_some_and(|value| value.eq_ignore_ascii_case("100-continue"));
    let [method, target] =
        [parsed.method, parsed.path].map(|part| part.unwrap_or_default().to_owned());
    let request = HttpRequest {
        method,
        target,
        headers,
        body: bytes[head_len..].to_vec(),
        peer: String::new(),
    };
    Ok(Some(RequestHead { request, body_len, expects_continue }))
}

/// Converts parsed headers to pairs whose names are in lower case.
pub fn to_pairs(headers: &[httparse::Header<'_>]) -> Vec<(String, String)> {
    let pair = |header: &httparse::Header<'_>| {
        (header.name.to_ascii_lowercase(), String::from_utf8_lossy(header.value).into_owned())
    };
    headers.iter().map(pair).collect()
}

/// Returns the value of the first header called `name`.
pub fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| &**value)
}

/// Returns the declared length of a body. Fails if it is not a number, or there are several.
pub fn content_length(headers: &[(String, String)]) -> Result<Option<usize>, &'static str> {
    let mut values = headers.iter().filter(|(name, _)| name == "content-length");
    match (values.next().map(|(_, value)| value.parse()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(len)), None) => Ok(Some(len)),
        _ => Err("invalid Content-Length"),
    }
}

/// Returns whether `text` may be a method or the name of a header.
pub fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

/// Returns the lines for `headers`, without those that describe the connection. Returns `None` if a
/// header could inject others.
pub fn header_lines(headers: &[(String, String)]) -> Option<String> {
    let mut lines = String::new();
    for (name, value) in headers {
        if !is_token(name) || value.contains(['\r', '\n', '\0']) {
            return None;
        }
        if name.eq_ignore_ascii_case("content-type") {
            let _ = write!(lines, "Content-Type: {value}\r\n");
        } else if !FRAMING_HEADERS.iter().any(|own| own.eq_ignore_ascii_case(name)) {
            let _ = write!(lines, "{name}: {value}\r\n");
        }
    }
    Some(lines)
}

/// Encodes a response. Unless it `has_body`, as for a `HEAD` request, only its length is sent.
pub fn encode_response(response: &HttpResponse, has_body: bool) -> Bytes {
    let HttpResponse { status, headers, body } = response;
    let Some(mut lines) = header_lines(headers).filter(|_| (200..600).contains(status)) else {
        return encode_response(
            &HttpResponse::text(500, "the handler's response is invalid\n"),
            has_body,
        );
    };
    if header(headers, "cache-control").is_none() {
        lines += "Cache-Control: no-store\r\n";
    }
    let reason = match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        500 => "Internal Server Error",
        503 => "Service Unavailable",
        _ => "",
    };
    let head = format!(
        "HTTP/1.1 {status} {reason}\r\n{lines}Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), if has_body { body } else { &[] }].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_classified() {
        let cases = [
            ("GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\n\r\n", "GET /metrics?x=1 0 of 0"),
            ("GET / HTTP/1.0\r\n\r\n", "GET / 0 of 0"),
            ("GET / HTTP/1.1\r\nHost:", "partial"),
            ("POST / HTTP/1.1\r\nCONTENT-LENGTH: 5\r\n\r\nab", "POST / 2 of 5"),
            ("POST / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "400"),
            ("POST / HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n", "413"),
            ("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", "411"),
            ("\0\0\0\u{8}garbage\r\n\r\n", "400"),
        ];
        for (text, expected) in cases {
            let found = match parse_request(text.as_bytes()) {
                Ok(Some(RequestHead { request, body_len, .. })) => {
                    format!(
                        "{} {} {} of {body_len}",
                        request.method,
                        request.target,
                        request.body.len()
                    )
                }
                Ok(None) => "partial".to_owned(),
                Err(response) => response.status.to_string(),
            };
            assert_eq!(found, expected, "{text:?}");
        }
    }

    #[test]
    fn a_handler_cannot_change_the_framing() {
        let encode = |name: &str, value: &str| {
            let headers = vec![(name.to_owned(), value.to_owned())];
            let bytes =
                encode_response(&HttpResponse { status: 200, headers, body: vec![b'x'] }, true);
            String::from_utf8_lossy(&bytes).into_owned()
        };
        assert!(!encode("Content-Length", "77").contains("77"));
        assert!(encode("location", "/\r\nSet-Cookie: a").starts_with("HTTP/1.1 500"));
    }
}
