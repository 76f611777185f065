//! The linearizability checker for registers. A history is linearizable if its operations have a
//! total order, consistent with real time, in which every read returns the latest write and every
//! compare-and-set finds its expected value.
//!
//! Linearizability is compositional (Herlihy and Wing 1990), so each key is checked separately.
//! [`zone_check`] does so in O(n log n) if every value is written once and there is no
//! compare-and-set, and [`linearizability_search`] handles all other cases. An operation with an
//! unknown outcome may take effect at any time after its invocation, or never. Every register
//! starts as nil.

mod linearizability_search;
mod zone_check;

use std::ops::Range;

use crate::history::{
    Atom, DenseIndex, History, KeyId, NEVER, OperationId, Outcome, PackedStep, StepKind,
};
use crate::parallel::{map_parts, ranges};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, Model, Statistics, Verdict};

/// One operation on one register. Values are dense indexes in order of first appearance, with nil
/// as 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegisterOp {
    pub id: OperationId,
    pub action: Action,
    pub invoked: u32,
    /// The event index by which the operation has definitely taken effect, or `NEVER` if its
    /// outcome is unknown.
    pub deadline: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read(u32),
    Write(u32),
    Swap { old: u32, new: u32 },
}

const NIL_VALUE: u32 = 0;

/// A counterexample to linearizability: the operations involved and an explanation.
#[derive(Debug)]
pub(crate) struct Counterexample {
    pub operations: Vec<OperationId>,
    pub explanation: String,
}

/// The operations on one key in invocation order, and the dense indexes of its values.
struct Register {
    key: KeyId,
    calls: Vec<RegisterOp>,
    values: DenseIndex,
}

/// Checks that every register in the history is linearizable.
///
/// # Errors
/// Fails if an operation is not a read, write or compare-and-set of a single key, or if the search
/// exceeds its limits.
pub fn check_register(history: &History, options: &CheckOptions) -> Result<Verdict, CheckError> {
    let registers = split_by_key(history)?;
    let statistics = Statistics {
        operations: history.operation_count(),
        keys: registers.len(),
        ..Statistics::default()
    };
    let mut found = Vec::new();
    for (register, result) in registers.iter().zip(check_all(&registers, options.threads)?) {
        if let Some(counterexample) = result {
            found.push(nonlinearizable_anomaly(history, register, counterexample));
        }
    }
    Ok(Verdict::new(found, options, &[Model::Linearizable], statistics))
}

/// Groups the operations by key, dropping failed operations and reads without a result.
fn split_by_key(history: &History) -> Result<Vec<Register>, CheckError> {
    let mut registers: Vec<Option<Register>> = Vec::new();
    registers.resize_with(history.key_count(), || None);
    for (id, operation) in history.operations() {
        if operation.outcome == Outcome::Fail {
            continue;
        }
        let steps = history.steps_of(operation);
        let Some(first) = steps.first() else { continue };
        let register = registers[first.key.0 as usize].get_or_insert_with(|| {
            let mut values = DenseIndex::default();
            values.index(Atom::NIL);
            Register { key: first.key, calls: Vec::new(), values }
        });
        let Some(action) = action(steps, &mut register.values) else {
            return Err(CheckError(format!(
                "the register model supports only single-key reads, writes and compare-and-set: \
                 {}",
                history.describe(id)
            )));
        };
        let Some(action) = action.filter(|action| {
            operation.outcome == Outcome::Ok || !matches!(action, Action::Read(_))
        }) else {
            continue;
        };
        let deadline = operation.deadline();
        register.calls.push(RegisterOp { id, action, invoked: operation.invoked, deadline });
    }
    Ok(registers.into_iter().flatten().collect())
}

/// Converts an operation's steps to a read, write or compare-and-set, with each value replaced by
/// its index in `values`. Returns `None` if the steps are none of these, and `Some(None)` for a
/// read with an unknown result.
fn action(steps: &[PackedStep], values: &mut DenseIndex) -> Option<Option<Action>> {
    Some(match steps {
        [step] => match step.kind {
            StepKind::ReadUnknown => None,
            StepKind::Read => Some(Action::Read(values.index(step.atom()))),
            StepKind::Write => Some(Action::Write(values.index(step.atom()))),
            _ => return None,
        },
        [old, new] if old.kind == StepKind::Compare && new.kind == StepKind::Swap => {
            let (old, new) = (values.index(old.atom()), values.index(new.atom()));
            Some(Action::Swap { old, new })
        }
        _ => return None,
    })
}

type RegisterResult = Result<Option<Counterexample>, CheckError>;

/// Checks each register on up to `threads` threads. Returns one result per register, in order,
/// which is `None` if the register is linearizable.
fn check_all(
    registers: &[Register],
    threads: usize,
) -> Result<Vec<Option<Counterexample>>, CheckError> {
    let decide_range = |range: Range<u32>| -> Vec<RegisterResult> {
        registers[range.start as usize..range.end as usize].iter().map(check_one).collect()
    };
    let ranges = ranges(registers.len() as u32, threads);
    map_parts(ranges, decide_range).into_iter().flatten().collect()
}

fn check_one(register: &Register) -> RegisterResult {
    match zone_check::check(&register.calls, register.values.len()) {
        Some(result) => Ok(result),
        None => linearizability_search::check(&register.calls, register.values.len()),
    }
}

fn nonlinearizable_anomaly(
    history: &History,
    register: &Register,
    counterexample: Counterexample,
) -> Anomaly {
    let key = history.key_atom(register.key);
    let name = match key.is_nil() {
        true => "the register".to_string(),
        false => format!("register {}", history.names.text(key)),
    };
    let mut explanation = history.describe_all(&counterexample.operations);
    explanation.push(format!("{name}: {}", counterexample.explanation));
    Anomaly {
        kind: AnomalyKind::Nonlinearizable,
        operations: counterexample.operations,
        explanation,
        cycle: Vec::new(),
    }
}

#[cfg(test)]
mod tests;

/// The checkers rely on `NEVER` sorting after every real event index.
const _: () = assert!(NEVER == u32::MAX);
