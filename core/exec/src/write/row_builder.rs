//! Derives changes from encoded source rows: those of a table scan, and the [packed
//! rows](super::packed_rows) of `COPY`.
//!
//! Columns that are merely copied are not decoded unless they belong to a key. This only skips
//! work: a row with anything else to check, or with a violation, is decoded and passes through all
//! stages.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::physical::TableScan;
use basalt_plan::{Insert, Prepared};
use basalt_types::row::assembler::RowAssembler;
use basalt_types::row::splice::RowSplice;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::trigger::TriggerEvent;
use basalt_types::{Datum, RowLayout, RowRef, SqlType};

use super::row_rules::{NewValue, RowRules};
use super::table_writer::TableWriter;
use super::write_set::Change;
use super::{StatementWrites, packed_rows};
use crate::ExecContext;
use crate::operator::Row;
use crate::remote::prefetch::announce_nextval;
use crate::vectorized::RowCopies;

/// A batch of encoded source rows, and the rules that derive a change from each.
pub struct RowBuilder<'p> {
    event: TriggerEvent,
    source: RowLayout,
    batch: RowCopies,
    /// The position of the next row in `batch`.
    next_row: usize,
    /// The batch of packed rows, which takes the place of `batch`, and the offset of its next row.
    packed: Option<(Arc<[u8]>, usize)>,
    /// For packed rows, the parameter that has the next batch.
    next_param: usize,
    /// The columns of the table's unique and foreign keys.
    key_columns: Vec<usize>,
    old: DerivedRow,
    new: DerivedRow,
    rules: RowRules<'p>,
    encoded: Vec<u8>,
}

/// One version of a table row, as a function of the source row.
#[derive(Default)]
pub struct DerivedRow {
    /// For each column of the table, the source column that it is a copy of, if any.
    copies: Vec<Option<usize>>,
    /// The other columns with their expressions over the source row, in evaluation order.
    computed: Vec<(usize, Expr)>,
    /// The UUID column whose value is only computed for the first row, and counts up from there.
    counter: Option<usize>,
    /// The values of the current row. Copied columns are only filled in when they are needed.
    values: Row,
    /// The shortcut for encoding the row, if all of its variable-width columns are copies.
    splice: Option<RowSplice>,
    assembler: RowAssembler,
}

impl<'p> RowBuilder<'p> {
    fn new(
        event: TriggerEvent,
        source: RowLayout,
        rules: RowRules<'p>,
        prepared: &Prepared,
    ) -> RowBuilder<'p> {
        RowBuilder {
            event,
            source,
            batch: RowCopies::of(std::iter::empty()),
            next_row: 0,
            packed: None,
            next_param: 0,
            key_columns: key_columns(rules.table, prepared),
            old: DerivedRow::default(),
            new: DerivedRow::default(),
            rules,
            encoded: Vec::new(),
        }
    }

    /// Returns a builder that inserts or deletes the rows of `scan`, or updates them with
    /// `assignments`, as `event` specifies.
    pub fn for_scan(
        scan: &TableScan,
        event: TriggerEvent,
        assignments: &[(ColumnIndex, Expr)],
        rules: RowRules<'p>,
        prepared: &Prepared,
    ) -> RowBuilder<'p> {
        let (source, stored) = (&*scan.layout, |at: usize| usize::from(scan.columns[at]));
        let column = |at| Expr::column(at, source.column_type(at).unwrap_or(SqlType::Unknown));
        let copies = (0..rules.layout.len()).map(|at| (at, column(stored(at))));
        let assignments = assignments.iter().cloned().map(|(column, mut expr)| {
            expr.rewrite(&mut |expr| {
                if let Expr::Column { index, .. } = expr {
                    *index = stored(*index);
                }
            });
            (usize::from(column), expr)
        });
        RowBuilder {
            old: DerivedRow::new(copies.clone().collect(), source, rules.layout),
            new: DerivedRow::new(copies.chain(assignments).collect(), source, rules.layout),
            ..RowBuilder::new(event, source.clone(), rules, prepared)
        }
    }

    /// Returns a builder that inserts the packed rows in the parameters of `prepared`. Panics
    /// unless its `plan` inserts a single row.
    pub fn for_packed_rows(
        plan: &Insert,
        rules: RowRules<'p>,
        prepared: &Prepared,
    ) -> RowBuilder<'p> {
        let source = packed_rows::layout(prepared.declared_params.iter().copied());
        let row = plan.only_row().expect("packed rows replace a single row of parameters");
        let columns = row.into_iter().zip(&plan.table.columns);
        let exprs = columns.map(|(expr, column)| over_packed_row(expr, column.typmod));
        let new = DerivedRow::new(exprs.enumerate().collect(), &source, rules.layout);
        // With consecutive hidden keys, the rows of a bucket are adjacent in its tree, and their
        // keys share a long prefix.
        let new = DerivedRow { counter: rules.hidden_key(), ..new };
        RowBuilder { new, ..RowBuilder::new(TriggerEvent::Insert, source, rules, prepared) }
    }

    pub fn set_batch(&mut self, batch: RowCopies) {
        (self.batch, self.next_row) = (batch, 0);
    }

    /// Continues with the packed rows in the next parameter. Returns false after the last one.
    pub fn read_packed_batch(&mut self, context: &ExecContext<'_>) -> bool {
        let Some(Datum::Bytea(batch)) = context.eval.params.get(self.next_param) else {
            return false;
        };
        self.next_param += 1;
        self.packed = Some((batch.clone(), 0));
        let rows = packed_rows::rows(batch).count();
        context.slice.charge_rows(2 * rows);
        if context.reader.is_remote() {
            announce_nextval(self.new.computed.iter().map(|(_, expr)| expr), rows, context);
        }
        true
    }

    pub fn has_next(&self) -> bool {
        match &self.packed {
            Some((batch, offset)) => *offset < batch.len(),
            None => self.next_row < self.batch.len(),
        }
    }

    /// Passes the change for the next row of the batch to `writer`.
    pub fn write_next(
        &mut self,
        writer: &mut TableWriter<'p>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let row = match &mut self.packed {
            Some((batch, offset)) => packed_rows::read(batch, offset),
            None => self.batch.row(self.next_row),
        };
        self.next_row += 1;
        let source = RowRef::new(&self.source, row)?;
        let keys = self.key_columns.iter().copied();
        let old = match self.event {
            TriggerEvent::Insert => None,
            _ => Some(&self.old.decode(source, keys.clone())?[..]),
        };
        if self.event == TriggerEvent::Delete {
            return writer.write(Change::new(old, None), writes, context);
        }
        self.new.compute(source, context)?;
        if !writer.accepts_encoded_rows()
            || !self.new.encode(source, self.rules, &mut self.encoded)?
        {
            let new = self.new.decode(source, 0..self.rules.layout.len())?;
            return writer.change(old, Some(new), writes, context).map(drop);
        }
        let change = Change::new(old, Some(self.new.decode(source, keys)?));
        writer.write(Change { encoded: Some(&self.encoded), ..change }, writes, context)
    }
}

