//! The state of an instance's work on cold tables.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_runtime::{Mono, Rng, WorkMeter};
use basalt_storage::DiskHandle;
use basalt_storage::lsm::{FileSpace, Options};

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::config::ColdLimits;

/// The number of flushes of a tree after which their runs are compacted.
pub const RUNS_BEFORE_COMPACTION: u64 = 4;

/// The files of cold tables, and the progress of the background work on them.
#[derive(Debug)]
pub struct ColdState {
    pub space: FileSpace,
    /// Whether the task that flushes tables and builds their indexes is running.
    pub(super) is_flushing: bool,
    /// Whether the write buffers are to be flushed, whatever their size.
    pub(super) is_flush_requested: bool,
    /// The cause if the last run of the flush task has failed.
    pub(super) flush_failure: Option<FlushFailure>,
    pub(super) flush_not_before: Mono,
    /// The number of completed rounds, each of which flushes all tables.
    pub(super) flush_rounds: u64,
    /// The round that the next snapshot is waiting for, if any.
    pub(super) round_before_snapshot: Option<u64>,
    /// The bytes that the last round had to leave in the write buffers.
    pub(super) unflushable_bytes: u64,
    pub(super) is_compacting: bool,
    pub(super) compaction_not_before: Mono,
    /// The highest number of uncompacted runs in a tree.
    pub(super) young_runs: u64,
    /// When a flush or compaction last completed.
    pub(super) changed_at: Mono,
    /// The block loads that statements have in flight, numbered in the order of their starts.
    pub(super) pending_loads: BTreeSet<u64>,
    /// When the oldest of these loads became the oldest.
    pub(super) read_progress_at: Mono,
    pub(super) throttle: Throttle,
    /// The value of `Store::cold_growth` at the start of this turn.
    pub(super) growth_at_turn: u64,
    /// The approximate number of rows that statements and the log processed in the last turn.
    pub(super) foreground_rows: u64,
    /// The time since which the write buffers have not been flushed, if they have rows.
    pub(super) buffered_since: Option<Mono>,
    /// Whether the replica is replacing its damaged files, during which it applies no entries.
    pub(super) is_repairing: bool,
    /// The number of times that damaged files were replaced.
    pub(super) repairs: u64,
}

/// A leaky bucket that paces the writes to cold tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    /// The value of `Store::cold_growth` and the time at the last update.
    pub(super) growth: u64,
    pub(super) updated_at: Mono,
    /// The bytes that were written in excess of the allowed rate.
    pub(super) excess: u64,
    pub(super) is_delaying: bool,
    /// The total time for which writes were delayed, in nanoseconds.
    pub(super) delayed_ns: u64,
}

/// The cause of a failed flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlushFailure {
    NoSpace,
    Other,
}

impl ColdState {
    /// Creates the state of a process. `names` generates its file names.
    pub fn new(disk: &DiskHandle, limits: ColdLimits, names: Rng, work: &WorkMeter) -> ColdState {
        let options = Options {
            block_bytes: limits.block,
            partition_blocks: limits.partition_blocks,
            file_bytes: limits.file,
            read_ahead_blocks: limits.partition_blocks.div_ceil(2),
            runs_before_compaction: RUNS_BEFORE_COMPACTION as usize,
        };
        ColdState {
            space: FileSpace::new(Box::new(disk.clone()), options, names, work),
            is_flushing: false,
            is_flush_requested: false,
            flush_failure: None,
            flush_not_before: Mono::default(),
            flush_rounds: 0,
            round_before_snapshot: None,
            unflushable_bytes: 0,
            is_compacting: false,
            compaction_not_before: Mono::default(),
            young_runs: 0,
            changed_at: Mono::default(),
            pending_loads: BTreeSet::new(),
            read_progress_at: Mono::default(),
            throttle: Throttle::default(),
            growth_at_turn: 0,
            foreground_rows: 0,
            buffered_since: None,
            is_repairing: false,
            repairs: 0,
        }
    }

    /// Returns whether a flush is running or can free memory, or one has ended within `delay`. The
    /// allocator returns the memory of a flush only after a delay.
    pub fn is_freeing_memory(&self, env: &Env, replicas: &Replicas, delay: Duration) -> bool {
        self.is_flushing
            || self.space.has_files() && env.now.mono < self.changed_at + delay
            || replicas.cold_buffer_bytes() > self.unflushable_bytes
    }

    /// Returns whether the task that flushes tables and builds their indexes is running.
    pub fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    /// Returns whether the last run of the flush task has ended with an error.
    pub fn has_flush_failed(&self) -> bool {
        self.flush_failure.is_some()
    }

    /// Returns whether the write buffers stay in memory because the disk is full.
    pub fn awaits_disk_space(&self) -> bool {
        self.flush_failure == Some(FlushFailure::NoSpace)
    }

    /// Returns whether the throttle is delaying the writes to cold tables.
    #[inline]
    pub fn is_delaying_writes(&self) -> bool {
        self.throttle.is_delaying
    }

    /// Returns the time from the last completed flush or compaction to `now`.
    pub fn time_since_change(&self, now: Mono) -> Duration {
        now.since(self.changed_at)
    }

    /// Returns how many of the flush, compaction and repair tasks are running.
    pub fn running_jobs(&self) -> u64 {
        u64::from(self.is_flushing) + u64::from(self.is_compacting) + u64::from(self.is_repairing)
    }

    /// Returns whether the replica is replacing its damaged files.
    pub fn is_repairing(&self) -> bool {
        self.is_repairing
    }

    /// Starts a repair, until whose end the throttle does not resume the replica.
    pub fn begin_repair(&mut self) {
        self.is_repairing = true;
    }

    /// Ends a repair, and counts it if it `has_succeeded`.
    pub fn end_repair(&mut self, has_succeeded: bool) {
        self.is_repairing = false;
        self.repairs += u64::from(has_succeeded);
    }

    #[cfg(feature = "testing")]
    pub fn is_compacting(&self) -> bool {
        self.is_compacting
    }

    #[cfg(feature = "testing")]
    pub fn flush_rounds(&self) -> u64 {
        self.flush_rounds
    }

    #[cfg(feature = "testing")]
    pub fn delay_flush(&mut self, until: Mono) {
        self.flush_not_before = until;
    }
}
