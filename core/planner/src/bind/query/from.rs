//! Binding of the `FROM` clause: tables, subqueries, functions and joins.
//!
//! Functions and `LATERAL` subqueries may reference the tables that precede them. Those tables are
//! treated as outer scopes, as for a correlated subquery, and the join sets the resulting
//! parameters from each left row:
//!
//! ```text
//!   FROM t, LATERAL (SELECT u.b FROM u WHERE u.a = t.a LIMIT 1) AS x
//!
//!   Join, sets $outer = t.a
//!   ├── Scan t
//!   └── Limit 1
//!       └── Scan u  a = $outer
//! ```

use std::borrow::Cow;

use basalt_ast::{
    self as ast, Ident, JoinConstraint, JoinType, QualifiedName, Query, TableAlias, TableFactor,
    TableSource, TableWithJoins, Value,
};
use basalt_base::limits::RELATIONS_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr, overload};
use basalt_fiber::preemption::charge;
use basalt_parser::{Stmt, parse_cached};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind, Scan, Series};
use basalt_plan::{Logical, ResultColumn};
use basalt_sysviews::virtual_table;
use basalt_types::extension::ExtensionDef;
use basalt_types::stored_name;
use basalt_types::{Datum, SqlType};

use super::attach_subplans::without_columns;
use super::{apply_column_aliases, table_scope};
use crate::bind::expr::arguments::strip_void_params;
use crate::bind::expr::set_returning::{TableFunction, plain_arguments};
use crate::bind::expr::sql_function::NamedCall;
use crate::bind::expr::subquery::OuterScope;
use crate::bind::partition_recursion::own_rows;
use crate::bind::picodata::{number_expressions, unnamed_expressions};
use crate::bind::scope::{ColumnLookup, Scope, ScopeColumn, ScopeTable, ambiguous};
use crate::bind::{Binder, BoundQuery, ExprBinder};

/// The properties of a join that determine which side supplies a merged `USING` column.
#[derive(Clone, Copy)]
struct UsingJoin {
    /// Whether the inputs were swapped, so that the right one is the first in the query text.
    prefers_right: bool,
    is_inner: bool,
}

