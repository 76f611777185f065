//! The [orders](RowOrder) of a transaction's writes, which its commit adds to the history of the
//! decoded tables.
//!
//! A statement sends its writes to each table in the order of bucket and key, and the commit reads
//! them in that order too. The ranks are therefore kept as sorted *runs* of encoded blocks, which
//! continue in a temporary file. The commit reads each run once, one block at a time:
//!
//! ```text
//!   blocks        0   1   2 │ 3 │ 4   5
//!   runs          table t   │ u │ table t
//!   statements    1             │ 2
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Poll, ready};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, SqlError, SqlResult, TableId, Wire};
use basalt_exec::{Rank, RankedWrite, RowOrder, Spool};
use basalt_types::RowWrite;
use bytes::Bytes;

/// The rank of the updates that only store an index expression. Logical decoding omits them, but
/// backups and live copies do not. No statement has enough changes to reach this number.
pub const HIDDEN_RANK: Rank = Rank { number: u32::MAX, is_move: false };

/// The size in bytes at which a block ends. A commit holds one block of every run.
const BLOCK_BYTES: usize = 4 << 10;
/// The approximate memory of a run besides its last key and its blocks, in bytes.
const RUN_BYTES: usize = 256;
/// The size in bytes that is counted for a version in a log entry, besides its key and row.
pub(crate) const VERSION_OVERHEAD_BYTES: usize = 128;

/// Returns the order of a write with [`HIDDEN_RANK`]. If one write of a statement has it, all do.
pub fn hidden_order() -> RowOrder {
    RowOrder::Ranked(Box::new(RankedWrite { last: HIDDEN_RANK, earlier: Vec::new() }))
}

/// The orders of one transaction's writes, unless they are independent.
#[derive(Debug, Default)]
pub struct WriteOrders {
    /// The statements that have any, oldest first.
    statements: Vec<StatementOrders>,
    /// It is boxed because it is large and rarely needed.
    blocks: Option<Box<Blocks>>,
}

#[derive(Debug, Default)]
struct StatementOrders {
    statement: u64,
    /// If several runs have the same key, the last one counts.
    runs: Vec<Run>,
    /// Whether all writes have [`HIDDEN_RANK`], which then takes no space per row.
    is_hidden: bool,
    /// The tables whose order is [unknown](RowOrder::Unknown) in this or an earlier statement.
    unordered: Vec<TableId>,
    /// The memory of the runs of this and all earlier statements, in bytes.
    run_bytes: u64,
    /// The approximate size of their ranked versions in a log entry, in bytes.
    logged_bytes: u64,
}

/// The bucket and key of a write.
type Place = (BucketId, Bytes);

/// The ranks of some writes to one table, in ascending order of their places.
#[derive(Debug)]
struct Run {
    table: TableId,
    blocks: Range<usize>,
    last: Place,
    cursor: RefCell<Option<Box<Cursor>>>,
}

/// The position at which the last search in a run has ended.
#[derive(Debug)]
struct Cursor {
    next_block: usize,
    /// The entries of the current block that follow `entry`.
    rest: Reader,
    entry: Option<(Place, RowOrder)>,
    /// The place of the entry that precedes `entry`.
    passed: Option<Place>,
}

/// The blocks of all runs. Those in the spool precede the others.
#[derive(Debug, Default)]
struct Blocks {
    spool: Option<RefCell<Spool>>,
    unspooled: VecDeque<Bytes>,
    unspooled_bytes: usize,
}

