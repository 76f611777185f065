//! The measurement of free disk space, and the reserve that deletes and snapshots need.
//!
//! ```text
//!   free space   0 ──── WAL reserve ──────────────────── + a snapshot interval ────────────►
//!                │ new rows fail with 53100 │ snapshots are taken early,  │
//!                │ reads and deletes work   │ and no fallback is kept     │
//! ```
//! Cold tables need a [larger reserve](disk_reserve) for flushes and compactions. If another
//! process fills the disk anyway, the WAL waits for space, and so do the writes in progress.

pub mod state;

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::governor::DiskUse;
use basalt_runtime::{DiskErrorKind, DiskOk, DiskOp};
use basalt_storage::lsm::LsmError;
use basalt_types::RowWrite;

use self::state::DiskSpace;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::phase::Phase;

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
    if state.replication.is_creating_snapshot(&state.replicas) {
        state.disk_space.snapshot_at = state.env.now.mono;
    }
    let Some(wal) = state.replication.persistence.wal() else { return };
    let (now, written) = (state.env.now.mono, wal.written().bytes);
    let is_due = state.disk_space.started.is_none_or(|(at, before)| {
        let is_busy = written > before
            || state.disk_space.is_short(&state.env, &state.replicas)
            || state.cold.space.has_files()
            || state.env.temporary.has_files();
        now.since(at) >= if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }
            || written.saturating_sub(before)
                >= state.env.config.limits.wal_segment / SEGMENT_DIVISOR
    });
    if is_due && !state.disk_space.is_measuring && state.env.phase == Phase::Running {
        (state.disk_space.started, state.disk_space.is_measuring) = (Some((now, written)), true);
        state.env.spawner.spawn(measure(instance.clone()));
    }
}

async fn measure(instance: InstanceHandle) {
    let disk = instance.borrow().env.disk.clone();
    let measured = disk.run(DiskOp::FreeSpace).await;
    let state = &mut *instance.borrow_mut();
    state.disk_space.is_measuring = false;
    state.disk_space.free = match measured {
        Ok(DiskOk::FreeSpace(bytes)) => {
            let is_creating = state.replication.is_creating_snapshot(&state.replicas);
            Some(state.disk_space.with_snapshot_space(
                bytes,
                state.replicas.row_bytes(),
                is_creating,
            ))
        }
        _ => None,
    };
    let Some(DiskUse { available, reserve, .. }) =
        state.disk_space.usage(&state.env, &state.replicas)
    else {
        return;
    };
    let is_full = state.disk_space.is_full(&state.env, &state.replicas);
    match (std::mem::replace(&mut state.disk_space.was_full, is_full), is_full) {
        (false, true) => tracing::warn!(reserve, "the disk is nearly full: rejecting new rows"),
        (true, false) => tracing::info!(available, "the disk has space again: accepting new rows"),
        _ => {}
    }
    // A quota that is proportional to the memory would not suffice for the rows of a cold table.
    state.env.temporary.limit_growth(available / 2, state.replicas.has_cold_tables());
}

impl DiskSpace {
    /// Returns the free bytes, or `None` if they could not be measured.
    pub fn free(&self) -> Option<u64> {
        self.free
    }

    /// Deducts `bytes` that were just written from the free space, until the next measurement.
    pub fn record_write(&mut self, bytes: u64) {
        self.free = self.free.map(|free| free.saturating_sub(bytes));
    }

    /// Returns the `measured` free bytes, plus those that a snapshot has used until it replaces the
    /// previous one. A snapshot takes at most the `rows` bytes of the replica's rows.
    fn with_snapshot_space(&mut self, measured: u64, rows: u64, is_creating: bool) -> u64 {
        let (started_at, written) = self.started.expect("a measurement has started");
        if !is_creating && started_at > self.snapshot_at {
            self.before_snapshot = measured.saturating_add(written);
        }
        let without_snapshot = self.before_snapshot.saturating_sub(written);
        without_snapshot.clamp(measured, measured.saturating_add(rows))
    }

    fn has_less_space_than(&self, bytes: u64) -> bool {
        self.free.is_some_and(|free| free < bytes)
    }

