//! Per-node execution statistics for `EXPLAIN ANALYZE`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use basalt_base::wire_struct;

use crate::physical::{Motion, Physical, TableScan};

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
    /// The number of rows and index entries that a scan has read over all loops.
    pub examined: u64,
    /// The number of trees that a scan of all buckets in memory has opened over all loops.
    pub buckets: u64,
}

wire_struct!(NodeStats { rows, loops, disk_bytes, examined, buckets });

/// An amount of rows that were sent, and their encoded size.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Traffic {
    pub rows: u64,
    pub bytes: u64,
}

wire_struct!(Traffic { rows, bytes });

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Traffic) {
        self.rows = self.rows.saturating_add(other.rows);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// The part of a plan to which [`Traffic`] is attributed.
#[derive(Clone, Copy, Debug)]
pub enum Carrier<'p> {
    Motion(&'p Motion),
    /// A scan whose rows the coordinator fetches.
    Scan(&'p TableScan),
    /// The writes that the coordinator routes to their owners, or the `RETURNING` rows that it
    /// gathers if the owners compute the writes.
    Statement,
}

impl Carrier<'_> {
    fn address(self) -> usize {
        match self {
            Carrier::Motion(motion) => std::ptr::from_ref(motion).addr(),
            Carrier::Scan(scan) => std::ptr::from_ref(scan).addr(),
            Carrier::Statement => 0,
        }
    }
}

/// The statistics of all nodes of an executing plan.
///
/// Nodes are identified by address. This is safe because a plan does not move while it executes,
/// and deterministic because nothing depends on the order of the addresses.
#[derive(Debug, Default)]
pub struct Instrumentation {
    nodes: RefCell<BTreeMap<usize, NodeStats>>,
    traffic: RefCell<BTreeMap<usize, Traffic>>,
}

impl Instrumentation {
    pub fn start_loop(&self, node: &Physical) {
        self.update(node, |stats| stats.loops += 1);
    }

    pub fn add_rows(&self, node: &Physical, rows: usize) {
        self.update(node, |stats| stats.rows += rows as u64);
    }

    /// Records that `scan` has examined further `rows` and opened further `buckets`.
    pub fn add_examined(&self, scan: &TableScan, rows: usize, buckets: usize) {
        let mut nodes = self.nodes.borrow_mut();
        let stats = nodes.entry(Carrier::Scan(scan).address()).or_default();
        stats.examined += rows as u64;
        stats.buckets += buckets as u64;
    }

    /// Records the number of bytes that a node has written to temporary files in its current loop.
    pub fn record_disk_bytes(&self, node: &Physical, bytes: u64) {
        self.update(node, |stats| stats.disk_bytes = stats.disk_bytes.max(bytes));
    }

    /// Adds the statistics that a replica set has reported for a node of a fragment.
    pub fn add_remote(&self, node: &Physical, remote: NodeStats) {
        self.update(node, |stats| {
            stats.rows = stats.rows.saturating_add(remote.rows);
            stats.examined = stats.examined.saturating_add(remote.examined);
            stats.buckets = stats.buckets.saturating_add(remote.buckets);
            stats.loops = stats.loops.saturating_add(remote.loops);
            stats.disk_bytes = stats.disk_bytes.max(remote.disk_bytes);
        });
    }

    pub fn add_traffic(&self, carrier: Carrier<'_>, traffic: Traffic) {
        *self.traffic.borrow_mut().entry(carrier.address()).or_default() += traffic;
    }

    /// Returns the total traffic of `carrier` over all loops and senders.
    pub fn traffic(&self, carrier: Carrier<'_>) -> Traffic {
        self.traffic.borrow().get(&carrier.address()).copied().unwrap_or_default()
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
    match node {
        Physical::Scan(scan) => Carrier::Scan(scan).address(),
        _ => std::ptr::from_ref(node).addr(),
    }
}
