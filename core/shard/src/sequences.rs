//! Sequences, whose values are allocated by the leader of the replica set that stores them.
//!
//! # Placement
//!
//! As in PostgreSQL, a sequence is a relation with one row. The row is stored in the bucket
//! determined by the sequence's OID, so it is replicated through that replica set's log, included
//! in snapshots and rebalanced with its bucket, and has exactly one owner. Storing sequences in the
//! ring instead would centralize them and cost most callers a consensus round. Leasing blocks to
//! instances would not yield values that increase in real-time order.
//!
//! # Blocks
//!
//! Not every value is logged. The log records an upper bound on the values that may have been
//! returned, and the leader counts in memory up to that bound:
//!
//! ```text
//!   log      s = 33                                      s = 66
//!              │                                           │
//!   leader     1  2  3 …  33                              34 …
//!                   │
//!                   └── failover: the next leader continues after 33
//! ```
//!
//! A statement takes as many values as it needs without waiting. The new bound is logged at the end
//! of its slice, in the same turn and before the rows it writes, and a reply that contains a value
//! waits until the covering entry commits. No value is therefore returned twice, and a failover
//! skips at most one block, like a crash in PostgreSQL. Sequences are not transactional: a rollback
//! does not return values.
//!
//! Before a statement reads the sequence relation itself, the exact last value is logged.

use std::collections::BTreeMap;

use basalt_base::{
    BucketId, CatalogVersion, LogIndex, SqlError, SqlResult, TableId, Term, Timestamp,
};
use basalt_exec::key_encoding;
use basalt_plan::layout_of;
use basalt_runtime::Now;
use basalt_types::schema::{RelationKind, TableDef};
use basalt_types::sequence::{SequenceDef, SequenceValue};
use basalt_types::{Datum, RowRef, RowWrite};

use crate::replica::ShardReplica;
use crate::transactions::transaction_lost;

/// The number of values that one log entry reserves, like PostgreSQL's `SEQ_LOG_VALS`.
const BLOCK_VALUES: u64 = 32;

/// The leader's in-memory state of the sequences in use.
#[derive(Debug, Default)]
pub struct Sequences {
    open: BTreeMap<TableId, CachedSequence>,
    /// The length of `open` at which dropped sequences are removed from it.
    prune_at: usize,
    /// Sequences whose state must be logged before any of their new values reaches a client.
    unlogged: BTreeMap<TableId, PendingRecord>,
    /// The number of times that any sequence has been read or changed.
    uses: u64,
}

/// The cached state of a sequence. It is invalidated by a new term, a restart of the sequence, or a
/// migration of its bucket.
#[derive(Debug)]
struct CachedSequence {
    term: Term,
    bucket: BucketId,
    /// The ownership epoch of the bucket. If it changes, another owner may have allocated values.
    epoch: Option<u32>,
    /// The `Store::generation` of the sequence's table when the state was cached. A different value
    /// now means that the stored row was replaced and the cache is stale.
    generation: u64,
    /// The version of the sequence definition under which the remaining reserved values (`left`)
    /// were counted.
    version: CatalogVersion,
    value: SequenceValue,
    /// The number of reserved values that `nextval` can still return without writing a new log
    /// entry.
    left: u64,
    /// The index of the log entry that reserved the current block of values. It must commit before
    /// any of them reaches a client.
    logged: LogIndex,
    /// The values of [`Sequences::uses`] at the last use of this sequence and at the one before it.
    last_use: u64,
    previous_use: u64,
}

/// Consecutive values that were allocated from one sequence, with no other use of it in between.
#[derive(Clone, Copy, Debug)]
pub struct AllocatedRange {
    pub sequence: TableId,
    /// The state of the sequence before the first value, and the use that had left it in that
    /// state.
    previous: SequenceValue,
    previous_use: u64,
    last_use: u64,
}

impl AllocatedRange {
    /// Appends the `later` range of the same sequence, or keeps only that range if there was
    /// another use between the two.
    pub fn extend(&mut self, later: AllocatedRange) {
        assert_eq!(self.sequence, later.sequence);
        if later.previous_use == self.last_use {
            self.last_use = later.last_use;
        } else {
            *self = later;
        }
    }
}

/// A value allocated from a sequence.
#[derive(Clone, Copy, Debug)]
pub struct Allocation {
    pub value: i64,
    /// The range that consists of `value`.
    pub range: AllocatedRange,
    /// The index of the sequence's latest log entry, which must commit before the value reaches a
    /// client.
    pub logged: LogIndex,
}

/// An error indicating that this instance is no longer the leader, or is about to step down.
#[derive(Clone, Copy, Debug)]
pub struct LeadershipLost;

/// The kind of log record that a sequence needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PendingRecord {
    /// A reservation of the next block of values.
    Block,
    /// The exact current value.
    Value,
}

