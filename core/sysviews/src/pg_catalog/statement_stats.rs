//! The views for finding slow statements: those of the extension `pg_stat_statements`, and the
//! conflicts, lock waits, in-doubt transactions and hot buckets of the cluster.

use basalt_base::UserId;
use basalt_catalog::roles::READ_ALL_STATS;
use basalt_cluster::activity::{InDoubtTransaction, LockWait};
use basalt_cluster::conflicts::{ConflictKey, ConflictRecord, ConflictTotals};
use basalt_cluster::statistics::{StatementKey, StatementStatistics};
use basalt_types::Datum;
use basalt_types::SqlType::{
    Bool, Float8, Int4, Int4Array, Int8, Name, Numeric, Oid, Text, TextArray, TimestampTz,
};

use super::sessions::may_see;
use super::table;
use crate::virtual_table::{
    BASALT_STAT_CONFLICTS, BASALT_STAT_HOT_BUCKETS, BASALT_STAT_IN_DOUBT, BASALT_STAT_LOCK_WAITS,
    PG_STAT_STATEMENTS, PG_STAT_STATEMENTS_INFO, VirtualColumn, VirtualTable, VirtualTableContext,
    array, bigint, text, text_or_null,
};

const HIDDEN: &str = "<insufficient privilege>";

/// The views of `pg_stat_statements`, which are in the schema of that extension.
pub(crate) static EXTENSION_TABLES: [VirtualTable; 2] = [
    table(PG_STAT_STATEMENTS, "pg_stat_statements", STATEMENT_COLUMNS, statements),
    table(
        PG_STAT_STATEMENTS_INFO,
        "pg_stat_statements_info",
        &[("dealloc", Int8), ("stats_reset", TimestampTz)],
        |view| {
            let statistics = &view.activity.statistics;
            vec![vec![bigint(statistics.evictions), Datum::Timestamp(statistics.reset_at)]]
        },
    ),
];

pub(super) static TABLES: [VirtualTable; 4] = [
    table(
        BASALT_STAT_CONFLICTS,
        "basalt_stat_conflicts",
        &[
            ("userid", Oid),
            ("dbid", Oid),
            ("relid", Oid),
            ("relname", Name),
            ("queryid", Int8),
            ("query", Text),
            ("other_queryid", Int8),
            ("other_query", Text),
            ("failures", Int8),
            ("deadlocks", Int8),
            ("replays", Int8),
            ("long_waits", Int8),
            ("last_conflict", TimestampTz),
            ("last_detail", Text),
        ],
        |view| {
            view.activity.statistics.conflicts.pairs.iter().map(|of| conflict(view, of)).collect()
        },
    ),
    table(
        BASALT_STAT_IN_DOUBT,
        "basalt_stat_in_doubt",
        &[
            ("transaction", Text),
            ("replicaset_name", Text),
            ("age_seconds", Float8),
            ("waits_for", TextArray),
        ],
        |view| view.activity.in_doubt.iter().map(|prepared| in_doubt(view, prepared)).collect(),
    ),
    table(
        BASALT_STAT_LOCK_WAITS,
        "basalt_stat_lock_waits",
        &[
            ("pid", Int4),
            ("locktype", Text),
            ("relid", Oid),
            ("relname", Name),
            ("waitstart", TimestampTz),
            ("blocking_pids", Int4Array),
            ("query", Text),
            ("blocking_state", Text),
            ("blocking_query", Text),
        ],
        |view| view.activity.lock_waits().iter().map(|wait| lock_wait(view, wait)).collect(),
    ),
    table(
        BASALT_STAT_HOT_BUCKETS,
        "basalt_stat_hot_buckets",
        &[
            ("relid", Oid),
            ("schemaname", Name),
            ("relname", Name),
            ("bucket_id", Int4),
            ("replicaset_name", Text),
            ("reads_per_second", Float8),
            ("writes_per_second", Float8),
            ("lock_waits_per_second", Float8),
        ],
        hot_buckets,
    ),
];

