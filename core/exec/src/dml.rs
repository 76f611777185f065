//! Execution of INSERT, UPDATE, DELETE and MERGE.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::{ConflictUpdate, Delete, Insert, Merge, OnConflict, Plan, Update};
use basalt_types::schema::ColumnIndex;

use super::merge::merge_row;
use super::operator::{Opened, Row, evaluated, open};
use super::sink::RowSink;
use super::{CommandTag, ExecContext, next_batch};
use crate::write_set::{Changes, Conflict, Place};

/// An executing INSERT, UPDATE, DELETE or MERGE. It buffers its changes in a write set and does not
/// modify storage.
pub struct Change<'p> {
    kind: Kind<'p>,
    source: Opened<'p>,
    /// The source rows of the current batch that have not been processed yet.
    rest: std::vec::IntoIter<Row>,
    changes: Changes<'p>,
    /// The number of rows affected so far.
    count: u64,
}

enum Kind<'p> {
    Insert(&'p Insert),
    /// An UPDATE. If it can change a unique key, `updates` holds the removed rows, of which the
    /// first `reinserted` have been written back and the first `sent` have produced their RETURNING
    /// rows. Otherwise `updates` is empty.
    Update {
        plan: &'p Update,
        keeps_keys: bool,
        renewals: Vec<Renewal>,
        put_back: usize,
        sent: usize,
    },
    Delete(&'p Delete),
    Merge(&'p Merge),
}

impl Change<'_> {
    /// Frees up to `count` buffered rows. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        self.changes.free(count)
    }
}

impl<'p> Change<'p> {
    /// Starts a DML plan, or returns `None` for any other plan. `earlier` holds the write sets of
    /// the statement's completed data-modifying CTEs or main query. The one for the same table, if
    /// any, is taken over and extended.
    pub fn new(plan: &'p Plan, earlier: &mut Vec<Changes<'p>>) -> Option<Change<'p>> {
        let (kind, source, changes) = match plan {
            Plan::Insert(plan) => {
                let changes = Changes::new(&plan.table, &plan.layout, &plan.checks);
                (Kind::Insert(plan), &plan.source, changes)
            }
            Plan::Update(plan) => {
                let (keeps_keys, renewals) = (keeps_keys(plan), Vec::new());
                let changes = Changes::new(&plan.table, &plan.layout, &plan.checks);
                let kind = Kind::Update { plan, keeps_keys, renewals, put_back: 0, sent: 0 };
                (kind, &plan.source, changes)
            }
            Plan::Delete(plan) => {
                (Kind::Delete(plan), &plan.source, Changes::new(&plan.table, &plan.layout, &[]))
            }
            Plan::Merge(plan) => {
                let changes = Changes::new(&plan.table, &plan.layout, &plan.checks);
                (Kind::Merge(plan), &plan.source, changes)
            }
            _ => return None,
        };
        let same = earlier.iter().position(|other| other.table().id == changes.table().id);
        let changes = match same {
            Some(at) => earlier.swap_remove(at).checked_as(changes),
            None => changes,
        };
        let rest = Vec::new().into_iter();
        Some(Change { kind, source: open(source), rest, changes, count: 0 })
    }

    pub fn into_changes(self) -> Changes<'p> {
        self.changes
    }

    /// Runs until all rows are changed and returns the command tag, or `Pending` if the slice runs
    /// out first. RETURNING rows go to `sink`.
    pub fn advance(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<CommandTag>> {
        ready!(self.take_rows(context, sink))?;
        let Change { kind, changes, count, .. } = self;
        Poll::Ready(Ok(match kind {
            Kind::Insert(_) => CommandTag::Insert(*count),
            Kind::Delete(_) => CommandTag::Delete(*count),
            Kind::Merge(_) => CommandTag::Merge(*count),
            Kind::Update { plan, renewals, put_back, sent, .. } => {
                ready!(put_all_back(plan, renewals, put_back, changes, context))?;
                ready!(send_all(plan, renewals, sent, context, sink))?;
                CommandTag::Update(*count)
            }
        }))
    }

    /// Consumes the source and applies the per-row part of the statement.
    fn take_rows(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let Change { kind, source, rest, changes, count, .. } = self;
        loop {
            if rest.len() == 0 {
                match ready!(next_batch(source, context))? {
                    Some(batch) => *rest = batch.into_iter(),
                    None => return Poll::Ready(Ok(())),
                }
            } else if context.slice.is_spent() {
                return Poll::Pending;
            }
            for row in rest.by_ref() {
                *count += u64::from(match kind {
                    Kind::Insert(plan) => insert_row(plan, row, changes, context, sink)?,
                    Kind::Update { plan, keeps_keys: true, .. } => {
                        renew(plan, row, changes, context, sink)?
                    }
                    Kind::Update { plan, renewals, .. } => {
                        take_out(plan, row, renewals, changes, context)?
                    }
                    Kind::Delete(plan) => delete_row(plan, row, changes, context, sink)?,
                    Kind::Merge(plan) => merge_row(plan, &row, changes, context)?,
                });
                context.slice.change_one();
                if context.slice.charge() || context.slice.is_spent() {
                    break;
                }
            }
        }
    }
}

