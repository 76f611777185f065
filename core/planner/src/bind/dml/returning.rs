//! Binding of `RETURNING`, including the tables `old` and `new` of PostgreSQL 18.
//!
//! The clause sees the columns of a [`ReturnedRow`], each of which stands for an expression over
//! the row that the executor has at hand. Its subqueries become a [row query](super::row_query).

use basalt_ast::{self as ast, Node, SelectItem, Span};
use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::{Logical, RowQuery};

use super::updatable_view::{DmlTarget, expand_columns};
use crate::bind::expr::row_values::column_ref;
use crate::bind::query::from::scope_expr;
use crate::bind::scope::{ColumnLookup, Scope, ScopeColumn, ScopeTable};
use crate::bind::statement::BoundReturning;
use crate::bind::{Binder, ExprBinder};

/// The name of the hidden column that holds the result of `merge_action()`.
pub(super) const MERGE_ACTION: &str = "merge_action";

/// The columns that a `RETURNING` list can read.
pub(super) struct ReturnedRow<'t> {
    pub scope: Scope,
    /// The value of each column of `scope`, over the executor's row.
    pub values: Vec<Expr>,
    /// The index of the statement's target among the tables of `scope`.
    pub target: usize,
    /// The target, if it is a view that computes columns with subqueries, which `values` lacks.
    pub subquery_view: Option<&'t DmlTarget>,
}

impl<'t> ReturnedRow<'t> {
    /// Creates a row whose first table is `target`. The columns that a view computes are not in the
    /// executor's row.
    pub fn new(scope: Scope, target: &'t DmlTarget) -> ReturnedRow<'t> {
        let (width, computed) = (target.table.columns.len(), target.computed_columns());
        let mut values = Vec::from_iter((0..scope.columns.len()).map(|at| scope_expr(&scope, at)));
        for value in values.iter_mut().skip(width) {
            expand_columns(value, width, &computed);
        }
        let subquery_view = target.has_subquery_columns().then_some(target);
        ReturnedRow { scope, values, target: 0, subquery_view }
    }

    /// Adds a column that belongs to no table.
    pub fn add_hidden(&mut self, name: &str, value: Expr) {
        self.scope.columns.push(ScopeColumn::hidden(name, value.ty()));
        self.values.push(value);
    }
}

/// Returns a NULL of the type of `value`.
pub(super) fn absent(value: Expr) -> Expr {
    Expr::null(value.ty())
}

/// Returns `value` with each column reference moved `distance` columns to the right.
pub(super) fn shifted(value: Expr, distance: usize) -> Expr {
    basalt_catalog::ddl::remap_columns(value, |at| at + distance)
}

/// Returns the column that holds the result of `merge_action()`, if the scope of `at` has one.
fn action_column(at: &mut ExprBinder<'_>) -> Option<Expr> {
    let last = at.scope.columns.len().checked_sub(1)?;
    let is_action =
        at.scope.columns[last].name == MERGE_ACTION && at.scope.table_at(last).is_none();
    is_action.then(|| column_ref(at, last, Span::EMPTY))
}

/// Returns whether `items` may refer to a table called `name`.
fn mentions(items: &[SelectItem], name: &str) -> bool {
    let starts = |parts: &[ast::Ident]| parts.first().is_some_and(|first| first.value == name);
    let mut is_found = false;
    for item in items {
        match item {
            SelectItem::Star(star) => is_found |= starts(&star.qualifier),
            SelectItem::Expr { expr, .. } | SelectItem::Fields { row: expr, .. } => {
                Node::Expr(expr).walk(&mut |node| {
                    is_found |= match node {
                        Node::Expr(ast::Expr::Identifier(ident)) => ident.value == name,
                        Node::Expr(ast::Expr::CompoundIdentifier(parts)) => starts(parts),
                        Node::Expr(ast::Expr::Star(star)) => starts(&star.qualifier),
                        _ => false,
                    };
                });
            }
        }
    }
    is_found
}

impl Binder<'_> {
    /// Binds `call` if it is `merge_action()` in the `RETURNING` list of a `MERGE`, or in one of
    /// its subqueries.
    pub(in crate::bind) fn merge_action(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> Option<Expr> {
        if !call.name.is_plain(MERGE_ACTION) || !call.args.exprs.is_empty() {
            return None;
        }
        action_column(at)
            .or_else(|| self.outer_system_column(|_, at| action_column(at).map(Ok))?.ok())
    }

    /// Adds to `row` a copy of its target called `name`, which is `old` or `new`, if `items` need
    /// it. `value` derives each column of the copy from that of the target. Returns whether it was
    /// added.
    ///
    /// Any other meaning of the name takes precedence, so that a statement that is valid in
    /// PostgreSQL 15 keeps its meaning, as one in a trigger function does.
    pub(super) fn add_row_version(
        &mut self,
        row: &mut ReturnedRow<'_>,
        items: &[SelectItem],
        name: &str,
        value: impl FnMut(Expr) -> Expr,
    ) -> SqlResult<bool> {
        let is_variable = |known: &String| known.split('.').next() == Some(name);
        if !mentions(items, name)
            || row.scope.table(None, name).is_some()
            || row.scope.column(name) != ColumnLookup::NotFound
            || self.variables.names.iter().any(is_variable)
        {
            return Ok(false);
        }
        if self.resolution.is_some() {
            return Err(SqlError::unsupported("OLD or NEW in RETURNING in an SQL-standard body"));
        }
        if row.subquery_view.is_some() {
            return Err(SqlError::unsupported("OLD or NEW of a view with a correlated subquery"));
        }
        let target = &row.scope.tables[row.target];
        let (first, range) = (target.first, target.first..target.first + target.count);
        let copy = ScopeTable {
            name: name.to_owned(),
            schema: None,
            key: target.key.iter().map(|at| at - first).collect(),
            star_order: row.scope.expand_star(target).into_iter().map(|at| at - first).collect(),
            is_nullable_side: true,
            presence: None,
            ..target.clone()
        };
        let hide = |column: &ScopeColumn| ScopeColumn { qualified_only: true, ..column.clone() };
        let columns = row.scope.columns[range.clone()].iter().map(hide).collect();
        let values = Vec::from_iter(row.values[range].iter().cloned().map(value));
        row.scope.add(copy, columns)?;
        row.values.extend(values);
        Ok(true)
    }

    /// Binds a `RETURNING` list over the columns of `row`.
    pub(super) fn returning(
        &mut self,
        items: &[SelectItem],
        row: &ReturnedRow<'_>,
    ) -> SqlResult<BoundReturning> {
        let mut at = ExprBinder::new(&row.scope, "RETURNING");
        at.allows_marks = true;
        let (mut exprs, columns) = self.returning_list(items, &mut at)?;
        let mut query = None;
        if !at.marks.is_empty() || row.subquery_view.is_some() {
            let RowQuery { arguments, mut plan } = self.row_query(&row.scope);
            if let Some(view) = row.subquery_view {
                let params = arguments.iter().map(|argument| argument.param.clone()).collect();
                *plan = self.row_with_computed_columns(view, params)?;
            }
            let input = Box::new(at.attach_subplans(*plan, &mut exprs));
            let plan = Box::new(Logical::Project { input, exprs });
            exprs = arguments.iter().map(|argument| argument.value.clone()).collect();
            query = Some(RowQuery { arguments, plan });
        }
        for expr in &mut exprs {
            expand_columns(expr, 0, &row.values);
        }
        Ok(BoundReturning { exprs, columns, query })
    }
}
