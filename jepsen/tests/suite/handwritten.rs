//! Handwritten histories, with one operation per line: `process begin-end outcome steps`.

use basalt_jepsen::history::{Atom, Function, History, OperationId, Outcome, Step};

/// A [`Step`] that owns its list.
#[derive(Clone, Debug, PartialEq)]
pub enum OwnedStep {
    Append(Atom, Atom),
    Write(Atom, Atom),
    Swap(Atom, Atom, Atom),
    Read(Atom, Option<Atom>),
    ReadList(Atom, Vec<Atom>),
}

impl OwnedStep {
    pub fn borrowed(&self) -> Step<'_> {
        match self {
            OwnedStep::Append(key, value) => Step::Append { key: *key, value: *value },
            OwnedStep::Write(key, value) => Step::Write { key: *key, value: *value },
            OwnedStep::Swap(key, old, new) => {
                Step::CompareAndSet { key: *key, old: *old, new: *new }
            }
            OwnedStep::Read(key, value) => Step::Read { key: *key, value: *value },
            OwnedStep::ReadList(key, elements) => Step::ReadList { key: *key, elements },
        }
    }

    /// Returns the step as it appears in an invocation, without its read result.
    pub fn invoked(&self) -> Step<'_> {
        match self {
            OwnedStep::Read(key, _) | OwnedStep::ReadList(key, _) => {
                Step::Read { key: *key, value: None }
            }
            _ => self.borrowed(),
        }
    }
}

/// One operation of a test history, with its logical start and end times.
#[derive(Clone, Debug)]
pub struct OperationSpec {
    pub process: i64,
    pub begin: i64,
    /// The completion time, or `None` if the operation never completed.
    pub end: Option<i64>,
    pub outcome: Outcome,
    pub steps: Vec<OwnedStep>,
}

/// Builds a history by sorting the operations' events by time. At equal times, invocations come
/// first.
pub fn record(specs: &[OperationSpec]) -> History {
    let mut history = History::new();
    let mut events: Vec<(i64, bool, usize)> = Vec::new();
    for (index, operation) in specs.iter().enumerate() {
        events.push((operation.begin, false, index));
        events.extend(operation.end.map(|end| (end, true, index)));
    }
    events.sort();
    let mut ids: Vec<Option<OperationId>> = vec![None; specs.len()];
    for (time, is_end, index) in events {
        let operation = &specs[index];
        if is_end {
            let steps: Vec<Step<'_>> = operation.steps.iter().map(OwnedStep::borrowed).collect();
            let id = ids[index].expect("the operation was invoked");
            history.complete(id, time, operation.outcome, &steps);
        } else {
            let steps: Vec<Step<'_>> = operation.steps.iter().map(OwnedStep::invoked).collect();
            let process = Atom::from(operation.process);
            ids[index] = Some(history.invoke(process, time, Function::Transaction, &steps));
        }
    }
    history
}

/// Parses an operation written as `process begin-end outcome step, step, ...`, where the outcome is
/// `ok`, `fail` or `info` and keys are single letters. Panics if `line` is malformed.
pub fn parse(line: &str) -> OperationSpec {
    let mut words = line.trim().splitn(4, ' ');
    let mut next = || words.next().unwrap_or_else(|| panic!("a word is missing: {line}"));
    let process = next().parse().expect("a process is a number");
    let (begin, end) = next().split_once('-').expect("begin-end");
    let outcome = match next() {
        "ok" => Outcome::Ok,
        "fail" => Outcome::Fail,
        "info" => Outcome::Info,
        other => panic!("invalid outcome {other}: {line}"),
    };
    let steps = next().split(", ").map(|step| parse_step(step.trim())).collect();
    OperationSpec {
        process,
        begin: begin.parse().expect("a time"),
        end: end.parse().ok(),
        outcome,
        steps,
    }
}

fn parse_step(text: &str) -> OwnedStep {
    let (verb, rest) = text.split_once(' ').expect("a step");
    let (key, value) = rest.split_once(' ').expect("a key and a value");
    let key = Atom::from(i64::from(key.as_bytes()[0]));
    let number = |text: &str| match text {
        "nil" => Atom::NIL,
        _ => Atom::from(number(text)),
    };
    match (verb, value.strip_prefix('[')) {
        ("append", _) => OwnedStep::Append(key, number(value)),
        ("w", _) => OwnedStep::Write(key, number(value)),
        ("cas", _) => {
            let (old, new) = value.split_once(' ').expect("old and new");
            OwnedStep::Swap(key, number(old), number(new))
        }
        ("r", Some(list)) => {
            let list = list.trim_end_matches(']').split_whitespace().map(number).collect();
            OwnedStep::ReadList(key, list)
        }
        ("r", None) if value == "?" => OwnedStep::Read(key, None),
        ("r", None) => OwnedStep::Read(key, Some(number(value))),
        _ => panic!("invalid step {verb}"),
    }
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or_else(|_| panic!("invalid number {text}"))
}
