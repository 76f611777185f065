//! `ALTER TABLE`: builds a table's new definition one action at a time. [`TableBuilder`] then
//! determines whether existing rows must be validated or rewritten.

use basalt_base::{IndexId, SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::schema::{
    ColumnIndex, Distribution, Identity, IndexDef, RelationKind, TableDef, TableRef, ViewDef,
};
use basalt_types::sequence::SequenceOptions;
use bytes::Bytes;

use super::constraints::{condition_of, generated_from, indexes_of_column, reads_column};
use super::drop::shown;
use super::foreign_keys::key_class;
use super::names::Names;
use super::resolve::{
    add_hidden_key, check_column, check_key, check_relation_name, hidden_key_value, no_column,
    no_column_of,
};
use super::sequences::named_in;
use super::table_builder::{Draft, Values, is_unique_over_sets};
use super::{
    AddedColumn, AlterSequenceRequest, AlterTableRequest, ColumnSequence, NewType, Resolver,
    SchemaOp, TableAlteration, check_name,
};
use crate::catalog::Access;

impl Resolver<'_> {
    pub(super) fn alter_table(
        &mut self,
        request: &AlterTableRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let AlterTableRequest { schema, name, if_exists, planned_with, alterations, views } =
            request;
        if *if_exists && self.catalog.tables.by_name(schema, name).is_none() {
            let why = format!("relation \"{name}\" does not exist");
            self.skip(SqlState::SuccessfulCompletion, why);
            return Ok(None);
        }
        let known = self.table(schema, name)?.version;
        let table = self.table_to_alter(schema, name)?;
        if planned_with.is_some_and(|version| version != known) {
            return Err(SqlError::table_changed().with_table(schema, name));
        }
        if alterations.iter().any(may_concern_views) {
            self.check_views(&table, views)?;
        }
        let mut draft = Draft::new(table);
        draft.views.clone_from(views);
        let mut changed = false;
        for alteration in alterations {
            check_fits(&draft.table, alteration)?;
            changed |= self.apply(&mut draft, alteration)?;
        }
        if !changed {
            return Ok(None);
        }
        draft.finish(self).map(Some)
    }

    /// Applies one `ALTER TABLE` action to the builder. Returns `false` if the action was a no-op.
    fn apply(&mut self, draft: &mut Draft, alteration: &TableAlteration) -> SqlResult<bool> {
        let table = &mut draft.table;
        match alteration {
            TableAlteration::RenameTo(to) => {
                check_relation_name(to)?;
                table.name = Names::new(&self.catalog.tables, &table.schema).take(to)?;
                self.rename_in_views(draft)?;
            }
            TableAlteration::RenameColumn { from, to } => {
                rename_column(table, from, to)?;
                self.rename_in_views(draft)?;
            }
            TableAlteration::RenameConstraint { from, to } => {
                self.rename_constraint(table, from, to)?;
            }
            TableAlteration::AddColumn(added) => return self.add_column(draft, added),
            TableAlteration::DropColumn { column, if_exists, cascade } => {
                return self.drop_column(draft, column, *if_exists, *cascade);
            }
            TableAlteration::SetColumnAside { column, aside } => {
                self.set_column_aside(draft, column, aside)?;
            }
            TableAlteration::BringColumnBack { aside, column } => {
                self.bring_column_back(table, aside, column)?;
            }
            TableAlteration::DropColumnSetAside { aside } => {
                let Some(at) = table.column(aside) else { return Ok(false) };
                self.drop_values(draft, at);
            }
            TableAlteration::SetDefault { column, default } => {
                let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
                table.columns[usize::from(at)].default.clone_from(default);
            }
            TableAlteration::SetNotNull { column } => {
                let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
                let column = &mut table.columns[usize::from(at)];
                draft.checks_rows |= column.nullable;
                column.nullable = false;
            }
            TableAlteration::DropNotNull { column } => drop_not_null(table, column)?,
            TableAlteration::SetType(new) => self.set_type(draft, new)?,
            TableAlteration::AddIdentity { column, identity, sequence, options } => {
                self.add_identity(draft, column, *identity, sequence.clone(), options)?;
            }
            TableAlteration::AlterIdentity { column, identity, options } => {
                self.alter_identity(draft, column, *identity, options)?;
            }
            TableAlteration::DropIdentity { column, if_exists } => {
                return self.drop_identity(draft, column, *if_exists);
            }
            TableAlteration::AddConstraint(request) => self.add_constraint(draft, request)?,
            TableAlteration::DropConstraint { name, if_exists, cascade } => {
                return self.drop_constraint(draft, name, *if_exists, *cascade);
            }
            TableAlteration::ValidateConstraint(name) => {
                return validate(draft, name, self.has_several_sets);
            }
            TableAlteration::SetPopulated(to) => return set_populated(table, *to),
            TableAlteration::OwnerTo(owner) => {
                // The privilege to alter a table is not enough to change its owner.
                self.catalog.check(self.by, Access::GrantOn(table))?;
                self.check_may_give_to(*owner)?;
                table.owner = *owner;
                self.take_sequences_along(draft);
            }
            TableAlteration::SetSchema(to) => {
                self.move_to(table, to)?;
                self.rename_in_views(draft)?;
                self.take_sequences_along(draft);
            }
        }
        Ok(true)
    }

    /// Updates the sequences owned by the table's columns to match the table's new schema and
    /// owner.
    fn take_sequences_along(&self, draft: &mut Draft) {
        let table = &draft.table;
        let follows = |sequence: &TableRef| {
            let (schema, owner) = (table.schema.clone(), table.owner);
            let sequence = TableDef::clone(sequence);
            let follows = TableDef { schema, owner, version: self.version, ..sequence };
            SchemaOp::AlterTable(follows.into())
        };
        draft.others.extend(self.sequences_of(table.id).map(follows));
    }

    fn add_column(&mut self, draft: &mut Draft, added: &AddedColumn) -> SqlResult<bool> {
        let AddedColumn { column, value, sequence, if_not_exists } = added;
        check_column(column)?;
        if draft.table.column(&column.name).is_some() {
            let error = duplicate_column(&column.name, &draft.table);
            if !if_not_exists {
                return Err(error);
            }
            self.skip(error.state, error.message);
            return Ok(false);
        }
        let mut column = column.clone();
        self.renew_type(&mut column)?;
        let values = match value {
            Some(value) => Values::of(value.clone(), &column)?,
            None => Values::Null,
        };
        draft.checks_rows |= column.domain.is_some();
        let at = draft.add_column(column, values)?;
        if let Some(sequence) = sequence {
            let sequence = ColumnSequence { column: at, ..sequence.clone() };
            let sequence = self.sequence_of_column(&mut draft.table, &sequence)?;
            draft.set_values(at, Values::Numbered(sequence.id));
            draft.new_sequences.push(sequence);
        }
        Ok(true)
    }

    /// Creates the sequence for a column of an existing table and sets the column's default to use
    /// it.
    fn sequence_of_column(
        &mut self,
        table: &mut TableDef,
        wanted: &ColumnSequence,
    ) -> SqlResult<TableDef> {
        let tables = &self.catalog.tables;
        let schema = table.schema.clone();
        let mut names = Names::new(tables, &schema);
        self.column_sequence(table, wanted, &mut names)
    }

    /// Drops a column together with the constraints, indexes and sequences that depend on it.
    /// Returns `false` if the column does not exist and `if_exists` is set.
    fn drop_column(
        &mut self,
        draft: &mut Draft,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<bool> {
        let Some(at) = draft.table.column(name).filter(|_| !name.is_empty()) else {
            let error = no_column_of(name, &draft.table);
            if !if_exists {
                return Err(error);
            }
            self.skip(SqlState::SuccessfulCompletion, error.message);
            return Ok(false);
        };
        self.drop_dependents(draft, at, cascade)?;
        if draft.table.primary_key.contains(&at) {
            self.drop_primary_key(draft)?;
        }
        self.drop_values(draft, at);
        Ok(true)
    }

    /// Drops a column and its owned sequences. All other dependent objects must already have been
    /// dropped.
    fn drop_values(&self, draft: &mut Draft, at: ColumnIndex) {
        self.drop_sequence_of(draft, at);
        draft.loses_values = true;
        draft.drop_column(at);
    }

    /// Drops the views, generated columns, constraints and indexes that depend on a column. Without
    /// `cascade`, fails with 2BP01 if a view, a generated column or another table's foreign key
    /// depends on it.
    pub(super) fn drop_dependents(
        &mut self,
        draft: &mut Draft,
        at: ColumnIndex,
        cascade: bool,
    ) -> SqlResult<()> {
        let name = &draft.table.columns[usize::from(at)].name.clone();
        let gone = self.drop_readers(draft, name, cascade)?;
        draft.last.extend(gone);
        let generated = generated_from(&draft.table, at);
        self.drop_generated(draft, name, &generated, cascade)?;
        let table = &mut draft.table;
        let before = table.constraints.foreign_keys.clone();
        table.constraints.foreign_keys.retain(|key| !key.columns.contains(&at));
        let what = format!("column {name} of table {}", table.name);
        let mut gone: Vec<IndexId> = indexes_of_column(table, at).iter().map(|i| i.id).collect();
        gone.extend(table.primary_key.contains(&at).then_some(table.primary_key_id));
        self.forget_references(draft, &before);
        for index in &gone {
            self.free_index(draft, *index, (&what, &what), cascade)?;
        }
        let table = &mut draft.table;
        table.indexes.retain(|index| !gone.contains(&index.id));
        let mut checks = std::mem::take(&mut table.constraints.checks);
        for check in &checks {
            condition_of(check)?;
        }
        checks.retain(|check| !reads_column(check, at));
        table.constraints.checks = checks;
        Ok(())
    }

    /// Drops the generated columns that are computed from the dropped `column`. Without `cascade`,
    /// fails with 2BP01 if there are any.
    fn drop_generated(
        &mut self,
        draft: &mut Draft,
        column: &str,
        generated: &[ColumnIndex],
        cascade: bool,
    ) -> SqlResult<()> {
        let table = draft.table.name.clone();
        let columns = generated.iter().map(|at| &draft.table.columns[usize::from(*at)]);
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
        names.iter().try_for_each(|name| self.drop_column(draft, name, false, true).map(drop))
    }

    /// Drops the sequences owned by a column. The drop runs in the final stage, because a
    /// sequence's state cannot be restored if an earlier stage fails.
    fn drop_sequence_of(&self, draft: &mut Draft, column: ColumnIndex) {
        let owned = self.sequences_of(draft.table.id).filter(|relation| {
            let owner = relation.sequence().and_then(|sequence| sequence.owner);
            owner.is_some_and(|owner| owner.column == column)
        });
        draft.last.extend(owned.map(|relation| SchemaOp::DropTable(relation.id)));
    }

    /// Drops the primary key and replaces it with a hidden key column.
    pub(super) fn drop_primary_key(&self, draft: &mut Draft) -> SqlResult<()> {
        let mut with_key = draft.table.columns.clone();
        add_hidden_key(&mut with_key)?;
        let Some(column) = with_key.pop() else { return Ok(()) };
        let key = draft.add_column(column, Values::Computed(hidden_key_value()?.to_bytes()))?;
        let table = &mut draft.table;
        if table.primary_key_name != format!("{}_pkey", table.name) {
            let mut names = Names::new(&self.catalog.tables, &table.schema);
            table.primary_key_name = names.choose(&table.name, "", "pkey");
        }
        table.primary_key = vec![key];
        let index = table.primary_key_id;
        table.constraints.deferrable.retain(|deferrable| *deferrable != index);
        if let Distribution::Sharded { columns, .. } = &mut table.distribution {
            *columns = vec![key];
        }
        draft.has_new_key = true;
        Ok(())
    }

    /// Replaces a table's hidden primary key with one on `columns`. Fails with 42P16 if the table
    /// already has a declared primary key.
    pub(super) fn set_primary_key(
        &self,
        draft: &mut Draft,
        columns: &[ColumnIndex],
        name: Option<&str>,
    ) -> SqlResult<()> {
        check_key(columns, &draft.table.columns)?;
        let hidden: Vec<ColumnIndex> = {
            let table = &draft.table;
            let is_hidden = |at: &&ColumnIndex| table.columns[usize::from(**at)].hidden;
            table.primary_key.iter().filter(is_hidden).copied().collect()
        };
        if hidden.is_empty() {
            let table = &draft.table.name;
            let message = format!("multiple primary keys for table \"{table}\" are not allowed");
            return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
        }
        let table = &mut draft.table;
        for column in columns {
            table.columns[usize::from(*column)].nullable = false;
        }
        let mut names = Names::new(&self.catalog.tables, &table.schema);
        table.primary_key_name = match name {
            Some(name) if name == table.primary_key_name => name.to_owned(),
            Some(name) => names.take(name)?,
            None => table.primary_key_name.clone(),
        };
        if let Distribution::Sharded { columns: by, .. } = &mut table.distribution
            && by.iter().any(|column| hidden.contains(column) || !columns.contains(column))
        {
            *by = columns.to_vec();
        }
        table.primary_key = columns.to_vec();
        hidden.into_iter().for_each(|column| draft.drop_column(column));
        draft.has_new_key = true;
        Ok(())
    }

    fn set_type(&mut self, draft: &mut Draft, new: &NewType) -> SqlResult<()> {
        let NewType { column, ty, typmod, default, value, conditions } = new;
        if let Some(view) = draft.views.iter().find(|view| view.reads.contains(column)) {
            let message = "cannot alter type of a column used by a view or rule";
            let view = self.catalog.tables.get(view.id).map_or(String::new(), |view| shown(view));
            let detail = format!("rule _RETURN on {view} depends on column \"{column}\"");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail));
        }
        let table = &mut draft.table;
        let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
        let def = &mut table.columns[usize::from(at)];
        let is_wider = *typmod == -1 || (0..=*typmod).contains(&def.typmod);
        let is_of_class = key_class(def.ty) == key_class(*ty) && is_wider;
        (def.ty, def.typmod, def.domain) = (*ty, *typmod, None);
        self.renew_type(def)?;
        def.default.clone_from(default);
        for (id, condition) in conditions {
            let checks = &mut table.constraints.checks;
            if let Some(check) = checks.iter_mut().find(|check| check.id == *id) {
                check.condition.clone_from(condition);
            }
        }
        let keys = table.indexes.iter().flat_map(|index| &index.columns).map(|c| c.column);
        let is_key = table.primary_key.iter().copied().chain(keys).any(|key| key == at);
        if is_key {
            check_key(&[at], &table.columns)?;
        }
        if let Some(value) = value {
            if !is_of_class || !is_conversion_of(value, at)? {
                self.check_new_values(&draft.table, at)?;
                draft.judge_keys_of(at);
            }
            draft.has_new_key |= is_key;
            draft.loses_values = true;
            draft.set_values(at, Values::Computed(value.clone()));
        }
        Ok(())
    }

    /// Rejects converting a column's values if its constraints could be validated only after the
    /// old values are discarded. This applies to a column referenced by a foreign key and, with
    /// multiple replica sets, to a column in a foreign key or a cross-shard unique index.
    fn check_new_values(&self, table: &TableDef, at: ColumnIndex) -> SqlResult<()> {
        let mut children = table.constraints.referenced_by.iter();
        let is_referenced = children.any(|child| {
            let child = match *child == table.id {
                true => Some(table),
                false => self.catalog.tables.get(*child).map(|child| &**child),
            };
            let keys = child.into_iter().flat_map(|child| &child.constraints.foreign_keys);
            keys.into_iter().any(|key| key.references == table.id && key.referenced.contains(&at))
        });
        let is_judged_late = self.has_several_sets && {
            let has_column = |index: &&IndexDef| index.columns.iter().any(|key| key.column == at);
            let mut unique = table.indexes.iter().filter(has_column);
            unique.any(|index| is_unique_over_sets(table, index))
                || table.constraints.foreign_keys.iter().any(|key| key.columns.contains(&at))
        };
        let what = match (is_referenced, is_judged_late) {
            (true, _) => "converting the values of a column referenced by a foreign key",
            (_, true) => {
                "converting the values of a unique or foreign key column across multiple replica sets"
            }
            _ => return Ok(()),
        };
        let hint = "Drop the constraint, change the column, and add the constraint again.";
        Err(SqlError::unsupported(what).with_hint(hint))
    }

    fn add_identity(
        &mut self,
        draft: &mut Draft,
        column: &str,
        identity: Identity,
        sequence: Option<String>,
        options: &SequenceOptions,
    ) -> SqlResult<()> {
        let table = &mut draft.table;
        let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
        let name = table.name.clone();
        let def = &mut table.columns[usize::from(at)];
        let refuse = |state, what: &str| {
            let message = format!("column \"{column}\" of relation \"{name}\" {what}");
            Err(SqlError::new(state, message))
        };
        if def.nullable {
            let what = "must be declared NOT NULL before identity can be added";
            return refuse(SqlState::ObjectNotInPrerequisiteState, what);
        }
        if def.identity.is_some() {
            return refuse(SqlState::ObjectNotInPrerequisiteState, "is already an identity column");
        }
        if def.default.is_some() {
            let what = "already has a default value";
            return refuse(SqlState::ObjectNotInPrerequisiteState, what);
        }
        if !matches!(def.ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8) {
            let message = "identity column type must be smallint, integer, or bigint";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        def.identity = Some(identity);
        let options = SequenceOptions { ty: Some(def.ty), ..options.clone() };
        let wanted = ColumnSequence { column: at, name: sequence, options };
        let sequence = self.sequence_of_column(table, &wanted)?;
        draft.others.push(SchemaOp::CreateTable(sequence.into()));
        Ok(())
    }

    fn alter_identity(
        &mut self,
        draft: &mut Draft,
        column: &str,
        identity: Option<Identity>,
        options: &SequenceOptions,
    ) -> SqlResult<()> {
        let table = &mut draft.table;
        let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
        let def = &mut table.columns[usize::from(at)];
        let sequence = def.default.iter().flat_map(|default| named_in(default)).next();
        let sequence = sequence.and_then(|id| self.catalog.tables.get(id));
        let Some(sequence) = sequence.filter(|_| def.identity.is_some()) else {
            return Err(no_identity(column, table));
        };
        def.identity = identity.or(def.identity);
        let (schema, name) = (sequence.schema.clone(), sequence.name.clone());
        let request =
            AlterSequenceRequest { schema, name, options: options.clone(), owned_by: None };
        let altered = self.alter_sequence(&request)?;
        draft.others.extend(altered.iter().flat_map(SchemaOp::each).cloned());
        Ok(())
    }

    fn drop_identity(
        &mut self,
        draft: &mut Draft,
        column: &str,
        if_exists: bool,
    ) -> SqlResult<bool> {
        let table = &mut draft.table;
        let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
        let def = &mut table.columns[usize::from(at)];
        if def.identity.is_none() {
            let error = no_identity(column, table);
            if !if_exists {
                return Err(error);
            }
            self.skip(SqlState::SuccessfulCompletion, error.message);
            return Ok(false);
        }
        (def.identity, def.default) = (None, None);
        self.drop_sequence_of(draft, at);
        Ok(true)
    }

    /// Moves a table and its indexes to another schema. Fails with 42P07 if the name of the table,
    /// an index or an owned sequence is already taken in that schema.
    fn move_to(&self, table: &mut TableDef, schema: &str) -> SqlResult<()> {
        let namespace = self.catalog.namespaces.require(schema)?;
        self.catalog.check(self.by, Access::CreateIn(namespace))?;
        if table.schema == schema {
            return Ok(());
        }
        if let Some(name) = self.taken_in(schema, table) {
            let message = format!("relation \"{name}\" already exists in schema \"{schema}\"");
            return Err(SqlError::new(SqlState::DuplicateTable, message));
        }
        schema.clone_into(&mut table.schema);
        Ok(())
    }

    /// Returns the first name of the table, its indexes or its owned sequences that already exists
    /// in `schema`.
    fn taken_in<'t>(&'t self, schema: &str, table: &'t TableDef) -> Option<&'t str> {
        let indexes = table.indexes.iter().map(|index| &*index.name);
        let sequences = self.sequences_of(table.id).map(|sequence| &*sequence.name);
        let names = [&*table.name, &*table.primary_key_name].into_iter().chain(indexes);
        names.chain(sequences).find(|name| self.catalog.tables.relation(schema, name).is_some())
    }
}

