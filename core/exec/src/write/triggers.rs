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
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::foreign_key::{FkAction, ForeignKeyPlan};
use basalt_plan::procedural::{BoundTrigger, ChangedTable};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerTiming};
use itertools::Itertools;

use super::change_list::ChangeList;
use super::write_set::Change;
use super::{exclusions, transition_tables};
use crate::ExecContext;
use crate::operator::Row;
use crate::procedural::{DeferredTrigger, TransitionTable, TriggerCall};
use crate::spill::record_queue::RecordQueue;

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

fn has_transition_tables(BoundTrigger { def, .. }: &BoundTrigger) -> bool {
    def.old_table.is_some() || def.new_table.is_some()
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
    /// The first entries of the queue, and the encoded ones that follow them.
    head: VecDeque<QueuedTrigger>,
    queue: RecordQueue,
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
    pub changes: Rc<ChangeList>,
    keeps_changes: bool,
    /// Whether a trigger for the event [precedes the foreign keys](precedes_foreign_keys).
    pub has_early_triggers: bool,
    /// The number of leading `changes` for which the exclusion constraints have been enforced.
    pub checked_changes: usize,
    /// The number of queued triggers that [precede the foreign keys](precedes_foreign_keys).
    early_triggers: usize,
    /// The number of queued entries for the statement triggers, of which only the last fires them.
    statement_entries: usize,
    /// The number of `changes` from which a referential action comes, in PostgreSQL, after a row
    /// trigger has read the transition tables. `None` if no such trigger has been queued.
    transition_limit: Option<usize>,
    /// Whether a statement names the table, and not only one that it is a partition of. Only then
    /// do its statement triggers fire.
    is_named: bool,
    /// Whether a trigger has read the transition tables. Later changes then begin another group.
    is_closed: bool,
}

/// The `AFTER` triggers of a group that are due.
#[derive(Clone, Copy)]
struct QueuedTrigger {
    group: usize,
    /// The positions of the trigger and the change, or `None` for all statement triggers.
    row: Option<(usize, usize)>,
    /// The number of the command that has queued the triggers.
    command: usize,
}

impl QueuedTrigger {
    fn write(self, writer: &mut Writer) {
        writer.varint(self.group as u64);
        writer.option(self.row, |writer, (trigger, change)| {
            writer.varint(trigger as u64);
            writer.varint(change as u64);
        });
        writer.varint(self.command as u64);
    }

    fn read(reader: &mut Reader) -> CodecResult<QueuedTrigger> {
        Ok(QueuedTrigger {
            group: reader.varint_as()?,
            row: reader.option(|reader| Ok((reader.varint_as()?, reader.varint_as()?)))?,
            command: reader.varint_as()?,
        })
    }
}

impl TriggerQueue {
    /// Returns the group for `event` on `table`, and fires its `BEFORE` statement triggers unless
    /// they have fired. `assigned` are the columns that an update assigns.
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
                changes: Rc::new(ChangeList::new(event)),
                keeps_changes: !table.exclusions.is_empty()
                    || table.triggers.iter().any(needs_rows),
                has_early_triggers: (table.triggers.iter()).any(|trigger| {
                    precedes_foreign_keys(trigger) && trigger.def.events.contains(&event)
                }),
                checked_changes: 0,
                early_triggers: 0,
                statement_entries: 0,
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

    /// Queues the statement triggers of `group` for the finished `command`. They fire once, after
    /// the group's last change.
    pub fn end_group(
        &mut self,
        group: usize,
        command: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        self.groups[group].statement_entries += 1;
        self.queue.push(|writer| QueuedTrigger { group, row: None, command }.write(writer), context)
    }

