//! Foreign keys in a hosted statement.
//!
//! Referential actions are applied in rounds. Each round finds the children of the parents that the
//! previous one has removed, one foreign key at a time, and changes them like any other rows, with
//! their triggers. All keys are checked when nothing changes anymore.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_catalog::ddl::partition_bounds::same_column;
use basalt_plan::foreign_key::{FkAction, FkConstraint, FkTable, ForeignKeyPlan};
use basalt_plan::hosted::{RowChange, Step};
use basalt_plan::{Plan, RowLock, TableAccess, layout_of};
use basalt_types::trigger::TriggerEvent;

use super::runner::Runner;
use super::triggers::StatementEvents;
use crate::operator::Row;

impl Runner<'_> {
    /// Applies the referential actions for the changes in `events`, which are written, and checks
    /// the foreign keys.
    pub(super) fn enforce_foreign_keys(&self, events: &mut StatementEvents) -> SqlResult<()> {
        let Some(plan) = &self.statement.prepared.foreign_keys else { return Ok(()) };
        // The number of changes of each group that a round has covered.
        let (mut covered, mut all): (Vec<usize>, Vec<(usize, RowChange)>) =
            (Vec::new(), Vec::new());
        loop {
            let first = all.len();
            covered.resize(events.groups.len(), 0);
            for (group, covered) in events.groups.iter().zip(&mut covered) {
                let table =
                    plan.tables.iter().position(|related| related.table.id == group.table.table.id);
                // The leaves of a partitioned table have the same changes.
                let table = table.filter(|_| group.table.partitions.is_none());
                let changes = &group.changes[std::mem::replace(covered, group.changes.len())..];
                all.extend(changes.iter().filter_map(|change| Some((table?, change.clone()))));
            }
            if all.len() == first {
                break;
            }
            for at in 0..plan.keys.len() {
                for is_deleted in [true, false] {
                    let changes = all[first..].iter().filter(|(table, change)| {
                        let (key, is_gone) = (&plan.keys[at], |columns| {
                            plan.keys[at].successor(change, columns).is_none()
                        });
                        key.referenced_in(*table)
                            .is_some_and(|columns| is_gone(columns) == is_deleted)
                    });
                    self.apply_actions(plan, at, changes, is_deleted, events)?;
                }
            }
        }
        if all.is_empty() {
            return Ok(());
        }
        self.enforce(plan, all, None).map(drop)
    }

    /// Applies the actions of the foreign key at index `at` to the children of the parents in
    /// `changes`, which are all deletes if `is_deleted` is set, and otherwise all updates.
    fn apply_actions<'c>(
        &self,
        plan: &ForeignKeyPlan,
        at: usize,
        changes: impl Iterator<Item = &'c (usize, RowChange)>,
        is_deleted: bool,
        events: &mut StatementEvents,
    ) -> SqlResult<()> {
        let key = &plan.keys[at];
        let (mut parents, mut kinds) = (Vec::new(), Vec::new());
        for (table, change) in changes {
            let Some(event) = action_event(key, *table, change) else { continue };
            parents.push((*table, change.clone()));
            kinds.extend(Some(event).filter(|event| !kinds.contains(event)));
        }
        if parents.is_empty() {
            return Ok(());
        }
        let assignments = match if is_deleted { &key.on_delete } else { &key.on_update } {
            FkAction::Set(assignments) => &assignments[..],
            _ => &[],
        };
        let FkTable { table, layout, checks } = &plan.tables[key.child];
        let mut children = self.enforce(plan, parents, Some(at))?;
        // As in PostgreSQL, the child's `BEFORE` triggers and checks run as its owner.
        self.statement.host.as_owner(table.owner, &mut || {
            let root = key.child_root.as_ref().map(|root| (root, layout_of(root)));
            let mut writer = match &root {
                Some((root, layout)) => self.writer(events, root, layout, &[])?,
                None => self.writer(events, table, layout, checks)?,
            };
            let target = root.as_ref().map_or(table, |(root, _)| *root);
            let columns = || key.columns.iter().map(|at| same_column(table, *at, target)).collect();
            kinds.iter().try_for_each(|event| writer.begin_with(*event, columns()))?;
            for mut old in children.drain(..) {
                let mut new = old.split_off(table.columns.len());
                for (column, value) in
                    assignments.iter().filter(|(_, value)| value.calls_user_code())
                {
                    new[usize::from(*column)] =
                        self.in_slice(|context| value.eval(&old, &context.eval))?;
                }
                let new = Some(new).filter(|new| !new.is_empty());
                writer.change_child(table, &old, new)?;
            }
            writer.end();
            Ok(())
        })?;
        self.statement.host.flush()
    }

    fn enforce(
        &self,
        plan: &ForeignKeyPlan,
        changes: Vec<(usize, RowChange)>,
        action_of: Option<usize>,
    ) -> SqlResult<Vec<Row>> {
        let locks_targets = action_of.map(|_| RowLock::NoKeyUpdate);
        let mut access = TableAccess { locks_targets, ..TableAccess::default() };
        plan.tables.iter().for_each(|related| access.add_with_indexes(&related.table, false));
        let step = Plan::Step(Box::new(Step::Enforce { changes, action_of }));
        self.fetch(&Arc::new(self.statement.prepared.internal(step, access)), &[])
    }
}

/// Returns the kind of change that `key` makes to the children of a parent that has had `change`
/// in the plan's table at position `table`.
fn action_event(key: &FkConstraint, table: usize, change: &RowChange) -> Option<TriggerEvent> {
    let old = change.old.as_ref()?;
    let referenced = key.referenced_in(table)?;
    let (columns, new) =
        (|| referenced.iter().map(|at| usize::from(*at)), key.successor(change, referenced));
    let is_kept = new.is_some_and(|new| columns().all(|at| old[at] == new[at]));
    match (new, &key.on_delete, &key.on_update) {
        _ if is_kept || columns().any(|at| old[at].is_null()) => None,
        (None, FkAction::Cascade, _) => Some(TriggerEvent::Delete),
        (None, FkAction::Set(_), _) | (Some(_), _, FkAction::Cascade | FkAction::Set(_)) => {
            Some(TriggerEvent::Update)
        }
        _ => None,
    }
}
