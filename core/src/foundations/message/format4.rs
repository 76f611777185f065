//! The encodings of forwarded statements while a cluster may have instances of release 0.3.
//!
//! Until the upgrade is finalized, an instance sends only single statements without user code, and
//! both they and their responses are translated here. It refuses the batches and routines of
//! release 0.3 with [`SqlError::bucket_not_owned`], after which their senders run them themselves.

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{GroupId, SqlError, SqlState, Wire, wire_struct};
use basalt_exec::CommandTag;
use basalt_session::horizon::ReadReport;
use basalt_session::settings::Assignment;
use basalt_session::{Notice, SessionChanges, SessionSequences};
use basalt_types::SqlType;
use bytes::Bytes;

use super::execute::{
    self, Execute, Execution, ForwardedSession, ForwardedStatement, Parameters, Prepare, list_of,
    read_seed, write_seed,
};
use super::executed::{End, Executed, StatementOutput};
use super::stream::Shipment;

/// The tags of the requests.
pub(super) const STATEMENT: u8 = 1;
pub(super) const ROUTINE: u8 = 50;
pub(super) const BATCH: u8 = 163;
/// The tags of the responses.
pub(super) const ROWS: u8 = 1;
pub(super) const FAILED_WITH_SEQUENCES: u8 = 201;

pub(super) const FORMAT: FormatVersion = FormatVersion(4);

/// Returns whether a cluster in `format` has only the requests of this module.
#[inline]
pub fn applies(format: FormatVersion) -> bool {
    format < execute::SINCE
}

/// Writes the fields of a request that has one execution without user code.
pub(super) fn write_statement(w: &mut Writer, request: &Execute) {
    let ([statement], [execution]) = (&request.statements[..], &request.executions[..]) else {
        panic!("a batch is sent before the upgrade is finalized");
    };
    assert!(execution.user_code.is_none(), "user code is sent before the upgrade is finalized");
    statement.write(w, request.omits_templates);
    execution.parameters.write(w);
    w.u32(request.session.backend_pid.cast_unsigned());
    request.session.statement_time.write(w);
    request.session.channels.write(w);
    request.transaction.write(w);
    request.session.sequences.write(w);
    write_seed(w, execution.random_seed.as_ref());
    execution.sequence_values.write(w);
    request.follower.write(w);
    execution.inbox.write(w);
    w.field_since(FORMAT, &execution.formats);
}

/// Reads the fields of [`write_statement`] as a request for `group`.
pub(super) fn read_statement(r: &mut Reader, group: GroupId) -> CodecResult<Execute> {
    let (statement, parameters) = (ForwardedStatement::read(r)?, Wire::read(r)?);
    let (backend_pid, statement_time) = (r.u32()?.cast_signed(), Wire::read(r)?);
    let (channels, transaction, sequences) = (Wire::read(r)?, Wire::read(r)?, Wire::read(r)?);
    let (random_seed, sequence_values) = (read_seed(r)?, Wire::read(r)?);
    let (follower, inbox, formats) = (Wire::read(r)?, Wire::read(r)?, r.field_since(FORMAT)?);
    let session =
        ForwardedSession { backend_pid, statement_time, channels, may_notify: false, sequences };
    let execution = Execution {
        parameters,
        random_seed,
        sequence_values,
        inbox,
        formats,
        ..Execution::default()
    };
    Ok(Execute {
        group,
        session,
        transaction,
        statements: list_of(statement),
        executions: list_of(execution),
        follower,
        is_format4: true,
        ..Execute::default()
    })
}

/// A request that is decoded only to reach the items after it in its frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefusedRequest {
    Routine { statement: Box<Execute>, arguments: Bytes },
    Batch { group: GroupId, statements: Vec<Execute>, batch: Batch },
}

/// The executions of a [`RefusedRequest::Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The position, the statement and the parameters of each execution.
    executions: Vec<((u32, u32), Parameters)>,
    shares: u32,
    prepare: Option<Box<Prepare>>,
}

wire_struct!(Batch {
    executions,
    shares,
    #[since(4)]
    prepare
});

impl RefusedRequest {
    /// Writes the tag and the fields.
    pub(super) fn write(&self, w: &mut Writer) {
        match self {
            RefusedRequest::Routine { statement, arguments } => {
                w.u8(ROUTINE);
                statement.group.write(w);
                write_statement(w, statement);
                arguments.write(w);
            }
            RefusedRequest::Batch { group, statements, batch } => {
                w.u8(BATCH);
                group.write(w);
                w.list(statements, write_statement);
                batch.write(w);
            }
        }
    }

