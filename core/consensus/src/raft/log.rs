//! The log as raft-rs reads it, in memory: what is behind the newest snapshot, and before it what somebody
//! may still need.
//!
//! Entries are here from the moment raft hands them over, before they are durable: raft-rs requires
//! that they can be read before `advance_append_async`. What is durable is the write-ahead log's
//! business.
//!
//! ```text
//!     truncated     first = truncated + 1 … snapshot.index … last
//!     ─────────────┬──────────────────────────────────────────────
//!     forgotten    │ entries (front … back), contiguous
//! ```
//! A member without others forgets what it has applied, covered by a snapshot or not: it is on its disk for the next
//! start, and whoever joins is sent a new snapshot.

use std::collections::VecDeque;

use basalt_base::{InstanceId, LogIndex};
use basalt_runtime::memory::allocation_bytes;
use raft::{GetEntriesContext, RaftState, Storage, StorageError, eraftpb};

use super::types::{Entry, HardState, SnapshotMeta};

/// Bytes of the counter that the sharers of an entry's data have in common, as `bytes` allocates it.
const SHARED_BYTES: usize = 24;

/// Forgotten entries are counted together up to so many bytes, a little more for the last of them.
const PORTION_BYTES: usize = 1 << 20;

/// What an entry takes in memory.
fn memory_bytes(entry: &Entry) -> usize {
    let data = allocation_bytes(entry.data.len()) + allocation_bytes(SHARED_BYTES);
    size_of::<Entry>() + if entry.data.is_empty() { 0 } else { data as usize }
}

/// What raft-rs reads.
#[derive(Debug)]
pub(super) struct Log {
    /// Terms before the first entry: the position everything up to which is forgotten.
    truncated: (u64, u64),
    entries: VecDeque<Entry>,
    /// The newest snapshot that can be sent; its index is at least `truncated`.
    snapshot: SnapshotMeta,
    hard_state: HardState,
    /// Bytes of memory that the entries take.
    bytes: usize,
    /// Those that `snapshot` covers.
    covered_bytes: usize,
    /// Entries behind `snapshot` that were forgotten, in portions of [`PORTION_BYTES`]: the last one's index, and their
    /// bytes.
    on_disk: VecDeque<(u64, usize)>,
}

impl Log {
    /// A log of which everything up to `snapshot` is forgotten, without entries.
    fn new(snapshot: SnapshotMeta, hard_state: HardState) -> Log {
        let truncated = (snapshot.index.0, snapshot.term.0);
        Log {
            truncated,
            entries: VecDeque::new(),
            snapshot,
            hard_state,
            bytes: 0,
            covered_bytes: 0,
            on_disk: VecDeque::new(),
        }
    }

    pub fn first(&self) -> u64 {
        self.truncated.0 + 1
    }

    pub fn last(&self) -> u64 {
        self.truncated.0 + self.entries.len() as u64
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of the entries behind the newest snapshot: another one would free them.
    pub fn uncovered_bytes(&self) -> usize {
        self.bytes - self.covered_bytes
    }

    /// The same, with what entries took that were forgotten since.
    pub fn bytes_behind_snapshot(&self) -> usize {
        let on_disk: usize = self.on_disk.iter().map(|(_, bytes)| bytes).sum();
        self.uncovered_bytes() + on_disk
    }

    pub fn set_hard_state(&mut self, state: HardState) {
        self.hard_state = state;
    }

    /// Adds entries, replacing what they overlap.
    pub fn append(&mut self, entries: &[eraftpb::Entry]) {
        let Some(head) = entries.first() else { return };
        assert!(
            head.index >= self.first() && head.index <= self.last() + 1,
            "entry {} does not follow a log of {}..={}",
            head.index,
            self.first(),
            self.last()
        );
        assert!(
            self.entries.is_empty() || head.index > self.snapshot.index.0,
            "entry {} takes the place of one that snapshot {} covers",
            head.index,
            self.snapshot.index
        );
        while self.last() >= head.index {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, memory_bytes);
        }
        for entry in entries.iter().map(Entry::from_raft) {
            self.bytes += memory_bytes(&entry);
            self.entries.push_back(entry);
        }
    }

    /// Entry `index`, if it is still held.
    pub fn get(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.first())?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Takes over a snapshot from the leader: everything before and everything else is forgotten.
    pub fn restore(&mut self, snapshot: SnapshotMeta) {
        self.truncated = (snapshot.index.0, snapshot.term.0);
        self.entries.clear();
        self.on_disk.clear();
        (self.bytes, self.covered_bytes) = (0, 0);
        self.snapshot = snapshot;
    }

