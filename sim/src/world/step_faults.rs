//! Triggers [step faults](crate::faults::steps) on the messages that instances send.
//!
//! A step fault is armed when it starts. Once it triggers, its target is known, and it is replaced
//! in the list of active faults by the ordinary fault that has the same effect.

use basalt_core::Msg;

use super::power_loss::power_loss_for;
use super::{SimEvent, World};
use crate::basalt::Basalt;
use crate::faults::FaultKind;
use crate::faults::steps::{ProtocolStep, RpcMessage, StepTrigger};
use crate::plan::Fault;

/// A step fault that is waiting for its message.
#[derive(Clone, Copy, Debug)]
pub(super) struct ArmedStep {
    /// The index of the fault in the plan.
    fault: u32,
    trigger: StepTrigger,
}

/// A request whose response triggers the step fault at the index `fault` in the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WatchedCall {
    fault: u32,
    caller: u16,
    id: u64,
}

/// A message that an instance is sending.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transmission {
    pub from: u16,
    pub to: u16,
    pub at_ns: u64,
}

impl World<'_> {
    pub(super) fn arm_step_fault(&mut self, index: u32, fault: &Fault) {
        self.armed_steps.push(ArmedStep { fault: index, trigger: StepTrigger::of(fault) });
    }

    /// Triggers the first step fault that is waiting for `msg`, if any. Returns the time at which
    /// the message must arrive if the fault delays it.
    pub(super) fn trigger_step_fault(&mut self, sent: Transmission, msg: &Msg) -> Option<u64> {
        if self.armed_steps.is_empty() || self.phase.is_after_chaos() {
            return None;
        }
        let armed = self.take_armed_step(sent, Basalt::rpc_message(msg)?)?;
        self.fire(armed, sent)
    }

    /// Triggers the first chained fault that is waiting for `step`, which `host` has just taken.
    pub(super) fn trigger_chained_fault(&mut self, host: u16, step: ProtocolStep) {
        let waiting = self.armed_steps.iter().position(|armed| armed.trigger.step == step);
        let Some(at) = waiting.filter(|_| !self.phase.is_after_chaos()) else { return };
        let mut armed = self.armed_steps.remove(at);
        armed.trigger.on_response = false;
        let from = self.replica_peers(host).first().copied().unwrap_or(host);
        self.fire(armed, Transmission { from, to: host, at_ns: self.now_ns });
    }

    /// Lets `armed` take effect. Returns as [`World::trigger_step_fault`] does.
    fn fire(&mut self, armed: ArmedStep, sent: Transmission) -> Option<u64> {
        let ArmedStep { fault: index, trigger } = armed;
        let planned = self.plan.faults[index as usize].clone();
        let target = if trigger.hits_callee == trigger.on_response { sent.from } else { sent.to };
        self.log(format!("fault {index} triggers on n{}: {trigger:?}", target + 1));
        let (kind, nodes, peers) = match planned.kind {
            // A reordering with a probability of 0 names the link without affecting it.
            FaultKind::StepDelay => (FaultKind::NetReorder, vec![sent.from], vec![sent.to]),
            FaultKind::StepIsolate => {
                (FaultKind::NetOneWay, vec![target], self.replica_peers(target))
            }
            kind => {
                let at_ns = sent.at_ns + trigger.delay_ms * 1_000_000;
                if kind == FaultKind::StepPowerLoss {
                    // Stall the disk, so that nothing that the step causes becomes durable.
                    self.hosts[usize::from(target)].stalled_until_ns = at_ns + 1;
                    self.observe_disturbed(Some(target));
                    self.apply_active_faults();
                }
                self.queue.push(at_ns, SimEvent::StepFault { host: target, fault: index });
                return None;
            }
        };
        self.replace_step_fault(index, Fault { kind, nodes, peers, amount: 0, ..planned });
        let healing_ns = self.chaos_start_ns + self.plan.chaos_ms * 1_000_000;
        let arrives_ns = sent.at_ns + planned.for_ms? * 1_000_000;
        (planned.kind == FaultKind::StepDelay).then(|| arrives_ns.min(healing_ns).max(sent.at_ns))
    }

    /// Pauses, partitions or crashes `host` for the step fault `index`, whose delay has passed.
    pub(super) fn strike(&mut self, host: u16, index: u32) {
        if self.phase.is_after_chaos() {
            return;
        }
        let planned = &self.plan.faults[index as usize];
        let (mut nodes, mut peers) = (vec![host], Vec::new());
        let kind = match planned.kind {
            FaultKind::StepPause => {
                self.hosts[usize::from(host)].paused += 1;
                FaultKind::ProcessPause
            }
            FaultKind::StepPartition => {
                nodes.extend(self.replica_peers(host));
                peers.extend((0..self.hosts.len() as u16).filter(|node| !nodes.contains(node)));
                FaultKind::NetHalves
            }
            _ => {
                self.hosts[usize::from(host)].held_down += 1;
                self.kill(host, Some(power_loss_for(planned)));
                FaultKind::ProcessKill
            }
        };
        self.observe_disturbed(Some(host));
        self.log(format!("fault {index} strikes n{}", host + 1));
        self.replace_step_fault(index, Fault { kind, nodes, peers, amount: 0, ..*planned });
    }

    /// Replaces the step fault `index` with `effect`, whose duration starts now.
    fn replace_step_fault(&mut self, index: u32, effect: Fault) {
        self.coverage.record(self.plan.faults[index as usize].kind);
        self.schedule_fault_end(index, &effect);
        let active = self.active_faults.iter_mut().find(|(active, ..)| *active == index);
        active.expect("a step fault stays active until it has struck").1 = effect;
        self.apply_active_faults();
    }

    /// Disarms and returns the fault that `message` triggers. If a fault waits for the response to
    /// such a message, starts watching for that response instead.
    fn take_armed_step(&mut self, sent: Transmission, message: RpcMessage) -> Option<ArmedStep> {
        let at = match message {
            RpcMessage::Request { id, step } => {
                let at =
                    self.armed_steps.iter().position(|armed| armed.trigger.step.includes(step))?;
                let ArmedStep { fault, trigger } = self.armed_steps[at];
                if trigger.on_response {
                    self.watched_calls.push(WatchedCall { fault, caller: sent.from, id });
                    return None;
                }
                at
            }
            RpcMessage::Response { id } => {
                let is_answered = |call: &&WatchedCall| (call.caller, call.id) == (sent.to, id);
                let fault = self.watched_calls.iter().find(is_answered)?.fault;
                self.watched_calls.retain(|call| call.fault != fault);
                self.armed_steps.iter().position(|armed| armed.fault == fault)?
            }
        };
        Some(self.armed_steps.remove(at))
    }

    /// Returns the other members of the replica set of `host`.
    fn replica_peers(&self, host: u16) -> Vec<u16> {
        let mut members = self.members_of(self.hosts[usize::from(host)].replica_set());
        members.retain(|member| *member != host);
        members
    }
}
