//! The request with which a session has its statements executed on another instance.
//!
//! As in CockroachDB's `BatchRequest`, a single statement is a list of one execution, and the commit
//! is an optional last step:
//!
//! | `transaction` | sent as a [`Write`](super::RequestKind::Write) | after the executions |
//! |---|---|---|
//! | none | no | nothing: the statement only reads |
//! | none | yes | the recipient commits, and logs the response |
//! | open | no | nothing: the session ends the transaction later |
//! | open | yes | the recipient prepares as `prepare` says, and logs the results |
//!
//! The response is [`Executed`](super::Executed). In both encodings, one flag stands for all the
//! fields of a struct that a simple statement leaves empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{
    CatalogVersion, DatabaseId, GroupId, SqlResult, TableId, TransactionProgress, UserId, Wire,
    wire_struct,
};
use basalt_exec::ColumnFormats;
use basalt_session::SessionSequences;
use basalt_session::batch::BATCH_EXECUTIONS_MAX;
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;
use smallvec::SmallVec;

use super::stream::StreamRef;
use crate::statements::follower::message::QuerySnapshot;
use crate::topology::membership::message::{read_pair, write_pair};
use crate::transactions::txn::message::OneRoundOffer;

/// The first format that has [`Execute`] and its response in their present encodings.
pub(super) const SINCE: FormatVersion = FormatVersion(5);

/// A list that nearly always has one item, which then needs no allocation.
pub type ShortList<T> = SmallVec<T, 1>;

/// Returns the list that has only `item`.
#[inline]
pub fn list_of<T>(item: T) -> ShortList<T> {
    SmallVec::inline([item])
}

/// Executions of the statements of one session, for a replica of `group`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Execute {
    pub group: GroupId,
    pub session: ForwardedSession,
    /// The progress of the enclosing transaction, or `None` for an autocommit statement.
    pub transaction: Option<TransactionProgress>,
    /// The different statements. The recipient builds its session from the first.
    pub statements: ShortList<ForwardedStatement>,
    /// The executions in order. The first one that does not succeed ends the request.
    pub executions: ShortList<Execution>,
    /// The snapshot to read if the recipient is a follower, or `None` if it must be the leader.
    pub follower: Option<QuerySnapshot>,
    /// Whether the executions run beside those of other replica sets, and so must not wait.
    pub is_speculative: bool,
    /// The limit on the size of all rows in bytes, if they must fit in the response. Without one,
    /// there is a single execution, whose rows can be a stream.
    pub result_bytes_max: Option<u32>,
    pub prepare: Option<Box<Prepare>>,
    /// Whether the request and its response have the encodings of [format 4](super::format4).
    pub is_format4: bool,
    /// Whether the encoding leaves out the templates, because the recipient should know the
    /// [handles](crate::context::transport::statement_handles) of all statements. It is `false`
    /// after decoding.
    pub omits_templates: bool,
}

/// The state of a session that changes too often to be part of a [`StatementTemplate`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedSession {
    /// The value of `pg_backend_pid()`.
    pub backend_pid: i32,
    /// The start of the client's statement, in microseconds since 2000-01-01 UTC, if the forwarded
    /// statement belongs to a routine.
    pub statement_time: Option<i64>,
    /// The channels that the session listens on, if a statement may read them.
    pub channels: Vec<String>,
    /// Whether user code may notify, because the session's instance has admitted it as a sender.
    pub may_notify: bool,
    /// The session's `currval` and `lastval` state, if a statement may use sequences.
    pub sequences: Option<SessionSequences>,
}

/// A statement as its recipient identifies it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedStatement {
    /// The sender's [handle](crate::context::transport::statement_handles) for the template, or
    /// `None` if that is too large to be remembered.
    pub handle: Option<u64>,
    /// The template. It is `None` only after decoding, if the recipient should know the handle.
    pub template: Option<Arc<StatementTemplate>>,
}

