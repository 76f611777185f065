//! Lookups in [global unique indexes](basalt_types::global_index), and their maintenance.

use std::collections::BTreeMap;

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_types::bucket::BucketHasher;
use basalt_types::global_index::GlobalIndex;
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, RowRef, RowWrite, memcomparable};
use bytes::Bytes;

use super::ExecContext;
use crate::key_encoding::{self, check_length, has_unique_key};
use crate::write_set::RowLocation;

/// A global index together with the definitions that its entries depend on.
#[derive(Clone, Copy)]
pub struct IndexTable<'a> {
    table: &'a TableDef,
    index: &'a IndexDef,
    global: &'a GlobalIndex,
}

impl<'a> IndexTable<'a> {
    /// Returns the index table of `index` of `table`, or `None` if the index is local.
    pub fn of(table: &'a TableDef, index: &'a IndexDef) -> Option<IndexTable<'a>> {
        let global = table.global_index(index.id)?;
        Some(IndexTable { table, index, global })
    }

    /// Returns the definition of the index table.
    pub fn definition(&self) -> &'a TableDef {
        self.global.table()
    }

    /// Returns the location of the entry whose key columns have the values `key`, which must have
    /// their types.
    pub fn locate<'v>(&self, key: impl Iterator<Item = &'v Datum>) -> SqlResult<RowLocation> {
        let (mut hasher, mut bytes) = (BucketHasher::default(), Vec::with_capacity(32));
        let definition = self.definition();
        for (value, column) in key.zip(&definition.columns[..definition.primary_key.len()]) {
            hasher.write(column.ty, value)?;
            memcomparable::encode(column.ty, value, KeyOrder::ASCENDING, &mut bytes)?;
        }
        Ok((hasher.bucket(definition.buckets()), bytes))
    }

    /// Returns the location of the entry for the key that `row` of the indexed table has.
    pub fn locate_key_of(&self, row: &[Datum]) -> SqlResult<RowLocation> {
        self.locate(self.values_of(row))
    }

    /// Returns the write that stores the entry for `row` of the indexed table, or `None` if the row
    /// has no key in the index.
    ///
    /// # Errors
    /// `54000` if the key is too long.
    pub fn entry_for(&self, row: &[Datum]) -> SqlResult<Option<RowWrite>> {
        let Some(((bucket, key), entry)) = self.encode(row)? else { return Ok(None) };
        Ok(Some(RowWrite {
            table: self.definition().id,
            bucket,
            key: key.into(),
            row: Some(entry),
        }))
    }

    /// Reads the entry at `location`, and returns the location of the row that it points to, or
    /// `None` if there is no entry.
    pub fn find(
        &self,
        (bucket, key): &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowLocation>> {
        let entry = context.reader.get(self.definition(), *bucket, key)?;
        entry.map(|entry| self.target_of(&entry)).transpose()
    }

    /// Returns the location of the row that the encoded `entry` points to.
    pub fn target_of(&self, entry: &[u8]) -> SqlResult<(BucketId, Vec<u8>)> {
        let entry = RowRef::new(self.global.layout(), entry)?;
        let mut row = vec![Datum::Null; self.table.columns.len()];
        for (at, column) in self.global.columns().iter().enumerate() {
            let slot = row.get_mut(usize::from(*column));
            *slot.ok_or_else(|| SqlError::internal("global index has an unknown column"))? =
                entry.datum(at)?;
        }
        let value = |column: ColumnIndex| &row[usize::from(column)];
        let bucket = key_encoding::bucket(self.table, value)?;
        Ok((bucket, key_encoding::primary_key(self.table, &row)?))
    }

    fn values_of<'v>(&self, row: &'v [Datum]) -> impl Iterator<Item = &'v Datum> + use<'a, 'v> {
        let global: &'a GlobalIndex = self.global;
        global.columns().iter().map(move |column| &row[usize::from(*column)])
    }

    fn encode(&self, row: &[Datum]) -> SqlResult<Option<(RowLocation, Bytes)>> {
        if !has_unique_key(self.index, row) {
            return Ok(None);
        }
        let location = self.locate_key_of(row)?;
        check_length(&location.1)?;
        let (values, mut entry): (Vec<Datum>, _) = (self.values_of(row).cloned().collect(), vec![]);
        self.global.layout().encode(&values, &mut entry)?;
        Ok(Some((location, entry.into())))
    }

    /// Returns whether two versions of a row are certain to have the same entry.
    fn is_unchanged(&self, old: &[Datum], new: &[Datum]) -> bool {
        self.values_of(old).eq(self.values_of(new))
            && has_unique_key(self.index, old) == has_unique_key(self.index, new)
    }
}

/// The changes that one statement makes to the global indexes of one table.
#[derive(Default)]
pub(crate) struct EntryChanges {
    /// The changed entries, by the position of their index in the table and their location.
    entries: BTreeMap<(usize, RowLocation), EntryChange>,
}

/// An encoded entry before and after a statement. `None` stands for an absent entry.
struct EntryChange {
    before: Option<Bytes>,
    after: Option<Bytes>,
}

impl EntryChanges {
    /// Records that a row of `table` changes from `old` to `new`, where `None` stands for an absent
    /// row. The keys of `new` must have been checked for conflicts.
    pub(crate) fn record(
        &mut self,
        table: &TableDef,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if !table.has_global_indexes() {
            return Ok(());
        }
        for (at, index) in table.indexes.iter().enumerate() {
            let Some(hidden) = IndexTable::of(table, index) else { continue };
            if old.zip(new).is_some_and(|(old, new)| hidden.is_unchanged(old, new)) {
                continue;
            }
            if let Some((location, entry)) = old.map_or(Ok(None), |row| hidden.encode(row))? {
                context.memory.reserve(2 * location.1.len() + entry.len())?;
                let change = EntryChange { before: Some(entry), after: None };
                self.entries.entry((at, location)).or_insert(change).after = None;
            }
            if let Some((location, entry)) = new.map_or(Ok(None), |row| hidden.encode(row))? {
                context.memory.reserve(2 * location.1.len() + entry.len())?;
                let change = EntryChange { before: None, after: None };
                self.entries.entry((at, location)).or_insert(change).after = Some(entry);
            }
        }
        Ok(())
    }

    /// Removes one change, and appends its write to `writes` unless the entry ends up as it was.
    /// Returns false if no change was left.
    pub(crate) fn drain_one(&mut self, table: &TableDef, writes: &mut Vec<RowWrite>) -> bool {
        let Some(((at, (bucket, key)), change)) = self.entries.pop_first() else { return false };
        let global = table.global_index(table.indexes[at].id).expect("the index has entries");
        if change.before != change.after {
            let table = global.table().id;
            writes.push(RowWrite { table, bucket, key: key.into(), row: change.after });
        }
        true
    }

    /// Discards one change. Returns false if none was left.
    pub(crate) fn free_one(&mut self) -> bool {
        self.entries.pop_first().is_some()
    }
}
