//! The locks and writes that a distributed statement sends to a replica set's leader.
//!
//! The leader takes the locks of a [batch](super::apply_batches) and buffers its writes in one
//! turn. The request's [`OnLockConflict`] determines what happens if a lock is not free.

use std::collections::BTreeSet;

use basalt_base::{
    BucketId, SqlError, SqlResult, TableId, Timestamp, TransactionId, TransactionProgress,
};
use basalt_exec::constraints::constraint_locks::REMOVED_KEYS;
use basalt_plan::{ColumnSet, RowLock};
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockRequest, Locker, bucket_of, write_locks};
use basalt_shard::transactions::{Transactions, row_locked, transaction_lost};
use basalt_shard::txn::ReadSet;
use basalt_storage::inline_key::Key;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::{RowWrite, row};
use bytes::Bytes;

use super::apply_batches::batches;
use super::global_copies::locks_all_copies;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::persistence::cold::spill::wait_until_spilled;
use crate::statements::query::state::held_writes::HeldWrites;
use crate::transactions::txn::commit::roll_back_in_slices;
use crate::transactions::txn::locks::freeze::note_delayed_writer;
use crate::transactions::txn::locks::lock_wait::{LockAcquirer, LockConflict};
use crate::transactions::txn::locks::write_admission::WriteDelay;
use crate::transactions::txn::message::{ApplyBatch, OnLockConflict, RowLocator, WaitingSession};

/// The cost of buffering one write, in units of scanned rows.
const WRITE_COST_ROWS: usize = 4;

/// Takes the locks of `batch` and buffers its writes in the transaction that `progress` identifies.
/// Returns `Done`, or `RowsLocked` for [`OnLockConflict::Skip`].
///
/// # Errors
/// `40001` if the statement's reads or the transaction are no longer valid, or the batch is
/// refused, and the errors of a lock wait.
pub async fn apply(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    mut batch: ApplyBatch,
    on_conflict: OnLockConflict,
    interrupt: &Interrupt,
) -> SqlResult<ResponseKind> {
    if on_conflict == OnLockConflict::Skip && !batch.writes.is_empty() {
        return Err(SqlError::internal("a batch that skips locked rows has writes"));
    }
    if batch.part == 0 {
        roll_back_in_slices(instance, progress).await;
    }
    if !batch.writes.is_empty() {
        wait_until_spilled(instance, progress.id, interrupt).await?;
        redirect_to_draft_storage(&instance.borrow().transactions, progress.id, &mut batch.writes);
    }
    let waiter = match on_conflict {
        OnLockConflict::Wait(waiter) => waiter,
        OnLockConflict::Refuse | OnLockConflict::Skip => {
            WaitingSession { pid: 0, timeout_ms: None }
        }
    };
    let (locks, locker) =
        (lock_requests(&batch.locks, batch.mode), Locker::for_statement(progress));
    let (mut response, mut has_waited) = (ResponseKind::Done, false);
    let attempt = |state: &mut State| {
        let conflict = match on_conflict {
            OnLockConflict::Skip => state
                .lock_available_rows(progress, &locks)?
                .map(|locked| response = ResponseKind::RowsLocked(locked))
                .err(),
            _ => state.try_apply(progress, &locks, &batch).inspect_err(|error| {
                if has_waited && error.is_statement_outdated() {
                    state.lock_for_retry(progress, &locks, &batch.writes);
                }
            })?,
        };
        if conflict.is_some() && on_conflict == OnLockConflict::Refuse {
            basalt_runtime::sometimes!("transaction: a batch that would wait is refused");
            return Err(row_locked());
        }
        // Restart now, so that a `DELETE` does not go on to wait for the children of a row that no
        // longer qualifies.
        let is_waiting = matches!(on_conflict, OnLockConflict::Wait(_));
        if conflict.is_none() && has_waited && is_waiting && batch.mode == RowLock::Update {
            let (transactions, shard) = state.transactions_and_shard()?;
            transactions.check_locked_rows(shard, progress)?;
        }
        has_waited = true;
        Ok(conflict)
    };
    LockAcquirer { instance, locker, waiter, interrupt }.acquire_waiting(attempt).await?;
    Ok(response)
}

