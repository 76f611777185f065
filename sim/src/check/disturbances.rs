//! A log of the periods in which faults and bucket migrations disturb a cluster.
//!
//! ```text
//!   fault starts        fault ends    steady again
//!        ├──────────────────┴──────────────┼── grace ──┤
//!        └─────────── disturbance ─────────┘           └ the fault excuses nothing any more
//! ```
//!
//! The log also records which instances each disturbance touches, their calls to each other, and
//! their [gauges](Gauge). The `errors` check uses it to find a cause among the participants of a
//! request, and the `answers` check to require service from the instances that the faults spare.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::base::{CatalogVersion, GroupId};
use basalt_core::message::{Body, ResponseKind};

use super::conflict_evidence::LockWaits;
use crate::faults::{FaultArea, FaultKind};
use crate::plan::Fault;

/// How long a disturbance may have aftereffects, in nanoseconds. It covers redialing a link,
/// resolving an in-doubt transaction and releasing an abandoned lock.
pub const GRACE_NS: u64 = 3_000_000_000;
/// The longest that a replica set that no fault affects may take to read or write one row.
pub const SERVING_NS_MAX: u64 = 2_500_000_000;

/// Returns whether `error`, a SQLSTATE followed by a message, means that no leader served a
/// statement on a single row.
pub fn is_unavailability(error: &str) -> bool {
    ["57P03", "40001"].iter().any(|code| error.starts_with(code))
}

/// An interval of simulated time, including both ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    pub from_ns: u64,
    /// The end, or `u64::MAX` if the period has not ended.
    pub until_ns: u64,
}

impl Period {
    pub fn overlaps(self, other: Period) -> bool {
        self.from_ns <= other.until_ns && other.from_ns <= self.until_ns
    }

    pub fn contains(self, ns: u64) -> bool {
        (self.from_ns..=self.until_ns).contains(&ns)
    }

    /// Returns this period extended by [`GRACE_NS`].
    pub fn with_grace(self) -> Period {
        Period { until_ns: self.until_ns.saturating_add(GRACE_NS), ..self }
    }
}

/// A number that the simulator reads from each instance after each turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Gauge {
    /// 1 between the end of the startup and the start of the shutdown, and otherwise 0.
    Running,
    /// The term in which the instance holds the lease of its replica set, or 0 if it does not.
    Lease,
    /// The term in which the instance holds the lease of the ring, or 0 if it does not.
    RingLease,
    /// 1 if the instance's replica of the ring lists the given host as online, and otherwise 0.
    Online(u16),
    /// 0 while the network is redialing the instance's link to the given host, and otherwise 1.
    Link(u16),
    /// The time at which a link to the instance last failed, or it learned of a peer's restart.
    LinkFailure,
    /// A counter of the times that its replica has frozen, thawed, lost or gained a bucket.
    Buckets,
    /// The number of snapshots of open transactions that the instance has revoked.
    Revocations,
    /// The bytes left before the instance may reject new rows, if the plan limits its memory.
    FreeMemory,
}

/// A request from one instance to another.
#[derive(Clone, Copy, Debug)]
struct Call {
    sent_ns: u64,
    caller: u16,
    callee: u16,
    /// The ID of the request, or `None` for a client connection that the caller opens.
    id: Option<u64>,
}

/// The disturbances of a run so far.
#[derive(Clone, Debug, Default)]
pub struct Disturbances {
    /// The periods in which the cluster was not steady, in order.
    pub faults: Vec<Period>,
    /// The last time at which a bucket changed its owner or had none, if there is one.
    pub last_migration_ns: Option<u64>,
    /// The first time at which a fault may have corrupted a file of a cold table, if any.
    pub cold_damage_ns: Option<u64>,
    pub lock_waits: LockWaits,
    /// The values of each gauge of each instance, with the times at which they began, in order.
    gauges: BTreeMap<(Gauge, u16), Vec<(u64, u64)>>,
    /// Each version of the catalog, with the time at which it was first seen, in order.
    catalog_versions: Vec<(CatalogVersion, u64)>,
    /// The periods in which each fault was active, with the leader that it targeted.
    active_faults: Vec<(Period, Fault, Option<u16>)>,
    /// The periods in which each instance was not steady.
    touches: Vec<(Period, u16)>,
    /// The requests between instances, in order.
    calls: Vec<Call>,
    /// The time at which the response arrived, by the caller and the ID of the request.
    responses: BTreeMap<(u16, u64), u64>,
    /// Each instance, with each replica set that it has been in.
    members: BTreeSet<(u16, GroupId)>,
    /// The faults that may still have an effect, each with the leader that it targeted.
    recent_faults: Vec<(Fault, Option<u16>)>,
    /// The instances that have stopped, paused or lost a lease, and may still show the effects.
    recent_instances: BTreeSet<u16>,
    /// The time at which the two fields above were last emptied.
    forgotten_ns: u64,
    /// The last time at which the cluster was steady.
    steady_ns: u64,
}

