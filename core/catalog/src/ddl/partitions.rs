//! Statements that shape a partition tree, and the rules that its tables must follow.
//!
//! These change only the table that a statement names. [`super::partition_tree`] then brings its
//! partitions up to date.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_types::SqlType;
use basalt_types::exclusion::ExclusionKind;
use basalt_types::partition::{Inherited, LEAF_KEY_COLUMN, Partition, PartitionKey};
use basalt_types::schema::{ColumnDef, ColumnIndex, RelationKind, TableDef, TableRef};

use super::constraints::dependent_generated_columns;
use super::namespaces::TEMPORARY_PREFIX;
use super::partition_bounds;
use super::partition_objects::is_copy_of_index;
use super::partition_request::{PartitionKeyRequest, PartitionRequest};
use super::resolve::{check_column_count, expression_column, undefined_column, undefined_relation};
use super::{ObjectName, Resolver, SchemaOp, TableAlteration, describe_relation};

impl Resolver<'_> {
    /// Resolves `ATTACH PARTITION`.
    pub(super) fn attach_partition(
        &self,
        name: &ObjectName,
        request: &PartitionRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let table = self.table_to_alter(&name.schema, &name.name)?;
        self.add_partition(&table, request).map(Some)
    }

    /// Returns the change that makes the parent in `request` list `table` as a partition.
    pub(super) fn add_partition(
        &self,
        table: &TableDef,
        request: &PartitionRequest,
    ) -> SqlResult<SchemaOp> {
        let ObjectName { schema, name } = &request.parent;
        let mut parent = self.table_to_alter(schema, name)?;
        if self.table(schema, name)?.version != request.parent_version {
            return Err(SqlError::table_changed().with_table(schema, name));
        }
        check_attachable(&parent, table)?;
        check_same_columns(&parent, table)?;
        let new =
            Partition { table: table.id, bound: partition_bounds::evaluate(&parent, request)? };
        partition_bounds::insert(&mut parent, new, &table.name, &self.catalog.tables)?;
        Ok(SchemaOp::AlterTable(Arc::new(parent)))
    }

    /// Resolves `DETACH PARTITION`.
    pub(super) fn detach_partition(
        &self,
        parent: &ObjectName,
        name: &ObjectName,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut parent = self.table_to_alter(&parent.schema, &parent.name)?;
        let table = self.table(&name.schema, &name.name)?;
        if parent.partitioning.bound_of(table.id).is_none() {
            let message = format!(
                "relation \"{}\" is not a partition of relation \"{}\"",
                table.name, parent.name
            );
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        }
        parent.partitioning.partitions.retain(|partition| partition.table != table.id);
        Ok(Some(SchemaOp::AlterTable(Arc::new(parent))))
    }

    /// Resolves `ALTER INDEX parent ATTACH PARTITION name`.
    pub(super) fn attach_index(
        &self,
        parent: &ObjectName,
        name: &ObjectName,
    ) -> SqlResult<Option<SchemaOp>> {
        let find = |ObjectName { schema, name }: &ObjectName| {
            let relation = self.catalog.tables.relation(schema, name);
            let (table, index) =
                self.index(name, relation.ok_or_else(|| undefined_relation(name))?)?;
            self.check_index_owner(&table, name).map(|()| (table, index.0))
        };
        let ((owner, from), (mut table, oid)) = (find(parent)?, find(name)?);
        let (state, detail) = if table.partitioning.source_of(oid) == Some(from) {
            return Ok(None);
        } else if table.partitioning.copy_of(from).is_some() {
            let detail =
                format!("Another index is already attached for partition \"{}\".", table.name);
            (SqlState::ObjectNotInPrerequisiteState, detail)
        } else if table.partitioning.source_of(oid).is_some() {
            let detail = format!("Index \"{}\" is already attached to another index.", name.name);
            (SqlState::ObjectNotInPrerequisiteState, detail)
        } else if table.partitioning.parent() != Some(owner.id) {
            let detail = format!(
                "Index \"{}\" is not an index on any partition of table \"{}\".",
                name.name, owner.name
            );
            (SqlState::ObjectNotInPrerequisiteState, detail)
        } else if !is_copy_of_index(&owner, from, &table, oid)? {
            (SqlState::InvalidObjectDefinition, "The index definitions do not match.".to_owned())
        } else {
            table.partitioning.inherited.push(Inherited { oid, from });
            return Ok(Some(SchemaOp::AlterTable(Arc::new(table))));
        };
        let message = format!(
            "cannot attach index \"{}\" as a partition of index \"{}\"",
            name.name, parent.name
        );
        Err(SqlError::new(state, message).with_detail(detail))
    }

    /// Checks that a statement that names `table` may apply `alteration` to it, if it is a
    /// partition.
    pub(super) fn check_partition_action(
        &self,
        table: &TableDef,
        alteration: &TableAlteration,
    ) -> SqlResult<()> {
        let Some(parent) = table.partitioning.parent().and_then(|id| self.catalog.tables.get(id))
        else {
            return Ok(());
        };
        let inherited = |name: &str| parent.column(name).map(|at| &parent.columns[usize::from(at)]);
        let is_inherited_check = |name: &str| {
            let mut checks = table.constraints.checks.iter();
            checks.any(|of| of.name == name && table.partitioning.source_of(of.id.0).is_some())
        };
        let message = match alteration {
            TableAlteration::AddColumn(_) => {
                let message = "cannot add column to a partition";
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            TableAlteration::DropColumn { column, .. } if inherited(column).is_some() => {
                format!("cannot drop inherited column \"{column}\"")
            }
            TableAlteration::RenameColumn { from, .. } => {
                format!("cannot rename inherited column \"{from}\"")
            }
            TableAlteration::SetType(new) => {
                format!("cannot alter inherited column \"{}\"", new.column)
            }
            TableAlteration::DropNotNull { column }
                if inherited(column).is_some_and(|of| !of.nullable) =>
            {
                format!("column \"{column}\" is marked NOT NULL in parent table")
            }
            TableAlteration::RenameConstraint { from, .. } if is_inherited_check(from) => {
                format!("cannot rename inherited constraint \"{from}\"")
            }
            TableAlteration::SetDeferral { constraint, .. } => {
                return self.check_own_foreign_key(table, constraint);
            }
            _ => return Ok(()),
        };
        Err(SqlError::new(SqlState::InvalidTableDefinition, message))
    }

    /// Fails with 55000 if `name` is a foreign key that `table` has inherited.
    fn check_own_foreign_key(&self, table: &TableDef, name: &str) -> SqlResult<()> {
        let own = table.constraints.foreign_keys.iter().find(|key| key.name == name);
        let keys = std::iter::successors(own.map(|key| (table, key)), |(table, key)| {
            let source = table.partitioning.source_of(key.id.0)?;
            let parent = self.catalog.tables.get(table.partitioning.parent()?)?;
            let key = parent.constraints.foreign_keys.iter().find(|key| key.id.0 == source)?;
            Some((&**parent, key))
        });
        let Some((ancestor, original)) = keys.skip(1).last() else { return Ok(()) };
        let message = format!("cannot alter constraint \"{name}\" on relation \"{}\"", table.name);
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail(format!(
                "Constraint \"{name}\" is derived from constraint \"{}\" of relation \"{}\".",
                original.name, ancestor.name
            ))
            .with_hint("You may alter the constraint it derives from, instead."))
    }

    /// Checks that no remaining foreign key references an ancestor of the `dropped` partition,
    /// whose rows would vanish without a check. `is_gone` tells which tables the statement drops.
    pub(super) fn check_unreferenced(
        &self,
        dropped: &TableDef,
        is_gone: impl Fn(TableId) -> bool,
    ) -> SqlResult<()> {
        let referencing = dropped.referencing_tables().into_iter().filter(|id| !is_gone(*id));
        for table in referencing.filter_map(|id| self.catalog.tables.get(id)) {
            let mut keys = table.constraints.foreign_keys.iter();
            let Some(key) =
                keys.find(|key| dropped.is_referenced_by(key) && !is_gone(key.references))
            else {
                continue;
            };
            let (own, other) = (describe_relation(dropped), describe_relation(table));
            let message = format!("cannot drop {own} because other objects depend on it");
            return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(format!("constraint {} on {other} depends on {own}", key.name))
                .with_hint("Detach the partition first."));
        }
        Ok(())
    }
}

