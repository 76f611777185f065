//! A blocking database session: the sans-I/O client of `basalt-pgwire`, driven over a socket.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use basalt_core::base::SqlState;
use basalt_core::pgwire::Format;
use basalt_core::pgwire::client::{
    self, BindRequest, Client, ClientEvent, Login, Reply, ServerError,
};
use bytes::{Bytes, BytesMut};

use super::connection_settings::Target;
use super::transport::{self, CONNECT_TIMEOUT, Stream};
use crate::print_stderr;

/// The size of the read buffer, and the size at which buffered COPY data is sent.
const CHUNK_BYTES: usize = 64 << 10;

/// The data for `COPY FROM STDIN`. An error aborts the COPY and gives the reason.
pub type CopySource<'a> = dyn Iterator<Item = Result<Vec<u8>>> + 'a;

/// The error of a login that needs a password but has none.
#[derive(Debug)]
pub struct PasswordRequired;

impl std::fmt::Display for PasswordRequired {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server requires a password; put it in the URL or set PGPASSWORD")
    }
}

/// The number of timeouts for which [`Connection::call`] waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    Once,
    /// Any number, for a statement that has timeouts of its own.
    WhileActive,
}

/// An authenticated session.
pub struct Connection {
    target: Target,
    stream: Box<dyn Stream>,
    client: Client,
    /// The transaction status of the last `ReadyForQuery`: `I`, `T` or `E`.
    status: u8,
}

