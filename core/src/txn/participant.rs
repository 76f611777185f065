//! The participant side of distributed transactions: a replica set leader's handlers for
//! [`ShardRequest`]s, including two-phase commit.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionId,
    TransactionProgress, limits,
};
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockKey, Locker, bucket_of};
use basalt_shard::transactions::{ReadValidity, read_conflict, size_of_write, transaction_lost};
use basalt_shard::txn::ReadSet;
use basalt_shard::txn::ledger::TwoPhaseRecord;
use basalt_storage::Store;
use basalt_storage::inline_key::Key;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::{RowWrite, row};
use bytes::Bytes;

use super::global_snapshot;
use super::large_commit::{LargeCommitOutcome, lock_and_collect_writes};
use super::lock_wait::wait_for_row;
use super::remote_read::{ReadMode, read};
use super::table_admission::{TableUse, wait_for_tables};
use super::write_admission::{self, WriteDelay, wait_for_resolution};
use crate::memory::wait_for_memory;
use crate::query::distributed::fragment;
use crate::rebalance::migration;
use crate::rpc::message::{ResponseKind, ShardRequest, WaitingSession};
use crate::state::{InstanceHandle, State};
use crate::wait::{self, respond_when_committed, yield_if_slice_spent};

/// How long a prepare waits for write admission, such as a large transaction's table locks. The
/// wait is bounded because the lock holder may be waiting for this transaction on another replica
/// set.
const PREPARE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a blocked request checks whether its tables are writable.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The cost of buffering one write, in units of scanned rows.
const WRITE_COST_ROWS: usize = 4;

