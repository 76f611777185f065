//! Creates copies of some tables of a backup, in a database that is in use.
//!
//! A copy has the stored layout of its original, so it takes the backup's rows as they are. It has
//! the columns, the primary key, the placement and the partitions, but nothing that depends on other
//! objects or acts on rows: no other index, default, constraint, trigger, policy, expiry or grant.
//!
//! Until their rows are complete, the copies are in a *staging schema* that only superusers can
//! use, together with a table that records the progress. Dropping that schema cancels the restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{
    DatabaseId, IndexId, NamespaceId, SqlError, SqlResult, SqlState, TableId, wire_struct,
};
use basalt_types::SqlType;
use basalt_types::object_kind::ObjectKind;
use basalt_types::partition::{Partition, Partitioning};
use basalt_types::schema::{ColumnDef, ColumnIndex, Engine, RelationKind, TableDef, TableRef};
use basalt_types::text_format::truncate_name;
use xxhash_rust::xxh3::xxh3_64;

use super::import::{is_local_schema, progress_columns, redefined, tier_of};
use super::relation_names::NameAllocator;
use super::resolve::check_relation_name;
use super::{
    CreateTableRequest, DdlRequest, DropRequest, Namespace, ObjectName, Resolver, SchemaOp,
};
use crate::catalog::Catalog;
use crate::roles::ADMIN;

/// The name of the table in a staging schema that records the progress.
pub const PROGRESS_TABLE: &str = "basalt_restore_progress";

/// The names of a table in the backup and of its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCopy {
    pub source: ObjectName,
    pub target: ObjectName,
}

/// The tables that one restore copies into `database`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCopies {
    pub database: DatabaseId,
    pub tables: Vec<TableCopy>,
}

wire_struct!(TableCopy { source, target });
wire_struct!(TableCopies { database, tables });

/// A table of the backup that is copied, either for itself or as a partition.
pub struct Original<'a> {
    pub table: &'a TableRef,
    /// The final schema and name of the copy.
    pub target: ObjectName,
}

impl TableCopies {
    /// Returns the name of the staging schema, by which a restore of the same tables resumes.
    pub fn staging_schema(&self) -> String {
        format!("basalt_restore_{:08x}", xxh3_64(&basalt_base::format::encode(self)) as u32)
    }

    /// Returns the tables to copy from `backup`, which is the view of their database. A partition's
    /// copy has the new name of its root in place of the old one, or else as a prefix.
    ///
    /// # Errors
    /// `42P01` if the backup lacks a table, `42809` for a view or a sequence, or `42710` if a table
    /// would be copied twice.
    pub fn originals<'a>(&self, backup: &'a Catalog) -> SqlResult<Vec<Original<'a>>> {
        let mut originals: BTreeMap<TableId, Original<'a>> = BTreeMap::new();
        for TableCopy { source: ObjectName { schema, name }, target } in &self.tables {
            let root = backup.lookup(Some(schema), name).ok_or_else(|| {
                let message = format!("table \"{schema}.{name}\" does not exist in the backup");
                SqlError::new(SqlState::UndefinedTable, message)
                    .with_hint("If it has been dropped, choose an earlier time with --time.")
            })?;
            if !root.has_storage() || root.sequence().is_some() {
                let message = format!("\"{schema}.{name}\" is not a table");
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            for table in with_partitions(backup, root) {
                let name = match table.name.strip_prefix(name.as_str()) {
                    Some(suffix) => format!("{}{suffix}", target.name),
                    None => format!("{}_{}", target.name, table.name),
                };
                let target = ObjectName { name: truncate_name(&name).to_owned(), ..target.clone() };
                if originals.insert(table.id, Original { table, target }).is_some() {
                    let message = format!("table \"{}\" is selected more than once", table.name);
                    return Err(SqlError::new(SqlState::DuplicateObject, message));
                }
            }
        }
        Ok(originals.into_values().collect())
    }
}

/// Returns whether `table` records the progress of a restore of tables.
pub fn is_progress_table(table: &TableDef) -> bool {
    let types = |columns: &[ColumnDef]| Vec::from_iter(columns.iter().map(|column| column.ty));
    table.name == PROGRESS_TABLE && types(&table.columns) == types(&progress_columns())
}

/// Returns `root` and its partitions at any depth.
fn with_partitions<'a>(catalog: &'a Catalog, root: &'a TableRef) -> Vec<&'a TableRef> {
    let (mut tables, mut pending) = (Vec::new(), vec![root]);
    while let Some(table) = pending.pop() {
        let partitions = table.partitioning.partitions.iter();
        pending.extend(partitions.filter_map(|partition| catalog.by_id(partition.table)));
        tables.push(table);
    }
    tables
}

