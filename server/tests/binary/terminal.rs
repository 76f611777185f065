//! The interactive shell, driven through a pseudo-terminal.

#![allow(unsafe_code, reason = "the terminal is set up through libc")]

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, LocalModes, Winsize};

use crate::demo::Demo;
use crate::process::{Process, basalt};

const TIMEOUT: Duration = Duration::from_secs(60);
const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const ARROW_UP: &str = "\x1b[A";

/// A `basalt` process whose controlling terminal is a pseudo-terminal.
struct Terminal {
    process: Process,
    master: File,
    output: Receiver<Vec<u8>>,
    /// The output that `expect` has not consumed yet.
    unread: String,
}

impl Terminal {
    /// Starts `basalt` with `arguments` on a new pseudo-terminal, with `home` as its home and
    /// temporary directory.
    fn start(arguments: &[&str], home: &Path) -> Terminal {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = File::from(pty::openpt(flags).unwrap());
        pty::unlockpt(&master).unwrap();
        let size = Winsize { ws_row: 50, ws_col: 200, ws_xpixel: 0, ws_ypixel: 0 };
        termios::tcsetwinsize(&master, size).unwrap();
        let name = pty::ptsname(&master, Vec::new()).unwrap();
        let name = OsStr::from_bytes(name.as_bytes());
        let slave = || File::options().read(true).write(true).open(name).unwrap();

        let mut command = basalt(arguments);
        command.stdin(slave()).stdout(slave()).stderr(slave());
        command.env("TERM", "xterm").env("HOME", home).env("TMPDIR", home).env_remove("PGPASSWORD");
        // SAFETY: the closure makes only system calls, which is allowed between fork and exec.
        unsafe {
            command.pre_exec(|| {
                rustix::process::setsid()?;
                Ok(rustix::process::ioctl_tiocsctty(std::os::fd::BorrowedFd::borrow_raw(0))?)
            });
        }
        let process = Process::start(&mut command);

        let (sender, output) = mpsc::channel();
        let mut reader = master.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut buffer) {
                let _ = sender.send(buffer[..length].to_vec());
            }
        });
        Terminal { process, master, output, unread: String::new() }
    }

    fn press(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `text` and returns the output up to and including it.
    fn expect(&mut self, text: &str) -> String {
        loop {
            if let Some(start) = self.unread.find(text) {
                return self.unread.drain(..start + text.len()).collect();
            }
            let Ok(bytes) = self.output.recv_timeout(TIMEOUT) else {
                panic!("expected {text:?} in {:?}", self.unread);
            };
            self.unread.push_str(&String::from_utf8_lossy(&bytes));
        }
    }

    /// Enters a line, and returns the output up to the next `prompt`.
    fn enter(&mut self, line: &str, prompt: &str) -> String {
        self.press(&format!("{line}\r"));
        // The editor may redraw the old prompt until it has accepted the line.
        self.expect("\n");
        self.expect(prompt)
    }

    /// Repeats `line` until its output satisfies `condition`.
    fn repeat_until(&mut self, line: &str, condition: impl Fn(&str) -> bool) {
        let start = Instant::now();
        loop {
            let output = self.enter(line, "basalt=# ");
            if condition(&output) {
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "{line}: {output}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn echoes(&self) -> bool {
        termios::tcgetattr(&self.master).unwrap().local_modes.contains(LocalModes::ECHO)
    }
}

fn file_names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn the_demo_opens_a_shell_and_stops_with_it() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&["demo", "--log-level", "info"], home.path());
    let welcome = terminal.expect("basalt=# ");
    assert!(welcome.contains("Cluster page:") && !welcome.contains("INFO"), "{welcome}");
    let is_optimized = !env!("CARGO_BIN_EXE_basalt").ends_with("/debug/basalt");
    assert_eq!(welcome.contains("cargo run --release"), !is_optimized, "{welcome}");

    // Every suggested query works as printed.
    let queries = welcome.split_once("Try:").unwrap().1.split_once("To watch").unwrap().0;
    let mut output = String::new();
    for line in queries.lines().filter(|line| !line.trim().is_empty()) {
        output +=
            &terminal.enter(line, if line.ends_with(';') { "basalt=# " } else { "basalt-# " });
    }
    for expected in ["| lantern |", " Toronto | Leo Tremblay  | 953.00", "Online"] {
        assert!(output.contains(expected), "{output}");
    }
    assert!(terminal.enter(ARROW_UP, "basalt=# ").contains("Online"));

    // Lines that arrive together are all run.
    terminal.enter("BEGIN;\rSELECT 1 / 0;", "basalt=*# ");
    terminal.expect("basalt=!# ");
    terminal.enter("ROLLBACK;", "basalt=# ");

    // Ctrl-C discards unfinished input, aborts a COPY and cancels a running statement.
    terminal.enter("SELECT 'unfinished", "basalt-# ");
    terminal.press(CTRL_C);
    terminal.expect("basalt=# ");
    terminal.enter("COPY warehouse FROM STDIN;", ">> ");
    terminal.enter("5", ">> ");
    terminal.press(CTRL_C);
    assert!(terminal.expect("basalt=# ").contains("ERROR"));
    terminal.enter("SELECT 6 * 7; SELECT pg_sleep(600);", "(1 row)");
    // Nothing signals that the statement has started, so repeat until it is canceled.
    let start = Instant::now();
    while !terminal.unread.contains("canceling statement due to user request") {
        assert!(start.elapsed() < TIMEOUT, "not canceled: {:?}", terminal.unread);
        terminal.press(CTRL_C);
        while let Ok(bytes) = terminal.output.recv_timeout(Duration::from_millis(500)) {
            terminal.unread.push_str(&String::from_utf8_lossy(&bytes));
        }
    }
    terminal.expect("basalt=# ");
    terminal.press("CREATE USER ann PASSWORD 'Secret-word1';\r");
    terminal.expect("CREATE ROLE");
    terminal.expect("basalt=# ");

    terminal.enter("\\q", "Stopping the cluster.");
    assert!(terminal.process.wait());
    assert_eq!(file_names(home.path()), [".basalt_history"], "the data directory is deleted");
    let history = std::fs::read_to_string(home.path().join(".basalt_history")).unwrap();
    assert!(history.contains("ROLLBACK;") && !history.contains("Secret"), "{history}");
}

