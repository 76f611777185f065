//! The follower side of a snapshot transfer: fetching the snapshot that a leader offers, and
//! installing it.
//!
//! Raft ignores messages from earlier terms, so a fetch is abandoned as soon as a later term is
//! known.

use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_cluster::RingState;
use basalt_consensus::raft::{self, Message, Ready};
use basalt_runtime::{Completion, Lane, PeerAddr, StopReason};
use basalt_storage::Store;
use basalt_storage::snapshot::{SnapshotDamage, SnapshotLoad, SnapshotMeta, SnapshotWriter};
use bytes::Bytes;

use super::file::{begin_load, fill_some};
use super::state::{Fetch, Staged};
use crate::rpc::message::{Body, SnapshotChunk, SnapshotPull};
use crate::state::{Shared, State};
use crate::wait;

/// The timeout after which a follower requests a chunk again. It is also the maximum interval
/// between pulls.
const CHUNK_PATIENCE: Duration = Duration::from_secs(1);
/// The maximum number of times that a follower requests one chunk.
const CHUNK_TRIES: usize = 3;

/// Handles a leader's snapshot offer: fetches the snapshot in a task, and only then passes the
/// offer `message` to Raft.
pub fn offered(
    shared: &Shared,
    state: &mut State,
    group: GroupId,
    offer: raft::SnapshotMeta,
    message: Message,
) {
    let now = state.now.mono;
    let term = message.term();
    if let Some(fetch) = state.snapshots.fetching.get_mut(&group) {
        if term > fetch.term {
            basalt_runtime::sometimes!("snapshots: fetch superseded by a later leader's offer");
            fetch.next = Some((offer, message));
            state.snapshots.waiting.remove(&group);
        }
        return;
    }
    let Some(member) = state.group_mut(group) else { return };
    if offer.index <= member.committed() || term < member.term() {
        // Let Raft respond, because the snapshot is unnecessary or the leader is stale.
        member.message(now, message);
        return;
    }
    let leader = message.from();
    let Some(address) = state.address_of(leader) else { return };
    let begun = Fetch::new(term, offer.index, address.clone(), now);
    state.snapshots.fetching.insert(group, begun);
    let me = shared.clone();
    state.spawner.spawn(async move {
        match fetch(&me, group, offer.index, &address).await {
            Ok(staged) => {
                let state = &mut *me.borrow_mut();
                state.snapshots.staged.insert(group, (offer.index, staged));
                let now = state.now.mono;
                if let Some(member) = state.group_mut(group) {
                    member.message(now, message);
                }
            }
            Err(damage) => tracing::warn!(%group, %damage, "could not fetch snapshot"),
        }
        let state = &mut *me.borrow_mut();
        let fetch = state.snapshots.fetching.remove(&group);
        if let Some((offer, message)) = fetch.and_then(|fetch| fetch.next) {
            offered(&me, state, group, offer, message);
        }
    });
}

async fn fetch(
    me: &Shared,
    group: GroupId,
    index: LogIndex,
    from: &PeerAddr,
) -> Result<Staged, SnapshotDamage> {
    let disk = me.borrow().disk.clone();
    while me.borrow().snapshots.taking.contains_key(&group) {
        basalt_runtime::sometimes!("snapshots: fetch waits for a local snapshot");
        wait::pause(me).await;
    }
    let first = match pull(me, group, index, 0, from).await? {
        Some(first) => first,
        None => return Err(SnapshotDamage::Corrupt("snapshot has no chunks".into())),
    };
    let meta = SnapshotMeta::from_chunk(&first)?;
    if meta.group != group || meta.index != index {
        return Err(SnapshotDamage::Corrupt("snapshot does not match the offer".into()));
    }
    let mut writer = SnapshotWriter::create(disk, &meta).await?;
    let staged = match fetch_rest(me, &mut writer, &meta, &first, from).await {
        Ok(staged) => staged,
        Err(damage) => return writer.abandon().await.and(Err(damage)),
    };
    match writer.finish().await {
        Ok(()) => Ok(staged),
        Err(damage) => {
            me.borrow_mut().free_staged(staged);
            Err(damage)
        }
    }
}