/// Inserts a row and emits its RETURNING row. Returns whether a row was inserted, or updated by ON
/// CONFLICT.
fn insert_row(
    plan: &Insert,
    row: Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let Some(row) = put_new(plan, row, changes, context)? else { return Ok(false) };
    send(plan.returning.as_deref(), &row, context, sink)?;
    Ok(true)
}

/// Inserts a row, or applies the ON CONFLICT action. Returns the resulting row, or `None` if
/// nothing was written.
fn put_new(
    plan: &Insert,
    mut row: Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Row>> {
    changes.complete_row(&mut row, context)?;
    let place = changes.place(&row, context)?;
    let Some(conflict) = conflict(plan, &place, &row, changes, context)? else {
        changes.put(place, &row, context)?;
        return Ok(Some(row));
    };
    match &plan.on_conflict {
        OnConflict::Nothing(arbiter) if arbiter.is_none_or(|a| a == conflict.arbiter) => Ok(None),
        OnConflict::Update(update) if update.arbiter == conflict.arbiter => {
            if conflict.is_ours {
                return Err(SqlError::new(
                    SqlState::CardinalityViolation,
                    "ON CONFLICT DO UPDATE command cannot affect row a second time",
                )
                .with_hint(
                    "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
                ));
            }
            update_conflicting(update, conflict.place, conflict.row, row, changes, context)
        }
        _ => Err(changes.violation(&conflict, &row, context)),
    }
}

/// Returns the row that conflicts with a new row. The ON CONFLICT arbiter is checked before the
/// other unique keys.
fn conflict(
    plan: &Insert,
    place: &Place,
    row: &Row,
    changes: &Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<Conflict>> {
    let arbiter = match &plan.on_conflict {
        OnConflict::Error | OnConflict::Nothing(None) => None,
        OnConflict::Nothing(Some(arbiter)) => Some(*arbiter),
        OnConflict::Update(update) => Some(update.arbiter),
    };
    if let Some(arbiter) = arbiter
        && let Some(found) = changes.conflict_in(arbiter, place, row, context)?
    {
        return Ok(Some(found));
    }
    changes.conflict(place, row, context)
}

fn update_conflicting(
    update: &ConflictUpdate,
    place: Place,
    old: Row,
    excluded: Row,
    changes: &mut Changes<'_>,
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
    let mut new = assigned(&both, width, &update.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let new_place = changes.place(&new, context)?;
    let moved = new_place != place;
    if moved {
        changes.delete(place.clone(), context)?;
        changes.note_move(place, new_place.clone());
    }
    let conflict = if moved {
        changes.conflict(&new_place, &new, context)?
    } else {
        changes.unique_conflict(&new_place, &new, Some(&both[..width]), context)?
    };
    if let Some(conflict) = conflict {
        return Err(changes.violation(&conflict, &new, context));
    }
    changes.put(new_place, &new, context)?;
    Ok(Some(new))
}

/// Returns the first `width` columns of `row` with the SET assignments applied.
fn assigned(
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
struct Renewal {
    old_place: Place,
    place: Place,
    old: Row,
    new: Row,
    /// The input row for RETURNING, or an empty row if there is no such clause.
    returned: Row,
}

/// Returns whether an UPDATE cannot change any primary or unique key column, so that rows neither
/// move nor conflict.
fn keeps_keys(plan: &Update) -> bool {
    let table = &plan.table;
    let unique = table.indexes.iter().filter(|index| index.unique);
    let mut keys = unique.flat_map(|index| index.columns.iter().map(|indexed| indexed.column));
    let is_assigned = |key: ColumnIndex| {
        table.columns[usize::from(key)].generated.is_some()
            || plan.assignments.iter().any(|(column, _)| *column == key)
    };
    !table.primary_key.iter().any(|key| is_assigned(*key)) && !keys.any(is_assigned)
}

/// Updates a row in place, for an UPDATE that preserves all keys. Returns false if the statement
/// has already changed the row.
fn renew(
    plan: &Update,
    row: Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let width = plan.table.columns.len();
    let place = changes.place(&row[..width], context)?;
    if changes.has(&place) {
        return Ok(false);
    }
    let mut new = assigned(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    changes.put(place, &new, context)?;
    send(plan.returning.as_deref(), &renewed(plan.returning.is_some(), &row, &new), context, sink)?;
    Ok(true)
}

/// Removes a row and queues its new version for reinsertion. Returns false if the statement has
/// already changed the row, so that a row that FROM matches several times is updated once.
fn take_out(
    plan: &Update,
    row: Row,
    renewals: &mut Vec<Renewal>,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    let width = plan.table.columns.len();
    let old_place = changes.place(&row[..width], context)?;
    if changes.has(&old_place) {
        return Ok(false);
    }
    let mut new = assigned(&row, width, &plan.assignments, context)?;
    changes.complete_row(&mut new, context)?;
    let place = changes.place(&new, context)?;
    changes.delete(old_place.clone(), context)?;
    context.memory.take_row(&row)?;
    context.memory.take_row(&new)?;
    let returned = renewed(plan.returning.is_some(), &row, &new);
    renewals.push(Renewal { old_place, place, old: row, new, returned });
    Ok(true)
}

fn put_all_back(
    plan: &Update,
    renewals: &[Renewal],
    done: &mut usize,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> Poll<SqlResult<()>> {
    while let Some(renewal) = renewals.get(*done) {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        context.slice.look_at(1);
        put_back(renewal, plan.table.columns.len(), changes, context)?;
        *done += 1;
    }
    Poll::Ready(Ok(()))
}

/// Emits the RETURNING rows after all updated rows have been reinserted. `done` counts the rows
/// emitted so far.
fn send_all(
    plan: &Update,
    renewals: &[Renewal],
    done: &mut usize,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> Poll<SqlResult<()>> {
    if plan.returning.is_none() {
        return Poll::Ready(Ok(()));
    }
    while let Some(renewal) = renewals.get(*done) {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        context.slice.look_at(1);
        send(plan.returning.as_deref(), &renewal.returned, context, sink)?;
        *done += 1;
        context.slice.charge();
    }
    Poll::Ready(Ok(()))
}

/// Returns the source row with the table's columns replaced by `new`, or an empty row if RETURNING
/// does not need it.
fn renewed(needed: bool, row: &Row, new: &Row) -> Row {
    if !needed {
        return Row::new();
    }
    new.iter().chain(&row[new.len()..]).cloned().collect()
}

fn put_back(
    renewal: &Renewal,
    width: usize,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let Renewal { old_place, place, old, new, .. } = renewal;
    let conflict = if place == old_place && !changes.puts(place) {
        changes.unique_conflict(place, new, Some(&old[..width]), context)?
    } else {
        changes.conflict(place, new, context)?
    };
    if let Some(conflict) = conflict {
        return Err(changes.violation(&conflict, new, context));
    }
    if place != old_place {
        changes.note_move(old_place.clone(), place.clone());
    }
    changes.put(place.clone(), new, context)
}

/// Deletes a row and emits its RETURNING row. Returns false if the statement has already changed
/// the row.
fn delete_row(
    plan: &Delete,
    row: Row,
    changes: &mut Changes<'_>,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<bool> {
    let place = changes.place(&row[..plan.table.columns.len()], context)?;
    if changes.has(&place) {
        return Ok(false);
    }
    changes.delete(place, context)?;
    send(plan.returning.as_deref(), &row, context, sink)?;
    Ok(true)
}

fn send(
    returning: Option<&[Expr]>,
    row: &Row,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> SqlResult<()> {
    let Some(exprs) = returning else { return Ok(()) };
    sink.row(&evaluated(exprs.iter(), row, context)?)
}
