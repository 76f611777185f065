//! The indexes, constraints and row triggers that a partition inherits from its parent.
//!
//! A partition has a copy of each, [linked](basalt_types::partition::Inherited) to the original.
//! Statements on the partition therefore need not know about the parent. An object that the
//! partition already has is adopted as the copy if it is equivalent.

use basalt_base::{IndexId, SqlError, SqlResult, SqlState};
use basalt_expr::index_expression::unfilled_column;
use basalt_types::partition::Inherited;
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, ForeignKeyDef, IndexDef, TableDef};
use basalt_types::trigger::TriggerDef;

use super::constraints::{check_condition, drop_indexes, generation_expr};
use super::partition_bounds::{same_column, translate_columns};
use super::relation_names::NameAllocator;
use super::resolve::{check_index_count, expression_column};
use super::table_builder::TableBuilder;
use super::{CheckRequest, ForeignKeyRequest, IndexExpression, ObjectName, Resolver};
use crate::index_deparse::column_names;

/// A partition's view of a change of its parent.
#[derive(Clone, Copy)]
pub(super) struct ParentChange<'a> {
    /// The parent's definition when the partition was last brought up to date, or `None` if the
    /// partition is being added.
    pub old: Option<&'a TableDef>,
    pub new: &'a TableDef,
    /// Whether an existing table is being attached, which must already have the `CHECK`
    /// constraints.
    pub is_attach: bool,
}

impl ParentChange<'_> {
    /// Returns whether the parent's object `oid` is new to the partition.
    pub fn adds(&self, oid: u32) -> bool {
        self.old.is_none_or(|old| !has_object(old, oid))
    }
}

/// Returns whether `table` has the index, constraint or trigger `oid`.
pub(super) fn has_object(table: &TableDef, oid: u32) -> bool {
    let constraints = &table.constraints;
    table.has_primary_key() && table.primary_key_id.0 == oid
        || table.has_index(IndexId(oid))
        || constraints.checks.iter().any(|check| check.id.0 == oid)
        || constraints.foreign_keys.iter().any(|key| key.id.0 == oid)
        || constraints.triggers.iter().any(|trigger| trigger.oid == oid)
}

