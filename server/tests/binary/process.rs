//! Helpers that run the `basalt` binary as a child process of a test.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Returns a command that runs `basalt` with `args` and an empty stdin.
pub fn basalt<S: AsRef<OsStr>>(args: &[S]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_basalt"));
    // Without a home, the command neither finds nor registers the developer's local instances.
    command.args(args).stdin(Stdio::null()).env_remove("HOME").env_remove("XDG_STATE_HOME");
    // The order of text must not follow the developer's language.
    command.env("BASALT_INIT_LOCALE", "C.UTF-8");
    command
}

/// Returns the arguments that run an instance on free ports, with its data in `directory/data`.
pub fn on_free_ports(directory: &Path) -> Vec<String> {
    let data_dir = directory.join("data").display().to_string();
    ["run", "--data-dir", &data_dir, "--listen", ":0", "--pg-listen", ":0", "--http-listen", ":0"]
        .map(str::to_owned)
        .to_vec()
}

/// A child process that is killed when dropped.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Process {
        Process(command.spawn().unwrap())
    }

    /// Starts a server with `flags` and waits until it is listening. Returns the process and its
    /// "listening" log line.
    pub fn listening(flags: &[String]) -> (Process, String) {
        let (process, log) = Process::listening_with_log(flags);
        (process, log.lines().last().unwrap().to_owned())
    }

    /// Starts a server with `flags` and waits until it is listening. Returns the process and its
    /// log through the "listening" line.
    pub fn listening_with_log(flags: &[String]) -> (Process, String) {
        let mut process = Process::start(basalt(flags).stderr(Stdio::piped()));
        let log = process.0.stderr.take().unwrap();
        let output = process.wait_for(log, "listening");
        (process, output)
    }

    /// Starts a server with `flags`, waits until it is listening, and then closes its stderr pipe
    /// so that its log writes fail.
    pub fn listening_with_closed_log(flags: &[String]) -> Process {
        let mut process = Process::start(basalt(flags).stderr(Stdio::piped()));
        let mut log = BufReader::new(process.0.stderr.take().unwrap());
        let mut line = String::new();
        while !line.contains("listening") {
            line.clear();
            assert!(log.read_line(&mut line).unwrap() > 0, "{:?} ended", process.0.id());
        }
        process
    }

    /// Waits until a line on stdout contains `text`, and returns the output up to and including
    /// that line.
    pub fn wait_for_stdout(&mut self, text: &str) -> String {
        let out = self.0.stdout.take().unwrap();
        self.wait_for(out, text)
    }

    fn wait_for(&self, from: impl Read + Send + 'static, text: &str) -> String {
        let mut from = BufReader::new(from);
        let mut output = String::new();
        while !output.contains(text) {
            assert!(from.read_line(&mut output).unwrap() > 0, "{:?} ended: {output}", self.0.id());
        }
        // Keep draining the pipe so that the process does not block on it.
        std::thread::spawn(move || from.lines().count());
        output
    }

    /// Waits for the process to exit and returns whether it succeeded.
    pub fn wait(mut self) -> bool {
        self.0.wait().unwrap().success()
    }

    /// Sends a signal, given as an option of `kill` such as `-TERM`.
    pub fn signal(&self, signal: &str) {
        let pid = self.0.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
        // The other threads keep running until one has been scheduled and has taken the signal.
        let status = || std::fs::read_to_string(format!("/proc/{pid}/status"));
        while signal == "-STOP" && status().is_ok_and(|status| !status.contains("(stopped)")) {
            std::thread::yield_now();
        }
    }

    /// Sends a signal, waits for the process to exit, and returns whether it exited successfully.
    pub fn stop(mut self, signal: &str) -> bool {
        self.signal(signal);
        self.0.wait().unwrap().success()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a script with `basalt admin --csv`. Returns whether it succeeded, its stdout and its
/// stderr.
pub fn admin(socket: &Path, script: &str) -> (bool, String, String) {
    let mut admin = basalt(&["admin".as_ref(), socket.as_os_str(), "--csv".as_ref()])
        .arg("--continue-on-error")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The write fails if the command has already exited because the server is not up.
    let _ = admin.stdin.take().unwrap().write_all(script.as_bytes());
    let output = admin.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}
