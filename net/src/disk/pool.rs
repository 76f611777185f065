//! The disk threads of an instance: a main thread for the WAL and snapshots, and others that start
//! on first use.
//!
//! Writing and closing large spill files or the files of cold tables can take a long time. Each
//! kind has its own thread, which keeps WAL writes from queuing after that work. Cold files are
//! read by the [`SealedReader`].

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_core::base::OpId;
use basalt_core::runtime::{DiskOp, DiskResult, FileId};
use basalt_core::storage::lsm::COLD_DIR;
use basalt_core::storage::spill::TEMPORARY_DIR;

use super::sealed::{SealedRead, SealedReader};
use super::thread::DiskThread;
use crate::affinity::CpuAffinity;
use crate::platform::Disk;
use crate::wakeup::Doorbell;

/// The directories that have a thread of their own.
const SEPARATE_DIRS: [&str; 2] = [TEMPORARY_DIR, COLD_DIR];

/// A `Disk` that routes each operation to the thread for its directory.
#[derive(Debug)]
pub struct DiskThreads {
    root: PathBuf,
    doorbell: Arc<Doorbell>,
    cores: Option<CpuAffinity>,
    main: DiskThread,
    /// The threads that have been started, by directory.
    separate: BTreeMap<&'static str, DiskThread>,
    /// The directory of each open file whose operations go to a separate thread.
    separate_files: BTreeMap<FileId, &'static str>,
    reader: Option<SealedReader>,
    /// The paths that operations in flight remove or replace, so that the reader must reopen them.
    changing: BTreeMap<OpId, Arc<str>>,
}

impl DiskThreads {
    /// Starts the main disk thread for the data directory `root`. The other threads start later, on
    /// demand. All wake the reactor through `doorbell` when operations complete, and run on `cores`
    /// if it is given.
    pub fn start(
        root: &Path,
        doorbell: Arc<Doorbell>,
        cores: Option<CpuAffinity>,
    ) -> io::Result<DiskThreads> {
        let main = DiskThread::start(root, doorbell.clone(), cores)?;
        let (separate, separate_files, reader, changing) = Default::default();
        let root = root.to_owned();
        Ok(DiskThreads { root, doorbell, cores, main, separate, separate_files, reader, changing })
    }

    /// Returns the thread that executes `operation`. All operations on one open file use the same
    /// thread.
    fn thread_for(&mut self, operation: &DiskOp) -> &mut DiskThread {
        let dir_of =
            |path: &str| SEPARATE_DIRS.into_iter().find(|dir| path.split('/').next() == Some(*dir));
        let dir = match operation {
            DiskOp::Open { file, path, .. } => {
                let dir = dir_of(path).filter(|dir| self.start_separate(dir));
                self.separate_files.extend(dir.map(|dir| (*file, dir)));
                dir
            }
            DiskOp::Remove { path }
            | DiskOp::Rename { to: path, .. }
            | DiskOp::SyncDir { dir: path } => dir_of(path).filter(|dir| self.start_separate(dir)),
            DiskOp::Close { file } => self.separate_files.remove(file),
            DiskOp::ReadAt { file, .. }
            | DiskOp::WriteAt { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Allocate { file, .. } => self.separate_files.get(file).copied(),
            _ => None,
        };
        dir.and_then(|dir| self.separate.get_mut(dir)).unwrap_or(&mut self.main)
    }

    /// Starts the thread for `dir` unless it is running, and returns whether it is. Otherwise the
    /// main thread has to do its work.
    fn start_separate(&mut self, dir: &'static str) -> bool {
        if !self.separate.contains_key(dir) {
            match DiskThread::start(&self.root, self.doorbell.clone(), self.cores) {
                Ok(thread) => drop(self.separate.insert(dir, thread)),
                Err(error) => {
                    tracing::warn!(%error, dir, "could not start a disk thread; using the main one")
                }
            }
        }
        self.separate.contains_key(dir)
    }

    /// Returns the reader, after starting it if necessary, or `None` if that fails.
    fn reader(&mut self) -> Option<&mut SealedReader> {
        if self.reader.is_none() {
            self.reader = SealedReader::start(&self.root, self.doorbell.clone(), self.cores).ok();
        }
        self.reader.as_mut()
    }
}

impl Disk for DiskThreads {
    fn submit(&mut self, op: OpId, operation: DiskOp) {
        match &operation {
            DiskOp::ReadSealed { path, offset, len } => {
                if let Some(reader) = self.reader() {
                    return reader.submit(SealedRead {
                        op,
                        path: path.clone(),
                        offset: *offset,
                        len: *len,
                    });
                }
            }
            DiskOp::Remove { path } | DiskOp::Rename { to: path, .. } => {
                self.changing.insert(op, path.clone());
            }
            _ => {}
        }
        self.thread_for(&operation).submit(op, operation);
    }

