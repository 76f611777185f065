//! The `SEARCH` and `CYCLE` clauses of a recursive query, which add columns that describe how each
//! row was reached (PostgreSQL manual, "Search Order" and "Cycle Detection").
//!
//! | column | non-recursive term | recursive term |
//! |---|---|---|
//! | depth-first order, path | `ARRAY[ROW(a, b)]` | `previous \|\| ARRAY[ROW(a, b)]` |
//! | breadth-first order | `ROW(0, a, b)` | `ROW(previous.depth + 1, a, b)` |
//! | cycle mark | false | `ROW(a, b) = ANY (previous path)` |
//!
//! The recursive term first selects the previous values from the working table. A row that closes a
//! cycle is returned, but has no successors.

use std::borrow::Cow;

use basalt_ast::{self as ast, Cte, Ident, SelectItem, SetExpr, TableSource, TableWithJoins};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::{Logical, ResultColumn};
use basalt_types::{Datum, SqlType};

use super::{BoundQuery, column_expr};
use crate::bind::{Binder, ExprBinder, Scope};

/// The name of the first field of a breadth-first order.
const DEPTH_FIELD: &str = "*DEPTH*";

/// The bound clauses of one query. Columns are given by their positions in its result.
#[derive(Default)]
pub(super) struct Traversal {
    /// The names of the added columns: the order, the cycle mark and the path, if there are such.
    added: Vec<String>,
    /// The names of the query's own columns, which also name the fields of the added rows.
    names: Vec<String>,
    search: Option<Search>,
    cycle: Option<Cycle>,
}

struct Search {
    is_depth_first: bool,
    columns: Vec<usize>,
}

struct Cycle {
    columns: Vec<usize>,
    /// The marks of a row that closes a cycle, and of any other row.
    values: [Expr; 2],
}

impl Traversal {
    /// Returns the recursive `term` of the query `name`, with the added columns of the working
    /// table at the end of its select list.
    pub fn with_previous_state<'q>(
        &self,
        term: &'q SetExpr,
        name: &str,
    ) -> SqlResult<Cow<'q, SetExpr>> {
        if self.added.is_empty() {
            return Ok(Cow::Borrowed(term));
        }
        let mut term = term.clone();
        let mut body = &mut term;
        while let SetExpr::Query(query) = body {
            body = &mut query.body;
        }
        let SetExpr::Select(select) = body else {
            let message =
                "with a SEARCH or CYCLE clause, the right side of the UNION must be a SELECT";
            return Err(SqlError::new(SqlState::SyntaxError, message));
        };
        let Some(alias) = select.from.iter().find_map(|item| alias_of(name, item)) else {
            let message = format!(
                "with a SEARCH or CYCLE clause, the recursive reference to WITH query \"{name}\" must be at the top level of its right-hand SELECT"
            );
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        };
        for column in &self.added {
            let expr = ast::Expr::CompoundIdentifier(vec![Ident::new(&alias), Ident::new(column)]);
            select.projection.push(SelectItem::Expr { expr, alias: None });
        }
        Ok(Cow::Owned(term))
    }
}

/// Returns the name under which the `FROM` item `item` reads the query `name`, if it does.
fn alias_of(name: &str, item: &TableWithJoins) -> Option<String> {
    let mut factors = [&item.relation].into_iter().chain(item.joins.iter().map(|of| &of.relation));
    factors.find_map(|factor| match (&factor.source, &factor.alias) {
        (TableSource::Table { name: read, .. }, alias) if read.is_plain(name) => {
            Some(alias.as_ref().map_or(name, |alias| &alias.name.value).to_owned())
        }
        (TableSource::Join(join), None) => alias_of(name, join),
        _ => None,
    })
}