impl Binder<'_> {
    /// Binds a `FROM` list as the cross join of its items and returns the plan and its scope. An
    /// empty list yields one row with no columns.
    pub(in crate::bind) fn table_list(
        &mut self,
        from: &[TableWithJoins],
    ) -> SqlResult<(Logical, Scope)> {
        // `LATERAL` in this list must not expose the `FROM` items of enclosing queries. If they are
        // visible at all, it is as ordinary outer scopes.
        let saved = std::mem::replace(&mut self.first_sibling, self.siblings.len());
        let joined = self.cross_join_items(from);
        self.first_sibling = saved;
        joined
    }

    fn cross_join_items(&mut self, from: &[TableWithJoins]) -> SqlResult<(Logical, Scope)> {
        let (mut plan, mut scope) = (None, Scope::default());
        for item in from {
            let ((right, right_scope), arguments) =
                match (self.built_in_call(&item.relation)?, plan.take()) {
                    (Some(call), Some(left)) if item.joins.is_empty() => {
                        let (joined, added) = self.lateral_function(&call, left, &scope, false)?;
                        self.record_function_alias(&item.relation, &added);
                        scope.append(added)?;
                        plan = Some(joined);
                        continue;
                    }
                    (_, left) => {
                        plan = left;
                        self.with_preceding_scope(&scope, |binder| binder.table_item(item))?
                    }
                };
            plan = Some(match plan {
                Some(left) if arguments.is_empty() => cross_join(left, right),
                Some(left) => {
                    let join = Join::new(JoinKind::Inner, left, right, Vec::new());
                    Logical::Join(Join { arguments, ..join })
                }
                None => right,
            });
            scope.append(right_scope)?;
        }
        Ok((plan.unwrap_or_else(Logical::one_row), scope))
    }

    /// Runs `bind` on a `FROM` item with `scope`, the preceding items, available to `LATERAL`
    /// references. Also returns the correlated parameters that the item needs from those items.
    fn with_preceding_scope<T>(
        &mut self,
        scope: &Scope,
        bind: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<(T, Vec<CorrelatedParam>)> {
        self.siblings.push(OuterScope::new(scope));
        let bound = bind(self);
        let arguments = self.siblings.pop().map(|sibling| sibling.arguments).unwrap_or_default();
        Ok((bound?, arguments))
    }

    /// Runs `bind` with the preceding `FROM` items of the current query visible as outer scopes.
    fn lateral<T>(&mut self, bind: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        let saved = self.outer.len();
        self.outer.extend(self.siblings.drain(self.first_sibling..));
        let bound = bind(self);
        self.siblings.extend(self.outer.drain(saved..));
        bound
    }

    fn table_item(&mut self, item: &TableWithJoins) -> SqlResult<(Logical, Scope)> {
        let (mut plan, mut scope) = self.factor(&item.relation)?;
        for join in &item.joins {
            (plan, scope) = match self.join_function(plan, scope, join)? {
                Ok(joined) => joined,
                Err((plan, scope)) => self.join(plan, scope, join)?,
            };
        }
        Ok((plan, scope))
    }

    /// Binds a built-in function in `FROM` and joins it to `left`, whose columns (`scope`) its
    /// arguments may reference. `is_left_join` keeps left rows for which the function returns
    /// nothing. Returns the joined plan and a scope with only the function's columns.
    fn lateral_function(
        &mut self,
        call: &TableFunction<'_>,
        left: Logical,
        scope: &Scope,
        is_left_join: bool,
    ) -> SqlResult<(Logical, Scope)> {
        self.count_relation()?;
        if call.name == "generate_series" && !call.with_ordinality && !is_left_join {
            self.with_column_definitions(SqlType::Int8, call.alias)?;
            // An uncorrelated series is streamed instead of built as an array, and can be joined
            // like a table.
            let mut at = ExprBinder::new(scope, "FROM");
            let mut bounds = Vec::with_capacity(3);
            for arg in call.args {
                bounds.push(self.expr(arg, &mut at)?);
            }
            let bounds = strip_void_params(bounds);
            let is_numeric = |bound: &Expr| bound.ty() == SqlType::Numeric;
            if !bounds.iter().any(|bound| bound.reads_columns() || is_numeric(bound)) {
                let (right, scope) = self.series_table(bounds, call)?;
                return Ok((cross_join(left, right), scope));
            }
        }
        self.function_in_from(call, left, scope, is_left_join)
    }

    /// Binds a join whose right side is a built-in function: `t CROSS JOIN f(t.a)`,
    /// `t JOIN f(t.a) ON …` or `t LEFT JOIN f(t.a) ON true`. For any other join, the inner `Err`
    /// returns the left plan and scope unchanged.
    fn join_function(
        &mut self,
        left: Logical,
        mut scope: Scope,
        join: &ast::Join,
    ) -> SqlResult<Result<(Logical, Scope), (Logical, Scope)>> {
        let Some(call) = self.built_in_call(&join.relation)? else { return Ok(Err((left, scope))) };
        let (is_left_join, condition) = match (join.kind, &join.constraint) {
            (_, JoinConstraint::Cross) => (false, None),
            (JoinType::Inner, JoinConstraint::On(on)) => (false, Some(on)),
            (JoinType::Left, JoinConstraint::On(ast::Expr::Value(Value::Boolean(true), _)))
                if !self.choices.marks_nullable_sides =>
            {
                (true, None)
            }
            _ => return Ok(Err((left, scope))),
        };
        let (plan, mut added) = self.lateral_function(&call, left, &scope, is_left_join)?;
        for table in &mut added.tables {
            table.is_nullable_side = is_left_join;
        }
        self.record_function_alias(&join.relation, &added);
        scope.append(added)?;
        let Some(condition) = condition else { return Ok(Ok((plan, scope))) };
        let mut at = ExprBinder::new(&scope, "JOIN/ON");
        let mut condition = self.condition(condition, &mut at)?;
        let plan = match plan {
            // Attach the condition to the cross join that was just built for the function.
            Logical::Join(join) if join.on.is_empty() && at.reject_marks().is_ok() => {
                Logical::Join(Join { on: condition.conjuncts(), ..join })
            }
            plan => {
                let input = Box::new(at.attach_subplans(plan, [&mut condition]));
                let filtered = Logical::Filter { input, conditions: condition.conjuncts() };
                // Project away the columns that subqueries in the condition added.
                let exprs = (0..scope.columns.len()).map(|at| scope_expr(&scope, at)).collect();
                Logical::Project { input: Box::new(filtered), exprs }
            }
        };
        Ok(Ok((plan, scope)))
    }

    /// Returns the built-in function call that a `FROM` item consists of, or `None` if the item is
    /// not a call or calls a user-defined function.
    fn built_in_call<'q>(&self, factor: &'q TableFactor) -> SqlResult<Option<TableFunction<'q>>> {
        if self.sql_function_in_from(factor).is_some() { Ok(None) } else { function(factor) }
    }

    fn count_relation(&mut self) -> SqlResult<()> {
        self.relation_count += 1;
        self.expanded_relations += 1;
        if self.relation_count > RELATIONS_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_hint(format!("A statement joins at most {RELATIONS_MAX} relations.")));
        }
        Ok(())
    }

    fn factor(&mut self, factor: &TableFactor) -> SqlResult<(Logical, Scope)> {
        let (plan, scope) = self.factor_rows(factor)?;
        self.record_function_alias(factor, &scope);
        Ok((plan, scope))
    }

    fn factor_rows(&mut self, factor: &TableFactor) -> SqlResult<(Logical, Scope)> {
        let alias = factor.alias.as_ref();
        alias.map_or(Ok(()), |alias| self.check_stored_alias(&alias.name.value))?;
        if let Some(NamedCall { name, overloads, arguments, with_ordinality }) =
            self.sql_function_in_from(factor)
        {
            self.count_relation()?;
            return self.lateral(|binder| {
                let scope = Scope::default();
                let mut at = ExprBinder::new(&scope, "FROM");
                if name.schema.is_none()
                    && crate::bind::expr::function::is_built_in(&name.name)
                    && !binder.is_user_call(name, arguments, &at)?
                    && let Some(call) = function(factor)?
                {
                    return binder.lateral_function(&call, Logical::one_row(), &scope, false);
                }
                let bound = arguments.exprs.iter().map(|arg| binder.expr(arg, &mut at));
                let bound = bound.collect::<SqlResult<Vec<Expr>>>()?;
                let bound = strip_void_params(bound);
                let (mut call, domain) =
                    binder.call_with_domain(name, &overloads, arguments, bound, &at)?;
                // Correlated subqueries are computed in a row of their own, and passed to the call.
                let results = at.attach_subplans(Logical::one_row(), &mut call.args);
                let mut passed = Vec::new();
                for arg in call.args.iter_mut().filter(|arg| arg.reads_columns()) {
                    *arg = binder.pass_argument(arg.clone(), &mut passed);
                }
                let (mut plan, mut scope) = binder.sql_call_rows(call, alias, with_ordinality)?;
                if !passed.is_empty() {
                    let width = results.width();
                    let join = Join::new(JoinKind::Inner, results, plan, Vec::new());
                    let join = Logical::Join(Join { arguments: passed, ..join });
                    plan = without_columns(join, 0..width);
                }
                if let (Some(_), Some(result)) = (domain, scope.columns.first_mut()) {
                    result.domain = domain;
                }
                Ok((plan, scope))
            });
        }
        if let Some(call) = function(factor)? {
            return self.lateral(|binder| {
                binder.lateral_function(&call, Logical::one_row(), &Scope::default(), false)
            });
        }
        self.count_relation()?;
        if let Some((name, query)) = find_query_function(factor) {
            let is_installed = |of: &ExtensionDef| of.extension.name() == name;
            if name == "pg_stat_statements"
                && !self.context.catalog.extensions().iter().any(is_installed)
            {
                return Err(basalt_expr::overload::no_function(name, &[SqlType::Bool]));
            }
            return self.query_function(name, &query, alias);
        }
        match &factor.source {
            TableSource::Table { name, is_only, sample } => {
                let (plan, scope) =
                    self.as_from_item(|binder| binder.table_factor(name, alias, *is_only))?;
                match sample {
                    Some(sample) if sample.method == ast::SampleMethod::SystemRows => {
                        Ok((self.sample_rows(plan, &sample.percent)?, scope))
                    }
                    Some(sample) => Ok((self.table_sample(plan, sample)?, scope)),
                    None => Ok((plan, scope)),
                }
            }
            TableSource::Subquery { query, is_lateral: false } => {
                self.as_from_item(|binder| binder.derived(query, alias))
            }
            TableSource::Subquery { query, is_lateral: true } => {
                self.as_from_item(|binder| binder.lateral(|b| b.derived(query, alias)))
            }
            TableSource::JsonTable(table) => self.lateral(|binder| binder.json_table(table, alias)),
            TableSource::Join(join) if alias.is_none() => {
                self.with_depth_check(|binder| binder.table_item(join))
            }
            TableSource::Join(join) => {
                let (plan, scope) = self.with_depth_check(|binder| binder.table_item(join))?;
                if let Some(alias) = alias {
                    self.record_join_columns(alias.name.span, &scope);
                }
                let columns = scope.star.iter().map(|at| {
                    let ScopeColumn { name, ty, typmod, origin, domain, .. } =
                        scope.columns[*at].clone();
                    ResultColumn { name, ty, typmod, origin, domain }
                });
                let columns = columns.collect();
                let exprs = scope.star.iter().map(|at| scope_expr(&scope, *at)).collect();
                let plan = Logical::Project { input: Box::new(plan), exprs };
                let (plan, mut renamed) = self.aliased(BoundQuery { plan, columns }, "", alias)?;
                for (column, at) in renamed.columns.iter_mut().zip(&scope.star) {
                    column.required = scope.columns[*at].required;
                }
                Ok((plan, renamed))
            }
            TableSource::Function { .. } | TableSource::RowsFrom { .. } => {
                unreachable!("calls are bound above")
            }
        }
    }

    /// Binds a call in `FROM` to the catalog function `name` by treating `query`, the SQL text that
    /// defines it, as a subquery. Returns the subquery's plan and its scope, with `alias` applied.
    fn query_function(
        &mut self,
        name: &str,
        query: &str,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let parsed = parse_cached(query)?;
        let statement = parsed.as_deref().and_then(|parsed| match &parsed.stmt {
            Stmt::Sql(statement) => Some(&**statement),
            _ => None,
        });
        let Some(ast::Statement::Query(query)) = statement else {
            return Err(SqlError::internal("catalog function is not defined by a query"));
        };
        let (ctes, outer) = (std::mem::take(&mut self.ctes), std::mem::take(&mut self.outer));
        let resolution = self.resolution.take();
        let bind = |binder: &mut Self| binder.with_depth_check(|binder| binder.query(query));
        let bound = self.outside_from(|binder| binder.with_resolved_names(bind));
        (self.ctes, self.outer, self.resolution) = (ctes, outer, resolution);
        self.aliased(bound?, name, alias)
    }

    /// Applies `TABLESAMPLE … (percent)` as a random filter on `plan`. A scan applies that of
    /// `SYSTEM` to blocks of rows.
    fn table_sample(&mut self, plan: Logical, sample: &ast::TableSample) -> SqlResult<Logical> {
        let empty_scope = Scope::default();
        let mut at = ExprBinder::new(&empty_scope, "TABLESAMPLE");
        let percent = self.expr(&sample.percent, &mut at)?;
        let mut preludes = Vec::new();
        let percent = self.without_input_row(percent, &mut at, &mut preludes)?;
        let percent = self.exprs.coerce(percent, SqlType::Float8, -1, CastContext::Assignment)?;
        let percent = percent.fold();
        let is_out_of_range = |percent: &Datum| match percent {
            Datum::Float8(percent) => !(0.0..=100.0).contains(percent),
            _ => false,
        };
        if percent.as_constant().is_some_and(is_out_of_range) {
            let message = "sample percentage must be between 0 and 100";
            return Err(SqlError::new(SqlState::InvalidTablesampleArgument, message));
        }
        let condition = if sample.method == ast::SampleMethod::System {
            self.exprs.call(basalt_plan::selectivity::SAMPLE_BLOCKS, vec![percent])?
        } else {
            let random = self.exprs.call("random", Vec::new())?;
            let hundred = Expr::constant(Datum::Float8(100.0), SqlType::Float8);
            let random = self.exprs.binary("*", random, hundred)?;
            self.exprs.binary("<", random, percent)?
        };
        let sample = Logical::Filter { input: Box::new(plan), conditions: vec![condition] };
        Ok(super::prelude::Prelude::run_before(preludes, sample))
    }

    fn table_factor(
        &mut self,
        name: &QualifiedName,
        alias: Option<&TableAlias>,
        is_only: bool,
    ) -> SqlResult<(Logical, Scope)> {
        let cte = self.ctes.iter().rposition(|cte| cte.name == name.name);
        if let Some(at) = cte.filter(|_| name.schema.is_none()) {
            self.reject_locking_of_cte(
                &alias.map_or_else(|| name.name.clone(), |alias| alias.name.value.clone()),
            )?;
            let bound =
                self.reference_cte(at).map_err(|error| self.with_position(error, name.span))?;
            let (plan, mut scope) = self.aliased(bound, &name.name, alias)?;
            scope.omit_from_star(self.ctes[at].hidden_columns);
            number_expressions(&mut scope, &self.ctes[at].expressions);
            return Ok((plan, scope));
        }
        if let (None, Some(bound)) = (&name.schema, self.transition_table(&name.name)?) {
            return self.aliased(bound, &name.name, alias);
        }
        let relation = self.queried_relation(name)?;
        match self.view_owner {
            Some(_) => self.access.read_indirectly(relation.id()),
            None => self.access.read(relation.id()),
        }
        let id = relation.id();
        self.require_from_relation(id);
        if let Relation::Table(table) = &relation {
            self.access.relations.reads_sequence |= table.sequence().is_some();
            if !table.is_populated() {
                self.access.relations.unpopulated_view.get_or_insert_with(|| table.name.clone());
            }
            if let Some(view) = table.view() {
                let item = scope_table(&relation, alias).name;
                let bound =
                    self.inside_from_item(&item, |binder| binder.view_query(table, view))?;
                let (plan, mut scope) = self.aliased(bound, &table.name, alias)?;
                let own = scope_table(&relation, alias);
                for table in &mut scope.tables {
                    (table.relation, table.row_type) = (own.relation, own.row_type);
                    table.schema.clone_from(&own.schema);
                }
                self.protect_columns(&mut scope, id);
                return Ok((plan, scope));
            }
        }
        let (mut plan, mut scope) = self.scan(relation.clone(), alias)?;
        self.mark_locked_scan(&mut plan)?;
        if let Relation::Table(table) = &relation {
            plan =
                self.visible_rows(own_rows(plan, table, is_only), table, &scope.tables[0].name)?;
            plan = self.with_current_names(plan, &scope)?;
        }
        self.protect_columns(&mut scope, id);
        Ok((plan, scope))
    }

    /// Makes the `regclass` and similar columns of `scan` show the current names of their objects.
    fn with_current_names(&mut self, scan: Logical, scope: &Scope) -> SqlResult<Logical> {
        if !scope.columns.iter().any(|column| has_names(column.ty)) {
            return Ok(scan);
        }
        let current = |at: usize| match scope_expr(scope, at) {
            column if has_names(column.ty()) => self.exprs.object(column, scope.columns[at].ty),
            column => Ok(column),
        };
        let exprs = (0..scope.columns.len()).map(current).collect::<SqlResult<_>>()?;
        Ok(Logical::Project { input: Box::new(scan), exprs })
    }

    /// Makes `value`, a reference to a column of `scope`, show the current name of its object if it
    /// is a `regclass` or similar column of a table that the statement changes. Such a table is not
    /// read through [`Binder::with_current_names`].
    pub(in crate::bind) fn with_current_name(
        &mut self,
        value: Expr,
        scope: &Scope,
    ) -> SqlResult<Expr> {
        let Expr::Column { index, ty, .. } = value else { return Ok(value) };
        let origin = scope.columns.get(index).and_then(|column| column.origin);
        match origin.is_some_and(|(table, _)| self.access.relations.writes.contains(&table)) {
            true if has_names(ty) => self.exprs.object(value, ty),
            _ => Ok(value),
        }
    }

    /// Returns a scan of all columns of a relation and its scope, with table and column aliases
    /// applied.
    pub(in crate::bind) fn scan(
        &mut self,
        relation: Relation,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let table = scope_table(&relation, alias);
        let name = table.name.clone();
        let mut columns = scope_columns(&relation);
        if let Some(alias) = alias {
            let visible: Vec<usize> =
                (0..columns.len()).filter(|at| !columns[*at].qualified_only).collect();
            if alias.columns.len() > visible.len() {
                let message = format!(
                    "table \"{name}\" has {} columns available but {} columns specified",
                    visible.len(),
                    alias.columns.len()
                );
                return Err(SqlError::new(SqlState::InvalidColumnReference, message));
            }
            for (at, new) in visible.into_iter().zip(&alias.columns) {
                columns[at].name = new.name.value.clone();
            }
        }
        let mut scope = Scope::default();
        scope.add(table, columns)?;
        let columns = (0..relation.width()).collect();
        let (conditions, locking) = (Vec::new(), None);
        if self.in_volatile_call {
            self.volatile_reads.push(relation.id());
            self.access.effects.inlines_volatile_query = true;
        }
        let lists_sequences =
            matches!(&relation, Relation::Virtual(of) if of.name == "pg_sequences");
        let (alias, choice) = (name, None);
        let scan = Logical::Scan(Scan { relation, alias, conditions, columns, locking, choice });
        Ok((if lists_sequences { self.with_last_values(scan)? } else { scan }, scope))
    }

    fn derived(
        &mut self,
        query: &Query,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let item = alias.map_or(String::new(), |alias| alias.name.value.clone());
        let bound = self.inside_from_item(&item, |b| b.with_depth_check(|b| b.query(query)))?;
        let expressions = unnamed_expressions(query, bound.columns.len());
        let (plan, mut scope) = self.aliased(bound, &item, alias)?;
        number_expressions(&mut scope, &expressions);
        Ok((plan, scope))
    }

    pub(in crate::bind) fn aliased(
        &mut self,
        mut bound: BoundQuery,
        name: &str,
        alias: Option<&TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let name = alias.map_or_else(|| name.to_owned(), |alias| alias.name.value.clone());
        let names: Vec<String> = alias
            .iter()
            .flat_map(|alias| &alias.columns)
            .map(|column| column.name.value.clone())
            .collect();
        apply_column_aliases(&mut bound, format_args!("table \"{name}\""), &names)?;
        let scope = table_scope(&bound, &name);
        Ok((bound.plan, scope))
    }

    fn series_table(
        &mut self,
        bounds: Vec<Expr>,
        call: &TableFunction<'_>,
    ) -> SqlResult<(Logical, Scope)> {
        let plan = self.series(bounds)?;
        let Logical::Series(series) = &plan else {
            return Err(SqlError::internal("generate_series did not produce a series plan"));
        };
        let column = call.alias.map_or_else(|| call.name.clone(), |alias| alias.name.value.clone());
        let column =
            ResultColumn { name: column, ty: series.ty, typmod: -1, origin: None, domain: None };
        let bound = BoundQuery { plan, columns: vec![column] };
        let (plan, mut scope) = self.aliased(bound, &call.name, call.alias)?;
        scope.tables[0].is_scalar = true;
        Ok((plan, scope))
    }

    fn series(&mut self, mut bounds: Vec<Expr>) -> SqlResult<Logical> {
        if !(2..=3).contains(&bounds.len()) {
            return Err(SqlError::new(
                SqlState::UndefinedFunction,
                "function generate_series needs two or three arguments",
            ));
        }
        let is_temporal = |bound: &Expr| matches!(bound.ty().info().category, 'D' | 'T');
        if bounds.iter().any(is_temporal) {
            return self.timestamp_series(bounds);
        }
        if bounds.len() == 2 {
            bounds.push(Expr::constant(basalt_types::Datum::Int4(1), SqlType::Int4));
        }
        let ty = if bounds.iter().any(|bound| bound.ty() == SqlType::Int8) {
            SqlType::Int8
        } else {
            SqlType::Int4
        };
        for bound in &mut bounds {
            let known = matches!(
                bound.ty(),
                SqlType::Unknown | SqlType::Int2 | SqlType::Int4 | SqlType::Int8
            );
            if !known {
                let type_name = bound.ty().sql_name();
                return Err(SqlError::unsupported(format_args!(
                    "generate_series over {type_name}"
                )));
            }
            let taken = std::mem::replace(bound, Expr::bool(true));
            *bound = self.exprs.coerce(taken, ty, -1, CastContext::Implicit)?;
        }
        let step = bounds.pop().expect("three bounds");
        let stop = bounds.pop().expect("three bounds");
        let start = bounds.pop().expect("three bounds");
        Ok(Logical::Series(Series { start, stop, step, ty }))
    }

    /// Returns the plan of `generate_series` over timestamps. `bounds` holds the three bound
    /// arguments: start, stop and an interval step.
    fn timestamp_series(&mut self, bounds: Vec<Expr>) -> SqlResult<Logical> {
        let types: Vec<SqlType> = bounds.iter().map(Expr::ty).collect();
        let arguments = |ty| vec![ty, ty, SqlType::Interval];
        // A date resolves to `timestamptz`, the preferred type of its category.
        let candidates = [SqlType::Timestamp, SqlType::TimestampTz].map(|ty| (ty, arguments(ty)));
        let ty = match overload::choose_overload(candidates.into(), &types, &types) {
            overload::OverloadChoice::One(ty) => ty,
            _ => return Err(overload::no_function("generate_series", &types)),
        };
        let mut converted = Vec::with_capacity(3);
        for (bound, ty) in bounds.into_iter().zip(arguments(ty)) {
            converted.push(self.exprs.coerce(bound, ty, -1, CastContext::Implicit)?);
        }
        let [start, stop, step] = converted
            .try_into()
            .map_err(|_| SqlError::internal("generate_series requires three arguments"))?;
        Ok(Logical::Series(Series { start, stop, step, ty }))
    }

    fn join(
        &mut self,
        mut left: Logical,
        left_scope: Scope,
        join: &ast::Join,
    ) -> SqlResult<(Logical, Scope)> {
        let ((mut right, mut right_scope), mut arguments) = match join.relation.source {
            // A plain table cannot refer to the left side, whose scope is costly to copy.
            TableSource::Table { sample: None, .. } => (self.factor(&join.relation)?, Vec::new()),
            _ => self.with_preceding_scope(&left_scope, |binder| binder.factor(&join.relation))?,
        };
        let (kind, flipped) = match join.kind {
            JoinType::Inner => (JoinKind::Inner, false),
            JoinType::Left => (JoinKind::Left, false),
            JoinType::Right => (JoinKind::Left, true),
            JoinType::Full => (JoinKind::Full, false),
        };
        if flipped || kind == JoinKind::Full {
            reject_lateral_references(&arguments, &left_scope)?;
        }
        let mut scope = left_scope;
        if kind == JoinKind::Full || (kind == JoinKind::Left && flipped) {
            left = self.nullable_side(left, &mut scope);
        }
        if kind == JoinKind::Full || (kind == JoinKind::Left && !flipped) {
            right = self.nullable_side(right, &mut right_scope);
        }
        let left_width = scope.columns.len();
        charge(15 * left_width);
        // The number of subquery result columns inserted before the right side's columns.
        let mut inserted = 0;
        let names = match &join.constraint {
            JoinConstraint::Using(names) => names.iter().map(|name| name.value.clone()).collect(),
            JoinConstraint::Natural => {
                let names = shared_names(&scope, &right_scope);
                self.record_natural_join(join, &names);
                names
            }
            _ => Vec::new(),
        };
        let pairs = using_pairs(&scope, &right_scope, &names)?;
        scope.append(right_scope)?;
        let mut on = Vec::new();
        for (l, r) in &pairs {
            self.require_reads(&scope, [*l, left_width + *r]);
            self.record_read(&scope, *l);
            self.record_read(&scope, left_width + *r);
            let (left, right) = (scope_expr(&scope, *l), scope_expr(&scope, left_width + *r));
            on.push(self.visible_binary("=", left, right)?);
        }
        if !pairs.is_empty() && kind == JoinKind::Full {
            let join = Logical::Join(Join::new(kind, left, right, on));
            return self.merge_full_join_columns(join, scope, left_width, &pairs);
        }
        merge_using_columns(
            &mut scope,
            left_width,
            &pairs,
            UsingJoin { prefers_right: flipped, is_inner: kind == JoinKind::Inner },
        );
        if let JoinConstraint::On(condition) = &join.constraint {
            let mut at = ExprBinder::new(&scope, "JOIN/ON");
            let mut condition = self.condition(condition, &mut at)?;
            if kind == JoinKind::Inner && at.reject_marks().is_err() {
                // An inner join with a subquery in `ON` becomes a cross join followed by a filter.
                let join = Join { arguments, ..Join::new(kind, left, right, on) };
                let input = Box::new(at.attach_subplans(Logical::Join(join), [&mut condition]));
                let filtered = Logical::Filter { input, conditions: condition.conjuncts() };
                let columns = (0..scope.columns.len()).map(|at| scope_expr(&scope, at)).collect();
                return Ok((Logical::Project { input: Box::new(filtered), exprs: columns }, scope));
            }
            if kind == JoinKind::Left && at.has_mark_on_both_sides(left_width) {
                // The condition becomes a filter of the nullable side, which is scanned for each
                // outer row.
                if flipped {
                    left = self.rows_matching_outer_row(
                        left,
                        0..left_width,
                        condition,
                        &mut at,
                        &mut arguments,
                    );
                } else {
                    let columns = left_width..scope.columns.len();
                    right = self.rows_matching_outer_row(
                        right,
                        columns,
                        condition,
                        &mut at,
                        &mut arguments,
                    );
                }
            } else {
                if at.reject_marks().is_err() {
                    ((left, right), inserted) =
                        at.attach_to_join_sides(left, right, &mut condition)?;
                }
                on = condition.conjuncts();
            }
        }
        let mut columns: Vec<Expr> =
            (0..scope.columns.len()).map(|at| scope_expr(&scope, at)).collect();
        for column in &mut columns {
            if let Expr::Column { index, .. } = column
                && *index >= left_width
            {
                *index += inserted;
            }
        }
        let is_wider = left.width() + right.width() > columns.len();
        let plan = match flipped {
            true => right_join(Join { arguments, ..Join::new(kind, right, left, on) }, columns),
            false => {
                let join = Logical::Join(Join { arguments, ..Join::new(kind, left, right, on) });
                match is_wider {
                    true => Logical::Project { input: Box::new(join), exprs: columns },
                    false => join,
                }
            }
        };
        self.coerce_using_columns(plan, scope, left_width, &pairs)
    }

    /// Returns `rows`, which have the columns of `scope`, as the nullable side of an outer join. If
    /// necessary, appends a [presence column](ScopeTable::presence) to both.
    fn nullable_side(&self, rows: Logical, scope: &mut Scope) -> Logical {
        let (presence, mut is_marked) = (scope.columns.len(), false);
        for table in &mut scope.tables {
            table.is_nullable_side = true;
            // The marker of an earlier outer join is also NULL if this join finds no row.
            if self.choices.marks_nullable_sides && table.key.is_empty() && table.presence.is_none()
            {
                (table.presence, is_marked) = (Some(presence), true);
            }
        }
        if !is_marked {
            return rows;
        }
        let (input, mut exprs) = match rows {
            Logical::Project { input, exprs } => (input, exprs),
            rows => (Box::new(rows), (0..presence).map(|at| scope_expr(scope, at)).collect()),
        };
        exprs.push(Expr::bool(true));
        scope.columns.push(ScopeColumn::hidden("", SqlType::Bool));
        Logical::Project { input, exprs }
    }

    /// Gives each merged `USING` column of the join `plan` the common type of its two source
    /// columns, appending a cast to the row where necessary. Returns the updated plan and scope.
    /// `pairs` holds each column's index in the left and right input, and the left input has
    /// `left_width` columns.
    fn coerce_using_columns(
        &mut self,
        plan: Logical,
        mut scope: Scope,
        left_width: usize,
        pairs: &[(usize, usize)],
    ) -> SqlResult<(Logical, Scope)> {
        let width = scope.columns.len();
        let mut exprs: Vec<Expr> = (0..width).map(|at| scope_expr(&scope, at)).collect();
        // The merged columns come first in the expansion of `*`.
        for (at, (left, right)) in pairs.iter().enumerate() {
            let types = [scope.columns[*left].ty, scope.columns[left_width + right].ty];
            let (visible, common) = (scope.star[at], overload::common_type("JOIN/USING", &types)?);
            let has_one_domain =
                scope.columns[*left].domain == scope.columns[left_width + right].domain;
            let own = &scope.columns[visible];
            if own.ty == common && (has_one_domain || own.domain.is_none()) {
                continue;
            }
            let value = exprs[visible].clone();
            exprs.push(self.exprs.coerce(value, common, -1, CastContext::Implicit)?);
            scope.star[at] = scope.columns.len();
            let name = scope.columns[visible].name.clone();
            scope.columns[visible].qualified_only = true;
            let (ty, typmod, origin, qualified_only, required) = (common, -1, None, false, None);
            scope.columns.push(ScopeColumn {
                name,
                ty,
                typmod,
                origin,
                domain: None,
                qualified_only,
                required,
                expression_number: None,
            });
        }
        if exprs.len() == width {
            return Ok((plan, scope));
        }
        Ok((Logical::Project { input: Box::new(plan), exprs }, scope))
    }

    /// Appends each `USING` column of a full join as `COALESCE(left, right)`, because either side
    /// may be NULL. Returns the extended plan, and a scope that hides the original columns from
    /// unqualified names. `pairs` holds each column's index in the left and right input, and the
    /// left input has `left_width` columns.
    fn merge_full_join_columns(
        &mut self,
        join: Logical,
        mut scope: Scope,
        left_width: usize,
        pairs: &[(usize, usize)],
    ) -> SqlResult<(Logical, Scope)> {
        let mut exprs: Vec<Expr> =
            (0..scope.columns.len()).map(|at| scope_expr(&scope, at)).collect();
        let mut merged = Vec::with_capacity(pairs.len());
        for (left, right) in pairs {
            let (left, right) = (*left, left_width + *right);
            let name = scope.columns[left].name.clone();
            let value = self.exprs.coalesce(vec![exprs[left].clone(), exprs[right].clone()])?;
            let (ty, typmod) = (value.ty(), value.typmod());
            let domain = scope.columns[left].domain;
            let domain = domain.filter(|_| domain == scope.columns[right].domain);
            for side in [left, right] {
                scope.columns[side].qualified_only = true;
                scope.star.retain(|at| *at != side);
            }
            merged.push(scope.columns.len());
            scope.columns.push(ScopeColumn {
                name,
                ty,
                typmod,
                origin: None,
                domain,
                qualified_only: false,
                required: None,
                expression_number: None,
            });
            exprs.push(value);
        }
        scope.star.splice(0..0, merged);
        Ok((Logical::Project { input: Box::new(join), exprs }, scope))
    }
}

