//! Logging to stderr.
//!
//! Log lines that cannot be written are dropped, because a closed pipe or a full log disk must not
//! stop the database.

use anyhow::{Context, Result, ensure};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

use crate::settings::LogFormat;

/// Silences the libraries that log SQL text and parameters, which can contain secrets.
const SILENCED_LIBRARIES: &str = "sqlparser=off,tokio_postgres=off";

/// A function that changes the log level. It fails, and changes nothing, if the level is invalid.
pub type SetLevel = Box<dyn Fn(&str) -> Result<()>>;

/// Starts logging to stderr in `format`, for the whole process. Fails if `level` is neither a log
/// level nor a valid filter.
pub fn start(level: &str, format: LogFormat) -> Result<SetLevel> {
    let (reloadable, handle) = reload::Layer::new(filter(level)?);
    let output = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        // Internal errors would be printed to stderr, which panics if stderr is the writer that
        // failed.
        .log_internal_errors(false);
    let subscriber = tracing_subscriber::registry().with(reloadable);
    match format {
        LogFormat::Plain => subscriber.with(output.with_ansi(false)).init(),
        LogFormat::Json => subscriber.with(output.json()).init(),
    }
    Ok(Box::new(move |level| Ok(handle.reload(filter(level)?)?)))
}

/// Starts logging to the file at `path`, appending if it exists. Fails if the file cannot be
/// opened, or if `level` is neither a log level nor a valid filter.
pub fn start_in_file(level: &str, path: &std::path::Path) -> Result<()> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(level)?);
    let file = std::fs::File::options().create(true).append(true).open(path);
    let file = file.with_context(|| format!("cannot open log file {}", path.display()))?;
    builder.with_writer(file).log_internal_errors(false).with_ansi(false).init();
    Ok(())
}

/// Parses a log level or a filter such as `info,basalt=debug`. Any other single word is
/// rejected, because `EnvFilter` would treat it as a target name and silence all other logs.
fn filter(level: &str) -> Result<EnvFilter> {
    let is_filter = level.contains(['=', ',', '[']);
    ensure!(
        is_filter || (!level.is_empty() && level.parse::<LevelFilter>().is_ok()),
        "{level:?} is not a log level; expected off, error, warn, info, debug, trace, or a filter such as \
         info,basalt=debug"
    );
    EnvFilter::try_new(format!("{level},{SILENCED_LIBRARIES}"))
        .with_context(|| format!("log level {level:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_level_is_rejected() {
        for level in ["off", "error", "WARN", "info", "debug", "trace", "info,basalt=debug"] {
            assert!(filter(level).is_ok(), "{level}");
        }
        for level in ["", "warning", "infoo", "basalt_core", "info,basalt_core=loud"] {
            assert!(filter(level).is_err(), "{level}");
        }
    }
}
