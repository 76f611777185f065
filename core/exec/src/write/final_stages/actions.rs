//! The referential actions `CASCADE`, `SET NULL` and `SET DEFAULT`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_catalog::ddl::partition_bounds::same_column;
use basalt_expr::cast::convert;
use basalt_plan::foreign_key::{FkAction, ForeignKeyPlan, RemovedKey, RemovedKeys};
use basalt_types::schema::TableDef;
use basalt_types::trigger::TriggerEvent;
use basalt_types::typmod;

use crate::ExecContext;
use crate::memory::row_bytes;
use crate::operator::Row;
use crate::procedural::part_rows::PartRows;
use crate::spill::record_queue::RecordQueue;
use crate::write::StatementWrites;
use crate::write::foreign_keys::parents::ForeignKey;
use crate::write::row_rules::{RowRules, assign};
use crate::write::table_writer::{KeyDependence, TableWriter, WriteMode};

/// The command that applies one foreign key's action to the children of some removed keys.
pub struct ActionExec<'p> {
    key: ForeignKey<'p>,
    /// The position of `key` in the plan.
    position: usize,
    removed: Arc<RemovedKeys>,
    /// The children of further removed keys, each followed by the old and new values of its key.
    set_aside: RecordQueue,
    event: TriggerEvent,
    pub writer: TableWriter<'p>,
}

impl<'p> ActionExec<'p> {
    /// Begins the action of the foreign key at `position` in `plan` for the `removed` keys.
    pub fn begin(
        plan: &'p ForeignKeyPlan,
        position: usize,
        removed: Arc<RemovedKeys>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<ActionExec<'p>> {
        let key = ForeignKey::new(plan, position);
        let (child, constraint) = (key.child(), key.constraint);
        let prepared = writes.prepared;
        let root = constraint.child_root.as_ref().and_then(|root| prepared.routing(root.id));
        let rules = root.map_or(child, |root| RowRules::new(root.table(), &root.layout, &[]));
        let deletes = matches!(constraint.on_delete, FkAction::Cascade)
            && removed.values().next().is_some_and(|first| first.new_values.is_none());
        let event = if deletes { TriggerEvent::Delete } else { TriggerEvent::Update };
        let keys = if deletes { KeyDependence::Independent } else { KeyDependence::Simultaneous };
        let mut writer =
            TableWriter::new(rules, &[], WriteMode { keys, ..WriteMode::default() }, writes);
        let columns =
            constraint.columns.iter().map(|at| same_column(child.table, *at, rules.table));
        as_owner(child.table, context, &mut || {
            writer.begin(event, columns.clone().collect(), writes, context)
        })?;
        Ok(ActionExec { key, position, removed, set_aside: RecordQueue::default(), event, writer })
    }

    /// Fails with SQLSTATE 0A000 if changing a child would give a trigger other transition tables
    /// than in PostgreSQL.
    pub fn check_transition_tables(&self, writes: &StatementWrites<'p>) -> SqlResult<()> {
        let child = self.key.child().table.id;
        if child != self.key.parent().table.id {
            return Ok(());
        }
        writes.events.triggers.check_transition_tables(child, self.event)
    }

    /// Changes `children`, whose memory is reserved, until the time slice runs out.
    pub fn apply(
        &mut self,
        children: &mut VecDeque<Row>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let keys = self.removed.clone();
        as_owner(self.key.child().table, context, &mut || {
            while let Some(child) = children.pop_front() {
                context.memory.release(row_bytes(&child));
                self.change(
                    &child,
                    removed_key(&self.key, &keys, &child, context)?,
                    writes,
                    context,
                )?;
                if context.slice.check_steps() || context.slice.is_exhausted() {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Keeps the `children` of further `removed` keys for [`ActionExec::apply_set_aside`].
    pub fn set_aside(
        &mut self,
        mut children: PartRows,
        removed: &RemovedKeys,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut at = 0;
        while let Some(batch) = context.drive(|context| children.batch_at(at, context))? {
            at += batch.len();
            for child in batch {
                let key = removed_key(&self.key, removed, &child, context)?;
                let write = |writer: &mut Writer| {
                    child.write(writer);
                    key.values.write(writer);
                    key.new_values.write(writer);
                };
                self.set_aside.push(write, context)?;
            }
        }
        Ok(())
    }

    pub fn has_set_aside(&self) -> bool {
        !self.set_aside.is_empty()
    }

    /// Changes the children that were set aside, or returns `Pending` if the time slice runs out.
    pub fn apply_set_aside(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        if !self.has_set_aside() {
            return Poll::Ready(Ok(()));
        }
        let read = |reader: &mut Reader| {
            let (child, values) = (Row::read(reader)?, Wire::read(reader)?);
            Ok((child, RemovedKey { values, new_values: Wire::read(reader)? }))
        };
        as_owner(self.key.child().table, context, &mut || {
            while self.has_set_aside() {
                let (child, removed) = self.set_aside.pop(read, context)?;
                self.change(&child, &removed, writes, context)?;
                if context.slice.check_steps() || context.slice.is_exhausted() {
                    break;
                }
            }
            Ok(())
        })?;
        if self.has_set_aside() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    /// Applies the action for the `removed` key to its child `old`.
    fn change(
        &mut self,
        old: &Row,
        removed: &RemovedKey,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut new = self.new_version(old, removed, context)?;
        let is_changed =
            self.writer.change_in(self.key.child().table, old, new.as_mut(), writes, context)?;
        // A trigger, a default or a rounding assignment can leave the reference as it was. As in
        // PostgreSQL, a trigger that prevents a cascading delete leaves an orphan instead.
        if new.is_some_and(|new| !is_changed || self.key.values_of(&new) == self.key.values_of(old))
            && let Some(encoded) = self.key.referenced_by(old, context)?
        {
            writes.events.keys.add_unresolved(self.position, encoded, removed.clone(), context)?;
        }
        context.slice.charge_write();
        self.writer.limit_key_queue(writes, context)
    }

    /// Returns the child `old` after the action for the `removed` key, or `None` if it is deleted.
    fn new_version(
        &self,
        old: &Row,
        removed: &RemovedKey,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        let key = self.key.constraint;
        if let FkAction::Set(assignments) = key.action_for(removed) {
            return assign(old, assignments, old, context).map(Some);
        }
        let Some(values) = &removed.new_values else { return Ok(None) };
        let mut new = old.clone();
        for ((value, own), referenced) in values.iter().zip(&key.columns).zip(&key.referenced) {
            let from = self.key.parent().table.columns[usize::from(*referenced)].ty;
            let to = &self.key.child().table.columns[usize::from(*own)];
            let value = convert(value.clone(), from, to.ty, &context.eval.text())?;
            new[usize::from(*own)] = typmod::apply(to.ty, to.typmod, value, false)?;
        }
        Ok(Some(new))
    }
}

/// Returns the one of the `removed` keys that `child` references through `key`.
fn removed_key<'r>(
    key: &ForeignKey<'_>,
    removed: &'r RemovedKeys,
    child: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<&'r RemovedKey> {
    let found = key.referenced_by(child, context)?.and_then(|encoded| removed.get(&encoded));
    found.ok_or_else(|| SqlError::internal("a child has no removed key"))
}

/// Runs `body`, whose user code has the privileges of the owner of `table`, as in PostgreSQL.
fn as_owner(
    table: &TableDef,
    context: &ExecContext<'_>,
    body: &mut dyn FnMut() -> SqlResult<()>,
) -> SqlResult<()> {
    match context.procedural {
        Some(procedural) => procedural.sql_runner().as_owner(table.owner, body),
        None => body(),
    }
}
