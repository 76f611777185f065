//! Requests in flight: whom each was sent to, and until when its answer counts.
//!
//! A request has three ends: the leader answered; nobody did anything (ask again, it is safe); or
//! nobody knows (the link broke or the time ran out after the request had left). Only the asker can
//! tell whether repeating an unknown one is harmless.
//!
//! A request is carried out at most once, however often it is delivered. Its receiver remembers what has arrived, but
//! only until it restarts, so a request also names the process it is for:
//!
//! ```text
//!   request for nobody  ──►               the first one after a link has come up
//!                       ◄──  "I am B"
//!   request for B       ──►  carried out
//!   request for B       ──►               a copy, after a restart
//!                       ◄──  "I am C"     outcome unknown, if the asker still waits
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::{Completion, Mono, PeerAddr, Resolver, Spawner};

use super::message::{BootId, Request, RequestKind, ResponseKind};

/// How a request ended.
#[derive(Debug)]
pub enum Answer {
    Response(ResponseKind),
    /// Certainly not carried out: nobody leads, or the time ran out before it was sent.
    NotDone,
    /// Sent, and perhaps carried out.
    Unknown,
}

#[derive(Debug)]
struct Waiting {
    to: InstanceId,
    group: GroupId,
    /// Whether it changes the catalog.
    is_change: bool,
    addressee: Addressee,
    deadline: Mono,
    resolver: Resolver<Answer>,
}

/// The process that a request names.
#[derive(Debug)]
enum Addressee {
    Named(BootId),
    /// None, so nobody has carried it out. It is kept to be sent again.
    Unnamed(Box<RequestKind>),
}

/// Requests that have left and not ended.
#[derive(Debug)]
pub struct Requests {
    waiting: BTreeMap<u64, Waiting>,
    next: u64,
    /// The process that each instance last said it is.
    boots: BTreeMap<InstanceId, BootId>,
}

/// Requests that arrived, so that a message delivered twice is carried out once.
///
/// Remembers the newest [`SEEN_MAX`] ids of each sender. Ids start at random in each life of a sender.
#[derive(Debug)]
pub struct Arrived {
    /// This process. It carries out only the requests that name it.
    pub boot: BootId,
    seen: BTreeMap<PeerAddr, (BTreeSet<u64>, VecDeque<u64>)>,
}

/// Ids remembered of a sender.
const SEEN_MAX: usize = 16_384;

impl Arrived {
    pub fn new(boot: BootId) -> Arrived {
        Arrived { boot, seen: BTreeMap::new() }
    }

    /// Whether request `id` of `from` arrives for the first time.
    pub fn is_new(&mut self, from: &PeerAddr, id: u64) -> bool {
        if !self.seen.contains_key(from) {
            self.seen.insert(from.clone(), Default::default());
        }
        let Some((ids, order)) = self.seen.get_mut(from) else { return true };
        if !ids.insert(id) {
            basalt_runtime::sometimes!("requests: one that arrived twice");
            return basalt_runtime::canary!(ExecuteTwice);
        }
        order.push_back(id);
        if order.len() > SEEN_MAX
            && let Some(oldest) = order.pop_front()
        {
            ids.remove(&oldest);
        }
        true
    }
}

impl Requests {
    /// `first` is drawn at random: a sender that restarted must not use ids again.
    pub fn new(first: u64) -> Requests {
        Requests { waiting: BTreeMap::new(), next: first >> 1, boots: BTreeMap::new() }
    }

    /// A new request to `to` as the leader of `group`: the message, and its end.
    pub fn open(
        &mut self,
        spawner: &Spawner,
        (to, group): (InstanceId, GroupId),
        what: RequestKind,
        deadline: Mono,
    ) -> (Request, Completion<Answer>) {
        self.next += 1;
        let (completion, resolver) = spawner.completion();
        let is_change = matches!(what, RequestKind::Ring { .. });
        let boot = self.boots.get(&to).copied();
        let addressee =
            boot.map_or_else(|| Addressee::Unnamed(Box::new(what.clone())), Addressee::Named);
        let waiting = Waiting { to, group, is_change, addressee, deadline, resolver };
        self.waiting.insert(self.next, waiting);
        (Request { id: self.next, boot, what }, completion)
    }

