//! Persistence of Raft state in the write-ahead log (WAL).
//!
//! The snapshot mark, entries and hard state of a `Ready` form one atomic append. A change of only
//! the commit index is normally not written, because the leader resends it, so it piggybacks on the
//! next append. The exception is a commit index that covers a membership change: a replica that
//! restarted without it would seek votes from former voters, which may be gone permanently, and
//! could never elect a leader to resend it.
//!
//! Entries that no client waits for, which are the outcomes of distributed transactions, start no
//! sync of their own. They are written with the next record, or after a short delay.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use basalt_base::codec::{Reader, Writer};
use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_consensus::raft::{Entry, EntryKind, HardState, Membership, Ready, SnapshotMeta};
use basalt_runtime::Mono;
use basalt_storage::DiskHandle;
use basalt_storage::wal::{self, LogEntry, Record, SnapshotMark, Wal};
use bytes::Bytes;

/// The index of every group's implicit initial snapshot.
pub const ORIGIN: LogIndex = LogIndex(1);

/// The longest that entries which no client waits for stay unwritten.
const DEFERRAL: Duration = Duration::from_millis(5);

/// The entries of the replica set's leader that are all that the WAL has yet to sync.
#[derive(Debug)]
struct DeferredEntries {
    indexes: RangeInclusive<LogIndex>,
    /// The last LSN of the WAL. Any later record ends the deferral.
    lsn: u64,
    until: Mono,
}

/// Returns the initial snapshot of a group, which has an empty state and `founder` as its only
/// voter.
pub fn origin(founder: InstanceId) -> SnapshotMeta {
    SnapshotMeta { index: ORIGIN, term: Term(1), membership: Membership::single(founder) }
}

/// The WAL, once recovery has opened it, and the persisted Raft hard states.
#[derive(Debug, Default)]
pub struct RaftPersistence {
    wal: Option<Wal>,
    /// Whether WAL writes are waiting for disk space.
    is_waiting_for_space: bool,
    /// The bytes of the entries that leaders have sent in this turn, which the WAL does not have
    /// yet.
    received_bytes: u64,
    deferred: Option<DeferredEntries>,
    /// For each group, the hard state last written to the WAL and the latest one from Raft.
    hard_states: BTreeMap<GroupId, (HardState, HardState)>,
}

impl RaftPersistence {
    /// Installs the recovered WAL and the hard states that it contains.
    pub fn start(&mut self, wal: Wal, recovered: &BTreeMap<GroupId, HardState>) {
        self.wal = Some(wal);
        self.hard_states = recovered.iter().map(|(g, hs)| (*g, (*hs, *hs))).collect();
    }

    /// Records that a WAL write has found the disk full. Returns whether the wait is new.
    pub fn begin_wait_for_space(&mut self) -> bool {
        !std::mem::replace(&mut self.is_waiting_for_space, true)
    }

    /// Records that a WAL write has become durable.
    pub fn end_wait_for_space(&mut self) {
        self.is_waiting_for_space = false;
    }

    pub fn wal(&self) -> Option<&Wal> {
        self.wal.as_ref()
    }

    pub fn wal_mut(&mut self) -> Option<&mut Wal> {
        self.wal.as_mut()
    }

    /// Appends the state that `ready` requires to be persisted. Returns the LSN that must be
    /// durable before the `Ready` counts as persisted.
    pub fn persist(&mut self, group: GroupId, ready: &Ready) -> u64 {
        let wal = self.wal.as_mut().expect("groups start after recovery");
        let (written, latest) = self.hard_states.entry(group).or_default();
        if let Some(state) = ready.hard_state {
            assert!(
                state.term >= latest.term,
                "group {group} persists term {} after term {}",
                state.term,
                latest.term
            );
            *latest = state;
        }
        let only_commit = (written.term, written.vote) == (latest.term, latest.vote);
        let changes_members = ready.committed.iter().any(|e| e.kind == EntryKind::Config);
        let has_records = ready.snapshot.is_some() || !ready.entries.is_empty() || changes_members;
        if only_commit
            && !has_records
            && !basalt_runtime::buggify!("durability: a commit index alone")
        {
            return wal.last_lsn().0;
        }
        let mut records = Vec::with_capacity(ready.entries.len() + 3);
        if let Some(meta) = &ready.snapshot {
            records.push(Record::Truncate { group, from: LogIndex(0) });
            records.push(mark(group, meta));
        }
        records.extend(ready.entries.iter().map(|e| Record::Entry(group, to_log(e))));
        if latest != written {
            let HardState { term, vote, commit } = *latest;
            records.push(Record::HardState(group, wal::HardState { term, vote, commit }));
            *written = *latest;
        }
        let before = wal.last_lsn().0;
        let lsn = wal.append(&records).0;
        if let Some(deferred) = self.deferred.as_mut().filter(|deferred| deferred.lsn == before)
            && group != GroupId::RING
            && only_commit
            && !changes_members
            && ready.snapshot.is_none()
            && ready.entries.iter().all(|entry| deferred.indexes.contains(&entry.index))
        {
            deferred.lsn = lsn;
        }
        lsn
    }

