//! Binding of `CALL`, and the parts of `CREATE PROCEDURE` that differ from `CREATE FUNCTION`.
//!
//! A function is inlined into the statement that calls it. A procedure is not: its statements are
//! planned and run one at a time, with the arguments as their parameters.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_expr::Expr;
use basalt_parser::identifiers::QualifiedName;
use basalt_parser::{
    FunctionName, RoutineKind, Source, Stmt, Variables, fold, object_name, parse_cached,
    parse_expression, split_statements,
};
use basalt_plan::catalog::Relation;
use basalt_plan::{CallRoute, Ddl, ResultColumn};
use basalt_types::SqlType;
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionReturn, Parameter, ParameterMode, ROUTE_BY,
};
use basalt_types::typmod::format_type;
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Span;

use super::arguments::Arguments;
use super::sql_function::SqlCall;
use super::{Binder, BoundStatement, ExprBinder, Scope};

/// A bound `CALL`.
#[derive(Clone, Debug)]
pub struct BoundCall {
    pub procedure: Arc<FunctionDef>,
    /// The values of the input parameters.
    pub arguments: Vec<Expr>,
    pub statements: Vec<String>,
    pub route: Option<CallRoute>,
    /// The output parameters, or `None` if there are none.
    pub columns: Option<Vec<ResultColumn>>,
}

impl Binder<'_> {
    /// Binds `CALL`.
    pub(super) fn call_statement(&mut self, call: &ast::Function) -> SqlResult<BoundStatement> {
        let name = object_name(&call.name)?;
        let given = Arguments::from_call(&call.args)?;
        let has_clause = call.over.is_some() || call.filter.is_some() || !given.order.is_empty();
        if has_clause || given.star || given.distinct || call.args == ast::FunctionArguments::None {
            let message = "CALL takes a procedure and a plain list of arguments";
            return Err(
                self.with_position(SqlError::new(SqlState::SyntaxError, message), name.span)
            );
        }
        let (scope, mut values) = (Scope::default(), Vec::new());
        let mut at = ExprBinder::new(&scope, "CALL arguments");
        for expr in &given.exprs {
            values.push(self.expr(expr, &mut at)?);
        }
        if at.reject_marks().is_err() || !self.subqueries.is_empty() {
            let message = "cannot use subquery in CALL argument";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let overloads = self.sql_functions(&name);
        let SqlCall { def, args } = self
            .routine_call(&name, &overloads, values, &given.names)
            .map_err(|error| self.with_position(about_procedure(error), name.span))?;
        if !def.is_procedure {
            let message = format!("{} is not a procedure", def.signature());
            return Err(SqlError::new(SqlState::WrongObjectType, message)
                .with_hint("To call a function, use SELECT."));
        }
        let inputs = args.into_iter().zip(&def.parameters);
        let inputs = inputs.filter(|(_, parameter)| parameter.mode != ParameterMode::Out);
        let column = |(name, ty): &(String, SqlType)| ResultColumn {
            name: name.clone(),
            ty: *ty,
            typmod: -1,
            origin: None,
        };
        let columns: Vec<ResultColumn> = def.returns.columns.iter().map(column).collect();
        Ok(BoundStatement::Call(BoundCall {
            arguments: inputs.map(|(value, _)| value).collect(),
            statements: body_statements(&def)?,
            // The route is only an optimization, so a call survives the loss of its table.
            route: self.route(&def).ok().flatten(),
            columns: (!columns.is_empty()).then_some(columns),
            procedure: def,
        }))
    }

    /// Checks the route and the statements of a new procedure. As in PostgreSQL, statements other
    /// than queries and DML are only parsed.
    pub(super) fn check_procedure(&mut self, def: &FunctionDef) -> SqlResult<()> {
        self.route(def)?;
        let mut result_width = None;
        for text in body_statements(def)? {
            let Some(parsed) = parse_cached(&text)? else { continue };
            result_width = None;
            let Stmt::InRoutine(statement, variables) = &parsed.stmt else { continue };
            let source = Source::new(&text);
            let mut binder = Binder::new(self.context, &source, def.types());
            binder.variables = variables.clone();
            let bound = binder.statement(statement).map_err(super::copy::without_position)?;
            result_width = returned_columns(&bound);
        }
        let outputs = def.returns.columns.len();
        if def.body != FunctionBody::Plugin && outputs > 0 && result_width != Some(outputs) {
            let message = "return type mismatch in function declared to return record";
            return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message)
                .with_detail("Final statement must return one column per output parameter."));
        }
        Ok(())
    }

    /// Binds `ALTER PROCEDURE … SET basalt.route_by`, as a replacement of the procedure.
    pub(super) fn set_route(
        &mut self,
        procedure: &FunctionName,
        route_by: Option<&String>,
    ) -> SqlResult<Ddl> {
        let names = std::slice::from_ref(procedure);
        let (oids, _) = self.functions_named(names, false, RoutineKind::Procedure)?;
        let found = self.sql_functions(&procedure.0).into_iter().find(|def| def.oid == oids[0]);
        let found = found.ok_or_else(|| SqlError::internal("the procedure has disappeared"))?;
        let def = FunctionDef { route_by: route_by.cloned(), ..FunctionDef::clone(&found) };
        self.route(&def)?;
        Ok(Ddl::new("ALTER PROCEDURE", DdlRequest::CreateFunction { def, or_replace: true }))
    }

    /// Resolves the procedure's `basalt.route_by`. An unqualified table is looked up in the
    /// procedure's schema first.
    fn route(&self, def: &FunctionDef) -> SqlResult<Option<CallRoute>> {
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

    /// Binds a name as a column or, failing that, as a variable of the enclosing routine.
    pub(super) fn column_or_variable(
        &mut self,
        parts: &[Ident],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        self.column(parts, at).or_else(|error| match error.state {
            SqlState::UndefinedColumn | SqlState::UndefinedTable => {
                self.variable(parts).unwrap_or(Err(error))
            }
            _ => Err(error),
        })
    }

    /// Returns the parameter that `parts` names as a variable of the enclosing routine, if any.
    fn variable(&mut self, parts: &[Ident]) -> Option<SqlResult<Expr>> {
        // The text of a view or function was written without these variables.
        if self.view_owner.is_some() || !self.function_stack.is_empty() {
            return None;
        }
        let name = match parts {
            [name] => fold(name),
            [scope, name] if fold(scope) == self.variables.scope => fold(name),
            _ => return None,
        };
        let position = self.variables.names.iter().position(|known| *known == name)?;
        Some(self.param(&format!("${}", position + 1), Span::empty()))
    }
}

