//! Riders: requests and responses for which nobody waits, and which travel with the next message to
//! the same peer.
//!
//! The end of a transaction takes more messages than its work, because each participant is told to
//! forget it and acknowledges that. Each message wakes a thread, whereas a rider costs a few bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_runtime::{Mono, PeerAddr};

use crate::message::Body;

/// The longest that a rider waits for another message.
const DELAY_MAX: Duration = Duration::from_millis(5);
/// The number of riders for one peer at which they are sent without further delay.
const RIDERS_MAX: usize = 256;

/// The riders that wait for a message.
#[derive(Debug, Default)]
pub struct Riders {
    /// The riders for each peer, oldest first, with the time at which they must be sent.
    waiting: BTreeMap<PeerAddr, (Mono, Vec<Body>)>,
}

impl Riders {
    /// Queues `body`, a request or a response, for the peer `to`.
    pub fn push(&mut self, to: PeerAddr, body: Body, now: Mono) {
        assert!(body.is_rpc(), "only a request or a response can ride");
        let (due, bodies) = self.waiting.entry(to).or_insert((now + DELAY_MAX, Vec::new()));
        bodies.push(body);
        if bodies.len() >= RIDERS_MAX {
            *due = now;
        }
    }

    /// Removes and returns the riders for `to`.
    pub fn take(&mut self, to: &PeerAddr) -> Vec<Body> {
        self.waiting.remove(to).map(|(_, bodies)| bodies).unwrap_or_default()
    }

    /// Removes the newest rider of a peer whose riders are due at `now`, and returns it. Sending it
    /// takes the others along.
    pub fn take_due(&mut self, now: Mono) -> Option<(PeerAddr, Body)> {
        let (to, (_, bodies)) = self.waiting.iter_mut().find(|(_, (due, _))| *due <= now)?;
        Some((to.clone(), bodies.pop().expect("a peer is listed only while it has riders")))
    }

    /// Returns the earliest time at which riders are due.
    pub fn next_wake(&self) -> Mono {
        self.waiting.values().map(|(due, _)| *due).min().unwrap_or(Mono::NEVER)
    }
}