impl DerivedRow {
    /// Returns the row whose columns have the values of `exprs`. A later expression for a column
    /// overrides an earlier one that is a plain copy.
    pub fn new(exprs: Vec<(usize, Expr)>, source: &RowLayout, target: &RowLayout) -> DerivedRow {
        let (mut copies, mut computed) = (vec![None; target.len()], Vec::new());
        for (at, expr) in exprs {
            copies[at] = match expr {
                Expr::Column { index, .. }
                    if source.column_type(index) == target.column_type(at) =>
                {
                    Some(index)
                }
                expr => {
                    computed.push((at, expr));
                    None
                }
            };
        }
        DerivedRow {
            splice: RowSplice::new(source, target, &copies),
            copies,
            computed,
            values: vec![Datum::Null; target.len()],
            ..DerivedRow::default()
        }
    }

    /// Evaluates the columns that are not copied from `source`.
    pub fn compute(&mut self, source: RowRef<'_>, context: &ExecContext<'_>) -> SqlResult<()> {
        for (at, expr) in &self.computed {
            self.values[*at] = match self.values[*at] {
                Datum::Uuid(last) if self.counter == Some(*at) => {
                    Datum::Uuid(u128::from_be_bytes(last).wrapping_add(1).to_be_bytes())
                }
                _ => expr.eval(&source, &context.eval)?,
            };
        }
        Ok(())
    }

    /// Fills in those `columns` that are copied from `source`, and returns the row.
    pub fn decode(
        &mut self,
        source: RowRef<'_>,
        columns: impl Iterator<Item = usize>,
    ) -> SqlResult<&mut Row> {
        for at in columns {
            if let Some(from) = self.copies[at] {
                self.values[at] = source.datum(from)?;
            }
        }
        Ok(&mut self.values)
    }

    /// Replaces the contents of `encoded` with the computed row, without decoding its copied
    /// columns. Returns false instead if a value violates a `NOT NULL` constraint.
    pub fn encode(
        &mut self,
        source: RowRef<'_>,
        rules: RowRules<'_>,
        encoded: &mut Vec<u8>,
    ) -> SqlResult<bool> {
        let is_nullable = |at: usize| rules.table.columns[at].nullable;
        if let Some(splice) = &self.splice
            && splice.encode(source, rules.layout, &self.values, is_nullable, encoded)?
        {
            return Ok(true);
        }
        let value = |at: usize| match self.copies[at] {
            Some(from) => NewValue::Stored(from),
            None => NewValue::Computed(&self.values[at]),
        };
        if !rules.assemble(source, value, &mut self.assembler)? {
            return Ok(false);
        }
        encoded.clear();
        self.assembler.encode(rules.layout, encoded)?;
        Ok(true)
    }
}

/// Returns the columns of `table` in its unique keys and global indexes, and in the foreign keys
/// that `prepared` checks.
fn key_columns(table: &TableDef, prepared: &Prepared) -> Vec<usize> {
    let mut columns = table.primary_key.clone();
    columns.extend(table.indexes.iter().flat_map(|index| index.entry_columns()));
    if prepared.foreign_keys.is_some() {
        columns.extend(table.constraints.foreign_keys.iter().flat_map(|key| &key.columns));
    }
    (0..table.columns.len()).filter(|at| columns.contains(&(*at as ColumnIndex))).collect()
}

/// Converts the value `expr` of a column with the modifier `typmod` from an expression over
/// parameters to one over a packed row. The parser of the row has already applied the modifier.
fn over_packed_row(expr: Expr, typmod: i32) -> Expr {
    let is_applied =
        |input: &Expr, to| matches!(input, Expr::Param { ty, .. } if (*ty, typmod) == to);
    let mut expr = match expr {
        Expr::Cast { input, ty, typmod, .. } if is_applied(&input, (ty, typmod)) => *input,
        expr => expr,
    };
    expr.rewrite(&mut |expr| {
        if let Expr::Param { index, ty } = *expr {
            *expr = Expr::column(index, ty);
        }
    });
    expr
}