/// Returns the result type of a procedure with `parameters`.
pub(super) fn output_columns(parameters: &[Parameter]) -> FunctionReturn {
    let outputs = parameters.iter().filter(|parameter| parameter.mode != ParameterMode::In);
    let column = |(at, parameter): (usize, &Parameter)| match parameter.name.as_str() {
        "" => (format!("column{}", at + 1), parameter.ty),
        name => (name.to_owned(), parameter.ty),
    };
    let columns = outputs.enumerate().map(column).collect();
    FunctionReturn { is_set: false, ty: None, columns, relation: None }
}

/// Returns the statements of a procedure in SQL, with the names of its parameters declared in
/// those that can have parameters.
fn body_statements(def: &FunctionDef) -> SqlResult<Vec<String>> {
    if def.body == FunctionBody::Plugin {
        return Ok(Vec::new());
    }
    let name = |(at, parameter): (usize, &Parameter)| match parameter.name.as_str() {
        "" => format!("${}", at + 1),
        name => name.to_owned(),
    };
    let names = def.inputs().enumerate().map(name).collect();
    let variables = Variables { scope: def.name.clone(), names };
    let mut statements = Vec::new();
    for span in split_statements(&def.query)? {
        let text = &def.query[span.range];
        let parsed = parse_cached(text).map_err(super::copy::without_position)?;
        match parsed.as_deref().map(|parsed| &parsed.stmt) {
            Some(Stmt::Sql(_)) => statements.push(variables.declare_in(text)),
            Some(Stmt::Ddl(_) | Stmt::Definition(..) | Stmt::Access(_)) => {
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

fn returned_columns(statement: &BoundStatement) -> Option<usize> {
    let returning = match statement {
        BoundStatement::Query { columns, .. } => return Some(columns.len()),
        BoundStatement::Insert(insert) => &insert.returning,
        BoundStatement::Update(update) => &update.returning,
        BoundStatement::Delete(delete) => &delete.returning,
        _ => return None,
    };
    returning.as_ref().map(|returning| returning.columns.len())
}

/// Splits `table(parameter, ...)` into its names.
fn parse_route(text: &str) -> Option<(QualifiedName, Vec<String>)> {
    let ast::Expr::Function(call) = parse_expression(text).ok()? else { return None };
    let name = |expr: &ast::Expr| match expr {
        ast::Expr::Identifier(name) => Some(fold(name)),
        _ => None,
    };
    let arguments = Arguments::from_call(&call.args).ok()?;
    let names = arguments.exprs.iter().map(|expr| name(expr)).collect::<Option<_>>()?;
    Some((object_name(&call.name).ok()?, names))
}

/// Rewords an error of overload resolution for `CALL`.
fn about_procedure(mut error: SqlError) -> SqlError {
    if matches!(error.state, SqlState::UndefinedFunction | SqlState::AmbiguousFunction) {
        error.message = error.message.replacen("function", "procedure", 1);
        error.fields.hint = error.fields.hint.map(|hint| hint.replacen("function", "procedure", 1));
    }
    error
}