impl Binder<'_> {
    /// Returns the error for a query that has one of the clauses, but is not recursive.
    pub(super) fn not_recursive(&self, cte: &Cte) -> SqlError {
        self.error_at(SqlState::SyntaxError, "WITH query is not recursive", cte.alias.name.span)
    }

    /// Binds the `SEARCH` and `CYCLE` clauses of `cte`, whose non-recursive term is `first`.
    pub(super) fn traversal(&mut self, cte: &Cte, first: &BoundQuery) -> SqlResult<Traversal> {
        let (mut traversal, mut added) = (Traversal::default(), Vec::new());
        traversal.names.extend(first.columns.iter().map(|column| column.name.clone()));
        if let Some(search) = &cte.search {
            let columns = self.traversal_columns("search", &search.columns, first)?;
            traversal.search = Some(Search { is_depth_first: search.is_depth_first, columns });
            added.push(("search sequence", &search.sequence));
        }
        if let Some(cycle) = &cte.cycle {
            let columns = self.traversal_columns("cycle", &cycle.columns, first)?;
            let scope = Scope::default();
            let at = &mut ExprBinder::new(&scope, "CYCLE");
            let [mut on, mut off] =
                [self.expr(&cycle.values[0], at)?, self.expr(&cycle.values[1], at)?];
            at.reject_marks()?;
            self.exprs.unify("CYCLE", &mut [&mut on, &mut off])?;
            traversal.cycle = Some(Cycle { columns, values: [on, off] });
            added.extend([("cycle mark", &cycle.mark), ("cycle path", &cycle.path)]);
        }
        for (kind, ident) in added {
            let name = ident.value.clone();
            if first.columns.iter().any(|of| of.name == name) || traversal.added.contains(&name) {
                let message =
                    format!("{kind} column name \"{name}\" already used in WITH query column list");
                return Err(self.error_at(SqlState::SyntaxError, message, ident.span));
            }
            traversal.added.push(name);
        }
        Ok(traversal)
    }

    fn traversal_columns(
        &self,
        kind: &str,
        names: &[Ident],
        first: &BoundQuery,
    ) -> SqlResult<Vec<usize>> {
        let mut positions = Vec::with_capacity(names.len());
        for ident in names {
            let name = ident.value.clone();
            let (state, problem) = match first.columns.iter().position(|of| of.name == name) {
                None => (SqlState::SyntaxError, "not in WITH query column list"),
                Some(at) if positions.contains(&at) => {
                    (SqlState::DuplicateColumn, "specified more than once")
                }
                Some(at) => {
                    positions.push(at);
                    continue;
                }
            };
            return Err(self.error_at(
                state,
                format!("{kind} column \"{name}\" {problem}"),
                ident.span,
            ));
        }
        Ok(positions)
    }

    /// Adds the columns of `traversal` to the non-recursive term `first`.
    pub(super) fn begin_traversal(
        &mut self,
        traversal: &Traversal,
        first: &mut BoundQuery,
    ) -> SqlResult<()> {
        let mut values = Vec::new();
        if let Some(Search { is_depth_first, columns }) = &traversal.search {
            let depth = (!is_depth_first).then(|| Expr::constant(Datum::Int8(0), SqlType::Int8));
            let row = self.traversal_row(traversal, depth, columns, first)?;
            values.push(if *is_depth_first { self.exprs.array(vec![row])? } else { row });
        }
        if let Some(Cycle { columns, values: [_, off] }) = &traversal.cycle {
            let row = self.traversal_row(traversal, None, columns, first)?;
            values.extend([off.clone(), self.exprs.array(vec![row])?]);
        }
        let own = first.columns.len();
        first.columns.extend(traversal.added.iter().zip(&values).map(|(name, value)| {
            ResultColumn {
                name: name.clone(),
                ty: value.ty(),
                typmod: -1,
                origin: None,
                domain: None,
            }
        }));
        project_after(first, own, values);
        Ok(())
    }

    /// Replaces the previous values of the added columns in the recursive term `next` with new
    /// ones.
    pub(super) fn continue_traversal(
        &mut self,
        traversal: &Traversal,
        next: &mut BoundQuery,
    ) -> SqlResult<()> {
        let (width, mut values) = (next.columns.len(), Vec::new());
        let own = width - traversal.added.len();
        if let Some(Search { is_depth_first, columns }) = &traversal.search {
            let previous = column_expr(&next.columns, own);
            values.push(if *is_depth_first {
                let row = self.traversal_row(traversal, None, columns, next)?;
                self.extended_path(previous, row)?
            } else {
                let depth = self.exprs.field(&previous, DEPTH_FIELD)?;
                let depth =
                    self.exprs.binary("+", depth, Expr::constant(Datum::Int8(1), SqlType::Int8))?;
                self.traversal_row(traversal, Some(depth), columns, next)?
            });
        }
        if let Some(Cycle { columns, values: [on, off] }) = &traversal.cycle {
            let [mark, path] = [width - 2, width - 1].map(|at| column_expr(&next.columns, at));
            let row = self.traversal_row(traversal, None, columns, next)?;
            let is_visited = self.exprs.any_array(row.clone(), "=", path.clone(), false)?;
            values.push(self.exprs.case(
                None,
                vec![(is_visited, on.clone())],
                Some(off.clone()),
            )?);
            values.push(self.extended_path(path, row)?);
            let conditions = vec![self.exprs.binary("<>", mark, on.clone())?];
            let input = Box::new(std::mem::replace(&mut next.plan, Logical::one_row()));
            next.plan = Logical::Filter { input, conditions };
        }
        project_after(next, own, values);
        Ok(())
    }

    /// Returns a row of the `columns` of `term`, which follow the `depth` if there is one.
    fn traversal_row(
        &mut self,
        traversal: &Traversal,
        depth: Option<Expr>,
        columns: &[usize],
        term: &BoundQuery,
    ) -> SqlResult<Expr> {
        let names = depth.iter().map(|_| DEPTH_FIELD.to_owned());
        let names: Vec<String> =
            names.chain(columns.iter().map(|at| traversal.names[*at].clone())).collect();
        let values =
            depth.into_iter().chain(columns.iter().map(|at| column_expr(&term.columns, *at)));
        self.exprs.named_record(names.into_iter().zip(values).collect())
    }

    fn extended_path(&mut self, path: Expr, row: Expr) -> SqlResult<Expr> {
        let step = self.exprs.array(vec![row])?;
        self.exprs.binary("||", path, step)
    }
}

/// Makes `term` return its first `count` columns, followed by `values`. Does nothing without
/// values.
fn project_after(term: &mut BoundQuery, count: usize, values: Vec<Expr>) {
    if values.is_empty() {
        return;
    }
    let exprs = (0..count).map(|at| column_expr(&term.columns, at)).chain(values).collect();
    let input = Box::new(std::mem::replace(&mut term.plan, Logical::one_row()));
    term.plan = Logical::Project { input, exprs };
}
