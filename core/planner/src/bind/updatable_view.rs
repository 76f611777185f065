//! Automatically updatable views. DML on a simple view is applied to its base table, using the
//! view's column names and `WHERE` condition.
//!
//! ```text
//!   CREATE VIEW v AS SELECT t.id, t.n AS amount FROM public.t WHERE t.is_open
//!   UPDATE v SET amount = 1             becomes             UPDATE t SET n = 1 WHERE is_open
//! ```
//!
//! The user needs the write privilege on the view, and the view's owner needs it on the base table.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_parser::{Stmt, fold, object_name, parse_once};
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_types::schema::{ColumnDef, ColumnIndex, RelationKind, TableDef, TableRef};
use sqlparser::ast::{
    self, Distinct, Expr as AstExpr, GroupByExpr, ObjectName, Query, Select, SelectItem, SetExpr,
    TableFactor,
};

use super::from::scope_expr;
use super::scope::Scope;
use super::view::query_of;
use super::{At, Binder};

/// The target of a DML statement: a base table, possibly reached through updatable views.
pub(super) struct Target {
    pub table: TableRef,
    /// The table definition used for name resolution. For a view, this is the base table's layout
    /// with the view's id, name and column names.
    pub seen: TableRef,
    /// The base table's column indexes in the view's column order. Empty if the target is a table.
    order: Vec<ColumnIndex>,
    /// The views between the statement and the base table, innermost first.
    views: Vec<Layer>,
}

struct Layer {
    view: TableRef,
    /// The relation that the view's query reads, with the names that the query uses for it.
    seen: TableRef,
    alias: Option<ast::TableAlias>,
    condition: Option<AstExpr>,
}

impl Target {
    pub fn of(table: TableRef) -> Target {
        Target { seen: table.clone(), table, order: Vec::new(), views: Vec::new() }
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

    /// Makes `*` expand to the view's columns in the view's order. The target must be the first
    /// table in `scope`. Does nothing if the target is a table.
    pub fn put_in_order(&self, scope: &mut Scope) {
        if !self.is_view() {
            return;
        }
        scope.star = self.order.iter().map(|column| usize::from(*column)).collect();
        if let Some(table) = scope.tables.first_mut() {
            table.order.clone_from(&scope.star);
            table.relation = None;
        }
    }
}

impl Binder<'_> {
    /// Resolves the target of a DML statement, looking through updatable views. `action` is "insert
    /// into", "update", "delete from" or "merge into", for error messages.
    pub(super) fn changed(&mut self, name: &ObjectName, what: &str) -> SqlResult<Target> {
        let relation = self.relation(&object_name(name)?)?;
        if let Relation::Table(view) = &relation
            && view.view().is_some()
        {
            self.touches.write_through(view.id);
            return self.through(view, what);
        }
        self.changed_table(relation).map(Target::of)
    }

    fn through(&mut self, view: &TableRef, what: &str) -> SqlResult<Target> {
        let refused = |why: &str| {
            let message = format!("cannot {what} view \"{}\"", view.name);
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail(format!("Views {why} are not automatically updatable."))
                .with_hint("Modify the view's base tables instead.")
        };
        let Some(def) = view.view() else {
            return Err(SqlError::internal("relation is not a view"));
        };
        let parsed = parse_once(&def.query)?;
        let query = innermost(query_of(view, parsed.as_deref())?);
        let select = plain_select(query).map_err(refused)?;
        let single = "that do not select from a single table or view";
        let [from] = select.from.as_slice() else { return Err(refused(single)) };
        let TableFactor::Table { name, alias, args: None, sample, .. } = &from.relation else {
            return Err(refused(single));
        };
        if sample.is_some() {
            return Err(refused("containing TABLESAMPLE"));
        }
        if alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()) {
            let what = "modifying a view that has column aliases in FROM";
            return Err(SqlError::unsupported(what));
        }
        let name = object_name(name)?;
        let inner = match self.within_view(view, def, |binder| binder.relation(&name))? {
            Relation::Table(inner) if from.joins.is_empty() => inner,
            _ => return Err(refused(single)),
        };
        self.touches.read_for(inner.id, view.owner);
        self.touches.write_for(inner.id, view.owner);
        let mut target = if inner.view().is_some() {
            self.within_view(view, def, |binder| binder.through(&inner, what))?
        } else if inner.kind == RelationKind::Table {
            self.touches.change_along(inner.id);
            Target::of(inner)
        } else {
            return Err(refused(single));
        };
        let (seen, order) = seen_through(view, &target.seen, select)?;
        target.views.push(Layer {
            view: view.clone(),
            seen: std::mem::replace(&mut target.seen, seen),
            alias: alias.clone(),
            condition: select.selection.clone(),
        });
        target.order = order;
        Ok(target)
    }

    /// Returns the relation to which DML on a view with the query `text` is redirected, or `None`
    /// if the view is not automatically updatable. The result is stored as `ViewDef::base`.
    pub(super) fn base_of(&self, text: &str) -> Option<TableId> {
        let parsed = parse_once(text).ok()??;
        let Stmt::Sql(statement) = &parsed.stmt else { return None };
        let ast::Statement::Query(query) = &**statement else { return None };
        let select = plain_select(innermost(query)).ok()?;
        let [from] = select.from.as_slice() else { return None };
        let TableFactor::Table { name, alias, args: None, sample: None, .. } = &from.relation
        else {
            return None;
        };
        let Relation::Table(base) = self.find_relation(&object_name(name).ok()?)? else {
            return None;
        };
        let place = |item| base.column(&plain_column(item)?);
        let places: BTreeSet<ColumnIndex> = select.projection.iter().filter_map(place).collect();
        let keeps_names = alias.as_ref().is_none_or(|alias| alias.columns.is_empty());
        let is_plain = places.len() == select.projection.len() && from.joins.is_empty();
        (keeps_names && is_plain).then_some(base.id)
    }

    /// Returns a scan of the base table, filtered by the conditions of all views in `target`, and a
    /// scope with the target's column names.
    pub(super) fn target_rows(
        &mut self,
        target: &Target,
        alias: Option<&ast::TableAlias>,
    ) -> SqlResult<(Logical, Scope)> {
        if !target.is_view() {
            return self.scan(Relation::Table(target.table.clone()), alias);
        }
        let (mut plan, _) = self.scan(Relation::Table(target.table.clone()), None)?;
        for layer in &target.views {
            let (Some(condition), Some(def)) = (&layer.condition, layer.view.view()) else {
                continue;
            };
            let (_, scope) =
                self.scan(Relation::Table(layer.seen.clone()), layer.alias.as_ref())?;
            plan = self.within_view(&layer.view, def, |binder| {
                let mut at = At::new(&scope, "WHERE");
                let mut condition = binder.condition(condition, &mut at)?;
                let input = Box::new(at.settle(plan, [&mut condition]));
                let kept = Logical::Filter { input, conditions: condition.conjuncts() };
                if kept.width() == scope.columns.len() {
                    return Ok(kept);
                }
                // Project away the columns that subqueries in the condition added.
                let exprs = (0..scope.columns.len()).map(|at| scope_expr(&scope, at)).collect();
                Ok(Logical::Project { input: Box::new(kept), exprs })
            })?;
        }
        let (_, mut scope) = self.scan(Relation::Table(target.seen.clone()), alias)?;
        target.put_in_order(&mut scope);
        Ok((plan, scope))
    }
}

