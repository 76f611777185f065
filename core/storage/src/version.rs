//! Row versions and MVCC read positions.
//!
//! An *intent* is an unresolved version written by a transaction that spans several log entries
//! ([`intents`](super::intents)). Its timestamp is [`Timestamp::MAX`], and it is always the newest
//! version of its key.
//!
//! Timestamps usually increase with log indexes, but not across keys: a distributed transaction may
//! commit at an earlier timestamp than a version of another key, and migrated rows may keep their
//! old timestamps.

use basalt_base::{LogIndex, Timestamp};
use basalt_runtime::memory::allocation_bytes;
use basalt_types::SharedRow;

const HEADER: usize = 17;
/// The bytes that stand for a [`SharedRow`] in a B+tree and in a [header](Version::header).
pub(crate) const PLACEHOLDER: &[u8] = &[0];

/// A borrowed row version with its commit timestamp and log index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRef<'a> {
    pub ts: Timestamp,
    pub log_index: LogIndex,
    /// The encoded row, or `None` for a tombstone.
    pub row: Option<&'a [u8]>,
}

impl<'a> VersionRef<'a> {
    /// Creates an intent, which has no timestamp and is invisible until its transaction commits.
    #[inline]
    pub fn intent(log_index: LogIndex, row: Option<&'a [u8]>) -> VersionRef<'a> {
        VersionRef { ts: Timestamp::MAX, log_index, row }
    }

    /// Creates the version that stands for a shared row which is `written` at that position.
    pub(crate) fn placeholder(AsOf { ts, log_index }: AsOf) -> VersionRef<'a> {
        VersionRef { ts, log_index, row: Some(PLACEHOLDER) }
    }

    /// Returns the timestamp and the log index, even for an intent.
    #[inline]
    pub fn position(self) -> AsOf {
        AsOf { ts: self.ts, log_index: self.log_index }
    }

    #[inline]
    pub fn is_intent(self) -> bool {
        self.ts == Timestamp::MAX
    }

    /// Returns the timestamp and log index at which this version committed. An intent (provisional
    /// row) stores no commit position, so for an intent this returns `commit`: the position of its
    /// transaction's commit, or `None` if it has not committed.
    #[inline]
    pub fn commit_position(self, commit: Option<AsOf>) -> Option<AsOf> {
        if self.is_intent() {
            return commit;
        }
        Some(AsOf { ts: self.ts, log_index: self.log_index })
    }

    /// Returns the sort key of the version within its chain.
    #[inline]
    pub fn rank(self) -> (Timestamp, LogIndex) {
        (self.ts, self.log_index)
    }
}

/// An owned row version. Unless its row is shared, it is stored in one allocation:
///
/// | offset | bytes | field                          |
/// |--------|-------|--------------------------------|
/// | 0      | 8     | commit timestamp               |
/// | 8      | 8     | log index                      |
/// | 16     | 1     | 1 for a row, 0 for a tombstone |
/// | 17     |       | the row                        |
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Version {
    Packed(Box<[u8]>),
    Shared(Box<(AsOf, SharedRow)>),
}

impl From<VersionRef<'_>> for Version {
    fn from(VersionRef { ts, log_index, row }: VersionRef<'_>) -> Version {
        let mut bytes = Vec::with_capacity(HEADER + row.map_or(0, <[u8]>::len));
        bytes.extend_from_slice(&ts.0.to_le_bytes());
        bytes.extend_from_slice(&log_index.0.to_le_bytes());
        bytes.push(u8::from(row.is_some()));
        bytes.extend_from_slice(row.unwrap_or_default());
        Version::Packed(bytes.into_boxed_slice())
    }
}

impl Version {
    /// Returns the version with its whole row, for which it may have to copy a shared one.
    #[inline]
    pub fn get(&self) -> VersionRef<'_> {
        match self.shared_row() {
            Some(row) => VersionRef { row: Some(row.whole()), ..self.header() },
            None => self.header(),
        }
    }

    /// Returns the version for a caller that only needs to know whether it has a row.
    #[inline]
    pub fn header(&self) -> VersionRef<'_> {
        match self {
            Version::Packed(bytes) => {
                let (header, row) = bytes.split_at(HEADER);
                let numbers = header.as_chunks::<8>().0;
                VersionRef {
                    ts: Timestamp(u64::from_le_bytes(numbers[0])),
                    log_index: LogIndex(u64::from_le_bytes(numbers[1])),
                    row: (header[16] == 1).then_some(row),
                }
            }
            Version::Shared(shared) => VersionRef::placeholder(shared.0),
        }
    }

    #[inline]
    pub fn shared_row(&self) -> Option<&SharedRow> {
        if let Version::Shared(shared) = self { Some(&shared.1) } else { None }
    }

    /// Returns the allocated bytes. A shared row counts in full, because a reader may copy it.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        match self {
            Version::Packed(bytes) => allocation_bytes(bytes.len()),
            Version::Shared(shared) => allocation_bytes(shared.1.heap_bytes()),
        }
    }
}

/// An MVCC position. A version is visible at it if neither its timestamp nor its log index is
/// later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AsOf {
    pub ts: Timestamp,
    pub log_index: LogIndex,
}

impl AsOf {
    /// Returns the position of a transaction's snapshot, which is bounded only by a timestamp.
    #[inline]
    pub fn ts(ts: Timestamp) -> AsOf {
        AsOf { ts, log_index: LogIndex(u64::MAX) }
    }

    /// Returns whether a version committed at `written` is visible at this position.
    #[inline]
    pub fn includes(self, written: AsOf) -> bool {
        written.ts <= self.ts && written.log_index <= self.log_index
    }

    /// Returns the componentwise minimum of two positions.
    #[inline]
    pub fn min(self, other: AsOf) -> AsOf {
        AsOf { ts: self.ts.min(other.ts), log_index: self.log_index.min(other.log_index) }
    }
}
