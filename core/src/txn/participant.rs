//! The participant side of distributed transactions: a replica set leader's handlers for
//! [`ShardRequest`]s, including two-phase commit.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionId,
    TransactionProgress, limits,
};
use basalt_session::Interrupt;
use basalt_shard::row_locks::{Locker, Row, bucket_of};
use basalt_shard::transactions::{Validity, lost, read_changed, size_of_write};
use basalt_shard::txn::ReadSet;
use basalt_shard::txn::ledger::Record;
use basalt_storage::Store;
use basalt_storage::key::Key;
use basalt_types::RowWrite;
use bytes::Bytes;

use super::global_snapshot;
use super::large_commit::{LargeEnd, take_kept};
use super::lock_wait::wait_for_row;
use super::remote_read::{ReadMode, read};
use super::write_admission::{self, HeldBack, wait_for_end};
use crate::memory::wait_for_room;
use crate::query::distributed::fragment;
use crate::rebalance::migration;
use crate::rpc::message::{PartRequest, ResponseKind, Waiter};
use crate::state::{Shared, State};
use crate::wait::{self, settled, share_turn};

/// How long a prepare waits for write admission, such as a large transaction's table locks. The
/// wait is bounded because the lock holder may be waiting for this transaction on another replica
/// set.
const LOCK_PATIENCE: Duration = Duration::from_secs(1);
/// How long prepares are paused for a schema change, which needs a moment with no prepared
/// transactions. It is also the minimum interval between pauses.
const PAUSED: Duration = Duration::from_millis(100);
/// The interval at which a blocked request checks whether its tables are writable.
const LOCK_PAUSE: Duration = Duration::from_millis(2);
/// The cost of buffering one write, in units of scanned rows.
const ROWS_A_WRITE: usize = 4;

