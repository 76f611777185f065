//! Status reports, which every instance sends to the ring leader periodically and on changes.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_cluster::topology::InstanceState;
use basalt_consensus::group::Group;
use basalt_runtime::{Lane, PeerAddr};
use basalt_shard::ShardReplica;

use super::state::MembershipState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::context::transport::relay_state::Interest;
use crate::context::transport::state::RpcState;
use crate::foundations::message::{Body, GroupReport, Report};
use crate::foundations::phase::Phase;
use crate::topology::rebalance::migration::handover_timeout;
use crate::transactions::monitor::health;
use crate::transactions::monitor::statistics::measure_load;

/// The report interval of a leader whose learners are catching up. It is short because their
/// promotion and online state depend on the reports.
const LEARNER_REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of addresses, from each source, that get a report while no leader is known.
const CANDIDATES_MAX: usize = 12;

impl MembershipState {
    /// Returns the addresses at which the ring's leader, or an instance that knows it, is most
    /// likely found. Their number is bounded, because all instances use them during an election.
    fn known_addresses(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
    ) -> BTreeSet<PeerAddr> {
        let voters = replicas.ring.iter().flat_map(|ring| &ring.group.membership().voters);
        let mut all: BTreeSet<PeerAddr> =
            voters.filter_map(|id| rpc.address_of(replicas, *id)).collect();
        let members = replicas.ring.iter().flat_map(|r| r.state.instances.values());
        let registered = members.filter(|i| i.is_member()).map(|i| i.endpoints.peer.as_str());
        all.extend(registered.take(CANDIDATES_MAX).map(PeerAddr::new));
        // An instance that rejoined and stopped before it received the ring state knows its peers
        // only from the `members` file.
        all.extend(self.join_candidates(env).into_iter().take(CANDIDATES_MAX).map(PeerAddr::new));
        all.extend(rpc.addresses.all().take(CANDIDATES_MAX).cloned());
        all.remove(&PeerAddr::new(env.config.address.as_str()));
        all
    }
}

/// Returns whether a group led by this instance has a joining or returning learner that is still
/// catching up.
fn has_lagging_learner(replicas: &Replicas, group: &GroupReport) -> bool {
    let Some(membership) = &group.membership else { return false };
    let Some(ring) = &replicas.ring else { return false };
    let is_offline = |id: InstanceId| {
        let target = ring.state.instances.get(&id.host()).map(|i| i.target);
        target.is_some_and(|t| t.state != InstanceState::Online && t.incarnation > 0)
    };
    let lagging = group.progress.iter().filter(|(_, matched, _)| *matched < group.committed);
    let mut lagging = lagging.map(|(id, ..)| *id);
    lagging.any(|id| membership.learners.contains(&id) && !is_offline(id))
}

impl State {
    /// Sends a status report to the ring leader if one is due or the reported state has changed.
    pub fn report_if_due(&mut self) {
        let now = self.env.now.mono;
        let leader = self.replicas.leader_of(GroupId::RING);
        let changed =
            leader != self.membership.reports.reported_to || self.differs_from_last_report();
        if now < self.membership.reports.next_report && !changed {
            return;
        }
        self.membership.reports.log_clock_changes(self.env.clock.offset_us());
        measure_load(&self.env, &mut self.replicas);
        let report = self.report();
        let period = self.env.config.times.report;
        let has_learner =
            report.groups.iter().any(|group| has_lagging_learner(&self.replicas, group));
        self.membership.reports.next_report =
            now + if has_learner { period.min(LEARNER_REPORT_INTERVAL) } else { period };
        self.membership.reports.last_report.clone_from(&report.groups);
        self.membership.reports.reported_to = leader;
        match leader {
            Some(id) if id == self.env.instance_id() => self.record_report(report),
            Some(id) => {
                self.rpc.send_to(
                    &mut self.env,
                    &self.replicas,
                    id,
                    Lane::Fast,
                    Body::Report(Box::new(report)),
                );
            }
            // Broadcast, because a new instance learns the leader only after the governor has heard
            // from it.
            None => {
                for to in self.membership.known_addresses(&self.env, &self.replicas, &self.rpc) {
                    self.send(to, Lane::Fast, Body::Report(Box::new(report.clone())));
                }
            }
        }
        for group in [
            self.replicas.ring.as_mut().map(|r| &mut r.group),
            self.replicas.shard.as_mut().map(|s| &mut s.group),
        ]
        .into_iter()
        .flatten()
        {
            if group.is_leader() && group.membership().is_joint() {
                // This fails while the change is still pending, in which case Raft leaves the joint
                // configuration itself.
                let _ = group.leave_joint();
            }
        }
    }

