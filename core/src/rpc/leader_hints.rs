//! Leader hints for other replica sets, used while the ring has no leader.
//!
//! The ring leader records the leader of each replica set. While the ring is leaderless, that
//! record may be stale. A replica that rejects a request may name the new leader, and otherwise the
//! next reachable member is tried.

use basalt_base::{GroupId, InstanceId};

use crate::state::State;

impl State {
    /// Returns the instance to send requests for `group`'s leader to: the hint if one applies, and
    /// otherwise the known leader.
    pub fn presumed_leader(&self, group: GroupId) -> Option<InstanceId> {
        let hint = self.rpc.leader_hints.get(&group).filter(|_| self.uses_leader_hint(group));
        hint.copied().or_else(|| self.leader_of(group))
    }

    /// Updates the hint for `group` after the instance `contacted` turned out to be unreachable or
    /// not the leader. `leader` is the leader that it named, if any.
    pub fn note_not_leader(
        &mut self,
        group: GroupId,
        contacted: InstanceId,
        leader: Option<InstanceId>,
    ) {
        self.rpc.leader_hints.remove(&group);
        let Some(ring) = self.ring.as_ref().filter(|_| self.uses_leader_hint(group)) else {
            return;
        };
        let members = || ring.state.members(group).map(|member| member.id);
        let mut round_robin = members().filter(|id| *id > contacted).chain(members());
        if let Some(hint) =
            leader.or_else(|| round_robin.find(|id| !self.rpc.reachability.is_silent(*id)))
        {
            self.rpc.leader_hints.insert(group, hint);
        }
    }

    /// Returns whether hints apply to `group`. They do not if there is a local replica of the group
    /// or the ring has a leader, because either is more reliable.
    fn uses_leader_hint(&self, group: GroupId) -> bool {
        self.group(group).is_none() && self.leader_of(GroupId::RING).is_none()
    }
}
