//! The statistics of cold tables, for the metrics, `basalt_stat_cold_storage` and the cluster page.

use basalt_base::BucketId;
use basalt_cluster::activity::ColdStatistics;
use basalt_cluster::governor::DiskUse;
use basalt_types::schema::TableRef;

use crate::state::State;

impl State {
    /// Returns the disk use for the governor, or `None` without cold tables or a measurement.
    pub fn disk_use(&self) -> Option<DiskUse> {
        let store = &self.shard.as_ref().filter(|shard| shard.store.has_cold_tables())?.store;
        let sharded = store.tables().filter(|table| !table.is_global());
        let sharded = sharded.map(|table| store.table_size(table.id) - store.table_bytes(table.id));
        let available = self.cold.free_space?.saturating_sub(self.disk_reserve());
        Some(DiskUse { sharded: sharded.sum(), available })
    }

    /// Returns this instance's statistics, or `None` if it has neither buckets of a cold table nor
    /// files.
    pub fn cold_statistics(&self) -> Option<ColdStatistics> {
        let shard = self.shard.as_ref()?;
        let (cold, store) = (&self.cold, &shard.store);
        let is_local = |table: &TableRef| match table.is_global() {
            true => shard.ledger.owns(BucketId::GLOBAL),
            false => shard.ledger.owned_count(table.buckets()) > 0,
        };
        if !cold.space.has_files() && !store.tables().any(|t| t.is_cold() && is_local(t)) {
            return None;
        }
        let (mut files, counters) = (cold.space.files(), cold.space.counters());
        files.retain(|file| file.is_present());
        let tables = store.cold_usage(cold.space.options());
        Some(ColdStatistics {
            files: files.len() as u64,
            disk_bytes: files.iter().map(|file| file.bytes()).sum(),
            disk_free_bytes: cold.free_space.unwrap_or(0),
            is_disk_low: self.is_disk_low(),
            buffer_bytes: self.cold_buffer_bytes(),
            cache_bytes: cold.space.cache_bytes(),
            cache_hits: counters.cache_hits,
            cache_misses: counters.cache_misses,
            reads: counters.reads,
            flushed_bytes: counters.flushed_bytes,
            compacted_bytes: counters.compacted_bytes,
            compaction_debt_bytes: tables.map(|(_, usage)| usage.compaction_debt).sum(),
            throttled_ms: cold.throttle.delayed_ns / 1_000_000,
            damaged_files: store.cold_files().filter(|file| file.is_damaged()).count() as u64,
            repairs: cold.repairs,
        })
    }
}
