//! The effective privileges of a role, and the checks that schema changes and functions make.

use basalt_base::{SqlResult, UserId};
use basalt_types::function_def::FunctionDef;
use basalt_types::privilege::{AclKind, Privileges, RoleAttribute};
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::user_type::TypeDef;

use super::acl::{Acl, AclItem, AclObject, Securable};
use super::errors::denied;
use crate::catalog::{Catalog, relation_kind_name};
use crate::databases::DatabaseDef;
use crate::ddl::namespaces::{TEMPORARY_PREFIX, is_internal};
use crate::ddl::{Namespace, qualified_name};
use crate::roles::{
    ALTER_ROLES, ALTER_TABLES, CREATE_TABLES, DROP_ROLES, DROP_TABLES, PUBLIC, READ_ALL_DATA,
    WRITE_ALL_DATA,
};

/// An operation that requires a privilege, together with the object that it applies to.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// An operation that needs at least one of these privileges on the whole relation.
    Relation(&'a TableDef, Privileges),
    /// An operation that only a relation's owner may perform, such as `OWNER TO` or `REFRESH`.
    OwnTable(&'a TableDef),
    /// `ALTER TABLE`, `CREATE INDEX`, `DROP INDEX`, `COMMENT`.
    AlterTable(&'a TableDef),
    DropTable(&'a TableDef),
    /// `ALTER DATABASE`, `DROP DATABASE`.
    OwnDatabase(&'a DatabaseDef),
    /// `CREATE SCHEMA`.
    CreateNamespace,
    /// Looking up objects in a schema.
    UseSchema(&'a Namespace),
    /// Creating an object in a schema.
    CreateIn(&'a Namespace),
    /// Creating an object in the session's temporary schema.
    CreateTemporary,
    /// `ALTER SCHEMA`, `DROP SCHEMA`.
    OwnSchema(&'a Namespace),
    /// Defining a column, domain or function with a type.
    UseType(&'a TypeDef),
    /// `ALTER TYPE`, `DROP TYPE`.
    OwnType(&'a TypeDef),
    Execute(&'a FunctionDef),
    /// `DROP FUNCTION`, `CREATE OR REPLACE FUNCTION`.
    OwnFunction(&'a FunctionDef),
    /// Superuser-only operations, such as `ALTER SYSTEM`.
    Administer,
}

/// The privileges of one role in one version of the catalog.
pub struct Rights<'a> {
    catalog: &'a Catalog,
    is_superuser: bool,
    /// The role and the roles whose privileges it inherits, sorted. Empty for a superuser.
    roles: Vec<UserId>,
}

impl Catalog {
    /// Returns the privileges of `user`. A role that does not exist has those of `PUBLIC`.
    pub fn rights(&self, user: UserId) -> Rights<'_> {
        let is_superuser = self.is_superuser(user);
        let mut roles = if is_superuser { Vec::new() } else { self.users.inherited_roles(user) };
        roles.sort_unstable();
        Rights { catalog: self, is_superuser, roles }
    }

    pub fn is_superuser(&self, user: UserId) -> bool {
        self.users.has(user, RoleAttribute::Superuser)
    }

    /// Checks that `user` has the privileges for `access`, and fails with 42501 otherwise.
    pub fn check(&self, user: UserId, access: Access<'_>) -> SqlResult<()> {
        self.rights(user).check(access)
    }
}

impl Rights<'_> {
    pub fn is_superuser(&self) -> bool {
        self.is_superuser
    }

    /// Returns whether the role has the privileges of `role`, and so counts as the owner of that
    /// role's objects.
    pub fn includes(&self, role: UserId) -> bool {
        self.is_superuser || self.roles.binary_search(&role).is_ok()
    }

    /// Returns the privileges on an object. For a column, they exclude those on its table.
    pub fn privileges(&self, securable: &Securable) -> Privileges {
        if self.is_superuser {
            return Privileges::EVERY;
        }
        let acl = self.catalog.acl(securable);
        let held = self.granted(&acl, |item| item.privileges) | self.predefined(securable.kind);
        // A role that could add a trigger or a default to an internal table could run any code as
        // a superuser.
        let for_reading = held & (Privileges::SELECT | Privileges::USAGE);
        if held != for_reading && self.is_internal(securable.object) { for_reading } else { held }
    }

    /// Returns whether `object` is an [internal schema](is_internal) or one of its relations.
    fn is_internal(&self, object: AclObject) -> bool {
        match object {
            AclObject::Schema(id) => {
                self.catalog.namespaces.by_id(id).is_some_and(|schema| is_internal(&schema.name))
            }
            AclObject::Relation(id) => {
                self.catalog.tables.get(id).is_some_and(|table| is_internal(&table.schema))
            }
            _ => false,
        }
    }

    /// Returns the privileges on an object that the role may grant to others.
    pub fn grantable(&self, securable: &Securable) -> Privileges {
        self.grantable_in(&self.catalog.acl(securable), securable.owner)
    }

    pub(super) fn grantable_in(&self, acl: &Acl, owner: UserId) -> Privileges {
        if self.includes(owner) { Privileges::EVERY } else { self.granted(acl, |i| i.grantable) }
    }

    /// Returns the privileges on a column, granted on the column or on its table.
    pub fn on_column(&self, table: &TableDef, position: ColumnIndex) -> Privileges {
        self.privileges(&Securable::relation(table))
            | self.privileges(&Securable::column(table, position))
    }

    /// Returns the privileges on the table or on at least one of its columns.
    pub fn on_any_column(&self, table: &TableDef) -> Privileges {
        let columns = self.catalog.acls.of_columns(table.id);
        let whole = self.privileges(&Securable::relation(table));
        columns.fold(whole, |all, (_, acl)| all | self.granted(acl, |item| item.privileges))
    }

    pub(super) fn granted(&self, acl: &Acl, field: fn(&AclItem) -> Privileges) -> Privileges {
        let applies = |item: &&AclItem| item.grantee == PUBLIC || self.includes(item.grantee);
        acl.items.iter().filter(applies).fold(Privileges::NONE, |all, item| all | field(item))
    }

    /// Returns the privileges on all objects of a kind that come from predefined roles.
    fn predefined(&self, kind: AclKind) -> Privileges {
        use Privileges as P;
        let by_role: &[(UserId, Privileges)] = match kind {
            AclKind::Table | AclKind::Sequence => &[
                (READ_ALL_DATA, P::SELECT),
                (WRITE_ALL_DATA, P::INSERT),
                (WRITE_ALL_DATA, P::UPDATE),
                (WRITE_ALL_DATA, P::DELETE),
                (ALTER_TABLES, P::ALTER),
                (DROP_TABLES, P::DROP),
            ],
            AclKind::Schema => {
                &[(READ_ALL_DATA, P::USAGE), (WRITE_ALL_DATA, P::USAGE), (CREATE_TABLES, P::CREATE)]
            }
            AclKind::Role => &[(ALTER_ROLES, P::ALTER), (DROP_ROLES, P::DROP)],
            _ => &[],
        };
        let held = by_role.iter().filter(|(role, _)| self.includes(*role));
        held.fold(P::NONE, |all, (_, privilege)| all | *privilege)
    }

    /// Fails with 42501 unless the role has the privileges for `access`.
    pub fn check(&self, access: Access<'_>) -> SqlResult<()> {
        if self.allows(access) { Ok(()) } else { Err(denied(denial_message(self.catalog, access))) }
    }

    /// Returns whether the role has the privileges for `access`.
    pub fn allows(&self, access: Access<'_>) -> bool {
        let has = |securable, wanted| self.privileges(&securable).intersects(wanted);
        let owns_or_has = |table: &TableDef, privilege| {
            self.includes(table.owner) || has(Securable::relation(table), privilege)
        };
        let has_on_database =
            |wanted| self.catalog.database().is_ok_and(|def| has(Securable::database(def), wanted));
        match access {
            Access::Relation(table, any) => has(Securable::relation(table), any),
            Access::OwnTable(table) => self.includes(table.owner),
            Access::AlterTable(table) => owns_or_has(table, Privileges::ALTER),
            Access::DropTable(table) => owns_or_has(table, Privileges::DROP),
            Access::OwnDatabase(def) => self.includes(def.owner),
            Access::CreateNamespace => has_on_database(Privileges::CREATE),
            Access::UseSchema(schema) => has(Securable::schema(schema), Privileges::USAGE),
            Access::CreateIn(schema) if schema.name.starts_with(TEMPORARY_PREFIX) => {
                self.allows(Access::CreateTemporary)
            }
            Access::CreateIn(schema) => has(Securable::schema(schema), Privileges::CREATE),
            Access::CreateTemporary => has_on_database(Privileges::TEMPORARY),
            Access::OwnSchema(schema) => self.includes(schema.owner),
            Access::UseType(def) => has(Securable::user_type(def), Privileges::USAGE),
            Access::OwnType(def) => self.includes(def.owner),
            Access::Execute(def) => has(Securable::function(def), Privileges::EXECUTE),
            Access::OwnFunction(def) => self.includes(def.owner),
            Access::Administer => self.is_superuser,
        }
    }

    /// Returns whether the role has the `CONNECT` privilege on a database.
    pub fn may_connect(&self, database: &DatabaseDef) -> bool {
        self.privileges(&Securable::database(database)).contains(Privileges::CONNECT)
    }

    /// Returns whether the role owns an object or has any privilege on it or on its columns, which
    /// makes the object visible in `information_schema`.
    pub fn can_see(&self, securable: &Securable) -> bool {
        let on_columns = |table| {
            let mut columns = self.catalog.acls.of_columns(table);
            columns.any(|(_, acl)| !self.granted(acl, |item| item.privileges).is_empty())
        };
        self.includes(securable.owner)
            || self.privileges(securable).intersects(securable.kind.grantable())
            || matches!(securable.object, AclObject::Relation(table) if on_columns(table))
    }
}

/// Returns the error message for a denied access, in PostgreSQL's wording where PostgreSQL has one.
pub(super) fn denial_message(catalog: &Catalog, access: Access<'_>) -> String {
    let database = catalog.database_name();
    match access {
        Access::Relation(table, _) => {
            format!("permission denied for {} {}", relation_kind_name(table), table.name)
        }
        Access::OwnTable(table) | Access::AlterTable(table) | Access::DropTable(table) => {
            format!("must be owner of {} {}", relation_kind_name(table), table.name)
        }
        Access::OwnDatabase(def) => format!("must be owner of database {}", def.name),
        Access::CreateNamespace => format!("permission denied for database {database}"),
        Access::UseSchema(schema) | Access::CreateIn(schema) => {
            format!("permission denied for schema {}", schema.name)
        }
        Access::CreateTemporary => {
            format!("permission denied to create temporary tables in database \"{database}\"")
        }
        Access::OwnSchema(schema) => format!("must be owner of schema {}", schema.name),
        Access::UseType(def) => {
            format!("permission denied for type {}", qualified_name(&def.schema, def.name()))
        }
        Access::OwnType(def) => {
            format!("must be owner of {} {}", def.noun(), qualified_name(&def.schema, def.name()))
        }
        Access::Execute(def) if def.aggregate.is_some() => {
            format!("permission denied for aggregate {}", def.name)
        }
        Access::Execute(def) => format!("permission denied for {} {}", def.noun(), def.name),
        Access::OwnFunction(def) if def.is_cast() => {
            format!("must be owner of {}", def.description())
        }
        Access::OwnFunction(def) => {
            format!("must be owner of {} {}", def.noun(), qualified_name(&def.schema, &def.name))
        }
        Access::Administer => "permission denied: this operation requires a superuser".into(),
    }
}