/// Rejects lateral references (`42P10`) from the right side of a right or full join, which must
/// also produce right rows that have no left row.
fn reject_lateral_references(arguments: &[CorrelatedParam], left: &Scope) -> SqlResult<()> {
    let Some(column) = arguments.iter().find_map(|argument| argument.value.columns().next()) else {
        return Ok(());
    };
    let table = left.table_at(column).map_or("?", |table| &table.name);
    let message = format!("invalid reference to FROM-clause entry for table \"{table}\"");
    let detail = "The combining JOIN type must be INNER or LEFT for a LATERAL reference.";
    Err(SqlError::new(SqlState::InvalidColumnReference, message).with_detail(detail))
}

/// The catalog functions that are defined by an SQL query, as (name, query) pairs.
#[rustfmt::skip]
const QUERY_FUNCTIONS: &[(&str, &str)] = &[
    ("pg_show_all_settings", "SELECT * FROM pg_catalog.pg_settings"),
    ("pg_available_extensions", "SELECT name, default_version, comment FROM pg_catalog.pg_available_extensions"),
    ("pg_available_extension_versions", "SELECT name, version, superuser, trusted, relocatable, schema, requires, comment \
        FROM pg_catalog.pg_available_extension_versions"),
    ("pg_lock_status", "SELECT * FROM pg_catalog.pg_locks"),
    ("pg_timezone_names", "SELECT * FROM pg_catalog.pg_timezone_names"),
    ("pg_timezone_abbrevs", "SELECT * FROM pg_catalog.pg_timezone_abbrevs"),
    ("pg_get_keywords", include_str!("keywords.sql")),
];

