//! Rewrites and validates the existing rows of a table for `ALTER TABLE`.
//!
//! Each row is read, recomputed if its columns change, and checked against the new constraints.
//! Violations use PostgreSQL's wording for rows that existed before the constraint.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::HIDDEN_KEY_COLUMN;
use basalt_expr::Expr;
use basalt_plan::{RowCheckStep, layout_of};
use basalt_types::row::RowLayout;
use basalt_types::schema::{CheckDef, ColumnIndex, TableDef, TableRef};
use basalt_types::sequence::SequenceValue;
use basalt_types::user_type::DomainDef;
use basalt_types::write_block::BlockBuilder;
use basalt_types::{Datum, RowRef, SqlType};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::ExecContext;
use crate::constraints::constraint_errors;
use crate::write::row_builder::DerivedRow;
use crate::write::row_rules::RowRules;

/// A conversion of a table's rows from its old definition to a new one.
pub struct TableRewrite {
    from: TableRef,
    from_layout: Arc<RowLayout>,
    into: TableRef,
    layout: Arc<RowLayout>,
    columns: Vec<Expr>,
    /// The row that `columns` compute, its encoding and its key.
    new: DerivedRow,
    encoded: Vec<u8>,
    key: Vec<u8>,
    pub sequence_columns: Vec<SequenceColumn>,
    /// The position of the hidden key, if the table loses its primary key.
    new_hidden_key: Option<usize>,
    checks: Vec<RowCheckStep>,
    /// Whether the table, or an ancestor, is becoming a partition.
    is_attach: bool,
}

/// A column that is filled from a sequence during a table rewrite.
pub struct SequenceColumn {
    pub column: usize,
    pub sequence: TableRef,
    /// The current state of the sequence.
    pub state: SequenceValue,
}

impl TableRewrite {
    /// Creates a rewrite. `columns` computes a row of `into` from a row of `from`. If it is empty,
    /// rows are only validated. `converted` lists the columns of `into` whose values are converted.
    ///
    /// # Errors
    /// XX001 if a stored constraint expression cannot be decoded.
    pub fn new(
        from: &TableRef,
        into: TableRef,
        mut columns: Vec<Expr>,
        converted: &[ColumnIndex],
    ) -> SqlResult<TableRewrite> {
        let new_hidden_key = into.columns.iter().zip(&columns).position(|(column, value)| {
            column.hidden && column.name == HIDDEN_KEY_COLUMN && value.is_volatile()
        });
        if let Some(at) = new_hidden_key {
            columns[at] = Expr::null(SqlType::Uuid);
        }
        let constraints = constraints_to_validate(from, &into, converted)?;
        let mut generated = RowCheckStep::for_generated_columns(&into)?;
        let is_kept = |at| keeps_generated_values(from, &into, &columns, converted, at);
        generated.retain(|step| !step.generates.is_some_and(is_kept));
        let checks = generated.into_iter().chain(constraints);
        let checks = checks.chain(RowCheckStep::for_partition(&into)?).collect();
        let (from_layout, layout) = (layout_of(from), layout_of(&into));
        let new =
            DerivedRow::new(columns.iter().cloned().enumerate().collect(), &from_layout, &layout);
        Ok(TableRewrite {
            new,
            encoded: Vec::new(),
            is_attach: from.partitioning.ancestors != into.partitioning.ancestors,
            from: from.clone(),
            from_layout,
            into,
            layout,
            columns,
            sequence_columns: Vec::new(),
            new_hidden_key,
            checks,
            key: Vec::new(),
        })
    }

    /// Returns the new definition of the table.
    pub fn table(&self) -> &TableDef {
        &self.into
    }

    /// Returns whether a new value or a constraint calls a user-defined function that is not
    /// inlined, or a function with side effects such as `nextval`.
    pub fn calls_user_code(&self) -> bool {
        self.columns
            .iter()
            .chain(self.checks.iter().map(|check| &check.condition))
            .any(|expr| expr.calls_user_code() || expr.has_side_effects())
    }

    /// Returns whether the new values may depend on the order in which the rows are converted, as
    /// those of a sequence do.
    pub fn depends_on_order(&self) -> bool {
        !self.sequence_columns.is_empty()
            || self.columns.iter().any(|expr| expr.calls_user_code() || expr.has_side_effects())
    }

    /// Returns whether the rows are only validated, and keep their storage.
    pub fn only_validates(&self) -> bool {
        self.columns.is_empty()
    }

