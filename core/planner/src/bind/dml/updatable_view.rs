//! Automatically updatable views. DML on a simple view is applied to its base table, using the
//! view's column names and `WHERE` condition.
//!
//! ```text
//!   CREATE VIEW v AS SELECT t.id, t.n AS amount FROM public.t WHERE t.is_open
//!   UPDATE v SET amount = 1             becomes             UPDATE t SET n = 1 WHERE is_open
//! ```
//!
//! The user needs the statement's privileges on the view, and the view's owner needs them on the
//! base table.
//!
//! A view column that is not a column of the base table is *computed*. Such columns follow those of
//! the base table in the statement's scope. They can be read, but not assigned.
//!
//! A statement reaches an existing row only if the conditions of all views hold for it. `UPDATE`
//! and `DELETE` filter their scan. `ON CONFLICT DO UPDATE` finds its row through a unique key, so
//! it checks that row and fails if a view hides it, as it does for a row that a policy hides.

use std::sync::Arc;

use basalt_ast::{
    self as ast, Query, Select, SelectItem, SetExpr, TableFactor, TableSource, TargetTable,
};
use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_plan::row_security::{CheckedRow, PolicyCheck, PolicyTest};
use basalt_types::schema::{
    CheckOption, ColumnDef, ColumnIndex, RelationKind, TableDef, TableRef, ViewDef,
};

use crate::bind::partition_recursion::own_rows;
use crate::bind::privileges::TargetRelation;
use crate::bind::query::from::scope_expr;
use crate::bind::scope::Scope;
use crate::bind::{Binder, ExprBinder, MARK_COLUMN};

/// The target of a DML statement: a base table, possibly reached through updatable views.
pub(in crate::bind) struct DmlTarget {
    pub table: TableRef,
    /// The table definition used for name resolution. For a view, this is the base table's layout
    /// with the view's id, name and column names.
    pub visible: TableRef,
    /// The base table's column indexes in the view's column order. Empty if the target is a table.
    order: Vec<ColumnIndex>,
    /// The views between the statement and the base table, innermost first.
    views: Vec<ViewLayer>,
    /// The number of references to other targets that were bound before this one was resolved.
    pub earlier_reads: usize,
    /// Whether `ONLY` excludes the partitions of the base table.
    is_only: bool,
}

struct ViewLayer {
    view: TableRef,
    /// The relation that the view's query reads, with the names that the query uses for it.
    source: TableRef,
    alias: Option<ast::TableAlias>,
    condition: Option<ast::Expr>,
    /// The base table's column indexes in the view's column order.
    order: Vec<ColumnIndex>,
    /// The values of the columns that the view computes, over the columns of `source`. They are
    /// NULLs if there are `subquery_items`.
    computed: Vec<Expr>,
    /// The text of those columns if one needs a plan node for a subquery. Each use binds it again.
    subquery_items: Vec<ast::Expr>,
}

impl DmlTarget {
    pub fn from_table(table: TableRef) -> DmlTarget {
        let (order, views) = (Vec::new(), Vec::new());
        DmlTarget { visible: table.clone(), table, order, views, earlier_reads: 0, is_only: false }
    }

    pub fn is_view(&self) -> bool {
        !self.views.is_empty()
    }

    /// Returns the base table indexes of the target's visible columns, in the target's column
    /// order.
    pub fn columns(&self) -> Vec<ColumnIndex> {
        if self.is_view() {
            return self.order.clone();
        }
        let declared = self.table.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
        declared.map(|(at, _)| at as ColumnIndex).collect()
    }

    /// Returns [`DmlTarget::visible`] with the column names in `alias`, and `alias` without them. A
    /// scan cannot apply them, because they follow the order of a view and not of its base table.
    fn under_alias(&self, alias: Option<&ast::TableAlias>) -> (TableRef, Option<ast::TableAlias>) {
        let (mut table, mut alias) = (self.visible.clone(), alias.cloned());
        if let Some(alias) = &mut alias {
            for (at, new) in self.columns().into_iter().zip(std::mem::take(&mut alias.columns)) {
                Arc::make_mut(&mut table).columns[usize::from(at)].name = new.name.value;
            }
        }
        (table, alias)
    }

    /// Returns whether a computed column needs a plan node for a subquery.
    pub fn has_subquery_columns(&self) -> bool {
        self.views.iter().any(|layer| !layer.subquery_items.is_empty())
    }

