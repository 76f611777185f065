//! The rows of a cursor or portal whose volatile functions run, and whose [locks](DeferredLocks)
//! are taken, only when the rows are fetched.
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
//! database as of the fetch. A call elsewhere, such as in `WHERE`, cannot be deferred, nor can a
//! locking clause in a subquery. Such [eager](EagerWork) work is an error if its rows may never be
//! fetched.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_types::{Datum, SqlType};

use crate::cursors::ValueRows;
use crate::deferred_locks::DeferredLocks;
use crate::engine::Engine;
use crate::locking_query::LockingQuery;
use crate::runner::Frontend;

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
    inputs: Inputs,
    /// The last statement of the transaction whose writes the cursor sees.
    command_id: u64,
    /// The work that reading the inputs has done for all of them, if any.
    pub eager_work: Option<EagerWork>,
}

#[derive(Debug)]
enum Inputs {
    /// The rows, and the number of them that have been used.
    Ready(ValueRows, usize),
    Unlocked(Box<DeferredLocks>),
}

/// The way in which a cursor or portal will be read.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    /// The number of rows that are certain to be fetched.
    pub rows: usize,
    /// Whether the query will probably be read to its end, as in a loop.
    pub is_loop: bool,
}

impl DeferredRows {
    /// Runs the part of `query` that cannot wait for a fetch. Returns `None`, and runs nothing, if
    /// no work can be deferred.
    ///
    /// # Errors
    /// The errors of the query, and 53200 if its rows do not fit in memory.
    pub async fn open(
        frontend: &mut impl Frontend,
        query: &Arc<Prepared>,
        params: &[Datum],
        demand: Demand,
    ) -> SqlResult<Option<Box<DeferredRows>>> {
        let Some(plan) = streamed_plan(query) else { return Ok(None) };
        let effects_before = frontend.context().routines.side_effects.get();
        // Functions below the locks would also run for the spare candidates, and after a restart.
        let locking = LockingQuery::of(query, plan).filter(|locking| {
            let is_volatile = volatility(frontend);
            !(demand.is_loop && has_call_per_row(&mut locking.input.clone(), &is_volatile))
        });
        let bounds = match &locking {
            Some(locking) => locking.bounds(frontend, query, params).await?,
            None => None,
        };
        let bounds = bounds.filter(|bounds| bounds.limit > demand.rows as u64);
        let (select_list, source, inputs) = if let (Some(locking), Some(bounds)) = (locking, bounds)
        {
            let columns = query.columns.iter().flatten().enumerate();
            let all_columns = || columns.map(|(at, column)| Expr::column(at, column.ty)).collect();
            let exprs = locking.exprs.clone().unwrap_or_else(all_columns);
            let mut select_list = SelectList::divide(exprs, &volatility(frontend));
            let mut tables = locking.tables.clone();
            for locked in &mut tables {
                for (position, column) in locked.positions.iter_mut().zip(&locked.table.columns) {
                    *position = position
                        .map(|at| add_early(Expr::column(at, column.ty), &mut select_list.early));
                }
            }
            let source = locking.candidates(query, select_list.early.clone());
            let statement = Arc::new(source.statement.clone());
            let locks = DeferredLocks::open(frontend, source, params, tables, bounds).await?;
            (select_list, statement, Inputs::Unlocked(Box::new(locks)))
        } else {
            let Some((select_list, input)) = SelectList::of(plan, &volatility(frontend)) else {
                return Ok(None);
            };
            let source = Arc::new(select_list.source(query, input));
            let mut rows = ValueRows::new(frontend.memory());
            frontend.collect(&source, params, &mut rows).await?;
            (select_list, source, Inputs::Ready(rows, 0))
        };
        let count = match &inputs {
            Inputs::Ready(inputs, _) => inputs.rows.len(),
            Inputs::Unlocked(locks) => locks.count(),
        };
        let transaction = frontend.context().transaction.as_ref();
        Ok(Some(Box::new(DeferredRows {
            query: query.clone(),
            input_types: select_list.early.iter().map(Expr::ty).collect(),
            exprs: select_list.late,
            inputs,
            command_id: transaction.map_or(0, |transaction| transaction.completed_statements()),
            eager_work: EagerWork::of(frontend, &source, effects_before, count),
        })))
    }

