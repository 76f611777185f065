//! Builds the dependency graph of a history and reports its cycles as anomalies.

use std::collections::BTreeMap;

use super::realtime::realtime_edges;
use crate::graph::{Component, EdgeList, EdgeMask, FoundCycle, Graph, components, find_cycles};
use crate::history::{History, OperationId, Outcome};
use crate::verdict::{Anomaly, AnomalyKind, CycleEdge, EdgeReason, Statistics};

const ALL: EdgeMask = EdgeMask::new(&[
    EdgeReason::WriteWrite,
    EdgeReason::WriteRead,
    EdgeReason::ReadWrite,
    EdgeReason::Realtime,
]);

/// Finds the dependency cycles in the graph formed by the data dependencies in `edges` and the
/// real-time order of `history`. Returns them as anomalies that have no explanation text yet, with
/// the graph's size statistics.
pub(super) fn cyclic_anomalies(
    history: &History,
    mut edges: Vec<EdgeList>,
) -> (Vec<Anomaly>, Statistics) {
    let (realtime, instants) = realtime_edges(history);
    edges.push(realtime);
    let graph = Graph::new(history.operation_count() + instants.len(), &edges);
    drop(edges);
    let parts = components(&graph, ALL);
    let statistics = Statistics {
        operations: history.operation_count(),
        keys: history.key_count(),
        edges: graph.edge_count(),
        components: parts.len(),
    };
    let mut found = Vec::new();
    for part in &parts {
        let component = extract_component(history, &graph, &instants, part);
        found.extend(find_cycles(&component).iter().map(|cycle| anomaly(cycle, part)));
    }
    (found, statistics)
}

/// Copies the strongly connected component with the sorted nodes `part` out of `graph`, and adds
/// process-order edges. The full graph omits them, because real-time order implies process order.
/// `instants` gives the event index of each auxiliary node that represents a point in time.
fn extract_component(
    history: &History,
    graph: &Graph,
    instants: &[u32],
    part: &[u32],
) -> Component {
    let operation_count = part.partition_point(|&node| (node as usize) < history.operation_count());
    let mut edges = EdgeList::default();
    for (index, &node) in part.iter().enumerate() {
        for (target, reason) in graph.edges(node) {
            if let Ok(target) = part.binary_search(&target) {
                edges.push(index as u32, target as u32, reason);
            }
        }
    }
    let mut last_of_process: BTreeMap<u32, u32> = BTreeMap::new();
    let mut times: Vec<(u32, u32)> = Vec::with_capacity(operation_count);
    let mut processes = Vec::with_capacity(operation_count);
    for (index, &node) in part[..operation_count].iter().enumerate() {
        let operation = history.operation(OperationId(node));
        times.push((operation.invoked, operation.deadline()));
        processes.push(operation.process);
        // Library callers may run concurrent operations on one process, and those are unordered.
        if let Some(&before) = last_of_process.get(&operation.process)
            && times[before as usize].1 < operation.invoked
        {
            edges.push(before, index as u32, EdgeReason::Process);
        }
        // An operation with an unknown outcome may take effect after the process's later
        // operations.
        if operation.outcome == Outcome::Ok {
            last_of_process.insert(operation.process, index as u32);
        }
    }
    let of_operations = times.iter().map(|(began, _)| *began);
    let of_instants = part[operation_count..]
        .iter()
        .map(|&node| instants[node as usize - history.operation_count()]);
    let start_events = of_operations.chain(of_instants).collect();
    Component { graph: Graph::new(part.len(), &[edges]), times, processes, start_events }
}

fn anomaly(cycle: &FoundCycle, part: &[u32]) -> Anomaly {
    let kind = AnomalyKind::Cycle(cycle.family, cycle.class);
    let operations: Vec<OperationId> =
        cycle.edges.iter().map(|(node, _)| OperationId(part[*node as usize])).collect();
    let successors = operations.iter().cycle().skip(1);
    let cycle = cycle
        .edges
        .iter()
        .zip(operations.iter().zip(successors))
        .map(|((_, reason), (&from, &to))| {
            let (reason, explanation) = (*reason, String::new());
            CycleEdge { from, to, reason, explanation }
        })
        .collect();
    Anomaly { kind, operations, explanation: Vec::new(), cycle }
}
