//! The DDL of declarative partitioning: keys, bounds, `ATTACH` and `DETACH`.

use basalt_ast::{self as ast, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::partition_bounds::{fits_strategy, partition_keys};
use basalt_catalog::ddl::{
    CreateTableRequest, DdlRequest, DistributionRequest, INDEX_COLUMNS_MAX, IndexKeyRequest,
    ObjectName, PartitionKeyRequest, PartitionRequest, generation_expr, remap_columns,
};
use basalt_catalog::index_deparse::deparse_key;
use basalt_expr::deparse::DeparseStyle;
use basalt_expr::{CastContext, Expr, is_partition_hashable};
use basalt_parser::{
    AttachAction, AttachStmt, BoundClause, ColumnOption, parse_expression, parse_name,
};
use basalt_plan::Ddl;
use basalt_types::partition::{BoundValue, PartitionBound, PartitionStrategy, RangeLimit};
use basalt_types::schema::{ColumnDef, ColumnIndex, Distribution, TableDef, TableRef};
use basalt_types::{Datum, memcomparable, stored_name};

use super::DdlBinder;
use crate::bind::ExprBinder;
use crate::bind::dml::without_position;
use crate::bind::scope::Scope;
use crate::bind::stored_expression::{ExpressionLabel, is_immutable, reject_user_code};

impl DdlBinder<'_, '_> {
    /// Binds `PARTITION BY`, whose key elements have the `texts`, for the new `table`.
    pub(super) fn partition_key(
        &mut self,
        strategy: PartitionStrategy,
        texts: &[String],
        table: &CreateTableRequest,
    ) -> SqlResult<PartitionKeyRequest> {
        if texts.len() > INDEX_COLUMNS_MAX {
            let message = format!("cannot partition using more than {INDEX_COLUMNS_MAX} columns");
            return Err(SqlError::new(SqlState::TooManyColumns, message));
        }
        if strategy == PartitionStrategy::List && texts.len() > 1 {
            return Err(invalid_object(
                "cannot use \"list\" partition strategy with more than one column",
            ));
        }
        let key = |text: &String| self.partition_column(strategy, &parse_key(text)?, table);
        let keys = texts.iter().map(key).collect::<SqlResult<_>>().map_err(without_position)?;
        Ok(PartitionKeyRequest { strategy, keys })
    }

    fn partition_column(
        &mut self,
        strategy: PartitionStrategy,
        key: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<IndexKeyRequest> {
        if let ast::Expr::Identifier(ident) = key.without_parens()
            && let name = ident.value.clone()
            && table.columns.iter().all(|column| column.name != name)
        {
            let message = format!("column \"{name}\" named in partition key does not exist");
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        }
        let label = ExpressionLabel {
            singular: "partition key expression",
            plural: "partition key expressions",
        };
        let (value, calls) =
            self.collect_function_calls(|binder| binder.row_expression(key, table, label))?;
        check_key_expression(&value, strategy, table)?;
        let (column, expression) = match value {
            Expr::Column { index, .. } => (table.columns[index].name.clone(), None),
            value => {
                let value = self.exprs.with_default_collation(value);
                let encoded = self.encode_index_expression(|_| Ok(value))?;
                (String::new(), Some(basalt_catalog::ddl::IndexExpression { calls, ..encoded }))
            }
        };
        Ok(IndexKeyRequest { column, expression, descending: false, nulls_first: false })
    }

    /// Resolves `name` as a table that a statement gives or takes a partition.
    pub(super) fn partitioned_table(&mut self, name: &QualifiedName) -> SqlResult<TableRef> {
        let table = self.relation_to_alter(name)?;
        if table.is_partitioned() {
            return Ok(table);
        }
        Err(invalid_object(format!("table \"{}\" is not partitioned", table.name)))
    }

    /// Gives the new `table` the columns of its `parent`, with the options in the column list
    /// `listed`. Their types are placeholders.
    pub(super) fn inherit_columns(
        &mut self,
        parent: &TableDef,
        listed: &[basalt_parser::ColumnDef],
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let position =
            |at: usize| parent.columns[..at].iter().filter(|column| !column.hidden).count();
        for column in parent.columns.iter().filter(|column| !column.hidden) {
            // As in PostgreSQL, an identity belongs to the parent alone.
            let default = column.default.clone().filter(|_| column.identity.is_none());
            let generated =
                generation_expr(column)?.map(|value| remap_columns(value, position).to_bytes());
            let (comment, missing) = (None, None);
            let inherited = ColumnDef { default, generated, comment, missing, ..column.clone() };
            table.columns.push(ColumnDef { identity: None, removed_before: 0, ..inherited });
        }
        for (nth, column) in listed.iter().enumerate() {
            let name = column.name.value.clone();
            if listed[..nth].iter().any(|earlier| earlier.name.value == name) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(SqlState::DuplicateColumn, message));
            }
            let Some(at) = table.columns.iter().position(|known| known.name == name) else {
                return Err(SqlError::new(
                    SqlState::UndefinedColumn,
                    format!("column \"{name}\" does not exist"),
                ));
            };
            for option in &column.options {
                match option {
                    ColumnOption::Default(_) => table.columns[at].default = None,
                    ColumnOption::Generated(_) | ColumnOption::Identity { .. } => {
                        return Err(SqlError::unsupported(
                            "a generated or identity column of a partition",
                        ));
                    }
                    _ => {}
                }
                self.column_option(option, at as ColumnIndex, table)?;
            }
        }
        table.engine = table.engine.or(parent.is_cold().then_some(parent.engine));
        Ok(())
    }

    /// Binds the `bound` of a partition of `parent`.
    pub(super) fn partition_place(
        &mut self,
        parent: &TableDef,
        bound: &BoundClause,
    ) -> SqlResult<PartitionRequest> {
        let placeholder = || BoundValue(Datum::Null);
        let (strategy, mut values) =
            (parent.partitioning.key.as_ref().map(|key| key.strategy), Vec::new());
        let kind = match bound {
            BoundClause::Default => PartitionBound::Default,
            BoundClause::List(texts) => {
                PartitionBound::List(texts.iter().map(|_| placeholder()).collect())
            }
            BoundClause::Range { .. } => PartitionBound::Range { from: Vec::new(), to: Vec::new() },
            BoundClause::Hash { modulus, remainder } => {
                PartitionBound::Hash { modulus: *modulus, remainder: *remainder }
            }
        };
        strategy.map_or(Ok(()), |strategy| check_bound_kind(&kind, strategy))?;
        let shape = match bound {
            BoundClause::List(texts) => {
                for text in texts {
                    values.push(self.bound_value(parent, 0, text)?);
                }
                kind
            }
            BoundClause::Range { from, to } => PartitionBound::Range {
                from: self.range_limits(parent, "FROM", from, &mut values)?,
                to: self.range_limits(parent, "TO", to, &mut values)?,
            },
            BoundClause::Default | BoundClause::Hash { .. } => kind,
        };
        let values = values.iter().map(Expr::to_bytes).collect();
        Ok(PartitionRequest {
            parent: name_of(parent),
            parent_version: parent.version,
            shape,
            values,
        })
    }

    /// Binds the `texts` after the keyword `end`, and appends their expressions to `values`.
    fn range_limits(
        &mut self,
        parent: &TableDef,
        end: &str,
        texts: &[String],
        values: &mut Vec<Expr>,
    ) -> SqlResult<Vec<RangeLimit>> {
        if texts.len() != parent.partition_columns().len() {
            return Err(invalid_table(format!(
                "{end} must specify exactly one value per partitioning column"
            )));
        }
        let mut limits: Vec<RangeLimit> = Vec::with_capacity(texts.len());
        for (at, text) in texts.iter().enumerate() {
            let limit = match text.to_ascii_uppercase().as_str() {
                "MINVALUE" => RangeLimit::Min,
                "MAXVALUE" => RangeLimit::Max,
                _ => {
                    values.push(self.bound_value(parent, at, text)?);
                    RangeLimit::Value(BoundValue(Datum::Null))
                }
            };
            if limits.last().is_some_and(|last| last.value().is_none() && *last != limit) {
                let word = texts[at - 1].to_ascii_uppercase();
                let message = format!("every bound following {word} must also be {word}");
                return Err(SqlError::new(SqlState::DatatypeMismatch, message));
            }
            limits.push(limit);
        }
        Ok(limits)
    }

    /// Binds `text` as a value of the key column at position `at` of `parent`.
    fn bound_value(&mut self, parent: &TableDef, at: usize, text: &str) -> SqlResult<Expr> {
        let (scope, subqueries) = (Scope::default(), self.subqueries.len());
        let mut clause = ExprBinder::new(&scope, "partition bound");
        let unsupported = |message: &str| SqlError::new(SqlState::FeatureNotSupported, message);
        let value = parse_expression(text).and_then(|parsed| self.expr(&parsed, &mut clause));
        let value = value.map_err(|error| match error.state {
            SqlState::UndefinedColumn => {
                unsupported("cannot use column reference in partition bound expression")
            }
            _ => without_position(error),
        })?;
        if self.subqueries.len() > subqueries || !clause.marks.is_empty() {
            return Err(unsupported("cannot use subquery in partition bound"));
        }
        let key = &partition_keys(parent)?[at];
        let converted = self.coerce(value, key.ty(), key.typmod(), CastContext::Assignment);
        let value = converted.map(Expr::fold).map_err(|error| {
            if error.state != SqlState::CannotCoerce {
                return without_position(error);
            }
            let column = deparse_key(parent, parent.partition_columns()[at], DeparseStyle::Pretty);
            let column = stored_name::display(&column, |_| None);
            let ty = key.ty().sql_name();
            let message =
                format!("specified value cannot be cast to type {ty} for column \"{column}\"");
            SqlError::new(SqlState::DatatypeMismatch, message)
        })?;
        reject_user_code(&value)?;
        let column = &parent.columns[usize::from(parent.partition_columns()[at])];
        let Some(domain) = column.domain.as_deref().filter(|of| of.has_constraints()) else {
            return Ok(value);
        };
        let checked = self.coerce_to_domain(value, domain)?;
        reject_user_code(&checked)?;
        Ok(checked.fold())
    }

    pub(super) fn attach_statement(&mut self, stmt: &AttachStmt) -> SqlResult<Ddl> {
        let AttachStmt { parent, if_exists, partition, action } = stmt;
        if *action == AttachAction::AttachIndex {
            let (parent, index) = (self.index_name(parent)?, self.index_name(partition)?);
            return Ok(Ddl::new("ALTER INDEX", DdlRequest::AttachIndex { parent, index }));
        }
        if *if_exists && self.find_relation(parent).is_none() {
            let notice = format!("relation \"{}\" does not exist, skipping", parent.name);
            return Ok(Ddl::skipped("ALTER TABLE", notice));
        }
        let parent = self.partitioned_table(parent)?;
        let place = match action {
            AttachAction::Attach(bound) => Some(self.partition_place(&parent, bound)?),
            _ => None,
        };
        let table = name_of(&*self.relation_to_alter(partition)?);
        let request = match place {
            Some(place) => DdlRequest::AttachPartition { table, place },
            None => DdlRequest::DetachPartition { parent: name_of(&parent), table },
        };
        let mut ddl = Ddl::new("ALTER TABLE", request);
        if *action == (AttachAction::Detach { is_concurrent: true }) {
            ddl.notices.push("detaching a partition blocks writes until it is complete".to_owned());
        }
        Ok(ddl)
    }

    fn index_name(&self, name: &QualifiedName) -> SqlResult<ObjectName> {
        self.require_schema_usage(name);
        let find = |schema: &str| {
            self.context.catalog.index(self.resolve_schema_alias(schema), &name.name)
        };
        let found = name.schema.as_deref().map_or_else(|| self.schemas().find_map(find), find);
        let schema = found.map(|(table, _)| table.schema.clone()).ok_or_else(|| {
            SqlError::new(
                SqlState::UndefinedTable,
                format!("relation \"{}\" does not exist", name.display()),
            )
        })?;
        Ok(ObjectName { schema, name: name.name.clone() })
    }
}

