//! The firing of triggers (PostgreSQL manual, "Overview of Trigger Behavior").
//!
//! `BEFORE` and `INSTEAD OF` triggers fire as their rows are changed. `AFTER` triggers are queued
//! if their `WHEN` condition holds at that time, and fire in that order when the statement ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlResult, TableId};
use basalt_plan::hosted::{BoundTrigger, ChangedTable, RowChange};
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::{TriggerEvent, TriggerTiming};
use basalt_types::{Datum, Record};

use super::interface::{DeferredTrigger, TransitionTable, TriggerCall, visible};
use super::runner::Runner;
use crate::operator::Row;
use crate::write_set::RowLocation;

/// The changes that a statement has made, and the triggers that are to fire for them.
#[derive(Default)]
pub struct StatementEvents {
    pub(super) groups: Vec<Group>,
    queue: Vec<Queued>,
    /// The old and new locations of the rows that the statement itself has changed.
    pub(super) changed: BTreeSet<(TableId, RowLocation)>,
}

/// The changes of one kind to one table.
pub(super) struct Group {
    pub table: Arc<ChangedTable>,
    event: TriggerEvent,
    /// The names of the columns that an update assigns.
    columns: Vec<String>,
    /// The changes, if a trigger or foreign key needs them.
    pub changes: Vec<RowChange>,
    keeps_changes: bool,
    /// Whether a statement names the table, and not only one that it is a partition of. Only then do
    /// its statement triggers fire.
    is_named: bool,
}

/// The `AFTER` triggers of a group that are due.
struct Queued {
    group: usize,
    /// The positions of the trigger and the change, or `None` for all statement triggers.
    row: Option<(usize, usize)>,
}

impl std::fmt::Debug for StatementEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} queued triggers", self.queue.len())
    }
}

impl StatementEvents {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Queues the statement triggers of `group`. They fire once, after its last change.
    pub(super) fn end_group(&mut self, group: usize) {
        let earlier =
            self.queue.iter().rposition(|queued| queued.group == group && queued.row.is_none());
        if let Some(at) = earlier {
            self.queue.remove(at);
        }
        self.queue.push(Queued { group, row: None });
    }
}

