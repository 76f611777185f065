//! Record queues, which hold the work that a procedural statement leaves for its end.
//!
//! ```text
//!   pop ◄── the block being read ◄── the blocks of a spool ◄── the block being filled ◄── push
//! ```
//! Records can be added while earlier ones are removed. They are not self-describing, so the caller
//! must know the type of the next one.

use basalt_base::SqlResult;
use basalt_base::codec::{CodecResult, Reader, Writer};

use super::spill_file::{DECODE_CONTEXT, decoding_error};
use crate::{ExecContext, Spool};

/// The size in bytes below which a queue has only one block, unless memory is short.
const FIRST_BLOCK_BYTES: usize = 4 << 10;

/// A FIFO queue of encoded records that continues in a temporary file.
#[derive(Default)]
pub struct RecordQueue {
    first: Option<Reader>,
    spool: Option<Box<Spool>>,
    last: Writer,
    /// The number of records.
    len: usize,
}

impl RecordQueue {
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends the record that `write` encodes, which must not be empty.
    ///
    /// # Errors
    /// Fails if memory or temporary space is exhausted.
    pub fn push(
        &mut self,
        write: impl FnOnce(&mut Writer),
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        write(&mut self.last);
        self.len += 1;
        let is_full = match &self.spool {
            Some(spool) => self.last.len() >= spool.block_bytes(),
            None => {
                self.last.len() >= FIRST_BLOCK_BYTES || context.memory.should_spill(self.last.len())
            }
        };
        if is_full && self.spool.is_none() {
            self.spool = context.memory.spool().map(Box::new);
        }
        let Some(spool) = self.spool.as_mut().filter(|_| is_full) else { return Ok(()) };
        basalt_runtime::sometimes!("statement: work for its end is spooled");
        spool.push(std::mem::take(&mut self.last).into_bytes())?;
        context.wait_for_disk(|| spool.poll_flush())
    }

    /// Removes the oldest record and returns it as `read` decodes it. Panics if there is none.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be read.
    pub fn pop<T>(
        &mut self,
        read: impl FnOnce(&mut Reader) -> CodecResult<T>,
        context: &ExecContext<'_>,
    ) -> SqlResult<T> {
        self.len = self.len.checked_sub(1).expect("the queue has a record");
        let first = match self.first.take().filter(|first| first.remaining() > 0) {
            Some(first) => first,
            None => {
                let spooled = match &mut self.spool {
                    Some(spool) => context.wait_for_disk(|| spool.poll_pop())?,
                    None => None,
                };
                let block = spooled.unwrap_or_else(|| std::mem::take(&mut self.last).into_bytes());
                Reader::new(block, DECODE_CONTEXT)
            }
        };
        read(self.first.insert(first)).map_err(decoding_error)
    }
}
