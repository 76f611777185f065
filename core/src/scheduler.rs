//! Cooperative scheduling of long-running statements in time slices.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::TableId;
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_runtime::{Completion, Resolver, Spawner};

/// A place in a queue. Dropping it wakes the tasks that wait for it.
pub type Ticket = RefCell<Vec<Resolver<()>>>;

/// The round-robin queue of tasks waiting for a time slice, and the exclusive table locks of long
/// statements.
#[derive(Debug, Default)]
pub struct SliceScheduler {
    queue: VecDeque<Resolver<()>>,
    /// The number of rows processed in the current turn.
    pub rows_this_turn: Cell<usize>,
    /// The value that `rows_this_turn` reached in the last turn.
    pub rows_last_turn: usize,
    /// The table sets that are locked against other writers. Each lock lasts as long as its guard.
    pub exclusive: Vec<Weak<BTreeSet<TableId>>>,
    /// The tasks that parse a long text or wait to do so, in the order of arrival.
    pub long_texts: VecDeque<Weak<Ticket>>,
}

impl SliceScheduler {
    /// Queues the caller, and returns a completion that resolves when it gets its next time slice.
    pub fn enqueue(&mut self, spawner: &Spawner) -> Completion<()> {
        let (completion, resolver) = spawner.completion();
        self.queue.push_back(resolver);
        completion
    }

    /// Starts a turn: resets the row count and gives a time slice to the task that has waited
    /// longest.
    pub fn begin_turn(&mut self) {
        self.rows_last_turn = self.rows_this_turn.replace(0);
        if let Some(statement) = self.queue.pop_front() {
            statement.resolve(());
        }
    }

    /// Locks `tables` against other writers until the returned guard is dropped.
    pub fn lock_tables(&mut self, tables: BTreeSet<TableId>) -> Rc<BTreeSet<TableId>> {
        let tables = Rc::new(tables);
        self.exclusive.retain(|other| other.strong_count() > 0);
        self.exclusive.push(Rc::downgrade(&tables));
        tables
    }

    /// Counts `steps` of evaluation or planning toward the rows of this turn.
    #[inline]
    pub fn count_steps(&self, steps: u64) {
        self.rows_this_turn.update(|rows| rows.saturating_add((steps / STEPS_PER_ROW) as usize));
    }

    /// Returns whether the last turn exhausted its row budget.
    pub fn was_overloaded(&self) -> bool {
        self.rows_last_turn >= TURN_ROWS
    }

    /// Returns whether a full time slice's worth of rows has been processed in this turn.
    pub fn is_slice_spent(&self) -> bool {
        self.rows_this_turn.get() >= SLICE_ROWS
    }

    /// Returns whether the turn's total row budget is exhausted.
    pub fn is_turn_full(&self) -> bool {
        self.rows_this_turn.get() >= TURN_ROWS
    }

    /// Returns the number of exclusive table locks that are held.
    pub fn exclusive_locks(&self) -> usize {
        self.exclusive.iter().filter(|tables| tables.strong_count() > 0).count()
    }

    /// Returns whether any task is waiting for a time slice.
    pub fn has_waiters(&self) -> bool {
        !self.queue.is_empty()
    }
}

/// The number of rows that short statements may process in one turn before further statements are
/// deferred to the next. This is a few milliseconds of work.
const TURN_ROWS: usize = 4 * SLICE_ROWS;
/// The number of steps that count as one row, so that about 16 ms of them fill a turn.
const STEPS_PER_ROW: u64 = 1_024;
