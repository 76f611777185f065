//! Crash recovery: rebuilds the instance's Raft groups from their snapshots and the WAL.

use std::collections::BTreeMap;
use std::mem::take;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_cluster::RingState;
use basalt_consensus::group::Group;
use basalt_consensus::raft::{EntryKind, HardState, Membership, RecoveredLog, SnapshotMeta};
use basalt_runtime::{DiskErrorKind, StopReason};
use basalt_shard::txn::Ledger;
use basalt_shard::{ShardReplica, ShardSnapshotState};
use basalt_storage::Store;
use basalt_storage::disk::DiskHandle;
use basalt_storage::snapshot::{self, SnapshotError};
use basalt_storage::wal::{
    self, LoadLimit, LogEntry, RecoveredGroup, RecoveredWal, SnapshotMark, UnloadedEntries, Wal,
    WalConfig, WalError,
};

use super::boot_error::{BootError, corrupt_group, unusable};
use super::shutdown_file;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::InstanceHandle;
use crate::foundations::identity::Identity;
use crate::persistence::replication::snapshot::file;
use crate::persistence::replication::state::persist::{ORIGIN, from_log, meta_from_mark, origin};
use crate::persistence::replication::state::snapshot::LoadedSnapshot;
use crate::persistence::replication::state::witness::Witness;
use crate::persistence::replication::{log_replay, memory_limits};

/// The number of log entries that recovery loads into memory per turn.
const ENTRIES_PER_TURN: usize = 4_096;
/// A replica set's log above the memory limit divided by this number is [replayed](log_replay) from
/// the WAL instead of from memory.
const LOADED_LOG_DIVISOR: u64 = 32;

/// Recovers the WAL and starts the ring replica and the data replica.
pub async fn start_groups(
    instance: &InstanceHandle,
    disk: &DiskHandle,
    identity: &Identity,
    restarted: bool,
) -> Result<(), BootError> {
    let segment_bytes = instance.borrow().env.config.limits.wal_segment;
    let recovered_bytes_max = recoverable_bytes(instance);
    let load_limit = Some(load_limit(instance, identity));
    let mut config = WalConfig { recovered_bytes_max, load_limit, ..WalConfig::new(segment_bytes) };
    if basalt_runtime::buggify!("wal: segments in four pieces") {
        config.allocation_step_bytes = segment_bytes / 4;
    }
    let salt = instance.borrow().env.rng.fork("log").next_u64();
    let durable = shutdown_file::read(disk, identity).await?;
    let recovering = wal::recover(disk.clone(), identity.wal_owner(), config, salt, durable);
    let (log, recovered) = recovering.await.map_err(classify_wal_error)?;
    let log_file = log.file();
    let started = start_recovered(instance, disk, identity, restarted, log, recovered).await;
    if let (Err(_), Some(file)) = (&started, log_file) {
        // Close the file, because this process may quarantine it and continue with a new WAL.
        disk.close(file).await?;
    }
    started
}

/// Returns the size above which the committed entries of the instance's replica set stay in the
/// WAL.
fn load_limit(instance: &InstanceHandle, identity: &Identity) -> LoadLimit {
    let bytes = if basalt_runtime::buggify!("boot: no committed entry is loaded") {
        0
    } else {
        instance.borrow().env.config.limits.memory / LOADED_LOG_DIVISOR
    };
    LoadLimit { group: identity.group, bytes }
}

/// Returns the bytes that the recovered rows may take together with the entries that cannot stay in
/// the WAL. It exceeds the limit because uncommitted entries can follow the deletion of those rows.
fn recoverable_bytes(instance: &InstanceHandle) -> u64 {
    let limits = &instance.borrow().env.config.limits;
    limits.memory.saturating_add(limits.log_before_snapshot)
}

