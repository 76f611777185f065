//! WITH RECURSIVE: rows that are made of those found just before.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::Recursive;

use super::ExecContext;
use super::memory::row_bytes;
use super::operator::{Opened, Operator, Row, open};
use crate::set_op::row_key;

/// Gives the rows of the first term, then those of the second one over the rows found last, until it finds none.
pub struct Recursing<'p> {
    node: &'p Recursive,
    operator: Opened<'p>,
    /// The rows that the second term reads.
    working: Rc<Vec<Row>>,
    /// The rows found since.
    found: Vec<Row>,
    /// For UNION without ALL: every row so far.
    seen: BTreeSet<Vec<u8>>,
}

impl<'p> Recursing<'p> {
    pub fn new(node: &'p Recursive) -> Recursing<'p> {
        let (working, found) = (Rc::new(Vec::new()), Vec::new());
        Recursing { node, operator: open(&node.first), working, found, seen: BTreeSet::new() }
    }

    /// The rows that are new, which are kept for the next turn.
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
