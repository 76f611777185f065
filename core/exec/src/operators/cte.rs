//! Materialized CTEs, and their scans.
//!
//! As in PostgreSQL, a CTE computes each batch when a scan first asks for it, and
//! [stores](RowStore) it for the other scans. A `LIMIT` or a cursor above the scans therefore also
//! stops the CTE.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::fragment::nodes_of;
use basalt_plan::{Physical, Plan, Prepared, Subquery, SubqueryKind};

use crate::open::{open, open_with_limit};
use crate::operator::{ExecNode, Operator, Row};
use crate::spill::row_store::RowStore;
use crate::write::row_rules::RowLocation;
use crate::{ExecContext, is_deferrable_error, next_batch};

/// The stored rows that a statement has updated or deleted, if it also has a locking clause.
pub type ChangedRows = RefCell<BTreeSet<(TableId, RowLocation)>>;

/// The rows that CTE scans can read.
pub trait CteSource {
    /// Passes the next batch of `scan` to `consume`, which must not read a CTE, and advances the
    /// scan. Does not call `consume` at the end of the rows.
    fn read(
        &self,
        scan: &mut CteScanExec,
        context: &ExecContext<'_>,
        consume: &mut dyn FnMut(&[Row]),
    ) -> Poll<SqlResult<()>>;

    fn changed_rows(&self) -> &ChangedRows;
}

/// Returns whether `subquery` of `prepared` is a CTE that computes its rows as its scans ask for
/// them. The order of writes, locks and other effects must not depend on the order in which scans
/// start.
pub(crate) fn is_on_demand(prepared: &Prepared, subquery: &Subquery) -> bool {
    let (Plan::Query(plan), SubqueryKind::Rows) = (&subquery.plan, subquery.kind) else {
        return false;
    };
    if subquery.changes_settings {
        return false;
    }
    let access = &prepared.access;
    let locks_rows = |node: &&Physical| matches!(node, Physical::LockRows { .. });
    let has_no_calls = || {
        !access.effects.is_volatile
            || prepared.procedural.is_none() && !has_volatile_call(&mut plan.clone())
    };
    access.relations.writes.is_empty() && !access.locks_any_rows()
        || !nodes_of(plan).iter().any(locks_rows) && has_no_calls()
}

fn has_volatile_call(plan: &mut Physical) -> bool {
    plan.exprs_mut().into_iter().any(|expr| expr.is_volatile())
        || plan.inputs_mut().into_iter().any(has_volatile_call)
}

/// The materialized CTEs of one execution of a statement.
#[derive(Default)]
pub struct CteRows<'p> {
    /// Each CTE with the parameter number that identifies it, in ascending order.
    ctes: Vec<(usize, RefCell<Cte<'p>>)>,
    changed: ChangedRows,
    is_volatile: bool,
}

#[derive(Default)]
struct Cte<'p> {
    /// The query, until it has started. A data-modifying CTE has none.
    plan: Option<&'p Physical>,
    operator: Option<ExecNode<'p>>,
    rows: RowStore,
    /// The end of the rows or their error, once that has been reached.
    end: Option<SqlResult<()>>,
    /// The [detached](crate::Memory::detach) bytes of `operator` and of `rows`.
    operator_bytes: usize,
    row_bytes: usize,
}

impl<'p> CteRows<'p> {
    /// Creates the CTEs of `prepared`, none of which has started.
    pub fn of(prepared: &'p Prepared) -> CteRows<'p> {
        let mut ctes = Vec::new();
        for (param, subquery) in (prepared.params.len()..).zip(&prepared.subqueries) {
            let plan = if let Plan::Query(plan) = &subquery.plan { Some(plan) } else { None };
            if subquery.kind == SubqueryKind::Rows {
                ctes.push((param, RefCell::new(Cte { plan, ..Cte::default() })));
            }
        }
        let is_volatile = prepared.access.effects.is_volatile;
        CteRows { ctes, changed: RefCell::default(), is_volatile }
    }

    /// Returns the CTE `param`. It reads only earlier ones, so it is never borrowed twice.
    fn get(&self, param: usize) -> SqlResult<&RefCell<Cte<'p>>> {
        let found = self.ctes.binary_search_by_key(&param, |(known, _)| *known);
        found.map(|at| &self.ctes[at].1).map_err(|_| SqlError::internal("WITH query is missing"))
    }

    /// Supplies all `rows` of the data-modifying CTE `param`.
    pub(crate) fn set(&self, param: usize, rows: RowStore) -> SqlResult<()> {
        self.get(param)?.replace(Cte { rows, end: Some(Ok(())), ..Cte::default() });
        Ok(())
    }

