//! The task that flushes the write buffers of cold tables and builds their indexes.
//!
//! A round flushes all tables, one after the other, so that a table with few writes does not keep
//! old entries in the queue that validation uses. The steps of index builds run between the rounds.

use std::time::Duration;

use basalt_base::{GroupId, TableId};
use basalt_runtime::DiskErrorKind;
use basalt_storage::cold::{Eviction, Flush, FlushHorizon, IndexBuildStep};
use basalt_storage::lsm::{LsmError, Pins};
use basalt_storage::{AsOf, Store};

use super::admission::share;
use super::compaction::{self, RETRY_DELAY, next_slice};
use super::state::{ColdState, FlushFailure};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::phase::Phase;
use crate::services::disk_space::state::DiskSpace;
use crate::services::memory::state::MemoryState;
use crate::services::wait;

/// The delay after a round that freed nothing, and between checks of a blocked eviction.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A snapshot flushes the buffers first if they exceed the flush threshold divided by this number.
const SNAPSHOT_FLUSH_DIVISOR: u64 = 4;

/// Starts the task unless it is running or has recently failed.
pub fn start(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if !state.cold.is_flushing && state.env.now.mono >= state.cold.flush_not_before {
        state.cold.is_flushing = true;
        state.env.spawner.spawn(run(instance.clone()));
    }
}

async fn run(instance: InstanceHandle) {
    let result = work(&instance).await;
    let state = &mut *instance.borrow_mut();
    (state.cold.is_flushing, state.cold.flush_failure) = (false, None);
    if let Err(error) = result {
        tracing::warn!(%error, "could not flush or index a cold table");
        state.cold.flush_not_before = state.env.now.mono + RETRY_DELAY;
        state.cold.flush_failure = Some(match &error {
            LsmError::Disk(error) if error.kind == DiskErrorKind::NoSpace => FlushFailure::NoSpace,
            _ => FlushFailure::Other,
        });
        state.disk_space.note_write_error(&error);
    }
}

/// Runs rounds and index build steps for as long as they are due and make progress.
async fn work(instance: &InstanceHandle) -> Result<(), LsmError> {
    while instance.borrow().env.phase == Phase::Running {
        let has_flushed = is_flush_due(instance) && flush_all(instance).await?;
        let step = {
            let state = &*instance.borrow();
            state.cold.begin_index_build_step(&state.env, &state.replicas, &state.disk_space)
        };
        if let Some(step) = step {
            build_index(instance, step).await?;
        } else if !has_flushed {
            let state = &mut *instance.borrow_mut();
            state.cold.flush_not_before = state.env.now.mono + POLL_INTERVAL;
            break;
        }
        next_slice(instance).await;
    }
    Ok(())
}

/// Runs one round, and returns whether any table was flushed.
async fn flush_all(instance: &InstanceHandle) -> Result<bool, LsmError> {
    instance.borrow_mut().cold.is_flush_requested = false;
    instance.borrow_mut().cold.buffered_since = None;
    let tables: Vec<TableId> = with_store(instance, |store| store.cold_tables().collect());
    let growth = with_store(instance, |store| store.cold_growth());
    let (mut has_flushed, mut result) = (false, Ok(()));
    for table in tables {
        let flush = {
            let state = &mut *instance.borrow_mut();
            state.cold.begin_flush(&state.env, &mut state.replicas, &state.memory, table)
        };
        if let Some(flush) = flush {
            has_flushed = true;
            // A damaged table must not keep the others in memory.
            result = result.and(flush_table(instance, flush).await);
        }
    }
    // Intents that a snapshot has restored, or that follow those of a later table, can be left
    // over.
    if with_store(instance, |store| store.has_flushed_intents()) {
        evict(instance, Eviction::default()).await;
    }
    let written = with_store(instance, |store| store.cold_growth()).saturating_sub(growth);
    let state = &mut *instance.borrow_mut();
    state.cold.flush_rounds += 1;
    state.cold.unflushable_bytes = state.replicas.cold_buffer_bytes().saturating_sub(written);
    result.map(|()| has_flushed)
}

async fn flush_table(instance: &InstanceHandle, mut flush: Flush) -> Result<(), LsmError> {
    let (space, mut pins) = (instance.borrow().cold.space.clone(), Pins::default());
    loop {
        let budget = flush_slice(instance);
        match with_store(instance, |store| flush.scan(store, budget)) {
            Ok(is_last) => {
                pins = Pins::default();
                flush.write_rows(is_last).await?;
                if is_last {
                    break;
                }
                next_slice(instance).await;
            }
            Err(wait) => pins.absorb(wait.load(&space).await?),
        }
    }
    while !flush.write_indexes(flush_slice(instance)).await? {
        next_slice(instance).await;
    }
    if let Some(eviction) = with_store(instance, |store| flush.install(store)) {
        basalt_runtime::sometimes!("cold: a flush completes");
        note_new_run(instance);
        evict(instance, eviction).await;
    }
    Ok(())
}

