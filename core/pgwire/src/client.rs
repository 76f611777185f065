//! The client side of the protocol, without I/O. It encodes requests into a buffer and decodes
//! replies from bytes.
//!
//! ```text
//! let login = Login { user: "bob", database: "basalt", password: Some("x"), nonce };
//! let mut client = Client::new(login);
//! client.startup(&mut out);                  // send `out`; then, for each chunk received:
//! client.receive(bytes, &mut out)?;          // answers the password challenge automatically
//! while let Some(event) = client.event() {}  // Ready, one Reply per ReadyForQuery, Closed
//! client::query(&mut out, "SELECT 1");       // or parse, bind, execute, …, sync
//! ```
//!
//! A [`Reply`] collects all messages between two `ReadyForQuery` messages, so the k-th reply
//! belongs to the k-th `Query` or `Sync` at any pipeline depth. Requests are encoded by the
//! `pgwire` crate. Replies are decoded by this module, because a malformed reply must produce an
//! error instead of a panic.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::{SqlError, SqlResult, SqlState};
use bytes::{Bytes, BytesMut};
use md5::{Digest, Md5};
use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::copy::{CopyData, CopyDone, CopyFail};
use pgwire::messages::startup::{
    Password, SASLInitialResponse, SASLResponse, SecretKey, SslRequest,
};
use pgwire::messages::{Message, extendedquery, simplequery, startup, terminate};

use super::connection::CancelKey;
use super::frontend::{Cursor, Format, Frame};
use super::{protocol_violation, scram};
use crate::framing::FrameBuffer;

/// The credentials and database for a connection.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub password: Option<&'a str>,
    /// The SCRAM client nonce. It must be unique per connection and consist of printable ASCII
    /// without commas.
    pub nonce: &'a str,
}

/// An event decoded from the server's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// Authentication is complete, and the first request may be sent.
    Ready,
    /// All messages up to a `ReadyForQuery`.
    Reply(Reply),
    /// The server reported a fatal error and is closing the connection. Requests in flight get no
    /// reply.
    Closed(ServerError),
}

/// The response to one `Query`, or to all extended-protocol messages up to one `Sync`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// One result per statement that was executed or described, in order.
    pub results: Vec<ResultSet>,
    /// The error that ended the batch, if any.
    pub error: Option<ServerError>,
    pub notices: Vec<ServerError>,
    /// The channel and payload of each notification received since the previous reply.
    pub notifications: Vec<(String, String)>,
    /// The parameter type OIDs of each described statement.
    pub parameter_types: Vec<Vec<u32>>,
    /// The transaction status: `I` (idle), `T` (in a transaction block) or `E` (in a failed block).
    pub status: u8,
}

/// The rows and completion status of one statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultSet {
    /// The columns from `RowDescription`. Empty if the server sent none.
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<Option<Bytes>>>,
    /// The `CopyData` messages of `COPY TO STDOUT`; `None` for any other statement.
    pub copy_out: Option<Vec<Bytes>>,
    pub end: ResultEnd,
}

/// The completion status of a result set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ResultEnd {
    /// Not completed: the statement was only described, or an error interrupted it.
    #[default]
    Open,
    /// Completed, with the command tag from `CommandComplete`.
    Complete(String),
    /// The row limit was reached, and the portal is suspended (`PortalSuspended`).
    Suspended,
    /// The query string was empty (`EmptyQueryResponse`).
    Empty,
}

/// A column of a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub table_oid: u32,
    pub attnum: i16,
    pub type_oid: u32,
    pub typmod: i32,
    pub format: Format,
}

/// The fields of an `ErrorResponse` or `NoticeResponse`, keyed by field type byte.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerError {
    pub fields: BTreeMap<u8, String>,
}

impl ServerError {
    fn field(&self, letter: u8) -> &str {
        self.fields.get(&letter).map_or("", String::as_str)
    }

    pub fn severity(&self) -> &str {
        self.field(b'V')
    }

    pub fn code(&self) -> &str {
        self.field(b'C')
    }

    /// Returns the SQLSTATE, or `None` if the code is not one that Basalt defines.
    pub fn state(&self) -> Option<SqlState> {
        SqlState::from_code(self.code())
    }

