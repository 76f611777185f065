//! Collection of sessions, locks and counters from all instances, for `pg_stat_activity` and
//! related views.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_cluster::activity::{Activity, StatementWait, WaitEvent};
use basalt_cluster::expiry_activity::ExpiryActivity;
use basalt_cluster::history::{self, TableHistory};
use basalt_session::Interrupt;
use basalt_types::bucket::RowCounters;

use super::health;
use super::state::wait_events::SessionWait;
use crate::context::replicas::handovers::migration_progress;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::broadcast;
use crate::services::wait::{self, unless_interrupted};

/// The timeout for another instance to report its activity.
const ACTIVITY_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of reported statements above which a report is large. It then gets more time, and is
/// merged in a turn of its own.
pub const SMALL_REPORT_STATEMENTS: u32 = 50;
const LARGE_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of in-doubt transactions that one instance lists.
const IN_DOUBT_REPORTED_MAX: usize = 1_000;
/// The idle time in microseconds after which a session no longer counts as restoring a dump. A pool
/// can keep the session of a migration indefinitely.
const RESTORE_IDLE_MAX_US: i64 = 60_000_000;

/// Returns the combined activity of all online instances, and a warning that names any that did not
/// respond in time. `statements` is as for [`collect`].
///
/// # Errors
/// The error of `interrupt`.
pub async fn collect_activity(
    instance: &InstanceHandle,
    statements: Option<u32>,
    interrupt: &Interrupt,
) -> SqlResult<(Activity, Option<SqlError>)> {
    let Some((all, unresponsive)) =
        unless_interrupted(interrupt, collect(instance, statements)).await
    else {
        interrupt.check()?;
        return Err(SqlError::internal("interrupted without a reason"));
    };
    if unresponsive.is_empty() {
        return Ok((all, None));
    }
    basalt_runtime::sometimes!("activity: an instance did not respond");
    let names = broadcast::instance_names(instance, &unresponsive).join(", ");
    let message = format!("some instances did not answer in time: {names}");
    let detail = match statements {
        Some(_) => "Their statistics are not included.",
        None => "Their sessions and the row locks that they manage are not shown.",
    };
    Ok((all, Some(SqlError::new(SqlState::Warning, message).with_detail(detail))))
}

/// Returns the combined activity of the instances that respond in time, and the online instances
/// that did not.
pub async fn collect_from_all(shared: &InstanceHandle) -> (Activity, BTreeSet<InstanceId>) {
    collect(shared, None).await
}

/// Like [`collect_from_all`]. Unless `statements` is `None`, each instance adds its hot buckets and
/// up to that many statements.
pub async fn collect(
    shared: &InstanceHandle,
    statements: Option<u32>,
) -> (Activity, BTreeSet<InstanceId>) {
    let is_large = statements > Some(SMALL_REPORT_STATEMENTS);
    let timeout = if is_large { LARGE_REPORT_TIMEOUT } else { ACTIVITY_TIMEOUT };
    let deadline = shared.borrow().env.now.mono + timeout;
    let request = statements
        .map_or(RequestKind::Activity, |statements| RequestKind::Statistics { statements });
    let mut unresponsive = broadcast::online_peers(shared);
    let mut outcomes = broadcast::broadcast(shared, &unresponsive, &request, deadline).await;
    // A peer that has restarted unnoticed rejects the first request, which is meant for its
    // previous process.
    let rejected = outcomes.iter().filter(|(_, outcome)| matches!(outcome, RpcOutcome::Unknown));
    let rejected: BTreeSet<InstanceId> = rejected.map(|(id, _)| *id).collect();
    if !rejected.is_empty() && shared.borrow().env.now.mono < deadline {
        outcomes.extend(broadcast::broadcast(shared, &rejected, &request, deadline).await);
    }
    let mut all = match statements {
        Some(statements) => shared.borrow_mut().activity_with_statistics(statements),
        None => shared.borrow().activity(),
    };
    for (instance, outcome) in outcomes {
        if let RpcOutcome::Response(ResponseKind::Activity(activity)) = outcome {
            if is_large_report(&activity) {
                wait::next_turn(shared).await;
            }
            all.merge(*activity);
            unresponsive.remove(&instance);
        }
    }
    (all, unresponsive)
}

/// Returns whether `activity` has more than [`SMALL_REPORT_STATEMENTS`] statements.
pub fn is_large_report(activity: &Activity) -> bool {
    activity.statistics.statements.len() > SMALL_REPORT_STATEMENTS as usize
}

/// Returns the counters of the local tables that have been written. All copies of a global table get
/// the same writes, so only the first reports them.
fn written_rows(state: &State) -> BTreeMap<TableId, RowCounters> {
    let Some(shard) = &state.replicas.shard else { return BTreeMap::new() };
    let is_first_copy =
        state.replicas.bucket_map.global_copies().first() == Some(&shard.group.id());
    let tables = shard.store.tables().filter(|table| is_first_copy || !table.is_global());
    let counters = tables.map(|table| (table.id, shard.store.row_counters(table.id)));
    counters.filter(|(_, counters)| *counters != RowCounters::default()).collect()
}

