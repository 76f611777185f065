//! Introspection for the host and `basalt status`: metrics, health and cluster status.
//!
//! Only the ring leader receives reports from all instances, so cluster descriptions are requested
//! from it. If it does not respond, this instance describes its own Raft groups, and asks all
//! other instances whether they are running and lead their replica sets.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, LogIndex};
use basalt_cluster::activity::Activity;
use basalt_cluster::admin::metrics::{FeedMetrics, GroupMetrics, Metrics, TableMetrics, render};
use basalt_cluster::admin::{
    ClusterView, activity_json, add_survey, cluster_json, status_text, table_label,
};
use basalt_cluster::governor::{HomeSpread, ObservedGroup};
use basalt_consensus::group::Group;
use basalt_parser::normalize;
use basalt_runtime::{Effect, Inspect, Lane, PeerAddr};

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{Body, DescribeFormat, RequestKind, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::rpc::client;
use crate::topology::membership::state::discovery::unreachable_leader;
use crate::topology::membership::upgrade::has_registered_release;
use crate::transactions::monitor::{activity, health};

/// The timeout for fetching a cluster description from the ring leader.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for the status text, for which the leader may wait for an unresponsive instance.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the cluster description that `basalt status` prints to the address `from`, under the
/// request ID `request`.
pub async fn handle_status_request(instance: InstanceHandle, from: PeerAddr, request: u64) {
    let text = describe_cluster(&instance, DescribeFormat::Status).await;
    instance.borrow_mut().send(from, Lane::Fast, Body::StatusReply { request, text });
}

/// Responds to the host's request for the cluster web page with JSON that describes the topology
/// and the session activity. `request` is the ID by which the host matches the response.
pub async fn handle_cluster_page(instance: InstanceHandle, request: u64) {
    let mut body = describe_cluster(&instance, DescribeFormat::Cluster).await;
    let is_member = instance.borrow().replicas.ring.is_some();
    if is_member && body.ends_with('}') {
        let (activity, _) =
            activity::collect(&instance, Some(activity::SMALL_REPORT_STATEMENTS)).await;
        let state = instance.borrow();
        if let Some(ring) = &state.replicas.ring {
            let now = state.env.now.wall.since_2000();
            let json = activity_json(&activity, &ring.state, now, normalize);
            body.pop();
            body.push_str(&format!(",\"activity\":{json}}}"));
        }
    }
    instance.borrow_mut().env.effects.push(Effect::Inspected { request, body });
}

/// Returns the ring leader's description of the cluster, falling back to this instance's local
/// view.
pub async fn describe_cluster(instance: &InstanceHandle, page: DescribeFormat) -> String {
    let (is_member, deadline) = {
        let state = instance.borrow();
        let is_member =
            state.replicas.ring.as_ref().is_some_and(|ring| ring.state.cluster.is_some());
        let timeout = match page {
            DescribeFormat::Status => STATUS_TIMEOUT,
            DescribeFormat::Cluster => DESCRIBE_TIMEOUT,
        };
        (is_member, state.env.now.mono + timeout)
    };
    if is_member {
        let request = RequestKind::Describe(page);
        let outcome = client::call_leader_once(instance, GroupId::RING, request, deadline).await;
        if let RpcOutcome::Response(ResponseKind::Text(text)) = outcome {
            return text;
        }
    }
    describe_locally(instance, page).await
}

/// Returns this instance's description of the cluster.
pub async fn describe_locally(instance: &InstanceHandle, page: DescribeFormat) -> String {
    let has_reports = instance.borrow().current_governor().is_some();
    let activity = match page {
        DescribeFormat::Cluster if has_reports => Activity::default(),
        _ => activity::collect_from_all(instance).await.0,
    };
    instance.borrow().render_description(page, &activity)
}

/// Returns the leader, members and follower lag of a Raft group as the local replica sees them,
/// together with `schema_version`, for a cluster description. Follower lag is available only on the
/// leader.
fn local_group_facts(group: &Group, schema_version: CatalogVersion) -> ObservedGroup {
    let membership = group.membership();
    let committed = group.committed().0;
    let lag = |matched: LogIndex| committed.saturating_sub(matched.0);
    ObservedGroup {
        leader: group.leader(),
        voters: membership.voters.iter().copied().collect(),
        learners: membership.learners.iter().copied().collect(),
        // A new leader does not know the progress of followers that have not responded yet.
        lag: (group.progress().into_iter())
            .filter(|p| p.matched.0 > 0)
            .map(|p| (p.id, lag(p.matched)))
            .collect(),
        schema_version,
        config_change_pending: membership.is_joint(),
        is_degraded: group.is_degraded(),
        ..ObservedGroup::default()
    }
}

impl State {
    /// Renders the metrics, cluster or health page for the host.
    pub fn inspect(&self, request: Inspect) -> String {
        match request {
            Inspect::Metrics => render(&self.metrics()),
            Inspect::Cluster => self.with_view(cluster_json),
            Inspect::Health => {
                let live = self.env.phase != Phase::Stopped;
                let ring = self.replicas.ring.as_ref();
                let is_restoring = ring.is_some_and(|ring| ring.state.slots.restore.is_some());
                match self
                    .not_ready_reason()
                    .or_else(|| self.plugins.awaited_service(&ring?.state.catalog.plugins))
                    .or_else(|| is_restoring.then(|| "the restore to finish".to_owned()))
                {
                    None => serde_json::json!({ "live": live, "ready": true }),
                    Some(reason) => {
                        serde_json::json!({ "live": live, "ready": false, "waits_for": reason })
                    }
                }
                .to_string()
            }
        }
    }

    /// Renders a description of the cluster from this instance's local state and `activity`.
    pub fn render_description(&self, page: DescribeFormat, activity: &Activity) -> String {
        self.with_surveyed_view(activity, |view| match page {
            DescribeFormat::Status => status_text(view, activity, normalize),
            DescribeFormat::Cluster => cluster_json(view),
        })
    }

    /// Returns whether this instance is ready for clients: it is running, has caught up with the
    /// ring and its replica set, reaches their leaders, and knows the leader of the data.
    pub fn is_ready(&self) -> bool {
        self.env.phase == Phase::Running
            && !self.clients.is_draining()
            && !self.replication.is_replica_full()
            && self.replicas.caught_up
            && has_registered_release(&self.env, &self.replicas)
            && (self.replicas.replica_caught_up || self.is_shard_leader())
            && self.replicas.leader_of(GroupId::RING).is_some()
            && self.replicas.leader_of(self.replicas.data_group()).is_some()
            && unreachable_leader(&self.replicas, &self.rpc).is_none()
            && self.replicas.ring.as_ref().is_some_and(|r| r.state.cluster.is_some())
            && self.replicas.ring.as_ref().is_some_and(|r| r.state.runs_sql())
    }

    /// Returns a description of the condition that this instance is waiting for, or `None` if it is
    /// ready.
    pub fn not_ready_reason(&self) -> Option<String> {
        if self.is_ready() {
            return None;
        }
        let reason = match self.env.phase {
            Phase::Booting => "reading the data directory",
            Phase::Joining => "a cluster to accept this instance",
            Phase::ShuttingDown | Phase::Closing | Phase::Stopped => "this instance to stop",
            Phase::Running if self.clients.is_draining() => "open transactions, before it stops",
            Phase::Running if self.replication.is_replica_full() => {
                "a higher --memory, for the rows of its replica set"
            }
            Phase::Running
                if self.replicas.groups().any(|of| of.node().last_unloaded().is_some()) =>
            {
                "the replay of its log"
            }
            Phase::Running => {
                match self.membership.diagnose_leaderless(&self.env, &self.replicas, &self.rpc) {
                    Some(diagnosis) => return Some(diagnosis),
                    None if self.replicas.leader_of(self.replicas.data_group()).is_none() => {
                        "a leader of the replica set that holds the rows"
                    }
                    None if self.replicas.former_address(&self.env).is_some() => {
                        "the ring to record its new address"
                    }
                    None if !self.replicas.caught_up => "the current catalog of the cluster",
                    None if !has_registered_release(&self.env, &self.replicas) => {
                        "the ring to record its release"
                    }
                    None if self.replicas.ring.as_ref().is_some_and(|r| !r.state.runs_sql()) => {
                        "all instances to run this release, because the cluster's format is too old"
                    }
                    None => "the rows of its replica set",
                }
            }
        };
        Some(reason.to_owned())
    }

    /// Applies `render` to this instance's view of the cluster. Returns the default value if the
    /// instance has not joined one.
    pub fn with_view<T: Default>(&self, render: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        self.with_surveyed_view(&basalt_cluster::activity::EMPTY, render)
    }

    /// Like [`State::with_view`]. Unless this instance leads the ring, the live status of the others
    /// comes from `activity`, if that has been collected.
    fn with_surveyed_view<T: Default>(
        &self,
        activity: &Activity,
        render: impl FnOnce(&ClusterView<'_>) -> T,
    ) -> T {
        let Some(ring) = &self.replicas.ring else { return T::default() };
        let mut instances = BTreeMap::new();
        let ring_facts = local_group_facts(&ring.group, ring.state.catalog.schema_version);
        let mut groups: BTreeMap<_, _> = [(GroupId::RING, ring_facts)].into();
        if let Some(shard) = &self.replicas.shard {
            groups.insert(shard.group.id(), local_group_facts(&shard.group, shard.schema));
        }
        if let Some(governor) = self.current_governor() {
            instances = governor.instance_facts(self.env.now.mono);
            for id in self.rpc.claims.duplicates() {
                instances.entry(id).and_modify(|facts| facts.has_duplicate = true);
            }
            groups.extend(governor.group_facts());
        } else if activity.has_report_of(self.env.instance_id()) {
            add_survey(&ring.state, activity, &mut instances, &mut groups);
        }
        render(&ClusterView {
            ring: &ring.state,
            instances: &instances,
            groups: &groups,
            now: self.env.now.wall,
        })
    }

    fn metrics(&self) -> Metrics {
        let stats = &self.env.collector;
        let sessions = self.clients.counters();
        let mut metrics = Metrics {
            uptime_seconds: stats.uptime_seconds(self.env.now.mono),
            memory: self.memory.usage(&self.env, &self.replicas),
            disk: self.disk_space.usage(&self.env, &self.replicas).unwrap_or_default(),
            cold: self
                .cold
                .statistics(&self.env, &self.replicas, &self.disk_space)
                .unwrap_or_default(),
            statements: sessions.statements,
            slow_statements: self.monitor.statements.slow_statements(),
            lock_waiters: self.monitor.wait_events.lock_waiters() as u64,
            errors: sessions.errors,
            failing_expiries: self.expiry.failing_count() as u64,
            failing_subscriptions: self.logical.subscriptions.borrow().failing_count() as u64,
            health: health::measure(self),
            stalled_drains: self.current_governor().map_or(0, |of| of.stalled_drains() as u64),
            transactions: self.transactions.count() as u64,
            mirror_bytes: self.replicas.mirror_summary().map_or(0, |mirror| mirror.bytes),
            locked_rows: self.transactions.locks.count() as u64,
            rows_examined: self.replicas.shard.as_ref().map_or(0, |shard| shard.load.examined()),
            duplicate_instances: self.rpc.claims.duplicates().count() as u64,
            clock_offset_us: self.env.clock.offset_us(),
            ..stats.metrics.clone()
        };
        for spread in self.current_governor().iter().flat_map(|of| of.home_spreads()) {
            match spread {
                HomeSpread::Imminent { .. } => metrics.spreading_homes += 1,
                HomeSpread::Spread { .. } => metrics.spread_homes += 1,
            }
        }
        let blockers =
            self.replicas.outbound_migration().map_or(0, |out| out.drain.blockers().len());
        metrics.migrations.blockers = blockers as u64;
        let group_metrics = |group: &Group, applied: LogIndex| GroupMetrics {
            term: group.term().0,
            committed_index: group.committed().0,
            applied_index: applied.0,
            is_leader: group.is_leader(),
            is_degraded: group.is_degraded(),
            elections_won: stats.elections_won(group.id()),
        };
        if let Some(ring) = &self.replicas.ring {
            metrics.feed =
                FeedMetrics::new(&ring.state.slots, self.env.now.wall, self.replicas.feed_bytes());
            metrics.groups.insert(GroupId::RING, group_metrics(&ring.group, ring.applied));
        }
        if let Some(shard) = &self.replicas.shard {
            metrics.groups.insert(shard.group.id(), group_metrics(&shard.group, shard.applied));
            for table in shard.store.tables().filter(|table| table.indexed_table().is_none()) {
                let stored = || table.index_tables().chain([table]).map(|stored| stored.id);
                let bytes = stored().map(|id| shard.store.table_bytes(id)).sum();
                let disk_bytes = stored().map(|id| shard.store.table_size(id)).sum::<u64>() - bytes;
                let rows = shard.store.table_keys(table.id);
                if let Some(name) = self
                    .replicas
                    .ring
                    .as_ref()
                    .and_then(|ring| table_label(&ring.state.catalog, table.id))
                {
                    metrics.tables.insert(name, TableMetrics { rows, bytes, disk_bytes });
                }
            }
        }
        metrics
    }
}
