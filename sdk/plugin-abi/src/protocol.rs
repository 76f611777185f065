//! The messages between the server and a plugin.
//!
//! The encoding identifies a variant by its position and has no field names. New variants go at
//! the end, and existing ones never change.

use std::convert::Infallible;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The SQLSTATEs that the interface itself uses.
pub mod sqlstate {
    /// `feature_not_supported`.
    pub const UNSUPPORTED: &str = "0A000";
    /// `external_routine_exception`: a panic, or a failed lifecycle callback.
    pub const EXTERNAL: &str = "38000";
    /// `object_not_in_prerequisite_state`.
    pub const NOT_AVAILABLE: &str = "55000";
    /// `query_canceled`.
    pub const CANCELED: &str = "57014";
    /// `raise_exception`: an error that a plugin's own code returned.
    pub const RAISED: &str = "P0001";
}

/// An SQL value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    Null,
    Bool(bool),
    /// An integer of any width.
    Int(i64),
    Float(f64),
    /// A `numeric` value, in decimal notation.
    Numeric(String),
    /// A string, or the text form of a type that has no variant of its own.
    Text(String),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A `timestamp` or `timestamptz`, in microseconds since 1970-01-01 UTC.
    Timestamp(i64),
    Uuid([u8; 16]),
    /// The elements of an array, in row-major order.
    Array(Vec<Value>),
}

/// The variant of [`Value`] that represents a Rust type or an SQL type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueKind {
    /// A Rust type that accepts every value.
    Any,
    Bool,
    Int,
    Float,
    Numeric,
    Text,
    Bytes,
    Timestamp,
    Uuid,
    Array,
}

/// An error of either side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The SQLSTATE.
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    /// Whether the plugin panicked.
    pub is_panic: bool,
}

/// A request from the server to a plugin. `service` is the number given in [`Callback::Start`], and
/// configurations are JSON objects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Callback {
    /// Lists the registered services, as [`Output::Services`].
    Describe,
    ValidateConfig {
        identity: ServiceIdentity,
        config: String,
    },
    /// Checks migration parameters: each of `changed` by itself, or `all` before they are used.
    ValidateMigrationContext {
        changed: Vec<(String, String)>,
        all: Option<Vec<(String, String)>>,
    },
    /// Creates and starts a service. If that fails, the service no longer exists.
    Start {
        service: u32,
        identity: ServiceIdentity,
        config: String,
    },
    /// Asks a service's jobs to end, and then stops and drops the service.
    Stop {
        service: u32,
    },
    Configure {
        service: u32,
        old: String,
        new: String,
    },
    ReplicasetLeaderChange {
        service: u32,
    },
    ClusterLeaderChange {
        service: u32,
    },
    HealthCheck {
        service: u32,
    },
    /// Runs a handler that the service has [registered](HostCall::Register).
    Run {
        service: u32,
        handler: u32,
        input: Input,
    },
}

/// The full name of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceIdentity {
    pub plugin: String,
    pub version: String,
    pub service: String,
}

/// The argument of a handler, which matches the kind of its [`Route`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Input {
    /// The argument of a job or metrics callback.
    None,
    /// The input parameters of a procedure. Its result is [`Output::Values`].
    Arguments(Vec<Value>),
    /// An RPC request. Its result is [`Output::Bytes`].
    Rpc {
        request_id: [u8; 16],
        #[serde(with = "serde_bytes")]
        body: Vec<u8>,
    },
    /// An HTTP request and the values of its path parameters. Its result is [`Output::Http`].
    Http { request: HttpRequest, parameters: Vec<(String, String)> },
}

/// The result of a [`Callback`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Output {
    None,
    /// The name and plugin version of each registered service.
    Services(Vec<(String, String)>),
    Values(Vec<Value>),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    Text(String),
    Http(HttpResponse),
}

/// The event for which a handler runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    Procedure {
        name: String,
        inputs: Vec<ValueKind>,
        outputs: Vec<ValueKind>,
    },
    Rpc {
        path: String,
    },
    /// An HTTP request. `method` may be `ANY`. In `path`, a segment `:name` matches any segment,
    /// and a final `*name` matches the rest.
    Http {
        method: String,
        path: String,
    },
    /// A request for metrics. The result is [`Output::Text`] in Prometheus's format.
    Metrics,
    /// The activation of the service, or now if it is active. The handler runs once.
    Job,
}

