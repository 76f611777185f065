//! The scan of a virtual table, such as a system catalog.

use std::rc::Rc;
use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::cost::VIRTUAL_LOOKUP;
use basalt_plan::physical::VirtualScan;
use basalt_types::Datum;

use crate::ExecContext;
use crate::operator::{Operator, Row, full_batch_rows};
use crate::remote::exchange;

/// The operator that scans a virtual table, whose rows are built in full or for certain keys.
pub struct VirtualScanExec<'p> {
    plan: &'p VirtualScan,
    /// The filter, with parameters and session values inlined.
    filter: Option<Expr>,
    rows: Option<Rc<Vec<Row>>>,
    /// The index of the next row to test.
    at: usize,
}

impl<'p> VirtualScanExec<'p> {
    pub fn new(plan: &'p VirtualScan) -> VirtualScanExec<'p> {
        VirtualScanExec { plan, filter: None, rows: None, at: 0 }
    }

    /// Evaluates the keys to look up. Returns `None` if the filter has none, or if one fails, in
    /// which case the first row that evaluates it raises the error.
    fn keys(&self, context: &ExecContext<'_>) -> Option<Vec<Datum>> {
        let mut keys = Vec::new();
        for expr in self.plan.table.lookup_values(self.filter.as_ref()?)? {
            match expr.eval(&NoRow, &context.eval).ok()? {
                Datum::Array(elements) => keys.extend(elements.iter().cloned()),
                key => keys.push(key),
            }
        }
        Some(keys)
    }
}

impl Operator for VirtualScanExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let rows = match &mut self.rows {
            Some(rows) => rows,
            None => {
                self.filter.clone_from(&self.plan.filter);
                if let Some(filter) = &mut self.filter {
                    // Ignore errors, because they are raised again by the first row that evaluates
                    // the failing subexpression.
                    let _ = exchange::inline_session_values(filter, context);
                }
                let rows = match self.keys(context) {
                    Some(keys) => {
                        context.slice.charge_rows(keys.len() * VIRTUAL_LOOKUP as usize);
                        let look_up = || context.reader.virtual_rows(&self.plan.table, Some(&keys));
                        Rc::new(context.eval.budget.track(look_up)?)
                    }
                    None => context.virtual_rows(&self.plan.table)?,
                };
                self.rows.insert(rows)
            }
        };
        let mut batch = Vec::new();
        let first = self.at;
        for row in &rows[first..] {
            self.at += 1;
            let wanted = match &self.filter {
                Some(filter) => filter.eval_condition(row, &context.eval)?,
                None => true,
            };
            if wanted {
                batch.push(self.plan.columns.iter().map(|at| row[*at].clone()).collect());
            }
            if batch.len() == full_batch_rows()
                || self.at - first == crate::time_slice::SLICE_ROWS
                || context.slice.check_steps()
            {
                break;
            }
        }
        context.slice.charge_rows(self.at - first);
        if batch.is_empty() && self.at < rows.len() {
            return Poll::Pending;
        }
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}
