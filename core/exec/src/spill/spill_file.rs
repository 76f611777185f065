//! Temporary files that hold spilled rows.

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_runtime::{DiskError, DiskErrorKind};
use basalt_storage::SpillFile;
use basalt_types::Datum;
use bytes::Bytes;

use crate::ExecContext;
use crate::memory::Spill;
use crate::operator::Row;

/// The name of the data in decoding errors.
pub const DECODE_CONTEXT: &str = "a temporary file";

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

    /// Appends a row, and writes the buffer if that is then full.
    pub fn add<'v>(
        &mut self,
        values: impl Iterator<Item = &'v Datum> + Clone,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        self.block.varint(values.clone().count() as u64);
        values.for_each(|value| value.write(&mut self.block));
        if self.block.len() >= self.block_bytes { self.write(context) } else { Ok(()) }
    }

    /// Writes the buffer, and waits until all writes have completed and reading can start.
    pub fn finish(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        if !self.block.is_empty() {
            self.write(context)?;
        }
        context.slice.wait_for(|| self.file.poll_written())?.map_err(to_sql_error)
    }

    /// Returns the next row, or `None` at the end of the file.
    pub fn next_row(&mut self, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
        if self.read.remaining() == 0 {
            match context.slice.wait_for(|| self.file.poll_next())?.map_err(to_sql_error)? {
                Some(block) => self.read = Reader::new(block, DECODE_CONTEXT),
                None => return Ok(None),
            }
        }
        Row::read(&mut self.read).map(Some).map_err(decoding_error)
    }

    /// Submits the write buffer to the disk.
    fn write(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        context.slice.wait_for(|| self.file.poll_writable())?.map_err(to_sql_error)?;
        let next = Writer::with_capacity(self.block.len());
        let block = std::mem::replace(&mut self.block, next);
        write_block(&mut self.file, block.into_bytes())
    }
}

/// Starts writing `block` to `file`, which must be writable.
///
/// # Errors
/// `53400` if that exceeds the session's `temp_file_limit`, or as [`to_sql_error`].
pub fn write_block(file: &mut SpillFile, block: Bytes) -> SqlResult<()> {
    if let Some(limit) = file.exceeded_limit(block.len()) {
        let message = format!("temporary file size exceeds temp_file_limit ({}kB)", limit >> 10);
        return Err(SqlError::new(SqlState::ConfigurationLimitExceeded, message));
    }
    file.write(block).map_err(to_sql_error)
}

/// Converts the failure to decode the contents of a temporary file to an internal error.
pub fn decoding_error(error: impl std::fmt::Display) -> SqlError {
    SqlError::internal(error.to_string())
}

/// Converts a disk error to 53100 if the disk is full, and to 58030 otherwise.
pub fn to_sql_error(error: DiskError) -> SqlError {
    let state = match error.kind {
        DiskErrorKind::NoSpace => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    SqlError::new(state, "could not use a temporary file").with_detail(error.message)
}
