//! Power failure injection: when power is lost and which unsynced changes it destroys.
//!
//! Most of the time nothing is unsynced, so a power failure at a random moment loses nothing. Three
//! out of four power failures are therefore deferred until they can have an effect:
//!
//! ```text
//!   fault starts ──► a write is issued or about to become durable ──► power fails
//!        │    first wait for the fault's precondition (such as two pages to tear),  │
//!        │    then for any unsynced change                                          ▼
//!        └─── on timeout, power fails regardless                  off for the fault's duration
//! ```
//!
//! The fourth happens as soon as its fault starts. A power failure counts toward fault coverage
//! only if its precondition held.

use basalt_core::Msg;
use basalt_core::runtime::{DiskOp, Effect, OpenMode};

use super::{SimEvent, World};
use crate::disk::{NameSurvival, PowerLoss, TailLoss, TornWrite, Unsynced, WriteSurvival};
use crate::faults::{FaultArea, FaultKind};
use crate::plan::Fault;

/// A trigger that cuts a machine's power before a chosen disk operation or while changes are
/// unsynced.
#[derive(Clone, Copy, Debug)]
pub struct PowerTrigger {
    /// The index in the plan of the fault that armed this trigger.
    fault: u32,
    kind: FaultKind,
    condition: TriggerCondition,
    /// The number of matching operations to let through before triggering.
    effects_left: u64,
}

/// The condition on which a [`PowerTrigger`] fires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TriggerCondition {
    /// Before any disk operation.
    Any,
    /// Before an operation that creates, preallocates or renames a file, or syncs a directory.
    /// These are rare and brief, so a random trigger would miss them.
    Names,
    /// At the point `when` of a disk operation, if the disk has the kind of unsynced changes that
    /// the fault is meant to damage. From the time `anything_from_ns` on, any unsynced change is
    /// enough.
    Unsynced { when: IoPoint, anything_from_ns: u64 },
}

/// The point in a disk operation's lifetime at which a deferred power failure can happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoPoint {
    /// Just after an operation is issued.
    Issued,
    /// Just before a sync completes.
    BeforeSync,
}

impl TriggerCondition {
    /// Returns whether the trigger can fire before the given disk operation.
    pub fn matches(self, operation: &DiskOp) -> bool {
        match (self, operation) {
            (TriggerCondition::Any, _) | (TriggerCondition::Names, DiskOp::SyncDir { .. }) => true,
            (TriggerCondition::Names, DiskOp::Rename { .. } | DiskOp::Allocate { .. }) => true,
            (TriggerCondition::Names, DiskOp::Open { mode, .. }) => *mode == OpenMode::Create,
            _ => false,
        }
    }
}

/// One in this many power failures happens as soon as its fault starts.
const IMMEDIATE_EVERY: u64 = 4;
/// How long the disk stalls before a torn write fault, so that writes are batched into one that is
/// large enough to tear.
const BATCHING_STALL_MS: u64 = 500;

/// Returns how long a deferred power failure waits for unsynced changes. Data center outages wait
/// only briefly, to stay close to their planned time.
fn deferral_timeout_ms(kind: FaultKind) -> u64 {
    if kind.area() == FaultArea::Topology { 300 } else { 3_000 }
}

/// Returns whether this kind of fault is a power failure that can be deferred until changes are
/// unsynced.
pub(super) fn is_deferred_power_failure(kind: FaultKind) -> bool {
    kind.is_power_failure() && !matches!(kind, FaultKind::DiskLyingSync | FaultKind::ProcessKillIo)
}

