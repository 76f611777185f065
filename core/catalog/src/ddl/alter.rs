//! `ALTER TABLE`: builds a table's new definition one action at a time. [`TableBuilder`] then
//! determines whether existing rows must be validated or rewritten.

use basalt_base::{IndexId, SqlError, SqlResult, SqlState};
use basalt_types::SqlType;
use basalt_types::index_options::change_options;
use basalt_types::schema::{ColumnIndex, Identity, IndexDef, RelationKind, TableDef};
use basalt_types::sequence::SequenceOptions;

use super::constraints::{
    check_condition, dependent_generated_columns, drop_indexes, indexes_of_column, reads_column,
    set_deferral,
};
use super::drop::describe_relation;
use super::readers::TablePart;
use super::relation_names::NameAllocator;
use super::resolve::{
    HIDDEN_KEY_COLUMN, add_hidden_key, check_column, check_key, check_relation_name,
    check_table_column_name, hidden_key_value, undefined_column, undefined_table_column,
};
use super::table_builder::{ColumnValueSource, TableBuilder};
use super::{
    AddedColumn, AlterSequenceRequest, AlterTableRequest, ColumnSequence, ColumnTypeChange,
    DropOptions, IndexExpression, Resolver, SchemaOp, TableAlteration, check_name,
};

