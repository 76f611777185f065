//! The state of an instance's status reports and of its registration in the ring.

use basalt_base::{InstanceId, LogIndex};
use basalt_cluster::governor::CLOCK_TOLERANCE_US;
use basalt_runtime::Mono;

use crate::foundations::message::GroupReport;

/// This instance's last report to the ring leader, and the progress of its registration.
#[derive(Debug, Default)]
pub struct ReportState {
    pub(in crate::topology::membership) next_report: Mono,
    pub(in crate::topology::membership) last_report: Vec<GroupReport>,
    /// The ring leader at the time of the last report.
    pub(in crate::topology::membership) reported_to: Option<InstanceId>,
    pub(in crate::topology::membership) is_bootstrapping: bool,
    pub(in crate::topology::membership) is_registering: bool,
    /// The ring log index at which the ring's record of this instance (addresses, failure domain
    /// and version) was last found to be up to date.
    pub(in crate::topology::membership) registered_at: LogIndex,
    /// The index of the latest update of this instance's record that the ring has accepted.
    pub(in crate::topology::membership) update_index: LogIndex,
    /// Whether the wall clock disagreed with the cluster's time at the last report.
    is_clock_wrong: bool,
}

impl ReportState {
    /// Logs when the wall clock, which is `offset_us` ahead of the cluster's time, becomes wrong or
    /// right.
    pub fn log_clock_changes(&mut self, offset_us: i64) {
        let is_wrong = offset_us.unsigned_abs() > CLOCK_TOLERANCE_US;
        match (std::mem::replace(&mut self.is_clock_wrong, is_wrong), is_wrong) {
            (false, true) => tracing::warn!(
                offset_ms = offset_us / 1_000,
                "the system clock disagrees with the cluster: using the cluster's time"
            ),
            (true, false) => tracing::info!("the system clock agrees with the cluster again"),
            _ => {}
        }
    }
}
