//! The leader's state of multi-statement transactions, which use optimistic concurrency control.
//!
//! A transaction reads from an MVCC snapshot and buffers its writes in a private store that
//! overlays the rows. At commit, its read set is validated against the writes since its snapshot.
//! If none conflicts, its writes are proposed as one log entry, so the transaction behaves as if it
//! had run entirely in that turn. This provides strict serializability without relying on clocks.
//!
//! ```text
//!   BEGIN
//!   SELECT … WHERE id = 1    snapshot 70; reads {1}
//!   UPDATE … WHERE id = 2    others wrote 3, 4: snapshot refreshed to 90; reads {1, 2}; locks 2
//!   COMMIT                   others wrote 5: one entry with row 2, at the current timestamp
//! ```
//!
//! Each statement refreshes the snapshot if the read set is still valid, so statements rarely see
//! stale data and few transactions abort. If the refresh fails, a read-only transaction continues
//! on its old snapshot and succeeds, whereas a transaction that writes fails immediately with
//! SQLSTATE `40001`.
//!
//! Modified rows are locked against other writers ([`RowLocks`]). A transaction at READ COMMITTED
//! relies on its locks instead of a read set, as the `read_committed` module explains.
//!
//! This state exists only in the leader's memory and for one term, so a leader change aborts the
//! transaction. A transaction whose snapshot falls too far behind is also aborted, because the
//! versions it pins consume memory.
//!
//! A delayed request may arrive after intervening leader changes and start a second copy of a
//! transaction that the client has since continued elsewhere. Each request therefore names the
//! first attempt that received a response, and a leader only continues the copy that this attempt
//! started:
//!
//! ```text
//!   client         A leads      B leads                A leads again
//!   UPDATE 1  ──1──────────────────────────────────────► started by 1: row 1
//!             ──2──────────────► started by 2: row 1
//!   UPDATE 2  ──3, first 2─────► row 2
//!   COMMIT    ──3, first 2─────────────────────────────► 40001: row 2 is missing
//! ```
//!
//! Each request also states how many earlier statements remain in effect, so
//! `ROLLBACK TO SAVEPOINT` needs no message of its own.
//!
//! Schema changes wait for the transactions that have written to their tables ([`TableLocks`]),
//! except that a nonunique index can be added under them. A transaction that has only read a table
//! continues under its new definition, unless its rows were replaced or an index was dropped.

mod bucket_users;
mod conflict_detail;
mod draft_view;
mod follower;
mod global_writes;
mod locking;
mod overlay;
mod read_committed;
mod retained_snapshots;
mod rollback;
mod shared_snapshot;
mod snapshot_switch;
mod spill;
mod spill_state;
mod table_uses;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_base::{
    BucketId, InstanceId, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, Timestamp,
    TransactionId, TransactionProgress,
};
use basalt_cluster::activity::LockHolder;
use basalt_exec::{ConstraintMode, ConstraintModes, DeferredFkCheck, Memory};
use basalt_runtime::{Mono, WorkMeter};
use basalt_storage::{AsOf, GcPin, Store};
use basalt_types::RowWrite;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableRef;
use bytes::Bytes;
use itertools::Itertools;

use super::row_locks::{LockKey, RowLocks};
use crate::reader::{BATCH_BITS, Dependency, writes_ts_after};
use crate::replica::{ShardReplica, TURN_BYTES, TURN_ROWS};
use crate::table_locks::TableLocks;
use crate::txn::ReadSet;
pub use spill_state::{SpillLimits, SpillTask};

/// A transaction is aborted if more than this many row writes follow its snapshot.
const SNAPSHOT_LAG_MAX: usize = 1_000_000;

/// The number of row writes after a transaction's snapshot beyond which the transaction is aborted
/// when memory is low. Replaces [`SNAPSHOT_LAG_MAX`].
const SNAPSHOT_LAG_LOW_MEMORY_MAX: usize = 10_000;

/// The maximum number of buffered rows that one turn checks or indexes for a new table definition.
const REDEFINED_ROWS_MAX: u64 = 5_000;

/// The approximate memory cost of one row lock in bytes.
const LOCK_BYTES: usize = 160;

/// The idle time after which the leader asks whether a transaction that blocks others is still
/// open. Replaces the longer [`IDLE_PROBE_INTERVAL`].
const BLOCKER_PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The idle time after which the leader asks a transaction's instance whether the transaction is
/// still open, because the message that ended it may have been lost.
pub const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The number of unanswered liveness probes after which a transaction is considered abandoned.
const UNANSWERED_MAX: u32 = 2;

/// The open transactions on this leader, and the ids of the transactions started by this instance's
/// clients.
#[derive(Debug, Default)]
pub struct Transactions {
    open: BTreeMap<TransactionId, OpenTransaction>,
    pub locks: RowLocks,
    pub table_locks: TableLocks,
    /// The counter from which local transaction ids are allocated.
    next: u64,
    /// The numbers of the open transactions that this instance's clients started.
    begun: BTreeSet<u64>,
    /// The transactions that are about to take a global snapshot, each with the time at which it
    /// pinned the buckets.
    bucket_pins: BTreeMap<TransactionId, Mono>,
    /// The [`BucketHold`]s, some of which may have been dropped.
    holds: Vec<Weak<(TransactionId, Mono)>>,
    /// The maximum number of rows in one log entry, or `None` for [`TURN_ROWS`].
    entry_rows: Option<usize>,
}

/// A guard that makes bucket handovers wait for a statement that runs for several turns, whose
/// reads are not recorded yet. It has the statement's transaction and start time.
#[derive(Debug)]
pub struct BucketHold {
    _statement: Rc<(TransactionId, Mono)>,
}

/// A transaction or statement that a handover of some buckets would abort or restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BucketUser {
    pub id: TransactionId,
    /// The time at which it began on this leader, if that is known.
    pub since: Option<Mono>,
    /// Whether the buckets may be handed over regardless. This is false for prepared writes and
    /// schema changes, which can no longer detect it.
    pub is_abortable: bool,
}

