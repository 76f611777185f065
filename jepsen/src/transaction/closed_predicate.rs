//! The closed-predicate checker, for predicate reads over keys that each change at most once.
//!
//! A predicate read selects a version of *every* key, including the keys that it does not return
//! (Adya's version set). For those keys the version is inferred by elimination: a key has few
//! versions, and a matching one would have been returned.
//!
//! ```text
//!   x: unborn ─▶ 1 ─▶ dead       a read of "= 1" that returns {} selected unborn or dead
//!   y: 0 (initial state) ─▶ 1                                    and selected y = 0
//!
//!   ww   the writer of a version ─▶ the writer of the next
//!   wr   the writer of the version that was read or selected ─▶ the reader
//!   rw   the reader of a version, including a matching row ─▶ the writer of the next
//!   rwp  a predicate reader ─▶ the writer of a later, matching version of a key
//!        that the read did not return
//! ```
//!
//! An optional `:init` operation declares the initial state, which the checker trusts. This is
//! Elle's closed-predicate workload, based on Adya, *Weak Consistency* (1999), section 3.1.2. It is
//! the only workload with predicate anti-dependencies, and so the only one that can show G2 (as
//! opposed to G2-item), G-single-predicate and G-nonadjacent-predicate. Each predicate read takes
//! time proportional to the number of keys.

use std::collections::BTreeMap;

use super::cycles::cyclic_anomalies;
use super::explain::{anomaly, build_verdict};
use crate::graph::EdgeList;
use crate::history::{
    Atom, Function, History, KeyId, OperationId, Outcome, PackedStep, Predicate, PredicateRead,
    StepKind,
};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, EdgeReason, Verdict};

/// Checks a history of writes, inserts, deletes, key reads and predicate reads for isolation
/// anomalies.
///
/// # Errors
/// Fails if the history has any other step, changes a key twice or to its initial value, or has
/// more than one `:init`.
pub fn check_closed_predicate(
    history: &History,
    options: &CheckOptions,
) -> Result<Verdict, CheckError> {
    let table = VersionTable::new(history)?;
    let mut checker = Checker { history, table, edges: Vec::new(), anomalies: Vec::new() };
    checker.add_write_edges();
    for (id, steps) in history.committed() {
        checker.check_reads(id, steps);
    }
    let mut list = EdgeList::default();
    for edge in &checker.edges {
        list.push(edge.from.0, edge.to.0, edge.reason);
    }
    let (cyclic, mut statistics) = cyclic_anomalies(history, vec![list]);
    statistics.keys = checker.table.keys.iter().filter(|key| key.all.len() > 1).count();
    let mut found = std::mem::take(&mut checker.anomalies);
    found.extend(cyclic);
    let explain = |from, to, reason| checker.explain(from, to, reason);
    Ok(build_verdict(history, found, statistics, options, &explain))
}

/// One version of a key. The value is nil if the key is absent (unborn or deleted).
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    value: Atom,
    /// The operation that wrote this version, or `None` for the version that represents the key's
    /// absence before any write.
    writer: Option<OperationId>,
}

/// The versions of one key in order: its absence before any write, its initial value if any, and
/// the result of its single write or delete if any.
struct KeyVersions {
    all: Vec<Version>,
    /// The index of the first version visible to reads: 1 if `:init` wrote the key, otherwise 0.
    first: usize,
}

impl KeyVersions {
    fn new() -> KeyVersions {
        KeyVersions { all: vec![Version { value: Atom::NIL, writer: None }], first: 0 }
    }

    /// Returns the index of the visible version that satisfies `accepts`, or `None` unless exactly
    /// one does.
    fn unique_match(&self, accepts: impl Fn(Atom) -> bool) -> Option<usize> {
        let mut positions =
            (self.first..self.all.len()).filter(|&position| accepts(self.all[position].value));
        positions.next().filter(|_| positions.next().is_none())
    }

    /// Returns whether the key was written twice with the same value, which makes reads ambiguous.
    fn has_repeated_value(&self) -> bool {
        self.all.len() > 2 && self.all[1].value == self.all[2].value
    }

    fn position_of(&self, value: Atom) -> Option<usize> {
        self.all.iter().position(|version| version.value == value)
    }
}

