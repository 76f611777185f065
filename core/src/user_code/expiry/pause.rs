//! The conditions under which a table's expired rows are kept until an operator acts.

use basalt_base::{SqlResult, TableId};
use basalt_catalog::databases::Databases;
use basalt_catalog::ddl::{depends_on_settings, expiry_expr, is_expiry_paused};
use basalt_cluster::background_pause::BackgroundWork;
use basalt_types::schema::{Expiry, TableDef};

use crate::context::state::State;
use crate::foundations::errors::starting;
use crate::user_code::background;

/// Returns the reason and the remedy if the expiry of `table` is paused.
pub fn describe_pause(state: &State, table: &TableDef) -> SqlResult<Option<String>> {
    let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
    if let Some(cause) = background::pause_of(state, BackgroundWork::Expiry) {
        return Ok(Some(cause.describe(BackgroundWork::Expiry)));
    }
    let databases = &ring.catalog.databases;
    let lineage = std::iter::once(&table.id).chain(&table.partitioning.ancestors);
    let mut lineage = lineage.filter_map(|id| databases.table(*id));
    if let Some(paused) = lineage.find(|table| is_expiry_paused(table)) {
        return Ok(Some(format!(
            "row expiry is paused in {}, as it is after a restore; to resume it, run ALTER TABLE \
             ... RESET ({})",
            describe_table(databases, paused.id),
            Expiry::PAUSED
        )));
    }
    Ok(expiry_expr(table)?.filter(depends_on_settings).map(|_| {
        format!(
            "row expiry is paused in {}, because its {} depends on TimeZone, DateStyle or other \
             settings; set one that does not",
            describe_table(databases, table.id),
            Expiry::PARAMETER
        )
    }))
}

fn describe_table(databases: &Databases, id: TableId) -> String {
    let found = databases.table(id).zip(databases.database_of(id));
    found.map_or_else(String::new, |(table, database)| {
        format!("table {}.{} of database {}", table.schema, table.name, databases.name(database))
    })
}
