//! Encoders for backend (server-to-client) messages.
//!
//! Each function appends one complete message to a buffer, in the layout
//! `tag u8, length i32, body`. Strings are NUL-terminated on the wire, so a NUL byte inside a
//! string is dropped.
//!
//! The `pgwire` crate defines and encodes the messages, except those that are sent for each row or
//! successful statement. A response of three such messages takes 9 ns here, and 119 ns through the
//! crate's structs, which own their strings. Tests compare the two encodings.
//!
//! Source: PostgreSQL manual, "Message Formats".

use basalt_base::{SqlError, SqlResult, SqlState};
use bytes::{BufMut, Bytes, BytesMut};
use pgwire::messages::startup::{
    Authentication, BackendKeyData, NegotiateProtocolVersion, ParameterStatus, SecretKey,
};
use pgwire::messages::{Message, copy, data, extendedquery, response};

use super::{Format, Severity};

/// The type byte of a `ParameterStatus` message. It is public so that callers can find such
/// messages in encoded output.
pub const PARAMETER_STATUS: u8 = b'S';
pub const READY_FOR_QUERY: u8 = b'Z';

/// The `ReadyForQuery` status inside an open transaction block.
pub const IN_BLOCK: u8 = b'T';
/// The `ReadyForQuery` status inside a failed transaction block.
pub const IN_FAILED_BLOCK: u8 = b'E';

/// The description of one result column in a `RowDescription` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    pub name: &'a str,
    /// The OID of the source table, or 0 if the column is a computed expression.
    pub table_oid: u32,
    /// The 1-based number of the source column, or 0 if the column is a computed expression.
    pub attnum: i16,
    pub type_oid: u32,
    /// The type's `typlen`: its size in bytes, or -1 for a variable-length type.
    pub type_len: i16,
    pub typmod: i32,
    pub format: Format,
}