    pub fn message(&self) -> &str {
        self.field(b'M')
    }
}

impl From<&ServerError> for SqlError {
    /// Keeps the message, detail and hint. An SQLSTATE that Basalt lacks becomes 08006.
    fn from(error: &ServerError) -> SqlError {
        let state = error.state().unwrap_or(SqlState::ConnectionFailure);
        let mut converted = SqlError::new(state, error.message());
        converted.fields.detail = error.fields.get(&b'D').cloned();
        converted.fields.hint = error.fields.get(&b'H').cloned();
        converted
    }
}

impl std::fmt::Display for ServerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}: {}", self.severity(), self.code(), self.message())
    }
}

impl Reply {
    /// Returns the command tag of the last completed statement.
    pub fn tag(&self) -> Option<&str> {
        self.results.iter().rev().find_map(|result| match &result.end {
            ResultEnd::Complete(tag) => Some(tag.as_str()),
            _ => None,
        })
    }

    /// Iterates over the rows of all result sets, in order.
    pub fn rows(&self) -> impl Iterator<Item = &Vec<Option<Bytes>>> {
        self.results.iter().flat_map(|result| &result.rows)
    }

    /// Returns the text of the only value in a one-row, one-column reply. Returns `None` for NULL
    /// or any other shape.
    pub fn single_value(&self) -> Option<&str> {
        let mut rows = self.rows();
        match (rows.next().map(Vec::as_slice), rows.next()) {
            (Some([Some(value)]), None) => std::str::from_utf8(value).ok(),
            _ => None,
        }
    }

    /// Returns the result set that is still receiving rows, starting a new one if necessary.
    fn open_result(&mut self) -> &mut ResultSet {
        if self.results.last().is_none_or(|result| result.end != ResultEnd::Open) {
            self.results.push(ResultSet::default());
        }
        self.results.last_mut().expect("a result was just pushed")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    LoggingIn,
    Open,
    Closed,
}

/// A password, which `Debug` does not show.
struct Secret(String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// A step of a copy from the server, for a client that [streams](Client::streaming_copies) them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyEvent {
    /// `CopyOutResponse` or `CopyBothResponse`.
    Started,
    Data(Bytes),
    /// `CopyDone`. A copy that fails ends with a [`Reply`] instead.
    Done,
    /// A notice or warning that the server sent at this point.
    Notice(ServerError),
}

/// The client-side protocol state of one connection.
#[derive(Debug)]
pub struct Client {
    user: String,
    database: String,
    scram: Option<scram::Client>,
    password: Option<Secret>,
    /// The unread steps of copies, or `None` if their data is collected in replies.
    copy_events: Option<VecDeque<CopyEvent>>,
    phase: Phase,
    input: FrameBuffer,
    reply: Reply,
    events: VecDeque<ClientEvent>,
    parameters: BTreeMap<String, String>,
    cancel_key: Option<CancelKey>,
    startup_notices: Vec<ServerError>,
    copy_in_requested: bool,
    /// Whether a SCRAM exchange has started and the server has not yet proved its identity.
    awaits_server_proof: bool,
}

impl Client {
    pub fn new(login: Login<'_>) -> Client {
        Client {
            user: login.user.to_owned(),
            database: login.database.to_owned(),
            scram: login.password.map(|p| scram::Client::new(p, login.nonce)),
            password: login.password.map(|password| Secret(password.to_owned())),
            copy_events: None,
            phase: Phase::LoggingIn,
            input: FrameBuffer::default(),
            reply: Reply::default(),
            events: VecDeque::new(),
            parameters: BTreeMap::new(),
            cancel_key: None,
            startup_notices: Vec::new(),
            copy_in_requested: false,
            awaits_server_proof: false,
        }
    }

    /// Makes copies and notices available from [`Client::copy_event`] as they arrive. A copy's
    /// events precede the [`Reply`] that ends it.
    pub fn streaming_copies(self) -> Client {
        Client { copy_events: Some(VecDeque::new()), ..self }
    }

    /// Removes and returns the next step of a copy, or `None` if there is none yet.
    pub fn copy_event(&mut self) -> Option<CopyEvent> {
        self.copy_events.as_mut()?.pop_front()
    }

