//! The state of the monitoring subsystem.

use super::metrics::MetricsCollector;
use super::wait_events::WaitEvents;

/// An instance's metrics and the wait events of its sessions.
#[derive(Default)]
pub struct MonitorState {
    /// The metrics served at `/metrics`.
    pub collector: MetricsCollector,
    pub wait_events: WaitEvents,
}
