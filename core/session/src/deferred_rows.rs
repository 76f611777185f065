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
//! database as of the fetch. Built-in functions that [use the session](SessionUse), such as
//! `nextval`, are deferred in the same way, and so is an outermost condition that calls `nextval`.
//! Any other call cannot be deferred, nor can a locking clause in a subquery. Such
//! [eager](EagerWork) work is an error if its rows may never be fetched.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::function::Body;
use basalt_expr::{Expr, Function, SessionUse};
use basalt_plan::logical::LockedTable;
use basalt_plan::physical::LockPhase;
use basalt_plan::procedural::ProceduralPlan;
use basalt_plan::{Physical, Plan, Prepared, SideEffects, TableAccess};
use basalt_types::{Datum, SqlType};

use crate::context::SessionContext;
use crate::cursors::ValueRows;
use crate::deferred_condition::{FilteredRows, advances_sequence};
use crate::deferred_locks::DeferredLocks;
use crate::engine::{Notice, StatementEngine};
use crate::follower_reads::ReadPreference;
use crate::locking_query::{LockingQuery, compose, part_source, plan_of, use_arguments};
use crate::runner::Frontend;

/// The maximum number of rows that one statement computes.
const BATCH_ROWS: usize = 256;

/// A test that selects the functions whose calls are of interest.
type FunctionFilter<'a> = &'a dyn Fn(&Function) -> bool;

/// The rows that a cursor or portal has yet to compute.
#[derive(Debug)]
pub(crate) struct DeferredRows {
    query: Arc<Prepared>,
    /// The statement that has computed `inputs`.
    pub source: Arc<Prepared>,
    /// The select list, over the columns of `inputs`.
    exprs: Vec<Expr>,
    /// The condition that the `inputs` have yet to pass, if any.
    condition: Option<Expr>,
    input_types: Vec<SqlType>,
    inputs: Inputs,
    /// The last statement of the transaction whose writes the cursor sees.
    command_id: u64,
    /// The number of input rows of the latest batch.
    batch_rows: usize,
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
            let is_volatile = volatile_routines(frontend.engine(), frontend.context());
            !(demand.is_loop && has_call_per_row(query, &mut locking.input.clone(), &is_volatile))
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
            let mut select_list = SelectList::divide(
                exprs,
                &deferred_functions(frontend.engine(), frontend.context()),
            );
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
            let divided = SelectList::of(
                query,
                plan,
                &deferred_functions(frontend.engine(), frontend.context()),
            );
            let Some((select_list, source)) = divided else { return Ok(None) };
            let source = Arc::new(source);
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
            condition: select_list.condition,
            inputs,
            command_id: transaction.map_or(0, |transaction| transaction.completed_statements()),
            batch_rows: 0,
            eager_work: EagerWork::of(frontend, &source, effects_before, count),
            source,
        })))
    }

    /// Returns the statement that computes the next rows, at most `wanted` of them, or `None` if no
    /// row is wanted or left. [`DeferredRows::end_batch`] must follow its execution.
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
        self.batch_rows = inputs.len();
        let constants = |row: Vec<Datum>| {
            let values = row.into_iter().zip(&self.input_types);
            values.map(|(value, ty)| Expr::constant(value, *ty)).collect()
        };
        let mut input =
            Box::new(Physical::Values { rows: inputs.into_iter().map(constants).collect() });
        if let Some(condition) = self.condition.clone() {
            // Below a limit, the condition and the select list take turns, one row at a time.
            input = Box::new(Physical::Filter { input, condition });
        }
        let is_volatile = volatile_routines(frontend.engine(), frontend.context());
        let may_write = self.exprs.iter().any(|expr| expr.has_call(&is_volatile));
        let (plan, is_row_by_row) = match &self.inputs {
            Inputs::Unlocked(locks) if may_write => {
                (self.without_changed_rows(input, locks.tables()), true)
            }
            _ => (Physical::Project { input, exprs: self.exprs.clone() }, false),
        };
        let plan = if self.condition.is_some() { plan.first_rows(wanted as u64) } else { plan };
        let (query, plan) = (&self.query, Plan::Query(plan));
        let statement = match &self.inputs {
            // Built-in functions need neither a routine context nor the tables.
            Inputs::Ready(..) if !self.exprs.iter().any(Expr::calls_user_code) => {
                query.internal(plan, access_of_calls(&query.access))
            }
            _ => {
                let command_id = Some(self.command_id);
                let procedural =
                    ProceduralPlan { is_row_by_row, command_id, ..ProceduralPlan::default() };
                let procedural = Some(Arc::new(procedural));
                Prepared { procedural, ..query.internal(plan, query.access.clone()) }
            }
        };
        Ok(Some(Arc::new(Prepared { columns: query.columns.clone(), ..statement })))
    }

    /// Records that the latest batch has returned `rows` rows. Those that it has omitted do not
    /// count toward the query's limit.
    pub fn end_batch(&mut self, rows: usize) {
        if let Inputs::Unlocked(locks) = &mut self.inputs {
            locks.extend_limit(self.batch_rows.saturating_sub(rows) as u64);
        }
    }

    /// Returns a plan that computes the select list for the locked rows `input`. As in PostgreSQL,
    /// it omits a row if the functions have changed its part of `tables`.
    fn without_changed_rows(&self, input: Box<Physical>, tables: &[LockedTable]) -> Physical {
        let column = |(at, ty): (usize, SqlType)| Expr::column(at, ty);
        let inputs = self.input_types.iter().copied().enumerate().map(column);
        let exprs = self.exprs.iter().cloned().chain(inputs).collect();
        let mut tables = tables.to_vec();
        for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
            *position += self.exprs.len();
        }
        let input = Box::new(Physical::Project { input, exprs });
        let input =
            Box::new(Physical::LockRows { input, tables, top: None, phase: LockPhase::Delegate });
        let exprs = self.exprs.iter().map(Expr::ty).enumerate().map(column).collect();
        Physical::Project { input, exprs }
    }
}

