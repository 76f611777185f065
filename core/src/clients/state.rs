//! The client connections of an instance.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{ConnId, SqlError};
use basalt_cluster::activity::Backend;
use basalt_pgwire::{CancelKey, Connection};
use basalt_runtime::Mono;
use basalt_session::{Counters, Handle, Notification, Sessions};

/// The connections of an instance.
#[derive(Debug, Default)]
pub struct Clients {
    pub sessions: Option<Rc<Sessions>>,
    pub open: BTreeMap<ConnId, Handle>,
    pub turned_away: BTreeMap<ConnId, TurnedAway>,
    /// Whether a task refuses those of them that never say who they are.
    pub watches_turned_away: bool,
    /// Reused from turn to turn.
    pub to_flush: Vec<ConnId>,
}

impl Clients {
    pub fn flushed(&mut self, conn: ConnId, bytes: usize) {
        if let Some(handle) = self.open.get(&conn) {
            handle.flushed(bytes);
        }
    }

    /// `false` if it was not open.
    pub fn closed(&mut self, conn: ConnId) -> bool {
        self.turned_away.remove(&conn);
        let Some(handle) = self.open.remove(&conn) else { return false };
        handle.closed();
        true
    }

    /// What the sessions did so far.
    pub fn counters(&self) -> Counters {
        self.sessions.as_ref().map_or_else(Counters::default, |sessions| sessions.counters())
    }

    /// What others see of the sessions.
    pub fn backends(&self) -> Vec<Backend> {
        self.sessions.as_ref().map_or_else(Vec::new, |sessions| sessions.backends())
    }

    /// The session with this process id.
    pub fn session(&self, pid: u32) -> Option<Handle> {
        self.sessions.as_ref()?.by_pid(pid)
    }

    /// Tells the sessions that listen.
    pub fn notify(&self, notifications: &[Notification]) {
        let Some(sessions) = &self.sessions else { return };
        notifications.iter().for_each(|notification| sessions.notify(notification));
    }

    /// Cancels what the session with this key runs; a wrong key does nothing.
    pub fn cancel(&self, key: &CancelKey) {
        if let Some(sessions) = &self.sessions {
            sessions.cancel(key);
        }
    }

    /// A turn begins.
    pub fn begin_turn(&self) {
        if let Some(sessions) = &self.sessions {
            sessions.turns().begin();
        }
    }

    /// Whether a session waits for the next turn, or has more to say.
    pub fn want_a_turn(&self) -> bool {
        let wants = |s: &Rc<Sessions>| s.turns().are_wanted() || !s.flush_list().is_empty();
        self.sessions.as_ref().is_some_and(wants)
    }

    /// Connections open now.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Ends every session that has answered what it was asked.
    pub fn wind_down(&self) {
        for handle in self.open.values() {
            handle.wind_down();
        }
    }

    /// Tells every client that the server stops, in the middle of a statement too.
    pub fn shutdown(&self) {
        for handle in self.open.values() {
            handle.shutdown();
        }
    }
}

/// A client that may not come in. It is told at login: an answer to its question for TLS is one that many clients do
/// not show.
#[derive(Debug)]
pub struct TurnedAway {
    pub connection: Connection,
    pub error: SqlError,
    /// It is waited for until then.
    pub until: Mono,
}
