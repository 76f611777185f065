//! Restores one database of a backup into a cluster that may be in use.
//!
//! The catalog cannot follow the backup's stream, as it does in an empty cluster. Instead, the
//! database is [created](basalt_catalog::ddl::restore) with its final definitions, and then gets
//! only the stream's rows:
//!
//! ```text
//!   Survey each batch ─► Create ─► Apply and Load, in the order of the stream ─► Finish
//! ```
//! A stored row stays valid under every later definition of its table, until the table is truncated
//! or rewritten. The survey finds the last batch that does so, and all earlier rows are skipped.
//!
//! Single [tables](super::tables) get their rows in the same way.
//!
//! Copied rows are written in transactions too. The [loader](super::loader) would never find the
//! pause between other log entries that it needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_backup::archive::BatchNumber;
use basalt_backup::protocol::{self, DatabaseRequest, NewDatabase, RestorePoint, RestoredDatabase};
use basalt_base::codec::{FormatVersion, Reader};
use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, TableId, Timestamp, UserId};
use basalt_catalog::databases::DatabaseRestore;
use basalt_catalog::ddl::restore::{NewRestore, RestoreRequest};
use basalt_exec::key_encoding;
use basalt_plan::layout_of;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::{Datum, RowLayout, RowRef, SqlType};
use bytes::Bytes;

use super::applier::Applier;
use super::importer::read_message;
use super::restore_steps::{OWNER, finished_elsewhere, try_catalog_change};
use super::stream::{Message, Row, Rows, Shape};
use super::tables;
use crate::context::state::InstanceHandle;
use crate::services::wait;
use crate::statements::ddl::databases::{has_oids, with_oids};
use crate::topology::feed::slots::{SlotClient, sync_with_ring, with_ring};

/// Executes `request`, and returns the encoded response.
pub async fn handle(client: SlotClient<'_>, request: DatabaseRequest) -> SqlResult<Bytes> {
    let instance = client.instance;
    sync_with_ring(instance).await?;
    with_ring(instance, |ring| ring.slots.check_not_restoring())??;
    match request {
        DatabaseRequest::Find { name } => {
            return find(client, &name).await.map(|found| protocol::encode(&found));
        }
        DatabaseRequest::FindTables { database, tables } => {
            let copies = tables::resolve(client, &database, &tables)?;
            return tables::find(client, &copies).await.map(|found| protocol::encode(&found));
        }
        DatabaseRequest::FinishTables { database, tables } => {
            let copies = tables::resolve(client, &database, &tables)?;
            change_catalog(client, RestoreRequest::FinishTables(copies)).await?;
        }
        DatabaseRequest::Survey { changes, until } => {
            let mut emptied: Option<BTreeSet<TableId>> = None;
            for (message, _) in read_messages(instance, changes, until).await? {
                if let Message::Catalog(request) = message {
                    emptied.get_or_insert_default().extend(request.replaced);
                }
            }
            return Ok(protocol::encode(&emptied));
        }
        DatabaseRequest::Create(new) => create(client, *new).await?,
        DatabaseRequest::Load { id, load } => {
            let (expected, changes) = (Some(load.expected), load.rows);
            write(client, id, Batch { expected, position: None, changes }).await?;
        }
        DatabaseRequest::Apply { id, apply } => {
            let (expected, position, changes) =
                (apply.expected, Some(apply.position), apply.changes);
            write(client, id, Batch { expected, position, changes }).await?;
        }
        DatabaseRequest::Finish { database } => {
            with_ring(instance, |ring| ring.catalog.databases.require_id(database).map(drop))??;
            change_catalog(client, RestoreRequest::Finish(database)).await?;
        }
    }
    Ok(protocol::encode(&true))
}

/// Returns the restore into the database `name`, or `None` if there is no such database.
///
/// # Errors
/// `42P04` if the database is not being restored.
async fn find(client: SlotClient<'_>, name: &str) -> SqlResult<Option<RestoredDatabase>> {
    let def = with_ring(client.instance, |ring| ring.catalog.databases.by_name(name).cloned())?;
    let Some(def) = def else { return Ok(None) };
    let Some(restore) = def.restore else {
        let message = format!("database \"{name}\" already exists");
        return Err(SqlError::new(SqlState::DuplicateDatabase, message)
            .with_hint("Drop it, or give the restored database another name with --as."));
    };
    let applier = begin(client, &restore)?;
    let position = applier.position().await;
    applier.roll_back();
    let point = RestorePoint { backup: restore.backup.clone(), until: restore.until };
    Ok(Some(RestoredDatabase {
        id: def.id.0,
        point,
        source: restore.database.clone(),
        position: position?,
    }))
}

