//! The disk interface: asynchronous operations on files in the instance's data directory.
//!
//! The instance chooses a [`FileId`] when it opens a file, and uses that ID until it closes the
//! file. Operations on one file execute in submission order, while operations on different files
//! may overlap. File data is durable only after a `Sync`, or a write with `Sync::Data`, has
//! completed. Creating, renaming or removing a file is durable only after a `SyncDir` has
//! completed.

use std::sync::Arc;

use bytes::Bytes;

/// A handle to an open file. The instance chooses it, and it is unique among open files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// The durability that a write must reach before it completes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Sync {
    No,
    /// Call `fdatasync` after the write.
    Data,
}

/// The mode in which a file is opened. All modes allow both reading and writing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OpenMode {
    /// Opens an existing file, or fails with `NotFound`.
    Existing,
    /// Creates the file if it does not exist.
    Create,
    /// Creates the file, or truncates it if it exists.
    Truncate,
}

/// A disk operation. Paths are relative to the data directory, use `/` as the separator, and
/// contain only plain ASCII names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DiskOp {
    Open {
        file: FileId,
        path: Arc<str>,
        mode: OpenMode,
    },
    Close {
        file: FileId,
    },
    ReadAt {
        file: FileId,
        offset: u64,
        len: u32,
    },
    WriteAt {
        file: FileId,
        offset: u64,
        data: Bytes,
        then: Sync,
    },
    Sync {
        file: FileId,
    },
    /// Extends the file to `len` bytes by writing zeros, and makes the data and the length durable.
    /// If the file system supports it, a total of `reserve` bytes is preallocated first, so that a
    /// full disk is detected before anything is written.
    Allocate {
        file: FileId,
        len: u64,
        reserve: u64,
    },
    Rename {
        from: Arc<str>,
        to: Arc<str>,
    },
    Remove {
        path: Arc<str>,
    },
    /// Lists the names in a directory in sorted order. The list is empty if the directory does not
    /// exist.
    List {
        dir: Arc<str>,
    },
    MakeDir {
        dir: Arc<str>,
    },
    SyncDir {
        dir: Arc<str>,
    },
    /// Reads from a file that is completely written, without opening it. The read is not ordered
    /// with other operations, so it does not wait for their syncs.
    ReadSealed {
        path: Arc<str>,
        offset: u64,
        len: u32,
    },
    /// Measures the space that is available in the data directory's file system.
    FreeSpace,
}

/// The result of a successful disk operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DiskOk {
    Done,
    /// The file was opened, and is `len` bytes long.
    Opened {
        len: u64,
    },
    /// The bytes that were read. Fewer than requested are returned only at the end of the file.
    Read(Bytes),
    Names(Vec<String>),
    /// The available space, in bytes.
    FreeSpace(u64),
}

/// The category of a disk error.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DiskErrorKind {
    NotFound,
    NoSpace,
    PermissionDenied,
    Io,
}

/// A disk error, with a kind for callers to branch on and a message for the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DiskError {
    pub kind: DiskErrorKind,
    pub message: String,
}

pub type DiskResult = Result<DiskOk, DiskError>;
