//! Collection of sessions, locks and counters from all instances, for `pg_stat_activity` and
//! related views.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_cluster::activity::{Activity, Counts, Wait};
use basalt_session::Interrupt;

use super::wait_events::Waiting;
use crate::rpc::broadcast;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait::unless_interrupted;

/// The timeout for another instance to report its activity.
const PATIENCE: Duration = Duration::from_millis(500);

/// Returns the combined activity of all online instances, and a warning that names any that did not
/// respond in time.
///
/// # Errors
/// The error of `interrupt`.
pub async fn gather(me: &Shared, interrupt: &Interrupt) -> SqlResult<(Activity, Option<SqlError>)> {
    let Some((all, silent)) = unless_interrupted(interrupt, ask_all(me)).await else {
        interrupt.check()?;
        return Err(SqlError::internal("interrupted without a reason"));
    };
    if silent.is_empty() {
        return Ok((all, None));
    }
    basalt_runtime::sometimes!("activity: an instance did not respond");
    let names = broadcast::names(me, &silent).join(", ");
    let message = format!("some instances did not answer in time: {names}");
    let warning = SqlError::new(SqlState::Warning, message)
        .with_detail("Their sessions and the row locks that they manage are not shown.");
    Ok((all, Some(warning)))
}

/// Returns the combined activity of the instances that respond in time, and the online instances
/// that did not.
pub async fn ask_all(me: &Shared) -> (Activity, BTreeSet<InstanceId>) {
    let deadline = me.borrow().now.mono + PATIENCE;
    let mut silent = broadcast::others_online(me);
    let answers = broadcast::ask_each(me, &silent, &RequestKind::Activity, deadline).await;
    let mut all = me.borrow().activity();
    for (instance, answer) in answers {
        if let Answer::Response(ResponseKind::Activity(activity)) = answer {
            all.add(*activity);
            silent.remove(&instance);
        }
    }
    (all, silent)
}

impl State {
    /// Returns this instance's sessions, waits, locks and counters.
    pub fn activity(&self) -> Activity {
        let mut wanted = self.transactions.locks.wanted();
        let wait = |(pid, waiting): (&i32, &Waiting)| Wait {
            pid: *pid,
            event: waiting.event,
            since: waiting.since,
            lock: waiting.transaction.and_then(|transaction| wanted.remove(&transaction)),
        };
        let sessions = self.clients.counters();
        let counts = Counts {
            commits: sessions.commits,
            rollbacks: sessions.rollbacks,
            deadlocks: sessions.errors.get(&SqlState::DeadlockDetected).copied().unwrap_or(0),
            sessions: self.counting.metrics.connections_opened,
            sessions_terminated: sessions.terminated,
        };
        let leads_ring =
            self.group(GroupId::RING).is_some_and(|ring| ring.may_serve(self.now.mono));
        let led = self.shard.as_ref().filter(|_| self.leads_rows());
        let tables =
            led.into_iter().flat_map(|shard| shard.store.tables().map(move |t| (shard, t)));
        Activity {
            rows: tables.map(|(shard, t)| (t.id, shard.store.table_keys(t.id))).collect(),
            counts,
            loads: [(self.me(), self.counting.loads())].into(),
            waits: self.waits.0.iter().map(wait).collect(),
            backends: self.clients.backends(),
            holders: self.transactions.lock_holders(),
            advisory: if leads_ring { self.advisory_table.shown() } else { Vec::new() },
        }
    }
}
