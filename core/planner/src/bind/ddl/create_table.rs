//! Binding of `CREATE TABLE` and `CREATE INDEX`, and dispatch of the other statements on tables and
//! indexes.
//!
//! Distribution columns are part of the [key that rows are stored under](basalt_types::stored_key),
//! so they are always `NOT NULL`.

use basalt_ast::{self as ast};
use basalt_base::limits::TABLE_COLUMNS_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{
    ColumnSequence, CreateIndexRequest, CreateTableRequest, DdlRequest, DistributionRequest,
    IndexKeyRequest,
};
use basalt_expr::CastContext;
use basalt_parser::{
    ColumnOption, CreateIndex, CreateTable, DdlStmt, DistributedClause, OnCommit, TableStmt,
};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::SqlType;
use basalt_types::index_options::IndexOptions;
use basalt_types::inverted::InvertedIndex;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexMethod, TableRef};
use basalt_types::stored_tree::StoredTree;

use super::constraint::dedup_unique_constraints;
use super::sequence::serial_type;
use super::{DdlBinder, index_options};
use crate::bind::expr::user_type::ResolvedType;
use crate::bind::query::is_descending;
use crate::bind::query::select::column_name;
use crate::bind::scope::Scope;
use crate::bind::stored_expression::{check_generated, column_type_mismatch};
use crate::bind::table_draft::table_draft;
use crate::bind::{ExprBinder, type_names};

impl DdlBinder<'_, '_> {
    /// Binds a statement on tables or indexes, and returns the catalog request to execute.
    pub fn schema_change(&mut self, stmt: &DdlStmt) -> SqlResult<Ddl> {
        match &stmt.base {
            TableStmt::CreateTable(create) => self.create_table(create, stmt),
            TableStmt::CreateIndex(create) => self.create_index(create),
            TableStmt::Drop { kind, names, if_exists, cascade } => {
                self.drop_objects(*kind, *if_exists, names, *cascade)
            }
            TableStmt::Truncate(truncate) => self.truncate(truncate),
            TableStmt::AlterTable(alter) => self.alter_table(alter),
        }
    }

    fn create_table(&mut self, create: &CreateTable, stmt: &DdlStmt) -> SqlResult<Ddl> {
        if create.on_commit.is_some() && !create.is_temporary {
            let message = "ON COMMIT can only be used on temporary tables";
            return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
        }
        let name = create.name.clone();
        let on_commit = create.on_commit.unwrap_or(OnCommit::PreserveRows);
        let (schema, temporary) =
            self.new_table_schema(&name, create.is_temporary.then_some(on_commit))?;
        if self.context.catalog.relation(&schema, &name.name).is_some() {
            return already_exists(&name.name, create.if_not_exists, "CREATE TABLE");
        }
        check_column_count(create.columns.len())?;
        self.new_table = Some(name.name.clone());
        let mut table = CreateTableRequest {
            if_not_exists: create.if_not_exists,
            engine: stmt.engine,
            unlogged: create.unlogged,
            ..CreateTableRequest::new(schema, name.name, self.context.user)
        };
        let (mut clauses, mut likes) = (create.likes.iter().peekable(), Vec::new());
        let parent =
            stmt.partitioning.of.as_ref().map(|(parent, _)| self.partitioned_table(parent));
        let parent = parent.transpose().map_err(|error| SqlError {
            message: error.message.replacen("table \"", "\"", 1),
            ..error
        })?;
        if let Some(parent) = &parent {
            self.inherit_columns(parent, &create.columns, &mut table)?;
        }
        for (at, column) in create.columns.iter().enumerate().filter(|_| parent.is_none()) {
            while let Some(like) = clauses.next_if(|like| like.position == at) {
                likes.push((self.copy_like(like, &mut table)?, like.including));
            }
            self.table_column_def(column, &mut table)
                .map_err(|error| explain_own_sequence(error, create))?;
        }
        for like in clauses {
            likes.push((self.copy_like(like, &mut table)?, like.including));
        }
        check_column_count(table.columns.len())?;
        for constraint in &create.constraints {
            self.constraint(constraint, &mut table)?;
        }
        dedup_unique_constraints(&mut table);
        self.generated_columns(&create.columns, &mut table)?;
        self.check_constraints(&create.columns, &create.constraints, &mut table)?;
        for key in &table.primary_key {
            table.columns[usize::from(*key)].nullable = false;
        }
        let is_partitioned = stmt.partitioning.by.is_some();
        let distribution = stmt.distribution.as_ref();
        let is_specified =
            self.apply_parameters(&create.parameters, distribution, is_partitioned, &mut table)?;
        if let Some((strategy, keys)) = &stmt.partitioning.by {
            table.partition_by = Some(self.partition_key(*strategy, keys, &table)?);
        }
        if let (Some(parent), Some((_, bound))) = (&parent, &stmt.partitioning.of) {
            super::partition::inherit_distribution(parent, is_specified, &mut table);
            table.partition_of = Some(self.partition_place(parent, bound)?);
        }
        Ok(Ddl { temporary, likes, ..Ddl::new("CREATE TABLE", DdlRequest::CreateTable(table)) })
    }