impl World<'_> {
    pub(super) fn arm_power_trigger(&mut self, node: u16, index: u32, fault: &Fault) {
        // Use a smaller count for directory operations, which are about a hundred times rarer than
        // WAL appends.
        let (condition, effects_left) = if fault.amount.is_multiple_of(3) {
            (TriggerCondition::Names, fault.amount / 12)
        } else {
            (TriggerCondition::Any, fault.amount)
        };
        let trigger = PowerTrigger { fault: index, kind: fault.kind, condition, effects_left };
        self.hosts[usize::from(node)].power_trigger = Some(trigger);
    }

    /// Checks the power trigger of `host` before `effect` is executed. If it fires, cuts the power
    /// and returns `true`.
    pub(super) fn power_fails_before(&mut self, host: u16, effect: &Effect<Msg>) -> bool {
        let Effect::Disk { operation, .. } = effect else { return false };
        let machine = &mut self.hosts[usize::from(host)];
        let Some(trigger) = &mut machine.power_trigger else { return false };
        if !trigger.condition.matches(operation) {
            return false;
        }
        if trigger.effects_left > 0 {
            trigger.effects_left -= 1;
            return false;
        }
        self.coverage.record(trigger.kind);
        let name = machine.config.name.clone();
        self.log(format!("{name} loses power before {effect:?}").chars().take(160).collect());
        let loss =
            PowerLoss::generate(&mut self.root.fork(&format!("loss/{host}/{}", self.now_ns)));
        self.kill(host, Some(loss));
        true
    }

    /// Starts the power failure `fault`, which is at `index` in the plan, on `node`. Depending on
    /// `fault.amount`, power is cut now or once the disk has unsynced changes. It returns when the
    /// fault ends.
    pub(super) fn start_power_failure(&mut self, node: u16, index: u32, fault: &Fault) {
        self.hosts[usize::from(node)].pending_power_failures.push(index);
        if fault.amount.is_multiple_of(IMMEDIATE_EVERY) {
            self.cut_power(node, index);
            return;
        }
        let timeout_ns = deferral_timeout_ms(fault.kind) * 1_000_000;
        let draw = fault.amount / IMMEDIATE_EVERY;
        let when = if draw.is_multiple_of(2) { IoPoint::Issued } else { IoPoint::BeforeSync };
        let trigger = PowerTrigger {
            fault: index,
            kind: fault.kind,
            condition: TriggerCondition::Unsynced {
                when,
                anything_from_ns: self.now_ns + timeout_ns / 3 * 2,
            },
            effects_left: draw / 2 % 2,
        };
        self.hosts[usize::from(node)].power_trigger = Some(trigger);
        let at_ns = self.now_ns + timeout_ns;
        self.queue.push(at_ns, SimEvent::PowerFailureTimeout { host: node, fault: index });
    }

    /// Returns the simulated time until which the disk of `host` stalls, so that writes accumulate
    /// into one that is large enough for power failure `index` to tear. Returns 0 if the power has
    /// already failed.
    pub(super) fn batching_stall_end_ns(&self, host: u16, index: u32) -> u64 {
        let fault = &self.plan.faults[index as usize];
        let waits = self.hosts[usize::from(host)].pending_power_failures.contains(&index);
        let start_ns = self.chaos_start_ns + fault.at_ms * 1_000_000;
        if waits { start_ns + BATCHING_STALL_MS * 1_000_000 } else { 0 }
    }

    /// Checks the deferred power failure of `host` at `point`. If it fires, cuts the power and
    /// returns `true`.
    pub(super) fn power_fails_at(&mut self, host: u16, point: IoPoint) -> bool {
        let machine = &mut self.hosts[usize::from(host)];
        let Some(trigger) = &mut machine.power_trigger else { return false };
        let TriggerCondition::Unsynced { when, anything_from_ns } = trigger.condition else {
            return false;
        };
        if when != point {
            return false;
        }
        let unsynced = machine.disk.unsynced();
        let anything = self.now_ns >= anything_from_ns && unsynced.is_nonempty();
        if !anything && !precondition_holds(trigger.kind, unsynced) {
            return false;
        }
        if trigger.effects_left > 0 {
            trigger.effects_left -= 1;
            return false;
        }
        let fault = trigger.fault;
        self.cut_power(host, fault);
        true
    }

    /// Cuts the power of `host` if the power failure at index `fault` in the plan is still waiting
    /// for unsynced changes when its timeout expires.
    pub(super) fn on_power_failure_timeout(&mut self, host: u16, fault: u32) {
        if self.hosts[usize::from(host)].pending_power_failures.contains(&fault) {
            self.cut_power(host, fault);
        }
    }

    /// Triggers all power failures that are still deferred. After healing, only permanent ones
    /// remain.
    pub(super) fn force_pending_power_failures(&mut self) {
        for host in 0..self.hosts.len() as u16 {
            for fault in self.hosts[usize::from(host)].pending_power_failures.clone() {
                self.cut_power(host, fault);
            }
        }
    }

    /// Cuts the power of `node` for the fault at `index` in the plan, unless that has already
    /// happened. A data center power loss cuts all of its machines at once.
    fn cut_power(&mut self, node: u16, index: u32) {
        let fault = self.plan.faults[index as usize].clone();
        let together = fault.kind == FaultKind::DcPowerLoss;
        let nodes = if together { fault.nodes.clone() } else { vec![node] };
        for node in nodes {
            if !self.disarm_power_failure(node, index) {
                continue;
            }
            let machine = &mut self.hosts[usize::from(node)];
            machine.held_down += 1;
            let unsynced = machine.disk.unsynced();
            let is_dc_outage = fault.kind.area() == FaultArea::Topology && machine.is_running();
            self.coverage
                .record_if(is_dc_outage || precondition_holds(fault.kind, unsynced), fault.kind);
            self.log(format!("n{} loses power with {unsynced:?}", node + 1));
            self.kill(node, Some(power_loss_for(&fault)));
        }
        if self.hosts.iter().all(|host| !host.pending_power_failures.contains(&index)) {
            self.schedule_fault_end(index, &fault);
        }
    }

    /// Cancels the pending power failure of `node` for the fault at `index` in the plan. Returns
    /// `false` if it is no longer pending.
    pub(super) fn disarm_power_failure(&mut self, node: u16, index: u32) -> bool {
        let machine = &mut self.hosts[usize::from(node)];
        let at = machine.pending_power_failures.iter().position(|fault| *fault == index);
        machine.pending_power_failures.retain(|fault| *fault != index);
        machine.power_trigger.take_if(|trigger| trigger.fault == index);
        at.is_some()
    }
}

