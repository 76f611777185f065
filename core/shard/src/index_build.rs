//! Incremental index builds.
//!
//! Indexing a million rows takes seconds, and an instance that is unresponsive for that long loses
//! its lease. A log entry therefore only starts the build, and each turn processes a bounded number
//! of rows. Writes continue meanwhile and maintain the part of the index that is already built.
//!
//! Replicas finish at different log positions, but a build cannot fail, so they end with the same
//! index. Uniqueness is checked separately, by the transaction that creates the index. Later schema
//! changes of the table wait for the build to end, and so do snapshots.
//!
//! A build that runs out of memory is *suspended*: it frees its entries, and starts again once
//! there is more room than it had. Meanwhile the replica applies its log, in which the rollback of
//! the index cancels the build.

use basalt_base::IndexId;
use basalt_storage::Store;
use basalt_types::schema::TableRef;

use crate::schema_change::StorageOp;

/// A suspended build needs more room than it had, by that room divided by this number.
const RESUME_MARGIN_DIVISOR: u64 = 16;
/// Near the memory limit, a time slice has only as many rows as would fit with entries of this
/// size, but at least `SLICE_ROWS_MIN`.
const ENTRY_BYTES_ASSUMED: u64 = 4 << 10;
const SLICE_ROWS_MIN: usize = 64;

/// An index build in progress.
#[derive(Debug)]
pub struct IndexBuild {
    /// The table's stored definition with the new index.
    pub table: TableRef,
    pub index: IndexId,
    /// Whether a committed log entry waits for the index.
    pub is_awaited: bool,
    /// The bytes that the index had reached when the build was suspended, or `None` while it runs.
    suspended_at_bytes: Option<u64>,
}

impl IndexBuild {
    /// Starts building `index` of the definition `table`. Returns `None` if there is no such table.
    pub fn begin(store: &mut Store, table: &TableRef, index: IndexId) -> Option<IndexBuild> {
        store.begin_index(table, index).then(|| IndexBuild {
            table: table.clone(),
            index,
            is_awaited: false,
            suspended_at_bytes: None,
        })
    }

    /// Returns whether the build waits for memory.
    pub fn is_suspended(&self) -> bool {
        self.suspended_at_bytes.is_some()
    }

    /// Indexes up to `rows` more rows, unless `store` is too close to `bytes_max`. Returns `true`
    /// if that completed the build, in which case the store has the new definition.
    pub fn advance(&mut self, store: &mut Store, rows: usize, bytes_max: u64) -> bool {
        let id = self.table.id;
        if let Some(bytes) = self.suspended_at_bytes {
            if store.bytes() + bytes + bytes / RESUME_MARGIN_DIVISOR > bytes_max {
                return false;
            }
            self.suspended_at_bytes = None;
            store.begin_index(&self.table, self.index);
        }
        // Only the write buffer of a cold table is indexed in memory, and a flush frees it.
        if store.bytes() > bytes_max && !store.is_cold(id) && store.table_keys(id) > 0 {
            basalt_runtime::sometimes!("index: a build is suspended for lack of memory");
            let before = store.table_bytes(id);
            store.abandon_index(id);
            self.suspended_at_bytes = Some(before.saturating_sub(store.table_bytes(id)));
            return false;
        }
        let fitting = bytes_max.saturating_sub(store.bytes()) / ENTRY_BYTES_ASSUMED;
        let rows = rows.min(usize::try_from(fitting).unwrap_or(usize::MAX).max(SLICE_ROWS_MIN));
        if store.fill_index(id, rows) == rows {
            basalt_runtime::sometimes!("index: built in more than one turn");
            return false;
        }
        store.alter_table(self.table.clone());
        true
    }

    /// Returns whether the first of `ops` that changes the table removes the index, or `None` if
    /// none changes it. The result is then the same whether or not the build has ended.
    pub fn is_canceled_by(&self, ops: &[StorageOp]) -> Option<bool> {
        ops.iter().find(|op| op.changes(self.table.id)).map(|op| match op {
            StorageOp::PutTable(table) => !table.has_index(self.index),
            StorageOp::DropTable(_) => true,
            _ => false,
        })
    }
}