    /// Computes all rows of the query `param`. A [deferrable](is_deferrable_error) error is left to
    /// the scans that reach it.
    pub(crate) fn complete(&self, param: usize, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let cte = &mut *self.get(param)?.borrow_mut();
        if let Some(plan) = cte.plan.take() {
            cte.operator.insert(open(plan)).expect_rows(usize::MAX);
        }
        loop {
            match &cte.end {
                None => ready!(cte.compute_batch(context))?,
                Some(Err(error)) if !is_deferrable_error(error) => {
                    return Poll::Ready(Err(error.clone()));
                }
                Some(_) => return Poll::Ready(Ok(())),
            }
        }
    }
}

impl CteSource for CteRows<'_> {
    fn read(
        &self,
        scan: &mut CteScanExec,
        context: &ExecContext<'_>,
        consume: &mut dyn FnMut(&[Row]),
    ) -> Poll<SqlResult<()>> {
        let cte = &mut *self.get(scan.param)?.borrow_mut();
        if let Some(plan) = cte.plan.take() {
            // A join that starts with small batches is not vectorized, which would slow down the
            // other scans. It is worth that only to save the calls of volatile functions.
            let has_join = || nodes_of(plan).iter().any(|node| node.inputs().len() > 1);
            let limit = scan.probable_rows.filter(|_| context.procedural.is_none());
            let limit = limit.filter(|_| self.is_volatile || !has_join());
            let is_lazy =
                context.procedural.is_some_and(|of| of.sql_runner().statement().is_lazy());
            let is_limited = limit.is_some() && self.is_volatile || is_lazy;
            let operator = cte.operator.insert(open_with_limit(plan, is_limited));
            limit.into_iter().for_each(|count| operator.start_small(count));
        }
        while scan.at == cte.rows.len() {
            if let Some(end) = &cte.end {
                return Poll::Ready(end.clone());
            }
            ready!(cte.compute_batch(context))?;
        }
        scan.read_from(&mut cte.rows, context, consume)
    }

    fn changed_rows(&self) -> &ChangedRows {
        &self.changed
    }
}

impl Cte<'_> {
    /// Stores the next batch of the query, which must have started, or its end.
    fn compute_batch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let Some(operator) = &mut self.operator else {
            return Poll::Ready(Err(SqlError::internal("WITH query has not run")));
        };
        // The scan may be in a subplan, whose memory is released after each execution.
        let memory = context.memory;
        let context = &ExecContext { kept_tables: None, interleaving: None, ..*context };
        ready!(self.rows.poll_flush(memory))?;
        match ready!(memory.detach(&mut self.operator_bytes, || next_batch(operator, context))) {
            Ok(Some(batch)) => {
                let store = || batch.into_iter().try_for_each(|row| self.rows.push(row, memory));
                Poll::Ready(memory.detach(&mut self.row_bytes, store))
            }
            end => {
                let bytes = self.operator_bytes;
                memory.detach(&mut self.operator_bytes, || memory.release(bytes));
                (self.operator, self.end) = (None, Some(end.map(drop)));
                Poll::Ready(Ok(()))
            }
        }
    }
}

/// The operator that scans a materialized CTE, a working table or a part of a procedural statement.
pub struct CteScanExec {
    pub(crate) param: usize,
    /// The number of rows that have been read.
    at: usize,
    /// The argument of [`Operator::start_small`], if it was called.
    probable_rows: Option<usize>,
    spilled_bytes: u64,
}

impl CteScanExec {
    pub(crate) fn new(param: usize) -> CteScanExec {
        CteScanExec { param, at: 0, probable_rows: None, spilled_bytes: 0 }
    }

    /// Implements [`CteSource::read`] for the `rows` that the scan names.
    pub(crate) fn read_from(
        &mut self,
        rows: &mut RowStore,
        context: &ExecContext<'_>,
        consume: &mut dyn FnMut(&[Row]),
    ) -> Poll<SqlResult<()>> {
        self.spilled_bytes = rows.spilled_bytes();
        let batch = ready!(rows.poll_rows(self.at, context))?;
        self.at += batch.len();
        if !batch.is_empty() {
            consume(batch);
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for CteScanExec {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let part = context
            .procedural
            .and_then(|procedural| procedural.batch_at(self.param, self.at, context));
        if let Some(batch) = part {
            let batch = ready!(batch)?;
            self.at += batch.as_ref().map_or(0, Vec::len);
            return Poll::Ready(Ok(batch));
        }
        let mut batch = None;
        ready!(context.cte_rows.read(self, context, &mut |rows| batch = Some(rows.to_vec())))?;
        Poll::Ready(Ok(batch))
    }

    fn start_small(&mut self, count: usize) {
        self.probable_rows = Some(count);
    }

    fn disk_bytes(&self) -> u64 {
        self.spilled_bytes
    }
}
