//! The list-append checker, for transactions that append unique elements to lists and read whole
//! lists.
//!
//! A read of `[1 2 4]` shows that 1, 2 and 4 were appended in that order, with no other append to
//! the key before or between them. The longest list read from each key therefore gives its version
//! order, and with it these dependencies:
//!
//! ```text
//!   ww  the writer of an element ─▶ the writer of the next
//!   wr  the writer of the last element of a list ─▶ its reader
//!   rw  the reader of a list ─▶ the writer of the element after its last
//! ```
//!
//! A committed append that no read observed is ordered after all observed elements. The order among
//! such appends is unknown.

use std::ops::Range;

use super::anti_dependencies::add_anti_dependencies;
use super::cycles::cyclic_anomalies;
use super::explain::{anomaly, build_verdict};
use super::is_repeated;
use super::list_versions::ListVersions;
use super::writer_index::Writer;
use crate::graph::EdgeList;
use crate::history::{Atom, History, KeyId, OperationId, Outcome, PackedStep, StepKind};
use crate::parallel::{map_parts, ranges};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, EdgeReason, Verdict};

/// Checks a history of appends and list reads for isolation anomalies.
///
/// # Errors
/// Fails if the history has any other step, or if two appends that did not fail add the same
/// element to one key.
pub fn check_list_append(history: &History, options: &CheckOptions) -> Result<Verdict, CheckError> {
    validate_steps(history)?;
    let versions = ListVersions::new(history)?;
    let checker = Checker { history, versions };
    let (edges, edges_omitted) = checker.edges(options.threads);
    let mut found = checker.direct_anomalies(options.threads);
    let (cyclic, statistics) = cyclic_anomalies(history, edges);
    found.extend(cyclic);
    let explain = |from, to, reason| checker.explain(from, to, reason);
    let verdict = build_verdict(history, found, statistics, options, &explain);
    Ok(Verdict { edges_omitted, ..verdict })
}

fn validate_steps(history: &History) -> Result<(), CheckError> {
    for (id, operation) in history.operations() {
        for step in history.steps_of(operation) {
            let is_match = match step.kind {
                StepKind::Append | StepKind::ReadUnknown => true,
                StepKind::ReadPrefix | StepKind::ReadStray => true,
                StepKind::Read => step.atom().is_nil(),
                _ => false,
            };
            if !is_match {
                let description = history.describe(id);
                return Err(CheckError(format!(
                    "list-append supports only appends and list reads: {description}"
                )));
            }
        }
    }
    Ok(())
}

struct Checker<'a> {
    history: &'a History,
    versions: ListVersions,
}

/// The result of a transaction's first read of a key, without the transaction's own earlier
/// appends.
#[derive(Clone, Copy)]
enum ExternalRead {
    /// A prefix of the key's longest list, with this length.
    Prefix(usize),
    /// A list that diverges from the longest list, represented by its last element.
    Stray(Option<Atom>),
}

/// A read-modify-write, as `(key, length of the list read, operation)`.
type Update = (KeyId, u32, OperationId);