    /// Returns the values of the computed columns, over the columns of the base table. They are
    /// only placeholders if there are [subqueries](DmlTarget::has_subquery_columns).
    pub fn computed_columns(&self) -> Vec<Expr> {
        let mut values = Vec::new();
        for mut value in self.views.iter().flat_map(|layer| &layer.computed).cloned() {
            expand_columns(&mut value, self.table.columns.len(), &values);
            values.push(value);
        }
        values
    }

    /// Returns the number of expression nodes in [`DmlTarget::computed_columns`], without building
    /// them.
    fn computed_size(&self) -> usize {
        let mut sizes: Vec<usize> = Vec::new();
        for value in self.views.iter().flat_map(|layer| &layer.computed) {
            let mut size = 0;
            value.walk(&mut |part| {
                let at = if let Expr::Column { index, .. } = part { *index } else { 0 };
                size += at.checked_sub(self.table.columns.len()).map_or(1, |at| sizes[at]);
            });
            sizes.push(size);
        }
        sizes.iter().sum()
    }

    /// Fails with 0A000 if one of the `columns` is computed. `action` is "insert into" or "update".
    pub fn check_assignable(
        &self,
        mut columns: impl Iterator<Item = ColumnIndex>,
        action: &str,
    ) -> SqlResult<()> {
        let Some(at) = columns.find(|at| usize::from(*at) >= self.table.columns.len()) else {
            return Ok(());
        };
        let (column, view) = (&self.visible.columns[usize::from(at)].name, &self.visible.name);
        let message = format!("cannot {action} column \"{column}\" of view \"{view}\"");
        Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(
            "View columns that are not columns of their base relation are not updatable.",
        ))
    }

    /// Returns the relations on which the statement needs privileges, from the one that it names
    /// down to the base table.
    pub fn relations(&self) -> Vec<TargetRelation<'_>> {
        let mut role = None;
        let mut relations = Vec::with_capacity(self.views.len() + 1);
        for ViewLayer { view, order, .. } in self.views.iter().rev() {
            let role = std::mem::replace(&mut role, reading_role(view));
            relations.push(TargetRelation { relation: view, role, order: Some(order) });
        }
        relations.push(TargetRelation { relation: &self.table, role, order: None });
        relations
    }

    /// Returns the role that accesses the base table, or `None` for the current user.
    pub fn base_role(&self) -> Option<UserId> {
        reading_role(&self.views.first()?.view)
    }

    /// Makes `*` expand to the view's columns in the view's order. The target must be the first
    /// table in `scope`. Does nothing if the target is a table.
    pub fn apply_view_order(&self, scope: &mut Scope) {
        if !self.is_view() {
            return;
        }
        scope.star = self.order.iter().map(|column| usize::from(*column)).collect();
        if let Some(table) = scope.tables.first_mut() {
            table.star_order.clone_from(&scope.star);
            (table.relation, table.row_type) = (None, None);
        }
    }
}