impl Disturbances {
    /// Records that exactly `faults` are active at `now_ns`, each with the leader that it targets.
    pub fn faults_are_active<'a>(
        &mut self,
        now_ns: u64,
        faults: impl Iterator<Item = (&'a Fault, Option<u16>)>,
    ) {
        let mut started: Vec<_> =
            faults.filter(|(fault, _)| fault.kind.may_cause_errors()).collect();
        for (period, known, target) in
            self.active_faults.iter_mut().filter(|(period, ..)| period.until_ns == u64::MAX)
        {
            match started.iter().position(|active| *active == (&*known, *target)) {
                Some(at) => drop(started.remove(at)),
                None => period.until_ns = now_ns,
            }
        }
        for (fault, leader) in started {
            self.instance_is_disturbed(now_ns, None);
            let period = Period { from_ns: now_ns, until_ns: u64::MAX };
            self.active_faults.push((period, fault.clone(), leader));
            self.recent_faults.push((fault.clone(), leader));
        }
    }

    /// Records that `host` is not steady from `from_ns` on, until
    /// [`Disturbances::hosts_are_steady`] says otherwise.
    pub fn touch(&mut self, from_ns: u64, host: u16) {
        let last = self.touches.iter().rfind(|(_, touched)| *touched == host);
        if last.is_none_or(|(period, _)| period.until_ns != u64::MAX) {
            self.touches.push((Period { from_ns, until_ns: u64::MAX }, host));
        }
    }

    /// Records that all instances but `unsteady` are steady at `now_ns`.
    pub fn hosts_are_steady(&mut self, now_ns: u64, unsteady: &BTreeSet<u16>) {
        for (period, _) in self.touches.iter_mut().filter(|(_, host)| !unsteady.contains(host)) {
            period.until_ns = period.until_ns.min(now_ns);
        }
    }

    /// Records that `gauge` of `host` has `value` at `now_ns`.
    pub fn set(&mut self, now_ns: u64, host: u16, gauge: Gauge, value: u64) {
        let values = self.gauges.entry((gauge, host)).or_default();
        if values.last().is_none_or(|(_, known)| *known != value) {
            values.push((now_ns, value));
        }
    }

    /// Returns the least value that `gauge` of one of `hosts` had `during` a period, if it had any.
    pub fn least(&self, gauge: Gauge, hosts: &[u16], during: Period) -> Option<u64> {
        let values = self.timelines(gauge, hosts).flat_map(|all| {
            let first = all.partition_point(|(ns, _)| *ns < during.from_ns).saturating_sub(1);
            all[first..].iter().take_while(|(ns, _)| *ns <= during.until_ns)
        });
        values.map(|(_, value)| *value).min()
    }

    /// Returns whether `gauge` of one of `hosts` has changed `during` a period.
    pub fn has_changed(&self, gauge: Gauge, hosts: &[u16], during: Period) -> bool {
        self.timelines(gauge, hosts).flatten().any(|(ns, _)| during.contains(*ns))
    }

    fn timelines(&self, gauge: Gauge, hosts: &[u16]) -> impl Iterator<Item = &Vec<(u64, u64)>> {
        hosts.iter().filter_map(move |host| self.gauges.get(&(gauge, *host)))
    }

