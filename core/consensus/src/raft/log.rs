//! The in-memory Raft log, which implements the raft-rs `Storage` trait.
//!
//! The log holds the entries after the newest snapshot, plus older entries that a lagging follower
//! may still need. Entries are added before they are durable, because raft-rs requires them to be
//! readable before `advance_append_async`. Durability is the job of the write-ahead log.
//!
//! ```text
//!     start              truncated                        last
//!   ────┬───────────────────┬───────────────────────────────┬
//!       │ only in the WAL   │ in memory, contiguous         │
//! ```
//!
//! Applied entries may be discarded from memory even if no snapshot covers them. If the caller
//! [retains them in the WAL](Log::retain_in_wal), raft-rs still sees them as part of the log, and
//! waits for the caller to read them back instead of sending a snapshot. After a restart, committed
//! entries can be [only in the WAL](RecoveredLog::skip) although they are not applied yet.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use basalt_base::{InstanceId, LogIndex, Term};
use basalt_runtime::memory::allocation_bytes;
use raft::{GetEntriesContext, RaftState, Storage, StorageError, eraftpb};

use super::types::{Entry, HardState, SnapshotMeta};

/// The size in bytes of the reference count block that `bytes` allocates for shared entry data.
const REFCOUNT_BYTES: usize = 24;

/// The granularity in bytes at which discarded entries are accounted for. The last entry of a chunk
/// may exceed it.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of entries below which a log is not worth reallocating.
const SLOTS_MIN: usize = 1_024;

/// Returns the memory footprint of an entry in bytes.
fn memory_bytes(entry: &Entry) -> usize {
    let data = allocation_bytes(entry.data.len()) + allocation_bytes(REFCOUNT_BYTES);
    size_of::<Entry>() + if entry.data.is_empty() { 0 } else { data as usize }
}

/// Consecutive entries of one term that were discarded from memory. They take about
/// [`CHUNK_BYTES`] at most, and no earlier snapshot ends among them.
#[derive(Debug)]
struct DiscardedChunk {
    last: u64,
    term: u64,
    bytes: usize,
}

/// The in-memory Raft log.
#[derive(Debug)]
pub(super) struct Log {
    /// The index and term of the last discarded entry, which precedes the first of `entries`.
    truncated: (u64, u64),
    entries: VecDeque<Entry>,
    /// The metadata of the newest durable snapshot. The snapshot can be sent to a follower only if
    /// it covers all discarded entries.
    snapshot: SnapshotMeta,
    hard_state: HardState,
    /// The memory footprint of `entries` in bytes.
    bytes: usize,
    /// The bytes of memory used by the entries that the newest snapshot already covers.
    covered_bytes: usize,
    /// The discarded entries after `snapshot` or after `wal_start`, whichever is earlier.
    on_disk: VecDeque<DiscardedChunk>,
    /// The index and term after which discarded entries can be read back, or `None` if none can.
    wal_start: Option<(u64, u64)>,
    /// The consecutive entries that were read back for each follower and are not sent yet.
    pub read_back: BTreeMap<InstanceId, VecDeque<Entry>>,
}

