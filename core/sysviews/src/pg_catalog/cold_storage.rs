//! `basalt_stat_cold_storage`, which has one row per reachable instance with cold tables.

use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Float8, Int8, Text};

use super::table;
use crate::virtual_table::{
    BASALT_STAT_COLD_STORAGE, VirtualTable, VirtualTableContext, bigint, text,
};

pub(super) static TABLE: VirtualTable = table(
    BASALT_STAT_COLD_STORAGE,
    "basalt_stat_cold_storage",
    &[
        ("instance_name", Text),
        ("files", Int8),
        ("disk_bytes", Int8),
        ("disk_free_bytes", Int8),
        ("buffer_bytes", Int8),
        ("cache_bytes", Int8),
        ("cache_hits", Int8),
        ("cache_misses", Int8),
        ("reads", Int8),
        ("flushed_bytes", Int8),
        ("compacted_bytes", Int8),
        ("compaction_debt_bytes", Int8),
        ("throttled_ms", Int8),
        ("damaged_files", Int8),
        ("repairs", Int8),
        ("cache_hit_ratio", Float8),
        ("write_amplification", Float8),
        ("is_disk_low", Bool),
    ],
    instances,
);

fn instances(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rows = view.activity.cold.iter().filter_map(|(id, cold)| {
        let counts = [
            cold.files,
            cold.disk_bytes,
            cold.disk_free_bytes,
            cold.buffer_bytes,
            cold.cache_bytes,
            cold.cache_hits,
            cold.cache_misses,
            cold.reads,
            cold.flushed_bytes,
            cold.compacted_bytes,
            cold.compaction_debt_bytes,
            cold.throttled_ms,
            cold.damaged_files,
            cold.repairs,
        ];
        let ratios = [cold.cache_hit_ratio(), cold.write_amplification()];
        let mut row = vec![text(view.ring.instances.get(id)?.name.as_str())];
        row.extend(counts.map(bigint));
        row.extend(ratios.map(|ratio| ratio.map_or(Datum::Null, Datum::Float8)));
        row.push(Datum::Bool(cold.is_disk_low));
        Some(row)
    });
    rows.collect()
}
