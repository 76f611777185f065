//! The privilege checks that several schema changes share, changes of ownership, and
//! `REASSIGN OWNED`.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::SqlType;
use basalt_types::extension::ExtensionDef;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableDef;
use basalt_types::user_type::TypeDef;

use super::namespaces::TEMPORARY_PREFIX;
use super::{Namespace, Resolver, SchemaOp};
use crate::access::{Access, denied};
use crate::databases::DatabaseDef;

impl Resolver<'_> {
    /// Checks that the user may create an object in the existing schema `schema`.
    pub(super) fn check_create_in(&self, schema: &str) -> SqlResult<()> {
        let namespace = self.catalog.namespaces.require(schema)?;
        self.catalog.check(self.requester, Access::CreateIn(namespace))
    }

    /// Checks that the user may move an object from the schema `from` to the schema `to`.
    pub(super) fn check_may_move(&self, from: &str, to: &str) -> SqlResult<()> {
        self.check_create_in(to)?;
        // An object in another session's temporary schema would shadow that session's objects.
        if from.starts_with(TEMPORARY_PREFIX) || to.starts_with(TEMPORARY_PREFIX) {
            let message = "cannot move objects into or out of temporary schemas";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        Ok(())
    }

    /// Checks that the user may alter the index `name` of `table`.
    pub(super) fn check_index_owner(&self, table: &TableDef, name: &str) -> SqlResult<()> {
        if self.catalog.rights(self.requester).allows(Access::AlterTable(table)) {
            return Ok(());
        }
        Err(denied(format!("must be owner of index {name}")))
    }

    /// Checks that the user has `USAGE` on the type with this OID, or on its element type.
    pub(super) fn check_type_oid(&self, oid: u32) -> SqlResult<()> {
        if oid < TableId::FIRST_USER.0 {
            return Ok(());
        }
        let def = self.catalog.types.by_oid(oid);
        def.map_or(Ok(()), |def| self.catalog.check(self.requester, Access::UseType(def)))
    }

    pub(super) fn check_type_usage(&self, ty: SqlType) -> SqlResult<()> {
        self.check_type_oid(ty.info().oid)
    }

    /// Checks that the user may assign ownership to `owner`, which requires membership in that role
    /// or superuser status. The check prevents privilege escalation: a view, for example, reads
    /// with its owner's privileges.
    pub(super) fn check_can_assign_owner(&self, owner: UserId) -> SqlResult<()> {
        self.check_owner(owner)?;
        let users = &self.catalog.users;
        if users.is_member(self.requester, owner) {
            return Ok(());
        }
        Err(denied(format!("must be member of role \"{}\"", users.name(owner))))
    }

    /// Checks that the user may make `owner` the owner of an object in `schema`. Unless the user is
    /// a superuser, the new owner must be able to create the object there.
    pub(super) fn check_new_owner(&self, owner: UserId, schema: &str) -> SqlResult<()> {
        self.check_can_assign_owner(owner)?;
        if self.catalog.is_superuser(self.requester) {
            return Ok(());
        }
        self.catalog.check(owner, Access::CreateIn(self.catalog.namespaces.require(schema)?))
    }

    /// Implements `ALTER TABLE … OWNER TO` for the definition `table`.
    pub(super) fn set_table_owner(&self, table: &mut TableDef, owner: UserId) -> SqlResult<()> {
        // The privilege to alter a table is not enough to change its owner.
        self.catalog.check(self.requester, Access::OwnTable(table))?;
        if table.owner == owner {
            return Ok(());
        }
        let linked = table.sequence().and_then(|sequence| sequence.owner);
        if let Some(linked) = linked.and_then(|linked| self.catalog.tables.get(linked.table)) {
            let (name, linked) = (&table.name, &linked.name);
            let message = format!("cannot change owner of sequence \"{name}\"");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message)
                .with_detail(format!("Sequence \"{name}\" is linked to table \"{linked}\".")));
        }
        self.check_new_owner(owner, &table.schema)?;
        table.owner = owner;
        Ok(())
    }

    /// Returns the schema change that gives the role `owner` all objects that the roles `from` have
    /// in this database, and all their databases.
    pub(super) fn reassign_owned(
        &self,
        from: &[UserId],
        owner: UserId,
    ) -> SqlResult<Option<SchemaOp>> {
        let (catalog, version) = (self.catalog, self.version);
        self.check_owner(owner)?;
        let rights = catalog.rights(self.requester);
        if !from.iter().chain([&owner]).all(|role| rights.includes(*role)) {
            return Err(denied("permission denied to reassign objects"));
        }
        for role in from {
            catalog.check_not_built_in(*role, "reassign ownership of")?;
        }
        let mut ops = Vec::new();
        for schema in catalog.namespaces.iter().filter(|schema| from.contains(&schema.owner)) {
            rights.check(Access::CreateNamespace)?;
            ops.push(SchemaOp::PutNamespace(Namespace { owner, ..schema.clone() }));
        }
        for def in catalog.types.with_collations().filter(|def| from.contains(&def.owner)) {
            ops.push(SchemaOp::PutType(Arc::new(TypeDef {
                owner,
                version,
                ..TypeDef::clone(def)
            })));
        }
        for def in catalog.functions.iter().filter(|def| from.contains(&def.owner)) {
            let def = FunctionDef { owner, version, ..FunctionDef::clone(def) };
            ops.push(SchemaOp::PutFunction(Arc::new(def)));
        }
        for def in catalog.extensions.iter().filter(|def| from.contains(&def.owner)) {
            ops.push(SchemaOp::PutExtension(ExtensionDef { owner, ..def.clone() }));
        }
        for table in catalog.tables.iter().filter(|table| from.contains(&table.owner)) {
            let table = TableDef { owner, version, ..TableDef::clone(table) };
            ops.push(SchemaOp::AlterTable(Arc::new(table)));
        }
        for def in catalog.databases.iter().filter(|def| from.contains(&def.owner)) {
            self.check_may_give_database(owner)?;
            ops.push(SchemaOp::AlterDatabase(DatabaseDef { owner, ..def.clone() }));
        }
        for def in catalog.event_triggers.iter().filter(|def| from.contains(&def.owner)) {
            ops.push(self.give_event_trigger(def.clone(), owner)?);
        }
        ops.extend(self.reassign_replication(from, owner)?);
        Ok(SchemaOp::batch(ops))
    }
}
