//! The state of the measurement of free disk space.

use basalt_runtime::Mono;

/// The last measurement of the free disk space.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// The free bytes, or `None` if they could not be measured. They include those that a snapshot
    /// in progress has taken from the reserve.
    pub(super) free: Option<u64>,
    /// The sum of the free bytes and the size of all WAL writes before the current snapshot.
    pub(super) before_snapshot: u64,
    /// The time and the size of all WAL writes at its start.
    pub(super) started: Option<(Mono, u64)>,
    pub(super) is_measuring: bool,
    /// Whether no table could grow at the time.
    pub(super) was_full: bool,
    /// When a snapshot was last in progress.
    pub(super) snapshot_at: Mono,
}