impl WriteOrders {
    /// Records the `orders` of the first of `writes`, which belong to the latest `statement`.
    pub fn add(&mut self, statement: u64, writes: &[RowWrite], orders: &[RowOrder]) {
        let known = |table| self.unordered_tables().any(|unordered| unordered == table);
        let is_new = |(write, order): &(&RowWrite, &RowOrder)| match order {
            RowOrder::Independent => false,
            RowOrder::Unknown => !known(write.table),
            RowOrder::Ranked(_) => true,
        };
        // The sort is stable, so it keeps the last of several writes to one row in front.
        let mut added: Vec<_> = writes.iter().zip(orders).rev().filter(is_new).collect();
        if added.is_empty() {
            return;
        }
        added.sort_by(|(a, _), (b, _)| a.place().cmp(&b.place()));
        if self.statements.last().is_none_or(|last| last.statement < statement) {
            self.statements.push(StatementOrders {
                statement,
                unordered: self.unordered_tables().collect(),
                run_bytes: self.statements.last().map_or(0, |last| last.run_bytes),
                logged_bytes: self.logged_bytes(),
                ..StatementOrders::default()
            });
        }
        let last = self.statements.last_mut().expect("the statement has been added");
        added.retain(|(write, order)| {
            match order {
                RowOrder::Ranked(ranked) if ranked.last != HIDDEN_RANK => return true,
                RowOrder::Ranked(_) => last.is_hidden = true,
                _ => last.unordered.push(write.table),
            }
            false
        });
        added.dedup_by(|(a, _), (b, _)| a.place() == b.place());
        for of_table in added.chunk_by(|(a, _), (b, _)| a.table == b.table) {
            last.add_ranks(of_table, self.blocks.get_or_insert_default());
        }
    }

    /// Returns the order of the write by `statement` to the row of `write`. The calls for one table
    /// should be in ascending order of bucket and key.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be written or read.
    pub fn poll_order(&self, statement: u64, write: &RowWrite) -> Poll<SqlResult<RowOrder>> {
        let found = self.statements.binary_search_by_key(&statement, |orders| orders.statement);
        let Ok(orders) = found.map(|at| &self.statements[at]) else {
            return Poll::Ready(Ok(RowOrder::Independent));
        };
        if orders.is_hidden {
            return Poll::Ready(Ok(hidden_order()));
        }
        for run in orders.runs.iter().rev().filter(|run| run.table == write.table) {
            let blocks = self.blocks.as_ref().expect("a run has blocks");
            if let Some(order) = ready!(run.poll_find(write, blocks))? {
                return Poll::Ready(Ok(order));
            }
        }
        Poll::Ready(Ok(RowOrder::Independent))
    }

    /// Returns the tables that have writes whose order is [unknown](RowOrder::Unknown).
    pub fn unordered_tables(&self) -> impl Iterator<Item = TableId> {
        self.statements.last().into_iter().flat_map(|orders| &orders.unordered).copied()
    }

    /// Removes the orders of the statements after the one numbered `statement`.
    #[inline]
    pub fn undo_after(&mut self, statement: u64) {
        let kept = self.statements.partition_point(|orders| orders.statement <= statement);
        let removed = self.statements.drain(kept..).flat_map(|orders| orders.runs).next();
        if let Some((first, blocks)) = removed.zip(self.blocks.as_mut()) {
            blocks.remove_unspooled_from(first.blocks.start);
        }
    }

    /// Returns the memory use in bytes. The spool accounts for its own.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.statements.last().map_or(0, |last| last.run_bytes + self.unspooled_bytes() as u64)
    }

    /// Returns the approximate size that the ranked versions have in a log entry, in bytes.
    #[inline]
    pub fn logged_bytes(&self) -> u64 {
        self.statements.last().map_or(0, |last| last.logged_bytes)
    }

    /// Returns the size in bytes of the blocks that [`WriteOrders::poll_spool`] would move.
    #[inline]
    pub fn unspooled_bytes(&self) -> usize {
        self.blocks.as_ref().map_or(0, |blocks| blocks.unspooled_bytes)
    }

    /// Returns whether [`WriteOrders::poll_order`] may have to wait.
    #[inline]
    pub fn is_spooled(&self) -> bool {
        self.blocks.as_ref().is_some_and(|blocks| blocks.spool.is_some())
    }

    /// Moves all blocks to the spool, which `new_spool` creates if there is none.
    ///
    /// # Errors
    /// Fails if memory or temporary space is exhausted.
    pub fn poll_spool(&mut self, new_spool: impl FnOnce() -> Spool) -> Poll<SqlResult<()>> {
        let Some(blocks) = &mut self.blocks else { return Poll::Ready(Ok(())) };
        let spool = blocks.spool.get_or_insert_with(|| RefCell::new(new_spool())).get_mut();
        ready!(spool.poll_flush())?;
        while let Some(block) = blocks.unspooled.front() {
            spool.push(block.clone())?;
            blocks.unspooled_bytes -= block.len();
            blocks.unspooled.pop_front();
            ready!(spool.poll_flush())?;
        }
        Poll::Ready(Ok(()))
    }
}

