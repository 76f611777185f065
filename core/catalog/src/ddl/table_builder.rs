//! Accumulates the actions of one `ALTER TABLE` and plans the work that they require on existing
//! rows.
//!
//! Until the statement ends, all columns keep their positions, including dropped ones, and new
//! columns are appended. Every action can therefore refer to columns by the same positions. At the
//! end, dropped columns are removed and the rest are renumbered.
//!
//! ```text
//!   ALTER TABLE t DROP a, ADD d int DEFAULT 7, ADD CHECK (d > b)
//!
//!   builder  a  b  c  d       dropped: a      values: b, c unchanged; d = 7      check: #3 > #1
//!   result      b  c  d       check: #2 > #0
//! ```
//!
//! The builder chooses the cheapest sufficient schema change:
//!
//! | existing rows | schema change |
//! |---|---|
//! | need no work | [`SchemaOp::AlterTable`] |
//! | need one new index | [`SchemaOp::CreateIndex`] |
//! | must satisfy a new constraint | [`SchemaOp::Backfill`] without a shadow copy |
//! | must be rewritten | [`SchemaOp::Backfill`] into a shadow copy that replaces the table |
//! | may move to other replica sets | the same, reading from all replica sets; see [`ddl`](super) |

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, TableId};
use basalt_expr::Expr;
use basalt_types::schema::{ColumnDef, ColumnIndex, Distribution, IndexDef, TableDef};
use basalt_types::{Datum, binary_format};
use bytes::Bytes;

use super::constraints::{check_condition, generation_expr, remap_columns};
use super::pending_drop::is_column_pending_drop;
use super::resolve::check_column_count;
use super::{BackfillSpec, DependentView, GlobalValidation, Resolver, SchemaOp};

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
                binary_format::encode(column.ty, constant, &mut bytes)?;
                ColumnValueSource::Constant(expression, bytes.into())
            }
            None => ColumnValueSource::Computed(expression),
        })
    }
}

/// A table definition being modified by one statement, together with the work that the
/// modifications require on existing rows.
pub(super) struct TableBuilder {
    pub table: TableDef,
    /// The source of each column's values, in the order of `table.columns`.
    values: Vec<ColumnValueSource>,
    dropped: BTreeSet<ColumnIndex>,
    pub new_indexes: Vec<IndexId>,
    /// Whether existing rows must be scanned because they may violate a new constraint.
    pub needs_validation: bool,
    /// The foreign keys that each replica set must validate locally against its existing rows.
    pub new_foreign_keys: Vec<ConstraintId>,
    /// The constraints that can be validated only across all replica sets. They are validated last.
    pub global_validation: GlobalValidation,
    /// Whether the primary key or its values change.
    pub has_new_key: bool,
    /// Whether a generated column was added, whose values must be computed for existing rows.
    pub has_new_generated_columns: bool,
    /// Whether the rewrite discards existing values. If so, no later stage may fail, because the
    /// values cannot be restored.
    pub discards_values: bool,
    /// The sequences that must exist before the new columns can be backfilled.
    pub new_sequences: Vec<TableDef>,
    /// The changes to other relations that must commit atomically with the new definition of the
    /// altered table.
    pub related_ops: Vec<SchemaOp>,
    /// Changes that destroy data and therefore run only after the table's change can no longer
    /// fail.
    pub final_ops: Vec<SchemaOp>,
    /// The views that read the table, if the statement can affect them.
    pub views: Vec<DependentView>,
}

