//! Cooperative scheduling: the budget of a turn, and the order in which tasks get it.
//!
//! Raft runs outside the tasks and in every turn, so a leader keeps its lease under any load as
//! long as turns are short. Each task limits the work that it does at once. The scheduler limits
//! their sum: no task is polled once the turn [is full](SliceScheduler::is_turn_full), and the
//! ready ones stay queued for the next turn. The budget is given out in this order:
//!
//! 1. Ready tasks, so that work in progress finishes before more begins.
//! 2. New statements that wait for [admission](SliceScheduler::admit), in the order of arrival.
//! 3. One time slice of long work.
//!
//! Nothing starves. Each turn admits at least one statement, and a time slice for which a turn had
//! no room joins the ready tasks of the next.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::TableId;
use basalt_exec::time_slice::{SLICE_ROWS, TURN_STEPS};
use basalt_fiber::garbage;
use basalt_runtime::cost_meter::TURN_NS_MAX;
use basalt_runtime::{Completion, Resolver, Spawner, WorkKind};

/// A place in a queue. Dropping it wakes the tasks that wait for it.
pub type Ticket = RefCell<Vec<Resolver<()>>>;

/// The work of the current turn, the queues of tasks that wait for a share of a later one, and the
/// exclusive table locks of long statements.
#[derive(Debug, Default)]
pub struct SliceScheduler {
    /// The round-robin queue of tasks that wait for a time slice.
    queue: VecDeque<Resolver<()>>,
    /// The task whose time slice is due in this turn, until it is woken.
    due: Option<Resolver<()>>,
    /// The statements that wait for admission, each with its cost in rows.
    admissions: VecDeque<(Resolver<()>, usize)>,
    /// Whether the last turn has left work that precedes any new statement.
    has_backlog: bool,
    /// The cost of this turn that is not in `rows_this_turn`, in rows.
    overhead_rows: Cell<usize>,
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

    /// Starts a turn with a new budget.
    pub fn begin_turn(&mut self) {
        self.has_backlog = self.is_turn_full() || !self.admissions.is_empty();
        self.rows_last_turn = self.rows_this_turn.replace(0);
        self.overhead_rows.set(0);
        self.admit_next();
        match self.due.take() {
            Some(overdue) => overdue.resolve(()),
            None => self.due = self.queue.pop_front(),
        }
    }

    /// Admits a statement that has `text_bytes` of SQL to parse. Returns `None` if it may start
    /// now, and otherwise a completion that resolves when it may.
    #[inline]
    pub fn admit(&mut self, spawner: &Spawner, text_bytes: usize) -> Option<Completion<()>> {
        if self.try_admit(text_bytes) {
            return None;
        }
        basalt_runtime::sometimes!("turn: a statement waits for admission");
        let (completion, resolver) = spawner.completion();
        self.admissions.push_back((resolver, statement_rows(text_bytes)));
        Some(completion)
    }

    /// Admits a statement that has `text_bytes` of SQL to parse if it may start now, and returns
    /// whether it may.
    #[inline]
    pub fn try_admit(&self, text_bytes: usize) -> bool {
        let has_room = !self.has_backlog && !self.is_turn_full();
        if has_room {
            self.count_overhead(statement_rows(text_bytes));
        }
        has_room
    }

    /// Wakes the task that is next in line for the rest of the turn, in which no task is ready.
    /// Returns `false` if there is none.
    pub fn wake_next(&mut self) -> bool {
        self.has_backlog = false;
        self.admit_next() || self.due.take().map(|task| task.resolve(())).is_some()
    }

    fn admit_next(&mut self) -> bool {
        let Some((statement, rows)) = self.admissions.pop_front() else { return false };
        self.count_overhead(rows);
        statement.resolve(());
        true
    }

    /// Counts one poll of a task toward this turn, so that tasks which report no work fill it too.
    #[inline]
    pub fn count_poll(&self) {
        let ends_early = basalt_runtime::buggify!("turn: full after any task");
        self.count_overhead(if ends_early { TURN_ROWS } else { POLL_ROWS });
    }

    #[inline]
    fn count_overhead(&self, rows: usize) {
        self.overhead_rows.update(|overhead| overhead.saturating_add(rows));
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
        self.count_overhead((steps / STEPS_PER_OVERHEAD_ROW) as usize);
    }

    /// Returns whether a full time slice's worth of rows has been processed in this turn.
    pub fn is_slice_spent(&self) -> bool {
        self.rows_this_turn.get() >= SLICE_ROWS
    }

    /// Returns whether the turn's total row budget is exhausted.
    #[inline]
    pub fn is_turn_full(&self) -> bool {
        self.rows_this_turn.get().saturating_add(self.overhead_rows.get()) >= TURN_ROWS
    }

    /// Returns the number of exclusive table locks that are held.
    pub fn exclusive_locks(&self) -> usize {
        self.exclusive.iter().filter(|tables| tables.strong_count() > 0).count()
    }

    /// Returns whether any task is waiting for a time slice or for admission.
    pub fn has_waiters(&self) -> bool {
        !self.queue.is_empty() || self.due.is_some() || !self.admissions.is_empty()
    }
}

/// Returns the cost of starting a statement that has `text_bytes` of SQL to parse, in rows.
#[inline]
fn statement_rows(text_bytes: usize) -> usize {
    // A text that costs more than a time slice is parsed in several.
    STATEMENT_ROWS + (text_bytes / TEXT_BYTES_PER_ROW).min(2 * SLICE_ROWS)
}

/// The budget of a turn, in rows. This is a few milliseconds of work.
const TURN_ROWS: usize = 4 * SLICE_ROWS;
/// The cost of polling a task, and of a statement apart from its text, rows and steps.
const POLL_ROWS: usize = 4;
const STATEMENT_ROWS: usize = 16;
/// The number of bytes of SQL that are read for the cost of one row.
const TEXT_BYTES_PER_ROW: usize = 16;
/// The number of steps that count as one row of a time slice.
const STEPS_PER_ROW: u64 = 1_024;
/// The number of steps that also count as one row of overhead. The last task of a turn can still
/// take [`TURN_STEPS`], so the steps before it must fill the turn sooner than rows do.
const STEPS_PER_OVERHEAD_ROW: u64 = 256;

const _: () = {
    let (row, overhead) = (STEPS_PER_ROW, STEPS_PER_OVERHEAD_ROW);
    let filling_steps = TURN_ROWS as u64 * row * overhead / (row + overhead);
    assert!((filling_steps + TURN_STEPS) * WorkKind::Evaluate.unit_ns() <= TURN_NS_MAX);
    // A turn that frees garbage must have room for tasks too.
    assert!(garbage::SLICE_ITEMS as u64 * garbage::ITEM_STEPS <= filling_steps * 3 / 4);
};
