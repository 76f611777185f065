//! The state of a running procedural statement: its subqueries, its CTEs and the rows of its parts.
//!
//! Each is computed when it is first needed, as in PostgreSQL, so that user code runs only for
//! results that are used. All parts read the statement's snapshot, whenever they run.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;
use std::task::Poll;

use basalt_base::{SqlResult, TableId};
use basalt_expr::context::NoRow;
use basalt_expr::function::Function;
use basalt_expr::{CatalogFunctions, EvalContext, Expr};
use basalt_plan::explain::Instrumentation;
use basalt_plan::logical::LockedTable;
use basalt_plan::procedural::PART_PARAM;
use basalt_plan::{Physical, Plan, Prepared, SubqueryKind};
use basalt_types::Datum;

use super::interface::{ProceduralContext, ProceduralRunner, ProceduralStatement};
use super::part_rows::PartRows;
use crate::memory::row_bytes;
use crate::open::open;
use crate::operator::Row;
use crate::operators::subquery::SubqueryExec;
use crate::time_slice::SLICE_ROWS;
use crate::{CteRows, ExecContext, Memory, Slice, VirtualRows, is_deferrable_error};

/// A procedural statement while it has an SQL runner.
pub struct Runner<'a, 'p> {
    pub statement: ProceduralStatement<'a>,
    pub state: &'a RunState<'p>,
}

/// The results that a procedural statement has computed. A lazy query keeps them between fetches.
pub struct RunState<'p> {
    /// The statement's parameters, followed by NULLs for its subqueries and correlated parameters.
    params: Vec<Datum>,
    /// The result of each scalar or `EXISTS` subquery, by position in [`Prepared::subqueries`].
    values: Vec<OnceCell<SqlResult<Datum>>>,
    pub cte_rows: CteRows<'p>,
    /// The latest rows of each part.
    parts: Vec<RefCell<Option<PartRows>>>,
    /// The key of the row that a lazy query has locked last, for each reference to a table.
    pub locked_keys: RefCell<Vec<(TableId, Row)>>,
    pub instrumentation: Instrumentation,
}

impl<'p> RunState<'p> {
    /// Creates the state of `prepared` with the parameter values `params`, before it has started.
    pub fn new(prepared: &'p Prepared, params: &[Datum]) -> RunState<'p> {
        let count = prepared.params.len() + prepared.subqueries.len() + prepared.outer_params;
        let mut params = params.to_vec();
        params.resize(count, Datum::Null);
        let parts = prepared.procedural.as_ref().map_or(0, |plan| plan.parts.len());
        RunState {
            params,
            values: prepared.subqueries.iter().map(|_| OnceCell::new()).collect(),
            cte_rows: CteRows::of(prepared),
            parts: (0..parts).map(|_| RefCell::default()).collect(),
            locked_keys: RefCell::default(),
            instrumentation: Instrumentation::of(prepared).unwrap_or_default(),
        }
    }
}

impl Runner<'_, '_> {
    /// Calls `advance` with new time slices until it is ready.
    pub fn drive<T>(
        &self,
        advance: impl FnMut(&ExecContext<'_>) -> Poll<SqlResult<T>>,
    ) -> SqlResult<T> {
        let ProceduralStatement { prepared, plan, reader, eval, memory, .. } = self.statement;
        // A function must not run for rows that are not needed, or before earlier rows are written.
        let slice = Slice::new(SLICE_ROWS);
        let context = ExecContext {
            reader,
            eval: EvalContext { params: &self.state.params, catalog: Some(self), ..eval },
            memory,
            slice: &if plan.is_row_by_row { slice.row_by_row() } else { slice },
            cte_rows: &self.state.cte_rows,
            virtual_cache: &VirtualRows::default(),
            instrumentation: prepared.analyze.map(|_| &self.state.instrumentation),
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: Some(self),
        };
        context.drive(advance)
    }

    fn functions(&self) -> &dyn CatalogFunctions {
        self.statement.eval.catalog.expect("a sql_runner evaluates functions")
    }

    fn start_part(&self, index: usize, context: &ExecContext<'_>) -> SqlResult<PartRows> {
        let part = &self.statement.plan.parts[index];
        let arguments = part.arguments.iter().zip(&part.statement.params);
        let params =
            arguments.map(|(&index, &ty)| Expr::Param { index, ty }.eval(&NoRow, &context.eval));
        let params = params.collect::<SqlResult<Vec<Datum>>>()?;
        let (mut statement, mut inputs_memory) = (part.statement.clone(), None);
        if !part.inputs.is_empty()
            && let Some(plan) = Arc::make_mut(&mut statement).plan.source_mut()
        {
            let memory = inputs_memory.insert(context.memory.reserve_separately(0)?);
            embed_ctes(plan, &part.inputs, memory, context)?;
        }
        let is_read_once = self.is_main_source(index);
        let mut rows =
            PartRows::new(self.statement.prepared, part, statement, params, is_read_once);
        rows.inputs_memory = inputs_memory;
        Ok(rows)
    }

    /// Runs the [early](basalt_plan::procedural::Part::is_early) parts of a lazy query. One whose
    /// arguments fail is left to the scan that needs it.
    pub fn run_early_parts(&self, context: &ExecContext<'_>) -> SqlResult<()> {
        for (index, part) in self.statement.plan.parts.iter().enumerate() {
            if part.is_early && self.state.parts[index].borrow().is_none() {
                let mut rows = match self.start_part(index, context) {
                    Err(error) if is_deferrable_error(&error) => continue,
                    rows => rows?,
                };
                rows.fetch_early(context)?;
                self.state.parts[index].replace(Some(rows));
            }
        }
        Ok(())
    }

    fn part_batch(
        &self,
        index: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let (part, result) = (&self.statement.plan.parts[index], &self.state.parts[index]);
        // A scan asks again after `Pending`, but only for the rows of a temporary file, which never
        // include the first.
        let is_stale = |rows: &PartRows| part.is_repeated && rows.is_scanned;
        if at == 0
            && result.borrow().as_ref().is_none_or(is_stale)
            && let Some(previous) = result.replace(Some(self.start_part(index, context)?))
        {
            previous.free(context.memory);
        }
        result.borrow_mut().as_mut().expect("the part has started").batch_at(at, context)
    }

    /// Returns whether the part at `index` is the source of the main plan, which reads it only
    /// once.
    fn is_main_source(&self, index: usize) -> bool {
        let source = self.statement.prepared.plan.source();
        let last = std::iter::successors(source, |plan| plan.streamed_input()).last();
        matches!(last, Some(Physical::CteScan(scan)) if scan.param == PART_PARAM + index)
    }
}

impl ProceduralContext for Runner<'_, '_> {
    fn sql_runner(&self) -> &dyn ProceduralRunner {
        self.statement.sql_runner
    }