#[cfg(test)]
impl<'a> Field<'a> {
    /// Returns the description of a computed `int4` column in text format.
    pub fn int4(name: &'a str) -> Field<'a> {
        let (type_oid, type_len, format) = (23, 4, Format::Text);
        Field { name, table_oid: 0, attnum: 0, type_oid, type_len, typmod: -1, format }
    }
}

/// Appends a message with the given tag and the bytes that `body` writes, then fills in the length.
fn message(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.put_u8(tag);
    let offset = out.len();
    out.put_i32(0);
    body(out);
    // Only `DataRow` messages can grow without bound, and they are not encoded by this function.
    let len = length(out.len() - offset).expect("the strings in a message have bounded length");
    out[offset..offset + 4].copy_from_slice(&len);
}

/// Appends `value`. [`Message::encode`] would apply the size limits of a receiver, which a long
/// setting or nonce of the client could exceed.
pub(crate) fn append<M: Message>(out: &mut Vec<u8>, value: &M) {
    let mut body = BytesMut::with_capacity(value.message_length());
    value.encode_body(&mut body).expect("the body of a backend message can be encoded");
    message(out, M::message_type().expect("a backend message has a tag"), |out| out.put(body));
}

fn without_nul(text: &str) -> String {
    text.replace('\0', "")
}

/// Encodes a length field. Fails with SQLSTATE 54000 if `bytes` does not fit in an `i32`.
#[inline]
fn length(bytes: usize) -> SqlResult<[u8; 4]> {
    i32::try_from(bytes).map(i32::to_be_bytes).map_err(|_| too_long(bytes))
}

#[cold]
fn too_long(bytes: usize) -> SqlError {
    let message = format!("a message of {bytes} bytes exceeds the protocol limit");
    SqlError::new(SqlState::ProgramLimitExceeded, message)
}

fn c_string(out: &mut Vec<u8>, text: &str) {
    if text.as_bytes().contains(&0) {
        out.extend(text.bytes().filter(|b| *b != 0));
    } else {
        out.put_slice(text.as_bytes());
    }
    out.put_u8(0);
}

/// Converts a column or parameter count. Fails with SQLSTATE 54011 if it does not fit in 16 bits.
fn count(n: usize) -> SqlResult<u16> {
    u16::try_from(n).map_err(|_| {
        let message = format!("{n} columns or parameters exceed the protocol limit");
        SqlError::new(SqlState::TooManyColumns, message)
    })
}

pub fn authentication_ok(out: &mut Vec<u8>) {
    append(out, &Authentication::Ok);
}

/// Appends `AuthenticationCleartextPassword`, which asks the client for its password.
pub fn authentication_cleartext_password(out: &mut Vec<u8>) {
    append(out, &Authentication::CleartextPassword);
}

/// Appends `AuthenticationSASL`, which asks the client to authenticate with one of `mechanisms`.
pub fn authentication_sasl(out: &mut Vec<u8>, mechanisms: &[&str]) {
    append(out, &Authentication::SASL(mechanisms.iter().copied().map(without_nul).collect()));
}

pub fn authentication_sasl_continue(out: &mut Vec<u8>, data: &str) {
    append(out, &Authentication::SASLContinue(data.to_owned().into()));
}

pub fn authentication_sasl_final(out: &mut Vec<u8>, data: &str) {
    append(out, &Authentication::SASLFinal(data.to_owned().into()));
}

/// Appends `NegotiateProtocolVersion`, which reports the minor version that the server will use and
/// the `_pq_.` options that it does not recognize.
pub fn negotiate_protocol_version(out: &mut Vec<u8>, minor: u16, unknown: &[String]) {
    append(out, &NegotiateProtocolVersion::new((3 << 16) | i32::from(minor), unknown.to_vec()));
}

pub fn parameter_status(out: &mut Vec<u8>, name: &str, value: &str) {
    append(out, &ParameterStatus::new(without_nul(name), without_nul(value)));
}

pub fn backend_key_data(out: &mut Vec<u8>, pid: u32, secret: &[u8]) {
    append(
        out,
        &BackendKeyData::new(pid.cast_signed(), SecretKey::Bytes(Bytes::copy_from_slice(secret))),
    );
}

/// Appends `ReadyForQuery`. `status` is `I` (idle), [`IN_BLOCK`] or [`IN_FAILED_BLOCK`].
pub fn ready_for_query(out: &mut Vec<u8>, status: u8) {
    out.put_slice(&[READY_FOR_QUERY, 0, 0, 0, 5, status]);
}

pub fn parse_complete(out: &mut Vec<u8>) {
    out.put_slice(b"1\0\0\0\x04");
}

pub fn bind_complete(out: &mut Vec<u8>) {
    out.put_slice(b"2\0\0\0\x04");
}

pub fn close_complete(out: &mut Vec<u8>) {
    append(out, &extendedquery::CloseComplete::new());
}

pub fn no_data(out: &mut Vec<u8>) {
    out.put_slice(b"n\0\0\0\x04");
}

pub fn portal_suspended(out: &mut Vec<u8>) {
    append(out, &extendedquery::PortalSuspended::new());
}

pub fn empty_query_response(out: &mut Vec<u8>) {
    append(out, &response::EmptyQueryResponse::new());
}

/// Appends `ParameterDescription`. Fails with SQLSTATE 54011, appending nothing, if there are more
/// than 65,535 parameters.
pub fn parameter_description(
    out: &mut Vec<u8>,
    oids: impl ExactSizeIterator<Item = u32>,
) -> SqlResult<()> {
    count(oids.len())?;
    append(out, &data::ParameterDescription::new(oids.collect()));
    Ok(())
}

/// Appends `RowDescription`. Fails with SQLSTATE 54011, appending nothing, if there are more than
/// 65,535 columns.
pub fn row_description<'a>(
    out: &mut Vec<u8>,
    fields: impl ExactSizeIterator<Item = Field<'a>>,
) -> SqlResult<()> {
    let field_count = count(fields.len())?;
    message(out, b'T', |out| {
        out.put_u16(field_count);
        for field in fields {
            c_string(out, field.name);
            out.put_u32(field.table_oid);
            out.put_i16(field.attnum);
            out.put_u32(field.type_oid);
            out.put_i16(field.type_len);
            out.put_i32(field.typmod);
            out.put_i16(field.format as i16);
        }
    });
    Ok(())
}

/// Appends `CommandComplete` with the command tag `tag`, followed by a space and the row count if
/// `rows` is given.
pub fn command_complete(out: &mut Vec<u8>, tag: &str, rows: Option<u64>) {
    message(out, b'C', |out| {
        out.put_slice(tag.as_bytes());
        if let Some(rows) = rows {
            out.put_u8(b' ');
            decimal(out, rows);
        }
        out.put_u8(0);
    });
}

