//! The records of the audit log: logins, and statements that change the schema, roles or
//! privileges. The [statement audit](crate::statement_audit) adds others on request.
//!
//! A record is written once its outcome is final. Schema changes are transactional, so a statement
//! in a transaction waits as a [`PendingRecord`] until the transaction commits, or until the
//! statement is rolled back.
//!
//! A record must not contain a secret. It therefore has the SQLSTATE of an error but not its
//! message, which can quote the input, and its statement text has passed through
//! [`without_literals`].

use std::rc::Rc;

use basalt_base::{SqlError, SqlState};
use basalt_parser::split::lexemes;
use basalt_types::text_format::truncate_utf8;

/// The size in bytes at which the text of a recorded statement is cut off.
const STATEMENT_BYTES_MAX: usize = 64 << 10;

/// The destination of an instance's audit records. It cannot influence the instance, so a run is
/// the same with and without one.
pub trait AuditLog: std::fmt::Debug {
    /// Stores `record`. The client has not been told the outcome yet.
    fn write(&self, record: &AuditRecord);

    /// Stores the `entry` of a statement that `issuer` has issued.
    fn write_entry(&self, issuer: &Issuer, entry: &AuditEntry);
}

/// One entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRecord {
    pub event: AuditEvent,
    pub outcome: AuditOutcome,
    /// The role that has logged in or tried to. `None` if there is no such role, because a name
    /// that is unknown may be a password in the wrong field.
    pub user: Option<String>,
    /// The client's `host:port`, or `None` for the admin socket and for work without a client.
    pub client: Option<String>,
    pub database: Option<String>,
    /// The process ID of the session, if there is one.
    pub pid: Option<i32>,
}

/// The subject of an audit record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditEvent {
    Login(LoginChannel),
    /// The start of a period in which a client's logins are refused after repeated failures.
    Lockout(LoginChannel),
    /// A statement, and the role whose privileges it used.
    Statement {
        role: String,
        text: String,
    },
}

/// The session that has issued a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// The role that has logged in.
    pub user: String,
    /// The role whose privileges the statement uses.
    pub role: String,
    /// The client's `host:port`, or `None` for the admin socket and for work without a client.
    pub client: Option<String>,
    pub database: String,
    pub pid: Option<i32>,
}

/// A class of statements in `pgaudit.log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditClass {
    Read,
    Write,
    Function,
    Role,
    Ddl,
    Misc,
    MiscSet,
}

impl AuditClass {
    /// Returns the name in records, in which `SET` counts as miscellaneous.
    pub fn name(self) -> &'static str {
        match self {
            AuditClass::Read => "READ",
            AuditClass::Write => "WRITE",
            AuditClass::Function => "FUNCTION",
            AuditClass::Role => "ROLE",
            AuditClass::Ddl => "DDL",
            AuditClass::Misc | AuditClass::MiscSet => "MISC",
        }
    }
}

/// A record of the statement audit, with the fields of pgaudit's entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditEntry {
    /// `SESSION` if `pgaudit.log` has selected the statement, or `OBJECT` if `pgaudit.role` has.
    pub audit_type: &'static str,
    /// The number of the client's statement in its session.
    pub statement_id: u64,
    /// 1 for the client's statement, and then a number for each statement of its routines.
    pub substatement_id: u64,
    pub class: AuditClass,
    pub command: String,
    /// The kind of the object, such as `TABLE`, and its qualified name.
    pub object: Option<(&'static str, String)>,
    pub query_id: i64,
    pub statement: Option<String>,
    /// The values of the parameters, if they were requested.
    pub parameters: Option<Vec<Option<String>>>,
    /// The number of rows returned or changed, if it was requested and the statement has succeeded.
    pub rows: Option<u64>,
}

/// A report of the statement audit to its engine.
#[derive(Clone, Copy, Debug)]
pub enum StatementReport<'a> {
    Audited(&'a AuditEntry),
    /// A statement that `log_statement` selects.
    Logged {
        statement: &'a str,
        parameters: Option<&'a [Option<String>]>,
    },
    /// A statement that has changed many `rows`, or has truncated a table for `None`.
    LargeChange {
        query_id: i64,
        statement: &'a str,
        rows: Option<u64>,
    },
}

/// The interface through which a client logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginChannel {
    Postgres,
    Replication,
    AdminSocket,
    Http,
    /// A password check that a plugin makes for its own client.
    Plugin,
}

/// The final result of a login or statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditOutcome {
    /// The login was accepted, or the statement has committed.
    Success,
    Failure(SqlState),
    /// The statement succeeded, but its transaction or savepoint was rolled back.
    RolledBack,
    /// The instance could not determine whether the statement has committed.
    Unknown,
}

impl AuditOutcome {
    /// Returns the outcome of an operation that has ended with `error`, or has succeeded for
    /// `None`.
    pub fn of(error: Option<&SqlError>) -> AuditOutcome {
        match error.map(|error| error.state) {
            None => AuditOutcome::Success,
            Some(SqlState::TransactionResolutionUnknown | SqlState::StatementCompletionUnknown) => {
                AuditOutcome::Unknown
            }
            Some(state) => AuditOutcome::Failure(state),
        }
    }
}

/// A login that has ended, as a session reports it to its engine.
#[derive(Clone, Copy, Debug)]
pub struct LoginAttempt<'a> {
    pub channel: LoginChannel,
    /// The name that the client has sent.
    pub user: &'a str,
    /// The client's `host:port`, or `None` if it has no network address.
    pub client: Option<&'a str>,
    /// The name of the database and the process ID, if the login got as far as opening a session.
    pub session: Option<(&'a str, i32)>,
}

/// The record of a statement whose transaction is still open. It is written when it is dropped, as
/// rolled back unless it has been [resolved](PendingRecord::resolve), so no way of ending a
/// transaction can lose it.
#[derive(Debug)]
pub struct PendingRecord {
    log: Rc<dyn AuditLog>,
    record: AuditRecord,
}

impl PendingRecord {
    pub fn new(log: Rc<dyn AuditLog>, record: AuditRecord) -> PendingRecord {
        PendingRecord { log, record: AuditRecord { outcome: AuditOutcome::RolledBack, ..record } }
    }

    /// Writes the record with the `outcome` of its transaction's commit.
    pub fn resolve(mut self, outcome: AuditOutcome) {
        self.record.outcome = outcome;
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        self.log.write(&self.record);
    }
}

/// Returns `sql` on one line, without comments, and with `'?'` in place of each string constant.
///
/// Every constant is removed, because a secret can be in any of them: a password, a connection
/// string, a plugin's setting, or another statement in the body of a function.
pub fn without_literals(sql: &str) -> String {
    let mut out = String::new();
    let mut follows_blank = false;
    for lexeme in lexemes(sql) {
        let is_comment = lexeme.starts_with("--") || lexeme.starts_with("/*");
        if is_comment || lexeme.starts_with(|c: char| c.is_ascii() && c.is_whitespace()) {
            follows_blank = !out.is_empty();
            continue;
        }
        let is_string = match lexeme.strip_prefix('$') {
            Some(rest) => rest.contains('$'),
            None => !lexeme.starts_with('"') && lexeme.contains('\''),
        };
        out.extend(std::mem::take(&mut follows_blank).then_some(' '));
        out.push_str(if is_string { "'?'" } else { lexeme });
        if out.len() > STATEMENT_BYTES_MAX {
            return format!("{}…", truncate_utf8(&out, STATEMENT_BYTES_MAX));
        }
    }
    out
}
