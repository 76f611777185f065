//! Plans one parsed statement by binding, optimizing and lowering it to a [`Prepared`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_catalog::ddl::generation_expr;
use basalt_expr::Expr;
use basalt_parser::{Source, Stmt};
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{LockedTable, Scan, WORKING_TABLE};
use basalt_plan::partition::Routing;
use basalt_plan::procedural::{ChangedTable, ProceduralPlan};
use basalt_plan::row_security::{PolicyCheck, PolicyTest};
use basalt_plan::{
    CallArguments, CallPlan, ConflictUpdate, Delete, Explain, Insert, Logical, Merge, MergeAction,
    MergeClause, OnConflict, Physical, Plan, PointPlan, Prepared, ResultColumn, RowLock, RowQuery,
    Subquery, SubqueryKind, TableAccess, Update, lower,
};
use basalt_types::SqlType;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::trigger::{TriggerEvent, TriggerTiming};

use super::bind::{
    BindContext, Binder, BoundCall, BoundConflict, BoundStatement, BoundSubquery, OUTER_PARAM,
    Returning, SUBQUERY_PARAM, SubqueryBody, finish_requirements, is_temporary,
};
use crate::bind::DdlBinder;
use crate::lazy;
use crate::optimizer::{Estimator, rewrite};
use crate::parts::{Parts, add_partitions};
use crate::row_identifier::{orders_identifiers, unordered_identifiers};
use crate::trigger_use::trigger_use;
use crate::write_source::{prune_delete, prune_merge, prune_update};

/// Plans a statement. `source` is the full query text, for error positions. `params` are the types
/// that the client declared, with `Unknown` for unspecified ones.
pub fn prepare(
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    params: Vec<SqlType>,
) -> SqlResult<Prepared> {
    params.iter().try_for_each(|ty| ty.check_defined())?;
    let plan = |reasons: ProceduralReasons| prepare_with(stmt, source, context, &params, &reasons);
    let prepared = plan(ProceduralReasons::default())?;
    let lazy_ctes = prepared.partly_read_locking_ctes();
    if !lazy_ctes.is_empty() {
        return plan(ProceduralReasons { lazy_ctes, is_oversized: false });
    }
    Ok(prepared)
}

/// Like [`prepare()`], but returns the [oversized](Prepared::is_oversized) form of a statement that
/// [has one](Prepared::has_oversized_form).
pub fn prepare_oversized(
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    params: Vec<SqlType>,
) -> SqlResult<Prepared> {
    let reasons = ProceduralReasons { lazy_ctes: Vec::new(), is_oversized: true };
    prepare_with(stmt, source, context, &params, &reasons)
}

/// Returns the text of a statement with its date and time literals in a form that has, under any
/// format settings, the value that they have in `context`. Returns `None` if the statement is not a
/// valid query or data change.
pub fn with_canonical_literals(
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    params: Vec<SqlType>,
) -> Option<String> {
    let Stmt::Sql(statement) = stmt else { return None };
    Binder::new(context, source, params).with_canonical_literals(statement).ok()
}

/// The reasons, other than user code, for which a statement is procedural. They follow from its
/// first plan.
#[derive(Default)]
struct ProceduralReasons {
    /// The parameter numbers of the CTEs that must lock only the rows that are read from them.
    lazy_ctes: Vec<usize>,
    /// See [`Prepared::is_oversized`].
    is_oversized: bool,
}

fn prepare_with(
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    params: &[SqlType],
    reasons: &ProceduralReasons,
) -> SqlResult<Prepared> {
    for ty in params {
        ty.check_format(context.catalog.cluster_format())?;
    }
    let mut binder = Binder::new(context, source, params.to_vec());
    let mut prepared = plan_statement(&mut binder, stmt, source, context, params.to_vec(), reasons);
    while let Some(choices) = prepared.as_ref().ok().and_then(|plan| binder.revised_choices(plan)) {
        binder = Binder::new(context, source, params.to_vec());
        binder.choices = choices;
        prepared = plan_statement(&mut binder, stmt, source, context, params.to_vec(), reasons);
    }
    binder.check_schema_usage(stmt)?;
    let mut prepared = finish_requirements(prepared?);
    prepared.converts_params |= binder.parses_params_differently();
    prepared.access.has_styled_literal = binder.has_styled_literal();
    prepared.access.relations.changes_only_temporary_tables =
        changes_only_temporary_tables(&prepared, context.catalog);
    Ok(prepared)
}

