//! A job's connection to a cluster, which moves to the next address after a failure.

use std::time::{Duration, Instant};

use anyhow::Result;
use basalt_core::backup::archive::format_stamp;
use basalt_core::backup::environment::{Progress, Session};
use basalt_core::backup::protocol::STATEMENT;
use basalt_core::base::{SqlError, SqlResult, SqlState};
use bytes::Bytes;

use crate::shell::{Connection, Target};
use crate::{format_error_chain, print_stderr};

/// How long an instance may take to respond before the next one is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The shortest interval between two lines that only report progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A superuser's session on one of several instances.
pub struct ClusterSession {
    /// The instances, starting with the one that is in use.
    targets: Vec<Target>,
    connection: Option<Connection>,
    last_report: Instant,
    /// The last event that was printed other than progress, which is not repeated.
    last_event: String,
    /// Whether the backup being written has been reported as restorable.
    is_restorable: bool,
}

impl ClusterSession {
    /// Connects to the first of `addresses`, which are admin sockets or URLs, that allows it.
    pub fn open(addresses: &[String], application: &str) -> Result<ClusterSession> {
        let mut targets = Vec::new();
        for address in addresses {
            let mut target = Target::from_socket_or_url(address)?;
            let settings = [("application_name", application), ("statement_timeout", "0")];
            target
                .parameters
                .splice(0..0, settings.map(|(name, value)| (name.into(), value.into())));
            targets.push(target);
        }
        let (last_report, last_event) = (Instant::now(), String::new());
        let mut session = ClusterSession {
            targets,
            connection: None,
            last_report,
            last_event,
            is_restorable: false,
        };
        for _ in 1..addresses.len() {
            if session.connect().is_ok() {
                break;
            }
        }
        session.connect()?;
        Ok(session)
    }

    /// Returns the open connection. If opening one fails, the next call tries the next instance.
    fn connect(&mut self) -> Result<&mut Connection> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.targets[0].clone())
                .inspect_err(|_| self.targets.rotate_left(1))?,
        };
        Ok(self.connection.insert(connection))
    }

    fn print_event(&mut self, line: String) {
        if line != self.last_event {
            print_stderr(&format!("{line}\n"));
            self.last_event = line;
        }
    }

    fn print_progress(&mut self, line: &str) {
        if self.last_report.elapsed() >= REPORT_INTERVAL {
            print_stderr(&format!("{line}\n"));
            self.last_report = Instant::now();
        }
    }
}

impl Session for ClusterSession {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        let lost = |error| SqlError::new(SqlState::ConnectionFailure, format_error_chain(&error));
        let reply = self.connect().map_err(lost)?.call(STATEMENT, request, RESPONSE_TIMEOUT);
        let reply = reply.map_err(lost).and_then(|reply| match &reply.error {
            Some(error) => Err(SqlError::from(error)),
            None => Ok(reply.rows().flatten().flatten().next().cloned().unwrap_or_default()),
        });
        // The instance may also be cut off from the others.
        if reply.as_ref().is_err_and(|error| matches!(&error.state.code()[..2], "08" | "57")) {
            self.connection = None;
            self.targets.rotate_left(1);
        }
        reply
    }

    async fn sleep(&mut self, time: Duration) {
        std::thread::sleep(time);
    }

    fn report(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Writing(id) => {
                self.is_restorable = false;
                self.print_event(format!("Writing backup {id}"));
            }
            Progress::Copied { rows } => self.print_progress(&format!("Copied {rows} rows")),
            Progress::Archived(stamp) if !self.is_restorable => {
                self.is_restorable = true;
                self.print_event(format!("The backup is restorable as of {}", format_stamp(stamp)));
            }
            Progress::Archived(_) => {}
            Progress::Verifying(id) => self.print_event(format!("Verifying backup {id}")),
            Progress::Restored { done, total } => {
                self.print_progress(&format!("Restored {done} of {total} objects"))
            }
            Progress::Retrying(error) => {
                self.print_event(format!("Retrying after an error: {}", error.message))
            }
            Progress::Abandoned { backup, cause } => {
                self.print_event(format!(
                    "Backup {backup} cannot be continued, so a new one begins: {}",
                    cause.message
                ));
            }
        }
    }
}
