//! The state of an instance's status reports and of its registration in the ring.

use basalt_base::{InstanceId, LogIndex};
use basalt_runtime::Mono;

use crate::message::GroupReport;

/// This instance's last report to the ring leader, and the progress of its registration.
#[derive(Debug, Default)]
pub struct ReportState {
    pub next_report: Mono,
    pub last_report: Vec<GroupReport>,
    /// The ring leader at the time of the last report.
    pub reported_to: Option<InstanceId>,
    pub is_bootstrapping: bool,
    pub is_registering: bool,
    /// The ring log index at which the ring's record of this instance (addresses, failure domain
    /// and version) was last found to be up to date.
    pub registered_at: LogIndex,
}
