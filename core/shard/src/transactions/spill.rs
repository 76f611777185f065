//! The policy by which open transactions [spill](basalt_storage::cold::Spill) their writes to disk,
//! so that a transaction needs little memory besides that of its result.
//!
//! One task per transaction does the work. Further writes wait while a spill is due.
//!
//! At READ COMMITTED, the locks on the written rows would still grow without bound. Beyond a limit,
//! the transaction releases those on the rows that it spills. It can then commit only if no other
//! transaction has written to their table since, much like a serializable one.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::Poll;

use basalt_base::{SqlResult, TableId, Timestamp, TransactionId};
use basalt_exec::SpoolSpace;
use basalt_exec::constraints::constraint_locks::{UNIQUE_VALUES, is_pseudo_bucket};
use basalt_plan::RowLock;
use basalt_storage::cold::{Spill, SpillWork};
use basalt_storage::lsm::FileSpace;
use basalt_storage::{AsOf, Store};
use basalt_types::RowWrite;

use super::spill_state::{SpillLimits, SpillTask};
use super::{
    LOCK_BYTES, OpenTransaction, Transactions, conflict, transaction_lost, write_position,
};
use crate::replica::ShardReplica;
use crate::row_locks::LockRequest;
use crate::write_buffer::size_of_write;

/// A transaction that has too many locks spills at the usual size divided by this number.
const LOCKED_SPILL_DIVISOR: u64 = 4;
/// Buffered writes may take the memory that would be free without them, divided by this number. A
/// commit that has spilled nothing needs room for two more copies of them.
const FREE_MEMORY_DIVISOR: u64 = 4;
/// However little memory is free, a transaction spills no less than the usual size divided by this
/// number, or than `SMALLEST_SPILL_BYTES_MAX` if that is less.
const SMALLEST_SPILL_DIVISOR: u64 = 8;
const SMALLEST_SPILL_BYTES_MAX: u64 = 4 << 20;
/// The ranks of a transaction are spooled once they take its memory limit divided by this number.
const RANKS_DIVISOR: usize = 64;

impl OpenTransaction {
    /// Checks that releasing locks has not let another transaction change a written row. Fails with
    /// SQLSTATE `40001` otherwise.
    pub(super) fn check_unlocked_tables(&self, shard: &ShardReplica) -> SqlResult<()> {
        let is_changed = |(table, (at, changes)): (&TableId, &(Timestamp, u64))| {
            shard.store.newest_write(*table) > *at || shard.ledger.changes() != *changes
        };
        match self.spill.unlocked.iter().any(is_changed) {
            true => {
                Err(conflict("it wrote too many rows to lock them, and their table has changed"))
            }
            false => Ok(()),
        }
    }

    /// Returns the table whose buffered writes must be spilled next, if any. The sizes in `limits`
    /// are divided by `divisor`.
    fn table_to_spill(&self, limits: SpillLimits, divisor: u64) -> Option<TableId> {
        let bytes = |(table, overhead): (&TableId, &u64)| {
            (self.writes.store().table_bytes(*table) + overhead, *table)
        };
        let is_cold = |table| self.writes.table(table).is_some_and(|def| def.is_cold());
        let tables = || self.spill.writes.iter().map(bytes);
        let cold = || tables().filter(|(_, table)| is_cold(*table));
        if cold().map(|(bytes, _)| bytes).sum::<u64>() >= limits.cold_writes / divisor {
            return cold().max().map(|(_, table)| table);
        }
        let buffered: u64 = tables().map(|(bytes, _)| bytes).sum();
        let free = limits.free.min(self.memory.budget().free() as u64);
        // The reads and locks count against the same limit as the writes.
        let others = (self.memory.used() as u64).saturating_sub(self.writes.bytes());
        let allowed = (self.memory.limit() as u64).saturating_sub(others) / 3 * 2;
        let share = allowed.min(free.saturating_add(buffered) / FREE_MEMORY_DIVISOR);
        let smallest = (limits.writes / SMALLEST_SPILL_DIVISOR).min(SMALLEST_SPILL_BYTES_MAX);
        if buffered >= share.clamp(smallest, limits.writes) / divisor {
            return tables().max().map(|(_, table)| table);
        }
        let is_partly_spilled =
            |table: &TableId| self.writes.store().spilled_writes(*table).is_some();
        let is_due = |table: &TableId| {
            self.spill.forced.contains(table) || self.spill.is_final && is_partly_spilled(table)
        };
        self.spill.writes.keys().copied().find(is_due)
    }
}

