//! The loader of a simulated instance.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Poll;

use basalt_core::plugin::abi::host::Entry;
use basalt_core::plugin::abi::manifest::Manifest;
use basalt_core::plugin::abi::protocol::{Callback, Failure, HostCall, Output, Reply, sqlstate};
use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::plugin::{Library, LoadError, Loader, Loading};
use basalt_core::runtime::Rng;
use basalt_plugin_host::ShareDir;

use super::ambient::{self, Ambient};
use super::bank::{self, Bank};
use super::violation::report_violation;

/// The source of plugins for one run of a process.
pub struct SimLoader {
    /// The files of the plugin under test, or `None` for the built-in one.
    files: Option<ShareDir>,
    allows_panics: bool,
    has_faults: bool,
    rng: RefCell<Rng>,
    /// The number of the built-in plugin's jobs that are running in this process.
    jobs: Rc<Cell<u32>>,
}

impl SimLoader {
    /// Creates the loader of the process whose random seed is `seed`.
    pub fn new(spec: &SimulationSpec, seed: [u8; 32]) -> SimLoader {
        SimLoader {
            files: spec.share_dir.clone().map(ShareDir::new),
            allows_panics: spec.expected_errors.iter().any(|code| code == sqlstate::EXTERNAL),
            has_faults: spec.has_faults,
            rng: RefCell::new(Rng::from_u64(
                seed[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte)),
            )),
            jobs: Rc::default(),
        }
    }
}

impl Loader for SimLoader {
    fn manifest(&self, plugin: &str, version: &str) -> Result<Manifest, LoadError> {
        self.files
            .as_ref()
            .map_or_else(|| Ok(bank::manifest(version)), |files| files.manifest(plugin, version))
    }

    fn read(&self, plugin: &str, version: &str, path: &str) -> Result<String, LoadError> {
        self.files
            .as_ref()
            .map_or_else(|| Ok(bank::migration(path)), |files| files.read(plugin, version, path))
    }

    fn load(&self, plugin: &str, version: &str) -> Loading {
        let loaded: Result<Rc<dyn Library>, LoadError> = match &self.files {
            None => Ok(Rc::new(Bank::new(version, self.jobs.clone(), self.has_faults)) as _),
            Some(files) => files.load(plugin, version, &std::env::temp_dir()).map(|entry| {
                let random = Cell::new(self.rng.borrow_mut().below(u64::MAX));
                Rc::new(SimLibrary { entry, random, allows_panics: self.allows_panics })
                    as Rc<dyn Library>
            }),
        };
        Box::new(move || Poll::Ready(loaded.clone()))
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

/// A private copy of a plugin's library.
struct SimLibrary {
    entry: Entry,
    random: Cell<u64>,
    allows_panics: bool,
}

impl SimLibrary {
    fn enter(&self, host: &mut dyn FnMut(HostCall) -> Reply) {
        let mut inputs = Ambient { random: self.random.get(), ..Ambient::default() };
        if let Reply::Time { monotonic_ns, wall_us, .. } = host(HostCall::Now) {
            (inputs.monotonic_ns, inputs.wall_ns) = (monotonic_ns, wall_us.unsigned_abs() * 1_000);
        }
        ambient::replace(Some(inputs));
    }

    fn leave(&self) {
        if let Some(inputs) = ambient::replace(None) {
            self.random.set(inputs.random);
        }
    }
}

impl Library for SimLibrary {
    fn invoke(
        &self,
        callback: &Callback,
        host: &mut dyn FnMut(HostCall) -> Reply,
    ) -> Result<Output, Failure> {
        self.enter(host);
        let result = self.entry.invoke(callback, &mut |request| {
            self.leave();
            let reply = host(request);
            self.enter(host);
            reply
        });
        self.leave();
        if let Err(Failure { is_panic: true, message, detail, .. }) = &result
            && !self.allows_panics
        {
            report_violation(format!(
                "the plugin panicked: {message}. {}",
                detail.as_deref().unwrap_or_default()
            ));
        }
        result
    }
}
