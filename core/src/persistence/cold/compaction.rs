//! The task that compacts the files of cold tables, one compaction at a time.
//!
//! It runs on the instance's thread, because no core is spare and because the simulator can then
//! observe it. Its time slices are short while it keeps up, and grow as it falls behind, but
//! only in proportion to the other work of a turn. Between short turns, short slices get enough of
//! the thread, and longer ones would only delay statements.

use std::time::Duration;

use basalt_storage::cold::TreeCompaction;
use basalt_storage::lsm::{LsmError, Merge, Tree};

use super::admission::{FULL, are_cold_buffers_full, share};
use super::state::{ColdState, RUNS_BEFORE_COMPACTION};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::phase::Phase;
use crate::services::disk_space::log_reserve;
use crate::services::disk_space::state::DiskSpace;
use crate::services::wait;

/// The delay before a failed flush or compaction is tried again.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The factor by which a time slice grows at most.
const SLICE_GROWTH_MAX: u64 = 16;
/// The number of rows of other work in a turn for which a time slice may grow by its initial size.
const FOREGROUND_ROWS_PER_GROWTH: u64 = 64;
/// The assumed growth of a write buffer per written row, in bytes.
const BYTES_PER_WRITE: u64 = 128;
/// The bytes of a compaction's time slice for each key of a flush's.
pub const BYTES_PER_KEY: usize = 256;

/// Starts the task if a compaction is due and none is running.
pub fn start(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    state.cold.count_young_runs(&state.replicas);
    if state.cold.is_compacting || state.env.now.mono < state.cold.compaction_not_before {
        return;
    }
    if let Some(first) = state.cold.plan_compaction(&state.env, &state.replicas, &state.disk_space)
    {
        state.cold.is_compacting = true;
        state.env.spawner.spawn(compact_all(instance.clone(), first));
    }
}

async fn compact_all(instance: InstanceHandle, first: TreeCompaction) {
    let mut next = Some(first);
    while let Some(compaction) = next {
        let result = compact(&instance, compaction).await;
        let state = &mut *instance.borrow_mut();
        state.cold.count_young_runs(&state.replicas);
        next = match result {
            Ok(()) => state.cold.plan_compaction(&state.env, &state.replicas, &state.disk_space),
            Err(error) => {
                tracing::warn!(%error, "could not compact a cold table");
                state.cold.compaction_not_before = state.env.now.mono + RETRY_DELAY;
                state.disk_space.note_write_error(&error);
                None
            }
        };
    }
    instance.borrow_mut().cold.is_compacting = false;
}

async fn compact(instance: &InstanceHandle, compaction: TreeCompaction) -> Result<(), LsmError> {
    let mut merge = Merge::new(&instance.borrow().cold.space, &compaction.plan);
    loop {
        next_slice(instance).await;
        let budget = {
            let state = instance.borrow();
            if !state
                .replicas
                .shard
                .as_ref()
                .is_some_and(|shard| compaction.is_wanted(&shard.store))
            {
                basalt_runtime::sometimes!("cold: a table is dropped during a compaction");
                return Ok(());
            }
            let runs = state.cold.young_runs;
            state.cold.slice_keys(
                &state.env,
                &state.replicas,
                share(runs, RUNS_BEFORE_COMPACTION, 2 * RUNS_BEFORE_COMPACTION),
            )
        };
        if merge.advance(budget * BYTES_PER_KEY).await? {
            break;
        }
    }
    let outputs = merge.finish().await?;
    let state = &mut *instance.borrow_mut();
    // A snapshot may keep the inputs on the disk, so the next compaction has that much less room.
    let written: u64 = outputs.iter().map(|file| file.bytes()).sum();
    state.disk_space.record_write(written);
    if let Some(shard) = &mut state.replicas.shard {
        basalt_runtime::sometimes!("cold: a compaction completes");
        compaction.install(&mut shard.store, outputs);
    }
    state.cold.changed_at = state.env.now.mono;
    Ok(())
}

/// Yields until the next turn. Background work does not queue with statements, because long ones
/// would starve it.
pub async fn next_slice(instance: &InstanceHandle) {
    wait::pause_for(instance, Duration::ZERO).await;
}

impl ColdState {
    /// Returns the number of keys in a time slice of work that is behind by `backlog`, which is at
    /// most [`FULL`].
    pub fn slice_keys(&self, env: &Env, replicas: &Replicas, backlog: u64) -> usize {
        let wanted = (SLICE_GROWTH_MAX - 1) * backlog / FULL;
        // At the full backlog, writes have stopped and only wait for this work.
        let is_urgent = are_cold_buffers_full(env, replicas);
        let allowed = self.foreground_rows / FOREGROUND_ROWS_PER_GROWTH;
        let growth = 1 + if is_urgent { wanted } else { wanted.min(allowed) };
        env.config.limits.cold.slice_keys.max(1) * growth as usize
    }

    /// Records how much work other than flushes and compactions the last turn did.
    pub fn measure_foreground_work(&mut self, env: &Env, replicas: &Replicas) {
        let growth = replicas.shard.as_ref().map_or(0, |shard| shard.store.cold_growth());
        let written = growth.saturating_sub(std::mem::replace(&mut self.growth_at_turn, growth));
        self.foreground_rows = (written / BYTES_PER_WRITE).max(env.scheduler.rows_last_turn as u64);
    }

    fn count_young_runs(&mut self, replicas: &Replicas) {
        self.young_runs = replicas.shard.as_ref().map_or(0, |shard| shard.store.young_runs());
    }

    fn plan_compaction(
        &self,
        env: &Env,
        replicas: &Replicas,
        disk_space: &DiskSpace,
    ) -> Option<TreeCompaction> {
        let shard = replicas.shard.as_ref().filter(|_| env.phase == Phase::Running)?;
        let room = disk_space.free().unwrap_or(u64::MAX).saturating_sub(log_reserve(env, replicas));
        let (options, is_disk_low) = (self.space.options(), disk_space.is_low(env, replicas));
        // No further writes will push the tombstones down, so even a few are worth a compaction.
        let reclaim = |tree: &Tree| is_disk_low.then(|| tree.plan_for_tombstones()).flatten();
        let plan = |tree: &Tree| tree.plan_compaction(&options).or_else(|| reclaim(tree));
        shard.store.plan_cold_compaction(&plan, room)
    }
}
