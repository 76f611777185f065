//! Derives an encoded table row from another encoded row. Columns that are merely copied are not
//! decoded, unless they belong to the primary key or the table has constraints to evaluate.

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_types::row::assembler::RowAssembler;
use basalt_types::{Datum, RowLayout, RowRef, SqlType};

use crate::ExecContext;
use crate::operator::Row;
use crate::write_set::{RowLocation, WriteSet};

/// The rules for deriving the rows of one table from rows of one layout, and its buffers.
pub struct RowBuilder {
    /// For each column of the table, the source column that it is a copy of, if any.
    copies: Vec<Option<usize>>,
    /// The other columns with their expressions over the source row, in evaluation order.
    computed: Vec<(usize, Expr)>,
    /// The column whose value is only computed for the first row, and counts up from there.
    counter: Option<usize>,
    /// The values of the current row. Copied columns are only filled in when they are needed.
    values: Row,
    assembler: RowAssembler,
    row: Vec<u8>,
}

impl RowBuilder {
    /// Creates a builder of rows in the layout `target`. `exprs` gives the value of each column, and
    /// a later expression for a column overrides an earlier one that is a plain copy.
    pub fn new(
        exprs: impl IntoIterator<Item = (usize, Expr)>,
        source: &RowLayout,
        target: &RowLayout,
    ) -> RowBuilder {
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
        let (values, assembler) = (vec![Datum::Null; target.len()], RowAssembler::default());
        RowBuilder { copies, computed, counter: None, values, assembler, row: Vec::new() }
    }

    /// Makes the random UUIDs of the hidden key `column` consecutive. The rows of a bucket are then
    /// adjacent in its tree, and their keys share a long prefix.
    pub fn with_consecutive_keys(self, column: Option<usize>) -> RowBuilder {
        RowBuilder { counter: column, ..self }
    }

    /// Returns the expressions that are evaluated for each row.
    pub fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.computed.iter().map(|(_, expr)| expr)
    }

    /// Returns the location and the encoding of the row that is derived from `source`.
    ///
    /// # Errors
    /// The errors of the expressions, and those of [`WriteSet::complete_row`] for `rules`.
    pub fn build(
        &mut self,
        source: RowRef<'_>,
        rules: &WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<(RowLocation, &[u8])> {
        for (at, expr) in &self.computed {
            self.values[*at] = match self.values[*at] {
                Datum::Uuid(last) if self.counter == Some(*at) => {
                    Datum::Uuid(u128::from_be_bytes(last).wrapping_add(1).to_be_bytes())
                }
                _ => expr.eval(&source, &context.eval)?,
            };
        }
        self.row.clear();
        if !rules.has_checks() && self.assemble(source, rules)? {
            self.assembler.encode(rules.layout(), &mut self.row)?;
            return Ok((self.locate(source, rules)?, &self.row));
        }
        self.decode(source, 0..self.values.len())?;
        rules.complete_row(&mut self.values, context)?;
        let location = rules.locate(&self.values)?;
        rules.layout().encode(&self.values, &mut self.row)?;
        Ok((location, &self.row))
    }

    /// Returns the location of the row that is derived from `source`. Computed key columns must have
    /// been evaluated.
    pub fn locate(&mut self, source: RowRef<'_>, rules: &WriteSet<'_>) -> SqlResult<RowLocation> {
        self.decode(source, rules.table().primary_key.iter().map(|column| usize::from(*column)))?;
        rules.locate(&self.values)
    }

    /// Passes all values to the assembler. Returns false if one violates a NOT NULL constraint.
    fn assemble(&mut self, source: RowRef<'_>, rules: &WriteSet<'_>) -> SqlResult<bool> {
        self.assembler.clear();
        for (at, column) in rules.table().columns.iter().enumerate() {
            match self.copies[at] {
                Some(from) => self.assembler.push_stored(source.raw(from)?),
                None => self.assembler.push(column.ty, &self.values[at])?,
            }
            if !column.nullable && self.assembler.is_null(at) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fills in the values of those `columns` that are copied from `source`.
    fn decode(
        &mut self,
        source: RowRef<'_>,
        columns: impl Iterator<Item = usize>,
    ) -> SqlResult<()> {
        for at in columns {
            if let Some(from) = self.copies[at] {
                self.values[at] = source.datum(from)?;
            }
        }
        Ok(())
    }
}

/// Returns the expression for a column of `layout`.
pub fn column_of(layout: &RowLayout, column: usize) -> Expr {
    Expr::column(column, layout.column_type(column).unwrap_or(SqlType::Unknown))
}
