//! The write-ahead log. Each instance has one, shared by all its Raft groups.
//!
//! # Model
//!
//! Records are buffered in memory. At the end of each turn, [`Wal::flush`] writes them as one batch
//! with one `fdatasync` (group commit). While a write is in flight, the next batch keeps
//! accumulating. When a batch completes, its [`Lsn`]s are durable. [`Wal`] is a state machine that
//! submits operations through a [`DiskHandle`](super::DiskHandle) and receives their results.
//!
//! ```text
//!   wal/0000000000000007   sealed, oldest: fully released, will be recycled as …000b
//!   wal/0000000000000008   sealed, needed: has entries of group 3 that no snapshot covers
//!   wal/0000000000000009   current: batch batch batch zeros…
//!   wal/000000000000000a   next: preallocated in steps between writes; has no batch yet
//! ```
//!
//! The first batch of a segment repeats every group's hard state, snapshot mark and end of log, so
//! older segments are needed only for their entries. Segments are freed oldest first, once all
//! their entries are released, truncated or overwritten, and a freed file is recycled as the next
//! segment. After a restart, the log continues in the segment in which it ended. See [`batch`] and
//! [`record`] for the formats. A [hold](Wal::hold) keeps released entries for lagging followers.
//!
//! As long as the entries after an older snapshot mark are not released, recovery also finds that
//! mark, so the group can fall back to its snapshot. This holds because the segment with the first
//! such entry is retained, and the mark is either repeated in that segment's preamble or written
//! later.
//!
//! # Crash safety
//!
//! | crash                           | result of recovery                                          |
//! |---------------------------------|-------------------------------------------------------------|
//! | during a batch write            | the torn last batch is truncated; none of it was reported durable |
//! | between a write and its sync    | a complete batch is kept, and is rewritten and synced because it may exist only in the page cache |
//! | during preallocation            | the last file has no batch and becomes the next segment     |
//! | during a recycling rename       | with the old name, a released segment is harmlessly replayed; with the new name, it has no valid batch, because checksums are seeded with the sequence number |
//! | during recovery                 | recovery is idempotent: it only changes what it would truncate or rewrite again |
//!
//! The next segment is created only after the current one has a durable batch. Only the last
//! segment may therefore lack a batch, and neither sequence numbers nor LSNs have gaps. Anything
//! else is corruption: the instance may have acknowledged the lost records, so it must never vote
//! again under its id. Corruption of only the last batch is indistinguishable from a torn write,
//! unless the caller knows how far the log was durable, as it does after a clean shutdown. An
//! unreadable segment is tolerated if none of its entries is needed ([`recover`](mod@recover)).

pub mod batch;
#[cfg(test)]
mod crash_tests;
mod log;
mod read_back;
pub mod record;
mod recover;

use std::collections::BTreeMap;

pub use log::{Wal, WalEvent};
pub use read_back::WalExtent;
pub use record::{HardState, LogEntry, Record, SnapshotMark, WalOwner};
pub use recover::{check, entries_after, read_groups, recover};

use basalt_base::codec::CodecError;
use basalt_base::{GroupId, LogIndex, Term};
use basalt_runtime::DiskError;

/// The directory that contains the WAL segments.
pub const WAL_DIR: &str = "wal";
const SEGMENT_BYTES_MIN: u64 = 2048;

/// A log sequence number: the position of a record in the whole WAL, starting at 1. If `Lsn(n)` is
/// durable, so are all records up to `n`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Lsn(pub u64);

/// The size parameters of the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalConfig {
    /// The segment size in bytes, unless a batch needs more. A multiple of 512 and at least 2,048.
    pub segment_bytes: u64,
    /// The size of a new log's first segment, in bytes, with the same restrictions. Each further
    /// one is twice as large, up to `segment_bytes`, so that an idle instance takes little disk
    /// space.
    pub first_segment_bytes: u64,
    /// The number of released segments kept for recycling. Any others are removed.
    pub spare_segments: usize,
    /// The bytes zero-filled per step when a segment is preallocated. Batches are written between
    /// steps. Steps grow if the batches are larger, so that the segment is ready in time.
    pub allocation_step_bytes: u64,
    /// The most bytes of log entries that recovery loads into memory.
    pub recovered_bytes_max: u64,
    /// The group whose committed entries may stay on disk during recovery, if there is one.
    pub load_limit: Option<LoadLimit>,
}