impl Binder<'_> {
    /// Resolves the target of a DML statement, looking through updatable views. `action` is "insert
    /// into", "update", "delete from" or "merge into", for error messages.
    pub(super) fn dml_target(&mut self, table: &TargetTable, action: &str) -> SqlResult<DmlTarget> {
        let relation = self.queried_relation(&table.name)?;
        let target = match &relation {
            Relation::Table(view) if view.view().is_some() => {
                self.access.write_through(view.id);
                self.view_target(view, action)?
            }
            _ => DmlTarget {
                is_only: table.is_only,
                ..DmlTarget::from_table(self.writable_table(relation)?)
            },
        };
        Ok(DmlTarget { earlier_reads: self.privileges.target_reads, ..target })
    }

    fn view_target(&mut self, view: &TableRef, action: &str) -> SqlResult<DmlTarget> {
        if super::trigger::has_instead_trigger(view, action) {
            return Ok(DmlTarget::from_table(view.clone()));
        }
        let not_updatable = |reason: &str| not_updatable(&view.name, action, reason);
        let Some(def) = view.view() else {
            return Err(SqlError::internal("relation is not a view"));
        };
        let query = self.current_query(&def.query)?;
        let query = innermost(&query);
        let select = plain_select(query).map_err(not_updatable)?;
        let single = "that do not select from a single table or view";
        let [from] = select.from.as_slice() else { return Err(not_updatable(single)) };
        let TableFactor { source: TableSource::Table { name, is_only, sample }, alias } =
            &from.relation
        else {
            return Err(not_updatable(single));
        };
        if sample.is_some() {
            return Err(not_updatable("containing TABLESAMPLE"));
        }
        let inner = match self.within_view(view, def, |binder| binder.relation(name))? {
            Relation::Table(inner) if from.joins.is_empty() => inner,
            _ => return Err(not_updatable(single)),
        };
        if has_star(select) {
            let action = "modifying a view that has duplicate column aliases in FROM";
            return Err(SqlError::unsupported(action));
        }
        self.access.read_indirectly(inner.id);
        let mut target = if inner.view().is_some() {
            self.within_view(view, def, |binder| binder.view_target(&inner, action))?
        } else if inner.kind == RelationKind::Table {
            self.access.write_indirectly(inner.id);
            DmlTarget { is_only: *is_only, ..DmlTarget::from_table(inner) }
        } else {
            return Err(not_updatable(single));
        };
        let (source, alias) = target.under_alias(alias.as_ref());
        let ViewColumns { visible, order, computed: items } =
            apply_view_names(view, &source, select);
        let computed = self.within_view(view, def, |binder| {
            binder.computed_values(&items, &source, alias.as_ref())
        })?;
        let (mut computed, mut subquery_items) = (computed.map_err(not_updatable)?, Vec::new());
        if computed.iter().any(|value| value.columns().any(|at| at >= MARK_COLUMN)) {
            computed = computed.iter().map(|value| Expr::null(value.ty())).collect();
            subquery_items = items.into_iter().cloned().collect();
        }
        let width = target.table.columns.len();
        if action != "delete from" && order.iter().all(|at| usize::from(*at) >= width) {
            return Err(not_updatable("that have no updatable columns"));
        }
        target.views.push(ViewLayer {
            view: view.clone(),
            source,
            alias,
            condition: select.selection.clone(),
            order: order.clone(),
            computed,
            subquery_items,
        });
        (target.visible, target.order) = (visible, order);
        // Each level of views can double the size of the values.
        self.charge_inlined_nodes(target.computed_size())?;
        Ok(target)
    }

    /// Binds the select list `items` of a view over the columns of `source`, which it calls
    /// `alias`. The inner error is the reason why such a view is not updatable. The values can have
    /// the placeholders of subqueries.
    fn computed_values(
        &mut self,
        items: &[&ast::Expr],
        source: &TableRef,
        alias: Option<&ast::TableAlias>,
    ) -> SqlResult<Result<Vec<Expr>, &'static str>> {
        if items.is_empty() {
            return Ok(Ok(Vec::new()));
        }
        let (_, scope) = self.scan(Relation::Table(source.clone()), alias)?;
        let mut at = ExprBinder::new(&scope, "SELECT");
        (at.aggregates, at.allows_marks) = (Some(Vec::new()), true);
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            let value = self.expr(item, &mut at)?;
            values.push(self.exprs.output(value)?);
        }
        Ok(if at.aggregates.is_some_and(|calls| !calls.is_empty()) {
            Err("that return aggregate functions")
        } else if !at.windows.is_empty() {
            Err("that return window functions")
        } else if !at.set_calls.is_empty() {
            Err("that return set-returning functions")
        } else {
            Ok(values)
        })
    }

    /// Returns the columns of the source of the view `layer`, which are the first ones of `plan`,
    /// followed by those that the view computes.
    fn with_layer_columns(&mut self, mut plan: Logical, layer: &ViewLayer) -> SqlResult<Logical> {
        let (_, scope) = self.scan(Relation::Table(layer.source.clone()), layer.alias.as_ref())?;
        let mut computed = layer.computed.clone();
        if let Some(def) = layer.view.view().filter(|_| !layer.subquery_items.is_empty()) {
            let mut at = ExprBinder::new(&scope, "SELECT");
            at.allows_marks = true;
            self.within_view(&layer.view, def, |binder| {
                for (item, value) in layer.subquery_items.iter().zip(&mut computed) {
                    let bound = binder.expr(item, &mut at)?;
                    *value = binder.exprs.output(bound)?;
                }
                Ok(())
            })?;
            plan = at.attach_subplans(plan, &mut computed);
        }
        if plan.width() == scope.columns.len() && computed.is_empty() {
            return Ok(plan);
        }
        let kept = (0..scope.columns.len()).map(|at| scope_expr(&scope, at));
        Ok(Logical::Project { input: Box::new(plan), exprs: kept.chain(computed).collect() })
    }

    /// Returns a plan for one row of `values`, which start with the columns of `target`. The
    /// computed ones among them are derived from those of the base table.
    pub(super) fn row_with_computed_columns(
        &mut self,
        target: &DmlTarget,
        values: Vec<Expr>,
    ) -> SqlResult<Logical> {
        let width = target.table.columns.len();
        let mut plan = Logical::Values { width, rows: vec![values[..width].to_vec()] };
        for layer in &target.views {
            plan = self.with_layer_columns(plan, layer)?;
        }
        let types = plan.types();
        let others = values.into_iter().skip(types.len());
        let own = types.into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
        Ok(Logical::Project { input: Box::new(plan), exprs: own.chain(others).collect() })
    }

    /// Returns the relation to which DML on a view with this `query` is redirected, or `None`
    /// if the view is not automatically updatable. The result is stored as `ViewDef::base`.
    pub(in crate::bind) fn updatable_base(&self, query: &Query) -> Option<TableId> {
        let select = plain_select(innermost(query)).ok()?;
        let [from] = select.from.as_slice() else { return None };
        let TableFactor { source: TableSource::Table { name, sample: None, .. }, alias } =
            &from.relation
        else {
            return None;
        };
        let Relation::Table(base) = self.find_relation(name)? else {
            return None;
        };
        let (base, alias) = DmlTarget::from_table(base).under_alias(alias.as_ref());
        let is_computed =
            |item: &&SelectItem| plain_column(item).is_none_or(|of| base.column(&of).is_none());
        let computed: Vec<_> =
            select.projection.iter().filter(is_computed).filter_map(item_expr).collect();
        if has_star(select) || !from.joins.is_empty() || computed.len() == select.projection.len() {
            return None;
        }
        let values = Binder::new(self.context, self.source, Vec::new())
            .with_resolved_names(|binder| binder.computed_values(&computed, &base, alias.as_ref()));
        values.is_ok_and(|values| values.is_ok()).then_some(base.id)
    }

    /// Returns a plan of the rows that a DML statement on `target` can modify: a scan of the base
    /// table, filtered by the conditions of any views in between. Also returns a scope with the
    /// target's column names, under `alias` if given.
    pub(super) fn target_rows(
        &mut self,
        target: &DmlTarget,
        alias: Option<&ast::TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        if !target.is_view() {
            let (plan, scope) = self.base_rows(&target.table, alias)?;
            return Ok((
                own_rows(self.pending_target(plan, target), &target.table, target.is_only),
                target.protect(scope),
            ));
        }
        let (plan, _) = self.base_rows(&target.table, None)?;
        let mut plan = own_rows(self.pending_target(plan, target), &target.table, target.is_only);
        for layer in &target.views {
            let Some(def) = layer.view.view() else { continue };
            let (_, scope) =
                self.scan(Relation::Table(layer.source.clone()), layer.alias.as_ref())?;
            let mut at = ExprBinder::new(&scope, "WHERE");
            if let Some(mut condition) = self.view_condition(layer, &mut at)? {
                let input = Box::new(at.attach_subplans(plan, [&mut condition]));
                plan = Logical::Filter { input, conditions: condition.conjuncts() };
            }
            // This also removes the columns that subqueries in the condition have added.
            plan = self.with_layer_columns(plan, layer)?;
            if layer.condition.is_some() {
                plan = behind_barrier(plan, def);
            }
        }
        let (_, mut scope) = self.scan(Relation::Table(target.visible.clone()), alias)?;
        target.apply_view_order(&mut scope);
        Ok((plan, target.protect(scope)))
    }

    /// Binds the condition of the view `layer`, if it has one, over the relation that the view
    /// reads.
    fn view_condition(
        &mut self,
        layer: &ViewLayer,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let (Some(def), Some(condition)) = (layer.view.view(), &layer.condition) else {
            return Ok(None);
        };
        self.within_view(&layer.view, def, |binder| binder.condition(condition, at)).map(Some)
    }

    /// Returns a test of the condition of the view `layer` on one row of the base table of
    /// `target`, or `None` if the view has no condition.
    fn view_test(
        &mut self,
        target: &DmlTarget,
        layer: &ViewLayer,
    ) -> SqlResult<Option<PolicyTest<Logical>>> {
        let (_, scope) = self.scan(Relation::Table(layer.source.clone()), layer.alias.as_ref())?;
        let mut at = ExprBinder::new(&scope, "WHERE");
        at.allows_marks = true;
        let Some(mut condition) = self.view_condition(layer, &mut at)? else { return Ok(None) };
        let width = target.table.columns.len();
        if scope.columns.len() > width {
            if !at.marks.is_empty() || target.has_subquery_columns() {
                let feature = "a check option with a subquery, over a view with computed columns";
                return Err(SqlError::unsupported(feature));
            }
            expand_columns(&mut condition, width, &target.computed_columns());
        }
        Ok(Some(self.policy_test(condition, &mut at)))
    }

    /// Returns the checks that the existing row of `ON CONFLICT DO UPDATE` is visible through
    /// `target`. The innermost view comes first, so that no condition sees a row hidden from it.
    pub(super) fn conflict_visibility_checks(
        &mut self,
        target: &DmlTarget,
    ) -> SqlResult<Vec<PolicyCheck<Logical>>> {
        let mut checks = Vec::new();
        for layer in &target.views {
            let Some(test) = self.view_test(target, layer)? else { continue };
            let violation = format!(
                "ON CONFLICT DO UPDATE cannot change a row that is not visible in view \"{}\"",
                target.visible.name
            );
            checks.push(PolicyCheck { row: CheckedRow::ToUpdate, violation, test });
        }
        Ok(checks)
    }

    /// Returns the checks that `WITH CHECK OPTION` makes on the rows written through `target`,
    /// innermost view first.
    pub(super) fn view_checks(
        &mut self,
        target: &DmlTarget,
    ) -> SqlResult<Vec<PolicyCheck<Logical>>> {
        let (mut checks, mut is_cascaded) = (Vec::new(), false);
        for layer in target.views.iter().rev() {
            let Some(def) = layer.view.view() else { continue };
            is_cascaded |= def.options.check_option == Some(CheckOption::Cascaded);
            if !is_cascaded && def.options.check_option.is_none() {
                continue;
            }
            let Some(test) = self.view_test(target, layer)? else { continue };
            let violation =
                format!("new row violates check option for view \"{}\"", layer.view.name);
            checks.insert(0, PolicyCheck { row: CheckedRow::Written, violation, test });
            self.needs_routine_context = true;
        }
        Ok(checks)
    }

    /// Returns the rows of a table, or of a view whose triggers change it.
    fn base_rows(
        &mut self,
        table: &TableRef,
        alias: Option<&ast::TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        let (plan, scope) = self.scan(Relation::Table(table.clone()), alias)?;
        let Some(view) = table.view() else { return Ok((plan, scope)) };
        // The rows must have the hidden key, like those of a table.
        let input = Box::new(self.view_query(table, view)?.plan);
        let mut visible =
            input.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
        let exprs = table.columns.iter().map(|column| {
            (!column.hidden).then(|| visible.next()).flatten().unwrap_or(Expr::null(column.ty))
        });
        Ok((Logical::Project { exprs: exprs.collect(), input }, scope))
    }
}

