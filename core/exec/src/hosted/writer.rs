//! The changes of one table by one part of a hosted statement.
//!
//! Each row passes through its `BEFORE` triggers, its policies and its own constraints, and then joins
//! the host's pending writes. Those are written together unless user code needs to see them earlier.
//! `ON CONFLICT` writes each row at once, because the outcome decides which triggers fire.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::hosted::{ChangedTable, ConflictAction, RowChange};
use basalt_plan::partition::Leaf;
use basalt_plan::row_security::{CheckedRow, PolicyCheck, PolicyTest};
use basalt_plan::{Arbiter, RowCheckStep, RowLock};
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::trigger::{TriggerEvent, TriggerTiming};
use basalt_types::{Datum, RowLayout};

use super::interface::PendingWrites;
use super::runner::Runner;
use super::triggers::StatementEvents;
use crate::constraint_errors;
use crate::operator::Row;
use crate::write_set::WriteSet;

pub(super) struct Writer<'r, 'a> {
    pub runner: &'r Runner<'a>,
    pub events: &'r mut StatementEvents,
    pub table: &'r Arc<ChangedTable>,
    pub checks: &'r [RowCheckStep],
    /// The policy checks, over the columns of the table that the statement names.
    pub policies: &'r [PolicyCheck],
    /// An empty write set, which locates and checks rows.
    pub rules: WriteSet<'r>,
    /// The groups that have begun, in the order in which their `BEFORE` statement triggers fired.
    pub groups: Vec<(TriggerEvent, usize)>,
    /// The columns that updates assign.
    pub assigned: Vec<ColumnIndex>,
    /// This table as a leaf of the partitioned table that the statement names, if it names one.
    pub routed: Option<&'r Leaf>,
    pub count: u64,
}

/// The outcome of inserting a row with `ON CONFLICT`.
pub(super) enum Insertion {
    Written(Arc<[Datum]>),
    Conflict {
        existing: Row,
        excluded: Row,
    },
    /// A trigger or an exclusion constraint has kept the row out.
    Skipped,
}

impl<'a> Runner<'a> {
    pub(super) fn writer<'r>(
        &'r self,
        events: &'r mut StatementEvents,
        table: &'r TableRef,
        layout: &'r RowLayout,
        checks: &'r [RowCheckStep],
    ) -> SqlResult<Writer<'r, 'a>> {
        let changed =
            self.statement.plan.tables.iter().find(|changed| changed.table.id == table.id);
        Ok(Writer {
            runner: self,
            events,
            table: changed
                .ok_or_else(|| SqlError::internal("a changed table is not in the plan"))?,
            checks,
            policies: &[],
            rules: WriteSet::new(table, layout, checks),
            groups: Vec::new(),
            assigned: Vec::new(),
            routed: None,
            count: 0,
        })
    }
}

impl Writer<'_, '_> {
    /// Begins the changes of the kind `event`. An update makes `assignments`.
    pub fn begin(
        &mut self,
        event: TriggerEvent,
        assignments: &[(ColumnIndex, Expr)],
    ) -> SqlResult<()> {
        self.begin_with(event, assignments.iter().map(|(column, _)| *column).collect())
    }

    /// Begins the changes of the kind `event`. An update assigns `columns`.
    pub fn begin_with(
        &mut self,
        event: TriggerEvent,
        mut columns: Vec<ColumnIndex>,
    ) -> SqlResult<()> {
        // A `BEFORE` trigger can change the input of any generated column.
        let changes_any = event == TriggerEvent::Update
            && self.table.table.constraints.triggers.iter().any(|def| {
                def.is_per_row && def.timing == TriggerTiming::Before && def.events.contains(&event)
            });
        let is_affected = |check: &&RowCheckStep| {
            changes_any
                || check.condition.columns().any(|at| columns.contains(&(at as ColumnIndex)))
        };
        let generated: Vec<ColumnIndex> =
            self.checks.iter().filter(is_affected).filter_map(|check| check.generates).collect();
        columns.extend(generated);
        let group = self.runner.begin_group(self.events, self.table, event, &columns)?;
        self.groups.push((event, group));
        self.assigned.extend(columns);
        Ok(())
    }

    /// Queues the `AFTER` statement triggers, and returns the number of changed rows.
    pub fn end(self) -> u64 {
        self.groups.iter().rev().for_each(|(_, group)| self.events.end_group(*group));
        self.count
    }

    pub fn is_view(&self) -> bool {
        self.table.table.view().is_some()
    }

    /// Notes that the statement changes `row`. Returns false if it already has.
    pub fn claim(&mut self, row: &[Datum]) -> SqlResult<bool> {
        if let Some(partitions) = &self.table.partitions {
            return self.with_leaf(partitions, row, |leaf, row| leaf.claim(row));
        }
        if self.is_view() {
            return Ok(true);
        }
        let location = self.rules.locate(row)?;
        self.runner.statement.memory.reserve_key(&location.1)?;
        Ok(self.events.changed.insert((self.table.table.id, location)))
    }

    /// Undoes the claim of `row`, which is unchanged, so that another source row may still change it.
    pub fn release(&mut self, row: &[Datum]) -> SqlResult<()> {
        if let Some(partitions) = &self.table.partitions {
            return self.with_leaf(partitions, row, |leaf, row| leaf.release(row));
        }
        if !self.is_view() {
            let location = self.rules.locate(row)?;
            self.events.changed.remove(&(self.table.table.id, location));
        }
        Ok(())
    }