/// Fails with 42809 if the action does not apply to this kind of relation.
fn check_fits(table: &TableDef, alteration: &TableAlteration) -> SqlResult<()> {
    let fits_all = matches!(
        alteration,
        TableAlteration::RenameTo(_) | TableAlteration::OwnerTo(_) | TableAlteration::SetSchema(_)
    ) || (table.query().is_some()
        && matches!(
            alteration,
            TableAlteration::RenameColumn { .. } | TableAlteration::SetPopulated(_)
        ));
    if fits_all || table.kind == RelationKind::Table {
        return Ok(());
    }
    let message = format!("\"{}\" is not a table", table.name);
    Err(SqlError::new(SqlState::WrongObjectType, message))
}

/// Marks a materialized view as populated or unpopulated. Returns whether the flag changed.
fn set_populated(table: &mut TableDef, to: bool) -> SqlResult<bool> {
    let RelationKind::MaterializedView { is_populated, .. } = &mut table.kind else {
        let message = format!("\"{}\" is not a materialized view", table.name);
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    };
    Ok(std::mem::replace(is_populated, to) != to)
}

fn rename_column(table: &mut TableDef, from: &str, to: &str) -> SqlResult<()> {
    check_name(to)?;
    let at = table.column(from).ok_or_else(|| no_column(from))?;
    if table.column(to).is_some() {
        return Err(duplicate_column(to, table));
    }
    let before: Vec<String> = names_of(table).map(str::to_owned).collect();
    table.columns[usize::from(at)].name = to.to_owned();
    let names: Vec<&str> = names_of(table).collect();
    let query = table.query().map(|view| ViewDef::with_names(view.query.clone(), &before, &names));
    if let (Some(query), Some(view)) = (query, table.kind.query_mut()) {
        view.query = query;
    }
    Ok(())
}

