//! Starts the background work on cold tables that is due. An instance without any does nothing
//! here.

use std::time::Duration;

use super::cold_repair;
use crate::cold::state::ColdState;
use crate::cold::{compaction, flush, read, spill};
use crate::disk_space::state::DiskSpace;
use crate::env::Env;
use crate::memory::state::MemoryState;
use crate::phase::Phase;
use crate::replicas::Replicas;
use crate::state::InstanceHandle;

/// The interval between the checks that examine all files.
const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which writes are flushed even if they are few.
const BUFFER_AGE_MAX: Duration = Duration::from_secs(30);
/// The number of files whose removal is started per turn.
const REMOVALS_PER_TURN: usize = 64;

/// Runs at the start of every turn that is not idle.
pub fn advance(instance: &InstanceHandle) {
    let (is_flush_due, checks_tables, checks_files) = {
        let state = &mut *instance.borrow_mut();
        if !state.cold.has_work(&state.env, &state.replicas) {
            return;
        }
        read::transfer_if_disk_stalled(state);
        state.cold.update_throttle(&state.env, &mut state.replicas);
        state.cold.measure_foreground_work(&state.env, &state.replicas);
        state.cold.resize_block_cache(&state.env, &state.replicas, &state.memory);
        state.cold.space.remove_obsolete_files(REMOVALS_PER_TURN);
        state.cold.unflushable_bytes =
            state.cold.unflushable_bytes.min(state.replicas.cold_buffer_bytes());
        let now = state.env.now.mono;
        (
            state.cold.is_flush_due(&state.env, &state.replicas),
            now >= state.cold.next_table_check,
            now >= state.cold.next_file_check,
        )
    };
    let has_work = {
        let state = &mut *instance.borrow_mut();
        checks_tables
            && state.cold.check_tables(
                &state.env,
                &mut state.replicas,
                &state.memory,
                &state.disk_space,
            )
    };
    if is_flush_due || has_work {
        flush::start(instance);
    }
    if checks_tables {
        spill::resume_idle(instance);
    }
    if checks_files {
        check_files(instance);
        compaction::start(instance);
    }
    cold_repair::advance(instance);
}

fn check_files(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    state.cold.next_file_check = state.env.now.mono + FILE_CHECK_INTERVAL;
    // The readers that held back the last flush may have ended.
    state.cold.unflushable_bytes = 0;
    // Deletions free disk space only after they are flushed.
    let (now, has_rows) = (state.env.now.mono, state.replicas.cold_buffer_bytes() > 0);
    let since = has_rows.then(|| state.cold.buffered_since.unwrap_or(now));
    let is_due = since.is_some_and(|at| {
        state.disk_space.is_low(&state.env, &state.replicas) || now.since(at) >= BUFFER_AGE_MAX
    });
    state.cold.buffered_since = since;
    state.cold.is_flush_requested |= is_due;
    state.release_snapshot_files();
    if !std::mem::replace(&mut state.cold.is_checking_disk, true) {
        state.env.spawner.spawn(check_disk(instance.clone()));
    }
}

async fn check_disk(instance: InstanceHandle) {
    let space = instance.borrow().cold.space.clone();
    let is_damaged = space.recheck_damaged_files().await;
    let cold = &mut instance.borrow_mut().cold;
    (cold.is_checking_disk, cold.is_damage_confirmed) = (false, is_damaged);
}

impl ColdState {
    fn has_work(&self, env: &Env, replicas: &Replicas) -> bool {
        let (space, shard) = (&self.space, replicas.shard.as_ref());
        let is_in_use = shard
            .is_some_and(|shard| shard.store.has_cold_tables() || shard.is_apply_paused)
            || self.throttle.is_delaying
            || space.has_files()
            || space.obsolete_files() > 0
            || space.cache_bytes() > 0;
        is_in_use && env.phase == Phase::Running
    }

    /// Runs the checks that examine all tables, and returns whether the flush task has work.
    fn check_tables(
        &mut self,
        env: &Env,
        replicas: &mut Replicas,
        memory: &MemoryState,
        disk_space: &DiskSpace,
    ) -> bool {
        self.next_table_check = env.now.mono + env.config.times.group.tick;
        self.is_flush_requested |=
            memory.is_under_pressure(env) && replicas.cold_buffer_bytes() > 0;
        replicas
            .shard
            .iter_mut()
            .for_each(|shard| shard.store.release_retained_files(shard.applied_at));
        self.is_flush_requested || self.begin_index_build_step(env, replicas, disk_space).is_some()
    }
}
