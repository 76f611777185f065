//! The cumulative statistics views used by monitoring tools. Counters that Basalt does not track
//! are NULL.
//!
//! Database-wide counters are summed over the online instances, each counting since it started.

use basalt_base::TableId;
use basalt_catalog::databases::DatabaseDef;
use basalt_cluster::activity::{Activity, ScanCounters};
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Float8, Int4, Int8, Name, Oid, Text, TimestampTz};
use basalt_types::bucket::RowCounters;
use basalt_types::schema::TableDef;

use super::table;
use crate::virtual_table::{
    BASALT_STAT_DISTRIBUTION, BASALT_STAT_ROUTING, PG_STAT_ALL_TABLES, PG_STAT_DATABASE,
    PG_STAT_USER_TABLES, VirtualColumn, VirtualTable, VirtualTableContext, bigint, int, no_rows,
    text, user_tables,
};

const TABLE_STAT_COLUMNS: &[VirtualColumn] = &[
    ("relid", Oid),
    ("schemaname", Name),
    ("relname", Name),
    ("seq_scan", Int8),
    ("seq_tup_read", Int8),
    ("idx_scan", Int8),
    ("idx_tup_fetch", Int8),
    ("n_tup_ins", Int8),
    ("n_tup_upd", Int8),
    ("n_tup_del", Int8),
    ("n_tup_hot_upd", Int8),
    ("n_live_tup", Int8),
    ("n_dead_tup", Int8),
    ("n_mod_since_analyze", Int8),
    ("n_ins_since_vacuum", Int8),
    ("last_vacuum", TimestampTz),
    ("last_autovacuum", TimestampTz),
    ("last_analyze", TimestampTz),
    ("last_autoanalyze", TimestampTz),
    ("vacuum_count", Int8),
    ("autovacuum_count", Int8),
    ("analyze_count", Int8),
    ("autoanalyze_count", Int8),
];
const TABLE_IO_COLUMNS: &[VirtualColumn] = &[
    ("relid", Oid),
    ("schemaname", Name),
    ("relname", Name),
    ("heap_blks_read", Int8),
    ("heap_blks_hit", Int8),
    ("idx_blks_read", Int8),
    ("idx_blks_hit", Int8),
    ("toast_blks_read", Int8),
    ("toast_blks_hit", Int8),
    ("tidx_blks_read", Int8),
    ("tidx_blks_hit", Int8),
];
/// The position of `n_live_tup` in [`TABLE_STAT_COLUMNS`].
const LIVE_ROWS_POSITION: usize = 11;
/// The position of `last_analyze`, which `last_autoanalyze` follows.
const LAST_ANALYZE_POSITION: usize = 17;

pub(super) static TABLES: [VirtualTable; 9] = [
    table(
        PG_STAT_DATABASE,
        "pg_stat_database",
        &[
            ("datid", Oid),
            ("datname", Name),
            ("numbackends", Int4),
            ("xact_commit", Int8),
            ("xact_rollback", Int8),
            ("blks_read", Int8),
            ("blks_hit", Int8),
            ("tup_returned", Int8),
            ("tup_fetched", Int8),
            ("tup_inserted", Int8),
            ("tup_updated", Int8),
            ("tup_deleted", Int8),
            ("conflicts", Int8),
            ("temp_files", Int8),
            ("temp_bytes", Int8),
            ("deadlocks", Int8),
            ("checksum_failures", Int8),
            ("checksum_last_failure", TimestampTz),
            ("blk_read_time", Float8),
            ("blk_write_time", Float8),
            ("session_time", Float8),
            ("active_time", Float8),
            ("idle_in_transaction_time", Float8),
            ("sessions", Int8),
            ("sessions_abandoned", Int8),
            ("sessions_fatal", Int8),
            ("sessions_killed", Int8),
            ("stats_reset", TimestampTz),
        ],
        database,
    ),
    table(PG_STAT_ALL_TABLES, "pg_stat_all_tables", TABLE_STAT_COLUMNS, tables),
    table(PG_STAT_USER_TABLES, "pg_stat_user_tables", TABLE_STAT_COLUMNS, tables),
    // System tables are virtual, so they have no statistics.
    table(12_152, "pg_stat_sys_tables", TABLE_STAT_COLUMNS, no_rows),
    table(12_170, "pg_statio_all_tables", TABLE_IO_COLUMNS, blocks),
    table(12_175, "pg_statio_sys_tables", TABLE_IO_COLUMNS, no_rows),
    table(12_179, "pg_statio_user_tables", TABLE_IO_COLUMNS, blocks),
    table(
        BASALT_STAT_ROUTING,
        "basalt_stat_routing",
        &[
            ("instance_name", Text),
            ("local_statements", Int8),
            ("forwarded_statements", Int8),
            ("distributed_statements", Int8),
            ("request_messages", Int8),
            ("request_bytes", Int8),
        ],
        routing,
    ),
    table(
        BASALT_STAT_DISTRIBUTION,
        "basalt_stat_distribution",
        &[
            ("relid", Oid),
            ("schemaname", Name),
            ("relname", Name),
            ("row_count", Int8),
            ("bucket_count", Int8),
            ("largest_bucket_rows", Int8),
            ("is_skewed", Bool),
        ],
        distribution,
    ),
];

