//! The state of memory accounting.

pub mod budgets;

use basalt_base::LogIndex;
use basalt_runtime::Mono;

use self::budgets::Budgets;
use crate::membership::message::ReplicaMemory;

/// An instance's memory budgets and the latest measurement of its memory.
pub struct MemoryState {
    pub budgets: Budgets,
    pub sample: MemorySample,
    pub replica: ReplicaLimits,
}

impl MemoryState {
    /// Creates the state of an instance with `limit` bytes of working memory.
    pub fn new(limit: usize) -> MemoryState {
        MemoryState {
            budgets: Budgets::new(limit),
            sample: MemorySample::default(),
            replica: ReplicaLimits::default(),
        }
    }
}

/// The consequences of [different memory limits](crate::replication::memory_limits) within the
/// replica set.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaLimits {
    pub next_update: Mono,
    /// The replica that must have room for new rows besides this one, if its limit is lower.
    pub smallest_needed: Option<ReplicaMemory>,
    /// The most bytes of rows that this follower holds, or `None` if leaders keep to its limit.
    pub capacity: Option<u64>,
    /// Whether the leader's rows exceed `capacity`.
    pub is_leader_too_large: bool,
    /// The applied index at which the replica waits for memory, and the time since which it has.
    pub waiting: Option<(LogIndex, Mono)>,
    /// Whether the leader's rows or the local ones exceed `capacity`, or the log has long waited
    /// for memory.
    pub is_full: bool,
    /// The index of the newest snapshot, and the memory that its rows take in bytes.
    pub snapshot: (LogIndex, u64),
    /// The most memory that the rows have taken since the next snapshot can have begun.
    pub recent_row_bytes: u64,
}

/// The latest memory measurement from the host.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemorySample {
    /// The bytes that were allocated but not accounted at the time of the measurement.
    pub uncounted: u64,
    /// The resident set size, in bytes.
    pub resident: u64,
    /// The end of the current period of memory pressure, which a refused allocation starts.
    pub(super) pressure_until: Mono,
}
