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

use super::constraints::{condition_of, generation_of, with_columns};
use super::pending_drop::is_column_set_aside;
use super::resolve::check_column_count;
use super::{Resolver, RowChange, RowCheck, SchemaOp, ViewAfter};

/// The source of a column's values in existing rows.
#[derive(Clone, Debug)]
pub(super) enum Values {
    /// The column keeps its current values.
    Kept,
    /// The column is new and is NULL in every existing row.
    Null,
    /// The column is computed by an encoded expression over the old row.
    Computed(Bytes),
    /// The column has the same value in every row. Holds the encoded expression and the value in
    /// the format of [`ColumnDef::missing`].
    Constant(Bytes, Bytes),
    /// Each row takes the next value of a new sequence.
    Numbered(TableId),
}

impl Values {
    /// Classifies an encoded expression as NULL, constant or computed per row, after constant
    /// folding.
    ///
    /// # Errors
    /// Fails if the expression cannot be decoded or its constant value cannot be stored in the
    /// column.
    pub fn of(expression: Bytes, column: &ColumnDef) -> SqlResult<Values> {
        let value = Expr::from_bytes(expression.clone());
        let value = value.map_err(|error| SqlError::internal(error.to_string()))?.fold();
        Ok(match value.as_constant() {
            Some(Datum::Null) => Values::Null,
            Some(constant) => {
                let mut bytes = Vec::new();
                binary_format::encode(column.ty, constant, &mut bytes)?;
                Values::Constant(expression, bytes.into())
            }
            None => Values::Computed(expression),
        })
    }
}

/// A table definition being modified by one statement, together with the work that the
/// modifications require on existing rows.
pub(super) struct Draft {
    pub table: TableDef,
    /// The source of each column's values, in the order of `table.columns`.
    values: Vec<Values>,
    dropped: BTreeSet<ColumnIndex>,
    pub new_indexes: Vec<IndexId>,
    /// Whether existing rows must be scanned because they may violate a new constraint.
    pub checks_rows: bool,
    /// The foreign keys that each replica set must validate locally against its existing rows.
    pub new_foreign_keys: Vec<ConstraintId>,
    /// The constraints that can be validated only across all replica sets. They are validated last.
    pub late_check: RowCheck,
    /// Whether the primary key or its values change.
    pub has_new_key: bool,
    /// Whether a generated column was added, whose values must be computed for existing rows.
    pub has_new_values: bool,
    /// Whether the rewrite discards existing values. If so, no later stage may fail, because the
    /// values cannot be restored.
    pub loses_values: bool,
    /// The sequences that must exist before the new columns can be backfilled.
    pub new_sequences: Vec<TableDef>,
    /// Changes to other relations that commit atomically with this table's change.
    pub others: Vec<SchemaOp>,
    /// Changes that destroy data and therefore run only after the table's change can no longer
    /// fail.
    pub last: Vec<SchemaOp>,
    /// The views that read the table, if the statement can affect them.
    pub views: Vec<ViewAfter>,
}

impl Draft {
    pub fn new(table: TableDef) -> Draft {
        Draft {
            values: vec![Values::Kept; table.columns.len()],
            late_check: RowCheck { table: table.id, ..RowCheck::default() },
            table,
            dropped: BTreeSet::new(),
            new_indexes: Vec::new(),
            checks_rows: false,
            new_foreign_keys: Vec::new(),
            has_new_key: false,
            has_new_values: false,
            loses_values: false,
            new_sequences: Vec::new(),
            others: Vec::new(),
            last: Vec::new(),
            views: Vec::new(),
        }
    }

    pub fn add_column(&mut self, column: ColumnDef, values: Values) -> SqlResult<ColumnIndex> {
        self.has_new_values |= column.generated.is_some();
        // The existing `CHECK` constraints do not reference the new column, so only `NOT NULL` can
        // be violated.
        self.checks_rows |= !column.nullable && matches!(values, Values::Null);
        self.table.columns.push(column);
        self.values.push(values);
        check_column_count(self.table.columns.len())?;
        Ok(self.values.len() as ColumnIndex - 1)
    }

    /// Sets the source of a column's values in existing rows.
    pub fn set_values(&mut self, column: ColumnIndex, values: Values) {
        self.values[usize::from(column)] = values;
    }

