//! The state of a running hosted statement: its parameters, its CTEs and the rows of its parts.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::{EvalContext, Expr, ParamFailure};
use basalt_plan::explain::Instrumentation;
use basalt_plan::hosted::{PART_PARAM, Part};
use basalt_plan::{Physical, Prepared, SubqueryKind};
use basalt_types::Datum;

use super::interface::HostedStatement;
use crate::lazy_cte::CteSource;
use crate::memory::row_bytes;
use crate::operator::Row;
use crate::subquery::{SubqueryExec, SubqueryResult};
use crate::time_slice::SLICE_ROWS;
use crate::{
    CteRows, ExecContext, OwnWrites, ReturningSink, RowSink, Slice, VirtualRows,
    is_deferrable_error,
};

pub struct Runner<'a> {
    pub statement: HostedStatement<'a>,
    /// The statement's parameters, the results of its subqueries, and slots for correlated
    /// parameters.
    params: Vec<Datum>,
    failures: Vec<ParamFailure>,
    pub cte_rows: CteRows,
    /// The latest result of each part.
    parts: Vec<RefCell<Option<SqlResult<Vec<Row>>>>>,
    pub instrumentation: Instrumentation,
    /// The number of rows after which operators return to the runner.
    pub slice_rows: Cell<usize>,
}