    /// Notes that a snapshot at `snapshot.index` is on disk here.
    pub fn set_snapshot(&mut self, snapshot: SnapshotMeta) {
        assert!(
            snapshot.index >= self.snapshot.index,
            "snapshot {} after snapshot {}",
            snapshot.index,
            self.snapshot.index
        );
        let held_to = |index: LogIndex| {
            let entries = index.0.saturating_sub(self.truncated.0);
            self.entries.len().min(usize::try_from(entries).unwrap_or(usize::MAX))
        };
        let newly = self.entries.range(held_to(self.snapshot.index)..held_to(snapshot.index));
        self.covered_bytes += newly.map(memory_bytes).sum::<usize>();
        self.on_disk.retain(|(last, _)| *last > snapshot.index.0);
        self.snapshot = snapshot;
    }

    pub fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// Forgets entries up to `index`, which a snapshot on disk must cover unless they are gone.
    pub fn truncate(&mut self, index: LogIndex) {
        assert!(
            index.0 <= self.snapshot.index.0.max(self.truncated.0),
            "entries up to {index} are needed: the snapshot is at {}",
            self.snapshot.index
        );
        self.forget(index);
    }

    /// Forgets entries up to `index`, covered by a snapshot or not.
    pub fn forget(&mut self, index: LogIndex) {
        while self.truncated.0 < index.0 {
            let Some(entry) = self.entries.pop_front() else { break };
            let bytes = memory_bytes(&entry);
            self.bytes -= bytes;
            self.truncated = (entry.index.0, entry.term.0);
            if entry.index <= self.snapshot.index {
                self.covered_bytes -= bytes;
                continue;
            }
            match self.on_disk.back_mut() {
                Some((last, portion)) if *portion < PORTION_BYTES => {
                    *last = entry.index.0;
                    *portion += bytes;
                }
                _ => self.on_disk.push_back((entry.index.0, bytes)),
            }
        }
    }
}

/// The log that a member starts from. Entries are added one by one: a long log is filled over several turns.
#[derive(Debug)]
pub struct RecoveredLog(Log);

impl RecoveredLog {
    /// Everything up to `snapshot` is in its state.
    pub fn new(snapshot: SnapshotMeta, hard_state: HardState) -> RecoveredLog {
        RecoveredLog(Log::new(snapshot, hard_state))
    }

    /// Adds the next entry.
    pub fn push(&mut self, entry: &Entry) {
        self.0.append(&[entry.to_raft()]);
    }

    /// Finishes the log with its commit index within it, as raft-rs requires: that is a hint which the leader sends again.
    pub(super) fn finish(mut self) -> Log {
        let (first, last) = (self.0.snapshot.index, LogIndex(self.0.last()));
        self.0.hard_state.commit = self.0.hard_state.commit.clamp(first, last);
        self.0
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.to_raft(), self.snapshot.membership.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low < self.first() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "entries to {high} of a log to {}", self.last());
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0u64;
        let from = (low - self.first()) as usize;
        let to = (high - self.first()) as usize;
        let fit = self.entries.range(from..to).take_while(|entry| {
            size += entry.data.len() as u64 + 16;
            size <= budget
        });
        // One always does.
        let count = fit.count().max(1).min(to - from);
        Ok(self.entries.range(from..from + count).map(Entry::to_raft).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index == self.snapshot.index.0 {
            return Ok(self.snapshot.term.0);
        }
        if index < self.truncated.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        match self.get(index) {
            Some(entry) => Ok(entry.term.0),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// A member that the snapshot does not know would refuse it, and one could not go on from it if the log begins
    /// later: a newer one has to be taken first.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let knows = self.snapshot.membership.contains(InstanceId(to));
        let index = self.snapshot.index.0;
        if index == 0 || index < request_index.max(self.truncated.0) || !knows {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(self.snapshot.to_raft())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Membership;
    use basalt_base::Term;

    /// A snapshot takes a while, and the log goes on meanwhile.
    #[test]
    fn entries_may_be_forgotten_before_a_snapshot_of_them_is_there() {
        let membership = Membership::single(InstanceId(1));
        let at = |index| SnapshotMeta {
            index: LogIndex(index),
            term: Term(1),
            membership: membership.clone(),
        };
        let mut log = Log::new(at(0), HardState::default());
        let entry = |index| eraftpb::Entry {
            index,
            term: 1,
            data: vec![7; 100].into(),
            ..Default::default()
        };
        log.append(&(1..=10).map(entry).collect::<Vec<_>>());
        let bytes = log.bytes();
        log.forget(LogIndex(8));
        assert_eq!((log.first(), log.bytes(), log.bytes_behind_snapshot()), (9, bytes / 5, bytes));

        log.set_snapshot(at(5));
        log.truncate(LogIndex(8));
        assert_eq!((log.first(), log.bytes()), (9, bytes / 5));
        assert!(Storage::snapshot(&log, 0, 1).is_err(), "nobody could go on from it");

        log.set_snapshot(at(9));
        log.truncate(LogIndex(9));
        assert_eq!((log.first(), log.bytes_behind_snapshot()), (10, bytes / 10));
        assert!(Storage::snapshot(&log, 0, 1).is_ok());
    }
}
