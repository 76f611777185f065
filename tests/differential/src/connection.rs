//! A minimal PostgreSQL client that pipelines simple queries and returns the responses
//! uninterpreted.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::{Bytes, BytesMut};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{ErrorResponseBody, Message, RowDescriptionBody};
use postgres_protocol::message::frontend;
use tokio_postgres::Config;
use tokio_postgres::config::Host;
use tokio_postgres::fallible_iterator::FallibleIterator;

/// The socket read timeout, which is longer than any statement timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Debug)]
pub struct Column {
    pub name: String,
    pub type_oid: u32,
    pub type_modifier: i32,
}

/// The SQLSTATE and message of an `ErrorResponse`.
#[derive(Clone, Debug)]
pub struct Failure {
    pub sqlstate: String,
    pub message: String,
}

/// A server's response to one statement.
#[derive(Clone, Debug, Default)]
pub struct QueryResponse {
    pub columns: Vec<Column>,
    /// The raw `DataRow` contents: the length and text of each column value.
    pub rows: Vec<Bytes>,
    pub tag: String,
    pub failure: Option<Failure>,
}

impl QueryResponse {
    pub fn sqlstate(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| failure.sqlstate.as_str())
    }

    /// Splits a raw row into its values, with `None` for NULL.
    pub fn values(row: &[u8]) -> Vec<Option<String>> {
        let mut values = Vec::new();
        let mut rest = row;
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let length = i32::from_be_bytes(*length);
            let (value, after) = after.split_at((length.max(0) as usize).min(after.len()));
            values.push((length >= 0).then(|| String::from_utf8_lossy(value).into_owned()));
            rest = after;
        }
        values
    }
}

pub struct Connection {
    socket: TcpStream,
    received: BytesMut,
}

impl Connection {
    /// Connects and authenticates using a `postgresql://` URL.
    pub fn open(url: &str) -> Result<Connection> {
        let config: Config = url.parse()?;
        let host = match config.get_hosts().first() {
            Some(Host::Tcp(host)) => host.clone(),
            _ => bail!("no TCP host in {url}"),
        };
        let port = config.get_ports().first().copied().unwrap_or(5432);
        let socket = TcpStream::connect((host.as_str(), port))
            .with_context(|| format!("could not connect to {url}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut connection = Connection { socket, received: BytesMut::new() };
        connection.log_in(&config).with_context(|| format!("could not log in to {url}"))?;
        Ok(connection)
    }

    fn log_in(&mut self, config: &Config) -> Result<()> {
        let user = config.get_user().unwrap_or("postgres");
        let database = config.get_dbname().unwrap_or(user);
        let parameters = [("user", user), ("database", database), ("client_encoding", "UTF8")];
        self.send(|buffer| frontend::startup_message(parameters, buffer))?;
        let password = config.get_password().unwrap_or_default();
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        loop {
            match self.receive()? {
                Message::AuthenticationSasl(_) => {
                    self.send(|buffer| {
                        frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), buffer)
                    })?;
                }
                Message::AuthenticationSaslContinue(body) => {
                    scram.update(body.data())?;
                    self.send(|buffer| frontend::sasl_response(scram.message(), buffer))?;
                }
                Message::AuthenticationSaslFinal(body) => scram.finish(body.data())?,
                Message::ErrorResponse(body) => bail!("{}", failure(&body)?.message),
                Message::ReadyForQuery(_) => return Ok(()),
                _ => {}
            }
        }
    }

    fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> std::io::Result<()>) -> Result<()> {
        let mut buffer = BytesMut::new();
        write(&mut buffer)?;
        Ok(self.socket.write_all(&buffer)?)
    }

    fn receive(&mut self) -> Result<Message> {
        loop {
            if let Some(message) = Message::parse(&mut self.received)? {
                return Ok(message);
            }
            let mut part = [0; 1 << 13];
            match self.socket.read(&mut part)? {
                0 => bail!("the server closed the connection"),
                length => self.received.extend_from_slice(&part[..length]),
            }
        }
    }

    /// Sends each statement as a separate simple query, without waiting for responses.
    pub fn send_queries(&mut self, statements: &[String]) -> Result<()> {
        self.send(|buffer| statements.iter().try_for_each(|text| frontend::query(text, buffer)))
    }

    /// Reads the response to the oldest outstanding query.
    pub fn read_response(&mut self) -> Result<QueryResponse> {
        let mut response = QueryResponse::default();
        loop {
            match self.receive()? {
                Message::RowDescription(body) => response.columns = columns(&body)?,
                Message::DataRow(body) => response.rows.push(body.buffer_bytes().clone()),
                Message::CommandComplete(body) => response.tag = body.tag()?.into(),
                Message::ErrorResponse(body) => response.failure = Some(failure(&body)?),
                Message::ReadyForQuery(_) => return Ok(response),
                _ => {}
            }
        }
    }

    /// Runs one statement and returns its response.
    pub fn run(&mut self, statement: &str) -> Result<QueryResponse> {
        self.send_queries(&[statement.to_string()])?;
        self.read_response()
    }

    /// Runs a statement that must succeed and returns its rows. NULL becomes an empty string.
    pub fn rows(&mut self, statement: &str) -> Result<Vec<Vec<String>>> {
        let response = self.run(statement)?;
        if let Some(failure) = response.failure {
            bail!("{}: {statement}", failure.message);
        }
        let texts = |row: &Bytes| {
            QueryResponse::values(row).into_iter().map(Option::unwrap_or_default).collect()
        };
        Ok(response.rows.iter().map(texts).collect())
    }
}

fn columns(body: &RowDescriptionBody) -> Result<Vec<Column>> {
    let column = |field: postgres_protocol::message::backend::Field<'_>| {
        let (name, type_oid) = (field.name().into(), field.type_oid());
        Ok(Column { name, type_oid, type_modifier: field.type_modifier() })
    };
    Ok(body.fields().map(column).collect()?)
}

fn failure(body: &ErrorResponseBody) -> Result<Failure> {
    let mut failure = Failure { sqlstate: String::new(), message: String::new() };
    let mut fields = body.fields();
    while let Some(field) = fields.next()? {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => failure.sqlstate = value,
            b'M' => failure.message = value,
            _ => {}
        }
    }
    Ok(failure)
}
