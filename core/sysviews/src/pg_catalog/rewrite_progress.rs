//! `pg_stat_progress_rewrite`, which has one row per online schema change in progress. It is
//! modeled on PostgreSQL's progress views.

use basalt_cluster::rewrite_progress::RewriteProgress;
use basalt_types::Datum;
use basalt_types::SqlType::{Int4, Int8, Name, Oid, Text, TimestampTz};

use super::sessions::{database_name, may_see};
use super::table;
use crate::virtual_table::{PG_STAT_PROGRESS_REWRITE, VirtualTable, VirtualTableContext, text};

pub(super) static TABLE: VirtualTable = table(
    PG_STAT_PROGRESS_REWRITE,
    "pg_stat_progress_rewrite",
    &[
        ("pid", Int4),
        ("datid", Oid),
        ("datname", Name),
        ("relid", Oid),
        ("phase", Text),
        ("started", TimestampTz),
        ("tuples_total", Int8),
        ("tuples_done", Int8),
        ("tuples_changed", Int8),
    ],
    |view| view.activity.rewrites.iter().filter_map(|progress| row(view, progress)).collect(),
);
const COLUMNS: usize = 9;

/// Returns the row for `progress`, or `None` if it belongs to no client's session. As in
/// PostgreSQL, the details are NULL unless the user may see the session's query.
fn row(view: &VirtualTableContext<'_>, progress: &RewriteProgress) -> Option<Vec<Datum>> {
    let backend = view.activity.backends.iter().find(|backend| backend.pid == progress.pid)?;
    let mut row = vec![
        Datum::Int4(progress.pid),
        Datum::Oid(progress.database.0),
        database_name(view, backend),
    ];
    if may_see(view, backend) {
        row.extend([
            Datum::Oid(progress.table.0),
            text(progress.phase.name()),
            Datum::Timestamp(progress.started),
        ]);
        let counts = [progress.rows_total, progress.rows_copied, progress.rows_changed];
        row.extend(counts.map(|count| Datum::Int8(count.cast_signed())));
    }
    row.resize(COLUMNS, Datum::Null);
    Some(row)
}
