//! Requests between services, on the same instance or on different ones.

use std::borrow::Cow;
use std::time::Duration;

use basalt_plugin_abi::protocol::{
    HostCall, Input, Output, Reply, Route, RpcTarget, ServiceIdentity,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::runtime::{call, unexpected};
use crate::time::{Instant, micros};
use crate::{Error, PicoContext, ServiceId};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of a request, of up to 8 MB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request<'a>(Cow<'a, [u8]>);

/// The body of a response, of up to 8 MB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response(Cow<'static, [u8]>);

macro_rules! message_pack {
    () => {
        /// Encodes `value` as MessagePack, with structs as maps.
        pub fn encode_rmp<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
            Ok(Self(rmp_serde::to_vec_named(value).map_err(Error::invalid)?.into()))
        }

        /// Encodes `value` as MessagePack, with structs as arrays.
        pub fn encode_rmp_unnamed<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
            Ok(Self(rmp_serde::to_vec(value).map_err(Error::invalid)?.into()))
        }

        /// Decodes the body as MessagePack, in either form.
        pub fn decode_rmp<'de, T: Deserialize<'de>>(&'de self) -> Result<T, Error> {
            rmp_serde::from_slice(&self.0).map_err(Error::invalid)
        }

        /// Returns the body.
        pub fn as_bytes(&self) -> &[u8] {
            &self.0
        }
    };
}

impl<'a> Request<'a> {
    message_pack!();

    /// Creates a request with the body `bytes`.
    pub fn from_bytes(bytes: &'a [u8]) -> Request<'a> {
        Request(bytes.into())
    }
}

impl Response {
    message_pack!();

    /// Creates a response without a body.
    pub fn empty() -> Response {
        Response::default()
    }

    /// Creates a response with a copy of `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Response {
        Response(bytes.to_vec().into())
    }

    /// Creates a response with the body `bytes`.
    pub fn from_static(bytes: &'static [u8]) -> Response {
        Response(bytes.into())
    }
}

/// The description of the request that a handler is serving.
#[derive(Debug)]
pub struct Context<'a> {
    request_id: Uuid,
    path: &'a str,
    service: &'a ServiceId,
}

impl Context<'_> {
    /// Returns the identifier that the sender has given the request.
    pub fn request_id(&self) -> Uuid {
        self.request_id
    }

    /// Returns the path of the route.
    pub fn path(&self) -> &str {
        self.path
    }

    /// Returns the name of the plugin.
    pub fn plugin_name(&self) -> &str {
        self.service.plugin()
    }

    /// Returns the name of the service.
    pub fn service_name(&self) -> &str {
        self.service.service()
    }

    /// Returns the version of the plugin that serves the request.
    pub fn plugin_version(&self) -> &str {
        self.service.version()
    }
}

/// The registration of an RPC handler.
///
/// ```no_run
/// # use basalt_plugin::transport::rpc::{Response, RouteBuilder};
/// # fn start(context: &basalt_plugin::PicoContext) -> Result<(), basalt_plugin::Error> {
/// RouteBuilder::from(context).path("/double").register(|request, _| {
///     Response::encode_rmp(&(request.decode_rmp::<i64>()? * 2))
/// })
/// # }
/// ```
#[must_use = "a route does nothing until it is registered"]
pub struct RouteBuilder<'a> {
    context: &'a PicoContext,
    path: &'a str,
}

