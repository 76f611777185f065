//! A connection to another server that speaks PostgreSQL's protocol, such as a publisher.
//!
//! The host provides the socket and TLS. At most one read is in progress, and it starts only when
//! the caller needs more input, so a slow caller slows the server down.
//!
//! Every future may be dropped. After that, the connection is usable only if the future was that of
//! [`Upstream::next_copy_event`]. Dropping the connection closes it.

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::client::{self, BindRequest, Client, ClientEvent, CopyEvent, Login, Reply};
use basalt_pgwire::connection_string::{ConnectionString, Server};
use basalt_pgwire::{Format, protocol_violation};
use basalt_plugin_abi::network::{ClientTls, NetworkRequest, NetworkResult, TcpOptions};
use basalt_plugin_abi::protocol::Reply as HostReply;
use basalt_routine::random_bytes;
use basalt_runtime::futures::with_timeout;
use basalt_runtime::{Completion, Mono};
use bytes::{Bytes, BytesMut};

use crate::connection_options::{self, Encryption};
use crate::engine::SubscriberEngine;

/// The settings that make the server's text output unambiguous and exact.
const OUTPUT_SETTINGS: &str = "-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 \
    -c search_path= -c standard_conforming_strings=on -c statement_timeout=0 \
    -c idle_in_transaction_session_timeout=0 -c row_security=off";

/// The kind of session that a connection opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    Ordinary,
    /// A session that also accepts replication commands, but only simple queries.
    Replication,
}

/// An open, authenticated connection.
pub struct Upstream {
    socket: Socket,
    client: Client,
    /// The read in progress, if any.
    read: Option<Completion<NetworkResult>>,
}

/// The failure of one attempt to connect and log in.
struct ConnectFailure {
    cause: String,
    /// If the login was refused, whether its connection used TLS.
    refused_tls: Option<bool>,
}

impl From<SqlError> for ConnectFailure {
    fn from(error: SqlError) -> ConnectFailure {
        ConnectFailure { cause: error.message, refused_tls: None }
    }
}

/// A connection of the host, which is closed when this is dropped.
struct Socket {
    engine: Rc<dyn SubscriberEngine>,
    connection: u64,
}

impl Drop for Socket {
    fn drop(&mut self) {
        let close = NetworkRequest::Close { connection: self.connection };
        self.engine.start_request(&close);
    }
}

impl Upstream {
    /// Connects and logs in to the first server in `options` that allows it. `application` is the
    /// default `application_name`.
    ///
    /// # Errors
    /// `08006` with the reasons for the last server, or `42601` for an invalid option.
    pub async fn connect(
        engine: &Rc<dyn SubscriberEngine>,
        options: &ConnectionString,
        application: &str,
        kind: SessionKind,
    ) -> SqlResult<Upstream> {
        let (tcp, mut reason) = (connection_options::tcp(options)?, String::new());
        for server in options.servers()? {
            let attempt = async |tls| {
                let socket = Socket::open(engine, &server, tls, tcp).await?;
                Upstream::open_session(socket, options, application, kind).await
            };
            let (first, fallback) = match connection_options::encryption(options, &server)? {
                Encryption::Disabled => (None, None),
                Encryption::Fallback(tls) => (None, Some(Some(tls))),
                Encryption::Preferred(tls) if tls.is_required => (Some(tls), None),
                Encryption::Preferred(tls) => (Some(tls), Some(None)),
            };
            let mut failure = match attempt(first).await {
                Ok(upstream) => return Ok(upstream),
                Err(failure) => failure,
            };
            // The server's rules may admit only the other transport. If the host has already fallen
            // back to plaintext, another attempt would only count as a second failed login.
            if let Some(tls) = fallback.filter(|tls| failure.refused_tls == Some(tls.is_none())) {
                match attempt(tls).await {
                    Ok(upstream) => return Ok(upstream),
                    Err(second) if second.cause == failure.cause => {}
                    Err(second) => failure.cause += &format!("; {}", second.cause),
                }
            }
            reason =
                format!("connection to server at \"{}\" failed: {}", server.address, failure.cause);
        }
        Err(lost(format!("could not connect to the publisher: {reason}")))
    }

