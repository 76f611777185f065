//! Secondary indexes. Each covers all of its table's buckets on this shard.
//!
//! An index key is the encoded indexed and `INCLUDE` columns followed by the primary key, so it is
//! unique and identifies its row (a primary key belongs to exactly one bucket). Entries are not
//! versioned: an entry exists as long as *any* version of its row has the indexed values. A reader
//! fetches the row version visible to it and skips the entry if that version has different values:
//!
//! ```text
//!   row 7:  versions  (a=2, ts 30)  (a=1, ts 10)      index on a:  1·7 → 1 version   2·7 → 1 version
//!
//!   reader at 20: 1·7 → version 10 has a=1: a hit;   2·7 → version 10 has a=1: skipped
//! ```
//!
//! An inverted index has one such entry for each term of a row, in [`PostingLists`]. The versions of
//! a row that have the same large document count as one there, so that an update of another column
//! need not find its terms again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use basalt_base::BucketId;
use basalt_types::inverted::InvertedColumn;
use basalt_types::row::parts::LARGE_VALUE_BYTES;
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, RowLayout, RowRef, SharedRow, SqlType, memcomparable};
use itertools::Either;
use sha2::{Digest, Sha256};

use super::version::VersionRef;
use crate::btree::entry_leaf::IndexEntry;
use crate::index_tree::IndexTree;
use crate::inline_key::Key;
use crate::ordered_map::map_entry_bytes;
use crate::posting_lists::{Posting, PostingLists};

/// The expected size in bytes of the indexed values of a row.
const VALUE_BYTES: usize = 16;
/// The size in bytes up to which an index keeps its scratch space, which is not accounted for.
const BUFFER_BYTES_MAX: usize = 256;

/// The hash of a primary key and of the large values that an inverted index covers in its row. It
/// is cryptographic, because a collision would corrupt the index.
pub(crate) type DocumentDigest = [u8; 32];

/// The position, type and sort order of an indexed column.
#[derive(Clone, Copy, Debug)]
struct IndexedColumn {
    column: usize,
    ty: SqlType,
    order: KeyOrder,
}

/// A secondary index of one table.
#[derive(Debug)]
pub struct SecondaryIndex {
    def: IndexDef,
    columns: Vec<IndexedColumn>,
    entries: IndexTree,
    /// The declared columns of an inverted index, each with its position in the table.
    inverted: Vec<(ColumnIndex, InvertedColumn)>,
    /// The entries of an inverted index, which does not use `entries`.
    postings: PostingLists,
    /// The number of row versions that have each large document. All of them together hold one
    /// reference to each of its `postings`.
    documents: BTreeMap<DocumentDigest, u32>,
    /// Scratch space for the key of one entry.
    key_buffer: Vec<u8>,
}

impl SecondaryIndex {
    /// Creates an empty index. Indexed columns that the table does not have are ignored.
    pub fn new(table: &TableDef, def: &IndexDef) -> SecondaryIndex {
        let stored = def.stored_columns(table);
        let columns = stored.iter().filter_map(|indexed| {
            let column = usize::from(indexed.column);
            let ty = table.columns.get(column)?.ty;
            Some(IndexedColumn { column, ty, order: indexed.order() })
        });
        SecondaryIndex {
            columns: columns.collect(),
            def: def.clone(),
            entries: IndexTree::default(),
            inverted: def.inverted_columns(table),
            postings: PostingLists::default(),
            documents: BTreeMap::new(),
            key_buffer: Vec::new(),
        }
    }

    pub fn def(&self) -> &IndexDef {
        &self.def
    }

    /// Returns whether this index implements `def`, ignoring its name and whether it is unique.
    pub fn implements(&self, def: &IndexDef) -> bool {
        let IndexDef { id, columns, include, is_partial, method, .. } = &self.def;
        (id, columns, include, is_partial, method)
            == (&def.id, &def.columns, &def.include, &def.is_partial, &def.method)
    }

    /// Adopts `def`, which this index [implements](SecondaryIndex::implements).
    pub fn redefine(&mut self, def: &IndexDef) {
        if self.def != *def {
            self.def = def.clone();
        }
    }

    pub(crate) fn entries(&self) -> &IndexTree {
        &self.entries
    }

    /// Returns the entries of an inverted index, or `None` for a tree.
    pub fn postings(&self) -> Option<&PostingLists> {
        (!self.def.is_tree()).then_some(&self.postings)
    }

    pub fn bytes(&self) -> u64 {
        self.entries.bytes() + self.postings.bytes() + self.document_bytes()
    }

    fn document_bytes(&self) -> u64 {
        self.documents.len() as u64 * map_entry_bytes::<DocumentDigest>()
    }