/// Makes the new `table` a partitioned table with the key `request`.
pub(super) fn set_partition_key(
    table: &mut TableDef,
    request: &PartitionKeyRequest,
) -> SqlResult<()> {
    let (mut columns, mut hidden) = (Vec::new(), Vec::new());
    for key in &request.keys {
        columns.push(match &key.expression {
            Some(expression) => expression_column(table, &mut hidden, expression),
            None => table.column(&key.column).ok_or_else(|| undefined_column(&key.column))?,
        });
    }
    if table.column(LEAF_KEY_COLUMN).is_some() {
        let message =
            format!("column name \"{LEAF_KEY_COLUMN}\" conflicts with a hidden column's name");
        return Err(SqlError::new(SqlState::DuplicateColumn, message));
    }
    hidden.push(ColumnDef { hidden: true, ..ColumnDef::plain(LEAF_KEY_COLUMN, SqlType::Uuid, -1) });
    table.columns.extend(hidden);
    table.partitioning.key = Some(PartitionKey { strategy: request.strategy, columns });
    check_column_count(table.columns.len())
}

/// Fails with `42P16` if the partition key of `table` reads the column at `position`, which the
/// statement would `verb`.
pub(super) fn check_not_in_key(
    table: &TableDef,
    position: ColumnIndex,
    verb: &str,
) -> SqlResult<()> {
    let computed = dependent_generated_columns(table, position);
    if !table.partition_columns().iter().any(|key| *key == position || computed.contains(key)) {
        return Ok(());
    }
    let message = format!(
        "cannot {verb} column \"{}\" because it is part of the partition key of relation \"{}\"",
        table.columns[usize::from(position)].name,
        table.name
    );
    Err(SqlError::new(SqlState::InvalidTableDefinition, message))
}

