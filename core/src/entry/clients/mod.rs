//! Client connection handling: admission, rejection, and moving bytes between connections and
//! sessions.

pub mod assignment;
pub mod internal;
pub mod state;

use std::rc::Rc;
use std::time::Duration;

use basalt_base::{ConnId, SqlError, SqlState};
use basalt_pgwire::{Connection, ConnectionEvent, Severity, backend};
use basalt_runtime::{ConnKind, Effect};
use basalt_session::{SessionLimits, Sessions};
use bytes::Bytes;

use self::state::{Clients, RejectedClient};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::statements::engine::InstanceEngine;
use crate::transactions::monitor::signals;

/// The maximum number of rejected connections that wait for a startup message. Further connections
/// get their error immediately.
const REJECTED_CLIENTS_MAX: usize = 100;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a session for a new connection, or rejects the connection if the instance is at its
/// connection limit, starting up or shutting down.
///
/// The admin socket is accepted as soon as any catalog is available, even a stale one, so that an
/// operator can diagnose an unhealthy cluster.
pub fn on_accept(
    shared: &InstanceHandle,
    state: &mut State,
    conn: ConnId,
    kind: ConnKind,
    remote: &str,
) {
    let full = state.clients.open.len() >= state.env.config.limits.connections;
    if full && kind == ConnKind::Postgres {
        tracing::warn!(remote, "too many clients");
        state.env.collector.metrics.connections_refused += 1;
        // PostgreSQL reports 53300, but multi-host clients fail over to the next host only on
        // 57P03.
        let error = SqlError::new(SqlState::CannotConnectNow, "sorry, too many clients already");
        reject(shared, state, conn, error);
        return;
    }
    if kind == ConnKind::Postgres && state.replicas.is_arbiter() {
        let message = "this instance is an arbiter and accepts no clients";
        reject(shared, state, conn, SqlError::new(SqlState::CannotConnectNow, message));
        return;
    }
    if state.clients.is_draining || state.env.phase == Phase::ShuttingDown {
        let message = "the database system is shutting down";
        reject(shared, state, conn, SqlError::new(SqlState::CannotConnectNow, message));
        return;
    }
    let is_admitted =
        state.replicas.caught_up || (kind == ConnKind::Admin && knows_cluster(&state.replicas));
    if !is_admitted {
        let error = SqlError::new(SqlState::CannotConnectNow, "the database system is starting up");
        reject(shared, state, conn, error);
        return;
    }
    if state.clients.sessions.is_none() {
        state.clients.sessions = Some(new_sessions(state));
    }
    let Some(sessions) = &state.clients.sessions else { return };
    state.env.collector.metrics.connections_opened += 1;
    let engine = Rc::new(InstanceEngine::new(shared.clone()));
    let handle = sessions.open(&engine, conn, kind, remote, state.env.now.wall.since_2000());
    state.clients.open.insert(conn, handle);
}

/// Rejects the connection `conn` with `error`. The error is sent after the client's startup
/// message, or immediately if too many rejected connections are already waiting.
fn reject(shared: &InstanceHandle, state: &mut State, conn: ConnId, error: SqlError) {
    let clients = &mut state.clients;
    if clients.rejected.len() >= REJECTED_CLIENTS_MAX {
        close_with_error(state, conn, &error);
        return;
    }
    let connection = Connection::new(state.env.config.limits.message);
    let deadline = state.env.now.mono + STARTUP_TIMEOUT;
    clients.rejected.insert(conn, RejectedClient { connection, error, deadline });
    if !std::mem::replace(&mut clients.is_expiring_rejected, true) {
        state.env.spawner.spawn(expire_rejected_clients(shared.clone()));
    }
}