/// Returns the role as which `view` accesses its relations, or `None` for the current user.
pub(in crate::bind) fn reading_role(view: &TableDef) -> Option<UserId> {
    let is_invoker = view.view().is_some_and(|def| def.options.security_invoker == Some(true));
    (!is_invoker).then_some(view.owner)
}

/// Returns `rows`, which are those of `view`, behind a barrier if the view asks for one.
pub(in crate::bind) fn behind_barrier(rows: Logical, view: &ViewDef) -> Logical {
    match view.options.security_barrier {
        Some(true) => Logical::Barrier { input: Box::new(rows) },
        _ => rows,
    }
}

/// Strips any enclosing queries that only rename columns.
fn innermost(mut query: &Query) -> &Query {
    while let Some(inner) = unwrap_renaming(query) {
        query = inner;
    }
    query
}

/// Returns the inner query if `query` only renames its columns, in the form that
/// a dump can have.
fn unwrap_renaming(query: &Query) -> Option<&Query> {
    let select = plain_select(query).ok()?;
    let [from] = select.from.as_slice() else { return None };
    let TableFactor {
        source: TableSource::Subquery { query: subquery, is_lateral: false },
        alias: Some(alias),
    } = &from.relation
    else {
        return None;
    };
    let names = alias.columns.iter().map(|column| Some(column.name.value.clone()));
    let shows_all = select.projection.iter().map(plain_column).eq(names);
    (shows_all && from.joins.is_empty() && select.selection.is_none()).then_some(&**subquery)
}

