//! Checks sequences and foreign keys.
//!
//! `nextval` must never return a value twice, or a value lower than one that was returned before
//! the call began. No child row may ever exist without its parent row.

use std::collections::BTreeSet;

use crate::workload::{History, Op, Outcome};

/// Checks all `nextval` results and orphan counts, and returns the first violation.
pub fn judge(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let mut given = BTreeSet::new();
    // Pairs of (end position, value). After sorting, each value is replaced by the running maximum.
    let mut known: Vec<(u64, i64)> = Vec::new();
    for operation in &operations {
        let Some((Outcome::Ok(rows), ended_at)) =
            operation.ended.map(|(entry, at)| (&entry.outcome, at))
        else {
            continue;
        };
        let client = operation.begun.client;
        match (operation.begun.op, rows.as_slice()) {
            (Op::TakeNumber, [(number, None)]) => {
                if !given.insert(*number) {
                    return Err(format!("c{client} got the duplicate sequence value {number}"));
                }
                known.push((ended_at, *number));
            }
            (Op::Orphans, [(0, None)]) => {}
            (op @ (Op::TakeNumber | Op::Orphans), rows) => {
                return Err(format!("c{client} {op:?} returned {rows:?}"));
            }
            _ => {}
        }
    }
    known.sort_unstable();
    let mut highest = i64::MIN;
    for (_, number) in &mut known {
        highest = highest.max(*number);
        *number = highest;
    }
    for operation in operations.iter().filter(|o| o.begun.op == Op::TakeNumber) {
        let Some(Outcome::Ok(rows)) = operation.outcome() else { continue };
        let before = known.partition_point(|(ended_at, _)| *ended_at < operation.begun_at);
        let before = before.checked_sub(1).map(|last| known[last].1);
        if let Some(higher) = before.filter(|higher| *higher > rows[0].0) {
            let (client, number) = (operation.begun.client, rows[0].0);
            return Err(format!(
                "c{client} got sequence value {number} after {higher} was returned"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Entry;

    fn gave(op: Op, number: i64) -> (u16, Op, Outcome) {
        (0, op, Outcome::Ok(vec![(number, None)]))
    }

    #[test]
    fn numbers_grow_and_there_is_one_of_each() {
        let run = |numbers: &[i64]| {
            judge(&History::one_by_one(numbers.iter().map(|number| gave(Op::TakeNumber, *number))))
        };
        assert_eq!(run(&[1, 2, 34]), Ok(()));
        assert!(run(&[1, 2, 2]).is_err(), "twice");
        assert!(run(&[1, 34, 2]).is_err(), "decreasing");
    }

    #[test]
    fn numbers_of_one_time_come_in_any_order() {
        let entry = |process, outcome| {
            let (time_ns, client, op) = (0, 0, Op::TakeNumber);
            Entry { time_ns, process, client, op, outcome }
        };
        let given = |number| Outcome::Ok(vec![(number, None)]);
        let entries = vec![
            entry(1, Outcome::Invoked),
            entry(2, Outcome::Invoked),
            entry(1, given(7)),
            entry(2, given(6)),
        ];
        assert_eq!(judge(&History { entries, ..History::default() }), Ok(()));
    }

    #[test]
    fn no_child_is_without_a_parent() {
        assert_eq!(judge(&History::one_by_one([gave(Op::Orphans, 0)])), Ok(()));
        assert!(judge(&History::one_by_one([gave(Op::Orphans, 1)])).is_err());
    }
}
