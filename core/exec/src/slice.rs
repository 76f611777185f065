//! Time slices, which bound the work that a statement does before it yields.
//!
//! An instance is single-threaded and cannot serve clients, peers or cancel requests while it
//! executes a statement, so long statements run in slices. Operators count the rows that they
//! process. When the budget is exhausted, an operator that scans rows, emits buffered rows or is in
//! the middle of a batch returns [`Poll::Pending`]. Its ancestors propagate that and keep their
//! state, and the next slice resumes from there. Expression evaluation has a separate budget of
//! steps, which ends the slice after the current row.
//!
//! ```text
//!   Execution::advance ─► Sort ─► Filter ─► Scan     2 batches, then Pending, up to the top
//!   … other sessions, peers, heartbeats …
//!   Execution::advance ─► Sort ─► Filter ─► Scan     2 more; Sort still holds the first 2
//! ```
//!
//! [`Poll::Pending`]: std::task::Poll::Pending

use std::cell::Cell;

use basalt_expr::budget::{STEPS_MAX, Work};

use super::operator::BATCH_ROWS;
use super::reader::NOT_HERE_YET;

/// The number of rows, or joined pairs, per slice. This is one to three milliseconds of work.
pub const SLICE_ROWS: usize = 2 * BATCH_ROWS;
/// The extra cost of modifying a row, in units of rows read.
const ROWS_A_CHANGE: usize = 4;
/// The number of expression evaluation steps per slice. This is also a few milliseconds of work.
pub const SLICE_STEPS: u64 = 4_000_000;

const _: () = assert!(SLICE_STEPS * 10 <= STEPS_MAX);

/// The budget of rows and evaluation steps that a statement may use before it yields.
#[derive(Debug)]
pub struct Slice {
    rows: usize,
    left: Cell<usize>,
    batch: usize,
    /// Whether the statement is waiting for rows from another instance.
    waits: Cell<bool>,
    work: Work,
    /// Whether the budget of evaluation steps is exhausted.
    tired: Cell<bool>,
}

impl Slice {
    /// Creates a slice with a budget of `rows`. The batch that reaches the budget is still
    /// completed.
    pub fn new(rows: usize) -> Slice {
        let rows = rows.max(1);
        let (left, batch) = (Cell::new(rows), rows.min(BATCH_ROWS));
        let (waits, work, tired) = (Cell::default(), Work::default(), Cell::default());
        Slice { rows, left, batch, waits, work, tired }
    }

    /// Creates a slice without a budget, for running a statement to completion.
    pub fn endless() -> Slice {
        Slice::new(usize::MAX)
    }

    /// Charges `rows` processed rows to the budget. [`ROWS_PENDING`] instead ends the slice without
    /// charging anything.
    pub fn look_at(&self, rows: usize) {
        if rows == NOT_HERE_YET {
            return self.waits.set(true);
        }
        self.left.set(self.left.get().saturating_sub(rows));
    }

    /// Charges the extra cost of modifying a row that was already counted as read. Slices smaller
    /// than [`SLICE_ROWS`] only simulate long statements and are not charged.
    pub fn change_one(&self) {
        if self.rows >= SLICE_ROWS {
            self.look_at(ROWS_A_CHANGE);
        }
    }

    /// Returns the number of rows charged so far, capped at the budget.
    pub fn looked_at(&self) -> usize {
        self.rows - self.left.get()
    }

    /// Returns whether the statement must yield.
    pub fn is_spent(&self) -> bool {
        self.left.get() == 0 || self.waits.get() || self.tired.get()
    }

    /// Returns the counter of expression evaluation steps.
    pub fn work(&self) -> &Work {
        &self.work
    }

    /// Ends the slice if its budget of evaluation steps is exhausted, and returns whether it is.
    /// Call this after each row, once the row's result has been saved.
    pub fn charge(&self) -> bool {
        let is_endless = self.rows == usize::MAX;
        self.tired.set(!is_endless && self.work.spent() >= SLICE_STEPS);
        self.tired.get()
    }

    /// Returns the number of rows to request per batch.
    pub fn batch_rows(&self) -> usize {
        self.batch
    }
}
