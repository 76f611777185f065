//! The catalog as sessions and the binder read it: name lookup and the application of
//! schema changes.
//!
//! A [`Catalog`] is an immutable snapshot shared through an `Arc`. The ring creates a new one for
//! each change, so a session sees a single version for as long as it holds the `Arc`.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, IndexId, SqlError, SqlResult, SqlState, TableId, UserId, Wire};
use basalt_types::schema::{RelationKind, TableDef, TableRef};

use super::ddl::{
    Comments, Functions, Namespaces, PG_NAMESPACE, PG_PROC, PG_TYPE, PUBLIC_SCHEMA, Relation,
    SchemaOp, Tables, Types,
};
pub use crate::access::Access;
use crate::access::Acls;
use crate::plugins::Plugins;
use crate::roles::{User, Users, role_denied};

/// All schemas, tables, types, functions, roles and privileges at one catalog version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    pub version: CatalogVersion,
    /// The catalog version of the last change that concerned replica sets. Each of them brings its
    /// stored tables up to this version.
    pub schema_version: CatalogVersion,
    /// The next unused OID, shared by schemas, tables, indexes, roles and all other objects.
    pub next_oid: u32,
    pub namespaces: Namespaces,
    pub tables: Tables,
    pub types: Types,
    pub functions: Functions,
    pub comments: Comments,
    pub users: Users,
    pub acls: Acls,
    pub plugins: Plugins,
}

impl Default for Catalog {
    fn default() -> Catalog {
        Catalog {
            version: CatalogVersion(0),
            schema_version: CatalogVersion(0),
            next_oid: TableId::FIRST_USER.0,
            namespaces: Namespaces::default(),
            tables: Tables::default(),
            types: Types::default(),
            functions: Functions::default(),
            comments: Comments::default(),
            users: Users::default(),
            acls: Acls::default(),
            plugins: Plugins::new(),
        }
    }
}

impl Catalog {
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
                    if let Some(table) = self.tables.get(*id) {
                        self.comments.remove_obsolete(table, None);
                    }
                    self.tables.remove(*id);
                }
                SchemaOp::PutNamespace(namespace) => self.namespaces.put(namespace.clone()),
                SchemaOp::DropNamespace(id) => {
                    self.namespaces.remove(*id);
                    self.comments.remove(PG_NAMESPACE, id.0);
                }
                SchemaOp::PutType(def) => self.types.put(def.clone()),
                SchemaOp::DropType(oid) => {
                    self.types.remove(*oid);
                    self.comments.remove(PG_TYPE, *oid);
                }
                SchemaOp::PutFunction(def) => self.functions.put(def.clone()),
                SchemaOp::DropFunction(oid) => {
                    self.functions.remove(*oid);
                    self.comments.remove(PG_PROC, *oid);
                }
                SchemaOp::PutComment(comment) => self.comments.put(comment),
                SchemaOp::ChangePlugin(change) => change.apply(&mut self.plugins),
                SchemaOp::Batch(_) => {}
            }
        }
    }

    fn put_table(&mut self, table: &TableRef) {
        if let Some(old) = self.tables.get(table.id) {
            self.comments.remove_obsolete(old, Some(table));
        }
        self.tables.put(table.clone());
    }

    /// Returns the table with this ID, which may be an index table, if it exists.
    pub fn by_id(&self, id: TableId) -> Option<&TableRef> {
        self.tables.get(id).or_else(|| self.tables.index_tables().get(&id))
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

/// Encodes the catalog without its types, functions and comments. The ring's snapshot stores those
/// separately, at its end, if any exist.
impl Wire for Catalog {
    fn write(&self, w: &mut Writer) {
        self.version.write(w);
        self.schema_version.write(w);
        self.next_oid.write(w);
        self.namespaces.write(w);
        self.tables.write(w);
        self.users.write(w);
        self.acls.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Catalog {
            version: Wire::read(r)?,
            schema_version: Wire::read(r)?,
            next_oid: Wire::read(r)?,
            namespaces: Wire::read(r)?,
            tables: Wire::read(r)?,
            types: Types::default(),
            functions: Functions::default(),
            comments: Comments::default(),
            users: Wire::read(r)?,
            acls: Wire::read(r)?,
            plugins: Plugins::new(),
        })
    }
}