    /// Returns the end of the last period that began by `until_ns` and in which `host` was unsteady
    /// or a link between `hosts` was cut. Returns `None` if there is no such period.
    pub fn unavailable_until(&self, host: u16, hosts: &[u16], until_ns: u64) -> Option<u64> {
        let touches = self.touches.iter().filter(|(_, touched)| *touched == host);
        let cuts = self.active_faults.iter().filter(|(_, fault, leader)| {
            fault.kind.may_cut_links() && may_affect(fault, *leader, hosts)
        });
        let periods = touches.map(|(period, _)| period).chain(cuts.map(|(period, ..)| period));
        periods.filter(|period| period.from_ns <= until_ns).map(|period| period.until_ns).max()
    }

    pub fn record_call(&mut self, sent_ns: u64, caller: u16, callee: u16, id: Option<u64>) {
        self.calls.push(Call { sent_ns, caller, callee, id });
    }

    /// Records that `host` receives `body` at `now_ns`, which ends a call if it is a final reply.
    pub fn record_arrival(&mut self, now_ns: u64, host: u16, body: &Body) {
        let Body::Response(response) = body else { return };
        match response.kind {
            ResponseKind::StillRunning => {}
            // The caller learns of a restart, and gives up its other calls to the old process.
            ResponseKind::WrongBootId(_) => self.set(now_ns, host, Gauge::LinkFailure, now_ns),
            _ => _ = self.responses.entry((host, response.id)).or_insert(now_ns),
        }
    }

    fn calls(&self, during: Period) -> impl Iterator<Item = &Call> {
        let first = self.calls.partition_point(|call| call.sent_ns < during.from_ns);
        self.calls[first..].iter().take_while(move |call| call.sent_ns <= during.until_ns)
    }

    /// Returns whether one of `hosts` has sent a request and received no response for `wait_ns`,
    /// with both the request and the wait inside the period `during`.
    pub fn has_unanswered_call(&self, hosts: &[u16], during: Period, wait_ns: u64) -> bool {
        self.calls(during).filter(|call| hosts.contains(&call.caller)).any(|call| {
            let arrival_ns = call.id.and_then(|id| self.responses.get(&(call.caller, id)));
            call.sent_ns + wait_ns <= during.until_ns.min(arrival_ns.copied().unwrap_or(u64::MAX))
        })
    }

    pub fn record_member(&mut self, host: u16, group: GroupId) {
        self.members.insert((host, group));
    }

    /// Returns the instances that have been in the replica set `group`.
    pub fn members_of(&self, group: GroupId) -> impl Iterator<Item = u16> {
        self.members.iter().filter(move |(_, own)| *own == group).map(|(host, _)| *host)
    }

    /// Returns the replica sets that `hosts` have been in, once for each of them.
    pub fn groups_of(&self, hosts: &[u16]) -> impl Iterator<Item = GroupId> {
        self.members.iter().filter(|(host, _)| hosts.contains(host)).map(|(_, group)| *group)
    }

    /// Returns the instances on which a request to one of `hosts` may have depended `during` its
    /// transaction: these, the ones that they called directly or indirectly, and their replicas.
    pub fn participants(&self, mut hosts: BTreeSet<u16>, during: Period) -> Vec<u16> {
        for call in self.calls(during) {
            hosts.extend(hosts.contains(&call.caller).then_some(call.callee));
        }
        let sets = self.members.iter().filter(|(host, _)| hosts.contains(host));
        let replicas: Vec<u16> = sets.flat_map(|(_, group)| self.members_of(*group)).collect();
        hosts.extend(replicas);
        hosts.into_iter().collect()
    }

    /// Returns the time until which faults have touched `hosts` or the links between them, as far
    /// as they began by `until_ns`, or `None` if none did.
    pub fn touched_until(&self, hosts: &[u16], until_ns: u64) -> Option<u64> {
        let touches =
            self.touches.iter().filter(|(_, host)| hosts.contains(host)).map(|(period, _)| period);
        let faults = self
            .active_faults
            .iter()
            .filter(|(_, fault, leader)| may_affect(fault, *leader, hosts));
        let periods = touches.chain(faults.map(|(period, ..)| period));
        periods.filter(|period| period.from_ns <= until_ns).map(|period| period.until_ns).max()
    }

