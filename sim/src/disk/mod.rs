//! A simulated disk with a page cache, crash semantics and fault injection.
//!
//! Each file has two versions: the one that the process sees (`cached`) and the one on the medium
//! (`durable`). The unsynced changes between them are listed in `pending`. Directory entries are
//! modeled in the same way.
//!
//! ```text
//!   WriteAt ──► cached            Sync completes ──► earlier pending changes become durable
//!          └──► pending           power failure  ──► each pending change is kept, lost or torn,
//!                                                    then cached = durable
//! ```
//!
//! Operations affect `cached` in submission order as soon as they are issued, and affect `durable`
//! no earlier than their completion. As on Linux, a failed fsync permanently drops some pending
//! changes while they remain visible to the process, so a second fsync succeeds without making them
//! durable.

pub mod content;
mod power;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use basalt_core::runtime::{
    DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Rng, Sync,
};
use bytes::Bytes;

use crate::faults::{FaultCounts, FaultKind};
pub use content::{FileContent, PAGE_BYTES, SECTOR_BYTES};
pub use power::{NameSurvival, PowerLoss, TailLoss, TornWrite, WriteSurvival};

/// The disk's current failure modes, derived from the active faults. Fields ending in `_ppm` are
/// probabilities per operation, in parts per million.
#[derive(Clone, Debug, Default)]
pub struct DiskFaults {
    pub fsync_error_ppm: u32,
    /// Whether fsync reports success without making anything durable.
    pub fsync_lies: bool,
    pub read_error_ppm: u32,
    pub write_error_ppm: u32,
    pub misdirected_write_ppm: u32,
    pub stale_read_ppm: u32,
    /// Whether writes are split into pieces, so that a power failure can keep only some of them.
    pub short_io: bool,
    /// The latency multiplier. Both 0 and 1 mean normal latency.
    pub slow_factor: u32,
    /// The simulated time before which no operation completes.
    pub stalled_until_ns: u64,
    pub full: bool,
}

/// The base latencies of an idle, healthy disk.
const READ_NS: u64 = 60_000;
const WRITE_NS: u64 = 12_000;
const SYNC_NS: u64 = 90_000;
/// The additional latency per KiB transferred.
const KIB_NS: u64 = 1_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct InodeId(u64);

#[derive(Clone, Debug)]
enum Change {
    Write { offset: u64, data: Bytes },
    Extend { len: u64 },
    Truncate,
}

impl Change {
    fn apply(&self, content: &mut FileContent) {
        match self {
            Change::Write { offset, data } => content.write(*offset, data),
            Change::Extend { len } => content.extend(*len),
            Change::Truncate => content.truncate(0),
        }
    }

    /// Returns the number of aligned units of `unit` bytes that a write spans, or 0 for other
    /// changes.
    fn units_spanned(&self, unit: u64) -> u64 {
        let Change::Write { offset, data } = self else { return 0 };
        (offset + data.len() as u64).div_ceil(unit) - offset / unit
    }
}

/// A summary of the changes that are not yet durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Unsynced {
    /// The number of unsynced writes and length changes.
    pub changes: usize,
    /// The number of unsynced directory changes: creations, removals and renames.
    pub names: usize,
    pub renames: usize,
    /// The largest number of sectors that one unsynced write spans. `pages` is the same for pages.
    pub sectors: u64,
    pub pages: u64,
    /// Whether any file is longer than its durable version.
    pub has_grown: bool,
}

impl Unsynced {
    pub fn is_nonempty(&self) -> bool {
        self.changes > 0 || self.names > 0
    }
}

#[derive(Clone, Debug, Default)]
struct Inode {
    cached: FileContent,
    durable: FileContent,
    /// The changes that are not yet durable, with their sequence numbers, oldest first.
    pending: Vec<(u64, Change)>,
    /// The completion time of the last operation on this file. Operations on one file complete in
    /// order.
    busy_until_ns: u64,
    /// The bytes that the latest writes overwrote, kept only if the plan has stale reads.
    previous: FileContent,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link { path: Arc<str>, inode: InodeId },
    Unlink { path: Arc<str> },
    Rename { from: Arc<str>, to: Arc<str>, inode: InodeId },
    MakeDir { dir: Arc<str> },
}

