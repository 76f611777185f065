//! Per-node execution statistics for `EXPLAIN ANALYZE`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::Physical;

/// The execution statistics of one plan node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct NodeStats {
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
    nodes: RefCell<BTreeMap<usize, NodeStats>>,
}

impl Instrumentation {
    pub fn start_loop(&self, node: &Physical) {
        self.update(node, |stats| stats.loops += 1);
    }

    pub fn add_rows(&self, node: &Physical, rows: usize) {
        self.update(node, |stats| stats.rows += rows as u64);
    }

    /// Records the number of bytes that a node has written to temporary files in its current loop.
    pub fn record_disk_bytes(&self, node: &Physical, bytes: u64) {
        self.update(node, |stats| stats.disk_bytes = stats.disk_bytes.max(bytes));
    }

    /// Returns the statistics of a node, which are all zero if it never ran.
    pub fn stats(&self, node: &Physical) -> NodeStats {
        self.nodes.borrow().get(&address(node)).copied().unwrap_or_default()
    }

    fn update(&self, node: &Physical, change: impl FnOnce(&mut NodeStats)) {
        change(self.nodes.borrow_mut().entry(address(node)).or_default());
    }
}

fn address(node: &Physical) -> usize {
    std::ptr::from_ref(node).addr()
}
