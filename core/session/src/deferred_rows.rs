//! The rows of a cursor or portal whose volatile functions run only when the rows are fetched.
//!
//! Other statements run between two fetches, and a transaction's statements cannot overlap. The
//! query is therefore divided. One statement reads the tables when the cursor is opened, and each
//! fetch runs another statement, which calls the functions in the select list:
//!
//! ```text
//!   DECLARE c CURSOR FOR SELECT a + 1, f(b) FROM t      SELECT a + 1, b FROM t
//!   FETCH 2 FROM c                                      SELECT x, f(y) FROM (VALUES …, …) v (x, y)
//! ```
//!
//! As in PostgreSQL, the rows come from the cursor's snapshot, and a volatile function sees the
//! database as of the fetch. A call elsewhere, such as in `WHERE`, cannot be deferred. If it has
//! side effects for rows that may never be fetched, the query fails with [`premature_effects`].

use std::sync::Arc;

use basalt_base::SqlError;
use basalt_exec::Memory;
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_types::{Datum, SqlType};

use crate::cursors::ValueRows;

/// The maximum number of rows that one statement computes.
const BATCH_ROWS: usize = 256;

/// A test of whether the routine with a given OID is declared `VOLATILE`.
type IsVolatile<'a> = &'a dyn Fn(u32) -> bool;

/// The rows that a cursor or portal has yet to compute.
#[derive(Debug)]
pub(crate) struct DeferredRows {
    query: Arc<Prepared>,
    /// The select list, over the columns of `inputs`.
    exprs: Vec<Expr>,
    input_types: Vec<SqlType>,
    pub inputs: ValueRows,
    /// The number of `inputs` that have been used.
    used: usize,
}

impl DeferredRows {
    /// Divides `query`. Returns the statement whose rows must fill [`DeferredRows::inputs`], which
    /// are charged to `memory`, or `None` if the select list has no call to defer.
    pub fn split(
        query: &Arc<Prepared>,
        is_volatile: IsVolatile<'_>,
        memory: Memory,
    ) -> Option<(Arc<Prepared>, DeferredRows)> {
        let (input, mut exprs) = match streamed_plan(query)? {
            Physical::Project { input, exprs } => (input.clone(), exprs.clone()),
            Physical::Values { rows } if rows.len() == 1 => {
                (Box::new(Physical::Values { rows: vec![Vec::new()] }), rows[0].clone())
            }
            _ => return None,
        };
        if !exprs.iter().any(|expr| calls_volatile_routine(expr, is_volatile)) {
            return None;
        }
        let mut early = Vec::new();
        for expr in &mut exprs {
            extract_early(expr, is_volatile, &mut early);
        }
        let input_types = early.iter().map(Expr::ty).collect();
        let plan = Plan::Query(Physical::Project { input, exprs: early });
        let source = Arc::new(Prepared { plan, ..Prepared::clone(query) });
        let inputs = ValueRows::new(memory);
        Some((source, DeferredRows { query: query.clone(), exprs, input_types, inputs, used: 0 }))
    }

    /// Returns the statement that computes the next rows, at most `wanted` of them, or `None` if no
    /// row is wanted or left.
    pub fn next_batch(&mut self, wanted: usize) -> Option<Arc<Prepared>> {
        let constants = |row: &mut Vec<Datum>| {
            let values = std::mem::take(row).into_iter().zip(&self.input_types);
            values.map(|(value, ty)| Expr::constant(value, *ty)).collect()
        };
        let batch = self.inputs.rows[self.used..].iter_mut().take(wanted.min(BATCH_ROWS));
        let rows: Vec<Vec<Expr>> = batch.map(constants).collect();
        if rows.is_empty() {
            return None;
        }
        self.used += rows.len();
        let input = Box::new(Physical::Values { rows });
        let plan = Plan::Query(Physical::Project { input, exprs: self.exprs.clone() });
        Some(Arc::new(Prepared {
            columns: self.query.columns.clone(),
            hosted: Some(Arc::default()),
            ..self.query.internal(plan, self.query.access.clone())
        }))
    }
}

