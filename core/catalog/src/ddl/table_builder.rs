//! Accumulates the actions of one `ALTER TABLE` and plans the work that they require on existing
//! rows.
//!
//! Until the statement ends, all columns keep their positions, including dropped ones, and new
//! columns are appended. Every action can therefore refer to columns by the same positions. If the
//! rows are rewritten, dropped columns are then removed and the rest are renumbered. Otherwise they
//! [stay](ColumnDef::dropped) as hidden columns.
//!
//! ```text
//!   ALTER TABLE t DROP a, ADD d int DEFAULT random(), ADD CHECK (d > b)
//!
//!   builder  a  b  c  d       dropped: a      values: b, c unchanged; d computed      check: #3 > #1
//!   result      b  c  d       check: #2 > #0
//! ```
//!
//! The builder chooses the cheapest sufficient schema change:
//!
//! | existing rows | schema change |
//! |---|---|
//! | need no work, or only new indexes | [`SchemaOp::AlterTable`] |
//! | must be checked, as for a new constraint | [`SchemaOp::Backfill`] without a copy |
//! | must be rewritten | [`SchemaOp::Backfill`] into a copy that replaces the table's storage |
//!
//! New unique and foreign keys are not part of the change. The caller finds them by comparing the
//! definitions, and validates them with queries. It finds the index expressions that existing rows
//! must [store](super::lacking_column) in the same way, and updates those rows in place.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::Expr;
use basalt_expr::changed_results;
use basalt_expr::index_expression::{is_always_computable, is_computable};
use basalt_types::partition::LEAF_KEY_COLUMN;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, Distribution, RelationKind, TableDef, TableRef,
    default_distribution_key,
};
use basalt_types::{Datum, binary_format};
use bytes::Bytes;

use super::constraints::{check_condition, generation_expr, remap_columns};
use super::distribution::complete_stored_key;
use super::foreign_keys::check_types;
use super::guarded_keys::{guarded_key, is_guarded};
use super::resolve::{check_column_count, expression_column};
use super::{BackfillSpec, IndexExpression, Resolver, SchemaOp};

/// The number of dropped columns beyond which a table is rewritten, so that they cost little.
const DROPPED_COLUMNS_MAX: usize = 64;

/// The source of a column's values in existing rows.
#[derive(Clone, Debug)]
pub(super) enum ColumnValueSource {
    /// The column keeps its current values.
    Unchanged,
    /// The column is new and is NULL in every existing row.
    Null,
    /// The column is computed by an encoded expression over the old row.
    Computed(Bytes),
    /// The column has the same value in every row. Holds the encoded expression and the value in
    /// the format of [`ColumnDef::missing`].
    Constant(Bytes, Bytes),
    /// Each row takes the next value of a new sequence.
    Sequence(TableId),
}

impl ColumnValueSource {
    /// Classifies an encoded expression as NULL, constant or computed per row, after constant
    /// folding.
    ///
    /// # Errors
    /// Fails if the expression cannot be decoded or its constant value cannot be stored in the
    /// column.
    pub fn from_expr(expression: Bytes, column: &ColumnDef) -> SqlResult<ColumnValueSource> {
        let value = Expr::from_bytes(expression.clone());
        let value = value.map_err(|error| SqlError::internal(error.to_string()))?.fold();
        Ok(match value.as_constant() {
            Some(Datum::Null) => ColumnValueSource::Null,
            Some(constant) => {
                let mut bytes = Vec::new();
                binary_format::encode_column(column.ty, constant, &mut bytes)?;
                ColumnValueSource::Constant(expression, bytes.into())
            }
            None => ColumnValueSource::Computed(expression),
        })
    }
}

