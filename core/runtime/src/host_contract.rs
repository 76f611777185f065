//! Checks a host against the guarantees documented on [`Event`] and [`Effect`].
//!
//! A [`Contract`] observes every event and effect of one process, whichever state machine it runs,
//! and reports the first event that a host must not send. Events that a host must send but omits
//! are detected by the conformance test instead.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{ConnId, OpId};

use super::effect::Effect;
use super::event::{Event, PeerAddr};
use super::time::{Mono, Now};

/// A checker that tracks the connections, links and pending requests between one process and its
/// host.
#[derive(Debug, Default)]
pub struct Contract {
    has_booted: bool,
    /// Whether the state machine emitted `Effect::Stop` in an earlier turn.
    has_stopped: bool,
    is_stopping: bool,
    last: Mono,
    /// The open connections, each with the number of written bytes not yet reported as flushed.
    open: BTreeMap<ConnId, usize>,
    closed: BTreeSet<ConnId>,
    /// Peers whose link is up.
    links: BTreeSet<PeerAddr>,
    disk: BTreeSet<OpId>,
    inspections: BTreeSet<u64>,
}

impl Contract {
    /// Returns the number of bytes written to `conn` that the host has not reported as flushed, or
    /// 0 if the connection is not open.
    pub fn unflushed_bytes(&self, conn: ConnId) -> usize {
        self.open.get(&conn).copied().unwrap_or(0)
    }

    pub fn is_up(&self, peer: &PeerAddr) -> bool {
        self.links.contains(peer)
    }

    /// Checks that `event`, delivered at time `now`, respects the host's guarantees, and records it
    /// for checking later events.
    ///
    /// # Errors
    /// Returns a description of the guarantee that the event violates.
    pub fn event<M>(&mut self, now: Now, event: &Event<M>) -> Result<(), String> {
        let before = std::mem::replace(&mut self.last, now.mono);
        ensure(now.mono >= before, || {
            format!("the clock went back from {before:?} to {:?}", now.mono)
        })?;
        ensure(!self.has_stopped, || "an event after the machine stopped".into())?;
        let is_boot = matches!(event, Event::Boot);
        ensure(is_boot != self.has_booted, || "`Boot` must come first, and only once".into())?;
        self.has_booted = true;
        match event {
            Event::Boot
            | Event::Tick
            | Event::Memory(_)
            | Event::TurnEnded(_)
            | Event::Shutdown
            | Event::Peer { .. } => Ok(()),
            Event::Accepted { conn, .. } => {
                let is_new = !self.closed.contains(conn) && self.open.insert(*conn, 0).is_none();
                ensure(is_new, || format!("{conn:?} was accepted twice"))
            }
            Event::Encrypted { conn, .. } => ensure(self.open.contains_key(conn), || {
                format!("`Encrypted` for {conn:?}, which is not open")
            }),
            Event::Bytes { conn, bytes } => {
                ensure(self.open.contains_key(conn), || {
                    format!("`Bytes` for {conn:?}, which is not open")
                })?;
                ensure(!bytes.is_empty(), || format!("empty `Bytes` for {conn:?}"))
            }
            Event::Flushed { conn, bytes } => {
                let Some(unflushed) = self.open.get_mut(conn) else {
                    return Err(format!("`Flushed` for {conn:?}, which is not open"));
                };
                let (written, flushed) = (*unflushed, *bytes);
                *unflushed = written.saturating_sub(flushed);
                ensure(flushed <= written, || {
                    format!("{conn:?} flushed {flushed} bytes with only {written} pending")
                })
            }
            Event::Closed { conn } => {
                self.closed.insert(*conn);
                ensure(self.open.remove(conn).is_some(), || {
                    format!("`Closed` for {conn:?}, which is not open")
                })
            }
            Event::LinkUp { peer } => ensure(self.links.insert(peer.clone()), || {
                format!("duplicate `LinkUp` for {}", peer.0)
            }),
            Event::LinkDown { peer } => ensure(self.links.remove(peer), || {
                format!("`LinkDown` for {}, which is not up", peer.0)
            }),
            Event::DiskDone { op, .. } => ensure(self.disk.remove(op), || {
                format!("`DiskDone` for {op:?}, which is not pending")
            }),
            Event::Plugin { .. } => Ok(()),
            Event::Inspect { request, .. } => ensure(self.inspections.insert(*request), || {
                format!("duplicate `Inspect` {request}")
            }),
        }
    }

