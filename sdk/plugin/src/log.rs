//! Output to the server's log, through the `log` crate.
//!
//! ```no_run
//! basalt_plugin::log::init();
//! log::info!("the cache is warm");
//! ```
//!
//! Lines have the target `plugin`, and the server's `--log-level` filters them.

use std::fmt;

use basalt_plugin_abi::protocol::HostCall;
use log::{Level, LevelFilter, Log, Metadata, Record};

/// A logger that writes to the server's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct TarantoolLogger {
    mapping: Option<fn(Level) -> SayLevel>,
}

/// A level of Tarantool's log. The server writes the first four as errors, and `Verbose` as
/// `Debug`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SayLevel {
    /// An error from which the plugin cannot recover.
    Fatal,
    /// A failed system call.
    System,
    /// An error.
    Error,
    /// A condition that needs attention at once.
    Crit,
    /// A warning.
    Warn,
    /// An ordinary event.
    Info,
    /// A detail of an event.
    Verbose,
    /// Output for the plugin's developer.
    Debug,
}

impl SayLevel {
    fn server_level(self) -> Level {
        match self {
            SayLevel::Fatal | SayLevel::System | SayLevel::Error | SayLevel::Crit => Level::Error,
            SayLevel::Warn => Level::Warn,
            SayLevel::Info => Level::Info,
            SayLevel::Verbose | SayLevel::Debug => Level::Debug,
        }
    }
}

/// Writes a line at `level` to the server's log. It needs no logger.
pub fn say_format_args(level: SayLevel, message: fmt::Arguments<'_>) {
    write(level.server_level(), message.to_string());
}

/// Writes a line at the level `Error` to the server's log. The arguments are those of `format!`.
#[macro_export]
macro_rules! say_error {
    ($($argument:tt)*) => {
        $crate::log::say_format_args($crate::log::SayLevel::Error, ::std::format_args!($($argument)*))
    };
}

/// Writes a line at the level `Warn` to the server's log. The arguments are those of `format!`.
#[macro_export]
macro_rules! say_warn {
    ($($argument:tt)*) => {
        $crate::log::say_format_args($crate::log::SayLevel::Warn, ::std::format_args!($($argument)*))
    };
}

/// Writes a line at the level `Info` to the server's log. The arguments are those of `format!`.
#[macro_export]
macro_rules! say_info {
    ($($argument:tt)*) => {
        $crate::log::say_format_args($crate::log::SayLevel::Info, ::std::format_args!($($argument)*))
    };
}

/// Writes a line at the level `Verbose` to the server's log. The arguments are those of `format!`.
#[macro_export]
macro_rules! say_verbose {
    ($($argument:tt)*) => {
        $crate::log::say_format_args($crate::log::SayLevel::Verbose, ::std::format_args!($($argument)*))
    };
}

/// Writes a line at the level `Debug` to the server's log. The arguments are those of `format!`.
#[macro_export]
macro_rules! say_debug {
    ($($argument:tt)*) => {
        $crate::log::say_format_args($crate::log::SayLevel::Debug, ::std::format_args!($($argument)*))
    };
}

impl TarantoolLogger {
    /// Creates the logger.
    pub const fn new() -> TarantoolLogger {
        TarantoolLogger { mapping: None }
    }

    /// Creates a logger that writes each record at the level that `mapping` gives for its own.
    pub const fn with_mapping(mapping: fn(Level) -> SayLevel) -> TarantoolLogger {
        TarantoolLogger { mapping: Some(mapping) }
    }

    fn server_level(self, level: Level) -> Level {
        self.mapping.map_or(level, |mapping| mapping(level).server_level())
    }
}

impl Log for TarantoolLogger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        write(self.server_level(record.level()), record.args().to_string());
    }

    fn flush(&self) {}
}

/// Sends the `log` crate's records up to the level `Debug` to the server. Does nothing if the
/// plugin already has a logger.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapping_chooses_the_level_of_each_record() {
        let louder = TarantoolLogger::with_mapping(|level| match level {
            Level::Trace => SayLevel::Verbose,
            _ => SayLevel::Crit,
        });
        assert_eq!(louder.server_level(Level::Info), Level::Error);
        assert_eq!(louder.server_level(Level::Trace), Level::Debug);
        assert_eq!(TarantoolLogger::new().server_level(Level::Trace), Level::Trace);
    }
}