/// Returns the accesses of a statement that calls the built-in functions of one with the accesses
/// `whole`, and reads no table.
fn access_of_calls(whole: &TableAccess) -> TableAccess {
    let SideEffects { is_volatile, exports_snapshot, reads_channels, .. } = whole.effects;
    let effects =
        SideEffects { is_volatile, exports_snapshot, reads_channels, ..whole.effects.of_calls() };
    TableAccess { effects, ..TableAccess::default() }
}

/// A divided select list.
struct SelectList {
    /// The values that are computed when the cursor is opened.
    early: Vec<Expr>,
    /// The result columns, over those values.
    late: Vec<Expr>,
    /// The deferred part of the query's condition, over those values.
    condition: Option<Expr>,
}

impl SelectList {
    /// Returns the select list of `query`, whose plan is `plan`, and the statement that computes
    /// its early values. Returns `None` if it has no call to defer.
    fn of(
        query: &Prepared,
        plan: &Physical,
        is_deferred: FunctionFilter<'_>,
    ) -> Option<(SelectList, Prepared)> {
        let (select_list, input, part) = match FilteredRows::of_query(query, plan) {
            Some(FilteredRows { input, condition, exprs }) => {
                (SelectList::after_condition(exprs, condition), input, None)
            }
            None => {
                let Projection { exprs, input, part } = Projection::of(query, plan, is_deferred)?;
                (SelectList::divide(exprs, is_deferred), input, part)
            }
        };
        let mut source = query.clone();
        if let Some((at, plan)) = part {
            *plan_of(&mut source, Some(at)) = Plan::Query(plan);
        }
        let (input, exprs) = (Box::new(input), select_list.early.clone());
        source.plan = Plan::Query(Physical::Project { input, exprs });
        // The plan no longer corresponds to the text, so the statement must not be forwarded.
        Some((
            select_list,
            if source.procedural.is_some() { source } else { source.into_procedural(None) },
        ))
    }

    fn divide(mut late: Vec<Expr>, is_deferred: FunctionFilter<'_>) -> SelectList {
        let mut early = Vec::new();
        late.iter_mut().for_each(|expr| extract_early(expr, is_deferred, &mut early));
        SelectList { early, late, condition: None }
    }

    /// Defers `condition` and the whole select list `late`, which may fail for a rejected row.
    fn after_condition(mut late: Vec<Expr>, mut condition: Expr) -> SelectList {
        let mut early = Vec::new();
        late.iter_mut().chain([&mut condition]).for_each(|expr| extract_inputs(expr, &mut early));
        SelectList { early, late, condition: Some(condition) }
    }
}

/// A select list that has been taken out of its query.
struct Projection {
    /// The result columns, over those of `input`.
    exprs: Vec<Expr>,
    input: Physical,
    /// The position and the remaining plan of the part that had the select list, if a part did.
    part: Option<(usize, Physical)>,
}