    fn report(&self) -> Report {
        let groups =
            self.replicas.local_groups().map(|(group, applied)| self.group_report(group, applied));
        let groups = groups.collect();
        let leaving = self.env.phase == Phase::ShuttingDown;
        let (memory, disk) = (
            self.memory.usage(&self.env, &self.replicas),
            self.disk_space.usage(&self.env, &self.replicas),
        );
        let (health, rows) = (health::measure(self), health::measure_rows(self));
        let clock = Some(self.env.clock.reading());
        let is_leaderless = self.replicas.leader_of(GroupId::RING).is_none();
        let leaderless_boot = is_leaderless.then(|| self.rpc.own_boot());
        let from = self.env.instance_id();
        let led = self.replicas.shard.as_ref().filter(|shard| shard.leader_term().is_some());
        let load = led.map(|shard| shard.load.window.load.clone());
        Report { from, leaving, memory, disk, groups, health, clock, leaderless_boot, rows, load }
    }

    fn group_report(&self, group: &Group, applied: LogIndex) -> GroupReport {
        let is_leader = is_active_leader(group);
        let shard = self.replicas.shard.as_ref().filter(|s| s.group.id() == group.id());
        GroupReport {
            group: group.id(),
            term: group.term(),
            is_leader,
            committed: group.committed(),
            applied,
            schema: shard.map_or_else(Default::default, |s| s.schema),
            membership: is_leader.then(|| group.membership().clone()),
            changing: is_leader && group.change_pending(applied),
            is_needed: shard.is_some_and(|s| self.is_needed(s)),
            is_degraded: group.is_degraded(),
            progress: group
                .progress()
                .into_iter()
                .map(|p| (p.id, p.matched, p.recent_active))
                .collect(),
        }
    }

    /// Returns whether this instance's replica set must not be removed, because it owns buckets,
    /// has two-phase commit records that others may query, or takes part in a transaction that a
    /// stale bucket map has led to it. A new leader assumes so until it has applied the entries of
    /// earlier terms.
    fn is_needed(&self, shard: &ShardReplica) -> bool {
        let is_replaying = shard.group.is_leader() && shard.applied_term != shard.group.term();
        is_replaying
            || self.replicas.has_buckets()
            || shard.ledger.has_transactions()
            || self
                .transactions
                .has_younger_than(handover_timeout(&self.env, &self.replicas), self.env.now.mono)
    }

    /// Returns whether the state has changed since the last report, ignoring values that change
    /// constantly, such as log indexes.
    fn differs_from_last_report(&self) -> bool {
        let last = &self.membership.reports.last_report;
        let same = |((group, applied), last): ((&Group, LogIndex), &GroupReport)| {
            let leads = is_active_leader(group);
            let shard = self.replicas.shard.as_ref().filter(|s| s.group.id() == group.id());
            last.group == group.id()
                && last.term == group.term()
                && last.is_leader == leads
                && last.membership.as_ref() == leads.then(|| group.membership())
                && last.changing == (leads && group.change_pending(applied))
                && last.is_needed == shard.is_some_and(|s| self.is_needed(s))
                && last.is_degraded == group.is_degraded()
                && last.schema == shard.map_or_else(Default::default, |s| s.schema)
        };
        self.replicas.local_groups().count() != last.len()
            || !self.replicas.local_groups().zip(last).all(same)
    }

    /// Probes the watched links when that is due, and recomputes the relay routes.
    pub fn advance_reachability(&mut self) {
        let (own_id, now) = (self.env.instance_id(), self.env.now.mono);
        if now < self.rpc.reachability.next_wake() || own_id == InstanceId(0) {
            return;
        }
        for id in self.rpc.permanent_peers(&self.env, &self.replicas) {
            self.rpc.reachability.watch(id, Interest::Active, now);
        }
        // Otherwise a lost request could outlast the route that its retry needs.
        for id in self.rpc.requests.recipients() {
            self.rpc.reachability.watch(id, Interest::Active, now);
        }
        let instances = self.replicas.ring.as_ref().map(|ring| &ring.state.instances);
        let is_expelled = |id: InstanceId| {
            let known = instances.and_then(|instances| instances.get(&id));
            known.is_some_and(|known| known.current.state == InstanceState::Expelled)
        };
        let exists = |id| id != own_id && !is_expelled(id);
        self.rpc.reachability.advance(now, self.env.config.times.report, exists);
        self.rpc.requests.abandon_followers(|id| self.rpc.reachability.is_silent(id), now);
        self.membership.warn_if_leaderless(&self.env, &self.replicas, &self.rpc);
        self.membership.greet_new_instances(&mut self.env, &self.replicas, &mut self.rpc);
        self.rpc.advance_claims(&mut self.env, &self.replicas);
        self.rpc.send_hellos(&mut self.env, &self.replicas);
        self.rpc.update_relays(&self.env, &self.replicas);
    }
}

/// Returns whether this instance leads `group` and can make progress. A stalled leader does not
/// report itself as the leader, because the governor would keep sending it requests. The exception
/// is one that waits for a second replica on purpose, since it still serves reads.
fn is_active_leader(group: &Group) -> bool {
    group.is_leader() && (!group.is_stalled() || group.refuses_writes())
}