    /// Returns the digest of the document of `row`, or `None` unless this is an inverted index and
    /// the row stores large values for it. `shared` is the row's shared form, if it has one.
    #[inline]
    pub(crate) fn digest_of(
        &self,
        layout: &RowLayout,
        row: &[u8],
        shared: Option<&SharedRow>,
        primary_key: &[u8],
    ) -> Option<DocumentDigest> {
        if row.len() < LARGE_VALUE_BYTES || self.def.is_tree() || self.excludes(layout, row) {
            return None;
        }
        let row = RowRef::new(layout, row).ok()?;
        let values = self.inverted.iter().map(|(at, _)| row.raw(usize::from(*at)).ok());
        let values: Vec<Option<&[u8]>> = values.collect::<Option<_>>()?;
        if values.iter().flatten().map(|value| value.len()).sum::<usize>() < LARGE_VALUE_BYTES {
            return None;
        }
        let digest = |value: &[u8]| -> DocumentDigest { Sha256::digest(value).into() };
        let mut hash = Sha256::new();
        for value in values {
            hash.update(match (value, shared) {
                (Some(value), Some(shared)) => shared.digest_of(value, digest),
                (Some(value), None) => digest(value),
                (None, _) => DocumentDigest::default(),
            });
        }
        hash.update(primary_key);
        Some(hash.finalize().into())
    }

    /// Adds the references of a new version of the row with this `primary_key` in `bucket`, and
    /// returns their number.
    #[inline]
    pub fn add_row(
        &mut self,
        layout: &RowLayout,
        row: &[u8],
        shared: Option<&SharedRow>,
        bucket: BucketId,
        primary_key: &[u8],
    ) -> usize {
        if let Some(digest) = self.digest_of(layout, row, shared, primary_key) {
            let versions = self.documents.entry(digest).or_default();
            *versions += 1;
            if *versions > 1 {
                return 0;
            }
        }
        let mut added = 0;
        self.for_each_key(layout, row, primary_key, |index, key| {
            index.add(key, bucket, primary_key);
            added += 1;
        });
        added
    }

    /// Drops the references that [`SecondaryIndex::add_row`] has added for a version.
    #[inline]
    pub fn remove_row(
        &mut self,
        layout: &RowLayout,
        row: &[u8],
        shared: Option<&SharedRow>,
        primary_key: &[u8],
    ) {
        if let Some(digest) = self.digest_of(layout, row, shared, primary_key)
            && let Entry::Occupied(mut versions) = self.documents.entry(digest)
        {
            *versions.get_mut() -= 1;
            if *versions.get() > 0 {
                return;
            }
            versions.remove();
        }
        self.for_each_key(layout, row, primary_key, SecondaryIndex::remove);
    }

    /// Returns the number of versions that have each large document, for verification.
    pub(crate) fn documents(&self) -> &BTreeMap<DocumentDigest, u32> {
        &self.documents
    }

    /// Returns whether the index is partial and `row` does not satisfy its predicate.
    pub fn excludes(&self, layout: &RowLayout, row: &[u8]) -> bool {
        let fails_predicate = || {
            let value = RowRef::new(layout, row).and_then(|row| row.datum(self.columns[0].column));
            value.is_ok_and(|value| value != Datum::Bool(true))
        };
        self.def.is_partial && fails_predicate()
    }