#[rustfmt::skip]
const STATEMENT_COLUMNS: &[VirtualColumn] = &[
    ("userid", Oid), ("dbid", Oid), ("toplevel", Bool), ("queryid", Int8), ("query", Text),
    ("plans", Int8), ("total_plan_time", Float8), ("min_plan_time", Float8),
    ("max_plan_time", Float8), ("mean_plan_time", Float8), ("stddev_plan_time", Float8),
    ("calls", Int8), ("total_exec_time", Float8), ("min_exec_time", Float8),
    ("max_exec_time", Float8), ("mean_exec_time", Float8), ("stddev_exec_time", Float8),
    ("rows", Int8),
    ("shared_blks_hit", Int8), ("shared_blks_read", Int8), ("shared_blks_dirtied", Int8),
    ("shared_blks_written", Int8), ("local_blks_hit", Int8), ("local_blks_read", Int8),
    ("local_blks_dirtied", Int8), ("local_blks_written", Int8), ("temp_blks_read", Int8),
    ("temp_blks_written", Int8), ("blk_read_time", Float8), ("blk_write_time", Float8),
    ("temp_blk_read_time", Float8), ("temp_blk_write_time", Float8),
    ("wal_records", Int8), ("wal_fpi", Int8), ("wal_bytes", Numeric),
    ("jit_functions", Int8), ("jit_generation_time", Float8), ("jit_inlining_count", Int8),
    ("jit_inlining_time", Float8), ("jit_optimization_count", Int8),
    ("jit_optimization_time", Float8), ("jit_emission_count", Int8), ("jit_emission_time", Float8),
    ("conflict_failures", Int8), ("replays", Int8), ("lock_wait_time", Float8),
];

/// The positions of `queryid` and `calls` in [`STATEMENT_COLUMNS`].
const QUERY_ID: usize = 3;
const CALLS: usize = 11;

fn statements(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rights = view.ring.catalog.rights(view.user);
    // Unmeasured counters are 0, as they are in PostgreSQL, because tools add them up.
    let zero = |(_, ty): &VirtualColumn| match ty {
        Float8 => Datum::Float8(0.0),
        Numeric => Datum::Numeric(0_i64.into()),
        _ => Datum::Int8(0),
    };
    let zeros: Vec<Datum> = STATEMENT_COLUMNS.iter().map(zero).collect();
    let row = |(key, statement): (&StatementKey, &StatementStatistics)| {
        let (mut row, totals) = (zeros.clone(), &statement.totals);
        let owner = [Datum::Oid(key.user.0), Datum::Oid(key.database.0), Datum::Bool(true)];
        let query = match key.user == view.user || rights.includes(READ_ALL_STATS) {
            true => [Datum::Int8(key.query_id), Datum::Text(statement.text.clone())],
            false => [Datum::Null, text(HIDDEN)],
        };
        let [total, min, max] = [totals.total_us, totals.min_us, totals.max_us].map(|us| us as f64);
        let times = [total, min, max, totals.mean_us(), totals.deviation_us()];
        let times = times.map(|us| Datum::Float8(us / 1e3));
        let measured = [bigint(totals.calls)].into_iter().chain(times).chain([bigint(totals.rows)]);
        row[..QUERY_ID].clone_from_slice(&owner);
        row[QUERY_ID..][..query.len()].clone_from_slice(&query);
        row[CALLS..].iter_mut().zip(measured).for_each(|(column, value)| *column = value);
        let ConflictTotals { failures, replays, lock_wait_us } = statement.conflicts;
        let own = [bigint(failures), bigint(replays), Datum::Float8(lock_wait_us as f64 / 1e3)];
        row[STATEMENT_COLUMNS.len() - own.len()..].clone_from_slice(&own);
        row
    };
    view.activity.statistics.statements.iter().map(row).collect()
}

