//! The directory of a demo cluster, and its removal however the demo ends.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

/// The file that lists the ports of the instances. It is written before any instance starts.
pub const PORTS_FILE: &str = "ports";

/// The directory that holds the data of all instances.
pub struct Directory {
    pub path: PathBuf,
    /// Deletes the directory when dropped. `None` if the user chose the directory.
    pub temporary: Option<TempDir>,
    /// Whether no cluster has been started in the directory before.
    pub is_new: bool,
    /// The process that deletes a temporary directory if the demo is killed.
    cleaner: Option<Child>,
}

impl Directory {
    /// Opens or creates `path`, or creates a temporary directory if it is `None`.
    pub fn open(path: Option<&Path>) -> Result<Directory> {
        if let Some(path) = path {
            std::fs::create_dir_all(path)
                .with_context(|| format!("cannot create directory {}", path.display()))?;
            let is_new = !path.join(PORTS_FILE).exists();
            return Ok(Directory { path: path.to_owned(), temporary: None, is_new, cleaner: None });
        }
        let temporary = tempfile::Builder::new()
            .prefix("basalt-demo-")
            .tempdir()
            .context("cannot create a temporary directory")?;
        Ok(Directory {
            path: temporary.path().to_owned(),
            // The demo also works in a container that has no shell.
            cleaner: start_cleaner(temporary.path()).ok(),
            temporary: Some(temporary),
            is_new: true,
        })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // `wait` closes the cleaner's stdin first.
        let _ = self.cleaner.as_mut().map(Child::wait);
    }
}

/// Starts a process that deletes `path` and exits once its stdin is closed. The kernel closes that
/// pipe even if this process gets SIGKILL or aborts, when no destructor runs.
fn start_cleaner(path: &Path) -> std::io::Result<Child> {
    Command::new("/bin/sh")
        .args(["-c", r#"read -r line; exec rm -rf -- "$1""#, "basalt-demo-cleaner"])
        .arg(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C and a signal to the demo's process group must not reach the cleaner.
        .process_group(0)
        .spawn()
}
