//! The block cache.
//!
//! Each file maps offsets to weak references, and the cache holds the strong ones. A block is thus
//! found for as long as anything refers to it, which is how a reader [pins](Pins) the blocks that
//! it has waited for, however small the cache is.
//!
//! Blocks are evicted by the CLOCK algorithm. Those that a scan reads first pass through a separate
//! probation queue, and stay only if a lookup uses them, so that a scan of a large table does not
//! displace the working set.
//!
//! A crate such as `quick_cache` would replace only the two queues. The files' maps would still be
//! needed for pinned blocks and for those that compaction reads past the cache, and shrinking must
//! proceed in bounded steps.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::rc::{Rc, Weak};

use crate::block::Block;

/// The probation queue keeps up to the cache's capacity divided by this number.
const PROBATION_DIVISOR: u64 = 8;
/// The bytes of a cached block's bookkeeping.
const OVERHEAD_BYTES: u64 = 256;
/// The maximum number of blocks that one call examines for eviction, so that a cache that has to
/// shrink does so over several turns.
const EVICTION_STEPS_MAX: usize = 2_048;

/// The blocks of one file that are in memory, by offset.
pub type Slots = RefCell<BTreeMap<u64, Weak<CachedBlock>>>;

/// A decoded block in memory.
#[derive(Debug)]
pub struct CachedBlock {
    block: Block,
    offset: u64,
    slots: Weak<Slots>,
    /// The bytes of all blocks in memory, which include this one.
    usage: Rc<Cell<u64>>,
    /// Whether no statement has used the block since it was read.
    pub is_new: Cell<bool>,
    /// Whether a lookup has used the block since the eviction pointer last passed it.
    pub is_referenced: Cell<bool>,
}

impl CachedBlock {
    /// Wraps a block that belongs to no cache.
    pub fn detached(block: Block) -> CachedBlock {
        let usage = Rc::new(Cell::new(block.memory() + OVERHEAD_BYTES));
        let (is_new, is_referenced) = Default::default();
        CachedBlock { block, offset: 0, slots: Weak::new(), usage, is_new, is_referenced }
    }

    fn bytes(&self) -> u64 {
        self.block.memory() + OVERHEAD_BYTES
    }
}

impl Deref for CachedBlock {
    type Target = Block;

    #[inline]
    fn deref(&self) -> &Block {
        &self.block
    }
}

impl Drop for CachedBlock {
    fn drop(&mut self) {
        self.usage.set(self.usage.get() - self.bytes());
        if let Some(slots) = self.slots.upgrade() {
            slots.borrow_mut().remove(&self.offset);
        }
    }
}

/// Blocks that stay in memory until this value is dropped.
#[derive(Debug, Default)]
pub struct Pins(pub(crate) Vec<Rc<CachedBlock>>);

impl Pins {
    /// Returns the number of pinned blocks.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Takes over the pins of `other`.
    pub fn absorb(&mut self, other: Pins) {
        self.0.extend(other.0);
    }

    /// Returns the pinned blocks that belong to the file with these `slots`.
    pub(crate) fn of_file(&self, slots: &Rc<Slots>) -> Vec<Rc<CachedBlock>> {
        let is_own = |block: &&Rc<CachedBlock>| block.slots.as_ptr() == Rc::as_ptr(slots);
        self.0.iter().filter(is_own).cloned().collect()
    }
}

/// How long a new block stays in memory without a pin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    Normal,
    Probation,
    None,
}

/// The strong references that keep unpinned blocks in memory.
#[derive(Debug, Default)]
pub struct BlockCache {
    /// The bytes that all blocks in memory should not exceed. Pinned blocks can.
    capacity: u64,
    usage: Rc<Cell<u64>>,
    main: VecDeque<Rc<CachedBlock>>,
    probation: VecDeque<Rc<CachedBlock>>,
    probation_bytes: u64,
}

impl BlockCache {
    /// Returns the bytes of all blocks in memory, including pinned ones.
    pub fn bytes(&self) -> u64 {
        self.usage.get()
    }

    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Sets the capacity in bytes, and evicts a bounded number of blocks beyond it.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.capacity = bytes;
        self.evict();
    }

    /// Makes `block` findable at `offset` of the file with these `slots`, and returns it. If
    /// another reader has loaded the same block in the meantime, returns that one.
    pub fn insert(
        &mut self,
        slots: &Rc<Slots>,
        offset: u64,
        block: Block,
        retention: Retention,
    ) -> Rc<CachedBlock> {
        if let Some(known) = slots.borrow().get(&offset).and_then(Weak::upgrade) {
            return known;
        }
        let block = Rc::new(CachedBlock {
            block,
            offset,
            slots: Rc::downgrade(slots),
            usage: self.usage.clone(),
            is_new: Cell::new(true),
            is_referenced: Cell::new(false),
        });
        self.usage.set(self.usage.get() + block.bytes());
        slots.borrow_mut().insert(offset, Rc::downgrade(&block));
        match retention {
            Retention::Normal => self.main.push_back(block.clone()),
            Retention::Probation => {
                self.probation_bytes += block.bytes();
                self.probation.push_back(block.clone());
            }
            Retention::None => {}
        }
        self.evict();
        block
    }

    fn evict(&mut self) {
        for _ in 0..EVICTION_STEPS_MAX {
            if self.usage.get() <= self.capacity {
                return;
            }
            let is_probation_full = self.probation_bytes > self.capacity / PROBATION_DIVISOR;
            let block = match is_probation_full || self.main.is_empty() {
                true => self.probation.pop_front().inspect(|b| self.probation_bytes -= b.bytes()),
                false => self.main.pop_front(),
            };
            let Some(block) = block else { return };
            if block.is_referenced.take() && block.slots.strong_count() > 0 {
                self.main.push_back(block);
            }
        }
    }
}
