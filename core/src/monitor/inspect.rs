//! Introspection for the host and `basalt status`: metrics, health and cluster status.
//!
//! Only the ring leader receives reports from all instances, so cluster descriptions are requested
//! from it. If it does not respond, this instance falls back to its local view of its own Raft
//! groups.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, LogIndex};
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_cluster::admin::metrics::{GroupMetrics, Metrics, TableMetrics, render};
use basalt_cluster::admin::{ClusterView, activity_json, cluster_json, status_text};
use basalt_cluster::governor::GroupFacts;
use basalt_consensus::group::Group;
use basalt_runtime::{Effect, Inspect, Lane, PeerAddr};

use super::activity;
use crate::membership::phase::Phase;
use crate::rpc::client;
use crate::rpc::message::{Body, Page, RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};

/// The timeout for fetching a cluster description from the ring leader.
const LEADER_PATIENCE: Duration = Duration::from_millis(500);
/// The first cluster format version in which all instances support `RequestKind::Describe`.
const DESCRIBED_SINCE: u32 = 2;

/// Responds to a `basalt status` request.
pub async fn tell_status(me: Shared, from: PeerAddr, request: u64) {
    let text = described(&me, Page::Status).await;
    me.borrow_mut().send(from, Lane::Fast, Body::StatusReply { request, text });
}

/// Responds to the host's request for the cluster page with JSON that describes the topology and
/// the session activity.
pub async fn show_cluster(me: Shared, request: u64) {
    let mut body = described(&me, Page::Cluster).await;
    let is_member = me.borrow().ring.is_some();
    if is_member && body.ends_with('}') {
        let (activity, _) = activity::ask_all(&me).await;
        let now = me.borrow().now.wall.since_2000();
        body.pop();
        body.push_str(&format!(",\"activity\":{}}}", activity_json(&activity, now)));
    }
    me.borrow_mut().effects.push(Effect::Inspected { request, body });
}

/// Returns the ring leader's description of the cluster, falling back to this instance's local
/// view.
async fn described(me: &Shared, page: Page) -> String {
    let (understood, deadline) = {
        let state = me.borrow();
        let cluster = state.ring.as_ref().and_then(|ring| ring.state.cluster.as_ref());
        let understood = cluster.is_some_and(|cluster| cluster.version >= DESCRIBED_SINCE);
        (understood, state.now.mono + LEADER_PATIENCE)
    };
    if understood {
        let what = RequestKind::Describe(page);
        let answer = client::ask_once(me, GroupId::RING, what, deadline).await;
        if let Answer::Response(ResponseKind::Text(text)) = answer {
            return text;
        }
    }
    me.borrow().page(page)
}

/// Returns the local replica's view of a Raft group. Follower lag is available only on the leader.
fn own_facts(group: &Group, schema: CatalogVersion) -> GroupFacts {
    let membership = group.membership();
    let committed = group.committed().0;
    let lag = |matched: LogIndex| committed.saturating_sub(matched.0);
    GroupFacts {
        leader: group.leader(),
        voters: membership.voters.iter().copied().collect(),
        learners: membership.learners.iter().copied().collect(),
        // A new leader does not know the progress of followers that have not responded yet.
        lag: (group.progress().into_iter())
            .filter(|p| p.matched.0 > 0)
            .map(|p| (p.id, lag(p.matched)))
            .collect(),
        schema,
        ..GroupFacts::default()
    }
}

impl State {
    /// Renders the metrics, cluster or health page for the host.
    pub fn inspect(&self, what: Inspect) -> String {
        match what {
            Inspect::Metrics => render(&self.metrics()),
            Inspect::Cluster => self.page(Page::Cluster),
            Inspect::Health => {
                let live = self.phase != Phase::Stopped;
                match self.why_not_ready() {
                    None => serde_json::json!({ "live": live, "ready": true }),
                    Some(why) => {
                        serde_json::json!({ "live": live, "ready": false, "waits_for": why })
                    }
                }
                .to_string()
            }
        }
    }

    /// Renders a description of the cluster from this instance's local state.
    pub fn page(&self, page: Page) -> String {
        match page {
            Page::Status => self.with_view(status_text),
            Page::Cluster => self.with_view(cluster_json),
        }
    }

    /// Returns whether this instance is ready for clients: it is running, has caught up with the
    /// ring and its replica set, and knows the leaders of the ring and of the data.
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Running
            && self.caught_up
            && (self.has_rows || self.leads_own_group())
            && self.leader_of(GroupId::RING).is_some()
            && self.leader_of(self.data_group()).is_some()
            && self.ring.as_ref().is_some_and(|r| r.state.cluster.is_some())
    }

    /// Returns a description of the condition that this instance is waiting for, or `None` if it is
    /// ready.
    pub fn why_not_ready(&self) -> Option<String> {
        if self.is_ready() {
            return None;
        }
        let why = match self.phase {
            Phase::Booting => "reading the data directory",
            Phase::Joining => "a cluster to accept this instance",
            Phase::Leaving | Phase::Damaged | Phase::Stopped => {
                "nothing: this instance is stopping"
            }
            Phase::Running => match self.waits_for_leader() {
                Some(waiting) => return Some(waiting.to_string()),
                None if self.leader_of(self.data_group()).is_none() => {
                    "a leader of the replica set that holds the rows"
                }
                None if !self.caught_up => "the current catalog of the cluster",
                None => "the rows of its replica set",
            },
        };
        Some(why.to_owned())
    }

    fn with_view(&self, render: impl FnOnce(&ClusterView<'_>) -> String) -> String {
        let Some(ring) = &self.ring else { return String::new() };
        let mut instances = BTreeMap::new();
        let of_ring = own_facts(&ring.group, ring.state.catalog.schema_version);
        let mut groups: BTreeMap<_, _> = [(GroupId::RING, of_ring)].into();
        if let Some(shard) = &self.shard {
            groups.insert(shard.group.id(), own_facts(&shard.group, shard.schema));
        }
        if ring.group.is_leader() {
            instances = self.governing.instance_facts(self.now.mono);
            groups.extend(self.governing.group_facts());
        }
        render(&ClusterView { ring: &ring.state, instances: &instances, groups: &groups })
    }

    fn metrics(&self) -> Metrics {
        let counting = &self.counting;
        let sessions = self.clients.counters();
        let mut metrics = Metrics {
            uptime_seconds: counting.uptime_seconds(self.now.mono),
            memory: self.memory_use(),
            statements: sessions.statements,
            errors: sessions.errors,
            transactions: self.transactions.count() as u64,
            locked_rows: self.transactions.locks.count() as u64,
            ..counting.metrics.clone()
        };
        let group_metrics = |group: &Group, applied: LogIndex| GroupMetrics {
            term: group.term().0,
            committed_index: group.committed().0,
            applied_index: applied.0,
            is_leader: group.is_leader(),
            elections_won: counting.elections_won(group.id()),
        };
        if let Some(ring) = &self.ring {
            metrics.groups.insert(GroupId::RING, group_metrics(&ring.group, ring.applied));
        }
        if let Some(shard) = &self.shard {
            metrics.groups.insert(shard.group.id(), group_metrics(&shard.group, shard.applied));
            for table in shard.store.tables() {
                let bytes = shard.store.table_bytes(table.id);
                let rows = shard.store.table_keys(table.id);
                let name = match &*table.schema {
                    PUBLIC_SCHEMA => table.name.clone(),
                    schema => format!("{schema}.{}", table.name),
                };
                metrics.tables.insert(name, TableMetrics { rows, bytes });
            }
        }
        metrics
    }
}
