//! The simulated network between instances: directed links with latency, loss and other faults.
//!
//! A link models the connection that one instance dials to another. It is idle, dialing or up.
//! Messages sent before it is up are queued, and are dropped if the dial fails. Each link has two
//! lanes and preserves order within a lane, unless a reordering fault is active. Frames carry a
//! checksum, so a corrupted frame resets the link and never reaches the state machine.
//!
//! ```text
//!   send ── cut? ── drop? ── clogged? ── bandwidth ── latency + jitter ── lane order ──► deliver
//! ```

use basalt_core::runtime::{Lane, Rng};
use bytes::Bytes;

use crate::faults::{FaultCounts, FaultKind};
use crate::plan::{Fault, ServerTimeouts, Topology};
use crate::queue::Queue;
use crate::world::SimEvent;

/// How long a link can be partitioned before its connection is considered dead, in nanoseconds.
pub const CUT_TIMEOUT_NS: u64 = 1_500_000_000;
/// How long a dial takes to fail when it gets no response, in nanoseconds.
const DIAL_TIMEOUT_NS: u64 = 1_000_000_000;
/// The shortest delay of a replayed message.
const REPLAY_NS_MIN: u64 = 500_000_000;
/// The longest delay of a replayed message, in leader wait timeouts. It exceeds the two timeouts
/// for which an instance remembers a commit decision.
const REPLAY_TIMEOUTS_MAX: u64 = 3;
const REPLAY_MS_MAX: u64 = 20_000;
const REDIAL_NS: u64 = 50_000_000;
/// The maximum number of messages queued on a dialing or clogged link. Further messages are
/// dropped.
const QUEUED_MAX: usize = 4_096;
/// The bandwidth of a healthy link, in bytes per second.
const BANDWIDTH: u64 = 1_000_000_000;
/// The maximum queuing delay on a bandwidth-limited link, in nanoseconds. It bounds the backlog
/// that remains when the limit is lifted.
const WIRE_WAIT_NS_MAX: u64 = 2_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkState {
    /// The link has not been dialed yet, or the sending process is down.
    Idle,
    Dialing,
    Up,
}

/// The combined effect of the active faults on one link.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct LinkFaults {
    cut: Option<FaultKind>,
    clogged: Option<FaultKind>,
    extra_ns: u64,
    jitter_ns: u64,
    drop_ppm: u32,
    duplicate_ppm: u32,
    replay_ppm: u32,
    reorder_ppm: u32,
    corrupt_ppm: u32,
    truncate_ppm: u32,
    bandwidth: Option<u64>,
}

struct Link {
    state: LinkState,
    /// A counter that increases whenever a connection is established or lost. Events from an
    /// earlier epoch are discarded.
    epoch: u32,
    /// Whether the process that accepted the connection has ended, so that nothing more arrives.
    is_orphaned: bool,
    waiting: Vec<(Lane, Bytes)>,
    clogged: Vec<(Lane, Bytes)>,
    last_arrival_ns: [u64; 2],
    wire_free_ns: u64,
    faults: LinkFaults,
    rng: Rng,
}

impl Link {
    /// Makes the link idle, and drops its queued messages and scheduled events.
    fn close(&mut self) {
        self.state = LinkState::Idle;
        self.epoch += 1;
        self.waiting.clear();
        self.clogged.clear();
    }
}

/// The corruption that a frame suffers in transit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameDamage {
    FlippedBit,
    Truncated,
}

/// A scheduled event on a link.
#[derive(Debug)]
pub enum LinkEvent {
    Deliver {
        bytes: Bytes,
        damage: Option<FrameDamage>,
    },
    DialDone,
    Redial,
    /// The peer's operating system reset the connection.
    Reset,
    CutTimeout,
}

/// The result of a link event, which the simulator passes on to the affected instance.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkOutcome {
    Nothing,
    Deliver {
        bytes: Bytes,
    },
    Up,
    Down,
    /// The receiver detected a checksum mismatch. `bytes` is the corrupted frame.
    Damaged {
        bytes: Bytes,
    },
}

