//! The long-fork checker. Every key is written once, and no two reads may observe two writes in
//! opposite orders.
//!
//! ```text
//!   T1 writes x    T2 writes y    T3 reads x, not y    T4 reads y, not x
//! ```
//!
//! Parallel snapshot isolation allows this anomaly, and snapshot isolation forbids it (Sovran et
//! al., *Transactional storage for geo-replicated systems*, 2011). The checker records the first
//! read of each ordered pair of keys, so a read of `k` keys takes O(k²) time.

use std::collections::BTreeMap;

use super::explain::{anomaly, build_verdict};
use crate::history::{Atom, History, KeyId, OperationId, Outcome, PackedStep, StepKind};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, Statistics, Verdict};

/// Checks a history of single-key writes and multi-key reads for long forks, aborted reads and
/// garbage reads.
///
/// # Errors
/// Fails if a key has two writes that did not fail, or if a step is neither a write nor a read.
pub fn check_long_fork(history: &History, options: &CheckOptions) -> Result<Verdict, CheckError> {
    let written = writes(history)?;
    let found = find_forks(history, &written);
    let statistics = Statistics {
        operations: history.operation_count(),
        keys: history.key_count(),
        ..Statistics::default()
    };
    Ok(build_verdict(history, found, statistics, options, &|_, _, _| String::new()))
}

/// The single write to a key.
#[derive(Clone, Copy)]
struct KeyWrite {
    writer: OperationId,
    value: Atom,
}

/// Returns the write to each key, if there is one. A failed write is returned only if the key has
/// no other kind.
fn writes(history: &History) -> Result<Vec<Option<KeyWrite>>, CheckError> {
    let mut written: Vec<Option<KeyWrite>> = vec![None; history.key_count()];
    let has_failed = |id: OperationId| history.operation(id).outcome == Outcome::Fail;
    for (id, operation) in history.operations() {
        for step in history.steps_of(operation) {
            let place = &mut written[step.key.0 as usize];
            match (step.kind, *place) {
                (StepKind::Read | StepKind::ReadUnknown, _) => {}
                (StepKind::Write, Some(before))
                    if !has_failed(before.writer) && !has_failed(id) =>
                {
                    let key = history.key_name(step.key);
                    return Err(CheckError(format!(
                        "T{} and T{} both write {key}; a long-fork history must write each key once",
                        before.writer.0, id.0
                    )));
                }
                (StepKind::Write, Some(_)) if has_failed(id) => {}
                (StepKind::Write, _) => *place = Some(KeyWrite { writer: id, value: step.atom() }),
                _ => {
                    let description = history.describe(id);
                    return Err(CheckError(format!("neither a read nor a write: {description}")));
                }
            }
        }
    }
    Ok(written)
}

/// A pair of keys for which one operation observed the write to the first but not the write to the
/// second.
type KeyPair = (KeyId, KeyId);

fn find_forks(history: &History, written: &[Option<KeyWrite>]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    // The first operation that observed each pair, or `None` once a fork on the pair has been
    // reported.
    let mut seen: BTreeMap<KeyPair, Option<OperationId>> = BTreeMap::new();
    for (id, steps) in history.committed() {
        let reads = steps.iter().filter(|step| step.kind == StepKind::Read);
        let (with, without): (Vec<&PackedStep>, Vec<&PackedStep>) =
            reads.partition(|step| !step.atom().is_nil());
        found.extend(with.iter().filter_map(|step| check_read_value(history, id, step, written)));
        for pair in with.iter().flat_map(|a| without.iter().map(move |b| (a.key, b.key))) {
            seen.entry(pair).or_insert(Some(id));
            let Some(opposite) = seen.get_mut(&(pair.1, pair.0)).and_then(Option::take) else {
                continue;
            };
            seen.insert(pair, None);
            found.push(fork_anomaly(history, pair, [opposite, id], written));
        }
    }
    found
}

/// Returns an anomaly if the read `step` of operation `id` saw a value that was never written
/// (garbage read) or whose write failed (G1a). `written` holds the single write to each key,
/// indexed by key.
fn check_read_value(
    history: &History,
    id: OperationId,
    step: &PackedStep,
    written: &[Option<KeyWrite>],
) -> Option<Anomaly> {
    let text = history.names.text(step.atom());
    match written[step.key.0 as usize].filter(|written| written.value == step.atom()) {
        None => {
            Some(anomaly(AnomalyKind::GarbageRead, vec![id], format!("{text} was never written")))
        }
        Some(KeyWrite { writer, .. }) if history.operation(writer).outcome == Outcome::Fail => {
            let description = format!("{text} was written by a failed operation");
            Some(anomaly(AnomalyKind::G1a, vec![writer, id], description))
        }
        Some(_) => None,
    }
}

/// Builds the long-fork anomaly in which the read `second` observed the write to key `one` but not
/// the write to `other`, and the read `first` observed the opposite. `written` holds each key's
/// write, so that both writers can be listed.
fn fork_anomaly(
    history: &History,
    (one, other): KeyPair,
    [first, second]: [OperationId; 2],
    written: &[Option<KeyWrite>],
) -> Anomaly {
    let name = |key: KeyId| history.key_name(key);
    let description = format!(
        "T{} saw {} without {}, and T{} saw {} without {}",
        first.0,
        name(other),
        name(one),
        second.0,
        name(one),
        name(other)
    );
    let writers = [one, other].map(|key| written[key.0 as usize].map(|written| written.writer));
    let operations = writers.into_iter().flatten().chain([first, second]).collect();
    anomaly(AnomalyKind::LongFork, operations, description)
}