impl NameChange {
    /// Returns the directory that must be synced to make this change durable.
    fn directory(&self) -> &str {
        let path = match self {
            NameChange::Link { path, .. } | NameChange::Unlink { path } => path,
            NameChange::Rename { to, .. } => to,
            NameChange::MakeDir { dir } => dir,
        };
        parent(path)
    }
}

/// A set of file names and directories, either cached or durable.
#[derive(Clone, Debug, Default)]
struct Namespace {
    files: BTreeMap<Arc<str>, InodeId>,
    dirs: BTreeSet<Arc<str>>,
}

impl Namespace {
    fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::Link { path, inode } => {
                self.files.insert(path.clone(), *inode);
            }
            NameChange::Unlink { path } => {
                self.files.remove(path);
            }
            NameChange::Rename { from, to, inode } => {
                self.files.remove(from);
                self.files.insert(to.clone(), *inode);
            }
            NameChange::MakeDir { dir } => {
                self.dirs.insert(dir.clone());
            }
        }
    }

    fn has_dir(&self, dir: &str) -> bool {
        dir.is_empty() || self.dirs.contains(dir)
    }
}

/// The changes that become durable when an operation completes: those of a file or directory with a
/// sequence number below `up_to`.
#[derive(Clone, Debug)]
enum SyncTarget {
    Nothing,
    File { inode: InodeId, up_to: u64 },
    Directory { dir: Arc<str>, up_to: u64 },
}

/// The result of an operation that returns no data and may sync.
type SyncResult = Result<SyncTarget, DiskError>;

#[derive(Debug)]
struct InFlight {
    result: DiskResult,
    sync_target: SyncTarget,
}

/// An issued operation: its completion time, unless the disk stalls, and the token to pass to
/// [`Disk::complete`].
#[derive(Clone, Copy, Debug)]
pub struct IssuedOp {
    pub done_ns: u64,
    pub token: u64,
}

/// A copy of a disk's durable contents, which can be restored later or on another machine. It is
/// cheap to create, because it shares blocks with the disk.
#[derive(Clone, Debug)]
pub struct DiskImage {
    inodes: BTreeMap<InodeId, FileContent>,
    tree: Namespace,
    next_inode: u64,
}

/// The simulated disk of one machine.
pub struct Disk {
    inodes: BTreeMap<InodeId, Inode>,
    cached: Namespace,
    durable: Namespace,
    pending_names: Vec<(u64, NameChange)>,
    open: BTreeMap<FileId, InodeId>,
    in_flight: BTreeMap<u64, InFlight>,
    next_inode: u64,
    next_sequence: u64,
    next_token: u64,
    /// The file and byte range of the most recent durable write in each directory. Injected bit
    /// flips use it to avoid the end of the WAL, where they would be indistinguishable from a torn
    /// write.
    last_durable_write: BTreeMap<Arc<str>, (InodeId, Range<u64>)>,
    rng: Rng,
    /// Whether to keep overwritten bytes for stale reads, which costs a copy per write.
    pub keep_previous: bool,
    pub faults: DiskFaults,
    /// The number of times that each kind of disk fault took effect.
    pub coverage: FaultCounts,
}

impl Disk {
    pub fn new(rng: Rng) -> Disk {
        Disk {
            inodes: BTreeMap::new(),
            cached: Namespace::default(),
            durable: Namespace::default(),
            pending_names: Vec::new(),
            open: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next_inode: 0,
            next_sequence: 0,
            next_token: 0,
            last_durable_write: BTreeMap::new(),
            rng,
            keep_previous: false,
            faults: DiskFaults::default(),
            coverage: FaultCounts::default(),
        }
    }

    /// Executes `operation` at once, and returns its result. The disk must have no faults.
    pub fn execute_now(&mut self, operation: DiskOp) -> DiskResult {
        let issued = self.issue(0, operation);
        let done = self.complete(issued.done_ns, issued.token);
        done.ok().flatten().expect("a fault-free disk completes every operation")
    }

