//! PostgreSQL clients that a test drives one request at a time.

use std::time::Duration;

use basalt_core::base::ConnId;
use basalt_core::pgwire::client;
use basalt_core::runtime::{ConnKind, Event};
use bytes::BytesMut;

use crate::world::{MS, World};

impl World {
    /// Makes a stalled client read its pending output and keep reading from now on.
    pub fn resume_reading(&mut self, at: usize, conn: ConnId) {
        let unread = self.nodes[at].unread.remove(&conn).unwrap_or_default();
        self.flushed(at, conn, unread);
    }

    /// Opens an admin connection and logs in as the superuser.
    pub fn connect(&mut self, at: usize, conn: ConnId) {
        self.begin_login(at, conn);
        self.run(Duration::from_secs(1));
    }

    /// Like [`World::connect`], to `database`.
    pub fn connect_to(&mut self, at: usize, conn: ConnId, database: &str) {
        self.begin_login_with(at, conn, &[("database", database)]);
        self.run(Duration::from_secs(1));
    }

    /// Like [`World::connect`], but does not advance the clock.
    pub fn begin_login(&mut self, at: usize, conn: ConnId) {
        self.begin_login_with(at, conn, &[]);
    }

    /// Like [`World::begin_login`], with further startup `parameters`.
    pub fn begin_login_with(&mut self, at: usize, conn: ConnId, parameters: &[(&str, &str)]) {
        self.accept(at, conn, ConnKind::Admin);
        let mut startup = BytesMut::new();
        client::startup_packet(&mut startup, 0, &[&[("user", "admin")], parameters].concat());
        self.send(at, conn, startup.to_vec());
    }

    /// Opens a connection on which the client has not sent anything yet.
    pub fn accept(&mut self, at: usize, conn: ConnId, kind: ConnKind) {
        self.push(at, 0, Event::Accepted { conn, kind, remote: "x".into() });
    }

    /// Closes the connection from the client's side. Does not advance the clock.
    pub fn disconnect(&mut self, at: usize, conn: ConnId) {
        self.push(at, 0, Event::Closed { conn });
    }

    /// Sends a simple query and discards the connection's earlier output. Does not advance the
    /// clock.
    pub fn query(&mut self, at: usize, conn: ConnId, sql: &str) {
        let len = (sql.len() as u32 + 5).to_be_bytes();
        self.send(at, conn, [b"Q", &len[..], sql.as_bytes(), b"\0"].concat());
    }

    /// Like [`World::query`], for any protocol messages.
    pub fn send(&mut self, at: usize, conn: ConnId, bytes: Vec<u8>) {
        self.nodes[at].output.remove(&conn);
        self.push(at, 0, Event::Bytes { conn, bytes: bytes.into() });
    }

    /// Sends the protocol messages in `request` and runs until `ReadyForQuery`. Returns the time
    /// that this took, in nanoseconds.
    pub fn exchange(&mut self, at: usize, conn: ConnId, request: Vec<u8>) -> u64 {
        let began = self.now;
        self.send(at, conn, request);
        loop {
            self.run(Duration::from_micros(100));
            if self.is_ready(at, conn) {
                return self.nodes[at].output[&conn].1 - began;
            }
            assert!(self.now < began + 20_000 * MS, "no reply: {:?}", self.response(at, conn));
        }
    }

    /// Returns the connection's output since the last request, reduced to printable ASCII, and the
    /// time of the last write. Returns `None` if there has been no output.
    pub fn response(&self, at: usize, conn: ConnId) -> Option<(String, u64)> {
        let (bytes, when) = self.nodes[at].output.get(&conn)?;
        let printable = bytes.iter().filter(|byte| (32..127).contains(*byte));
        Some((printable.map(|byte| char::from(*byte)).collect(), *when))
    }

    /// Returns whether the connection's output since the last request ends with `ReadyForQuery`.
    pub fn is_ready(&self, at: usize, conn: ConnId) -> bool {
        let output = self.nodes[at].output.get(&conn);
        let last = output.and_then(|(bytes, _)| bytes.last_chunk::<6>());
        last.is_some_and(|message| message.starts_with(b"Z\0\0\0\x05"))
    }

    /// Sends a query, runs the cluster for one second and returns whether the response contains
    /// `text`.
    pub fn returns(&mut self, at: usize, conn: ConnId, sql: &str, text: &str) -> bool {
        self.query(at, conn, sql);
        self.run(Duration::from_secs(1));
        self.received(at, conn, text)
    }

    /// Returns whether the connection's output since the last request contains `text`.
    pub fn received(&self, at: usize, conn: ConnId, text: &str) -> bool {
        self.response(at, conn).is_some_and(|(output, _)| output.contains(text))
    }

    /// Asserts that [`World::received`] holds.
    pub fn assert_received(&self, at: usize, conn: ConnId, text: &str) {
        assert!(self.received(at, conn, text), "no {text}: {:?}", self.response(at, conn));
    }

    /// Runs the statements in order and asserts that each response contains the paired text.
    pub fn expect(&mut self, at: usize, conn: ConnId, statements: &[(&str, &str)]) {
        for (sql, text) in statements {
            assert!(self.returns(at, conn, sql, text), "{sql}: {:?}", self.response(at, conn));
        }
    }
}