/// Returns the bucket and encoded primary key of the single row of the sequence `table`.
pub fn row_location(table: &TableDef) -> SqlResult<(BucketId, Vec<u8>)> {
    let row = row_of(table, SequenceValue { last: 0, is_called: false }, 0);
    let bucket = key_encoding::bucket(table, |column| &row[usize::from(column)])?;
    Ok((bucket, key_encoding::primary_key(table, &row)?))
}

/// Builds the row of the sequence `table` from its value `at` and the number of reserved values
/// `left`. The row has the columns of `SELECT * FROM s`, followed by the hidden key.
fn row_of(table: &TableDef, at: SequenceValue, left: u64) -> [Datum; 4] {
    let left = i64::try_from(left).unwrap_or(i64::MAX);
    [Datum::Int8(at.last), Datum::Int8(left), Datum::Bool(at.is_called), Datum::Oid(table.id.0)]
}

/// Returns the logged state of a sequence in the table `storage`, and the index of the entry that
/// wrote it. Without a row, returns the start value and index 0.
fn logged_value(
    shard: &ShardReplica,
    storage: TableId,
    table: &TableDef,
    def: &SequenceDef,
) -> SqlResult<(SequenceValue, LogIndex)> {
    let (bucket, key) = row_location(table)?;
    let seen = shard.store.get(storage, bucket, &key, Timestamp::MAX);
    let Some((row, index)) = seen.and_then(|seen| Some((seen.row?, seen.log_index))) else {
        return Ok((def.initial_value(), LogIndex(0)));
    };
    let layout = layout_of(table);
    let row = RowRef::new(&layout, row)?;
    match (row.datum(0)?, row.datum(2)?) {
        (Datum::Int8(last), Datum::Bool(is_called)) => {
            Ok((SequenceValue { last, is_called }, index))
        }
        other => {
            Err(SqlError::internal(format!("sequence {} has invalid state {other:?}", table.name)))
        }
    }
}

/// A sequence's definition together with the leader replica that stores it.
#[derive(Clone, Copy)]
pub struct SequenceRef<'a> {
    pub shard: &'a ShardReplica,
    pub table: &'a TableDef,
    pub def: &'a SequenceDef,
}

impl Sequences {
    /// Returns the number of sequences whose state is cached.
    pub fn cached_count(&self) -> usize {
        self.open.len()
    }

    /// Returns the cached state of a sequence, reloading it from the store if it is missing or
    /// stale.
    fn open(&mut self, sequence: SequenceRef<'_>) -> SqlResult<&mut CachedSequence> {
        let SequenceRef { shard, table, def } = sequence;
        let Some(term) = shard.leader_term() else { return Err(transaction_lost()) };
        let Some(generation) = shard.store.generation(table.id) else {
            return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
        };
        let epoch_of = |bucket| shard.ledger.ownership(bucket).map(|held| held.epoch);
        let is_valid = |open: &CachedSequence| {
            open.term == term
                && open.generation == generation
                && open.epoch == epoch_of(open.bucket)
        };
        if !self.open.get(&table.id).is_some_and(is_valid) {
            let (value, logged) = logged_value(shard, table.id, table, def)?;
            let (version, (bucket, _)) = (table.version, row_location(table)?);
            let epoch = epoch_of(bucket);
            let open = CachedSequence {
                term,
                bucket,
                epoch,
                generation,
                version,
                value,
                left: 0,
                logged,
                last_use: 0,
                previous_use: 0,
            };
            if self.open.len() >= self.prune_at {
                self.open.retain(|id, _| shard.store.generation(*id).is_some());
                self.prune_at = 2 * self.open.len() + 16;
            }
            self.open.insert(table.id, open);
        }
        let open = self.open.get_mut(&table.id).expect("the sequence was cached above");
        if open.version != table.version {
            (open.version, open.left) = (table.version, 0);
        }
        self.uses += 1;
        open.previous_use = std::mem::replace(&mut open.last_use, self.uses);
        Ok(open)
    }

    /// Makes the values of `range` available again, unless its sequence has been used since. None
    /// of them may have been stored or revealed. The logged bound still covers all reserved values.
    pub fn give_back(&mut self, range: AllocatedRange) {
        if let Some(open) = self.open.get_mut(&range.sequence)
            && open.last_use == range.last_use
        {
            open.value = range.previous;
        }
    }

    /// Returns the index of the latest log entry of the sequence `id` in this term, or 0.
    pub fn logged(&self, id: TableId) -> LogIndex {
        self.open.get(&id).map_or(LogIndex(0), |open| open.logged)
    }

    /// Drops the cached state of the relation `id`, whose row is being replaced by another
    /// cluster's.
    pub fn forget(&mut self, id: TableId) {
        self.open.remove(&id);
    }