/// Checks that the partitions of `table` can each enforce its keys on their own.
///
/// # Errors
/// `0A000` for an exclusion constraint, and for a unique key that lacks a partition column.
pub(super) fn check_keys(table: &TableDef) -> SqlResult<()> {
    if table.has_primary_key() {
        check_key_covers(table, table.declared_key(), "PRIMARY KEY")?;
    }
    for index in &table.indexes {
        let kind = match index.exclusion.as_ref().map(|exclusion| exclusion.kind) {
            Some(ExclusionKind::Btree | ExclusionKind::Gist) => {
                let message = "exclusion constraints are not supported on partitioned tables";
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
            Some(ExclusionKind::PrimaryKey) => "PRIMARY KEY",
            None if !index.unique => continue,
            _ => "UNIQUE",
        };
        let columns: Vec<ColumnIndex> =
            index.declared_columns().iter().map(|of| of.column).collect();
        check_key_covers(table, &columns, kind)?;
    }
    Ok(())
}

fn check_key_covers(table: &TableDef, columns: &[ColumnIndex], kind: &str) -> SqlResult<()> {
    for key in table.partition_columns() {
        let (message, detail) = if table.is_expression(*key) {
            (
                format!("unsupported {kind} constraint with partition key definition"),
                format!(
                    "{kind} constraints cannot be used when partition keys include expressions."
                ),
            )
        } else if !columns.contains(key) {
            let (table, column) = (&table.name, &table.columns[usize::from(*key)].name);
            (
                "unique constraint on partitioned table must include all partitioning columns"
                    .into(),
                format!(
                    "{kind} constraint on table \"{table}\" lacks column \"{column}\" which is part of the partition key."
                ),
            )
        } else {
            continue;
        };
        return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail));
    }
    Ok(())
}

