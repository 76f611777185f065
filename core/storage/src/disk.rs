//! Submission of disk operations from state machines and from async tasks.
//!
//! Each instance has one handle, which assigns operation and file ids and queues operations until
//! the end of the turn. A result wakes the task that awaits it. If no task does, the result is
//! returned to the caller, for the state machine that knows the operation id:
//!
//! ```text
//!   submit(op) ─┐                       ┌─ a task awaits it: the task becomes ready
//!               ├─ take_ops ─ the host ─┤ complete(id, result)
//!   run(op)    ─┘                       └─ no task awaits it: the result is returned
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::OpId;
use basalt_runtime::{
    Completion, DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Resolver,
    Spawner,
};
use bytes::Bytes;

/// The path that names the data directory, to which all other paths are relative.
pub const ROOT_DIR: &str = "";

/// A cheaply cloneable handle that queues disk operations for the host.
#[derive(Clone, Debug)]
pub struct DiskHandle {
    shared: Rc<DiskQueue>,
}

#[derive(Debug)]
struct DiskQueue {
    spawner: Spawner,
    next_op: Cell<u64>,
    next_file: Cell<u32>,
    queued: RefCell<Vec<(OpId, DiskOp)>>,
    awaited: RefCell<BTreeMap<OpId, Resolver<DiskResult>>>,
}

impl DiskHandle {
    pub fn new(spawner: Spawner) -> DiskHandle {
        DiskHandle {
            shared: Rc::new(DiskQueue {
                spawner,
                next_op: Cell::new(1),
                next_file: Cell::new(1),
                queued: RefCell::default(),
                awaited: RefCell::default(),
            }),
        }
    }

    /// Queues an operation whose result will be returned by [`DiskHandle::complete`].
    pub fn submit(&self, op: DiskOp) -> OpId {
        let id = OpId(self.shared.next_op.get());
        self.shared.next_op.set(id.0 + 1);
        self.shared.queued.borrow_mut().push((id, op));
        id
    }

    /// Queues an operation and awaits its result.
    pub async fn run(&self, op: DiskOp) -> DiskResult {
        result_or_canceled(self.start(op).await)
    }

    /// Queues a disk operation without waiting for it, and returns a future for its result. Pass
    /// the future's output to [`result_or_canceled`].
    pub(super) fn start(&self, op: DiskOp) -> Completion<DiskResult> {
        let id = self.submit(op);
        let (completion, resolver) = self.shared.spawner.completion();
        self.shared.awaited.borrow_mut().insert(id, resolver);
        completion
    }

    /// Allocates a new file id.
    pub fn new_file(&self) -> FileId {
        let file = FileId(self.shared.next_file.get());
        self.shared.next_file.set(file.0 + 1);
        file
    }

    /// Takes the operations queued since the last call, in submission order.
    pub fn take_ops(&self) -> Vec<(OpId, DiskOp)> {
        self.shared.queued.take()
    }

    /// Delivers the result of the operation `op` to the task that awaits it, and returns `None`. If
    /// the operation was submitted without a waiting task, returns the result for the caller to
    /// handle.
    pub fn complete(&self, op: OpId, result: DiskResult) -> Option<DiskResult> {
        match self.shared.awaited.borrow_mut().remove(&op) {
            Some(resolver) => {
                resolver.resolve(result);
                None
            }
            None => Some(result),
        }
    }

    /// Returns the sorted names of the entries in `dir`.
    pub async fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        match self.run(DiskOp::List { dir: dir.into() }).await? {
            DiskOk::Names(names) => Ok(names),
            other => Err(unexpected("list", &other)),
        }
    }

    /// Opens a file and returns its id and its length in bytes.
    pub async fn open(&self, path: &str, mode: OpenMode) -> Result<(FileId, u64), DiskError> {
        let file = self.new_file();
        match self.run(DiskOp::Open { file, path: path.into(), mode }).await? {
            DiskOk::Opened { len } => Ok((file, len)),
            other => Err(unexpected("open", &other)),
        }
    }

    /// Reads `len` bytes at `offset`. Returns fewer only at the end of the file.
    pub async fn read_at(&self, file: FileId, offset: u64, len: u32) -> Result<Bytes, DiskError> {
        bytes_read(self.run(DiskOp::ReadAt { file, offset, len }).await)
    }

    /// Reads a whole file of `len` bytes. Fails for files of 4 GiB or more.
    pub async fn read_all(&self, file: FileId, len: u64) -> Result<Bytes, DiskError> {
        let Ok(len) = u32::try_from(len) else {
            return Err(DiskError {
                kind: DiskErrorKind::Io,
                message: format!("a file of {len} bytes is too large to read at once"),
            });
        };
        self.read_at(file, 0, len).await
    }

    pub async fn close(&self, file: FileId) -> Result<(), DiskError> {
        self.run(DiskOp::Close { file }).await.map(drop)
    }

    pub async fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        if basalt_runtime::canary!(SkipSyncDir) {
            return Ok(());
        }
        self.run(DiskOp::SyncDir { dir: dir.into() }).await.map(drop)
    }
}

impl basalt_lsm::Disk for DiskHandle {
    fn submit_op(&self, op: DiskOp) -> basalt_lsm::DiskFuture {
        let completion = self.start(op);
        Box::pin(async { result_or_canceled(completion.await) })
    }

    fn new_file_id(&self) -> FileId {
        self.new_file()
    }
}

/// Unwraps the result of an awaited operation. `None` means that it was dropped during shutdown,
/// which becomes an I/O error.
pub(super) fn result_or_canceled(result: Option<DiskResult>) -> DiskResult {
    result.unwrap_or_else(|| {
        Err(DiskError { kind: DiskErrorKind::Io, message: "the instance is stopping".into() })
    })
}

/// Extracts the bytes from the result of a read.
pub(super) fn bytes_read(result: DiskResult) -> Result<Bytes, DiskError> {
    match result? {
        DiskOk::Read(bytes) => Ok(bytes),
        other => Err(unexpected("read", &other)),
    }
}

/// Returns the error for a host result whose type does not match the operation.
fn unexpected(operation: &str, got: &DiskOk) -> DiskError {
    DiskError {
        kind: DiskErrorKind::Io,
        message: format!("unexpected result for {operation}: {got:?}"),
    }
}