/// Executes a transaction or bucket migration request on a replica set's leader.
pub async fn answer(me: &Shared, what: PartRequest, interrupt: &Interrupt) -> ResponseKind {
    let done = match what {
        PartRequest::Read { transaction, lookups } => {
            return read(me, transaction, (lookups, ReadMode::Checked), interrupt).await;
        }
        PartRequest::ReadUnchecked { transaction, lookups } => {
            return read(me, transaction, (lookups, ReadMode::Unchecked), interrupt).await;
        }
        PartRequest::Run { transaction, part } => {
            return fragment::run(me, transaction, &part, interrupt).await;
        }
        PartRequest::Keep { transaction, waiter, part, is_last, writes } => {
            let waiting = Waiting { me, transaction, waiter, shares: false, interrupt };
            let keep = |state: &mut State| state.try_keep(transaction, (part, is_last), &writes);
            waiting.until_free(keep).await.map(|()| None)
        }
        PartRequest::Lock { transaction, waiter, shares, rows } => {
            let waiting = Waiting { me, transaction, waiter, shares, interrupt };
            let rows = to_lock(&rows);
            let lock = |state: &mut State| state.try_lock(transaction, &rows, shares);
            waiting.until_free(lock).await.map(|()| None)
        }
        PartRequest::TryLock { transaction, shares, rows } => {
            let waiter = Waiter { pid: 0, timeout_ms: None };
            let waiting = Waiting { me, transaction, waiter, shares, interrupt };
            let (rows, mut taken) = (to_lock(&rows), Vec::new());
            let lock = |state: &mut State| {
                state.lock_free(transaction, &rows, shares).map(|free| match free {
                    Ok(free) => {
                        taken = free;
                        None
                    }
                    Err(in_the_way) => Some(in_the_way),
                })
            };
            match waiting.until_free(lock).await {
                Ok(()) => return ResponseKind::Taken(taken),
                Err(error) => Err(error),
            }
        }
        PartRequest::Waits => return ResponseKind::Waits(me.borrow().transactions.locks.waits()),
        PartRequest::Refuse { transaction, wait } => {
            me.borrow_mut().transactions.locks.refuse(transaction, wait);
            Ok(None)
        }
        PartRequest::Prepare { transaction, anchor } => {
            return prepare(me, transaction, anchor, interrupt).await;
        }
        PartRequest::Validate { transaction } => {
            let state = &mut *me.borrow_mut();
            // The validation may depend on uncommitted entries, so respond only after they commit.
            state.validate(transaction).map(|()| state.newest_unsettled())
        }
        PartRequest::ExpectChange { transaction, tables } => {
            let state = &mut *me.borrow_mut();
            let kept = state.kept_transactions();
            kept.and_then(|(kept, shard)| kept.expect_change(shard, transaction, &tables))
                .map(|()| None)
        }
        PartRequest::Adopt { transaction, tables } => {
            let state = &mut *me.borrow_mut();
            let kept = state.kept_transactions();
            kept.and_then(|(kept, shard)| kept.adopt(shard, transaction, &tables)).map(|()| None)
        }
        PartRequest::Decide { transaction, others } => {
            write_admission::until_thawed(me).await;
            if !me.borrow().leads_rows() {
                return ResponseKind::NotLeader(None);
            }
            let decided = me.borrow_mut().decide_prepared(transaction, others);
            let answer = match decided {
                Ok(_) if me.borrow().has_committed(transaction) => ResponseKind::Done,
                Ok(_) => ResponseKind::Failed(lost()),
                Err(error) => return ResponseKind::Failed(error),
            };
            let index = decided.unwrap_or_default();
            return settled(
                me,
                index.filter(|_| !basalt_runtime::canary!(DecideBeforeDurable)),
                answer,
            )
            .await;
        }
        PartRequest::PinBuckets { transaction } => {
            global_snapshot::until_writers_had_their_time(me).await;
            migration::pin(me, transaction, interrupt).await.map(|()| None)
        }
        PartRequest::Freeze { transaction, tables } => {
            global_snapshot::freeze(me, transaction, tables).await;
            Ok(None)
        }
        PartRequest::Decided { transactions } => {
            return ResponseKind::Transactions(me.borrow().decided(transactions));
        }
        PartRequest::Fix { transaction } => global_snapshot::fix(me, transaction, interrupt).await,
        PartRequest::Thaw { transaction } => me.borrow_mut().thaw(transaction).map(|()| None),
        PartRequest::End { transaction, commit } => me.borrow_mut().carry_out(transaction, commit),
        PartRequest::Outcome { transaction } => return outcome(me, transaction).await,
        PartRequest::Move { buckets, to } => return migration::give(me, buckets, to).await,
        PartRequest::Arrive { schema, arrival } => migration::arrive(me, schema, arrival).await,
        PartRequest::Own { buckets, from, attempt } => {
            migration::own(me, buckets, from, attempt).await
        }
    };
    match done {
        Ok(index) => settled(me, index, ResponseKind::Done).await,
        Err(error) => ResponseKind::Failed(error),
    }
}

fn to_lock(rows: &[(TableId, (BucketId, Bytes))]) -> Vec<Row> {
    rows.iter().map(|(table, (bucket, key))| (*table, *bucket, Key::new(key))).collect()
}

/// A request that must lock rows on this replica set, and may wait for them.
struct Waiting<'a> {
    me: &'a Shared,
    transaction: TransactionProgress,
    waiter: Waiter,
    shares: bool,
    interrupt: &'a Interrupt,
}

impl Waiting<'_> {
    /// Calls `acquire` until it reports no conflict, waiting for each conflict to clear in between.
    async fn until_free(
        &self,
        mut take: impl FnMut(&mut State) -> SqlResult<Option<InTheWay>>,
    ) -> SqlResult<()> {
        let mut deadline = self.me.borrow().patience_ends();
        loop {
            share_turn(self.me).await;
            self.interrupt.check()?;
            let in_the_way = take(&mut self.me.borrow_mut())?;
            match in_the_way {
                None => return Ok(()),
                Some(InTheWay::Row(row)) => {
                    let who = Locker::of(self.transaction).sharing(self.shares);
                    wait_for_row(self.me, row, who, self.waiter, self.interrupt).await?;
                    deadline = self.me.borrow().patience_ends();
                }
                Some(InTheWay::Prepared(id)) => {
                    wait_for_end(self.me, id, deadline, self.interrupt).await?;
                }
                Some(InTheWay::Table) => {
                    self.me.borrow().check_large_in_doubt(deadline)?;
                    wait::pause_for(self.me, LOCK_PAUSE).await;
                }
            }
        }
    }
}

