//! The state of Raft snapshots that are being created, sent, fetched or retained for recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use basalt_base::{GroupId, LogIndex, Term};
use basalt_cluster::RingState;
use basalt_consensus::raft;
use basalt_runtime::{Mono, PeerAddr, Resolver};
use basalt_shard::ShardPosition;
use basalt_storage::Store;
use basalt_storage::snapshot::{ChunkPosition, SnapshotReader};

use super::progress::Receivers;
use crate::rpc::message::SnapshotChunk;

/// The snapshot activity of this instance, by Raft group.
#[derive(Default)]
pub struct Snapshots {
    /// The groups for which a snapshot is being written or obsolete files are being removed.
    pub taking: BTreeMap<GroupId, ()>,
    /// The earliest time for the next attempt after a failed snapshot.
    pub not_before: BTreeMap<GroupId, Mono>,
    /// The number of consecutive failed snapshot attempts.
    pub failures: BTreeMap<GroupId, u32>,
    pub fetching: BTreeMap<GroupId, Fetch>,
    /// The index of the fallback snapshot, after which the WAL is retained in case the newest
    /// snapshot is corrupt.
    pub older: BTreeMap<GroupId, LogIndex>,
    /// The index of the group's current snapshot, if that or a newer one could not be read, so that
    /// a new one must be created.
    pub unreadable: BTreeMap<GroupId, LogIndex>,
    pub staged: BTreeMap<GroupId, (LogIndex, Staged)>,
    pub waiting: BTreeMap<GroupId, (LogIndex, u32, Resolver<SnapshotChunk>)>,
    /// The snapshot files that are open for pulling followers.
    pub readers: BTreeMap<ReaderKey, OpenReader>,
    /// The pulls that are being served.
    pub answering: BTreeSet<ReaderKey>,
    /// A bounded cache of the read positions of closed readers.
    pub places: BTreeMap<ReaderKey, ChunkPosition>,
    pub receivers: Receivers,
    /// The groups that may have obsolete snapshot files.
    pub unswept: BTreeSet<GroupId>,
    /// The time of the next check for due snapshot work.
    pub next_look: Mono,
}

impl Snapshots {
    #[cfg(test)]
    pub fn looks_next(&self) -> Mono {
        self.next_look
    }

    /// Records the snapshot that recovery loaded for `group`.
    pub fn loaded(&mut self, group: GroupId, loaded: &Loaded) {
        self.older.extend(loaded.older.map(|older| (group, older)));
        if loaded.newest_is_damaged {
            self.unreadable.insert(group, loaded.index);
        }
    }

    /// Returns the number of snapshot operations in progress: creations, fetches and waits for
    /// chunks.
    pub fn under_way(&self) -> usize {
        self.taking.len() + self.fetching.len() + self.waiting.len()
    }

    /// Returns the number of snapshots that have been fetched but not installed.
    pub fn staged(&self) -> usize {
        self.staged.len()
    }

    /// Returns the number of snapshot files that are open for followers.
    pub fn readers(&self) -> usize {
        self.readers.len()
    }

    /// Caches an open reader. If the cache is full, evicts the least recently used reader and
    /// returns it for closing.
    pub fn keep_open(&mut self, key: ReaderKey, open: OpenReader) -> Option<SnapshotReader> {
        let full = self.readers.len() >= OPEN_READERS;
        let idle = self.readers.iter().filter(|_| full).min_by_key(|(_, open)| open.used);
        let idle = idle.map(|(key, _)| key.clone());
        self.readers.insert(key, open);
        idle.and_then(|key| self.give_up_reader(&key))
    }

    /// Removes a reader from the cache and returns it for closing. Its position is remembered for
    /// later pulls.
    pub fn give_up_reader(&mut self, key: &ReaderKey) -> Option<SnapshotReader> {
        let open = self.readers.remove(key)?;
        self.keep_place(key.clone(), open.place);
        Some(open.reader)
    }

    /// Remembers the read position of a closed reader.
    pub fn keep_place(&mut self, key: ReaderKey, place: ChunkPosition) {
        if self.places.len() >= PLACES_KEPT {
            self.places.pop_first();
        }
        self.places.insert(key, place);
    }

    /// Delivers a received chunk to the fetch in progress. Only chunks from the leader that offered
    /// the snapshot are accepted, because another replica's file for the same index may have
    /// different chunk boundaries.
    pub fn arrived(&mut self, from: &PeerAddr, chunk: SnapshotChunk) {
        let Some(fetch) = self.fetching.get_mut(&chunk.group) else { return };
        if fetch.from != *from || fetch.index != chunk.index {
            return;
        }
        fetch.is_arriving = true;
        let expected =
            self.waiting.get(&chunk.group).is_some_and(|(_, number, _)| *number == chunk.chunk);
        if expected && let Some((_, _, resolver)) = self.waiting.remove(&chunk.group) {
            resolver.resolve(chunk);
        } else if fetch.asked.contains(&chunk.chunk) {
            fetch.early.insert(chunk.chunk, chunk);
        }
    }
}

/// The state of a snapshot that is being fetched from a leader.
pub struct Fetch {
    /// The term in which the leader offered the snapshot.
    pub term: Term,
    index: LogIndex,
    from: PeerAddr,
    /// When the last pull was sent.
    pub asked_at: Mono,
    /// Whether any chunk has arrived since the wait for the next one began.
    pub is_arriving: bool,
    /// The chunks that have been requested but not yet loaded.
    pub asked: Range<u32>,
    /// The requested chunks that arrived before they were needed.
    pub early: BTreeMap<u32, SnapshotChunk>,
    /// An offer from the leader of a later term, which supersedes this fetch.
    pub next: Option<(raft::SnapshotMeta, raft::Message)>,
}

impl Fetch {
    /// Returns the initial state for fetching the snapshot at `index`, offered in `term` by the
    /// leader at `from`.
    pub fn new(term: Term, index: LogIndex, from: PeerAddr, now: Mono) -> Fetch {
        let (asked, early) = (0..0, BTreeMap::new());
        Fetch { term, index, from, asked_at: now, is_arriving: false, asked, early, next: None }
    }
}

/// The state loaded from a fetched snapshot, ready to be installed.
pub enum Staged {
    Ring(Box<RingState>),
    Shard(Box<(Store, ShardPosition)>),
}

/// The group and index of a snapshot, and the address of the follower that is pulling it.
pub type ReaderKey = (GroupId, LogIndex, PeerAddr);

/// An open snapshot file that is being sent to a follower.
pub struct OpenReader {
    pub reader: SnapshotReader,
    /// The start of the last batch of chunks sent, for rewinding if one of them is lost.
    pub place: ChunkPosition,
    pub used: Mono,
}

/// The maximum number of readers kept open for followers.
const OPEN_READERS: usize = 8;
const PLACES_KEPT: usize = 64;

/// A description of the snapshot that recovery loaded for a group.
pub struct Loaded {
    pub index: LogIndex,
    /// The index of the oldest snapshot that is presumed intact and from which the WAL can also be
    /// replayed.
    pub older: Option<LogIndex>,
    /// Whether a newer snapshot exists but could not be read.
    pub newest_is_damaged: bool,
}
