//! Dependency graphs with dense node numbers, stored in compressed sparse row (CSR) form.
//!
//! An edge is one `u32` that holds the target node and, in the low three bits, the [`EdgeReason`].
//! Parallel edges with different reasons are stored separately, so a projection of the graph is
//! only a mask over reasons.

mod bfs;
mod components;
mod cycle_search;
mod cycle_shortening;
mod node_order;

pub(crate) use components::components;
pub(crate) use cycle_search::{Component, FoundCycle, find_cycles};

use crate::verdict::EdgeReason;

const REASON_BITS: u32 = 3;
/// Maximum number of nodes, since a node number shares a `u32` with the edge reason.
const NODE_LIMIT: u32 = 1 << (32 - REASON_BITS);

/// A set of [`EdgeReason`]s that selects a projection of a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EdgeMask(u8);

impl EdgeMask {
    pub const fn new(reasons: &[EdgeReason]) -> EdgeMask {
        let mut bits = 0;
        let mut index = 0;
        while index < reasons.len() {
            bits |= 1 << reasons[index] as u8;
            index += 1;
        }
        EdgeMask(bits)
    }

    pub const fn with(self, other: EdgeMask) -> EdgeMask {
        EdgeMask(self.0 | other.0)
    }

    pub const fn without(self, other: EdgeMask) -> EdgeMask {
        EdgeMask(self.0 & !other.0)
    }

    pub const fn contains(self, reason: EdgeReason) -> bool {
        self.0 >> reason as u8 & 1 == 1
    }
}

/// An unordered list of edges from which a [`Graph`] is built.
#[derive(Clone, Debug, Default)]
pub(crate) struct EdgeList(Vec<(u32, u32)>);

impl EdgeList {
    /// Adds an edge. Self-loops are dropped, because they do not order two operations.
    pub fn push(&mut self, from: u32, to: u32, reason: EdgeReason) {
        assert!(from < NODE_LIMIT && to < NODE_LIMIT);
        if from != to {
            self.0.push((from, to << REASON_BITS | reason as u32));
        }
    }
}

/// An immutable directed multigraph whose edges are labeled with an [`EdgeReason`].
#[derive(Clone, Debug)]
pub(crate) struct Graph {
    /// The offset of each node's first edge in `edges`, followed by the total number of edges.
    starts: Vec<u32>,
    edges: Vec<u32>,
}

impl Graph {
    pub fn new(node_count: usize, lists: &[EdgeList]) -> Graph {
        let edge_count: usize = lists.iter().map(|list| list.0.len()).sum();
        assert!(node_count <= NODE_LIMIT as usize, "{node_count} nodes exceed the graph's limit");
        assert!(edge_count <= u32::MAX as usize, "{edge_count} edges exceed the graph's limit");
        let mut starts = vec![0u32; node_count + 1];
        for (from, _) in lists.iter().flat_map(|list| &list.0) {
            starts[*from as usize + 1] += 1;
        }
        for node in 0..node_count {
            starts[node + 1] += starts[node];
        }
        let mut edges = vec![0u32; starts[node_count] as usize];
        let mut next = starts.clone();
        for (from, packed) in lists.iter().flat_map(|list| &list.0) {
            let offset = &mut next[*from as usize];
            edges[*offset as usize] = *packed;
            *offset += 1;
        }
        Graph { starts, edges }
    }

    pub fn node_count(&self) -> usize {
        self.starts.len() - 1
    }

    pub fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// Returns the target and reason of each outgoing edge of `node`.
    pub fn edges(&self, node: u32) -> impl Iterator<Item = (u32, EdgeReason)> {
        let range = self.starts[node as usize] as usize..self.starts[node as usize + 1] as usize;
        self.edges[range].iter().map(|&packed| unpack(packed))
    }
}

fn unpack(packed: u32) -> (u32, EdgeReason) {
    let reason = match packed & ((1 << REASON_BITS) - 1) {
        0 => EdgeReason::WriteWrite,
        1 => EdgeReason::WriteRead,
        2 => EdgeReason::ReadWrite,
        3 => EdgeReason::Process,
        _ => EdgeReason::Realtime,
    };
    (packed >> REASON_BITS, reason)
}
