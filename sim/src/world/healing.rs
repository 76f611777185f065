//! Healing: chooses the *core*, the instances that must be live after the fault phase.
//!
//! Usually all faults heal, and the core is every instance that is not permanently lost. Some plans
//! heal only a subset, as TigerBeetle's liveness mode does. The core is then the shortest prefix of
//! the plan's order that holds a quorum of the ring, of every group that owns buckets, and of every
//! other group with a member in the prefix. Faults on those instances, between them and on their
//! client connections end, and all other faults become permanent. The core must then provide full
//! service, regardless of how the other instances behave.
//!
//! ```text
//!   faults:  n1 ══╳══ n2 ─ n3(paused)        core n1, n2:   n1 ───── n2 ─ n3(paused)
//!            ║ lossy  ║                                     ║ lossy   ║
//!            n4 ══╳══ n5(disk is full)                      n4 ══╳══ n5(disk is full)
//! ```
//!
//! The core must hold a majority of every voter set that *any* instance knows or last knew, so that
//! a membership change in progress can finish. It must also contain more than half of all
//! instances, so that a new change can start. Replicas with damaged disks do not count, because
//! they may have to discard their data, and instances that have not joined cannot be in the core.
//! Everything heals if the core would need all instances, or if no fault would remain outside it.

use basalt_core::base::{GroupId, InstanceId};

use super::World;
use super::host::{Host, VoterSet};
use crate::faults::{FaultArea, FaultKind};
use crate::plan::Fault;

/// Returns whether a fault affects links, and therefore heals per link rather than per instance.
pub(super) fn affects_links(kind: FaultKind) -> bool {
    kind.area() == FaultArea::Network || kind == FaultKind::DcCut
}