/// Returns the `SELECT` of a query that has no `WITH`, row limit, set operation, `DISTINCT`,
/// `GROUP BY` or `HAVING`. Otherwise returns the reason why the view is not updatable, as a
/// fragment of the error detail.
fn plain_select(query: &Query) -> Result<&Select, &'static str> {
    if query.with.is_some() {
        return Err("containing WITH");
    }
    if query.limit.is_some() || query.offset.is_some() {
        return Err("containing LIMIT or OFFSET");
    }
    let select = match &query.body {
        SetExpr::Select(select) => select,
        SetExpr::Query(inner) => return plain_select(inner),
        SetExpr::SetOperation { .. } => return Err("containing UNION, INTERSECT, or EXCEPT"),
        _ => return Err("that do not select from a single table or view"),
    };
    if select.distinct.is_some() {
        Err("containing DISTINCT")
    } else if !select.group_by.is_empty() {
        Err("containing GROUP BY")
    } else if select.having.is_some() {
        Err("containing HAVING")
    } else if !select.windows.is_empty() {
        Err("that return window functions")
    } else {
        Ok(select)
    }
}

/// Returns the `55000` error for a `view` that is not updatable for `reason`, which is a fragment
/// of the error detail.
fn not_updatable(view: &str, action: &str, reason: &str) -> SqlError {
    SqlError::new(
        SqlState::ObjectNotInPrerequisiteState,
        format!("cannot {action} view \"{view}\""),
    )
    .with_detail(format!("Views {reason} are not automatically updatable."))
    .with_hint("Modify the view's base tables instead.")
}