/// The conflict that prevents a transaction from locking rows.
enum InTheWay {
    /// Another transaction holds the lock on this row.
    Row(Row),
    /// This prepared transaction has written one of the rows.
    Prepared(TransactionId),
    /// Write admission currently blocks one of the tables.
    Table,
}

/// Prepares a transaction, and responds with a yes vote only once the prepare entry is committed.
async fn prepare(
    me: &Shared,
    progress: TransactionProgress,
    anchor: GroupId,
    interrupt: &Interrupt,
) -> ResponseKind {
    if me.borrow_mut().goes_on_prepared(progress.id) {
        let index = me.borrow().newest_unsettled();
        return settled(me, index, ResponseKind::Prepared { has_read: true }).await;
    }
    if me.borrow().transactions.is_large(progress.id) {
        return prepare_large(me, progress, anchor, interrupt).await;
    }
    let mut waited = false;
    loop {
        if let Err(error) = until_not_locked_out(me, progress.id, interrupt).await {
            return ResponseKind::Failed(error);
        }
        let prepared = me.borrow_mut().try_prepare(progress, anchor);
        let error = match prepared {
            Ok((index, has_read)) => {
                let index = index.filter(|_| !basalt_runtime::canary!(VoteBeforeDurable));
                return settled(me, index, ResponseKind::Prepared { has_read }).await;
            }
            Err(error) => error,
        };
        let is_freed = error.state == SqlState::OutOfMemory && me.borrow().frees_memory();
        if waited || !is_freed {
            return ResponseKind::Failed(error);
        }
        waited = true;
        let wanted = {
            let state = me.borrow();
            let writes = state.transactions.writes_of(progress.id);
            writes.map(|writes| Store::memory_for(&writes.writes_behind(None, usize::MAX)))
        };
        wait::pause(me).await;
        if let Some(wanted) = wanted
            && let Err(error) = wait_for_room(me, wanted, interrupt).await
        {
            return ResponseKind::Failed(error);
        }
    }
}

/// Waits until the transaction `id` may prepare: its tables are not locked, the log has capacity,
/// and prepares are not paused.
///
/// # Errors
/// `40P01` after a timeout, because the blocker may be waiting for this transaction on another
/// replica set.
async fn until_not_locked_out(
    me: &Shared,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = me.borrow().now.mono + LOCK_PATIENCE;
    let has_to_wait = |state: &State| {
        state.is_commit_locked_out(id)
            || state.is_log_full()
            || state.now.mono < state.two_phase.paused_until
    };
    while has_to_wait(&me.borrow()) {
        interrupt.check()?;
        if me.borrow().now.mono >= deadline {
            return Err(maybe_deadlock());
        }
        wait::pause_for(me, LOCK_PAUSE).await;
    }
    Ok(())
}

async fn prepare_large(
    me: &Shared,
    progress: TransactionProgress,
    anchor: GroupId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let prepared = match take_kept(me, progress, interrupt).await {
        Ok((commit, writes)) => commit.prepare(writes, progress.id, anchor).await,
        Err(end) => Err(end),
    };
    match prepared {
        Ok(index) => settled(me, Some(index), ResponseKind::Prepared { has_read: true }).await,
        Err(LargeEnd::Failed(error)) => ResponseKind::Failed(error),
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Reports, as the primary participant, whether the transaction `id` committed: `Done` if it did,
/// and an error otherwise. An undecided transaction is aborted first (presumed abort).
async fn outcome(me: &Shared, id: TransactionId) -> ResponseKind {
    let given_up = {
        let state = &mut *me.borrow_mut();
        let record = state.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)).cloned();
        match record {
            Some(Record::Committed { .. }) => Ok(state.newest_unsettled()),
            Some(Record::Prepared(_)) if basalt_runtime::canary!(PresumeCommit) => {
                return ResponseKind::Done;
            }
            Some(Record::Prepared(_)) => {
                basalt_runtime::sometimes!("transaction: presumed abort by the primary");
                state.end_transaction(id, false, Vec::new())
            }
            None => {
                // Discard its state so that it can no longer prepare here. Respond only once the
                // log is committed, because an uncommitted abort could be overwritten and the next
                // leader could still commit the transaction.
                state.transactions.close(id);
                Ok(state.newest_unsettled())
            }
        }
    };
    match given_up {
        Ok(index) if me.borrow().has_committed(id) => settled(me, index, ResponseKind::Done).await,
        Ok(index) => settled(me, index, ResponseKind::Failed(lost())).await,
        Err(_) => ResponseKind::NotLeader(None),
    }
}

