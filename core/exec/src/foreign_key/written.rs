//! Foreign key enforcement for a [hosted](basalt_plan::hosted) statement, whose rows are already
//! written when it starts.
//!
//! Referential actions fire triggers, so they are reported to the hosted statement instead of being
//! applied. Once it has applied them all, a last step checks the keys.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::foreign_key::{FkAction, ForeignKeyPlan};
use basalt_plan::hosted::RowChange;

use super::{ConstraintModes, FkEnforcer, WrittenChanges, key_values};
use crate::ExecContext;
use crate::operator::Row;
use crate::write_set::RowLocation;

impl<'p> FkEnforcer<'p> {
    /// Prepares to run the step that has `changes` and `action_of`.
    pub fn for_written(
        plan: &'p Arc<ForeignKeyPlan>,
        changes: &'p [(usize, RowChange)],
        action_of: Option<usize>,
        modes: ConstraintModes,
    ) -> FkEnforcer<'p> {
        let written = WrittenChanges {
            remaining: changes.iter(),
            action_of,
            reported: Vec::new(),
            unvalidated: Default::default(),
        };
        FkEnforcer { written: Some(written), ..FkEnforcer::new(plan, &mut Vec::new(), modes) }
    }

    /// Takes the children that have been found so far.
    pub fn take_reported(&mut self) -> Vec<Row> {
        self.written.as_mut().map_or(Vec::new(), |written| std::mem::take(&mut written.reported))
    }

    pub(super) fn next_written(&mut self) -> Option<&'p (usize, RowChange)> {
        self.written.as_mut()?.remaining.next()
    }

    pub(super) fn next_unvalidated(&mut self) -> Option<(usize, RowLocation, Row)> {
        self.written.as_mut()?.unvalidated.pop_front()
    }

    /// Checks `row` against the foreign key at index `at` as it was written, if it has left `location`.
    pub(super) fn check_if_moved(
        &self,
        at: usize,
        location: &RowLocation,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let is_in_place = self.changes[key.child].current_row(location, context)?.is_some();
        if is_in_place || self.has_parent(at, &key_values(row, &key.columns), context)? {
            return Ok(());
        }
        Err(self.no_parent(key, row))
    }

    fn action_of(&self) -> Option<usize> {
        self.written.as_ref()?.action_of
    }

    /// Queues the checks for a `change` of the table at index `table` in the plan.
    pub(super) fn check_written(
        &mut self,
        table: usize,
        change: &RowChange,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (old, new) =
            (change.old.as_deref().map(Row::from), change.new.as_deref().map(Row::from));
        if let (Some(new), None) = (&new, self.action_of()) {
            let location = self.changes[table].locate(new)?;
            let before = old.as_ref().map(|old| self.changes[table].locate(old)).transpose()?;
            for (at, key) in self.plan.keys.iter().enumerate().filter(|(_, key)| key.child == table)
            {
                let has_moved = key.rechecks_moved_children() && before.as_ref() != Some(&location);
                let values = key_values(new, &key.columns);
                if has_moved
                    || old.as_ref().is_none_or(|old| key_values(old, &key.columns) != values)
                {
                    context.memory.reserve_key(&location.1)?;
                    self.announce_stored(table, &location, context);
                    self.announce_parent(at, new, context);
                    self.parent_checks.push_back((at, location.clone()));
                    if let Some(written) =
                        self.written.as_mut().filter(|_| !key.rechecks_moved_children())
                    {
                        context.memory.reserve_row(new)?;
                        written.unvalidated.push_back((at, location.clone(), new.clone()));
                    }
                }
            }
        }
        let Some(old) = old else { return Ok(()) };
        self.check_as_parent(table, &old, |key, columns| key.successor(change, columns), context)
    }

    /// Returns whether to search for the children of a parent that has lost its key in the foreign
    /// key at index `at`.
    pub(super) fn needs_children(&self, at: usize, is_deleted: bool) -> bool {
        let key = &self.plan.keys[at];
        let action = if is_deleted { &key.on_delete } else { &key.on_update };
        match self.written.as_ref().map(|written| written.action_of) {
            None => true,
            Some(Some(wanted)) => {
                wanted == at && matches!(action, FkAction::Cascade | FkAction::Set(_))
            }
            // As in PostgreSQL, a trigger that prevents a cascading delete leaves an orphan.
            Some(None) => !(is_deleted && matches!(action, FkAction::Cascade)),
        }
    }

    /// Returns whether `action` has already been applied, so that any remaining child needs a
    /// parent.
    pub(super) fn only_checks(&self, action: &FkAction) -> bool {
        self.written.is_some()
            && self.action_of().is_none()
            && !matches!(action, FkAction::Restrict)
    }

    /// Locks the child at `location` in the table at index `table` in the plan, and reports `row`.
    pub(super) fn report_action(
        &mut self,
        table: usize,
        location: &RowLocation,
        row: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        context.reader.lock(self.changes[table].table(), location.0, &location.1);
        context.memory.reserve_row(&row)?;
        if let Some(written) = &mut self.written {
            written.reported.push(row);
        }
        Ok(())
    }
}
