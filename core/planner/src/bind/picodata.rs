//! The names and expressions of Picodata that PostgreSQL rejects. The parser's `picodata` module
//! handles the syntax.
//!
//! Each meaning here applies only after PostgreSQL's rules have found none, so a column, variable,
//! function or type of the user always takes precedence.
//!
//! | Picodata | meaning |
//! |---|---|
//! | `bucket_id` | `bucket_id(table, key…)`; as the first column of a primary key, nothing |
//! | `col_2`, `"COLUMN_2"` | a subquery's second expression without an alias; `column2` of `VALUES` |
//! | `total(x)` | `coalesce(sum(x), 0)::float8` |
//! | `group_concat(x)`, `string_agg(x)` | `string_agg(x, ',')` |
//! | `DO UPDATE SET n = n + 1` | `n` of the existing row |
//! | `DO REPLACE` | `DO UPDATE SET` each column to its new value |
//! | `ARRAY[]`, `ARRAY[NULL, '1']` | an array of the type of the column that it is assigned to |
//! | `current_state[1]` | an element of a JSON column of a `_pico_*` table, counted from 1 |
//! | `UNSIGNED` | `bigint` with `CHECK (column >= 0)` |
//!
//! Views and the other [stored trees](super::resolved_tree) contain only PostgreSQL's SQL, so that
//! they can be dumped and no later object can capture their names. They cannot use these meanings.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_ast::{
    self as ast, Access, Assignment, AssignmentTarget, ColumnTarget, ConflictTarget,
    ConflictUpdate, Ident, OnConflict, QualifiedName, Query, SelectItem, SetExpr, Span, TypeName,
    Value,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr, ParamTypes};
use basalt_fiber::preemption::retain;
use basalt_parser::{Block, Source, StepKind, Stmt, VariableConflict, Variables, parse_cached};
use basalt_plan::{BlockStep, ResultColumn};
use basalt_sysviews::system_tables::TABLES;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef};
use basalt_types::typmod::format_type;
use basalt_types::{Datum, SqlType, quote_identifier};

use super::dml::without_position;
use super::expr::row_values::column_ref;
use super::scope::{ColumnLookup, Scope, ScopeTable, ambiguous};
use super::{Binder, BoundCall, BoundStatement, ExprBinder};

const BUCKET_ID: &str = "bucket_id";
/// The name that qualifies the variables of a block, as it does in a PL/pgSQL `DO`.
const BLOCK_NAME: &str = "inline_code_block";

/// A column of the query of one step of a block.
struct StepColumn {
    name: String,
    ty: SqlType,
    /// Whether the value is a literal that has the type `text` only by default. As in `UNION`, it
    /// takes the type that the other `RETURN QUERY` steps have in this column.
    is_untyped: bool,
}

