//! Execution of recursive CTEs (WITH RECURSIVE).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::Recursive;

use super::ExecContext;
use super::memory::row_bytes;
use super::operator::{Opened, Operator, Row, open};
use crate::set_op::row_key;

/// The operator for a recursive CTE. It returns the rows of the non-recursive term, then repeatedly
/// evaluates the recursive term over the previous iteration's rows until no new rows appear.
pub struct Recursing<'p> {
    node: &'p Recursive,
    operator: Opened<'p>,
    /// The working table, which the recursive term reads.
    working: Rc<Vec<Row>>,
    /// The rows produced by the current iteration, which become the next working table.
    found: Vec<Row>,
    /// The keys of all rows so far, for UNION without ALL.
    seen: BTreeSet<Vec<u8>>,
}

impl<'p> Recursing<'p> {
    pub fn new(node: &'p Recursive) -> Recursing<'p> {
        let (working, found) = (Rc::new(Vec::new()), Vec::new());
        Recursing { node, operator: open(&node.first), working, found, seen: BTreeSet::new() }
    }

    /// Removes duplicates from `batch` if required, and saves the remaining rows for the next
    /// iteration. Returns those rows.
    fn keep(&mut self, batch: Vec<Row>, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let mut kept = Vec::with_capacity(batch.len());
        for row in batch {
            if let Some(types) = &self.node.distinct {
                let key = row_key(types, &row)?;
                if self.seen.contains(&key) {
                    continue;
                }
                context.memory.take_key(&key)?;
                self.seen.insert(key);
            }
            context.memory.take_row(&row)?;
            kept.push(row);
        }
        self.found.extend_from_slice(&kept);
        Ok(kept)
    }
}

impl Operator for Recursing<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            let mut shared = context.shared.clone();
            shared.insert(self.node.param, self.working.clone());
            let within = ExecContext { shared: &shared, ..*context };
            match ready!(self.operator.next(&within))? {
                Some(batch) => {
                    let kept = self.keep(batch, context)?;
                    if !kept.is_empty() {
                        return Poll::Ready(Ok(Some(kept)));
                    }
                }
                None if self.found.is_empty() => return Poll::Ready(Ok(None)),
                None => {
                    context.memory.give(self.working.iter().map(|row| row_bytes(row)).sum());
                    self.working = Rc::new(std::mem::take(&mut self.found));
                    self.operator = open(&self.node.next);
                }
            }
        }
    }
}
