//! The applied entries that a replica keeps for its [mirrors](super::mirror).

use std::collections::VecDeque;

use basalt_base::LogIndex;
use basalt_consensus::raft::{Entry, EntryKind};
use bytes::Bytes;

/// The size in bytes from which the entries of one fetch take no further one. The mirror applies them
/// in about one turn.
const FETCH_BYTES: u64 = 256 << 10;

/// The applied entries that a source keeps until its mirrors have fetched them.
#[derive(Debug)]
pub struct MirrorLog {
    /// The index that precedes the first entry.
    pub(super) start: LogIndex,
    pub(super) entries: VecDeque<Entry>,
    pub(super) bytes: u64,
}

impl MirrorLog {
    /// Creates an empty log that continues after the index `applied`.
    pub fn new(applied: LogIndex) -> MirrorLog {
        MirrorLog { start: applied, entries: VecDeque::new(), bytes: 0 }
    }

    /// Returns the approximate memory of the entries, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends the next applied entry. A membership change becomes an entry without an effect.
    pub(super) fn push(&mut self, entry: &Entry) {
        assert_eq!(entry.index.0, self.start.0 + self.entries.len() as u64 + 1, "log has a gap");
        let data = if entry.kind == EntryKind::Normal { entry.data.clone() } else { Bytes::new() };
        let entry = Entry { index: entry.index, term: entry.term, kind: EntryKind::Normal, data };
        self.bytes += size_of_entry(&entry);
        self.entries.push_back(entry);
    }

    /// Returns the entries after `index`, or about one turn's share of them. Returns `None` if the
    /// log does not continue at that index.
    pub fn entries_after(&self, index: LogIndex) -> Option<impl Iterator<Item = &Entry>> {
        let skipped = usize::try_from(index.0.checked_sub(self.start.0)?).ok()?;
        let later = (skipped <= self.entries.len()).then(|| self.entries.range(skipped..))?;
        let mut bytes = 0;
        Some(later.take_while(move |entry| {
            let has_room = bytes < FETCH_BYTES;
            bytes += size_of_entry(entry);
            has_room
        }))
    }

    /// Discards the entries up to `index`.
    pub fn discard_through(&mut self, index: LogIndex) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.start = entry.index;
            self.bytes -= size_of_entry(&entry);
        }
    }
}

pub(super) fn size_of_entry(entry: &Entry) -> u64 {
    (size_of::<Entry>() + entry.data.len()) as u64
}
