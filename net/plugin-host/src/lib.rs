//! The files and libraries of plugins, for the server and the simulator.
//!
//! ```text
//!   <share-dir>/<plugin>/<version>/manifest.yaml
//!                                  lib<anything>.so
//!                                  migrations/…
//! ```
//!
//! [`ShareDir`] reads such a directory, and [`ServerLoader`] makes it an instance's
//! [`Loader`].
//!
//! # Invariants
//!
//! - Every instance maps a private copy of the library. Instances in one process therefore share no
//!   statics, and replacing the file does not affect running code.
//! - Libraries are never unloaded, because their thread-local destructors may still be registered.
//!   An unchanged file is therefore loaded again only if a service has run in its last copy, so
//!   that retries of a library that cannot be used do not fill the address space.

mod library;
mod share_dir;
pub mod text_file;
mod watchdog;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::mpsc::{self, TryRecvError};
use std::task::Poll;
use std::time::SystemTime;

use basalt_core::plugin::abi::manifest::Manifest;
use basalt_core::plugin::{Library, LoadError, Loader, Loading};

pub use share_dir::ShareDir;
use watchdog::{HangLog, WatchedLibrary};

/// The directory for copies of libraries and records of hangs, inside an instance's data directory.
const WORK_DIR: &str = "plugins";

/// The loader of a real instance. It loads libraries on another thread, and watches their code for
/// stalls.
pub struct ServerLoader {
    files: ShareDir,
    work_dir: PathBuf,
    /// The latest attempt for each plugin and version.
    attempts: Rc<RefCell<BTreeMap<(String, String), Attempt>>>,
}

impl ServerLoader {
    /// Creates the loader of the instance whose data is in `data_dir`.
    pub fn new(share_dir: PathBuf, data_dir: &Path) -> ServerLoader {
        ServerLoader {
            files: ShareDir::new(share_dir),
            work_dir: data_dir.join(WORK_DIR),
            attempts: Rc::default(),
        }
    }
}

impl Loader for ServerLoader {
    fn manifest(&self, plugin: &str, version: &str) -> Result<Manifest, LoadError> {
        self.files.manifest(plugin, version)
    }

    fn read(&self, plugin: &str, version: &str, path: &str) -> Result<String, LoadError> {
        self.files.read(plugin, version, path)
    }

    fn load(&self, plugin: &str, version: &str) -> Loading {
        let key = (plugin.to_owned(), version.to_owned());
        let attempts = self.attempts.clone();
        let unused = attempts.borrow().get(&key).filter(|last| last.is_unused()).cloned();
        let (sender, receiver) = mpsc::channel();
        let (files, work_dir) = (self.files.clone(), self.work_dir.clone());
        let (plugin, version) = key.clone();
        // If the thread cannot start, the sender is dropped and the receiver reports that.
        let _ = std::thread::Builder::new().name("plugin-loader".to_owned()).spawn(move || {
            let hangs = HangLog::new(&work_dir, &plugin, &version);
            let file = hangs.check().and_then(|()| files.library(&plugin, &version));
            let _ = sender.send(file.map(|file| Attempt::new(&file, &work_dir, hangs, unused)));
        });
        Box::new(move || match receiver.try_recv() {
            Ok(attempt) => Poll::Ready(attempt.and_then(|attempt| {
                attempts.borrow_mut().insert(key.clone(), attempt.clone());
                attempt.result.map(|library| Rc::new(library) as Rc<dyn Library>)
            })),
            Err(TryRecvError::Empty) => Poll::Pending,
            Err(TryRecvError::Disconnected) => Poll::Ready(Err(LoadError::Missing(
                "could not start a thread to load the plugin".into(),
            ))),
        })
    }
}

/// The result of loading a library's file.
#[derive(Clone)]
struct Attempt {
    /// The size and modification time of the file.
    stamp: Option<(u64, SystemTime)>,
    result: Result<WatchedLibrary, LoadError>,
}

impl Attempt {
    /// Loads `file`, unless it has not changed since the attempt `unused`.
    fn new(file: &Path, work_dir: &Path, hangs: HangLog, unused: Option<Attempt>) -> Attempt {
        let stamp = file.metadata().and_then(|file| Ok((file.len(), file.modified()?))).ok();
        unused.filter(|last| last.stamp == stamp).unwrap_or_else(|| {
            let entry = library::load_copy(file, work_dir);
            Attempt { stamp, result: entry.map(|entry| WatchedLibrary::new(entry, hangs)) }
        })
    }

    /// Returns whether the attempt may have mapped a copy in which no service has run.
    fn is_unused(&self) -> bool {
        match &self.result {
            Ok(library) => !library.has_started(),
            Err(error) => matches!(error, LoadError::Incompatible(_)),
        }
    }
}