    /// Issues `op` at `at_ns` and applies it to the cached state. The caller obtains the result
    /// from [`Disk::complete`] at the returned completion time.
    pub fn issue(&mut self, at_ns: u64, op: DiskOp) -> IssuedOp {
        let file = file_of(&op).and_then(|file| self.open.get(&file).copied());
        let cost = self.latency_of(&op);
        let (result, sync_target) = self.execute(op);
        let start = file
            .and_then(|inode| self.inodes.get(&inode))
            .map_or(at_ns, |inode| at_ns.max(inode.busy_until_ns));
        let done_ns = start + cost;
        if let Some(inode) = file.and_then(|inode| self.inodes.get_mut(&inode)) {
            inode.busy_until_ns = done_ns;
        }
        let token = self.next_token;
        self.next_token += 1;
        self.in_flight.insert(token, InFlight { result, sync_target });
        IssuedOp { done_ns, token }
    }

    /// Issues `op` as [`Disk::issue`] does, but makes it fail.
    pub fn issue_failing(&mut self, at_ns: u64, op: DiskOp) -> IssuedOp {
        const ALWAYS: u32 = 1_000_000;
        let usual = self.faults.clone();
        (self.faults.write_error_ppm, self.faults.fsync_error_ppm) = (ALWAYS, ALWAYS);
        // Only a write or a sync has an effect although it fails.
        let issued = match op {
            DiskOp::WriteAt { .. } | DiskOp::Sync { .. } | DiskOp::Allocate { .. } => {
                self.issue(at_ns, op)
            }
            // This completes in the same order as a read would.
            DiskOp::ReadAt { file, .. } => {
                self.issue(at_ns, DiskOp::ReadAt { file, offset: 0, len: 0 })
            }
            _ => self.issue(at_ns, DiskOp::FreeSpace),
        };
        let pending = self.in_flight.get_mut(&issued.token).expect("the operation is in flight");
        pending.result = Err(io_error("operation failed"));
        self.faults = usual;
        issued
    }

    /// Completes the operation `token` and returns its result, or `Ok(None)` if it was abandoned
    /// because the process died.
    ///
    /// # Errors
    ///
    /// If the disk is stalled, returns the time at which to call again.
    pub fn complete(&mut self, now_ns: u64, token: u64) -> Result<Option<DiskResult>, u64> {
        if now_ns < self.faults.stalled_until_ns {
            self.coverage.record(FaultKind::DiskStall);
            return Err(self.faults.stalled_until_ns);
        }
        let Some(done) = self.in_flight.remove(&token) else { return Ok(None) };
        match done.sync_target {
            SyncTarget::Nothing => {}
            SyncTarget::File { inode, up_to } => self.make_file_durable(inode, up_to),
            SyncTarget::Directory { dir, up_to } => self.make_names_durable(&dir, up_to),
        }
        Ok(Some(done.result))
    }

    /// Handles a process crash: closes all files and abandons operations in flight. Unsynced writes
    /// survive, because the operating system keeps running.
    pub fn process_died(&mut self) {
        self.open.clear();
        self.in_flight.clear();
        for inode in self.inodes.values_mut() {
            inode.busy_until_ns = 0;
        }
    }

    /// Returns a fault-free disk with the same durable and unsynced contents and no open files. The
    /// copy makes its random choices with `rng`.
    pub fn copy(&self, rng: Rng) -> Disk {
        Disk {
            inodes: self.inodes.clone(),
            cached: self.cached.clone(),
            durable: self.durable.clone(),
            pending_names: self.pending_names.clone(),
            next_inode: self.next_inode,
            next_sequence: self.next_sequence,
            ..Disk::new(rng)
        }
    }

    /// Returns an image of the durable contents.
    pub fn image(&self) -> DiskImage {
        let inodes = self.inodes.iter().map(|(id, inode)| (*id, inode.durable.clone())).collect();
        DiskImage { inodes, tree: self.durable.clone(), next_inode: self.next_inode }
    }

