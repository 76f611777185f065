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
#[cfg(test)]
mod tests;
mod witness;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_runtime::Mono;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::raft::{
    Entry, MemberChange, Membership, Message, Node, NodeConfig, Progress, ProposeError, Ready,
    RecoveredLog, Role, SnapshotMeta, WalDemand,
};
use lease::{Lease, LeaseGaps};
use witness::{Replication, WitnessGate};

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
    /// The time of the `Ready`, to the nearest tick.
    since: Mono,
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
    /// The end of the promise that this member made by answering a leader. Until then, it ignores
    /// vote requests other than those of a leadership transfer.
    promised_until: Mono,
    /// Responses waiting for durability, ordered by `Ready` number and by WAL ticket.
    held: VecDeque<HeldMessages>,
    /// The number of the last `Ready` with a new term or a snapshot, and the term at that time.
    last_barrier: (u64, Option<Term>),
    /// The latest event time passed to this group.
    now: Mono,
    /// Whether an immediate campaign is deferred until log replay has nearly finished. Applies to
    /// the sole voter of a restarted group.
    campaign_after_replay: bool,
    /// The time at which a message was last received from each other member.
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
    /// The end of the durable log, and the time since which it has stayed there although later
    /// entries are committed.
    durable_lag: (LogIndex, Mono),
    /// The time before which the leader leaves the learners out of its read-index rounds.
    next_learner_heartbeat: Mono,
    /// The messages held back from the witness, if this member has led in the given term with one.
    witness_gate: Option<(Term, WitnessGate)>,
    /// Whether a degraded group may commit new commands with the vote of its witness.
    pub allows_degraded_writes: bool,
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

/// The number of election timeouts after which a leader with a witness transfers leadership if its
/// disk stalls. It is lower, because only one replica stores the entries that commit meanwhile.
const STALLED_TIMEOUTS_WITH_WITNESS: u64 = 2;