    /// Records an effect that the instance emitted, so that later events, such as flush reports and
    /// disk completions, can be checked against it.
    pub fn effect<M>(&mut self, effect: &Effect<M>) {
        match effect {
            Effect::Write { conn, bytes } => {
                if let Some(unflushed) = self.open.get_mut(conn) {
                    *unflushed += bytes.len();
                }
            }
            Effect::Disk { op, .. } => {
                self.disk.insert(*op);
            }
            Effect::Stop(_) => self.is_stopping = true,
            _ => {}
        }
    }

    /// Records the end of the current turn. If the turn emitted `Effect::Stop`, any further event
    /// is a violation.
    pub fn end_turn(&mut self) {
        self.has_stopped = self.is_stopping;
    }
}

fn ensure(condition: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(violation()) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{ConnKind, StopReason, Wall};

    const CONN: ConnId = ConnId(1);

    fn now(at: u64) -> Now {
        Now { mono: Mono(at), wall: Wall(0) }
    }

    fn booted() -> Contract {
        let mut contract = Contract::default();
        contract.event::<()>(now(1), &Event::Boot).unwrap();
        let accepted =
            Event::<()>::Accepted { conn: CONN, kind: ConnKind::Admin, remote: "".into() };
        contract.event(now(1), &accepted).unwrap();
        contract.effect::<()>(&Effect::Write { conn: CONN, bytes: Bytes::from_static(b"abc") });
        contract
    }

    /// Checks that the checker accepts valid event sequences and reports the final event that
    /// violates a host guarantee.
    #[test]
    fn every_violation_is_reported() {
        let flushed = |bytes| Event::<()>::Flushed { conn: CONN, bytes };
        let bytes =
            |text: &'static [u8]| Event::Bytes { conn: CONN, bytes: Bytes::from_static(text) };
        let (closed, peer) = (Event::Closed { conn: CONN }, PeerAddr::new("a:1"));
        let (up, down) = (Event::LinkUp { peer: peer.clone() }, Event::LinkDown { peer });
        let accepted = || Event::Accepted { conn: CONN, kind: ConnKind::Admin, remote: "".into() };
        let inspect = || Event::Inspect { request: 1, subject: crate::Inspect::Health };
        let done = Event::DiskDone { op: OpId(1), result: Ok(crate::DiskOk::Done) };
        let cases: Vec<Vec<Event<()>>> = vec![
            vec![Event::Boot],
            vec![accepted()],
            vec![flushed(1), flushed(2), flushed(1)],
            vec![bytes(b"x"), bytes(b"")],
            vec![closed.clone(), bytes(b"x")],
            vec![closed.clone(), flushed(1)],
            vec![closed.clone(), closed.clone()],
            vec![closed, accepted()],
            vec![up.clone(), up.clone()],
            vec![up, down.clone(), down],
            vec![inspect(), inspect()],
            vec![done],
        ];
        for events in cases {
            let mut contract = booted();
            let (last, before) = events.split_last().unwrap();
            before.iter().for_each(|event| contract.event(now(2), event).unwrap());
            assert!(contract.event(now(2), last).is_err(), "{events:?}");
        }
        assert!(booted().event::<()>(now(0), &Event::Tick).is_err(), "time runs backwards");
        assert!(Contract::default().event::<()>(now(0), &Event::Tick).is_err(), "before `Boot`");
    }

    #[test]
    fn events_after_the_stop_turn_are_violations() {
        let mut contract = booted();
        contract.effect::<()>(&Effect::Stop(StopReason::Shutdown));
        contract.event::<()>(now(2), &Event::Tick).unwrap();
        contract.end_turn();
        assert!(contract.event::<()>(now(3), &Event::Tick).is_err());
    }
}
