//! Removals that could not finish, and that the cluster must therefore refuse.
//!
//! The operator asks for a removal whenever the simulator knows that it is unsafe and the ring's
//! leader has had time to learn that. The leader waits for new reports before it decides, so no
//! fault may begin or end in the meantime.

use basalt_core::base::{GroupId, SqlResult};
use basalt_core::message::Body;
use basalt_core::runtime::probe;

use super::capacity::FULL_PERCENT;
use super::probe::leads;
use crate::check::Check;
use crate::faults::{FaultArea, FaultKind};
use crate::feature::Feature;
use crate::plan::{Fault, Limit};
use crate::world::World;
use crate::world::host::Host;
use crate::world::phases::Phase;

/// The request ID of these commands, which no other command has.
pub(super) const REQUEST: u64 = 2;
/// The number of periods between reports after which the ring's leader must know of a condition.
const REPORT_PERIODS: u64 = 6;
/// The share of one memory limit, in percent, by which rows must exceed the room for them.
const MARGIN_PERCENT: u64 = 10;

/// The observations of earlier samples.
#[derive(Default)]
pub(super) struct Refusals {
    /// The current condition, and the time since which every sample has found it.
    observed: Option<(Condition, u64)>,
    /// The reason why the last command is unsafe.
    reason: &'static str,
}

/// A reason for a refusal. A restart or a new leader of the ring makes it a different condition.
#[derive(PartialEq, Eq)]
struct Condition {
    reason: &'static str,
    leader: u16,
    incarnations: u32,
}

impl World<'_> {
    /// Asks for the removal of a voter or a replica set that the cluster needs, if there is one.
    pub(super) fn try_unsafe_removal(&mut self) {
        let earlier = self.operator.refusals.observed.take();
        let notice_ms = REPORT_PERIODS * self.report_ms();
        // The cluster checks no removal during an upgrade, and other changes could make one safe.
        let is_checked = self.are_faults_stable_for(notice_ms)
            && self.upgrade.is_none()
            && !self.plan.has(Feature::Membership)
            && self.hosts.iter().all(|host| !host.is_damaged);
        let is_leader =
            |host: &&Host| host.is_healthy() && leads(host, |group| group == GroupId::RING);
        let leader = self.hosts.iter().find(is_leader).filter(|_| is_checked);
        let Some(leader) = leader.map(|host| host.config.node) else { return };
        let (command, reason) = if let Some(command) = self.expulsion_of_needed_voter() {
            (command, "operator: a voter is expelled although its quorum needs it")
        } else if let Some(command) = self.expulsion_without_room() {
            (command, "operator: a replica set is expelled although its rows fit nowhere")
        } else {
            return;
        };
        let incarnations = self.hosts.iter().map(|host| host.incarnation).sum();
        let condition = Condition { reason, leader, incarnations };
        let earlier = earlier.filter(|(earlier, _)| *earlier == condition);
        let since_ns = earlier.map_or(self.now_ns, |(_, since_ns)| since_ns);
        if self.now_ns < since_ns + notice_ms * 1_000_000 {
            self.operator.refusals.observed = Some((condition, since_ns));
            return;
        }
        self.operator.refusals.reason = reason;
        self.command(leader, |_| Some(command));
    }

    /// Returns whether the fault phase continues for `period_ms`, and no fault that can cause
    /// errors begins, strikes or ends until then.
    fn are_faults_stable_for(&self, period_ms: u64) -> bool {
        let now_ms = (self.now_ns - self.chaos_start_ns) / 1_000_000;
        let until_ms = now_ms + period_ms;
        let lasts = |fault: &Fault| {
            let is_harmless =
                !fault.kind.may_cause_errors() && fault.kind.area() != FaultArea::Protocol;
            is_harmless || fault.for_ms.is_none_or(|ms| fault.at_ms + ms > until_ms)
        };
        self.phase == Phase::Chaos
            && until_ms < self.plan.chaos_ms
            && self.deviations.armed.is_empty()
            && self.plan.scenario.is_none()
            && self.plan.faults.iter().all(|fault| !(now_ms..=until_ms).contains(&fault.at_ms))
            && self.active_faults.iter().all(|(_, fault, _)| lasts(fault))
    }

    /// Checks the `outcome` of the last unsafe command.
    pub(super) fn check_refusal(&mut self, outcome: &SqlResult<String>) {
        let reason = self.operator.refusals.reason;
        match outcome {
            Ok(reply) => self.fail(Check::Reports, format!("{reason}, and the reply is: {reply}")),
            Err(_) => probe::reached(reason),
        }
    }

    /// Returns the command that expels one of three voters, if another one is down and all other
    /// instances are healthy.
    fn expulsion_of_needed_voter(&self) -> Option<Body> {
        let [down] = self.hosts.iter().filter(|host| !host.is_healthy()).collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let is_cause =
            |fault: &Fault| !fault.kind.may_cause_errors() || fault.nodes == [down.config.node];
        if down.is_running()
            || down.held_down == 0
            || !self.active_faults.iter().all(|(_, fault, _)| is_cause(fault))
        {
            return None;
        }
        // If another instance has an alert, the quorum may seem lost, and a removal is allowed.
        let own = format!("instance {} ", self.operator.probe.names.get(&down.config.node)?);
        let is_of_other =
            |alert: &String| alert.starts_with("instance ") && !alert.starts_with(&own);
        if self.ring_alerts().iter().any(is_of_other) {
            return None;
        }
        let set = down.replica_set()?;
        let victim = self.hosts.iter().find(|host| {
            host.views.iter().any(|view| view.group == set && view.voters == 3 && !view.changing)
        })?;
        let uuid = victim.process.as_ref()?.node.instance.uuid()?;
        Some(Body::Expel { request: REQUEST, uuid, force: true })
    }

    /// Returns the command that expels the largest replica set, if the others surely lack the
    /// memory for its ballast.
    fn expulsion_without_room(&self) -> Option<Body> {
        let limit = self.plan.limits.get(&Limit::MemoryBytes)?;
        let is_settled = self.plan.has(Feature::Ballast)
            && self.is_only_short_of_room()
            && self.hosts.iter().all(Host::is_healthy)
            && self.active_faults.iter().all(|(_, fault, _)| fault.kind != FaultKind::DiskFull)
            && self.is_placement_settled();
        let sets = self.row_bytes();
        let (largest, bytes) = sets.iter().max_by_key(|(_, bytes)| **bytes)?;
        let others = sets.iter().filter(|(set, _)| *set != largest);
        let room = others.map(|(_, own)| (limit * FULL_PERCENT / 100).saturating_sub(*own));
        if !is_settled
            || sets.len() == 1
            || *bytes < room.sum::<u64>() + limit * MARGIN_PERCENT / 100
        {
            return None;
        }
        let member = self.hosts.iter().find(|host| host.replica_set() == Some(*largest))?;
        let name = member.process.as_ref()?.node.instance.replicaset_name()?;
        Some(Body::ExpelReplicaset { request: REQUEST, name, force: false })
    }
}
