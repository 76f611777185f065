//! The invocations of constraint triggers that a transaction has deferred.
//!
//! Their rows are kept in order, and continue in a temporary file. Everything else is kept once for
//! each *run*, which consists of the invocations of one trigger by one statement. `SET CONSTRAINTS`
//! selects triggers and a rollback selects statements, so neither has to change the rows:
//!
//! ```text
//!   position   0  1  2  3  4  5  6
//!   run        a  b  a  b  a  b  c       a has fired up to position 2, so its `next` is 3
//! ```

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::procedural::RowChange;
use basalt_types::Datum;
use basalt_types::schema::{Deferral, TableRef};

use super::interface::DeferredTrigger;
use crate::spill::row_store::RowStore;
use crate::write::change_list::split_change;
use crate::{ConstraintModes, Memory};

/// The number of the latest runs that a new invocation may continue.
const RUNS_SEARCHED_MAX: usize = 64;

/// The deferred invocations of one transaction, in order.
#[derive(Default)]
pub struct DeferredTriggers {
    /// The old and new values of each invocation, followed by the number of its run.
    rows: RowStore,
    runs: Vec<Run>,
    /// The number of runs that have an invocation left.
    pending_runs: usize,
    /// The earlier states of the runs that have fired, oldest first.
    undo_log: Vec<UndoRecord>,
    memory: Option<Memory>,
}

/// The time of a step in a loop that defers or fires triggers, as numbers of completed statements.
///
/// A later rollback goes back either to before the loop, or to after that step. It therefore undoes
/// all steps since the start of the loop or none, and one record serves for all of them.
#[derive(Clone, Copy)]
pub struct StepTime {
    pub loop_start: u64,
    pub now: u64,
}

impl StepTime {
    /// Returns whether every rollback treats this step like an earlier one at the time `earlier`.
    fn is_undone_with(self, earlier: u64) -> bool {
        earlier == self.now || earlier > self.loop_start
    }
}

struct Run {
    /// The number of completed statements when the run was deferred.
    statement: u64,
    /// The invocations without their rows.
    template: DeferredTrigger,
    /// The position from which the run's invocations have not fired, and that of its last one.
    next: usize,
    last: usize,
    /// The time of the run's latest undo record.
    logged_at: Option<u64>,
}

/// The state of a run before it fired after `statement` statements.
struct UndoRecord {
    statement: u64,
    run: usize,
    next: usize,
    logged_at: Option<u64>,
}

impl Run {
    fn is_pending(&self) -> bool {
        self.next <= self.last
    }

    /// Returns whether the run fires under `modes`. All do for `None`.
    fn is_due(&self, modes: Option<&ConstraintModes>) -> bool {
        self.is_pending() && !modes.is_some_and(|modes| self.template.is_deferred(modes))
    }
}

impl DeferredTrigger {
    /// Returns whether the invocation waits for the commit under `modes`.
    pub fn is_deferred(&self, modes: &ConstraintModes) -> bool {
        let deferral = self.trigger.constraint.unwrap_or(Deferral::NotDeferrable);
        modes.is_deferred(&self.table, &self.trigger.name, deferral)
    }
}

impl DeferredTriggers {
    pub fn has_pending(&self) -> bool {
        self.pending_runs > 0
    }

    /// Iterates over the tables that have invocations left, possibly with repetitions.
    pub fn pending_tables(&self) -> impl Iterator<Item = &TableRef> {
        self.runs.iter().filter(|run| run.is_pending()).map(|run| &run.template.table)
    }

    /// Returns the position after the last invocation.
    pub fn end(&self) -> usize {
        self.rows.len()
    }

    /// Returns the position of the first invocation that is due under `modes`, or the
    /// [end](DeferredTriggers::end). All are due for `None`.
    pub fn first_due(&self, modes: Option<&ConstraintModes>) -> usize {
        let due = self.runs.iter().filter(|run| run.is_due(modes));
        due.map(|run| run.next).min().unwrap_or(self.end())
    }

