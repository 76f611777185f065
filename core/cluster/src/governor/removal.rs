//! Checks that the governor could finish a removal, before an operator's `basalt expel` starts it.
//!
//! The ring rejects the removals that its own state rules out. The checks here also need the ring
//! leader's observations: which voters are reachable, and how much memory and disk space is in use.
//! Those can change afterward, so `basalt status` also reports a removal that has stalled.

use std::collections::BTreeSet;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, wire_enum};
use basalt_runtime::memory::MemoryDemand;

use super::cluster_view::{GovernorView, ObservedGroup, ObservedInstance};
use super::membership::ring_voters;
use super::rebalance::{available_disk, disks};
use crate::topology::ReplicasetState;

/// A removal that an operator has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// With `force`, the last instance of a replica set is drained even if its rows do not fit.
    Instance {
        id: InstanceId,
        force: bool,
    },
    Replicaset {
        id: GroupId,
    },
}

wire_enum!(Removal {
    0 = Instance { id, force },
    1 = Replicaset { id },
});

/// Checks that `removal` can finish. A fact that has not been reported yet is no obstacle.
///
/// # Errors
/// `55000` if a Raft group needs the instance for its quorum, or if the remaining replica sets lack
/// the memory or disk space for the rows.
pub fn check_removal(view: &GovernorView<'_>, removal: Removal) -> SqlResult<()> {
    match removal {
        Removal::Replicaset { id } => check_room(view, id),
        Removal::Instance { id, force } => {
            let Some(instance) = view.ring.instances.get(&id).filter(|i| i.is_member()) else {
                return Ok(());
            };
            check_quorums(view, id, &instance.name)?;
            let starts_drain = view.ring.members(instance.replicaset).count() == 1;
            if starts_drain && !force { check_room(view, instance.replicaset) } else { Ok(()) }
        }
    }
}

/// Fails if a Raft group has a quorum now, but would have none without the instance `id`. The
/// governor would postpone that membership change, while the operator considers the instance gone.
fn check_quorums(view: &GovernorView<'_>, id: InstanceId, name: &str) -> SqlResult<()> {
    for (group, status) in &view.groups {
        if !status.voters.iter().any(|voter| voter.host() == id) {
            continue;
        }
        let remaining = remaining_voters(view, *group, status, id);
        // A replica that is out of memory votes, but acknowledges no entries.
        let is_working = |voter: &InstanceId| {
            let is_full = |facts: &ObservedInstance| facts.health.is_replica_full;
            view.is_reachable(*voter)
                && (*group == GroupId::RING || !view.instances.get(voter).is_some_and(is_full))
        };
        let working = remaining.iter().filter(|voter| is_working(voter)).count();
        if remaining.is_empty() || working > remaining.len() / 2 || !view.has_quorum(&status.voters)
        {
            continue;
        }
        let group = match view.ring.replicasets.get(group) {
            Some(set) => format!("replica set {}", set.name),
            None => "the ring".to_owned(),
        };
        let unreachable = remaining.iter().filter(|voter| !is_working(voter));
        let unreachable = unreachable.filter_map(|voter| view.ring.instances.get(&voter.host()));
        let names: Vec<&str> = unreachable.map(|instance| instance.name.as_str()).collect();
        let message =
            format!("instance {name} cannot be expelled: {group} needs it for its quorum");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint(format!("Restart or expel {} first.", names.join(", "))));
    }
    Ok(())
}

/// Returns the voters that `group` should have once the instance `id` has been expelled.
fn remaining_voters(
    view: &GovernorView<'_>,
    group: GroupId,
    status: &ObservedGroup,
    id: InstanceId,
) -> BTreeSet<InstanceId> {
    if group == GroupId::RING {
        return ring_voters(view, status, Some(id));
    }
    let members = view.ring.members(group).map(|member| member.id);
    let witness = view.ring.arbiter_of(group).map(|arbiter| arbiter.id.as_witness());
    members.chain(witness).filter(|voter| voter.host() != id).collect()
}

/// Fails if the other replica sets of its tier have no room for the rows of the replica set `id`.
fn check_room(view: &GovernorView<'_>, id: GroupId) -> SqlResult<()> {
    let Some(leaving) = view.ring.replicasets.get(&id).filter(|set| !set.is_leaving()) else {
        return Ok(());
    };
    let others = view.ring.replicasets.values().filter(|set| {
        set.id != id
            && set.tier == leaving.tier
            && set.state == ReplicasetState::Ready
            && set.weight > 0
    });
    let destinations: Vec<GroupId> = others.map(|set| set.id).collect();
    // Without a destination, the ring rejects the removal and names the better remedy.
    if destinations.is_empty() || view.ring.bucket_count(id) == 0 {
        return Ok(());
    }
    let total = |room: fn(&GovernorView<'_>, GroupId) -> u64| {
        destinations.iter().map(|set| room(view, *set)).fold(0, u64::saturating_add)
    };
    let rows = replicas(view, id).map(|replica| replica.health.bucket_bytes).max();
    let files = disks(view, id).map(|disk| disk.sharded).max();
    for (resource, needed, room) in [
        ("memory", rows.unwrap_or(0), total(available_memory)),
        ("disk space", files.unwrap_or(0), total(available_disk)),
    ] {
        if needed > room {
            let message = format!(
                "replica set {} cannot be expelled: its rows need {} MiB of {resource}, but the \
                 other replica sets have room for {} MiB",
                leaving.name,
                needed.div_ceil(1 << 20),
                room >> 20
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Add a replica set or delete rows first, or use --force."));
        }
    }
    Ok(())
}

/// Returns the status of each member of `set` that has sent a report.
fn replicas(view: &GovernorView<'_>, set: GroupId) -> impl Iterator<Item = ObservedInstance> {
    let observed = view.ring.members(set).filter_map(|member| view.instances.get(&member.id));
    observed.copied().filter(|replica| replica.memory.limit > 0)
}

/// Returns the memory, in bytes, that every replica of `set` has for further rows.
fn available_memory(view: &GovernorView<'_>, set: GroupId) -> u64 {
    let room = replicas(view, set).map(|replica| replica.memory.available(MemoryDemand::Growth));
    room.min().unwrap_or(u64::MAX)
}
