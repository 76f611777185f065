//! The incremental scan that produces a snapshot's chunks.
//!
//! The scan covers the tables that exist when it starts, and advances in slices while the log
//! continues to be applied. The store retains the rows of tables that are dropped or truncated and
//! of buckets that are migrated in the meantime. The scan also follows rows that are moved to
//! another table by a rewrite.
//!
//! A cold table contributes only the writes that are not in its files as of the start of the scan.
//! Intents and cold tables come first, because flushed rows cannot be evicted until they have been
//! read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_base::{BucketId, LogIndex, TableId, Wire};
use basalt_runtime::WorkKind;
use bytes::Bytes;
use itertools::Itertools;

use super::SnapshotMeta;
use super::chunk::{ChunkKind, ChunkRow, HEADER, begin, seal};
use crate::dropped_buckets::{DroppedBuckets, KeyPosition};
use crate::inline_key::{Key, KeyRef};
use crate::mvcc_tree::VersionChain;
use crate::store::{GcPin, Store, TableStorage};
use crate::version::AsOf;

/// The work limits of one scan slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceLimits {
    /// The target chunk size in bytes. A chunk ends with the row that reaches it.
    pub bytes: usize,
    /// The maximum number of keys examined, whether or not they have a visible row.
    pub keys: usize,
}

impl Default for SliceLimits {
    /// Returns limits that amount to about 200 µs of work.
    fn default() -> SliceLimits {
        SliceLimits { bytes: 256 << 10, keys: 1_000 }
    }
}

/// The result of one scan slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStep {
    /// A chunk with at least one row or intent.
    Chunk(Bytes),
    /// No examined key had a visible row, but the scan is not finished.
    Empty,
    /// The scan is finished, and the previous chunk was the last.
    Done,
    /// The decision on the intents that the scan was reading has committed. The snapshot must be
    /// abandoned and retaken.
    Outdated,
}

/// The location of a scanned key.
type ScannedKey = (TableId, BucketId, Key);

/// A snapshot scan in progress.
#[derive(Debug)]
pub struct SnapshotScan {
    at: AsOf,
    gc_pin: GcPin,
    dropped: Rc<RefCell<DroppedBuckets>>,
    /// The tables that are not completely scanned yet.
    tables: VecDeque<TableStorage>,
    /// The guard that keeps rows in the write buffers, while a cold table is left.
    eviction_block: Option<Rc<()>>,
    /// The last key examined in the first of `tables`.
    after: Option<(BucketId, Key)>,
    /// The log index of the first intent in the snapshot, and the number of intents emitted so far.
    /// `None` if no intents are left.
    intents: Option<(LogIndex, usize)>,
    /// The number of the next chunk.
    number: u64,
}

impl SnapshotScan {
    /// Starts a scan at the position in `meta`. `meta.index` must be committed and applied.
    pub fn start(store: &mut Store, meta: &SnapshotMeta) -> SnapshotScan {
        assert!(
            meta.index <= store.applied(),
            "snapshot index {} is ahead of applied index {}",
            meta.index,
            store.applied()
        );
        let at = meta.as_of();
        let gc_pin = store.pin_tables(at);
        let dropped = store.retain_dropped_buckets();
        let tables = store.table_storages().sorted_by_key(|rows| rows.flushed.is_none()).collect();
        let eviction_block = store.has_cold_tables().then(|| store.block_eviction());
        let intents = store
            .first_pending_intent()
            .filter(|first| *first <= meta.index)
            .map(|first| (first, 0));
        SnapshotScan {
            at,
            gc_pin,
            dropped,
            tables,
            eviction_block,
            after: None,
            intents,
            number: 1,
        }
    }

    /// Limits a scan that has just started to the tables that `is_wanted` accepts, none of which
    /// may be cold.
    pub fn retain_tables(&mut self, is_wanted: impl Fn(TableId) -> bool) {
        self.tables.retain(|rows| is_wanted(rows.table));
        assert!(self.tables.iter().all(|rows| rows.flushed.is_none()), "a cold table is retained");
        self.eviction_block = None;
    }

    /// Leaves the next chunk number to a chunk that the caller writes.
    pub fn skip_chunk(&mut self) {
        self.number += 1;
    }

    /// Returns whether the scan was started on `store`, which is false after a snapshot from the
    /// leader has replaced the store.
    pub fn belongs_to(&self, store: &Store) -> bool {
        store.owns_pin(&self.gc_pin)
    }