    /// Replaces the disk's contents with `image`. The machine must be off.
    pub fn restore(&mut self, image: DiskImage) {
        self.process_died();
        self.pending_names.clear();
        self.next_inode = self.next_inode.max(image.next_inode);
        self.cached = image.tree.clone();
        self.durable = image.tree;
        self.inodes = image
            .inodes
            .into_iter()
            .map(|(id, content)| {
                let inode = Inode { cached: content.clone(), durable: content, ..Inode::default() };
                (id, inode)
            })
            .collect();
    }

    /// Replaces the disk's contents with an empty file system.
    pub fn wipe(&mut self) {
        self.restore(DiskImage {
            inodes: BTreeMap::new(),
            tree: Namespace::default(),
            next_inode: 0,
        });
    }

    /// Durably replaces the contents of the file at `path` with zeros from `offset` on.
    pub fn erase_from(&mut self, path: &str, offset: u64) {
        let Some(inode) = self.cached.files.get(path).and_then(|id| self.inodes.get_mut(id)) else {
            return;
        };
        for content in [&mut inode.cached, &mut inode.durable] {
            content.zero(offset, content.len());
        }
    }

    /// Flips a random bit of durable data and describes its location. Returns `None` without
    /// changing anything if the disk is empty or the bit is in the most recent write to the
    /// directory `log`.
    pub fn flip_random_bit(&mut self, log: &str) -> Option<String> {
        let candidates: Vec<(Arc<str>, InodeId, u64)> = self
            .durable
            .files
            .iter()
            .flat_map(|(path, id)| {
                let pages = self.inodes.get(id).into_iter().flat_map(|i| i.durable.pages_written());
                pages.map(|page| (path.clone(), *id, page))
            })
            .collect();
        let (path, id, page) = self.rng.choose(&candidates)?.clone();
        let inode = self.inodes.get_mut(&id)?;
        let in_page = PAGE_BYTES.min(inode.durable.len().checked_sub(page * PAGE_BYTES)?);
        if in_page == 0 {
            return None;
        }
        // Prefer bytes that are not zero, because most of a small batch's page is padding.
        let (start, bytes) =
            (page * PAGE_BYTES, inode.durable.read(page * PAGE_BYTES, in_page as usize));
        let used: Vec<u64> = (0..in_page).filter(|at| bytes[*at as usize] != 0).collect();
        let preferred = self.rng.choose(&used).copied().filter(|_| self.rng.below(4) != 0);
        let offset = start + preferred.unwrap_or_else(|| self.rng.below(in_page));
        if self
            .last_durable_write
            .get(log)
            .is_some_and(|(last, range)| *last == id && range.contains(&offset))
        {
            return None;
        }
        let bit = self.rng.below(8) as u8;
        inode.durable.flip_bit(offset, bit);
        inode.cached.flip_bit(offset, bit);
        Some(format!("{path} at {offset}, bit {bit}"))
    }

    /// Durably flips one bit of the byte at `offset` in the file at `path`, if that exists.
    pub fn flip_bit(&mut self, path: &str, offset: u64, bit: u8) {
        if let Some(inode) = self.cached.files.get(path).and_then(|id| self.inodes.get_mut(id)) {
            inode.durable.flip_bit(offset, bit);
            inode.cached.flip_bit(offset, bit);
        }
    }

    /// Summarizes the changes that a power failure could lose at this moment.
    pub fn unsynced(&self) -> Unsynced {
        let is_rename =
            |(_, change): &&(u64, NameChange)| matches!(change, NameChange::Rename { .. });
        let mut unsynced = Unsynced {
            names: self.pending_names.len(),
            renames: self.pending_names.iter().filter(is_rename).count(),
            ..Unsynced::default()
        };
        for inode in self.inodes.values() {
            for (_, change) in &inode.pending {
                unsynced.changes += 1;
                unsynced.sectors = unsynced.sectors.max(change.units_spanned(SECTOR_BYTES));
                unsynced.pages = unsynced.pages.max(change.units_spanned(PAGE_BYTES));
            }
            unsynced.has_grown |= inode.cached.len() > inode.durable.len();
        }
        unsynced
    }

    /// Returns whether the operation `token` is a sync that takes effect when it completes.
    pub fn makes_durable(&self, token: u64) -> bool {
        self.in_flight.get(&token).is_some_and(|op| !matches!(op.sync_target, SyncTarget::Nothing))
    }

