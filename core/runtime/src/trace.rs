//! The trace hash: a 64-bit digest of every event and effect in a run.
//!
//! Two runs with the same seed must have the same hash on any machine. A mismatch reveals
//! nondeterminism. The hash covers the wire format of messages and a fixed encoding of everything
//! else. It never includes pointers, `Debug` output or platform-dependent `usize` widths.

use xxhash_rust::xxh3::Xxh3;

use super::disk::{DiskOk, DiskOp, DiskResult, Sync};
use super::effect::{Effect, Lane, StopReason};
use super::event::{ConnKind, Event, Inspect, PeerAddr, PluginExchange};
use super::time::Now;

/// A peer message that can be added to the trace hash in its wire format.
pub trait Traced {
    /// Calls `visit` once with the message's wire encoding.
    fn with_wire(&self, visit: &mut dyn FnMut(&[u8]));
}

/// The tag that identifies a received peer message (`Event::Peer`) in the trace hash.
const RECEIVED: u64 = 7;

/// A running hash of events and effects.
#[derive(Clone)]
pub struct Trace {
    hash: Xxh3,
    count: u64,
}

impl Default for Trace {
    fn default() -> Trace {
        Trace { hash: Xxh3::new(), count: 0 }
    }
}

impl std::fmt::Debug for Trace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Trace({} items, {:016x})", self.count, self.digest())
    }
}

impl Trace {
    pub fn new() -> Trace {
        Trace::default()
    }

    /// Returns the hash of everything added so far.
    pub fn digest(&self) -> u64 {
        self.hash.digest()
    }

