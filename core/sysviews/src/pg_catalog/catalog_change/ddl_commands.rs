//! The rows of `pg_event_trigger_ddl_commands()`.
//!
//! A command has a row for the object that it creates or alters. PostgreSQL runs some parts of
//! `CREATE TABLE`, `ALTER TABLE` and `DROP OWNED` as commands of their own, and triggers rely on
//! their rows, for example to grant privileges on the sequence of a `serial` column. Those rows are
//! derived here.

use basalt_base::{IndexId, SqlResult, TableId, UserId};
use basalt_catalog::access::AclObject;
use basalt_catalog::ddl::replication_request::{
    Description, PublicationChange, ReplicationRequest, SubscriptionChange,
};
use basalt_catalog::ddl::{
    AlterTableRequest, AttributeChange, CollationRequest, CommentRequest, CommentTarget,
    CreateTableRequest, DdlRequest, DomainAlteration, ExtensionRequest, ObjectName, PG_CLASS,
    PG_EXTENSION, PG_NAMESPACE, PG_SUBSCRIPTION, PolicyChange, Relation, SchemaOp, TableAlteration,
    TriggerChange, TypeAlteration,
};
use basalt_catalog::index_deparse::deparse_key;
use basalt_expr::deparse::DeparseStyle;
use basalt_parser::{AccessStmt, GrantObjects, LikeOptions, RoutineKind};
use basalt_types::Datum;
use basalt_types::privilege::AclKind;
use basalt_types::schema::{ColumnDef, TableDef, TableRef};
use basalt_types::user_type::TypeKind;

use super::{CatalogChange, event_identity};
use crate::pg_catalog::acl::default_acl_objects;
use crate::pg_catalog::dependencies::{
    Address, PG_COLLATION, PG_CONSTRAINT, PG_POLICY, PG_PROC, PG_PUBLICATION,
    PG_PUBLICATION_NAMESPACE, PG_PUBLICATION_REL, PG_TRIGGER,
};
use crate::pg_catalog::functions::object_identity::constraints_of;
use crate::pg_catalog::{IndexInfo, visible_indexes};
use crate::virtual_table::{text, text_or_null};

