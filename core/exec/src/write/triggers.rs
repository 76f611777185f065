//! The firing of triggers (PostgreSQL manual, "Overview of Trigger Behavior").
//!
//! `BEFORE` and `INSTEAD OF` triggers fire as their rows are changed. `AFTER` triggers are queued
//! if their `WHEN` condition holds at that time, and fire in that order when the statement ends.
//!
//! PostgreSQL enforces foreign keys with row triggers, which take their turn by name. A trigger
//! whose name sorts before theirs therefore fires before the foreign keys of its table are
//! enforced. The others fire after the actions that their command has caused directly, and before
//! the next level of a cascade. That order is completed for one row before the next begins.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::foreign_key::{FkAction, ForeignKeyPlan};
use basalt_plan::procedural::{BoundTrigger, ChangedTable};
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerTiming};
use basalt_types::{Datum, Record};

use super::change_list::ChangeList;
use super::write_set::Change;
use crate::ExecContext;
use crate::operator::Row;
use crate::procedural::{DeferredTrigger, TransitionTable, TriggerCall, visible};

/// The start of the names of PostgreSQL's triggers for foreign keys.
const FOREIGN_KEY_TRIGGERS: &str = "RI_ConstraintTrigger_";

/// Returns whether `trigger` is an `AFTER` row trigger that fires before the foreign keys.
fn precedes_foreign_keys(trigger: &BoundTrigger) -> bool {
    is_after_row(trigger) && *trigger.def.name <= *FOREIGN_KEY_TRIGGERS
}

/// Returns whether `trigger` is an `AFTER` row trigger.
pub(super) fn is_after_row(BoundTrigger { def, .. }: &BoundTrigger) -> bool {
    def.timing == TriggerTiming::After && def.is_per_row
}

/// Returns whether row triggers can tell in which order the referential actions of several foreign
/// keys run for the rows of the table at position `parent` in `plan`.
pub(super) fn observes_action_order(plan: &ForeignKeyPlan, parent: usize) -> bool {
    let is_action = |action: &FkAction| matches!(action, FkAction::Cascade | FkAction::Set(_));
    let actions =
        plan.keys.iter().filter(|key| is_action(&key.on_delete) || is_action(&key.on_update));
    let own_actions = actions.clone().filter(|key| key.referenced_in(parent).is_some()).count();
    let tables_with = |timing: TriggerTiming| {
        let is_observer = |def: &TriggerDef| {
            def.is_per_row
                && def.timing == timing
                && def.events.iter().any(|event| *event != TriggerEvent::Insert)
        };
        let others = plan.tables.iter().enumerate().filter(|(at, _)| *at != parent);
        others
            .filter(|(_, related)| related.table.constraints.triggers.iter().any(is_observer))
            .count()
    };
    // An `AFTER` trigger follows all actions of its level, but not those of the next.
    let is_last_level = actions.count() == own_actions;
    own_actions > 1
        && (tables_with(TriggerTiming::Before) > 0
            || tables_with(TriggerTiming::After) > usize::from(is_last_level))
}

/// The changes that a statement has made, and the triggers that are to fire for them.
#[derive(Default)]
pub struct TriggerQueue {
    pub(super) groups: Vec<Group>,
    queue: VecDeque<QueuedTrigger>,
    /// The transition tables that row triggers have read, by group, trigger and number of changes.
    transition_tables: BTreeMap<(usize, usize, usize), Vec<TransitionTable>>,
}

/// The changes of one kind to one table.
pub(super) struct Group {
    pub table: Arc<ChangedTable>,
    event: TriggerEvent,
    /// The columns that any of the updates assigns.
    columns: Vec<ColumnIndex>,
    /// The changes, if an `AFTER` trigger or an exclusion constraint needs them.
    pub changes: ChangeList,
    keeps_changes: bool,
    /// Whether a trigger for the event [precedes the foreign keys](precedes_foreign_keys).
    pub has_early_triggers: bool,
    /// The number of leading `changes` for which the exclusion constraints have been enforced.
    pub checked_changes: usize,
    /// The number of queued triggers that [precede the foreign keys](precedes_foreign_keys).
    early_triggers: usize,
    /// The number of `changes` from which a referential action comes, in PostgreSQL, after a row
    /// trigger has read the transition tables. `None` if no such trigger has been queued.
    transition_limit: Option<usize>,
    /// Whether a statement names the table, and not only one that it is a partition of. Only then do
    /// its statement triggers fire.
    is_named: bool,
    /// Whether a trigger has read the transition tables. Later changes then begin another group.
    is_closed: bool,
}