/// Begins a transaction of `restore`. Fails with `55000` if that has no progress table, which is
/// not part of a backup or a live copy.
fn begin<'a>(client: SlotClient<'a>, restore: &DatabaseRestore) -> SqlResult<Applier<'a>> {
    if with_ring(client.instance, |ring| ring.catalog.databases.table(restore.progress).is_none())?
    {
        let message = "the restore of the database was begun in another cluster";
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Drop the database, and run the restore again."));
    }
    Ok(Applier::begin(client.instance, client.interrupt, OWNER)
        .with_progress_table(restore.progress))
}

/// Creates the database or the tables `new`. Fails with `40001` if an earlier attempt has done so.
async fn create(client: SlotClient<'_>, new: NewDatabase) -> SqlResult<()> {
    let NewDatabase { point, source, name, changes, emptied, is_trial, tables } = new;
    let mut catalog = None;
    for (message, _) in read_messages(client.instance, changes, point.until).await? {
        if let Message::Catalog(request) = message {
            catalog = Some(request.catalog);
        }
    }
    let invalid = || SqlError::new(SqlState::ProtocolViolation, "the batch has no catalog");
    let (backup, until) = (point.backup, point.until);
    let restore =
        DatabaseRestore { backup, until, database: source, emptied, ..Default::default() };
    let catalog = catalog.ok_or_else(invalid)?;
    let applier = if tables.is_empty() {
        let new = Box::new(NewRestore { catalog, name, restore });
        try_catalog_change(client, RestoreRequest::Begin(new)).await
    } else {
        tables::create(client, catalog, tables::resolve(client, &name, &tables)?, restore).await
    };
    let created = match applier {
        Ok(applier) if !is_trial => applier.commit_in_place().await,
        tried => tried.map(Applier::roll_back),
    };
    match created {
        Err(error)
            if matches!(error.state, SqlState::DuplicateDatabase | SqlState::DuplicateSchema) =>
        {
            Err(SqlError::new(SqlState::SerializationFailure, error.message))
        }
        created => created,
    }
}

async fn change_catalog(client: SlotClient<'_>, request: RestoreRequest) -> SqlResult<()> {
    try_catalog_change(client, request).await?.commit_in_place().await
}

/// Returns the messages in `changes`, each with its format, up to the first transaction after
/// `until`.
async fn read_messages(
    instance: &InstanceHandle,
    changes: Bytes,
    until: Timestamp,
) -> SqlResult<Vec<(Message, FormatVersion)>> {
    let (mut r, mut messages) = (Reader::new(changes, "replication stream"), Vec::new());
    while r.remaining() > 0 {
        wait::yield_if_slice_spent(instance).await;
        // No fingerprint is compared, because only one catalog is used.
        let message = read_message(&mut r, || Ok(0))?;
        let state = instance.borrow();
        state
            .replicas
            .cluster_format()
            .check_feature(r.format(), "importing data of a newer format")?;
        match &message {
            Message::Transaction(stamp) if *stamp > until => break,
            Message::Rows(rows) => state.env.charge_rows(rows.rows.len()),
            Message::Transaction(_) | Message::Catalog(_) => state.env.charge_rows(1),
        }
        messages.push((message, r.format()));
    }
    Ok(messages)
}

/// A batch of the stream or of copied rows.
struct Batch {
    /// The position that the progress row must have.
    expected: Option<Bytes>,
    /// The position to record, or `None` for copied rows, which can be written concurrently.
    position: Option<Bytes>,
    changes: Bytes,
}

