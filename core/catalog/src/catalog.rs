//! The catalog as sessions and the binder read it: name lookup and privilege checks.
//!
//! A [`Catalog`] is an immutable snapshot shared through an `Arc`. The ring creates a new one for
//! each change, so a session sees a single version for as long as it holds the `Arc`.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, IndexId, SqlError, SqlResult, SqlState, TableId, UserId, Wire};
use basalt_types::function_def::FunctionDef;
use basalt_types::object_kind::DefaultAclKind;
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use basalt_types::user_type::TypeDef;

use super::ddl::{
    Comments, Functions, Namespace, Namespaces, PG_NAMESPACE, PG_PROC, PG_TYPE, PUBLIC_SCHEMA,
    Relation, SchemaOp, Tables, Types,
};
use crate::ddl::namespaces::DATABASE;
use crate::roles::{
    DefaultAcl, Object, PUBLIC, Privilege, User, UserKind, Users, Verifier, role_denied,
};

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
        }
    }
}

/// An operation that requires a privilege, together with the object that it applies to.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    Read(&'a TableDef),
    Write(&'a TableDef),
    /// `CREATE SCHEMA`.
    CreateNamespace,
    /// Looking up objects in a schema.
    UseSchema(&'a Namespace),
    /// Creating an object in a schema.
    CreateIn(&'a Namespace),
    /// `ALTER SCHEMA`, `DROP SCHEMA`, `GRANT … ON SCHEMA`.
    OwnSchema(&'a Namespace),
    /// `ALTER TYPE`, `DROP TYPE`.
    OwnType(&'a TypeDef),
    /// `DROP FUNCTION`, `CREATE OR REPLACE FUNCTION`.
    OwnFunction(&'a FunctionDef),
    /// Taking values from a sequence.
    UseSequence(&'a TableDef),
    /// `ALTER TABLE`, `CREATE INDEX`, `DROP INDEX`, `TRUNCATE`.
    AlterTable(&'a TableDef),
    DropTable(&'a TableDef),
    /// `GRANT … ON t`.
    GrantOn(&'a TableDef),
    CreateUser,
    CreateRole,
    AlterUser(&'a User),
    DropUser(&'a User),
    /// Superuser-only operations, such as `ALTER SYSTEM`, `GRANT CREATE TABLE` and expelling an
    /// instance.
    Administer,
}

impl Catalog {
    /// Returns the table with this name if it is operable, that is, usable by statements. The
    /// schema defaults to `public`.
    pub fn lookup(&self, schema: Option<&str>, name: &str) -> Option<&TableRef> {
        self.tables.by_name(schema.unwrap_or(PUBLIC_SCHEMA), name).filter(|t| t.operable)
    }

    /// Returns the operable table with this name. Fails with 42P01 if there is none, and with 42809
    /// if the name refers to an index.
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

    /// Looks up a secondary or primary key index by name. Returns its table, which must be
    /// operable, and its ID.
    pub fn index(&self, schema: Option<&str>, name: &str) -> Option<(&TableRef, IndexId)> {
        match self.tables.relation(schema.unwrap_or(PUBLIC_SCHEMA), name)? {
            Relation::Index(table, index) => Some((self.by_id(table)?, index)),
            Relation::Table(_) => None,
        }
    }

    /// Applies a resolved schema change to the catalog, without its effects on rows.
    pub fn apply(&mut self, op: &SchemaOp) {
        for op in op.ops() {
            match op {
                SchemaOp::CreateTable(_)
                | SchemaOp::AlterTable(_)
                | SchemaOp::Truncate { .. }
                | SchemaOp::Backfill(_) => {
                    op.new_definition().into_iter().for_each(|table| self.put_table(table));
                    if let SchemaOp::CreateTable(table) = op {
                        self.apply_default_acls_to(table);
                    }
                }
                SchemaOp::DropTable(id) => {
                    if let Some(table) = self.tables.get(*id) {
                        self.comments.remove_obsolete(table, None);
                    }
                    self.tables.remove(*id);
                    self.users.remove_grants_on(Object::Table(Some(*id)));
                }
                SchemaOp::PutNamespace(namespace) => {
                    if self.namespaces.by_id(namespace.id).is_none() {
                        let (creator, kind) = (namespace.owner, DefaultAclKind::Schemas);
                        let object = Object::Schema(Some(namespace.id));
                        let acl_key = DefaultAcl { creator, schema: None, kind };
                        self.users.apply_default_acls(acl_key, object, self.version.0);
                    }
                    self.namespaces.put(namespace.clone());
                }
                SchemaOp::DropNamespace(id) => {
                    self.namespaces.remove(*id);
                    self.users.remove_grants_on(Object::Schema(Some(*id)));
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

    fn apply_default_acls_to(&mut self, table: &TableDef) {
        let kind = match table.sequence() {
            Some(_) => DefaultAclKind::Sequences,
            None => DefaultAclKind::Tables,
        };
        let schema = self.namespaces.get(&table.schema).map(|schema| schema.id);
        let acl_key = DefaultAcl { creator: table.owner, schema, kind };
        self.users.apply_default_acls(acl_key, Object::Table(Some(table.id)), self.version.0);
    }

    /// Returns the table with this ID if it exists and is operable.
    pub fn by_id(&self, id: TableId) -> Option<&TableRef> {
        self.tables.get(id).filter(|t| t.operable)
    }

    /// Returns the role `name` if it may log in, and fails with 28000 otherwise. The caller checks
    /// the password against [`User::verifier`].
    pub fn login(&self, name: &str) -> SqlResult<&User> {
        let refuse =
            |message| Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
        match self.users.by_name(name) {
            Some(user) if user.kind == UserKind::User && user.login => Ok(user),
            Some(user) => refuse(format!("role \"{}\" is not permitted to log in", user.name)),
            None => refuse(format!("role \"{name}\" does not exist")),
        }
    }

    /// Returns the role that `member` assumes with `SET ROLE name`. Fails with 22023 if the role
    /// does not exist, and with 42501 if `member` is neither a member of it nor a superuser.
    pub fn assumable_role(&self, member: UserId, name: &str) -> SqlResult<&User> {
        let Some(role) = self.users.by_name(name).filter(|role| role.id != PUBLIC) else {
            let message = format!("role \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        };
        if self.is_superuser(member) || self.users.is_member(member, role.id) {
            return Ok(role);
        }
        Err(role_denied(name))
    }

    /// Returns the password verifier of role `name`, or `None` if the role does not exist or has no
    /// password.
    pub fn verifier(&self, name: &str) -> Option<&Verifier> {
        self.users.by_name(name)?.verifier.as_ref()
    }

    pub fn is_superuser(&self, user: UserId) -> bool {
        self.users.get(user).is_some_and(|u| u.superuser)
    }

    /// Checks that `user` has the privileges for `access`, and fails with 42501 otherwise.
    ///
    /// System tables do not go through this check, because they are read-only and readable by all
    /// roles.
    pub fn check(&self, user: UserId, access: Access<'_>) -> SqlResult<()> {
        if self.is_superuser(user) || self.allows(user, access) {
            return Ok(());
        }
        Err(SqlError::new(SqlState::InsufficientPrivilege, permission_denied_message(access)))
    }

    fn allows(&self, user: UserId, access: Access<'_>) -> bool {
        let holds = |privilege, object| self.users.holds(user, privilege, object);
        let on_table = |privilege, table: &TableDef| {
            self.users.is_member(user, table.owner)
                || holds(privilege, Object::Table(Some(table.id)))
        };
        match access {
            Access::Read(table) => on_table(Privilege::Read, table),
            Access::Write(table) => on_table(Privilege::Write, table),
            Access::UseSequence(sequence) => on_table(Privilege::Usage, sequence),
            Access::AlterTable(table) => on_table(Privilege::Alter, table),
            Access::DropTable(table) => on_table(Privilege::Drop, table),
            Access::GrantOn(table) => self.users.is_member(user, table.owner),
            Access::CreateNamespace => holds(Privilege::Create, Object::Schema(None)),
            Access::UseSchema(schema) => {
                self.users.is_member(user, schema.owner)
                    || holds(Privilege::Usage, Object::Schema(Some(schema.id)))
            }
            Access::CreateIn(schema) => {
                self.users.is_member(user, schema.owner)
                    || holds(Privilege::Create, Object::Schema(Some(schema.id)))
                    || holds(Privilege::Create, Object::Table(None))
            }
            Access::OwnSchema(schema) => self.users.is_member(user, schema.owner),
            Access::OwnType(def) => self.users.is_member(user, def.owner),
            Access::OwnFunction(def) => self.users.is_member(user, def.owner),
            Access::CreateUser => holds(Privilege::Create, Object::User(None)),
            Access::CreateRole => holds(Privilege::Create, Object::Role(None)),
            // Otherwise, a role that may alter other roles could escalate to superuser.
            Access::AlterUser(other) | Access::DropUser(other)
                if self.users.has_superuser_privileges(other.id) =>
            {
                false
            }
            Access::AlterUser(other) => {
                other.owner == user || holds(Privilege::Alter, object_of(other))
            }
            Access::DropUser(other) => {
                other.owner == user || holds(Privilege::Drop, object_of(other))
            }
            Access::Administer => false,
        }
    }
}

fn object_of(user: &User) -> Object {
    match user.kind {
        UserKind::User => Object::User(Some(user.id)),
        UserKind::Role => Object::Role(Some(user.id)),
    }
}

/// Returns the noun that error messages use for this kind of relation, such as "table" or "view".
pub fn relation_kind_name(table: &TableDef) -> &'static str {
    match table.kind {
        RelationKind::Table => "table",
        RelationKind::Sequence(_) => "sequence",
        RelationKind::View(_) => "view",
        RelationKind::MaterializedView { .. } => "materialized view",
    }
}

/// Returns the error message for a denied access, in PostgreSQL's wording where PostgreSQL has one.
fn permission_denied_message(access: Access<'_>) -> String {
    match access {
        Access::Read(table) | Access::Write(table) | Access::UseSequence(table) => {
            format!("permission denied for {} {}", relation_kind_name(table), table.name)
        }
        Access::AlterTable(table) | Access::DropTable(table) | Access::GrantOn(table) => {
            format!("must be owner of {} {}", relation_kind_name(table), table.name)
        }
        Access::CreateNamespace => format!("permission denied for database {DATABASE}"),
        Access::UseSchema(schema) | Access::CreateIn(schema) => {
            format!("permission denied for schema {}", schema.name)
        }
        Access::OwnSchema(schema) => format!("must be owner of schema {}", schema.name),
        Access::OwnType(def) => format!("must be owner of type {}", def.name()),
        Access::OwnFunction(def) => format!("must be owner of function {}", def.name),
        Access::CreateUser | Access::CreateRole => "permission denied to create role".into(),
        Access::AlterUser(other) if other.superuser => {
            "must be superuser to alter superuser roles or change superuser attribute".into()
        }
        Access::AlterUser(_) => "permission denied".into(),
        Access::DropUser(other) if other.superuser => "must be superuser to drop superusers".into(),
        Access::DropUser(_) => "permission denied to drop role".into(),
        Access::Administer => "permission denied: this operation requires a superuser".into(),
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
        })
    }
}