/// The `AFTER` triggers of a group that are due.
pub(super) struct QueuedTrigger {
    group: usize,
    /// The positions of the trigger and the change, or `None` for all statement triggers.
    row: Option<(usize, usize)>,
    /// The number of the command that has queued the triggers, or `None` while it is running.
    command: Option<usize>,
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
        let is_same = |group: &Group| {
            group.table.table.id == table.table.id && group.event == event && !group.is_closed
        };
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
                changes: ChangeList::new(event),
                keeps_changes: !table.exclusions.is_empty()
                    || table.triggers.iter().any(needs_rows),
                has_early_triggers: (table.triggers.iter()).any(|trigger| {
                    precedes_foreign_keys(trigger) && trigger.def.events.contains(&event)
                }),
                checked_changes: 0,
                early_triggers: 0,
                transition_limit: None,
                is_named: false,
                is_closed: false,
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

    /// Returns whether an exclusion constraint or an `AFTER` trigger may be due.
    pub fn has_work(&self) -> bool {
        let is_after = |trigger: &BoundTrigger| trigger.def.timing == TriggerTiming::After;
        self.groups.iter().any(|Group { table, .. }| {
            !table.exclusions.is_empty() || table.triggers.iter().any(is_after)
        })
    }

    /// Queues the statement triggers of `group`. They fire once, after its last change.
    pub fn end_group(&mut self, group: usize) {
        let earlier =
            self.queue.iter().rposition(|queued| queued.group == group && queued.row.is_none());
        if let Some(at) = earlier {
            self.queue.remove(at);
        }
        self.queue.push_back(QueuedTrigger { group, row: None, command: None });
    }

    /// Assigns the triggers that have just been queued to the finished command `number`.
    pub(super) fn end_command(&mut self, number: usize) {
        let recent = self.queue.iter_mut().rev().take_while(|queued| queued.command.is_none());
        recent.for_each(|queued| queued.command = Some(number));
    }

    /// Removes and returns the queued triggers of the commands before `command`.
    pub(super) fn take_before(&mut self, command: usize) -> Vec<QueuedTrigger> {
        let is_due = |queued: &&QueuedTrigger| queued.command.is_some_and(|own| own < command);
        self.take(self.queue.iter().take_while(is_due).count())
    }

    /// Removes and returns the first `count` queued triggers.
    fn take(&mut self, count: usize) -> Vec<QueuedTrigger> {
        let due: Vec<QueuedTrigger> = self.queue.drain(..count).collect();
        let has_tables = |BoundTrigger { def, .. }: &BoundTrigger| {
            def.old_table.is_some() || def.new_table.is_some()
        };
        for queued in &due {
            let group = &mut self.groups[queued.group];
            if let Some((number, _)) = queued.row {
                let trigger = &group.table.triggers[number];
                group.early_triggers -= usize::from(precedes_foreign_keys(trigger));
                group.is_closed |= has_tables(trigger);
            } else {
                let triggers = group.triggers(TriggerTiming::After, false, &group.columns);
                let reads_tables = triggers.map(|(_, trigger)| trigger).any(has_tables);
                group.is_closed |= reads_tables;
            }
        }
        due
    }

    /// Adds a `change` that has been made to the group at `position`, and queues its row triggers.
    /// `assigned` are the columns that its command assigns. Returns whether any has been queued.
    pub(super) fn record(
        &mut self,
        position: usize,
        assigned: &[ColumnIndex],
        change: Change<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let (group, Change { old, new, .. }) = (&mut self.groups[position], change);
        if !group.keeps_changes {
            return Ok(false);
        }
        let queued_before = self.queue.len();
        let (mut early_triggers, mut limit) = (group.early_triggers, group.transition_limit);
        for (number, trigger) in group.triggers(TriggerTiming::After, true, assigned) {
            if group.holds(trigger, old, new, context)? {
                context.memory.reserve(size_of::<QueuedTrigger>())?;
                let row = Some((number, group.changes.len()));
                self.queue.push_back(QueuedTrigger { group: position, row, command: None });
                let is_early = precedes_foreign_keys(trigger);
                early_triggers += usize::from(is_early);
                if trigger.def.old_table.is_some() || trigger.def.new_table.is_some() {
                    // A late trigger follows the action for its own row, but no other.
                    limit = limit.or(Some(group.changes.len() + if is_early { 1 } else { 2 }));
                }
            }
        }
        (group.early_triggers, group.transition_limit) = (early_triggers, limit);
        group.changes.push(change, context)?;
        Ok(self.queue.len() > queued_before)
    }

