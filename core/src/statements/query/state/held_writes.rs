//! The writes that a DML fragment has computed and not yet buffered in its transaction.
//!
//! Buffering a write locks its row. If all replica sets did that at once, two statements could each
//! win on one of them and deadlock. The replica sets therefore compute their writes in parallel,
//! and the coordinator then has them applied on one replica set after another.

use basalt_base::{SqlResult, TransactionProgress};
use basalt_exec::{ConstraintLocks, ExecOutcome, Memory, RowOrder};
use basalt_plan::explain::Traffic;
use basalt_shard::write_buffer::size_of_write;
use basalt_types::RowWrite;

/// The outcome of a DML fragment on one replica set.
pub struct HeldWrites {
    /// The attempt that computed the writes. They are discarded when it ends.
    pub(in crate::statements::query) progress: TransactionProgress,
    pub writes: Vec<RowWrite>,
    pub orders: Vec<RowOrder>,
    pub locks: ConstraintLocks,
    /// The number and total size of the writes.
    pub(in crate::statements::query) size: Traffic,
    /// The reservation for the writes.
    pub memory: Memory,
}

impl HeldWrites {
    /// Takes the writes and locks of `outcome`, and charges them to `memory`.
    ///
    /// # Errors
    /// `53200` if they do not fit.
    pub fn new(
        progress: TransactionProgress,
        outcome: ExecOutcome,
        memory: Memory,
    ) -> SqlResult<HeldWrites> {
        let ExecOutcome { writes, orders, locks, .. } = outcome;
        let bytes: usize = writes.iter().map(size_of_write).sum();
        memory.reserve(bytes + orders.iter().map(RowOrder::row_bytes).sum::<usize>())?;
        let size = Traffic { rows: writes.len() as u64, bytes: bytes as u64 };
        Ok(HeldWrites { progress, writes, orders, locks, size, memory })
    }
}
