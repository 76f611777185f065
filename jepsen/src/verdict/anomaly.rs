//! Anomaly kinds, named as in Elle, and individual anomalies with their explanations.

use std::fmt;

use crate::history::OperationId;

/// The class of a dependency cycle in Adya's terminology, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CycleClass {
    /// Only write-write dependencies: a write cycle.
    G0,
    /// Write-write and write-read dependencies: circular information flow.
    G1c,
    /// Exactly one anti-dependency, as in read skew.
    GSingle,
    /// Several anti-dependencies of which no two are adjacent, as in a long fork.
    GNonadjacent,
    /// Adjacent anti-dependencies, all on individual items, as in write skew.
    G2Item,
}

impl CycleClass {
    /// Returns the severity rank, where 0 is the most severe.
    pub(crate) fn rank(self) -> u32 {
        self as u32
    }
}

/// The ordering edges that a cycle needs in addition to data dependencies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CycleFamily {
    /// Data dependencies only.
    Plain,
    /// The order of operations within each process (session order).
    Process,
    /// Real-time order: one operation completed before the other was invoked.
    Realtime,
}

/// The kinds of anomalies that the checkers report, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnomalyKind {
    /// A read returned a list or set with a duplicate element.
    DuplicateElements,
    /// Two reads of a list disagree: neither is a prefix of the other.
    IncompatibleOrder,
    /// A read returned a value that was never written.
    GarbageRead,
    /// A committed write was based on an aborted write.
    DirtyUpdate,
    /// Aborted read: a read observed the write of a failed transaction.
    G1a,
    /// Intermediate read: a read observed a version that the writing transaction later overwrote.
    G1b,
    /// A transaction observed one of its own writes before making it.
    FutureRead,
    /// A transaction's read contradicts its own earlier reads or writes.
    Internal,
    /// Several transactions read the same version of a key and then modified it.
    LostUpdate,
    Cycle(CycleFamily, CycleClass),
    /// The operations on a register have no linearization.
    Nonlinearizable,
    /// A read of a set omitted an element that had been added or observed earlier.
    LostElement,
    /// A read of a set returned an element whose add failed, began later or does not exist.
    UnexpectedElement,
    /// The balances in a bank read do not add up to the expected total.
    WrongTotal,
    NegativeBalance,
}