fn conflict(
    view: &VirtualTableContext<'_>,
    (key, pair): (&ConflictKey, &ConflictRecord),
) -> Vec<Datum> {
    let (rights, own) = (view.ring.catalog.rights(view.user), key.statement);
    let statement = |of: Option<((UserId, i64), &str)>| match of {
        Some(((user, id), query)) if rights.includes(user) || rights.includes(READ_ALL_STATS) => {
            [Datum::Int8(id), text(query)]
        }
        Some(_) => [Datum::Null, text(HIDDEN)],
        None => [Datum::Null, Datum::Null],
    };
    // The tables of another database are named only to a viewer who may see its statements.
    let (catalog, is_visible) =
        (&view.ring.catalog, rights.includes(own.user) || rights.includes(READ_ALL_STATS));
    let table = key.table.and_then(|id| {
        catalog.by_id(id).or_else(|| catalog.databases.table(id).filter(|_| is_visible))
    });
    let mut row = vec![Datum::Oid(own.user.0), Datum::Oid(own.database.0)];
    row.push(key.table.map_or(Datum::Null, |id| Datum::Oid(id.0)));
    row.push(text_or_null(table.map(|table| table.name.as_str())));
    row.extend(statement(Some(((own.user, own.query_id), &pair.text))));
    row.extend(statement(key.rival.zip(pair.rival_text.as_deref())));
    row.extend([pair.failures, pair.deadlocks, pair.replays, pair.long_waits].map(bigint));
    // The detail quotes a key, which the right to read statistics does not cover.
    let detail = pair.detail.as_deref().filter(|_| rights.includes(own.user));
    row.extend([Datum::Timestamp(pair.last_at), text_or_null(detail)]);
    row
}

fn in_doubt(view: &VirtualTableContext<'_>, prepared: &InDoubtTransaction) -> Vec<Datum> {
    let id = prepared.transaction;
    vec![
        text(format!("{}/{}", id.instance, id.number)),
        text(view.ring.group_name(prepared.replicaset)),
        Datum::Float8(prepared.age_ms as f64 / 1e3),
        array(prepared.awaited.iter().map(|group| text(view.ring.group_name(*group)))),
    ]
}

fn lock_wait(view: &VirtualTableContext<'_>, wait: &LockWait) -> Vec<Datum> {
    let session = |pid: &i32| view.activity.backends.iter().find(|backend| backend.pid == *pid);
    let query = |backend| if may_see(view, backend) { backend.query.as_str() } else { HIDDEN };
    let blocker = wait.blockers.first().and_then(session);
    let table = wait.table.and_then(|id| view.ring.catalog.by_id(id));
    vec![
        Datum::Int4(wait.pid),
        text(wait.event.names().1),
        wait.table.map_or(Datum::Null, |id| Datum::Oid(id.0)),
        text_or_null(table.map(|table| table.name.as_str())),
        Datum::Timestamp(wait.since),
        array(wait.blockers.iter().map(|pid| Datum::Int4(*pid))),
        text_or_null(session(&wait.pid).map(query)),
        text_or_null(blocker.filter(|of| may_see(view, of)).map(|of| of.state.name())),
        text_or_null(blocker.map(query)),
    ]
}

/// Returns the hot buckets of the current database. A bucket reveals something about the keys that
/// other sessions use, so only the table's owner and `pg_read_all_stats` see it.
fn hot_buckets(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rights = view.ring.catalog.rights(view.user);
    let buckets = view.activity.statistics.hot_buckets().into_iter();
    let rows = buckets.filter_map(|(id, bucket, rates)| {
        let table = view.ring.catalog.tables.get(id)?;
        let mut row = vec![Datum::Oid(id.0), text(&*table.schema), text(&*table.name)];
        row.extend([Datum::Int4(bucket.0.into()), text_or_null(view.ring.owner_name(bucket))]);
        row.extend(rates.per_second().map(Datum::Float8));
        (rights.includes(table.owner) || rights.includes(READ_ALL_STATS)).then_some(row)
    });
    rows.collect()
}
