//! The follower side of a snapshot transfer: fetching the snapshot that a leader offers, and
//! installing it.
//!
//! ```text
//!   pull the file and sync it ─► install ─► free the old rows ─► load the file ─► acknowledge
//! ```
//! The follower thus never holds two copies of its rows. From the installation until the rows are
//! loaded, it withholds its Raft responses, so that the leader cannot choose it as a successor.
//!
//! Raft ignores messages from earlier terms, so a fetch is abandoned as soon as a later term is
//! known.

use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_cluster::RingState;
use basalt_consensus::raft::{self, Message, Ready};
use basalt_runtime::{Completion, DiskError, DiskErrorKind, Lane, PeerAddr, StopReason};
use basalt_shard::ShardReplica;
use basalt_storage::snapshot::chunk::{decode_state_part, is_state_part};
use basalt_storage::snapshot::{SnapshotError, SnapshotMeta, SnapshotWriter};
use bytes::Bytes;

use super::cold_transfer::FileSource;
use super::file::{begin_load, load_fetched};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::state::RpcState;
use crate::foundations::message::{Body, SnapshotChunk, SnapshotPull};
use crate::persistence::replication::state::ReplicationState;
use crate::persistence::replication::state::snapshot::{
    SnapshotFetch, StagedSnapshot, UnloadedStore,
};
use crate::persistence::replication::{copy_rate, memory_limits};
use crate::services::wait;

/// The timeout after which a follower requests a chunk again. It is also the maximum interval
/// between pulls.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of times that a follower requests one chunk.
const CHUNK_ATTEMPTS_MAX: usize = 3;
/// The interval at which a follower checks whether it can start loading a snapshot.
const INSTALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Handles a leader's snapshot offer: fetches the snapshot in a task, and only then passes the
/// offer `message` to Raft.
pub fn on_snapshot_offer(
    shared: &InstanceHandle,
    state: &mut State,
    group: GroupId,
    offer: raft::SnapshotMeta,
    message: Message,
) {
    let now = state.env.now.mono;
    let term = message.term();
    if let Some(fetch) = state.replication.snapshots.fetching.get_mut(&group) {
        if term > fetch.term {
            basalt_runtime::sometimes!("snapshots: fetch superseded by a later leader's offer");
            fetch.next_offer = Some((offer, message));
            state.replication.snapshots.waiting.remove(&group);
        }
        return;
    }
    let Some(member) = state.replicas.group_mut(group) else { return };
    if offer.index <= member.committed() || term < member.term() {
        // Let Raft respond, because the snapshot is unnecessary or the leader is stale.
        member.step(now, message);
        return;
    }
    let leader = message.from();
    let Some(address) = state.rpc.address_of(&state.replicas, leader) else { return };
    let begun = SnapshotFetch::new(term, offer.index, address.clone(), now);
    state.replication.snapshots.fetching.insert(group, begun);
    let instance = shared.clone();
    state.env.spawner.spawn(async move {
        match fetch(&instance, group, offer.index, &address).await {
            // The size of the leader's rows may have become known during the transfer.
            Ok(_) if memory_limits::refuses_snapshot(&instance.borrow(), group, leader) => {
                instance.borrow_mut().replication.snapshots.needs_cleanup.insert(group);
            }
            Ok(staged) => {
                {
                    let State { replication, env, replicas, .. } = &mut *instance.borrow_mut();
                    replication.pass_offer_to_raft(
                        env,
                        replicas,
                        group,
                        offer.index,
                        staged,
                        message,
                    );
                }
                if group != GroupId::RING {
                    load_installed(&instance, group).await;
                }
            }
            Err(newer @ SnapshotError::NewerVersion(_)) => {
                instance.borrow_mut().env.stop(StopReason::IncompatibleRelease(newer.to_string()));
            }
            Err(damage) => tracing::warn!(%group, %damage, "could not fetch snapshot"),
        }
        let state = &mut *instance.borrow_mut();
        let fetch = state.replication.snapshots.fetching.remove(&group);
        if let Some((offer, message)) = fetch.and_then(|fetch| fetch.next_offer) {
            on_snapshot_offer(&instance, state, group, offer, message);
        }
    });
}

