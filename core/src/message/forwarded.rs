//! The request with which a session has its statements executed on another instance.

use std::sync::Arc;

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{
    CatalogVersion, DatabaseId, GroupId, SqlResult, TransactionProgress, UserId, Wire,
};
use basalt_exec::ColumnFormats;
use basalt_session::SessionSequences;
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

use super::stream::StreamRef;
use crate::follower::message::QuerySnapshot;
use crate::membership::message::{read_pair, write_pair};
use crate::txn::message::OneRoundOffer;

/// The tags of the requests, one for each [`ExecutionMode`].
pub(super) const STATEMENT: u8 = 1;
pub(super) const ROUTINE: u8 = 50;
pub(super) const BATCH: u8 = 163;

/// The first format that has [`ForwardedStatement::formats`].
pub(super) const FORMATS_SINCE: FormatVersion = FormatVersion(4);

/// A list of statements of one session, for the leader of `group` or for one of its followers. Its
/// copies share the list, so that the sender can keep one at little cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedRequest {
    pub group: GroupId,
    /// The different statements, of which the first has the state of the session. There is exactly
    /// one unless the request is a batch.
    pub statements: Arc<[ForwardedStatement]>,
    pub mode: ExecutionMode,
    /// Whether the encoding leaves out the templates, because the recipient should know the
    /// [handles](crate::transport::statement_handles) of all statements. It is `false` after
    /// decoding.
    pub omits_templates: bool,
}

/// The way in which the statements of a [`ForwardedRequest`] run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecutionMode {
    /// The statement runs once, and has no user code. The response has its rows.
    Single,
    /// The statements run as the listed executions, in their transaction.
    Batch(Arc<ForwardedBatch>),
    /// The statement runs once with its user code, either as a `Write` or in its transaction. For a
    /// `CALL`, `arguments` has the evaluated input parameters.
    Routine { arguments: Bytes },
}

impl ForwardedRequest {
    /// Creates the request that runs one `statement`.
    #[inline]
    pub fn new(group: GroupId, statement: ForwardedStatement, mode: ExecutionMode) -> Self {
        ForwardedRequest { group, statements: Arc::new([statement]), mode, omits_templates: false }
    }

    /// Creates the request that runs `statements`, which have no parameters, as `batch` says.
    pub fn batch(
        group: GroupId,
        statements: Vec<ForwardedStatement>,
        batch: ForwardedBatch,
    ) -> Self {
        let mode = ExecutionMode::Batch(Arc::new(batch));
        ForwardedRequest { group, statements: statements.into(), mode, omits_templates: false }
    }

    /// Returns the first statement for modification.
    pub fn statement_mut(&mut self) -> &mut ForwardedStatement {
        &mut Arc::make_mut(&mut self.statements)[0]
    }

    /// Returns whether the request is addressed to a follower.
    #[inline]
    pub fn is_for_follower(&self) -> bool {
        matches!(self.mode, ExecutionMode::Single) && self.statements[0].follower.is_some()
    }
}

/// Writes the tag and the fields of `request`.
pub(super) fn write_request(w: &mut Writer, request: &ForwardedRequest) {
    let ForwardedRequest { group, statements, mode, omits_templates } = request;
    w.u8(match mode {
        ExecutionMode::Single => STATEMENT,
        ExecutionMode::Routine { .. } => ROUTINE,
        ExecutionMode::Batch(_) => BATCH,
    });
    group.write(w);
    if let ExecutionMode::Batch(batch) = mode {
        w.list(statements, |w, statement| statement.write(w, *omits_templates));
        return ForwardedBatch::write(batch, w);
    }
    assert_eq!(statements.len(), 1, "only a batch has several statements");
    statements[0].write(w, *omits_templates);
    if let ExecutionMode::Routine { arguments } = mode {
        w.bytes(arguments);
    }
}

/// Reads the fields of the request that has the given `tag`.
pub(super) fn read_request(tag: u8, r: &mut Reader) -> CodecResult<ForwardedRequest> {
    let group = Wire::read(r)?;
    if tag == BATCH {
        let statements = r.list(ForwardedStatement::read)?;
        return Ok(ForwardedRequest::batch(group, statements, Wire::read(r)?));
    }
    let statement = ForwardedStatement::read(r)?;
    let mode = match tag {
        ROUTINE => ExecutionMode::Routine { arguments: r.bytes()? },
        _ => ExecutionMode::Single,
    };
    Ok(ForwardedRequest::new(group, statement, mode))
}