/// Returns the name and the query of the function that a `FROM` item calls, if a query defines it.
fn find_query_function(factor: &TableFactor) -> Option<(&'static str, Cow<'static, str>)> {
    let TableSource::Function { name, args, with_ordinality: false } = &factor.source else {
        return None;
    };
    let found = match args.exprs.as_slice() {
        [] if !args.star => QUERY_FUNCTIONS.iter().find(|(known, _)| *known == name.name),
        [ast::Expr::Value(Value::Boolean(shows_text), _)]
            if name.name == "pg_stat_statements"
                && args.names.iter().all(|name| name == "showtext") =>
        {
            return statements_query(*shows_text);
        }
        _ => None,
    };
    found.map(|(name, query)| (*name, Cow::Borrowed(*query)))
}

/// Returns the name and the query of `pg_stat_statements(showtext)`.
fn statements_query(shows_text: bool) -> Option<(&'static str, Cow<'static, str>)> {
    let view = virtual_table::by_oid(virtual_table::PG_STAT_STATEMENTS)?;
    let columns = view.columns.iter().map(|(name, _)| match *name {
        "query" if !shows_text => "NULL::text AS query".to_owned(),
        name => format!("\"{name}\""),
    });
    let (columns, source) =
        (columns.collect::<Vec<_>>(), stored_name::reference(view.oid, view.name));
    Some((view.name, Cow::Owned(format!("SELECT {} FROM {source}", columns.join(", ")))))
}

