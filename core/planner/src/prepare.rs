//! Plans one parsed statement by binding, optimizing and lowering it to a [`Prepared`].

use std::cell::Cell;
use std::sync::Arc;

use basalt_base::{SqlResult, TableId};
use basalt_catalog::ddl::generation_of;
use basalt_expr::Expr;
use basalt_parser::{Source, Stmt};
use basalt_plan::catalog::Catalog;
use basalt_plan::logical::WORKING_TABLE;
use basalt_plan::{
    ConflictUpdate, Delete, Explain, Insert, Logical, Merge, MergeAction, MergeClause, OnConflict,
    Physical, Plan, PointPlan, Prepared, ResultColumn, Subquery, Touches, Update, lower,
};
use basalt_types::SqlType;

use super::bind::{
    BindContext, Binder, Bound, BoundConflict, BoundSubquery, OUTER_PARAM, Returning,
    SUBQUERY_PARAM, SubqueryBody,
};
use crate::optimizer::rewrite;

/// Plans a statement. `source` is the full query text, for error positions. `params` are the types
/// that the client declared, with `Unknown` for unspecified ones.
pub fn prepare(
    stmt: &Stmt,
    source: &Source<'_>,
    context: BindContext<'_>,
    params: Vec<SqlType>,
) -> SqlResult<Prepared> {
    let catalog_version = context.catalog.version();
    let style = context.style.clone();
    let search_path: Arc<[String]> = context.search_path.into();
    let declared = params.clone();
    let without_rows = |plan: Plan, touches: Touches| Prepared {
        text: source.text().into(),
        declared: declared.clone(),
        plan,
        params: Vec::new(),
        columns: None,
        subqueries: Vec::new(),
        references: None,
        outer_params: 0,
        converts_params: false,
        touches,
        catalog_version,
        style: style.clone(),
        search_path: search_path.clone(),
        planned_bytes: Vec::new(),
        analyzes: None,
    };
    let mut binder = Binder::new(context, source, params);
    let statement = match stmt {
        Stmt::Sql(statement) => statement,
        Stmt::Ddl(ddl) => {
            let change = binder.schema_change(ddl)?;
            return Ok(without_rows(Plan::Ddl(change, ddl.options), binder.touches));
        }
        Stmt::Definition(definition, options) => {
            let change = binder.definition(definition)?;
            return Ok(without_rows(Plan::Ddl(change, *options), binder.touches));
        }
        Stmt::Session(stmt) => {
            return Ok(without_rows(Plan::Session(stmt.clone()), binder.touches));
        }
        Stmt::Access(stmt) => {
            return Ok(without_rows(Plan::Access(stmt.clone()), binder.touches));
        }
        Stmt::AlterSystem(stmt) => {
            return Ok(without_rows(Plan::AlterSystem(stmt.clone()), binder.touches));
        }
        Stmt::Copy(stmt) => {
            let copy = binder.copy(stmt)?;
            return Ok(without_rows(Plan::Copy(Arc::new(copy)), binder.touches));
        }
    };
    let bound = binder.statement(statement)?;
    let references = binder.references()?;
    let params = binder.param_types()?;
    let subqueries = std::mem::take(&mut binder.subqueries);
    let finish = Finish::new(params.len(), subqueries, binder.outer_params, context.catalog);
    let run_before = finish.subqueries.iter().filter(|subquery| subquery.is_shared);
    let subqueries = run_before.map(|subquery| finish.subquery(subquery)).collect();
    let prepared = Prepared {
        text: source.text().into(),
        declared,
        plan: Plan::Session(basalt_parser::SessionStmt::ShowAll),
        params,
        columns: None,
        subqueries,
        references,
        outer_params: 0,
        converts_params: false,
        touches: std::mem::take(&mut binder.touches),
        catalog_version,
        style: style.clone(),
        search_path: search_path.clone(),
        planned_bytes: Vec::new(),
        analyzes: None,
    };
    Ok(finish.statement(bound, prepared))
}

