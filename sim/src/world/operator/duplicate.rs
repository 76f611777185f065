//! A process that is started from a copy of a running instance's disk, at another address.
//!
//! The cluster must never treat it as the instance: no member may send it a Raft message, and it
//! must not accept clients. That is promised only while the original can be heard, so the duplicate
//! exists only while no other fault disturbs the cluster. Its messages bypass the simulated
//! network.

use basalt_core::Msg;
use basalt_core::message::Body;
use basalt_core::runtime::{Effect, Event, PeerAddr};

use crate::basalt::Basalt;
use crate::check::Check;
use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::node::NodeConfig;
use crate::plan::Fault;
use crate::world::host::Process;
use crate::world::{SimEvent, World};

/// The interval between the turns of the duplicate, in nanoseconds.
const TURN_INTERVAL_NS: u64 = 2_000_000;

/// The process on the copied disk.
pub(super) struct Duplicate {
    node: Basalt,
    disk: Disk,
    address: PeerAddr,
    /// The host whose disk was copied.
    original: u16,
    /// Whether the duplicate can send to the original. Otherwise the peers must detect it.
    reaches_original: bool,
    inbox: Vec<Event<Msg>>,
}

impl World<'_> {
    /// Copies the disk of `original` and starts a process on it, unless the cluster is disturbed.
    /// With an odd `fault.amount`, that process cannot reach the original.
    pub(super) fn start_duplicate(&mut self, original: u16, fault: &Fault) {
        // A sole voter's copy could finalize an upgrade, which the format check would notice.
        if self.operator.duplicate.is_some() || self.upgrade.is_some() || !self.is_undisturbed() {
            return;
        }
        let machine = &self.hosts[usize::from(original)];
        let mut rng = self.root.fork(&format!("duplicate/{}", self.now_ns));
        let mut seed = [0; 32];
        rng.fill(&mut seed);
        let address = PeerAddr::new(format!("copy-{}:3301", self.now_ns));
        let config = NodeConfig { address: address.clone(), ..machine.config.clone() };
        self.operator.duplicate = Some(Duplicate {
            node: Basalt::boot(&config, seed),
            disk: machine.disk.copy(rng.fork("disk")),
            address,
            original,
            // An isolated copy of the only instance is a cluster of its own.
            reaches_original: fault.amount.is_multiple_of(2) || self.hosts.len() == 1,
            inbox: vec![Event::Boot],
        });
        self.coverage.record(FaultKind::ProcessCopied);
        self.duplicate_turn();
    }

    fn is_undisturbed(&self) -> bool {
        let is_healthy = |process: &Process| process.node.is_healthy();
        self.hosts
            .iter()
            .all(|host| !host.is_damaged && host.process.as_ref().is_some_and(is_healthy))
            && self.active_faults.iter().all(|(_, fault, _)| !fault.kind.may_cause_errors())
    }

    /// Runs a turn of the duplicate, and schedules the next one unless it has stopped.
    pub(in crate::world) fn duplicate_turn(&mut self) {
        let Some(mut duplicate) = self.operator.duplicate.take().filter(|_| self.is_undisturbed())
        else {
            return;
        };
        let Duplicate { node, disk, address, original, reaches_original, inbox } = &mut duplicate;
        let (now, mut effects) =
            (self.hosts[usize::from(*original)].clock.read(self.now_ns), Vec::new());
        for event in inbox.drain(..).chain([Event::Tick]) {
            node.instance.step(now, event, &mut effects);
        }
        node.instance.end_turn(now, &mut effects);
        if node.instance.accepts_clients() {
            self.fail(Check::Identity, format!("a copy of n{} accepts clients", *original + 1));
        }
        for effect in effects {
            match effect {
                Effect::Disk { op, operation } => {
                    inbox.push(Event::DiskDone { op, result: disk.execute_now(operation) });
                }
                Effect::Send { to, msg, .. } => {
                    let to = self.by_address.get(&to);
                    if let Some(to) = to.filter(|to| *reaches_original || *to != *original) {
                        self.deliver(to, Event::Peer { from: address.clone(), msg });
                    }
                }
                Effect::Stop(reason) => return self.log(format!("the copy stops: {reason:?}")),
                _ => {}
            }
        }
        self.operator.duplicate = Some(duplicate);
        self.queue.push(self.now_ns + TURN_INTERVAL_NS, SimEvent::DuplicateTurn);
    }

    /// Delivers `msg` from `host` to the duplicate, if that has the address `to`.
    pub(in crate::world) fn send_to_duplicate(&mut self, host: u16, to: &PeerAddr, msg: &Msg) {
        let Some(duplicate) = self.operator.duplicate.as_mut().filter(|copy| copy.address == *to)
        else {
            return;
        };
        let from = self.hosts[usize::from(host)].config.address.clone();
        duplicate.inbox.push(Event::Peer { from, msg: msg.clone() });
        if matches!(msg.body(), Body::Raft(_)) {
            let message = format!("n{} takes a copy for n{}", host + 1, duplicate.original + 1);
            self.fail(Check::Identity, message);
        }
    }
}
