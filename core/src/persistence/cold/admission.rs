//! Write admission for cold tables: throttling and the size of the cache.
//!
//! ```text
//!   write buffers   0 ──── 1/3: a flush starts ── 1/2: writes slow down ──────── 1: writes wait
//!   young runs      0 ──── 4: compaction starts ── 8: writes slow down ───── 24: slowest rate
//! ```
//! The allowed rate falls continuously as the backlog grows, so it settles where it equals the
//! speed of the background work. Stopping writes at a threshold would make latency oscillate
//! instead. Writes to tables in memory are not throttled.
//!
//! A follower cannot slow down its leader's writes directly. It pauses applying them while its
//! buffers are full, and then stops accepting them. If a quorum depends on it, the leader's writes
//! wait for replication.

use std::time::Duration;

use basalt_base::{GroupId, TableId};
use basalt_runtime::memory::MemoryUse;

use super::state::{ColdState, RUNS_BEFORE_COMPACTION};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::services::memory::state::MemoryState;

/// The backlog at which writes stop, in the unit of [`share`].
pub const FULL: u64 = 1_000;
/// The highest backlog that a lagging compaction can cause, which never stops writes.
const COMPACTION_BACKLOG_MAX: u64 = 980;
/// At half the full backlog, writes may fill this many write buffers per second.
const BUFFERS_PER_SECOND: u64 = 2;
/// The smallest buffer size from which that rate is computed.
const RATE_BUFFER_BYTES_MIN: u64 = 4 << 20;
/// How far writes may run ahead of the allowed rate.
const BURST: Duration = Duration::from_millis(5);
/// The percentage of the memory limit up to which the cache fills unused memory.
const CACHE_CEILING_PERCENT: u64 = 70;
/// The percentage of the memory limit beyond which the resident size makes the cache shrink.
const RESIDENT_CEILING_PERCENT: u64 = 85;
/// The cache keeps at least its largest size divided by this number.
const CACHE_FLOOR_DIVISOR: u64 = 16;
/// The smallest log, in bytes, at which a paused follower stops accepting entries.
const PAUSED_LOG_BYTES_MIN: u64 = 4 << 20;

/// Returns how far `value` has advanced from `start` to `end`, from 0 to [`FULL`].
pub fn share(value: u64, start: u64, end: u64) -> u64 {
    (value.saturating_sub(start).saturating_mul(FULL) / end.saturating_sub(start).max(1)).min(FULL)
}

impl ColdState {
    /// Returns how far the background work has fallen behind, from 0 to [`FULL`].
    pub fn backlog(&self, env: &Env, replicas: &Replicas) -> u64 {
        let limit = env.config.limits.cold.write_buffer;
        let runs = share(self.young_runs, 2 * RUNS_BEFORE_COMPACTION, 6 * RUNS_BEFORE_COMPACTION);
        share(replicas.cold_buffer_bytes(), limit / 2, limit).max(runs.min(COMPACTION_BACKLOG_MAX))
    }

    /// Charges the writes since the last call to the throttle, and pauses or resumes a follower.
    pub fn update_throttle(&mut self, env: &Env, replicas: &mut Replicas) {
        let (backlog, now) = (self.backlog(env, replicas), env.now.mono);
        let Some(shard) = &mut replicas.shard else { return };
        // A replica that cannot flush must still finish its recovery, or it could not drop a table.
        let is_stuck = self.has_flush_failed() && !shard.has_replayed();
        shard.is_apply_paused = self.is_repairing || backlog == FULL && !is_stuck;
        let (throttle, growth) = (&mut self.throttle, shard.store.cold_growth());
        let written = growth.saturating_sub(std::mem::replace(&mut throttle.growth, growth));
        let elapsed = now.since(std::mem::replace(&mut throttle.updated_at, now));
        if throttle.is_delaying && shard.group.is_leader() {
            throttle.delayed_ns += elapsed.as_nanos() as u64;
        }
        let buffer = env.config.limits.cold.write_buffer.max(RATE_BUFFER_BYTES_MIN);
        let rate = (buffer * BUFFERS_PER_SECOND).saturating_mul(FULL - backlog) / backlog.max(1);
        let allowed = |time: Duration| (u128::from(rate) * time.as_nanos() / 1_000_000_000) as u64;
        // Cap the excess, or one large commit would delay the writes after it for long.
        let excess = (throttle.excess + written).min(buffer / 8).saturating_sub(allowed(elapsed));
        throttle.excess = if backlog == 0 { 0 } else { excess };
        throttle.is_delaying = backlog == FULL || throttle.excess > allowed(BURST);
    }

    /// Returns whether writes to any of `tables` must wait because it is cold.
    #[inline(always)]
    pub fn is_write_delayed(
        &self,
        replicas: &Replicas,
        mut tables: impl Iterator<Item = TableId>,
    ) -> bool {
        let store = replicas.shard.as_ref().filter(|_| self.throttle.is_delaying).map(|s| &s.store);
        let is_delayed = store.is_some_and(|store| tables.any(|table| store.is_cold(table)));
        if is_delayed {
            basalt_runtime::sometimes!("cold: a write is throttled");
        }
        is_delayed
    }

    /// Gives the block cache the memory that nothing else uses.
    pub fn resize_block_cache(&self, env: &Env, replicas: &Replicas, memory: &MemoryState) {
        let (largest, space) = (env.config.limits.cold.cache, &self.space);
        let MemoryUse { limit, held, resident, .. } = memory.usage(env, replicas);
        let unused = (limit / 100 * CACHE_CEILING_PERCENT).saturating_sub(held);
        // The allocator keeps more than is in use, by an amount that only the resident size shows.
        let resident_room =
            (limit / 100 * RESIDENT_CEILING_PERCENT + space.cache_bytes()).saturating_sub(resident);
        let capacity = unused.min(resident_room).clamp(largest / CACHE_FLOOR_DIVISOR, largest);
        space.set_cache_capacity(if space.has_files() { capacity } else { 0 });
    }
}

/// Returns whether the write buffers are full, so that writes wait for a flush to end.
pub fn are_cold_buffers_full(env: &Env, replicas: &Replicas) -> bool {
    replicas.cold_buffer_bytes() >= env.config.limits.cold.write_buffer
}

impl State {
    /// Returns whether this replica of `group` must ignore new log entries, because they
    /// would exhaust its memory: it is not applying any, or it `is_catching_up` and receives them
    /// faster than it applies them. The leader sends them again.
    ///
    /// A [repair](crate::persistence::replication::cold_repair) cannot end without the entries up
    /// to its snapshot, so those are accepted.
    pub fn refuses_entries(&self, group: GroupId, is_catching_up: bool) -> bool {
        let limit = (2 * self.env.config.limits.log_before_snapshot).max(PAUSED_LOG_BYTES_MIN);
        let repair =
            || self.replication.snapshots.fetch_index(group).filter(|_| self.cold.is_repairing);
        self.replicas.shard.as_ref().is_some_and(|shard| {
            (shard.is_apply_paused || shard.is_loading() || is_catching_up)
                && shard.group.id() == group
                && shard.group.committed() > shard.applied
                && shard.group.node().log_bytes() as u64 > limit
                && repair().is_none_or(|index| index <= shard.last_queued())
        })
    }
}
