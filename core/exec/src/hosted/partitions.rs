//! Changes of a partitioned table in a hosted statement.
//!
//! The table's [`Writer`] fires its statement triggers, and hands each row to a writer for its leaf.
//! An update that takes a row out of its leaf's bound becomes a delete there and an insert in another
//! leaf, with the row triggers of both.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::hosted::{ChangedPartitions, RowChange};
use basalt_plan::logical::Scan;
use basalt_plan::partition::Unrouted;
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{Arbiter, CheckKind, Logical, Plan, TableAccess, lower};
use basalt_types::Datum;
use basalt_types::schema::TableDef;

use super::writer::{Insertion, Writer};
use crate::constraint_errors;
use crate::operator::Row;
use crate::write_set::WriteSet;

impl<'r, 'a> Writer<'r, 'a> {
    /// Returns a writer for the leaf at position `at` of this table's `partitions`.
    fn leaf(&mut self, partitions: &'r ChangedPartitions, at: usize) -> Writer<'_, 'a> {
        let leaf = &partitions.routing.leaves[at];
        Writer {
            runner: self.runner,
            events: self.events,
            table: &partitions.leaves[at],
            checks: &leaf.checks,
            policies: self.policies,
            rules: WriteSet::new(&leaf.table, &leaf.layout, &leaf.checks),
            groups: Vec::new(),
            assigned: leaf.own_columns(self.assigned.iter().copied()),
            routed: Some(leaf),
            count: self.count,
        }
    }

    /// Returns the leaf of the existing `row`, and the complete row in that leaf's columns.
    fn stored(
        &mut self,
        partitions: &'r ChangedPartitions,
        row: &[Datum],
    ) -> SqlResult<(usize, Row)> {
        let runner = self.runner;
        runner.in_slice(|context| {
            let (at, mut own) = partitions.routing.stored_row(row, &context.eval)?;
            self.leaf(partitions, at).rules.generate_columns(&mut own, context)?;
            Ok((at, own))
        })
    }

    /// Returns the leaf for the new `row`.
    fn route(&self, partitions: &ChangedPartitions, row: &Row) -> SqlResult<usize> {
        let routed = self.runner.in_slice(|context| {
            let own = self.checks.iter().find(|check| check.kind == CheckKind::Partition);
            if !own.map_or(Ok(true), |own| own.condition.eval_condition(row, &context.eval))? {
                return Err(constraint_errors::partition(&self.table.table, row));
            }
            partitions.routing.route(row, &context.eval)
        })?;
        routed.or_else(|Unrouted { table, key }| {
            // Reading the table fails if the plan is stale, so that it may have a partition by now.
            let mut access = TableAccess::default();
            access.read(table.id);
            let plan = Plan::Query(lower(Logical::Scan(Scan::of_table(table))));
            self.runner
                .fetch(&Arc::new(self.runner.statement.prepared.internal(plan, access)), &[])?;
            Err(constraint_errors::no_partition(table, key))
        })
    }

    /// Returns the leaf for the new `row`, and the row in that leaf's columns.
    fn placed(&self, partitions: &ChangedPartitions, row: &Row) -> SqlResult<(usize, Row)> {
        let at = self.route(partitions, row)?;
        Ok((
            at,
            self.runner
                .in_slice(|context| partitions.routing.leaves[at].new_row(row, &context.eval))?,
        ))
    }

    /// Calls `act` with the writer for the leaf of the existing `row`, and the row in its columns.
    pub(super) fn with_leaf<T>(
        &mut self,
        partitions: &'r ChangedPartitions,
        row: &[Datum],
        act: impl FnOnce(&mut Writer<'_, 'a>, &[Datum]) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let (at, own) =
            self.runner.in_slice(|context| partitions.routing.stored_row(row, &context.eval))?;
        act(&mut self.leaf(partitions, at), &own)
    }

    /// Implements [`Writer::change`]. An update fails instead of moving its row unless `may_move`.
    pub(super) fn change_routed(
        &mut self,
        partitions: &'r ChangedPartitions,
        old: Option<&[Datum]>,
        new: Option<Row>,
        may_move: bool,
    ) -> SqlResult<Option<RowChange>> {
        let written = match (old, new) {
            (Some(old), Some(new)) => {
                self.update_routed(partitions, old, &new, may_move)?.map(Some)
            }
            (Some(old), None) => {
                let (at, own) = self.stored(partitions, old)?;
                self.leaf(partitions, at).change(Some(&own), None)?.map(|_| None)
            }
            (None, new) => {
                let (at, own) = self.placed(partitions, &new.unwrap_or_default())?;
                let new = self
                    .leaf(partitions, at)
                    .change(None, Some(own))?
                    .and_then(|change| change.new);
                new.map(|new| Some(partitions.routing.leaves[at].routed_row(&new)))
            }
        };
        written.map(|new| self.record_routed(old, new)).transpose()
    }

