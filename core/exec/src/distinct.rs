//! DISTINCT, of more rows than there is memory for: the first row with each key.
//!
//! A row goes on as soon as it is known to be the first, and its key is kept. When memory gets short no more keys are kept.
//! Rows with another key are sorted by it then, which brings the first one of each, and these are sorted back:
//!
//! ```text
//!   row with a key that is kept ─► dropped
//!   row with another key ────────► by key ─► first of each ─► in the order in which they came
//! ```

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::ExecContext;
use super::operator::Row;
use crate::external_sort::{Keyed, Sorted, Sorter};

/// See the module.
#[derive(Default)]
pub struct Firsts {
    keys: BTreeSet<Vec<u8>>,
    /// Of the keys, as counted.
    bytes: usize,
    /// Rows with keys that are not kept; `None` while there is room.
    rest: Option<Box<Rest>>,
    disk_bytes: u64,
}

enum Rest {
    /// With how many there were.
    Taking(Sorter, i64),
    Telling {
        by_key: Sorted,
        last: Datum,
        found: InOrder,
    },
    Giving(InOrder),
}

/// In the place of a row's number: a row with this key has gone on before.
const GONE: Datum = Datum::Int8(0);

impl Firsts {
    /// Whether a row goes on now, as the first with its key. `row` gives one that may be the first and has to wait.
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

    /// Notes the key of a row that has gone on before.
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

    /// The keys of the rows that have gone on. None may wait.
    pub fn into_keys(self) -> impl Iterator<Item = Vec<u8>> {
        assert!(self.rest.is_none(), "rows that wait would be lost");
        self.keys.into_iter()
    }

    /// Ready when more rows may be taken. To be called between two batches.
    pub fn poll_room(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        match self.rest.as_deref_mut() {
            None if context.memory.is_short(self.bytes) => {
                basalt_runtime::sometimes!("exec: rows are told apart on the disk");
                let sorter = Sorter::by_keys([SqlType::Bytea, SqlType::Int8]);
                self.rest = Some(Box::new(Rest::Taking(sorter, 0)));
                Poll::Ready(Ok(()))
            }
            Some(Rest::Taking(sorter, _)) => sorter.poll_room(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// The first rows that have waited, once no more come; none behind the last.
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

/// Rows on their way back into the order of their numbers.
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
    /// As [`Sorter::poll_take`]; the key of a row is its number.
    pub fn poll_take(
        &mut self,
        from: &mut Sorted,
        context: &ExecContext<'_>,
        pick: impl FnMut(Keyed) -> SqlResult<Option<Keyed>>,
    ) -> Poll<SqlResult<()>> {
        self.sorter.poll_take(from, context, pick)
    }

    /// The next rows, once all are there; none behind the last.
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
