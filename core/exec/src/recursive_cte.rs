//! Execution of recursive CTEs (WITH RECURSIVE).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::RecursiveUnion;

use super::ExecContext;
use super::memory::row_bytes;
use super::operator::{ExecNode, Operator, Row, open};
use crate::join::KeptTables;
use crate::set_op::row_key;

/// The operator for a recursive CTE. It returns the rows of the non-recursive term, then repeatedly
/// evaluates the recursive term over the previous iteration's rows until no new rows appear.
pub struct RecursiveUnionExec<'p> {
    node: &'p RecursiveUnion,
    operator: ExecNode<'p>,
    /// The working table, which the recursive term reads.
    working: Rc<Vec<Row>>,
    /// The rows produced by the current iteration, which become the next working table.
    intermediate: Vec<Row>,
    /// The keys of all rows so far, for UNION without ALL.
    seen: BTreeSet<Vec<u8>>,
    kept_tables: KeptTables,
}

impl<'p> RecursiveUnionExec<'p> {
    pub fn new(node: &'p RecursiveUnion) -> RecursiveUnionExec<'p> {
        let (working, intermediate) = (Rc::new(Vec::new()), Vec::new());
        RecursiveUnionExec {
            node,
            operator: open(&node.first),
            working,
            intermediate,
            seen: BTreeSet::new(),
            kept_tables: KeptTables::default(),
        }
    }

    /// Removes duplicates from `batch` if required, and saves the remaining rows for the next
    /// iteration. Returns those rows.
    fn add_new_rows(&mut self, batch: Vec<Row>, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let mut new_rows = Vec::with_capacity(batch.len());
        for row in batch {
            if let Some(types) = &self.node.distinct {
                let key = row_key(types, &row)?;
                if self.seen.contains(&key) {
                    continue;
                }
                context.memory.reserve_key(&key)?;
                self.seen.insert(key);
            }
            context.memory.reserve_row(&row)?;
            new_rows.push(row);
        }
        self.intermediate.extend_from_slice(&new_rows);
        Ok(new_rows)
    }
}

impl Operator for RecursiveUnionExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            let mut shared = context.cte_rows.clone();
            shared.by_param.insert(self.node.param, self.working.clone());
            let inner_context =
                ExecContext { cte_rows: &shared, kept_tables: Some(&self.kept_tables), ..*context };
            match ready!(self.operator.next(&inner_context))? {
                Some(batch) => {
                    let new_rows = self.add_new_rows(batch, context)?;
                    if !new_rows.is_empty() {
                        return Poll::Ready(Ok(Some(new_rows)));
                    }
                }
                None if self.intermediate.is_empty() => return Poll::Ready(Ok(None)),
                None => {
                    context.memory.release(self.working.iter().map(|row| row_bytes(row)).sum());
                    self.working = Rc::new(std::mem::take(&mut self.intermediate));
                    self.operator = open(&self.node.next);
                }
            }
        }
    }
}
