//! Node orderings that reduce the number of starting points for a cycle search.
//!
//! Under any total order of the nodes, every cycle contains a back edge, so a search only needs to
//! start from back edges. In an order that respects all edges except anti-dependencies, only
//! anti-dependencies can be back edges. If the order also follows real time where it can, few of
//! them are, because most readers of a version start before the transaction that overwrites it.
//!
//! ```text
//!   T1 r x []   ──rw──▶   T2 append x 1        forward edge: no search starts here
//!   T2 append x 1   ──realtime──▶   T3 r x []   ──rw──▶ T2        back edge
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::EdgeMask;
use super::bfs::StartEdge;
use super::cycle_search::Component;

/// A total order over the nodes of one subcomponent. The buffers are reused across the
/// subcomponents of a component.
pub(super) struct NodeOrder {
    positions: Vec<u32>,
    /// For each node, the number of incoming edges from nodes that are not yet ordered.
    in_degrees: Vec<u32>,
}

impl NodeOrder {
    pub fn new(node_count: usize) -> NodeOrder {
        NodeOrder { positions: vec![0; node_count], in_degrees: vec![0; node_count] }
    }

    /// Assigns each of `nodes` its position in the order of their start times in `component`,
    /// breaking ties by node number.
    pub fn sort_by_time(&mut self, component: &Component, nodes: &[u32]) {
        let mut sorted = nodes.to_vec();
        sorted.sort_unstable_by_key(|&node| (component.start_events[node as usize], node));
        for (position, node) in sorted.into_iter().enumerate() {
            self.positions[node as usize] = position as u32;
        }
    }

    /// Sorts `nodes` topologically along the edges in `mask`, breaking ties by start time (Kahn
    /// 1962). Edges to nodes for which `inside` is false are ignored.
    ///
    /// # Panics
    /// Panics if those edges form a cycle.
    pub fn sort_topologically(
        &mut self,
        component: &Component,
        nodes: &[u32],
        mask: EdgeMask,
        inside: impl Fn(u32) -> bool,
    ) {
        let edges = |node: u32| {
            let edges = component.graph.edges(node);
            edges.filter(|(to, reason)| mask.contains(*reason) && inside(*to)).map(|(to, _)| to)
        };
        for &node in nodes {
            self.in_degrees[node as usize] = 0;
        }
        for target in nodes.iter().flat_map(|&node| edges(node)) {
            self.in_degrees[target as usize] += 1;
        }
        let entry = |node: u32| Reverse((component.start_events[node as usize], node));
        let ready = nodes.iter().filter(|&&node| self.in_degrees[node as usize] == 0);
        let mut ready: BinaryHeap<Reverse<(u32, u32)>> = ready.map(|&node| entry(node)).collect();
        let mut position = 0;
        while let Some(Reverse((_, node))) = ready.pop() {
            self.positions[node as usize] = position;
            position += 1;
            for target in edges(node) {
                let in_degree = &mut self.in_degrees[target as usize];
                *in_degree -= 1;
                if *in_degree == 0 {
                    ready.push(entry(target));
                }
            }
        }
        assert!(
            position as usize == nodes.len(),
            "cycle found: sorted {position} of {} nodes",
            nodes.len()
        );
    }

    pub fn is_back_edge(&self, (from, to, _): &StartEdge) -> bool {
        self.positions[*to as usize] < self.positions[*from as usize]
    }

    pub fn positions(&self) -> &[u32] {
        &self.positions
    }
}