/// Returns the names of a relation's columns, excluding hidden ones.
fn names_of(table: &TableDef) -> impl Iterator<Item = &str> {
    table.columns.iter().filter(|column| !column.hidden).map(|column| column.name.as_str())
}

/// Returns whether an action renames, drops or retypes an object that a view's query may reference.
fn may_concern_views(alteration: &TableAlteration) -> bool {
    matches!(
        alteration,
        TableAlteration::RenameTo(_)
            | TableAlteration::RenameColumn { .. }
            | TableAlteration::SetSchema(_)
            | TableAlteration::DropColumn { .. }
            | TableAlteration::SetColumnAside { .. }
            | TableAlteration::SetType(_)
    )
}

fn no_identity(column: &str, table: &TableDef) -> SqlError {
    let message =
        format!("column \"{column}\" of relation \"{}\" is not an identity column", table.name);
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn drop_not_null(table: &mut TableDef, column: &str) -> SqlResult<()> {
    let at = table.column(column).ok_or_else(|| no_column_of(column, table))?;
    if table.primary_key.contains(&at) {
        let message = format!("column \"{column}\" is in a primary key");
        return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
    }
    if table.columns[usize::from(at)].identity.is_some() {
        let message =
            format!("column \"{column}\" of relation \"{}\" is an identity column", table.name);
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    table.columns[usize::from(at)].nullable = true;
    Ok(())
}

/// Schedules the validation of existing rows against a `NOT VALID` constraint. Returns `false` if
/// the constraint is already valid.
fn validate(draft: &mut Draft, name: &str, has_several_sets: bool) -> SqlResult<bool> {
    let table = &mut draft.table;
    let checks = &mut table.constraints.checks;
    if let Some(check) = checks.iter_mut().find(|check| check.name == name) {
        draft.checks_rows |= !check.is_validated;
        return Ok(!std::mem::replace(&mut check.is_validated, true));
    }
    let keys = &mut table.constraints.foreign_keys;
    if let Some(key) = keys.iter_mut().find(|key| key.name == name) {
        if key.is_validated || has_several_sets {
            draft.late_check.old_keys.extend((!key.is_validated).then_some(key.id));
            return Ok(!key.is_validated);
        }
        draft.new_foreign_keys.push(key.id);
        draft.checks_rows = true;
        key.is_validated = true;
        return Ok(true);
    }
    if table.constraint_names().any(|known| known == name) {
        let message = format!(
            "constraint \"{name}\" of relation \"{}\" is not a foreign key or check constraint",
            table.name
        );
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    Err(super::constraints::no_constraint(name, table))
}

pub(super) fn duplicate_column(name: &str, table: &TableDef) -> SqlError {
    SqlError::new(
        SqlState::DuplicateColumn,
        format!("column \"{name}\" of relation \"{}\" already exists", table.name),
    )
}

/// Returns whether an encoded expression is a reference to `column`, with at most one cast.
fn is_conversion_of(value: &Bytes, column: ColumnIndex) -> SqlResult<bool> {
    let value = Expr::from_bytes(value.clone());
    let value = value.map_err(|error| SqlError::internal(error.to_string()))?;
    let input = match &value {
        Expr::Cast { input, .. } => &**input,
        value => value,
    };
    Ok(matches!(input, Expr::Column { index, .. } if *index == usize::from(column)))
}
