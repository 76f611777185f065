//! Binding of `CALL`, and the parts of `CREATE PROCEDURE` that differ from `CREATE FUNCTION`.
//!
//! A procedure is never inlined: its statements are planned and run one at a time, with the
//! arguments as their parameters.

use std::sync::Arc;

use basalt_ast::Definition;
use basalt_ast::{self as ast, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::ParamTypes;
use basalt_expr::{CastContext, Expr, cast};
use basalt_parser::{
    SessionStmt, Source, Stmt, Variables, parse_cached, parse_expression, parse_only,
    split_statements,
};
use basalt_plan::catalog::Relation;
use basalt_plan::{BlockStep, CallRoute, ResultColumn};
use basalt_types::SqlType;
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionReturn, Parameter, ParameterMode, ROUTE_BY,
};
use basalt_types::stored_tree::StoredTree;
use basalt_types::typmod::format_type;

use crate::bind::expr::arguments::Notation;
use crate::bind::expr::object_literals::StoredAs;
use crate::bind::expr::sql_function::{SqlCall, return_type_mismatch};
use crate::bind::resolution::store;
use crate::bind::{Binder, BoundStatement, ExprBinder, Scope};

/// A bound `CALL`.
#[derive(Clone, Debug)]
pub struct BoundCall {
    pub procedure: Arc<FunctionDef>,
    /// The values of the input parameters.
    pub arguments: Vec<Expr>,
    pub statements: Vec<String>,
    pub steps: Vec<BlockStep>,
    pub route: Option<CallRoute>,
    /// The output parameters, or `None` if there are none.
    pub columns: Option<Vec<ResultColumn>>,
}

