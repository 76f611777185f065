//! Restores some tables of a backup under new names, into a database that is in use.
//!
//! Their rows arrive as those of a [database](super::database) do, and the rows of all other tables
//! are skipped. The database stays open, so the state of the restore is not part of its definition,
//! but a second row in the progress table of the [staging
//! schema](basalt_catalog::ddl::restore_tables).

use std::sync::Arc;

use basalt_backup::protocol::{self, RestorePoint, RestoredDatabase, TableNames};
use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::databases::DatabaseRestore;
use basalt_catalog::ddl::restore::RestoreRequest;
use basalt_catalog::ddl::restore_tables::{
    Original, PROGRESS_TABLE, TableCopies, TableCopy, is_progress_table,
};
use basalt_catalog::ddl::{ObjectName, PUBLIC_SCHEMA};
use basalt_parser::identifiers::truncate_name;

use super::applier::Applier;
use super::restore_steps::{OWNER, finished_elsewhere, try_catalog_change};
use crate::topology::feed::slots::{SlotClient, with_ring};

/// The first format in which tables can be restored.
const SINCE: FormatVersion = FormatVersion(5);
/// The key of the progress table's row that has the [`DatabaseRestore`].
const STATE_ROW: i32 = 1;

/// Parses the names of `tables`, which are copied into `database`.
///
/// # Errors
/// `3D000` if the cluster lacks the database, `42602` for an invalid name, or `0A000` until an
/// upgrade is finalized.
pub(super) fn resolve(
    client: SlotClient<'_>,
    database: &str,
    tables: &[TableNames],
) -> SqlResult<TableCopies> {
    client.instance.borrow().replicas.cluster_format().check_feature(SINCE, "restoring a table")?;
    let def =
        with_ring(client.instance, |ring| ring.catalog.databases.require(database).cloned())??;
    def.check_complete()?;
    let parse = |text: &str, default_schema: &str| {
        let parsed = basalt_parser::parse_name(text)?;
        let schema = parsed.schema.unwrap_or_else(|| default_schema.to_owned());
        SqlResult::Ok(ObjectName { schema, name: parsed.name })
    };
    let mut copies = Vec::new();
    for TableNames { source, name } in tables {
        let source = parse(source, PUBLIC_SCHEMA)?;
        let target = match name {
            Some(name) => parse(name, &source.schema)?,
            None => {
                let name = truncate_name(format!("{}_restored", source.name));
                ObjectName { name, schema: source.schema.clone() }
            }
        };
        copies.push(TableCopy { source, target });
    }
    Ok(TableCopies { database: def.id, tables: copies })
}

/// Returns the restore of `copies`, or `None` if it has not begun.
///
/// # Errors
/// `42P07` if it has not, and one of the new names is taken.
pub(super) async fn find(
    client: SlotClient<'_>,
    copies: &TableCopies,
) -> SqlResult<Option<RestoredDatabase>> {
    let catalog = client.instance.borrow().replicas.committed_catalog(copies.database)?;
    let Some(progress) = catalog.lookup(Some(&copies.staging_schema()), PROGRESS_TABLE) else {
        let mut names = copies.tables.iter().map(|copy| &copy.target);
        let taken = names.find(|new| catalog.lookup(Some(&new.schema), &new.name).is_some());
        let Some(ObjectName { name, .. }) = taken else { return Ok(None) };
        let message = format!("relation \"{name}\" already exists");
        return Err(SqlError::new(SqlState::DuplicateTable, message)
            .with_hint("Drop it, or choose another name with --as."));
    };
    let DatabaseRestore { backup, until, database, .. } = read_state(client, progress.id).await?;
    let applier = begin(client, progress.id);
    let position = applier.position().await;
    applier.roll_back();
    let point = RestorePoint { backup, until };
    Ok(Some(RestoredDatabase { id: progress.id.0, point, source: database, position: position? }))
}

fn begin(client: SlotClient<'_>, progress: TableId) -> Applier<'_> {
    Applier::begin(client.instance, client.interrupt, OWNER).with_progress_table(progress)
}

/// Returns the state in the table `progress`, which never changes.
///
/// # Errors
/// `40001` if that table has been dropped.
pub(super) async fn read_state(
    client: SlotClient<'_>,
    progress: TableId,
) -> SqlResult<DatabaseRestore> {
    let table = with_ring(client.instance, |ring| ring.catalog.databases.table(progress).cloned())?;
    table.filter(|table| is_progress_table(table)).ok_or_else(finished_elsewhere)?;
    let applier = begin(client, progress);
    let state = applier.read_value(STATE_ROW).await;
    applier.roll_back();
    protocol::decode(state?.ok_or_else(finished_elsewhere)?)
}

/// Returns an open transaction that has created the empty `copies` of tables in the backup's
/// `catalog`, and has stored `restore` with their IDs.
pub(super) async fn create(
    client: SlotClient<'_>,
    catalog: Arc<Catalog>,
    copies: TableCopies,
    mut restore: DatabaseRestore,
) -> SqlResult<Applier<'_>> {
    let source = restore.database.clone();
    let request =
        RestoreRequest::BeginTables { catalog: catalog.clone(), source, copies: copies.clone() };
    let applier = try_catalog_change(client, request).await?;
    // The change has resolved all these names, so none of the steps can fail.
    let backup = catalog.in_database(catalog.databases.require(&restore.database)?.id);
    let (created, staging) = (applier.catalog(copies.database)?, copies.staging_schema());
    for Original { table, target } in copies.originals(&backup)? {
        restore.relations.insert(table.id.0, created.table(Some(&staging), &target.name)?.id.0);
    }
    restore.emptied.retain(|table, _| restore.relations.contains_key(&table.0));
    restore.progress = created.table(Some(&staging), PROGRESS_TABLE)?.id;
    let mut applier = applier.with_progress_table(restore.progress);
    applier.write_value(STATE_ROW, Some(&protocol::encode(&restore)))?;
    Ok(applier)
}