    /// Checks `row` against the policies for its `version`.
    pub fn check_policies(&self, version: CheckedRow, own: &[Datum]) -> SqlResult<()> {
        for check in self.policies.iter().filter(|check| check.row == version) {
            let row = &self.routed.map_or_else(|| own.to_vec(), |leaf| leaf.routed_row(own));
            let holds = match &check.test {
                PolicyTest::Condition(condition) => {
                    self.runner.in_slice(|context| condition.eval_condition(row, &context.eval))?
                }
                PolicyTest::Query(query) => self.runner.row_query(query, row)?.is_some(),
            };
            if !holds {
                return Err(match version {
                    CheckedRow::Written => {
                        constraint_errors::check_option(&check.violation, &self.table.table, own)
                    }
                    _ => constraint_errors::policy(&check.violation),
                });
            }
        }
        Ok(())
    }

    /// Returns the group for the changes that have an old row, a new row or both.
    pub fn group_for(&mut self, has_old: bool, has_new: bool) -> SqlResult<usize> {
        let event = match (has_old, has_new) {
            (false, _) => TriggerEvent::Insert,
            (_, false) => TriggerEvent::Delete,
            _ => TriggerEvent::Update,
        };
        if self.routed.is_some() {
            return Ok(self.runner.group(self.events, self.table, event, &self.assigned));
        }
        let group = self.groups.iter().find(|(known, _)| *known == event).map(|(_, group)| *group);
        group.ok_or_else(|| SqlError::internal("a change has no statement"))
    }

    /// Fires the triggers that precede a change, which may replace `new`. Returns the change's group,
    /// or `None` if a trigger has suppressed it.
    pub fn fire_before(
        &mut self,
        old: Option<&[Datum]>,
        new: &mut Option<Row>,
    ) -> SqlResult<Option<usize>> {
        let group = self.group_for(old.is_some(), new.is_some())?;
        Ok(self.runner.fire_before(&self.events.groups[group], old, new)?.then_some(group))
    }

    /// Completes and checks the `new` row of a change. The policies for `version` apply to it.
    pub fn complete(
        &mut self,
        old: Option<&[Datum]>,
        mut new: Option<Row>,
        version: CheckedRow,
    ) -> SqlResult<RowChange> {
        if let Some(row) = new.as_mut().filter(|_| !self.is_view()) {
            self.runner.in_slice(|context| {
                if old.is_none() && self.count == 0 {
                    *row = self.rules.place_nearby(std::mem::take(row), context)?;
                }
                self.rules.generate_columns(row, context)
            })?;
            self.check_policies(version, row)?;
            self.runner.in_slice(|context| self.rules.check_row(row, context))?;
        }
        old.iter()
            .copied()
            .chain(new.as_deref())
            .try_for_each(|row| self.runner.statement.memory.reserve_row(row))?;
        Ok(RowChange { old: old.map(Arc::from), new: new.map(Arc::from), moved: None })
    }

    /// Adds a [complete](Writer::complete) change to `group` and to the pending writes.
    pub fn apply(&mut self, group: usize, change: RowChange) -> SqlResult<RowChange> {
        change.new.iter().try_for_each(|row| self.check_policies(CheckedRow::Written, row))?;
        if !self.is_view() {
            let statement = self.runner.statement;
            statement.host.queue(statement.prepared, &self.table.table, change.clone());
        }
        self.count += 1;
        self.runner.record(self.events, group, &change).map(|()| change)
    }

    /// Inserts, updates or deletes a row. Returns the change unless a trigger has suppressed it.
    pub fn change(
        &mut self,
        old: Option<&[Datum]>,
        mut new: Option<Row>,
    ) -> SqlResult<Option<RowChange>> {
        if let Some(partitions) = &self.table.partitions {
            return self.change_routed(partitions, old, new, true);
        }
        let Some(group) = self.fire_before(old, &mut new)? else {
            return old.map_or(Ok(()), |row| self.release(row)).map(|()| None);
        };
        let version = if old.is_some() { CheckedRow::Updated } else { CheckedRow::Inserted };
        let change = self.complete(old, new, version)?;
        self.apply(group, change).map(Some)
    }

    /// Inserts `row` unless it conflicts in the key `arbiter`, or in any for `None`. With
    /// `locks_existing`, the row that it conflicts with is locked for an update.
    pub fn insert_unless_conflict(
        &mut self,
        row: Row,
        arbiter: Option<Arbiter>,
        locks_existing: bool,
    ) -> SqlResult<Insertion> {
        if let Some(partitions) = &self.table.partitions {
            return self.insert_routed(partitions, &row, arbiter, locks_existing);
        }
        let mut row = Some(row);
        let Some(group) = self.fire_before(None, &mut row)? else { return Ok(Insertion::Skipped) };
        let change = self.complete(None, row, CheckedRow::Inserted)?;
        let (statement, new) = (self.runner.statement, change.new.clone().unwrap_or_default());
        statement.host.flush()?;
        if self.runner.is_excluded(self.table, arbiter, &new)? {
            return Ok(Insertion::Skipped);
        }
        let writes = PendingWrites {
            statement: statement.prepared.clone(),
            table: self.table.table.clone(),
            changes: vec![change.clone()],
        };
        let lock = locks_existing.then_some(RowLock::NoKeyUpdate);
        let step = writes.into_statement(ConflictAction::Report(arbiter), lock);
        if let Some(existing) = self.runner.fetch(&step, &[])?.pop() {
            return Ok(Insertion::Conflict { existing, excluded: new.to_vec() });
        }
        self.check_policies(CheckedRow::Written, &new)?;
        self.count += 1;
        self.runner.record(self.events, group, &change).map(|()| Insertion::Written(new))
    }
}
