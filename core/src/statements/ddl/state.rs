//! The volatile state of schema changes on the leaders of the ring and of a replica set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{Term, TransactionId};
use basalt_catalog::catalog::Catalog;
use basalt_runtime::Mono;

/// The state with which the ring leader commits and cleans up drafts during one term.
#[derive(Debug, Default)]
pub struct DecisionState {
    /// Whether a commit is in flight. The next one must be resolved against its result.
    pub(super) is_committing: bool,
    /// The bytes of decisions that may be committed before the catalog's size is checked again.
    pub(super) bytes_until_size_check: usize,
    pub(super) is_cleaning_up: bool,
    pub(super) next_cleanup: Mono,
    /// When this leader first saw each open draft.
    pub(super) open_since: BTreeMap<TransactionId, Mono>,
    /// When this leader first saw each commit decision.
    pub(super) committed_since: BTreeMap<TransactionId, Mono>,
    /// The open drafts whose instances did not respond to the last probe.
    pub(super) unresponsive: BTreeSet<TransactionId>,
}

/// The progress of a leader in synchronizing its replica set's tables with the catalog.
#[derive(Default)]
pub struct SchemaSyncState {
    /// The term of the last synchronization, and the catalog that it used.
    pub(super) synced_catalog: Option<(Term, Arc<Catalog>)>,
}