/// Returns whether the disk has the `unsynced` changes that a power failure of this `kind` is meant
/// to damage, such as a multi-sector write for a torn write.
pub fn precondition_holds(kind: FaultKind, unsynced: Unsynced) -> bool {
    match kind {
        FaultKind::DiskTornSector => unsynced.sectors > 1,
        FaultKind::DiskTornPages => unsynced.pages > 1,
        FaultKind::DiskReorder => unsynced.changes > 1,
        FaultKind::FileLostRename => unsynced.renames > 0,
        FaultKind::FileLostEntry => unsynced.names > 0,
        FaultKind::FileTruncatedTail | FaultKind::FileZeroTail => unsynced.has_grown,
        _ => unsynced.is_nonempty(),
    }
}

/// Returns the effect of this fault's power failure on unsynced data and directory entries.
pub(super) fn power_loss_for(fault: &Fault) -> PowerLoss {
    let prefix = PowerLoss {
        order: WriteSurvival::Prefix,
        tear: TornWrite::Whole,
        tail: TailLoss::AsWritten,
        names: NameSurvival::Prefix,
    };
    match fault.kind {
        FaultKind::DiskTornSector => PowerLoss { tear: TornWrite::Sectors, ..prefix },
        FaultKind::DiskTornPages => PowerLoss { tear: TornWrite::Pages, ..prefix },
        FaultKind::DiskReorder => {
            PowerLoss { order: WriteSurvival::Any, tear: TornWrite::Pages, ..prefix }
        }
        FaultKind::FileLostRename => PowerLoss { names: NameSurvival::LoseRenames, ..prefix },
        FaultKind::FileLostEntry => PowerLoss { names: NameSurvival::LoseEntries, ..prefix },
        FaultKind::FileTruncatedTail => PowerLoss { tail: TailLoss::Truncated, ..prefix },
        FaultKind::FileZeroTail => PowerLoss { tail: TailLoss::Zeroed, ..prefix },
        FaultKind::DiskLoseUnsynced | FaultKind::StepPowerLoss => prefix,
        // For other kinds, derive an arbitrary effect from the amount.
        _ => {
            let orders = [WriteSurvival::KeepAll, WriteSurvival::Prefix, WriteSurvival::Any];
            let tears = [TornWrite::Whole, TornWrite::Sectors, TornWrite::Pages];
            let k = fault.amount as usize;
            PowerLoss { order: orders[k % 3], tear: tears[k / 3 % 3], ..prefix }
        }
    }
}
