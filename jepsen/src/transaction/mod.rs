//! The checker for transactional histories, which searches a dependency graph for cycles.
//!
//! ```text
//! history ─▶ versions of each key ─▶ edges ww, wr, rw ─┐
//!         └▶ real-time edges ──────────────────────────┴▶ components ─▶ cycles ─▶ verdict
//! ```
//!
//! In [`list_append`], every read reveals the order of all earlier writes. Full explanations are
//! generated only for the anomalies that the verdict keeps as examples.
//!
//! The approach follows Kingsbury and Alvaro, *Elle: Inferring Isolation Anomalies from
//! Experimental Observations* (2020), and Adya, *Weak Consistency* (1999).

mod anti_dependencies;
mod cycles;
mod explain;
mod list_append;
mod list_versions;
mod realtime;
mod writer_index;

pub use list_append::check_list_append;

use crate::history::PackedStep;

/// Returns whether an earlier step of the transaction accesses the same key as step `index`.
pub(crate) fn is_repeated(steps: &[PackedStep], index: usize) -> bool {
    steps[..index].iter().any(|earlier| earlier.key == steps[index].key)
}
