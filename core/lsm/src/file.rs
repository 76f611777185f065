//! Sorted files, and the registry that tracks which of them are in use.
//!
//! A file is a tree of [blocks](crate::block) with three levels. All of them pass through the
//! cache, so the memory that a file needs permanently is only its [`FileMeta`].
//!
//! ```text
//!   data data … partition │ data data … partition │ … │ root
//!
//!   root        the last key of each partition → its handle
//!   partition   the empty key → a Bloom filter;  the last key of each data block → its handle
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, Wire};
use bytes::Bytes;

use crate::block::{Block, BlockHandle};
use crate::cache::{CachedBlock, Retention, Slots};
use crate::filter;

/// The directory that contains the files.
pub const COLD_DIR: &str = "cold";

/// The name of a file. It is random, so it identifies the same contents on every instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileName(pub u64);

impl FileName {
    /// Returns the file's path relative to the data directory.
    pub fn path(self) -> Arc<str> {
        format!("{COLD_DIR}/{:016x}", self.0).into()
    }

    /// Parses an entry of [`COLD_DIR`]. Returns `None` unless it names a complete file.
    pub fn parse(name: &str) -> Option<FileName> {
        u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16).map(FileName)
    }
}

/// The purpose of a read, which determines how it uses the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// A statement's lookup of a key or a short range.
    Lookup,
    /// A statement's scan, whose data blocks are unlikely to be used again.
    Scan,
    /// The loading of blocks for a lookup that follows.
    Prefetch,
    /// Internal work, which counts neither toward the hit rate nor as a use of a block.
    Background,
    /// A compaction, whose blocks are not cached because their files are about to be removed.
    Compaction,
    /// A consistency check. It reads the [`Archive`] and has no effect on the cache.
    Audit,
}

/// A copy of every block that any instance of a simulated cluster has written. It lets a checker
/// read whole tables at any moment, without I/O and without disturbing the run. Clones share the
/// blocks.
#[derive(Clone, Debug, Default)]
pub struct Archive(Rc<RefCell<ArchivedBlocks>>);

type ArchivedBlocks = BTreeMap<(FileName, u64), Rc<CachedBlock>>;

impl Archive {
    pub(crate) fn insert(&self, file: FileName, offset: u64, block: Block) {
        self.0.borrow_mut().insert((file, offset), Rc::new(CachedBlock::detached(block)));
    }
}

/// Cumulative counters of an instance's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The data blocks that statements found in the cache.
    pub cache_hits: u64,
    /// The data blocks that statements had to wait for.
    pub cache_misses: u64,
    /// The read operations on files, for any purpose.
    pub reads: u64,
    pub read_bytes: u64,
    /// The bytes written as new runs.
    pub flushed_bytes: u64,
    /// The bytes written by compaction.
    pub compacted_bytes: u64,
    /// The blocks that could not be read or failed their checksum.
    pub corrupt_blocks: u64,
}

/// The state that an instance's files share.
#[derive(Debug, Default)]
pub struct Registry {
    /// The files that are in use. The reference is empty while a file is being written.
    pub files: RefCell<BTreeMap<FileName, Weak<SortedFile>>>,
    /// The files that have gone out of use and await removal.
    pub obsolete: RefCell<Vec<FileName>>,
    pub counters: RefCell<Counters>,
    pub archive: RefCell<Option<Archive>>,
}

/// A guard that keeps a file from being removed.
#[derive(Debug)]
pub struct Claim {
    pub name: FileName,
    registry: Rc<Registry>,
}

impl Claim {
    /// Claims `name`, which must not be in use.
    pub fn new(registry: &Rc<Registry>, name: FileName) -> Claim {
        let known = registry.files.borrow_mut().insert(name, Weak::new());
        assert!(known.is_none(), "{name:?} is already in use");
        Claim { name, registry: registry.clone() }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.registry.files.borrow_mut().remove(&self.name);
        self.registry.obsolete.borrow_mut().push(self.name);
    }
}

/// The description of a file, as a tree's manifest stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileMeta {
    /// The last block of the file.
    pub root: BlockHandle,
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
    /// The lowest and highest primary key in any bucket, including those of tombstones. It is
    /// `None` in the file of an index, and in a file of format 1.
    pub row_keys: Option<(Vec<u8>, Vec<u8>)>,
    /// The number of entries, including tombstones.
    pub entries: u64,
    pub tombstones: u64,
    /// The number of distinct buckets that have a value in the file.
    pub bucket_count: u64,
    /// The lowest and highest of these buckets.
    pub first_bucket: u16,
    pub last_bucket: u16,
    /// The tree's [epoch](crate::Tree::epoch) when the file's entries were read.
    pub epoch: u64,
}

