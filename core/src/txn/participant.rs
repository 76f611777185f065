//! The participant side of distributed transactions: a replica set leader's handlers for
//! [`ShardRequest`]s, including two-phase commit.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId,
    TransactionProgress,
};
use basalt_plan::{ColumnSet, RowLock};
use basalt_session::Interrupt;
use basalt_shard::PreparedOutcome;
use basalt_shard::row_locks::{LockRequest, Locker, bucket_of, write_locks};
use basalt_shard::transactions::{ReadValidity, read_conflict, transaction_lost, with_conflict_of};
use basalt_shard::txn::ReadSet;
use basalt_shard::txn::ledger::TwoPhaseRecord;
use basalt_storage::Store;
use basalt_storage::inline_key::Key;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::{RowWrite, row};
use bytes::Bytes;

use super::large_commit::{LargeCommitError, lock_and_collect_writes};
use super::lock_wait::{LOCK_POLL_INTERVAL, LockAcquirer, LockConflict, lock_deferred_parents};
use super::message::{OneRoundOffer, StatementShare};
use super::remote_read::{ReadMode, read};
use super::write_admission::{self, WriteDelay};
use super::{freeze, global_snapshot, one_round};
use crate::cold::spill::wait_until_spilled;
use crate::errors::outcome_unknown;
use crate::memory::wait_for_memory;
use crate::query::distributed::fragment;
use crate::rebalance::{destination, migration};
use crate::rpc::message::{ResponseKind, ShardRequest, WaitingSession};
use crate::state::{InstanceHandle, State};
use crate::wait::{self, respond_when_committed};

/// How long a prepare waits for write admission, such as a large transaction's table locks. The
/// wait is bounded because the lock holder may be waiting for this transaction on another replica
/// set.
const PREPARE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The cost of buffering one write, in units of scanned rows.
const WRITE_COST_ROWS: usize = 4;

