//! Execution of the [steps](Step) in which the [write pipeline](crate::write) of a procedural
//! statement accesses tables.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::Prepared;
use basalt_plan::carried::CarriedPlan;
use basalt_plan::procedural::{ChangedTable, ConflictTarget, RowChange, Step};
use basalt_types::Datum;
use bytes::Bytes;

use super::exclusion::ExclusionExec;
use crate::remote::prefetch;
use crate::write::StatementWrites;
use crate::write::final_stages::KeyTaskExec;
use crate::write::row_rules::{ROUTING_ROWS, RowLocation, RowRules};
use crate::write::write_set::{Change, KeyCheck};
use crate::{ExecContext, RowSink};

/// An executing step.
pub enum StepExec<'p> {
    Write(WriteExec<'p>),
    Upsert(UpsertExec<'p>),
    ForeignKey(KeyTaskExec<'p>),
    Exclude(ExclusionExec<'p>),
}

/// An executing [`Step::Write`].
pub struct WriteExec<'p> {
    rules: RowRules<'p>,
    changes: &'p [RowChange],
    /// The number of leading changes whose old rows are compared with the stored ones.
    compared: usize,
    read_after: Option<u64>,
    is_split: bool,
    /// The number of changes whose old rows have been announced, and that have been written.
    announced: usize,
    written: usize,
}

/// An executing [`Step::Upsert`].
pub struct UpsertExec<'p> {
    rules: RowRules<'p>,
    rows: &'p [Vec<Datum>],
    target: ConflictTarget,
    is_ahead: bool,
    /// The number of rows whose outcome has been sent.
    done: usize,
}

impl<'p> StepExec<'p> {
    pub fn new(step: &'p Step, prepared: &'p Prepared) -> SqlResult<StepExec<'p>> {
        let rules_of =
            |changed: &'p ChangedTable| RowRules::new(&changed.table, &changed.layout, &[]);
        Ok(match step {
            Step::Write { table, changes, read_after, is_split } => {
                let compared =
                    if read_after.is_some() { usize::MAX } else { ROUTING_ROWS as usize };
                let (rules, compared) = (rules_of(table), compared.min(changes.len()));
                StepExec::Write(WriteExec {
                    rules,
                    changes,
                    compared,
                    read_after: *read_after,
                    is_split: *is_split,
                    announced: 0,
                    written: 0,
                })
            }
            Step::Upsert { table, rows, target, is_ahead } => StepExec::Upsert(UpsertExec {
                rules: rules_of(table),
                rows,
                target: *target,
                is_ahead: *is_ahead,
                done: 0,
            }),
            Step::ForeignKey(task) => {
                let missing = || SqlError::internal("there are no foreign keys to enforce");
                let plan = prepared.foreign_keys.as_ref().ok_or_else(missing)?;
                StepExec::ForeignKey(KeyTaskExec::new(plan, task.clone()))
            }
            Step::Exclude { constraint, action, rows } => {
                StepExec::Exclude(ExclusionExec::new(constraint, *action, rows))
            }
        })
    }

    /// Runs until the step has sent all its rows to `sink`, or the slice runs out.
    pub fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        match self {
            StepExec::Write(write) => {
                ready!(write.advance(writes, context))?;
                writes.check_unique_keys(context)
            }
            StepExec::Upsert(upsert) => upsert.advance(writes, context, sink),
            StepExec::ForeignKey(task) => task.advance(writes, context, sink),
            StepExec::Exclude(exclusion) => exclusion.advance(context, sink),
        }
    }
}

impl<'p> UpsertExec<'p> {
    fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let set = writes.sets.of(self.rules);
        if self.done == 0 {
            let probe = |context: &ExecContext<'_>| {
                self.rows.iter().for_each(|row| drop(set.conflict(None, row, context)));
            };
            prefetch::announce(context, |context| {
                probe(context);
                Ok(())
            });
            if self.rules.table.has_global_indexes() {
                prefetch::announce_indexed_rows(context, probe);
            }
        }
        while let Some(row) = self.rows.get(self.done) {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            context.slice.charge_rows(1);
            context.slice.charge_write();
            if self.is_ahead && set.violates_other_key(row, self.target, context)? {
                break;
            }
            sink.row(
                &set.insert_unless_conflict(row, self.target, None, context)?.unwrap_or_default(),
            )?;
            self.done += 1;
        }
        Poll::Ready(Ok(()))
    }
}

impl<'p> WriteExec<'p> {
    fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        let carried = writes.prepared.access.carried.as_deref();
        let (rules, read_after) = (self.rules, self.read_after);
        let is_current = |old: &[Datum], context: &ExecContext<'_>| {
            is_unchanged(rules, (&rules.locate(old)?, old), read_after, carried, context)
        };
        let set = writes.sets.of(rules);
        while let Some(RowChange { old, new }) = self.changes.get(self.written) {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            context.slice.charge_rows(2);
            if self.announced < self.compared && context.reader.is_remote() {
                if let Some(old) = &self.changes[self.announced].old {
                    prefetch::announce(context, |context| is_current(old, context));
                }
                self.announced += 1;
                continue;
            }
            let change = Change::new(old.as_deref(), new.as_deref());
            if let Some(old) = change.old.filter(|_| self.written < self.compared)
                && !is_current(old, context)?
            {
                return Poll::Ready(Err(already_modified(change)));
            }
            set.apply(change, KeyCheck::Batched, context)?;
            self.written += 1;
        }
        if self.is_split {
            set.mark_unordered();
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns whether the `old` row at `location` is current. It is locked, so only the statement's
/// own user code can have changed it, after the statement numbered `read_after`.
pub(crate) fn is_unchanged(
    rules: RowRules<'_>,
    (location, old): (&RowLocation, &[Datum]),
    read_after: Option<u64>,
    carried: Option<&CarriedPlan>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    let Some(command_id) = read_after else {
        // No user code has written to the table. The read only tells the reader the row's bucket.
        let found =
            context.reader.get_with(rules.table, location.0, &location.1, &|_| Bytes::new());
        return Ok(found?.is_some());
    };
    if context.reader.is_written_after(rules.table, location.0, &location.1, command_id)? {
        return Ok(false);
    }
    // The values reveal a write that was spilled. A row that was read through a partitioned table
    // lacks the values of dropped indexes, and carried values may be abbreviated.
    let is_carried = |at: usize| carried.is_some_and(|carried| carried.columns.contains(&at));
    let encode = |row: &[Datum]| {
        let kept = row.iter().zip(&rules.table.columns).enumerate().map(|(at, (value, column))| {
            let is_ignored = column.hidden && column.nullable || is_carried(at);
            if is_ignored { Datum::Null } else { value.clone() }
        });
        let mut bytes = Vec::new();
        rules.layout.encode(&kept.collect::<Vec<_>>(), &mut bytes).map(|()| bytes)
    };
    let stored = rules.stored_row(location, context)?;
    Ok(stored.as_deref().map(encode).transpose()? == Some(encode(old)?))
}

/// Returns the error (27000) for a `change` whose old row is not current.
pub(crate) fn already_modified(change: Change<'_>) -> SqlError {
    let verb = if change.new.is_some() { "updated" } else { "deleted" };
    let message = format!(
        "tuple to be {verb} was already modified by an operation triggered by the current command"
    );
    SqlError::new(SqlState::TriggeredDataChangeViolation, message).with_hint(
        "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other \
         rows.",
    )
}
