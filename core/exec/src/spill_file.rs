//! Rows on the disk, while there is no room for them in memory.

use std::task::{Poll, ready};

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_runtime::{DiskError, DiskErrorKind};
use basalt_storage::TemporaryFile;
use basalt_types::Datum;
use bytes::Bytes;

use super::ExecContext;
use super::memory::Spill;
use super::operator::Row;

/// What the bytes of a file are, for errors.
const WHAT: &str = "a temporary file";

/// Takes rows to the last, then gives them in the same order.
pub struct RowFile {
    file: TemporaryFile,
    /// A block is written when it has so many bytes.
    block_bytes: usize,
    /// Rows that are not written yet.
    block: Writer,
    /// Rows that were read and not given yet.
    read: Reader,
}

impl RowFile {
    pub fn new(spill: &Spill) -> RowFile {
        RowFile {
            file: spill.file(),
            block_bytes: spill.block_bytes(),
            block: Writer::new(),
            read: Reader::new(Bytes::new(), WHAT),
        }
    }

    /// Bytes on the disk.
    pub fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Ready when another row may be added.
    pub fn poll_room(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        if self.block.len() < self.block_bytes {
            return Poll::Ready(Ok(()));
        }
        self.poll_write(context)
    }

    /// Adds a row for which there is [room](RowFile::poll_room).
    pub fn add<'v>(&mut self, values: impl Iterator<Item = &'v Datum> + Clone) {
        self.block.varint(values.clone().count() as u64);
        values.for_each(|value| value.write(&mut self.block));
    }

    /// Ready when all rows are written, after which they can be read.
    pub fn poll_end(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        ready!(self.poll_write(context))?;
        noted(self.file.poll_written(), context)
    }

    /// The next row; `None` behind the last.
    pub fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Row>>> {
        if self.read.left() == 0 {
            match ready!(noted(self.file.poll_next(), context))? {
                Some(block) => self.read = Reader::new(block, WHAT),
                None => return Poll::Ready(Ok(None)),
            }
        }
        let row = Row::read(&mut self.read);
        Poll::Ready(row.map(Some).map_err(|error| SqlError::internal(error.to_string())))
    }

    /// Hands the present block to the disk.
    fn poll_write(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        if self.block.is_empty() {
            return Poll::Ready(Ok(()));
        }
        ready!(noted(self.file.poll_room(), context))?;
        let next = Writer::with_capacity(self.block.len());
        let block = std::mem::replace(&mut self.block, next);
        Poll::Ready(self.file.write(block.into_bytes()).map_err(failed))
    }
}

/// Has the statement wait for what is not there yet.
fn noted<T>(polled: Poll<Result<T, DiskError>>, context: &ExecContext<'_>) -> Poll<SqlResult<T>> {
    if polled.is_pending() {
        context.memory.wait_for_disk();
    }
    polled.map_err(failed)
}

/// `53100` where the disk is full, else `58030`.
fn failed(error: DiskError) -> SqlError {
    let state = match error.kind {
        DiskErrorKind::NoSpace => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    SqlError::new(state, "could not use a temporary file").with_detail(error.message)
}
