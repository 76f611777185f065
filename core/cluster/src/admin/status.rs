//! The `basalt status` report: an overview of the cluster that fits on one screen.

use std::collections::BTreeMap;

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::memory::MemoryUse;

use super::alerts::{self, Alert};
use super::protection;
use super::text_table::{Table, escape};
use super::{ClusterView, Normalizer};
use crate::activity::Activity;
use crate::topology::{Instance, InstanceState, Replicaset, ReplicasetState};

/// The number of instances above which the report omits healthy instances and replica sets.
const LISTED_INSTANCES_MAX: usize = 48;
/// The maximum number of alerts, and of rows per table, in the report of a larger cluster.
const ROWS_MAX: usize = 20;

/// Renders the report: summary, alerts, tiers, replica sets and instances. The tiers are omitted
/// for a small cluster with only one. The text ends with a newline. `activity` provides the alerts
/// about sessions and background work.
pub fn status_text(view: &ClusterView<'_>, activity: &Activity, normalize: Normalizer) -> String {
    let Some(cluster) = &view.ring.cluster else {
        return "no cluster yet\n".into();
    };
    let instances = view.ring.instances.values().filter(|i| i.is_member());
    let online = instances.clone().filter(|i| view.is_up(i)).count();
    let total = instances.count();
    let mut out = format!("cluster      {} ({})\n", escape(&cluster.name), cluster.uuid);
    let mut line =
        |label: &str, text: String| out.push_str(&format!("{label:<12} {}\n", escape(&text)));
    line("version", versions(view));
    let is_surveyed = view.is_leaderless(GroupId::RING);
    let scope = if is_surveyed { " and within reach" } else { "" };
    line("instances", format!("{online} of {total} online{scope}"));
    line("ring", ring(view));
    line("schema", schema(view));
    for rewrite in activity.rewrites.iter().take(ROWS_MAX) {
        line("rewrite", rewrite.describe(&view.ring.catalog));
    }
    line("copies", protection::describe_copies(view));
    line("backup", protection::describe_backup(view));
    if let Some(mirrors) = mirrors(view) {
        line("mirrors", mirrors);
    }
    let mut alerts = alerts::cluster_alerts(view);
    alerts.extend(alerts::blocked_move_alerts(view, activity));
    let (catalog, now) = (&view.ring.catalog, view.now.since_2000());
    alerts.extend(alerts::activity_alerts(activity, catalog, now, normalize));
    alerts.extend(alerts::missing_report_alert(view, activity));
    alerts.sort();
    let is_large = total > LISTED_INSTANCES_MAX;
    let mut sections = vec![out, alerts_section(&alerts)];
    sections.extend((is_large || view.ring.tiers.len() > 1).then(|| tier_table(view)));
    sections.extend(replicasets(view, is_large));
    sections.extend(instance_table(view, is_large));
    if is_large {
        sections.push(
            "Only unhealthy replica sets and instances are listed. Query \
            _pico_replicaset and _pico_instance for the full lists.\n"
                .to_owned(),
        );
    }
    sections.join("\n")
}

/// Formats the mirrors of each replica set, such as `3 of default_1 (120 MB each)`. Returns `None`
/// if there are none.
fn mirrors(view: &ClusterView<'_>) -> Option<String> {
    let mut sizes: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (set, bytes) in view.ring.instances.values().filter_map(|i| view.mirror_on(i)) {
        sizes.entry(&set.name).or_default().push(bytes);
    }
    let describe = |(name, sizes): (&&str, &Vec<u64>)| {
        let megabytes = sizes.iter().max().map_or(0, |bytes| bytes.div_ceil(1 << 20));
        format!("{} of {name} ({megabytes} MB each)", sizes.len())
    };
    let listed: Vec<String> = sizes.iter().take(ROWS_MAX).map(describe).collect();
    (!listed.is_empty()).then(|| listed.join(", "))
}

/// Formats the members' releases and the cluster's format, such as `0.2.0, format 2`.
fn versions(view: &ClusterView<'_>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for instance in view.ring.instances.values().filter(|i| i.is_member()) {
        *counts.entry(&instance.version).or_default() += 1;
    }
    let describe = |(release, count): (&&str, &usize)| match counts.len() {
        1 => format!("{release}, "),
        _ => format!("{release} on {count}, "),
    };
    format!("{}format {}", counts.iter().map(describe).collect::<String>(), view.ring.format())
}

fn alerts_section(alerts: &[Alert]) -> String {
    if alerts.is_empty() {
        return "Nothing needs attention.\n".to_owned();
    }
    let line = |alert: &Alert| format!("  {:<7} {}\n", alert.severity.name(), escape(&alert.text));
    let mut lines: String = alerts.iter().take(ROWS_MAX).map(line).collect();
    if alerts.len() > ROWS_MAX {
        lines += &format!("  and {} more\n", alerts.len() - ROWS_MAX);
    }
    format!("Needs attention:\n{lines}")
}