/// Executes a transaction or bucket migration request on a replica set's leader.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: ShardRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let request = match request {
        ShardRequest::Apply { share, then } => match instance.borrow_mut().apply_share(&share) {
            Ok(()) => *then,
            Err(error) => return ResponseKind::Failed(error),
        },
        request => request,
    };
    if let ShardRequest::Lock { transaction, rows, .. } = &request
        && rows.is_empty()
    {
        // A request without rows is the notification of a rollback to a savepoint.
        super::commit::wait_for_rollback(instance, transaction.id).await;
        super::commit::start_rollback(instance, *transaction);
        return ResponseKind::Done;
    }
    if let ShardRequest::Read { transaction, .. }
    | ShardRequest::ReadUnchecked { transaction, .. }
    | ShardRequest::RunFragment { transaction, .. }
    | ShardRequest::BufferWrites { transaction, part: 0, .. }
    | ShardRequest::Lock { transaction, .. }
    | ShardRequest::TryLock { transaction, .. }
    | ShardRequest::Prepare { transaction, .. }
    | ShardRequest::Validate { transaction } = &request
    {
        super::commit::roll_back_in_slices(instance, *transaction).await;
    }
    let acquirer = |progress, waiter| {
        let locker = Locker::for_statement(progress);
        LockAcquirer { instance, locker, waiter, interrupt }
    };
    let done = match request {
        ShardRequest::Read { transaction, waiter, columns, lookups } => {
            let mode = ReadMode::Checked(&columns);
            return read(instance, transaction, waiter, lookups, mode, interrupt).await;
        }
        ShardRequest::ReadUnchecked { transaction, waiter, mode, lookups } => {
            let mode = ReadMode::Unchecked(mode);
            return read(instance, transaction, waiter, lookups, mode, interrupt).await;
        }
        ShardRequest::RunFragment { transaction, waiter, request } => {
            return Box::pin(fragment::run(instance, transaction, waiter, &request, interrupt))
                .await;
        }
        ShardRequest::BufferWrites {
            transaction,
            waiter,
            part: batch_number,
            is_last,
            mut writes,
        } => {
            if let Err(error) = wait_until_spilled(instance, transaction.id, interrupt).await {
                return ResponseKind::Failed(error);
            }
            instance.borrow().redirect_to_draft_storage(transaction.id, &mut writes);
            let buffer = |state: &mut State| {
                state.try_buffer_writes(transaction, batch_number, is_last, &writes)
            };
            acquirer(transaction, waiter).acquire_waiting(buffer).await.map(|()| None)
        }
        ShardRequest::Lock { transaction, waiter, mode, rows } => {
            let rows = lock_requests(&rows, mode);
            let mut has_waited = false;
            let lock = |state: &mut State| {
                let conflict = state.try_lock(transaction, &rows)?;
                // Restart now, so that a `DELETE` does not go on to wait for the children of a row
                // that no longer qualifies.
                if conflict.is_none() && has_waited && mode == RowLock::Update {
                    let (transactions, shard) = state.transactions_and_shard()?;
                    transactions.check_locked_rows(shard, transaction)?;
                }
                has_waited = true;
                Ok(conflict)
            };
            acquirer(transaction, waiter).acquire_waiting(lock).await.map(|()| None)
        }
        ShardRequest::TryLock { transaction, mode, rows } => {
            let waiter = WaitingSession { pid: 0, timeout_ms: None };
            let (rows, mut locked) = (lock_requests(&rows, mode), Vec::new());
            let lock = |state: &mut State| {
                state.lock_available_rows(transaction, &rows).map(|free| match free {
                    Ok(free) => {
                        locked = free;
                        None
                    }
                    Err(conflict) => Some(conflict),
                })
            };
            match acquirer(transaction, waiter).acquire_waiting(lock).await {
                Ok(()) => return ResponseKind::RowsLocked(locked),
                Err(error) => Err(error),
            }
        }
        ShardRequest::Unlock { transaction, number, mode, rows } => {
            let rows = lock_requests(&rows, mode).into_iter().map(|row| row.key).collect();
            instance.borrow_mut().transactions.unlock(transaction, number, mode, &rows);
            Ok(None)
        }
        ShardRequest::BeginGlobalWrites { transaction, ring_index } => {
            instance.borrow_mut().begin_global_writes(transaction, ring_index).map(|()| None)
        }
        ShardRequest::DropGlobalTables => {
            Box::pin(migration::drop_global_tables(instance)).await.map(|()| None)
        }
        ShardRequest::ListWaits => {
            let state = instance.borrow();
            let mut waits = state.transactions.locks.waits();
            waits.extend(state.transactions.table_locks.long_waits(state.now.mono));
            waits.extend(state.handover_wait());
            return ResponseKind::Waits(waits);
        }
        ShardRequest::AbortWaiter { transaction, wait } => {
            let transactions = &mut instance.borrow_mut().transactions;
            transactions.locks.abort_waiter(transaction, wait);
            transactions.table_locks.abort_waiter(transaction, wait);
            Ok(None)
        }
        ShardRequest::Prepare { transaction, primary, offer } => {
            return prepare(instance, transaction, primary, offer.as_ref(), interrupt).await;
        }
        ShardRequest::QueryVote { transaction } => {
            return one_round::report_vote(instance, transaction).await;
        }
        ShardRequest::Validate { transaction } => {
            if let Err(error) = instance.borrow_mut().validate(transaction) {
                return ResponseKind::Failed(error);
            }
            // The validation may depend on uncommitted entries, so respond only after they commit.
            let index = instance.borrow().last_uncommitted_index();
            let clock = ResponseKind::Stamp(instance.borrow().current_stamp());
            return respond_when_committed(instance, index, clock).await;
        }
        ShardRequest::Draft(_)
        | ShardRequest::Feed(_)
        | ShardRequest::Sequence(_)
        | ShardRequest::ApplyWrites { .. }
        | ShardRequest::Apply { .. } => Err(SqlError::internal("misrouted request")),
        ShardRequest::Decide { transaction, others, clock } => {
            if !instance.borrow().is_shard_leader() {
                return ResponseKind::NotLeader(None);
            }
            let decided = instance.borrow_mut().decide_prepared(transaction, others, clock);
            let response = match decided {
                Ok(_) => instance.borrow().report_decision(transaction),
                Err(error) => return ResponseKind::Failed(error),
            };
            let index = decided.unwrap_or_default();
            return respond_when_committed(instance, index, response).await;
        }
        ShardRequest::PinBuckets { transaction } => {
            let pinned = global_snapshot::pin_buckets(instance, transaction, None, interrupt).await;
            return pinned.unwrap_or_else(ResponseKind::Failed);
        }
        ShardRequest::OpenSnapshot { transaction: progress } => {
            let pinned =
                global_snapshot::pin_buckets(instance, progress.id, Some(progress), interrupt);
            return pinned.await.unwrap_or_else(ResponseKind::Failed);
        }
        ShardRequest::Freeze { transaction, coverage } => {
            freeze::begin(instance, transaction, coverage).await;
            Ok(None)
        }
        ShardRequest::RecallCommit { transaction, primary } => {
            let state = instance.borrow();
            let mut histories = state.shard.iter().map(|shard| &shard.ledger.history);
            let has_committed = histories.any(|history| history.has_followed(primary, transaction));
            return ResponseKind::Transactions(
                has_committed.then_some(transaction).into_iter().collect(),
            );
        }
        ShardRequest::ListCommitted { transactions, stamp } => {
            return global_snapshot::list_committed(instance, transactions, stamp).await;
        }
        ShardRequest::PinSnapshot { transaction, coverage, stamp } => {
            global_snapshot::pin_snapshot(instance, transaction, &coverage, stamp, interrupt).await
        }
        ShardRequest::ImportSnapshot { transaction } => {
            instance.borrow_mut().import_snapshot(transaction).map(|()| None)
        }
        ShardRequest::Thaw { transaction } => {
            instance.borrow_mut().thaw(transaction).map(|()| None)
        }
        ShardRequest::End { transaction, commit, is_early } => {
            instance.borrow_mut().apply_outcome(transaction, commit, is_early)
        }
        ShardRequest::Release { transaction } => {
            instance.borrow_mut().transactions.close(transaction);
            Ok(None)
        }
        ShardRequest::Delivered { transaction } => {
            instance.borrow_mut().record_delivery(transaction);
            Ok(None)
        }
        ShardRequest::ResolveOutcome { transaction } => {
            return Box::pin(resolve_outcome(instance, transaction)).await;
        }
        ShardRequest::MigrateBuckets { buckets, to } => {
            return Box::pin(migration::migrate(instance, buckets, to)).await;
        }
        ShardRequest::IngestRows { schema, versions, arrival } => {
            Box::pin(destination::ingest(instance, schema, &versions, arrival, interrupt))
                .await
                .map(|()| None)
        }
        ShardRequest::TakeOwnership { buckets, from, attempt, clock, retention } => {
            let inherited = instance.borrow_mut().inherit_feed(clock, retention);
            if inherited.is_err() {
                return ResponseKind::NotLeader(None);
            }
            destination::take_ownership(instance, buckets, from, attempt).await.map(|()| None)
        }
        ShardRequest::InquireMigration { attempt } if instance.borrow().has_abandoned(attempt) => {
            return ResponseKind::MigrationAbandoned;
        }
        ShardRequest::InquireMigration { .. } => Ok(None),
    };
    match done {
        Ok(index) => respond_when_committed(instance, index, ResponseKind::Done).await,
        Err(error) => ResponseKind::Failed(error),
    }
}

