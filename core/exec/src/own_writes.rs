//! The changes of a running statement, as its volatile functions see them.
//!
//! A statement reads a snapshot that excludes its own changes, but a `VOLATILE` function sees the
//! changes that its caller has made so far (PostgreSQL manual, "Function Volatility Categories").
//! SQL functions are inlined, so the planner marks the scans that come from such a body. A marked
//! scan returns the stored rows that the statement has not changed, and then the rows that it has
//! written.
//!
//! Such a statement passes one row at a time from the function's call to its write set. A call
//! finishes before its row is passed on, so the write set never changes during a marked scan.

use basalt_base::{SqlResult, TableId};
use basalt_plan::physical::TableScan;
use basalt_types::RowRef;
use bytes::Bytes;

use super::ExecContext;
use crate::lazy_cte::CteSource;
use crate::storage_reader::ScanSink;
use crate::write_set::{RowLocation, WriteSet};

/// The write sets of a running statement. There is at most one per table.
#[derive(Clone, Copy)]
pub struct OwnWrites<'a> {
    /// The write sets of the statement's finished parts, such as data-modifying CTEs.
    pub(super) finished: &'a [WriteSet<'a>],
    pub(super) current: Option<&'a WriteSet<'a>>,
    /// The statement's materialized CTEs, which must not be computed ahead of its writes.
    pub(super) ctes: &'a dyn CteSource,
}

impl<'a> OwnWrites<'a> {
    /// Returns the statement's changes to `table`, or `None` if it has not started to write to it.
    pub(super) fn to_table(self, table: TableId) -> Option<&'a WriteSet<'a>> {
        self.current.into_iter().chain(self.finished).find(|changes| changes.table().id == table)
    }
}

/// Adds the `stored` rows of `scan` that `changes` has neither replaced nor deleted to `found`.
pub fn add_unchanged(
    scan: &TableScan,
    stored: &[Bytes],
    changes: &WriteSet<'_>,
    found: &mut dyn ScanSink<'_>,
) -> SqlResult<()> {
    for bytes in stored {
        let row = RowRef::new(&scan.layout, bytes)?.datums()?;
        if !changes.is_changed(&changes.locate(&row)?) {
            found.add_shared(bytes);
        }
    }
    Ok(())
}

/// Examines a batch of `changes` past the location `after`, and adds the written rows that are in
/// the key ranges of `scan` to `found`. Returns the last location examined, or `None` if there were
/// no more changes.
pub fn add_written(
    scan: &TableScan,
    after: Option<&RowLocation>,
    changes: &WriteSet<'_>,
    found: &mut dyn ScanSink<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Option<RowLocation>> {
    let mut last = None;
    for (location, bytes) in changes.changes_after(after).take(context.slice.batch_rows()) {
        context.slice.charge_rows(1);
        last = Some(location);
        if let Some(bytes) = bytes
            && is_in_range(scan, bytes, context)?
        {
            found.add_shared(bytes);
        }
    }
    Ok(last.cloned())
}

/// Returns whether an encoded row satisfies the conditions that the access path of `scan` enforces.
fn is_in_range(scan: &TableScan, bytes: &[u8], context: &ExecContext<'_>) -> SqlResult<bool> {
    let row = RowRef::new(&scan.layout, bytes)?;
    for condition in &scan.enforced {
        if !condition.eval_condition(&row, &context.eval)? {
            return Ok(false);
        }
    }
    Ok(true)
}
