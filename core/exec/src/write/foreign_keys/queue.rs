//! The queue of a statement's changes to referencing and referenced columns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{SqlResult, Wire};
use basalt_plan::RowLock;
use basalt_plan::foreign_key::{
    ChildUse, FkAction, FkConstraint, ForeignKeyPlan, KeyTask, NewReference, RemovedKey,
    RemovedKeys,
};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;

use super::parents::{ForeignKey, are_equal, key_values};
use super::spilled_work::{Overflow, Removal, SpilledWork, removed_key_bytes};
use super::values::{KeyTypes, Side};
use crate::ExecContext;
use crate::memory::row_bytes;
use crate::remote::prefetch;
use crate::spill::key_set::KeySet;
use crate::write::row_rules::{RowLocation, RowRules};
use crate::write::write_set::Change;

/// The foreign key work that a statement has yet to do.
#[derive(Default)]
pub struct KeyQueue {
    /// The state of each foreign key in the plan, by position. Empty until the first change.
    keys: Vec<KeyState>,
    removals: VecDeque<Removal>,
    /// The work that has left memory. It precedes that of the same kind in the other fields.
    spilled: Option<Box<SpilledWork>>,
    /// The foreign key and the old and new value of each update with an action. A cycle of cascades
    /// ends at a repetition.
    cascaded: KeySet,
    /// The number of finished commands, including the rows that [count as one](KeyQueue::end_row).
    commands: usize,
    /// The value of `commands` when the running command began.
    command_start: usize,
    /// Whether a whole command has finished.
    follows_command: bool,
    /// Whether the running command has called [`KeyQueue::merge_command`].
    is_merged: bool,
    /// Whether a row is moving to another partition. Its actions follow the triggers of both halves
    /// of the move.
    pub(crate) is_moving_row: bool,
    /// Whether another statement may have left a check of the row that is being changed for the
    /// commit or for the end of a `COPY`.
    pub(crate) has_pending_check: bool,
}

/// A task that has left the queue.
pub struct QueuedTask {
    pub task: KeyTask,
    /// The task's further removed keys, if they did not fit in memory.
    pub overflow: Option<Overflow>,
}

/// The earlier work that can have left a check at the old location of a child.
#[derive(Clone, Copy)]
struct EarlierWork {
    /// Whether an earlier command of the statement can have written the child.
    has_command: bool,
    has_pending_check: bool,
}

impl Removal {
    fn first(&self) -> &RemovedKey {
        &self.first.1
    }

    /// Returns whether `other`, which has the same command, is this removal for another leaf of a
    /// partitioned child.
    fn is_sibling(&self, other: &Removal, plan: &ForeignKeyPlan) -> bool {
        let identity = |removal: &Removal| {
            let key = &plan.keys[removal.key];
            let (root, child) = (key.child_root.as_ref()?, &plan.tables[key.child].table);
            let names = key.columns.iter().map(|at| &child.columns[usize::from(*at)].name);
            let is_update = removal.first().new_values.is_some();
            Some((root.id, names.collect::<Vec<_>>(), key.parent, is_update))
        };
        identity(self).is_some_and(|own| Some(own) == identity(other))
    }

    fn into_task(mut self, plan: &ForeignKeyPlan) -> QueuedTask {
        let purpose = match plan.keys[self.key].action_for(self.first()) {
            FkAction::Restrict => ChildUse::Restrict,
            FkAction::Cascade if self.first().new_values.is_none() => {
                ChildUse::Action(RowLock::Update)
            }
            _ => ChildUse::Action(RowLock::NoKeyUpdate),
        };
        self.others.insert(self.first.0, self.first.1);
        let task = KeyTask::FindChildren { key: self.key, removed: Arc::new(self.others), purpose };
        QueuedTask { task, overflow: self.overflow }
    }
}