impl Resolver<'_> {
    /// Applies the parent's `change` to the objects of the partition in `builder`.
    pub(super) fn inherit_objects(
        &mut self,
        builder: &mut TableBuilder,
        change: ParentChange<'_>,
    ) -> SqlResult<()> {
        let parent = change.new;
        let links = &mut builder.table.partitioning.inherited;
        let orphans: Vec<Inherited> =
            links.extract_if(.., |link| !has_object(parent, link.from)).collect();
        orphans.into_iter().try_for_each(|link| self.drop_copy(builder, link.oid))?;
        if parent.has_primary_key() && change.adds(parent.primary_key_id.0) {
            self.inherit_primary_key(builder, parent)?;
        }
        for index in parent.declared_indexes().iter().filter(|index| change.adds(index.id.0)) {
            self.inherit_index(builder, parent, index)?;
        }
        for check in &parent.constraints.checks {
            self.inherit_check(builder, change, check)?;
        }
        for key in &parent.constraints.foreign_keys {
            self.inherit_foreign_key(builder, change, key)?;
        }
        for trigger in parent.constraints.triggers.iter().filter(|trigger| trigger.is_per_row) {
            self.inherit_trigger(&mut builder.table, change, trigger)?;
        }
        let constraints = &mut builder.table.constraints;
        constraints.checks.sort_by(|a, b| a.name.cmp(&b.name));
        constraints.triggers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// Drops the object `oid`, unless the statement has already dropped it.
    fn drop_copy(&mut self, builder: &mut TableBuilder, oid: u32) -> SqlResult<()> {
        let description = format!("an index of {}", super::describe_relation(&builder.table));
        self.drop_dependent_foreign_keys(builder, IndexId(oid), &description, &description, false)?;
        if builder.table.has_primary_key() && builder.table.primary_key_id.0 == oid {
            return self.drop_primary_key(builder);
        }
        let table = &mut builder.table;
        let before = table.constraints.foreign_keys.clone();
        drop_indexes(table, |index| index.id.0 == oid);
        table.constraints.checks.retain(|check| check.id.0 != oid);
        table.constraints.foreign_keys.retain(|key| key.id.0 != oid);
        table.constraints.triggers.retain(|trigger| trigger.oid != oid);
        self.remove_back_references(builder, &before);
        Ok(())
    }

    fn inherit_primary_key(
        &mut self,
        builder: &mut TableBuilder,
        parent: &TableDef,
    ) -> SqlResult<()> {
        let from = parent.primary_key_id.0;
        if !is_copy_of_index(parent, from, &builder.table, builder.table.primary_key_id.0)? {
            let columns = same_columns(parent, parent.declared_key(), &builder.table);
            self.set_primary_key(builder, &columns, None)?;
            builder.table.constraints.key_include =
                same_columns(parent, &parent.constraints.key_include, &builder.table);
            builder.table.primary_key_id = IndexId(self.allocate_oid());
        }
        let oid = builder.table.primary_key_id.0;
        builder.table.partitioning.inherited.push(Inherited { oid, from });
        Ok(())
    }

    fn inherit_index(
        &mut self,
        builder: &mut TableBuilder,
        parent: &TableDef,
        index: &IndexDef,
    ) -> SqlResult<()> {
        let (table, from) = (&builder.table, index.id.0);
        let (mut copy, hidden) = translate_index(parent, index, table)?;
        let is_free = |own: &&IndexDef| table.partitioning.source_of(own.id.0).is_none();
        let adopted = table.indexes.iter().filter(is_free).find(|own| is_equivalent(own, &copy));
        let oid = match adopted {
            Some(own) => own.id.0,
            None => {
                let mut names = NameAllocator::new(&self.catalog.tables, &table.schema);
                table.indexes.iter().for_each(|own| names.reserve(&own.name));
                let keys = index.declared_columns().iter().map(|key| key.column);
                let columns =
                    column_names(parent, keys.chain(index.include.iter().copied())).join("_");
                copy.name = match index.is_deferrable_primary_key() {
                    true => table.primary_key_name.clone(),
                    false => names.choose(
                        &table.name,
                        &columns,
                        if index.is_constraint { "key" } else { "idx" },
                    ),
                };
                copy.id = IndexId(self.allocate_oid());
                let oid = copy.id.0;
                self.add_index(builder, copy, hidden)?;
                oid
            }
        };
        builder.table.partitioning.inherited.push(Inherited { oid, from });
        Ok(())
    }

    /// Adds `index` to the table in `builder`, together with the `hidden` columns that it needs.
    pub(super) fn add_index(
        &self,
        builder: &mut TableBuilder,
        index: IndexDef,
        hidden: Vec<ColumnDef>,
    ) -> SqlResult<()> {
        for column in hidden {
            builder.add_expression_column(column)?;
        }
        // The index may share a column with an invalid one, whose build has not finished.
        builder.has_unfilled_index |= unfilled_column(&builder.table, &index).is_some();
        builder.needs_validation |= index.is_deferrable_primary_key()
            || index.columns.iter().any(|key| builder.table.is_unchecked_expression(key.column));
        self.push_index(&mut builder.table, index)?;
        check_index_count(&builder.table)
    }

    fn inherit_check(
        &mut self,
        builder: &mut TableBuilder,
        change: ParentChange<'_>,
        check: &CheckDef,
    ) -> SqlResult<()> {
        let table = &mut builder.table;
        if change.adds(check.id.0) {
            let condition =
                translate_columns(check_condition(check)?, change.new, table).to_bytes();
            let (name, mismatch) =
                (&check.name, |message| SqlError::new(SqlState::DatatypeMismatch, message));
            match table.constraints.checks.iter().find(|own| own.name == *name) {
                Some(own) if own.condition == condition => {}
                Some(_) => {
                    let table = &table.name;
                    return Err(mismatch(format!(
                        "child table \"{table}\" has different definition for check constraint \"{name}\""
                    )));
                }
                None if change.is_attach => {
                    return Err(mismatch(format!("child table is missing constraint \"{name}\"")));
                }
                None => {
                    let calls = check.calls.clone();
                    self.add_checks(
                        table,
                        &[CheckRequest { name: Some(name.clone()), condition, calls }],
                    )?;
                    let added = table.constraints.checks.iter_mut().filter(|own| own.name == *name);
                    added.for_each(|own| own.is_validated = false);
                }
            }
            let own = table.constraints.checks.iter().filter(|own| own.name == *name);
            table
                .partitioning
                .inherited
                .extend(own.map(|own| Inherited { oid: own.id.0, from: check.id.0 }));
        }
        let oid = table.partitioning.copy_of(check.id.0);
        if let Some(copy) = table.constraints.checks.iter_mut().find(|own| Some(own.id.0) == oid) {
            builder.needs_validation |= check.is_validated && !copy.is_validated;
            copy.is_validated |= check.is_validated;
            copy.name.clone_from(&check.name);
        }
        Ok(())
    }

    fn inherit_foreign_key(
        &mut self,
        builder: &mut TableBuilder,
        change: ParentChange<'_>,
        key: &ForeignKeyDef,
    ) -> SqlResult<()> {
        if change.adds(key.id.0) {
            let table = &builder.table;
            let columns = same_columns(change.new, &key.columns, table);
            let is_adoptable = |own: &&ForeignKeyDef| {
                let (id, name, columns) = (own.id, own.name.clone(), columns.clone());
                table.partitioning.source_of(id.0).is_none()
                    && **own == ForeignKeyDef { id, name, columns, ..key.clone() }
            };
            let adopted =
                table.constraints.foreign_keys.iter().find(is_adoptable).map(|own| own.id.0);
            let oid = adopted.map_or_else(|| self.copy_foreign_key(builder, key, columns), Ok)?;
            builder.table.partitioning.inherited.push(Inherited { oid, from: key.id.0 });
        }
        let oid = builder.table.partitioning.copy_of(key.id.0);
        let copies = builder.table.constraints.foreign_keys.iter_mut();
        copies.filter(|own| Some(own.id.0) == oid).for_each(|copy| copy.deferral = key.deferral);
        Ok(())
    }

    /// Adds a copy of `key` on `columns` to the table in `builder`, and returns its OID.
    fn copy_foreign_key(
        &mut self,
        builder: &mut TableBuilder,
        key: &ForeignKeyDef,
        columns: Vec<ColumnIndex>,
    ) -> SqlResult<u32> {
        let referenced = match key.references == builder.table.id {
            true => Some(&builder.table),
            false => self.catalog.tables.get(key.references).map(|table| &**table),
        };
        let referenced =
            referenced.ok_or_else(|| SqlError::internal("a referenced table is missing"))?;
        let is_taken = builder.table.constraint_names().any(|name| name == key.name);
        let name_of = |at: &ColumnIndex| referenced.columns[usize::from(*at)].name.clone();
        let request = ForeignKeyRequest {
            name: (!is_taken).then(|| key.name.clone()),
            columns,
            references: ObjectName {
                schema: referenced.schema.clone(),
                name: referenced.name.clone(),
            },
            referenced: key.referenced.iter().map(name_of).collect(),
            on_delete: key.on_delete,
            on_update: key.on_update,
            match_full: key.match_full,
            deferral: key.deferral,
            delete_sets: key.delete_sets.clone(),
        };
        let referenced = self.add_foreign_key(&mut builder.table, &request)?;
        builder.alter_related_table(referenced);
        Ok(builder.table.constraints.foreign_keys.last().map_or(0, |copy| copy.id.0))
    }

    fn inherit_trigger(
        &mut self,
        table: &mut TableDef,
        change: ParentChange<'_>,
        trigger: &TriggerDef,
    ) -> SqlResult<()> {
        let mut before = change.old.iter().flat_map(|old| &old.constraints.triggers);
        let before = before.find(|old| old.oid == trigger.oid);
        if before == Some(trigger) {
            return Ok(());
        }
        let oid = table.partitioning.copy_of(trigger.oid).unwrap_or_else(|| {
            let oid = self.allocate_oid();
            table.partitioning.inherited.push(Inherited { oid, from: trigger.oid });
            oid
        });
        let replaced = table.constraints.triggers.extract_if(.., |own| own.oid == oid).last();
        if table.constraints.triggers.iter().any(|own| own.name == trigger.name) {
            return Err(super::triggers::duplicate_trigger(table, &trigger.name));
        }
        // A copy that was enabled or disabled on its own stays so.
        let kept = replaced.filter(|_| before.is_some_and(|old| old.firing == trigger.firing));
        let firing = kept.map_or(trigger.firing, |own| own.firing);
        table.constraints.triggers.push(TriggerDef { oid, firing, ..trigger.clone() });
        Ok(())
    }
}

