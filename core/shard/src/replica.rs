//! The local replica of a replica set: its Raft group, its row store and its pending replies.
//!
//! The leader executes speculatively. It applies a write to memory in the turn that proposes it,
//! and delays the reply, and the reply of every read that could have seen the write, until the
//! entry commits. A follower applies entries only after they commit. When a leader steps down, it
//! rolls back the row versions above the commit index, and the pending replies wait for the next
//! leader to commit or overwrite their entries. A new leader applies its whole uncommitted log tail
//! before it runs a statement.
//!
//! ```text
//!        applied            committed           speculated = last index
//!   ────────┴──────────────────┴──────────────────────┴
//!   emitted by Raft            replies are released   replies wait
//! ```
//!
//! `applied` trails `committed` when the leader's disk is slower than those of a quorum. Snapshots
//! are taken at `applied`.
//!
//! Schema entries are never applied speculatively. They take effect when they commit.
//! An index build continues after the commit: see [`IndexBuild`].
//!
//! A turn applies, rolls back and resolves at most about [`TURN_ROWS`] rows, and leaves the rest to
//! the next turn, which follows immediately. The leader's own writes are applied in the turn that
//! proposes them, but stay within the same bound, because a larger transaction is split into
//! several entries ([`write_intents`](ShardReplica::write_intents)).

mod apply;
mod catalog_fence;
mod deferred_writes;
mod feed;
mod format;
mod format_history;
mod history;
mod history_state;
mod mirror;
mod mirror_log;
mod patched_entries;
mod schema;
mod shared_entry;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::format::FormatVersion;
use basalt_base::{CatalogVersion, GroupId, LogIndex, TableId, Term, Timestamp, TransactionId};
use basalt_cluster::feed_position::FINAL_VOTE_CHANGES_MAX;
use basalt_consensus::group::Group;
use basalt_consensus::group::commit_waiters::{CommitWaiter, CommitWaiters, EntryOutcome};
use basalt_consensus::raft::{Entry, ProposeError};
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_runtime::{Completion, Mono, Now, Spawner, WorkKind};
use basalt_storage::Store;
use basalt_storage::snapshot::{SnapshotMeta, SnapshotScan};
use basalt_types::RowWrite;
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::index_build::IndexBuild;
use crate::bucket_load::BucketLoad;
use crate::captured_snapshot::Checkpoints;
use crate::feed::{FeedLog, LoggedWrites, ReplacedRowReads, WriteHistory};
use crate::fill_history::FillHistory;
use crate::schema_change::{ShardDraft, tables_of};
use crate::txn::entry::Compressor;
use crate::txn::ledger::{
    BucketChange, FinalVote, PreparedTransaction, SharedLock, TwoPhaseRecord,
};
use crate::txn::receipts::{Receipt, Receipts};
use crate::txn::{HybridClock, Ledger, ReadSet, ShardEntry};
use format_history::FormatHistory;
pub use mirror_log::MirrorLog;

/// The minimum garbage collection budget per turn, in superseded or dropped rows. It equals one
/// statement slice, which bounds the garbage that long statements together create in a turn.
const GC_ROWS_PER_TURN_MIN: usize = SLICE_ROWS;
/// Each turn collects at least 1/N of the garbage backlog, because many short statements can create
/// more than a slice of garbage per turn. The backlog thus stays below N times the garbage created
/// per turn.
const GC_BACKLOG_DIVISOR: usize = 16;
/// The maximum garbage collection budget per turn, in rows. It takes about two milliseconds and
/// exceeds the garbage that one turn's statements can create.
const GC_ROWS_PER_TURN_MAX: usize = 2 * SLICE_ROWS;

/// The number of rows applied, rolled back or resolved per turn: about a millisecond of work.
pub const TURN_ROWS: usize = 1_000;
/// The bytes of log entries applied per turn.
pub const TURN_BYTES: usize = 256 << 10;

