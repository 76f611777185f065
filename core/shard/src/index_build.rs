//! Incremental index builds.
//!
//! Indexing a million rows takes seconds, and an instance that is unresponsive for that long loses
//! its lease. A log entry therefore only starts the build, and each turn processes a bounded number
//! of rows. Writes continue meanwhile and maintain the part of the index that is already built.
//!
//! Replicas finish at different log positions, but a build cannot fail, so they end with the same
//! index. Uniqueness is checked separately, by the transaction that creates the index. Later schema
//! changes of the table wait for the build to end, and so do snapshots.

use basalt_base::IndexId;
use basalt_storage::Store;
use basalt_types::schema::TableRef;

/// An index build in progress.
#[derive(Debug)]
pub struct IndexBuild {
    /// The table's stored definition with the new index.
    pub table: TableRef,
}

impl IndexBuild {
    /// Starts building `index` of the definition `table`. Returns `None` if there is no such table.
    pub fn begin(store: &mut Store, table: &TableRef, index: IndexId) -> Option<IndexBuild> {
        store.begin_index(table, index).then(|| IndexBuild { table: table.clone() })
    }

    /// Indexes up to `rows` more rows. Returns `true` if that completed the build, in which case the
    /// store has the new definition.
    pub fn advance(&self, store: &mut Store, rows: usize) -> bool {
        if store.fill_index(self.table.id, rows) == rows {
            basalt_runtime::sometimes!("index: built in more than one turn");
            return false;
        }
        store.alter_table(self.table.clone());
        true
    }
}