    /// Returns the statement that computes the next rows, at most `wanted` of them, or `None` if no
    /// row is wanted or left.
    ///
    /// # Errors
    /// As [`DeferredLocks::next_rows`].
    pub async fn next_batch(
        &mut self,
        frontend: &mut impl Frontend,
        wanted: usize,
    ) -> SqlResult<Option<Arc<Prepared>>> {
        let inputs = match &mut self.inputs {
            _ if wanted == 0 => Vec::new(),
            Inputs::Ready(inputs, used) => {
                let batch = inputs.rows[*used..].iter_mut().take(wanted.min(BATCH_ROWS));
                batch.map(std::mem::take).inspect(|_| *used += 1).collect()
            }
            Inputs::Unlocked(locks) => {
                locks.next_rows(frontend, wanted.min(BATCH_ROWS), self.command_id).await?
            }
        };
        if inputs.is_empty() {
            return Ok(None);
        }
        let constants = |row: Vec<Datum>| {
            let values = row.into_iter().zip(&self.input_types);
            values.map(|(value, ty)| Expr::constant(value, *ty)).collect()
        };
        let input =
            Box::new(Physical::Values { rows: inputs.into_iter().map(constants).collect() });
        let plan = Plan::Query(Physical::Project { input, exprs: self.exprs.clone() });
        let statement = Prepared {
            columns: self.query.columns.clone(),
            hosted: Some(Arc::default()),
            ..self.query.internal(plan, self.query.access.clone())
        };
        Ok(Some(Arc::new(statement.into_hosted(Some(self.command_id)))))
    }
}

/// A divided select list.
struct SelectList {
    /// The values that are computed when the cursor is opened.
    early: Vec<Expr>,
    /// The result columns, over those values.
    late: Vec<Expr>,
}

impl SelectList {
    /// Returns the select list of `plan` and its input, or `None` if it has no call to defer.
    fn of(plan: &Physical, is_volatile: IsVolatile<'_>) -> Option<(SelectList, Physical)> {
        let no_columns = Physical::Values { rows: vec![Vec::new()] };
        let (input, exprs) = match plan {
            Physical::Project { input, exprs } => (&**input, exprs),
            Physical::Values { rows } if rows.len() == 1 => (&no_columns, &rows[0]),
            _ => return None,
        };
        let has_call = exprs.iter().any(|expr| calls_volatile_routine(expr, is_volatile));
        has_call.then(|| (SelectList::divide(exprs.clone(), is_volatile), input.clone()))
    }

    fn divide(mut late: Vec<Expr>, is_volatile: IsVolatile<'_>) -> SelectList {
        let mut early = Vec::new();
        late.iter_mut().for_each(|expr| extract_early(expr, is_volatile, &mut early));
        SelectList { early, late }
    }

    /// Returns the variant of `query` that computes the early values for the rows of `input`.
    fn source(&self, query: &Prepared, input: Physical) -> Prepared {
        let plan = Physical::Project { input: Box::new(input), exprs: self.early.clone() };
        Prepared { plan: Plan::Query(plan), ..query.clone() }
    }
}

/// Adds `value` to `early`, unless it is a column that is already there, and returns its position.
fn add_early(value: Expr, early: &mut Vec<Expr>) -> usize {
    let is_column = matches!(value, Expr::Column { .. });
    early.iter().position(|known| is_column && *known == value).unwrap_or_else(|| {
        early.push(value);
        early.len() - 1
    })
}

/// Work that a query has done for all of its rows, although PostgreSQL does it only for those that
/// are fetched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EagerWork {
    /// The number of rows.
    rows: usize,
    /// Whether the work is a function's side effects, as opposed to row locks.
    is_effect: bool,
}

