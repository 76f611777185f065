//! SQL schemas. The code calls them namespaces, as PostgreSQL's catalog does, because it uses
//! "schema" for table definitions.
//!
//! `pg_catalog` and `information_schema` contain only virtual tables. They are not stored, and no
//! objects can be created in them. `public` exists in every new database and is otherwise an
//! ordinary namespace.

use basalt_types::extension::ExtensionDef;
use basalt_types::function_def::FunctionDef;
use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{NamespaceId, SqlError, SqlResult, SqlState, UserId, Wire, wire_struct};
use basalt_types::schema::TableDef;
use basalt_types::user_type::TypeDef;

use super::{NamespaceAlteration, PUBLIC_SCHEMA, Resolver, SchemaOp, check_name};
use crate::catalog::Access;
use crate::roles::{ADMIN, DATABASE_OWNER};

pub const PG_CATALOG: &str = "pg_catalog";
pub const INFORMATION_SCHEMA: &str = "information_schema";

/// The OID of the `public` schema, as in PostgreSQL.
pub const PUBLIC_NAMESPACE: NamespaceId = NamespaceId(2_200);
/// The schema name prefix reserved for the system, as in PostgreSQL.
pub(crate) const RESERVED_PREFIX: &str = "pg_";
/// The name prefix of the schemas that hold temporary tables.
pub const TEMPORARY_PREFIX: &str = "pg_temp_";

/// A SQL schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub id: NamespaceId,
    pub name: String,
    pub owner: UserId,
}

/// All stored schemas, by name. Excludes `pg_catalog` and `information_schema`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespaces(BTreeMap<String, Namespace>);

impl Default for Namespaces {
    fn default() -> Namespaces {
        let public =
            Namespace { id: PUBLIC_NAMESPACE, name: PUBLIC_SCHEMA.into(), owner: DATABASE_OWNER };
        Namespaces(BTreeMap::from([(public.name.clone(), public)]))
    }
}

impl Namespaces {
    pub fn get(&self, name: &str) -> Option<&Namespace> {
        self.0.get(name)
    }

    pub fn by_id(&self, id: NamespaceId) -> Option<&Namespace> {
        self.0.values().find(|namespace| namespace.id == id)
    }

