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
    Entry, MemberChange, Membership, Message, Node, NodeConfig, Progress, ProposeError, Ready,
    RecoveredLog, Role, SnapshotMeta,
};
use lease::{Lease, LeaseGaps};

/// The timing parameters of a Raft group. Timeouts are multiples of `tick`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupTiming {
    pub tick: Duration,
    /// The minimum election timeout in ticks. The randomized timeout is less than twice this value.
    pub election_ticks: usize,
    /// The interval between the leader's read-index rounds, in ticks.
    pub heartbeat_ticks: usize,
}

impl Default for GroupTiming {
    fn default() -> GroupTiming {
        GroupTiming { tick: Duration::from_millis(10), election_ticks: 15, heartbeat_ticks: 3 }
    }
}

impl GroupTiming {
    pub fn election_timeout(&self) -> Duration {
        self.tick * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    pub fn heartbeat(&self) -> Duration {
        self.tick * u32::try_from(self.heartbeat_ticks).unwrap_or(u32::MAX)
    }
}

/// The responses of one `Ready`, which must not be sent until that `Ready` is durable.
#[derive(Debug)]
struct HeldMessages {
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
    times: GroupTiming,
    lease: Lease,
    /// The time up to which ticks have been delivered to the Raft node.
    ticked_until: Mono,
    /// The time at which the leader starts its next read-index round.
    next_read_index: Mono,
    /// Vote requests are ignored before this time, because a lease granted before the restart may
    /// still be valid.
    no_votes_before: Mono,
    /// Responses waiting for durability, ordered by `Ready` number and by WAL ticket.
    held: VecDeque<HeldMessages>,
    /// The latest event time passed to this group.
    now: Mono,
    /// Whether an immediate campaign is deferred until log replay has nearly finished. Applies to
    /// the sole voter of a restarted group.
    campaign_after_replay: bool,
    /// The time at which the leader last received a message from each other member.
    last_contact: BTreeMap<InstanceId, Mono>,
    /// The term in which this member is the leader, and the time it became the leader.
    leader_since: Option<(Term, Mono)>,
    /// The target and deadline of a leadership transfer that is waiting for the log to commit.
    lead_transferee: Option<(InstanceId, Mono)>,
    lease_gaps: LeaseGaps,
    /// The state for detecting a stalled leader: the highest log index last seen to be both
    /// committed and locally durable, and the number of ticks for which that index has not advanced
    /// although later entries exist.
    apply_stall: (LogIndex, u64),
}

/// The maximum size of an append message in bytes. A single entry may exceed it.
const APPEND_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of unacknowledged append messages per follower. A lagging follower is sent
/// all of them in one turn, so their total size must stay well below a link's send queue limit.
const INFLIGHT_APPENDS_MAX: usize = 256;

/// A leader steps down when its accumulated time without a lease ([`LeaseGaps`]) exceeds this many
/// election timeouts.
const LEASELESS_TIMEOUTS: u64 = 8;

/// A leader is stalled if its pending entries cannot be applied for this many election timeouts.
const STALLED_TIMEOUTS: u64 = 16;

/// A member forgets its leader after this many election timeouts without contact.
const SILENT_TIMEOUTS: usize = 3;

/// A wake-up that is more than this many ticks late is treated as a process pause.
const LATE_TICKS: u64 = 3;

impl Group {
    /// Creates instance `id`'s member of the Raft group `group` from its recovered log. `seed`
    /// determines its randomized election timeouts. `restarted` means that a previous incarnation
    /// may have voted or responded to a leader, so the member refuses votes for one election
    /// timeout.
    pub fn new(
        group: GroupId,
        id: InstanceId,
        times: GroupTiming,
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
            max_append_bytes: if tiny { 1 } else { APPEND_BYTES_MAX },
            max_inflight: if one { 1 } else { INFLIGHT_APPENDS_MAX },
            // Followers in the ring need catalog changes promptly. In a replica set, reads go to
            // the leader, so the commit index can piggyback on the next message.
            broadcast_commits: group == GroupId::RING,
        };
        let no_votes_before = if restarted { now + times.election_timeout() } else { now };
        Group {
            node: Node::new(config, log),
            campaign_after_replay: false,
            times,
            lease: Lease::default(),
            ticked_until: now,
            next_read_index: now,
            no_votes_before,
            held: VecDeque::new(),
            now,
            last_contact: BTreeMap::new(),
            leader_since: None,
            lead_transferee: None,
            lease_gaps: LeaseGaps::default(),
            apply_stall: (LogIndex(0), 0),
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
        let silence_ticks = SILENT_TIMEOUTS * self.times.election_ticks;
        let is_active = self.is_leader() || self.node.silent_ticks() < silence_ticks;
        self.node.leader().filter(|_| is_active)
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
        let is_new_leader = self
            .leader_since
            .is_none_or(|(term, since)| term != self.term() || self.now.since(since) <= timeout);
        let is_active =
            |id| self.last_contact.get(&id).is_some_and(|at| self.now.since(*at) <= timeout);
        let mut all = self.node.progress();
        for member in &mut all {
            member.recent_active = is_new_leader || is_active(member.id);
        }
        all
    }

