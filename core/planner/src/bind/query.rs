//! Binding of queries: `WITH`, set operations, `VALUES`, and the `ORDER BY`, `LIMIT` and locking
//! clauses that follow a query body.

use std::fmt;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::window::WindowFunction;
use basalt_expr::{CastContext, CompareOp, Expr};
use basalt_parser::{Exclusion, fold, with_ties};
use basalt_plan::logical::{SetKind, Shared, SortKey};
use basalt_plan::window::{Frame, FrameBound, FrameUnit, WindowCall, WindowKind, Windows};
use basalt_plan::{Logical, ResultColumn, RowLock, SubqueryKind};
use basalt_types::{Datum, SqlType};
use sqlparser::ast::{
    self, Cte, CteAsMaterialized, Fetch, LimitClause, LockType, NonBlock, OrderByKind, Query,
    SetExpr, SetOperator, SetQuantifier,
};

use super::scope::{Scope, ScopeColumn, ScopeTable};
use super::values::{ValuesRow, values_plan};
use super::{At, Binder, BoundSubquery, CommonTable, SUBQUERY_PARAM, SubqueryBody};

/// A bound query: its logical plan and its output columns.
#[derive(Clone, Debug)]
pub struct BoundQuery {
    pub plan: Logical,
    pub columns: Vec<ResultColumn>,
}

/// The clauses that follow a query body: `ORDER BY`, `LIMIT`, `OFFSET` and row locking.
#[derive(Clone, Copy, Default)]
pub(super) struct Ending<'q> {
    pub order: &'q [ast::OrderByExpr],
    pub limit: Option<&'q ast::Expr>,
    pub offset: Option<&'q ast::Expr>,
    /// Whether `WITH TIES` was specified, which also returns rows that sort equal to the last row.
    pub with_ties: bool,
    /// The locking clauses, such as `FOR UPDATE`.
    pub locks: &'q [ast::LockClause],
}

impl<'q> Ending<'q> {
    /// Returns the locking clauses that specify `SKIP LOCKED`.
    pub fn skipping(&self) -> impl Iterator<Item = &'q ast::LockClause> {
        self.locks.iter().filter(|lock| lock.nonblock == Some(NonBlock::SkipLocked))
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
            && self.limit.is_none()
            && self.offset.is_none()
            && self.skipping().next().is_none()
    }
}