struct KeyState {
    types: KeyTypes,
    /// The parent keys that the running command has deleted or updated, and that need an action.
    deleted: RemovedKeys,
    updated: RemovedKeys,
    /// The new keys of the running command's updates with an action, if the statement is
    /// procedural.
    taken: BTreeSet<Vec<u8>>,
    /// Whether a row of the running command has taken a key that a later row gives up. Separate
    /// actions would then mistake the children of the first row for those of the second.
    has_overlapping_keys: bool,
    /// The removed parent keys whose children must have another parent in the end.
    unresolved: RemovedKeys,
    references: VecDeque<NewReference>,
    has_spilled_references: bool,
    /// The children in the write set, which no scan finds, by the key that they reference.
    written_children: BTreeMap<Vec<u8>, Vec<RowLocation>>,
    /// The memory that has been reserved for the key's work since the last spill, in bytes.
    bytes: usize,
}

impl KeyQueue {
    /// Queues the work for a `change` of the table at position `table` in `plan`.
    pub fn add(
        &mut self,
        plan: &ForeignKeyPlan,
        table: usize,
        change: Change<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let missing = self.keys.len()..plan.keys.len();
        self.keys
            .extend(missing.map(|key| KeyState::new(ForeignKey::new(plan, key).types().clone())));
        let rules = RowRules::new(&plan.tables[table].table, &plan.tables[table].layout, &[]);
        let earlier = EarlierWork {
            has_command: self.follows_command,
            has_pending_check: self.has_pending_check,
        };
        for (position, (key, state)) in plan.keys.iter().zip(&mut self.keys).enumerate() {
            if key.is_disabled_on(rules.table) {
                continue;
            }
            if key.child == table {
                state.add_child(key, rules, change, earlier, context)?;
            }
            if let Some(referenced) = key.referenced_in(table) {
                let is_first_update = |old: &[u8], new: Option<&[u8]>| {
                    let mut update = Writer::new();
                    update.varint(position as u64);
                    update.bytes(old);
                    update.option(new, Writer::raw);
                    self.cascaded.insert(update.into_vec(), context)
                };
                state.add_parent(key, referenced, change, is_first_update, context)?;
            }
        }
        Ok(())
    }

    /// Returns the memory in bytes that [`KeyQueue::spill`] would release.
    pub fn bytes(&self) -> usize {
        self.keys.iter().map(|state| state.bytes).sum()
    }

    /// Returns the number that the running command, or its current row, will have when it ends.
    pub fn running_command(&self) -> usize {
        self.commands + 1
    }

    /// Queues the actions for the parent keys that the finished command has removed. Returns the
    /// number of that command.
    pub fn end_command(&mut self) -> usize {
        self.follows_command = true;
        self.end_row();
        self.merge_overlapping_rows();
        (self.command_start, self.is_merged) = (self.commands, false);
        self.commands
    }

    /// Makes the actions for the running command's rows run together, however often the queue is
    /// spilled from now on.
    pub fn merge_command(&mut self) {
        self.is_merged = true;
    }

    /// Moves the queued work of a procedural statement out of memory. Unless the running command is
    /// [merged](KeyQueue::merge_command), the actions for its later rows will run separately, so no
    /// row so far may have taken a key of theirs.
    ///
    /// # Errors
    /// Fails if memory or temporary space is exhausted.
    pub fn spill(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        assert!(!self.is_moving_row, "the queue is spilled in the middle of a row");
        basalt_runtime::sometimes!("statement: foreign key work is spilled");
        self.queue_removals(self.running_command());
        self.merge_overlapping_rows();
        let spilled = self.spilled.get_or_insert_default();
        let is_complete =
            |removal: &Removal| !self.is_merged || removal.command <= self.command_start;
        let unfinished = self.removals.split_off(self.removals.partition_point(is_complete));
        spilled.push_removals(std::mem::replace(&mut self.removals, unfinished), context)?;
        for removal in &mut self.removals {
            spilled.push_overflow(removal, context)?;
        }
        for (key, state) in self.keys.iter_mut().enumerate() {
            state.has_spilled_references |= !state.references.is_empty();
            spilled.push_references(key, std::mem::take(&mut state.references), context)?;
            spilled.push_unresolved(key, std::mem::take(&mut state.unresolved), context)?;
            context.memory.release(std::mem::take(&mut state.bytes));
        }
        Ok(())
    }

