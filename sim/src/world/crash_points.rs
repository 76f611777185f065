//! Crash points: faults that pause, crash or partition an instance just after it sends a step of a
//! distributed commit or a bucket migration.
//!
//! Such a fault is armed when it starts and triggers on a later step. Its duration is measured from
//! the moment when it takes effect.

use super::power_loss::power_loss_for;
use super::{SimEvent, World};
use crate::faults::FaultKind;
use crate::faults::cross_shard::SKIPPED_STEPS_BOUND;
use crate::plan::Fault;

/// A pending fault that pauses, crashes or partitions an instance just after it sends a message of
/// a distributed commit or a bucket migration.
#[derive(Clone, Copy, Debug)]
pub struct CrashPoint {
    fault: u32,
    /// The number of commit or migration messages that the instance may still send before the one
    /// that triggers the fault.
    steps_to_skip: u64,
    /// Whether the triggering step has been sent. The fault takes effect after a short delay.
    is_triggered: bool,
}

impl World<'_> {
    pub(super) fn arm_crash_point(&mut self, node: u16, index: u32, fault: &Fault) {
        let steps_to_skip = fault.amount % SKIPPED_STEPS_BOUND;
        let crash_point = CrashPoint { fault: index, steps_to_skip, is_triggered: false };
        self.hosts[usize::from(node)].crash_points.push(crash_point);
    }

    /// Makes the fault at `index` in the plan, whose step has been sent, take effect on `host` at
    /// `at_ns`.
    pub(super) fn schedule_crash_point(&mut self, host: u16, index: u32, at_ns: u64) {
        let crash_point = CrashPoint { fault: index, steps_to_skip: 0, is_triggered: true };
        self.hosts[usize::from(host)].crash_points.push(crash_point);
        self.queue.push(at_ns, SimEvent::CrashPoint { host, fault: index });
    }

    /// Cancels the fault at `index` in the plan, which is waiting for `node` to send a commit or
    /// migration message. Returns `false` if it has already taken effect.
    pub(super) fn disarm_crash_point(&mut self, node: u16, index: u32) -> bool {
        let crash_points = &mut self.hosts[usize::from(node)].crash_points;
        let at = crash_points.iter().position(|crash_point| crash_point.fault == index);
        at.map(|at| crash_points.remove(at)).is_some()
    }

    /// Counts a commit or migration message that `host` sent at `at_ns` toward the first fault that
    /// is waiting for one, and schedules that fault if it has no more messages to skip.
    pub(super) fn on_protocol_step(&mut self, host: u16, at_ns: u64) {
        if self.phase.is_after_chaos() {
            return;
        }
        let crash_points = &mut self.hosts[usize::from(host)].crash_points;
        let Some(crash_point) =
            crash_points.iter_mut().find(|crash_point| !crash_point.is_triggered)
        else {
            return;
        };
        if crash_point.steps_to_skip > 0 {
            crash_point.steps_to_skip -= 1;
            return;
        }
        crash_point.is_triggered = true;
        let fault = crash_point.fault;
        let delay_ms = self.plan.faults[fault as usize].amount / SKIPPED_STEPS_BOUND;
        let at_ns = at_ns + delay_ms * 1_000_000;
        self.queue.push(at_ns, SimEvent::CrashPoint { host, fault });
    }

    pub(super) fn fire_crash_point(&mut self, host: u16, index: u32) {
        if self.phase.is_after_chaos() || !self.disarm_crash_point(host, index) {
            return;
        }
        let fault = self.plan.faults[index as usize].clone();
        let machine = &mut self.hosts[usize::from(host)];
        let was_running = machine.is_running();
        match fault.kind {
            FaultKind::PauseAtStep | FaultKind::StepPause => machine.paused += 1,
            FaultKind::CutAtStep | FaultKind::StepPartition => {
                self.partition_replica_set(host, index)
            }
            _ => {
                machine.held_down += 1;
                // Cut the power, to check that the state behind the sent step was already durable.
                self.kill(host, Some(power_loss_for(&fault)));
            }
        }
        self.observe_disturbed(Some(host));
        self.coverage.record_if(was_running, fault.kind);
        self.log(format!("n{} reached a crash point: fault {index} triggers", host + 1));
        self.schedule_fault_end(index, &fault);
    }

    /// Converts the active fault `index` into a partition between the replica set of `host` and all
    /// other instances.
    fn partition_replica_set(&mut self, host: u16, index: u32) {
        let set_of = |node: u16| self.hosts[usize::from(node)].replica_set();
        let (nodes, peers) =
            (0..self.hosts.len() as u16).partition(|node| set_of(*node) == set_of(host));
        if let Some((_, fault, _)) =
            self.active_faults.iter_mut().find(|(active, ..)| *active == index)
        {
            *fault = Fault { kind: FaultKind::NetHalves, nodes, peers, amount: 0, ..fault.clone() };
        }
        self.apply_active_faults();
    }
}