/// This instance's replica of its replica set: the Raft member and the state machine it drives.
pub struct ShardReplica {
    pub group: Group,
    pub store: Store,
    /// Bucket ownership and the two-phase commit state of distributed transactions.
    pub ledger: Ledger,
    pub clock: HybridClock,
    /// The stamp of the last [sequence record](crate::sequences) that this replica has proposed
    /// while the feed was recording, or 0.
    pub sequence_stamp: Timestamp,
    pub receipts: Receipts,
    pub load: BucketLoad,
    pub recent_writers: crate::recent_writers::RecentWriters,
    /// The change feed as of `applied`.
    pub feed: FeedLog,
    /// The disk reads that the feed needs before the next entry can be applied.
    pub replaced_rows: ReplacedRowReads,
    /// The disk reads that the next deferred writes need before they can be applied.
    pub deferred_reads: ReplacedRowReads,
    deferred: DeferredProgress,
    /// The index of the last entry that was committed, emitted by Raft and applied.
    pub applied: LogIndex,
    /// The term of the entry at `applied`.
    pub applied_term: Term,
    /// The commit timestamp of the newest write up to `applied`.
    pub applied_at: Timestamp,
    /// The schema version of the catalog that the stored tables were last synchronized with.
    pub schema: CatalogVersion,
    /// The catalog version that a leader must have before it serves statements. It is not rolled
    /// back with its entry, because the ring has committed that version in any case.
    pub catalog_fence: CatalogVersion,
    /// The index of the last entry reflected in the store, committed or not. At least `applied`.
    speculated: LogIndex,
    /// The term in which this replica acts as the leader, or `None` on a follower.
    leader_term: Option<Term>,
    /// The highest index committed while this replica was the leader. Speculative state up to this
    /// index survives a step-down, whichever entries a later leader appends.
    committed_as_leader: LogIndex,
    commit_waiters: CommitWaiters,
    /// The highest index whose commit a client may be waiting for.
    pub last_awaited: LogIndex,
    formats: FormatHistory,
    history: history_state::History,
    index_builds: Vec<IndexBuild>,
    drafts: BTreeMap<TransactionId, ShardDraft>,
    /// The tables of these drafts that may have been [filled](ShardReplica::fill).
    fills: FillHistory,
    /// The checkpoints of the tables that these drafts copy online.
    pub(crate) checkpoints: Checkpoints,
    compressor: Compressor,
    /// The index of the last schema entry that this replica proposed in its current leader term.
    last_schema_entry: LogIndex,
    /// The index of the last entry in this leader term that gives up frozen buckets.
    last_release: LogIndex,
    /// The index of the last entry in this leader term that followers must reflect even before it
    /// commits. See [`ShardReplica::read_index`].
    read_index_min: LogIndex,
    /// The index of the last entry in this leader term that aborts a transaction without its
    /// coordinator. Every read depends on it: the entry leaves no row version to observe, and the
    /// transaction can still commit if it is lost.
    pub last_presumed_abort: LogIndex,
    /// The highest stamp to which this replica has advanced the feed in its current leader term.
    last_tick: Timestamp,
    /// The index of the last speculated entry that may start the recording of the feed.
    last_retention: LogIndex,
    shared_entry: SharedEntry,
    /// The number of changes in the undecided intents of this leader.
    intent_changes: u64,
    /// For the transactions that this leader has prepared, the number of changes besides the writes
    /// in the ledger, unless it is 0.
    unlisted_changes: BTreeMap<TransactionId, u64>,
    /// The number of rows that an index build processes per turn.
    index_rows: usize,
    /// Whether the last garbage collection pass left collectable rows.
    has_garbage: bool,
    /// The total bytes that the garbage collection passes have freed.
    pub collected_bytes: u64,
    /// The size of the values that entries have omitted since the last snapshot began.
    omitted_bytes: u64,
    /// Whether a key directory is being built.
    is_listing_keys: bool,
    uncommitted: UncommittedEntries,
    /// Committed entries that have not been applied yet. The first one follows `applied`.
    backlog: VecDeque<Entry>,
    /// The committed entries that cannot join `backlog` until the earlier ones are read from the
    /// WAL.
    after_unloaded: Vec<Entry>,
    /// The commit index at startup. Log replay is complete once it is applied.
    replay_target: LogIndex,
    /// The index down to which speculative writes are being rolled back after a loss of leadership.
    /// No entries are applied until the rollback finishes.
    rollback_target: Option<LogIndex>,
    /// The term in which the store's intents were written.
    intents_term: Term,
    /// Whether a snapshot is due. No new large transaction starts until the snapshot has begun.
    pub snapshot_is_due: bool,
    /// Whether committed entries wait while this replica is not the leader, because its cold tables
    /// must first be flushed or repaired.
    pub is_apply_paused: bool,
    /// The bytes of the store above which log entries with rows wait, and index builds stop. Only
    /// the writes that this replica has admitted as the leader are exempt.
    pub row_bytes_max: u64,
    /// The bytes of the store for which the instance's other uses of memory leave room. An index
    /// build stops there, unless a log entry waits for it.
    pub index_bytes_max: u64,
    /// Whether the last attempt to apply the log has stopped at `row_bytes_max`.
    is_out_of_memory: bool,
    /// Whether the rows of the snapshot at `applied` are still being loaded. The store is then
    /// empty, and no entry is applied.
    is_loading: bool,
    /// Whether this is a mirror of another replica, whose `group` only identifies the replica set.
    is_mirror: bool,
    /// The applied entries that the mirrors of this replica have yet to fetch, if it has any.
    pub mirror_log: Option<MirrorLog>,
    /// An index up to `applied` after which no applied entry has changed the stored tables.
    pub schema_changed_at: LogIndex,
    budget: ApplyBudget,
}

/// The rows and bytes that may still be applied in the current turn.
#[derive(Debug, Default)]
struct ApplyBudget {
    rows: usize,
    bytes: usize,
}

impl ApplyBudget {
    const PER_TURN: ApplyBudget = ApplyBudget { rows: TURN_ROWS, bytes: TURN_BYTES };

    fn is_spent(&self) -> bool {
        self.rows == 0 || self.bytes == 0
    }

