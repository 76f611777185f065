//! The firing of triggers (PostgreSQL manual, "Overview of Trigger Behavior").
//!
//! `BEFORE` and `INSTEAD OF` triggers fire as their rows are changed. `AFTER` triggers are queued
//! if their `WHEN` condition holds at that time, and fire in that order when the statement ends.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::hosted::{BoundTrigger, ChangedTable, RowChange};
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::{TriggerEvent, TriggerTiming};
use basalt_types::{Datum, Record};

use super::write_set::Change;
use crate::ExecContext;
use crate::hosted::{DeferredTrigger, TransitionTable, TriggerCall, visible};
use crate::operator::Row;

/// The changes that a statement has made, and the triggers that are to fire for them.
#[derive(Default)]
pub struct TriggerQueue {
    pub(super) groups: Vec<Group>,
    queue: Vec<QueuedTrigger>,
}

/// The changes of one kind to one table.
pub(super) struct Group {
    pub table: Arc<ChangedTable>,
    event: TriggerEvent,
    /// The columns that any of the updates assigns.
    columns: Vec<ColumnIndex>,
    /// The changes, if an `AFTER` trigger or an exclusion constraint needs them.
    pub changes: Vec<RowChange>,
    keeps_changes: bool,
    /// Whether a statement names the table, and not only one that it is a partition of. Only then do
    /// its statement triggers fire.
    is_named: bool,
}

/// The `AFTER` triggers of a group that are due.
struct QueuedTrigger {
    group: usize,
    /// The positions of the trigger and the change, or `None` for all statement triggers.
    row: Option<(usize, usize)>,
}

impl TriggerQueue {
    /// Returns the group for `event` on `table`, and fires its `BEFORE` statement triggers unless they
    /// have fired. `assigned` are the columns that an update assigns.
    pub fn begin_group(
        &mut self,
        table: &Arc<ChangedTable>,
        event: TriggerEvent,
        assigned: &[ColumnIndex],
        context: &ExecContext<'_>,
    ) -> SqlResult<usize> {
        let group = self.group(table, event, assigned);
        if !std::mem::replace(&mut self.groups[group].is_named, true) {
            self.groups[group].fire_for_statement(TriggerTiming::Before, context)?;
        }
        Ok(group)
    }

    /// Like [`TriggerQueue::begin_group`], but fires no triggers.
    pub(super) fn group(
        &mut self,
        table: &Arc<ChangedTable>,
        event: TriggerEvent,
        assigned: &[ColumnIndex],
    ) -> usize {
        let is_same =
            |group: &Group| group.table.table.id == table.table.id && group.event == event;
        let position = self.groups.iter().position(is_same).unwrap_or(self.groups.len());
        if position == self.groups.len() {
            let needs_rows = |BoundTrigger { def, .. }: &BoundTrigger| {
                def.timing == TriggerTiming::After
                    && (def.is_per_row || def.old_table.is_some() || def.new_table.is_some())
            };
            self.groups.push(Group {
                table: table.clone(),
                event,
                columns: Vec::new(),
                changes: Vec::new(),
                keeps_changes: !table.exclusions.is_empty()
                    || table.triggers.iter().any(needs_rows),
                is_named: false,
            });
        }
        let columns = &mut self.groups[position].columns;
        for column in assigned {
            if !columns.contains(column) {
                columns.push(*column);
            }
        }
        position
    }

    /// Queues the statement triggers of `group`. They fire once, after its last change.
    pub fn end_group(&mut self, group: usize) {
        let earlier =
            self.queue.iter().rposition(|queued| queued.group == group && queued.row.is_none());
        if let Some(at) = earlier {
            self.queue.remove(at);
        }
        self.queue.push(QueuedTrigger { group, row: None });
    }

    /// Adds a `change` that has been made to the group at `position`, and queues its row triggers.
    /// `assigned` are the columns that its command assigns.
    pub(super) fn record(
        &mut self,
        position: usize,
        assigned: &[ColumnIndex],
        change: Change<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (group, Change { old, new, .. }) = (&mut self.groups[position], change);
        if !group.keeps_changes {
            return Ok(());
        }
        for (number, trigger) in group.triggers(TriggerTiming::After, true, assigned) {
            if group.holds(trigger, old, new, context)? {
                context.memory.reserve(size_of::<QueuedTrigger>())?;
                let row = Some((number, group.changes.len()));
                self.queue.push(QueuedTrigger { group: position, row });
            }
        }
        old.into_iter().chain(new).try_for_each(|row| context.memory.reserve_row(row))?;
        group.changes.push(RowChange::new(old, new));
        Ok(())
    }