/// A request from a plugin to the server. Each variant names its [`Reply`] unless that is `Done`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HostCall {
    /// Returns `Info`.
    Info,
    /// Returns `Time`.
    Now,
    /// Writes to the server's log. The levels are 1 (error) to 5 (trace).
    Log {
        level: u8,
        message: String,
    },
    /// Adds a handler to the running service, replacing any other for the same event.
    Register {
        handler: u32,
        route: Route,
    },
    Unregister {
        handler: u32,
    },
    /// Waits until `key` is woken or the timeout expires. Returns `Flag(true)` if it was woken.
    Wait {
        key: u64,
        timeout_us: Option<u64>,
    },
    /// Ends all current waits for `key`.
    Wake {
        key: u64,
    },
    /// Lets other tasks run.
    Yield,
    /// Runs a statement. Returns `Rows`.
    Query {
        sql: String,
        params: Vec<Value>,
    },
    /// Begins a transaction. Returns `Flag(false)`, and does nothing, if one is in progress.
    Begin,
    /// Ends the transaction of `Begin`. Returns `Flag(true)` if it had a conflict, in which case a
    /// new transaction has begun and the plugin must repeat its work.
    End {
        commit: bool,
    },
    /// Checks a table's key and columns against the plugin's types. Returns `Table`.
    OpenTable {
        name: String,
        key: Vec<ValueKind>,
        columns: Vec<(String, ValueKind)>,
    },
    /// Accesses rows by key. Returns `Rows`, without column names.
    Access {
        table: u32,
        operation: Operation,
        values: Vec<Value>,
    },
    /// Returns the `Location` of the row with this primary key.
    Locate {
        table: u32,
        key: Vec<Value>,
    },
    /// Sends a request to a service and returns its response as `Bytes`.
    Rpc {
        target: RpcTarget,
        to: ServiceIdentity,
        path: String,
        #[serde(with = "serde_bytes")]
        body: Vec<u8>,
        timeout_us: u64,
    },
    /// Sends a request to another server. Returns `Http`.
    Fetch(HttpFetch),
    /// Returns `Flag(true)` if the role may log in with this password.
    Authenticate {
        user: String,
        password: String,
    },
    /// Returns the `Address` of the running service's TCP port, or `Done` if it has none.
    Listen,
    /// Waits for a connection to the service's port, and returns `Accepted`. Fails once the service
    /// is stopping.
    Accept,
    /// Returns the next `Bytes` of a connection, which are empty at its end, or `Done` if the
    /// timeout expires first.
    Receive {
        connection: u64,
        timeout_us: Option<u64>,
    },
    /// Waits until all `bytes` have been written to a connection.
    Send {
        connection: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Closes a connection.
    Close {
        connection: u64,
    },
}

/// An operation on an open table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    /// Reads the rows of one or more consecutive keys.
    Get,
    /// Inserts one row.
    Insert,
    /// Assigns the columns of one row, which must include its key.
    Update,
    /// Deletes the row of one key.
    Delete,
}

/// The instance that receives an RPC request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RpcTarget {
    Any,
    Instance(String),
    Replicaset {
        name: String,
        to_leader: bool,
    },
    /// The replica set that owns a bucket of `tier`. That defaults to the sender's tier if it has
    /// buckets, and otherwise to the default tier.
    Bucket {
        tier: Option<String>,
        bucket: u64,
        to_leader: bool,
    },
}

/// The result of a [`HostCall`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Failed(Failure),
    /// The invocation must end at once.
    Cancelled,
    Flag(bool),
    Info(Box<Info>),
    /// The clocks at the start of the instance's current turn, and the start of the transaction if
    /// there is one. The last two are in microseconds since 1970-01-01 UTC.
    Time {
        monotonic_ns: u64,
        wall_us: i64,
        transaction_us: i64,
    },
    /// The number of rows returned or changed, and the values of all rows, one after another.
    Rows {
        count: u64,
        columns: Vec<String>,
        values: Vec<Value>,
    },
    Table(u32),
    /// A row's bucket, and whether this instance leads the replica set that owns it.
    Location {
        bucket: u16,
        is_local: bool,
    },
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    Http(HttpResponse),
    /// The `host:port` of a listening socket.
    Address(String),
    /// The number of a new connection, and the client's `host:port`.
    Accepted {
        connection: u64,
        peer: String,
    },
}

/// The current state of the instance on which a plugin runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Info {
    /// The number of the service whose code is running, if any.
    pub service: Option<u32>,
    pub server_version: String,
    pub cluster_name: String,
    pub cluster_uuid: String,
    pub tier: String,
    pub replicaset_name: String,
    pub replicaset_uuid: String,
    pub instance_id: u64,
    pub instance_name: String,
    pub instance_uuid: String,
    pub address: String,
    pub is_replicaset_leader: bool,
    /// The instance that leads the ring, or 0 if none is known.
    pub ring_leader: u64,
    pub ring_term: u64,
    pub ring_applied: u64,
    /// Whether the instance is part of a simulation.
    pub is_simulated: bool,
}

