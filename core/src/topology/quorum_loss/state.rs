//! The state of the instance that coordinates a recovery.

/// The progress of an operator's recovery from the loss of a quorum.
#[derive(Default)]
pub struct QuorumLossState {
    /// Whether this instance is planning or applying a recovery.
    pub(super) is_recovering: bool,
    /// The ID of the recovery plan that this instance last showed to an operator, until it is used.
    pub(super) pending_plan: Option<String>,
}

impl QuorumLossState {
    /// Returns the ID of the recovery plan that awaits an operator's confirmation, if any.
    pub fn pending_plan(&self) -> Option<&str> {
        self.pending_plan.as_deref()
    }
}