    /// Reads the fields of the request that has the given `tag`.
    pub(super) fn read(tag: u8, r: &mut Reader) -> CodecResult<RefusedRequest> {
        let group = Wire::read(r)?;
        if tag == ROUTINE {
            let statement = Box::new(read_statement(r, group)?);
            return Ok(RefusedRequest::Routine { statement, arguments: Wire::read(r)? });
        }
        let statements = r.list(|r| read_statement(r, group))?;
        Ok(RefusedRequest::Batch { group, statements, batch: Wire::read(r)? })
    }
}

/// The response to a statement, unless that is only an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Rows(Rows),
    /// The statement has failed after it changed the session's `currval` and `lastval` state.
    FailedWithSequences(SqlError, SessionSequences),
}

/// The result of a statement that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    command: u8,
    count: u64,
    /// The column types, which only formats before 4 have used.
    types: Vec<SqlType>,
    pub rows: Shipment,
    warnings: Vec<SqlError>,
    sequences: Option<SessionSequences>,
    notifications: Vec<(String, String)>,
    assignments: Vec<Assignment>,
    report: Option<ReadReport>,
}

impl Response {
    /// Writes the tag and the fields.
    pub(super) fn write(&self, w: &mut Writer) {
        match self {
            Response::Rows(result) => {
                w.u8(ROWS);
                w.u8(result.command);
                w.varint(result.count);
                result.types.write(w);
                result.rows.write(w);
                result.warnings.write(w);
                result.sequences.write(w);
                result.notifications.write(w);
                result.assignments.write(w);
                result.report.write(w);
            }
            Response::FailedWithSequences(error, sequences) => {
                w.require(FORMAT);
                w.u8(FAILED_WITH_SEQUENCES);
                error.write(w);
                sequences.write(w);
            }
        }
    }

    /// Reads the fields of the response that has the given `tag`.
    pub(super) fn read(tag: u8, r: &mut Reader) -> CodecResult<Response> {
        if tag == FAILED_WITH_SEQUENCES {
            return Ok(Response::FailedWithSequences(Wire::read(r)?, Wire::read(r)?));
        }
        Ok(Response::Rows(Rows {
            command: r.u8()?,
            count: r.varint()?,
            types: Wire::read(r)?,
            rows: Wire::read(r)?,
            warnings: Wire::read(r)?,
            sequences: Wire::read(r)?,
            notifications: Wire::read(r)?,
            assignments: Wire::read(r)?,
            report: Wire::read(r)?,
        }))
    }

    /// Translates the response to a single statement. Returns an error if that is all of it.
    pub(super) fn from_executed(mut executed: Executed) -> Result<Response, SqlError> {
        let SessionChanges { defined, assignments, notifications, sequences, .. } =
            *executed.changes.unwrap_or_default();
        if let Some(StatementOutput { tag, rows, notices, report }) = executed.outputs.pop() {
            let (command, count) = tag.to_wire();
            let warnings = notices.into_iter().map(|notice| notice.message).collect();
            return Ok(Response::Rows(Rows {
                command,
                count,
                types: Vec::new(),
                rows,
                warnings,
                sequences,
                notifications,
                assignments,
                report,
            }));
        }
        let End::Failed { error, .. } = executed.end else {
            return Err(SqlError::bucket_not_owned());
        };
        // An interrupt or a conflict must reach the sender as what it is.
        if matches!(&error.state.code()[..2], "08" | "40" | "55" | "57") {
            return Err(error);
        }
        match sequences {
            // No response can carry the names of settings, so the sender runs the statement itself.
            _ if !defined.is_empty() => Err(SqlError::bucket_not_owned()),
            Some(sequences) => Ok(Response::FailedWithSequences(error, sequences)),
            None => Err(error),
        }
    }

    pub(super) fn into_executed(self) -> Executed {
        let (mut executed, mut changes) = (Executed::default(), SessionChanges::default());
        match self {
            Response::Rows(result) => {
                let Rows { rows, warnings, sequences, notifications, assignments, report, .. } =
                    result;
                changes = SessionChanges { assignments, notifications, sequences, ..changes };
                let notices = warnings.into_iter().map(Notice::warning).collect();
                match CommandTag::from_wire(result.command, result.count) {
                    Some(tag) => {
                        executed.outputs.push(StatementOutput { tag, rows, notices, report })
                    }
                    None => {
                        let message = "unknown command tag in response";
                        let error = SqlError::new(SqlState::ProtocolViolation, message);
                        executed.end = End::after(error, notices);
                    }
                }
            }
            Response::FailedWithSequences(error, sequences) => {
                changes.sequences = Some(sequences);
                executed.end = End::after(error, Vec::new());
            }
        }
        executed.changes = (changes != SessionChanges::default()).then(|| Box::new(changes));
        executed
    }
}