    /// Fails with SQLSTATE 0A000 if PostgreSQL would begin new transition tables for the changes
    /// that a referential action of `table` on itself is about to make for `event`. It does so once
    /// a row trigger has read them, so their contents depend on the order of the rows.
    pub(super) fn check_transition_tables(
        &self,
        table: TableId,
        event: TriggerEvent,
    ) -> SqlResult<()> {
        let is_closed = |group: &Group| {
            (group.table.table.id, group.event) == (table, event)
                && group.transition_limit.is_some_and(|limit| group.changes.len() >= limit)
        };
        if !self.groups.iter().any(is_closed) {
            return Ok(());
        }
        let feature = "a transition table of a row trigger in a self-referencing cascade";
        Err(SqlError::unsupported(feature).with_hint("Use a statement trigger instead."))
    }

    /// Removes and returns the queued triggers up to the last one that [precedes the foreign
    /// keys](precedes_foreign_keys) of a table that satisfies `is_due`. With a `last_command`,
    /// omits those of later commands.
    pub(super) fn take_early(
        &mut self,
        is_due: impl Fn(TableId) -> bool,
        last_command: Option<usize>,
    ) -> Vec<QueuedTrigger> {
        let has_due = |group: &Group| group.early_triggers > 0 && is_due(group.table.table.id);
        let due_groups: Vec<bool> = self.groups.iter().map(has_due).collect();
        if !due_groups.contains(&true) {
            return Vec::new();
        }
        let is_within =
            |queued: &&QueuedTrigger| last_command.is_none() || queued.command <= last_command;
        let is_early = |queued: &QueuedTrigger| {
            let triggers = &self.groups[queued.group].table.triggers;
            due_groups[queued.group]
                && queued.row.is_some_and(|(number, _)| precedes_foreign_keys(&triggers[number]))
        };
        let within = self.queue.iter().take_while(is_within).count();
        self.take(self.queue.range(..within).rposition(is_early).map_or(0, |last| last + 1))
    }

    /// Fires the queued `AFTER` triggers.
    pub fn fire_queued(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let due = Vec::from(std::mem::take(&mut self.queue));
        self.fire(&due, context)
    }

    /// Fires the `due` triggers, which belong to this queue's groups.
    pub(super) fn fire(
        &mut self,
        due: &[QueuedTrigger],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let sql_runner = context.sql_runner()?;
        for queued in due {
            let group = &self.groups[queued.group];
            let Some((number, change)) = queued.row else {
                group.fire_for_statement(TriggerTiming::After, context)?;
                continue;
            };
            let (trigger, change) =
                (&group.table.triggers[number], group.changes.get(change, context)?);
            if trigger.def.constraint.is_some() {
                sql_runner.fire_or_defer(DeferredTrigger {
                    table: group.table.table.clone(),
                    trigger: trigger.def.clone(),
                    event: group.event,
                    row_type: group.table.row_type,
                    change,
                    recheck: None,
                })?;
                continue;
            }
            let transition_tables =
                match self.transition_tables.entry((queued.group, number, group.changes.len())) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(group.transition_tables(trigger, context)?),
                };
            let call = group.call(trigger, change.old.as_deref(), change.new.as_deref());
            sql_runner.fire(&TriggerCall { transition_tables, ..call })?;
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
                context.sql_runner()?.fire(&call)?;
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
            let Some(result) = context.sql_runner()?.fire(&self.call(trigger, old, current))?
            else {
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
            for at in 0..self.changes.len() {
                let change = self.changes.get(at, context)?;
                let Some(row) = (if is_new { &change.new } else { &change.old }) else { continue };
                let value = Datum::Record(Record::new(*row_type, visible(table, row)));
                context.memory.reserve(value.memory_bytes())?;
                context.sql_runner()?.charge(1)?;
                rows.push(value);
            }
            tables.push(TransitionTable { name, rows: Datum::Array(rows.into()) });
        }
        Ok(tables)
    }
}
