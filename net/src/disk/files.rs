//! Synchronous execution of disk operations within one data directory.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use basalt_core::runtime::{
    DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Sync,
};
use basalt_core::storage::wal::WAL_DIR;
use bytes::Bytes;
use rustix::fs::FallocateFlags;

use super::data_dir::{DIRECTORY_MODE, DataDir, FILE_MODE};
use crate::fd_limit::retry_on_fd_exhaustion;

/// The block of zeros that one write appends when a file is preallocated.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The open files of one instance.
#[derive(Debug)]
pub struct Files {
    root: PathBuf,
    open: BTreeMap<FileId, OpenFile>,
    /// Whether files are opened for writing too.
    is_writable: bool,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The full path, for error messages.
    path: PathBuf,
}

impl OpenFile {
    fn failed(&self, action: &str, error: &io::Error) -> DiskError {
        failed(action, self.path.display(), error)
    }
}

impl Files {
    /// Creates an executor for operations inside `root`, which must exist.
    pub fn new(root: &Path) -> Files {
        Files { root: root.to_owned(), open: BTreeMap::new(), is_writable: true }
    }

    /// Creates an executor that opens the files inside `root` only for reading.
    pub fn for_reading(root: &Path) -> Files {
        Files { is_writable: false, ..Files::new(root) }
    }

    /// Executes one disk operation, blocking until it completes.
    pub fn run(&mut self, op: &DiskOp) -> DiskResult {
        match op {
            DiskOp::Open { file, path, mode } => self.open(*file, path, *mode),
            DiskOp::Close { file } => match self.open.remove(file) {
                Some(_) => Ok(DiskOk::Done),
                None => Err(not_open(*file)),
            },
            DiskOp::ReadAt { file, offset, len } => self.read(*file, *offset, *len),
            DiskOp::WriteAt { file, offset, data, then } => {
                self.write(*file, *offset, data)?;
                if *then == Sync::Data { self.sync(*file) } else { Ok(DiskOk::Done) }
            }
            DiskOp::Sync { file } => self.sync(*file),
            DiskOp::Allocate { file, len, reserve } => self.allocate(*file, *len, *reserve),
            DiskOp::Rename { from, to } => {
                let outcome = rename(&self.path(from)?, &self.path(to)?);
                outcome.map_err(|error| failed("rename", from, &error))?;
                Ok(DiskOk::Done)
            }
            DiskOp::Remove { path } => {
                let outcome = fs::remove_file(self.path(path)?);
                outcome.map_err(|error| failed("remove", path, &error))?;
                Ok(DiskOk::Done)
            }
            DiskOp::List { dir } => self.list(dir),
            DiskOp::MakeDir { dir } => {
                let mut builder = DirBuilder::new();
                let outcome = builder.recursive(true).mode(DIRECTORY_MODE).create(self.path(dir)?);
                outcome.map_err(|error| failed("make directory", dir, &error))?;
                Ok(DiskOk::Done)
            }
            DiskOp::ReadSealed { path, offset, len } => {
                let (file, full_path) = (self.open_sealed(path)?, self.path(path)?);
                read_at(&file, *offset, *len).map_err(|e| failed("read", full_path.display(), &e))
            }
            DiskOp::FreeSpace => {
                let data = free_space(&self.root);
                let data = data.map_err(|error| failed("measure", self.root.display(), &error))?;
                // The WAL can be on another disk, and does not exist before the first start.
                let wal = free_space(&self.root.join(WAL_DIR)).unwrap_or(data);
                Ok(DiskOk::FreeSpace(data.min(wal)))
            }
            DiskOp::SyncDir { dir } => {
                let path = self.path(dir)?;
                let outcome =
                    retry_on_fd_exhaustion(|| File::open(&path)).and_then(|dir| dir.sync_all());
                outcome.map_err(|error| failed("sync directory", dir, &error))?;
                Ok(DiskOk::Done)
            }
        }
    }