    /// Adds a `change` that has been made to the group at `position`, and queues its row triggers.
    /// `assigned` are the columns that its `command` assigns. Returns whether any has been queued.
    pub(super) fn record(
        &mut self,
        position: usize,
        command: usize,
        assigned: &[ColumnIndex],
        change: Change<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let (group, Change { old, new, .. }) = (&mut self.groups[position], change);
        if !group.keeps_changes {
            return Ok(false);
        }
        let mut has_queued = false;
        let (mut early_triggers, mut limit) = (group.early_triggers, group.transition_limit);
        for (number, trigger) in group.triggers(TriggerTiming::After, true, assigned) {
            if group.holds(trigger, old, new, context)? {
                let row = Some((number, group.changes.len()));
                let queued = QueuedTrigger { group: position, row, command };
                self.queue.push(|writer| queued.write(writer), context)?;
                has_queued = true;
                let is_early = precedes_foreign_keys(trigger);
                early_triggers += usize::from(is_early);
                if has_transition_tables(trigger) {
                    // A late trigger follows the action for its own row, but no other.
                    limit = limit.or(Some(group.changes.len() + if is_early { 1 } else { 2 }));
                }
            }
        }
        (group.early_triggers, group.transition_limit) = (early_triggers, limit);
        group.changes.push(change, context)?;
        Ok(has_queued)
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

    /// Fires the queued triggers of the commands before `command`.
    pub(super) fn fire_earlier_commands(
        &mut self,
        command: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        self.fire_while(|_, queued| queued.command < command, context)
    }

    /// Fires the queued triggers up to the last one that [precedes the foreign
    /// keys](precedes_foreign_keys) of a table that satisfies `is_due`. With a `last_command`,
    /// omits those of later commands.
    pub(super) fn fire_early(
        &mut self,
        is_due: impl Fn(TableId) -> bool,
        last_command: Option<usize>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let has_due = |group: &Group| group.early_triggers > 0 && is_due(group.table.table.id);
        let due_groups: Vec<usize> = self.groups.iter().positions(has_due).collect();
        if due_groups.is_empty() {
            return Ok(());
        }
        let Some(last_command) = last_command else {
            let remains =
                |groups: &[Group]| due_groups.iter().any(|at| groups[*at].early_triggers > 0);
            return self.fire_while(|groups, _| remains(groups), context);
        };
        // Each row with such a trigger counts as a command, so this looks only a few entries ahead.
        let (mut seen, mut count) = (0, 0);
        while let Some(queued) = self.peek(seen, context)?
            && queued.command <= last_command
        {
            seen += 1;
            let triggers = &self.groups[queued.group].table.triggers;
            if due_groups.contains(&queued.group)
                && queued.row.is_some_and(|(number, _)| precedes_foreign_keys(&triggers[number]))
            {
                count = seen;
            }
        }
        let mut due = 0..count;
        self.fire_while(|_, _| due.next().is_some(), context)
    }

    /// Enforces the [exclusion constraints](exclusions) for the changes that are not yet checked.
    pub(super) fn enforce_exclusions(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        for group in &mut self.groups {
            let end = group.changes.len();
            let first = std::mem::replace(&mut group.checked_changes, end);
            exclusions::enforce(&group.table, &group.changes, first..end, context)?;
        }
        Ok(())
    }

    /// Fires the queued `AFTER` triggers.
    pub fn fire_queued(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        self.fire_while(|_, _| true, context)
    }

    /// Returns the entry at the position `at` of the queue, or `None` if there are fewer.
    fn peek(&mut self, at: usize, context: &ExecContext<'_>) -> SqlResult<Option<QueuedTrigger>> {
        while self.head.len() <= at && !self.queue.is_empty() {
            context.memory.reserve(size_of::<QueuedTrigger>())?;
            self.head.push_back(self.queue.pop(QueuedTrigger::read, context)?);
        }
        Ok(self.head.get(at).copied())
    }

    /// Removes and fires the queued triggers, up to the first that `is_due` rejects.
    fn fire_while(
        &mut self,
        mut is_due: impl FnMut(&[Group], QueuedTrigger) -> bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut is_first = true;
        while let Some(queued) = self.peek(0, context)?
            && is_due(&self.groups, queued)
        {
            self.head.pop_front();
            context.memory.release(size_of::<QueuedTrigger>());
            if !self.groups[queued.group].dequeue(queued) {
                context.sql_runner()?.charge(1)?;
                continue;
            }
            if std::mem::take(&mut is_first) {
                // No `AFTER` trigger may see or repair a row that violates an exclusion constraint.
                self.enforce_exclusions(context)?;
            }
            self.fire(queued, context)?;
        }
        Ok(())
    }

    fn fire(&mut self, queued: QueuedTrigger, context: &ExecContext<'_>) -> SqlResult<()> {
        let (sql_runner, group) = (context.sql_runner()?, &self.groups[queued.group]);
        let Some((number, change)) = queued.row else {
            return group.fire_for_statement(TriggerTiming::After, context);
        };
        let (trigger, change) =
            (&group.table.triggers[number], group.changes.get(change, context)?);
        if trigger.def.constraint.is_some() {
            return sql_runner.fire_or_defer(DeferredTrigger {
                table: group.table.table.clone(),
                trigger: trigger.def.clone(),
                event: group.event,
                row_type: group.table.row_type,
                change,
                recheck: None,
            });
        }
        let call = group.call(trigger, change.old.as_deref(), change.new.as_deref());
        if !has_transition_tables(trigger) {
            return sql_runner.fire(&call).map(drop);
        }
        let transition_tables =
            match self.transition_tables.entry((queued.group, number, group.changes.len())) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(group.transition_tables(trigger, context)?),
            };
        sql_runner.fire(&TriggerCall { transition_tables, ..call }).map(drop)
    }
}

impl Group {
    /// Records that `queued` has left the queue. Returns false if a later entry has superseded it.
    fn dequeue(&mut self, queued: QueuedTrigger) -> bool {
        let reads_tables = if let Some((number, _)) = queued.row {
            let trigger = &self.table.triggers[number];
            self.early_triggers -= usize::from(precedes_foreign_keys(trigger));
            has_transition_tables(trigger)
        } else {
            self.statement_entries -= 1;
            if self.statement_entries > 0 {
                return false;
            }
            let mut triggers = self.triggers(TriggerTiming::After, false, &self.columns);
            triggers.any(|(_, trigger)| has_transition_tables(trigger))
        };
        self.is_closed |= reads_tables;
        true
    }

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
        if !trigger.required.is_empty() {
            context.sql_runner()?.check_condition(trigger)?;
        }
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
        transition_tables::for_trigger(&trigger.def, &self.table, &self.changes, context)
    }
}
