//! Large values that an `UPDATE`, an upsert or a `DELETE` reads with their rows but does not use.
//!
//! The write pipeline needs whole rows, so the statement reads such a value *abbreviated*, and the
//! rest of the pipeline treats that like any other. When its writes are complete, each updated row
//! gets the values back from the version that it replaces, without copying those that are
//! [shared](basalt_types::SharedRow).
//!
//! ```text
//!   stored   id = 1 │ views = 7 │ document ─────────────────────┐
//!   read     id = 1 │ views = 7 │ doc…                          │
//!   written  id = 1 │ views = 8 │ doc…  ──►  id = 1 │ views = 8 │ document
//! ```

use std::cell::{Cell, OnceCell};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::physical::TableScan;
use basalt_plan::{OnConflict, Physical, Plan, Prepared, RowCheckStep, preserves_keys};
use basalt_types::row::shared::SHARED_VALUE_BYTES;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{RowLayout, RowParts, RowWrite, SqlType};

use crate::ExecContext;

/// The size of an abbreviated value in bytes. It exceeds what the detail of an error shows.
const ABBREVIATED_BYTES: usize = 96;
/// The longest encoding of a character in bytes.
const CHARACTER_BYTES_MAX: usize = 4;

/// The carried values of a statement's main command.
pub struct CarriedValues<'p> {
    prepared: &'p Prepared,
    /// The carried columns, which are determined when the first large row is read.
    columns: OnceCell<Option<CarriedColumns<'p>>>,
    has_abbreviated: Cell<bool>,
}

/// The columns of the target table that the command neither reads nor assigns.
struct CarriedColumns<'p> {
    table: &'p TableDef,
    layout: &'p RowLayout,
    is_carried: Vec<bool>,
}

