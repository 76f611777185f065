//! Routes on the instance's HTTP port, and requests to other servers.
//!
//! ```no_run
//! # use basalt_plugin::{CallbackResult, PicoContext};
//! # fn start(context: &PicoContext) -> CallbackResult<()> {
//! use basalt_plugin::http::Response;
//!
//! context.http().get("/greetings/:name", |request| {
//!     request.authenticate()?;
//!     let name: String = request.param("name")?;
//!     Ok(Response::text(format!("Hello, {name}!")))
//! })?;
//! # Ok(()) }
//! ```
//!
//! Anyone who can reach the port can call a route, so a handler must authenticate its caller. A
//! handler's error becomes a JSON response whose status follows from its SQLSTATE:
//!
//! | SQLSTATE | status |
//! |---|---|
//! | P0001, class 22 | 400 |
//! | 28P01 | 401 |
//! | 42501 | 403 |
//! | P0002 | 404 |
//! | class 23 | 409 |
//! | classes 08, 40, 53 and 57 | 503 |
//! | any other, and a panic | 500, without the message |

use std::str::FromStr;
use std::time::Duration;

use basalt_plugin_abi::protocol::{
    HostCall, HttpFetch, HttpRequest, HttpResponse, Input, Output, Reply, Route,
};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::runtime::{call, current_context, unexpected};
use crate::{CallbackResult, Error, PicoContext};

/// The means of adding routes to a service.
pub struct Router(pub(crate) PicoContext);

/// A route that has been added. Dropping the handle leaves the route in place.
pub struct RouteHandle {
    context: PicoContext,
    number: u32,
}

/// A request that a route has received.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The method, in upper case.
    pub method: String,
    /// The path, still percent-encoded.
    pub path: String,
    /// The text after `?`, still percent-encoded.
    pub query: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The decoded values of the route's path parameters, by name.
    pub parameters: Vec<(String, String)>,
    /// The body, of up to 8 MB.
    pub body: Vec<u8>,
    /// The client's address.
    pub peer: String,
}

/// The response of a route, or of another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers. The server sets `content-length` and `connection` itself.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

/// A request to another server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Fetch {
    /// The method.
    pub method: String,
    /// An `http` or `https` URL. Certificates are verified against the system's roots.
    pub url: String,
    /// The headers.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
    /// The limit for the whole exchange, which is 30 seconds at first.
    pub timeout: Duration,
    /// The limit for the size of the response, which is 16 MB at first.
    pub response_bytes_max: u64,
}

impl Router {
    /// Returns the router of the service whose code is running.
    pub fn current() -> Result<Router, Error> {
        current_context().map(Router)
    }

    /// Makes `handler` serve the requests with `method`, or any method for `ANY`, and `path`. A
    /// segment `:name` matches any segment, and a final `*name` the rest of the path. Each request
    /// has a fiber of its own, and no transaction. A route for `GET` also serves `HEAD`.
    ///
    /// # Errors
    /// `42710` if the server or another plugin has the path.
    pub fn route(
        &self,
        method: &str,
        path: &str,
        handler: impl Fn(&Request) -> CallbackResult<Response> + 'static,
    ) -> Result<RouteHandle, Error> {
        let route = Route::Http { method: method.to_ascii_uppercase(), path: path.to_owned() };
        let run = move |input| {
            let Input::Http { request, parameters } = input else {
                return Err(unexpected().into());
            };
            let Response { status, headers, body } = handler(&Request::new(request, parameters))?;
            Ok(Output::Http(HttpResponse { status, headers, body }))
        };
        Ok(RouteHandle { context: self.0.clone(), number: self.0.register(route, run)? })
    }

    /// Adds a route for `GET` requests. See [`Router::route`].
    pub fn get(
        &self,
        path: &str,
        handler: impl Fn(&Request) -> CallbackResult<Response> + 'static,
    ) -> Result<RouteHandle, Error> {
        self.route("GET", path, handler)
    }

    /// Adds a route for `POST` requests. See [`Router::route`].
    pub fn post(
        &self,
        path: &str,
        handler: impl Fn(&Request) -> CallbackResult<Response> + 'static,
    ) -> Result<RouteHandle, Error> {
        self.route("POST", path, handler)
    }

