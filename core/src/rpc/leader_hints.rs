//! Whom to ask for a replica set of others while nobody leads the ring.
//!
//! The leader of the ring writes down who leads each replica set. While the ring has none, that may be somebody who
//! leads no more. Whoever is asked in vain may name the new leader; else the next member of the replica set is asked
//! that is heard.

use basalt_base::{GroupId, InstanceId};

use crate::state::State;

impl State {
    /// Whom to ask for something that the leader of `group` does.
    pub fn presumed_leader(&self, group: GroupId) -> Option<InstanceId> {
        let instead = self.redirects.get(&group).filter(|_| self.may_be_redirected(group));
        instead.copied().or_else(|| self.leader_of(group))
    }

    /// An instance that was asked does not lead `group`, or cannot be reached; it may have said who leads.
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

    /// A member of the group knows better, and so does a ring with a leader.
    fn may_be_redirected(&self, group: GroupId) -> bool {
        self.group(group).is_none() && self.leader_of(GroupId::RING).is_none()
    }
}
