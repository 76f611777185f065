//! The `/api/v1/cluster` endpoint: the cluster state as JSON, for the cluster page and for scripts.

use basalt_base::GroupId;
use basalt_catalog::tier::Tier;
use basalt_runtime::memory::MemoryUse;
use serde_json::{Value, json};

use super::ClusterView;
use super::alerts::{self, Alert};
use crate::bucket_moves::BucketMove;
use crate::slots::{Slot, age_seconds};
use crate::topology::{Instance, Replicaset};

/// The number of recent moves of chosen buckets that are listed.
const MOVES_MAX: usize = 20;

/// Renders the cluster as one JSON object. Values that this instance does not know are `null`.
pub fn cluster_json(view: &ClusterView<'_>) -> String {
    let ring = view.ring;
    let facts = view.groups.get(&GroupId::RING);
    let online = ring.instances.values().filter(|i| view.is_up(i) && i.is_member()).count();
    let members = ring.instances.values().filter(|i| i.is_member()).count();
    json!({
        "name": ring.cluster.as_ref().map(|c| &c.name),
        "uuid": ring.cluster.as_ref().map(|c| c.uuid.to_string()),
        "version": ring.cluster.as_ref().map(|c| c.version.0),
        "instances_online": online,
        "instances_total": members,
        "replicasets_total": ring.replicasets.len(),
        "is_changing_membership": view.groups.values().any(|group| group.config_change_pending),
        "ring": {
            "applied": ring.applied.0,
            "leader": facts.and_then(|f| f.leader).map(|id| id.0),
            "voters": facts.map(|f| f.voters.iter().map(|id| id.0).collect::<Vec<_>>()),
        },
        "plugins": plugins_json(view),
        "last_backup_seconds": ring.slots.last_backup.map(|stamp| age_seconds(stamp, view.now)),
        "slots": ring.slots.by_name.iter().map(|(name, of)| slot(view, name, of)).collect::<Vec<_>>(),
        "moves": ring.moves.iter().rev().take(MOVES_MAX).map(|of| bucket_move(view, of)).collect::<Vec<_>>(),
        "schema": {
            "catalog_version": ring.catalog.version.0,
            "schema_version": ring.catalog.schema_version.0,
            "tables": ring.catalog.databases.relation_count(),
            "open_transactions": ring.drafts.open.len(),
        },
        "attention": alerts::cluster_alerts(view).iter().map(Alert::json).collect::<Vec<_>>(),
        "tiers": ring.tiers.values().map(|t| tier(view, t)).collect::<Vec<_>>(),
    })
    .to_string()
}

fn bucket_move(view: &ClusterView<'_>, planned: &BucketMove) -> Value {
    let ring = view.ring;
    json!({
        "subject": ring.describe_buckets(planned.first, planned.last),
        "from": ring.group_name(planned.from),
        "to": ring.group_name(planned.to),
        "reason": planned.reason.to_string(),
        "age_seconds": planned.age_seconds(view.now),
        "is_pinned": planned.is_pinned,
        "has_arrived": ring.has_arrived(planned),
    })
}

fn slot(view: &ClusterView<'_>, name: &str, slot: &Slot) -> Value {
    json!({
        "name": name,
        "plugin": slot.plugin,
        "active": slot.user().is_some(),
        "lost": slot.is_lost,
        "lag_seconds": slot.lag_seconds(view.now),
    })
}

fn tier(view: &ClusterView<'_>, tier: &Tier) -> Value {
    let sets = view.ring.replicasets.values().filter(|s| s.tier == tier.name);
    json!({
        "name": tier.name,
        "replication_factor": tier.replication_factor,
        "can_vote": tier.can_vote,
        "bucket_count": tier.buckets.count(),
        "is_arbiter": tier.is_arbiter,
        "is_default": tier.is_default,
        "replicasets": sets.map(|s| replicaset(view, s)).collect::<Vec<_>>(),
    })
}

fn replicaset(view: &ClusterView<'_>, set: &Replicaset) -> Value {
    let instances = view.ring.instances_of(set.id);
    json!({
        "id": set.id.0,
        "name": set.name,
        "uuid": set.uuid.to_string(),
        "state": set.display_state(),
        "weight": set.weight,
        "leader": view.leader(set.id).map(|id| id.0),
        "arbiter": view.witness(set.id).map(|arbiter| &arbiter.name),
        "is_degraded": view.is_degraded(set.id),
        "buckets": view.ring.bucket_count(set.id),
        "buckets_wanted": view.target_bucket_count(set),
        "schema_version": view.voters(set.id).and(view.groups.get(&set.id)).map(|f| f.schema_version.0),
        "instances": instances.map(|i| instance(view, i)).collect::<Vec<_>>(),
    })
}

fn instance(view: &ClusterView<'_>, i: &Instance) -> Value {
    let mut instance = json!({
        "id": i.id.0,
        "name": i.name,
        "uuid": i.uuid.to_string(),
        "current_state": i.current.state.name(),
        "target_state": i.target.state.name(),
        "target_state_reason": i.target_reason,
        "is_joining": view.is_joining(i),
        "reachable": view.instances.get(&i.id).map(|f| f.reachable),
        "role": view.role(i.replicaset, i.id).map(super::GroupRole::name),
        "ring_role": view.role(GroupId::RING, i.id).map(super::GroupRole::name),
        "lag": view.lag(i.replicaset, i.id),
        "memory": view.instances.get(&i.id).filter(|f| f.memory.limit > 0).map(|f| memory(f.memory)),
        "failure_domain": *i.failure_domain.0,
        "version": i.version,
        "address": i.endpoints.peer,
        "pg_address": i.endpoints.pg,
        "http_address": i.endpoints.http,
    });
    if let Some((set, bytes)) = view.mirror_on(i) {
        instance["mirror"] = json!({ "replicaset": set.name, "bytes": bytes });
    }
    instance
}

/// Renders an instance's memory usage, in bytes.
fn memory(used: MemoryUse) -> Value {
    let MemoryUse { limit, counted, held, resident } = used;
    json!({ "limit": limit, "counted": counted, "held": held, "resident": resident })
}

/// Returns the installed plugin versions, with the instances on which each service should run and
/// those on which it fails. Configuration values are left out, because they may be secret.
fn plugins_json(view: &ClusterView<'_>) -> Vec<Value> {
    let mut all = Vec::new();
    for (plugin, def) in &view.ring.catalog.plugins {
        for (version, installed) in &def.versions {
            let is_enabled = def.enabled.as_ref() == Some(version);
            let services = installed.services.iter().map(|(name, service)| {
                let hosts = || view.ring.online_in(&service.tiers).filter(|_| is_enabled);
                let failing =
                    hosts().filter(|host| view.ring.is_service_failing(host.id, plugin, name));
                json!({
                    "name": name,
                    "tiers": service.tiers,
                    "instances": hosts().count(),
                    "failing_on": failing.map(|host| &host.name).collect::<Vec<_>>(),
                })
            });
            all.push(json!({
                "name": plugin,
                "version": version,
                "enabled": is_enabled,
                "services": services.collect::<Vec<_>>(),
            }));
        }
    }
    all
}
