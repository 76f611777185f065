//! Checks that list-append transactions are strictly serializable.
//!
//! Each transaction is one operation in the history, from the time `BEGIN` was sent until the
//! response to `COMMIT` arrived. The `basalt-jepsen` checker searches for anomalies that rule out
//! every serial order consistent with both the reads and the real-time order.
//!
//! A client may act on rows before `COMMIT`, or never commit at all. The reads of a transaction
//! that fails, rolls back or is abandoned therefore enter the history as an additional read-only
//! transaction over the same interval, unless it runs at REPEATABLE READ, whose snapshot is not
//! strict.

use std::collections::BTreeMap;

use basalt_jepsen::history::{self, Atom, Function, OperationId, Step};
use basalt_jepsen::{CheckOptions, Model, Verdict, check_list_append};

use crate::workload::{Entry, History, MicroOp, Op, Outcome, Transaction};

/// Checks the history's transactions, and describes the most severe anomaly if there is one.
pub fn check(history: &History) -> Result<(), String> {
    let (theirs, invocations) = to_jepsen_history(history)?;
    let options = CheckOptions { examples_max: 1, ..CheckOptions::default() };
    let verdict = check_list_append(&theirs, &options)
        .map_err(|error| format!("the checker cannot read the history: {error}"))?;
    if verdict.satisfies(Model::StrictSerializable) {
        Ok(())
    } else {
        Err(describe_anomaly(&verdict, &invocations))
    }
}

/// Describes the most severe anomaly: the transactions involved and why no serial order exists.
/// `invocations` holds the history entry of each of the checker's operations, by ID.
pub(super) fn describe_anomaly(verdict: &Verdict, invocations: &[&Entry]) -> String {
    let Some(worst) = verdict.anomalies.first() else { return "no anomaly details".to_owned() };
    let title = format!("{}: {}", worst.kind.name(), worst.kind.description());
    let mut lines = [&[title], worst.explanation.as_slice()].concat();
    // The checker numbers operations differently from `history.edn`, and the timeline highlights
    // an operation only if the message has its client and description.
    for OperationId(id) in worst.operations.iter().take(40) {
        let Entry { client, op, time_ns, .. } = invocations[*id as usize];
        lines.push(format!("T{id} is c{client} {op:?}, invoked at {time_ns} ns"));
    }
    lines.join("\n  ")
}

/// Converts the transactions to a `basalt-jepsen` history, and also returns the invocation of each
/// of its operations. Fails if a transaction did not read its own writes.
fn to_jepsen_history(ours: &History) -> Result<(history::History, Vec<&Entry>), String> {
    let (mut theirs, mut invocations) = (history::History::new(), Vec::new());
    let mut open = BTreeMap::new();
    let uncommitted = uncommitted_reads(ours)?;
    let mut open_readers = BTreeMap::new();
    for (index, entry) in ours.entries.iter().enumerate() {
        if let Op::Transaction(transaction) = entry.op {
            add(entry, transaction, &mut theirs, &mut open)?;
        }
        let time_ns = entry.time_ns as i64;
        if let Some(facts) = uncommitted.get(&index) {
            // Negative process IDs cannot collide with those of the clients.
            let process = Atom::from(-1 - i64::from(entry.process));
            let id = theirs.invoke(process, time_ns, Function::Transaction, &[]);
            open_readers.insert(entry.process, (id, facts));
        } else if let Some((id, facts)) = open_readers.remove(&entry.process) {
            let lists: Vec<Vec<Atom>> = facts.iter().map(elements).collect();
            let steps: Vec<Step<'_>> =
                facts.iter().zip(&lists).map(|(fact, list)| step(fact, list)).collect();
            theirs.complete(id, time_ns, history::Outcome::Ok, &steps);
        }
        invocations.resize(theirs.operation_count(), entry);
    }
    Ok((theirs, invocations))
}

/// Returns the reads of each transaction that is not known to have committed, by the index of its
/// invocation. Fails if a transaction did not see its own writes.
fn uncommitted_reads(history: &History) -> Result<BTreeMap<usize, Vec<MicroOp>>, String> {
    let mut uncommitted = BTreeMap::new();
    for operation in history.operations() {
        let index = operation.invoked_at as usize - 1;
        if let Op::Transaction(transaction) = operation.invocation.op
            && let Some(reads) = history.block_reads.get(&index)
            && !matches!(operation.outcome(), Some(Outcome::Ok(_)))
        {
            let facts = transaction.external_reads(reads.steps, &reads.rows).map_err(|reason| {
                format!("c{} {transaction:?}: {reason}", operation.invocation.client)
            })?;
            if !transaction.is_repeatable_read() {
                uncommitted.insert(index, facts);
            }
        }
    }
    Ok(uncommitted)
}

fn add(
    entry: &Entry,
    transaction: Transaction,
    theirs: &mut history::History,
    open: &mut BTreeMap<u32, OperationId>,
) -> Result<(), String> {
    let time_ns = entry.time_ns as i64;
    let rows = match &entry.outcome {
        Outcome::Ok(rows) => Some(rows.as_slice()),
        _ => None,
    };
    let facts = transaction.micro_ops(rows);
    let lists: Vec<Vec<Atom>> = facts.iter().map(elements).collect();
    let steps: Vec<Step<'_>> =
        facts.iter().zip(&lists).map(|(fact, list)| step(fact, list)).collect();
    let outcome = match &entry.outcome {
        Outcome::Invoked => {
            let process = Atom::from(i64::from(entry.process));
            let id = theirs.invoke(process, time_ns, Function::Transaction, &steps);
            open.insert(entry.process, id);
            return Ok(());
        }
        Outcome::Ok(rows) => {
            let with_context = |reason| format!("c{} {transaction:?}: {reason}", entry.client);
            transaction.check_own_writes(rows).map_err(with_context)?;
            history::Outcome::Ok
        }
        Outcome::Fail(_) => history::Outcome::Fail,
        Outcome::Info(_) => history::Outcome::Info,
    };
    if let Some(id) = open.remove(&entry.process) {
        theirs.complete(id, time_ns, outcome, &steps);
    }
    Ok(())
}