impl StatementOrders {
    /// Adds the `ranked` writes, which belong to one table and are in ascending order.
    fn add_ranks(&mut self, ranked: &[(&RowWrite, &RowOrder)], blocks: &mut Blocks) {
        let (Some((first, _)), Some((last, _))) = (ranked.first(), ranked.last()) else { return };
        let (start, mut block) = (blocks.len(), Writer::new());
        for (write, order) in ranked {
            if block.len() >= BLOCK_BYTES {
                blocks.push(&std::mem::take(&mut block));
            }
            write.bucket.write(&mut block);
            block.bytes(&write.key);
            order.write(&mut block);
            let earlier = if let RowOrder::Ranked(own) = order { own.earlier.len() } else { 0 };
            let overhead = (1 + earlier) * VERSION_OVERHEAD_BYTES;
            self.logged_bytes += (overhead + write.key.len() + order.row_bytes()) as u64;
        }
        blocks.push(&block);
        let is_continued = |run: &mut Run| {
            (run.table, run.blocks.end) == (first.table, start) && precedes(&run.last, first)
        };
        let continued = self.runs.pop_if(is_continued);
        if continued.is_none() {
            self.run_bytes += (RUN_BYTES + last.key.len()) as u64;
        }
        self.runs.push(Run {
            table: first.table,
            blocks: continued.map_or(start, |run| run.blocks.start)..blocks.len(),
            // The key shares an allocation with the rest of its statement or request.
            last: (last.bucket, Bytes::copy_from_slice(&last.key)),
            cursor: RefCell::default(),
        });
    }
}

impl Run {
    /// Returns the order of `write`, or `None` if this run does not have its row.
    fn poll_find(&self, write: &RowWrite, blocks: &Blocks) -> Poll<SqlResult<Option<RowOrder>>> {
        if precedes(&self.last, write) {
            return Poll::Ready(Ok(None));
        }
        let mut cursor = self.cursor.borrow_mut();
        cursor.take_if(|cursor| cursor.passed.as_ref().is_some_and(|at| !precedes(at, write)));
        let cursor = cursor.get_or_insert_with(|| {
            let (next_block, rest) = (self.blocks.start, reader_of(Bytes::new()));
            Box::new(Cursor { next_block, rest, entry: None, passed: None })
        });
        // The search ends at the run's last entry at the latest.
        while cursor.entry.as_ref().is_none_or(|(place, _)| precedes(place, write)) {
            if cursor.rest.remaining() == 0 {
                assert!(self.blocks.contains(&cursor.next_block), "a search has left its run");
                cursor.rest = reader_of(ready!(blocks.poll_get(cursor.next_block))?);
                cursor.next_block += 1;
            }
            let next = read_entry(&mut cursor.rest);
            let next = next.map_err(|error| SqlError::internal(error.to_string()))?;
            cursor.passed = cursor.entry.replace(next).map(|(place, _)| place);
        }
        let is_wanted = |(bucket, key): &Place| (*bucket, key) == (write.bucket, &write.key);
        let found = cursor.entry.as_ref().filter(|(place, _)| is_wanted(place));
        Poll::Ready(Ok(found.map(|(_, order)| order.clone())))
    }
}

impl Blocks {
    fn spooled(&self) -> usize {
        self.spool.as_ref().map_or(0, |spool| spool.borrow().len())
    }

