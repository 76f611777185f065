//! The databases of a cluster (PostgreSQL manual, "Managing Databases").
//!
//! Databases share the roles and the replica sets, and nothing else. The IDs of tables and indexes
//! are unique in the cluster, so storage, replication and rebalancing need not know about
//! databases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    DatabaseId, SqlError, SqlResult, SqlState, TableId, Timestamp, UserId, Wire, wire_struct,
};
use basalt_types::collation::DatabaseLocale;
use basalt_types::extension::ExtensionDef;
use basalt_types::schema::TableRef;

use crate::access::Acls;
use crate::ddl::{Comment, Comments, Functions, Namespaces, PG_DATABASE, SchemaOp, Tables, Types};
use crate::event_triggers::EventTriggerDef;
use crate::replication::{Replication, SubscriptionDef};
use crate::roles::ADMIN;

/// The name of [`DatabaseId::DEFAULT`] in a new cluster.
pub const DEFAULT_NAME: &str = "basalt";
/// The database that `CREATE DATABASE` copies unless it names another.
pub const DEFAULT_TEMPLATE: &str = "template1";
/// The maximum number of databases in a cluster.
pub const DATABASES_MAX: usize = 10_000;

const TEMPLATE1: DatabaseId = DatabaseId(1);
const TEMPLATE0: DatabaseId = DatabaseId(4);
const POSTGRES: DatabaseId = DatabaseId(5);

/// The objects that each database has for itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseObjects {
    pub namespaces: Namespaces,
    pub tables: Tables,
    pub types: Types,
    pub functions: Functions,
    pub comments: Comments,
    pub acls: Acls,
    pub replication: Replication,
    /// The installed extensions, in the order of their creation.
    pub extensions: Vec<ExtensionDef>,
    /// The event triggers, in the order of their names, which is the order in which they fire.
    pub event_triggers: Vec<EventTriggerDef>,
}

wire_struct!(DatabaseObjects {
    namespaces,
    tables,
    types,
    functions,
    comments,
    acls,
    replication,
    extensions,
    #[since(2)]
    event_triggers,
});

/// The properties of a database, as in `pg_database`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseDef {
    pub id: DatabaseId,
    pub name: String,
    pub owner: UserId,
    /// Whether every role with `CREATEDB` may copy the database. A template cannot be dropped.
    pub is_template: bool,
    pub allows_connections: bool,
    /// The maximum number of concurrent sessions in the cluster, or -1 for no limit.
    pub connection_limit: i32,
    /// Never changes, because columns and stored expressions have been bound with it.
    pub locale: DatabaseLocale,
    /// The restore that is still loading the database's rows, if any.
    pub restore: Option<Arc<DatabaseRestore>>,
}

/// The [restore](crate::ddl::restore) of one database of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseRestore {
    /// The ID of the backup.
    pub backup: String,
    /// The stamp of the last transaction to restore.
    pub until: Timestamp,
    /// The name of the database in the backup.
    pub database: String,
    /// The last batch that truncates or rewrites each table of the backup, if any, as the number of
    /// its object and its index there.
    pub emptied: BTreeMap<TableId, (u64, u32)>,
    /// The table with the position of the restore.
    pub progress: TableId,
    /// The OID in this cluster of each relation and index of the backup's database.
    pub relations: BTreeMap<u32, u32>,
    /// This cluster's counterpart, if any, of each role of the backup that is not built in.
    pub roles: BTreeMap<UserId, Option<UserId>>,
}

impl DatabaseRestore {
    /// Returns whether the rows of the backup's `table` in `batch` may be part of the final state.
    pub fn needs_rows(&self, table: TableId, batch: (u64, u32)) -> bool {
        self.relations.contains_key(&table.0)
            && self.emptied.get(&table).is_none_or(|emptied| *emptied <= batch)
    }
}

impl DatabaseDef {
    /// Creates a definition with the defaults of `CREATE DATABASE`.
    pub fn new(id: DatabaseId, name: &str, owner: UserId) -> DatabaseDef {
        DatabaseDef {
            id,
            name: name.to_owned(),
            owner,
            is_template: false,
            allows_connections: true,
            connection_limit: -1,
            locale: DatabaseLocale::default(),
            restore: None,
        }
    }

    /// Returns whether sessions can connect to the database.
    pub fn is_open(&self) -> bool {
        self.allows_connections && self.restore.is_none()
    }

    /// Fails with `55000` if the database is being restored, so that its rows are incomplete.
    pub fn check_complete(&self) -> SqlResult<()> {
        let Some(restore) = &self.restore else { return Ok(()) };
        let message = format!("database \"{}\" is being restored", self.name);
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail(format!(
                "Its tables are incomplete until {} has been copied.",
                restore.backup
            ))
            .with_hint("If the restore was interrupted, run it again, or drop the database."))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Database {
    def: Arc<DatabaseDef>,
    objects: Arc<DatabaseObjects>,
}

/// All databases. A clone shares them, and a change copies only the objects of one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Databases {
    by_id: Arc<BTreeMap<DatabaseId, Database>>,
    /// The database of each table and index table, unless that is the default database.
    locations: imbl::OrdMap<TableId, DatabaseId>,
    /// The table [`TableId::IMPORT_PROGRESS`], which is in no database. It exists once the cluster
    /// has [imported](crate::ddl::import) a catalog.
    pub(crate) import_progress: Option<TableRef>,
}