fn decimal(out: &mut Vec<u8>, mut value: u64) {
    let mut digits = [0u8; 20];
    let mut offset = digits.len();
    loop {
        offset -= 1;
        digits[offset] = b'0' + (value % 10) as u8;
        value /= 10;
        if value == 0 {
            break;
        }
    }
    out.put_slice(&digits[offset..]);
}

/// A `DataRow` message under construction. Complete it with [`DataRow::end`], or remove it with
/// [`DataRow::abandon`] after an error.
#[derive(Debug)]
pub struct DataRow {
    /// The buffer offset of the message's length field.
    length_offset: usize,
}

impl DataRow {
    /// Starts a row of `columns` values. Fails with SQLSTATE 54011, appending nothing, if there are
    /// more than 65,535 columns.
    pub fn begin(out: &mut Vec<u8>, columns: usize) -> SqlResult<DataRow> {
        let ([high, low], length_offset) = (count(columns)?.to_be_bytes(), out.len() + 1);
        out.extend_from_slice(&[b'D', 0, 0, 0, 0, high, low]);
        Ok(DataRow { length_offset })
    }

    pub fn null(&mut self, out: &mut Vec<u8>) {
        out.put_i32(-1);
    }

    /// Appends an already encoded value. Fails with SQLSTATE 54000, appending nothing, if the value
    /// is too long for its length field.
    #[inline]
    pub fn bytes(&mut self, out: &mut Vec<u8>, value: &[u8]) -> SqlResult<()> {
        out.put_slice(&length(value.len())?);
        out.put_slice(value);
        Ok(())
    }

    /// Appends one column value, which `write` encodes into `out`, and fills in its length prefix.
    /// If `write` fails or the value is too long, removes the partial value and returns the error.
    #[inline]
    pub fn value(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let offset = out.len();
        out.put_i32(0);
        match write(out).and_then(|()| length(out.len() - offset - 4)) {
            Ok(len) => {
                out[offset..offset + 4].copy_from_slice(&len);
                Ok(())
            }
            Err(error) => {
                out.truncate(offset);
                Err(error)
            }
        }
    }

    /// Completes the row by filling in its length. Fails with SQLSTATE 54000 if the row is too
    /// long, in which case the caller must abandon it.
    #[inline]
    pub fn end(&mut self, out: &mut [u8]) -> SqlResult<()> {
        let len = length(out.len() - self.length_offset)?;
        out[self.length_offset..self.length_offset + 4].copy_from_slice(&len);
        Ok(())
    }

    /// Removes the incomplete row from the buffer.
    pub fn abandon(self, out: &mut Vec<u8>) {
        out.truncate(self.length_offset - 1);
    }
}

/// The direction in which COPY data flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDirection {
    /// From client to server (`CopyInResponse`).
    In,
    /// From server to client (`CopyOutResponse`).
    Out,
}

/// Appends the `CopyInResponse` or `CopyOutResponse` that starts a COPY of `columns` columns, all
/// in `format`. Fails with SQLSTATE 54011, appending nothing, if there are more than 65,535
/// columns.
pub fn copy_response(
    out: &mut Vec<u8>,
    direction: CopyDirection,
    format: Format,
    columns: usize,
) -> SqlResult<()> {
    let (count, formats) = (count(columns)?.cast_signed(), vec![format as i16; columns]);
    match direction {
        CopyDirection::In => append(out, &copy::CopyInResponse::new(format as i8, count, formats)),
        CopyDirection::Out => {
            append(out, &copy::CopyOutResponse::new(format as i8, count, formats))
        }
    }
    Ok(())
}

/// Appends a `CopyData` message with the bytes that `write` produces.
pub fn copy_data(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    message(out, b'd', write);
}

pub fn copy_done(out: &mut Vec<u8>) {
    append(out, &copy::CopyDone::new());
}

/// Iterates over the column values in the body of a `DataRow` message. `None` is NULL.
pub fn data_row_values(body: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    let mut rest = body.get(2..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (length, tail) = rest.split_first_chunk::<4>()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (value, tail) = tail.split_at_checked(length.unwrap_or(0))?;
        rest = tail;
        Some(length.map(|_| value))
    })
}

