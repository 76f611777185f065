//! Execution of the [steps](Step) through which a hosted statement changes rows.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::Prepared;
use basalt_plan::hosted::{ConflictAction, RowChange, Step};
use basalt_types::{Datum, RowLayout};

use super::{ExecContext, RowSink, prefetch};
use crate::dml_finalize::DmlFinisher;
use crate::exclusion::ExclusionExec;
use crate::foreign_key::{ConstraintModes, FkEnforcer};
use crate::write_set::{Conflict, RowLocation, WriteSet};

/// An executing step.
pub enum StepExec<'p> {
    Write(Box<WriteExec<'p>>),
    Enforce(Box<FkEnforcer<'p>>),
    Exclude(Box<ExclusionExec<'p>>),
}

/// An executing [`Step::Write`]. It passes over the changes three times: to announce their reads,
/// to remove the old rows, and to add the new ones. The order of the rows thus causes no conflicts.
pub struct WriteExec<'p> {
    layout: &'p RowLayout,
    changes: &'p [RowChange],
    on_conflict: ConflictAction,
    writes: WriteSet<'p>,
    /// The number of changes handled so far, over all passes.
    done: usize,
}

impl<'p> StepExec<'p> {
    pub fn new(
        step: &'p Step,
        prepared: &'p Prepared,
        modes: ConstraintModes,
    ) -> SqlResult<StepExec<'p>> {
        Ok(match step {
            Step::Exclude { constraint, action, rows } => {
                StepExec::Exclude(Box::new(ExclusionExec::new(constraint, *action, rows)))
            }
            Step::Write { table, layout, changes, on_conflict } => {
                let writes = WriteSet::new(table, layout, &[]);
                StepExec::Write(Box::new(WriteExec {
                    layout,
                    changes,
                    on_conflict: *on_conflict,
                    writes,
                    done: 0,
                }))
            }
            Step::Enforce { changes, action_of } => {
                let plan = prepared.foreign_keys.as_ref();
                let plan =
                    plan.ok_or_else(|| SqlError::internal("there are no foreign keys to enforce"))?;
                let enforcer = FkEnforcer::for_written(plan, changes, *action_of, modes);
                StepExec::Enforce(Box::new(enforcer))
            }
        })
    }

    /// Runs until the step has sent all its rows to `sink`, or the slice runs out. The returned row
    /// count is always 0.
    pub fn advance(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<u64>> {
        match self {
            StepExec::Exclude(exclusion) => ready!(exclusion.advance(context, sink))?,
            StepExec::Write(write) => ready!(write.advance(context, sink))?,
            StepExec::Enforce(enforcer) => {
                let advanced = enforcer.advance(context)?;
                enforcer.take_reported().iter().try_for_each(|row| sink.row(row))?;
                ready!(advanced);
            }
        }
        Poll::Ready(Ok(0))
    }

    /// Returns the final phase of a finished step, if it has writes or constraint locks.
    pub fn into_finisher(self) -> Option<DmlFinisher<'p>> {
        match self {
            StepExec::Exclude(_) => None,
            StepExec::Write(write) => {
                Some(DmlFinisher::new(None, vec![write.writes], ConstraintModes::default()))
            }
            StepExec::Enforce(enforcer) => Some(DmlFinisher::of_enforcer(*enforcer)),
        }
    }
}

impl WriteExec<'_> {
    fn advance(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let changes = self.changes;
        while self.done < 3 * changes.len() {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let RowChange { old, new, .. } = &changes[self.done % changes.len()];
            match (self.done / changes.len(), old.as_deref(), new.as_deref()) {
                (0, old, new) => self.announce(old, new, context),
                (1, Some(old), new) => self.remove(old, new.is_some(), context)?,
                (2, old, Some(new)) => self.add(old, new, context, sink)?,
                _ => {}
            }
            context.slice.charge_rows(2);
            self.done += 1;
        }
        Poll::Ready(Ok(()))
    }

    fn announce(&self, old: Option<&[Datum]>, new: Option<&[Datum]>, context: &ExecContext<'_>) {
        prefetch::announce(context, |context| {
            if let Some(old) = old {
                self.writes.stored_row(&self.writes.locate(old)?, context)?;
            }
            new.map(|new| self.conflict(old, new, context)).transpose()
        });
    }

    /// Removes `old`. Its row is locked, so only the statement's own user code can have changed it.
    fn remove(
        &mut self,
        old: &[Datum],
        is_update: bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let location = self.writes.locate(old)?;
        // A row that was read through a partitioned table lacks the values of dropped indexes.
        let columns = &self.writes.table().columns;
        let encode = |row: &[Datum]| {
            let kept = row.iter().zip(columns).map(|(value, of)| {
                if of.hidden && of.nullable { Datum::Null } else { value.clone() }
            });
            let mut bytes = Vec::new();
            self.layout.encode(&kept.collect::<Vec<_>>(), &mut bytes).map(|()| bytes)
        };
        let stored = self.writes.stored_row(&location, context)?;
        if stored.as_deref().map(encode).transpose()? != Some(encode(old)?) {
            let verb = if is_update { "updated" } else { "deleted" };
            let message = format!(
                "tuple to be {verb} was already modified by an operation triggered by the current command"
            );
            return Err(SqlError::new(SqlState::TriggeredDataChangeViolation, message).with_hint(
                "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.",
            ));
        }
        self.writes.delete(location, old, context)
    }

    /// Returns the location of `new`, and the row that it conflicts with.
    fn conflict(
        &self,
        old: Option<&[Datum]>,
        new: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<(RowLocation, Option<Conflict>)> {
        let location = self.writes.locate(new)?;
        let mut conflict = match self.on_conflict {
            ConflictAction::Report(Some(arbiter)) => {
                self.writes.conflict_in(arbiter, &location, new, context)?
            }
            _ => None,
        };
        let before = old.map(|old| self.writes.locate(old)).transpose()?;
        if before.as_ref() == Some(&location) && !self.writes.has_written(&location) {
            conflict = self.writes.unique_conflict(&location, new, old, context)?;
        } else if conflict.is_none() {
            conflict = self.writes.conflict(&location, new, context)?;
        }
        Ok((location, conflict))
    }

    fn add(
        &mut self,
        old: Option<&[Datum]>,
        new: &[Datum],
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        match (self.conflict(old, new, context)?, self.on_conflict) {
            ((location, None), _) => self.writes.put(location, None, new, context),
            ((_, Some(found)), ConflictAction::Report(arbiter))
                if arbiter.is_none_or(|key| key == found.arbiter) =>
            {
                context.reader.lock(self.writes.table(), found.location.0, &found.location.1);
                sink.row(&found.row)
            }
            ((_, Some(found)), _) => Err(self.writes.unique_violation(&found, new, context)),
        }
    }
}