    fn record_locked_row(&self, tables: &[LockedTable], row: &Row) {
        let mut keys = self.state.locked_keys.borrow_mut();
        keys.retain(|(id, _)| tables.iter().all(|locked| locked.table.id != *id));
        for LockedTable { table, positions, .. } in tables {
            let positions = table.primary_key.iter().filter_map(|at| positions[usize::from(*at)]);
            keys.push((table.id, positions.map(|at| row[at].clone()).collect()));
        }
    }

    fn batch_at(
        &self,
        param: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Option<Poll<SqlResult<Option<Vec<Row>>>>> {
        let index = param.checked_sub(PART_PARAM)?;
        if context.slice.is_exhausted() {
            return Some(Poll::Pending);
        }
        Some(self.part_batch(index, at, context))
    }
}

impl CatalogFunctions for Runner<'_, '_> {
    fn call(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum> {
        self.functions().call(function, args)
    }

    fn count_indirect_rows(&self, rows: u64) {
        self.functions().count_indirect_rows(rows);
    }

    fn read_clock(&self) -> Option<i64> {
        self.functions().read_clock()
    }

    fn next_hidden_key(&self, random: u128) -> Option<u128> {
        self.functions().next_hidden_key(random)
    }

    fn subquery_value(&self, param: usize) -> SqlResult<Datum> {
        let Prepared { params, subqueries, .. } = &**self.statement.prepared;
        let position = param.checked_sub(params.len()).filter(|at| *at < subqueries.len());
        let Some(position) = position else { return Ok(Datum::Null) };
        let run = || {
            let mut query = match (&subqueries[position].plan, subqueries[position].kind) {
                (Plan::Query(plan), SubqueryKind::Scalar) => SubqueryExec::scalar(open(plan)),
                (Plan::Query(plan), SubqueryKind::Exists) => SubqueryExec::exists(open(plan)),
                _ => return Ok(Datum::Null),
            };
            self.drive(|context| query.value(context))
        };
        self.state.values[position].get_or_init(run).clone()
    }
}

/// Replaces the scans of the CTEs `inputs` in `plan` with their rows, which are charged to
/// `memory`.
fn embed_ctes(
    plan: &mut Physical,
    inputs: &[usize],
    memory: &Memory,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let columns = match &*plan {
        Physical::CteScan(scan) if inputs.contains(&scan.param) => scan.columns.clone(),
        _ => {
            return plan
                .inputs_mut()
                .into_iter()
                .try_for_each(|input| embed_ctes(input, inputs, memory, context));
        }
    };
    let constants = |row: Row| -> Vec<Expr> {
        row.into_iter().zip(&columns).map(|(value, (_, ty))| Expr::constant(value, *ty)).collect()
    };
    let (mut scan, mut rows) = (open(plan), Vec::new());
    while let Some(batch) = context.drive(|context| scan.next(context))? {
        let bytes = |row: &Row| row_bytes(row) + row.len() * size_of::<Expr>();
        memory.reserve(batch.iter().map(bytes).sum())?;
        rows.extend(batch.into_iter().map(constants));
    }
    drop(scan);
    *plan = if rows.is_empty() {
        // An empty list of rows would have no column types.
        let nulls = Physical::Values { rows: vec![constants(vec![Datum::Null; columns.len()])] };
        Physical::Filter { input: Box::new(nulls), condition: Expr::bool(false) }
    } else {
        Physical::Values { rows }
    };
    Ok(())
}
