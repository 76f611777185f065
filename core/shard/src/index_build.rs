//! Incremental index builds, including the duplicate check for unique indexes.
//!
//! Indexing a million rows takes seconds, and an instance that is unresponsive for that long loses
//! its lease. Applying the schema change therefore only starts the build, and each turn processes a
//! bounded number of rows:
//!
//! ```text
//!   log     … w w CREATE w w w w …          the schema version advances, or the change is rejected
//!                   │                                                │
//!                   begin ── backfill, in slices ── check uniqueness ┘   on each replica
//! ```
//!
//! Replicas finish at different log positions but reach the same result, because they check the
//! rows *as of the schema change*, whose versions are pinned against garbage collection. The old
//! table definition stays in effect until the build ends, so queries do not use the index and
//! writes continue. For a unique index, the leader blocks writes to the table, because writers do
//! not yet know the constraint. A leader of a later term does the same until its own check
//! finishes. Every write after the schema change therefore satisfies the constraint if the check
//! succeeds.
//!
//! Later schema changes wait for the build to end. So do snapshots, whose tables and schema version
//! must be consistent. Bucket changes also wait for a unique index, because they drop rows
//! regardless of pins.

use std::collections::BTreeSet;
use std::ops::Bound;

use basalt_base::{BucketId, CatalogVersion, LogIndex, SqlResult, TableId, Timestamp};
use basalt_catalog::ddl::{SchemaChange, SchemaOp};
use basalt_exec::constraint_errors;
use basalt_storage::{AsOf, GcPin, Store};
use basalt_types::schema::{ColumnIndex, IndexDef, TableRef};
use basalt_types::{Datum, RowLayout, RowRef};

use crate::txn::ledger::Ledger;
use crate::txn::ledger::OwnershipState::Arriving;

/// An index build in progress.
#[derive(Debug)]
pub struct IndexBuild {
    /// The schema version that takes effect when the build succeeds.
    pub version: CatalogVersion,
    /// The table definition that includes the new index.
    pub table: TableRef,
    index: IndexDef,
    /// The log index of the schema change. Uniqueness is checked for the rows as of this index.
    at: LogIndex,
    /// Buckets that were only partly migrated to this replica set when the build began. They are
    /// skipped, because their owner checks them.
    incomplete: BTreeSet<BucketId>,
    /// Protects the row versions as of the schema change from garbage collection.
    _pin: GcPin,
    is_filled: bool,
    uniqueness: UniquenessCheck,
}

/// The progress of the scan for duplicate keys.
#[derive(Debug, Default)]
struct UniquenessCheck {
    /// The last index key examined, after which the scan resumes.
    after: Option<Vec<u8>>,
    /// The indexed values of the last row that had no NULL among them.
    last: Option<Vec<Datum>>,
}

impl IndexBuild {
    /// Starts the index build for the schema change at log index `at`. Returns `None` if the change
    /// requires no build.
    pub fn begin(
        store: &mut Store,
        ledger: &Ledger,
        change: &SchemaChange,
        at: LogIndex,
    ) -> Option<IndexBuild> {
        let SchemaOp::CreateIndex { table, index } = &change.op else { return None };
        let def = table.indexes.iter().find(|def| def.id == *index)?.clone();
        if !store.begin_index(table, def.id) {
            return None;
        }
        let is_incomplete = |state| matches!(state, Arriving { is_complete: false, .. });
        let incomplete = ledger.ownerships().filter(|(_, held)| is_incomplete(held.state));
        Some(IndexBuild {
            incomplete: incomplete.map(|(bucket, _)| bucket).collect(),
            version: change.version,
            table: table.clone(),
            index: def,
            at,
            _pin: store.pin(AsOf { ts: Timestamp::MAX, log_index: at }),
            is_filled: false,
            uniqueness: UniquenessCheck::default(),
        })
    }

    /// Returns the table whose writes must wait for the build, or `None` if the index is not
    /// unique.
    pub fn write_blocked_table(&self) -> Option<TableId> {
        self.index.unique.then_some(self.table.id)
    }

    /// Processes about `rows` more rows. Returns `None` if work remains, `Ok` if the index is
    /// ready, or SQLSTATE `23505` for a duplicate key. The result is the same on every replica.
    pub fn advance(&mut self, store: &mut Store, rows: usize) -> Option<SqlResult<()>> {
        if !self.is_filled {
            self.is_filled = store.fill_index(self.table.id, rows) < rows;
            if !self.is_filled {
                basalt_runtime::sometimes!("index: built in more than one turn");
                return None;
            }
        }
        if !self.index.unique || basalt_runtime::canary!(BuildUniqueBlindly) {
            return Some(Ok(()));
        }
        self.check_uniqueness(store, rows).transpose()
    }

    /// Checks up to `rows` more entries of the new index for duplicate keys. Returns `Some(())`
    /// when the scan is complete, or `None` if entries may remain. Fails with SQLSTATE `23505` on a
    /// duplicate.
    fn check_uniqueness(&mut self, store: &Store, rows: usize) -> SqlResult<Option<()>> {
        let layout = RowLayout::new(&self.table.columns, 0);
        let after = self.uniqueness.after.take();
        let start = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut scanned = 0;
        for hit in store.scan_backfilled_index(self.table.id, (start, Bound::Unbounded), self.at) {
            if let Some(row) = hit.seen.row.filter(|_| !self.incomplete.contains(&hit.bucket)) {
                self.check_row(&RowRef::new(&layout, row)?)?;
            }
            scanned += 1;
            if scanned == rows {
                self.uniqueness.after = Some(hit.index_key.to_vec());
                return Ok(None);
            }
        }
        Ok(Some(()))
    }

    /// Fails with `23505` if the row's indexed values equal the previous row's. NULLs are distinct.
    fn check_row(&mut self, row: &RowRef<'_>) -> SqlResult<()> {
        let columns = self.index.columns.iter().map(|c| row.datum(usize::from(c.column)));
        let values = columns.collect::<SqlResult<Vec<Datum>>>()?;
        if values.iter().any(Datum::is_null) {
            return Ok(());
        }
        if self.uniqueness.last.as_ref() == Some(&values) {
            let columns: Vec<ColumnIndex> = self.index.columns.iter().map(|c| c.column).collect();
            let name = &self.index.name;
            return Err(constraint_errors::duplicated(&self.table, name, &columns, &row.datums()?));
        }
        self.uniqueness.last = Some(values);
        Ok(())
    }
}