    /// Adds a route for `PUT` requests. See [`Router::route`].
    pub fn put(
        &self,
        path: &str,
        handler: impl Fn(&Request) -> CallbackResult<Response> + 'static,
    ) -> Result<RouteHandle, Error> {
        self.route("PUT", path, handler)
    }

    /// Adds a route for `DELETE` requests. See [`Router::route`].
    pub fn delete(
        &self,
        path: &str,
        handler: impl Fn(&Request) -> CallbackResult<Response> + 'static,
    ) -> Result<RouteHandle, Error> {
        self.route("DELETE", path, handler)
    }
}

impl RouteHandle {
    /// Removes the route. Does nothing unless its service's code is running.
    pub fn remove(self) {
        self.context.unregister(self.number);
    }
}

impl Request {
    fn new(request: HttpRequest, mut parameters: Vec<(String, String)>) -> Request {
        let HttpRequest { method, target, headers, body, peer } = request;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        parameters.iter_mut().for_each(|(_, value)| *value = decode(value));
        Request {
            method,
            path: path.to_owned(),
            query: query.to_owned(),
            headers,
            parameters,
            body,
            peer,
        }
    }

    /// Returns the first header called `name`.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, value)| &**value)
    }

    /// Parses the path parameter `name`, or else the query parameter of that name.
    ///
    /// # Errors
    /// `22023` if it is missing or invalid.
    pub fn param<T: FromStr>(&self, name: &str) -> Result<T, Error> {
        let pairs = self.query.split('&').filter_map(|pair| pair.split_once('='));
        let query = pairs.map(|(key, value)| (decode(key), decode(&value.replace('+', " "))));
        let found = self.parameters.iter().cloned().chain(query).find(|(key, _)| key == name);
        let parsed = found.and_then(|(_, value)| value.parse().ok());
        parsed.ok_or_else(|| Error::invalid(format!("parameter \"{name}\" is missing or invalid")))
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    /// `22023` if it does not fit `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(Error::invalid)
    }

    /// Checks the request's `Basic` credentials with
    /// [`authenticate`](crate::authentication::authenticate), and returns the role's name. The
    /// handler still runs as the plugin's role.
    ///
    /// # Errors
    /// `28P01` if they are missing or wrong.
    pub fn authenticate(&self) -> Result<String, Error> {
        let header = self.header("authorization").and_then(|value| value.split_once(' '));
        let encoded = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let text = encoded.and_then(|(_, value)| {
            String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()
        });
        let Some((user, password)) = text.as_deref().and_then(|text| text.split_once(':')) else {
            return Err(Error::with_sqlstate("28P01", "authentication is required"));
        };
        crate::authentication::authenticate(user, password).map(|()| user.to_owned())
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Response {
    /// Creates a plain text response with the status 200.
    pub fn text(body: impl Into<String>) -> Response {
        let HttpResponse { status, headers, body } = HttpResponse::text(200, body);
        Response { status, headers, body }
    }

    /// Creates a JSON response with the status 200. The result type suits the end of a handler.
    pub fn json(value: impl Serialize) -> CallbackResult<Response> {
        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Ok(Response { status: 200, headers, body: serde_json::to_vec(&value)? })
    }

    /// Replaces the status code.
    #[must_use]
    pub fn with_status(self, status: u16) -> Response {
        Response { status, ..self }
    }
}

impl Fetch {
    /// Creates a request without headers or a body.
    pub fn new(method: &str, url: impl Into<String>) -> Fetch {
        Fetch {
            method: method.to_owned(),
            url: url.into(),
            headers: Vec::new(),
            body: Vec::new(),
            timeout: Duration::from_secs(30),
            response_bytes_max: 16 << 20,
        }
    }

    /// Sends the request and waits for the response. Redirects are not followed, and no proxy is
    /// used. The request may reuse the connection of an earlier one.
    ///
    /// # Errors
    /// `08006` if there is no complete response, in which case the server may still have received
    /// the request, or `25001` in a transaction.
    pub fn send(self) -> Result<Response, Error> {
        let Fetch { method, url, headers, body, timeout, response_bytes_max } = self;
        let request = HttpRequest { method, target: url, headers, body, peer: String::new() };
        let timeout_us = crate::time::micros(timeout);
        match call(&HostCall::Fetch(HttpFetch { request, timeout_us, response_bytes_max }))? {
            Reply::Http(HttpResponse { status, headers, body }) => {
                Ok(Response { status, headers, body })
            }
            _ => Err(unexpected()),
        }
    }
}