/// All links between the instances of a cluster.
pub struct Network {
    nodes: usize,
    links: Vec<Link>,
    dc_of: Vec<u8>,
    latency_us: Vec<Vec<u64>>,
    latency_jump_ns: u64,
    replay_ns_max: u64,
    /// The instances whose links to each other are exempt from faults.
    healed: Vec<u16>,
    /// The arrival time of the last message duplicated by a `net.late-replay` fault.
    pub last_replay_ns: u64,
    /// The number of times that each kind of network fault took effect.
    pub coverage: FaultCounts,
}

impl Network {
    pub fn new(topology: &Topology, timeouts: ServerTimeouts, root: &Rng) -> Network {
        let nodes = topology.nodes.len();
        let link = |k: usize| Link {
            state: LinkState::Idle,
            epoch: 0,
            is_orphaned: false,
            waiting: Vec::new(),
            clogged: Vec::new(),
            last_arrival_ns: [0; 2],
            wire_free_ns: 0,
            faults: LinkFaults::default(),
            rng: root.fork(&format!("net/n{}->n{}", k / nodes + 1, k % nodes + 1)),
        };
        Network {
            nodes,
            links: (0..nodes * nodes).map(link).collect(),
            dc_of: topology.nodes.clone(),
            latency_us: topology.latency_us.clone(),
            latency_jump_ns: 0,
            replay_ns_max: (REPLAY_TIMEOUTS_MAX * timeouts.leader_wait_ms).min(REPLAY_MS_MAX)
                * 1_000_000,
            healed: Vec::new(),
            last_replay_ns: 0,
            coverage: FaultCounts::default(),
        }
    }

    /// Returns the source and destination nodes of `link`.
    pub fn endpoints(&self, link: u32) -> (u16, u16) {
        let link = link as usize;
        ((link / self.nodes) as u16, (link % self.nodes) as u16)
    }

    /// Returns the current one-way latency between two data centers in nanoseconds, without jitter.
    pub fn latency_ns(&self, from_dc: u8, to_dc: u8) -> u64 {
        let jump = if from_dc == to_dc { 0 } else { self.latency_jump_ns };
        self.latency_us[usize::from(from_dc)][usize::from(to_dc)] * 1_000 + jump
    }

    pub fn is_cut(&self, from: u16, to: u16) -> bool {
        self.links[self.index(from, to)].faults.cut.is_some()
    }

    /// Sends `bytes` on `lane` from instance `from` to instance `to`, scheduling the resulting
    /// events in `queue`. If the link is not up, buffers the message and dials the link if
    /// necessary.
    pub fn send(
        &mut self,
        now_ns: u64,
        from: u16,
        to: u16,
        lane: Lane,
        bytes: Bytes,
        queue: &mut Queue<SimEvent>,
    ) {
        let k = self.index(from, to);
        match self.links[k].state {
            LinkState::Up => self.transmit(k, now_ns, lane, bytes, queue),
            LinkState::Idle | LinkState::Dialing => {
                let link = &mut self.links[k];
                if link.waiting.len() < QUEUED_MAX {
                    link.waiting.push((lane, bytes));
                }
                if link.state == LinkState::Idle {
                    self.dial(k, now_ns, queue);
                }
            }
        }
    }

    /// Returns a number that identifies the connection from `from` to `to`, if that is up.
    pub fn epoch_if_up(&self, from: u16, to: u16) -> Option<u32> {
        let link = &self.links[self.index(from, to)];
        (link.state == LinkState::Up).then_some(link.epoch)
    }