    /// Applies `op` to the cached state. Returns its result, and the changes that it makes durable.
    fn execute(&mut self, op: DiskOp) -> (DiskResult, SyncTarget) {
        let unsynced = |result| (result, SyncTarget::Nothing);
        let synced = |target| match target {
            Ok(target) => (Ok(DiskOk::Done), target),
            Err(error) => (Err(error), SyncTarget::Nothing),
        };
        match op {
            DiskOp::Open { file, path, mode } => unsynced(self.open(file, path, mode)),
            DiskOp::Close { file } => {
                if let Some(inode) = self.open.remove(&file) {
                    self.forget_temporary(inode);
                }
                unsynced(Ok(DiskOk::Done))
            }
            DiskOp::ReadAt { file, offset, len } => {
                unsynced(self.inode(file).and_then(|inode| self.read(inode, offset, len)))
            }
            DiskOp::ReadSealed { path, offset, len } => {
                let inode = self.cached.files.get(&path).copied().ok_or_else(|| not_found(&path));
                unsynced(inode.and_then(|inode| self.read(inode, offset, len)))
            }
            DiskOp::FreeSpace => {
                unsynced(Ok(DiskOk::FreeSpace(if self.faults.full { 0 } else { u64::MAX })))
            }
            DiskOp::WriteAt { file, offset, data, then } => {
                synced(self.write(file, offset, data, then))
            }
            DiskOp::Sync { file } => {
                synced(self.inode(file).and_then(|inode| self.sync_inode(inode)))
            }
            DiskOp::Allocate { file, len, .. } => synced(self.allocate(file, len)),
            DiskOp::Rename { from, to } => unsynced(self.rename(from, to)),
            DiskOp::Remove { path } => unsynced(self.remove(path)),
            DiskOp::List { dir } => unsynced(self.list(&dir)),
            DiskOp::MakeDir { dir } => unsynced(self.make_dir(dir)),
            DiskOp::SyncDir { dir } => synced(self.sync_dir(dir)),
        }
    }

    /// Deletes a closed file that was created and unlinked before its name became durable, so that
    /// it no longer counts as unsynced.
    fn forget_temporary(&mut self, id: InodeId) {
        let mut named = self.cached.files.values().chain(self.durable.files.values());
        if named.any(|inode| *inode == id) || self.open.values().any(|inode| *inode == id) {
            return;
        }
        let is_link =
            |change: &NameChange| matches!(change, NameChange::Link { inode, .. } if *inode == id);
        let Some(at) = self.pending_names.iter().position(|(_, change)| is_link(change)) else {
            return;
        };
        let (_, link) = self.pending_names.remove(at);
        let is_unlink = |change: &NameChange| match (change, &link) {
            (NameChange::Unlink { path }, NameChange::Link { path: made, .. }) => path == made,
            _ => false,
        };
        if let Some(at) = self.pending_names.iter().position(|(_, change)| is_unlink(change)) {
            self.pending_names.remove(at);
        }
        self.inodes.remove(&id);
    }

    /// Returns the paths of the files in `dir`.
    pub fn files_in(&self, dir: &str) -> impl Iterator<Item = &Arc<str>> {
        let is_inside = move |path: &&Arc<str>| path.rsplit_once('/').is_some_and(|p| p.0 == dir);
        self.cached.files.keys().filter(is_inside)
    }

    /// Returns the contents of the file at `path` without injecting faults, or `None` if it is
    /// missing.
    pub fn contents(&self, path: &str) -> Option<Vec<u8>> {
        let content = &self.inodes.get(self.cached.files.get(path)?)?.cached;
        Some(content.read(0, content.len() as usize))
    }

    /// Returns the number of open files.
    pub fn open_files(&self) -> usize {
        self.open.len()
    }

