//! The line that shows the progress of an online schema change while the shell waits for it.

use std::io::IsTerminal;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;

use super::{Connection, Patience, Target};
use crate::print_stderr;

/// The time between updates, and the limit for each of them.
const INTERVAL: Duration = Duration::from_secs(1);
/// The first words of the statements that can copy a table.
const KEYWORDS: [&str; 3] = ["ALTER", "CREATE", "REINDEX"];
/// The control sequence that erases the current line of a terminal.
const ERASE_LINE: &str = "\r\x1b[K";
const PROGRESS: &str = "
    SELECT pg_catalog.format('%s: %s of about %s rows', phase, tuples_done, tuples_total)
    FROM pg_catalog.pg_stat_progress_rewrite WHERE pid = $1::int4";

/// A guard that shows the progress on stderr, and erases it when dropped.
pub struct ProgressLine {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl ProgressLine {
    /// Starts to follow the statement `sql`, which `connection` is about to run. Returns `None` if
    /// it cannot copy a table, or if stderr is not a terminal.
    pub fn start(connection: &Connection, sql: &str) -> Option<ProgressLine> {
        let first = sql.split_whitespace().next()?;
        let may_copy = KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(first));
        if !may_copy || connection.status() != b'I' || !std::io::stderr().is_terminal() {
            return None;
        }
        let (target, pid) = (connection.target().clone(), connection.pid()?);
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().spawn(move || follow(target, pid, &stopped));
        Some(ProgressLine { stop, thread: Some(thread.ok()?) })
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Shows the progress of the session `pid` until `stopped` receives a message. Any failure only
/// ends the display.
fn follow(target: Target, pid: i32, stopped: &Receiver<()>) {
    let is_running = || stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout);
    if !is_running() {
        return;
    }
    let Ok(mut connection) = Connection::open(target) else { return };
    let (pid, mut is_shown) = (Bytes::copy_from_slice(&pid.to_be_bytes()), false);
    while let Ok(reply) = connection.call(PROGRESS, pid.clone(), INTERVAL, Patience::Once) {
        if let Some(text) = reply.single_value() {
            print_stderr(&format!("{ERASE_LINE}{}", text.replace(char::is_control, " ")));
            is_shown = true;
        }
        if reply.error.is_some() || !is_running() {
            break;
        }
    }
    if is_shown {
        print_stderr(ERASE_LINE);
    }
}
