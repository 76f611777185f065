//! An instance's directory of sorted files, and the disk operations on it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use basalt_runtime::{
    DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Rng, Sync, WorkKind,
    WorkMeter,
};
use bytes::Bytes;

use crate::block::{Block, BlockHandle, FramePosition};
use crate::cache::{BlockCache, Pins};
use crate::file::{
    Archive, COLD_DIR, Claim, Counters, FileMeta, FileName, Miss, Registry, SortedFile,
};

/// The number of times that a read is tried before its file counts as damaged.
pub const READ_ATTEMPTS: usize = 3;
/// The number of bytes after which a file is synced while it is written. One long sync at the end
/// would delay the syncs of the WAL on the same device.
const SYNC_INTERVAL_BYTES: u64 = 4 << 20;

/// The result of a disk operation that has been submitted.
pub type DiskFuture = Pin<Box<dyn Future<Output = DiskResult>>>;

/// The host's disk.
pub trait Disk: std::fmt::Debug {
    /// Submits `op` at once. The operation runs even if the returned future is dropped.
    fn submit_op(&self, op: DiskOp) -> DiskFuture;

    /// Allocates an unused file ID.
    fn new_file_id(&self) -> FileId;
}

/// The sizes of files and blocks. Files that were written with other sizes stay readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The bytes of keys and values at which a data block ends.
    pub block_bytes: usize,
    /// The number of data blocks that share an index block and a Bloom filter.
    pub partition_blocks: usize,
    /// The length at which a file ends.
    pub file_bytes: u64,
    /// The number of blocks that a scan reads at once.
    pub read_ahead_blocks: usize,
    /// The number of new runs that causes their compaction.
    pub runs_before_compaction: usize,
}

/// A failure to read or write a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LsmError {
    #[error("invalid block at offset {offset} of file \"{}\"", .file.path())]
    Corrupt { file: FileName, offset: u64 },
    #[error("{}", .0.message)]
    Disk(DiskError),
}

impl From<DiskError> for LsmError {
    fn from(error: DiskError) -> LsmError {
        LsmError::Disk(error)
    }
}

/// The files of one instance and their block cache. Clones share them.
#[derive(Clone, Debug)]
pub struct FileSpace(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    disk: Box<dyn Disk>,
    options: Options,
    names: RefCell<Rng>,
    work: WorkMeter,
    cache: RefCell<BlockCache>,
    registry: Rc<Registry>,
    /// Whether [`COLD_DIR`] is known to exist durably.
    has_directory: Cell<bool>,
}

impl FileSpace {
    /// Creates a space with no known files and a cache without capacity. `names` must be seeded
    /// differently for every process in the cluster.
    pub fn new(disk: Box<dyn Disk>, options: Options, names: Rng, work: &WorkMeter) -> FileSpace {
        FileSpace(Rc::new(Shared {
            disk,
            options,
            names: RefCell::new(names),
            work: work.clone(),
            cache: RefCell::default(),
            registry: Rc::default(),
            has_directory: Cell::new(false),
        }))
    }

    pub fn options(&self) -> Options {
        self.0.options
    }

    /// Returns the meter to which the work on these files is charged.
    pub fn work(&self) -> &WorkMeter {
        &self.0.work
    }