impl Binder<'_> {
    /// Converts `value` to the domain of `parameter`, if it has one.
    fn in_parameter_domain(&mut self, value: Expr, parameter: &Parameter) -> SqlResult<Expr> {
        let domain = parameter.domain.as_ref().and_then(|domain| self.domain(domain.type_oid));
        let Some(domain) = &domain else { return Ok(value) };
        let context = basalt_expr::CastContext::Implicit;
        let value = self.coerce(value, parameter.ty, domain.typmod, context)?;
        self.coerce_to_domain(value, domain)
    }

    /// Binds `CALL`.
    pub(in crate::bind) fn call_statement(
        &mut self,
        call: &ast::Function,
    ) -> SqlResult<BoundStatement> {
        let (name, given) = (&call.name, &call.args);
        let has_clause = call.over.is_some() || call.filter.is_some() || !given.order.is_empty();
        if has_clause || given.star || given.distinct || call.is_keyword {
            let message = "CALL takes a procedure and a plain list of arguments";
            return Err(
                self.with_position(SqlError::new(SqlState::SyntaxError, message), name.span)
            );
        }
        let (scope, mut values) = (Scope::default(), Vec::new());
        let mut at = ExprBinder::new(&scope, "CALL arguments");
        self.forbids_inlining = true;
        for expr in &given.exprs {
            values.push(self.expr(expr, &mut at)?);
        }
        if at.reject_marks().is_err() || !self.subqueries.is_empty() {
            let message = "cannot use subquery in CALL argument";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let overloads = self.sql_functions(name);
        let SqlCall { def, args, .. } = self
            .routine_call(name, &overloads, values, Notation::of(given))
            .map_err(|error| self.with_position(about_procedure(error), name.span))?;
        if !def.is_procedure {
            let message = format!("{} is not a procedure", def.signature());
            return Err(SqlError::new(SqlState::WrongObjectType, message)
                .with_hint("To call a function, use SELECT."));
        }
        let args = args.into_iter().zip(&def.parameters);
        let args = args.map(|(value, parameter)| self.in_parameter_domain(value, parameter));
        let inputs = args.collect::<SqlResult<Vec<Expr>>>()?.into_iter().zip(&def.parameters);
        let inputs = inputs.filter(|(_, parameter)| parameter.mode != ParameterMode::Out);
        let column = |(name, ty): &(String, SqlType)| ResultColumn {
            name: name.clone(),
            ty: *ty,
            typmod: -1,
            origin: None,
            domain: None,
        };
        let columns: Vec<ResultColumn> = def.returns.columns.iter().map(column).collect();
        Ok(BoundStatement::Call(BoundCall {
            arguments: inputs.map(|(value, _)| value).collect(),
            statements: body_statements(&def)?,
            steps: Vec::new(),
            // The route is only an optimization, so a call survives the loss of its table.
            route: self.route(&def).ok().flatten(),
            columns: (!columns.is_empty()).then_some(columns),
            procedure: def,
        }))
    }

    /// Checks the statements of a new routine in SQL that is not inlined. As in PostgreSQL,
    /// statements other than queries and DML are only parsed.
    pub(in crate::bind) fn check_statements(&mut self, def: &FunctionDef) -> SqlResult<()> {
        let mut result = None;
        for text in body_statements(def)? {
            let Some(parsed) = parse_cached(&text)? else { continue };
            result = None;
            let Stmt::InRoutine(statement, variables) = &parsed.stmt else { continue };
            let source = Source::new(&text);
            let mut binder = Binder::new(self.context, &source, def.types());
            (binder.variables, binder.only_defines) = (variables.clone(), true);
            match binder.statement(statement).map_err(super::without_position) {
                // A function that calls itself does not exist yet.
                Err(error) if error.fields.undefined_function.as_ref() == Some(&def.name) => {
                    return Ok(());
                }
                bound => result = returned_types(&bound?),
            }
        }
        check_result(def, result.as_deref())
    }

    /// Returns the tree to store for `statements`, the SQL-standard body of the new routine `def`.
    /// Unlike those in a string, the names in such a body are resolved when it is created.
    pub(in crate::bind) fn resolve_body(
        &self,
        def: &FunctionDef,
        statements: Vec<ast::Statement>,
    ) -> SqlResult<StoredTree> {
        let (mut body, mut dependencies) = (Vec::new(), Vec::new());
        for statement in statements {
            let mut binder = self.resolver();
            binder.exprs.params = ParamTypes::declared(def.types());
            binder.variables = Variables { is_stored: false, ..variables_of(def) };
            // The tree does not depend on the bodies of the functions that it calls.
            (binder.stores_body, binder.forbids_inlining) = (true, true);
            let single = Definition::Body(vec![statement]);
            let (resolved, needs) = binder.resolve(single, &mut |binder, single| {
                let Definition::Body(single) = single else { unreachable!("it is a body") };
                binder.statement(&single[0])?;
                binder.check_object_literals(StoredAs::Tree)
            })?;
            let Definition::Body(single) = resolved else { unreachable!("it is a body") };
            body.extend(single);
            dependencies.extend(needs);
        }
        store(&Definition::Body(body), dependencies)
    }

    /// Binds `DO`, as a call of a procedure that is not in the catalog.
    pub fn inline_block(&mut self, body: &str) -> BoundStatement {
        let procedure = Arc::new(FunctionDef::inline_block(body.to_owned()));
        let (arguments, statements) = (Vec::new(), Vec::new());
        BoundStatement::Call(BoundCall {
            procedure,
            arguments,
            statements,
            steps: Vec::new(),
            route: None,
            columns: None,
        })
    }

    /// Resolves the procedure's `basalt.route_by`. An unqualified table is looked up in the
    /// procedure's schema first.
    pub(in crate::bind) fn route(&self, def: &FunctionDef) -> SqlResult<Option<CallRoute>> {
        let Some(text) = &def.route_by else { return Ok(None) };
        let invalid = |detail: String| {
            let message = format!("invalid value for parameter \"{ROUTE_BY}\": \"{text}\"");
            SqlError::new(SqlState::InvalidParameterValue, message).with_detail(detail)
        };
        let Some((name, arguments)) = parse_route(text) else {
            return Err(invalid("The value must have the form table(parameter, ...).".into()));
        };
        let catalog = self.context.catalog;
        let found = match &name.schema {
            Some(schema) => catalog.relation(schema, &name.name),
            None => catalog.relation(&def.schema, &name.name).or_else(|| self.find_relation(&name)),
        };
        let Some(Relation::Table(table)) = found else {
            return Err(invalid(format!("Table \"{}\" does not exist.", name.display())));
        };
        let key = table.distribution_columns().iter().map(|at| table.columns[usize::from(*at)].ty);
        let key: Vec<SqlType> = key.collect();
        let position = |name: &String| def.inputs().position(|parameter| parameter.name == *name);
        let positions: Option<Vec<usize>> = arguments.iter().map(position).collect();
        let types = def.types();
        match positions.filter(|all| all.iter().map(|at| &types[*at]).eq(&key)) {
            Some(arguments) => Ok(Some(CallRoute { table, arguments })),
            None => {
                let key: Vec<String> = key.iter().map(|ty| format_type(*ty, -1)).collect();
                Err(invalid(format!(
                    "The list must name input parameters with the types of the distribution key: ({}).",
                    key.join(", ")
                )))
            }
        }
    }
}

/// Parses the statements of an SQL-standard body. Fails with `0A000` for a utility statement.
pub(in crate::bind) fn parse_body(text: &str) -> SqlResult<Vec<ast::Statement>> {
    let mut statements = Vec::new();
    for span in split_statements(text)? {
        match parse_only(text[span.range].trim_end_matches(';'))?.map(|parsed| parsed.into_stmt()) {
            Some(Stmt::Sql(statement)) => statements.push(*statement),
            Some(_) => {
                return Err(SqlError::unsupported("a utility statement in an unquoted body"));
            }
            None => {}
        }
    }
    Ok(statements)
}

/// Returns the result type of a procedure with `parameters`.
pub(in crate::bind) fn output_columns(parameters: &[Parameter]) -> FunctionReturn {
    let outputs = parameters.iter().filter(|parameter| parameter.mode.is_output());
    let column = |(at, parameter): (usize, &Parameter)| match parameter.name.as_str() {
        "" => (format!("column{}", at + 1), parameter.ty),
        name => (name.to_owned(), parameter.ty),
    };
    let domains = outputs.clone().map(|parameter| parameter.domain.clone()).collect();
    let columns = outputs.enumerate().map(column).collect();
    FunctionReturn { columns, domains, ..FunctionReturn::default() }
}