/// The tag of a command, and its object.
type Command = (&'static str, Address);

fn relation(id: TableId) -> Address {
    Address::new(PG_CLASS, id.0)
}

fn grant_row(tag: &str, kind: Option<&str>) -> Vec<Datum> {
    let (null, described) = (|| Datum::Null, [text(tag), text_or_null(kind)]);
    let rest = [null(), null(), Datum::Bool(false), null()];
    [&[null(), null(), null()][..], &described, &rest].concat()
}

/// Returns the properties that `index` of `table` shares with a copy in another table.
fn index_shape(table: &TableDef, index: &IndexInfo<'_>) -> ([bool; 3], Vec<String>) {
    let columns = index.columns.iter().map(|key| key.column).chain(index.predicate);
    let keys = columns.map(|column| deparse_key(table, column, DeparseStyle::Plan));
    let flags = [index.primary, index.unique, index.is_constraint];
    (flags, keys.chain([index.method_name.to_owned()]).collect())
}

/// Returns whether PostgreSQL needs an `ALTER TABLE` to copy the options `including` of `source`.
fn copies_expressions(source: &TableDef, including: LikeOptions) -> bool {
    let is_copied = |column: &ColumnDef| {
        including.defaults && column.default.is_some() && column.identity.is_none()
            || including.generated && column.generated.is_some()
    };
    source.columns.iter().filter(|column| !column.hidden).any(is_copied)
        || including.constraints && !source.constraints.checks.is_empty()
}

impl CatalogChange {
    /// Returns the rows for the command with this `tag`, whose `request` has made the change.
    /// `likes` has the source and the options of each of its `LIKE` clauses.
    pub fn schema_commands(
        &self,
        tag: &'static str,
        request: &DdlRequest,
        likes: &[(TableId, LikeOptions)],
    ) -> SqlResult<Vec<Vec<Datum>>> {
        let own = |objects: Vec<Address>| objects.into_iter().map(|of| (tag, of)).collect();
        let commands: Option<Vec<Command>> = match request {
            DdlRequest::CreateTable(request) => self.create_table(tag, request, likes),
            DdlRequest::DropOwned { roles, .. } => return Ok(self.revocations(roles)),
            DdlRequest::AlterTable(request) => self.alter_table(tag, request),
            DdlRequest::CreateView(view) => self.after_table(&view.schema, &view.name).map(|def| {
                // PostgreSQL also reports the `ALTER TABLE` with which it replaces a view.
                let is_replaced = self.before.catalog.tables.get(def.id).is_some();
                own(vec![relation(def.id); 1 + usize::from(is_replaced)])
            }),
            DdlRequest::Replication(request) if tag != "COMMENT" => {
                self.replication_objects(request).map(own)
            }
            _ if tag == "COMMENT" => self.commented(request).map(|of| own(vec![of])),
            _ => self.created(request).or_else(|| self.altered(request)).map(|of| own(vec![of])),
        };
        commands.into_iter().flatten().map(|command| self.command_row(command)).collect()
    }

    /// Returns the row for the command with this `tag`, which has refreshed `view`.
    pub fn refresh_command(&self, tag: &'static str, view: TableId) -> SqlResult<Vec<Datum>> {
        self.command_row((tag, relation(view)))
    }

    /// Returns the row for a statement that grants or revokes privileges. It names no object.
    pub fn grant_command(&self, stmt: &AccessStmt) -> Vec<Datum> {
        let kind = match stmt {
            AccessStmt::Privileges { on, .. } => Some(self.granted_kind(on).to_owned()),
            AccessStmt::DefaultPrivileges { kind, .. } => {
                Some(default_acl_objects(*kind).0.to_uppercase())
            }
            _ => None,
        };
        grant_row(stmt.tag(), kind.as_deref())
    }

    /// Returns the rows of `DROP OWNED BY roles`: a `REVOKE` for each object or column on which one
    /// of them has privileges without owning it.
    fn revocations(&self, roles: &[UserId]) -> Vec<Vec<Datum>> {
        let (catalog, mut rows) = (&self.before.catalog, Vec::new());
        for role in roles {
            for (object, acl) in catalog.acls.iter() {
                let kind = match object {
                    AclObject::Relation(_) | AclObject::Column(..) => "TABLE",
                    AclObject::Function(_) => "ROUTINE",
                    AclObject::Type(_) => "TYPE",
                    AclObject::Schema(_) => "SCHEMA",
                    AclObject::Database(_) | AclObject::Role(_) | AclObject::Default(_) => continue,
                };
                if acl.items.iter().any(|item| [item.grantee, item.grantor].contains(role))
                    && catalog.securable(object).is_some_and(|object| object.owner != *role)
                {
                    rows.push(grant_row("REVOKE", Some(kind)));
                }
            }
        }
        rows
    }

    fn granted_kind(&self, on: &GrantObjects) -> &'static str {
        let catalog = &self.after.catalog;
        let is_procedure =
            |oid: &u32| catalog.functions.by_oid(*oid).is_some_and(|def| def.is_procedure);
        let is_domain =
            |oid: &u32| catalog.types.by_oid(*oid).is_some_and(|def| def.domain().is_some());
        let kind = match on {
            GrantObjects::RoutinesInSchemas(RoutineKind::Procedure, _) => return "PROCEDURE",
            GrantObjects::RoutinesInSchemas(RoutineKind::Routine, _) => return "ROUTINE",
            GrantObjects::RoutinesInSchemas(..) | GrantObjects::Functions(_) => AclKind::Function,
            GrantObjects::Resolved(AclKind::Function, oids) if oids.iter().any(is_procedure) => {
                return if oids.iter().all(is_procedure) { "PROCEDURE" } else { "ROUTINE" };
            }
            GrantObjects::Resolved(AclKind::Type, oids) if oids.iter().all(is_domain) => {
                return "DOMAIN";
            }
            GrantObjects::Qualified(kind, _)
            | GrantObjects::Named(kind, _)
            | GrantObjects::InSchemas(kind, _)
            | GrantObjects::Resolved(kind, _) => *kind,
        };
        match kind {
            AclKind::Table | AclKind::Column => "TABLE",
            AclKind::Sequence => "SEQUENCE",
            AclKind::Function => "FUNCTION",
            AclKind::Type => "TYPE",
            AclKind::Schema => "SCHEMA",
            AclKind::Database => "DATABASE",
            AclKind::Role => "ROLE",
        }
    }

    fn command_row(&self, (tag, address): Command) -> SqlResult<Vec<Datum>> {
        let owner = self.ops.iter().find_map(SchemaOp::new_definition);
        let identity = event_identity(&self.after, address, owner)?;
        let described = [
            text(tag),
            text(identity.kind),
            text_or_null(identity.own_schema()),
            text(identity.qualified.as_str()),
            Datum::Bool(false),
            Datum::Null,
        ];
        Ok([&address.columns()[..], &described].concat())
    }

    fn after_table(&self, schema: &str, name: &str) -> Option<&TableRef> {
        self.after.catalog.tables.by_name(schema, name)
    }

    /// Returns the relation or index that had this name before the change.
    pub(super) fn named_relation(&self, schema: &str, name: &str) -> Option<Address> {
        Some(match self.before.catalog.tables.relation(schema, name)? {
            Relation::Table(id) => relation(id),
            Relation::Index(_, index) => Address::new(PG_CLASS, index.0),
        })
    }

    /// Returns the indexes that the change has given `table`, except copies of its parent's.
    pub fn new_indexes<'t>(&self, table: &'t TableDef) -> Vec<(IndexId, &'t str)> {
        let is_new = |id: IndexId| {
            self.before.catalog.tables.by_index(id).is_none()
                && table.partitioning.source_of(id.0).is_none()
        };
        let indexes = visible_indexes(table).into_iter().map(|of| (IndexId(of.oid), of.name));
        indexes.filter(|(id, _)| is_new(*id)).collect()
    }

    /// Returns the sequences that the change has created if `are_new`, or else those that it has
    /// altered.
    fn sequences(&self, are_new: bool) -> Vec<Address> {
        let changed = self.ops.iter().filter_map(SchemaOp::new_definition);
        let sequences = changed.filter(|def| def.sequence().is_some()).map(|def| def.id);
        let is_new = |id: &TableId| self.before.catalog.tables.get(*id).is_none();
        sequences.filter(|id| is_new(id) == are_new).map(relation).collect()
    }

    fn create_table(
        &self,
        tag: &'static str,
        request: &CreateTableRequest,
        likes: &[(TableId, LikeOptions)],
    ) -> Option<Vec<Command>> {
        let table = self.after_table(&request.schema, &request.name);
        let (table, sequences) = (table.filter(|_| !self.ops.is_empty())?, self.sequences(true));
        let mut commands = Vec::from_iter(sequences.iter().map(|of| ("CREATE SEQUENCE", *of)));
        commands.push((tag, relation(table.id)));
        commands.extend(self.indexes_and_copies(table, likes));
        if !request.foreign_keys.is_empty() {
            commands.push(("ALTER TABLE", relation(table.id)));
        }
        for (position, column) in (0..).zip(&request.columns) {
            let owned = request.sequences.iter().zip(&sequences);
            let owned = owned.filter(|(sequence, _)| sequence.column == position);
            commands.extend(owned.map(|(_, address)| ("ALTER SEQUENCE", *address)));
            if column.comment.is_some() && !likes.is_empty() {
                commands.push(("COMMENT", Address::column(table, position)));
            }
        }
        Some(commands)
    }

    /// Returns the commands that create the indexes that the new `table` declares, followed by the
    /// commands of each of its `likes`.
    fn indexes_and_copies(
        &self,
        table: &TableDef,
        likes: &[(TableId, LikeOptions)],
    ) -> Vec<Command> {
        let create = |index: &IndexInfo<'_>| ("CREATE INDEX", Address::new(PG_CLASS, index.oid));
        let (mut declared, new) = (visible_indexes(table), self.new_indexes(table));
        declared.retain(|index| new.iter().any(|(id, _)| id.0 == index.oid));
        declared.sort_by_key(|index| !index.primary);
        let mut declared = Vec::from_iter(declared.iter().map(|of| (index_shape(table, of), of)));
        let mut copies = Vec::new();
        for (source, including) in likes {
            let Some(source) = self.before.catalog.tables.get(*source) else { continue };
            if copies_expressions(source, *including) {
                copies.push(("ALTER TABLE", relation(table.id)));
            }
            let mut originals =
                if including.indexes { visible_indexes(source) } else { Vec::new() };
            originals.sort_by_key(|index| index.oid);
            for original in originals {
                let wanted = index_shape(source, &original);
                let position = declared.iter().rposition(|(shape, _)| *shape == wanted);
                copies.extend(position.map(|position| create(declared.remove(position).1)));
            }
        }
        declared.into_iter().map(|(_, index)| create(index)).chain(copies).collect()
    }

    fn alter_table(&self, tag: &'static str, request: &AlterTableRequest) -> Option<Vec<Command>> {
        use TableAlteration::{AddColumn, AlterIdentity, RenameColumn, RenameConstraint, SetType};
        let id = self.before.catalog.tables.by_name(&request.schema, &request.name)?.id;
        let (table, alterations) = (self.after.catalog.tables.get(id)?, &request.alterations);
        let object = match &alterations[..] {
            [RenameColumn { to, .. }] => Address::column(table, table.column(to)?),
            [RenameConstraint { to, .. }] => {
                let (oid, _) = constraints_of(table).find(|(_, name)| *name == to.as_str())?;
                Address::new(PG_CONSTRAINT, oid)
            }
            _ => relation(id),
        };
        let created = self.sequences(true);
        let mut commands = Vec::new();
        if alterations.iter().any(|action| matches!(action, AlterIdentity { .. } | SetType(_))) {
            commands.extend(self.sequences(false).into_iter().map(|of| ("ALTER SEQUENCE", of)));
        }
        let mut creations = created.iter().map(|of| ("CREATE SEQUENCE", *of));
        let links = created.iter().map(|of| ("ALTER SEQUENCE", *of));
        if !alterations.iter().any(|action| matches!(action, AddColumn(_))) {
            commands.extend(creations.chain(links).chain([(tag, object)]));
            return Some(commands);
        }
        for (position, action) in alterations.iter().enumerate() {
            if matches!(action, AddColumn(added) if added.sequence.is_some()) {
                // The creation of a sequence ends the command that has the earlier actions.
                commands.extend((position > 0).then_some((tag, object)));
                commands.extend(creations.next());
            }
        }
        commands.extend([(tag, object)].into_iter().chain(links));
        Some(commands)
    }

    fn commented(&self, request: &DdlRequest) -> Option<Address> {
        if let DdlRequest::Comment(CommentRequest { on, .. }) = request
            && let CommentTarget::Column { table, column } = on
        {
            let table = self.after_table(&table.schema, &table.name)?;
            return Some(Address::column(table, table.column(column)?));
        }
        self.ops.iter().find_map(|op| match op {
            SchemaOp::PutComment(comment) => Some(Address::new(comment.class, comment.oid)),
            _ => None,
        })
    }

    /// Returns the object that `request` has created or replaced, or `None` if there is none.
    fn created(&self, request: &DdlRequest) -> Option<Address> {
        let catalog = (!self.ops.is_empty()).then_some(&self.after.catalog)?;
        let of_type = |name: &ObjectName| catalog.types.get(&name.schema, &name.name);
        Some(match request {
            DdlRequest::CreateIndex(index) => {
                let table = self.after_table(&index.schema, &index.table)?;
                let (id, _) = self.new_indexes(table).pop()?;
                Address::new(PG_CLASS, id.0)
            }
            DdlRequest::CreateSequence(new) => {
                relation(self.after_table(&new.schema, &new.name)?.id)
            }
            DdlRequest::CreateMaterializedView { table, .. } => {
                relation(self.after_table(&table.schema, &table.name)?.id)
            }
            DdlRequest::CreateNamespace { name, .. } => {
                Address::new(PG_NAMESPACE, catalog.namespaces.get(name)?.id.0)
            }
            DdlRequest::CreateEnum { name, .. }
            | DdlRequest::CreateComposite { name, .. }
            | DdlRequest::CreateRange { name, .. } => Address::of_type(of_type(name)?),
            DdlRequest::CreateDomain(domain) => Address::of_type(of_type(&domain.name)?),
            DdlRequest::Collation(CollationRequest::Create { schema, def, .. }) => {
                Address::of_type(catalog.types.collation(schema, &def.name)?)
            }
            DdlRequest::CreateFunction { def, .. } => {
                let mut overloads = catalog.functions.named(&def.schema, &def.name);
                Address::new(PG_PROC, overloads.find(|of| of.types() == def.types())?.oid)
            }
            DdlRequest::Extension(ExtensionRequest::Create { name, .. }) => self.extension(name)?,
            DdlRequest::Trigger { table, change: TriggerChange::Create { def, .. } } => {
                self.trigger(table, &def.name)?
            }
            _ => return None,
        })
    }

    /// Returns the object that `request` alters, even if it stays the same, or `None` if there is
    /// none.
    fn altered(&self, request: &DdlRequest) -> Option<Address> {
        Some(match request {
            DdlRequest::RenameIndex { schema, name, .. } => self.named_relation(schema, name)?,
            DdlRequest::AlterSequence(of) => self.named_relation(&of.schema, &of.name)?,
            DdlRequest::SetIndexParameters { index: object, .. }
            | DdlRequest::AttachIndex { parent: object, .. }
            | DdlRequest::DetachPartition { parent: object, .. } => {
                self.named_relation(&object.schema, &object.name)?
            }
            DdlRequest::AttachPartition { place, .. } => {
                self.named_relation(&place.parent.schema, &place.parent.name)?
            }
            DdlRequest::AlterNamespace { name, .. } => {
                Address::new(PG_NAMESPACE, self.before.catalog.namespaces.get(name)?.id.0)
            }
            DdlRequest::AlterType { name, alteration } => self.altered_type(name, alteration)?,
            DdlRequest::Collation(CollationRequest::Alter { oid, .. }) => {
                Address::new(PG_COLLATION, *oid)
            }
            DdlRequest::MoveFunction { oid, .. } => Address::new(PG_PROC, *oid),
            DdlRequest::AlterFunctionsOwner { oids, .. } => Address::new(PG_PROC, *oids.first()?),
            DdlRequest::Extension(
                ExtensionRequest::Update { name, .. } | ExtensionRequest::SetSchema { name, .. },
            ) => self.extension(name)?,
            DdlRequest::Trigger { table, change: TriggerChange::Rename { to, .. } } => {
                self.trigger(table, to)?
            }
            DdlRequest::Policy { table, name, change } => {
                let name = if let PolicyChange::Rename(to) = change { to } else { name };
                let policies = &self.after_table(&table.schema, &table.name)?.security.policies;
                Address::new(PG_POLICY, policies.iter().find(|def| def.name == *name)?.oid)
            }
            // The objects of `DROP` are in `pg_event_trigger_dropped_objects()`.
            _ => return None,
        })
    }

    fn altered_type(&self, name: &ObjectName, alteration: &TypeAlteration) -> Option<Address> {
        let oid = self.before.catalog.types.get(&name.schema, &name.name)?.oid();
        let def = self.after.catalog.types.by_oid(oid)?;
        Some(match (alteration, &def.kind) {
            (TypeAlteration::Attributes(changes), TypeKind::Composite(row)) => {
                let mut address = Address::new(PG_CLASS, row.relation_oid);
                if let [AttributeChange::Rename { to, .. }] = &changes[..] {
                    let position = row.fields.iter().position(|field| field.name == *to)?;
                    address.column = row.field_ids[position].cast_signed();
                }
                address
            }
            (TypeAlteration::Domain(DomainAlteration::RenameConstraint { to, .. }), _) => {
                let check = def.domain()?.checks.iter().find(|check| check.name == *to)?;
                Address::new(PG_CONSTRAINT, check.id.0)
            }
            _ => Address::of_type(def),
        })
    }

    fn extension(&self, name: &str) -> Option<Address> {
        let mut installed = self.after.catalog.extensions.iter();
        Some(Address::new(PG_EXTENSION, installed.find(|def| def.extension.name() == name)?.oid))
    }

    fn trigger(&self, table: &ObjectName, name: &str) -> Option<Address> {
        let triggers = &self.after_table(&table.schema, &table.name)?.constraints.triggers;
        Some(Address::new(PG_TRIGGER, triggers.iter().find(|def| def.name == name)?.oid))
    }

    fn replication_objects(&self, request: &ReplicationRequest) -> Option<Vec<Address>> {
        let (before, after) = (&self.before.catalog.replication, &self.after.catalog.replication);
        let (name, change) = match request {
            ReplicationRequest::Publication { name, change } => (name, change),
            ReplicationRequest::Subscription(request) => {
                let name = match &request.change {
                    SubscriptionChange::Describe(Description::RenameTo(to)) => to,
                    _ => &request.name,
                };
                return Some(vec![Address::new(PG_SUBSCRIPTION, after.subscription(name)?.oid)]);
            }
            _ => return None,
        };
        let old = before.publication(name).or_else(|| after.publication(name))?;
        let new = after.publications.get(&old.oid)?;
        if !matches!(
            change,
            PublicationChange::Add(_) | PublicationChange::Set(_) | PublicationChange::Remove(_)
        ) {
            return Some(vec![Address::new(PG_PUBLICATION, new.oid)]);
        }
        let tables = new.tables.iter().filter(|(id, entry)| old.tables.get(id) != Some(entry));
        let tables = tables.map(|(_, entry)| Address::new(PG_PUBLICATION_REL, entry.oid));
        let schemas = new.schemas.iter().filter(|(id, _)| !old.schemas.contains_key(id));
        let schemas = schemas.map(|(_, oid)| Address::new(PG_PUBLICATION_NAMESPACE, *oid));
        Some(tables.chain(schemas).collect())
    }
}