impl Transactions {
    fn has_too_many_locks(&self, id: TransactionId, limits: SpillLimits) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_read_committed)
            && (self.locks.held_by(id) * LOCK_BYTES) as u64 >= limits.locks
    }

    fn table_to_spill(&self, id: TransactionId, limits: SpillLimits) -> Option<TableId> {
        let open = self.open.get(&id).filter(|open| !open.spill.writes.is_empty());
        let open = open.filter(|open| !open.spill.is_sealed)?;
        let divisor = if self.has_too_many_locks(id, limits) { LOCKED_SPILL_DIVISOR } else { 1 };
        // A coordinator must know from the number and size of the writes that their commit is
        // large.
        open.table_to_spill(limits, divisor).filter(|_| self.is_large(id))
    }

    /// Returns `false`, in constant time, if no transaction has enough writes to spill them.
    #[inline(always)]
    pub fn may_spill(&self) -> bool {
        self.may_spill
    }

    /// Returns whether the transaction `id` must spool its [ranks](crate::write_orders) before it
    /// buffers more writes.
    pub fn has_many_ranks(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| {
            open.writes.orders.unspooled_bytes() > open.memory.limit() / RANKS_DIVISOR
        })
    }

    /// Moves the ranks of the transaction `id` to a spool in `space`, but charges that to the
    /// transaction's budget.
    ///
    /// # Errors
    /// Fails if memory or temporary space is exhausted, or if the transaction is no longer open.
    pub fn poll_spool_ranks(
        &mut self,
        id: TransactionId,
        space: &SpoolSpace,
    ) -> Poll<SqlResult<()>> {
        let open = self.open.get_mut(&id).ok_or_else(transaction_lost)?;
        open.writes.orders.poll_spool(|| space.charged_to(open.memory.budget()).spool())
    }

    /// Returns whether any open transaction has spilled writes.
    pub fn has_spilled_writes(&self) -> bool {
        self.open.values().any(|open| open.writes.has_spilled_writes())
    }

    /// Returns the bytes in memory of the tables in `store` whose rows the transaction `id` may
    /// replace or drop.
    pub fn replaceable_bytes(&self, store: &Store, id: TransactionId) -> u64 {
        let with_indexes = |table: TableId| {
            let hidden = store.table(table).into_iter().flat_map(|table| table.index_tables());
            hidden.map(|hidden| hidden.id).chain([table])
        };
        let tables = self.table_locks.replaceable_by(id).flat_map(with_indexes);
        tables.filter(|table| !store.is_cold(*table)).map(|table| store.table_bytes(table)).sum()
    }

    /// Estimates the bytes by which the writes that the transaction `id` has spilled change the
    /// tables in memory. Storage that is still being rewritten or has been replaced is not
    /// included.
    pub fn spilled_growth(&self, id: TransactionId) -> i64 {
        let open = self.open.get(&id);
        let Some((open, buffer)) = open.and_then(|open| Some((open, open.writes.built_store()?)))
        else {
            return 0;
        };
        let is_counted = |table: &TableId| {
            // The target of a rewrite is also installed under its own ID, and stays so.
            let is_filled = open.spill.filled.contains(table);
            let mut definitions = open.draft.definitions.iter();
            !open.draft.storage.contains(table)
                || definitions
                    .any(|(id, stored)| stored.id == *table && (id != table || !is_filled))
        };
        let tables = buffer.tables().map(|table| table.id).filter(is_counted);
        tables.filter_map(|table| buffer.spilled_writes(table)).map(|writes| writes.growth()).sum()
    }

    /// Returns whether the rewritten rows for `table` go to the buffer of the transaction `id`.
    pub fn buffers_fills(&self, id: TransactionId, table: TableId) -> bool {
        self.open.get(&id).is_some_and(|open| open.spill.filled.contains(&table))
    }

    /// Buffers rewritten rows for a private table of the transaction `id`, so that they can be
    /// spilled until the rows that they replace are freed. Their keys must be new. They precede all
    /// statements, because a rollback abandons the whole table.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    pub fn buffer_fill(&mut self, id: TransactionId, writes: &[RowWrite]) -> SqlResult<()> {
        let open = self.open.get_mut(&id).ok_or_else(transaction_lost)?;
        if writes.iter().any(|write| open.writes.table(write.table).is_none()) {
            return Err(transaction_lost());
        }
        let needed = open.writes.bytes() + Store::memory_for(writes).bytes;
        open.memory.reserve((needed as usize).saturating_sub(open.memory.used()))?;
        let log_index = write_position(0, 1);
        open.writes
            .store_mut()
            .put_permanently(AsOf { ts: Timestamp(log_index.0), log_index }, writes);
        open.spill.filled.extend(writes.first().map(|write| write.table));
        open.spill.filled_bytes += writes.iter().map(size_of_write).sum::<usize>();
        open.spill.note_writes(writes);
        self.may_spill = true;
        Ok(())
    }

    /// Returns whether the transaction `id` must spill before it buffers more writes or commits.
    pub fn is_spill_due(&self, id: TransactionId, limits: SpillLimits) -> bool {
        self.table_to_spill(id, limits).is_some()
    }

    /// Makes a spill due for every table of which the transaction `id` has spilled only some
    /// writes.
    pub fn complete_spills(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.spill.is_final = true;
        }
    }

    /// Keeps the writes of the transaction `id` that are in memory from being spilled, even by a
    /// spill that is in progress. Its commit reads them over many turns, and would miss those that
    /// move.
    pub fn seal_writes(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.spill.is_sealed = true;
        }
    }

    /// Makes a spill due for every table with buffered writes of the transaction `id`, so that
    /// [`Transactions::spilled_growth`] will include them.
    pub fn spill_all_writes(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.spill.forced = open.spill.writes.keys().copied().collect();
        }
    }

    /// Returns the running task of the transaction `id` and `false`, or a new one and `true`.
    /// Returns `None` if the transaction is not open. A task counts as running until its handles
    /// are dropped.
    pub fn spill_task(&mut self, id: TransactionId) -> Option<(Rc<SpillTask>, bool)> {
        let spill = &mut self.open.get_mut(&id)?.spill;
        if let Some(task) = spill.task.upgrade() {
            return Some((task, false));
        }
        let task =
            Rc::new(SpillTask { id, is_outdated: Cell::new(false), error: RefCell::default() });
        spill.task = Rc::downgrade(&task);
        Some((task, true))
    }

    /// Returns whether the transaction `id` has a running task.
    pub fn has_spill_task(&self, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.spill.task.strong_count() > 0)
    }

    /// Returns the transactions that have spilled writes and no running task.
    pub fn with_idle_spills(&self) -> Vec<TransactionId> {
        let is_idle = |open: &OpenTransaction| {
            open.spill.task.strong_count() == 0 && open.writes.has_spilled_writes()
        };
        self.open.iter().filter(|(_, open)| is_idle(open)).map(|(id, _)| *id).collect()
    }

    fn open_for(&mut self, task: &Rc<SpillTask>) -> Option<&mut OpenTransaction> {
        let open = self.open.get_mut(&task.id)?;
        (open.spill.task.as_ptr() == Rc::as_ptr(task)).then_some(open)
    }

    /// Returns the write buffer that `task` works on, or `None` if its transaction has ended.
    pub fn spilling_buffer(&mut self, task: &Rc<SpillTask>) -> Option<&mut Store> {
        self.open_for(task).map(|open| open.writes.store_mut())
    }

    /// Ends `task`, so that another can start even while handles of it remain.
    pub fn end_spill_task(&mut self, task: &Rc<SpillTask>) {
        self.open_for(task).into_iter().for_each(|open| open.spill.task = Weak::new());
    }

    /// Begins the next piece of work for `task`, and returns it with its table. Compactions come
    /// first, so that they slow down the writes instead of falling behind.
    pub fn next_spill_work(
        &mut self,
        task: &Rc<SpillTask>,
        space: &FileSpace,
        limits: SpillLimits,
    ) -> Option<(TableId, SpillWork)> {
        task.is_outdated.set(false);
        let table = self.table_to_spill(task.id, limits);
        let buffer = self.spilling_buffer(task)?;
        let spill = || Some((table?, buffer.begin_spill(table?, space)?));
        buffer.plan_spill_maintenance(space).or_else(spill)
    }

    /// Installs the finished `spill` of `table`, unless `task` is outdated.
    pub fn install_spill(
        &mut self,
        shard: &ShardReplica,
        task: &Rc<SpillTask>,
        table: TableId,
        spill: Spill,
        limits: SpillLimits,
    ) {
        let is_allowed =
            |open: &mut OpenTransaction| !(open.spill.is_sealed && spill.empties_buffer());
        if task.is_outdated() || !self.open_for(task).is_some_and(is_allowed) {
            return;
        }
        if spill.empties_buffer() && self.has_too_many_locks(task.id, limits) {
            self.unlock_buffered_rows(shard, task.id, table);
        }
        let Some(open) = self.open_for(task) else { return };
        if spill.empties_buffer() {
            basalt_runtime::sometimes!("cold: a transaction spills its writes");
            open.spill.writes.remove(&table);
            open.spill.forced.remove(&table);
        }
        let before = open.writes.bytes();
        spill.install(open.writes.store_mut());
        open.memory.release(before.saturating_sub(open.writes.bytes()) as usize);
    }

    /// Releases or escalates the locks that the transaction `id` has for its buffered writes to
    /// `table`.
    fn unlock_buffered_rows(&mut self, shard: &ShardReplica, id: TransactionId, table: TableId) {
        let Some(open) = self.open.get_mut(&id) else { return };
        // A new child of a removed key is in another table, so only a lock can prevent it.
        let is_referenced =
            open.writes.table(table).is_some_and(|def| !def.referencing_tables().is_empty());
        // The commit checks only the rows that it writes. A lock that precedes the write must
        // therefore stay, because the write alone could be rolled back.
        let is_written =
            |statement: u64, LockRequest { key: (of, bucket, key), .. }: &LockRequest| {
                let oldest = || open.writes.store().versions(table, *bucket, key.as_slice()).next();
                *of == table
                    && !is_pseudo_bucket(*bucket)
                    && oldest()
                        .is_some_and(|oldest| oldest.log_index < write_position(statement + 1, 0))
            };
        self.locks.release_if(id, |statement, held| {
            let may_remove_key = is_referenced && held.mode == RowLock::Update;
            (held.key.0, held.key.1) == (table, UNIQUE_VALUES)
                || !may_remove_key && is_written(statement, held)
        });
        if is_referenced {
            self.locks.escalate_if(id, is_written);
        }
        open.has_unlocked_writes = true;
        open.spill.unlocked.entry(table).or_insert((open.snapshot_ts, shard.ledger.changes()));
    }
}
