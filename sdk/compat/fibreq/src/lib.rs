//! An HTTP client for Basalt plugins, under the names of the `fibreq` crate.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<basalt_fibreq::Error>> {
//! let client = basalt_fibreq::ClientBuilder::new().build();
//! let response = client.get("https://rates.example/usd")?.send()?;
//! let rate: f64 = response.json()?;
//! # Ok(()) }
//! ```
//!
//! The server sends the requests, so only the calling fiber waits. In a simulation, stubs respond
//! instead.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use basalt_plugin::http::Fetch;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

type Result<T> = std::result::Result<T, Box<Error>>;

/// The reason why a request has no usable response.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A method, header, query or body cannot be encoded.
    InvalidRequest(String),
    /// There is no complete response. The server may have received the request.
    Failed(basalt_plugin::Error),
    /// The response cannot be decoded as requested.
    InvalidResponse(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::InvalidRequest(reason) => write!(f, "invalid HTTP request: {reason}"),
            Error::Failed(error) => error.fmt(f),
            Error::InvalidResponse(reason) => write!(f, "invalid HTTP response: {reason}"),
        }
    }
}

impl std::error::Error for Error {}

fn invalid_request(reason: impl fmt::Display) -> Box<Error> {
    Box::new(Error::InvalidRequest(reason.to_string()))
}

fn invalid_response(reason: impl fmt::Display) -> Box<Error> {
    Box::new(Error::InvalidResponse(reason.to_string()))
}

/// The settings of a [`Client`].
#[derive(Clone, Debug, Default)]
pub struct ClientBuilder(Client);

impl ClientBuilder {
    /// Starts with the default settings.
    pub fn new() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Limits the size of responses, which is 16 MB by default.
    #[must_use]
    pub fn max_response_size(self, bytes: usize) -> ClientBuilder {
        ClientBuilder(Client { response_bytes_max: Some(bytes as u64) })
    }

    /// Returns the client.
    pub fn build(self) -> Client {
        self.0
    }
}

/// The starting point of requests.
#[derive(Clone, Debug, Default)]
pub struct Client {
    response_bytes_max: Option<u64>,
}

impl Client {
    /// Starts a request with `method`.
    pub fn request(&self, method: impl AsRef<str>, url: impl AsRef<str>) -> Result<RequestBuilder> {
        let method = Method::from_bytes(method.as_ref().as_bytes()).map_err(invalid_request)?;
        let mut fetch = Fetch::new(method.as_str(), url.as_ref());
        fetch.response_bytes_max = self.response_bytes_max.unwrap_or(fetch.response_bytes_max);
        Ok(RequestBuilder(fetch))
    }

    /// Sends `request` and waits for the response.
    pub fn execute(&self, request: Request) -> Result<Response> {
        RequestBuilder(request.0).send()
    }

    /// Starts a `GET` request.
    pub fn get(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("GET", url)
    }

    /// Starts a `HEAD` request.
    pub fn head(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("HEAD", url)
    }

    /// Starts a `POST` request.
    pub fn post(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("POST", url)
    }

    /// Starts a `PUT` request.
    pub fn put(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("PUT", url)
    }

    /// Starts a `PATCH` request.
    pub fn patch(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("PATCH", url)
    }

    /// Starts a `DELETE` request.
    pub fn delete(&self, url: impl AsRef<str>) -> Result<RequestBuilder> {
        self.request("DELETE", url)
    }
}

/// The body of a request.
#[derive(Clone, Debug, Default)]
pub struct Body(Vec<u8>);

impl<T: Into<Vec<u8>>> From<T> for Body {
    fn from(bytes: T) -> Body {
        Body(bytes.into())
    }
}

/// A request that is ready for [`Client::execute`].
#[derive(Clone, Debug)]
pub struct Request(Fetch);

/// A request that is being put together.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is sent"]
pub struct RequestBuilder(Fetch);