/// The executions of one replica set's share of a [batch](crate::engine::batch).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedBatch {
    pub executions: Vec<BatchExecution>,
    /// The number of replica sets that have a share.
    pub shares: u32,
    /// The prepare that follows the executions. The request must then be a
    /// [`Write`](super::RequestKind::Write). Since format 4.
    pub prepare: Option<Box<BatchPrepare>>,
}

/// The request to prepare a [batch that is a whole transaction](crate::engine::batch_commit).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchPrepare {
    /// The progress of the transaction after the batch.
    pub transaction: TransactionProgress,
    pub primary: GroupId,
    pub offer: OneRoundOffer,
}

/// One execution in a [`ForwardedBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchExecution {
    /// The number of executions that precede this one in the batch, on any replica set.
    pub position: u32,
    /// The index in [`ForwardedRequest::statements`].
    pub statement: u32,
    pub parameters: Parameters,
}

basalt_base::wire_struct!(ForwardedBatch {
    executions,
    shares,
    #[since(4)]
    prepare
});
basalt_base::wire_struct!(BatchPrepare { transaction, primary, offer });
basalt_base::wire_struct!(BatchExecution { position, statement, parameters });

/// The part of a forwarded statement that is the same in all of its executions: its text, and the
/// session state that determines its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatementTemplate {
    pub user: UserId,
    /// The name of the session user, if it differs from the current user.
    pub session_user: Option<String>,
    pub database: DatabaseId,
    pub sql: String,
    pub parameter_types: Vec<SqlType>,
    pub search_path: Vec<String>,
    /// The session's non-default settings, as names and values in the form that `SET` accepts.
    pub settings: Arc<[(String, String)]>,
    pub is_hot_standby: bool,
    /// The versions of the definitions used by the sender's plan, from which the client got its
    /// parameter and column descriptions. The recipient's plan must use the same versions.
    pub definitions: Vec<CatalogVersion>,
    /// A hash of the result types of the sender's plan. Another release may infer other types,
    /// which the client would misread.
    pub result_types: u32,
}

impl Wire for StatementTemplate {
    fn write(&self, w: &mut Writer) {
        w.u32(self.user.0);
        w.option(self.session_user.as_deref(), Writer::str);
        self.database.write(w);
        w.str(&self.sql);
        self.parameter_types.write(w);
        w.list(&self.search_path, |w, schema| w.str(schema));
        w.list(&self.settings, write_pair);
        self.is_hot_standby.write(w);
        w.list(&self.definitions, |w, version| w.varint(version.0));
        w.u32(self.result_types);
    }

    fn read(r: &mut Reader) -> CodecResult<StatementTemplate> {
        Ok(StatementTemplate {
            user: UserId(r.u32()?),
            session_user: r.option(Reader::string)?,
            database: Wire::read(r)?,
            sql: r.string()?,
            parameter_types: Wire::read(r)?,
            search_path: r.list(Reader::string)?,
            settings: r.list(read_pair)?.into(),
            is_hot_standby: r.bool()?,
            definitions: r.list(|r| Ok(CatalogVersion(r.varint()?)))?,
            result_types: r.u32()?,
        })
    }
}

/// One execution of a statement that another instance has forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedStatement {
    /// The sender's [handle](crate::transport::statement_handles) for the template, or `None`
    /// if that is too large to be remembered.
    pub handle: Option<u64>,
    /// The template. It is `None` only after decoding, if the recipient should know the handle.
    pub template: Option<Arc<StatementTemplate>>,
    pub parameters: Parameters,
    /// The value of `pg_backend_pid()`.
    pub backend_pid: i32,
    /// The start of the client's statement, in microseconds since 2000-01-01 UTC, if the forwarded
    /// statement belongs to a routine.
    pub statement_time: Option<i64>,
    /// The channels that the session listens on, if the statement may read them.
    pub channels: Vec<String>,
    /// The progress of the enclosing transaction, or `None` for an autocommit statement.
    pub transaction: Option<TransactionProgress>,
    /// The session's `currval` and `lastval` state, if the statement uses sequences.
    pub sequences: Option<SessionSequences>,
    /// The seed of the random numbers by which the statement was routed, if any.
    pub random_seed: Option<[u8; 32]>,
    /// The values that the sender has already taken for the statement's `nextval` calls.
    pub sequence_values: std::collections::BTreeMap<basalt_base::TableId, Vec<i64>>,
    /// The snapshot to read if the recipient is a follower, or `None` if it must be the leader.
    pub follower: Option<QuerySnapshot>,
    /// The inbox to which a large query may send rows before its response.
    pub inbox: Option<StreamRef>,
    /// The client's formats if the rows are to be its `DataRow` messages, or `None` for values.
    pub formats: Option<ColumnFormats>,
}

