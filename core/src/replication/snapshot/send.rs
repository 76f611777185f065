//! Sends the chunks of a snapshot to a follower that pulls them.

use basalt_base::{GroupId, LogIndex};
use basalt_runtime::{Lane, PeerAddr};
use basalt_storage::DiskHandle;
use basalt_storage::snapshot::{ChunkPosition, SnapshotDamage, SnapshotReader};
use bytes::Bytes;

use super::state::{OpenReader, ReaderKey};
use crate::rpc::message::{Body, SnapshotChunk, SnapshotPull};
use crate::state::{Shared, State};
use crate::wait;

/// Bytes of a file that are read at once: two chunks. While they are, the log waits for the disk.
const PIECE_BYTES: usize = 512 << 10;

/// Answers a follower that pulls.
pub async fn send_chunks(me: Shared, to: PeerAddr, pull: SnapshotPull) {
    let key = (pull.group, pull.index, to.clone());
    let (disk, open, place, receiver) = {
        let state = &mut *me.borrow_mut();
        let receiver = state.instance_at(&to);
        if let Some(id) = receiver {
            let now = state.now.mono;
            state.snapshots.receivers.asks(pull.group, id, pull.index, pull.chunk, now);
        }
        if pull.count == 0 {
            return;
        }
        let snapshots = &mut state.snapshots;
        if !snapshots.answering.insert(key.clone()) {
            basalt_runtime::sometimes!("snapshots: a chunk asked for again while it is read");
            return;
        }
        let (open, place) = (snapshots.readers.remove(&key), snapshots.places.remove(&key));
        (state.disk.clone(), open, place, receiver)
    };
    // Files nobody reads from any more: an open one keeps its place on the disk.
    let mut done = Vec::new();
    let (chunk, read) = match seek(&disk, &pull, (open, place), &mut done).await {
        Ok(Some(reader)) => send_all_but_last(&me, &key, &pull, reader, &mut done).await,
        ended => (pull.chunk, ended.map(|_| None)),
    };
    {
        let state = &mut *me.borrow_mut();
        let now = state.now.mono;
        let data = match read {
            Ok(Some((reader, place, data))) => {
                let open = OpenReader { reader, place, used: now };
                done.extend(state.snapshots.keep_open(key.clone(), open));
                Some(data)
            }
            Ok(None) => None,
            Err(damage) => {
                tracing::warn!(group = %pull.group, index = %pull.index, %damage, "no chunk to send");
                state.found_unreadable(pull.group, pull.index);
                if let Some(id) = receiver {
                    state.snapshots.receivers.was_sent_nothing(pull.group, id, pull.index, now);
                }
                Some(Bytes::new())
            }
        };
        // Before the last chunk leaves: it brings the next pull.
        state.snapshots.answering.remove(&key);
        state.send_chunk(&to, &pull, chunk, data);
    }
    for reader in done {
        close(reader).await;
    }
}

/// A chunk, with the reader that is behind it and the position at which its pull began; `None` behind the last.
type Read = Result<Option<(SnapshotReader, ChunkPosition, Bytes)>, SnapshotDamage>;

/// Sends the chunks of a pull, one a turn. Returns the last one instead, or the first that is not there, with its number.
async fn send_all_but_last(
    me: &Shared,
    key: &ReaderKey,
    pull: &SnapshotPull,
    mut reader: SnapshotReader,
    done: &mut Vec<SnapshotReader>,
) -> (u32, Read) {
    let (place, (_, _, to)) = (reader.place().clone(), key);
    let count = pull.count.clamp(1, SnapshotPull::COUNT_MAX);
    let last = pull.chunk.saturating_add(u32::from(count - 1));
    let mut chunk = pull.chunk;
    loop {
        match reader.next_chunk().await {
            Ok(Some(data)) if chunk == last => return (chunk, Ok(Some((reader, place, data)))),
            Ok(Some(data)) => me.borrow_mut().send_chunk(to, pull, chunk, Some(data)),
            ended => {
                me.borrow_mut().snapshots.keep_place(key.clone(), place);
                done.push(reader);
                return (chunk, ended.map(|_| None));
            }
        }
        chunk += 1;
        wait::next_turn(me).await;
    }
}

/// A reader whose next chunk is the first one asked for: the one that is open, or a new one; `None` behind the last chunk.
/// Readers that are of no use any more go to `done`.
async fn seek(
    disk: &DiskHandle,
    pull: &SnapshotPull,
    (open, place): (Option<OpenReader>, Option<ChunkPosition>),
    done: &mut Vec<SnapshotReader>,
) -> Result<Option<SnapshotReader>, SnapshotDamage> {
    let wanted = u64::from(pull.chunk);
    let place = match open {
        Some(open) if open.reader.place().chunk == wanted => return Ok(Some(open.reader)),
        Some(open) => {
            basalt_runtime::sometimes!("snapshots: a chunk sent again");
            done.push(open.reader);
            Some(open.place)
        }
        None => place,
    };
    let place = place.filter(|place| place.chunk <= wanted).unwrap_or_default();
    let snapshot = (pull.group, pull.index);
    let mut reader = SnapshotReader::open_at(disk.clone(), snapshot, PIECE_BYTES, place).await?;
    if wanted >= reader.chunks() {
        // Who asks for the end anew has had all that is before.
        done.push(reader);
        return Ok(None);
    }
    while reader.place().chunk < wanted {
        if let ended @ (Ok(None) | Err(_)) = reader.next_chunk().await {
            done.push(reader);
            return ended.map(|_| None);
        }
    }
    Ok(Some(reader))
}

/// What cannot be closed is open until the process ends; there is nobody to tell.
pub async fn close(reader: SnapshotReader) {
    let _ = reader.close().await;
}

impl State {
    /// Sends chunk number `chunk` of the snapshot that is pulled; `None` says that it is behind the last.
    fn send_chunk(&mut self, to: &PeerAddr, pull: &SnapshotPull, chunk: u32, data: Option<Bytes>) {
        let (group, index) = (pull.group, pull.index);
        let (last, data) = (data.is_none(), data.unwrap_or_default());
        let body = Body::SnapshotChunk(SnapshotChunk { group, index, chunk, last, data });
        self.send(to.clone(), Lane::Bulk, body);
    }

    /// The file of a snapshot could not be read.
    fn found_unreadable(&mut self, group: GroupId, index: LogIndex) {
        if self.group(group).is_some_and(|member| member.node().snapshot().index == index) {
            basalt_runtime::sometimes!("snapshots: the newest one cannot be read");
            self.counting.metrics.snapshots_unreadable += 1;
            self.snapshots.unreadable.insert(group, index);
        }
    }
}