impl Connection {
    /// Connects and logs in. Fails with [`PasswordRequired`] if a password is needed but missing.
    pub fn open(target: Target) -> Result<Connection> {
        let client = Client::new(Login {
            user: &target.user,
            database: &target.database,
            password: target.password.as_deref(),
            nonce: &random_token()?,
        });
        let mut parameters = vec![
            ("user", target.user.as_str()),
            ("database", &target.database),
            ("client_encoding", "UTF8"),
            ("application_name", "basalt sql"),
        ];
        parameters.extend(target.parameters.iter().map(|(name, value)| (&**name, &**value)));
        let mut startup = BytesMut::new();
        client::startup_packet(&mut startup, 0, &parameters);
        let stream = transport::connect(&target.address)?;
        let mut connection = Connection { target, stream, client, status: b'I' };
        connection.send(&mut startup)?;
        let start = Instant::now();
        loop {
            match connection.client.event() {
                Some(ClientEvent::Closed(error)) => return Err(to_error(&error)),
                Some(_) => return Ok(connection),
                None => connection.receive()?,
            }
            ensure!(start.elapsed() < CONNECT_TIMEOUT, "timed out while logging in");
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the notices that the server sent during login.
    pub fn login_notices(&self) -> &[ServerError] {
        self.client.startup_notices()
    }

    /// Returns the transaction status: `I` (idle), `T` (in a transaction) or `E` (failed).
    pub fn status(&self) -> u8 {
        self.status
    }

    /// Returns the session's ID in `pg_stat_activity`, or `None` if the server has not sent it.
    pub fn pid(&self) -> Option<i32> {
        self.client.cancel_key().map(|key| key.pid.cast_signed())
    }

    pub fn is_superuser(&self) -> bool {
        self.client.parameters().get("is_superuser").is_some_and(|value| value == "on")
    }

    /// Runs the statements in `sql`, which must not need COPY data, and returns the server's reply.
    /// An SQL error is returned as `Err`.
    pub fn execute(&mut self, sql: &str) -> Result<Reply> {
        let reply = self.query(sql, &mut std::iter::empty(), &AtomicBool::new(false))?;
        reply.error.as_ref().map(to_error).map_or(Ok(reply), Err)
    }

    /// Runs the statements in `sql` and returns the server's reply. `copy_source` supplies the data
    /// for any `COPY FROM STDIN`, and the query is canceled if `interrupted` becomes true. SQL
    /// errors are part of the reply; `Err` means that the connection is lost.
    pub fn query(
        &mut self,
        sql: &str,
        copy_source: &mut CopySource<'_>,
        interrupted: &AtomicBool,
    ) -> Result<Reply> {
        let mut out = BytesMut::new();
        client::query(&mut out, sql);
        self.send(&mut out)?;
        loop {
            match self.client.event() {
                Some(ClientEvent::Reply(reply)) => {
                    self.status = reply.status;
                    return Ok(reply);
                }
                Some(ClientEvent::Closed(error)) => return Err(to_error(&error)),
                Some(ClientEvent::Ready) | None => self.receive()?,
            }
            if self.client.take_copy_in_request() {
                self.copy_in(copy_source)?;
            }
            if interrupted.swap(false, Ordering::Relaxed) {
                self.cancel().context("cannot cancel the statement")?;
            }
        }
    }

    /// Runs `sql` with one parameter, which like the result is in binary format. SQL errors are
    /// part of the reply; `Err` means that the connection is lost or that `timeout` has expired.
    /// With `Patience::WhileActive`, it starts again if the server is still running the statement.
    pub fn call(
        &mut self,
        sql: &str,
        parameter: Bytes,
        timeout: Duration,
        patience: Patience,
    ) -> Result<Reply> {
        let (mut out, mut start) = (BytesMut::new(), Instant::now());
        let (parameters, parameter_format, result_format) =
            (vec![Some(parameter)], Format::Binary, Format::Binary);
        client::parse(&mut out, "", sql, &[]);
        client::bind(
            &mut out,
            BindRequest { parameters, parameter_format, result_format, ..Default::default() },
        );
        client::execute(&mut out, "", 0);
        client::sync(&mut out);
        self.send(&mut out)?;
        loop {
            match self.client.event() {
                Some(ClientEvent::Reply(reply)) => return Ok(reply),
                Some(ClientEvent::Closed(error)) => return Err(to_error(&error)),
                Some(ClientEvent::Ready) | None => self.receive()?,
            }
            if start.elapsed() >= timeout {
                let is_active = patience == Patience::WhileActive && self.is_active(timeout);
                ensure!(is_active, "the server does not respond");
                start = Instant::now();
            }
        }
    }

    /// Returns whether a second connection finds, within `timeout`, that this session is running a
    /// statement.
    fn is_active(&self, timeout: Duration) -> bool {
        let sql = "SELECT FROM pg_catalog.pg_stat_activity \
                   WHERE pid = $1::int4 AND pid <> pg_catalog.pg_backend_pid() AND state = 'active'";
        let Some(pid) = self.pid() else { return false };
        let pid = Bytes::copy_from_slice(&pid.to_be_bytes());
        let reply = Connection::open(self.target.clone())
            .and_then(|mut other| other.call(sql, pid, timeout, Patience::Once));
        reply.is_ok_and(|reply| reply.rows().next().is_some())
    }

    fn copy_in(&mut self, source: &mut CopySource<'_>) -> Result<()> {
        let mut out = BytesMut::new();
        loop {
            match source.next() {
                Some(Ok(data)) => client::copy_data(&mut out, data.into()),
                Some(Err(error)) => break client::copy_fail(&mut out, &error.to_string()),
                None => break client::copy_done(&mut out),
            }
            if out.len() >= CHUNK_BYTES {
                self.send(&mut out)?;
            }
        }
        self.send(&mut out)
    }

    /// Sends a cancel request, which the protocol requires to use a separate connection.
    fn cancel(&self) -> Result<()> {
        let key = self.client.cancel_key().context("the server sent no cancel key")?;
        let mut request = BytesMut::new();
        client::cancel_request(&mut request, key);
        let mut stream = transport::connect(&self.target.address)?;
        stream.write_all(&request)?;
        stream.flush()?;
        // The server closes the connection after handling the request. Waiting briefly for that
        // keeps a late request from canceling the next statement.
        let _ = stream.read(&mut [0]);
        print_stderr("\nCancel request sent\n");
        Ok(())
    }

    fn send(&mut self, out: &mut BytesMut) -> Result<()> {
        let sent = self.stream.write_all(&out.split()).and_then(|()| self.stream.flush());
        sent.context("the connection to the server was lost")
    }

    /// Reads from the socket once, passes the bytes to the protocol state machine, and sends any
    /// response that it produces. Reaching the read timeout is not an error.
    fn receive(&mut self) -> Result<()> {
        let mut buffer = [0; CHUNK_BYTES];
        let bytes = match self.stream.read(&mut buffer) {
            Ok(0) => bail!("the server closed the connection unexpectedly"),
            Ok(length) => Bytes::copy_from_slice(&buffer[..length]),
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::Interrupted => return Ok(()),
                _ => return Err(error).context("the connection to the server was lost"),
            },
        };
        let mut out = BytesMut::new();
        match self.client.receive(bytes, &mut out) {
            Ok(()) if out.is_empty() => Ok(()),
            Ok(()) => self.send(&mut out),
            Err(error) if error.state == SqlState::InvalidPassword => bail!(PasswordRequired),
            Err(error) => bail!("cannot communicate with the server: {}", error.message),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut out = BytesMut::new();
        client::terminate(&mut out);
        let _ = self.send(&mut out);
    }
}

fn to_error(error: &ServerError) -> anyhow::Error {
    match error.fields.get(&b'H') {
        Some(hint) => anyhow!("{}. {hint}", error.message()),
        None => anyhow!("{}", error.message()),
    }
}

/// Returns 96 random bits in hexadecimal, for a nonce or a password.
pub fn random_token() -> Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes[..12]))
        .context("cannot read /dev/urandom")?;
    Ok(format!("{:024x}", u128::from_le_bytes(bytes)))
}