impl ForwardedStatement {
    /// Encodes the statement. If `omits_template` is set, its handle stands for its template.
    fn write(&self, w: &mut Writer, omits_template: bool) {
        w.option(self.handle, Writer::u64);
        let template = self.template.as_deref().filter(|_| !omits_template);
        w.option(template, |w, template| template.write(w));
        self.parameters.write(w);
        w.u32(self.backend_pid.cast_unsigned());
        self.statement_time.write(w);
        w.list(&self.channels, |w, channel| w.str(channel));
        w.option(self.transaction.as_ref(), |w, progress| progress.write(w));
        self.sequences.write(w);
        w.option(self.random_seed.as_ref(), |w, seed| w.raw(seed));
        self.sequence_values.write(w);
        self.follower.write(w);
        self.inbox.write(w);
        w.field_since(FORMATS_SINCE, &self.formats);
    }

    fn read(r: &mut Reader) -> CodecResult<ForwardedStatement> {
        Ok(ForwardedStatement {
            handle: r.option(Reader::u64)?,
            template: r.option(Wire::read)?.map(Arc::new),
            parameters: Wire::read(r)?,
            backend_pid: r.u32()?.cast_signed(),
            statement_time: Wire::read(r)?,
            channels: r.list(Reader::string)?,
            transaction: r.option(Wire::read)?,
            sequences: Wire::read(r)?,
            random_seed: r
                .option(|r| Ok(r.raw(32)?[..].try_into().expect("32 bytes were read")))?,
            sequence_values: Wire::read(r)?,
            follower: Wire::read(r)?,
            inbox: Wire::read(r)?,
            formats: r.field_since(FORMATS_SINCE)?,
        })
    }
}

/// The binary values of a statement's parameters in one buffer. As in a `Bind` message, each
/// follows its length in four bytes, which is -1 for NULL.
///
/// The text that a client has bound would not do. The sender parses it in any case, to report the
/// errors of `Bind` and to route the statement, and a second parse could give another value, as it
/// would for `now`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameters(Vec<u8>);

const NULL_LENGTH: u32 = u32::MAX;
/// The room that a new buffer has for each parameter, in bytes. It suffices for a UUID.
const PARAMETER_BYTES: usize = 24;

impl Parameters {
    /// Encodes `values`, which have these `types`. Fails if a value has no binary form.
    pub fn encode(types: &[SqlType], values: &[Datum]) -> SqlResult<Parameters> {
        let mut out = Vec::with_capacity(values.len() * PARAMETER_BYTES);
        for (ty, value) in types.iter().zip(values) {
            out.extend_from_slice(&NULL_LENGTH.to_be_bytes());
            if !value.is_null() {
                let start = out.len();
                binary_format::encode(*ty, value, &mut out)?;
                let length = (out.len() - start) as u32;
                out[start - 4..start].copy_from_slice(&length.to_be_bytes());
            }
        }
        Ok(Parameters(out))
    }

    /// Decodes the values, which have these `types`. Fails if one is not valid for its type.
    pub fn decode(&self, types: &[SqlType]) -> SqlResult<Vec<Datum>> {
        let mut values = Vec::with_capacity(types.len());
        self.decode_into(types, &mut values)?;
        Ok(values)
    }

    /// Like [`Parameters::decode`], but appends the values to `values`.
    pub fn decode_into(&self, types: &[SqlType], values: &mut Vec<Datum>) -> SqlResult<()> {
        for (ty, value) in types.iter().zip(self.values()) {
            values.push(match value {
                Some(bytes) => binary_format::decode(*ty, bytes)?,
                None => Datum::Null,
            });
        }
        Ok(())
    }

    /// Returns the size of the values and their lengths, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Iterates over the binary values, with `None` for NULL.
    fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk::<4>()?;
            let length = Some(u32::from_be_bytes(*length)).filter(|length| *length != NULL_LENGTH);
            let (value, after) = after.split_at(length.unwrap_or(0) as usize);
            rest = after;
            Some(length.map(|_| value))
        })
    }
}

impl Wire for Parameters {
    fn write(&self, w: &mut Writer) {
        w.varint(self.values().count() as u64);
        for value in self.values() {
            w.option(value, Writer::bytes);
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Parameters> {
        let mut out = Vec::new();
        r.list(|r| {
            let value = r.option(Reader::bytes)?;
            let bytes = value.as_deref().unwrap_or_default();
            let length = if value.is_some() { bytes.len() as u32 } else { NULL_LENGTH };
            out.reserve(4 + bytes.len());
            out.extend_from_slice(&length.to_be_bytes());
            out.extend_from_slice(bytes);
            Ok(())
        })?;
        Ok(Parameters(out))
    }
}
