//! The state of follower reads: this replica's read indexes, the followers that have failed, and
//! mirrors.

pub mod mirror;
pub mod selection;

use std::collections::{BTreeMap, VecDeque};

use basalt_base::InstanceId;
use basalt_runtime::{Mono, Resolver};

use self::mirror::{MirrorDemand, MirrorReaders, ServedMirror};
use super::message::ReadIndex;

/// The maximum number of read indexes that wait to be reached. A further one replaces the newest,
/// whose readers then wait a little longer.
const PENDING_MAX: usize = 64;

/// An instance's state as a follower that serves reads, and as a client of other followers.
#[derive(Default)]
pub struct FollowerState {
    pub(crate) read_indexes: ReadIndexes,
    /// The followers that have failed to serve a read, each with the time until which it is
    /// avoided.
    suspects: BTreeMap<InstanceId, Mono>,
    /// The users of this instance's mirror.
    pub mirror: MirrorReaders,
    pub(super) demand: MirrorDemand,
    /// The mirrors on other instances for which this one is the source or the leader.
    pub(super) served: BTreeMap<InstanceId, ServedMirror>,
}

/// A request for a read index.
#[derive(Clone, Copy, Debug)]
pub struct IndexRequest {
    /// The position among this instance's requests, counting from 1.
    pub(super) number: u64,
    pub(super) sent_at: Mono,
}

/// The requests whose read indexes are recent enough for a read.
#[derive(Clone, Copy, Debug)]
pub enum Freshness {
    /// The request with this number, and all later ones.
    Ticket(u64),
    /// The requests sent at or after this time.
    SentSince(Mono),
}

impl Freshness {
    fn accepts(self, request: IndexRequest) -> bool {
        match self {
            Freshness::Ticket(number) => request.number >= number,
            Freshness::SentSince(time) => request.sent_at >= time,
        }
    }
}

/// The read indexes that a follower has requested, received and reached. Only one request is in
/// flight at a time, so all reads that arrive meanwhile share the next one.
#[derive(Default)]
pub struct ReadIndexes {
    /// The number of requests sent.
    sent: u64,
    is_in_flight: bool,
    /// The responses that the local state has not reached yet, oldest first.
    pending: VecDeque<(IndexRequest, ReadIndex)>,
    /// The latest request whose read index the local state has reached.
    reached: Option<IndexRequest>,
    /// The tasks to wake when a request ends or a read index is reached.
    waiters: Vec<Resolver<()>>,
}

impl ReadIndexes {
    /// Returns the number of the first request that will be sent after this call.
    pub fn next_ticket(&self) -> u64 {
        self.sent + 1
    }

    /// Returns the number for a request that the mirror is about to send. A session has one ticket
    /// for both kinds of requests, so they share the numbers.
    pub fn take_number(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    /// Returns whether the local state has reached a read index that `freshness` accepts.
    pub fn has_reached(&self, freshness: Freshness) -> bool {
        self.reached.is_some_and(|request| freshness.accepts(request))
    }

    /// Starts a request at `now` and returns it, unless one is in flight or an earlier response
    /// satisfies `freshness`.
    pub fn begin_request(&mut self, freshness: Freshness, now: Mono) -> Option<IndexRequest> {
        let latest = self.pending.back().map(|(request, _)| *request).or(self.reached);
        if self.is_in_flight || latest.is_some_and(|request| freshness.accepts(request)) {
            return None;
        }
        (self.sent, self.is_in_flight) = (self.sent + 1, true);
        Some(IndexRequest { number: self.sent, sent_at: now })
    }

    /// Ends the request in flight. `response` is `None` if it has failed.
    pub fn end_request(&mut self, request: IndexRequest, response: Option<ReadIndex>) {
        self.is_in_flight = false;
        if let Some(response) = response {
            self.pending.truncate(PENDING_MAX - 1);
            self.pending.push_back((request, response));
        }
        self.wake_waiters();
    }

    /// Returns the read indexes that the local state has not reached yet.
    pub fn pending(&self) -> impl Iterator<Item = &ReadIndex> {
        self.pending.iter().map(|(_, response)| response)
    }

    /// Records that the local state has reached the read indexes for which `is_reached` holds.
    pub fn advance(&mut self, is_reached: impl Fn(&ReadIndex) -> bool) {
        if let Some(last) = self.pending.iter().rposition(|(_, response)| is_reached(response)) {
            self.reached = Some(self.pending[last].0);
            self.pending.drain(..=last);
            self.wake_waiters();
        }
    }

    /// Resolves `waiter` when the next request ends or the next read index is reached.
    pub fn add_waiter(&mut self, waiter: Resolver<()>) {
        self.waiters.push(waiter);
    }

    fn wake_waiters(&mut self) {
        self.waiters.drain(..).for_each(|waiter| waiter.resolve(()));
    }
}
