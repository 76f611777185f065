//! Spill files: temporary files whose blocks are written sequentially and read back in the same
//! order.
//!
//! ```text
//!   create the directory ─► open ─► unlink ─► write blocks ─► read blocks ─► close
//! ```
//! A file is unlinked right after it is opened, so that it disappears even if the process is
//! killed. Its contents need not survive a crash, so it is never synced, and the length and
//! checksum of each block are kept in memory.

use std::cell::Cell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use basalt_runtime::{
    Completion, DiskError, DiskErrorKind, DiskOp, DiskResult, FileId, OpenMode, Sync,
};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::disk::{DiskHandle, bytes_read, result_or_canceled};

/// The directory in which spill files exist until they are unlinked.
pub const TEMPORARY_DIR: &str = "temporary";
/// The maximum number of in-flight block writes per file, beyond which the writer waits.
const WRITES_MAX: usize = 2;

/// A cheaply cloneable handle to an instance's spill files and their shared disk quota.
#[derive(Clone, Debug)]
pub struct SpillSpace {
    shared: Rc<SpillUsage>,
    /// The further limit of the files that are created through this handle, if any.
    limit: Option<Rc<SpillLimit>>,
}

/// A limit on the total size of some spill files, such as those of one session.
#[derive(Debug, Default)]
pub struct SpillLimit {
    bytes: Cell<u64>,
    /// The limit in bytes, or `None` while there is none.
    pub bytes_max: Cell<Option<u64>>,
}

#[derive(Debug)]
struct SpillUsage {
    disk: DiskHandle,
    bytes: Cell<u64>,
    quota: u64,
    /// The current limit, which also depends on the free disk space.
    bytes_max: Cell<u64>,
    /// The number that names the next file.
    next_name: Cell<u64>,
    has_dir: Cell<bool>,
}

impl SpillSpace {
    /// Creates a space whose files may use `quota` bytes in total.
    pub fn new(disk: &DiskHandle, quota: u64) -> SpillSpace {
        let (disk, bytes, has_dir) = (disk.clone(), Cell::new(0), Cell::new(false));
        let (next_name, bytes_max) = (Cell::new(1), Cell::new(quota));
        let usage = SpillUsage { disk, bytes, quota, bytes_max, next_name, has_dir };
        SpillSpace { shared: Rc::new(usage), limit: None }
    }

    /// Returns a handle to the same space whose files count toward `limit`.
    #[must_use]
    #[inline]
    pub fn limited_by(&self, limit: Option<&Rc<SpillLimit>>) -> SpillSpace {
        SpillSpace { shared: self.shared.clone(), limit: limit.cloned() }
    }

    /// Lets the files grow by at most `bytes` from their current size, and beyond the quota only if
    /// `ignores_quota` is set.
    pub fn limit_growth(&self, bytes: u64, ignores_quota: bool) {
        let SpillUsage { bytes: used, quota, bytes_max, .. } = &*self.shared;
        let quota = if ignores_quota { u64::MAX } else { *quota };
        bytes_max.set(quota.min(used.get().saturating_add(bytes)));
    }

    /// Returns whether any file has contents.
    pub fn has_files(&self) -> bool {
        self.shared.bytes.get() > 0
    }

    /// Returns an empty spill file, which is created on disk before its first write.
    pub fn file(&self) -> SpillFile {
        SpillFile {
            space: self.shared.clone(),
            limit: self.limit.clone(),
            file: FileId(0),
            path: "".into(),
            stage: OpenStage::New,
            blocks: Vec::new(),
            bytes: 0,
            writes: VecDeque::new(),
            next: 0,
            read: None,
        }
    }
}

/// Removes the spill files left by a previous run that ended between opening and unlinking them.
pub async fn remove_leftovers(disk: &DiskHandle) -> Result<(), DiskError> {
    for name in disk.list(TEMPORARY_DIR).await? {
        let path = format!("{TEMPORARY_DIR}/{name}").into();
        disk.run(DiskOp::Remove { path }).await?;
    }
    Ok(())
}