fn check_attachable(parent: &TableDef, table: &TableDef) -> SqlResult<()> {
    let is_temporary = |table: &TableDef| table.schema.starts_with(TEMPORARY_PREFIX);
    let message = if table.kind != RelationKind::Table {
        format!("\"{}\" is not a table", table.name)
    } else if table.is_partition() {
        format!("\"{}\" is already a partition", table.name)
    } else if parent.id == table.id || parent.partitioning.ancestors.contains(&table.id) {
        return Err(SqlError::new(SqlState::DuplicateTable, "circular inheritance not allowed")
            .with_detail(format!(
                "\"{}\" is already a child of \"{}\".",
                parent.name, table.name
            )));
    } else if is_temporary(parent) != is_temporary(table) {
        let [own, other] =
            [table, parent].map(|of| if is_temporary(of) { "temporary" } else { "permanent" });
        format!(
            "cannot attach a {own} relation as partition of {other} relation \"{}\"",
            parent.name
        )
    } else {
        return Ok(());
    };
    Err(SqlError::new(SqlState::WrongObjectType, message))
}

/// Checks that `table` has exactly the visible columns of `parent`, in any order.
fn check_same_columns(parent: &TableDef, table: &TableDef) -> SqlResult<()> {
    let mismatch = |message: String| SqlError::new(SqlState::DatatypeMismatch, message);
    let find = |table: &'_ TableDef, name: &str| {
        table.columns.iter().find(|column| !column.hidden && column.name == name).cloned()
    };
    for ColumnDef { name, .. } in table.columns.iter().filter(|column| !column.hidden) {
        if find(parent, name).is_none() {
            let (table, parent) = (&table.name, &parent.name);
            return Err(mismatch(format!(
                "table \"{table}\" contains column \"{name}\" not found in parent \"{parent}\""
            ))
            .with_detail("The new partition may contain only the columns present in parent."));
        }
    }
    let type_of =
        |of: &ColumnDef| (of.ty.info().oid, of.typmod, of.domain.as_ref().map(|of| of.type_oid()));
    for wanted in parent.columns.iter().filter(|column| !column.hidden) {
        let name = &wanted.name;
        return Err(mismatch(match find(table, name) {
            None => format!("child table is missing column \"{name}\""),
            Some(own) if type_of(&own) != type_of(wanted) => {
                format!("child table \"{}\" has different type for column \"{name}\"", table.name)
            }
            Some(own) if own.ty.collation_oid() != wanted.ty.collation_oid() => {
                let message = format!(
                    "child table \"{}\" has different collation for column \"{name}\"",
                    table.name
                );
                return Err(SqlError::new(SqlState::CollationMismatch, message));
            }
            Some(own) if own.nullable && !wanted.nullable => {
                format!("column \"{name}\" in child table must be marked NOT NULL")
            }
            Some(own) if own.generated.is_some() != wanted.generated.is_some() => {
                let negation = if own.generated.is_some() { " not" } else { "" };
                format!("column \"{name}\" in child table must{negation} be a generated column")
            }
            Some(_) => continue,
        }));
    }
    Ok(())
}

/// Returns all partitions below `table`, each before its own partitions. `find` looks tables up.
pub fn descendants(table: &TableDef, find: &dyn Fn(TableId) -> Option<TableRef>) -> Vec<TableRef> {
    let mut all = Vec::new();
    for partition in table.partitioning.partitions.iter().filter_map(|of| find(of.table)) {
        let below = descendants(&partition, find);
        all.push(partition);
        all.extend(below);
    }
    all
}
