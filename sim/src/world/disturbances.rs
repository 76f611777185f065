//! Observes when faults disturb the cluster, and checks that the replica sets that they spare keep
//! serving.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::base::{GroupId, LogIndex};

use super::host::Host;
use super::phases::Phase;
use super::{SAMPLE_NS, World};
use crate::basalt::Basalt;
use crate::check::{Check, Gauge, SERVING_NS_MAX, is_unavailability};
use crate::feature::Feature;
use crate::node::GroupView;
use crate::plan::{Limit, NodeTier};
use crate::workload::{Op, Outcome, Wait};

/// The coverage mark for a request that a spared replica set served during a fault.
pub const SERVED_DURING_FAULT: &str = "availability: a spared replica set served a request";

/// The time that the bucket map needs to reach every instance after a migration: `SETTLE_NS` plus
/// `SETTLE_HOPS` times the largest latency.
const SETTLE_NS: u64 = 200_000_000;
const SETTLE_HOPS: u64 = 20;
/// The longest that buckets may be frozen without a fault, however large they are: `FREEZE_NS` plus
/// `FREEZE_HOPS` times the largest latency. A handover takes three log entries and two requests.
const FREEZE_NS: u64 = 100_000_000;
const FREEZE_HOPS: u64 = 16;
/// How long a freeze counts as a migration in progress. The end of one is not observed if its
/// source's leader crashes.
const FREEZE_OBSERVED_NS: u64 = 5_000_000_000;
/// The share of its limit that an instance must use before it rejects rows. It does so at 85%, but
/// also counts memory that it has promised, or that is freed within the turn.
const USABLE_MEMORY_PERCENT: u64 = 70;

