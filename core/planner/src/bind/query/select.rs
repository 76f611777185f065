//! Binding of `SELECT`.
//!
//! The plan nodes above the `FROM` clause are, from bottom to top: `Filter` (`WHERE`), `Aggregate`,
//! `Filter` (`HAVING`), `Project` (the select list, then extra sort keys), `Distinct`, `Sort`,
//! `Project` (volatile columns), `LockRows`, `Limit`, and `Project` (drops the extra sort keys). A
//! node is omitted if the query does not need it.

use std::collections::BTreeMap;

use basalt_ast::{
    self as ast, Access, Distinct, Ident, QualifiedName, Select, SelectItem, Span, Star,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr};
use basalt_plan::logical::{AggregateCall, LogicalAggregate, SortKey};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;
use basalt_types::collation::Collation;
use basalt_types::stored_tree::Dependency;

use super::aggregate::Grouping;
use super::group_by::GroupBy;
use super::{
    BoundLimit, BoundQuery, QueryModifiers, SelectList, check_target_count, column_expr, sort_key,
};
use crate::bind::expr::set_returning::series_in_from;
use crate::bind::expr::window::PendingWindow;
use crate::bind::scope::Scope;
use crate::bind::{Binder, ExprBinder};
use crate::optimizer::LateProjection;

/// A key of `ORDER BY` or `DISTINCT ON`: the index of an output column, or an expression over the
/// input.
enum OrderItem {
    Output(usize),
    Expr(Expr),
}

impl OrderItem {
    fn expr_mut(&mut self) -> Option<&mut Expr> {
        match self {
            OrderItem::Expr(expr) => Some(expr),
            OrderItem::Output(_) => None,
        }
    }
}

/// The bound `DISTINCT` clause of a `SELECT`.
enum DistinctClause {
    None,
    /// Plain `DISTINCT`, which compares all output columns.
    Rows,
    /// `DISTINCT` with row constructors in the select list, which are compared field by field.
    Fields(Vec<OrderItem>),
    /// `DISTINCT ON`, which keeps the first row for each value of these keys.
    On(Vec<OrderItem>),
}

impl DistinctClause {
    fn items_mut(&mut self) -> &mut [OrderItem] {
        match self {
            DistinctClause::On(items) | DistinctClause::Fields(items) => items,
            DistinctClause::None | DistinctClause::Rows => &mut [],
        }
    }
}

