//! The catalog as sessions and the binder read it: name lookup and the application of
//! schema changes.
//!
//! A [`Catalog`] is an immutable snapshot shared through an `Arc`. The ring creates a new one for
//! each change, so a session sees a single version for as long as it holds the `Arc`.
//!
//! A catalog dereferences to the [objects](DatabaseObjects) of one database, so `catalog.tables`
//! never includes those of another. Sessions get a [view](Catalog::in_database) of their database.
//! The ring keeps the *whole* catalog, for storage and routing, in which [`Catalog::by_id`] finds
//! the tables of all databases.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    CatalogVersion, DatabaseId, IndexId, SqlError, SqlResult, SqlState, TableId, UserId, Wire,
};
use basalt_types::collation::DatabaseLocale;
use basalt_types::schema::{RelationKind, TableDef, TableRef};

use super::ddl::{
    Comments, PG_COLLATION, PG_DATABASE, PG_EVENT_TRIGGER, PG_NAMESPACE, PG_PROC, PG_PUBLICATION,
    PG_SUBSCRIPTION, PG_TYPE, PUBLIC_SCHEMA, Relation, SchemaOp,
};
pub use crate::access::Access;
use crate::access::Acls;
use crate::databases::{self, DatabaseDef, DatabaseObjects, Databases};
use crate::event_triggers::EventTriggerDef;
use crate::plugins::{PluginDef, Plugins};
use crate::replication::ReplicationChange;
use crate::roles::{ADMIN, User, Users, role_denied};

/// All databases with their objects, and all roles and privileges, at one catalog version.
///
/// The fields are shared by all databases. A kind of object that each database has for itself
/// belongs in [`DatabaseObjects`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    pub version: CatalogVersion,
    /// The catalog version of the last change that concerned replica sets. Each of them brings its
    /// stored tables up to this version.
    pub schema_version: CatalogVersion,
    /// The next unused OID, shared by schemas, tables, indexes, roles and all other objects.
    pub next_oid: u32,
    pub databases: Databases,
    pub users: Users,
    /// The privileges on databases and roles.
    pub shared_acls: Arc<Acls>,
    /// The comments on databases and roles.
    pub shared_comments: Arc<Comments>,
    pub plugins: Plugins,
    /// The database of which this is a view, or `None` for the whole catalog.
    scope: Option<DatabaseId>,
}

impl Default for Catalog {
    fn default() -> Catalog {
        let databases = Databases::default();
        Catalog {
            version: CatalogVersion(0),
            schema_version: CatalogVersion(0),
            next_oid: TableId::FIRST_USER.0,
            users: Users::default(),
            shared_acls: Arc::new(Acls::of_templates(&databases)),
            shared_comments: Arc::new(databases::initial_comments()),
            databases,
            plugins: Plugins::new(),
            scope: None,
        }
    }
}

impl Deref for Catalog {
    type Target = DatabaseObjects;

    #[inline]
    fn deref(&self) -> &DatabaseObjects {
        self.databases.objects(self.database_id())
    }
}

/// Panics if the database does not exist. See [`Catalog::database`].
impl DerefMut for Catalog {
    fn deref_mut(&mut self) -> &mut DatabaseObjects {
        let id = self.database_id();
        self.databases.objects_mut(id)
    }
}

impl Catalog {
    /// Returns the view of `database`, which shares all objects with this catalog. It is empty if
    /// the database does not exist.
    pub fn in_database(&self, database: DatabaseId) -> Catalog {
        let mut view = self.clone();
        view.set_scope(Some(database));
        view
    }

    /// Returns the database of which this is a view, or `None` for the whole catalog.
    pub(crate) fn scope(&self) -> Option<DatabaseId> {
        self.scope
    }

    /// Turns this catalog into the view of a database, or into the whole catalog for `None`.
    pub fn set_scope(&mut self, scope: Option<DatabaseId>) {
        self.scope = scope;
        self.users.database_owner = self.database().map_or(ADMIN, |def| def.owner);
    }

    /// Returns the database whose objects this catalog dereferences to. For the whole catalog, that
    /// is the default database.
    #[inline]
    pub fn database_id(&self) -> DatabaseId {
        self.scope.unwrap_or(DatabaseId::DEFAULT)
    }

    /// Returns the definition of this catalog's database, or fails with 3D000 if it was dropped.
    pub fn database(&self) -> SqlResult<&DatabaseDef> {
        self.databases.require_id(self.database_id())
    }

