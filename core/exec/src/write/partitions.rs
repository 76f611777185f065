//! The routing stage of the write pipeline (PostgreSQL manual, "Table Partitioning").
//!
//! The writer of a partitioned table fires its statement triggers, and hands each row to a writer
//! for its leaf. An update that takes a row out of its leaf's bound becomes a delete there and an
//! insert in another leaf, with the row triggers of both.

use std::sync::Arc;

use basalt_base::{BucketId, SqlError, SqlResult, SqlState};
use basalt_plan::logical::Scan;
use basalt_plan::partition::{Leaf, Routing, Unrouted};
use basalt_plan::procedural::ConflictTarget;
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{CheckKind, Logical, Plan, TableAccess, lower};
use basalt_types::Datum;
use basalt_types::schema::{TableDef, TableRef};

use super::StatementWrites;
use super::row_rules::{RowLocation, RowRules};
use super::table_writer::{Insertion, KeyDependence, TableWriter};
use super::triggers::is_after_row;
use super::write_set::Change;
use crate::constraints::constraint_errors;
use crate::operator::Row;
use crate::{ExecContext, NullSink};

/// A row in the columns of its leaf, with the leaf's position.
pub(super) struct LeafRow {
    pub leaf: usize,
    pub row: Row,
}

fn rules_of(leaf: &Leaf) -> RowRules<'_> {
    RowRules::new(&leaf.table, &leaf.layout, &leaf.checks)
}