impl Default for Databases {
    /// Returns the databases of a new cluster.
    fn default() -> Databases {
        let plain = |id, name| DatabaseDef::new(id, name, ADMIN);
        let template = |id, name| DatabaseDef { is_template: true, ..plain(id, name) };
        let mut databases = Databases::none();
        for def in [
            template(TEMPLATE1, DEFAULT_TEMPLATE),
            DatabaseDef { allows_connections: false, ..template(TEMPLATE0, "template0") },
            plain(POSTGRES, "postgres"),
            plain(DatabaseId::DEFAULT, DEFAULT_NAME),
        ] {
            databases.create(&def, &NO_OBJECTS);
        }
        databases
    }
}

/// The objects of a new cluster's databases, which also stand in for those of a dropped one.
static NO_OBJECTS: LazyLock<Arc<DatabaseObjects>> = LazyLock::new(Arc::default);

impl Databases {
    fn none() -> Databases {
        Databases { by_id: Arc::default(), locations: Default::default(), import_progress: None }
    }

    pub fn get(&self, id: DatabaseId) -> Option<&DatabaseDef> {
        self.by_id.get(&id).map(|database| &*database.def)
    }

    pub fn by_name(&self, name: &str) -> Option<&DatabaseDef> {
        self.iter().find(|def| def.name == name)
    }

    /// Returns the database `name`, or fails with 3D000 if it does not exist.
    pub fn require(&self, name: &str) -> SqlResult<&DatabaseDef> {
        self.by_name(name).ok_or_else(|| undefined(name))
    }

    /// Returns the database `id`, or fails with 3D000 if it does not exist.
    pub fn require_id(&self, id: DatabaseId) -> SqlResult<&DatabaseDef> {
        self.get(id).ok_or_else(|| {
            let message = format!("database with OID {id} does not exist");
            SqlError::new(SqlState::InvalidCatalogName, message)
        })
    }

    /// Returns the name of a database, or an empty string if it does not exist.
    pub fn name(&self, id: DatabaseId) -> &str {
        self.get(id).map_or("", |def| &def.name)
    }

    /// Returns the locale of a database, or the default if it does not exist.
    pub fn locale(&self, id: DatabaseId) -> DatabaseLocale {
        self.get(id).map(|def| def.locale.clone()).unwrap_or_default()
    }

    /// Returns the locale with which the cluster was created.
    pub(crate) fn initial_locale(&self) -> DatabaseLocale {
        self.locale(TEMPLATE0)
    }

    /// Gives `locale` to all databases of a new cluster.
    pub fn set_initial_locale(&mut self, locale: &DatabaseLocale) {
        assert_eq!(self.relation_count(), 0, "the locale of a database with tables is fixed");
        for def in Vec::from_iter(self.iter().cloned()) {
            self.alter(&DatabaseDef { locale: locale.clone(), ..def });
        }
    }

