//! Checkers for transactional histories, which infer a dependency graph and search it for cycles.
//!
//! ```text
//! history ─▶ versions of each key ─▶ edges ww, wr, rw ─┐
//!         └▶ real-time edges ──────────────────────────┴▶ components ─▶ cycles ─▶ verdict
//! ```
//!
//! Three workloads allow a version order to be inferred. In [`list_append`], every read reveals the
//! order of all earlier writes. In [`rw_register`], only a partial order is known. In
//! [`closed_predicate`], each key changes once and reads may use predicates. Full explanations are
//! generated only for the anomalies that the verdict keeps as examples.
//!
//! The approach follows Kingsbury and Alvaro, *Elle: Inferring Isolation Anomalies from
//! Experimental Observations* (2020), and Adya, *Weak Consistency* (1999).

mod anti_dependencies;
mod closed_predicate;
mod cycles;
mod explain;
mod list_append;
mod list_versions;
mod long_fork;
mod realtime;
mod rw_register;
mod writer_index;

pub use closed_predicate::check_closed_predicate;
pub use list_append::check_list_append;
pub use long_fork::check_long_fork;
pub use rw_register::check_rw_register;

use crate::history::PackedStep;

/// Returns whether an earlier step of the transaction accesses the same key as step `index`.
pub(crate) fn is_repeated(steps: &[PackedStep], index: usize) -> bool {
    steps[..index].iter().any(|earlier| earlier.key == steps[index].key)
}