impl State {
    /// Buffers one batch of a statement's writes in its transaction. Returns the conflict instead
    /// if the batch must wait.
    fn try_keep(
        &mut self,
        progress: TransactionProgress,
        (part, is_last): (u64, bool),
        writes: &[RowWrite],
    ) -> SqlResult<Option<InTheWay>> {
        let tables: BTreeSet<TableId> = writes.iter().map(|write| write.table).collect();
        let rows: Vec<Row> = writes.iter().flat_map(|write| self.locked_by(write)).collect();
        if part == 0 {
            self.begin_statement(progress, tables.iter().copied())?;
        } else if !self.transactions.is_within(progress) {
            return Err(lost());
        }
        if let Some(in_the_way) = self.in_the_way(progress, &tables, (&rows, false))? {
            return Ok(Some(in_the_way));
        }
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        if !writes.iter().all(|write| shard.has_definition_of(write)) {
            basalt_runtime::sometimes!("transaction: write uses a stale table definition");
            return Err(SqlError::table_changed());
        }
        if let Some(id) = shard.ledger.in_the_way(writes, Some(progress.id)) {
            return Ok(Some(InTheWay::Prepared(id)));
        }
        self.check_valid(progress.id)?;
        self.looked_at_rows(ROWS_A_WRITE * writes.len());
        let (transactions, shard) = self.kept_transactions()?;
        transactions.record_part(shard, progress, part, writes)?;
        if is_last {
            transactions.end_statement(progress);
        }
        Ok(None)
    }

    /// Locks `rows` for a transaction, or returns the conflict if it must wait. With no rows, only
    /// releases the locks of rolled-back statements.
    fn try_lock(
        &mut self,
        progress: TransactionProgress,
        rows: &[Row],
        shares: bool,
    ) -> SqlResult<Option<InTheWay>> {
        if rows.is_empty() {
            self.transactions.go_back(progress);
            return Ok(None);
        }
        let tables: BTreeSet<TableId> = rows.iter().map(|(table, ..)| *table).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        if let Some(in_the_way) = self.in_the_way(progress, &tables, (rows, shares))? {
            return Ok(Some(in_the_way));
        }
        self.check_valid(progress.id)?;
        self.looked_at_rows(rows.len());
        let who = Locker::of(progress).sharing(shares);
        self.transactions.locks.take(rows.iter().cloned(), who);
        Ok(None)
    }

    /// Locks each of `rows` that is available, adds it to the read set, and returns which were
    /// locked. Returns a conflict instead if write admission blocks one of the tables.
    fn lock_free(
        &mut self,
        progress: TransactionProgress,
        rows: &[Row],
        shares: bool,
    ) -> SqlResult<Result<Vec<bool>, InTheWay>> {
        let tables: BTreeSet<TableId> = rows.iter().map(|(table, ..)| *table).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        if !rows.iter().all(|(_, bucket, _)| shard.ledger.owns(*bucket)) {
            return Err(SqlError::rows_elsewhere());
        }
        if let Some(in_the_way) = self.in_the_way(progress, &tables, (&[], shares))? {
            return Ok(Err(in_the_way));
        }
        self.check_valid(progress.id)?;
        self.looked_at_rows(rows.len());
        let who = Locker::of(progress).sharing(shares);
        let (mut taken, mut reads) = (Vec::with_capacity(rows.len()), ReadSet::default());
        for row in rows {
            let is_free = self.is_free(row, who);
            if is_free {
                reads.add_key(row.0, row.1, row.2.as_slice());
                self.transactions.locks.take(std::iter::once(row.clone()), who);
            }
            taken.push(is_free);
        }
        let (transactions, shard) = self.kept_transactions()?;
        transactions.note_reads(shard, progress, reads)?;
        Ok(Ok(taken))
    }