/// Fetches the snapshot of `group` at `index` from the leader at `from`, and makes it durable. The
/// fetch must be registered in `SnapshotState::fetching`.
pub async fn fetch(
    instance: &InstanceHandle,
    group: GroupId,
    index: LogIndex,
    from: &PeerAddr,
) -> Result<StagedSnapshot, SnapshotError> {
    let disk = instance.borrow().env.disk.clone();
    while instance.borrow().replication.snapshots.creating.contains_key(&group) {
        basalt_runtime::sometimes!("snapshots: fetch waits for a local snapshot");
        wait::pause(instance).await;
    }
    let first = match pull(instance, group, index, 0, from).await? {
        Some(first) => first,
        None => return Err(SnapshotError::Corrupt("snapshot has no chunks".into())),
    };
    let meta = SnapshotMeta::from_chunk(&first)?;
    if meta.group != group || meta.index != index {
        return Err(SnapshotError::Corrupt("snapshot does not match the offer".into()));
    }
    let mut writer = SnapshotWriter::create(disk, &meta).await?;
    let staged = match fetch_rest(instance, &mut writer, &meta, &first, from).await {
        Ok(staged) => staged,
        Err(damage) => return writer.abandon().await.and(Err(damage)),
    };
    writer.finish().await?;
    if let StagedSnapshot::Shard(fetched) = &staged {
        let files = fetched.0.store.cold_files().cloned().collect();
        instance.borrow_mut().replication.snapshots.retain_cold_files(index, files);
    }
    Ok(staged)
}

async fn fetch_rest(
    instance: &InstanceHandle,
    writer: &mut SnapshotWriter,
    meta: &SnapshotMeta,
    first: &Bytes,
    from: &PeerAddr,
) -> Result<StagedSnapshot, SnapshotError> {
    let (group, index) = (meta.group, meta.index);
    if group == GroupId::RING {
        let (mut encoded, mut number) = (meta.state.to_vec(), 1);
        while let Some(chunk) = pull(instance, group, index, number, from).await? {
            encoded.extend_from_slice(&decode_state_part(&chunk)?);
            writer.append(chunk).await?;
            number += 1;
        }
        return Ok(StagedSnapshot::Ring(Box::new(RingState::decode_snapshot(encoded.into())?)));
    }
    let (mut chunk, mut parts) = (1, Vec::new());
    while let Some(bytes) = pull(instance, group, index, chunk, from).await? {
        copy_rate::pace(instance, bytes.len()).await;
        if is_state_part(&bytes) {
            parts.push(bytes.clone());
        }
        writer.append(bytes).await?;
        chunk += 1;
    }
    let (load, store, position) = begin_load(first, &parts, &instance.borrow())?;
    let leader = {
        let state = &*instance.borrow();
        state.rpc.instance_at(&state.replicas, from)
    };
    if let Some(leader) = leader {
        let keep_alive = || keep_fetch_alive(instance, group);
        memory_limits::await_leader_memory(instance, leader, writer.bytes(), keep_alive).await;
    }
    let files: Vec<_> = store.cold_files().cloned().collect();
    if !files.is_empty() {
        let leader =
            leader.ok_or_else(|| SnapshotError::Corrupt("its sender is unknown".into()))?;
        let keep_alive = &|| {
            keep_fetch_alive(instance, group);
            check_fetch_current(instance, group)
        };
        FileSource { instance, leader, group, keep_alive }.fetch(index, files).await?;
    }
    Ok(StagedSnapshot::Shard(Box::new((UnloadedStore { store, load }, position))))
}

/// Loads the rows of the snapshot that the replica set `group` installs, if any, once the old rows
/// are freed. Stops the instance if the file cannot be read, because it has no other state left.
pub async fn load_installed(instance: &InstanceHandle, group: GroupId) {
    while instance.borrow().replication.snapshots.staged.contains_key(&group) {
        wait::pause_for(instance, INSTALL_POLL_INTERVAL).await;
    }
    let Some(unloaded) = instance.borrow_mut().replication.snapshots.installed.take() else {
        return;
    };
    let keep_alive = || keep_fetch_alive(instance, group);
    let is_freeing = |shard: &ShardReplica| shard.store.pending_free() > 0;
    while instance.borrow().replicas.shard.as_ref().is_some_and(is_freeing) {
        keep_alive();
        wait::pause_for(instance, INSTALL_POLL_INTERVAL).await;
    }
    let loaded = load_fetched(instance, unloaded, &keep_alive).await;
    let state = &mut *instance.borrow_mut();
    match (loaded, &mut state.replicas.shard) {
        (Ok(store), Some(shard)) => shard.finish_loading(store),
        (Ok(_), None) => {}
        (Err(SnapshotError::TooLarge), _) => state.env.stop(StopReason::OutOfMemory),
        (Err(error), _) => {
            let message = format!("could not load the snapshot from the leader: {error}");
            state.env.stop(StopReason::DiskFailed(DiskError { kind: DiskErrorKind::Io, message }));
        }
    }
}