/// One execution of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Execution {
    /// The index in [`Execute::statements`].
    pub statement: u32,
    /// The number of executions that precede this one in its
    /// [batch](crate::statements::engine::batch), on any replica set.
    pub position: u32,
    pub parameters: Parameters,
    /// The seed of the random numbers by which the statement was routed, if any.
    pub random_seed: Option<[u8; 32]>,
    /// The values that the sender has already taken for the statement's `nextval` calls.
    pub sequence_values: BTreeMap<TableId, Vec<i64>>,
    /// The inbox to which a large query may send rows before its response.
    pub inbox: Option<StreamRef>,
    /// Whether the reader of the inbox [fetches pages](basalt_exec::RowSink::reads_pages).
    pub is_paged: bool,
    /// The client's formats if the rows are to be its `DataRow` messages, or `None` for values.
    pub formats: Option<ColumnFormats>,
    /// The further inputs of a statement that runs functions, a procedure or triggers.
    pub user_code: Option<Box<UserCode>>,
}

/// The inputs of a [delegated](crate::user_code::call::delegation) statement besides its
/// parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserCode {
    /// The evaluated input parameters of a `CALL`, as a frame.
    pub arguments: Bytes,
    /// The catalog version that the leader must have in a serializable transaction block.
    pub catalog: Option<CatalogVersion>,
    /// The block's [`unlocked_sequences`](basalt_session::Transaction::unlocked_sequences).
    pub unlocked_sequences: BTreeMap<TableId, CatalogVersion>,
}

/// The request to prepare a [batch that is a whole
/// transaction](crate::statements::engine::batch_commit).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepare {
    /// The progress of the transaction after the batch.
    pub transaction: TransactionProgress,
    pub primary: GroupId,
    pub offer: OneRoundOffer,
}

wire_struct!(UserCode { arguments, catalog, unlocked_sequences });
wire_struct!(Prepare { transaction, primary, offer });

impl Execute {
    /// Returns whether the statement runs with its user code.
    #[inline]
    pub fn has_user_code(&self) -> bool {
        self.executions.iter().any(|execution| execution.user_code.is_some())
    }

    /// Returns whether the fields agree with each other, and with the request being a
    /// [`Write`](super::RequestKind::Write) if `is_write` is set.
    #[inline]
    pub fn is_well_formed(&self, is_write: bool) -> bool {
        let is_valid = |execution: &Execution| {
            (execution.statement as usize) < self.statements.len()
                && (execution.position as usize) < BATCH_EXECUTIONS_MAX
        };
        let (in_transaction, has_user_code) = (self.transaction.is_some(), self.has_user_code());
        let has_valid_list = match self.result_bytes_max {
            None => self.executions.len() == 1 && self.prepare.is_none(),
            Some(_) => {
                !self.executions.is_empty()
                    && in_transaction
                    && !has_user_code
                    && self.follower.is_none()
            }
        };
        let has_valid_end = match self.follower {
            Some(_) => !is_write && !has_user_code,
            None if in_transaction => is_write == self.prepare.is_some(),
            // User code can write, whatever its statement does.
            None => is_write || !has_user_code,
        };
        has_valid_list && has_valid_end && self.executions.iter().all(is_valid)
    }

    /// Writes the fields.
    pub(super) fn write(&self, w: &mut Writer) {
        let Execute {
            group,
            session,
            transaction,
            statements,
            executions,
            follower,
            is_speculative,
            result_bytes_max,
            prepare,
            is_format4: _,
            omits_templates,
        } = self;
        group.write(w);
        session.write(w);
        transaction.write(w);
        w.list(statements, |w, statement| statement.write(w, *omits_templates));
        w.list(executions, |w, execution| execution.write(w));
        let has_details = follower.is_some()
            || *is_speculative
            || result_bytes_max.is_some()
            || prepare.is_some();
        has_details.write(w);
        if has_details {
            follower.write(w);
            is_speculative.write(w);
            result_bytes_max.write(w);
            prepare.write(w);
        }
    }

    /// Reads the fields. The request is large, so each one is decoded in its final place.
    pub(super) fn read(r: &mut Reader) -> CodecResult<Arc<Execute>> {
        let mut shared = Arc::<Execute>::default();
        let request = Arc::get_mut(&mut shared).expect("the request is new");
        request.group = Wire::read(r)?;
        request.session.read_fields(r)?;
        request.transaction = Wire::read(r)?;
        r.list(|r| ForwardedStatement::read(r).map(|one| request.statements.push(one)))?;
        r.list(|r| {
            request.executions.push(Execution::default());
            request.executions.last_mut().expect("it was just added").read_fields(r)
        })?;
        if r.bool()? {
            request.follower = Wire::read(r)?;
            request.is_speculative = Wire::read(r)?;
            request.result_bytes_max = Wire::read(r)?;
            request.prepare = Wire::read(r)?;
        }
        Ok(shared)
    }
}