/// Moves the parts of `expr` that are computed when the cursor is opened to `early`, and leaves
/// references to them.
fn extract_early(expr: &mut Expr, is_volatile: IsVolatile<'_>, early: &mut Vec<Expr>) {
    let mut extract = |expr: &mut Expr| {
        let column = Expr::column(early.len(), expr.ty());
        early.push(std::mem::replace(expr, column));
    };
    match expr {
        Expr::Constant { .. } => {}
        _ if !calls_volatile_routine(expr, is_volatile) && !expr.has_side_effects() => {
            extract(expr)
        }
        Expr::Call { args, .. } => {
            args.iter_mut().for_each(|arg| extract_early(arg, is_volatile, early))
        }
        Expr::Cast { input, .. } => extract_early(input, is_volatile, early),
        // An expression such as `CASE` may skip some of its operands, so only their inputs are
        // taken.
        _ => expr.rewrite(&mut |part| {
            if matches!(part, Expr::Column { .. } | Expr::Param { .. }) {
                extract(part);
            }
        }),
    }
}

/// Returns `query` limited to its first `count` rows, for a portal that will be closed after them.
pub(crate) fn with_limit(query: &Arc<Prepared>, count: usize) -> Arc<Prepared> {
    let Some(plan) = streamed_plan(query) else { return query.clone() };
    let count = Datum::Int8(i64::try_from(count).unwrap_or(i64::MAX));
    let limit = Some(Expr::constant(count, SqlType::Int8));
    let limited = |input| Physical::Limit { input, limit, offset: None };
    let plan = match plan.clone() {
        Physical::Project { input, exprs } => {
            Physical::Project { input: Box::new(limited(input)), exprs }
        }
        other => limited(Box::new(other)),
    };
    Arc::new(Prepared { plan: Plan::Query(plan), ..Prepared::clone(query) })
}

/// Returns whether the number of rows fetched from `query` determines how often it must call a
/// volatile routine.
pub(crate) fn calls_per_row(query: &Prepared, is_volatile: IsVolatile<'_>) -> bool {
    fn visit(plan: &mut Physical, is_volatile: IsVolatile<'_>) -> bool {
        match plan {
            // These operators do all their work for their first row.
            Physical::Sort { .. } | Physical::Aggregate(_) => false,
            Physical::ProjectSet(_) if plan.inputs().into_iter().all(is_single_row) => false,
            _ if is_single_row(plan) => false,
            _ => {
                plan.exprs_mut().into_iter().any(|expr| calls_volatile_routine(expr, is_volatile))
                    || plan.inputs_mut().into_iter().any(|input| visit(input, is_volatile))
            }
        }
    }
    streamed_plan(query).is_some_and(|plan| visit(&mut plan.clone(), is_volatile))
}

/// Returns the error (SQLSTATE 0A000) for a query whose functions have had side effects for rows
/// that were not fetched.
pub(crate) fn premature_effects() -> SqlError {
    SqlError::unsupported("a function with side effects outside the select list of a cursor")
        .with_hint(
            "Call the function in the outermost select list, or run the query without a cursor.",
        )
}

/// Returns the plan of `query` if it calls user code, and PostgreSQL would run it incrementally.
fn streamed_plan(query: &Prepared) -> Option<&Physical> {
    let Plan::Query(plan) = &query.plan else { return None };
    (query.hosted.is_some() && query.analyze.is_none() && query.access.direct_writes.is_empty())
        .then_some(plan)
}

fn is_single_row(plan: &Physical) -> bool {
    match plan {
        Physical::Values { rows } => rows.len() <= 1,
        Physical::Project { input, .. } | Physical::Filter { input, .. } => is_single_row(input),
        _ => false,
    }
}

fn calls_volatile_routine(expr: &Expr, is_volatile: IsVolatile<'_>) -> bool {
    let mut is_found = false;
    expr.walk(&mut |part| {
        if let Expr::Call { function, .. } = part {
            is_found |= matches!(function.body, Body::User(_)) && is_volatile(function.oid);
        }
    });
    is_found
}
