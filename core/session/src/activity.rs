//! A session's activity as shown in `pg_stat_activity`.
//!
//! The session task records each state change, and the instance reads the state between turns.
//! Query texts are kept only in memory and are never logged, because they may contain secrets.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use basalt_base::{DatabaseId, UserId};
use basalt_cluster::activity::{Backend, BackendState, CopyProgress, QUERY_BYTES_MAX, WaitEvent};
use basalt_types::text_format;
use bytes::Bytes;

use super::settings::Settings;
use crate::transaction::Transaction;

/// The activity state of one session. All times are in microseconds since 2000-01-01 UTC.
#[derive(Debug)]
pub(super) struct SessionActivity {
    /// The client's address and port, or `None` for a Unix socket.
    client: Option<(String, u16)>,
    started: i64,
    login: OnceCell<Login>,
    state: Cell<BackendState>,
    changed: Cell<i64>,
    /// The start of the latest query.
    query: RefCell<String>,
    /// The whole text of the running query, if `query` has only a part of it.
    long_query: RefCell<Option<Bytes>>,
    query_started: Cell<Option<i64>>,
    query_id: Cell<Option<i64>>,
    /// The transaction of the current block. `None` outside a block, where each statement is its
    /// own transaction.
    transaction: RefCell<Option<Rc<Transaction>>>,
    copy: Cell<Option<CopyProgress>>,
}

#[derive(Debug)]
struct Login {
    pid: u32,
    user: UserId,
    database: DatabaseId,
    settings: Rc<RefCell<Settings>>,
}

impl SessionActivity {
    /// Creates the state for a new connection. `remote` is the client's `host:port`, or any other
    /// text for a Unix socket.
    pub fn new(remote: &str, started: i64) -> SessionActivity {
        SessionActivity {
            client: parse_client_address(remote),
            started,
            login: OnceCell::new(),
            state: Cell::new(BackendState::Active),
            changed: Cell::new(started),
            query: RefCell::default(),
            long_query: RefCell::default(),
            query_started: Cell::new(None),
            query_id: Cell::new(None),
            transaction: RefCell::default(),
            copy: Cell::new(None),
        }
    }

    /// Records the session's process ID, user, database and settings after a successful login.
    /// Panics if called twice.
    pub fn logged_in(
        &self,
        pid: u32,
        user: UserId,
        database: DatabaseId,
        settings: Rc<RefCell<Settings>>,
    ) {
        let first = self.login.set(Login { pid, user, database, settings });
        assert!(first.is_ok(), "a session logs in once");
    }

    /// Returns the client's `host:port`, or `None` for a Unix socket.
    pub fn client_address(&self) -> Option<String> {
        let (host, port) = self.client.as_ref()?;
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }

    pub fn user(&self) -> Option<UserId> {
        self.login.get().map(|login| login.user)
    }

    pub fn database(&self) -> Option<DatabaseId> {
        self.login.get().map(|login| login.database)
    }

    /// Returns the client's address and port, or `None` for a Unix socket.
    pub fn client(&self) -> Option<&(String, u16)> {
        self.client.as_ref()
    }

    /// Returns the whole text of the running query.
    pub fn current_query(&self) -> String {
        match &*self.long_query.borrow() {
            Some(whole) => String::from_utf8_lossy(whole).into_owned(),
            None => self.query.borrow().clone(),
        }
    }

    /// Records that the session is now active with the query `text`. `whole` returns the same text
    /// without copying it, and is called only for a long one.
    pub fn begin_query(&self, text: &str, whole: impl FnOnce() -> Bytes, now: i64) {
        let mut query = self.query.borrow_mut();
        query.clear();
        query.push_str(text_format::truncate_utf8(text, QUERY_BYTES_MAX));
        self.query_started.set(Some(now));
        self.query_id.set(None);
        self.set_state(BackendState::Active, now);
        if text.len() > QUERY_BYTES_MAX {
            self.long_query.replace(Some(whole()));
        }
    }