/// Returns the function call that a `FROM` item consists of, or `None` if the item is not a call or
/// calls one of [`QUERY_FUNCTIONS`].
fn function(factor: &TableFactor) -> SqlResult<Option<TableFunction<'_>>> {
    let (name, args, with_ordinality) = match &factor.source {
        _ if find_query_function(factor).is_some() => return Ok(None),
        TableSource::Function { name, args, with_ordinality } => {
            (name.name.clone(), plain_arguments(args)?, *with_ordinality)
        }
        TableSource::RowsFrom { calls, with_ordinality } => {
            (String::new(), &calls[..], *with_ordinality)
        }
        _ => return Ok(None),
    };
    Ok(Some(TableFunction { name, args, with_ordinality, alias: factor.alias.as_ref() }))
}

/// Builds a right join from `join`, the left join with swapped inputs, followed by a projection of
/// `columns`. Both `columns` and the join conditions refer to the original order: left columns,
/// then right columns.
fn right_join(mut join: Join, mut columns: Vec<Expr>) -> Logical {
    let (left_width, right_width) = (join.right.width(), join.left.width());
    for expr in join.on.iter_mut().chain(&mut columns) {
        expr.rewrite(&mut |e| {
            if let Expr::Column { index, .. } = e {
                *index =
                    if *index < left_width { *index + right_width } else { *index - left_width };
            }
        });
    }

    Logical::Project { input: Box::new(Logical::Join(join)), exprs: columns }
}

