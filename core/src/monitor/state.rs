//! The state of the monitoring subsystem.

use basalt_base::TransactionId;

use super::statements::StatementTracker;
use super::wait_events::WaitEvents;
use crate::metrics::MetricsCollector;

/// An instance's metrics and the wait events of its sessions.
#[derive(Default)]
pub struct MonitorState {
    /// The metrics served at `/metrics`.
    pub collector: MetricsCollector,
    pub wait_events: WaitEvents,
    pub statements: StatementTracker,
    /// The reported outcomes of two-phase commits that the simulator has yet to check.
    pub commit_replies: Vec<(TransactionId, bool)>,
}
