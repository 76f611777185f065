//! The alerts about sessions that block others, or that keep a transaction open.
//!
//! A session that waits for a lock also blocks those that are queued after it, but terminating it
//! would help none of them. Only the session at the head of a queue therefore gets an alert.

use std::collections::{BTreeMap, BTreeSet};

use basalt_catalog::catalog::Catalog;

use super::alerts::{Alert, AlertSeverity};
use super::sessions_json::shorten;
use crate::activity::{Activity, Backend, BackendState};

/// The seconds after which a session that blocks others raises an alert.
const BLOCKING_SECONDS_MAX: u64 = 10;
/// Age in seconds at which the open transaction of an idle session raises an alert.
const IDLE_SECONDS_MAX: u64 = 600;
/// The maximum number of alerts about idle sessions. The oldest are reported.
const IDLE_ALERTS_MAX: usize = 5;
/// The maximum length in bytes of the statement in an alert.
const STATEMENT_BYTES_MAX: usize = 200;

/// A function that returns a statement without its constants and comments.
pub type Normalizer = fn(&str) -> String;

/// Returns the age in seconds of the transaction or statement of `backend`, or `None` if it is idle.
/// `now` is in microseconds since 2000-01-01 UTC.
pub fn busy_seconds(backend: &Backend, now: i64) -> Option<u64> {
    let statement_started = backend.query_started.filter(|_| backend.state == BackendState::Active);
    Some(seconds_since(backend.transaction_started.or(statement_started)?, now))
}

fn seconds_since(start: i64, now: i64) -> u64 {
    now.saturating_sub(start).max(0).unsigned_abs() / 1_000_000
}

/// Returns the sessions that wait, directly or through others, for each session that does not wait
/// itself.
pub fn queues(activity: &Activity) -> BTreeMap<i32, BTreeSet<i32>> {
    let blocking = activity.blocking_pids();
    let mut waiters = BTreeMap::<i32, Vec<i32>>::new();
    for (waiter, blockers) in &blocking {
        for blocker in blockers {
            waiters.entry(*blocker).or_default().push(*waiter);
        }
    }
    let queue_of = |head: i32| {
        let (mut queue, mut unvisited) = (BTreeSet::new(), vec![head]);
        while let Some(pid) = unvisited.pop() {
            unvisited
                .extend(waiters.get(&pid).into_iter().flatten().filter(|of| queue.insert(**of)));
        }
        queue
    };
    let heads = waiters.keys().filter(|pid| !blocking.contains_key(*pid));
    heads.map(|head| (*head, queue_of(*head))).collect()
}

/// Returns the alerts for the sessions in `activity`. `now` is in microseconds since 2000-01-01 UTC.
pub fn session_alerts(
    activity: &Activity,
    catalog: &Catalog,
    now: i64,
    normalize: Normalizer,
) -> Vec<Alert> {
    let queues = queues(activity);
    let wait_starts = BTreeMap::from_iter(activity.waits.iter().map(|wait| (wait.pid, wait.since)));
    let (mut alerts, mut idle) = (Vec::new(), Vec::new());
    for backend in &activity.backends {
        let (pid, seconds) = (backend.pid, busy_seconds(backend, now));
        let Some(queue) = queues.get(&pid) else {
            let is_idle = backend.state != BackendState::Active;
            idle.extend(seconds.filter(|of| is_idle && *of >= IDLE_SECONDS_MAX).zip(Some(pid)));
            continue;
        };
        // An idle session can hold an advisory lock without having a transaction.
        let first_wait = queue.iter().filter_map(|waiter| wait_starts.get(waiter)).min();
        let waited = first_wait.map_or(0, |start| seconds_since(*start, now));
        if waited.max(seconds.unwrap_or(0)) >= BLOCKING_SECONDS_MAX {
            let role = catalog.users.get(backend.user).map_or("(dropped)", |role| &role.name);
            let text = format!(
                "session {pid} of role {role} and application \"{}\" has blocked {} other \
                 session(s) for {waited} s, and is {}; `SELECT pg_terminate_backend({pid})` \
                 terminates it; its last statement is `{}`",
                backend.application_name,
                queue.len(),
                backend.state.name(),
                shorten(&normalize(&backend.query), STATEMENT_BYTES_MAX)
            );
            alerts.push(Alert { severity: AlertSeverity::Risk, text });
        }
    }
    idle.sort_unstable();
    for (seconds, pid) in idle.into_iter().rev().take(IDLE_ALERTS_MAX) {
        let text = format!("session {pid} has had a transaction open for {seconds} s");
        alerts.push(Alert { severity: AlertSeverity::Notice, text });
    }
    alerts
}