/// The planning steps after binding, once the number of parameters is known: renumbering, CTE
/// inlining, optimization and lowering.
struct Finish<'a> {
    catalog: &'a dyn Catalog,
    /// The number of the statement's own parameters.
    own: usize,
    /// All uncorrelated subqueries and CTEs. CTEs that are not materialized are inlined into the
    /// plan.
    subqueries: Vec<BoundSubquery>,
    /// The final parameter number of each entry in `subqueries`.
    positions: Vec<usize>,
    /// The number of the first correlated parameter.
    outer: usize,
    /// The next unused parameter number.
    free: Cell<usize>,
    /// See [`Prepared::converts_params`].
    converts_params: Cell<bool>,
}

impl<'a> Finish<'a> {
    fn new(
        own: usize,
        subqueries: Vec<BoundSubquery>,
        outer_params: usize,
        catalog: &'a dyn Catalog,
    ) -> Finish<'a> {
        let mut outer = own;
        let positions = subqueries.iter().map(|subquery| {
            let position = outer;
            outer += usize::from(subquery.is_shared);
            position
        });
        let positions = positions.collect();
        let (free, converts_params) = (Cell::new(outer + outer_params), Cell::new(false));
        Finish { catalog, own, subqueries, positions, outer, free, converts_params }
    }

    fn statement(&self, bound: Bound, mut prepared: Prepared) -> Prepared {
        let touches = &prepared.touches;
        let (plan, columns) = match bound {
            Bound::Explain { of, analyze, buckets, json } => {
                let mut inner = self.statement(*of, prepared.clone());
                let column = ResultColumn {
                    name: "QUERY PLAN".into(),
                    ty: if json { SqlType::Json } else { SqlType::Text },
                    typmod: -1,
                    origin: None,
                };
                if analyze.is_some() {
                    inner.columns = Some(vec![column]);
                    inner.analyzes = analyze;
                    return inner;
                }
                let plan = Explain { of: Arc::new(inner), buckets, json };
                (Plan::Explain(plan), Some(vec![column]))
            }
            // A point plan cannot lock rows or run data-modifying CTEs.
            Bound::Query { plan, columns } => {
                let is_alone = touches.locks_rows.is_none()
                    && !touches.skips_locked
                    && touches.own_writes.is_empty();
                (self.query(plan, is_alone), Some(columns))
            }
            change => self.change(change),
        };
        prepared.plan = plan;
        prepared.columns = columns;
        prepared.converts_params = self.converts_params.get()
            || self.own > 0 && prepared.touches.reads.iter().any(|id| self.has_constant_index(*id));
        prepared.outer_params = self.free.get() - self.outer;
        let by_size = prepared.touches.reads.len() > 1 || prepared.plan.wants_first_rows();
        let read = prepared.touches.reads.iter().filter(|_| by_size);
        let bytes = |id: &TableId| Some((*id, self.catalog.table_bytes(*id)?));
        prepared.planned_bytes = read.filter_map(bytes).collect();
        prepared
    }

    /// Returns whether the table has an expression index or partial index whose definition contains
    /// a constant. Such an index matches only the same literal, not a parameter.
    fn has_constant_index(&self, table: TableId) -> bool {
        let Some(table) = self.catalog.table(table) else { return false };
        table.columns.iter().filter(|column| column.hidden).any(|column| {
            let mut has_constant = false;
            if let Ok(Some(value)) = generation_of(column) {
                value.walk(&mut |part| has_constant |= matches!(part, Expr::Constant { .. }));
            }
            has_constant
        })
    }

    fn subquery(&self, subquery: &BoundSubquery) -> Subquery {
        let (plan, is_last) = match &subquery.body {
            SubqueryBody::Query(plan) => (Plan::Query(self.plan(plan.clone())), false),
            SubqueryBody::Change { change, is_named } => (self.change(change.clone()).0, !is_named),
        };
        Subquery { kind: subquery.kind, plan, is_last }
    }

    /// Plans a bound query or DML statement. Returns the plan and its result columns, if any.
    fn change(&self, bound: Bound) -> (Plan, Option<Vec<ResultColumn>>) {
        match bound {
            Bound::Insert(insert) => {
                let (returning, columns) = self.returning(insert.returning);
                let source = self.plan(insert.source);
                // Casts of inserted values do not count, because each is evaluated only once.
                self.converts_params.set(false);
                let plan = Insert {
                    layout: basalt_plan::layout_of(&insert.table),
                    table: insert.table,
                    source,
                    on_conflict: self.conflict(insert.on_conflict),
                    checks: insert.checks,
                    returning,
                };
                (Plan::Insert(plan), columns)
            }
            Bound::Update(update) => {
                let (returning, columns) = self.returning(update.returning);
                let plan = Update {
                    layout: basalt_plan::layout_of(&update.table),
                    table: update.table,
                    source: self.plan(update.source),
                    assignments: self.assignments(update.assignments),
                    checks: update.checks,
                    returning,
                };
                (Plan::Update(plan), columns)
            }
            Bound::Delete(delete) => {
                let (returning, columns) = self.returning(delete.returning);
                let plan = Delete {
                    layout: basalt_plan::layout_of(&delete.table),
                    table: delete.table,
                    source: self.plan(delete.source),
                    returning,
                };
                (Plan::Delete(plan), columns)
            }
            Bound::Merge(merge) => {
                let clauses = merge.clauses.into_iter().map(|clause| self.merge_clause(clause));
                let plan = Merge {
                    layout: basalt_plan::layout_of(&merge.table),
                    table: merge.table,
                    source: self.plan(merge.source),
                    first: merge.first,
                    checks: merge.checks,
                    clauses: clauses.collect(),
                };
                (Plan::Merge(plan), None)
            }
            Bound::Query { plan, columns } => (Plan::Query(self.plan(plan)), Some(columns)),
            Bound::Explain { of, .. } => self.change(*of),
        }
    }

    fn query(&self, plan: Logical, is_alone: bool) -> Plan {
        let plan = self.plan(plan);
        match PointPlan::of(&plan, self.own) {
            Some(point) if is_alone => Plan::Point(point),
            _ => Plan::Query(plan),
        }
    }

    fn plan(&self, mut plan: Logical) -> Physical {
        self.place_common_tables(&mut plan);
        plan.rewrite_exprs(&mut |expr| {
            self.renumber(expr);
            expr.walk(&mut |part| self.note_conversion(part));
        });
        lower(rewrite(plan, self.catalog, &self.free))
    }

    /// Inlines the CTEs that are not materialized, and assigns final parameter numbers to the
    /// others.
    fn place_common_tables(&self, plan: &mut Logical) {
        while let Logical::Shared(shared) = plan {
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
            *plan = match query.is_volatile() {
                // A no-op LIMIT blocks predicate pushdown, so that a volatile CTE computes all its
                // rows.
                true => Logical::Limit { input: Box::new(query), limit: None, offset: None },
                false => query,
            };
        }
        for input in plan.inputs_mut() {
            self.place_common_tables(input);
        }
    }

    fn note_conversion(&self, part: &Expr) {
        if let Expr::Cast { input, .. } = part
            && matches!(**input, Expr::Param { .. })
        {
            self.converts_params.set(true);
        }
    }

    fn expr(&self, mut expr: Expr) -> Expr {
        self.renumber(&mut expr);
        expr.fold()
    }

    /// Renumbers subquery results and correlated parameters to follow the statement's own
    /// parameters.
    fn renumber(&self, expr: &mut Expr) {
        expr.rewrite(&mut |e| {
            if let Expr::Param { index, .. } = e {
                if *index >= OUTER_PARAM {
                    *index = *index - OUTER_PARAM + self.outer;
                } else if *index >= SUBQUERY_PARAM {
                    *index = self.positions[*index - SUBQUERY_PARAM];
                }
            }
        });
    }

    fn returning(&self, returning: Returning) -> (Option<Vec<Expr>>, Option<Vec<ResultColumn>>) {
        match returning {
            None => (None, None),
            Some((exprs, columns)) => {
                (Some(exprs.into_iter().map(|e| self.expr(e)).collect()), Some(columns))
            }
        }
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
            BoundConflict::Nothing(arbiter) => OnConflict::Nothing(arbiter),
            BoundConflict::Update { arbiter, change } => OnConflict::Update(ConflictUpdate {
                arbiter,
                assignments: self.assignments(change.assignments),
                condition: change.condition.map(|e| self.expr(e)),
            }),
        }
    }
}
