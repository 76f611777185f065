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

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::hash_table::KeyTable;
use crate::ExecContext;
use crate::operator::Row;
use crate::spill::external_sort::{SortedRows, Sorter};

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
    Emit(SortedRows),
}

/// The sequence number given to an already emitted key in the external sort. Spilled rows are
/// numbered from 1, so this marker sorts first and causes the rows with the same key to be dropped
/// as duplicates.
const ALREADY_EMITTED: i64 = 0;

impl SpillingDistinct {
    /// Records `key` and returns true if its row is the first with that key and should be emitted
    /// now. Returns false for a duplicate. While spilling, it also returns false for an unknown
    /// key: the row is built by calling `row` and, if it proves to be the first, is returned later
    /// by [`Self::next_spilled`].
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
                vec![Datum::Bytea(key.into()), Datum::Int8(ALREADY_EMITTED)],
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

    /// Starts or continues spilling under memory pressure. Must be called between batches.
    pub fn make_room(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        match self.spill.as_deref_mut() {
            None if context.memory.should_spill(self.bytes) => {
                basalt_runtime::sometimes!("exec: distinct spills to disk");
                let sorter = Sorter::by_keys([SqlType::Bytea, SqlType::Int8]);
                self.spill = Some(Box::new(DistinctSpill::Collect(sorter, 0)));
                Ok(())
            }
            Some(DistinctSpill::Collect(sorter, _)) => sorter.make_room(context),
            _ => Ok(()),
        }
    }

    /// Returns the next batch of deduplicated spilled rows, or an empty batch at the end. Must be
    /// called after the last input row.
    pub fn next_spilled(&mut self, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        self.keys = KeyTable::default();
        context.memory.release(std::mem::take(&mut self.bytes));
        if let Some(DistinctSpill::Collect(sorter, _)) = self.spill.as_deref_mut() {
            let mut last = Datum::Null;
            let firsts = sorter.select(context, |key, position, _| {
                std::mem::replace(&mut last, key) != last && position != ALREADY_EMITTED
            })?;
            self.disk_bytes = sorter.disk_bytes();
            self.spill = Some(Box::new(DistinctSpill::Emit(firsts)));
        }
        match self.spill.as_deref_mut() {
            Some(DistinctSpill::Emit(rows)) => rows.next_batch(context),
            _ => Ok(Vec::new()),
        }
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }
}