/// Measures the first `wanted` messages in `encoded`, and returns their total size in bytes and
/// their count. The buffer must hold only complete messages. If it holds fewer than `wanted`, all
/// of them are measured.
pub fn leading_messages(encoded: &[u8], wanted: usize) -> (usize, usize) {
    let (mut offset, mut count) = (0, 0);
    while count < wanted {
        let Some(length) = encoded.get(offset + 1..offset + 5) else { break };
        let length = u32::from_be_bytes([length[0], length[1], length[2], length[3]]);
        offset += 1 + length as usize;
        count += 1;
    }
    (offset.min(encoded.len()), count)
}

/// Appends an `ErrorResponse` with all fields that are set in `error`.
pub fn error_response(out: &mut Vec<u8>, severity: Severity, error: &SqlError) {
    let severity = match severity {
        Severity::Error => "ERROR",
        Severity::Fatal => "FATAL",
    };
    append(out, &response::ErrorResponse::new(error_fields(severity, error)));
}

/// Appends a `NoticeResponse`. `severity` is `WARNING`, `NOTICE`, `INFO`, `LOG` or `DEBUG`.
pub fn notice_response(out: &mut Vec<u8>, severity: &str, notice: &SqlError) {
    append(out, &response::NoticeResponse::new(error_fields(severity, notice)));
}

/// Appends a `NotificationResponse`, which delivers a NOTIFY from session `pid` to a listening
/// client.
pub fn notification_response(out: &mut Vec<u8>, pid: i32, channel: &str, payload: &str) {
    append(
        out,
        &response::NotificationResponse::new(pid, without_nul(channel), without_nul(payload)),
    );
}