async fn evict(instance: &InstanceHandle, mut eviction: Eviction) {
    loop {
        let budget = flush_slice(instance);
        if with_store(instance, |store| store.is_eviction_blocked()) {
            basalt_runtime::sometimes!("cold: an eviction waits for a snapshot");
            wait::pause_for(instance, POLL_INTERVAL).await;
        } else if with_store(instance, |store| eviction.advance(store, budget)) {
            return;
        } else {
            next_slice(instance).await;
        }
    }
}

async fn build_index(instance: &InstanceHandle, mut step: IndexBuildStep) -> Result<(), LsmError> {
    let (space, limits) =
        (instance.borrow().cold.space.clone(), instance.borrow().env.config.limits.cold);
    let is_interrupted = basalt_runtime::buggify!("cold: a flush interrupts an index build");
    instance.borrow_mut().cold.is_flush_requested |= is_interrupted;
    let budget = if is_interrupted { 1 } else { 4 * limits.slice_keys.max(1) };
    let mut pins = Pins::default();
    loop {
        match with_store(instance, |store| step.scan(store, budget)) {
            Ok(true) => break,
            Ok(false) if step.bytes() >= limits.flush_at || is_flush_due(instance) => {
                break;
            }
            Ok(false) => next_slice(instance).await,
            Err(wait) => {
                pins = wait.load(&space).await?;
                step.hold(&pins);
            }
        }
    }
    drop(pins);
    while !step.write(4 * flush_slice(instance)).await? {
        next_slice(instance).await;
    }
    with_store(instance, |store| step.install(store));
    note_new_run(instance);
    Ok(())
}

fn note_new_run(instance: &InstanceHandle) {
    let now = instance.borrow().env.now.mono;
    instance.borrow_mut().cold.changed_at = now;
    compaction::start(instance);
}

fn is_flush_due(instance: &InstanceHandle) -> bool {
    let state = &*instance.borrow();
    state.cold.is_flush_due(&state.env, &state.replicas)
}

fn flush_slice(instance: &InstanceHandle) -> usize {
    let state = &*instance.borrow();
    state.cold.flush_slice(&state.env, &state.replicas)
}

fn with_store<T>(instance: &InstanceHandle, access: impl FnOnce(&mut Store) -> T) -> T {
    access(
        &mut instance
            .borrow_mut()
            .replicas
            .shard
            .as_mut()
            .expect("the task starts after recovery")
            .store,
    )
}

impl ColdState {
    /// Returns whether the write buffers should be flushed now.
    pub fn is_flush_due(&self, env: &Env, replicas: &Replicas) -> bool {
        let limits = env.config.limits.cold;
        // If readers held back the last round, wait for enough new writes to make another
        // worthwhile.
        let worthwhile =
            (self.unflushable_bytes + limits.flush_at / 2).min(limits.write_buffer / 2);
        self.is_flush_requested || replicas.cold_buffer_bytes() >= limits.flush_at.max(worthwhile)
    }

    /// Returns whether a snapshot of `group` may start. If it would have to copy large write
    /// buffers, requests a flush, whose files it can refer to instead.
    pub fn flush_before_snapshot(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        group: GroupId,
    ) -> bool {
        let is_small =
            replicas.cold_buffer_bytes() < env.config.limits.cold.flush_at / SNAPSHOT_FLUSH_DIVISOR;
        if group == GroupId::RING || is_small || self.has_flush_failed() {
            return true;
        }
        let round = *self.round_before_snapshot.get_or_insert(self.flush_rounds + 1);
        self.is_flush_requested |= self.flush_rounds < round;
        self.flush_rounds >= round
    }

    /// Records that a snapshot has begun, so that the next one waits for a round of its own.
    pub fn on_snapshot_begun(&mut self) {
        self.round_before_snapshot = None;
    }

    fn flush_slice(&self, env: &Env, replicas: &Replicas) -> usize {
        let limits = env.config.limits.cold;
        self.slice_keys(
            env,
            replicas,
            share(replicas.cold_buffer_bytes(), limits.flush_at, limits.write_buffer / 2),
        )
    }

    fn begin_flush(
        &self,
        env: &Env,
        replicas: &mut Replicas,
        memory: &MemoryState,
        table: TableId,
    ) -> Option<Flush> {
        let may_pass_readers = replicas.cold_buffer_bytes()
            >= env.config.limits.cold.write_buffer / 2
            || memory.is_under_pressure(env)
            || basalt_runtime::buggify!("cold: a flush passes readers early");
        let may_stage =
            may_pass_readers || replicas.cold_buffer_bytes() >= env.config.limits.cold.stage_at;
        let shard = replicas.shard.as_mut()?;
        let applied = AsOf { ts: shard.applied_at, log_index: shard.applied };
        let horizon = FlushHorizon { applied, may_pass_readers, may_stage };
        shard.store.begin_flush(table, horizon, &self.space)
    }

    /// Starts the next step of an index build, unless there is none or the disk has no room for it.
    pub fn begin_index_build_step(
        &self,
        env: &Env,
        replicas: &Replicas,
        disk_space: &DiskSpace,
    ) -> Option<IndexBuildStep> {
        let store = &replicas.shard.as_ref().filter(|_| !disk_space.is_low(env, replicas))?.store;
        store.cold_tables().find_map(|table| store.begin_index_build_step(table, &self.space))
    }
}
