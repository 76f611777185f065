//! Finds a shortest cycle by breadth-first search from a start edge back to its source.

use super::Graph;
use super::cycle_search::CycleRule;
use crate::verdict::EdgeReason;

/// An edge that can start a cycle, as `(from, to, reason)`.
pub(super) type StartEdge = (u32, u32, EdgeReason);

/// Per-state buffers that are reused across breadth-first searches. A state is `2 * node`, plus 1
/// if the node was entered through an anti-dependency and the rule forbids adjacent ones.
pub(super) struct BfsScratch {
    /// The visited marks: for each search state, the sequence number of the last search that
    /// visited it. Using numbers avoids clearing the vector between searches.
    seen: Vec<u32>,
    parents: Vec<(u32, EdgeReason)>,
    epoch: u32,
}

impl BfsScratch {
    pub fn new(states: usize) -> BfsScratch {
        BfsScratch {
            seen: vec![0; states],
            parents: vec![(0, EdgeReason::WriteWrite); states],
            epoch: 0,
        }
    }
}

/// An iterative-deepening search for a shortest cycle within one subcomponent.
pub(super) struct CycleBfs<'a> {
    graph: &'a Graph,
    rule: CycleRule,
    part_of: &'a [u32],
    part: u32,
    scratch: &'a mut BfsScratch,
    /// Node positions that increase along every edge of the cycle except the first, for pruning.
    positions: Option<&'a [u32]>,
    steps: u64,
}

/// Number of edge visits at one depth after which the search settles for the best cycle found so
/// far.
const STEPS_AFTER_FOUND: u64 = 20_000_000;
/// Number of edge visits without finding a cycle after which the search drops the depth limit and
/// accepts any cycle.
const STEPS_BEFORE_FOUND: u64 = 200_000_000;

impl<'a> CycleBfs<'a> {
    /// Creates a search for cycles that satisfy `rule` within one strongly connected subcomponent.
    /// `part_of` maps each search state to its subcomponent ID, and `part` is the ID of the one to
    /// search.
    pub fn new(
        graph: &'a Graph,
        rule: CycleRule,
        part_of: &'a [u32],
        part: u32,
        scratch: &'a mut BfsScratch,
    ) -> CycleBfs<'a> {
        CycleBfs { graph, rule, part_of, part, scratch, positions: None, steps: 0 }
    }

    /// Makes the search skip nodes positioned after the cycle's first node. `positions` must
    /// increase along every edge of the cycle except the first.
    pub fn prune_with(&mut self, positions: &'a [u32]) {
        self.positions = Some(positions);
    }

    /// Returns the shortest cycle that begins with one of `starts`, as nodes with the type of their
    /// outgoing edge, or `None` if there is no cycle. The result may not be the shortest if a step
    /// limit is reached.
    pub fn shortest(&mut self, starts: &[StartEdge]) -> Option<Vec<(u32, EdgeReason)>> {
        if starts.is_empty() {
            return None;
        }
        let states = self.graph.node_count() * 2;
        let mut depth = 1;
        let mut steps_before = 0;
        loop {
            let mut best: Option<Vec<(u32, EdgeReason)>> = None;
            self.steps = 0;
            let accepts_any = steps_before > STEPS_BEFORE_FOUND;
            for start in starts {
                let limit = best.as_ref().map_or(depth, |best| best.len() - 2);
                if let Some(cycle) = self.close_cycle(*start, limit) {
                    best = Some(cycle);
                }
                let is_shortest = best.as_ref().is_some_and(|best| best.len() == 2);
                let is_enough = accepts_any || self.steps > STEPS_AFTER_FOUND;
                if is_shortest || best.is_some() && is_enough {
                    break;
                }
            }
            if best.is_some() || depth > states {
                return best;
            }
            steps_before += self.steps;
            depth = match depth {
                _ if steps_before > STEPS_BEFORE_FOUND => states + 1,
                0..8 => depth + 1,
                _ => depth * 2,
            };
        }
    }

    /// Searches breadth-first for a cycle that consists of the edge `start` and at most `depth`
    /// further edges. Returns each node of the cycle with the type of its outgoing edge, or `None`
    /// if there is no such cycle.
    fn close_cycle(&mut self, start: StartEdge, depth: usize) -> Option<Vec<(u32, EdgeReason)>> {
        let (origin, first, reason) = start;
        self.scratch.epoch += 1;
        let epoch = self.scratch.epoch;
        let entered = self.state(first, reason);
        self.scratch.seen[entered as usize] = epoch;
        let origin_position = self.positions.map(|positions| positions[origin as usize]);
        let mut frontier = vec![entered];
        for _ in 0..depth {
            let mut next = Vec::new();
            for state in frontier {
                let adjacent = self.rule.nonadjacent && state & 1 == 1;
                for (target, reason) in self.graph.edges(state / 2) {
                    self.steps += 1;
                    let is_anti = reason.is_anti_dependency();
                    if !self.rule.mask.contains(reason) || adjacent && is_anti {
                        continue;
                    }
                    if target == origin && !(self.rule.nonadjacent && is_anti) {
                        return Some(self.cycle(start, state, reason));
                    }
                    let position = self.positions.map(|positions| positions[target as usize]);
                    if position > origin_position {
                        continue;
                    }
                    let reached = self.state(target, reason);
                    let is_inside = self.part_of[reached as usize] == self.part;
                    if is_inside && self.scratch.seen[reached as usize] != epoch {
                        self.scratch.seen[reached as usize] = epoch;
                        self.scratch.parents[reached as usize] = (state, reason);
                        next.push(reached);
                    }
                }
            }
            if next.is_empty() {
                return None;
            }
            frontier = next;
        }
        None
    }

    fn state(&self, node: u32, reason: EdgeReason) -> u32 {
        node * 2 + u32::from(self.rule.nonadjacent && reason.is_anti_dependency())
    }

    fn cycle(&self, start: StartEdge, last: u32, closing: EdgeReason) -> Vec<(u32, EdgeReason)> {
        let (origin, first, reason) = start;
        let entered = self.state(first, reason);
        let mut edges = vec![(last / 2, closing)];
        let mut state = last;
        while state != entered {
            let (parent, reason) = self.scratch.parents[state as usize];
            edges.push((parent / 2, reason));
            state = parent;
        }
        edges.push((origin, reason));
        edges.reverse();
        edges
    }
}