fn error_fields(severity: &str, error: &SqlError) -> Vec<(u8, String)> {
    let fields = &error.fields;
    let position = fields.position.map(|p| p.to_string());
    let optional = [
        (b'D', &fields.detail),
        (b'H', &fields.hint),
        (b'P', &position),
        (b'W', &fields.context),
        (b's', &fields.schema),
        (b't', &fields.table),
        (b'c', &fields.column),
        (b'd', &fields.data_type),
        (b'n', &fields.constraint),
    ];
    let always = [
        (b'S', severity),
        (b'V', severity),
        (b'C', error.state.code()),
        (b'M', error.message.as_str()),
    ];
    let given = optional.iter().filter_map(|(code, text)| Some((*code, text.as_deref()?)));
    let routine = error.routine().map(|routine| (b'R', routine));
    let all = always.into_iter().chain(given).chain(routine);
    all.map(|(code, text)| (code, without_nul(text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that our encoder and the `pgwire` crate produce the same bytes.
    fn assert_same_encoding(ours: impl FnOnce(&mut Vec<u8>), theirs: &impl Message) {
        let (mut a, mut b) = (Vec::new(), BytesMut::new());
        ours(&mut a);
        theirs.encode(&mut b).unwrap();
        assert_eq!(a, b);
    }

    #[test]
    fn login_messages_have_the_documented_layout() {
        let mut out = Vec::new();
        authentication_sasl(&mut out, &["A"]);
        backend_key_data(&mut out, 7, &[0, 0, 1, 2]);
        negotiate_protocol_version(&mut out, 2, &["_pq_.x".into()]);
        let expected: [&[u8]; 3] = [
            b"R\0\0\0\x0b\0\0\0\x0aA\0\0",
            b"K\0\0\0\x0c\0\0\0\x07\0\0\x01\x02",
            b"v\0\0\0\x13\0\x03\0\x02\0\0\0\x01_pq_.x\0",
        ];
        assert_eq!(out, expected.concat());
    }

    #[test]
    fn long_parameter_status_is_sent_whole() {
        let mut out = Vec::new();
        parameter_status(&mut out, "a", &"x".repeat(40_000));
        assert_eq!(leading_messages(&out, 9), (40_008, 1));
    }

    #[test]
    fn small_messages_agree_with_another_implementation() {
        assert_same_encoding(parse_complete, &extendedquery::ParseComplete::new());
        assert_same_encoding(bind_complete, &extendedquery::BindComplete::new());
        assert_same_encoding(no_data, &data::NoData::new());
        let idle = response::TransactionStatus::Idle;
        assert_same_encoding(|out| ready_for_query(out, b'I'), &response::ReadyForQuery::new(idle));
        for rows in [0, 9, 10, u64::MAX] {
            assert_same_encoding(
                |out| command_complete(out, "INSERT 0", Some(rows)),
                &response::CommandComplete::new(format!("INSERT 0 {rows}")),
            );
        }
        assert_same_encoding(
            |out| command_complete(out, "BEGIN", None),
            &response::CommandComplete::new("BEGIN".into()),
        );
    }

    #[test]
    fn rows_agree_with_another_implementation() {
        let field = Field {
            name: "id",
            table_oid: 16_384,
            attnum: 1,
            type_oid: 20,
            type_len: 8,
            typmod: -1,
            format: Format::Binary,
        };
        let theirs = data::FieldDescription::new("id".into(), 16_384, 1, 20, 8, -1, 1);
        assert_same_encoding(
            |out| row_description(out, [field].into_iter()).unwrap(),
            &data::RowDescription::new(vec![theirs]),
        );
        let mut values = BytesMut::new();
        values.put_slice(b"\0\0\0\x02ab\xff\xff\xff\xff\0\0\0\0");
        assert_same_encoding(
            |out| {
                let mut row = DataRow::begin(out, 3).unwrap();
                row.bytes(out, b"ab").unwrap();
                row.null(out);
                row.value(out, |_| Ok(())).unwrap();
                row.end(out).unwrap();
            },
            &data::DataRow::new(values, 3),
        );
    }

    #[test]
    fn errors_carry_all_fields() {
        let error = SqlError::new(SqlState::UniqueViolation, "duplicate key\0 value")
            .with_detail("Key (id)=(1) already exists.")
            .with_hint("try 2")
            .at(12)
            .with_table("public", "t")
            .with_column("id")
            .with_constraint("t_pkey");
        let text = |code: u8, text: &str| (code, text.to_owned());
        let theirs = response::ErrorResponse::new(vec![
            text(b'S', "ERROR"),
            text(b'V', "ERROR"),
            text(b'C', "23505"),
            text(b'M', "duplicate key value"),
            text(b'D', "Key (id)=(1) already exists."),
            text(b'H', "try 2"),
            text(b'P', "12"),
            text(b's', "public"),
            text(b't', "t"),
            text(b'c', "id"),
            text(b'n', "t_pkey"),
        ]);
        assert_same_encoding(|out| error_response(out, Severity::Error, &error), &theirs);
    }

    /// Checks that the error for a changed cached plan includes PostgreSQL's routine name, which
    /// drivers use to decide whether to prepare the statement again.
    #[test]
    fn plan_changed_error_includes_routine_name() {
        let theirs = response::ErrorResponse::new(vec![
            (b'S', "ERROR".to_owned()),
            (b'V', "ERROR".to_owned()),
            (b'C', "0A000".to_owned()),
            (b'M', "cached plan must not change result type".to_owned()),
            (b'R', "RevalidateCachedQuery".to_owned()),
        ]);
        assert_same_encoding(
            |out| error_response(out, Severity::Error, &SqlError::plan_changed()),
            &theirs,
        );
    }

    #[test]
    fn failed_value_is_removed_from_the_buffer() {
        let mut out = b"before".to_vec();
        let mut row = DataRow::begin(&mut out, 1).unwrap();
        let no = SqlError::internal("no");
        let failed = row.value(&mut out, |out| {
            out.put_slice(b"half");
            Err(no.clone())
        });
        assert_eq!(failed, Err(no));
        row.abandon(&mut out);
        assert_eq!(&out[..], b"before");
    }

    /// Checks that a column or parameter count that does not fit in 16 bits is rejected before
    /// anything is written.
    #[test]
    fn oversized_counts_are_rejected() {
        let mut out = Vec::new();
        let fields: Vec<Field<'_>> = vec![Field::int4("c"); 65_536];
        let oids: Vec<u32> = vec![23; 65_536];
        let errors = [
            row_description(&mut out, fields.into_iter()).unwrap_err(),
            parameter_description(&mut out, oids.into_iter()).unwrap_err(),
            DataRow::begin(&mut out, 65_536).unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.state == SqlState::TooManyColumns));
        assert_eq!(out, b"");
    }

    #[test]
    fn leading_messages_follows_length_fields() {
        let mut out = Vec::new();
        for k in 0..3u8 {
            let mut row = DataRow::begin(&mut out, 1).unwrap();
            row.bytes(&mut out, &vec![k; usize::from(k)]).unwrap();
            row.end(&mut out).unwrap();
        }
        assert_eq!(leading_messages(&out, 0), (0, 0));
        assert_eq!(leading_messages(&out, 2), (11 + 12, 2));
        assert_eq!(leading_messages(&out, 9), (out.len(), 3));
    }
}
