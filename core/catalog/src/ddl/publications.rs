//! `CREATE`, `ALTER` and `DROP PUBLICATION`, and the dependencies of publications on columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::schema::{ColumnIndex, RelationKind, TableDef};

use super::drop::describe_relation;
use super::namespaces::{TEMPORARY_PREFIX, is_built_in};
use super::replication_request::{
    Description, ListedTable, PublicationChange, PublicationOptions, PublishedObjects,
    ReplicationRequest,
};
use super::table_builder::TableBuilder;
use super::{Comment, PG_PUBLICATION, Resolver, SchemaOp, check_name};
use crate::access::{Access, denied};
use crate::catalog::relation_kind_name;
use crate::replication::{
    PublicationDef, PublishedActions, PublishedTable, ReplicationChange, is_publishable,
};

const VIA_ROOT: &str = "publish_via_partition_root";

impl Resolver<'_> {
    pub(super) fn change_replication(
        &mut self,
        request: &ReplicationRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        match request {
            ReplicationRequest::Publication { name, change } => {
                self.change_publication(name, change).map(Some)
            }
            ReplicationRequest::DropPublications { names, if_exists } => {
                self.drop_publications(names, *if_exists)
            }
            ReplicationRequest::Subscription(request) => self.change_subscription(request),
            ReplicationRequest::FenceWrites => {
                self.catalog.check(self.requester, Access::Administer)?;
                let tables = self.catalog.tables.iter();
                let tables =
                    tables.filter(|def| def.has_storage() && !def.schema.starts_with("pg_"));
                Ok(SchemaOp::batch(tables.cloned().map(SchemaOp::AlterTable).collect()))
            }
        }
    }

    fn change_publication(
        &mut self,
        name: &str,
        change: &PublicationChange,
    ) -> SqlResult<SchemaOp> {
        let mut def = match change {
            PublicationChange::Create { has_all_tables, .. } => {
                self.new_publication(name, *has_all_tables)?
            }
            _ => PublicationDef::clone(self.own_publication(name)?),
        };
        match change {
            PublicationChange::Create { objects, options, .. } => {
                if !objects.schemas.is_empty() {
                    self.require_superuser("create FOR TABLES IN SCHEMA publication")?;
                }
                self.set_publication_options(&mut def, options)?;
                self.add_objects(&mut def, objects)?;
            }
            PublicationChange::SetOptions(options) => {
                self.set_publication_options(&mut def, options)?;
                self.check_partitioned_entries(&def)?;
            }
            PublicationChange::Add(objects) | PublicationChange::Set(objects) => {
                if !objects.schemas.is_empty() {
                    self.require_superuser("add or set schemas")?;
                }
                check_lists_objects(&def, objects)?;
                let (mut old_tables, mut old_schemas) = Default::default();
                if matches!(change, PublicationChange::Set(_)) {
                    std::mem::swap(&mut def.tables, &mut old_tables);
                    std::mem::swap(&mut def.schemas, &mut old_schemas);
                }
                self.add_objects(&mut def, objects)?;
                // An entry that `SET` repeats is neither dropped nor added, so it keeps its OID.
                for (id, old) in old_tables {
                    if let Some(new) = def.tables.get_mut(&id)
                        && (&new.columns, &new.filter) == (&old.columns, &old.filter)
                    {
                        new.oid = old.oid;
                    }
                }
                for (id, oid) in old_schemas {
                    def.schemas.entry(id).and_modify(|new| *new = oid);
                }
            }
            PublicationChange::Remove(objects) => {
                check_lists_objects(&def, objects)?;
                self.remove_objects(&mut def, objects)?;
            }
            PublicationChange::Describe(Description::OwnerTo(owner)) => {
                self.set_publication_owner(&mut def, *owner)?;
            }
            PublicationChange::Describe(Description::RenameTo(to)) => {
                self.check_new_publication_name(to)?;
                def.name.clone_from(to);
            }
            PublicationChange::Describe(Description::Comment(text)) => {
                return Ok(comment(PG_PUBLICATION, def.oid, text.as_deref()));
            }
        }
        Ok(put_publication(def))
    }

    fn new_publication(&mut self, name: &str, has_all_tables: bool) -> SqlResult<PublicationDef> {
        self.catalog.check(self.requester, Access::CreateNamespace)?;
        if has_all_tables {
            self.require_superuser("create FOR ALL TABLES publication")?;
        }
        self.check_new_publication_name(name)?;
        Ok(PublicationDef {
            oid: self.allocate_oid(),
            name: name.to_owned(),
            owner: self.requester,
            has_all_tables,
            actions: PublishedActions::ALL,
            ..PublicationDef::default()
        })
    }

    fn check_new_publication_name(&self, name: &str) -> SqlResult<()> {
        check_name(name)?;
        if self.catalog.replication.publication(name).is_some() {
            let message = format!("publication \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(())
    }

    /// Returns the publication `name`, which the user must own.
    fn own_publication(&self, name: &str) -> SqlResult<&PublicationDef> {
        let Some(def) = self.catalog.replication.publication(name) else {
            let message = format!("publication \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        if !self.catalog.rights(self.requester).includes(def.owner) {
            return Err(denied(format!("must be owner of publication {name}")));
        }
        Ok(def)
    }

    /// Fails with `42501` unless the user is a superuser. `action` completes the message.
    pub(super) fn require_superuser(&self, action: &str) -> SqlResult<()> {
        match self.catalog.is_superuser(self.requester) {
            true => Ok(()),
            false => Err(denied(format!("must be superuser to {action}"))),
        }
    }

    fn set_publication_options(
        &self,
        def: &mut PublicationDef,
        options: &PublicationOptions,
    ) -> SqlResult<()> {
        if options.publishes_schema == Some(true) {
            self.require_superuser("set publish_schema")?;
        }
        def.actions = options.actions.unwrap_or(def.actions);
        def.is_via_root = options.is_via_root.unwrap_or(def.is_via_root);
        def.publishes_schema = options.publishes_schema.unwrap_or(def.publishes_schema);
        if def.publishes_schema && !(def.has_all_tables && def.actions == PublishedActions::ALL) {
            let message = "publish_schema requires a publication of all tables and all operations";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        Ok(())
    }

    /// Fails with `22023` if `def`, whose options have changed, restricts a partitioned table that
    /// it does not publish via its root.
    fn check_partitioned_entries(&self, def: &PublicationDef) -> SqlResult<()> {
        let mut entries =
            def.tables.iter().filter_map(|(id, of)| Some((self.catalog.by_id(*id)?, of)));
        let invalid = entries.find(|(table, of)| check_partitioned_entry(def, table, of).is_err());
        let Some((table, entry)) = invalid else { return Ok(()) };
        let clause = if entry.filter.is_some() { "WHERE clause" } else { "column list" };
        let message = format!(
            "cannot set parameter \"{VIA_ROOT}\" to false for publication \"{}\"",
            def.name
        );
        Err(SqlError::new(SqlState::InvalidParameterValue, message).with_detail(format!(
            "The publication contains a {clause} for partitioned table \"{}\", which is not allowed \
             when \"{VIA_ROOT}\" is false.",
            table.name
        )))
    }

    fn set_publication_owner(&self, def: &mut PublicationDef, owner: UserId) -> SqlResult<()> {
        self.check_can_assign_owner(owner)?;
        if owner != def.owner && !self.catalog.is_superuser(self.requester) {
            self.catalog.check(owner, Access::CreateNamespace)?;
            if (def.has_all_tables || !def.schemas.is_empty()) && !self.catalog.is_superuser(owner)
            {
                let kind = if def.has_all_tables { "ALL TABLES" } else { "TABLES IN SCHEMA" };
                let message =
                    format!("permission denied to change owner of publication \"{}\"", def.name);
                let hint = format!("The owner of a FOR {kind} publication must be a superuser.");
                return Err(denied(message).with_hint(hint));
            }
        }
        def.owner = owner;
        Ok(())
    }

    fn add_objects(
        &mut self,
        def: &mut PublicationDef,
        objects: &PublishedObjects,
    ) -> SqlResult<()> {
        let already_member = |kind: &str, name: &str, publication: &str| {
            let message =
                format!("{kind} \"{name}\" is already member of publication \"{publication}\"");
            SqlError::new(SqlState::DuplicateObject, message)
        };
        for (id, listed) in self.listed_tables(objects)? {
            let ListedTable { name, entry, .. } = listed;
            if entry.columns.is_some() && !(def.schemas.is_empty() && objects.schemas.is_empty()) {
                let message = format!(
                    "cannot use column list for relation \"{}.{}\" in publication \"{}\"",
                    name.schema, name.name, def.name
                );
                return Err(SqlError::new(SqlState::InvalidParameterValue, message).with_detail(
                    "Column lists cannot be specified in publications containing FOR TABLES IN SCHEMA elements.",
                ));
            }
            if let Some(table) = self.catalog.by_id(id) {
                check_partitioned_entry(def, table, entry)?;
            }
            let entry = PublishedTable { oid: self.allocate_oid(), ..entry.clone() };
            if def.tables.insert(id, entry).is_some() {
                return Err(already_member("relation", &name.name, &def.name));
            }
        }
        for (id, name) in self.listed_schemas(objects)? {
            if def.tables.values().any(|entry| entry.columns.is_some()) {
                let message = format!("cannot add schema to publication \"{}\"", def.name);
                return Err(SqlError::new(SqlState::InvalidParameterValue, message).with_detail(
                    "Schemas cannot be added if any tables that specify a column list are already part of the publication.",
                ));
            }
            if def.schemas.insert(id, self.allocate_oid()).is_some() {
                return Err(already_member("schema", name, &def.name));
            }
        }
        Ok(())
    }

    /// Returns the distinct tables in `objects`, which must be publishable and owned by the user.
    fn listed_tables<'o>(
        &self,
        objects: &'o PublishedObjects,
    ) -> SqlResult<BTreeMap<TableId, &'o ListedTable>> {
        let mut tables = BTreeMap::new();
        for listed in &objects.tables {
            let table = self.table(&listed.name.schema, &listed.name.name)?;
            if table.version != listed.version {
                return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
            }
            if let Some(earlier) = tables.insert(table.id, listed) {
                check_repetition(&table.name, [&earlier.entry, &listed.entry])?;
            }
            self.catalog.check(self.requester, Access::OwnTable(table))?;
            check_publishable(table)?;
        }
        Ok(tables)
    }

    fn listed_schemas<'o>(
        &self,
        objects: &'o PublishedObjects,
    ) -> SqlResult<BTreeMap<NamespaceId, &'o str>> {
        let schema = |name: &'o String| {
            let detail = match name.starts_with(TEMPORARY_PREFIX) {
                true => "Temporary schemas cannot be replicated.",
                false if is_built_in(name) || name.starts_with("pg_") => {
                    "This operation is not supported for system schemas."
                }
                false => return Ok((self.catalog.namespaces.require(name)?.id, name.as_str())),
            };
            let message = format!("cannot add schema \"{name}\" to publication");
            Err(SqlError::new(SqlState::InvalidParameterValue, message).with_detail(detail))
        };
        objects.schemas.iter().map(schema).collect()
    }

    fn remove_objects(
        &self,
        def: &mut PublicationDef,
        objects: &PublishedObjects,
    ) -> SqlResult<()> {
        let missing = |object: String| {
            Err(SqlError::new(
                SqlState::UndefinedObject,
                format!("{object} not part of the publication"),
            ))
        };
        let before = def.tables.clone();
        for ListedTable { name, .. } in &objects.tables {
            let id = self.table(&name.schema, &name.name)?.id;
            if !before.contains_key(&id) {
                return missing(format!("relation \"{}\" is", name.name));
            }
            def.tables.remove(&id);
        }
        for (id, name) in self.listed_schemas(objects)? {
            if def.schemas.remove(&id).is_none() {
                return missing(format!("tables from schema \"{name}\" are"));
            }
        }
        Ok(())
    }

    fn drop_publications(
        &mut self,
        names: &[String],
        if_exists: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut ops = Vec::new();
        for name in names {
            match self.own_publication(name).map(|def| def.oid) {
                Ok(oid) => ops.push(drop_publication(oid)),
                Err(error) if if_exists && error.state == SqlState::UndefinedObject => {
                    self.skip(SqlState::SuccessfulCompletion, error.message);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(SchemaOp::batch(ops))
    }

    /// Returns the changes that drop the publications of `roles`.
    pub(super) fn drop_owned_publications(&self, roles: &[UserId]) -> Vec<SchemaOp> {
        let publications = self.catalog.replication.publications.values();
        publications
            .filter(|def| roles.contains(&def.owner))
            .map(|def| drop_publication(def.oid))
            .collect()
    }

    /// Returns the changes that give the publications and subscriptions of `from` to `owner`.
    pub(super) fn reassign_replication(
        &self,
        from: &[UserId],
        owner: UserId,
    ) -> SqlResult<Vec<SchemaOp>> {
        let (replication, mut ops) = (&self.catalog.replication, Vec::new());
        for def in replication.publications.values().filter(|def| from.contains(&def.owner)) {
            let mut def = PublicationDef::clone(def);
            self.set_publication_owner(&mut def, owner)?;
            ops.push(put_publication(def));
        }
        for def in replication.subscriptions.values().filter(|def| from.contains(&def.owner)) {
            ops.push(self.give_subscription(def, owner)?);
        }
        Ok(ops)
    }

    /// Returns the publications whose column list or row filter uses a column of `table`.
    fn publications_of_column(
        &self,
        table: &TableDef,
        position: ColumnIndex,
    ) -> Vec<PublicationDef> {
        let column = table.column_id(position);
        let uses = |entry: &PublishedTable| entry.used_columns().contains(&column);
        let publications = self.catalog.replication.publications.values();
        let found = publications.filter(|def| def.tables.get(&table.id).is_some_and(uses));
        found.map(|def| PublicationDef::clone(def)).collect()
    }

    /// Removes the table from the publications that use the column at `position`, which is about to
    /// be dropped.
    ///
    /// # Errors
    /// `2BP01` if there is one and `cascade` is not set.
    pub(super) fn unpublish_column(
        &mut self,
        builder: &mut TableBuilder,
        position: ColumnIndex,
        cascade: bool,
    ) -> SqlResult<()> {
        let table = &builder.table;
        let publications = self.publications_of_column(table, position);
        let objects = publications.iter().map(|def| describe_entry(table, def)).collect();
        let column = &table.columns[usize::from(position)].name;
        self.drop_described(
            &format!("column {column} of {}", describe_relation(table)),
            objects,
            cascade,
        )?;
        for mut def in publications {
            def.tables.remove(&builder.table.id);
            builder.related_ops.push(put_publication(def));
        }
        Ok(())
    }

    /// Fails with `0A000` if a publication uses the column at `position`, whose type is about to
    /// change.
    pub(super) fn check_unpublished_column(
        &self,
        table: &TableDef,
        position: ColumnIndex,
    ) -> SqlResult<()> {
        let Some(def) = self.publications_of_column(table, position).pop() else { return Ok(()) };
        let message = "cannot alter type of a column used by a publication WHERE clause";
        let column = &table.columns[usize::from(position)].name;
        let detail = format!("{} depends on column \"{column}\"", describe_entry(table, &def));
        Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail))
    }
}