fn changes_only_temporary_tables(prepared: &Prepared, catalog: &dyn Catalog) -> bool {
    let access = &prepared.access;
    let locked = access.relations.reads.iter().filter(|_| access.locks_any_rows());
    let mut changed = access.relations.writes.iter().chain(locked).peekable();
    !matches!(prepared.plan, Plan::Ddl(..) | Plan::Access(_))
        && changed.peek().is_some()
        && changed.all(|id| catalog.table(*id).is_some_and(|table| is_temporary(&table.schema)))
}

fn plan_statement(
    binder: &mut Binder<'_>,
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    declared_params: Vec<SqlType>,
    reasons: &ProceduralReasons,
) -> SqlResult<Prepared> {
    binder.needs_routine_context = reasons.is_oversized || !reasons.lazy_ctes.is_empty();
    let catalog_version = context.catalog.version();
    let style = context.style.clone();
    let search_path: Arc<[String]> = context.search_path.into();
    let without_rows = |plan: Plan, access: &mut TableAccess| Prepared {
        text: source.text().into(),
        query_id: 0,
        declared_params: declared_params.clone(),
        plan,
        params: Vec::new(),
        columns: None,
        subqueries: Vec::new(),
        foreign_keys: None,
        routings: Vec::new(),
        outer_params: 0,
        converts_params: false,
        access: std::mem::take(access),
        catalog_version,
        style: style.clone(),
        search_path: search_path.clone(),
        basis: Default::default(),
        analyze: None,
        procedural: None,
    };
    let bound = match stmt {
        Stmt::Sql(statement) => binder.statement(statement)?,
        Stmt::Do(body) => binder.inline_block(body),
        Stmt::Block(block) => binder.block(block)?,
        Stmt::InRoutine(statement, variables) => {
            binder.variables = variables.clone();
            binder.needs_routine_context |= variables.is_lazy;
            let bound = binder.statement(statement)?;
            let is_query = matches!(bound, BoundStatement::Query { .. })
                && binder.access.relations.direct_writes.is_empty();
            if variables.is_lazy && !is_query {
                return Err(SqlError::unsupported("USING CURSOR with this statement"));
            }
            bound
        }
        Stmt::Plugin(stmt) => {
            return Ok(without_rows(Plan::Plugin(stmt.clone()), &mut binder.access));
        }
        Stmt::Ddl(ddl) => {
            let change = DdlBinder(binder).schema_change(ddl)?;
            let change = binder.with_temporary_types(change)?;
            // A `TRUNCATE` can fire triggers.
            let tables = binder.changed_tables(None)?.filter(|tables| !tables.is_empty());
            let procedural = tables
                .map(|tables| Arc::new(ProceduralPlan { tables, ..ProceduralPlan::default() }));
            return Ok(Prepared {
                procedural,
                ..without_rows(Plan::Ddl(change, ddl.options), &mut binder.access)
            });
        }
        Stmt::Definition(definition, options) => {
            let change = DdlBinder(binder).definition(definition)?;
            let change = binder.with_temporary_types(change)?;
            let has_query = matches!(**definition, basalt_parser::Definition::CreateTableAs(_));
            let params = if has_query { binder.param_types()? } else { Vec::new() };
            return Ok(Prepared {
                params,
                ..without_rows(Plan::Ddl(change, *options), &mut binder.access)
            });
        }
        Stmt::Session(stmt @ basalt_parser::SessionStmt::Prepare { types, .. }) => {
            let types = types.iter().map(|name| binder.declared_param_type(name));
            let declared_params = types.collect::<SqlResult<Vec<_>>>()?;
            let prepared = without_rows(Plan::Session(stmt.clone()), &mut binder.access);
            return Ok(Prepared { declared_params, ..prepared });
        }
        Stmt::Session(stmt) => {
            binder.require_for_session(stmt)?;
            if let Some(plan) = DdlBinder(binder).reindex(stmt)? {
                return Ok(without_rows(plan, &mut binder.access));
            }
            let mut stmt = stmt.clone();
            if let basalt_parser::SessionStmt::SetConstraints { names, .. } = &mut stmt {
                *names = binder.resolve_constraints(names)?;
            }
            return Ok(without_rows(Plan::Session(stmt), &mut binder.access));
        }
        Stmt::Access(stmt) => {
            let stmt = DdlBinder(binder).access_statement(stmt)?;
            return Ok(without_rows(Plan::Access(stmt), &mut binder.access));
        }
        Stmt::AlterSystem(stmt) => {
            return Ok(without_rows(Plan::AlterSystem(stmt.clone()), &mut binder.access));
        }
        Stmt::Copy(stmt) => {
            let copy = binder.copy(stmt)?;
            return Ok(without_rows(Plan::Copy(Arc::new(copy)), &mut binder.access));
        }
    };
    let foreign_keys = binder.plan_foreign_keys()?;
    let params = binder.param_types()?;
    let subqueries = std::mem::take(&mut binder.subqueries);
    let mut planner = Planner::new(params.len(), subqueries, binder.outer_params, context.catalog);
    planner.parts.is_oversized = reasons.is_oversized;
    planner.parts.memory = context.catalog.statement_memory();
    planner.parts.is_lazy = matches!(stmt, Stmt::InRoutine(_, variables) if variables.is_lazy);
    planner.routings = binder.routings()?;
    planner.orders_identifiers.set(binder.unordered_table.as_ref().map(|_| false));
    if !matches!(bound, BoundStatement::Explain { analyze: None, .. }) {
        binder.check_replica_identities()?;
        planner.changed_tables = binder.changed_tables(foreign_keys.as_deref())?;
    }
    let run_before = planner.subqueries.iter().filter(|subquery| subquery.is_shared);
    let plan_subquery = |(param, subquery): (usize, &BoundSubquery)| {
        let may_stop = subquery.kind == SubqueryKind::Exists || reasons.lazy_ctes.contains(&param);
        planner.parts.in_subquery(param, may_stop, || planner.subquery(param, subquery))
    };
    let subqueries = (params.len()..).zip(run_before).map(plan_subquery).collect();
    let prepared = Prepared {
        text: source.text().into(),
        query_id: 0,
        declared_params,
        plan: Plan::Session(basalt_parser::SessionStmt::ShowAll),
        params,
        columns: None,
        subqueries,
        foreign_keys,
        routings: planner.routings.clone(),
        outer_params: 0,
        converts_params: false,
        access: std::mem::take(&mut binder.access),
        catalog_version,
        style: style.clone(),
        search_path: search_path.clone(),
        basis: Default::default(),
        analyze: None,
        procedural: None,
    };
    let mut prepared = planner.statement(bound, prepared);
    if let (Some(table), Some(true)) = (&binder.unordered_table, planner.orders_identifiers.get()) {
        return Err(unordered_identifiers(&table.name));
    }
    prepared.access.is_long = matches!(prepared.plan, Plan::Query(_))
        && prepared.access.relations.writes.is_empty()
        && !prepared.access.locks_any_rows()
        && planner.estimator.expects_long_run();
    prepared.basis.0 = planner.estimator.basis(context.user).map(Box::new);
    Ok(prepared)
}