/// Returns one row for each instance that has reported its counters.
fn routing(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rows = view.activity.routing.iter().filter_map(|(id, counters)| {
        Some(vec![
            text(view.ring.instances.get(id)?.name.as_str()),
            bigint(counters.local_statements),
            bigint(counters.forwarded_statements),
            bigint(counters.distributed_statements),
            bigint(counters.request_messages),
            bigint(counters.request_bytes),
        ])
    });
    rows.collect()
}

/// Returns the rows of `basalt_stat_distribution`, which has one for each sharded table.
fn distribution(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |table: &TableDef| {
        let usage = view.activity.rows.get(&table.id).copied().unwrap_or_default();
        vec![
            Datum::Oid(table.id.0),
            text(&*table.schema),
            text(&*table.name),
            bigint(usage.rows),
            bigint(usage.buckets),
            bigint(usage.largest_bucket_rows),
            Datum::Bool(usage.is_skewed()),
        ]
    };
    user_tables(view).filter(|table| !table.distribution_columns().is_empty()).map(row).collect()
}

fn database(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    view.ring.catalog.databases.iter().map(|def| database_row(view, def)).collect()
}

fn database_row(view: &VirtualTableContext<'_>, def: &DatabaseDef) -> Vec<Datum> {
    let counts = view.activity.counts.get(&def.id).copied().unwrap_or_default();
    let mut row = vec![
        Datum::Oid(def.id.0),
        text(def.name.as_str()),
        int(view.activity.backends.iter().filter(|backend| backend.database == def.id).count()),
        bigint(counts.commits),
        bigint(counts.rollbacks),
    ];
    let is_own = |table| view.ring.catalog.databases.database_of(table) == Some(def.id);
    let mut read = ScanCounters::default();
    for (_, counters) in view.activity.scans.iter().filter(|((table, _), _)| is_own(*table)) {
        read.add(*counters);
    }
    // Each row that is read counts as one hit, and so does each login, which reads the catalog. The
    // cache of cold tables is shared by all databases.
    let misses = view.activity.cold.values().map(|cold| cold.cache_misses).sum();
    row.extend([misses, read.rows + counts.sessions, read.rows].map(bigint));
    let mut written = RowCounters::default();
    for (id, counters) in view.activity.writes.iter().filter(|(id, _)| is_own(**id)) {
        if view.ring.catalog.databases.table(*id).is_some_and(|of| of.indexed_table().is_none()) {
            written.add(*counters);
        }
    }
    row.push(Datum::Null);
    row.extend(write_columns(view, written));
    row.resize(15, Datum::Null);
    row.push(bigint(counts.deadlocks));
    row.resize(23, Datum::Null);
    row.push(bigint(counts.sessions));
    row.resize(26, Datum::Null);
    row.extend([bigint(counts.sessions_terminated), Datum::Null]);
    row
}

/// Returns the rows of `pg_statio_*_tables`. Blocks are not counted per table, so all counters are
/// NULL.
fn blocks(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |id: TableId, schema: &str, name: &str| {
        let mut row = vec![Datum::Oid(id.0), text(schema), text(name)];
        row.resize(TABLE_IO_COLUMNS.len(), Datum::Null);
        row
    };
    user_tables(view).map(|table| row(table.id, &table.schema, &table.name)).collect()
}

/// Returns the numbers of inserted, updated and deleted rows, or NULLs if instances do not report
/// them yet.
fn write_columns(view: &VirtualTableContext<'_>, counters: RowCounters) -> [Datum; 3] {
    let is_known = view.ring.format() >= Activity::LEADERS_FORMAT;
    let RowCounters { inserted, updated, deleted } = counters;
    [inserted, updated, deleted].map(|count| if is_known { bigint(count) } else { Datum::Null })
}

fn tables(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |table: &TableDef| {
        let id = table.id;
        let mut row = vec![Datum::Oid(id.0), text(&*table.schema), text(&*table.name)];
        let (mut sequential, mut indexed) = (ScanCounters::default(), ScanCounters::default());
        let paths = view.activity.scans.range((id, None)..);
        for ((_, index), counters) in paths.take_while(|((table, _), _)| *table == id) {
            if index.is_some() { &mut indexed } else { &mut sequential }.add(*counters);
        }
        row.extend(
            [sequential.scans, sequential.rows, indexed.scans, indexed.fetched()].map(bigint),
        );
        let mut writes =
            write_columns(view, view.activity.writes.get(&id).copied().unwrap_or_default());
        if table.is_cold() {
            // Storage does not read the disk to tell an insert from an update.
            writes[..2].fill(Datum::Null);
        }
        row.extend(writes);
        // No update is heap-only, because there is no heap.
        row.push(bigint(0_u64));
        row.resize(TABLE_STAT_COLUMNS.len(), Datum::Null);
        // No replica set reports a table whose creation has not committed.
        let usage = view.activity.rows.get(&id).copied().unwrap_or_default();
        // Every replica set reports its copy of a global table, as one bucket.
        row[LIVE_ROWS_POSITION] =
            bigint(if table.is_global() { usage.largest_bucket_rows } else { usage.rows });
        let sampled_at = view.statistics.get(&id).and_then(|statistics| statistics.sampled_at);
        row[LAST_ANALYZE_POSITION..][..2].fill(sampled_at.map_or(Datum::Null, Datum::Timestamp));
        row
    };
    user_tables(view).map(row).collect()
}
