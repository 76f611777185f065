//! Starts the background work on cold tables that is due. An instance without any does nothing
//! here.

use std::time::Duration;

use super::cold_repair;
use crate::context::state::{InstanceHandle, State};
use crate::persistence::cold::{compaction, flush, read, spill};

/// The interval between the checks that examine all files.
const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs at the start of every turn that is not idle.
pub fn advance(instance: &InstanceHandle) {
    let (is_flush_due, checks_tables, checks_files) = {
        let state = &mut *instance.borrow_mut();
        if !state.cold.has_work(&state.env, &state.replicas) {
            return;
        }
        read::transfer_if_disk_stalled(state);
        state.cold.begin_turn(&state.env, &mut state.replicas, &state.memory);
        let now = state.env.now.mono;
        (
            state.cold.is_flush_due(&state.env, &state.replicas),
            now >= state.replication.cold_checks.next_table_check,
            now >= state.replication.cold_checks.next_file_check,
        )
    };
    let has_work = checks_tables && {
        let State { cold, replication, env, replicas, memory, disk_space, .. } =
            &mut *instance.borrow_mut();
        replication.cold_checks.next_table_check = env.now.mono + env.config.times.group.tick;
        cold.check_tables(env, replicas, memory, disk_space)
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
    state.replication.cold_checks.next_file_check = state.env.now.mono + FILE_CHECK_INTERVAL;
    state.cold.check_write_buffers(&state.env, &state.replicas, &state.disk_space);
    state.release_snapshot_files();
    if !std::mem::replace(&mut state.replication.cold_checks.is_checking_disk, true) {
        state.env.spawner.spawn(check_disk(instance.clone()));
    }
}

async fn check_disk(instance: InstanceHandle) {
    let space = instance.borrow().cold.space.clone();
    let is_damaged = space.recheck_damaged_files().await;
    let checks = &mut instance.borrow_mut().replication.cold_checks;
    (checks.is_checking_disk, checks.is_damage_confirmed) = (false, is_damaged);
}