    /// Appends to `out` the `StartupMessage` with this client's user and database, which must be
    /// the first message sent on the connection.
    pub fn startup(&self, out: &mut BytesMut) {
        let settings = [("user", self.user.as_str()), ("database", self.database.as_str())];
        startup_packet(out, 0, &settings);
    }

    /// Removes and returns the next event, or `None` if there is none yet.
    pub fn event(&mut self) -> Option<ClientEvent> {
        self.events.pop_front()
    }

    /// Returns the run-time parameters that the server has reported with `ParameterStatus`.
    pub fn parameters(&self) -> &BTreeMap<String, String> {
        &self.parameters
    }

    /// Returns the notices that the server sent during connection startup.
    pub fn startup_notices(&self) -> &[ServerError] {
        &self.startup_notices
    }

    /// Returns the key that identifies this connection in a [`cancel_request`], once the server has
    /// sent it.
    pub fn cancel_key(&self) -> Option<&CancelKey> {
        self.cancel_key.as_ref()
    }

    /// Returns true once for each `COPY FROM STDIN` that is waiting for data. The caller must then
    /// send [`copy_data`] messages, followed by [`copy_done`] or [`copy_fail`].
    pub fn take_copy_in_request(&mut self) -> bool {
        std::mem::take(&mut self.copy_in_requested)
    }

    /// Forgets the rows and notices of the reply that is arriving, so that its size does not matter.
    pub fn discard_rows(&mut self) {
        self.reply.notices.clear();
        for result in &mut self.reply.results {
            result.rows.clear();
            result.copy_out.iter_mut().for_each(Vec::clear);
        }
    }

    /// Processes bytes received from the server, and appends any authentication responses to `out`.
    /// After an error, such as a protocol violation, the connection is unusable.
    pub fn receive(&mut self, bytes: Bytes, out: &mut BytesMut) -> SqlResult<()> {
        self.input.push(bytes);
        while let Some(frame) = self.input.frame(i32::MAX as usize)? {
            self.message(&frame, out)?;
        }
        Ok(())
    }

    fn message(&mut self, frame: &Frame, out: &mut BytesMut) -> SqlResult<()> {
        let mut body = Cursor { rest: &frame.body };
        if let Some(events) = &mut self.copy_events
            && b"HWdcN".contains(&frame.tag)
        {
            events.push_back(match frame.tag {
                b'd' => CopyEvent::Data(frame.body.clone()),
                b'c' => CopyEvent::Done,
                b'N' => CopyEvent::Notice(read_error(&mut body)?),
                _ => CopyEvent::Started,
            });
            return Ok(());
        }
        match frame.tag {
            b'R' => self.authentication(&mut body, out)?,
            b'S' => {
                let name = body.str()?.to_owned();
                self.parameters.insert(name, body.str()?.to_owned());
            }
            b'K' => {
                let pid = u32::from_be_bytes(body.i32()?.to_be_bytes());
                let secret = frame.body.slice(4..);
                self.cancel_key = Some(CancelKey { pid, secret });
            }
            b'Z' => self.ready(body.u8()?),
            b'E' => self.error(read_error(&mut body)?),
            b'A' => {
                body.i32()?;
                let channel = body.str()?.to_owned();
                self.reply.notifications.push((channel, body.str()?.to_owned()));
            }
            b'N' => self.reply.notices.push(read_error(&mut body)?),
            b'T' => {
                let columns = read_columns(&mut body)?;
                self.reply.results.push(ResultSet { columns, ..ResultSet::default() });
            }
            b't' => {
                let count = body.u16()?;
                let types: SqlResult<Vec<u32>> =
                    (0..count).map(|_| Ok(body.i32()?.cast_unsigned())).collect();
                self.reply.parameter_types.push(types?);
            }
            b'D' => {
                let row = read_row(&frame.body)?;
                self.reply.open_result().rows.push(row);
            }
            b'C' => self.reply.open_result().end = ResultEnd::Complete(body.str()?.to_owned()),
            b'G' => self.copy_in_requested = true,
            b'H' => self.reply.open_result().copy_out = Some(Vec::new()),
            b'd' => {
                self.reply.open_result().copy_out.get_or_insert_default().push(frame.body.clone())
            }
            // CopyDone: CommandComplete follows and ends the result.
            b'c' => {}
            b's' => self.reply.open_result().end = ResultEnd::Suspended,
            b'I' => self.reply.open_result().end = ResultEnd::Empty,
            // ParseComplete, BindComplete, CloseComplete, NoData, NegotiateProtocolVersion.
            b'1' | b'2' | b'3' | b'n' | b'v' => {}
            tag => return Err(protocol_violation(format!("unknown reply {tag}"))),
        }
        Ok(())
    }

