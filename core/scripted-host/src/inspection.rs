//! Direct access to the state of the instances.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_core::base::GroupId;
use basalt_core::cluster::topology::InstanceState;
use basalt_core::internals::state::State;

use crate::world::World;

impl World {
    /// Transfers the leadership of `group` to node `to`, and asserts that it leads one second
    /// later.
    pub fn transfer_leadership(&mut self, group: GroupId, to: usize) {
        self.transfer_leadership_within(group, to, Duration::from_secs(1));
    }

    pub fn transfer_leadership_within(&mut self, group: GroupId, to: usize, time: Duration) {
        let id = self.state(to, |s| s.env.instance_id());
        let leader = self.leaders(group)[0];
        let instance = self.nodes[leader].instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().replicas.group_mut(group).unwrap().transfer_leader(id);
        self.run(time);
        assert_eq!(self.leaders(group), [to]);
    }

    /// Asserts that every instance's indexes and counters agree with its rows, and that replicas
    /// with the same applied index have the same state digest.
    pub fn check_stores(&self) {
        let mut digests = BTreeMap::new();
        for node in &self.nodes {
            let instance = node.instance.as_ref().unwrap();
            assert_eq!(instance.check_stores(), Ok(()));
            instance.state_digests(&|_, _| true, &mut |group, applied, digest| {
                assert_eq!(*digests.entry((group, applied)).or_insert(digest), digest);
            });
        }
    }

    pub fn usage(&self, at: usize) -> basalt_core::views::sim_view::HeldResources {
        self.nodes[at].instance.as_ref().unwrap().held_resources()
    }

    pub fn state<T>(&self, at: usize, read: impl FnOnce(&State) -> T) -> T {
        read(&self.nodes[at].instance.as_ref().unwrap().state().borrow())
    }

    /// Returns the number of instances that node `at` considers online.
    pub fn online_count(&self, at: usize) -> usize {
        self.state(at, |s| {
            let ring = &s.replicas.ring.as_ref().unwrap().state;
            ring.instances.values().filter(|i| i.current.state == InstanceState::Online).count()
        })
    }

    pub fn voters(&self, at: usize, group: GroupId) -> Vec<u64> {
        self.state(at, |s| {
            s.replicas.group(group).unwrap().membership().voters.iter().map(|v| v.0).collect()
        })
    }

    pub fn leaders(&self, group: GroupId) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].instance.is_some())
            .filter(|at| {
                self.state(*at, |s| s.replicas.group(group).is_some_and(|g| g.is_leader()))
            })
            .collect()
    }
}
