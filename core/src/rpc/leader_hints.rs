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
        let instead = self.redirects.get(&group).filter(|_| self.may_be_redirected(group));
        instead.copied().or_else(|| self.leader_of(group))
    }

    /// Updates the hint for `group` after the instance `contacted` turned out to be unreachable or
    /// not the leader. `leader` is the leader that it named, if any.
    pub fn note_not_leader(
        &mut self,
        group: GroupId,
        asked: InstanceId,
        leader: Option<InstanceId>,
    ) {
        self.redirects.remove(&group);
        let Some(ring) = self.ring.as_ref().filter(|_| self.may_be_redirected(group)) else {
            return;
        };
        let members = || ring.state.members(group).map(|member| member.id);
        let mut in_turn = members().filter(|id| *id > asked).chain(members());
        if let Some(instead) = leader.or_else(|| in_turn.find(|id| self.reach.hears(*id))) {
            self.redirects.insert(group, instead);
        }
    }

    /// Returns whether hints apply to `group`. They do not if there is a local replica of the group
    /// or the ring has a leader, because either is more reliable.
    fn may_be_redirected(&self, group: GroupId) -> bool {
        self.group(group).is_none() && self.leader_of(GroupId::RING).is_none()
    }
}