/// A table definition being modified by one statement, together with the work that the
/// modifications require on existing rows.
pub(super) struct TableBuilder {
    /// The definition with its declared key, which [`TableBuilder::finish`] extends if necessary.
    pub table: TableDef,
    /// The source of each column's values, in the order of `table.columns`.
    values: Vec<ColumnValueSource>,
    dropped: BTreeSet<ColumnIndex>,
    /// The columns whose values are converted to a new type.
    converted: BTreeSet<ColumnIndex>,
    /// Whether existing rows must be scanned because they may violate a new constraint.
    pub needs_validation: bool,
    /// Whether the primary key or the distribution changes.
    pub has_new_key: bool,
    /// Whether the rows move to another engine.
    pub has_new_engine: bool,
    /// Whether a generated column was added, whose values must be computed for existing rows.
    has_new_generated_columns: bool,
    /// Whether existing rows must store an expression of a new index.
    pub has_unfilled_index: bool,
    /// The changes to other relations that accompany the new definition of the altered table.
    pub related_ops: Vec<SchemaOp>,
    /// The columns that were [outdated](changed_results) before the statement.
    outdated: Vec<ColumnIndex>,
}

impl TableBuilder {
    pub fn new(mut table: TableDef) -> TableBuilder {
        table.reduce_to_declared_key();
        TableBuilder {
            outdated: changed_results::outdated_columns(&table).collect(),
            values: vec![ColumnValueSource::Unchanged; table.columns.len()],
            table,
            dropped: BTreeSet::new(),
            converted: BTreeSet::new(),
            needs_validation: false,
            has_new_key: false,
            has_new_engine: false,
            has_new_generated_columns: false,
            has_unfilled_index: false,
            related_ops: Vec::new(),
        }
    }

    pub fn add_column(
        &mut self,
        column: ColumnDef,
        values: ColumnValueSource,
    ) -> SqlResult<ColumnIndex> {
        self.has_new_generated_columns |= column.generated.is_some();
        // The existing `CHECK` constraints do not reference the new column, so only `NOT NULL` can
        // be violated.
        self.needs_validation |= !column.nullable && matches!(values, ColumnValueSource::Null);
        self.table.columns.push(column);
        self.values.push(values);
        check_column_count(self.table.columns.len())?;
        Ok(self.values.len() as ColumnIndex - 1)
    }

    /// Adds the hidden column of an index expression. If existing rows can compute it when they are
    /// read, they are only checked for errors.
    pub fn add_expression_column(&mut self, column: ColumnDef) -> SqlResult<()> {
        if is_computable(&column) {
            self.needs_validation |= !is_always_computable(&column);
        } else {
            self.has_unfilled_index = true;
        }
        self.table.columns.push(column);
        self.values.push(ColumnValueSource::Null);
        check_column_count(self.table.columns.len())
    }

    /// Makes a rewrite compute the expressions of the last index, if existing rows must store them.
    pub fn rewrite_for_last_index(&mut self) {
        let Some(index) = self.table.indexes.last().filter(|_| self.has_unfilled_index) else {
            return;
        };
        let columns = index.columns.iter().map(|key| key.column);
        for column in Vec::from_iter(columns.filter(|at| self.table.is_expression(*at))) {
            self.convert(column, ColumnValueSource::Null);
        }
    }

    /// Sets the source of a column's values in existing rows.
    pub fn set_values(&mut self, column: ColumnIndex, values: ColumnValueSource) {
        self.values[usize::from(column)] = values;
    }

    /// Sets the source of the values of a column whose type changes.
    pub fn convert(&mut self, column: ColumnIndex, values: ColumnValueSource) {
        self.set_values(column, values);
        self.converted.insert(column);
    }

    /// Returns the new definition that this statement gives another table, if any.
    pub fn related_table(&self, id: TableId) -> Option<&TableDef> {
        self.related_ops.iter().find_map(|op| match op {
            SchemaOp::AlterTable(table) if table.id == id => Some(&**table),
            _ => None,
        })
    }

    /// Records a new definition of another table, replacing any earlier one from this statement.
    /// Does nothing for `None`.
    pub fn alter_related_table(&mut self, table: Option<TableDef>) {
        let Some(table) = table else { return };
        let is_older = |op: &SchemaOp| matches!(op, SchemaOp::AlterTable(t) if t.id == table.id);
        self.related_ops.retain(|op| !is_older(op));
        self.related_ops.push(SchemaOp::AlterTable(table.into()));
    }

    /// Marks a column as dropped. It keeps its position until [`TableBuilder::finish`] but can no
    /// longer be found by name.
    pub fn drop_column(&mut self, column: ColumnIndex) {
        let def = &mut self.table.columns[usize::from(column)];
        def.name.clear();
        def.hidden = true;
        self.dropped.insert(column);
    }

