//! Reloads files, such as certificates and the cluster secret, on SIGHUP or when they change.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Interval between checks for changed files.
const PERIOD: Duration = Duration::from_secs(5);

/// The metadata used to detect a file change: mtime in nanoseconds, ctime in seconds, size and
/// inode. `None` if the file is missing.
type Stamp = Option<(i64, i64, u64, u64)>;

/// A value that is loaded from files and published to subscribers on every reload.
pub struct Reloaded<T> {
    what: &'static str,
    files: Vec<PathBuf>,
    stamps: Vec<Stamp>,
    read: Box<dyn Fn() -> Result<T>>,
    value: watch::Sender<T>,
}

impl<T> Reloaded<T> {
    /// Loads the initial value with `read` and returns its error if that fails. `description` names
    /// the value in log messages.
    pub fn new(
        what: &'static str,
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T> + 'static,
    ) -> Result<Reloaded<T>> {
        let stamps = stamps(&files);
        let value = watch::Sender::new(read()?);
        Ok(Reloaded { what, files, stamps, read: Box::new(read), value })
    }

    pub fn follow(&self) -> watch::Receiver<T> {
        self.value.subscribe()
    }

    /// Reloads the value if a file has changed or `force` is set. On failure, logs the error and
    /// keeps the previous value.
    pub fn refresh(&mut self, must: bool) {
        let stamps = stamps(&self.files);
        if !must && stamps == self.stamps {
            return;
        }
        self.stamps = stamps;
        let what = self.what;
        match (self.read)() {
            Ok(value) => {
                self.value.send_replace(value);
                tracing::info!("reloaded {what}");
            }
            Err(error) => tracing::error!("cannot reload {what}, keeping the old value: {error:#}"),
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| {
        let file = file.metadata().ok()?;
        Some((
            file.mtime_nsec() + file.mtime() * 1_000_000_000,
            file.ctime(),
            file.size(),
            file.ino(),
        ))
    };
    files.iter().map(stamp).collect()
}

/// A listener for SIGHUP, which would otherwise terminate the process.
pub struct Hangups(Signal);

impl Hangups {
    /// Installs the signal handler. Must be called within a Tokio runtime.
    pub fn listen() -> std::io::Result<Hangups> {
        Ok(Hangups(signal(SignalKind::hangup())?))
    }

    /// Calls `refresh(true)` after each SIGHUP and `refresh(false)` after each `POLL_INTERVAL`
    /// without one. Never returns.
    pub async fn follow(&mut self, mut refresh: impl FnMut(bool)) -> Infallible {
        loop {
            tokio::select! {
                received = self.0.recv() => refresh(received.is_some()),
                () = tokio::time::sleep(PERIOD) => refresh(false),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn a_change_is_followed_and_a_mistake_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        std::fs::write(&path, "1").unwrap();
        let read = move || std::fs::read_to_string(&path)?.parse::<u32>().context("no number");
        let mut number = Reloaded::new("the number", vec![file.path().to_owned()], read).unwrap();
        let followed = number.follow();
        let mut after = |text: &str, must| {
            std::fs::write(file.path(), text).unwrap();
            number.refresh(must);
            *followed.borrow()
        };
        assert_eq!([after("22", false), after("many", false), after("333", false)], [22, 22, 333]);
        assert_eq!(after("444", true), 444);
    }
}
