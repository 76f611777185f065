//! Session activity across all instances, as JSON for the cluster page.
//!
//! The output omits client addresses and the texts of running queries. Statements appear only in
//! their normalized form, which has no constants.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use basalt_base::{DatabaseId, GroupId, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_types::schema::{Distribution, RelationKind, TableDef};
use basalt_types::text_format::truncate_utf8;
use serde_json::{Value, json};

use super::alerts::{Alert, activity_alerts, skew_alerts};
use super::session_alerts::{Normalizer, busy_seconds, queues};
use crate::RingState;
use crate::activity::{Activity, BackendState, ColdStatistics, LOAD_PERIOD, LoadSample};

/// Age in seconds at which a session's transaction or statement counts as long-running.
const LONG_RUNNING_SECONDS: u64 = 5;
/// The maximum number of long-running sessions reported.
const LONG_RUNNING_MAX: usize = 20;
/// The maximum number of top statements, of lock waits and of hot buckets reported.
const TOP_MAX: usize = 10;
/// The maximum number of tables reported. The largest are kept.
const TABLES_MAX: usize = 50;
/// The maximum length of a reported statement text in bytes.
const TEXT_BYTES_MAX: usize = 500;

/// A session whose current transaction or statement has run for at least [`LONG_RUNNING_SECONDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongRunningSession {
    pub pid: i32,
    pub state: BackendState,
    pub seconds: u64,
    /// The number of sessions in the queue that this session heads.
    pub blocked_sessions: usize,
}

/// Returns up to [`LONG_RUNNING_MAX`] long-running sessions: those that block the most others, and
/// then the oldest. `now` is in microseconds since 2000-01-01 UTC.
fn long_running(activity: &Activity, now: i64) -> Vec<LongRunningSession> {
    let queues = queues(activity);
    let sessions = activity.backends.iter().filter_map(|backend| {
        let seconds = busy_seconds(backend, now).filter(|age| *age >= LONG_RUNNING_SECONDS)?;
        let blocked_sessions = queues.get(&backend.pid).map_or(0, BTreeSet::len);
        Some(LongRunningSession {
            pid: backend.pid,
            state: backend.state,
            seconds,
            blocked_sessions,
        })
    });
    let mut sessions: Vec<_> = sessions.collect();
    sessions.sort_by_key(|of| (Reverse(of.blocked_sessions), Reverse(of.seconds), of.pid));
    sessions.truncate(LONG_RUNNING_MAX);
    sessions
}

/// Renders session counts, alerts, long-running sessions, load, cold storage, top statements, lock
/// waits, hot buckets and tables as one JSON object. `now` is in microseconds since 2000-01-01 UTC.
pub fn activity_json(
    activity: &Activity,
    ring: &RingState,
    now: i64,
    normalize: Normalizer,
) -> String {
    let catalog = &ring.catalog;
    let mut alerts = activity_alerts(activity, catalog, now, normalize);
    alerts.extend(skew_alerts(activity, catalog));
    let cold = activity.cold.iter().map(|(id, cold)| (id.0.to_string(), cold_storage(cold)));
    let active = activity.backends.iter().filter(|b| b.state == BackendState::Active).count();
    let loads = activity.loads.iter().map(|(id, loads)| (id.0.to_string(), load(loads)));
    json!({
        "sessions": activity.backends.len(),
        "active": active,
        "attention": alerts.iter().map(Alert::json).collect::<Vec<_>>(),
        "long_running": long_running(activity, now).iter().map(session).collect::<Vec<_>>(),
        "load_seconds": LOAD_PERIOD.as_secs(),
        "load": loads.collect::<serde_json::Map<_, _>>(),
        "cold": cold.collect::<serde_json::Map<_, _>>(),
        "top_statements": top_statements(activity, catalog),
        "lock_waits": lock_waits(activity, catalog, now),
        "hot_buckets": hot_buckets(activity, ring),
        "tables": largest_tables(activity, ring),
    })
    .to_string()
}

/// Returns the name of the table `id`, qualified unless its schema and database are the default
/// ones. Returns `None` if the catalog does not have the table.
pub fn table_label(catalog: &Catalog, id: TableId) -> Option<String> {
    let (databases, table) = (&catalog.databases, catalog.databases.table(id)?);
    Some(match (databases.database_of(id)?, &*table.schema) {
        (DatabaseId::DEFAULT, PUBLIC_SCHEMA) => table.name.clone(),
        (DatabaseId::DEFAULT, schema) => format!("{schema}.{}", table.name),
        (database, schema) => format!("{}.{schema}.{}", databases.name(database), table.name),
    })
}

fn largest_tables(activity: &Activity, ring: &RingState) -> Vec<Value> {
    let (catalog, databases) = (&ring.catalog, &ring.catalog.databases);
    let tables = databases.iter().flat_map(|def| databases.objects(def.id).tables.iter());
    let mut tables: Vec<_> = tables.filter(|table| table.kind == RelationKind::Table).collect();
    let rows = |table: &TableDef| {
        let usage = activity.rows.get(&table.id).copied().unwrap_or_default();
        // Every replica set reports its copy of a global table, as one bucket.
        if table.is_global() { usage.largest_bucket_rows } else { usage.rows }
    };
    tables.sort_by_key(|table| Reverse(rows(table)));
    let tables = tables.into_iter().take(TABLES_MAX).map(|table| {
        json!({
            "table": table_label(catalog, table.id),
            "placement": placement(table, ring),
            "rows": has_all_rows(activity, ring, table).then(|| rows(table)),
        })
    });
    tables.collect()
}