/// Formats a replica set's bucket count, such as `1500`, or `900 → 1000` during rebalancing.
fn buckets(view: &ClusterView<'_>, set: &Replicaset) -> String {
    let (current, target) = (view.ring.bucket_count(set.id), view.target_bucket_count(set));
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
    let tables = view.ring.catalog.databases.relation_count();
    let text = format!("{tables} tables, catalog version {}", view.ring.catalog.version);
    match view.ring.drafts.open.len() {
        0 => text,
        open => format!("{text}, uncommitted schema changes: {open}"),
    }
}

fn name(view: &ClusterView<'_>, id: InstanceId) -> String {
    view.ring.instances.get(&id).map_or_else(|| format!("#{id}"), |i| i.name.clone())
}

/// Renders one row per tier and data center, which is the failure domain label `DC`.
fn tier_table(view: &ClusterView<'_>) -> String {
    let mut table = Table::new(&["TIER", "FACTOR", "BUCKETS", "DC", "ONLINE", "LEADERS"]);
    for tier in view.ring.tiers.values() {
        let mut by_dc: BTreeMap<&str, Vec<&Instance>> = BTreeMap::new();
        for i in view.ring.instances.values().filter(|i| i.is_member() && i.tier == tier.name) {
            by_dc
                .entry(i.failure_domain.0.get("DC").map_or("", String::as_str))
                .or_default()
                .push(i);
        }
        if by_dc.is_empty() {
            by_dc.insert("", Vec::new());
        }
        for (dc, instances) in by_dc {
            let online = instances.iter().filter(|i| view.is_up(i)).count();
            let leaders = instances.iter().filter(|i| view.leader(i.replicaset) == Some(i.id));
            table.row(vec![
                tier.name.clone(),
                tier.replication_factor.to_string(),
                if tier.is_arbiter {
                    "arbiter".to_owned()
                } else {
                    tier.buckets.count().to_string()
                },
                dc.to_owned(),
                format!("{online}/{}", instances.len()),
                if tier.buckets.is_empty() { String::new() } else { leaders.count().to_string() },
            ]);
        }
    }
    table.render()
}

/// Renders the replica sets that store rows. If `is_large`, renders only unhealthy ones, and
/// returns `None` if there are none.
fn replicasets(view: &ClusterView<'_>, is_large: bool) -> Option<String> {
    let mut table = Table::new(&["REPLICA SET", "TIER", "STATE", "LEADER", "ONLINE", "BUCKETS"]);
    let mut rows = 0;
    for set in view.ring.replicasets.values().filter(|set| set.state != ReplicasetState::Expelled) {
        let Some(tier) = view.ring.tier_of(set.id).filter(|tier| !tier.buckets.is_empty()) else {
            continue;
        };
        let (factor, leader) = (usize::from(tier.replication_factor), view.leader(set.id));
        let online = view.ring.members(set.id).filter(|i| view.is_up(i)).count();
        let state = match set.display_state() {
            _ if view.is_degraded(set.id) => "degraded",
            "ready" | "leaving" if view.is_leaderless(set.id) => "unavailable",
            "ready" if leader.is_none() => "unknown",
            state => state,
        };
        let is_healthy = state == "ready" && online == factor;
        if is_large && (is_healthy || rows == ROWS_MAX) {
            continue;
        }
        rows += 1;
        let arbiter = view.witness(set.id).map(|arbiter| format!(" + {}", arbiter.name));
        table.row(vec![
            set.name.clone(),
            set.tier.clone(),
            state.to_owned(),
            leader.map_or(String::new(), |id| name(view, id)),
            format!("{online}/{factor}{}", arbiter.unwrap_or_default()),
            buckets(view, set),
        ]);
    }
    (rows > 0).then(|| table.render())
}

/// Renders the instances. If `is_large`, renders only unreachable and draining ones, and returns
/// `None` if there are none.
fn instance_table(view: &ClusterView<'_>, is_large: bool) -> Option<String> {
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
    let is_healthy = |i: &Instance| view.is_up(i) && !view.is_draining(i);
    // An instance that is being expelled is listed until its Raft groups have removed it.
    let present =
        view.ring.instances.values().filter(|i| i.current.state != InstanceState::Expelled);
    let listed = present.filter(|i| !(is_large && is_healthy(i)));
    let listed: Vec<&Instance> =
        listed.take(if is_large { ROWS_MAX } else { usize::MAX }).collect();
    listed.iter().for_each(|instance| table.row(instance_row(view, instance)));
    (!listed.is_empty()).then(|| table.render())
}

/// Formats allocated memory as a percentage of the limit. Returns an empty string if the limit is
/// 0.
fn memory(used: MemoryUse) -> String {
    let percent = used.held.saturating_mul(100).checked_div(used.limit);
    percent.map_or(String::new(), |percent| format!("{percent} %"))
}

fn instance_row(view: &ClusterView<'_>, i: &Instance) -> Vec<String> {
    let (current, target) = (i.current.state.name(), i.target.state.name());
    let state = if view.is_joining(i) {
        "Joining".to_owned()
    } else if current != target {
        format!("{current}→{target}")
    } else if view.is_draining(i) {
        "Draining".to_owned()
    } else if i.is_online() && !view.is_up(i) {
        "Unreachable".to_owned()
    } else {
        current.to_owned()
    };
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