    /// Derives the distribution key from the primary key again, unless the user has declared it.
    pub fn update_default_distribution_key(&mut self) {
        let table = &mut self.table;
        if let Distribution::Sharded { columns, .. } = &mut table.distribution
            && table.has_default_distribution_key
        {
            let key = default_distribution_key(&table.primary_key, &table.columns);
            self.has_new_key |= *columns != key;
            *columns = key;
        }
    }

    /// Returns whether the rows must be copied into new storage.
    pub fn needs_rewrite(&self) -> bool {
        let is_new = |values: &ColumnValueSource| {
            matches!(values, ColumnValueSource::Computed(_) | ColumnValueSource::Sequence(_))
        };
        let columns = &self.table.columns;
        let earlier = columns.iter().filter(|column| column.is_dropped).count();
        self.has_new_key
            || self.has_new_engine
            || self.has_new_generated_columns
            || earlier + self.dropped.len() > DROPPED_COLUMNS_MAX
            || self.dropped.iter().any(|at| columns[usize::from(*at)].dropped().is_none())
            || !self.converted.is_empty()
            || self.values.iter().any(is_new)
    }

    /// Returns the schema change that installs the new table definition and checks or rewrites the
    /// existing rows as needed.
    pub fn finish(mut self, resolver: &mut Resolver<'_>) -> SqlResult<SchemaOp> {
        self.check_foreign_key_types(resolver)?;
        self.guard_converted_keys()?;
        // The default key also depends on the types of the primary key's columns.
        self.update_default_distribution_key();
        complete_stored_key(&mut self.table)?;
        let is_replaced = |at| self.converted.contains(at) || self.dropped.contains(at);
        // A partitioned table has no rows of its own.
        if self.outdated.iter().all(is_replaced) || self.table.is_partitioned() {
            self.table.expression_format = changed_results::recorded_format(resolver.format);
        }
        let needs_rewrite = self.needs_rewrite();
        for (column, values) in self.table.columns.iter_mut().zip(&self.values) {
            match values {
                _ if needs_rewrite => column.missing = None,
                ColumnValueSource::Constant(_, value) => column.missing = Some(value.clone()),
                _ => {}
            }
        }
        for at in self.dropped.iter().filter(|_| !needs_rewrite) {
            let column = &mut self.table.columns[usize::from(*at)];
            *column = column.dropped().expect("other columns cause a rewrite");
        }
        let op = if needs_rewrite {
            self.drop_unused_hidden_columns();
            let copy = Some(TableId(resolver.allocate_oid()));
            let (columns, sequences) = self.rewrite_projection();
            let retained = self.converted.difference(&self.dropped);
            let converted =
                retained.map(|at| at - self.dropped.range(..at).count() as ColumnIndex).collect();
            self.renumber_columns(resolver)?;
            let table = Arc::new(self.table);
            SchemaOp::Backfill(Box::new(BackfillSpec {
                table,
                copy,
                columns,
                sequences,
                converted,
            }))
        } else if self.needs_validation {
            check_rows(Arc::new(self.table))
        } else {
            SchemaOp::AlterTable(Arc::new(self.table))
        };
        self.related_ops.insert(0, op);
        Ok(SchemaOp::batch(self.related_ops).expect("the batch has the table's change"))
    }

    /// Adds a [guard](super::guarded_keys) to each key of a partial index that a change of type has
    /// made able to fail. Other indexes may share its column, so the key moves to another one.
    fn guard_converted_keys(&mut self) -> SqlResult<()> {
        let stored = |def: &ColumnDef| {
            let (value, calls) = (def.generated.clone().filter(|_| def.hidden)?, def.calls.clone());
            Some(IndexExpression { value, ty: def.ty, typmod: def.typmod, calls })
        };
        for at in 0..self.table.indexes.len() {
            let Some(predicate) = self.table.indexes[at].predicate() else { continue };
            let predicate = stored(&self.table.columns[usize::from(predicate)]);
            for position in 1..self.table.indexes[at].columns.len() {
                let column = self.table.indexes[at].columns[position].column;
                let def = &self.table.columns[usize::from(column)];
                let is_exposed = self.converted.contains(&column) && !is_guarded(def);
                let Some(key) = stored(def).filter(|_| is_exposed) else { continue };
                let mut added = Vec::new();
                let guarded = guarded_key(&key, predicate.as_ref())?;
                let column = expression_column(&self.table, &mut added, &guarded);
                for def in added {
                    self.add_column(def, ColumnValueSource::Null)?;
                }
                self.convert(column, ColumnValueSource::Null);
                self.table.indexes[at].columns[position].column = column;
            }
        }
        Ok(())
    }

