//! What the parts of a plan gave when it ran, for `EXPLAIN ANALYZE`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::Physical;

/// What one part of a plan gave.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct RowCounts {
    /// The rows of all its runs.
    pub rows: u64,
    /// How often it was begun: the inner side of a nested loop, once for each outer row.
    pub loops: u64,
    /// What it has written to temporary files, at most in one run.
    pub disk_bytes: u64,
}

/// What the parts of the plan that runs have given so far.
///
/// A part is known by its address: plans do not move while they run, and nothing depends on the order of addresses.
#[derive(Debug, Default)]
pub struct Instrumentation {
    parts: RefCell<BTreeMap<usize, RowCounts>>,
}

impl Instrumentation {
    pub fn begin(&self, part: &Physical) {
        self.with(part, |given| given.loops += 1);
    }

    pub fn add(&self, part: &Physical, rows: usize) {
        self.with(part, |given| given.rows += rows as u64);
    }

    /// What a part has written to temporary files so far.
    pub fn note_disk(&self, part: &Physical, bytes: u64) {
        self.with(part, |given| given.disk_bytes = given.disk_bytes.max(bytes));
    }

    /// Nothing was given by a part that was never run.
    pub fn of(&self, part: &Physical) -> RowCounts {
        self.parts.borrow().get(&address(part)).copied().unwrap_or_default()
    }

    fn with(&self, part: &Physical, change: impl FnOnce(&mut RowCounts)) {
        change(self.parts.borrow_mut().entry(address(part)).or_default());
    }
}

fn address(part: &Physical) -> usize {
    std::ptr::from_ref(part).addr()
}
