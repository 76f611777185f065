//! The writes of an open transaction to a table that have been [spilled](super::Spill) to disk.
//!
//! They are LSM trees that only the leader has, and that end with the transaction. Reads consult
//! the transaction's buffer, then these trees, and then the table.
//!
//! The transaction can roll back to any statement, so the trees keep every version of a row:
//!
//! ```text
//!   rows       bucket, primary key, !spill number, !position → the row, or nothing for a delete
//!   an index   columns, primary key → bucket                   one entry for each version
//! ```
//! The position is the version's pseudo log index in the buffer. A rollback writes nothing, and
//! only lowers the highest valid position of each spill. The spill number tells the rolled-back
//! versions from later ones that reuse their positions.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;

use basalt_base::{BucketId, IndexId, LogIndex, TableId, Timestamp};
use basalt_lsm::{Access, Cursor, Entry, Pins, ScanOptions, Tree, TreeKind, VERSION_BYTES};
use basalt_types::RowWrite;
use bytes::Bytes;
use itertools::Either;

use super::files::{BUCKET_BYTES, IndexFiles, indexed_row};
use super::read::{ColdEntry, ColdRow, ColdWait, ScanPlan, scan_order};
use crate::inline_key::Key;
use crate::key_directory::{DIRECTORY_INDEX, directory_definition};
use crate::ordered_map::KeyRange;
use crate::secondary::SecondaryIndex;
use crate::store::Store;
use crate::table::Table;

/// A table as one statement of a transaction sees the writes to it.
#[derive(Clone, Copy, Debug)]
pub struct OwnVersion {
    pub table: TableId,
    /// The highest visible position.
    pub ts: Timestamp,
}

/// The spilled writes of one transaction to one table.
#[derive(Clone, Debug)]
pub struct SpilledWrites {
    pub(super) rows: Tree,
    pub(super) indexes: Vec<IndexFiles>,
    /// For each spill, the lowest position in it and the highest that has not been rolled back.
    pub(super) positions: Vec<(LogIndex, LogIndex)>,
    pub(super) buckets: BTreeSet<BucketId>,
    pub(super) versions: u64,
    /// The memory that the writes took in the buffer, in bytes.
    pub(super) buffered_bytes: u64,
    /// For each spill, the estimated bytes by which it changes a table in memory, or 0 after a
    /// rollback of any of its writes.
    pub(super) growth: Vec<i64>,
    /// The key directory of a table in memory, once a scan has asked for it. It has no entries
    /// itself.
    pub(super) directory: OnceCell<Rc<SecondaryIndex>>,
}

/// The write that a transaction has spilled for a key: its row, or `None` for a delete.
type SpilledRow = Option<Bytes>;
/// One step of a scan.
type Scanned = Result<ColdEntry, ColdWait>;

/// Returns the key of a row without its version. Zero bytes are escaped and the key is terminated,
/// so that the version does not affect the order of keys.
pub(super) fn unversioned_key(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(2 * key.len() + 4 + VERSION_BYTES);
    encoded.extend(bucket.0.to_be_bytes());
    for byte in key {
        encoded.push(*byte);
        encoded.extend((*byte == 0).then_some(0xff));
    }
    encoded.extend([0, 0]);
    encoded
}

/// Returns the key that follows all versions of the row with the [`unversioned_key`] `key`.
fn after_versions(mut key: Vec<u8>) -> Vec<u8> {
    key.last_mut().into_iter().for_each(|terminator| *terminator = 1);
    key
}

/// Returns the suffix for a version, with which newer versions sort first.
pub(super) fn version_suffix(spill: u32, position: LogIndex) -> impl Iterator<Item = u8> {
    (!spill).to_be_bytes().into_iter().chain((!position.0).to_be_bytes())
}

/// Returns the key of an entry of the tree of rows without its version.
pub(super) fn without_version(key: &[u8]) -> &[u8] {
    &key[..key.len() - VERSION_BYTES]
}

