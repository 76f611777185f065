//! Shortens a cycle before it is reported.
//!
//! To keep the graph small, real-time order is stored as a chain of instants and process order as a
//! chain of consecutive operations. A search may therefore return a long path where a single
//! transitive edge would do:
//!
//! ```text
//!   T1 -process-> T2 -process-> … -process-> T9 -rw-> T1    is    T1 -process-> T9 -rw-> T1
//! ```
//!
//! The first pass finds the shortest path along the cycle, with shortcuts from any operation to one
//! that follows it in process or real-time order. It keeps the first edge, which determines the
//! cycle's class. The second pass searches the few remaining operations for the shortest cycle
//! among them.

use std::collections::BTreeMap;

use super::bfs::{BfsScratch, CycleBfs};
use super::cycle_search::{Component, CycleRule, start_edges};
use super::{EdgeList, Graph};
use crate::verdict::EdgeReason;

type Cycle = Vec<(u32, EdgeReason)>;

/// The maximum number of operations in a cycle that is searched for a shorter cycle among the same
/// operations. That search takes quadratic time.
const OPERATIONS_MAX: usize = 64;

/// Returns a cycle that satisfies `rule` and uses a subset of the operations of `cycle`, without
/// instants.
///
/// The component must contain no cycle of a more severe class in the rule's family. A shortcut
/// removes edges and adds no data dependency, so it then cannot change the cycle's class.
pub(super) fn shorten_cycle(
    component: &Component,
    cycle: &[(u32, EdgeReason)],
    rule: CycleRule,
) -> Cycle {
    let cycle = take_shortcuts(component, cycle, rule);
    match cycle.len() {
        0..=OPERATIONS_MAX => shortest_among(component, &cycle, rule),
        _ => cycle,
    }
}

/// The last hop and total length of the shortest path to a position on the cycle.
#[derive(Clone, Copy)]
struct PathStep {
    steps: u32,
    from: usize,
    reason: EdgeReason,
}

fn take_shortcuts(component: &Component, cycle: &[(u32, EdgeReason)], rule: CycleRule) -> Cycle {
    // Instants can be dropped, because a real-time edge into an instant continues as a real-time
    // edge to the next operation.
    let path: Cycle =
        cycle.iter().copied().filter(|(node, _)| component.is_operation(*node)).collect();
    let node_at = |position: usize| path[position % path.len()].0 as usize;
    let mut reached = vec![PathStep { steps: 0, from: 0, reason: path[0].1 }];
    let mut frontier = ShortcutFrontier::default();
    let mut process_frontiers: BTreeMap<u32, ShortcutFrontier> = BTreeMap::new();
    for position in 1..=path.len() {
        let node = node_at(position);
        let (began, ends) = component.times[node];
        let process_frontier = process_frontiers.entry(component.processes[node]).or_default();
        let step = |(steps, from), reason| PathStep { steps: steps + 1, from, reason };
        let along = step((reached[position - 1].steps, position - 1), path[position - 1].1);
        let shortcuts =
            [(&*process_frontier, EdgeReason::Process), (&frontier, EdgeReason::Realtime)];
        let best = shortcuts
            .into_iter()
            .filter(|(_, reason)| rule.mask.contains(*reason))
            .filter_map(|(frontier, reason)| Some(step(frontier.fewest_before(began)?, reason)))
            .fold(along, |best, jump| if jump.steps < best.steps { jump } else { best });
        reached.push(best);
        frontier.insert(ends, best.steps, position);
        process_frontier.insert(ends, best.steps, position);
    }
    let mut short = Vec::new();
    let mut position = path.len();
    while position > 0 {
        let PathStep { from, reason, .. } = reached[position];
        short.push((path[from].0, reason));
        position = from;
    }
    short.reverse();
    short
}

/// A Pareto frontier of cycle positions, as a map from completion event to `(steps, position)`. An
/// entry is kept only if it takes fewer steps to reach than every entry that completed earlier.
#[derive(Default)]
struct ShortcutFrontier(BTreeMap<u32, (u32, usize)>);

impl ShortcutFrontier {
    /// Returns `(steps, position)` of the entry with the fewest steps among those that completed
    /// before `time`.
    fn fewest_before(&self, time: u32) -> Option<(u32, usize)> {
        self.0.range(..time).next_back().map(|(_, known)| *known)
    }

    fn insert(&mut self, time: u32, steps: u32, position: usize) {
        let is_fewest = |known: Option<(u32, usize)>| known.is_none_or(|(known, _)| steps < known);
        if !is_fewest(self.0.range(..=time).next_back().map(|(_, known)| *known)) {
            return;
        }
        while let Some((&later, &(known, _))) = self.0.range(time..).next()
            && steps <= known
        {
            self.0.remove(&later);
        }
        self.0.insert(time, (steps, position));
    }
}

