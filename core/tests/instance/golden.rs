//! A client session on the test cluster, which returns results in the format of golden scripts.

use std::time::Duration;

use basalt_base::ConnId;
use basalt_pgwire::client::{self, Client, ClientEvent, Login, Reply, ResultEnd, ServerError};
use basalt_runtime::ConnKind;
use bytes::{Bytes, BytesMut};

use crate::world::World;

const FIRST_CONN: ConnId = ConnId(7);
const STEP: Duration = Duration::from_millis(5);
/// The maximum number of [`STEP`]s to wait for a response.
const TIMEOUT_STEPS: u32 = 10_000;
const PASSWORD: &str = "Scripted-word1";

pub(super) struct Session {
    pub(super) world: World,
    /// The node that the session is connected to.
    at: usize,
    conn: ConnId,
    client: Client,
    /// The role that logs in over TCP, or `None` for the superuser on the admin socket.
    role: Option<&'static str>,
    /// Whether single statements without parameters also use the extended protocol.
    pub(super) prepares_statements: bool,
}

impl Session {
    pub(super) fn new() -> Session {
        Session::on_one_instance(World::new())
    }

    /// Starts one instance in `world`, which has none yet, and connects to it.
    pub(super) fn on_one_instance(mut world: World) -> Session {
        world.add(1);
        world.run(Duration::from_secs(2));
        Session::in_world(world)
    }

    pub(super) fn in_world(world: World) -> Session {
        Session::on_node(world, 0)
    }

    pub(super) fn on_node(world: World, at: usize) -> Session {
        let (conn, client) = (FIRST_CONN, new_client(None, "basalt"));
        let mut session =
            Session { world, at, conn, client, role: None, prepares_statements: false };
        assert_eq!(session.log_in(), ClientEvent::Ready);
        session
    }

    /// Creates `role`, which owns the database but is no superuser, and logs in as that role.
    #[allow(dead_code, reason = "only the scripts use it")]
    pub(super) fn become_owner(&mut self, role: &'static str) {
        let create = format!("create role {role} login createdb createrole password '{PASSWORD}'");
        assert_eq!(self.run(&create), "CREATE ROLE");
        assert_eq!(self.run(&format!("alter database basalt owner to {role}")), "ALTER DATABASE");
        assert_eq!(self.run(&format!("grant all on schema public to {role}")), "GRANT");
        self.role = Some(role);
        assert_eq!(self.reconnect("basalt"), "CONNECTED");
    }

    fn log_in(&mut self) -> ClientEvent {
        let kind = if self.role.is_some() { ConnKind::Postgres } else { ConnKind::Admin };
        self.world.accept(self.at, self.conn, kind);
        let mut startup = BytesMut::new();
        self.client.startup(&mut startup);
        self.exchange(startup)
    }

    /// Replaces the connection with one to `database`, unless that is refused.
    fn reconnect(&mut self, database: &str) -> String {
        let old_client = std::mem::replace(&mut self.client, new_client(self.role, database));
        let old_conn = std::mem::replace(&mut self.conn, ConnId(self.world.now));
        if let ClientEvent::Closed(error) = self.log_in() {
            (self.client, self.conn) = (old_client, old_conn);
            return format!("FATAL {}", error.message());
        }
        self.world.disconnect(self.at, old_conn);
        "CONNECTED".to_owned()
    }

    /// Sends protocol messages and runs the cluster until the client reports an event.
    pub(super) fn exchange(&mut self, bytes: BytesMut) -> ClientEvent {
        self.world.send(self.at, self.conn, bytes.to_vec());
        for _ in 0..TIMEOUT_STEPS {
            self.world.run(STEP);
            if let Some((output, _)) = self.world.nodes[self.at].output.remove(&self.conn) {
                let mut more = BytesMut::new();
                self.client.receive(output.into(), &mut more).unwrap();
                if !more.is_empty() {
                    assert!(self.role.is_some(), "unexpected authentication request");
                    self.world.send(self.at, self.conn, more.to_vec());
                }
            }
            if let Some(event) = self.client.event() {
                return event;
            }
        }
        panic!("timed out waiting for a response");
    }

    /// Runs a statement and returns its result in the script format. A statement with `$1` or a
    /// trailing `\bind a, b` uses the extended protocol; any other uses a simple query. `\c name`
    /// connects to another database.
    pub(super) fn run(&mut self, statement: &str) -> String {
        if let Some(database) = statement.strip_prefix("\\c ") {
            return self.reconnect(database);
        }
        let mut message = BytesMut::new();
        match statement.split_once("\\bind") {
            None if statement.contains("$1")
                || self.prepares_statements && is_single(statement) =>
            {
                client::extended_query(&mut message, statement, &[]);
            }
            None => client::query(&mut message, statement),
            Some((text, params)) => {
                let params = params.split(',').map(str::trim).filter(|p| !p.is_empty());
                let params: Vec<Option<&str>> =
                    params.map(|p| (p != "NULL").then_some(p)).collect();
                client::extended_query(&mut message, text, &params);
            }
        }
        self.reply_to(message)
    }

    /// Sends the messages of one statement, and returns its result in the script format.
    pub(super) fn reply_to(&mut self, messages: BytesMut) -> String {
        match self.exchange(messages.clone()) {
            ClientEvent::Reply(reply) => format_reply(&reply),
            other => panic!("{messages:?}: {other:?}"),
        }
    }
}

fn new_client(role: Option<&str>, database: &str) -> Client {
    let (user, password) = (role.unwrap_or("admin"), role.map(|_| PASSWORD));
    Client::new(Login { user, database, password, nonce: "n" })
}

/// Returns whether `text` is certainly one statement that the extended protocol accepts.
fn is_single(text: &str) -> bool {
    !text.contains([';', '$']) && !text.to_ascii_lowercase().starts_with("copy ")
}

/// Formats a reply as the scripts show it.
fn format_reply(reply: &Reply) -> String {
    if let Some(error) = &reply.error {
        return format_error(error);
    }
    let mut lines: Vec<String> =
        reply.notices.iter().map(|notice| format!("NOTICE {}", notice.message())).collect();
    for result in &reply.results {
        if !result.columns.is_empty() || !result.rows.is_empty() {
            let names: Vec<&str> = result.columns.iter().map(|c| c.name.as_str()).collect();
            lines.push(names.join(" | "));
        }
        for row in &result.rows {
            let cell = |value: &Option<Bytes>| match value {
                None => "NULL".to_owned(),
                Some(value) => String::from_utf8(value.to_vec()).unwrap(),
            };
            lines.push(row.iter().map(cell).collect::<Vec<_>>().join(" | "));
        }
        if let ResultEnd::Complete(tag) = &result.end {
            lines.push(tag.clone());
        }
    }
    lines.join("\n")
}

fn format_error(error: &ServerError) -> String {
    let mut text = format!("ERROR {} {}", error.code(), error.message());
    for (letter, prefix) in [(b'P', " @"), (b'D', "\n  DETAIL "), (b'H', "\n  HINT ")] {
        if let Some(field) = error.fields.get(&letter) {
            text += &format!("{prefix}{field}");
        }
    }
    // The scripts' expected output omits the empty name of the unnamed prepared statement.
    text.replace("prepared statement \"\" requires", "prepared statement requires")
}
