//! The ring leader's volatile state for drafts.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::TransactionId;
use basalt_runtime::Mono;

/// The state with which the ring leader commits and cleans up drafts during one term.
#[derive(Debug, Default)]
pub struct DecisionState {
    /// Whether a commit is in flight. The next one must be resolved against its result.
    pub is_committing: bool,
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
