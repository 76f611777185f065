//! Fires deviations at their [points](crate::faults::points).
//!
//! A deviation is armed when it starts. Once it fires, its target is known, and the ordinary fault
//! with the same effect enters the list of active faults.

use std::collections::BTreeMap;

use basalt_core::Msg;
use basalt_core::message::Body;
use basalt_core::runtime::{DiskOp, Lane};
use bytes::Bytes;

use super::director::WAIT_MS;
use super::power_loss::power_loss_for;
use super::{SimEvent, World};
use crate::basalt::Basalt;
use crate::faults::FaultKind;
use crate::faults::points::{self, DISK, Point, REPLY, Skipped};
use crate::plan::Fault;

/// The deviations of a run, and the points that they watch.
#[derive(Default)]
pub(super) struct Deviations {
    /// The plan index of each deviation that has not fired, in the order in which they started.
    pub armed: Vec<(u32, Skipped)>,
    /// The name of each unanswered request, by its sender and its ID.
    calls: BTreeMap<(u16, u64), String>,
    /// The frames that are held back, by the plan index of the deviation.
    held: BTreeMap<u32, HeldFrame>,
    /// The points of the fault phase so far, or `None` unless a scenario is running.
    pub points: Option<Vec<Point>>,
    frames: u32,
    pub fired: u32,
}

/// A step at which a deviation can fire.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transmission {
    pub from: u16,
    pub to: u16,
    pub at_ns: u64,
}

struct HeldFrame {
    sent: Transmission,
    lane: Lane,
    bytes: Bytes,
    /// The connection on which the frame was sent, or `None` if the link was being dialed.
    epoch: Option<u32>,
    sender_incarnation: u32,
}

/// One item of a frame.
struct Item {
    name: String,
    is_rpc: bool,
}

