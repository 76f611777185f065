//! The stages of the write pipeline that need only the row itself: its location, its generated
//! columns and its constraints.

use basalt_base::{BucketId, SqlResult};
use basalt_expr::{Expr, domain_violation};
use basalt_plan::{CheckKind, RowCheckStep};
use basalt_types::row::assembler::RowAssembler;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, RowLayout, RowRef};

use crate::ExecContext;
use crate::constraints::constraint_errors;
use crate::key_encoding::{bucket, encode_primary_key, primary_key_by};
use crate::operator::Row;

/// The number of leading rows whose keys always reach the reader, which thereby learns the buckets
/// and the table version that a statement needs.
pub const ROUTING_ROWS: u64 = 16;

/// The location of a row: its bucket and encoded primary key.
pub type RowLocation = (BucketId, Vec<u8>);

/// The origin of one value of a new row.
pub enum NewValue<'v> {
    /// The column at this position of an encoded row.
    Stored(usize),
    Computed(&'v Datum),
}

/// A table, with the checks that one statement applies to its new rows.
#[derive(Clone, Copy)]
pub struct RowRules<'p> {
    pub table: &'p TableDef,
    pub layout: &'p RowLayout,
    pub checks: &'p [RowCheckStep],
}

impl<'p> RowRules<'p> {
    pub fn new(table: &'p TableDef, layout: &'p RowLayout, checks: &'p [RowCheckStep]) -> Self {
        RowRules { table, layout, checks }
    }

    /// Computes the bucket and encoded primary key of a row.
    pub fn locate(&self, row: &[Datum]) -> SqlResult<RowLocation> {
        self.locate_by(|column| &row[usize::from(column)])
    }

    /// Like [`RowRules::locate`], but replaces the contents of `key` and returns only the bucket.
    pub fn locate_into(&self, row: &[Datum], key: &mut Vec<u8>) -> SqlResult<BucketId> {
        let value = |column: ColumnIndex| &row[usize::from(column)];
        let bucket = bucket(self.table, value)?;
        key.clear();
        encode_primary_key(self.table, value, key).map(|()| bucket)
    }

    /// Like [`RowRules::locate`], for the row in which each column has this `value`.
    pub fn locate_by<'v>(
        &self,
        value: impl Fn(ColumnIndex) -> &'v Datum,
    ) -> SqlResult<RowLocation> {
        Ok((bucket(self.table, &value)?, primary_key_by(self.table, value)?))
    }

    /// Fills `assembler` with the `value` of each column, without decoding those that are stored in
    /// `source`. Returns false instead if a value violates a `NOT NULL` constraint.
    pub fn assemble<'v>(
        &self,
        source: RowRef<'_>,
        value: impl Fn(usize) -> NewValue<'v>,
        assembler: &mut RowAssembler,
    ) -> SqlResult<bool> {
        assembler.clear();
        for (at, column) in self.table.columns.iter().enumerate() {
            match value(at) {
                NewValue::Stored(from) if source.has_bytes(from) => {
                    assembler.push_stored(source.raw(from)?);
                }
                NewValue::Stored(from) => assembler.push(column.ty, &source.datum(from)?)?,
                NewValue::Computed(value) => assembler.push(column.ty, value)?,
            }
            if !column.nullable && assembler.is_null(at) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives a statement's first new `row` a hidden key whose bucket the reader prefers if
    /// that key alone distributes the table. A transaction that appends to a log then needs no
    /// further replica set. Later rows keep their own keys, so bulk loads spread evenly.
    pub fn place_nearby(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let &[column] = self.table.distribution_columns() else { return Ok(()) };
        let column = usize::from(column);
        let (true, &Datum::Uuid(key)) = (self.table.columns[column].hidden, &row[column]) else {
            return Ok(());
        };
        if context.reader.prefers_all_buckets() {
            return Ok(());
        }
        for offset in 0..u128::from(self.table.buckets().count()) {
            let key = Datum::Uuid(u128::from_be_bytes(key).wrapping_add(offset).to_be_bytes());
            if context.reader.prefers_bucket(bucket(self.table, |_| &key)?) {
                row[column] = key;
                break;
            }
        }
        Ok(())
    }

    /// Returns the hidden column that completes the primary key of a table that declares none.
    pub fn hidden_key(&self) -> Option<usize> {
        let mut key = self.table.primary_key.iter().map(|column| usize::from(*column));
        key.find(|column| self.table.columns[*column].hidden)
    }

    /// Returns whether two versions of a row have identical primary keys.
    pub fn has_same_key(&self, old: &[Datum], new: &[Datum]) -> bool {
        let mut key = self.table.primary_key.iter().map(|column| usize::from(*column));
        key.all(|column| old[column] == new[column])
    }

    /// Returns the row at `location` in the snapshot, ignoring this statement's changes.
    pub fn stored_row(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        let stored = context.reader.get(self.table, location.0, &location.1)?;
        stored.map(|bytes| RowRef::new(self.layout, &bytes)?.datums()).transpose()
    }

    /// Computes the generated columns of a new row and checks its NOT NULL, CHECK and domain
    /// constraints.
    ///
    /// # Errors
    /// 23502 or 23514 for a violated constraint, and any error from evaluating the expressions.
    pub fn complete_row(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        self.generate_columns(row, context)?;
        self.check_row(row, context)
    }

    /// Computes the generated columns of `row`.
    pub fn generate_columns(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        for check in self.checks {
            let Some(column) = check.generates else { break };
            row[usize::from(column)] = check.condition.eval(row, &context.eval)?;
        }
        Ok(())
    }

    /// Sets the declared generated columns of `row` to NULL, as a `BEFORE` trigger sees them.
    pub fn clear_generated_columns(&self, row: &mut Row) {
        let generated = self.checks.iter().map_while(|check| check.generates).map(usize::from);
        for column in generated.filter(|column| !self.table.columns[*column].hidden) {
            row[column] = Datum::Null;
        }
    }

    /// Checks the constraints of a `row` whose generated columns are computed.
    pub fn check_row(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let columns = self.table.columns.iter().zip(row);
        if let Some((column, _)) = columns.into_iter().find(|(c, v)| !c.nullable && v.is_null()) {
            return Err(constraint_errors::not_null(self.table, &column.name, row));
        }
        for check in self.checks.iter().filter(|check| check.generates.is_none()) {
            if check.condition.eval(row, &context.eval)? == Datum::Bool(false) {
                return Err(match &check.domain {
                    Some(domain) => {
                        let constraint = Some(&*check.name).filter(|name| !name.is_empty());
                        domain_violation(domain, constraint)
                    }
                    None if check.kind == CheckKind::Partition => {
                        constraint_errors::partition(self.table, row)
                    }
                    None => constraint_errors::check(self.table, &check.name, row),
                });
            }
        }
        Ok(())
    }
}

/// Returns the table row `old` after `assignments`, which are evaluated over `input`.
pub(super) fn assign(
    old: &[Datum],
    assignments: &[(ColumnIndex, Expr)],
    input: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<Row> {
    let mut new = old.to_vec();
    for (column, value) in assignments {
        new[usize::from(*column)] = value.eval(input, &context.eval)?;
    }
    Ok(new)
}