impl Binder<'_> {
    /// Binds a query and resolves any output column of type `unknown` to `text`.
    pub fn query(&mut self, query: &Query) -> SqlResult<BoundQuery> {
        let mut bound = self.untyped_query(query)?;
        self.resolve_unknown(&mut bound)?;
        Ok(bound)
    }

    /// Binds a query and leaves untyped output columns as `unknown`, for the caller to coerce.
    pub(super) fn untyped_query(&mut self, query: &Query) -> SqlResult<BoundQuery> {
        self.deeper(|binder| {
            let before = binder.ctes.len();
            let bound = binder.query_with(query);
            binder.ctes.truncate(before);
            bound
        })
    }

    fn query_with(&mut self, query: &Query) -> SqlResult<BoundQuery> {
        self.with(query)?;
        for lock in &query.locks {
            if lock.nonblock == Some(NonBlock::SkipLocked) {
                self.touches.skips_locked = true;
                continue;
            }
            self.touches.fails_if_locked |= lock.nonblock.is_some();
            self.touches.locks_rows = Some(match lock.lock_type {
                LockType::Share => RowLock::Share,
                LockType::Update => RowLock::Update,
            });
        }
        if self.touches.skips_locked && self.touches.locks_rows.is_some() {
            return Err(SqlError::unsupported("SKIP LOCKED combined with another locking clause"));
        }
        let ending = ending(query)?;
        self.body(&query.body, ending)
    }

    /// Binds a query's `WITH` clause, if any, and brings its CTEs into scope. The caller removes
    /// them from `ctes` afterward.
    pub(super) fn with(&mut self, query: &Query) -> SqlResult<()> {
        let may_change = std::mem::take(&mut self.with_may_change);
        let Some(with) = &query.with else { return Ok(()) };
        let around = std::mem::replace(&mut self.in_with, true);
        let noted = self.common_tables(with, may_change);
        self.in_with = around;
        noted
    }

    fn common_tables(&mut self, with: &ast::With, may_change: bool) -> SqlResult<()> {
        for (at, cte) in with.cte_tables.iter().enumerate() {
            let name = fold(&cte.alias.name);
            if with.cte_tables[..at].iter().any(|other| fold(&other.alias.name) == name) {
                let message = format!("WITH query name \"{name}\" specified more than once");
                return Err(self.error_at(SqlState::DuplicateAlias, message, cte.alias.name.span));
            }
            let is_recursive = with.recursive && mentions(&cte.query, &name);
            let table = match changes_rows(&cte.query) {
                Some(change) => self.changing_table(cte, name, change, may_change, is_recursive)?,
                None => self.common_table(cte, name, is_recursive)?,
            };
            self.ctes.push(table);
        }
        Ok(())
    }

    /// Binds a read-only CTE. An uncorrelated one is also registered as a subquery of the
    /// statement, so that it can be materialized.
    fn common_table(
        &mut self,
        cte: &Cte,
        name: String,
        is_recursive: bool,
    ) -> SqlResult<CommonTable> {
        let around = std::mem::replace(&mut self.outermost, usize::MAX);
        let recursive = if is_recursive { self.recursive(cte, &name) } else { Ok(None) };
        let bound = match recursive {
            Ok(None) => self.cte(cte),
            Ok(Some(bound)) => Ok(bound),
            Err(error) => Err(error),
        };
        let outermost = self.outermost;
        self.outermost = outermost.min(around);
        let mut bound = bound?;
        let is_volatile = bound.plan.is_volatile();
        let depends = outermost < self.outer.len();
        let subquery = (!depends).then(|| {
            let (kind, body) = (SubqueryKind::Rows, SubqueryBody::Query(bound.plan.clone()));
            self.subqueries.push(BoundSubquery { kind, body, is_shared: false });
            self.subqueries.len() - 1
        });
        let most_inline = match cte.materialized {
            _ if is_volatile => 1,
            Some(CteAsMaterialized::Materialized) => 0,
            Some(CteAsMaterialized::NotMaterialized) => usize::MAX,
            None => 1,
        };
        let bound = Rc::new(bound);
        Ok(CommonTable {
            name,
            bound,
            outermost,
            is_volatile,
            subquery,
            has_rows: true,
            most_inline,
            uses: 0,
        })
    }

    /// Returns the plan and columns for a reference to the CTE at index `at`. Marks the CTE as
    /// materialized if the number of references or its volatility requires that.
    pub(super) fn use_common_table(&mut self, at: usize) -> SqlResult<BoundQuery> {
        // A reference from the top-level query is executed only once, so even a volatile CTE can be
        // inlined there. It then produces only as many rows as are consumed.
        let is_run_once = self.outer.is_empty() && !self.in_with && self.view_owner.is_none();
        let table = &mut self.ctes[at];
        table.uses += 1;
        self.outermost = self.outermost.min(table.outermost);
        let mut bound = BoundQuery::clone(&table.bound);
        match table.subquery {
            Some(subquery) => {
                if !table.has_rows {
                    let message =
                        format!("WITH query \"{}\" does not have a RETURNING clause", table.name);
                    return Err(SqlError::new(SqlState::FeatureNotSupported, message));
                }
                let known = &mut self.subqueries[subquery];
                known.is_shared |=
                    table.uses > table.most_inline || table.is_volatile && !is_run_once;
                if let SubqueryBody::Change { is_named, .. } = &mut known.body {
                    *is_named = true;
                }
                let columns = bound.columns.iter().map(|column| (column.name.clone(), column.ty));
                bound.plan = Logical::Shared(Shared {
                    param: SUBQUERY_PARAM + subquery,
                    name: table.name.clone(),
                    columns: columns.collect(),
                });
            }
            None if table.uses > 1 && table.is_volatile => {
                let what = "more than one reference to a volatile correlated WITH query";
                return Err(SqlError::unsupported(what));
            }
            None => {}
        }
        Ok(bound)
    }

    fn cte(&mut self, cte: &Cte) -> SqlResult<BoundQuery> {
        let mut bound = self.query(&cte.query)?;
        self.name_columns(cte, &mut bound)?;
        Ok(bound)
    }

    /// Renames the output columns of a CTE according to its column alias list.
    pub(super) fn name_columns(&self, cte: &Cte, bound: &mut BoundQuery) -> SqlResult<()> {
        let names: Vec<String> = cte.alias.columns.iter().map(|c| fold(&c.name)).collect();
        let name = fold(&cte.alias.name);
        rename(bound, format_args!("WITH query \"{name}\""), &names)
            .map_err(|error| self.at(error, cte.alias.name.span))
    }

    pub(super) fn body(&mut self, body: &SetExpr, ending: Ending<'_>) -> SqlResult<BoundQuery> {
        match body {
            SetExpr::Select(select) => self.select(select, ending),
            SetExpr::Query(query) if ending.is_empty() => self.untyped_query(query),
            SetExpr::Query(query) => {
                let bound = self.untyped_query(query)?;
                self.end_by_output(bound, ending, false)
            }
            SetExpr::Values(values) => {
                let bound = self.values(values)?;
                self.end_by_output(bound, ending, false)
            }
            SetExpr::SetOperation { .. } => {
                let bound = self.set_operations(body)?;
                self.end_by_output(bound, ending, true)
            }
            SetExpr::Table(_) => Err(SqlError::unsupported("TABLE in this position")),
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => {
                Err(SqlError::unsupported("a data-modifying statement inside a query"))
            }
        }
    }

    /// Binds a left-deep chain of set operations iteratively, so that a long chain cannot overflow
    /// the stack.
    fn set_operations(&mut self, body: &SetExpr) -> SqlResult<BoundQuery> {
        let mut steps = Vec::new();
        let mut first = body;
        while let SetExpr::SetOperation { left, op, set_quantifier, right } = first {
            steps.push((op, set_quantifier, right.as_ref()));
            first = left;
        }
        if steps.len() + self.depth > basalt_base::limits::EXPR_DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
        }
        let mut left = self.body(first, Ending::default())?;
        while let Some((op, quantifier, right)) = steps.pop() {
            let right = self.deeper(|binder| binder.body(right, Ending::default()))?;
            left = self.set_operation(*op, *quantifier, left, right)?;
        }
        Ok(left)
    }

    pub(super) fn set_operation(
        &mut self,
        op: SetOperator,
        quantifier: SetQuantifier,
        mut left: BoundQuery,
        mut right: BoundQuery,
    ) -> SqlResult<BoundQuery> {
        let (kind, name) = match op {
            SetOperator::Union => (SetKind::Union, "UNION"),
            SetOperator::Intersect => (SetKind::Intersect, "INTERSECT"),
            SetOperator::Except => (SetKind::Except, "EXCEPT"),
            SetOperator::Minus => return Err(SqlError::unsupported("MINUS")),
        };
        let all = match quantifier {
            SetQuantifier::All => true,
            SetQuantifier::Distinct | SetQuantifier::None => false,
            _ => return Err(SqlError::unsupported("a set operation BY NAME")),
        };
        if left.columns.len() != right.columns.len() {
            let message = format!("each {name} query must have the same number of columns");
            return Err(SqlError::new(SqlState::SyntaxError, message));
        }
        let types = left.columns.iter().zip(&right.columns);
        let mut common = Vec::with_capacity(left.columns.len());
        for (l, r) in types {
            common.push(basalt_expr::overload::common_type(name, &[l.ty, r.ty])?);
        }
        for (index, ty) in common.into_iter().enumerate() {
            self.convert(&mut left, index, ty, -1, CastContext::Implicit)?;
            self.convert(&mut right, index, ty, -1, CastContext::Implicit)?;
            let column = &mut left.columns[index];
            if column.typmod != right.columns[index].typmod {
                column.typmod = -1;
            }
            column.origin = None;
        }
        let plan = Logical::SetOperation {
            kind,
            all,
            left: Box::new(left.plan),
            right: Box::new(right.plan),
        };
        Ok(BoundQuery { plan, columns: left.columns })
    }

    fn values(&mut self, values: &ast::Values) -> SqlResult<BoundQuery> {
        let scope = Scope::default();
        let mut rows = Vec::with_capacity(values.rows.len());
        for row in &values.rows {
            super::select::check_target_count(row.content.len())?;
            let mut at = At::new(&scope, "VALUES");
            rows.push(ValuesRow::new(self.exprs(&row.content, &mut at)?, &mut at));
        }
        let has_marks = rows.iter().any(ValuesRow::has_marks);
        let width = rows.first().map_or(0, |row| row.exprs.len());
        if rows.iter().any(|row| row.exprs.len() != width) {
            return Err(SqlError::new(
                SqlState::SyntaxError,
                "VALUES lists must all be the same length",
            ));
        }
        let mut columns = Vec::with_capacity(width);
        for index in 0..width {
            let mut cells: Vec<&mut Expr> =
                rows.iter_mut().map(|row| &mut row.exprs[index]).collect();
            // A column can stay `unknown` only in a plain `Values` node, where its literals can be
            // coerced later.
            let ty = if !has_marks && cells.iter().all(|cell| cell.ty() == SqlType::Unknown) {
                SqlType::Unknown
            } else {
                self.exprs.unify("VALUES", &mut cells)?
            };
            let name = format!("column{}", index + 1);
            columns.push(ResultColumn { name, ty, typmod: -1, origin: None });
        }
        Ok(BoundQuery { plan: values_plan(width, rows), columns })
    }

    /// Applies `ORDER BY`, `LIMIT` and `OFFSET` to a bound query. The sort keys can refer only to
    /// its output columns.
    fn end_by_output(
        &mut self,
        mut bound: BoundQuery,
        ending: Ending<'_>,
        is_set_operation: bool,
    ) -> SqlResult<BoundQuery> {
        if ending.skipping().next().is_some() {
            return Err(SqlError::unsupported("SKIP LOCKED on a relation that is not a table"));
        }
        if !ending.order.is_empty() {
            self.resolve_unknown(&mut bound)?;
            let scope = output_scope(&bound);
            let mut keys = Vec::with_capacity(ending.order.len());
            for key in ending.order {
                let item = bare(&key.expr);
                let expr = match self.output_position(item, &bound.columns, "ORDER BY")? {
                    Some(index) => column_expr(&bound.columns, index),
                    None if is_set_operation && !matches!(item, ast::Expr::Identifier(_)) => {
                        return Err(SqlError::new(
                            SqlState::FeatureNotSupported,
                            "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                        )
                        .with_detail(
                            "Only result column names can be used, not expressions or functions.",
                        )
                        .with_hint(
                            "Add the expression/function to every SELECT, or move the UNION into a FROM clause.",
                        ));
                    }
                    None => {
                        let mut at = At::new(&scope, "ORDER BY");
                        let expr = self.expr(&key.expr, &mut at)?;
                        at.no_marks()?;
                        expr
                    }
                };
                keys.push(super::select::sort_key(expr, key)?);
            }
            bound.plan = Logical::Sort { input: Box::new(bound.plan), keys };
        }
        let scope = if is_set_operation { Scope::default() } else { output_scope(&bound) };
        bound.plan = self.row_counts(ending, &scope)?.over(bound.plan)?;
        Ok(bound)
    }

    /// Binds `LIMIT` and `OFFSET`. `scope` is used only to reject references to the query's
    /// columns.
    pub(super) fn row_counts(&mut self, ending: Ending<'_>, scope: &Scope) -> SqlResult<RowCounts> {
        let limit = self.row_count(ending.limit, "LIMIT", scope)?;
        let offset = self.row_count(ending.offset, "OFFSET", scope)?;
        let last = match (&limit, &offset) {
            (Some(limit), Some(offset)) if ending.with_ties => {
                Some(self.exprs.binary("+", limit.clone(), offset.clone())?)
            }
            (Some(limit), None) if ending.with_ties => Some(limit.clone()),
            _ => None,
        };
        Ok(RowCounts { limit, offset, last })
    }

    /// Binds a row count such as the argument of `LIMIT` and coerces it to `bigint`. Returns `None`
    /// if `expr` is `None`, and `42P10` if it references a column of `scope`.
    pub(super) fn row_count(
        &mut self,
        expr: Option<&ast::Expr>,
        clause: &'static str,
        scope: &Scope,
    ) -> SqlResult<Option<Expr>> {
        let Some(expr) = expr else { return Ok(None) };
        let mut at = At::new(scope, clause);
        let bound = self.expr(expr, &mut at)?;
        if let Some((_, span)) = at.columns.first() {
            let message = format!("argument of {clause} must not contain variables");
            return Err(self.error_at(SqlState::InvalidColumnReference, message, *span));
        }
        at.no_marks()?;
        let from = bound.ty();
        let int8 = self.exprs.coerce(bound, SqlType::Int8, -1, CastContext::Assignment);
        int8.map(Some).map_err(|error| {
            if error.state != SqlState::CannotCoerce {
                return error;
            }
            let message = format!(
                "argument of {clause} must be type bigint, not type {}",
                from.info().sql_name
            );
            SqlError::new(SqlState::DatatypeMismatch, message)
        })
    }

    /// Returns the zero-based index of the output column that an `ORDER BY` or `GROUP BY` item
    /// selects by position, or `None` if the item is not a constant.
    ///
    /// # Errors
    /// `42601` for a non-integer constant, `42P10` for a position out of range.
    pub(super) fn output_position(
        &mut self,
        item: &ast::Expr,
        columns: &[ResultColumn],
        clause: &str,
    ) -> SqlResult<Option<usize>> {
        let (is_negative, constant) = signed(item);
        let ast::Expr::Value(value) = constant else { return Ok(None) };
        let position = match &value.value {
            ast::Value::Placeholder(_) => return Ok(None),
            ast::Value::Number(digits, _) => {
                let sign = if is_negative { "-" } else { "" };
                format!("{sign}{digits}").parse::<i32>().ok()
            }
            // PostgreSQL folds a minus sign only into numeric literals, so any other negated
            // literal is an expression.
            _ if !std::ptr::eq(constant, item) => return Ok(None),
            _ => None,
        };
        let Some(position) = position else {
            let message = format!("non-integer constant in {clause}");
            return Err(self.error_at(SqlState::SyntaxError, message, value.span));
        };
        match usize::try_from(position) {
            Ok(at) if (1..=columns.len()).contains(&at) => Ok(Some(at - 1)),
            _ => Err(self.error_at(
                SqlState::InvalidColumnReference,
                format!("{clause} position {position} is not in select list"),
                value.span,
            )),
        }
    }

    /// Coerces every output column of type `unknown` to `text`.
    pub(super) fn resolve_unknown(&mut self, bound: &mut BoundQuery) -> SqlResult<()> {
        for index in 0..bound.columns.len() {
            if bound.columns[index].ty == SqlType::Unknown {
                self.convert(bound, index, SqlType::Text, -1, CastContext::Implicit)?;
            }
        }
        Ok(())
    }

    /// Coerces output column `index` of a query to `ty`, adding a projection if necessary.
    pub(super) fn convert(
        &mut self,
        bound: &mut BoundQuery,
        index: usize,
        ty: SqlType,
        typmod: i32,
        context: CastContext,
    ) -> SqlResult<()> {
        let column = &bound.columns[index];
        if column.ty == ty && (typmod == -1 || typmod == column.typmod) {
            return Ok(());
        }
        if column.ty == SqlType::Unknown && self.convert_inside(&mut bound.plan, index, ty)? {
            bound.columns[index].ty = ty;
        } else {
            let input = std::mem::replace(&mut bound.plan, Logical::one_row());
            let mut exprs: Vec<Expr> =
                (0..bound.columns.len()).map(|at| column_expr(&bound.columns, at)).collect();
            let taken = std::mem::replace(&mut exprs[index], Expr::bool(true));
            exprs[index] = self.exprs.coerce(taken, ty, typmod, context)?;
            bound.plan = Logical::Project { input: Box::new(input), exprs };
            let column = &mut bound.columns[index];
            (column.ty, column.typmod, column.origin) = (ty, typmod, None);
        }
        Ok(())
    }

    /// Coerces an `unknown` output column in the plan node that produces it, so that its literal or
    /// parameter takes the type `ty` directly. Returns false if that node cannot be found.
    fn convert_inside(&mut self, plan: &mut Logical, index: usize, ty: SqlType) -> SqlResult<bool> {
        let mut cells: Vec<&mut Expr> = match plan {
            Logical::Project { exprs, .. } => vec![&mut exprs[index]],
            Logical::Values { rows, .. } => rows.iter_mut().map(|row| &mut row[index]).collect(),
            Logical::Limit { input, .. } | Logical::Distinct { input, .. } => {
                return self.convert_inside(input, index, ty);
            }
            Logical::Sort { input, keys } => {
                for key in keys.iter_mut() {
                    key.expr.rewrite(&mut |e| {
                        if let Expr::Column { index: at, ty: known, .. } = e
                            && *at == index
                        {
                            *known = ty;
                        }
                    });
                }
                return self.convert_inside(input, index, ty);
            }
            _ => return Ok(false),
        };
        if let [Expr::Column { index, ty: SqlType::Unknown, .. }] = cells.as_slice() {
            let inner = *index;
            let Logical::Project { input, exprs } = plan else { return Ok(false) };
            let done = self.convert_inside(input, inner, ty)?;
            if done {
                for expr in exprs {
                    if let Expr::Column { index, ty: known, .. } = expr
                        && *index == inner
                    {
                        *known = ty;
                    }
                }
            }
            return Ok(done);
        }
        for cell in &mut cells {
            let taken = std::mem::replace(*cell, Expr::bool(true));
            **cell = self.exprs.coerce(taken, ty, -1, CastContext::Implicit)?;
        }
        Ok(true)
    }
}

