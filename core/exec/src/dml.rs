//! Execution of INSERT, UPDATE, DELETE and MERGE.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::{ConflictUpdate, Delete, Insert, Merge, OnConflict, Plan, Update};
use basalt_types::schema::ColumnIndex;

use super::operator::{ExecNode, Row, eval_exprs, open};
use super::sink::RowSink;
use super::{CommandTag, ExecContext, next_batch};
use crate::merge_statement::merge_row;
use crate::write_set::{Conflict, RowLocation, WriteSet};

/// An executing INSERT, UPDATE, DELETE or MERGE. It buffers its changes in a write set and does not
/// modify storage.
pub struct DmlExec<'p> {
    kind: DmlKind<'p>,
    source: ExecNode<'p>,
    /// The source rows of the current batch that have not been processed yet.
    pending: std::vec::IntoIter<Row>,
    changes: WriteSet<'p>,
    /// The number of rows affected so far.
    count: u64,
}

enum DmlKind<'p> {
    Insert(&'p Insert),
    /// An UPDATE. If it can change a unique key, it first removes all affected rows and then
    /// reinserts them, so that they do not conflict with each other's old keys. `updates` holds the
    /// removed rows, `reinserted` counts those written back, and `sent` counts those whose
    /// RETURNING row was emitted. Otherwise, rows are updated in place and `updates` is empty.
    Update {
        plan: &'p Update,
        keeps_keys: bool,
        updates: Vec<PendingUpdate>,
        reinserted: usize,
        sent: usize,
    },
    Delete(&'p Delete),
    Merge(&'p Merge),
}

impl DmlExec<'_> {
    /// Frees up to `count` buffered rows. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        self.changes.free(count)
    }
}

impl<'p> DmlExec<'p> {
    /// Starts a DML plan, or returns `None` for any other plan. `earlier` holds the write sets of
    /// the statement's completed data-modifying CTEs or main query. The one for the same table, if
    /// any, is taken over and extended.
    pub fn new(plan: &'p Plan, earlier: &mut Vec<WriteSet<'p>>) -> Option<DmlExec<'p>> {
        let (kind, source, changes) = match plan {
            Plan::Insert(plan) => {
                let changes = WriteSet::new(&plan.table, &plan.layout, &plan.checks);
                (DmlKind::Insert(plan), &plan.source, changes)
            }
            Plan::Update(plan) => {
                let (keeps_keys, updates) = (preserves_keys(plan), Vec::new());
                let changes = WriteSet::new(&plan.table, &plan.layout, &plan.checks);
                let kind = DmlKind::Update { plan, keeps_keys, updates, reinserted: 0, sent: 0 };
                (kind, &plan.source, changes)
            }
            Plan::Delete(plan) => {
                (DmlKind::Delete(plan), &plan.source, WriteSet::new(&plan.table, &plan.layout, &[]))
            }
            Plan::Merge(plan) => {
                let changes = WriteSet::new(&plan.table, &plan.layout, &plan.checks);
                (DmlKind::Merge(plan), &plan.source, changes)
            }
            _ => return None,
        };
        let same = earlier.iter().position(|other| other.table().id == changes.table().id);
        let changes = match same {
            Some(at) => earlier.swap_remove(at).with_checks_of(changes),
            None => changes,
        };
        let pending = Vec::new().into_iter();
        Some(DmlExec { kind, source: open(source), pending, changes, count: 0 })
    }

    pub fn into_write_set(self) -> WriteSet<'p> {
        self.changes
    }

    /// Runs until all rows are changed and returns the command tag, or `Pending` if the slice runs
    /// out first. RETURNING rows go to `sink`.
    pub fn advance(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<CommandTag>> {
        ready!(self.consume_source(context, sink))?;
        let DmlExec { kind, changes, count, .. } = self;
        Poll::Ready(Ok(match kind {
            DmlKind::Insert(_) => CommandTag::Insert(*count),
            DmlKind::Delete(_) => CommandTag::Delete(*count),
            DmlKind::Merge(_) => CommandTag::Merge(*count),
            DmlKind::Update { plan, updates, reinserted, sent, .. } => {
                ready!(reinsert_all(plan, updates, reinserted, changes, context))?;
                ready!(send_all_returning(plan, updates, sent, context, sink))?;
                CommandTag::Update(*count)
            }
        }))
    }

    /// Reads the statement's input rows and records the insert, update or delete for each in the
    /// write set. RETURNING rows go to `sink`. Ready once the input is exhausted.
    fn consume_source(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let DmlExec { kind, source, pending, changes, count, .. } = self;
        loop {
            if pending.len() == 0 {
                match ready!(next_batch(source, context))? {
                    Some(batch) => *pending = batch.into_iter(),
                    None => return Poll::Ready(Ok(())),
                }
            } else if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            for row in pending.by_ref() {
                *count += u64::from(match kind {
                    DmlKind::Insert(plan) => insert_row(plan, row, changes, context, sink)?,
                    DmlKind::Update { plan, keeps_keys: true, .. } => {
                        update_in_place(plan, row, changes, context, sink)?
                    }
                    DmlKind::Update { plan, updates, .. } => {
                        remove_for_update(plan, row, updates, changes, context)?
                    }
                    DmlKind::Delete(plan) => delete_row(plan, row, changes, context, sink)?,
                    DmlKind::Merge(plan) => merge_row(plan, &row, changes, context)?,
                });
                context.slice.charge_write();
                if context.slice.check_steps() || context.slice.is_exhausted() {
                    break;
                }
            }
        }
    }
}

