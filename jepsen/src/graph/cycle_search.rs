//! Classifies the cycles in one strongly connected component and finds a shortest example of each.
//!
//! The search adds edge types from the most severe class to the least: ww only (G0), ww and wr
//! (G1c), exactly one anti-dependency (G-single), several nonadjacent anti-dependencies
//! (G-nonadjacent), and any anti-dependencies (G2-item). It runs first with data dependencies only,
//! then with process order, then with real-time order. Strongly connected components show in linear
//! time whether such cycles exist:
//!
//! * A G0 or G1c cycle is a component of the corresponding projection.
//! * A cycle without adjacent anti-dependencies is a component of the *product graph*. This graph
//!   has two states per node, according to whether the node was entered through an anti-dependency,
//!   and anti-dependencies leave only from the "no" state.
//!
//! ```text
//!   (u, no) ──rw──▶ (v, yes)      (v, yes) ──ww, wr──▶ (w, no)      (v, yes) ──rw──▶ never
//! ```
//!
//! An example cycle is searched for only in such a component. The search is breadth-first with
//! iterative deepening and starts from a set of edges of which every cycle contains one, so short
//! cycles are cheap to find even in very large components.
//!
//! A class is skipped if it, or a more severe class, was already found with fewer edge types. A
//! cycle reported with process or real-time order therefore depends on that order.

use super::bfs::{BfsScratch, CycleBfs, StartEdge};
use super::cycle_shortening::shorten_cycle;
use super::node_order::NodeOrder;
use super::{EdgeList, EdgeMask, Graph, components};
use crate::verdict::{CycleClass, CycleFamily, EdgeReason};

const WRITES: EdgeMask = EdgeMask::new(&[EdgeReason::WriteWrite]);
const READS: EdgeMask = EdgeMask::new(&[EdgeReason::WriteRead]);
const ANTI_DEPENDENCIES: EdgeMask = EdgeMask::new(&[EdgeReason::ReadWrite]);

fn order_edges(family: CycleFamily) -> EdgeMask {
    match family {
        CycleFamily::Plain => EdgeMask::new(&[]),
        CycleFamily::Process => EdgeMask::new(&[EdgeReason::Process]),
        CycleFamily::Realtime => EdgeMask::new(&[EdgeReason::Process, EdgeReason::Realtime]),
    }
}

/// A strongly connected component as a graph with its own node numbers. Operation nodes come first,
/// followed by the auxiliary nodes (instants) that encode real-time order.
pub(crate) struct Component {
    pub graph: Graph,
    /// For each operation, the positions in the history of its invocation and its successful
    /// completion. The latter is `NEVER` unless the operation is known to have committed.
    pub times: Vec<(u32, u32)>,
    /// For each operation, the index of its process.
    pub processes: Vec<u32>,
    /// For each node, the index of the event at which it starts.
    pub start_events: Vec<u32>,
}

impl Component {
    pub fn is_operation(&self, node: u32) -> bool {
        (node as usize) < self.times.len()
    }
}

/// A classified cycle, in the node numbers of its [`Component`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundCycle {
    pub family: CycleFamily,
    pub class: CycleClass,
    /// Each operation in the cycle and the type of its edge to the next. The last edge leads back
    /// to the first operation.
    pub edges: Vec<(u32, EdgeReason)>,
}

/// The constraints on the edges of a cycle that make it a particular anomaly, such as G-single with
/// real-time order.
#[derive(Clone, Copy)]
pub(super) struct CycleRule {
    family: CycleFamily,
    class: CycleClass,
    /// The edge types allowed after the cycle's first edge.
    pub mask: EdgeMask,
    /// Whether consecutive anti-dependencies are forbidden.
    pub nonadjacent: bool,
}

impl CycleRule {
    pub fn new(family: CycleFamily, class: CycleClass) -> CycleRule {
        use CycleClass as Class;
        let edges = match class {
            Class::G0 => WRITES,
            Class::G1c | Class::GSingle => WRITES.with(READS),
            Class::GNonadjacent | Class::G2Item => WRITES.with(READS).with(ANTI_DEPENDENCIES),
        };
        let nonadjacent = class == Class::GNonadjacent;
        CycleRule { family, class, mask: edges.with(order_edges(family)), nonadjacent }
    }

