//! Transactions over several statements, as the leader of their rows keeps them.
//!
//! A transaction reads as of one moment and writes into a store of its own that lies over the rows; nobody else
//! sees it. When it commits, what it has read is compared with what others have written since that moment: if
//! it would read the same now, all its writes become one entry of the log, and it is as if everything had happened
//! in this turn. That is strict serializability, and no clock has a say in it.
//!
//! ```text
//!   BEGIN
//!   SELECT … WHERE id = 1     snapshot: 70     read: id 1
//!   UPDATE … WHERE id = 2     others wrote 3, 4 since: the snapshot moves on to 90    read: 1, 2   lock: 2
//!   COMMIT                    others wrote 5 since: one entry with row 2, as of now
//! ```
//!
//! The snapshot moves on with each statement, as long as what was read still reads the same. So what a statement
//! sees is seldom old, and few transactions fail. One that only reads goes on with its old snapshot where it cannot
//! move, and succeeds; one that writes is told so at once (`40001`).
//!
//! Rows that a transaction changes are locked for others who want to change them ([`row_locks`](crate::shard::row_locks)).
//!
//! All of it is in the memory of one leader and of one term. If it is replaced, the transaction has not happened.
//! So it is with one that others leave too far behind: the versions that it reads take memory.
//!
//! A request may arrive when others have led in between, and begin a transaction anew that its client has long
//! continued elsewhere. So each request names the attempt that was answered first, and a leader goes on only with
//! what that one began:
//!
//! ```text
//!   client         A leads      B leads                A leads again
//!   UPDATE 1  ──1──────────────────────────────────────► begun by 1: row 1
//!             ──2──────────────► begun by 2: row 1
//!   UPDATE 2  ──3, first 2─────► row 2
//!   COMMIT    ──3, first 2─────────────────────────────► 40001: row 2 is not there
//! ```
//!
//! Each statement says how many of those before it count, so going back to a savepoint needs no message of its own.
//!
//! A table that gets an index, or a column, may be written to by transactions that began before: what they keep gets it, too.
//! Where their rows might not be right under the new definition, they fail when they go on
//! ([`is_compatible_with`](crate::base::schema::TableDef::is_compatible_with)), unless the change is their own ([`adoption`]).

mod own_ddl;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{
    BucketId, InstanceId, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, Timestamp,
    TransactionId, TransactionProgress,
};
use basalt_cluster::activity::LockHolder;
use basalt_exec::{Judged, Memory, Orphan, When};
use basalt_runtime::{Mono, WorkMeter};
use basalt_storage::{ALL_KEYS, AsOf, Hold, Store};
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::{RowWrite, row};
use bytes::Bytes;

use super::row_locks::{Locker, RowLocks, rows_of};
use crate::replica::{ShardMember, TURN_BYTES, TURN_ROWS};
use crate::txn::ReadSet;

/// Who is behind by more writes of others is given up.
const BEHIND_MAX: usize = 1_000_000;

/// And by more than these where memory is short.
const BEHIND_MAX_SHORT: usize = 10_000;

/// Rows of a transaction that are looked at in one turn for a new definition of their table.
const FOLLOWED_ROWS_MAX: u64 = 5_000;

/// Memory of a lock, about.
const LOCK_BYTES: usize = 160;

/// Parts in which a statement may leave what it has written: the low bits of the positions in
/// [`Open::writes`].
const PART_BITS: u32 = 20;

/// As [`SILENCE`], of one that others wait for.
const SILENCE_OF_BLOCKING: Duration = Duration::from_millis(500);

/// The end of a transaction can be lost on its way to the leader, who then asks after it.
pub const SILENCE: Duration = Duration::from_secs(5);

/// An instance that has not answered so often after a transaction may be gone for good.
const UNANSWERED_MAX: u32 = 2;

/// The transactions that this instance keeps as the leader of their rows.
#[derive(Debug, Default)]
pub struct Transactions {
    open: BTreeMap<TransactionId, Open>,
    pub locks: RowLocks,
    /// The number of the next one that begins here.
    next: u64,
    /// Numbers of those that began here and have not ended.
    begun: BTreeSet<u64>,
    /// Those for whom no bucket leaves until then.
    bucket_pins: BTreeMap<TransactionId, Mono>,
}

