//! This instance's member of its replica set: the group, the rows, and the replies held back.
//!
//! The leader executes at append and releases at commit. A write is applied to memory in the turn
//! that proposes it; its reply, and the reply of any read that could have seen it, is *gated* on the
//! log position. A follower applies when an entry is committed. Leadership lost, versions above the
//! commit index are popped, and the gates wait for what the next leader makes of their entries
//! ([`gates`](crate::group::gates)); leadership won, the whole tail is applied before the first statement.
//!
//! ```text
//!        applied            committed           speculated = last index
//!   ────────┴──────────────────┴──────────────────────┴
//!   emitted by raft            gates open up to here   gates wait
//! ```
//!
//! `applied` trails `committed` where the leader's own disk is slower than those of a majority. A snapshot is of `applied`.
//!
//! Schema entries are never speculated: they take effect when they are committed, and writes behind
//! one wait for that. An index takes its time beyond that: see [`index_build`](super::index_build).
//!
//! A turn applies, undoes and resolves [`TURN_ROWS`] rows; what is left waits for the next one, which comes at once.
//! Only what a leader writes itself is applied in the turn that proposes it, and it is no more than that: larger
//! transactions are several entries ([`write_intents`](ShardMember::write_intents)).

mod apply;
mod schema;

use std::collections::{BTreeSet, VecDeque};

use basalt_base::{
    CatalogVersion, GroupId, LogIndex, SqlError, TableId, Term, Timestamp, TransactionId,
};
use basalt_consensus::group::Group;
use basalt_consensus::group::commit_waiters::{Gated, Gates, Release};
use basalt_consensus::raft::{Entry, ProposeError};
use basalt_exec::slice::SLICE_ROWS;
use basalt_runtime::{Completion, Mono, Now, Spawner, WorkKind};
use basalt_storage::Store;
use basalt_storage::snapshot::{SnapshotMeta, SnapshotScan};
use basalt_types::RowWrite;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::index_build::IndexBuild;
use crate::txn::ledger::{BucketChange, Prepared};
use crate::txn::{Clock, Ledger, ReadSet, ShardEntry};

/// Rows with superseded versions, or dropped ones, that are freed in one turn: as many as a statement looks
/// at. Long statements together leave no more behind in a turn.
const GARBAGE_PER_TURN: usize = SLICE_ROWS;
/// Many statements that are done in their first slice can leave more behind in one turn: then this part of
/// what waits is freed, so that what waits stays below so many times what a turn leaves behind.
const GARBAGE_PART: usize = 16;
/// Rows freed in one turn at most, two milliseconds of work: more than its statements can leave behind.
const GARBAGE_PER_TURN_MAX: usize = 2 * SLICE_ROWS;

/// Rows that are applied, undone or resolved in one turn: about a millisecond of work.
pub const TURN_ROWS: usize = 1_000;
/// Bytes of entries that are applied in one turn.
pub const TURN_BYTES: usize = 256 << 10;

/// The member.
pub struct ShardMember {
    pub group: Group,
    pub store: Store,
    /// The buckets that are served here, and the transactions over several replica sets.
    pub ledger: Ledger,
    pub clock: Clock,
    /// Everything up to here was committed, emitted by raft and applied.
    pub applied: LogIndex,
    /// Term of the entry at `applied`.
    pub applied_term: Term,
    /// Timestamp of the newest write up to `applied`.
    pub applied_at: Timestamp,
    /// The schema version of the newest schema entry up to `applied`.
    pub schema: CatalogVersion,
    /// The schema change that was refused last, and why.
    pub refused: Option<(CatalogVersion, SqlError)>,
    /// Writes up to here are in the store; at least `applied`.
    speculated: LogIndex,
    /// The term this member leads, once it has begun to act on it.
    leading: Option<Term>,
    /// Committed while this member led: memory shows exactly these entries, whatever a later leader
    /// put behind them.
    settled: LogIndex,
    gates: Gates,
    /// The index that the newest schema entry asks for, until it is built and judged.
    building: Option<IndexBuild>,
    /// Tables that [nobody may write to](crate::topology::ddl::SchemaOp::Close).
    closed: BTreeSet<TableId>,
    /// Rows of it that are looked at in one turn.
    index_rows: usize,
    /// There is more to free already.
    has_garbage: bool,
    uncommitted: Uncommitted,
    /// Committed entries that wait to be applied.
    backlog: VecDeque<Entry>,
    /// Entries up to here were known to be committed when this member started.
    replays_to: LogIndex,
    /// What is above it is being undone: its lead was lost. Nothing is applied meanwhile.
    undoing_to: Option<LogIndex>,
    /// Term of the intents in the store.
    intents_term: Term,
    /// A snapshot is due: no large transaction begins before it has.
    pub snapshot_is_due: bool,
    budget: Budget,
}

