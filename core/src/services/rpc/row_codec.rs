//! The encodings of a forwarded statement's result rows.
//!
//! The rows for a client are its `DataRow` messages, which the session's instance only copies. They
//! are values if the session's instance has work to do on them: if a routine or a plugin reads
//! them, if the client needs another character set, or if the statement may change the settings
//! that format them.
//!
//! ```text
//! block   rows, up to its end
//! row     a `DataRow` message, or the varint number of values and then each value in the
//!         self-describing encoding of `Datum`
//! ```
//! PostgreSQL's binary format would not do for values, because it rejects some that can be
//! computed.

use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_exec::{ColumnFormats, Memory, RowSink, Spool};
use basalt_pgwire::Encoding;
use basalt_plan::Prepared;
use basalt_session::result_rows::ResultEncoding;
use basalt_session::{ResultFormats, RowWriter, SessionContext};
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, RowRef};
use bytes::Bytes;

use crate::foundations::message::Execution;

/// The smallest size in bytes at which a block ends. A result below it is never split.
const BLOCK_BYTES_MIN: usize = 8 << 10;

/// The encoding in which the rows of a forwarded statement arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowEncoding {
    Messages,
    Values { columns: usize },
}

impl RowEncoding {
    /// Returns the encoding of the rows of an `execution` of `prepared`.
    #[inline]
    pub fn of(execution: &Execution, prepared: &Prepared) -> RowEncoding {
        match execution.formats {
            Some(_) => RowEncoding::Messages,
            None => RowEncoding::Values { columns: column_count(prepared) },
        }
    }

    /// Sends the rows of `block` to `sink`.
    ///
    /// # Errors
    /// Any error of `sink`, or `XX000` if a row is malformed.
    #[inline]
    pub fn read(self, block: Bytes, sink: &mut dyn RowSink) -> SqlResult<()> {
        match self {
            _ if block.is_empty() => Ok(()),
            RowEncoding::Messages => sink.messages(&block),
            RowEncoding::Values { columns } => decode_rows(block, columns, sink),
        }
    }
}

/// Returns the number of values in each result row of `prepared`.
#[inline]
pub fn column_count(prepared: &Prepared) -> usize {
    prepared.columns.as_ref().map_or(0, Vec::len)
}

