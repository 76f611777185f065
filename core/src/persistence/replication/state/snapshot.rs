//! The state of Raft snapshots that are being created, sent, fetched or retained for recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use basalt_base::{GroupId, LogIndex, Term};
use basalt_cluster::RingState;
use basalt_consensus::raft;
use basalt_runtime::{Mono, PeerAddr, Resolver};
use basalt_shard::ShardSnapshotState;
use basalt_storage::Store;
use basalt_storage::lsm::SortedFile;
use basalt_storage::snapshot::{ChunkPosition, SnapshotLoad, SnapshotReader};

use super::snapshot_progress::SnapshotTransfers;
use crate::foundations::message::SnapshotChunk;

/// References to cold files, which keep them on the disk.
pub type Files = Vec<Rc<SortedFile>>;

/// The snapshot activity of this instance, by Raft group.
#[derive(Default)]
pub struct SnapshotState {
    /// The groups for which a snapshot is being written or obsolete files are being removed.
    pub(in crate::persistence::replication) creating: BTreeMap<GroupId, ()>,
    /// The earliest time for the next attempt after a failed snapshot.
    pub(in crate::persistence::replication) not_before: BTreeMap<GroupId, Mono>,
    /// The replica set's applied index when a snapshot was last due, and the time at which one was
    /// first due at that index.
    pub(in crate::persistence::replication) due_since: Option<(LogIndex, Mono)>,
    /// The index that a snapshot of the replica set must reach for a `CHECKPOINT`.
    pub(in crate::persistence::replication) checkpoint_index: LogIndex,
    /// The number of consecutive failed snapshot attempts.
    pub(in crate::persistence::replication) failures: BTreeMap<GroupId, u32>,
    pub(in crate::persistence::replication) fetching: BTreeMap<GroupId, SnapshotFetch>,
    /// The index of the fallback snapshot, after which the WAL is retained in case the newest
    /// snapshot is corrupt.
    pub(in crate::persistence::replication) fallback: BTreeMap<GroupId, LogIndex>,
    /// The index of the group's current snapshot, if that or a newer one could not be read, so that
    /// a new one must be created.
    pub(in crate::persistence::replication) unreadable: BTreeMap<GroupId, LogIndex>,
    pub(in crate::persistence::replication) staged: BTreeMap<GroupId, (LogIndex, StagedSnapshot)>,
    /// The replica set's snapshot, between its installation and the loading of its rows.
    pub(in crate::persistence::replication) installed: Option<UnloadedStore>,
    pub(in crate::persistence::replication) waiting:
        BTreeMap<GroupId, (LogIndex, u32, Resolver<SnapshotChunk>)>,
    /// The snapshot files that are open for pulling followers.
    pub(in crate::persistence::replication) readers: BTreeMap<ReaderKey, OpenReader>,
    /// The snapshot files from which a follower's chunk request is currently being served, each
    /// with that follower's address.
    pub(in crate::persistence::replication) active_pulls: BTreeSet<ReaderKey>,
    /// The file positions of closed snapshot readers, so that a follower's next request can resume
    /// there. The number of entries is bounded.
    pub(in crate::persistence::replication) saved_positions: BTreeMap<ReaderKey, ChunkPosition>,
    pub(in crate::persistence::replication) transfers: SnapshotTransfers,
    /// The groups that may have obsolete snapshot files.
    pub(in crate::persistence::replication) needs_cleanup: BTreeSet<GroupId>,
    /// The cold files that each of the replica set's snapshots on this disk refers to.
    pub(in crate::persistence::replication) cold_files: BTreeMap<LogIndex, Files>,
    /// The index and the cold files of a snapshot whose transfer is incomplete. The next transfer
    /// skips those that it has in common.
    pub(in crate::persistence::replication) fetched_files: Option<(LogIndex, Files)>,
    /// The index that the replica set's newest snapshot should exceed because of its cold files.
    pub(in crate::persistence::replication) wanted_after: Option<LogIndex>,
    /// The time of the next check for due snapshot work.
    pub(in crate::persistence::replication) next_poll: Mono,
}

impl SnapshotState {
    #[cfg(feature = "testing")]
    pub fn next_poll_time(&self) -> Mono {
        self.next_poll
    }

    #[cfg(feature = "testing")]
    pub fn buffered_chunks(&self, group: GroupId) -> usize {
        self.fetching[&group].buffered.len()
    }

    /// Records the snapshot that recovery loaded for `group`.
    pub fn record_loaded(&mut self, group: GroupId, loaded: &LoadedSnapshot) {
        self.fallback.extend(loaded.fallback.map(|older| (group, older)));
        if loaded.newest_is_damaged {
            self.unreadable.insert(group, loaded.index);
        } else {
            self.needs_cleanup.insert(group);
        }
    }

    /// Returns the index of the snapshot of `group` that is being fetched, if any.
    pub fn fetch_index(&self, group: GroupId) -> Option<LogIndex> {
        self.fetching.get(&group).map(|fetch| fetch.index)
    }

    /// Returns whether the last attempt to create a snapshot of `group` has failed.
    pub fn is_failing(&self, group: GroupId) -> bool {
        self.failures.contains_key(&group)
    }

