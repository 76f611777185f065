//! `pg_subscription`, its tables and the statistics of its worker.

use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::replication_activity::WorkerActivity;
use basalt_pgwire::connection_string::ConnectionString;
use basalt_types::SqlType::{
    Bool, Char, Int4, Int8, Name, Oid, PgLsn, Text, TextArray, TimestampTz,
};
use basalt_types::{Datum, lsn};

use super::table;
use crate::virtual_table::{
    PG_STAT_SUBSCRIPTION, PG_STAT_SUBSCRIPTION_STATS, VirtualTable, VirtualTableContext, array,
    bigint, letter, text, text_or_null,
};

pub(super) static TABLES: [VirtualTable; 4] = [
    table(
        6100,
        "pg_subscription",
        &[
            ("oid", Oid),
            ("subdbid", Oid),
            ("subskiplsn", PgLsn),
            ("subname", Name),
            ("subowner", Oid),
            ("subenabled", Bool),
            ("subbinary", Bool),
            ("substream", Bool),
            ("subtwophasestate", Char),
            ("subdisableonerr", Bool),
            ("subconninfo", Text),
            ("subslotname", Name),
            ("subsynccommit", Text),
            ("subpublications", TextArray),
            ("subapply", Text),
        ],
        |view| subscriptions(view).map(|def| subscription_row(view, def)).collect(),
    ),
    table(
        6102,
        "pg_subscription_rel",
        &[("srsubid", Oid), ("srrelid", Oid), ("srsubstate", Char), ("srsublsn", PgLsn)],
        table_rows,
    ),
    table(
        PG_STAT_SUBSCRIPTION,
        "pg_stat_subscription",
        &[
            ("subid", Oid),
            ("subname", Name),
            ("pid", Int4),
            ("relid", Oid),
            ("received_lsn", PgLsn),
            ("last_msg_send_time", TimestampTz),
            ("last_msg_receipt_time", TimestampTz),
            ("latest_end_lsn", PgLsn),
            ("latest_end_time", TimestampTz),
        ],
        |view| subscriptions(view).map(|def| worker_row(view, def)).collect(),
    ),
    table(
        PG_STAT_SUBSCRIPTION_STATS,
        "pg_stat_subscription_stats",
        &[
            ("subid", Oid),
            ("subname", Name),
            ("apply_error_count", Int8),
            ("sync_error_count", Int8),
            ("stats_reset", TimestampTz),
            ("last_error", Text),
        ],
        |view| subscriptions(view).map(|def| error_row(view, def)).collect(),
    ),
];

fn subscriptions<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = &'a SubscriptionDef> + use<'a> {
    view.ring.catalog.databases.subscriptions().map(|def| &**def)
}

/// Returns the row of `pg_subscription`. The connection string never has its password, and only
/// superusers see the rest.
fn subscription_row(view: &VirtualTableContext<'_>, def: &SubscriptionDef) -> Vec<Datum> {
    let connection = ConnectionString::parse(&def.connection.0).ok();
    let connection = connection.filter(|_| view.ring.catalog.is_superuser(view.user));
    vec![
        Datum::Oid(def.oid),
        Datum::Oid(def.database.0),
        lsn::to_datum(def.skip_lsn),
        text(def.name.as_str()),
        Datum::Oid(def.owner.0),
        Datum::Bool(def.is_enabled),
        Datum::Bool(def.is_binary),
        Datum::Bool(false),
        letter('d'),
        Datum::Bool(def.disables_on_error),
        text_or_null(connection.map(|options| options.without_password())),
        text_or_null(def.slot.as_deref()),
        text(def.synchronous_commit.as_str()),
        array(def.publications.iter().map(|name| text(name.as_str()))),
        text(if def.is_upsert { "upsert" } else { "exact" }),
    ]
}

fn table_rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for def in view.ring.catalog.replication.subscriptions.values() {
        rows.extend(def.tables.iter().map(|(id, start)| {
            let state = letter(if start.is_some() { 'r' } else { 'i' });
            vec![Datum::Oid(def.oid), Datum::Oid(id.0), state, position(start.unwrap_or(0))]
        }));
    }
    rows
}

/// Returns the reports about the worker of `def`, of which there can be two during a failover.
fn workers<'a>(view: &VirtualTableContext<'a>, def: &SubscriptionDef) -> Vec<&'a WorkerActivity> {
    view.activity
        .replication
        .workers
        .iter()
        .filter(|worker| worker.subscription == def.oid)
        .collect()
}

fn worker_row(view: &VirtualTableContext<'_>, def: &SubscriptionDef) -> Vec<Datum> {
    let idle = WorkerActivity::default();
    let connected = workers(view, def).into_iter().filter(|worker| worker.pid.is_some());
    let worker = connected.max_by_key(|worker| worker.received_at).unwrap_or(&idle);
    vec![
        Datum::Oid(def.oid),
        text(def.name.as_str()),
        worker.pid.map_or(Datum::Null, Datum::Int4),
        worker.copied_table.map_or(Datum::Null, |id| Datum::Oid(id.0)),
        position(worker.received_lsn),
        time(worker.sent_at),
        time(worker.received_at),
        position(worker.applied_lsn),
        time(worker.applied_at),
    ]
}

/// Returns the row of `pg_stat_subscription_stats`. An error may quote rows, so only superusers see
/// it.
fn error_row(view: &VirtualTableContext<'_>, def: &SubscriptionDef) -> Vec<Datum> {
    let workers = workers(view, def);
    let error = workers.iter().find_map(|worker| worker.last_error.as_deref());
    vec![
        Datum::Oid(def.oid),
        text(def.name.as_str()),
        bigint(workers.iter().map(|worker| worker.apply_errors).sum::<u64>()),
        bigint(workers.iter().map(|worker| worker.copy_errors).sum::<u64>()),
        Datum::Null,
        text_or_null(error.filter(|_| view.ring.catalog.is_superuser(view.user))),
    ]
}

/// Returns a `pg_lsn`, which is null for 0.
pub(super) fn position(lsn: u64) -> Datum {
    if lsn == 0 { Datum::Null } else { lsn::to_datum(lsn) }
}

/// Returns a `timestamptz`, which is null for 0.
pub(super) fn time(micros: i64) -> Datum {
    if micros == 0 { Datum::Null } else { Datum::Timestamp(micros) }
}