impl AnomalyKind {
    /// Returns the anomaly's name, using Elle's name where Elle has one.
    pub fn name(self) -> &'static str {
        use AnomalyKind as Kind;
        use CycleClass as Class;
        use CycleFamily::{Plain, Process, Realtime};
        match self {
            Kind::DuplicateElements => "duplicate-elements",
            Kind::IncompatibleOrder => "incompatible-order",
            Kind::GarbageRead => "garbage-read",
            Kind::DirtyUpdate => "dirty-update",
            Kind::G1a => "G1a",
            Kind::G1b => "G1b",
            Kind::FutureRead => "future-read",
            Kind::Internal => "internal",
            Kind::LostUpdate => "lost-update",
            Kind::Cycle(Plain, Class::G0) => "G0",
            Kind::Cycle(Plain, Class::G1c) => "G1c",
            Kind::Cycle(Plain, Class::GSingle) => "G-single",
            Kind::Cycle(Plain, Class::GNonadjacent) => "G-nonadjacent",
            Kind::Cycle(Plain, Class::G2Item) => "G2-item",
            Kind::Cycle(Process, Class::G0) => "G0-process",
            Kind::Cycle(Process, Class::G1c) => "G1c-process",
            Kind::Cycle(Process, Class::GSingle) => "G-single-process",
            Kind::Cycle(Process, Class::GNonadjacent) => "G-nonadjacent-process",
            Kind::Cycle(Process, Class::G2Item) => "G2-item-process",
            Kind::Cycle(Realtime, Class::G0) => "G0-realtime",
            Kind::Cycle(Realtime, Class::G1c) => "G1c-realtime",
            Kind::Cycle(Realtime, Class::GSingle) => "G-single-realtime",
            Kind::Cycle(Realtime, Class::GNonadjacent) => "G-nonadjacent-realtime",
            Kind::Cycle(Realtime, Class::G2Item) => "G2-item-realtime",
            Kind::Nonlinearizable => "nonlinearizable",
            Kind::LostElement => "lost-element",
            Kind::UnexpectedElement => "unexpected-element",
            Kind::WrongTotal => "wrong-total",
            Kind::NegativeBalance => "negative-balance",
        }
    }

    /// Returns a one-line description of this kind of anomaly.
    pub fn description(self) -> &'static str {
        use AnomalyKind as Kind;
        use CycleClass as Class;
        match self {
            Kind::DuplicateElements => "a read returned a duplicate element",
            Kind::IncompatibleOrder => "two reads of a list, neither a prefix of the other",
            Kind::GarbageRead => "a read returned a value that was never written",
            Kind::DirtyUpdate => "a committed write was based on an aborted write",
            Kind::G1a => "an aborted write was read",
            Kind::G1b => "another transaction's intermediate write was read",
            Kind::FutureRead => "a transaction read its own later write",
            Kind::Internal => "a transaction contradicts its own reads or writes",
            Kind::LostUpdate => "several transactions changed the same version of a key",
            Kind::Cycle(_, Class::G0) => "a cycle of write dependencies",
            Kind::Cycle(_, Class::G1c) => "a cycle of write and read dependencies",
            Kind::Cycle(_, Class::GSingle) => "a cycle with one anti-dependency",
            Kind::Cycle(_, Class::GNonadjacent) => "a cycle with nonadjacent anti-dependencies",
            Kind::Cycle(_, Class::G2Item) => "a cycle with adjacent anti-dependencies",
            Kind::Nonlinearizable => "no order of the operations explains their results",
            Kind::LostElement => "an added element is missing from a later read",
            Kind::UnexpectedElement => "a read returned an element that was not added",
            Kind::WrongTotal => "the balances do not add up",
            Kind::NegativeBalance => "an account is overdrawn",
        }
    }
}

/// The type of an edge in the dependency graph, which is the reason that its source must precede
/// its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EdgeReason {
    /// Write dependency (ww): the target overwrote the source's write.
    WriteWrite,
    /// Read dependency (wr): the target read the source's write.
    WriteRead,
    /// Anti-dependency (rw): the target overwrote a version that the source read.
    ReadWrite,
    /// The same process ran the source and then the target.
    Process,
    /// The source completed before the target was invoked.
    Realtime,
}

impl EdgeReason {
    /// Returns whether this is an anti-dependency.
    pub fn is_anti_dependency(self) -> bool {
        self == EdgeReason::ReadWrite
    }

    pub fn name(self) -> &'static str {
        match self {
            EdgeReason::WriteWrite => "ww",
            EdgeReason::WriteRead => "wr",
            EdgeReason::ReadWrite => "rw",
            EdgeReason::Process => "process",
            EdgeReason::Realtime => "realtime",
        }
    }
}

/// One edge of a dependency cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CycleEdge {
    pub from: OperationId,
    pub to: OperationId,
    pub reason: EdgeReason,
    /// A human-readable explanation of the edge, with the key and values involved.
    pub explanation: String,
}

/// One anomaly found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    pub kind: AnomalyKind,
    /// The operations involved, in the order in which the explanation lists them.
    pub operations: Vec<OperationId>,
    /// The lines of the explanation: first the operations, then the reason that they are anomalous.
    pub explanation: Vec<String>,
    /// The edges of the cycle, or an empty list for a noncyclic anomaly. The last edge leads back
    /// to the first operation.
    pub cycle: Vec<CycleEdge>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, line) in self.explanation.iter().enumerate() {
            writeln!(f, "  {} {line}", if index == 0 { "-" } else { " " })?;
        }
        Ok(())
    }
}