fn same_columns(parent: &TableDef, columns: &[ColumnIndex], table: &TableDef) -> Vec<ColumnIndex> {
    columns.iter().map(|at| same_column(parent, *at, table)).collect()
}

/// Returns `index` of `parent` over the columns of its partition `table`, and the hidden columns
/// that must be appended to that table for it.
fn translate_index(
    parent: &TableDef,
    index: &IndexDef,
    table: &TableDef,
) -> SqlResult<(IndexDef, Vec<ColumnDef>)> {
    let (mut copy, mut hidden) = (index.clone(), Vec::new());
    for key in &mut copy.columns {
        let column = &parent.columns[usize::from(key.column)];
        key.column = match generation_expr(column)?.filter(|_| column.hidden) {
            Some(value) => {
                let value = translate_columns(value, parent, table).to_bytes();
                let (ty, typmod, calls) = (column.ty, column.typmod, column.calls.clone());
                expression_column(table, &mut hidden, &IndexExpression { value, ty, typmod, calls })
            }
            None => same_column(parent, key.column, table),
        };
    }
    copy.include = same_columns(parent, &index.include, table);
    Ok((copy, hidden))
}

/// Returns whether the index `own` can take the place of `copy`.
fn is_equivalent(own: &IndexDef, copy: &IndexDef) -> bool {
    let is_constraint = own.is_constraint || copy.is_constraint;
    let mut copy = IndexDef { id: own.id, name: own.name.clone(), is_constraint, ..copy.clone() };
    copy.options.parameters.clone_from(&own.options.parameters);
    *own == copy
}