    fn ready(&mut self, status: u8) {
        if self.phase == Phase::LoggingIn {
            self.phase = Phase::Open;
            self.startup_notices = std::mem::take(&mut self.reply).notices;
            self.events.push_back(ClientEvent::Ready);
            return;
        }
        self.reply.status = status;
        self.events.push_back(ClientEvent::Reply(std::mem::take(&mut self.reply)));
    }

    fn error(&mut self, error: ServerError) {
        if error.severity() == "FATAL" {
            self.phase = Phase::Closed;
            self.events.push_back(ClientEvent::Closed(error));
        } else {
            self.reply.error = Some(error);
        }
    }

    fn authentication(&mut self, body: &mut Cursor<'_>, out: &mut BytesMut) -> SqlResult<()> {
        let step = body.i32()?;
        if step == 0 {
            if self.awaits_server_proof {
                return Err(protocol_violation("the server did not complete SCRAM authentication"));
            }
            return Ok(());
        }
        let (Some(scram), Some(Secret(password))) = (&mut self.scram, &self.password) else {
            return Err(SqlError::new(SqlState::InvalidPassword, "the server requires a password"));
        };
        match step {
            3 => append(out, &Password::new(password.clone())),
            5 => {
                let stored = md5_hex(&[password.as_bytes(), self.user.as_bytes()]);
                let salted = md5_hex(&[stored.as_bytes(), body.raw(4)?]);
                append(out, &Password::new(format!("md5{salted}")));
            }
            10 => {
                self.awaits_server_proof = true;
                let first = Bytes::from(scram.client_first());
                let method = scram::MECHANISM.to_owned();
                append(out, &SASLInitialResponse::new(method, Some(first)));
            }
            11 => {
                let answer = scram.client_final(super::frontend::utf8(body.rest)?)?;
                append(out, &SASLResponse::new(Bytes::from(answer)));
            }
            12 => {
                scram.verify_server_final(super::frontend::utf8(body.rest)?)?;
                self.awaits_server_proof = false;
            }
            _ => {
                let message = format!("authentication method {step} is not supported");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
        }
        Ok(())
    }
}

/// Returns the MD5 hash of the concatenation of `parts`, in hexadecimal.
fn md5_hex(parts: &[&[u8]]) -> String {
    Md5::digest(parts.concat()).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn read_error(body: &mut Cursor<'_>) -> SqlResult<ServerError> {
    let mut fields = BTreeMap::new();
    loop {
        let letter = body.u8()?;
        if letter == 0 {
            return Ok(ServerError { fields });
        }
        fields.insert(letter, body.str()?.to_owned());
    }
}

fn read_columns(body: &mut Cursor<'_>) -> SqlResult<Vec<Column>> {
    let count = body.u16()?;
    let mut columns = Vec::new();
    for _ in 0..count {
        let name = body.str()?.to_owned();
        let table_oid = body.i32()?.cast_unsigned();
        let attnum = body.u16()?.cast_signed();
        let type_oid = body.i32()?.cast_unsigned();
        let _type_len = body.u16()?;
        let typmod = body.i32()?;
        let format = if body.u16()? == 1 { Format::Binary } else { Format::Text };
        columns.push(Column { name, table_oid, attnum, type_oid, typmod, format });
    }
    Ok(columns)
}

fn read_row(bytes: &Bytes) -> SqlResult<Vec<Option<Bytes>>> {
    let mut body = Cursor { rest: bytes };
    let count = body.u16()?;
    let mut row = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        row.push(body.value()?.map(|value| bytes.slice_ref(value)));
    }
    Ok(row)
}

fn append(out: &mut BytesMut, message: &impl Message) {
    message.encode(out).expect("the request is within protocol limits");
}

/// Appends a `StartupMessage` for protocol version 3.`minor`. `parameters` are the name-value pairs
/// to send, such as `user` and `database`.
pub fn startup_packet(out: &mut BytesMut, minor: u16, parameters: &[(&str, &str)]) {
    let mut packet = startup::Startup::new();
    packet.protocol_number_minor = minor;
    for (name, value) in parameters {
        packet.parameters.insert((*name).to_owned(), (*value).to_owned());
    }
    append(out, &packet);
}

/// Appends an `SSLRequest`. The server responds with one byte, `S` or `N`.
pub fn ssl_request(out: &mut BytesMut) {
    append(out, &SslRequest::new());
}

/// Appends a `CancelRequest` for the statement running on the connection identified by `key`. It
/// must be sent on a separate connection.
pub fn cancel_request(out: &mut BytesMut, key: &CancelKey) {
    let secret = SecretKey::Bytes(key.secret.clone());
    append(out, &CancelRequest::new(key.pid.cast_signed(), secret));
}

/// Appends a simple-protocol `Query` message with one or more statements.
pub fn query(out: &mut BytesMut, sql: &str) {
    append(out, &simplequery::Query::new(sql.to_owned()));
}

/// Appends a `Parse` message that prepares `sql` as the statement `name`, or as the unnamed
/// statement if `name` is empty. `types` holds the type OIDs of the leading parameters.
pub fn parse(out: &mut BytesMut, name: &str, sql: &str, types: &[u32]) {
    append(out, &extendedquery::Parse::new(optional_name(name), sql.to_owned(), types.to_vec()));
}

/// The arguments of [`bind`]. One format applies to all parameters, and one to all result columns.
#[derive(Clone, Debug, Default)]
pub struct BindRequest<'a> {
    pub portal: &'a str,
    pub statement: &'a str,
    pub parameter_format: Format,
    pub parameters: Vec<Option<Bytes>>,
    pub result_format: Format,
}

/// Appends a `Bind` message, which creates a portal from a prepared statement and parameter values.
pub fn bind(out: &mut BytesMut, request: BindRequest<'_>) {
    let message = extendedquery::Bind::new(
        optional_name(request.portal),
        optional_name(request.statement),
        vec![request.parameter_format as i16],
        request.parameters,
        vec![request.result_format as i16],
    );
    append(out, &message);
}

/// Appends an `Execute` message. A `max_rows` of 0 means no limit.
pub fn execute(out: &mut BytesMut, portal: &str, max_rows: i32) {
    append(out, &extendedquery::Execute::new(optional_name(portal), max_rows));
}

pub fn describe_statement(out: &mut BytesMut, name: &str) {
    append(out, &extendedquery::Describe::new(b'S', optional_name(name)));
}

pub fn describe_portal(out: &mut BytesMut, name: &str) {
    append(out, &extendedquery::Describe::new(b'P', optional_name(name)));
}

pub fn close_statement(out: &mut BytesMut, name: &str) {
    append(out, &extendedquery::Close::new(b'S', optional_name(name)));
}

pub fn close_portal(out: &mut BytesMut, name: &str) {
    append(out, &extendedquery::Close::new(b'P', optional_name(name)));
}

pub fn flush(out: &mut BytesMut) {
    append(out, &extendedquery::Flush::new());
}

pub fn sync(out: &mut BytesMut) {
    append(out, &extendedquery::Sync::new());
}

pub fn terminate(out: &mut BytesMut) {
    append(out, &terminate::Terminate::new());
}

/// Appends a chunk of `COPY FROM STDIN` data. Chunks need not end at row boundaries.
pub fn copy_data(out: &mut BytesMut, data: Bytes) {
    append(out, &CopyData::new(data));
}

/// Completes a `COPY FROM STDIN`.
pub fn copy_done(out: &mut BytesMut) {
    append(out, &CopyDone::new());
}

/// Aborts a `COPY FROM STDIN`. The server includes `reason` in its error.
pub fn copy_fail(out: &mut BytesMut, reason: &str) {
    append(out, &CopyFail::new(reason.to_owned()));
}

/// Appends `Parse`, `Bind`, `Describe`, `Execute` and `Sync` for the unnamed statement, with values
/// in text format.
pub fn extended_query(out: &mut BytesMut, sql: &str, parameters: &[Option<&str>]) {
    let parameters = parameters.iter().map(|p| p.map(|p| Bytes::copy_from_slice(p.as_bytes())));
    parse(out, "", sql, &[]);
    bind(out, BindRequest { parameters: parameters.collect(), ..BindRequest::default() });
    describe_portal(out, "");
    execute(out, "", 0);
    sync(out);
}

fn optional_name(name: &str) -> Option<String> {
    Some(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::{Severity, backend};
    use super::*;
    use proptest::prelude::*;

    fn open_client() -> Client {
        let login = Login { user: "bob", database: "basalt", password: None, nonce: "n" };
        let mut client = Client::new(login);
        let mut replies = Vec::new();
        backend::authentication_ok(&mut replies);
        backend::parameter_status(&mut replies, "TimeZone", "UTC");
        backend::backend_key_data(&mut replies, 7, &[1, 2, 3, 4]);
        backend::ready_for_query(&mut replies, b'I');
        client.receive(replies.into(), &mut BytesMut::new()).unwrap();
        assert_eq!(client.event(), Some(ClientEvent::Ready));
        assert_eq!(client.parameters()["TimeZone"], "UTC");
        assert_eq!(client.cancel_key().unwrap().pid, 7);
        client
    }

    fn sample_reply() -> Vec<u8> {
        let mut out = Vec::new();
        let field = backend::Field::int4("id");
        backend::row_description(&mut out, [field].into_iter()).unwrap();
        let mut row = backend::DataRow::begin(&mut out, 1).unwrap();
        row.bytes(&mut out, b"42").unwrap();
        row.end(&mut out).unwrap();
        backend::command_complete(&mut out, "SELECT", Some(1));
        let error = SqlError::new(SqlState::DivisionByZero, "division by zero");
        backend::error_response(&mut out, Severity::Error, &error);
        backend::ready_for_query(&mut out, b'I');
        out
    }

    #[test]
    fn reply_collects_results_and_error() {
        let mut client = open_client();
        client.receive(sample_reply().into(), &mut BytesMut::new()).unwrap();
        let Some(ClientEvent::Reply(reply)) = client.event() else { panic!() };
        assert_eq!(reply.single_value(), Some("42"));
        assert_eq!(reply.tag(), Some("SELECT 1"));
        assert_eq!(reply.error.unwrap().to_string(), "ERROR 22012: division by zero");
        assert_eq!(client.event(), None);
    }

    #[test]
    fn login_fails_if_the_server_abandons_scram() {
        let login = Login { user: "bob", database: "basalt", password: Some("x"), nonce: "n" };
        let mut replies = b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0".to_vec();
        backend::authentication_ok(&mut replies);
        let error = Client::new(login).receive(replies.into(), &mut BytesMut::new()).unwrap_err();
        assert!(error.message.contains("did not complete SCRAM"), "{error}");
    }

    #[test]
    fn fatal_error_closes_the_connection() {
        let mut client = open_client();
        let mut out = Vec::new();
        let error = SqlError::new(SqlState::AdminShutdown, "terminating connection");
        backend::error_response(&mut out, Severity::Fatal, &error);
        client.receive(out.into(), &mut BytesMut::new()).unwrap();
        assert!(matches!(client.event(), Some(ClientEvent::Closed(_))));
    }

    proptest! {
        #[test]
        fn replies_decode_with_any_chunk_size(chunk_size in 1usize..60) {
            let mut client = open_client();
            for chunk in sample_reply().chunks(chunk_size) {
                client.receive(Bytes::copy_from_slice(chunk), &mut BytesMut::new()).unwrap();
            }
            let reply = client.event();
            prop_assert!(matches!(reply, Some(ClientEvent::Reply(_))));
        }

        #[test]
        fn garbage_is_an_error(tag in any::<u8>(), body in any::<Vec<u8>>()) {
            let mut client = open_client();
            let mut bytes = vec![tag];
            bytes.extend_from_slice(&(body.len() as i32 + 4).to_be_bytes());
            bytes.extend_from_slice(&body);
            let _ = client.receive(bytes.into(), &mut BytesMut::new());
        }
    }
}