impl EagerWork {
    /// Returns the eager work of `query`, which has just computed `rows` rows. `effects_before` is
    /// the session's count of side effects when it started.
    pub fn of(
        frontend: &impl Frontend,
        query: &Prepared,
        effects_before: u64,
        rows: usize,
    ) -> Option<EagerWork> {
        let plan = streamed_plan(query)?;
        let is_effect = frontend.context().routines.side_effects.get() != effects_before
            && calls_per_row(query, &volatility(frontend));
        (is_effect || query.locks_on_demand(plan)).then_some(EagerWork { rows, is_effect })
    }

    /// Fails with SQLSTATE 0A000 if a function has had side effects, unless the first `fetched`
    /// rows need all of its calls.
    pub fn check_effects(self, fetched: usize) -> SqlResult<()> {
        // A filter may have called its functions for rows that it has removed.
        if self.is_effect && (self.rows > fetched || fetched == 0) {
            let feature = "a function with side effects outside the select list of a cursor";
            return Err(SqlError::unsupported(feature).with_hint(
                "Call the function in the outermost select list, or run the query without a cursor.",
            ));
        }
        Ok(())
    }

    /// Fails with SQLSTATE 0A000 if a cursor that ends after `fetched` rows has done too much work.
    pub fn check_at_close(self, fetched: usize) -> SqlResult<()> {
        self.check_effects(fetched)?;
        if self.rows > fetched.max(1) {
            let feature = "fetching only some of the rows that this query locks";
            return Err(SqlError::unsupported(feature).with_hint(
                "Add a LIMIT, or put the locking clause in the outermost query and call no \
                 volatile function in its conditions.",
            ));
        }
        Ok(())
    }
}

fn volatility(frontend: &impl Frontend) -> impl Fn(u32) -> bool {
    |oid| frontend.engine().is_volatile(frontend.context(), oid)
}

/// Moves the parts of `expr` that are computed when the cursor is opened to `early`, and leaves
/// references to them.
fn extract_early(expr: &mut Expr, is_volatile: IsVolatile<'_>, early: &mut Vec<Expr>) {
    let mut extract = |expr: &mut Expr| {
        *expr = Expr::column(add_early(expr.clone(), early), expr.ty());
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
    let plan = match plan.clone() {
        Physical::Project { input, exprs } => {
            Physical::Project { input: Box::new(input.first_rows(count as u64)), exprs }
        }
        other => other.first_rows(count as u64),
    };
    Arc::new(Prepared { plan: Plan::Query(plan), ..Prepared::clone(query) }.into_hosted(None))
}

/// Returns whether the number of rows fetched from `query` can determine which rows it locks, given
/// that `count` rows are fetched.
pub(crate) fn locks_per_row(query: &Prepared, count: usize) -> bool {
    streamed_plan(query).is_some_and(|plan| {
        query.locks_on_demand(plan)
            && !LockingQuery::of(query, plan).is_some_and(|locking| locking.has_at_most(count))
    })
}

/// Returns whether the number of rows fetched from `query` determines how often it must call a
/// volatile routine.
pub(crate) fn calls_per_row(query: &Prepared, is_volatile: IsVolatile<'_>) -> bool {
    streamed_plan(query).is_some_and(|plan| has_call_per_row(&mut plan.clone(), is_volatile))
}

fn has_call_per_row(plan: &mut Physical, is_volatile: IsVolatile<'_>) -> bool {
    match plan {
        // These operators do all their work for their first row.
        Physical::Sort { .. } | Physical::Aggregate(_) => false,
        Physical::ProjectSet(_) if plan.inputs().into_iter().all(is_single_row) => false,
        _ if is_single_row(plan) => false,
        _ => {
            plan.exprs_mut().into_iter().any(|expr| calls_volatile_routine(expr, is_volatile))
                || plan.inputs_mut().into_iter().any(|input| has_call_per_row(input, is_volatile))
        }
    }
}

/// Returns the plan of `query` if it calls user code or locks rows, and PostgreSQL would run it
/// incrementally.
fn streamed_plan(query: &Prepared) -> Option<&Physical> {
    let Plan::Query(plan) = &query.plan else { return None };
    ((query.hosted.is_some() || query.access.locks_any_rows())
        && query.analyze.is_none()
        && query.access.direct_writes.is_empty())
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
