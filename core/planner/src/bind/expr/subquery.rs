//! Binding of subqueries in expressions.
//!
//! An uncorrelated subquery is evaluated once. A scalar or `EXISTS` subquery runs before the
//! statement and becomes a parameter (see [`crate::bind::SUBQUERY_PARAM`]). An `IN` subquery
//! becomes a [`Mark`](basalt_plan::logical::Mark) node that probes a hash table of its rows.
//!
//! If a parameter's subquery fails, the error is deferred until the parameter is read, because
//! `CASE` may never read it. Side effects and row locks cannot be deferred in this way. A subquery
//! that has them therefore also becomes a `Mark` if its value may not be needed, as in a branch of
//! `CASE` or `COALESCE`. It is evaluated for the first row that needs it.
//!
//! A correlated subquery becomes a `Mark` that is reevaluated for each input row. Its outer
//! references are parameters (see [`crate::bind::OUTER_PARAM`]) that the node sets. A
//! [guard](ExprBinder::guard_marks) skips it for rows where `CASE`, `COALESCE`, `AND` or `OR` does
//! not need its value.
//!
//! ```text
//!   SELECT a FROM t WHERE EXISTS (SELECT 1 FROM u WHERE u.x = t.a)
//!
//!   Filter  #mark
//!   └── Mark exists, sets $outer = t.a
//!       ├── Scan t
//!       └── Scan u  x = $outer
//! ```

use std::rc::Rc;

use basalt_ast::{self as ast, Operator};
use basalt_base::limits::RELATIONS_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::aggregate::resolve_aggregate;
use basalt_expr::{CompareOp, Expr};
use basalt_fiber::preemption::charge;
use basalt_plan::logical::{AggregateCall, CorrelatedParam, LogicalAggregate, MarkKind};
use basalt_plan::{Logical, SubqueryKind};
use basalt_types::SqlType;

use super::row_comparison::check_subquery_width;
use super::window::PendingWindow;
use crate::bind::query::{BoundQuery, column_expr};
use crate::bind::scope::{ColumnLookup, Scope};
use crate::bind::{
    AGGREGATE_COLUMN, Binder, BoundSubquery, ExprBinder, MARK_COLUMN, OUTER_PARAM, SUBQUERY_PARAM,
    SubqueryBody, WINDOW_COLUMN,
};

/// An enclosing scope of the subquery being bound.
pub(in crate::bind) struct OuterScope {
    pub scope: Rc<Scope>,
    /// The columns of this scope that the subquery references, each with the parameter that carries
    /// it.
    pub arguments: Vec<CorrelatedParam>,
    /// The aggregates in the subquery that belong to this scope's query, each with its parameter.
    /// `None` if the subquery is in `FROM`.
    pub aggregates: Option<Vec<(Expr, AggregateCall)>>,
    /// The parameter and arguments of each `GROUPING(…)` call that belongs to this scope's query.
    pub groupings: Vec<(Expr, Vec<Expr>)>,
}

impl OuterScope {
    pub fn new(scope: &Scope) -> OuterScope {
        charge(40 * scope.columns.len() + 100 * scope.tables.len());
        let (arguments, groupings) = Default::default();
        OuterScope { scope: Rc::new(scope.clone()), arguments, aggregates: None, groupings }
    }

    pub fn has_table(&self, schema: Option<&str>, name: &str) -> bool {
        self.scope.table(schema, name).is_some()
    }
}

/// A bound subquery that is waiting to be added to the plan as a `Mark` node, which appends the
/// subquery's result to each input row as an extra column.
pub(in crate::bind) struct PendingMark {
    pub subquery: Logical,
    pub kind: MarkKind,
    pub arguments: Vec<CorrelatedParam>,
    /// A condition on the input row. The subquery is skipped for rows where it is false.
    pub guard: Option<Expr>,
    /// Whether the subquery is an argument of an aggregate, window or set-returning function. It
    /// then ignores guards from outside the call, because the function needs its value for every
    /// input row.
    pub is_call_argument: bool,
    /// `None` unless the query compares expressions with each other.
    source: Option<MarkSource>,
    pub ty: SqlType,
}

