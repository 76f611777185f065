//! The encoding of a forwarded statement's result rows. Rows are encoded as they are produced and
//! decoded as they are consumed.
//!
//! ```text
//! block   rows, up to its end
//! row     varint number of values, then each value in the self-describing encoding of `Datum`
//! ```
//! PostgreSQL's binary format would not do, because it rejects some values that can be computed.

use std::task::Poll;

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_exec::{RowSink, Spool};
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, RowRef};
use bytes::Bytes;

/// The smallest size in bytes at which a block ends. A result below it is never split.
const BLOCK_BYTES_MIN: usize = 8 << 10;

/// Decodes the rows of `block` and sends them to `sink`.
///
/// # Errors
/// Any error of `sink`, or `XX000` if a row does not have `columns` values.
pub fn decode_rows(block: Bytes, columns: usize, sink: &mut dyn RowSink) -> SqlResult<()> {
    let malformed = |error| SqlError::internal(format!("malformed response: {error}"));
    let mut reader = Reader::new(block, "result rows");
    let mut row = Vec::new();
    while reader.remaining() > 0 {
        check_width(reader.varint_as().map_err(malformed)?, columns)?;
        row.clear();
        row.reserve_exact(columns);
        for _ in 0..columns {
            row.push(Datum::read(&mut reader).map_err(malformed)?);
        }
        sink.row(&row)?;
    }
    Ok(())
}

#[inline]
fn check_width(values: usize, columns: usize) -> SqlResult<()> {
    if values == columns {
        return Ok(());
    }
    Err(SqlError::internal(format!("row has {values} values for {columns} columns")))
}

/// A [`RowSink`] that encodes result rows for another instance.
#[derive(Debug)]
pub struct ResultWriter {
    columns: usize,
    /// The finished blocks.
    spool: Spool,
    block: Writer,
}

impl ResultWriter {
    /// Creates a writer that adds rows of `columns` values to the empty `spool`. It encodes them in
    /// `buffer`, which must be empty too.
    #[inline]
    pub fn new(columns: usize, spool: Spool, buffer: Vec<u8>) -> ResultWriter {
        ResultWriter { columns, spool, block: Writer::append_to(buffer) }
    }

    /// Returns a copy of the rows so far as one block, or `None` if they exceed a block or
    /// `bytes_max`.
    pub fn copy_rows(&self, bytes_max: usize) -> Option<Bytes> {
        let fits = self.spool.is_empty() && self.block.len() <= bytes_max;
        fits.then(|| Bytes::copy_from_slice(self.block.as_slice()))
    }

    /// Returns the size of the rows in bytes, or `None` if some are on disk.
    pub fn releasable_bytes(&self) -> Option<usize> {
        self.spool.is_in_memory().then(|| self.spool.bytes() + self.block.len())
    }

    /// Removes and returns the blocks of the rows so far.
    pub fn take_rows(&mut self) -> Spool {
        self.spool.push_last(std::mem::take(&mut self.block).into_bytes());
        self.spool.split_off()
    }

    /// Removes and returns the rows if they are too few for a spool, and then leaves the writer's
    /// buffer in `buffer` for another writer.
    #[inline]
    pub fn take_small(&mut self, buffer: &mut Vec<u8>) -> Option<Bytes> {
        let rows = self.copy_rows(BLOCK_BYTES_MIN)?;
        *buffer = std::mem::take(&mut self.block).into_vec();
        buffer.clear();
        Some(rows)
    }

    /// Moves the current block to the spool if the row that has just been added fills it.
    #[inline]
    fn end_row(&mut self) -> SqlResult<()> {
        if self.block.len() < self.spool.block_bytes().max(BLOCK_BYTES_MIN) {
            return Ok(());
        }
        let mut block = std::mem::take(&mut self.block).into_vec();
        block.shrink_to_fit();
        self.spool.push(block.into())
    }
}

impl RowSink for ResultWriter {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        check_width(values.len(), self.columns)?;
        self.block.varint(values.len() as u64);
        values.iter().for_each(|value| value.write(&mut self.block));
        self.end_row()
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        check_width(columns.len(), self.columns)?;
        self.block.varint(columns.len() as u64);
        for column in columns {
            row.datum(usize::from(*column))?.write(&mut self.block);
        }
        self.end_row()
    }

    fn restart(&mut self) {
        self.block = Writer::new();
        self.spool.clear();
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.spool.poll_flush()
    }
}
