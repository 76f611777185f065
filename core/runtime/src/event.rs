//! What can happen to an instance.

use std::sync::Arc;

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::disk::DiskResult;

/// The advertised `host:port` of an instance, or `client:N` for a peer connection that announced
/// no address (a status query, for example); such an address is only good for answering.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PeerAddr(pub Arc<str>);

impl PeerAddr {
    pub fn new(s: impl Into<Arc<str>>) -> PeerAddr {
        PeerAddr(s.into())
    }

    /// Whether this is a connection that announced no address, and is never made again.
    pub fn is_only_for_answers(&self) -> bool {
        self.0.starts_with("client:")
    }
}

/// What speaks on a client connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ConnKind {
    /// PostgreSQL protocol over the network: passwords are checked.
    Postgres,
    /// PostgreSQL protocol over the local admin socket: the superuser, without a password.
    Admin,
}

/// A question of the shell about the instance.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Inspect {
    /// Prometheus text.
    Metrics,
    /// `/api/v1/cluster`: JSON.
    Cluster,
    /// `/health/live` and `/health/ready`: JSON with `live` and `ready`, and what it `waits_for` if it is not ready.
    Health,
}

/// What the process holds of the machine's memory, in bytes. Of several instances in one process each is told
/// its share.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HeldMemory {
    /// What the allocator has handed out and not got back.
    pub allocated: u64,
    /// What is in physical memory: freed blocks between others, and pages not yet returned, included.
    pub resident: u64,
}

/// One thing that happened. `M` is the message between instances.
///
/// What every shell promises, beside what stands at each event; [`contract`](super::contract) checks it:
/// - Events come in *turns*: some events under one reading of the clocks, then the end of the turn. The monotonic
///   clock never goes back.
/// - Nothing comes before [`Event::Boot`] or after the turn of an `Effect::Stop`.
/// - Events of one connection and of one lane of a link are in order; others may overtake.
#[derive(Clone, Debug)]
pub enum Event<M> {
    /// The first event of a process, once: recover from disk, then serve.
    Boot,
    /// The time asked for by `Effect::Wake` has come. It is the last event of its turn, which is the first one at
    /// or after that time. Early and spurious ticks are harmless.
    Tick,
    /// A client has connected. `conn` is new and never used again; nothing else names it before this.
    Accepted {
        conn: ConnId,
        kind: ConnKind,
        /// For logs and `pg_stat_activity` only.
        remote: Box<str>,
    },
    /// What a client sent, in pieces of any size but 0. Nothing is missing between two pieces. After
    /// `Effect::Throttle` and `Effect::Close` some that was read before may still come.
    Bytes { conn: ConnId, bytes: Bytes },
    /// So many bytes of earlier `Effect::Write`s have left the shell: the operating system took them, which does
    /// not say that the client has read them.
    ///
    /// Reports are sums and may be late, but no later than the next [`Event::Tick`]: whoever looks at the time
    /// knows which answers have left. One exception: a write that the client's side has no room for is reported
    /// when all of it has left. What leaves last before [`Event::Closed`] may never be reported.
    Flushed { conn: ConnId, bytes: usize },
    /// The connection is over: the client closed it or is lost, or the shell closed it after `Effect::Close`.
    /// Comes once for each connection, and no further event names `conn`. What the client sent before it closed
    /// comes first, unless the connection broke or was paused.
    Closed { conn: ConnId },
    /// A message, from the address that the sender advertises. Any may be missing, at the end of a connection most
    /// likely; it may even come twice, or long after it was sent.
    Peer { from: PeerAddr, msg: M },
    /// Messages to `peer` now have a way. Sent once per change, and only for peers that something was sent to, that
    /// live in the same process, or that asked without an address; messages in between may be lost. There is no
    /// link to oneself.
    LinkUp { peer: PeerAddr },
    /// The way is gone. Only after a `LinkUp`, and perhaps seconds late.
    LinkDown { peer: PeerAddr },
    /// The outcome of one `Effect::Disk`. Comes once for each, unless the process ends first. Operations on one file
    /// are carried out in order, but word of a later one may come first.
    DiskDone { op: OpId, result: DiskResult },
    /// Somebody asks; answered by `Effect::Inspected`, now or later. `request` is new.
    Inspect { request: u64, what: Inspect },
    /// Measured some times a second while the instance has anything to do; never where the shell cannot.
    Memory(HeldMemory),
    /// SIGTERM: hand leadership over, finish what was acknowledged, then `Effect::Stop`. May come again.
    Shutdown,
}