    fn has_completions(&self) -> bool {
        self.main.has_completions()
            || self.separate.values().any(Disk::has_completions)
            || self.reader.as_ref().is_some_and(SealedReader::has_completions)
    }

    fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>) {
        self.main.take_completions(done);
        self.separate.values_mut().for_each(|thread| thread.take_completions(done));
        for path in done.iter().filter_map(|(op, _)| self.changing.remove(op)) {
            self.reader.iter_mut().for_each(|reader| reader.forget(&path));
        }
        self.reader.iter_mut().for_each(|reader| reader.take_completions(done));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_core::runtime::{DiskOk, OpenMode, Sync};
    use bytes::Bytes;

    fn run(disk: &mut DiskThreads, operation: DiskOp) -> DiskResult {
        disk.submit(OpId(1), operation);
        let mut done = Vec::new();
        while done.is_empty() {
            disk.take_completions(&mut done);
            std::thread::yield_now();
        }
        done.remove(0).1
    }

    #[test]
    fn sealed_reads_follow_replacement_and_removal() {
        let root = tempfile::tempdir().unwrap();
        let mut disk = DiskThreads::start(root.path(), Arc::default(), None).unwrap();
        std::fs::create_dir(root.path().join(COLD_DIR)).unwrap();
        let read = || DiskOp::ReadSealed { path: "cold/a".into(), offset: 1, len: 3 };
        for content in ["first", "2nd"] {
            std::fs::write(root.path().join("cold/a.part"), content).unwrap();
            run(&mut disk, DiskOp::Rename { from: "cold/a.part".into(), to: "cold/a".into() })
                .unwrap();
            let expected = Bytes::from(&content[1..content.len().min(4)]);
            // The second read finds the file open.
            for _ in 0..2 {
                assert_eq!(run(&mut disk, read()), Ok(DiskOk::Read(expected.clone())));
            }
        }
        run(&mut disk, DiskOp::Remove { path: "cold/a".into() }).unwrap();
        let error = run(&mut disk, read()).unwrap_err();
        assert_eq!(error.kind, basalt_core::runtime::DiskErrorKind::NotFound);
        assert!(matches!(run(&mut disk, DiskOp::FreeSpace), Ok(DiskOk::FreeSpace(1..))));
    }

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
            assert!(disk.separate.is_empty());
            let (file, path, mode) = (FileId(number as u32), path.into(), OpenMode::Create);
            run(&mut disk, DiskOp::Open { file, path, mode }).unwrap();
        }
        assert!(disk.separate.contains_key(TEMPORARY_DIR));
        run(&mut disk, DiskOp::Remove { path: "temporary/1".into() }).unwrap();
        for file in [FileId(0), FileId(1)] {
            let data = Bytes::from(vec![file.0 as u8; 10]);
            let write = DiskOp::WriteAt { file, offset: 0, data: data.clone(), then: Sync::No };
            assert_eq!(run(&mut disk, write), Ok(DiskOk::Done));
            let read = run(&mut disk, DiskOp::ReadAt { file, offset: 0, len: 10 });
            assert_eq!(read, Ok(DiskOk::Read(data)), "an unlinked file must stay readable");
            assert_eq!(run(&mut disk, DiskOp::Close { file }), Ok(DiskOk::Done));
        }
        assert!(disk.separate_files.is_empty());
    }
}
