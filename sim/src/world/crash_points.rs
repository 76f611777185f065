//! Crash points: faults that pause, crash or partition an instance just after it sends a step of a
//! distributed commit or a bucket migration.
//!
//! Such a fault is armed when it starts and triggers on a later step. Its duration is measured from
//! the moment when it takes effect.

use basalt_core::base::GroupId;

use super::power_loss::loss_of;
use super::{Happening, World};
use crate::faults::Kind;
use crate::faults::cross_shard::STEPS_PASSED;
use crate::node::Node;
use crate::plan::Fault;

/// An armed crash point on one instance.
#[derive(Clone, Copy, Debug)]
pub struct StepTrap {
    fault: u32,
    /// The number of steps still to skip before triggering.
    passes: u64,
    /// Whether the triggering step has been sent. The fault takes effect after a short delay.
    is_sprung: bool,
}

impl<N: Node> World<'_, N> {
    pub(super) fn lay_step_trap(&mut self, node: u16, index: u32, fault: &Fault) {
        let passes = fault.amount % STEPS_PASSED;
        let trap = StepTrap { fault: index, passes, is_sprung: false };
        self.hosts[usize::from(node)].step_traps.push(trap);
    }

    /// Disarms crash point `index` on `node`. Returns `false` if it has already taken effect.
    pub(super) fn take_step_trap(&mut self, node: u16, index: u32) -> bool {
        let traps = &mut self.hosts[usize::from(node)].step_traps;
        let at = traps.iter().position(|trap| trap.fault == index);
        at.map(|at| traps.remove(at)).is_some()
    }

    /// Handles a protocol step sent by `host` at `at_ns`, which may trigger its first armed crash
    /// point.
    pub(super) fn step_said(&mut self, host: u16, at_ns: u64) {
        if self.phase.is_over_with_faults() {
            return;
        }
        let traps = &mut self.hosts[usize::from(host)].step_traps;
        let Some(trap) = traps.iter_mut().find(|trap| !trap.is_sprung) else { return };
        if trap.passes > 0 {
            trap.passes -= 1;
            return;
        }
        trap.is_sprung = true;
        let fault = trap.fault;
        let lives_on_ms = self.plan.faults[fault as usize].amount / STEPS_PASSED;
        let at_ns = at_ns + lives_on_ms * 1_000_000;
        self.queue.push(at_ns, Happening::StopsAtStep { host, fault });
    }

    pub(super) fn stops_at_step(&mut self, host: u16, index: u32) {
        if self.phase.is_over_with_faults() || !self.take_step_trap(host, index) {
            return;
        }
        let fault = self.plan.faults[index as usize].clone();
        let machine = &mut self.hosts[usize::from(host)];
        let ran = machine.is_running();
        match fault.kind {
            Kind::PauseAtStep => machine.paused += 1,
            Kind::CutAtStep => self.cut_off_replica_set(host, index),
            _ => {
                machine.held_down += 1;
                // Cut the power, to check that the state behind the sent step was already durable.
                self.kill(host, Some(loss_of(&fault)));
            }
        }
        self.struck.note_if(ran, fault.kind);
        self.tell(format!("n{} reached a crash point: fault {index} triggers", host + 1));
        self.fault_lasts(index, &fault);
    }

    /// Converts the active fault `index` into a partition between the replica set of `host` and all
    /// other instances.
    fn cut_off_replica_set(&mut self, host: u16, index: u32) {
        // A stopped instance counts as a member of the groups that it last belonged to.
        let set_of = |node: u16| {
            let electorates = self.hosts[usize::from(node)].electorates();
            electorates.into_iter().map(|(group, _)| group).find(|group| *group != GroupId::RING)
        };
        let (nodes, peers) =
            (0..self.hosts.len() as u16).partition(|node| set_of(*node) == set_of(host));
        if let Some((_, fault, _)) = self.active.iter_mut().find(|(active, ..)| *active == index) {
            *fault = Fault { kind: Kind::NetHalves, nodes, peers, amount: 0, ..fault.clone() };
        }
        self.active_changed();
    }
}
