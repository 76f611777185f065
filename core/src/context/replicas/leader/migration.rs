//! A leader's volatile state for bucket migrations. A new leader starts without any, and the
//! governor then requests the interrupted migration again.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{BucketId, GroupId};
use basalt_cluster::activity::MigrationProgress;
use basalt_runtime::Mono;

use super::drain::Drain;
use super::throttle::Throttle;

/// The migration state of one leader term, as a source and as a destination.
#[derive(Debug, Default)]
pub struct MigrationState {
    pub outbound: Option<Outbound>,
    /// Whether a task runs `outbound`, completes an earlier handover or unregisters destinations.
    /// There is at most one such task.
    pub is_busy: bool,
    /// The earliest time for a new migration after one has failed.
    pub not_before: Mono,
    /// The earliest time at which to look for unfinished handovers again.
    pub resume_at: Mono,
    /// The destinations that this leader has registered with the ring.
    pub registered: BTreeSet<GroupId>,
    /// The earliest time to unregister them. Migrations come in series, so once is enough.
    pub unregister_at: Mono,
    /// The number of attempt numbers allocated in this term.
    pub attempts: u64,
    /// For each source replica set, the attempt being ingested and the next expected part.
    pub ingest_progress: BTreeMap<GroupId, (u64, u32)>,
    /// The earliest time at which to ask the sources whether staged rows are still needed.
    pub inquire_at: Mono,
}

/// The migration that this replica set is the source of.
#[derive(Debug)]
pub struct Outbound {
    pub attempt: u64,
    pub buckets: BTreeSet<BucketId>,
    /// The time of the governor's latest request for it.
    pub requested_at: Mono,
    /// Whether automatic rebalancing was enabled at its start.
    pub is_automatic: bool,
    pub progress: MigrationProgress,
    pub drain: Drain,
    /// The time since which the handover has been waiting for long transactions, if it is.
    pub blocked_since: Option<Mono>,
    /// The bytes of rows at which the handover stops waiting for them, because the source would run
    /// out of memory.
    pub row_bytes_max: u64,
    pub throttle: Throttle,
}