/// Executes a transaction or bucket migration request on a replica set's leader.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: ShardRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let done = match request {
        ShardRequest::Read { transaction, lookups } => {
            return read(instance, transaction, lookups, ReadMode::Checked, interrupt).await;
        }
        ShardRequest::ReadUnchecked { transaction, lookups } => {
            return read(instance, transaction, lookups, ReadMode::Unchecked, interrupt).await;
        }
        ShardRequest::RunFragment { transaction, part: batch_number } => {
            return fragment::run(instance, transaction, &batch_number, interrupt).await;
        }
        ShardRequest::BufferWrites {
            transaction,
            waiter,
            part: batch_number,
            is_last,
            mut writes,
        } => {
            instance.borrow().redirect_to_draft_storage(transaction.id, &mut writes);
            let pending = LockRequest { instance, transaction, waiter, shares: false, interrupt };
            let buffer = |state: &mut State| {
                state.try_buffer_writes(transaction, batch_number, is_last, &writes)
            };
            pending.acquire_waiting(buffer).await.map(|()| None)
        }
        ShardRequest::Lock { transaction, waiter, shares, rows } => {
            let pending = LockRequest { instance, transaction, waiter, shares, interrupt };
            let rows = lock_keys(&rows);
            let lock = |state: &mut State| state.try_lock(transaction, &rows, shares);
            pending.acquire_waiting(lock).await.map(|()| None)
        }
        ShardRequest::TryLock { transaction, shares, rows } => {
            let waiter = WaitingSession { pid: 0, timeout_ms: None };
            let pending = LockRequest { instance, transaction, waiter, shares, interrupt };
            let (rows, mut locked) = (lock_keys(&rows), Vec::new());
            let lock = |state: &mut State| {
                state.lock_available_rows(transaction, &rows, shares).map(|free| match free {
                    Ok(free) => {
                        locked = free;
                        None
                    }
                    Err(conflict) => Some(conflict),
                })
            };
            match pending.acquire_waiting(lock).await {
                Ok(()) => return ResponseKind::RowsLocked(locked),
                Err(error) => Err(error),
            }
        }
        ShardRequest::ListWaits => {
            let state = instance.borrow();
            let mut waits = state.transactions.locks.waits();
            waits.extend(state.transactions.table_locks.long_waits(state.now.mono));
            return ResponseKind::Waits(waits);
        }
        ShardRequest::AbortWaiter { transaction, wait } => {
            let transactions = &mut instance.borrow_mut().transactions;
            transactions.locks.abort_waiter(transaction, wait);
            transactions.table_locks.abort_waiter(transaction, wait);
            Ok(None)
        }
        ShardRequest::Prepare { transaction, primary } => {
            return prepare(instance, transaction, primary, interrupt).await;
        }
        ShardRequest::Validate { transaction } => {
            let state = &mut *instance.borrow_mut();
            // The validation may depend on uncommitted entries, so respond only after they commit.
            state.validate(transaction).map(|()| state.last_uncommitted_index())
        }
        ShardRequest::Draft(_) => Err(SqlError::internal("misrouted schema change request")),
        ShardRequest::Decide { transaction, others } => {
            write_admission::wait_until_thawed(instance).await;
            if !instance.borrow().is_shard_leader() {
                return ResponseKind::NotLeader(None);
            }
            let decided = instance.borrow_mut().decide_prepared(transaction, others);
            let response = match decided {
                Ok(_) if instance.borrow().has_committed(transaction) => ResponseKind::Done,
                Ok(_) => ResponseKind::Failed(transaction_lost()),
                Err(error) => return ResponseKind::Failed(error),
            };
            let index = decided.unwrap_or_default();
            return respond_when_committed(
                instance,
                index.filter(|_| !basalt_runtime::canary!(DecideBeforeDurable)),
                response,
            )
            .await;
        }
        ShardRequest::PinBuckets { transaction } => {
            global_snapshot::wait_for_schema_changes(instance).await;
            global_snapshot::wait_for_freeze_cooldown(instance).await;
            migration::pin(instance, transaction, interrupt).await.map(|()| None)
        }
        ShardRequest::Freeze { transaction, tables } => {
            global_snapshot::freeze(instance, transaction, tables).await;
            Ok(None)
        }
        ShardRequest::ListCommitted { transactions } => {
            return ResponseKind::Transactions(instance.borrow().filter_committed(transactions));
        }
        ShardRequest::PinSnapshot { transaction } => {
            global_snapshot::pin_snapshot(instance, transaction, interrupt).await
        }
        ShardRequest::Thaw { transaction } => {
            instance.borrow_mut().thaw(transaction).map(|()| None)
        }
        ShardRequest::End { transaction, commit } => {
            instance.borrow_mut().apply_outcome(transaction, commit)
        }
        ShardRequest::ResolveOutcome { transaction } => {
            return resolve_outcome(instance, transaction).await;
        }
        ShardRequest::MigrateBuckets { buckets, to } => {
            return migration::migrate(instance, buckets, to).await;
        }
        ShardRequest::IngestRows { schema, arrival } => {
            migration::ingest(instance, schema, arrival).await
        }
        ShardRequest::TakeOwnership { buckets, from, attempt } => {
            migration::take_ownership(instance, buckets, from, attempt).await
        }
    };
    match done {
        Ok(index) => respond_when_committed(instance, index, ResponseKind::Done).await,
        Err(error) => ResponseKind::Failed(error),
    }
}

fn lock_keys(rows: &[(TableId, (BucketId, Bytes))]) -> Vec<LockKey> {
    rows.iter().map(|(table, (bucket, key))| (*table, *bucket, Key::new(key))).collect()
}

/// A request that must lock rows on this replica set, and may wait for them.
struct LockRequest<'a> {
    instance: &'a InstanceHandle,
    transaction: TransactionProgress,
    waiter: WaitingSession,
    shares: bool,
    interrupt: &'a Interrupt,
}

