//! The effects of schema changes on access control lists, and the objects that depend on a role.

use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::privilege::AclKind;
use basalt_types::schema::TableDef;

use super::acl::{AclObject, DefaultAcl, Securable};
use super::errors::denied;
use crate::catalog::Catalog;
use crate::ddl::describe_policy;
use crate::ddl::namespaces::RESERVED_PREFIX;
use crate::ddl::{SchemaOp, describe_relation, format_dependents, qualified_name};

impl Catalog {
    /// Updates the ACLs for a schema change that is about to be applied: a new object gets its
    /// default privileges, a new owner takes over the old owner's privileges, and a dropped object
    /// or column loses its ACL.
    pub(crate) fn update_acls(&mut self, op: &SchemaOp) {
        match op {
            SchemaOp::CreateTable(table) => {
                self.apply_default_privileges(&Securable::relation(table), &table.schema);
            }
            SchemaOp::PutNamespace(schema) if schema.name.starts_with(RESERVED_PREFIX) => {}
            SchemaOp::PutNamespace(schema) => self.put_object(&Securable::schema(schema), ""),
            // Collations have no privileges.
            SchemaOp::PutType(def) if def.collation().is_some() => {}
            SchemaOp::PutType(def) => self.put_object(&Securable::user_type(def), &def.schema),
            SchemaOp::PutFunction(def) => self.put_object(&Securable::function(def), &def.schema),
            SchemaOp::DropTable(id) => {
                self.column_acls(*id).into_iter().for_each(|column| self.acls.remove(column));
                self.acls.remove(AclObject::Relation(*id));
            }
            SchemaOp::DropNamespace(id) => {
                self.acls.remove(AclObject::Schema(*id));
                self.acls.remove_defaults(|scope| scope.schema == Some(*id));
            }
            SchemaOp::AlterDatabase(def) => self.put_object(&Securable::database(def), ""),
            SchemaOp::DropDatabase(id) => {
                let object = AclObject::Database(*id);
                self.acls_mut(object).remove(object);
            }
            SchemaOp::DropType(oid) => self.acls.remove(AclObject::Type(*oid)),
            SchemaOp::DropFunction(oid) => self.acls.remove(AclObject::Function(*oid)),
            other => other.new_definition().into_iter().for_each(|table| self.alter_table(table)),
        }
    }

    /// Handles the creation or replacement of an object in the schema named `schema`.
    fn put_object(&mut self, new: &Securable, schema: &str) {
        match self.securable(new.object) {
            Some(old) => self.change_owner(new.object, old.owner, new.owner),
            None => self.apply_default_privileges(new, schema),
        }
    }

    fn alter_table(&mut self, table: &TableDef) {
        let Some(old_owner) = self.tables.get(table.id).map(|old| old.owner) else { return };
        self.change_owner(AclObject::Relation(table.id), old_owner, table.owner);
        for object in self.column_acls(table.id) {
            let mut columns = table.columns.iter().zip(table.column_ids());
            if columns.any(|(def, id)| !def.hidden && object == AclObject::Column(table.id, id)) {
                self.change_owner(object, old_owner, table.owner);
            } else {
                self.acls.remove(object);
            }
        }
    }

    fn column_acls(&self, table: TableId) -> Vec<AclObject> {
        self.acls.of_columns(table).map(|(object, _)| object).collect()
    }

    fn change_owner(&mut self, object: AclObject, old: UserId, new: UserId) {
        if let Some(acl) = self.acls_mut(object).get_mut(object).filter(|_| old != new) {
            acl.change_owner(old, new);
        }
    }

    /// Gives a new object in the schema named `schema` the privileges that its owner has configured
    /// with `ALTER DEFAULT PRIVILEGES`.
    fn apply_default_privileges(&mut self, new: &Securable, schema: &str) {
        let everywhere = DefaultAcl { creator: new.owner, schema: None, kind: new.kind };
        let mut acl = self.acls.effective(&Securable::future(everywhere)).into_owned();
        let schema = self.namespaces.get(schema).map(|schema| schema.id);
        let in_schema = self.acls.stored(AclObject::Default(DefaultAcl { schema, ..everywhere }));
        in_schema.iter().flat_map(|acl| &acl.items).for_each(|item| acl.add(*item));
        acl.items.sort_unstable();
        if acl != new.default_acl() {
            self.acls.put(new, acl);
        }
    }

    /// Returns the object whose ACL is stored under `object`, or `None` if it does not exist.
    pub fn securable(&self, object: AclObject) -> Option<Securable> {
        Some(match object {
            AclObject::Database(id) => Securable::database(self.databases.get(id)?),
            AclObject::Schema(id) => Securable::schema(self.namespaces.by_id(id)?),
            AclObject::Relation(id) => Securable::relation(self.tables.get(id)?),
            AclObject::Column(id, _) => {
                Securable { object, kind: AclKind::Column, owner: self.tables.get(id)?.owner }
            }
            AclObject::Function(oid) => Securable::function(self.functions.by_oid(oid)?),
            AclObject::Type(oid) => Securable::user_type(self.types.by_oid(oid)?),
            AclObject::Role(id) => Securable::role(id),
            AclObject::Default(scope) => Securable::future(scope),
        })
    }

    /// Checks that `user` may run `DROP OWNED BY role`. Fails with 42501 unless it has the role's
    /// privileges, and with 2BP01 for a built-in role.
    pub(crate) fn check_may_drop_owned(&self, user: UserId, role: UserId) -> SqlResult<()> {
        if !self.rights(user).includes(role) {
            return Err(denied("permission denied to drop objects"));
        }
        self.check_not_built_in(role, "drop")
    }

