//! The buffer through which a schema change fills private storage.
//!
//! Rows are sorted in large batches, so that the replica sets can merge them into their trees one
//! leaf at a time.

use std::collections::BTreeMap;

use basalt_base::{SqlResult, TableId};
use basalt_exec::Memory;
use basalt_exec::write::write_sorter::WriteSorter;
use basalt_runtime::memory::MemoryDemand;
use basalt_shard::TURN_BYTES;
use basalt_types::write_block::{BlockBuilder, WriteBlock};

use crate::services::wait;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::remote::fill;

/// A buffer of writes to private storage.
pub struct Filler<'a> {
    owners: Owners<'a>,
    sorters: BTreeMap<TableId, WriteSorter>,
    memory: Memory,
    /// The memory in bytes at which the buffer is full.
    bytes_max: usize,
    /// Whether the buffer holds more than it could reserve.
    is_over_budget: bool,
    /// The expected size in bytes of the next log entry.
    capacity: usize,
}

impl<'a> Filler<'a> {
    pub fn new(owners: Owners<'a>) -> Filler<'a> {
        let state = owners.instance.borrow();
        // Each batch after the first rebuilds most leaves, so the batches are as large as possible.
        // Half of the free memory is left for other sessions and for the log.
        let free = usize::try_from(
            state.memory.usage(&state.env, &state.replicas).available(MemoryDemand::Delete),
        );
        let usable = state.env.config.limits.statement_memory.min(free.unwrap_or(usize::MAX));
        let memory = state.env.statement_memory(&state.memory.budgets.instance);
        let sorters = BTreeMap::new();
        Filler {
            owners,
            sorters,
            memory,
            bytes_max: usable / 2,
            is_over_budget: false,
            capacity: 0,
        }
    }

    /// Adds the writes of `block`, which belong to one table.
    pub fn push(&mut self, block: &WriteBlock) {
        let Some(first) = block.write_at(0) else { return };
        let sorter = self.sorters.entry(first.table).or_default();
        for write in block.iter() {
            sorter.push(&write);
        }
        self.is_over_budget |= self.memory.reserve(sorter_memory(block.size())).is_err();
    }

    /// Returns whether the buffer must be emptied before it gets more writes.
    pub fn is_full(&self) -> bool {
        self.is_over_budget || self.memory.used() >= self.bytes_max
    }

    /// Adds the new rows of `block`, and [flushes](Filler::flush) the buffer if it is full.
    pub async fn add(&mut self, block: &WriteBlock) -> SqlResult<()> {
        self.push(block);
        if self.is_full() { self.flush().await } else { Ok(()) }
    }

    /// Stores the buffered rows.
    ///
    /// # Errors
    /// As [`fill::fill`].
    pub async fn flush(&mut self) -> SqlResult<()> {
        while let Some(block) = self.next_block().await {
            fill::fill(self.owners, block).await?;
        }
        Ok(())
    }

    /// Takes the writes for the next log entry, releases their memory, and begins the attempt that
    /// stores them. Returns `None` if the buffer is empty.
    pub async fn next_block(&mut self) -> Option<WriteBlock> {
        let Owners { instance, transaction, .. } = self.owners;
        let page_rows = instance.borrow().env.config.limits.page_rows;
        self.is_over_budget = false;
        let mut first = self.sorters.first_entry()?;
        let sorter = first.get_mut();
        // Only full entries are sent. A short first one would not count as a bulk load, so the
        // replica set would list every later key in the table's directory.
        let mut block = BlockBuilder::with_capacity(self.capacity.min(sorter.bytes()));
        wait::next_turn(instance).await;
        while !sorter.drain(&mut block, page_rows, TURN_BYTES) {
            wait::next_turn(instance).await;
        }
        if sorter.bytes() == 0 {
            first.remove();
        }
        self.memory.shrink_to(sorter_memory(self.sorters.values().map(WriteSorter::bytes).sum()));
        transaction.next_attempt();
        self.capacity = (block.size() + block.size() / 8).min(TURN_BYTES);
        Some(block.finish())
    }
}

/// Returns the memory that a sorter needs for writes of this size. Its blocks are partly empty.
fn sorter_memory(bytes: usize) -> usize {
    bytes + bytes / 8
}
