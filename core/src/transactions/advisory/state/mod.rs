//! The state of the advisory lock service.

pub mod held_locks;
pub mod lock_table;

use self::held_locks::AdvisoryClaims;
use self::lock_table::AdvisoryTable;
use crate::foundations::term_scoped::TermScoped;

/// An instance's own advisory locks and, on the ring leader, those of the whole cluster.
#[derive(Default)]
pub struct AdvisoryState {
    /// The advisory locks of this instance's sessions.
    pub claims: AdvisoryClaims,
    /// The cluster-wide advisory lock table of the term in which this instance leads the ring.
    pub table: TermScoped<AdvisoryTable>,
}