/// An HTTP request. Header names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpRequest {
    pub method: String,
    /// The path and query of an inbound request, or the URL of an outbound one.
    pub target: String,
    pub headers: Vec<(String, String)>,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The client's address, or empty for an outbound request.
    pub peer: String,
}

/// An HTTP response. Header names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// An outbound HTTP request with its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpFetch {
    pub request: HttpRequest,
    pub timeout_us: u64,
    pub response_bytes_max: u64,
}

impl Failure {
    /// Creates an error with the SQLSTATE `code`.
    pub fn new(code: &str, message: impl Into<String>) -> Failure {
        Failure { code: code.to_owned(), message: message.into(), detail: None, is_panic: false }
    }
}

impl HttpResponse {
    /// Creates a plain text response.
    pub fn text(status: u16, body: impl Into<String>) -> HttpResponse {
        let headers = vec![("content-type".to_owned(), "text/plain; charset=utf-8".to_owned())];
        HttpResponse { status, headers, body: body.into().into_bytes() }
    }
}

impl Route {
    /// Returns whether a handler for this route replaces one for `other`.
    pub fn replaces(&self, other: &Route) -> bool {
        match (self, other) {
            (Route::Procedure { name, .. }, Route::Procedure { name: other, .. }) => name == other,
            (Route::Job, _) => false,
            _ => self == other,
        }
    }
}

impl HostCall {
    /// Returns whether the call can suspend its invocation. The others also work after the
    /// invocation has been canceled, so that destructors can release what they hold.
    pub fn may_wait(&self) -> bool {
        use HostCall::{Close, Info, Log, Now, Unregister, Wake};
        !matches!(self, Info | Now | Log { .. } | Unregister { .. } | Wake { .. } | Close { .. })
    }
}

/// Returns the encoding of `message`.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    encode_into(message, &mut bytes);
    bytes
}

/// Replaces the contents of `buffer` with the encoding of `message`.
pub fn encode_into(message: &impl Serialize, buffer: &mut Vec<u8>) {
    buffer.clear();
    // Encoding fails only for sequences of unknown length, which no message has.
    if postcard::serialize_with_flavor(message, Appender(buffer)).is_err() {
        buffer.clear();
    }
}

/// The output of the encoder. Unlike `postcard::to_extend`, it copies slices as a whole.
struct Appender<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match bytes {
            // Most slices are the encodings of tags and small numbers.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Decodes a message, or returns `None` if `bytes` are malformed.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last variant of each enum has the highest tag, so an insertion anywhere changes it.
    #[test]
    fn the_encoding_of_version_1_never_changes() {
        assert_eq!(encode(&Value::Array(vec![Value::Int(-2), Value::Null])), [9, 2, 2, 3, 0]);
        let input = Input::Http { request: HttpRequest::default(), parameters: Vec::new() };
        let run = Callback::Run { service: 1, handler: 2, input };
        assert_eq!(encode(&run), [9, 1, 2, 3, 0, 0, 0, 0, 0, 0]);
        let call = HostCall::Authenticate { user: "u".into(), password: String::new() };
        assert_eq!(encode(&call), [16, 1, b'u', 0]);
        assert_eq!(encode(&HostCall::Register { handler: 1, route: Route::Job }), [3, 1, 4]);
        let response = HttpResponse { status: 200, headers: Vec::new(), body: vec![7] };
        assert_eq!(encode(&Output::Http(response.clone())), [5, 200, 1, 0, 1, 7]);
        assert_eq!(encode(&Reply::Http(response))[0], 10);
        assert_eq!(encode(&HostCall::Close { connection: 7 }), [21, 7]);
        assert_eq!(encode(&Reply::Accepted { connection: 7, peer: String::new() }), [12, 7, 0]);
        assert_eq!((encode(&ValueKind::Array), encode(&Operation::Delete)), (vec![9], vec![3]));
    }

    /// An output of the encoder that counts the writes to it.
    struct WriteCount(usize);

    impl postcard::ser_flavors::Flavor for WriteCount {
        type Output = usize;
        type PushError = Infallible;
        type FinalizeError = Infallible;

        fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
            self.try_extend(&[byte])
        }

        fn try_extend(&mut self, _: &[u8]) -> Result<(), Infallible> {
            self.0 += 1;
            Ok(())
        }

        fn finalize(self) -> Result<usize, Infallible> {
            Ok(self.0)
        }
    }

    #[test]
    fn bodies_are_copied_as_a_whole() {
        let request = HttpRequest { body: vec![7; 1_000], ..HttpRequest::default() };
        let messages = (request, HttpResponse::text(200, "a".repeat(1_000)));
        let writes = postcard::serialize_with_flavor(&messages, WriteCount(0)).unwrap();
        assert!(writes < 100, "{writes}");
        assert_eq!(decode(&encode(&messages)), Some(messages));
    }
}