/// Returns the existing `row` as its leaf stores it.
fn stored(routing: &Routing, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<LeafRow> {
    let (leaf, mut row) = routing.stored_row(row, &context.eval)?;
    rules_of(&routing.leaves[leaf]).generate_columns(&mut row, context)?;
    Ok(LeafRow { leaf, row })
}

/// Reads the empty partitioned `table` to detect a stale plan, because a partition for the row may
/// have been added since planning.
fn check_current(table: &TableRef, context: &ExecContext<'_>) -> SqlResult<()> {
    let Some(procedural) = context.procedural else {
        // The lookup of any key compares the table's versions.
        let bucket = if table.is_global() { BucketId::GLOBAL } else { table.buckets().first() };
        return context.reader.has_row(table, bucket, &[0]).map(drop);
    };
    let (sql_runner, mut access) = (procedural.sql_runner(), TableAccess::default());
    access.read(table.id);
    let plan = Plan::Query(lower(Logical::Scan(Scan::of_table(table))));
    sql_runner.run(&Arc::new(sql_runner.statement().internal(plan, access)), &[], &mut NullSink)
}

impl<'p> TableWriter<'p> {
    /// Returns the writer for the leaf at `position` in this table's `routing`.
    pub(super) fn leaf(
        &mut self,
        routing: &'p Routing,
        position: usize,
        writes: &mut StatementWrites<'p>,
    ) -> &mut TableWriter<'p> {
        self.leaves.entry(position).or_insert_with(|| {
            let leaf = &routing.leaves[position];
            writes.routed_tables.push(leaf.table.id);
            writes.routed_tables.extend(leaf.table.index_tables().map(|hidden| hidden.id));
            let mut writer = TableWriter::new(rules_of(leaf), self.policies, self.mode, writes);
            writer.assigned = leaf.own_columns(self.assigned.iter().copied());
            writer.as_leaf = Some(leaf);
            writer
        })
    }

    /// Returns the table or leaf that stores the existing `row`, and its location there.
    pub(super) fn locate(
        &self,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<(RowRules<'p>, RowLocation)> {
        let Some(routing) = self.routing else {
            return Ok((self.rules, self.rules.locate(row)?));
        };
        let (leaf, row) = routing.stored_row(row, &context.eval)?;
        let rules = rules_of(&routing.leaves[leaf]);
        Ok((rules, rules.locate(&row)?))
    }

    /// Returns the position of the leaf for the new `row`.
    fn route(&self, routing: &Routing, row: &Row, context: &ExecContext<'_>) -> SqlResult<usize> {
        if let Some(bound) =
            self.rules.checks.iter().find(|check| check.kind == CheckKind::Partition)
            && !bound.condition.eval_condition(row, &context.eval)?
        {
            return Err(constraint_errors::partition(self.rules.table, row));
        }
        routing.route(row, &context.eval)?.or_else(|Unrouted { table, key }| {
            check_current(table, context)?;
            Err(constraint_errors::no_partition(table, key))
        })
    }

    /// Returns the new `row` as its leaf will store it.
    pub(super) fn place(
        &self,
        routing: &Routing,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<LeafRow> {
        let leaf = self.route(routing, row, context)?;
        Ok(LeafRow { leaf, row: routing.leaves[leaf].new_row(row, &context.eval)? })
    }

    /// Returns the table or leaf that will store the new `row`, and the row in its columns.
    pub(super) fn destination(
        &self,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<(RowRules<'p>, Row)> {
        let Some(routing) = self.routing else { return Ok((self.rules, row.clone())) };
        let LeafRow { leaf, row } = self.place(routing, row, context)?;
        Ok((rules_of(&routing.leaves[leaf]), row))
    }

    /// Like [`TableWriter::place`], but may leave `row` empty instead of copying it.
    fn take_placed(
        &self,
        routing: &Routing,
        row: &mut Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<LeafRow> {
        let position = self.route(routing, row, context)?;
        let leaf = &routing.leaves[position];
        let row = if leaf.has_same_columns {
            std::mem::take(row)
        } else {
            leaf.new_row(row, &context.eval)?
        };
        Ok(LeafRow { leaf: position, row })
    }

    /// Implements [`TableWriter::change`].
    pub(super) fn change_routed(
        &mut self,
        routing: &'p Routing,
        old: Option<&[Datum]>,
        mut new: Option<&mut Row>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let before = old.map(|row| stored(routing, row, context)).transpose()?;
        let changed = match (before, new.as_deref_mut()) {
            (Some(old), Some(new)) => self.update_routed(routing, &old, new, writes, context)?,
            (Some(old), None) => {
                let leaf = self.leaf(routing, old.leaf, writes);
                leaf.change(Some(&old.row), None, writes, context)?.then_some(old)
            }
            (None, Some(new)) => {
                let mut new = self.take_placed(routing, new, context)?;
                let leaf = self.leaf(routing, new.leaf, writes);
                leaf.change(None, Some(&mut new.row), writes, context)?.then_some(new)
            }
            (None, None) => unreachable!("a change has a row"),
        };
        let Some(LeafRow { leaf, row }) = changed else { return Ok(false) };
        if let Some(new) = new.as_deref_mut() {
            let leaf = &routing.leaves[leaf];
            *new = if leaf.has_same_columns { row } else { leaf.routed_row(&row) };
        }
        // The partitioned table's own transition tables have the changes of all leaves.
        self.record(Change::new(old, new.map(|row| &row[..])), writes, context)?;
        Ok(true)
    }

    /// Updates `old`, and returns the row that was written unless a trigger has suppressed it.
    fn update_routed(
        &mut self,
        routing: &'p Routing,
        old: &LeafRow,
        new: &Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<LeafRow>> {
        let source = &routing.leaves[old.leaf];
        let mut row = source.own_row(new);
        let leaf = self.leaf(routing, old.leaf, writes);
        if !leaf.fire_before(Some(&old.row), Some(&mut row), writes, context)? {
            return Ok(None);
        }
        let converted = (!source.has_same_columns).then(|| source.routed_row(&row));
        let routed = converted.as_ref().unwrap_or(&row);
        if self.route(routing, routed, context)? != old.leaf {
            return self.move_row(routing, old, routed, writes, context);
        }
        let leaf = self.leaf(routing, old.leaf, writes);
        leaf.complete(&mut row, CheckedRow::Updated, context)?;
        leaf.write(Change::new(Some(&old.row), Some(&row)), writes, context)?;
        Ok(Some(LeafRow { leaf: old.leaf, row }))
    }

    /// Deletes `old` from its leaf, and inserts its `new` version into another. Returns the
    /// inserted row unless a trigger has suppressed it.
    fn move_row(
        &mut self,
        routing: &'p Routing,
        old: &LeafRow,
        new: &Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<LeafRow>> {
        // `ON CONFLICT` has searched only the old leaf.
        if self.mode.keys == KeyDependence::Sequential {
            let detail =
                "The result tuple would appear in a different partition than the original tuple.";
            let message = "invalid ON UPDATE specification";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail));
        }
        let source = self.leaf(routing, old.leaf, writes);
        if !source.fire_before(Some(&old.row), None, writes, context)? {
            return Ok(None);
        }
        let mut new = self.place(routing, new, context)?;
        let target = self.leaf(routing, new.leaf, writes);
        let is_inserted = target.fire_before(None, Some(&mut new.row), writes, context)?;
        if is_inserted {
            target.complete(&mut new.row, CheckedRow::Updated, context)?;
        }
        basalt_runtime::sometimes!("statement: an update moves a row to another partition");
        let leaves = &routing.leaves;
        let moved =
            is_inserted.then(|| leaves[old.leaf].own_row(&leaves[new.leaf].routed_row(&new.row)));
        let delete = Change { moved: moved.as_deref(), ..Change::new(Some(&old.row), None) };
        let has_triggers = [old.leaf, new.leaf].into_iter().any(|leaf| {
            let procedural = self.leaf(routing, leaf, writes).procedural;
            procedural.is_some_and(|table| table.triggers.iter().any(is_after_row))
        });
        if has_triggers {
            writes.events.keys.end_row();
            writes.events.keys.is_moving_row = true;
        }
        self.leaf(routing, old.leaf, writes).write(delete, writes, context)?;
        if is_inserted {
            let target = self.leaf(routing, new.leaf, writes);
            target.write(Change::new(None, Some(&new.row)), writes, context)?;
        }
        if std::mem::take(&mut writes.events.keys.is_moving_row) {
            writes.events.keys.end_row();
        }
        Ok(is_inserted.then_some(new))
    }

    /// Implements [`TableWriter::insert_unless_conflict`].
    pub(super) fn insert_routed(
        &mut self,
        routing: &'p Routing,
        row: &mut Row,
        target: ConflictTarget,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Insertion> {
        let mut new = self.place(routing, row, context)?;
        let leaf = &routing.leaves[new.leaf];
        let target = leaf_target(leaf, target)?;
        let writer = self.leaf(routing, new.leaf, writes);
        let mut insertion = writer.insert_unless_conflict(&mut new.row, target, writes, context)?;
        *row = leaf.routed_row(&new.row);
        match &mut insertion {
            Insertion::Written => self.record(Change::new(None, Some(row)), writes, context)?,
            Insertion::Conflict(existing) => *existing = leaf.routed_row(existing),
            Insertion::Skipped => {}
        }
        Ok(insertion)
    }

    /// Like [`TableWriter::change`], for rows in the columns of `table`, which is this writer's
    /// table or one of its leaves.
    pub(super) fn change_in(
        &mut self,
        table: &TableDef,
        old: &[Datum],
        new: Option<&mut Row>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let leaf =
            self.routing.and_then(|routing| Some(&routing.leaves[routing.position(table.id)?]));
        let Some(leaf) = leaf else { return self.change(Some(old), new, writes, context) };
        let mut routed = new.as_deref().map(|row| leaf.routed_row(row));
        let is_changed =
            self.change(Some(&leaf.routed_row(old)), routed.as_mut(), writes, context)?;
        if let (Some(new), Some(routed)) = (new, routed) {
            *new = leaf.own_row(&routed);
        }
        Ok(is_changed)
    }
}

/// Returns the `target` of a partitioned table in terms of the keys of its `leaf`.
pub(super) fn leaf_target(leaf: &Leaf, target: ConflictTarget) -> SqlResult<ConflictTarget> {
    let Some(arbiters) = target.arbiters else { return Ok(target) };
    let own = arbiters.iter().map(|key| leaf.own_key(key).ok_or_else(no_arbiter));
    Ok(ConflictTarget { arbiters: Some(own.collect::<SqlResult<_>>()?), ..target })
}

fn no_arbiter() -> SqlError {
    let message =
        "there is no unique or exclusion constraint matching the ON CONFLICT specification";
    SqlError::new(SqlState::InvalidColumnReference, message)
}