impl Binder<'_> {
    /// Fails with `0A000` if Picodata's `feature` is used in a stored definition.
    fn check_picodata(&self, feature: &str) -> SqlResult<()> {
        if self.resolution.is_some() {
            return Err(SqlError::unsupported(format_args!("{feature} in a stored definition"))
                .with_hint("Use PostgreSQL's equivalent."));
        }
        Ok(())
    }

    /// Binds the name `parts`, for which PostgreSQL's rules give `error`. Returns that error if the
    /// name has no meaning in Picodata either.
    pub(super) fn picodata_column(
        &mut self,
        parts: &[Ident],
        error: SqlError,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (table, name) = match parts {
            [name] => (None, name),
            [table, name] => (Some(table.value.as_str()), name),
            _ => return Err(error),
        };
        let value = match error.state {
            SqlState::AmbiguousColumn if table.is_none() => self.existing_row_column(name, at),
            SqlState::UndefinedColumn | SqlState::UndefinedTable => {
                let bind = |binder: &mut Self, at: &mut ExprBinder<'_>| {
                    binder.implicit_column(table, name, at)
                };
                let is_local = table.is_some_and(|table| at.scope.table(None, table).is_some());
                match bind(self, at) {
                    None if !is_local => self.outer_system_column(bind),
                    value => value,
                }
            }
            _ => None,
        };
        let Some(value) = value else { return Err(error) };
        self.check_picodata(&format!("this reference to \"{}\"", name.value))?;
        value
    }

    /// Binds `name` as a column of the row that `ON CONFLICT DO UPDATE` changes. Returns `None`
    /// outside that clause and its subqueries, or if a variable has the same name.
    fn existing_row_column(
        &mut self,
        name: &Ident,
        at: &mut ExprBinder<'_>,
    ) -> Option<SqlResult<Expr>> {
        if self.variables.names.contains(&name.value) {
            return None;
        }
        let has_name = |scope: &Scope| scope.column(&name.value) != ColumnLookup::NotFound;
        let bind = |binder: &mut Self, at: &mut ExprBinder<'_>| {
            let table =
                Ident::new(at.scope.tables.first().filter(|_| has_name(at.scope))?.name.as_str());
            Some(binder.column(&[table, name.clone()], at))
        };
        if has_name(at.scope) {
            return if at.clause == "ON CONFLICT" { bind(self, at) } else { None };
        }
        let scope = &self.outer.iter().rfind(|outer| has_name(&outer.scope))?.scope;
        let is_action = matches!(&scope.tables[..], [_, new] if new.name == "excluded");
        if is_action { self.outer_system_column(bind) } else { None }
    }

    /// Binds a column that no table of the scope of `at` declares. `table` is its qualifier.
    fn implicit_column(
        &mut self,
        table: Option<&str>,
        name: &Ident,
        at: &mut ExprBinder<'_>,
    ) -> Option<SqlResult<Expr>> {
        let scope = at.scope;
        let entry = match table {
            Some(table) => Some(scope.table(None, table)?),
            None => None,
        };
        let mut values: Vec<SqlResult<Expr>> = Vec::new();
        if name.value == BUCKET_ID {
            let entries = entry.map_or(&scope.tables[..], std::slice::from_ref);
            values.extend(entries.iter().filter_map(|entry| self.bucket(entry, name.span, at)));
        } else {
            let columns = entry.map_or(0..scope.columns.len(), |of| of.first..of.first + of.count);
            let number = |prefix: &str| name.value.strip_prefix(prefix)?.parse::<u16>().ok();
            let expression = number("col_");
            let of_values = number("COLUMN_").map(|number| format!("column{number}"));
            let is_meant = |index: &usize| {
                let column = &scope.columns[*index];
                expression.is_some() && column.expression_number == expression
                    || column.origin.is_none() && of_values.as_ref() == Some(&column.name)
            };
            values.extend(columns.filter(is_meant).map(|of| Ok(column_ref(at, of, name.span))));
        }
        if values.len() > 1 {
            let (error, span) = ambiguous(name);
            return Some(Err(self.with_position(error, span)));
        }
        values.pop()
    }

    /// Binds the bucket of the row of `entry`, or returns `None` if that is not a table with a
    /// visible distribution key.
    fn bucket(
        &mut self,
        entry: &ScopeTable,
        span: Span,
        at: &mut ExprBinder<'_>,
    ) -> Option<SqlResult<Expr>> {
        let scope = at.scope;
        let table = self.context.catalog.table(entry.relation?).filter(|table| table.has_rows())?;
        let key = table.distribution_columns();
        // A view that is the target of a statement can hide or rename the columns of its table.
        let is_visible = |column: &ColumnIndex| {
            let (at, def) = (usize::from(*column), &table.columns[usize::from(*column)]);
            !def.hidden && at < entry.count && scope.columns[entry.first + at].name == def.name
        };
        if key.is_empty() || !key.iter().all(is_visible) {
            return None;
        }
        let indexes = || key.iter().map(|column| entry.first + usize::from(*column));
        self.require_reads(scope, indexes());
        let values: Vec<Expr> = indexes().map(|index| column_ref(at, index, span)).collect();
        // A distribution column is NULL only in a row that an outer join has added.
        let has_row = Expr::IsNull { input: Box::new(values[0].clone()), negated: true };
        let oid = Expr::constant(Datum::Oid(table.id.0), SqlType::Oid);
        Some(self.exprs.object(oid, SqlType::Regclass).and_then(|table| {
            let bucket = self.exprs.call(BUCKET_ID, [table].into_iter().chain(values).collect())?;
            self.exprs.case(None, vec![(has_row, bucket)], None)
        }))
    }

    /// Binds a call of `total`, `group_concat` or `string_agg` without a separator. Returns `None`
    /// for any other call, or if the name is or may become that of a user-defined function.
    pub(super) fn picodata_aggregate(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let name = &call.name;
        let is_string =
            |key: &ast::OrderByExpr| matches!(key.expr, ast::Expr::Value(Value::String(_), _));
        let built_in = match (name.name.as_str(), call.args.exprs.len()) {
            ("total", 1) => "sum",
            // `f(x ORDER BY y, ';')` has a misplaced separator, and must remain an error.
            ("group_concat", 1) if call.args.order.iter().any(is_string) => return Ok(None),
            ("group_concat", 1 | 2) => "string_agg",
            ("string_agg", 1) if call.args.order.is_empty() => "string_agg",
            _ => return Ok(None),
        };
        // A function can call itself while it is created, or a later one while a dump is restored.
        let may_be_created = self.is_restoring() || self.variables.scope == name.name;
        if name.schema.is_some() || may_be_created || !self.sql_functions(name).is_empty() {
            return Ok(None);
        }
        self.check_picodata(&format!("{}()", name.name))?;
        let mut call = call.clone();
        call.name = QualifiedName { span: name.span, ..QualifiedName::built_in(built_in) };
        if built_in == "string_agg" {
            if call.args.exprs.len() == 1 {
                call.args.exprs.push(ast::Expr::Value(Value::String(",".into()), Span::EMPTY));
            }
            return self.function(&call, at).map(Some);
        }
        let sum = self.function(&call, at)?;
        let sum = self.exprs.coerce(sum, SqlType::Float8, -1, CastContext::Explicit)?;
        let zero = Expr::constant(Datum::Float8(0.0), SqlType::Float8);
        self.exprs.coalesce(vec![sum, zero]).map(Some)
    }

    /// Returns the clause that `conflict` stands for if it is `DO REPLACE`, and otherwise `None`.
    ///
    /// # Errors
    /// `42P10` if it has no target and `table` has no primary key.
    pub(super) fn expand_replace(
        &self,
        conflict: &OnConflict,
        table: &TableDef,
    ) -> SqlResult<Option<OnConflict>> {
        let Some(update) = conflict.update.as_ref().filter(|of| of.assignments.is_empty()) else {
            return Ok(None);
        };
        self.check_picodata("DO REPLACE")?;
        let key = match &conflict.target {
            Some(_) => &[][..],
            None if table.has_primary_key() => table.declared_key(),
            None => {
                let message = "ON CONFLICT DO REPLACE requires a primary key or a conflict target";
                return Err(SqlError::new(SqlState::InvalidColumnReference, message));
            }
        };
        let all = (0..).zip(&table.columns);
        let stored = all.filter(|(_, column)| !column.hidden && column.generated.is_none());
        let (keys, mut columns): (Vec<(ColumnIndex, &ColumnDef)>, Vec<_>) =
            stored.partition(|(at, _)| key.contains(at));
        // A row that consists of its key must still be counted and fire its triggers.
        if columns.is_empty() {
            columns = keys;
        }
        let assignment = |(_, column): (ColumnIndex, &ColumnDef)| {
            let column = Ident::new(column.name.as_str());
            let value = ast::Expr::CompoundIdentifier(vec![Ident::new("excluded"), column.clone()]);
            let target = AssignmentTarget::Column(ColumnTarget { column, path: Vec::new() });
            Assignment { target, value }
        };
        let assignments = columns.into_iter().map(assignment).collect();
        let primary_key = ConflictTarget::Constraint(Ident::new(table.primary_key_name.as_str()));
        Ok(Some(OnConflict {
            target: Some(conflict.target.clone().unwrap_or(primary_key)),
            update: Some(ConflictUpdate { assignments, selection: update.selection.clone() }),
        }))
    }

    /// Binds `value` for `column`, after PostgreSQL's rules have given `error`, if it is an array
    /// constructor whose elements have no type. Otherwise returns that error.
    pub(super) fn untyped_array(
        &mut self,
        value: &ast::Expr,
        column: &ColumnDef,
        error: SqlError,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (ast::Expr::Array(written), Some(ty)) = (value, column.ty.element()) else {
            return Err(error);
        };
        let lacks_type =
            matches!(error.state, SqlState::DatatypeMismatch | SqlState::IndeterminateDatatype);
        if !lacks_type || !written.iter().all(is_untyped_literal) {
            return Err(error);
        }
        self.check_picodata("an array without a type")?;
        let mut elements = Vec::with_capacity(written.len());
        for element in written {
            let element = self.expr(element, at)?;
            elements.push(self.exprs.coerce(element, ty, -1, CastContext::Assignment)?);
        }
        let array =
            if elements.is_empty() { Expr::literal("{}") } else { self.exprs.array(elements)? };
        self.assign(array, column)
    }

    /// Applies the subscripts `chain` to `value` if it is a JSON column of a `_pico_*` table, and
    /// returns the element as text. Returns `None` for any other value.
    pub(super) fn system_table_element(
        &mut self,
        value: &Expr,
        chain: &[Access],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let Expr::Column { index, ty: SqlType::Json, .. } = value else { return Ok(None) };
        let origin = at.scope.columns.get(*index).and_then(|column| column.origin);
        if !origin.is_some_and(|(id, _)| TABLES.iter().any(|table| table.oid == id.0)) {
            return Ok(None);
        }
        self.check_picodata("a subscript of a JSON column")?;
        let mut value = value.clone();
        for (count, access) in (1..).zip(chain) {
            let Access::Index(subscript) = access else { return Ok(None) };
            let mut subscript = self.expr(subscript, at)?;
            if matches!(subscript.ty(), SqlType::Int2 | SqlType::Int4 | SqlType::Int8) {
                subscript = self.zero_based(subscript)?;
            }
            let operator = if count == chain.len() { "->>" } else { "->" };
            value = self.exprs.binary(operator, value, subscript)?;
        }
        Ok(Some(value))
    }

    /// Returns the `integer` that precedes `position`, or NULL if that is negative, because `->`
    /// would then count from the end.
    fn zero_based(&mut self, position: Expr) -> SqlResult<Expr> {
        let integer = |value| Expr::constant(Datum::Int4(value), SqlType::Int4);
        let position = self.exprs.greatest(vec![position, integer(0)])?;
        let position = self.exprs.least(vec![position, integer(i32::MAX)])?;
        let position = self.exprs.coerce(position, SqlType::Int4, -1, CastContext::Explicit)?;
        let position = self.exprs.null_if(position, integer(0))?;
        self.exprs.binary("-", position, integer(1))
    }

    /// Returns the type of a column that is declared as `ty`, if that is `UNSIGNED` or its array.
    pub(super) fn unsigned_type(&self, ty: &TypeName) -> Option<SqlType> {
        let is_unsigned = ty.name.name == "unsigned"
            && ty.name.schema.is_none()
            && ty.modifiers.is_empty()
            && self.preferred_user_type(ty).is_none();
        is_unsigned.then_some(if ty.is_array { SqlType::Int8Array } else { SqlType::Int8 })
    }

    /// Returns the `CHECK` condition that `column` needs if it is `UNSIGNED`.
    pub(super) fn unsigned_check(
        &self,
        column: &basalt_parser::ColumnDef,
    ) -> SqlResult<Option<ast::Expr>> {
        let Some(ty) = self.unsigned_type(&column.data_type) else { return Ok(None) };
        self.check_picodata("type unsigned")?;
        let name = quote_identifier(&column.name.value);
        let text =
            if ty == SqlType::Int8 { format!("{name} >= 0") } else { format!("0 <= ALL ({name})") };
        basalt_parser::parse_expression(&text).map(Some)
    }

    /// Returns the primary `key` of a table with `columns`, without a leading `bucket_id` that is
    /// not one of them. Rows are stored by bucket in any case.
    pub(super) fn key_without_bucket<'k>(
        &self,
        key: &'k [Ident],
        columns: &[ColumnDef],
    ) -> SqlResult<&'k [Ident]> {
        match key {
            [first, rest @ ..]
                if first.value == BUCKET_ID
                    && !rest.is_empty()
                    && columns.iter().all(|column| column.name != BUCKET_ID) =>
            {
                self.check_picodata("bucket_id in a primary key").map(|()| rest)
            }
            _ => Ok(key),
        }
    }

    /// Binds a `block`, as a call of a procedure that is not in the catalog. Its steps are bound
    /// now to find the types of its parameters, variables and result, and are planned when they
    /// run.
    pub fn block(&mut self, block: &Block) -> SqlResult<BoundStatement> {
        self.check_picodata("a block with LET, RETURN QUERY or parameters")?;
        if block.param_count > 0 {
            self.exprs.param(block.param_count)?;
        }
        let mut types = self.exprs.params.known().to_vec();
        let param_count = types.len();
        let unused = unused_name(block);
        let mut names = vec![unused.clone(); param_count];
        // For each enclosing `IF`, its end and the number of names that are declared outside it.
        let mut scopes: Vec<(usize, usize)> = Vec::new();
        let (mut steps, mut results) = (Vec::new(), Vec::new());
        for (at, step) in block.steps.iter().enumerate() {
            while let Some((_, count)) = scopes.pop_if(|(end, _)| *end == at) {
                names.truncate(count);
                types.truncate(count);
            }
            let (scope, conflict) = (BLOCK_NAME.to_owned(), VariableConflict::Error);
            let variables =
                Variables { scope, names: names.clone(), conflict, ..Variables::default() };
            let sql = variables.declare_in(&step.sql);
            retain(sql.len() + types.len() * size_of::<SqlType>());
            let columns = self.step_columns(&sql, &mut types).map_err(without_position)?;
            steps.push(BlockStep {
                kind: step.kind.clone(),
                sql,
                types: types.clone(),
                casts: None,
            });
            match (&step.kind, columns) {
                (StepKind::If { end }, _) => scopes.push((*end, names.len())),
                (StepKind::Change, _) => {}
                (StepKind::Return, Some(columns)) => results.push((at, columns)),
                (StepKind::Let(name), Some(columns)) if columns.len() == 1 => {
                    let outer_count = scopes.last().map_or(0, |(_, count)| *count);
                    declare(name, &mut names, outer_count, &unused)?;
                    types.push(columns[0].ty);
                }
                _ => {
                    let message = "LET and RETURN QUERY require a query";
                    return Err(SqlError::new(SqlState::SyntaxError, message));
                }
            }
        }
        let params = &types[..param_count];
        self.exprs.params = ParamTypes::declared(params.to_vec());
        // A later step may have determined the type of a parameter.
        for step in &mut steps {
            step.types[..param_count].copy_from_slice(params);
        }
        let columns = self.block_columns(&results, &mut steps)?;
        let procedure =
            FunctionDef { body: FunctionBody::Text, ..FunctionDef::inline_block(String::new()) };
        Ok(BoundStatement::Call(BoundCall {
            procedure: Arc::new(procedure),
            arguments: Vec::new(),
            statements: Vec::new(),
            steps,
            route: None,
            columns,
        }))
    }

    /// Binds the step `sql`, and adds the parameter types that it determines to `types`. Returns
    /// its columns, or `None` if it is not a query.
    fn step_columns(
        &self,
        sql: &str,
        types: &mut Vec<SqlType>,
    ) -> SqlResult<Option<Vec<StepColumn>>> {
        let parsed = parse_cached(sql)?;
        let Some(stmt @ Stmt::InRoutine(statement, variables)) =
            parsed.as_deref().map(|parsed| &parsed.stmt)
        else {
            return Err(SqlError::unsupported("this statement in a block"));
        };
        let source = Source::new(sql);
        let mut binder = Binder::new(self.context, &source, types.clone());
        binder.variables = variables.clone();
        let bound = binder.statement(statement);
        binder.check_schema_usage(stmt)?;
        *types = binder.exprs.params.known().to_vec();
        let BoundStatement::Query { columns, .. } = bound? else { return Ok(None) };
        let literals = untyped_literals(statement, columns.len());
        let describe = |(at, column): (usize, ResultColumn)| StepColumn {
            name: column.name,
            ty: column.ty,
            is_untyped: literals.contains(&at),
        };
        Ok(Some(columns.into_iter().enumerate().map(describe).collect()))
    }

    /// Returns the columns of a block whose `RETURN QUERY` steps have the `results`, and gives
    /// casts to the `steps` that need them. As in `UNION`, the first query determines the names.
    fn block_columns(
        &mut self,
        results: &[(usize, Vec<StepColumn>)],
        steps: &mut [BlockStep],
    ) -> SqlResult<Option<Vec<ResultColumn>>> {
        let mismatch = || {
            let message = "each RETURN QUERY of a block must have matching columns";
            SqlError::new(SqlState::DatatypeMismatch, message)
        };
        let Some((_, first)) = results.first() else { return Ok(None) };
        if results.iter().any(|(_, columns)| columns.len() != first.len()) {
            return Err(mismatch());
        }
        let mut common = Vec::with_capacity(first.len());
        for (at, column) in first.iter().enumerate() {
            let values = results.iter().map(|(_, columns)| match &columns[at] {
                StepColumn { is_untyped: true, .. } => Expr::null(SqlType::Unknown),
                StepColumn { ty, .. } => Expr::null(ty.uncollated()),
            });
            let ty = self.exprs.coalesce(values.collect()).map_err(|_| mismatch())?.ty();
            let name = column.name.clone();
            common.push(ResultColumn { name, ty, typmod: -1, origin: None, domain: None });
        }
        for (at, columns) in results {
            let differs = |column: usize| columns[column].ty.uncollated() != common[column].ty;
            if (0..common.len()).any(differs) {
                // The other columns get no cast, because their types may have no visible name.
                let cast = |column: usize| {
                    if differs(column) {
                        format!("${}::{}", column + 1, format_type(common[column].ty, -1))
                    } else {
                        format!("${}", column + 1)
                    }
                };
                let casts: Vec<String> = (0..common.len()).map(cast).collect();
                steps[*at].casts = Some(format!("SELECT {}", casts.join(", ")));
            }
        }
        Ok(Some(common))
    }
}

