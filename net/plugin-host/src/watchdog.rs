//! The detection of plugin code that does not return control to its instance.
//!
//! Nothing can preempt a plugin, and while it runs, its instance sends no heartbeats and serves no
//! clients. The instance's thread counts each crossing of the boundary, and one thread per process
//! samples the counts. Samples are counted instead of timed, so a stopped process is not a hang.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basalt_core::plugin::abi::host::Entry;
use basalt_core::plugin::abi::protocol::{Callback, Failure, HostCall, Output, Reply};
use basalt_core::plugin::{Library, LoadError};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of further samples without progress after which the process exits.
const HANG_SAMPLES: u32 = 500;
/// The number of samples between two warnings about one library.
const WARNING_SAMPLES: u32 = 500;
/// The number of hangs after which an instance no longer loads a version.
const HANGS_MAX: usize = 3;
/// The exit status after a hang, which is `EX_SOFTWARE`.
const HANG_STATUS: i32 = 70;

/// The file that has a line for each time that a plugin version has hung an instance.
pub struct HangLog {
    path: PathBuf,
    plugin: String,
    version: String,
}

/// The progress of one library.
struct Progress {
    /// The number of crossings of the boundary, which is odd while the plugin's code runs.
    crossings: AtomicU64,
    stalls: AtomicU64,
    /// Whether a service has been started in this copy.
    has_started: AtomicBool,
    hangs: HangLog,
}

/// A library whose code is watched.
#[derive(Clone)]
pub struct WatchedLibrary {
    entry: Entry,
    progress: Arc<Progress>,
}

/// The watchdog's view of one library.
struct Watched {
    progress: Arc<Progress>,
    last_crossings: u64,
    stalled_samples: u32,
    /// The number of samples until another warning may be logged.
    quiet_samples: u32,
}

impl HangLog {
    pub fn new(work_dir: &Path, plugin: &str, version: &str) -> HangLog {
        let path = work_dir.join(format!("{plugin}-{version}.hangs"));
        HangLog { path, plugin: plugin.to_owned(), version: version.to_owned() }
    }

    /// Fails if the version has hung this instance too often.
    pub fn check(&self) -> Result<(), LoadError> {
        if std::fs::read_to_string(&self.path).map_or(0, |text| text.lines().count()) < HANGS_MAX {
            return Ok(());
        }
        Err(LoadError::Incompatible(format!(
            "plugin \"{}\" {} has hung this instance {HANGS_MAX} times; remove \"{}\" to load it again",
            self.plugin,
            self.version,
            self.path.display()
        )))
    }

    fn append(&self) -> std::io::Result<()> {
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(&self.path)?;
        writeln!(file, "process {}", std::process::id()).and_then(|()| file.sync_all())
    }
}

impl WatchedLibrary {
    pub fn new(entry: Entry, hangs: HangLog) -> WatchedLibrary {
        static WATCHDOG: OnceLock<Sender<Arc<Progress>>> = OnceLock::new();
        let watchdog = WATCHDOG.get_or_init(|| {
            let (sender, receiver) = mpsc::channel();
            let thread = std::thread::Builder::new().name("plugin-watchdog".to_owned());
            if let Err(error) = thread.spawn(move || watch(&receiver)) {
                tracing::warn!(%error, "cannot start the watchdog; plugins that hang will go unnoticed");
            }
            sender
        });
        let progress = Arc::new(Progress {
            crossings: 0.into(),
            stalls: 0.into(),
            has_started: false.into(),
            hangs,
        });
        let _ = watchdog.send(progress.clone());
        WatchedLibrary { entry, progress }
    }

    /// Returns whether a service has been started in this copy of the library.
    pub fn has_started(&self) -> bool {
        self.progress.has_started.load(Ordering::Relaxed)
    }

    /// Records that control passes to the plugin or to the instance. Only one thread writes.
    fn cross(&self, to_plugin: bool) {
        let crossings = &self.progress.crossings;
        crossings.store(
            (crossings.load(Ordering::Relaxed) | 1) + 1 + u64::from(to_plugin),
            Ordering::Relaxed,
        );
    }
}

impl Library for WatchedLibrary {
    fn invoke(
        &self,
        callback: &Callback,
        host: &mut dyn FnMut(HostCall) -> Reply,
    ) -> Result<Output, Failure> {
        if matches!(callback, Callback::Start { .. }) {
            self.progress.has_started.store(true, Ordering::Relaxed);
        }
        self.cross(true);
        let result = self.entry.invoke(callback, &mut |request| {
            // A loop that only reads the clock or writes to the log never yields either.
            if !request.may_wait() {
                return host(request);
            }
            self.cross(false);
            let reply = host(request);
            self.cross(true);
            reply
        });
        self.cross(false);
        result
    }

    fn stalls(&self) -> u64 {
        self.progress.stalls.load(Ordering::Relaxed)
    }
}

fn watch(added: &Receiver<Arc<Progress>>) {
    let mut libraries: Vec<Watched> = Vec::new();
    loop {
        let first = if libraries.is_empty() { added.recv().ok() } else { None };
        libraries.extend(first.into_iter().chain(added.try_iter()).map(|progress| Watched {
            progress,
            last_crossings: 0,
            stalled_samples: 0,
            quiet_samples: 0,
        }));
        std::thread::sleep(SAMPLE_INTERVAL);
        libraries.retain(|library| Arc::strong_count(&library.progress) > 1);
        libraries.iter_mut().for_each(Watched::sample);
    }
}

impl Watched {
    fn sample(&mut self) {
        let crossings = self.progress.crossings.load(Ordering::Relaxed);
        let is_stalled = crossings % 2 == 1 && crossings == self.last_crossings;
        self.last_crossings = crossings;
        self.stalled_samples = if is_stalled { self.stalled_samples + 1 } else { 0 };
        self.quiet_samples = self.quiet_samples.saturating_sub(1);
        let HangLog { plugin, version, .. } = &self.progress.hangs;
        if self.stalled_samples == 1 {
            self.progress.stalls.fetch_add(1, Ordering::Relaxed);
            if self.quiet_samples == 0 {
                self.quiet_samples = WARNING_SAMPLES;
                tracing::warn!(
                    plugin,
                    version,
                    "plugin code has run for 20 ms without yielding; its instance is stalled"
                );
            }
        } else if self.stalled_samples >= HANG_SAMPLES {
            tracing::error!(
                plugin,
                version,
                "plugin code has run for 10 s without yielding; exiting"
            );
            if let Err(error) = self.progress.hangs.append() {
                tracing::error!(%error, "could not record the hang");
            }
            std::process::exit(HANG_STATUS);
        }
    }
}