    /// Schedules the valid foreign keys that contain `column` for validation against its new
    /// values.
    pub fn judge_keys_of(&mut self, column: ColumnIndex) {
        let keys = self.table.constraints.foreign_keys.iter();
        let judged = keys.filter(|key| key.is_validated && key.columns.contains(&column));
        self.new_foreign_keys.extend(judged.map(|key| key.id));
    }

    /// Returns the new definition that this statement gives another table, if any.
    pub fn other(&self, id: TableId) -> Option<&TableDef> {
        self.others.iter().find_map(|op| match op {
            SchemaOp::AlterTable(table) if table.id == id => Some(&**table),
            _ => None,
        })
    }

    /// Records a new definition of another table, replacing any earlier one from this statement.
    /// Does nothing for `None`.
    pub fn change_other(&mut self, table: Option<TableDef>) {
        let Some(table) = table else { return };
        let is_older = |op: &SchemaOp| matches!(op, SchemaOp::AlterTable(t) if t.id == table.id);
        self.others.retain(|op| !is_older(op));
        self.others.push(SchemaOp::AlterTable(table.into()));
    }

    /// Marks a column as dropped. It keeps its position until [`TableBuilder::finish`] but can no
    /// longer be found by name.
    pub fn drop_column(&mut self, column: ColumnIndex) {
        let def = &mut self.table.columns[usize::from(column)];
        def.name.clear();
        def.hidden = true;
        self.dropped.insert(column);
    }

    fn is_rewritten(&self) -> bool {
        let is_new = |values: &Values| matches!(values, Values::Computed(_) | Values::Numbered(_));
        let is_constant = |values: &Values| matches!(values, Values::Constant(..));
        let indexes = self.new_indexes.len() + usize::from(self.checks_rows);
        self.has_new_key
            || self.has_new_values
            || !self.dropped.is_empty()
            || self.values.iter().any(is_new)
            || (!self.new_indexes.is_empty() && indexes > 1)
            // An index build reads rows with the current definition, which lacks the new constant
            // column.
            || (!self.new_indexes.is_empty() && self.values.iter().any(is_constant))
    }

    /// Returns the new unique indexes whose duplicates could be in different replica sets.
    fn late_indexes(&self) -> Vec<IndexId> {
        let is_late = |index: &&IndexDef| {
            self.new_indexes.contains(&index.id) && is_unique_over_sets(&self.table, index)
        };
        self.table.indexes.iter().filter(is_late).map(|index| index.id).collect()
    }

