//! The policy by which open transactions [spill](basalt_storage::cold::Spill) their writes to cold
//! tables, so that their size is not limited by memory.
//!
//! One task per transaction does the work. Further writes wait while a spill is due.
//!
//! At READ COMMITTED, the locks on the written rows would still grow without bound. Beyond a limit,
//! the transaction releases those on the rows that it spills. It can then commit only if no other
//! transaction has written to their table since, much like a serializable one.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use basalt_base::{SqlResult, TableId, Timestamp, TransactionId};
use basalt_exec::constraint_locks::UNIQUE_VALUES;
use basalt_plan::RowLock;
use basalt_storage::Store;
use basalt_storage::cold::{Spill, SpillWork};
use basalt_storage::lsm::FileSpace;

use super::spill_state::{SpillLimits, SpillTask};
use super::{LOCK_BYTES, OpenTransaction, Transactions, conflict, write_position};
use crate::replica::ShardReplica;
use crate::row_locks::LockRequest;

/// The memory that a buffered write takes outside its table, in bytes.
const WRITE_OVERHEAD_BYTES: u64 = 128;
/// A transaction that has too many locks spills at the usual size divided by this number.
const LOCKED_SPILL_DIVISOR: u64 = 4;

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

    /// Returns the table whose buffered writes must be spilled next, if any.
    fn table_to_spill(&self, limit: u64) -> Option<TableId> {
        let bytes = |(table, writes): (&TableId, &u64)| {
            (self.writes.store().table_bytes(*table) + writes * WRITE_OVERHEAD_BYTES, *table)
        };
        let tables = || self.spill.writes.iter().map(bytes);
        if tables().map(|(bytes, _)| bytes).sum::<u64>() >= limit {
            return tables().max().map(|(_, table)| table);
        }
        let is_partly_spilled =
            |table: &TableId| self.writes.store().spilled_writes(*table).is_some();
        self.spill.writes.keys().copied().filter(|_| self.spill.is_final).find(is_partly_spilled)
    }
}

impl Transactions {
    fn has_too_many_locks(&self, id: TransactionId, limits: SpillLimits) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_read_committed)
            && (self.locks.held_by(id) * LOCK_BYTES) as u64 >= limits.locks
    }

    fn table_to_spill(&self, id: TransactionId, limits: SpillLimits) -> Option<TableId> {
        let open = self.open.get(&id).filter(|open| !open.spill.writes.is_empty())?;
        let divisor = if self.has_too_many_locks(id, limits) { LOCKED_SPILL_DIVISOR } else { 1 };
        // A coordinator must know from the number and size of the writes that their commit is large.
        open.table_to_spill(limits.writes / divisor).filter(|_| self.is_large(id))
    }

    /// Returns whether the transaction `id` must spill before it buffers more writes or commits.
    pub fn is_spill_due(&self, id: TransactionId, limits: SpillLimits) -> bool {
        self.table_to_spill(id, limits).is_some()
    }

    /// Makes a spill due for every table of which the transaction `id` has spilled only some writes.
    pub fn complete_spills(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.spill.is_final = true;
        }
    }

    /// Returns the running task of the transaction `id` and `false`, or a new one and `true`. Returns
    /// `None` if the transaction is not open. A task counts as running until its handles are dropped.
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

    /// Begins the next piece of work for `task`, and returns it with its table. Compactions come first,
    /// so that they slow down the writes instead of falling behind.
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
        if task.is_outdated() || self.open_for(task).is_none() {
            return;
        }
        if spill.empties_buffer() && self.has_too_many_locks(task.id, limits) {
            self.unlock_buffered_rows(shard, task.id, table);
        }
        let Some(open) = self.open_for(task) else { return };
        if spill.empties_buffer() {
            basalt_runtime::sometimes!("cold: a transaction spills its writes");
            open.spill.writes.remove(&table);
        }
        spill.install(open.writes.store_mut());
    }

    /// Releases the locks that the transaction `id` has for its buffered writes to `table`.
    fn unlock_buffered_rows(&mut self, shard: &ShardReplica, id: TransactionId, table: TableId) {
        let Some(open) = self.open.get_mut(&id) else { return };
        // A new child of a removed key is in another table, so only the lock can prevent it.
        let is_referenced =
            open.writes.table(table).is_some_and(|def| !def.referencing_tables().is_empty());
        self.locks.release_if(id, |statement, LockRequest { key: (of, bucket, key), mode, .. }| {
            // The commit checks only the rows that it writes. A lock that precedes the write must
            // therefore stay, because the write alone could be rolled back.
            let is_written = || {
                let oldest = open.writes.store().versions(table, *bucket, key.as_slice()).next();
                oldest.is_some_and(|write| write.log_index < write_position(statement + 1, 0))
            };
            let may_remove_key = is_referenced && *mode == RowLock::Update;
            *of == table && (*bucket == UNIQUE_VALUES || !may_remove_key && is_written())
        });
        open.has_unlocked_writes = true;
        open.spill.unlocked.entry(table).or_insert((open.snapshot_ts, shard.ledger.changes()));
    }
}
