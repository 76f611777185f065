//! The catalog changes of `CREATE`, `ALTER` and `DROP SUBSCRIPTION`, and of a subscription's
//! worker.
//!
//! The statement has already exchanged whatever it needs with the publisher.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::SqlType;
use basalt_types::schema::{ColumnDef, Engine, RelationKind};

use super::publications::comment;
use super::replication_request::{
    Description, SubscriptionChange, SubscriptionOptions, SubscriptionRequest, WorkerReport,
};
use super::{CreateTableRequest, ObjectName, PG_SUBSCRIPTION, Resolver, SchemaOp, check_name};
use crate::access::denied;
use crate::catalog::relation_kind_name;
use crate::replication::{PROGRESS_SCHEMA, ReplicationChange, SubscriptionDef, SubscriptionScope};
use crate::roles::ADMIN;

/// The columns of a progress table, all of type `bigint`. The first is the primary key.
const PROGRESS_COLUMNS: [&str; 5] = ["id", "epoch", "lsn", "copied_table", "copied_rows"];

impl Resolver<'_> {
    pub(super) fn change_subscription(
        &mut self,
        request: &SubscriptionRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let (catalog, name, mut ops) = (self.catalog, &request.name, Vec::new());
        let mut def = match (&request.change, catalog.replication.subscription(name)) {
            (SubscriptionChange::Create { .. }, _) => self.new_subscription(request, &mut ops)?,
            (_, Some(def)) if catalog.rights(self.requester).includes(def.owner) => {
                SubscriptionDef { revision: def.revision + 1, ..SubscriptionDef::clone(def) }
            }
            (_, Some(_)) => return Err(denied(format!("must be owner of subscription {name}"))),
            (change, None) => {
                let message = format!("subscription \"{name}\" does not exist");
                if *change != (SubscriptionChange::Drop { if_exists: true }) {
                    return Err(SqlError::new(SqlState::UndefinedObject, message));
                }
                self.skip(SqlState::SuccessfulCompletion, message);
                return Ok(None);
            }
        };
        match &request.change {
            SubscriptionChange::Describe(Description::OwnerTo(owner)) => {
                return self.give_subscription(&def, *owner).map(Some);
            }
            SubscriptionChange::Describe(Description::Comment(text)) => {
                return Ok(Some(comment(PG_SUBSCRIPTION, def.oid, text.as_deref())));
            }
            SubscriptionChange::Drop { .. } => {
                return Ok(SchemaOp::batch(self.drop_subscription(&def)));
            }
            SubscriptionChange::Report { revision, report } => {
                return record_report(def, *revision, *report).map(Some);
            }
            change => self.alter_subscription(&mut def, change)?,
        }
        set_options(&mut def, &request.options)?;
        if def.scope != SubscriptionScope::Tables && (def.skip_lsn != 0 || def.is_upsert) {
            return Err(SqlError::unsupported(
                "skipping or merging changes in a copy of a cluster",
            ));
        }
        if let Some(tables) = &request.tables {
            let start = (request.options.copies_data == Some(false)).then_some(0);
            let state = |id: TableId| (id, def.tables.get(&id).copied().unwrap_or(start));
            let tables = tables.iter().map(|name| self.target_table(name).map(state));
            def.tables = tables.collect::<SqlResult<BTreeMap<_, _>>>()?;
        }
        ops.push(put_subscription(def));
        Ok(SchemaOp::batch(ops))
    }

    /// Returns a subscription with the default options, and adds the changes that create its
    /// progress table to `ops`.
    fn new_subscription(
        &mut self,
        request: &SubscriptionRequest,
        ops: &mut Vec<SchemaOp>,
    ) -> SqlResult<SubscriptionDef> {
        let SubscriptionRequest { name, options, .. } = request;
        self.require_superuser("create subscriptions")?;
        self.check_new_subscription_name(name)?;
        let oid = self.allocate_oid();
        let is_cluster = |def: &SubscriptionDef| {
            options.copies_cluster || def.scope != SubscriptionScope::Tables
        };
        if let Some(other) = self.catalog.databases.subscriptions().find(|def| is_cluster(def)) {
            let message = "a cluster that is a copy of another can have only one subscription";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail(format!("It has the subscription \"{}\".", other.name)));
        }
        let copies_data = options.copies_data != Some(false);
        let (scope, progress) = match options.copies_cluster {
            true if copies_data && !self.catalog.is_empty() => {
                return Err(super::import::not_empty());
            }
            true => (SubscriptionScope::Cluster { copies_data }, TableId::IMPORT_PROGRESS),
            false => (SubscriptionScope::Tables, self.create_progress_table(oid, ops)?),
        };
        Ok(SubscriptionDef {
            oid,
            database: self.catalog.database_id(),
            name: name.to_owned(),
            owner: self.requester,
            scope,
            slot: Some(name.to_owned()),
            is_enabled: true,
            synchronous_commit: "off".to_owned(),
            progress,
            ..SubscriptionDef::default()
        })
    }

    fn create_progress_table(&mut self, oid: u32, ops: &mut Vec<SchemaOp>) -> SqlResult<TableId> {
        let column = |name: &str| ColumnDef::plain(name, SqlType::Int8, -1);
        let table = CreateTableRequest {
            columns: PROGRESS_COLUMNS.map(column).into(),
            primary_key: vec![0],
            engine: Some(Engine::Memtx),
            ..CreateTableRequest::new(
                PROGRESS_SCHEMA.to_owned(),
                format!("subscription_{oid}"),
                ADMIN,
            )
        };
        ops.extend(self.create_table(&table)?.iter().flat_map(SchemaOp::ops).cloned());
        let progress = ops.iter().find_map(SchemaOp::relation);
        progress.ok_or_else(|| SqlError::internal("no progress table was created"))
    }

    fn check_new_subscription_name(&self, name: &str) -> SqlResult<()> {
        check_name(name)?;
        if self.catalog.replication.subscription(name).is_some() {
            let message = format!("subscription \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(())
    }

    fn alter_subscription(
        &self,
        def: &mut SubscriptionDef,
        change: &SubscriptionChange,
    ) -> SqlResult<()> {
        match change {
            SubscriptionChange::Create { connection, publications } => {
                (def.connection, def.publications) = (connection.clone(), distinct(publications)?);
            }
            SubscriptionChange::SetConnection(connection) => def.connection = connection.clone(),
            SubscriptionChange::SetPublications(names) => def.publications = distinct(names)?,
            SubscriptionChange::AddPublications(names) => add_publications(def, distinct(names)?)?,
            SubscriptionChange::DropPublications(names) => {
                drop_publications(def, &distinct(names)?)?
            }
            SubscriptionChange::Skip(lsn) => {
                self.require_superuser("skip transaction")?;
                def.skip_lsn = *lsn;
            }
            SubscriptionChange::Describe(Description::RenameTo(to)) => {
                self.check_new_subscription_name(to)?;
                def.name.clone_from(to);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the local table that receives the rows of the publisher's table `name`.
    fn target_table(&self, name: &ObjectName) -> SqlResult<TableId> {
        self.catalog.namespaces.require(&name.schema)?;
        let table = self.catalog.table(Some(&name.schema), &name.name)?;
        if table.kind == RelationKind::Table && !table.schema.starts_with("pg_") {
            return Ok(table.id);
        }
        let message = format!(
            "cannot use relation \"{}.{}\" as logical replication target",
            name.schema, name.name
        );
        let detail = format!("This operation is not supported for {}s.", relation_kind_name(table));
        Err(SqlError::new(SqlState::WrongObjectType, message).with_detail(detail))
    }

    /// Returns the change that makes `owner` the owner of the subscription `def`.
    pub(super) fn give_subscription(
        &self,
        def: &SubscriptionDef,
        owner: UserId,
    ) -> SqlResult<SchemaOp> {
        self.check_can_assign_owner(owner)?;
        if !self.catalog.is_superuser(owner) {
            let message =
                format!("permission denied to change owner of subscription \"{}\"", def.name);
            return Err(
                denied(message).with_hint("The owner of a subscription must be a superuser.")
            );
        }
        Ok(put_subscription(SubscriptionDef { owner, revision: def.revision + 1, ..def.clone() }))
    }

    /// Returns the changes that drop `def`, its progress table, and the last such table's schema.
    fn drop_subscription(&self, def: &SubscriptionDef) -> Vec<SchemaOp> {
        let catalog = self.catalog;
        let mut ops =
            vec![SchemaOp::ChangeReplication(ReplicationChange::DropSubscription(def.oid))];
        ops.extend(catalog.tables.get(def.progress).map(|table| SchemaOp::DropTable(table.id)));
        let is_empty =
            catalog.tables.in_schema(PROGRESS_SCHEMA).all(|table| table.id == def.progress)
                && catalog.types.in_schema(PROGRESS_SCHEMA).next().is_none()
                && catalog.functions.iter().all(|function| function.schema != PROGRESS_SCHEMA);
        let schema = catalog.namespaces.get(PROGRESS_SCHEMA).filter(|_| is_empty);
        ops.extend(schema.map(|schema| SchemaOp::DropNamespace(schema.id)));
        ops
    }
}

fn put_subscription(def: SubscriptionDef) -> SchemaOp {
    SchemaOp::ChangeReplication(ReplicationChange::PutSubscription(Arc::new(def)))
}

/// Returns the change for a worker's `report`. `def` has the next revision.
///
/// # Errors
/// `55000` if the subscription has been altered since the worker started at `revision`.
fn record_report(def: SubscriptionDef, revision: u64, report: WorkerReport) -> SqlResult<SchemaOp> {
    let is_subscribed = |table| def.tables.get(&table) == Some(&None);
    Ok(match report {
        WorkerReport::Copied { table, lsn }
            if def.revision == revision + 1 && is_subscribed(table) =>
        {
            let subscription = def.oid;
            SchemaOp::ChangeReplication(ReplicationChange::TableCopied { subscription, table, lsn })
        }
        WorkerReport::Skipped if def.revision == revision + 1 => {
            put_subscription(SubscriptionDef { revision, skip_lsn: 0, ..def })
        }
        WorkerReport::Failed if def.revision == revision + 1 => {
            put_subscription(SubscriptionDef { is_enabled: false, ..def })
        }
        _ => {
            let message = format!("subscription \"{}\" has been altered", def.name);
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
    })
}

fn set_options(def: &mut SubscriptionDef, options: &SubscriptionOptions) -> SqlResult<()> {
    def.is_enabled = options.is_enabled.unwrap_or(def.is_enabled);
    def.is_binary = options.is_binary.unwrap_or(def.is_binary);
    def.disables_on_error = options.disables_on_error.unwrap_or(def.disables_on_error);
    def.is_upsert = options.is_upsert.unwrap_or(def.is_upsert);
    if let Some(level) = &options.synchronous_commit {
        def.synchronous_commit.clone_from(level);
    }
    if let Some(slot) = &options.slot {
        def.slot.clone_from(slot);
    }
    let message = match (def.is_enabled && def.slot.is_none(), &options.slot) {
        (false, _) => return Ok(()),
        (true, Some(_)) => "cannot set slot_name = NONE for enabled subscription",
        (true, None) => "cannot enable subscription that does not have a slot name",
    };
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
}

/// Returns `names`, or fails with `42710` if a name is repeated.
fn distinct(names: &[String]) -> SqlResult<Vec<String>> {
    let mut seen = BTreeSet::new();
    let Some(name) = names.iter().find(|name| !seen.insert(*name)) else {
        return Ok(names.to_vec());
    };
    let message = format!("publication name \"{name}\" used more than once");
    Err(SqlError::new(SqlState::DuplicateObject, message))
}

fn add_publications(def: &mut SubscriptionDef, names: Vec<String>) -> SqlResult<()> {
    if let Some(name) = names.iter().find(|name| def.publications.contains(name)) {
        let message = format!("publication \"{name}\" is already in subscription \"{}\"", def.name);
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    def.publications.extend(names);
    Ok(())
}

fn drop_publications(def: &mut SubscriptionDef, names: &[String]) -> SqlResult<()> {
    if let Some(name) = names.iter().find(|name| !def.publications.contains(name)) {
        let message = format!("publication \"{name}\" is not in subscription \"{}\"", def.name);
        return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
    }
    def.publications.retain(|name| !names.contains(name));
    if def.publications.is_empty() {
        let message = "cannot drop all the publications from a subscription";
        return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
    }
    Ok(())
}