impl Binder<'_> {
    pub(in crate::bind) fn select(
        &mut self,
        select: &Select,
        modifiers: QueryModifiers<'_>,
    ) -> SqlResult<BoundQuery> {
        if let Some(select) = series_in_from(select)
            && !self.has_user_overload(&QualifiedName::plain("generate_series"))
        {
            return self.select(&select, modifiers);
        }
        let (mut plan, scope) = self.table_list(&select.from)?;
        let locks_rows = self.check_locking(&scope, modifiers)?;
        if let Some(condition) = &select.selection {
            plan = self.filter(plan, &scope, condition, "WHERE")?;
        }
        let mut at = ExprBinder::new(&scope, "SELECT");
        (at.aggregates, at.allows_marks) = (Some(Vec::new()), true);
        at.named_windows = &select.windows;
        let compares_exprs = !select.group_by.is_empty() || select.distinct.is_some();
        at.known_subqueries = compares_exprs.then(Vec::new);
        self.check_windows(&at)?;
        let mut outputs = self.select_list(&select.projection, &mut at)?;
        let mut group_by = self.group_by(select, &outputs, &mut at)?;
        let mut having = match &select.having {
            Some(having) => {
                at.clause = "HAVING";
                Some(self.condition(having, &mut at)?)
            }
            None => None,
        };
        at.clause = "ORDER BY";
        let mut order = self.order_items(modifiers.order, &outputs, &mut at)?;
        let mut distinct = self.distinct_clause(select, &outputs, &mut at)?;
        let is_distinct = !matches!(distinct, DistinctClause::None);
        let items = order.iter_mut().map(|(item, _)| item).chain(distinct.items_mut());
        let extra_exprs = items.filter_map(OrderItem::expr_mut);
        let mut exprs: Vec<&mut Expr> =
            outputs.exprs.iter_mut().chain(&mut having).chain(extra_exprs).collect();
        let mut calls = at.aggregates.take().unwrap_or_default();
        let mut grouping_calls = std::mem::take(&mut at.groupings);
        let below_aggregate = group_by.iter_mut().flat_map(|by| &mut by.keys);
        let below_aggregate =
            below_aggregate.chain(calls.iter_mut().flat_map(AggregateCall::exprs_mut));
        let mut direct = std::mem::take(&mut at.direct_arguments);
        let below_aggregate =
            below_aggregate.chain(grouping_calls.iter_mut().flatten()).chain(&mut direct);
        at.dedup_marks(0, exprs.iter_mut().map(|expr| &mut **expr).chain(below_aggregate));
        let is_grouped = group_by.is_some() || !calls.is_empty() || !grouping_calls.is_empty();
        let unlockable = [
            (is_distinct, "DISTINCT clause"),
            (group_by.is_some(), "GROUP BY clause"),
            (select.having.is_some(), "HAVING clause"),
            (is_grouped, "aggregate functions"),
            (!at.windows.is_empty(), "window functions"),
            (!at.set_calls.is_empty(), "set-returning functions in the target list"),
        ];
        if let Some((_, construct)) = unlockable.iter().find(|(is_present, _)| *is_present) {
            self.reject_locking_with(construct)?;
        }
        if is_grouped || select.having.is_some() {
            let by = group_by.unwrap_or_default();
            let grouping = Grouping {
                scope: &scope,
                group_by: by,
                aggregate_count: calls.len(),
                grouping_calls,
                variants: BTreeMap::new(),
            };
            plan = group(plan, grouping, calls, direct, &mut exprs, &mut at).map_err(
                |(error, column)| match at
                    .column_refs
                    .iter()
                    .find(|(index, _)| Some(*index) == column)
                {
                    Some((_, span)) => self.with_position(error, *span),
                    None => error,
                },
            )?;
        }
        drop(exprs);
        for table in &at.grouped_tables {
            self.record_dependency(Dependency::PrimaryKey(*table));
        }
        let set_count = at.expanded_column_count();
        let items = order.iter_mut().map(|(item, _)| item).chain(distinct.items_mut());
        let extra_exprs = items.filter_map(OrderItem::expr_mut);
        plan = at.attach_subplans_with_having(
            plan,
            having,
            outputs.exprs.iter_mut().chain(extra_exprs),
        );
        self.distinct_before_sets(&mut plan, set_count, &outputs, &order, &mut distinct)?;
        let limit = self.limit_and_offset(modifiers, &scope)?;
        self.project(plan, outputs, order, distinct, locks_rows, limit)
    }

    /// Binds `condition` against `scope` and returns `plan` filtered by it. Subqueries that must
    /// run per row are added below the filter as mark joins. `clause` names the clause, such as
    /// `WHERE`, in error messages.
    pub(in crate::bind) fn filter(
        &mut self,
        plan: Logical,
        scope: &Scope,
        condition: &ast::Expr,
        clause: &'static str,
    ) -> SqlResult<Logical> {
        let mut at = ExprBinder::new(scope, clause);
        at.allows_marks = true;
        let mut condition = self.condition(condition, &mut at)?;
        let input = Box::new(at.attach_subplans(plan, [&mut condition]));
        Ok(Logical::Filter { input, conditions: condition.conjuncts() })
    }

    fn project(
        &mut self,
        plan: Logical,
        outputs: SelectList,
        order: Vec<(OrderItem, &ast::OrderByExpr)>,
        distinct: DistinctClause,
        locks_rows: bool,
        limit: BoundLimit,
    ) -> SqlResult<BoundQuery> {
        let SelectList { mut exprs, columns, .. } = outputs;
        let width = exprs.len();
        let may_defer =
            !order.is_empty() && matches!(distinct, DistinctClause::None | DistinctClause::On(_));
        let mut keys = Vec::with_capacity(order.len());
        for (item, order_by) in order {
            let index = match item {
                OrderItem::Output(index) => {
                    self.unknown_to_text(&mut exprs[index])?;
                    index
                }
                OrderItem::Expr(expr) => {
                    let is_selected = match &distinct {
                        DistinctClause::Rows => exprs.contains(&expr),
                        DistinctClause::Fields(items) => items.iter().any(|item| match item {
                            OrderItem::Output(index) => exprs[*index] == expr,
                            OrderItem::Expr(field) => *field == expr,
                        }),
                        DistinctClause::None | DistinctClause::On(_) => true,
                    };
                    if !is_selected {
                        return Err(SqlError::new(
                            SqlState::InvalidColumnReference,
                            "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                        ));
                    }
                    check_target_count(exprs.len())?;
                    find_or_append(expr, &mut exprs)
                }
            };
            keys.push(self.output_sort_key(&exprs, index, order_by)?);
        }
        let (all_distinct, distinct_on_columns) = match distinct {
            DistinctClause::None => (false, None),
            DistinctClause::Rows => (true, None),
            DistinctClause::On(items) | DistinctClause::Fields(items) => {
                (false, Some(self.distinct_on(items, &mut exprs, &mut keys)?))
            }
        };
        move_collations_to_outputs(&mut keys, &mut exprs);
        let total = exprs.len();
        check_target_count(total)?;
        // One `*` can stand for over a thousand columns.
        basalt_fiber::preemption::retain(total * (size_of::<Expr>() + size_of::<ResultColumn>()));
        let columns: Vec<ResultColumn> = columns
            .into_iter()
            .zip(&exprs)
            .map(|(column, expr)| ResultColumn { ty: expr.ty(), typmod: expr.typmod(), ..column })
            .collect();
        let mut late = None;
        // One internal statement can read and lock the rows if no user code runs in between. A
        // volatile routine must run first, as in PostgreSQL, so that the rows it changes are
        // omitted. So must `nextval`, which also runs for the rows that are skipped.
        let calls_after_locking = locks_rows
            && exprs.iter().any(Expr::calls_user_code)
            && !exprs
                .iter()
                .any(|expr| self.calls_volatile_routine(expr) || expr.has_side_effects());
        if may_defer || calls_after_locking {
            let mut is_late: Vec<bool> = exprs.iter().map(Expr::is_volatile).collect();
            let compared = keys.iter().flat_map(|key| key.expr.columns());
            compared
                .chain(distinct_on_columns.iter().flatten().copied())
                .for_each(|at| is_late[at] = false);
            if is_late.contains(&true) {
                let (first, second) =
                    LateProjection::split(exprs, &is_late, &plan.types(), Vec::new());
                (exprs, late) = (first, Some(second));
            }
        }
        let mut plan = Logical::Project { input: Box::new(plan), exprs };
        if all_distinct {
            plan =
                Logical::Distinct { input: Box::new(plan), columns: (0..total).collect(), rows: 0 };
        }
        if !keys.is_empty() {
            plan = Logical::Sort { input: Box::new(plan), keys };
        }
        if let Some(columns) = distinct_on_columns {
            plan = Logical::Distinct { input: Box::new(plan), columns, rows: 0 };
        }
        let has_ties = limit.has_ties();
        if let Some(late) = late.take_if(|_| !has_ties && !calls_after_locking) {
            plan = late.apply(plan);
        }
        plan = if locks_rows { self.lock_and_limit(plan, limit)? } else { limit.apply(plan)? };
        if let Some(late) = late {
            plan = late.apply(plan);
        }
        if total > width {
            let exprs = (0..width).map(|index| column_expr(&columns, index)).collect();
            plan = Logical::Project { input: Box::new(plan), exprs };
        }
        Ok(BoundQuery { plan, columns })
    }

    /// Applies and clears `DISTINCT ON` below the set-returning functions that compute the last
    /// `set_count` columns of `plan`. PostgreSQL does so if the query is sorted, and not by a set.
    fn distinct_before_sets(
        &mut self,
        mut plan: &mut Logical,
        set_count: usize,
        outputs: &SelectList,
        order: &[(OrderItem, &ast::OrderByExpr)],
        distinct: &mut DistinctClause,
    ) -> SqlResult<()> {
        let DistinctClause::On(items) = distinct else { return Ok(()) };
        let width = plan.width() - set_count;
        let value = |item: &OrderItem| match item {
            OrderItem::Output(index) => outputs.exprs[*index].clone(),
            OrderItem::Expr(expr) => expr.clone(),
        };
        let mut compared = items.iter().chain(order.iter().map(|(item, _)| item)).map(value);
        if set_count == 0
            || order.is_empty()
            || compared.any(|key| key.columns().any(|at| at >= width))
        {
            return Ok(());
        }
        while plan.width() > width {
            plan = plan.inputs_mut().into_iter().next().expect("a set has an input");
        }
        let types = plan.types().into_iter().enumerate();
        let kept: Vec<Expr> = types.map(|(at, ty)| Expr::column(at, ty)).collect();
        let (mut exprs, mut keys) = (kept.clone(), Vec::new());
        let items = items.iter().map(|item| self.exprs.output(value(item)).map(OrderItem::Expr));
        let items = items.collect::<SqlResult<_>>()?;
        for (item, order_by) in order {
            let index = find_or_append(self.exprs.output(value(item))?, &mut exprs);
            keys.push(self.output_sort_key(&exprs, index, order_by)?);
        }
        let columns = self.distinct_on(items, &mut exprs, &mut keys)?;
        let input = Box::new(std::mem::replace(plan, Logical::one_row()));
        let sorted = Logical::Sort { input: Box::new(Logical::Project { input, exprs }), keys };
        let input = Box::new(Logical::Distinct { input: Box::new(sorted), columns, rows: 0 });
        (*plan, *distinct) = (Logical::Project { input, exprs: kept }, DistinctClause::None);
        Ok(())
    }

    /// Returns the column `index` of the projection `exprs`, with the collation by which it sorts.
    fn sorted_output(&self, exprs: &[Expr], index: usize) -> Expr {
        let column = output_column(exprs, index);
        if self.exprs.column_type(column.ty()) == column.ty() {
            return column;
        }
        let sorted = self.exprs.with_default_collation(exprs[index].clone());
        // A string that is computed from a `name` has the collation `C`.
        column.with_collation(sorted.ty().collation().or(Some(Collation::c())))
    }

    /// Builds the sort key of `item`, which stands for the column `index` of the projection
    /// `exprs`.
    fn output_sort_key(
        &self,
        exprs: &[Expr],
        index: usize,
        item: &ast::OrderByExpr,
    ) -> SqlResult<SortKey> {
        sort_key(&self.exprs, self.sorted_output(exprs, index), item)
    }

    /// Resolves the `DISTINCT ON` keys `items` to indexes in the projection `exprs`, adding
    /// expressions to it as needed, and returns these indexes. Also appends to the sort `keys` any
    /// that `ORDER BY` does not include.
    ///
    /// # Errors
    /// `42P10` if the keys do not match the leading `ORDER BY` expressions.
    fn distinct_on(
        &mut self,
        items: Vec<OrderItem>,
        exprs: &mut Vec<Expr>,
        keys: &mut Vec<SortKey>,
    ) -> SqlResult<Vec<usize>> {
        let mut columns = Vec::with_capacity(items.len());
        for item in items {
            let column = match item {
                OrderItem::Output(index) => {
                    self.unknown_to_text(&mut exprs[index])?;
                    index
                }
                OrderItem::Expr(expr) => find_or_append(expr, exprs),
            };
            if !columns.contains(&column) {
                columns.push(column);
            }
        }
        let sorted: Vec<usize> = keys.iter().flat_map(|key| key.expr.columns()).collect();
        let first = sorted.iter().take_while(|at| columns.contains(at)).count();
        let missing: Vec<usize> =
            columns.iter().copied().filter(|at| !sorted[..first].contains(at)).collect();
        if first < sorted.len() && !missing.is_empty() {
            let message = "SELECT DISTINCT ON expressions must match initial ORDER BY expressions";
            return Err(SqlError::new(SqlState::InvalidColumnReference, message));
        }
        keys.extend(missing.into_iter().map(|at| SortKey {
            expr: self.sorted_output(exprs, at),
            descending: false,
            nulls_first: false,
        }));
        Ok(columns)
    }

    fn distinct_clause(
        &mut self,
        select: &Select,
        outputs: &SelectList,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<DistinctClause> {
        let items = match &select.distinct {
            None => return Ok(DistinctClause::None),
            Some(Distinct::Rows) if outputs.fields.is_empty() => {
                return Ok(DistinctClause::Rows);
            }
            Some(Distinct::Rows) => {
                let mut items = Vec::new();
                for index in 0..outputs.exprs.len() {
                    items.extend(self.output_sort_items(index, outputs)?);
                }
                return Ok(DistinctClause::Fields(items));
            }
            Some(Distinct::On(items)) => items,
        };
        at.clause = "DISTINCT ON";
        let items = items.iter().map(|item| self.order_item(item, outputs, at));
        Ok(DistinctClause::On(items.collect::<SqlResult<Vec<OrderItem>>>()?))
    }

    /// Coerces an expression of type `unknown` to `text`, so that it can be sorted, grouped or
    /// returned.
    pub(in crate::bind) fn unknown_to_text(&mut self, expr: &mut Expr) -> SqlResult<()> {
        if expr.ty() == SqlType::Unknown {
            let taken = std::mem::replace(expr, Expr::bool(true));
            *expr = self.exprs.coerce(taken, SqlType::Text, -1, CastContext::Implicit)?;
        }
        Ok(())
    }

    fn select_list(
        &mut self,
        items: &[SelectItem],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<SelectList> {
        let mut outputs = SelectList::default();
        for item in items {
            match item {
                SelectItem::Fields { row, span } => {
                    self.expand_row(row, *span, at, &mut outputs)?
                }
                SelectItem::Expr { expr, alias: None } => {
                    let name = column_name(expr);
                    self.output(expr, name, at, &mut outputs)?;
                }
                SelectItem::Expr { expr, alias: Some(alias) } => {
                    self.output(expr, alias.value.clone(), at, &mut outputs)?;
                }
                SelectItem::Star(Star { qualifier, span, .. }) if qualifier.is_empty() => {
                    if at.scope.tables.is_empty() && at.scope.star.is_empty() {
                        return Err(SqlError::new(
                            SqlState::SyntaxError,
                            "SELECT * with no tables specified is not valid",
                        ));
                    }
                    let star = at.scope.star.clone();
                    self.record_star_expansion(*span, at.scope, &star);
                    self.require_reads(at.scope, star.iter().copied());
                    for index in star {
                        outputs.column(at.scope, index);
                    }
                }
                SelectItem::Star(star) => self.expand_qualified_star(star, at, &mut outputs)?,
            }
            // Check after every item, because each `*` can add many columns.
            check_target_count(outputs.exprs.len())?;
        }
        Ok(outputs)
    }

    /// Binds a `RETURNING` list and returns its expressions and result columns.
    pub(in crate::bind) fn returning_list(
        &mut self,
        items: &[SelectItem],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<(Vec<Expr>, Vec<ResultColumn>)> {
        let mut outputs = self.select_list(items, at)?;
        for (expr, column) in outputs.exprs.iter_mut().zip(&mut outputs.columns) {
            self.unknown_to_text(expr)?;
            // This covers the columns of `*`.
            *expr = self.with_current_name(expr.clone(), at.scope)?;
            (column.ty, column.typmod) = (expr.ty(), expr.typmod());
        }
        Ok((outputs.exprs, outputs.columns))
    }

    fn output(
        &mut self,
        expr: &ast::Expr,
        name: String,
        at: &mut ExprBinder<'_>,
        outputs: &mut SelectList,
    ) -> SqlResult<()> {
        let bound = match self.row_constructor(expr, at)? {
            Some(fields) => {
                outputs.fields.insert(outputs.exprs.len(), fields.clone());
                self.exprs.record(fields)?
            }
            None => self.expr(expr, at)?,
        };
        let source = match &bound {
            Expr::Column { index, .. } => at.scope.columns.get(*index),
            _ => None,
        };
        let origin = source.and_then(|column| column.origin);
        let domain = self.domain_of(expr, &bound, at);
        let (ty, typmod) = (bound.ty(), bound.typmod());
        outputs.columns.push(ResultColumn { name, ty, typmod, origin, domain });
        outputs.exprs.push(bound);
        Ok(())
    }

    fn expand_qualified_star(
        &mut self,
        star: &Star,
        at: &mut ExprBinder<'_>,
        outputs: &mut SelectList,
    ) -> SqlResult<()> {
        let is_column = self.is_starred_column(star, at.scope);
        let mut parts = star.qualifier.iter().rev().map(|part| part.value.clone());
        let (name, schema) = (parts.next().unwrap_or_default(), parts.next());
        let name = QualifiedName { database: parts.next(), schema, name, span: star.span };
        self.check_table_reference(name.schema.as_deref(), &name.name, at.scope)?;
        let Some(table) = at.scope.table(name.schema.as_deref(), &name.name).filter(|_| !is_column)
        else {
            if self.expand_composite_star(&name, at, outputs)? {
                return Ok(());
            }
            return Err(self.missing_from_entry(name.schema.as_deref(), &name.name, name.span));
        };
        let columns = at.scope.expand_star(table);
        self.record_star_expansion(star.span, at.scope, &columns);
        self.require_reads(at.scope, columns.iter().copied());
        for index in columns {
            outputs.column(at.scope, index);
        }
        Ok(())
    }

    /// Expands `(name).*` by appending the fields of the composite column `name` to the select list
    /// `outputs`. Returns false, appending nothing, if `name` is not a column of a composite type.
    fn expand_composite_star(
        &mut self,
        name: &QualifiedName,
        at: &mut ExprBinder<'_>,
        outputs: &mut SelectList,
    ) -> SqlResult<bool> {
        let parts = name.schema.iter().chain([&name.name]).map(Ident::new);
        let mut row = self.column_or_variable(&parts.collect::<Vec<_>>(), at);
        if row.is_err() && name.name.starts_with('$') {
            row = self.param(&name.name, name.span);
        }
        let Some(row) = row.ok().filter(|row| matches!(row.ty(), SqlType::Composite(_))) else {
            return Ok(false);
        };
        if self.resolution.is_some() {
            return Err(SqlError::unsupported("expanding a composite column in a view")
                .with_hint("List each field as (column).field."));
        }
        for (name, field) in self.exprs.fields(&row)? {
            let (ty, typmod) = (field.ty(), field.typmod());
            outputs.columns.push(ResultColumn { name, ty, typmod, origin: None, domain: None });
            outputs.exprs.push(field);
        }
        Ok(true)
    }

    /// Expands `(row).*`, which is written at `span`, by appending the row's fields to `outputs`.
    fn expand_row(
        &mut self,
        row: &ast::Expr,
        span: Span,
        at: &mut ExprBinder<'_>,
        outputs: &mut SelectList,
    ) -> SqlResult<()> {
        let row = self.expr(row, at)?;
        if !matches!(row.ty(), SqlType::Composite(_)) {
            let message = match row.ty() {
                SqlType::Record => "record type has not been registered".to_owned(),
                ty => format!("type {} is not composite", ty.sql_name()),
            };
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let fields = self.exprs.fields(&row)?;
        self.record_field_expansion(span, row.ty());
        for (name, field) in fields {
            let (ty, typmod) = (field.ty(), field.typmod());
            outputs.columns.push(ResultColumn { name, ty, typmod, origin: None, domain: None });
            outputs.exprs.push(field);
        }
        Ok(())
    }

    fn order_items<'q>(
        &mut self,
        items: &'q [ast::OrderByExpr],
        outputs: &SelectList,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<(OrderItem, &'q ast::OrderByExpr)>> {
        let mut bound = Vec::with_capacity(items.len());
        for item in items {
            // A row constructor sorts by each of its fields in turn.
            let parts = crate::bind::expr::row_values::row_fields(item.expr.without_parens());
            for part in parts.unwrap_or(std::slice::from_ref(&item.expr)) {
                let key = match parts {
                    Some(_) => OrderItem::Expr(self.sort_expr(part, at)?),
                    None => self.order_item(part, outputs, at)?,
                };
                match key {
                    OrderItem::Output(index) => {
                        let keys = self.output_sort_items(index, outputs)?;
                        bound.extend(keys.into_iter().map(|key| (key, item)));
                    }
                    key => bound.push((key, item)),
                }
            }
        }
        Ok(bound)
    }

    /// Returns the keys by which column `index` of the select list `outputs` is compared: the
    /// column itself, or its fields if it is a row constructor.
    fn output_sort_items(
        &mut self,
        index: usize,
        outputs: &SelectList,
    ) -> SqlResult<Vec<OrderItem>> {
        let Some(fields) = outputs.fields.get(&index) else {
            return Ok(vec![OrderItem::Output(index)]);
        };
        let fields = fields.iter().cloned().map(|mut field| {
            self.unknown_to_text(&mut field)?;
            SqlResult::Ok(OrderItem::Expr(field))
        });
        fields.collect()
    }

    /// Binds an `ORDER BY` or `DISTINCT ON` item. It is interpreted, in order of preference, as a
    /// position in the select list `outputs`, a column name in that list, or an expression over the
    /// input scope of `at`.
    fn order_item(
        &mut self,
        item: &ast::Expr,
        outputs: &SelectList,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<OrderItem> {
        let item = item.without_parens();
        if let Some(index) = self.output_position(item, &outputs.columns, at.clause)? {
            return Ok(OrderItem::Output(index));
        }
        if let ast::Expr::Identifier(ident) = item
            && let Some(index) = self.output_named(ident, outputs)?
        {
            return Ok(OrderItem::Output(index));
        }
        Ok(OrderItem::Expr(self.sort_expr(item, at)?))
    }

    fn sort_expr(&mut self, item: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let mut expr = self.expr(item, at)?;
        self.unknown_to_text(&mut expr)?;
        Ok(expr)
    }

    /// Returns the index of the output column called `ident`, or `None` if there is none. Returns
    /// `42702` if several outputs with different expressions have that name.
    pub(super) fn output_named(
        &self,
        ident: &ast::Ident,
        outputs: &SelectList,
    ) -> SqlResult<Option<usize>> {
        let name = ident.value.clone();
        let mut matches = (0..outputs.columns.len()).filter(|at| outputs.columns[*at].name == name);
        let Some(first) = matches.next() else { return Ok(None) };
        if matches.any(|other| outputs.exprs[other] != outputs.exprs[first]) {
            let message = format!("ORDER BY \"{name}\" is ambiguous");
            return Err(self.error_at(SqlState::AmbiguousColumn, message, ident.span));
        }
        Ok(Some(first))
    }
}

/// Returns `plan` under an `Aggregate` node that groups by `grouping` and computes `calls`.
/// Rewrites `exprs`, and the subqueries, window functions and set-returning functions pending in
/// `at`, to read that node's output. An error carries the index of the ungrouped input column that
/// caused it, if any. `direct` are the [direct arguments](ExprBinder::direct_arguments) of `calls`.
fn group(
    plan: Logical,
    mut grouping: Grouping<'_>,
    mut calls: Vec<AggregateCall>,
    direct: Vec<Expr>,
    exprs: &mut [&mut Expr],
    at: &mut ExprBinder<'_>,
) -> Result<Logical, (SqlError, Option<usize>)> {
    let written_keys = grouping.group_by.keys.len();
    grouping.resolve_direct_arguments(&mut calls, direct)?;
    let grouping_calls = grouping.grouping_calls.iter_mut().flatten();
    let others = exprs.iter_mut().map(|expr| &mut **expr).chain(grouping_calls);
    let plan = at.attach_below_aggregate(plan, &mut grouping.group_by.keys, &mut calls, others);
    let in_sets = at.set_calls.iter_mut().map(|rows| &mut rows.array);
    let in_windows = at.windows.iter_mut().flat_map(PendingWindow::exprs_mut).chain(in_sets);
    let mut all: Vec<&mut Expr> = exprs.iter_mut().map(|e| &mut **e).chain(in_windows).collect();
    let mut in_subqueries = Vec::new();
    for mark in &mut at.marks {
        let (arguments, others) = mark.parts_mut();
        in_subqueries.extend(arguments);
        all.extend(others);
    }
    for expr in all.iter().chain(&in_subqueries) {
        grouping.add_dependent_keys(expr);
    }
    let dependent = grouping.group_by.keys[written_keys..].iter().flat_map(Expr::columns);
    at.grouped_tables
        .extend(dependent.filter_map(|column| grouping.scope.table_at(column)?.row_type));
    // The select list comes first.
    for (output, expr) in all.iter_mut().enumerate() {
        grouping.rewrite(expr, Some(output))?;
    }
    for expr in &mut in_subqueries {
        grouping.rewrite(expr, None).map_err(|(error, column)| match column {
            Some(at) => (grouping.ungrouped_in_subquery(at), column),
            None => (error, column),
        })?;
    }
    let GroupBy { keys, sets, .. } = grouping.group_by;
    Ok(Logical::Aggregate(LogicalAggregate {
        input: Box::new(plan),
        keys,
        calls,
        sets,
        rows: None,
    }))
}

/// Returns the index of `expr` in `exprs`, appending it if it is new.
fn find_or_append(expr: Expr, exprs: &mut Vec<Expr>) -> usize {
    exprs.iter().position(|existing| *existing == expr).unwrap_or_else(|| {
        exprs.push(expr);
        exprs.len() - 1
    })
}

fn output_column(exprs: &[Expr], index: usize) -> Expr {
    Expr::Column { index, ty: exprs[index].ty(), typmod: exprs[index].typmod() }
}

/// Gives the default collation to the columns of the projection `exprs` that `keys` sort by it.
/// Each such key becomes a plain column, whose order an index on its expression can provide.
fn move_collations_to_outputs(keys: &mut [SortKey], exprs: &mut [Expr]) {
    for position in 0..keys.len() {
        let Expr::Collate { input, ty, .. } = &keys[position].expr else { continue };
        let (Some(index), Some(collation)) = (input.column_position(), ty.collation()) else {
            continue;
        };
        // Another key may sort the same column by its bytes, and a document in the result must keep
        // its plain type.
        let readers = keys.iter().filter(|key| key.expr.columns().any(|at| at == index));
        if collation.is_default() && !ty.is_document() && readers.count() == 1 {
            let value = std::mem::replace(&mut exprs[index], Expr::bool(true));
            exprs[index] = value.with_collation(Some(collation));
            keys[position].expr = output_column(exprs, index);
        }
    }
}

/// Returns the name that PostgreSQL gives to an output column without an alias.
pub(in crate::bind) fn column_name(expr: &ast::Expr) -> String {
    figure_column_name(expr).map_or_else(|| "?column?".to_owned(), |(name, _)| name)
}

/// Derives an output column name from an expression, like PostgreSQL's `FigureColname`. The flag is
/// false for a weak name, such as a cast's type, which an enclosing expression may override.
fn figure_column_name(expr: &ast::Expr) -> Option<(String, bool)> {
    use ast::Expr as E;
    let strong = |name: &str| Some((name.to_owned(), true));
    match expr {
        E::Identifier(ident) => Some((ident.value.clone(), true)),
        E::CompoundIdentifier(parts) => parts.last().map(|ident| (ident.value.clone(), true)),
        E::Star(star) => star.qualifier.last().map(|table| (table.value.clone(), true)),
        E::Function(call) => strong(&call.name.name),
        E::Nested(inner) | E::Collate { expr: inner, .. } => figure_column_name(inner),
        E::Cast { expr, data_type, .. } => match figure_column_name(expr) {
            Some((name, true)) => Some((name, true)),
            _ => Some((data_type.name.name.clone(), false)),
        },
        E::Case { else_result, .. } => match else_result.as_deref().and_then(figure_column_name) {
            Some((name, true)) => Some((name, true)),
            _ => Some(("case".to_owned(), false)),
        },
        E::Exists(_) => strong("exists"),
        E::Subquery(query) => subquery_name(query),
        E::Array(_) | E::ArraySubquery(..) => strong("array"),
        E::Indirection { root, path } => {
            let last = path.iter().rev().find_map(|access| match access {
                Access::Field(field) => Some((field.value.clone(), true)),
                _ => None,
            });
            last.or_else(|| figure_column_name(root))
        }
        E::Json(call, _) => strong(call.name()),
        E::Extract { .. } => strong("extract"),
        E::Position { .. } => strong("position"),
        E::Overlay { .. } => strong("overlay"),
        E::Substring { .. } => strong("substring"),
        E::Trim { side, .. } => strong(side.function()),
        E::AtTimeZone { .. } => strong("timezone"),
        E::Interval { .. } => Some(("interval".to_owned(), false)),
        E::Row(..) => strong("row"),
        E::Overlaps { .. } => strong("overlaps"),
        _ => None,
    }
}

fn subquery_name(query: &ast::Query) -> Option<(String, bool)> {
    let ast::SetExpr::Select(select) = &query.body else { return None };
    match select.projection.first()? {
        SelectItem::Expr { alias: Some(alias), .. } => Some((alias.value.clone(), true)),
        SelectItem::Expr { expr, alias: None } => Some((column_name(expr), true)),
        // `(VALUES (1))`, which the parser has rewritten to `SELECT * FROM (VALUES …)`.
        SelectItem::Star(star) if star.qualifier.is_empty() => Some(("column1".to_owned(), true)),
        _ => None,
    }
}
