//! The encoding of the records within a WAL batch.
//!
//! | field   | bytes  | meaning                                                     |
//! |---------|--------|-------------------------------------------------------------|
//! | kind    | 1      | see below                                                   |
//! | version | 1      | format version of this record, 1                            |
//! | group   | varint | the Raft group; 0 (unused) in a `Segment` record            |
//! | body    |        | depends on the kind                                         |
//!
//! | kind | record       | body                                                               |
//! |------|--------------|--------------------------------------------------------------------|
//! | 1    | Entry        | varint index, varint term, u8 entry kind, varint length, data      |
//! | 2    | HardState    | varint term, varint vote (0 = none), varint commit                 |
//! | 3    | SnapshotMark | varint index, varint term, varint length, configuration            |
//! | 4    | Truncate     | varint from                                                        |
//! | 5    | Remove       | –                                                                  |
//! | 9    | Segment      | cluster 16 bytes, instance 16 bytes, varint carried-over records   |

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use bytes::Bytes;

/// The newest record version this build writes and reads.
const RECORD_VERSION: u8 = 1;

const ENTRY: u8 = 1;
const HARD_STATE: u8 = 2;
const SNAPSHOT_MARK: u8 = 3;
const TRUNCATE: u8 = 4;
const REMOVE: u8 = 5;
const SEGMENT: u8 = 9;

/// The cluster and instance that own a WAL. Recovery rejects segments of another owner, which were
/// copied or mounted by mistake.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct WalOwner {
    pub cluster: [u8; 16],
    pub instance: [u8; 16],
}

/// One entry of a group's Raft log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LogEntry {
    pub index: LogIndex,
    pub term: Term,
    /// The Raft entry type, which is opaque to the WAL.
    pub kind: u8,
    pub data: Bytes,
}

/// The Raft state that a member must persist across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    pub term: Term,
    /// The candidate voted for in `term`, or `InstanceId(0)` if the member has not voted.
    pub vote: InstanceId,
    pub commit: LogIndex,
}

/// A record that a durable snapshot covers the log up to `index`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotMark {
    pub index: LogIndex,
    pub term: Term,
    /// The group's encoded membership at `index`, which is opaque to the WAL.
    pub conf: Bytes,
}

/// A WAL record, which changes the persistent state of one Raft group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Record {
    /// Appends an entry, first truncating the group's log at the entry's index.
    Entry(GroupId, LogEntry),
    HardState(GroupId, HardState),
    /// Records a snapshot. A log that ends before the mark is emptied and restarts after it.
    /// Entries after the mark are kept, so an installed snapshot that conflicts with them must be
    /// preceded by `Truncate { from: 0 }`.
    SnapshotMark(GroupId, SnapshotMark),
    /// Removes the entries from index `from` on. In a segment preamble, it records the next index
    /// of the log.
    Truncate {
        group: GroupId,
        from: LogIndex,
    },
    /// Discards all state of a group that the instance has left.
    Remove(GroupId),
}

impl Record {
    pub fn group(&self) -> GroupId {
        match self {
            Record::Entry(group, _)
            | Record::HardState(group, _)
            | Record::SnapshotMark(group, _)
            | Record::Truncate { group, .. }
            | Record::Remove(group) => *group,
        }
    }

    pub(super) fn write(&self, w: &mut Writer) {
        let kind = match self {
            Record::Entry(..) => ENTRY,
            Record::HardState(..) => HARD_STATE,
            Record::SnapshotMark(..) => SNAPSHOT_MARK,
            Record::Truncate { .. } => TRUNCATE,
            Record::Remove(..) => REMOVE,
        };
        w.u8(kind);
        w.u8(RECORD_VERSION);
        w.varint(self.group().0);
        match self {
            Record::Entry(_, entry) => {
                w.varint(entry.index.0);
                w.varint(entry.term.0);
                w.u8(entry.kind);
                w.bytes(&entry.data);
            }
            Record::HardState(_, state) => {
                w.varint(state.term.0);
                w.varint(state.vote.0);
                w.varint(state.commit.0);
            }
            Record::SnapshotMark(_, mark) => {
                w.varint(mark.index.0);
                w.varint(mark.term.0);
                w.bytes(&mark.conf);
            }
            Record::Truncate { from, .. } => w.varint(from.0),
            Record::Remove(_) => {}
        }
    }
}

/// An element of a batch: a group's record, or the `Segment` record that starts a segment's first
/// batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum BatchItem {
    Record(Record),
    /// The first item of a segment, which names the cluster and instance that own it. The next
    /// `carried` records repeat group state from earlier segments, so that those can be removed.
    Segment {
        owner: WalOwner,
        carried: u64,
    },
}

pub(super) fn write_segment(w: &mut Writer, owner: &WalOwner, carried: u64) {
    w.u8(SEGMENT);
    w.u8(RECORD_VERSION);
    w.varint(0);
    w.raw(&owner.cluster);
    w.raw(&owner.instance);
    w.varint(carried);
}

/// Decodes one item. An entry's data shares the batch's buffer.
pub(super) fn read_item(r: &mut Reader) -> CodecResult<BatchItem> {
    let kind = r.u8()?;
    let version = r.u8()?;
    if version > RECORD_VERSION {
        return Err(CodecError::NewerVersion { subject: "log record", version: version.into() });
    }
    let group = GroupId(r.varint()?);
    let record = match kind {
        ENTRY => Record::Entry(
            group,
            LogEntry {
                index: LogIndex(r.varint()?),
                term: Term(r.varint()?),
                kind: r.u8()?,
                data: r.bytes()?,
            },
        ),
        HARD_STATE => Record::HardState(
            group,
            HardState {
                term: Term(r.varint()?),
                vote: InstanceId(r.varint()?),
                commit: LogIndex(r.varint()?),
            },
        ),
        SNAPSHOT_MARK => Record::SnapshotMark(
            group,
            SnapshotMark {
                index: LogIndex(r.varint()?),
                term: Term(r.varint()?),
                conf: Bytes::copy_from_slice(&r.bytes()?),
            },
        ),
        TRUNCATE => Record::Truncate { group, from: LogIndex(r.varint()?) },
        REMOVE => Record::Remove(group),
        SEGMENT => {
            let owner = WalOwner { cluster: uuid(r)?, instance: uuid(r)? };
            return Ok(BatchItem::Segment { owner, carried: r.varint()? });
        }
        other => return r.unknown_tag(other),
    };
    Ok(BatchItem::Record(record))
}

fn uuid(r: &mut Reader) -> CodecResult<[u8; 16]> {
    let mut id = [0; 16];
    id.copy_from_slice(&r.raw(16)?);
    Ok(id)
}
