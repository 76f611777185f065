//! `pg_stat_progress_rebalance`, which has one row per bucket migration in progress. It is modeled
//! on PostgreSQL's progress views.

use std::collections::BTreeSet;

use basalt_base::GroupId;
use basalt_cluster::activity::MigrationProgress;
use basalt_types::Datum;
use basalt_types::SqlType::{Int4Array, Int8, Text, TimestampTz};

use super::table;
use crate::virtual_table::{
    PG_STAT_PROGRESS_REBALANCE, VirtualTable, VirtualTableContext, array, text,
};

pub(super) static TABLE: VirtualTable = table(
    PG_STAT_PROGRESS_REBALANCE,
    "pg_stat_progress_rebalance",
    &[
        ("source", Text),
        ("destination", Text),
        ("phase", Text),
        ("started", TimestampTz),
        ("buckets", Int8),
        ("tuples_total", Int8),
        ("tuples_sent", Int8),
        ("tuples_pending", Int8),
        ("blocking_pids", Int4Array),
    ],
    migrations,
);

fn migrations(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let pids = view.activity.transaction_pids();
    let name = |id: Option<GroupId>| {
        let set = id.and_then(|id| view.ring.replicasets.get(&id));
        set.map_or(Datum::Null, |set| text(set.name.as_str()))
    };
    let row = |of: &MigrationProgress| {
        let counts = [of.buckets, of.rows_total, of.rows_sent, of.rows_pending];
        let blockers: BTreeSet<&i32> = of.blockers.iter().filter_map(|id| pids.get(id)).collect();
        let mut row = vec![name(Some(of.source)), name(of.destination), text(of.phase.name())];
        row.push(Datum::Timestamp(of.started));
        row.extend(counts.map(|count| Datum::Int8(count.cast_signed())));
        row.push(array(blockers.into_iter().map(|pid| Datum::Int4(*pid))));
        row
    };
    view.activity.migrations.iter().map(row).collect()
}