/// The versions of all keys in the history.
struct VersionTable {
    keys: Vec<KeyVersions>,
    /// The failed operation that attempted each `(key, value)` write.
    aborted: BTreeMap<(KeyId, Atom), OperationId>,
}

impl VersionTable {
    fn new(history: &History) -> Result<VersionTable, CheckError> {
        let mut keys: Vec<KeyVersions> = Vec::new();
        keys.resize_with(history.key_count(), KeyVersions::new);
        let mut table = VersionTable { keys, aborted: BTreeMap::new() };
        let mut init: Option<OperationId> = None;
        for (id, operation) in history.operations() {
            let is_init = operation.function == Function::Init;
            if is_init && let Some(before) = init.replace(id) {
                return Err(CheckError(format!("T{} and T{} are both :init", before.0, id.0)));
            }
            for step in history.steps_of(operation) {
                table.add_step(history, id, step)?;
            }
        }
        if let Some(init) = init {
            table.move_init_first(history, init);
        }
        let is_invalid = |versions: &KeyVersions| {
            versions.all.len() > 2 + versions.first || versions.has_repeated_value()
        };
        match table.keys.iter().position(is_invalid) {
            None => Ok(table),
            Some(key) => Err(table.invalid_change_error(history, KeyId(key as u32))),
        }
    }

    fn add_step(
        &mut self,
        history: &History,
        id: OperationId,
        step: &PackedStep,
    ) -> Result<(), CheckError> {
        match step.kind {
            StepKind::Write | StepKind::Delete => {
                let value = step.atom();
                if history.operation(id).outcome == Outcome::Fail {
                    self.aborted.entry((step.key, value)).or_insert(id);
                } else {
                    let version = Version { value, writer: Some(id) };
                    self.keys[step.key.0 as usize].all.push(version);
                }
                Ok(())
            }
            StepKind::Read | StepKind::ReadUnknown | StepKind::ReadWhere => Ok(()),
            _ => {
                let description = history.describe(id);
                Err(CheckError(format!(
                    "closed-predicate supports only writes, inserts, deletes and reads: \
                     {description}"
                )))
            }
        }
    }

    /// Moves each version written by `init` before the key's change, wherever `init` appears in the
    /// history.
    fn move_init_first(&mut self, history: &History, init: OperationId) {
        for step in history.steps_of(history.operation(init)) {
            let versions = &mut self.keys[step.key.0 as usize];
            let is_initial = |version: &Version| version.writer == Some(init);
            if let Some(position) = versions.all.iter().position(is_initial) {
                versions.all[1..=position].rotate_right(1);
                versions.first = 1;
            }
        }
    }

    fn invalid_change_error(&self, history: &History, key: KeyId) -> CheckError {
        let writers = self.versions(key).all.iter().filter_map(|version| version.writer);
        let writers: Vec<String> = writers.map(|id| format!("T{}", id.0)).collect();
        CheckError(format!(
            "{} change {}; a closed-predicate history must change each key at most once, to a new value",
            writers.join(" and "),
            history.key_name(key)
        ))
    }

    fn versions(&self, key: KeyId) -> &KeyVersions {
        &self.keys[key.0 as usize]
    }
}

/// A read step and the transaction that contains it.
#[derive(Clone, Copy)]
struct ReadContext<'a> {
    id: OperationId,
    steps: &'a [PackedStep],
    index: usize,
}

impl ReadContext<'_> {
    /// Returns the value that the transaction itself last wrote to `key` before this step (nil for
    /// a delete), or `None` if it has not changed the key.
    fn own_write(&self, key: KeyId) -> Option<Atom> {
        let change = |step: &&PackedStep| {
            step.key == key && matches!(step.kind, StepKind::Write | StepKind::Delete)
        };
        self.steps[..self.index].iter().rev().find(change).map(|step| step.atom())
    }
}

/// A dependency edge, with the key and version needed to explain it.
struct Dependency {
    from: OperationId,
    to: OperationId,
    reason: EdgeReason,
    key: KeyId,
    /// The index of the version that was read or overwritten.
    position: usize,
    /// The predicate, if the dependency comes from a predicate read.
    predicate: Option<Predicate>,
}

