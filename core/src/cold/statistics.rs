//! The statistics of cold tables, for the metrics, `basalt_stat_cold_storage` and the cluster page.

use basalt_base::BucketId;
use basalt_cluster::activity::ColdStatistics;
use basalt_types::schema::TableRef;

use crate::state::State;

impl State {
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
            disk_free_bytes: self.disk_space.free.unwrap_or(0),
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
