//! Snapshot creation: scans a group's state into a file in time slices, marks it in the WAL, and
//! compacts the log.

use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, LogIndex, Timestamp};
use basalt_consensus::group::Group;
use basalt_consensus::raft;
use basalt_shard::ShardSnapshotState;
use basalt_storage::snapshot::chunk::encode_state_part;
use basalt_storage::snapshot::{
    self, ScanStep, SliceLimits, SnapshotError, SnapshotMeta, SnapshotScan, SnapshotWriter,
};

use super::file::encode_position;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::persistence::replication::state::{ReplicationState, snapshot_progress};
use crate::services::memory::state::MemoryState;
use crate::services::wait;

/// The delay before retrying a failed snapshot, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of consecutive snapshot failures after which a leader under memory pressure transfers
/// leadership. It also limits how often leadership moves if all replicas have the same problem.
const FAILURES_BEFORE_TRANSFER: u32 = 5;
/// The minimum size of the chunks into which the ring's state is divided.
const STATE_CHUNK_BYTES_MIN: usize = 4 << 10;
/// The first format in which the state of a replica set can continue after the first chunk.
const SPLIT_STATE_SINCE: FormatVersion = FormatVersion(5);

/// Creates a snapshot of `group` and compacts its log. A failure is logged and retried later.
pub async fn create_snapshot(instance: InstanceHandle, group: GroupId) {
    if let Err(damage) = write_snapshot(&instance, group).await {
        // The log is unchanged, and a later attempt can succeed once there is disk space.
        tracing::warn!(%group, %damage, "could not create snapshot");
        let state = &mut *instance.borrow_mut();
        state.replication.snapshot_failed(&state.env, &mut state.replicas, &state.memory, group);
    }
    instance.borrow_mut().replication.snapshots.creating.remove(&group);
}

async fn write_snapshot(instance: &InstanceHandle, group: GroupId) -> Result<(), SnapshotError> {
    let disk = instance.borrow().env.disk.clone();
    let (mut meta, position, mut scan) = {
        let state = &mut *instance.borrow_mut();
        let Some(begun) = state.begin_snapshot(group) else { return Ok(()) };
        begun
    };
    let (space, cold_files) = {
        let state = instance.borrow();
        let shard = state.replicas.shard.as_ref().filter(|_| group != GroupId::RING);
        let files = shard.map(|shard| shard.store.cold_files().cloned().collect::<Vec<_>>());
        (state.cold.space.clone(), files)
    };
    if cold_files.as_ref().is_some_and(|files| !files.is_empty()) {
        space.sync_directory().await?;
    }
    // Each chunk is sent as one message, which the catalog may exceed.
    let may_split =
        group == GroupId::RING || instance.borrow().replicas.cluster_format() >= SPLIT_STATE_SINCE;
    let meta_bytes = if may_split { state_chunk_bytes(instance) } else { usize::MAX };
    let end = meta_bytes.min(meta.state.len());
    let rest = meta.state.split_off(end);
    let written = match SnapshotWriter::create(disk.clone(), &meta).await {
        Ok(mut writer) => match write_chunks(instance, &mut writer, &rest, &mut scan).await {
            Ok(true) => Ok(Some(writer)),
            Ok(false) => writer.abandon().await.map(|()| None),
            Err(damage) => writer.abandon().await.and(Err(damage)),
        },
        Err(damage) => Err(damage),
    };
    // Release the scan's MVCC pin regardless of the result, so that old row versions can be
    // collected.
    if basalt_runtime::canary!(LeakGcPin) {
        std::mem::forget(scan);
    } else {
        drop(scan);
    }
    let Some(writer) = written? else { return Ok(()) };
    writer.finish().await?;
    if let Some(files) = cold_files {
        instance.borrow_mut().replication.snapshots.retain_cold_files(position.index, files);
    }
    {
        let state = &mut *instance.borrow_mut();
        state.replication.register_snapshot(&mut state.env, &mut state.replicas, group, position);
    }
    if let Err(damage) = remove_obsolete_files(instance, group).await {
        tracing::warn!(%group, %damage, "could not remove obsolete snapshot files");
        instance.borrow_mut().replication.snapshots.needs_cleanup.insert(group);
    }
    Ok(())
}