/// The open transactions that a handover affects even if they have not used its buckets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlsoAffected {
    None,
    /// The serializable ones, which read without a global snapshot if this replica set has all rows
    /// of their database.
    Serializable,
    /// All, because the replica set is about to leave the cluster.
    All,
}

/// The leader's state of one open transaction.
#[derive(Debug)]
struct OpenTransaction {
    /// The leader term in which the transaction started, or `None` if a follower holds it.
    term: Option<Term>,
    opened_at: Mono,
    /// The number of the statement attempt that opened the transaction on this leader. If the
    /// client reports a different first attempt, the original state was lost and this one may lack
    /// statements.
    started_by: u64,
    /// The number of the latest statement attempt.
    attempt: u64,
    /// The snapshot timestamp. All reads so far are valid as of this timestamp.
    snapshot_ts: Timestamp,
    /// Whether a concurrent write has invalidated the read set. The snapshot then stays fixed and
    /// the transaction can only read.
    is_invalidated: bool,
    /// Whether any transaction was prepared when the snapshot was taken. Its writes may already
    /// have been visible elsewhere, so the snapshot must not be used once it cannot be refreshed.
    had_prepared: bool,
    /// The store's table change counter at the snapshot. Tables created or rewritten later have no
    /// rows in the snapshot.
    table_changes: u64,
    /// The pin on the snapshot. At READ COMMITTED, it is `None` between statements.
    gc_pin: Option<GcPin>,
    is_read_committed: bool,
    /// Whether some written rows were not locked, because there are too many.
    has_unlocked_writes: bool,
    /// At READ COMMITTED, the number of bucket ownership changes that are known not to have moved
    /// any locked row.
    locks_checked_at: u64,
    /// Whether the snapshot is part of a global snapshot, taken while writers were paused on all
    /// replica sets. Such a snapshot is never refreshed.
    is_pinned: bool,
    /// The read set, excluding the latest attempt's reads while that attempt may still be retried.
    reads: ReadSet,
    latest: LatestReads,
    retained: retained_snapshots::RetainedSnapshots,
    /// The number of bucket ownership changes on this replica set when the snapshot was taken.
    /// Validation uses it to find buckets that have migrated since.
    bucket_changes: u64,
    /// The transaction's uncommitted writes. In place of a log index, each carries its statement
    /// and batch number ([`write_position`]), so that statements can be rolled back.
    writes: Store,
    /// The entries that `writes` depend on, at most one per table.
    dependencies: Vec<Dependency>,
    /// The bytes of the keys and rows that would be committed.
    write_bytes: usize,
    /// The number of each statement that has buffered writes, in ascending order, with the value of
    /// `write_bytes` before it.
    write_bytes_before: Vec<(u64, usize)>,
    spill: spill_state::SpillState,
    /// The foreign key checks deferred until commit, each with the number of the statement that
    /// caused it.
    deferred_checks: Vec<(u64, DeferredFkCheck)>,
    /// The `SET CONSTRAINTS` history: each setting applies after the statement with the given
    /// number.
    constraint_modes: Vec<(u64, ConstraintModes)>,
    /// The number of the last statement that completed successfully.
    last: u64,
    /// Whether the buffered writes include batches of a statement that has not completed. They are
    /// rolled back unless that statement completes.
    has_partial_statement: bool,
    /// Whether [`Transactions::roll_back_slice`] has begun a rollback that is not yet complete. No
    /// write may be buffered until it is.
    is_rolling_back: bool,
    /// The progress of the rollback that [`Transactions::begin_rollback`] has left unfinished.
    rollback_target: Option<TransactionProgress>,
    /// The [`Store::incompatible_since`] value of each table at its first use. A different value
    /// now means that the table was changed incompatibly.
    table_versions: BTreeMap<TableId, Option<u64>>,
    table_uses: table_uses::TableUses,
    /// The store's table change counter when the latest attempt began.
    attempt_table_changes: u64,
    draft: DraftView,
    /// The value of `Ledger::copied_at` when the transaction's writes to global tables were last
    /// known to reach every copy.
    copies_checked_at: LogIndex,
    /// The memory reservation for the read set, buffered writes and locks.
    memory: Memory,
    /// The time of the last statement or liveness probe.
    last_contact: Mono,
    /// The number of consecutive liveness probes without a response.
    unanswered: u32,
}

/// The reads of the latest attempt of a statement that another instance coordinates. They are
/// discarded if the attempt is retried.
#[derive(Debug, Default)]
struct LatestReads {
    attempt: u64,
    reads: ReadSet,
    /// The number of the attempt's statement. Maintained only at READ COMMITTED, like
    /// `removed_keys`.
    statement: u64,
    /// The parent keys that the attempt removes, which no row may have started to reference since
    /// the snapshot.
    removed_keys: BTreeSet<LockKey>,
    /// The number of the attempt's last [`Transactions::unlock`], or 0.
    last_unlock: u64,
}

/// The result of validating a transaction's read set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadValidity {
    Valid,
    /// Only reads of the current statement were invalidated, so retrying the statement may succeed.
    StatementOutdated,
    /// Reads of an earlier statement were invalidated, so the transaction cannot commit writes.
    Invalidated,
}

impl OpenTransaction {
    /// Opens the transaction that `progress` identifies, with a snapshot of the newest commit.
    fn new(
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        now: Mono,
        memory: Memory,
    ) -> OpenTransaction {
        let newest = shard.newest_timestamp();
        let gc_pin = Some(shard.store.pin(AsOf::ts(newest)));
        OpenTransaction {
            term: shard.leader_term(),
            opened_at: now,
            started_by: progress.attempt,
            attempt: progress.attempt,
            snapshot_ts: newest,
            is_invalidated: false,
            had_prepared: shard.ledger.has_prepared(),
            table_changes: shard.store.table_changes(),
            gc_pin,
            is_read_committed: progress.is_read_committed,
            has_unlocked_writes: false,
            locks_checked_at: shard.ledger.changes(),
            is_pinned: false,
            reads: ReadSet::default(),
            latest: LatestReads::default(),
            retained: Default::default(),
            bucket_changes: shard.ledger.changes(),
            writes: Store::with_work(shard.store.work()),
            dependencies: Vec::new(),
            write_bytes: 0,
            write_bytes_before: Vec::new(),
            spill: spill_state::SpillState::default(),
            deferred_checks: Vec::new(),
            constraint_modes: Vec::new(),
            last: 0,
            has_partial_statement: false,
            is_rolling_back: false,
            rollback_target: None,
            table_versions: BTreeMap::new(),
            table_uses: Default::default(),
            attempt_table_changes: shard.store.table_changes(),
            draft: DraftView::default(),
            copies_checked_at: LogIndex(0),
            memory,
            last_contact: now,
            unanswered: 0,
        }
    }

