//! Creates one database from the catalog of a backup, in a cluster that may have any others.
//!
//! The database gets its final definitions at once, as a [copy](super::template) of the original:
//! its relations have new OIDs, and its roles are this cluster's roles of the same names. It
//! refuses connections until its rows are loaded. Until then, its definition has a
//! [`DatabaseRestore`], and a table in [`PROGRESS_SCHEMA`] records the position of the restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{
    DatabaseId, SqlError, SqlResult, SqlState, TableId, UserId, wire_enum, wire_struct,
};
use basalt_types::schema::Engine;

use super::import::{progress_columns, redefined, tier_of};
use super::restore_tables::TableCopies;
use super::template::{Copier, drop_local_schemas};
use super::{
    Comment, CreateTableRequest, DdlRequest, NewDatabase, PG_DATABASE, Resolver, SchemaOp,
};
use crate::access::{AccessOp, Acl, AclObject};
use crate::catalog::Catalog;
use crate::databases::{DatabaseDef, DatabaseRestore};
use crate::replication::{PROGRESS_SCHEMA, SubscriptionScope};
use crate::roles::{ADMIN, DefaultScope};

/// The number of OIDs that must be free above those of the backup, which suffices for any database.
const FREE_OIDS_MIN: u32 = 1 << 24;

/// A change of the catalog by the restore of one database, or of some of its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreRequest {
    Begin(Box<NewRestore>),
    /// Opens the database to clients, unless that has been done.
    Finish(DatabaseId),
    /// Creates empty copies of tables that the database `source` has in the backup's `catalog`.
    BeginTables {
        catalog: Arc<Catalog>,
        source: String,
        copies: TableCopies,
    },
    /// Gives the copies their final names, unless that has been done.
    FinishTables(TableCopies),
}

/// The database that a restore creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRestore {
    /// The [portable](Catalog::portable) catalog of the backup at the restored time.
    pub catalog: Arc<Catalog>,
    /// The name in this cluster.
    pub name: String,
    /// The state of the restore, without the IDs of this cluster.
    pub restore: DatabaseRestore,
}

