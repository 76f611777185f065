//! The changes of a large command in which rows take each other's unique keys.
//!
//! A command enforces its keys after its last row, so `UPDATE t SET id = id - 1` succeeds in any
//! order. A large one writes batches, and a batch can need a key that only a later one gives up.
//! That batch and all later ones are then *postponed* in temporary files. They are written
//! together, with each update split in two:
//!
//! ```text
//!   changes   3 → 2, 1 → 0, 2 → 1
//!   writes    delete 3, delete 1, delete 2, insert 2, insert 0, insert 1
//! ```
//! No user code runs between the two halves, so none can notice that rows are missing.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::procedural::RowChange;

use crate::Memory;
use crate::memory::row_bytes;
use crate::spill::row_store::RowStore;

/// The postponed changes of one command to one table.
pub struct PostponedChanges {
    old_rows: RowStore,
    new_rows: RowStore,
    /// The number of rows that have been taken, of which the old ones are the first.
    taken: usize,
    /// The size in bytes of the rows that were taken since the last batch ended.
    batch_bytes: usize,
    memory: Memory,
}

impl PostponedChanges {
    /// Creates an empty list that is charged to `memory`.
    pub fn new(memory: Memory) -> PostponedChanges {
        let (old_rows, new_rows) = Default::default();
        PostponedChanges { old_rows, new_rows, taken: 0, batch_bytes: 0, memory }
    }

    /// Adds `change`. [`PostponedChanges::poll_written`] must follow.
    ///
    /// # Errors
    /// `53200` if memory is exhausted.
    pub fn push(&mut self, change: RowChange) -> SqlResult<()> {
        for (rows, row) in [(&mut self.old_rows, change.old), (&mut self.new_rows, change.new)] {
            if let Some(row) = row {
                rows.push_spooled(row.to_vec(), &self.memory)?;
            }
        }
        Ok(())
    }

    /// Returns `Ready` once no rows wait to be written to the temporary files.
    pub fn poll_written(&mut self) -> Poll<SqlResult<()>> {
        ready!(self.old_rows.poll_written())?;
        self.new_rows.poll_written()
    }

    /// Takes the next half of a change. All deletes precede all inserts. Returns `None` once after
    /// each batch, and from then on if no change is left.
    pub fn poll_take(&mut self) -> Poll<SqlResult<Option<RowChange>>> {
        let old_count = self.old_rows.len();
        let is_full = self.batch_bytes >= self.memory.batch_bytes();
        if is_full || self.is_exhausted() {
            self.batch_bytes = 0;
            return Poll::Ready(Ok(None));
        }
        let is_old = self.taken < old_count;
        let row = if is_old {
            ready!(self.old_rows.poll_row(self.taken))?
        } else {
            ready!(self.new_rows.poll_row(self.taken - old_count))?
        };
        self.taken += 1;
        self.batch_bytes += row_bytes(row);
        let (old, new) = if is_old { (Some(&row[..]), None) } else { (None, Some(&row[..])) };
        Poll::Ready(Ok(Some(RowChange::new(old, new))))
    }

    /// Returns whether all changes have been taken.
    pub fn is_exhausted(&self) -> bool {
        self.taken == self.old_rows.len() + self.new_rows.len()
    }
}
