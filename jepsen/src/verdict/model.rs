//! The hierarchy of consistency models, strongest first, and the anomalies that each prohibits.
//!
//! ```text
//!                       strict serializable
//!                      /                   \
//!       strong session serializable    strong snapshot isolation
//!            |              \             /            |
//!       serializable    strong session snapshot     strong read committed
//!        /        \          isolation                 |
//!  repeatable   snapshot isolation      strong session read committed   strong read uncommitted
//!     read        /      \                             |                       |
//!       |   consistent   read              strong session read uncommitted ────┘
//!       |      view     atomic
//!     cursor stability    /
//!                \       /
//!              read committed
//!                    |
//!             read uncommitted
//! ```
//! Sources: Adya, *Weak Consistency* (1999), chapter 4; Cerone, Bernardi and Gotsman, *A Framework
//! for Transactional Consistency Models with Atomic Visibility* (2015); Cerone and Gotsman,
//! *Analysing Snapshot Isolation* (2016), for the cycles without adjacent anti-dependencies;
//! Kingsbury and Alvaro, *Elle* (2020), for the strong and strong-session forms.

use super::anomaly::{AnomalyKind, CycleClass, CycleFamily};

/// A consistency model. The module documentation shows which models imply which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Model {
    ReadUncommitted,
    ReadCommitted,
    ReadAtomic,
    CursorStability,
    ConsistentView,
    RepeatableRead,
    SnapshotIsolation,
    Serializable,
    StrongSessionReadUncommitted,
    StrongSessionReadCommitted,
    StrongSessionSnapshotIsolation,
    StrongSessionSerializable,
    StrongReadUncommitted,
    StrongReadCommitted,
    StrongSnapshotIsolation,
    StrictSerializable,
    /// Linearizability of individual registers.
    Linearizable,
}

use Model as M;

impl Model {
    /// The models that apply to transactional histories.
    pub const TRANSACTIONAL: [Model; 16] = [
        M::ReadUncommitted,
        M::ReadCommitted,
        M::ReadAtomic,
        M::CursorStability,
        M::ConsistentView,
        M::RepeatableRead,
        M::SnapshotIsolation,
        M::Serializable,
        M::StrongSessionReadUncommitted,
        M::StrongSessionReadCommitted,
        M::StrongSessionSnapshotIsolation,
        M::StrongSessionSerializable,
        M::StrongReadUncommitted,
        M::StrongReadCommitted,
        M::StrongSnapshotIsolation,
        M::StrictSerializable,
    ];

    pub fn name(self) -> &'static str {
        match self {
            M::ReadUncommitted => "read-uncommitted",
            M::ReadCommitted => "read-committed",
            M::ReadAtomic => "read-atomic",
            M::CursorStability => "cursor-stability",
            M::ConsistentView => "consistent-view",
            M::RepeatableRead => "repeatable-read",
            M::SnapshotIsolation => "snapshot-isolation",
            M::Serializable => "serializable",
            M::StrongSessionReadUncommitted => "strong-session-read-uncommitted",
            M::StrongSessionReadCommitted => "strong-session-read-committed",
            M::StrongSessionSnapshotIsolation => "strong-session-snapshot-isolation",
            M::StrongSessionSerializable => "strong-session-serializable",
            M::StrongReadUncommitted => "strong-read-uncommitted",
            M::StrongReadCommitted => "strong-read-committed",
            M::StrongSnapshotIsolation => "strong-snapshot-isolation",
            M::StrictSerializable => "strict-serializable",
            M::Linearizable => "linearizable",
        }
    }

    /// Parses a model name as Elle spells it. Returns `None` if the name is unknown.
    pub fn from_name(name: &str) -> Option<Model> {
        let all = M::TRANSACTIONAL.into_iter().chain([M::Linearizable]);
        all.into_iter().find(|model| model.name() == name).or(match name {
            "strong-serializable" => Some(M::StrictSerializable),
            _ => None,
        })
    }

    /// Returns the models directly below this one in the hierarchy.
    fn weaker(self) -> &'static [Model] {
        match self {
            M::ReadUncommitted | M::Linearizable => &[],
            M::ReadCommitted => &[M::ReadUncommitted],
            M::ReadAtomic | M::CursorStability => &[M::ReadCommitted],
            M::ConsistentView => &[M::CursorStability],
            M::RepeatableRead => &[M::CursorStability],
            M::SnapshotIsolation => &[M::ConsistentView, M::ReadAtomic],
            M::Serializable => &[M::RepeatableRead, M::SnapshotIsolation],
            M::StrongSessionReadUncommitted => &[M::ReadUncommitted],
            M::StrongSessionReadCommitted => &[M::ReadCommitted, M::StrongSessionReadUncommitted],
            M::StrongSessionSnapshotIsolation => {
                &[M::SnapshotIsolation, M::StrongSessionReadCommitted]
            }
            M::StrongSessionSerializable => &[M::Serializable, M::StrongSessionSnapshotIsolation],
            M::StrongReadUncommitted => &[M::StrongSessionReadUncommitted],
            M::StrongReadCommitted => &[M::StrongSessionReadCommitted, M::StrongReadUncommitted],
            M::StrongSnapshotIsolation => {
                &[M::StrongSessionSnapshotIsolation, M::StrongReadCommitted]
            }
            M::StrictSerializable => &[M::StrongSessionSerializable, M::StrongSnapshotIsolation],
        }
    }

    /// Returns whether every history that satisfies this model also satisfies `other`.
    pub fn implies(self, other: Model) -> bool {
        self == other || self.weaker().iter().any(|weaker| weaker.implies(other))
    }

    /// Returns whether this model prohibits anomalies of type `kind`.
    pub fn forbids(self, kind: AnomalyKind) -> bool {
        weakest_forbidding(kind).iter().any(|model| self.implies(*model))
    }
}