/// Returns the mode in which an update of the columns `assigned` locks a row of `table` in advance.
/// The write upgrades the lock if a key does change. As in PostgreSQL, a `BEFORE` trigger already
/// runs under the stronger lock if a key is assigned.
fn update_lock(table: &TableRef, mut assigned: impl Iterator<Item = ColumnIndex>) -> RowLock {
    let has_trigger = table.constraints.triggers.iter().any(|def| {
        def.is_per_row
            && def.timing == TriggerTiming::Before
            && def.events.contains(&TriggerEvent::Update)
    });
    let is_key = |column| {
        let unique = table.indexes.iter().filter(|index| index.unique);
        table.primary_key.contains(&column)
            || unique.flat_map(|index| &index.columns).any(|key| key.column == column)
    };
    if has_trigger && assigned.any(is_key) { RowLock::Update } else { RowLock::NoKeyUpdate }
}

fn collect_partitions(plan: &mut Logical, found: &mut BTreeSet<TableId>) {
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), .. }) => {
            found.extend(table.is_partition().then_some(table.id));
        }
        plan => plan.inputs_mut().into_iter().for_each(|input| collect_partitions(input, found)),
    }
}

fn uses_global_index(plan: &Physical) -> bool {
    match plan {
        Physical::Scan(scan) => scan.access.uses_global_index(),
        plan => {
            let alternative = plan.alternative().map(|alternative| &alternative.plan);
            plan.inputs().into_iter().chain(alternative).any(uses_global_index)
        }
    }
}

