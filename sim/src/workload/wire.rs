//! Conversion of a program's requests and replies to and from the PostgreSQL wire protocol.

use std::collections::BTreeMap;

use basalt_core::pgwire::client::{self, BindRequest, Client, Login, ResultEnd};
use basalt_sqlgen::program::{Kind, Purpose, Reply, Request, ResultSet, SqlError};
use bytes::{Bytes, BytesMut};

const INT4_OID: u32 = 23;

/// Returns the protocol state and the first bytes of an admin socket's connection to `database`.
pub fn start_connection(database: &str) -> (Client, BytesMut) {
    let client = Client::new(Login { user: "admin", database, password: None, nonce: "" });
    let mut bytes = BytesMut::new();
    client.startup(&mut bytes);
    (client, bytes)
}

/// Encodes `request` as a simple query, or as its [binding](Request::binding). If
/// `prefers_extended` is set, a single statement without `COPY` data uses the extended query
/// protocol.
pub fn encode(request: &Request, prefers_extended: bool) -> BytesMut {
    let mut bytes = BytesMut::new();
    if let Some((statement, argument)) = request.binding() {
        let parameters = vec![argument.map(|text| text.to_owned().into())];
        client::bind(&mut bytes, BindRequest { statement, parameters, ..BindRequest::default() });
        client::describe_portal(&mut bytes, "");
        client::execute(&mut bytes, "", 0);
        client::sync(&mut bytes);
        return bytes;
    }
    if prefers_extended && request.copy_data.is_none() && request.purpose != Purpose::MultiStatement
    {
        client::extended_query(&mut bytes, &request.text, &[]);
        return bytes;
    }
    client::query(&mut bytes, &request.text);
    if let Some(data) = &request.copy_data {
        // The boundaries of messages need not be those of rows or values.
        for chunk in data.as_bytes().chunks(11) {
            client::copy_data(&mut bytes, Bytes::copy_from_slice(chunk));
        }
        client::copy_done(&mut bytes);
    }
    bytes
}

/// The named prepared statements of one connection, keyed by SQL text.
#[derive(Debug, Default)]
pub struct StatementCache {
    names: BTreeMap<String, String>,
    /// The statement that the latest request prepared, if it prepared one.
    just_prepared: Option<String>,
    /// The number of statements prepared so far, used to generate unique names.
    count: u32,
}

impl StatementCache {
    /// Binds `sql` to the unnamed portal. Prepares it first if necessary, with the OIDs `types`.
    pub fn bind(
        &mut self,
        sql: &str,
        types: &[u32],
        values: Vec<Option<Bytes>>,
        out: &mut BytesMut,
    ) {
        self.just_prepared = None;
        let statement = self.names.entry(sql.to_owned()).or_insert_with(|| {
            (self.count, self.just_prepared) = (self.count + 1, Some(sql.to_owned()));
            let name = format!("s{}", self.count);
            client::parse(out, &name, sql, types);
            name
        });
        client::bind(out, BindRequest { statement, parameters: values, ..BindRequest::default() });
    }

    /// Encodes `request` as a prepared statement. Its integer constants become parameters, unless
    /// it has generated expressions, in which a constant can also be a position or a type modifier.
    /// Returns `None` unless it is a single statement that can have parameters.
    pub fn encode(&mut self, request: &Request) -> Option<BytesMut> {
        let has_parameters = match request.purpose {
            Purpose::Statement(Kind::Lookup | Kind::LockingRead | Kind::Transfer) => true,
            Purpose::Statement(Kind::LedgerQuery | Kind::ReadAndWrite) => {
                !request.text.contains(" as x")
            }
            _ => false,
        };
        let text = &request.text;
        let verbs = ["select", "insert", "update", "delete", "merge", "with", "call"];
        verbs.iter().find(|verb| text.starts_with(**verb) && !text.contains(';'))?;
        let (mut sql, mut values, mut is_quoted) = (String::new(), Vec::new(), false);
        let is_separator =
            |character: char| !character.is_alphanumeric() && !"_.".contains(character);
        for token in text.split_inclusive(is_separator) {
            let word = token.trim_end_matches(is_separator);
            if has_parameters && !is_quoted && word.parse::<i32>().is_ok() {
                values.push(Some(word.to_owned().into()));
                sql += &format!("${}{}", values.len(), &token[word.len()..]);
            } else {
                sql += token;
            }
            is_quoted ^= token.ends_with('\'');
        }
        let mut out = BytesMut::new();
        self.bind(&sql, &vec![INT4_OID; values.len()], values, &mut out);
        client::describe_portal(&mut out, "");
        client::execute(&mut out, "", 0);
        client::sync(&mut out);
        Some(out)
    }

    /// Forgets the latest statement after an error, because its `Parse` may have failed.
    pub fn on_error(&mut self) {
        if let Some(sql) = self.just_prepared.take() {
            self.names.remove(&sql);
        }
    }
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
        modifiers: result.columns.iter().map(|column| column.typmod).collect(),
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
/// The message of a failure that the simulated object store injects.
pub const STORE_FAILURE: &str = "injected failure of the object store";

/// Appends the evidence for a conflict or a lack of memory to its message, which is all that
/// histories keep of an error. `sql` is the statement that `reply` answers. A refusal by a degraded
/// replica set becomes 57P03, because it is transient, unlike the other errors with its SQLSTATE.
pub fn annotate(reply: &mut client::Reply, sql: &str) {
    if let Some(error) = reply.error.as_mut().filter(|error| error.message().ends_with(DEGRADED)) {
        error.fields.insert(b'C', "57P03".to_owned());
    }
    let needs_evidence = |code: &str| ["40001", "40P01", "53200"].contains(&code);
    let Some(error) = reply.error.as_mut().filter(|error| needs_evidence(error.code())) else {
        return;
    };
    let place = if sql.eq_ignore_ascii_case("commit") { AT_COMMIT } else { "" };
    let message = format!(
        "{}{place}. {}",
        error.message(),
        error.fields.get(&b'D').map_or("", String::as_str)
    );
    error.fields.insert(b'M', message);
}