impl<'a> RouteBuilder<'a> {
    /// Starts a route of the service `context`.
    pub fn from_pico_context(context: &'a PicoContext) -> RouteBuilder<'a> {
        RouteBuilder { context, path: "" }
    }

    /// Sets the path, which starts with a slash.
    pub fn path(self, path: &'a str) -> Self {
        RouteBuilder { path, ..self }
    }

    /// Makes `handler` serve the route. Each request has a fiber of its own, and no transaction.
    pub fn register<F>(self, handler: F) -> Result<(), Error>
    where
        F: Fn(Request<'_>, &mut Context<'_>) -> Result<Response, Error> + 'static,
    {
        let (path, service) = (self.path.to_owned(), self.context.make_service_id());
        let route = Route::Rpc { path: path.clone() };
        let run = move |input| {
            let Input::Rpc { request_id, body } = input else { return Err(unexpected().into()) };
            let mut context = Context {
                request_id: Uuid::from_bytes(request_id),
                path: &path,
                service: &service,
            };
            Ok(Output::Bytes(handler(Request(body.into()), &mut context)?.0.into_owned()))
        };
        self.context.register(route, run).map(drop)
    }
}

impl<'a> From<&'a PicoContext> for RouteBuilder<'a> {
    fn from(context: &'a PicoContext) -> RouteBuilder<'a> {
        RouteBuilder::from_pico_context(context)
    }
}

/// The instance that should serve a request. The flags select the leader of the replica set, as far
/// as the sender knows it.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub enum RequestTarget<'a> {
    /// Any instance on which the service is healthy, preferably this one.
    #[default]
    Any,
    /// The instance with this name.
    InstanceName(&'a str),
    /// The replica set that owns a bucket of this instance's tier, or of the default tier if this
    /// is a compute tier. The service must run in that tier.
    BucketId(u64, bool),
    /// The replica set that owns a bucket of a tier.
    TierAndBucketId(&'a str, u64, bool),
    /// The replica set with this name.
    ReplicasetName(&'a str, bool),
}

/// An RPC request.
///
/// ```no_run
/// # use basalt_plugin::transport::rpc::{Request, RequestBuilder, RequestTarget};
/// # fn send(context: &basalt_plugin::PicoContext) -> Result<i64, basalt_plugin::Error> {
/// let request = RequestBuilder::new(RequestTarget::Any).pico_context(context).path("/double");
/// request.input(Request::encode_rmp(&21)?).send()?.decode_rmp()
/// # }
/// ```
#[derive(Debug, Default)]
#[must_use = "a request does nothing until it is sent"]
pub struct RequestBuilder<'a> {
    target: RequestTarget<'a>,
    plugin: &'a str,
    service: &'a str,
    version: &'a str,
    path: &'a str,
    input: Request<'a>,
    timeout: Option<Duration>,
}

impl<'a> RequestBuilder<'a> {
    /// Starts a request to `target`.
    pub fn new(target: RequestTarget<'a>) -> RequestBuilder<'a> {
        RequestBuilder { target, ..RequestBuilder::default() }
    }

    /// Addresses the request to the same plugin, version and service as `context`.
    pub fn pico_context(self, context: &'a PicoContext) -> Self {
        self.plugin_service(context.plugin_name(), context.service_name())
            .plugin_version(context.plugin_version())
    }

    /// Addresses the request to a service of a plugin.
    pub fn plugin_service(self, plugin: &'a str, service: &'a str) -> Self {
        RequestBuilder { plugin, service, ..self }
    }

    /// Names the version that should serve the request. If the recipient does not run it, as can
    /// happen during an upgrade, its enabled version does.
    pub fn plugin_version(self, version: &'a str) -> Self {
        RequestBuilder { version, ..self }
    }

    /// Sets the path of the route.
    pub fn path(self, path: &'a str) -> Self {
        RequestBuilder { path, ..self }
    }

    /// Sets the body.
    pub fn input(self, input: Request<'a>) -> Self {
        RequestBuilder { input, ..self }
    }

    /// Sets the time to wait for the response, which is ten seconds by default.
    pub fn timeout(self, timeout: Duration) -> Self {
        RequestBuilder { timeout: Some(timeout), ..self }
    }

    /// Sets the timeout to the time that remains until `deadline`.
    pub fn deadline(self, deadline: Instant) -> Self {
        self.timeout(deadline - Instant::now())
    }

    /// Sends the request and waits for the response. The handler runs at most once.
    ///
    /// # Errors
    /// The handler's error, `42704` or `42883` for an unknown target or route, `57P03` if the
    /// request could not be delivered, `08007` if the handler may have run, or `25001` in a
    /// transaction.
    pub fn send(&self) -> Result<Response, Error> {
        let target = match self.target {
            RequestTarget::Any => RpcTarget::Any,
            RequestTarget::InstanceName(name) => RpcTarget::Instance(name.to_owned()),
            RequestTarget::BucketId(bucket, to_leader) => {
                RpcTarget::Bucket { tier: None, bucket, to_leader }
            }
            RequestTarget::TierAndBucketId(tier, bucket, to_leader) => {
                RpcTarget::Bucket { tier: Some(tier.to_owned()), bucket, to_leader }
            }
            RequestTarget::ReplicasetName(name, to_leader) => {
                RpcTarget::Replicaset { name: name.to_owned(), to_leader }
            }
        };
        let [plugin, version, service, path] =
            [self.plugin, self.version, self.service, self.path].map(str::to_owned);
        let (to, body) = (ServiceIdentity { plugin, version, service }, self.input.0.to_vec());
        let timeout_us = micros(self.timeout.unwrap_or(DEFAULT_TIMEOUT));
        match call(&HostCall::Rpc { target, to, path, body, timeout_us })? {
            Reply::Bytes(body) => Ok(Response(body.into())),
            _ => Err(unexpected()),
        }
    }
}