    /// Iterates over all databases in OID order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &DatabaseDef> + DoubleEndedIterator {
        self.by_id.values().map(|database| &*database.def)
    }

    /// Returns the objects of a database. One that does not exist has those of a new database.
    #[inline]
    pub fn objects(&self, id: DatabaseId) -> &DatabaseObjects {
        self.by_id.get(&id).map_or_else(|| &**NO_OBJECTS, |database| &database.objects)
    }

    /// Returns the objects of a database for modification. Panics if it does not exist.
    pub(crate) fn objects_mut(&mut self, id: DatabaseId) -> &mut DatabaseObjects {
        let database = Arc::make_mut(&mut self.by_id).get_mut(&id);
        Arc::make_mut(&mut database.expect("only an existing database is changed").objects)
    }

    /// Returns the table or index table `id` of any database.
    pub fn table(&self, id: TableId) -> Option<&TableRef> {
        match id {
            TableId::IMPORT_PROGRESS => self.import_progress.as_ref(),
            _ => self.objects(self.home(id)).tables.with_index_tables(id),
        }
    }

    /// Returns the database that has the table or index table `id`.
    pub fn database_of(&self, id: TableId) -> Option<DatabaseId> {
        self.table(id).map(|_| self.home(id))
    }

    /// Returns whether `table` belongs to a database that is being restored.
    pub fn is_restoring(&self, table: TableId) -> bool {
        self.get(self.home(table)).is_some_and(|def| def.restore.is_some())
    }

    fn home(&self, id: TableId) -> DatabaseId {
        self.locations.get(&id).copied().unwrap_or(DatabaseId::DEFAULT)
    }

    /// Iterates over the tables, views and sequences of all databases.
    pub fn relations(&self) -> impl Iterator<Item = &TableRef> {
        self.by_id.values().flat_map(|database| database.objects.tables.iter())
    }

    /// Returns whether the table `id` has [outdated indexes](basalt_expr::changed_results) that a
    /// migration must rebuild. A temporary table does not outlive the upgrade.
    pub fn has_outdated_indexes(&self, id: TableId) -> bool {
        self.table(id).is_some_and(|table| {
            basalt_expr::changed_results::outdated_columns(table).next().is_some()
                && !table.is_partitioned()
                && !crate::ddl::import::is_local_schema(&table.schema)
        })
    }

    /// Returns the number of [relations](Databases::relations).
    pub fn relation_count(&self) -> usize {
        self.by_id.values().map(|database| database.objects.tables.len()).sum()
    }

    /// Iterates over the relations of all databases that replica sets store, including index
    /// tables.
    pub fn stored_tables(&self) -> impl Iterator<Item = &TableRef> {
        let tables = self.by_id.values().flat_map(|database| database.objects.tables.stored());
        tables.chain(&self.import_progress)
    }

    /// Returns the relations and index tables of all databases that were created, changed or
    /// dropped since `old`. The cost depends on their number, and on the number of databases.
    pub fn tables_changed_since(&self, old: &Databases) -> BTreeSet<TableId> {
        let mut changed = BTreeSet::new();
        let dropped = old.by_id.keys().filter(|id| !self.by_id.contains_key(*id));
        for id in self.by_id.keys().chain(dropped) {
            let (before, now) = (old.objects(*id), self.objects(*id));
            if !std::ptr::eq(before, now) {
                now.tables.add_changes_since(&before.tables, &mut changed);
            }
        }
        if self.import_progress != old.import_progress {
            changed.insert(TableId::IMPORT_PROGRESS);
        }
        changed
    }

    /// Iterates over the subscriptions of all databases.
    pub fn subscriptions(&self) -> impl Iterator<Item = &Arc<SubscriptionDef>> {
        self.by_id.values().flat_map(|database| database.objects.replication.subscriptions.values())
    }

    pub(crate) fn create(&mut self, def: &DatabaseDef, objects: &Arc<DatabaseObjects>) {
        let tables = objects.tables.iter().chain(objects.tables.index_tables().values());
        tables.for_each(|table| self.set_home(table.id, def.id));
        let database = Database { def: Arc::new(def.clone()), objects: objects.clone() };
        Arc::make_mut(&mut self.by_id).insert(def.id, database);
    }

    pub(crate) fn alter(&mut self, def: &DatabaseDef) {
        if let Some(database) = Arc::make_mut(&mut self.by_id).get_mut(&def.id) {
            database.def = Arc::new(def.clone());
        }
    }

    pub(crate) fn remove(&mut self, id: DatabaseId) {
        Arc::make_mut(&mut self.by_id).remove(&id);
        let others = self.locations.iter().filter(|(_, database)| **database != id);
        self.locations = others.map(|(table, database)| (*table, *database)).collect();
    }

    /// Records the table that `op` creates or drops in `database`, if any.
    pub(crate) fn track_table(&mut self, database: DatabaseId, op: &SchemaOp) {
        match op {
            SchemaOp::DropTable(id) if self.locations.contains_key(id) => {
                self.locations.remove(id);
            }
            op => op.new_definition().into_iter().for_each(|new| self.set_home(new.id, database)),
        }
    }

    fn set_home(&mut self, table: TableId, database: DatabaseId) {
        if self.home(table) != database {
            self.locations.insert(table, database);
        }
    }
}

/// Returns the 3D000 error for a database that does not exist.
pub fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::InvalidCatalogName, format!("database \"{name}\" does not exist"))
}

/// Returns the comments on the databases of a new cluster, which are those of PostgreSQL.
pub(crate) fn initial_comments() -> Comments {
    let mut comments = Comments::default();
    for (id, text) in [
        (TEMPLATE1, "default template for new databases"),
        (TEMPLATE0, "unmodifiable empty database"),
        (POSTGRES, "default administrative connection database"),
    ] {
        comments.put(&Comment { class: PG_DATABASE, oid: id.0, text: Some(text.to_owned()) });
    }
    comments
}

impl Wire for Databases {
    fn write(&self, w: &mut Writer) {
        w.varint(self.by_id.len() as u64);
        self.by_id.values().for_each(|database| database.write(w));
        self.import_progress.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Databases> {
        let mut databases = Databases::none();
        r.list(Database::read)?.iter().for_each(|one| databases.create(&one.def, &one.objects));
        databases.import_progress = Wire::read(r)?;
        Ok(databases)
    }
}

wire_struct!(Database { def, objects });
wire_struct!(DatabaseDef {
    id,
    name,
    owner,
    is_template,
    allows_connections,
    connection_limit,
    locale,
    #[since(4)]
    restore
});
wire_struct!(DatabaseRestore { backup, until, database, emptied, progress, relations, roles });