fn expiry_activity(state: &State) -> ExpiryActivity {
    let active_since = state.env.now.wall.since_2000() - RESTORE_IDLE_MAX_US;
    let restoring =
        state.clients.sessions().into_iter().flat_map(|all| all.restored_databases(active_since));
    ExpiryActivity { tables: state.expiry.progress(), restoring: restoring.collect() }
}

impl State {
    /// Records, for `pg_stat_activity`, that the session `pid` has started to wait for `event`. For
    /// a row lock wait, `transaction` is the waiting transaction.
    pub fn begin_wait(&mut self, pid: i32, event: WaitEvent, transaction: Option<TransactionId>) {
        let (since, began) = (self.env.now.wall.since_2000(), self.env.now.mono);
        let wait = SessionWait { event, since, began, transaction, is_long: false };
        self.monitor.wait_events.0.insert(pid, wait);
    }

    /// Records that the session `pid` has stopped waiting.
    pub fn end_wait(&mut self, pid: i32) {
        let ended = self.monitor.wait_events.0.remove(&pid);
        if let Some(wait) = ended.filter(SessionWait::is_for_lock) {
            self.env.collector.metrics.lock_wait_time.observe(self.env.now.mono.since(wait.began));
            self.report_wait(pid, &wait, true);
        }
    }

    /// Returns the history of the tables of which this instance leads a share.
    fn table_histories(&self) -> BTreeMap<TableId, TableHistory> {
        let is_reported =
            self.is_shard_leader() && self.replicas.cluster_format() >= history::FORMAT;
        let shard = self.replicas.shard.as_ref().filter(|_| is_reported);
        let Some((shard, ring)) = shard.zip(self.replicas.ring.as_ref()) else {
            return BTreeMap::new();
        };
        let tables = shard.store.tables().filter(|table| table.sequence().is_none());
        let histories = tables.filter_map(|table| {
            let defined = ring.definition_stamps.start(table.indexed_table().unwrap_or(table.id));
            let bytes = shard.store.old_versions.table_bytes(shard.store.storage_id(table.id)?);
            Some((
                table.id,
                TableHistory { start: shard.history_start(table)?.max(defined), bytes },
            ))
        });
        histories.collect()
    }

    /// Returns this instance's sessions, waits, locks and counters.
    pub fn activity(&self) -> Activity {
        let mut wanted = self.transactions.locks.wanted_locks();
        for lock in wanted.values_mut() {
            let stored =
                self.replicas.shard.as_ref().and_then(|shard| shard.store.table(lock.table));
            lock.table = stored.and_then(|table| table.indexed_table()).unwrap_or(lock.table);
        }
        let wait = |(pid, waiting): (&i32, &SessionWait)| StatementWait {
            pid: *pid,
            event: waiting.event,
            since: waiting.since,
            lock: waiting.transaction.and_then(|transaction| wanted.remove(&transaction)),
        };
        let leads_ring = self
            .replicas
            .group(GroupId::RING)
            .is_some_and(|ring| ring.may_serve(self.env.now.mono));
        let led = self.replicas.shard.as_ref().filter(|_| self.is_shard_leader());
        let tables =
            led.into_iter().flat_map(|shard| shard.store.tables().map(move |t| (shard, t)));
        let advisory_table =
            self.replicas.ring_leader_term().and_then(|term| self.advisory.table.get(term));
        let has_leaders = self.replicas.cluster_format() >= Activity::LEADERS_FORMAT;
        let leader = led.filter(|_| has_leaders).map(|of| (of.group.id(), self.env.instance_id()));
        Activity {
            writes: if leader.is_some() { written_rows(self) } else { BTreeMap::new() },
            leaders: leader.into_iter().collect(),
            rows: tables.map(|(shard, t)| (t.id, shard.store.bucket_usage(t.id))).collect(),
            scans: self
                .replicas
                .shard
                .as_ref()
                .map(|shard| shard.load.scans(&shard.store))
                .unwrap_or_default(),
            counts: self
                .clients
                .sessions()
                .into_iter()
                .flat_map(|all| all.database_counters())
                .collect(),
            cold: self
                .cold
                .statistics(&self.env, &self.replicas, &self.disk_space)
                .map(|cold| (self.env.instance_id(), cold))
                .into_iter()
                .collect(),
            replication: self.logical.activity(self.replicas.feed_bytes()),
            migrations: migration_progress(&self.replicas).into_iter().collect(),
            rewrites: self.monitor.rewrites(),
            loads: [(self.env.instance_id(), self.env.collector.loads())].into(),
            routing: [(self.env.instance_id(), self.env.collector.metrics.routing)].into(),
            waits: self.monitor.wait_events.0.iter().map(wait).collect(),
            backends: self.clients.backends(),
            statistics: Default::default(),
            in_doubt: health::in_doubt_transactions(self).take(IN_DOUBT_REPORTED_MAX).collect(),
            expiry: expiry_activity(self),
            history: self.table_histories(),
            jobs: self.cron.activity(),
            holders: self.transactions.lock_holders(),
            table_locks: self.transactions.table_locks.status(),
            advisory: advisory_table
                .filter(|_| leads_ring)
                .map_or_else(Vec::new, |table| table.list_claims()),
        }
    }
}
