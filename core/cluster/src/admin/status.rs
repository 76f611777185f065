//! The `basalt status` report: an overview of the cluster that fits on one screen.

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::memory::MemoryUse;

use super::ClusterView;
use super::alerts::{self, Alert};
use super::text_table::Table;
use crate::topology::{Instance, Replicaset, ReplicasetState};

/// Renders the report in four sections: summary, alerts, replica sets and instances. The text ends
/// with a newline.
pub fn status_text(view: &ClusterView<'_>) -> String {
    let Some(cluster) = &view.ring.cluster else {
        return "no cluster yet\n".into();
    };
    let instances = view.ring.instances.values().filter(|i| i.is_member());
    let online = instances.clone().filter(|i| i.is_online()).count();
    let total = instances.count();
    let mut out = format!("cluster      {} ({})\n", cluster.name, cluster.uuid);
    let mut line = |label: &str, text: String| out.push_str(&format!("{label:<12} {text}\n"));
    line("version", cluster.version.to_string());
    let has_leader = view.groups.get(&GroupId::RING).is_none_or(|facts| facts.leader.is_some());
    let when = if has_leader { "" } else { " as of the last ring leader" };
    line("instances", format!("{online} of {total} online{when}"));
    line("ring", ring(view));
    line("schema", schema(view));
    let alerts = alerts::cluster_alerts(view);
    format!("{out}\n{}\n{}\n{}", alerts_section(&alerts), replicasets(view), instance_table(view))
}

fn alerts_section(alerts: &[Alert]) -> String {
    if alerts.is_empty() {
        return "Nothing needs attention.\n".to_owned();
    }
    let line = |alert: &Alert| format!("  {:<7} {}\n", alert.severity.name(), alert.text);
    let lines: String = alerts.iter().map(line).collect();
    format!("Needs attention:\n{lines}")
}

/// Formats a replica set's bucket count, such as `1500`, or `900 → 1000` during rebalancing.
fn buckets(view: &ClusterView<'_>, set: &Replicaset) -> String {
    let (current, target) = (view.bucket_count(set.id), view.target_bucket_count(set));
    if current == target { current.to_string() } else { format!("{current} → {target}") }
}

fn ring(view: &ClusterView<'_>) -> String {
    let Some(facts) = view.groups.get(&GroupId::RING) else {
        return format!("applied {}", view.ring.applied);
    };
    let voters: Vec<String> = facts.voters.iter().map(|id| name(view, *id)).collect();
    let leader = facts.leader.map_or("none".to_owned(), |id| name(view, id));
    format!("leader {leader}, voters {}", voters.join(" "))
}

fn schema(view: &ClusterView<'_>) -> String {
    let tables = view.ring.catalog.tables.len();
    let text = format!("{tables} tables, catalog version {}", view.ring.catalog.version);
    match view.ring.drafts.open.len() {
        0 => text,
        open => format!("{text}, uncommitted schema changes: {open}"),
    }
}

fn name(view: &ClusterView<'_>, id: InstanceId) -> String {
    view.ring.instances.get(&id).map_or_else(|| format!("#{id}"), |i| i.name.clone())
}

fn replicasets(view: &ClusterView<'_>) -> String {
    let mut table = Table::new(&["REPLICA SET", "TIER", "STATE", "LEADER", "ONLINE", "BUCKETS"]);
    for set in view.ring.replicasets.values().filter(|set| set.state != ReplicasetState::Expelled) {
        let factor = view.ring.tiers.get(&set.tier).map_or(0, |t| t.replication_factor);
        let online = view.ring.members(set.id).filter(|i| i.is_online()).count();
        table.row(vec![
            set.name.clone(),
            set.tier.clone(),
            set.display_state().to_owned(),
            view.leader(set.id).map_or(String::new(), |id| name(view, id)),
            format!("{online}/{factor}"),
            buckets(view, set),
        ]);
    }
    table.render()
}

fn instance_table(view: &ClusterView<'_>) -> String {
    let mut table = Table::new(&[
        "INSTANCE",
        "STATE",
        "REPLICA SET",
        "ROLE",
        "RING",
        "LAG",
        "MEMORY",
        "FAILURE DOMAIN",
        "ADDRESS",
        "UUID",
    ]);
    for instance in view.ring.instances.values().filter(|instance| instance.is_member()) {
        table.row(instance_row(view, instance));
    }
    table.render()
}

/// Formats allocated memory as a percentage of the limit. Returns an empty string if the limit is
/// 0.
fn memory(used: MemoryUse) -> String {
    let percent = used.held.saturating_mul(100).checked_div(used.limit);
    percent.map_or(String::new(), |percent| format!("{percent} %"))
}

fn instance_row(view: &ClusterView<'_>, i: &Instance) -> Vec<String> {
    let (current, target) = (i.current.state.name(), i.target.state.name());
    let state =
        if current == target { current.to_owned() } else { format!("{current}→{target}") };
    let role = |group| view.role(group, i.id).map_or(String::new(), |p| p.name().to_owned());
    let domain: Vec<String> = i.failure_domain.0.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let set = view.ring.replicasets.get(&i.replicaset);
    vec![
        i.name.clone(),
        state,
        set.map_or(String::new(), |s| s.name.clone()),
        role(i.replicaset),
        role(GroupId::RING),
        view.lag(i.replicaset, i.id).map_or(String::new(), |lag| lag.to_string()),
        view.instances.get(&i.id).map_or(String::new(), |facts| memory(facts.memory)),
        domain.join(","),
        i.endpoints.peer.clone(),
        i.uuid.to_string(),
    ]
}