/// Closes rejected connections that send no startup message in time. Runs until no rejected
/// connections remain.
async fn expire_rejected_clients(instance: InstanceHandle) {
    loop {
        let next = {
            let state = &mut *instance.borrow_mut();
            let now = state.env.now.mono;
            let expired =
                state.clients.rejected.iter().filter(|(_, client)| client.deadline <= now);
            let expired: Vec<ConnId> = expired.map(|(conn, _)| *conn).collect();
            for conn in expired {
                if let Some(client) = state.clients.rejected.remove(&conn) {
                    close_with_error(state, conn, &client.error);
                }
            }
            let Some(next) = state.clients.rejected.values().map(|client| client.deadline).min()
            else {
                state.clients.is_expiring_rejected = false;
                return;
            };
            state.env.sleep_until(next)
        };
        next.await;
    }
}

/// Passes bytes received from a client to its session. A rejected client gets its error once its
/// startup message is complete.
pub fn on_receive(shared: &InstanceHandle, state: &mut State, conn: ConnId, bytes: Bytes) {
    if let Some(handle) = state.clients.open.get(&conn) {
        handle.receive(bytes);
        return;
    }
    let Some(client) = state.clients.rejected.get_mut(&conn) else { return };
    client.connection.push(bytes);
    let mut out = Vec::new();
    let item = client.connection.next(&mut out);
    if !out.is_empty() {
        state.env.effects.push(Effect::Write { conn, bytes: out.into() });
    }
    if item == ConnectionEvent::Wait {
        return;
    }
    // Cancel requests for existing sessions are honored even while new sessions are rejected.
    if let ConnectionEvent::Cancel(key) = item {
        state.clients.cancel(&key);
        state.env.spawner.spawn(signals::forward_cancel(shared.clone(), key));
    }
    if let Some(client) = state.clients.rejected.remove(&conn) {
        close_with_error(state, conn, &client.error);
    }
}

fn close_with_error(state: &mut State, conn: ConnId, error: &SqlError) {
    let mut out = Vec::new();
    backend::error_response(&mut out, Severity::Fatal, error);
    state.env.effects.push(Effect::Write { conn, bytes: out.into() });
    state.env.effects.push(Effect::Close { conn });
}

fn new_sessions(state: &mut State) -> Rc<Sessions> {
    let limits = SessionLimits {
        message_bytes: state.env.config.limits.message,
        result_bytes: state.env.config.limits.statement_memory,
        replay_bytes: state.env.config.limits.replay_bytes,
        reserves_new_queries: !state.env.config.limits.skips_tentative_reservations,
        retry_timeout: state.env.config.times.leader_wait_timeout,
        instance: Some(state.env.config.settings()),
        ..SessionLimits::default()
    };
    Sessions::new(
        state.env.instance_id(),
        state.env.spawner.clone(),
        state.env.rng.fork("sessions"),
        limits,
        state.env.spool_space(&state.memory.budgets.instance),
    )
}

impl Clients {
    /// Emits the sessions' pending output, backpressure changes and close requests as effects for
    /// the host.
    pub fn flush(&mut self, env: &mut Env) {
        let Some(sessions) = &self.sessions else { return };
        sessions.flush_list().take(&mut self.to_flush);
        for conn in self.to_flush.drain(..) {
            let Some(handle) = self.open.get(&conn) else { continue };
            let flush = handle.drain();
            flush.errors.into_iter().for_each(|error| sessions.count_error(error));
            if let Some(output) = self.internal.get_mut(&conn) {
                output.chunks.push(flush.bytes);
                output.is_closed |= flush.close;
                if let Some(reader) = output.reader.take() {
                    reader.resolve(());
                }
                continue;
            }
            if !flush.bytes.is_empty() {
                env.effects.push(Effect::Write { conn, bytes: flush.bytes });
            }
            if let Some(paused) = flush.throttle {
                env.effects.push(Effect::Throttle { conn, paused });
            }
            if let Some(timeout_ms) = flush.ack_timeout_ms {
                env.effects.push(Effect::SetAckTimeout { conn, timeout_ms });
            }
            if flush.close {
                env.effects.push(Effect::Close { conn });
            }
        }
    }
}

/// Returns whether this instance has a catalog of its cluster, possibly a stale one.
fn knows_cluster(replicas: &Replicas) -> bool {
    replicas.ring.as_ref().is_some_and(|ring| ring.state.cluster.is_some())
}
