//! An in-memory disk without fault injection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;

use basalt_core::runtime::{
    DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, Executor, FileId, OpenMode,
};
use basalt_core::storage::DiskHandle;
use bytes::Bytes;

/// An in-memory file system. As in POSIX, an open file remains usable after it is renamed.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    inodes: Vec<Vec<u8>>,
    names: BTreeMap<String, usize>,
    open: BTreeMap<FileId, usize>,
}

impl MemoryDisk {
    /// Creates or replaces a file.
    pub fn put(&mut self, path: String, content: Vec<u8>) {
        self.names.insert(path, self.inodes.len());
        self.inodes.push(content);
    }

    /// Returns the path and contents of each file.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.names.iter().map(|(path, inode)| (path.as_str(), self.inodes[*inode].as_slice()))
    }

    /// Calls `task` with a handle to this disk, runs the resulting future to completion and returns
    /// its output. Panics if the future waits for anything other than a disk operation.
    pub fn block_on<T, F>(&mut self, task: impl FnOnce(DiskHandle) -> F) -> T
    where
        T: 'static,
        F: Future<Output = T> + 'static,
    {
        self.open.clear();
        let mut executor = Executor::new();
        let disk = DiskHandle::new(executor.spawner());
        let slot = Rc::new(RefCell::new(None));
        let (filled, task) = (slot.clone(), task(disk.clone()));
        executor.spawner().spawn(async move { *filled.borrow_mut() = Some(task.await) });
        loop {
            executor.run_until_stalled();
            if let Some(value) = slot.borrow_mut().take() {
                return value;
            }
            let ops = disk.take_ops();
            assert!(!ops.is_empty(), "task is blocked with no pending disk operation");
            for (id, op) in ops {
                disk.complete(id, self.execute(op));
            }
        }
    }

    /// Executes one disk operation synchronously.
    pub fn execute(&mut self, op: DiskOp) -> DiskResult {
        match op {
            DiskOp::Open { file, path, mode } => return self.open(file, &path, mode),
            DiskOp::Close { file } => drop(self.open.remove(&file)),
            DiskOp::ReadAt { file, offset, len } => {
                let content = self.content(file);
                let start = content.len().min(offset as usize);
                let end = content.len().min(start + len as usize);
                return Ok(DiskOk::Read(Bytes::copy_from_slice(&content[start..end])));
            }
            DiskOp::WriteAt { file, offset, data, .. } => {
                let content = self.content(file);
                let end = offset as usize + data.len();
                content.resize(content.len().max(end), 0);
                content[offset as usize..end].copy_from_slice(&data);
            }
            DiskOp::Allocate { file, len, .. } => {
                let content = self.content(file);
                content.resize(content.len().max(len as usize), 0);
            }
            DiskOp::Rename { from, to } => {
                let inode = self.names.remove(&*from).ok_or_else(|| not_found(&from))?;
                self.names.insert(to.to_string(), inode);
            }
            DiskOp::Remove { path } => {
                self.names.remove(&*path).ok_or_else(|| not_found(&path))?;
            }
            DiskOp::List { dir } => {
                let prefix = format!("{dir}/");
                let names = self.names.keys().filter_map(|p| p.strip_prefix(&prefix));
                return Ok(DiskOk::Names(names.map(str::to_owned).collect()));
            }
            DiskOp::ReadSealed { path, .. } => return Err(not_found(&path)),
            DiskOp::FreeSpace => return Ok(DiskOk::FreeSpace(u64::MAX)),
            DiskOp::Sync { .. } | DiskOp::MakeDir { .. } | DiskOp::SyncDir { .. } => {}
        }
        Ok(DiskOk::Done)
    }

    fn open(&mut self, file: FileId, path: &str, mode: OpenMode) -> DiskResult {
        let inode = match self.names.get(path) {
            Some(inode) => *inode,
            None if mode == OpenMode::Existing => return Err(not_found(path)),
            None => {
                self.put(path.to_owned(), Vec::new());
                self.inodes.len() - 1
            }
        };
        if mode == OpenMode::Truncate {
            self.inodes[inode].clear();
        }
        self.open.insert(file, inode);
        Ok(DiskOk::Opened { len: self.inodes[inode].len() as u64 })
    }

    fn content(&mut self, file: FileId) -> &mut Vec<u8> {
        &mut self.inodes[self.open[&file]]
    }
}

fn not_found(path: &str) -> DiskError {
    DiskError { kind: DiskErrorKind::NotFound, message: path.to_owned() }
}