/// Appends to `writer` the `rest` of the state, which the meta chunk does not hold, and all row
/// chunks of `scan`, one time slice at a time. `scan` is `None` for the ring, which has no rows.
///
/// Returns `true` on completion, and `false` if the snapshot must be abandoned because it became
/// outdated or the leader's snapshot superseded it.
async fn write_chunks(
    instance: &InstanceHandle,
    writer: &mut SnapshotWriter,
    rest: &[u8],
    scan: &mut Option<SnapshotScan>,
) -> Result<bool, SnapshotError> {
    for (part, number) in rest.chunks(state_chunk_bytes(instance)).zip(1_u64..) {
        writer.append(encode_state_part(part, number)).await?;
        if let Some(scan) = scan {
            scan.skip_chunk();
        }
    }
    let limits = slice_limits(instance);
    while let Some(running) = scan {
        let Some(step) = next_slice(instance, running, limits) else { return Ok(false) };
        match step {
            ScanStep::Chunk(chunk) => writer.append(chunk).await?,
            ScanStep::Empty => {
                let pause = {
                    let state = &mut *instance.borrow_mut();
                    let at = state.env.now.mono;
                    state.env.sleep_until(at)
                };
                pause.await;
            }
            ScanStep::Done => break,
            ScanStep::Outdated => return Ok(false),
        }
    }
    Ok(true)
}

/// Advances the snapshot's row `scan` by one time slice, bounded by `limits`, and returns the next
/// chunk or the scan's status. Returns `None` if the shard's state has been or is about to be
/// replaced by the leader's snapshot.
fn next_slice(
    instance: &InstanceHandle,
    scan: &mut SnapshotScan,
    limits: SliceLimits,
) -> Option<ScanStep> {
    let state = instance.borrow();
    let shard = state.replicas.shard.as_ref().filter(|shard| scan.belongs_to(&shard.store))?;
    if state.replication.snapshots.fetching.contains_key(&shard.group.id()) {
        return None;
    }
    let one = SliceLimits { bytes: 1, keys: 1 };
    let limits =
        if basalt_runtime::buggify!("snapshots: a slice of one row") { one } else { limits };
    Some(scan.next_chunk(&shard.store, limits))
}

fn state_chunk_bytes(instance: &InstanceHandle) -> usize {
    slice_limits(instance).bytes.max(STATE_CHUNK_BYTES_MIN)
}

fn slice_limits(instance: &InstanceHandle) -> SliceLimits {
    SliceLimits {
        bytes: instance.borrow().env.config.limits.snapshot_chunk,
        ..SliceLimits::default()
    }
}

/// Removes a group's obsolete snapshot files, after waiting for the WAL marks that make them
/// obsolete to be durable.
async fn remove_obsolete_files(
    instance: &InstanceHandle,
    group: GroupId,
) -> Result<(), SnapshotError> {
    wait::wait_wal_durable(instance).await;
    let (disk, needed) = {
        let state = instance.borrow();
        (
            state.env.disk.clone(),
            state.replication.snapshots_needed(&state.env, &state.replicas, group),
        )
    };
    let Some(needed) = needed else { return Ok(()) };
    snapshot::file::clean(&disk, group, &needed).await?;
    if group != GroupId::RING {
        let snapshots = &mut instance.borrow_mut().replication.snapshots;
        snapshots.cold_files.retain(|index, _| needed.contains(index));
    }
    Ok(())
}

/// Removes a group's obsolete snapshot files without creating a snapshot, for example after a
/// transfer. No snapshot of the group starts meanwhile.
pub async fn run_cleanup(instance: InstanceHandle, group: GroupId) {
    if let Err(damage) = remove_obsolete_files(&instance, group).await {
        tracing::warn!(%group, %damage, "could not remove obsolete snapshot files");
    }
    instance.borrow_mut().replication.snapshots.creating.remove(&group);
}

impl ReplicationState {
    /// Schedules a retry after a failed snapshot. After repeated failures under memory pressure,
    /// transfers leadership, because the uncompacted log stays in memory and another replica may
    /// have capacity.
    fn snapshot_failed(
        &mut self,
        env: &Env,
        replicas: &mut Replicas,
        memory: &MemoryState,
        group: GroupId,
    ) {
        self.snapshots.not_before.insert(group, env.now.mono + RETRY_DELAY);
        // Removing obsolete files may free enough disk space for the next attempt.
        self.snapshots.needs_cleanup.insert(group);
        let failures = self.snapshots.failures.entry(group).or_default();
        *failures += 1;
        if failures.is_multiple_of(FAILURES_BEFORE_TRANSFER)
            && group != GroupId::RING
            && memory.is_under_pressure(env)
            && let Some(member) = replicas.group_mut(group).filter(|member| member.is_leader())
            && let Some(successor) = member.successor()
        {
            tracing::warn!(%group, "memory is full and log compaction is failing: transferring leadership");
            member.transfer_leader(successor);
        }
    }