    /// Handles an event that is due on `link`, schedules any further events in `queue`, and returns
    /// the outcome to report to the instance. The event is ignored if `epoch` belongs to an earlier
    /// connection. `receiver_alive` is whether the destination's process is running.
    pub fn handle_event(
        &mut self,
        now_ns: u64,
        link: u32,
        epoch: u32,
        event: LinkEvent,
        receiver_alive: bool,
        queue: &mut Queue<SimEvent>,
    ) -> LinkOutcome {
        let k = link as usize;
        if self.links[k].epoch != epoch {
            return LinkOutcome::Nothing;
        }
        match event {
            LinkEvent::Deliver { bytes, damage } => {
                self.arrive(k, now_ns, bytes, damage, receiver_alive, queue)
            }
            LinkEvent::DialDone => self.dial_done(k, now_ns, receiver_alive, queue),
            LinkEvent::Redial => {
                self.dial(k, now_ns, queue);
                LinkOutcome::Nothing
            }
            LinkEvent::Reset => self.break_link(k, now_ns, queue),
            LinkEvent::CutTimeout if self.links[k].faults.cut.is_some() => {
                self.break_link(k, now_ns, queue)
            }
            LinkEvent::CutTimeout => LinkOutcome::Nothing,
        }
    }

    /// Handles the exit of the process on `node` and drops the messages that it had in flight. Its
    /// peers see a reset after one network delay or, if the machine lost `power`, after a timeout.
    pub fn process_ended(
        &mut self,
        now_ns: u64,
        node: u16,
        power: bool,
        queue: &mut Queue<SimEvent>,
    ) {
        for other in 0..self.nodes as u16 {
            let own = self.index(node, other);
            self.links[own].close();
            let towards = self.index(other, node);
            if other != node && self.links[towards].state == LinkState::Up {
                self.links[towards].is_orphaned = true;
                let after_ns = if power { CUT_TIMEOUT_NS } else { self.base_ns(other, node) };
                self.schedule(towards, now_ns + after_ns, LinkEvent::Reset, queue);
            }
        }
    }

    /// Handles the start of a process on `node` at `now_ns` by scheduling, in `queue`, a reset of
    /// each connection that its peers still hold from before a power failure.
    pub fn process_started(&mut self, now_ns: u64, node: u16, queue: &mut Queue<SimEvent>) {
        for other in 0..self.nodes as u16 {
            let towards = self.index(other, node);
            if other != node && self.links[towards].state == LinkState::Up {
                let after_ns = self.base_ns(other, node);
                self.schedule(towards, now_ns + after_ns, LinkEvent::Reset, queue);
            }
        }
    }

    /// Closes all links to `node` because its address changed. Returns the peers whose links were
    /// up.
    pub fn forget_links_to(&mut self, node: u16) -> Vec<u16> {
        let mut linked = Vec::new();
        for other in (0..self.nodes as u16).filter(|other| *other != node) {
            let towards = self.index(other, node);
            let link = &mut self.links[towards];
            if link.state == LinkState::Up {
                linked.push(other);
            }
            link.close();
        }
        linked
    }

    /// Recomputes the effects of the `active` faults on every link. Each fault is paired with the
    /// leader that it targets, if any, which a `net.isolate-leader` fault cuts off.
    pub fn apply(
        &mut self,
        now_ns: u64,
        active: &[(Fault, Option<u16>)],
        queue: &mut Queue<SimEvent>,
    ) {
        self.latency_jump_ns = active
            .iter()
            .filter(|(fault, _)| fault.kind == FaultKind::DcLatency)
            .map(|(fault, _)| fault.amount * 1_000)
            .sum();
        for k in 0..self.links.len() {
            let (from, to) = self.endpoints(k as u32);
            let mut rules = LinkFaults::default();
            let is_healed = self.healed.contains(&from) && self.healed.contains(&to);
            for (fault, leader) in active.iter().filter(|_| !is_healed) {
                add_fault_effect(&mut rules, fault, *leader, from, to, self.nodes as u16);
            }
            let newly_cut = rules.cut.is_some() && self.links[k].faults.cut.is_none();
            self.links[k].faults = rules;
            if newly_cut && self.links[k].state == LinkState::Up {
                self.schedule(k, now_ns + CUT_TIMEOUT_NS, LinkEvent::CutTimeout, queue);
            }
            if self.links[k].faults.clogged.is_none() {
                self.unclog(k, now_ns, queue);
            }
        }
    }

