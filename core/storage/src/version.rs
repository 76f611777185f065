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

const HEADER: usize = 17;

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

/// An owned row version, stored in one allocation:
///
/// | offset | bytes | field                          |
/// |--------|-------|--------------------------------|
/// | 0      | 8     | commit timestamp               |
/// | 8      | 8     | log index                      |
/// | 16     | 1     | 1 for a row, 0 for a tombstone |
/// | 17     |       | the row                        |
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version(Box<[u8]>);

impl From<VersionRef<'_>> for Version {
    fn from(VersionRef { ts, log_index, row }: VersionRef<'_>) -> Version {
        let mut bytes = Vec::with_capacity(HEADER + row.map_or(0, <[u8]>::len));
        bytes.extend_from_slice(&ts.0.to_le_bytes());
        bytes.extend_from_slice(&log_index.0.to_le_bytes());
        bytes.push(u8::from(row.is_some()));
        bytes.extend_from_slice(row.unwrap_or_default());
        Version(bytes.into_boxed_slice())
    }
}

impl Version {
    #[inline]
    pub fn get(&self) -> VersionRef<'_> {
        VersionRef {
            ts: Timestamp(self.number(0)),
            log_index: LogIndex(self.number(8)),
            row: (self.0[16] == 1).then(|| &self.0[HEADER..]),
        }
    }

    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        allocation_bytes(self.0.len())
    }

    fn number(&self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.0[at..at + 8]);
        u64::from_le_bytes(bytes)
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