/// Applies the locks and writes that the latest attempt of a transaction has computed on this
/// leader.
///
/// # Errors
/// `40001` if there are none, or as [`apply`].
pub async fn apply_held(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let held = {
        let state = &mut *instance.borrow_mut();
        state.query.take_held_writes(&state.transactions, progress)
    };
    let HeldWrites { writes, orders, locks, memory: _reservation, .. } =
        held.ok_or_else(transaction_lost)?;
    // Only READ COMMITTED on a global snapshot locks removed keys. Other transactions detect
    // new children by validating their reads.
    let checks_removed_keys = progress.is_read_committed && progress.has_global_snapshot;
    let locks = locks
        .into_iter()
        .filter(|(_, bucket, _)| *bucket != REMOVED_KEYS || checks_removed_keys)
        .map(|(table, bucket, key)| (table, (bucket, Bytes::from(key))));
    let entry_rows = instance.borrow().env.config.limits.entry_rows;
    for batch in batches(locks, RowLock::KeyShare, writes, orders, entry_rows) {
        apply(instance, progress, batch, OnLockConflict::Wait(waiter), interrupt).await?;
    }
    Ok(())
}

/// Returns the requests for locks in `mode` on `rows`.
pub fn lock_requests(rows: &[RowLocator], mode: RowLock) -> Vec<LockRequest> {
    let keys = rows.iter().map(|(table, (bucket, key))| (*table, *bucket, Key::new(key)));
    keys.map(|key| LockRequest::new(key, mode)).collect()
}

/// Redirects the writes of the transaction `id` to the private storage of the tables that it has
/// truncated or rewritten.
fn redirect_to_draft_storage(
    transactions: &Transactions,
    id: TransactionId,
    writes: &mut [RowWrite],
) {
    for write in writes {
        if let Some(stored) = transactions.draft_definition(id, write.table) {
            write.table = stored.id;
        }
    }
}

/// Returns whether the row of `write` was encoded with the definition under which the transaction
/// `id` uses its table on this leader. The coordinator's catalog may be stale.
fn has_current_version(
    replicas: &Replicas,
    transactions: &Transactions,
    id: TransactionId,
    write: &RowWrite,
) -> bool {
    let Some(row) = &write.row else { return true };
    let own = transactions.writes_of(id).and_then(|own| own.table(write.table));
    let table = own.or_else(|| replicas.shard.as_ref()?.store.table(write.table));
    table.is_some_and(|table| row::schema_version(row) == Some(table.version.0 as u16))
}

/// Returns whether the transaction `id` could lock `row` now: no other transaction holds a
/// conflicting lock or has prepared a write to it without a lock.
pub fn is_row_available(
    replicas: &Replicas,
    transactions: &Transactions,
    row: &LockRequest,
    id: TransactionId,
) -> bool {
    let (table, bucket, key) = &row.key;
    let has_unlocked_write = replicas.shard.as_ref().is_some_and(|shard| {
        let key = Bytes::copy_from_slice(key.as_slice());
        let write = RowWrite { table: *table, bucket: *bucket, key, row: None };
        // The writer's lock tells whether it keeps the keys, which `FOR KEY SHARE` allows.
        let writer = shard.ledger.conflicting_writer(&[write], Some(id));
        writer.is_some_and(|writer| !transactions.is_write_locked(writer, &row.key))
    });
    !has_unlocked_write && transactions.locks.first_conflict([row.clone()], Some(id)).is_none()
}