    fn merge_overlapping_rows(&mut self) {
        for key in 0..self.keys.len() {
            self.keys[key].taken.clear();
            if std::mem::take(&mut self.keys[key].has_overlapping_keys) || self.is_merged {
                self.merge_rows(key);
            }
        }
    }

    /// Replaces the removals of the foreign `key` that the rows of the running command have queued
    /// with one for the deleted keys and one for the updated keys.
    fn merge_rows(&mut self, key: usize) {
        let start = self.removals.partition_point(|removal| removal.command <= self.command_start);
        let (own, others): (Vec<_>, Vec<_>) =
            self.removals.drain(start..).partition(|removal| removal.key == key);
        let command = own.first().map_or(self.commands, |first| first.command);
        let mut merged: [(RemovedKeys, Option<Overflow>); 2] = Default::default();
        for removal in own {
            let (keys, overflow) = &mut merged[usize::from(removal.first().new_values.is_some())];
            *overflow = overflow.or(removal.overflow);
            keys.extend(removal.others.into_iter().chain([removal.first]));
        }
        let merged = merged.into_iter().filter_map(|(mut others, overflow)| {
            Some(Removal { key, command, first: others.pop_first()?, others, overflow })
        });
        let mut removals: Vec<Removal> = merged.chain(others).collect();
        removals.sort_by_key(|removal| (removal.command, removal.key));
        self.removals.extend(removals);
    }

    /// Like [`KeyQueue::end_command`], for one row whose actions must run apart from those of the
    /// next.
    pub fn end_row(&mut self) {
        self.commands += 1;
        if !self.is_moving_row {
            self.queue_removals(self.commands);
        }
    }

    /// Queues the actions for the parent keys that `command` has removed since the previous call.
    fn queue_removals(&mut self, command: usize) {
        for (key, state) in self.keys.iter_mut().enumerate() {
            for removed in [&mut state.deleted, &mut state.updated] {
                let Some(first) = removed.pop_first() else { continue };
                // An emptied map keeps its node, which the next row can use.
                let others =
                    if removed.is_empty() { RemovedKeys::new() } else { std::mem::take(removed) };
                self.removals.push_back(Removal { key, command, first, others, overflow: None });
            }
        }
    }

    /// Returns the list that starts with the oldest removal, and has all those of its command that
    /// must be considered together.
    fn next_removals(&mut self, context: &ExecContext<'_>) -> SqlResult<&mut VecDeque<Removal>> {
        let spilled = self.spilled.as_mut().map(|work| work.next_removals(context)).transpose()?;
        Ok(spilled.filter(|removals| !removals.is_empty()).unwrap_or(&mut self.removals))
    }

    /// Returns the number of the command that has caused the next action, if one is queued.
    pub(crate) fn next_cause(&mut self, context: &ExecContext<'_>) -> SqlResult<Option<usize>> {
        Ok(self.next_removals(context)?.front().map(|removal| removal.command))
    }