/// One transaction.
#[derive(Debug)]
struct Open {
    /// This instance has led since it began.
    term: Term,
    /// The attempt at its first statement that began it. One of the same id that another attempt began is another
    /// one: it has only what was repeated since.
    begun_by: u64,
    /// The latest attempt at a statement.
    attempt: u64,
    /// What it reads is as of here, and everything it has read is.
    at: Timestamp,
    /// Others have written what it has read: it may only read, and `at` stays.
    is_overtaken: bool,
    /// Transactions were prepared at `at`: others may have seen what they wrote already, so as of `at` it must not read
    /// any longer once it is overtaken.
    is_doubtful: bool,
    /// Changes of tables before its snapshot: it has no rows of those that were written anew since.
    table_changes: u64,
    hold: Hold,
    /// Writers were stopped everywhere when it took its snapshot of several replica sets: it stays.
    is_fixed: bool,
    /// What its statements have read, but for the latest one where it may still be run again.
    reads: ReadSet,
    latest: LatestReads,
    /// Buckets that came or left by `at`, as the ledger counts them.
    moves: u64,
    /// What it has written, with the number of the statement and of the part in the place of the log position.
    writes: Store,
    /// Bytes of keys and rows in it, as they would be committed.
    write_bytes: usize,
    /// Rows that need a parent when it commits, with the number of the statement that left them so.
    orphans: Vec<(u64, Orphan)>,
    /// When foreign keys are judged, from the statement behind this number on.
    judged: Vec<(u64, Judged)>,
    /// The last statement that ended well.
    last: u64,
    /// Some of what the statement behind `last` has written is in `writes`.
    has_part: bool,
    /// [`Store::incompatible_since`] each table it has used, when it first did: another value now means an incompatible definition.
    table_versions: BTreeMap<TableId, Option<u64>>,
    /// [`Store::born`] of its tables when it last began to change one: another value now means other rows.
    born: BTreeMap<TableId, Option<u64>>,
    /// Its client waits for a schema change, which therefore must not wait for it.
    is_changing_tables: bool,
    /// Counts what it keeps.
    memory: Memory,
    /// When a statement of it came last, or its instance was asked about it.
    heard: Mono,
    /// How often its instance has not answered since.
    unanswered: u32,
}

/// What the latest attempt at a statement has read that is carried out by another instance.
#[derive(Debug, Default)]
struct LatestReads {
    attempt: u64,
    reads: ReadSet,
}

/// Whether what a transaction has read is as it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Validity {
    Valid,
    /// Only what the present statement has read has changed: run again, it may succeed.
    StatementOutdated,
    Overtaken,
}

impl Open {
    /// Whether this is what the client was told of, with all its statements.
    fn is_whole(&self, progress: TransactionProgress) -> bool {
        let is_told = progress.first_answered.is_none_or(|first| first == self.begun_by);
        let is_whole = is_told && progress.last_here <= self.last;
        if !is_whole {
            basalt_runtime::sometimes!("transaction: a late statement has begun half of it");
        }
        is_whole || basalt_runtime::canary!(CommitHalf)
    }

    /// Whether none of its statements has come to an end here.
    fn is_new(&self) -> bool {
        let has_read = !self.reads.is_empty() || !self.latest.reads.is_empty();
        self.last == 0 && !has_read && !self.is_fixed
    }

    /// Whether the transaction may go on as if it had begun now.
    fn validity(&mut self, shard: &ShardMember) -> Validity {
        let holds = |reads: &ReadSet| {
            let has_moved = || {
                shard.ledger.changed_since(self.moves, reads.buckets())
                    && !basalt_runtime::canary!(IgnoreBucketMoves)
            };
            reads.is_empty() || !has_moved() && reads.holds_since(&shard.store, self.at)
        };
        self.is_overtaken = self.is_overtaken || !holds(&self.reads);
        match (self.is_overtaken, holds(&self.latest.reads)) {
            (true, _) => Validity::Overtaken,
            (false, true) => Validity::Valid,
            (false, false) => Validity::StatementOutdated,
        }
    }

    /// `progress` tells what became of the attempt before: it counts, or its statement was run again.
    fn settle_reads(&mut self, progress: TransactionProgress) {
        if self.latest.attempt == progress.attempt {
            return;
        }
        let next = LatestReads { attempt: progress.attempt, reads: ReadSet::default() };
        let before = std::mem::replace(&mut self.latest, next);
        let (first, end) = progress.void;
        if !(first..end).contains(&before.attempt) {
            self.reads.absorb(before.reads);
        }
    }