/// Returns the weakest models that prohibit anomalies of type `kind`.
fn weakest_forbidding(kind: AnomalyKind) -> &'static [Model] {
    use AnomalyKind as Kind;
    match kind {
        Kind::DuplicateElements => &[M::ReadUncommitted],
        Kind::IncompatibleOrder
        | Kind::GarbageRead
        | Kind::DirtyUpdate
        | Kind::G1a
        | Kind::G1b
        | Kind::FutureRead => &[M::ReadCommitted],
        Kind::Internal => &[M::ReadAtomic, M::RepeatableRead],
        Kind::LostUpdate => &[M::CursorStability],
        Kind::Cycle(family, class) => weakest_forbidding_cycle(family, class),
        Kind::Nonlinearizable => &[M::Linearizable],
        Kind::LostElement | Kind::UnexpectedElement | Kind::WrongTotal | Kind::NegativeBalance => {
            &[]
        }
    }
}

fn weakest_forbidding_cycle(family: CycleFamily, class: CycleClass) -> &'static [Model] {
    use CycleClass as Class;
    match (family, class) {
        (CycleFamily::Plain, Class::G0) => &[M::ReadUncommitted],
        (CycleFamily::Plain, Class::G1c) => &[M::ReadCommitted],
        (CycleFamily::Plain, Class::GSingle) => &[M::ConsistentView, M::RepeatableRead],
        (CycleFamily::Plain, Class::GNonadjacent) => &[M::SnapshotIsolation, M::RepeatableRead],
        (CycleFamily::Plain, Class::G2Item) => &[M::RepeatableRead],
        (CycleFamily::Process, Class::G0) => &[M::StrongSessionReadUncommitted],
        (CycleFamily::Process, Class::G1c) => &[M::StrongSessionReadCommitted],
        (CycleFamily::Process, Class::G2Item) => &[M::StrongSessionSerializable],
        (CycleFamily::Realtime, Class::G0) => &[M::StrongReadUncommitted],
        (CycleFamily::Realtime, Class::G1c) => &[M::StrongReadCommitted],
        (CycleFamily::Realtime, Class::G2Item) => &[M::StrictSerializable],
        (CycleFamily::Process, _) => &[M::StrongSessionSnapshotIsolation],
        (CycleFamily::Realtime, _) => &[M::StrongSnapshotIsolation],
    }
}

/// Returns the strongest `candidates` that permit all of `kinds`, and the weakest that do not.
pub(super) fn boundary(kinds: &[AnomalyKind], candidates: &[Model]) -> (Vec<Model>, Vec<Model>) {
    let (ruled_out, surviving): (Vec<Model>, Vec<Model>) =
        candidates.iter().partition(|model| kinds.iter().any(|kind| model.forbids(*kind)));
    let strongest = surviving
        .iter()
        .filter(|model| !surviving.iter().any(|other| other != *model && other.implies(**model)));
    let weakest = ruled_out
        .iter()
        .filter(|model| !ruled_out.iter().any(|other| other != *model && model.implies(*other)));
    (strongest.copied().collect(), weakest.copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_skew_permits_at_most_snapshot_isolation() {
        let skew = AnomalyKind::Cycle(CycleFamily::Plain, CycleClass::G2Item);
        let (strongest, ruled_out) = boundary(&[skew], &Model::TRANSACTIONAL);
        assert_eq!(strongest, [M::StrongSnapshotIsolation]);
        assert_eq!(ruled_out, [M::RepeatableRead]);
    }

    #[test]
    fn stale_read_permits_serializable() {
        let stale = AnomalyKind::Cycle(CycleFamily::Realtime, CycleClass::GSingle);
        let (strongest, ruled_out) = boundary(&[stale], &Model::TRANSACTIONAL);
        assert_eq!(strongest, [M::StrongSessionSerializable, M::StrongReadCommitted]);
        assert_eq!(ruled_out, [M::StrongSnapshotIsolation]);
    }

    #[test]
    fn strict_serializable_implies_all_transactional_models() {
        assert_eq!(Model::from_name("strong-serializable"), Some(M::StrictSerializable));
        assert_eq!(Model::from_name("linearizable"), Some(M::Linearizable));
        assert_eq!(Model::from_name("perfect"), None);
        for model in Model::TRANSACTIONAL {
            assert!(M::StrictSerializable.implies(model), "{}", model.name());
            assert!(model.implies(M::ReadUncommitted), "{}", model.name());
            assert_eq!(Model::from_name(model.name()), Some(model));
        }
        for family in [CycleFamily::Plain, CycleFamily::Process, CycleFamily::Realtime] {
            for class in [CycleClass::G0, CycleClass::G2Item] {
                assert!(M::StrictSerializable.forbids(AnomalyKind::Cycle(family, class)));
            }
        }
    }
}