    fn open(&mut self, file: FileId, path: Arc<str>, mode: OpenMode) -> DiskResult {
        assert!(!self.open.contains_key(&file), "{file:?} is already open: {path}");
        let existing = self.cached.files.get(&path).copied();
        let inode = match (existing, mode) {
            (Some(inode), OpenMode::Existing | OpenMode::Create) => inode,
            (Some(inode), OpenMode::Truncate) => {
                self.change(inode, Change::Truncate);
                inode
            }
            (None, OpenMode::Existing) => return Err(not_found(&path)),
            (None, _) if !self.cached.has_dir(parent(&path)) => return Err(not_found(&path)),
            (None, _) if self.faults.full => {
                self.coverage.record(FaultKind::DiskFull);
                return Err(no_space());
            }
            (None, _) => self.make_file(path),
        };
        self.open.insert(file, inode);
        Ok(DiskOk::Opened { len: self.inodes[&inode].cached.len() })
    }

    fn make_file(&mut self, path: Arc<str>) -> InodeId {
        let inode = InodeId(self.next_inode);
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::default());
        self.change_name(NameChange::Link { path, inode });
        inode
    }

    fn read(&mut self, inode: InodeId, offset: u64, len: u32) -> DiskResult {
        if self.rng.chance(self.faults.read_error_ppm) {
            self.coverage.record(FaultKind::DiskReadError);
            return Err(io_error("read failed"));
        }
        let stale = self.rng.chance(self.faults.stale_read_ppm);
        let inode = &self.inodes[&inode];
        let mut bytes = inode.cached.read(offset, len as usize);
        if stale {
            let old = inode.previous.read(offset, bytes.len());
            self.coverage.record_if(bytes[..old.len()] != old, FaultKind::DiskStaleRead);
            bytes[..old.len()].copy_from_slice(&old);
        }
        Ok(DiskOk::Read(Bytes::from(bytes)))
    }

    fn write(&mut self, file: FileId, offset: u64, data: Bytes, then: Sync) -> SyncResult {
        let inode = self.inode(file)?;
        let end = offset + data.len() as u64;
        if self.faults.full && end > self.inodes[&inode].cached.len() {
            self.coverage.record(FaultKind::DiskFull);
            return Err(no_space());
        }
        if self.rng.chance(self.faults.write_error_ppm) {
            self.coverage.record(FaultKind::DiskWriteError);
            let reached = self.rng.below(data.len() as u64 + 1) as usize;
            self.change(inode, Change::Write { offset, data: data.slice(..reached) });
            return Err(io_error("write failed"));
        }
        let requested = offset;
        let offset = if self.rng.chance(self.faults.misdirected_write_ppm) {
            self.misdirected_offset(inode, offset)
        } else {
            offset
        };
        self.coverage.record_if(offset != requested, FaultKind::DiskMisdirected);
        self.write_pieces(inode, offset, data);
        match then {
            Sync::No => Ok(SyncTarget::Nothing),
            Sync::Data => self.sync_inode(inode),
        }
    }

    fn write_pieces(&mut self, inode: InodeId, mut offset: u64, mut data: Bytes) {
        while self.faults.short_io && data.len() > 1 {
            self.coverage.record(FaultKind::DiskShortIo);
            let piece = data.split_to(1 + self.rng.below(data.len() as u64 - 1) as usize);
            let len = piece.len() as u64;
            self.change(inode, Change::Write { offset, data: piece });
            offset += len;
        }
        self.change(inode, Change::Write { offset, data });
    }

    /// Picks the wrong offset at which a write meant for `offset` in file `inode` lands: a random
    /// sector of that file, at the same position within the sector.
    fn misdirected_offset(&mut self, inode: InodeId, offset: u64) -> u64 {
        let sectors = (self.inodes[&inode].cached.len() / SECTOR_BYTES).max(1);
        self.rng.below(sectors) * SECTOR_BYTES + offset % SECTOR_BYTES
    }

    fn sync_inode(&mut self, inode: InodeId) -> SyncResult {
        if self.faults.fsync_lies {
            self.coverage.record(FaultKind::DiskLyingSync);
            return Ok(SyncTarget::Nothing);
        }
        if self.rng.chance(self.faults.fsync_error_ppm) {
            self.coverage.record(FaultKind::DiskSyncError);
            self.drop_some_pending(inode);
            return Err(io_error("fsync failed"));
        }
        Ok(SyncTarget::File { inode, up_to: self.next_sequence })
    }

    /// Drops a random subset of a file's pending changes, because after a failed fsync the kernel
    /// marks pages as clean although they never reached the medium.
    fn drop_some_pending(&mut self, inode: InodeId) {
        let rng = &mut self.rng;
        let inode = self.inodes.get_mut(&inode).expect("an open file has an inode");
        inode.pending.retain(|_| rng.below(2) == 0);
    }

    fn allocate(&mut self, file: FileId, len: u64) -> SyncResult {
        let inode = self.inode(file)?;
        if self.faults.full && len > self.inodes[&inode].cached.len() {
            self.coverage.record(FaultKind::DiskFull);
            return Err(no_space());
        }
        self.change(inode, Change::Extend { len });
        self.sync_inode(inode)
    }

    fn rename(&mut self, from: Arc<str>, to: Arc<str>) -> DiskResult {
        let Some(inode) = self.cached.files.get(&from).copied() else {
            return Err(not_found(&from));
        };
        self.change_name(NameChange::Rename { from, to, inode });
        Ok(DiskOk::Done)
    }

    fn remove(&mut self, path: Arc<str>) -> DiskResult {
        if !self.cached.files.contains_key(&path) {
            return Err(not_found(&path));
        }
        self.change_name(NameChange::Unlink { path });
        Ok(DiskOk::Done)
    }

    fn list(&self, dir: &str) -> DiskResult {
        let files = self.cached.files.keys();
        let mut names: Vec<String> = files
            .chain(self.cached.dirs.iter())
            .filter(|path| !path.is_empty() && parent(path) == dir)
            .map(|path| path.rsplit('/').next().unwrap_or(path).to_owned())
            .collect();
        names.sort();
        Ok(DiskOk::Names(names))
    }

    /// Creates a directory. Succeeds if it already exists.
    fn make_dir(&mut self, dir: Arc<str>) -> DiskResult {
        if !self.cached.has_dir(&dir) {
            if !self.cached.has_dir(parent(&dir)) {
                return Err(not_found(&dir));
            }
            self.change_name(NameChange::MakeDir { dir });
        }
        Ok(DiskOk::Done)
    }

    fn sync_dir(&mut self, dir: Arc<str>) -> SyncResult {
        if !self.cached.has_dir(&dir) {
            return Err(not_found(&dir));
        }
        if self.faults.fsync_lies {
            return Ok(SyncTarget::Nothing);
        }
        if self.rng.chance(self.faults.fsync_error_ppm) {
            return Err(io_error("fsync of a directory failed"));
        }
        Ok(SyncTarget::Directory { dir, up_to: self.next_sequence })
    }

    fn inode(&self, file: FileId) -> Result<InodeId, DiskError> {
        self.open.get(&file).copied().ok_or_else(|| not_found(&format!("{file:?}")))
    }

    fn change(&mut self, inode: InodeId, change: Change) {
        let keep = self.keep_previous;
        let inode = self.inodes.get_mut(&inode).expect("an open file has an inode");
        if let (true, Change::Write { offset, data }) = (keep, &change) {
            let old = inode.cached.read(*offset, data.len());
            inode.previous.write(*offset, &old);
        }
        change.apply(&mut inode.cached);
        inode.pending.push((self.next_sequence, change));
        self.next_sequence += 1;
    }

    fn change_name(&mut self, change: NameChange) {
        self.cached.apply(&change);
        self.pending_names.push((self.next_sequence, change));
        self.next_sequence += 1;
    }

    fn make_file_durable(&mut self, inode: InodeId, up_to: u64) {
        let id = inode;
        let Some(inode) = self.inodes.get_mut(&id) else { return };
        let durable = &mut inode.durable;
        let mut newest = None;
        inode.pending.retain(|(sequence, change)| {
            let now = *sequence < up_to;
            if now {
                change.apply(durable);
            }
            if let (true, Change::Write { offset, data }) = (now, change) {
                newest = Some(*offset..offset + data.len() as u64);
            }
            !now
        });
        let Some(range) = newest else { return };
        let name = self.cached.files.iter().find(|(_, named)| **named == id);
        let dir = name.and_then(|(path, _)| path.rsplit_once('/')).map_or("", |(dir, _)| dir);
        match self.last_durable_write.get_mut(dir) {
            Some(known) => *known = (id, range),
            None => drop(self.last_durable_write.insert(dir.into(), (id, range))),
        }
    }

    fn make_names_durable(&mut self, dir: &str, up_to: u64) {
        let durable = &mut self.durable;
        self.pending_names.retain(|(sequence, change)| {
            let now = *sequence < up_to && change.directory() == dir;
            if now {
                durable.apply(change);
            }
            !now
        });
        self.drop_unnamed_inodes();
    }

    /// Frees the inodes that no directory entry, pending directory change or open file refers to.
    fn drop_unnamed_inodes(&mut self) {
        let pending = self.pending_names.iter().filter_map(|(_, change)| match change {
            NameChange::Link { inode, .. } | NameChange::Rename { inode, .. } => Some(*inode),
            NameChange::Unlink { .. } | NameChange::MakeDir { .. } => None,
        });
        let named = self.cached.files.values().chain(self.durable.files.values());
        let used: BTreeSet<InodeId> =
            named.chain(self.open.values()).copied().chain(pending).collect();
        self.inodes.retain(|id, _| used.contains(id));
    }

    /// Returns a random latency for `op`, in nanoseconds.
    fn latency_of(&mut self, op: &DiskOp) -> u64 {
        let moved = |bytes: u64| bytes / 1_024 * KIB_NS;
        let base = match op {
            DiskOp::ReadAt { len, .. } | DiskOp::ReadSealed { len, .. } => {
                READ_NS + moved(u64::from(*len))
            }
            DiskOp::FreeSpace => WRITE_NS,
            DiskOp::WriteAt { data, then: Sync::No, .. } => WRITE_NS + moved(data.len() as u64),
            DiskOp::WriteAt { data, then: Sync::Data, .. } => {
                WRITE_NS + SYNC_NS + moved(data.len() as u64)
            }
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => SYNC_NS,
            DiskOp::Allocate { file, len, .. } => {
                let inode = self.open.get(file).and_then(|inode| self.inodes.get(inode));
                let held = inode.map_or(0, |inode| inode.cached.len());
                SYNC_NS + moved(len.saturating_sub(held))
            }
            DiskOp::Open { .. } | DiskOp::Close { .. } | DiskOp::List { .. } => WRITE_NS,
            DiskOp::Rename { .. } | DiskOp::Remove { .. } | DiskOp::MakeDir { .. } => WRITE_NS,
        };
        // Nine in ten operations are near the median, and the tail reaches ten times that, as
        // measured on SSDs.
        let jittered = match self.rng.below(100) {
            0..90 => base + self.rng.below(base / 3 + 1),
            90..99 => base * 2,
            _ => base * 10,
        };
        self.coverage.record_if(self.faults.slow_factor > 1, FaultKind::DiskSlow);
        jittered * u64::from(self.faults.slow_factor.max(1))
    }
}

fn file_of(op: &DiskOp) -> Option<FileId> {
    match op {
        DiskOp::Open { file, .. }
        | DiskOp::Close { file }
        | DiskOp::ReadAt { file, .. }
        | DiskOp::WriteAt { file, .. }
        | DiskOp::Sync { file }
        | DiskOp::Allocate { file, .. } => Some(*file),
        DiskOp::Rename { .. }
        | DiskOp::Remove { .. }
        | DiskOp::List { .. }
        | DiskOp::MakeDir { .. }
        | DiskOp::SyncDir { .. }
        | DiskOp::ReadSealed { .. }
        | DiskOp::FreeSpace => None,
    }
}

/// Returns the parent directory of `path`, where `""` is the data directory.
fn parent(path: &str) -> &str {
    path.rfind('/').map_or("", |slash| &path[..slash])
}

fn not_found(detail: &str) -> DiskError {
    DiskError { kind: DiskErrorKind::NotFound, message: format!("{detail}: no such file") }
}

fn no_space() -> DiskError {
    DiskError { kind: DiskErrorKind::NoSpace, message: "no space left on device".to_owned() }
}

fn io_error(detail: &str) -> DiskError {
    DiskError { kind: DiskErrorKind::Io, message: detail.to_owned() }
}