/// Fetches the chunk numbered `chunk` of `group`'s snapshot at `index` from the leader at `from`,
/// retrying as necessary. Returns `None` at the end of the file.
async fn pull(
    instance: &InstanceHandle,
    group: GroupId,
    index: LogIndex,
    chunk: u32,
    from: &PeerAddr,
) -> Result<Option<Bytes>, SnapshotError> {
    let pull = SnapshotPull { group, index, chunk, count: SnapshotPull::COUNT_MAX };
    let (mut tries, mut is_lost) = (0, false);
    while tries < CHUNK_ATTEMPTS_MAX {
        check_fetch_current(instance, group)?;
        let buffered = {
            let State { replication, env, replicas, rpc, .. } = &mut *instance.borrow_mut();
            replication.take_or_request_chunk(env, replicas, rpc, pull, from, is_lost)
        };
        let arrived =
            if buffered.is_some() { buffered } else { wait_for_chunk(instance, pull).await };
        match arrived {
            Some(arrived) if arrived.last => return Ok(None),
            Some(arrived) if arrived.data.is_empty() => break,
            Some(arrived) => return Ok(Some(arrived.data)),
            None => {
                // While other chunks are arriving, this one may only be queued after them.
                let fetching = &instance.borrow().replication.snapshots.fetching;
                is_lost = fetching.get(&group).is_none_or(|fetch| !fetch.is_arriving);
                tries += usize::from(is_lost);
            }
        }
    }
    Err(SnapshotError::Corrupt(format!("chunk {chunk} was not received")))
}

/// Returns a completion for the first chunk of `pull`. It ends without a value after
/// [`CHUNK_TIMEOUT`].
fn wait_for_chunk(instance: &InstanceHandle, pull: SnapshotPull) -> Completion<SnapshotChunk> {
    let state = &mut *instance.borrow_mut();
    let (completion, resolver) = state.env.spawner.completion();
    state.replication.snapshots.waiting.insert(pull.group, (pull.index, pull.chunk, resolver));
    let at = state.env.now.mono + CHUNK_TIMEOUT;
    let timer = state.env.sleep_until(at);
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        timer.await;
        let waiting = &mut instance.borrow_mut().replication.snapshots.waiting;
        let same = waiting
            .get(&pull.group)
            .is_some_and(|(index, chunk, _)| *index == pull.index && *chunk == pull.chunk);
        if same {
            waiting.remove(&pull.group);
        }
    });
    completion
}

fn keep_fetch_alive(instance: &InstanceHandle, group: GroupId) {
    let State { replication, env, replicas, rpc, .. } = &mut *instance.borrow_mut();
    replication.keep_fetch_alive(env, replicas, rpc, group);
}

fn check_fetch_current(instance: &InstanceHandle, group: GroupId) -> Result<(), SnapshotError> {
    let state = instance.borrow();
    state.replication.check_fetch_current(&state.replicas, group)
}

impl ReplicationState {
    /// Returns the first chunk that `pull` requests if it has already arrived. Otherwise returns
    /// `None` and sends `pull` to the leader at `from`. A chunk that was requested earlier is
    /// requested again only if `is_lost` reports that the wait for it timed out.
    fn take_or_request_chunk(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        rpc: &mut RpcState,
        pull: SnapshotPull,
        from: &PeerAddr,
        is_lost: bool,
    ) -> Option<SnapshotChunk> {
        let now = env.now.mono;
        let fetch = self.snapshots.fetching.get_mut(&pull.group)?;
        let is_due = is_lost || !fetch.requested.contains(&pull.chunk);
        // Drop duplicates of chunks that were already consumed.
        fetch.buffered.retain(|chunk, _| *chunk >= pull.chunk);
        fetch.requested.start = pull.chunk;
        fetch.is_arriving = false;
        let buffered = fetch.buffered.remove(&pull.chunk);
        let count = if buffered.is_none() && is_due {
            fetch.requested.end = pull.chunk.saturating_add(pull.count.into());
            pull.count
        } else if now.since(fetch.last_pull_at) >= CHUNK_TIMEOUT {
            // Send a keepalive, because the leader treats a follower that stops pulling as stalled.
            0
        } else {
            return buffered;
        };
        fetch.last_pull_at = now;
        let body = Body::SnapshotPull(SnapshotPull { count, ..pull });
        if basalt_runtime::buggify!("snapshots: duplicate pull") {
            rpc.send(env, replicas, from.clone(), Lane::Bulk, body.clone());
        }
        rpc.send(env, replicas, from.clone(), Lane::Bulk, body);
        buffered
    }

