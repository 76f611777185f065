//! Histories: the operations that each client process invoked, their results, and their real-time
//! order.
//!
//! An *operation* starts with an invocation event and completes with `ok` (it took effect), `fail`
//! (it definitely did not) or `info` (the outcome is unknown). An operation that never completes
//! counts as `info`. The order of events defines real time: `a` precedes `b` if `a` completed
//! before `b` was invoked. An operation consists of *steps* on keys, which Elle calls
//! micro-operations.
//!
//! ```text
//!   event     0        1        2        3
//!   process 0 ├─ append x 1 ────┤ ok
//!   process 1          ├─ read x ────────┤ ok [1]
//! ```
//!
//! A history of ten million transactions must fit in memory, including every list that was read.
//! Almost every such list is a prefix of a longer list of the same key, so the history stores the
//! longest list of each key once and only a length for each read. A *stray* list, which diverges
//! from the longest one, is stored separately. In the list-append workload, each stray list is an
//! anomaly.

pub mod read;
mod scalar;
pub mod write;

use std::ops::Range;

pub use scalar::{Atom, SymbolTable};
pub(crate) use scalar::{AtomHasher, DenseIndex, LookupMap};

/// The outcome of an operation as its client observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect, and its steps hold the values that the client read.
    Ok,
    /// The operation did not take effect and never will.
    Fail,
    /// The outcome is unknown: the operation may have taken effect, may do so later, or may never.
    Info,
}

/// The type of an operation (Jepsen's `:f` field), which determines how its value is serialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    Transaction,
    Read,
    Write,
    CompareAndSet,
    Add,
    Transfer,
}

/// One micro-operation, in the form that callers pass to and receive from a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// A register read. `value` is `None` if the result is unknown.
    Read {
        key: Atom,
        value: Option<Atom>,
    },
    /// A read of a whole list or set.
    ReadList {
        key: Atom,
        elements: &'a [Atom],
    },
    Write {
        key: Atom,
        value: Atom,
    },
    Append {
        key: Atom,
        value: Atom,
    },
    CompareAndSet {
        key: Atom,
        old: Atom,
        new: Atom,
    },
    Debit {
        key: Atom,
        amount: Atom,
    },
    Credit {
        key: Atom,
        amount: Atom,
    },
}

impl Step<'_> {
    /// Returns this step as it appears in an invocation, without its read result.
    fn without_result(self) -> Self {
        match self {
            Step::Read { key, .. } | Step::ReadList { key, .. } => Step::Read { key, value: None },
            other => other,
        }
    }
}

/// The index of an operation in its history, in invocation order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub u32);

/// The dense index of a key, in order of first appearance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyId(pub u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepKind {
    ReadUnknown,
    Read,
    /// A list read whose result is a prefix of the longest list ever read from the key. Only the
    /// prefix length is stored, in the step's `value`.
    ReadPrefix,
    /// A list read whose result diverges from the longest list ever read from the key. The step's
    /// `value` is the index of the result in `History::stray_lists`.
    ReadStray,
    Write,
    Append,
    /// The expected value of a compare-and-set. Always followed by a `Swap` on the same key.
    Compare,
    Swap,
    Debit,
    Credit,
}

/// The compact stored form of a [`Step`]. The meaning of `value` depends on `kind`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedStep {
    value: i64,
    pub key: KeyId,
    pub kind: StepKind,
}

impl PackedStep {
    pub fn atom(&self) -> Atom {
        Atom::from_bits(self.value)
    }

    pub fn length(&self) -> usize {
        self.value as usize
    }
}

/// The event index that stands for an event that never occurred. It sorts after all real events.
pub(crate) const NEVER: u32 = u32::MAX;

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub process: u32,
    /// The event index of the invocation.
    pub invoked: u32,
    /// The event index of the completion, or `NEVER`.
    pub completed: u32,
    first_step: u32,
    step_count: u32,
    pub outcome: Outcome,
    pub function: Function,
    pub invoked_ns: i64,
    pub completed_ns: i64,
}