    /// Writes `data` at `offset` without syncing it.
    pub fn write(&self, file: FileId, offset: u64, data: &[u8]) -> DiskResult {
        let open = self.open_file(file)?;
        open.file.write_all_at(data, offset).map_err(|error| open.failed("write", &error))?;
        Ok(DiskOk::Done)
    }

    /// Makes all data written to `file` durable, using `fdatasync`.
    pub fn sync(&self, file: FileId) -> DiskResult {
        let open = self.open_file(file)?;
        open.file.sync_data().map_err(|error| open.failed("sync", &error))?;
        Ok(DiskOk::Done)
    }

    fn open(&mut self, id: FileId, path: &str, mode: OpenMode) -> DiskResult {
        if self.open.contains_key(&id) {
            return Err(invalid_request(format!("{id:?} is already open")));
        }
        let mut options = OpenOptions::new();
        options.read(true).write(self.is_writable).mode(FILE_MODE);
        match mode {
            OpenMode::Existing => {}
            OpenMode::Create => {
                options.create(true);
            }
            OpenMode::Truncate => {
                options.create(true).truncate(true);
            }
        }
        let full_path = self.path(path)?;
        let opened = retry_on_fd_exhaustion(|| options.open(&full_path));
        let file = opened.map_err(|error| failed("open", path, &error))?;
        let len = file.metadata().map_err(|error| failed("open", path, &error))?.len();
        self.open.insert(id, OpenFile { file, path: full_path });
        Ok(DiskOk::Opened { len })
    }

    fn read(&self, id: FileId, offset: u64, len: u32) -> DiskResult {
        let open = self.open_file(id)?;
        let failed = |error: io::Error| open.failed("read", &error);
        let present = open.file.metadata().map_err(failed)?.len().saturating_sub(offset);
        read_at(&open.file, offset, present.min(u64::from(len)) as u32).map_err(failed)
    }

    /// Opens the existing file `path` for reading, without giving it an ID.
    pub fn open_sealed(&self, path: &str) -> Result<File, DiskError> {
        let full_path = self.path(path)?;
        retry_on_fd_exhaustion(|| File::open(&full_path)).map_err(|e| failed("open", path, &e))
    }

    /// Reserves disk space for the first `reserve` bytes of the open file `id`, extends the file to
    /// `len` bytes with zeros, and syncs it. The zeros are needed because writing to space that is
    /// only reserved makes a later sync update metadata too.
    fn allocate(&self, id: FileId, len: u64, reserve: u64) -> DiskResult {
        let open = self.open_file(id)?;
        let file = &open.file;
        let reserve = reserve.max(len);
        let failed =
            |error: io::Error| open.failed(&format!("reserve {reserve} bytes for"), &error);
        let mut end = file.metadata().map_err(failed)?.len();
        if end < reserve {
            let call =
                || rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, end, reserve - end);
            match rustix::io::retry_on_intr(call) {
                Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => {}
                Err(error) => return Err(failed(error.into())),
            }
        }
        while end < len {
            let part = (len - end).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..part as usize], end).map_err(failed)?;
            end += part;
        }
        file.sync_data().map_err(failed)?;
        Ok(DiskOk::Done)
    }

    /// Lists the files and subdirectories of `dir` in sorted order. Dot files and sockets belong to
    /// the host and are omitted. A missing directory is empty.
    fn list(&self, dir: &str) -> DiskResult {
        let failed = |error: io::Error| failed("list", dir, &error);
        let path = self.path(dir)?;
        let entries = match retry_on_fd_exhaustion(|| fs::read_dir(&path)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(DiskOk::Names(Vec::new()));
            }
            Err(error) => return Err(failed(error)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let kind = entry.file_type().map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if (kind.is_file() || kind.is_dir()) && !name.starts_with('.') {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(DiskOk::Names(names))
    }

    fn open_file(&self, id: FileId) -> Result<&OpenFile, DiskError> {
        self.open.get(&id).ok_or_else(|| not_open(id))
    }

    /// Resolves `path` relative to the data directory. Fails if it is absolute or contains `..`.
    fn path(&self, path: &str) -> Result<PathBuf, DiskError> {
        let inside = Path::new(path)
            .components()
            .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        if inside {
            Ok(self.root.join(path))
        } else {
            Err(invalid_request(format!("path {path:?} is outside the data directory")))
        }
    }
}

fn free_space(path: &Path) -> io::Result<u64> {
    let space = rustix::io::retry_on_intr(|| rustix::fs::statvfs(path))?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Renames a file. One that leaves a separate WAL directory for the quarantine is copied, which is
/// not atomic, but a crash leaves at least one complete copy.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            fs::copy(from, to)?;
            File::open(to)?.sync_all()?;
            DataDir::sync_parent(to)?;
            fs::remove_file(from)
        }
        outcome => outcome,
    }
}