    /// Returns the schema change, possibly with several stages, that implements the accumulated
    /// actions.
    pub fn finish(mut self, resolver: &mut Resolver<'_>) -> SqlResult<SchemaOp> {
        if resolver.has_several_sets {
            self.late_check.indexes = self.late_indexes();
        }
        if self.loses_values && self.late_check.judges_new() {
            let what = "adding a unique or foreign key while dropping or converting a column \
                        across multiple replica sets";
            return Err(
                SqlError::unsupported(what).with_hint("Use a separate statement for each action.")
            );
        }
        let is_rewritten = self.is_rewritten();
        if is_rewritten || self.checks_rows {
            self.defer_sequence_restarts();
        }
        for (column, values) in self.table.columns.iter_mut().zip(&self.values) {
            match values {
                _ if is_rewritten => column.missing = None,
                Values::Constant(_, value) => column.missing = Some(value.clone()),
                _ => {}
            }
        }
        if !is_rewritten {
            let table = Arc::new(self.table);
            let check = self.late_check.stages(&table);
            let op = match self.new_indexes.first() {
                Some(index) => SchemaOp::CreateIndex { table, index: *index },
                None if self.checks_rows => SchemaOp::ChangeRows(Box::new(RowChange {
                    table,
                    copy: None,
                    columns: Vec::new(),
                    sequences: Vec::new(),
                    foreign_keys: self.new_foreign_keys,
                    is_staged: false,
                    gathers: false,
                })),
                None => SchemaOp::AlterTable(table),
            };
            // An index build cannot be batched with other changes, so they run in a later stage.
            let is_index = matches!(op, SchemaOp::CreateIndex { .. });
            if is_index && !self.others.is_empty() {
                self.last.splice(0..0, self.others.drain(..));
            }
            let first = SchemaOp::of([op].into_iter().chain(self.others).collect());
            return Ok(stages(first.into_iter().collect(), self.last, check));
        }
        let is_sharded = matches!(self.table.distribution, Distribution::Sharded { .. });
        // Any replica set can reject the rewrite, so none may swap in its copy until all have one.
        let is_staged = is_sharded && resolver.has_several_sets;
        let gathers = self.has_new_key && is_staged;
        if gathers {
            self.check_gathered()?;
        }
        self.drop_unused();
        let copy = TableId(resolver.draw_oid());
        let (columns, sequences) = self.new_row();
        self.close_up(resolver)?;
        let table = Arc::new(self.table);
        let check = self.late_check.stages(&table);
        let mut prepared = vec![Arc::new(TableDef { id: copy, ..TableDef::clone(&table) })];
        let new_sequences: Vec<_> = self.new_sequences.into_iter().map(Arc::new).collect();
        prepared.extend(new_sequences.iter().cloned());
        let change = SchemaOp::ChangeRows(Box::new(RowChange {
            table: table.clone(),
            copy: Some(copy),
            columns,
            sequences,
            foreign_keys: self.new_foreign_keys,
            is_staged,
            gathers,
        }));
        let mut steps = vec![SchemaOp::Prepare(prepared)];
        let mut last_step = if is_staged {
            steps.extend([SchemaOp::Close(table.id), change]);
            vec![SchemaOp::TakeCopy { table, copy }]
        } else {
            vec![change]
        };
        last_step.extend(new_sequences.into_iter().map(SchemaOp::CreateTable));
        last_step.extend(self.others);
        steps.extend(SchemaOp::of(last_step));
        Ok(stages(steps, self.last, check))
    }

    /// Moves sequence restarts to the stage after the rows have been validated.
    ///
    /// A restart discards the sequence's state, so a stage that contains one cannot be aborted. If
    /// a replica set rejected that stage, it would stay pending and block all later schema changes.
    fn defer_sequence_restarts(&mut self) {
        let restarted: Vec<TableId> =
            self.others.iter().filter_map(SchemaOp::replaces_rows).collect();
        // The new definition holds the restart value, so it must take effect with the truncation.
        let is_restart = |op: &mut SchemaOp| {
            let id = op.replaces_rows().or_else(|| op.puts_table().map(|table| table.id));
            id.is_some_and(|id| restarted.contains(&id))
        };
        self.last.splice(0..0, self.others.extract_if(.., is_restart));
    }

    /// Rejects a redistributing rewrite whose result is not deterministic. Each replica set
    /// computes the new distribution keys independently to select its rows, so all of them must get
    /// the same values.
    fn check_gathered(&self) -> SqlResult<()> {
        let in_several = "a table that spans multiple replica sets";
        if self.values.iter().any(|values| matches!(values, Values::Numbered(_))) {
            let what = format!(
                "changing the primary key while adding a sequence-backed column to {in_several}"
            );
            return Err(SqlError::unsupported(what));
        }
        let Distribution::Sharded { columns, .. } = &self.table.distribution else { return Ok(()) };
        for column in columns {
            let Values::Computed(value) = &self.values[usize::from(*column)] else { continue };
            let value = Expr::from_bytes(value.clone());
            let value = value.map_err(|error| SqlError::internal(error.to_string()))?;
            let mut is_volatile = false;
            value.walk(&mut |part| is_volatile |= part.is_volatile_call());
            if is_volatile {
                let what = format!("a volatile or hidden new primary key on {in_several}");
                return Err(SqlError::unsupported(what));
            }
        }
        Ok(())
    }

    /// Returns the encoded expressions that compute a new row from an old one, and the columns of
    /// the new row that are filled from sequences.
    fn new_row(&self) -> (Vec<Bytes>, Vec<(ColumnIndex, TableId)>) {
        let (mut row, mut sequences) = (Vec::new(), Vec::new());
        for (at, (column, values)) in self.table.columns.iter().zip(&self.values).enumerate() {
            if self.dropped.contains(&(at as ColumnIndex)) {
                continue;
            }
            let null = || Expr::null(column.ty).to_bytes();
            let value = match values {
                Values::Kept => Expr::column(at, column.ty).to_bytes(),
                Values::Null => null(),
                Values::Computed(value) | Values::Constant(value, _) => value.clone(),
                Values::Numbered(sequence) => {
                    sequences.push((row.len() as ColumnIndex, *sequence));
                    null()
                }
            };
            row.push(value);
        }
        (row, sequences)
    }

