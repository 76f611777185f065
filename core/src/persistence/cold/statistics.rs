//! The statistics of cold tables, for the metrics, `basalt_stat_cold_storage` and the cluster page.

use basalt_base::BucketId;
use basalt_cluster::activity::ColdStatistics;
use basalt_types::schema::TableRef;

use super::state::ColdState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::services::disk_space::state::DiskSpace;

impl ColdState {
    /// Returns this instance's statistics, or `None` if it has neither buckets of a cold table nor
    /// files.
    pub fn statistics(
        &self,
        env: &Env,
        replicas: &Replicas,
        disk_space: &DiskSpace,
    ) -> Option<ColdStatistics> {
        let shard = replicas.shard.as_ref()?;
        let store = &shard.store;
        let is_local = |table: &TableRef| match table.is_global() {
            true => shard.ledger.owns(BucketId::GLOBAL),
            false => shard.ledger.owned_count(table.buckets()) > 0,
        };
        if !self.space.has_files() && !store.tables().any(|t| t.is_cold() && is_local(t)) {
            return None;
        }
        let (mut files, counters) = (self.space.files(), self.space.counters());
        files.retain(|file| file.is_present());
        let tables = store.cold_usage(self.space.options());
        Some(ColdStatistics {
            files: files.len() as u64,
            disk_bytes: files.iter().map(|file| file.bytes()).sum(),
            disk_free_bytes: disk_space.free().unwrap_or(0),
            is_disk_low: disk_space.is_low(env, replicas),
            buffer_bytes: replicas.cold_buffer_bytes(),
            cache_bytes: self.space.cache_bytes(),
            cache_hits: counters.cache_hits,
            cache_misses: counters.cache_misses,
            reads: counters.reads,
            flushed_bytes: counters.flushed_bytes,
            compacted_bytes: counters.compacted_bytes,
            compaction_debt_bytes: tables.map(|(_, usage)| usage.compaction_debt).sum(),
            throttled_ms: self.throttle.delayed_ns / 1_000_000,
            damaged_files: store.cold_files().filter(|file| file.is_damaged()).count() as u64,
            repairs: self.repairs,
        })
    }
}
