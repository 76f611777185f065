//! Who hears whom, and the detours round links that are broken for some only.
//!
//! A network may break so that everybody still reaches *somebody*: one way only, or between two
//! instances that a third still reaches. Raft elects around such a break, or does not, but a client
//! of the wrong instance waits for as long as it lasts. So every instance says now and then, to
//! every other, whom it hears, and passes on what others said of themselves:
//!
//! ```text
//!     n1 ◄────► n2      n3 says "I hear n2" and, as heard from n1, n1 says "I hear n2, not n3":
//!      ▲  ╲      ▲      what n3 has for n1 goes to n2, in an envelope, and n2 hands it on
//!      │   ✗     │
//!      ▼    ╲    ▼      (n3 cannot reach n1 itself, whether or not n1 reaches n3)
//!            n3 ─┘
//! ```
//! An envelope makes one stop only. What an instance said of itself counts for a few periods by its
//! listener's clock; with nothing known of a peer (it is new, or down) messages go straight to it.
//! The same words say where each is reached, for those that have lost it ([`discovery`](super::discovery)).
//! A late or lost word costs a detour or a retry, never an answer: Raft and requests do not care how
//! a message travelled, nor in which order.
//!
//! Partial connectivity stops leader-based replication that has no such layer; see Ng, Haridi and
//! Carbone, "Omni-Paxos: Breaking the Barriers of Partial Connectivity" (2023).

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::InstanceId;
use basalt_runtime::{Effect, Lane, Mono, PeerAddr};

use super::inflight::NOTICE_PERIOD;
use super::message::{Body, Envelope, Hello, Msg};
use crate::state::State;

/// Silence of this many periods means that one instance does not hear another.
const SILENT_PERIODS: u32 = 4;
/// How long a request may go on without a word of it where the link is broken: either side may have missed the detour.
/// Whoever works on a request says so more often.
const LOST_PATIENCE: Duration = NOTICE_PERIOD.saturating_mul(3);

impl State {
    /// Says whom this instance hears, when it is time, and looks for detours.
    pub fn reach_advance(&mut self) {
        let (me, now) = (self.me(), self.now.mono);
        if now < self.reach.next_hello || me == InstanceId(0) {
            return;
        }
        let period: Duration = self.config.times.report;
        self.reach.next_hello = now + period;
        let window = (period * SILENT_PERIODS).as_nanos() as u64;
        self.reach.forget_before(Mono(now.0.saturating_sub(window)));
        self.warn_without_leader();
        let others = self.other_members();
        if others.is_empty() {
            return;
        }
        let hello = self.reach.hello(me, &self.config.address, now);
        for (_, address) in &others {
            let msg = Msg { cluster: self.cluster_tag(), body: Body::Hello(hello.clone()) };
            self.effects.push(Effect::Send { to: address.clone(), lane: Lane::Fast, msg });
        }
        let detour = |(id, address): &(InstanceId, PeerAddr)| {
            let stop = self.reach.stop_on_the_way(me, *id)?;
            let (_, via) = others.iter().find(|(other, _)| *other == stop)?;
            Some((address.clone(), via.clone()))
        };
        let detours: BTreeMap<_, _> = others.iter().filter_map(detour).collect();
        for (id, address) in &others {
            if detours.contains_key(address) || self.reach.detours.contains_key(address) {
                self.requests.link_down(*id, now + LOST_PATIENCE);
            }
        }
        if detours != self.reach.detours {
            if detours.is_empty() {
                tracing::info!("no instance is reached by a detour any more");
            } else {
                tracing::info!(?detours, "instances without a direct link are reached by a detour");
            }
            self.reach.detours = detours;
        }
    }

    /// The other members of the cluster and where they are reached.
    fn other_members(&self) -> Vec<(InstanceId, PeerAddr)> {
        let Some(ring) = &self.ring else { return Vec::new() };
        let members = ring.state.instances.values().filter(|i| i.is_member() && i.id != self.me());
        members.filter_map(|i| Some((i.id, self.address_of(i.id)?))).collect()
    }

    pub fn hello_arrived(&mut self, from: PeerAddr, hello: Hello) {
        if !self.is_member(hello.from, &from) {
            return;
        }
        self.learned(hello.from, &from);
        let (me, now) = (self.me(), self.now.mono);
        for (id, address) in self.reach.told(me, now, hello) {
            let known = self.ring.as_ref().and_then(|ring| ring.state.instances.get(&id));
            if known.is_some_and(|instance| instance.is_member()) {
                self.learned(id, &address);
            }
        }
    }

    /// Takes an envelope: opens it if it is for this instance, else hands it on to the member that
    /// it is for.
    pub fn envelope_arrived(&mut self, envelope: Envelope) -> Option<(PeerAddr, Msg)> {
        if envelope.to != self.config.address {
            let to = PeerAddr::new(envelope.to.as_str());
            if self.instance_at(&to).is_some() {
                basalt_runtime::sometimes!("reach: an envelope handed on");
                let lane = envelope.lane;
                let msg = Msg { cluster: self.cluster_tag(), body: Body::Envelope(envelope) };
                self.effects.push(Effect::Send { to, lane, msg });
            }
            return None;
        }
        match Msg::decode(envelope.message) {
            Ok(Msg { body: Body::Envelope(_) | Body::Hello(_), .. }) => None,
            Ok(msg) => Some((PeerAddr::new(envelope.from.as_str()), msg)),
            Err(error) => {
                tracing::warn!(%error, from = envelope.from, "message in an envelope dropped");
                None
            }
        }
    }
}