/// Returns the bucket and the primary key in an [`unversioned_key`].
pub(super) fn decode_key(encoded: &[u8]) -> (BucketId, Vec<u8>) {
    let (mut key, mut bytes) = (Vec::new(), encoded[BUCKET_BYTES..encoded.len() - 2].iter());
    while let Some(byte) = bytes.next() {
        key.push(*byte);
        if *byte == 0 {
            bytes.next();
        }
    }
    (TreeKind::Versions.bucket_of(encoded, &[]), key)
}

/// Returns the pseudo log index of the version in `entry`.
fn position_of(entry: Entry<'_>) -> Option<LogIndex> {
    entry.key.last_chunk().map(|position| LogIndex(!u64::from_be_bytes(*position)))
}

/// Returns the write in `entry`, unless it was rolled back. `positions` are those of its spills.
fn valid_write(
    positions: &[(LogIndex, LogIndex)],
    entry: Entry<'_>,
    ts: Timestamp,
) -> Option<SpilledRow> {
    let (rest, position) = entry.key.split_last_chunk()?;
    let (_, highest) = positions.get(!u32::from_be_bytes(*rest.last_chunk()?) as usize)?;
    let is_valid = !u64::from_be_bytes(*position) <= highest.0.min(ts.0);
    // A row is never empty, so an empty value is a delete. A tombstone would be compacted away.
    is_valid.then(|| entry.value.filter(|row| !row.is_empty()).map(Bytes::copy_from_slice))
}

impl Default for SpilledWrites {
    fn default() -> SpilledWrites {
        let (indexes, positions, buckets) = Default::default();
        SpilledWrites {
            rows: Tree::new(TreeKind::Versions),
            indexes,
            positions,
            buckets,
            versions: 0,
            buffered_bytes: 0,
            growth: Vec::new(),
            directory: OnceCell::new(),
        }
    }
}

impl SpilledWrites {
    /// Returns the number of row versions, including those that were rolled back.
    pub fn versions(&self) -> u64 {
        self.versions
    }

    /// Returns the memory that the writes took before they were spilled, in bytes.
    pub fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes
    }

    /// Estimates the bytes by which the writes change their table, or returns 0 if that is cold.
    pub fn growth(&self) -> i64 {
        self.growth.iter().sum()
    }

    /// Returns the index `id` of the buffered `table`. Asking for a key directory starts its build.
    fn index_of<'a>(&'a self, table: &'a Table, id: IndexId) -> Option<&'a SecondaryIndex> {
        let new = || Rc::new(SecondaryIndex::new(table.def(), &directory_definition()));
        let directory = || (id == DIRECTORY_INDEX).then(|| &**self.directory.get_or_init(new));
        table.index(id).or_else(directory)
    }

    /// Returns the buckets that may have writes, in ascending order from `first`.
    pub(crate) fn buckets_from(&self, first: BucketId) -> impl Iterator<Item = BucketId> {
        self.buckets.range(first..).copied()
    }

    /// Returns the newest write to the row with the primary key `key`, which is `Some(None)` for a
    /// delete, or `None` if there is no write.
    /// Positions above `ts` are ignored.
    pub fn get(
        &self,
        bucket: BucketId,
        key: &[u8],
        ts: Timestamp,
    ) -> Result<Option<SpilledRow>, ColdWait> {
        Ok(self.newest_version(bucket, key, ts)?.map(|(_, row)| row))
    }

    /// Like [`SpilledWrites::get`], but also returns the position of the write.
    pub fn newest_version(
        &self,
        bucket: BucketId,
        key: &[u8],
        ts: Timestamp,
    ) -> Result<Option<(LogIndex, SpilledRow)>, ColdWait> {
        if !self.buckets.contains(&bucket) {
            return Ok(None);
        }
        let start = unversioned_key(bucket, key);
        let Some(runs) = self.rows.with_versions_of(&start, Access::Lookup)? else {
            return Ok(None);
        };
        let end = Some(after_versions(start.clone()));
        let options = ScanOptions { start, end, ..ScanOptions::all(Access::Lookup, 1) };
        let mut versions = Cursor::new(&runs, options);
        while let Some(entry) = versions.peek()? {
            if let Some(write) = valid_write(&self.positions, entry, ts) {
                return Ok(position_of(entry).map(|position| (position, write)));
            }
            versions.step();
        }
        Ok(None)
    }

    /// Reads all versions of the next key of `cursor`. Returns the key, and its newest write if it
    /// has one.
    fn next_key(
        &self,
        cursor: &mut Cursor,
        is_backward: bool,
        ts: Timestamp,
    ) -> Option<Result<Layer, ColdWait>> {
        let (mut key, mut newest) = (None::<Vec<u8>>, None);
        loop {
            let entry = match cursor.peek() {
                Ok(entry) => entry,
                Err(misses) => return Some(Err(misses.into())),
            };
            let is_same_key = |entry: &Entry<'_>| {
                key.as_deref().is_none_or(|key| key == without_version(entry.key))
            };
            let Some(entry) = entry.filter(is_same_key) else { break };
            key.get_or_insert_with(|| without_version(entry.key).to_vec());
            if newest.is_none() || is_backward {
                newest = valid_write(&self.positions, entry, ts).or(newest);
            }
            cursor.step();
        }
        let ((bucket, key), is_opaque) = (decode_key(&key?), newest.is_some());
        let entry = ColdEntry::of_row(bucket, Key::new(&key), ColdRow::flushed(newest.flatten()));
        Some(Ok(Layer { entry, is_opaque }))
    }
}

