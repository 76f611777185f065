//! Requests, responses and their context.

use std::collections::HashMap;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The values that middleware passes on to a handler.
#[derive(Clone, Debug, Default)]
pub struct Context {
    pub(crate) endpoint_path: String,
    values: HashMap<String, String>,
}

impl Context {
    /// Creates an empty context.
    pub fn new() -> Context {
        Context::default()
    }

    /// Creates an empty context, for work outside a request.
    pub fn background() -> Context {
        Context::default()
    }

    /// Stores `value` under `key`.
    pub fn put(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.values.insert(key.into(), value.into());
    }

    /// Returns the value stored under `key`.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Returns the path of the route, as it was registered.
    pub fn endpoint_path(&self) -> &str {
        &self.endpoint_path
    }
}

/// The client of a request.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The IP address.
    pub host: String,
    /// The TCP port.
    pub port: u32,
}

/// An HTTP request.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The method, in upper case.
    pub method: String,
    /// The path.
    pub path: String,
    /// The text after `?`.
    pub query: String,
    /// The headers, with names in lower case.
    pub headers: HashMap<String, String>,
    /// The values of the route's path parameters.
    pub stash: HashMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
    /// The client.
    pub peer: Peer,
}

impl Request {
    /// Parses the body as JSON.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.body)
    }

    /// Parses the query as a flat list of pairs.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, serde_urlencoded::de::Error> {
        serde_urlencoded::from_str(&self.query)
    }

    pub(crate) fn received(request: basalt_plugin::http::Request) -> Request {
        let (host, port) = request.peer.rsplit_once(':').unwrap_or_default();
        Request {
            peer: Peer { host: host.to_owned(), port: port.parse().unwrap_or_default() },
            method: request.method,
            path: request.path,
            query: request.query,
            headers: request.headers.into_iter().collect(),
            stash: request.parameters.into_iter().collect(),
            body: request.body,
        }
    }
}

/// An HTTP response. Every serializable value converts into a JSON response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u32,
    /// The headers.
    pub headers: HashMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    pub(crate) fn into_sent(self) -> basalt_plugin::http::Response {
        let mut headers: Vec<(String, String)> = self.headers.into_iter().collect();
        headers.sort();
        basalt_plugin::http::Response {
            status: self.status.try_into().unwrap_or(500),
            headers,
            body: self.body,
        }
    }
}

impl<T: Serialize> From<T> for Response {
    fn from(value: T) -> Response {
        match basalt_plugin::http::Response::json(value) {
            Ok(json) => Response {
                status: 200,
                headers: json.headers.into_iter().collect(),
                body: json.body,
            },
            Err(_) => Response { status: 500, headers: HashMap::new(), body: Vec::new() },
        }
    }
}
