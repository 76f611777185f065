//! Lookups in [global indexes](basalt_types::global_index), and their entries.

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_plan::layout_of;
use basalt_types::bucket::BucketHasher;
use basalt_types::global_index::GlobalIndex;
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, RowLayout, RowRef, RowWrite, memcomparable};
use bytes::Bytes;

use super::ExecContext;
use crate::key_encoding::{self, check_length, has_unique_key};
use crate::remote::prefetch;
use crate::write::row_rules::RowLocation;

/// One of the two tables that must agree in a global index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The indexed table, each of whose rows with a key must have an entry with its values,
    /// unless the index is invalid.
    Rows,
    /// The index table, each of whose entries must point to a row with its key.
    Entries,
}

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

    /// Returns whether `row` of the indexed table has an entry. No lookup can find a row outside a
    /// partial index, or one with a NULL among the columns by which the entries are distributed.
    pub fn has_entry(&self, row: &[Datum]) -> bool {
        if self.index.unique {
            return has_unique_key(self.index, row);
        }
        let value = |column: ColumnIndex| &row[usize::from(column)];
        self.index.predicate().is_none_or(|column| *value(column) == Datum::Bool(true))
            && !value(self.global.columns()[0]).is_null()
    }

    /// Returns whether queries may read `columns` of the indexed table from the entries.
    pub fn covers(&self, mut columns: impl Iterator<Item = usize>) -> bool {
        self.index.options.is_global()
            && columns.all(|column| self.global.columns().contains(&(column as ColumnIndex)))
    }

    /// Returns the values that queries may read from the entry for `row`, in a form that also tells
    /// equal values apart, such as `1.0` and `1.00`.
    pub fn covered_values(&self, row: &[Datum]) -> SqlResult<Vec<u8>> {
        if self.index.options.is_global() { self.encode(row) } else { Ok(Vec::new()) }
    }

    /// Returns a row of the indexed table that has the values of the encoded `entry`, and NULL in
    /// all other columns.
    pub fn row_of(&self, entry: &[u8]) -> SqlResult<Vec<Datum>> {
        let entry = RowRef::new(self.global.layout(), entry)?;
        let mut row = vec![Datum::Null; self.table.columns.len()];
        for (at, column) in self.global.columns().iter().enumerate() {
            let slot = row.get_mut(usize::from(*column));
            *slot.ok_or_else(|| SqlError::internal("global index has an unknown column"))? =
                entry.datum(at)?;
        }
        Ok(row)
    }

    /// Returns the location of the entry whose key columns have the values `key`, which must have
    /// their types.
    pub fn locate<'v>(&self, key: impl Iterator<Item = &'v Datum>) -> SqlResult<RowLocation> {
        let (mut hasher, mut bytes) = (BucketHasher::default(), Vec::with_capacity(32));
        let definition = self.definition();
        let columns = &definition.columns[..definition.primary_key.len()];
        for (at, (value, column)) in key.zip(columns).enumerate() {
            if at < definition.distribution_columns().len() {
                hasher.write(column.ty, value)?;
            }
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
        if !self.has_entry(row) {
            return Ok(None);
        }
        let (bucket, key) = self.locate_key_of(row)?;
        check_length(&key)?;
        Ok(Some(RowWrite {
            table: self.definition().id,
            bucket,
            key: key.into(),
            row: Some(self.encode(row)?.into()),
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
        self.row_location(&self.row_of(entry)?)
    }

    /// Returns the definition of the table that stores `side`.
    pub fn table_of(&self, side: Side) -> &'a TableDef {
        if side == Side::Rows { self.table } else { self.definition() }
    }

    /// Returns the locations of the encoded `rows` of `side` that disagree with the other side.
    pub fn find_unmatched(
        &self,
        side: Side,
        rows: &[Bytes],
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<RowLocation>> {
        let layout = &layout_of(self.table);
        for row in rows {
            prefetch::announce(context, |context| self.unmatched(side, row, layout, context));
        }
        rows.iter()
            .filter_map(|row| self.unmatched(side, row, layout, context).transpose())
            .collect()
    }

    /// Returns the location of the encoded `row` of `side` if it disagrees with the other side.
    /// `layout` is that of the indexed table.
    fn unmatched(
        &self,
        side: Side,
        row: &[u8],
        layout: &RowLayout,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowLocation>> {
        let entry_location = |values: &[Datum]| {
            self.has_entry(values).then(|| self.locate_key_of(values)).transpose()
        };
        let (own, counterpart_points_to) = match side {
            Side::Rows => {
                let values = RowRef::new(layout, row)?.datums()?;
                let entry = entry_location(&values)?.filter(|_| !self.index.is_invalid);
                let Some(entry) = entry else { return Ok(None) };
                let stored = context.reader.get(self.definition(), entry.0, &entry.1)?;
                let target = match stored.map(|stored| self.row_of(&stored)).transpose()? {
                    Some(copy)
                        if self.covered_values(&copy)? == self.covered_values(&values)? =>
                    {
                        Some(self.row_location(&copy)?)
                    }
                    _ => None,
                };
                (self.row_location(&values)?, target)
            }
            Side::Entries => {
                let (bucket, key) = self.target_of(row)?;
                let expected = match context.reader.get(self.table, bucket, &key)? {
                    Some(target) => entry_location(&RowRef::new(layout, &target)?.datums()?)?,
                    None => None,
                };
                (self.locate(RowRef::new(self.global.layout(), row)?.datums()?.iter())?, expected)
            }
        };
        Ok((counterpart_points_to.as_ref() != Some(&own)).then_some(own))
    }

    fn row_location(&self, row: &[Datum]) -> SqlResult<RowLocation> {
        let value = |column: ColumnIndex| &row[usize::from(column)];
        Ok((key_encoding::bucket(self.table, value)?, key_encoding::primary_key(self.table, row)?))
    }

    fn values_of<'v>(&self, row: &'v [Datum]) -> impl Iterator<Item = &'v Datum> + use<'a, 'v> {
        let global: &'a GlobalIndex = self.global;
        global.columns().iter().map(move |column| &row[usize::from(*column)])
    }

    /// Returns the encoded entry for `row` of the indexed table.
    pub(crate) fn encode(&self, row: &[Datum]) -> SqlResult<Vec<u8>> {
        let (values, mut entry): (Vec<Datum>, _) = (self.values_of(row).cloned().collect(), vec![]);
        self.global.layout().encode(&values, &mut entry)?;
        Ok(entry)
    }
}