    /// Fires the queued `AFTER` triggers.
    pub fn fire_queued(&self, context: &ExecContext<'_>) -> SqlResult<()> {
        let host = context.host()?;
        // A row trigger gets the same transition tables each time.
        let mut tables = BTreeMap::new();
        for queued in &self.queue {
            let group = &self.groups[queued.group];
            let Some((number, change)) = queued.row else {
                group.fire_for_statement(TriggerTiming::After, context)?;
                continue;
            };
            let (trigger, change) = (&group.table.triggers[number], &group.changes[change]);
            if trigger.def.constraint.is_some() {
                host.fire_or_defer(DeferredTrigger {
                    table: group.table.table.clone(),
                    trigger: trigger.def.clone(),
                    event: group.event,
                    row_type: group.table.row_type,
                    change: change.clone(),
                    recheck: None,
                })?;
                continue;
            }
            let transition_tables = match tables.entry((queued.group, number)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(group.transition_tables(trigger, context)?),
            };
            let call = group.call(trigger, change.old.as_deref(), change.new.as_deref());
            host.fire(&TriggerCall { transition_tables, ..call })?;
        }
        Ok(())
    }
}

impl Group {
    /// Iterates over the triggers with `timing` and level that fire if the columns `assigned` are
    /// updated, and their positions.
    fn triggers(
        &self,
        timing: TriggerTiming,
        is_per_row: bool,
        assigned: &[ColumnIndex],
    ) -> impl Iterator<Item = (usize, &BoundTrigger)> {
        self.table.triggers.iter().enumerate().filter(move |(_, BoundTrigger { def, .. })| {
            let mut names =
                assigned.iter().map(|at| &self.table.table.columns[usize::from(*at)].name);
            let is_any_column = self.event != TriggerEvent::Update || def.columns.is_empty();
            (def.timing, def.is_per_row) == (timing, is_per_row)
                && def.events.contains(&self.event)
                && (is_any_column || names.any(|name| def.columns.contains(name)))
        })
    }

    /// Evaluates the `WHEN` condition of `trigger`.
    fn holds(
        &self,
        trigger: &BoundTrigger,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let Some(condition) = &trigger.condition else { return Ok(true) };
        let nulls = vec![Datum::Null; self.table.table.columns.len()];
        let both: Row = [old.unwrap_or(&nulls), new.unwrap_or(&nulls)].concat();
        condition.eval_condition(&both, &context.eval)
    }

    fn call<'g>(
        &'g self,
        trigger: &'g BoundTrigger,
        old: Option<&'g [Datum]>,
        new: Option<&'g [Datum]>,
    ) -> TriggerCall<'g> {
        let ChangedTable { table, row_type, .. } = &*self.table;
        TriggerCall {
            table,
            trigger: &trigger.def,
            event: self.event,
            row_type: *row_type,
            old,
            new,
            transition_tables: &[],
        }
    }

    fn fire_for_statement(
        &self,
        timing: TriggerTiming,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (_, trigger) in self.triggers(timing, false, &self.columns) {
            if self.holds(trigger, None, None, context)? {
                let transition_tables = &self.transition_tables(trigger, context)?;
                let call = TriggerCall { transition_tables, ..self.call(trigger, None, None) };
                context.host()?.fire(&call)?;
            }
        }
        Ok(())
    }

    /// Fires the `BEFORE` row triggers of a table, or the `INSTEAD OF` triggers of a view. Each may
    /// replace `new`. Returns false if one has suppressed the change.
    pub fn fire_before(
        &self,
        assigned: &[ColumnIndex],
        old: Option<&[Datum]>,
        mut new: Option<&mut Row>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let table = &self.table.table;
        let timing =
            if table.view().is_some() { TriggerTiming::InsteadOf } else { TriggerTiming::Before };
        for (_, trigger) in self.triggers(timing, true, assigned) {
            let current = new.as_deref().map(Vec::as_slice);
            if !self.holds(trigger, old, current, context)? {
                continue;
            }
            let Some(result) = context.host()?.fire(&self.call(trigger, old, current))? else {
                return Ok(false);
            };
            let Some(new) = new.as_deref_mut() else { continue };
            if result.len() == new.len() {
                *new = result;
                continue;
            }
            let places = table.columns.iter().zip(new).filter(|(column, _)| !column.hidden);
            for ((_, place), value) in places.zip(result) {
                *place = value;
            }
        }
        Ok(true)
    }

    fn transition_tables(
        &self,
        trigger: &BoundTrigger,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<TransitionTable>> {
        let (ChangedTable { table, row_type, .. }, mut tables) = (&*self.table, Vec::new());
        for (name, is_new) in [(&trigger.def.old_table, false), (&trigger.def.new_table, true)] {
            let Some(name) = name.clone() else { continue };
            let mut rows = Vec::with_capacity(self.changes.len());
            for change in &self.changes {
                let Some(row) = (if is_new { &change.new } else { &change.old }) else { continue };
                let value = Datum::Record(Record::new(*row_type, visible(table, row)));
                context.memory.reserve(value.memory_bytes())?;
                context.host()?.charge(1)?;
                rows.push(value);
            }
            tables.push(TransitionTable { name, rows: Datum::Array(rows.into()) });
        }
        Ok(tables)
    }
}
