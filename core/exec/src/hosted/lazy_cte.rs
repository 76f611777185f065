//! Materialized CTEs that are computed on demand.
//!
//! In a hosted statement, a CTE computes each batch when a scan first asks for it, as in PostgreSQL.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::Physical;

use crate::ExecContext;
use crate::operator::{ExecNode, Row, open};

/// The lazily computed CTEs of a statement, by parameter number.
#[derive(Default)]
pub struct LazyCtes<'p>(BTreeMap<usize, RefCell<LazyCte<'p>>>);

struct LazyCte<'p> {
    operator: ExecNode<'p>,
    rows: Vec<Row>,
    /// The end of the rows or their error, once the operator has returned it.
    end: Option<SqlResult<()>>,
}

impl<'p> LazyCtes<'p> {
    pub fn add(&mut self, param: usize, plan: &'p Physical) {
        let cte = LazyCte { operator: open(plan), rows: Vec::new(), end: None };
        self.0.insert(param, RefCell::new(cte));
    }

    /// Implements [`HostedContext::batch_at`](super::HostedContext::batch_at).
    pub fn batch_at(
        &self,
        param: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Option<Poll<SqlResult<Option<Vec<Row>>>>> {
        // A CTE reads only earlier ones, so it is never borrowed twice.
        Some(self.0.get(&param)?.borrow_mut().batch_at(at, context))
    }
}

impl LazyCte<'_> {
    fn batch_at(
        &mut self,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        if at == self.rows.len() && self.end.is_none() {
            match ready!(self.operator.next(context)) {
                Ok(Some(batch)) => {
                    batch.iter().try_for_each(|row| context.memory.reserve_row(row))?;
                    self.rows.extend(batch);
                }
                end => self.end = Some(end.map(drop)),
            }
        }
        let batch: Vec<Row> =
            self.rows[at..].iter().take(context.slice.batch_rows()).cloned().collect();
        context.slice.charge_rows(batch.len());
        Poll::Ready(match &self.end {
            Some(end) if batch.is_empty() => end.clone().map(|()| None),
            _ => Ok(Some(batch)),
        })
    }
}