fn cross_join(left: Logical, right: Logical) -> Logical {
    if left.is_one_row() {
        return right;
    }
    Logical::Join(Join::new(JoinKind::Inner, left, right, Vec::new()))
}

pub(in crate::bind) fn scope_expr(scope: &Scope, index: usize) -> Expr {
    let column = &scope.columns[index];
    Expr::Column { index, ty: column.ty, typmod: column.typmod }
}

/// Returns whether values of `ty` hold the names of catalog objects.
fn has_names(ty: SqlType) -> bool {
    ty.element().unwrap_or(ty).is_oid_alias()
}

fn shared_names(left: &Scope, right: &Scope) -> Vec<String> {
    let names = left.star.iter().map(|at| left.columns[*at].name.clone());
    let is_shared = |name: &String| {
        charge(2 * right.star.len());
        right.star.iter().any(|at| right.columns[*at].name == *name)
    };
    names.filter(is_shared).collect()
}

/// Returns the (left, right) scope indexes of each `USING` column.
fn using_pairs(left: &Scope, right: &Scope, names: &[String]) -> SqlResult<Vec<(usize, usize)>> {
    let find = |scope: &Scope, side: &str, name: &str| match scope.column(name) {
        ColumnLookup::Column(index) => Ok(index),
        ColumnLookup::NotFound => Err(SqlError::new(
            SqlState::UndefinedColumn,
            format!("column \"{name}\" specified in USING clause does not exist in {side} table"),
        )),
        ColumnLookup::Ambiguous => Err(ambiguous(&Ident::new(name)).0),
    };
    names.iter().map(|name| Ok((find(left, "left", name)?, find(right, "right", name)?))).collect()
}