/// The size of a group's log, in bytes, above which recovery loads only its uncommitted entries.
/// The others become [`RecoveredGroup::unloaded`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadLimit {
    pub group: GroupId,
    pub bytes: u64,
}

impl WalConfig {
    /// Returns the usual parameters for segments of `segment_bytes`.
    pub const fn new(segment_bytes: u64) -> WalConfig {
        let eighth = (segment_bytes / 8).next_multiple_of(batch::SECTOR as u64);
        WalConfig {
            segment_bytes,
            first_segment_bytes: if eighth < SEGMENT_BYTES_MIN {
                SEGMENT_BYTES_MIN
            } else {
                eighth
            },
            spare_segments: 2,
            allocation_step_bytes: 1 << 20,
            recovered_bytes_max: u64::MAX,
            load_limit: None,
        }
    }
}

impl Default for WalConfig {
    fn default() -> WalConfig {
        WalConfig::new(64 << 20)
    }
}

/// The state of one Raft group as recovered from the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    pub hard_state: HardState,
    /// The latest snapshot mark, if any.
    pub mark: Option<SnapshotMark>,
    /// Older snapshot marks, oldest first, after which the WAL still has every entry.
    pub older_marks: Vec<SnapshotMark>,
    /// The committed entries between the latest mark and `entries`, which a [`LoadLimit`] has left
    /// on disk.
    pub unloaded: Vec<UnloadedEntries>,
    /// The entries after the latest mark. Use [`entries_after`] to read those after an older mark.
    pub entries: Vec<LogEntry>,
}

/// Consecutive entries of one term that recovery has validated, but has not kept in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnloadedEntries {
    pub first: LogIndex,
    pub last: LogIndex,
    pub term: Term,
    /// An upper bound on the memory that the entries would take.
    pub bytes: usize,
}

/// The result of WAL recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredWal {
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// The LSN of the last recovered record, which is durable.
    pub durable: Lsn,
    /// The position at which a torn batch was truncated, if any.
    pub torn_at: Option<WalPosition>,
    /// Whether the WAL was empty, because the instance is new or has lost its disk.
    pub fresh: bool,
}

/// A byte position in the WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WalPosition {
    pub segment_seq: u64,
    pub offset: u64,
}

impl std::fmt::Display for WalPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{WAL_DIR}/{} at byte {}", segment_name(self.segment_seq), self.offset)
    }
}

/// An error that prevents WAL recovery.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// Data that precedes valid data is corrupt or missing. The instance may have acknowledged the
    /// lost records, so it must never vote again under its id.
    #[error("the log is corrupt: {at}: {reason}; the instance must rejoin under a new identity")]
    Corrupt { at: WalPosition, reason: String },
    /// The log ends at the record `last`, although the records up to `durable` had been synced.
    #[error("the WAL ends in {at} with record {}, but had {} records", .last.0, .durable.0)]
    LostEnd { at: WalPosition, last: Lsn, durable: Lsn },
    #[error("{at} belongs to another instance or cluster; was the data directory copied?")]
    Foreign { at: WalPosition, found: WalOwner },
    #[error("{at} was written by another version ({source}); run that one")]
    OtherVersion { at: WalPosition, source: CodecError },
    /// The log is intact, but its entries exceed [`WalConfig::recovered_bytes_max`].
    #[error("the entries of the log do not fit in memory")]
    TooLarge,
    #[error("the log cannot be read: {}", .0.message)]
    Disk(DiskError),
}

impl From<DiskError> for WalError {
    fn from(error: DiskError) -> WalError {
        WalError::Disk(error)
    }
}

fn segment_name(seq: u64) -> String {
    format!("{seq:016x}")
}

fn segment_path(seq: u64) -> String {
    format!("{WAL_DIR}/{seq:016x}")
}

/// Parses the sequence number from a segment's file name. Returns `None` for other files.
fn segment_seq(name: &str) -> Option<u64> {
    let seq = u64::from_str_radix(name, 16).ok()?;
    (segment_name(seq) == name).then_some(seq)
}
