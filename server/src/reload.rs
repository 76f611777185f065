//! Reloads files, such as certificates and the cluster secret, on SIGHUP or when they change.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Interval between checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The metadata used to detect a file change: mtime in nanoseconds, ctime in seconds, size and
/// inode. `None` if the file is missing.
type FileStamp = Option<(i64, i64, u64, u64)>;

/// A value that is loaded from files and published to subscribers on every reload.
pub struct Reloadable<T> {
    description: &'static str,
    files: Vec<PathBuf>,
    stamps: Vec<FileStamp>,
    read: Box<dyn Fn() -> Result<T>>,
    value: watch::Sender<T>,
}

impl<T> Reloadable<T> {
    /// Loads the initial value with `read` and returns its error if that fails. `files` are the
    /// paths to watch for changes, and `description` names the value in log messages.
    pub fn new(
        description: &'static str,
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T> + 'static,
    ) -> Result<Reloadable<T>> {
        let stamps = stamps(&files);
        let value = watch::Sender::new(read()?);
        Ok(Reloadable { description, files, stamps, read: Box::new(read), value })
    }

    pub fn subscribe(&self) -> watch::Receiver<T> {
        self.value.subscribe()
    }

    /// Reloads the value if a file has changed or `force` is set. On failure, logs the error and
    /// keeps the previous value.
    pub fn refresh(&mut self, force: bool) {
        let stamps = stamps(&self.files);
        if !force && stamps == self.stamps {
            return;
        }
        self.stamps = stamps;
        let description = self.description;
        match (self.read)() {
            Ok(value) => {
                self.value.send_replace(value);
                tracing::info!("reloaded {description}");
            }
            Err(error) => {
                tracing::error!("cannot reload {description}, keeping the old value: {error:#}")
            }
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<FileStamp> {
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
pub struct SighupListener(Signal);

impl SighupListener {
    /// Installs the signal handler. Must be called within a Tokio runtime.
    pub fn listen() -> std::io::Result<SighupListener> {
        Ok(SighupListener(signal(SignalKind::hangup())?))
    }

    /// Calls `refresh(true)` after each SIGHUP and `refresh(false)` after each `POLL_INTERVAL`
    /// without one. Never returns.
    pub async fn run(&mut self, mut refresh: impl FnMut(bool)) -> Infallible {
        loop {
            tokio::select! {
                received = self.0.recv() => refresh(received.is_some()),
                () = tokio::time::sleep(POLL_INTERVAL) => refresh(false),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn valid_change_is_reloaded_and_invalid_change_is_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        std::fs::write(&path, "1").unwrap();
        let read = move || std::fs::read_to_string(&path)?.parse::<u32>().context("no number");
        let mut number = Reloadable::new("the number", vec![file.path().to_owned()], read).unwrap();
        let receiver = number.subscribe();
        let mut after = |text: &str, force| {
            std::fs::write(file.path(), text).unwrap();
            number.refresh(force);
            *receiver.borrow()
        };
        assert_eq!([after("22", false), after("many", false), after("333", false)], [22, 22, 333]);
        assert_eq!(after("444", true), 444);
    }
}
