//! Effects: the actions that an instance asks its host to perform.

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::disk::{DiskError, DiskOp};
use super::event::{PeerAddr, PluginExchange};
use super::time::Mono;

/// The traffic class of a peer message. Each lane has its own connection, and messages are ordered
/// only within a lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Lane {
    /// Small, latency-sensitive messages: Raft, leases and statements.
    Fast,
    /// Large transfers: snapshot chunks and bucket migrations.
    Bulk,
}

/// The reason that an instance stops. The host logs it, drops the instance and exits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum StopReason {
    /// A graceful shutdown (`Event::Shutdown`) has completed.
    Shutdown,
    /// The instance was removed from the cluster.
    Expelled,
    /// A disk operation failed. The disk's contents are now unknown, so no further writes may be
    /// acknowledged.
    DiskFailed(DiskError),
    /// The data on disk is unusable. The text tells the operator what to do.
    Unusable(String),
    /// The data on disk is unusable, but the instance can rejoin its cluster if it is restarted
    /// with the address of a peer. The text is for the operator.
    NeedsPeer(String),
    /// Acknowledged log entries are missing from the disk. The loss has been recorded on disk, so
    /// the instance rejoins under a new identity when it restarts.
    LostEntries(String),
    /// The cluster rejected this instance, for example because of a different cluster ID or an
    /// unknown tier.
    Rejected(String),
    /// This release is too old or too new for the cluster. The data directory is intact, and the
    /// text tells the operator which release to start.
    IncompatibleRelease(String),
    /// The rows or the log in the data directory do not fit in the memory limit. The directory is
    /// intact.
    OutOfMemory,
}

/// An action for the host to perform. Effects execute at the end of their turn, in order for each
/// destination.
///
/// An effect is ignored if it refers to a closed connection, a link that is down, or a request that
/// was already answered.
#[derive(Clone, Debug)]
pub enum Effect<M> {
    /// Sends a message, which is delivered as `Event::Peer`, even if the destination is this
    /// instance. Messages may be lost. They are reordered within one destination and lane only when
    /// the host replaces the connection that carries them.
    Send { to: PeerAddr, lane: Lane, msg: M },
    /// Sends bytes to a client, completely and in order while the connection lasts.
    /// `Event::Flushed` reports progress. The host buffers everything that the client has not read,
    /// so the instance must apply backpressure.
    Write { conn: ConnId, bytes: Bytes },
    /// Closes the connection once all written bytes are flushed, or after a grace period of a few
    /// seconds. `Event::Closed` follows.
    Close { conn: ConnId },
    /// Pauses or resumes reading from a connection, to bound its input queue. Bytes that were
    /// already read are still delivered, and bytes sent during the pause are delivered afterward. A
    /// disconnect may go unnoticed while the connection is paused.
    Throttle { conn: ConnId, paused: bool },
    /// Sets how long a client's machine may fail to acknowledge output before the host closes the
    /// connection. Zero restores the host's default.
    SetAckTimeout { conn: ConnId, timeout_ms: u32 },
    /// Submits a disk operation, which completes with `Event::DiskDone`. `op` must not have been
    /// used before.
    Disk { op: OpId, operation: DiskOp },
    /// Requests an `Event::Tick` at the given time, or immediately if that time has passed. Each
    /// `Wake` replaces the previous one, and the tick clears the request.
    Wake { at: Mono },
    /// Responds to an `Event::Inspect`.
    Inspected { request: u64, body: String },
    /// Sends the response of an inbound exchange, or the request of an outbound one. See
    /// `Event::Plugin`.
    Plugin { exchange: PluginExchange, message: Bytes },
    /// Ends the process. Output from earlier effects may still be sent, but later effects in the
    /// same turn may be dropped.
    Stop(StopReason),
}

/// The effects of one step, in order.
pub type Effects<M> = Vec<Effect<M>>;