/// A spill file. A pending `poll_*` call wakes the polling task when it can make progress. Dropping
/// the file frees its disk space.
#[derive(Debug)]
pub struct SpillFile {
    space: Rc<SpillUsage>,
    limit: Option<Rc<SpillLimit>>,
    file: FileId,
    path: Arc<str>,
    stage: OpenStage,
    blocks: Vec<Block>,
    /// The total size of the blocks in bytes.
    bytes: u64,
    /// The in-flight writes, oldest first.
    writes: VecDeque<Completion<DiskResult>>,
    /// The position of the next block to return.
    next: usize,
    /// The in-flight read of the next block.
    read: Option<Completion<DiskResult>>,
}

/// The progress of opening a spill file.
#[derive(Debug)]
enum OpenStage {
    New,
    MakingDirectory(Completion<DiskResult>),
    Opening(Completion<DiskResult>),
    Unlinking(Completion<DiskResult>),
    Open,
}

#[derive(Debug)]
struct Block {
    offset: u64,
    len: u32,
    hash: u64,
}

impl SpillFile {
    /// Returns the bytes written to the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the file's [`SpillLimit`] in bytes if writing `bytes` more would exceed it.
    pub fn exceeded_limit(&self, bytes: usize) -> Option<u64> {
        let limit = self.limit.as_ref()?;
        limit.bytes_max.get().filter(|bytes_max| limit.bytes.get() + bytes as u64 > *bytes_max)
    }

    /// Opens the file if necessary, and returns `Ready` once another block may be written.
    pub fn poll_writable(&mut self) -> Poll<Result<(), DiskError>> {
        ready!(self.poll_open())?;
        self.poll_writes(WRITES_MAX - 1)
    }

    /// Starts writing a block. [`SpillFile::poll_writable`] must have returned `Ready` first.
    ///
    /// # Errors
    /// `NoSpace` if the total size of all spill files would exceed the quota.
    pub fn write(&mut self, block: Bytes) -> Result<(), DiskError> {
        assert!(
            matches!(self.stage, OpenStage::Open),
            "write to a spill file in stage {:?}",
            self.stage
        );
        let space = &self.space;
        let (Ok(len), all) = (u32::try_from(block.len()), space.bytes.get() + block.len() as u64)
        else {
            return Err(disk_error(DiskErrorKind::Io, "block size exceeds 4 GiB".into()));
        };
        let bytes_max = space.bytes_max.get();
        if all > bytes_max {
            let message = match bytes_max {
                0 => "temporary files need more than the disk has free beyond its reserve".into(),
                _ => format!("temporary files need more than {bytes_max} bytes"),
            };
            return Err(disk_error(DiskErrorKind::NoSpace, message));
        }
        space.bytes.set(all);
        if let Some(limit) = &self.limit {
            limit.bytes.update(|bytes| bytes + u64::from(len));
        }
        let (file, offset) = (self.file, self.bytes);
        self.blocks.push(Block { offset, len, hash: xxh3_64(&block) });
        self.bytes += u64::from(len);
        let write = DiskOp::WriteAt { file, offset, data: block, then: Sync::No };
        self.writes.push_back(space.disk.start(write));
        Ok(())
    }

    /// Returns `Ready` once all writes have completed.
    pub fn poll_written(&mut self) -> Poll<Result<(), DiskError>> {
        self.poll_writes(0)
    }

    /// Makes [`SpillFile::poll_next`] continue with the block at position `block`.
    pub fn seek(&mut self, block: usize) {
        if block != self.next {
            (self.next, self.read) = (block, None);
        }
    }

