//! The history of client operations: invocations and completions in simulated time order.

use std::collections::BTreeMap;
use std::fmt::Write;

use basalt_core::runtime::Trace;

use super::op::Op;
use super::transaction::{MicroOp, Transaction};

/// The result of a read as (key, value) pairs in key order. A row with several values has one pair
/// per value. For a write with a variable row count, the only key is that count.
pub type Rows = Vec<(i64, Option<i64>)>;

/// The type of a history entry, following Jepsen's `:invoke`, `:ok`, `:fail` and `:info`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Invoked,
    /// The operation succeeded. Holds the rows that it read, or its row count if that can vary.
    Ok(Rows),
    /// The operation definitely had no effect. Holds the error.
    Fail(String),
    /// The operation may or may not have taken effect. Holds the reason.
    Info(String),
}

impl Outcome {
    /// Mixes this outcome into the trace hash.
    pub fn add_to(&self, trace: &mut Trace) {
        match self {
            Outcome::Invoked => trace.number(0),
            Outcome::Ok(rows) => {
                trace.number(1);
                trace.number(rows.len() as u64);
                for (key, value) in rows {
                    trace.number(key.cast_unsigned());
                    trace.number(u64::from(value.is_some()));
                    trace.number(value.unwrap_or_default().cast_unsigned());
                }
            }
            Outcome::Fail(reason) => {
                trace.number(2);
                trace.bytes(reason.as_bytes());
            }
            Outcome::Info(reason) => {
                trace.number(3);
                trace.bytes(reason.as_bytes());
            }
        }
    }
}

/// An invocation or completion in the history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub time_ns: u64,
    /// The logical process, which has at most one operation in flight. A client switches to a new
    /// process after an unknown outcome.
    pub process: u32,
    pub client: u16,
    pub op: Op,
    pub outcome: Outcome,
}

/// An invocation paired with its completion. Their one-based history positions give the real-time
/// order without ties.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'a> {
    pub invocation: &'a Entry,
    pub invoked_at: u64,
    /// The completion and its position, or `None` if the operation never completed.
    pub completion: Option<(&'a Entry, u64)>,
}

impl<'a> Operation<'a> {
    pub fn outcome(&self) -> Option<&'a Outcome> {
        self.completion.map(|(entry, _)| &entry.outcome)
    }

    /// Returns the position of the completion, or `u64::MAX` if the operation never completed.
    pub fn ended_at(&self) -> u64 {
        self.completion.map_or(u64::MAX, |(_, at)| at)
    }
}

/// All history entries of a run, in time order.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub entries: Vec<Entry>,
    /// The rows that each transaction block has read, whether or not it commits, by the index of
    /// its invocation in `entries`.
    pub block_reads: BTreeMap<usize, BlockReads>,
    /// The turns in which an instance has used a wrong time, in order, if the run reads the past.
    pub wrong_times: Vec<WrongTime>,
}

/// The wall-clock time that an instance has used at the simulated time `time_ns`.
#[derive(Clone, Copy, Debug)]
pub struct WrongTime {
    pub time_ns: u64,
    /// The time in microseconds since the Unix epoch.
    pub used_us: u64,
}

/// The results that a client has received so far inside a transaction block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockReads {
    /// The number of completed steps.
    pub steps: usize,
    pub rows: Rows,
}

impl History {
    pub fn push(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    /// Records the reads of the transaction block that `process` is running, replacing any that
    /// were recorded for the same block.
    pub fn record_block_reads(&mut self, process: u32, reads: BlockReads) {
        let invocation = self.entries.iter().rposition(|entry| entry.process == process);
        self.block_reads.insert(invocation.expect("the block was invoked"), reads);
    }

    /// Returns the rows that `operation` read: its result if it succeeded, and otherwise the rows
    /// that its transaction block had received, if any.
    pub fn rows_read<'a>(&'a self, operation: &Operation<'a>) -> Option<&'a Rows> {
        match operation.outcome() {
            Some(Outcome::Ok(rows)) => Some(rows),
            _ => {
                self.block_reads.get(&(operation.invoked_at as usize - 1)).map(|reads| &reads.rows)
            }
        }
    }

    /// Builds a history of non-overlapping operations from (client, operation, outcome) tuples.
    pub fn sequential(operations: impl IntoIterator<Item = (u16, Op, Outcome)>) -> History {
        let mut history = History::default();
        for (time_ns, (client, op, outcome)) in (0u64..).zip(operations) {
            let process = time_ns as u32;
            let entry = |outcome| Entry { time_ns, process, client, op, outcome };
            history.push(entry(Outcome::Invoked));
            history.push(entry(outcome));
        }
        history
    }

    /// Pairs each invocation with its completion, and returns the operations in invocation order.
    pub fn operations(&self) -> Vec<Operation<'_>> {
        let mut open = BTreeMap::<u32, usize>::new();
        let mut operations: Vec<Operation<'_>> = Vec::new();
        for (at, entry) in (1u64..).zip(&self.entries) {
            if entry.outcome == Outcome::Invoked {
                open.insert(entry.process, operations.len());
                operations.push(Operation { invocation: entry, invoked_at: at, completion: None });
            } else if let Some(k) = open.remove(&entry.process) {
                operations[k].completion = Some((entry, at));
            }
        }
        operations
    }

