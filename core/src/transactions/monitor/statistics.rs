//! The reporting and resetting of the statistics of statements and buckets.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{SqlError, SqlState};
use basalt_cluster::activity::Activity;
use basalt_cluster::load::Epoch;
use basalt_cluster::parameters;
use basalt_cluster::statistics::StatementFilter;

use super::state::MonitorState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::broadcast;

/// The number of buckets that each instance reports.
const HOT_BUCKETS: usize = 20;
/// The period over which load is measured while load balancing is off.
const IDLE_LOAD_PERIOD: Duration = Duration::from_secs(30);
const RESET_TIMEOUT: Duration = Duration::from_secs(2);

/// Discards the statements that match `filter` on all online instances. Returns a warning that
/// names any that did not respond in time.
pub async fn reset(instance: &InstanceHandle, filter: StatementFilter) -> Option<SqlError> {
    {
        let state = &mut *instance.borrow_mut();
        state.monitor.reset_statements(&state.env, filter);
    }
    let deadline = instance.borrow().env.now.mono + RESET_TIMEOUT;
    let (peers, request) =
        (broadcast::online_peers(instance), RequestKind::ResetStatements(filter));
    let mut outcomes = broadcast::broadcast(instance, &peers, &request, deadline).await;
    outcomes.retain(|_, outcome| !matches!(outcome, RpcOutcome::Response(ResponseKind::Done)));
    let unresponsive: BTreeSet<_> = outcomes.into_keys().collect();
    let names = broadcast::instance_names(instance, &unresponsive).join(", ");
    let message = format!("some instances did not answer in time: {names}");
    let detail = "Their statement statistics may not have been reset.";
    (!names.is_empty()).then(|| SqlError::new(SqlState::Warning, message).with_detail(detail))
}

/// Updates the load that this instance reports for its replica set, if an interval has ended.
pub fn measure_load(env: &Env, replicas: &mut Replicas) {
    let Some(ring) = &replicas.ring else { return };
    let seconds = ring.state.tier_number(parameters::BALANCE_LOAD_PERIOD, replicas.own_tier(env));
    let Some(shard) = &mut replicas.shard else { return };
    let epoch = Epoch { term: shard.leader_term(), ownership: shard.ledger.revision() };
    let period = if seconds == 0 { IDLE_LOAD_PERIOD } else { Duration::from_secs(seconds) };
    if shard.load.window.is_due(env.now.mono, period, epoch) {
        let counts = shard.load.take_accesses();
        let homes: Vec<_> = ring.state.homes().values().map(|home| home.buckets).collect();
        shard.load.window.end_interval(env.now.mono, epoch, counts, &homes);
    }
}

impl MonitorState {
    pub fn reset_statements(&mut self, env: &Env, filter: StatementFilter) {
        self.statements.reset(filter, env.now.wall.since_2000());
        self.conflicts.recent.pairs.retain(|key, _| !filter.matches(&key.statement));
    }

    /// Measures the statements whose replies the last turn has sent.
    pub fn measure_statements(&mut self, replicas: &Replicas) {
        if self.statements.has_released()
            && let Some(ring) = &replicas.ring
        {
            self.statements.measure_released(&ring.state);
        }
    }

    /// Applies the cluster's logging parameter, and ages the load of the buckets.
    pub fn advance_statistics(&mut self, env: &Env, replicas: &mut Replicas) {
        if let Some(ring) = &replicas.ring {
            self.statements.sync_log_threshold(&ring.state);
        }
        if let Some(shard) = &mut replicas.shard
            && shard.load.advance(env.now.mono)
        {
            shard.load.forget_dropped(&shard.store);
        }
    }
}

impl State {
    /// Returns this instance's activity, with its hot buckets and up to `statements` statements.
    pub fn activity_with_statistics(&mut self, statements: u32) -> Activity {
        let (mut activity, now) = (self.activity(), self.env.now.mono);
        let Some(ring) = &self.replicas.ring else { return activity };
        let mut statistics = self.monitor.statements.report(&ring.state, now, statements as usize);
        statistics.reset_at = statistics.reset_at.max(self.env.collector.started);
        if let Some(shard) = &self.replicas.shard {
            for ((table, bucket), rates) in shard.load.rates(now, HOT_BUCKETS) {
                // The accesses to a global index are shown as accesses to its table.
                let indexed = shard.store.table(table).and_then(|table| table.indexed_table());
                let key = (indexed.unwrap_or(table), bucket);
                statistics.buckets.entry(key).or_default().add(&rates);
            }
        }
        if self.replicas.cluster_format() >= basalt_cluster::conflicts::FORMAT {
            statistics.conflicts = self.monitor.conflicts.recent.clone();
        } else {
            statistics.statements.values_mut().for_each(|of| of.conflicts = Default::default());
        }
        activity.statistics = statistics;
        activity
    }
}
