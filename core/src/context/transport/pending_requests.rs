//! Tracking of outgoing RPCs, and deduplication of incoming ones.
//!
//! A request ends with a response, as definitely not executed (safe to retry), or with an unknown
//! outcome, if the link failed or the deadline passed after it was sent. Only the caller knows
//! whether a request with an unknown outcome is safe to retry.
//!
//! A request is executed at most once, however often it is delivered. The recipient remembers
//! recent request IDs, but only until it restarts, so a request also carries the boot ID of the
//! process that it is meant for:
//!
//! ```text
//!   request, no boot ID  ──►               the first request after a link comes up
//!                        ◄──  "I am B"
//!   request for B        ──►  executed
//!   request for B        ──►               a duplicate, delivered after a restart
//!                        ◄──  "I am C"     outcome unknown, if the caller is still waiting
//! ```
//!
//! A message can be lost while its link stays up, for example when a queue overflows. A request for
//! which [`RequestKind::is_retransmitted`] holds is therefore sent again under the same ID until it
//! ends. If the recipient has already responded, it repeats its response.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::sorted_map::SortedMap;
use basalt_runtime::{Completion, Mono, PeerAddr, Resolver, Spawner};
use basalt_shard::txn::receipts::WriteId;

use super::request_table::RequestTable;
use crate::foundations::message::{BootId, Execute, Request, RequestKind, Response, ResponseKind};

/// The outcome of an RPC.
#[derive(Debug)]
pub enum RpcOutcome {
    Response(ResponseKind),
    /// The request was definitely not executed, for example because no leader was reachable before
    /// the deadline.
    NotExecuted,
    /// The request was sent and may or may not have been executed.
    Unknown,
}

#[derive(Debug)]
struct PendingRequest {
    to: InstanceId,
    group: GroupId,
    /// Whether the request proposes a ring entry.
    is_ring_proposal: bool,
    /// Whether the request is a read on a follower, which another replica can take over.
    is_for_follower: bool,
    /// See [`RequestKind::survives_leader_change`].
    survives_leader_change: bool,
    addressee: Addressee,
    /// The statements that were sent without their [templates](super::statement_handles), and
    /// their ID if they are a `Write`.
    abbreviated: Option<(Arc<Execute>, Option<WriteId>)>,
    /// Whether the caller has asked the recipient to stop the request.
    is_interrupted: bool,
    deadline: Mono,
    resolver: Resolver<RpcOutcome>,
}

/// The process to which a pending request is addressed.
#[derive(Debug)]
enum Addressee {
    Process(BootId),
    /// The request has no boot ID, so it cannot have been executed. It is kept for resending once
    /// the boot ID is known.
    Unaddressed(Box<RequestKind>),
}

/// The outgoing requests that are awaiting a response.
#[derive(Debug)]
pub struct PendingRequests {
    waiting: RequestTable<PendingRequest>,
    next: u64,
    /// The last boot ID that each peer reported.
    boots: SortedMap<InstanceId, BootId>,
    /// The requests to retransmit, each with the time at which it was first sent. Those that have
    /// ended are removed at `resend_at`.
    copies: BTreeMap<u64, (Mono, Box<RequestKind>)>,
    /// The time at which to retransmit requests, and to ask again for missing boot IDs.
    resend_at: Mono,
    /// A time that is not after any deadline in `waiting`, so that most turns need not search them.
    expires_at: Mono,
}

/// The interval at which a request is retransmitted or a boot ID is requested. A restarting peer
/// can receive a request before it is able to respond.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// The size of the largest request that is retransmitted. A larger one is more likely slow than
/// lost, and its copies would congest the link.
const RETRANSMITTED_BYTES_MAX: usize = 16 << 10;

/// The deduplication state for incoming requests, which ensures at-most-once execution.
///
/// It holds the latest [`DEDUP_WINDOW`] request IDs of each sender. A sender starts its IDs at a
/// random value after each restart.
#[derive(Debug)]
pub struct RequestDedup {
    /// This process's boot ID. Only requests that carry it are executed.
    pub(super) boot: BootId,
    seen: SortedMap<PeerAddr, SeenIds>,
    /// The latest responses to requests that their callers retransmit, oldest first.
    responses: VecDeque<(PeerAddr, Response)>,
}

/// The number of responses kept for repeating. The caller of an older one times out if it was lost.
const RESPONSES_MAX: usize = 64;

/// The number of request IDs remembered per sender.
pub const DEDUP_WINDOW: usize = 16_384;
/// The number of a sender's processes whose request IDs are remembered.
const DEDUP_PROCESSES_MAX: usize = 4;
/// The distance between two request IDs from which on they belong to different processes.
const PROCESS_ID_DISTANCE: u64 = 1 << 40;

