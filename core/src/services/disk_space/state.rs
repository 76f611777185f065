//! The state of the measurement of free disk space.

use basalt_runtime::Mono;

/// The last measurement of the free disk space.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// The free bytes, or `None` if they could not be measured. They include those that a snapshot
    /// in progress has taken from the reserve.
    pub(super) free: Option<u64>,
    /// The free bytes plus the total bytes written to the WAL, as last measured while no snapshot
    /// was in progress.
    pub(super) before_snapshot: u64,
    /// The start time of the last measurement, and the total bytes written to the WAL by then.
    pub(super) started: Option<(Mono, u64)>,
    pub(super) is_measuring: bool,
    /// Whether the last measurement found too little space for any table to grow.
    pub(super) was_full: bool,
    /// When a snapshot was last in progress.
    pub(super) snapshot_at: Mono,
}