    /// Returns the best target for a leadership transfer: the active voter with the longest
    /// matching log.
    pub fn successor(&self) -> Option<InstanceId> {
        self.successor_among(|_| true)
    }

    /// Returns the best target for a leadership transfer among the members that satisfy `wanted`.
    pub fn successor_among(&self, wanted: impl Fn(InstanceId) -> bool) -> Option<InstanceId> {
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

    /// Returns whether the log may contain a membership change after the index `applied`, in which
    /// case no other change may be proposed yet. Meaningful only on the leader.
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
        self.is_leader() && self.apply_stall.1 > STALLED_TIMEOUTS * self.times.election_ticks as u64
    }

    /// Processes a Raft message from another member.
    pub fn step(&mut self, now: Mono, message: Message) {
        if message.is_vote_request() && now < self.no_votes_before {
            tracing::debug!(group = %self.id(), "ignoring vote request: restarted less than an election timeout ago");
            return;
        }
        self.now = self.now.max(now);
        if self.is_leader() && self.membership().contains(message.from()) {
            self.last_contact.insert(message.from(), now);
        }
        self.tick_before_message(now);
        let silent = self.node.silent_ticks();
        self.node.step(message);
        if self.node.silent_ticks() < silent {
            // Restart the tick phase, because responding to the leader promises not to vote for a
            // full election timeout from now.
            self.ticked_until = now;
        }
    }

    /// Delivers the ticks that elapsed before a message arrived, stopping short of firing a timer.
    ///
    /// If these ticks were delivered after the message, they would count against the election timer
    /// that the message resets, and break the promise on which the leader lease depends.
    fn tick_before_message(&mut self, now: Mono) {
        let due = self.ticks_due(now);
        let (count, passed) = match self.ticks_until_timer() {
            Some(until_timer) if due > until_timer + LATE_TICKS => (1.min(until_timer - 1), due),
            Some(until_timer) => (due.min(until_timer - 1), due.min(until_timer - 1)),
            None => (due.min(self.times.election_ticks as u64), due),
        };
        self.deliver_ticks(count, passed);
    }

    fn ticks_due(&self, now: Mono) -> u64 {
        now.since(self.ticked_until).as_nanos() as u64 / self.times.tick.as_nanos() as u64
    }

    /// Returns the ticks until the next Raft timer fires (at least 1), or `None` if none is
    /// running.
    fn ticks_until_timer(&self) -> Option<u64> {
        self.node.ticks_to_event().map(|ticks| ticks as u64)
    }

    /// Ticks the Raft node `count` times and marks `passed` tick intervals of elapsed time as
    /// accounted for. The two differ when ticks are skipped, such as after a process pause.
    fn deliver_ticks(&mut self, count: u64, passed: u64) {
        self.ticked_until = Mono(self.ticked_until.0 + passed * self.times.tick.as_nanos() as u64);
        self.lease_gaps.add_ticks(count);
        self.apply_stall.1 += count;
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
        let count = match self.ticks_until_timer() {
            Some(until_timer) if due > until_timer + LATE_TICKS => 1,
            Some(until_timer) => due.min(until_timer),
            // A learner never campaigns, but it may receive a vote request before it learns of its
            // promotion, so it must track how long the leader has been silent.
            None => due.min(self.times.election_ticks as u64),
        };
        self.deliver_ticks(count, due);
        self.now = self.now.max(now);
        self.track_leadership();
        if self.is_leader()
            && self.lease.is_revoked(self.node.term())
            && !self.node.is_transferring()
        {
            // The transfer failed and the lease stays revoked for this term. Step down, because
            // this member could otherwise remain the leader indefinitely without serving.
            tracing::info!(group = %self.id(), "leadership transfer failed, stepping down");
            self.node.step_down();
        }
        self.step_down_without_lease(now);
        self.transfer_if_disk_stalled();
        self.lead_transferee = self.lead_transferee.filter(|(_, until)| now < *until);
        if self.is_leader() && now >= self.next_read_index {
            // Align to multiples of the period, so that all groups on an instance send their rounds
            // together.
            let period = self.times.heartbeat().as_nanos() as u64;
            self.next_read_index = Mono((now.0 / period + 1) * period);
            self.node.read_index(now.0.to_le_bytes().to_vec());
        }
    }

