//! The result of a check: the anomalies found and the consistency models that they rule out.

mod anomaly;
mod model;

use std::fmt;

pub use anomaly::{Anomaly, AnomalyKind, CycleClass, CycleEdge, CycleFamily, EdgeReason};
pub use model::Model;

/// Options common to all checkers.
#[derive(Clone, Copy, Debug)]
pub struct CheckOptions {
    /// Number of threads to use. It does not affect the verdict.
    pub threads: usize,
    /// Maximum number of anomalies of each kind to keep as examples. All anomalies are counted.
    pub examples_max: usize,
}

impl Default for CheckOptions {
    fn default() -> CheckOptions {
        CheckOptions { threads: 1, examples_max: 4 }
    }
}

/// An error that prevents a verdict: the history is not valid for the checker's workload, or it is
/// too complex to decide.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CheckError(pub String);

/// The size of a checked history and of its dependency graph.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub operations: usize,
    pub keys: usize,
    /// Number of edges in the dependency graph, or 0 for checkers that build no graph.
    pub edges: usize,
    /// Number of strongly connected components with more than one node.
    pub components: usize,
}

/// The result of checking one history.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// Example anomalies, most severe first, with at most `examples_max` of each kind.
    pub anomalies: Vec<Anomaly>,
    /// The number of anomalies of each kind, most severe first.
    pub counts: Vec<(AnomalyKind, usize)>,
    /// The strongest consistency models that no anomaly rules out. Empty for invariant checkers.
    pub strongest: Vec<Model>,
    /// The weakest consistency models that are ruled out. All stronger models are ruled out too.
    pub ruled_out: Vec<Model>,
    pub statistics: Statistics,
    /// Number of anti-dependencies omitted from the graph because a version had too many readers
    /// and writers. If it is nonzero, anomalies may have been missed.
    pub edges_omitted: usize,
}

impl Verdict {
    /// Builds a verdict from the anomalies in `found`: counts them by kind, keeps as many examples
    /// as `options` allows, and determines which of the consistency models in `candidates` they
    /// rule out.
    pub(crate) fn new(
        found: Vec<Anomaly>,
        options: &CheckOptions,
        candidates: &[Model],
        statistics: Statistics,
    ) -> Verdict {
        let mut found = found;
        found.sort_by(|a, b| a.kind.cmp(&b.kind).then_with(|| a.operations.cmp(&b.operations)));
        let mut verdict = Verdict { statistics, ..Verdict::default() };
        for anomaly in found {
            match verdict.counts.last_mut() {
                Some((kind, count)) if *kind == anomaly.kind => *count += 1,
                _ => verdict.counts.push((anomaly.kind, 1)),
            }
            let count = verdict.counts.last().map_or(0, |(_, count)| *count);
            if count <= options.examples_max {
                verdict.anomalies.push(anomaly);
            }
        }
        let kinds: Vec<AnomalyKind> = verdict.counts.iter().map(|(kind, _)| *kind).collect();
        (verdict.strongest, verdict.ruled_out) = model::boundary(&kinds, candidates);
        verdict
    }

    /// Returns whether no anomaly was found.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns whether `model` permits every anomaly that was found.
    pub fn satisfies(&self, model: Model) -> bool {
        self.counts.iter().all(|(kind, _)| !model.forbids(*kind))
    }

    /// Returns the names of the anomaly kinds that were found, most severe first.
    pub fn names(&self) -> Vec<&'static str> {
        self.counts.iter().map(|(kind, _)| kind.name()).collect()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, count) in &self.counts {
            writeln!(f, "{} ({count}): {}", kind.name(), kind.description())?;
            for anomaly in self.anomalies.iter().filter(|anomaly| anomaly.kind == *kind) {
                write!(f, "{anomaly}")?;
            }
        }
        if self.edges_omitted > 0 {
            writeln!(
                f,
                "omitted: {} dependencies on versions with too many readers and writers",
                self.edges_omitted
            )?;
        }
        let names = |models: &[Model]| {
            models.iter().map(|model| model.name()).collect::<Vec<_>>().join(", ")
        };
        if !self.ruled_out.is_empty() {
            writeln!(f, "ruled out: {} and all stronger", names(&self.ruled_out))?;
        }
        if !self.strongest.is_empty() {
            writeln!(f, "not ruled out: {} and all weaker", names(&self.strongest))?;
        }
        Ok(())
    }
}