impl Store {
    /// Returns the spilled writes to `table`, if this is the write buffer of a transaction with
    /// any.
    #[inline]
    pub fn spilled_writes(&self, table: TableId) -> Option<&SpilledWrites> {
        self.tables.get(&table)?.spilled.as_deref()
    }

    /// Returns whether any table has [spilled writes](Store::spilled_writes).
    pub fn has_spilled_writes(&self) -> bool {
        self.tables.values().any(|table| table.spilled.is_some())
    }

    /// Returns a write buffer that has only the spilled writes of this one to the tables that
    /// `is_wanted` accepts. It shares their files.
    pub fn copy_spilled_writes(&self, is_wanted: impl Fn(TableId) -> bool) -> Store {
        let mut copy = Store::with_work(self.work());
        for table in self.tables.values().filter(|table| table.spilled.is_some()) {
            let id = table.def().id;
            if is_wanted(id) {
                copy.create_table(table.def().clone());
                copy.tables
                    .get_mut(&id)
                    .expect("it was created")
                    .spilled
                    .clone_from(&table.spilled);
            }
        }
        copy
    }

    /// Rolls back the spilled writes whose position is above `position`.
    pub fn undo_spilled_above(&mut self, position: LogIndex) {
        for table in self.tables.values_mut() {
            table.spilled.take_if(|spilled| {
                let spills = &mut spilled.positions;
                for ((_, highest), growth) in spills.iter_mut().zip(&mut spilled.growth) {
                    if *highest > position {
                        (*highest, *growth) = (position, 0);
                    }
                }
                spills.iter().all(|(lowest, highest)| lowest > highest)
            });
        }
    }