/// Returns the change that sets the comment on the object `oid` of the system catalog `class`.
pub(super) fn comment(class: u32, oid: u32, text: Option<&str>) -> SchemaOp {
    let text = text.filter(|text| !text.is_empty()).map(str::to_owned);
    SchemaOp::PutComment(Comment { class, oid, text })
}

fn put_publication(def: PublicationDef) -> SchemaOp {
    SchemaOp::ChangeReplication(ReplicationChange::PutPublication(Arc::new(def)))
}

fn drop_publication(oid: u32) -> SchemaOp {
    SchemaOp::ChangeReplication(ReplicationChange::DropPublication(oid))
}

fn describe_entry(table: &TableDef, def: &PublicationDef) -> String {
    format!("publication of {} in publication {}", describe_relation(table), def.name)
}

/// Fails with `55000` if `def` covers all tables, so that `objects` cannot be added or removed.
fn check_lists_objects(def: &PublicationDef, objects: &PublishedObjects) -> SqlResult<()> {
    if !def.has_all_tables {
        return Ok(());
    }
    let kind = if objects.schemas.is_empty() { "Tables" } else { "Schemas" };
    let message = format!("publication \"{}\" is defined as FOR ALL TABLES", def.name);
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(format!(
        "{kind} cannot be added to or dropped from FOR ALL TABLES publications."
    )))
}

