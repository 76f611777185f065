//! Generates the explanations of transactional anomalies.
//!
//! A faulty database can produce millions of anomalies, of which only a few are printed. Operations
//! and cycle edges are therefore described only for the examples that the verdict keeps.

use crate::history::{History, OperationId};
use crate::verdict::{
    Anomaly, AnomalyKind, CheckOptions, CycleEdge, EdgeReason, Model, Statistics, Verdict,
};

/// A callback that explains the data dependency of the given type from one operation to another.
pub(super) type Explain<'a> = &'a dyn Fn(OperationId, OperationId, EdgeReason) -> String;

/// Maximum number of edges explained per cycle.
const EDGES_MAX: usize = 40;

/// Creates a noncyclic anomaly from the operations involved and a one-line reason.
pub(super) fn anomaly(kind: AnomalyKind, operations: Vec<OperationId>, reason: String) -> Anomaly {
    Anomaly { kind, operations, explanation: vec![reason], cycle: Vec::new() }
}

/// Builds the verdict for a transactional history from the anomalies in `found`. Each anomaly that
/// is kept as an example gets descriptions of its operations and cycle edges, with `explain`
/// describing the data dependencies.
pub(super) fn build_verdict(
    history: &History,
    found: Vec<Anomaly>,
    statistics: Statistics,
    options: &CheckOptions,
    explain: Explain<'_>,
) -> Verdict {
    let mut verdict = Verdict::new(found, options, &Model::TRANSACTIONAL, statistics);
    for anomaly in &mut verdict.anomalies {
        let mut lines = history.describe_all(&anomaly.operations);
        for edge in anomaly.cycle.iter_mut().take(EDGES_MAX) {
            edge.explanation = explain_edge(history, edge, explain);
            let CycleEdge { from, to, reason, explanation } = edge;
            lines.push(format!("T{} -{}-> T{}: {explanation}", from.0, reason.name(), to.0));
        }
        lines.append(&mut anomaly.explanation);
        anomaly.explanation = lines;
    }
    verdict
}

fn explain_edge(history: &History, edge: &CycleEdge, explain: Explain<'_>) -> String {
    let CycleEdge { from, to, reason, .. } = *edge;
    match reason {
        EdgeReason::Process => format!(
            "process {} ran T{} before T{}",
            history.names.text(history.process_atom(history.operation(from).process)),
            from.0,
            to.0
        ),
        EdgeReason::Realtime => format!(
            "T{} ended at event {}, before T{} began at event {}",
            from.0,
            history.operation(from).completed,
            to.0,
            history.operation(to).invoked
        ),
        _ => explain(from, to, reason),
    }
}
