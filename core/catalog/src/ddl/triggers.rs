//! Changes of triggers, and their dependencies on functions and columns.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;
use basalt_types::trigger::{TriggerDef, TriggerFiring};

use super::SchemaOp;
use super::check_name;
use super::comments::{Comment, PG_TRIGGER};
use super::drop::{describe_relation, describe_trigger};
use super::request::{ObjectName, TriggerChange};
use super::resolve::Resolver;
use crate::catalog::{Access, Catalog};
use crate::stored_tree::column_names;

impl Resolver<'_> {
    pub(super) fn change_trigger(
        &mut self,
        name: &ObjectName,
        change: &TriggerChange,
    ) -> SqlResult<Option<SchemaOp>> {
        let existing = self.table(&name.schema, &name.name)?.clone();
        let mut table = TableDef { version: self.version, ..TableDef::clone(&existing) };
        self.catalog.check(
            self.requester,
            match change {
                TriggerChange::Create { .. } => Access::Relation(&existing, Privileges::TRIGGER),
                _ => Access::OwnTable(&existing),
            },
        )?;
        match change {
            TriggerChange::Create { version, .. } if *version != existing.version => {
                return Err(SqlError::table_changed().with_table(&name.schema, &name.name));
            }
            TriggerChange::Create { def, or_replace, .. } => {
                // Each partition gets a copy of a row trigger.
                let find = |id| self.catalog.tables.get(id).cloned();
                for partition in
                    super::partitions::descendants(&table, &find).iter().filter(|_| def.is_per_row)
                {
                    let access = Access::Relation(partition, Privileges::TRIGGER);
                    self.catalog.check(self.requester, access)?;
                }
                self.create_trigger(&mut table, def, *or_replace)?
            }
            TriggerChange::Drop { name, if_exists: true } if position(&table, name).is_err() => {
                let reason =
                    format!("trigger \"{name}\" for relation \"{}\" does not exist", table.name);
                self.skip(SqlState::SuccessfulCompletion, reason);
                return Ok(None);
            }
            TriggerChange::Drop { name, .. } => {
                let at = position(&table, name)?;
                table.constraints.triggers.remove(at);
            }
            TriggerChange::Rename { name, to } => {
                let at = position(&table, name)?;
                check_name(to)?;
                if position(&table, to).is_ok_and(|other| other != at) {
                    return Err(duplicate_trigger(&table, to));
                }
                table.constraints.triggers[at].name.clone_from(to);
            }
            TriggerChange::Comment { name, text } => {
                let oid = table.constraints.triggers[position(&table, name)?].oid;
                let text = text.clone().filter(|text| !text.is_empty());
                return Ok(Some(SchemaOp::PutComment(Comment { class: PG_TRIGGER, oid, text })));
            }
        }
        table.constraints.triggers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Some(SchemaOp::AlterTable(Arc::new(table))))
    }

    fn create_trigger(
        &mut self,
        table: &mut TableDef,
        def: &TriggerDef,
        or_replace: bool,
    ) -> SqlResult<()> {
        check_name(&def.name)?;
        if self.catalog.functions.callable(def.function).is_none() {
            let message = format!("function with OID {} does not exist", def.function);
            return Err(SqlError::new(SqlState::UndefinedFunction, message));
        }
        let oid = match position(table, &def.name) {
            Ok(_) if !or_replace => return Err(duplicate_trigger(table, &def.name)),
            Ok(at) if table.constraints.triggers[at].constraint.is_some() => {
                let message = format!(
                    "trigger \"{}\" for relation \"{}\" is a constraint trigger",
                    def.name, table.name
                );
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            Ok(at)
                if table.partitioning.source_of(table.constraints.triggers[at].oid).is_some() =>
            {
                let message = format!(
                    "trigger \"{}\" for relation \"{}\" is an internal or a child trigger",
                    def.name, table.name
                );
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            Ok(at) => table.constraints.triggers.remove(at).oid,
            Err(_) => self.allocate_oid(),
        };
        table.constraints.triggers.push(TriggerDef { oid, ..def.clone() });
        Ok(())
    }

    /// Drops the triggers that mention `column`, which is about to be dropped.
    ///
    /// # Errors
    /// `2BP01` if there is one and `cascade` is not set.
    pub(super) fn drop_triggers_of_column(
        &mut self,
        table: &mut TableDef,
        column: &str,
        cascade: bool,
    ) -> SqlResult<()> {
        let depends_on = format!("column {column} of {}", describe_relation(table));
        let catalog = self.catalog;
        let triggers =
            table.constraints.triggers.iter().filter(|def| mentions_column(catalog, def, column));
        let objects = triggers.map(|def| describe_trigger(table, def)).collect();
        self.drop_described(&depends_on, objects, cascade)?;
        table.constraints.triggers.retain(|def| !mentions_column(catalog, def, column));
        Ok(())
    }
}

fn position(table: &TableDef, name: &str) -> SqlResult<usize> {
    table.constraints.triggers.iter().position(|def| def.name == name).ok_or_else(|| {
        let message = format!("trigger \"{name}\" for table \"{}\" does not exist", table.name);
        SqlError::new(SqlState::UndefinedObject, message)
    })
}

pub(super) fn duplicate_trigger(table: &TableDef, name: &str) -> SqlError {
    let message = format!("trigger \"{name}\" for relation \"{}\" already exists", table.name);
    SqlError::new(SqlState::DuplicateObject, message)
}

/// Enables or disables the trigger `name`, or all triggers for `None`.
pub(super) fn set_firing(
    table: &mut TableDef,
    name: Option<&str>,
    firing: TriggerFiring,
) -> SqlResult<()> {
    name.map(|name| position(table, name)).transpose()?;
    let triggers = table.constraints.triggers.iter_mut();
    triggers
        .filter(|def| name.is_none_or(|name| def.name == name))
        .for_each(|def| def.firing = firing);
    Ok(())
}

/// Enables or disables all triggers of `table`, and the foreign keys that its changes affect, which
/// are system triggers in PostgreSQL.
///
/// # Errors
/// If there are such keys, 42501 unless `user` is a superuser, and 0A000 for disabling those of a
/// partitioned table.
pub(super) fn enable_all(
    table: &mut TableDef,
    is_enabled: bool,
    catalog: &Catalog,
    user: UserId,
) -> SqlResult<()> {
    let children = table.referencing_tables().into_iter().filter_map(|id| catalog.by_id(id));
    let incoming = children
        .flat_map(|child| &child.constraints.foreign_keys)
        .filter(|key| table.is_referenced_by(key));
    let keys: Vec<_> = table.constraints.foreign_keys.iter().chain(incoming).collect();
    if let Some(key) = keys.first() {
        if !catalog.is_superuser(user) {
            let message = format!("permission denied: \"{}\" is a system trigger", key.name);
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        if table.is_partitioned() && !is_enabled {
            return Err(SqlError::unsupported("disabling the foreign keys of a partitioned table")
                .with_hint("Disable the triggers of each partition."));
        }
    }
    table.constraints.disabled_keys =
        keys.iter().filter(|_| !is_enabled).map(|key| key.id).collect();
    set_firing(
        table,
        None,
        if is_enabled { TriggerFiring::Origin } else { TriggerFiring::Disabled },
    )
}

/// Returns whether the `UPDATE OF` list or the condition of the trigger `def` has `column`.
pub(super) fn mentions_column(catalog: &Catalog, def: &TriggerDef, column: &str) -> bool {
    def.columns.iter().any(|name| name == column)
        || def.condition.iter().any(|when| column_names(&when.tree, catalog).contains(&column))
}

/// Fails with `0A000` if a trigger mentions `column`, whose type is about to change.
pub(super) fn check_type_change(
    catalog: &Catalog,
    table: &TableDef,
    column: &str,
) -> SqlResult<()> {
    let Some(def) =
        table.constraints.triggers.iter().find(|def| mentions_column(catalog, def, column))
    else {
        return Ok(());
    };
    let message = "cannot alter type of a column used in a trigger definition";
    Err(SqlError::new(SqlState::FeatureNotSupported, message)
        .with_detail(format!("{} depends on column \"{column}\"", describe_trigger(table, def))))
}