/// The origin of a [`PendingMark`], by which a grouping or sort key recognizes its copies.
struct MarkSource {
    text: String,
    /// Whether the text occurs outside the select list. All its copies then have one value, even if
    /// it is volatile.
    is_compared: bool,
}

/// A bound subquery and its references to enclosing queries.
struct SubqueryBinding {
    bound: BoundQuery,
    arguments: Vec<CorrelatedParam>,
    is_correlated: bool,
}

/// The dependence of a subquery on its enclosing queries.
pub(super) struct Correlation {
    /// The values that the enclosing query passes to the subquery.
    pub arguments: Vec<CorrelatedParam>,
    /// Whether the subquery refers to any enclosing query.
    pub is_correlated: bool,
}

impl Binder<'_> {
    /// Looks up a column in the enclosing scopes, innermost first, using `lookup`. Returns the
    /// correlated parameter that carries the column, or `None` if no scope has it. `parts` is the
    /// name as written.
    pub(super) fn outer_column(
        &mut self,
        parts: &[ast::Ident],
        at: &ExprBinder<'_>,
        lookup: impl Fn(&Scope) -> ColumnLookup,
    ) -> SqlResult<Option<Expr>> {
        for level in (0..self.outer.len()).rev() {
            let index = match lookup(&self.outer[level].scope) {
                ColumnLookup::NotFound => continue,
                ColumnLookup::Ambiguous => {
                    let message = "column reference to an outer query is ambiguous";
                    return Err(SqlError::new(SqlState::AmbiguousColumn, message));
                }
                ColumnLookup::Column(index) => index,
            };
            let scope = self.outer[level].scope.clone();
            let name = scope.table_at(index).map(|table| table.name.as_str());
            let shadows =
                |inner: &Scope| name.is_some_and(|name| inner.table(None, name).is_some());
            let inner = self.outer[level + 1..].iter().map(|inner| &*inner.scope);
            let is_hidden = self.resolution.is_some() && inner.chain([at.scope]).any(shadows);
            self.record_column(parts, &scope, index, is_hidden);
            self.require_reads(&scope, [index]);
            return Ok(Some(self.correlated_param(level, index)));
        }
        Ok(None)
    }

    /// Returns the correlated parameter for column `index` of the enclosing scope at `level`,
    /// allocating it on first use.
    pub(super) fn correlated_param(&mut self, level: usize, index: usize) -> Expr {
        self.outermost = self.outermost.min(level);
        let outer = &mut self.outer[level];
        let column = &outer.scope.columns[index];
        let value = Expr::Column { index, ty: column.ty, typmod: column.typmod };
        if let Some(existing) = outer.arguments.iter().find(|existing| existing.value == value) {
            return existing.param.clone();
        }
        let param = Expr::Param { index: OUTER_PARAM + self.outer_params, ty: column.ty };
        self.outer_params += 1;
        outer.arguments.push(CorrelatedParam { param: param.clone(), value });
        param
    }

    /// Resolves `$number` in an SQL function body, where the function's parameters form the
    /// outermost scope. Returns `None` if there is no such parameter.
    pub(super) fn function_parameter(&mut self, number: usize) -> Option<Expr> {
        let count =
            self.outer.first().filter(|_| !self.function_stack.is_empty())?.scope.columns.len();
        (1..=count).contains(&number).then(|| self.correlated_param(0, number - 1))
    }

    fn bind_subquery(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<SubqueryBinding> {
        if at.is_default {
            let message = "cannot use subquery in DEFAULT expression";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        // Each mark is a level of the plan, even if its subquery has no relation.
        if at.marks.len() >= RELATIONS_MAX {
            let hint = format!("A clause has at most {RELATIONS_MAX} correlated subqueries.");
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_hint(hint));
        }
        let saved = std::mem::replace(&mut self.outermost, usize::MAX);
        self.outer.push(OuterScope { aggregates: Some(Vec::new()), ..OuterScope::new(at.scope) });
        let bound = self.outside_from(|binder| binder.with_depth_check(|b| b.query(query)));
        let outer = self.outer.pop().expect("pushed above");
        let is_correlated = self.outermost <= self.outer.len();
        self.outermost = self.outermost.min(saved);
        let (bound, mut arguments) = (bound?, outer.arguments);
        if let Some(column) = bound.columns.first() {
            self.record_subquery_type(query, column.ty);
        }
        for (param, call) in outer.aggregates.into_iter().flatten() {
            arguments.push(CorrelatedParam { param, value: at.add_aggregate(call)? });
        }
        for (param, args) in outer.groupings {
            arguments.push(CorrelatedParam { param, value: at.add_grouping(args)? });
        }
        Ok(SubqueryBinding { bound, arguments, is_correlated })
    }

    /// Binds a subquery with `bind`, so that a grouping key matches its copies, which have the same
    /// `text`. If it is uncorrelated and `at` [knows](ExprBinder::known_subqueries) that text,
    /// returns the earlier result. Other copies are [merged](ExprBinder::dedup_marks) later.
    pub(super) fn shared(
        &mut self,
        text: impl FnOnce() -> String,
        at: &mut ExprBinder<'_>,
        bind: impl FnOnce(&mut Self, &mut ExprBinder<'_>) -> SqlResult<Expr>,
    ) -> SqlResult<Expr> {
        let (count, marks) = (self.subqueries.len(), at.marks.len());
        let value = bind(self, at)?;
        let Some(known) = &mut at.known_subqueries else { return Ok(value) };
        let text = text();
        charge(text.len() + 10 * known.len());
        if let Some(mark) = at.marks[marks..].last_mut() {
            mark.source = Some(MarkSource { text, is_compared: at.clause != "SELECT" });
            return Ok(value);
        }
        let is_volatile = self.subqueries[count..].iter_mut().any(|added| match &mut added.body {
            SubqueryBody::Query(plan) => plan.is_volatile(),
            SubqueryBody::Dml { .. } => true,
        });
        match known.iter().find(|(other, _)| *other == text) {
            // Each volatile subquery of the select list has its own value.
            Some((_, earlier)) if !is_volatile || at.clause != "SELECT" => {
                self.subqueries.truncate(count);
                return Ok(earlier.clone());
            }
            _ => known.push((text, value.clone())),
        }
        Ok(value)
    }

    pub(super) fn scalar_subquery(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let inner = self.bind_subquery(query, at)?;
        let [column] = inner.bound.columns.as_slice() else {
            return Err(one_column());
        };
        let (ty, domain) = (column.ty, column.domain);
        let result = self.subquery_expr(inner, SubqueryKind::Scalar, ty, at);
        at.subquery_domains.extend(domain.map(|domain| (result.clone(), domain)));
        Ok(result)
    }

    /// Binds a subquery that returns at most one row, and returns an expression for each column.
    /// The values are NULL if there is no row. The row is packed into one record, so that the
    /// subquery is evaluated only once.
    pub(in crate::bind) fn row_subquery(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        let row = self.shared(|| format!("ROW({query})"), at, |b, at| b.packed_row(query, at))?;
        Ok(self.exprs.fields(&row)?.into_iter().map(|(_, field)| field).collect())
    }

    fn packed_row(&mut self, query: &ast::Query, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let mut inner = self.bind_subquery(query, at)?;
        let columns = std::mem::take(&mut inner.bound.columns);
        let fields = (0..columns.len()).map(|index| column_expr(&columns, index));
        let record = self.exprs.record(fields.collect())?;
        let (ty, exprs) = (record.ty(), vec![record]);
        inner.bound.plan = Logical::Project { input: Box::new(inner.bound.plan), exprs };
        Ok(self.subquery_expr(inner, SubqueryKind::Scalar, ty, at))
    }

    /// Binds `ARRAY(SELECT …)`, which collects a single-column subquery into an array. No rows
    /// yield an empty array.
    pub(super) fn array_subquery(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let inner = self.bind_subquery(query, at)?;
        // There is no array type whose elements are vectors.
        if let Some(column) = inner.bound.columns.first().filter(|column| column.ty.is_vector()) {
            let ty = column.ty.sql_name();
            return Err(SqlError::unsupported(format_args!("an array of {ty}"))
                .with_hint("Cast the values to text."));
        }
        self.collect_into_array(inner, at)
    }

    /// Binds the subquery of `ANY` or `ALL` as an array of its values. A subquery that returns
    /// arrays is rejected, because the comparison would use their elements instead.
    pub(super) fn quantified_subquery(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let inner = self.bind_subquery(query, at)?;
        let ty = inner.bound.columns.first().map(|column| column.ty);
        if ty.is_some_and(|ty| ty.element().is_some()) {
            return Err(SqlError::unsupported("an array compared with ANY or ALL of a subquery"));
        }
        self.collect_into_array(inner, at)
    }

    /// Returns an expression that collects the rows of the single-column query `bound` into an
    /// array, as `ARRAY(SELECT …)` does. `correlation` describes the query's references to
    /// enclosing queries, and `at` is the clause that contains it.
    pub(super) fn bound_array_subquery(
        &mut self,
        bound: BoundQuery,
        correlation: Correlation,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Correlation { arguments, is_correlated } = correlation;
        self.collect_into_array(SubqueryBinding { bound, arguments, is_correlated }, at)
    }

    /// Returns an expression for the value of the query `bound` as a scalar subquery in the clause
    /// `at`. `correlation` describes the query's references to enclosing queries. Fails unless the
    /// query has exactly one column.
    pub(super) fn bound_scalar_subquery(
        &mut self,
        bound: BoundQuery,
        correlation: Correlation,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Correlation { arguments, is_correlated } = correlation;
        let [column] = bound.columns.as_slice() else { return Err(one_column()) };
        let ty = column.ty;
        let inner = SubqueryBinding { bound, arguments, is_correlated };
        Ok(self.subquery_expr(inner, SubqueryKind::Scalar, ty, at))
    }

    fn collect_into_array(
        &mut self,
        mut inner: SubqueryBinding,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let [column] = inner.bound.columns.as_mut_slice() else {
            return Err(one_column());
        };
        let value = Expr::Column { index: 0, ty: column.ty, typmod: column.typmod };
        let aggregate = resolve_aggregate("array_agg", &[value.ty()])?;
        let ty = aggregate.argument_type(0, value.ty());
        let args = vec![self.exprs.coerce(value, ty, -1, basalt_expr::CastContext::Implicit)?];
        let call =
            AggregateCall { aggregate, args, distinct: false, filter: None, order: Vec::new() };
        let no_rows = Expr::literal("{}");
        let collected = Expr::column(0, call.aggregate.result);
        let array = self.exprs.coalesce(vec![collected, no_rows])?;
        let ty = array.ty();
        column.ty = ty;
        inner.bound.plan = Logical::Project {
            input: Box::new(Logical::Aggregate(LogicalAggregate {
                input: Box::new(inner.bound.plan),
                keys: Vec::new(),
                calls: vec![call],
                sets: None,
                rows: None,
            })),
            exprs: vec![array],
        };
        Ok(self.subquery_expr(inner, SubqueryKind::Scalar, ty, at))
    }

    pub(super) fn exists(
        &mut self,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let mut inner = self.bind_subquery(query, at)?;
        inner.bound.plan = simplify_exists(inner.bound.plan);
        Ok(self.subquery_expr(inner, SubqueryKind::Exists, SqlType::Bool, at))
    }

    /// Binds an expression that `CASE` or `COALESCE` evaluates only for some rows.
    pub(super) fn branch(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let saved = std::mem::replace(&mut self.in_branch, true);
        let bound = self.expr(expr, at);
        self.in_branch = saved;
        bound
    }

    fn subquery_expr(
        &mut self,
        mut inner: SubqueryBinding,
        kind: SubqueryKind,
        ty: SqlType,
        at: &mut ExprBinder<'_>,
    ) -> Expr {
        let plan = &mut inner.bound.plan;
        // A select list is not evaluated if the query has no rows.
        let may_skip = self.in_branch || at.clause == "SELECT" && !at.scope.columns.is_empty();
        let is_lazy = at.allows_marks
            && (self.in_branch && plan.is_volatile()
                || may_skip && plan.strongest_lock().is_some());
        if !inner.is_correlated && !is_lazy {
            let body = SubqueryBody::Query(inner.bound.plan);
            self.subqueries.push(BoundSubquery { kind, body, is_shared: true });
            return Expr::Param { index: SUBQUERY_PARAM + self.subqueries.len() - 1, ty };
        }
        let kind = match kind {
            SubqueryKind::Exists => MarkKind::Exists,
            SubqueryKind::Scalar | SubqueryKind::Rows => MarkKind::Scalar,
        };
        let (subquery, arguments) = (inner.bound.plan, inner.arguments);
        at.add_mark(PendingMark {
            subquery,
            kind,
            arguments,
            guard: None,
            is_call_argument: false,
            source: None,
            ty,
        })
    }

    /// Binds a test of whether a condition holds for any row of `query`. It is NULL if the
    /// condition is never true but sometimes NULL. `condition` builds it from `values`, which are
    /// expressions of the clause `at`, and the columns of the query.
    pub(super) fn any_row(
        &mut self,
        values: Vec<Expr>,
        query: &ast::Query,
        at: &mut ExprBinder<'_>,
        condition: impl FnOnce(&mut Self, Vec<Expr>, Vec<Expr>) -> SqlResult<Expr>,
    ) -> SqlResult<Expr> {
        let inner = self.bind_subquery(query, at)?;
        self.any_bound_row(values, inner, at, condition)
    }

    /// Like [`Binder::any_row`], for the bound query `inner`.
    fn any_bound_row(
        &mut self,
        values: Vec<Expr>,
        inner: SubqueryBinding,
        at: &mut ExprBinder<'_>,
        condition: impl FnOnce(&mut Self, Vec<Expr>, Vec<Expr>) -> SqlResult<Expr>,
    ) -> SqlResult<Expr> {
        let SubqueryBinding { bound, mut arguments, .. } = inner;
        let pass = |value: Expr| match value.reads_columns() || value.is_volatile() {
            true => self.pass_argument(value, &mut arguments),
            false => value,
        };
        let values = values.into_iter().map(pass).collect();
        let columns = (0..bound.columns.len()).map(|index| column_expr(&bound.columns, index));
        let exprs = vec![condition(self, values, columns.collect())?];
        Ok(at.add_mark(PendingMark {
            subquery: Logical::Project { input: Box::new(bound.plan), exprs },
            kind: MarkKind::In {
                keys: vec![Expr::bool(true)],
                matches: vec![Expr::column(0, SqlType::Bool)],
            },
            arguments,
            guard: None,
            is_call_argument: false,
            source: None,
            ty: SqlType::Bool,
        }))
    }

    /// Returns the correlated parameter that carries `value`, adding one to `arguments` if
    /// necessary.
    pub(in crate::bind) fn pass_argument(
        &mut self,
        value: Expr,
        arguments: &mut Vec<CorrelatedParam>,
    ) -> Expr {
        if let Some(existing) =
            arguments.iter().find(|existing| existing.value == value && !value.is_volatile())
        {
            return existing.param.clone();
        }
        let param = self.new_correlated_param(value.ty());
        arguments.push(CorrelatedParam { param: param.clone(), value });
        param
    }

    pub(in crate::bind) fn new_correlated_param(&mut self, ty: SqlType) -> Expr {
        self.outer_params += 1;
        Expr::Param { index: OUTER_PARAM + self.outer_params - 1, ty }
    }

    /// Binds `key IN (query)`, or `key NOT IN (query)` if `negated` is set, and returns a boolean
    /// expression. `key` may be a row constructor. `op` gives the schema of the operator `=`.
    pub(super) fn in_subquery(
        &mut self,
        key: &ast::Expr,
        op: &Operator,
        query: &ast::Query,
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let keys = match self.row_constructor(key, at)? {
            Some(fields) => fields,
            None => vec![self.expr(key, at)?],
        };
        let inner = self.bind_subquery(query, at)?;
        check_subquery_width(inner.bound.columns.len(), keys.len())?;
        if let [key] = &keys[..]
            && let Some(def) =
                self.applicable_operator(op, [key, &column_expr(&inner.bound.columns, 0)])
        {
            let found = self.any_bound_row(keys, inner, at, |binder, mut keys, mut columns| {
                let test = binder.operator_call(&def, [keys.remove(0), columns.remove(0)], "IN")?;
                // `x <> ALL (…)` holds if the operator is false for no row.
                Ok(if op.name == "=" { test } else { Expr::Not(Box::new(test)) })
            })?;
            return Ok(if negated { Expr::Not(Box::new(found)) } else { found });
        }
        let SubqueryBinding { bound, arguments, .. } = inner;
        let (mut lefts, mut rights) = (Vec::new(), Vec::new());
        for (index, (key, column)) in keys.into_iter().zip(&bound.columns).enumerate() {
            let other = Expr::Column { index, ty: column.ty, typmod: column.typmod };
            match self.binary_in_schema(op, "=", key, other)? {
                Expr::Compare { op: CompareOp::Eq, left, right } => {
                    lefts.push(*left);
                    rights.push(*right);
                }
                _ => return Err(SqlError::unsupported("IN over values of this type")),
            }
        }
        let kind = MarkKind::In { keys: lefts, matches: rights };
        let (subquery, ty) = (bound.plan, SqlType::Bool);
        let found = at.add_mark(PendingMark {
            subquery,
            kind,
            arguments,
            guard: None,
            is_call_argument: false,
            source: None,
            ty,
        });
        Ok(if negated { Expr::Not(Box::new(found)) } else { found })
    }
}

/// Simplifies the plan of an `EXISTS` subquery by removing its sorting and any volatile select
/// list, whose values must never be evaluated.
fn simplify_exists(mut plan: Logical) -> Logical {
    fn is_sorted(plan: &Logical) -> bool {
        match plan {
            Logical::Sort { .. } => true,
            Logical::Project { input, .. } => is_sorted(input),
            _ => false,
        }
    }
    while is_sorted(&plan) {
        plan = match plan {
            Logical::Sort { input, .. } | Logical::Project { input, .. } => *input,
            plan => return plan,
        };
    }
    match plan {
        Logical::Project { input, exprs } if exprs.iter().any(Expr::is_volatile) => {
            Logical::Project { input, exprs: Vec::new() }
        }
        plan => plan,
    }
}

/// Returns whether `expr` has a subquery with a locking clause.
pub(super) fn locks_rows(expr: &ast::Expr) -> bool {
    let mut is_found = false;
    ast::Node::Expr(expr).walk(&mut |node| {
        charge(1);
        is_found |= matches!(node, ast::Node::Query(query) if !query.locks.is_empty());
    });
    is_found
}

fn one_column() -> SqlError {
    SqlError::new(SqlState::SyntaxError, "subquery must return only one column")
}

impl ExprBinder<'_> {
    /// Registers a subquery whose result will be appended to each input row by a `Mark` node.
    /// Returns a placeholder column that stands for the result until that node is added to the
    /// plan.
    fn add_mark(&mut self, mark: PendingMark) -> Expr {
        let ty = mark.ty;
        self.marks.push(mark);
        Expr::column(MARK_COLUMN + self.marks.len() - 1, ty)
    }

    /// Makes all input rows share one evaluation of the volatile parts of `value`, unless it reads
    /// those rows. It has the pending subqueries from `marks` on, and the sets from `sets` on.
    pub(in crate::bind) fn evaluate_once(&mut self, value: &mut Expr, marks: usize, sets: usize) {
        let mut arrays = self.set_calls.split_off(sets);
        let reads_input = |expr: &Expr| expr.columns().any(|at| at < MARK_COLUMN);
        let mut passed = self.marks[marks..].iter_mut().flat_map(PendingMark::exprs_mut);
        let is_correlated = passed.any(|expr| reads_input(expr))
            || reads_input(value)
            || arrays.iter().any(|set| reads_input(&set.array));
        if !is_correlated {
            // An inlined volatile function has a constant argument only to be called for each row.
            for mark in &mut self.marks[marks..] {
                let plan = &mut mark.subquery;
                mark.arguments.retain(|argument| {
                    let mut is_used = false;
                    plan.rewrite_exprs(&mut |expr| {
                        expr.walk(&mut |part| is_used |= *part == argument.param);
                    });
                    is_used
                });
            }
            let parts = arrays.iter_mut().map(|set| &mut set.array).chain([value]);
            for part in parts.filter(|part| part.is_volatile() && !part.reads_columns()) {
                let input = Box::new(Logical::one_row());
                *part = self.add_mark(PendingMark {
                    subquery: Logical::Project { input, exprs: vec![part.clone()] },
                    kind: MarkKind::Scalar,
                    arguments: Vec::new(),
                    guard: None,
                    is_call_argument: true,
                    source: None,
                    ty: part.ty(),
                });
            }
        }
        self.set_calls.append(&mut arrays);
    }

    /// Merges each pending subquery from index `first` on with an identical earlier one, so that a
    /// subquery in `GROUP BY` matches its copy in the select list. `exprs` must include every
    /// expression outside `self` that may contain their placeholders.
    pub(in crate::bind) fn dedup_marks<'e>(
        &mut self,
        first: usize,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) {
        if self.marks.len() == first {
            return;
        }
        let mut new_indexes: Vec<usize> = (0..first).collect();
        let added = self.marks.split_off(first);
        let mut unique = std::mem::take(&mut self.marks);
        for mut mark in added {
            mark.exprs_mut().into_iter().for_each(|expr| renumber_marks(expr, &new_indexes));
            let existing = unique.iter_mut().position(|existing| existing.is_same(&mark));
            new_indexes.push(existing.unwrap_or(unique.len()));
            match existing.map(|at| &mut unique[at].source) {
                Some(Some(source)) => {
                    source.is_compared |= mark.source.is_some_and(|own| own.is_compared);
                }
                Some(None) => {}
                None => unique.push(mark),
            }
        }
        self.marks = unique;
        if self.marks.len() == new_indexes.len() {
            return;
        }
        exprs.into_iter().for_each(|expr| renumber_marks(expr, &new_indexes));
        let in_windows = self.windows.iter_mut().flat_map(PendingWindow::exprs_mut);
        let pending_exprs = self.set_calls.iter_mut().map(|rows| &mut rows.array).chain(in_windows);
        pending_exprs.for_each(|expr| renumber_marks(expr, &new_indexes));
    }

    /// Restricts the pending subqueries from index `before` on to run only for rows where
    /// `condition` holds, as a `CASE` branch requires. Does nothing if the condition is volatile or
    /// reads the result of a window or set-returning function.
    pub(in crate::bind) fn guard_marks(&mut self, before: usize, condition: impl FnOnce() -> Expr) {
        if self.marks.len() == before {
            return;
        }
        let condition = condition();
        // A guard cannot use window or set-returning function results, because they are computed
        // after it.
        let is_available = |at: usize| !(WINDOW_COLUMN..AGGREGATE_COLUMN).contains(&at);
        if condition.is_volatile() || !condition.columns().all(is_available) {
            return;
        }
        for mark in self.marks[before..].iter_mut().filter(|mark| !mark.is_call_argument) {
            let inner = mark.guard.take();
            mark.guard = Some(Expr::and([condition.clone()].into_iter().chain(inner)));
        }
    }

    /// Flags the pending subqueries from index `before` on as
    /// [arguments](PendingMark::is_call_argument) of an aggregate, window or set-returning
    /// function, so that an enclosing `CASE` does not skip them.
    pub(super) fn flag_call_arguments(&mut self, before: usize) {
        self.marks[before..].iter_mut().for_each(|mark| mark.is_call_argument = true);
    }

    /// Fails with `0A000` if any bound subquery needs its result appended to the input row by a
    /// `Mark` node. Used for clauses whose input cannot be extended with more columns.
    pub(in crate::bind) fn reject_marks(&self) -> SqlResult<()> {
        let construct = match self.marks.first().map(|mark| &mark.kind) {
            None => return Ok(()),
            Some(MarkKind::In { .. }) => "IN with a subquery",
            Some(_) => "a correlated subquery",
        };
        Err(SqlError::unsupported(format_args!("{construct} in {}", self.clause)))
    }
}