    /// Periodically tells the leader that a fetch which needs no more chunks is still progressing.
    /// Each request has a higher chunk number, because a repeated one would not count.
    fn keep_fetch_alive(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        rpc: &mut RpcState,
        group: GroupId,
    ) {
        let now = env.now.mono;
        let fetch = self.snapshots.fetching.get_mut(&group);
        if let Some(fetch) = fetch.filter(|fetch| now.since(fetch.last_pull_at) >= CHUNK_TIMEOUT) {
            let (chunk, to) = (fetch.requested.start.saturating_add(1), fetch.from.clone());
            (fetch.last_pull_at, fetch.requested) = (now, chunk..chunk);
            let pull = SnapshotPull { group, index: fetch.index, chunk, count: 0 };
            rpc.send(env, replicas, to, Lane::Bulk, Body::SnapshotPull(pull));
        }
    }

    /// Steps Raft with the `offer` of the snapshot at `index`, which has been fetched.
    fn pass_offer_to_raft(
        &mut self,
        env: &Env,
        replicas: &mut Replicas,
        group: GroupId,
        index: LogIndex,
        staged: StagedSnapshot,
        offer: Message,
    ) {
        // A concurrent cleanup would not know of the fetched file, and could remove it.
        assert!(!self.snapshots.creating.contains_key(&group), "a fetch overlaps a cleanup");
        self.snapshots.staged.insert(group, (index, staged));
        let now = env.now.mono;
        if let Some(member) = replicas.group_mut(group) {
            member.step(now, offer);
        }
    }

    /// Fails if the leader that offered the snapshot being fetched is known to have been replaced.
    fn check_fetch_current(
        &self,
        replicas: &Replicas,
        group: GroupId,
    ) -> Result<(), SnapshotError> {
        let (fetch, member) = (self.snapshots.fetching.get(&group), replicas.group(group));
        let is_current = fetch.zip(member).is_some_and(|(fetch, member)| {
            fetch.next_offer.is_none() && member.term() <= fetch.term
        });
        if is_current {
            return Ok(());
        }
        Err(SnapshotError::Corrupt("the sending leader was replaced".into()))
    }

    /// Discards fetched snapshots that Raft did not install. Raft installs a snapshot in the round
    /// in which it receives the offer, or never, if a later leader has made it unnecessary.
    pub fn drop_staged(&mut self) {
        for (group, _) in std::mem::take(&mut self.snapshots.staged) {
            self.snapshots.needs_cleanup.insert(group);
        }
    }
}

impl State {
    /// Installs the fetched state if `ready` contains a snapshot. Stops the instance if no matching
    /// state is staged.
    pub fn install_snapshot(&mut self, group: GroupId, ready: &Ready) {
        let Some(meta) = &ready.snapshot else { return };
        // The log now starts at this snapshot, so there is no fallback.
        self.replication.snapshots.fallback.remove(&group);
        self.replication.snapshots.failures.remove(&group);
        self.replication.snapshots.needs_cleanup.insert(group);
        match self.replication.snapshots.staged.remove(&group) {
            Some((index, StagedSnapshot::Ring(state))) if index == meta.index => {
                if let Some(ring) = &mut self.replicas.ring {
                    ring.restore(*state, index);
                }
            }
            Some((index, StagedSnapshot::Shard(fetched))) if index == meta.index => {
                if let Some(shard) = &mut self.replicas.shard {
                    let (unloaded, position) = *fetched;
                    shard.restore(index, meta.term, position);
                    let waiting = self.replication.snapshots.installed.replace(unloaded);
                    assert!(waiting.is_none(), "snapshot {index} replaces one that is not loaded");
                    self.transactions.close_all();
                }
            }
            _ => self.env.stop(StopReason::Unusable(format!(
                "group {group} installed a snapshot at {} that was never loaded",
                meta.index
            ))),
        }
    }
}
