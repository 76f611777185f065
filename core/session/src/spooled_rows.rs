//! A result that waits to be sent, as `DataRow` messages in memory or in a temporary file.

use std::future::poll_fn;
use std::task::Poll;

use basalt_base::SqlResult;
use basalt_exec::{Spool, SpoolSpace};
use basalt_pgwire::backend;
use basalt_plan::ResultColumn;
use basalt_types::{Datum, binary_format};
use bytes::Bytes;

/// The smallest size in bytes at which a block ends.
const BLOCK_BYTES_MIN: usize = 1 << 10;
/// The size of the tag and length fields of a `DataRow` message.
const HEADER_BYTES: usize = 5;

/// The rows of a result. They are read either in order with [`SpooledRows::take`], or by number
/// with [`SpooledRows::row`].
#[derive(Debug)]
pub struct SpooledRows {
    spool: Spool,
    /// The number of rows up to the end of each block.
    counts: Vec<u64>,
    bytes: usize,
    /// The part of the current block that `take` has not returned.
    untaken: Bytes,
    /// The block that `row` has read last.
    indexed: Option<IndexedBlock>,
}

#[derive(Debug)]
struct IndexedBlock {
    position: usize,
    bytes: Bytes,
    /// The offset of each row, and the block's length.
    offsets: Vec<usize>,
}

impl SpooledRows {
    pub fn new(space: &SpoolSpace) -> SpooledRows {
        let (counts, untaken) = (Vec::new(), Bytes::new());
        SpooledRows { spool: space.spool(), counts, bytes: 0, untaken, indexed: None }
    }

    /// Returns the number of rows that were added.
    pub fn count(&self) -> u64 {
        self.counts.last().copied().unwrap_or(0)
    }

    /// Returns the size in bytes of the rows that were added.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size in bytes at which the next block should end.
    #[inline]
    pub fn block_bytes(&self) -> usize {
        self.spool.block_bytes().max(BLOCK_BYTES_MIN)
    }

    /// Adds a block of `messages`.
    ///
    /// # Errors
    /// As [`Spool::push`].
    pub fn push(&mut self, messages: &[u8]) -> SqlResult<()> {
        self.spool.push(Bytes::copy_from_slice(messages))?;
        self.record(messages);
        Ok(())
    }

    /// Adds the last `messages`, as [`Spool::push_last`] does.
    pub fn push_last(&mut self, messages: &[u8]) {
        if !messages.is_empty() {
            self.spool.push_last(Bytes::copy_from_slice(messages));
            self.record(messages);
        }
    }

    fn record(&mut self, messages: &[u8]) {
        self.counts.push(self.count() + backend::leading_messages(messages, usize::MAX).1 as u64);
        self.bytes += messages.len();
    }

    /// Discards all rows, before any has been read.
    pub fn clear(&mut self) {
        self.spool.clear();
        self.counts.clear();
        self.bytes = 0;
    }

    /// Returns whether no row has been written to disk.
    pub fn is_in_memory(&self) -> bool {
        self.spool.is_in_memory()
    }

    /// Returns all blocks, none of which may have been read, or `None` if some are on disk.
    pub(crate) fn blocks(&self) -> Option<impl Iterator<Item = &Bytes>> {
        self.is_in_memory().then(|| self.spool.blocks_in_memory())
    }

    /// Removes and returns all blocks. They must be in memory, and none may have been read.
    pub fn take_all(&mut self) -> impl Iterator<Item = Bytes> + use<> {
        let blocks = self.spool.take_all();
        self.clear();
        blocks
    }

    /// Adds the last rows, which are those of `rest`.
    ///
    /// # Errors
    /// As [`Spool::push`], [`Spool::poll_flush`] and [`Spool::poll_pop`].
    pub async fn append(&mut self, mut rest: SpooledRows) -> SqlResult<()> {
        if self.count() == 0 {
            *self = rest;
            return Ok(());
        }
        while !rest.is_exhausted() {
            self.push(&rest.take(usize::MAX).await?.0)?;
            poll_fn(|_| self.poll_flush()).await?;
        }
        Ok(())
    }

    /// Writes the blocks that are due on disk, as [`Spool::poll_flush`] does.
    pub fn poll_flush(&mut self) -> Poll<SqlResult<()>> {
        self.spool.poll_flush()
    }

    /// Returns whether [`SpooledRows::take`] has returned all rows.
    pub fn is_exhausted(&self) -> bool {
        self.untaken.is_empty() && self.spool.is_empty()
    }

    /// Removes up to `wanted` rows of one block, and returns their messages and their number.
    ///
    /// # Errors
    /// `58030` if the block cannot be read back.
    pub async fn take(&mut self, wanted: usize) -> SqlResult<(Bytes, usize)> {
        if self.untaken.is_empty() {
            self.untaken = poll_fn(|_| self.spool.poll_pop()).await?.unwrap_or_default();
        }
        let (len, count) = backend::leading_messages(&self.untaken, wanted);
        Ok((self.untaken.split_to(len), count))
    }

    /// Decodes the row with the 1-based `number`, using the types in `columns`. The rows must be in
    /// binary format.
    ///
    /// # Errors
    /// `58030` if its block cannot be read back.
    pub async fn row(&mut self, number: u64, columns: &[ResultColumn]) -> SqlResult<Vec<Datum>> {
        let position = self.counts.partition_point(|count| *count < number);
        let block = match self.indexed.take().filter(|block| block.position == position) {
            Some(block) => block,
            None => IndexedBlock::new(position, poll_fn(|_| self.spool.poll_get(position)).await?),
        };
        let IndexedBlock { bytes, offsets, .. } = self.indexed.insert(block);
        let before = position.checked_sub(1).map_or(0, |previous| self.counts[previous]);
        let at = (number - before - 1) as usize;
        let values = backend::data_row_values(&bytes[offsets[at] + HEADER_BYTES..offsets[at + 1]]);
        let value = |(value, column): (Option<&[u8]>, &ResultColumn)| match value {
            None => Ok(Datum::Null),
            Some(bytes) => binary_format::decode_sent(column.ty, bytes),
        };
        values.zip(columns).map(value).collect()
    }
}

impl IndexedBlock {
    fn new(position: usize, bytes: Bytes) -> IndexedBlock {
        let next = |at: &usize| {
            (*at < bytes.len()).then(|| at + backend::leading_messages(&bytes[*at..], 1).0)
        };
        let offsets = std::iter::successors(Some(0), next).collect();
        IndexedBlock { position, bytes, offsets }
    }
}