/// The highest request IDs of each recent process of one sender, in ascending order. The process
/// that has sent the latest request is first. No list is empty.
#[derive(Debug, Default)]
struct SeenIds(Vec<VecDeque<u64>>);

impl SeenIds {
    /// Adds `id`, and returns whether it is new. IDs nearly always arrive in order, and are
    /// appended.
    fn insert(&mut self, id: u64) -> bool {
        let is_near = |last: &u64| last.abs_diff(id) < PROCESS_ID_DISTANCE;
        match self.0.iter().position(|ids| ids.back().is_some_and(is_near)) {
            Some(0) => {}
            Some(position) => self.0[..=position].rotate_right(1),
            None => {
                self.0.truncate(DEDUP_PROCESSES_MAX - 1);
                self.0.insert(0, VecDeque::new());
            }
        }
        let ids = &mut self.0[0];
        if ids.back().is_none_or(|last| *last < id) {
            if ids.len() == DEDUP_WINDOW {
                ids.pop_front();
            }
            ids.push_back(id);
            return true;
        }
        let Err(position) = ids.binary_search(&id) else { return false };
        if ids.len() < DEDUP_WINDOW {
            ids.insert(position, id);
        } else if position > 0 {
            ids.pop_front();
            ids.insert(position - 1, id);
        }
        true
    }
}

impl RequestDedup {
    pub fn new(boot: BootId) -> RequestDedup {
        RequestDedup { boot, seen: SortedMap::default(), responses: VecDeque::new() }
    }

    /// Keeps the response `kind` to the request `id` from `caller`, which may be retransmitted.
    #[cold]
    pub fn keep_response(&mut self, caller: &PeerAddr, id: u64, kind: &ResponseKind) {
        if self.responses.len() == RESPONSES_MAX {
            self.responses.pop_front();
        }
        self.responses.push_back((caller.clone(), Response { id, kind: kind.clone() }));
    }

    /// Returns the response to the request `id` from `caller`, or `None` if the request is still
    /// running or its response is not kept.
    #[cold]
    pub fn kept_response(&self, caller: &PeerAddr, id: u64) -> Option<ResponseKind> {
        let kept = self.responses.iter().find(|(to, response)| response.id == id && to == caller);
        kept.map(|(_, response)| response.kind.clone())
    }

    /// Records the request `id` from `from`, and returns whether this is its first delivery.
    pub fn is_new(&mut self, from: &PeerAddr, id: u64) -> bool {
        let is_new = match self.seen.get_mut(from) {
            Some(seen) => seen.insert(id),
            None => self.seen.get_or_insert_with(from.clone(), SeenIds::default).insert(id),
        };
        if !is_new {
            basalt_runtime::sometimes!("requests: duplicate delivery");
        }
        is_new
    }

    /// Returns the boot ID that a request must carry for this process to execute it.
    pub fn boot(&self) -> BootId {
        self.boot
    }
}

impl PendingRequests {
    /// Creates an empty set of pending requests, whose IDs count up from a value derived from
    /// `first`. That argument must be random, so that a restarted sender does not reuse request
    /// IDs.
    pub fn new(first: u64) -> PendingRequests {
        PendingRequests {
            waiting: RequestTable::default(),
            next: first >> 1,
            boots: SortedMap::default(),
            copies: BTreeMap::new(),
            resend_at: Mono::NEVER,
            expires_at: Mono::NEVER,
        }
    }

    /// Registers a request of `kind` to the instance `to` about the Raft group `group`, which times
    /// out at `deadline`. Returns the message to send and the completion for its outcome.
    pub fn open(
        &mut self,
        spawner: &Spawner,
        to: InstanceId,
        group: GroupId,
        kind: RequestKind,
        deadline: Mono,
    ) -> (Request, Completion<RpcOutcome>) {
        self.next += 1;
        let (completion, resolver) = spawner.completion();
        let is_ring_proposal = matches!(kind, RequestKind::Ring { .. });
        let is_for_follower = kind.is_for_follower();
        let survives_leader_change = kind.survives_leader_change();
        let boot = self.boots.get(&to).copied();
        let addressee =
            boot.map_or_else(|| Addressee::Unaddressed(Box::new(kind.clone())), Addressee::Process);
        let abbreviated = kind.forwarded().filter(|request| request.omits_templates);
        let abbreviated = abbreviated.map(|request| (request.clone(), kind.write_id()));
        let pending = PendingRequest {
            to,
            group,
            is_ring_proposal,
            is_for_follower,
            survives_leader_change,
            addressee,
            abbreviated,
            is_interrupted: false,
            deadline,
            resolver,
        };
        self.expires_at =
            if self.waiting.is_empty() { deadline } else { self.expires_at.min(deadline) };
        self.waiting.push(self.next, pending);
        (Request { id: self.next, boot, kind }, completion)
    }