impl LockRequest<'_> {
    /// Acquires row locks by calling `acquire`, which either takes them or returns the conflict
    /// that prevents it. Waits for each conflict to clear and then calls `acquire` again.
    async fn acquire_waiting(
        &self,
        mut acquire: impl FnMut(&mut State) -> SqlResult<Option<LockConflict>>,
    ) -> SqlResult<()> {
        let mut deadline = self.instance.borrow().leader_wait_deadline();
        loop {
            yield_if_slice_spent(self.instance).await;
            self.interrupt.check()?;
            let conflict = acquire(&mut self.instance.borrow_mut())?;
            match conflict {
                None => return Ok(()),
                Some(LockConflict::Row(row)) => {
                    let locker = Locker::for_statement(self.transaction).with_shared(self.shares);
                    wait_for_row(self.instance, row, locker, self.waiter, self.interrupt).await?;
                    deadline = self.instance.borrow().leader_wait_deadline();
                }
                Some(LockConflict::Prepared(id)) => {
                    wait_for_resolution(self.instance, id, deadline, self.interrupt).await?;
                }
                Some(LockConflict::TableLock(used)) => {
                    let (id, uses) = (Some(self.transaction.id), std::iter::once(used));
                    wait_for_tables(self.instance, id, uses, self.waiter, self.interrupt).await?;
                    deadline = self.instance.borrow().leader_wait_deadline();
                }
                Some(LockConflict::Table) => {
                    self.instance.borrow().check_large_in_doubt(deadline)?;
                    wait::pause_for(self.instance, LOCK_POLL_INTERVAL).await;
                }
            }
        }
    }
}

/// The conflict that prevents a transaction from locking rows.
enum LockConflict {
    /// Another transaction holds the lock on this row.
    Row(LockKey),
    /// This prepared transaction has written one of the rows.
    Prepared(TransactionId),
    /// Write admission currently blocks one of the tables.
    Table,
    /// A table lock of another transaction conflicts with this use of a table.
    TableLock(TableUse),
}

/// Prepares a transaction, and responds with a yes vote only once the prepare entry is committed.
async fn prepare(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    primary: GroupId,
    interrupt: &Interrupt,
) -> ResponseKind {
    if instance.borrow_mut().touch_prepared(progress.id) {
        let index = instance.borrow().last_uncommitted_index();
        return respond_when_committed(instance, index, ResponseKind::Prepared { has_read: true })
            .await;
    }
    if instance.borrow().transactions.is_large(progress.id) {
        return prepare_large(instance, progress, primary, interrupt).await;
    }
    let mut waited = false;
    loop {
        if let Err(error) = wait_until_may_prepare(instance, progress.id, primary, interrupt).await
        {
            return ResponseKind::Failed(error);
        }
        let prepared = instance.borrow_mut().try_prepare(progress, primary);
        let error = match prepared {
            Ok((index, has_read)) => {
                let index = index.filter(|_| !basalt_runtime::canary!(VoteBeforeDurable));
                return respond_when_committed(
                    instance,
                    index,
                    ResponseKind::Prepared { has_read },
                )
                .await;
            }
            Err(error) => error,
        };
        let is_reclaiming =
            error.state == SqlState::OutOfMemory && instance.borrow().is_reclaiming_memory();
        if waited || !is_reclaiming {
            return ResponseKind::Failed(error);
        }
        waited = true;
        let wanted = {
            let state = instance.borrow();
            let writes = state.transactions.writes_of(progress.id);
            writes.map(|writes| Store::memory_for(&writes.next_writes(None, usize::MAX)))
        };
        wait::pause(instance).await;
        if let Some(wanted) = wanted
            && let Err(error) = wait_for_memory(instance, wanted, interrupt).await
        {
            return ResponseKind::Failed(error);
        }
    }
}