/// The number of election timeouts for which a follower answers heartbeats while its disk stalls.
/// It is limited, because each answer lets the leader send more entries, which wait in memory.
const SLOW_DISK_TIMEOUTS: u32 = 16;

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
            // Followers in the ring need catalog changes promptly. In a replica set, a follower
            // that serves a read asks for the commit index, so it can piggyback on the next
            // message.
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
            promised_until: now,
            held: VecDeque::new(),
            last_barrier: (0, None),
            now,
            last_contact: BTreeMap::new(),
            leader_since: None,
            lead_transferee: None,
            lease_gaps: LeaseGaps::default(),
            apply_stall: (LogIndex(0), 0),
            durable_lag: (LogIndex(0), now),
            next_learner_heartbeat: now,
            witness_gate: None,
            allows_degraded_writes: true,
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
        let votes = |id: &InstanceId| self.membership().voters.contains(id) && !id.is_witness();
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
    #[inline(always)]
    pub fn may_serve(&self, now: Mono) -> bool {
        self.is_leader()
            && self.lead_transferee.is_none()
            && self.node.committed_in_term()
            && self.has_lease(now)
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
        if self.node.matched(message.from()).is_some() {
            self.last_contact.insert(message.from(), now);
        }
        self.tick_before_message(now);
        if self.would_break_promise(now, &message) {
            return;
        }
        let (silent, sender) = (self.node.silent_ticks(), message.from());
        let is_from_leader = message.is_from_leader() && message.term() >= self.term();
        self.node.step(message);
        if is_from_leader && self.node.leader() == Some(sender) {
            // The election timer of raft-rs can expire one tick early. A longer promise would make
            // this member miss the first election after a failure.
            self.promised_until = now + (self.times.election_timeout() - self.times.tick);
        }
        if self.node.silent_ticks() < silent {
            // Restart the tick phase, because responding to the leader promises not to vote for a
            // full election timeout from now.
            self.ticked_until = now;
        }
    }

    /// Returns whether granting `message` could elect a candidate while a leader that this member
    /// has answered still holds its [`lease`].
    fn would_break_promise(&self, now: Mono, message: &Message) -> bool {
        message.is_vote_request()
            && now < self.promised_until
            && message.term() >= self.term()
            && !message.is_transfer_vote_request()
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
        self.track_disk();
        if self.node.appliable() < self.committed() {
            let ticks = u32::try_from(self.apply_stall.1).unwrap_or(u32::MAX);
            self.transfer_if_disk_stalled(self.times.tick * ticks);
        }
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

    /// Restarts the measurements of a stall if the log has made progress or has no work.
    fn track_disk(&mut self) {
        let appliable = self.node.appliable();
        let waits = self.is_leader() && appliable < self.last_index();
        if !waits || appliable != self.apply_stall.0 {
            self.apply_stall = (appliable, 0);
        }
        let durable = self.node.durable_index();
        if durable >= self.committed() || durable != self.durable_lag.0 {
            self.durable_lag = (durable, self.now);
        }
    }

    /// Returns how long this member's disk has synced none of the entries that the other members
    /// have committed, as of the last [`Group::advance`].
    pub fn disk_stall(&self) -> Duration {
        let (durable, since) = self.durable_lag;
        let lags = durable == self.node.durable_index() && durable < self.committed();
        if lags { self.now.since(since) } else { Duration::ZERO }
    }

    /// Transfers leadership if this instance's disk has been stalled for too long. `stall` is how
    /// long it has failed to sync entries that other instances have committed, in this group or in
    /// another that shares the WAL.
    ///
    /// Such a leader cannot apply these entries, so no schema or membership change would ever
    /// finish. Callers that wait for an entry to be applied on this member still have to wait for
    /// its disk.
    pub fn transfer_if_disk_stalled(&mut self, stall: Duration) {
        let may_try = self.lead_transferee.is_none() && !self.node.is_transferring();
        let has_witness = self.witness_gate.is_some();
        let timeouts = if has_witness { STALLED_TIMEOUTS_WITH_WITNESS } else { STALLED_TIMEOUTS };
        if stall > self.times.election_timeout() * timeouts as u32
            && self.is_leader()
            && may_try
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
            self.last_contact.retain(|id, _| self.node.matched(*id).is_some());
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

    /// Replaces the data of the [unsent](Node::unsent_last) entry at `index`.
    pub fn amend(&mut self, index: LogIndex, data: &Bytes) {
        self.node.amend(index, data);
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

    /// Records that the leader of `term` has committed the entry of that term at `index`, so that a
    /// follower can apply it without waiting for the next Raft message. Has no effect until the
    /// local log has that entry.
    pub fn learn_commit(&mut self, index: LogIndex, term: Term) {
        self.node.learn_commit(index, term);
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
            self.lease.revoke(self.node.term());
            self.node.transfer_leader(to);
        }
    }

    /// Records that the connection to the member `id` has failed.
    ///
    /// If that is the leader, it has probably crashed. The other replicas then campaign as soon as
    /// its lease allows, one after another in a fixed order instead of after random delays.
    pub fn report_unreachable(&mut self, id: InstanceId) {
        self.node.report_unreachable(id);
        if self.witness_gate.is_some() {
            self.last_contact.remove(&id);
        }
        if self.role() == Role::Follower && self.node.leader() == Some(id) {
            let own = self.node.id();
            let precedes = |other: &&InstanceId| **other != id && **other < own;
            let rank = self.membership().voters.iter().filter(precedes).count();
            // The extra tick lets the other voters' timers expire, without which they do not vote.
            self.node.hasten_election(1 + 2 * rank * self.times.heartbeat_ticks);
        }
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

    /// See [`Node::retain_in_wal`].
    pub fn retain_in_wal(&mut self, index: LogIndex) {
        self.node.retain_in_wal(index);
    }

    /// See [`Node::send_read_back`].
    pub fn send_read_back(&mut self, id: InstanceId) -> Option<WalDemand> {
        self.node.send_read_back(id)
    }

    /// See [`Node::add_read_back`].
    pub fn add_read_back(&mut self, id: InstanceId, entries: Vec<Entry>) {
        self.node.add_read_back(id, entries);
    }

    /// See [`Node::drop_read_back`].
    pub fn drop_read_back(&mut self, id: InstanceId) {
        self.node.drop_read_back(id);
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
        if ready.snapshot.is_some() || self.last_barrier.1 != Some(self.node.term()) {
            self.last_barrier = (ready.number, Some(self.node.term()));
        }
        if self.read_index_reaches_followers() {
            ready.messages.retain(|message| !message.is_bare_heartbeat());
            self.thin_learner_heartbeats(&mut ready.messages);
        }
        self.hold_witness_messages(&mut ready.messages);
        for context in &ready.read_contexts {
            let Ok(sent_at) = <[u8; 8]>::try_from(context.as_ref()) else { continue };
            let timeout = self.times.election_timeout();
            let sent_at = Mono(u64::from_le_bytes(sent_at));
            self.update_lease_gaps(self.now);
            self.lease.renew(self.node.term(), sent_at, timeout);
        }
        Some(ready)
    }

    /// Removes the heartbeats for learners from `messages`, except twice per election timeout. A
    /// lease does not depend on learners, and the ring has thousands of them.
    fn thin_learner_heartbeats(&mut self, messages: &mut Vec<Message>) {
        if self.membership().learners.is_empty() {
            return;
        }
        if self.now < self.next_learner_heartbeat {
            let is_voter = |id| self.membership().is_voter(id);
            messages.retain(|message| !message.is_read_index_heartbeat() || is_voter(message.to()));
        } else if messages.iter().any(Message::is_read_index_heartbeat) {
            self.next_learner_heartbeat = self.now + self.times.election_timeout() / 2;
        }
    }

    /// Moves the appends and snapshots for the witness from `messages` to the [`witness`] gate.
    fn hold_witness_messages(&mut self, messages: &mut Vec<Message>) {
        let is_gated = |m: &mut Message| m.to().is_witness() && m.replicates_through().is_some();
        for message in messages.extract_if(.., is_gated) {
            let (term, through) =
                (message.term(), message.replicates_through().unwrap_or_default());
            self.witness_gate.take_if(|(gated, _)| *gated != term);
            let new = || (term, WitnessGate::new(self.now));
            self.witness_gate.get_or_insert_with(new).1.hold(message, through);
        }
    }

    /// Returns the held messages that the witness may now get. A leader with a witness must call
    /// this after each [`Group::take_ready`], whether or not that had output.
    pub fn take_witness_messages(&mut self) -> Vec<Message> {
        let Some((term, mut gate)) = self.witness_gate.take() else { return Vec::new() };
        if self.term() != term
            || !self.is_leader()
            || !self.membership().members().any(InstanceId::is_witness)
        {
            return Vec::new();
        }
        let (log, was_degraded) = (self.replication(), gate.is_degraded());
        gate.update(self.now, self.times.election_timeout(), log);
        if gate.is_degraded() && !was_degraded {
            basalt_runtime::sometimes!("group: degraded, commits with the witness");
            tracing::warn!(group = %self.id(), "replica is unavailable: the group is degraded");
        } else if was_degraded && !gate.is_degraded() {
            tracing::info!(group = %self.id(), "replica has caught up: no longer degraded");
        }
        let released =
            std::iter::from_fn(|| gate.release(log, self.allows_degraded_writes)).collect();
        self.witness_gate = Some((term, gate));
        released
    }

    /// Returns how far the leader's log is replicated without the help of the witness.
    fn replication(&self) -> Replication {
        let replicas = self.membership().voters.iter().filter(|id| !id.is_witness());
        let others = replicas.clone().filter(|id| **id != self.node.id());
        // The leader and this many others are a majority of the replicas and the witness.
        let needed = replicas.count().div_ceil(2).max(1);
        let matched = others.clone().filter_map(|id| self.node.matched(*id));
        let is_on_enough =
            |index: &LogIndex| matched.clone().filter(|at| at >= index).count() >= needed;
        let is_recent = |at: &&Mono| self.now.since(**at) < self.times.election_timeout();
        let contacts = others.filter_map(|id| self.last_contact.get(id)).filter(is_recent);
        Replication {
            replicated: matched.clone().filter(is_on_enough).max().unwrap_or_default(),
            has_contact: contacts.count() >= needed,
            last: self.last_index(),
            durable: self.node.durable_index(),
        }
    }

    /// Returns whether this member is a degraded leader whose commands must wait for another
    /// replica.
    pub fn refuses_writes(&self) -> bool {
        self.is_degraded() && !self.allows_degraded_writes
    }

    /// Returns whether this member is a leader that needs its witness in order to commit.
    pub fn is_degraded(&self) -> bool {
        self.witness_gate.as_ref().is_some_and(|(_, gate)| gate.is_degraded())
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
        self.held.push_back(HeldMessages { number, ticket, since: self.ticked_until, messages });
    }

    /// Records that the WAL is durable up to `ticket`, and returns the responses that may now be
    /// sent.
    pub fn durable(&mut self, ticket: u64) -> Vec<Message> {
        let mut out = Vec::new();
        if self.held.is_empty() {
            return out;
        }
        let mut number = None;
        while let Some(held) = self.held.pop_front_if(|held| held.ticket <= ticket) {
            number = Some(held.number);
            out.extend(held.messages);
        }
        if let Some(number) = number {
            self.node.persisted(number);
        }
        if self.answers_heartbeats_early() {
            for held in &mut self.held {
                out.extend(held.messages.extract_if(.., |message| message.is_heartbeat_response()));
            }
        }
        out
    }

    /// Returns whether responses to heartbeats may overtake the entries that a slow disk has yet to
    /// sync. They acknowledge only the term and the snapshot. Without them, a pause of the
    /// followers' disks would make the leader of every group step down.
    fn answers_heartbeats_early(&self) -> bool {
        self.held.front().is_some_and(|oldest| {
            let waited = self.ticked_until.max(oldest.since).since(oldest.since);
            let tolerated = self.times.election_timeout() * SLOW_DISK_TIMEOUTS;
            oldest.number > self.last_barrier.0
                && (self.times.heartbeat()..tolerated).contains(&waited)
        })
    }
}