    /// Takes back what it did behind its first `done` statements; `false` if that is nothing.
    fn goes_back(&mut self, done: u64) -> bool {
        if done >= self.last && !self.has_part {
            return false;
        }
        let last = self.last.min(done);
        self.writes.undo_above(LogIndex(position_of(last + 1, 0).0 - 1), usize::MAX);
        self.write_bytes = self.writes.writes().map(|write| size_of_write(&write)).sum();
        self.orphans.retain(|(statement, _)| *statement <= last);
        self.judged.retain(|(statement, _)| *statement <= last);
        self.last = last;
        self.has_part = false;
        true
    }

    /// The tables that it has written to and that have other definitions by now: before and now.
    fn redefined<'s>(
        &'s self,
        store: &'s Store,
    ) -> impl Iterator<Item = (&'s TableRef, &'s TableRef)> {
        let now = |own: &'s TableRef| Some((own, store.table(own.id)?));
        self.writes.tables().filter_map(now).filter(|(own, now)| own.version != now.version)
    }

    /// Whether it has left all rows where they are that others may refer to by now.
    ///
    /// # Errors
    /// `40001`, also where there are too many to tell in one turn.
    fn check_referenced(&self, store: &Store) -> SqlResult<()> {
        let is_new_parent = |(own, now): &(&TableRef, &TableRef)| {
            let known = &own.constraints.referenced_by;
            now.constraints.referenced_by.iter().any(|child| !known.contains(child))
        };
        let keeps = |table: &TableDef| {
            self.writes.table_keys(table.id) <= FOLLOWED_ROWS_MAX
                && self.keeps_referenced(store, table)
        };
        match self.redefined(store).filter(is_new_parent).all(|(_, now)| keeps(now)) {
            true => Ok(()),
            false => Err(conflict("a foreign key refers to a table that it has changed")),
        }
    }

    /// What it has written gets the definitions that its tables have by now, and their indexes.
    ///
    /// # Errors
    /// As [`Open::check_referenced`].
    fn follow_tables(&mut self, store: &Store) -> SqlResult<()> {
        self.check_referenced(store)?;
        let has_new_index = |own: &TableRef, now: &TableRef| now.indexes.len() > own.indexes.len();
        let is_much = |table: &TableRef| self.writes.table_keys(table.id) > FOLLOWED_ROWS_MAX;
        let redefined: Vec<(bool, TableRef)> = self
            .redefined(store)
            .map(|(own, now)| (has_new_index(own, now) && is_much(own), now.clone()))
            .collect();
        for (is_too_much, table) in redefined {
            if is_too_much {
                return Err(conflict("a table of which it has written many rows got an index"));
            }
            basalt_runtime::sometimes!("transaction: its tables get another definition under it");
            self.writes.alter_table(table);
        }
        Ok(())
    }

    /// Whether the keys of all rows stay that others may refer to.
    fn keeps_referenced(&self, store: &Store, table: &TableDef) -> bool {
        let children = table.constraints.referenced_by.iter().filter_map(|id| store.table(*id));
        let mut keys = children.flat_map(|child| &child.constraints.foreign_keys);
        let by_primary_key =
            keys.all(|key| key.references != table.id || key.index == table.primary_key_id);
        let mut written = self.writes.scan_buckets(table.id, ALL_KEYS, Timestamp::MAX);
        written.all(|(bucket, key, seen)| {
            let there = store.get(table.id, bucket, &key.to_vec(), Timestamp::MAX);
            let was_there = there.is_some_and(|there| there.row.is_some());
            !was_there || by_primary_key && seen.row.is_some()
        })
    }

    /// Bytes that it will write, if it writes these as well.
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

/// Where a part of what a statement has written stands in [`Open::writes`].
fn position_of(statement: u64, part: u64) -> LogIndex {
    assert!(part >> PART_BITS == 0, "part {part} of a statement");
    LogIndex(statement << PART_BITS | part)
}

/// Bytes of its key and row.
pub fn size_of_write(write: &RowWrite) -> usize {
    write.key.len() + write.row.as_ref().map_or(0, Bytes::len)
}

impl Transactions {
    /// `first` is drawn at random: an instance that restarted must not use numbers again.
    pub fn new(first: u64, work: &WorkMeter) -> Transactions {
        let locks = RowLocks::with_work(work);
        Transactions { next: first >> 1, locks, ..Transactions::default() }
    }

    /// An id for who waits for rows at `instance`, this one.
    pub fn next_id(&mut self, instance: InstanceId) -> TransactionId {
        self.next += 1;
        TransactionId { instance, number: self.next }
    }

    /// The id of a transaction of several statements that a client of `instance`, this one, begins. It lasts until
    /// [`Transactions::ended`].
    pub fn begin(&mut self, instance: InstanceId) -> TransactionId {
        let id = self.next_id(instance);
        self.begun.insert(id.number);
        id
    }

