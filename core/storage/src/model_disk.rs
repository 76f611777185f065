//! An in-memory disk for tests, which models lost and torn writes in a crash.
//!
//! Each unsynced sector of a file survives a crash at random. Of the unsynced directory changes, a
//! random prefix survives. Preallocation is durable once it completes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;

use basalt_runtime::{
    DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, Executor, FileId, OpenMode, Rng, Sync,
};
use bytes::Bytes;

use super::DiskHandle;

const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
struct Inode {
    content: Arc<Vec<u8>>,
    /// The content at the last sync. The two share their memory until the next write.
    durable: Arc<Vec<u8>>,
    /// The start offsets of unreadable sectors.
    bad_sectors: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(String, usize),
    Rename(String, String),
    Remove(String),
}

/// An in-memory file system that tracks written and durable state separately.
#[derive(Clone, Debug, Default)]
pub struct ModelDisk {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    unsynced_names: Vec<NameChange>,
    open: BTreeMap<FileId, usize>,
    /// The number of operations left before the crash point, after which all are ignored. `None`
    /// means no crash point.
    pub ops_left: Option<u64>,
    /// The number of reads that succeed before one read fails. `None` means no failure.
    pub fail_read_after: Option<u64>,
    /// The size in bytes from which the free space is computed, or `None` for an unlimited disk.
    /// Writes beyond it succeed.
    pub capacity: Option<u64>,
}

impl ModelDisk {
    /// Executes one operation. Returns `None` once the crash point is reached.
    pub fn run(&mut self, op: DiskOp) -> Option<DiskResult> {
        if let Some(left) = &mut self.ops_left {
            if *left == 0 {
                // The write in flight during a power loss may partly reach the disk.
                if let DiskOp::WriteAt { file, offset, data, .. } = op {
                    self.write(file, offset, &data);
                }
                return None;
            }
            *left -= 1;
        }
        Some(self.execute(op))
    }

    /// Simulates a power loss, in which a random subset of the unsynced changes survives.
    pub fn crash(&mut self, rng: &mut Rng) {
        for inode in &mut self.inodes {
            let mut survived = inode.durable.to_vec();
            survived.resize(inode.durable.len().max(inode.content.len()), 0);
            let mut longest = inode.durable.len();
            for start in (0..inode.content.len()).step_by(SECTOR) {
                let end = (start + SECTOR).min(inode.content.len());
                if rng.chance(500_000) {
                    survived[start..end].copy_from_slice(&inode.content[start..end]);
                    longest = longest.max(end);
                }
            }
            survived.truncate(longest);
            inode.content = Arc::new(survived);
            inode.durable = inode.content.clone();
        }
        let retained = rng.range(0, self.unsynced_names.len() as u64) as usize;
        let changes: Vec<NameChange> = self.unsynced_names.drain(..).take(retained).collect();
        for change in changes {
            apply_name(&mut self.durable_names, change);
        }
        self.names = self.durable_names.clone();
        self.open.clear();
        self.ops_left = None;
    }

    /// Simulates a process exit, which closes all files but loses no writes.
    pub fn close_all(&mut self) {
        self.open.clear();
    }

    pub fn open_files(&self) -> usize {
        self.open.len()
    }

    /// Returns the contents of a file, for inspection or corruption.
    pub fn file(&mut self, path: &str) -> &mut Vec<u8> {
        let inode = self.names[path];
        Arc::make_mut(&mut self.inodes[inode].content)
    }

    /// Creates a durable file with the given contents.
    pub fn put(&mut self, path: &str, content: Vec<u8>) {
        let content = Arc::new(content);
        self.inodes.push(Inode { durable: content.clone(), content, ..Inode::default() });
        self.names.insert(path.to_owned(), self.inodes.len() - 1);
        self.durable_names = self.names.clone();
    }

    /// Makes the sector that contains offset `at` unreadable until it is written again.
    pub fn mark_bad_sector(&mut self, path: &str, at: usize) {
        let inode = self.names[path];
        self.inodes[inode].bad_sectors.insert(at - at % SECTOR);
    }

    pub fn remove(&mut self, path: &str) {
        self.names.remove(path);
    }