    fn spend(&mut self, rows: usize, bytes: usize) {
        self.rows = self.rows.saturating_sub(rows.max(1));
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// A replica's progress with the deferred writes of one transaction.
#[derive(Debug, Default)]
struct DeferredProgress {
    /// The log index of the last stored entry that has been applied.
    applied: LogIndex,
    /// The log index of the entry that has ended the transaction, with its ID, if it was prepared.
    ended: Option<(LogIndex, TransactionId)>,
    /// The memory in bytes that this replica has admitted as the leader, and the writes have yet to
    /// take.
    promised_bytes: u64,
    /// The size of the store in bytes from which the writes wait until readers release the old
    /// rows.
    bytes_max: Option<u64>,
    is_held_back: bool,
    /// The writes as their transaction has spilled them, if this leader has logged them.
    spilled: Option<Box<Store>>,
}

/// The sizes of the leader's log entries that are not yet known to be committed.
#[derive(Debug, Default)]
struct UncommittedEntries {
    /// The index and size in bytes of each entry, in log order.
    entries: VecDeque<(LogIndex, u64)>,
    bytes: u64,
}

impl UncommittedEntries {
    fn push(&mut self, index: LogIndex, bytes: usize) {
        assert!(
            self.entries.back().is_none_or(|(last, _)| *last < index),
            "entry {index} is speculated out of order"
        );
        self.entries.push_back((index, bytes as u64));
        self.bytes += bytes as u64;
    }

    /// Records that the last entry has grown by `bytes`.
    fn extend_last(&mut self, bytes: usize) {
        self.entries.back_mut().expect("an unsent entry is uncommitted").1 += bytes as u64;
        self.bytes += bytes as u64;
    }

    /// Removes the entries up to the commit index `index`.
    fn committed(&mut self, index: LogIndex) {
        while let Some((at, bytes)) = self.entries.front().copied()
            && at <= index
        {
            self.entries.pop_front();
            self.bytes -= bytes;
        }
    }
}

/// The last entry with steps that this leader has proposed in its term.
#[derive(Clone, Copy, Debug, Default)]
struct SharedEntry {
    index: LogIndex,
    /// The number of rows that its steps prepare or end. A follower applies them in one turn.
    rows: usize,
}

impl std::fmt::Debug for ShardReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "ShardMember({:?}, applied {}, speculated {})",
            self.group, self.applied, self.speculated
        )
    }
}

/// The replica state that a shard snapshot stores in addition to the rows.
#[derive(Clone, Debug, Default)]
pub struct ShardSnapshotState {
    pub applied_at: Timestamp,
    pub schema: CatalogVersion,
    pub ledger: Ledger,
    pub drafts: BTreeMap<TransactionId, ShardDraft>,
    pub feed: FeedLog,
    pub format: FormatVersion,
    pub catalog_fence: CatalogVersion,
}

basalt_base::wire_struct!(ShardSnapshotState {
    applied_at,
    schema,
    ledger,
    drafts,
    feed,
    #[since(3)]
    format,
    #[since(5)]
    catalog_fence
});

/// The outcome of a prepared transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreparedOutcome {
    Abort,
    /// On the primary participant: commits with a stamp above `clock`, the highest among the
    /// participants. `others` are the participants that must be notified.
    Decide {
        clock: Timestamp,
        others: Vec<GroupId>,
        /// The receipt to log with the decision, if the transaction is a delegated statement.
        receipt: Option<Receipt>,
    },
    /// Commits with a `stamp` that the primary or the final votes have determined. `others` are the
    /// participants that must be notified.
    Commit {
        stamp: Timestamp,
        others: Vec<GroupId>,
    },
}

impl ShardReplica {
    pub fn new(
        group: Group,
        store: Store,
        applied: LogIndex,
        applied_term: Term,
        position: ShardSnapshotState,
        index_rows: usize,
    ) -> ShardReplica {
        let replay_target = group.committed();
        let mut clock = HybridClock::default();
        clock.observe(position.applied_at.max(position.feed.clock()));
        ShardReplica {
            group,
            store,
            ledger: position.ledger,
            clock,
            receipts: Receipts::default(),
            load: BucketLoad::default(),
            recent_writers: Default::default(),
            feed: position.feed,
            replaced_rows: ReplacedRowReads::default(),
            deferred_reads: ReplacedRowReads::default(),
            deferred: DeferredProgress::default(),
            applied,
            applied_term,
            applied_at: position.applied_at,
            schema: position.schema,
            catalog_fence: position.catalog_fence,
            speculated: applied,
            leader_term: None,
            committed_as_leader: applied,
            commit_waiters: CommitWaiters::default(),
            last_awaited: LogIndex(0),
            formats: FormatHistory::new(position.format),
            history: Default::default(),
            index_builds: Vec::new(),
            fills: FillHistory::restored(tables_of(&position.drafts)),
            checkpoints: Checkpoints::default(),
            compressor: Compressor::default(),
            drafts: position.drafts,
            last_schema_entry: LogIndex(0),
            last_release: LogIndex(0),
            read_index_min: LogIndex(0),
            last_presumed_abort: LogIndex(0),
            last_tick: Timestamp(0),
            sequence_stamp: Timestamp(0),
            last_retention: LogIndex(0),
            shared_entry: SharedEntry::default(),
            intent_changes: 0,
            unlisted_changes: BTreeMap::new(),
            index_rows,
            has_garbage: false,
            collected_bytes: 0,
            omitted_bytes: 0,
            is_listing_keys: false,
            uncommitted: UncommittedEntries::default(),
            backlog: VecDeque::new(),
            after_unloaded: Vec::new(),
            replay_target,
            rollback_target: None,
            intents_term: applied_term,
            snapshot_is_due: false,
            is_apply_paused: false,
            row_bytes_max: u64::MAX,
            index_bytes_max: u64::MAX,
            is_out_of_memory: false,
            is_loading: false,
            is_mirror: false,
            mirror_log: None,
            schema_changed_at: applied,
            budget: ApplyBudget::PER_TURN,
        }
    }

