//! The state of an instance's work on cold tables.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::LogIndex;
use basalt_runtime::{Mono, Rng, WorkMeter};
use basalt_storage::DiskHandle;
use basalt_storage::lsm::{FileSpace, Options, SortedFile};

use crate::config::ColdLimits;
use crate::env::Env;
use crate::replicas::Replicas;

/// The number of flushes of a tree after which their runs are compacted.
pub const RUNS_BEFORE_COMPACTION: u64 = 4;

/// References to files, which keep them on the disk.
pub type Files = Vec<Rc<SortedFile>>;

/// The files of cold tables, and the progress of the background work on them.
#[derive(Debug)]
pub struct ColdState {
    pub space: FileSpace,
    /// Whether the task that flushes tables and builds their indexes is running.
    pub is_flushing: bool,
    /// Whether the write buffers are to be flushed, whatever their size.
    pub(crate) is_flush_requested: bool,
    pub has_flush_failed: bool,
    pub flush_not_before: Mono,
    /// The number of completed rounds, each of which flushes all tables.
    pub flush_rounds: u64,
    /// The round that the next snapshot is waiting for, if any.
    pub round_before_snapshot: Option<u64>,
    /// The bytes that the last round had to leave in the write buffers.
    pub(crate) unflushable_bytes: u64,
    pub is_compacting: bool,
    pub(super) compaction_not_before: Mono,
    /// The highest number of uncompacted runs in a tree.
    pub(super) young_runs: u64,
    /// When a flush or compaction last completed.
    pub(crate) changed_at: Mono,
    /// The block loads that statements have in flight, numbered in the order of their starts.
    pub(super) pending_loads: BTreeSet<u64>,
    /// When the oldest of these loads became the oldest.
    pub(super) read_progress_at: Mono,
    pub throttle: Throttle,
    /// The value of `Store::cold_growth` at the start of this turn.
    pub(super) growth_at_turn: u64,
    /// The approximate number of rows that statements and the log processed in the last turn.
    pub(super) foreground_rows: u64,
    /// The time since which the write buffers have not been flushed, if they have rows.
    pub(crate) buffered_since: Option<Mono>,
    /// Whether the task that rechecks damaged files is running.
    pub(crate) is_checking_disk: bool,
    /// The times of the next checks that examine all tables, and all files.
    pub(crate) next_table_check: Mono,
    pub(crate) next_file_check: Mono,
    /// The files that each of the replica set's snapshots on this disk refers to.
    pub snapshot_files: BTreeMap<LogIndex, Files>,
    /// The index and the files of a snapshot whose transfer is incomplete. The next transfer skips
    /// those that it has in common.
    pub(crate) fetched: Option<(LogIndex, Files)>,
    /// The index that the newest snapshot should exceed, if any.
    pub(crate) snapshot_wanted_after: Option<LogIndex>,
    /// Whether a block was still unreadable when it was last read again.
    pub(crate) is_damage_confirmed: bool,
    pub is_repairing: bool,
    pub repair_not_before: Mono,
    pub(crate) handover_not_before: Mono,
    /// The number of times that damaged files were replaced.
    pub(crate) repairs: u64,
}

/// A leaky bucket that paces the writes to cold tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    /// The value of `Store::cold_growth` and the time at the last update.
    pub growth: u64,
    pub(super) updated_at: Mono,
    /// The bytes that were written in excess of the allowed rate.
    pub(super) excess: u64,
    pub is_delaying: bool,
    /// The total time for which writes were delayed, in nanoseconds.
    pub(super) delayed_ns: u64,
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
            has_flush_failed: false,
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
            is_checking_disk: false,
            next_table_check: Mono::default(),
            next_file_check: Mono::default(),
            snapshot_files: BTreeMap::new(),
            fetched: None,
            snapshot_wanted_after: None,
            is_damage_confirmed: false,
            is_repairing: false,
            repair_not_before: Mono::default(),
            handover_not_before: Mono::default(),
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
}