/// Strips the enclosing parentheses from an expression, so that `ORDER BY (1)` means `ORDER BY 1`.
pub(super) fn bare(mut expr: &ast::Expr) -> &ast::Expr {
    while let ast::Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// Strips leading minus signs and parentheses from an expression. Returns whether the number of
/// signs is odd, and the remaining operand.
fn signed(expr: &ast::Expr) -> (bool, &ast::Expr) {
    let mut is_negative = false;
    let mut expr = bare(expr);
    while let ast::Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr: operand } = expr {
        is_negative = !is_negative;
        expr = bare(operand);
    }
    (is_negative, expr)
}

/// The bound `LIMIT` and `OFFSET` of a query.
pub(super) struct RowCounts {
    limit: Option<Expr>,
    offset: Option<Expr>,
    /// For `WITH TIES`, the highest rank to return: the limit plus the offset.
    last: Option<Expr>,
}

impl RowCounts {
    /// Returns whether the limit has `WITH TIES`.
    pub fn has_ties(&self) -> bool {
        self.last.is_some()
    }

    /// Returns `plan` with the limit and offset applied.
    pub fn over(self, plan: Logical) -> SqlResult<Logical> {
        let RowCounts { limit, offset, last } = self;
        if let (Some(limit), Some(last)) = (&limit, last) {
            return rows_with_ties(plan, limit, offset, last);
        }
        if limit.is_none() && offset.is_none() {
            return Ok(plan);
        }
        Ok(Logical::Limit { input: Box::new(plan), limit, offset })
    }
}

