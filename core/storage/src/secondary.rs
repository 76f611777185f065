//! Secondary indexes: per table, over all its buckets on this shard.
//!
//! The key is the indexed columns' encodings followed by the primary key, so entries are unique and
//! lead back to their row (a primary key belongs to one bucket only). An entry exists as long as *any* version of its row has the indexed
//! values; a reader fetches the row's version it sees and skips the entry if that version has
//! other values:
//!
//! ```text
//!   row 7:  versions  (a=2, ts 30)  (a=1, ts 10)      index on a:  1·7 → 1 version   2·7 → 1 version
//!
//!   reader at 20: 1·7 → version 10 has a=1: a hit;   2·7 → version 10 has a=1: skipped
//! ```

use std::collections::btree_map::Entry;

use basalt_base::BucketId;
use basalt_types::schema::{IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, RowLayout, RowRef, SqlType, memcomparable};

use super::key::Key;
use super::sorted_runs::SortedRuns;
use super::version::VersionRef;
use crate::ordered_map::OrderedIndex;

/// Where an index entry leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexEntry {
    pub bucket: BucketId,
    /// How many bytes at the key's end are the primary key.
    primary_key_bytes: u16,
    /// Versions of the row that have these values.
    pub versions: u32,
}

const _: () = assert!(size_of::<IndexEntry>() == 8);

impl IndexEntry {
    /// The primary key in an index key.
    pub fn primary_key(self, index_key: &[u8]) -> &[u8] {
        &index_key[index_key.len() - usize::from(self.primary_key_bytes)..]
    }
}

/// An indexed column.
#[derive(Clone, Copy, Debug)]
struct IndexedColumn {
    column: usize,
    ty: SqlType,
    order: KeyOrder,
}

/// One index of one table.
#[derive(Debug)]
pub struct SecondaryIndex {
    def: IndexDef,
    columns: Vec<IndexedColumn>,
    entries: OrderedIndex<IndexEntry>,
    bytes: u64,
    /// Entries of a snapshot that is being loaded. Their bytes are not counted yet.
    loaded: SortedRuns<IndexEntry>,
}

impl SecondaryIndex {
    /// An empty index. Columns the table does not have are left out.
    pub fn new(table: &TableDef, def: &IndexDef) -> SecondaryIndex {
        let columns = def.columns.iter().filter_map(|indexed| {
            let column = usize::from(indexed.column);
            let ty = table.columns.get(column)?.ty;
            Some(IndexedColumn { column, ty, order: indexed.order() })
        });
        SecondaryIndex {
            columns: columns.collect(),
            def: def.clone(),
            entries: OrderedIndex::default(),
            bytes: 0,
            loaded: SortedRuns::default(),
        }
    }

    pub fn def(&self) -> &IndexDef {
        &self.def
    }

    /// Whether it is what a definition asks for, under whatever name.
    pub fn serves(&self, def: &IndexDef) -> bool {
        let IndexDef { id, columns, unique, is_partial, .. } = &self.def;
        (id, columns, unique, is_partial) == (&def.id, &def.columns, &def.unique, &def.is_partial)
    }

    pub fn rename(&mut self, name: &str) {
        if self.def.name != name {
            name.clone_into(&mut self.def.name);
        }
    }

    pub fn entries(&self) -> &OrderedIndex<IndexEntry> {
        &self.entries
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The index key of a row; `None` if the index is partial and has it not, or is no tree, or if the row's bytes
    /// cannot be read, which a row that was checked when it was written never is.
    pub fn key_of(&self, layout: &RowLayout, row: &[u8], primary_key: &[u8]) -> Option<Vec<u8>> {
        let mut key = Vec::with_capacity(primary_key.len() + 16);
        self.write_key(layout, row, primary_key, &mut key)?;
        Some(key)
    }

    /// As [`SecondaryIndex::key_of`], into an empty buffer.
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

    /// Takes note of rows of a snapshot, each with its only version. [`SecondaryIndex::fill_loaded`] puts them in their
    /// places.
    pub fn load(&mut self, layout: &RowLayout, bucket: BucketId, rows: &[(&[u8], VersionRef<'_>)]) {
        let mut key = Vec::new();
        for (primary_key, version) in rows {
            let (Some(row), Ok(bytes)) = (version.row, u16::try_from(primary_key.len())) else {
                continue;
            };
            key.clear();
            if self.write_key(layout, row, primary_key, &mut key).is_some() {
                let entry = IndexEntry { bucket, primary_key_bytes: bytes, versions: 1 };
                self.loaded.add(Key::new(&key), entry);
            }
        }
    }

    /// Puts up to `budget` entries that were loaded in their places; gives how many.
    pub fn fill_loaded(&mut self, budget: usize) -> usize {
        let mut filled = 0;
        while filled < budget
            && let Some((key, entry)) = self.loaded.pop()
        {
            self.insert(key, entry);
            filled += 1;
        }
        filled
    }

    /// The index's id and the row's values, which no other row may share; `None` if the index is not unique, a value is
    /// NULL, or the row is not in a partial index.
    pub fn unique_key(&self, layout: &RowLayout, row: &[u8]) -> Option<Vec<u8>> {
        if !self.def.unique {
            return None;
        }
        let row = RowRef::new(layout, row).ok()?;
        let mut key = self.def.id.0.to_be_bytes().to_vec();
        for (at, indexed) in self.columns.iter().enumerate() {
            let value = row.datum(indexed.column).ok()?;
            // The first column of a partial index is its condition.
            let is_outside = at == 0 && self.def.is_partial && value != Datum::Bool(true);
            if value.is_null() || is_outside {
                return None;
            }
            memcomparable::encode(indexed.ty, &value, indexed.order, &mut key).ok()?;
        }
        Some(key)
    }

    /// A version with this key came to be.
    pub fn add(&mut self, key: &[u8], bucket: BucketId, primary_key: &[u8]) {
        let Ok(primary_key_bytes) = u16::try_from(primary_key.len()) else { return };
        self.insert(Key::new(key), IndexEntry { bucket, primary_key_bytes, versions: 1 });
    }

    fn insert(&mut self, key: Key, entry: IndexEntry) {
        let bytes = entry_bytes(&key);
        match self.entries.entry(key) {
            Entry::Occupied(mut known) => known.get_mut().versions += entry.versions,
            Entry::Vacant(vacant) => {
                vacant.insert(entry);
                self.bytes += bytes;
            }
        }
    }

    /// A version with this key is gone.
    pub fn remove(&mut self, key: &[u8]) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.versions -= 1;
        if entry.versions == 0 {
            self.entries.remove(key);
            self.bytes -= entry_bytes(&Key::new(key));
        }
    }

    /// Drops up to `budget` entries; gives how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let mut swept = 0;
        while swept < budget
            && let Some((key, _)) = self.entries.pop_first()
        {
            self.bytes -= entry_bytes(&key);
            swept += 1;
        }
        while swept < budget && self.loaded.pop().is_some() {
            swept += 1;
        }
        swept
    }

    /// The bytes as counted from nothing.
    pub fn recount_bytes(&self) -> u64 {
        self.entries.range(crate::ordered_map::ALL_KEYS).map(|(key, _)| entry_bytes(key)).sum()
    }
}

fn entry_bytes(key: &Key) -> u64 {
    OrderedIndex::<IndexEntry>::ENTRY_BYTES + key.heap_bytes()
}
