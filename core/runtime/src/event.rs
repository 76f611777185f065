//! Events: the inputs that a host delivers to an instance.

use std::sync::Arc;

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::disk::DiskResult;
use super::time::Mono;

/// The address of a peer: an instance's advertised `host:port`, or `client:N` for a peer connection
/// that announced no address, such as a status query. A `client:N` address can only be used for
/// responses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PeerAddr(pub Arc<str>);

impl PeerAddr {
    pub fn new(s: impl Into<Arc<str>>) -> PeerAddr {
        PeerAddr(s.into())
    }

    /// Returns whether the address belongs to a connection that announced no address, and therefore
    /// cannot be redialed.
    pub fn is_reply_only(&self) -> bool {
        self.0.starts_with("client:")
    }
}

/// The kind of a client connection, which determines how it is authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ConnKind {
    /// The PostgreSQL protocol over the network, with password authentication.
    Postgres,
    /// The PostgreSQL protocol over the local admin socket. The client is the superuser and needs
    /// no password.
    Admin,
}

/// A monitoring request from the host to the instance.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Inspect {
    /// Metrics in the Prometheus text format.
    Metrics,
    /// The cluster status as JSON, for `/api/v1/cluster`.
    Cluster,
    /// The health status as JSON, for `/health/live` and `/health/ready`. It has the fields `live`
    /// and `ready`, plus `waits_for` if the instance is not ready.
    Health,
}

/// One network request of a plugin and its response. The numbers of each direction are unique
/// within a process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PluginExchange {
    /// An HTTP request from a client to a plugin's route, numbered by the host. The host also uses
    /// one to have the instance check the credentials of an HTTP client.
    Inbound(u64),
    /// A plugin's HTTP request or socket operation, numbered by the instance.
    Outbound(u64),
}

/// The memory usage of the process, in bytes. If several instances share a process, each receives
/// its share.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct AllocatorMemory {
    /// Bytes currently allocated from the allocator.
    pub allocated: u64,
    /// The resident set size, which includes fragmentation and freed pages not yet returned to the
    /// OS.
    pub resident: u64,
}

/// An input to an instance. `M` is the type of messages between instances.
///
/// In addition to the guarantees on each variant, every host guarantees the following, which
/// [`contract`](super::host_contract) checks:
/// - Events arrive in *turns*. A turn is a batch of events that share one clock reading, followed
///   by an end-of-turn call. The monotonic clock never goes backward.
/// - No event arrives before [`Event::Boot`], or after the turn that emitted `Effect::Stop`.
/// - Events are ordered within one connection and within one lane of a link. Other events may be
///   reordered.
#[derive(Clone, Debug)]
pub enum Event<M> {
    /// The first event of a process, delivered once. The instance recovers from disk and then
    /// starts serving.
    Boot,
    /// The time requested by `Effect::Wake` has been reached. The tick is the last event of the
    /// first turn at or after that time. Early and spurious ticks are harmless.
    Tick,
    /// A client has connected. `conn` is never reused, and no earlier event refers to it.
    Accepted {
        conn: ConnId,
        kind: ConnKind,
        /// The client's address, for logs, `pg_stat_activity` and the limits on failed logins.
        remote: Box<str>,
    },
    /// The connection that was just accepted uses TLS, with a server certificate that has this hash
    /// for channel binding (RFC 5929). The event precedes the connection's `Bytes`.
    Encrypted { conn: ConnId, certificate_hash: Bytes },
    /// Bytes received from a client, in non-empty chunks of any size, without gaps. Bytes that the
    /// host had already read may still arrive after `Effect::Throttle` or `Effect::Close`.
    Bytes { conn: ConnId, bytes: Bytes },
    /// The operating system has accepted `bytes` more bytes from earlier `Effect::Write`s. This
    /// does not mean that the client has read them.
    ///
    /// Reports may be combined and delayed, but not past the next [`Event::Tick`], so timeout
    /// checks know which responses have been sent. As an exception, a write that does not fit in
    /// the socket buffers is reported only once all of it has been sent. The last bytes before
    /// [`Event::Closed`] may never be reported.
    Flushed { conn: ConnId, bytes: usize },
    /// The connection has ended: the client disconnected or was lost, or the host completed an
    /// `Effect::Close`. This is the last event for `conn` and arrives exactly once. Bytes that the
    /// client sent before closing are delivered first, unless the connection broke or was paused.
    Closed { conn: ConnId },
    /// A message from the peer with the advertised address `from`. Messages may be lost, most
    /// likely when a connection ends, and may also be duplicated or arbitrarily delayed.
    Peer { from: PeerAddr, msg: M },
    /// The link to `peer` is up. Link events are sent once per state change, and only for peers
    /// that this instance has sent to, that run in the same process, or that connected without an
    /// address. Messages sent between state changes may be lost. An instance has no link to itself.
    LinkUp { peer: PeerAddr },
    /// The link to `peer` is down. Follows a `LinkUp`, and may arrive seconds after the failure.
    LinkDown { peer: PeerAddr },
    /// The result of an `Effect::Disk`, delivered exactly once unless the process ends first.
    /// Operations on one file execute in order, but their completions may be reported out of order.
    DiskDone { op: OpId, result: DiskResult },
    /// A monitoring request with a unique `request` ID. The instance responds with
    /// `Effect::Inspected`, in this turn or a later one.
    Inspect { request: u64, subject: Inspect },
    /// The request of an inbound exchange, or the response or failure of an outbound one, which
    /// may never arrive. `message` is encoded as `basalt-plugin-abi` defines.
    Plugin { exchange: PluginExchange, message: Bytes },
    /// A memory usage sample, taken several times per second while the instance is active. Hosts
    /// that cannot measure memory never send it.
    Memory(AllocatorMemory),
    /// The time at which the host finished the previous turn, including the writes to its sockets.
    /// It accompanies the events of a turn and never causes one. Hosts whose turns take no time
    /// never send it.
    TurnEnded(Mono),
    /// A graceful shutdown request (SIGTERM). The instance transfers leadership, finishes
    /// acknowledged work, and then emits `Effect::Stop`. May arrive more than once.
    Shutdown,
}