/// The parts of a DML plan that its `RETURNING` clause determines. All are `None` without one.
#[derive(Default)]
struct PlannedReturning {
    returning: Option<Vec<Expr>>,
    returning_query: Option<RowQuery>,
    columns: Option<Vec<ResultColumn>>,
}

/// The planning steps after binding, once the number of parameters is known: renumbering, CTE
/// inlining, optimization and lowering.
struct Planner<'a> {
    catalog: &'a dyn Catalog,
    estimator: Estimator<'a>,
    /// The number of the statement's own parameters.
    statement_params: usize,
    /// All uncorrelated subqueries and CTEs. CTEs that are not materialized are inlined into the
    /// plan.
    subqueries: Vec<BoundSubquery>,
    /// The final parameter number of each entry in `subqueries`.
    positions: Vec<usize>,
    /// The number of the first correlated parameter.
    first_outer_param: usize,
    /// The next unused parameter number.
    next_param: Cell<usize>,
    /// Whether planning has found that parameters could give a worse plan than literal constants.
    /// Becomes [`Prepared::converts_params`].
    converts_params: Cell<bool>,
    /// Whether any expression planned so far is volatile.
    is_volatile: Cell<bool>,
    /// Whether any plan so far depends on the order of `ctid`, or `None` if that is allowed.
    orders_identifiers: Cell<Option<bool>>,
    /// The tables that the statement changes if it is procedural, and otherwise `None`.
    changed_tables: Option<Vec<Arc<ChangedTable>>>,
    /// Becomes [`Prepared::routings`].
    routings: Vec<Arc<Routing>>,
    parts: Parts,
    /// While a data-modifying CTE of a procedural statement is planned, the highest estimate of the
    /// rows of its queries.
    largest_source: Cell<Option<f64>>,
    /// The partitions that the plans scan in place of partitioned tables.
    partitions: RefCell<BTreeSet<TableId>>,
    /// The parameters that the optimized plans and expressions read.
    used_params: RefCell<BTreeSet<usize>>,
}