/// Returns whether `activity` counts each row of `table` once. That takes the report of every
/// owner's leader, and no migration, during which two replica sets have the same rows.
fn has_all_rows(activity: &Activity, ring: &RingState, table: &TableDef) -> bool {
    let has_report = |set: GroupId| {
        if ring.format() >= Activity::LEADERS_FORMAT {
            return activity.leaders.contains_key(&set);
        }
        let recorded = ring.replicasets.get(&set).and_then(|set| set.current_master);
        recorded.is_some_and(|leader| activity.has_report_of(leader))
    };
    if table.is_global() {
        return ring.buckets.ranges().iter().any(|range| has_report(range.owner));
    }
    ring.buckets.ranges_within(table.buckets()).all(|range| {
        has_report(range.owner)
            && ring.migration_destinations_of(range.owner).iter().copied().all(has_report)
            && !activity.migrations.iter().any(|migration| {
                migration.source == range.owner || migration.destination == Some(range.owner)
            })
    })
}

/// Returns `text`, or its first `bytes_max` bytes and an ellipsis.
pub(super) fn shorten(text: &str, bytes_max: usize) -> String {
    let start = truncate_utf8(text, bytes_max);
    if start.len() < text.len() { format!("{start}…") } else { text.to_owned() }
}

fn placement(table: &TableDef, ring: &RingState) -> String {
    match &table.distribution {
        Distribution::Global => "global".to_owned(),
        Distribution::Sharded { tier, .. } if tier.is_home => {
            let owners = ring.buckets.ranges_within(tier.buckets).map(|range| range.owner);
            let names = owners.filter_map(|owner| Some(&*ring.replicasets.get(&owner)?.name));
            format!("home on {}", Vec::from_iter(BTreeSet::from_iter(names)).join(", "))
        }
        Distribution::Sharded { columns, tier } => {
            let names = columns.iter().map(|at| &*table.columns[usize::from(*at)].name);
            format!("sharded by ({}) in tier {}", Vec::from_iter(names).join(", "), tier.name)
        }
    }
}

fn top_statements(activity: &Activity, catalog: &Catalog) -> Vec<Value> {
    let top = activity.statistics.top_statements(TOP_MAX).into_iter();
    let top = top.map(|(key, statement)| {
        json!({
            // A JavaScript number cannot hold every 64-bit integer.
            "query_id": key.query_id.to_string(),
            "query": shorten(&statement.text, TEXT_BYTES_MAX),
            "user": catalog.users.get(key.user).map(|user| &user.name),
            "database": catalog.databases.get(key.database).map(|def| &def.name),
            "calls": statement.totals.calls,
            "rows": statement.totals.rows,
            "total_us": statement.totals.total_us,
            "max_us": statement.totals.max_us,
        })
    });
    top.collect()
}

fn lock_waits(activity: &Activity, catalog: &Catalog, now: i64) -> Vec<Value> {
    let waits = activity.lock_waits().into_iter().take(TOP_MAX).map(|wait| {
        json!({
            "pid": wait.pid,
            "lock": wait.event.names().1,
            "table": wait.table.and_then(|id| table_label(catalog, id)),
            "waited_us": now.saturating_sub(wait.since).max(0),
            "blocking_pids": wait.blockers,
        })
    });
    waits.collect()
}

fn hot_buckets(activity: &Activity, ring: &RingState) -> Vec<Value> {
    let buckets = activity.statistics.hot_buckets().into_iter();
    let buckets = buckets.filter_map(|(table, bucket, rates)| {
        let [reads, writes, lock_waits] = rates.per_second();
        Some(json!({
            "table": table_label(&ring.catalog, table)?,
            "bucket": bucket.0,
            "replicaset": ring.owner_name(bucket),
            "reads": reads,
            "writes": writes,
            "lock_waits": lock_waits,
        }))
    });
    buckets.take(TOP_MAX).collect()
}

fn cold_storage(cold: &ColdStatistics) -> Value {
    json!({
        "disk_bytes": cold.disk_bytes,
        "disk_free_bytes": cold.disk_free_bytes,
        "cache_bytes": cold.cache_bytes,
        "cache_hit_ratio": cold.cache_hit_ratio(),
        "compaction_debt_bytes": cold.compaction_debt_bytes,
        "write_amplification": cold.write_amplification(),
    })
}

fn session(session: &LongRunningSession) -> Value {
    json!({
        "pid": session.pid,
        "state": session.state.name(),
        "seconds": session.seconds,
        "blocks": session.blocked_sessions,
    })
}

/// Renders load samples as one array per statistic, oldest sample first.
fn load(loads: &[LoadSample]) -> Value {
    let list = |statistic: fn(&LoadSample) -> u64| loads.iter().map(statistic).collect::<Vec<_>>();
    json!({
        "statements": list(|load| load.statements),
        "mean_us": list(|load| load.mean_us),
        "p99_us": list(|load| load.p99_us),
    })
}
