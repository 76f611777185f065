//! Reads a long log from the WAL while a restarted replica applies it.
//!
//! ```text
//!     snapshot      applied   queued               commit index at the start    end of the log
//!   ─────┴─────────────┴─────────┴───────────────────────────┴────────────────────────┴
//!                      │ in memory │       only in the WAL     │       in memory        │
//! ```
//! The rows can fill the memory limit by themselves, so recovery does not load the committed
//! entries of a long log beside them. One task reads those a block at a time instead, and only as
//! fast as the replica applies them. A replica whose rows outgrow a lowered limit therefore holds
//! no log while it waits. Meanwhile it votes and accepts a snapshot, but it does not campaign.

use std::ops::RangeInclusive;
use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_consensus::raft::{Entry, EntryKind};
use basalt_runtime::{DiskError, DiskErrorKind, StopReason};

use super::catch_up::Cursor;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::services::wait;

/// A block takes the memory limit divided by this number, within `BLOCK_BYTES`. Two are in memory.
const BLOCK_DIVISOR: u64 = 64;
const BLOCK_BYTES: RangeInclusive<u64> = 256 << 10..=4 << 20;
/// The pause of the task while the replica applies the entries that it has.
const APPLY_PAUSE: Duration = Duration::from_millis(1);

/// Queues the entries of `group` that recovery has left in the WAL. Stops the instance if they
/// cannot be read, so that its next start decides whether the WAL is damaged.
pub async fn replay_unloaded(instance: InstanceHandle, group: GroupId) {
    let (mut cursor, mut block_start) = (Cursor::default(), LogIndex(0));
    let share = instance.borrow().env.config.limits.memory / BLOCK_DIVISOR;
    let block_bytes = share.clamp(*BLOCK_BYTES.start(), *BLOCK_BYTES.end()) as usize;
    loop {
        let step = next_step(&instance.borrow(), block_start);
        let next = match step {
            Step::Read(next) => next,
            Step::Wait(pause) => {
                wait::pause_for(&instance, pause).await;
                continue;
            }
            Step::Stop => return,
        };
        basalt_runtime::sometimes!("boot: the log is replayed from the WAL");
        cursor.forget_through(next);
        let read = cursor.read(&instance, group, next, block_bytes).await;
        let state = &mut *instance.borrow_mut();
        // A snapshot from the leader may have replaced the entries in the meantime.
        if next_step(state, LogIndex(0)) != Step::Read(next) {
            continue;
        }
        match check_block(state, read) {
            Ok(entries) if entries.is_empty() => {}
            Ok(entries) => {
                let Some(shard) = &mut state.replicas.shard else { return };
                block_start = next;
                shard.enqueue_unloaded(entries);
            }
            Err(reason) => return state.env.stop(reason),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Step {
    Read(LogIndex),
    Wait(Duration),
    Stop,
}

/// Returns what the task does next, if the last block that it has queued begins at `block_start`.
fn next_step(state: &State, block_start: LogIndex) -> Step {
    let is_open = !matches!(state.env.phase, Phase::Closing | Phase::Stopped);
    let Some(shard) = state.replicas.shard.as_ref().filter(|_| is_open) else { return Step::Stop };
    // The log starts later as soon as Raft has accepted a snapshot.
    let next = shard.next_unloaded().filter(|next| *next > shard.group.node().log_start());
    match next {
        None => Step::Stop,
        // A repair applies nothing, but cannot end without the entries up to its snapshot.
        Some(next) if shard.applied >= block_start || state.cold.is_repairing() => Step::Read(next),
        Some(_) if shard.is_out_of_memory() => Step::Wait(wait::RETRY_DELAY),
        Some(_) => Step::Wait(APPLY_PAUSE),
    }
}

/// Returns the entries that were `read`, or the reason why this instance cannot apply them.
fn check_block(state: &State, read: Result<Vec<Entry>, String>) -> Result<Vec<Entry>, StopReason> {
    let entries = read.map_err(|error| {
        let message = format!("could not replay the WAL: {error}");
        StopReason::DiskFailed(DiskError { kind: DiskErrorKind::Io, message })
    })?;
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
        let checked = state.env.config.formats.check_frame(&entry.data);
        checked.map_err(|mismatch| StopReason::IncompatibleRelease(mismatch.to_string()))?;
    }
    Ok(entries)
}
