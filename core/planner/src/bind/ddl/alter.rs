//! Binding of `ALTER TABLE` and `ALTER INDEX`.
//!
//! New columns and constraints are bound by the same code as in `CREATE TABLE`. They are added to a
//! draft `CreateTableRequest` that starts with the table's current columns and is updated by each
//! action. As in PostgreSQL, the actions of one statement are processed in passes, so a constraint
//! may be written before the column that it refers to.

use basalt_ast::QualifiedName;
use basalt_base::{ConstraintId, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::AlterTableRequest;
use basalt_catalog::ddl::{
    AddedColumn, ColumnTypeChange, ConstraintRequest, CreateTableRequest, DdlRequest, DropOptions,
    IndexExpression, ObjectName, TableAlteration, add_guard, dependent_generated_columns,
    generation_expr, split_guard,
};
use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_expr::{CastContext, Expr};
use basalt_parser::{
    AlterTable, ColumnAction, Constraint, ConstraintKind, IndexAction, NewColumnType, TableAction,
    parse_expression,
};
use basalt_plan::catalog::Relation;
use basalt_plan::{Ddl, RowCheckStep};
use basalt_types::index_options::RelationOption;
use basalt_types::schema::{ColumnDef, ColumnIndex, TableRef};
use basalt_types::stored_tree::StoredTree;
use basalt_types::typmod::format_type;
use basalt_types::{SqlType, quote_identifier, stored_name};

use super::DdlBinder;
use super::publication::set_replica_identity;
use super::trigger::set_firing;
use crate::bind::expr::user_type::ResolvedType;
use crate::bind::table_draft::{draft_scope, table_draft, undefined_column};
use crate::bind::{CATALOG_SCHEMA, ExprBinder};

/// The state of an `ALTER TABLE` statement while its actions are being bound.
struct AlterTableState {
    table: TableRef,
    /// The table definition after the actions bound so far. New constraints and sequences are moved
    /// from the draft to `alterations` after each action.
    draft: CreateTableRequest,
    alterations: Vec<TableAlteration>,
    notices: Vec<String>,
}

impl DdlBinder<'_, '_> {
    pub(super) fn alter_table(&mut self, alter: &AlterTable) -> SqlResult<Ddl> {
        let tag = "ALTER TABLE";
        let name = &alter.name;
        // As in PostgreSQL, `ALTER TABLE` can also rename an index.
        if let [TableAction::Rename(to)] = &alter.actions[..]
            && self.is_index(name)
        {
            return Ok(Ddl {
                tag,
                ..self.alter_index(name, alter.if_exists, &IndexAction::Rename(to.clone()))?
            });
        }
        let table = match self.find_relation(name) {
            None if alter.if_exists => {
                let notice = format!("relation \"{}\" does not exist, skipping", name.name);
                return Ok(Ddl::skipped(tag, notice));
            }
            _ => self.relation_to_alter(name)?,
        };
        let state = self.bind_actions(table, alter)?;
        let AlterTableState { table, alterations, notices, .. } = state;
        let uses_indexes = alterations.iter().any(uses_column_indexes);
        let mut request = alter_request(&table, alter.if_exists, alterations);
        if uses_indexes {
            request.expected_version = Some(table.version);
        }
        request.is_only = alter.is_only;
        let bind =
            |binder: &mut Self, partition| Ok(binder.bind_actions(partition, alter)?.alterations);
        self.recurse_alterations(&table, &mut request, bind)?;
        // Even a request without alterations is resolved, which checks the user's rights.
        Ok(Ddl { request: Some(DdlRequest::AlterTable(request)), ..Ddl::no_op(tag, notices) })
    }

    /// Binds the actions of `alter` for `table`, which is the named table or one of its partitions.
    fn bind_actions(&mut self, table: TableRef, alter: &AlterTable) -> SqlResult<AlterTableState> {
        // Constraints reach a partition as copies, which the catalog makes.
        let is_named = self.find_relation(&alter.name).is_some_and(|of| of.id() == table.id);
        let mut state = AlterTableState {
            draft: table_draft(&table),
            table,
            alterations: Vec::new(),
            notices: Vec::new(),
        };
        let applies = |action: &&TableAction| is_named || reaches_partitions(action);
        let mut actions: Vec<&TableAction> = alter.actions.iter().filter(applies).collect();
        actions.sort_by_key(|action| action_pass(action));
        for action in actions {
            self.alteration(&mut state, action)?;
        }
        Ok(state)
    }

    /// Resolves the relation to alter and records it as altered by the statement.
    ///
    /// # Errors
    /// `42P01` if it does not exist, `42501` if it is a system catalog.
    pub(super) fn relation_to_alter(&mut self, name: &QualifiedName) -> SqlResult<TableRef> {
        let relation = self.relation(name).map_err(|mut error| {
            // PostgreSQL reports this error without a position.
            error.fields.position = None;
            error
        });
        match relation? {
            Relation::Table(table) => Ok(table),
            Relation::Virtual(table) => Err(SqlError::new(
                SqlState::InsufficientPrivilege,
                format!("permission denied: \"{}\" is a system catalog", table.name),
            )),
        }
    }

    fn alteration(&mut self, state: &mut AlterTableState, action: &TableAction) -> SqlResult<()> {
        let table = state.table.clone();
        let alteration = match action.clone() {
            TableAction::Rename(to) => self.rename_table(&table, to)?,
            TableAction::RenameColumn { from, to } => {
                self.target_column(&table, &from)?;
                if table.column(&to).is_some() {
                    return Err(duplicate_column(&table, &to));
                }
                TableAlteration::RenameColumn { from: from.value, to }
            }
            TableAction::RenameConstraint { from, to } => {
                TableAlteration::RenameConstraint { from, to }
            }
            TableAction::AddColumn { column, if_not_exists } => {
                return self.add_column(state, &column, if_not_exists);
            }
            TableAction::DropColumn { column, if_exists, cascade } => {
                return self.drop_column(state, column, DropOptions { if_exists, cascade });
            }
            TableAction::AlterColumn { column, action } => {
                self.alter_column(state, column, action)?
            }
            TableAction::DropExpression { column, if_exists } => {
                if let Some(at) = state.column(&column) {
                    state.draft.columns[at].generated = None;
                }
                TableAlteration::DropExpression { column, if_exists }
            }
            TableAction::AddConstraint { constraint, not_valid } => {
                return self.add_constraint(state, &constraint, not_valid);
            }
            TableAction::DropConstraint { name, if_exists, cascade } => {
                if !state.draft.primary_key.is_empty() && name == table.primary_key_name {
                    state.draft.primary_key.clear();
                    // A hidden key column takes the key's place, and shifts the columns added
                    // later.
                    let key = ColumnDef::plain("", SqlType::Uuid, -1);
                    state.draft.columns.push(ColumnDef { hidden: true, ..key });
                }
                TableAlteration::DropConstraint { name, if_exists, cascade }
            }
            TableAction::ValidateConstraint(name) => TableAlteration::ValidateConstraint(name),
            TableAction::Invalidate(name) => TableAlteration::InvalidateConstraint(name),
            TableAction::SetDeferral { constraint, deferral } => {
                TableAlteration::SetDeferral { constraint, deferral }
            }
            TableAction::SetReplicaIdentity(identity) => set_replica_identity(identity),
            TableAction::SetTriggerFiring { triggers, firing } => set_firing(triggers, firing),
            TableAction::EnableRowSecurity(is_on) => TableAlteration::EnableRowSecurity(is_on),
            TableAction::ForceRowSecurity(is_on) => TableAlteration::ForceRowSecurity(is_on),
            TableAction::OwnerTo(owner) => TableAlteration::OwnerTo(self.role(&owner)?),
            TableAction::TuneColumn(column) => {
                return state
                    .column(&column)
                    .map(drop)
                    .ok_or_else(|| undefined_column(&table, &column));
            }
            TableAction::Parameters(changes) => {
                state.alterations.extend(self.parameter_action(&table, &state.draft, changes)?);
                return Ok(());
            }
            TableAction::ClusterOn(index) => return check_has_index(&table, &index),
            TableAction::SetUnlogged => {
                state.notices.push(format!("table \"{}\" remains logged", table.name));
                return Ok(());
            }
            TableAction::Redundant => return Ok(()),
            TableAction::RefreshExpressions => return self.refresh_expressions(state),
        };
        state.alterations.push(alteration);
        Ok(())
    }

    fn rename_table(&self, table: &TableRef, to: String) -> SqlResult<TableAlteration> {
        if self.context.catalog.relation(&table.schema, &to).is_some() {
            let message = format!("relation \"{to}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateTable, message));
        }
        Ok(TableAlteration::RenameTo(to))
    }

    fn add_column(
        &mut self,
        state: &mut AlterTableState,
        column: &basalt_parser::ColumnDef,
        if_not_exists: bool,
    ) -> SqlResult<()> {
        let name = column.name.value.clone();
        if state.draft.columns.iter().any(|existing| existing.name == name) {
            let error = duplicate_column(&state.table, &name);
            if !if_not_exists {
                return Err(error);
            }
            state.notices.push(format!("{}, skipping", error.message));
            return Ok(());
        }
        let had_key = !state.draft.primary_key.is_empty();
        self.table_column_def(column, &mut state.draft)?;
        let is_key = !had_key && !state.draft.primary_key.is_empty();
        self.generated_columns(std::slice::from_ref(column), &mut state.draft)?;
        let Some(def) = state.draft.columns.last_mut() else { return Ok(()) };
        def.nullable &= !is_key;
        let def = def.clone();
        if let Some(domain) = &def.domain {
            self.require_domain_calls(domain);
        }
        let domain_default = def.domain.as_ref().and_then(|domain| domain.default.as_ref());
        let value =
            match def.default.as_ref().or(domain_default.filter(|_| def.generated.is_none())) {
                Some(_) => Some(self.backfill_default(&def)?.to_bytes()),
                None => None,
            };
        let sequence = state.draft.sequences.pop();
        let added = AddedColumn { column: def, value, sequence, if_not_exists };
        state.alterations.push(TableAlteration::AddColumn(added.into()));
        self.check_constraints(std::slice::from_ref(column), &[], &mut state.draft)?;
        state.take_constraints(had_key, Validation::Immediate);
        Ok(())
    }

    fn drop_column(
        &self,
        state: &mut AlterTableState,
        column: String,
        options: DropOptions,
    ) -> SqlResult<()> {
        let DropOptions { if_exists, cascade } = options;
        let Some(at) = state.column(&column) else {
            let error = undefined_column(&state.table, &column);
            if !if_exists {
                return Err(error);
            }
            state.notices.push(format!("{}, skipping", error.message));
            return Ok(());
        };
        // Hide the column from the remaining actions of the statement.
        let dropped = &mut state.draft.columns[at];
        dropped.name.clear();
        dropped.hidden = true;
        if state.draft.primary_key.iter().any(|key| usize::from(*key) == at) {
            state.draft.primary_key.clear();
        }
        state.alterations.push(TableAlteration::DropColumn { column, if_exists, cascade });
        Ok(())
    }

    fn add_constraint(
        &mut self,
        state: &mut AlterTableState,
        constraint: &Constraint,
        not_valid: bool,
    ) -> SqlResult<()> {
        let had_key = !state.draft.primary_key.is_empty();
        if not_valid
            && !matches!(
                constraint.kind,
                ConstraintKind::Check { .. } | ConstraintKind::ForeignKey(_)
            )
        {
            let message = "only CHECK and FOREIGN KEY constraints can be marked NOT VALID";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        if let ConstraintKind::UsingIndex { index, is_primary } = &constraint.kind {
            let request = ConstraintRequest::UsingIndex {
                name: constraint.name.clone().unwrap_or_else(|| index.clone()),
                index: index.clone(),
                is_primary: *is_primary,
                deferral: constraint.deferral,
            };
            state.alterations.push(TableAlteration::AddConstraint(request));
            return Ok(());
        }
        self.constraint(constraint, &mut state.draft)?;
        self.check_constraints(&[], std::slice::from_ref(constraint), &mut state.draft)?;
        let validation = if not_valid { Validation::NotValid } else { Validation::Immediate };
        state.take_constraints(had_key, validation);
        Ok(())
    }

    fn alter_column(
        &mut self,
        state: &mut AlterTableState,
        column: String,
        action: ColumnAction,
    ) -> SqlResult<TableAlteration> {
        let at = state.column(&column);
        let at = at.ok_or_else(|| undefined_column(&state.table, &column))?;
        let def = state.draft.columns[at].clone();
        Ok(match action {
            ColumnAction::DropIdentity { if_exists } => {
                // The default of an identity column calls its sequence, which is dropped too.
                if state.draft.columns[at].identity.take().is_some() {
                    state.draft.columns[at].default = None;
                }
                TableAlteration::DropIdentity { column, if_exists }
            }
            ColumnAction::SetDefault(value) => {
                reject_generated_or_identity(&state.table.name, &def)?;
                let default = self.declared_default(&value, &def)?;
                if default.is_none() {
                    state.draft.columns[at].default = None;
                }
                TableAlteration::SetDefault { column, default }
            }
            ColumnAction::DropDefault => {
                reject_generated_or_identity(&state.table.name, &def)?;
                // A type change in the same statement stores the default that the draft has.
                state.draft.columns[at].default = None;
                TableAlteration::SetDefault { column, default: None }
            }
            ColumnAction::SetNotNull => TableAlteration::SetNotNull { column },
            ColumnAction::DropNotNull => TableAlteration::DropNotNull { column },
            ColumnAction::SetType(new) => self.alter_column_type(state, at, &new)?,
            ColumnAction::AddIdentity { identity, options } => {
                TableAlteration::AddIdentity { column, identity, sequence: None, options }
            }
        })
    }

    /// Binds `ALTER COLUMN … TYPE data_type [USING using]` for the column at index `at`. The
    /// returned alteration holds the expression that converts stored values, the converted default,
    /// and the `CHECK` conditions rebound for the new type.
    fn alter_column_type(
        &mut self,
        state: &mut AlterTableState,
        at: usize,
        new: &NewColumnType,
    ) -> SqlResult<TableAlteration> {
        let NewColumnType { data_type, collation, using } = new;
        let ResolvedType { ty, typmod, domain } = self.resolve_type(data_type)?;
        let ty = collation.as_ref().map_or(Ok(ty), |name| self.collated_type(ty, name))?;
        let ty = self.exprs.column_type(ty);
        check_no_generated_dependency(state, at)?;
        if let Some(domain) = &domain {
            self.require_domain_calls(domain);
        }
        let old = state.draft.columns[at].clone();
        let before = draft_scope(&table_draft(&state.table))?;
        let input = match using {
            None => Expr::Column { index: at, ty: old.ty, typmod: old.typmod },
            Some(using) => {
                let mut clause = ExprBinder::new(&before, "transform expressions");
                let bound = self.expr(using, &mut clause)?;
                clause.reject_marks()?;
                bound
            }
        };
        let skips_rewrite = keeps_column(&input, at)
            && is_binary_compatible(
                &Expr::Column { index: at, ty: old.ty, typmod: old.typmod },
                ty,
                typmod,
            );
        let value = self.coerce_checking_fields(input, ty, typmod, CastContext::Assignment);
        let value = value.map_err(|error| {
            let qualifier = self.type_qualifier(&data_type.name);
            let target = TargetType { qualifier, ty, typmod };
            cannot_convert(error, &old.name, &target, using.is_some())
        })?;
        let default = match &old.default {
            Some(default) if old.identity.is_none() => {
                Some(self.with_resolved_names(|binder| {
                    DdlBinder(binder).converted_default(default, &old, ty, typmod)
                })?)
            }
            default => default.clone(),
        };
        let new = &mut state.draft.columns[at];
        (new.ty, new.typmod, new.domain) = (ty, typmod, domain.clone());
        Ok(TableAlteration::SetType(ColumnTypeChange {
            column: old.name,
            domain,
            ty,
            typmod,
            default,
            value: (!skips_rewrite).then(|| value.to_bytes()),
            conditions: self
                .with_resolved_names(|binder| DdlBinder(binder).rebind_checks(state, at))?,
            expressions: self.with_resolved_names(|binder| {
                DdlBinder(binder).rebind_index_expressions(
                    state,
                    dependent_generated_columns(&state.table, at as ColumnIndex),
                )
            })?,
        }))
    }

    /// Returns the schema of the type `name` followed by a period, or an empty string if the search
    /// path finds the type without it.
    fn type_qualifier(&self, name: &QualifiedName) -> String {
        match name.schema.as_deref() {
            Some(schema)
                if schema != CATALOG_SCHEMA && self.type_schema(&name.name) != Some(schema) =>
            {
                format!("{}.", quote_identifier(schema))
            }
            _ => String::new(),
        }
    }

    /// Returns the tree to store as a column's default after its type changes to `ty` and `typmod`.
    /// `old` is the column before the change, and `default` is its current default.
    ///
    /// # Errors
    /// `42804` if there is no assignment cast from the old type to the new one.
    fn converted_default(
        &mut self,
        default: &StoredTree,
        old: &ColumnDef,
        ty: SqlType,
        typmod: i32,
    ) -> SqlResult<StoredTree> {
        let value = self.column_default(old)?;
        let converted = self.coerce(value, ty, typmod, CastContext::Assignment);
        if converted.is_err() {
            let (name, ty) = (&old.name, ty.sql_name());
            let message =
                format!("default for column \"{name}\" cannot be cast automatically to type {ty}");
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        let new = ColumnDef { ty, typmod, ..old.clone() };
        let expr = self.current_expr(default)?;
        let as_is = self.default_tree(&expr, &new);
        // If the default is not valid for the new type on its own, add an explicit cast to the old
        // type.
        let with_type = format!("({expr})::{}", stored_name::type_name(old.ty, old.typmod));
        as_is.or_else(|_| self.default_tree(&parse_expression(&with_type)?, &new))
    }

    /// Rebinds the `CHECK` constraints that read the column at index `column`, using the new column
    /// types in `state`. Returns each such constraint's id and its condition encoded for the
    /// catalog.
    fn rebind_checks(
        &mut self,
        state: &AlterTableState,
        column: usize,
    ) -> SqlResult<Vec<(ConstraintId, bytes::Bytes)>> {
        let names = |at: usize| {
            state.draft.columns.get(at).map_or_else(String::new, |c| quote_identifier(&c.name))
        };
        let mut conditions = Vec::new();
        for def in &state.table.constraints.checks {
            let condition = RowCheckStep::condition_of(def)?;
            let mut reads = false;
            condition.walk(&mut |part| {
                reads |= matches!(part, Expr::Column { index, .. } if *index == column);
            });
            if reads && !drops_constraint(&state.alterations, &def.name) {
                let text =
                    Deparser { column: &names, style: DeparseStyle::Definition }.text(&condition);
                let parsed = parse_expression(&text)?;
                conditions.push((def.id, self.check_condition(&parsed, &state.draft)?.to_bytes()));
            }
        }
        Ok(conditions)
    }

    /// Binds `REFRESH EXPRESSIONS`, which applies the current definitions of functions to the
    /// generated columns and constraints, and to the indexes of a table without partitions.
    fn refresh_expressions(&mut self, state: &mut AlterTableState) -> SqlResult<()> {
        let table = state.table.clone();
        let has_partitions = table.is_partitioned() || table.is_partition();
        let columns = (0..).zip(&table.columns).filter(|(_, def)| !def.calls.is_empty());
        let positions: Vec<ColumnIndex> = columns.map(|(position, _)| position).collect();
        self.with_resolved_names(|binder| {
            let mut binder = DdlBinder(binder);
            let rebound = binder.rebind_calls(&table, &state.draft)?;
            if has_partitions && rebound.is_none() {
                return Err(SqlError::unsupported("REFRESH EXPRESSIONS with partitions"));
            }
            state.alterations.extend(rebound);
            if !has_partitions {
                let expressions = binder.rebind_index_expressions(state, positions)?;
                state.alterations.push(TableAlteration::RefreshExpressions(expressions));
            }
            Ok(())
        })
    }

    /// Binds the index expressions and predicates in the hidden columns at `positions` again, for
    /// the current types of the other columns. Returns each with its position.
    fn rebind_index_expressions(
        &mut self,
        state: &AlterTableState,
        positions: Vec<ColumnIndex>,
    ) -> SqlResult<Vec<(ColumnIndex, IndexExpression)>> {
        let names = |at: usize| {
            state.draft.columns.get(at).map_or_else(String::new, |c| quote_identifier(&c.name))
        };
        let mut expressions = Vec::new();
        for position in positions {
            let def = &state.table.columns[usize::from(position)];
            // A visible column is here only if the statement drops its expression.
            let Some(old) = generation_expr(def)?.filter(|_| def.hidden) else { continue };
            let (new, calls) = self.collect_function_calls(|binder| {
                let mut rebind = |old: &Expr| -> SqlResult<Expr> {
                    let text =
                        Deparser { column: &names, style: DeparseStyle::Definition }.text(old);
                    binder.index_expression(&parse_expression(&text)?, &state.draft)
                };
                Ok(match split_guard(old) {
                    (key, Some(predicate)) => add_guard(rebind(&key)?, rebind(&predicate)?),
                    (value, None) => rebind(&value)?,
                })
            })?;
            let value = new.to_bytes();
            expressions
                .push((position, IndexExpression { value, ty: new.ty(), typmod: -1, calls }));
        }
        Ok(expressions)
    }

    /// Binds `ALTER INDEX`. Without a new name in `rename`, it only checks the user's rights.
    pub(super) fn alter_index(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        action: &IndexAction,
    ) -> SqlResult<Ddl> {
        let (tag, catalog) = ("ALTER INDEX", self.context.catalog);
        let found = self.existing_index(name, false)?;
        let found = found.and_then(|ObjectName { schema, name }| {
            Some((catalog.index(&schema, &name)?.0, schema, name))
        });
        let Some((table, schema, name)) = found else {
            // As in PostgreSQL, either command renames either kind of relation.
            if let IndexAction::Rename(to) = action
                && self.find_relation(name).is_some()
            {
                let table = self.relation_to_alter(name)?;
                let alteration = self.rename_table(&table, to.clone())?;
                let request = alter_request(&table, if_exists, vec![alteration]);
                return Ok(Ddl::new(tag, DdlRequest::AlterTable(request)));
            }
            let message = format!("relation \"{}\" does not exist", name.display());
            if if_exists {
                return Ok(Ddl::skipped(tag, format!("{message}, skipping")));
            }
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        let to = match action {
            IndexAction::Rename(to) => to.clone(),
            IndexAction::Parameters(parameters) => {
                let (mut set, mut reset) = (Vec::new(), Vec::new());
                for (name, value) in parameters.iter().cloned() {
                    match value {
                        Some(value) => set.push(RelationOption { name, value }),
                        None => reset.push(name),
                    }
                }
                let index = ObjectName { schema, name };
                return Ok(Ddl::new(tag, DdlRequest::SetIndexParameters { index, set, reset }));
            }
            IndexAction::SetOwner | IndexAction::SetStatistics => {
                let request = alter_request(&table, false, Vec::new());
                let mut ddl = Ddl::new(tag, DdlRequest::AlterTable(request));
                if *action == IndexAction::SetOwner {
                    ddl.notices.push(format!("cannot change owner of index \"{name}\""));
                }
                return Ok(ddl);
            }
        };
        if catalog.index(&schema, &to).is_some() || catalog.relation(&schema, &to).is_some() {
            let message = format!("relation \"{to}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateTable, message));
        }
        Ok(Ddl::new(tag, DdlRequest::RenameIndex { schema, name, to }))
    }
}

/// Whether existing rows are checked against a new constraint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Validation {
    Immediate,
    /// The constraint was added with `NOT VALID`.
    NotValid,
}

impl AlterTableState {
    /// Returns the index of the visible column called `name` in the draft.
    fn column(&self, name: &str) -> Option<usize> {
        self.draft.columns.iter().position(|column| column.name == name && !column.hidden)
    }

    /// Moves the constraints that were added to the draft into `AddConstraint` alterations.
    /// `had_key` is true if the table had a primary key before the current action.
    fn take_constraints(&mut self, had_key: bool, validation: Validation) {
        let is_validated = validation == Validation::Immediate;
        let draft = &mut self.draft;
        let mut requests = Vec::new();
        if !had_key && !draft.primary_key.is_empty() {
            let (name, columns) = (draft.primary_key_name.take(), draft.primary_key.clone());
            let include = std::mem::take(&mut draft.key_include);
            requests.push(ConstraintRequest::PrimaryKey { name, columns, include });
        }
        requests.extend(draft.uniques.drain(..).map(ConstraintRequest::Unique));
        requests.extend(draft.indexes.drain(..).map(Box::new).map(ConstraintRequest::Exclusion));
        let check = |check| ConstraintRequest::Check { check, is_validated };
        requests.extend(draft.checks.drain(..).map(check));
        let key = |key| ConstraintRequest::ForeignKey { key, is_validated };
        requests.extend(draft.foreign_keys.drain(..).map(key));
        self.alterations.extend(requests.into_iter().map(TableAlteration::AddConstraint));
    }
}

/// Returns whether `action` changes a column in a way that also applies to the table's partitions.
fn reaches_partitions(action: &TableAction) -> bool {
    use TableAction::{AddColumn, AlterColumn, DropColumn, DropExpression, RenameColumn};
    match action {
        AlterColumn { action, .. } => {
            !matches!(action, ColumnAction::AddIdentity { .. } | ColumnAction::DropIdentity { .. })
        }
        other => matches!(
            other,
            AddColumn { .. } | DropColumn { .. } | DropExpression { .. } | RenameColumn { .. }
        ),
    }
}

/// Fails with `42704` unless `table` has an index called `name`.
fn check_has_index(table: &TableRef, name: &str) -> SqlResult<()> {
    if table.primary_key_name == name || table.indexes.iter().any(|index| index.name == name) {
        return Ok(());
    }
    let message = format!("index \"{name}\" for table \"{}\" does not exist", table.name);
    Err(SqlError::new(SqlState::UndefinedObject, message))
}

/// Returns the pass in which an `ALTER TABLE` action is processed. As in PostgreSQL, drops come
/// first, and columns are added before constraints.
fn action_pass(action: &TableAction) -> u8 {
    match action {
        TableAction::DropColumn { .. }
        | TableAction::DropConstraint { .. }
        | TableAction::DropExpression { .. } => 0,
        TableAction::AlterColumn { action, .. } => match action {
            ColumnAction::DropNotNull
            | ColumnAction::DropDefault
            | ColumnAction::DropIdentity { .. } => 0,
            ColumnAction::SetType(_) => 1,
            _ => 3,
        },
        TableAction::AddColumn { .. } => 2,
        TableAction::AddConstraint { .. } => 4,
        _ => 5,
    }
}

/// Returns whether one of `alterations` drops the constraint called `constraint`.
fn drops_constraint(alterations: &[TableAlteration], constraint: &str) -> bool {
    alterations.iter().any(|alteration| {
        matches!(alteration, TableAlteration::DropConstraint { name, .. } if name == constraint)
    })
}

/// Returns whether an alteration refers to columns by index, which makes it valid only for the
/// table version that it was bound against.
fn uses_column_indexes(alteration: &TableAlteration) -> bool {
    match alteration {
        TableAlteration::AddConstraint(_)
        | TableAlteration::SetType(_)
        | TableAlteration::RefreshExpressions(_)
        | TableAlteration::RebindCalls { .. }
        | TableAlteration::SetExpiry(_) => true,
        TableAlteration::AddColumn(added) => added.column.generated.is_some(),
        _ => false,
    }
}

/// Returns whether `expr` is the column at index `at`, apart from casts that change no value. ORMs
/// add such a `USING` clause to every change of type.
fn keeps_column(expr: &Expr, at: usize) -> bool {
    match expr {
        Expr::Cast { input, ty, typmod, .. } => {
            keeps_column(input, at) && is_binary_compatible(input, *ty, *typmod)
        }
        _ => expr.column_position() == Some(at),
    }
}

/// Returns whether the stored form of each value of `old` is also that of its conversion to `ty`
/// with the modifier `typmod`.
fn is_binary_compatible(old: &Expr, ty: SqlType, typmod: i32) -> bool {
    let is_text = |ty: SqlType| {
        matches!(ty.uncollated(), SqlType::Text | SqlType::Varchar)
            && ty.collation() == old.ty().collation()
    };
    is_text(old.ty()) && is_text(ty) && typmod < 0
        || old.ty() == ty && basalt_types::typmod::keeps_values(ty, old.typmod(), typmod)
}

/// Rejects (`0A000`) a type change of the column at index `at` if the column is generated, or is
/// used by a generated column.
fn check_no_generated_dependency(state: &AlterTableState, at: usize) -> SqlResult<()> {
    let table = &state.table;
    let Some(column) = table.columns.get(at) else { return Ok(()) };
    let stays_generated = |def: &ColumnDef| {
        let drops_it = |alteration: &TableAlteration| match alteration {
            TableAlteration::DropExpression { column, .. } => *column == def.name,
            _ => false,
        };
        def.generated.is_some() && !state.alterations.iter().any(drops_it)
    };
    if stays_generated(column) {
        return Err(SqlError::unsupported("changing the type of a generated column"));
    }
    let generated = dependent_generated_columns(table, at as ColumnIndex);
    let mut columns = generated.iter().map(|other| &table.columns[usize::from(*other)]);
    let Some(other) = columns.find(|other| !other.hidden && stays_generated(other)) else {
        return Ok(());
    };
    let message = "cannot alter type of a column used by a generated column";
    let detail =
        format!("Column \"{}\" is used by generated column \"{}\".", column.name, other.name);
    Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail))
}

fn reject_generated_or_identity(table: &str, column: &ColumnDef) -> SqlResult<()> {
    if column.generated.is_some() {
        let message =
            format!("column \"{}\" of relation \"{table}\" is a generated column", column.name);
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    if column.identity.is_none() {
        return Ok(());
    }
    let message =
        format!("column \"{}\" of relation \"{table}\" is an identity column", column.name);
    let error = SqlError::new(SqlState::SyntaxError, message);
    Err(error.with_hint("Use ALTER TABLE ... ALTER COLUMN ... DROP IDENTITY instead."))
}

/// The new type of a column, as an error message names it.
struct TargetType {
    /// The schema and a period, or empty if the name needs no schema.
    qualifier: String,
    ty: SqlType,
    typmod: i32,
}

/// Replaces a failure to coerce `column` to its `target` type in `ALTER COLUMN … TYPE` with
/// PostgreSQL's `42804` "cannot be cast automatically". `has_using` selects the wording for a
/// statement with a `USING` clause. Other errors are returned unchanged.
fn cannot_convert(error: SqlError, column: &str, target: &TargetType, has_using: bool) -> SqlError {
    if error.state != SqlState::CannotCoerce {
        return error;
    }
    let TargetType { qualifier, ty, typmod } = target;
    let (subject, hint) = match has_using {
        true => (
            "result of USING clause for column",
            "You might need to add an explicit cast.".to_owned(),
        ),
        false => {
            // Without its modifier, a cast to `bit(5)` would keep only one bit.
            let (column, ty) = (quote_identifier(column), format_type(*ty, *typmod));
            ("column", format!("You might need to specify \"USING {column}::{qualifier}{ty}\"."))
        }
    };
    let ty = format!("{qualifier}{}", ty.sql_name());
    let message = format!("{subject} \"{column}\" cannot be cast automatically to type {ty}");
    SqlError::new(SqlState::DatatypeMismatch, message).with_hint(hint)
}

fn duplicate_column(table: &TableRef, column: &str) -> SqlError {
    let message = format!("column \"{column}\" of relation \"{}\" already exists", table.name);
    SqlError::new(SqlState::DuplicateColumn, message)
}

/// Returns the request that applies `alterations` to `table`. `if_exists` is the statement's
/// `IF EXISTS` flag.
pub(super) fn alter_request(
    table: &TableRef,
    if_exists: bool,
    alterations: Vec<TableAlteration>,
) -> AlterTableRequest {
    AlterTableRequest {
        schema: table.schema.clone(),
        name: table.name.clone(),
        if_exists,
        expected_version: None,
        alterations,
        is_only: false,
        partitions: Vec::new(),
    }
}