    /// Handles the rejection of the request `id` by `from`, whose boot ID is `boot`. If the request
    /// had no boot ID, returns it readdressed for resending. If it had a different one, it ends
    /// with an unknown outcome, because the earlier process may have executed it.
    pub fn readdress(&mut self, id: u64, from: InstanceId, boot: BootId) -> Option<Request> {
        let pending = self.waiting.get_mut(id).filter(|pending| pending.to == from)?;
        self.boots.insert(from, boot);
        match std::mem::replace(&mut pending.addressee, Addressee::Process(boot)) {
            Addressee::Unaddressed(kind) => {
                return Some(Request { id, boot: Some(boot), kind: *kind });
            }
            Addressee::Process(named) if named != boot => {
                basalt_runtime::sometimes!("requests: recipient restarted");
                self.end(id, RpcOutcome::Unknown);
            }
            // A duplicate of a rejection that has already been handled.
            Addressee::Process(_) => {}
        }
        None
    }

    /// Returns the request `id` with its templates for resending, after `from` has reported that it
    /// does not know a handle. Returns `None` if the request has ended or was already resent.
    pub fn with_templates(&mut self, id: u64, from: InstanceId) -> Option<Request> {
        let pending = self.waiting.get_mut(id).filter(|pending| pending.to == from)?;
        let Addressee::Process(boot) = pending.addressee else { return None };
        let (mut request, write_id) = pending.abbreviated.take()?;
        let group = request.group;
        Arc::make_mut(&mut request).omits_templates = false;
        let mut kind = RequestKind::Execute(request);
        if let Some(id) = write_id {
            kind = RequestKind::Write { group, id, request: Box::new(kind) };
        }
        Some(Request { id, boot: Some(boot), kind })
    }

    /// Discards the boot ID of `peer`, which may be restarting, so that the next request fetches it
    /// again.
    pub fn forget_boot(&mut self, peer: InstanceId) {
        self.boots.remove(&peer);
    }

    /// Stops waiting for the request `id`. Returns `false` if it has already ended.
    pub fn cancel(&mut self, id: u64) -> bool {
        self.waiting.remove(id).is_some()
    }

    /// Extends the deadline of the request `id` after a keepalive from `from`.
    pub fn extend_deadline(&mut self, id: u64, from: InstanceId, deadline: Mono) {
        if let Some(pending) = self.waiting.get_mut(id)
            && pending.to == from
        {
            pending.deadline = pending.deadline.max(deadline);
        }
    }

    /// Completes the request `id` with `response`. A late response, or one from the wrong instance,
    /// is dropped.
    pub fn complete(&mut self, id: u64, from: InstanceId, response: ResponseKind) {
        if self.waiting.get(id).is_some_and(|pending| pending.to == from) {
            self.end(id, RpcOutcome::Response(response));
        }
    }

    /// Shortens the deadlines of the requests to `peer` to `deadline` after the link to it has
    /// failed. They do not fail at once, because responses use a separate connection and may still
    /// arrive.
    pub fn link_down(&mut self, peer: InstanceId, deadline: Mono) {
        for pending in self.waiting.values_mut().filter(|w| w.to == peer) {
            pending.deadline = pending.deadline.min(deadline);
            self.expires_at = self.expires_at.min(deadline);
        }
    }

    /// Shortens the deadlines of the requests to former leaders of `group`: to `later` for ring
    /// proposals, and to `soon` for all others.
    pub fn leader_changed(&mut self, group: GroupId, leader: InstanceId, soon: Mono, later: Mono) {
        for pending in self.waiting.values_mut() {
            if pending.group == group && pending.to != leader && !pending.survives_leader_change {
                let deadline = if pending.is_ring_proposal { later } else { soon };
                pending.deadline = pending.deadline.min(deadline);
                self.expires_at = self.expires_at.min(deadline);
            }
        }
    }

    /// Shortens the deadlines of the reads on the followers for which `is_silent` holds to `now`.
    pub fn abandon_followers(&mut self, is_silent: impl Fn(InstanceId) -> bool, now: Mono) {
        for pending in self.waiting.values_mut().filter(|w| w.is_for_follower && is_silent(w.to)) {
            pending.deadline = pending.deadline.min(now);
            self.expires_at = self.expires_at.min(now);
        }
    }

