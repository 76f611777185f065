//! Connections that the instance opens to itself.
//!
//! Such a connection has an ordinary session, with a process ID, the defaults of its role, its
//! limits and its audit, and can run any statement. Only its password and the host-based rules are
//! not checked. Its bytes never reach the host.

use std::rc::Rc;

use basalt_base::{ConnId, SqlError, SqlResult, SqlState};
use basalt_pgwire::client::{self, Client, ClientEvent, Login};
use basalt_runtime::ConnKind;
use basalt_session::SessionHandle;
use bytes::BytesMut;

use super::new_sessions;
use super::state::InternalOutput;
use crate::context::state::InstanceHandle;
use crate::statements::engine::InstanceEngine;

/// The client's end of an internal connection. It must be [closed](InternalConnection::close).
pub struct InternalConnection {
    instance: InstanceHandle,
    conn: ConnId,
    session: SessionHandle,
    client: Client,
}

impl InternalConnection {
    /// Starts to log in as `user` to `database`.
    pub fn open(instance: &InstanceHandle, user: &str, database: &str) -> InternalConnection {
        let state = &mut *instance.borrow_mut();
        let sessions = state.clients.sessions.clone().unwrap_or_else(|| new_sessions(state));
        state.clients.sessions = Some(sessions.clone());
        // Hosts count their connections from 0.
        state.clients.internal_count += 1;
        let conn = ConnId(u64::MAX - state.clients.internal_count);
        let (engine, now) = (Rc::new(InstanceEngine::new(instance.clone())), state.env.now.wall);
        let session =
            sessions.open(&engine, conn, ConnKind::Postgres, "internal", now.since_2000());
        state.clients.internal.insert(conn, InternalOutput::default());
        state.clients.open.insert(conn, session.clone());
        let (client, mut startup) =
            (Client::new(Login { user, database, password: None, nonce: "" }), BytesMut::new());
        let parameters = [("user", user), ("database", database), ("application_name", "pg_cron")];
        client::startup_packet(&mut startup, 0, &parameters);
        session.receive(startup.freeze());
        InternalConnection { instance: instance.clone(), conn, session, client }
    }

    pub fn session(&self) -> &SessionHandle {
        &self.session
    }

    /// Waits for the end of the login, and returns the session's process ID.
    ///
    /// # Errors
    /// The error with which the login has failed.
    pub async fn log_in(&mut self) -> SqlResult<i32> {
        self.next_event().await?;
        Ok(self.client.cancel_key().map_or(0, |key| key.pid.cast_signed()))
    }

    /// Runs the statements in `sql`, discards their rows, and returns the last command tag.
    ///
    /// # Errors
    /// The error of a statement, or `25001` if they have left a transaction block open.
    pub async fn query(&mut self, sql: &str) -> SqlResult<String> {
        self.send(|out| client::query(out, sql));
        let ClientEvent::Reply(reply) = self.next_event().await? else {
            return Err(SqlError::internal("a query was answered with a login"));
        };
        if let Some(error) = &reply.error {
            return Err(error.into());
        }
        if reply.status != b'I' {
            let message = "the command has left a transaction open, which is rolled back";
            return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
        }
        Ok(reply.tag().unwrap_or_default().to_owned())
    }

    /// Ends the session, and rolls back its transaction.
    pub fn close(self) {
        let clients = &mut self.instance.borrow_mut().clients;
        clients.internal.remove(&self.conn);
        clients.closed(self.conn);
    }

    fn send(&self, write: impl FnOnce(&mut BytesMut)) {
        let mut message = BytesMut::new();
        write(&mut message);
        self.session.receive(message.freeze());
    }

    /// Waits for the next event. Fails if the session ends first.
    async fn next_event(&mut self) -> SqlResult<ClientEvent> {
        loop {
            let (readable, output) = {
                let state = &mut *self.instance.borrow_mut();
                let (readable, reader) = state.env.spawner.completion();
                let next = InternalOutput { reader: Some(reader), ..InternalOutput::default() };
                let output = state
                    .clients
                    .internal
                    .get_mut(&self.conn)
                    .expect("only its owner closes a connection");
                let is_closed = output.is_closed;
                (readable, std::mem::replace(output, InternalOutput { is_closed, ..next }))
            };
            for chunk in output.chunks {
                self.session.flushed(chunk.len());
                self.client.receive(chunk, &mut BytesMut::new())?;
                self.client.discard_rows();
            }
            if self.client.take_copy_in_request() {
                self.send(|out| client::copy_fail(out, "there is no client to send data"));
            }
            match self.client.event() {
                Some(ClientEvent::Closed(error)) => return Err((&error).into()),
                Some(event) => return Ok(event),
                None if output.is_closed => {
                    return Err(SqlError::new(
                        SqlState::ConnectionFailure,
                        "the session has ended",
                    ));
                }
                None => readable.await,
            };
        }
    }
}