    /// Counts a change that a leaf has made, and keeps it for this table's transition tables.
    fn record_routed(&mut self, old: Option<&[Datum]>, new: Option<Row>) -> SqlResult<RowChange> {
        let group = self.group_for(old.is_some(), new.is_some())?;
        let change = RowChange { old: old.map(Arc::from), new: new.map(Arc::from), moved: None };
        self.count += 1;
        self.runner.record(self.events, group, &change).map(|()| change)
    }

    /// Updates `old`, and returns the row that was written unless a trigger has suppressed it.
    fn update_routed(
        &mut self,
        partitions: &'r ChangedPartitions,
        old: &[Datum],
        new: &Row,
        may_move: bool,
    ) -> SqlResult<Option<Row>> {
        let (from, old) = self.stored(partitions, old)?;
        let leaves = &partitions.routing.leaves;
        let mut new = Some(leaves[from].own_row(new));
        let Some(group) = self.leaf(partitions, from).fire_before(Some(&old), &mut new)? else {
            return self.leaf(partitions, from).release(&old).map(|()| None);
        };
        let routed = leaves[from].routed_row(new.as_deref().unwrap_or_default());
        let to = self.route(partitions, &routed)?;
        if to != from && !may_move {
            return Err(SqlError::new(
                SqlState::FeatureNotSupported,
                "invalid ON UPDATE specification",
            )
            .with_detail(
                "The result tuple would appear in a different partition than the original tuple.",
            ));
        }
        let written = match to == from {
            true => {
                let mut leaf = self.leaf(partitions, from);
                let change = leaf.complete(Some(&old), new, CheckedRow::Updated)?;
                leaf.apply(group, change)?.new
            }
            false => self.move_row(partitions, from, old, &routed)?,
        };
        Ok(written.map(|written| leaves[to].routed_row(&written)))
    }

    /// Deletes `old` from the leaf at position `from`, and inserts its `new` version into another.
    /// Returns the inserted row unless a trigger has suppressed it.
    fn move_row(
        &mut self,
        partitions: &'r ChangedPartitions,
        from: usize,
        old: Row,
        new: &Row,
    ) -> SqlResult<Option<Arc<[Datum]>>> {
        let leaves = &partitions.routing.leaves;
        let Some(deletes) = self.leaf(partitions, from).fire_before(Some(&old), &mut None)? else {
            return self.leaf(partitions, from).release(&old).map(|()| None);
        };
        let (to, own) = self.placed(partitions, new)?;
        let (mut own, mut target) = (Some(own), self.leaf(partitions, to));
        let insert = match target.fire_before(None, &mut own)? {
            Some(inserts) => Some((inserts, target.complete(None, own, CheckedRow::Updated)?)),
            None => None,
        };
        basalt_runtime::sometimes!("statement: an update moves a row to another partition");
        let inserted = insert.as_ref().and_then(|(_, change)| change.new.clone());
        let moved =
            inserted.as_ref().map(|row| leaves[from].own_row(&leaves[to].routed_row(row)).into());
        let mut source = self.leaf(partitions, from);
        let change = source.complete(Some(&old), None, CheckedRow::Updated)?;
        source.apply(deletes, RowChange { moved, ..change })?;
        if let Some((inserts, change)) = insert {
            self.leaf(partitions, to).apply(inserts, change)?;
        }
        Ok(inserted)
    }

    /// Implements [`Writer::insert_unless_conflict`].
    pub(super) fn insert_routed(
        &mut self,
        partitions: &'r ChangedPartitions,
        row: &Row,
        arbiter: Option<Arbiter>,
        locks_existing: bool,
    ) -> SqlResult<Insertion> {
        let (at, own) = self.placed(partitions, row)?;
        let leaf = &partitions.routing.leaves[at];
        let arbiter = arbiter.map(|key| leaf.own_key(key).ok_or_else(no_arbiter)).transpose()?;
        Ok(
            match self.leaf(partitions, at).insert_unless_conflict(own, arbiter, locks_existing)? {
                Insertion::Skipped => Insertion::Skipped,
                Insertion::Written(new) => {
                    let change = self.record_routed(None, Some(leaf.routed_row(&new)))?;
                    Insertion::Written(change.new.unwrap_or_default())
                }
                Insertion::Conflict { existing, excluded } => Insertion::Conflict {
                    existing: leaf.routed_row(&existing),
                    excluded: leaf.routed_row(&excluded),
                },
            },
        )
    }

    /// Applies a referential action to the row `old` of `table`, which is this writer's table or one of
    /// its leaves.
    pub(super) fn change_child(
        &mut self,
        table: &TableDef,
        old: &[Datum],
        new: Option<Row>,
    ) -> SqlResult<()> {
        let routing = self.table.partitions.as_ref().map(|partitions| &partitions.routing);
        match routing.and_then(|routing| Some(&routing.leaves[routing.position(table.id)?])) {
            Some(leaf) => {
                self.change(Some(&leaf.routed_row(old)), new.map(|new| leaf.routed_row(&new)))
            }
            None => self.change(Some(old), new),
        }
        .map(drop)
    }
}

fn no_arbiter() -> SqlError {
    let message =
        "there is no unique or exclusion constraint matching the ON CONFLICT specification";
    SqlError::new(SqlState::InvalidColumnReference, message)
}
