//! One instance's member of a Raft group: timers, the leader lease, and message durability.
//!
//! [`Group`] wraps a Raft [`Node`] with the logic that is independent of the state machine. It
//! derives ticks from event timestamps, maintains the leader [`lease`], and withholds a follower's
//! responses until the state they acknowledge is durable. The caller persists the output of
//! [`Group::take_ready`], applies committed entries, and reports completed WAL syncs.
//!
//! ```text
//!   message ─┐                      ┌─> entries, hard state ──> WAL ──┐
//!   propose ─┼─> Node ─> take_ready ┼─> messages ──> peers            │ ticket durable
//!   tick ────┘                      ├─> committed ──> state machine   │
//!                                   └─> held messages <───────────────┘─> peers
//! ```
//!
//! To transfer leadership, a leader stops accepting proposals, commits its log, and only then lets
//! the successor campaign. Every pending reply therefore gets a definite outcome from the leader
//! that proposed its entry.

pub mod commit_waiters;
pub mod lease;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_runtime::Mono;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::raft::{
    Change, Entry, Membership, Message, Node, NodeConfig, Progress, ProposeError, Ready,
    RecoveredLog, Role, SnapshotMeta,
};
use lease::{Lease, LeaseGaps};

/// The timing parameters of a Raft group. Timeouts are multiples of `tick`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupTimes {
    pub tick: Duration,
    /// The minimum election timeout in ticks. The randomized timeout is less than twice this value.
    pub election_ticks: usize,
    /// The interval between the leader's read-index rounds, in ticks.
    pub heartbeat_ticks: usize,
}

impl Default for GroupTimes {
    fn default() -> GroupTimes {
        GroupTimes { tick: Duration::from_millis(10), election_ticks: 15, heartbeat_ticks: 3 }
    }
}

impl GroupTimes {
    pub fn election_timeout(&self) -> Duration {
        self.tick * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    pub fn heartbeat(&self) -> Duration {
        self.tick * u32::try_from(self.heartbeat_ticks).unwrap_or(u32::MAX)
    }
}

/// The responses of one `Ready`, which must not be sent until that `Ready` is durable.
#[derive(Debug)]
struct Held {
    /// The sequence number of the `Ready`.
    number: u64,
    /// The WAL position that must be synced for the `Ready` to be durable.
    ticket: u64,
    messages: Vec<Message>,
}

/// This instance's member of one Raft group.
#[derive(Debug)]
pub struct Group {
    node: Node,
    times: GroupTimes,
    lease: Lease,
    /// The time up to which ticks have been delivered to the Raft node.
    ticked: Mono,
    /// The time at which the leader starts its next read-index round.
    next_read_index: Mono,
    /// Vote requests are ignored before this time, because a lease granted before the restart may
    /// still be valid.
    no_votes_before: Mono,
    /// Responses waiting for durability, ordered by `Ready` number and by WAL ticket.
    held: VecDeque<Held>,
    /// The latest event time passed to this group.
    now: Mono,
    /// Whether an immediate campaign is deferred until log replay has nearly finished. Applies to
    /// the sole voter of a restarted group.
    campaigns_when_replayed: bool,
    /// The time at which the leader last received a message from each other member.
    heard: BTreeMap<InstanceId, Mono>,
    /// The term in which this member is the leader, and the time it became the leader.
    led_since: Option<(Term, Mono)>,
    /// The target and deadline of a leadership transfer that is waiting for the log to commit.
    lead_transferee: Option<(InstanceId, Mono)>,
    lease_gaps: LeaseGaps,
    /// The leader's last observed appliable index, and the ticks for which that index has not
    /// advanced although later entries exist.
    waits_behind: (LogIndex, u64),
}

/// The maximum size of an append message in bytes. A single entry may exceed it.
const APPEND_BYTES: u64 = 64 << 10;
/// The maximum number of unacknowledged append messages per follower. A lagging follower is sent
/// all of them in one turn, so their total size must stay well below a link's send queue limit.
const INFLIGHT_APPENDS_MAX: usize = 256;

/// A leader steps down when its [`LeaseGaps`] exceed this many election timeouts.
const LEASELESS_TIMEOUTS: u64 = 8;

/// A leader is stalled if its pending entries cannot be applied for this many election timeouts.
const STALLED_TIMEOUTS: u64 = 16;

/// A member forgets its leader after this many election timeouts without contact.
const SILENT_TIMEOUTS: usize = 3;

/// A wake-up that is more than this many ticks late is treated as a process pause.
const LATE_TICKS: u64 = 3;

impl Group {
    /// Creates a member from its recovered log. `restarted` means that a previous incarnation may
    /// have voted or responded to a leader, so the member refuses votes for one election timeout.
    pub fn new(
        group: GroupId,
        id: InstanceId,
        times: GroupTimes,
        seed: u64,
        now: Mono,
        restarted: bool,
        log: RecoveredLog,
    ) -> Group {
        // Never inject both faults, because one entry per round trip would stall the cluster.
        let tiny = basalt_runtime::buggify!("group: one entry per append");
        let one = !tiny && basalt_runtime::buggify!("group: one append in flight");
        let config = NodeConfig {
            group,
            id,
            election_ticks: times.election_ticks,
            // Read-index rounds already serve as heartbeats. Raft's own heartbeats are only needed
            // while no such round can run.
            heartbeat_ticks: times.election_ticks - 1,
            seed,
            max_append_bytes: if tiny { 1 } else { APPEND_BYTES },
            max_inflight: if one { 1 } else { INFLIGHT_APPENDS_MAX },
            // Followers in the ring need catalog changes promptly. In a replica set, reads go to
            // the leader, so the commit index can piggyback on the next message.
            tells_commits: group == GroupId::RING,
        };
        let no_votes_before = if restarted { now + times.election_timeout() } else { now };
        Group {
            node: Node::new(config, log),
            campaigns_when_replayed: false,
            times,
            lease: Lease::default(),
            ticked: now,
            next_read_index: now,
            no_votes_before,
            held: VecDeque::new(),
            now,
            heard: BTreeMap::new(),
            led_since: None,
            lead_transferee: None,
            lease_gaps: LeaseGaps::default(),
            waits_behind: (LogIndex(0), 0),
        }
    }

