//! Builds a new index over the rows in a cold table's files.
//!
//! Each step reads the next rows in key order, sorts their entries in memory and adds them to the
//! index as a run, which compaction merges like any other. Flushes run between the steps, and
//! maintain the index for the rows that the build has passed.
//!
//! Every replica builds its own copy. The progress is part of a snapshot, so a build delays neither
//! snapshots nor the log, and continues after a restart. A read of an incomplete index waits.

use basalt_base::TableId;
use basalt_expr::index_expression::ExpressionMeter;
use basalt_lsm::{Access, Cursor, FileSpace, LsmError, Pins, ScanOptions};
use basalt_runtime::WorkKind;

use super::files::{TableHandle, index_value, split_row_key};
use super::flush::IndexChanges;
use super::read::ColdWait;
use crate::inline_key::Key;
use crate::store::Store;

/// The memory that a collected entry takes besides its key, in bytes.
pub(super) const ENTRY_BYTES: u64 = 40;

/// One step of an index build. It has no effect unless it is installed.
#[derive(Debug)]
pub struct IndexBuildStep {
    space: FileSpace,
    table: TableHandle,
    rows: Cursor,
    changes: IndexChanges,
    /// The key of the first row that is left for later steps, or `None` if there is none.
    rest: Option<Vec<u8>>,
    bytes: u64,
}

impl Store {
    /// Returns whether `table` has an index that does not cover all its files yet.
    pub fn has_unbuilt_index(&self, table: TableId) -> bool {
        let cold = self.tables.get(&table).and_then(|table| table.cold.as_deref());
        cold.is_some_and(|cold| cold.files.indexes.iter().any(|index| index.unbuilt_from.is_some()))
    }

    /// Starts the next step for an incomplete index of the table `id`, if it has one.
    pub fn begin_index_build_step(&self, id: TableId, space: &FileSpace) -> Option<IndexBuildStep> {
        let cold = self.tables.get(&id)?.cold.as_deref()?;
        let index = cold.files.indexes.iter().find(|index| index.unbuilt_from.is_some())?;
        let all = ScanOptions::all(Access::Compaction, space.options().read_ahead_blocks);
        let options = ScanOptions { start: index.unbuilt_from.clone()?, ..all };
        Some(IndexBuildStep {
            space: space.clone(),
            table: TableHandle { id, identity: cold.files.identity.clone() },
            rows: Cursor::new(&cold.files.rows, options),
            changes: IndexChanges::new(space, index),
            rest: index.unbuilt_from.clone(),
            bytes: 0,
        })
    }
}

impl IndexBuildStep {
    /// Collects the entries of up to `budget` more rows. Returns whether there is nothing left to
    /// read, which is also the case if the index was dropped.
    ///
    /// # Errors
    /// The next rows are on disk. Pass the loaded blocks to [`IndexBuildStep::hold`].
    pub fn scan(&mut self, store: &Store, budget: usize) -> Result<bool, ColdWait> {
        let Some((table, _)) = store.find_cold(&self.table) else { return Ok(true) };
        let def = &self.changes.index.def;
        let Some(index) = table.all_indexes().find(|index| index.implements(def)) else {
            return Ok(true);
        };
        let mut spent = 0;
        while spent < budget {
            let Some(entry) = self.rows.peek()? else {
                self.rest = None;
                return Ok(true);
            };
            let (bucket, key) = split_row_key(entry.key);
            let expressions = ExpressionMeter::start();
            let keys = entry.value.map(|row| index.keys_of(table.layout(), row, key));
            spent += 1 + expressions.rows() + keys.as_ref().map_or(0, ExactSizeIterator::len) / 4;
            for added in keys.into_iter().flatten() {
                self.bytes += ENTRY_BYTES + added.len() as u64;
                self.changes.entries.add(Key::new(&added), Some(index_value(bucket, key)));
            }
            let rest = self.rest.get_or_insert_default();
            entry.key.clone_into(rest);
            rest.push(0);
            self.rows.step();
            store.work().add(WorkKind::Merge, 2 + 2 * expressions.rows());
        }
        Ok(false)
    }

    /// Keeps the blocks that were loaded for a wait in memory until they have been scanned.
    pub fn hold(&mut self, pins: &Pins) {
        self.rows.hold(pins);
    }

    /// Returns the memory that the collected entries take, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes up to `budget` of the collected entries, and returns whether all are written. No more
    /// rows may be scanned.
    pub async fn write(&mut self, budget: usize) -> Result<bool, LsmError> {
        self.changes.write(&self.space, budget).await
    }

    /// Adds the written entries to the index, if it still exists.
    pub fn install(self, store: &mut Store) {
        let IndexChanges { index, written, .. } = self.changes;
        let files = store.find_files_mut(&self.table);
        if let Some(index) = files.and_then(|files| files.index_mut(&index.identity)) {
            if self.rest.is_some() {
                basalt_runtime::sometimes!("cold: an index is built in several steps");
            }
            index.tree.add_run(written);
            index.unbuilt_from = self.rest;
            // Check a complete index at once, because a test may drop it before its next audit.
            if index.unbuilt_from.is_none() && self.space.archive().is_some() {
                let checked = store.find_cold(&self.table).map(|(table, _)| table.check_files());
                assert_eq!(checked, Some(Ok(())), "an index build is complete");
            }
        }
    }
}