async fn fetch_rest(
    me: &Shared,
    writer: &mut SnapshotWriter,
    meta: &SnapshotMeta,
    first: &Bytes,
    from: &PeerAddr,
) -> Result<Staged, SnapshotDamage> {
    let (group, index) = (meta.group, meta.index);
    if group == GroupId::RING {
        while let Some(chunk) = pull(me, group, index, 1, from).await? {
            writer.append(chunk).await?;
        }
        return Ok(Staged::Ring(Box::new(RingState::decode_snapshot(meta.state.clone())?)));
    }
    let (mut load, mut store, position) = begin_load(first, &me.borrow().work)?;
    let fetched = match fetch_rows(me, writer, meta, (&mut load, &mut store), from).await {
        Ok(end) => fill_indexes(me, &mut load, &mut store, end, from).await,
        Err(damage) => Err(damage),
    };
    if fetched.is_ok() {
        load.finish(&mut store);
    }
    let staged = Staged::Shard(Box::new((store, position)));
    match fetched {
        Ok(()) => Ok(staged),
        Err(damage) => {
            me.borrow_mut().free_staged(staged);
            Err(damage)
        }
    }
}

/// Fetches, loads and writes all row chunks. Returns a keepalive pull for the position of the end
/// of the file.
async fn fetch_rows(
    me: &Shared,
    writer: &mut SnapshotWriter,
    meta: &SnapshotMeta,
    (load, store): (&mut SnapshotLoad, &mut Store),
    from: &PeerAddr,
) -> Result<SnapshotPull, SnapshotDamage> {
    let (group, index) = (meta.group, meta.index);
    let mut chunk = 1;
    while let Some(bytes) = pull(me, group, index, chunk, from).await? {
        load.chunk(store, &bytes)?;
        writer.append(bytes).await?;
        chunk += 1;
    }
    Ok(SnapshotPull { group, index, chunk, count: 0 })
}

/// Builds the indexes of the loaded rows. This can take long, so it sends keepalive pulls with
/// increasing chunk numbers, without which the leader would consider the transfer stalled.
async fn fill_indexes(
    me: &Shared,
    load: &mut SnapshotLoad,
    store: &mut Store,
    mut end: SnapshotPull,
    from: &PeerAddr,
) -> Result<(), SnapshotDamage> {
    let mut asked = me.borrow().now.mono;
    while !fill_some(me, load, store) {
        {
            let state = &mut *me.borrow_mut();
            state.check_wanted(end.group)?;
            let now = state.now.mono;
            if now.since(asked) >= CHUNK_PATIENCE {
                asked = now;
                end.chunk = end.chunk.saturating_add(1);
                state.send(from.clone(), Lane::Bulk, Body::SnapshotPull(end));
            }
        }
        wait::next_turn(me).await;
    }
    Ok(())
}

/// Returns the chunk numbered `chunk`, requesting it and retrying as necessary, or `None` at the
/// end of the file.
async fn pull(
    me: &Shared,
    group: GroupId,
    index: LogIndex,
    chunk: u32,
    from: &PeerAddr,
) -> Result<Option<Bytes>, SnapshotDamage> {
    let pull = SnapshotPull { group, index, chunk, count: SnapshotPull::COUNT_MAX };
    let (mut tries, mut is_lost) = (0, false);
    while tries < CHUNK_TRIES {
        me.borrow().check_wanted(group)?;
        let early = me.borrow_mut().take_or_ask(pull, from, is_lost);
        let arrived = if early.is_some() { early } else { wait_for_chunk(me, pull).await };
        match arrived {
            Some(arrived) if arrived.last => return Ok(None),
            Some(arrived) if arrived.data.is_empty() => break,
            Some(arrived) => return Ok(Some(arrived.data)),
            None => {
                // While other chunks are arriving, this one may only be queued after them.
                let fetching = &me.borrow().snapshots.fetching;
                is_lost = fetching.get(&group).is_none_or(|fetch| !fetch.is_arriving);
                tries += usize::from(is_lost);
            }
        }
    }
    Err(SnapshotDamage::Corrupt(format!("chunk {chunk} was not received")))
}