impl Projection {
    /// Returns the select list of `plan`, which belongs to `query`, if it has a call to defer.
    fn of(
        query: &Prepared,
        plan: &Physical,
        is_deferred: FunctionFilter<'_>,
    ) -> Option<Projection> {
        let has_call = |exprs: &[Expr]| exprs.iter().any(|expr| expr.has_call(is_deferred));
        match plan {
            Physical::Project { input, exprs } if has_call(exprs) => {
                Some(Projection { exprs: exprs.clone(), input: (**input).clone(), part: None })
            }
            Physical::Values { rows } if rows.len() == 1 && has_call(&rows[0]) => {
                let input = Physical::Values { rows: vec![Vec::new()] };
                Some(Projection { exprs: rows[0].clone(), input, part: None })
            }
            Physical::Project { input, exprs } => {
                let below = Projection::of(query, input, is_deferred)?;
                // A call must not be lost, or become conditional.
                let is_output = |at: usize| {
                    exprs
                        .iter()
                        .any(|expr| matches!(expr, Expr::Column { index, .. } if *index == at))
                };
                let mut inner = below.exprs.iter().enumerate();
                inner.all(|(at, expr)| is_output(at) || !expr.is_volatile()).then_some(())?;
                Some(Projection { exprs: compose(exprs, &below.exprs)?, ..below })
            }
            // The functions must also run for the rows that an offset skips.
            Physical::Limit { input, limit, offset: None } => {
                let below = Projection::of(query, input, is_deferred)?;
                let (input, limit) = (Box::new(below.input), limit.clone());
                Some(Projection { input: Physical::Limit { input, limit, offset: None }, ..below })
            }
            Physical::CteScan(scan) => {
                let (at, part, source) = part_source(query, scan)?;
                let Projection { mut exprs, input, .. } =
                    Projection::of(&part.statement, source, is_deferred)?;
                exprs.iter_mut().for_each(|expr| use_arguments(expr, part));
                Some(Projection { exprs, input: plan.clone(), part: Some((at, input)) })
            }
            _ => None,
        }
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

const LOCKING_HINT: &str = "Add a LIMIT, or put the locking clause in the outermost query and call \
                            no volatile function in its conditions.";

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
        let (engine, context) = (frontend.engine(), frontend.context());
        let changes =
            |function: &Function| SessionUse::of(&function.name) == Some(SessionUse::Changes);
        let is_effect = context.routines.side_effects.get() != effects_before
            && calls_per_row(query, &volatile_routines(engine, context))
            || query.access.effects.session_use == Some(SessionUse::Changes)
                && calls_per_row(query, &changes)
            || query.access.effects.uses_sequences && filters_by_sequence(query, plan);
        (is_effect || query.locks_on_demand(plan)).then_some(EagerWork { rows, is_effect })
    }

    /// Fails with SQLSTATE 0A000 if a function has had side effects, unless the first `fetched`
    /// rows need all of its calls.
    fn check_effects(self, fetched: usize) -> SqlResult<()> {
        // A filter may have called its functions for rows that it has removed.
        if self.is_effect && (self.rows > fetched || fetched == 0) {
            let feature = "a function with side effects outside the select list of a cursor";
            return Err(SqlError::unsupported(feature).with_hint(
                "Call the function in the outermost select list, or run the query without a cursor.",
            ));
        }
        Ok(())
    }

    /// Tells the client of a new cursor about the work beyond its first `fetched` rows. Locks give
    /// a warning, because the cursor may still be read to its end.
    ///
    /// # Errors
    /// 0A000 for the side effects of a function.
    pub fn report(self, fetched: usize, frontend: &mut impl Frontend) -> SqlResult<()> {
        self.check_effects(fetched)?;
        if self.rows > fetched.max(1) {
            let message = format!("cursor has locked all of its {} rows", self.rows);
            let warning = SqlError::new(SqlState::Warning, message).with_hint(LOCKING_HINT);
            frontend.notice(Notice::warning(warning));
        }
        Ok(())
    }

    /// Fails with SQLSTATE 0A000 if a cursor that ends after `fetched` rows has done too much work.
    pub fn check_at_close(self, fetched: usize) -> SqlResult<()> {
        self.check_effects(fetched)?;
        if self.rows > fetched.max(1) {
            let feature = "fetching only some of the rows that this query locks";
            return Err(SqlError::unsupported(feature).with_hint(LOCKING_HINT));
        }
        Ok(())
    }
}

/// Returns a filter for the routines that are declared `VOLATILE`.
fn volatile_routines(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
) -> impl Fn(&Function) -> bool {
    |function| matches!(function.body, Body::User(_)) && engine.is_volatile(context, function.oid)
}