    /// Allocates the next value. If the sequence's latest log entry does not cover it, a new block
    /// is queued for [`Sequences::log`].
    pub fn next(&mut self, sequence: SequenceRef<'_>) -> SqlResult<Allocation> {
        let open = self.open(sequence)?;
        let last = sequence.def.next(&sequence.table.name, open.value)?;
        let previous = std::mem::replace(&mut open.value, SequenceValue { last, is_called: true });
        let CachedSequence { logged, previous_use, last_use, .. } = *open;
        let range =
            AllocatedRange { sequence: sequence.table.id, previous, previous_use, last_use };
        match open.left.checked_sub(1) {
            Some(left) => open.left = left,
            None => {
                self.unlogged.insert(sequence.table.id, PendingRecord::Block);
            }
        }
        Ok(Allocation { value: last, range, logged })
    }

    /// Returns the current value of a sequence. It is durable once the entry at
    /// [`Sequences::logged`] commits.
    pub fn value(&mut self, sequence: SequenceRef<'_>) -> SqlResult<SequenceValue> {
        self.open(sequence).map(|open| open.value)
    }

    /// Returns the current value of a sequence whose row is in the table `storage`, and drops its
    /// cached state. The caller must log the next value before the turn ends.
    pub fn take_value(
        &mut self,
        sequence: SequenceRef<'_>,
        storage: TableId,
    ) -> SqlResult<SequenceValue> {
        let SequenceRef { shard, table, def } = sequence;
        if storage != table.id {
            return logged_value(shard, storage, table, def).map(|(value, _)| value);
        }
        let value = self.open(sequence)?.value;
        self.open.remove(&table.id);
        Ok(value)
    }

    pub fn set(&mut self, sequence: SequenceRef<'_>, at: SequenceValue) -> SqlResult<()> {
        let open = self.open(sequence)?;
        (open.value, open.left) = (at, 0);
        self.unlogged.insert(sequence.table.id, PendingRecord::Value);
        Ok(())
    }
}

impl Sequences {
    /// Proposes the pending sequence records and returns the entry's index, or `None` if none are
    /// pending. Replies that contain the new values must wait for that index to commit.
    ///
    /// # Errors
    /// Fails if this instance is no longer the leader. The unlogged values must then be discarded.
    #[inline(always)]
    pub fn log(
        &mut self,
        shard: &mut ShardReplica,
        now: Now,
    ) -> Result<Option<LogIndex>, LeadershipLost> {
        if self.unlogged.is_empty() { Ok(None) } else { self.append_unlogged(shard, now).map(Some) }
    }

    /// Appends the pending records as one log entry, and returns its index.
    fn append_unlogged(
        &mut self,
        shard: &mut ShardReplica,
        now: Now,
    ) -> Result<LogIndex, LeadershipLost> {
        let unlogged = std::mem::take(&mut self.unlogged);
        if !shard.may_serve(now) {
            self.open.clear();
            return Err(LeadershipLost);
        }
        let mut writes = Vec::with_capacity(unlogged.len());
        for (id, record) in &unlogged {
            let Some(table) = shard.store.table(*id) else { continue };
            let RelationKind::Sequence(def) = &table.kind else { continue };
            let Some(open) = self.open.get_mut(id) else { continue };
            let (left, last) = match record {
                PendingRecord::Block => def.advance_within_bounds(open.value.last, BLOCK_VALUES),
                PendingRecord::Value => (0, open.value.last),
            };
            open.left = left;
            let at = SequenceValue { last, ..open.value };
            writes.push(write_of(table, at).map_err(|_| LeadershipLost)?);
        }
        let logged = shard.write(now, &writes, &Default::default()).map_err(|_| LeadershipLost)?;
        if shard.feed.is_recording() {
            shard.sequence_stamp = shard.clock.last();
        }
        for id in unlogged.keys() {
            if let Some(open) = self.open.get_mut(id) {
                open.logged = logged;
            }
        }
        Ok(logged)
    }

    /// Logs the exact last value of the locally owned sequences among `tables`, so that a statement
    /// that reads their relations sees it.
    pub fn log_exact_values(
        &mut self,
        shard: &mut ShardReplica,
        now: Now,
        tables: &[TableId],
    ) -> SqlResult<()> {
        for table in tables.iter().filter_map(|id| shard.store.table(*id)) {
            if let RelationKind::Sequence(def) = &table.kind {
                let (bucket, _) = row_location(table)?;
                if !shard.ledger.owns(bucket) {
                    continue;
                }
                let sequence = SequenceRef { shard, table, def };
                let (stored, _) = logged_value(shard, table.id, table, def)?;
                let open = self.open(sequence)?;
                if open.value != stored || open.left > 0 || open.logged == LogIndex(0) {
                    open.left = 0;
                    self.unlogged.insert(table.id, PendingRecord::Value);
                }
            }
        }
        self.log(shard, now).map(drop).map_err(|LeadershipLost| transaction_lost())
    }
}

/// Returns the row write that sets the sequence `table` to the value `at`, with no values reserved.
pub fn write_of(table: &TableDef, at: SequenceValue) -> SqlResult<RowWrite> {
    let (bucket, key) = row_location(table)?;
    let mut row = Vec::new();
    layout_of(table).encode(&row_of(table, at, 0), &mut row)?;
    Ok(RowWrite { table: table.id, bucket, key: key.into(), row: Some(row.into()) })
}