    pub fn id(&self) -> GroupId {
        self.node.group()
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn role(&self) -> Role {
        self.node.role()
    }

    pub fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    pub fn term(&self) -> Term {
        self.node.term()
    }

    /// Returns the current leader, if known. A leader is forgotten after a long silence, because a
    /// learner is not notified of elections and would otherwise report a stale leader forever.
    pub fn leader(&self) -> Option<InstanceId> {
        let long = SILENT_TIMEOUTS * self.times.election_ticks;
        let hears = self.is_leader() || self.node.silent_ticks() < long;
        self.node.leader().filter(|_| hears)
    }

    pub fn committed(&self) -> LogIndex {
        self.node.committed()
    }

    pub fn last_index(&self) -> LogIndex {
        self.node.last_index()
    }

    pub fn membership(&self) -> &Membership {
        self.node.membership()
    }

    /// Returns the replication progress of each member, ordered by id, or nothing on a follower. A
    /// new leader considers all members active during its first election timeout.
    pub fn progress(&self) -> Vec<Progress> {
        let timeout = self.times.election_timeout();
        let leads_newly = self
            .led_since
            .is_none_or(|(term, since)| term != self.term() || self.now.since(since) <= timeout);
        let hears = |id| self.heard.get(&id).is_some_and(|at| self.now.since(*at) <= timeout);
        let mut all = self.node.progress();
        for member in &mut all {
            member.recent_active = leads_newly || hears(member.id);
        }
        all
    }

    /// Returns the best target for a leadership transfer: the active voter with the longest
    /// matching log.
    pub fn successor(&self) -> Option<InstanceId> {
        self.successor_of(|_| true)
    }

    /// Returns the best target for a leadership transfer among the members that satisfy `wanted`.
    pub fn successor_of(&self, wanted: impl Fn(InstanceId) -> bool) -> Option<InstanceId> {
        self.transfer_candidates()
            .filter(|p| wanted(p.id))
            .max_by_key(|p| (p.matched, std::cmp::Reverse(p.id)))
            .map(|p| p.id)
    }

    /// Returns the other voters that are active and could therefore take over leadership.
    pub fn transfer_candidates(&self) -> impl Iterator<Item = Progress> {
        let votes = |id: &InstanceId| self.membership().voters.contains(id);
        self.progress()
            .into_iter()
            .filter(move |p| p.id != self.node.id() && votes(&p.id) && p.recent_active)
    }

    /// Returns a description of the data loss if acknowledged or committed entries were found to be
    /// missing. The member must then not continue under its current id.
    pub fn lost_entries(&self) -> Option<&str> {
        self.node.lost_entries()
    }

    /// Returns whether the log may contain a membership change after `applied`. Leader only.
    pub fn change_pending(&self, applied: LogIndex) -> bool {
        self.node.change_pending(applied)
    }

    /// Returns whether this member may serve requests at `now`: it is the leader, has committed an
    /// entry in its term, holds the lease, and is not about to transfer leadership.
    pub fn may_serve(&self, now: Mono) -> bool {
        self.is_leader()
            && self.lead_transferee.is_none()
            && self.node.committed_in_term()
            && (self.has_lease(now) || basalt_runtime::canary!(ServeWithoutLease))
    }

    /// Returns whether no other member can have been elected at `now`.
    fn has_lease(&self, now: Mono) -> bool {
        self.is_only_voter() || self.lease.is_valid(self.node.term(), now)
    }

    /// Returns the expiration time of the leader lease. A sole voter's lease never expires
    /// ([`Mono::NEVER`]), because no election can succeed without its vote.
    pub fn lease_until(&self) -> Mono {
        if self.is_only_voter() { Mono::NEVER } else { self.lease.until() }
    }

    fn is_only_voter(&self) -> bool {
        let Membership { voters, voters_outgoing, .. } = self.membership();
        voters_outgoing.is_empty() && voters[..] == [self.node.id()]
    }

    /// Returns whether this member is a leader that has long been unable to apply its pending
    /// entries, because its disk is stalled or the quorum needs a lagging member. A new proposal
    /// would be blocked too.
    pub fn is_stalled(&self) -> bool {
        self.is_leader()
            && self.waits_behind.1 > STALLED_TIMEOUTS * self.times.election_ticks as u64
    }

    /// Processes a Raft message from another member.
    pub fn message(&mut self, now: Mono, message: Message) {
        if message.asks_for_vote() && now < self.no_votes_before {
            tracing::debug!(group = %self.id(), "ignoring vote request: restarted less than an election timeout ago");
            return;
        }
        self.now = self.now.max(now);
        if self.is_leader() && self.membership().contains(message.from()) {
            self.heard.insert(message.from(), now);
        }
        self.count_before_message(now);
        let silent = self.node.silent_ticks();
        self.node.step(message);
        if self.node.silent_ticks() < silent {
            // Restart the tick phase, because responding to the leader promises not to vote for a
            // full election timeout from now.
            self.ticked = now;
        }
    }

    /// Delivers the ticks that elapsed before a message arrived, stopping short of firing a timer.
    ///
    /// If these ticks were delivered after the message, they would count against the election timer
    /// that the message resets, and break the promise on which the leader lease depends.
    fn count_before_message(&mut self, now: Mono) {
        let due = self.ticks_due(now);
        let (count, passed) = match self.ticks_awaited() {
            Some(awaited) if due > awaited + LATE_TICKS => (1.min(awaited - 1), due),
            Some(awaited) => (due.min(awaited - 1), due.min(awaited - 1)),
            None => (due.min(self.times.election_ticks as u64), due),
        };
        self.count(count, passed);
    }

    fn ticks_due(&self, now: Mono) -> u64 {
        now.since(self.ticked).as_nanos() as u64 / self.times.tick.as_nanos() as u64
    }

    /// Returns the ticks until the next Raft timer fires (at least 1), or `None` if none is
    /// running.
    fn ticks_awaited(&self) -> Option<u64> {
        self.node.ticks_to_event().map(|ticks| ticks as u64)
    }

    /// Delivers `count` ticks to the Raft node and advances the tick clock by `passed` ticks.
    fn count(&mut self, count: u64, passed: u64) {
        self.ticked = Mono(self.ticked.0 + passed * self.times.tick.as_nanos() as u64);
        self.lease_gaps.count(count);
        self.waits_behind.1 += count;
        for _ in 0..count {
            self.node.tick();
        }
    }

    /// Delivers the elapsed ticks and, on a leader, starts a read-index round when one is due.
    ///
    /// At most one Raft timer fires per call. A very late wake-up (a paused process) counts as a
    /// single tick, because the messages queued in the sockets must be read before the leader is
    /// presumed dead. Delivering too few ticks is always safe.
    pub fn advance(&mut self, now: Mono) {
        let due = self.ticks_due(now);
        let count = match self.ticks_awaited() {
            Some(awaited) if due > awaited + LATE_TICKS => 1,
            Some(awaited) => due.min(awaited),
            // A learner never campaigns, but it may receive a vote request before it learns of its
            // promotion, so it must track how long the leader has been silent.
            None => due.min(self.times.election_ticks as u64),
        };
        self.count(count, due);
        self.now = self.now.max(now);
        self.follow_leadership();
        if self.is_leader()
            && self.lease.is_given_up(self.node.term())
            && !self.node.is_transferring()
        {
            // The transfer failed and the lease stays revoked for this term. Step down, because
            // this member could otherwise remain the leader indefinitely without serving.
            tracing::info!(group = %self.id(), "leadership transfer failed, stepping down");
            self.node.step_down();
        }
        self.give_up_without_lease(now);
        self.make_way_with_a_hung_disk();
        self.lead_transferee = self.lead_transferee.filter(|(_, until)| now < *until);
        if self.is_leader() && now >= self.next_read_index {
            // Align to multiples of the period, so that all groups on an instance send their rounds
            // together.
            let period = self.times.heartbeat().as_nanos() as u64;
            self.next_read_index = Mono((now.0 / period + 1) * period);
            self.node.confirm(now.0.to_le_bytes().to_vec());
        }
    }

    /// Steps down if responses are persistently too slow or too rare to maintain a lease. Followers
    /// still receive heartbeats from such a leader, so the group would otherwise stay unavailable.
    /// A member with faster links may win the next election.
    fn give_up_without_lease(&mut self, now: Mono) {
        // No read-index round can run until the first entry of the term commits, which may take as
        // long as a snapshot transfer.
        let can_ask = self.is_leader() && self.node.committed_in_term();
        if !can_ask {
            self.lease_gaps = LeaseGaps::default();
        }
        if self.settle_lease_gaps(now) > LEASELESS_TIMEOUTS * self.times.election_ticks as u64 {
            basalt_runtime::sometimes!("group: leader without a lease steps down");
            tracing::warn!(group = %self.id(), "responses are too slow or too rare to maintain the lease, stepping down");
            self.lease_gaps = LeaseGaps::default();
            self.node.step_down();
        }
    }

    /// Updates the [`LeaseGaps`] and returns their level in ticks. Must run before each renewal,
    /// because the lease may have lapsed between two wake-ups.
    fn settle_lease_gaps(&mut self, now: Mono) -> u64 {
        let lapsed =
            if self.has_lease(now) { Duration::ZERO } else { now.since(self.lease.until()) };
        self.lease_gaps.settle((lapsed.as_nanos() / self.times.tick.as_nanos()) as u64)
    }

    /// Transfers leadership if the followers commit entries that the leader's own disk fails to
    /// persist. Such a leader cannot apply them, so no schema or membership change would ever
    /// finish. Callers that wait for an entry to be applied on this member still have to wait for
    /// its disk.
    fn make_way_with_a_hung_disk(&mut self) {
        let appliable = self.node.appliable();
        let waits = self.is_leader() && appliable < self.last_index();
        if !waits || appliable != self.waits_behind.0 {
            self.waits_behind = (appliable, 0);
        }
        let may_try = self.lead_transferee.is_none() && !self.node.is_transferring();
        if may_try
            && self.is_stalled()
            && appliable < self.committed()
            && self.others_decide()
            && let Some(successor) = self.successor()
        {
            basalt_runtime::sometimes!("group: leader with a stalled disk transfers leadership");
            tracing::warn!(group = %self.id(), "WAL sync is stalled, transferring leadership");
            self.transfer_leader(successor);
        }
    }

    /// Returns whether the active voters form a quorum without this member. In a joint
    /// configuration, they must be a majority of both the old and the new voters.
    fn others_decide(&self) -> bool {
        let Membership { voters, voters_outgoing, .. } = self.membership();
        let heard: Vec<InstanceId> = self
            .progress()
            .into_iter()
            .filter(|p| p.recent_active && p.id != self.node.id())
            .map(|p| p.id)
            .collect();
        let decide = |voters: &[InstanceId]| {
            2 * voters.iter().filter(|voter| heard.contains(voter)).count() > voters.len()
        };
        decide(voters) && (voters_outgoing.is_empty() || decide(voters_outgoing))
    }

    /// Returns whether this member gained or lost leadership, or became the leader of a different
    /// term, since the last [`Group::advance`].
    pub fn has_new_role(&self) -> bool {
        self.led_since.map(|(term, _)| term) != self.is_leader().then(|| self.term())
    }

    fn follow_leadership(&mut self) {
        let term = self.term();
        if !self.is_leader() {
            if let Some((led, _)) = self.led_since.take() {
                tracing::info!(group = %self.id(), %led, %term, "stepped down");
            }
            self.lead_transferee = None;
        } else if self.led_since.is_none_or(|(led, _)| led != term) {
            tracing::info!(group = %self.id(), %term, "became leader");
            self.led_since = Some((term, self.now));
            let membership = self.node.membership();
            self.heard.retain(|id, _| membership.contains(*id));
        }
    }

    /// Returns the time at which [`Group::advance`] should be called next.
    pub fn next_wake(&self) -> Mono {
        let ticks = match self.node.ticks_to_event() {
            Some(ticks) => {
                let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
                self.ticked + self.times.tick * ticks
            }
            None => Mono::NEVER,
        };
        let tries = self.lead_transferee.map_or(Mono::NEVER, |(_, until)| until);
        if self.is_leader() { ticks.min(self.next_read_index).min(tries) } else { ticks }
    }

    /// Appends an entry and returns its index. Fails unless this member is the leader and is not
    /// transferring leadership.
    pub fn propose(&mut self, data: Bytes) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.propose(data)
    }