/// Implements `WITH TIES` on a sorted plan: keeps the rows whose `rank()` is at most `max_rank`,
/// then skips `offset` rows.
fn rows_with_ties(
    plan: Logical,
    limit: &Expr,
    offset: Option<Expr>,
    last: Expr,
) -> SqlResult<Logical> {
    let Some(keys) = sort_keys(&plan).map(<[SortKey]>::to_vec) else {
        let message = "WITH TIES cannot be specified without ORDER BY clause";
        return Err(SqlError::new(SqlState::SyntaxError, message));
    };
    if !keys.iter().all(|key| matches!(key.expr, Expr::Column { .. })) {
        return Err(SqlError::unsupported("WITH TIES with this ORDER BY clause"));
    }
    let columns: Vec<Expr> =
        plan.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty)).collect();
    let rank = WindowCall {
        kind: WindowKind::Function(WindowFunction::Rank),
        args: Vec::new(),
        filter: None,
        frame: Frame {
            unit: FrameUnit::Rows,
            start: FrameBound::Unbounded,
            end: FrameBound::Unbounded,
            exclusion: Exclusion::Nothing,
        },
        ty: SqlType::Int8,
    };
    let windows = Windows { partition: Vec::new(), order: keys.clone(), calls: vec![rank] };
    let ranked = Logical::Window { input: Box::new(plan), windows };
    let at_most = |left: Expr, right: Expr| Expr::Compare {
        op: CompareOp::Le,
        left: Box::new(left),
        right: Box::new(right),
    };
    let one = Expr::constant(Datum::Int8(1), SqlType::Int8);
    let conditions = vec![
        at_most(one, limit.clone()),
        at_most(Expr::column(columns.len(), SqlType::Int8), last),
    ];
    let kept = Logical::Filter { input: Box::new(ranked), conditions };
    let mut rows = Logical::Sort { input: Box::new(kept), keys };
    if offset.is_some() {
        rows = Logical::Limit { input: Box::new(rows), limit: None, offset };
    }
    Ok(Logical::Project { input: Box::new(rows), exprs: columns })
}

