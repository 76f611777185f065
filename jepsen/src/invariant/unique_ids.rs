//! The unique ID checker: no ID may be generated twice.

use crate::history::{Atom, History, OperationId, Outcome, StepKind};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, Statistics, Verdict};

/// Checks that the values of all successful generate operations are distinct.
///
/// # Errors
/// Fails if the history contains any other kind of step.
pub fn check_unique_ids(history: &History, options: &CheckOptions) -> Result<Verdict, CheckError> {
    let mut generated: Vec<(Atom, OperationId)> = Vec::new();
    for (id, operation) in history.operations() {
        for step in history.steps_of(operation) {
            if step.kind != StepKind::Generate {
                let description = history.describe(id);
                return Err(CheckError(format!("not a generated value: {description}")));
            }
            if operation.outcome == Outcome::Ok {
                generated.push((step.atom(), id));
            }
        }
    }
    generated.sort_unstable();
    let mut found = Vec::new();
    for duplicates in generated.chunk_by(|a, b| a.0 == b.0).filter(|same| same.len() >= 2) {
        let operations: Vec<OperationId> = duplicates.iter().map(|(_, id)| *id).collect();
        let explanation = history.describe_all(&operations);
        found.push(Anomaly {
            kind: AnomalyKind::DuplicateId,
            operations,
            explanation,
            cycle: Vec::new(),
        });
    }
    let operations = history.operation_count();
    let statistics = Statistics { operations, keys: 1, ..Statistics::default() };
    Ok(Verdict::new(found, options, &[], statistics))
}