/// Decodes the rows of `block`, each of which must have `columns` values, and sends them to `sink`.
fn decode_rows(block: Bytes, columns: usize, sink: &mut dyn RowSink) -> SqlResult<()> {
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

/// The information from which a client's `DataRow` messages are written.
#[derive(Debug)]
pub struct MessageEncoder {
    pub prepared: Arc<Prepared>,
    /// The guest session, which has the client's settings.
    pub context: Rc<SessionContext>,
    pub formats: ColumnFormats,
    pub row_bytes_max: usize,
}

impl MessageEncoder {
    /// Appends the row that `write` sends to `block`.
    fn append(
        &self,
        block: &mut Vec<u8>,
        write: impl FnOnce(&mut RowWriter<'_>) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let (formats, style) = (&ResultFormats::from(self.formats), &self.context.values.style);
        let encoding = ResultEncoding { formats, style, encoding: Encoding::UTF8 };
        let columns = self.prepared.columns.as_deref().unwrap_or_default();
        // A long row is charged while it grows. It then fills a block, which the spool charges.
        let memory = Memory::new(usize::MAX, &self.context.memory);
        write(&mut RowWriter::new(block, columns, encoding, self.row_bytes_max, &memory))
    }
}

/// The way in which a [`ResultWriter`] writes each [`RowEncoding`].
#[derive(Debug)]
pub enum RowEncoder {
    Messages(MessageEncoder),
    Values { columns: usize },
}

/// A [`RowSink`] that encodes result rows for another instance.
#[derive(Debug)]
pub struct ResultWriter {
    encoder: RowEncoder,
    /// The finished blocks.
    spool: Spool,
    block: Vec<u8>,
    /// The limit on the rows if they must all stay in `block`.
    limit: Option<RowLimit>,
}

/// A limit on the memory that the recipient needs for the rows as values, in bytes.
#[derive(Clone, Copy, Debug)]
struct RowLimit {
    bytes_max: usize,
    /// The size of the rows so far, besides that of their encoding.
    overhead: usize,
}

impl ResultWriter {
    /// Creates a writer that adds rows to the empty `spool`. It encodes them in `buffer`, which
    /// must be empty too.
    #[inline]
    pub fn new(encoder: RowEncoder, spool: Spool, buffer: Vec<u8>) -> ResultWriter {
        ResultWriter { encoder, spool, block: buffer, limit: None }
    }

    /// Keeps all rows in one block. A row with which their [size](ResultWriter::value_bytes) would
    /// exceed `bytes_max` fails with [`SqlError::needs_coordinator`].
    pub fn limit_to(&mut self, bytes_max: usize) {
        self.limit = Some(RowLimit { bytes_max, overhead: 0 });
    }

    /// Returns the approximate size that the rows of a limited writer have as values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.limit.map_or(0, |limit| limit.overhead + self.block.len())
    }

    /// Returns a copy of the rows so far as one block, or `None` if they exceed a block or
    /// `bytes_max`.
    pub fn copy_rows(&self, bytes_max: usize) -> Option<Bytes> {
        let fits = self.spool.is_empty() && self.block.len() <= bytes_max;
        fits.then(|| Bytes::copy_from_slice(&self.block))
    }

    /// Returns the size of the rows in bytes, or `None` if some are on disk.
    pub fn releasable_bytes(&self) -> Option<usize> {
        self.spool.is_in_memory().then(|| self.spool.bytes() + self.block.len())
    }

    /// Removes and returns the blocks of the rows so far.
    pub fn take_rows(&mut self) -> Spool {
        self.spool.push_last(std::mem::take(&mut self.block).into());
        self.spool.split_off()
    }

    /// Removes and returns the rows if they are too few for a spool, and then leaves the writer's
    /// buffer in `buffer` for another writer.
    #[inline]
    pub fn take_small(&mut self, buffer: &mut Vec<u8>) -> Option<Bytes> {
        let rows = self.copy_rows(self.limit.map_or(BLOCK_BYTES_MIN, |limit| limit.bytes_max))?;
        *buffer = std::mem::take(&mut self.block);
        buffer.clear();
        buffer.shrink_to(2 * BLOCK_BYTES_MIN);
        Some(rows)
    }

    /// Moves the current block to the spool if the row that has just been added fills it.
    #[inline]
    fn end_row(&mut self, columns: usize) -> SqlResult<()> {
        if let Some(limit) = &mut self.limit {
            limit.overhead += size_of::<Vec<Datum>>() + columns * size_of::<Datum>();
            let fits = limit.overhead + self.block.len() <= limit.bytes_max;
            return fits.then_some(()).ok_or_else(SqlError::needs_coordinator);
        }
        if self.block.len() < self.spool.block_bytes().max(BLOCK_BYTES_MIN) {
            return Ok(());
        }
        let mut block = std::mem::take(&mut self.block);
        block.shrink_to_fit();
        self.spool.push(block.into())
    }
}

/// Appends a row of `count` values, which `write` encodes, to `block`.
#[inline]
fn append_values(
    block: &mut Vec<u8>,
    count: usize,
    write: impl FnOnce(&mut Writer) -> SqlResult<()>,
) -> SqlResult<()> {
    let mut w = Writer::append_to(std::mem::take(block));
    w.varint(count as u64);
    let written = write(&mut w);
    *block = w.into_vec();
    written
}

impl RowSink for ResultWriter {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        match &self.encoder {
            RowEncoder::Messages(encoder) => {
                encoder.append(&mut self.block, |to| to.row(values))?
            }
            RowEncoder::Values { columns } => {
                check_width(values.len(), *columns)?;
                append_values(&mut self.block, values.len(), |w| {
                    values.iter().for_each(|value| value.write(w));
                    Ok(())
                })?;
            }
        }
        self.end_row(values.len())
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        match &self.encoder {
            RowEncoder::Messages(encoder) => {
                encoder.append(&mut self.block, |to| to.stored(row, columns))?;
            }
            RowEncoder::Values { columns: count } => {
                check_width(columns.len(), *count)?;
                append_values(&mut self.block, columns.len(), |w| {
                    for column in columns {
                        row.datum(usize::from(*column))?.write(w);
                    }
                    Ok(())
                })?;
            }
        }
        self.end_row(columns.len())
    }

    fn restart(&mut self) {
        self.block.clear();
        self.block.shrink_to(2 * BLOCK_BYTES_MIN);
        self.spool.clear();
        if let Some(limit) = &mut self.limit {
            limit.overhead = 0;
        }
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.spool.poll_flush()
    }
}
