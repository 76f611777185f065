//! `basalt_stat_expiry`, which has one row for each table with an expiry and each replica set that
//! deletes its rows.

use basalt_catalog::access::Access;
use basalt_cluster::expiry_activity::ExpiryProgress;
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Int8, Name, Oid, Text, TimestampTz};

use super::subscriptions::time;
use super::table;
use crate::virtual_table::{BASALT_STAT_EXPIRY, VirtualTable, VirtualTableContext, bigint, text};

pub(super) static TABLE: VirtualTable = table(
    BASALT_STAT_EXPIRY,
    "basalt_stat_expiry",
    &[
        ("relid", Oid),
        ("schemaname", Name),
        ("relname", Name),
        ("replicaset_name", Text),
        ("phase", Text),
        ("uses_index", Bool),
        ("last_pass_start", TimestampTz),
        ("rows_examined", Int8),
        ("rows_deleted", Int8),
        ("rows_skipped", Int8),
        ("last_error", Text),
    ],
    |view| view.activity.expiry.tables.iter().filter_map(|progress| row(view, progress)).collect(),
);

/// Returns `None` for a table of another database. An error may quote rows, so only the table's
/// owner sees it.
fn row(view: &VirtualTableContext<'_>, progress: &ExpiryProgress) -> Option<Vec<Datum>> {
    let table = view.ring.catalog.tables.get(progress.table)?;
    let is_owner = view.ring.catalog.rights(view.user).allows(Access::OwnTable(table));
    let error = |error: &str| text(if is_owner { error } else { "<insufficient privilege>" });
    Some(vec![
        Datum::Oid(table.id.0),
        text(table.schema.as_str()),
        text(table.name.as_str()),
        text(view.ring.group_name(progress.replicaset)),
        text(progress.phase.name()),
        Datum::Bool(progress.uses_index),
        time(progress.last_pass_started),
        bigint(progress.rows_examined),
        bigint(progress.rows_deleted),
        bigint(progress.rows_skipped),
        progress.last_error.as_deref().map_or(Datum::Null, error),
    ])
}