    pub fn propose_change(&mut self, changes: &[Change]) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.propose_change(changes)
    }

    pub fn leave_joint(&mut self) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.leave_joint()
    }

    fn check_not_transferring(&self) -> Result<(), ProposeError> {
        self.lead_transferee.is_none().then_some(()).ok_or(ProposeError::NotLeader)
    }

    pub fn apply_change(&mut self, entry: &Entry) -> Result<Membership, String> {
        self.node.apply_change(entry)
    }

    /// Records that the entries up to `index` have been applied.
    pub fn applied(&mut self, index: LogIndex) {
        self.node.applied(index);
    }

    /// Starts an election as soon as log replay has nearly finished. Intended for a sole voter.
    pub fn campaign(&mut self) {
        self.campaigns_when_replayed = self.node.is_replaying();
        if !self.campaigns_when_replayed {
            self.node.campaign();
        }
    }

    /// Starts transferring leadership to `to`.
    ///
    /// The leader immediately stops accepting proposals. Once its whole log is committed, so that
    /// every pending reply has a definite outcome, it revokes its lease for the rest of the term
    /// and lets `to` campaign. The transfer is abandoned if the log does not commit within an
    /// election timeout, unless it is requested again.
    pub fn transfer_leader(&mut self, to: InstanceId) {
        if self.is_leader() && !self.node.is_transferring() {
            self.lead_transferee = Some((to, self.now + self.times.election_timeout()));
            self.make_way();
        }
    }

    /// Hands leadership to the pending transfer target once the whole log is committed.
    fn make_way(&mut self) {
        let Some((to, _)) = self.lead_transferee else { return };
        if self.committed() < self.last_index() {
            basalt_runtime::sometimes!("group: leadership transfer waits for the log to commit");
            return;
        }
        self.lead_transferee = None;
        if self.is_leader() {
            tracing::info!(group = %self.id(), %to, "transferring leadership");
            if !basalt_runtime::canary!(KeepLeaseOnTransfer) {
                self.lease.give_up(self.node.term());
            }
            self.node.transfer_leader(to);
        }
    }

    pub fn report_unreachable(&mut self, id: InstanceId) {
        self.node.report_unreachable(id);
    }

    pub fn report_snapshot(&mut self, id: InstanceId, ok: bool) {
        self.node.report_snapshot(id, ok);
    }

    pub fn set_snapshot(&mut self, meta: SnapshotMeta) {
        self.node.set_snapshot(meta);
    }

    pub fn truncate(&mut self, index: LogIndex) {
        self.node.truncate(index);
    }

    /// Discards applied entries from memory if the group has no other members. See
    /// [`Node::discard_applied`].
    pub fn forget_applied(&mut self, applied: LogIndex) {
        self.node.forget_applied(applied);
    }

    /// Returns the Raft output of this turn, if any, after renewing the lease from the completed
    /// read-index rounds.
    ///
    /// The caller must persist the snapshot, entries and hard state, then call [`Group::hold`].
    pub fn take_ready(&mut self) -> Option<Ready> {
        self.make_way();
        if self.campaigns_when_replayed {
            self.campaign();
        }
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        if self.asks_followers() {
            ready.messages.retain(|message| !message.is_bare_heartbeat());
        }
        for context in &ready.confirmed {
            let Ok(asked) = <[u8; 8]>::try_from(context.as_ref()) else { continue };
            let timeout = self.times.election_timeout();
            let asked = Mono(u64::from_le_bytes(asked));
            self.settle_lease_gaps(self.now);
            self.lease.renew(self.node.term(), asked, timeout);
        }
        Some(ready)
    }

    /// Returns whether read-index rounds reach all followers in every period, which makes Raft's
    /// own heartbeats redundant.
    fn asks_followers(&self) -> bool {
        // With a sole voter, raft-rs completes a read-index round locally and contacts no learner.
        self.is_leader() && self.node.committed_in_term() && self.membership().voters.len() > 1
    }

    /// Withholds the responses of `Ready` `number` until the WAL is durable up to `ticket`.
    pub fn hold(&mut self, number: u64, ticket: u64, messages: Vec<Message>) {
        if let Some(last) = self.held.back() {
            assert!(
                last.number < number && last.ticket <= ticket,
                "ready {number} at {ticket} after ready {} at {}",
                last.number,
                last.ticket
            );
        }
        self.held.push_back(Held { number, ticket, messages });
    }

    /// Records that the WAL is durable up to `ticket`, and returns the responses that may now be
    /// sent.
    pub fn durable(&mut self, ticket: u64) -> Vec<Message> {
        let mut out = Vec::new();
        if self.held.is_empty() {
            return out;
        }
        let mut number = None;
        let early = basalt_runtime::canary!(AckBeforePersist);
        while self.held.front().is_some_and(|held| held.ticket <= ticket || early) {
            let Some(held) = self.held.pop_front() else { break };
            number = Some(held.number);
            out.extend(held.messages);
        }
        if let Some(number) = number {
            self.node.persisted(number);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{EntryKind, HardState};

    const TICK_NS: u64 = 10_000_000;

    /// A test cluster, by default of three members with instant networks and disks.
    struct Trio {
        members: BTreeMap<InstanceId, Group>,
        /// A member that is partitioned from the others.
        cut: Option<InstanceId>,
        /// A member whose outgoing messages are delayed, and the delay.
        slow: Option<(InstanceId, Duration)>,
        underway: Vec<(Mono, Message)>,
        /// Whether the disks of all members are stalled.
        stuck: bool,
        /// A single member whose disk is stalled.
        hung: Option<InstanceId>,
        now: Mono,
        /// The number of messages delivered.
        arrived: usize,
        /// The largest number of entry bytes that a member has sent in one `Ready`.
        sent_at_once: usize,
        committed: BTreeMap<InstanceId, Vec<Bytes>>,
    }

    impl Trio {
        fn new(seed: u64) -> Trio {
            Trio::of(&[InstanceId(1), InstanceId(2), InstanceId(3)], seed)
        }

        /// Creates a cluster with the given voters.
        fn of(ids: &[InstanceId], seed: u64) -> Trio {
            Trio::in_group(GroupId(1), ids, seed)
        }

        fn in_group(group: GroupId, ids: &[InstanceId], seed: u64) -> Trio {
            let membership = Membership { voters: ids.to_vec(), ..Membership::default() };
            let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
            let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
            let member = |id| {
                let recovered = RecoveredLog::new(start.clone(), hard);
                let times = GroupTimes::default();
                (id, Group::new(group, id, times, seed, Mono(0), false, recovered))
            };
            Trio {
                members: ids.iter().copied().map(member).collect(),
                cut: None,
                slow: None,
                underway: Vec::new(),
                stuck: false,
                hung: None,
                now: Mono(0),
                arrived: 0,
                sent_at_once: 0,
                committed: BTreeMap::new(),
            }
        }

        /// Returns a three-member cluster and its elected leader.
        fn led(seed: u64) -> (Trio, InstanceId) {
            let mut trio = Trio::new(seed);
            trio.run(60);
            let leader = trio.leaders()[0];
            (trio, leader)
        }

        /// Runs for `ticks` ticks, delivering all messages that are due. As in an instance, a
        /// member's time advances at its requested wake-ups and after each message.
        fn run(&mut self, ticks: u64) {
            for _ in 0..ticks {
                self.now = Mono(self.now.0 + TICK_NS);
                for group in self.members.values_mut() {
                    if group.next_wake() <= self.now {
                        group.advance(self.now);
                    }
                }
                while self.deliver() {}
            }
        }

        fn deliver(&mut self) -> bool {
            let mut mail = Vec::new();
            for (id, group) in &mut self.members {
                let ready = group.take_ready();
                if let Some(ready) = &ready {
                    let sent = ready.messages.iter().map(Message::entry_bytes).sum();
                    self.sent_at_once = self.sent_at_once.max(sent);
                    mail.extend(ready.messages.iter().cloned());
                    group.hold(ready.number, 0, ready.persisted_messages.clone());
                }
                if !self.stuck && self.hung != Some(*id) {
                    mail.extend(group.durable(0));
                }
                let Some(ready) = ready else { continue };
                let normal = ready.committed.iter().filter(|e| e.kind == EntryKind::Normal);
                let data = normal.map(|e| e.data.clone());
                self.committed.entry(*id).or_default().extend(data.filter(|d| !d.is_empty()));
                for change in ready.committed.iter().filter(|e| e.kind == EntryKind::Config) {
                    group.apply_change(change).unwrap();
                }
                if let Some(last) = ready.committed.last() {
                    group.applied(last.index);
                }
            }
            let slow = |message: &Message| self.slow.filter(|(id, _)| *id == message.from());
            let arrival = |message: &Message| match slow(message) {
                Some((_, delay)) => self.now + delay,
                None => self.now,
            };
            self.underway.extend(mail.into_iter().map(|message| (arrival(&message), message)));
            let now = self.now;
            let mail: Vec<_> = self.underway.extract_if(.., |(at, _)| *at <= now).collect();
            let any = !mail.is_empty();
            for (_, message) in mail {
                if self.cut.is_some_and(|id| id == message.to() || id == message.from()) {
                    continue;
                }
                if let Some(group) = self.members.get_mut(&message.to()) {
                    self.arrived += 1;
                    group.message(self.now, message);
                    group.advance(self.now);
                }
            }
            any
        }

        fn leaders(&self) -> Vec<InstanceId> {
            self.members.iter().filter(|(_, g)| g.is_leader()).map(|(id, _)| *id).collect()
        }
    }

    #[test]
    fn a_leader_whose_log_waits_for_its_disk_is_stalled_until_it_goes_on() {
        let leader = InstanceId(1);
        let mut lone = Trio::of(&[leader], 7);
        lone.run(60);
        lone.stuck = true;
        lone.run(500);
        assert!(!lone.members[&leader].is_stalled(), "there is nothing to commit");
        lone.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        lone.run(230);
        assert!(!lone.members[&leader].is_stalled(), "the stall timeout has not elapsed");
        lone.run(20);
        assert!(lone.leaders() == [leader] && lone.members[&leader].is_stalled());
        lone.stuck = false;
        lone.run(5);
        assert!(lone.leaders() == [leader] && !lone.members[&leader].is_stalled());
    }

    #[test]
    fn a_leader_whose_disk_hangs_makes_room_for_one_that_applies_what_is_committed() {
        let (mut trio, old) = Trio::led(7);
        trio.hung = Some(old);
        trio.run(500);
        assert_eq!(trio.leaders(), [old], "there is nothing to write");
        trio.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        trio.run(230);
        assert_eq!(trio.leaders(), [old], "the stall timeout has not elapsed");
        assert!(trio.members[&old].committed() > trio.members[&old].node.appliable());
        trio.run(100);
        let leaders = trio.leaders();
        assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
        let now = trio.now;
        let leader = trio.members.get_mut(&leaders[0]).unwrap();
        assert!(leader.may_serve(now));
        leader.propose(Bytes::from_static(b"y")).unwrap();
        trio.hung = None;
        trio.run(20);
        assert_eq!(trio.committed[&old], [&b"x"[..], b"y"]);
    }

    #[test]
    fn a_leader_whose_disk_hangs_goes_on_serving_where_the_others_are_no_majority() {
        let (mut trio, old) = Trio::led(7);
        trio.hung = Some(old);
        trio.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        trio.run(5);
        let other = trio.members.keys().copied().find(|id| *id != old).unwrap();
        trio.cut = Some(other);
        trio.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"y")).unwrap();
        for _ in 0..400 {
            trio.run(1);
            assert!(trio.leaders().contains(&old) && trio.members[&old].may_serve(trio.now));
        }
        assert!(trio.members[&old].is_stalled());
    }

    #[test]
    fn a_follower_that_is_far_behind_gets_its_log_little_by_little() {
        let (mut trio, old) = Trio::led(7);
        let away = InstanceId(old.0 % 3 + 1);
        trio.cut = Some(away);
        for _ in 0..64 {
            let leader = trio.members.get_mut(&old).unwrap();
            for _ in 0..100 {
                leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
            }
            trio.run(1);
        }
        trio.cut = None;
        trio.sent_at_once = 0;
        let last = trio.members[&old].last_index();
        trio.run(100);
        assert_eq!(trio.members[&away].last_index(), last);
        assert!(trio.sent_at_once <= 16 << 20, "{} bytes at once", trio.sent_at_once);
    }

    #[test]
    fn a_member_that_is_still_to_apply_much_gives_others_its_vote() {
        let (mut trio, old) = Trio::led(7);
        for _ in 0..100 {
            let leader = trio.members.get_mut(&old).unwrap();
            for _ in 0..100 {
                leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
            }
            trio.run(1);
        }
        trio.run(10);
        let again = InstanceId(old.0 % 3 + 1);
        let known = &trio.members[&again];
        let hard =
            HardState { term: known.term(), commit: known.committed(), ..Default::default() };
        let start = known.node.snapshot().clone();
        let mut log = RecoveredLog::new(start.clone(), hard);
        for index in start.index.0 + 1..=known.last_index().0 {
            log.push(&known.node.entry(LogIndex(index)).unwrap());
        }
        let (times, now) = (GroupTimes::default(), trio.now);
        let member = Group::new(GroupId(1), again, times, 7, now, true, log);
        trio.members.insert(again, member);
        trio.run(20);
        assert_eq!(trio.members[&again].leader(), Some(old));
        trio.cut = Some(old);
        trio.run(60);
        assert!(trio.members[&again].node.is_replaying(), "replay outlasts the election");
        let leaders = trio.leaders();
        assert!(leaders.iter().any(|id| *id != old && *id != again), "{leaders:?}");
    }

    #[test]
    fn one_leader_commits_and_serves() {
        let mut trio = Trio::new(7);
        trio.run(60);
        let leaders = trio.leaders();
        assert_eq!(leaders.len(), 1);
        let now = trio.now;
        let leader = trio.members.get_mut(&leaders[0]).unwrap();
        assert!(leader.may_serve(now));
        leader.propose(Bytes::from_static(b"x")).unwrap();
        trio.run(5);
        for id in [1, 2, 3] {
            assert_eq!(trio.committed[&InstanceId(id)], [Bytes::from_static(b"x")]);
        }
    }

    #[test]
    fn followers_hear_of_a_commit_with_the_next_read_index_and_in_the_ring_at_once() {
        let ids = [1, 2, 3].map(InstanceId);
        for (group, messages, at_once) in [(GroupId(1), 4, 1), (GroupId::RING, 8, 3)] {
            let mut trio = Trio::in_group(group, &ids, 7);
            trio.run(60);
            let leader = trio.leaders()[0];
            let before = trio.arrived;
            trio.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
            while trio.deliver() {}
            let knows = |trio: &Trio| trio.committed.values().filter(|all| all.len() == 1).count();
            assert_eq!((trio.arrived - before, knows(&trio)), (messages, at_once), "{group}");
            trio.run(3);
            assert_eq!(knows(&trio), 3);
        }
    }

    #[test]
    fn an_idle_leader_sends_its_read_index_rounds_and_no_heartbeat_besides() {
        let (mut trio, leader) = Trio::led(7);
        let before = trio.arrived;
        trio.run(300);
        let (rounds, followers, with_its_answer) = (100, 2, 2);
        assert_eq!(trio.arrived - before, rounds * followers * with_its_answer);
        assert!(trio.members[&leader].may_serve(trio.now));
    }

    #[test]
    fn leases_of_an_old_and_a_new_leader_never_overlap() {
        for seed in 0..50 {
            let (mut trio, old) = Trio::led(seed);
            trio.cut = Some(old);
            for _ in 0..100 {
                trio.run(1);
                let serving: Vec<_> =
                    trio.members.values().filter(|g| g.may_serve(trio.now)).collect();
                assert!(serving.len() <= 1, "seed {seed}: {serving:?}");
            }
            let serving = trio.members.values().filter(|g| g.may_serve(trio.now)).count();
            assert_eq!(serving, 1, "seed {seed}: the majority elected no leader within a second");
            assert!(!trio.members[&old].may_serve(trio.now));
        }
    }

    #[test]
    fn the_silence_before_a_word_of_the_leader_does_not_count_after_it() {
        for seed in 0..20 {
            let (mut trio, leader) = Trio::led(seed);
            let heard = trio.now + Duration::from_millis(70);
            let leader = trio.members.get_mut(&leader).unwrap();
            leader.advance(heard);
            let word = leader.take_ready().unwrap().messages.remove(0);
            let follower = trio.members.get_mut(&word.to()).unwrap();
            follower.message(heard, word);
            follower.advance(heard);
            let promised = heard + GroupTimes::default().election_timeout();
            assert!(follower.next_wake() >= promised, "seed {seed}: campaigns too early");
        }
    }

    #[test]
    fn elections_are_a_function_of_the_seed() {
        let story = |seed| {
            let mut trio = Trio::new(seed);
            let mut leaders = Vec::new();
            for _ in 0..80 {
                trio.run(1);
                leaders.push(trio.leaders());
            }
            leaders
        };
        assert_eq!(story(3), story(3));
        assert!((4..40).any(|seed| story(seed) != story(3)), "the seed has no effect");
    }

    #[test]
    fn a_leader_hears_its_live_followers_at_every_moment_and_a_silent_one_at_none() {
        let (mut trio, leader) = Trio::led(7);
        let away = *trio.members.keys().find(|id| **id != leader).unwrap();
        trio.cut = Some(away);
        let heard = |trio: &Trio| -> Vec<InstanceId> {
            let all = trio.members[&leader].progress().into_iter();
            all.filter(|p| p.id != leader && p.recent_active).map(|p| p.id).collect()
        };
        assert_eq!(heard(&trio).len(), 2, "not yet silent for an election timeout");
        trio.run(30);
        // Run for several periods of Raft's own quorum check.
        for _ in 0..100 {
            trio.run(1);
            let live: Vec<_> =
                trio.members.keys().filter(|id| **id != leader && **id != away).copied().collect();
            assert_eq!(heard(&trio), live);
        }
    }

    const FIRST: InstanceId = InstanceId(1);
    const SECOND: InstanceId = InstanceId(2);
    const THIRD: InstanceId = InstanceId(3);

    /// Returns a three-member cluster and its leader. The third member believes it is a learner.
    fn with_a_learner() -> (Trio, InstanceId) {
        let mut trio = Trio::new(7);
        let voters = vec![FIRST, SECOND];
        let membership = Membership { voters, learners: vec![THIRD], ..Membership::default() };
        let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
        let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
        let recovered = RecoveredLog::new(start, hard);
        let times = GroupTimes::default();
        let learner = Group::new(GroupId(1), THIRD, times, 7, Mono(0), false, recovered);
        trio.members.insert(THIRD, learner);
        trio.run(60);
        let leader = trio.leaders()[0];
        (trio, leader)
    }

    #[test]
    fn a_learner_forgets_a_leader_that_is_long_silent_and_no_sooner() {
        let (mut trio, leader) = with_a_learner();
        let known = |trio: &Trio| trio.members[&THIRD].leader();
        assert_eq!(known(&trio), Some(leader));
        // Partition the learner, so that it does not even observe elections.
        trio.cut = Some(THIRD);
        let mut silent = |ticks| {
            for _ in 0..ticks {
                trio.now = Mono(trio.now.0 + TICK_NS);
                trio.members.get_mut(&THIRD).unwrap().advance(trio.now);
            }
            known(&trio)
        };
        let almost = SILENT_TIMEOUTS * GroupTimes::default().election_ticks - 4;
        assert_eq!(silent(almost), Some(leader));
        assert_eq!(silent(4), None);
    }

    #[test]
    fn a_learner_votes_once_the_leader_was_silent_for_an_election_timeout() {
        // The third member does not know that it is a voter.
        let (mut trio, leader) = with_a_learner();
        let other = if leader == FIRST { SECOND } else { FIRST };
        trio.cut = Some(leader);
        trio.run(100);
        assert!(trio.leaders().contains(&other), "the learner's vote was needed");
    }

    #[test]
    fn a_transfer_that_nobody_takes_leaves_a_leader_that_serves() {
        let (mut trio, old) = Trio::led(7);
        let away = *trio.members.keys().find(|id| **id != old).unwrap();
        trio.cut = Some(away);
        trio.members.get_mut(&old).unwrap().transfer_leader(away);
        trio.run(100);
        let serving = trio.members.values().filter(|group| group.may_serve(trio.now)).count();
        assert_eq!(serving, 1);
    }

    #[test]
    fn a_leader_whose_answers_come_too_late_for_a_lease_makes_room_for_one_that_serves() {
        for seed in 0..10 {
            let (mut trio, old) = Trio::led(seed);
            // Raise the delay gradually, so that no election timer fires, until a round trip takes
            // longer than the lease duration.
            for tenths in [6, 9] {
                trio.slow = Some((old, GroupTimes::default().election_timeout() * tenths / 10));
                trio.run(20);
            }
            assert_eq!(trio.leaders(), [old], "seed {seed}: followers still receive heartbeats");
            assert!(!trio.members[&old].may_serve(trio.now), "seed {seed}");
            let mut ticks = 0;
            while !trio.members.values().any(|group| group.may_serve(trio.now)) {
                trio.run(10);
                ticks += 10;
                assert!(ticks < 2_000, "seed {seed}: no leader is serving after 20 s");
            }
            assert!(!trio.members[&old].may_serve(trio.now), "seed {seed}");
        }
    }

    #[test]
    fn a_leader_that_has_committed_nothing_yet_is_given_its_time() {
        let mut alone = Trio::of(&[FIRST], 7);
        alone.stuck = true;
        alone.run(60);
        assert_eq!(alone.leaders(), [FIRST]);
        let term = alone.members[&FIRST].term();
        alone.run(500);
        assert_eq!((alone.leaders(), alone.members[&FIRST].term()), (vec![FIRST], term));
        assert!(!alone.members[&FIRST].may_serve(alone.now));
        alone.stuck = false;
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now));
    }

    /// Simulates an overloaded machine.
    #[test]
    fn an_only_voter_serves_however_late_its_turns_are() {
        let mut alone = Trio::of(&[FIRST], 7);
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now + Duration::from_secs(9)));
    }

    #[test]
    fn one_that_elects_itself_waits_for_its_disk() {
        let mut alone = Trio::of(&[FIRST], 7);
        alone.stuck = true;
        alone.run(60);
        alone.members.get_mut(&FIRST).unwrap().node.step_down();
        alone.run(200);
        assert_eq!(alone.leaders(), []);
        alone.stuck = false;
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now));
    }

    #[test]
    fn a_leader_that_was_removed_gives_way() {
        let (mut trio, old) = Trio::led(7);
        let leader = trio.members.get_mut(&old).unwrap();
        leader.propose_change(&[Change::Remove(old)]).unwrap();
        leader.propose(Bytes::from_static(b"after")).unwrap();
        trio.run(100);
        let leaders = trio.leaders();
        assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
        assert_eq!(trio.members[&leaders[0]].membership().voters.len(), 2);
        let leader = trio.members.get_mut(&leaders[0]).unwrap();
        leader.propose(Bytes::from_static(b"on")).unwrap();
        trio.run(5);
        assert_eq!(trio.committed[&leaders[0]].last().unwrap().as_ref(), b"on");
    }

    #[test]
    fn a_leader_commits_what_it_took_before_it_makes_way() {
        let (mut trio, old) = Trio::led(7);
        let to = InstanceId(old.0 % 3 + 1);
        let now = trio.now;
        let group = trio.members.get_mut(&old).unwrap();
        let index = group.propose(Bytes::from_static(b"last")).unwrap();
        group.transfer_leader(to);
        assert!(!group.node().is_transferring());
        assert!(!group.may_serve(now), "new requests are rejected");
        assert_eq!(group.propose(Bytes::from_static(b"late")), Err(ProposeError::NotLeader));
        trio.run(10);
        assert_eq!(trio.leaders(), [to]);
        assert_eq!(trio.committed[&old].last().unwrap().as_ref(), b"last");
        assert!(trio.members[&old].committed() >= index);
    }

    #[test]
    fn a_leader_that_cannot_commit_does_not_make_way() {
        let (mut trio, old) = Trio::led(7);
        trio.cut = Some(old);
        let group = trio.members.get_mut(&old).unwrap();
        group.propose(Bytes::from_static(b"last")).unwrap();
        group.transfer_leader(InstanceId(old.0 % 3 + 1));
        let timeout = GroupTimes::default().election_timeout();
        group.advance(trio.now + timeout / 2);
        group.transfer_leader(InstanceId(old.0 % 3 + 1));
        group.advance(trio.now + timeout);
        assert!(group.lead_transferee.is_some(), "the second request extends the deadline");
        group.advance(trio.now + timeout * 3 / 2);
        assert!(group.is_leader() && group.lead_transferee.is_none());
    }

    #[test]
    fn a_transfer_ends_the_lease_at_once() {
        let (mut trio, leader) = Trio::led(7);
        let other = InstanceId(leader.0 % 3 + 1);
        let now = trio.now;
        let group = trio.members.get_mut(&leader).unwrap();
        group.transfer_leader(other);
        assert!(!group.may_serve(now));
        trio.run(10);
        assert_eq!(trio.leaders(), [other]);
    }
}
