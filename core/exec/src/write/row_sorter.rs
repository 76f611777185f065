//! Sorts the encoded rows of a table by their stored key, for a rewrite that numbers them.
//!
//! A scan returns rows in the order of their buckets, which is arbitrary. The hidden key of a table
//! without a primary key follows the order of insertion, as PostgreSQL's heap does.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::layout_of;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, KeyOrder, RowRef, SqlType, memcomparable};
use bytes::Bytes;

use crate::ExecContext;
use crate::operator::{BATCH_BYTES, full_batch_rows};
use crate::spill::external_sort::{SortedRows, Sorter};

/// An external sort of a table's rows. All are added before the first is taken, and every call must
/// have a context with the same memory account.
pub struct RowSorter {
    layout: Arc<RowLayout>,
    key: Vec<(ColumnIndex, SqlType)>,
    sorter: Sorter,
    sorted: Option<SortedRows>,
}

impl RowSorter {
    pub fn new(table: &TableDef) -> RowSorter {
        let typed = |at: &ColumnIndex| (*at, table.columns[usize::from(*at)].ty);
        let mut key = Vec::from_iter(table.primary_key.iter().map(typed));
        // A hidden key is stored after any distribution columns.
        if !table.has_primary_key() {
            key.rotate_right(1);
        }
        let sorter = Sorter::by_keys([SqlType::Bytea]);
        RowSorter { layout: layout_of(table), key, sorter, sorted: None }
    }

    /// Adds one page of `rows`.
    pub fn add(&mut self, rows: &[Bytes], context: &ExecContext<'_>) -> SqlResult<()> {
        assert!(self.sorted.is_none(), "a row is added after the first was taken");
        for row in rows {
            context.slice.spend(1)?;
            let (values, mut key) = (RowRef::new(&self.layout, row)?, Vec::new());
            for (at, ty) in &self.key {
                let value = values.datum(usize::from(*at))?;
                memcomparable::encode(*ty, &value, KeyOrder::ASCENDING, &mut key)?;
            }
            let (key, row) = (Datum::Bytea(key.into()), Datum::Bytea(row[..].into()));
            self.sorter.add(vec![key], vec![row], context.memory)?;
        }
        self.sorter.make_room(context)
    }

    /// Returns the next rows in order, or none at the end.
    pub fn next_page(&mut self, context: &ExecContext<'_>) -> SqlResult<Vec<Bytes>> {
        let sorted = match &mut self.sorted {
            Some(sorted) => sorted,
            unsorted => unsorted.insert(self.sorter.finish(context)?),
        };
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < full_batch_rows()
            && bytes < BATCH_BYTES
            && let Some((_, row)) = sorted.next_row(context)?
        {
            context.slice.spend(1)?;
            let [Datum::Bytea(row)] = &row[..] else { unreachable!("only bytes were added") };
            bytes += row.len();
            page.push(Bytes::copy_from_slice(row));
        }
        Ok(page)
    }
}