impl FileMeta {
    /// Widens the range of primary keys to include `key`.
    pub(crate) fn add_row_key(&mut self, key: &[u8]) {
        let (lowest, highest) = self.row_keys.get_or_insert_with(|| (key.to_vec(), key.to_vec()));
        if key < lowest.as_slice() {
            key.clone_into(lowest);
        } else if key > highest.as_slice() {
            key.clone_into(highest);
        }
    }

    /// Returns the range of buckets that may have a value in the file.
    pub fn buckets(&self) -> std::ops::RangeInclusive<BucketId> {
        BucketId(self.first_bucket)..=BucketId(self.last_bucket)
    }
}

impl Wire for FileMeta {
    fn write(&self, w: &mut Writer) {
        // An encoded root is never empty, so an empty field announces the optional keys.
        if let Some((lowest, highest)) = &self.row_keys {
            w.bytes(&[]);
            w.bytes(lowest);
            w.bytes(highest);
        }
        w.bytes(&self.root.encode());
        w.bytes(&self.first_key);
        w.bytes(&self.last_key);
        for number in [self.entries, self.tombstones, self.bucket_count, self.epoch] {
            w.varint(number);
        }
        w.u16(self.first_bucket);
        w.u16(self.last_bucket);
    }

    fn read(r: &mut Reader) -> CodecResult<FileMeta> {
        let (mut root, mut row_keys) = (r.bytes()?, None);
        if root.is_empty() {
            row_keys = Some((r.bytes()?.to_vec(), r.bytes()?.to_vec()));
            root = r.bytes()?;
        }
        let meta = FileMeta {
            root: BlockHandle::decode(&root),
            first_key: r.bytes()?.to_vec(),
            last_key: r.bytes()?.to_vec(),
            row_keys,
            entries: r.varint_as::<u32>()?.into(),
            tombstones: r.varint_as::<u32>()?.into(),
            bucket_count: r.varint_as::<u32>()?.into(),
            epoch: r.varint()?,
            first_bucket: r.u16()?,
            last_bucket: r.u16()?,
        };
        let is_valid = meta.first_key <= meta.last_key
            && meta.row_keys.as_ref().is_none_or(|(lowest, highest)| lowest <= highest)
            && meta.first_bucket <= meta.last_bucket
            && meta.root.offset <= u64::from(u32::MAX);
        if is_valid { Ok(meta) } else { r.invalid("file description is inconsistent") }
    }
}

/// An immutable sorted file. It is removed from the disk after the last reference is dropped.
#[derive(Debug)]
pub struct SortedFile {
    claim: Claim,
    pub(crate) path: Arc<str>,
    pub(crate) meta: FileMeta,
    pub(crate) slots: Rc<Slots>,
    pub(crate) is_present: Cell<bool>,
    /// The offset of a block that could not be read, if any.
    pub(crate) damaged_at: Cell<Option<u64>>,
}

/// The blocks that a read needs but that are not in memory.
#[derive(Clone, Debug)]
pub struct Miss {
    pub(crate) file: Rc<SortedFile>,
    pub(crate) needed: BlockHandle,
    /// Adjacent blocks in file order, which include `needed` and are read together.
    pub(crate) span: Vec<BlockHandle>,
    pub(crate) retention: Retention,
}

/// The depth of a block in its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockKind {
    Index,
    Data,
}

impl SortedFile {
    /// Registers a complete file. It does not count as present on the disk yet.
    pub(crate) fn new(claim: Claim, meta: FileMeta) -> Rc<SortedFile> {
        let (path, slots) = (claim.name.path(), Rc::default());
        let (is_present, damaged_at) = Default::default();
        let file = Rc::new(SortedFile { claim, path, meta, slots, is_present, damaged_at });
        file.claim.registry.files.borrow_mut().insert(file.name(), Rc::downgrade(&file));
        file
    }

    pub fn name(&self) -> FileName {
        self.claim.name
    }