impl State {
    /// Takes `locks`, which are those of `batch`, and buffers its writes. Returns the conflict
    /// instead if that must wait.
    pub(super) fn try_apply(
        &mut self,
        progress: TransactionProgress,
        locks: &[LockRequest],
        batch: &ApplyBatch,
    ) -> SqlResult<Option<LockConflict>> {
        if self
            .replicas
            .shard
            .as_ref()
            .is_some_and(|shard| shard.ledger.transaction(progress.id).is_some())
        {
            // The batch came with a `Prepare`, which an earlier leader has already executed.
            return Ok(None);
        }
        if !locks.is_empty()
            && let Some(conflict) = self.try_lock(progress, locks)?
        {
            return Ok(Some(conflict));
        }
        if batch.writes.is_empty() {
            return Ok(None);
        }
        self.try_buffer_writes(progress, batch)
    }

    /// Locks the existing rows among `locks` and `writes`, up to the first conflict, for a
    /// statement that has waited and must now be retried.
    ///
    /// A holder that may have removed a row wakes its waiters without granting them the lock. The
    /// retry takes several round trips, so a later waiter would get the row first, and could send
    /// the statement to the back of the queue again and again.
    fn lock_for_retry(
        &mut self,
        progress: TransactionProgress,
        locks: &[LockRequest],
        writes: &[RowWrite],
    ) {
        let Some(shard) = self.replicas.shard.as_ref() else { return };
        if !self.transactions.is_latest_attempt(progress) {
            return;
        }
        // The retry does not find a deleted row, and its lock would block inserts of the key.
        let may_exist = |request: &LockRequest| {
            let (table, bucket, key) = &request.key;
            bucket_of(&request.key).is_some_and(|bucket| shard.ledger.owns(bucket))
                && !matches!(
                    shard.store.cached_row(*table, *bucket, key.as_slice(), Timestamp::MAX),
                    Ok(None)
                )
        };
        let written = writes.iter().flat_map(|write| write_locks(&shard.store, write));
        let rows = locks.iter().cloned().chain(written).filter(may_exist);
        self.transactions.locks.acquire_until_conflict(rows, Locker::for_statement(progress));
    }

