//! Writes in sorted runs.
//!
//! A *run* consists of consecutive writes to one bucket of one table whose keys ascend. Statements,
//! write buffers and log entries all keep their writes in bucket and key order, so a large write
//! consists of long runs on the leader, on followers and during recovery. Each run is
//! [merged](crate::btree::PackedTree::change_run) into its tree in one pass.

use basalt_runtime::WorkKind;
use basalt_types::{RowBytes, RowWrite};

use super::Store;
use crate::table::Table;
use crate::version::{AsOf, VersionRef};

impl Table {
    /// Inserts a version at the position `written` for each write of the nonempty `run`. Returns
    /// for each whether its key will need garbage collection.
    pub(crate) fn put_writes(&mut self, written: AsOf, run: &[RowWrite]) -> Vec<bool> {
        let AsOf { ts, log_index } = written;
        let is_shared = |write: &RowWrite| matches!(write.row, Some(RowBytes::Shared(_)));
        if run.len() == 1 || run.iter().any(is_shared) {
            return run.iter().map(|write| self.put_write(written, write)).collect();
        }
        let rows = run
            .iter()
            .map(|write| (&write.key[..], VersionRef { ts, log_index, row: write.row.as_deref() }));
        self.put_run(run[0].bucket, &rows.collect::<Vec<_>>())
    }
}

impl Store {
    /// Applies the nonempty `run`, which committed at `written`.
    pub(super) fn put_run(&mut self, written: AsOf, run: &[RowWrite]) {
        let (id, log_index) = (run[0].table, written.log_index);
        assert!(!self.has_intents_in(id), "entry {log_index} writes to {id}, which has intents");
        let put = |table: &mut Table| {
            run.iter().for_each(|write| table.buffer_replaced_row(write.bucket, &write.key));
            (table.put_writes(written, run), table.indexes().len())
        };
        let Some((needs_gc, indexes)) = self.change(id, put) else { return };
        self.work.add(WorkKind::Apply, run.len() * (1 + indexes));
        for (write, needs_gc) in run.iter().zip(needs_gc) {
            self.queue_written(written, write, needs_gc);
        }
    }
}