/// Strips any enclosing queries that only rename columns.
fn innermost(mut query: &Query) -> &Query {
    while let Some(inner) = renamed(query) {
        query = inner;
    }
    query
}

/// Returns the inner query if `query` only renames its columns, in the form that
/// `ViewDef::with_names` generates.
fn renamed(query: &Query) -> Option<&Query> {
    let select = plain_select(query).ok()?;
    let [from] = select.from.as_slice() else { return None };
    let TableFactor::Derived { lateral: false, subquery, alias: Some(alias), .. } = &from.relation
    else {
        return None;
    };
    let names = alias.columns.iter().map(|column| Some(fold(&column.name)));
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
    if query.limit_clause.is_some() || query.fetch.is_some() {
        return Err("containing LIMIT or OFFSET");
    }
    let select = match &*query.body {
        SetExpr::Select(select) => select,
        SetExpr::Query(inner) => return plain_select(inner),
        SetExpr::SetOperation { .. } => return Err("containing UNION, INTERSECT, or EXCEPT"),
        _ => return Err("that do not select from a single table or view"),
    };
    let groups = match &select.group_by {
        GroupByExpr::Expressions(keys, modifiers) => !keys.is_empty() || !modifiers.is_empty(),
        GroupByExpr::All(_) => true,
    };
    if matches!(select.distinct, Some(Distinct::Distinct | Distinct::On(_))) {
        Err("containing DISTINCT")
    } else if groups {
        Err("containing GROUP BY")
    } else if select.having.is_some() {
        Err("containing HAVING")
    } else {
        Ok(select)
    }
}

/// Returns the definition of `inner` with the id, name and column names of `view`, and the indexes
/// of the view's columns in it. Columns that the view omits are hidden.
///
/// # Errors
/// `0A000` if a view column is computed or repeats another.
fn seen_through(
    view: &TableRef,
    inner: &TableRef,
    select: &Select,
) -> SqlResult<(TableRef, Vec<ColumnIndex>)> {
    let without_name = |column: &ColumnDef| match column.hidden {
        true => column.clone(),
        false => ColumnDef { name: String::new(), hidden: true, ..column.clone() },
    };
    let mut columns: Vec<ColumnDef> = inner.columns.iter().map(without_name).collect();
    let mut order = Vec::new();
    let declared = view.columns.iter().filter(|column| !column.hidden);
    for (item, column) in select.projection.iter().zip(declared) {
        let is_new =
            |at: &ColumnIndex| !inner.columns[usize::from(*at)].hidden && !order.contains(at);
        let place = plain_column(item).and_then(|name| inner.column(&name)).filter(is_new);
        let Some(place) = place else {
            let message =
                format!("changing the rows of view \"{}\", which has computed columns", view.name);
            return Err(
                SqlError::unsupported(message).with_hint("Modify the view's base tables instead.")
            );
        };
        let seen = &mut columns[usize::from(place)];
        (seen.name, seen.hidden) = (column.name.clone(), false);
        order.push(place);
    }
    let (id, schema, name) = (view.id, view.schema.clone(), view.name.clone());
    let seen = TableDef { id, schema, name, columns, ..TableDef::clone(inner) };
    Ok((Arc::new(seen), order))
}

/// Returns the column name if a select list item is a plain column reference.
fn plain_column(item: &SelectItem) -> Option<String> {
    let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
        return None;
    };
    match expr {
        AstExpr::Identifier(ident) => Some(fold(ident)),
        AstExpr::CompoundIdentifier(idents) => idents.last().map(fold),
        _ => None,
    }
}