/// Loads the snapshots of the ring and the replica set, and starts both groups from the recovered
/// WAL.
async fn start_recovered(
    instance: &InstanceHandle,
    disk: &DiskHandle,
    identity: &Identity,
    restarted: bool,
    log: Wal,
    mut recovered: RecoveredWal,
) -> Result<(), BootError> {
    if restarted && recovered.fresh {
        return Err(unusable("the WAL is missing: its votes and entries cannot be recovered"));
    }
    for group in [GroupId::RING, identity.group] {
        if let Err(damage) = snapshot::file::remove_unfinished(disk, group).await {
            tracing::warn!(%group, %damage, "could not remove incomplete snapshot files");
        }
    }
    let mut ring = recovered.groups.remove(&GroupId::RING).unwrap_or_default();
    let mut data = recovered.groups.remove(&identity.group).unwrap_or_default();
    let (ring_log, data_log) = (GroupLog::take(&mut ring), GroupLog::take(&mut data));
    let load_ring = async |index| match index {
        index if index == ORIGIN => Ok(RingState::new()),
        index => file::load_ring(disk, index).await,
    };
    let (ring, ring_state) =
        load_snapshot(disk, GroupId::RING, &ring, identity.ring_founder, load_ring).await?;
    // An earlier attempt of this process may have loaded files that have since been moved aside.
    instance.borrow_mut().replication.snapshots.forget_cold_files();
    let work = instance.borrow().env.work.clone();
    let log_bytes: u64 = data_log.entries.iter().map(|entry| entry.data.len() as u64).sum();
    let bytes_max = recoverable_bytes(instance).saturating_sub(log_bytes);
    let load_shard = async |index| match index {
        index if index == ORIGIN => {
            let ledger = Ledger::new(identity.group);
            Ok((
                Store::with_cold_tables(&work),
                ShardSnapshotState { ledger, ..ShardSnapshotState::default() },
            ))
        }
        index => file::load_shard(instance, identity.group, index, bytes_max).await,
    };
    let (data, (store, position)) =
        load_snapshot(disk, identity.group, &data, identity.group_founder, load_shard).await?;
    if restarted {
        crate::persistence::replication::snapshot::cold_files::finish_recovery(
            instance,
            identity.group,
        )
        .await?;
    }
    let ring_log = build_log(instance, identity, &ring, ring_log).await?;
    let data_log = build_log(instance, identity, &data, data_log).await?;
    let mut hard = start_witnesses(instance, identity, recovered.groups).await?;
    let state = &mut *instance.borrow_mut();
    hard.extend([(ring.group, ring.hard_state), (data.group, data.hard_state)]);
    state.replication.start_wal(log, &hard);
    for start in [&ring, &data] {
        if start.fresh {
            state.replication.persistence.mark_snapshot(start.group, &start.meta, start.meta.index);
        } else {
            // Release the WAL before the oldest snapshot that recovery could need. Those entries
            // were not loaded into memory, so they cannot serve followers either.
            let loaded = &start.loaded;
            state
                .replication
                .persistence
                .release(start.group, loaded.fallback.unwrap_or(loaded.index));
            state.replication.snapshots.record_loaded(start.group, loaded);
            state.env.collector.metrics.snapshots_unreadable += u64::from(loaded.newest_is_damaged);
        }
    }
    let seed = state.env.rng.fork("elections").next_u64();
    let (now, times) = (state.env.now.mono, state.env.config.times.group);
    let begin = |start: &GroupStart, log| {
        let mut group = Group::new(start.group, identity.id, times, seed, now, restarted, log);
        if start.meta.membership == Membership::single(identity.id) {
            group.campaign();
        }
        group
    };
    state.replicas.ring =
        Some(RingReplica::new(begin(&ring, ring_log), ring_state, ring.meta.index));
    let (applied, term) = (data.meta.index, data.meta.term);
    let index_rows = state.env.config.limits.slice_rows;
    let group = begin(&data, data_log);
    let mut shard = ShardReplica::new(group, store, applied, term, position, index_rows);
    if shard.next_unloaded().is_some() {
        state.env.spawner.spawn(log_replay::replay_unloaded(instance.clone(), data.group));
    }
    shard.row_bytes_max = memory_limits::own_capacity(&state.env, &state.memory, &shard);
    state.replicas.shard = Some(shard);
    Ok(())
}

/// Starts a witness in each of `groups`, which the WAL has besides the instance's own. Returns
/// their hard states.
async fn start_witnesses(
    instance: &InstanceHandle,
    identity: &Identity,
    groups: BTreeMap<GroupId, RecoveredGroup>,
) -> Result<BTreeMap<GroupId, HardState>, BootError> {
    let (mut witnesses, mut hard_states) = (BTreeMap::new(), BTreeMap::new());
    for (group, mut recovered) in groups {
        let start = GroupStart::new(group, &recovered, identity.id, None)?;
        if start.fresh {
            return Err(corrupt_group(group, "the log of a witness has no snapshot mark"));
        }
        let log = build_log(instance, identity, &start, GroupLog::take(&mut recovered)).await?;
        let (now, times) =
            (instance.borrow().env.now.mono, instance.borrow().env.config.times.group);
        let member = Group::new(group, identity.id.as_witness(), times, 0, now, true, log);
        witnesses.insert(group, Witness::new(member));
        hard_states.insert(group, start.hard_state);
    }
    instance.borrow_mut().replication.restore_witnesses(witnesses);
    Ok(hard_states)
}

