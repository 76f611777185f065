//! Per-node execution statistics for `EXPLAIN ANALYZE`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use basalt_base::format::FormatVersion;
use basalt_base::wire_struct;
use basalt_runtime::{Mono, stopwatch};

use crate::Prepared;
use crate::physical::{Motion, Physical, TableScan};

/// The key of the statement as a whole, which is not the address of any node.
const STATEMENT: usize = 0;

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
    /// The time until the first row, summed over all loops, in nanoseconds.
    pub startup_ns: u64,
    /// The time spent in the node and its inputs, including waits, summed over all loops. It is 0 if
    /// the node was not timed.
    pub total_ns: u64,
}

impl NodeStats {
    /// The first format in which replica sets report times.
    pub const TIMES_FORMAT: FormatVersion = FormatVersion(5);
}

wire_struct!(NodeStats {
    rows,
    loops,
    disk_bytes,
    examined,
    buckets,
    #[since(5)]
    startup_ns,
    #[since(5)]
    total_ns
});

/// The measurement of a node's current loop.
#[derive(Clone, Copy, Default, Debug)]
struct Timer {
    /// The time of the unanswered request for rows, if there is one.
    requested: Option<Mono>,
    has_returned_rows: bool,
}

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
            Carrier::Statement => STATEMENT,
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
    is_timed: bool,
    timers: RefCell<BTreeMap<usize, Timer>>,
}

impl Instrumentation {
    /// Creates empty statistics. If `is_timed`, they include times on a thread with a [`stopwatch`].
    pub fn new(is_timed: bool) -> Instrumentation {
        Instrumentation { is_timed, ..Instrumentation::default() }
    }

    /// Creates the statistics for `prepared`, or returns `None` unless it is an `EXPLAIN ANALYZE`.
    #[inline]
    pub fn of(prepared: &Prepared) -> Option<Instrumentation> {
        prepared.analyze.map(|options| Instrumentation::new(options.timing))
    }

    pub fn start_loop(&self, node: &Physical) {
        self.update(node, |stats| stats.loops += 1);
        self.timers.borrow_mut().remove(&address(node));
    }

    /// Returns the current time, or `None` if nodes are not timed.
    pub fn now(&self) -> Option<Mono> {
        self.is_timed.then(stopwatch::read)?
    }

    /// Starts the timer of `node`, or of the whole statement for `None`. A timer that is running
    /// continues, so that the time includes the waits between two polls.
    pub fn start_timer(&self, node: Option<&Physical>) {
        let Some(now) = self.now() else { return };
        let timers = &mut *self.timers.borrow_mut();
        timers.entry(node.map_or(STATEMENT, address)).or_default().requested.get_or_insert(now);
    }

    /// Stops the timer of `node`, which has returned a batch of `rows` at the time `end`.
    pub fn stop_timer(&self, node: Option<&Physical>, end: Option<Mono>, rows: usize) {
        let (key, timers) = (node.map_or(STATEMENT, address), &mut *self.timers.borrow_mut());
        let Some(timer) = timers.get_mut(&key) else { return };
        let Some((start, end)) = timer.requested.take().zip(end) else { return };
        // A node that was timed never has a total of 0.
        let elapsed_ns = end.0.saturating_sub(start.0).max(1);
        let nodes = &mut *self.nodes.borrow_mut();
        let stats = nodes.entry(key).or_default();
        stats.total_ns += elapsed_ns;
        if !timer.has_returned_rows {
            stats.startup_ns += elapsed_ns;
            timer.has_returned_rows = rows > 0;
        }
    }

    /// Returns the times of the whole statement.
    pub fn statement_stats(&self) -> NodeStats {
        self.nodes.borrow().get(&STATEMENT).copied().unwrap_or_default()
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
            if self.is_timed {
                stats.startup_ns = stats.startup_ns.saturating_add(remote.startup_ns);
                stats.total_ns = stats.total_ns.saturating_add(remote.total_ns);
            }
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