/// Returns whether the index `oid` of `table` is equivalent to the index `from` of its `parent`.
/// Either may be a primary key.
pub(super) fn is_copy_of_index(
    parent: &TableDef,
    from: u32,
    table: &TableDef,
    oid: u32,
) -> SqlResult<bool> {
    let Some(index) = parent.declared_indexes().iter().find(|index| index.id.0 == from) else {
        return Ok(parent.has_primary_key()
            && table.has_primary_key()
            && table.primary_key_id.0 == oid
            && table.constraints.key_include
                == same_columns(parent, &parent.constraints.key_include, table)
            && table.declared_key() == same_columns(parent, parent.declared_key(), table));
    };
    let (copy, _) = translate_index(parent, index, table)?;
    Ok(table.declared_indexes().iter().any(|own| own.id.0 == oid && is_equivalent(own, &copy)))
}

/// Returns the error for dropping the object `link.oid` of the partition `table`, which is a copy
/// of one that its `parent` still has. `table` is the definition before the drop.
pub(super) fn inherited_object_error(
    parent: &TableDef,
    table: &TableDef,
    link: Inherited,
) -> SqlError {
    let describe = |table: &TableDef, oid: u32| {
        let mut indexes = table.declared_indexes().iter();
        let index = indexes.find(|index| index.id.0 == oid && !index.is_constraint);
        let trigger = table.constraints.triggers.iter().find(|trigger| trigger.oid == oid);
        let trigger = trigger.map(|trigger| super::drop::describe_trigger(table, trigger));
        index.map(|index| format!("index {}", index.name)).or(trigger)
    };
    if let (Some(copy), Some(original)) = (describe(table, link.oid), describe(parent, link.from)) {
        let message = format!("cannot drop {copy} because {original} requires it");
        return SqlError::new(SqlState::DependentObjectsStillExist, message)
            .with_hint(format!("You can drop {original} instead."));
    }
    let indexes = table.indexes.iter().map(|of| (of.id.0, &of.name));
    let checks = table.constraints.checks.iter().map(|of| (of.id.0, &of.name));
    let keys = table.constraints.foreign_keys.iter().map(|of| (of.id.0, &of.name));
    let found = indexes.chain(checks).chain(keys).find(|(oid, _)| *oid == link.oid);
    let name = found.map_or(&table.primary_key_name, |(_, name)| name);
    let message =
        format!("cannot drop inherited constraint \"{name}\" of relation \"{}\"", table.name);
    SqlError::new(SqlState::InvalidTableDefinition, message)
}