/// The recovered entries of a Raft group after a snapshot, of which `unloaded` are the first.
struct GroupLog {
    unloaded: Vec<UnloadedEntries>,
    entries: Vec<LogEntry>,
}

impl GroupLog {
    fn take(recovered: &mut RecoveredGroup) -> GroupLog {
        GroupLog { unloaded: take(&mut recovered.unloaded), entries: take(&mut recovered.entries) }
    }
}

/// Builds a Raft group's in-memory log from the entries after the snapshot that `start` describes.
/// `recovered` holds only the entries after the newest snapshot, so if an older one was loaded, the
/// entries are reread from the WAL.
async fn build_log(
    instance: &InstanceHandle,
    identity: &Identity,
    start: &GroupStart,
    recovered: GroupLog,
) -> Result<RecoveredLog, BootError> {
    let mut log = RecoveredLog::new(start.meta.clone(), start.hard_state);
    let GroupLog { unloaded, entries } = if start.loaded.newest_is_damaged {
        drop(recovered);
        let (disk, owner) = (instance.borrow().env.disk.clone(), identity.wal_owner());
        let limit = Some(load_limit(instance, identity));
        let reread = wal::entries_after(&disk, owner, start.group, start.meta.index, limit);
        GroupLog::take(&mut reread.await.map_err(classify_wal_error)?)
    } else {
        recovered
    };
    let mut entries = entries.into_iter().skip_while(|entry| entry.index <= start.meta.index);
    let (mut previous_term, formats) = (start.meta.term, instance.borrow().env.config.formats);
    let mut check_term = |index: LogIndex, term: Term| {
        if term < std::mem::replace(&mut previous_term, term) {
            let detail = format!("entry {index} has a lower term than its predecessor");
            return Err(corrupt_group(start.group, &detail));
        }
        Ok(())
    };
    for run in unloaded.into_iter().filter(|run| run.last > start.meta.index) {
        check_term(run.first, run.term)?;
        log.skip(run.last, run.term, run.bytes);
    }
    loop {
        for entry in entries.by_ref().take(ENTRIES_PER_TURN) {
            let entry = from_log(&entry).map_err(|detail| corrupt_group(start.group, &detail))?;
            check_term(entry.index, entry.term)?;
            if entry.kind == EntryKind::Normal {
                formats.check_frame(&entry.data)?;
            }
            log.push(&entry);
        }
        if entries.size_hint().1 == Some(0) {
            return Ok(log);
        }
        let next_turn = {
            let state = &mut *instance.borrow_mut();
            let now = state.env.now.mono;
            state.env.sleep_until(now)
        };
        next_turn.await;
    }
}

/// Loads the newest readable snapshot of `group` from which the WAL can be replayed, calling `read`
/// with the index of each candidate. Returns the Raft state to start from and the snapshot's
/// contents. `founder` is the sole voter if the group has no snapshot yet.
async fn load_snapshot<T>(
    disk: &DiskHandle,
    group: GroupId,
    recovered: &RecoveredGroup,
    founder: InstanceId,
    read: impl AsyncFn(LogIndex) -> Result<T, SnapshotError>,
) -> Result<(GroupStart, T), BootError> {
    let mut newest = GroupStart::new(group, recovered, founder, None)?;
    let index = newest.meta.index;
    let failure = match read(index).await {
        Ok(state) => {
            newest.loaded.fallback =
                oldest_fallback_snapshot(disk, group, &recovered.older_marks).await?;
            return Ok((newest, state));
        }
        Err(damage) => classify_snapshot_error(damage),
    };
    if matches!(failure, BootError::Stop(_)) {
        return Err(failure);
    }
    for mark in recovered.older_marks.iter().rev() {
        let start = GroupStart::new(group, recovered, founder, Some(mark))?;
        match read(mark.index).await {
            Ok(state) => {
                basalt_runtime::sometimes!("boot: fell back to an older snapshot");
                tracing::warn!(%group, %index, %failure, older = %mark.index,
                    "newest snapshot is unusable: recovering from an older one");
                return Ok((start, state));
            }
            Err(damage) => {
                tracing::warn!(%group, index = %mark.index, %damage, "fallback snapshot is also unusable");
            }
        }
    }
    Err(failure)
}

