//! Checks that acknowledged writes are durable, that failed writes are never visible, and that a
//! write with an unknown outcome resolves only one way.
//!
//! The check uses insert-only rows, each with a unique ID. A read must return every row that was
//! acknowledged or observed before the read began, and no row whose insert failed or was never
//! attempted.

use std::collections::{BTreeMap, BTreeSet};

use crate::workload::{History, Op, Operation, Outcome, Rows};

/// Checks all reads of insert-only rows and batches, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    check_batches(&operations)?;
    let mut invoked = BTreeSet::new();
    let mut failed = BTreeSet::new();
    // For each ID, the earliest time at which its insert was acknowledged or observed.
    let mut committed_at: BTreeMap<i64, u64> = BTreeMap::new();
    let mut reads: Vec<Read<'_>> = Vec::new();
    for operation in &operations {
        let (op, began_ns) = (operation.invocation.op, operation.invocation.time_ns);
        let ended = operation.completion.map(|(entry, _)| (&entry.outcome, entry.time_ns));
        if let Op::Insert { id } = op {
            invoked.insert(id);
        }
        match (op, ended) {
            (Op::Insert { id }, Some((Outcome::Ok(_), at_ns))) => {
                committed_at.insert(id, at_ns);
            }
            (Op::Insert { id }, Some((Outcome::Fail(_), _))) => drop(failed.insert(id)),
            (Op::ReadInserted, Some((Outcome::Ok(rows), ended_ns))) => {
                reads.push(Read { began_ns, ended_ns, only: None, rows });
            }
            (Op::ReadOneInserted { id }, Some((Outcome::Ok(rows), ended_ns))) => {
                reads.push(Read { began_ns, ended_ns, only: Some(id), rows });
            }
            _ => {}
        }
    }
    reads.sort_by_key(|read| read.began_ns);
    for Read { began_ns, ended_ns, only, rows } in reads {
        let seen: BTreeSet<i64> = rows.iter().map(|(id, _)| *id).collect();
        if seen.len() != rows.len() {
            return Err("a row inserted once was read twice".to_owned());
        }
        if let Some(id) = seen.intersection(&failed).next() {
            return Err(format!("the insert of {id} failed, but the row is visible"));
        }
        if let Some(id) = seen.difference(&invoked).next() {
            return Err(format!("row {id} is visible but was never inserted"));
        }
        if let Some(id) = seen.iter().find(|id| only.is_some_and(|only| only != **id)) {
            return Err(format!("row {id} was returned instead of {only:?}"));
        }
        let (low, high) = only.map_or((i64::MIN, i64::MAX), |id| (id, id));
        let mut expected = committed_at.range(low..=high);
        let lost = expected.find(|(id, at_ns)| **at_ns < began_ns && !seen.contains(id));
        if let Some((id, at_ns)) = lost {
            let at_s = at_ns / 1_000_000_000;
            return Err(format!("row {id} was committed by second {at_s} but is lost"));
        }
        for id in seen {
            let since_ns = committed_at.entry(id).or_insert(ended_ns);
            *since_ns = ended_ns.min(*since_ns);
        }
    }
    Ok(())
}

/// Checks that each batch is whole, also during its rewrites, and durable once it is acknowledged
/// or observed.
fn check_batches(operations: &[Operation<'_>]) -> Result<(), String> {
    let mut batches = BTreeMap::new();
    for operation in operations {
        let Op::BatchInsert { batch, rows } = operation.invocation.op else { continue };
        match operation.outcome() {
            Some(Outcome::Fail(_)) => batches.remove(&batch),
            Some(Outcome::Ok(_)) => batches.insert(batch, (rows as i64, operation.ended_at())),
            _ => batches.insert(batch, (rows as i64, u64::MAX)),
        };
    }
    // Operations are in invocation order, so a read that ended before another began is processed
    // first.
    for read in operations {
        let (Op::BatchRead, Some((ended, ended_at))) = (read.invocation.op, read.completion) else {
            continue;
        };
        let Outcome::Ok(rows) = &ended.outcome else { continue };
        let seen: BTreeMap<i64, Option<i64>> = rows.iter().copied().collect();
        for (batch, count) in &seen {
            let expected = batches.get(batch).map_or(0, |(rows, _)| *rows);
            if *count != Some(expected) {
                return Err(format!("batch {batch} has {count:?} rows, not {expected}"));
            }
        }
        let lost = |(batch, (_, at)): &(&i64, &(i64, u64))| {
            *at < read.invoked_at && !seen.contains_key(*batch)
        };
        if let Some((batch, _)) = batches.iter().find(lost) {
            return Err(format!("batch {batch} was acknowledged or observed but is lost"));
        }
        for (batch, (_, known_at)) in &mut batches {
            if seen.contains_key(batch) {
                *known_at = ended_at.min(*known_at);
            }
        }
    }
    Ok(())
}

/// A successful read of the insert-only table, restricted to one ID if `only` is set.
struct Read<'a> {
    began_ns: u64,
    ended_ns: u64,
    only: Option<i64>,
    rows: &'a Rows,
}
