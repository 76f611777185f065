//! Checks the linearizability of registers with `basalt-jepsen`.

use basalt_jepsen::history::{self, Atom, Function, Step};
use basalt_jepsen::{CheckOptions, check_register};

use super::transactions::describe_anomaly;
use crate::workload::{Entry, History, Op, Outcome};

/// Checks that the history of every register is linearizable.
pub fn check(history: &History) -> Result<(), String> {
    let (theirs, invocations) = to_jepsen_history(history)?;
    let verdict = check_register(&theirs, &CheckOptions::default())
        .map_err(|error| format!("the checker cannot read the history: {error}"))?;
    if verdict.is_clean() { Ok(()) } else { Err(describe_anomaly(&verdict, &invocations)) }
}

/// Converts the register operations to a `basalt-jepsen` history, in which the initial
/// value of a register is nil instead of 0. Also returns the invocation of each operation. Fails if
/// a successful read has no value.
fn to_jepsen_history(ours: &History) -> Result<(history::History, Vec<&Entry>), String> {
    let (mut theirs, mut invocations) = (history::History::new(), Vec::new());
    let mut open = std::collections::BTreeMap::new();
    for entry in &ours.entries {
        let (key, written) = match entry.op {
            Op::Write { key, value } => (key, Some(value)),
            Op::Read { key } => (key, None),
            _ => continue,
        };
        let key = Atom::from(key as i64);
        let step = match (written, &entry.outcome) {
            (Some(value), _) => Step::Write { key, value: Atom::from(value) },
            (None, Outcome::Ok(rows)) => {
                let Some(&(_, Some(value))) = rows.first() else {
                    return Err(format!("{:?} returned {rows:?}", entry.op));
                };
                Step::Read { key, value: Some(if value == 0 { Atom::NIL } else { value.into() }) }
            }
            (None, _) => Step::Read { key, value: None },
        };
        let time_ns = entry.time_ns as i64;
        let outcome = match entry.outcome {
            Outcome::Invoked => {
                let function = if written.is_some() { Function::Write } else { Function::Read };
                let process = Atom::from(i64::from(entry.process));
                open.insert(entry.process, theirs.invoke(process, time_ns, function, &[step]));
                invocations.push(entry);
                continue;
            }
            Outcome::Ok(_) => history::Outcome::Ok,
            Outcome::Fail(_) => history::Outcome::Fail,
            Outcome::Info(_) => history::Outcome::Info,
        };
        if let Some(id) = open.remove(&entry.process) {
            theirs.complete(id, time_ns, outcome, &[step]);
        }
    }
    Ok((theirs, invocations))
}
