//! The state that all background work of an instance shares.

use basalt_runtime::Now;

/// The watch over the cluster's time.
#[derive(Default)]
pub struct BackgroundState {
    /// The clocks at the last check for a jump, or `None` until the cluster's time is known. Only
    /// this time may decide whether a row has expired or a job is due.
    pub checked_time: Option<Now>,
    /// Whether the cluster's time has jumped ahead, and the ring may not have the pause yet.
    pub(super) has_unrecorded_jump: bool,
}