impl RequestBuilder {
    /// Adds a header.
    pub fn header<K: TryInto<HeaderName>, V: TryInto<HeaderValue>>(
        self,
        key: K,
        value: V,
    ) -> Result<Self> {
        let name: HeaderName =
            key.try_into().map_err(|_| invalid_request("a header name is malformed"))?;
        let value: HeaderValue =
            value.try_into().map_err(|_| invalid_request("a header value is malformed"))?;
        Ok(self.with_header(name.as_str(), value.to_str().map_err(invalid_request)?))
    }

    /// Adds several headers.
    pub fn headers<K: TryInto<HeaderName>, V: TryInto<HeaderValue>>(
        self,
        headers: HashMap<K, V>,
    ) -> Result<Self> {
        headers.into_iter().try_fold(self, |request, (key, value)| request.header(key, value))
    }

    /// Adds `Basic` credentials.
    pub fn basic_auth<U: fmt::Display, P: fmt::Display>(
        self,
        username: U,
        password: Option<P>,
    ) -> Self {
        let password = password.map(|password| password.to_string()).unwrap_or_default();
        let encoded = BASE64_STANDARD.encode(format!("{username}:{password}"));
        self.with_header("authorization", &format!("Basic {encoded}"))
    }

    /// Adds a `Bearer` token.
    pub fn bearer_auth<T: fmt::Display>(self, token: T) -> Result<Self> {
        self.header("authorization", format!("Bearer {token}"))
    }

    /// Appends the fields of `query` to the URL.
    pub fn query<T: Serialize>(mut self, query: &T) -> Result<Self> {
        self.0.url.push(if self.0.url.contains('?') { '&' } else { '?' });
        self.0.url += &serde_urlencoded::to_string(query).map_err(invalid_request)?;
        Ok(self)
    }

    /// Sets the body.
    pub fn body<T: Into<Body>>(mut self, body: T) -> Self {
        self.0.body = body.into().0;
        self
    }

    /// Sets a JSON body and its content type.
    pub fn json<T: Serialize>(self, json: &T) -> Result<Self> {
        let body = serde_json::to_vec(json).map_err(invalid_request)?;
        Ok(self.body(body).with_header("content-type", "application/json"))
    }

    /// Limits the time of the whole exchange, which is 30 seconds by default.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout;
        self
    }

    /// Sets the same limit as [`RequestBuilder::request_timeout`].
    pub fn response_timeout(self, timeout: Duration) -> Self {
        self.request_timeout(timeout)
    }

    /// Returns the request without sending it.
    pub fn build(self) -> Request {
        Request(self.0)
    }

    /// Sends the request and waits for the response. This fails inside a transaction.
    pub fn send(self) -> Result<Response> {
        let response = self.0.send().map_err(Error::Failed)?;
        let mut headers = HeaderMap::new();
        for (name, value) in response.headers {
            let name = HeaderName::try_from(name).map_err(invalid_response)?;
            headers.append(name, HeaderValue::try_from(value).map_err(invalid_response)?);
        }
        let status = StatusCode::from_u16(response.status).map_err(invalid_response)?;
        Ok(Response { status, headers, body: response.body.into() })
    }

    fn with_header(mut self, name: &str, value: &str) -> Self {
        self.0.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Response {
    /// Returns the status code.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the headers.
    pub fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// Returns the length of the body.
    pub fn content_length(&self) -> Option<u64> {
        Some(self.body.len() as u64)
    }

    /// Returns the body.
    pub fn bytes(&self) -> Bytes {
        self.body.clone()
    }

    /// Returns the body as UTF-8 text.
    pub fn text(&self) -> Result<String> {
        String::from_utf8(self.body.to_vec()).map_err(invalid_response)
    }

    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(invalid_response)
    }

    /// Parses the body as a URL-encoded form.
    pub fn form<T: DeserializeOwned>(&self) -> Result<T> {
        serde_urlencoded::from_bytes(&self.body).map_err(invalid_response)
    }
}
