//! Temporary files that hold spilled rows.

use std::task::{Poll, ready};

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_runtime::{DiskError, DiskErrorKind};
use basalt_storage::SpillFile;
use basalt_types::Datum;
use bytes::Bytes;

use super::ExecContext;
use super::memory::Spill;
use super::operator::Row;

/// The name of the data in decoding errors.
const DECODE_CONTEXT: &str = "a temporary file";

/// A temporary file of rows. All rows are written first and then read back in the same order.
pub struct RowSpillFile {
    file: SpillFile,
    /// The size in bytes at which the write buffer is flushed.
    block_bytes: usize,
    /// The encoded rows that have not been written yet.
    block: Writer,
    /// The unconsumed part of the last block read.
    read: Reader,
}

impl RowSpillFile {
    pub fn new(spill: &Spill) -> RowSpillFile {
        RowSpillFile {
            file: spill.file(),
            block_bytes: spill.block_bytes(),
            block: Writer::new(),
            read: Reader::new(Bytes::new(), DECODE_CONTEXT),
        }
    }

    /// Returns the size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Flushes the write buffer if it is full. Returns `Ready` once another row can be added.
    pub fn poll_ready(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        if self.block.len() < self.block_bytes {
            return Poll::Ready(Ok(()));
        }
        self.poll_write(context)
    }

    /// Appends a row to the write buffer. [`RowSpillFile::poll_ready`] must have returned ready.
    pub fn add<'v>(&mut self, values: impl Iterator<Item = &'v Datum> + Clone) {
        self.block.varint(values.clone().count() as u64);
        values.for_each(|value| value.write(&mut self.block));
    }

    /// Flushes the write buffer. Returns `Ready` once all writes have completed and reading can
    /// start.
    pub fn poll_finish(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        ready!(self.poll_write(context))?;
        track_disk_wait(self.file.poll_written(), context)
    }

    /// Returns the next row, or `None` at the end of the file.
    pub fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Row>>> {
        if self.read.remaining() == 0 {
            match ready!(track_disk_wait(self.file.poll_next(), context))? {
                Some(block) => self.read = Reader::new(block, DECODE_CONTEXT),
                None => return Poll::Ready(Ok(None)),
            }
        }
        let row = Row::read(&mut self.read);
        Poll::Ready(row.map(Some).map_err(|error| SqlError::internal(error.to_string())))
    }

    /// Submits the write buffer to the disk.
    fn poll_write(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        if self.block.is_empty() {
            return Poll::Ready(Ok(()));
        }
        ready!(track_disk_wait(self.file.poll_writable(), context))?;
        let next = Writer::with_capacity(self.block.len());
        let block = std::mem::replace(&mut self.block, next);
        Poll::Ready(self.file.write(block.into_bytes()).map_err(to_sql_error))
    }
}

/// Returns `polled` with any disk error converted to an SQL error. If the operation is still
/// pending, marks the statement as blocked on I/O.
fn track_disk_wait<T>(
    polled: Poll<Result<T, DiskError>>,
    context: &ExecContext<'_>,
) -> Poll<SqlResult<T>> {
    if polled.is_pending() {
        context.memory.wait_for_disk();
    }
    polled.map_err(to_sql_error)
}

/// Converts a disk error to 53100 if the disk is full, and to 58030 otherwise.
pub fn to_sql_error(error: DiskError) -> SqlError {
    let state = match error.kind {
        DiskErrorKind::NoSpace => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    SqlError::new(state, "could not use a temporary file").with_detail(error.message)
}