    /// Returns whether this leader has every statement that the client, according to `progress`,
    /// has run on this replica set. This is false if the state was lost and then recreated by a
    /// delayed request.
    fn is_complete(&self, progress: TransactionProgress) -> bool {
        let is_acknowledged = progress.first_answered.is_none_or(|first| first == self.started_by);
        // A follower never recreates a transaction, and `progress` may describe the leader's part.
        let is_complete =
            self.term.is_none() || is_acknowledged && progress.last_statement <= self.last;
        if !is_complete {
            basalt_runtime::sometimes!(
                "transaction: a delayed statement started an incomplete copy"
            );
        }
        is_complete
    }

    /// Returns whether the transaction has not yet completed a statement, recorded a read or pinned
    /// its snapshot on this leader.
    fn is_new(&self) -> bool {
        let has_read = !self.reads.is_empty() || !self.latest.reads.is_empty();
        self.last == 0 && !has_read && !self.is_pinned
    }

    /// Validates the read set against the writes and bucket migrations since the snapshot.
    fn validity(&mut self, shard: &ShardReplica) -> ReadValidity {
        let holds = |reads: &ReadSet| {
            let has_moved = || shard.ledger.changed_since(self.bucket_changes, reads.buckets());
            // The change may have committed already, and its writes are in other storage.
            let is_replaced = |table| reads.has_read(table) && !self.draft.contains(table);
            reads.is_empty()
                || !shard.tables_being_replaced().any(is_replaced)
                    && !has_moved()
                    && reads.is_valid_since(&shard.store, self.snapshot_ts)
        };
        self.is_invalidated = self.is_invalidated || !holds(&self.reads);
        match (self.is_invalidated, holds(&self.latest.reads)) {
            (true, _) => ReadValidity::Invalidated,
            (false, true) => ReadValidity::Valid,
            (false, false) => ReadValidity::StatementOutdated,
        }
    }

    /// Moves the snapshot to the newest commit. All reads must be valid.
    fn advance_snapshot(&mut self, shard: &mut ShardReplica) {
        (self.snapshot_ts, self.bucket_changes) =
            (shard.newest_timestamp(), shard.ledger.changes());
        self.gc_pin = Some(shard.store.pin(AsOf::ts(self.snapshot_ts)));
        self.had_prepared = shard.ledger.has_prepared();
        self.table_changes = shard.store.table_changes();
    }

    /// Updates the reads for a request that carries `progress`, as the isolation level requires.
    ///
    /// # Errors
    /// Those of [`OpenTransaction::continue_read_committed`].
    fn continue_at(
        &mut self,
        shard: &ShardReplica,
        locks: &RowLocks,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        if self.is_read_committed {
            return self.continue_read_committed(shard, locks, progress);
        }
        self.merge_latest_reads(progress);
        Ok(())
    }

    /// Merges the previous attempt's reads into the read set, or discards them if `progress` shows
    /// that the attempt was retried.
    fn merge_latest_reads(&mut self, progress: TransactionProgress) {
        if self.latest.attempt == progress.attempt {
            return;
        }
        let next = LatestReads { attempt: progress.attempt, ..LatestReads::default() };
        let before = std::mem::replace(&mut self.latest, next);
        let (first, end) = progress.void_attempts;
        if !(first..end).contains(&before.attempt) {
            self.reads.absorb(before.reads);
        }
    }

    /// Returns the (old, current) definitions of the written tables whose version has changed.
    fn redefined<'s>(
        &'s self,
        store: &'s Store,
    ) -> impl Iterator<Item = (&'s TableRef, &'s TableRef)> {
        let now = |own: &'s TableRef| Some((own, store.table(own.id)?));
        let committed = self.writes.tables().filter(|own| !self.draft.contains(own.id));
        committed.filter_map(now).filter(|(own, now)| own.version != now.version)
    }

    /// Migrates the buffered writes to the current table definitions and builds their new indexes.
    ///
    /// # Errors
    /// SQLSTATE `40001` if there are too many rows to index in one turn.
    fn refresh_table_definitions(&mut self, store: &Store) -> SqlResult<()> {
        let has_new_index = |own: &TableRef, now: &TableRef| now.indexes.len() > own.indexes.len();
        let is_large = |table: &TableRef| self.writes.table_keys(table.id) > REDEFINED_ROWS_MAX;
        let redefined: Vec<(bool, TableRef)> = self
            .redefined(store)
            .map(|(own, now)| (has_new_index(own, now) && is_large(own), now.clone()))
            .collect();
        for (is_too_large, table) in redefined {
            if is_too_large {
                return Err(conflict("an index was added to a table to which it wrote many rows"));
            }
            basalt_runtime::sometimes!(
                "transaction: buffered writes follow a concurrent schema change"
            );
            self.writes.alter_table(table);
            self.spill.note_change();
        }
        Ok(())
    }

    /// Returns the size in bytes of the write set after adding `writes`.
    fn write_bytes_with(&self, writes: &[RowWrite]) -> usize {
        let newest = |w: &RowWrite| self.writes.get(w.table, w.bucket, &w.key, Timestamp::MAX);
        let replaced = writes.iter().filter_map(|write| {
            let row = newest(write)?.row;
            Some(write.key.len() + row.map_or(0, <[u8]>::len))
        });
        let added: usize = writes.iter().map(size_of_write).sum();
        (self.write_bytes + added).saturating_sub(replaced.sum())
    }
}