/// Writes the rows of `batch` that belong to the restore `id`, in one transaction.
async fn write(client: SlotClient<'_>, id: u32, batch: Batch) -> SqlResult<()> {
    let instance = client.instance;
    let database = with_ring(instance, |ring| ring.catalog.databases.get(DatabaseId(id)).cloned())?;
    let is_database = database.is_some();
    let restore = match database {
        Some(def) => def.restore.ok_or_else(finished_elsewhere)?,
        None => Arc::new(tables::read_state(client, TableId(id)).await?),
    };
    let Batch { expected, position, changes } = batch;
    // Copied rows follow the batch whose position they expect.
    let number = position.as_ref().or(expected.as_ref()).cloned().unwrap_or_default();
    let BatchNumber { object, index } = protocol::decode(number)?;
    let mut needed: Vec<(Rows, FormatVersion)> = Vec::new();
    for (message, format) in read_messages(instance, changes, restore.until).await? {
        match message {
            Message::Catalog(request) => {
                needed.retain(|(rows, _)| !request.replaced.contains(&rows.table))
            }
            Message::Rows(rows) if restore.needs_rows(rows.table, (object, index)) => {
                needed.push((rows, format));
            }
            Message::Rows(_) | Message::Transaction(_) => {}
        }
    }
    if needed.is_empty() && position.is_none() {
        return Ok(());
    }
    let mut applier = begin(client, &restore)?;
    let added = async {
        applier.expect(expected.as_ref()).await?;
        for (rows, format) in needed {
            let (mut rows, table) = relocate(instance, &restore, rows)?;
            // The rows of single tables name the objects of the database that they return to.
            if is_database {
                change_all_oids(instance, &restore, &table, &mut rows).await?;
            }
            applier.add_rows(rows, format).await?;
        }
        SqlResult::Ok(())
    };
    match (added.await, position) {
        (Ok(()), Some(position)) => applier.commit(&position).await,
        (Ok(()), None) => applier.commit_in_place().await,
        (Err(error), _) => {
            applier.roll_back();
            Err(error)
        }
    }
}

/// Returns the backup's `rows` as rows of the restored table, and that table.
fn relocate(
    instance: &InstanceHandle,
    restore: &DatabaseRestore,
    mut rows: Rows,
) -> SqlResult<(Rows, TableRef)> {
    let id = TableId(restore.relations[&rows.table.0]);
    let table = with_ring(instance, |ring| ring.catalog.databases.table(id).cloned())?;
    let table = table.ok_or_else(SqlError::table_changed)?;
    (rows.table, rows.shape, rows.is_fill) = (id, Shape::of(&table), false);
    Ok((rows, table))
}

/// Applies [`change_oids`] to the `rows` of `table`, if they can name any object.
async fn change_all_oids(
    instance: &InstanceHandle,
    restore: &DatabaseRestore,
    table: &TableDef,
    rows: &mut Rows,
) -> SqlResult<()> {
    if table.sequence().is_none() && !table.columns.iter().any(|column| has_oids(column.ty)) {
        return Ok(());
    }
    // The buckets depend on the values, so they are computed again, as for another topology.
    rows.buckets = Default::default();
    let layout = layout_of(table);
    for row in &mut rows.rows {
        instance.borrow().env.charge_rows(1);
        wait::yield_if_slice_spent(instance).await;
        change_oids(restore, table, &layout, row)?;
    }
    Ok(())
}

/// Replaces the relations and roles that `row` names with those of this cluster. As in a dump, a
/// value of the type `oid` is only a number.
fn change_oids(
    restore: &DatabaseRestore,
    table: &TableDef,
    layout: &RowLayout,
    row: &mut Row,
) -> SqlResult<()> {
    let new_oid = |ty: SqlType, oid: u32| match (ty, restore.roles.get(&UserId(oid))) {
        (SqlType::Regclass | SqlType::Regtype, _) => {
            Ok(*restore.relations.get(&oid).unwrap_or(&oid))
        }
        (SqlType::Regrole, Some(Some(role))) => Ok(role.0),
        (SqlType::Regrole, Some(None)) => {
            let message = format!("table \"{}\" names a role that does not exist", table.name);
            Err(SqlError::new(SqlState::UndefinedObject, message).with_hint(
                "Drop the database, create the backup's roles, and run the restore again.",
            ))
        }
        _ => Ok(oid),
    };
    let mut values = RowRef::new(layout, &row.values)?.datums()?;
    for (value, column) in values.iter_mut().zip(&table.columns) {
        *value = with_oids(column.ty, value, &new_oid)?;
    }
    // The hidden key of a sequence's row is the sequence's ID.
    if let Some(key) = values.last_mut().filter(|_| table.sequence().is_some()) {
        *key = Datum::Oid(table.id.0);
    }
    let mut encoded = Vec::new();
    layout.encode(&values, &mut encoded)?;
    (row.key, row.values) = (key_encoding::primary_key(table, &values)?.into(), encoded.into());
    Ok(())
}