    /// Fails with 42804 if a converted column can no longer be compared with the other side of one
    /// of its foreign keys.
    fn check_foreign_key_types(&self, resolver: &Resolver<'_>) -> SqlResult<()> {
        if self.converted.is_empty() {
            return Ok(());
        }
        let definition = |id: TableId| match id == self.table.id {
            true => Some(&self.table),
            false => self.related_table(id).or(resolver.catalog.tables.get(id).map(|def| &**def)),
        };
        let children = self.table.constraints.referenced_by.iter().filter_map(|id| definition(*id));
        for child in children.chain([&self.table]) {
            for key in &child.constraints.foreign_keys {
                let Some(parent) = definition(key.references) else { continue };
                for (own, other) in key.columns.iter().zip(&key.referenced) {
                    let (own, other) = (usize::from(*own), usize::from(*other));
                    check_types(&key.name, &child.columns[own], &parent.columns[other])?;
                }
            }
        }
        Ok(())
    }

    /// Returns the encoded expressions that compute a new row from an old one, and the columns of
    /// the new row that are filled from sequences.
    fn rewrite_projection(&self) -> (Vec<Bytes>, Vec<(ColumnIndex, TableId)>) {
        let (mut row, mut sequences) = (Vec::new(), Vec::new());
        for (position, (column, values)) in self.table.columns.iter().zip(&self.values).enumerate()
        {
            if self.dropped.contains(&(position as ColumnIndex)) {
                continue;
            }
            let null = || Expr::null(column.ty).to_bytes();
            let value = match values {
                ColumnValueSource::Unchanged => Expr::column(position, column.ty).to_bytes(),
                ColumnValueSource::Null => null(),
                ColumnValueSource::Computed(value) | ColumnValueSource::Constant(value, _) => {
                    value.clone()
                }
                ColumnValueSource::Sequence(sequence) => {
                    sequences.push((row.len() as ColumnIndex, *sequence));
                    null()
                }
            };
            row.push(value);
        }
        (row, sequences)
    }

