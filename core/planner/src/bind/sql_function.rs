//! SQL-language functions: their DDL, overload resolution and inlining.
//!
//! The executor never calls such a function. The binder replaces each call with the function's body
//! and substitutes the arguments for the parameters.
//!
//! ```text
//!   CREATE FUNCTION next(n int) RETURNS int LANGUAGE sql AS 'SELECT n + 1'
//!
//!   SELECT next(a) FROM t             SELECT a + 1 FROM t
//!   SELECT f(a) FROM t                SELECT (body of f, correlated on a) FROM t
//!   SELECT * FROM t, f(t.a)           SELECT * FROM t, LATERAL (body of f)
//! ```
//!
//! The body sees the parameters as the columns of an outer scope, by name or as `$n`. None of the
//! caller's names are visible to it.

use std::sync::Arc;

use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::DdlRequest;
use basalt_expr::overload::{self, OverloadChoice};
use basalt_expr::{CaseArm, CastContext, Expr};
use basalt_parser::identifiers::QualifiedName;
use basalt_parser::{
    CreateFunctionStmt, FunctionName, FunctionStmt, FunctionText, ReturnsStmt, RoutineKind, Stmt,
    object_name, parse_cached, parse_expression,
};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind};
use basalt_plan::{Ddl, Logical, ResultColumn};
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionReturn, FunctionVolatility, Parameter, ParameterMode,
};
use basalt_types::{Datum, SqlType, stored_name};
use sqlparser::ast::{self, Statement, TableAlias};

use super::function::is_built_in;
use super::query::{BoundQuery, as_dml};
use super::scope::{Scope, ScopeColumn, ScopeTable};
use super::subquery::{Correlation, OuterScope};
use super::{Binder, ExprBinder, OUTER_PARAM};

/// The maximum nesting depth of SQL function calls.
const CALL_DEPTH_MAX: usize = 32;
/// The maximum number of expression nodes that inlining may add to one statement.
const INLINED_NODES_MAX: usize = 100_000;
/// The maximum size, in expression nodes, of an argument that inlining may duplicate. A larger
/// argument that is used more than once is not substituted into a scalar body.
pub(super) const COPIED_NODES_MAX: usize = 64;

/// A resolved call to a SQL function, with one coerced argument per parameter.
pub(super) struct SqlCall {
    pub def: Arc<FunctionDef>,
    pub args: Vec<Expr>,
}

/// An unbound call in `FROM`, with the user-defined functions that match its name.
pub(super) struct NamedCall<'q> {
    pub name: QualifiedName,
    pub overloads: Vec<Arc<FunctionDef>>,
    pub args: &'q [ast::FunctionArg],
}

/// The name and columns of a table that is used as a function's return type.
struct RowType {
    name: String,
    columns: Vec<(String, SqlType)>,
}