    /// Returns the name of this catalog's database, which is empty if it was dropped.
    pub fn database_name(&self) -> &str {
        self.databases.name(self.database_id())
    }

    /// Returns the locale of this catalog's database.
    pub fn locale(&self) -> DatabaseLocale {
        self.databases.locale(self.database_id())
    }

    /// Iterates over the plugins of this catalog's database, with their names.
    pub fn own_plugins(&self) -> impl Iterator<Item = (&String, &Arc<PluginDef>)> {
        self.plugins.iter().filter(|(_, def)| def.database == self.database_id())
    }

    /// Returns the table with this name. The schema defaults to `public`.
    pub fn lookup(&self, schema: Option<&str>, name: &str) -> Option<&TableRef> {
        self.tables.by_name(schema.unwrap_or(PUBLIC_SCHEMA), name)
    }

    /// Returns the table with this name. Fails with 42P01 if there is none, and with 42809 if the
    /// name refers to an index.
    pub fn table(&self, schema: Option<&str>, name: &str) -> SqlResult<&TableRef> {
        if let Some(table) = self.lookup(schema, name) {
            return Ok(table);
        }
        if self.index(schema, name).is_some() {
            return Err(SqlError::new(
                SqlState::WrongObjectType,
                format!("\"{name}\" is an index"),
            ));
        }
        let full = schema.map_or(name.to_owned(), |s| format!("{s}.{name}"));
        Err(SqlError::new(SqlState::UndefinedTable, format!("relation \"{full}\" does not exist")))
    }

    /// Looks up a secondary or primary key index by name. Returns its table and its ID.
    pub fn index(&self, schema: Option<&str>, name: &str) -> Option<(&TableRef, IndexId)> {
        match self.tables.relation(schema.unwrap_or(PUBLIC_SCHEMA), name)? {
            Relation::Index(table, index) => Some((self.by_id(table)?, index)),
            Relation::Table(_) => None,
        }
    }

    /// Applies a resolved schema change to the catalog, without its effects on rows.
    pub fn apply(&mut self, op: &SchemaOp) {
        for op in op.ops() {
            self.databases.track_table(self.database_id(), op);
            // The definition of an index table is part of that of its table.
            if op.new_definition().is_some_and(|table| table.indexed_table().is_some()) {
                continue;
            }
            self.update_acls(op);
            match op {
                SchemaOp::CreateTable(_)
                | SchemaOp::AlterTable(_)
                | SchemaOp::Truncate { .. }
                | SchemaOp::Backfill(_) => {
                    op.new_definition().into_iter().for_each(|table| self.put_table(table));
                }
                SchemaOp::DropTable(id) => {
                    if let Some(table) = self.tables.get(*id).cloned() {
                        self.comments.remove_obsolete(&table, None);
                        self.tables.remove(*id);
                        self.replication.forget_table(*id);
                    }
                }
                SchemaOp::PutNamespace(namespace) => self.namespaces.put(namespace.clone()),
                SchemaOp::DropNamespace(id) => {
                    self.namespaces.remove(*id);
                    self.replication.forget_schema(*id);
                    self.comments.remove(PG_NAMESPACE, id.0);
                }
                SchemaOp::PutType(def) => self.types.put(def.clone()),
                SchemaOp::DropType(oid) => {
                    self.types.remove(*oid);
                    self.comments.remove(PG_TYPE, *oid);
                    self.comments.remove(PG_COLLATION, *oid);
                }
                SchemaOp::PutFunction(def) => self.functions.put(def.clone()),
                SchemaOp::DropFunction(oid) => {
                    self.functions.remove(*oid);
                    self.comments.remove(PG_PROC, *oid);
                }
                SchemaOp::PutExtension(def) => self.put_extension(def),
                SchemaOp::DropExtension(oid) => {
                    self.extensions.retain(|def| def.oid != *oid);
                    self.comments.remove(crate::ddl::PG_EXTENSION, *oid);
                }
                SchemaOp::PutComment(comment) => self.comments_mut(comment.class).put(comment),
                SchemaOp::ChangePlugin(change) => change.apply(&mut self.plugins),
                SchemaOp::CreateDatabase(new) => {
                    self.databases.create(&new.def, &new.objects);
                    new.access.iter().for_each(|op| self.apply_access_op(op));
                }
                SchemaOp::AlterDatabase(def) => {
                    self.databases.alter(def);
                    self.set_scope(self.scope);
                }
                SchemaOp::DropDatabase(id) => self.drop_database(*id),
                SchemaOp::ChangeReplication(change) => self.change_replication(change),
                SchemaOp::PutEventTrigger(def) => self.put_event_trigger(def),
                SchemaOp::DropEventTrigger(oid) => {
                    self.event_triggers.retain(|def| def.oid != *oid);
                    self.comments.remove(PG_EVENT_TRIGGER, *oid);
                }
                SchemaOp::Batch(_) => {}
            }
        }
    }