impl Operation {
    /// Returns the event index by which the operation has definitely taken effect, or `NEVER`
    /// unless its outcome is `Ok`.
    pub fn deadline(&self) -> u32 {
        if self.outcome == Outcome::Ok { self.completed } else { NEVER }
    }
}

/// The operations that clients ran against a database, in invocation order. Record events with
/// [`History::invoke`] and [`History::complete`] in the order in which they occurred.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(crate) names: SymbolTable,
    processes: DenseIndex,
    keys: DenseIndex,
    operations: Vec<Operation>,
    steps: Vec<PackedStep>,
    /// For each key, the longest list read. Every `ReadPrefix` step of the key is a prefix of it.
    longest: Vec<Vec<Atom>>,
    stray_lists: Vec<Box<[Atom]>>,
    event_count: u32,
}

impl History {
    pub fn new() -> History {
        History::default()
    }

    /// Interns `text` and returns its atom, for use as a key or value that is not an integer.
    pub fn name(&mut self, text: &str) -> Atom {
        self.names.intern(text)
    }

    /// Records that `process` invoked an operation at `time_ns`, and returns the ID to pass to
    /// [`History::complete`]. The outcome is unknown until then. Read results in `steps` are
    /// ignored.
    pub fn invoke(
        &mut self,
        process: Atom,
        time_ns: i64,
        function: Function,
        steps: &[Step<'_>],
    ) -> OperationId {
        self.begin(process, time_ns, function, steps.iter().copied())
    }

    pub(crate) fn begin<'a>(
        &mut self,
        process: Atom,
        time_ns: i64,
        function: Function,
        steps: impl Iterator<Item = Step<'a>>,
    ) -> OperationId {
        let id = OperationId(self.operations.len() as u32);
        let invoked = self.next_event();
        let process = self.processes.index(process);
        let first_step = self.steps.len() as u32;
        self.push_steps(steps.map(Step::without_result));
        self.operations.push(Operation {
            process,
            invoked,
            completed: NEVER,
            first_step,
            step_count: self.steps.len() as u32 - first_step,
            outcome: Outcome::Info,
            function,
            invoked_ns: time_ns,
            completed_ns: time_ns,
        });
        id
    }

    /// Records the completion of an operation. If `outcome` is `Ok`, `steps` replace the steps of
    /// the invocation. Otherwise `steps` is ignored.
    ///
    /// # Panics
    /// Panics if the operation has already completed.
    pub fn complete(
        &mut self,
        id: OperationId,
        time_ns: i64,
        outcome: Outcome,
        steps: &[Step<'_>],
    ) {
        self.end(id, time_ns, outcome, steps.iter().copied());
    }

    pub(crate) fn end<'a>(
        &mut self,
        id: OperationId,
        time_ns: i64,
        outcome: Outcome,
        steps: impl Iterator<Item = Step<'a>>,
    ) {
        let event = self.next_event();
        let operation = &mut self.operations[id.0 as usize];
        assert!(operation.completed == NEVER, "operation {} completed twice", id.0);
        operation.completed = event;
        operation.completed_ns = time_ns;
        operation.outcome = outcome;
        if outcome == Outcome::Ok {
            self.replace_steps(id, steps);
        }
    }

    fn next_event(&mut self) -> u32 {
        let event = self.event_count;
        assert!(event < NEVER - 1, "a history holds fewer than 2^32 events");
        self.event_count += 1;
        event
    }