impl World<'_> {
    fn watches_points(&self) -> bool {
        let Deviations { armed, points, .. } = &self.deviations;
        (!armed.is_empty() || points.is_some()) && !self.phase.is_after_chaos()
    }

    /// Sends the frame `msg`, whose encoding is `bytes`, unless a deviation holds it back.
    pub(super) fn send_frame(&mut self, sent: Transmission, lane: Lane, msg: &Msg, bytes: Bytes) {
        let items = if self.watches_points() { self.items_of(sent, msg) } else { Vec::new() };
        let faults = &self.plan.faults;
        let holds = |index: &u32| {
            matches!(faults[*index as usize].kind, FaultKind::StepDelay | FaultKind::StepHold)
        };
        if let Some(index) = self.visit(sent, &items).filter(holds) {
            let epoch = self.network.epoch_if_up(sent.from, sent.to);
            let sender_incarnation = self.hosts[usize::from(sent.from)].incarnation;
            let frame = HeldFrame { sent, lane, bytes, epoch, sender_incarnation };
            self.deviations.held.insert(index, frame);
        } else {
            self.network.send(sent.at_ns, sent.from, sent.to, lane, bytes, &mut self.queue);
        }
    }

    /// Sends the frame that the deviation `index` has held, unless its connection has been lost.
    pub(super) fn release_frame(&mut self, index: u32) {
        let Some(frame) = self.deviations.held.remove(&index) else { return };
        let Transmission { from, to, at_ns } = frame.sent;
        if self.hosts[usize::from(from)].incarnation == frame.sender_incarnation
            && (frame.epoch.is_none() || frame.epoch == self.network.epoch_if_up(from, to))
        {
            let at_ns = at_ns.max(self.now_ns);
            self.network.send(at_ns, from, to, frame.lane, frame.bytes, &mut self.queue);
        }
    }

    fn items_of(&mut self, sent: Transmission, msg: &Msg) -> Vec<Item> {
        let (calls, mut items) = (&mut self.deviations.calls, Vec::new());
        Basalt::for_each_body(msg, &mut |body| {
            let mut add = |name| items.push(Item { name, is_rpc: body.is_rpc() });
            match body {
                Body::Raft(messages) => {
                    for (group, message) in messages {
                        add(points::raft_name(*group, message));
                    }
                }
                Body::Request(request) => {
                    let name = points::request_name(&request.kind);
                    calls.insert((sent.from, request.id), name.clone());
                    add(name);
                }
                Body::Response(response) => {
                    // The request is unknown if it was sent while nothing was watching.
                    let request = calls.remove(&(sent.to, response.id));
                    add(request.unwrap_or_else(|| "Request".to_owned()) + REPLY);
                }
                _ => add(points::variant(body)),
            }
        });
        items
    }

    /// Passes the point at which `host` issues `operation`. Returns whether the operation must fail.
    pub(super) fn visit_disk(&mut self, host: u16, at_ns: u64, operation: &DiskOp) -> bool {
        if !self.watches_points() || matches!(operation, DiskOp::Close { .. } | DiskOp::FreeSpace) {
            return false;
        }
        let item = Item { name: format!("{DISK}{}", points::variant(operation)), is_rpc: false };
        let fired = self.visit(Transmission { from: host, to: host, at_ns }, &[item]);
        fired
            .is_some_and(|index| self.plan.faults[index as usize].kind == FaultKind::DiskWriteError)
    }

    /// Passes the point `name` of `host`, which is neither a message nor a disk operation. Returns
    /// the kind of the deviation that has fired, if any.
    pub(super) fn visit_step(&mut self, host: u16, name: &str) -> Option<FaultKind> {
        if !self.watches_points() {
            return None;
        }
        // A fault during a recovery can also strike a replica on which that recovery depends.
        let is_recovery = [points::ELECTION, points::RESTART].contains(&name);
        let peer = self.replica_peers(host).first().copied().filter(|_| is_recovery);
        let sent = Transmission { from: host, to: peer.unwrap_or(host), at_ns: self.now_ns };
        let index = self.visit(sent, &[Item { name: name.to_owned(), is_rpc: false }])?;
        Some(self.plan.faults[index as usize].kind)
    }

    /// Records the points of one frame, and fires the first deviation that waits for one of them.
    /// Returns its index in the plan.
    fn visit(&mut self, sent: Transmission, items: &[Item]) -> Option<u32> {
        let mut due = None;
        self.deviations.frames += u32::from(!items.is_empty());
        for Item { name, is_rpc } in items {
            let idle_sessions = self.idle_sessions();
            let Deviations { armed, points, frames, .. } = &mut self.deviations;
            if let Some(points) = points {
                let (sender, recipient, frame) = (sent.from, sent.to, *frames);
                let name = name.clone();
                points.push(Point { name, sender, recipient, frame, idle_sessions });
            }
            // Every armed deviation counts the point, even if another one fires at it.
            for (index, skipped) in armed {
                let trigger = self.plan.faults[*index as usize].trigger.as_ref();
                if trigger.is_some_and(|trigger| trigger.fires_at(name, *is_rpc, skipped)) {
                    due.get_or_insert((*index, name));
                }
            }
        }
        let (index, name) = due?;
        self.deviations.armed.retain(|(armed, _)| *armed != index);
        self.deviations.fired += 1;
        self.fire(index, name, sent);
        Some(index)
    }

    fn fire(&mut self, index: u32, point: &str, sent: Transmission) {
        let planned = self.plan.faults[index as usize].clone();
        let hits_recipient = planned.trigger.as_ref().is_some_and(|trigger| trigger.hits_recipient);
        let target = if hits_recipient { sent.to } else { sent.from };
        let text = describe(&planned, point, sent, target);
        self.log(format!("fault {index} fires: {text}"));
        self.coverage.record(planned.kind);
        self.narrate_deviation(index, point, &text);
        let (ends, is_disk) = (vec![sent.from, sent.to], point.starts_with(DISK));
        let (kind, nodes, peers) = match planned.kind {
            // Faults with an amount of 0 name a link or a disk without affecting it.
            FaultKind::StepStall => {
                self.stall_disk(target, sent.at_ns + planned.for_ms.unwrap_or(0) * 1_000_000);
                (FaultKind::DiskSlow, vec![target], Vec::new())
            }
            // A disk completes its operations in order, so it is held until a session would wait.
            FaultKind::StepHold if is_disk => {
                self.stall_disk(target, sent.at_ns + WAIT_MS * 1_000_000);
                (FaultKind::DiskSlow, vec![target], Vec::new())
            }
            FaultKind::StepDelay | FaultKind::StepHold => {
                (FaultKind::NetReorder, vec![sent.from], vec![sent.to])
            }
            FaultKind::StepCut => (FaultKind::NetOneWay, ends.clone(), ends),
            FaultKind::StepMute => (FaultKind::NetOneWay, vec![target], self.replica_peers(target)),
            FaultKind::StepReset => (FaultKind::ClientReset, vec![target], Vec::new()),
            FaultKind::DiskWriteError => (planned.kind, vec![target], Vec::new()),
            kind => {
                // These strike after the current turn, or after a further `amount` of milliseconds.
                let at_ns = sent.at_ns + planned.amount * 1_000_000;
                if kind == FaultKind::StepPowerLoss {
                    // Nothing that the step causes may become durable.
                    self.stall_disk(target, at_ns + 1);
                }
                self.active_faults.push((index, planned, None));
                self.apply_active_faults();
                return self.queue.push(at_ns, SimEvent::Strike { host: target, fault: index });
            }
        };
        self.activate(index, kind, nodes, peers);
    }

    fn stall_disk(&mut self, host: u16, until_ns: u64) {
        let stalled_until_ns = &mut self.hosts[usize::from(host)].stalled_until_ns;
        *stalled_until_ns = until_ns.max(*stalled_until_ns);
        self.observe_disturbed(Some(host));
    }

    /// Pauses, partitions or crashes `host` for the deviation `index`, which has fired earlier.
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
            FaultKind::StepPowerLoss => {
                self.hosts[usize::from(host)].held_down += 1;
                self.kill(host, Some(power_loss_for(planned)));
                FaultKind::ProcessKill
            }
            kind => {
                if kind == FaultKind::StepPartition {
                    nodes.extend(self.replica_peers(host));
                }
                peers.extend((0..self.hosts.len() as u16).filter(|node| !nodes.contains(node)));
                FaultKind::NetHalves
            }
        };
        self.observe_disturbed(Some(host));
        self.active_faults.retain(|(active, ..)| *active != index);
        self.activate(index, kind, nodes, peers);
    }

    /// Starts the ordinary fault that is the effect of the deviation `index`.
    fn activate(&mut self, index: u32, kind: FaultKind, nodes: Vec<u16>, peers: Vec<u16>) {
        let Fault { at_ms, for_ms, .. } = self.plan.faults[index as usize];
        let effect = Fault { kind, at_ms, for_ms, nodes, peers, amount: 0, trigger: None };
        self.schedule_fault_end(index, &effect);
        self.active_faults.push((index, effect, None));
        self.apply_active_faults();
    }

    /// Returns the other members of the replica set of `host`.
    fn replica_peers(&self, host: u16) -> Vec<u16> {
        let mut members = self.members_of(self.hosts[usize::from(host)].replica_set());
        members.retain(|member| *member != host);
        members
    }
}