impl<'a> Runner<'a> {
    pub fn new(statement: HostedStatement<'a>) -> Runner<'a> {
        let (prepared, mut params) = (statement.prepared, statement.eval.params.to_vec());
        params.resize(
            prepared.params.len() + prepared.subqueries.len() + prepared.outer_params,
            Datum::Null,
        );
        Runner {
            statement,
            params,
            failures: Vec::new(),
            cte_rows: CteRows::new(),
            parts: statement.plan.parts.iter().map(|_| RefCell::default()).collect(),
            instrumentation: Instrumentation::default(),
            slice_rows: Cell::new(SLICE_ROWS),
        }
    }

    /// Calls `advance` with a new time slice, and charges its work to the host.
    pub fn in_slice<T>(
        &self,
        advance: impl FnOnce(&ExecContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let HostedStatement { prepared, host, reader, eval, memory, .. } = self.statement;
        let slice = Slice::new(self.slice_rows.get());
        let result = advance(&ExecContext {
            reader,
            eval: EvalContext {
                params: &self.params,
                param_failures: &self.failures,
                budget: slice.work(),
                ..eval
            },
            memory,
            slice: &slice,
            cte_rows: &self.cte_rows,
            virtual_cache: &VirtualRows::default(),
            instrumentation: prepared.analyze.map(|_| &self.instrumentation),
            own_writes: Some(OwnWrites { finished: &[], current: None, ctes: self }),
        })?;
        let rows = if slice.check_steps() { SLICE_ROWS } else { slice.rows_charged() };
        host.charge(rows.max(1)).map(|()| result)
    }

    /// Calls `advance` until it is ready.
    pub fn drive<T>(
        &self,
        mut advance: impl FnMut(&ExecContext<'_>) -> Poll<SqlResult<T>>,
    ) -> SqlResult<T> {
        loop {
            if let Poll::Ready(result) = self.in_slice(|context| Ok(advance(context)?))? {
                return Ok(result);
            }
            if self.statement.memory.take_disk_wait() {
                self.statement.host.wait_for_disk()?;
            }
        }
    }

    /// Sends `rows` to `sink`, once it can take them.
    pub fn send(&self, rows: &[Row], sink: &mut dyn RowSink) -> SqlResult<()> {
        while sink.poll_ready()?.is_pending() {
            self.statement.host.wait_for_disk()?;
        }
        rows.iter().try_for_each(|row| sink.row(row))
    }

    /// Returns a sink that appends to `rows`, and charges them to the statement.
    pub fn collector<'r>(&self, rows: &'r mut Vec<Row>) -> impl RowSink + use<'a, 'r>
    where
        'a: 'r,
    {
        ReturningSink { rows, memory: self.statement.memory }
    }

    /// Runs an internal statement, and returns its rows.
    pub fn fetch(&self, statement: &Arc<Prepared>, params: &[Datum]) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::new();
        self.statement.host.run(statement, params, &mut self.collector(&mut rows))?;
        Ok(rows)
    }

    /// Runs an uncorrelated subquery, and stores its result as the parameter `param`.
    pub fn run_subquery(
        &mut self,
        param: usize,
        plan: &Physical,
        kind: SubqueryKind,
    ) -> SqlResult<()> {
        let mut query = match kind {
            SubqueryKind::Scalar => SubqueryExec::scalar(plan),
            SubqueryKind::Exists => SubqueryExec::exists(plan),
            SubqueryKind::Rows => SubqueryExec::rows(plan),
        };
        match self.drive(|context| query.poll_result(context)) {
            Ok(SubqueryResult::Value(value)) => self.params[param] = value,
            Ok(SubqueryResult::Rows(rows)) => drop(self.cte_rows.insert(param, Rc::new(rows))),
            // User code that has failed may have left half of its work behind.
            Err(error) if is_deferrable_error(&error) && error.fields.context.is_none() => {
                self.failures.push(ParamFailure { param, error });
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Runs the parts that run only once and need no parameter from `limit` on. An error that
    /// depends on the data is kept until the rows are used.
    pub fn prefetch_parts(&self, limit: usize) -> SqlResult<()> {
        for (part, result) in self.statement.plan.parts.iter().zip(&self.parts) {
            let is_ready = part.arguments.iter().chain(&part.inputs).all(|param| *param < limit);
            if is_ready && !part.is_repeated && result.borrow().is_none() {
                match self.in_slice(|context| self.run_part(part, context)) {
                    Err(error) if !is_deferrable_error(&error) => return Err(error),
                    rows => *result.borrow_mut() = Some(rows),
                }
            }
        }
        Ok(())
    }

    fn run_part(&self, part: &Part, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let is_used = |param| part.arguments.contains(param) || part.inputs.contains(param);
        if let Some(failure) = self.failures.iter().find(|failure| is_used(&failure.param)) {
            return Err(failure.error.clone());
        }
        if part.statement.access.sees_own_writes {
            self.statement.host.flush()?;
        }
        let params: Vec<Datum> =
            part.arguments.iter().map(|at| context.eval.params[*at].clone()).collect();
        if part.inputs.is_empty() {
            return self.fetch(&part.statement, &params);
        }
        let mut statement = Prepared::clone(&part.statement);
        statement
            .plan
            .source_mut()
            .into_iter()
            .for_each(|plan| embed_ctes(plan, &part.inputs, context.cte_rows));
        self.fetch(&Arc::new(statement), &params)
    }

    fn part_batch(
        &self,
        index: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Vec<Row>>> {
        let (part, result) = (&self.statement.plan.parts[index], &self.parts[index]);
        if at == 0 && (part.is_repeated || result.borrow().is_none()) {
            let previous = result.replace(Some(Ok(self.run_part(part, context)?)));
            let rows = previous.iter().flatten().flatten();
            context.memory.release(rows.map(|row| row_bytes(row)).sum());
        }
        let result = result.borrow();
        let rows =
            result.as_ref().map_or(Ok(&[][..]), |rows| rows.as_deref().map_err(Clone::clone))?;
        let batch: Vec<Row> =
            rows.iter().skip(at).take(context.slice.batch_rows()).cloned().collect();
        context.slice.charge_rows(batch.len());
        Ok((!batch.is_empty()).then_some(batch))
    }
}

impl CteSource for Runner<'_> {
    fn batch_at(
        &self,
        param: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Option<Poll<SqlResult<Option<Vec<Row>>>>> {
        let index = param.checked_sub(PART_PARAM)?;
        let is_exhausted = context.slice.is_exhausted();
        Some(if is_exhausted {
            Poll::Pending
        } else {
            Poll::Ready(self.part_batch(index, at, context))
        })
    }
}

/// Replaces the scans of the CTEs `inputs` in `plan` with their rows.
fn embed_ctes(plan: &mut Physical, inputs: &[usize], ctes: &CteRows) {
    let Physical::CteScan(scan) = plan else {
        return plan.inputs_mut().into_iter().for_each(|input| embed_ctes(input, inputs, ctes));
    };
    let Some(rows) = ctes.get(&scan.param).filter(|_| inputs.contains(&scan.param)) else { return };
    let constants = |row: &Row| {
        row.iter()
            .zip(&scan.columns)
            .map(|(value, (_, ty))| Expr::constant(value.clone(), *ty))
            .collect()
    };
    *plan = match rows.is_empty() {
        // An empty list of rows would have no column types.
        true => Physical::Filter {
            input: Box::new(Physical::Values {
                rows: vec![constants(&vec![Datum::Null; scan.columns.len()])],
            }),
            condition: Expr::bool(false),
        },
        false => Physical::Values { rows: rows.iter().map(constants).collect() },
    };
}