/// What may still be applied in this turn.
#[derive(Debug, Default)]
struct Budget {
    rows: usize,
    bytes: usize,
}

impl Budget {
    const OF_TURN: Budget = Budget { rows: TURN_ROWS, bytes: TURN_BYTES };

    fn is_spent(&self) -> bool {
        self.rows == 0 || self.bytes == 0
    }

    fn spend(&mut self, rows: usize, bytes: usize) {
        self.rows = self.rows.saturating_sub(rows.max(1));
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Bytes of writes in this leader's log that are not known to be committed.
#[derive(Debug, Default)]
struct Uncommitted {
    /// Positions and bytes, in log order.
    entries: VecDeque<(LogIndex, u64)>,
    bytes: u64,
}

impl Uncommitted {
    fn push(&mut self, index: LogIndex, bytes: usize) {
        self.entries.push_back((index, bytes as u64));
        self.bytes += bytes as u64;
    }

    /// Everything up to `index` is committed.
    fn committed(&mut self, index: LogIndex) {
        while let Some((at, bytes)) = self.entries.front().copied()
            && at <= index
        {
            self.entries.pop_front();
            self.bytes -= bytes;
        }
    }
}

impl std::fmt::Debug for ShardMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "ShardMember({:?}, applied {}, speculated {})",
            self.group, self.applied, self.speculated
        )
    }
}

/// What a snapshot of a shard says besides its rows.
#[derive(Clone, Debug, Default)]
pub struct ShardPosition {
    pub applied_at: Timestamp,
    pub schema: CatalogVersion,
    pub ledger: Ledger,
    pub closed: BTreeSet<TableId>,
}

impl ShardMember {
    pub fn new(
        group: Group,
        store: Store,
        applied: LogIndex,
        applied_term: Term,
        position: ShardPosition,
        index_rows: usize,
    ) -> ShardMember {
        let replays_to = group.committed();
        let mut clock = Clock::default();
        clock.observe(position.applied_at);
        ShardMember {
            group,
            store,
            ledger: position.ledger,
            clock,
            applied,
            applied_term,
            applied_at: position.applied_at,
            schema: position.schema,
            refused: None,
            speculated: applied,
            leading: None,
            settled: applied,
            gates: Gates::default(),
            building: None,
            closed: position.closed,
            index_rows,
            has_garbage: false,
            uncommitted: Uncommitted::default(),
            backlog: VecDeque::new(),
            replays_to,
            undoing_to: None,
            intents_term: Term(0),
            snapshot_is_due: false,
            budget: Budget::OF_TURN,
        }
    }

    /// Whether statements may run here at `now`: this member leads, under a lease, and its memory
    /// shows everything in its log.
    pub fn may_serve(&self, now: Now) -> bool {
        self.leading == Some(self.group.term())
            && self.group.may_serve(now.mono)
            && self.undoing_to.is_none()
            && self.speculated >= self.group.last_index()
    }

    /// Whether memory shows entries that are not applied yet.
    pub fn is_ahead(&self) -> bool {
        self.speculated > self.applied
    }