    /// Returns the keys of all entries of a row, in ascending order.
    pub fn keys_of(
        &self,
        layout: &RowLayout,
        row: &[u8],
        primary_key: &[u8],
    ) -> impl ExactSizeIterator<Item = Vec<u8>> + use<> {
        if self.def.is_tree() {
            return Either::Left(self.key_of(layout, row, primary_key).into_iter());
        }
        let mut keys = Vec::new();
        let row = RowRef::new(layout, row).ok().filter(|_| !self.excludes(layout, row));
        for (at, column) in &self.inverted {
            if let Some(value) = row.and_then(|row| row.datum(usize::from(*at)).ok()) {
                column.add_terms(&value, &mut keys);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys.iter_mut().for_each(|term| term.extend_from_slice(primary_key));
        Either::Right(keys.into_iter())
    }

    /// Calls `change` with this index and each of the [keys](SecondaryIndex::keys_of) of a row. For
    /// a tree, this allocates no memory.
    #[inline]
    fn for_each_key(
        &mut self,
        layout: &RowLayout,
        row: &[u8],
        primary_key: &[u8],
        mut change: impl FnMut(&mut SecondaryIndex, &[u8]),
    ) {
        if !self.def.is_tree() {
            return self.keys_of(layout, row, primary_key).for_each(|key| change(self, &key));
        }
        let mut key = std::mem::take(&mut self.key_buffer);
        key.clear();
        key.reserve(primary_key.len() + VALUE_BYTES);
        if self.write_key(layout, row, primary_key, &mut key).is_some() {
            change(self, &key);
        }
        if key.capacity() <= BUFFER_BYTES_MAX {
            self.key_buffer = key;
        }
    }

    /// Returns the index key of a row. Returns `None` if a partial index excludes the row, the
    /// index is not a tree, or the row cannot be decoded, which cannot happen to a row that was
    /// validated when written.
    pub fn key_of(&self, layout: &RowLayout, row: &[u8], primary_key: &[u8]) -> Option<Vec<u8>> {
        let mut key = Vec::with_capacity(primary_key.len() + VALUE_BYTES);
        self.write_key(layout, row, primary_key, &mut key)?;
        Some(key)
    }

    /// Writes the index key of `row` into the empty buffer `key`: the encoded values of the indexed
    /// columns, followed by `primary_key`. Returns `None` if a partial index excludes the row, the
    /// index is not a tree, or the row cannot be decoded.
    fn write_key(
        &self,
        layout: &RowLayout,
        row: &[u8],
        primary_key: &[u8],
        key: &mut Vec<u8>,
    ) -> Option<()> {
        if !self.def.is_tree() {
            return None;
        }
        let row = RowRef::new(layout, row).ok()?;
        for indexed in &self.columns {
            let value = row.datum(indexed.column).ok()?;
            if key.is_empty() && self.def.is_partial && value != Datum::Bool(true) {
                return None;
            }
            memcomparable::encode(indexed.ty, &value, indexed.order, key).ok()?;
        }
        key.extend_from_slice(primary_key);
        Some(())
    }

    /// Queues index entries for `rows`, the primary keys and versions that were loaded into
    /// `bucket` from a snapshot. The entries are not searchable until
    /// [`SecondaryIndex::fill_loaded`] inserts them. An inverted index ignores the rows, and gets
    /// them later through [`SecondaryIndex::load_terms`].
    pub fn load(&mut self, layout: &RowLayout, bucket: BucketId, rows: &[(&[u8], VersionRef<'_>)]) {
        let mut key = Vec::new();
        for (primary_key, version) in rows {
            let Some(row) = version.row else { continue };
            self.queue_row(layout, row, bucket, primary_key, &mut key);
        }
    }

    /// Lists a loaded row under its terms and returns their number. Does nothing for a tree.
    pub fn load_terms(
        &mut self,
        layout: &RowLayout,
        bucket: BucketId,
        primary_key: &[u8],
        row: &[u8],
    ) -> usize {
        if self.def.is_tree() { 0 } else { self.add_row(layout, row, None, bucket, primary_key) }
    }

    /// Adds the entry of `row` to a tree, but defers that to [`SecondaryIndex::fill_loaded`], which
    /// must not have started on the queued entries. `key` is a scratch buffer.
    pub fn queue_row(
        &mut self,
        layout: &RowLayout,
        row: &[u8],
        bucket: BucketId,
        primary_key: &[u8],
        key: &mut Vec<u8>,
    ) {
        key.clear();
        if self.write_key(layout, row, primary_key, key).is_some() {
            self.entries.queue(key, bucket, primary_key);
        }
    }

    /// Inserts up to `budget` queued entries in key order and returns how many.
    pub fn fill_loaded(&mut self, budget: usize) -> usize {
        self.entries.fill(budget)
    }

    /// Returns the entries as they will be once the queued ones are inserted, for verification.
    pub(crate) fn all_entries(&self) -> BTreeMap<Key, IndexEntry> {
        let postings = self.postings.iter().map(|(term, posting)| {
            let Posting { primary_key, bucket, versions } = posting;
            let entry =
                IndexEntry { bucket, primary_key_bytes: primary_key.len() as u16, versions };
            (Key::new(&[term, primary_key].concat()), entry)
        });
        postings.chain(self.entries.all_entries()).collect()
    }

    /// Returns the key that identifies a row's unique value: the index id followed by the indexed
    /// values. Returns `None` if the index is not unique, a value is NULL and NULLs are distinct,
    /// or a partial index excludes the row.
    pub fn unique_key(&self, layout: &RowLayout, row: &[u8]) -> Option<Vec<u8>> {
        if !self.def.unique {
            return None;
        }
        let row = RowRef::new(layout, row).ok()?;
        let mut key = self.def.id.0.to_be_bytes().to_vec();
        for (at, indexed) in self.columns.iter().take(self.def.columns.len()).enumerate() {
            let value = row.datum(indexed.column).ok()?;
            // The first column of a partial index holds the result of its predicate.
            let is_outside = at == 0 && self.def.is_partial && value != Datum::Bool(true);
            if value.is_null() && !self.def.nulls_not_distinct || is_outside {
                return None;
            }
            memcomparable::encode(indexed.ty, &value, indexed.order, &mut key).ok()?;
        }
        Some(key)
    }

    /// Increments the reference count of the index entry `key` for a new row version, creating the
    /// entry if necessary. `bucket` and `primary_key` locate the row.
    fn add(&mut self, key: &[u8], bucket: BucketId, primary_key: &[u8]) {
        if !self.def.is_tree() {
            return self.postings.add(key, bucket);
        }
        self.entries.add(key, bucket, primary_key);
    }

    /// Drops a removed row version's reference to the entry `key`, and the entry with its last
    /// reference.
    fn remove(&mut self, key: &[u8]) {
        if !self.def.is_tree() {
            return self.postings.remove(key);
        }
        self.entries.remove(key);
    }

    /// Frees up to `budget` entries of a dropped index and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let mut swept = 0;
        while swept < budget && self.documents.pop_last().is_some() {
            swept += 1;
        }
        swept += self.postings.sweep(budget - swept);
        swept + self.entries.sweep(budget.saturating_sub(swept))
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        self.entries.recount_bytes() + self.postings.recount_bytes() + self.document_bytes()
    }
}