    /// Instance `from` has refused request `id` because its process is `boot`. Returns the request to send instead, if
    /// this one named no process. If it named another one, that may have carried it out: its outcome is unknown.
    pub fn readdress(&mut self, id: u64, from: InstanceId, boot: BootId) -> Option<Request> {
        let waiting = self.waiting.get_mut(&id).filter(|waiting| waiting.to == from)?;
        self.boots.insert(from, boot);
        match std::mem::replace(&mut waiting.addressee, Addressee::Named(boot)) {
            Addressee::Unnamed(what) => return Some(Request { id, boot: Some(boot), what: *what }),
            Addressee::Named(named) if named != boot => {
                basalt_runtime::sometimes!("requests: one for a process that has been replaced");
                self.end(id, Answer::Unknown);
            }
            // The refusal came twice.
            Addressee::Named(_) => {}
        }
        None
    }

    /// `peer` may be restarting: the next request asks which process it is.
    pub fn forget_boot(&mut self, peer: InstanceId) {
        self.boots.remove(&peer);
    }

    /// Nobody waits for request `id` any more; `false` if it has ended already.
    pub fn withdraw(&mut self, id: u64) -> bool {
        self.waiting.remove(&id).is_some()
    }

    /// Request `id` is being worked on by `from`: its end is waited for until `deadline` now.
    pub fn goes_on(&mut self, id: u64, from: InstanceId, deadline: Mono) {
        if let Some(waiting) = self.waiting.get_mut(&id)
            && waiting.to == from
        {
            waiting.deadline = waiting.deadline.max(deadline);
        }
    }

    /// The answer to request `id`; a late or foreign one is dropped.
    pub fn answered(&mut self, id: u64, from: InstanceId, response: ResponseKind) {
        if self.waiting.get(&id).is_some_and(|waiting| waiting.to == from) {
            self.end(id, Answer::Response(response));
        }
    }

    /// The way to `peer` broke: what was asked of it may or may not have arrived. Answers come another
    /// way, and one sent just before may still be read until `deadline`.
    pub fn link_down(&mut self, peer: InstanceId, deadline: Mono) {
        for waiting in self.waiting.values_mut().filter(|w| w.to == peer) {
            waiting.deadline = waiting.deadline.min(deadline);
        }
    }

    /// Somebody else leads `group` now: whoever was asked before has until `soon` to answer, or until `later`
    /// if it was asked for a change of the catalog.
    pub fn leader_changed(&mut self, group: GroupId, leader: InstanceId, soon: Mono, later: Mono) {
        for waiting in self.waiting.values_mut() {
            if waiting.group == group && waiting.to != leader {
                let deadline = if waiting.is_change { later } else { soon };
                waiting.deadline = waiting.deadline.min(deadline);
            }
        }
    }

    /// Ends what has waited too long.
    pub fn expire(&mut self, now: Mono) {
        let late: Vec<u64> =
            self.waiting.iter().filter(|(_, w)| w.deadline <= now).map(|(id, _)| *id).collect();
        for id in late {
            self.end_if_unnamed(id);
            self.end(id, Answer::Unknown);
        }
    }

    /// Ends request `id` as not done if it names no process yet, so that it is not sent again.
    pub fn end_if_unnamed(&mut self, id: u64) {
        let is_unnamed = |waiting: &Waiting| matches!(waiting.addressee, Addressee::Unnamed(_));
        if self.waiting.get(&id).is_some_and(is_unnamed) {
            self.end(id, Answer::NotDone);
        }
    }

    /// When [`Requests::expire`] should be called next.
    pub fn next_wake(&self) -> Mono {
        self.waiting.values().map(|w| w.deadline).min().unwrap_or(Mono::NEVER)
    }

    /// Requests without an answer.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    fn end(&mut self, id: u64, answer: Answer) {
        if let Some(waiting) = self.waiting.remove(&id) {
            waiting.resolver.resolve(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_arrives_twice_is_new_once() {
        let mut arrived = Arrived::new(BootId(1));
        let (a, b) = (PeerAddr::new("a:1"), PeerAddr::new("b:1"));
        assert!(arrived.is_new(&a, 7));
        assert!(arrived.is_new(&b, 7));
        assert!(!arrived.is_new(&a, 7));
        for id in 8..8 + SEEN_MAX as u64 {
            assert!(arrived.is_new(&a, id));
        }
        assert_eq!(arrived.seen[&a].0.len(), SEEN_MAX, "memory of a sender is bounded");
    }
}
