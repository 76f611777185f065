//! Execution of INSERT, UPDATE, DELETE and MERGE.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::{
    Arbiter, ConflictUpdate, Delete, Insert, Merge, OnConflict, Plan, Prepared, Update,
};
use basalt_types::schema::ColumnIndex;

use super::operator::{ExecNode, Row, eval_exprs, open};
use super::sink::RowSink;
use super::{CommandTag, ExecContext, next_batch, next_encoded_batch, packed_rows};
use crate::bulk_dml::{self, BulkDml, BulkKind};
use crate::merge_statement::MergeStep;
use crate::own_writes::OwnWrites;
use crate::prefetch::{self, Lookahead, announce_nextval};
use crate::row_query::{ReturningExec, RowQueryExec};
use crate::vectorized::RowCopies;
use crate::vectorized_plan::BatchOutput;
use crate::write_set::{Conflict, RowLocation, WriteSet};

/// An executing INSERT, UPDATE, DELETE or MERGE. It buffers its changes in a write set and does not
/// modify storage.
pub struct DmlExec<'p> {
    kind: DmlKind<'p>,
    source: ExecNode<'p>,
    /// The source rows of the current batch that have not been processed yet.
    pending: std::vec::IntoIter<Row>,
    /// The source rows that were read ahead, to batch their remote reads.
    lookahead: Option<Box<Lookahead>>,
    changes: WriteSet<'p>,
    /// The number of rows affected so far.
    count: u64,
    /// The conflict of the current row, while the subqueries of its `DO UPDATE` action run.
    conflict: Option<Box<PendingConflict<'p>>>,
    /// The `RETURNING` clause, if it has subqueries.
    returning: Option<Box<ReturningExec<'p>>>,
    /// The whole statement, if this is its main part, which may switch to the batch path.
    statement: Option<&'p Prepared>,
    /// The state of the batch path, once the statement has switched to it.
    bulk: Option<Box<BulkDml<'p>>>,
}

/// An `ON CONFLICT DO UPDATE` action that is waiting for its new values.
struct PendingConflict<'p> {
    plan: &'p Insert,
    update: &'p ConflictUpdate,
    location: RowLocation,
    /// The existing row, followed by the excluded one.
    both: Row,
    query: RowQueryExec<'p>,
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
    /// A MERGE, with the steps for the source rows that were read ahead.
    Merge(&'p Merge, VecDeque<SqlResult<MergeStep<'p>>>),
}