    /// One that began here has ended for its client.
    pub fn ended(&mut self, id: TransactionId) {
        self.begun.remove(&id.number);
    }

    /// Whether one that began here goes on.
    pub fn is_open(&self, id: TransactionId) -> bool {
        self.begun.contains(&id.number)
    }

    /// The transactions of other instances than `me` that nothing was heard of for long: they are to be asked after now.
    pub fn silent(&mut self, me: InstanceId, now: Mono) -> Vec<TransactionId> {
        let others = self.open.iter_mut().filter(|(id, _)| id.instance != me);
        let blocking = self.locks.blocking();
        let patience = |id| if blocking.contains(id) { SILENCE_OF_BLOCKING } else { SILENCE };
        let silent = others.filter(|(id, open)| open.heard + patience(id) <= now);
        silent.map(|(id, open)| (open.heard = now, *id).1).collect()
    }

    /// Its instance says that a transaction goes on.
    pub fn goes_on(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.unanswered = 0;
        }
    }

    /// The instance of a transaction does not answer. Whether it is given up: what it has read would be kept for ever.
    pub fn is_abandoned(&mut self, id: TransactionId) -> bool {
        let Some(open) = self.open.get_mut(&id) else { return false };
        open.unanswered += 1;
        open.unanswered >= UNANSWERED_MAX
    }

    /// What a transaction has written.
    pub fn writes_of(&self, id: TransactionId) -> Option<&Store> {
        self.open.get(&id).map(|open| &open.writes)
    }

    /// Whether all that a transaction has written is in buckets that are served here.
    pub fn has_writes_in_place(&self, shard: &ShardMember, id: TransactionId) -> bool {
        let Some(writes) = self.writes_of(id) else { return true };
        let mut buckets =
            writes.tables().flat_map(|table| writes.buckets_from(table.id, BucketId(0)));
        buckets.all(|bucket| shard.ledger.owns(bucket))
    }

    /// What a transaction has read, as of its time.
    pub fn reads_of(
        &self,
        id: TransactionId,
    ) -> impl Iterator<Item = (&ReadSet, Timestamp)> + Clone {
        let open = self.open.get(&id).into_iter();
        open.flat_map(|open| [&open.reads, &open.latest.reads].map(|reads| (reads, open.at)))
    }

    /// Lends out the read set of a transaction, so that a statement adds to it in place. [`Transactions::record`] must
    /// take it back in the same turn.
    pub fn take_reads(&mut self, id: TransactionId) -> ReadSet {
        self.open.get_mut(&id).map(|open| std::mem::take(&mut open.reads)).unwrap_or_default()
    }

    /// Whether others wait for a transaction.
    pub fn is_blocking(&self, id: TransactionId) -> bool {
        self.locks.blocking().contains(&id)
    }

    /// Whether one entry of the log may be too little for what a transaction has written.
    pub fn is_large(&self, id: TransactionId) -> bool {
        let is_large = |open: &Open| {
            let keys = |writes: &Store| -> u64 {
                writes.tables().map(|table| writes.table_keys(table.id)).sum()
            };
            open.write_bytes > TURN_BYTES || keys(&open.writes) > TURN_ROWS as u64
        };
        self.open.get(&id).is_some_and(is_large)
    }

    /// The tables that a transaction has used.
    pub fn tables_of(&self, id: TransactionId) -> BTreeSet<TableId> {
        self.open
            .get(&id)
            .map(|open| open.table_versions.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Gives up a transaction.
    pub fn close(&mut self, id: TransactionId) {
        self.open.remove(&id);
        self.bucket_pins.remove(&id);
        self.locks.release(id);
    }

    /// Gives up those that `is_over` says so of.
    pub fn close_if(&mut self, is_over: impl Fn(TransactionId) -> bool) {
        let over: Vec<TransactionId> =
            self.open.keys().copied().filter(|id| is_over(*id)).collect();
        over.into_iter().for_each(|id| self.close(id));
    }

    /// Gives up those of other terms than the one in which this instance leads.
    pub fn keep_term(&mut self, leading: Option<Term>) {
        let is_old = |(_, open): &(&TransactionId, &Open)| Some(open.term) != leading;
        let old: Vec<TransactionId> = self.open.iter().filter(is_old).map(|(id, _)| *id).collect();
        old.into_iter().for_each(|id| self.close(id));
    }

    /// Gives up the transaction that reads the oldest versions, if they are too many. One whose first statement still
    /// runs stays, as a statement outside of transactions does: begun again, it would be no faster.
    pub fn give_up_the_last(&mut self, shard: &ShardMember, is_short_of_memory: bool) {
        let open = self.open.iter().filter(|(_, open)| !open.is_new());
        let last = open.min_by_key(|(_, open)| open.at);
        let Some((id, open)) = last else { return };
        let most = match is_short_of_memory {
            // Not for all: a statement that queues for a busy row would be given up at each attempt.
            _ if basalt_runtime::buggify!("transactions: hardly any may be behind")
                && id.number % 3 == 0 =>
            {
                16
            }
            true => BEHIND_MAX_SHORT,
            false => BEHIND_MAX,
        };
        if shard.store.writes_after(open.at) > most {
            basalt_runtime::sometimes!("transaction: others have left it too far behind");
            let id = *id;
            self.close(id);
        }
    }

    /// The transactions that have locked rows.
    pub fn lock_holders(&self) -> Vec<LockHolder> {
        let holding = self.open.iter().filter(|(id, _)| self.locks.held_by(**id) > 0);
        let holder = |(id, open): (&TransactionId, &Open)| LockHolder {
            transaction: *id,
            tables: open.writes.tables().map(|table| table.id).collect(),
        };
        holding.map(holder).collect()
    }

    /// Whether what a transaction reads is fixed to a snapshot of all replica sets.
    pub fn has_fixed_snapshot(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_fixed)
    }

    /// Whether anybody reads a snapshot of all replica sets, or is about to: no bucket may leave.
    pub fn has_pinned_buckets(&self, now: Mono) -> bool {
        self.open.values().any(|open| open.is_fixed)
            || self.bucket_pins.values().any(|until| *until > now)
    }

    /// Whether one goes on that has written so much that its client would not like to begin it again.
    pub fn has_large_writer(&self, now: Mono) -> bool {
        let mut open = self.open.values();
        open.any(|open| {
            open.write_bytes >= LARGE_WRITE_BYTES && now < open.heard + LARGE_WRITER_PAUSE
        })
    }

    /// `id` needs the buckets where they are: it is about to read such a snapshot, say.
    pub fn pin_buckets(&mut self, id: TransactionId, until: Mono) {
        self.bucket_pins.insert(id, until);
    }

    /// Drops the bucket pins that have expired.
    pub fn drop_old_pins(&mut self, now: Mono) {
        self.bucket_pins.retain(|_, until| *until > now);
    }

    /// Transactions that have looked at rows here.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Transactions of clients of this instance.
    pub fn begun(&self) -> usize {
        self.begun.len()
    }

    /// Lets a statement begin as part of its transaction; gives the moment that it reads as of. `memory` counts what a new
    /// transaction keeps.
    ///
    /// # Errors
    /// `40001`: the transaction cannot go on.
    pub fn begin_statement(
        &mut self,
        shard: &mut ShardMember,
        progress: TransactionProgress,
        tables: impl Iterator<Item = TableId>,
        (now, memory): (Mono, impl FnOnce() -> Memory),
    ) -> SqlResult<Timestamp> {
        let Some(term) = shard.leading() else { return Err(lost()) };
        let id = progress.id;
        if self.open.get(&id).is_some_and(|open| open.term != term) {
            self.close(id);
        }
        let newest = shard.clock.last();
        let open = match self.open.get_mut(&id) {
            Some(open) => open,
            None if progress.first_answered.is_some() => return Err(lost()),
            None => {
                let hold = shard.store.hold(AsOf::ts(newest));
                self.open.entry(id).or_insert(Open {
                    term,
                    begun_by: progress.attempt,
                    attempt: progress.attempt,
                    at: newest,
                    is_overtaken: false,
                    is_doubtful: shard.ledger.has_prepared(),
                    table_changes: shard.store.table_changes(),
                    hold,
                    is_fixed: false,
                    reads: ReadSet::default(),
                    latest: LatestReads::default(),
                    moves: shard.ledger.changes(),
                    writes: Store::with_work(shard.store.work()),
                    write_bytes: 0,
                    orphans: Vec::new(),
                    judged: Vec::new(),
                    last: 0,
                    has_part: false,
                    table_versions: BTreeMap::new(),
                    born: BTreeMap::new(),
                    is_changing_tables: false,
                    memory: memory(),
                    heard: now,
                    unanswered: 0,
                })
            }
        };
        if progress.attempt < open.attempt || !open.is_whole(progress) {
            return Err(lost());
        }
        if progress.first_answered.is_none() {
            open.begun_by = progress.attempt;
        }
        let (first_void, end_void) = progress.void;
        // Of one attempt, too, some may be kept before it has to wait.
        let runs_again =
            (first_void..end_void).contains(&open.attempt) || progress.attempt == open.attempt;
        open.attempt = progress.attempt;
        (open.heard, open.unanswered) = (now, 0);
        open.is_changing_tables = false;
        open.settle_reads(progress);
        // A statement that runs again, as somebody has changed a row before it got the lock, keeps it: others would be
        // faster each time.
        if open.goes_back(progress.last_here) && !runs_again {
            self.locks.release_above(id, progress.done);
        }
        if progress.done == 0 && open.reads.is_empty() {
            // Its client has seen nothing yet.
            open.table_versions.clear();
        }
        let incompatible_since = |table: &TableId| shard.store.incompatible_since(*table);
        let is_changed = open
            .table_versions
            .iter()
            .any(|(table, version)| incompatible_since(table) != *version);
        if !is_changed {
            open.follow_tables(&shard.store)?;
        } else {
            return Err(conflict("a table that it used was changed"));
        }
        let mut newest_table = 0;
        for table in tables {
            newest_table = newest_table.max(shard.store.born(table).unwrap_or(0));
            open.table_versions.entry(table).or_insert_with(|| incompatible_since(&table));
        }
        let moves = shard.ledger.changes();
        if open.is_fixed {
            if newest_table > open.table_changes && open.at < newest {
                return Err(conflict(
                    "a table was created or rewritten after this transaction's snapshot",
                ));
            }
            return if open.moves == moves { Ok(open.at) } else { Err(read_changed()) };
        }
        let mut validity = Validity::Valid;
        if open.at < newest || open.moves != moves {
            validity = open.validity(shard);
            if validity == Validity::Valid || basalt_runtime::canary!(RefreshBlindly) {
                (open.at, open.moves) = (newest, moves);
                open.hold = shard.store.hold(AsOf::ts(newest));
                open.is_doubtful = shard.ledger.has_prepared();
                open.table_changes = shard.store.table_changes();
            }
        }
        if open.moves != moves || open.is_doubtful && validity != Validity::Valid {
            // Rows that came since are not of its moment.
            return Err(match validity {
                Validity::StatementOutdated => SqlError::statement_outdated(),
                _ => read_changed(),
            });
        }
        if newest_table > open.table_changes && open.at < newest {
            return Err(conflict(
                "a table was created or rewritten after this transaction's snapshot",
            ));
        }
        Ok(open.at)
    }

    /// Fixes what a transaction reads here to this moment.
    ///
    /// # Errors
    /// As [`Transactions::begin_statement`].
    pub fn fix_snapshot(
        &mut self,
        shard: &mut ShardMember,
        progress: TransactionProgress,
        new: (Mono, impl FnOnce() -> Memory),
    ) -> SqlResult<()> {
        if progress.first_answered.is_none() {
            // Nobody was told of what earlier attempts have read, which would hold this one back at their moment.
            self.open.remove(&progress.id);
        } else if let Some(open) = self.open.get_mut(&progress.id) {
            open.is_fixed = false;
        }
        let newest = shard.clock.last();
        let at = self.begin_statement(shard, progress, std::iter::empty(), new)?;
        if at < newest {
            return Err(read_changed());
        }
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(lost()) };
        open.is_fixed = true;
        Ok(())
    }

    /// Whether a statement is still what its transaction waits for.
    pub fn is_within(&self, progress: TransactionProgress) -> bool {
        let open = self.open.get(&progress.id);
        open.is_some_and(|open| open.attempt == progress.attempt)
    }

    /// Whether a transaction has looked at rows here and goes on.
    pub fn is_kept(&self, id: TransactionId) -> bool {
        self.open.contains_key(&id)
    }

    /// Whether a transaction may still write: nothing it has read was written to since.
    pub fn may_write(&mut self, shard: &ShardMember, id: TransactionId) -> bool {
        self.validity(shard, id) == Validity::Valid
    }

    /// Whether what a transaction has read is as it was.
    pub fn validity(&mut self, shard: &ShardMember, id: TransactionId) -> Validity {
        self.open.get_mut(&id).map_or(Validity::Overtaken, |open| open.validity(shard))
    }

    /// Notes what a statement has read that another instance carries out.
    ///
    /// # Errors
    /// As [`Transactions::record_part`].
    pub fn note_reads(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
        reads: ReadSet,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(lost()) };
        open.latest.reads.absorb(reads);
        self.record_part(shard, progress, 0, &[])
    }

    /// Takes over what a statement has read and written; it has failed where `writes` is `None`.
    ///
    /// # Errors
    /// As [`Transactions::record_part`].
    pub fn record(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
        reads: ReadSet,
        writes: Option<&[RowWrite]>,
        orphans: Vec<Orphan>,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(lost()) };
        if writes.is_some() || !basalt_runtime::canary!(ForgetFailedReads) {
            open.reads.absorb(reads);
        }
        if open.orphans.len() + orphans.len() > ORPHANS_MAX {
            return Err(too_many_orphans());
        }
        let number = progress.done + 1;
        open.orphans.extend(orphans.into_iter().map(|orphan| (number, orphan)));
        self.record_part(shard, progress, 0, writes.unwrap_or_default())?;
        if writes.is_some() {
            self.end_statement(progress);
        }
        Ok(())
    }

    /// Takes over a part of what a statement has written, or counts anew what its transaction keeps where that is
    /// nothing. [`Transactions::end_statement`] must follow the last part; without it the next statement undoes them.
    ///
    /// # Errors
    /// `53200`; `40001` where the transaction is not here any more.
    pub fn record_part(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
        part: u64,
        writes: &[RowWrite],
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(lost()) };
        let locks = self.locks.held_by(progress.id) + writes.len();
        let reads = open.reads.bytes() + open.latest.reads.bytes();
        let bytes = reads + open.writes.bytes() as usize + locks * LOCK_BYTES;
        let more = writes.iter().map(Store::write_bytes).sum::<u64>() as usize;
        open.memory.take((bytes + more).saturating_sub(open.memory.used()))?;
        if writes.is_empty() {
            return Ok(());
        }
        open.write_bytes = open.write_bytes_with(writes);
        open.has_part = true;
        let tables = writes.iter().filter_map(|write| shard.store.table(write.table));
        for table in tables {
            if open.writes.table(table.id).is_none() {
                open.writes.create_table(table.clone());
            }
        }
        let number = progress.done + 1;
        let position = position_of(number, part);
        open.writes.apply(position, Timestamp(position.0), writes);
        let rows = writes.iter().flat_map(|write| rows_of(&shard.store, write));
        self.locks.take(rows, Locker::of(progress));
        Ok(())
    }

    /// All that the statement behind the first [`TransactionProgress::done`] has written is kept.
    pub fn end_statement(&mut self, progress: TransactionProgress) {
        if let Some(open) = self.open.get_mut(&progress.id) {
            open.last = progress.done + 1;
            open.has_part = false;
        }
    }

    /// When the foreign keys are judged that the next statement of a transaction concerns.
    pub fn judged(&self, id: TransactionId) -> Judged {
        let last = self.open.get(&id).and_then(|open| open.judged.last());
        last.map_or_else(|| Judged::all(When::AsDeclared), |(_, judged)| judged.clone())
    }

    /// `SET CONSTRAINTS`: when the foreign keys are judged from the next statement on.
    ///
    /// # Errors
    /// `40001`: the transaction is not here any more.
    pub fn judge(&mut self, progress: TransactionProgress, judged: Judged) -> SqlResult<()> {
        let open = self.open.get_mut(&progress.id).ok_or_else(lost)?;
        open.judged.push((progress.done + 1, judged));
        Ok(())
    }

    /// Rows that a transaction has left without a parent, with the numbers of its statements.
    pub fn orphans_of(&self, id: TransactionId) -> &[(u64, Orphan)] {
        self.open.get(&id).map_or(&[], |open| &open.orphans)
    }

    /// Whether one has written to any of these tables, and is not changing them itself.
    pub fn are_writing_to(&self, tables: &BTreeSet<TableId>) -> bool {
        let writes = |open: &Open| tables.iter().any(|table| open.writes.table(*table).is_some());
        self.open.values().any(|open| !open.is_changing_tables && writes(open))
    }

    pub fn has_written(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.writes.tables().next().is_some())
    }

    /// Takes back what a transaction did after the statements that count, and releases the rows that it locked there.
    pub fn go_back(&mut self, progress: TransactionProgress) {
        let Some(open) = self.open.get_mut(&progress.id) else { return };
        if progress.attempt >= open.attempt && open.is_whole(progress) {
            open.goes_back(progress.last_here);
            // Behind `last_here` a statement that counts may have locked rows here, and written none.
            self.locks.release_above(progress.id, progress.done);
        }
    }

    /// Whether a transaction is here as its client knows it, and nobody else can have taken the rows that it has locked.
    ///
    /// # Errors
    /// `40001`.
    pub fn check_whole(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let moves = self.whole(shard, progress)?.moves;
        if moves != shard.ledger.changes()
            && shard.ledger.changed_since(moves, Some(&self.locks.buckets_of(progress.id)))
        {
            return Err(conflict("rows that it had locked have moved to another replica set"));
        }
        Ok(())
    }

    /// The transaction as its client knows it, without what it has taken back.
    fn whole(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
    ) -> SqlResult<&mut Open> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(lost()) };
        let is_late = progress.attempt < open.attempt;
        if shard.leading() != Some(open.term) || is_late || !open.is_whole(progress) {
            return Err(lost());
        }
        open.goes_back(progress.last_here);
        open.settle_reads(progress);
        Ok(open)
    }

    /// Whether all that a transaction has read is as it was, and it may commit now: gives what it has written.
    ///
    /// # Errors
    /// `40001`.
    pub fn validate(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
    ) -> SqlResult<&Store> {
        let open = self.whole(shard, progress)?;
        let changed = |(table, version): (&TableId, &Option<u64>)| {
            let is_written = open.writes.table(*table).is_some();
            shard.store.incompatible_since(*table) != *version
                || is_written && shard.is_closed_to_writers(*table)
        };
        if open.table_versions.iter().any(changed) {
            return Err(conflict("a table that it used was changed"));
        }
        open.check_referenced(&shard.store)?;
        let reads = [&open.reads, &open.latest.reads].into_iter().map(|reads| (reads, open.at));
        if shard.prepared_over(Some(progress.id), reads).is_some() {
            return Err(read_changed());
        }
        if !basalt_runtime::canary!(CommitUnvalidated) && open.validity(shard) != Validity::Valid {
            basalt_runtime::sometimes!("transaction: what it read has changed when it commits");
            return Err(read_changed());
        }
        Ok(&open.writes)
    }
}