    /// Returns whether a fault of one of `kinds` has struck one of `hosts` by `until_ns`.
    pub fn has_struck(&self, kinds: &[FaultKind], hosts: &[u16], until_ns: u64) -> bool {
        self.active_faults.iter().any(|(period, fault, leader)| {
            kinds.contains(&fault.kind)
                && period.from_ns <= until_ns
                && may_affect(fault, *leader, hosts)
        })
    }

    /// Returns the time until which the faults of `kind` so far may have an effect, if any.
    pub fn effective_until(&self, kind: FaultKind) -> Option<u64> {
        let faults = self.active_faults.iter().filter(|(_, fault, _)| fault.kind == kind);
        faults.map(|(period, ..)| period.with_grace().until_ns).max()
    }

    /// Records that `host` does not serve at `now_ns`. Given `None`, only records that the cluster
    /// is not steady.
    pub fn instance_is_disturbed(&mut self, now_ns: u64, host: Option<u16>) {
        self.recent_instances.extend(host);
        if let Some(host) = host {
            self.touch(now_ns, host);
        }
        if self.faults.last().is_none_or(|last| last.until_ns != u64::MAX) {
            self.faults.push(Period { from_ns: now_ns, until_ns: u64::MAX });
        }
    }

    /// Records that the cluster is fully healthy at `now_ns`, which ends a disturbance.
    pub fn cluster_is_steady(&mut self, now_ns: u64) {
        self.steady_ns = now_ns;
        self.hosts_are_steady(now_ns, &BTreeSet::new());
        let Some(last) = self.faults.last_mut() else { return };
        last.until_ns = last.until_ns.min(now_ns);
        if now_ns > last.with_grace().until_ns && self.forgotten_ns < last.until_ns {
            self.recent_faults.clear();
            self.recent_instances.clear();
            self.forgotten_ns = now_ns;
        }
    }

    /// Records that an instance has the catalog `version` at `now_ns`.
    pub fn record_catalog(&mut self, now_ns: u64, version: CatalogVersion) {
        if self.catalog_versions.last().is_none_or(|(newest, _)| *newest < version) {
            self.catalog_versions.push((version, now_ns));
        }
    }

    /// Returns whether a change of the catalog was committed `during` a period.
    pub fn has_catalog_changed(&self, during: Period) -> bool {
        self.catalog_versions.iter().any(|(_, ns)| during.contains(*ns))
    }

    /// Returns whether the last migration ended at least `duration_ns` before the cluster was last
    /// steady.
    pub fn were_buckets_at_rest_for(&self, duration_ns: u64) -> bool {
        self.last_migration_ns.is_none_or(|ns| ns + duration_ns <= self.steady_ns)
    }

    /// Returns whether a fault may have an effect now, and [`Disturbances::spares`] covers every
    /// fault since `since_ns`.
    pub fn is_outage_since(&self, since_ns: u64) -> bool {
        since_ns >= self.forgotten_ns
            && !(self.recent_faults.is_empty() && self.recent_instances.is_empty())
    }

    /// Returns whether the recent faults affect neither `hosts` nor the links between them.
    pub fn spares(&self, hosts: &[u16]) -> bool {
        hosts.iter().all(|host| !self.recent_instances.contains(host))
            && self.recent_faults.iter().all(|(fault, leader)| !may_affect(fault, *leader, hosts))
    }
}

/// Returns whether `fault`, which targets `leader`, may affect one of `hosts`, a link between them
/// or a link to their clients.
fn may_affect(fault: &Fault, leader: Option<u16>, hosts: &[u16]) -> bool {
    let includes = |nodes: &[u16]| hosts.iter().any(|host| nodes.contains(host));
    match (fault.kind, fault.kind.area()) {
        (FaultKind::NetHalves, _) => {
            includes(&fault.nodes) && !hosts.iter().all(|host| fault.nodes.contains(host))
        }
        (FaultKind::NetIsolateLeader, _) => leader.is_none_or(|leader| hosts.contains(&leader)),
        (FaultKind::NetBridge | FaultKind::NetRing | FaultKind::NetSwizzle, _) => true,
        (_, FaultArea::Network) => includes(&fault.nodes) && includes(&fault.peers),
        (_, FaultArea::Topology | FaultArea::Members) => true,
        _ => includes(&fault.nodes),
    }
}
