//! Serializable transactions that read a mirror first, and later continue on the leader.
//!
//! The mirror keeps a snapshot and a read set by the same rules as the leader. Before the first
//! write, the leader *adopts* both, and the transaction continues as if it had begun there. The
//! leader must still have the row versions since that snapshot, so a mirror opens transactions only
//! under a *hold*, which the leader has taken at an earlier log index:
//!
//! ```text
//!   leader   hold at index 40 ───────────────────────────────► validates {1} since 45, locks 2
//!   mirror                      SELECT … id = 1 at index 45    UPDATE … id = 2
//! ```

use std::collections::BTreeSet;

use basalt_base::{
    LogIndex, SqlResult, TableId, Term, Timestamp, TransactionProgress, wire_struct,
};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_storage::{AsOf, GcPin};

use super::missing_writes::MissingWrites;
use super::{OpenTransaction, Transactions, conflict, transaction_lost};
use crate::replica::ShardReplica;
use crate::txn::ReadSet;

/// The size of a read set, in bytes, from which its transaction continues on the leader. It also
/// limits each part of the set, so that the set fits in a message.
const READ_BYTES_MAX: usize = 1 << 20;

/// A leader's guard of the row versions after one of its log entries.
#[derive(Debug)]
pub struct MirrorHold {
    /// The last entry that the leader had proposed.
    pub index: LogIndex,
    term: Term,
    /// A timestamp between the writes up to `index` and all later ones.
    at: Timestamp,
    gc_pin: GcPin,
    /// The counters of table changes and of bucket changes at that time.
    table_changes: u64,
    bucket_changes: u64,
}

impl MirrorHold {
    /// Takes a hold at the end of the log of `shard`, which must serve as the leader. Returns
    /// `None` while its store does not reflect a schema entry in that log.
    pub fn take(shard: &mut ShardReplica) -> Option<MirrorHold> {
        let term = shard.leader_term().filter(|_| !shard.has_pending_schema_change())?;
        // The store lists all writes only while it has a pin, so a hold cannot start in the past.
        let at = shard.newest_timestamp();
        Some(MirrorHold {
            index: shard.group.last_index(),
            term,
            at,
            gc_pin: shard.store.pin(AsOf::ts(at)),
            table_changes: shard.store.table_changes(),
            bucket_changes: shard.ledger.changes(),
        })
    }

    /// Returns whether the hold is still effective on `shard`.
    pub fn is_valid(&self, shard: &ShardReplica) -> bool {
        shard.leader_term() == Some(self.term) && shard.store.owns_pin(&self.gc_pin)
    }

    /// Returns the number of row writes in `shard` that follow the hold.
    pub fn lag(&self, shard: &ShardReplica) -> usize {
        shard.store.writes_after(self.at)
    }
}

/// The part of a transaction on a mirror that the leader adopts.
#[derive(Debug)]
pub struct MirrorReads {
    /// The index of a hold that precedes the snapshot, with no schema change in between.
    pub hold: LogIndex,
    snapshot_ts: Timestamp,
    tables: BTreeSet<TableId>,
    reads: ReadSet,
}

wire_struct!(MirrorReads { hold, snapshot_ts, tables, reads });

/// A mirror's state of one open transaction.
#[derive(Debug)]
pub struct MirrorTransaction {
    pub reads: MirrorReads,
    /// The pin on the snapshot, or `None` once the mirror no longer serves the transaction.
    gc_pin: Option<GcPin>,
    /// Whether a concurrent write has invalidated the reads, so that the snapshot stays fixed.
    is_invalidated: bool,
}

impl MirrorTransaction {
    /// Opens a transaction on the newest rows of `mirror`, which must have reached the `hold` and
    /// have no prepared transactions.
    pub fn open(mirror: &mut ShardReplica, hold: LogIndex) -> MirrorTransaction {
        assert!((mirror.schema_changed_at..=mirror.applied).contains(&hold), "hold is unusable");
        assert!(!mirror.ledger.has_prepared(), "snapshot may lack committed writes");
        let snapshot_ts = mirror.newest_timestamp();
        let (tables, reads) = Default::default();
        MirrorTransaction {
            reads: MirrorReads { hold, snapshot_ts, tables, reads },
            gc_pin: Some(mirror.store.pin(AsOf::ts(snapshot_ts))),
            is_invalidated: false,
        }
    }