impl DmlExec<'_> {
    /// Frees up to `count` buffered rows. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        self.bulk.as_mut().is_some_and(|bulk| bulk.free(count)) || self.changes.free(count)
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
                let (keeps_keys, updates) = (plan.preserves_keys(), Vec::new());
                let changes = WriteSet::new(&plan.table, &plan.layout, &plan.checks);
                let kind = DmlKind::Update { plan, keeps_keys, updates, reinserted: 0, sent: 0 };
                (kind, &plan.source, changes)
            }
            Plan::Delete(plan) => {
                (DmlKind::Delete(plan), &plan.source, WriteSet::new(&plan.table, &plan.layout, &[]))
            }
            Plan::Merge(plan) => {
                let changes = WriteSet::new(&plan.table, &plan.layout, &plan.checks);
                (DmlKind::Merge(plan, VecDeque::new()), &plan.source, changes)
            }
            _ => return None,
        };
        let same = earlier.iter().position(|other| other.table().id == changes.table().id);
        let changes = match same {
            Some(at) => earlier.swap_remove(at).with_checks_of(changes),
            None => changes,
        };
        let pending = Vec::new().into_iter();
        let returning = plan.returning_query().map(|query| Box::new(ReturningExec::new(query)));
        let (source, lookahead, conflict) = (open(source), None, None);
        Some(DmlExec {
            kind,
            source,
            pending,
            lookahead,
            changes,
            count: 0,
            conflict,
            returning,
            statement: None,
            bulk: None,
        })
    }

    /// Marks this as the main part of `statement`.
    pub fn main_of(mut self, statement: &'p Prepared) -> DmlExec<'p> {
        if let (DmlKind::Insert(plan), true) = (&self.kind, statement.access.has_packed_rows) {
            let layout = packed_rows::layout(statement.declared_params.iter().copied());
            self.bulk = Some(Box::new(BulkDml::for_packed_rows(plan, layout, &mut self.changes)));
        }
        DmlExec { statement: Some(statement), ..self }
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
        if self.bulk.is_none() {
            ready!(self.consume_source(context, sink))?;
        }
        ready!(self.advance_bulk(context))?;
        let DmlExec { kind, changes, count, .. } = self;
        Poll::Ready(Ok(match kind {
            DmlKind::Insert(_) => CommandTag::Insert(*count),
            DmlKind::Delete(_) => CommandTag::Delete(*count),
            DmlKind::Merge(..) => CommandTag::Merge(*count),
            DmlKind::Update { plan, updates, reinserted, sent, .. } => {
                ready!(reinsert_all(plan, updates, reinserted, changes, context))?;
                ready!(send_all_returning(plan, updates, sent, context, sink))?;
                CommandTag::Update(*count)
            }
        }))
    }

    /// Reads the statement's input rows and records the insert, update or delete for each in the
    /// write set. RETURNING rows go to `sink`. Ready once the input is exhausted, or the statement has
    /// switched to the batch path.
    fn consume_source(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        loop {
            ready!(self.finish_row(context, sink))?;
            if self.pending.len() == 0 {
                match ready!(self.next_source_batch(context))? {
                    Some(batch) => self.pending = batch.into_iter(),
                    None => return Poll::Ready(Ok(())),
                }
                if self.switch_to_bulk(context) {
                    return Poll::Ready(Ok(()));
                }
            } else if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let DmlExec { kind, pending, changes, count, conflict, returning, .. } = self;
            let has_returning_query = returning.is_some();
            let sink = returning_sink(returning, sink);
            for row in pending.by_ref() {
                *count += u64::from(match kind {
                    DmlKind::Insert(plan) => {
                        let row =
                            if *count == 0 { changes.place_nearby(row, context)? } else { row };
                        insert_row(plan, row, changes, conflict, context, sink)?
                    }
                    DmlKind::Update { plan, keeps_keys: true, .. } => {
                        update_in_place(plan, row, changes, context, sink)?
                    }
                    DmlKind::Update { plan, .. } if context.own_writes.is_some() => {
                        update_immediately(plan, row, changes, context, sink)?
                    }
                    DmlKind::Update { plan, updates, .. } => {
                        remove_for_update(plan, row, updates, changes, context)?
                    }
                    DmlKind::Delete(plan) => delete_row(plan, row, changes, context, sink)?,
                    DmlKind::Merge(plan, steps) => {
                        let choose = || MergeStep::choose(plan, &row, context);
                        let step = steps.pop_front().unwrap_or_else(choose)?;
                        step.apply(plan, &row, changes, context)?
                    }
                });
                context.slice.charge_write();
                let is_unfinished = has_returning_query || conflict.is_some();
                if context.slice.check_steps() || context.slice.is_exhausted() || is_unfinished {
                    break;
                }
            }
        }
    }

    /// Hands the statement to the batch path if that is possible and worthwhile.
    fn switch_to_bulk(&mut self, context: &ExecContext<'_>) -> bool {
        let kind = match self.kind {
            DmlKind::Insert(_) => BulkKind::Insert,
            DmlKind::Update { plan, keeps_keys: true, .. } => BulkKind::Update(plan),
            DmlKind::Delete(_) => BulkKind::Delete,
            DmlKind::Update { .. } | DmlKind::Merge(..) => return false,
        };
        if self.count + (self.pending.len() as u64) < bulk_dml::threshold(context.slice)
            || !self.statement.take().is_some_and(Prepared::allows_bulk_writes)
        {
            return false;
        }
        basalt_runtime::sometimes!("statement: writes in bulk");
        let (scan, batch) = (self.source.as_scan(), self.pending.by_ref().collect());
        self.bulk = Some(Box::new(BulkDml::new(kind, scan, batch, &mut self.changes)));
        true
    }

    /// Runs the rest of the statement if it is on the batch path.
    fn advance_bulk(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(bulk) = &mut self.bulk {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if bulk.needs_batch() {
                let batch = match bulk.next_packed_batch(context) {
                    Some(packed) => Ok(packed.map(BatchOutput::Batch)),
                    None => ready!(self.next_bulk_batch(context)),
                };
                self.bulk.as_mut().expect("the statement is on the batch path").add_batch(batch);
            }
            let bulk = self.bulk.as_mut().expect("the statement is on the batch path");
            if let Poll::Ready(count) = bulk.step(&mut self.changes, context)? {
                (self.count, self.bulk) = (count, None);
            }
        }
        Poll::Ready(Ok(()))
    }

    fn next_bulk_batch(
        &mut self,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<BatchOutput<RowCopies>>>> {
        match self.lookahead {
            Some(_) => self.next_source_batch(context).map_ok(|rows| rows.map(BatchOutput::Rows)),
            None => next_encoded_batch(&mut self.source, context),
        }
    }

    /// Runs the subqueries of the current row's `ON CONFLICT` and `RETURNING` clauses, if it has any,
    /// and completes those clauses.
    fn finish_row(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let DmlExec { changes, count, conflict, returning, .. } = self;
        let values = match conflict {
            Some(conflict) => ready!(conflict.query.poll_row(&seeing(changes, context)))?,
            None => None,
        };
        if let (Some(conflict), Some(values)) = (conflict.take(), values) {
            let PendingConflict { plan, update, location, mut both, .. } = *conflict;
            both.extend(values);
            if let Some(new) = update_conflicting(update, location, &both, changes, context)? {
                *count += 1;
                let sink = returning_sink(returning, sink);
                send_returning(plan.returning.as_deref(), &new, context, sink)?;
            }
        }
        match returning {
            Some(returning) => returning.flush(&seeing(changes, context), sink),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Returns the next batch of source rows, or `None` at the end. If the rows are remote, reads
    /// ahead and announces the reads and sequence values that the source rows will need.
    fn next_source_batch(
        &mut self,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let DmlExec { kind, source, lookahead, changes, bulk, .. } = self;
        if !Lookahead::applies(context) {
            return next_batch(source, &seeing(changes, context));
        }
        let next = lookahead.get_or_insert_default().next(source, context, |batch| match kind {
            DmlKind::Insert(_) if bulk.is_some() => {}
            DmlKind::Insert(plan) => {
                batch.iter().for_each(|row| changes.announce_insert(row, arbiter(plan), context));
            }
            DmlKind::Update { plan, .. } => {
                let values = plan.assignments.iter().map(|(_, value)| value);
                announce_nextval(values, batch.len(), context);
            }
            DmlKind::Merge(plan, steps) => {
                steps.extend(MergeStep::choose_ahead(plan, batch, changes, context));
            }
            DmlKind::Delete(_) => {}
        });
        // Without ON CONFLICT, the first conflict ends the statement.
        if let (Poll::Ready(Ok(Some(batch))), DmlKind::Insert(plan)) = (&next, kind)
            && !matches!(plan.on_conflict, OnConflict::Error)
        {
            changes.announce_conflicts(batch, arbiter(plan), context);
        }
        next
    }
}

/// Returns `context` with the running statement's `changes` visible to volatile functions.
fn seeing<'a>(changes: &'a WriteSet<'a>, context: &ExecContext<'a>) -> ExecContext<'a> {
    let own_writes = context.own_writes.map(|own| OwnWrites { current: Some(changes), ..own });
    ExecContext { own_writes, ..*context }
}

/// Returns the sink for the values of the RETURNING expressions: the clause's query if there is one,
/// and otherwise the statement's `sink`.
fn returning_sink<'a>(
    returning: &'a mut Option<Box<ReturningExec<'_>>>,
    sink: &'a mut dyn RowSink,
) -> &'a mut dyn RowSink {
    match returning {
        Some(returning) => &mut **returning,
        None => sink,
    }
}