    pub fn counters(&self) -> Counters {
        *self.0.registry.counters.borrow()
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut Counters)) {
        change(&mut self.0.registry.counters.borrow_mut());
    }

    /// Copies the blocks of all files that are written from now on to `archive`.
    pub fn set_archive(&self, archive: Archive) {
        self.0.registry.archive.replace(Some(archive));
    }

    /// Returns the archive, which only the simulator and tests have.
    pub fn archive(&self) -> Option<Archive> {
        self.0.registry.archive.borrow().clone()
    }

    /// Returns the bytes of all blocks in memory.
    pub fn cache_bytes(&self) -> u64 {
        self.0.cache.borrow().bytes()
    }

    /// Returns the capacity of the cache in bytes.
    pub fn cache_capacity(&self) -> u64 {
        self.0.cache.borrow().capacity()
    }

    /// Sets the capacity of the cache in bytes. One call evicts a bounded number of blocks, so a
    /// large reduction takes several.
    pub fn set_cache_capacity(&self, bytes: u64) {
        self.0.cache.borrow_mut().set_capacity(bytes);
    }

    /// Returns the complete files that are in use.
    pub fn files(&self) -> Vec<Rc<SortedFile>> {
        self.0.registry.files.borrow().values().filter_map(Weak::upgrade).collect()
    }

    /// Returns whether any file is in use.
    pub fn has_files(&self) -> bool {
        !self.0.registry.files.borrow().is_empty()
    }

    /// Returns the file `name` if it is complete and in use.
    pub fn file(&self, name: FileName) -> Option<Rc<SortedFile>> {
        self.0.registry.files.borrow().get(&name)?.upgrade()
    }

    /// Returns the file `name`, after registering it with `meta` if it is unknown. Returns `None`
    /// if the name belongs to another file.
    pub(crate) fn adopt(&self, name: FileName, meta: FileMeta) -> Option<Rc<SortedFile>> {
        let known = self.0.registry.files.borrow().get(&name).map(Weak::upgrade);
        match known {
            Some(known) => known.filter(|file| file.meta == meta),
            None => Some(SortedFile::new(Claim::new(&self.0.registry, name), meta)),
        }
    }

    /// Claims a name for a new file.
    pub(crate) fn claim(&self) -> Claim {
        Claim::new(&self.0.registry, FileName(self.0.names.borrow_mut().next_u64()))
    }

    pub(crate) fn run(&self, op: DiskOp) -> DiskFuture {
        self.0.disk.submit_op(op)
    }

    /// Reads the blocks of `misses` concurrently, and returns them pinned.
    ///
    /// # Errors
    /// Fails if a needed block is unreadable or corrupt. Its file then [is
    /// damaged](SortedFile::is_damaged).
    pub async fn load(&self, mut misses: Vec<Miss>) -> Result<Pins, LsmError> {
        let mut seen = BTreeSet::new();
        misses.retain(|miss| seen.insert((miss.file.name(), miss.needed.offset)));
        let reads: Vec<_> = misses.iter().map(|miss| self.start_read(miss)).collect();
        let mut pins = Pins::default();
        for (mut miss, read) in misses.into_iter().zip(reads) {
            let mut loaded = self.insert_blocks(&miss, read.await, &mut pins);
            miss.span = vec![miss.needed];
            for _ in 1..READ_ATTEMPTS {
                if loaded.is_err() {
                    basalt_runtime::sometimes!("cold: a failed read is repeated");
                    loaded = self.insert_blocks(&miss, self.start_read(&miss).await, &mut pins);
                }
            }
            loaded.inspect_err(|_| self.mark_damaged(&miss.file, miss.needed.offset))?;
        }
        Ok(pins)
    }

    pub(crate) fn mark_damaged(&self, file: &SortedFile, offset: u64) {
        basalt_runtime::sometimes!("cold: a file is damaged");
        file.damaged_at.set(Some(offset));
        self.count(|counters| counters.corrupt_blocks += 1);
    }

    fn start_read(&self, miss: &Miss) -> DiskFuture {
        let offset = miss.span.first().map_or(0, |first| first.offset);
        let end = miss.span.last().map_or(0, |last| last.end());
        self.read(&miss.file, offset, end.saturating_sub(offset))
    }

    /// Starts reading up to `len` bytes at `offset` of `file`.
    pub(crate) fn read(&self, file: &SortedFile, offset: u64, len: u64) -> DiskFuture {
        let offset = offset.min(file.bytes());
        let len = u32::try_from(len.min(file.bytes() - offset)).unwrap_or(u32::MAX);
        self.count(|counters| {
            counters.reads += 1;
            counters.read_bytes += u64::from(len);
        });
        self.run(DiskOp::ReadSealed { path: file.path.clone(), offset, len })
    }

    /// Decodes the blocks that were read for `miss` into the cache and `pins`. A corrupt block is
    /// an error only if it is the needed one.
    fn insert_blocks(
        &self,
        miss: &Miss,
        read: DiskResult,
        pins: &mut Pins,
    ) -> Result<(), LsmError> {
        let (file, bytes) = (&miss.file, bytes_of(read)?);
        let mut rest = &bytes[..];
        for handle @ &BlockHandle { offset, len } in &miss.span {
            let frame = rest.split_off(..len as usize).unwrap_or_default();
            match Block::decode(FramePosition { file: file.name().0, offset }, frame) {
                Some(block) => {
                    self.0.work.add(WorkKind::Code, block.memory() as usize);
                    let cache = &mut self.0.cache.borrow_mut();
                    pins.0.push(cache.insert(&file.slots, offset, block, miss.retention));
                }
                None if *handle == miss.needed => {
                    return Err(LsmError::Corrupt { file: file.name(), offset });
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Creates the file at `path` in [`COLD_DIR`], and that directory if necessary.
    pub(crate) async fn create(&self, path: Arc<str>) -> Result<OutputFile, DiskError> {
        if !self.0.has_directory.get() {
            self.run(DiskOp::MakeDir { dir: COLD_DIR.into() }).await?;
            self.run(DiskOp::SyncDir { dir: "".into() }).await?;
            self.0.has_directory.set(true);
        }
        let file = self.0.disk.new_file_id();
        self.run(DiskOp::Open { file, path, mode: OpenMode::Truncate }).await?;
        Ok(OutputFile { space: self.clone(), file, len: 0, synced: 0 })
    }

    /// Makes the names of all complete files durable. Call it before storing a manifest that refers
    /// to them.
    pub async fn sync_directory(&self) -> Result<(), DiskError> {
        if self.has_files() {
            self.run(DiskOp::SyncDir { dir: COLD_DIR.into() }).await?;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<String>, DiskError> {
        match self.run(DiskOp::List { dir: COLD_DIR.into() }).await? {
            DiskOk::Names(names) => Ok(names),
            other => Err(unexpected(&other)),
        }
    }

    /// Finds out which of the files in use are on the disk. Call it after reading the manifests at
    /// startup.
    pub async fn find_present_files(&self) -> Result<(), DiskError> {
        let names = self.list().await?;
        let files = names.iter().filter_map(|name| self.file(FileName::parse(name)?));
        files.for_each(|file| file.is_present.set(true));
        Ok(())
    }

    /// Queues the files that an earlier process has left behind for removal. Call it at startup,
    /// while all files that a stored manifest names are in use and none is being written.
    pub async fn find_orphans(&self) -> Result<(), DiskError> {
        for name in self.list().await? {
            match FileName::parse(&name) {
                Some(name) if self.file(name).is_some() => {}
                Some(name) => self.0.registry.obsolete.borrow_mut().push(name),
                None if name.ends_with(".part") => {
                    drop(self.run(DiskOp::Remove { path: format!("{COLD_DIR}/{name}").into() }));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the number of files that await removal.
    pub fn obsolete_files(&self) -> usize {
        self.0.registry.obsolete.borrow().len()
    }

    /// Cancels the pending removals, because their files may still be needed.
    pub fn forget_obsolete_files(&self) {
        self.0.registry.obsolete.take();
    }

    /// Starts removing up to `limit` files that are out of use. A file that cannot be removed stays
    /// until the next startup.
    pub fn remove_obsolete_files(&self, limit: usize) {
        for _ in 0..limit {
            let Some(name) = self.0.registry.obsolete.borrow_mut().pop() else { return };
            // A manifest from another replica can bring a name back into use.
            if !self.0.registry.files.borrow().contains_key(&name) {
                drop(self.run(DiskOp::Remove { path: name.path() }));
            }
        }
    }
}

/// A file that is written from start to end, and closed when it is dropped.
#[derive(Debug)]
pub struct OutputFile {
    space: FileSpace,
    file: FileId,
    /// The bytes written so far.
    pub len: u64,
    synced: u64,
}

impl OutputFile {
    pub async fn append(&mut self, data: Bytes) -> Result<(), DiskError> {
        let (file, offset) = (self.file, self.len);
        self.len += data.len() as u64;
        let mut then = Sync::No;
        if self.len - self.synced >= SYNC_INTERVAL_BYTES {
            (then, self.synced) = (Sync::Data, self.len);
        }
        self.space.run(DiskOp::WriteAt { file, offset, data, then }).await.map(drop)
    }

    /// Makes the contents durable and closes the file.
    pub async fn finish(self) -> Result<(), DiskError> {
        self.space.run(DiskOp::Sync { file: self.file }).await.map(drop)
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        drop(self.space.run(DiskOp::Close { file: self.file }));
    }
}

/// Extracts the bytes from the result of a read.
pub fn bytes_of(read: DiskResult) -> Result<Bytes, DiskError> {
    match read? {
        DiskOk::Read(bytes) => Ok(bytes),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(result: &DiskOk) -> DiskError {
    DiskError { kind: DiskErrorKind::Io, message: format!("unexpected result {result:?}") }
}