/// Waits until the transaction `id` may prepare: its tables are not locked, and the log has
/// capacity.
///
/// # Errors
/// `40P01` after a timeout, because the blocker may be waiting for this transaction on another
/// replica set.
async fn wait_until_may_prepare(
    instance: &InstanceHandle,
    id: TransactionId,
    primary: GroupId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = instance.borrow().now.mono + PREPARE_WAIT_TIMEOUT;
    let has_to_wait = |state: &State| {
        state.is_commit_locked_out(id)
            || state.is_log_full()
            // A global snapshot cannot keep the ring from deciding, so it holds back the vote.
            || primary == GroupId::RING && state.has_freeze()
    };
    while has_to_wait(&instance.borrow()) {
        interrupt.check()?;
        if instance.borrow().now.mono >= deadline {
            return Err(suspected_deadlock());
        }
        wait::pause_for(instance, LOCK_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn prepare_large(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    primary: GroupId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let prepared = match lock_and_collect_writes(instance, progress, interrupt).await {
        Ok((commit, writes)) => commit.prepare(writes, progress.id, primary).await,
        Err(end) => Err(end),
    };
    match prepared {
        Ok(index) => {
            respond_when_committed(instance, Some(index), ResponseKind::Prepared { has_read: true })
                .await
        }
        Err(LargeCommitOutcome::Failed(error)) => ResponseKind::Failed(error),
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Reports, as the primary participant, whether the transaction `id` committed: `Done` if it did,
/// and an error otherwise. An undecided transaction is aborted first (presumed abort).
async fn resolve_outcome(instance: &InstanceHandle, id: TransactionId) -> ResponseKind {
    let resolved = {
        let state = &mut *instance.borrow_mut();
        let record = state.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)).cloned();
        match record {
            Some(TwoPhaseRecord::Committed { .. }) => Ok(state.last_uncommitted_index()),
            Some(TwoPhaseRecord::Prepared(_)) if basalt_runtime::canary!(PresumeCommit) => {
                return ResponseKind::Done;
            }
            Some(TwoPhaseRecord::Prepared(_)) => {
                basalt_runtime::sometimes!("transaction: presumed abort by the primary");
                state.end_transaction(id, false, Vec::new())
            }
            None => {
                // Discard its state so that it can no longer prepare here. Respond only once the
                // log is committed, because an uncommitted abort could be overwritten and the next
                // leader could still commit the transaction.
                state.transactions.close(id);
                Ok(state.last_uncommitted_index())
            }
        }
    };
    match resolved {
        Ok(index) if instance.borrow().has_committed(id) => {
            respond_when_committed(instance, index, ResponseKind::Done).await
        }
        Ok(index) => {
            respond_when_committed(instance, index, ResponseKind::Failed(transaction_lost())).await
        }
        Err(_) => ResponseKind::NotLeader(None),
    }
}

impl State {
    /// Redirects the writes of the transaction `id` to the private storage of the tables that it
    /// has truncated or rewritten.
    fn redirect_to_draft_storage(&self, id: TransactionId, writes: &mut [RowWrite]) {
        for write in writes {
            if let Some(stored) = self.transactions.draft_definition(id, write.table) {
                write.table = stored.id;
            }
        }
    }

    /// Returns whether the row of `write` was encoded with the definition under which the
    /// transaction `id` uses its table on this leader. The coordinator's catalog may be stale.
    fn has_current_version(&self, id: TransactionId, write: &RowWrite) -> bool {
        let Some(row) = &write.row else { return true };
        let own = self.transactions.writes_of(id).and_then(|own| own.table(write.table));
        let table = own.or_else(|| self.shard.as_ref()?.store.table(write.table));
        table.is_some_and(|table| row::schema_version(row) == Some(table.version.0 as u16))
    }

    /// Buffers one batch of a statement's writes in its transaction. Returns the conflict instead
    /// if the batch must wait.
    fn try_buffer_writes(
        &mut self,
        progress: TransactionProgress,
        batch_number: u64,
        is_last: bool,
        writes: &[RowWrite],
    ) -> SqlResult<Option<LockConflict>> {
        let tables: BTreeSet<TableId> = writes.iter().map(|write| write.table).collect();
        let uses = tables.iter().map(|table| (*table, TableLockMode::RowExclusive));
        if let Some((used, _)) = self.blocked_table(Some(progress.id), uses) {
            return Ok(Some(LockConflict::TableLock(used)));
        }
        let rows: Vec<LockKey> = writes.iter().flat_map(|write| self.lock_keys_of(write)).collect();
        if batch_number == 0 {
            self.begin_statement(progress, tables.iter().copied())?;
        } else if !self.transactions.is_latest_attempt(progress) {
            return Err(transaction_lost());
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &rows, false)? {
            return Ok(Some(conflict));
        }
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        let is_redefined = |table: &TableId| {
            self.transactions.is_redefined_during_attempt(&shard.store, progress.id, *table)
        };
        if tables.iter().any(is_redefined)
            || !writes.iter().all(|w| self.has_current_version(progress.id, w))
        {
            basalt_runtime::sometimes!("transaction: write uses a stale table definition");
            return Err(SqlError::table_changed());
        }
        if let Some(id) = shard.ledger.conflicting_writer(writes, Some(progress.id)) {
            return Ok(Some(LockConflict::Prepared(id)));
        }
        self.check_valid(progress.id)?;
        self.charge_rows(WRITE_COST_ROWS * writes.len());
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_batch(shard, progress, batch_number, writes)?;
        if is_last {
            transactions.end_statement(progress);
        }
        Ok(None)
    }

    /// Locks `rows` for the transaction that `progress` identifies, in shared mode if `shares` is
    /// set. Returns `None` on success, and otherwise the conflict to wait for. With no rows, only
    /// releases the locks of rolled-back statements.
    fn try_lock(
        &mut self,
        progress: TransactionProgress,
        rows: &[LockKey],
        shares: bool,
    ) -> SqlResult<Option<LockConflict>> {
        if rows.is_empty() {
            self.transactions.rollback_to_savepoint(progress);
            return Ok(None);
        }
        let tables: BTreeSet<TableId> = rows.iter().map(|(table, ..)| *table).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        if let Some(conflict) = self.find_conflict(progress, &tables, rows, shares)? {
            return Ok(Some(conflict));
        }
        self.check_valid(progress.id)?;
        self.charge_rows(rows.len());
        let locker = Locker::for_statement(progress).with_shared(shares);
        self.transactions.locks.acquire(rows.iter().cloned(), locker);
        Ok(None)
    }

    /// Locks each of `rows` that is available, adds it to the read set, and returns which were
    /// locked. Returns a conflict instead if write admission blocks one of the tables.
    fn lock_available_rows(
        &mut self,
        progress: TransactionProgress,
        rows: &[LockKey],
        shares: bool,
    ) -> SqlResult<Result<Vec<bool>, LockConflict>> {
        let tables: BTreeSet<TableId> = rows.iter().map(|(table, ..)| *table).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().all(|(_, bucket, _)| shard.ledger.owns(*bucket)) {
            return Err(SqlError::bucket_not_owned());
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &[], shares)? {
            return Ok(Err(conflict));
        }
        self.check_valid(progress.id)?;
        self.charge_rows(rows.len());
        let locker = Locker::for_statement(progress).with_shared(shares);
        let (mut locked, mut reads) = (Vec::with_capacity(rows.len()), ReadSet::default());
        for row in rows {
            let is_free = self.is_row_available(row, locker);
            if is_free {
                reads.add_key(row.0, row.1, row.2.as_slice());
                self.transactions.locks.acquire(std::iter::once(row.clone()), locker);
            }
            locked.push(is_free);
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)?;
        Ok(Ok(locked))
    }

    /// Returns whether `locker` could lock `row` now: no other transaction holds a conflicting lock
    /// or has prepared a write to it.
    pub fn is_row_available(&self, row: &LockKey, locker: Locker) -> bool {
        let (table, bucket, key) = row;
        let is_prepared = self.shard.as_ref().is_some_and(|shard| {
            let key = Bytes::copy_from_slice(key.as_slice());
            let write = RowWrite { table: *table, bucket: *bucket, key, row: None };
            shard.ledger.conflicting_writer(&[write], Some(locker.id)).is_some()
        });
        let locks = &self.transactions.locks;
        let locked = locks.first_conflict_in_mode(
            std::iter::once(row.clone()),
            Some(locker.id),
            locker.is_shared,
        );
        !is_prepared && locked.is_none()
    }

    /// Returns the conflict that prevents a transaction from locking `rows` in `tables`, if any.
    /// Fails if a row's bucket is not owned by this replica set.
    fn find_conflict(
        &self,
        progress: TransactionProgress,
        tables: &BTreeSet<TableId>,
        rows: &[LockKey],
        shares: bool,
    ) -> SqlResult<Option<LockConflict>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().filter_map(bucket_of).all(|bucket| shard.ledger.owns(bucket)) {
            return Err(SqlError::bucket_not_owned());
        }
        let (locks, locker) = (&self.transactions.locks, Some(progress.id));
        let uses = tables.iter().map(|table| (*table, TableLockMode::RowShare));
        if let Some((used, _)) = self.blocked_table(locker, uses) {
            return Ok(Some(LockConflict::TableLock(used)));
        }
        let row = locks.first_conflict_in_mode(rows.iter().cloned(), locker, shares);
        if let Some(row) = row {
            return Ok(Some(LockConflict::Row(row)));
        }
        let tables: Vec<TableId> = tables.iter().copied().collect();
        let delay = self.write_delay_for_tables(&tables);
        // A transaction that holds row locks bypasses exclusive statements, because they may be
        // waiting for it.
        let holds_locks =
            progress.has_other_participants || self.transactions.locks.held_by(progress.id) > 0;
        let delay =
            delay.filter(|reason| *reason != WriteDelay::ExclusiveStatement || !holds_locks);
        Ok(delay.map(|_| LockConflict::Table))
    }

    /// Validates a transaction's reads, and checks that its buffered writes are still in owned
    /// buckets.
    ///
    /// # Errors
    /// The errors of [`State::check_valid`].
    fn validate(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let (transactions, shard) = self.transactions_and_shard()?;
        // A prepared transaction needs no check, because its buckets cannot migrate until it is
        // resolved.
        let is_prepared = shard.ledger.transaction(progress.id).is_some();
        if !is_prepared && !transactions.owns_written_buckets(shard, progress.id) {
            return Err(read_conflict());
        }
        let validated = transactions.validate(shard, progress).map(drop);
        if validated.is_ok() {
            transactions.advance_snapshot(shard, progress.id);
        }
        validated.map_err(|error| match transactions.validity(shard, progress.id) {
            ReadValidity::StatementOutdated => SqlError::statement_outdated(),
            ReadValidity::Valid if transactions.is_only_statement_in_doubt(shard, progress.id) => {
                SqlError::statement_outdated()
            }
            ReadValidity::Valid | ReadValidity::Invalidated => error,
        })
    }

    /// Checks that none of a transaction's reads has been overwritten.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if restarting the current statement is enough, and
    /// otherwise `40001`.
    fn check_valid(&mut self, id: TransactionId) -> SqlResult<()> {
        let (transactions, shard) = self.transactions_and_shard()?;
        match transactions.validity(shard, id) {
            ReadValidity::Valid => Ok(()),
            ReadValidity::StatementOutdated => Err(SqlError::statement_outdated()),
            ReadValidity::Invalidated => Err(read_conflict()),
        }
    }

    /// Returns whether this replica set already has a two-phase commit record for the transaction
    /// `id`, and if so resets its in-doubt timer. A coordinator repeats a prepare after a lost
    /// response, or as a keepalive.
    fn touch_prepared(&mut self, id: TransactionId) -> bool {
        let is_known =
            self.shard.as_ref().is_some_and(|shard| shard.ledger.transaction(id).is_some());
        let now = self.now.mono;
        if is_known && let Some(leader) = self.current_leader_state_mut() {
            leader.two_phase.last_contact.insert(id, now);
        }
        is_known
    }

    /// Validates a transaction and appends its prepare entry. Returns the index to wait for, and
    /// whether the transaction read rows that it did not write.
    fn try_prepare(
        &mut self,
        progress: TransactionProgress,
        primary: GroupId,
    ) -> SqlResult<(Option<LogIndex>, bool)> {
        let id = progress.id;
        if self.shard.as_ref().is_some_and(|shard| shard.ledger.transaction(id).is_some()) {
            // This is a retry after a lost response.
            return Ok((self.last_uncommitted_index(), true));
        }
        if !self.has_buckets() {
            // A replica set without buckets may be about to be removed.
            return Err(transaction_lost());
        }
        // Deferred checks may remain from when this replica set owned all data.
        self.check_deferred_fks(id, &[])?;
        let (transactions, shard) = self.transactions_and_shard()?;
        let writes = transactions.validate(shard, progress)?.next_writes(None, usize::MAX);
        let writes = shard.without_noop_deletes(writes);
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
        let has_read = !reads
            .all(|(reads, _)| reads.reads_only_keys(|table, key| written.contains(&(table, key))));
        let now = self.now;
        let shard = self
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        basalt_runtime::sometimes!("transaction: prepared in one of several replica sets");
        let index = shard.prepare(now, id, primary, writes).map_err(|_| transaction_lost())?;
        Ok((Some(index), has_read))
    }

    /// Appends the entry that commits the transaction `id`, or aborts it if `commit` is `false`,
    /// and wakes its waiters. When the primary participant commits, `others` are the other
    /// participants, which must learn the decision. Returns the log index that must commit before
    /// the response is sent.
    fn end_transaction(
        &mut self,
        id: TransactionId,
        commit: bool,
        others: Vec<GroupId>,
    ) -> SqlResult<Option<LogIndex>> {
        let now = self.now;
        let shard = self
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        let index = shard.end_prepared(now, id, commit, others).map_err(|_| transaction_lost())?;
        let is_decision = self.has_committed(id);
        self.transactions.close(id);
        if let Some(leader) = self.current_leader_state_mut() {
            if is_decision {
                leader.two_phase.decisions.enqueue(now.mono, id);
            }
            for (_, pending) in leader.two_phase.waiting.extract_if(.., |(of, _)| *of == id) {
                pending.resolve(());
            }
        }
        Ok(Some(index))
    }

    fn decide_prepared(
        &mut self,
        id: TransactionId,
        others: Vec<GroupId>,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(_)) => self.end_transaction(id, true, others),
            // The transaction was already committed or aborted, possibly by an entry that is not
            // committed yet.
            Some(TwoPhaseRecord::Committed { .. }) | None => Ok(self.last_uncommitted_index()),
        }
    }

    /// Applies the outcome of the transaction `id` (phase two), and returns the log index to wait
    /// for. On the primary, a commit instead records that all participants have applied the
    /// decision.
    pub fn apply_outcome(
        &mut self,
        id: TransactionId,
        commit: bool,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(_)) => self.end_transaction(id, commit, Vec::new()),
            Some(TwoPhaseRecord::Committed { .. }) if commit => {
                let now = self.now.mono;
                if let Some(leader) = self.current_leader_state_mut() {
                    leader.two_phase.decisions.delivered(now, id);
                }
                Ok(None)
            }
            _ => {
                self.transactions.close(id);
                Ok(self.last_uncommitted_index())
            }
        }
    }
}

/// Returns the `40P01` error for a lock timeout that may be a distributed deadlock.
fn suspected_deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail("A distributed transaction waited too long for a table lock.")
        .with_hint("Retry the transaction.")
}