    /// Takes the next tasks, or returns none if all foreign keys hold. All of them must search
    /// before any acts, because an action can move a row into a partition that another one
    /// searches.
    pub(crate) fn next_tasks(
        &mut self,
        plan: &ForeignKeyPlan,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<QueuedTask>> {
        let removals = self.next_removals(context)?;
        let Some(first) = removals.pop_front() else {
            let check = self.next_check(context)?.map(|task| QueuedTask { task, overflow: None });
            return Ok(Vec::from_iter(check));
        };
        let mut leaves = BTreeSet::from([plan.keys[first.key].child]);
        let count = removals.iter().take_while(|other| other.command == first.command).count();
        let (siblings, others): (Vec<_>, _) = removals.drain(..count).partition(|other| {
            first.is_sibling(other, plan) && leaves.insert(plan.keys[other.key].child)
        });
        for other in others.into_iter().rev() {
            removals.push_front(other);
        }
        Ok([first].into_iter().chain(siblings).map(|removal| removal.into_task(plan)).collect())
    }

    /// Takes more keys of `overflow`, or returns `None` if none are left.
    pub(crate) fn next_overflow(
        &mut self,
        overflow: Overflow,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RemovedKeys>> {
        self.spilled
            .as_mut()
            .expect("an overflow has been spilled")
            .next_overflow(overflow, context)
    }

    fn next_check(&mut self, context: &ExecContext<'_>) -> SqlResult<Option<KeyTask>> {
        if let Some(spilled) = &mut self.spilled
            && let Some(references) = spilled.next_references(context)?
        {
            return Ok(Some(KeyTask::FindParents(vec![references])));
        }
        let mut references = Vec::new();
        for (key, state) in self.keys.iter_mut().enumerate() {
            let count = state.references.len().min(prefetch::window_rows(context));
            if count > 0 {
                references.push((key, state.references.drain(..count).collect()));
            }
        }
        if !references.is_empty() {
            return Ok(Some(KeyTask::FindParents(references)));
        }
        let spilled =
            self.spilled.as_mut().map(|work| work.next_unresolved(context)).transpose()?;
        let unresolved = spilled.flatten().or_else(|| {
            let key = self.keys.iter().position(|state| !state.unresolved.is_empty())?;
            Some((key, std::mem::take(&mut self.keys[key].unresolved)))
        });
        Ok(unresolved.map(|(key, removed)| KeyTask::FindChildren {
            key,
            removed: Arc::new(removed),
            purpose: ChildUse::NoAction,
        }))
    }

    /// Records that an action of the foreign `key` has left a child of the `removed` key in place.
    pub(crate) fn add_unresolved(
        &mut self,
        key: usize,
        encoded: Vec<u8>,
        removed: RemovedKey,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (state, bytes) = (&mut self.keys[key], removed_key_bytes(&encoded, &removed));
        if state.unresolved.insert(encoded, removed).is_some() {
            return Ok(());
        }
        state.reserve(bytes, context)
    }

    /// Returns the locations at which the statement has written children of the `encoded` key.
    pub(crate) fn written_children(&self, key: usize, encoded: &[u8]) -> &[RowLocation] {
        let children = self.keys.get(key).and_then(|state| state.written_children.get(encoded));
        children.map_or(&[], Vec::as_slice)
    }

    /// Frees a few entries. Returns their number, or `None` if none were left.
    pub fn free_some(&mut self) -> Option<usize> {
        let free = |state: &mut KeyState| {
            let removed = [&mut state.deleted, &mut state.updated, &mut state.unresolved];
            removed.into_iter().any(|keys| keys.pop_first().is_some())
                || state.references.pop_front().is_some()
                || state.taken.pop_first().is_some()
                || state.written_children.pop_first().is_some()
        };
        let has_freed = self.keys.iter_mut().any(free)
            || self.cascaded.free_one()
            || self
                .removals
                .front_mut()
                .is_some_and(|removal| removal.others.pop_first().is_some())
            || self.removals.pop_front().is_some();
        has_freed.then_some(1)
    }
}

impl KeyState {
    fn new(types: KeyTypes) -> KeyState {
        let (deleted, updated, unresolved, references, written_children) = Default::default();
        let (taken, has_overlapping_keys, has_spilled_references) = Default::default();
        KeyState {
            types,
            deleted,
            updated,
            taken,
            has_overlapping_keys,
            unresolved,
            references,
            has_spilled_references,
            written_children,
            bytes: 0,
        }
    }

    fn reserve(&mut self, bytes: usize, context: &ExecContext<'_>) -> SqlResult<()> {
        context.memory.reserve(bytes).map(|()| self.bytes += bytes)
    }

    /// Queues the check of a changed child.
    fn add_child(
        &mut self,
        key: &FkConstraint,
        rules: RowRules<'_>,
        change: Change<'_>,
        earlier: EarlierWork,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(new) = change.new else { return Ok(()) };
        // A procedural statement writes its rows before it searches for children.
        if key.may_lose_parents
            && context.procedural.is_none()
            && let Some(encoded) =
                self.types.encode(Side::Child, &key_values(new, &key.columns), &context.eval)?
        {
            context.memory.reserve_key(&encoded)?;
            self.written_children.entry(encoded).or_default().push(rules.locate(new)?);
        }
        let needs_check = match change.old.filter(|old| are_equal(old, new, &key.columns)) {
            None => true,
            Some(old) if rules.has_same_key(old, new) => false,
            // A pending check of the old location would miss the row. That of an enclosing
            // statement searches for it instead, if it can, so that most moves need not lock the
            // parent.
            Some(_) => {
                let values = key_values(new, &key.columns);
                let may_be_queued = earlier.has_command
                    && (self.has_spilled_references || !self.references.is_empty());
                key.rechecks_moved_children() && (earlier.has_pending_check || may_be_queued)
                    || key.is_validated
                        && (may_be_queued
                            || self.types.parent_key(&values, &context.eval)?.is_none())
            }
        };
        if needs_check {
            let (child, values) = (rules.locate(new)?, key_values(new, &key.columns));
            self.reserve(row_bytes(&values), context)?;
            self.references.push_back(NewReference { child, values });
        }
        Ok(())
    }

    /// Queues the work for a changed parent. `is_first_update` records the update of an old key to
    /// a new one, and returns whether the statement has not made it before.
    fn add_parent(
        &mut self,
        key: &FkConstraint,
        referenced: &[ColumnIndex],
        change: Change<'_>,
        is_first_update: impl FnOnce(&[u8], Option<&[u8]>) -> SqlResult<bool>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(old) = change.old else { return Ok(()) };
        // A referenced key includes the partition key, so a moved row that keeps its key has left
        // the referenced table.
        let moved =
            change.moved.filter(|row| key.partitions.is_some() && !are_equal(old, row, referenced));
        let new = change.new.or(moved);
        if new.is_some_and(|new| are_identical(old, new, referenced)) {
            return Ok(());
        }
        let values = key_values(old, referenced);
        let Some(encoded) = self.types.encode(Side::Parent, &values, &context.eval)? else {
            return Ok(());
        };
        let removed = RemovedKey { values, new_values: new.map(|new| key_values(new, referenced)) };
        self.reserve(removed_key_bytes(&encoded, &removed), context)?;
        let action = key.action_for(&removed);
        let successor = match &removed.new_values {
            Some(values) if !matches!(action, FkAction::NoAction) => {
                self.types.encode(Side::Parent, values, &context.eval)?
            }
            _ => None,
        };
        if context.procedural.is_some() && !matches!(action, FkAction::NoAction) {
            self.has_overlapping_keys |= self.taken.contains(&encoded);
            if let Some(taken) = &successor {
                self.reserve(row_bytes(&[]) + taken.len(), context)?;
                self.taken.insert(taken.clone());
            }
        }
        let keys = match action {
            FkAction::NoAction => &mut self.unresolved,
            _ if new.is_none() => &mut self.deleted,
            _ if is_first_update(&encoded, successor.as_deref())? => &mut self.updated,
            _ => &mut self.unresolved,
        };
        keys.insert(encoded, removed);
        Ok(())
    }
}

/// Also tells 2.0 from 2.00, because PostgreSQL runs the referential action for such a change.
fn are_identical(old: &[Datum], new: &[Datum], columns: &[ColumnIndex]) -> bool {
    let encode = |value: &Datum| {
        let mut writer = Writer::new();
        value.write(&mut writer);
        writer.into_bytes()
    };
    columns.iter().map(|at| (&old[usize::from(*at)], &new[usize::from(*at)])).all(|(old, new)| {
        let has_one_form = matches!(old, Datum::Int4(_) | Datum::Int8(_) | Datum::Text(_));
        old == new && (has_one_form || encode(old) == encode(new))
    })
}