    /// Returns the number of operations that succeeded.
    pub fn ok_count(&self) -> u64 {
        self.entries.iter().filter(|e| matches!(e.outcome, Outcome::Ok(_))).count() as u64
    }

    /// Formats the history in Jepsen's EDN format, with one map per line.
    pub fn to_edn(&self) -> String {
        let mut out = String::new();
        for (index, entry) in self.entries.iter().enumerate() {
            let (kind, rows, error) = match &entry.outcome {
                Outcome::Invoked => ("invoke", None, None),
                Outcome::Ok(rows) => ("ok", Some(rows), None),
                Outcome::Fail(reason) => ("fail", None, Some(reason)),
                Outcome::Info(reason) => ("info", None, Some(reason)),
            };
            let (function, value) = edn_operation(entry.op, rows.map(Vec::as_slice));
            let _ = write!(
                out,
                "{{:process {}, :type :{kind}, :f :{function}, :value {value}, :index {index}, \
                 :time {}",
                entry.process, entry.time_ns
            );
            if let Some(error) = error {
                let _ = write!(out, ", :error {error:?}");
            }
            out.push_str("}\n");
        }
        out
    }
}

fn edn_facts(transaction: Transaction, rows: Option<&[(i64, Option<i64>)]>) -> String {
    let fact = |fact: &MicroOp| match fact {
        MicroOp::Append { key, element } => format!("[:append {key} {element}]"),
        MicroOp::Read { key, list: None } => format!("[:r {key} nil]"),
        MicroOp::Read { key, list: Some(list) } => {
            let list: Vec<String> = list.iter().map(i64::to_string).collect();
            format!("[:r {key} [{}]]", list.join(" "))
        }
    };
    let facts: Vec<String> = transaction.micro_ops(rows).iter().map(fact).collect();
    format!("[{}]", facts.join(" "))
}

/// Returns the function and the value of `op`, whose result is `rows`. The workloads that Jepsen
/// also has use its notation. The value of any other operation is its description and its rows.
fn edn_operation(op: Op, rows: Option<&[(i64, Option<i64>)]>) -> (String, String) {
    let number = |value: Option<i64>| value.map_or("nil".to_owned(), |value| value.to_string());
    let collection = |open: &str, close: &str, item: &dyn Fn(i64, String) -> String| {
        let Some(rows) = rows else { return "nil".to_owned() };
        let items: Vec<_> = rows.iter().map(|(key, value)| item(*key, number(*value))).collect();
        format!("{open}{}{close}", items.join(" "))
    };
    let tagged = serde_json::to_value(op).expect("an operation is serializable");
    let name = tagged["op"].as_str().expect("an operation has a tag");
    let (function, value) = match op {
        Op::Write { key, value } => (name, format!("[{key} {value}]")),
        Op::Read { key } | Op::StaleRead { key, .. } => {
            (name, format!("[{key} {}]", number(rows.and_then(|rows| rows.first()?.1))))
        }
        Op::Insert { id } => ("add", id.to_string()),
        Op::ReadInserted => ("read-set", collection("#{", "}", &|id, _| id.to_string())),
        Op::Transfer { from, to, amount } => {
            (name, format!("{{:from {from}, :to {to}, :amount {amount}}}"))
        }
        Op::BankRead => (name, collection("{", "}", &|key, value| format!("{key} {value}"))),
        Op::Transaction(transaction) => ("txn", edn_facts(transaction, rows)),
        _ => {
            let rows = collection("[", "]", &|key, value| format!("[{key} {value}]"));
            (name, format!("[\"{op:?}\" {rows}]"))
        }
    };
    (function.to_owned(), value)
}