    /// Replaces an operation's steps. They are overwritten in place if their number is unchanged,
    /// as it is for transactions.
    fn replace_steps<'a>(&mut self, id: OperationId, steps: impl Iterator<Item = Step<'a>>) {
        let start = self.steps.len() as u32;
        self.push_steps(steps);
        let count = self.steps.len() as u32 - start;
        let operation = &mut self.operations[id.0 as usize];
        if count == operation.step_count {
            let first = operation.first_step as usize;
            self.steps.copy_within(start as usize.., first);
            self.steps.truncate(start as usize);
        } else {
            operation.first_step = start;
            operation.step_count = count;
        }
    }

    fn push_steps<'a>(&mut self, steps: impl Iterator<Item = Step<'a>>) {
        for step in steps {
            match step {
                Step::Read { key, value: None } => {
                    self.push(key, StepKind::ReadUnknown, Atom::NIL);
                }
                Step::Read { key, value: Some(value) } => self.push(key, StepKind::Read, value),
                Step::ReadList { key, elements } => self.push_list(key, elements),
                Step::Write { key, value } => self.push(key, StepKind::Write, value),
                Step::Append { key, value } => self.push(key, StepKind::Append, value),
                Step::CompareAndSet { key, old, new } => {
                    self.push(key, StepKind::Compare, old);
                    self.push(key, StepKind::Swap, new);
                }
                Step::Debit { key, amount } => self.push(key, StepKind::Debit, amount),
                Step::Credit { key, amount } => self.push(key, StepKind::Credit, amount),
            }
        }
        assert!(self.steps.len() < u32::MAX as usize, "a history holds fewer than 2^32 steps");
    }

    fn push(&mut self, key: Atom, kind: StepKind, value: Atom) {
        let key = self.key_id(key);
        self.steps.push(PackedStep { value: value.bits(), key, kind });
    }

    fn push_list(&mut self, key: Atom, elements: &[Atom]) {
        let key = self.key_id(key);
        let longest = &mut self.longest[key.0 as usize];
        let shared = longest.len().min(elements.len());
        let (kind, value) = if longest[..shared] == elements[..shared] {
            longest.extend_from_slice(&elements[shared..]);
            (StepKind::ReadPrefix, elements.len())
        } else {
            self.stray_lists.push(elements.into());
            (StepKind::ReadStray, self.stray_lists.len() - 1)
        };
        self.steps.push(PackedStep { value: value as i64, key, kind });
    }

    fn key_id(&mut self, key: Atom) -> KeyId {
        let id = self.keys.index(key);
        if self.longest.len() <= id as usize {
            self.longest.push(Vec::new());
        }
        KeyId(id)
    }

    pub fn operation_count(&self) -> usize {
        self.operations.len()
    }

    pub fn event_count(&self) -> usize {
        self.event_count as usize
    }

    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn key_atom(&self, key: KeyId) -> Atom {
        self.keys.atom(key.0)
    }

    pub(crate) fn key_name(&self, key: KeyId) -> String {
        self.names.text(self.key_atom(key))
    }

    pub(crate) fn process_atom(&self, process: u32) -> Atom {
        self.processes.atom(process)
    }

    pub(crate) fn longest(&self, key: KeyId) -> &[Atom] {
        &self.longest[key.0 as usize]
    }

    /// Returns whether any list read diverges from the longest list of its key.
    pub(crate) fn has_stray_lists(&self) -> bool {
        !self.stray_lists.is_empty()
    }

    pub(crate) fn operation(&self, id: OperationId) -> &Operation {
        &self.operations[id.0 as usize]
    }

    pub(crate) fn operations(&self) -> impl Iterator<Item = (OperationId, &Operation)> {
        self.operations.iter().enumerate().map(|(index, op)| (OperationId(index as u32), op))
    }

    /// Returns the operations with outcome `Ok`, each with its steps.
    pub(crate) fn committed(&self) -> impl Iterator<Item = (OperationId, &[PackedStep])> {
        self.committed_in(0..self.operations.len() as u32)
    }

    /// Returns the operations with outcome `Ok` whose IDs are in `range`, each with its steps.
    pub(crate) fn committed_in(
        &self,
        range: Range<u32>,
    ) -> impl Iterator<Item = (OperationId, &[PackedStep])> {
        range.map(OperationId).filter_map(|id| {
            let operation = self.operation(id);
            (operation.outcome == Outcome::Ok).then(|| (id, self.steps_of(operation)))
        })
    }

    pub(crate) fn steps_of(&self, operation: &Operation) -> &[PackedStep] {
        let first = operation.first_step as usize;
        &self.steps[first..first + operation.step_count as usize]
    }

    /// Returns the elements that a list read returned, or `None` for any other step. A read of nil
    /// counts as an empty list.
    pub(crate) fn elements(&self, step: &PackedStep) -> Option<&[Atom]> {
        match step.kind {
            StepKind::ReadPrefix => Some(&self.longest(step.key)[..step.length()]),
            StepKind::ReadStray => Some(&self.stray_lists[step.length()]),
            StepKind::Read if step.atom().is_nil() => Some(&[]),
            _ => None,
        }
    }

    /// Returns the outcome of an operation, which is `Info` if it has not completed.
    pub fn outcome(&self, id: OperationId) -> Outcome {
        self.operation(id).outcome
    }

    /// Returns the steps of an operation, including read results if its outcome is `Ok`.
    pub fn steps(&self, id: OperationId) -> Vec<Step<'_>> {
        self.unpack(self.steps_of(self.operation(id)))
    }

    fn unpack<'a>(&'a self, packed: &'a [PackedStep]) -> Vec<Step<'a>> {
        let mut steps = Vec::with_capacity(packed.len());
        for (index, step) in packed.iter().enumerate() {
            let key = self.key_atom(step.key);
            let value = step.atom();
            steps.push(match step.kind {
                StepKind::ReadUnknown => Step::Read { key, value: None },
                StepKind::Read => Step::Read { key, value: Some(value) },
                StepKind::ReadPrefix | StepKind::ReadStray => {
                    let elements = self.elements(step).expect("a list step has elements");
                    Step::ReadList { key, elements }
                }
                StepKind::Write => Step::Write { key, value },
                StepKind::Append => Step::Append { key, value },
                StepKind::Compare => {
                    Step::CompareAndSet { key, old: value, new: packed[index + 1].atom() }
                }
                StepKind::Swap => continue,
                StepKind::Debit => Step::Debit { key, amount: value },
                StepKind::Credit => Step::Credit { key, amount: value },
            });
        }
        steps
    }

    /// Formats an operation on one line: `T3 (process 1, events 4–7, ok): append x 1, read y [2]`.
    pub fn describe(&self, id: OperationId) -> String {
        let operation = self.operation(id);
        let end = match operation.completed {
            NEVER => "…".to_string(),
            event => event.to_string(),
        };
        let outcome = match operation.outcome {
            Outcome::Ok => "ok",
            Outcome::Fail => "fail",
            Outcome::Info => "info",
        };
        format!(
            "T{} (process {}, events {}–{end}, {outcome}): {}",
            id.0,
            self.names.text(self.process_atom(operation.process)),
            operation.invoked,
            self.describe_steps(id)
        )
    }

    /// Formats up to 40 operations, one per line, followed by a count of any that were omitted.
    pub(crate) fn describe_all(&self, ids: &[OperationId]) -> Vec<String> {
        const DESCRIBED_MAX: usize = 40;
        let mut lines: Vec<String> =
            ids.iter().take(DESCRIBED_MAX).map(|&id| self.describe(id)).collect();
        if ids.len() > DESCRIBED_MAX {
            lines.push(format!("… and {} more", ids.len() - DESCRIBED_MAX));
        }
        lines
    }

    /// Formats the steps of an operation: `append x 1, read y [2]`.
    pub fn describe_steps(&self, id: OperationId) -> String {
        let descriptions: Vec<String> =
            self.steps(id).iter().map(|s| self.format_step(s)).collect();
        descriptions.join(", ")
    }

    fn format_step(&self, step: &Step<'_>) -> String {
        let text = |atom: &Atom| self.names.text(*atom);
        let named = |key: &Atom| if key.is_nil() { String::new() } else { text(key) + " " };
        match step {
            Step::Read { key, value: None } => format!("read {}?", named(key)),
            Step::Read { key, value: Some(value) } => format!("read {}{}", named(key), text(value)),
            Step::ReadList { key, elements } => {
                format!("read {}{}", named(key), self.format_list(elements))
            }
            Step::Write { key, value } => format!("write {}{}", named(key), text(value)),
            Step::Append { key, value } => format!("append {}{}", named(key), text(value)),
            Step::CompareAndSet { key, old, new } => {
                format!("cas {}{} → {}", named(key), text(old), text(new))
            }
            Step::Debit { key, amount } => format!("debit {}{}", named(key), text(amount)),
            Step::Credit { key, amount } => format!("credit {}{}", named(key), text(amount)),
        }
    }

    /// Formats a list in brackets, eliding the middle of a long list.
    pub(crate) fn format_list(&self, elements: &[Atom]) -> String {
        const ENDS: usize = 6;
        let texts = |part: &[Atom]| {
            part.iter().map(|&atom| self.names.text(atom)).collect::<Vec<_>>().join(" ")
        };
        if elements.len() <= 2 * ENDS + 1 {
            return format!("[{}]", texts(elements));
        }
        let (head, tail) = (&elements[..ENDS], &elements[elements.len() - ENDS..]);
        format!("[{} … {} ({} elements)]", texts(head), texts(tail), elements.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn atoms(numbers: &[i64]) -> Vec<Atom> {
        numbers.iter().map(|&n| Atom::from(n)).collect()
    }

    #[test]
    fn list_prefixes_share_storage_and_round_trip() {
        let mut history = History::new();
        let key = history.name(":x");
        let lists = [vec![1, 2], vec![1], vec![1, 2, 3], vec![2], vec![]];
        let mut ids = Vec::new();
        for list in &lists {
            let read = Step::Read { key, value: None };
            let id = history.invoke(Atom::from(0), 0, Function::Transaction, &[read]);
            let elements = &atoms(list);
            history.complete(id, 1, Outcome::Ok, &[Step::ReadList { key, elements }]);
            ids.push(id);
        }
        for (list, &id) in lists.iter().zip(&ids) {
            assert_eq!(history.steps(id), vec![Step::ReadList { key, elements: &atoms(list) }]);
        }
        assert_eq!(history.steps.len(), lists.len(), "steps are replaced in place");
        assert_eq!(history.stray_lists.len(), 1, "only [2] is not a prefix");
        assert_eq!(history.describe(ids[0]), "T0 (process 0, events 0–1, ok): read :x [1 2]");
    }

    #[test]
    fn read_results_in_invocations_are_ignored() {
        let mut history = History::new();
        let key = history.name(":x");
        let claim = atoms(&[1, 2]);
        for (outcome, seen) in [(Outcome::Fail, &[][..]), (Outcome::Ok, &[1, 3])] {
            let invoked_step = Step::ReadList { key, elements: &claim };
            let id = history.invoke(Atom::from(0), 0, Function::Transaction, &[invoked_step]);
            assert_eq!(history.steps(id), [Step::Read { key, value: None }]);
            let result = atoms(seen);
            history.complete(id, 1, outcome, &[Step::ReadList { key, elements: &result }]);
        }
        assert!(!history.has_stray_lists());
        assert_eq!(history.longest(KeyId(0)), atoms(&[1, 3]));
    }

    #[test]
    fn incomplete_operation_has_unknown_outcome() {
        let mut history = History::new();
        let step = Step::CompareAndSet { key: Atom::NIL, old: Atom::from(1), new: Atom::from(2) };
        let id = history.invoke(Atom::from(3), 0, Function::CompareAndSet, &[step]);
        assert_eq!(history.outcome(id), Outcome::Info);
        assert_eq!(history.steps(id), vec![step]);
        assert_eq!(history.describe(id), "T0 (process 3, events 0–…, info): cas 1 → 2");
    }
}
