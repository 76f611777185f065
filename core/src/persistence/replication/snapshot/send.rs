//! The leader side of a snapshot transfer: serving chunks to a follower that pulls them.

use basalt_base::{GroupId, LogIndex};
use basalt_runtime::{Lane, PeerAddr};
use basalt_storage::DiskHandle;
use basalt_storage::snapshot::{ChunkPosition, SnapshotError, SnapshotReader};
use bytes::Bytes;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::{Body, SnapshotChunk, SnapshotPull};
use crate::persistence::replication::state::ReplicationState;
use crate::persistence::replication::state::snapshot::{OpenReader, ReaderKey};
use crate::services::wait;

/// The size of one read from a snapshot file, in bytes, which is about two chunks. It is small
/// because WAL writes wait for the disk meanwhile.
const READ_BYTES: usize = 512 << 10;

/// Serves a follower's pull: records its progress and sends the requested chunks.
pub async fn send_chunks(instance: InstanceHandle, to: PeerAddr, pull: SnapshotPull) {
    let key = (pull.group, pull.index, to.clone());
    let (disk, open, position, receiver) = {
        let state = &mut *instance.borrow_mut();
        let receiver = state.rpc.instance_at(&state.replicas, &to);
        if let Some(id) = receiver {
            let now = state.env.now.mono;
            state
                .replication
                .snapshots
                .transfers
                .record_pull(pull.group, id, pull.index, pull.chunk, now);
        }
        if pull.count == 0 {
            return;
        }
        let snapshots = &mut state.replication.snapshots;
        if !snapshots.active_pulls.insert(key.clone()) {
            basalt_runtime::sometimes!("snapshots: pull repeated while being served");
            return;
        }
        let (open, position) =
            (snapshots.readers.remove(&key), snapshots.saved_positions.remove(&key));
        (state.env.disk.clone(), open, position, receiver)
    };
    // Collect the readers to close, because an open file keeps its disk space even after deletion.
    let mut to_close = Vec::new();
    let (chunk, read) = match seek(&disk, &pull, open, position, &mut to_close).await {
        Ok(Some(reader)) => send_all_but_last(&instance, &key, &pull, reader, &mut to_close).await,
        ended => (pull.chunk, ended.map(|_| None)),
    };
    {
        let state = &mut *instance.borrow_mut();
        let now = state.env.now.mono;
        let data = match read {
            Ok(Some((reader, position, data))) => {
                let open = OpenReader { reader, position, last_used: now };
                to_close.extend(state.replication.snapshots.cache_reader(key.clone(), open));
                Some(data)
            }
            Ok(None) => None,
            Err(damage) => {
                tracing::warn!(group = %pull.group, index = %pull.index, %damage, "could not read snapshot chunk");
                state.replication.mark_snapshot_unreadable(
                    &mut state.env,
                    &state.replicas,
                    pull.group,
                    pull.index,
                );
                if let Some(id) = receiver {
                    state
                        .replication
                        .snapshots
                        .transfers
                        .record_send_failure(pull.group, id, pull.index, now);
                }
                Some(Bytes::new())
            }
        };
        // Clear the flag before sending the last chunk, because that chunk triggers the next pull.
        state.replication.snapshots.active_pulls.remove(&key);
        state.send_chunk(&to, &pull, chunk, data);
    }
    for reader in to_close {
        close(reader).await;
    }
}

/// The result of reading a chunk: the reader positioned after it, the position at which the pull
/// began, and the data. `None` at the end of the file.
type ChunkRead = Result<Option<(SnapshotReader, ChunkPosition, Bytes)>, SnapshotError>;

/// Sends a follower the snapshot chunks that `pull` requests, one per turn, leaving the last for
/// the caller to send. Returns the number and read result of that last chunk, or of the first chunk
/// that could not be read.
async fn send_all_but_last(
    instance: &InstanceHandle,
    key: &ReaderKey,
    pull: &SnapshotPull,
    mut reader: SnapshotReader,
    to_close: &mut Vec<SnapshotReader>,
) -> (u32, ChunkRead) {
    let (position, (_, _, to)) = (reader.position().clone(), key);
    let count = pull.count.clamp(1, SnapshotPull::COUNT_MAX);
    let last = pull.chunk.saturating_add(u32::from(count - 1));
    let mut chunk = pull.chunk;
    loop {
        match reader.next_chunk().await {
            Ok(Some(data)) if chunk == last => return (chunk, Ok(Some((reader, position, data)))),
            Ok(Some(data)) => instance.borrow_mut().send_chunk(to, pull, chunk, Some(data)),
            ended => {
                instance.borrow_mut().replication.snapshots.save_position(key.clone(), position);
                to_close.push(reader);
                return (chunk, ended.map(|_| None));
            }
        }
        chunk += 1;
        wait::next_turn(instance).await;
    }
}

/// Returns a reader positioned at the first chunk that `pull` requests, or `None` if that chunk is
/// past the end of the file. Reuses the cached reader `open` if it is at that chunk. Otherwise
/// reopens the file, resuming if possible from the rewind point of `open` or from the saved
/// `position`. The caller must close the readers added to `to_close`.
async fn seek(
    disk: &DiskHandle,
    pull: &SnapshotPull,
    open: Option<OpenReader>,
    position: Option<ChunkPosition>,
    to_close: &mut Vec<SnapshotReader>,
) -> Result<Option<SnapshotReader>, SnapshotError> {
    let wanted = u64::from(pull.chunk);
    let position = match open {
        Some(open) if open.reader.position().chunk == wanted => return Ok(Some(open.reader)),
        Some(open) => {
            basalt_runtime::sometimes!("snapshots: a chunk sent again");
            to_close.push(open.reader);
            Some(open.position)
        }
        None => position,
    };
    let position = position.filter(|position| position.chunk <= wanted).unwrap_or_default();
    let mut reader =
        SnapshotReader::open_at(disk.clone(), pull.group, pull.index, READ_BYTES, position).await?;
    if wanted >= reader.chunks() {
        // The follower already has all earlier chunks, so there is no need to read them.
        to_close.push(reader);
        return Ok(None);
    }
    while reader.position().chunk < wanted {
        if let ended @ (Ok(None) | Err(_)) = reader.next_chunk().await {
            to_close.push(reader);
            return ended.map(|_| None);
        }
    }
    Ok(Some(reader))
}

/// Closes a snapshot reader. Errors are ignored, because the only consequence is a leaked file
/// descriptor.
pub async fn close(reader: SnapshotReader) {
    let _ = reader.close().await;
}

impl ReplicationState {
    /// Records that a snapshot file could not be read. If it is the group's newest snapshot, a
    /// replacement will be created.
    pub fn mark_snapshot_unreadable(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        group: GroupId,
        index: LogIndex,
    ) {
        if replicas.group(group).is_some_and(|member| member.node().snapshot().index == index) {
            basalt_runtime::sometimes!("snapshots: newest snapshot is unreadable");
            env.collector.metrics.snapshots_unreadable += 1;
            self.snapshots.unreadable.insert(group, index);
        }
    }
}

impl State {
    /// Sends the chunk numbered `chunk`, or the end-of-file marker if `data` is `None`.
    fn send_chunk(&mut self, to: &PeerAddr, pull: &SnapshotPull, chunk: u32, data: Option<Bytes>) {
        let (group, index) = (pull.group, pull.index);
        let (last, data) = (data.is_none(), data.unwrap_or_default());
        let body = Body::SnapshotChunk(SnapshotChunk { group, index, chunk, last, data });
        self.send(to.clone(), Lane::Bulk, body);
    }
}
