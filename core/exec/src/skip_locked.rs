//! `FOR UPDATE SKIP LOCKED`: locks each row as it is returned, and skips rows that another
//! transaction has locked.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::LockedTable;
use basalt_types::Datum;

use super::ExecContext;
use super::operator::{ExecNode, Operator, Row};
use crate::key_encoding;

/// The operator for `SKIP LOCKED`. It returns one row per call, so that a LIMIT above it does not
/// lock extra rows.
pub struct LockRowsExec<'p> {
    input: ExecNode<'p>,
    tables: &'p [LockedTable],
    /// The input rows of the current batch that have not been locked yet.
    pending: std::vec::IntoIter<Row>,
}

impl<'p> LockRowsExec<'p> {
    pub fn new(input: ExecNode<'p>, tables: &'p [LockedTable]) -> LockRowsExec<'p> {
        LockRowsExec { input, tables, pending: Vec::new().into_iter() }
    }
}

impl Operator for LockRowsExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let Some(row) = self.pending.next() else {
                match ready!(self.input.next(context))? {
                    Some(rows) => self.pending = rows.into_iter(),
                    None => return Poll::Ready(Ok(None)),
                }
                continue;
            };
            context.slice.charge_rows(1);
            if lock(self.tables, &row, context)? {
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