    /// Returns whether this replica may run statements at `now`: it is the leader, holds the lease,
    /// and its store reflects its entire log.
    pub fn may_serve(&self, now: Now) -> bool {
        self.leader_term == Some(self.group.term())
            && self.group.may_serve(now.mono)
            && self.reflects_whole_log()
    }

    /// Returns whether the store and the ledger have the effects of all entries in the log.
    #[inline]
    pub fn reflects_whole_log(&self) -> bool {
        self.rollback_target.is_none()
            && !self.is_loading
            && self.speculated >= self.group.last_index()
    }

    /// Returns whether this replica is not the leader and its state is exactly that at `applied`,
    /// with nothing left over from a term as the leader.
    pub fn is_following(&self) -> bool {
        self.follower_position() == Some(self.applied)
    }

    /// Returns the index of the last entry that a follower's store reflects. The entry is
    /// committed, but a former leader may have speculated it and not applied it yet. Returns `None`
    /// on a leader, during a rollback and while a snapshot is loaded.
    pub fn follower_position(&self) -> Option<LogIndex> {
        let is_follower = self.leader_term.is_none() && !self.group.is_leader();
        let is_settled = self.rollback_target.is_none() && !self.is_loading;
        (is_follower && is_settled).then_some(self.speculated)
    }

    /// Returns the timestamp of a snapshot that includes all writes in the store and no later ones.
    pub fn newest_timestamp(&self) -> Timestamp {
        // A former leader's clock may be ahead of the timestamps that the next leader assigns.
        if self.leader_term.is_some() { self.clock.last() } else { self.applied_at }
    }

    /// Returns the index that a follower must apply to reflect every transaction that is serialized
    /// by now. Meaningful only on a leader that holds the lease.
    ///
    /// This is the commit index, unless a prepare entry follows it. A primary participant votes
    /// before that entry commits, so later transactions on other replica sets may depend on it. The
    /// same holds for the entries that [`ShardReplica::extend_read_index`] has added.
    pub fn read_index(&self) -> LogIndex {
        self.group.committed().max(self.read_index_min)
    }

    /// Makes the read index cover all entries that this leader has proposed so far.
    pub fn extend_read_index(&mut self) {
        if self.leader_term.is_some() && self.rollback_target.is_none() {
            self.read_index_min = self.speculated;
        }
    }

    /// Returns whether the store contains speculative entries beyond `applied`.
    pub fn has_speculative_entries(&self) -> bool {
        self.speculated > self.applied
    }

    /// Proposes the writes of one transaction and applies them speculatively. The reply must wait
    /// until the returned index is committed.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn write(
        &mut self,
        now: Now,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Result<LogIndex, ProposeError> {
        let timestamp = self.next_stamp(now, history.changes_with(writes));
        let encode = |writes: &[RowWrite]| ShardEntry::encode_write(timestamp, writes, history);
        let index = self.append_writes(now, writes, encode)?;
        self.load.record_writes(writes);
        self.store.apply(index, timestamp, writes);
        Ok(index)
    }

    /// Proposes the entry that commits the forwarded write of `receipt`, and applies it
    /// speculatively. It commits `writes`, or all intents in the store if that is `None`.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader of the write's term, or if the
    /// write is fenced, because its sender may already have been told that it did not commit.
    pub fn commit_forwarded(
        &mut self,
        now: Now,
        receipt: &Receipt,
        writes: Option<&[RowWrite]>,
        history: &WriteHistory,
    ) -> Result<LogIndex, ProposeError> {
        if self.leader_term != Some(receipt.id.term) || self.receipts.is_fenced(receipt.id) {
            return Err(ProposeError::NotLeader);
        }
        let changes = match writes {
            Some(writes) => history.changes_with(writes),
            None => std::mem::take(&mut self.intent_changes),
        };
        let timestamp = self.next_stamp(now, changes);
        let index = self.append_writes(now, writes.unwrap_or_default(), |logged| {
            ShardEntry::encode_forwarded(timestamp, receipt, writes.and(Some(logged)), history)
        })?;
        self.load.record_writes(writes.unwrap_or_default());
        match writes {
            Some(writes) => self.store.apply(index, timestamp, writes),
            None => self.store.decide_intents(index, Some(timestamp)),
        };
        Ok(index)
    }

