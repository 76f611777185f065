//! The state with which an open transaction tracks the spilling of its writes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Weak;

use basalt_base::{SqlError, TableId, Timestamp, TransactionId};
use basalt_storage::inline_key::Key;
use basalt_types::RowWrite;

/// The memory that a buffered write with a short key takes outside its table, in bytes.
const WRITE_OVERHEAD_BYTES: u64 = 128;

/// The sizes, in bytes, at which a transaction frees memory.
#[derive(Clone, Copy, Debug)]
pub struct SpillLimits {
    /// The size of the buffered writes to cold tables at which they are spilled.
    pub cold_writes: u64,
    /// The size of all buffered writes at which they are spilled even if memory is plentiful.
    pub writes: u64,
    /// The memory that is free for rows.
    pub free: u64,
    /// The size of the locks at which those on spilled rows are released.
    pub locks: u64,
}

/// The handle of the task that works on one transaction's spilled writes.
#[derive(Debug)]
pub struct SpillTask {
    pub(super) id: TransactionId,
    /// Whether the write buffer has changed since the current piece of work began.
    pub(super) is_outdated: Cell<bool>,
    /// The error with which the task has ended, if any.
    pub error: RefCell<Option<SqlError>>,
}

impl SpillTask {
    /// Returns whether the current [`Spill`] must be abandoned, because the write buffer has
    /// changed.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.get()
    }
}

/// The spilling of one transaction.
#[derive(Debug, Default)]
pub(super) struct SpillState {
    /// The bytes that the writes to each table since it was last spilled take outside that table. A
    /// transaction is counted only once it has more than a few small writes, or writes to a cold
    /// table.
    pub writes: BTreeMap<TableId, u64>,
    /// The private tables whose rewritten rows are buffered instead of logged at once.
    pub filled: BTreeSet<TableId>,
    /// The size of the keys and rows that were buffered for them, in bytes.
    pub filled_bytes: usize,
    pub task: Weak<SpillTask>,
    /// Whether the transaction is committing, and so must not leave a table partly spilled.
    pub is_final: bool,
    /// Whether the commit has begun to read the writes, so that they must stay where they are.
    pub is_sealed: bool,
    /// The tables whose buffered writes are due to be spilled, however few they are.
    pub forced: BTreeSet<TableId>,
    /// The tables with released locks. Each has a timestamp after which it must not have been
    /// written, and the number of bucket ownership changes at that time.
    pub unlocked: BTreeMap<TableId, (Timestamp, u64)>,
}

impl SpillState {
    /// Makes the running task start over, because the write buffer has changed.
    pub fn note_change(&self) {
        self.task.upgrade().inspect(|task| task.is_outdated.set(true));
    }

    /// Counts `writes`, which were just buffered.
    pub fn note_writes(&mut self, writes: &[RowWrite]) {
        for of_table in writes.chunk_by(|a, b| a.table == b.table) {
            // The queues for undo and for garbage collection each have a copy of a long key.
            let bytes =
                |write: &RowWrite| WRITE_OVERHEAD_BYTES + 2 * Key::new(&write.key).heap_bytes();
            *self.writes.entry(of_table[0].table).or_default() +=
                of_table.iter().map(bytes).sum::<u64>();
        }
        self.note_change();
    }

    /// Forgets the writes to `table`, which have been discarded.
    pub fn forget_table(&mut self, table: TableId) {
        self.writes.remove(&table);
        self.filled.remove(&table);
        self.forced.remove(&table);
        self.unlocked.remove(&table);
        self.note_change();
    }
}
