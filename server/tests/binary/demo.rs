//! A test fixture that runs `basalt demo` in a child process and kills it when the test ends.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::process::{self, Process, basalt};

/// A running three-node demo cluster.
pub struct Demo {
    process: Process,
    /// The text that the demo printed once it was ready.
    pub greeting: String,
}

impl Demo {
    /// Starts a demo cluster, or restarts the one in `directory`, and waits until it is ready.
    pub fn start(directory: &Path) -> Demo {
        let directory = directory.display().to_string();
        let args = ["demo", "--no-shell", "--empty", "--data-dir", &directory];
        let mut process = Process::start(basalt(&args).stdout(Stdio::piped()));
        let greeting = process.wait_for_stdout("Ctrl-C stops");
        Demo { process, greeting }
    }

    /// Returns the superuser's connection URL for each node.
    pub fn urls(&self) -> Vec<&str> {
        self.greeting.split('"').filter(|word| word.starts_with("postgres://")).collect()
    }

    fn admin_socket(&self) -> PathBuf {
        let line = self.greeting.lines().find(|line| line.contains("basalt admin ")).unwrap();
        PathBuf::from(line.rsplit(' ').next().unwrap())
    }

    /// Runs a script with `basalt admin`. Returns whether it succeeded, and its stdout followed by
    /// its stderr.
    pub fn admin(&self, script: &str) -> (bool, String) {
        let (succeeded, printed, errors) = process::admin(&self.admin_socket(), script);
        (succeeded, printed + &errors)
    }

    /// Sends SIGINT and returns whether the process exited successfully.
    pub fn interrupt(self) -> bool {
        self.process.stop("-INT")
    }
}