    /// Advances the scan of `store` by as much work as `limits` allows. Returns the next snapshot
    /// chunk, or the reason that there is none. Intents (provisional rows) precede the rows.
    pub fn next_chunk(&mut self, store: &Store, limits: SliceLimits) -> ScanStep {
        if let Some((first, _)) = self.intents
            && store.first_pending_intent() != Some(first)
        {
            return ScanStep::Outdated;
        }
        if let Some(step) = self.next_intents(store, limits) {
            return step;
        }
        let (chunk, last) = self.next_rows(store, limits);
        let Some(last) = last else { return ScanStep::Done };
        self.move_to(last);
        let Some(chunk) = chunk else { return ScanStep::Empty };
        self.number += 1;
        ScanStep::Chunk(chunk)
    }

    fn next_rows(&self, store: &Store, limits: SliceLimits) -> (Option<Bytes>, Option<ScannedKey>) {
        let dropped = &*self.dropped.borrow();
        let keys = self.tables.iter().enumerate().flat_map(|(nth, rows)| {
            let after = self.after.as_ref().filter(|_| nth == 0);
            let from = after.map_or(KeyPosition::START, |(bucket, key)| KeyPosition {
                bucket: *bucket,
                after: Some(key.as_slice()),
            });
            // If a dropped bucket has returned, order the dropped key first, because it has the
            // version that the snapshot needs.
            let retained = dropped.keys_of(rows.storage_id, from);
            let keys =
                retained.merge_by(store.keys_of(*rows, from), |a, b| (a.0, a.1) <= (b.0, b.1));
            keys.map(|(bucket, key, chain)| (*rows, bucket, key, chain))
        });
        let keys = keys.inspect(|_| store.work().add(WorkKind::Snapshot, 1));
        slice(self.at, keys, limits, self.number)
    }

    /// Records the given key as the last one scanned, and releases the dropped buckets that
    /// precede it, which the scan no longer needs.
    fn move_to(&mut self, (table, bucket, key): ScannedKey) {
        let dropped = &mut *self.dropped.borrow_mut();
        while let Some(rows) = self.tables.front() {
            if rows.table == table {
                dropped.release_below(rows.storage_id, bucket);
                self.eviction_block.take_if(|_| rows.flushed.is_none());
                break;
            }
            dropped.release(rows.storage_id);
            self.tables.pop_front();
        }
        self.after = Some((bucket, key));
    }

    fn next_intents(&mut self, store: &Store, limits: SliceLimits) -> Option<ScanStep> {
        let ((_, done), last) = (self.intents.as_mut()?, self.at.log_index);
        let (mut w, done_before) = (begin(), *done);
        let intents = store.intents_after(*done).take_while(|(at, _)| *at <= last);
        for (log_index, write) in intents.take(limits.keys.max(1)) {
            store.work().add(WorkKind::Snapshot, 1);
            *done += 1;
            let Some(write) = write else { continue };
            w.varint(log_index.0);
            write.write(&mut w);
            if w.len() >= limits.bytes {
                break;
            }
        }
        if *done == done_before {
            self.intents = None;
            return None;
        }
        if w.len() == HEADER {
            return Some(ScanStep::Empty);
        }
        let chunk = seal(w, ChunkKind::Intents, self.number);
        self.number += 1;
        Some(ScanStep::Chunk(chunk))
    }
}

/// Encodes the rows of `keys` that are visible at `at` into a snapshot chunk with the sequence
/// number `number`, stopping at `limits`. Returns the chunk (`None` if no row was visible) and the
/// last key examined (`None` if `keys` was empty).
fn slice<'a>(
    at: AsOf,
    keys: impl Iterator<Item = (TableStorage, BucketId, KeyRef<'a>, VersionChain<'a>)>,
    limits: SliceLimits,
    number: u64,
) -> (Option<Bytes>, Option<ScannedKey>) {
    let mut w = begin();
    let mut last = None;
    let mut drop_one = basalt_runtime::canary!(SnapshotDropsRow);
    for (TableStorage { table, flushed, .. }, bucket, key, chain) in keys.take(limits.keys.max(1)) {
        last = Some((table, bucket, key));
        // Intents are invisible, because a snapshot always precedes their commit.
        let Some((version, as_of)) = chain.as_of(at, None) else { continue };
        let row = match (flushed, version.row) {
            (Some(flushed), _) if flushed.includes(as_of) => continue,
            (Some(_), row) => row.unwrap_or_default(),
            (None, Some(row)) => row,
            (None, None) => continue,
        };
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
    let chunk = (w.len() > HEADER).then(|| seal(w, ChunkKind::Rows, number));
    (chunk, last)
}