    /// Appends the writes of one transaction and applies them to memory. The reply must be gated on
    /// the index that is returned.
    ///
    /// # Errors
    /// This member does not lead; nothing was done.
    pub fn write(&mut self, now: Now, writes: &[RowWrite]) -> Result<LogIndex, ProposeError> {
        let timestamp = self.clock.tick(now.wall);
        let index = self.append(now, ShardEntry::encode_write(timestamp, writes))?;
        self.store.apply(index, timestamp, writes);
        Ok(index)
    }

    /// As [`ShardMember::write`], of a transaction that is still to be decided. There must be no intents of another.
    pub fn write_intents(
        &mut self,
        now: Now,
        writes: &[RowWrite],
    ) -> Result<LogIndex, ProposeError> {
        let index = self.append(now, ShardEntry::encode_intents(writes))?;
        self.intents_term = self.group.term();
        self.store.put_intents(index, writes);
        Ok(index)
    }

    /// Appends the decision about all intents: written now, or never.
    ///
    /// # Errors
    /// This member does not lead; nothing was decided.
    pub fn decide_intents(&mut self, now: Now, commit: bool) -> Result<LogIndex, ProposeError> {
        let commit = commit.then(|| self.clock.tick(now.wall));
        let index = self.append(now, ShardEntry::Decision { commit }.encode())?;
        self.store.decide_intents(index, commit);
        Ok(index)
    }

    /// Prepares a transaction over several replica sets: what it has written here waits for the decision of `anchor`.
    ///
    /// # Errors
    /// This member does not lead; nothing was done.
    pub fn prepare(
        &mut self,
        now: Now,
        transaction: TransactionId,
        anchor: GroupId,
        writes: Vec<RowWrite>,
    ) -> Result<LogIndex, ProposeError> {
        let entry = ShardEntry::Prepare { transaction, anchor, writes };
        let index = self.append(now, entry.encode())?;
        let ShardEntry::Prepare { writes, .. } = entry else { return Ok(index) };
        let prepared = Prepared { anchor, writes, intents: BTreeSet::new() };
        self.ledger.prepare(index, transaction, prepared);
        Ok(index)
    }

    /// As [`ShardMember::prepare`], of a transaction whose writes are the intents in the store.
    pub fn prepare_intents(
        &mut self,
        now: Now,
        transaction: TransactionId,
        anchor: GroupId,
    ) -> Result<LogIndex, ProposeError> {
        let entry = ShardEntry::PrepareIntents { transaction, anchor };
        let index = self.append(now, entry.encode())?;
        self.show_prepared_intents(index, transaction, anchor);
        Ok(index)
    }

    fn show_prepared_intents(&mut self, index: LogIndex, id: TransactionId, anchor: GroupId) {
        let intents = self.store.tables_with_intents();
        self.ledger.prepare(index, id, Prepared { anchor, writes: Vec::new(), intents });
    }

    /// Ends a transaction that is prepared: its writes are visible from here on, or never. At its anchor that is the
    /// decision, and `others` have to be told.
    ///
    /// # Errors
    /// As [`ShardMember::prepare`].
    pub fn end_prepared(
        &mut self,
        now: Now,
        transaction: TransactionId,
        commit: bool,
        others: Vec<GroupId>,
    ) -> Result<LogIndex, ProposeError> {
        let timestamp = commit.then(|| self.clock.tick(now.wall));
        let entry = ShardEntry::End { commit: timestamp, transaction, others };
        let index = self.append(now, entry.encode())?;
        let ShardEntry::End { others, .. } = entry else { return Ok(index) };
        self.end_transaction(index, transaction, timestamp, &others);
        Ok(index)
    }

    /// Makes what was prepared visible as of `commit`, or drops it; gives how many rows that were.
    fn end_transaction(
        &mut self,
        index: LogIndex,
        transaction: TransactionId,
        commit: Option<Timestamp>,
        others: &[GroupId],
    ) -> usize {
        let ended = self.ledger.end(index, transaction, commit.is_some(), others);
        let Some(prepared) = ended else { return 0 };
        if !prepared.intents.is_empty() {
            self.store.decide_intents(index, commit);
        } else if let Some(timestamp) = commit {
            self.store.apply(index, timestamp, &prepared.writes);
        }
        prepared.writes.len()
    }