    /// Adds an invocation. The first one calls `memory` for an account.
    /// [`DeferredTriggers::poll_written`] must follow.
    ///
    /// # Errors
    /// `53200` if memory is exhausted.
    pub fn push(
        &mut self,
        mut trigger: DeferredTrigger,
        time: StepTime,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<()> {
        let (memory, position) = (&*self.memory.get_or_insert_with(memory), self.rows.len());
        let change = std::mem::replace(&mut trigger.change, RowChange::new(None, None));
        let latest = self.runs.last().map(|run| run.statement);
        let statement = latest.filter(|latest| time.is_undone_with(*latest)).unwrap_or(time.now);
        let recent = self.runs.iter().enumerate().rev().take(RUNS_SEARCHED_MAX);
        let known = recent.take_while(|(_, run)| run.statement == statement).find(|(_, run)| {
            Arc::ptr_eq(&run.template.trigger, &trigger.trigger)
                && run.template.event == trigger.event
                && run.is_pending()
        });
        let number = known.map_or(self.runs.len(), |(number, _)| number);
        if number == self.runs.len() {
            memory.reserve(size_of::<(Run, UndoRecord)>())?;
        }
        let values = change.old.iter().chain(&change.new).flat_map(|row| row.iter().cloned());
        self.rows.push_buffered(values.chain([Datum::Int8(number as i64)]).collect(), memory)?;
        if let Some(run) = self.runs.get_mut(number) {
            run.last = position;
        } else {
            let (next, last) = (position, position);
            self.runs.push(Run { statement, template: trigger, next, last, logged_at: None });
            self.pending_runs += 1;
        }
        Ok(())
    }

    /// Returns `Ready` once no rows wait to be written to the temporary file.
    pub fn poll_written(&mut self) -> Poll<SqlResult<()>> {
        self.rows.poll_written()
    }

    /// Returns the invocation at `position` if it is due under `modes`, and records that it has
    /// fired. All are due for `None`. Returns `Pending` while it is read from disk.
    pub fn poll_take(
        &mut self,
        position: usize,
        modes: Option<&ConstraintModes>,
        time: StepTime,
    ) -> Poll<SqlResult<Option<DeferredTrigger>>> {
        let row = ready!(self.rows.poll_row(position))?;
        let Some((Datum::Int8(number), values)) = row.split_last() else {
            unreachable!("an invocation ends with its run");
        };
        // A new run can reuse the number of a rolled-back run. It starts after all rows of the old
        // run, so comparing `position` with `next` skips the old rows.
        let number = *number as usize;
        let run = self.runs.get_mut(number).filter(|run| run.next <= position && run.is_due(modes));
        let Some(run) = run else { return Poll::Ready(Ok(None)) };
        if !run.logged_at.is_some_and(|earlier| time.is_undone_with(earlier)) {
            let (statement, logged_at) = (time.now, run.logged_at.replace(time.now));
            self.undo_log.push(UndoRecord { statement, run: number, next: run.next, logged_at });
        }
        run.next = position + 1;
        self.pending_runs -= usize::from(!run.is_pending());
        let change = split_change(run.template.event, values);
        Poll::Ready(Ok(Some(DeferredTrigger { change, ..run.template.clone() })))
    }

    /// Restores the state after the first `done` statements.
    pub fn roll_back_to(&mut self, done: u64) {
        while let Some(record) = self.undo_log.pop_if(|record| record.statement > done) {
            let run = &mut self.runs[record.run];
            self.pending_runs += usize::from(!run.is_pending());
            (run.next, run.logged_at) = (record.next, record.logged_at);
        }
        while let Some(run) = self.runs.pop_if(|run| run.statement > done) {
            self.pending_runs -= usize::from(run.is_pending());
        }
        if self.runs.is_empty() && self.memory.is_some() {
            *self = DeferredTriggers::default();
        }
    }
}

impl std::fmt::Debug for DeferredTriggers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredTriggers").finish_non_exhaustive()
    }
}
