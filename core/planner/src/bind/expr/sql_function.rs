//! Calls of user-defined functions: overload resolution, and the inlining of SQL functions.
//!
//! If a function consists of one query, the binder replaces each call with that query and
//! substitutes the arguments for the parameters. [`super::user_call`] binds all other calls.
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

use basalt_ast::{self as ast, Arguments, QualifiedName, Statement, TableAlias, TableSource};
use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::built_in_routines;
use basalt_expr::overload::{self, OverloadChoice};
use basalt_expr::{CaseArm, CastContext, Expr};
use basalt_parser::{Stmt, parse_cached, split_statements};
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionVolatility, Parameter, ParameterMode,
};
use basalt_types::{Datum, SqlType};

use super::arguments::Notation;
use super::function::is_built_in;
use super::polymorphism::Polymorphs;
use super::subquery::{Correlation, OuterScope};
use crate::bind::implicit_casts::Target;
use crate::bind::query::{BoundQuery, as_dml};
use crate::bind::scope::{Scope, ScopeColumn, ScopeTable};
use crate::bind::{Binder, ExprBinder, OUTER_PARAM, is_temporary};

/// The maximum nesting depth of inlined calls.
const CALL_DEPTH_MAX: usize = 32;
/// The maximum number of expression nodes that inlining may add to one statement.
const INLINED_NODES_MAX: usize = 100_000;
/// The size of the bodies that one statement may bind for the calls within other functions. Further
/// ones are not inlined, because their number can double at each level and planning does not yield.
const NESTED_BODY_BYTES_MAX: usize = 64 << 10;
/// The cost of binding an empty body, in bytes of text.
const CALL_COST_BYTES: usize = 64;
/// The maximum size, in expression nodes, of an argument that inlining may duplicate. A larger
/// argument that is used more than once is not substituted into a scalar body.
pub(super) const COPIED_NODES_MAX: usize = 64;

/// A resolved call to an SQL function, with one coerced argument per parameter.
pub(in crate::bind) struct SqlCall {
    pub def: Arc<FunctionDef>,
    pub args: Vec<Expr>,
    /// The positions of the written arguments whose common type is that of the result.
    pub result_sources: Vec<usize>,
    /// The positions of the written arguments whose parameters are polymorphic.
    pub polymorphic_arguments: Vec<usize>,
    /// The OID of the domain whose `CHECK` constraints the result must satisfy. The routine context
    /// checks them, so the call is not inlined.
    pub checked_domain: Option<u32>,
}

/// An unbound call in `FROM`, with the user-defined functions that match its name.
pub(in crate::bind) struct NamedCall<'q> {
    pub name: &'q QualifiedName,
    pub overloads: Vec<Arc<FunctionDef>>,
    pub arguments: &'q Arguments,
    pub with_ordinality: bool,
}