    /// Steps down if responses are persistently too slow or too rare to maintain a lease. Followers
    /// still receive heartbeats from such a leader, so the group would otherwise stay unavailable.
    /// A member with faster links may win the next election.
    fn step_down_without_lease(&mut self, now: Mono) {
        // No read-index round can run until the first entry of the term commits, which may take as
        // long as a snapshot transfer.
        let can_renew = self.is_leader() && self.node.committed_in_term();
        if !can_renew {
            self.lease_gaps = LeaseGaps::default();
        }
        if self.update_lease_gaps(now) > LEASELESS_TIMEOUTS * self.times.election_ticks as u64 {
            basalt_runtime::sometimes!("group: leader without a lease steps down");
            tracing::warn!(group = %self.id(), "responses are too slow or too rare to maintain the lease, stepping down");
            self.lease_gaps = LeaseGaps::default();
            self.node.step_down();
        }
    }

    /// Updates and returns the leader's accumulated time without a lease ([`LeaseGaps`]), in ticks.
    /// Must run before each renewal, because the lease may have lapsed between two wake-ups.
    fn update_lease_gaps(&mut self, now: Mono) -> u64 {
        let lapsed =
            if self.has_lease(now) { Duration::ZERO } else { now.since(self.lease.until()) };
        self.lease_gaps.update((lapsed.as_nanos() / self.times.tick.as_nanos()) as u64)
    }

    /// Transfers leadership if the followers commit entries that the leader's own disk fails to
    /// persist. Such a leader cannot apply them, so no schema or membership change would ever
    /// finish. Callers that wait for an entry to be applied on this member still have to wait for
    /// its disk.
    fn transfer_if_disk_stalled(&mut self) {
        let appliable = self.node.appliable();
        let waits = self.is_leader() && appliable < self.last_index();
        if !waits || appliable != self.apply_stall.0 {
            self.apply_stall = (appliable, 0);
        }
        let may_try = self.lead_transferee.is_none() && !self.node.is_transferring();
        if may_try
            && self.is_stalled()
            && appliable < self.committed()
            && self.has_quorum_without_self()
            && let Some(successor) = self.successor()
        {
            basalt_runtime::sometimes!("group: leader with a stalled disk transfers leadership");
            tracing::warn!(group = %self.id(), "WAL sync is stalled, transferring leadership");
            self.transfer_leader(successor);
        }
    }

    /// Returns whether the active voters form a quorum without this member. In a joint
    /// configuration, they must be a majority of both the old and the new voters.
    fn has_quorum_without_self(&self) -> bool {
        let Membership { voters, voters_outgoing, .. } = self.membership();
        let contacted: Vec<InstanceId> = self
            .progress()
            .into_iter()
            .filter(|p| p.recent_active && p.id != self.node.id())
            .map(|p| p.id)
            .collect();
        let is_majority = |voters: &[InstanceId]| {
            2 * voters.iter().filter(|voter| contacted.contains(voter)).count() > voters.len()
        };
        is_majority(voters) && (voters_outgoing.is_empty() || is_majority(voters_outgoing))
    }

    /// Returns whether this member gained or lost leadership, or became the leader of a different
    /// term, since the last [`Group::advance`].
    pub fn has_new_role(&self) -> bool {
        self.leader_since.map(|(term, _)| term) != self.is_leader().then(|| self.term())
    }

    fn track_leadership(&mut self) {
        let term = self.term();
        if !self.is_leader() {
            if let Some((previous_term, _)) = self.leader_since.take() {
                tracing::info!(group = %self.id(), %previous_term, %term, "stepped down");
            }
            self.lead_transferee = None;
        } else if self.leader_since.is_none_or(|(previous_term, _)| previous_term != term) {
            assert!(
                self.leader_since.is_none_or(|(previous_term, _)| previous_term < term),
                "elected in term {term} after leading a later term"
            );
            tracing::info!(group = %self.id(), %term, "became leader");
            self.leader_since = Some((term, self.now));
            let membership = self.node.membership();
            self.last_contact.retain(|id, _| membership.contains(*id));
        }
    }

    /// Returns the time at which [`Group::advance`] should be called next.
    pub fn next_wake(&self) -> Mono {
        let ticks = match self.node.ticks_to_event() {
            Some(ticks) => {
                let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
                self.ticked_until + self.times.tick * ticks
            }
            None => Mono::NEVER,
        };
        let transfer_deadline = self.lead_transferee.map_or(Mono::NEVER, |(_, until)| until);
        if self.is_leader() {
            ticks.min(self.next_read_index).min(transfer_deadline)
        } else {
            ticks
        }
    }

