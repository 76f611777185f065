//! Execution of recursive CTEs (WITH RECURSIVE).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::RecursiveUnion;

use super::cte::{ChangedRows, CteScanExec, CteSource};
use super::join::KeptTables;
use super::set_op::row_key;
use crate::ExecContext;
use crate::open::open;
use crate::operator::{ExecNode, Operator, Row};
use crate::spill::row_store::RowStore;

/// The operator for a recursive CTE. It returns the rows of the non-recursive term, then repeatedly
/// evaluates the recursive term over the previous iteration's rows until no new rows appear.
pub struct RecursiveUnionExec<'p> {
    node: &'p RecursiveUnion,
    operator: ExecNode<'p>,
    /// The working table, which the recursive term reads.
    working: RefCell<RowStore>,
    /// The rows produced by the current iteration, which become the next working table.
    intermediate: RowStore,
    /// The keys of all rows so far, for UNION without ALL.
    seen: BTreeSet<Vec<u8>>,
    kept_tables: KeptTables,
}

impl<'p> RecursiveUnionExec<'p> {
    pub fn new(node: &'p RecursiveUnion) -> RecursiveUnionExec<'p> {
        RecursiveUnionExec {
            node,
            operator: open(&node.first),
            working: RefCell::default(),
            intermediate: RowStore::default(),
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
            self.intermediate.push(row.clone(), context.memory)?;
            new_rows.push(row);
        }
        Ok(new_rows)
    }
}

impl Operator for RecursiveUnionExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            ready!(self.intermediate.poll_flush(context.memory))?;
            let cte_rows = &WorkingTable {
                param: self.node.param,
                rows: &self.working,
                outer: context.cte_rows,
            };
            let inner_context =
                ExecContext { cte_rows, kept_tables: Some(&self.kept_tables), ..*context };
            match ready!(self.operator.next(&inner_context))? {
                Some(batch) => {
                    let new_rows = self.add_new_rows(batch, context)?;
                    if !new_rows.is_empty() {
                        return Poll::Ready(Ok(Some(new_rows)));
                    }
                }
                None if self.intermediate.len() == 0 => return Poll::Ready(Ok(None)),
                None => {
                    let rows = std::mem::take(&mut self.intermediate);
                    self.working.replace(rows).free(context.memory);
                    self.operator = open(&self.node.next);
                }
            }
        }
    }
}

/// The working table `param`, in addition to the CTEs of the `outer` context.
struct WorkingTable<'a> {
    param: usize,
    rows: &'a RefCell<RowStore>,
    outer: &'a dyn CteSource,
}

impl CteSource for WorkingTable<'_> {
    fn read(
        &self,
        scan: &mut CteScanExec,
        context: &ExecContext<'_>,
        consume: &mut dyn FnMut(&[Row]),
    ) -> Poll<SqlResult<()>> {
        if scan.param != self.param {
            return self.outer.read(scan, context, consume);
        }
        scan.read_from(&mut self.rows.borrow_mut(), context, consume)
    }

    fn changed_rows(&self) -> &ChangedRows {
        self.outer.changed_rows()
    }
}