/// Inserts `row` into the write set `changes`, or applies the ON CONFLICT action, and sends the
/// RETURNING row to `sink`. Returns whether a row was inserted or updated, and so counts as
/// affected. An action with subqueries is only started, and stored in `pending`.
fn insert_row<'p>(
    plan: &'p Insert,
    row: Row,
    changes: &mut WriteSet<'_>,
    pending: &mut Option<Box<PendingConflict<'p>>>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let Some(row) = insert_or_resolve(plan, row, changes, pending, context)? else {
        return Ok(false);
    };
    send_returning(plan.returning.as_deref(), &row, context, sink)?;
    Ok(true)
}

/// Inserts a row, or applies the ON CONFLICT action. Returns the resulting row, or `None` if
/// nothing was written.
fn insert_or_resolve<'p>(
    plan: &'p Insert,
    mut row: Row,
    changes: &mut WriteSet<'_>,
    pending: &mut Option<Box<PendingConflict<'p>>>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Row>> {
    changes.complete_row(&mut row, context)?;
    let location = changes.locate(&row)?;
    let Some(conflict) = conflict(plan, &location, &row, changes, context)? else {
        changes.put(location, None, &row, context)?;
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
            let Conflict { location, row: mut both, .. } = conflict;
            both.extend(row);
            let Some(query) = &update.query else {
                return update_conflicting(update, location, &both, changes, context);
            };
            let query = RowQueryExec::new(query, &both, context)?;
            *pending = Some(Box::new(PendingConflict { plan, update, location, both, query }));
            Ok(None)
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
    if let Some(arbiter) = arbiter(plan)
        && let Some(found) = changes.conflict_in(arbiter, location, row, context)?
    {
        return Ok(Some(found));
    }
    changes.conflict(location, row, context)
}