    fn len(&self) -> usize {
        self.spooled() + self.unspooled.len()
    }

    fn push(&mut self, block: &Writer) {
        self.unspooled_bytes += block.len();
        self.unspooled.push_back(Bytes::copy_from_slice(block.as_slice()));
    }

    /// Removes the blocks from `position` on. Those in the spool stay until the transaction ends.
    fn remove_unspooled_from(&mut self, position: usize) {
        let kept = position.saturating_sub(self.spooled());
        let removed: usize = self.unspooled.drain(kept..).map(|block| block.len()).sum();
        self.unspooled_bytes -= removed;
    }

    fn poll_get(&self, position: usize) -> Poll<SqlResult<Bytes>> {
        if let Some(at) = position.checked_sub(self.spooled()) {
            return Poll::Ready(Ok(self.unspooled[at].clone()));
        }
        let spool = &mut *self.spool.as_ref().expect("the block is spooled").borrow_mut();
        ready!(spool.poll_flush())?;
        spool.poll_get(position)
    }
}

/// Returns whether `place` comes before the row of `write`.
fn precedes((bucket, key): &Place, write: &RowWrite) -> bool {
    (*bucket, key) < (write.bucket, &write.key)
}

fn reader_of(block: Bytes) -> Reader {
    Reader::new(block, "the ranks of a transaction")
}

fn read_entry(block: &mut Reader) -> CodecResult<(Place, RowOrder)> {
    Ok(((BucketId::read(block)?, block.bytes()?), RowOrder::read(block)?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        /// Whether a new statement begins, and the table, key and rank of each write.
        Add(bool, Vec<(u32, u8, u32)>),
        Undo(u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let writes = prop::collection::vec((1..3_u32, 0..12_u8, 0..100_u32), 1..12);
        let step = prop_oneof![
            6 => (any::<bool>(), writes).prop_map(|(is_new, writes)| Step::Add(is_new, writes)),
            1 => (0..3_u64).prop_map(Step::Undo),
        ];
        prop::collection::vec(step, 0..16)
    }

    /// Returns a write whose key is long enough for a few of them to fill a block.
    fn write(table: u32, key: u8) -> RowWrite {
        let (table, bucket) = (TableId(table), BucketId(1 + u16::from(key % 3)));
        RowWrite { table, bucket, key: vec![key; BLOCK_BYTES / 3].into(), row: None }
    }

    fn order(number: u32) -> RowOrder {
        let last = Rank { number, is_move: true };
        RowOrder::Ranked(Box::new(RankedWrite { last, earlier: Vec::new() }))
    }

    proptest! {
        #[test]
        fn orders_agree_with_a_map(steps in steps()) {
            let (mut orders, mut model) = (WriteOrders::default(), BTreeMap::new());
            let mut statement = 1;
            for step in steps {
                match step {
                    Step::Add(is_new, added) => {
                        statement += u64::from(is_new);
                        let (mut writes, mut ranks) = (Vec::new(), Vec::new());
                        for (table, key, rank) in added {
                            writes.push(write(table, key));
                            ranks.push(order(rank));
                            model.insert((statement, table, key), order(rank));
                        }
                        orders.add(statement, &writes, &ranks);
                    }
                    Step::Undo(count) => {
                        let kept = statement.saturating_sub(count);
                        orders.undo_after(kept);
                        model.retain(|(of, ..), _| *of <= kept);
                        statement = kept + 1;
                    }
                }
            }
            // These keys are not in the order of their buckets, so the cursors also move back.
            for (of, table, key) in itertools::iproduct!(1..=statement, 1..3, 0..12) {
                let expected = model.get(&(of, table, key)).cloned().unwrap_or_default();
                let found = orders.poll_order(of, &write(table, key)).map(Result::unwrap);
                prop_assert_eq!(found, Poll::Ready(expected));
            }
            orders.undo_after(0);
            prop_assert_eq!((orders.bytes(), orders.unspooled_bytes()), (0, 0));
        }
    }
}