    /// Records the ID of the statement that is about to run.
    #[inline]
    pub fn set_query_id(&self, query_id: i64) {
        self.query_id.set(Some(query_id));
    }

    /// Records a change of the session's state at time `now`.
    pub fn set_state(&self, state: BackendState, now: i64) {
        self.long_query.take();
        self.state.set(state);
        self.changed.set(now);
    }

    /// Records the start of a transaction block, or its end if `transaction` is `None`.
    pub fn set_transaction(&self, transaction: Option<Rc<Transaction>>) {
        *self.transaction.borrow_mut() = transaction;
    }

    /// Records the start of a `COPY`, or its end if `progress` is `None`.
    pub fn set_copy_progress(&self, progress: Option<CopyProgress>) {
        self.copy.set(progress);
    }

    /// Calls `count` to update the progress counters of the running `COPY`. Does nothing if no
    /// `COPY` is running.
    pub fn count_copied(&self, count: impl FnOnce(&mut CopyProgress)) {
        let Some(mut progress) = self.copy.get() else { return };
        count(&mut progress);
        self.copy.set(Some(progress));
    }

    /// Returns the session's `pg_stat_activity` row, or `None` before login. `is_writing` is
    /// whether the session is waiting for the client to read its output.
    pub fn backend(&self, is_writing: bool) -> Option<Backend> {
        let login = self.login.get()?;
        let state = self.state.get();
        let is_active = state == BackendState::Active;
        let transaction = self.transaction.borrow().as_ref().map(|of| (of.id(), of.began()));
        let query_started = self.query_started.get();
        let settings = login.settings.borrow();
        let application_name = settings
            .show("application_name")
            .map_or_else(|_| String::new(), |(_, name)| name.into_owned());
        Some(Backend {
            pid: login.pid.cast_signed(),
            user: login.user,
            database: login.database,
            application_name,
            client: self.client.clone(),
            started: self.started,
            state,
            state_changed: self.changed.get(),
            wait_event: match (is_active, is_writing) {
                (false, _) => Some(WaitEvent::ClientRead),
                (true, true) => Some(WaitEvent::ClientWrite),
                (true, false) => None,
            },
            query: self.query.borrow().clone(),
            query_started,
            transaction: transaction.map(|(id, _)| id),
            transaction_started: transaction
                .map(|(_, began)| began)
                .or(query_started.filter(|_| is_active)),
            copy: self.copy.get(),
            query_id: self.query_id.get(),
        })
    }

    /// Returns the session's database if it is restoring a dump, and has not been idle since before
    /// `active_since`. A dump is recognized by two settings that `pg_dump` puts at its start.
    pub fn restored_database(&self, active_since: i64) -> Option<DatabaseId> {
        let login = self.login.get()?;
        let settings = login.settings.borrow();
        let is_active =
            self.state.get() != BackendState::Idle || self.changed.get() >= active_since;
        let is_restoring = !settings.checks_function_bodies() && !settings.allows_row_security();
        (is_active && is_restoring).then_some(login.database)
    }
}

/// Parses `host:port` into an address and a port. An IPv4-mapped IPv6 address is returned in IPv4
/// form.
fn parse_client_address(remote: &str) -> Option<(String, u16)> {
    let (host, port) = remote.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = host.strip_prefix("::ffff:").unwrap_or(host);
    Some((host.to_owned(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_is_parsed() {
        let client =
            |remote| parse_client_address(remote).map(|(host, port)| format!("{host} {port}"));
        assert_eq!(client("10.0.0.1:40000").as_deref(), Some("10.0.0.1 40000"));
        assert_eq!(client("[fe80::1]:1").as_deref(), Some("fe80::1 1"));
        assert_eq!(client("[::ffff:10.0.0.1]:1").as_deref(), Some("10.0.0.1 1"));
        assert_eq!(client("unix"), None);
    }
}