    /// Returns whether the cycle has exactly one anti-dependency, which is then its first edge.
    pub fn is_single(&self) -> bool {
        self.class == CycleClass::GSingle
    }

    /// Returns whether a cycle of this class can start with an edge of type `reason`.
    fn begins_with(&self, reason: EdgeReason) -> bool {
        match self.class {
            CycleClass::G0 | CycleClass::G1c => self.mask.contains(reason),
            _ => ANTI_DEPENDENCIES.contains(reason),
        }
    }
}

/// Returns a shortest cycle of the most severe class in each subcomponent of `component`.
pub(crate) fn find_cycles(component: &Component) -> Vec<FoundCycle> {
    let mut found: Vec<FoundCycle> = Vec::new();
    for family in [CycleFamily::Plain, CycleFamily::Process, CycleFamily::Realtime] {
        find_in_family(component, family, &mut found);
    }
    found
}

fn worst_rank(found: &[FoundCycle]) -> u32 {
    found.iter().map(|cycle| cycle.class.rank()).min().unwrap_or(u32::MAX)
}

/// Searches `component` for cycles, using the ordering edges that `family` allows. Adds to `found`
/// only those of a more severe class than any that it already contains.
fn find_in_family(component: &Component, family: CycleFamily, found: &mut Vec<FoundCycle>) {
    let worst = worst_rank(found);
    let wanted = |class: CycleClass| class.rank() < worst;
    let mut search = ComponentSearch::new(component);
    for class in [CycleClass::G0, CycleClass::G1c] {
        if wanted(class) {
            search.find_in_projection(CycleRule::new(family, class), found);
        }
    }
    if wanted(CycleClass::GSingle) {
        let wants_fork = wanted(CycleClass::GNonadjacent);
        search.find_without_adjacent(family, wants_fork, found);
    }
    if wanted(CycleClass::G2Item) {
        search.find_in_projection(CycleRule::new(family, CycleClass::G2Item), found);
    }
}

struct ComponentSearch<'a> {
    component: &'a Component,
    /// For each node, whether its subcomponent already has a reported cycle in this search.
    covered: Vec<bool>,
    /// For each search state, the ID of the last strongly connected subcomponent that contained it,
    /// which confines a search to one subcomponent. Each node has two states, according to whether
    /// it was entered through an anti-dependency.
    part_of: Vec<u32>,
    part: u32,
    order: NodeOrder,
    scratch: BfsScratch,
}

