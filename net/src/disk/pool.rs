//! The disk threads of an instance: a main thread, and a second one for temporary files that starts
//! on first use.
//!
//! Writing large spill files and closing them can take a long time. A separate thread keeps WAL
//! writes from queuing after that work.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_core::base::OpId;
use basalt_core::runtime::{DiskOp, DiskResult, FileId};
use basalt_core::storage::spill::TEMPORARY_DIR;

use super::thread::DiskThread;
use crate::affinity::CpuAffinity;
use crate::platform::Disk;
use crate::wakeup::Doorbell;

/// A `Disk` that routes temporary file operations to their own thread.
#[derive(Debug)]
pub struct DiskThreads {
    root: PathBuf,
    doorbell: Arc<Doorbell>,
    cores: Option<CpuAffinity>,
    main: DiskThread,
    temporary: Option<DiskThread>,
    /// The open temporary files, whose operations go to the `temporary` thread.
    temporary_files: BTreeSet<FileId>,
}

impl DiskThreads {
    /// Starts the main disk thread for the data directory `root`. The thread for temporary files
    /// starts later, on demand. Both wake the reactor through `doorbell` when operations complete,
    /// and run on `cores` if it is given.
    pub fn start(
        root: &Path,
        doorbell: Arc<Doorbell>,
        cores: Option<CpuAffinity>,
    ) -> io::Result<DiskThreads> {
        let main = DiskThread::start(root, doorbell.clone(), cores)?;
        let (temporary, temporary_files) = (None, BTreeSet::new());
        Ok(DiskThreads { root: root.to_owned(), doorbell, cores, main, temporary, temporary_files })
    }

    /// Returns the thread that executes `operation`. All operations on one open file use the same
    /// thread.
    fn thread_for(&mut self, operation: &DiskOp) -> &mut DiskThread {
        let is_temporary = |path: &str| path.split('/').next() == Some(TEMPORARY_DIR);
        let uses_temporary_thread = match operation {
            DiskOp::Open { file, path, .. } if is_temporary(path) => {
                if self.temporary.is_none() {
                    self.start_temporary();
                }
                self.temporary.is_some() && self.temporary_files.insert(*file)
            }
            DiskOp::Remove { path } => is_temporary(path),
            DiskOp::Close { file } => self.temporary_files.remove(file),
            DiskOp::ReadAt { file, .. }
            | DiskOp::WriteAt { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Allocate { file, .. } => self.temporary_files.contains(file),
            _ => false,
        };
        match &mut self.temporary {
            Some(temporary) if uses_temporary_thread => temporary,
            _ => &mut self.main,
        }
    }

    /// Starts the thread for temporary files. If that fails, the main thread handles them.
    fn start_temporary(&mut self) {
        match DiskThread::start(&self.root, self.doorbell.clone(), self.cores) {
            Ok(thread) => self.temporary = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "could not start temporary file thread; using the main disk thread")
            }
        }
    }
}

impl Disk for DiskThreads {
    fn submit(&mut self, op: OpId, operation: DiskOp) {
        self.thread_for(&operation).submit(op, operation);
    }

    fn has_completions(&self) -> bool {
        self.main.has_completions() || self.temporary.as_ref().is_some_and(Disk::has_completions)
    }

    fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>) {
        self.main.take_completions(done);
        self.temporary.iter_mut().for_each(|thread| thread.take_completions(done));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_core::runtime::{DiskOk, OpenMode, Sync};
    use bytes::Bytes;

    #[test]
    fn temporary_file_thread_starts_on_first_use() {
        let root = tempfile::tempdir().unwrap();
        let mut disk = DiskThreads::start(root.path(), Arc::default(), None).unwrap();
        let mut ops = 0;
        let mut run = |disk: &mut DiskThreads, operation| {
            ops += 1;
            disk.submit(OpId(ops), operation);
            let mut done = Vec::new();
            while done.is_empty() {
                disk.take_completions(&mut done);
                std::thread::yield_now();
            }
            assert_eq!((done.len(), done[0].0), (1, OpId(ops)));
            done.remove(0).1
        };
        run(&mut disk, DiskOp::MakeDir { dir: TEMPORARY_DIR.into() }).unwrap();
        for (number, path) in ["log", "temporary/1"].into_iter().enumerate() {
            assert!(disk.temporary.is_none());
            let (file, path, mode) = (FileId(number as u32), path.into(), OpenMode::Create);
            run(&mut disk, DiskOp::Open { file, path, mode }).unwrap();
        }
        assert!(disk.temporary.is_some());
        run(&mut disk, DiskOp::Remove { path: "temporary/1".into() }).unwrap();
        for file in [FileId(0), FileId(1)] {
            let data = Bytes::from(vec![file.0 as u8; 10]);
            let write = DiskOp::WriteAt { file, offset: 0, data: data.clone(), then: Sync::No };
            assert_eq!(run(&mut disk, write), Ok(DiskOk::Done));
            let read = run(&mut disk, DiskOp::ReadAt { file, offset: 0, len: 10 });
            assert_eq!(read, Ok(DiskOk::Read(data)), "an unlinked file must stay readable");
            assert_eq!(run(&mut disk, DiskOp::Close { file }), Ok(DiskOk::Done));
        }
        assert!(disk.temporary_files.is_empty());
    }
}