    /// Overlays the spilled writes to `table`, if any, on `stored`, which is a scan of the primary
    /// key `range` in `bucket`.
    pub fn with_spilled_rows<'a, I: Iterator<Item = Scanned> + 'a>(
        &'a self,
        OwnVersion { table, ts }: OwnVersion,
        bucket: BucketId,
        range: KeyRange<'_>,
        plan: ScanPlan,
        stored: I,
    ) -> impl Iterator<Item = Scanned> + use<'a, I> {
        let Some(spilled) = self.spilled_writes(table) else { return Either::Left(stored) };
        let start = match range.0 {
            Bound::Included(key) => unversioned_key(bucket, key),
            Bound::Excluded(key) => after_versions(unversioned_key(bucket, key)),
            Bound::Unbounded => bucket.0.to_be_bytes().to_vec(),
        };
        let end = match range.1 {
            Bound::Included(key) => Some(after_versions(unversioned_key(bucket, key))),
            Bound::Excluded(key) => Some(unversioned_key(bucket, key)),
            Bound::Unbounded => bucket.0.checked_add(1).map(|next| next.to_be_bytes().to_vec()),
        };
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let options = plan.options(&[], (Bound::Included(&start[..]), end), Access::Lookup);
        let mut cursor = Cursor::new(&spilled.rows, options);
        let own = std::iter::from_fn(move || spilled.next_key(&mut cursor, plan.is_backward, ts));
        Either::Right(overlay(own, stored, plan.is_backward))
    }

    /// Returns the entries of the index `id` for the spilled writes to `table`, if there are any.
    ///
    /// # Errors
    /// The index does not cover the spilled writes yet.
    pub fn spilled_index(&self, table: TableId, id: IndexId) -> Result<Option<&Tree>, ColdWait> {
        let Some(spilled) = self.spilled_writes(table) else { return Ok(None) };
        let index = self.tables.get(&table).and_then(|table| spilled.index_of(table, id));
        let index = index.ok_or_else(ColdWait::for_index)?;
        let files = spilled.indexes.iter().find(|files| index.implements(&files.def));
        let files = files.filter(|files| files.unbuilt_from.is_none());
        Ok(Some(&files.ok_or_else(ColdWait::for_index)?.tree))
    }

    /// Overlays the spilled writes to `table`, if any, on `stored`, which is a scan of `range` of
    /// the index `id`. Spilled rows that `is_wanted` rejects by their bucket and primary key are
    /// omitted.
    ///
    /// # Errors
    /// The index does not cover the spilled writes yet.
    pub fn with_spilled_index<'a, I, F>(
        &'a self,
        OwnVersion { table, ts }: OwnVersion,
        id: IndexId,
        range: KeyRange<'_>,
        plan: ScanPlan,
        is_wanted: F,
        stored: I,
    ) -> Result<impl Iterator<Item = Scanned> + use<'a, I, F>, ColdWait>
    where
        I: Iterator<Item = Scanned> + 'a,
        F: Fn(BucketId, &[u8]) -> bool + 'a,
    {
        let table = self.tables.get(&table);
        let Some((table, spilled)) =
            table.and_then(|table| Some((table, table.spilled.as_deref()?)))
        else {
            return Ok(Either::Left(stored));
        };
        let index = spilled.index_of(table, id).ok_or_else(ColdWait::for_index)?;
        let tree = self.spilled_index(table.def().id, id)?.ok_or_else(ColdWait::for_index)?;
        let mut cursor = Cursor::new(tree, plan.options(&[], range, Access::Lookup));
        let mut next = move || -> Result<Option<Layer>, ColdWait> {
            let Some(found) = cursor.peek()? else { return Ok(None) };
            let (bucket, key) = indexed_row(found.key, found.value.unwrap_or_default());
            let row =
                if is_wanted(bucket, key) { spilled.get(bucket, key, ts)?.flatten() } else { None };
            let is_listed =
                |row: &Bytes| index.key_of(table.layout(), row, key).as_deref() == Some(found.key);
            let (seen, primary_key_len) = (ColdRow::flushed(row.filter(is_listed)), key.len());
            let entry = ColdEntry { bucket, key: Key::new(found.key), primary_key_len, seen };
            cursor.step();
            Ok(Some(Layer { is_opaque: entry.seen.row.is_some(), entry }))
        };
        let unwritten = stored.map(move |entry| -> Scanned {
            let mut entry = entry?;
            if entry.seen.row.is_some()
                && spilled.get(entry.bucket, entry.primary_key(), ts)?.is_some()
            {
                entry.seen.row = None;
            }
            Ok(entry)
        });
        let own = std::iter::from_fn(move || next().transpose());
        Ok(Either::Right(overlay(own, unwritten, plan.is_backward)))
    }

    /// Returns a reader of the spilled writes of each table that has any, or `None` if the
    /// buffer has further writes to one of them.
    pub fn spilled_rows(&self, read_ahead_blocks: usize) -> Option<Vec<SpilledRows>> {
        let rows = |table: &Table| {
            let is_complete = table.buckets().all(|(_, rows)| rows.is_empty());
            let spilled = table.spilled.as_deref().filter(|_| is_complete)?;
            let options = ScanOptions::all(Access::Compaction, read_ahead_blocks);
            let (cursor, positions) =
                (Cursor::new(&spilled.rows, options), spilled.positions.clone());
            Some(SpilledRows { table: table.def().id, cursor, positions, last: Vec::new() })
        };
        self.tables.values().filter(|table| table.spilled.is_some()).map(rows).collect()
    }
}