impl Log {
    /// Creates an empty log that starts after `snapshot`.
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
            wal_start: None,
            read_back: BTreeMap::new(),
        }
    }

    /// Returns the index and term of the entry that precedes all that can be sent to a follower.
    pub fn start(&self) -> (u64, u64) {
        self.wal_start.unwrap_or(self.truncated)
    }

    /// Records that the WAL retains the entries after `index`, and no earlier ones. The
    /// [start](Log::start) of the log never moves back, and never past an entry in memory.
    pub fn retain_in_wal(&mut self, index: LogIndex) {
        let index = index.0.clamp(self.start().0, self.truncated.0);
        let term = self.term(index).expect("the term of every entry from the start on is known");
        self.wal_start = Some((index, term));
        self.drop_unneeded_chunks();
    }

    fn drop_unneeded_chunks(&mut self) {
        let needed_after = self.start().0.min(self.snapshot.index.0);
        self.on_disk.drain(..self.on_disk.partition_point(|chunk| chunk.last <= needed_after));
    }

    /// Returns the lowest index from which the discarded entries up to the newest snapshot take at
    /// most `bytes`.
    pub fn covered_suffix(&self, bytes: u64) -> LogIndex {
        let mut total = 0;
        let mut covered = self.on_disk.iter().rev().filter(|of| of.last <= self.snapshot.index.0);
        let excess = covered.find(|chunk| {
            total += chunk.bytes as u64;
            total > bytes
        });
        LogIndex(excess.map_or(0, |chunk| chunk.last))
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

    /// Returns the bytes of in-memory entries after the newest snapshot, which a new snapshot would
    /// free.
    pub fn uncovered_bytes(&self) -> usize {
        self.bytes - self.covered_bytes
    }

    /// Returns the bytes of all entries after the newest snapshot, including discarded ones.
    pub fn bytes_after_snapshot(&self) -> usize {
        let chunks = self.on_disk.iter().rev().take_while(|of| of.last > self.snapshot.index.0);
        self.uncovered_bytes() + chunks.map(|chunk| chunk.bytes).sum::<usize>()
    }

    pub fn set_hard_state(&mut self, state: HardState) {
        let old = self.hard_state;
        assert!(state.term >= old.term, "term decreased from {} to {}", old.term, state.term);
        assert!(
            state.commit >= old.commit,
            "commit index decreased from {} to {}",
            old.commit,
            state.commit
        );
        assert!(
            state.term > old.term || old.vote == InstanceId(0) || state.vote == old.vote,
            "vote changed within term {}",
            state.term
        );
        self.hard_state = state;
    }

    /// Appends entries, first truncating the log at the index of the first new entry.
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
            "entry {} overwrites an entry covered by snapshot {}",
            head.index,
            self.snapshot.index
        );
        assert!(
            head.index > self.last().min(self.hard_state.commit.0),
            "entry {} overwrites a committed entry",
            head.index
        );
        while self.last() >= head.index {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, memory_bytes);
        }
        for entry in entries.iter().map(Entry::from_raft) {
            let previous_term = self.entries.back().map_or(self.truncated.1, |last| last.term.0);
            assert_eq!(entry.index.0, self.last() + 1, "log entries must be contiguous");
            assert!(
                entry.term.0 >= previous_term,
                "entry {} of term {} follows an entry of term {previous_term}",
                entry.index,
                entry.term
            );
            self.bytes += memory_bytes(&entry);
            self.entries.push_back(entry);
        }
    }

    /// Returns the entry at `index`, or `None` if it was discarded or does not exist yet.
    pub fn get(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.first())?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Installs a snapshot from the leader and discards all entries.
    pub fn restore(&mut self, snapshot: SnapshotMeta) {
        self.truncated = (snapshot.index.0, snapshot.term.0);
        self.entries = VecDeque::new();
        self.on_disk.clear();
        self.wal_start = None;
        self.read_back.clear();
        (self.bytes, self.covered_bytes) = (0, 0);
        self.snapshot = snapshot;
    }

    /// Records that a local snapshot at `snapshot.index` is durable.
    pub fn set_snapshot(&mut self, snapshot: SnapshotMeta) {
        assert!(
            snapshot.index >= self.snapshot.index,
            "snapshot {} after snapshot {}",
            snapshot.index,
            self.snapshot.index
        );
        let entries_through = |index: LogIndex| {
            let entries = index.0.saturating_sub(self.truncated.0);
            self.entries.len().min(usize::try_from(entries).unwrap_or(usize::MAX))
        };
        let newly_covered = self
            .entries
            .range(entries_through(self.snapshot.index)..entries_through(snapshot.index));
        self.covered_bytes += newly_covered.map(memory_bytes).sum::<usize>();
        self.snapshot = snapshot;
        self.drop_unneeded_chunks();
    }

    pub fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// Discards the entries up to `index`. The snapshot must cover any that are still in memory.
    pub fn compact(&mut self, index: LogIndex) {
        assert!(
            index.0 <= self.snapshot.index.0.max(self.truncated.0),
            "entries up to {index} are needed: the snapshot is at {}",
            self.snapshot.index
        );
        self.discard(index);
    }

    /// Discards the entries up to `index`, whether or not a snapshot covers them.
    pub fn discard(&mut self, index: LogIndex) {
        while self.truncated.0 < index.0 {
            let Some(entry) = self.entries.pop_front() else { break };
            let bytes = memory_bytes(&entry);
            self.bytes -= bytes;
            self.truncated = (entry.index.0, entry.term.0);
            if entry.index <= self.snapshot.index {
                self.covered_bytes -= bytes;
            }
            let (last, term) = self.truncated;
            let is_open = |chunk: &&mut DiscardedChunk| {
                chunk.bytes < CHUNK_BYTES
                    && chunk.term == term
                    && chunk.last != self.snapshot.index.0
            };
            match self.on_disk.back_mut().filter(is_open) {
                Some(chunk) => (chunk.last, chunk.bytes) = (last, chunk.bytes + bytes),
                None => self.on_disk.push_back(DiscardedChunk { last, term, bytes }),
            }
        }
        self.drop_unneeded_chunks();
        // Empty slots are not accounted for, and can amount to half of the log's peak size.
        let needed = self.entries.len().max(SLOTS_MIN);
        if self.entries.capacity() >= 4 * needed {
            self.entries.shrink_to(2 * needed);
        }
    }
}