    /// Exempts the links among `nodes` from all faults, starting with the next call to `apply`.
    pub fn heal_between(&mut self, nodes: &[u16]) {
        self.healed = nodes.to_vec();
    }

    /// Returns whether `fault` affects any link to or from one of `nodes`. `leader` is the instance
    /// to cut off if the fault isolates a leader.
    pub fn affects(&self, fault: &Fault, leader: Option<u16>, nodes: &[u16]) -> bool {
        (0..self.links.len()).map(|k| self.endpoints(k as u32)).any(|(from, to)| {
            let mut rules = LinkFaults::default();
            add_fault_effect(&mut rules, fault, leader, from, to, self.nodes as u16);
            (nodes.contains(&from) || nodes.contains(&to)) && rules != LinkFaults::default()
        })
    }

    fn unclog(&mut self, k: usize, now_ns: u64, queue: &mut Queue<SimEvent>) {
        for (lane, bytes) in std::mem::take(&mut self.links[k].clogged) {
            self.transmit(k, now_ns, lane, bytes, queue);
        }
    }

    fn dial(&mut self, k: usize, now_ns: u64, queue: &mut Queue<SimEvent>) {
        let (from, to) = self.endpoints(k as u32);
        self.links[k].state = LinkState::Dialing;
        let back = self.index(to, from);
        let cut = self.links[k].faults.cut.or(self.links[back].faults.cut).is_some();
        let round_trip_ns = self.base_ns(from, to) + self.base_ns(to, from);
        let after_ns = if cut { DIAL_TIMEOUT_NS } else { round_trip_ns };
        self.schedule(k, now_ns + after_ns, LinkEvent::DialDone, queue);
    }

    fn dial_done(
        &mut self,
        k: usize,
        now_ns: u64,
        receiver_alive: bool,
        queue: &mut Queue<SimEvent>,
    ) -> LinkOutcome {
        let (from, to) = self.endpoints(k as u32);
        let back = self.index(to, from);
        let cut = self.links[k].faults.cut.or(self.links[back].faults.cut).is_some();
        self.links[k].epoch += 1;
        if cut || !receiver_alive {
            // Drop the queued messages, and keep redialing for as long as the sender is running.
            self.links[k].waiting.clear();
            let after_ns = REDIAL_NS + self.links[k].rng.below(REDIAL_NS);
            self.schedule(k, now_ns + after_ns, LinkEvent::Redial, queue);
            return LinkOutcome::Nothing;
        }
        let link = &mut self.links[k];
        (link.state, link.is_orphaned) = (LinkState::Up, false);
        link.last_arrival_ns = [0; 2];
        for (lane, bytes) in std::mem::take(&mut link.waiting) {
            self.transmit(k, now_ns, lane, bytes, queue);
        }
        LinkOutcome::Up
    }

    fn break_link(&mut self, k: usize, now_ns: u64, queue: &mut Queue<SimEvent>) -> LinkOutcome {
        let link = &mut self.links[k];
        if link.state != LinkState::Up {
            return LinkOutcome::Nothing;
        }
        link.epoch += 1;
        link.clogged.clear();
        link.state = LinkState::Dialing;
        let after_ns = REDIAL_NS + link.rng.below(REDIAL_NS);
        self.schedule(k, now_ns + after_ns, LinkEvent::Redial, queue);
        LinkOutcome::Down
    }