    /// Appends an entry and returns its index. Fails unless this member is the leader and is not
    /// transferring leadership.
    pub fn propose(&mut self, data: Bytes) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.propose(data)
    }

    pub fn propose_change(&mut self, changes: &[MemberChange]) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.propose_change(changes)
    }

    pub fn leave_joint(&mut self) -> Result<LogIndex, ProposeError> {
        self.check_not_transferring()?;
        self.node.leave_joint()
    }

    /// Recovers the group from the loss of its quorum. See [`Node::force_sole_voter`].
    pub fn force_sole_voter(&mut self, learners: &[InstanceId]) {
        self.node.force_sole_voter(learners);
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
        self.campaign_after_replay = self.node.is_replaying();
        if !self.campaign_after_replay {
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
            self.complete_transfer();
        }
    }

    /// Hands leadership to the pending transfer target once the whole log is committed.
    fn complete_transfer(&mut self) {
        let Some((to, _)) = self.lead_transferee else { return };
        if self.committed() < self.last_index() {
            basalt_runtime::sometimes!("group: leadership transfer waits for the log to commit");
            return;
        }
        self.lead_transferee = None;
        if self.is_leader() {
            tracing::info!(group = %self.id(), %to, "transferring leadership");
            if !basalt_runtime::canary!(KeepLeaseOnTransfer) {
                self.lease.revoke(self.node.term());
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

    pub fn compact(&mut self, index: LogIndex) {
        self.node.compact(index);
    }

    /// Discards the log entries up to `applied` from memory if the group has no other member that
    /// could need them. They remain in the WAL.
    pub fn discard_applied(&mut self, applied: LogIndex) {
        self.node.discard_applied(applied);
    }

    /// Discards the oldest applied entries, at most up to `index`, while the log in memory is
    /// larger than `retained_bytes`. They remain in the WAL.
    pub fn discard_excess(&mut self, index: LogIndex, retained_bytes: usize) {
        self.node.discard_excess(index, retained_bytes);
    }

    /// Returns the Raft output of this turn, if any, after renewing the lease from the completed
    /// read-index rounds.
    ///
    /// The caller must persist the snapshot, entries and hard state, then call [`Group::hold`].
    pub fn take_ready(&mut self) -> Option<Ready> {
        self.complete_transfer();
        if self.campaign_after_replay {
            self.campaign();
        }
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        if self.read_index_reaches_followers() {
            ready.messages.retain(|message| !message.is_bare_heartbeat());
        }
        for context in &ready.read_contexts {
            let Ok(sent_at) = <[u8; 8]>::try_from(context.as_ref()) else { continue };
            let timeout = self.times.election_timeout();
            let sent_at = Mono(u64::from_le_bytes(sent_at));
            self.update_lease_gaps(self.now);
            self.lease.renew(self.node.term(), sent_at, timeout);
        }
        Some(ready)
    }

    /// Returns whether read-index rounds reach all followers in every period, which makes Raft's
    /// own heartbeats redundant.
    fn read_index_reaches_followers(&self) -> bool {
        // With a sole voter, raft-rs completes a read-index round locally and contacts no learner.
        self.is_leader() && self.node.committed_in_term() && self.membership().voters.len() > 1
    }

    /// Withholds `messages`, the responses of the Raft `Ready` with this `number`, until
    /// [`Group::durable`] reports that the WAL is synced up to the position `ticket`.
    pub fn hold(&mut self, number: u64, ticket: u64, messages: Vec<Message>) {
        if let Some(last) = self.held.back() {
            assert!(
                last.number < number && last.ticket <= ticket,
                "ready {number} at {ticket} after ready {} at {}",
                last.number,
                last.ticket
            );
        }
        self.held.push_back(HeldMessages { number, ticket, messages });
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
    struct TestCluster {
        members: BTreeMap<InstanceId, Group>,
        /// A member that is partitioned from the others.
        partitioned: Option<InstanceId>,
        /// A member whose outgoing messages are delayed, and the delay.
        slow: Option<(InstanceId, Duration)>,
        in_flight: Vec<(Mono, Message)>,
        /// Whether the disks of all members are stalled.
        all_disks_stalled: bool,
        /// A single member whose disk is stalled.
        stalled_disk: Option<InstanceId>,
        now: Mono,
        /// The number of messages delivered.
        delivered: usize,
        /// The largest number of entry bytes that a member has sent in one `Ready`.
        max_burst_bytes: usize,
        committed: BTreeMap<InstanceId, Vec<Bytes>>,
    }

    impl TestCluster {
        fn new(seed: u64) -> TestCluster {
            TestCluster::with_voters(&[InstanceId(1), InstanceId(2), InstanceId(3)], seed)
        }

        /// Creates a cluster with the given voters.
        fn with_voters(ids: &[InstanceId], seed: u64) -> TestCluster {
            TestCluster::in_group(GroupId(1), ids, seed)
        }

        fn in_group(group: GroupId, ids: &[InstanceId], seed: u64) -> TestCluster {
            let membership = Membership { voters: ids.to_vec(), ..Membership::default() };
            let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
            let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
            let member = |id| {
                let recovered = RecoveredLog::new(start.clone(), hard);
                let times = GroupTiming::default();
                (id, Group::new(group, id, times, seed, Mono(0), false, recovered))
            };
            TestCluster {
                members: ids.iter().copied().map(member).collect(),
                partitioned: None,
                slow: None,
                in_flight: Vec::new(),
                all_disks_stalled: false,
                stalled_disk: None,
                now: Mono(0),
                delivered: 0,
                max_burst_bytes: 0,
                committed: BTreeMap::new(),
            }
        }

        /// Returns a three-member cluster and its elected leader.
        fn with_leader(seed: u64) -> (TestCluster, InstanceId) {
            let mut cluster = TestCluster::new(seed);
            cluster.run(60);
            let leader = cluster.leaders()[0];
            (cluster, leader)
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
            let mut messages = Vec::new();
            for (id, group) in &mut self.members {
                let ready = group.take_ready();
                if let Some(ready) = &ready {
                    let sent = ready.messages.iter().map(Message::entry_bytes).sum();
                    self.max_burst_bytes = self.max_burst_bytes.max(sent);
                    messages.extend(ready.messages.iter().cloned());
                    group.hold(ready.number, 0, ready.persisted_messages.clone());
                }
                if !self.all_disks_stalled && self.stalled_disk != Some(*id) {
                    messages.extend(group.durable(0));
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
            self.in_flight.extend(messages.into_iter().map(|message| (arrival(&message), message)));
            let now = self.now;
            let messages: Vec<_> = self.in_flight.extract_if(.., |(at, _)| *at <= now).collect();
            let any = !messages.is_empty();
            for (_, message) in messages {
                if self.partitioned.is_some_and(|id| id == message.to() || id == message.from()) {
                    continue;
                }
                if let Some(group) = self.members.get_mut(&message.to()) {
                    self.delivered += 1;
                    group.step(self.now, message);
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
    fn leader_is_stalled_until_its_disk_recovers() {
        let leader = InstanceId(1);
        let mut lone = TestCluster::with_voters(&[leader], 7);
        lone.run(60);
        lone.all_disks_stalled = true;
        lone.run(500);
        assert!(!lone.members[&leader].is_stalled(), "there is nothing to commit");
        lone.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        lone.run(230);
        assert!(!lone.members[&leader].is_stalled(), "the stall timeout has not elapsed");
        lone.run(20);
        assert!(lone.leaders() == [leader] && lone.members[&leader].is_stalled());
        lone.all_disks_stalled = false;
        lone.run(5);
        assert!(lone.leaders() == [leader] && !lone.members[&leader].is_stalled());
    }

    #[test]
    fn leader_with_stalled_disk_transfers_leadership() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        cluster.stalled_disk = Some(old);
        cluster.run(500);
        assert_eq!(cluster.leaders(), [old], "there is nothing to write");
        cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        cluster.run(230);
        assert_eq!(cluster.leaders(), [old], "the stall timeout has not elapsed");
        assert!(cluster.members[&old].committed() > cluster.members[&old].node.appliable());
        cluster.run(100);
        let leaders = cluster.leaders();
        assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
        let now = cluster.now;
        let leader = cluster.members.get_mut(&leaders[0]).unwrap();
        assert!(leader.may_serve(now));
        leader.propose(Bytes::from_static(b"y")).unwrap();
        cluster.stalled_disk = None;
        cluster.run(20);
        assert_eq!(cluster.committed[&old], [&b"x"[..], b"y"]);
    }

    #[test]
    fn leader_with_stalled_disk_stays_if_others_lack_quorum() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        cluster.stalled_disk = Some(old);
        cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        cluster.run(5);
        let other = cluster.members.keys().copied().find(|id| *id != old).unwrap();
        cluster.partitioned = Some(other);
        cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"y")).unwrap();
        for _ in 0..400 {
            cluster.run(1);
            assert!(
                cluster.leaders().contains(&old) && cluster.members[&old].may_serve(cluster.now)
            );
        }
        assert!(cluster.members[&old].is_stalled());
    }

    #[test]
    fn lagging_follower_catches_up_in_bounded_bursts() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        let isolated = InstanceId(old.0 % 3 + 1);
        cluster.partitioned = Some(isolated);
        for _ in 0..64 {
            let leader = cluster.members.get_mut(&old).unwrap();
            for _ in 0..100 {
                leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
            }
            cluster.run(1);
        }
        cluster.partitioned = None;
        cluster.max_burst_bytes = 0;
        let last = cluster.members[&old].last_index();
        cluster.run(100);
        assert_eq!(cluster.members[&isolated].last_index(), last);
        assert!(cluster.max_burst_bytes <= 16 << 20, "{} bytes at once", cluster.max_burst_bytes);
    }

    #[test]
    fn replaying_member_grants_votes() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        for _ in 0..100 {
            let leader = cluster.members.get_mut(&old).unwrap();
            for _ in 0..100 {
                leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
            }
            cluster.run(1);
        }
        cluster.run(10);
        let restarted_id = InstanceId(old.0 % 3 + 1);
        let known = &cluster.members[&restarted_id];
        let hard =
            HardState { term: known.term(), commit: known.committed(), ..Default::default() };
        let start = known.node.snapshot().clone();
        let mut log = RecoveredLog::new(start.clone(), hard);
        for index in start.index.0 + 1..=known.last_index().0 {
            log.push(&known.node.entry(LogIndex(index)).unwrap());
        }
        let (times, now) = (GroupTiming::default(), cluster.now);
        let member = Group::new(GroupId(1), restarted_id, times, 7, now, true, log);
        cluster.members.insert(restarted_id, member);
        cluster.run(20);
        assert_eq!(cluster.members[&restarted_id].leader(), Some(old));
        cluster.partitioned = Some(old);
        cluster.run(60);
        assert!(cluster.members[&restarted_id].node.is_replaying(), "replay outlasts the election");
        let leaders = cluster.leaders();
        assert!(leaders.iter().any(|id| *id != old && *id != restarted_id), "{leaders:?}");
    }

    #[test]
    fn one_leader_commits_and_serves() {
        let mut cluster = TestCluster::new(7);
        cluster.run(60);
        let leaders = cluster.leaders();
        assert_eq!(leaders.len(), 1);
        let now = cluster.now;
        let leader = cluster.members.get_mut(&leaders[0]).unwrap();
        assert!(leader.may_serve(now));
        leader.propose(Bytes::from_static(b"x")).unwrap();
        cluster.run(5);
        for id in [1, 2, 3] {
            assert_eq!(cluster.committed[&InstanceId(id)], [Bytes::from_static(b"x")]);
        }
    }

    #[test]
    fn commit_index_is_piggybacked_except_in_the_ring() {
        let ids = [1, 2, 3].map(InstanceId);
        for (group, messages, at_once) in [(GroupId(1), 4, 1), (GroupId::RING, 8, 3)] {
            let mut cluster = TestCluster::in_group(group, &ids, 7);
            cluster.run(60);
            let leader = cluster.leaders()[0];
            let before = cluster.delivered;
            cluster.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
            while cluster.deliver() {}
            let knows = |cluster: &TestCluster| {
                cluster.committed.values().filter(|all| all.len() == 1).count()
            };
            assert_eq!(
                (cluster.delivered - before, knows(&cluster)),
                (messages, at_once),
                "{group}"
            );
            cluster.run(3);
            assert_eq!(knows(&cluster), 3);
        }
    }

    #[test]
    fn idle_leader_sends_only_read_index_rounds() {
        let (mut cluster, leader) = TestCluster::with_leader(7);
        let before = cluster.delivered;
        cluster.run(300);
        let (rounds, followers, messages_per_round_trip) = (100, 2, 2);
        assert_eq!(cluster.delivered - before, rounds * followers * messages_per_round_trip);
        assert!(cluster.members[&leader].may_serve(cluster.now));
    }

    #[test]
    fn leases_of_an_old_and_a_new_leader_never_overlap() {
        for seed in 0..50 {
            let (mut cluster, old) = TestCluster::with_leader(seed);
            cluster.partitioned = Some(old);
            for _ in 0..100 {
                cluster.run(1);
                let serving: Vec<_> =
                    cluster.members.values().filter(|g| g.may_serve(cluster.now)).collect();
                assert!(serving.len() <= 1, "seed {seed}: {serving:?}");
            }
            let serving = cluster.members.values().filter(|g| g.may_serve(cluster.now)).count();
            assert_eq!(serving, 1, "seed {seed}: the majority elected no leader within a second");
            assert!(!cluster.members[&old].may_serve(cluster.now));
        }
    }

    #[test]
    fn leader_message_restarts_the_full_election_timeout() {
        for seed in 0..20 {
            let (mut cluster, leader) = TestCluster::with_leader(seed);
            let contacted = cluster.now + Duration::from_millis(70);
            let leader = cluster.members.get_mut(&leader).unwrap();
            leader.advance(contacted);
            let heartbeat = leader.take_ready().unwrap().messages.remove(0);
            let follower = cluster.members.get_mut(&heartbeat.to()).unwrap();
            follower.step(contacted, heartbeat);
            follower.advance(contacted);
            let promised = contacted + GroupTiming::default().election_timeout();
            assert!(follower.next_wake() >= promised, "seed {seed}: campaigns too early");
        }
    }

    #[test]
    fn elections_are_a_function_of_the_seed() {
        let leader_history = |seed| {
            let mut cluster = TestCluster::new(seed);
            let mut leaders = Vec::new();
            for _ in 0..80 {
                cluster.run(1);
                leaders.push(cluster.leaders());
            }
            leaders
        };
        assert_eq!(leader_history(3), leader_history(3));
        assert!(
            (4..40).any(|seed| leader_history(seed) != leader_history(3)),
            "the seed has no effect"
        );
    }

    #[test]
    fn only_live_followers_are_reported_active() {
        let (mut cluster, leader) = TestCluster::with_leader(7);
        let isolated = *cluster.members.keys().find(|id| **id != leader).unwrap();
        cluster.partitioned = Some(isolated);
        let contacted = |cluster: &TestCluster| -> Vec<InstanceId> {
            let all = cluster.members[&leader].progress().into_iter();
            all.filter(|p| p.id != leader && p.recent_active).map(|p| p.id).collect()
        };
        assert_eq!(contacted(&cluster).len(), 2, "not yet silent for an election timeout");
        cluster.run(30);
        // Run for several periods of Raft's own quorum check.
        for _ in 0..100 {
            cluster.run(1);
            let live: Vec<_> = cluster
                .members
                .keys()
                .filter(|id| **id != leader && **id != isolated)
                .copied()
                .collect();
            assert_eq!(contacted(&cluster), live);
        }
    }

    const FIRST: InstanceId = InstanceId(1);
    const SECOND: InstanceId = InstanceId(2);
    const THIRD: InstanceId = InstanceId(3);

    /// Returns a three-member cluster and its leader. The third member starts with a membership in
    /// which it is a learner, whereas the other two count it as a voter.
    fn with_a_learner() -> (TestCluster, InstanceId) {
        let mut cluster = TestCluster::new(7);
        let voters = vec![FIRST, SECOND];
        let membership = Membership { voters, learners: vec![THIRD], ..Membership::default() };
        let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
        let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
        let recovered = RecoveredLog::new(start, hard);
        let times = GroupTiming::default();
        let learner = Group::new(GroupId(1), THIRD, times, 7, Mono(0), false, recovered);
        cluster.members.insert(THIRD, learner);
        cluster.run(60);
        let leader = cluster.leaders()[0];
        (cluster, leader)
    }

    #[test]
    fn learner_forgets_leader_after_silence_timeout() {
        let (mut cluster, leader) = with_a_learner();
        let known = |cluster: &TestCluster| cluster.members[&THIRD].leader();
        assert_eq!(known(&cluster), Some(leader));
        // Partition the learner, so that it does not even observe elections.
        cluster.partitioned = Some(THIRD);
        let mut silent = |ticks| {
            for _ in 0..ticks {
                cluster.now = Mono(cluster.now.0 + TICK_NS);
                cluster.members.get_mut(&THIRD).unwrap().advance(cluster.now);
            }
            known(&cluster)
        };
        let almost = SILENT_TIMEOUTS * GroupTiming::default().election_ticks - 4;
        assert_eq!(silent(almost), Some(leader));
        assert_eq!(silent(4), None);
    }

    #[test]
    fn a_learner_votes_once_the_leader_was_silent_for_an_election_timeout() {
        // The third member does not know that it is a voter.
        let (mut cluster, leader) = with_a_learner();
        let other = if leader == FIRST { SECOND } else { FIRST };
        cluster.partitioned = Some(leader);
        cluster.run(100);
        assert!(cluster.leaders().contains(&other), "the learner's vote was needed");
    }

    #[test]
    fn group_recovers_from_failed_transfer() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        let isolated = *cluster.members.keys().find(|id| **id != old).unwrap();
        cluster.partitioned = Some(isolated);
        cluster.members.get_mut(&old).unwrap().transfer_leader(isolated);
        cluster.run(100);
        let serving = cluster.members.values().filter(|group| group.may_serve(cluster.now)).count();
        assert_eq!(serving, 1);
    }

    #[test]
    fn leader_too_slow_for_a_lease_steps_down() {
        for seed in 0..10 {
            let (mut cluster, old) = TestCluster::with_leader(seed);
            // Raise the delay gradually, so that no election timer fires, until a round trip takes
            // longer than the lease duration.
            for tenths in [6, 9] {
                cluster.slow = Some((old, GroupTiming::default().election_timeout() * tenths / 10));
                cluster.run(20);
            }
            assert_eq!(cluster.leaders(), [old], "seed {seed}: followers still receive heartbeats");
            assert!(!cluster.members[&old].may_serve(cluster.now), "seed {seed}");
            let mut ticks = 0;
            while !cluster.members.values().any(|group| group.may_serve(cluster.now)) {
                cluster.run(10);
                ticks += 10;
                assert!(ticks < 2_000, "seed {seed}: no leader is serving after 20 s");
            }
            assert!(!cluster.members[&old].may_serve(cluster.now), "seed {seed}");
        }
    }

    #[test]
    fn leader_does_not_step_down_before_first_commit() {
        let mut alone = TestCluster::with_voters(&[FIRST], 7);
        alone.all_disks_stalled = true;
        alone.run(60);
        assert_eq!(alone.leaders(), [FIRST]);
        let term = alone.members[&FIRST].term();
        alone.run(500);
        assert_eq!((alone.leaders(), alone.members[&FIRST].term()), (vec![FIRST], term));
        assert!(!alone.members[&FIRST].may_serve(alone.now));
        alone.all_disks_stalled = false;
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now));
    }

    /// Checks that a sole voter may still serve requests after a long pause without lease renewal,
    /// as happens on an overloaded machine.
    #[test]
    fn sole_voter_lease_never_expires() {
        let mut alone = TestCluster::with_voters(&[FIRST], 7);
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now + Duration::from_secs(9)));
    }

    #[test]
    fn sole_voter_campaigns_only_with_durable_log() {
        let mut alone = TestCluster::with_voters(&[FIRST], 7);
        alone.all_disks_stalled = true;
        alone.run(60);
        alone.members.get_mut(&FIRST).unwrap().node.step_down();
        alone.run(200);
        assert_eq!(alone.leaders(), []);
        alone.all_disks_stalled = false;
        alone.run(60);
        assert!(alone.members[&FIRST].may_serve(alone.now));
    }

    #[test]
    fn removed_leader_steps_down() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        let leader = cluster.members.get_mut(&old).unwrap();
        leader.propose_change(&[MemberChange::Remove(old)]).unwrap();
        leader.propose(Bytes::from_static(b"after")).unwrap();
        cluster.run(100);
        let leaders = cluster.leaders();
        assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
        assert_eq!(cluster.members[&leaders[0]].membership().voters.len(), 2);
        let leader = cluster.members.get_mut(&leaders[0]).unwrap();
        leader.propose(Bytes::from_static(b"on")).unwrap();
        cluster.run(5);
        assert_eq!(cluster.committed[&leaders[0]].last().unwrap().as_ref(), b"on");
    }

    #[test]
    fn leader_commits_its_log_before_transfer() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        let to = InstanceId(old.0 % 3 + 1);
        let now = cluster.now;
        let group = cluster.members.get_mut(&old).unwrap();
        let index = group.propose(Bytes::from_static(b"last")).unwrap();
        group.transfer_leader(to);
        assert!(!group.node().is_transferring());
        assert!(!group.may_serve(now), "new requests are rejected");
        assert_eq!(group.propose(Bytes::from_static(b"late")), Err(ProposeError::NotLeader));
        cluster.run(10);
        assert_eq!(cluster.leaders(), [to]);
        assert_eq!(cluster.committed[&old].last().unwrap().as_ref(), b"last");
        assert!(cluster.members[&old].committed() >= index);
    }

    #[test]
    fn transfer_is_abandoned_if_log_cannot_commit() {
        let (mut cluster, old) = TestCluster::with_leader(7);
        cluster.partitioned = Some(old);
        let group = cluster.members.get_mut(&old).unwrap();
        group.propose(Bytes::from_static(b"last")).unwrap();
        group.transfer_leader(InstanceId(old.0 % 3 + 1));
        let timeout = GroupTiming::default().election_timeout();
        group.advance(cluster.now + timeout / 2);
        group.transfer_leader(InstanceId(old.0 % 3 + 1));
        group.advance(cluster.now + timeout);
        assert!(group.lead_transferee.is_some(), "the second request extends the deadline");
        group.advance(cluster.now + timeout * 3 / 2);
        assert!(group.is_leader() && group.lead_transferee.is_none());
    }

    #[test]
    fn transfer_stops_serving_immediately() {
        let (mut cluster, leader) = TestCluster::with_leader(7);
        let other = InstanceId(leader.0 % 3 + 1);
        let now = cluster.now;
        let group = cluster.members.get_mut(&leader).unwrap();
        group.transfer_leader(other);
        assert!(!group.may_serve(now));
        cluster.run(10);
        assert_eq!(cluster.leaders(), [other]);
    }
}