    /// Fails with 2BP01 if `role` is built in. `verb` says what cannot be done to its objects.
    pub(crate) fn check_not_built_in(&self, role: UserId, verb: &str) -> SqlResult<()> {
        let Some(role) = self.users.get(role).filter(|role| role.is_built_in()) else {
            return Ok(());
        };
        let message = format!(
            "cannot {verb} objects owned by role {} because they are required by the database system",
            role.name
        );
        Err(SqlError::new(SqlState::DependentObjectsStillExist, message))
    }

    /// Lists the objects that a role owns or has privileges on, one per line in order of creation.
    /// Those in other databases are only counted. Returns `None` if there are none.
    pub(super) fn describe_dependents(&self, role: UserId) -> Option<String> {
        let mut lines = self.dependents(role, true);
        for def in self.databases.iter().filter(|def| def.id != self.database_id()) {
            match self.in_database(def.id).dependents(role, false).len() {
                0 => {}
                1 => lines.push(format!("1 object in database {}", def.name)),
                count => lines.push(format!("{count} objects in database {}", def.name)),
            }
        }
        (!lines.is_empty()).then(|| format_dependents(lines))
    }

    /// Describes each object of this database that depends on a role, and each shared one if
    /// `includes_shared` is set.
    fn dependents(&self, role: UserId, includes_shared: bool) -> Vec<String> {
        let relations = self.tables.iter().map(|table| Securable::relation(table));
        let all = relations
            .chain(self.databases.iter().map(Securable::database))
            .chain(self.namespaces.iter().map(Securable::schema))
            .chain(self.types.with_collations().map(|def| Securable::user_type(def)))
            .chain(self.functions.iter().map(|def| Securable::function(def)));
        let mut dependents: Vec<(AclObject, &str)> = all
            .filter(|owned| owned.owner == role)
            .map(|owned| (owned.object, "owner of"))
            .collect();
        for (object, acl) in self.stored_acls() {
            let is_own_default = matches!(object, AclObject::Default(s) if s.creator == role);
            if is_own_default {
                dependents.push((object, "owner of"));
            } else if acl.mentions(role) && self.securable(object).is_some_and(|s| s.owner != role)
            {
                dependents.push((object, "privileges for"));
            }
        }
        dependents.retain(|(object, _)| includes_shared || !object.is_shared());
        dependents.sort_by_key(|(object, _)| (creation_order(*object), *object));
        let line = |(object, relationship): &(AclObject, &str)| {
            format!("{relationship} {}", self.describe(*object).unwrap_or_default())
        };
        let mut lines: Vec<String> = dependents.iter().map(line).collect();
        let extensions = self.extensions.iter().filter(|def| def.owner == role);
        lines.extend(extensions.map(|def| format!("owner of extension {}", def.extension.name())));
        let triggers = self.event_triggers.iter().filter(|def| def.owner == role);
        lines.extend(triggers.map(|def| format!("owner of event trigger {}", def.name)));
        let publications = self.replication.publications.values().filter(|def| def.owner == role);
        lines.extend(publications.map(|def| format!("owner of publication {}", def.name)));
        let subscriptions = self.replication.subscriptions.values().filter(|def| def.owner == role);
        lines.extend(subscriptions.map(|def| format!("owner of subscription {}", def.name)));
        for table in self.tables.iter() {
            let policies = table.security.policies.iter().filter(|of| of.roles.contains(&role));
            lines.extend(policies.map(|of| format!("target of {}", describe_policy(table, of))));
        }
        lines
    }

    /// Describes an object as PostgreSQL's dependency messages do, such as `column a of table t`.
    fn describe(&self, object: AclObject) -> Option<String> {
        Some(match object {
            AclObject::Database(id) => format!("database {}", self.databases.name(id)),
            AclObject::Schema(id) => format!("schema {}", self.namespaces.by_id(id)?.name),
            AclObject::Relation(id) => describe_relation(self.tables.get(id)?),
            AclObject::Column(table, id) => {
                let table = self.tables.get(table)?;
                let column = &table.columns[table.column_ids().position(|other| other == id)?];
                format!("column {} of {}", column.name, describe_relation(table))
            }
            AclObject::Function(oid) => {
                let def = self.functions.by_oid(oid)?;
                format!("function {}", qualified_name(&def.schema, &def.signature()))
            }
            AclObject::Type(oid) => {
                let def = self.types.by_oid(oid)?;
                format!("{} {}", def.noun(), qualified_name(&def.schema, def.name()))
            }
            AclObject::Role(id) => format!("role {}", self.users.name(id)),
            AclObject::Default(DefaultAcl { creator, schema, kind }) => {
                let schema = schema.and_then(|id| self.namespaces.by_id(id));
                format!(
                    "default privileges on new {}s belonging to role {}{}",
                    kind.noun(),
                    self.users.name(creator),
                    schema.map_or(String::new(), |schema| format!(" in schema {}", schema.name))
                )
            }
        })
    }
}

/// Returns a key that sorts objects by OID. Default privileges have no OID and come last.
fn creation_order(object: AclObject) -> u32 {
    match object {
        AclObject::Database(id) => id.0,
        AclObject::Schema(id) => id.0,
        AclObject::Relation(id) | AclObject::Column(id, _) => id.0,
        AclObject::Function(oid) | AclObject::Type(oid) => oid,
        AclObject::Role(id) => id.0,
        AclObject::Default(_) => u32::MAX,
    }
}