    /// Logs in on `socket`, within `connect_timeout`.
    async fn open_session(
        socket: Socket,
        options: &ConnectionString,
        application: &str,
        kind: SessionKind,
    ) -> Result<Upstream, ConnectFailure> {
        let user = options.get("user").ok_or_else(|| lost("no user name was specified"))?;
        let database = options.get("dbname").unwrap_or(user);
        let engine = socket.engine.clone();
        let nonce = &format!("{:032x}", u128::from_be_bytes(random_bytes::<16>(&*engine)));
        let login = Login { user, database, password: options.get("password"), nonce };
        let client = Client::new(login).streaming_copies();
        let mut upstream = Upstream { socket, client, read: None };
        let settings = format!("{} {OUTPUT_SETTINGS}", options.get("options").unwrap_or_default());
        let mut parameters = vec![
            ("user", user),
            ("database", database),
            ("application_name", options.get("application_name").unwrap_or(application)),
            ("client_encoding", "UTF8"),
            ("options", settings.trim_start()),
        ];
        parameters
            .extend((kind == SessionKind::Replication).then_some(("replication", "database")));
        let log_in = async {
            upstream.send(|out| client::startup_packet(out, 0, &parameters)).await?;
            upstream.reply().await
        };
        let timer = engine.deadline(engine.now() + options.connect_timeout()?);
        match with_timeout(async { Some(log_in.await) }, timer).await {
            Some(Ok(_)) => Ok(upstream),
            Some(Err(error)) if error.state.code().starts_with("28") => {
                let refused_tls = Some(upstream.socket.is_encrypted().await);
                Err(ConnectFailure { cause: error.message, refused_tls })
            }
            Some(Err(error)) => Err(error.into()),
            None => Err(lost("timeout expired").into()),
        }
    }

    /// Returns the value of a parameter that the server reports, such as `server_version`.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.client.parameters().get(name).map(String::as_str)
    }

    /// Returns the server's major version of PostgreSQL, or 0 if it has reported none.
    pub fn major_version(&self) -> u32 {
        let mut numbers = self
            .parameter("server_version")
            .unwrap_or_default()
            .split(|c: char| !c.is_ascii_digit());
        numbers.next().and_then(|major| major.parse().ok()).unwrap_or(0)
    }

    /// Returns whether the server is Basalt instead of PostgreSQL.
    pub fn is_basalt(&self) -> bool {
        self.parameter("server_version").is_some_and(|version| version.contains("(Basalt "))
    }

    /// Runs a simple query, and returns the rows of its statements. A null is `None`.
    ///
    /// # Errors
    /// The server's error, or `08006` if the connection is lost.
    pub async fn query(&mut self, sql: &str) -> SqlResult<Vec<Vec<Option<String>>>> {
        self.send(|out| client::query(out, sql)).await?;
        let text = |value: &Option<Bytes>| {
            value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned())
        };
        Ok(self.reply().await?.rows().map(|row| row.iter().map(text).collect()).collect())
    }

    /// Runs one statement with the extended protocol. Parameters and results are in binary format.
    ///
    /// # Errors
    /// As [`Upstream::query`].
    pub async fn query_binary(
        &mut self,
        sql: &str,
        parameters: Vec<Option<Bytes>>,
    ) -> SqlResult<Reply> {
        let (parameter_format, result_format) = (Format::Binary, Format::Binary);
        let bind =
            BindRequest { parameters, parameter_format, result_format, ..Default::default() };
        self.send(|out| {
            client::parse(out, "", sql, &[]);
            client::bind(out, bind);
            client::execute(out, "", 0);
            client::sync(out);
        })
        .await?;
        self.reply().await
    }

    /// Sends `COPY … TO STDOUT` or `START_REPLICATION`, and waits until the copy has started.
    ///
    /// # Errors
    /// As [`Upstream::query`].
    pub async fn start_copy(&mut self, sql: &str) -> SqlResult<()> {
        self.send(|out| client::query(out, sql)).await?;
        while self.next_copy_event().await? != CopyEvent::Started {}
        Ok(())
    }

    /// Returns the next step of the copy if it has already arrived.
    pub fn buffered_copy_event(&mut self) -> Option<CopyEvent> {
        self.client.copy_event()
    }

    /// Waits for the next step of the copy. After [`CopyEvent::Done`], call [`Upstream::reply`].
    ///
    /// # Errors
    /// The error with which the server has ended the copy, or `08006` if the connection is lost.
    pub async fn next_copy_event(&mut self) -> SqlResult<CopyEvent> {
        loop {
            if let Some(event) = self.client.copy_event() {
                return Ok(event);
            }
            if let Some(event) = self.client.event() {
                checked(event)?;
                return Err(lost("data stream from publisher has ended"));
            }
            self.receive().await?;
        }
    }

    /// Waits for the next step of the copy as [`Upstream::next_copy_event`] does, but returns
    /// `None` at `deadline`.
    pub async fn copy_event_before(&mut self, deadline: Mono) -> SqlResult<Option<CopyEvent>> {
        if let Some(event) = self.buffered_copy_event() {
            return Ok(Some(event));
        }
        let timer = self.socket.engine.timer(deadline);
        with_timeout(async { Some(self.next_copy_event().await) }, timer).await.transpose()
    }

    /// Sends a `CopyData` message.
    pub async fn send_copy_data(&mut self, data: Bytes) -> SqlResult<()> {
        self.send(|out| client::copy_data(out, data)).await
    }

    /// Waits until the server is ready for the next request, and returns its reply to the last one.
    ///
    /// # Errors
    /// As [`Upstream::query`].
    pub async fn reply(&mut self) -> SqlResult<Reply> {
        loop {
            while self.client.copy_event().is_some() {}
            match self.client.event() {
                Some(event) => return checked(event),
                None => self.receive().await?,
            }
        }
    }

    async fn send(&mut self, write: impl FnOnce(&mut BytesMut)) -> SqlResult<()> {
        let mut out = BytesMut::new();
        write(&mut out);
        let connection = self.socket.connection;
        let sent = self
            .socket
            .engine
            .start_request(&NetworkRequest::Send { connection, bytes: out.into() });
        host_reply(sent.await).map(drop)
    }

    /// Waits for input, and passes it to the protocol's state machine.
    async fn receive(&mut self) -> SqlResult<()> {
        let (socket, connection) = (&self.socket, self.socket.connection);
        let read = self.read.get_or_insert_with(|| {
            socket.engine.start_request(&NetworkRequest::Receive { connection })
        });
        let result = read.await;
        self.read = None;
        let HostReply::Bytes(bytes) = host_reply(result)? else {
            return Err(protocol_violation("unexpected result of a read"));
        };
        if bytes.is_empty() {
            return Err(lost("server closed the connection unexpectedly"));
        }
        let mut response = BytesMut::new();
        self.client.receive(bytes.into(), &mut response)?;
        match response.is_empty() {
            true => Ok(()),
            false => self.send(|out| *out = response).await,
        }
    }
}