    /// Returns the cold files that the replica set's snapshot at `index` refers to.
    pub fn cold_files(&self, index: LogIndex) -> &[Rc<SortedFile>] {
        self.cold_files.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Drops the references of all snapshots to their cold files.
    pub fn forget_cold_files(&mut self) {
        self.cold_files.clear();
    }

    /// Returns the number of snapshot operations in progress: creations, fetches and waits for
    /// chunks.
    pub fn in_progress(&self) -> usize {
        self.creating.len() + self.fetching.len() + self.waiting.len()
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
    pub fn cache_reader(&mut self, key: ReaderKey, open: OpenReader) -> Option<SnapshotReader> {
        let full = self.readers.len() >= OPEN_READERS_MAX;
        let idle = self.readers.iter().filter(|_| full).min_by_key(|(_, open)| open.last_used);
        let idle = idle.map(|(key, _)| key.clone());
        self.readers.insert(key, open);
        idle.and_then(|key| self.evict_reader(&key))
    }

    /// Removes a reader from the cache and returns it for closing. Its position is remembered for
    /// later pulls.
    pub fn evict_reader(&mut self, key: &ReaderKey) -> Option<SnapshotReader> {
        let open = self.readers.remove(key)?;
        self.save_position(key.clone(), open.position);
        Some(open.reader)
    }

    /// Remembers the read position of a closed reader.
    pub fn save_position(&mut self, key: ReaderKey, position: ChunkPosition) {
        if self.saved_positions.len() >= SAVED_POSITIONS_MAX {
            self.saved_positions.pop_first();
        }
        self.saved_positions.insert(key, position);
    }

    /// Delivers a received chunk to the fetch in progress. Only chunks from the leader that offered
    /// the snapshot are accepted, because another replica's file for the same index may have
    /// different chunk boundaries.
    pub fn on_chunk(&mut self, from: &PeerAddr, chunk: SnapshotChunk) {
        let Some(fetch) = self.fetching.get_mut(&chunk.group) else { return };
        if fetch.from != *from || fetch.index != chunk.index {
            return;
        }
        fetch.is_arriving = true;
        let expected =
            self.waiting.get(&chunk.group).is_some_and(|(_, number, _)| *number == chunk.chunk);
        if expected && let Some((_, _, resolver)) = self.waiting.remove(&chunk.group) {
            resolver.resolve(chunk);
        } else if fetch.requested.contains(&chunk.chunk) {
            fetch.buffered.insert(chunk.chunk, chunk);
        }
    }
}

/// The state of a snapshot that is being fetched from a leader.
pub struct SnapshotFetch {
    /// The term in which the leader offered the snapshot.
    pub(in crate::persistence::replication) term: Term,
    pub(in crate::persistence::replication) index: LogIndex,
    pub(in crate::persistence::replication) from: PeerAddr,
    /// When the last pull was sent.
    pub(in crate::persistence::replication) last_pull_at: Mono,
    /// Whether any chunk has arrived since the wait for the next one began.
    pub(in crate::persistence::replication) is_arriving: bool,
    /// The chunks that have been requested but not yet loaded.
    pub(in crate::persistence::replication) requested: Range<u32>,
    /// The requested chunks that arrived before they were needed.
    pub(in crate::persistence::replication) buffered: BTreeMap<u32, SnapshotChunk>,
    /// An offer from the leader of a later term, which supersedes this fetch.
    pub(in crate::persistence::replication) next_offer: Option<(raft::SnapshotMeta, raft::Message)>,
}

impl SnapshotFetch {
    /// Returns the initial state for fetching the snapshot at `index`, offered in `term` by the
    /// leader at `from`.
    pub fn new(term: Term, index: LogIndex, from: PeerAddr, now: Mono) -> SnapshotFetch {
        let (requested, buffered) = (0..0, BTreeMap::new());
        SnapshotFetch {
            term,
            index,
            from,
            last_pull_at: now,
            is_arriving: false,
            requested,
            buffered,
            next_offer: None,
        }
    }
}

/// The tables of a fetched snapshot, whose rows are still in its file.
pub struct UnloadedStore {
    pub(in crate::persistence::replication) store: Store,
    pub(in crate::persistence::replication) load: SnapshotLoad,
}

/// A fetched snapshot that is durable and ready to be installed.
pub enum StagedSnapshot {
    Ring(Box<RingState>),
    Shard(Box<(UnloadedStore, ShardSnapshotState)>),
}

/// The group and index of a snapshot, and the address of the follower that is pulling it.
pub type ReaderKey = (GroupId, LogIndex, PeerAddr);

/// An open snapshot file that is being sent to a follower.
pub struct OpenReader {
    pub(in crate::persistence::replication) reader: SnapshotReader,
    /// The start of the last batch of chunks sent, for rewinding if one of them is lost.
    pub(in crate::persistence::replication) position: ChunkPosition,
    pub(in crate::persistence::replication) last_used: Mono,
}

/// The maximum number of readers kept open for followers.
const OPEN_READERS_MAX: usize = 8;
const SAVED_POSITIONS_MAX: usize = 64;

/// A description of the snapshot that recovery loaded for a group.
pub struct LoadedSnapshot {
    pub index: LogIndex,
    /// The index of the oldest snapshot that is presumed intact and from which the WAL can also be
    /// replayed.
    pub fallback: Option<LogIndex>,
    /// Whether a newer snapshot exists but could not be read.
    pub newest_is_damaged: bool,
}
