//! The data directory, which is created if missing and locked against use by a second process.
//!
//! The lock is tied to an open file, so it is released however the process exits.
//!
//! The directory contains all rows and password verifiers, so it is created with access for its
//! owner only. An existing directory keeps its permissions.
//!
//! A separate WAL directory is a symbolic link, so the data directory records where its WAL is.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basalt_core::storage::wal::WAL_DIR;

/// The name of the lock file. Dot files are hidden from the instance.
const LOCK: &str = ".lock";
/// How long to wait for the lock. A process that was just killed holds it until its memory has been
/// released.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The advice for an operator who names another directory for an existing WAL.
const MOVE_HINT: &str = "move that directory and replace it with a symbolic link";
/// The permissions of new directories and files, which allow access by the owner only.
pub(super) const DIRECTORY_MODE: u32 = 0o700;
pub(super) const FILE_MODE: u32 = 0o600;

/// A data directory that this process has locked. Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
    /// The directory of the WAL, if it is a separate one.
    _wal: Option<Box<DataDir>>,
}

/// An error opening or locking a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("data directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error("cannot use data directory {}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot use WAL directory {}: {problem}", .path.display())]
    Wal { path: PathBuf, problem: String },
}

impl DataDir {
    /// Creates the directory if it is missing and locks it. If another process holds the lock,
    /// waits up to `LOCK_TIMEOUT` and then fails with `InUse`.
    pub fn lock(path: &Path) -> Result<DataDir, DataDirError> {
        DataDir::lock_within(path, LOCK_TIMEOUT)
    }

