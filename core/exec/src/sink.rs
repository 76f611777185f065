//! Destinations for result rows.

use std::task::Poll;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_plan::ResultColumn;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, FormatSettings, RowRef};

use crate::memory::Memory;

/// A consumer of result rows. The session's implementation encodes each row for the wire as it
/// arrives.
pub trait RowSink {
    /// Consumes one row, whose values have the statement's result column types.
    fn row(&mut self, values: &[Datum]) -> SqlResult<()>;

    /// Discards the rows received so far, because the statement is being restarted.
    fn restart(&mut self);

    /// Returns `Ready` if the sink can take the rows of another time slice. Otherwise it is writing
    /// to a temporary file, and wakes the task when it has caught up.
    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        Poll::Ready(Ok(()))
    }

    /// Returns whether the sink has a reader to which it can [release](RowSink::release) rows.
    fn can_release(&self) -> bool {
        false
    }

    /// Returns the demand of the sink's reader, or `None` if the rows so far should not be
    /// [released](RowSink::release) yet. A change wakes the task.
    fn flow(&self) -> Option<Flow> {
        None
    }

    /// Passes the rows so far to the reader, whose flow must be open. The statement can then fail,
    /// but must not restart.
    fn release(&mut self) {}

    /// Returns whether the reader fetches the rows in pages, and may never ask for a second one.
    fn reads_pages(&self) -> bool {
        false
    }

    /// Makes the rows so far due for [release](RowSink::release), however small they are.
    fn end_page(&mut self) {}

    /// Consumes the given columns of an encoded row as one result row.
    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        self.row(&row.project(columns)?)
    }

    /// Returns the formats with which another instance can write the `DataRow` messages that this
    /// sink would write, given their `columns` and the `style` of their text. Returns `None` if the
    /// sink needs values.
    fn message_formats(&self, _: &[ResultColumn], _: &FormatSettings) -> Option<ColumnFormats> {
        None
    }

    /// Consumes whole `DataRow` messages in the [formats](RowSink::message_formats) of this sink.
    fn messages(&mut self, _: &[u8]) -> SqlResult<()> {
        Err(SqlError::internal("received encoded rows instead of values"))
    }
}

/// The columns of a result that are in binary format instead of text, with one bit for each. The
/// highest bit also applies to all later columns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColumnFormats(pub u64);

impl ColumnFormats {
    /// The number of columns that have a bit of their own.
    pub const DISTINCT_MAX: usize = u64::BITS as usize;

    #[inline]
    pub fn is_binary(self, column: usize) -> bool {
        self.0 != 0 && (self.0 >> column.min(Self::DISTINCT_MAX - 1)) & 1 == 1
    }
}

impl Wire for ColumnFormats {
    fn write(&self, w: &mut Writer) {
        w.varint(self.0);
    }

    fn read(r: &mut Reader) -> CodecResult<ColumnFormats> {
        r.varint().map(ColumnFormats)
    }
}

/// The demand of the reader of a running statement's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Open,
    /// The reader has enough rows for now.
    Paused,
    /// The reader needs no further rows.
    Closed,
}

basalt_base::wire_tags!(Flow { Open = 1, Paused = 2, Closed = 3 });

/// Collects the rows in memory.
impl RowSink for Vec<Vec<Datum>> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.push(values.to_vec());
        Ok(())
    }

    fn restart(&mut self) {
        self.clear();
    }
}

/// A sink that discards all rows.
pub struct NullSink;

impl RowSink for NullSink {
    fn row(&mut self, _: &[Datum]) -> SqlResult<()> {
        Ok(())
    }

    fn restart(&mut self) {}
}

/// A sink that keeps all rows, and charges them to `memory`.
pub struct RowBuffer {
    pub rows: Vec<Vec<Datum>>,
    pub memory: Memory,
}

impl RowSink for RowBuffer {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.memory.reserve_row(values)?;
        self.rows.push(values.to_vec());
        Ok(())
    }

    fn restart(&mut self) {
        self.rows.clear();
        self.memory.shrink_to(0);
    }
}

/// A sink that keeps rows up to a total size.
#[derive(Debug)]
pub struct BoundedRows {
    rows: Vec<Vec<Datum>>,
    bytes: usize,
    bytes_max: usize,
    overflow: fn() -> basalt_base::SqlError,
}

impl BoundedRows {
    /// Creates a sink that fails with the error of `overflow` once its rows exceed `bytes_max`.
    pub fn new(bytes_max: usize, overflow: fn() -> basalt_base::SqlError) -> BoundedRows {
        BoundedRows { rows: Vec::new(), bytes: 0, bytes_max, overflow }
    }

    /// Returns the approximate size of the rows, which is at most the limit.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn into_rows(self) -> Vec<Vec<Datum>> {
        self.rows
    }
}

impl RowSink for BoundedRows {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        let bytes = size_of::<Vec<Datum>>() + values.iter().map(Datum::data_bytes).sum::<usize>();
        if self.bytes + bytes > self.bytes_max {
            return Err((self.overflow)());
        }
        self.bytes += bytes;
        self.rows.push(values.to_vec());
        Ok(())
    }

    fn restart(&mut self) {
        (self.rows, self.bytes) = (Vec::new(), 0);
    }
}