    /// Returns whether a `row` that keeps its values satisfies the new definition. Decodes only the
    /// columns that the checks read.
    fn is_valid(&self, row: RowRef<'_>, context: &ExecContext<'_>) -> SqlResult<bool> {
        for (at, _) in self.into.columns.iter().enumerate().filter(|(_, of)| !of.nullable) {
            if !row.has_bytes(at) || row.raw(at)?.is_none() {
                return Ok(false);
            }
        }
        let is_new = |at: ColumnIndex| {
            usize::from(at) >= self.from.columns.len()
                || self.from.is_unchecked_expression(at) && !self.into.is_unchecked_expression(at)
        };
        for check in self.checks.iter().filter(|check| check.generates.is_none_or(is_new)) {
            let value = check.condition.eval(&row, &context.eval)?;
            if let Some(column) = check.generates {
                // Storage evaluates the expression under a lower limit, because it cannot yield.
                row.check_generated(column.into())?;
            } else if value == Datum::Bool(false) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Converts one encoded row of the old definition, and appends the write that stores the new
    /// row to `output`, unless rows are only validated.
    ///
    /// # Errors
    /// Fails if the row does not satisfy the new definition.
    pub fn convert(
        &mut self,
        row: &[u8],
        context: &ExecContext<'_>,
        output: &mut BlockBuilder,
    ) -> SqlResult<()> {
        let rules = RowRules::new(&self.into, &self.layout, &self.checks);
        let reword = |error| constraint_errors::for_existing_row(error, self.is_attach);
        if self.columns.is_empty() {
            // Decode with the new layout, in which added columns have their missing values.
            let row = RowRef::new(&self.layout, row)?;
            if !self.is_valid(row, context).map_err(reword)? {
                rules.complete_row(&mut row.datums()?, context).map_err(reword)?;
            }
            return Ok(());
        }
        let old = RowRef::new(&self.from_layout, row)?;
        self.new.compute(old, context).map_err(reword)?;
        if let Some(at) = self.new_hidden_key {
            let key = derive_hidden_key(&self.from, old, self.into.id.0.into())?;
            self.new.decode(old, std::iter::empty())?[at] = key;
        }
        let is_plain = self.sequence_columns.is_empty() && self.checks.is_empty();
        let row = if is_plain && self.new.encode(old, rules, &mut self.encoded)? {
            self.new.decode(old, self.into.primary_key.iter().map(|column| usize::from(*column)))?
        } else {
            let row = self.new.decode(old, 0..self.layout.len())?;
            for serial in &mut self.sequence_columns {
                row[serial.column] = serial.next(&self.into)?;
            }
            rules.complete_row(row, context).map_err(reword)?;
            self.encoded.clear();
            self.layout.encode(row, &mut self.encoded)?;
            row
        };
        let bucket = rules.locate_into(row, &mut self.key)?;
        output.push(self.into.id, bucket, &self.key, Some(&self.encoded));
        Ok(())
    }
}

/// Returns a hidden key for the `row` of `table` that depends only on its old key and on `seed`. An
/// online change can therefore find the converted row again.
fn derive_hidden_key(table: &TableDef, row: RowRef<'_>, seed: u64) -> SqlResult<Datum> {
    let mut hash = u128::from(seed);
    for column in &table.primary_key {
        let value = row.raw(usize::from(*column))?;
        let value = value.map_or(0, |value| xxh3_128_with_seed(value, seed));
        hash = xxh3_128_with_seed([hash, value].map(u128::to_le_bytes).as_flattened(), seed);
    }
    Ok(Datum::Uuid(hash.to_be_bytes()))
}

/// Returns whether a rewrite copies the generated column of `into` at position `at` instead of
/// computing it. The other arguments are those of [`TableRewrite::new`].
fn keeps_generated_values(
    from: &TableDef,
    into: &TableDef,
    columns: &[Expr],
    converted: &[ColumnIndex],
    at: ColumnIndex,
) -> bool {
    let Some(Expr::Column { index, .. }) = columns.get(usize::from(at)) else { return false };
    let Some(source) = from.columns.get(*index) else { return false };
    if source.is_row_version() {
        // A rebuild of index expressions does not change a row.
        return !converted.is_empty() && converted.iter().all(|at| into.is_expression(*at));
    }
    // As in PostgreSQL, a declared column keeps its values even if its expression now has other
    // results. The keys on that column are not checked again.
    !into.columns[usize::from(at)].hidden && !source.hidden && source.generated.is_some()
}

/// Returns the `CHECK` and domain constraints of `into` that were not validated in `from`, or that
/// read a `converted` column. The others must not run again, because a condition that is not
/// immutable may reject a row that it once accepted.
fn constraints_to_validate(
    from: &TableDef,
    into: &TableDef,
    converted: &[ColumnIndex],
) -> SqlResult<Vec<RowCheckStep>> {
    let is_converted = |at: usize| converted.contains(&(at as ColumnIndex));
    let is_new = |def: &CheckDef, known: &[CheckDef]| {
        !known.iter().any(|old| old.id == def.id && old.is_validated)
    };
    let mut steps = Vec::new();
    for (step, def) in
        RowCheckStep::for_constraints(into)?.into_iter().zip(&into.constraints.checks)
    {
        let has_new_values = step.condition.columns().any(is_converted);
        if def.is_validated && (has_new_values || is_new(def, &from.constraints.checks)) {
            steps.push(step);
        }
    }
    for (at, (column, id)) in into.columns.iter().zip(into.column_ids()).enumerate() {
        let Some(domain) = &column.domain else { continue };
        let mut domain = DomainDef::clone(domain);
        if !is_converted(at)
            && let Some(position) = from.column_ids().position(|old| old == id)
            && let Some(old) = &from.columns[position].domain
        {
            domain.nullable |= !old.nullable;
            domain.checks.retain(|def| is_new(def, &old.checks));
        }
        let value = Expr::Column { index: at, ty: column.ty, typmod: column.typmod };
        steps.extend(RowCheckStep::for_domain(&domain, &value)?);
    }
    Ok(steps)
}

impl SequenceColumn {
    fn next(&mut self, table: &TableRef) -> SqlResult<Datum> {
        let Some(def) = self.sequence.sequence() else {
            return Err(SqlError::internal(format!(
                "\"{}\" is not a sequence",
                self.sequence.name
            )));
        };
        let last = def.next(&self.sequence.name, self.state)?;
        self.state = SequenceValue { last, is_called: true };
        // The sequence has the column's type, so its values are in range.
        Ok(match table.columns[self.column].ty {
            SqlType::Int2 => Datum::Int2(last as i16),
            SqlType::Int4 => Datum::Int4(last as i32),
            _ => Datum::Int8(last),
        })
    }
}
