//! Row stores, which keep rows for any number of readers, like PostgreSQL's tuplestores.
//!
//! ```text
//!   rows   0 … 9999 │ 10000 … 11023 │ 11024 … 12047 │ 12048 … 12100
//!          decoded  │ the encoded blocks of a spool │ decoded, until they fill a block
//! ```
//! Rows can be added while earlier ones are read. A reader keeps its own position.

use std::task::{Poll, ready};

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_plan::Prepared;
use basalt_types::Datum;

use crate::memory::row_bytes;
use crate::operator::{Row, full_batch_rows};
use crate::{ExecContext, Memory, RowSink, Spool};

/// A list of rows that continues in a temporary file when its statement's memory runs short.
#[derive(Default)]
pub struct RowStore {
    first: Vec<Row>,
    spilled: Option<Box<SpilledRows>>,
    /// Whether the store is one of the [buffers](Memory::buffer_bytes) of a large write.
    is_buffer: bool,
    /// The bytes that are reserved in the statement's account.
    bytes: usize,
}

/// The rows that follow the first ones.
struct SpilledRows {
    spool: Spool,
    /// The position at which each block of `spool` starts, and then that of `last`.
    starts: Vec<usize>,
    /// The rows after the last block, and their size in bytes.
    last: Vec<Row>,
    last_bytes: usize,
    /// The number and the rows of the block that was read last.
    decoded: Option<(usize, Vec<Row>)>,
}

impl RowStore {
    /// Creates a store for the rows of a CTE or part of the procedural statement `prepared`. If
    /// that may have many rows to write, the store leaves most of the memory to its batches.
    pub fn for_statement(prepared: &Prepared) -> RowStore {
        let is_buffer = prepared.procedural.as_ref().is_some_and(|plan| !plan.tables.is_empty());
        RowStore { is_buffer, ..RowStore::default() }
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.spilled.as_ref().map_or(self.first.len(), |rows| rows.last_start() + rows.last.len())
    }

    /// Returns the size in bytes of the rows that have left the statement's memory.
    pub fn spilled_bytes(&self) -> u64 {
        self.spilled.as_ref().map_or(0, |rows| rows.spool.bytes() as u64)
    }

    /// Appends a row. The caller must [flush](RowStore::poll_flush) the store between batches.
    ///
    /// # Errors
    /// `53200` if memory is exhausted.
    pub fn push(&mut self, row: Row, memory: &Memory) -> SqlResult<()> {
        let bytes = row_bytes(&row);
        memory.overcommit(|| memory.reserve(bytes))?;
        self.bytes += bytes;
        let Some(spilled) = &mut self.spilled else {
            self.first.push(row);
            if memory.should_spill(self.bytes)
                || self.is_buffer && self.bytes > memory.buffer_bytes()
            {
                basalt_runtime::sometimes!("exec: the rows of a WITH query are spooled");
                self.spill_above(0, memory);
            }
            return Ok(());
        };
        spilled.last.push(row);
        spilled.last_bytes += bytes;
        if spilled.last_bytes < spilled.spool.block_bytes()
            && spilled.last.len() < full_batch_rows()
        {
            return Ok(());
        }
        memory.release(spilled.last_bytes);
        self.bytes -= spilled.last_bytes;
        spilled.end_block()
    }

    /// Like [`RowStore::push`], for a store that is one of the [buffers](Memory::buffer_bytes) of a
    /// large write.
    pub fn push_buffered(&mut self, row: Row, memory: &Memory) -> SqlResult<()> {
        self.push(row, memory)?;
        self.spill_above(memory.buffer_bytes(), memory);
        Ok(())
    }

    /// Like [`RowStore::push`], for one of many stores, which keeps only its first row in memory.
    pub fn push_spooled(&mut self, row: Row, memory: &Memory) -> SqlResult<()> {
        self.push(row, memory)?;
        self.spill_above(0, memory);
        Ok(())
    }

    /// Sends all later rows to a temporary file if the rows so far take more than `bytes_max`
    /// bytes.
    fn spill_above(&mut self, bytes_max: usize, memory: &Memory) {
        if self.spilled.is_none() && self.bytes > bytes_max {
            self.spilled = memory.spool().map(|spool| SpilledRows::new(spool, self.first.len()));
        }
    }