    /// Returns the length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.meta.root.end()
    }

    /// Returns whether this instance's disk has the file. A file that a manifest names may still
    /// have to be fetched.
    pub fn is_present(&self) -> bool {
        self.is_present.get()
    }

    /// Returns whether a block of the file has turned out to be unreadable.
    pub fn is_damaged(&self) -> bool {
        self.damaged_at.get().is_some()
    }

    /// Returns whether the block at `handle` is in memory.
    pub(crate) fn has_block(&self, handle: BlockHandle) -> bool {
        self.slots.borrow().contains_key(&handle.offset)
    }

    /// Returns the block at `handle` if it is in memory.
    pub(crate) fn block(
        self: &Rc<Self>,
        handle: BlockHandle,
        kind: BlockKind,
        access: Access,
    ) -> Result<Rc<CachedBlock>, Miss> {
        let registry = &self.claim.registry;
        let found =
            match access {
                Access::Audit => registry.archive.borrow().as_ref().and_then(|archive| {
                    archive.0.borrow().get(&(self.name(), handle.offset)).cloned()
                }),
                _ => self.slots.borrow().get(&handle.offset).and_then(Weak::upgrade),
            };
        let is_reusable =
            access == Access::Lookup || (access, kind) == (Access::Scan, BlockKind::Index);
        let Some(block) = found else {
            let retention = match access {
                _ if is_reusable => Retention::Normal,
                Access::Prefetch => Retention::Normal,
                Access::Compaction | Access::Audit => Retention::None,
                _ => Retention::Probation,
            };
            return Err(Miss { file: self.clone(), needed: handle, span: vec![handle], retention });
        };
        if matches!(access, Access::Lookup | Access::Scan) {
            // The first use of a block is the retry of the read that loaded it, so it counts as a
            // miss.
            let is_hit = !block.is_new.replace(false);
            block.is_referenced.set(block.is_referenced.get() || is_hit && is_reusable);
            if kind == BlockKind::Data {
                let counters = &mut *registry.counters.borrow_mut();
                counters.cache_hits += u64::from(is_hit);
                counters.cache_misses += u64::from(!is_hit);
            }
        }
        Ok(block)
    }

    /// Returns the offset of the data block with the first key from `key` on, or the length of the
    /// file if there is none.
    pub(crate) fn offset_of(self: &Rc<Self>, key: &[u8]) -> Result<u64, Miss> {
        if key <= self.meta.first_key.as_slice() {
            return Ok(0);
        }
        if key > self.meta.last_key.as_slice() {
            return Ok(self.bytes());
        }
        let root = self.block(self.meta.root, BlockKind::Index, Access::Lookup)?;
        let handle =
            (root.lower_bound(key) < root.count()).then(|| root.handle(root.lower_bound(key)));
        let Some(handle) = handle else { return Ok(self.bytes()) };
        let partition = self.block(handle, BlockKind::Index, Access::Lookup)?;
        let at = partition.lower_bound(key).max(1);
        Ok(if at < partition.count() { partition.handle(at).offset } else { handle.offset })
    }

    /// Returns the partition with the first key from `key` on, unless there is none or its filter
    /// excludes `hash`.
    pub(crate) fn partition_with(
        self: &Rc<Self>,
        key: &[u8],
        hash: u64,
        access: Access,
    ) -> Result<Option<Rc<CachedBlock>>, Miss> {
        let root = self.block(self.meta.root, BlockKind::Index, access)?;
        let at = root.lower_bound(key);
        if at == root.count() {
            return Ok(None);
        }
        let partition = self.block(root.handle(at), BlockKind::Index, access)?;
        Ok(filter::may_contain(partition.value(0).unwrap_or_default(), hash).then_some(partition))
    }

    /// Looks up `key`, whose filter hash is `hash`. Returns `None` if the file has no entry for it,
    /// and `Some(None)` if it has a tombstone.
    pub(crate) fn get(
        self: &Rc<Self>,
        key: &[u8],
        hash: u64,
        access: Access,
    ) -> Result<Option<Option<Bytes>>, Miss> {
        let Some(partition) = self.partition_with(key, hash, access)? else { return Ok(None) };
        let at = partition.lower_bound(key).max(1);
        if at == partition.count() {
            return Ok(None);
        }
        let data = self.block(partition.handle(at), BlockKind::Data, access)?;
        let at = data.lower_bound(key);
        Ok((at < data.count() && data.key(at) == key).then(|| data.shared_value(at)))
    }
}