impl Binder<'_> {
    /// Returns the user-defined functions called `name`, in search path order.
    pub(super) fn sql_functions(&self, name: &QualifiedName) -> Vec<Arc<FunctionDef>> {
        let catalog = self.context.catalog;
        if let Some(def) = Self::referenced_oid(name).and_then(|oid| catalog.function_by_oid(oid)) {
            self.require_usage_of(&def.schema, name.span);
            return vec![def];
        }
        self.require_schema_usage(name);
        match &name.schema {
            Some(schema) => catalog.functions(schema, &name.name),
            None => {
                self.schemas().flat_map(|schema| catalog.functions(schema, &name.name)).collect()
            }
        }
    }

    /// Resolves a call to one of `overloads`, fills in defaults and coerces the arguments. `names`
    /// holds the names of the trailing named arguments.
    ///
    /// # Errors
    /// `42883` if no function matches, `42725` if the call is ambiguous.
    pub(super) fn sql_call(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        args: Vec<Expr>,
        names: &[String],
    ) -> SqlResult<SqlCall> {
        let call = self.routine_call(name, overloads, args, names)?;
        if call.def.is_procedure {
            let message = format!("{} is a procedure", call.def.signature());
            return Err(SqlError::new(SqlState::WrongObjectType, message)
                .with_hint("To call a procedure, use CALL."));
        }
        Ok(call)
    }

    /// Resolves a call as [`Binder::sql_call`] does, but may choose a procedure.
    pub(super) fn routine_call(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        args: Vec<Expr>,
        names: &[String],
    ) -> SqlResult<SqlCall> {
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let mut candidates = Vec::new();
        for def in overloads {
            let Some(positions) = argument_positions(def, args.len(), names) else { continue };
            let expected: Vec<SqlType> =
                positions.iter().map(|at| def.parameters[*at].ty).collect();
            let is_shadowed = |(other, _): &((Arc<FunctionDef>, Vec<usize>), Vec<SqlType>)| {
                other.0.types() == def.types()
            };
            if !candidates.iter().any(is_shadowed) {
                candidates.push(((def.clone(), positions), expected));
            }
        }
        let (def, positions) = match overload::choose_overload(candidates, &types, &types) {
            OverloadChoice::One(found) => found,
            OverloadChoice::None => return Err(overload::no_function(&name.name, &types)),
            OverloadChoice::Ambiguous => {
                return Err(overload::ambiguous_function(&name.name, &types));
            }
        };
        let mut placed: Vec<Option<Expr>> = vec![None; def.parameters.len()];
        for (arg, at) in args.into_iter().zip(positions) {
            placed[at] = Some(arg);
        }
        let mut all = Vec::with_capacity(placed.len());
        for (arg, Parameter { ty, default, .. }) in placed.into_iter().zip(&def.parameters) {
            let arg = match (arg, default) {
                (Some(arg), _) => arg,
                (None, Some(default)) => self.parameter_default(default)?,
                (None, None) => return Err(overload::no_function(&name.name, &types)),
            };
            all.push(self.exprs.coerce(arg, *ty, -1, CastContext::Implicit)?);
        }
        self.record_reference(name, def.oid);
        self.access.definitions.push(def.version);
        self.access.calls.push(def.oid);
        self.require(Requirement::Execute(def.oid));
        Ok(SqlCall { def, args: all })
    }

    /// Binds the stored default of a parameter in an empty scope. Subqueries and statement
    /// parameters are rejected.
    fn parameter_default(&mut self, text: &str) -> SqlResult<Expr> {
        let parsed = parse_expression(text)?;
        let edits = self.edits.take();
        let (scope, subqueries) = (Scope::default(), self.subqueries.len());
        let mut at = ExprBinder::new(&scope, "DEFAULT expressions");
        let value = self.expr(&parsed, &mut at);
        self.edits = edits;
        let value = value?;
        if at.reject_marks().is_err() || self.subqueries.len() > subqueries {
            let message = "cannot use subquery in DEFAULT expression";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let mut has_params = false;
        value.walk(&mut |part| has_params |= matches!(part, Expr::Param { .. }));
        if has_params {
            let message = "cannot use a parameter in DEFAULT expression";
            return Err(SqlError::new(SqlState::UndefinedParameter, message));
        }
        Ok(value)
    }

    /// Inlines a call to a SQL function within the clause `at`, and returns an expression for its
    /// result. A body of the form `SELECT expr` is substituted directly if possible, and any other
    /// body becomes a subquery.
    pub(super) fn sql_call_value(
        &mut self,
        call: SqlCall,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let SqlCall { def, args } = call;
        let Some(ty) = def.returns.ty else {
            return Err(SqlError::unsupported(format_args!("a row of {} as a value", def.name)));
        };
        let (mut bound, arguments) = self.per_row_function_query(&def)?;
        let value = single_value(&bound.plan).filter(|_| !def.returns.is_set);
        if let Some(mut value) = value.filter(|value| can_substitute(value, &arguments, &args)) {
            self.charge_substituted_size(&value, &arguments, &args)?;
            value.rewrite(&mut |part| substitute_argument(part, &arguments, &args));
            if !def.is_strict {
                return check_depth(value);
            }
            self.charge_inlined_nodes(args.iter().map(Expr::node_count).sum())?;
            return check_depth(strict(value, &args, ty));
        }
        if def.is_strict {
            bound.plan = strict_query(bound.plan, &arguments, def.returns.is_set);
        }
        if !def.returns.is_set {
            bound.plan = first_row(bound.plan);
        }
        let is_volatile = bound.plan.is_volatile();
        let mut correlation = self.pass_arguments(&mut bound.plan, arguments, &args)?;
        let has_rows = at.allows_marks || !at.scope.columns.is_empty();
        if is_volatile && correlation.arguments.is_empty() && has_rows {
            // Add an unused correlated parameter, so that the volatile body is evaluated for every
            // row.
            let param = Expr::Param { index: OUTER_PARAM + self.outer_params, ty: SqlType::Bool };
            self.outer_params += 1;
            let arguments = vec![CorrelatedParam { param, value: Expr::bool(true) }];
            correlation = Correlation { arguments, is_correlated: true };
        }
        if def.returns.is_set {
            let array = self.bound_array_subquery(bound, correlation, at)?;
            return self.srf_in_expr("unnest", vec![array], at);
        }
        self.bound_scalar_subquery(bound, correlation, at)
    }

    /// Charges against the statement's inlining limit the number of nodes that `expr`, part of a
    /// SQL function's body, will have once the parameters in `arguments` are replaced by the call's
    /// `args`. Call this before substituting, so that an oversized expression is never built.
    fn charge_substituted_size(
        &mut self,
        expr: &Expr,
        arguments: &[CorrelatedParam],
        args: &[Expr],
    ) -> SqlResult<()> {
        let sizes: Vec<usize> = args.iter().map(Expr::node_count).collect();
        let mut count = 0;
        expr.walk(&mut |part| {
            count += argument_position(part, arguments).map_or(1, |at| sizes[at])
        });
        self.charge_inlined_nodes(count)
    }

    /// Adds `count` to the number of inlined nodes, and returns `54001` if the total exceeds
    /// [`INLINED_NODES_MAX`].
    pub(super) fn charge_inlined_nodes(&mut self, count: usize) -> SqlResult<()> {
        self.inlined_nodes += count;
        if self.inlined_nodes > INLINED_NODES_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_hint(
                    "The statement is too large after its functions and operators are expanded.",
                ));
        }
        Ok(())
    }

    /// Passes `args` to a function body. If none is volatile or reads a column, they are
    /// substituted into `plan`. Otherwise they become correlated parameters.
    ///
    /// Returns the correlated parameters, and whether the body now depends on an enclosing query.
    fn pass_arguments(
        &mut self,
        plan: &mut Logical,
        arguments: Vec<CorrelatedParam>,
        args: &[Expr],
    ) -> SqlResult<Correlation> {
        let is_fixed = |arg: &Expr| !arg.reads_columns() && !arg.is_volatile();
        if !args.iter().all(is_fixed) {
            let passed =
                arguments.into_iter().map(|CorrelatedParam { param, value }| match value {
                    Expr::Column { index, .. } => {
                        CorrelatedParam { param, value: args[index].clone() }
                    }
                    value => CorrelatedParam { param, value },
                });
            return Ok(Correlation { arguments: passed.collect(), is_correlated: true });
        }
        let mut done = Ok(());
        plan.rewrite_exprs(&mut |expr| {
            if done.is_ok() {
                done = self.charge_substituted_size(expr, &arguments, args);
            }
            if done.is_ok() {
                expr.rewrite(&mut |part| substitute_argument(part, &arguments, args));
                done = if expr.depth() > EXPR_DEPTH_MAX { Err(too_deep()) } else { Ok(()) };
            }
        });
        done?;
        Ok(Correlation { arguments: Vec::new(), is_correlated: reads_outer_row(args) })
    }

    /// Inlines a call to a SQL function in `FROM`. Returns the plan of its rows and a scope with
    /// its columns, with `alias` applied. Any lateral references in the arguments must already be
    /// bound as correlated parameters.
    pub(super) fn sql_call_rows(
        &mut self,
        call: SqlCall,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let SqlCall { def, args } = call;
        // An uncorrelated call produces all its rows before the statement has written any.
        let (mut bound, arguments) = match reads_outer_row(&args) {
            true => self.per_row_function_query(&def)?,
            false => self.function_query(&def)?,
        };
        // A function that does not return a set yields one row of NULLs if its body yields none.
        let may_be_empty = def.is_strict || single_value(&bound.plan).is_none();
        let adds_null_row = !def.returns.is_set && may_be_empty;
        if !def.returns.is_set {
            bound.plan = first_row(bound.plan);
        }
        if def.is_strict {
            bound.plan = strict_query(bound.plan, &arguments, true);
        }
        let Correlation { arguments, .. } =
            self.pass_arguments(&mut bound.plan, arguments, &args)?;
        let mut plan = bound.plan;
        if adds_null_row || !arguments.is_empty() {
            let kind = if adds_null_row { JoinKind::Left } else { JoinKind::Inner };
            let join = Join::new(kind, Logical::one_row(), plan, Vec::new());
            plan = Logical::Join(Join { arguments, ..join });
        }
        bound.plan = plan;
        let is_scalar = def.returns.ty.is_some();
        if let (true, Some(alias), [column]) = (is_scalar, alias, bound.columns.as_mut_slice()) {
            column.name = basalt_parser::fold(&alias.name);
        }
        let (plan, mut scope) = self.aliased(bound, &def.name, alias)?;
        scope.tables.iter_mut().for_each(|table| table.is_scalar = is_scalar);
        Ok((plan, scope))
    }

    /// Binds a function's body like [`Binder::function_query`], for a call that is evaluated per
    /// row. A `VOLATILE` body sees the changes that the statement has made for earlier rows.
    fn per_row_function_query(
        &mut self,
        def: &FunctionDef,
    ) -> SqlResult<(BoundQuery, Vec<CorrelatedParam>)> {
        let saved = self.in_volatile_call;
        self.in_volatile_call |= def.volatility == FunctionVolatility::Volatile;
        let bound = self.function_query(def);
        self.in_volatile_call = saved;
        bound
    }

    /// Binds a function's body and coerces its output to the declared return type.
    ///
    /// Also returns the correlated parameters that represent the function's arguments. The value of
    /// each is a column whose index is the argument's position.
    fn function_query(
        &mut self,
        def: &FunctionDef,
    ) -> SqlResult<(BoundQuery, Vec<CorrelatedParam>)> {
        if self.function_stack.contains(&def.oid) {
            let message = format!("function {}, which calls itself", def.signature());
            return Err(SqlError::unsupported(message));
        }
        if self.function_stack.len() >= CALL_DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
        }
        // Calls that copy no arguments count too, because their number can double at each level.
        self.charge_inlined_nodes(1)?;
        let parsed = parse_cached(&def.query)?;
        let query = match parsed.as_deref().map(|parsed| &parsed.stmt) {
            Some(Stmt::Sql(statement)) => match &**statement {
                Statement::Query(query) if as_dml(query).is_none() => query,
                _ => return Err(SqlError::unsupported("a data-modifying function")),
            },
            None => {
                return Err(return_type_mismatch(
                    def,
                    "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING.",
                ));
            }
            _ => return Err(SqlError::unsupported("a function whose body is not a query")),
        };
        self.function_stack.push(def.oid);
        let ctes = std::mem::take(&mut self.ctes);
        let outer =
            std::mem::replace(&mut self.outer, vec![OuterScope::new(&parameter_scope(def)?)]);
        let siblings = std::mem::take(&mut self.siblings);
        let first_sibling = std::mem::take(&mut self.first_sibling);
        let outermost = std::mem::replace(&mut self.outermost, usize::MAX);
        let edits = self.edits.take();
        // The body runs with the caller's privileges, even if it is called from a view.
        let view_owner = self.view_owner.take();
        let bound = self.in_function_body(|binder| binder.with_depth_check(|b| b.query(query)));
        if def.is_strict && bound.is_ok() {
            // A strict function tests every argument for NULL, so each needs a parameter even if
            // the body does not use it.
            (0..def.parameters.len()).for_each(|at| drop(self.correlated_param(0, at)));
        }
        let own = std::mem::replace(&mut self.outer, outer).pop();
        (self.ctes, self.siblings, self.first_sibling) = (ctes, siblings, first_sibling);
        (self.outermost, self.edits, self.view_owner) = (outermost, edits, view_owner);
        self.function_stack.pop();
        // A definition that calls the function needs only its result type.
        let is_late_bound = self.is_restoring() && def.body == FunctionBody::Text;
        if is_late_bound && bound.as_ref().is_err_and(is_undefined_name) {
            return Ok((placeholder_result(def), Vec::new()));
        }
        let bound = self.coerce_to_return_type(bound?, def)?;
        Ok((bound, own.map(|own| own.arguments).unwrap_or_default()))
    }

    fn coerce_to_return_type(
        &mut self,
        bound: BoundQuery,
        def: &FunctionDef,
    ) -> SqlResult<BoundQuery> {
        let one;
        let declared = match def.returns.ty {
            Some(ty) => {
                one = [(def.name.clone(), ty)];
                &one[..]
            }
            None => &def.returns.columns,
        };
        if bound.columns.len() != declared.len() {
            let detail = match def.returns.ty {
                Some(_) => "Final statement must return exactly one column.",
                None if bound.columns.len() < declared.len() => {
                    "Final statement returns too few columns."
                }
                None => "Final statement returns too many columns.",
            };
            return Err(return_type_mismatch(def, detail));
        }
        let BoundQuery { plan, mut columns } = bound;
        let mut exprs = Vec::with_capacity(columns.len());
        let mut is_same = true;
        for (index, (column, (name, ty))) in columns.iter_mut().zip(declared).enumerate() {
            let value = Expr::Column { index, ty: column.ty, typmod: column.typmod };
            is_same &= column.ty == *ty;
            let actual = column.ty.info().sql_name;
            let value = self.exprs.coerce(value, *ty, -1, CastContext::Assignment);
            exprs.push(value.map_err(|_| match def.returns.ty {
                Some(_) => return_type_mismatch(def, &format!("Actual return type is {actual}.")),
                None => return_type_mismatch(
                    def,
                    &format!(
                        "Final statement returns {actual} instead of {} at column {}.",
                        ty.info().sql_name,
                        index + 1
                    ),
                ),
            })?);
            name.clone_into(&mut column.name);
            (column.ty, column.typmod, column.origin) = (*ty, -1, None);
        }
        let plan = match plan {
            plan if is_same => plan,
            // Merge the casts into the existing projection, so that a simple body can still be
            // inlined as an expression.
            Logical::Project { input, exprs: values } if input.is_one_row() => {
                for expr in &mut exprs {
                    expr.rewrite(&mut |part| {
                        if let Expr::Column { index, .. } = part {
                            *part = values[*index].clone();
                        }
                    });
                }
                Logical::Project { input, exprs }
            }
            plan => Logical::Project { input: Box::new(plan), exprs },
        };
        Ok(BoundQuery { plan, columns })
    }

    /// Returns the call if a `FROM` item calls a user-defined function, and `None` otherwise.
    /// Built-in functions take precedence for unqualified names.
    pub(super) fn sql_function_in_from<'q>(
        &self,
        factor: &'q ast::TableFactor,
    ) -> SqlResult<Option<NamedCall<'q>>> {
        let (name, args, with_ordinality) = match factor {
            ast::TableFactor::Table { name, args: Some(args), with_ordinality, .. } => {
                (name, args.args.as_slice(), *with_ordinality)
            }
            ast::TableFactor::Function { name, args, with_ordinality, .. } => {
                (name, args.as_slice(), *with_ordinality)
            }
            _ => return Ok(None),
        };
        let name = object_name(name)?;
        let overloads = self.sql_functions(&name);
        if overloads.is_empty() || name.schema.is_none() && is_built_in(&name.name) {
            return Ok(None);
        }
        if with_ordinality {
            return Err(SqlError::unsupported("WITH ORDINALITY of a function in SQL"));
        }
        Ok(Some(NamedCall { name, overloads, args }))
    }

    pub(super) fn function_statement(&mut self, stmt: &FunctionStmt) -> SqlResult<Ddl> {
        match stmt {
            FunctionStmt::Create(create) => self.create_function(create),
            FunctionStmt::Drop { functions, if_exists, cascade, kind } => {
                let (oids, notices) = self.functions_named(functions, *if_exists, *kind)?;
                let cascade = *cascade;
                let request =
                    (!oids.is_empty()).then_some(DdlRequest::DropFunctions { oids, cascade });
                let tag = match kind {
                    RoutineKind::Function => "DROP FUNCTION",
                    RoutineKind::Procedure => "DROP PROCEDURE",
                    RoutineKind::Routine => "DROP ROUTINE",
                };
                Ok(Ddl { request, ..Ddl::no_op(tag, notices) })
            }
            FunctionStmt::SetRoute { procedure, route_by } => {
                self.set_route(procedure, route_by.as_ref())
            }
            FunctionStmt::OwnerTo { function, owner, kind } => {
                let (oids, _) =
                    self.functions_named(std::slice::from_ref(function), false, *kind)?;
                let request = DdlRequest::AlterFunctionsOwner { oids, owner: self.role(owner)? };
                let tag = match kind {
                    RoutineKind::Function => "ALTER FUNCTION",
                    RoutineKind::Procedure => "ALTER PROCEDURE",
                    RoutineKind::Routine => "ALTER ROUTINE",
                };
                Ok(Ddl::new(tag, request))
            }
        }
    }

    fn create_function(&mut self, stmt: &CreateFunctionStmt) -> SqlResult<Ddl> {
        let mut parameters: Vec<Parameter> = Vec::with_capacity(stmt.parameters.len());
        for parameter in &stmt.parameters {
            let ty = self.signature_type(&parameter.ty)?;
            let default = match &parameter.default {
                Some(range) => {
                    let default = self.source.part(range.clone()).trim();
                    let value = self.in_definition(|binder| binder.parameter_default(default))?;
                    self.exprs.coerce(value, ty, -1, CastContext::Assignment)?;
                    Some(self.stored_default(default, ty)?)
                }
                None if parameters.last().is_some_and(|before| before.default.is_some()) => {
                    let message =
                        "input parameters after one with a default value must also have defaults";
                    return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
                }
                None => None,
            };
            let name = parameter.name.clone();
            if !name.is_empty() && parameters.iter().any(|overloads| overloads.name == name) {
                let message = format!("parameter name \"{name}\" used more than once");
                return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
            }
            let mode = if stmt.is_procedure { parameter.mode } else { ParameterMode::In };
            parameters.push(Parameter { name, ty, default, mode });
        }
        let returns = match stmt.is_procedure {
            true => super::procedure::output_columns(&parameters),
            false => self.return_type(stmt.returns.as_ref())?,
        };
        let (body, query) = match &stmt.text {
            Some(FunctionText::String(symbol)) if stmt.is_plugin => {
                (FunctionBody::Plugin, symbol.clone())
            }
            None if stmt.is_plugin => (FunctionBody::Plugin, stmt.name.name.clone()),
            Some(FunctionText::String(query)) => (FunctionBody::Text, query.clone()),
            Some(FunctionText::Query { text: range, body }) => {
                let query = self.source.part(range.clone()).trim();
                let select = if *body == FunctionBody::Return { "SELECT " } else { "" };
                (*body, format!("{select}{query}"))
            }
            None => {
                let message = "no function body specified";
                return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
            }
        };
        let mut def = FunctionDef {
            oid: 0,
            schema: self.creation_schema(&stmt.name)?,
            name: stmt.name.name.clone(),
            owner: self.context.user,
            version: CatalogVersion(0),
            parameters,
            returns,
            volatility: stmt.volatility,
            is_strict: stmt.is_strict,
            body,
            query,
            is_procedure: stmt.is_procedure,
            route_by: stmt.route_by.clone(),
        };
        if def.is_procedure {
            if self.context.checks_function_bodies {
                self.check_procedure(&def)?;
            }
            let request = DdlRequest::CreateFunction { def, or_replace: stmt.or_replace };
            return Ok(Ddl::new("CREATE PROCEDURE", request));
        }
        // As in PostgreSQL, the setting applies only to a body that is given as a string.
        if self.context.checks_function_bodies || body != FunctionBody::Text {
            self.in_definition(|binder| binder.check_function(&def))?;
        }
        if body != FunctionBody::Text {
            def.query = self.stored_body(&def)?;
        }
        let request = DdlRequest::CreateFunction { def, or_replace: stmt.or_replace };
        Ok(Ddl::new("CREATE FUNCTION", request))
    }

    /// Validates a new function by binding its body and checking the result against the declared
    /// return type.
    fn check_function(&mut self, def: &FunctionDef) -> SqlResult<()> {
        // Discard the recorded table accesses, because privileges are checked when the function is
        // called. Setting `view_owner` suppresses error positions, which would refer to the body's
        // text.
        let access = std::mem::take(&mut self.access);
        let owner = self.view_owner.replace(def.owner);
        let subqueries = self.subqueries.len();
        let checked = self.function_query(def).map(drop);
        self.subqueries.truncate(subqueries);
        (self.access, self.view_owner) = (access, owner);
        checked.map_err(|error| {
            if error.fields.undefined_function.as_ref() == Some(&def.name) {
                return SqlError::unsupported("a function that calls itself");
            }
            error
        })
    }

    /// Returns the text to store for the SQL-standard body of `def`, which has been validated.
    /// Unlike those in a string, its names are resolved when the function is created.
    fn stored_body(&self, def: &FunctionDef) -> SqlResult<String> {
        let parsed = parse_cached(&def.query)?;
        let Some(parsed) = parsed.as_deref() else { return Ok(def.query.clone()) };
        let Stmt::Sql(statement) = &parsed.stmt else { return Ok(def.query.clone()) };
        let Statement::Query(query) = &**statement else { return Ok(def.query.clone()) };
        let source = parsed.source(&def.query);
        let mut binder = self.for_stored_text(&source);
        binder.function_stack.push(def.oid);
        binder.outer.push(OuterScope::new(&parameter_scope(def)?));
        binder.query(query)?;
        Ok(binder.apply_edits(0..source.text().len()))
    }

    fn return_type(&mut self, stmt: Option<&ReturnsStmt>) -> SqlResult<FunctionReturn> {
        match stmt {
            None => {
                let message = "function result type must be specified";
                Err(SqlError::new(SqlState::InvalidFunctionDefinition, message))
            }
            Some(ReturnsStmt::Columns { is_set, columns }) => {
                let mut typed = Vec::with_capacity(columns.len());
                for (name, ty) in columns {
                    typed.push((name.clone(), self.signature_type(ty)?));
                }
                Ok(FunctionReturn { is_set: *is_set, ty: None, columns: typed, relation: None })
            }
            Some(ReturnsStmt::Type { is_set, ty }) => {
                if let Some(RowType { name, columns }) = self.row_type(ty)? {
                    return Ok(FunctionReturn {
                        is_set: *is_set,
                        ty: None,
                        columns,
                        relation: Some(name),
                    });
                }
                let ty = self.signature_type(ty)?;
                Ok(FunctionReturn {
                    is_set: *is_set,
                    ty: Some(ty),
                    columns: Vec::new(),
                    relation: None,
                })
            }
        }
    }

    /// Returns the row type of the table that `ty` names, or `None` if it does not name a table.
    fn row_type(&mut self, ty: &ast::DataType) -> SqlResult<Option<RowType>> {
        let ast::DataType::Custom(name, arguments) = ty else { return Ok(None) };
        let name = object_name(name)?;
        let Some(Relation::Table(table)) =
            self.find_relation(&name).filter(|_| arguments.is_empty())
        else {
            return Ok(None);
        };
        let columns = table.columns.iter().filter(|column| !column.hidden);
        let columns = columns.map(|column| (column.name.clone(), column.ty)).collect();
        Ok(Some(RowType { name: stored_name::reference(table.id.0, &table.name), columns }))
    }

    fn signature_type(&mut self, type_name: &ast::DataType) -> SqlResult<SqlType> {
        let named = self.resolve_type(type_name)?;
        match named.ty {
            _ if named.domain.is_some() => {
                Err(SqlError::unsupported("a domain in a function signature"))
            }
            SqlType::Void => Err(SqlError::unsupported("a function that returns void")),
            ty => Ok(ty),
        }
    }

    /// Resolves function signatures, as in `DROP FUNCTION`. Returns the OIDs of the functions and
    /// the notices for the client. With `if_exists`, a missing function yields a notice instead of
    /// an error.
    pub(super) fn functions_named(
        &mut self,
        functions: &[FunctionName],
        if_exists: bool,
        kind: RoutineKind,
    ) -> SqlResult<(Vec<u32>, Vec<String>)> {
        let noun = if kind == RoutineKind::Procedure { "procedure" } else { "function" };
        let (mut oids, mut notices) = (Vec::new(), Vec::new());
        for (name, types) in functions {
            let mut overloads = self.sql_functions(name);
            let mut display_name = name.name.clone();
            if let Some(types) = types {
                let mut expected = Vec::with_capacity(types.len());
                for ty in types {
                    expected.push(self.signature_type(ty)?);
                }
                // A procedure may also be named with the types of its output parameters.
                let has_inputs = overloads.iter().any(|def| def.types() == expected);
                overloads.retain(|def| match has_inputs {
                    true => def.types() == expected,
                    false => def.parameters.iter().map(|parameter| &parameter.ty).eq(&expected),
                });
                let types: Vec<&str> = expected.iter().map(|ty| ty.info().sql_name).collect();
                display_name = format!("{}({})", name.name, types.join(","));
            }
            let is_other_kind =
                |def: &FunctionDef| kind != RoutineKind::Routine && def.noun() != noun;
            if types.is_some() && overloads.first().is_some_and(|def| is_other_kind(def)) {
                let message = format!("{display_name} is not a {noun}");
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            overloads.retain(|def| !is_other_kind(def));
            match overloads.as_slice() {
                [] if if_exists => {
                    notices.push(format!("{noun} {display_name} does not exist, skipping"));
                }
                [] if types.is_none() => {
                    let message = format!("could not find a {noun} named \"{display_name}\"");
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
                [] => {
                    let message = format!("{noun} {display_name} does not exist");
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
                [one] => oids.push(one.oid),
                [first, ..] if types.is_some() => oids.push(first.oid),
                _ => {
                    let message = format!("{noun} name \"{display_name}\" is not unique");
                    return Err(SqlError::new(SqlState::AmbiguousFunction, message).with_hint(
                        "Specify the argument list to select the function unambiguously.",
                    ));
                }
            }
        }
        Ok((oids, notices))
    }
}

/// Returns the parameter index for each of `count` arguments, of which the last ones are named by
/// `names`. Returns `None` if the arguments do not fit the function's signature.
fn argument_positions(def: &FunctionDef, count: usize, names: &[String]) -> Option<Vec<usize>> {
    let positional = count.checked_sub(names.len())?;
    let mut positions: Vec<usize> = (0..positional).collect();
    for name in names {
        let at = def.parameters.iter().position(|parameter| parameter.name == *name)?;
        if positions.contains(&at) {
            return None;
        }
        positions.push(at);
    }
    let is_given = |at: usize| positions.contains(&at) || def.parameters[at].default.is_some();
    let fits = count <= def.parameters.len() && (0..def.parameters.len()).all(is_given);
    fits.then_some(positions)
}

fn is_undefined_name(error: &SqlError) -> bool {
    use SqlState::{InvalidSchemaName, UndefinedFunction, UndefinedObject, UndefinedTable};
    matches!(error.state, InvalidSchemaName | UndefinedFunction | UndefinedObject | UndefinedTable)
}

/// Returns a query with the result columns of `def` that stands in for its body.
fn placeholder_result(def: &FunctionDef) -> BoundQuery {
    let scalar = def.returns.ty.map(|ty| (def.name.clone(), ty));
    let declared = scalar.into_iter().chain(def.returns.columns.iter().cloned());
    let columns: Vec<ResultColumn> =
        declared.map(|(name, ty)| ResultColumn { name, ty, typmod: -1, origin: None }).collect();
    let exprs = columns.iter().map(|column| Expr::null(column.ty)).collect();
    BoundQuery { plan: Logical::Project { input: Box::new(Logical::one_row()), exprs }, columns }
}

/// Returns whether any of `args` refers to a row of an enclosing query.
fn reads_outer_row(args: &[Expr]) -> bool {
    let mut is_correlated = false;
    for arg in args {
        arg.walk(&mut |part| {
            is_correlated |= matches!(part, Expr::Param { index, .. } if *index >= OUTER_PARAM);
        });
    }
    is_correlated
}

/// Returns a scope with one column per function parameter. Unnamed parameters are called `$1`, `$2`
/// and so on.
fn parameter_scope(def: &FunctionDef) -> SqlResult<Scope> {
    let column = |(at, parameter): (usize, &Parameter)| ScopeColumn {
        name: match parameter.name.as_str() {
            "" => format!("${}", at + 1),
            name => name.to_owned(),
        },
        ty: parameter.ty,
        typmod: -1,
        origin: None,
        qualified_only: false,
        required: None,
    };
    let columns: Vec<ScopeColumn> = def.parameters.iter().enumerate().map(column).collect();
    let table = ScopeTable { name: def.name.clone(), ..ScopeTable::default() };
    let mut scope = Scope::default();
    scope.add(table, columns)?;
    Ok(scope)
}

/// Returns the expression of a plan of the form `SELECT expr` without `FROM`, and `None` for any
/// other plan.
fn single_value(plan: &Logical) -> Option<Expr> {
    match plan {
        Logical::Project { input, exprs } if input.is_one_row() => match exprs.as_slice() {
            [value] => Some(value.clone()),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the position of the SQL function argument that `part`, a node of the function's body,
/// refers to. `arguments` holds the parameters that stand for the arguments in the body. Returns
/// `None` if `part` is not one of them.
fn argument_position(part: &Expr, arguments: &[CorrelatedParam]) -> Option<usize> {
    match arguments.iter().find(|argument| argument.param == *part)?.value {
        Expr::Column { index, .. } => Some(index),
        _ => None,
    }
}

/// Replaces `part`, a node of a SQL function's body, with the call's argument `args[i]` if it is
/// the parameter `arguments[i]`. Other nodes are left unchanged.
fn substitute_argument(part: &mut Expr, arguments: &[CorrelatedParam], args: &[Expr]) {
    if let Some(at) = argument_position(part, arguments) {
        *part = args[at].clone();
    }
}

/// Returns whether a call's `args` can replace the parameters in `arguments` within the function
/// body `value`: no argument is volatile, and no large argument is used more than once.
fn can_substitute(value: &Expr, arguments: &[CorrelatedParam], args: &[Expr]) -> bool {
    let mut uses = vec![0; args.len()];
    value.walk(&mut |part| {
        if let Some(at) = argument_position(part, arguments) {
            uses[at] += 1;
        }
    });
    let is_short = |arg: &Expr| arg.node_count() <= COPIED_NODES_MAX;
    args.iter().zip(uses).all(|(arg, uses)| !arg.is_volatile() && (uses < 2 || is_short(arg)))
}

fn too_deep() -> SqlError {
    SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
}

pub(super) fn check_depth(value: Expr) -> SqlResult<Expr> {
    if value.depth() > EXPR_DEPTH_MAX { Err(too_deep()) } else { Ok(value) }
}

/// Wraps `plan`, the body of a `STRICT` function, so that it yields NULL or no rows if any of the
/// parameters in `arguments` is NULL. `is_set` is true for a set-returning function, which always
/// yields no rows in that case.
fn strict_query(plan: Logical, arguments: &[CorrelatedParam], is_set: bool) -> Logical {
    let params: Vec<Expr> = arguments.iter().map(|argument| argument.param.clone()).collect();
    match plan {
        Logical::Project { input, exprs } if !is_set && input.is_one_row() => {
            let or_null = |value: Expr| {
                let ty = value.ty();
                strict(value, &params, ty)
            };
            Logical::Project { input, exprs: exprs.into_iter().map(or_null).collect() }
        }
        plan => {
            let is_not_null = |param| Expr::IsNull { input: Box::new(param), negated: true };
            let conditions: Vec<Expr> = params.into_iter().map(is_not_null).collect();
            match conditions.is_empty() {
                true => plan,
                false => Logical::Filter { input: Box::new(plan), conditions },
            }
        }
    }
}

fn first_row(plan: Logical) -> Logical {
    let one = Some(Expr::constant(Datum::Int8(1), SqlType::Int8));
    Logical::Limit { input: Box::new(plan), limit: one, offset: None }
}

/// Wraps `value`, of type `ty`, in a `CASE` that yields NULL if any of `args` is NULL, as a
/// `STRICT` function requires. Returns `value` itself if all `args` are non-NULL constants.
fn strict(value: Expr, args: &[Expr], ty: SqlType) -> Expr {
    let may_be_null = |arg: &&Expr| arg.as_constant().is_none_or(|value| value.is_null());
    let is_null = |arg: &Expr| Expr::IsNull { input: Box::new(arg.clone()), negated: false };
    let nulls: Vec<Expr> = args.iter().filter(may_be_null).map(is_null).collect();
    let when = match nulls.len() {
        0 => return value,
        1 => nulls.into_iter().next().unwrap_or_else(|| Expr::bool(false)),
        _ => Expr::Or(nulls),
    };
    let arms = vec![CaseArm { when, then: Expr::null(ty) }];
    Expr::Case { operand: None, arms, otherwise: Some(Box::new(value)), ty }
}

/// Returns the `42P13` error for a body that does not match the declared return type.
fn return_type_mismatch(def: &FunctionDef, detail: &str) -> SqlError {
    let declared = match def.returns.ty {
        Some(ty) => ty.info().sql_name,
        None => "record",
    };
    let message = format!("return type mismatch in function declared to return {declared}");
    SqlError::new(SqlState::InvalidFunctionDefinition, message).with_detail(detail.to_owned())
}
