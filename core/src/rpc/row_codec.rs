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
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

/// The smallest size in bytes at which a block ends. A result below it is never split.
const BLOCK_BYTES_MIN: usize = 8 << 10;

/// Decodes the rows of `block` and sends them to `sink`.
///
/// # Errors
/// Any error of `sink`, or `XX000` if a row does not have one value for each of `types`.
pub fn decode_rows(block: Bytes, types: &[SqlType], sink: &mut dyn RowSink) -> SqlResult<()> {
    let mut reader = Reader::new(block, "result rows");
    let mut row = Vec::with_capacity(types.len());
    while reader.remaining() > 0 {
        read_row(&mut reader, types, &mut row)?;
        sink.row(&row)?;
    }
    Ok(())
}

fn read_row(reader: &mut Reader, types: &[SqlType], row: &mut Vec<Datum>) -> SqlResult<()> {
    let malformed = |error| SqlError::internal(format!("malformed response: {error}"));
    row.clear();
    let values = reader.varint().map_err(malformed)?;
    if values != types.len() as u64 {
        let columns = types.len();
        return Err(SqlError::internal(format!(
            "response row has {values} values for {columns} columns"
        )));
    }
    for _ in types {
        row.push(Datum::read(reader).map_err(malformed)?);
    }
    Ok(())
}

/// A [`RowSink`] that encodes result rows for another instance.
#[derive(Debug)]
pub struct ResultWriter {
    types: Vec<SqlType>,
    /// The finished blocks.
    spool: Spool,
    block: Writer,
}

impl ResultWriter {
    /// Creates a writer that adds rows of `types` to the empty `spool`.
    pub fn new(types: Vec<SqlType>, spool: Spool) -> ResultWriter {
        ResultWriter { types, spool, block: Writer::new() }
    }

    pub fn types(&self) -> &[SqlType] {
        &self.types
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

    /// Removes and returns the blocks of the rows so far, which must be in memory.
    pub fn take_rows(&mut self) -> Spool {
        self.spool.push_last(std::mem::replace(&mut self.block, Writer::new()).into_bytes());
        self.spool.split_off()
    }

    /// Returns the column types, and the blocks of all rows.
    #[inline]
    pub fn into_parts(mut self) -> (Vec<SqlType>, Spool) {
        self.spool.push_last(self.block.into_bytes());
        (self.types, self.spool)
    }
}

impl RowSink for ResultWriter {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        if values.len() != self.types.len() {
            let (values, columns) = (values.len(), self.types.len());
            return Err(SqlError::internal(format!(
                "row has {values} values for {columns} columns"
            )));
        }
        self.block.varint(values.len() as u64);
        values.iter().for_each(|value| value.write(&mut self.block));
        if self.block.len() < self.spool.block_bytes().max(BLOCK_BYTES_MIN) {
            return Ok(());
        }
        let mut block = std::mem::replace(&mut self.block, Writer::new()).into_vec();
        block.shrink_to_fit();
        self.spool.push(block.into())
    }

    fn restart(&mut self) {
        self.block = Writer::new();
        self.spool.clear();
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.spool.poll_flush()
    }
}
