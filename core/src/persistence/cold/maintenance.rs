//! The periodic checks that decide when cold tables need background work.

use std::time::Duration;

use super::state::ColdState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::phase::Phase;
use crate::services::disk_space::state::DiskSpace;
use crate::services::memory::state::MemoryState;

/// The age at which writes are flushed even if they are few.
const BUFFER_AGE_MAX: Duration = Duration::from_secs(30);
/// The number of files whose removal is started per turn.
const REMOVALS_PER_TURN: usize = 64;

impl ColdState {
    /// Returns whether the instance is running and has any cold tables, files or cached blocks.
    pub fn has_work(&self, env: &Env, replicas: &Replicas) -> bool {
        let (space, shard) = (&self.space, replicas.shard.as_ref());
        let is_in_use = shard
            .is_some_and(|shard| shard.store.has_cold_tables() || shard.is_apply_paused)
            || self.throttle.is_delaying
            || space.has_files()
            || space.obsolete_files() > 0
            || space.cache_bytes() > 0;
        is_in_use && env.phase == Phase::Running
    }

    /// Adjusts the throttle, the time slices and the block cache to the last turn, and starts to
    /// remove obsolete files.
    pub fn begin_turn(&mut self, env: &Env, replicas: &mut Replicas, memory: &MemoryState) {
        self.update_throttle(env, replicas);
        self.measure_foreground_work(env, replicas);
        self.resize_block_cache(env, replicas, memory);
        self.space.remove_obsolete_files(REMOVALS_PER_TURN);
        self.unflushable_bytes = self.unflushable_bytes.min(replicas.cold_buffer_bytes());
    }

    /// Requests a flush if the write buffers have rows, and these are old or disk space is low.
    pub fn check_write_buffers(&mut self, env: &Env, replicas: &Replicas, disk_space: &DiskSpace) {
        // The readers that held back the last flush may have ended.
        self.unflushable_bytes = 0;
        // Deletions free disk space only after they are flushed.
        let (now, has_rows) = (env.now.mono, replicas.cold_buffer_bytes() > 0);
        self.buffered_since = has_rows.then(|| self.buffered_since.unwrap_or(now));
        self.is_flush_requested |= self.buffered_since.is_some_and(|since| {
            disk_space.is_low(env, replicas) || now.since(since) >= BUFFER_AGE_MAX
        });
    }

    /// Runs the checks that examine all tables, and returns whether the flush task has work.
    pub fn check_tables(
        &mut self,
        env: &Env,
        replicas: &mut Replicas,
        memory: &MemoryState,
        disk_space: &DiskSpace,
    ) -> bool {
        self.is_flush_requested |=
            memory.is_under_pressure(env) && replicas.cold_buffer_bytes() > 0;
        replicas
            .shard
            .iter_mut()
            .for_each(|shard| shard.store.release_retained_files(shard.applied_at));
        self.is_flush_requested || self.begin_index_build_step(env, replicas, disk_space).is_some()
    }

    /// Returns whether a cold table of this replica has a damaged file.
    pub fn has_damaged_files(&self, replicas: &Replicas) -> bool {
        let shard = replicas.shard.as_ref().filter(|_| self.space.counters().corrupt_blocks > 0);
        shard.is_some_and(|shard| shard.store.cold_files().any(|file| file.is_damaged()))
    }
}
