//! The audit log: a file with one JSON object per line, which all instances of a process share.
//!
//! A record is passed to the operating system before the client learns the outcome, so it survives
//! a crash of the process. It is not synced. If the file cannot be written, the database keeps
//! running, and the log later states how many records it has lost.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use basalt_core::session::audit::{
    AuditEntry, AuditEvent, AuditLog, AuditOutcome, AuditRecord, Issuer, LoginChannel,
};
use serde_json::{Map, Value, json};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// A handle to the open audit log.
#[derive(Clone, Debug)]
pub struct AuditFile(Arc<Mutex<Output>>);

#[derive(Debug)]
struct Output {
    path: PathBuf,
    file: File,
    /// The number of records that could not be written since the last one that could.
    lost: u64,
}

impl AuditFile {
    /// Opens the file at `path` for appending. Only its owner can read a new file.
    pub fn open(path: &Path) -> Result<AuditFile> {
        let output = Output { path: path.to_owned(), file: open(path)?, lost: 0 };
        Ok(AuditFile(Arc::new(Mutex::new(output))))
    }

    /// Opens the path again, after log rotation has renamed the file. Keeps the old file on
    /// failure.
    pub fn reopen(&self) {
        let output = &mut *self.lock();
        match open(&output.path) {
            Ok(file) => output.file = file,
            Err(error) => tracing::error!("{error:#}; keeping the old file"),
        }
    }

    /// Returns the log for the instance with the advertised `address`.
    pub fn for_instance(self, address: String) -> Rc<dyn AuditLog> {
        Rc::new(InstanceLog { file: self, address })
    }

    fn lock(&self) -> MutexGuard<'_, Output> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn open(path: &Path) -> Result<File> {
    let file = File::options().create(true).append(true).mode(0o600).open(path);
    file.with_context(|| format!("cannot open audit log {}", path.display()))
}

#[derive(Debug)]
struct InstanceLog {
    file: AuditFile,
    address: String,
}

impl AuditLog for InstanceLog {
    fn write(&self, record: &AuditRecord) {
        self.append(record_fields(record));
    }

    fn write_entry(&self, issuer: &Issuer, entry: &AuditEntry) {
        self.append(entry_fields(issuer, entry));
    }
}

/// The names and values of a record's fields. Those that do not apply are null.
type Fields = Vec<(&'static str, Value)>;

impl InstanceLog {
    fn append(&self, fields: Fields) {
        let output = &mut *self.file.lock();
        let mut time = String::new();
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        let all =
            [("time", json!(time)), ("instance", json!(self.address))].into_iter().chain(fields);
        let present = all.filter(|(_, value)| !value.is_null());
        let object: Map<_, _> = present.map(|(name, value)| (name.to_owned(), value)).collect();
        let mut lines = format!("{}\n", Value::Object(object));
        if output.lost > 0 {
            // The failed write may have left a partial line.
            let gap = json!({ "time": time, "event": "records_lost", "count": output.lost });
            lines = format!("\n{gap}\n{lines}");
        }
        match output.file.write_all(lines.as_bytes()) {
            Ok(()) => output.lost = 0,
            Err(error) => {
                if output.lost == 0 {
                    tracing::error!(%error, "cannot write the audit log; records are being lost");
                }
                output.lost += 1;
            }
        }
    }
}

fn entry_fields(issuer: &Issuer, entry: &AuditEntry) -> Fields {
    vec![
        ("event", json!("audit")),
        ("audit_type", json!(entry.audit_type)),
        ("statement_id", json!(entry.statement_id)),
        ("substatement_id", json!(entry.substatement_id)),
        ("class", json!(entry.class.name())),
        ("command", json!(entry.command)),
        ("object_type", json!(entry.object.as_ref().map(|(kind, _)| kind))),
        ("object_name", json!(entry.object.as_ref().map(|(_, name)| name))),
        ("user", json!(issuer.user)),
        ("role", json!(issuer.role)),
        ("client", json!(issuer.client)),
        ("database", json!(issuer.database)),
        ("pid", json!(issuer.pid)),
        ("rows", json!(entry.rows)),
        // Many JSON parsers round 64-bit integers.
        ("query_id", json!(entry.query_id.to_string())),
        ("statement", json!(entry.statement)),
        ("parameters", json!(entry.parameters)),
    ]
}

fn record_fields(record: &AuditRecord) -> Fields {
    let (event, channel, role, statement) = match &record.event {
        AuditEvent::Login(channel) => ("login", Some(channel), None, None),
        AuditEvent::Lockout(channel) => ("lockout", Some(channel), None, None),
        AuditEvent::Statement { role, text } => ("statement", None, Some(role), Some(text)),
    };
    let channel = channel.map(|channel| match channel {
        LoginChannel::Postgres => "postgres",
        LoginChannel::Replication => "replication",
        LoginChannel::AdminSocket => "admin_socket",
        LoginChannel::Http => "http",
        LoginChannel::Plugin => "plugin",
    });
    let (outcome, sqlstate) = match &record.outcome {
        AuditOutcome::Success => ("success", None),
        AuditOutcome::Failure(state) => ("failure", Some(state.code())),
        AuditOutcome::RolledBack => ("rolled_back", None),
        AuditOutcome::Unknown => ("unknown", None),
    };
    vec![
        ("event", json!(event)),
        ("outcome", json!(outcome)),
        ("sqlstate", json!(sqlstate)),
        ("channel", json!(channel)),
        ("user", json!(record.user)),
        ("role", json!(role)),
        ("client", json!(record.client)),
        ("database", json!(record.database)),
        ("pid", json!(record.pid)),
        ("statement", json!(statement)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_a_full_disk_has_lost_are_counted_in_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let file = AuditFile::open(&path).unwrap();
        let log = file.clone().for_instance("db1:3301".to_owned());
        let record = AuditRecord {
            event: AuditEvent::Login(LoginChannel::Http),
            outcome: AuditOutcome::Success,
            user: Some("a\nb".to_owned()),
            client: None,
            database: None,
            pid: None,
        };
        (0..2).for_each(|_| log.write(&record));
        std::fs::remove_file(&path).unwrap();
        file.reopen();
        (0..2).for_each(|_| log.write(&record));
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<Value> =
            text.trim().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let events: Vec<_> = lines.iter().map(|line| line["event"].as_str().unwrap()).collect();
        assert_eq!(events, ["records_lost", "login", "login"]);
        assert_eq!((&lines[0]["count"], &lines[1]["user"]), (&json!(2), &json!("a\nb")));
    }
}
