//! Spools, which buffer results of any size: the first blocks in memory, and the rest in a
//! temporary file.
//!
//! ```text
//!   blocks   0   1   2 │ 3   4   5 │ 6   7
//!            in memory │ on disk   │ in memory until `poll_flush` has written them
//! ```
//! Adding a block never waits, because rows are produced by synchronous code. The producer instead
//! calls [`Spool::poll_flush`] between time slices, which bounds the unwritten blocks.

use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_storage::{SpillFile, SpillSpace};
use bytes::Bytes;

use super::spill_file::{to_sql_error, write_block};
use crate::budget::Budget;
use crate::memory::Memory;

/// The limits on the target size of a block, in bytes.
const BLOCK_BYTES_MIN: usize = 32;
pub const BLOCK_BYTES_MAX: usize = 256 << 10;
/// The ratios of a statement's spill threshold to the memory of its spools and to their first
/// block.
const MEMORY_DIVISOR: usize = 8;
const BLOCK_DIVISOR: usize = 64;

/// The memory budget and temporary files from which spools are created.
#[derive(Clone, Debug)]
pub struct SpoolSpace {
    budget: Rc<Budget>,
    /// The temporary files, or `None` if all blocks must fit in the budget.
    files: Option<SpillSpace>,
    /// The spill threshold of a statement, in bytes.
    spill_bytes: usize,
}

impl SpoolSpace {
    /// Creates a space whose spools are charged to `budget` and write to `files`. Their sizes are
    /// proportional to `spill_bytes`, the memory at which a statement's operators start to spill.
    pub fn new(budget: &Rc<Budget>, files: &SpillSpace, spill_bytes: usize) -> SpoolSpace {
        SpoolSpace { budget: budget.clone(), files: Some(files.clone()), spill_bytes }
    }

    /// Creates a space without temporary files, whose spools fail once `budget` is exhausted.
    pub fn in_memory(budget: &Rc<Budget>) -> SpoolSpace {
        SpoolSpace { budget: budget.clone(), files: None, spill_bytes: usize::MAX }
    }

    pub fn budget(&self) -> &Rc<Budget> {
        &self.budget
    }

    /// Returns a space with the same files whose spools are charged to `budget`.
    #[must_use]
    pub fn charged_to(&self, budget: &Rc<Budget>) -> SpoolSpace {
        SpoolSpace { budget: budget.clone(), files: self.files.clone(), ..*self }
    }

    /// Returns an empty spool.
    pub fn spool(&self) -> Spool {
        self.spool_among(1)
    }

    /// Returns an empty spool that shares a statement's allowance with `count - 1` others.
    pub fn spool_among(&self, count: usize) -> Spool {
        Spool {
            files: self.files.as_ref().map(|files| files.limited_by(self.budget.temp_file_limit())),
            memory: Memory::new(usize::MAX, &self.budget),
            memory_bytes: self.spill_bytes / MEMORY_DIVISOR / count.max(1),
            first_block_bytes: self.spill_bytes / BLOCK_DIVISOR,
            blocks: Vec::new(),
            bytes: 0,
            disk: None,
            popped: 0,
        }
    }
}

/// A sequence of byte blocks. Blocks can be added after others were read, provided that
/// [`Spool::poll_flush`] has completed before each read. A pending `poll_*` call wakes the polling
/// task when it can make progress.
#[derive(Debug)]
pub struct Spool {
    files: Option<SpillSpace>,
    /// The reservation for the blocks that are in memory.
    memory: Memory,
    /// The size in bytes beyond which blocks go to disk.
    memory_bytes: usize,
    first_block_bytes: usize,
    /// The blocks, with `None` for those that were written to disk or popped.
    blocks: Vec<Option<Bytes>>,
    /// The total size of all blocks that were added.
    bytes: usize,
    disk: Option<Box<DiskPart>>,
    /// The number of blocks that [`Spool::poll_pop`] has returned.
    popped: usize,
}

/// The blocks of a spool that do not stay in memory.
#[derive(Debug)]
struct DiskPart {
    file: SpillFile,
    /// The positions of the first such block and of the first that has not been written.
    first: usize,
    unwritten: usize,
}

