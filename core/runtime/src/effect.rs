//! What an instance wants done.

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::disk::DiskOp;
use super::event::PeerAddr;
use super::time::Mono;

/// Which of the connections to a peer carries a message. Order is kept within a lane only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Lane {
    /// Raft, leases, statements: small and urgent.
    Fast,
    /// Snapshot chunks, bucket moves.
    Bulk,
}

/// Why an instance stops for good. The shell logs it, drops the instance and exits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum StopReason {
    /// `Event::Shutdown` was carried out.
    Shutdown,
    /// Removed from the cluster.
    Expelled,
    /// The disk failed: what it holds is unknown, so nothing may be acknowledged any more.
    DiskFailed(String),
    /// What is on disk cannot be used; the text says what to do.
    Unusable(String),
    /// What was acknowledged is gone from the disk, which has been noted there: started again, the
    /// instance comes back as a new one.
    LostEntries(String),
    /// The cluster refused this instance (other cluster id, unknown tier, newer version …).
    Refused(String),
}

/// One thing to do. Effects are carried out in order for each destination, at the end of their turn.
///
/// Whatever names a connection that is closed, a link that is down or a request that is answered does nothing.
#[derive(Clone, Debug)]
pub enum Effect<M> {
    /// Sends a message; it comes as `Event::Peer`, also to oneself. It may be lost, and is never reordered within
    /// (destination, lane).
    Send { to: PeerAddr, lane: Lane, msg: M },
    /// Sends bytes to a client, all of them and in order while the connection lasts; `Event::Flushed` tells what
    /// has left. The shell keeps whatever the client does not take: the instance bounds how much that is.
    Write { conn: ConnId, bytes: Bytes },
    /// Closes the connection once everything written has left, or the client has had some seconds to take it.
    /// `Event::Closed` follows.
    Close { conn: ConnId },
    /// Pauses (`true`) or resumes reading from a connection, to bound its input queue. What was read before still
    /// comes; what the client sends meanwhile comes later. The end of a paused connection may go unnoticed.
    Throttle { conn: ConnId, paused: bool },
    /// Carries out an operation; `Event::DiskDone` follows. `op` is new.
    Disk { op: OpId, what: DiskOp },
    /// Asks for `Event::Tick` at this time, at once if it has passed. A later `Wake` replaces an earlier one;
    /// after the tick none is asked for.
    Wake { at: Mono },
    /// The answer to `Event::Inspect`.
    Inspected { request: u64, body: String },
    /// Ends the process. What was written before may still leave, what follows in the same turn may not.
    Stop(StopReason),
}

/// The effects of one step, in order.
pub type Effects<M> = Vec<Effect<M>>;
