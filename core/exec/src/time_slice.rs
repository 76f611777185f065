//! Time slices, which bound the work that a statement does before it yields.
//!
//! An instance is single-threaded and cannot serve clients, peers or cancel requests while it
//! executes a statement, so long statements run in slices. Operators count the rows that they
//! process. When the budget is exhausted, an operator that scans rows, emits buffered rows or is in
//! the middle of a batch returns [`Poll::Pending`]. Its ancestors propagate that and keep their
//! state, and the next slice resumes from there. Expression evaluation has a separate budget of
//! steps, which ends the slice after the current row. A row that takes much longer than that
//! [yields](StepBudget::yielding) on the statement's fiber.
//!
//! ```text
//!   Execution::advance ─► Sort ─► Filter ─► Scan     2 batches, then Pending, up to the top
//!   … other sessions, peers, heartbeats …
//!   Execution::advance ─► Sort ─► Filter ─► Scan     2 more; Sort still holds the first 2
//! ```
//!
//! Work that reads no input, such as writing or merging the runs of an external sort, is a plain
//! loop instead. It [yields](Slice::spend) and [waits](Slice::wait_for) on the fiber, and its
//! statement returns `Pending` at the next opportunity. Operators that read an input cannot do the
//! same, because [many executions](crate::operators::subplan) of one subplan take turns on a single
//! stack.

use std::cell::Cell;
use std::task::Poll;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::step_budget::{STEPS_MAX, StepBudget};
use basalt_runtime::WorkKind;
use basalt_runtime::cost_meter::TURN_NS_MAX;

use super::operator::{BATCH_ROWS, full_batch_rows};

/// The number of rows, or joined pairs, per slice. This is one to three milliseconds of work.
pub const SLICE_ROWS: usize = 2 * BATCH_ROWS;
/// The extra cost of modifying a row, in units of rows read.
const ROWS_PER_WRITE: usize = 4;
/// The number of bytes that can be processed for the cost of one row.
const BYTES_PER_ROW: usize = 1_024;
/// The number of expression evaluation steps per slice. This is also a few milliseconds of work.
pub const SLICE_STEPS: u64 = 2_200_000;

/// The number of steps after which evaluation yields in the middle of a row.
pub const TURN_STEPS: u64 = 3 << 20;
/// The steps for each row of a slice's budget, which make a small slice yield before
/// [`TURN_STEPS`].
pub const STEPS_PER_ROW: u64 = 3_072;
/// The number of steps after which work that has begun without a fiber starts over on one.
pub const ATTEMPT_STEPS: u64 = 2 << 20;

const _: () = {
    assert!(ATTEMPT_STEPS < SLICE_STEPS && SLICE_STEPS < TURN_STEPS);
    assert!(TURN_STEPS * 10 <= STEPS_MAX);
    // A slice must fit in a turn, also if it ends with a vectorized batch, which cannot yield and
    // has `SLICE_STEPS` of its own.
    let rows_ns = SLICE_ROWS as u64 * WorkKind::Scan.unit_ns();
    let steps_max = (TURN_NS_MAX - rows_ns) / WorkKind::Evaluate.unit_ns();
    assert!(TURN_STEPS <= steps_max);
    assert!(2 * SLICE_STEPS <= steps_max);
};

/// The budget of rows and evaluation steps that a statement may use before it yields.
#[derive(Debug)]
pub struct Slice {
    rows: usize,
    remaining: Cell<usize>,
    batch: usize,
    work: StepBudget,
    /// The number of evaluation steps that end the slice. It is 0 once the slice has been
    /// suspended.
    steps_max: Cell<u64>,
    /// Whether `steps_max` has been reached.
    steps_exhausted: Cell<bool>,
    /// The meter of the plan that is running, if it has one.
    meter: Cell<Option<ReadMeter>>,
}

/// The [cost](basalt_plan::cost) of the reads of a plan that may be abandoned for another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadMeter {
    pub spent: f64,
    /// The cost beyond which further reads fail.
    pub limit: f64,
}

impl ReadMeter {
    pub fn new(limit: f64) -> ReadMeter {
        ReadMeter { spent: 0.0, limit }
    }

    pub fn is_exceeded(self) -> bool {
        self.spent > self.limit
    }
}

impl Slice {
    /// Creates a slice with a budget of `rows`. The batch that reaches the budget is still
    /// completed.
    pub fn new(rows: usize) -> Slice {
        Slice::with_budget(rows, StepBudget::yielding)
    }

    /// Creates a slice for an execution that has no fiber. Its evaluation fails where it would
    /// yield or after [`ATTEMPT_STEPS`], and the [budget](Slice::work) is then exceeded.
    pub fn for_one_turn(rows: usize) -> Slice {
        Slice::with_budget(rows, |steps| StepBudget::for_one_turn(steps.min(ATTEMPT_STEPS)))
    }