    fn transmit(
        &mut self,
        k: usize,
        now_ns: u64,
        lane: Lane,
        bytes: Bytes,
        queue: &mut Queue<SimEvent>,
    ) {
        let (from, to) = self.endpoints(k as u32);
        let base_ns = self.base_ns(from, to);
        let jumped = self.latency_jump_ns > 0
            && self.dc_of[usize::from(from)] != self.dc_of[usize::from(to)];
        self.coverage.record_if(jumped, FaultKind::DcLatency);
        let (link, coverage) = (&mut self.links[k], &mut self.coverage);
        if let Some(kind) = link.faults.cut {
            coverage.record(kind);
            return;
        }
        if link.rng.chance(link.faults.drop_ppm) {
            coverage.record(FaultKind::NetDrop);
            return;
        }
        if let Some(kind) = link.faults.clogged {
            coverage.record(kind);
            if link.clogged.len() < QUEUED_MAX {
                link.clogged.push((lane, bytes));
            }
            return;
        }
        let rate = link.faults.bandwidth.unwrap_or(BANDWIDTH).max(1);
        let queued_ns = now_ns.max(link.wire_free_ns) + bytes.len() as u64 * 1_000_000_000 / rate;
        let sent_ns = queued_ns.min(now_ns + WIRE_WAIT_NS_MAX);
        link.wire_free_ns = sent_ns;
        let max_jitter_ns = base_ns / 8 + link.faults.jitter_ns;
        let mut arrival_ns =
            sent_ns + base_ns + link.faults.extra_ns + link.rng.below(max_jitter_ns + 1);
        coverage.record_if(link.faults.extra_ns > 0, FaultKind::NetDelay);
        coverage.record_if(link.faults.jitter_ns > 0, FaultKind::NetJitter);
        coverage.record_if(link.faults.bandwidth.is_some(), FaultKind::NetBandwidth);
        let damage = if link.rng.chance(link.faults.corrupt_ppm) {
            coverage.record(FaultKind::NetCorrupt);
            Some(FrameDamage::FlippedBit)
        } else if link.rng.chance(link.faults.truncate_ppm) {
            coverage.record(FaultKind::NetTruncate);
            Some(FrameDamage::Truncated)
        } else {
            None
        };
        if link.rng.chance(link.faults.reorder_ppm) {
            coverage.record(FaultKind::NetReorder);
            arrival_ns += link.rng.below(50_000_000);
        } else {
            let last_ns = &mut link.last_arrival_ns[lane as usize];
            arrival_ns = arrival_ns.max(*last_ns);
            *last_ns = arrival_ns;
        }
        let (mut duplicate_ns, mut replay_ns) = (None, None);
        if link.rng.chance(link.faults.duplicate_ppm) {
            coverage.record(FaultKind::NetDuplicate);
            duplicate_ns = Some(arrival_ns + link.rng.below(5_000_000));
        }
        if link.rng.chance(link.faults.replay_ppm) {
            coverage.record(FaultKind::NetLateReplay);
            replay_ns = Some(arrival_ns + link.rng.range(REPLAY_NS_MIN, self.replay_ns_max));
        }
        self.last_replay_ns = self.last_replay_ns.max(replay_ns.unwrap_or(0));
        for at_ns in [Some(arrival_ns), duplicate_ns, replay_ns].into_iter().flatten() {
            self.schedule(k, at_ns, LinkEvent::Deliver { bytes: bytes.clone(), damage }, queue);
        }
    }

    fn arrive(
        &mut self,
        k: usize,
        now_ns: u64,
        bytes: Bytes,
        damage: Option<FrameDamage>,
        receiver_alive: bool,
        queue: &mut Queue<SimEvent>,
    ) -> LinkOutcome {
        if let Some(kind) = self.links[k].faults.cut {
            self.coverage.record(kind);
            return LinkOutcome::Nothing;
        }
        if !receiver_alive || self.links[k].is_orphaned {
            return LinkOutcome::Nothing;
        }
        let Some(damage) = damage else { return LinkOutcome::Deliver { bytes } };
        let bytes = damaged(&bytes, damage, &mut self.links[k].rng);
        let (from, to) = self.endpoints(k as u32);
        let after_ns = self.base_ns(to, from);
        self.schedule(k, now_ns + after_ns, LinkEvent::Reset, queue);
        LinkOutcome::Damaged { bytes }
    }

    fn schedule(&self, k: usize, at_ns: u64, event: LinkEvent, queue: &mut Queue<SimEvent>) {
        let (link, epoch) = (k as u32, self.links[k].epoch);
        queue.push(at_ns, SimEvent::Link { link, epoch, event });
    }

    fn base_ns(&self, from: u16, to: u16) -> u64 {
        if from == to {
            return 1_000;
        }
        self.latency_ns(self.dc_of[usize::from(from)], self.dc_of[usize::from(to)])
    }

