//! `FOR UPDATE SKIP LOCKED`: locks each row as it is returned, and skips rows that another
//! transaction has locked.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::LockedTable;
use basalt_types::Datum;

use super::ExecContext;
use super::operator::{ExecNode, Operator, Row};
use crate::{key_encoding, prefetch};

/// The operator for `SKIP LOCKED`. It returns one row per call, so that a LIMIT above it does not
/// lock extra rows.
pub struct LockRowsExec<'p> {
    input: ExecNode<'p>,
    tables: &'p [LockedTable],
    /// The input rows of the current batch that have not been locked yet.
    pending: std::vec::IntoIter<Row>,
    /// The number of further rows that the consumer is certain to read.
    expected: usize,
    /// The number of leading rows in `pending` whose locks have been announced.
    announced: usize,
}

impl<'p> LockRowsExec<'p> {
    pub fn new(input: ExecNode<'p>, tables: &'p [LockedTable]) -> LockRowsExec<'p> {
        LockRowsExec { input, tables, pending: Vec::new().into_iter(), expected: 0, announced: 0 }
    }

    /// Announces the locks on as many pending rows as the consumer is certain to read, so that a
    /// remote reader requests them together.
    fn announce_locks(&mut self, context: &ExecContext<'_>) {
        if self.announced == 0 {
            self.announced = self.expected.min(self.pending.len());
            for row in &self.pending.as_slice()[..self.announced] {
                prefetch::announce(context, |context| lock(self.tables, row, context));
            }
        }
        self.announced = self.announced.saturating_sub(1);
    }
}

impl Operator for LockRowsExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = count;
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            self.announce_locks(context);
            let Some(row) = self.pending.next() else {
                match ready!(self.input.next(context))? {
                    Some(rows) => self.pending = rows.into_iter(),
                    None => return Poll::Ready(Ok(None)),
                }
                continue;
            };
            context.slice.charge_rows(1);
            if lock(self.tables, &row, context)? {
                self.expected = self.expected.saturating_sub(1);
                return Poll::Ready(Ok(Some(vec![row])));
            }
        }
    }
}

/// Locks the table rows from which `row` was derived. Returns false if another transaction holds a
/// lock on one of them.
fn lock(tables: &[LockedTable], row: &Row, context: &ExecContext<'_>) -> SqlResult<bool> {
    for LockedTable { table, key: positions } in tables {
        let mut values = vec![Datum::Null; table.columns.len()];
        for (column, position) in table.primary_key.iter().zip(positions) {
            values[usize::from(*column)] = row[*position].clone();
        }
        // A NULL key means that an outer join found no row in this table.
        if table.primary_key.iter().any(|column| values[usize::from(*column)].is_null()) {
            continue;
        }
        let count = || context.reader.bucket_count(table);
        let bucket = key_encoding::bucket(table, count, |column| &values[usize::from(column)])?;
        if !context.reader.try_lock(table, bucket, &key_encoding::primary_key(table, &values)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}
