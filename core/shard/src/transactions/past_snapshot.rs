//! A leader's part of a snapshot of the past.
//!
//! It begins as a [snapshot by stamp](super::stamp_snapshot), which ensures that every transaction
//! up to the wanted stamp has been applied, and is then *rewound* to that stamp. The trees no longer
//! have the versions that garbage collection has removed since. Before a statement first reads a
//! table, those are copied from the [log of old versions](basalt_storage::version_log) to the
//! transaction's write buffer, where they overlay the trees as a patch does.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_base::{SqlResult, TableId, Timestamp, TransactionId};
use basalt_cluster::history::unreadable;
use basalt_storage::AsOf;
use basalt_storage::version_log::{LogPosition, RecordKind, VersionRecord};
use basalt_types::schema::TableRef;
use basalt_types::{RowBytes, RowWrite};
use bytes::Bytes;

use super::snapshot_patch::SnapshotPatch;
use super::{OpenTransaction, Transactions, transaction_lost};
use crate::replica::{ShardReplica, TURN_BYTES, TURN_ROWS};
use crate::write_buffer::write_position;

/// The number of records that one turn examines. Most of them are only skipped.
const TURN_RECORDS: usize = 8 * TURN_ROWS;

impl OpenTransaction {
    /// Returns whether the transaction reads the past. Its snapshot must then never move.
    #[inline]
    pub(super) fn reads_past(&self) -> bool {
        self.patch.as_ref().is_some_and(|patch| patch.past_tables.is_some())
    }

    /// Copies one turn's share of the old versions of `table` from `position`, and returns whether
    /// none remain.
    fn copy_old_versions(
        &mut self,
        shard: &ShardReplica,
        table: &TableRef,
        position: &mut LogPosition,
    ) -> SqlResult<bool> {
        let at = self.snapshot_ts;
        // The start is checked in every turn, because records may have been evicted in between.
        let Some(start) = shard.history_start(table) else { return Ok(true) };
        if at < start.stamp {
            basalt_runtime::sometimes!("history: a time is refused");
            return Err(start.error(&table.name));
        }
        let storage_id = shard.store.storage_id(table.id).expect("the table is stored");
        let (mut superseded, mut late, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut is_done = false;
        for _ in 0..TURN_RECORDS {
            let Some(record) = shard.store.old_versions.next(storage_id, at, position) else {
                is_done = true;
                break;
            };
            let VersionRecord { kind, period, bucket, key, row, shared_row } = record;
            let writes = match kind {
                _ if !period.contains(&at) => continue,
                RecordKind::Gap => {
                    let detail = "A large transaction was committing at that time.";
                    return Err(unreadable(&table.name, detail.to_owned()));
                }
                // The new owner of a bucket answers for it.
                _ if !shard.ledger.owns(bucket) => continue,
                RecordKind::Superseded => &mut superseded,
                RecordKind::LateWrite => &mut late,
            };
            let shared_row = shared_row.cloned().map(RowBytes::from);
            let row = row.map(RowBytes::copy_from_slice).or(shared_row);
            bytes += key.len() + row.as_ref().map_or(0, RowBytes::len);
            let key = Bytes::copy_from_slice(key);
            writes.push(RowWrite { table: table.id, bucket, key, row });
            if superseded.len() + late.len() >= TURN_ROWS || bytes >= TURN_BYTES {
                break;
            }
        }
        if !late.is_empty() {
            basalt_runtime::sometimes!("history: a commit has crossed the time that is read");
        }
        // A late write has the higher position, so it hides the version that it has replaced.
        for (part, writes) in (1..).zip([superseded, late]).filter(|(_, of)| !of.is_empty()) {
            let log_index = write_position(0, part);
            self.writes.add_table(table);
            let written = AsOf { ts: Timestamp(log_index.0), log_index };
            self.writes.store_mut().put_permanently(written, &writes);
        }
        self.memory.reserve((self.writes.bytes() as usize).saturating_sub(self.memory.used()))?;
        Ok(is_done)
    }
}

impl Transactions {
    /// Moves the snapshot by stamp of the transaction `id` back to `stamp`, unless it is there. The
    /// transaction becomes the holder of its own snapshot, and can read no table until that has
    /// been [loaded](Transactions::load_past).
    ///
    /// # Errors
    /// SQLSTATE `40001` if this leader has no such snapshot at or after `stamp`.
    pub fn rewind(
        &mut self,
        shard: &mut ShardReplica,
        id: TransactionId,
        stamp: Timestamp,
    ) -> SqlResult<()> {
        let open = self.open.get_mut(&id).filter(|open| open.is_pinned_on_leader(shard));
        let open = open.filter(|open| open.snapshot_ts >= stamp).ok_or_else(transaction_lost)?;
        if open.reads_past() {
            return if open.snapshot_ts == stamp { Ok(()) } else { Err(transaction_lost()) };
        }
        if open.writes.tables().next().is_some() || !shard.settle_late_commits(stamp) {
            return Err(transaction_lost());
        }
        let unreadable = open.patch.as_ref().map(|of| of.unreadable.clone()).unwrap_or_default();
        let past_tables = Some(BTreeSet::new());
        open.patch = Some(Rc::new(SnapshotPatch { unreadable, past_tables, ..Default::default() }));
        // From now on, garbage collection removes no version that was visible at the stamp.
        open.gc_pin = Some(shard.store.pin(AsOf::ts(stamp)));
        (open.snapshot_ts, open.snapshot_holder) = (stamp, Some(id));
        Ok(())
    }

    /// Does one turn's share of making the relation `table` readable for the rewound transaction
    /// `id`, and returns whether that is done. `position` must start as the default.
    ///
    /// # Errors
    /// SQLSTATE `72000` if the table's history does not reach back to the snapshot, `53200` if its
    /// old versions exceed the transaction's memory, or `40001` if the transaction is lost.
    pub fn load_past(
        &mut self,
        shard: &ShardReplica,
        id: TransactionId,
        table: TableId,
        position: &mut LogPosition,
    ) -> SqlResult<bool> {
        let open = self.open.get_mut(&id).filter(|open| open.is_pinned_on_leader(shard));
        let open = open.filter(|open| open.reads_past()).ok_or_else(transaction_lost)?;
        // A table that is stored only later has a newer generation, which no statement may read.
        if let Some(stored) = shard.store.table(table)
            && !open.copy_old_versions(shard, stored, position)?
        {
            return Ok(false);
        }
        let patch = open.patch.as_mut().and_then(Rc::get_mut).expect("the past is never shared");
        patch.past_tables.get_or_insert_default().insert(table);
        Ok(true)
    }
}