/// Updates a join's `scope` for `USING`: hides one column of each pair and moves the other to the
/// front of `*`. `pairs` holds each column's index in the left and right input, and the left input
/// has `left_width` columns.
///
/// The visible column is the one from the preserved side of an outer join. In an inner join it is
/// the left one, unless only the right one has the common type.
fn merge_using_columns(
    scope: &mut Scope,
    left_width: usize,
    pairs: &[(usize, usize)],
    join: UsingJoin,
) {
    let UsingJoin { prefers_right, is_inner } = join;
    let mut first = Vec::with_capacity(pairs.len());
    for (left, right) in pairs {
        let right = left_width + right;
        let types = [scope.columns[*left].ty, scope.columns[right].ty];
        let is_wider = || {
            if types[0] == types[1] {
                // Different type modifiers have none in common.
                return scope.columns[*left].typmod != -1 && scope.columns[right].typmod == -1;
            }
            overload::common_type("JOIN/USING", &types).is_ok_and(|ty| ty == types[1])
        };
        let (visible, hidden) =
            if prefers_right || is_inner && is_wider() { (right, *left) } else { (*left, right) };
        scope.columns[hidden].qualified_only = true;
        scope.star.retain(|at| *at != hidden && *at != visible);
        first.push(visible);
    }
    scope.star.splice(0..0, first);
}

