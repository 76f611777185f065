//! What the sessions of all instances do, as JSON for the cluster page.
//!
//! Whoever reaches the HTTP port can read it, so neither queries nor users nor addresses are in it.

use serde_json::{Value, json};

use super::alerts::{Concern, of_sessions};
use crate::activity::{Activity, Backend, BackendState, LOAD_PERIOD, Load};

/// Sessions are shown from this age of their transaction or statement, in seconds.
const LONG_SECONDS: u64 = 5;
/// Most sessions that are shown: the oldest.
const SHOWN_MAX: usize = 20;

/// A session that has been at the same transaction or statement for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongRunning {
    pub pid: i32,
    pub state: BackendState,
    pub seconds: u64,
    /// Sessions that wait for a lock of it.
    pub blocks: usize,
}

/// The oldest first. `now`: microseconds since 2000.
pub fn long_running(activity: &Activity, now: i64) -> Vec<LongRunning> {
    let blocking = activity.blocking_pids();
    let began = |backend: &Backend| match backend.state {
        BackendState::Active => backend.transaction_started.or(backend.query_started),
        _ => backend.transaction_started,
    };
    let mut sessions: Vec<_> = activity
        .backends
        .iter()
        .filter_map(|backend| {
            let seconds = now.saturating_sub(began(backend)?).max(0).unsigned_abs() / 1_000_000;
            let blocks = blocking.values().filter(|pids| pids.contains(&backend.pid)).count();
            let (pid, state) = (backend.pid, backend.state);
            (seconds >= LONG_SECONDS).then_some(LongRunning { pid, state, seconds, blocks })
        })
        .collect();
    sessions.sort_by_key(|session| (std::cmp::Reverse(session.seconds), session.pid));
    sessions.truncate(SHOWN_MAX);
    sessions
}

/// One JSON object.
pub fn activity_json(activity: &Activity, now: i64) -> String {
    let active = activity.backends.iter().filter(|b| b.state == BackendState::Active).count();
    let loads = activity.loads.iter().map(|(id, loads)| (id.0.to_string(), load(loads)));
    json!({
        "sessions": activity.backends.len(),
        "active": active,
        "attention": of_sessions(activity, now).iter().map(Concern::json).collect::<Vec<_>>(),
        "long_running": long_running(activity, now).iter().map(session).collect::<Vec<_>>(),
        "load_seconds": LOAD_PERIOD.as_secs(),
        "load": loads.collect::<serde_json::Map<_, _>>(),
    })
    .to_string()
}

fn session(session: &LongRunning) -> Value {
    json!({
        "pid": session.pid,
        "state": session.state.name(),
        "seconds": session.seconds,
        "blocks": session.blocks,
    })
}

/// A list for each figure, the last period last.
fn load(loads: &[Load]) -> Value {
    let list = |figure: fn(&Load) -> u64| loads.iter().map(figure).collect::<Vec<_>>();
    json!({
        "statements": list(|load| load.statements),
        "mean_us": list(|load| load.mean_us),
        "p99_us": list(|load| load.p99_us),
    })
}
