//! `basalt_stat_history`, which shows how far back each table of the database can be read.

use basalt_cluster::history::TableHistory;
use basalt_types::Datum;
use basalt_types::SqlType::{Int8, Name, Oid, Text, TimestampTz};
use basalt_types::schema::TableRef;

use super::table;
use crate::virtual_table::{BASALT_STAT_HISTORY, VirtualTable, VirtualTableContext, bigint, text};

pub(super) static TABLES: [VirtualTable; 1] = [table(
    BASALT_STAT_HISTORY,
    "basalt_stat_history",
    &[
        ("relid", Oid),
        ("schemaname", Name),
        ("relname", Name),
        ("oldest_time", TimestampTz),
        ("limited_by", Text),
        ("bytes", Int8),
    ],
    |view| view.ring.catalog.tables.iter().filter_map(|table| row(view, table)).collect(),
)];

fn row(view: &VirtualTableContext<'_>, table: &TableRef) -> Option<Vec<Datum>> {
    let reported = |table: &TableRef| view.activity.history.get(&table.id).copied();
    let mut history: TableHistory = reported(table)?;
    // A query may also read the global indexes of a table, and its partitions at any depth.
    let mut pending = vec![table];
    while let Some(next) = pending.pop() {
        let partitions = next.partitioning.partitions.iter().map(|partition| partition.table);
        let parts = partitions.chain(next.index_tables().map(|index| index.id));
        for part in parts.filter_map(|id| view.ring.catalog.by_id(id)) {
            if let Some(more) = reported(part) {
                history.add(more);
            }
            pending.push(part);
        }
    }
    Some(vec![
        Datum::Oid(table.id.0),
        text(table.schema.as_str()),
        text(table.name.as_str()),
        history.start.time().map_or(Datum::Null, Datum::Timestamp),
        text(history.start.limit.name()),
        bigint(history.bytes),
    ])
}