/// Returns the sort keys of a plan that ends in a `Sort`, looking through `Distinct`.
fn sort_keys(plan: &Logical) -> Option<&[SortKey]> {
    match plan {
        Logical::Sort { keys, .. } => Some(keys),
        Logical::Distinct { input, .. } => sort_keys(input),
        _ => None,
    }
}

/// Returns a reference to column `index` of a row with the given columns.
pub(super) fn column_expr(columns: &[ResultColumn], index: usize) -> Expr {
    Expr::Column { index, ty: columns[index].ty, typmod: columns[index].typmod }
}

/// Returns a scope with a query's output columns and no table name.
fn output_scope(bound: &BoundQuery) -> Scope {
    let columns = bound.columns.iter().map(|column| ScopeColumn {
        name: column.name.clone(),
        ty: column.ty,
        typmod: column.typmod,
        origin: column.origin,
        shy: false,
    });
    Scope { columns: columns.collect(), tables: Vec::new(), star: Vec::new() }
}

/// Returns the scope of a subquery used as the table `name`. An empty name adds no qualifier.
pub(super) fn table_scope(bound: &BoundQuery, name: &str) -> Scope {
    let mut scope = output_scope(bound);
    scope.star = (0..scope.columns.len()).collect();
    if !name.is_empty() {
        scope.tables.push(ScopeTable {
            name: name.to_owned(),
            count: bound.columns.len(),
            ..ScopeTable::default()
        });
    }
    scope
}