/// A builder for the log that a member starts from. Entries are added one at a time, so that a long
/// log can be loaded over several turns.
#[derive(Debug)]
pub struct RecoveredLog(Log);

impl RecoveredLog {
    /// Starts an empty log that continues after `snapshot`, from which the state machine was
    /// restored. `hard_state` holds the recovered term, vote and commit index.
    pub fn new(snapshot: SnapshotMeta, hard_state: HardState) -> RecoveredLog {
        RecoveredLog(Log::new(snapshot, hard_state))
    }

    /// Continues the log up to `last` with committed entries of `term` that stay in the WAL, and
    /// would take `bytes` of memory. They must precede all entries in memory. The caller reads and
    /// applies them itself, because no `Ready` has them.
    pub fn skip(&mut self, last: LogIndex, term: Term, bytes: usize) {
        let log = &mut self.0;
        assert!(log.entries.is_empty() && last.0 > log.last(), "cannot skip to entry {last}");
        log.wal_start = Some(log.start());
        log.on_disk.push_back(DiscardedChunk { last: last.0, term: term.0, bytes });
        log.truncated = (last.0, term.0);
        log.hard_state.commit = log.hard_state.commit.max(last);
    }

    /// Appends the next entry.
    pub fn push(&mut self, entry: &Entry) {
        self.0.append(&[entry.to_raft()]);
    }

