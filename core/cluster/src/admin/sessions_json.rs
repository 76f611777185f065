//! Session activity across all instances, as JSON for the cluster page.
//!
//! The output omits query texts, user names and client addresses, because any client that can reach
//! the HTTP port can read it.

use basalt_catalog::catalog::Catalog;
use serde_json::{Value, json};

use super::alerts::{Alert, cold_storage_alerts, session_alerts, skew_alerts};
use crate::activity::{Activity, Backend, BackendState, ColdStatistics, LOAD_PERIOD, LoadSample};

/// Age in seconds at which a session's transaction or statement counts as long-running.
const LONG_RUNNING_SECONDS: u64 = 5;
/// The maximum number of long-running sessions reported. The oldest are kept.
const LONG_RUNNING_MAX: usize = 20;

/// A session whose current transaction or statement has run for at least [`LONG_RUNNING_SECONDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongRunningSession {
    pub pid: i32,
    pub state: BackendState,
    pub seconds: u64,
    /// The number of sessions that wait for a lock held by this session.
    pub blocked_sessions: usize,
}

/// Returns up to [`LONG_RUNNING_MAX`] long-running sessions, oldest first. `now` is in microseconds
/// since 2000-01-01 UTC.
pub fn long_running(activity: &Activity, now: i64) -> Vec<LongRunningSession> {
    let blocking = activity.blocking_pids();
    let started_at = |backend: &Backend| match backend.state {
        BackendState::Active => backend.transaction_started.or(backend.query_started),
        _ => backend.transaction_started,
    };
    let mut sessions: Vec<_> = activity
        .backends
        .iter()
        .filter_map(|backend| {
            let seconds =
                now.saturating_sub(started_at(backend)?).max(0).unsigned_abs() / 1_000_000;
            let blocked_sessions =
                blocking.values().filter(|pids| pids.contains(&backend.pid)).count();
            let (pid, state) = (backend.pid, backend.state);
            (seconds >= LONG_RUNNING_SECONDS).then_some(LongRunningSession {
                pid,
                state,
                seconds,
                blocked_sessions,
            })
        })
        .collect();
    sessions.sort_by_key(|session| (std::cmp::Reverse(session.seconds), session.pid));
    sessions.truncate(LONG_RUNNING_MAX);
    sessions
}

/// Renders session counts, alerts, long-running sessions, load and cold storage as one JSON
/// object. `now` is in microseconds since 2000-01-01 UTC.
pub fn activity_json(activity: &Activity, catalog: &Catalog, now: i64) -> String {
    let mut alerts = [session_alerts(activity, now), skew_alerts(activity, catalog)].concat();
    alerts.extend(cold_storage_alerts(activity));
    let cold = activity.cold.iter().map(|(id, cold)| (id.0.to_string(), cold_storage(cold)));
    let active = activity.backends.iter().filter(|b| b.state == BackendState::Active).count();
    let loads = activity.loads.iter().map(|(id, loads)| (id.0.to_string(), load(loads)));
    json!({
        "sessions": activity.backends.len(),
        "active": active,
        "attention": alerts.iter().map(Alert::json).collect::<Vec<_>>(),
        "long_running": long_running(activity, now).iter().map(session).collect::<Vec<_>>(),
        "load_seconds": LOAD_PERIOD.as_secs(),
        "load": loads.collect::<serde_json::Map<_, _>>(),
        "cold": cold.collect::<serde_json::Map<_, _>>(),
    })
    .to_string()
}

fn cold_storage(cold: &ColdStatistics) -> Value {
    json!({
        "disk_bytes": cold.disk_bytes,
        "disk_free_bytes": cold.disk_free_bytes,
        "cache_bytes": cold.cache_bytes,
        "cache_hit_ratio": cold.cache_hit_ratio(),
        "compaction_debt_bytes": cold.compaction_debt_bytes,
        "write_amplification": cold.write_amplification(),
    })
}

fn session(session: &LongRunningSession) -> Value {
    json!({
        "pid": session.pid,
        "state": session.state.name(),
        "seconds": session.seconds,
        "blocks": session.blocked_sessions,
    })
}

/// Renders load samples as one array per statistic, oldest sample first.
fn load(loads: &[LoadSample]) -> Value {
    let list = |statistic: fn(&LoadSample) -> u64| loads.iter().map(statistic).collect::<Vec<_>>();
    json!({
        "statements": list(|load| load.statements),
        "mean_us": list(|load| load.mean_us),
        "p99_us": list(|load| load.p99_us),
    })
}