/// Returns the pseudo log index for write batch number `part` of statement number `statement`. It
/// orders a transaction's buffered writes, so that they can be rolled back by statement.
fn write_position(statement: u64, part: u64) -> LogIndex {
    assert!(part >> BATCH_BITS == 0, "statement batch number {part} is out of range");
    LogIndex(statement << BATCH_BITS | part)
}

/// Returns the timestamp at which the statement of `progress` reads its transaction's buffered writes.
pub fn own_writes_ts(progress: &TransactionProgress) -> Timestamp {
    writes_ts_after(progress.snapshot.command_id)
}

/// Returns the size of a write's key and row in bytes.
pub fn size_of_write(write: &RowWrite) -> usize {
    write.key.len() + write.row.as_ref().map_or(0, Bytes::len)
}

/// The part of an open transaction's state that concerns its own schema changes.
#[derive(Debug, Default)]
struct DraftView {
    /// The draft's definition of each relation. Its `id` is that of the stored table.
    definitions: BTreeMap<TableId, TableRef>,
    /// The stored tables that the view has pointed to.
    storage: BTreeSet<TableId>,
    /// The committed tables among them. Other transactions can write to one that only gets a
    /// nonunique index, and can redefine it after a rollback to a savepoint.
    shared: BTreeSet<TableId>,
    /// Whether the transaction has locked or installed a table, which it must do on every owner of
    /// the table's rows. No bucket may then leave this replica set.
    pins_buckets: bool,
    /// The attempt number of the last batch of rewritten rows, by which duplicates are recognized.
    last_fill: u64,
    /// Whether the commit has discarded buffered writes to storage that the draft replaces.
    has_discarded_writes: bool,
}

impl DraftView {
    /// Returns whether `table`, as a relation or as a stored table, is in the view.
    fn contains(&self, table: TableId) -> bool {
        self.storage.contains(&table) || self.definitions.contains_key(&table)
    }

    /// Returns whether `table` is in the view only with storage that no other transaction uses.
    fn is_private(&self, table: TableId) -> bool {
        self.contains(table) && !self.shared.contains(&table)
    }
}

impl Transactions {
    /// Creates an empty registry whose locking work is charged to `work`. `first` seeds the
    /// transaction numbers and must be random, so that they are not reused after a restart.
    pub fn new(first: u64, work: &WorkMeter) -> Transactions {
        let locks = RowLocks::with_work(work);
        Transactions { next: first >> 1, locks, ..Transactions::default() }
    }

    /// Sets the number of written rows above which a transaction commits in several log entries.
    #[must_use]
    pub fn with_entry_rows(self, rows: usize) -> Transactions {
        Transactions { entry_rows: Some(rows), ..self }
    }

    /// Allocates a transaction id without registering it, as needed for lock waits. `instance` is
    /// the local instance.
    pub fn next_id(&mut self, instance: InstanceId) -> TransactionId {
        self.next += 1;
        TransactionId { instance, number: self.next }
    }

    /// Allocates the id of a multi-statement transaction for a local client. It counts as open
    /// until [`Transactions::ended`]. `instance` is the local instance.
    pub fn begin(&mut self, instance: InstanceId) -> TransactionId {
        let id = self.next_id(instance);
        self.begun.insert(id.number);
        id
    }

    /// Records that a local client's transaction has ended.
    pub fn ended(&mut self, id: TransactionId) {
        self.begun.remove(&id.number);
    }

    /// Returns whether a local client's transaction is still open.
    pub fn is_open(&self, id: TransactionId) -> bool {
        self.begun.contains(&id.number)
    }

    /// Returns the idle transactions that are due for a liveness probe at `now`, and restarts their
    /// idle timers. Transactions started by this instance, `local`, are never probed.
    pub fn due_for_probe(&mut self, local: InstanceId, now: Mono) -> Vec<TransactionId> {
        let others = self.open.iter_mut().filter(|(id, _)| id.instance != local);
        // The wait-for graph is expensive to build, and only silent transactions need it.
        let others = others.filter(|(_, open)| open.last_contact + BLOCKER_PROBE_INTERVAL <= now);
        let blocking = std::cell::LazyCell::new(|| {
            let mut blocking = self.locks.blocking();
            blocking.extend(self.table_locks.blocking());
            blocking
        });
        let interval =
            |id| if blocking.contains(id) { BLOCKER_PROBE_INTERVAL } else { IDLE_PROBE_INTERVAL };
        let silent = others.filter(|(id, open)| open.last_contact + interval(id) <= now);
        silent.map(|(id, open)| (open.last_contact = now, *id).1).collect()
    }