impl Checker<'_> {
    /// Returns the version written by other transactions that step `index` read. Returns `None` if
    /// the step is not the first read of its key, or if the result does not end with the
    /// transaction's own appends, so that the external part cannot be identified.
    fn external_read(&self, steps: &[PackedStep], index: usize) -> Option<ExternalRead> {
        let step = &steps[index];
        let elements = self.history.elements(step)?;
        let mut own: Vec<Atom> = Vec::new();
        if is_repeated(steps, index) {
            for earlier in steps[..index].iter().filter(|earlier| earlier.key == step.key) {
                match earlier.kind {
                    StepKind::Append => own.push(earlier.atom()),
                    _ => return None,
                }
            }
        }
        let external = elements.strip_suffix(own.as_slice())?;
        Some(match step.kind {
            StepKind::ReadStray => ExternalRead::Stray(external.last().copied()),
            _ => ExternalRead::Prefix(external.len()),
        })
    }

    /// Computes the ww, wr and rw dependency edges on up to `threads` threads. Returns them in
    /// several lists, with the number of anti-dependencies omitted because of the per-version
    /// limit.
    fn edges(&self, threads: usize) -> (Vec<EdgeList>, usize) {
        let reads = ranges(self.history.operation_count() as u32, threads);
        let mut lists = map_parts(reads, |range| self.read_edges(range));
        lists.push(self.write_edges());
        let (unread, omitted) = self.unread_edges();
        lists.push(unread);
        (lists, omitted)
    }

    fn keys(&self) -> impl Iterator<Item = KeyId> {
        (0..self.history.key_count() as u32).map(KeyId)
    }

    fn write_edges(&self) -> EdgeList {
        let mut edges = EdgeList::default();
        for key in self.keys() {
            let mut before: Option<OperationId> = None;
            for id in self.versions.agreed(key).iter().filter_map(|writer| writer.operation()) {
                if let Some(before) = before {
                    edges.push(before.0, id.0, EdgeReason::WriteWrite);
                }
                before = Some(id);
            }
            for id in self.versions.unread(key) {
                if let Some(before) = before {
                    edges.push(before.0, id.0, EdgeReason::WriteWrite);
                }
            }
        }
        edges
    }

    fn read_edges(&self, range: Range<u32>) -> EdgeList {
        let mut edges = EdgeList::default();
        for (id, steps) in self.history.committed_in(range) {
            for (index, step) in steps.iter().enumerate() {
                let Some(read) = self.external_read(steps, index) else { continue };
                if let Some(writer) = self.writer_of_version(step.key, read) {
                    edges.push(writer.0, id.0, EdgeReason::WriteRead);
                }
                if let Some(next) = self.next_writer(step.key, read, id) {
                    edges.push(id.0, next.0, EdgeReason::ReadWrite);
                }
            }
        }
        edges
    }

    /// Returns the operation that appended the last element of `read`, a list read from `key`, or
    /// `None` if there is none. If the list is a prefix of the key's longest list, elements with an
    /// aborted or unknown writer are skipped.
    fn writer_of_version(&self, key: KeyId, read: ExternalRead) -> Option<OperationId> {
        match read {
            ExternalRead::Prefix(length) => {
                let observed = &self.versions.writers(key)[..length];
                observed.iter().rev().find_map(|writer| writer.operation())
            }
            ExternalRead::Stray(last) => self.versions.writer(key, last?).operation(),
        }
    }

    /// Returns the operation that next appended to `key` after the list `read`, skipping further
    /// appends by that list's last writer. Returns `None` if the operation is unknown or is
    /// `reader`, the operation that performed the read.
    fn next_writer(
        &self,
        key: KeyId,
        read: ExternalRead,
        reader: OperationId,
    ) -> Option<OperationId> {
        let ExternalRead::Prefix(length) = read else { return None };
        let (observed, later) = self.versions.agreed(key).split_at_checked(length)?;
        let last = observed.last().and_then(|writer| writer.operation());
        let mut later = later.iter().filter_map(|writer| writer.operation());
        let next = later.find(|&id| Some(id) != last)?;
        (next != reader).then_some(next)
    }

    /// Returns the rw edges from the readers of each key's last observed version to its unobserved
    /// appends, and the number of edges omitted.
    fn unread_edges(&self) -> (EdgeList, usize) {
        let mut edges = EdgeList::default();
        if self.keys().all(|key| self.versions.unread(key).is_empty()) {
            return (edges, 0);
        }
        let mut readers: Vec<Vec<OperationId>> = vec![Vec::new(); self.history.key_count()];
        for (id, steps) in self.history.committed() {
            for (index, step) in steps.iter().enumerate() {
                if self.versions.unread(step.key).is_empty() {
                    continue;
                }
                let Some(read) = self.external_read(steps, index) else { continue };
                let ExternalRead::Prefix(length) = read else { continue };
                let later = &self.versions.writers(step.key)[length..];
                if later.iter().all(|writer| writer.operation().is_none()) {
                    readers[step.key.0 as usize].push(id);
                }
            }
        }
        let mut omitted = 0;
        for key in self.keys() {
            let unread = self.versions.unread(key).to_vec();
            omitted +=
                add_anti_dependencies(self.history, &readers[key.0 as usize], unread, &mut edges);
        }
        (edges, omitted)
    }

    fn direct_anomalies(&self, threads: usize) -> Vec<Anomaly> {
        let mut found = Vec::new();
        let mut updates = Vec::new();
        let parts = ranges(self.history.operation_count() as u32, threads);
        for (part_anomalies, part_updates) in map_parts(parts, |range| self.check_reads(range)) {
            found.extend(part_anomalies);
            updates.extend(part_updates);
        }
        self.find_reordered_appends(&mut found);
        self.find_incompatible(&mut found);
        self.find_dirty_updates(&mut found);
        self.find_lost_updates(updates, &mut found);
        found
    }

    /// Checks each read of the committed operations in `range`. Returns the anomalies and the
    /// read-modify-writes, which are needed to detect lost updates.
    fn check_reads(&self, range: Range<u32>) -> (Vec<Anomaly>, Vec<Update>) {
        let mut found = Vec::new();
        let mut updates: Vec<Update> = Vec::new();
        for (id, steps) in self.history.committed_in(range) {
            for (index, step) in steps.iter().enumerate() {
                if self.history.elements(step).is_none() {
                    continue;
                }
                self.check_elements(id, step, &mut found);
                self.find_internal(id, steps, index, &mut found);
                let Some(read) = self.external_read(steps, index) else { continue };
                self.find_intermediate(id, step.key, read, &mut found);
                let is_update =
                    |later: &PackedStep| later.kind == StepKind::Append && later.key == step.key;
                if let ExternalRead::Prefix(length) = read
                    && steps[index..].iter().any(is_update)
                {
                    updates.push((step.key, length as u32, id));
                }
            }
        }
        (found, updates)
    }

    /// Checks the list that operation `id` read in `step`, and adds anomalies to `found` for
    /// duplicate elements, elements that were never appended, and elements of failed operations
    /// (G1a).
    fn check_elements(&self, id: OperationId, step: &PackedStep, found: &mut Vec<Anomaly>) {
        let key = step.key;
        let elements = self.history.elements(step).unwrap_or_default();
        let invalid = match step.kind {
            StepKind::ReadStray => self.invalid_elements(key, elements),
            _ => {
                let invalid_positions = &self.versions.invalid_positions[key.0 as usize];
                let within = |position: u32| elements.get(position as usize).copied();
                [
                    within(invalid_positions.first_duplicate),
                    within(invalid_positions.first_garbage),
                    within(invalid_positions.first_aborted),
                ]
            }
        };
        if invalid == [None; 3] {
            return;
        }
        let name = self.history.key_name(key);
        let text = |atom: Atom| self.history.names.text(atom);
        if let Some(element) = invalid[0] {
            let description = format!("{} appears more than once in {name}", text(element));
            found.push(anomaly(AnomalyKind::DuplicateElements, vec![id], description));
        }
        if let Some(element) = invalid[1] {
            let description = format!("{} was never appended to {name}", text(element));
            found.push(anomaly(AnomalyKind::GarbageRead, vec![id], description));
        }
        if let Some(element) = invalid[2] {
            let writer = self.versions.aborted_by(key, element);
            let description =
                format!("{} was appended to {name} by a failed operation", text(element));
            let operations = writer.into_iter().chain([id]).collect();
            found.push(anomaly(AnomalyKind::G1a, operations, description));
        }
    }

    /// Checks `elements`, a list read from `key`, and returns a duplicate element, an element that
    /// was never appended, and an element of a failed operation, in that order. Each is `None` if
    /// there is no such element.
    fn invalid_elements(&self, key: KeyId, elements: &[Atom]) -> [Option<Atom>; 3] {
        let mut sorted = elements.to_vec();
        sorted.sort_unstable();
        let duplicate = sorted.array_windows().find(|[a, b]| a == b).map(|[a, _]| *a);
        let by = |wanted: Writer| {
            elements.iter().copied().find(|&value| self.versions.writer(key, value) == wanted)
        };
        [duplicate, by(Writer::UNWRITTEN), by(Writer::ABORTED)]
    }

    /// Checks the read `steps[index]` of transaction `id` against that transaction's other steps.
    /// Adds an anomaly to `found` if the read observes a later append, or contradicts earlier reads
    /// and appends.
    fn find_internal(
        &self,
        id: OperationId,
        steps: &[PackedStep],
        index: usize,
        found: &mut Vec<Anomaly>,
    ) {
        let step = &steps[index];
        let elements = self.history.elements(step).unwrap_or_default();
        let of_key = |step: &&PackedStep, key: KeyId| step.key == key;
        let future = steps[index..].iter().find(|later| {
            of_key(later, step.key)
                && later.kind == StepKind::Append
                && elements.contains(&later.atom())
        });
        if let Some(later) = future {
            let element = self.history.names.text(later.atom());
            let description = format!(
                "T{} read {element} from {} before appending it",
                id.0,
                self.history.key_name(step.key)
            );
            found.push(anomaly(AnomalyKind::FutureRead, vec![id], description));
            return;
        }
        if !is_repeated(steps, index) {
            return;
        }
        let mut own: Vec<Atom> = Vec::new();
        let mut known: Option<&[Atom]> = None;
        for earlier in steps[..index].iter().filter(|earlier| of_key(earlier, step.key)) {
            if earlier.kind == StepKind::Append {
                own.push(earlier.atom());
            } else if let Some(elements) = self.history.elements(earlier) {
                known = Some(elements);
                own.clear();
            }
        }
        let is_match = elements.strip_suffix(own.as_slice()).is_some_and(|base| match known {
            Some(known) => base == known,
            None => true,
        });
        if !is_match {
            let expected = [known.unwrap_or_default(), &own].concat();
            let description = format!(
                "T{} should have read {} {}{}, given its earlier steps",
                id.0,
                self.history.key_name(step.key),
                if known.is_some() { "as " } else { "ending in " },
                self.history.format_list(&expected)
            );
            found.push(anomaly(AnomalyKind::Internal, vec![id], description));
        }
    }

    /// Adds an intermediate read (G1b) to `found` if `read`, the list that operation `id` read from
    /// `key`, ends with an element after which its writer appended to the key again.
    fn find_intermediate(
        &self,
        id: OperationId,
        key: KeyId,
        read: ExternalRead,
        found: &mut Vec<Anomaly>,
    ) {
        let (last, writer) = match read {
            ExternalRead::Prefix(0) | ExternalRead::Stray(None) => return,
            ExternalRead::Prefix(length) => {
                (self.history.longest(key)[length - 1], self.versions.writers(key)[length - 1])
            }
            ExternalRead::Stray(Some(last)) => (last, self.versions.writer(key, last)),
        };
        if let Some(by) = writer.operation().filter(|&by| by != id && writer.is_intermediate()) {
            let description = format!(
                "T{} read {} up to {}, after which T{} appended more to it",
                id.0,
                self.history.key_name(key),
                self.history.names.text(last),
                by.0
            );
            found.push(anomaly(AnomalyKind::G1b, vec![by, id], description));
        }
    }

    /// Adds an anomaly to `found` when a list contains an element that does not directly follow the
    /// previous element that the same transaction appended to that key.
    fn find_reordered_appends(&self, found: &mut Vec<Anomaly>) {
        for key in self.keys() {
            let longest = self.history.longest(key);
            for (position, writer) in self.versions.agreed(key).iter().enumerate() {
                let Some(id) = writer.operation().filter(|_| writer.is_repeat()) else { continue };
                let element = longest[position];
                let steps = self.history.steps_of(self.history.operation(id));
                let own = || {
                    let is_match = |s: &&PackedStep| s.kind == StepKind::Append && s.key == key;
                    steps.iter().filter(is_match).map(PackedStep::atom)
                };
                let before = own().take_while(|&other| other != element).last();
                let Some(before) =
                    before.filter(|before| !longest[..position].ends_with(&[*before]))
                else {
                    continue;
                };
                // Appends of other transactions between the two elements are reported as a cycle
                // instead.
                if !longest[..position].contains(&before) {
                    let text = |atom| self.history.names.text(atom);
                    let description = format!(
                        "{} is in {} without {} before it, which T{} appended first",
                        text(element),
                        self.history.key_name(key),
                        text(before),
                        id.0
                    );
                    found.push(anomaly(AnomalyKind::Internal, vec![id], description));
                }
            }
        }
    }

    fn find_incompatible(&self, found: &mut Vec<Anomaly>) {
        if !self.history.has_stray_lists() {
            return;
        }
        let mut strays: Vec<(KeyId, OperationId)> = Vec::new();
        for (id, steps) in self.history.committed() {
            let is_stray = |step: &&PackedStep| step.kind == StepKind::ReadStray;
            strays.extend(steps.iter().filter(is_stray).map(|step| (step.key, id)));
        }
        let mut longest: Vec<Option<OperationId>> = vec![None; self.history.key_count()];
        for (id, steps) in self.history.committed() {
            for step in steps.iter().filter(|step| step.kind == StepKind::ReadPrefix) {
                if step.length() == self.history.longest(step.key).len() {
                    longest[step.key.0 as usize].get_or_insert(id);
                }
            }
        }
        for (key, id) in strays {
            let operations = longest[key.0 as usize].into_iter().chain([id]).collect();
            let description =
                format!("neither read of {} is a prefix of the other", self.history.key_name(key));
            found.push(anomaly(AnomalyKind::IncompatibleOrder, operations, description));
        }
    }

    fn find_dirty_updates(&self, found: &mut Vec<Anomaly>) {
        for key in self.keys() {
            let first = self.versions.invalid_positions[key.0 as usize].first_aborted as usize;
            let writers = self.versions.writers(key);
            let Some(later) = writers.get(first..) else { continue };
            let Some(committed) = later.iter().find_map(|writer| writer.operation()) else {
                continue;
            };
            if self.history.operation(committed).outcome != Outcome::Ok {
                continue;
            }
            let element = self.history.longest(key)[first];
            let aborted = self.versions.aborted_by(key, element);
            let description = format!(
                "T{} appended to {} after {}, whose append failed",
                committed.0,
                self.history.key_name(key),
                self.history.names.text(element)
            );
            let operations = aborted.into_iter().chain([committed]).collect();
            found.push(anomaly(AnomalyKind::DirtyUpdate, operations, description));
        }
    }

    fn find_lost_updates(&self, mut updates: Vec<Update>, found: &mut Vec<Anomaly>) {
        updates.sort_unstable();
        updates.dedup();
        for same in updates.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).filter(|s| s.len() >= 2) {
            let operations: Vec<OperationId> = same.iter().map(|update| update.2).collect();
            let list = &self.history.longest(same[0].0)[..same[0].1 as usize];
            let description = format!(
                "these transactions all read {} as {} and appended to it",
                self.history.key_name(same[0].0),
                self.history.format_list(list)
            );
            found.push(anomaly(AnomalyKind::LostUpdate, operations, description));
        }
    }

    /// Explains the edge of type `reason` from `from` to `to` by finding the steps that produced
    /// it.
    fn explain(&self, from: OperationId, to: OperationId, reason: EdgeReason) -> String {
        let steps_of = |id| self.history.steps_of(self.history.operation(id));
        let (before, after) = (steps_of(from), steps_of(to));
        let appends = |steps: &[PackedStep], key: KeyId| -> Vec<Atom> {
            let of_key = |s: &&PackedStep| s.kind == StepKind::Append && s.key == key;
            steps.iter().filter(of_key).map(PackedStep::atom).collect()
        };
        let text = |atom: Atom| self.history.names.text(atom);
        for (index, step) in before.iter().enumerate() {
            let key = step.key;
            let name = self.history.key_name(key);
            match reason {
                EdgeReason::WriteWrite if step.kind == StepKind::Append => {
                    for next in appends(after, key) {
                        if self.follows(key, step.atom(), next) {
                            let (one, other) = (text(step.atom()), text(next));
                            return format!(
                                "T{} appended {other} to {name} after T{} appended {one}",
                                to.0, from.0
                            );
                        }
                    }
                }
                EdgeReason::ReadWrite => {
                    let Some(read) = self.external_read(before, index) else { continue };
                    let ExternalRead::Prefix(length) = read else { continue };
                    let next = self.next_writer(key, read, from);
                    let list = &self.history.longest(key)[..length];
                    let appended = appends(after, key);
                    if (next.is_none() || next == Some(to))
                        && let Some(missed) = appended.iter().find(|value| !list.contains(value))
                    {
                        let list = self.history.format_list(list);
                        return format!(
                            "T{} read {name} as {list}, without {}, which T{} appended",
                            from.0,
                            text(*missed),
                            to.0
                        );
                    }
                }
                _ => {}
            }
        }
        for (index, step) in after.iter().enumerate().filter(|_| reason == EdgeReason::WriteRead) {
            let Some(read) = self.external_read(after, index) else { continue };
            if self.writer_of_version(step.key, read) == Some(from) {
                let list = self.history.elements(step).unwrap_or_default();
                let appended = appends(before, step.key);
                let observed = appended.iter().rev().find(|value| list.contains(value));
                let observed = observed.copied().map_or_else(String::new, text);
                let name = self.history.key_name(step.key);
                return format!(
                    "T{} read {observed} from {name}, which T{} appended",
                    to.0, from.0
                );
            }
        }
        format!("T{} precedes T{}", from.0, to.0)
    }

    /// Returns whether the writer of `next` directly follows the writer of `element` in the key's
    /// version order, ignoring failed operations.
    fn follows(&self, key: KeyId, element: Atom, next: Atom) -> bool {
        let longest = self.history.longest(key);
        let Some(position) = longest.iter().position(|&other| other == element) else {
            return false;
        };
        let by = self.versions.writer(key, element);
        let wanted = self.versions.writer(key, next).operation();
        let mut later =
            self.versions.writers(key)[position + 1..].iter().filter_map(|w| w.operation());
        match later.find(|id| Some(*id) != by.operation()) {
            Some(id) => Some(id) == wanted,
            None => !longest.contains(&next),
        }
    }
}