/// Replaces each reference in `expr` to a column from `width` on with its entry in `values`.
pub(super) fn expand_columns(expr: &mut Expr, width: usize, values: &[Expr]) {
    match expr {
        Expr::Column { index, .. } if (width..width + values.len()).contains(index) => {
            *expr = values[*index - width].clone();
        }
        _ => expr.children_mut().into_iter().for_each(|child| expand_columns(child, width, values)),
    }
}

/// The columns of an updatable view, mapped onto the relation that its query reads.
struct ViewColumns<'q> {
    /// A copy of that relation's definition with the view's id, name and column names, followed by
    /// the computed columns. Columns that the view omits are hidden.
    visible: TableRef,
    /// The index in `visible` of each view column.
    order: Vec<ColumnIndex>,
    /// The expressions of the computed columns. A column that repeats another counts as computed.
    computed: Vec<&'q ast::Expr>,
}

/// Maps `view` onto `inner`, the relation that its query `select` reads.
fn apply_view_names<'q>(view: &TableRef, inner: &TableRef, select: &'q Select) -> ViewColumns<'q> {
    let without_name = |column: &ColumnDef| match column.hidden {
        true => column.clone(),
        false => ColumnDef { name: String::new(), hidden: true, ..column.clone() },
    };
    let mut columns: Vec<ColumnDef> = inner.columns.iter().map(without_name).collect();
    let (mut order, mut computed) = (Vec::new(), Vec::new());
    let declared = view.columns.iter().filter(|column| !column.hidden);
    for (item, column) in select.projection.iter().zip(declared) {
        let is_new =
            |at: &ColumnIndex| !inner.columns[usize::from(*at)].hidden && !order.contains(at);
        let position = plain_column(item).and_then(|name| inner.column(&name)).filter(is_new);
        let Some(position) = position else {
            order.push(columns.len() as ColumnIndex);
            columns.push(ColumnDef::plain(&column.name, column.ty, column.typmod));
            computed.extend(item_expr(item));
            continue;
        };
        let visible = &mut columns[usize::from(position)];
        (visible.name, visible.hidden) = (column.name.clone(), false);
        order.push(position);
    }
    let (id, schema, name) = (view.id, view.schema.clone(), view.name.clone());
    let visible = Arc::new(TableDef { id, schema, name, columns, ..TableDef::clone(inner) });
    ViewColumns { visible, order, computed }
}

/// Returns whether `select` has a `*`, which a stored tree keeps only for duplicate column names.
fn has_star(select: &Select) -> bool {
    select.projection.iter().any(|item| item_expr(item).is_none())
}

/// Returns the expression of a select list item, or `None` for `*`.
fn item_expr(item: &SelectItem) -> Option<&ast::Expr> {
    match item {
        SelectItem::Expr { expr, .. } => Some(expr),
        _ => None,
    }
}

/// Returns the column name if a select list item is a plain column reference.
fn plain_column(item: &SelectItem) -> Option<String> {
    match item_expr(item)? {
        ast::Expr::Identifier(ident) => Some(ident.value.clone()),
        ast::Expr::CompoundIdentifier(idents) => idents.last().map(|ident| ident.value.clone()),
        _ => None,
    }
}
