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

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::ExecContext;
use super::operator::Row;
use crate::external_sort::{Keyed, Sorted, Sorter};

/// A filter that passes the first row for each key, in input order, and spills under memory
/// pressure.
#[derive(Default)]
pub struct Firsts {
    keys: BTreeSet<Vec<u8>>,
    /// The bytes reserved for `keys`.
    bytes: usize,
    /// The spilled rows, whose keys are not in `keys`. `None` until memory runs short.
    rest: Option<Box<Rest>>,
    disk_bytes: u64,
}

enum Rest {
    /// Rows are being added to the sort. The integer is the number of rows added so far.
    Taking(Sorter, i64),
    Telling {
        by_key: Sorted,
        last: Datum,
        found: InOrder,
    },
    Giving(InOrder),
}

/// The sequence number that marks a key whose row has already been emitted. It sorts before all
/// real rows.
const GONE: Datum = Datum::Int8(0);

impl Firsts {
    /// Returns whether the caller should emit the row with this key now. While spilling, a row that
    /// may be the first is obtained from `row` and returned later by [`Self::poll_spilled`].
    pub fn take(
        &mut self,
        key: Vec<u8>,
        row: impl FnOnce() -> Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        if self.keys.contains(&key) {
            return Ok(false);
        }
        if let Some(Rest::Taking(sorter, count)) = self.rest.as_deref_mut() {
            *count += 1;
            let keys = vec![Datum::Bytea(key.into()), Datum::Int8(*count)];
            sorter.add(keys, row(), context.memory)?;
            return Ok(false);
        }
        self.keep(key, context)?;
        Ok(true)
    }

    /// Records the key of a row that has already been emitted, so that its duplicates are dropped.
    pub fn add_gone(&mut self, key: Vec<u8>, context: &ExecContext<'_>) -> SqlResult<()> {
        match self.rest.as_deref_mut() {
            Some(Rest::Taking(sorter, _)) => {
                sorter.add(vec![Datum::Bytea(key.into()), GONE], Row::new(), context.memory)
            }
            _ => self.keep(key, context),
        }
    }

    fn keep(&mut self, key: Vec<u8>, context: &ExecContext<'_>) -> SqlResult<()> {
        let memory = context.memory;
        memory.measured(&mut self.bytes, || memory.overcommit(|| memory.take_key(&key)))?;
        self.keys.insert(key);
        Ok(())
    }

    /// Returns the keys of the emitted rows. Panics if spilling has started.
    pub fn into_keys(self) -> impl Iterator<Item = Vec<u8>> {
        assert!(self.rest.is_none(), "spilled rows would be lost");
        self.keys.into_iter()
    }

    /// Starts or continues spilling under memory pressure. Must be called between batches, and is
    /// ready when more rows can be added.
    pub fn poll_room(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        match self.rest.as_deref_mut() {
            None if context.memory.is_short(self.bytes) => {
                basalt_runtime::sometimes!("exec: distinct spills to disk");
                let sorter = Sorter::by_keys([SqlType::Bytea, SqlType::Int8]);
                self.rest = Some(Box::new(Rest::Taking(sorter, 0)));
                Poll::Ready(Ok(()))
            }
            Some(Rest::Taking(sorter, _)) => sorter.poll_room(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Returns the next batch of deduplicated spilled rows, or an empty batch at the end. Must be
    /// called after the last input row.
    pub fn poll_rest(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        loop {
            let next = match self.rest.as_deref_mut() {
                None => {
                    self.forget_keys(context);
                    return Poll::Ready(Ok(Vec::new()));
                }
                Some(Rest::Taking(sorter, _)) => {
                    let by_key = ready!(sorter.poll_end(context))?;
                    self.disk_bytes = by_key.disk_bytes();
                    self.forget_keys(context);
                    Rest::Telling { by_key, last: Datum::Null, found: InOrder::default() }
                }
                Some(Rest::Telling { by_key, last, found }) => {
                    ready!(found.poll_take(by_key, context, |(mut keys, row)| {
                        let number = keys.split_off(1);
                        let key = keys.pop().unwrap_or(Datum::Null);
                        let is_first = key != *last && number != [GONE];
                        *last = key;
                        Ok(is_first.then_some((number, row)))
                    }))?;
                    Rest::Giving(std::mem::take(found))
                }
                Some(Rest::Giving(rows)) => return rows.poll_batch(context),
            };
            self.rest = Some(Box::new(next));
        }
    }

    fn forget_keys(&mut self, context: &ExecContext<'_>) {
        self.keys.clear();
        context.memory.give(std::mem::take(&mut self.bytes));
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }
}

/// An external sort that restores rows to input order by their sequence numbers.
pub struct InOrder {
    sorter: Sorter,
    sorted: Option<Sorted>,
}

impl Default for InOrder {
    fn default() -> InOrder {
        InOrder { sorter: Sorter::by_keys([SqlType::Int8]), sorted: None }
    }
}

impl InOrder {
    /// Adds the rows from `from` that `pick` accepts. `pick` must return each row's sequence number
    /// as its key.
    pub fn poll_take(
        &mut self,
        from: &mut Sorted,
        context: &ExecContext<'_>,
        pick: impl FnMut(Keyed) -> SqlResult<Option<Keyed>>,
    ) -> Poll<SqlResult<()>> {
        self.sorter.poll_take(from, context, pick)
    }

    /// Returns the next batch in input order, or an empty batch at the end. All rows must have been
    /// added.
    pub fn poll_batch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let rows = match &mut self.sorted {
            Some(rows) => rows,
            None => {
                let rows = ready!(self.sorter.poll_end(context))?;
                self.sorted.insert(rows)
            }
        };
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let batch = ready!(rows.poll_batch(context))?;
        context.slice.look_at(batch.len());
        Poll::Ready(Ok(batch))
    }
}