    /// Records that a liveness probe confirmed that the transaction is still open.
    pub fn confirm_alive(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.unanswered = 0;
        }
    }

    /// Records an unanswered liveness probe and returns whether the transaction should be aborted.
    /// An abandoned transaction would otherwise pin its snapshot forever.
    pub fn record_failed_probe(&mut self, id: TransactionId) -> bool {
        let Some(open) = self.open.get_mut(&id) else { return false };
        open.unanswered += 1;
        open.unanswered >= UNANSWERED_MAX
    }

    /// Returns a transaction's buffered writes, or `None` if it is not open on this leader.
    pub fn writes_of(&self, id: TransactionId) -> Option<&Store> {
        self.open.get(&id).map(|open| &open.writes)
    }

    /// Returns whether this replica set owns all buckets that the transaction has written to.
    pub fn owns_written_buckets(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        let Some(writes) = self.writes_of(id) else { return true };
        let mut buckets =
            writes.tables().flat_map(|table| writes.buckets_from(table.id, BucketId(0)));
        buckets.all(|bucket| shard.ledger.owns(bucket))
    }

    /// Returns a transaction's read sets, each with its snapshot timestamp.
    pub fn reads_of(
        &self,
        id: TransactionId,
    ) -> impl Iterator<Item = (&ReadSet, Timestamp)> + Clone {
        let open = self.open.get(&id).into_iter();
        open.flat_map(|open| {
            [&open.reads, &open.latest.reads].map(|reads| (reads, open.snapshot_ts))
        })
    }

    /// Takes a transaction's read set, so that a statement can extend it in place. The caller must
    /// return it through [`Transactions::record`] in the same turn.
    pub fn take_reads(&mut self, id: TransactionId) -> ReadSet {
        self.open.get_mut(&id).map(|open| std::mem::take(&mut open.reads)).unwrap_or_default()
    }

    /// Returns whether another transaction is waiting for a lock because of this one.
    pub fn is_blocking(&self, id: TransactionId) -> bool {
        self.locks.blocking().contains(&id) || self.table_locks.blocking().any(|other| other == id)
    }

    /// Returns whether the transaction's writes may be too large for a single log entry.
    pub fn is_large(&self, id: TransactionId) -> bool {
        let is_large = |open: &OpenTransaction| {
            let keys = |writes: &Store| -> u64 {
                writes.tables().map(|table| writes.table_keys(table.id)).sum()
            };
            let entry_rows = self.entry_rows.unwrap_or(TURN_ROWS);
            open.write_bytes > TURN_BYTES
                || open.writes.has_spilled_writes()
                || keys(&open.writes) > entry_rows as u64
        };
        self.open.get(&id).is_some_and(is_large)
    }

    /// Returns the tables that a transaction has used.
    pub fn tables_of(&self, id: TransactionId) -> BTreeSet<TableId> {
        self.open
            .get(&id)
            .map(|open| open.table_versions.keys().chain(&open.draft.storage).copied().collect())
            .unwrap_or_default()
    }

    /// Discards a transaction's state and releases its locks and bucket pin.
    pub fn close(&mut self, id: TransactionId) {
        self.open.remove(&id);
        self.bucket_pins.remove(&id);
        self.locks.release(id);
        self.table_locks.release(id);
    }

    /// Closes the transactions for which `is_over` returns `true`.
    pub fn close_if(&mut self, is_over: impl Fn(TransactionId) -> bool) {
        let over: Vec<TransactionId> =
            self.open.keys().copied().filter(|id| is_over(*id)).collect();
        over.into_iter().for_each(|id| self.close(id));
    }

    /// Closes the transactions that did not start in the given leader term. With `None`, only those
    /// that were opened on a follower remain.
    pub fn retain_term(&mut self, leader_term: Option<Term>) {
        let is_old = |(_, open): &(&TransactionId, &OpenTransaction)| open.term != leader_term;
        let old: Vec<TransactionId> = self.open.iter().filter(is_old).map(|(id, _)| *id).collect();
        old.into_iter().for_each(|id| self.close(id));
    }

    /// Aborts the transaction with the oldest snapshot if too many writes follow that snapshot. A
    /// lower limit applies if `is_short_of_memory` is set. A transaction that is still in its first
    /// statement is exempt, like an autocommit statement, because a retry would be no faster.
    ///
    /// A transaction at READ COMMITTED only loses the snapshot of its current statement, and only if
    /// memory is short.
    pub fn abort_oldest_if_lagging(&mut self, shard: &ShardReplica, is_short_of_memory: bool) {
        if is_short_of_memory {
            let open = self.open.values_mut().filter(|open| open.is_read_committed);
            open.for_each(|open| open.revoke_snapshot_if_lagging(shard));
        }
        let open = self.open.iter().filter(|(_, open)| !open.is_new() && !open.is_read_committed);
        let last = open.min_by_key(|(_, open)| open.snapshot_ts);
        let Some((id, open)) = last else { return };
        let lag_max = match is_short_of_memory {
            // Only affect some transactions, because a statement queued on a hot row would
            // otherwise be aborted on every attempt.
            _ if basalt_runtime::buggify!("transactions: tiny snapshot lag limit")
                && id.number % 3 == 0 =>
            {
                16
            }
            true => SNAPSHOT_LAG_LOW_MEMORY_MAX,
            false => SNAPSHOT_LAG_MAX,
        };
        if shard.store.writes_after(open.snapshot_ts) > lag_max {
            basalt_runtime::sometimes!("transaction: aborted because its snapshot is too old");
            let id = *id;
            self.close(id);
        }
    }

    /// Returns the transactions that hold row locks, with the tables they have written to.
    pub fn lock_holders(&self) -> Vec<LockHolder> {
        let holding = self.open.iter().filter(|(id, _)| self.locks.held_by(**id) > 0);
        let holder = |(id, open): (&TransactionId, &OpenTransaction)| LockHolder {
            transaction: *id,
            tables: open
                .writes
                .tables()
                .map(|t| t.indexed_table().unwrap_or(t.id))
                .sorted()
                .dedup()
                .collect(),
        };
        holding.map(holder).collect()
    }

    /// Returns whether the transaction reads from a global snapshot of all replica sets.
    pub fn has_pinned_snapshot(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_pinned)
    }

    /// Returns whether a recently active transaction has written so much that a retry would be
    /// costly.
    pub fn has_large_writer(&self, now: Mono) -> bool {
        let mut open = self.open.values();
        open.any(|open| {
            open.write_bytes >= LARGE_WRITE_BYTES && now < open.last_contact + LARGE_WRITER_PAUSE
        })
    }

    /// Returns the number of transactions that are open on this leader.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Returns the number of open transactions started by this instance's clients.
    pub fn begun(&self) -> usize {
        self.begun.len()
    }

    /// Starts a statement that uses `tables` in the transaction that `progress` identifies, and
    /// returns the snapshot timestamp to read at. The snapshot is refreshed if possible. If the
    /// transaction is not yet open on this leader, opens it with the reservation that `memory`
    /// creates.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction cannot continue.
    pub fn begin_statement(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        tables: impl Iterator<Item = TableId>,
        now: Mono,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<Timestamp> {
        let (id, term) = (progress.id, shard.leader_term());
        if term.is_none() && !self.is_served_by_follower(shard, id) {
            return Err(transaction_lost());
        }
        if self.open.get(&id).is_some_and(|open| open.term != term) {
            self.close(id);
        }
        self.complete_rollback(id);
        let newest = shard.newest_timestamp();
        let open = match self.open.get_mut(&id) {
            Some(open) => open,
            None if progress.first_answered.is_some() => return Err(transaction_lost()),
            None => {
                self.open.entry(id).or_insert(OpenTransaction::new(shard, progress, now, memory()))
            }
        };
        if progress.attempt < open.attempt || !open.is_complete(progress) {
            return Err(transaction_lost());
        }
        if progress.first_answered.is_none() && term.is_some() {
            open.started_by = progress.attempt;
        }
        let (first_void, end_void) = progress.void_attempts;
        // A single attempt can also run twice, because it may buffer some writes and then have to
        // wait.
        let is_retry =
            (first_void..end_void).contains(&open.attempt) || progress.attempt == open.attempt;
        if open.attempt != progress.attempt {
            open.attempt_table_changes = shard.store.table_changes();
            open.table_uses.roll_back(progress);
        }
        open.attempt = progress.attempt;
        self.table_locks.release_rolled_back(progress);
        (open.last_contact, open.unanswered) = (now, 0);
        open.is_read_committed = progress.is_read_committed;
        open.continue_at(shard, &self.locks, progress)?;
        // A statement that is retried, because a row changed before it got the lock, keeps its
        // locks. Otherwise other transactions could starve it.
        let keeps_locks = !open.roll_back_to(progress.last_statement) || is_retry;
        self.locks.release_above(id, progress.completed_statements + u64::from(keeps_locks));
        let has_read = !open.reads.is_empty() || !open.latest.reads.is_empty();
        if progress.completed_statements == 0 && !has_read && !open.is_read_committed {
            // The client has not seen any result yet.
            open.table_versions.clear();
        }
        let incompatible_since = |table: &TableId| shard.store.incompatible_since(*table);
        let is_changed = open
            .table_versions
            .iter()
            .any(|(table, version)| incompatible_since(table) != *version);
        if !is_changed {
            open.refresh_table_definitions(&shard.store)?;
        } else {
            return Err(conflict("a table that it used was changed"));
        }
        open.writes.build_directories(TURN_ROWS);
        let mut newest_table = 0;
        for table in tables.filter(|table| !open.draft.is_private(*table)) {
            newest_table = newest_table.max(shard.store.generation(table).unwrap_or(0));
            open.table_versions.entry(table).or_insert_with(|| incompatible_since(&table));
            // `table_versions` lasts only for one statement at this level.
            if open.is_read_committed {
                open.table_uses.add(table, TableLockMode::Read, progress);
            }
        }
        let moves = shard.ledger.changes();
        if open.is_pinned {
            // It does not matter whether this replica set has had later writes, because another one
            // may have had some that precede the table change and are not in the snapshot.
            if newest_table > open.table_changes {
                return Err(conflict(
                    "a table was created or rewritten after this transaction's snapshot",
                ));
            }
            return if open.bucket_changes == moves {
                Ok(open.snapshot_ts)
            } else {
                Err(read_conflict())
            };
        }
        let mut validity = ReadValidity::Valid;
        if open.snapshot_ts < newest || open.bucket_changes != moves || open.gc_pin.is_none() {
            validity = open.validity(shard);
            if validity == ReadValidity::Valid {
                open.advance_snapshot(shard);
            }
        }
        let needs_newest = open.had_prepared || open.draft.pins_buckets;
        if open.bucket_changes != moves || needs_newest && validity != ReadValidity::Valid {
            // The old snapshot is unusable, because it lacks migrated rows, prepared writes, or the
            // rows that a table lock or a schema change must cover.
            return Err(match validity {
                ReadValidity::StatementOutdated => SqlError::statement_outdated(),
                _ => open.explain_conflict(shard, progress.id),
            });
        }
        if newest_table > open.table_changes && open.snapshot_ts < newest {
            return Err(conflict(
                "a table was created or rewritten after this transaction's snapshot",
            ));
        }
        Ok(open.snapshot_ts)
    }

    /// Refreshes the transaction's snapshot to the latest timestamp and pins it there, as part of a
    /// global snapshot. If the transaction is not yet open on this leader, opens it with the
    /// reservation that `memory` creates.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction cannot continue or its snapshot cannot be refreshed.
    pub fn pin_snapshot(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        now: Mono,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<()> {
        let is_late = |open: &OpenTransaction| progress.attempt < open.attempt;
        if shard.leader_term().is_none() || self.open.get(&progress.id).is_some_and(is_late) {
            return Err(transaction_lost());
        }
        self.complete_rollback(progress.id);
        if progress.first_answered.is_none() {
            // The client never saw the reads of earlier attempts, and they could prevent the
            // refresh.
            self.open.remove(&progress.id);
        } else if let Some(open) = self.open.get_mut(&progress.id) {
            open.is_pinned = false;
        }
        let newest = shard.clock.last();
        let at = self.begin_statement(shard, progress, std::iter::empty(), now, memory)?;
        if at < newest {
            return Err(read_conflict());
        }
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        open.is_pinned = true;
        Ok(())
    }

    /// Returns whether a request that carries `progress` belongs to the latest statement attempt
    /// that this leader has seen for the transaction. Returns `false` if the transaction is not
    /// open.
    pub fn is_latest_attempt(&self, progress: TransactionProgress) -> bool {
        let open = self.open.get(&progress.id);
        open.is_some_and(|open| open.attempt == progress.attempt)
    }

    /// Returns whether `table` was redefined since the latest attempt of the transaction `id` began
    /// on this leader, so that the attempt's writes may follow an outdated definition.
    pub fn is_redefined_during_attempt(
        &self,
        store: &Store,
        id: TransactionId,
        table: TableId,
    ) -> bool {
        let since = self.open.get(&id).map(|open| open.attempt_table_changes);
        since.is_some_and(|since| store.definition_epoch(table).is_none_or(|epoch| epoch > since))
    }

    /// Returns whether the transaction is open on this leader.
    pub fn contains(&self, id: TransactionId) -> bool {
        self.open.contains_key(&id)
    }

    /// Returns whether the transaction may still write, that is, whether its read set is valid.
    pub fn may_write(&mut self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.validity(shard, id) == ReadValidity::Valid
    }

    /// Validates the transaction's read set. An unknown transaction counts as invalidated.
    pub fn validity(&mut self, shard: &ShardReplica, id: TransactionId) -> ReadValidity {
        self.open.get_mut(&id).map_or(ReadValidity::Invalidated, |open| open.validity(shard))
    }

    /// Moves the snapshot of a transaction that was just validated to the newest commit, so that
    /// the next validation examines only later writes. A global snapshot does not move.
    pub fn advance_snapshot(&mut self, shard: &mut ShardReplica, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id).filter(|open| !open.is_pinned) {
            open.advance_snapshot(shard);
        }
    }

    /// Returns whether prepared writes overlap the reads of the current statement but not those of
    /// earlier ones. A retry of the statement then waits for their outcome and may succeed.
    pub fn is_only_statement_in_doubt(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| {
            let is_in_doubt = |reads| {
                shard
                    .conflicting_prepared(Some(id), std::iter::once((reads, open.snapshot_ts)))
                    .is_some()
            };
            is_in_doubt(&open.latest.reads) && !is_in_doubt(&open.reads)
        })
    }

    /// Records the reads of a statement that another instance coordinates. They are kept apart from
    /// the read set, so that they can be discarded if the attempt is retried.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    pub fn record_reads(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        reads: ReadSet,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        // At READ COMMITTED, reads from a global snapshot are never validated.
        if !(open.is_read_committed && open.is_pinned) {
            open.latest.reads.absorb(reads);
        }
        self.record_batch(shard, progress, 0, &[])
    }

    /// Records a statement's reads, writes and deferred foreign key checks in the transaction that
    /// `progress` identifies. `writes` is `None` if the statement failed.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, `40001` if the transaction is no longer open, or
    /// `54000` for too many deferred checks.
    pub fn record(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        reads: ReadSet,
        writes: Option<&[RowWrite]>,
        deferred_checks: Vec<DeferredFkCheck>,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        if !open.is_read_committed || open.retained.is_active() && !open.is_pinned {
            open.reads.absorb(reads);
        }
        if open.deferred_checks.len() + deferred_checks.len() > DEFERRED_CHECKS_MAX {
            return Err(too_many_deferred_checks());
        }
        let number = progress.completed_statements + 1;
        open.deferred_checks.extend(deferred_checks.into_iter().map(|check| (number, check)));
        self.record_batch(shard, progress, 0, writes.unwrap_or_default())?;
        if writes.is_some() {
            self.end_statement(progress);
        }
        if progress.is_read_committed {
            self.open.entry(progress.id).and_modify(OpenTransaction::forget_statement);
        }
        Ok(())
    }

    /// Buffers batch number `part` of a statement's writes and locks their rows. With an empty
    /// batch, only updates the memory reservation. [`Transactions::end_statement`] must follow the
    /// last batch, or the next statement rolls the batches back.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    pub fn record_batch(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        part: u64,
        writes: &[RowWrite],
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        if open.is_rolling_back {
            // The batch is a delayed one from the attempt that is being rolled back.
            return Err(transaction_lost());
        }
        let locks = self.locks.held_by(progress.id) + open.latest.removed_keys.len() + writes.len();
        let reads = open.reads.bytes() + open.latest.reads.bytes() + open.retained.bytes();
        let bytes = reads + open.writes.bytes() as usize + locks * LOCK_BYTES;
        let more = writes.iter().map(Store::write_bytes).sum::<u64>() as usize;
        open.memory.reserve((bytes + more).saturating_sub(open.memory.used()))?;
        if writes.is_empty() {
            return Ok(());
        }
        let number = progress.completed_statements + 1;
        if open.write_bytes_before.last().is_none_or(|(statement, _)| *statement < number) {
            open.write_bytes_before.push((number, open.write_bytes));
        }
        open.write_bytes = open.write_bytes_with(writes);
        open.has_partial_statement = true;
        let tables = writes.iter().map(|write| write.table).dedup();
        let tables = tables.filter_map(|table| shard.store.table(table));
        for table in tables {
            if open.writes.table(table.id).is_none() {
                open.writes.create_table(table.clone());
            }
            // A distributed statement announces only the tables of its first batch, but the commit
            // must lock and validate all of them.
            if !open.draft.is_private(table.id) {
                let version = || shard.store.incompatible_since(table.id);
                open.table_versions.entry(table.id).or_insert_with(version);
            }
        }
        let position = write_position(number, part);
        open.writes.apply(position, Timestamp(position.0), writes);
        open.lock_writes(&mut self.locks, &shard.store, progress, writes);
        open.spill.note_writes(&shard.store, writes);
        Ok(())
    }

    /// Marks the current statement as complete, so that its buffered writes are kept.
    pub fn end_statement(&mut self, progress: TransactionProgress) {
        if let Some(open) = self.open.get_mut(&progress.id) {
            open.last = progress.completed_statements + 1;
            open.has_partial_statement = false;
        }
    }

    /// Returns the foreign key check modes for the transaction's next statement.
    pub fn constraint_modes(&self, id: TransactionId) -> ConstraintModes {
        let last = self.open.get(&id).and_then(|open| open.constraint_modes.last());
        last.map_or_else(
            || ConstraintModes::all(ConstraintMode::AsDeclared),
            |(_, modes)| modes.clone(),
        )
    }

    /// Implements `SET CONSTRAINTS`: sets the foreign key check modes from the next statement on.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction is no longer open.
    pub fn set_constraint_modes(
        &mut self,
        progress: TransactionProgress,
        modes: ConstraintModes,
    ) -> SqlResult<()> {
        let open = self.open.get_mut(&progress.id).ok_or_else(transaction_lost)?;
        open.constraint_modes.push((progress.completed_statements + 1, modes));
        Ok(())
    }

    /// Returns the transaction's deferred foreign key checks, each with its statement number.
    pub fn deferred_checks(&self, id: TransactionId) -> &[(u64, DeferredFkCheck)] {
        self.open.get(&id).map_or(&[], |open| &open.deferred_checks)
    }

    pub fn has_written(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.writes.tables().next().is_some())
    }

    /// Checks that this leader has the complete transaction and that its row locks are still
    /// effective.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction was lost or a locked row has moved to another replica
    /// set.
    pub fn check_intact(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let moves = self.resume(shard, progress)?.bucket_changes;
        check_not_moved(shard, &self.locks, progress, moves)
    }

    /// Returns the transaction's state after applying the rollbacks implied by `progress`. Fails
    /// with `40001` if the state is missing or incomplete, or the request is stale.
    fn resume(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<&mut OpenTransaction> {
        self.complete_rollback(progress.id);
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        let is_late = progress.attempt < open.attempt;
        if !open.is_served_by(shard) || is_late || !open.is_complete(progress) {
            return Err(transaction_lost());
        }
        open.roll_back_to(progress.last_statement);
        open.continue_at(shard, &self.locks, progress)?;
        Ok(open)
    }

    /// Performs commit-time validation and returns the buffered writes.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction was lost, a table it used has changed, or its read set
    /// conflicts with a committed or prepared write.
    pub fn validate(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<&Store> {
        let open = self.resume(shard, progress)?;
        let changed = |(table, version): (&TableId, &Option<u64>)| {
            shard.store.incompatible_since(*table) != *version
        };
        if open.table_versions.iter().any(changed) {
            return Err(conflict("a table that it used was changed"));
        }
        open.check_copies(shard)?;
        open.check_unlocked_tables(shard)?;
        let reads =
            [&open.reads, &open.latest.reads].into_iter().map(|reads| (reads, open.snapshot_ts));
        if shard.conflicting_prepared(Some(progress.id), reads).is_some() {
            return Err(open.explain_conflict(shard, progress.id));
        }
        if !basalt_runtime::canary!(CommitUnvalidated)
            && open.validity(shard) != ReadValidity::Valid
        {
            basalt_runtime::sometimes!("transaction: commit validation fails");
            return Err(open.explain_conflict(shard, progress.id));
        }
        Ok(&open.writes)
    }
}

impl ShardReplica {
    /// Checks that this replica set owns the buckets of `writes` and that no prepared transaction
    /// other than `id` writes the same keys. Fails with SQLSTATE `40001` otherwise.
    pub fn check_writes(&self, writes: &[RowWrite], id: TransactionId) -> SqlResult<()> {
        let is_owned = writes.iter().all(|write| self.ledger.owns(write.bucket));
        match self.ledger.conflicting_writer(writes, Some(id)) {
            None if is_owned => Ok(()),
            _ => Err(self.write_conflict(writes, id)),
        }
    }

    /// Removes deletes of rows that do not exist in the store, which remain when a transaction
    /// inserts a row and deletes it again. Deletes in buckets that are not owned are kept for
    /// [`ShardReplica::check_writes`] to reject, because their rows may exist at the new owner.
    pub fn without_noop_deletes(&self, mut writes: Vec<RowWrite>) -> Vec<RowWrite> {
        let stored = |write: &RowWrite| {
            self.store.cached_row(write.table, write.bucket, &write.key, Timestamp::MAX)
        };
        writes.retain(|write| {
            write.row.is_some()
                || !self.ledger.owns(write.bucket)
                || !matches!(stored(write), Ok(None))
        });
        writes
    }
}

/// Checks that no row that the transaction's completed statements have locked has migrated since
/// the ledger had counted `changes` ownership changes. Fails with SQLSTATE `40001` otherwise.
fn check_not_moved(
    shard: &ShardReplica,
    locks: &RowLocks,
    progress: TransactionProgress,
    changes: u64,
) -> SqlResult<()> {
    let buckets = || locks.buckets_of(progress.id, progress.completed_statements);
    if changes != shard.ledger.changes() && shard.ledger.changed_since(changes, Some(&buckets())) {
        return Err(conflict("rows that it had locked have moved to another replica set"));
    }
    Ok(())
}

/// Returns the serialization failure (`40001`) for an invalidated read set.
pub fn read_conflict() -> SqlError {
    conflict("data that it read was changed by another transaction")
}

/// Returns `error` with the conflicting row that the serialization failure `cause` names, if any.
pub fn with_conflict_of(mut error: SqlError, cause: SqlError) -> SqlError {
    error.fields.quoted = cause.fields.quoted;
    error
}

fn conflict(reason: &str) -> SqlError {
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail(format!("The transaction cannot commit: {reason}."))
        .with_hint("The transaction might succeed if retried.")
}

/// A transaction with at least this many written bytes delays leadership transfers, as long
/// as it is never idle for `LARGE_WRITER_PAUSE`.
const LARGE_WRITE_BYTES: usize = 4 << 20;
const LARGE_WRITER_PAUSE: Duration = Duration::from_secs(2);

/// The maximum number of deferred foreign key checks per transaction, because all of them run in
/// one turn at commit.
const DEFERRED_CHECKS_MAX: usize = 20_000;

/// Returns the error (`54000`) for exceeding [`DEFERRED_CHECKS_MAX`].
fn too_many_deferred_checks() -> SqlError {
    let message = format!("more than {DEFERRED_CHECKS_MAX} rows violate deferred foreign keys");
    SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Write the referenced rows first, or use several transactions.")
}

/// Returns the serialization failure (`40001`) for a transaction whose state the leader no longer
/// has.
pub fn transaction_lost() -> SqlError {
    basalt_runtime::sometimes!("transaction: state lost on the leader");
    let message = "could not serialize access: the transaction was aborted";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail(
            "The leader changed or the snapshot became too old. No changes were committed.",
        )
        .with_hint("The transaction might succeed if retried.")
}