fn elements(fact: &MicroOp) -> Vec<Atom> {
    match fact {
        MicroOp::Read { list: Some(list), .. } => list.iter().copied().map(Atom::from).collect(),
        _ => Vec::new(),
    }
}

fn step<'a>(fact: &MicroOp, list: &'a [Atom]) -> Step<'a> {
    let atom = |key: u8| Atom::from(i64::from(key));
    match fact {
        MicroOp::Append { key, element } => {
            Step::Append { key: atom(*key), value: Atom::from(*element) }
        }
        MicroOp::Read { key, list: None } => Step::Read { key: atom(*key), value: None },
        MicroOp::Read { key, list: Some(_) } => Step::ReadList { key: atom(*key), elements: list },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Step::{Append, Read};
    use crate::workload::{BlockReads, Rows};

    /// Returns a transaction for building write skew: it reads the list with key `reads` and
    /// appends to the list with key `appends`. Its appended values are numbered from `first`.
    fn skewed(first: u32, reads: u8, appends: u8) -> Transaction {
        Transaction::block(first, &[Read(reads), Append(appends)])
    }

    /// Checks a history built from (transaction, start time, end time, outcome) tuples.
    fn check_all(transactions: &[(Transaction, u64, u64, Outcome)]) -> Result<(), String> {
        let mut entries = Vec::new();
        for (process, (transaction, began, ended, outcome)) in (0..).zip(transactions) {
            let op = Op::Transaction(*transaction);
            let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op, outcome };
            entries.push(entry(*began, Outcome::Invoked));
            entries.push(entry(*ended, outcome.clone()));
        }
        entries.sort_by_key(|entry| entry.time_ns);
        check(&History { entries, ..History::default() })
    }

    /// Returns a successful outcome in which step 0 read `list` at `key`.
    fn saw(key: u8, list: &[i64]) -> Outcome {
        Outcome::Ok(list.iter().map(|element| (i64::from(key), Some(*element))).collect::<Rows>())
    }

    #[test]
    fn write_skew_is_detected_and_explained() {
        let (a, b) = (skewed(8, 0, 1), skewed(16, 1, 0));
        let reason = check_all(&[(a, 1, 9, saw(0, &[])), (b, 2, 8, saw(1, &[]))]).unwrap_err();
        assert!(reason.starts_with("G2-item: ") && reason.contains("-rw->"), "{reason}");
        assert!(reason.contains(&format!("T1 is c0 {:?}", Op::Transaction(b))), "{reason}");
        assert_eq!(check_all(&[(a, 1, 9, saw(0, &[])), (b, 2, 8, saw(1, &[9]))]), Ok(()));
    }

    #[test]
    fn stale_read_is_detected_by_real_time_order() {
        let append = Transaction::autocommit(8, Append(0));
        let read = Transaction::autocommit(16, Read(0));
        let done = Outcome::Ok(Vec::new());
        let stale = |from| check_all(&[(append, 1, 3, done.clone()), (read, from, 9, saw(0, &[]))]);
        assert_eq!(stale(2), Ok(()), "at the same time");
        assert!(stale(4).unwrap_err().contains("realtime"));
    }

    #[test]
    fn unknown_outcome_may_be_visible_but_failed_one_may_not() {
        let append = Transaction::autocommit(8, Append(0));
        let read = Transaction::autocommit(16, Read(0));
        let verify = |outcome: Outcome, list: &[i64]| {
            check_all(&[(append, 1, 2, outcome), (read, 3, 4, saw(0, list))])
        };
        let reason = || "because".to_owned();
        assert_eq!(verify(Outcome::Info(reason()), &[8]), Ok(()));
        assert_eq!(verify(Outcome::Info(reason()), &[]), Ok(()));
        assert_eq!(verify(Outcome::Fail(reason()), &[]), Ok(()));
        assert!(verify(Outcome::Fail(reason()), &[8]).unwrap_err().starts_with("G1a: "));
        assert!(verify(Outcome::Ok(Vec::new()), &[]).is_err(), "lost");
        assert!(verify(Outcome::Ok(Vec::new()), &[8, 9]).is_err(), "never appended");
    }

    #[test]
    fn a_torn_read_is_found_in_a_transaction_that_does_not_commit() {
        let block = |first, steps: [_; 2]| Op::Transaction(Transaction::block(first, &steps));
        let (writer, reader) = (block(8, [Append(0), Append(1)]), block(16, [Read(0), Read(1)]));
        for outcome in [Outcome::Fail(String::new()), Outcome::Info(String::new())] {
            let check_after = |steps| {
                let mut history = History::default();
                let entry = |time_ns, process, op, outcome| Entry {
                    time_ns,
                    process,
                    client: 0,
                    op,
                    outcome,
                };
                history.push(entry(1, 0, reader, Outcome::Invoked));
                // The reader sees the writer's element in list 0, but none in list 1.
                history.record_block_reads(0, BlockReads { steps, rows: vec![(0, Some(8))] });
                history.push(entry(2, 1, writer, Outcome::Invoked));
                history.push(entry(3, 1, writer, Outcome::Ok(Vec::new())));
                history.push(entry(4, 0, reader, outcome.clone()));
                check(&history)
            };
            assert_eq!(check_after(1), Ok(()), "the second read returned no result");
            assert!(check_after(2).unwrap_err().starts_with("G-single"));
        }
    }
}