/// Returns whether the stored values of the backup's type `old` have the same meaning in `new`.
fn keeps_values(old: SqlType, new: SqlType) -> bool {
    match (old, new) {
        (SqlType::Enum(old), SqlType::Enum(new))
        | (SqlType::EnumArray(old), SqlType::EnumArray(new)) => {
            let (old, new) = (old.def(), new.def());
            let names = BTreeMap::from_iter(new.labels.iter().map(|of| (of.position, &of.name)));
            old.labels.iter().all(|label| names.get(&label.position) == Some(&&label.name))
        }
        _ => old.is_identical(new),
    }
}

impl Resolver<'_> {
    /// Creates the staging schema with empty `copies` of tables of the `backup` of their database.
    ///
    /// # Errors
    /// `42P06` if the restore has begun, `42P07` if a new name is taken, `55000` if a column's type
    /// has changed since the backup, or as [`TableCopies::originals`].
    pub(super) fn begin_table_restore(
        &mut self,
        backup: &Catalog,
        copies: &TableCopies,
    ) -> SqlResult<Option<SchemaOp>> {
        let (staging, originals) = (copies.staging_schema(), copies.originals(backup)?);
        self.catalog.namespaces.check_new_name(&staging)?;
        self.check_table_count(originals.len() + 1)?;
        let id = NamespaceId(self.allocate_oid());
        let schema = SchemaOp::PutNamespace(Namespace { id, name: staging.clone(), owner: ADMIN });
        let new_ids = originals.iter().map(|of| (of.table.id, TableId(self.allocate_oid())));
        let new_ids = BTreeMap::from_iter(new_ids);
        let mut ops = vec![schema];
        for original in &originals {
            let table = self.copy_table(backup, original, &new_ids, copies.database)?;
            // A name that is taken should not be found only after all rows have been loaded.
            self.check_final_name(&table)?;
            // No publication may send the rows of a table that its subscribers cannot have.
            let mut staged =
                Arc::new(TableDef { schema: staging.clone(), unlogged: true, ..table });
            TableDef::pin_types(&mut staged);
            ops.push(SchemaOp::CreateTable(staged));
        }
        let progress = DdlRequest::CreateTable(CreateTableRequest {
            columns: progress_columns(),
            primary_key: vec![0],
            engine: Some(Engine::Memtx),
            unlogged: true,
            ..CreateTableRequest::new(staging, PROGRESS_TABLE.to_owned(), ADMIN)
        });
        self.followed_by(ops, &progress)
    }

    /// Moves the `copies` to their schemas, and drops the staging schema. Does nothing if that has
    /// been done.
    ///
    /// # Errors
    /// `42P07` if a new name has been taken meanwhile, or `42P01` if a copy has been dropped.
    pub(super) fn finish_table_restore(
        &mut self,
        copies: &TableCopies,
    ) -> SqlResult<Option<SchemaOp>> {
        let (catalog, staging, mut ops) = (self.catalog, copies.staging_schema(), Vec::new());
        let is_finished = catalog.lookup(Some(&staging), PROGRESS_TABLE).is_none();
        for TableCopy { target, .. } in &copies.tables {
            if is_finished {
                catalog.table(Some(&target.schema), &target.name)?;
                continue;
            }
            for staged in with_partitions(catalog, catalog.table(Some(&staging), &target.name)?) {
                let (schema, version) = (target.schema.clone(), self.version);
                let table =
                    TableDef { schema, version, unlogged: false, ..TableDef::clone(staged) };
                self.check_final_name(&table)?;
                ops.push(SchemaOp::AlterTable(Arc::new(table)));
            }
        }
        if is_finished {
            return Ok(None);
        }
        let names = vec![ObjectName { schema: String::new(), name: staging }];
        let drop = DropRequest { kind: ObjectKind::Schema, names, if_exists: false, cascade: true };
        self.followed_by(ops, &DdlRequest::Drop(drop))
    }

    /// Returns the change that consists of `ops` and of `request`, which is resolved after them.
    fn followed_by(
        &mut self,
        mut ops: Vec<SchemaOp>,
        request: &DdlRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut view = self.catalog.clone();
        if let Some(first) = SchemaOp::batch(ops.clone()) {
            view.check_names(&first)?;
            view.apply(&first);
        }
        let mut resolver = Resolver { catalog: &view, notices: Vec::new(), ..*self };
        let last = resolver.resolve(request)?;
        self.next_oid = resolver.next_oid;
        ops.extend(last.iter().flat_map(SchemaOp::ops).cloned());
        Ok(SchemaOp::batch(ops))
    }

    /// Checks that the copy `table` can have its schema and name.
    fn check_final_name(&self, table: &TableDef) -> SqlResult<()> {
        self.catalog.namespaces.require(&table.schema)?;
        check_relation_name(&table.name)?;
        if is_local_schema(&table.schema) || super::namespaces::is_internal(&table.schema) {
            let message = format!("cannot restore a table into schema \"{}\"", table.schema);
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        if self.catalog.types.get(&table.schema, &table.name).is_some() {
            let message = format!("type \"{}\" already exists", table.name);
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        let created = SchemaOp::CreateTable(Arc::new(table.clone()));
        let checked = self.catalog.check_names(&created);
        checked.map_err(|error| error.with_hint("Drop it, or choose another name with --as."))
    }

    /// Returns the copy of `original` under its final name. `new_ids` has the ID of each copy.
    fn copy_table(
        &mut self,
        backup: &Catalog,
        Original { table: old, target }: &Original<'_>,
        new_ids: &BTreeMap<TableId, TableId>,
        database: DatabaseId,
    ) -> SqlResult<TableDef> {
        let Partitioning { key, partitions, ancestors, constraint, .. } = &old.partitioning;
        let ancestors = Vec::from_iter(ancestors.iter().map_while(|id| new_ids.get(id).copied()));
        let renumber = |old: &Partition| Partition { table: new_ids[&old.table], ..old.clone() };
        let partitioning = Partitioning {
            key: key.clone(),
            partitions: partitions.iter().map(renumber).collect(),
            constraint: constraint.clone().filter(|_| !ancestors.is_empty()),
            ancestors,
            ..Partitioning::default()
        };
        let columns = (0..).zip(&old.columns).map(|(at, column)| self.copy_column(old, at, column));
        let columns = columns.collect::<SqlResult<Vec<ColumnDef>>>()?;
        let owner = backup.users.get(old.owner).and_then(|of| self.catalog.users.by_name(&of.name));
        let mut names = NameAllocator::new(&self.catalog.tables, &target.schema);
        let table = TableDef {
            id: new_ids[&old.id],
            schema: target.schema.clone(),
            name: target.name.clone(),
            owner: owner.map_or(ADMIN, |role| role.id),
            kind: RelationKind::Table,
            columns,
            primary_key_name: names.choose(&target.name, "", "pkey"),
            primary_key_id: IndexId(self.allocate_oid()),
            replica_identity: Default::default(),
            indexes: Vec::new(),
            global_indexes: Vec::new(),
            constraints: Default::default(),
            security: Default::default(),
            partitioning,
            ..TableDef::clone(old)
        };
        let tier = tier_of(old).map(|tier| self.local_tier(tier, database)).transpose()?;
        Ok(redefined(&table, self.version, tier.as_ref()))
    }

    /// Returns the copy of the `column` that `table` has at the position `at`.
    fn copy_column(
        &self,
        table: &TableDef,
        at: ColumnIndex,
        column: &ColumnDef,
    ) -> SqlResult<ColumnDef> {
        let is_in_key = table.primary_key.contains(&at)
            || table.partitioning.key.as_ref().is_some_and(|key| key.columns.contains(&at));
        let is_internal = column.hidden && (is_in_key || column.is_row_version());
        if is_internal && !column.calls.is_empty() {
            return Err(SqlError::unsupported("restoring a table whose key calls a function")
                .with_hint("Name its partitions, or restore the whole database."));
        }
        // The expression of an index keeps only its place in the rows.
        if let Some(dropped) =
            column.dropped().filter(|_| !is_internal && column.hidden && column.generated.is_some())
        {
            return Ok(dropped);
        }
        let ty = self.current_type(column.ty).ok().filter(|new| keeps_values(column.ty, *new));
        let ty = ty.ok_or_else(|| {
            let (column, table) = (&column.name, &table.name);
            let message =
                format!("the type of column \"{column}\" of table \"{table}\" has changed");
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail("The database no longer has that type as it is in the backup.")
                .with_hint("Restore the whole database under another name, with --database.")
        })?;
        let copy = ColumnDef { ty, domain: None, ..column.clone() };
        Ok(match is_internal {
            true => copy,
            false => ColumnDef {
                default: None,
                identity: None,
                generated: None,
                calls: Vec::new(),
                ..copy
            },
        })
    }
}
