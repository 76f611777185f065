//! The sizes of a store's tables and buckets, and estimates of the memory that writes need.

use basalt_base::{BucketId, TableId};
use basalt_runtime::memory::{MemoryDemand, MemoryRequest, allocation_bytes};
use basalt_types::RowWrite;
use basalt_types::bucket::{BucketUsage, RowCounters};
use basalt_types::write_block::WriteBlock;

use super::{Store, WrittenKey};
use crate::ordered_map::ALL_KEYS;
use crate::table::Table;

/// An upper bound on the per-row overhead in a tree, in bytes.
const ENTRY_BYTES: usize = 32;

impl Store {
    /// Returns the total memory usage of the store in bytes.
    pub fn bytes(&self) -> u64 {
        self.held_bytes + self.queued_bytes + self.changes.memory()
    }

    /// Returns the bytes of a table's rows and indexes, including dropped buckets that are not yet
    /// freed.
    pub fn table_bytes(&self, table: TableId) -> u64 {
        self.tables.get(&table).map_or(0, Table::bytes)
    }

    /// Returns the bytes of a table's rows and indexes in memory and, for a cold table, on disk.
    pub fn table_size(&self, table: TableId) -> u64 {
        let cold = self.tables.get(&table).and_then(|table| table.cold.as_ref());
        self.table_bytes(table) + cold.map_or(0, |cold| cold.disk_bytes())
    }

    /// Returns the bytes of a secondary index in memory and, for a cold table, on disk.
    pub fn index_size(&self, table: TableId, index: basalt_base::IndexId) -> u64 {
        let Some(table) = self.tables.get(&table) else { return 0 };
        let on_disk = table.cold.as_ref().map_or(0, |cold| cold.index_disk_bytes(index));
        table.index(index).map_or(0, |index| index.bytes()) + on_disk
    }

    /// Returns the number of keys in a table, including uncollected tombstones. For a cold table,
    /// it is an upper bound.
    pub fn table_keys(&self, table: TableId) -> u64 {
        let Some(table) = self.tables.get(&table) else { return 0 };
        let flushed = table.cold.iter().flat_map(|cold| cold.counts().values().copied());
        let spilled = table.spilled.as_ref().map(|spilled| spilled.versions());
        table.buckets().map(|(_, tree)| tree.len() as u64).chain(flushed).chain(spilled).sum()
    }

    /// Returns whether `key` sorts after all keys that `bucket` of `table` has in memory.
    pub fn is_past_last_key(&self, table: TableId, bucket: BucketId, key: &[u8]) -> bool {
        let tree = self.tables.get(&table).and_then(|table| table.bucket(bucket));
        let last = tree.and_then(|tree| tree.range(ALL_KEYS).next_back());
        last.is_none_or(|(last, _)| last < key.into())
    }

    /// Returns the number of row versions written to a table since this store created or loaded it.
    pub fn table_writes(&self, table: TableId) -> u64 {
        self.tables.get(&table).map_or(0, |table| table.write_count)
    }

    /// Returns the rows that transactions have written to a table since this store created or loaded
    /// it.
    pub fn row_counters(&self, table: TableId) -> RowCounters {
        self.tables.get(&table).map(|table| table.row_counters).unwrap_or_default()
    }

    /// Returns the number of keys of all tables in `bucket`, including uncollected tombstones.
    pub fn bucket_keys(&self, bucket: BucketId) -> u64 {
        self.relations().map(|table| table.keys_in(bucket)).sum()
    }

    /// Returns how a table's keys, including uncollected tombstones, are spread over its buckets.
    pub fn bucket_usage(&self, table: TableId) -> BucketUsage {
        let tables = self.tables.get(&table).into_iter();
        BucketUsage::of(
            tables.flat_map(|t| t.used_buckets_from(BucketId(0)).map(|at| t.keys_in(at))),
        )
    }

    /// Returns the number of buckets in which a table has a tree, in constant time.
    pub fn bucket_count(&self, table: TableId) -> usize {
        let flushed = |table: &Table| table.cold.as_ref().map_or(0, |cold| cold.counts().len());
        self.tables.get(&table).map_or(0, |table| table.bucket_count().max(flushed(table)))
    }

    /// Estimates the bytes that applying `write` adds, for admission control.
    pub fn write_bytes(write: &RowWrite) -> u64 {
        let row = write.row.as_ref().map_or(0, |row| row.len());
        allocation_bytes(write.key.len() + row + ENTRY_BYTES) + 2 * size_of::<WrittenKey>() as u64
    }

    /// Returns the admission control request for [filling](Store::fill) a table with `block`.
    pub fn memory_to_fill(block: &WriteBlock) -> MemoryRequest {
        let bytes = (block.size() + block.len() * ENTRY_BYTES) as u64;
        MemoryRequest { bytes, demand: MemoryDemand::Growth }
    }

    /// Returns the admission control request for applying `writes` together: their estimated size
    /// in bytes, and whether they add rows or only delete them.
    pub fn memory_for(writes: &[RowWrite]) -> MemoryRequest {
        let grows = writes.iter().any(|write| write.row.is_some());
        let demand = if grows { MemoryDemand::Growth } else { MemoryDemand::Delete };
        MemoryRequest { bytes: writes.iter().map(Self::write_bytes).sum(), demand }
    }
}