impl Binder<'_> {
    /// Returns the built-in routines and the user-defined functions called `name`, in search path
    /// order.
    pub(in crate::bind) fn sql_functions(&self, name: &QualifiedName) -> Vec<Arc<FunctionDef>> {
        let catalog = self.context.catalog;
        if let Some(def) = name.oid().and_then(|oid| catalog.function_by_oid(oid)) {
            self.require_usage_of(&def.schema, name.span);
            return vec![def];
        }
        self.require_schema_usage(name);
        let built_in = built_in_routines::all().filter(|def| {
            def.name == name.name && name.schema.as_ref().is_none_or(|schema| *schema == def.schema)
        });
        let own = match &name.schema {
            Some(schema) => catalog.functions(self.resolve_schema_alias(schema), &name.name),
            // A temporary function would take precedence in every `SECURITY DEFINER` routine.
            None => {
                let schemas = self.schemas().filter(|schema| !is_temporary(schema));
                schemas.flat_map(|schema| catalog.functions(schema, &name.name)).collect()
            }
        };
        built_in.cloned().chain(own).collect()
    }

    /// Resolves a call to one of `overloads`, fills in defaults and coerces the arguments. The
    /// definition in the result has the types of this call in place of polymorphic ones.
    ///
    /// # Errors
    /// `42883` if no function matches, `42725` if the call is ambiguous.
    pub(in crate::bind) fn sql_call(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        args: Vec<Expr>,
        notation: Notation<'_>,
    ) -> SqlResult<SqlCall> {
        let call = self.routine_call(name, overloads, args, notation)?;
        if call.def.is_procedure {
            let message = format!("{} is a procedure", call.def.signature());
            return Err(SqlError::new(SqlState::WrongObjectType, message)
                .with_hint("To call a procedure, use CALL."));
        }
        if call.def.aggregate.is_some() {
            let message = "aggregate functions are not allowed in functions in FROM";
            return Err(SqlError::new(SqlState::GroupingError, message));
        }
        Ok(call)
    }

    /// Resolves a call as [`Binder::sql_call`] does, but may choose a procedure.
    pub(in crate::bind) fn routine_call(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        args: Vec<Expr>,
        notation: Notation<'_>,
    ) -> SqlResult<SqlCall> {
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let mut candidates: Vec<(Candidate, Vec<SqlType>)> = Vec::new();
        // The functions that fit the call exactly as well as another one of their schema.
        let mut ambiguous = Vec::new();
        for def in overloads {
            let Some((candidate, expected)) = Candidate::new(def, &types, notation) else {
                continue;
            };
            // An earlier schema hides a later one, and a function hides a variadic one.
            let hides = |(other, known): &(Candidate, Vec<SqlType>)| {
                other.def.types() == def.types()
                    || *known == expected && candidate.rank() > other.rank()
            };
            if candidates.iter().any(hides) {
                continue;
            }
            let is_tied = |(other, known): &&(Candidate, Vec<SqlType>)| {
                *known == expected
                    && (other.rank(), other.packs) == (candidate.rank(), candidate.packs)
            };
            if let Some((other, _)) = candidates.iter().find(is_tied) {
                ambiguous.extend((other.def.schema == def.schema).then_some(other.def.oid));
                continue;
            }
            candidates
                .retain(|(other, known)| *known != expected || other.rank() <= candidate.rank());
            candidates.push((candidate, expected));
        }
        let Candidate { def, positions, polymorphs, packs } =
            match overload::choose_overload(candidates, &types, &types) {
                OverloadChoice::One(found) if !ambiguous.contains(&found.def.oid) => found,
                OverloadChoice::None => return Err(overload::no_function(&name.name, &types)),
                OverloadChoice::One(_) | OverloadChoice::Ambiguous => {
                    return Err(overload::ambiguous_function(&name.name, &types));
                }
            };
        let result_sources = super::polymorphism::result_sources(&def, &positions, &types);
        let declared = def.call_parameters();
        let is_polymorphic = |at: &usize| declared[positions[*at]].ty.is_polymorphic();
        let polymorphic_arguments: Vec<usize> =
            (0..positions.len()).filter(is_polymorphic).collect();
        let def =
            self.specialize(def, &polymorphs, basalt_expr::ExprBuilder::input_collation(&args)?)?;
        let def = self.with_body_text(def)?;
        let target = |(at, position): (usize, &usize)| {
            let Parameter { ty, mode, domain, .. } = def.call_parameters()[*position];
            let element = ty.element().filter(|_| packs && *mode == ParameterMode::Variadic);
            Target {
                ty: element.unwrap_or(*ty),
                domain: domain.clone(),
                is_polymorphic: polymorphic_arguments.contains(&at),
                is_packed: element.is_some(),
            }
        };
        self.record_targets(name, positions.iter().enumerate().map(target));
        let mut all = Vec::with_capacity(args.len());
        let mut given: Vec<(usize, Expr)> = positions.into_iter().zip(args).collect();
        for (at, Parameter { ty, default, mode, .. }) in
            def.call_parameters().into_iter().enumerate()
        {
            let mut values: Vec<Expr> =
                given.extract_if(.., |(position, _)| *position == at).map(|(_, arg)| arg).collect();
            // A default needs only an assignment cast, as in `day date DEFAULT now()`.
            let context =
                if values.is_empty() { CastContext::Assignment } else { CastContext::Implicit };
            let arg =
                match (ty.element().filter(|_| packs && *mode == ParameterMode::Variadic), default)
                {
                    (_, Some(default)) if values.is_empty() => {
                        let default = self.current_expr(default)?;
                        self.with_resolved_names(|binder| binder.parameter_default(&default))?
                    }
                    (Some(element), _) => {
                        let values = values.into_iter().map(|value| {
                            self.coerce_checking_fields(value, element, -1, CastContext::Implicit)
                        });
                        Expr::Array { elements: values.collect::<SqlResult<_>>()?, ty: *ty }
                    }
                    _ => values.pop().ok_or_else(|| overload::no_function(&name.name, &types))?,
                };
            let keeps_row_type = *ty == SqlType::Record && arg.ty().is_row();
            all.push(if keeps_row_type {
                arg
            } else {
                self.coerce_checking_fields(arg, *ty, -1, context)?
            });
        }
        self.record_reference(name, def.oid);
        self.access.relations.definitions.push(def.version);
        // Whether the call is inlined depends on the constraints of its domains.
        let domains = def.domains().filter_map(|of| self.context.catalog.user_type_by_oid(of.oid));
        self.access.relations.definitions.extend(domains.map(|domain| domain.version));
        self.access.relations.calls.push(def.oid);
        self.require(Requirement::Execute(def.oid));
        Ok(SqlCall { def, args: all, result_sources, polymorphic_arguments, checked_domain: None })
    }

    /// Binds the stored default of a parameter in an empty scope. Subqueries and statement
    /// parameters are rejected.
    pub(in crate::bind) fn parameter_default(
        &mut self,
        default: &basalt_ast::Expr,
    ) -> SqlResult<Expr> {
        let resolution = self.resolution.take();
        let (scope, subqueries) = (Scope::default(), self.subqueries.len());
        let mut at = ExprBinder::new(&scope, "DEFAULT expressions");
        let mut value = self.expr(default, &mut at);
        if self.subqueries.len() > subqueries || !at.marks.is_empty() {
            // A function that runs a query is allowed, but inlining it has made a subquery.
            self.subqueries.truncate(subqueries);
            at.marks.clear();
            let saved = std::mem::replace(&mut self.forbids_inlining, true);
            value = self.expr(default, &mut at);
            self.forbids_inlining = saved;
        }
        self.resolution = resolution;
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

    /// Inlines a call to an SQL function within the clause `at`, and returns an expression for its
    /// result. A body of the form `SELECT expr` is substituted directly if possible, and any other
    /// body becomes a subquery.
    pub(super) fn sql_call_value(
        &mut self,
        mut call: SqlCall,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if self.needs_inlining
            && let Some(def) = as_sql_function(&call.def)
        {
            call.def = Arc::new(def);
        }
        // An inlined set is collected in an array, in which arrays would merge into one.
        let is_collectible = |ty: &SqlType| !call.def.returns.is_set || ty.element().is_none();
        let may_inline = call.checked_domain.is_none() && self.may_inline(&call.def);
        let Some(ty) = call.def.returns.ty.filter(|ty| is_collectible(ty) && may_inline) else {
            return self.user_call_value(call, at);
        };
        let subqueries = self.subqueries.len();
        let (mut bound, arguments) = self.per_row_function_query(&call.def)?;
        let value = single_value(&bound.plan).filter(|_| !call.def.returns.is_set);
        let value = value.filter(|value| can_substitute(value, &arguments, &call.args));
        let needs_subquery = value.is_none() || self.subqueries.len() > subqueries;
        if (self.needs_inlining || self.is_printed) && needs_subquery && !call.def.returns.is_set {
            // A stored expression cannot have a subquery.
            self.subqueries.truncate(subqueries);
            return self.user_call_value(call, at);
        }
        let SqlCall { def, args, .. } = call;
        if let Some(mut value) = value {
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
        let text = || {
            // Arguments that read columns are compared as correlated values.
            let fixed: Vec<&Expr> = args.iter().filter(|arg| !arg.reads_columns()).collect();
            format!("{} {fixed:?}", def.oid)
        };
        if !def.returns.is_set {
            return self.shared(text, at, |b, at| b.bound_scalar_subquery(bound, correlation, at));
        }
        let marks = at.marks.len();
        let mut array =
            self.shared(text, at, |b, at| b.bound_array_subquery(bound, correlation, at))?;
        // A key reuses the set of the select list only if it expands the same column.
        at.flag_call_arguments(marks);
        at.dedup_marks(marks, [&mut array]);
        self.srf_in_expr("unnest", vec![array], at)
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
    pub(in crate::bind) fn charge_inlined_nodes(&mut self, count: usize) -> SqlResult<()> {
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

    /// Inlines a call to an SQL function in `FROM`. Returns the plan of its rows and a scope with
    /// its columns, with `alias` applied. Any lateral references in the arguments must already be
    /// bound as correlated parameters.
    pub(in crate::bind) fn sql_call_rows(
        &mut self,
        call: SqlCall,
        alias: Option<&TableAlias>,
        with_ordinality: bool,
    ) -> SqlResult<(Logical, Scope)> {
        if with_ordinality || call.checked_domain.is_some() || !self.may_inline(&call.def) {
            return self.user_call_rows(call, alias, with_ordinality);
        }
        let SqlCall { def, args, .. } = call;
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
        if let (true, [column]) = (is_scalar, bound.columns.as_mut_slice()) {
            column.name = scalar_column_name(&def, alias);
        }
        set_result_domains(&mut bound, &def);
        if let Some(row) = self.returned_row_type(&def) {
            self.record_expanded_row(0, SqlType::Composite(row));
        }
        let (plan, mut scope) = self.aliased(bound, &def.name, alias)?;
        scope.tables.iter_mut().for_each(|table| table.is_scalar = is_scalar);
        Ok((plan, scope))
    }

    /// Returns whether the statement is too large, or the call too deep, for more inlining.
    pub(super) fn has_inlined_enough(&self) -> bool {
        self.function_stack.len() >= CALL_DEPTH_MAX
            || !self.function_stack.is_empty() && self.nested_body_bytes >= NESTED_BODY_BYTES_MAX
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
    pub(in crate::bind) fn function_query(
        &mut self,
        def: &FunctionDef,
    ) -> SqlResult<(BoundQuery, Vec<CorrelatedParam>)> {
        self.charge_inlined_nodes(1)?;
        if !self.function_stack.is_empty() {
            self.nested_body_bytes += CALL_COST_BYTES + def.query.len();
        }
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
        let resolution = self.resolution.take();
        // The body runs with the caller's privileges, even if it is called from a view.
        let view_owner = self.view_owner.take();
        let in_resolved_text =
            std::mem::replace(&mut self.in_resolved_text, def.has_standard_body());
        let literal_time = self.exprs.literal_time.take();
        let bound = self.in_function_body(|binder| binder.with_depth_check(|b| b.query(query)));
        (self.in_resolved_text, self.exprs.literal_time) = (in_resolved_text, literal_time);
        if def.is_strict && bound.is_ok() {
            // A strict function tests every argument for NULL, so each needs a parameter even if
            // the body does not use it.
            (0..def.inputs().count()).for_each(|at| drop(self.correlated_param(0, at)));
        }
        let own = std::mem::replace(&mut self.outer, outer).pop();
        (self.ctes, self.siblings, self.first_sibling) = (ctes, siblings, first_sibling);
        (self.outermost, self.resolution, self.view_owner) = (outermost, resolution, view_owner);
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
        // A single column that is a row stands for its fields.
        let bound = match bound.columns.as_slice() {
            [only] if declared.len() > 1 && matches!(only.ty, SqlType::Composite(_)) => {
                self.expand_rows(bound.plan, &def.name)?
            }
            _ => bound,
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
            let actual = column.ty.sql_name();
            let value = self.coerce_checking_fields(value, *ty, -1, CastContext::Assignment);
            exprs.push(value.map_err(|error| match def.returns.ty {
                _ if error.state != SqlState::CannotCoerce => error,
                Some(_) => return_type_mismatch(def, &format!("Actual return type is {actual}.")),
                None => return_type_mismatch(
                    def,
                    &format!(
                        "Final statement returns {actual} instead of {} at column {}.",
                        ty.sql_name(),
                        index + 1
                    ),
                ),
            })?);
            name.clone_into(&mut column.name);
            (column.ty, column.typmod, column.origin, column.domain) = (*ty, -1, None, None);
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

    /// Returns the call if a `FROM` item may call a function that is not built in, or else `None`.
    pub(in crate::bind) fn sql_function_in_from<'q>(
        &self,
        factor: &'q ast::TableFactor,
    ) -> Option<NamedCall<'q>> {
        let TableSource::Function { name, args, with_ordinality } = &factor.source else {
            return None;
        };
        // As in PostgreSQL, `unnest` of several arrays always means the built-in function.
        if name.is_plain("unnest") && args.exprs.len() > 1 {
            return None;
        }
        let overloads = self.sql_functions(name);
        if overloads.is_empty() && self.may_be_built_in(name)
            || name.schema.is_none() && is_built_in(&name.name) && self.has_resolved_names()
        {
            return None;
        }
        Some(NamedCall { name, overloads, arguments: args, with_ordinality: *with_ordinality })
    }
}

/// Returns the parameter type for each argument of a call of `def`, in the form of
/// [`overload::built_in_signatures`]. Returns `None` if arguments of `types` do not fit.
pub(in crate::bind) fn call_signature(
    def: &Arc<FunctionDef>,
    types: &[SqlType],
    notation: Notation<'_>,
) -> Option<Vec<SqlType>> {
    let (candidate, expected) = Candidate::new(def, types, notation)?;
    let parameters = def.call_parameters();
    let declared = candidate.positions.iter().map(|at| parameters[*at].ty);
    overload::generic_signature(declared, &expected, types)
}

/// A function that a call may refer to.
struct Candidate {
    def: Arc<FunctionDef>,
    /// The position of each argument among the [call parameters](FunctionDef::call_parameters).
    positions: Vec<usize>,
    polymorphs: Polymorphs,
    /// Whether the arguments for a variadic parameter are its elements.
    packs: bool,
}

impl Candidate {
    /// Matches arguments of `types` with the parameters of `def`. Also returns the type that each
    /// argument must have. Returns `None` if they do not fit.
    fn new(
        def: &Arc<FunctionDef>,
        types: &[SqlType],
        notation: Notation<'_>,
    ) -> Option<(Candidate, Vec<SqlType>)> {
        let parameters = def.call_parameters();
        let last = parameters.len().saturating_sub(1);
        let is_variadic =
            parameters.last().is_some_and(|last| last.mode == ParameterMode::Variadic);
        let packs = is_variadic && !notation.is_variadic && notation.names.is_empty();
        let positional = 0..types.len().checked_sub(notation.names.len())?;
        let mut positions: Vec<usize> =
            positional.map(|at| if packs { at.min(last) } else { at }).collect();
        for name in notation.names {
            let at = parameters.iter().position(|parameter| parameter.name == *name);
            positions.push(at.filter(|at| !positions.contains(at))?);
        }
        if !(0..parameters.len())
            .all(|at| positions.contains(&at) || parameters[at].default.is_some())
        {
            return None;
        }
        let declared = positions.iter().map(|at| match parameters.get(*at)?.ty {
            SqlType::AnyArray if packs && *at == last => Some(SqlType::AnyElement),
            SqlType::AnyCompatibleArray if packs && *at == last => Some(SqlType::AnyCompatible),
            ty if packs && *at == last => ty.element(),
            ty => Some(ty),
        });
        let declared: Vec<SqlType> = declared.collect::<Option<_>>()?;
        let polymorphs = Polymorphs::deduce(&declared, types)?;
        let expected =
            declared.iter().map(|ty| polymorphs.resolve(*ty).unwrap_or(SqlType::Text)).collect();
        Some((Candidate { def: def.clone(), positions, polymorphs, packs }, expected))
    }

    /// Returns a number that is lower for the better of two candidates with the same argument
    /// types.
    fn rank(&self) -> u8 {
        u8::from(self.packs)
            + u8::from(self.def.inputs().any(|parameter| parameter.ty.is_polymorphic()))
    }
}

/// Returns the name of the only column of a call of `def` in `FROM` that has the `alias`.
pub(super) fn scalar_column_name(def: &FunctionDef, alias: Option<&TableAlias>) -> String {
    let outputs = def.parameters.iter().filter(|of| of.mode.is_output()).map(|of| &of.name);
    let mut own = outputs.chain(def.table_columns().iter().map(|(name, _)| name));
    let name = own.find(|name| !name.is_empty()).or(alias.map(|alias| &alias.name.value));
    name.unwrap_or(&def.name).clone()
}

fn is_undefined_name(error: &SqlError) -> bool {
    use SqlState::{InvalidSchemaName, UndefinedFunction, UndefinedObject, UndefinedTable};
    matches!(error.state, InvalidSchemaName | UndefinedFunction | UndefinedObject | UndefinedTable)
}

/// Returns a query with the result columns of `def` that stands in for its body.
fn placeholder_result(def: &FunctionDef) -> BoundQuery {
    let scalar = def.returns.ty.map(|ty| (def.name.clone(), ty));
    let declared = scalar.into_iter().chain(def.returns.columns.iter().cloned());
    let columns: Vec<ResultColumn> = declared
        .map(|(name, ty)| ResultColumn { name, ty, typmod: -1, origin: None, domain: None })
        .collect();
    let exprs = columns.iter().map(|column| Expr::null(column.ty)).collect();
    BoundQuery { plan: Logical::Project { input: Box::new(Logical::one_row()), exprs }, columns }
}

/// Returns whether any of `args` refers to a row of an enclosing query.
pub(super) fn reads_outer_row(args: &[Expr]) -> bool {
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
pub(super) fn parameter_scope(def: &FunctionDef) -> SqlResult<Scope> {
    let column = |(at, parameter): (usize, &Parameter)| ScopeColumn {
        name: match parameter.name.as_str() {
            "" => format!("${}", at + 1),
            name => name.to_owned(),
        },
        ty: parameter.ty,
        typmod: -1,
        origin: None,
        domain: None,
        qualified_only: false,
        required: None,
        expression_number: None,
    };
    let columns: Vec<ScopeColumn> = def.inputs().enumerate().map(column).collect();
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

/// Replaces `part`, a node of an SQL function's body, with the call's argument `args[i]` if it is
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

pub(in crate::bind) fn check_depth(value: Expr) -> SqlResult<Expr> {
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
pub(in crate::bind) fn return_type_mismatch(def: &FunctionDef, detail: &str) -> SqlError {
    let declared = match def.returns.ty {
        Some(ty) => ty.sql_name(),
        None => "record".into(),
    };
    let message = format!("return type mismatch in function declared to return {declared}");
    SqlError::new(SqlState::InvalidFunctionDefinition, message).with_detail(detail.to_owned())
}

/// Gives the columns of `rows`, the result of `def` in `FROM`, their declared domains.
pub(super) fn set_result_domains(rows: &mut BoundQuery, def: &FunctionDef) {
    for (column, domain) in rows.columns.iter_mut().zip(&def.returns.domains) {
        column.domain = domain.as_ref().map(|domain| domain.type_oid);
    }
}

/// Returns the SQL function that is equivalent to `def`, if that is an immutable PL/pgSQL function
/// of the form `BEGIN RETURN expression; END`.
pub(super) fn as_sql_function(def: &FunctionDef) -> Option<FunctionDef> {
    fn after<'t>(keyword: &str, text: &'t str) -> Option<&'t str> {
        let (word, rest) = text.trim_start().split_at_checked(keyword.len())?;
        let is_continued = rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        (word.eq_ignore_ascii_case(keyword) && !is_continued).then_some(rest)
    }
    if def.body != FunctionBody::Plpgsql || def.volatility != FunctionVolatility::Immutable {
        return None;
    }
    let parts = split_statements(&def.query).ok()?;
    let mut parts = parts.map(|span| def.query[span.range].trim().trim_end_matches(';'));
    let (first, end, None) = (parts.next()?, parts.next()?, parts.next()) else { return None };
    let value = after("return", after("begin", first)?)?;
    after("end", end).filter(|rest| rest.trim().is_empty())?;
    Some(FunctionDef { body: FunctionBody::Text, query: format!("SELECT {value}"), ..def.clone() })
}