    /// Keeps servers out of the directory `path` for as long as the result exists, without needing
    /// permission to write. Returns `None` for a copy that lacks the lock file.
    ///
    /// # Errors
    /// `InUse` if a server is running in it.
    pub fn lock_for_reading(path: &Path) -> Result<Option<File>, DataDirError> {
        let failed = |source| DataDirError::Io { path: path.to_owned(), source };
        let lock = match File::open(path.join(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        match lock.try_lock_shared() {
            Ok(()) => Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(path.to_owned())),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }

    /// Locks the WAL's directory too, if it is separate. If there is no WAL yet, it will be in
    /// `wanted`, which is created if it is missing.
    ///
    /// # Errors
    /// The WAL is somewhere other than `wanted`, `wanted` holds other files, or the separate
    /// directory has vanished. An instance that started without its WAL would discard its data.
    pub fn with_wal_in(self, wanted: Option<&Path>) -> Result<DataDir, DataDirError> {
        let link = self.path.join(WAL_DIR);
        let refuse = |path: &Path, problem| Err(DataDirError::Wal { path: path.into(), problem });
        let names = |directory: &Path| {
            fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name())
        };
        let current = fs::read_link(&link).map(|target| self.path.join(target)).ok();
        if let Some(current) = &current
            && names(current).next().is_none()
        {
            return refuse(current, "it is missing or empty: is its disk mounted?".into());
        }
        let wal = match (wanted, link.canonicalize()) {
            (Some(wanted), Err(_)) => {
                if names(wanted).any(|name| name != LOCK) {
                    return refuse(
                        wanted,
                        "it is not empty; a new WAL needs its own directory".into(),
                    );
                }
                let wal = DataDir::lock(wanted)?;
                if wal.path == link {
                    // The default location needs no link.
                    return Ok(self);
                }
                // The lock file must be durable before the link, or the directory could be empty.
                DataDir::sync_parent(&wal.path.join(LOCK))
                    .and_then(|()| symlink(&wal.path, &link))
                    .and_then(|()| DataDir::sync_parent(&link))
                    .map_err(|source| DataDirError::Io { path: self.path.clone(), source })?;
                Some(wal)
            }
            (Some(wanted), Ok(actual)) if wanted.canonicalize().ok().as_ref() != Some(&actual) => {
                return refuse(wanted, format!("the WAL is in {}; {MOVE_HINT}", actual.display()));
            }
            _ => current.map(|current| DataDir::lock(&current)).transpose()?,
        };
        Ok(DataDir { _wal: wal.map(Box::new), ..self })
    }

    fn lock_within(path: &Path, timeout: Duration) -> Result<DataDir, DataDirError> {
        let failed = |source| DataDirError::Io { path: path.to_owned(), source };
        DataDir::create(path).map_err(failed)?;
        let path = path.canonicalize().map_err(failed)?;
        warn_if_open_to_others(&path);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(FILE_MODE)
            .open(path.join(LOCK))
            .map_err(failed)?;
        let deadline = Instant::now() + timeout;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(DataDir { path, _lock: lock, _wal: None }),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    std::thread::sleep(LOCK_RETRY_INTERVAL);
                }
                Err(TryLockError::WouldBlock) => return Err(DataDirError::InUse(path)),
                Err(TryLockError::Error(source)) => return Err(failed(source)),
            }
        }
    }

    /// Creates the directory with owner-only permissions if it is missing. Parent directories get
    /// default permissions. All new directories are durable when this returns.
    pub fn create(path: &Path) -> io::Result<()> {
        let path = std::path::absolute(path)?;
        let missing = path.ancestors().take_while(|directory| !directory.exists()).count();
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        match DirBuilder::new().mode(DIRECTORY_MODE).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            outcome => outcome?,
        }
        // An existing directory may have just been created, by the operator or an interrupted
        // start.
        path.ancestors().take(missing.max(1)).try_for_each(DataDir::sync_parent)
    }

    /// Makes the name of the file or directory `path` durable. Does nothing if this process may not
    /// read the parent, or its file system cannot be synced, as can be the case above a mount
    /// point.
    pub fn sync_parent(path: &Path) -> io::Result<()> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
        let path = std::path::absolute(path)?;
        let Some(parent) = path.parent() else { return Ok(()) };
        File::open(parent).and_then(|parent| parent.sync_all()).or_else(|error| {
            match error.kind() {
                InvalidInput | PermissionDenied | ReadOnlyFilesystem => Ok(()),
                _ => Err(error),
            }
        })
    }

    /// Returns the directory's absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn warn_if_open_to_others(path: &Path) {
    let Ok(metadata) = path.metadata() else { return };
    let mode = metadata.permissions().mode() & 0o777;
    if mode & !DIRECTORY_MODE != 0 {
        let (directory, mode) = (path.display(), format!("{mode:o}"));
        tracing::warn!(%directory, mode, "data directory is accessible to other users; set its mode to 700");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_and_lock_file_are_owner_only() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("deep/data");
        let _held = DataDir::lock(&path).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o700);
        assert_eq!(mode(&path.join(LOCK)), 0o600);
    }

    #[test]
    fn parent_of_a_bare_name_or_the_root_can_be_synced() {
        DataDir::sync_parent(Path::new("data")).unwrap();
        DataDir::sync_parent(Path::new("/")).unwrap();
        let temporary = tempfile::tempdir().unwrap();
        assert!(DataDir::sync_parent(&temporary.path().join("missing/data")).is_err());
    }

    #[test]
    fn a_directory_has_one_owner_at_a_time() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("deep/data");
        let first = DataDir::lock(&path).unwrap();
        let second = DataDir::lock_within(&path, Duration::ZERO);
        assert!(matches!(second, Err(DataDirError::InUse(_))));
        // A new owner waits for the previous one to exit.
        let next = std::thread::spawn(move || DataDir::lock(&path).is_ok());
        drop(first);
        assert!(next.join().unwrap());
    }

    #[test]
    fn separate_wal_directory_is_remembered_locked_and_required() {
        let temporary = tempfile::tempdir().unwrap();
        let at = |name: &str| temporary.path().join(name);
        let open = |data: &str, wal: Option<&str>| {
            let locked = DataDir::lock(&at(data)).unwrap();
            locked.with_wal_in(wal.map(at).as_deref()).map_err(|error| error.to_string())
        };
        drop(open("data", Some("log")).unwrap());
        fs::write(at("data/wal/1"), "").unwrap();
        assert!(at("log/1").exists());
        for wal in [None, Some("log")] {
            let _held = open("data", wal).unwrap();
            let second = DataDir::lock_within(&at("log"), Duration::ZERO);
            assert!(matches!(second, Err(DataDirError::InUse(_))));
        }
        assert!(open("data", Some("other")).unwrap_err().contains("the WAL is in"));
        assert!(open("new", Some("log")).unwrap_err().contains("not empty"));
        fs::create_dir_all(at("plain/wal")).unwrap();
        assert!(open("plain", Some("other")).unwrap_err().contains("the WAL is in"));
        fs::remove_dir_all(at("log")).unwrap();
        assert!(open("data", Some("log")).unwrap_err().contains("mounted"));
        fs::create_dir(at("log")).unwrap();
        assert!(open("data", None).unwrap_err().contains("mounted"));
    }

    #[test]
    fn wal_directory_can_be_the_default_location() {
        let temporary = tempfile::tempdir().unwrap();
        let wal = temporary.path().join(WAL_DIR);
        for _ in 0..2 {
            DataDir::lock(temporary.path()).unwrap().with_wal_in(Some(wal.as_path())).unwrap();
            assert!(wal.is_dir() && !wal.is_symlink());
        }
    }

    #[test]
    fn a_path_under_a_file_is_an_error_that_names_it() {
        let temporary = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::lock(&temporary.path().join("data")).unwrap_err();
        assert!(error.to_string().contains("/data: "), "{error}");
    }
}