    /// Returns the log with its commit index clamped to its bounds, as raft-rs requires. This is
    /// safe because the stored commit index is only a hint, which the leader sends again.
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
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        assert!(
            high <= self.last() + 1,
            "requested entries up to {high}, but the log ends at {}",
            self.last()
        );
        let (source, first) = if low >= self.first() {
            (&self.entries, self.first())
        } else if low > self.start().0 && context.can_async() {
            let found = self.read_back.values().find_map(|entries| {
                let (first, last) = (entries.front()?.index.0, entries.back()?.index.0);
                (first..=last).contains(&low).then_some((entries, first))
            });
            found.ok_or(raft::Error::Store(StorageError::LogTemporarilyUnavailable))?
        } else {
            return Err(raft::Error::Store(StorageError::Compacted));
        };
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0u64;
        let from = (low - first) as usize;
        let to = source.len().min((high - first) as usize);
        let fit = source.range(from..to).take_while(|entry| {
            size += entry.data.len() as u64 + 16;
            size <= budget
        });
        // Return at least one entry, even if it exceeds the size limit.
        let count = fit.count().max(1).min(to - from);
        Ok(source.range(from..from + count).map(Entry::to_raft).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index == self.snapshot.index.0 {
            return Ok(self.snapshot.term.0);
        }
        if index < self.truncated.0 {
            let (start, start_term) = self.start();
            return match index.cmp(&start) {
                Ordering::Less => Err(raft::Error::Store(StorageError::Compacted)),
                Ordering::Equal => Ok(start_term),
                Ordering::Greater => {
                    Ok(self.on_disk[self.on_disk.partition_point(|of| of.last < index)].term)
                }
            };
        }
        match self.get(index) {
            Some(entry) => Ok(entry.term.0),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the newest snapshot for sending to the member `to`, or
    /// `SnapshotTemporarilyUnavailable` if a newer one must be taken first. The snapshot must reach
    /// `request_index` and the start of the log, so that the member can catch up from it. Its
    /// membership must include the member, which would otherwise reject it.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let is_member = self.snapshot.membership.contains(InstanceId(to));
        let index = self.snapshot.index.0;
        if index == 0 || index < request_index.max(self.start().0) || !is_member {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(self.snapshot.to_raft())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Membership;

    /// Checks that entries can be discarded from memory before a snapshot covers them, as happens
    /// while one is being written, and that a snapshot that ends before the log begins is not sent
    /// to followers.
    #[test]
    fn entries_can_be_discarded_before_a_snapshot_covers_them() {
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
        log.discard(LogIndex(8));
        assert_eq!((log.first(), log.bytes(), log.bytes_after_snapshot()), (9, bytes / 5, bytes));

        log.set_snapshot(at(5));
        log.compact(LogIndex(8));
        assert_eq!((log.first(), log.bytes()), (9, bytes / 5));
        assert!(Storage::snapshot(&log, 0, 1).is_err(), "the snapshot ends before the log begins");

        log.set_snapshot(at(9));
        log.compact(LogIndex(9));
        assert_eq!((log.first(), log.bytes_after_snapshot()), (10, bytes / 10));
        assert!(Storage::snapshot(&log, 0, 1).is_ok());
    }

    #[test]
    fn terms_of_the_entries_in_the_wal_stay_known() {
        let membership = Membership::single(InstanceId(1));
        let at = |index: u64| SnapshotMeta {
            index: LogIndex(index),
            term: Term(index / 3),
            membership: membership.clone(),
        };
        let mut log = Log::new(at(0), HardState::default());
        let entry = |index| eraftpb::Entry { index, term: index / 3, ..Default::default() };
        log.append(&(1..=12).map(entry).collect::<Vec<_>>());
        let entry_bytes = log.bytes() / 12;
        log.retain_in_wal(LogIndex(0));
        log.set_snapshot(at(7));
        log.discard(LogIndex(10));
        assert_eq!(log.bytes_after_snapshot(), 5 * entry_bytes);
        let suffix = |entries: usize| log.covered_suffix((entries * entry_bytes) as u64).0;
        assert_eq!([0, 2, 5, 7].map(suffix), [7, 5, 2, 0]);
        for (retained, start) in [(0, 0), (4, 4), (1, 4), (9, 9), (12, 10)] {
            log.retain_in_wal(LogIndex(retained));
            assert_eq!(log.first_index(), Ok(start + 1));
            assert!((start..=12).all(|index| log.term(index) == Ok(index / 3)), "from {start}");
            assert_eq!(Storage::snapshot(&log, 0, 1).is_ok(), start <= 7);
        }
    }

    #[test]
    fn slots_of_discarded_entries_are_freed() {
        let membership = Membership::single(InstanceId(1));
        let start = SnapshotMeta { index: LogIndex(0), term: Term(1), membership };
        let long_log = || {
            let mut log = Log::new(start.clone(), HardState::default());
            let entry = |index| eraftpb::Entry { index, term: 1, ..Default::default() };
            log.append(&(1..=100_000).map(entry).collect::<Vec<_>>());
            log
        };
        let (mut compacted, mut restored) = (long_log(), long_log());
        compacted.discard(LogIndex(99_990));
        restored.restore(SnapshotMeta { index: LogIndex(200_000), ..start.clone() });
        assert_eq!((compacted.first(), compacted.last()), (99_991, 100_000));
        for log in [compacted, restored] {
            assert!(log.entries.capacity() < 10_000, "{} slots", log.entries.capacity());
        }
    }
}