/// Returns the unique key that the ON CONFLICT clause names, if any.
fn arbiter(plan: &Insert) -> Option<Arbiter> {
    match &plan.on_conflict {
        OnConflict::Error => None,
        OnConflict::Nothing(arbiter) => *arbiter,
        OnConflict::Update(update) => Some(update.arbiter),
    }
}

/// Applies a `DO UPDATE` action to the row at `location`. `both` is the row over which the action's
/// expressions are evaluated. Returns the new row, or `None` if the condition does not hold.
fn update_conflicting(
    update: &ConflictUpdate,
    location: RowLocation,
    both: &Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Row>> {
    let width = changes.table().columns.len();
    if let Some(condition) = &update.condition
        && !condition.eval_condition(both, &context.eval)?
    {
        return Ok(None);
    }
    let mut new = apply_assignments(both, width, &update.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let new_location = changes.locate(&new)?;
    let moved = new_location != location;
    if moved {
        changes.delete(location.clone(), &both[..width], context)?;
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
    changes.put(new_location, (!moved).then_some(&both[..width]), &new, context)?;
    Ok(Some(new))
}

/// Returns the new version of a table row after an UPDATE's SET `assignments`. `row` is the input
/// that they are evaluated over, whose first `width` columns are the old table row.
pub(crate) fn apply_assignments(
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
    let location = changes.locate(&row[..width])?;
    if changes.is_changed(&location) {
        return Ok(false);
    }
    let mut new = apply_assignments(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    changes.put(location, Some(&row[..width]), &new, context)?;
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
    let old_location = changes.locate(&row[..width])?;
    if changes.is_changed(&old_location) {
        return Ok(false);
    }
    let mut new = apply_assignments(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let location = changes.locate(&new)?;
    changes.delete(old_location.clone(), &row[..width], context)?;
    context.memory.reserve_row(&row)?;
    context.memory.reserve_row(&new)?;
    let returned = returning_input(plan.returning.is_some(), &row, &new);
    let update = PendingUpdate { old_location, location, old: row, new, returned };
    prefetch::announce(context, |context| update_conflict(&update, width, changes, context));
    updates.push(update);
    Ok(true)
}

/// Applies an UPDATE that may change a primary or unique key to one row, and sends its RETURNING
/// row to `sink`. The new version is written at once, so that a volatile function sees it. Returns
/// false if the statement has already changed the row.
fn update_immediately(
    plan: &Update,
    row: Row,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let mut updates = Vec::new();
    remove_for_update(plan, row, &mut updates, changes, context)?;
    let Some(update) = updates.pop() else { return Ok(false) };
    reinsert(&update, plan.table.columns.len(), changes, context)?;
    send_returning(plan.returning.as_deref(), &update.returned, context, sink)?;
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

/// Returns the row, if any, that conflicts with the new version of an updated row. `width` is the
/// number of columns in the table.
fn update_conflict(
    update: &PendingUpdate,
    width: usize,
    changes: &WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Conflict>> {
    let PendingUpdate { old_location, location, old, new, .. } = update;
    if location == old_location && !changes.has_written(location) {
        changes.unique_conflict(location, new, Some(&old[..width]), context)
    } else {
        changes.conflict(location, new, context)
    }
}

fn reinsert(
    update: &PendingUpdate,
    width: usize,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let PendingUpdate { old_location, location, new, .. } = update;
    if let Some(conflict) = update_conflict(update, width, changes, context)? {
        return Err(changes.unique_violation(&conflict, new, context));
    }
    if location != old_location {
        changes.record_move(old_location.clone(), location.clone());
    }
    changes.put(location.clone(), None, new, context)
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
    let old = &row[..plan.table.columns.len()];
    let location = changes.locate(old)?;
    if changes.is_changed(&location) {
        return Ok(false);
    }
    changes.delete(location, old, context)?;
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
