//! The commits that belong to a [snapshot by stamp](super::stamp_snapshot), although their rows
//! have later timestamps.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, SqlError, SqlResult, TableId, Timestamp};
use basalt_storage::Store;

use super::errors::{conflict, no_leader};
use crate::txn::ledger::PreparedTransaction;
use crate::write_buffer::{WriteBuffer, write_position};

/// This replica set's share of a distributed transaction that has committed.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub stamp: Timestamp,
    /// The timestamp of its row versions.
    pub applied_at: Timestamp,
    pub prepared: Rc<PreparedTransaction>,
}

/// The distributed transactions that have committed since a snapshot was opened, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentCommits {
    pub commits: Vec<Commit>,
    pub rows: usize,
}

/// The difference between a snapshot by stamp and the rows at that timestamp.
#[derive(Debug, Default)]
pub(super) struct SnapshotPatch {
    pub commits: Vec<Commit>,
    /// The tables with writes that may belong to the snapshot, each with an omitted replica set on
    /// which the outcome of such a write depends.
    pub unreadable: BTreeMap<TableId, GroupId>,
    /// The tables whose rows have been removed from the patch.
    pub incomplete: BTreeSet<TableId>,
    /// For a snapshot of the [past](super::past_snapshot), the tables that have been loaded.
    pub past_tables: Option<BTreeSet<TableId>>,
}

impl SnapshotPatch {
    /// Returns a patch for a transaction that writes, and so cannot overlay other rows.
    pub(super) fn without_rows(&self) -> SnapshotPatch {
        let writes = self.commits.iter().flat_map(|commit| &commit.prepared.writes);
        let incomplete = writes.map(|write| write.table).collect();
        SnapshotPatch { unreadable: self.unreadable.clone(), incomplete, ..Default::default() }
    }

    /// Fails with SQLSTATE `57P03`, `40001` or `0A000` if the snapshot does not determine the rows
    /// of `table`.
    pub(super) fn check_readable(&self, table: TableId) -> SqlResult<()> {
        if self.incomplete.contains(&table) {
            return Err(conflict("a table was written while its snapshot was being taken"));
        }
        let is_loaded = self.past_tables.as_ref().is_none_or(|loaded| loaded.contains(&table));
        if !is_loaded && table >= TableId::FIRST_USER {
            return Err(SqlError::unsupported("this way of reading a table as of a past time"));
        }
        self.unreadable.get(&table).map_or(Ok(()), |decider| Err(no_leader(*decider)))
    }

    /// Adds the rows to the empty buffer `writes`, where they precede the first statement.
    pub(super) fn copy_to(&self, writes: &mut WriteBuffer, store: &Store) {
        for (part, Commit { prepared, .. }) in (1..).zip(&self.commits) {
            let tables = prepared.writes.iter().filter_map(|write| store.table(write.table));
            tables.for_each(|table| writes.add_table(table));
            writes.apply(write_position(0, part), &prepared.writes);
        }
    }

    /// Returns whether the newest version of `row` in `store` belongs to the patch.
    pub(super) fn has_newest(&self, store: &Store, row: &(TableId, BucketId, &[u8])) -> bool {
        let newest = || store.versions(row.0, row.1, row.2).next_back();
        let is_patched = |ts| self.commits.binary_search_by_key(&ts, |of| of.applied_at).is_ok();
        !self.commits.is_empty() && newest().is_some_and(|newest| is_patched(newest.ts))
    }
}