/// Returns the names of the input parameters of `def`.
fn variables_of(def: &FunctionDef) -> Variables {
    let name = |(at, parameter): (usize, &Parameter)| match parameter.name.as_str() {
        "" => format!("${}", at + 1),
        name => name.to_owned(),
    };
    let names = def.inputs().enumerate().map(name).collect();
    Variables {
        scope: def.name.clone(),
        names,
        is_stored: def.has_standard_body(),
        ..Variables::default()
    }
}

/// Returns the statements of a procedure in SQL, with the names of its parameters declared in
/// those that can have parameters.
fn body_statements(def: &FunctionDef) -> SqlResult<Vec<String>> {
    if matches!(def.body, FunctionBody::Plugin | FunctionBody::Plpgsql) {
        return Ok(Vec::new());
    }
    let variables = variables_of(def);
    let mut statements = Vec::new();
    for span in split_statements(&def.query)? {
        let text = &def.query[span.range];
        let parsed = parse_cached(text).map_err(super::without_position)?;
        match parsed.as_deref().map(|parsed| &parsed.stmt) {
            Some(Stmt::Sql(_)) => statements.push(variables.declare_in(text)),
            Some(Stmt::Ddl(_) | Stmt::Definition(..) | Stmt::Access(_)) => {
                statements.push(text.to_owned());
            }
            Some(
                Stmt::Session(
                    SessionStmt::Set { .. } | SessionStmt::Notify { .. } | SessionStmt::Lock { .. },
                )
                | Stmt::Do(_),
            ) if !def.is_procedure => {
                statements.push(text.to_owned());
            }
            _ => {
                let command = text.split_whitespace().next().unwrap_or_default().to_uppercase();
                let message = format!("{command} is not allowed in an SQL function");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
        }
    }
    Ok(statements)
}

fn returned_types(statement: &BoundStatement) -> Option<Vec<SqlType>> {
    let columns = match statement {
        BoundStatement::Query { columns, .. } => columns,
        BoundStatement::Insert(insert) => &insert.returning.as_ref()?.columns,
        BoundStatement::Update(update) => &update.returning.as_ref()?.columns,
        BoundStatement::Delete(delete) => &delete.returning.as_ref()?.columns,
        BoundStatement::Merge(merge) => &merge.returning.as_ref()?.columns,
        _ => return None,
    };
    Some(columns.iter().map(|column| column.ty).collect())
}

/// Checks that the last statement of `def`, whose columns have the types `given`, fits its result.
fn check_result(def: &FunctionDef, given: Option<&[SqlType]>) -> SqlResult<()> {
    let expected: Vec<SqlType> = match def.returns.ty {
        Some(SqlType::Void) => return Ok(()),
        Some(SqlType::Composite(row)) => row.shape().fields.iter().map(|field| field.ty).collect(),
        Some(ty) => vec![ty],
        None if def.returns.columns.is_empty() => return Ok(()),
        None => def.returns.columns.iter().map(|(_, ty)| *ty).collect(),
    };
    let is_assignable =
        |(from, to): &(&SqlType, &SqlType)| cast::can_coerce(**from, **to, CastContext::Assignment);
    let is_scalar = def.returns.ty.is_some_and(|ty| !ty.is_row());
    let detail = match given {
        Some([only]) if only.is_row() && !is_scalar && !def.is_procedure => return Ok(()),
        Some(_) if def.returns.ty == Some(SqlType::Record) => return Ok(()),
        Some(given) if given.len() == expected.len() => {
            match given.iter().zip(&expected).find(|pair| !is_assignable(pair)) {
                Some((from, _)) => format!("Actual return type is {}.", from.sql_name()),
                None => return Ok(()),
            }
        }
        _ if def.is_procedure => {
            "Final statement must return one column per output parameter.".into()
        }
        None => {
            "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING.".into()
        }
        Some(_) if is_scalar => "Final statement must return exactly one column.".into(),
        Some(given) if given.len() < expected.len() => {
            "Final statement returns too few columns.".into()
        }
        Some(_) => "Final statement returns too many columns.".into(),
    };
    Err(return_type_mismatch(def, &detail))
}

/// Splits `table(parameter, ...)` into its names.
fn parse_route(text: &str) -> Option<(QualifiedName, Vec<String>)> {
    let ast::Expr::Function(call) = parse_expression(text).ok()? else { return None };
    let name = |expr: &ast::Expr| match expr {
        ast::Expr::Identifier(name) => Some(name.value.clone()),
        _ => None,
    };
    let names = call.args.exprs.iter().map(name).collect::<Option<_>>()?;
    Some((call.name, names))
}

/// Rewords an error of overload resolution for `CALL`.
fn about_procedure(mut error: SqlError) -> SqlError {
    if matches!(error.state, SqlState::UndefinedFunction | SqlState::AmbiguousFunction) {
        error.message = error.message.replacen("function", "procedure", 1);
        error.fields.hint = error.fields.hint.map(|hint| hint.replacen("function", "procedure", 1));
    }
    error
}
