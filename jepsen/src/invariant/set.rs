//! The grow-only set checker. Once an element has been added successfully or observed by a read,
//! every later read must contain it.

use crate::history::{Atom, History, KeyId, LookupMap, OperationId, Outcome, StepKind};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, Statistics, Verdict};

/// The earliest times at which an element may be, and must be, in its set.
struct Element {
    atom: Atom,
    added_by: OperationId,
    /// The invocation event of the first add that did not fail, or `None` if every add failed.
    possible_from: Option<u32>,
    /// The earliest event after which the element must be present, and the add or read that proves
    /// it.
    present_from: Option<(u32, OperationId)>,
}

/// The adds and successful reads of one set.
#[derive(Default)]
struct Set {
    elements: Vec<Element>,
    index: LookupMap<Atom, u32>,
    reads: Vec<(OperationId, Vec<Atom>)>,
}

/// An element that must be present, as `(from event, proving operation, element)`.
type RequiredElement = (u32, OperationId, Atom);

/// Checks every set in the history for lost, unexpected and duplicate elements.
///
/// # Errors
/// Fails if an operation is neither an add (or append) nor a read of a collection.
pub fn check_set(history: &History, options: &CheckOptions) -> Result<Verdict, CheckError> {
    let mut sets: Vec<Set> = Vec::new();
    sets.resize_with(history.key_count(), Set::default);
    for (id, operation) in history.operations() {
        for step in history.steps_of(operation) {
            let set = &mut sets[step.key.0 as usize];
            match (step.kind, history.elements(step)) {
                (StepKind::Append, _) => set.add(history, id, step.atom()),
                (StepKind::ReadUnknown, _) => {}
                (_, Some(elements)) if operation.outcome == Outcome::Ok => {
                    set.reads.push((id, elements.to_vec()));
                }
                (_, Some(_)) => {}
                (_, None) => {
                    let description = history.describe(id);
                    return Err(CheckError(format!("not a set operation: {description}")));
                }
            }
        }
    }
    let mut found = Vec::new();
    for (key, set) in sets.iter_mut().enumerate() {
        set.check(history, KeyId(key as u32), &mut found);
    }
    let statistics = Statistics {
        operations: history.operation_count(),
        keys: sets.len(),
        ..Statistics::default()
    };
    Ok(Verdict::new(found, options, &[], statistics))
}

impl Set {
    fn add(&mut self, history: &History, id: OperationId, atom: Atom) {
        let operation = history.operation(id);
        let index = *self.index.entry(atom).or_insert(self.elements.len() as u32);
        if index as usize == self.elements.len() {
            self.elements.push(Element {
                atom,
                added_by: id,
                possible_from: None,
                present_from: None,
            });
        }
        let element = &mut self.elements[index as usize];
        if operation.outcome == Outcome::Fail {
            return;
        }
        if element.possible_from.is_none() {
            element.possible_from = Some(operation.invoked);
            element.added_by = id;
        }
        element.mark_present(operation.deadline(), id);
    }

    fn check(&mut self, history: &History, key: KeyId, found: &mut Vec<Anomaly>) {
        for (id, elements) in &mut self.reads {
            find_duplicates(history, *id, elements, found);
            let completed = history.operation(*id).completed;
            for atom in elements.iter() {
                let known = self.index.get(atom).map(|&index| &mut self.elements[index as usize]);
                match known {
                    Some(element) if element.possible_from.is_some_and(|at| at < completed) => {
                        element.mark_present(completed, *id);
                    }
                    unexpected => {
                        let element = unexpected.map(|element| &*element);
                        found.push(unexpected_anomaly(history, *id, *atom, element));
                    }
                }
            }
        }
        let mut certain: Vec<RequiredElement> = self
            .elements
            .iter()
            .filter_map(|element| element.present_from.map(|(at, by)| (at, by, element.atom)))
            .collect();
        certain.sort_unstable();
        for (id, elements) in &self.reads {
            let invoked = history.operation(*id).invoked;
            let known = certain.partition_point(|(at, ..)| *at < invoked);
            let is_lost = |(.., atom): &RequiredElement| elements.binary_search(atom).is_err();
            // Remove each lost element from the list so that it is reported only once.
            for (_, witness, atom) in certain.extract_if(..known, |known| is_lost(known)) {
                found.push(lost_anomaly(history, key, *id, witness, atom));
            }
        }
    }
}

impl Element {
    fn mark_present(&mut self, at: u32, by: OperationId) {
        if self.present_from.is_none_or(|(known, _)| at < known) {
            self.present_from = Some((at, by));
        }
    }
}

/// Sorts `elements`, the result of the set read `id`, and adds an anomaly to `found` for each
/// duplicate.
fn find_duplicates(
    history: &History,
    id: OperationId,
    elements: &mut [Atom],
    found: &mut Vec<Anomaly>,
) {
    elements.sort_unstable();
    for pair in elements.windows(2).filter(|pair| pair[0] == pair[1]) {
        let name = history.names.text(pair[0]);
        let explanation = vec![history.describe(id), format!("{name} appears more than once")];
        let kind = AnomalyKind::DuplicateElements;
        found.push(Anomaly { kind, operations: vec![id], explanation, cycle: Vec::new() });
    }
}

fn unexpected_anomaly(
    history: &History,
    id: OperationId,
    atom: Atom,
    element: Option<&Element>,
) -> Anomaly {
    let name = history.names.text(atom);
    let mut operations = vec![id];
    let mut explanation = vec![history.describe(id)];
    match element {
        None => explanation.push(format!("{name} was never added")),
        Some(element) => {
            operations.push(element.added_by);
            explanation.push(history.describe(element.added_by));
            let started_later = element.possible_from.is_some();
            explanation.push(match started_later {
                true => format!("{name} was read before its add began"),
                false => format!("the add of {name} failed"),
            });
        }
    }
    Anomaly { kind: AnomalyKind::UnexpectedElement, operations, explanation, cycle: Vec::new() }
}

fn lost_anomaly(
    history: &History,
    key: KeyId,
    id: OperationId,
    witness: OperationId,
    atom: Atom,
) -> Anomaly {
    let key = history.key_atom(key);
    let of_key =
        if key.is_nil() { String::new() } else { format!(" of {}", history.names.text(key)) };
    let name = history.names.text(atom);
    let explanation = vec![
        history.describe(witness),
        history.describe(id),
        format!("T{} missed element {name}{of_key}, which existed before it began", id.0),
    ];
    let operations = vec![witness, id];
    Anomaly { kind: AnomalyKind::LostElement, operations, explanation, cycle: Vec::new() }
}
