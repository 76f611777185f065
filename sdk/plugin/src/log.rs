//! Output to the server's log, through the `log` crate.
//!
//! ```no_run
//! basalt_plugin::log::init();
//! log::info!("the cache is warm");
//! ```
//!
//! Lines have the target `plugin`, and the server's `--log-level` filters them.

use basalt_plugin_abi::protocol::HostCall;
use log::{Level, LevelFilter, Log, Metadata, Record};

/// A logger that writes to the server's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct TarantoolLogger {
    _private: (),
}

impl TarantoolLogger {
    /// Creates the logger.
    pub const fn new() -> TarantoolLogger {
        TarantoolLogger { _private: () }
    }
}

impl Log for TarantoolLogger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        write(record.level(), record.args().to_string());
    }

    fn flush(&self) {}
}

/// Sends the `log` crate's records up to the level `Debug` to the server. Does nothing if the plugin
/// already has a logger.
pub fn init() {
    static LOGGER: TarantoolLogger = TarantoolLogger::new();
    if log::set_logger(&LOGGER).is_ok() {
        log::set_max_level(LevelFilter::Debug);
    }
}

/// Writes a line to the server's log, or to standard error from another thread.
pub(crate) fn write(level: Level, message: String) {
    let request = HostCall::Log { level: level as u8, message };
    if let (Err(_), HostCall::Log { message, .. }) = (crate::runtime::call(&request), &request) {
        eprintln!("{level} plugin: {message}");
    }
}