impl World<'_> {
    /// Records the active faults in the disturbance log.
    pub(super) fn observe_active_faults(&mut self) {
        let active = self.active_faults.iter().map(|(_, fault, leader)| (fault, *leader));
        self.disturbances.faults_are_active(self.now_ns, active);
    }

    /// Records that `host` has stopped, paused or lost a lease. In a plan without faults this would
    /// be a bug, and must not excuse any error.
    pub(super) fn observe_disturbed(&mut self, host: Option<u16>) {
        if self.expects_disturbances() {
            self.disturbances.instance_is_disturbed(self.now_ns, host);
        }
    }

    /// Records that requests may fail if they need `host` from `from_ns` on.
    pub(super) fn observe_touched(&mut self, from_ns: u64, host: u16) {
        if self.expects_disturbances() {
            self.disturbances.touch(from_ns, host);
        }
    }

    /// Records the gauges of `host`, which has just finished a turn.
    pub(super) fn read_gauges(&mut self, host: u16, has_new_ring_entries: bool) {
        let machine = &self.hosts[usize::from(host)];
        let Some(instance) = machine.process.as_ref().map(|process| &process.node.instance) else {
            return;
        };
        let mut set = |gauge, value| self.disturbances.set(self.now_ns, host, gauge, value);
        let leased_term = |view: &GroupView| view.lease_until.map_or(0, |_| view.term.0);
        for view in machine.views.iter().filter(|view| !view.member.is_witness()) {
            let gauge = if view.group == GroupId::RING { Gauge::RingLease } else { Gauge::Lease };
            set(gauge, leased_term(view));
        }
        for other in self.hosts.iter().filter(|_| has_new_ring_entries) {
            let is_online = other.views.first().is_some_and(|view| instance.is_online(view.member));
            set(Gauge::Online(other.config.node), is_online.into());
        }
        set(Gauge::Running, instance.is_running().into());
        set(Gauge::Buckets, instance.ownership_version().unwrap_or(0));
        set(Gauge::Revocations, instance.snapshot_revocations());
        if machine.config.limits.contains_key(&Limit::MemoryBytes) {
            let usable = self.effective_memory_limit(machine) * USABLE_MEMORY_PERCENT / 100;
            let free = usable.saturating_sub(instance.counted_bytes());
            self.disturbances.set(self.now_ns, host, Gauge::FreeMemory, free);
        }
    }

    /// Returns the memory limit that `host` may keep to. Beside another fault, its quorum may need
    /// the replica with the lowest limit.
    fn effective_memory_limit(&self, host: &Host) -> u64 {
        let may_be_needed = |other: &&Host| {
            other.config.node == host.config.node
                || other.replica_set() == host.replica_set() && !self.is_only_short_of_room()
        };
        let limit_of = |other: &Host| other.config.limits.get(&Limit::MemoryBytes).copied();
        self.hosts.iter().filter(may_be_needed).filter_map(limit_of).min().unwrap_or_default()
    }

    fn expects_disturbances(&self) -> bool {
        self.phase != Phase::Setup && !self.plan.faults.is_empty()
    }

    /// Records whether `host`, which has just finished a turn, leads a group without a lease, as
    /// happens at the start and at the end of every term.
    pub(super) fn observe_leases(&mut self, host: u16) {
        let views = self.hosts[usize::from(host)].views.iter();
        let leaseless = views.filter(|view| view.is_leader && view.lease_until.is_none());
        // The ring has the lowest ID. Its elections must not keep a replica set from serving.
        if let Some(group) = leaseless.map(|view| view.group).max() {
            self.observe_disturbed((group != GroupId::RING).then_some(host));
            // Any request may need the ring.
            for other in (0..self.hosts.len() as u16).filter(|_| group == GroupId::RING) {
                self.observe_touched(self.now_ns, other);
            }
        }
    }

    /// Samples whether the cluster is steady and whether buckets are in transit.
    pub(super) fn sample_disturbances(&mut self) {
        let is_frozen =
            self.monitor.handovers.has_freeze_since(self.now_ns.saturating_sub(FREEZE_OBSERVED_NS));
        if is_frozen || self.monitor.ownership.has_unowned_buckets() {
            self.disturbances.last_migration_ns = Some(self.now_ns);
        }
        for host in 0..self.hosts.len() {
            let Some(group) = self.hosts[host].replica_set() else { continue };
            self.disturbances.record_member(host as u16, group);
        }
        let unsteady = self.unsteady_hosts();
        self.disturbances.hosts_are_steady(self.now_ns, &unsteady);
        // The trouble may have begun at any time since the last sample.
        unsteady.iter().for_each(|host| self.observe_touched(self.now_ns - SAMPLE_NS, *host));
        if unsteady.is_empty()
            && self.active_faults.iter().all(|(_, fault, _)| !fault.kind.may_cause_errors())
        {
            self.disturbances.cluster_is_steady(self.now_ns);
        } else {
            self.observe_disturbed(None);
        }
        let mut commits: BTreeMap<GroupId, LogIndex> = BTreeMap::new();
        for view in self.hosts.iter().flat_map(|host| &host.views) {
            let commit = commits.entry(view.group).or_default();
            *commit = view.commit.max(*commit);
        }
        self.sampled_commits = commits;
    }

    /// Returns the instances that are not healthy, that are in a group without a leaseholder, or
    /// that have not applied the entries committed by the previous sample. While the network has
    /// messages to replay, these are all instances.
    fn unsteady_hosts(&self) -> BTreeSet<u16> {
        let views = || self.hosts.iter().flat_map(|host| &host.views);
        let is_led = |group| views().any(|view| view.group == group && view.lease_until.is_some());
        let sampled = |group| self.sampled_commits.get(&group).copied().unwrap_or_default();
        let unsteady = self.hosts.iter().filter(|host| {
            host.paused > 0
                || host.stalled_until_ns > self.now_ns
                || self.now_ns <= self.network.last_replay_ns
                || host.process.as_ref().is_none_or(|process| !process.node.is_healthy())
                || host
                    .views
                    .iter()
                    .any(|view| !is_led(view.group) || view.applied < sampled(view.group))
        });
        unsteady.map(|host| host.config.node).collect()
    }

    /// Returns whether the last bucket migration ended well before the cluster was last steady, so
    /// that every instance knows the owner of every bucket.
    pub(super) fn is_placement_settled(&self) -> bool {
        self.disturbances.were_buckets_at_rest_for(self.settle_ns())
    }

    fn settle_ns(&self) -> u64 {
        SETTLE_NS + SETTLE_HOPS * self.plan.topology.latency_ns_max()
    }

    /// Fails the run if a freeze that has just ended took too long although no fault was in effect.
    pub(super) fn check_freezes(&mut self) {
        for freeze in std::mem::take(&mut self.monitor.handovers.ended) {
            let lasted_ns = freeze.until_ns - freeze.from_ns;
            let mut faults = self.disturbances.faults.iter();
            // A full destination waits for memory before it takes or refuses the last rows.
            let hosts: Vec<u16> = (0..self.hosts.len() as u16).collect();
            if lasted_ns > FREEZE_NS + FREEZE_HOPS * self.plan.topology.latency_ns_max()
                && self.phase != Phase::Setup
                && self.disturbances.least(Gauge::FreeMemory, &hosts, freeze) != Some(0)
                && !faults.any(|fault| fault.with_grace().overlaps(freeze))
            {
                let message = format!("buckets were frozen for {} ms", lasted_ns / 1_000_000);
                self.fail(Check::ResponseTime, message);
            }
        }
    }

    /// Returns the instances of the replica set `group`, including stopped ones.
    pub(super) fn members_of(&self, group: Option<GroupId>) -> Vec<u16> {
        let members = self.hosts.iter().filter(|host| host.replica_set() == group);
        members.map(|host| host.config.node).collect()
    }

    /// Returns whether `op`, sent to `host` at `since_ns`, must be served although a fault is in
    /// progress, because that fault spares the replica sets of `host` and of the operation's row.
    fn must_serve(&self, host: u16, op: Op, since_ns: u64) -> bool {
        // These options slow statements down or reject them, regardless of faults.
        let is_impeded = || {
            self.plan.has(Feature::Buggify)
                || self.plan.has(Feature::BeyondBudget)
                || self.plan.limits.contains_key(&Limit::SliceRows)
                || self.plan.tight_limit().is_some()
        };
        if !self.disturbances.is_outage_since(since_ns)
            || !self.is_placement_settled()
            || is_impeded()
        {
            return false;
        }
        if matches!(op, Op::Snapshot | Op::BankRead) {
            // These read a table that is only in the default tier.
            let needed = self
                .hosts
                .iter()
                .filter(|other| other.config.tier == NodeTier::Default)
                .map(|other| other.config.node);
            return self.plan.has(Feature::TierOutage)
                && self.disturbances.spares(&needed.chain([host]).collect::<Vec<_>>());
        }
        let machine = &self.hosts[usize::from(host)];
        // If the bucket migrated after the request was sent, or shortly before, the request may
        // have been routed to the previous owner, which the faults need not have spared.
        let settled_ns = since_ns.saturating_sub(self.settle_ns());
        let bucket = Basalt::bucket_of(&machine.config, self.plan.has(Feature::Homes), op);
        let owner =
            bucket.and_then(|bucket| self.monitor.ownership.owner_since(bucket, settled_ns));
        owner.is_some_and(|owner| {
            let needed = [self.members_of(machine.replica_set()), self.members_of(Some(owner))];
            self.disturbances.spares(&needed.concat())
        })
    }

    /// Fails the run if a client has waited too long for a replica set that the faults spare.
    pub(super) fn check_spared_response_times(&mut self) {
        let late = self.clients().find(|(id, client)| {
            let Some(Wait { since_ns, op: Some(op) }) = client.wait() else { return false };
            self.now_ns > since_ns + SERVING_NS_MAX
                && self
                    .live_connection_of(*id)
                    .is_some_and(|host| self.must_serve(host, op, since_ns))
        });
        if let Some((id, client)) = late {
            let message = format!(
                "a replica set without a fault does not respond to c{id}: {}",
                client.describe()
            );
            self.fail(Check::ResponseTime, message);
        }
    }

    /// Fails the run if `degraded_writes` is off, but a data center has logged nothing since the
    /// acknowledged `write` was sent at `sent_ns`.
    fn check_redundancy(&mut self, write: Op, sent_ns: u64) {
        let has_logged =
            |dc| self.hosts.iter().any(|host| host.config.dc == dc && host.appended_ns >= sent_ns);
        if self.plan.has(Feature::RedundantWrites) && !(0..2).all(has_logged) {
            self.fail(Check::Acks, format!("{write:?} was acknowledged with only one copy"));
        }
    }

    /// Fails the run if a history entry from the index `first` on reports that a replica set that
    /// the faults spare is unavailable. `client` has just added these entries.
    pub(super) fn check_spared_outcomes(&mut self, client: u16, first: usize) {
        let history = self.history.clone();
        let entries = &history.borrow().entries;
        for at in first..entries.len() {
            let (earlier, entry) = (&entries[..at], &entries[at]);
            let error = match &entry.outcome {
                _ if !matches!(
                    entry.op,
                    Op::Read { .. } | Op::Write { .. } | Op::Snapshot | Op::BankRead
                ) =>
                {
                    continue;
                }
                Outcome::Ok(_) => None,
                Outcome::Fail(error) | Outcome::Info(error) if is_unavailability(error) => {
                    Some(error)
                }
                _ => continue,
            };
            let invocation = earlier.iter().rfind(|other| other.process == entry.process);
            if let (Op::Write { .. }, None, Some(sent)) = (entry.op, error, invocation) {
                self.check_redundancy(entry.op, sent.time_ns);
            }
            let sent = self.live_connection_of(client).zip(invocation);
            if !sent.is_some_and(|(host, sent)| self.must_serve(host, entry.op, sent.time_ns)) {
                continue;
            }
            match error {
                None => basalt_core::runtime::probe::reached(SERVED_DURING_FAULT),
                Some(error) => {
                    let message = format!(
                        "a replica set without a fault failed c{client} {:?}: {error}",
                        entry.op
                    );
                    self.fail(Check::ResponseTime, message);
                }
            }
        }
    }
}
