//! Duplicate elimination that can spill to disk. It keeps the first row for each key.
//!
//! While memory lasts, a row with a new key is emitted immediately and its key is added to an
//! in-memory set. Under memory pressure the set stops growing. Rows with other keys are then sorted
//! by key to find the first of each, and the survivors are sorted back into input order:
//!
//! ```text
//!   key is in the set ─► dropped
//!   any other key ─────► sort by key ─► first of each key ─► sort by input position
//! ```

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::ExecContext;
use super::operator::Row;
use crate::external_sort::{KeyedRow, SortedRows, Sorter};
use crate::hash_table::KeyTable;

/// A filter that passes the first row for each key, in input order, and spills under memory
/// pressure.
#[derive(Default)]
pub struct SpillingDistinct {
    keys: KeyTable,
    /// The bytes reserved for `keys`.
    bytes: usize,
    /// The external sort that deduplicates rows whose keys are not in the in-memory set. `None`
    /// until memory runs short.
    spill: Option<Box<DistinctSpill>>,
    disk_bytes: u64,
}

enum DistinctSpill {
    /// Rows are being added to the sort. The integer is the number of rows added so far.
    Collect(Sorter, i64),
    Deduplicate {
        by_key: SortedRows,
        last: Datum,
        found: OrderRestorer,
    },
    Emit(OrderRestorer),
}

/// The sequence number given to an already emitted key in the external sort. Spilled rows are
/// numbered from 1, so this marker sorts first and causes the rows with the same key to be dropped
/// as duplicates.
const ALREADY_EMITTED: Datum = Datum::Int8(0);

impl SpillingDistinct {
    /// Records `key` and returns true if its row is the first with that key and should be emitted
    /// now. Returns false for a duplicate. While spilling, it also returns false for an unknown
    /// key: the row is built by calling `row` and, if it proves to be the first, is returned later
    /// by [`Self::poll_spilled`].
    pub fn insert(
        &mut self,
        key: &[u8],
        row: impl FnOnce() -> Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        if self.keys.find(key).is_some() {
            return Ok(false);
        }
        if let Some(DistinctSpill::Collect(sorter, count)) = self.spill.as_deref_mut() {
            *count += 1;
            let keys = vec![Datum::Bytea(key.into()), Datum::Int8(*count)];
            sorter.add(keys, row(), context.memory)?;
            return Ok(false);
        }
        self.insert_key(key, context)?;
        Ok(true)
    }

    /// Records the key of a row that has already been emitted, so that its duplicates are dropped.
    pub fn mark_emitted(&mut self, key: &[u8], context: &ExecContext<'_>) -> SqlResult<()> {
        match self.spill.as_deref_mut() {
            Some(DistinctSpill::Collect(sorter, _)) => sorter.add(
                vec![Datum::Bytea(key.into()), ALREADY_EMITTED],
                Row::new(),
                context.memory,
            ),
            _ => self.insert_key(key, context),
        }
    }

    fn insert_key(&mut self, key: &[u8], context: &ExecContext<'_>) -> SqlResult<()> {
        let memory = context.memory;
        memory.track(&mut self.bytes, || memory.overcommit(|| memory.reserve_key(key)))?;
        self.keys.insert(key);
        Ok(())
    }

    /// Returns the keys of the emitted rows. Panics if spilling has started.
    pub fn into_keys(self) -> impl Iterator<Item = Vec<u8>> {
        assert!(self.spill.is_none(), "spilled rows would be lost");
        self.keys.into_keys()
    }

    /// Starts or continues spilling under memory pressure. Must be called between batches, and is
    /// ready when more rows can be added.
    pub fn poll_ready(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        match self.spill.as_deref_mut() {
            None if context.memory.should_spill(self.bytes) => {
                basalt_runtime::sometimes!("exec: distinct spills to disk");
                let sorter = Sorter::by_keys([SqlType::Bytea, SqlType::Int8]);
                self.spill = Some(Box::new(DistinctSpill::Collect(sorter, 0)));
                Poll::Ready(Ok(()))
            }
            Some(DistinctSpill::Collect(sorter, _)) => sorter.poll_ready(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Returns the next batch of deduplicated spilled rows, or an empty batch at the end. Must be
    /// called after the last input row.
    pub fn poll_spilled(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        loop {
            let next = match self.spill.as_deref_mut() {
                None => {
                    self.clear_keys(context);
                    return Poll::Ready(Ok(Vec::new()));
                }
                Some(DistinctSpill::Collect(sorter, _)) => {
                    let by_key = ready!(sorter.poll_finish(context))?;
                    self.disk_bytes = by_key.disk_bytes();
                    self.clear_keys(context);
                    DistinctSpill::Deduplicate {
                        by_key,
                        last: Datum::Null,
                        found: OrderRestorer::default(),
                    }
                }
                Some(DistinctSpill::Deduplicate { by_key, last, found }) => {
                    ready!(found.poll_extend(by_key, context, |(mut keys, row)| {
                        let number = keys.split_off(1);
                        let key = keys.pop().unwrap_or(Datum::Null);
                        let is_first = key != *last && number != [ALREADY_EMITTED];
                        *last = key;
                        Ok(is_first.then_some((number, row)))
                    }))?;
                    DistinctSpill::Emit(std::mem::take(found))
                }
                Some(DistinctSpill::Emit(rows)) => return rows.poll_batch(context),
            };
            self.spill = Some(Box::new(next));
        }
    }

    fn clear_keys(&mut self, context: &ExecContext<'_>) {
        self.keys = KeyTable::default();
        context.memory.release(std::mem::take(&mut self.bytes));
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }
}

/// An external sort that restores rows to input order by their sequence numbers.
pub struct OrderRestorer {
    sorter: Sorter,
    sorted: Option<SortedRows>,
}

impl Default for OrderRestorer {
    fn default() -> OrderRestorer {
        OrderRestorer { sorter: Sorter::by_keys([SqlType::Int8]), sorted: None }
    }
}

impl OrderRestorer {
    /// Drains the output of another sort, `from`, into this one. `pick` returns each row with its
    /// input sequence number as the sort key, or `None` to drop the row. Ready once `from` is
    /// exhausted.
    pub fn poll_extend(
        &mut self,
        from: &mut SortedRows,
        context: &ExecContext<'_>,
        pick: impl FnMut(KeyedRow) -> SqlResult<Option<KeyedRow>>,
    ) -> Poll<SqlResult<()>> {
        self.sorter.poll_extend(from, context, pick)
    }

    /// Returns the next batch in input order, or an empty batch at the end. All rows must have been
    /// added.
    pub fn poll_batch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let rows = match &mut self.sorted {
            Some(rows) => rows,
            None => {
                let rows = ready!(self.sorter.poll_finish(context))?;
                self.sorted.insert(rows)
            }
        };
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let batch = ready!(rows.poll_batch(context))?;
        context.slice.charge_rows(batch.len());
        Poll::Ready(Ok(batch))
    }
}
