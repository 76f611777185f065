//! The session registry of an instance: shared state, opening sessions and canceling statements.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{ConnId, DatabaseId, InstanceId, SqlState};
use basalt_cluster::activity::{ActivityCounters, Backend};
use basalt_exec::SpoolSpace;
use basalt_pgwire::CancelKey;
use basalt_runtime::{ConnKind, Rng, Spawner};
use bytes::Bytes;
use subtle::ConstantTimeEq;

use super::engine::{Engine, InterruptReason};
use super::handle::{SessionHandle, SessionShared};
use super::pid;
use crate::activity::SessionActivity;
use crate::fairness::TurnQueue;
use crate::lifecycle;
use crate::listen_notify::Notification;
use crate::output_queue::{FlushList, OutputQueue};
use crate::settings::InstanceSettings;

/// Per-session resource limits. Each field describes the behavior at the limit.
#[derive(Clone, Copy, Debug)]
pub struct SessionLimits {
    /// The maximum size of a message. A larger one ends the connection with SQLSTATE 08P01.
    pub message_bytes: usize,
    /// The amount of unprocessed input above which reading is paused.
    pub input_bytes: usize,
    /// The largest amount of unsent output, above which the next message waits.
    pub output_bytes: usize,
    /// The maximum size of the result rows that are being encoded, and thus of one row. A larger
    /// one fails with SQLSTATE 54000.
    pub result_bytes: usize,
    /// The maximum number of named prepared statements. More fail with SQLSTATE 53400.
    pub statements: usize,
    /// The maximum number of named portals. More fail with SQLSTATE 53400.
    pub portals: usize,
    /// The time allowed from connecting to completing authentication. Expiry is SQLSTATE 57014.
    pub login: Duration,
    /// The size of a transaction's journal up to which it can be [replayed](crate::replay).
    pub replay_bytes: usize,
    /// Whether a new query reserves its keys [tentatively](basalt_base::Reservation::TENTATIVE).
    pub reserves_new_queries: bool,
    /// The time for which a statement is repeated after failures that no other transaction causes.
    pub retry_timeout: Duration,
    /// The limits that the instance enforces itself, and that sessions only show.
    pub instance: Option<InstanceSettings>,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            message_bytes: 64 << 20,
            input_bytes: 1 << 20,
            output_bytes: 4 << 20,
            result_bytes: 256 << 20,
            statements: 10_000,
            portals: 1_000,
            login: Duration::from_secs(60),
            replay_bytes: crate::replay::REPLAY_BYTES,
            reserves_new_queries: true,
            retry_timeout: Duration::from_secs(10),
            instance: None,
        }
    }
}

/// The registry and shared state of all sessions on an instance.
#[derive(Debug)]
pub struct Sessions {
    pub(super) spawner: Spawner,
    pub(super) limits: SessionLimits,
    /// The space for large results, with the instance's memory budget.
    pub(super) spools: SpoolSpace,
    pub(super) rng: RefCell<Rng>,
    flush: FlushList,
    pub(super) turns: TurnQueue,
    /// The authenticated sessions, by process ID.
    registered: RefCell<BTreeMap<u32, RegisteredSession>>,
    pub(super) instance: InstanceId,
    /// The session number at which the search for a free process ID starts.
    next_number: Cell<u32>,
    pub(super) counters: RefCell<SessionCounters>,
    pub(super) contested_reads: RefCell<crate::replay::contested_reads::ContestedReads>,
    /// The counters of each database that has had a session, which its sessions update.
    pub(super) databases: RefCell<BTreeMap<DatabaseId, Rc<Cell<ActivityCounters>>>>,
    /// The latest result of [`Sessions::share_search_path`].
    last_search_path: RefCell<Arc<[String]>>,
}

/// Cumulative statistics over all sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// The number of completed statements.
    pub statements: u64,
    /// The number of errors sent to clients, by SQLSTATE.
    pub errors: BTreeMap<SqlState, u64>,
}

impl SessionCounters {
    pub fn error(&mut self, state: SqlState) {
        *self.errors.entry(state).or_default() += 1;
    }
}

#[derive(Debug)]
struct RegisteredSession {
    secret: Bytes,
    handle: SessionHandle,
}

impl Sessions {
    /// Creates the registry. The budget of `spools` is that of the instance.
    pub fn new(
        instance: InstanceId,
        spawner: Spawner,
        rng: Rng,
        limits: SessionLimits,
        spools: SpoolSpace,
    ) -> Rc<Sessions> {
        // Start at a random number, so that a process ID from before a restart is unlikely to match
        // a new session.
        let first = rng.fork("process ids").below(u64::from(pid::SESSIONS_MAX)) as u32;
        Rc::new(Sessions {
            spawner,
            limits,
            spools,
            rng: RefCell::new(rng),
            flush: FlushList::default(),
            turns: TurnQueue::default(),
            registered: RefCell::default(),
            instance,
            next_number: Cell::new(1 + first),
            counters: RefCell::default(),
            contested_reads: RefCell::default(),
            databases: RefCell::default(),
            last_search_path: RefCell::default(),
        })
    }