impl Socket {
    async fn open(
        engine: &Rc<dyn SubscriberEngine>,
        server: &Server,
        tls: Option<ClientTls>,
        tcp: TcpOptions,
    ) -> SqlResult<Socket> {
        let request = NetworkRequest::ConnectPostgres { address: server.address.clone(), tls, tcp };
        let (connected, spawner) = (engine.start_request(&request), engine.spawner());
        let ((opened, resolver), engine) = (spawner.completion(), engine.clone());
        // The host cannot cancel the request. If the caller has stopped waiting, this task drops
        // the socket.
        spawner.spawn(async move {
            resolver.resolve(host_reply(connected.await).and_then(|reply| match reply {
                HostReply::Accepted { connection, .. } => Ok(Socket { engine, connection }),
                _ => Err(protocol_violation("unexpected result of connecting")),
            }));
        });
        opened.await.unwrap_or_else(|| Err(lost("the instance is stopping")))
    }

    async fn is_encrypted(&self) -> bool {
        let request = NetworkRequest::IsEncrypted { connection: self.connection };
        matches!(self.engine.start_request(&request).await, Some(Ok(HostReply::Flag(true))))
    }
}

/// Returns the reply in `event`, or the error that the server has reported.
fn checked(event: ClientEvent) -> SqlResult<Reply> {
    match event {
        ClientEvent::Ready => Ok(Reply::default()),
        ClientEvent::Reply(Reply { error: Some(error), .. }) | ClientEvent::Closed(error) => {
            Err(SqlError::from(&error))
        }
        ClientEvent::Reply(reply) => Ok(reply),
    }
}

fn host_reply(result: Option<NetworkResult>) -> SqlResult<HostReply> {
    result.unwrap_or_else(|| Err("the instance is stopping".to_owned())).map_err(lost)
}

fn lost(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::ConnectionFailure, message)
}