    /// Forgets decisions that everybody has carried out.
    ///
    /// # Errors
    /// As [`ShardMember::prepare`].
    pub fn forget(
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

    /// Appends a change of buckets, which takes effect when it is committed.
    ///
    /// # Errors
    /// As [`ShardMember::prepare`].
    pub fn change_buckets(
        &mut self,
        now: Now,
        change: BucketChange,
    ) -> Result<LogIndex, ProposeError> {
        self.append(now, ShardEntry::Buckets(change).encode())
    }

    /// A prepared transaction, but `who`, that may change one of these reads, each as of its time.
    pub fn prepared_over<'r>(
        &self,
        who: Option<TransactionId>,
        reads: impl Iterator<Item = (&'r ReadSet, Timestamp)> + Clone,
    ) -> Option<TransactionId> {
        let mut others = self.ledger.prepared().filter(|(id, _)| Some(*id) != who);
        let touches = |prepared: &Prepared| {
            self.store.work().add(WorkKind::Validate, prepared.writes.len());
            let touches = |write| {
                reads.clone().any(|(reads, at)| reads.is_touched_by(&self.store, write, at))
            };
            let has_read = |table: &TableId| reads.clone().any(|(reads, _)| reads.has_read(*table));
            prepared.intents.iter().any(has_read) || prepared.writes.iter().any(touches)
        };
        let found = others.find(|(_, prepared)| touches(prepared)).map(|(id, _)| id);
        found.filter(|_| !basalt_runtime::canary!(ReadPastPrepared))
    }

    /// Appends an entry that the caller applies at once.
    fn append(&mut self, now: Now, entry: Bytes) -> Result<LogIndex, ProposeError> {
        assert!(self.may_serve(now), "a write while this member may not serve");
        let bytes = entry.len();
        self.store.work().add(WorkKind::Code, bytes);
        let index = self.group.propose(entry)?;
        self.uncommitted.push(index, bytes);
        assert_eq!(index.0, self.speculated.0 + 1, "a proposal behind entries not applied");
        self.speculated = index;
        Ok(index)
    }

    /// Bytes of writes in this leader's log that no majority has confirmed.
    pub fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted.bytes
    }

    /// The position a reply must wait for, if it may show anything that is not committed yet.
    pub fn unsettled(&self) -> Option<LogIndex> {
        (self.speculated > self.group.committed()).then_some(self.speculated)
    }

    /// Tells `waiter` how the entry at `index` ends, which this member shows as its group's leader.
    pub fn gate(&mut self, index: LogIndex, waiter: Box<dyn Gated>) {
        let leads = self.leading == Some(self.group.term());
        match self.group.node().entry_term(index).filter(|_| leads) {
            _ if leads
                && (index <= self.group.committed()
                    || basalt_runtime::canary!(AckBeforeCommit)) =>
            {
                waiter.release(Release::Committed);
            }
            Some(term) => self.gates.add(index, term, waiter),
            None => waiter.release(Release::Lost),
        }
    }

    /// As a completion.
    pub fn wait_committed(&mut self, spawner: &Spawner, index: LogIndex) -> Completion<Release> {
        let (completion, resolver) = spawner.completion();
        self.gate(index, Box::new(resolver));
        completion
    }

    /// A hash over what every replica has alike once it applied as far as this one.
    pub fn state_hash(&self) -> u64 {
        let ledger = self.ledger.digest();
        let state = [self.store.state_hash(), self.schema.0, self.applied_at.0, ledger];
        xxh3_64(&state.map(u64::to_le_bytes).concat())
    }

    /// How many wait for a position.
    pub fn gates(&self) -> usize {
        self.gates.count()
    }

    /// Begins a turn.
    pub fn begin_turn(&mut self) {
        self.budget = Budget::OF_TURN;
        if basalt_runtime::buggify!("shard: two rows a turn") {
            self.budget.rows = 2;
        }
    }