impl Runner<'_> {
    /// Returns the group for `event` on `table`, and fires its `BEFORE` statement triggers unless they
    /// have fired. `assigned` are the columns that an update assigns.
    pub(super) fn begin_group(
        &self,
        events: &mut StatementEvents,
        table: &Arc<ChangedTable>,
        event: TriggerEvent,
        assigned: &[ColumnIndex],
    ) -> SqlResult<usize> {
        let at = self.group(events, table, event, assigned);
        if !std::mem::replace(&mut events.groups[at].is_named, true) {
            self.fire_for_statement(&events.groups[at], TriggerTiming::Before)?;
        }
        Ok(at)
    }

    /// Like [`Runner::begin_group`], but fires no triggers.
    pub(super) fn group(
        &self,
        events: &mut StatementEvents,
        table: &Arc<ChangedTable>,
        event: TriggerEvent,
        assigned: &[ColumnIndex],
    ) -> usize {
        let id = table.table.id;
        let columns = assigned.iter().map(|at| table.table.columns[usize::from(*at)].name.clone());
        if let Some(at) = events
            .groups
            .iter()
            .position(|known| known.table.table.id == id && known.event == event)
        {
            let known = &mut events.groups[at].columns;
            let added: Vec<String> = columns.filter(|name| !known.contains(name)).collect();
            known.extend(added);
            return at;
        }
        let mut related = self.statement.prepared.foreign_keys.iter().flat_map(|plan| &plan.tables);
        let keeps_changes = related.any(|related| related.table.id == id)
            || !table.exclusions.is_empty()
            || table.triggers.iter().any(|trigger| trigger.def.timing == TriggerTiming::After);
        let group = Group {
            table: table.clone(),
            event,
            columns: columns.collect(),
            changes: Vec::new(),
            keeps_changes,
            is_named: false,
        };
        events.groups.push(group);
        events.groups.len() - 1
    }

    /// Iterates over the triggers of `group` with `timing` and level, and their positions.
    fn triggers_of(
        group: &Group,
        timing: TriggerTiming,
        is_per_row: bool,
    ) -> impl Iterator<Item = (usize, &BoundTrigger)> {
        group.table.triggers.iter().enumerate().filter(move |(_, BoundTrigger { def, .. })| {
            let is_any_column = group.event != TriggerEvent::Update || def.columns.is_empty();
            (def.timing, def.is_per_row) == (timing, is_per_row)
                && def.events.contains(&group.event)
                && (is_any_column || def.columns.iter().any(|name| group.columns.contains(name)))
        })
    }

    /// Evaluates the `WHEN` condition of `trigger`.
    fn holds(
        &self,
        group: &Group,
        trigger: &BoundTrigger,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> SqlResult<bool> {
        let Some(condition) = &trigger.condition else { return Ok(true) };
        let nulls = vec![Datum::Null; group.table.table.columns.len()];
        let both: Row = [old.unwrap_or(&nulls), new.unwrap_or(&nulls)].concat();
        self.in_slice(|context| condition.eval_condition(&both, &context.eval))
    }

    fn call<'g>(
        group: &'g Group,
        trigger: &'g BoundTrigger,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> TriggerCall<'g> {
        let ChangedTable { table, row_type, .. } = &*group.table;
        TriggerCall {
            table,
            trigger: &trigger.def,
            event: group.event,
            row_type: *row_type,
            old: old.map(|row| visible(table, row)),
            new: new.map(|row| visible(table, row)),
            transition_tables: &[],
        }
    }

    fn fire_for_statement(&self, group: &Group, timing: TriggerTiming) -> SqlResult<()> {
        for (_, trigger) in Runner::triggers_of(group, timing, false) {
            if self.holds(group, trigger, None, None)? {
                let transition_tables = &self.transition_tables(group, trigger)?;
                self.statement.host.fire(&TriggerCall {
                    transition_tables,
                    ..Runner::call(group, trigger, None, None)
                })?;
            }
        }
        Ok(())
    }

    /// Fires the `BEFORE` row triggers of a table, or the `INSTEAD OF` triggers of a view. Each may
    /// replace `new`. Returns false if one has suppressed the change.
    pub(super) fn fire_before(
        &self,
        group: &Group,
        old: Option<&[Datum]>,
        new: &mut Option<Row>,
    ) -> SqlResult<bool> {
        let table = &group.table.table;
        let timing =
            if table.view().is_some() { TriggerTiming::InsteadOf } else { TriggerTiming::Before };
        for (_, trigger) in Runner::triggers_of(group, timing, true) {
            if !self.holds(group, trigger, old, new.as_deref())? {
                continue;
            }
            let Some(result) =
                self.statement.host.fire(&Runner::call(group, trigger, old, new.as_deref()))?
            else {
                return Ok(false);
            };
            let places = table
                .columns
                .iter()
                .zip(new.iter_mut().flatten())
                .filter(|(column, _)| !column.hidden);
            places.zip(result).for_each(|((_, place), value)| *place = value);
        }
        Ok(true)
    }

    /// Records a `change` that has been made, and queues its `AFTER` row triggers.
    pub(super) fn record(
        &self,
        events: &mut StatementEvents,
        group: usize,
        change: &RowChange,
    ) -> SqlResult<()> {
        let of = &events.groups[group];
        for (trigger, bound) in Runner::triggers_of(of, TriggerTiming::After, true) {
            if self.holds(of, bound, change.old.as_deref(), change.new.as_deref())? {
                self.statement.memory.reserve(size_of::<Queued>())?;
                events.queue.push(Queued { group, row: Some((trigger, of.changes.len())) });
            }
        }
        if of.keeps_changes {
            events.groups[group].changes.push(change.clone());
        }
        Ok(())
    }

    /// Fires the queued `AFTER` triggers.
    pub(super) fn fire_queued(&self, events: &StatementEvents) -> SqlResult<()> {
        let host = self.statement.host;
        // A row trigger gets the same transition tables each time.
        let mut tables: Vec<((usize, usize), Vec<TransitionTable>)> = Vec::new();
        for Queued { group: at, row } in &events.queue {
            let group = &events.groups[*at];
            let Some((position, change)) = *row else {
                self.fire_for_statement(group, TriggerTiming::After)?;
                continue;
            };
            let (trigger, change) = (&group.table.triggers[position], &group.changes[change]);
            if trigger.def.constraint.is_some() {
                let (table, row_type) = (group.table.table.clone(), group.table.row_type);
                let (trigger, change) = (trigger.def.clone(), change.clone());
                host.fire_or_defer(DeferredTrigger {
                    table,
                    trigger,
                    event: group.event,
                    row_type,
                    change,
                    recheck: None,
                })?;
                continue;
            }
            let known =
                tables.iter().position(|(key, _)| *key == (*at, position)).unwrap_or(tables.len());
            if known == tables.len() {
                tables.push(((*at, position), self.transition_tables(group, trigger)?));
            }
            let call = Runner::call(group, trigger, change.old.as_deref(), change.new.as_deref());
            host.fire(&TriggerCall { transition_tables: &tables[known].1, ..call })?;
        }
        Ok(())
    }

    fn transition_tables(
        &self,
        group: &Group,
        trigger: &BoundTrigger,
    ) -> SqlResult<Vec<TransitionTable>> {
        let (ChangedTable { table, row_type, .. }, mut tables) = (&*group.table, Vec::new());
        for (name, is_new) in [(&trigger.def.old_table, false), (&trigger.def.new_table, true)] {
            let Some(name) = name.clone() else { continue };
            let mut rows = Vec::with_capacity(group.changes.len());
            for row in group
                .changes
                .iter()
                .flat_map(|change| if is_new { &change.new } else { &change.old })
            {
                let value = Datum::Record(Record::new(*row_type, visible(table, row)));
                self.statement.memory.reserve(value.memory_bytes())?;
                self.statement.host.charge(1)?;
                rows.push(value);
            }
            tables.push(TransitionTable { name, rows: Datum::Array(rows.into()) });
        }
        Ok(tables)
    }
}