/// Returns the shortest cycle in `component` that satisfies `rule` and uses only operations of
/// `cycle`.
fn shortest_among(component: &Component, cycle: &[(u32, EdgeReason)], rule: CycleRule) -> Cycle {
    let mut operations: Vec<u32> = cycle.iter().map(|(node, _)| *node).collect();
    operations.sort_unstable();
    operations.dedup();
    let small = induced_subgraph(component, &operations);
    let all: Vec<u32> = (0..operations.len() as u32).collect();
    let starts = start_edges(&small, &all, &rule, |_| true);
    let states = operations.len() * 2;
    let (everywhere, mut scratch) = (vec![0; states], BfsScratch::new(states));
    let mut walk = CycleBfs::new(&small.graph, rule, &everywhere, 0, &mut scratch);
    let shortest = walk.shortest(&starts).expect("the subgraph contains the original cycle");
    shortest.into_iter().map(|(node, reason)| (operations[node as usize], reason)).collect()
}

/// Returns the subgraph induced by the sorted `operations`, with an explicit edge for every pair
/// that is in process or real-time order.
fn induced_subgraph(component: &Component, operations: &[u32]) -> Component {
    let times: Vec<(u32, u32)> = operations.iter().map(|&n| component.times[n as usize]).collect();
    let processes: Vec<u32> = operations.iter().map(|&n| component.processes[n as usize]).collect();
    let start_events = times.iter().map(|(began, _)| *began).collect();
    let mut edges = EdgeList::default();
    for (from, &node) in operations.iter().enumerate() {
        for (target, reason) in component.graph.edges(node) {
            if let Ok(to) = operations.binary_search(&target) {
                edges.push(from as u32, to as u32, reason);
            }
        }
        for to in (0..operations.len()).filter(|&to| times[from].1 < times[to].0) {
            if processes[from] == processes[to] {
                edges.push(from as u32, to as u32, EdgeReason::Process);
            }
            edges.push(from as u32, to as u32, EdgeReason::Realtime);
        }
    }
    Component { graph: Graph::new(operations.len(), &[edges]), times, processes, start_events }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::{CycleClass, CycleFamily};
    use EdgeReason::{Process, ReadWrite, Realtime, WriteRead};

    /// Returns a G-single cycle through a chain of sequential operations on two alternating
    /// processes. Each operation reads its predecessor's write, and the last misses the first one's
    /// write.
    fn chain(length: u32) -> (Component, Cycle) {
        let mut edges = EdgeList::default();
        let mut cycle = vec![(length - 1, ReadWrite)];
        for node in 0..length - 1 {
            edges.push(node, node + 1, WriteRead);
            cycle.push((node, WriteRead));
        }
        edges.push(length - 1, 0, ReadWrite);
        let graph = Graph::new(length as usize, &[edges]);
        let times = (0..length).map(|node| (2 * node, 2 * node + 1)).collect();
        let processes = (0..length).map(|node| node % 2).collect();
        let start_events = (0..length).map(|node| 2 * node).collect();
        (Component { graph, times, processes, start_events }, cycle)
    }

    #[test]
    fn shortcuts_use_only_the_order_of_the_family() {
        for length in [10, 100_000] {
            let (component, cycle) = chain(length);
            let short = |family| {
                shorten_cycle(&component, &cycle, CycleRule::new(family, CycleClass::GSingle))
            };
            let last = length - 1;
            assert_eq!(short(CycleFamily::Realtime), [(last, ReadWrite), (0, Realtime)]);
            let by_process = short(CycleFamily::Process);
            assert_eq!(by_process.len(), 3, "{by_process:?}");
            assert_eq!(by_process.iter().filter(|(_, reason)| *reason == Process).count(), 1);
        }
    }

    #[test]
    fn plain_cycle_is_not_shortened() {
        let (component, cycle) = chain(1000);
        let rule = CycleRule::new(CycleFamily::Plain, CycleClass::GSingle);
        assert_eq!(shorten_cycle(&component, &cycle, rule), cycle);
    }

    #[test]
    fn frontier_keeps_entries_with_fewest_steps() {
        let mut frontier = ShortcutFrontier::default();
        for (time, steps, position) in [(5, 3, 1), (9, 2, 2), (7, 3, 3), (12, 2, 4), (8, 1, 5)] {
            frontier.insert(time, steps, position);
        }
        let before = |time| frontier.fewest_before(time);
        assert_eq!(
            [5, 6, 8, 9, 100].map(before),
            [None, Some((3, 1)), Some((3, 1)), Some((1, 5)), Some((1, 5))]
        );
    }
}
