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

use super::search::Component;
use super::Mask;
use super::bfs::Start;

/// A total order over the nodes of one subcomponent. The buffers are reused across the
/// subcomponents of a component.
pub(super) struct Order {
    places: Vec<u32>,
    /// For each node, the number of incoming edges from nodes that are not yet ordered.
    waiting: Vec<u32>,
}

impl Order {
    pub fn new(node_count: usize) -> Order {
        Order { places: vec![0; node_count], waiting: vec![0; node_count] }
    }

    /// Orders `nodes` by start time.
    pub fn by_time(&mut self, component: &Component, nodes: &[u32]) {
        let mut sorted = nodes.to_vec();
        sorted.sort_unstable_by_key(|&node| (component.moments[node as usize], node));
        for (place, node) in sorted.into_iter().enumerate() {
            self.places[node as usize] = place as u32;
        }
    }

    /// Sorts `nodes` topologically along the edges in `mask`, breaking ties by start time (Kahn
    /// 1962). Edges to nodes for which `inside` is false are ignored.
    ///
    /// # Panics
    /// Panics if those edges form a cycle.
    pub fn by_edges(
        &mut self,
        component: &Component,
        nodes: &[u32],
        mask: Mask,
        inside: impl Fn(u32) -> bool,
    ) {
        let edges = |node: u32| {
            let edges = component.graph.edges(node);
            edges.filter(|(to, reason)| mask.has(*reason) && inside(*to)).map(|(to, _)| to)
        };
        for &node in nodes {
            self.waiting[node as usize] = 0;
        }
        for target in nodes.iter().flat_map(|&node| edges(node)) {
            self.waiting[target as usize] += 1;
        }
        let entry = |node: u32| Reverse((component.moments[node as usize], node));
        let free = nodes.iter().filter(|&&node| self.waiting[node as usize] == 0);
        let mut free: BinaryHeap<Reverse<(u32, u32)>> = free.map(|&node| entry(node)).collect();
        let mut place = 0;
        while let Some(Reverse((_, node))) = free.pop() {
            self.places[node as usize] = place;
            place += 1;
            for target in edges(node) {
                let waiting = &mut self.waiting[target as usize];
                *waiting -= 1;
                if *waiting == 0 {
                    free.push(entry(target));
                }
            }
        }
        assert!(
            place as usize == nodes.len(),
            "cycle found: sorted {place} of {} nodes",
            nodes.len()
        );
    }

    pub fn leads_back(&self, (from, to, _): &Start) -> bool {
        self.places[*to as usize] < self.places[*from as usize]
    }

    pub fn places(&self) -> &[u32] {
        &self.places
    }
}