/// Renumbers the subquery placeholders in `expr`, so that subquery `i` becomes `new_indexes[i]`.
fn renumber_marks(expr: &mut Expr, new_indexes: &[usize]) {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part
            && let Some(position) =
                index.checked_sub(MARK_COLUMN).and_then(|at| new_indexes.get(at))
        {
            *index = MARK_COLUMN + position;
        }
    });
}

impl PendingMark {
    /// Returns whether one evaluation can serve both subqueries, because they are copies of a key,
    /// or not volatile and identical apart from the numbering of their correlated parameters.
    fn is_same(&mut self, other: &PendingMark) -> bool {
        let values = |mark: &PendingMark| {
            mark.arguments.iter().map(|argument| argument.value.clone()).collect::<Vec<Expr>>()
        };
        let has_same_inputs = (self.ty, self.is_call_argument)
            == (other.ty, other.is_call_argument)
            && (&self.kind, &self.guard) == (&other.kind, &other.guard)
            && values(self) == values(other);
        if let (true, Some(own), Some(theirs)) = (has_same_inputs, &self.source, &other.source)
            && own.text == theirs.text
            && (own.is_compared || theirs.is_compared)
        {
            return true;
        }
        if !has_same_inputs
            || self.subquery.is_volatile()
            || values(self).iter().any(Expr::is_volatile)
        {
            return false;
        }
        let mut subquery = other.subquery.clone();
        let (mut own, mut others) = (Vec::new(), Vec::new());
        subquery.rewrite_exprs(&mut |expr| {
            expr.rewrite(&mut |part| {
                let argument = other.arguments.iter().position(|argument| argument.param == *part);
                if let Some(at) = argument {
                    *part = self.arguments[at].param.clone();
                }
            });
            others.push(expr.clone());
        });
        self.subquery.rewrite_exprs(&mut |expr| own.push(expr.clone()));
        self.subquery == subquery && own.iter().zip(&others).all(|(a, b)| a.is_identical(b))
    }

    /// Returns all expressions that are evaluated on the input row: correlated values, `IN` keys
    /// and the guard.
    pub(in crate::bind) fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let (mut all, others) = self.parts_mut();
        all.extend(others);
        all
    }

    /// Returns the expressions evaluated on the input row in two lists: the correlated values, and
    /// the `IN` keys with the guard.
    pub(in crate::bind) fn parts_mut(&mut self) -> (Vec<&mut Expr>, Vec<&mut Expr>) {
        let keys = match &mut self.kind {
            MarkKind::In { keys, .. } => keys.as_mut_slice(),
            MarkKind::Scalar | MarkKind::Exists => &mut [],
        };
        let arguments = self.arguments.iter_mut().map(|argument| &mut argument.value);
        (arguments.collect(), keys.iter_mut().chain(&mut self.guard).collect())
    }
}