impl ShardMember {
    /// Whether a transaction may write to these keys: their buckets are here, and no other one has prepared to.
    ///
    /// # Errors
    /// `40001`.
    pub fn check_writes(&self, writes: &[RowWrite], id: TransactionId) -> SqlResult<()> {
        let is_here = writes.iter().all(|write| self.ledger.owns(write.bucket));
        match self.ledger.in_the_way(writes, Some(id)) {
            None if is_here => Ok(()),
            _ => Err(read_changed()),
        }
    }

    /// Whether a row was written under the definition that its table has here. Statements plan by the catalog, and a table
    /// changes in one replica set after the other, before the catalog says so.
    pub fn has_definition_of(&self, write: &RowWrite) -> bool {
        let Some(row) = &write.row else { return true };
        let written = row::schema_version(row);
        self.store.table(write.table).is_some_and(|table| written == Some(table.version.0 as u16))
    }

    /// Without the writes that make no difference: a row that was inserted and deleted again never was there.
    pub fn that_matter(&self, mut writes: Vec<RowWrite>) -> Vec<RowWrite> {
        let there = |write: &RowWrite| {
            self.store.get(write.table, write.bucket, &write.key, Timestamp::MAX)
        };
        writes.retain(|write| {
            write.row.is_some() || there(write).is_some_and(|seen| seen.row.is_some())
        });
        writes
    }
}

/// `40001`: others have written what the transaction read.
pub fn read_changed() -> SqlError {
    conflict("what it read was changed by another transaction")
}

fn conflict(why: &str) -> SqlError {
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail(format!("The transaction cannot commit: {why}."))
        .with_hint("The transaction might succeed if retried.")
}

/// A transaction that has written so much, and goes on with pauses no longer than this, keeps buckets from leaving.
const LARGE_WRITE_BYTES: usize = 4 << 20;
const LARGE_WRITER_PAUSE: Duration = Duration::from_secs(2);

/// Rows that a transaction may leave to be judged when it commits: that takes a turn.
const ORPHANS_MAX: usize = 20_000;

/// `54000`.
fn too_many_orphans() -> SqlError {
    let message = format!("more than {ORPHANS_MAX} rows violate deferred foreign keys");
    SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Write the rows that are referred to first, or write in several transactions.")
}

/// `40001`: nobody has the transaction any more.
pub fn lost() -> SqlError {
    basalt_runtime::sometimes!("transaction: lost with its leader");
    let message = "could not serialize access: the transaction was given up";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("Another instance leads now, or too much was written since it began. Nothing of it was done.")
        .with_hint("The transaction might succeed if retried.")
}