fn refused(message: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

impl Resolver<'_> {
    /// Resolves `request`. Except for [`RestoreRequest::Begin`], the catalog must be the view of
    /// its database.
    ///
    /// # Errors
    /// `3D000` if the backup lacks the database, `42P04` if this cluster has it, `42704` if this
    /// cluster lacks one of its roles, or `55000` in a live copy.
    pub fn restore_database(&mut self, request: &RestoreRequest) -> SqlResult<Option<SchemaOp>> {
        match request {
            RestoreRequest::Begin(new) => self.begin_restore(new),
            RestoreRequest::BeginTables { catalog, source, copies } => {
                let backup = catalog.in_database(self.find_original(catalog, source)?.id);
                self.begin_table_restore(&backup, copies)
            }
            RestoreRequest::FinishTables(copies) => self.finish_table_restore(copies),
            RestoreRequest::Finish(id) => {
                let def = self.catalog.databases.require_id(*id)?;
                if def.restore.is_none() {
                    return Ok(None);
                }
                let dropped = self.resolve(&drop_local_schemas(self.catalog))?;
                let mut ops = Vec::from_iter(dropped.iter().flat_map(SchemaOp::ops).cloned());
                ops.push(SchemaOp::AlterDatabase(DatabaseDef { restore: None, ..def.clone() }));
                Ok(SchemaOp::batch(ops))
            }
        }
    }

    fn begin_restore(&mut self, new: &NewRestore) -> SqlResult<Option<SchemaOp>> {
        let original = self.find_original(&new.catalog, &new.restore.database)?;
        // Types, functions and schemas keep their OIDs, so later objects must get higher ones.
        self.next_oid = self.next_oid.max(new.catalog.next_oid);
        let id = self.new_database_id(&new.name)?;
        let roles = self.match_roles(&new.catalog);
        let view = new.catalog.in_database(original.id);
        let (mut objects, copier) = self.copy_objects(&view, &roles)?;
        let acl = view.shared_acls.stored(AclObject::Database(original.id)).cloned();
        let (owner, acl): (UserId, Option<Acl>) = copier.copy(&(original.owner, acl))?;
        check_roles(&copier, &view, &original.name)?;
        for table in Vec::from_iter(objects.tables.iter().cloned()) {
            let tier = tier_of(&table).map(|tier| self.local_tier(tier, id)).transpose()?;
            let mut table = redefined(&table, self.version, tier.as_ref());
            super::expiry::pause_restored(&mut table, self.format)?;
            objects.tables.put(Arc::new(table));
        }
        let def = DatabaseDef { id, name: new.name.clone(), owner, ..original.clone() };
        let mut access = vec![AccessOp::PutAcl { object: AclObject::Database(id), acl }];
        access.extend(session_defaults(&view, id, &roles));
        access.extend(super::cron::pause_copied_jobs(&objects, id));
        let objects = Arc::new(objects);
        let mut created = NewDatabase { def, objects, sources: BTreeMap::new(), access };
        let progress = self.add_progress_table(&mut created)?;
        created.sources.extend(created.objects.tables.stored().map(|table| (table.id, table.id)));
        let (relations, mut restore) = (copier.relations().clone(), new.restore.clone());
        restore.emptied.retain(|table, _| relations.contains_key(&table.0));
        created.def.restore =
            Some(Arc::new(DatabaseRestore { progress, relations, roles, ..restore }));
        let mut ops = vec![SchemaOp::CreateDatabase(Box::new(created))];
        if let Some(text) = view.shared_comments.get(PG_DATABASE, original.id.0) {
            let text = Some(text.to_owned());
            ops.push(SchemaOp::PutComment(Comment { class: PG_DATABASE, oid: id.0, text }));
        }
        Ok(SchemaOp::batch(ops))
    }

    /// Returns the database `name` of the `backup`, if this cluster can restore it.
    fn find_original<'n>(&self, backup: &'n Catalog, name: &str) -> SqlResult<&'n DatabaseDef> {
        let mut subscriptions = self.catalog.databases.subscriptions();
        if subscriptions.any(|def| matches!(def.scope, SubscriptionScope::Cluster { .. })) {
            return Err(refused("cannot restore a database into a live copy".to_owned())
                .with_hint("Restore it into the source of the copy."));
        }
        if backup.next_oid > TableId::IMPORT_PROGRESS.0 - FREE_OIDS_MIN {
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, "OIDs are exhausted"));
        }
        match backup.databases.by_name(name) {
            Some(def) if def.restore.is_none() => Ok(def),
            Some(_) => Err(refused(format!("database \"{name}\" was itself being restored"))
                .with_hint("Choose a later time or backup.")),
            None => {
                let message = format!("database \"{name}\" does not exist in the backup");
                Err(SqlError::new(SqlState::InvalidCatalogName, message)
                    .with_hint("If it has been dropped, choose an earlier time with --time."))
            }
        }
    }

    /// Returns this cluster's counterpart, if any, of each role in `source` that is not built in.
    fn match_roles(&self, source: &Catalog) -> BTreeMap<UserId, Option<UserId>> {
        let ids = BTreeMap::from_iter(self.catalog.users.iter().map(|role| (&role.name, role.id)));
        let roles = source.users.iter().filter(|role| !role.is_built_in());
        roles.map(|role| (role.id, ids.get(&role.name).copied())).collect()
    }

    /// Adds the table for the position of the restore to `new`, and returns its ID.
    fn add_progress_table(&mut self, new: &mut NewDatabase) -> SqlResult<TableId> {
        let mut view = self.catalog.clone();
        view.databases.create(&new.def, &new.objects);
        view.set_scope(Some(new.def.id));
        let request = DdlRequest::CreateTable(CreateTableRequest {
            columns: progress_columns(),
            primary_key: vec![0],
            engine: Some(Engine::Memtx),
            ..CreateTableRequest::new(PROGRESS_SCHEMA.to_owned(), "restore".to_owned(), ADMIN)
        });
        let mut resolver = Resolver { catalog: &view, notices: Vec::new(), ..*self };
        let op = resolver.resolve(&request)?.expect("the table is new");
        self.next_oid = resolver.next_oid;
        view.apply(&op);
        new.objects = Arc::new(view.databases.objects(new.def.id).clone());
        Ok(op.ops().iter().find_map(SchemaOp::relation).expect("a table is created"))
    }
}

/// Fails with `42704` if `copier` has met roles of `source` that this cluster lacks.
fn check_roles(copier: &Copier, source: &Catalog, database: &str) -> SqlResult<()> {
    let quote = |role| format!("\"{}\"", source.users.name(role));
    let missing = Vec::from_iter(copier.missing_roles().map(quote));
    let Some(first) = missing.first() else { return Ok(()) };
    Err(SqlError::new(SqlState::UndefinedObject, format!("role {first} does not exist"))
        .with_detail(format!("Database \"{database}\" needs these roles: {}.", missing.join(", ")))
        .with_hint("Create them, and run the restore again."))
}

/// Returns the changes that give the database `id` the session defaults of the one that `source` is
/// the view of. Those of a role that this cluster lacks are omitted.
fn session_defaults(
    source: &Catalog,
    id: DatabaseId,
    roles: &BTreeMap<UserId, Option<UserId>>,
) -> Vec<AccessOp> {
    let mut ops = Vec::new();
    for (scope, values) in &source.users.defaults.by_scope {
        let role = roles.get(&scope.role).copied().unwrap_or(Some(scope.role));
        let Some(role) = role.filter(|_| scope.database == Some(source.database_id())) else {
            continue;
        };
        for (name, value) in values {
            let (name, value) = (Some(name.clone()), Some(value.clone()));
            ops.push(AccessOp::SetDefault {
                scope: DefaultScope { role, database: Some(id) },
                name,
                value,
            });
        }
    }
    ops
}

wire_enum!(RestoreRequest {
    0 = Begin(new),
    1 = Finish(database),
    #[since(5)]
    2 = BeginTables { catalog, source, copies },
    #[since(5)]
    3 = FinishTables(copies),
});
wire_struct!(NewRestore { catalog, name, restore });