impl ForwardedSession {
    fn write(&self, w: &mut Writer) {
        let ForwardedSession { backend_pid, statement_time, channels, may_notify, sequences } =
            self;
        w.u32(backend_pid.cast_unsigned());
        let has_details =
            statement_time.is_some() || !channels.is_empty() || *may_notify || sequences.is_some();
        has_details.write(w);
        if has_details {
            statement_time.write(w);
            channels.write(w);
            may_notify.write(w);
            sequences.write(w);
        }
    }

    /// Decodes the fields into this session, which is empty.
    fn read_fields(&mut self, r: &mut Reader) -> CodecResult<()> {
        self.backend_pid = r.u32()?.cast_signed();
        if r.bool()? {
            self.statement_time = Wire::read(r)?;
            self.channels = Wire::read(r)?;
            self.may_notify = Wire::read(r)?;
            self.sequences = Wire::read(r)?;
        }
        Ok(())
    }
}

impl ForwardedStatement {
    /// Encodes the statement. If `omits_template` is set, its handle stands for its template.
    pub(super) fn write(&self, w: &mut Writer, omits_template: bool) {
        w.option(self.handle, Writer::u64);
        let template = self.template.as_deref().filter(|_| !omits_template);
        w.option(template, |w, template| template.write(w));
    }

    pub(super) fn read(r: &mut Reader) -> CodecResult<ForwardedStatement> {
        Ok(ForwardedStatement { handle: r.option(Reader::u64)?, template: Wire::read(r)? })
    }
}

impl Execution {
    fn write(&self, w: &mut Writer) {
        let Execution {
            statement,
            position,
            parameters,
            random_seed,
            sequence_values,
            inbox,
            is_paged,
            formats,
            user_code,
        } = self;
        parameters.write(w);
        formats.write(w);
        let has_details = *statement != 0
            || *position != 0
            || random_seed.is_some()
            || !sequence_values.is_empty()
            || inbox.is_some()
            || *is_paged
            || user_code.is_some();
        has_details.write(w);
        if has_details {
            statement.write(w);
            position.write(w);
            write_seed(w, random_seed.as_ref());
            sequence_values.write(w);
            inbox.write(w);
            is_paged.write(w);
            user_code.write(w);
        }
    }

    /// Decodes the fields into this execution, which is empty.
    fn read_fields(&mut self, r: &mut Reader) -> CodecResult<()> {
        self.parameters = Wire::read(r)?;
        self.formats = Wire::read(r)?;
        if r.bool()? {
            self.statement = Wire::read(r)?;
            self.position = Wire::read(r)?;
            self.random_seed = read_seed(r)?;
            self.sequence_values = Wire::read(r)?;
            self.inbox = Wire::read(r)?;
            self.is_paged = Wire::read(r)?;
            self.user_code = Wire::read(r)?;
        }
        Ok(())
    }
}

pub(super) fn write_seed(w: &mut Writer, seed: Option<&[u8; 32]>) {
    w.option(seed, |w, seed| w.raw(seed));
}

pub(super) fn read_seed(r: &mut Reader) -> CodecResult<Option<[u8; 32]>> {
    r.option(|r| Ok(r.raw(32)?[..].try_into().expect("32 bytes were read")))
}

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

/// The binary values of a statement's parameters in one buffer. As in a `Bind` message, each
/// follows its length in four bytes, which is -1 for NULL.
///
/// The text that a client has bound would not do. The sender parses it in any case, to report the
/// errors of `Bind` and to route the statement, and a second parse could give another value, as it
/// would for `now`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameters(SmallVec<u8, PARAMETER_BYTES>);

const NULL_LENGTH: u32 = u32::MAX;
/// The room that a new buffer has for each parameter, in bytes. It suffices for a UUID, so
/// decoding a typical key allocates nothing.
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
        Ok(Parameters(out.into()))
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
        let mut out = SmallVec::new();
        r.list(|r| {
            let value = r.option(Reader::bytes)?;
            let bytes = value.as_deref().unwrap_or_default();
            let length = if value.is_some() { bytes.len() as u32 } else { NULL_LENGTH };
            out.reserve(4 + bytes.len());
            out.extend_from_slice_copy(&length.to_be_bytes());
            out.extend_from_slice_copy(bytes);
            Ok(())
        })?;
        Ok(Parameters(out))
    }
}
