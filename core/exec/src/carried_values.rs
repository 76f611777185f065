//! Large values that a statement reads with the rows that it changes, but does not use.
//!
//! The write pipeline needs whole rows, so the statement reads the value of a
//! [carried](basalt_plan::carried) column *abbreviated*, and the rest of the pipeline treats that
//! like any other. When its writes are complete, each updated row gets the values back from the
//! version that it replaces, without copying those that are [shared](basalt_types::SharedRow).
//!
//! ```text
//!   stored   id = 1 │ views = 7 │ document ─────────────────────┐
//!   read     id = 1 │ views = 7 │ doc…                          │
//!   written  id = 1 │ views = 8 │ doc…  ──►  id = 1 │ views = 8 │ document
//! ```
//!
//! A write is restored if a carried value has the size of an abbreviated one. That is harmless for
//! a value that has this size by itself, and lets another internal statement do the restoring.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::Prepared;
use basalt_plan::carried::{CarriedColumns, Columns};
use basalt_plan::physical::TableScan;
use basalt_types::row::shared::SHARED_VALUE_BYTES;
use basalt_types::{RowLayout, RowParts, RowWrite};

use crate::ExecContext;

/// The sizes of an abbreviated value in bytes, one of which ends between two characters. They
/// exceed what the detail of an error shows.
const ABBREVIATED_BYTES: Range<usize> = 96..100;

/// The carried values of a statement.
pub struct CarriedValues<'p> {
    prepared: &'p Prepared,
    /// The carried columns, which are determined when the first large row is read.
    tables: OnceCell<BTreeMap<TableId, CarriedColumns>>,
}

impl<'p> CarriedValues<'p> {
    #[inline]
    pub(crate) fn new(prepared: &'p Prepared) -> CarriedValues<'p> {
        CarriedValues { prepared, tables: OnceCell::new() }
    }

    fn of(&self, table: TableId) -> Option<&CarriedColumns> {
        self.tables.get_or_init(|| CarriedColumns::all(self.prepared)).get(&table)
    }

    /// Returns a copy of a stored `row` of `scan` with its carried values abbreviated, or `None` if
    /// it has none. The reader should be local, or restoring the row costs a round trip.
    pub(crate) fn abbreviate_scanned(&self, scan: &TableScan, row: &[u8]) -> Option<Vec<u8>> {
        if row.len() <= SHARED_VALUE_BYTES {
            return None;
        }
        abbreviate(row, &scan.layout, self.of(scan.table.id)?.in_scan(scan)?)
    }

    /// Like [`CarriedValues::abbreviate_scanned`], for the `row` of `table` that an upsert meets.
    pub(crate) fn abbreviate_conflict(&self, table: TableId, row: &[u8]) -> Option<Vec<u8>> {
        if row.len() <= SHARED_VALUE_BYTES {
            return None;
        }
        let carried = self.of(table)?;
        abbreviate(row, &carried.layout, &carried.columns)
    }

    /// Puts the whole values back into the statement's `writes`.
    ///
    /// # Errors
    /// 54000 if a row becomes too large, and 53200.
    #[inline]
    pub(crate) fn restore(
        &self,
        writes: &mut [RowWrite],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if self.tables.get().is_none() && self.prepared.access.carried.is_none() {
            return Ok(());
        }
        writes.iter_mut().try_for_each(|write| self.restore_row(write, context))
    }

    fn restore_row(&self, write: &mut RowWrite, context: &ExecContext<'_>) -> SqlResult<()> {
        let Some(new) = write.row.as_ref().filter(|row| row.len() >= ABBREVIATED_BYTES.start)
        else {
            return Ok(());
        };
        let Some(carried) = self.of(write.table) else { return Ok(()) };
        let ranges = new.parts().column_ranges(&carried.layout);
        let ranges = ranges.ok_or_else(|| SqlError::internal("a new row is malformed"))?;
        let mut values = carried.columns.iter().filter_map(|at| ranges.get(*at));
        if !values.any(|value| ABBREVIATED_BYTES.contains(&value.len())) {
            return Ok(());
        }
        let Some(old) = context.reader.get_again(&carried.table, write.bucket, &write.key)? else {
            if carried.may_insert {
                return Ok(());
            }
            return Err(SqlError::internal("an updated row has no previous version"));
        };
        let is_carried: Vec<bool> =
            (0..carried.layout.len()).map(|at| carried.columns.contains(&at)).collect();
        let row = old.parts().carry_into(&carried.layout, new, &is_carried)?;
        let shared_bytes = row.parts().shared().map_or(0, |row| row.values().len());
        let copied_bytes = (row.len() - shared_bytes).saturating_sub(new.len());
        context.memory.reserve(copied_bytes)?;
        context.slice.charge_bytes(copied_bytes);
        write.row = Some(row);
        Ok(())
    }
}

/// Returns a copy of `row` in which the large values of `columns` are abbreviated, or `None` if it
/// has none.
fn abbreviate(row: &[u8], layout: &RowLayout, columns: &Columns) -> Option<Vec<u8>> {
    let kept = |column: usize, value: &[u8]| {
        if !columns.contains(&column) {
            return value.len();
        }
        // Text must not end within a character.
        let mut ends = ABBREVIATED_BYTES;
        ends.find(|end| value[*end] & 0xC0 != 0x80).unwrap_or(ABBREVIATED_BYTES.start)
    };
    RowParts::Whole(row).shortened(layout, |_| true, kept)
}
