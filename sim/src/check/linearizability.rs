//! Checks the linearizability of registers with `basalt-jepsen`. A pair of rows is one register.

use basalt_jepsen::history::{self, Atom, Function, Step};
use basalt_jepsen::{CheckOptions, check_register};

use super::transactions::describe_anomaly;
use crate::workload::{Entry, History, Op, Outcome};

/// Checks that the history of every register and row pair is linearizable.
pub fn check(history: &History) -> Result<(), String> {
    let (theirs, invocations) = to_jepsen_history(history)?;
    let verdict = check_register(&theirs, &CheckOptions::default())
        .map_err(|error| format!("the checker cannot read the history: {error}"))?;
    if verdict.is_clean() { Ok(()) } else { Err(describe_anomaly(&verdict, &invocations)) }
}

/// Converts the register and pair operations to a `basalt-jepsen` history, in which the initial
/// value of a register is nil instead of 0. Also returns the invocation of each operation. Fails if
/// a successful read has no value.
fn to_jepsen_history(ours: &History) -> Result<(history::History, Vec<&Entry>), String> {
    let (mut theirs, mut invocations) = (history::History::new(), Vec::new());
    let mut open = std::collections::BTreeMap::new();
    for entry in &ours.entries {
        // Map registers to even keys and pairs to odd keys.
        let (key, written) = match entry.op {
            Op::Write { key, value } => (key * 2, Some(value)),
            Op::Read { key } => (key * 2, None),
            Op::PairWrite { pair, value } => (pair * 2 + 1, Some(value)),
            Op::PairRead { pair } => (pair * 2 + 1, None),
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a history from (operation, start, end) triples, where the operation is written like
    /// `w5` or `r5`. An end of 0 means an unknown outcome.
    fn history(operations: &[(&str, u64, u64)]) -> History {
        let mut entries = Vec::new();
        for (process, (label, start, end)) in (0..).zip(operations) {
            let value: i64 = label[1..].parse().unwrap();
            let is_read = label.starts_with('r');
            let op = if is_read { Op::Read { key: 1 } } else { Op::Write { key: 1, value } };
            let rows = if is_read { vec![(1, Some(value))] } else { vec![] };
            let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op, outcome };
            entries.push(entry(*start, Outcome::Invoked));
            if *end > 0 {
                entries.push(entry(*end, Outcome::Ok(rows)));
            }
        }
        entries.sort_by_key(|entry| entry.time_ns);
        History { entries, ..History::default() }
    }

    fn is_linearizable(operations: &[(&str, u64, u64)]) -> bool {
        check(&history(operations)).is_ok()
    }

    #[test]
    fn known_histories() {
        assert!(is_linearizable(&[("w1", 1, 2), ("r1", 3, 4)]));
        assert!(!is_linearizable(&[("w1", 1, 2), ("r0", 3, 4)]), "stale read");
        assert!(is_linearizable(&[("w1", 1, 4), ("r0", 2, 3)]), "concurrent: may be before");
        assert!(!is_linearizable(&[("w1", 1, 9), ("r1", 2, 3), ("r0", 4, 5)]), "seen, then unseen");
        assert!(
            is_linearizable(&[("w1", 1, 0), ("r0", 5, 6), ("r1", 7, 8)]),
            "unknown, took effect late"
        );
        assert!(
            !is_linearizable(&[("w1", 1, 0), ("r1", 5, 6), ("r0", 7, 8)]),
            "unknown, seen, then lost"
        );
        assert!(!is_linearizable(&[("w1", 1, 2), ("w2", 3, 4), ("r1", 5, 6)]), "lost write");
        assert!(!is_linearizable(&[("r1", 1, 2), ("w1", 3, 4)]), "read before the write began");
        assert!(!is_linearizable(&[("r7", 1, 2)]), "value never written");
    }
}