    /// Drops the hidden columns that no key or index uses.
    fn drop_unused_hidden_columns(&mut self) {
        let table = &self.table;
        let is_used = |position: ColumnIndex| {
            table.primary_key.contains(&position)
                || table.partition_columns().contains(&position)
                || table.is_partitioned()
                    && table.columns[usize::from(position)].name == LEAF_KEY_COLUMN
                || table.distribution_columns().contains(&position)
                || table
                    .indexes
                    .iter()
                    .any(|index| index.columns.iter().any(|c| c.column == position))
        };
        let hidden = table
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.hidden && !column.is_row_version());
        let hidden = hidden.map(|(position, _)| position as ColumnIndex);
        let unused: Vec<ColumnIndex> = hidden.filter(|position| !is_used(*position)).collect();
        unused.into_iter().for_each(|position| self.drop_column(position));
    }

    /// Removes the dropped columns from the definition and renumbers all column references,
    /// including those in other tables' foreign keys and in owned sequences.
    fn renumber_columns(&mut self, resolver: &Resolver<'_>) -> SqlResult<()> {
        let dropped = std::mem::take(&mut self.dropped);
        if dropped.is_empty() {
            return Ok(());
        }
        let new_position =
            |position: ColumnIndex| position - dropped.range(..position).count() as ColumnIndex;
        let table = &mut self.table;
        let (mut position, mut removed) = (0, 0u32);
        table.columns.retain_mut(|column| {
            position += 1;
            let is_kept = !dropped.contains(&(position - 1));
            column.removed_before = column.removed_before.saturating_add(removed);
            removed = if is_kept { 0 } else { column.removed_before.saturating_add(1) };
            is_kept
        });
        let renumber_all =
            |columns: &mut Vec<ColumnIndex>| columns.iter_mut().for_each(|c| *c = new_position(*c));
        renumber_all(&mut table.primary_key);
        renumber_all(&mut table.constraints.key_include);
        if let Distribution::Sharded { columns, .. } = &mut table.distribution {
            renumber_all(columns);
        }
        for index in &mut table.indexes {
            index.columns.iter_mut().for_each(|column| column.column = new_position(column.column));
            renumber_all(&mut index.include);
        }
        for column in &mut table.columns {
            if let Some(value) = generation_expr(column)? {
                let moved = remap_columns(value, |position| {
                    usize::from(new_position(position as ColumnIndex))
                });
                column.generated = Some(moved.to_bytes());
            }
        }
        for check in &mut table.constraints.checks {
            let moved = remap_columns(check_condition(check)?, |position| {
                usize::from(new_position(position as ColumnIndex))
            });
            check.condition = moved.to_bytes();
        }
        if let (Some(value), Some(expiry)) =
            (super::expiry_expr(table)?, &mut table.constraints.expiry)
        {
            let moved = remap_columns(value, |at| usize::from(new_position(at as ColumnIndex)));
            expiry.expression = moved.to_bytes();
        }
        table.partitioning.key.iter_mut().for_each(|key| renumber_all(&mut key.columns));
        if let Some(constraint) = super::partition_bounds::partition_constraint(table)? {
            let moved =
                remap_columns(constraint, |at| usize::from(new_position(at as ColumnIndex)));
            table.partitioning.constraint = Some(moved.to_bytes());
        }
        let id = table.id;
        for key in &mut table.constraints.foreign_keys {
            renumber_all(&mut key.columns);
            if key.references == id {
                renumber_all(&mut key.referenced);
            }
        }
        let children = table.constraints.referenced_by.clone();
        for child in children.into_iter().filter(|child| *child != id) {
            let existing = self
                .related_table(child)
                .or_else(|| resolver.catalog.tables.get(child).map(|t| &**t));
            let Some(mut child) = existing.cloned() else { continue };
            child.version = resolver.version;
            let keys = child.constraints.foreign_keys.iter_mut();
            keys.filter(|key| key.references == id)
                .for_each(|key| renumber_all(&mut key.referenced));
            self.alter_related_table(Some(child));
        }
        self.renumber_sequence_owners(resolver, new_position);
        Ok(())
    }

    /// Updates the table's owned sequences to refer to the new positions of their columns.
    fn renumber_sequence_owners(
        &mut self,
        resolver: &Resolver<'_>,
        new_position: impl Fn(ColumnIndex) -> ColumnIndex,
    ) {
        for relation in resolver.owned_sequences(self.table.id) {
            let owner = relation.sequence().and_then(|sequence| sequence.owner);
            let moves = owner.is_some_and(|owner| new_position(owner.column) != owner.column);
            if moves && self.related_ops.iter().all(|op| op.relation() != Some(relation.id)) {
                let version = resolver.version;
                self.alter_related_table(Some(TableDef { version, ..TableDef::clone(relation) }));
            }
        }
        // The statement's other actions may also have created, altered or restarted sequences.
        for op in &mut self.related_ops {
            if let SchemaOp::CreateTable(relation)
            | SchemaOp::AlterTable(relation)
            | SchemaOp::Truncate { table: relation, .. } = op
                && let RelationKind::Sequence(sequence) = &mut Arc::make_mut(relation).kind
                && let Some(owner) = &mut sequence.owner
                && owner.table == self.table.id
            {
                owner.column = new_position(owner.column);
            }
        }
    }
}

/// Returns the change that installs the definition `table` after checking each existing row against
/// its `NOT NULL` constraints and its new `CHECK` and domain constraints.
pub(super) fn check_rows(table: TableRef) -> SchemaOp {
    let (columns, sequences, converted) = (Vec::new(), Vec::new(), Vec::new());
    SchemaOp::Backfill(Box::new(BackfillSpec { table, copy: None, columns, sequences, converted }))
}