    /// Iterates over all schemas in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Namespace> {
        self.0.values()
    }

    /// Returns the schema `name` for a statement that creates or modifies an object in it.
    ///
    /// # Errors
    /// `42501` for a system schema, and `3F000` if the schema does not exist.
    pub fn require(&self, name: &str) -> SqlResult<&Namespace> {
        if is_built_in(name) {
            let message = format!("permission denied for schema {name}");
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        self.get(name).ok_or_else(|| undefined(name))
    }

    /// Validates the name of a new schema. Fails with 42939 if it is reserved and with 42P06 if it
    /// is taken.
    pub fn check_new_name(&self, name: &str) -> SqlResult<()> {
        check_name(name)?;
        if name.starts_with(RESERVED_PREFIX) {
            let message = format!("unacceptable schema name \"{name}\"");
            return Err(SqlError::new(SqlState::ReservedName, message)
                .with_detail("The prefix \"pg_\" is reserved for system schemas."));
        }
        // Its objects would take the place of those of an extension in views and other stored text.
        if basalt_types::stored_name::qualifier_oid(name).is_some() {
            let message = format!("unacceptable schema name \"{name}\"");
            return Err(SqlError::new(SqlState::ReservedName, message)
                .with_detail("A dollar sign followed by a number is reserved for the system."));
        }
        if is_built_in(name) || self.get(name).is_some() {
            let message = format!("schema \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateSchema, message));
        }
        Ok(())
    }

    /// Adds a schema, or replaces the schema with the same ID.
    pub(crate) fn put(&mut self, namespace: Namespace) {
        self.remove(namespace.id);
        self.0.insert(namespace.name.clone(), namespace);
    }

    pub(crate) fn remove(&mut self, id: NamespaceId) {
        self.0.retain(|_, existing| existing.id != id);
    }
}

/// Returns whether the server keeps tables of its own in the schema `name`, and writes to them as a
/// superuser.
pub fn is_internal(name: &str) -> bool {
    [crate::replication::PROGRESS_SCHEMA, crate::transaction_ids::SCHEMA].contains(&name)
}

impl Resolver<'_> {
    /// Checks that the user may create an object in the schema `name`. Returns the definition of
    /// the schema if it must be created too, as a session's temporary schema is along with its
    /// first object.
    pub(super) fn prepare_schema(&mut self, name: &str) -> SqlResult<Option<Namespace>> {
        let access = match name {
            _ if name.starts_with(TEMPORARY_PREFIX) => Some(Access::CreateTemporary),
            _ if is_internal(name) => Some(Access::Administer),
            _ => None,
        };
        let Some(access) = access.filter(|_| self.catalog.namespaces.get(name).is_none()) else {
            return self.check_create_in(name).map(|()| None);
        };
        self.catalog.check(self.requester, access)?;
        // The schema outlives `SET ROLE`, so it does not belong to the current user.
        Ok(Some(Namespace {
            id: NamespaceId(self.allocate_oid()),
            name: name.into(),
            owner: ADMIN,
        }))
    }

    pub(super) fn create_namespace(
        &mut self,
        name: &str,
        owner: UserId,
        if_not_exists: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        self.catalog.check(self.requester, Access::CreateNamespace)?;
        self.check_can_assign_owner(owner)?;
        match self.catalog.namespaces.check_new_name(name) {
            Err(error) if if_not_exists && error.state == SqlState::DuplicateSchema => {
                self.skip(error.state, error.message);
                return Ok(None);
            }
            checked => checked?,
        }
        let id = NamespaceId(self.allocate_oid());
        Ok(Some(SchemaOp::PutNamespace(Namespace { id, name: name.into(), owner })))
    }

    /// Returns the schema change that implements `ALTER SCHEMA name`, or `None` if the statement
    /// changes nothing. A rename also updates the schema's tables and types, because their
    /// definitions contain the schema name.
    pub(super) fn alter_namespace(
        &self,
        name: &str,
        alteration: &NamespaceAlteration,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        let existing = catalog.namespaces.require(name)?;
        if matches!(alteration, NamespaceAlteration::OwnerTo(owner) if *owner == existing.owner) {
            // As in PostgreSQL, setting the current owner needs no privilege. Restoring a dump
            // relies on this.
            return Ok(None);
        }
        catalog.check(self.requester, Access::OwnSchema(existing))?;
        let mut changed = existing.clone();
        let (mut tables, mut types, mut functions) = (Vec::new(), Vec::new(), Vec::new());
        match alteration {
            NamespaceAlteration::RenameTo(to) => {
                catalog.check(self.requester, Access::CreateNamespace)?;
                catalog.namespaces.check_new_name(to)?;
                changed.name.clone_from(to);
                tables.extend(catalog.tables.in_schema(name).map(|table| {
                    let table = TableDef::clone(table);
                    let moved = TableDef { schema: to.clone(), version: self.version, ..table };
                    SchemaOp::AlterTable(Arc::new(moved))
                }));
                let extensions = catalog.extensions.iter().filter(|def| def.schema == name);
                types.extend(extensions.map(|def| {
                    SchemaOp::PutExtension(ExtensionDef { schema: to.clone(), ..def.clone() })
                }));
                types.extend(catalog.types.in_schema(name).map(|def| {
                    let moved = TypeDef { schema: to.clone(), ..TypeDef::clone(def) };
                    SchemaOp::PutType(moved.into())
                }));
                functions.extend(catalog.functions.iter().filter(|f| f.schema == name).map(
                    |def| {
                        let def = FunctionDef::clone(def);
                        let moved =
                            FunctionDef { schema: to.clone(), version: self.version, ..def };
                        SchemaOp::PutFunction(moved.into())
                    },
                ));
            }
            NamespaceAlteration::OwnerTo(owner) => {
                self.check_can_assign_owner(*owner)?;
                catalog.check(self.requester, Access::CreateNamespace)?;
                changed.owner = *owner;
            }
        }
        let ops = [vec![SchemaOp::PutNamespace(changed)], types, functions, tables].concat();
        Ok(SchemaOp::batch(ops))
    }
}

/// Returns whether `name` is a virtual system schema: `pg_catalog` or `information_schema`.
pub fn is_built_in(name: &str) -> bool {
    [PG_CATALOG, INFORMATION_SCHEMA].contains(&name)
}

/// Returns the 3F000 error for a schema that does not exist.
pub fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::InvalidSchemaName, format!("schema \"{name}\" does not exist"))
}

impl Wire for Namespaces {
    fn write(&self, w: &mut Writer) {
        w.varint(self.0.len() as u64);
        for namespace in self.0.values() {
            namespace.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let all = r.list(Namespace::read)?.into_iter();
        Ok(Namespaces(all.map(|namespace| (namespace.name.clone(), namespace)).collect()))
    }
}

wire_struct!(Namespace { id, name, owner });