impl TableBuilder {
    pub fn new(table: TableDef) -> TableBuilder {
        TableBuilder {
            values: vec![ColumnValueSource::Unchanged; table.columns.len()],
            global_validation: GlobalValidation { table: table.id, ..GlobalValidation::default() },
            table,
            dropped: BTreeSet::new(),
            new_indexes: Vec::new(),
            needs_validation: false,
            new_foreign_keys: Vec::new(),
            has_new_key: false,
            has_new_generated_columns: false,
            discards_values: false,
            new_sequences: Vec::new(),
            related_ops: Vec::new(),
            final_ops: Vec::new(),
            views: Vec::new(),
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

    /// Sets the source of a column's values in existing rows.
    pub fn set_values(&mut self, column: ColumnIndex, values: ColumnValueSource) {
        self.values[usize::from(column)] = values;
    }

    /// Schedules a recheck of the existing rows against the validated foreign keys that contain
    /// `column`, for use when the statement changes that column's values.
    pub fn revalidate_foreign_keys(&mut self, column: ColumnIndex) {
        let keys = self.table.constraints.foreign_keys.iter();
        let affected = keys.filter(|key| key.is_validated && key.columns.contains(&column));
        self.new_foreign_keys.extend(affected.map(|key| key.id));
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

    fn needs_rewrite(&self) -> bool {
        let is_new = |values: &ColumnValueSource| {
            matches!(values, ColumnValueSource::Computed(_) | ColumnValueSource::Sequence(_))
        };
        let is_constant =
            |values: &ColumnValueSource| matches!(values, ColumnValueSource::Constant(..));
        let indexes = self.new_indexes.len() + usize::from(self.needs_validation);
        self.has_new_key
            || self.has_new_generated_columns
            || !self.dropped.is_empty()
            || self.values.iter().any(is_new)
            || (!self.new_indexes.is_empty() && indexes > 1)
            // An index build reads rows with the current definition, which lacks the new constant
            // column.
            || (!self.new_indexes.is_empty() && self.values.iter().any(is_constant))
    }

    /// Returns the new unique indexes whose duplicates could be in different replica sets.
    fn cross_shard_unique_indexes(&self) -> Vec<IndexId> {
        let is_cross_shard = |index: &&IndexDef| {
            self.new_indexes.contains(&index.id) && is_cross_shard_unique(&self.table, index)
        };
        self.table.indexes.iter().filter(is_cross_shard).map(|index| index.id).collect()
    }

    /// Returns the schema change, possibly with several stages, that installs the new table
    /// definition and validates or rewrites the existing rows as needed.
    pub fn finish(mut self, resolver: &mut Resolver<'_>) -> SqlResult<SchemaOp> {
        if resolver.has_multiple_replicasets {
            self.global_validation.indexes = self.cross_shard_unique_indexes();
        }
        if self.discards_values && self.global_validation.has_new_constraints() {
            let description = "adding a unique or foreign key while dropping or converting a column \
                        across multiple replica sets";
            return Err(SqlError::unsupported(description)
                .with_hint("Use a separate statement for each action."));
        }
        let needs_rewrite = self.needs_rewrite();
        for (column, values) in self.table.columns.iter_mut().zip(&self.values) {
            match values {
                _ if needs_rewrite => column.missing = None,
                ColumnValueSource::Constant(_, value) => column.missing = Some(value.clone()),
                _ => {}
            }
        }
        if !needs_rewrite {
            let table = Arc::new(self.table);
            let check = self.global_validation.stages(&table);
            let op = match self.new_indexes.first() {
                Some(index) => SchemaOp::CreateIndex { table, index: *index },
                None if self.needs_validation => SchemaOp::Backfill(Box::new(BackfillSpec {
                    table,
                    copy: None,
                    columns: Vec::new(),
                    sequences: Vec::new(),
                    foreign_keys: self.new_foreign_keys,
                    is_staged: false,
                    redistributes: false,
                })),
                None => SchemaOp::AlterTable(table),
            };
            // An index build cannot be batched with other changes, so they run in a later stage.
            let is_index = matches!(op, SchemaOp::CreateIndex { .. });
            if is_index && !self.related_ops.is_empty() {
                self.final_ops.splice(0..0, self.related_ops.drain(..));
            }
            let first = SchemaOp::batch([op].into_iter().chain(self.related_ops).collect());
            return Ok(stages(first.into_iter().collect(), self.final_ops, check));
        }
        let is_sharded = matches!(self.table.distribution, Distribution::Sharded { .. });
        // Any replica set can reject the rewrite, so none may swap in its copy until all have one.
        let is_staged = is_sharded && resolver.has_multiple_replicasets;
        let redistributes = self.has_new_key && is_staged;
        if redistributes {
            self.check_redistribution()?;
        }
        self.drop_unused_hidden_columns();
        let copy = TableId(resolver.allocate_oid());
        let (columns, sequences) = self.rewrite_projection();
        self.renumber_columns(resolver)?;
        let table = Arc::new(self.table);
        let check = self.global_validation.stages(&table);
        let mut prepared = vec![Arc::new(TableDef { id: copy, ..TableDef::clone(&table) })];
        let new_sequences: Vec<_> = self.new_sequences.into_iter().map(Arc::new).collect();
        prepared.extend(new_sequences.iter().cloned());
        let change = SchemaOp::Backfill(Box::new(BackfillSpec {
            table: table.clone(),
            copy: Some(copy),
            columns,
            sequences,
            foreign_keys: self.new_foreign_keys,
            is_staged,
            redistributes,
        }));
        let mut steps = vec![SchemaOp::PrepareCopy(prepared)];
        let mut last_step = if is_staged {
            steps.extend([SchemaOp::BlockWrites(table.id), change]);
            vec![SchemaOp::SwapInCopy { table, copy }]
        } else {
            vec![change]
        };
        last_step.extend(new_sequences.into_iter().map(SchemaOp::CreateTable));
        last_step.extend(self.related_ops);
        steps.extend(SchemaOp::batch(last_step));
        Ok(stages(steps, self.final_ops, check))
    }

    /// Rejects a redistributing rewrite whose result is not deterministic. Each replica set
    /// computes the new distribution keys independently to select its rows, so all of them must get
    /// the same values.
    fn check_redistribution(&self) -> SqlResult<()> {
        let multi_shard_table = "a table that spans multiple replica sets";
        if self.values.iter().any(|values| matches!(values, ColumnValueSource::Sequence(_))) {
            let description = format!(
                "changing the primary key while adding a sequence-backed column to {multi_shard_table}"
            );
            return Err(SqlError::unsupported(description));
        }
        let Distribution::Sharded { columns, .. } = &self.table.distribution else { return Ok(()) };
        for column in columns {
            let ColumnValueSource::Computed(value) = &self.values[usize::from(*column)] else {
                continue;
            };
            let value = Expr::from_bytes(value.clone());
            let value = value.map_err(|error| SqlError::internal(error.to_string()))?;
            let mut is_volatile = false;
            value.walk(&mut |node| is_volatile |= node.is_volatile_call());
            if is_volatile {
                let description =
                    format!("a volatile or hidden new primary key on {multi_shard_table}");
                return Err(SqlError::unsupported(description));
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

    /// Drops the hidden columns that no key or index uses, except columns that are pending drop.
    fn drop_unused_hidden_columns(&mut self) {
        let table = &self.table;
        let is_used = |position: ColumnIndex| {
            table.primary_key.contains(&position)
                || is_column_pending_drop(&table.columns[usize::from(position)])
                || table.distribution_columns().contains(&position)
                || table
                    .indexes
                    .iter()
                    .any(|index| index.columns.iter().any(|c| c.column == position))
        };
        let hidden = table.columns.iter().enumerate().filter(|(_, column)| column.hidden);
        let hidden = hidden.map(|(position, _)| position as ColumnIndex);
        let unused: Vec<ColumnIndex> = hidden.filter(|position| !is_used(*position)).collect();
        unused.into_iter().for_each(|position| self.drop_column(position));
    }

    /// Removes the dropped columns from the definition and renumbers all column references,
    /// including those in other tables' foreign keys.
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
        Ok(())
    }
}

/// Returns whether an index is unique but lacks part of the distribution key, so that duplicates
/// can be in different replica sets.
pub(super) fn is_cross_shard_unique(table: &TableDef, index: &IndexDef) -> bool {
    let has = |column: &ColumnIndex| index.columns.iter().any(|key| key.column == *column);
    index.unique && !table.distribution_columns().iter().all(has)
}

/// Builds one multi-stage schema change that runs `stages`, then the changes in `last` as one
/// atomic batch, then the constraint validation stages in `check`.
fn stages(mut stages: Vec<SchemaOp>, last: Vec<SchemaOp>, check: Vec<SchemaOp>) -> SchemaOp {
    stages.extend(SchemaOp::batch(last));
    stages.extend(check);
    match stages.len() {
        1 => stages.remove(0),
        _ => SchemaOp::Stages(stages),
    }
}