    /// Proposes one batch of a large transaction's writes as intents, to be committed or aborted by
    /// a later entry, and returns the batch's log index. The store must not hold intents of another
    /// transaction.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn write_intents(
        &mut self,
        now: Now,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Result<LogIndex, ProposeError> {
        // Compression postpones the next snapshot. That is harmless only for new rows, whose replay
        // takes about as long as loading them from a snapshot would.
        let is_new = |RowWrite { table, bucket, key, row }: &RowWrite| {
            row.is_some() && self.store.last_commit(*table, *bucket, key).is_none()
        };
        let index = if writes.first().is_some_and(is_new) {
            let block = WriteBlock::of(writes);
            let entry = self.compressor.encode_intents(&block, history);
            self.append_with_size(now, entry, block.size() + history.bytes())?
        } else {
            self.append_writes(now, writes, |logged| ShardEntry::encode_intents(logged, history))?
        };
        self.load.record_writes(writes);
        self.intents_term = self.group.term();
        self.intent_changes += history.changes_with(writes);
        self.store.put_intents(index, writes);
        Ok(index)
    }

    /// Like [`ShardReplica::write_intents`], for intents that are
    /// [staged](Store::put_staged_intents).
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn write_staged_intents(
        &mut self,
        now: Now,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Result<LogIndex, ProposeError> {
        let index = self.append(now, ShardEntry::encode_staged_intents(writes, history))?;
        self.load.record_writes(writes);
        self.intents_term = self.group.term();
        self.intent_changes += history.changes_with(writes);
        self.store.put_staged_intents(index, writes);
        Ok(index)
    }

    /// Proposes the entry that commits all intents in the store, or aborts them if `commit` is
    /// `false`, and applies it speculatively. Returns the entry's log index.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn decide_intents(&mut self, now: Now, commit: bool) -> Result<LogIndex, ProposeError> {
        let changes = std::mem::take(&mut self.intent_changes);
        let commit = commit.then(|| self.next_stamp(now, changes));
        let index = self.append(now, ShardEntry::Decision { commit }.encode())?;
        self.store.decide_intents(index, commit);
        Ok(index)
    }

    /// Proposes the prepare record of a distributed transaction and returns its log index. The
    /// transaction's `writes` stay invisible until the primary participant, `primary`, decides the
    /// outcome. If all `writers` are given, the vote is [final](FinalVote), unless the feed needs
    /// more room for the changes than such a vote can leave. A `receipt` is logged with it.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader, or if the receipt is of another
    /// term or may be fenced.
    pub fn prepare(
        &mut self,
        now: Now,
        transaction: TransactionId,
        primary: GroupId,
        final_terms: Option<(Vec<GroupId>, Vec<SharedLock>)>,
        LoggedWrites { writes, history }: LoggedWrites,
        receipt: Option<Receipt>,
    ) -> Result<LogIndex, ProposeError> {
        let write = receipt.as_ref().map(|receipt| receipt.id);
        if write
            .is_some_and(|id| self.leader_term != Some(id.term) || self.receipts.may_be_fenced(id))
        {
            return Err(ProposeError::NotLeader);
        }
        let changes = history.changes_with(&writes);
        let may_be_final = changes <= FINAL_VOTE_CHANGES_MAX || !self.feed.is_recording();
        let final_vote = final_terms.filter(|_| may_be_final).map(|(writers, shared_locks)| {
            let timestamp = self.next_stamp(now, FINAL_VOTE_CHANGES_MAX * writers.len() as u64);
            FinalVote { writers, timestamp, shared_locks }
        });
        let (rows, patched) = (writes.len(), self.patch(&writes));
        let entry =
            ShardEntry::Prepare { transaction, primary, final_vote, receipt, writes, history };
        let index = match patched {
            Some(patched) => {
                let mut logged = entry.clone();
                *logged.patchable_writes().expect("a prepare has writes") = patched.writes.clone();
                self.append_patched(now, &logged.encode(), &patched)?
            }
            // An entry has room for only one receipt.
            None if write.is_some() => self.append(now, entry.encode())?,
            None => self.append_step(now, entry.encode(), rows)?,
        };
        self.read_index_min = index;
        let ShardEntry::Prepare { writes, final_vote, .. } = entry else { return Ok(index) };
        self.load.record_writes(&writes);
        self.note_unlisted_changes(transaction, changes - writes.len() as u64);
        let prepared =
            PreparedTransaction { primary, writes, intents: BTreeSet::new(), final_vote };
        self.ledger.prepare(index, transaction, prepared);
        Ok(index)
    }