    /// Whether what is applied is a state for a snapshot: the log from before the start is replayed, no index is half
    /// built, and no transaction half applied or half written, unless it is prepared: its anchor may be away for long.
    pub fn is_at_rest(&self) -> bool {
        let is_prepared = || self.store.has_open_intents() && self.ledger.has_settled_intents();
        let is_half_written = self.store.has_intents() && !is_prepared();
        // A leader resolves intents once a majority has the decision, which may be before its own disk has them all.
        let is_half_applied = self.applied < self.store.last_resolved_decision();
        self.has_replayed() && self.building.is_none() && !is_half_written && !is_half_applied
    }

    /// Whether everything is applied that was known to be committed when this member started. A large transaction in it
    /// must not wait for a snapshot, which waits for all of it.
    pub fn has_replayed(&self) -> bool {
        self.applied >= self.replays_to
    }

    /// Begins a snapshot of what is applied. Only [at rest](ShardMember::is_at_rest).
    pub fn begin_snapshot(&mut self, meta: &SnapshotMeta) -> SnapshotScan {
        assert!(self.is_at_rest(), "a snapshot in the middle of something");
        // Entries without rows leave no trace in the store: tell it how far the log has come.
        if self.store.applied() < meta.index {
            self.store.apply(meta.index, meta.ts, &[]);
        }
        SnapshotScan::start(&mut self.store, meta)
    }

    /// The term this member acts as the leader of: its memory shows everything that term appended.
    /// `None` from the moment it has lost the lead, also before it has given up what it showed.
    pub fn leading(&self) -> Option<Term> {
        self.leading.filter(|term| self.group.is_leader() && self.group.term() == *term)
    }

    /// Gives up those that have waited for too long for what became of a lost lead's entries.
    pub fn expire(&mut self, now: Mono) {
        self.gates.expire(now);
    }

    /// This instance is about to stop: whoever waits for a lost lead's entries is told what is known.
    pub fn stop_waiting(&mut self) {
        self.gates.expire(Mono::NEVER);
    }

    /// When this member should be looked at next, at the latest.
    pub fn next_wake(&self) -> Mono {
        self.group.next_wake().min(self.gates.next_wake())
    }

    /// Runs in every housekeeping turn: frees what nobody reads any more, and goes on with the index that is being
    /// built.
    pub fn tidy(&mut self) {
        // Statements begin with the newest rows; those that go on, and snapshots being scanned, hold what
        // they need.
        let part = self.store.superseded() / GARBAGE_PART;
        let budget = part.clamp(GARBAGE_PER_TURN, GARBAGE_PER_TURN_MAX);
        let one =
            self.store.superseded() > 1 && basalt_runtime::buggify!("shard: one row of garbage");
        let budget = if one { 1 } else { budget };
        self.has_garbage = self.store.gc(self.applied_at, budget);
        let one = self.building.is_some() && basalt_runtime::buggify!("shard: one row of an index");
        self.build_index(if one { 1 } else { self.index_rows });
    }

    /// Whether [`ShardMember::tidy`] has more to do at once.
    pub fn is_untidy(&self) -> bool {
        // Where a few rows stand for many, the building takes the turns that come by themselves.
        let presses = self.building.is_some() && self.index_rows >= SLICE_ROWS;
        self.has_garbage || presses
    }

    /// Takes over the state of a snapshot.
    pub fn restore(&mut self, store: Store, index: LogIndex, term: Term, position: ShardPosition) {
        assert!(index > self.applied, "a snapshot at {index} behind {}", self.applied);
        self.building = None;
        self.closed = position.closed;
        self.backlog.clear();
        self.undoing_to = None;
        let replaced = std::mem::replace(&mut self.store, store);
        self.store.free(replaced);
        self.ledger = position.ledger;
        self.clock.observe(position.applied_at);
        self.applied = index;
        self.applied_term = term;
        self.applied_at = position.applied_at;
        self.schema = position.schema;
        self.speculated = index;
        self.settled = index;
        self.gates.restored(index);
    }
}