    /// Lets the entries at `indexes`, which the replica set's leader has just proposed at `now`,
    /// wait for another record. Has no effect if the WAL has other records to sync.
    pub fn defer(&mut self, indexes: RangeInclusive<LogIndex>, now: Mono) {
        let lsn = self.wal.as_ref().map_or(0, |wal| wal.last_lsn().0);
        let is_synced = self.durable_lsn() == lsn;
        match &mut self.deferred {
            _ if indexes.is_empty() => {}
            Some(deferred) if deferred.indexes.end().0 + 1 == indexes.start().0 => {
                deferred.indexes = *deferred.indexes.start()..=*indexes.end();
            }
            None if is_synced => {
                self.deferred = Some(DeferredEntries { indexes, lsn, until: now + DEFERRAL });
            }
            _ => {}
        }
    }

    /// Returns the time at which [`RaftPersistence::flush`] must be called without a new record.
    #[inline]
    pub fn next_wake(&self) -> Mono {
        self.deferred.as_ref().map_or(Mono::NEVER, |deferred| deferred.until)
    }

    /// Appends a mark for a durable snapshot, and releases the group's WAL entries up to `release`.
    pub fn mark_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta, release: LogIndex) {
        assert!(release <= meta.index, "entry {release} is released without a snapshot");
        let wal = self.wal.as_mut().expect("groups start after recovery");
        wal.append(&[mark(group, meta)]);
        wal.release(group, release);
    }

    /// Releases the group's WAL entries up to `index`, which a marked snapshot must cover.
    pub fn release(&mut self, group: GroupId, index: LogIndex) {
        self.wal.as_mut().expect("groups start after recovery").release(group, index);
    }

    /// Appends a record that deletes the log and the hard state of `group`.
    pub fn remove(&mut self, group: GroupId) {
        self.hard_states.remove(&group);
        self.wal.as_mut().expect("groups start after recovery").append(&[Record::Remove(group)]);
    }

    /// Returns the LSN up to which the WAL is durable.
    pub fn durable_lsn(&self) -> u64 {
        self.wal.as_ref().map_or(0, |wal| wal.durable().0)
    }

    /// Records that a group has been given `bytes` of entries, which it persists in this turn.
    pub fn record_received(&mut self, bytes: usize) {
        self.received_bytes += bytes as u64;
    }

    /// Returns the bytes of the records that wait in memory until the disk has synced them.
    pub fn unsynced_bytes(&self) -> u64 {
        self.received_bytes + self.wal.as_ref().map_or(0, Wal::bytes_waiting)
    }

    /// Starts writing the buffered WAL records to disk, unless all are [deferred](Self::defer)
    /// beyond `now` and follow the last entry that a client has `awaited`.
    pub fn flush(&mut self, disk: &DiskHandle, now: Mono, awaited: LogIndex) {
        self.received_bytes = 0;
        let Some(wal) = &mut self.wal else { return };
        self.deferred.take_if(|deferred| {
            deferred.lsn != wal.last_lsn().0
                || now >= deferred.until
                || awaited >= *deferred.indexes.start()
        });
        if self.deferred.is_none() {
            wal.flush(disk);
        }
    }
}

fn mark(group: GroupId, meta: &SnapshotMeta) -> Record {
    let mut conf = Writer::new();
    meta.membership.encode(&mut conf);
    let conf = conf.into_bytes();
    Record::SnapshotMark(group, SnapshotMark { index: meta.index, term: meta.term, conf })
}

fn to_log(entry: &Entry) -> LogEntry {
    let kind = match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::Config => 1,
    };
    LogEntry { index: entry.index, term: entry.term, kind, data: entry.data.clone() }
}

/// Converts a recovered WAL entry to a Raft entry.
///
/// # Errors
/// The entry's kind is unknown.
pub fn from_log(entry: &LogEntry) -> Result<Entry, String> {
    let kind = match entry.kind {
        0 => EntryKind::Normal,
        1 => EntryKind::Config,
        kind => return Err(format!("entry {} is of an unknown kind {kind}", entry.index)),
    };
    Ok(Entry { index: entry.index, term: entry.term, kind, data: entry.data.clone() })
}

/// Converts a recovered snapshot mark to Raft snapshot metadata.
///
/// # Errors
/// The membership cannot be decoded.
pub fn meta_from_mark(mark: &SnapshotMark) -> Result<SnapshotMeta, String> {
    let mut r = Reader::new(Bytes::clone(&mark.conf), "membership");
    let membership = Membership::decode(&mut r).map_err(|e| e.to_string())?;
    r.finish().map_err(|e| e.to_string())?;
    Ok(SnapshotMeta { index: mark.index, term: mark.term, membership })
}