    /// Returns the row at the position `at`, which must exist. The caller must wait for the disk
    /// itself.
    pub fn poll_row(&mut self, at: usize) -> Poll<SqlResult<&Row>> {
        match &mut self.spilled {
            Some(spilled) if at >= self.first.len() => {
                spilled.poll_rows(at).map_ok(|rows| &rows[0])
            }
            _ => Poll::Ready(Ok(&self.first[at])),
        }
    }

    /// Returns `Ready` once no block waits to be written.
    pub fn poll_flush(&mut self, memory: &Memory) -> Poll<SqlResult<()>> {
        as_disk_wait(self.poll_written(), memory)
    }

    /// Like [`RowStore::poll_flush`], for a caller that waits for the disk itself.
    pub fn poll_written(&mut self) -> Poll<SqlResult<()>> {
        self.spilled.as_mut().map_or(Poll::Ready(Ok(())), |spilled| spilled.spool.poll_flush())
    }

    /// Returns up to one batch of the rows from position `at` on, and charges them to the time
    /// slice. The batch is empty only if there are no such rows.
    pub fn poll_rows(&mut self, at: usize, context: &ExecContext<'_>) -> Poll<SqlResult<&[Row]>> {
        if at < self.len() && context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let rest = match &mut self.spilled {
            Some(spilled) if at >= self.first.len() => {
                ready!(as_disk_wait(spilled.poll_rows(at), context.memory))?
            }
            _ => &self.first[at..],
        };
        let rows = &rest[..rest.len().min(context.slice.batch_rows())];
        context.slice.charge_rows(rows.len());
        Poll::Ready(Ok(rows))
    }

    /// Frees the rows and releases their memory.
    pub fn free(self, memory: &Memory) {
        memory.release(self.bytes);
    }
}

impl SpilledRows {
    fn new(spool: Spool, start: usize) -> Box<SpilledRows> {
        let (starts, last) = (vec![start], Vec::new());
        Box::new(SpilledRows { spool, starts, last, last_bytes: 0, decoded: None })
    }

    fn last_start(&self) -> usize {
        self.starts[self.starts.len() - 1]
    }

    fn end_block(&mut self) -> SqlResult<()> {
        let mut block = Writer::new();
        self.starts.push(self.last_start() + self.last.len());
        self.last.drain(..).for_each(|row| row.write(&mut block));
        self.last_bytes = 0;
        self.spool.push(block.into_bytes())
    }

    /// Returns the rows from position `at` to the end of their block.
    fn poll_rows(&mut self, at: usize) -> Poll<SqlResult<&[Row]>> {
        let block = self.starts.partition_point(|start| *start <= at) - 1;
        let offset = at - self.starts[block];
        if block == self.starts.len() - 1 {
            return Poll::Ready(Ok(&self.last[offset..]));
        }
        let decoded = match self.decoded.take() {
            Some((known, rows)) if known == block => rows,
            _ => {
                ready!(self.spool.poll_flush())?;
                let bytes = ready!(self.spool.poll_get(block))?;
                let mut reader = Reader::new(bytes, "a temporary file");
                let rows = (self.starts[block]..self.starts[block + 1]).map(|_| {
                    Row::read(&mut reader).map_err(|error| SqlError::internal(error.to_string()))
                });
                rows.collect::<SqlResult<_>>()?
            }
        };
        Poll::Ready(Ok(&self.decoded.insert((block, decoded)).1[offset..]))
    }
}

/// Returns `polled`, and records in `memory` that the statement waits if it is pending.
fn as_disk_wait<T>(polled: Poll<T>, memory: &Memory) -> Poll<T> {
    if polled.is_pending() {
        memory.wait_for_disk();
    }
    polled
}

/// A sink that adds its rows to a store.
pub struct StoreSink<'a> {
    pub rows: &'a mut RowStore,
    pub memory: &'a Memory,
}

impl RowSink for StoreSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.rows.push(values.to_vec(), self.memory)
    }

    fn restart(&mut self) {
        let empty = RowStore { is_buffer: self.rows.is_buffer, ..RowStore::default() };
        std::mem::replace(self.rows, empty).free(self.memory);
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.rows.poll_flush(self.memory)
    }
}
