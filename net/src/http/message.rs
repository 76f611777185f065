//! Conversions between the requests and responses of hyper and those of the plugin interface.

use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};

/// The maximum size of a request's body, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The headers that describe the connection, which a plugin cannot set.
const FRAMING_HEADERS: [HeaderName; 3] =
    [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING];

/// Reads the body of a `request` from the client at `peer`.
///
/// # Errors
/// Returns the response for a body that is malformed or too large.
pub async fn read_request(
    request: Request<Incoming>,
    peer: String,
) -> Result<HttpRequest, HttpResponse> {
    let too_large = || HttpResponse::text(413, "the request is too large\n");
    let (head, body) = request.into_parts();
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(body) => body.to_bytes().into(),
        Err(error) if error.is::<LengthLimitError>() => return Err(too_large()),
        Err(_) => return Err(HttpResponse::text(400, "malformed HTTP request\n")),
    };
    let (method, target) = (head.method.to_string(), head.uri.to_string());
    Ok(HttpRequest { method, target, headers: to_pairs(&head.headers), body, peer })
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
