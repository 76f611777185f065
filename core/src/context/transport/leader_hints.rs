//! Leader hints for other replica sets, used while the ring has no leader.
//!
//! The ring leader records the leader of each replica set. While the ring is leaderless, that
//! record may be stale. A replica that rejects a request may name the new leader, and otherwise the
//! next reachable member is tried.

use basalt_base::{GroupId, InstanceId};

use super::state::RpcState;
use crate::context::replicas::Replicas;

impl RpcState {
    /// Returns the instance to send requests for `group`'s leader to: the hint if one applies, and
    /// otherwise the known leader.
    pub fn presumed_leader(&self, replicas: &Replicas, group: GroupId) -> Option<InstanceId> {
        let hint = self.leader_hints.get(&group).filter(|_| uses_leader_hint(replicas, group));
        hint.copied().or_else(|| replicas.leader_of(group))
    }

    /// Updates the hint for `group` after the instance `contacted` turned out to be unreachable or
    /// not the leader. `leader` is the leader that it named, if any.
    pub fn note_not_leader(
        &mut self,
        replicas: &Replicas,
        group: GroupId,
        contacted: InstanceId,
        leader: Option<InstanceId>,
    ) {
        self.leader_hints.remove(&group);
        let Some(ring) = replicas.ring.as_ref().filter(|_| uses_leader_hint(replicas, group))
        else {
            return;
        };
        let members = || ring.state.members(group).map(|member| member.id);
        let mut round_robin = members().filter(|id| *id > contacted).chain(members());
        if let Some(hint) =
            leader.or_else(|| round_robin.find(|id| !self.reachability.is_silent(*id)))
        {
            self.leader_hints.insert(group, hint);
        }
    }
}

/// Returns whether hints apply to `group`. They do not if there is a local replica of the group or
/// the ring has a leader, because either is more reliable.
fn uses_leader_hint(replicas: &Replicas, group: GroupId) -> bool {
    replicas.group(group).is_none() && replicas.leader_of(GroupId::RING).is_none()
}
