//! Making a snapshot's chunks.
//!
//! The scan goes through the tables there are when it begins, some keys at a time, while the log is applied. The rows of
//! one that is dropped or truncated meanwhile stay for it, as do those of a bucket that leaves, and it finds those that
//! another table takes over.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_base::{BucketId, LogIndex, TableId, Wire};
use basalt_runtime::WorkKind;
use bytes::Bytes;
use itertools::Itertools;

use super::SnapshotMeta;
use super::chunk::{ChunkRow, HEADER, Kind, begin, seal};
use crate::dropped_buckets::DroppedBuckets;
use crate::key::{Key, KeyRef};
use crate::mvcc_tree::Chain;
use crate::store::{Hold, Store, TableRows};
use crate::version::AsOf;

/// What one slice may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceLimits {
    /// A chunk ends with the row that reaches this.
    pub bytes: usize,
    /// Keys looked at, whether they have a row to ship or not.
    pub keys: usize,
}

impl Default for SliceLimits {
    /// About 200 µs of work.
    fn default() -> SliceLimits {
        SliceLimits { bytes: 256 << 10, keys: 1_000 }
    }
}

/// What a slice gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStep {
    /// A chunk with at least one row.
    Chunk(Bytes),
    /// None of the keys looked at has a row in the snapshot; there are more keys.
    Nothing,
    /// The chunk before was the last.
    Done,
    /// What was prepared when the scan began has ended: another one has to show how.
    Outdated,
}

/// A key that was looked at.
type Position = (TableId, BucketId, Key);

/// A scan under way.
#[derive(Debug)]
pub struct SnapshotScan {
    at: AsOf,
    hold: Hold,
    dropped: Rc<RefCell<DroppedBuckets>>,
    /// What is left to look at.
    tables: VecDeque<TableRows>,
    /// The last key looked at in the first of them.
    after: Option<(BucketId, Key)>,
    /// Where the intents begin in the log that the snapshot shows, and how many of them are done.
    intents: Option<(LogIndex, usize)>,
    /// Of the next chunk.
    number: u64,
}

impl SnapshotScan {
    /// Starts a scan of what `meta` is about. `meta.index` must be committed, and applied.
    pub fn start(store: &mut Store, meta: &SnapshotMeta) -> SnapshotScan {
        assert!(
            meta.index <= store.applied(),
            "a snapshot at {}, applied is {}",
            meta.index,
            store.applied()
        );
        let at = meta.as_of();
        let hold = store.hold_tables(at);
        let dropped = store.keep_dropped_buckets();
        let tables = store.table_rows().collect();
        let intents = store.open_intents_begin().map(|first| (first, 0));
        SnapshotScan { at, hold, dropped, tables, after: None, intents, number: 1 }
    }

    /// Whether it was begun with this store: another state may have taken that one's place.
    pub fn is_of(&self, store: &Store) -> bool {
        store.keeps(&self.hold)
    }

    /// The next slice.
    pub fn next_chunk(&mut self, store: &Store, limits: SliceLimits) -> ScanStep {
        if let Some((first, _)) = self.intents
            && store.open_intents_begin() != Some(first)
        {
            return ScanStep::Outdated;
        }
        let (chunk, last) = self.next_rows(store, limits);
        let Some(last) = last else { return self.next_intents(store, limits) };
        self.move_to(last);
        let Some(chunk) = chunk else { return ScanStep::Nothing };
        self.number += 1;
        ScanStep::Chunk(chunk)
    }

    fn next_rows(&self, store: &Store, limits: SliceLimits) -> (Option<Bytes>, Option<Position>) {
        let dropped = &*self.dropped.borrow();
        let keys = self.tables.iter().enumerate().flat_map(|(nth, rows)| {
            let after = self.after.as_ref().filter(|_| nth == 0);
            let from =
                after.map_or((BucketId(0), None), |(bucket, key)| (*bucket, Some(key.as_slice())));
            // Where a bucket has come back, the copy of a key goes first: it has the scan's version.
            let copied = dropped.keys_of(rows.number, from);
            let keys = copied.merge_by(store.keys_of(*rows, from), |a, b| (a.0, a.1) <= (b.0, b.1));
            keys.map(|(bucket, key, chain)| (rows.table, bucket, key, chain))
        });
        let keys = keys.inspect(|_| store.work().add(WorkKind::Snapshot, 1));
        slice(self.at, keys, limits, self.number)
    }

    /// Notes the last key that was looked at, and frees the copies of buckets before it.
    fn move_to(&mut self, (table, bucket, key): Position) {
        let dropped = &mut *self.dropped.borrow_mut();
        while let Some(rows) = self.tables.front() {
            if rows.table == table {
                dropped.release_below(rows.number, bucket);
                break;
            }
            dropped.release(rows.number);
            self.tables.pop_front();
        }
        self.after = Some((bucket, key));
    }

    fn next_intents(&mut self, store: &Store, limits: SliceLimits) -> ScanStep {
        let Some((_, done)) = &mut self.intents else { return ScanStep::Done };
        let mut w = begin();
        for (log_index, write) in store.intents_behind(*done).take(limits.keys.max(1)) {
            store.work().add(WorkKind::Snapshot, 1);
            *done += 1;
            w.varint(log_index.0);
            write.write(&mut w);
            if w.len() >= limits.bytes {
                break;
            }
        }
        if w.len() == HEADER {
            return ScanStep::Done;
        }
        let chunk = seal(w, Kind::Intents, self.number);
        self.number += 1;
        ScanStep::Chunk(chunk)
    }
}

/// The rows of these keys as of `at`, as far as a slice goes, if there are any, as the chunk of this number;
/// and the last key looked at.
fn slice<'a>(
    at: AsOf,
    keys: impl Iterator<Item = (TableId, BucketId, KeyRef<'a>, Chain<'a>)>,
    limits: SliceLimits,
    number: u64,
) -> (Option<Bytes>, Option<Position>) {
    let mut w = begin();
    let mut last = None;
    let mut drop_one = basalt_runtime::canary!(SnapshotDropsRow);
    for (table, bucket, key, chain) in keys.take(limits.keys.max(1)) {
        last = Some((table, bucket, key));
        // A snapshot is of a moment before any intent's commit.
        let Some((version, as_of)) = chain.as_of(at, None) else { continue };
        let Some(row) = version.row else { continue };
        if std::mem::take(&mut drop_one) {
            continue;
        }
        let key = key.to_key();
        ChunkRow { table, bucket, key: key.as_slice(), as_of, row }.write(&mut w);
        if w.len() >= limits.bytes {
            break;
        }
    }
    let last = last.map(|(table, bucket, key)| (table, bucket, key.to_key()));
    let chunk = (w.len() > HEADER).then(|| seal(w, Kind::Rows, number));
    (chunk, last)
}