impl<'p> CarriedValues<'p> {
    #[inline]
    pub fn new(prepared: &'p Prepared) -> CarriedValues<'p> {
        CarriedValues { prepared, columns: OnceCell::new(), has_abbreviated: Cell::new(false) }
    }

    /// Returns a copy of a stored `row` of the target table with its carried values abbreviated, or
    /// `None` if it has none. The reader must be local.
    #[inline]
    pub fn abbreviate(&self, row: &[u8]) -> Option<Vec<u8>> {
        if row.len() > SHARED_VALUE_BYTES { self.abbreviate_large(row) } else { None }
    }

    fn abbreviate_large(&self, row: &[u8]) -> Option<Vec<u8>> {
        let columns = self.columns.get_or_init(|| CarriedColumns::of(self.prepared)).as_ref()?;
        let kept = |column: usize, value: &[u8]| {
            if !columns.is_carried[column] {
                return value.len();
            }
            // Text must not end within a character.
            let mut ends = ABBREVIATED_BYTES..ABBREVIATED_BYTES + CHARACTER_BYTES_MAX;
            ends.find(|end| value[*end] & 0xC0 != 0x80).unwrap_or(ABBREVIATED_BYTES)
        };
        let abbreviated = RowParts::Whole(row).shortened(columns.layout, |_| true, kept)?;
        self.has_abbreviated.set(true);
        Some(abbreviated)
    }

    /// Puts the whole values back into the statement's `writes`.
    ///
    /// # Errors
    /// 54000 if a row becomes too large, and 53200.
    #[inline]
    pub fn restore(&self, writes: &mut [RowWrite], context: &ExecContext<'_>) -> SqlResult<()> {
        if self.has_abbreviated.get() { self.restore_rows(writes, context) } else { Ok(()) }
    }

    fn restore_rows(&self, writes: &mut [RowWrite], context: &ExecContext<'_>) -> SqlResult<()> {
        // The rows that the referential actions of a delete update were read whole.
        if matches!(self.prepared.plan, Plan::Delete(_)) {
            return Ok(());
        }
        let columns = self.columns.get().and_then(Option::as_ref).expect("columns are carried");
        for write in writes.iter_mut().filter(|write| write.table == columns.table.id) {
            let Some(new) = &write.row else { continue };
            let Some(old) = context.reader.get_again(columns.table, write.bucket, &write.key)?
            else {
                if matches!(self.prepared.plan, Plan::Insert(_)) {
                    continue;
                }
                return Err(SqlError::internal("an updated row has no previous version"));
            };
            let row = old.parts().carry_into(columns.layout, new, &columns.is_carried)?;
            let shared_bytes = row.parts().shared().map_or(0, |row| row.values().len());
            let copied_bytes = (row.len() - shared_bytes).saturating_sub(new.len());
            context.memory.reserve(copied_bytes)?;
            context.slice.charge_bytes(copied_bytes);
            write.row = Some(row);
        }
        Ok(())
    }
}

impl<'p> CarriedColumns<'p> {
    /// Returns `None` if the statement may need any value, or may move a row.
    fn of(prepared: &'p Prepared) -> Option<CarriedColumns<'p>> {
        if prepared.procedural.is_some()
            || prepared.has_modifying_cte()
            || !prepared.routings.is_empty()
        {
            return None;
        }
        let mut columns;
        match &prepared.plan {
            Plan::Update(plan) if plan.policies.is_empty() && plan.preserves_keys() => {
                columns = CarriedColumns::new(&plan.table, &plan.layout)?;
                columns.exclude_scan(&plan.source)?;
                columns.exclude_update(&plan.assignments, &plan.checks);
                columns.exclude_inputs(plan.returning.iter().flatten());
            }
            Plan::Delete(plan) => {
                columns = CarriedColumns::new(&plan.table, &plan.layout)?;
                columns.exclude_scan(&plan.source)?;
                columns.exclude_inputs(plan.returning.iter().flatten());
            }
            Plan::Insert(plan) if plan.policies.is_empty() => {
                columns = CarriedColumns::new(&plan.table, &plan.layout)?;
                if let OnConflict::Update(update) = &plan.on_conflict {
                    let assigned = update.assignments.iter().map(|(column, _)| *column);
                    if update.query.is_some() || !preserves_keys(&plan.table, assigned) {
                        return None;
                    }
                    columns.exclude_update(&update.assignments, &plan.checks);
                    columns.exclude_inputs(&update.condition);
                    // `RETURNING` gets the new row, `xmax` and the old row.
                    let period = plan.layout.len() + 1;
                    let returned = plan.returning.iter().flatten().flat_map(Expr::columns);
                    columns.exclude(returned.map(|at| at % period));
                }
            }
            _ => return None,
        }
        Some(columns)
    }

    /// Starts with the columns that are in no key, and whose values remain valid if they are cut.
    fn new(table: &'p TableDef, layout: &'p RowLayout) -> Option<CarriedColumns<'p>> {
        if table.is_cold() {
            return None;
        }
        let is_string = |ty: SqlType| {
            use SqlType::{Bytea, Json, Jsonb, Text, Varchar, Xml};
            matches!(ty.uncollated(), Text | Varchar | Json | Jsonb | Xml | Bytea)
        };
        let is_carried = table.columns.iter().map(|column| is_string(column.ty)).collect();
        let mut columns = CarriedColumns { table, layout, is_carried };
        let indexed = table.indexes.iter().flat_map(|index| index.entry_columns());
        let referencing = table.constraints.foreign_keys.iter().flat_map(|key| &key.columns);
        let keys = table.primary_key.iter().chain(referencing).copied().chain(indexed);
        columns.exclude(keys.map(usize::from));
        Some(columns)
    }

    /// Excludes `columns`, which may also number values that follow those of the table.
    fn exclude(&mut self, columns: impl IntoIterator<Item = usize>) {
        for column in columns {
            if let Some(is_carried) = self.is_carried.get_mut(column) {
                *is_carried = false;
            }
        }
    }

    fn exclude_inputs<'e>(&mut self, exprs: impl IntoIterator<Item = &'e Expr>) {
        self.exclude(exprs.into_iter().flat_map(Expr::columns));
    }

    /// Excludes the columns that `source` needs itself. Returns `None` unless it is a scan whose
    /// rows begin with the columns of the table.
    fn exclude_scan(&mut self, source: &Physical) -> Option<()> {
        let Physical::Scan(scan) = source else { return None };
        let scan: &TableScan = scan;
        let (own, others) = scan.columns.split_at_checked(self.is_carried.len())?;
        let is_in_order = own.iter().map(|column| usize::from(*column)).eq(0..own.len());
        self.exclude(others.iter().map(|column| usize::from(*column)));
        self.exclude_inputs(scan.filter.iter().chain(&scan.enforced));
        (is_in_order && scan.table.id == self.table.id).then_some(())
    }

    fn exclude_update(&mut self, assignments: &[(ColumnIndex, Expr)], checks: &[RowCheckStep]) {
        let generated = checks.iter().filter_map(|check| check.generates);
        let assigned = assignments.iter().map(|(column, _)| *column).chain(generated);
        self.exclude(assigned.map(usize::from));
        self.exclude_inputs(assignments.iter().map(|(_, value)| value));
        self.exclude_inputs(checks.iter().map(|check| &check.condition));
    }
}
