//! A table whose definition one `ALTER TABLE` changes, action by action, and what that asks of its rows.
//!
//! Columns keep their positions until the end, also those that are dropped, and new ones follow them: so the
//! statement's actions can count on each other's positions. Then the definition closes up.
//!
//! ```text
//!   ALTER TABLE t DROP a, ADD d int DEFAULT 7, ADD CHECK (d > b)
//!
//!   draft    a  b  c  d       dropped: a      values: b, c kept; d = 7      check: #3 > #1
//!   result      b  c  d       check: #2 > #0
//! ```
//!
//! What then is to be done, cheapest first:
//!
//! | the rows | change |
//! |---|---|
//! | are right as they are | [`SchemaOp::AlterTable`] |
//! | get one index | [`SchemaOp::CreateIndex`] |
//! | have to satisfy something new | [`SchemaOp::ChangeRows`] without a copy |
//! | look otherwise | [`SchemaOp::ChangeRows`] into a copy, which takes their place |
//! | may belong elsewhere | the same, gathered from all replica sets, see [`ddl`](super) |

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

/// What a column has in the rows that are there.
#[derive(Clone, Debug)]
pub(super) enum Values {
    /// What it had.
    Kept,
    /// It is new, and NULL.
    Null,
    /// An encoded expression over the old row.
    Computed(Bytes),
    /// The same value in each: the encoded expression, and the value as [`ColumnDef::missing`] has it.
    Constant(Bytes, Bytes),
    /// The next value of a new sequence.
    Numbered(TableId),
}

impl Values {
    /// The values of an encoded expression.
    ///
    /// # Errors
    /// Those of reading it, and of a value that no row can have.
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

/// See the module.
pub(super) struct Draft {
    pub table: TableDef,
    /// Of each column.
    values: Vec<Values>,
    dropped: BTreeSet<ColumnIndex>,
    pub new_indexes: Vec<IndexId>,
    /// The rows must be looked at: they may violate something.
    pub checks_rows: bool,
    /// Foreign keys that they have to satisfy from now on.
    pub new_foreign_keys: Vec<ConstraintId>,
    /// What only all replica sets can judge, and so is judged last.
    pub late_check: RowCheck,
    /// They get another primary key.
    pub has_new_key: bool,
    /// They get the values of generated columns.
    pub has_new_values: bool,
    /// They lose values that they had: nothing may fail after that.
    pub loses_values: bool,
    /// Sequences that the new columns need before they get their values.
    pub new_sequences: Vec<TableDef>,
    /// Changes of other relations, at the same moment.
    pub others: Vec<SchemaOp>,
    /// What may only be done when nothing can fail any more: rows go with it.
    pub last: Vec<SchemaOp>,
    /// All that read the table, as far as the statement may concern them.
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
        // NULL satisfies every CHECK that was there before the column.
        self.checks_rows |= !column.nullable && matches!(values, Values::Null);
        self.table.columns.push(column);
        self.values.push(values);
        check_column_count(self.table.columns.len())?;
        Ok(self.values.len() as ColumnIndex - 1)
    }

    /// Gives a column other values than it has.
    pub fn set_values(&mut self, column: ColumnIndex, values: Values) {
        self.values[usize::from(column)] = values;
    }

    /// The foreign keys of a column have to hold for its new values.
    pub fn judge_keys_of(&mut self, column: ColumnIndex) {
        let keys = self.table.constraints.foreign_keys.iter();
        let judged = keys.filter(|key| key.is_validated && key.columns.contains(&column));
        self.new_foreign_keys.extend(judged.map(|key| key.id));
    }

    /// The definition that another table gets at the same moment.
    pub fn other(&self, id: TableId) -> Option<&TableDef> {
        self.others.iter().find_map(|op| match op {
            SchemaOp::AlterTable(table) if table.id == id => Some(&**table),
            _ => None,
        })
    }

    /// Gives another table a new definition at the same moment.
    pub fn change_other(&mut self, table: Option<TableDef>) {
        let Some(table) = table else { return };
        let is_older = |op: &SchemaOp| matches!(op, SchemaOp::AlterTable(t) if t.id == table.id);
        self.others.retain(|op| !is_older(op));
        self.others.push(SchemaOp::AlterTable(table.into()));
    }

    /// Nobody finds the column from here on.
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
            // An index is filled by the definition that is in force.
            || (!self.new_indexes.is_empty() && self.values.iter().any(is_constant))
    }

    /// The new unique indexes that a row of one replica set and one of another may violate together.
    fn late_indexes(&self) -> Vec<IndexId> {
        let is_late = |index: &&IndexDef| {
            self.new_indexes.contains(&index.id) && is_unique_over_sets(&self.table, index)
        };
        self.table.indexes.iter().filter(is_late).map(|index| index.id).collect()
    }

    /// The change that the draft comes to.
    pub fn finish(mut self, resolver: &mut Resolver<'_>) -> SqlResult<SchemaOp> {
        if resolver.has_several_sets {
            self.late_check.indexes = self.late_indexes();
        }
        if self.loses_values && self.late_check.judges_new() {
            let what = "a new unique or foreign key beside a column that is dropped or converted, \
                        where rows lie in several replica sets,";
            return Err(SqlError::unsupported(what).with_hint("Use a statement for each."));
        }
        let is_rewritten = self.is_rewritten();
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
            // An index is built by a change of its own.
            let is_index = matches!(op, SchemaOp::CreateIndex { .. });
            if is_index && !self.others.is_empty() {
                self.last.splice(0..0, self.others.drain(..));
            }
            let first = SchemaOp::of([op].into_iter().chain(self.others).collect());
            return Ok(stages(first.into_iter().collect(), self.last, check));
        }
        let is_sharded = matches!(self.table.distribution, Distribution::Sharded { .. });
        let is_numbered = |values: &Values| matches!(values, Values::Numbered(_));
        let is_staged = is_sharded
            && resolver.has_several_sets
            // Rows of one replica set only can be numbered.
            && (self.has_new_key || !self.values.iter().any(is_numbered));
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

    /// Each replica set works out for itself which rows are to be its own, so all have to come to the same.
    fn check_gathered(&self) -> SqlResult<()> {
        let in_several = "a table whose rows lie in several replica sets";
        if self.values.iter().any(|values| matches!(values, Values::Numbered(_))) {
            let what = format!("a new key and a numbered column at once for {in_several}");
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
                let what = format!("a key with another value each time, or none, for {in_several}");
                return Err(SqlError::unsupported(what));
            }
        }
        Ok(())
    }

    /// The columns of a new row over an old one, and which of them sequences number.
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

    /// Drops the columns of indexes that are gone.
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

    /// Takes the dropped columns out of the definition, which counts on without them.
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

/// Whether only all replica sets together can tell that an index is unique.
pub(super) fn is_unique_over_sets(table: &TableDef, index: &IndexDef) -> bool {
    let has = |column: &ColumnIndex| index.columns.iter().any(|key| key.column == *column);
    index.unique && !table.distribution_columns().iter().all(has)
}

/// One change after the other.
fn stages(mut stages: Vec<SchemaOp>, last: Vec<SchemaOp>, check: Vec<SchemaOp>) -> SchemaOp {
    stages.extend(SchemaOp::of(last));
    stages.extend(check);
    match stages.len() {
        1 => stages.remove(0),
        _ => SchemaOp::Stages(stages),
    }
}
