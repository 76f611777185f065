//! The state of the monitoring subsystem.

pub mod statements;
pub mod wait_events;

use basalt_base::TransactionId;

use self::statements::StatementTracker;
use self::wait_events::WaitEvents;

/// The statistics of an instance's statements, and the wait events of its sessions.
#[derive(Default)]
pub struct MonitorState {
    pub(super) wait_events: WaitEvents,
    pub statements: StatementTracker,
    /// The reported outcomes of two-phase commits that the simulator has yet to check.
    pub(super) commit_replies: Vec<(TransactionId, bool)>,
}