impl<'a> ComponentSearch<'a> {
    fn new(component: &'a Component) -> ComponentSearch<'a> {
        let node_count = component.graph.node_count();
        ComponentSearch {
            component,
            covered: vec![false; node_count],
            part_of: vec![0; node_count * 2],
            part: 0,
            order: NodeOrder::new(node_count),
            scratch: BfsScratch::new(node_count * 2),
        }
    }

    /// Restricts subsequent cycle searches to `states`, which form one strongly connected
    /// subcomponent.
    fn restrict_to(&mut self, states: impl Iterator<Item = u32>) {
        self.part += 1;
        assert!(self.part > 0, "subcomponent ID overflow");
        for state in states {
            self.part_of[state as usize] = self.part;
        }
    }

    fn is_inside(&self, state: u32) -> bool {
        self.part_of[state as usize] == self.part
    }

    fn find_in_projection(&mut self, rule: CycleRule, found: &mut Vec<FoundCycle>) {
        for part in components(&self.component.graph, rule.mask) {
            if part.iter().any(|&node| self.covered[node as usize]) {
                continue;
            }
            self.restrict_to(part.iter().map(|node| node * 2));
            let mut starts = start_edges(self.component, &part, &rule, |to| self.is_inside(to * 2));
            self.order(&part, &rule);
            starts.retain(|start| self.order.is_back_edge(start));
            if let Some(cycle) = self.shortest(&starts, &rule) {
                found.push(cycle);
                self.mark_covered(&part);
            }
        }
    }

    /// Orders `nodes` so that few edges point backward, because cycle searches start from such
    /// edges. The order is by start time if `rule` describes G0 or G1c, and otherwise topological
    /// with anti-dependencies ignored.
    fn order(&mut self, nodes: &[u32], rule: &CycleRule) {
        if matches!(rule.class, CycleClass::G0 | CycleClass::G1c) {
            self.order.sort_by_time(self.component, nodes);
            return;
        }
        let (part_of, part) = (&self.part_of, self.part);
        let inside = |node: u32| part_of[node as usize * 2] == part;
        let mask = rule.mask.without(ANTI_DEPENDENCIES);
        self.order.sort_topologically(self.component, nodes, mask, inside);
    }

    fn mark_covered(&mut self, part: &[u32]) {
        for &node in part {
            self.covered[node as usize] = true;
        }
    }

    /// Searches for cycles in which no two anti-dependencies are adjacent, and adds them to
    /// `found`. Each subcomponent is first searched for a cycle that has exactly one
    /// anti-dependency. If there is none and `wants_fork` is set, it is searched for a cycle with
    /// several.
    fn find_without_adjacent(
        &mut self,
        family: CycleFamily,
        wants_fork: bool,
        found: &mut Vec<FoundCycle>,
    ) {
        let [single, fork] = [CycleClass::GSingle, CycleClass::GNonadjacent]
            .map(|class| CycleRule::new(family, class));
        let any = EdgeMask::new(&[EdgeReason::WriteWrite, EdgeReason::ReadWrite]);
        for part in components(&self.product(&fork), any) {
            let mut nodes: Vec<u32> = part.iter().map(|state| state / 2).collect();
            nodes.dedup();
            if nodes.iter().any(|&node| self.covered[node as usize]) {
                continue;
            }
            self.restrict_to(part.iter().copied());
            let inside = |target: u32| self.is_inside(target * 2 + 1);
            let mut starts = start_edges(self.component, &nodes, &fork, inside);
            starts.retain(|(from, ..)| self.is_inside(*from * 2));
            if starts.is_empty() {
                continue;
            }
            self.restrict_to(nodes.iter().map(|node| node * 2));
            self.order(&nodes, &single);
            let back: Vec<StartEdge> =
                starts.iter().copied().filter(|start| self.order.is_back_edge(start)).collect();
            let mut cycle = self.shortest(&back, &single);
            if cycle.is_none() && wants_fork {
                self.restrict_to(part.iter().copied());
                cycle = self.shortest(&back, &fork);
            }
            if let Some(cycle) = cycle {
                found.push(cycle);
                self.mark_covered(&nodes);
            }
        }
    }

    /// Builds a graph whose cycles are exactly those without adjacent anti-dependencies. Node `n`
    /// becomes state `2n + 1` when entered through an anti-dependency and state `2n` otherwise, and
    /// anti-dependencies leave only from the latter.
    fn product(&self, rule: &CycleRule) -> Graph {
        let graph = &self.component.graph;
        let mut edges = EdgeList::default();
        for node in 0..graph.node_count() as u32 {
            for (target, reason) in graph.edges(node).filter(|(_, r)| rule.mask.contains(*r)) {
                if reason.is_anti_dependency() {
                    edges.push(node * 2, target * 2 + 1, EdgeReason::ReadWrite);
                } else {
                    edges.push(node * 2, target * 2, EdgeReason::WriteWrite);
                    edges.push(node * 2 + 1, target * 2, EdgeReason::WriteWrite);
                }
            }
        }
        Graph::new(graph.node_count() * 2, &[edges])
    }

    /// Returns a shortest cycle in the current subcomponent that satisfies `rule`, searching from
    /// the candidate first edges `starts`. Returns `None` if none of them lies on such a cycle.
    fn shortest(&mut self, starts: &[StartEdge], rule: &CycleRule) -> Option<FoundCycle> {
        let graph = &self.component.graph;
        let mut walk =
            CycleBfs::new(graph, *rule, self.part_of.as_slice(), self.part, &mut self.scratch);
        if rule.is_single() {
            walk.prune_with(self.order.positions());
        }
        let cycle = walk.shortest(starts)?;
        let edges = shorten_cycle(self.component, &cycle, *rule);
        assert!(matches_class(&edges, rule.class), "{edges:?} is not a {:?} cycle", rule.class);
        Some(FoundCycle { family: rule.family, class: rule.class, edges })
    }
}

/// Returns the edges that can start a cycle under `rule` and that lead from an operation in `nodes`
/// to a node for which `inside` is true.
pub(super) fn start_edges(
    component: &Component,
    nodes: &[u32],
    rule: &CycleRule,
    inside: impl Fn(u32) -> bool,
) -> Vec<StartEdge> {
    let mut starts = Vec::new();
    for &node in nodes.iter().filter(|&&node| component.is_operation(node)) {
        for (target, reason) in component.graph.edges(node) {
            if rule.begins_with(reason) && inside(target) {
                starts.push((node, target, reason));
            }
        }
    }
    starts
}

/// Returns whether the number and adjacency of the cycle's anti-dependencies match `class`.
fn matches_class(edges: &[(u32, EdgeReason)], class: CycleClass) -> bool {
    let is_anti = |(_, reason): &(u32, EdgeReason)| reason.is_anti_dependency();
    let count = edges.iter().filter(|edge| is_anti(edge)).count();
    let successors = edges.iter().cycle().skip(1);
    let has_adjacent = edges.iter().zip(successors).any(|(a, b)| is_anti(a) && is_anti(b));
    match class {
        CycleClass::G0 | CycleClass::G1c => count == 0,
        CycleClass::GSingle => count == 1,
        CycleClass::GNonadjacent => count >= 2 && !has_adjacent,
        CycleClass::G2Item => has_adjacent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EdgeReason::{Process, ReadWrite, Realtime, WriteRead, WriteWrite};

    fn names(edges: &[(u32, u32, EdgeReason)], operations: usize) -> Vec<String> {
        let mut list = EdgeList::default();
        let mut nodes = operations;
        for &(from, to, reason) in edges {
            list.push(from, to, reason);
            nodes = nodes.max(from.max(to) as usize + 1);
        }
        let graph = Graph::new(nodes, &[list]);
        // All operations overlap, so only the explicit edges impose a real-time order.
        let (times, processes) = (vec![(0, u32::MAX); operations], vec![0; operations]);
        let start_events = vec![0; nodes];
        let component = Component { graph, times, processes, start_events };
        find_cycles(&component)
            .iter()
            .map(|cycle| format!("{:?} {:?} {}", cycle.family, cycle.class, cycle.edges.len()))
            .collect()
    }

    #[test]
    fn each_cycle_class_is_distinguished() {
        let cases: [(&[StartEdge], &str); 10] = [
            (&[(0, 1, WriteWrite), (1, 0, WriteWrite)], "Plain G0 2"),
            (&[(0, 1, WriteWrite), (1, 0, WriteRead)], "Plain G1c 2"),
            (&[(0, 1, ReadWrite), (1, 2, WriteWrite), (2, 0, WriteRead)], "Plain GSingle 3"),
            (&[(0, 1, ReadWrite), (1, 0, ReadWrite)], "Plain G2Item 2"),
            (
                &[(0, 1, ReadWrite), (1, 2, WriteRead), (2, 3, ReadWrite), (3, 0, WriteRead)],
                "Plain GNonadjacent 4",
            ),
            (
                &[(0, 1, ReadWrite), (1, 2, ReadWrite), (2, 3, WriteRead), (3, 0, WriteRead)],
                "Plain G2Item 4",
            ),
            (
                &[
                    (0, 1, ReadWrite),
                    (1, 2, WriteRead),
                    (2, 3, ReadWrite),
                    (3, 0, WriteRead),
                    (1, 3, ReadWrite),
                ],
                "Plain GNonadjacent 4",
            ),
            (&[(0, 1, WriteWrite), (1, 0, Process)], "Process G0 2"),
            (&[(0, 1, ReadWrite), (1, 0, Process)], "Process GSingle 2"),
            (&[(0, 1, ReadWrite), (1, 2, ReadWrite), (2, 0, Process)], "Process G2Item 3"),
        ];
        for (edges, expected) in cases {
            assert_eq!(names(edges, 4), [expected], "{edges:?}");
        }
        assert!(names(&[(0, 1, WriteWrite), (1, 2, ReadWrite), (0, 2, Realtime)], 3).is_empty());
    }

    #[test]
    fn only_most_severe_class_per_family_is_reported() {
        let edges = [
            (0, 1, ReadWrite),
            (1, 0, ReadWrite),
            (1, 0, Process),
            (2, 3, WriteWrite),
            (3, 2, WriteRead),
            (3, 0, WriteRead),
            (1, 2, WriteRead),
        ];
        assert_eq!(names(&edges, 4), ["Plain G1c 2"]);
        assert_eq!(names(&edges[..3], 2), ["Plain G2Item 2", "Process GSingle 2"]);
    }
}