    pub fn paths(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    /// Runs `task` to completion on `executor`, executing on this simulated disk the operations
    /// that the task queues on `disk`. Returns the task's output, or `None` if the simulated crash
    /// occurs first.
    pub fn block_on<T: 'static>(
        &mut self,
        executor: &mut Executor,
        disk: &DiskHandle,
        task: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let slot = std::rc::Rc::new(std::cell::RefCell::new(None));
        let filled = slot.clone();
        executor.spawner().spawn(async move { *filled.borrow_mut() = Some(task.await) });
        executor.run_until_stalled();
        loop {
            if let Some(value) = slot.borrow_mut().take() {
                return Some(value);
            }
            for (id, op) in disk.take_ops() {
                let result = self.run(op)?;
                assert_eq!(disk.complete(id, result), None, "only the task submits operations");
            }
            executor.run_until_stalled();
        }
    }

    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) {
        let content = Arc::make_mut(&mut self.inodes[self.open[&file]].content);
        let (start, end) = (offset as usize, offset as usize + data.len());
        content.resize(content.len().max(end), 0);
        content[start..end].copy_from_slice(data);
        self.inodes[self.open[&file]].bad_sectors.retain(|at| *at + SECTOR <= start || *at >= end);
    }

    fn read(&mut self, inode: usize, offset: u64, len: u32) -> DiskResult {
        let Inode { content, bad_sectors, .. } = &self.inodes[inode];
        let start = content.len().min(offset as usize);
        let end = content.len().min(start + len as usize);
        let last_bad = bad_sectors.range(..end).next_back();
        let fails = self.fail_read_after == Some(0);
        self.fail_read_after = self.fail_read_after.and_then(|reads| reads.checked_sub(1));
        if fails || start < end && last_bad.is_some_and(|at| at + SECTOR > start) {
            return Err(DiskError { kind: DiskErrorKind::Io, message: "bad sector".into() });
        }
        Ok(DiskOk::Read(Bytes::copy_from_slice(&content[start..end])))
    }

    fn sync(&mut self, file: FileId) {
        let inode = &mut self.inodes[self.open[&file]];
        inode.durable = inode.content.clone();
    }

    fn change_name(&mut self, change: NameChange) {
        apply_name(&mut self.names, change.clone());
        self.unsynced_names.push(change);
    }

    fn open(&mut self, file: FileId, path: &Arc<str>, mode: OpenMode) -> DiskResult {
        assert!(!self.open.contains_key(&file), "{file:?} is open already");
        let inode = match (self.names.get(&**path), mode) {
            (None, OpenMode::Existing) => {
                return Err(DiskError { kind: DiskErrorKind::NotFound, message: path.to_string() });
            }
            (Some(inode), _) => *inode,
            (None, _) => {
                self.inodes.push(Inode::default());
                self.change_name(NameChange::Link(path.to_string(), self.inodes.len() - 1));
                self.inodes.len() - 1
            }
        };
        if mode == OpenMode::Truncate {
            self.inodes[inode].content = Arc::default();
        }
        self.open.insert(file, inode);
        Ok(DiskOk::Opened { len: self.inodes[inode].content.len() as u64 })
    }

    fn execute(&mut self, op: DiskOp) -> DiskResult {
        match op {
            DiskOp::Open { file, path, mode } => return self.open(file, &path, mode),
            DiskOp::Close { file } => {
                self.open.remove(&file).expect("an open file is closed");
            }
            DiskOp::ReadAt { file, offset, len } => {
                return self.read(self.open[&file], offset, len);
            }
            DiskOp::ReadSealed { path, offset, len } => {
                let missing =
                    DiskError { kind: DiskErrorKind::NotFound, message: path.to_string() };
                return self.read(*self.names.get(&*path).ok_or(missing)?, offset, len);
            }
            DiskOp::FreeSpace => {
                let used = self.names.values().map(|inode| self.inodes[*inode].content.len());
                let capacity = self.capacity.unwrap_or(u64::MAX);
                return Ok(DiskOk::FreeSpace(capacity.saturating_sub(used.sum::<usize>() as u64)));
            }
            DiskOp::WriteAt { file, offset, data, then } => {
                self.write(file, offset, &data);
                if then == Sync::Data {
                    self.sync(file);
                }
            }
            DiskOp::Sync { file } => self.sync(file),
            DiskOp::Allocate { file, len, .. } => {
                let content = Arc::make_mut(&mut self.inodes[self.open[&file]].content);
                content.resize(content.len().max(len as usize), 0);
                self.sync(file);
            }
            DiskOp::Rename { from, to } => {
                self.change_name(NameChange::Rename(from.to_string(), to.to_string()));
            }
            DiskOp::Remove { path } if !self.names.contains_key(&*path) => {
                return Err(DiskError { kind: DiskErrorKind::NotFound, message: path.to_string() });
            }
            DiskOp::Remove { path } => self.change_name(NameChange::Remove(path.to_string())),
            DiskOp::List { dir } => {
                let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
                let below = self.names.keys().filter_map(|path| path.strip_prefix(&prefix));
                let mut names: Vec<_> = below.filter_map(|path| path.split('/').next()).collect();
                names.dedup();
                return Ok(DiskOk::Names(names.into_iter().map(str::to_owned).collect()));
            }
            DiskOp::MakeDir { .. } => {}
            DiskOp::SyncDir { dir } => self.sync_dir(&dir),
        }
        Ok(DiskOk::Done)
    }

    /// Makes the changes of names durable up to the last one in `dir`, as a journal does.
    fn sync_dir(&mut self, dir: &str) {
        let is_inside = |path: &str| path.rsplit_once('/').map_or("", |(parent, _)| parent) == dir;
        let last = self.unsynced_names.iter().rposition(|change| match change {
            NameChange::Link(path, _) | NameChange::Remove(path) => is_inside(path),
            NameChange::Rename(from, to) => is_inside(from) || is_inside(to),
        });
        let count = last.map_or(0, |last| last + 1);
        if count == self.unsynced_names.len() {
            self.unsynced_names.clear();
            self.durable_names = self.names.clone();
            // No crash can bring back a removed file now, so its memory is freed.
            let used: BTreeSet<&usize> = self.names.values().chain(self.open.values()).collect();
            for (_, inode) in
                self.inodes.iter_mut().enumerate().filter(|(at, _)| !used.contains(at))
            {
                *inode = Inode::default();
            }
            return;
        }
        for change in self.unsynced_names.drain(..count) {
            apply_name(&mut self.durable_names, change);
        }
    }
}

fn apply_name(names: &mut BTreeMap<String, usize>, change: NameChange) {
    match change {
        NameChange::Link(path, inode) => {
            names.insert(path, inode);
        }
        NameChange::Rename(from, to) => {
            let inode = names.remove(&from).expect("the renamed file exists");
            names.insert(to, inode);
        }
        NameChange::Remove(path) => {
            names.remove(&path).expect("the removed file exists");
        }
    }
}