    /// Drops the hidden columns that no key or index uses, except columns that are pending drop.
    fn drop_unused(&mut self) {
        let table = &self.table;
        let is_used = |at: ColumnIndex| {
            table.primary_key.contains(&at)
                || is_column_set_aside(&table.columns[usize::from(at)])
                || table.distribution_columns().contains(&at)
                || table.indexes.iter().any(|index| index.columns.iter().any(|c| c.column == at))
        };
        let hidden = table.columns.iter().enumerate().filter(|(_, column)| column.hidden);
        let hidden = hidden.map(|(at, _)| at as ColumnIndex);
        let unused: Vec<ColumnIndex> = hidden.filter(|at| !is_used(*at)).collect();
        unused.into_iter().for_each(|at| self.drop_column(at));
    }

    /// Removes the dropped columns from the definition and renumbers all column references,
    /// including those in other tables' foreign keys.
    fn close_up(&mut self, resolver: &Resolver<'_>) -> SqlResult<()> {
        let dropped = std::mem::take(&mut self.dropped);
        if dropped.is_empty() {
            return Ok(());
        }
        let now = |at: ColumnIndex| at - dropped.range(..at).count() as ColumnIndex;
        let table = &mut self.table;
        let mut at = 0;
        table.columns.retain(|_| {
            at += 1;
            !dropped.contains(&(at - 1))
        });
        let move_all =
            |columns: &mut Vec<ColumnIndex>| columns.iter_mut().for_each(|c| *c = now(*c));
        move_all(&mut table.primary_key);
        if let Distribution::Sharded { columns, .. } = &mut table.distribution {
            move_all(columns);
        }
        for index in &mut table.indexes {
            index.columns.iter_mut().for_each(|column| column.column = now(column.column));
            move_all(&mut index.include);
        }
        for column in &mut table.columns {
            if let Some(value) = generation_of(column)? {
                let moved = with_columns(value, |at| usize::from(now(at as ColumnIndex)));
                column.generated = Some(moved.to_bytes());
            }
        }
        for check in &mut table.constraints.checks {
            let moved =
                with_columns(condition_of(check)?, |at| usize::from(now(at as ColumnIndex)));
            check.condition = moved.to_bytes();
        }
        let id = table.id;
        for key in &mut table.constraints.foreign_keys {
            move_all(&mut key.columns);
            if key.references == id {
                move_all(&mut key.referenced);
            }
        }
        let children = table.constraints.referenced_by.clone();
        for child in children.into_iter().filter(|child| *child != id) {
            let known =
                self.other(child).or_else(|| resolver.catalog.tables.get(child).map(|t| &**t));
            let Some(mut child) = known.cloned() else { continue };
            child.version = resolver.version;
            let keys = child.constraints.foreign_keys.iter_mut();
            keys.filter(|key| key.references == id).for_each(|key| move_all(&mut key.referenced));
            self.change_other(Some(child));
        }
        Ok(())
    }
}

/// Returns whether an index is unique but lacks part of the distribution key, so that duplicates
/// can be in different replica sets.
pub(super) fn is_unique_over_sets(table: &TableDef, index: &IndexDef) -> bool {
    let has = |column: &ColumnIndex| index.columns.iter().any(|key| key.column == *column);
    index.unique && !table.distribution_columns().iter().all(has)
}

/// Combines `stages`, then the `last` changes, then the validation stages in `check` into one
/// sequential schema change.
fn stages(mut stages: Vec<SchemaOp>, last: Vec<SchemaOp>, check: Vec<SchemaOp>) -> SchemaOp {
    stages.extend(SchemaOp::of(last));
    stages.extend(check);
    match stages.len() {
        1 => stages.remove(0),
        _ => SchemaOp::Stages(stages),
    }
}