fn lock_requests(rows: &[(TableId, (BucketId, Bytes))], mode: RowLock) -> Vec<LockRequest> {
    let keys = rows.iter().map(|(table, (bucket, key))| (*table, *bucket, Key::new(key)));
    keys.map(|key| LockRequest::new(key, mode)).collect()
}

/// Prepares a transaction and responds with a yes vote. The vote waits until the prepare entry is
/// committed, unless this primary participant has yet to decide.
async fn prepare(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    interrupt: &Interrupt,
) -> ResponseKind {
    if instance.borrow_mut().touch_prepared(progress.id) {
        let index = instance.borrow().last_uncommitted_index();
        return vote(instance, progress.id, index, true).await;
    }
    if let Err(error) = Box::pin(lock_deferred_parents(instance, progress, interrupt)).await {
        return ResponseKind::Failed(error);
    }
    if instance.borrow().transactions.is_large(progress.id) {
        return Box::pin(prepare_large(instance, progress, primary, interrupt)).await;
    }
    let mut waited = false;
    loop {
        let waiting = wait_until_may_prepare(instance, progress.id, primary, offer, interrupt);
        if let Err(error) = waiting.await {
            return ResponseKind::Failed(error);
        }
        let prepared = instance.borrow_mut().try_prepare(progress, primary, offer);
        let error = match prepared {
            Ok((index, has_read)) => {
                // The primary's decision cannot commit before its prepare entry does.
                let will_decide = primary == instance.borrow().own_group()
                    && instance.borrow().final_vote(progress.id).is_none();
                return vote(instance, progress.id, index.filter(|_| !will_decide), has_read).await;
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
            writes.map(|writes| Store::memory_for(&writes.newest_writes()))
        };
        wait::pause(instance).await;
        if let Some(wanted) = wanted
            && let Err(error) = wait_for_memory(instance, wanted, interrupt).await
        {
            return ResponseKind::Failed(error);
        }
    }
}

/// Returns the yes vote for the prepared transaction `id` once the log is committed up to `index`.
async fn vote(
    instance: &InstanceHandle,
    id: TransactionId,
    index: Option<LogIndex>,
    has_read: bool,
) -> ResponseKind {
    let timestamp = instance.borrow().final_vote(id).map(|vote| vote.timestamp);
    let Some(timestamp) = timestamp else {
        let vote = ResponseKind::Prepared { has_read, clock: instance.borrow().current_stamp() };
        return respond_when_committed(instance, index, vote).await;
    };
    match respond_when_committed(instance, index, ResponseKind::FinalVote(timestamp)).await {
        // The caller would take that for a request that was never executed, and might abort.
        ResponseKind::NotLeader(_) => ResponseKind::Failed(outcome_unknown()),
        vote => vote,
    }
}

/// Waits until the transaction `id` may prepare: its tables are not locked, the log has capacity,
/// and no [global snapshot](global_snapshot) holds it back.
///
/// # Errors
/// `40P01` after a timeout, because the blocker may be waiting for this transaction on another
/// replica set.
async fn wait_until_may_prepare(
    instance: &InstanceHandle,
    id: TransactionId,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = instance.borrow().now.mono + PREPARE_WAIT_TIMEOUT;
    let deciders = offer.map_or(std::slice::from_ref(&primary), |offer| &offer.writers);
    let has_to_wait = |state: &State| {
        state.is_commit_locked_out(id)
            || state.is_log_full()
            || deciders.iter().any(|group| state.has_freeze_without(*group))
    };
    let is_primary = primary == instance.borrow().own_group();
    loop {
        if is_primary {
            write_admission::wait_until_thawed(instance).await;
        }
        if !has_to_wait(&instance.borrow()) {
            return Ok(());
        }
        interrupt.check()?;
        if instance.borrow().now.mono >= deadline {
            return Err(suspected_deadlock());
        }
        wait::pause_for(instance, LOCK_POLL_INTERVAL).await;
    }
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
        Ok(index) => vote(instance, progress.id, Some(index), true).await,
        Err(LargeCommitError::Failed(error)) => ResponseKind::Failed(error),
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Reports, as the primary participant, whether the transaction `id` committed: its stamp if it
/// did, and an error otherwise. An undecided transaction is aborted first (presumed abort), unless
/// all of its votes are final.
async fn resolve_outcome(instance: &InstanceHandle, id: TransactionId) -> ResponseKind {
    let own_vote = instance.borrow().final_vote(id).cloned();
    if let Some(own_vote) = own_vote.filter(|_| !instance.borrow().is_recovered_commit(id)) {
        let outcome = one_round::recover(instance, id, own_vote).await;
        let state = &mut *instance.borrow_mut();
        let is_known = outcome.is_some_and(|commit| {
            commit.is_none() || state.apply_outcome(id, commit, false).is_ok()
        });
        if !is_known || !state.is_shard_leader() {
            return ResponseKind::NotLeader(state.presumed_leader(state.own_group()));
        }
    }
    let resolved = {
        let state = &mut *instance.borrow_mut();
        let record = state.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)).cloned();
        match record {
            _ if state.is_recovered_commit(id) => {
                return ResponseKind::Stamp(state.current_stamp());
            }
            Some(TwoPhaseRecord::Committed { .. }) => Ok(state.last_uncommitted_index()),
            Some(TwoPhaseRecord::Prepared(_)) if basalt_runtime::canary!(PresumeCommit) => {
                return ResponseKind::Stamp(state.current_stamp());
            }
            Some(TwoPhaseRecord::Prepared(_)) => {
                basalt_runtime::sometimes!("transaction: presumed abort by the primary");
                let aborted = state.end_transaction(id, PreparedOutcome::Abort);
                if let (Ok(Some(index)), Some(shard)) = (&aborted, &mut state.shard) {
                    shard.last_presumed_abort = *index;
                }
                aborted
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
        Ok(index) => {
            let decision = instance.borrow().report_decision(id);
            respond_when_committed(instance, index, decision).await
        }
        Err(_) => ResponseKind::NotLeader(None),
    }
}

impl State {
    /// Returns the stamp with which this primary participant has committed the transaction `id`, or
    /// an error if it has not.
    fn report_decision(&self, id: TransactionId) -> ResponseKind {
        match self.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)) {
            Some(TwoPhaseRecord::Committed { stamp, .. }) => ResponseKind::Stamp(*stamp),
            _ => ResponseKind::Failed(transaction_lost()),
        }
    }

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

    /// Takes the locks of `share` and buffers its writes.
    ///
    /// # Errors
    /// `40001` if that would have to wait.
    fn apply_share(&mut self, share: &StatementShare) -> SqlResult<()> {
        let StatementShare { transaction: progress, parents, writes } = share;
        if self.shard.as_ref().is_some_and(|shard| shard.ledger.transaction(progress.id).is_some())
        {
            // An earlier leader has already prepared the writes.
            return Ok(());
        }
        let mut conflict = None;
        if !parents.is_empty() {
            conflict = self.try_lock(*progress, &lock_requests(parents, RowLock::KeyShare))?;
        }
        if conflict.is_none() && !writes.is_empty() {
            conflict = self.try_buffer_writes(*progress, 0, true, writes)?;
        }
        if conflict.is_some() {
            basalt_runtime::sometimes!("transaction: writes sent with the commit are refused");
            return Err(read_conflict());
        }
        Ok(())
    }

    /// Records that all other participants have committed the transaction `id`.
    fn record_delivery(&mut self, id: TransactionId) {
        let now = self.now.mono;
        if self.has_committed(id)
            && let Some(leader) = self.current_leader_state_mut()
        {
            leader.two_phase.decisions.delivered(now, id);
        }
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
        let store = &self.shard.as_ref().ok_or_else(transaction_lost)?.store;
        let rows: Vec<_> = writes.iter().flat_map(|write| write_locks(store, write)).collect();
        if batch_number == 0 {
            self.begin_statement(progress, tables.iter().copied())?;
        } else if !self.transactions.is_latest_attempt(progress) {
            return Err(transaction_lost());
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &rows)? {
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
        self.check_valid(progress)?;
        self.check_disk_space(writes)?;
        self.charge_rows(WRITE_COST_ROWS * writes.len());
        tables.iter().for_each(|table| self.query.sequences.get_mut().forget(*table));
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_batch(shard, progress, batch_number, writes)?;
        if is_last {
            transactions.end_statement(progress);
        }
        Ok(None)
    }

    /// Locks `rows` for the transaction that `progress` identifies. Returns `None` on success, and
    /// otherwise the conflict to wait for.
    fn try_lock(
        &mut self,
        progress: TransactionProgress,
        rows: &[LockRequest],
    ) -> SqlResult<Option<LockConflict>> {
        let tables: BTreeSet<TableId> = rows.iter().map(|row| row.key.0).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        if let Some(conflict) = self.find_conflict(progress, &tables, rows)? {
            return Ok(Some(conflict));
        }
        self.check_valid(progress)?;
        self.charge_rows(rows.len());
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.lock(progress, rows.iter().cloned());
        // An empty batch accounts for the memory of the locks.
        transactions.record_batch(shard, progress, 0, &[]).map(|()| None)
    }

    /// Locks each of `rows` that is available, adds it to the read set, and returns which were
    /// locked. Returns a conflict instead if write admission blocks one of the tables.
    fn lock_available_rows(
        &mut self,
        progress: TransactionProgress,
        rows: &[LockRequest],
    ) -> SqlResult<Result<Vec<bool>, LockConflict>> {
        let tables: BTreeSet<TableId> = rows.iter().map(|row| row.key.0).collect();
        self.begin_statement(progress, tables.iter().copied())?;
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().all(|row| shard.ledger.owns(row.key.1)) {
            return Err(SqlError::bucket_not_owned());
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &[])? {
            return Ok(Err(conflict));
        }
        self.check_valid(progress)?;
        self.charge_rows(rows.len());
        let (mut locked, mut reads) = (Vec::with_capacity(rows.len()), ReadSet::default());
        for row in rows {
            let is_free = self.is_row_available(row, progress.id);
            if is_free {
                let (table, bucket, key) = &row.key;
                // Others may still update a row that is locked `FOR KEY SHARE`.
                let columns =
                    if row.mode == RowLock::KeyShare { ColumnSet::NONE } else { ColumnSet::ALL };
                reads.add_key(*table, *bucket, key.as_slice(), columns);
                self.transactions.lock(progress, [row.clone()]);
            }
            locked.push(is_free);
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)?;
        Ok(Ok(locked))
    }

    /// Returns whether the transaction `id` could lock `row` now: no other transaction holds a
    /// conflicting lock or has prepared a write to it.
    pub fn is_row_available(&self, row: &LockRequest, id: TransactionId) -> bool {
        let (table, bucket, key) = &row.key;
        let is_prepared = self.shard.as_ref().is_some_and(|shard| {
            let key = Bytes::copy_from_slice(key.as_slice());
            let write = RowWrite { table: *table, bucket: *bucket, key, row: None };
            shard.ledger.conflicting_writer(&[write], Some(id)).is_some()
        });
        !is_prepared && self.transactions.locks.first_conflict([row.clone()], Some(id)).is_none()
    }

    /// Returns the conflict that prevents a transaction from locking `rows` in `tables`, if any.
    /// Fails if a row's bucket is not owned by this replica set.
    fn find_conflict(
        &mut self,
        progress: TransactionProgress,
        tables: &BTreeSet<TableId>,
        rows: &[LockRequest],
    ) -> SqlResult<Option<LockConflict>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().filter_map(|row| bucket_of(&row.key)).all(|at| shard.ledger.owns(at)) {
            return Err(SqlError::bucket_not_owned());
        }
        let uses = tables.iter().map(|table| (*table, TableLockMode::RowShare));
        if let Some((used, _)) = self.blocked_table(Some(progress.id), uses) {
            return Ok(Some(LockConflict::TableLock(used)));
        }
        if let Some(row) = self.transactions.first_blocked(progress, rows.iter().cloned()) {
            return Ok(Some(LockConflict::Row(row)));
        }
        let tables: Vec<TableId> = tables.iter().copied().collect();
        let delay = self.write_delay_for_tables(&tables);
        if delay == Some(WriteDelay::GlobalSnapshot) {
            self.note_delayed_writer();
        }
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
        if progress.is_read_committed {
            return transactions.validate_statement(shard, progress);
        }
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
            ReadValidity::StatementOutdated => {
                with_conflict_of(SqlError::statement_outdated(), error)
            }
            ReadValidity::Valid if transactions.is_only_statement_in_doubt(shard, progress.id) => {
                with_conflict_of(SqlError::statement_outdated(), error)
            }
            ReadValidity::Valid | ReadValidity::Invalidated => error,
        })
    }

    /// Checks that none of a serializable transaction's reads has been overwritten. A statement at
    /// READ COMMITTED instead collects all its locks first, and is validated afterward.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if restarting the current statement is enough, and
    /// otherwise `40001`.
    fn check_valid(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        if progress.is_read_committed {
            return Ok(());
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        match transactions.validity(shard, progress.id) {
            ReadValidity::Valid => Ok(()),
            ReadValidity::StatementOutdated => Err(SqlError::statement_outdated()),
            ReadValidity::Invalidated => Err(transactions.explain_conflict(shard, progress.id)),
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
    /// whether the transaction read or locked rows that it did not write.
    fn try_prepare(
        &mut self,
        progress: TransactionProgress,
        primary: GroupId,
        offer: Option<&OneRoundOffer>,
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
        let buffer = transactions.validate(shard, progress)?;
        let (writes, history) = shard.writes_to_log(buffer);
        transactions.check_writes(shard, &writes, id)?;
        self.admit(Store::memory_for(&writes))?;
        self.check_disk_space(&writes)?;
        let has_read = self.depends_on_other_rows(id, &writes);
        let offer = offer.filter(|offer| !has_read && !self.has_newer_catalog(offer.catalog));
        let writers = offer.map(|offer| offer.writers.clone());
        let now = self.now;
        let shard = self
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        basalt_runtime::sometimes!("transaction: prepared in one of several replica sets");
        let index = shard.prepare(now, id, primary, writers, writes, history);
        Ok((Some(index.map_err(|_| transaction_lost())?), has_read))
    }

    /// Appends the entry with the `outcome` of the transaction `id`, and wakes its waiters. Returns
    /// the log index that must commit before the response is sent.
    fn end_transaction(
        &mut self,
        id: TransactionId,
        outcome: PreparedOutcome,
    ) -> SqlResult<Option<LogIndex>> {
        let now = self.now;
        let shard = self
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        let late = match (&outcome, shard.ledger.transaction(id)) {
            (PreparedOutcome::Commit { stamp, .. }, Some(TwoPhaseRecord::Prepared(prepared))) => {
                Some((prepared.clone(), *stamp))
            }
            _ => None,
        };
        let index = shard.end_prepared(now, id, outcome).map_err(|_| transaction_lost())?;
        if let Some((prepared, stamp)) = late {
            self.transactions.note_commit(&prepared, stamp, shard.clock.last());
        }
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
        clock: Timestamp,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(_)) => {
                self.end_transaction(id, PreparedOutcome::Decide { clock, others })
            }
            // The transaction was already committed or aborted, possibly by an entry that is not
            // committed yet.
            Some(TwoPhaseRecord::Committed { .. }) | None => Ok(self.last_uncommitted_index()),
        }
    }

    /// Commits the transaction `id` with the stamp `commit`, or aborts it for `None` (phase two).
    /// `is_early` means that the primary may not have logged the commit. Returns the log index to
    /// wait for.
    pub fn apply_outcome(
        &mut self,
        id: TransactionId,
        commit: Option<Timestamp>,
        is_early: bool,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(prepared)) => {
                let mut others = Vec::new();
                if prepared.primary == self.own_group() {
                    others.extend(prepared.deciders().iter().filter(|of| **of != prepared.primary));
                } else if is_early {
                    others.push(prepared.primary);
                }
                let outcome = commit.map_or(PreparedOutcome::Abort, |stamp| {
                    PreparedOutcome::Commit { stamp, others }
                });
                self.end_transaction(id, outcome)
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