/// Completes the distribution of the new `table` from that of its `parent`. `is_specified` tells
/// whether the statement has a clause for it, which may name only a key or only a tier.
pub(super) fn inherit_distribution(
    parent: &TableDef,
    is_specified: bool,
    table: &mut CreateTableRequest,
) {
    match (&parent.distribution, &mut table.distribution) {
        (Distribution::Global, distribution) if !is_specified => {
            *distribution = DistributionRequest::Global
        }
        (
            Distribution::Sharded { tier: inherited, .. },
            DistributionRequest::Sharded { columns, tier },
        ) => {
            if !inherited.is_home {
                tier.get_or_insert_with(|| inherited.name.clone());
            }
            if columns.is_empty() {
                let visible = |at: &ColumnIndex| {
                    parent.columns[..usize::from(*at)].iter().filter(|of| !of.hidden).count()
                };
                columns.extend(
                    parent.declared_distribution_key().iter().map(|at| visible(at) as ColumnIndex),
                );
            }
        }
        _ => {}
    }
}

fn check_key_expression(
    value: &Expr,
    strategy: PartitionStrategy,
    table: &CreateTableRequest,
) -> SqlResult<()> {
    reject_user_code(value)?;
    if !is_immutable(value) {
        return Err(invalid_object(
            "functions in partition key expression must be marked IMMUTABLE",
        ));
    }
    if !value.reads_columns() {
        return Err(invalid_object("cannot use constant expression as partition key"));
    }
    if let Some(column) =
        value.columns().map(|at| &table.columns[at]).find(|of| of.generated.is_some())
    {
        return Err(invalid_object("cannot use generated column in partition key")
            .with_detail(format!("Column \"{}\" is a generated column.", column.name)));
    }
    let (ty, is_hashed) = (value.ty(), strategy == PartitionStrategy::Hash);
    if !memcomparable::is_orderable(ty) {
        let (name, method) = (ty.sql_name(), if is_hashed { "hash" } else { "btree" });
        let message = format!(
            "data type {name} has no default operator class for access method \"{method}\""
        );
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    }
    if is_hashed && !is_partition_hashable(ty) {
        return Err(SqlError::unsupported(format_args!(
            "hash partitioning by type {}",
            ty.sql_name()
        )));
    }
    Ok(())
}