    /// Ends the requests whose deadlines have passed.
    pub fn expire(&mut self, now: Mono) {
        if now < self.expires_at {
            return;
        }
        let expired: Vec<u64> =
            self.waiting.iter().filter(|(_, w)| w.deadline <= now).map(|(id, _)| id).collect();
        for id in expired {
            self.end_if_unaddressed(id);
            self.end(id, RpcOutcome::Unknown);
        }
        let deadlines = self.waiting.iter().map(|(_, pending)| pending.deadline);
        self.expires_at = deadlines.min().unwrap_or(Mono::NEVER);
    }

    /// Records that a request without a boot ID has been sent at `now`.
    pub fn expect_boot_id(&mut self, now: Mono) {
        self.resend_at = self.resend_at.min(now + RESEND_INTERVAL);
    }

    /// Keeps a copy of `request`, which is being sent at `now`, for retransmission.
    #[cold]
    pub fn keep_copy(&mut self, request: &Request, now: Mono) {
        self.copies.insert(request.id, (now, Box::new(request.kind.clone())));
        self.resend_at = self.resend_at.min(now + RESEND_INTERVAL);
    }

    /// Returns the retransmissions and the requests for boot IDs that are due, with their
    /// recipients.
    #[inline]
    pub fn due_resends(&mut self, now: Mono) -> Vec<(InstanceId, Request)> {
        if now >= self.resend_at { self.collect_resends(now) } else { Vec::new() }
    }

    #[cold]
    fn collect_resends(&mut self, now: Mono) -> Vec<(InstanceId, Request)> {
        self.copies.retain(|id, (_, kind)| {
            // A copy would be executed again if later requests had displaced its ID from the
            // recipient's window. The other half is a margin for earlier requests that arrive late.
            self.next - *id < DEDUP_WINDOW as u64 / 2
                && self.waiting.get(*id).is_some_and(|pending| !pending.is_interrupted)
                && basalt_base::format::frame(|w| kind.write(w)).len() <= RETRANSMITTED_BYTES_MAX
        });
        let mut due = Vec::new();
        for (id, pending) in self.waiting.iter() {
            let request = match (&pending.addressee, self.copies.get(&id)) {
                // Without a boot ID it is never executed, so a small request can stand in.
                (Addressee::Unaddressed(_), _) => {
                    Request { id, boot: None, kind: RequestKind::RingIndex }
                }
                (Addressee::Process(boot), Some((sent_at, kind)))
                    if now.since(*sent_at) >= RESEND_INTERVAL / 2 =>
                {
                    Request { id, boot: Some(*boot), kind: RequestKind::clone(kind) }
                }
                (Addressee::Process(_), _) => continue,
            };
            due.push((pending.to, request));
        }
        let is_idle = due.is_empty() && self.copies.is_empty();
        self.resend_at = if is_idle { Mono::NEVER } else { now + RESEND_INTERVAL };
        due
    }

    /// Ends the request `id` as not executed if it has no boot ID yet, so that it is not resent.
    fn end_if_unaddressed(&mut self, id: u64) {
        let is_unnamed =
            |pending: &PendingRequest| matches!(pending.addressee, Addressee::Unaddressed(_));
        if self.waiting.get(id).is_some_and(is_unnamed) {
            self.end(id, RpcOutcome::NotExecuted);
        }
    }

    /// Records that the caller of the request `id` is about to ask its recipient to stop it.
    pub fn interrupt(&mut self, id: u64) {
        self.end_if_unaddressed(id);
        if let Some(pending) = self.waiting.get_mut(id) {
            pending.is_interrupted = true;
        }
    }

    pub fn is_interrupted(&self, id: u64) -> bool {
        self.waiting.get(id).is_some_and(|pending| pending.is_interrupted)
    }

    /// Returns the earliest time at which a request may expire or must be resent.
    pub fn next_wake(&self) -> Mono {
        if self.waiting.is_empty() { self.resend_at } else { self.resend_at.min(self.expires_at) }
    }

    /// Returns the recipient of each pending request.
    pub fn recipients(&self) -> impl Iterator<Item = InstanceId> {
        self.waiting.iter().map(|(_, pending)| pending.to)
    }

    /// Returns the number of pending requests.
    pub fn count(&self) -> usize {
        self.waiting.len()
    }

    fn end(&mut self, id: u64, outcome: RpcOutcome) {
        if let Some(pending) = self.waiting.remove(id) {
            pending.resolver.resolve(outcome);
        }
    }
}