    /// Buffers one batch of a statement's writes in its transaction. Returns the conflict instead
    /// if the batch must wait.
    fn try_buffer_writes(
        &mut self,
        progress: TransactionProgress,
        batch: &ApplyBatch,
    ) -> SqlResult<Option<LockConflict>> {
        let ApplyBatch { ref writes, ref orders, part: batch_number, is_last, .. } = *batch;
        let tables: BTreeSet<TableId> = writes.iter().map(|write| write.table).collect();
        let uses = tables.iter().map(|table| (*table, TableLockMode::RowExclusive));
        if let Some((used, _)) = self.admission().blocked_table(Some(progress.id), uses) {
            return Ok(Some(LockConflict::TableLock(used)));
        }
        let store = &self.replicas.shard.as_ref().ok_or_else(transaction_lost)?.store;
        let rows: Vec<_> = writes.iter().flat_map(|write| write_locks(store, write)).collect();
        if batch_number == 0 {
            self.begin_statement(progress, tables.iter().copied())?;
        } else if !self.transactions.is_latest_attempt(progress) {
            return Err(transaction_lost());
        }
        if self.transactions.has_reservations()
            && let Some(shard) = &self.replicas.shard
            && let Some(turn) = self.transactions.turn_to_write(
                shard,
                Some(Locker::for_statement(progress)),
                writes,
                std::time::Duration::MAX,
                self.env.now.mono,
            )
        {
            return Ok(Some(LockConflict::Reserved(turn)));
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &rows)? {
            return Ok(Some(conflict));
        }
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        let is_redefined = |table: &TableId| {
            self.transactions.is_redefined_during_attempt(&shard.store, progress.id, *table)
        };
        if tables.iter().any(is_redefined)
            || !writes
                .iter()
                .all(|w| has_current_version(&self.replicas, &self.transactions, progress.id, w))
        {
            basalt_runtime::sometimes!("transaction: write uses a stale table definition");
            return Err(SqlError::table_changed());
        }
        if let Some(id) = shard.ledger.conflicting_writer(writes, Some(progress.id)) {
            return Ok(Some(LockConflict::Prepared(id)));
        }
        self.check_valid(progress)?;
        self.disk_space.check(&self.env, &self.replicas, writes)?;
        self.env.charge_rows(WRITE_COST_ROWS * writes.len());
        tables.iter().for_each(|table| self.query.sequences.get_mut().forget(*table));
        let (transactions, shard) = self.transactions_and_shard()?;
        shard.recent_writers.record(None, writes, shard.clock.last());
        transactions.record_orders(&progress, writes, orders);
        transactions.record_batch(shard, &progress, batch_number, writes)?;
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
        self.env.charge_rows(rows.len());
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.lock(progress, rows.iter().cloned());
        // An empty batch accounts for the memory of the locks.
        transactions.record_batch(shard, &progress, 0, &[]).map(|()| None)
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
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().all(|row| shard.ledger.owns(row.key.1)) {
            return Err(SqlError::bucket_not_owned());
        }
        if let Some(conflict) = self.find_conflict(progress, &tables, &[])? {
            return Ok(Err(conflict));
        }
        self.check_valid(progress)?;
        self.env.charge_rows(rows.len());
        let (mut locked, mut reads) = (Vec::with_capacity(rows.len()), ReadSet::default());
        for row in rows {
            let is_free = is_row_available(&self.replicas, &self.transactions, row, progress.id);
            if is_free {
                let (table, bucket, key) = &row.key;
                // Others may still update a row that is locked `FOR KEY SHARE`.
                let columns =
                    if row.mode == RowLock::KeyShare { ColumnSet::NONE } else { ColumnSet::ALL };
                // Another copy may yet refuse a global row, and a skipped row is not validated.
                // If the statement gets the row, it reads one copy, which adds it to the read set.
                if *bucket != BucketId::GLOBAL || !locks_all_copies(row.mode) {
                    reads.add_key(*table, *bucket, key.as_slice(), columns);
                }
                self.transactions.lock(progress, [row.clone()]);
            }
            locked.push(is_free);
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)?;
        Ok(Ok(locked))
    }

    /// Returns the conflict that prevents a transaction from locking `rows` in `tables`, if any.
    /// Fails if a row's bucket is not owned by this replica set.
    fn find_conflict(
        &mut self,
        progress: TransactionProgress,
        tables: &BTreeSet<TableId>,
        rows: &[LockRequest],
    ) -> SqlResult<Option<LockConflict>> {
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        if !rows.iter().filter_map(|row| bucket_of(&row.key)).all(|at| shard.ledger.owns(at)) {
            return Err(SqlError::bucket_not_owned());
        }
        let uses = tables.iter().map(|table| (*table, TableLockMode::RowShare));
        if let Some((used, _)) = self.admission().blocked_table(Some(progress.id), uses) {
            return Ok(Some(LockConflict::TableLock(used)));
        }
        let is_sole_writer =
            |table: &TableId| self.transactions.is_sole_writer(progress.id, *table);
        if !tables.iter().all(is_sole_writer)
            && let Some(row) = self.transactions.first_blocked(progress, rows.iter().cloned())
        {
            return Ok(Some(LockConflict::Row(row)));
        }
        let tables: Vec<TableId> = tables.iter().copied().collect();
        let delay = self.admission().write_delay_for_tables(&tables);
        if delay == Some(WriteDelay::GlobalSnapshot) {
            note_delayed_writer(&mut self.replicas);
        }
        // A transaction that holds row locks bypasses exclusive statements, because they may be
        // waiting for it.
        let holds_locks =
            progress.has_other_participants || self.transactions.locks.held_by(progress.id) > 0;
        let delay =
            delay.filter(|reason| *reason != WriteDelay::ExclusiveStatement || !holds_locks);
        Ok(delay.map(|_| LockConflict::Table(tables)))
    }
}
