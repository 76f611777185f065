//! Sequences, as the leader of their rows counts them on.
//!
//! # Where a sequence lives
//!
//! A sequence is a relation with one row, as in PostgreSQL, and the row lives where rows live: in a bucket, which the
//! sequence's oid decides, and so in the log of the replica set that owns the bucket. It is in snapshots, moves with
//! its bucket, and has one owner however many replica sets there are. The ring would be one place for all sequences of
//! a cluster, and a consensus round away from most; blocks handed to instances would not grow in the order of time.
//!
//! # Blocks
//!
//! The log is not told of every value. It says up to which one values may have been given; the leader counts in
//! memory until there:
//!
//! ```text
//!   log      s = 33                                      s = 66
//!              │                                           │
//!   leader     1  2  3 …  33                              34 …
//!                   │
//!                   └── leader lost: the next one goes on behind 33
//! ```
//!
//! Statements take as many values as they need without waiting: what they took is logged at the end of their slice,
//! in the same turn and before the rows they write. A reply that shows a value waits until the entry that covers it is
//! committed. So no value is given twice, and a lost leader leaves a gap of less than a block, as a crash of
//! PostgreSQL does. Values are outside of transactions: a rollback gives none back.
//!
//! Whoever reads the relation itself finds the value given last: it is logged before.

use std::collections::BTreeMap;

use basalt_base::{
    BucketId, CatalogVersion, LogIndex, SqlError, SqlResult, TableId, Term, Timestamp,
};
use basalt_cluster::RingState;
use basalt_exec::key;
use basalt_plan::layout_of;
use basalt_runtime::Now;
use basalt_types::schema::{RelationKind, TableDef};
use basalt_types::sequence::{SequenceDef, SequenceValue};
use basalt_types::{Datum, RowRef, RowWrite};
use bytes::Bytes;

use crate::replica::ShardMember;
use crate::transactions::lost;

/// Values that one entry of the log covers, as in PostgreSQL.
const BLOCK: u64 = 32;

/// The sequences that this leader counts on.
#[derive(Debug, Default)]
pub struct Sequences {
    open: BTreeMap<TableId, Open>,
    /// The log is to be told of these before anybody else is told anything.
    unlogged: BTreeMap<TableId, Unlogged>,
}

/// A sequence with values in memory. It is good for one term, until the sequence is restarted, and for as long as its
/// bucket stays.
#[derive(Debug)]
struct Open {
    term: Term,
    bucket: BucketId,
    /// The epoch of the bucket: whoever had it in between has given values, too.
    epoch: Option<u32>,
    /// What [`Store::born`](crate::storage::Store::born) gave.
    born: u64,
    /// The version of the definition by which `left` was counted.
    version: CatalogVersion,
    at: SequenceValue,
    /// The next so many values are covered by the log.
    left: u64,
    /// The entry that covers them.
    logged: LogIndex,
}

/// Another instance leads the rows, or soon will.
#[derive(Clone, Copy, Debug)]
pub struct LeadLost;

/// What the log is to say of a sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unlogged {
    /// The next block.
    Block,
    /// The value as it is.
    Value,
}

/// The place of a sequence's only row.
pub fn place(table: &TableDef, buckets: u16) -> SqlResult<(BucketId, Vec<u8>)> {
    let row = row_of(table, SequenceValue { last: 0, is_called: false }, 0);
    let bucket = key::bucket(table, || buckets, |column| &row[usize::from(column)])?;
    Ok((bucket, key::primary_key(table, &row)?))
}

/// The columns of the relation: what `SELECT * FROM s` shows, and the hidden key.
fn row_of(table: &TableDef, at: SequenceValue, left: u64) -> [Datum; 4] {
    let left = i64::try_from(left).unwrap_or(i64::MAX);
    [Datum::Int8(at.last), Datum::Int8(left), Datum::Bool(at.is_called), Datum::Oid(table.id.0)]
}

/// What the log says of a sequence. Without a row it is where it begins.
fn logged(
    shard: &ShardMember,
    (table, def): (&TableDef, &SequenceDef),
    buckets: u16,
) -> SqlResult<(SequenceValue, LogIndex)> {
    let (bucket, key) = place(table, buckets)?;
    let seen = shard.store.get(table.id, bucket, &key, Timestamp::MAX);
    let Some((row, index)) = seen.and_then(|seen| Some((seen.row?, seen.log_index))) else {
        return Ok((def.begin(), LogIndex(0)));
    };
    let layout = layout_of(table);
    let row = RowRef::new(&layout, row)?;
    match (row.datum(0)?, row.datum(2)?) {
        (Datum::Int8(last), Datum::Bool(is_called)) => {
            Ok((SequenceValue { last, is_called }, index))
        }
        other => Err(SqlError::internal(format!("sequence {} is at {other:?}", table.name))),
    }
}

/// A sequence on its leader.
#[derive(Clone, Copy)]
pub struct Counted<'a> {
    pub shard: &'a ShardMember,
    pub table: &'a TableDef,
    pub def: &'a SequenceDef,
    pub buckets: u16,
}

