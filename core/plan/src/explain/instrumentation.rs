//! Per-node execution statistics for `EXPLAIN ANALYZE`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::Physical;

/// The execution statistics of one plan node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct RowCounts {
    /// The total number of rows returned over all loops.
    pub rows: u64,
    /// The number of times the node was started. The inner side of a dependent join starts once per
    /// outer row.
    pub loops: u64,
    /// The maximum number of bytes written to temporary files in any one loop.
    pub disk_bytes: u64,
}

/// The statistics of all nodes of an executing plan.
///
/// Nodes are identified by address. This is safe because a plan does not move while it executes,
/// and deterministic because nothing depends on the order of the addresses.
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

    /// Records the number of bytes that a node has written to temporary files in its current loop.
    pub fn note_disk(&self, part: &Physical, bytes: u64) {
        self.with(part, |given| given.disk_bytes = given.disk_bytes.max(bytes));
    }

    /// Returns the statistics of a node, which are all zero if it never ran.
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