impl<'a> Planner<'a> {
    fn new(
        statement_params: usize,
        subqueries: Vec<BoundSubquery>,
        outer_params: usize,
        catalog: &'a dyn Catalog,
    ) -> Planner<'a> {
        let mut first_outer_param = statement_params;
        let positions = subqueries.iter().map(|subquery| {
            let position = first_outer_param;
            first_outer_param += usize::from(subquery.is_shared);
            position
        });
        let positions = positions.collect();
        let (next_param, converts_params) =
            (Cell::new(first_outer_param + outer_params), Cell::new(false));
        Planner {
            catalog,
            estimator: Estimator::new(catalog, statement_params),
            statement_params,
            subqueries,
            positions,
            first_outer_param,
            next_param,
            converts_params,
            is_volatile: Cell::new(false),
            orders_identifiers: Cell::new(None),
            changed_tables: None,
            routings: Vec::new(),
            parts: Parts::default(),
            largest_source: Cell::new(None),
            partitions: RefCell::default(),
            used_params: RefCell::default(),
        }
    }

    fn statement(&self, bound: BoundStatement, mut prepared: Prepared) -> Prepared {
        let access = &prepared.access;
        let (plan, columns) = match bound {
            BoundStatement::Explain { statement, analyze, buckets, json, costs } => {
                let mut inner = self.statement(*statement, prepared.clone());
                let column = ResultColumn {
                    name: "QUERY PLAN".into(),
                    ty: if json { SqlType::Json } else { SqlType::Text },
                    typmod: -1,
                    origin: None,
                    domain: None,
                };
                if analyze.is_some() {
                    inner.columns = Some(vec![column]);
                    inner.analyze = analyze;
                    return inner;
                }
                // The subqueries belong to the statement that is explained, and must not run.
                prepared.subqueries.clear();
                let plan = Explain { statement: Arc::new(inner), buckets, json, costs };
                (Plan::Explain(plan), Some(vec![column]))
            }
            // A point plan cannot lock rows or run data-modifying CTEs.
            BoundStatement::Query { plan, columns } => {
                let allows_point_plan =
                    !access.locks_any_rows() && access.relations.direct_writes.is_empty();
                (self.query(plan, allows_point_plan), Some(columns))
            }
            BoundStatement::Call(call) => {
                let BoundCall { procedure, arguments, statements, steps, route, columns } = call;
                let arguments = self.call_arguments(arguments, &prepared);
                let plan = CallPlan { procedure, arguments, statements, steps, route };
                (Plan::Call(Box::new(plan)), columns)
            }
            change => self.change(change),
        };
        prepared.plan = plan;
        prepared.columns = columns;
        self.remove_unused_subqueries(&mut prepared);
        self.partitions.borrow().iter().for_each(|id| prepared.access.read_indirectly(*id));
        prepared.access.effects.is_volatile = self.is_volatile.get();
        prepared.converts_params = self.converts_params.get()
            || self.statement_params > 0
                && prepared.access.relations.reads.iter().any(|id| self.has_constant_index(*id));
        prepared.outer_params = self.next_param.get() - self.first_outer_param;
        self.add_index_tables(&mut prepared);
        let leaves = self.routings.iter().flat_map(|routing| &routing.leaves);
        let routed: Vec<_> = leaves.map(|leaf| &*leaf.table).collect();
        let named = prepared.access.relations.direct_reads.clone();
        add_partitions(&mut prepared, &routed, &named, self.catalog);
        prepared.access.relations.columns_read = basalt_plan::ColumnsRead::for_statement(&prepared);
        prepared.access.locking.locks_conflicts = self.locks_conflicts(&prepared);
        if let Some(tables) =
            self.changed_tables.clone().filter(|_| !matches!(prepared.plan, Plan::Call(_)))
        {
            let mut parts = self.parts.finish(&prepared, self.first_outer_param, self.catalog);
            let lazy =
                self.parts.is_lazy.then(|| lazy::finish(&prepared, &mut parts, self.catalog));
            let (is_row_by_row, is_oversized) = (self.parts.has_calls(), self.parts.is_oversized);
            let mut plan = ProceduralPlan {
                parts,
                tables,
                is_row_by_row,
                command_id: None,
                lazy,
                is_oversized,
            };
            prepared.access.carried = plan.carry_values(&prepared, |table, trigger| {
                trigger_use(table, trigger, self.catalog)
            });
            prepared.procedural = Some(Arc::new(plan));
        }
        prepared
    }

    /// Empties the subqueries whose results the optimizer has pruned, such as a column of a view.
    /// They keep their places, which determine the numbers of the parameters.
    fn remove_unused_subqueries(&self, prepared: &mut Prepared) {
        let used = self.used_params.borrow();
        for (param, subquery) in (self.statement_params..).zip(&mut prepared.subqueries) {
            if subquery.kind != SubqueryKind::Rows && !used.contains(&param) {
                subquery.plan = Plan::Query(Physical::Values { rows: Vec::new() });
            }
        }
    }

    fn record_used_params(&self, expr: &Expr) {
        expr.walk(&mut |part| {
            if let Expr::Param { index, .. } = part {
                self.used_params.borrow_mut().insert(*index);
            }
        });
    }

    /// Returns whether `prepared` has an `ON CONFLICT` clause that may not write a row that it
    /// finds.
    fn locks_conflicts(&self, prepared: &Prepared) -> bool {
        let plans = prepared.subqueries.iter().map(|subquery| &subquery.plan);
        plans.chain([&prepared.plan]).any(|plan| match plan {
            Plan::Insert(Insert { on_conflict: OnConflict::Update(update), .. }) => {
                update.condition.is_some()
                    || update.query.is_some()
                    || self.changed_tables.is_some()
            }
            Plan::Insert(insert) => matches!(insert.on_conflict, OnConflict::Nothing(_)),
            _ => false,
        })
    }

    /// Adds the hidden tables of the global indexes that `prepared` may use to its accessed tables.
    fn add_index_tables(&self, prepared: &mut Prepared) {
        let plans = prepared.subqueries.iter().map(|subquery| &subquery.plan);
        let mut sources = plans.chain([&prepared.plan]).filter_map(Plan::source);
        // Constraint checks look up keys too.
        if prepared.access.relations.writes.is_empty() && !sources.any(uses_global_index) {
            return;
        }
        let access = &mut prepared.access;
        let tables: Vec<_> = access.tables().filter_map(|id| self.catalog.table(id)).collect();
        for table in &tables {
            for hidden in table.index_tables() {
                access.read_indirectly(hidden.id);
                if access.relations.writes.contains(&table.id) {
                    access.write_indirectly(hidden.id);
                }
            }
        }
    }

    /// Plans the `arguments` of the `CALL` statement whose other properties are in `call`.
    fn call_arguments(&self, arguments: Vec<Expr>, call: &Prepared) -> CallArguments {
        if !arguments.iter().any(Expr::is_volatile) {
            return CallArguments::Pure(arguments.into_iter().map(|e| self.expr(e)).collect());
        }
        let column = |value: &Expr| ResultColumn {
            name: String::new(),
            ty: value.ty(),
            typmod: -1,
            origin: None,
            domain: None,
        };
        let columns = arguments.iter().map(column).collect();
        let plan = Logical::Project { input: Box::new(Logical::one_row()), exprs: arguments };
        let query = self.statement(BoundStatement::Query { plan, columns }, call.clone());
        CallArguments::Query(Arc::new(query))
    }

    /// Returns whether the table has an expression index or partial index whose definition contains
    /// a constant. Such an index matches only the same literal, not a parameter.
    fn has_constant_index(&self, table: TableId) -> bool {
        let Some(table) = self.catalog.table(table) else { return false };
        table.columns.iter().filter(|column| column.hidden).any(|column| {
            let mut has_constant = false;
            if let Ok(Some(value)) = generation_expr(column) {
                value.walk(&mut |part| has_constant |= matches!(part, Expr::Constant { .. }));
            }
            has_constant
        })
    }

    /// Plans the `subquery` whose result is the parameter `param`.
    fn subquery(&self, param: usize, subquery: &BoundSubquery) -> Subquery {
        let (plan, runs_after_main) = match &subquery.body {
            SubqueryBody::Query(plan) if subquery.kind == SubqueryKind::Exists => {
                // Only the optimizer needs the limit, because the execution stops at one row
                // anyway.
                let limit = Some(Expr::constant(basalt_types::Datum::Int8(1), SqlType::Int8));
                let first = Logical::Limit { input: Box::new(plan.clone()), limit, offset: None };
                let plan = match self.optimize(first) {
                    Logical::Limit { input, .. } => *input,
                    other => other,
                };
                (Plan::Query(self.lower(plan)), false)
            }
            SubqueryBody::Query(plan) => {
                let plan = self.optimize(plan.clone());
                if subquery.kind == SubqueryKind::Rows {
                    self.estimator.record_cte(param, &plan);
                }
                (Plan::Query(self.lower(plan)), false)
            }
            SubqueryBody::Dml { change, is_referenced } => {
                self.largest_source.set(Some(0.0));
                let (plan, columns) = self.change(BoundStatement::clone(change));
                let rows = self.largest_source.take().unwrap_or(0.0);
                if self.parts.is_large_cte(rows, columns.map_or(0, |columns| columns.len())) {
                    self.estimator.record_cte_rows(param, rows);
                }
                (plan, !is_referenced)
            }
        };
        let changes_settings = subquery.kind == SubqueryKind::Rows
            && matches!(&subquery.body, SubqueryBody::Query(plan) if plan.is_set_config_call());
        Subquery { kind: subquery.kind, plan, runs_after_main, changes_settings }
    }

    /// Plans a bound query or DML statement. Returns the plan and its result columns, if any.
    fn change(&self, bound: BoundStatement) -> (Plan, Option<Vec<ResultColumn>>) {
        match bound {
            BoundStatement::Insert(insert) => {
                let PlannedReturning { returning, returning_query, columns } =
                    self.returning(insert.returning);
                let source = self.plan(insert.source);
                // Casts of inserted values do not count, because each is evaluated only once.
                self.converts_params.set(false);
                let (checks, policies) = (insert.checks, self.policies(insert.policies));
                let plan = Insert {
                    layout: basalt_plan::layout_of(&insert.table),
                    table: insert.table,
                    source,
                    on_conflict: self.conflict(insert.on_conflict),
                    checks,
                    policies,
                    returning,
                    returning_query,
                };
                (Plan::Insert(plan), columns)
            }
            BoundStatement::Update(mut update) => {
                prune_update(&mut update);
                let PlannedReturning { returning, returning_query, columns } =
                    self.returning(update.returning);
                let assigned = update.assignments.iter().map(|(column, _)| *column);
                let (checks, policies) = (update.checks, self.policies(update.policies));
                let plan = Update {
                    layout: basalt_plan::layout_of(&update.table),
                    source: self.source(
                        update.source,
                        &update.table,
                        0,
                        update_lock(&update.table, assigned),
                    ),
                    table: update.table,
                    assignments: self.assignments(update.assignments),
                    checks,
                    policies,
                    returning,
                    returning_query,
                };
                (Plan::Update(plan), columns)
            }
            BoundStatement::Delete(mut delete) => {
                prune_delete(&mut delete, self.changed_tables.is_some());
                let PlannedReturning { returning, returning_query, columns } =
                    self.returning(delete.returning);
                let plan = Delete {
                    layout: basalt_plan::layout_of(&delete.table),
                    source: self.source(delete.source, &delete.table, 0, RowLock::Update),
                    table: delete.table,
                    returning,
                    returning_query,
                };
                (Plan::Delete(plan), columns)
            }
            BoundStatement::Merge(mut merge) => {
                if self.changed_tables.is_some() {
                    merge.choose_actions_in_source();
                }
                prune_merge(&mut merge);
                let PlannedReturning { returning, returning_query, columns } =
                    self.returning(merge.returning);
                let clauses = merge.clauses.into_iter().map(|clause| self.merge_clause(clause));
                let (checks, policies) = (merge.checks, self.policies(merge.policies));
                let plan = Merge {
                    layout: basalt_plan::layout_of(&merge.table),
                    source: self.source(
                        merge.source,
                        &merge.table,
                        merge.target_offset,
                        RowLock::NoKeyUpdate,
                    ),
                    table: merge.table,
                    target_offset: merge.target_offset,
                    checks,
                    policies,
                    clauses: clauses.collect(),
                    returning,
                    returning_query,
                };
                (Plan::Merge(plan), columns)
            }
            BoundStatement::Query { plan, columns } => {
                (Plan::Query(self.plan(plan)), Some(columns))
            }
            BoundStatement::Explain { statement, .. } => self.change(*statement),
            BoundStatement::Call(_) => unreachable!("CALL is never part of another statement"),
        }
    }

    fn query(&self, plan: Logical, allows_point_plan: bool) -> Plan {
        let plan = self.plan(plan);
        match PointPlan::from_physical(&plan, self.statement_params) {
            Some(point) if allows_point_plan && !basalt_runtime::probe::is_reference() => {
                Plan::Point(point)
            }
            _ => Plan::Query(plan),
        }
    }

    fn plan(&self, plan: Logical) -> Physical {
        self.lower(self.optimize(plan))
    }

    /// Plans the source of a statement that changes the rows of `table` at column `offset`. If the
    /// statement is procedural, it locks them in `mode`, so that they stay current until they are
    /// written.
    fn source(&self, plan: Logical, table: &TableRef, offset: usize, mode: RowLock) -> Physical {
        let routing = self.routings.iter().find(|routing| routing.table().id == table.id);
        let is_locked =
            self.changed_tables.is_some() && table.view().is_none() && !self.parts.is_oversized;
        let mut plan = self.optimize(plan);
        if is_locked {
            let tables = vec![LockedTable::at(offset, table, routing.cloned(), mode.into())];
            plan = Logical::LockRows { input: Box::new(plan), tables };
        }
        self.lower(plan)
    }

    fn optimize(&self, mut plan: Logical) -> Logical {
        self.inline_ctes(&mut plan);
        if self.orders_identifiers.get() == Some(false) {
            self.orders_identifiers.set(Some(orders_identifiers(&mut plan)));
        }
        plan.rewrite_exprs(&mut |expr| {
            self.renumber(expr);
            self.is_volatile.update(|found| found || expr.is_volatile());
            expr.walk(&mut |part| self.record_param_cast(part));
        });
        let mut plan = rewrite(plan, &self.estimator, &self.next_param);
        collect_partitions(&mut plan, &mut self.partitions.borrow_mut());
        plan.rewrite_exprs(&mut |expr| self.record_used_params(expr));
        plan
    }

    fn lower(&self, plan: Logical) -> Physical {
        if self.changed_tables.is_none() {
            return lower(plan);
        }
        self.largest_source.update(|rows| rows.map(|rows| rows.max(self.estimator.rows(&plan))));
        self.parts.divide(plan)
    }

    /// Inlines the CTEs that are not materialized, and assigns final parameter numbers to the
    /// others.
    fn inline_ctes(&self, plan: &mut Logical) {
        while let Logical::CteScan(shared) = plan {
            if shared.param >= WORKING_TABLE {
                return;
            }
            let at = shared.param - SUBQUERY_PARAM;
            if self.subqueries[at].is_shared {
                shared.param = self.positions[at];
                return;
            }
            let SubqueryBody::Query(query) = &self.subqueries[at].body else { return };
            let mut query = query.clone();
            *plan = match query.is_volatile() || query.strongest_lock().is_some() {
                // A no-op LIMIT blocks predicate pushdown, so that the CTE computes or locks all
                // its rows.
                true => Logical::Limit { input: Box::new(query), limit: None, offset: None },
                false => query,
            };
        }
        for input in plan.inputs_mut() {
            self.inline_ctes(input);
        }
    }

    fn record_param_cast(&self, part: &Expr) {
        if let Expr::Cast { input, .. } = part
            && matches!(**input, Expr::Param { .. })
        {
            self.converts_params.set(true);
        }
    }

    fn expr(&self, mut expr: Expr) -> Expr {
        self.renumber(&mut expr);
        self.is_volatile.update(|found| found || expr.is_volatile());
        self.record_used_params(&expr);
        expr.fold()
    }

    /// Replaces the temporary parameter numbers that the binder gave to subquery results and
    /// correlated parameters in `expr` with final numbers, which follow the statement's own
    /// parameters.
    fn renumber(&self, expr: &mut Expr) {
        expr.rewrite(&mut |e| {
            if let Expr::Param { index, .. } = e {
                if *index >= OUTER_PARAM {
                    *index = *index - OUTER_PARAM + self.first_outer_param;
                } else if *index >= SUBQUERY_PARAM {
                    *index = self.positions[*index - SUBQUERY_PARAM];
                }
            }
        });
    }

    fn returning(&self, returning: Returning) -> PlannedReturning {
        let Some(clause) = returning else { return PlannedReturning::default() };
        PlannedReturning {
            returning: Some(clause.exprs.into_iter().map(|e| self.expr(e)).collect()),
            returning_query: clause.query.map(|query| self.row_query(query)),
            columns: Some(clause.columns),
        }
    }

    fn row_query(&self, query: RowQuery<Logical>) -> RowQuery {
        let RowQuery { mut arguments, plan } = query;
        arguments.iter_mut().for_each(|argument| self.renumber(&mut argument.param));
        RowQuery { arguments, plan: Box::new(self.plan(*plan)) }
    }

    fn policies(&self, policies: Vec<PolicyCheck<Logical>>) -> Vec<PolicyCheck> {
        let plan = |PolicyCheck { row, violation, test }| {
            let test = match test {
                PolicyTest::Condition(condition) => PolicyTest::Condition(self.expr(condition)),
                PolicyTest::Query(query) => PolicyTest::Query(self.row_query(query)),
            };
            PolicyCheck { row, violation, test }
        };
        policies.into_iter().map(plan).collect()
    }

    fn assignments(&self, assignments: Vec<(u16, Expr)>) -> Vec<(u16, Expr)> {
        assignments.into_iter().map(|(column, e)| (column, self.expr(e))).collect()
    }

    fn merge_clause(&self, clause: MergeClause) -> MergeClause {
        let action = match clause.action {
            MergeAction::Update(assignments) => MergeAction::Update(self.assignments(assignments)),
            MergeAction::Insert(row) => {
                MergeAction::Insert(row.into_iter().map(|value| self.expr(value)).collect())
            }
            action => action,
        };
        let condition = clause.condition.map(|condition| self.expr(condition));
        MergeClause { condition, action, ..clause }
    }

    fn conflict(&self, conflict: BoundConflict) -> OnConflict {
        match conflict {
            BoundConflict::Error => OnConflict::Error,
            BoundConflict::Nothing(arbiters) => OnConflict::Nothing(arbiters),
            BoundConflict::Update { arbiters, change } => OnConflict::Update(ConflictUpdate {
                arbiters,
                assignments: self.assignments(change.assignments),
                condition: change.condition.map(|e| self.expr(e)),
                query: change.query.map(|query| self.row_query(query)),
            }),
        }
    }
}