/// An entry of a scan of spilled writes.
struct Layer {
    entry: ColdEntry,
    /// Whether it replaces the table's entry with the same key. Otherwise it has no row, and is
    /// returned only so that the caller can count it.
    is_opaque: bool,
}

/// Merges the `own` entries with the `stored` ones. It must not be continued after a wait.
fn overlay(
    own: impl Iterator<Item = Result<Layer, ColdWait>>,
    stored: impl Iterator<Item = Scanned>,
    is_backward: bool,
) -> impl Iterator<Item = Scanned> {
    let (mut own, mut stored) = (own.peekable(), stored.peekable());
    std::iter::from_fn(move || {
        let order = match (own.peek(), stored.peek()) {
            (Some(Err(_)), _) => Ordering::Less,
            (_, Some(Err(_))) => Ordering::Greater,
            (own, stored) => scan_order(
                own.and_then(|own| own.as_ref().ok()).map(|own| own.entry.key.as_slice()),
                stored.and_then(|entry| entry.as_ref().ok()).map(|entry| entry.key.as_slice()),
                is_backward,
            )?,
        };
        let below = if order.is_ge() { stored.next() } else { None };
        match if order.is_le() { own.next() } else { None } {
            Some(Ok(own)) if own.is_opaque || below.is_none() => Some(Ok(own.entry)),
            Some(Err(wait)) => Some(Err(wait)),
            _ => below,
        }
    })
}

/// A version of a row that a transaction has spilled.
#[derive(Debug)]
pub struct SpilledVersion {
    pub write: RowWrite,
    /// The version's pseudo log index in the buffer.
    pub position: LogIndex,
    /// Whether the transaction has no later version of the row.
    pub is_newest: bool,
}

/// The versions that a transaction has written to one table, in bucket and key order, and for each
/// key from the newest to the oldest. The reader keeps their files.
#[derive(Debug)]
pub struct SpilledRows {
    table: TableId,
    cursor: Cursor,
    positions: Vec<(LogIndex, LogIndex)>,
    /// The [`unversioned_key`] of the last write that was returned.
    last: Vec<u8>,
}

impl SpilledRows {
    pub fn table(&self) -> TableId {
        self.table
    }

    /// Examines up to `budget` versions, and adds them to `versions` until the added keys and rows
    /// reach `bytes_max`. Returns whether no version is left.
    ///
    /// # Errors
    /// The next versions are on disk. Pass the loaded blocks to [`SpilledRows::hold`].
    pub fn read(
        &mut self,
        versions: &mut Vec<SpilledVersion>,
        budget: usize,
        bytes_max: usize,
    ) -> Result<bool, ColdWait> {
        let mut bytes = 0;
        for _ in 0..budget {
            let Some(entry) = self.cursor.peek()? else { return Ok(true) };
            let unversioned = without_version(entry.key);
            if let Some(row) = valid_write(&self.positions, entry, Timestamp::MAX)
                && let Some(position) = position_of(entry)
            {
                let is_newest = unversioned != self.last;
                unversioned.clone_into(&mut self.last);
                let (bucket, key) = decode_key(unversioned);
                bytes += key.len() + row.as_ref().map_or(0, Bytes::len);
                let write = RowWrite {
                    table: self.table,
                    bucket,
                    key: key.into(),
                    row: row.map(Into::into),
                };
                versions.push(SpilledVersion { write, position, is_newest });
            }
            self.cursor.step();
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(false)
    }

    /// Keeps the blocks that were loaded for a wait in memory until they have been read.
    pub fn hold(&mut self, pins: &Pins) {
        self.cursor.hold(pins);
    }
}