/// Fails with `42710` unless both `entries` of a table that is listed twice are plain.
fn check_repetition(table: &str, entries: [&PublishedTable; 2]) -> SqlResult<()> {
    let clauses = match entries {
        _ if entries.iter().any(|entry| entry.filter.is_some()) => "WHERE clauses",
        _ if entries.iter().any(|entry| entry.columns.is_some()) => "column lists",
        _ => return Ok(()),
    };
    let message = format!("conflicting or redundant {clauses} for table \"{table}\"");
    Err(SqlError::new(SqlState::DuplicateObject, message))
}

/// Fails with `22023` if `entry` restricts a partitioned `table` whose partitions `def` publishes
/// under their own names.
fn check_partitioned_entry(
    def: &PublicationDef,
    table: &TableDef,
    entry: &PublishedTable,
) -> SqlResult<()> {
    let TableDef { schema, name, .. } = table;
    let (message, detail) = match entry {
        _ if def.is_via_root || !table.is_partitioned() => return Ok(()),
        PublishedTable { filter: Some(_), .. } => (
            format!("cannot use publication WHERE clause for relation \"{name}\""),
            "WHERE clause cannot be used for a partitioned table",
        ),
        PublishedTable { columns: Some(_), .. } => (
            format!(
                "cannot use column list for relation \"{schema}.{name}\" in publication \"{}\"",
                def.name
            ),
            "Column lists cannot be specified for partitioned tables",
        ),
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::InvalidParameterValue, message)
        .with_detail(format!("{detail} when {VIA_ROOT} is false.")))
}

fn check_publishable(table: &TableDef) -> SqlResult<()> {
    let kind = match table.kind {
        _ if is_publishable(table) => return Ok(()),
        RelationKind::Table if table.schema.starts_with(TEMPORARY_PREFIX) => "temporary table",
        RelationKind::Table if table.unlogged => "unlogged table",
        RelationKind::Table => "system table",
        _ => relation_kind_name(table),
    };
    let message = format!("cannot add relation \"{}\" to publication", table.name);
    Err(SqlError::new(SqlState::InvalidParameterValue, message)
        .with_detail(format!("This operation is not supported for {kind}s.")))
}