/// Renames the leading output columns according to an alias list. Returns `42P10` if there are more
/// names than columns, with `subject` naming the table or CTE in the message.
pub(super) fn rename(
    bound: &mut BoundQuery,
    what: fmt::Arguments<'_>,
    names: &[String],
) -> SqlResult<()> {
    let available = bound.columns.len();
    if names.len() > available {
        let message = format!(
            "{what} has {available} columns available but {} columns specified",
            names.len()
        );
        return Err(SqlError::new(SqlState::InvalidColumnReference, message));
    }
    for (column, name) in bound.columns.iter_mut().zip(names) {
        column.name.clone_from(name);
    }
    Ok(())
}

fn ending(query: &Query) -> SqlResult<Ending<'_>> {
    refuse_extras(query)?;
    let mut ending = Ending { locks: &query.locks, ..Ending::default() };
    if let Some(order) = &query.order_by {
        match &order.kind {
            OrderByKind::Expressions(keys) => ending.order = keys,
            OrderByKind::All(_) => return Err(SqlError::unsupported("ORDER BY ALL")),
        }
    }
    match &query.limit_clause {
        None => {}
        Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
            let tied = limit.as_ref().and_then(with_ties);
            ending.with_ties = tied.is_some();
            ending.limit = tied.or(limit.as_ref());
            ending.offset = offset.as_ref().map(|offset| &offset.value);
        }
        Some(LimitClause::LimitOffset { .. }) => return Err(SqlError::unsupported("LIMIT BY")),
        Some(LimitClause::OffsetCommaLimit { .. }) => {
            return Err(SqlError::new(SqlState::SyntaxError, "LIMIT #,# syntax is not supported")
                .with_hint("Use separate LIMIT and OFFSET clauses."));
        }
    }
    if let Some(Fetch { with_ties, percent, quantity }) = &query.fetch {
        if *percent {
            return Err(SqlError::new(
                SqlState::SyntaxError,
                "syntax error at or near \"PERCENT\"",
            ));
        }
        ending.with_ties = *with_ties;
        static ONE: std::sync::LazyLock<ast::Expr> = std::sync::LazyLock::new(|| {
            ast::Expr::value(ast::Value::Number("1".to_owned(), false))
        });
        ending.limit = Some(quantity.as_ref().unwrap_or(&ONE));
    }
    Ok(ending)
}

fn refuse_extras(query: &Query) -> SqlResult<()> {
    if query.for_clause.is_some()
        || query.settings.is_some()
        || query.format_clause.is_some()
        || !query.pipe_operators.is_empty()
    {
        return Err(SqlError::unsupported("this clause of a query"));
    }
    Ok(())
}

/// Returns the `INSERT`, `UPDATE` or `DELETE` that is the body of a CTE, or `None` for any other
/// body.
pub(super) fn changes_rows(query: &Query) -> Option<&ast::Statement> {
    match &*query.body {
        SetExpr::Insert(change) | SetExpr::Update(change) | SetExpr::Delete(change) => Some(change),
        _ => None,
    }
}

/// Returns whether `name` occurs as a word in the query's text. This overapproximates whether the
/// query references a table of that name.
fn mentions(query: &Query, name: &str) -> bool {
    let text = query.to_string().to_lowercase();
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name)
}
