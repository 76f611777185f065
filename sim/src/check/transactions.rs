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