/// Reads `len` bytes at `offset` of `file`, or fewer at its end.
pub fn read_at(file: &File, offset: u64, len: u32) -> io::Result<DiskOk> {
    let (mut buffer, mut filled) = (vec![0; len as usize], 0);
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(bytes) => filled += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.truncate(filled);
    Ok(DiskOk::Read(Bytes::from(buffer)))
}

fn not_open(file: FileId) -> DiskError {
    invalid_request(format!("{file:?} is not open"))
}

fn invalid_request(message: String) -> DiskError {
    DiskError { kind: DiskErrorKind::Io, message }
}

/// Converts the `error` of the `action` on the file `name`.
pub fn failed(action: &str, name: impl std::fmt::Display, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => DiskErrorKind::NotFound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskErrorKind::NoSpace,
        io::ErrorKind::PermissionDenied => DiskErrorKind::PermissionDenied,
        _ => DiskErrorKind::Io,
    };
    DiskError { kind, message: format!("cannot {action} {name}: {error}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAL: FileId = FileId(1);

    fn open(files: &mut Files, path: &str, mode: OpenMode) -> DiskResult {
        files.run(&DiskOp::Open { file: WAL, path: path.into(), mode })
    }

    fn read(files: &mut Files, offset: u64, len: u32) -> Bytes {
        match files.run(&DiskOp::ReadAt { file: WAL, offset, len }) {
            Ok(DiskOk::Read(bytes)) => bytes,
            other => panic!("unexpected read result: {other:?}"),
        }
    }

    #[test]
    fn a_file_is_written_read_renamed_listed_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        files.run(&DiskOp::MakeDir { dir: "wal".into() }).unwrap();
        assert_eq!(open(&mut files, "wal/1", OpenMode::Create), Ok(DiskOk::Opened { len: 0 }));
        let data = Bytes::from_static(b"abcdef");
        files.run(&DiskOp::WriteAt { file: WAL, offset: 2, data, then: Sync::Data }).unwrap();
        assert_eq!(read(&mut files, 0, 5), &b"\0\0abc"[..]);
        assert_eq!(read(&mut files, 6, 100), &b"ef"[..]);
        assert_eq!(read(&mut files, 60, 100), &b""[..]);
        files.run(&DiskOp::Rename { from: "wal/1".into(), to: "wal/2".into() }).unwrap();
        files.run(&DiskOp::SyncDir { dir: "wal".into() }).unwrap();
        let names = files.run(&DiskOp::List { dir: "wal".into() });
        assert_eq!(names, Ok(DiskOk::Names(vec!["2".to_owned()])));
        files.run(&DiskOp::Close { file: WAL }).unwrap();
        assert_eq!(open(&mut files, "wal/2", OpenMode::Existing), Ok(DiskOk::Opened { len: 8 }));
        files.run(&DiskOp::Close { file: WAL }).unwrap();
        assert_eq!(open(&mut files, "wal/2", OpenMode::Truncate), Ok(DiskOk::Opened { len: 0 }));
        files.run(&DiskOp::Remove { path: "wal/2".into() }).unwrap();
        assert_eq!(files.run(&DiskOp::List { dir: "wal".into() }), Ok(DiskOk::Names(vec![])));
        assert_eq!(files.run(&DiskOp::List { dir: "none".into() }), Ok(DiskOk::Names(vec![])));
    }

    #[test]
    fn new_files_and_directories_are_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        files.run(&DiskOp::MakeDir { dir: "wal/deep".into() }).unwrap();
        open(&mut files, "wal/deep/1", OpenMode::Create).unwrap();
        let mode = |path| root.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("wal"), mode("wal/deep"), mode("wal/deep/1")], [0o700, 0o700, 0o600]);
    }

    #[test]
    fn allocate_appends_zeros_after_existing_data() {
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        open(&mut files, "log", OpenMode::Create).unwrap();
        files.write(WAL, 0, b"head").unwrap();
        let len = 3 * ZEROS.len() as u64 + 17;
        files.run(&DiskOp::Allocate { file: WAL, len, reserve: len }).unwrap();
        let bytes = read(&mut files, 0, u32::MAX);
        assert_eq!(bytes.len() as u64, len);
        assert_eq!(&bytes[..4], b"head");
        assert!(bytes[4..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn allocate_reserves_the_full_size_up_front() {
        use std::os::unix::fs::MetadataExt;
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        open(&mut files, "log", OpenMode::Create).unwrap();
        files.run(&DiskOp::Allocate { file: WAL, len: 1 << 16, reserve: 1 << 20 }).unwrap();
        let file = root.path().join("log").metadata().unwrap();
        assert_eq!(file.len(), 1 << 16);
        assert!(file.blocks() * 512 >= 1 << 20, "{} blocks", file.blocks());
        // No file system can reserve this much, and the failure must come before any write.
        let too_much = DiskOp::Allocate { file: WAL, len: 1 << 17, reserve: 1 << 62 };
        assert!(files.run(&too_much).is_err());
        assert_eq!(root.path().join("log").metadata().unwrap().len(), 1 << 16);
    }

    #[test]
    fn nothing_outside_the_directory_is_touched() {
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        for path in ["../x", "/etc/passwd", "a/../../x"] {
            assert!(open(&mut files, path, OpenMode::Create).is_err(), "{path}");
            assert!(files.run(&DiskOp::Remove { path: path.into() }).is_err(), "{path}");
        }
    }

    #[test]
    fn host_files_are_not_listed() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(".lock"), "").unwrap();
        fs::write(root.path().join("identity"), "").unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(root.path().join("admin.sock"));
        let mut files = Files::new(root.path());
        let names = files.run(&DiskOp::List { dir: "".into() });
        assert_eq!(names, Ok(DiskOk::Names(vec!["identity".to_owned()])));
    }

    #[test]
    fn a_missing_file_reports_not_found() {
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        let error = open(&mut files, "none", OpenMode::Existing).unwrap_err();
        assert_eq!(error.kind, DiskErrorKind::NotFound);
    }

    #[test]
    fn file_can_leave_a_wal_directory_on_another_disk() {
        let root = tempfile::tempdir().unwrap();
        let wal = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        std::os::unix::fs::symlink(wal.path(), root.path().join(WAL_DIR)).unwrap();
        fs::write(wal.path().join("1"), "segment").unwrap();
        let mut files = Files::new(root.path());
        files.run(&DiskOp::Rename { from: "wal/1".into(), to: "moved".into() }).unwrap();
        assert_eq!(fs::read(root.path().join("moved")).unwrap(), b"segment");
        assert_eq!(files.run(&DiskOp::List { dir: "wal".into() }), Ok(DiskOk::Names(vec![])));
    }
}