    /// Proposes the prepare record of a distributed transaction whose writes are the intents in the
    /// store, and returns its log index. The participant `primary` decides the outcome.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn prepare_intents(
        &mut self,
        now: Now,
        transaction: TransactionId,
        primary: GroupId,
    ) -> Result<LogIndex, ProposeError> {
        let entry = ShardEntry::PrepareIntents { transaction, primary };
        let index = self.append(now, entry.encode())?;
        self.read_index_min = index;
        self.record_prepared_intents(index, transaction, primary);
        let changes = std::mem::take(&mut self.intent_changes);
        self.note_unlisted_changes(transaction, changes);
        Ok(index)
    }

    fn record_prepared_intents(&mut self, index: LogIndex, id: TransactionId, primary: GroupId) {
        let intents = self.store.tables_with_intents();
        self.ledger.prepare(
            index,
            id,
            PreparedTransaction { primary, writes: Vec::new(), intents, final_vote: None },
        );
    }

    /// Proposes the `outcome` of a prepared transaction, and returns the entry's log index. On the
    /// primary participant, this entry is the two-phase commit decision.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader, or if the decision has a receipt
    /// that is of another term or fenced.
    pub fn end_prepared(
        &mut self,
        now: Now,
        transaction: TransactionId,
        outcome: PreparedOutcome,
    ) -> Result<LogIndex, ProposeError> {
        if let PreparedOutcome::Decide { receipt: Some(Receipt { id, .. }), .. } = outcome
            && (self.leader_term != Some(id.term) || self.receipts.is_fenced(id))
        {
            return Err(ProposeError::NotLeader);
        }
        let mut tick_after = |seen| {
            self.clock.observe(seen);
            self.clock.tick(now.wall)
        };
        let (commit, stamp, others, receipt) = match outcome {
            PreparedOutcome::Abort => (None, Timestamp(0), Vec::new(), None),
            PreparedOutcome::Decide { clock, others, receipt } => {
                let stamp = tick_after(clock);
                (Some(stamp), stamp, others, receipt)
            }
            PreparedOutcome::Commit { stamp, others } => {
                (Some(tick_after(stamp)), stamp, others, None)
            }
        };
        // An entry has room for only one receipt.
        let may_share = receipt.is_none();
        let entry = ShardEntry::End { commit, transaction, others, stamp, receipt };
        let index = match self.ledger.transaction(transaction) {
            Some(TwoPhaseRecord::Prepared(prepared))
                if may_share && prepared.intents.is_empty() =>
            {
                self.append_step(now, entry.encode(), prepared.writes.len())?
            }
            _ => self.append(now, entry.encode())?,
        };
        self.end_transaction(index, &entry);
        Ok(index)
    }

    /// Applies the `End` entry at `index`, which commits or discards the writes of a prepared
    /// transaction. Returns the number of buffered row writes, which excludes intents.
    fn end_transaction(&mut self, index: LogIndex, entry: &ShardEntry) -> usize {
        let &ShardEntry::End { commit, transaction, ref others, stamp, .. } = entry else {
            return 0;
        };
        self.unlisted_changes.remove(&transaction);
        let ended = self.ledger.end(index, transaction, commit.and(Some(stamp)), others);
        let Some(prepared) = ended else { return 0 };
        self.history.note_commit(index, stamp..commit.unwrap_or_default(), &prepared);
        if !prepared.intents.is_empty() {
            self.store.decide_intents(index, commit);
            self.deferred.ended = Some((index, transaction));
        } else if let Some(timestamp) = commit {
            self.store.apply_part(index, timestamp, &prepared.writes);
        }
        prepared.writes.len()
    }

    /// Proposes deleting the two-phase commit decision records of `transactions`, which all
    /// participants have completed. Returns the entry's log index.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn forget_decisions(
        &mut self,
        now: Now,
        transactions: Vec<TransactionId>,
    ) -> Result<LogIndex, ProposeError> {
        let entry = ShardEntry::Forget { transactions };
        let index = self.append(now, entry.encode())?;
        let ShardEntry::Forget { transactions } = entry else { return Ok(index) };
        self.ledger.forget(index, &transactions);
        Ok(index)
    }

    /// Proposes one step of a bucket migration and returns the log index that must commit for the
    /// step to take effect.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn change_buckets(
        &mut self,
        now: Now,
        change: BucketChange,
    ) -> Result<LogIndex, ProposeError> {
        let is_release = matches!(change, BucketChange::Given { .. } | BucketChange::DropCopy);
        let index = self.append(now, ShardEntry::Buckets(change).encode())?;
        if is_release {
            self.last_release = index;
        }
        Ok(index)
    }

    /// Returns whether an entry that gives up the frozen buckets is logged but not yet applied.
    pub fn is_releasing_buckets(&self) -> bool {
        self.last_release > self.applied
    }

    /// Returns a prepared transaction whose writes may invalidate one of the read sets in `reads`,
    /// each paired with its snapshot timestamp. `reader` is the transaction that made the reads, if
    /// any, and is never returned.
    pub fn conflicting_prepared<'r>(
        &self,
        reader: Option<TransactionId>,
        reads: impl Iterator<Item = (&'r ReadSet, Timestamp)> + Clone,
    ) -> Option<TransactionId> {
        // Most transactions read a few keys, none of which has a prepared write. Their cost must
        // not grow with the number of prepared transactions.
        let is_unwritten = |(table, bucket, key): (TableId, basalt_base::BucketId, &[u8])| {
            self.ledger.writer_of(table, bucket, key).is_none()
        };
        let is_unaffected = |(reads, _): (&ReadSet, Timestamp)| {
            reads.listed_rows().is_some_and(|mut rows| rows.all(is_unwritten))
        };
        if reads.clone().all(is_unaffected) {
            return None;
        }
        let mut others = self.ledger.prepared().filter(|(id, _)| Some(*id) != reader);
        let touches = |prepared: &PreparedTransaction| {
            self.store.work().add(WorkKind::Validate, prepared.writes.len());
            let touches = |write| {
                reads.clone().any(|(reads, at)| reads.conflicts_with(&self.store, write, at))
            };
            let has_read = |table: &TableId| reads.clone().any(|(reads, _)| reads.has_read(*table));
            prepared.intents.iter().any(has_read) || prepared.writes.iter().any(touches)
        };
        others.find(|(_, prepared)| touches(prepared)).map(|(id, _)| id)
    }

    /// Proposes the encoded `entry` to Raft and returns its log index. The entry is marked as
    /// speculatively applied, so the caller must apply it immediately. Panics if the replica may
    /// not serve at `now`.
    fn append(&mut self, now: Now, entry: Bytes) -> Result<LogIndex, ProposeError> {
        let bytes = entry.len();
        self.append_with_size(now, entry, bytes)
    }

    /// Like [`ShardReplica::append`], for an `entry` whose writes take `bytes` when uncompressed.
    fn append_with_size(
        &mut self,
        now: Now,
        entry: Bytes,
        bytes: usize,
    ) -> Result<LogIndex, ProposeError> {
        assert!(self.may_serve(now), "write proposed while the replica may not serve");
        self.store.work().add(WorkKind::Code, bytes);
        let index = self.group.propose(entry)?;
        self.uncommitted.push(index, bytes);
        assert_eq!(index.0, self.speculated.0 + 1, "proposal follows unapplied entries");
        self.speculated = index;
        Ok(index)
    }

    /// Returns the bytes of writes in the leader's log that no quorum has acknowledged yet.
    pub fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted.bytes
    }

    /// Returns the index that must commit before a reply that may reflect any of the store is sent,
    /// or `None` if the store holds only committed data.
    pub fn uncommitted_index(&self) -> Option<LogIndex> {
        (self.speculated > self.group.committed()).then_some(self.speculated)
    }

    /// Registers `waiter` for the outcome of the entry at `index`, which this replica applied as
    /// the leader. The waiter is released immediately if the entry is committed or leadership is
    /// gone.
    pub fn add_commit_waiter(&mut self, index: LogIndex, waiter: Box<dyn CommitWaiter>) {
        self.last_awaited = self.last_awaited.max(index);
        let leads = self.leader_term == Some(self.group.term());
        match self.group.node().entry_term(index).filter(|_| leads) {
            _ if leads
                && (index <= self.group.committed()
                    || basalt_runtime::canary!(AckBeforeCommit)) =>
            {
                waiter.release(EntryOutcome::Committed);
            }
            Some(term) => self.commit_waiters.add(index, term, waiter),
            None => waiter.release(EntryOutcome::Unknown),
        }
    }

    /// Returns a completion that resolves to the outcome of the entry at `index`.
    pub fn wait_committed(
        &mut self,
        spawner: &Spawner,
        index: LogIndex,
    ) -> Completion<EntryOutcome> {
        let (completion, resolver) = spawner.completion();
        self.add_commit_waiter(index, Box::new(resolver));
        completion
    }

    /// Returns a hash of the replicated state, which is equal on all replicas at the same applied
    /// index.
    pub fn state_hash(&self) -> u64 {
        let ledger = self.ledger.digest();
        let state = [
            self.store.state_hash(),
            self.schema.0,
            self.applied_at.0,
            ledger,
            self.drafts.len() as u64,
            self.feed.digest(),
            self.applied_format().0.into(),
        ];
        xxh3_64(&state.map(u64::to_le_bytes).concat())
    }

    /// Returns the number of replies that are waiting for an entry to commit.
    pub fn commit_waiters(&self) -> usize {
        self.commit_waiters.count()
    }

    /// Resets the apply budget at the start of a turn.
    pub fn begin_turn(&mut self) {
        self.budget = ApplyBudget::PER_TURN;
        if basalt_runtime::buggify!("shard: apply two rows per turn") {
            self.budget.rows = 2;
        }
    }

    /// Returns whether a snapshot may start at `applied`: log replay is complete, no index build is
    /// running, and no intents are being resolved.
    ///
    /// None of these conditions may wait for an entry to commit, because the quorum can depend on a
    /// follower that needs the snapshot.
    pub fn can_snapshot(&self) -> bool {
        // A leader resolves intents once a quorum has the decision, which may be before its own
        // disk has persisted all of them.
        let is_resolving =
            self.store.can_resolve_intents() || self.applied < self.store.last_resolved_decision();
        self.has_replayed() && !self.is_building_indexes() && !is_resolving
    }

    /// Returns whether the store has intents that a snapshot should wait for instead of copying
    /// them. This excludes a prepared transaction, whose primary participant may be unavailable for
    /// a long time, and staged intents or deferred writes, which the log could not hold.
    pub fn has_short_lived_intents(&self) -> bool {
        let is_staged = || {
            self.store.staged_since().is_some_and(|since| since <= self.applied)
                || self.store.is_cold(TableId::DEFERRED_WRITES)
        };
        let are_long_lived = self.store.has_undecided_intents()
            && (self.ledger.has_committed_intent_prepare() || is_staged());
        self.store.has_intents() && !are_long_lived
    }

    /// Returns whether all entries that were committed at startup have been applied. Until then, a
    /// large transaction must not wait for a snapshot, because the snapshot waits for the replay.
    pub fn has_replayed(&self) -> bool {
        self.has_applied(self.replay_target)
    }

    /// Returns whether the store reflects the log up to `index`.
    pub fn has_applied(&self, index: LogIndex) -> bool {
        self.applied >= index && !self.is_loading
    }

    /// Starts a snapshot scan of the applied state. Requires [`ShardReplica::can_snapshot`].
    pub fn begin_snapshot(&mut self, meta: &SnapshotMeta) -> SnapshotScan {
        assert!(self.can_snapshot(), "snapshot started in an inconsistent state");
        // Entries without rows do not advance the store's applied index, so advance it explicitly.
        if self.store.applied() < meta.index {
            self.store.apply(meta.index, meta.ts, &[]);
        }
        self.omitted_bytes = 0;
        SnapshotScan::start(&mut self.store, meta)
    }

    /// Returns the term in which this replica acts as the leader, with that term's proposals
    /// reflected in its store. Returns `None` as soon as leadership is lost, even before
    /// speculative writes are rolled back.
    pub fn leader_term(&self) -> Option<Term> {
        self.leader_term.filter(|term| self.group.is_leader() && self.group.term() == *term)
    }

    /// Releases the in-doubt replies whose deadline has passed, with an unknown outcome.
    pub fn expire(&mut self, now: Mono) {
        self.commit_waiters.expire(now);
    }

    /// Releases all in-doubt replies with an unknown outcome, because the instance is shutting
    /// down.
    pub fn stop_waiting(&mut self) {
        self.commit_waiters.expire(Mono::NEVER);
    }

    /// Returns the time of the replica's next timer.
    pub fn next_wake(&self) -> Mono {
        self.group.next_wake().min(self.commit_waiters.next_wake())
    }

    /// Runs one turn of background work: MVCC garbage collection and the current index build.
    pub fn run_maintenance(&mut self) {
        // `applied_at` is a safe horizon, because new statements read the newest rows, and running
        // statements and snapshot scans pin the versions they need.
        let backlog_share = self.store.superseded() / GC_BACKLOG_DIVISOR;
        let budget = backlog_share.clamp(GC_ROWS_PER_TURN_MIN, GC_ROWS_PER_TURN_MAX);
        let one = self.store.superseded() > 1
            && basalt_runtime::buggify!("shard: collect one garbage row per turn");
        let budget = if one { 1 } else { budget };
        let bytes = self.store.bytes();
        self.has_garbage = self.store.gc(self.applied_at, budget);
        self.collected_bytes += bytes.saturating_sub(self.store.bytes());
        let one =
            self.is_building_indexes() && basalt_runtime::buggify!("shard: index one row per turn");
        self.build_indexes(if one { 1 } else { self.index_rows });
    }

    /// Builds one turn's share of the key directories that scans have asked for, unless
    /// `has_memory` is false. Those scans are only slower without them.
    pub fn build_directories(&mut self, has_memory: bool) {
        if has_memory {
            self.store.build_directories(TURN_ROWS);
        }
        self.is_listing_keys = has_memory && self.store.wants_directories();
    }

    /// Returns whether [`ShardReplica::run_maintenance`] should run again without delay.
    pub fn needs_maintenance(&self) -> bool {
        // A small `index_rows` imitates a large table, so such a build only advances in turns that
        // occur anyway.
        let is_build_urgent = self.index_builds.iter().any(|build| !build.is_suspended())
            && self.index_rows >= SLICE_ROWS;
        self.has_garbage || self.is_listing_keys || is_build_urgent
    }

    /// Returns whether the replica has no rows, because a snapshot is replacing them.
    pub fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Completes a [restore](ShardReplica::restore) with the `store` that has the snapshot's rows.
    pub fn finish_loading(&mut self, store: Store) {
        assert!(std::mem::take(&mut self.is_loading), "no snapshot is being loaded");
        self.replace_store(store);
    }

    fn replace_store(&mut self, store: Store) {
        let replaced = std::mem::replace(&mut self.store, store);
        self.store.free_incrementally(replaced);
    }

    /// Replaces the replica's state with a snapshot taken at log `index` and `term`, of which
    /// `position` is everything but the rows. It starts freeing the old rows, so that the new ones
    /// can take their memory, and waits for [`ShardReplica::finish_loading`]. Panics unless `index`
    /// is after the applied index.
    pub fn restore(&mut self, index: LogIndex, term: Term, position: ShardSnapshotState) {
        assert!(
            index > self.applied,
            "snapshot at {index} is not after applied index {}",
            self.applied
        );
        self.index_builds.clear();
        self.fills = FillHistory::restored(tables_of(&position.drafts));
        self.checkpoints = Checkpoints::default();
        self.drafts = position.drafts;
        self.formats = FormatHistory::new(position.format);
        self.history = Default::default();
        self.backlog.clear();
        self.after_unloaded.retain(|entry| entry.index > index);
        self.rollback_target = None;
        self.replace_store(Store::with_cold_tables(self.store.work()));
        self.is_loading = true;
        (self.mirror_log, self.schema_changed_at) = (None, index);
        self.ledger = position.ledger;
        self.clock.observe(position.applied_at.max(position.feed.clock()));
        (self.feed, self.replaced_rows) = (position.feed, ReplacedRowReads::default());
        (self.deferred, self.deferred_reads) = Default::default();
        self.applied = index;
        (self.applied_term, self.intents_term) = (term, term);
        self.applied_at = position.applied_at;
        self.schema = position.schema;
        self.catalog_fence = position.catalog_fence;
        self.speculated = index;
        self.committed_as_leader = index;
        self.commit_waiters.snapshot_installed(index);
    }
}