impl Spool {
    /// Returns the size in bytes at which the producer should end the next block. It grows with the
    /// spool, so that a tiny allowance does not make the number of blocks huge.
    #[inline]
    pub fn block_bytes(&self) -> usize {
        self.first_block_bytes.max(self.bytes / 4).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX)
    }

    /// Returns the number of blocks that were added and not popped.
    pub fn len(&self) -> usize {
        self.blocks.len() - self.popped
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of the blocks that [`Spool::push`] has added.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Moves all blocks to another spool, and returns it.
    pub fn split_off(&mut self) -> Spool {
        let empty = Spool {
            files: self.files.clone(),
            memory: Memory::new(usize::MAX, self.memory.budget()),
            blocks: Vec::new(),
            bytes: 0,
            disk: None,
            popped: 0,
            ..*self
        };
        std::mem::replace(self, empty)
    }

    /// Appends a block.
    ///
    /// # Errors
    /// `53200` if the memory budget cannot hold the block until it is written.
    pub fn push(&mut self, block: Bytes) -> SqlResult<()> {
        self.memory.reserve(block.len())?;
        let is_full =
            self.memory.used() > self.memory_bytes || self.memory.budget().exceeds_quarters(2);
        // The first block stays in memory, so that a small result never needs a file.
        if let Some(files) = &self.files
            && is_full
            && self.disk.is_none()
            && !self.blocks.is_empty()
        {
            basalt_runtime::sometimes!("spool: continues in a temporary file");
            let first = self.blocks.len();
            self.disk = Some(Box::new(DiskPart { file: files.file(), first, unwritten: first }));
        }
        self.bytes += block.len();
        self.blocks.push(Some(block));
        Ok(())
    }

    /// Appends the last block, unless it is empty. This cannot fail, because the statement may have
    /// committed already.
    pub fn push_last(&mut self, block: Bytes) {
        if !block.is_empty() {
            self.memory.charge(block.len());
            self.blocks.push(Some(block));
        }
    }

    /// Discards all blocks.
    pub fn clear(&mut self) {
        self.memory.shrink_to(0);
        (self.blocks, self.bytes, self.disk, self.popped) = (Vec::new(), 0, None, 0);
    }

    /// Returns whether no block has been written to disk.
    pub fn is_in_memory(&self) -> bool {
        self.disk.as_ref().is_none_or(|disk| disk.unwritten == disk.first)
    }

    /// Returns the blocks that are in memory, in order.
    pub fn blocks_in_memory(&self) -> impl Iterator<Item = &Bytes> {
        self.blocks.iter().flatten()
    }

    /// Removes and returns all blocks, which must be [in memory](Spool::is_in_memory).
    pub fn take_all(&mut self) -> impl Iterator<Item = Bytes> + use<> {
        assert!(self.is_in_memory(), "blocks on disk would be lost");
        let blocks = std::mem::take(&mut self.blocks);
        self.clear();
        blocks.into_iter().flatten()
    }

    /// Writes the blocks that are due on disk. Returns `Ready` once none is left waiting.
    ///
    /// # Errors
    /// `53100` if the disk or the quota of temporary files is full, and `58030` for an I/O error.
    pub fn poll_flush(&mut self) -> Poll<SqlResult<()>> {
        let Some(disk) = &mut self.disk else { return Poll::Ready(Ok(())) };
        while let Some(slot) = self.blocks.get_mut(disk.unwritten) {
            ready!(disk.file.poll_writable()).map_err(to_sql_error)?;
            let block = slot.take().expect("no block is popped before the last flush");
            self.memory.release(block.len());
            write_block(&mut disk.file, block)?;
            disk.unwritten += 1;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the block at `position`, which must not have been popped.
    ///
    /// # Errors
    /// `58030` if the block cannot be read back.
    pub fn poll_get(&mut self, position: usize) -> Poll<SqlResult<Bytes>> {
        let block = match (&self.blocks[position], &mut self.disk) {
            (Some(block), _) => Some(block.clone()),
            (None, Some(disk)) if position >= disk.first => {
                disk.file.seek(position - disk.first);
                ready!(disk.file.poll_next()).map_err(to_sql_error)?
            }
            (None, _) => None,
        };
        Poll::Ready(block.ok_or_else(|| SqlError::internal("spooled block is missing")))
    }

    /// Removes and returns the oldest block, or `None` if there is none.
    ///
    /// # Errors
    /// As [`Spool::poll_get`].
    pub fn poll_pop(&mut self) -> Poll<SqlResult<Option<Bytes>>> {
        if self.is_empty() {
            return Poll::Ready(Ok(None));
        }
        let block = ready!(self.poll_get(self.popped))?;
        if self.blocks[self.popped].take().is_some() {
            self.memory.release(block.len());
        }
        self.popped += 1;
        Poll::Ready(Ok(Some(block)))
    }

    /// Removes and returns the oldest block if it is in memory and has at most `bytes_max` bytes.
    pub fn pop_small(&mut self, bytes_max: usize) -> Option<Bytes> {
        let block = self.blocks.get_mut(self.popped)?.take_if(|block| block.len() <= bytes_max)?;
        self.memory.release(block.len());
        self.popped += 1;
        Some(block)
    }
}