    /// Returns whether `locker` could lock `row` now: no other transaction holds a conflicting lock
    /// or has prepared a write to it.
    pub fn is_free(&self, row: &Row, who: Locker) -> bool {
        let (table, bucket, key) = row;
        let is_prepared = self.shard.as_ref().is_some_and(|shard| {
            let key = Bytes::copy_from_slice(key.as_slice());
            let write = RowWrite { table: *table, bucket: *bucket, key, row: None };
            shard.ledger.in_the_way(&[write], Some(who.id)).is_some()
        });
        let locks = &self.transactions.locks;
        let locked = locks.in_the_way_of(std::iter::once(row.clone()), Some(who.id), who.shares);
        !is_prepared && locked.is_none()
    }

    /// Returns the conflict that prevents a transaction from locking `rows` in `tables`, if any.
    /// Fails if a row's bucket is not owned by this replica set.
    fn in_the_way(
        &self,
        progress: TransactionProgress,
        tables: &BTreeSet<TableId>,
        (rows, shares): (&[Row], bool),
    ) -> SqlResult<Option<InTheWay>> {
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        if !rows.iter().filter_map(bucket_of).all(|bucket| shard.ledger.owns(bucket)) {
            return Err(SqlError::rows_elsewhere());
        }
        let (locks, who) = (&self.transactions.locks, Some(progress.id));
        let row = locks.in_the_way_of(rows.iter().cloned(), who, shares);
        if let Some(row) = row {
            return Ok(Some(InTheWay::Row(row)));
        }
        let tables: Vec<TableId> = tables.iter().copied().collect();
        let held_back = self.is_writing_held_back(&tables);
        // A transaction that holds row locks bypasses exclusive statements, because they may be
        // waiting for it.
        let has_rows = progress.is_elsewhere || self.transactions.locks.held_by(progress.id) > 0;
        let held_back = held_back.filter(|why| *why != HeldBack::Statement || !has_rows);
        Ok(held_back.map(|_| InTheWay::Table))
    }

    /// Validates a transaction's reads, and checks that its buffered writes are still in owned
    /// buckets.
    ///
    /// # Errors
    /// The errors of [`State::check_valid`].
    fn validate(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let (transactions, shard) = self.kept_transactions()?;
        // A prepared transaction needs no check, because its buckets cannot migrate until it is
        // resolved.
        let is_prepared = shard.ledger.transaction(progress.id).is_some();
        if !is_prepared && !transactions.has_writes_in_place(shard, progress.id) {
            return Err(read_changed());
        }
        let validated = transactions.validate(shard, progress).map(drop);
        if validated.is_ok() {
            transactions.advance_snapshot(shard, progress.id);
        }
        validated.map_err(|error| match transactions.validity(shard, progress.id) {
            Validity::StatementOutdated => SqlError::statement_outdated(),
            Validity::Valid if transactions.is_only_statement_in_doubt(shard, progress.id) => {
                SqlError::statement_outdated()
            }
            Validity::Valid | Validity::Overtaken => error,
        })
    }

    /// Checks that none of a transaction's reads has been overwritten.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if restarting the current statement is enough, and
    /// otherwise `40001`.
    fn check_valid(&mut self, id: TransactionId) -> SqlResult<()> {
        let (transactions, shard) = self.kept_transactions()?;
        match transactions.validity(shard, id) {
            Validity::Valid => Ok(()),
            Validity::StatementOutdated => Err(SqlError::statement_outdated()),
            Validity::Overtaken => Err(read_changed()),
        }
    }

    /// Returns whether the transaction `id` is already in the ledger, and if so resets its in-doubt
    /// timer. A coordinator repeats a prepare after a lost response, or as a keepalive.
    fn goes_on_prepared(&mut self, id: TransactionId) -> bool {
        let is_known =
            self.shard.as_ref().is_some_and(|shard| shard.ledger.transaction(id).is_some());
        if is_known {
            self.two_phase.seen.insert(id, self.now.mono);
        }
        is_known
    }

    /// Delays new prepares for [`PREPARE_PAUSE`], unless a pause is active or has just ended.
    pub fn pause_preparing(&mut self) {
        let now = self.now.mono;
        if now >= self.two_phase.paused_until + PAUSED {
            basalt_runtime::sometimes!("transaction: prepares paused for a schema change");
            self.two_phase.paused_until = now + PAUSED;
        }
    }

