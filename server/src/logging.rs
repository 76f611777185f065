//! Logging to stderr.
//!
//! Log lines that cannot be written are dropped, because a closed pipe or a full log disk must not
//! stop the database. The recent lines are also kept for debug bundles, without user data.
//!
//! Control characters are escaped in all fields, so that no name or error message can start a line
//! of the log or drive the terminal that shows it.

use std::fmt::{self, Write as _};

use anyhow::{Context, Result, ensure};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{self, Layer, SubscriberExt};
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
    let subscriber = tracing_subscriber::registry().with(reloadable).with(RecentLog);
    match format {
        LogFormat::Plain => {
            subscriber.with(output.with_ansi(false).fmt_fields(EscapedFields)).init()
        }
        LogFormat::Json => subscriber.with(output.json()).init(),
    }
    Ok(Box::new(move |level| Ok(handle.reload(filter(level)?)?)))
}

/// Starts logging to the file at `path`, appending if it exists. Fails if the file cannot be
/// opened, or if `level` is neither a log level nor a valid filter.
pub fn start_in_file(level: &str, path: &std::path::Path) -> Result<()> {
    let builder =
        tracing_subscriber::fmt().fmt_fields(EscapedFields).with_env_filter(filter(level)?);
    let file = std::fs::File::options().create(true).append(true).open(path);
    let file = file.with_context(|| format!("cannot open log file {}", path.display()))?;
    builder.with_writer(file).log_internal_errors(false).with_ansi(false).init();
    Ok(())
}

/// The default format of fields, with control characters escaped.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut EscapingWriter(writer)), fields)
    }
}

/// A writer that replaces each control character with an escape sequence such as `\n`.
struct EscapingWriter<W>(W);

impl<W: fmt::Write> fmt::Write for EscapingWriter<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character.is_control() {
            true => write!(self.0, "{}", character.escape_default()),
            false => self.0.write_char(character),
        })
    }
}

/// The modules whose events cannot quote a row or a statement, so that all their fields are kept.
const INFRASTRUCTURE_TARGETS: [&str; 8] = [
    "basalt::",
    "basalt_consensus::",
    "basalt_core::context::env",
    "basalt_core::topology::governor::",
    "basalt_core::entry::instance",
    "basalt_core::topology::membership::",
    "basalt_core::context::transport::",
    "basalt_net::",
];
/// The text fields that are kept in the events of all other modules.
const PUBLIC_FIELDS: [&str; 10] = [
    "message",
    "database",
    "group",
    "index",
    "problem",
    "omission",
    "replicaset",
    "sqlstate",
    "subscription",
    "table",
];

/// A layer that passes each event of level `info` or above to [`basalt_net::recent_log`].
struct RecentLog;

impl<S: Subscriber> Layer<S> for RecentLog {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        // The messages of plugins and of libraries can contain anything, and a failed reload can
        // quote a line of a file with passwords.
        let is_private = !target.starts_with("basalt")
            || target.contains("plugin_runtime")
            || (target == "basalt::reload" && level == Level::ERROR);
        if level > Level::INFO || is_private {
            return;
        }
        let keeps_all = INFRASTRUCTURE_TARGETS.iter().any(|prefix| target.starts_with(prefix));
        let mut line = RedactedLine { text: String::new(), keeps_all };
        let _ = SystemTime.format_time(&mut Writer::new(&mut line.text));
        let _ = write!(line.text, " {level} {target}:");
        event.record(&mut line);
        basalt_net::recent_log::record(&line.text);
    }
}

/// The text of an event, in which the values of fields that may contain user data are omitted.
struct RedactedLine {
    text: String,
    keeps_all: bool,
}

impl RedactedLine {
    fn append(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = EscapingWriter(&mut self.text);
        let _ = match field.name() {
            "message" => write!(text, " {value:?}"),
            name => write!(text, " {name}={value:?}"),
        };
    }
}

impl Visit for RedactedLine {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if self.keeps_all || PUBLIC_FIELDS.contains(&field.name()) {
            self.append(field, value);
        } else {
            self.append(field, &format_args!("(omitted)"));
        }
    }

    // Numbers are counts, sizes, durations and IDs.
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.append(field, &value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.append(field, &value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.append(field, &value);
    }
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
    fn recent_log_omits_errors_that_can_quote_rows_and_the_messages_of_plugins() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(RecentLog), || {
            tracing::warn!(target: "basalt_subscriber::supervisor", error = "private", rows = 3, "failed");
            tracing::warn!(target: "basalt_core::user_code::expiry::task", sqlstate = "23503", "skipped");
            tracing::warn!(target: "plugin", "private");
            tracing::error!(target: "basalt::reload", "private");
            tracing::warn!(target: "basalt_plugin_runtime::invoke", "private");
            tracing::debug!(target: "basalt_net::clients", "private");
            tracing::warn!(target: "basalt_net::outbound", error = "reset", "link lost");
        });
        let text = basalt_net::recent_log::text();
        assert!(text.contains("skipped sqlstate=\"23503\"\n"), "{text}");
        assert!(text.contains("supervisor: failed error=(omitted) rows=3\n"), "{text}");
        assert!(
            text.contains("link lost error=\"reset\"\n") && !text.contains("private"),
            "{text}"
        );
    }

    #[test]
    fn control_characters_are_escaped_in_every_field() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let output = tracing_subscriber::fmt::layer().with_ansi(false).fmt_fields(EscapedFields);
        let output = output.with_writer(file.reopen().unwrap());
        let subscriber = tracing_subscriber::registry().with(RecentLog).with(output);
        tracing::subscriber::with_default(subscriber, || {
            let text = "a\nb\u{1b}c\u{9b}";
            tracing::warn!(target: "basalt_net::clients", error = %text, name = text, "one\ntwo");
        });
        let expected = r#"one\ntwo error=a\nb\u{1b}c\u{9b} name="a\nb\u{1b}c\u{9b}""#;
        for log in [std::fs::read_to_string(file.path()).unwrap(), basalt_net::recent_log::text()] {
            assert!(log.lines().any(|line| line.ends_with(expected)), "{log}");
        }
    }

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