    fn change_replication(&mut self, change: &ReplicationChange) {
        match change {
            ReplicationChange::DropPublication(oid) => self.comments.remove(PG_PUBLICATION, *oid),
            ReplicationChange::DropSubscription(oid) => self.comments.remove(PG_SUBSCRIPTION, *oid),
            _ => {}
        }
        self.replication.apply(change);
    }

    fn put_event_trigger(&mut self, def: &EventTriggerDef) {
        self.event_triggers.retain(|other| other.oid != def.oid);
        let at = self.event_triggers.partition_point(|other| other.name < def.name);
        self.event_triggers.insert(at, def.clone());
    }

    fn put_table(&mut self, table: &TableRef) {
        if let Some(old) = self.tables.get(table.id).cloned() {
            self.comments.remove_obsolete(&old, Some(table));
        }
        self.tables.put(table.clone());
    }

    fn drop_database(&mut self, id: DatabaseId) {
        self.databases.remove(id);
        self.comments_mut(PG_DATABASE).remove(PG_DATABASE, id.0);
        self.users.remove_defaults(|scope| scope.database == Some(id));
        self.plugins.retain(|_, def| def.database != id);
    }

    /// Returns the comments among which are those on the objects of the system catalog `class`.
    pub fn comments_of(&self, class: u32) -> &Comments {
        if Comments::is_shared(class) { &self.shared_comments } else { &self.comments }
    }

    pub(crate) fn comments_mut(&mut self, class: u32) -> &mut Comments {
        match Comments::is_shared(class) {
            true => Arc::make_mut(&mut self.shared_comments),
            false => &mut self.comments,
        }
    }

    /// Returns the table with this ID, which may be an index table, if it exists. A view finds only
    /// the tables of its database, and the whole catalog those of all databases.
    pub fn by_id(&self, id: TableId) -> Option<&TableRef> {
        match self.scope {
            Some(_) => self.tables.with_index_tables(id),
            None => self.databases.table(id),
        }
    }

    /// Returns the role that `member` assumes with `SET ROLE name`. Fails with 22023 if the role
    /// does not exist, and with 42501 if `member` is neither a member of it nor a superuser.
    pub fn assumable_role(&self, member: UserId, name: &str) -> SqlResult<&User> {
        let Some(role) = self.users.by_name(name) else {
            let message = format!("role \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        };
        if self.users.is_member(member, role.id) {
            return Ok(role);
        }
        Err(role_denied(name))
    }
}

/// Returns the noun that error messages use for this kind of relation, such as "table" or "view".
pub fn relation_kind_name(table: &TableDef) -> &'static str {
    match table.kind {
        RelationKind::Table => "table",
        RelationKind::Sequence(_) => "sequence",
        RelationKind::View(_) => "view",
        RelationKind::MaterializedView { .. } => "materialized view",
        RelationKind::IndexTable { .. } => "index",
    }
}

/// Encodes all databases, even for a view. The result decodes as the whole catalog.
impl Wire for Catalog {
    fn write(&self, w: &mut Writer) {
        self.version.write(w);
        self.schema_version.write(w);
        self.next_oid.write(w);
        self.databases.write(w);
        self.users.write(w);
        self.shared_acls.write(w);
        self.shared_comments.write(w);
        self.plugins.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let mut catalog = Catalog {
            version: Wire::read(r)?,
            schema_version: Wire::read(r)?,
            next_oid: Wire::read(r)?,
            databases: Wire::read(r)?,
            users: Wire::read(r)?,
            shared_acls: Wire::read(r)?,
            shared_comments: Wire::read(r)?,
            plugins: Wire::read(r)?,
            scope: None,
        };
        catalog.set_scope(None);
        Ok(catalog)
    }
}