/// Inserts `row` into the write set `changes`, or applies the ON CONFLICT action, and sends the
/// RETURNING row to `sink`. Returns whether a row was inserted or updated, and so counts as
/// affected.
fn insert_row(
    plan: &Insert,
    row: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let Some(row) = insert_or_resolve(plan, row, changes, context)? else { return Ok(false) };
    send_returning(plan.returning.as_deref(), &row, context, sink)?;
    Ok(true)
}

/// Inserts a row, or applies the ON CONFLICT action. Returns the resulting row, or `None` if
/// nothing was written.
fn insert_or_resolve(
    plan: &Insert,
    mut row: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Row>> {
    changes.complete_row(&mut row, context)?;
    let location = changes.locate(&row, context)?;
    let Some(conflict) = conflict(plan, &location, &row, changes, context)? else {
        changes.put(location, &row, context)?;
        return Ok(Some(row));
    };
    match &plan.on_conflict {
        OnConflict::Nothing(arbiter) if arbiter.is_none_or(|a| a == conflict.arbiter) => Ok(None),
        OnConflict::Update(update) if update.arbiter == conflict.arbiter => {
            if conflict.is_own_write {
                return Err(SqlError::new(
                    SqlState::CardinalityViolation,
                    "ON CONFLICT DO UPDATE command cannot affect row a second time",
                )
                .with_hint(
                    "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
                ));
            }
            update_conflicting(update, conflict.location, conflict.row, row, changes, context)
        }
        _ => Err(changes.unique_violation(&conflict, &row, context)),
    }
}

/// Returns the existing row that has the same primary or unique key as `row`, which is about to be
/// inserted at `location`, or `None` if there is none. The index that ON CONFLICT names is checked
/// before the other unique keys.
fn conflict(
    plan: &Insert,
    location: &RowLocation,
    row: &Row,
    changes: &WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Conflict>> {
    let arbiter = match &plan.on_conflict {
        OnConflict::Error | OnConflict::Nothing(None) => None,
        OnConflict::Nothing(Some(arbiter)) => Some(*arbiter),
        OnConflict::Update(update) => Some(update.arbiter),
    };
    if let Some(arbiter) = arbiter
        && let Some(found) = changes.conflict_in(arbiter, location, row, context)?
    {
        return Ok(Some(found));
    }
    changes.conflict(location, row, context)
}

fn update_conflicting(
    update: &ConflictUpdate,
    location: RowLocation,
    old: Row,
    excluded: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Row>> {
    let width = old.len();
    let mut both = old;
    both.extend(excluded);
    if let Some(condition) = &update.condition
        && !condition.eval_condition(&both, &context.eval)?
    {
        return Ok(None);
    }
    let mut new = apply_assignments(&both, width, &update.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let new_location = changes.locate(&new, context)?;
    let moved = new_location != location;
    if moved {
        changes.delete(location.clone(), context)?;
        changes.record_move(location, new_location.clone());
    }
    let conflict = if moved {
        changes.conflict(&new_location, &new, context)?
    } else {
        changes.unique_conflict(&new_location, &new, Some(&both[..width]), context)?
    };
    if let Some(conflict) = conflict {
        return Err(changes.unique_violation(&conflict, &new, context));
    }
    changes.put(new_location, &new, context)?;
    Ok(Some(new))
}

/// Returns the new version of a table row after an UPDATE's SET `assignments`. `row` is the input
/// that they are evaluated over, whose first `width` columns are the old table row.
fn apply_assignments(
    row: &Row,
    width: usize,
    assignments: &[(ColumnIndex, Expr)],
    context: &ExecContext<'_>,
) -> SqlResult<Row> {
    let mut new = row[..width].to_vec();
    for (column, expr) in assignments {
        new[usize::from(*column)] = expr.eval(row, &context.eval)?;
    }
    Ok(new)
}

/// A row that an UPDATE has removed and will reinsert with new values.
struct PendingUpdate {
    old_location: RowLocation,
    location: RowLocation,
    old: Row,
    new: Row,
    /// The input row for RETURNING, or an empty row if there is no such clause.
    returned: Row,
}

/// Returns whether an UPDATE cannot change any primary or unique key column, so that rows neither
/// move nor conflict.
fn preserves_keys(plan: &Update) -> bool {
    let table = &plan.table;
    let unique = table.indexes.iter().filter(|index| index.unique);
    let mut keys = unique.flat_map(|index| index.columns.iter().map(|indexed| indexed.column));
    let is_assigned = |key: ColumnIndex| {
        table.columns[usize::from(key)].generated.is_some()
            || plan.assignments.iter().any(|(column, _)| *column == key)
    };
    !table.primary_key.iter().any(|key| is_assigned(*key)) && !keys.any(is_assigned)
}

/// Applies an UPDATE that changes no primary or unique key to one row, and sends its RETURNING row
/// to `sink`. Returns false, without updating, if the statement has already changed the row.
fn update_in_place(
    plan: &Update,
    row: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let width = plan.table.columns.len();
    let location = changes.locate(&row[..width], context)?;
    if changes.is_changed(&location) {
        return Ok(false);
    }
    let mut new = apply_assignments(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    changes.put(location, &new, context)?;
    send_returning(
        plan.returning.as_deref(),
        &returning_input(plan.returning.is_some(), &row, &new),
        context,
        sink,
    )?;
    Ok(true)
}

/// Deletes a row that an UPDATE affects, and queues its new version in `updates` for reinsertion.
/// Returns false if the statement has already changed the row, so that a row that FROM matches
/// several times is updated once.
fn remove_for_update(
    plan: &Update,
    row: Row,
    updates: &mut Vec<PendingUpdate>,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    let width = plan.table.columns.len();
    let old_location = changes.locate(&row[..width], context)?;
    if changes.is_changed(&old_location) {
        return Ok(false);
    }
    let mut new = apply_assignments(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let location = changes.locate(&new, context)?;
    changes.delete(old_location.clone(), context)?;
    context.memory.reserve_row(&row)?;
    context.memory.reserve_row(&new)?;
    let returned = returning_input(plan.returning.is_some(), &row, &new);
    updates.push(PendingUpdate { old_location, location, old: row, new, returned });
    Ok(true)
}

fn reinsert_all(
    plan: &Update,
    updates: &[PendingUpdate],
    done: &mut usize,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> Poll<SqlResult<()>> {
    while let Some(update) = updates.get(*done) {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        context.slice.charge_rows(1);
        reinsert(update, plan.table.columns.len(), changes, context)?;
        *done += 1;
    }
    Poll::Ready(Ok(()))
}

/// Sends the RETURNING row of each of the `updates` to `sink`, once all updated rows have been
/// reinserted. `done` counts the rows sent so far, so that the call can resume after `Pending`.
fn send_all_returning(
    plan: &Update,
    updates: &[PendingUpdate],
    done: &mut usize,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> Poll<SqlResult<()>> {
    if plan.returning.is_none() {
        return Poll::Ready(Ok(()));
    }
    while let Some(update) = updates.get(*done) {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        context.slice.charge_rows(1);
        send_returning(plan.returning.as_deref(), &update.returned, context, sink)?;
        *done += 1;
        context.slice.check_steps();
    }
    Poll::Ready(Ok(()))
}

/// Returns the row over which an UPDATE evaluates RETURNING: the updated table row `new`, followed
/// by the remaining columns of the input `row`, such as those of FROM. Returns an empty row unless
/// `needed` is set.
fn returning_input(needed: bool, row: &Row, new: &Row) -> Row {
    if !needed {
        return Row::new();
    }
    new.iter().chain(&row[new.len()..]).cloned().collect()
}

fn reinsert(
    update: &PendingUpdate,
    width: usize,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let PendingUpdate { old_location, location, old, new, .. } = update;
    let conflict = if location == old_location && !changes.has_written(location) {
        changes.unique_conflict(location, new, Some(&old[..width]), context)?
    } else {
        changes.conflict(location, new, context)?
    };
    if let Some(conflict) = conflict {
        return Err(changes.unique_violation(&conflict, new, context));
    }
    if location != old_location {
        changes.record_move(old_location.clone(), location.clone());
    }
    changes.put(location.clone(), new, context)
}

/// Records the deletion of a row in `changes` and sends its RETURNING row to `sink`. Returns
/// whether the row counts as deleted, which is false if the statement has already changed it.
fn delete_row(
    plan: &Delete,
    row: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let location = changes.locate(&row[..plan.table.columns.len()], context)?;
    if changes.is_changed(&location) {
        return Ok(false);
    }
    changes.delete(location, context)?;
    send_returning(plan.returning.as_deref(), &row, context, sink)?;
    Ok(true)
}

fn send_returning(
    returning: Option<&[Expr]>,
    row: &Row,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<()> {
    let Some(exprs) = returning else { return Ok(()) };
    sink.row(&eval_exprs(exprs.iter(), row, context)?)
}