    /// Returns the number of events and effects added so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn number(&mut self, value: u64) {
        self.hash.update(&value.to_le_bytes());
    }

    /// Adds each of `values` to the trace hash, in order.
    fn numbers<const N: usize>(&mut self, values: [u64; N]) {
        self.hash.update(values.map(u64::to_le_bytes).as_flattened());
    }

    /// Hashes a byte string with a length prefix, so that the boundaries between fields are
    /// unambiguous.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.hash.update(bytes);
    }

    /// Adds to the trace hash the receipt of a message from the peer `from` at time `now`. `wire`
    /// is the encoded message. The hash is the same as from [`Trace::event`], without encoding the
    /// message again.
    pub fn peer_event(&mut self, now: Now, from: &PeerAddr, wire: &[u8]) {
        self.count += 1;
        self.numbers([now.mono.0, now.wall.0, RECEIVED, from.0.len() as u64]);
        self.hash.update(from.0.as_bytes());
        self.bytes(wire);
    }

    /// Adds to the trace hash the sending of a message to the peer `to` on `lane`. `wire` is the
    /// encoded message. The hash is the same as from [`Trace::effect`], without encoding the
    /// message again.
    pub fn send_effect(&mut self, to: &PeerAddr, lane: Lane, wire: &[u8]) {
        self.count += 1;
        self.sent(to, lane, wire);
    }

    fn count_at(&mut self, now: Now) {
        self.count += 1;
        self.numbers([now.mono.0, now.wall.0]);
    }

    fn received(&mut self, from: &PeerAddr, wire: &[u8]) {
        self.number(RECEIVED);
        self.bytes(from.0.as_bytes());
        self.bytes(wire);
    }

    fn sent(&mut self, to: &PeerAddr, lane: Lane, wire: &[u8]) {
        let lane = match lane {
            Lane::Fast => 0,
            Lane::Bulk => 1,
        };
        self.numbers([101, to.0.len() as u64]);
        self.hash.update(to.0.as_bytes());
        self.numbers([lane, wire.len() as u64]);
        self.hash.update(wire);
    }

    pub fn event<M: Traced>(&mut self, now: Now, event: &Event<M>) {
        self.count_at(now);
        match event {
            Event::Boot => self.number(1),
            Event::Tick => self.number(2),
            Event::Accepted { conn, kind, remote } => {
                self.number(3);
                self.number(conn.0);
                self.number(match kind {
                    ConnKind::Postgres => 0,
                    ConnKind::Admin => 1,
                });
                self.bytes(remote.as_bytes());
            }
            Event::Encrypted { conn, certificate_hash } => {
                self.number(17);
                self.number(conn.0);
                self.bytes(certificate_hash);
            }
            Event::Bytes { conn, bytes } => {
                self.number(4);
                self.number(conn.0);
                self.bytes(bytes);
            }
            Event::Flushed { conn, bytes } => {
                self.numbers([5, conn.0, *bytes as u64]);
            }
            Event::Closed { conn } => {
                self.number(6);
                self.number(conn.0);
            }
            Event::Peer { from, msg } => msg.with_wire(&mut |wire| self.received(from, wire)),
            Event::LinkUp { peer } => {
                self.number(8);
                self.bytes(peer.0.as_bytes());
            }
            Event::LinkDown { peer } => {
                self.number(9);
                self.bytes(peer.0.as_bytes());
            }
            Event::DiskDone { op, result } => {
                self.number(10);
                self.number(op.0);
                self.disk_result(result);
            }
            Event::Inspect { request, subject } => {
                self.number(11);
                self.number(*request);
                self.number(match subject {
                    Inspect::Metrics => 0,
                    Inspect::Cluster => 1,
                    Inspect::Health => 2,
                });
            }
            Event::Plugin { exchange, message } => self.plugin(14, *exchange, message),
            Event::Shutdown => self.number(12),
            Event::TurnEnded(at) => self.numbers([16, at.0]),
            Event::Memory(memory) => self.numbers([13, memory.allocated, memory.resident]),
        }
    }

    pub fn effect<M: Traced>(&mut self, effect: &Effect<M>) {
        self.count += 1;
        match effect {
            Effect::Send { to, lane, msg } => {
                msg.with_wire(&mut |wire| self.sent(to, *lane, wire));
            }
            Effect::Write { conn, bytes } => {
                self.number(102);
                self.number(conn.0);
                self.bytes(bytes);
            }
            Effect::Close { conn } => {
                self.number(103);
                self.number(conn.0);
            }
            Effect::Throttle { conn, paused } => {
                self.number(104);
                self.number(conn.0);
                self.number(u64::from(*paused));
            }
            Effect::SetAckTimeout { conn, timeout_ms } => {
                self.numbers([110, conn.0, u64::from(*timeout_ms)]);
            }
            Effect::Disk { op, operation } => {
                self.number(105);
                self.number(op.0);
                self.disk_op(operation);
            }
            Effect::Wake { at } => {
                self.numbers([106, at.0]);
            }
            Effect::Plugin { exchange, message } => self.plugin(109, *exchange, message),
            Effect::Inspected { request, body } => {
                self.number(107);
                self.number(*request);
                self.bytes(body.as_bytes());
            }
            Effect::Stop(reason) => {
                self.number(108);
                self.stop_reason(reason);
            }
        }
    }

    fn stop_reason(&mut self, reason: &StopReason) {
        let (tag, text) = match reason {
            StopReason::Shutdown => (0, ""),
            StopReason::Expelled => (1, ""),
            StopReason::DiskFailed(error) => (2, error.message.as_str()),
            StopReason::Unusable(text) => (3, text.as_str()),
            StopReason::Rejected(text) => (4, text.as_str()),
            StopReason::IncompatibleRelease(text) => (9, text.as_str()),
            StopReason::LostEntries(text) => (5, text.as_str()),
            StopReason::NeedsPeer(text) => (6, text.as_str()),
            StopReason::OutOfMemory => (7, ""),
        };
        self.number(tag);
        self.bytes(text.as_bytes());
    }

    fn disk_op(&mut self, op: &DiskOp) {
        match op {
            DiskOp::Open { file, path, mode } => {
                self.number(1);
                self.number(u64::from(file.0));
                self.bytes(path.as_bytes());
                self.number(*mode as u64);
            }
            DiskOp::Close { file } => {
                self.number(2);
                self.number(u64::from(file.0));
            }
            DiskOp::ReadAt { file, offset, len } => {
                self.number(3);
                self.number(u64::from(file.0));
                self.number(*offset);
                self.number(u64::from(*len));
            }
            DiskOp::WriteAt { file, offset, data, then } => {
                self.number(4);
                self.number(u64::from(file.0));
                self.number(*offset);
                self.bytes(data);
                self.number(u64::from(*then == Sync::Data));
            }
            DiskOp::Sync { file } => {
                self.number(5);
                self.number(u64::from(file.0));
            }
            DiskOp::Allocate { file, len, reserve } => {
                self.number(6);
                self.number(u64::from(file.0));
                self.number(*len);
                self.number(*reserve);
            }
            DiskOp::Rename { from, to } => {
                self.number(7);
                self.bytes(from.as_bytes());
                self.bytes(to.as_bytes());
            }
            DiskOp::Remove { path } => {
                self.number(8);
                self.bytes(path.as_bytes());
            }
            DiskOp::List { dir } => {
                self.number(9);
                self.bytes(dir.as_bytes());
            }
            DiskOp::MakeDir { dir } => {
                self.number(10);
                self.bytes(dir.as_bytes());
            }
            DiskOp::SyncDir { dir } => {
                self.number(11);
                self.bytes(dir.as_bytes());
            }
            DiskOp::ReadSealed { path, offset, len } => {
                self.number(12);
                self.bytes(path.as_bytes());
                self.number(*offset);
                self.number(u64::from(*len));
            }
            DiskOp::FreeSpace => self.number(13),
        }
    }

    fn plugin(&mut self, tag: u64, exchange: PluginExchange, message: &[u8]) {
        self.numbers(match exchange {
            PluginExchange::Inbound(number) => [tag, 0, number],
            PluginExchange::Outbound(number) => [tag, 1, number],
        });
        self.bytes(message);
    }

    fn disk_result(&mut self, result: &DiskResult) {
        match result {
            Ok(DiskOk::Done) => self.number(1),
            Ok(DiskOk::Opened { len }) => {
                self.number(2);
                self.number(*len);
            }
            Ok(DiskOk::Read(bytes)) => {
                self.number(3);
                self.bytes(bytes);
            }
            Ok(DiskOk::FreeSpace(bytes)) => {
                self.number(6);
                self.number(*bytes);
            }
            Ok(DiskOk::Names(names)) => {
                self.number(4);
                self.number(names.len() as u64);
                for name in names {
                    self.bytes(name.as_bytes());
                }
            }
            Err(error) => {
                self.number(5);
                self.number(error.kind as u64);
                self.bytes(error.message.as_bytes());
            }
        }
    }
}