    fn index(&self, from: u16, to: u16) -> usize {
        usize::from(from) * self.nodes + usize::from(to)
    }
}

/// Returns a copy of the frame `bytes` that, depending on `damage`, has a random bit flipped or is
/// truncated at a random position.
pub fn damaged(bytes: &Bytes, damage: FrameDamage, rng: &mut Rng) -> Bytes {
    let mut copy = bytes.to_vec();
    if !copy.is_empty() {
        let at = rng.below(copy.len() as u64) as usize;
        match damage {
            FrameDamage::FlippedBit => copy[at] ^= 1 << rng.below(8),
            FrameDamage::Truncated => copy.truncate(at),
        }
    }
    Bytes::from(copy)
}

fn add_fault_effect(
    rules: &mut LinkFaults,
    fault: &Fault,
    leader: Option<u16>,
    from: u16,
    to: u16,
    nodes: u16,
) {
    let touches = |list: &[u16]| list.contains(&from) || list.contains(&to);
    let directed = from != to && fault.nodes.contains(&from) && fault.peers.contains(&to);
    let ppm = u32::try_from(fault.amount).unwrap_or(u32::MAX);
    match fault.kind {
        FaultKind::NetDelay if directed => rules.extra_ns += fault.amount * 1_000,
        FaultKind::NetJitter if directed => rules.jitter_ns += fault.amount * 1_000,
        FaultKind::NetReorder if directed => rules.reorder_ppm += ppm,
        FaultKind::NetDrop if directed => rules.drop_ppm += ppm,
        FaultKind::NetDuplicate if directed => rules.duplicate_ppm += ppm,
        FaultKind::NetLateReplay if directed => rules.replay_ppm += ppm,
        FaultKind::NetCorrupt if directed => rules.corrupt_ppm += ppm,
        FaultKind::NetTruncate if directed => rules.truncate_ppm += ppm,
        FaultKind::NetClog if directed => rules.clogged = Some(fault.kind),
        FaultKind::NetSwizzle if from != to && touches(&fault.nodes) => {
            rules.clogged = Some(fault.kind);
        }
        FaultKind::NetBandwidth if directed => {
            let here = rules.bandwidth.unwrap_or(u64::MAX);
            rules.bandwidth = Some(here.min(fault.amount));
        }
        _ if from != to && cuts(fault, leader, from, to, nodes) => rules.cut = Some(fault.kind),
        _ => {}
    }
}

/// Returns whether `fault` is a partition that blocks messages from `from` to `to` in a cluster of
/// `nodes` instances. `leader` is the instance to cut off if the fault isolates a leader.
pub fn cuts(fault: &Fault, leader: Option<u16>, from: u16, to: u16, nodes: u16) -> bool {
    let position = |node: u16| fault.nodes.iter().position(|n| *n == node);
    match fault.kind {
        FaultKind::NetOneWay => fault.nodes.contains(&from) && fault.peers.contains(&to),
        FaultKind::NetHalves => {
            let side = |node: u16| fault.nodes.contains(&node);
            side(from) != side(to)
        }
        FaultKind::NetIsolateLeader => {
            let alone = leader.or(fault.nodes.first().copied());
            alone == Some(from) || alone == Some(to)
        }
        FaultKind::NetBridge => {
            let side = |node: u16| position(node).filter(|p| *p > 0).map(|p| p % 2);
            matches!((side(from), side(to)), (Some(a), Some(b)) if a != b)
        }
        FaultKind::NetRing => {
            let (Some(a), Some(b)) = (position(from), position(to)) else { return false };
            let apart = a.abs_diff(b);
            // Each node reaches its nearest neighbors on both sides, which with itself form a
            // minimal majority.
            let reach = usize::from(nodes / 2).div_ceil(2);
            apart.min(usize::from(nodes) - apart) > reach
        }
        FaultKind::DcCut => fault.nodes.contains(&from) != fault.nodes.contains(&to),
        _ => false,
    }
}
