//! One version of one row: where it stands, and since when.
//!
//! An *intent* is a version of a transaction that commits in several entries of the log, before the last of them
//! ([`intents`](super::intents)): its timestamp is [`Timestamp::MAX`], and it is the newest version of its key.
//!
//! Timestamps grow. Log indexes usually do too, but a transaction over several
//! shards may commit below a version of another key, and moved rows keep their old timestamps.

use basalt_base::{LogIndex, Timestamp};
use basalt_runtime::memory::allocation_bytes;

const HEADER: usize = 17;

/// A version, wherever its row is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionRef<'a> {
    pub ts: Timestamp,
    pub log_index: LogIndex,
    /// `None` for a delete.
    pub row: Option<&'a [u8]>,
}

impl<'a> VersionRef<'a> {
    /// A version without a timestamp: nobody sees it before its transaction has committed.
    pub fn intent(log_index: LogIndex, row: Option<&'a [u8]>) -> VersionRef<'a> {
        VersionRef { ts: Timestamp::MAX, log_index, row }
    }

    pub fn is_intent(self) -> bool {
        self.ts == Timestamp::MAX
    }

    /// When it was written. An intent was at `commit`, or not yet.
    #[inline]
    pub fn written(self, commit: Option<AsOf>) -> Option<AsOf> {
        if self.is_intent() {
            return commit;
        }
        Some(AsOf { ts: self.ts, log_index: self.log_index })
    }

    /// What the versions of a key are in order of.
    pub fn rank(self) -> (Timestamp, LogIndex) {
        (self.ts, self.log_index)
    }
}

/// A version on its own:
///
/// | offset | bytes | field                       |
/// |--------|-------|-----------------------------|
/// | 0      | 8     | commit timestamp            |
/// | 8      | 8     | log index                   |
/// | 16     | 1     | 1 for a row, 0 for a delete |
/// | 17     |       | the row                     |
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
    pub fn get(&self) -> VersionRef<'_> {
        VersionRef {
            ts: Timestamp(self.number(0)),
            log_index: LogIndex(self.number(8)),
            row: (self.0[16] == 1).then(|| &self.0[HEADER..]),
        }
    }

    pub fn heap_bytes(&self) -> u64 {
        allocation_bytes(self.0.len())
    }

    fn number(&self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.0[at..at + 8]);
        u64::from_le_bytes(bytes)
    }
}

/// A place in time: versions with a timestamp and a log index at or below these exist for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AsOf {
    pub ts: Timestamp,
    pub log_index: LogIndex,
}

impl AsOf {
    /// As of a timestamp, whatever the log index: what transactions read.
    pub fn ts(ts: Timestamp) -> AsOf {
        AsOf { ts, log_index: LogIndex(u64::MAX) }
    }

    #[inline]
    pub fn includes(self, written: AsOf) -> bool {
        written.ts <= self.ts && written.log_index <= self.log_index
    }

    /// The earlier of both, in each respect.
    pub fn min(self, other: AsOf) -> AsOf {
        AsOf { ts: self.ts.min(other.ts), log_index: self.log_index.min(other.log_index) }
    }
}