impl Resolver<'_> {
    pub(super) fn alter_table(
        &mut self,
        request: &AlterTableRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let AlterTableRequest { schema, name, if_exists, expected_version, alterations, .. } =
            request;
        if *if_exists && self.catalog.tables.by_name(schema, name).is_none() {
            let reason = format!("relation \"{name}\" does not exist");
            self.skip(SqlState::SuccessfulCompletion, reason);
            return Ok(None);
        }
        let existing = self.table(schema, name)?.version;
        let table = self.table_to_alter(schema, name)?;
        if expected_version.is_some_and(|version| version != existing) {
            return Err(SqlError::table_changed().with_table(schema, name));
        }
        alterations.iter().try_for_each(|action| self.check_partition_action(&table, action))?;
        let mut builder = TableBuilder::new(table);
        if !self.apply_all(&mut builder, alterations)? {
            return Ok(None);
        }
        builder.finish(self).map(Some)
    }

    /// Applies `alterations` to the builder. Returns `false` if all of them were no-ops.
    pub(super) fn apply_all(
        &mut self,
        builder: &mut TableBuilder,
        alterations: &[TableAlteration],
    ) -> SqlResult<bool> {
        let mut changed = false;
        for alteration in alterations {
            check_relation_kind(&builder.table, alteration)?;
            changed |= self.apply(builder, alteration)?;
        }
        Ok(changed)
    }

    /// Applies one `ALTER TABLE` action to the builder. Returns `false` if the action was a no-op.
    fn apply(
        &mut self,
        builder: &mut TableBuilder,
        alteration: &TableAlteration,
    ) -> SqlResult<bool> {
        let table = &mut builder.table;
        match alteration {
            TableAlteration::RenameTo(to) => {
                self.check_create_in(&table.schema)?;
                check_relation_name(to)?;
                table.name = NameAllocator::new(&self.catalog.tables, &table.schema).claim(to)?;
                self.check_row_type_name(table)?;
            }
            TableAlteration::RenameColumn { from, to } => rename_column(table, from, to)?,
            TableAlteration::RenameConstraint { from, to } => {
                self.rename_constraint(table, from, to)?;
            }
            TableAlteration::AddColumn(added) => return self.add_column(builder, added),
            TableAlteration::DropColumn { column, if_exists, cascade } => {
                return self.drop_column(
                    builder,
                    column,
                    DropOptions { if_exists: *if_exists, cascade: *cascade },
                );
            }
            TableAlteration::SetDefault { column, default } => {
                let position =
                    table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
                table.columns[usize::from(position)].default.clone_from(default);
            }
            TableAlteration::SetNotNull { column } => {
                let position =
                    table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
                let column = &mut table.columns[usize::from(position)];
                builder.needs_validation |= column.nullable;
                column.nullable = false;
            }
            TableAlteration::DropNotNull { column } => drop_not_null(table, column)?,
            TableAlteration::SetType(new) => self.set_type(builder, new)?,
            TableAlteration::RefreshExpressions(new) => replace_expressions(builder, new)?,
            TableAlteration::RebindCalls { columns, checks } => {
                super::inlined_calls::rebind_calls(table, columns, checks);
            }
            TableAlteration::AddIdentity { column, identity, sequence, options } => {
                self.add_identity(builder, column, *identity, sequence.clone(), options)?;
            }
            TableAlteration::AlterIdentity { column, identity, options } => {
                self.alter_identity(builder, column, *identity, options)?;
            }
            TableAlteration::DropIdentity { column, if_exists } => {
                return self.drop_identity(builder, column, *if_exists);
            }
            TableAlteration::AddConstraint(request) => self.add_constraint(builder, request)?,
            TableAlteration::DropConstraint { name, if_exists, cascade } => {
                return self.drop_constraint(
                    builder,
                    name,
                    DropOptions { if_exists: *if_exists, cascade: *cascade },
                );
            }
            TableAlteration::ValidateConstraint(name) => return set_validity(builder, name, true),
            TableAlteration::InvalidateConstraint(name) => {
                return set_validity(builder, name, false);
            }
            TableAlteration::SetDeferral { constraint, deferral } => {
                set_deferral(table, constraint, *deferral)?
            }
            TableAlteration::DropExpression { column, if_exists } => {
                return self.drop_expression(table, column, *if_exists);
            }
            TableAlteration::SetDistribution(to) => self.set_distribution(builder, to)?,
            TableAlteration::SetEngine(to) => {
                builder.has_new_engine |= std::mem::replace(&mut table.engine, *to) != *to;
            }
            TableAlteration::SetTriggerFiring { name, firing } => {
                super::triggers::set_firing(table, name.as_deref(), *firing)?
            }
            TableAlteration::EnableAllTriggers(to) => {
                super::triggers::enable_all(table, *to, self.catalog, self.requester)?
            }
            TableAlteration::EnableRowSecurity(to) => table.security.is_enabled = *to,
            TableAlteration::ForceRowSecurity(to) => table.security.is_forced = *to,
            TableAlteration::SetViewOptions { options, is_reset } => {
                super::views::set_options(table, *options, *is_reset)?;
            }
            TableAlteration::SetReplicaIdentity(to) => self.set_replica_identity(table, to)?,
            TableAlteration::SetOptions { set, reset } => {
                change_options(&mut table.options, set, reset)
            }
            TableAlteration::SetExpiry(to) => self.set_expiry(table, to.as_ref())?,
            TableAlteration::SetPopulated(to) => return set_populated(table, *to),
            TableAlteration::OwnerTo(owner) => {
                self.set_table_owner(table, *owner)?;
                self.update_owned_sequences(builder);
            }
            TableAlteration::SetSchema(to) => {
                self.move_to_schema(table, to)?;
                self.update_owned_sequences(builder);
            }
        }
        Ok(true)
    }

    /// Updates the sequences owned by the table's columns to match the table's new schema and
    /// owner.
    fn update_owned_sequences(&self, builder: &mut TableBuilder) {
        for sequence in self.owned_sequences(builder.table.id) {
            let (schema, owner) = (builder.table.schema.clone(), builder.table.owner);
            // An earlier action may have changed the sequence's type.
            let sequence = builder.related_table(sequence.id).unwrap_or(sequence).clone();
            builder.alter_related_table(Some(TableDef {
                schema,
                owner,
                version: self.version,
                ..sequence
            }));
        }
    }

    fn add_column(&mut self, builder: &mut TableBuilder, added: &AddedColumn) -> SqlResult<bool> {
        let AddedColumn { column, value, sequence, if_not_exists } = added;
        check_column(column)?;
        check_table_column_name(&column.name)?;
        if builder.table.column(&column.name).is_some() {
            let error = duplicate_column(&column.name, &builder.table);
            if !if_not_exists {
                return Err(error);
            }
            self.skip(error.state, error.message);
            return Ok(false);
        }
        let mut column = column.clone();
        self.refresh_column_type(&mut column)?;
        let values = match value {
            Some(value) => ColumnValueSource::from_expr(value.clone(), &column)?,
            None => ColumnValueSource::Null,
        };
        builder.needs_validation |= column.domain.is_some();
        let position = builder.add_column(column, values)?;
        if let Some(sequence) = sequence {
            let sequence = ColumnSequence { column: position, ..sequence.clone() };
            let sequence = self.create_column_sequence(&mut builder.table, &sequence)?;
            builder.set_values(position, ColumnValueSource::Sequence(sequence.id));
            builder.related_ops.push(SchemaOp::CreateTable(sequence.into()));
        }
        Ok(true)
    }

    /// Returns the definition of a new sequence for a `SERIAL` or identity column of an existing
    /// table, and sets the column's default to use the sequence.
    fn create_column_sequence(
        &mut self,
        table: &mut TableDef,
        request: &ColumnSequence,
    ) -> SqlResult<TableDef> {
        self.check_create_in(&table.schema)?;
        let tables = &self.catalog.tables;
        let schema = table.schema.clone();
        let mut names = NameAllocator::new(tables, &schema);
        self.column_sequence(table, request, &mut names)
    }

    /// Drops a column together with the constraints, indexes and sequences that depend on it.
    /// Returns `false` if the column does not exist and `if_exists` is set.
    fn drop_column(
        &mut self,
        builder: &mut TableBuilder,
        name: &str,
        options: DropOptions,
    ) -> SqlResult<bool> {
        let DropOptions { if_exists, cascade } = options;
        let Some(position) = builder.table.column(name).filter(|_| !name.is_empty()) else {
            let error = undefined_table_column(name, &builder.table);
            if !if_exists {
                return Err(error);
            }
            self.skip(SqlState::SuccessfulCompletion, error.message);
            return Ok(false);
        };
        super::partitions::check_not_in_key(&builder.table, position, "drop")?;
        self.drop_dependents(builder, position, cascade)?;
        if builder.table.distribution_columns().contains(&position) {
            builder.table.has_default_distribution_key = true;
        }
        if builder.table.primary_key_uses(position) {
            self.drop_primary_key(builder)?;
        }
        self.drop_column_and_sequences(builder, position);
        Ok(true)
    }

    /// Drops a column and its owned sequences. All other dependent objects must already have been
    /// dropped.
    fn drop_column_and_sequences(&self, builder: &mut TableBuilder, position: ColumnIndex) {
        self.drop_owned_sequences(builder, position);
        builder.drop_column(position);
    }

    /// Drops the views, generated columns, constraints and indexes that depend on the column at
    /// `position`, in preparation for dropping that column. Without `cascade`, fails with 2BP01 if
    /// a view, a generated column or another table's foreign key depends on it.
    pub(super) fn drop_dependents(
        &mut self,
        builder: &mut TableBuilder,
        position: ColumnIndex,
        cascade: bool,
    ) -> SqlResult<()> {
        let name = &builder.table.columns[usize::from(position)].name.clone();
        self.drop_triggers_of_column(&mut builder.table, name, cascade)?;
        self.report_dependent_exclusions(&builder.table, position, cascade)?;
        self.drop_expiry_of_column(&mut builder.table, position, cascade)?;
        self.unpublish_column(builder, position, cascade)?;
        self.drop_readers(builder, TablePart::Column(position), cascade)?;
        let generated = dependent_generated_columns(&builder.table, position);
        self.drop_generated(builder, name, &generated, cascade)?;
        let table = &mut builder.table;
        let before = table.constraints.foreign_keys.clone();
        table.constraints.foreign_keys.retain(|key| !key.columns.contains(&position));
        let description = format!("column {name} of table {}", table.name);
        let mut dropped: Vec<IndexId> =
            indexes_of_column(table, position).iter().map(|i| i.id).collect();
        dropped.extend(table.primary_key_uses(position).then_some(table.primary_key_id));
        self.remove_back_references(builder, &before);
        for index in &dropped {
            self.drop_dependent_foreign_keys(builder, *index, &description, &description, cascade)?;
        }
        let table = &mut builder.table;
        drop_indexes(table, |index| dropped.contains(&index.id));
        let mut checks = std::mem::take(&mut table.constraints.checks);
        for check in &checks {
            check_condition(check)?;
        }
        checks.retain(|check| !reads_column(check, position));
        table.constraints.checks = checks;
        Ok(())
    }

    /// Reports the exclusion constraints that read the dropped column at `position` only in an
    /// expression or predicate. Without `cascade`, fails with 2BP01 if there are any.
    fn report_dependent_exclusions(
        &mut self,
        table: &TableDef,
        position: ColumnIndex,
        cascade: bool,
    ) -> SqlResult<()> {
        let relation = describe_relation(table);
        let mut readers = dependent_generated_columns(table, position);
        readers.retain(|at| table.columns[usize::from(*at)].hidden);
        let mut objects = Vec::new();
        for index in table.indexes.iter().filter(|index| index.exclusion.is_some()) {
            let is_listed = index.include.contains(&position)
                || index.columns.iter().any(|key| key.column == position);
            if !is_listed && index.columns.iter().any(|key| readers.contains(&key.column)) {
                objects.push(format!("constraint {} on {relation}", index.name));
            }
        }
        let column = &table.columns[usize::from(position)].name;
        self.drop_described(&format!("column {column} of {relation}"), objects, cascade)
    }

    /// Drops the generated columns that are computed from the dropped `column`. Without `cascade`,
    /// fails with 2BP01 if there are any.
    fn drop_generated(
        &mut self,
        builder: &mut TableBuilder,
        column: &str,
        generated: &[ColumnIndex],
        cascade: bool,
    ) -> SqlResult<()> {
        let table = builder.table.name.clone();
        let columns =
            generated.iter().map(|position| &builder.table.columns[usize::from(*position)]);
        let names = columns.filter(|column| !column.hidden).map(|column| column.name.clone());
        let names: Vec<String> = names.collect();
        if !cascade && !names.is_empty() {
            let depends = |name: &String| {
                format!(
                    "column {name} of table {table} depends on column {column} of table {table}"
                )
            };
            let message = format!(
                "cannot drop column {column} of table {table} because other objects depend on it"
            );
            let detail = names.iter().map(depends).collect::<Vec<_>>().join("\n");
            return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(detail)
                .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        let cascades = match names.as_slice() {
            [] => None,
            [name] => Some(format!("drop cascades to column {name} of table {table}")),
            names => Some(format!("drop cascades to {} other objects", names.len())),
        };
        let notice = cascades.map(|message| SqlError::new(SqlState::SuccessfulCompletion, message));
        self.notices.extend(notice);
        names.iter().try_for_each(|name| {
            self.drop_column(builder, name, DropOptions { if_exists: false, cascade: true })
                .map(drop)
        })
    }

    /// Drops the sequences owned by a column.
    fn drop_owned_sequences(&self, builder: &mut TableBuilder, column: ColumnIndex) {
        let owned = self.owned_sequences(builder.table.id).filter(|relation| {
            let owner = relation.sequence().and_then(|sequence| sequence.owner);
            owner.is_some_and(|owner| owner.column == column)
        });
        builder.related_ops.extend(owned.map(|relation| SchemaOp::DropTable(relation.id)));
    }

    /// Drops the primary key and replaces it with a hidden key column.
    pub(super) fn drop_primary_key(&self, builder: &mut TableBuilder) -> SqlResult<()> {
        // A table that is distributed by columns but has no primary key already has a hidden key.
        if let Some(replaced) = builder.table.column(HIDDEN_KEY_COLUMN)
            && !builder.table.has_primary_key()
        {
            builder.drop_column(replaced);
        }
        let mut with_key = builder.table.columns.clone();
        add_hidden_key(&mut with_key)?;
        let Some(column) = with_key.pop() else { return Ok(()) };
        let key = builder
            .add_column(column, ColumnValueSource::Computed(hidden_key_value()?.to_bytes()))?;
        let table = &mut builder.table;
        if table.primary_key_name != format!("{}_pkey", table.name) {
            let mut names = NameAllocator::new(&self.catalog.tables, &table.schema);
            table.primary_key_name = names.choose(&table.name, "", "pkey");
        }
        table.primary_key = table.declared_distribution_key().to_vec();
        table.primary_key.push(key);
        table.constraints.key_include.clear();
        builder.update_default_distribution_key();
        builder.has_new_key = true;
        Ok(())
    }

    /// Replaces a table's hidden primary key with one on `columns`. Fails with 42P16 if the table
    /// already has a declared primary key.
    pub(super) fn set_primary_key(
        &self,
        builder: &mut TableBuilder,
        columns: &[ColumnIndex],
        name: Option<&str>,
    ) -> SqlResult<()> {
        check_key(columns, &builder.table.columns)?;
        let hidden: Vec<ColumnIndex> = {
            let table = &builder.table;
            let is_hidden = |position: &&ColumnIndex| table.columns[usize::from(**position)].hidden;
            table.primary_key.iter().filter(is_hidden).copied().collect()
        };
        if hidden.is_empty()
            || builder.table.indexes.iter().any(IndexDef::is_deferrable_primary_key)
        {
            return Err(super::exclusions::multiple_primary_keys(&builder.table));
        }
        let table = &mut builder.table;
        for column in columns {
            table.columns[usize::from(*column)].nullable = false;
        }
        let mut names = NameAllocator::new(&self.catalog.tables, &table.schema);
        table.primary_key_name = names.for_primary_key(table, name)?;
        table.primary_key = columns.to_vec();
        builder.update_default_distribution_key();
        hidden.into_iter().for_each(|column| builder.drop_column(column));
        builder.has_new_key = true;
        Ok(())
    }

    fn set_type(&mut self, builder: &mut TableBuilder, new: &ColumnTypeChange) -> SqlResult<()> {
        let ColumnTypeChange {
            column,
            ty,
            typmod,
            default,
            value,
            conditions,
            expressions,
            domain,
        } = new;
        let position = builder.table.column(column);
        let position = position.ok_or_else(|| undefined_table_column(column, &builder.table))?;
        super::triggers::check_type_change(self.catalog, &builder.table, column)?;
        self.check_type_is_unread(builder, position)?;
        builder.needs_validation |= domain.is_some();
        let table = &mut builder.table;
        self.check_unpublished_column(table, position)?;
        super::expiry::check_type_change(table, position)?;
        super::partitions::check_not_in_key(table, position, "alter")?;
        let def = &mut table.columns[usize::from(position)];
        (def.ty, def.typmod, def.domain) = (*ty, *typmod, domain.clone());
        self.refresh_column_type(def)?;
        def.default.clone_from(default);
        for (id, condition) in conditions {
            let checks = &mut table.constraints.checks;
            if let Some(check) = checks.iter_mut().find(|check| check.id == *id) {
                check.condition.clone_from(condition);
            }
        }
        let trees = table.indexes.iter().filter(|index| index.is_tree());
        let keys = trees.flat_map(|index| &index.columns).map(|c| c.column);
        let is_key = table.primary_key.iter().copied().chain(keys).any(|key| key == position);
        if is_key {
            check_key(&[position], &table.columns)?;
        }
        replace_expressions(builder, expressions)?;
        if let Some(value) = value {
            builder.convert(position, ColumnValueSource::Computed(value.clone()));
        }
        if builder.table.columns[usize::from(position)].identity.is_some()
            && !builder.table.is_partition()
        {
            check_identity_type(*ty)?;
            let options = SequenceOptions { ty: Some(*ty), ..SequenceOptions::default() };
            self.alter_identity(builder, column, None, &options)?;
        }
        Ok(())
    }

    fn add_identity(
        &mut self,
        builder: &mut TableBuilder,
        column: &str,
        identity: Identity,
        sequence: Option<String>,
        options: &SequenceOptions,
    ) -> SqlResult<()> {
        let table = &mut builder.table;
        let position = table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
        let name = table.name.clone();
        let def = &mut table.columns[usize::from(position)];
        let refuse = |state, description: &str| {
            let message = format!("column \"{column}\" of relation \"{name}\" {description}");
            Err(SqlError::new(state, message))
        };
        if def.nullable {
            let description = "must be declared NOT NULL before identity can be added";
            return refuse(SqlState::ObjectNotInPrerequisiteState, description);
        }
        if def.identity.is_some() {
            return refuse(SqlState::ObjectNotInPrerequisiteState, "is already an identity column");
        }
        if def.default.is_some() {
            let description = "already has a default value";
            return refuse(SqlState::ObjectNotInPrerequisiteState, description);
        }
        check_identity_type(def.ty)?;
        def.identity = Some(identity);
        let options = SequenceOptions { ty: Some(def.ty), ..options.clone() };
        let request = ColumnSequence { column: position, name: sequence, options };
        let sequence = self.create_column_sequence(table, &request)?;
        builder.related_ops.push(SchemaOp::CreateTable(sequence.into()));
        Ok(())
    }

    fn alter_identity(
        &mut self,
        builder: &mut TableBuilder,
        column: &str,
        identity: Option<Identity>,
        options: &SequenceOptions,
    ) -> SqlResult<()> {
        let table = &mut builder.table;
        let position = table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
        let def = &mut table.columns[usize::from(position)];
        let sequence = def.default.iter().flat_map(|default| default.objects()).next();
        let sequence = sequence.and_then(|id| self.catalog.tables.get(id));
        let Some(sequence) = sequence.filter(|_| def.identity.is_some()) else {
            return Err(not_identity_column_error(column, table));
        };
        def.identity = identity.or(def.identity);
        let (schema, name) = (sequence.schema.clone(), sequence.name.clone());
        let request =
            AlterSequenceRequest { schema, name, options: options.clone(), owned_by: None };
        let altered = self.alter_sequence(&request)?;
        builder.related_ops.extend(altered.iter().flat_map(SchemaOp::ops).cloned());
        Ok(())
    }

    fn drop_identity(
        &mut self,
        builder: &mut TableBuilder,
        column: &str,
        if_exists: bool,
    ) -> SqlResult<bool> {
        let table = &mut builder.table;
        let position = table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
        let def = &mut table.columns[usize::from(position)];
        if def.identity.is_none() {
            let error = not_identity_column_error(column, table);
            if !if_exists {
                return Err(error);
            }
            self.skip(SqlState::SuccessfulCompletion, error.message);
            return Ok(false);
        }
        (def.identity, def.default) = (None, None);
        self.drop_owned_sequences(builder, position);
        Ok(true)
    }

    /// Stops computing a generated column. Returns `false` if it is not one and `if_exists` is set.
    fn drop_expression(
        &mut self,
        table: &mut TableDef,
        column: &str,
        if_exists: bool,
    ) -> SqlResult<bool> {
        let position = table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
        let def = &mut table.columns[usize::from(position)];
        if def.generated.take().is_some() {
            def.calls.clear();
            return Ok(true);
        }
        let message = format!(
            "column \"{column}\" of relation \"{}\" is not a stored generated column",
            table.name
        );
        if !if_exists {
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        self.skip(SqlState::SuccessfulCompletion, message);
        Ok(false)
    }

    /// Moves a table and its indexes to another schema. Fails with 42P07 if the name of the table,
    /// an index or an owned sequence is already taken in that schema.
    fn move_to_schema(&self, table: &mut TableDef, schema: &str) -> SqlResult<()> {
        self.check_may_move(&table.schema, schema)?;
        if table.schema == schema {
            return Ok(());
        }
        if let Some(name) = self.conflicting_name(schema, table) {
            let message = format!("relation \"{name}\" already exists in schema \"{schema}\"");
            return Err(SqlError::new(SqlState::DuplicateTable, message));
        }
        if table.sequence().is_some_and(|sequence| sequence.owner.is_some()) {
            let message = "cannot move an owned sequence into another schema";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        schema.clone_into(&mut table.schema);
        self.check_row_type_name(table)
    }

    /// Fails with 42710 if the row type of `table` has the name of another type.
    fn check_row_type_name(&self, table: &TableDef) -> SqlResult<()> {
        if table.sequence().is_none()
            && self.catalog.types.get(&table.schema, &table.name).is_some()
        {
            let message = format!("type \"{}\" already exists", table.name);
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(())
    }

    /// Returns the first name of the table, its indexes or its owned sequences that already exists
    /// in `schema`.
    fn conflicting_name<'t>(&'t self, schema: &str, table: &'t TableDef) -> Option<&'t str> {
        let indexes = table.indexes.iter().map(|index| &*index.name);
        let sequences = self.owned_sequences(table.id).map(|sequence| &*sequence.name);
        let names = [&*table.name, &*table.primary_key_name].into_iter().chain(indexes);
        names.chain(sequences).find(|name| self.catalog.tables.relation(schema, name).is_some())
    }
}

/// Replaces the `expressions` of hidden index columns, and has them computed again for all rows.
fn replace_expressions(
    builder: &mut TableBuilder,
    expressions: &[(ColumnIndex, IndexExpression)],
) -> SqlResult<()> {
    for (hidden, IndexExpression { value, ty, typmod, calls }) in expressions {
        let Some(def) = builder.table.columns.get_mut(usize::from(*hidden)) else { continue };
        let has_new_type = def.ty != *ty;
        (def.ty, def.typmod, def.generated) = (*ty, *typmod, Some(value.clone()));
        def.calls.clone_from(calls);
        // The key of an inverted index may have a type without an order.
        if has_new_type {
            check_key(&[*hidden], &builder.table.columns)?;
        }
        builder.convert(*hidden, ColumnValueSource::Null);
    }
    Ok(())
}

/// Fails with 42809 if the action does not apply to this kind of relation.
fn check_relation_kind(table: &TableDef, alteration: &TableAlteration) -> SqlResult<()> {
    let applies_to_kind = matches!(
        alteration,
        TableAlteration::RenameTo(_) | TableAlteration::OwnerTo(_) | TableAlteration::SetSchema(_)
    ) || (table.query().is_some()
        && matches!(
            alteration,
            TableAlteration::RenameColumn { .. }
                | TableAlteration::SetPopulated(_)
                | TableAlteration::SetViewOptions { .. }
        ))
        || matches!(
            (&table.kind, alteration),
            (
                RelationKind::MaterializedView { .. },
                TableAlteration::SetOptions { .. } | TableAlteration::RefreshExpressions(_)
            )
        );
    if applies_to_kind || table.kind == RelationKind::Table {
        return Ok(());
    }
    let message = format!("\"{}\" is not a table", table.name);
    Err(SqlError::new(SqlState::WrongObjectType, message))
}

/// Marks a materialized view as populated if `to` is true, and otherwise as unpopulated. Returns
/// whether the flag changed, and fails with 42809 for any other kind of relation.
fn set_populated(table: &mut TableDef, to: bool) -> SqlResult<bool> {
    let RelationKind::MaterializedView { is_populated, .. } = &mut table.kind else {
        let message = format!("\"{}\" is not a materialized view", table.name);
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    };
    Ok(std::mem::replace(is_populated, to) != to)
}

fn rename_column(table: &mut TableDef, from: &str, to: &str) -> SqlResult<()> {
    check_name(to)?;
    let position = table.column(from).ok_or_else(|| undefined_column(from))?;
    if table.view().is_none() {
        check_table_column_name(to)?;
    }
    if table.column(to).is_some() {
        return Err(duplicate_column(to, table));
    }
    table.columns[usize::from(position)].name = to.to_owned();
    let mentioned = table.constraints.triggers.iter_mut().flat_map(|trigger| &mut trigger.columns);
    mentioned.filter(|name| *name == from).for_each(|name| to.clone_into(name));
    Ok(())
}

fn check_identity_type(ty: SqlType) -> SqlResult<()> {
    if matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8) {
        return Ok(());
    }
    let message = "identity column type must be smallint, integer, or bigint";
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

fn not_identity_column_error(column: &str, table: &TableDef) -> SqlError {
    let message =
        format!("column \"{column}\" of relation \"{}\" is not an identity column", table.name);
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn drop_not_null(table: &mut TableDef, column: &str) -> SqlResult<()> {
    let position = table.column(column).ok_or_else(|| undefined_table_column(column, table))?;
    let mut deferrable = table.indexes.iter().filter(|index| index.is_deferrable_primary_key());
    let is_in_deferrable =
        deferrable.any(|index| index.columns.iter().any(|of| of.column == position));
    let is_primary =
        table.has_primary_key() && table.primary_key.contains(&position) || is_in_deferrable;
    if is_primary
        || table.primary_key.contains(&position)
        || table.declared_distribution_key().contains(&position)
    {
        let key = if is_primary { "primary" } else { "distribution" };
        let message = format!("column \"{column}\" is in a {key} key");
        return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
    }
    super::replica_identity::check_may_be_null(table, position)?;
    if table.columns[usize::from(position)].identity.is_some() {
        let message =
            format!("column \"{column}\" of relation \"{}\" is an identity column", table.name);
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    table.columns[usize::from(position)].nullable = true;
    Ok(())
}

/// Marks the constraint `name` as valid or not. In the first case, schedules a check of the
/// existing rows. Returns `false` if nothing changes.
fn set_validity(builder: &mut TableBuilder, name: &str, is_valid: bool) -> SqlResult<bool> {
    let table = &mut builder.table;
    let checks = &mut table.constraints.checks;
    if let Some(check) = checks.iter_mut().find(|check| check.name == name) {
        builder.needs_validation |= is_valid && !check.is_validated;
        return Ok(std::mem::replace(&mut check.is_validated, is_valid) != is_valid);
    }
    let keys = &mut table.constraints.foreign_keys;
    if let Some(key) = keys.iter_mut().find(|key| key.name == name) {
        return Ok(std::mem::replace(&mut key.is_validated, is_valid) != is_valid);
    }
    if table.constraint_names().any(|existing| existing == name) {
        let message = format!(
            "constraint \"{name}\" of relation \"{}\" is not a foreign key or check constraint",
            table.name
        );
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    Err(super::constraints::undefined_constraint(name, table))
}

pub(super) fn duplicate_column(name: &str, table: &TableDef) -> SqlError {
    SqlError::new(
        SqlState::DuplicateColumn,
        format!("column \"{name}\" of relation \"{}\" already exists", table.name),
    )
}