/// Returns a filter for the functions that a cursor calls only when it reaches their rows.
pub(crate) fn deferred_functions(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
) -> impl Fn(&Function) -> bool {
    // A divided query cannot run on a follower. Outside a transaction, no other statement can
    // change the session between two rows.
    let defers_reads = context.transaction.is_some()
        && context.settings.borrow().read_preference() == ReadPreference::Leader;
    let is_volatile = volatile_routines(engine, context);
    move |function| match SessionUse::of(&function.name) {
        Some(SessionUse::Reads) => defers_reads,
        Some(_) => true,
        None => is_volatile(function),
    }
}

/// Moves the parts of `expr` that are computed when the cursor is opened to `early`, and leaves
/// references to them.
fn extract_early(expr: &mut Expr, is_deferred: FunctionFilter<'_>, early: &mut Vec<Expr>) {
    match expr {
        Expr::Constant { .. } => {}
        _ if !expr.has_call(is_deferred) && !expr.has_side_effects() => extract(expr, early),
        Expr::Call { args, .. } => {
            args.iter_mut().for_each(|arg| extract_early(arg, is_deferred, early))
        }
        Expr::Cast { input, .. } => extract_early(input, is_deferred, early),
        // An expression such as `CASE` may skip some of its operands, so only their inputs are
        // taken.
        _ => extract_inputs(expr, early),
    }
}

/// Moves the columns and parameters of `expr` to `early`, and leaves references to them.
fn extract_inputs(expr: &mut Expr, early: &mut Vec<Expr>) {
    expr.rewrite(&mut |part| {
        if matches!(part, Expr::Column { .. } | Expr::Param { .. }) {
            extract(part, early);
        }
    });
}

/// Moves `expr` to `early`, and leaves a reference to it.
fn extract(expr: &mut Expr, early: &mut Vec<Expr>) {
    *expr = Expr::column(add_early(expr.clone(), early), expr.ty());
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
    Arc::new(Prepared { plan: Plan::Query(plan), ..Prepared::clone(query) }.into_procedural(None))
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
/// function that satisfies `is_wanted`.
pub(crate) fn calls_per_row(query: &Prepared, is_wanted: FunctionFilter<'_>) -> bool {
    streamed_plan(query).is_some_and(|plan| has_call_per_row(query, &mut plan.clone(), is_wanted))
}

fn has_call_per_row(query: &Prepared, plan: &mut Physical, is_wanted: FunctionFilter<'_>) -> bool {
    match plan {
        // These operators do all their work for their first row.
        Physical::Sort { .. } | Physical::Aggregate(_) => false,
        Physical::CteScan(scan) => part_source(query, scan).is_some_and(|(_, part, source)| {
            has_call_per_row(&part.statement, &mut source.clone(), is_wanted)
        }),
        Physical::ProjectSet(_) if plan.inputs().into_iter().all(is_single_row) => false,
        _ if is_single_row(plan) => false,
        _ => {
            plan.exprs_mut().into_iter().any(|expr| expr.has_call(is_wanted))
                || plan
                    .inputs_mut()
                    .into_iter()
                    .any(|input| has_call_per_row(query, input, is_wanted))
        }
    }
}

/// Returns whether `plan`, which belongs to `query`, tests a condition that calls `nextval` as its
/// rows are read.
fn filters_by_sequence(query: &Prepared, plan: &Physical) -> bool {
    let condition = match plan {
        Physical::Sort { .. } | Physical::Aggregate(_) => return false,
        _ if is_single_row(plan) => return false,
        Physical::CteScan(scan) => {
            return part_source(query, scan)
                .is_some_and(|(_, part, source)| filters_by_sequence(&part.statement, source));
        }
        Physical::Scan(scan) => scan.filter.as_ref(),
        Physical::VirtualScan(scan) => scan.filter.as_ref(),
        Physical::Filter { condition, .. } => Some(condition),
        Physical::HashJoin(join) => join.condition.as_ref(),
        Physical::NestedLoop(join) => join.condition.as_ref(),
        Physical::DependentJoin(join) => join.condition.as_ref(),
        _ => None,
    };
    condition.is_some_and(advances_sequence)
        || plan.inputs().into_iter().any(|input| filters_by_sequence(query, input))
}

/// Returns the plan of `query` if it matters which of its rows are computed, and PostgreSQL would
/// run it incrementally.
fn streamed_plan(query: &Prepared) -> Option<&Physical> {
    query.plan.source().filter(|_| query.depends_on_demand() && query.analyze.is_none())
}

fn is_single_row(plan: &Physical) -> bool {
    match plan {
        Physical::Values { rows } => rows.len() <= 1,
        Physical::Project { input, .. } | Physical::Filter { input, .. } => is_single_row(input),
        _ => false,
    }
}