/// Returns the index of the oldest of the `older` snapshots that still exists. The WAL after it
/// covers the WAL after any of the others.
///
/// There is normally only one, because obsolete snapshots are removed once a new one is durable. A
/// crash before the removal can leave two: the one for which the WAL was retained, and a later one
/// that was superseded, possibly because it was corrupt. The WAL has marks for both, and only
/// reading the later one would show whether it is usable. Choosing the oldest is safe, at the cost
/// of retaining some WAL until the next snapshot.
async fn oldest_fallback_snapshot(
    disk: &DiskHandle,
    group: GroupId,
    older: &[SnapshotMark],
) -> Result<Option<LogIndex>, BootError> {
    if older.is_empty() {
        return Ok(None);
    }
    let existing = snapshot::file::list(disk, group).await.map_err(classify_snapshot_error)?;
    let mut oldest_first = older.iter().map(|mark| mark.index);
    Ok(oldest_first.find(|index| *index == ORIGIN || existing.contains(index)))
}

/// The state from which a Raft group starts after recovery.
struct GroupStart {
    group: GroupId,
    /// Whether the WAL has no snapshot mark for the group yet.
    fresh: bool,
    meta: SnapshotMeta,
    hard_state: HardState,
    loaded: LoadedSnapshot,
}

impl GroupStart {
    /// Returns the Raft state with which `group` starts from the snapshot `older`, if given, and
    /// otherwise from the newest snapshot in `recovered`. A group without a snapshot starts with
    /// `founder` as its only voter.
    fn new(
        group: GroupId,
        recovered: &RecoveredGroup,
        founder: InstanceId,
        older: Option<&SnapshotMark>,
    ) -> Result<GroupStart, BootError> {
        let meta = match older.or(recovered.mark.as_ref()) {
            Some(mark) => meta_from_mark(mark).map_err(|detail| corrupt_group(group, &detail))?,
            None => origin(founder),
        };
        let hs = recovered.hard_state;
        // Everything up to the newest snapshot was committed, even if an older snapshot is loaded.
        let (index, term) =
            recovered.mark.as_ref().map_or((meta.index, meta.term), |mark| (mark.index, mark.term));
        let hard_state =
            HardState { term: hs.term.max(term), vote: hs.vote, commit: hs.commit.max(index) };
        let fresh = recovered.mark.is_none();
        let loaded = LoadedSnapshot {
            index: meta.index,
            fallback: older.map(|mark| mark.index),
            newest_is_damaged: older.is_some(),
        };
        Ok(GroupStart { group, fresh, meta, hard_state, loaded })
    }
}

/// Classifies a WAL recovery error. An I/O error may go away after a restart, but corruption is
/// permanent. An intact WAL of a newer version or another instance is an operator error, so the
/// instance stops without discarding any data.
fn classify_wal_error(damage: WalError) -> BootError {
    match damage {
        WalError::Disk(error) => BootError::Disk(error),
        newer @ WalError::OtherVersion { .. } => {
            BootError::Stop(StopReason::IncompatibleRelease(newer.to_string()))
        }
        lost @ WalError::LostEnd { .. } => unusable(&format!(
            "{lost} at its last clean shutdown; if no replica or backup has the lost commits, \
             remove the file `{}` to start without them",
            shutdown_file::FILE
        )),
        WalError::TooLarge => BootError::Stop(StopReason::OutOfMemory),
        foreign @ WalError::Foreign { .. } => {
            BootError::Stop(StopReason::Unusable(foreign.to_string()))
        }
        other => unusable(&other.to_string()),
    }
}

fn classify_snapshot_error(damage: SnapshotError) -> BootError {
    match damage {
        SnapshotError::Disk(error) if error.kind == DiskErrorKind::NotFound => {
            unusable(&format!("the snapshot that the WAL depends on is missing: {}", error.message))
        }
        SnapshotError::Disk(error) => BootError::Disk(error),
        SnapshotError::TooLarge => BootError::Stop(StopReason::OutOfMemory),
        newer @ SnapshotError::NewerVersion(_) => {
            BootError::Stop(StopReason::IncompatibleRelease(newer.to_string()))
        }
        other => unusable(&other.to_string()),
    }
}