fn scope_table(relation: &Relation, alias: Option<&TableAlias>) -> ScopeTable {
    let schema = match relation {
        Relation::Table(table) => &table.schema,
        Relation::Virtual(table) => &table.schema,
    };
    let key = match relation {
        Relation::Table(table) => table.declared_key().iter().map(|c| usize::from(*c)).collect(),
        Relation::Virtual(_) => Vec::new(),
    };
    let name = alias.map_or_else(|| relation.name().to_owned(), |alias| alias.name.value.clone());
    let schema = alias.is_none().then(|| schema.clone());
    let row_type = Some(relation.id());
    // Column aliases hide the relation's own column names.
    let relation = alias.is_none_or(|alias| alias.columns.is_empty()).then_some(relation.id());
    let (first, count) = (0, 0);
    ScopeTable { name, schema, first, count, relation, row_type, key, ..ScopeTable::default() }
}

/// Returns all columns of a relation, including hidden ones, as scope columns.
pub(in crate::bind) fn scope_columns(relation: &Relation) -> Vec<ScopeColumn> {
    let mut removed = 0;
    (0..relation.width())
        .filter_map(|index| {
            let (name, ty, typmod) = relation.column(index)?;
            let (qualified_only, domain) = match relation {
                Relation::Table(table) => {
                    let def = &table.columns[index];
                    removed += def.removed_before as usize;
                    (def.hidden, def.domain.as_ref().map(|domain| domain.type_oid()))
                }
                Relation::Virtual(_) => (false, None),
            };
            let number = i16::try_from(index + removed + 1).unwrap_or(i16::MAX);
            let origin = Some((relation.id(), number));
            let name = name.to_owned();
            Some(ScopeColumn {
                name,
                ty,
                typmod,
                origin,
                domain,
                qualified_only,
                required: None,
                expression_number: None,
            })
        })
        .collect()
}