/// Returns the positions at which the select list of `statement`, which has `width` columns, has
/// `NULL` or a string literal without a cast.
fn untyped_literals(statement: &ast::Statement, width: usize) -> BTreeSet<usize> {
    let ast::Statement::Query(query) = statement else { return BTreeSet::new() };
    let SetExpr::Select(select) = &query.body else { return BTreeSet::new() };
    let is_untyped = |item: &SelectItem| matches!(item, SelectItem::Expr { expr, .. } if is_untyped_literal(expr.without_parens()));
    output_positions(&select.projection, width, is_untyped).flatten().collect()
}

fn is_untyped_literal(value: &ast::Expr) -> bool {
    matches!(value, ast::Expr::Value(Value::Null | Value::String(_), _))
}

/// Returns a name that no variable of `block` has. The parameters of a step have this name unless
/// they are visible variables.
fn unused_name(block: &Block) -> String {
    let mut declared = BTreeSet::new();
    for step in &block.steps {
        if let StepKind::Let(name) = &step.kind {
            declared.insert(name);
        }
    }
    let mut candidates = (1_usize..).map(|number| format!("parameter {number}"));
    candidates.find(|name| !declared.contains(name)).expect("a block has finitely many variables")
}

/// Adds the variable `name` to `names`, of which the first `outer_count` are declared outside the
/// innermost `IF`. Any variable of that name in the same scope is renamed to `unused`.
fn declare(name: &str, names: &mut Vec<String>, outer_count: usize, unused: &str) -> SqlResult<()> {
    // A variable takes precedence over the column, so `bucket_id = bucket_id` would always be true.
    if name == BUCKET_ID {
        let message =
            format!("variable name \"{name}\" conflicts with a column of all sharded tables");
        return Err(
            SqlError::new(SqlState::AmbiguousColumn, message).with_hint("Rename the variable.")
        );
    }
    match names.iter().position(|known| known == name) {
        // The new value would be lost at `END IF`, although the statement looks like an assignment.
        Some(at) if at < outer_count => {
            let message = format!("variable \"{name}\" is already declared outside this IF");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Some(at) => unused.clone_into(&mut names[at]),
        None => {}
    }
    names.push(name.to_owned());
    Ok(())
}

/// Returns the number and the position of each expression without an alias in the select list of
/// `query`, which has `width` columns. Omits those between two stars, whose position is unknown.
pub(super) fn unnamed_expressions(query: &Query, width: usize) -> Vec<(u16, usize)> {
    let mut body = &query.body;
    let items = loop {
        match body {
            SetExpr::Select(select) => break &select.projection,
            SetExpr::SetOperation { left, .. } => body = &**left,
            SetExpr::Query(inner) => body = &inner.body,
            _ => return Vec::new(),
        }
    };
    let is_unnamed = |item: &SelectItem| match item {
        SelectItem::Expr { expr, alias: None } => !matches!(
            expr.without_parens(),
            ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)
        ),
        _ => false,
    };
    let numbered = (1..=u16::MAX).zip(output_positions(items, width, is_unnamed));
    numbered.filter_map(|(number, at)| Some((number, at?))).collect()
}

/// Returns the position, among the `width` columns of a select list, of each of its `items` that
/// `is_wanted`. The position of an item between two stars is unknown, and is `None`.
fn output_positions(
    items: &[SelectItem],
    width: usize,
    is_wanted: impl Fn(&SelectItem) -> bool,
) -> impl Iterator<Item = Option<usize>> {
    let is_star = |item: &SelectItem| !matches!(item, SelectItem::Expr { .. });
    let stars = items.iter().position(is_star).zip(items.iter().rposition(is_star));
    (0..items.len()).filter(move |at| is_wanted(&items[*at])).map(move |at| match stars {
        Some((_, last)) if at > last => (width + at).checked_sub(items.len()),
        Some((first, _)) if at > first => None,
        _ => Some(at),
    })
}

/// Lets `col_1` and so on refer to the [unnamed `expressions`](unnamed_expressions) of the subquery
/// that is the only table of `scope`.
pub(super) fn number_expressions(scope: &mut Scope, expressions: &[(u16, usize)]) {
    for (number, at) in expressions {
        if let Some(column) = scope.columns.get_mut(*at) {
            column.expression_number = Some(*number);
        }
    }
}