    /// Validates a transaction and appends its prepare entry. Returns the index to wait for, and
    /// whether the transaction read rows that it did not write.
    fn try_prepare(
        &mut self,
        progress: TransactionProgress,
        anchor: GroupId,
    ) -> SqlResult<(Option<LogIndex>, bool)> {
        let id = progress.id;
        if self.shard.as_ref().is_some_and(|shard| shard.ledger.transaction(id).is_some()) {
            // This is a retry after a lost response.
            return Ok((self.newest_unsettled(), true));
        }
        if !self.has_buckets() {
            // A replica set without buckets may be about to be removed.
            return Err(lost());
        }
        // Deferred checks may remain from when this replica set owned all data.
        self.check_orphans(id, &[])?;
        let (transactions, shard) = self.kept_transactions()?;
        let writes = transactions.validate(shard, progress)?.writes_behind(None, usize::MAX);
        let writes = shard.that_matter(writes);
        shard.check_writes(&writes, id)?;
        let bytes: usize = writes.iter().map(size_of_write).sum();
        if bytes > limits::WRITE_BYTES_MAX {
            let limit = limits::WRITE_BYTES_MAX;
            let message = format!(
                "transaction over several replica sets writes {bytes} bytes to one of them, maximum {limit}"
            );
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Write the rows in several transactions."));
        }
        self.admit(Store::memory_for(&writes))?;
        let written: BTreeSet<_> = writes.iter().map(|w| (w.table, &w.key[..])).collect();
        let mut reads = self.transactions.reads_of(id);
        let has_read =
            !reads.all(|(reads, _)| reads.is_within(|table, key| written.contains(&(table, key))));
        let now = self.now;
        let shard = self.shard.as_mut().filter(|shard| shard.may_serve(now)).ok_or_else(lost)?;
        basalt_runtime::sometimes!("transaction: prepared in one of several replica sets");
        let index = shard.prepare(now, id, anchor, writes).map_err(|_| lost())?;
        Ok((Some(index), has_read))
    }

    /// Appends the commit or abort entry of a prepared transaction, wakes its waiters, and returns
    /// the index to wait for.
    fn end_transaction(
        &mut self,
        id: TransactionId,
        commit: bool,
        others: Vec<GroupId>,
    ) -> SqlResult<Option<LogIndex>> {
        let now = self.now;
        let shard = self.shard.as_mut().filter(|shard| shard.may_serve(now)).ok_or_else(lost)?;
        let index = shard.end_prepared(now, id, commit, others).map_err(|_| lost())?;
        if self.has_committed(id) {
            self.two_phase.decisions.decided(now.mono, id);
        }
        self.transactions.close(id);
        for (_, waiting) in self.two_phase.waiting.extract_if(.., |(of, _)| *of == id) {
            waiting.resolve(());
        }
        Ok(Some(index))
    }

    fn decide_prepared(
        &mut self,
        id: TransactionId,
        others: Vec<GroupId>,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        match shard.ledger.transaction(id) {
            Some(Record::Prepared(_)) => self.end_transaction(id, true, others),
            // The transaction was already committed or aborted, possibly by an entry that is not
            // committed yet.
            Some(Record::Committed { .. }) | None => Ok(self.newest_unsettled()),
        }
    }

    /// Applies the outcome of the transaction `id` (phase two), and returns the log index to wait
    /// for. On the primary, a commit instead records that all participants have applied the
    /// decision.
    pub fn carry_out(&mut self, id: TransactionId, commit: bool) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        match shard.ledger.transaction(id) {
            Some(Record::Prepared(_)) => self.end_transaction(id, commit, Vec::new()),
            Some(Record::Committed { .. }) if commit => {
                self.two_phase.decisions.carried_out(self.now.mono, id);
                Ok(None)
            }
            _ => {
                self.transactions.close(id);
                Ok(self.newest_unsettled())
            }
        }
    }
}

/// Returns the `40P01` error for a lock timeout that may be a distributed deadlock.
fn maybe_deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail("A distributed transaction waited too long for a table lock.")
        .with_hint("Retry the transaction.")
}