/// Describes the deviation `fault`, which strikes `target` at `point`, in one sentence.
fn describe(fault: &Fault, point: &str, sent: Transmission, target: u16) -> String {
    let [from, to, target] = [sent.from, sent.to, target].map(|host| format!("n{}", host + 1));
    let effect = match fault.kind {
        FaultKind::StepDelay => "the message is delayed".to_owned(),
        FaultKind::StepHold => "the step is held".to_owned(),
        FaultKind::StepCut => "their link is cut".to_owned(),
        FaultKind::StepIsolate => format!("{target} is cut off"),
        FaultKind::StepMute => format!("{target} cannot send to its replicas"),
        FaultKind::StepPartition => format!("the replica set of {target} is cut off"),
        FaultKind::StepPause => format!("{target} pauses"),
        FaultKind::StepStall => format!("the disk of {target} stalls"),
        FaultKind::StepPowerLoss if fault.amount > 0 => {
            format!("the disk of {target} stalls, and {target} then loses power")
        }
        FaultKind::StepPowerLoss => format!("{target} loses power"),
        FaultKind::StepReset => "the connection breaks".to_owned(),
        _ => "the operation fails".to_owned(),
    };
    if from == to {
        format!("at {point} on {from}, {effect}")
    } else {
        format!("at {point} from {from} to {to}, {effect}")
    }
}