    /// Returns the timestamp of the snapshot, or `None` if only the leader can run the next
    /// statement.
    pub fn snapshot(&self, mirror: &ShardReplica) -> Option<Timestamp> {
        let may_continue = self.gc_pin.is_some()
            && mirror.schema_changed_at <= self.reads.hold
            && self.reads.reads.bytes() < READ_BYTES_MAX;
        may_continue.then_some(self.reads.snapshot_ts)
    }

    /// Moves the snapshot to the newest rows of `mirror`, and under the newer `hold`, unless a
    /// write has invalidated the reads. `mirror` must have no prepared transactions.
    pub fn refresh(&mut self, mirror: &mut ShardReplica, hold: LogIndex) {
        let newest = mirror.newest_timestamp();
        let Some(at) = self.snapshot(mirror).filter(|at| *at < newest) else { return };
        self.is_invalidated =
            self.is_invalidated || !self.reads.reads.is_valid_since(&mirror.store, at);
        if !self.is_invalidated {
            (self.reads.snapshot_ts, self.reads.hold) = (newest, hold.max(self.reads.hold));
            self.gc_pin = Some(mirror.store.pin(AsOf::ts(newest)));
        }
    }

    /// Adds the `reads` that a statement has made of its `tables` at the timestamp `at`.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction has since moved to another snapshot.
    pub fn record(
        &mut self,
        at: Timestamp,
        tables: impl Iterator<Item = TableId>,
        reads: ReadSet,
    ) -> SqlResult<()> {
        if at != self.reads.snapshot_ts {
            return Err(transaction_lost());
        }
        self.reads.tables.extend(tables);
        let all = &mut self.reads.reads;
        all.absorb(reads);
        all.widen_presences(READ_BYTES_MAX);
        all.widen_ranges(READ_BYTES_MAX);
        Ok(())
    }

    /// Releases the snapshot, because the mirror is being dropped. The leader can still adopt the
    /// transaction.
    pub fn release_snapshot(&mut self) {
        self.gc_pin = None;
    }
}

impl Transactions {
    /// Returns whether an open transaction has written rows of `table`.
    pub fn has_buffered_writes(&self, table: TableId) -> bool {
        self.open.values().any(|open| open.writes.tables().any(|written| written.id == table))
    }

    /// Opens the transaction of `progress` on the leader `shard`, with the snapshot and the read
    /// set that it has on a mirror. `hold` is the one that `adopted` names.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the hold has ended, the request is stale, or a table that the
    /// transaction has used was changed incompatibly.
    pub fn adopt(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        (hold, adopted): (&MirrorHold, MirrorReads),
        now: Mono,
        memory: Memory,
    ) -> SqlResult<()> {
        assert_eq!(hold.index, adopted.hold, "the transaction has another hold");
        let is_late =
            self.open.get(&progress.id).is_some_and(|open| progress.attempt < open.attempt);
        if is_late || !hold.is_valid(shard) {
            return Err(transaction_lost());
        }
        let mut open = OpenTransaction::new(shard, progress, now, memory);
        for table in adopted.tables {
            let since = shard.store.incompatible_since(table);
            if since.is_none_or(|since| since > hold.table_changes) {
                return Err(conflict("a table that it used was changed"));
            }
            open.table_versions.get_or_insert_with(table, || since);
        }
        // The leader's clock also advances without writes, so the hold can have the later time.
        open.snapshot_ts = adopted.snapshot_ts.max(hold.at);
        open.gc_pin = Some(shard.store.pin(AsOf::ts(open.snapshot_ts)));
        open.missing_writes = MissingWrites::None;
        (open.table_changes, open.tables_checked_at) = (hold.table_changes, hold.table_changes);
        open.bucket_changes = hold.bucket_changes;
        if !basalt_runtime::canary!(ForgetMirrorReads) {
            open.reads = adopted.reads;
        }
        self.open.remove(&progress.id);
        self.open.insert(progress.id, Box::new(open));
        Ok(())
    }
}