    /// Returns whether snapshots must be taken early, to keep the WAL short.
    pub fn is_short(&self, env: &Env, replicas: &Replicas) -> bool {
        self.has_less_space_than(log_reserve(env, replicas))
    }

    /// Returns whether the free space is down to the [reserve](disk_reserve).
    pub fn is_low(&self, env: &Env, replicas: &Replicas) -> bool {
        self.has_less_space_than(disk_reserve(env, replicas))
    }

    /// Returns whether no table can grow.
    fn is_full(&self, env: &Env, replicas: &Replicas) -> bool {
        self.has_less_space_than(wal_reserve(env, replicas))
    }

    /// Returns whether to replace the latest snapshot, which may contain many deleted rows.
    pub fn must_reclaim(&self, env: &Env, replicas: &Replicas) -> bool {
        self.is_full(env, replicas)
            && !self.has_less_space_than(replicas.row_bytes())
            && env.now.mono >= self.snapshot_at + RECLAIM_INTERVAL
    }

    /// Checks that there is disk space for the inserts and updates in `writes`.
    ///
    /// # Errors
    /// `53100`.
    #[inline(always)]
    pub fn check(&self, env: &Env, replicas: &Replicas, writes: &[RowWrite]) -> SqlResult<()> {
        let Some(shard) = replicas.shard.as_ref().filter(|_| self.is_low(env, replicas)) else {
            return Ok(());
        };
        let is_full = self.is_full(env, replicas);
        let mut stored = writes.iter().filter(|write| write.row.is_some());
        match stored.any(|write| is_full || shard.store.is_cold(write.table)) {
            true => Err(self.full_error()),
            false => Ok(()),
        }
    }

    /// Returns the error (`53100`) for growing a table while the disk [is low](DiskSpace::is_low).
    pub fn full_error(&self) -> SqlError {
        basalt_runtime::sometimes!("disk: a write is refused for lack of space");
        let free = self.free.unwrap_or(0);
        SqlError::new(SqlState::DiskFull, "could not store rows: no space left on device")
            .with_detail(format!("The disk has {free} bytes free, which is less than its reserve."))
            .with_hint("Delete rows, drop tables, or add disk space or replica sets.")
    }

    /// Returns the disk use for the governor, or `None` without a measurement.
    pub fn usage(&self, env: &Env, replicas: &Replicas) -> Option<DiskUse> {
        let (store, reserve) = (&replicas.shard.as_ref()?.store, disk_reserve(env, replicas));
        let sharded = store.cold_tables().filter_map(|id| store.table(id));
        let sharded = sharded.filter(|table| !table.is_global());
        let sharded = sharded.map(|table| store.table_size(table.id) - store.table_bytes(table.id));
        let available = self.free?.saturating_sub(reserve);
        Some(DiskUse { sharded: sharded.sum(), available, reserve })
    }

    /// Refuses further growth until the next measurement if `error` shows that the disk is full.
    pub fn note_write_error(&mut self, error: &LsmError) {
        if matches!(error, LsmError::Disk(error) if error.kind == DiskErrorKind::NoSpace) {
            self.free = Some(0);
        }
    }
}

/// Returns the free bytes that are needed to take a snapshot and to log deletes meanwhile.
fn wal_reserve(env: &Env, replicas: &Replicas) -> u64 {
    2 * env.config.limits.wal_segment + replicas.row_bytes()
}

/// Returns the free bytes that the WAL and snapshots need at their usual intervals.
pub fn log_reserve(env: &Env, replicas: &Replicas) -> u64 {
    wal_reserve(env, replicas) + replicas.snapshot_interval(env)
}

/// Returns the free bytes below which some table cannot grow. With cold tables, they include the
/// space that a flush and a compaction need.
pub fn disk_reserve(env: &Env, replicas: &Replicas) -> u64 {
    let limits = env.config.limits.cold;
    match replicas.has_cold_tables() {
        true => {
            log_reserve(env, replicas) + 2 * limits.write_buffer + COMPACTION_FILES * limits.file
        }
        false => wal_reserve(env, replicas),
    }
}
