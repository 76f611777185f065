//! Conversion of a program's requests and replies to and from the PostgreSQL wire protocol.

use basalt_core::pgwire::client::{self, Client, Login, ResultEnd};
use basalt_sqlgen::program::{Purpose, Reply, Request, ResultSet, SqlError};
use bytes::{Bytes, BytesMut};

/// Returns the protocol state and the first bytes of a superuser's connection to the admin socket.
pub fn start_connection() -> (Client, BytesMut) {
    let client =
        Client::new(Login { user: "admin", database: "basalt", password: None, nonce: "" });
    let mut bytes = BytesMut::new();
    client.startup(&mut bytes);
    (client, bytes)
}

/// Encodes `request` as a simple query. If `prefers_extended` is set, a single statement without
/// `COPY` data uses the extended query protocol instead.
pub fn encode(request: &Request, prefers_extended: bool) -> BytesMut {
    let mut bytes = BytesMut::new();
    if prefers_extended && request.copy_data.is_none() && request.purpose != Purpose::MultiStatement
    {
        client::extended_query(&mut bytes, &request.text, &[]);
        return bytes;
    }
    client::query(&mut bytes, &request.text);
    if let Some(data) = &request.copy_data {
        client::copy_data(&mut bytes, Bytes::copy_from_slice(data.as_bytes()));
        client::copy_done(&mut bytes);
    }
    bytes
}

/// Converts a reply from the wire into the form in which replies are compared.
pub fn decode(reply: client::Reply) -> Reply {
    let error = |error: client::ServerError| SqlError {
        sqlstate: error.code().to_owned(),
        message: error.message().to_owned(),
    };
    Reply {
        results: reply.results.into_iter().filter_map(decode_result).collect(),
        error: reply.error.map(error),
        notifications: reply.notifications.into_iter().map(|(_, payload)| payload).collect(),
        status: reply.status,
    }
}

/// Converts the result of a statement, or returns `None` if the statement did not complete.
fn decode_result(result: client::ResultSet) -> Option<ResultSet> {
    let ResultEnd::Complete(tag) = result.end else { return None };
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let lines = result.copy_out.iter().flatten().map(|line| vec![Some(text(line))]);
    let row = |row: &Vec<Option<Bytes>>| row.iter().map(|value| value.as_ref().map(text)).collect();
    Some(ResultSet {
        rows: result.rows.iter().map(row).chain(lines).collect(),
        columns: result.columns.into_iter().map(|column| (column.name, column.type_oid)).collect(),
        tag,
    })
}

/// Decodes a `bytea` value in text format. Panics if it is not hexadecimal.
pub fn bytea(text: &str) -> Bytes {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("the value is hexadecimal");
    (2..text.len()).step_by(2).map(byte).collect()
}

/// The words that [`annotate`] adds to the serialization failure of a `COMMIT`.
pub const AT_COMMIT: &str = " at commit";
/// The end of the message with which a degraded replica set refuses a write.
pub const DEGRADED: &str = "while degraded_writes is off";

/// Appends the evidence for a serialization failure to its message, which is all that histories
/// keep of an error. `sql` is the statement that `reply` answers. A refusal by a degraded replica
/// set becomes 57P03, because it is transient, unlike the other errors with its SQLSTATE.
pub fn annotate(reply: &mut client::Reply, sql: &str) {
    if let Some(error) = reply.error.as_mut().filter(|error| error.message().ends_with(DEGRADED)) {
        error.fields.insert(b'C', "57P03".to_owned());
    }
    let Some(error) = reply.error.as_mut().filter(|error| error.code() == "40001") else { return };
    let place = if sql.eq_ignore_ascii_case("commit") { AT_COMMIT } else { "" };
    let message = format!(
        "{}{place}. {}",
        error.message(),
        error.fields.get(&b'D').map_or("", String::as_str)
    );
    error.fields.insert(b'M', message);
}