    /// Returns the next block in write order, or `None` after the last.
    ///
    /// # Errors
    /// Fails on an I/O error or a checksum mismatch.
    pub fn poll_next(&mut self) -> Poll<Result<Option<Bytes>, DiskError>> {
        ready!(self.poll_written())?;
        let Some(block) = self.blocks.get(self.next) else { return Poll::Ready(Ok(None)) };
        let read = match &mut self.read {
            Some(read) => read,
            read => read.insert(self.space.disk.start(read_of(self.file, block))),
        };
        let bytes = bytes_read(ready!(poll_done(read)))?;
        if xxh3_64(&bytes) != block.hash {
            let message = "checksum mismatch in a temporary file".into();
            return Poll::Ready(Err(disk_error(DiskErrorKind::Io, message)));
        }
        self.next += 1;
        let ahead = self.blocks.get(self.next);
        self.read = ahead.map(|block| self.space.disk.start(read_of(self.file, block)));
        Poll::Ready(Ok(Some(bytes)))
    }

    /// Returns `Ready` once at most `max_in_flight` writes are in flight.
    fn poll_writes(&mut self, max_in_flight: usize) -> Poll<Result<(), DiskError>> {
        while self.writes.len() > max_in_flight {
            ready!(poll_done(&mut self.writes[0]))?;
            self.writes.pop_front();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_open(&mut self) -> Poll<Result<(), DiskError>> {
        let space = self.space.clone();
        loop {
            self.stage = match &mut self.stage {
                OpenStage::New if !space.has_dir.get() => {
                    let dir = TEMPORARY_DIR.into();
                    OpenStage::MakingDirectory(space.disk.start(DiskOp::MakeDir { dir }))
                }
                OpenStage::New => self.open(),
                OpenStage::MakingDirectory(done) => {
                    ready!(poll_done(done))?;
                    space.has_dir.set(true);
                    self.open()
                }
                OpenStage::Opening(done) => {
                    if let Err(error) = ready!(poll_done(done)) {
                        self.stage = OpenStage::New;
                        // The directory may have been removed, so create it again next time.
                        space.has_dir.set(false);
                        return Poll::Ready(Err(error));
                    }
                    let path = self.path.clone();
                    OpenStage::Unlinking(space.disk.start(DiskOp::Remove { path }))
                }
                OpenStage::Unlinking(done) => {
                    ready!(poll_done(done))?;
                    OpenStage::Open
                }
                OpenStage::Open => return Poll::Ready(Ok(())),
            }
        }
    }

    fn open(&mut self) -> OpenStage {
        let space = &self.space;
        let name = space.next_name.get();
        space.next_name.set(name + 1);
        self.path = format!("{TEMPORARY_DIR}/{name}").into();
        self.file = space.disk.new_file();
        let (file, path, mode) = (self.file, self.path.clone(), OpenMode::Truncate);
        OpenStage::Opening(space.disk.start(DiskOp::Open { file, path, mode }))
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        let SpillUsage { disk, bytes, .. } = &*self.space;
        bytes.set(bytes.get() - self.bytes);
        if let Some(limit) = &self.limit {
            limit.bytes.update(|bytes| bytes - self.bytes);
        }
        // The results of these operations are ignored.
        if !matches!(self.stage, OpenStage::New | OpenStage::MakingDirectory(_)) {
            disk.submit(DiskOp::Close { file: self.file });
        }
        if matches!(self.stage, OpenStage::Opening(_)) {
            disk.submit(DiskOp::Remove { path: self.path.clone() });
        }
    }
}

fn read_of(file: FileId, block: &Block) -> DiskOp {
    DiskOp::ReadAt { file, offset: block.offset, len: block.len }
}

/// Polls a disk operation. A completion tracks the polling task itself, so a no-op waker suffices.
fn poll_done(operation: &mut Completion<DiskResult>) -> Poll<DiskResult> {
    let mut context = Context::from_waker(Waker::noop());
    Pin::new(operation).poll(&mut context).map(result_or_canceled)
}

fn disk_error(kind: DiskErrorKind, message: String) -> DiskError {
    DiskError { kind, message }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::model_disk::ModelDisk;
    use basalt_runtime::Executor;

    const SPACE: u64 = 10_000;

    /// Runs a task with a spill space on `disk`, then executes the operations it left queued.
    fn run_on<F: Future<Output = ()> + 'static>(
        disk: &mut ModelDisk,
        task: impl FnOnce(SpillSpace) -> F,
    ) {
        let mut executor = Executor::new();
        let handle = DiskHandle::new(executor.spawner());
        let task = task(SpillSpace::new(&handle, SPACE));
        disk.block_on(&mut executor, &handle, task).expect("no crash point is set");
        for (_, op) in handle.take_ops() {
            disk.run(op).unwrap().unwrap();
        }
    }

    async fn write(file: &mut SpillFile, block: Vec<u8>) -> Result<(), DiskError> {
        poll_fn(|_| file.poll_writable()).await?;
        file.write(block.into())
    }

    async fn read(file: &mut SpillFile) -> Result<Option<Bytes>, DiskError> {
        poll_fn(|_| file.poll_next()).await
    }

    #[test]
    fn blocks_come_back_in_order_and_leave_nothing() {
        let mut disk = ModelDisk::default();
        run_on(&mut disk, |space| async move {
            let mut files = [space.file(), space.file()];
            for at in 0..40_u8 {
                write(&mut files[usize::from(at % 2)], vec![at; 1 + usize::from(at)])
                    .await
                    .unwrap();
            }
            for at in 0..40_u8 {
                let block = read(&mut files[usize::from(at % 2)]).await.unwrap().unwrap();
                assert_eq!(block, vec![at; 1 + usize::from(at)]);
            }
            for file in &mut files {
                assert_eq!(read(file).await, Ok(None));
            }
            assert_eq!(read(&mut space.file()).await, Ok(None), "nothing was written");
            assert_eq!(space.shared.bytes.get(), files[0].bytes() + files[1].bytes());
        });
        assert_eq!((disk.paths(), disk.open_files()), (Vec::new(), 0));
    }

    #[test]
    fn quota_is_shared_and_released_on_drop() {
        run_on(&mut ModelDisk::default(), |space| async move {
            let (mut one, mut other) = (space.file(), space.file());
            write(&mut one, vec![1; 9_000]).await.unwrap();
            let refused = write(&mut other, vec![2; 2_000]).await.unwrap_err();
            assert_eq!(refused.kind, DiskErrorKind::NoSpace);
            drop(one);
            write(&mut other, vec![2; 2_000]).await.unwrap();
        });
    }

    #[test]
    fn dropping_a_file_at_any_stage_leaves_nothing() {
        for polls in 0..8 {
            let mut disk = ModelDisk::default();
            run_on(&mut disk, |space| async move {
                let mut file = space.file();
                let mut left = polls;
                poll_fn(|_| {
                    left -= 1;
                    if left < 0 { Poll::Ready(()) } else { file.poll_writable().map(drop) }
                })
                .await;
            });
            assert_eq!((disk.paths(), disk.open_files()), (Vec::new(), 0), "after {polls} polls");
        }
    }

    #[test]
    fn corrupt_block_is_detected() {
        let mut disk = ModelDisk::default();
        run_on(&mut disk, |space| async move {
            let mut file = space.file();
            write(&mut file, vec![1; 100]).await.unwrap();
            poll_fn(|_| file.poll_written()).await.unwrap();
            let (disk, id) = (space.shared.disk.clone(), file.file);
            let data = Bytes::from_static(&[7]);
            disk.run(DiskOp::WriteAt { file: id, offset: 5, data, then: Sync::No }).await.unwrap();
            assert_eq!(read(&mut file).await.unwrap_err().kind, DiskErrorKind::Io);
        });
    }

    #[test]
    fn files_from_a_previous_run_are_removed() {
        let mut disk = ModelDisk::default();
        disk.put("temporary/1", Vec::new());
        disk.put("identity", Vec::new());
        run_on(
            &mut disk,
            |space| async move { remove_leftovers(&space.shared.disk).await.unwrap() },
        );
        assert_eq!(disk.paths(), ["identity"]);
    }
}