impl Sequences {
    /// The sequence as this leader has it, read from the log if need be.
    fn open(&mut self, counted: Counted<'_>) -> SqlResult<&mut Open> {
        let Counted { shard, table, def, buckets } = counted;
        let Some(term) = shard.leading() else { return Err(lost()) };
        let Some(born) = shard.store.born(table.id) else {
            return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
        };
        let epoch_of = |bucket| shard.ledger.holding(bucket).map(|held| held.epoch);
        let is_good = |open: &Open| {
            open.term == term && open.born == born && open.epoch == epoch_of(open.bucket)
        };
        if !self.open.get(&table.id).is_some_and(is_good) {
            let (at, logged) = logged(shard, (table, def), buckets)?;
            let (version, (bucket, _)) = (table.version, place(table, buckets)?);
            let epoch = epoch_of(bucket);
            let open = Open { term, bucket, epoch, born, version, at, left: 0, logged };
            self.open.insert(table.id, open);
        }
        let open = self.open.get_mut(&table.id).expect("it was opened");
        if open.version != table.version {
            (open.version, open.left) = (table.version, 0);
        }
        Ok(open)
    }

    /// The next value, and the entry that covers it, if the log knows of it already.
    pub fn next(&mut self, counted: Counted<'_>) -> SqlResult<(i64, LogIndex)> {
        let open = self.open(counted)?;
        let last = counted.def.next(&counted.table.name, open.at)?;
        open.at = SequenceValue { last, is_called: true };
        let logged = open.logged;
        match open.left.checked_sub(1) {
            Some(left) => open.left = left,
            None => {
                self.unlogged.insert(counted.table.id, Unlogged::Block);
            }
        }
        Ok((last, logged))
    }

    pub fn set(&mut self, counted: Counted<'_>, at: SequenceValue) -> SqlResult<()> {
        let open = self.open(counted)?;
        (open.at, open.left) = (at, 0);
        self.unlogged.insert(counted.table.id, Unlogged::Value);
        Ok(())
    }
}

impl Sequences {
    /// Tells the log what was taken of sequences since the last time. Replies that show it wait for the position.
    ///
    /// # Errors
    /// This instance does not lead any more, and whatever was taken is as if it never was.
    pub fn log(
        &mut self,
        shard: &mut ShardMember,
        ring: &RingState,
        now: Now,
    ) -> Result<Option<LogIndex>, LeadLost> {
        if self.unlogged.is_empty() {
            return Ok(None);
        }
        let unlogged = std::mem::take(&mut self.unlogged);
        if !shard.may_serve(now) {
            self.open.clear();
            return Err(LeadLost);
        }
        let mut writes = Vec::with_capacity(unlogged.len());
        for (id, what) in &unlogged {
            let Some(table) = shard.store.table(*id) else { continue };
            let RelationKind::Sequence(def) = &table.kind else { continue };
            let Some(open) = self.open.get_mut(id) else { continue };
            let (left, last) = match what {
                Unlogged::Block => def.ahead(open.at.last, BLOCK),
                Unlogged::Value => (0, open.at.last),
            };
            open.left = left;
            let at = SequenceValue { last, ..open.at };
            writes.push(write_of(table, at, ring.bucket_count(table)).map_err(|_| LeadLost)?);
        }
        let logged = shard.write(now, &writes).map_err(|_| LeadLost)?;
        for id in unlogged.keys() {
            if let Some(open) = self.open.get_mut(id) {
                open.logged = logged;
            }
        }
        Ok(Some(logged))
    }

    /// Before a statement reads the relations of sequences: their rows are to show the values given last, where they are
    /// here.
    pub fn show(
        &mut self,
        shard: &mut ShardMember,
        ring: &RingState,
        now: Now,
        tables: &[TableId],
    ) -> SqlResult<()> {
        for table in tables.iter().filter_map(|id| shard.store.table(*id)) {
            if let RelationKind::Sequence(def) = &table.kind {
                let buckets = ring.bucket_count(table);
                let (bucket, _) = place(table, buckets)?;
                if !shard.ledger.owns(bucket) {
                    continue;
                }
                let counted = Counted { shard, table, def, buckets };
                let open = self.open(counted)?;
                if open.left > 0 || open.logged == LogIndex(0) {
                    open.left = 0;
                    self.unlogged.insert(table.id, Unlogged::Value);
                }
            }
        }
        self.log(shard, ring, now).map(drop).map_err(|LeadLost| lost())
    }
}

/// The row that says how far a sequence has come.
pub fn write_of(table: &TableDef, at: SequenceValue, buckets: u16) -> SqlResult<RowWrite> {
    let (bucket, key) = place(table, buckets)?;
    let mut row = Vec::new();
    layout_of(table).encode(&row_of(table, at, 0), &mut row)?;
    Ok(RowWrite { table: table.id, bucket, key: key.into(), row: Some(Bytes::from(row)) })
}
