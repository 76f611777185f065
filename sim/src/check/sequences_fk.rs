//! Checks sequences and foreign keys.
//!
//! `nextval` must never return a value twice, or a value lower than one that was returned before
//! the call began. With `CACHE`, that order holds only within a client. A sequence's last value is
//! never below one that was taken earlier. No child row may ever exist without its parent row.

use std::collections::{BTreeMap, BTreeSet};

use crate::workload::{History, Op, Outcome};

/// Checks all `nextval` results and orphan counts, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let (mut given, mut given_cached, mut last_cached) =
        (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
    // Pairs of (end position, value). After sorting, each value is replaced by the running maximum.
    let mut known: Vec<(u64, i64)> = Vec::new();
    for operation in &operations {
        let Some(Outcome::Ok(rows)) = operation.outcome() else { continue };
        let client = operation.invocation.client;
        match (operation.invocation.op, rows.as_slice()) {
            (Op::TakeNumber, [(number, second)]) => {
                // An even client adds a cached value, and an odd one may add the last value.
                let cached = &second.filter(|_| client.is_multiple_of(2));
                if let Some(last) = second.filter(|last| cached.is_none() && last < number) {
                    return Err(format!("c{client} took {number}, but the last value is {last}"));
                }
                if let Some(value) = *cached
                    && (!given_cached.insert(value) || last_cached.insert(client, value) > *cached)
                {
                    return Err(format!("c{client} got the cached value {value} twice or late"));
                }
                if !given.insert(*number) {
                    return Err(format!("c{client} got the duplicate sequence value {number}"));
                }
                known.push((operation.ended_at(), *number));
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
    for operation in operations.iter().filter(|call| call.invocation.op == Op::TakeNumber) {
        let Some(Outcome::Ok(rows)) = operation.outcome() else { continue };
        let before = known.partition_point(|(ended_at, _)| *ended_at < operation.invoked_at);
        let before = before.checked_sub(1).map(|last| known[last].1);
        if let Some(higher) = before.filter(|higher| *higher > rows[0].0) {
            let (client, number) = (operation.invocation.client, rows[0].0);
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

    fn returned(op: Op, number: i64) -> (u16, Op, Outcome) {
        (0, op, Outcome::Ok(vec![(number, None)]))
    }

    #[test]
    fn sequence_values_are_unique_and_increasing() {
        let run = |numbers: &[i64]| {
            check(&History::sequential(
                numbers.iter().map(|number| returned(Op::TakeNumber, *number)),
            ))
        };
        assert_eq!(run(&[1, 2, 34]), Ok(()));
        assert!(run(&[1, 2, 2]).is_err(), "twice");
        assert!(run(&[1, 34, 2]).is_err(), "decreasing");
    }

    #[test]
    fn cached_values_are_unique_and_increase_for_each_client() {
        let run = |cached: &[i64]| {
            let taken = |(number, value): (i64, &i64)| {
                (0, Op::TakeNumber, Outcome::Ok(vec![(number, Some(*value))]))
            };
            check(&History::sequential((1..).zip(cached).map(taken)))
        };
        assert_eq!(run(&[1, 2, 7]), Ok(()));
        assert!(run(&[1, 2, 2]).is_err(), "twice");
        assert!(run(&[1, 7, 2]).is_err(), "decreasing");
    }

    #[test]
    fn the_last_value_is_not_below_a_taken_one() {
        let run = |last| {
            check(&History::sequential([(3, Op::TakeNumber, Outcome::Ok(vec![(5, Some(last))]))]))
        };
        assert_eq!((run(5), run(6)), (Ok(()), Ok(())));
        assert!(run(4).is_err());
    }

    #[test]
    fn concurrent_sequence_values_may_arrive_in_any_order() {
        let mut history =
            History::sequential([7, 6].map(|number| returned(Op::TakeNumber, number)));
        // Start the second call before the first one ends.
        history.entries.swap(1, 2);
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn orphaned_rows_are_detected() {
        assert_eq!(check(&History::sequential([returned(Op::Orphans, 0)])), Ok(()));
        assert!(check(&History::sequential([returned(Op::Orphans, 1)])).is_err());
    }
}