/// Returns a completion for the first chunk of `pull`. It ends without a value after
/// [`CHUNK_TIMEOUT`].
fn wait_for_chunk(me: &Shared, pull: SnapshotPull) -> Completion<SnapshotChunk> {
    let state = &mut *me.borrow_mut();
    let (completion, resolver) = state.spawner.completion();
    state.snapshots.waiting.insert(pull.group, (pull.index, pull.chunk, resolver));
    let at = state.now.mono + CHUNK_PATIENCE;
    let late = state.sleep_until(at);
    let me = me.clone();
    state.spawner.spawn(async move {
        late.await;
        let waiting = &mut me.borrow_mut().snapshots.waiting;
        let same = waiting
            .get(&pull.group)
            .is_some_and(|(index, chunk, _)| *index == pull.index && *chunk == pull.chunk);
        if same {
            waiting.remove(&pull.group);
        }
    });
    completion
}

impl State {
    /// Returns the first chunk of `pull` if it is buffered. Otherwise sends the pull, unless the
    /// chunk has already been requested and `is_lost` is not set.
    fn take_or_ask(
        &mut self,
        pull: SnapshotPull,
        from: &PeerAddr,
        is_lost: bool,
    ) -> Option<SnapshotChunk> {
        let now = self.now.mono;
        let fetch = self.snapshots.fetching.get_mut(&pull.group)?;
        let is_due = is_lost || !fetch.asked.contains(&pull.chunk);
        // Drop duplicates of chunks that were already consumed.
        fetch.early.retain(|chunk, _| *chunk >= pull.chunk);
        fetch.asked.start = pull.chunk;
        fetch.is_arriving = false;
        let early = fetch.early.remove(&pull.chunk);
        let count = if early.is_none() && is_due {
            fetch.asked.end = pull.chunk.saturating_add(pull.count.into());
            pull.count
        } else if now.since(fetch.asked_at) >= CHUNK_PATIENCE {
            // Send a keepalive, because the leader treats a follower that stops pulling as stalled.
            0
        } else {
            return early;
        };
        fetch.asked_at = now;
        let body = Body::SnapshotPull(SnapshotPull { count, ..pull });
        if basalt_runtime::buggify!("snapshots: duplicate pull") {
            self.send(from.clone(), Lane::Bulk, body.clone());
        }
        self.send(from.clone(), Lane::Bulk, body);
        early
    }

    /// Fails if the leader that offered the snapshot being fetched is known to have been replaced.
    fn check_wanted(&self, group: GroupId) -> Result<(), SnapshotDamage> {
        let (fetch, member) = (self.snapshots.fetching.get(&group), self.group(group));
        let is_wanted = fetch
            .zip(member)
            .is_some_and(|(fetch, member)| fetch.next.is_none() && member.term() <= fetch.term);
        if is_wanted {
            return Ok(());
        }
        Err(SnapshotDamage::Corrupt("the sending leader was replaced".into()))
    }

    /// Discards fetched snapshots that Raft did not install. Raft installs a snapshot in the round
    /// in which it receives the offer, or never, if a later leader has made it unnecessary.
    pub fn drop_staged(&mut self) {
        for (group, (_, staged)) in std::mem::take(&mut self.snapshots.staged) {
            self.snapshots.unswept.insert(group);
            self.free_staged(staged);
        }
    }

    /// Frees a fetched snapshot's rows incrementally.
    fn free_staged(&mut self, staged: Staged) {
        if let (Staged::Shard(fetched), Some(shard)) = (staged, &mut self.shard) {
            let (store, _) = *fetched;
            shard.store.free(store);
        }
    }

    /// Installs the fetched state if `ready` contains a snapshot. Stops the instance if no matching
    /// state is staged.
    pub fn take_over_snapshot(&mut self, group: GroupId, ready: &Ready) {
        let Some(meta) = &ready.snapshot else { return };
        // The log now starts at this snapshot, so there is no fallback.
        self.snapshots.older.remove(&group);
        self.snapshots.failures.remove(&group);
        self.snapshots.unswept.insert(group);
        match self.snapshots.staged.remove(&group) {
            Some((index, Staged::Ring(state))) if index == meta.index => {
                if let Some(ring) = &mut self.ring {
                    ring.restore(*state, index);
                }
            }
            Some((index, Staged::Shard(fetched))) if index == meta.index => {
                if let Some(shard) = &mut self.shard {
                    let (store, position) = *fetched;
                    shard.restore(store, index, meta.term, position);
                }
            }
            _ => self.stop(StopReason::Unusable(format!(
                "group {group} installed a snapshot at {} that was never loaded",
                meta.index
            ))),
        }
    }
}
