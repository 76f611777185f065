//! The interface through which an instance reaches the files and code of plugins.

use std::rc::Rc;
use std::task::Poll;

use basalt_base::{SqlError, SqlState};
use basalt_plugin_abi::manifest::Manifest;
use basalt_plugin_abi::protocol::{Callback, Failure, HostCall, Output, Reply};

/// The source of plugins. Each version has a directory of its own.
pub trait Loader {
    /// Reads and parses the manifest of a plugin version.
    fn manifest(&self, plugin: &str, version: &str) -> Result<Manifest, LoadError>;

    /// Reads a text file. `path` is relative to the manifest.
    fn read(&self, plugin: &str, version: &str, path: &str) -> Result<String, LoadError>;

    /// Starts to load a new copy of a library, which shares no state with earlier ones.
    fn load(&self, plugin: &str, version: &str) -> Loading;

    /// Returns whether the instance runs in the simulator, where plugins must not start threads.
    fn is_simulated(&self) -> bool {
        false
    }
}

/// A library that is being loaded. The instance calls the function until it is ready, because
/// loading can take longer than a turn may.
pub type Loading = Box<dyn FnMut() -> Poll<Result<Rc<dyn Library>, LoadError>>>;

/// A loaded plugin library.
pub trait Library {
    /// Runs `callback`, which calls `host` for each of its requests. `host` may suspend the current
    /// fiber, during which further callbacks can run.
    ///
    /// # Errors
    /// The plugin's error or panic.
    fn invoke(
        &self,
        callback: &Callback,
        host: &mut dyn FnMut(HostCall) -> Reply,
    ) -> Result<Output, Failure>;

    /// Returns the number of times that the plugin has run for long without a host call.
    fn stalls(&self) -> u64 {
        0
    }
}

/// The reason why a plugin's file cannot be used, as a message that names the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The file does not exist or cannot be read.
    Missing(String),
    /// The manifest is not valid.
    Invalid(String),
    /// The library is not a plugin that this server can run.
    Incompatible(String),
}

impl From<LoadError> for SqlError {
    fn from(error: LoadError) -> SqlError {
        match error {
            LoadError::Missing(message) => SqlError::new(SqlState::UndefinedFile, message)
                .with_hint("Every instance needs the plugin's files in its --share-dir."),
            LoadError::Invalid(message) => SqlError::new(SqlState::InvalidParameterValue, message),
            LoadError::Incompatible(message) => {
                SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            }
        }
    }
}
