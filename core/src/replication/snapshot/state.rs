//! The snapshots that are being taken, sent and fetched, and those that a start would need.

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

/// Snapshots under way on this instance.
#[derive(Default)]
pub struct Snapshots {
    /// One is being written, or files that nobody needs are being removed.
    pub taking: BTreeMap<GroupId, ()>,
    /// After a failure, when the next one may be tried.
    pub not_before: BTreeMap<GroupId, Mono>,
    /// Consecutive failed attempts.
    pub failures: BTreeMap<GroupId, u32>,
    pub fetching: BTreeMap<GroupId, Fetch>,
    /// The one whose log is kept on disk besides the newest.
    pub older: BTreeMap<GroupId, LogIndex>,
    /// The newest one of a group that this member knows, if it, or one that was newer, could not be read.
    pub unreadable: BTreeMap<GroupId, LogIndex>,
    pub staged: BTreeMap<GroupId, (LogIndex, Staged)>,
    pub waiting: BTreeMap<GroupId, (LogIndex, u32, Resolver<SnapshotChunk>)>,
    /// Open for who pulls.
    pub readers: BTreeMap<ReaderKey, OpenReader>,
    /// Pulls that are being answered.
    pub answering: BTreeSet<ReaderKey>,
    /// Where readers were that are closed: some of them.
    pub places: BTreeMap<ReaderKey, ChunkPosition>,
    pub receivers: Receivers,
    /// Groups of which there may be files that nobody needs any more.
    pub unswept: BTreeSet<GroupId>,
    /// When to see again what is due.
    pub next_look: Mono,
}

impl Snapshots {
    #[cfg(test)]
    pub fn looks_next(&self) -> Mono {
        self.next_look
    }

    /// What recovery has loaded of a group.
    pub fn loaded(&mut self, group: GroupId, loaded: &Loaded) {
        self.older.extend(loaded.older.map(|older| (group, older)));
        if loaded.newest_is_damaged {
            self.unreadable.insert(group, loaded.index);
        }
    }

    /// Being taken or fetched.
    pub fn under_way(&self) -> usize {
        self.taking.len() + self.fetching.len() + self.waiting.len()
    }

    /// Fetched, and not yet taken over.
    pub fn staged(&self) -> usize {
        self.staged.len()
    }

    /// Files open for followers that pull.
    pub fn readers(&self) -> usize {
        self.readers.len()
    }

    /// Keeps a file open for who pulls it; what is to be closed instead.
    pub fn keep_open(&mut self, key: ReaderKey, open: OpenReader) -> Option<SnapshotReader> {
        let full = self.readers.len() >= OPEN_READERS;
        let idle = self.readers.iter().filter(|_| full).min_by_key(|(_, open)| open.used);
        let idle = idle.map(|(key, _)| key.clone());
        self.readers.insert(key, open);
        idle.and_then(|key| self.give_up_reader(&key))
    }

    /// Takes out a reader that is to be closed. Who asks for more goes on where it was.
    pub fn give_up_reader(&mut self, key: &ReaderKey) -> Option<SnapshotReader> {
        let open = self.readers.remove(key)?;
        self.keep_place(key.clone(), open.place);
        Some(open.reader)
    }

    /// Remembers the read position of a closed file.
    pub fn keep_place(&mut self, key: ReaderKey, place: ChunkPosition) {
        if self.places.len() >= PLACES_KEPT {
            self.places.pop_first();
        }
        self.places.insert(key, place);
    }

    /// A chunk arrived. Only the leader that offered the snapshot counts: another member's file of the same index may be cut
    /// into other chunks.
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

/// A snapshot on its way here.
pub struct Fetch {
    /// The term in which its leader offered it.
    pub term: Term,
    index: LogIndex,
    from: PeerAddr,
    /// When the last pull was sent.
    pub asked_at: Mono,
    /// Whether any chunk has arrived since the wait for the next one began.
    pub is_arriving: bool,
    /// The chunks that were asked for and are still to be loaded.
    pub asked: Range<u32>,
    /// Those of them that have arrived.
    pub early: BTreeMap<u32, SnapshotChunk>,
    /// What the leader of a later term offers, to be fetched instead.
    pub next: Option<(raft::SnapshotMeta, raft::Message)>,
}

impl Fetch {
    /// Begins to fetch the snapshot at `index` that the leader at `from` has offered in `term`.
    pub fn new(term: Term, index: LogIndex, from: PeerAddr, now: Mono) -> Fetch {
        let (asked, early) = (0..0, BTreeMap::new());
        Fetch { term, index, from, asked_at: now, is_arriving: false, asked, early, next: None }
    }
}

/// What a snapshot brought, ready to take the place of what is there.
pub enum Staged {
    Ring(Box<RingState>),
    Shard(Box<(Store, ShardPosition)>),
}

/// Which snapshot, and who is sent it.
pub type ReaderKey = (GroupId, LogIndex, PeerAddr);

/// A snapshot's file that a follower is being sent.
pub struct OpenReader {
    pub reader: SnapshotReader,
    /// Where the chunks begin that were sent last, should one get lost on its way.
    pub place: ChunkPosition,
    pub used: Mono,
}

/// Readers kept open for followers that pull.
const OPEN_READERS: usize = 8;
const PLACES_KEPT: usize = 64;

/// A snapshot that recovery has loaded.
pub struct Loaded {
    pub index: LogIndex,
    /// The log holds everything behind this one too, which is sound as far as is known.
    pub older: Option<LogIndex>,
    /// There is a newer one, which could not be read.
    pub newest_is_damaged: bool,
}
