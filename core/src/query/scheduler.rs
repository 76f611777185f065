//! Slices of turns for statements that look at many rows.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::TableId;
use basalt_exec::slice::SLICE_ROWS;
use basalt_runtime::{Completion, Resolver, Spawner};

/// The statements that wait for a slice, and those that others wait for.
#[derive(Debug, Default)]
pub struct Slices {
    queue: VecDeque<Resolver<()>>,
    /// Rows looked at in this turn.
    pub looked_at: Cell<usize>,
    /// The tables of statements that have others wait.
    pub exclusive: Vec<Weak<BTreeSet<TableId>>>,
}

impl Slices {
    /// Resolves when it is the statement's turn.
    pub fn next(&mut self, spawner: &Spawner) -> Completion<()> {
        let (completion, resolver) = spawner.completion();
        self.queue.push_back(resolver);
        completion
    }

    /// Gives the longest waiting statement a slice of this turn, which begins.
    pub fn give(&mut self) {
        self.looked_at.set(0);
        if let Some(statement) = self.queue.pop_front() {
            statement.resolve(());
        }
    }

    /// Locks these tables against other writers until the returned guard is dropped.
    pub fn lock_tables(&mut self, tables: BTreeSet<TableId>) -> Rc<BTreeSet<TableId>> {
        let tables = Rc::new(tables);
        self.exclusive.retain(|other| other.strong_count() > 0);
        self.exclusive.push(Rc::downgrade(&tables));
        tables
    }

    /// Whether as many rows were looked at in this turn as a long statement may.
    pub fn is_one_spent(&self) -> bool {
        self.looked_at.get() >= SLICE_ROWS
    }

    /// Whether enough rows were looked at in this turn.
    pub fn are_enough(&self) -> bool {
        self.looked_at.get() >= TURN_ROWS
    }

    /// Statements that have others wait.
    pub fn exclusive_locks(&self) -> usize {
        self.exclusive.iter().filter(|tables| tables.strong_count() > 0).count()
    }

    /// Whether a statement waits for the next turn.
    pub fn are_wanted(&self) -> bool {
        !self.queue.is_empty()
    }
}

/// Rows that short statements look at in a turn before others wait for the next one: some milliseconds
/// of work.
const TURN_ROWS: usize = 4 * SLICE_ROWS;