fn check_bound_kind(bound: &PartitionBound, strategy: PartitionStrategy) -> SqlResult<()> {
    Err(invalid_table(match bound {
        PartitionBound::Default if strategy == PartitionStrategy::Hash => {
            "a hash-partitioned table may not have a default partition".to_owned()
        }
        _ if !fits_strategy(bound, strategy) => {
            format!(
                "invalid bound specification for a {} partition",
                strategy.keyword().to_lowercase()
            )
        }
        PartitionBound::Hash { modulus: 0, .. } => {
            "modulus for hash partition must be an integer value greater than zero".to_owned()
        }
        PartitionBound::Hash { modulus, remainder } if remainder >= modulus => {
            "remainder for hash partition must be less than modulus".to_owned()
        }
        _ => return Ok(()),
    }))
}

fn name_of(table: &TableDef) -> ObjectName {
    ObjectName { schema: table.schema.clone(), name: table.name.clone() }
}

fn invalid_object(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidObjectDefinition, message)
}

fn invalid_table(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidTableDefinition, message)
}

/// Parses an element of `PARTITION BY`. Fails with 0A000 if it ends with an operator class.
fn parse_key(text: &str) -> SqlResult<ast::Expr> {
    parse_expression(text).map_err(|error| match text.rsplit_once(char::is_whitespace) {
        Some((key, class)) if parse_expression(key).is_ok() && parse_name(class).is_ok() => {
            SqlError::unsupported("an operator class in a partition key")
        }
        _ => error,
    })
}