    /// Returns `path` in the same allocation as the previous result if they are equal. Most
    /// sessions have the same search path, so revalidating a plan usually compares only pointers.
    pub(super) fn share_search_path(&self, path: Vec<String>) -> Arc<[String]> {
        let mut last = self.last_search_path.borrow_mut();
        if **last != *path {
            *last = path.into();
        }
        last.clone()
    }

    /// Counts an error that the instance sent in place of a reply.
    pub fn count_error(&self, state: SqlState) {
        self.counters.borrow_mut().error(state);
    }

    pub fn counters(&self) -> SessionCounters {
        self.counters.borrow().clone()
    }

    /// Returns the cumulative counters of each database that has had a session.
    pub fn database_counters(&self) -> BTreeMap<DatabaseId, ActivityCounters> {
        self.databases.borrow().iter().map(|(id, counters)| (*id, counters.get())).collect()
    }

    /// Terminates the sessions, and discards the counters, of the databases that `exists` rejects.
    pub fn close_dropped_databases(&self, exists: impl Fn(DatabaseId) -> bool) {
        let known = self.databases.borrow().len();
        self.databases.borrow_mut().retain(|id, _| exists(*id));
        if self.databases.borrow().len() == known {
            return;
        }
        for RegisteredSession { handle, .. } in self.registered.borrow().values() {
            if handle.shared.status.database().is_some_and(|id| !exists(id)) {
                handle.shared.end(InterruptReason::DatabaseDropped);
            }
        }
    }

    /// Spawns the session task for the new connection `conn` and returns its handle. `kind`
    /// distinguishes the admin socket from PostgreSQL clients, `remote` is the client's address,
    /// and `now` is in microseconds since 2000-01-01.
    pub fn open<E: Engine>(
        self: &Rc<Sessions>,
        engine: &Rc<E>,
        conn: ConnId,
        kind: ConnKind,
        remote: &str,
        now: i64,
    ) -> SessionHandle {
        let ticket = self.flush.ticket(conn);
        let output = OutputQueue::new(ticket.clone(), self.spools.budget());
        let status = SessionActivity::new(remote, now);
        let shared = Rc::new(SessionShared::new(ticket, output, self.limits.input_bytes, status));
        let handle = SessionHandle { shared };
        let task = lifecycle::run(self.clone(), engine.clone(), handle.clone(), conn, kind);
        self.spawner.spawn(task);
        handle
    }

    /// Returns the list of connections that have output to drain.
    pub fn flush_list(&self) -> &FlushList {
        &self.flush
    }

    /// Returns the queue of sessions that are waiting for a later turn.
    pub fn turns(&self) -> &TurnQueue {
        &self.turns
    }

    /// Returns the number of authenticated sessions.
    pub fn count(&self) -> usize {
        self.registered.borrow().len()
    }

    /// Returns the `pg_stat_activity` information of all authenticated sessions.
    pub fn backends(&self) -> Vec<Backend> {
        let sessions = self.registered.borrow();
        sessions.values().filter_map(|session| session.handle.backend()).collect()
    }

    /// Returns the databases into which a session is restoring a dump. A session that has been idle
    /// since before `active_since`, in microseconds since 2000-01-01 UTC, does not count.
    pub fn restored_databases(&self, active_since: i64) -> Vec<DatabaseId> {
        let sessions = self.registered.borrow();
        let statuses = sessions.values().map(|session| &session.handle.shared.status);
        statuses.filter_map(|status| status.restored_database(active_since)).collect()
    }

    /// Returns the session with the given process ID, if any.
    pub fn by_pid(&self, pid: u32) -> Option<SessionHandle> {
        self.registered.borrow().get(&pid).map(|session| session.handle.clone())
    }

    /// Delivers a notification to the local sessions that listen on its channel.
    pub fn notify(&self, notification: &Notification) {
        self.registered.borrow().values().for_each(|session| session.handle.notify(notification));
    }

    /// Cancels the running statement of the session identified by `key`. Does nothing if the key is
    /// wrong.
    pub fn cancel(&self, key: &CancelKey) {
        let sessions = self.registered.borrow();
        if let Some(session) = sessions.get(&key.pid)
            && bool::from(session.secret.ct_eq(&key.secret))
        {
            session.handle.cancel();
        }
    }

    /// Registers an authenticated session and returns its cancel key, with a secret of
    /// `secret_bytes` bytes.
    pub(super) fn register(&self, handle: &SessionHandle, secret_bytes: usize) -> CancelKey {
        let mut sessions = self.registered.borrow_mut();
        let mut number = self.next_number.get();
        while sessions.contains_key(&pid::pid(self.instance, number)) {
            number = next(number);
        }
        self.next_number.set(next(number));
        let pid = pid::pid(self.instance, number);
        let mut secret = vec![0; secret_bytes];
        self.rng.borrow_mut().fill(&mut secret);
        let secret = Bytes::from(secret);
        let session = RegisteredSession { secret: secret.clone(), handle: handle.clone() };
        sessions.insert(pid, session);
        CancelKey { pid, secret }
    }

    pub(super) fn unregister(&self, pid: u32) {
        self.registered.borrow_mut().remove(&pid);
    }
}

fn next(number: u32) -> u32 {
    number % pid::SESSIONS_MAX + 1
}
