//! The catalog as sessions and the binder read it: tables by name, and who may do what.
//!
//! A [`Catalog`] is shared by `Arc`; the ring makes a new one with each change, so a session that
//! holds one sees one version from begin to end.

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

/// Schemas, tables, users and rights at one catalog version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    pub version: CatalogVersion,
    /// The schema version every shard moves to; it trails while a change is in progress.
    pub schema_version: CatalogVersion,
    /// The next free oid of a schema, table, index or user.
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

/// What a user wants to do, and to what.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    Read(&'a TableDef),
    Write(&'a TableDef),
    /// `CREATE SCHEMA`.
    CreateNamespace,
    /// To find what is in a schema.
    Use(&'a Namespace),
    /// To create something in a schema.
    CreateIn(&'a Namespace),
    /// `ALTER SCHEMA`, `DROP SCHEMA`, `GRANT … ON SCHEMA`.
    Own(&'a Namespace),
    /// `ALTER TYPE`, `DROP TYPE`.
    OwnType(&'a TypeDef),
    /// `DROP FUNCTION`, `CREATE OR REPLACE FUNCTION`.
    OwnFunction(&'a FunctionDef),
    /// To take values from a sequence.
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
    /// `ALTER SYSTEM`, `GRANT CREATE TABLE`, expel and the like.
    Administer,
}

impl Catalog {
    /// The operable table of this name; no schema means `public`.
    pub fn lookup(&self, schema: Option<&str>, name: &str) -> Option<&TableRef> {
        self.tables.by_name(schema.unwrap_or(PUBLIC_SCHEMA), name).filter(|t| t.operable)
    }

    /// The operable table of this name, or 42P01 as PostgreSQL words it.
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

    /// The index of this name, a primary key's too, and its operable table.
    pub fn index(&self, schema: Option<&str>, name: &str) -> Option<(&TableRef, IndexId)> {
        match self.tables.relation(schema.unwrap_or(PUBLIC_SCHEMA), name)? {
            Relation::Index(table, index) => Some((self.by_id(table)?, index)),
            Relation::Table(_) => None,
        }
    }

    /// Takes over a change that is in force. Rows are the shards' business.
    pub fn apply(&mut self, op: &SchemaOp) {
        for op in op.each() {
            match op {
                SchemaOp::TakeCopy { .. }
                | SchemaOp::CreateTable(_)
                | SchemaOp::AlterTable(_)
                | SchemaOp::CreateIndex { .. }
                | SchemaOp::ChangeRows(_) => {
                    op.puts_table().into_iter().for_each(|table| self.put_table(table));
                    if let SchemaOp::CreateTable(table) = op {
                        self.apply_default_acls_to(table);
                    }
                }
                SchemaOp::DropTable(id) => {
                    if let Some(table) = self.tables.get(*id) {
                        self.comments.forget_parts(table, None);
                    }
                    self.tables.remove(*id);
                    self.users.forget(Object::Table(Some(*id)));
                }
                SchemaOp::PutNamespace(namespace) => {
                    if self.namespaces.by_id(namespace.id).is_none() {
                        let (maker, kind) = (namespace.owner, DefaultAclKind::Schemas);
                        let object = Object::Schema(Some(namespace.id));
                        let like = DefaultAcl { maker, schema: None, kind };
                        self.users.apply_default_acls(like, object, self.version.0);
                    }
                    self.namespaces.put(namespace.clone());
                }
                SchemaOp::DropNamespace(id) => {
                    self.namespaces.remove(*id);
                    self.users.forget(Object::Schema(Some(*id)));
                    self.comments.forget(PG_NAMESPACE, id.0);
                }
                SchemaOp::PutType(def) => self.types.put(def.clone()),
                SchemaOp::DropType(oid) => {
                    self.types.remove(*oid);
                    self.comments.forget(PG_TYPE, *oid);
                }
                SchemaOp::PutFunction(def) => self.functions.put(def.clone()),
                SchemaOp::DropFunction(oid) => {
                    self.functions.remove(*oid);
                    self.comments.forget(PG_PROC, *oid);
                }
                SchemaOp::PutComment(comment) => self.comments.put(comment),
                SchemaOp::Close(_)
                | SchemaOp::Truncate(_)
                | SchemaOp::Everything(_)
                | SchemaOp::Several(_)
                | SchemaOp::Prepare(_)
                | SchemaOp::CheckRows(_)
                | SchemaOp::Stages(_) => {}
            }
        }
    }

    fn put_table(&mut self, table: &TableRef) {
        if let Some(old) = self.tables.get(table.id) {
            self.comments.forget_parts(old, Some(table));
        }
        self.tables.put(table.clone());
    }

    fn apply_default_acls_to(&mut self, table: &TableDef) {
        let kind = match table.sequence() {
            Some(_) => DefaultAclKind::Sequences,
            None => DefaultAclKind::Tables,
        };
        let schema = self.namespaces.get(&table.schema).map(|schema| schema.id);
        let like = DefaultAcl { maker: table.owner, schema, kind };
        self.users.apply_default_acls(like, Object::Table(Some(table.id)), self.version.0);
    }

    /// The operable table with this id.
    pub fn by_id(&self, id: TableId) -> Option<&TableRef> {
        self.tables.get(id).filter(|t| t.operable)
    }

    /// The user called `name` if it may log in; the caller checks the password against
    /// [`User::verifier`]. 28000 otherwise.
    pub fn login(&self, name: &str) -> SqlResult<&User> {
        let refuse =
            |message| Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
        match self.users.by_name(name) {
            Some(user) if user.kind == UserKind::User && user.login => Ok(user),
            Some(user) => refuse(format!("role \"{}\" is not permitted to log in", user.name)),
            None => refuse(format!("role \"{name}\" does not exist")),
        }
    }

    /// The role that `member` takes by `SET ROLE name`. 22023 where there is none, 42501 where it may not.
    pub fn role_for(&self, member: UserId, name: &str) -> SqlResult<&User> {
        let Some(role) = self.users.by_name(name).filter(|role| role.id != PUBLIC) else {
            let message = format!("role \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        };
        if self.is_superuser(member) || self.users.is_member(member, role.id) {
            return Ok(role);
        }
        Err(role_denied(name))
    }

    /// What the password of `name` is checked against; `None` if it has none or does not exist.
    pub fn verifier(&self, name: &str) -> Option<&Verifier> {
        self.users.by_name(name)?.verifier.as_ref()
    }

    pub fn is_superuser(&self, user: UserId) -> bool {
        self.users.get(user).is_some_and(|u| u.superuser)
    }

    /// Allows `access` to `user`, or refuses with 42501.
    ///
    /// System tables are readable by anyone and written by no one; they are not asked about here.
    pub fn check(&self, user: UserId, access: Access<'_>) -> SqlResult<()> {
        if self.is_superuser(user) || self.allows(user, access) {
            return Ok(());
        }
        Err(SqlError::new(SqlState::InsufficientPrivilege, refusal(access)))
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
            Access::Use(schema) => {
                self.users.is_member(user, schema.owner)
                    || holds(Privilege::Usage, Object::Schema(Some(schema.id)))
            }
            Access::CreateIn(schema) => {
                self.users.is_member(user, schema.owner)
                    || holds(Privilege::Create, Object::Schema(Some(schema.id)))
                    || holds(Privilege::Create, Object::Table(None))
            }
            Access::Own(schema) => self.users.is_member(user, schema.owner),
            Access::OwnType(def) => self.users.is_member(user, def.owner),
            Access::OwnFunction(def) => self.users.is_member(user, def.owner),
            Access::CreateUser => holds(Privilege::Create, Object::User(None)),
            Access::CreateRole => holds(Privilege::Create, Object::Role(None)),
            // Otherwise the right to alter users would be the right to become the superuser.
            Access::AlterUser(other) | Access::DropUser(other)
                if self.users.has_rights_of_superuser(other.id) =>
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

/// What messages call a relation of this kind.
pub fn kind_word(table: &TableDef) -> &'static str {
    match table.kind {
        RelationKind::Table => "table",
        RelationKind::Sequence(_) => "sequence",
        RelationKind::View(_) => "view",
        RelationKind::MaterializedView { .. } => "materialized view",
    }
}

/// PostgreSQL's words for "no".
fn refusal(access: Access<'_>) -> String {
    match access {
        Access::Read(table) | Access::Write(table) | Access::UseSequence(table) => {
            format!("permission denied for {} {}", kind_word(table), table.name)
        }
        Access::AlterTable(table) | Access::DropTable(table) | Access::GrantOn(table) => {
            format!("must be owner of {} {}", kind_word(table), table.name)
        }
        Access::CreateNamespace => format!("permission denied for database {DATABASE}"),
        Access::Use(schema) | Access::CreateIn(schema) => {
            format!("permission denied for schema {}", schema.name)
        }
        Access::Own(schema) => format!("must be owner of schema {}", schema.name),
        Access::OwnType(def) => format!("must be owner of type {}", def.name()),
        Access::OwnFunction(def) => format!("must be owner of function {}", def.name),
        Access::CreateUser | Access::CreateRole => "permission denied to create role".into(),
        Access::AlterUser(other) if other.superuser => {
            "must be superuser to alter superuser roles or change superuser attribute".into()
        }
        Access::AlterUser(_) => "permission denied".into(),
        Access::DropUser(other) if other.superuser => "must be superuser to drop superusers".into(),
        Access::DropUser(_) => "permission denied to drop role".into(),
        Access::Administer => "permission denied: only a superuser may do that".into(),
    }
}

/// Without the types, functions and comments: the ring's snapshot has them at its end, if there are any.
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
