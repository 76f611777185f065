//! The free disk space, and the part of it that is reserved for freeing more.
//!
//! ```text
//!   free space   0 ──── WAL reserve ──────────────────── + a snapshot interval ────────────►
//!                │ new rows fail with 53100 │ snapshots are taken early,  │
//!                │ reads and deletes work   │ and no fallback is kept     │
//! ```
//! Cold tables need a [larger reserve](State::disk_reserve) for flushes and compactions. If another
//! process fills the disk anyway, the WAL waits for space, and so do the writes in progress.

pub mod state;

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::governor::DiskUse;
use basalt_runtime::{DiskOk, DiskOp};
use basalt_types::RowWrite;

use crate::phase::Phase;
use crate::state::{InstanceHandle, State};

/// The intervals between measurements while the instance is using the disk, and while it is not.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// A measurement is also due when the WAL has grown by a segment divided by this number.
const SEGMENT_DIVISOR: u64 = 4;
/// The number of files that a compaction is expected to write before it frees its inputs.
const COMPACTION_FILES: u64 = 16;
/// The shortest time between two snapshots that are taken to free the space of deleted rows.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a measurement if one is due. Runs as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if state.is_creating_snapshot() {
        state.disk_space.snapshot_at = state.now.mono;
    }
    let Some(wal) = state.replication.persistence.wal() else { return };
    let (now, written) = (state.now.mono, wal.written().bytes);
    let is_due = state.disk_space.started.is_none_or(|(at, before)| {
        let is_busy = written > before
            || state.is_disk_short()
            || state.cold.space.has_files()
            || state.temporary.has_files();
        now.since(at) >= if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }
            || written.saturating_sub(before) >= state.config.limits.wal_segment / SEGMENT_DIVISOR
    });
    if is_due && !state.disk_space.is_measuring && state.phase == Phase::Running {
        (state.disk_space.started, state.disk_space.is_measuring) = (Some((now, written)), true);
        state.spawner.spawn(measure(instance.clone()));
    }
}

async fn measure(instance: InstanceHandle) {
    let disk = instance.borrow().disk.clone();
    let measured = disk.run(DiskOp::FreeSpace).await;
    let state = &mut *instance.borrow_mut();
    state.disk_space.is_measuring = false;
    state.disk_space.free = match measured {
        Ok(DiskOk::FreeSpace(bytes)) => Some(state.with_snapshot_space(bytes)),
        _ => None,
    };
    let Some(DiskUse { available, reserve, .. }) = state.disk_use() else { return };
    let is_full = state.is_disk_full();
    match (std::mem::replace(&mut state.disk_space.was_full, is_full), is_full) {
        (false, true) => tracing::warn!(reserve, "the disk is nearly full: rejecting new rows"),
        (true, false) => tracing::info!(available, "the disk has space again: accepting new rows"),
        _ => {}
    }
    // A quota that is proportional to the memory would not suffice for the rows of a cold table.
    state.temporary.limit_growth(available / 2, state.has_cold_tables());
}

impl State {
    fn has_cold_tables(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.store.has_cold_tables())
    }

    fn is_creating_snapshot(&self) -> bool {
        let snapshots = &self.replication.snapshots;
        let group = self.shard.as_ref().map(|shard| shard.group.id());
        group.is_some_and(|id| snapshots.creating.contains_key(&id))
    }

    fn row_bytes(&self) -> u64 {
        self.shard.as_ref().map_or(0, |shard| shard.store.bytes())
    }

    /// Returns the `measured` free bytes, plus those that a snapshot has used until it replaces the
    /// previous one.
    fn with_snapshot_space(&mut self, measured: u64) -> u64 {
        let (rows, is_creating) = (self.row_bytes(), self.is_creating_snapshot());
        let space = &mut self.disk_space;
        let (started_at, written) = space.started.expect("a measurement has started");
        if !is_creating && started_at > space.snapshot_at {
            space.before_snapshot = measured.saturating_add(written);
        }
        let without_snapshot = space.before_snapshot.saturating_sub(written);
        without_snapshot.clamp(measured, measured.saturating_add(rows))
    }

    /// Returns the free bytes that are needed to take a snapshot and to log deletes meanwhile.
    fn wal_reserve(&self) -> u64 {
        2 * self.config.limits.wal_segment + self.row_bytes()
    }

    /// Returns the free bytes that the WAL and snapshots need at their usual intervals.
    pub fn log_reserve(&self) -> u64 {
        self.wal_reserve() + self.snapshot_interval()
    }

    /// Returns the free bytes below which some table cannot grow. With cold tables, they include
    /// the space that a flush and a compaction need.
    pub fn disk_reserve(&self) -> u64 {
        let limits = self.config.limits.cold;
        match self.has_cold_tables() {
            true => self.log_reserve() + 2 * limits.write_buffer + COMPACTION_FILES * limits.file,
            false => self.wal_reserve(),
        }
    }

    fn has_less_space_than(&self, bytes: u64) -> bool {
        self.disk_space.free.is_some_and(|free| free < bytes)
    }

    /// Returns whether snapshots must be taken early, to keep the WAL short.
    pub fn is_disk_short(&self) -> bool {
        self.has_less_space_than(self.log_reserve())
    }

    /// Returns whether the free space is down to the [reserve](State::disk_reserve).
    pub fn is_disk_low(&self) -> bool {
        self.has_less_space_than(self.disk_reserve())
    }

    /// Returns whether no table can grow.
    fn is_disk_full(&self) -> bool {
        self.has_less_space_than(self.wal_reserve())
    }

    /// Returns whether a new snapshot should replace the last, which may have many deleted rows.
    pub fn must_reclaim_disk_space(&self) -> bool {
        self.is_disk_full()
            && !self.has_less_space_than(self.row_bytes())
            && self.now.mono >= self.disk_space.snapshot_at + RECLAIM_INTERVAL
    }

    /// Checks that there is disk space for those of `writes` that store rows.
    ///
    /// # Errors
    /// `53100`.
    #[inline(always)]
    pub fn check_disk_space(&self, writes: &[RowWrite]) -> SqlResult<()> {
        let Some(shard) = self.shard.as_ref().filter(|_| self.is_disk_low()) else { return Ok(()) };
        let is_full = self.is_disk_full();
        let mut stored = writes.iter().filter(|write| write.row.is_some());
        match stored.any(|write| is_full || shard.store.is_cold(write.table)) {
            true => Err(self.disk_full_error()),
            false => Ok(()),
        }
    }

    /// Returns the error (`53100`) for growing a table while the disk [is low](State::is_disk_low).
    pub fn disk_full_error(&self) -> SqlError {
        basalt_runtime::sometimes!("disk: a write is refused for lack of space");
        let free = self.disk_space.free.unwrap_or(0);
        SqlError::new(SqlState::DiskFull, "could not store rows: no space left on device")
            .with_detail(format!("The remaining {free} bytes are reserved for freeing space."))
            .with_hint("Delete rows, drop tables, or add disk space or replica sets.")
    }

    /// Returns the disk use for the governor, or `None` without a measurement.
    pub fn disk_use(&self) -> Option<DiskUse> {
        let (store, reserve) = (&self.shard.as_ref()?.store, self.disk_reserve());
        let sharded = store.cold_tables().filter_map(|id| store.table(id));
        let sharded = sharded.filter(|table| !table.is_global());
        let sharded = sharded.map(|table| store.table_size(table.id) - store.table_bytes(table.id));
        let available = self.disk_space.free?.saturating_sub(reserve);
        Some(DiskUse { sharded: sharded.sum(), available, reserve })
    }
}
