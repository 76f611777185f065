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
