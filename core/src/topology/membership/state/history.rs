//! The evidence from which an instance learns that its data directory has gone back in time.
//!
//! The `history` file keeps that evidence across restarts:
//!
//! ```text
//! magic      8 bytes    "BSLTHI\0\0"
//! version    u8         1
//! instance   uuid       the owner of the file
//! generation varint
//! standing   u8         a `Standing`
//! marks      list       the ID and the latest mark of each peer
//! crc32      u32        over all preceding bytes
//! ```

use std::collections::BTreeMap;

use basalt_base::codec::CodecResult;
use basalt_base::{InstanceId, Wire, wire_enum};
use basalt_runtime::Mono;
use bytes::Bytes;
use uuid::Uuid;

use crate::foundations::atomic_file::{FileFraming, read_uuid};
use crate::topology::membership::message::HistoryMark;

const FRAME: FileFraming =
    FileFraming { description: "history file", magic: *b"BSLTHI\0\0", version: 1 };
/// The name of the history file.
pub const FILE: &str = "history";
/// The maximum number of bytes read from the file. It fits the marks of the largest cluster.
pub const MAX_BYTES: u64 = 1 << 20;

/// The result of the comparisons between a data directory and the marks of its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// No peer has contradicted the directory, or the operator has accepted its loss.
    #[default]
    Current,
    /// The directory has gone back in time, and no other instance has its rows.
    RevertedOnlyCopy,
    /// The directory has gone back in time, and the instance can rejoin as a new one.
    RevertedReplica,
}

wire_enum!(Standing {
    0 = Current,
    1 = RevertedOnlyCopy,
    2 = RevertedReplica,
});

/// The contents of the `history` file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The generation of this instance's own marks.
    pub generation: u64,
    pub standing: Standing,
    /// The highest mark that each peer has announced.
    pub marks: BTreeMap<InstanceId, HistoryMark>,
}

impl HistoryRecord {
    pub fn encode(&self, owner: Uuid) -> Bytes {
        FRAME.encode(|w| {
            w.raw(owner.as_bytes());
            w.varint(self.generation);
            self.standing.write(w);
            self.marks.write(w);
        })
    }

    /// Decodes a history file, and returns its owner and its contents.
    ///
    /// # Errors
    /// The file has the wrong magic number, is corrupt, or was written by a newer version.
    pub fn decode(bytes: Bytes) -> CodecResult<(Uuid, HistoryRecord)> {
        FRAME.decode(bytes, |r| {
            let (owner, generation) = (read_uuid(r)?, r.varint()?);
            let (standing, marks) = (Wire::read(r)?, Wire::read(r)?);
            Ok((owner, HistoryRecord { generation, standing, marks }))
        })
    }
}

/// The progress of this process's comparison with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The peer was last asked for its mark at this time.
    Asked(Mono),
    /// The peer does not contradict the directory. It has since been sent this mark, if any.
    Passed(Option<HistoryMark>),
}

/// An instance's marks of its peers, and its comparisons with their marks of it.
#[derive(Debug, Default)]
pub struct HistoryState {
    pub(in crate::topology::membership) record: HistoryRecord,
    /// The LSN of the last record that this process has recovered from the WAL.
    pub(in crate::topology::membership) recovered_lsn: u64,
    /// Whether the Raft messages of a peer are ignored until the comparison with it has passed.
    pub(in crate::topology::membership) is_guarded: bool,
    pub(in crate::topology::membership) comparisons: BTreeMap<InstanceId, Comparison>,
    /// The mark that was last announced, and the time of its first announcement.
    pub(in crate::topology::membership) announced: Option<(HistoryMark, Mono)>,
    pub(in crate::topology::membership) next_round: Mono,
    /// Whether `record` has changed since the file was written.
    pub(in crate::topology::membership) is_dirty: bool,
    pub(in crate::topology::membership) is_saving: bool,
    pub(in crate::topology::membership) next_save: Mono,
}

impl HistoryState {
    /// Returns whether the comparison with `peer` has passed.
    #[inline]
    pub fn has_passed(&self, peer: InstanceId) -> bool {
        matches!(self.comparisons.get(&peer), Some(Comparison::Passed(_)))
    }

    /// Records the `mark` that `peer` has announced, unless a later one has overtaken it.
    pub fn record_mark(&mut self, peer: InstanceId, mark: HistoryMark) {
        if self.record.marks.get(&peer).is_none_or(|known| !known.covers(&mark)) {
            self.record.marks.insert(peer, mark);
            self.is_dirty = true;
        }
    }
}