    pub(super) fn table_column_def(
        &mut self,
        column: &basalt_parser::ColumnDef,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let name = column.name.value.clone();
        if table.columns.iter().any(|existing| existing.name == name) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(self.error_at(SqlState::DuplicateColumn, message, column.name.span));
        }
        let serial = serial_type(&column.data_type);
        let ResolvedType { ty, typmod, domain } =
            match serial.or(self.unsigned_type(&column.data_type)) {
                Some(ty) => ResolvedType { ty, typmod: type_names::NO_TYPMOD, domain: None },
                None => self
                    .resolve_type(&column.data_type)
                    .map_err(|error| self.with_position(error, column.name.span))?,
            };
        let (index, ty) = (table.columns.len() as ColumnIndex, self.exprs.column_type(ty));
        table.columns.push(ColumnDef { domain, ..ColumnDef::plain(name, ty, typmod) });
        if let Some(ty) = serial {
            self.add_serial(table, index, ty);
        }
        column.options.iter().try_for_each(|option| self.column_option(option, index, table))
    }

    pub(super) fn column_option(
        &mut self,
        option: &ColumnOption,
        index: ColumnIndex,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let column = &mut table.columns[usize::from(index)];
        match option {
            ColumnOption::Null => {}
            ColumnOption::NotNull => column.nullable = false,
            ColumnOption::Default(_)
                if column.default.is_some()
                    || table.sequences.iter().any(|s| s.column == index) =>
            {
                let (column, table) = (&column.name, &table.name);
                let message = format!(
                    "multiple default values specified for column \"{column}\" of table \"{table}\""
                );
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            ColumnOption::Default(expr) => {
                column.default = self.declared_default(expr, column)?;
            }
            ColumnOption::Constraint(constraint) => self.constraint(constraint, table)?,
            ColumnOption::Collation(collation) => {
                column.ty = self.collated_type(column.ty, collation)?;
            }
            ColumnOption::Identity { identity, sequence, options } => {
                let sequence = ColumnSequence {
                    column: index,
                    name: sequence.clone(),
                    options: options.clone(),
                };
                self.add_identity(table, *identity, sequence)?;
            }
            // The expression is bound later, because it may reference columns that are declared
            // after this one.
            ColumnOption::Generated(_) => check_generated(table, index)?,
        }
        Ok(())
    }

    /// Returns the [tree](Self::default_tree) of the default `expr` of `column`, or `None` if it is
    /// a NULL that needs no conversion and overrides no default of a domain.
    pub(super) fn declared_default(
        &mut self,
        expr: &ast::Expr,
        column: &ColumnDef,
    ) -> SqlResult<Option<StoredTree>> {
        let tree = self.default_tree(expr, column)?;
        let value = match expr.without_parens() {
            ast::Expr::Cast { expr: value, data_type } => {
                let cast = self.resolve_type(data_type)?;
                let has_type = cast.ty == column.ty.uncollated();
                if has_type && cast.typmod < 0 && cast.domain.is_none() { value } else { expr }
            }
            value => value,
        };
        let is_null = matches!(value, ast::Expr::Value(ast::Value::Null, _));
        Ok((!is_null || column.typmod >= 0 || column.domain.is_some()).then_some(tree))
    }

    /// Type-checks a `DEFAULT` expression for `column` and returns the text to store in the
    /// catalog. Rejects column references and subqueries.
    pub(super) fn default_tree(
        &mut self,
        expr: &ast::Expr,
        column: &ColumnDef,
    ) -> SqlResult<StoredTree> {
        let scope = Scope::default();
        let mut at = ExprBinder::new(&scope, "DEFAULT expressions");
        at.is_default = true;
        let subqueries = self.subqueries.len();
        let bound = self.in_definition(|binder| binder.expr(expr, &mut at));
        let bound = bound.map_err(|error| {
            let references_column = error.state == SqlState::UndefinedColumn;
            if !references_column {
                return error;
            }
            let message = "cannot use column reference in DEFAULT expression";
            SqlError { message: message.into(), state: SqlState::FeatureNotSupported, ..error }
        })?;
        self.subqueries.truncate(subqueries);
        let from = bound.ty();
        let converted = self.coerce(bound, column.ty, column.typmod, CastContext::Assignment);
        match converted {
            Ok(value) => return self.stored_default(expr, &value, column.ty),
            Err(error) if error.state != SqlState::CannotCoerce => return Err(error),
            Err(_) => {}
        }
        Err(column_type_mismatch(column, "default expression", from))
    }

    pub(super) fn table_column(
        &self,
        ident: &ast::Ident,
        table: &CreateTableRequest,
    ) -> SqlResult<ColumnIndex> {
        self.key_column(ident, table.columns.iter().map(|column| Some(&*column.name)))
    }

    /// Returns the position of `ident` among the `names` of a table's columns, in which `None`
    /// stands for a column that a key cannot name.
    fn key_column<'n>(
        &self,
        ident: &ast::Ident,
        mut names: impl Iterator<Item = Option<&'n str>>,
    ) -> SqlResult<ColumnIndex> {
        let name = ident.value.clone();
        match names.position(|known| known == Some(name.as_str())) {
            Some(index) => Ok(index as ColumnIndex),
            None => {
                let message = format!("column \"{name}\" named in key does not exist");
                Err(self.error_at(SqlState::UndefinedColumn, message, ident.span))
            }
        }
    }

    /// Resolves a distribution `clause` for a table that has the columns `defined`.
    pub(super) fn distribution_request(
        &self,
        clause: &DistributedClause,
        defined: &[ColumnDef],
    ) -> SqlResult<DistributionRequest> {
        let DistributedClause::By { columns: idents, tier } = clause else {
            return Ok(DistributionRequest::Global);
        };
        let mut columns = Vec::with_capacity(idents.len());
        for ident in idents {
            let names = defined.iter().map(|column| (!column.hidden).then_some(&*column.name));
            let index = self.key_column(ident, names)?;
            if columns.contains(&index) {
                let message = format!("column \"{}\" specified more than once", ident.value);
                return Err(self.error_at(SqlState::DuplicateColumn, message, ident.span));
            }
            columns.push(index);
        }
        if let Some(tier) = tier
            && !self.context.catalog.has_tier(tier)
        {
            let message = format!("tier \"{tier}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        Ok(DistributionRequest::Sharded { columns, tier: tier.clone() })
    }

    /// Gives `table` the distribution of `clause`, if there is one, and checks its keys.
    pub(super) fn set_distribution(
        &self,
        clause: Option<&DistributedClause>,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        if let Some(clause) = clause {
            table.distribution = self.distribution_request(clause, &table.columns)?;
            if let DistributionRequest::Sharded { columns, .. } = &table.distribution {
                columns.iter().for_each(|at| table.columns[usize::from(*at)].nullable = false);
            }
        }
        check_orderable(table)?;
        check_distribution(table)
    }

    fn create_index(&mut self, create: &CreateIndex) -> SqlResult<Ddl> {
        let inverted = self.index_method(create)?;
        let tree_method = index_options::tree_method(create)?;
        let method_name = inverted.map_or(tree_method.name(), |method| method.name());
        let parameters = index_options::parameters(&create.parameters, method_name)?;
        let (schema, table) = self.index_table(create)?;
        let name = create.name.clone();
        let draft = table_draft(&table);
        let mut columns = Vec::with_capacity(create.columns.len());
        let (mut classes, mut tree_classes) = (Vec::new(), Vec::new());
        let (mut class_parameters, mut types) = (Vec::new(), Vec::new());
        for column in &create.columns {
            let key = self.without_own_collation(&column.key.expr, &table)?;
            let (name, expression) = match key.without_parens() {
                ast::Expr::Identifier(ident) => (ident.value.clone(), None),
                expr => {
                    let expression = self
                        .encode_index_expression(|binder| binder.index_expression(expr, &draft))?;
                    let name = match column_name(expr) {
                        name if name == "?column?" => "expr".to_owned(),
                        name => name,
                    };
                    (name, Some(expression))
                }
            };
            let ty = match (&expression, key.without_parens()) {
                (Some(expression), _) => expression.ty,
                (None, ast::Expr::Identifier(ident)) => self.index_column_type(&table, ident)?,
                (None, _) => {
                    return Err(SqlError::internal(
                        "index key is neither a column nor an expression",
                    ));
                }
            };
            types.push(ty);
            let (class, order) = (&column.operator_class, &column.key);
            if let Some(method) = inverted {
                classes.push(self.inverted_class(method, ty, class.as_ref(), order)?);
            } else {
                require_orderable(ty)?;
                let name = class.as_ref().map(|class| class.name.as_str());
                tree_classes.push(index_options::tree_class(tree_method, ty, name)?);
            }
            let class = classes.last().copied().zip(inverted);
            class_parameters.push(self.class_parameter(class, column.class_parameter.as_ref())?);
            let descending = is_descending(order)?;
            let nulls_first = order.nulls_first.unwrap_or(descending);
            columns.push(IndexKeyRequest { column: name, expression, descending, nulls_first });
        }
        let predicate = match &create.predicate {
            Some(predicate) => Some(
                self.encode_index_expression(|binder| binder.index_predicate(predicate, &draft))?,
            ),
            None => None,
        };
        let uses_column_indexes =
            predicate.is_some() || columns.iter().any(|key| key.expression.is_some());
        for column in &create.include {
            self.index_column_type(&table, column)?;
        }
        if tree_classes.iter().all(|class| *class == 0) {
            tree_classes.clear();
        }
        if class_parameters.iter().all(Option::is_none) {
            class_parameters.clear();
        }
        let notices = match inverted {
            Some(method) => super::gin_index::unserved_notices(&table, &classes, method),
            None => Vec::from_iter(index_options::unserved_notice(tree_method, &types)),
        };
        let request = CreateIndexRequest {
            schema,
            table: table.name.clone(),
            name,
            if_not_exists: create.if_not_exists,
            exclusion: None,
            is_only: create.is_only,
            columns,
            unique: create.unique,
            nulls_not_distinct: create.nulls_not_distinct,
            predicate,
            include: create.include.iter().map(|column| column.value.clone()).collect(),
            method: inverted.map_or(IndexMethod::Tree, |method| {
                IndexMethod::Inverted(InvertedIndex::new(&classes, method))
            }),
            options: IndexOptions {
                method: tree_method,
                classes: tree_classes,
                parameters,
                class_parameters,
            },
            expected_version: uses_column_indexes.then_some(table.version),
        };
        Ok(Ddl { notices, ..Ddl::new("CREATE INDEX", DdlRequest::CreateIndex(request)) })
    }

    fn index_table(&mut self, create: &CreateIndex) -> SqlResult<(String, TableRef)> {
        match self.relation(&create.table)? {
            Relation::Table(table) if create.concurrently && table.is_partitioned() => {
                let name = &table.name;
                let message =
                    format!("cannot create index on partitioned table \"{name}\" concurrently");
                Err(SqlError::new(SqlState::FeatureNotSupported, message))
            }
            Relation::Table(table) => Ok((table.schema.clone(), table)),
            Relation::Virtual(table) => Err(SqlError::new(
                SqlState::InsufficientPrivilege,
                format!("permission denied: \"{}\" is a system catalog", table.name),
            )),
        }
    }
}

/// Replaces `error` with `0A000` if the relation that it misses is the sequence of a column of
/// `create`. PostgreSQL creates such a sequence before it binds the defaults.
fn explain_own_sequence(error: SqlError, create: &CreateTable) -> SqlError {
    let is_identity = |option: &ColumnOption| matches!(option, ColumnOption::Identity { .. });
    let is_missed = |column: &basalt_parser::ColumnDef| {
        let end = format!("{}_{}_seq\" does not exist", create.name.name, column.name.value);
        (serial_type(&column.data_type).is_some() || column.options.iter().any(is_identity))
            && error.message.strip_suffix(&end).is_some_and(|start| start.ends_with(['"', '.']))
    };
    if error.state != SqlState::UndefinedTable || !create.columns.iter().any(is_missed) {
        return error;
    }
    SqlError::unsupported("a default that names a sequence of the table being created")
        .with_hint("Set the default with ALTER TABLE afterward.")
}

/// Returns `54011` if `count` exceeds the maximum number of columns in a table.
pub(super) fn check_column_count(count: usize) -> SqlResult<()> {
    if count <= TABLE_COLUMNS_MAX {
        return Ok(());
    }
    let message = format!("tables can have at most {TABLE_COLUMNS_MAX} columns");
    Err(SqlError::new(SqlState::TooManyColumns, message))
}

pub(super) fn already_exists(name: &str, if_not_exists: bool, tag: &'static str) -> SqlResult<Ddl> {
    let message = format!("relation \"{name}\" already exists");
    if if_not_exists {
        return Ok(Ddl::skipped(tag, format!("{message}, skipping")));
    }
    Err(SqlError::new(SqlState::DuplicateTable, message))
}

/// Returns `ty` if it can be a B-tree key, and an error if it has no sort order.
fn require_orderable(ty: SqlType) -> SqlResult<SqlType> {
    if basalt_types::memcomparable::is_orderable(ty) { Ok(ty) } else { Err(not_orderable(ty)) }
}

fn not_orderable(ty: SqlType) -> SqlError {
    if ty.has_rows() {
        return basalt_types::memcomparable::not_orderable(ty);
    }
    let name = ty.name();
    SqlError::new(
        SqlState::UndefinedObject,
        format!("data type {name} has no default operator class for access method \"btree\""),
    )
    .with_hint(
        "You must specify an operator class for the index or define a default operator class for the data type.",
    )
}

fn check_orderable(table: &CreateTableRequest) -> SqlResult<()> {
    let uniques = table.uniques.iter().flat_map(|unique| &unique.columns);
    let distribution_key = match &table.distribution {
        DistributionRequest::Sharded { columns, .. } => columns.as_slice(),
        DistributionRequest::Global => &[],
    };
    for key in table.primary_key.iter().chain(uniques).chain(distribution_key) {
        let ty = table.columns[usize::from(*key)].ty;
        if !basalt_types::memcomparable::is_orderable(ty) {
            return Err(not_orderable(ty));
        }
    }
    Ok(())
}

/// Checks that a global table is not unlogged.
fn check_distribution(table: &CreateTableRequest) -> SqlResult<()> {
    if table.unlogged && table.distribution == DistributionRequest::Global {
        return Err(SqlError::unsupported("an unlogged global table"));
    }
    Ok(())
}