#[test]
fn the_demo_survives_the_loss_of_a_data_center_with_an_arbiter() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&["demo", "--topology", "arbiter", "--empty"], home.path());
    terminal.expect("basalt=# ");
    let mut run = |line: &str| terminal.enter(line, "basalt=# ");
    run("CREATE TABLE t (id int PRIMARY KEY);");
    assert!(run("\\stop dc1").contains("Stopped dc1"));
    let inserted = run("INSERT INTO t SELECT generate_series(1, 50);");
    assert!(inserted.contains("INSERT 0 50"), "{inserted}");
    assert!(run("\\stop dc2").contains("the shell needs one running instance"));
    assert!(run("\\start dc9").contains("no instance or data center is named"));
    assert!(run("\\start dc1").contains("Started dc1"));
    assert!(run("SELECT sum(id) FROM t;").contains("1275"));
    terminal.enter("\\q", "Stopping the cluster.");
    assert!(terminal.process.wait());
}

#[test]
fn the_bank_keeps_running_through_a_crash_and_the_addition_of_a_replica_set() {
    let home = tempfile::tempdir().unwrap();
    let arguments = ["demo", "--workload", "bank", "--rate", "100"];
    let mut terminal = Terminal::start(&arguments, home.path());
    terminal.expect("basalt=# ");
    let makes_progress = |terminal: &mut Terminal| {
        // The first report covers the time before this call.
        terminal.enter("\\bank", "basalt=# ");
        terminal.repeat_until("\\bank", |report| {
            report.contains("All checks passed") && !report.contains(": 0 per second")
        });
    };
    let is_true = |output: &str| output.contains("\n t\r");
    makes_progress(&mut terminal);

    assert!(terminal.enter("\\kill dc1", "basalt=# ").contains("Killed dc1"));
    makes_progress(&mut terminal);
    // A new replica set must not depend on the first instance, which is in dc1.
    assert!(terminal.enter("\\add", "basalt=# ").contains("Started default_3"));
    let has_buckets = "SELECT count(DISTINCT current_replicaset_name) = 3 FROM _pico_bucket;";
    terminal.repeat_until(has_buckets, is_true);
    terminal.enter("\\start dc1", "basalt=# ");
    let all_online = "SELECT count(*) = 9 FROM _pico_instance WHERE current_state->>0 = 'Online';";
    terminal.repeat_until(all_online, is_true);

    // Balancing may have moved all leaders out of dc1.
    let leader = "SELECT current_master_name FROM _pico_replicaset WHERE name = 'default_1';";
    let output = terminal.enter(leader, "basalt=# ");
    let leader = output.split_whitespace().find(|word| word.starts_with("default_1_")).unwrap();
    assert!(terminal.enter(&format!("\\kill {leader}"), "basalt=# ").contains("Killed"));
    makes_progress(&mut terminal);

    terminal.enter("\\q", "Stopping the cluster.");
    assert!(terminal.process.wait());
    assert_eq!(file_names(home.path()), [".basalt_history"]);
}

#[test]
fn a_terminated_demo_restores_the_terminal() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&["demo", "--nodes", "1", "--empty"], home.path());
    assert!(!terminal.expect("basalt=# ").contains("sample"));
    assert!(!terminal.echoes());
    terminal.process.signal("-TERM");
    terminal.expect("Stopping the cluster.");
    assert!(terminal.echoes());
    assert!(terminal.process.wait());
    assert!(file_names(home.path()).is_empty());
}

#[test]
fn no_shell_serves_until_ctrl_c() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&["demo", "--nodes", "1", "--no-shell"], home.path());
    terminal.expect("Ctrl-C stops the cluster.");
    terminal.press(CTRL_C);
    assert!(terminal.process.wait());
}

#[test]
fn a_missing_password_is_prompted_for() {
    let home = tempfile::tempdir().unwrap();
    let demo = Demo::start(home.path());
    let (password, address) = demo.urls()[0]["postgres://admin:".len()..].split_once('@').unwrap();
    let url = format!("postgres://admin@{address}");
    let mut terminal = Terminal::start(&["sql", &url], home.path());
    terminal.expect("Password for user admin: ");
    while terminal.echoes() {
        std::thread::yield_now();
    }
    assert!(!terminal.enter(password, "basalt=# ").contains(password));
    terminal.press(CTRL_D);
    assert!(terminal.process.wait());
}