impl World<'_> {
    /// Returns the instances to heal if the plan asks for partial healing, or `None` to heal
    /// everything.
    pub(super) fn choose_core(&self) -> Option<Vec<u16>> {
        let order = &self.plan.core;
        let count = (1..order.len()).find(|count| self.is_sufficient_core(&order[..*count]))?;
        let (core, outsiders) = order.split_at(count);
        self.has_remaining_fault(outsiders).then(|| core.to_vec())
    }

    /// Returns whether any of `nodes` is down or paused, or is affected by an active fault on
    /// itself or its links.
    fn has_remaining_fault(&self, nodes: &[u16]) -> bool {
        let is_down = |node: &u16| {
            let host = &self.hosts[usize::from(*node)];
            !host.is_running() || host.paused > 0
        };
        let is_affected = |(_, fault, leader): &(u32, Fault, Option<u16>)| match fault.kind {
            FaultKind::DcLatency => false,
            kind if affects_links(kind) => self.network.affects(fault, *leader, nodes),
            _ => fault.nodes.iter().any(|node| nodes.contains(node)),
        };
        nodes.iter().any(is_down) || self.active_faults.iter().any(is_affected)
    }

    /// Returns whether healing only the instances in `core` lets the cluster make progress: all of
    /// them have joined, they are a majority of the cluster, and the undamaged ones form a quorum
    /// of every required Raft group.
    fn is_sufficient_core(&self, core: &[u16]) -> bool {
        let is_undamaged = |node: &&u16| !self.hosts[usize::from(**node)].is_damaged;
        let names = |node: &u16| self.member_ids(*node);
        let members: Vec<InstanceId> = core.iter().flat_map(names).collect();
        let voting: Vec<InstanceId> = core.iter().filter(is_undamaged).flat_map(names).collect();
        let has_quorum = |(group, voters): (GroupId, Vec<InstanceId>)| {
            let is_outside =
                !self.may_own_buckets(group) && voters.iter().all(|id| !members.contains(id));
            is_outside || is_majority(&voters, |id| voting.contains(id))
        };
        // An instance that has not joined could be assigned to a replica set that never heals.
        core.iter().all(|node| !self.member_ids(*node).is_empty())
            && core.len() * 2 > self.hosts.len()
            && self.hosts.iter().flat_map(Host::voter_sets).all(has_quorum)
    }

    /// Returns whether `group` may own buckets. This is true unless an instance knows that it has
    /// none, and always if a fault has sent it buckets, which the catalog may not reflect yet.
    fn may_own_buckets(&self, group: GroupId) -> bool {
        let mut processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        self.migration_destinations.contains(&group)
            || processes.all(|process| process.node.instance.may_hold_data(group))
    }

    /// Returns the Raft member IDs of the instance `node`, one per group. Falls back to the IDs of
    /// its previous process if it currently reports no groups.
    fn member_ids(&self, node: u16) -> Vec<InstanceId> {
        let host = &self.hosts[usize::from(node)];
        let now: Vec<InstanceId> = host.views.iter().map(|view| view.member).collect();
        if now.is_empty() { host.last_members.clone() } else { now }
    }

    /// Returns whether the faults on `node` heal, which is true for every instance unless healing
    /// is partial.
    pub(super) fn heals(&self, node: u16) -> bool {
        self.chosen_core.as_ref().is_none_or(|core| core.contains(&node))
    }

    /// Returns the instances that are not required to be live after the fault phase.
    pub(super) fn lost_nodes(&self) -> Vec<u16> {
        match &self.chosen_core {
            Some(core) => {
                (0..self.hosts.len() as u16).filter(|node| !core.contains(node)).collect()
            }
            None => self.plan.permanently_lost(),
        }
    }

    /// Returns the part of `fault` that stays active when only a subset of the instances is healed,
    /// if any. Link faults remain unchanged, because the network itself exempts the links between
    /// healed instances. Latency jumps always end, because they affect all data centers.
    pub(super) fn remaining_fault(&self, fault: &Fault) -> Option<Fault> {
        if affects_links(fault.kind) {
            return Some(fault.clone());
        }
        let mut remaining = fault.clone();
        remaining.nodes.retain(|node| !self.heals(*node));
        let is_nonempty = !remaining.nodes.is_empty() && fault.kind != FaultKind::DcLatency;
        is_nonempty.then_some(remaining)
    }

    /// Returns whether the leader of a degraded replica set was damaged or lost with the only copy
    /// of an entry. The witness must then refuse its vote to every remaining replica.
    pub(super) fn has_lost_only_copy(&self) -> bool {
        let lost = self.lost_nodes();
        let victims =
            self.hosts.iter().filter(|host| host.is_damaged || lost.contains(&host.config.node));
        victims.filter_map(|host| host.degraded_group).any(|group| {
            let views =
                || self.core().flat_map(|host| &host.views).filter(|view| view.group == group);
            let log_end = |is_witness: bool| {
                let members = views().filter(|view| view.member.is_witness() == is_witness);
                members.map(|view| (view.last_term, view.last)).max()
            };
            log_end(false).is_some_and(|replicas| Some(replicas) < log_end(true))
        })
    }

    /// Diagnoses a liveness failure by returning the first unmet precondition: a connected quorum,
    /// a leader, a lease, or an instance that accepts clients.
    pub(super) fn missing_precondition(&self) -> Option<String> {
        let groups = self.core().flat_map(|host| &host.views).map(|view| view.group);
        let mut groups: Vec<GroupId> = groups.collect();
        groups.sort_unstable();
        groups.dedup();
        let of_groups = groups.into_iter().find_map(|group| self.missing_group_precondition(group));
        let of_clients = || {
            let unhealthy = self.core().find(|host| {
                !host.process.as_ref().is_some_and(|process| process.node.is_healthy())
            })?;
            Some(format!("{} does not accept clients", unhealthy.config.name))
        };
        of_groups.or_else(of_clients)
    }

    fn missing_group_precondition(&self, group: GroupId) -> Option<String> {
        if !self.hosts.iter().any(|host| self.reaches_quorum(host, group)) {
            return Some(format!("no quorum of group {group} is connected"));
        }
        let all =
            self.hosts.iter().flat_map(|host| host.views.iter().map(move |view| (host, view)));
        let leaders = all.filter(|(_, view)| view.group == group && view.is_leader);
        let Some((host, view)) = leaders.max_by_key(|(_, view)| view.term) else {
            return Some(format!("group {group} has no leader"));
        };
        let name = &host.config.name;
        if self.lost_nodes().contains(&host.config.node) {
            return Some(format!("{name}, which did not heal, leads group {group}"));
        }
        view.lease_until.is_none().then(|| format!("{name} leads group {group} without a lease"))
    }

    /// Returns whether `host` is running and has two-way connectivity to a majority of each voter
    /// set that it knows for `group`.
    fn reaches_quorum(&self, host: &Host, group: GroupId) -> bool {
        let here = host.config.node;
        let is_connected = |other: &Host| {
            let there = other.config.node;
            let cut = self.network.is_cut(here, there) || self.network.is_cut(there, here);
            other.is_running() && other.paused == 0 && (there == here || !cut)
        };
        let connected: Vec<InstanceId> = self
            .hosts
            .iter()
            .filter(|other| is_connected(other))
            .flat_map(|other| &other.views)
            .filter(|view| view.group == group)
            .map(|view| view.member)
            .collect();
        let mut known = host.voter_sets();
        known.retain(|(own, _)| *own == group);
        host.is_running()
            && !known.is_empty()
            && known.iter().all(|(_, voters)| is_majority(voters, |id| connected.contains(id)))
    }
}

impl Host {
    /// Returns every voter set in which one of the instance's groups needs a majority, falling back
    /// to those known by its last process.
    pub(super) fn voter_sets(&self) -> Vec<VoterSet> {
        let mut known = Vec::new();
        if let Some(process) = &self.process {
            process
                .node
                .instance
                .voter_sets(&mut |group, voters| known.push((group, voters.to_vec())));
        }
        if known.is_empty() { self.last_voter_sets.clone() } else { known }
    }

    /// Returns the instance's replica set, or the one that it last belonged to if it is stopped.
    pub(super) fn replica_set(&self) -> Option<GroupId> {
        let current = self.views.iter().map(|view| view.group);
        let last = self.last_voter_sets.iter().map(|(group, _)| *group);
        current.chain(last).find(|group| *group != GroupId::RING)
    }

    /// Saves the voter sets and member IDs of the current process before it exits.
    pub(super) fn remember_groups(&mut self) {
        let known = self.voter_sets();
        self.last_voter_sets = known;
        if !self.views.is_empty() {
            self.last_members = self.views.iter().map(|view| view.member).collect();
        }
    }

    /// Forgets the saved voter sets and member IDs, because a wiped disk erases the instance's
    /// identity.
    pub(super) fn forget_groups(&mut self) {
        self.last_voter_sets.clear();
        self.last_members.clear();
    }
}

fn is_majority(voters: &[InstanceId], has: impl Fn(&InstanceId) -> bool) -> bool {
    voters.iter().filter(|id| has(id)).count() * 2 > voters.len()
}