    /// Registers a durable snapshot: marks it in the WAL, compacts the in-memory log, and makes the
    /// previous snapshot the fallback.
    pub fn register_snapshot(
        &mut self,
        env: &mut Env,
        replicas: &mut Replicas,
        group: GroupId,
        position: raft::SnapshotMeta,
    ) {
        self.snapshots.failures.remove(&group);
        let Some(member) = replicas.group(group) else { return };
        if position.index <= member.node().snapshot().index {
            return;
        }
        let raft::SnapshotMeta { index, term, .. } = position;
        assert!(index <= member.committed(), "snapshot {index} covers uncommitted entries");
        let is_logged = index > member.node().log_start();
        let has_term = !is_logged || member.node().entry_term(index) == Some(term);
        assert!(has_term, "snapshot {index} has a wrong term");
        let before = member.node().snapshot().index;
        let compact_to = self.compaction_index(env, member, position.index);
        let Some(member) = replicas.group_mut(group) else { return };
        member.set_snapshot(position.clone());
        member.compact(compact_to);
        if self.snapshots.unreadable.get(&group) != Some(&before) {
            self.snapshots.fallback.insert(group, before);
        }
        let fallback = self.snapshots.fallback.get(&group).copied().unwrap_or(position.index);
        self.persistence.mark_snapshot(group, &position, fallback);
        env.collector.metrics.snapshots_written += 1;
    }

    /// Returns the index up to which a group's in-memory log may be compacted, given a snapshot at
    /// `covered` and the needs of its followers.
    pub fn compaction_index(&self, env: &Env, member: &Group, covered: LogIndex) -> LogIndex {
        // The followers of a replica set can be served from the WAL.
        let ignores_followers = member.id() != GroupId::RING
            || basalt_runtime::buggify!("snapshots: compaction ignores followers");
        let needs = match ignores_followers {
            true => Vec::new(),
            false => self.snapshots.transfers.retention_needs(member),
        };
        let limit = env.config.limits.log_before_snapshot;
        let bytes = member.node().log_bytes() as u64;
        snapshot_progress::compaction_index(
            &needs,
            member.node().first_index(),
            covered,
            bytes,
            limit,
        )
    }

    /// Returns the indexes of the snapshots that recovery or a transfer still needs, or `None` if
    /// no files may be removed because the instance has stopped.
    fn snapshots_needed(
        &self,
        env: &Env,
        replicas: &Replicas,
        group: GroupId,
    ) -> Option<Vec<LogIndex>> {
        let member = replicas.group(group).filter(|_| env.phase != Phase::Stopped)?;
        let fallback = self.snapshots.fallback.get(&group).copied();
        let offered = member.node().snapshot_receivers().map(|(_, offered, _)| offered);
        Some(fallback.into_iter().chain(offered).chain([member.node().snapshot().index]).collect())
    }
}

impl State {
    /// Captures the state of `group` at its applied index. Returns the file metadata, the Raft
    /// metadata and, for a replica set, the row scan. Returns `None` if the group cannot be
    /// snapshotted now.
    fn begin_snapshot(
        &mut self,
        group: GroupId,
    ) -> Option<(SnapshotMeta, raft::SnapshotMeta, Option<SnapshotScan>)> {
        let member = self.replicas.group(group)?;
        let membership = member.membership().clone();
        if group == GroupId::RING {
            let ring = self.replicas.ring.as_ref()?;
            let (index, term) = (ring.applied, member.node().entry_term(ring.applied)?);
            let state = ring.state.encode_snapshot();
            let meta = SnapshotMeta { group, index, term, ts: Timestamp(0), state };
            return Some((meta, raft::SnapshotMeta { index, term, membership }, None));
        }
        let shard = self.replicas.shard.as_mut().filter(|shard| shard.can_snapshot())?;
        let (index, term) = (shard.applied, shard.applied_term);
        let position =
            ShardSnapshotState { feed: shard.feed.clone(), ..shard.state_without_feed() };
        self.cold.on_snapshot_begun();
        let state = encode_position(&position, &shard.store, index);
        let meta = SnapshotMeta { group, index, term, ts: shard.applied_at, state };
        let scan = shard.begin_snapshot(&meta);
        Some((meta, raft::SnapshotMeta { index, term, membership }, Some(scan)))
    }
}