    #[inline]
    fn with_budget(rows: usize, budget: impl FnOnce(u64) -> StepBudget) -> Slice {
        let rows = rows.max(1);
        let (remaining, batch) = (Cell::new(rows), rows.min(full_batch_rows()));
        let work = budget(TURN_STEPS.min(rows.min(SLICE_ROWS) as u64 * STEPS_PER_ROW));
        let steps_max = Cell::new(if rows == usize::MAX { u64::MAX } else { SLICE_STEPS });
        Slice {
            rows,
            remaining,
            batch,
            work,
            steps_max,
            steps_exhausted: Cell::default(),
            meter: Cell::default(),
        }
    }

    /// Creates a slice without a budget, for running a statement to completion.
    pub fn unlimited() -> Slice {
        Slice::new(usize::MAX)
    }

    /// Makes operators pass one row at a time.
    #[must_use]
    pub fn row_by_row(self) -> Slice {
        Slice { batch: 1, ..self }
    }

    /// Returns an unused slice with the same budget and batch size.
    #[must_use]
    pub fn renewed(&self) -> Slice {
        Slice { batch: self.batch, ..Slice::new(self.rows) }
    }

    /// Charges `rows` processed rows to the budget.
    pub fn charge_rows(&self, rows: usize) {
        self.remaining.set(self.remaining.get().saturating_sub(rows));
    }

    /// Charges `rows` that are about to be processed, after yielding on the fiber if the budget of
    /// rows is used up.
    ///
    /// # Errors
    /// As [`StepBudget::suspend`].
    #[inline]
    pub fn spend(&self, rows: usize) -> SqlResult<()> {
        if self.remaining.get() == 0 {
            self.suspend(false)?;
        }
        self.charge_rows(rows);
        Ok(())
    }

    /// Calls `poll` until it is ready, and waits on the fiber for the completion that it has
    /// polled.
    ///
    /// # Errors
    /// As [`StepBudget::suspend`], and XX000 if the statement has no fiber.
    pub fn wait_for<T>(&self, mut poll: impl FnMut() -> Poll<T>) -> SqlResult<T> {
        loop {
            if let Poll::Ready(output) = poll() {
                return Ok(output);
            }
            basalt_runtime::sometimes!("exec: a sort waits for the disk");
            if !self.suspend(true)? {
                return Err(SqlError::internal("the statement cannot wait for a temporary file"));
            }
        }
    }

    /// Ends the turn, and renews the budget of rows. The slice then counts as exhausted.
    #[cold]
    fn suspend(&self, is_blocked: bool) -> SqlResult<bool> {
        // The scheduler charges the turn only in steps.
        let rows = self.rows - self.remaining.replace(self.rows);
        self.work.record(rows as u64 * WorkKind::Scan.unit_ns() / WorkKind::Evaluate.unit_ns());
        self.steps_max.set(0);
        self.steps_exhausted.set(true);
        self.work.suspend(is_blocked)
    }

    /// Runs `work`, and adds the cost of its reads to `meter` and to any enclosing one.
    pub(crate) fn metered<T>(&self, meter: &mut ReadMeter, work: impl FnOnce() -> T) -> T {
        let (before, outer) = (meter.spent, self.meter.replace(Some(*meter)));
        let done = work();
        *meter = self.meter.replace(outer).expect("the meter stays in place during its work");
        self.charge_read(|| meter.spent - before);
        done
    }

    /// Adds the `cost` of a read to the meter of the running plan, if it has one.
    pub(crate) fn charge_read(&self, cost: impl FnOnce() -> f64) {
        if let Some(meter) = self.meter.get() {
            self.meter.set(Some(ReadMeter { spent: meter.spent + cost(), ..meter }));
        }
    }

    /// Fails if the running plan has exceeded its meter. The owner of the meter handles the error.
    pub(crate) fn check_meter(&self) -> SqlResult<()> {
        if self.meter.get().is_some_and(ReadMeter::is_exceeded) {
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, "plan has read too much"));
        }
        Ok(())
    }

    /// Charges the extra cost of rows that have `bytes` in total.
    pub fn charge_bytes(&self, bytes: usize) {
        self.charge_rows(bytes / BYTES_PER_ROW);
    }

    /// Charges the extra cost of modifying a row that was already counted as read. Does nothing if
    /// the budget is below [`SLICE_ROWS`], because such small slices exist only to simulate long
    /// statements.
    pub fn charge_write(&self) {
        if self.rows >= SLICE_ROWS {
            self.charge_rows(ROWS_PER_WRITE);
        }
    }

    /// Returns the number of rows charged in the current turn, capped at the budget.
    pub fn rows_charged(&self) -> usize {
        self.rows - self.remaining.get()
    }

    /// Returns whether the statement must yield.
    pub fn is_exhausted(&self) -> bool {
        self.remaining.get() == 0 || self.steps_exhausted.get()
    }

    /// Returns the counter of expression evaluation steps.
    pub fn work(&self) -> &StepBudget {
        &self.work
    }

    /// Ends the slice if its budget of evaluation steps is exhausted, and returns whether it is.
    /// Call this after each row, once the row's result has been saved.
    pub fn check_steps(&self) -> bool {
        self.steps_exhausted.set(self.work.spent() >= self.steps_max.get());
        self.steps_exhausted.get()
    }

    /// Returns the number of rows to request per batch.
    pub fn batch_rows(&self) -> usize {
        self.batch
    }
}