struct Checker<'a> {
    history: &'a History,
    table: VersionTable,
    edges: Vec<Dependency>,
    anomalies: Vec<Anomaly>,
}

impl Checker<'_> {
    fn add_write_edges(&mut self) {
        for (key, versions) in self.table.keys.iter().enumerate() {
            for (position, pair) in versions.all.windows(2).enumerate() {
                if let (Some(from), Some(to)) = (pair[0].writer, pair[1].writer) {
                    let (reason, key) = (EdgeReason::WriteWrite, KeyId(key as u32));
                    self.edges.push(Dependency {
                        from,
                        to,
                        reason,
                        key,
                        position,
                        predicate: None,
                    });
                }
            }
        }
    }

    fn check_reads(&mut self, id: OperationId, steps: &[PackedStep]) {
        for (index, step) in steps.iter().enumerate() {
            let context = ReadContext { id, steps, index };
            match step.kind {
                StepKind::Read => self.check_value(context, step.key, step.atom(), None),
                StepKind::ReadWhere => self.check_predicate_read(context),
                _ => {}
            }
        }
    }

    fn check_predicate_read(&mut self, context: ReadContext<'_>) {
        let (id, step) = (context.id, &context.steps[context.index]);
        let history = self.history;
        let Some(PredicateRead { predicate, rows: Some(rows) }) = history.predicate_read(step)
        else {
            return;
        };
        let mut seen: BTreeMap<KeyId, Atom> = BTreeMap::new();
        for [key, value] in rows {
            let key = history.find_key(*key).expect("the keys of returned rows are indexed");
            seen.insert(key, *value);
            if predicate.matches(*value) {
                self.check_value(context, key, *value, Some(*predicate));
            } else {
                let description = format!(
                    "value {} of {} does not match the predicate of T{}",
                    self.text(*value),
                    self.history.key_name(key),
                    id.0
                );
                self.add(AnomalyKind::GarbageRead, vec![id], description);
            }
        }
        for key in (0..self.table.keys.len() as u32).map(KeyId) {
            if !seen.contains_key(&key) && self.table.versions(key).all.len() > 1 {
                self.check_absence(context, key, *predicate);
            }
        }
    }

    /// Records the dependencies or anomalies implied by the read step `context` returning `value`
    /// for `key`. `predicate` is the condition of a predicate read, or `None` for a read by key.
    fn check_value(
        &mut self,
        context: ReadContext<'_>,
        key: KeyId,
        value: Atom,
        predicate: Option<Predicate>,
    ) {
        let id = context.id;
        if let Some(own) = context.own_write(key) {
            if own != value {
                self.add_internal(id, key, own);
            }
            return;
        }
        let versions = self.table.versions(key);
        let position = match value.is_nil() {
            false => versions.position_of(value),
            true => match versions.unique_match(Atom::is_nil) {
                Some(position) => Some(position),
                None if versions.all[versions.first..].iter().any(|v| v.value.is_nil()) => return,
                // The read missed the initial value, so it saw the unborn version and precedes
                // `:init`.
                None => Some(0),
            },
        };
        let Some(position) = position else {
            self.add_unwritten(id, key, value);
            return;
        };
        if versions.all[position].writer == Some(id) {
            let description = format!(
                "T{} read {} from {} before writing it",
                id.0,
                self.text(value),
                self.history.key_name(key)
            );
            self.add(AnomalyKind::FutureRead, vec![id], description);
            return;
        }
        self.add_read_edge(id, key, position, predicate);
        if let Some(to) = self.table.versions(key).all.get(position + 1).and_then(|v| v.writer) {
            let reason = EdgeReason::ReadWrite;
            self.edges.push(Dependency { from: id, to, reason, key, position, predicate });
        }
    }

    /// Records the dependencies or anomalies implied by the read step `context` not returning `key`
    /// among the rows that match `predicate`.
    fn check_absence(&mut self, context: ReadContext<'_>, key: KeyId, predicate: Predicate) {
        let id = context.id;
        if let Some(own) = context.own_write(key) {
            if predicate.matches(own) {
                self.add_internal(id, key, own);
            }
            return;
        }
        let versions = self.table.versions(key);
        if versions.all[versions.first..].iter().all(|v| predicate.matches(v.value)) {
            let description = format!(
                "{} was not returned, but all its versions match",
                self.history.key_name(key)
            );
            self.add(AnomalyKind::PredicateReadMiss, vec![id], description);
            return;
        }
        let Some(position) = versions.unique_match(|value| !predicate.matches(value)) else {
            return;
        };
        if versions.all[position].writer == Some(id) {
            let description = format!(
                "T{} saw its change to {} before making it",
                id.0,
                self.history.key_name(key)
            );
            self.add(AnomalyKind::FutureRead, vec![id], description);
            return;
        }
        let later: Vec<OperationId> = versions.all[position + 1..]
            .iter()
            .filter(|version| predicate.matches(version.value))
            .filter_map(|version| version.writer)
            .collect();
        self.add_read_edge(id, key, position, Some(predicate));
        for to in later {
            let (reason, predicate) = (EdgeReason::PredicateReadWrite, Some(predicate));
            self.edges.push(Dependency { from: id, to, reason, key, position, predicate });
        }
    }

    /// Adds a read dependency (wr edge) from the writer of version `position` of `key`, if it has
    /// one, to the reader `to`. `predicate` is the condition of a predicate read, kept to explain
    /// the edge.
    fn add_read_edge(
        &mut self,
        to: OperationId,
        key: KeyId,
        position: usize,
        predicate: Option<Predicate>,
    ) {
        if let Some(from) = self.table.versions(key).all[position].writer {
            let reason = EdgeReason::WriteRead;
            self.edges.push(Dependency { from, to, reason, key, position, predicate });
        }
    }

    fn add(&mut self, kind: AnomalyKind, operations: Vec<OperationId>, description: String) {
        self.anomalies.push(anomaly(kind, operations, description));
    }

    fn add_internal(&mut self, id: OperationId, key: KeyId, own: Atom) {
        let (key, own) = (self.history.key_name(key), self.text(own));
        let description =
            format!("T{} should have read {key} as {own}, given its earlier steps", id.0);
        self.add(AnomalyKind::Internal, vec![id], description);
    }

    fn add_unwritten(&mut self, id: OperationId, key: KeyId, value: Atom) {
        let (name, text) = (self.history.key_name(key), self.text(value));
        match self.table.aborted.get(&(key, value)) {
            Some(&by) => {
                let description = format!("{text} was written to {name} by a failed operation");
                self.add(AnomalyKind::G1a, vec![by, id], description);
            }
            None => {
                let description = format!("{text} was never written to {name}");
                self.add(AnomalyKind::GarbageRead, vec![id], description);
            }
        }
    }

    fn text(&self, atom: Atom) -> String {
        self.history.names.text(atom)
    }

    fn explain(&self, from: OperationId, to: OperationId, reason: EdgeReason) -> String {
        let is_match = |edge: &&Dependency| (edge.from, edge.to, edge.reason) == (from, to, reason);
        let edge = self.edges.iter().find(is_match).expect("an edge has a reason");
        let name = self.history.key_name(edge.key);
        let versions = &self.table.versions(edge.key).all;
        let state = |position: usize| match versions[position] {
            Version { value, .. } if !value.is_nil() => self.text(value),
            Version { writer: None, .. } => "absent".to_string(),
            Version { .. } => "deleted".to_string(),
        };
        let read = match edge.predicate {
            None => format!("read {name} as {}", state(edge.position)),
            Some(predicate) => {
                let condition = predicate.describe(&self.history.names);
                format!("read {condition}, observing {name} as {}", state(edge.position))
            }
        };
        match reason {
            EdgeReason::WriteRead => format!("T{} {read}, as written by T{}", to.0, from.0),
            EdgeReason::WriteWrite => {
                let (before, after) = (state(edge.position), state(edge.position + 1));
                format!("T{} set {name} to {after} after T{} set it to {before}", to.0, from.0)
            }
            _ => {
                format!(
                    "T{} {read}, which T{} changed to {}",
                    from.0,
                    to.0,
                    state(edge.position + 1)
                )
            }
        }
    }
}
