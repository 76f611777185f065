//! A deterministic wrapper around the raft-rs `RawNode`, with detection of lost log entries.

use std::cell::Cell;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use raft::{Config, RawNode, StateRole};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::forced_membership;
use super::log::{Log, RecoveredLog};
use super::message::Message;
use super::types::{Entry, EntryKind, HardState, MemberChange, Membership, SnapshotMeta};

/// The maximum bytes of committed entries per [`Ready`], as measured by raft-rs, so that a long log
/// is applied in batches.
const APPLY_BATCH_BYTES: u64 = 256 << 10;

/// A member does not campaign while it has more than this many committed entries left to apply.
const CAMPAIGN_BACKLOG_MAX: u64 = 4_096;
/// The maximum size of a membership change, which can name 10,000 instances. It is the only input
/// of `protobuf` 2, whose recursion is limited only by the size of its input (RUSTSEC-2024-0437).
const CHANGE_BYTES_MAX: usize = 80 << 10;

/// The Raft role of a member in its current term. A pre-candidate counts as a candidate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

/// The configuration of a Raft member.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub group: GroupId,
    pub id: InstanceId,
    /// The minimum election timeout in ticks. The randomized timeout is less than twice this value.
    pub election_ticks: usize,
    /// The leader's heartbeat interval in ticks.
    pub heartbeat_ticks: usize,
    /// The seed from which election timeouts are derived.
    pub seed: u64,
    /// The maximum size of an append message in bytes. A single entry may exceed it.
    pub max_append_bytes: u64,
    /// The maximum number of unacknowledged append messages per follower.
    pub max_inflight: usize,
    /// Whether a new commit index is broadcast immediately, rather than piggybacked on the next
    /// append or heartbeat.
    pub broadcast_commits: bool,
}

/// The reason that a proposal was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader, or is transferring leadership.
    #[error("not the leader of the group")]
    NotLeader,
    /// A conflicting operation, such as another membership change, is still in progress.
    #[error("a membership change is in progress")]
    Busy,
}

/// The leader's view of one member's replication progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    pub id: InstanceId,
    /// The highest index known to be replicated on the member.
    pub matched: LogIndex,
    /// Whether the member has responded recently. raft-rs resets this flag at every election
    /// timeout, whereas `Group::progress` reports contact within the last full election timeout.
    pub recent_active: bool,
}

/// The need of a follower for entries that are only in the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalDemand {
    /// The first entry that has not been read back. It may be in memory.
    pub next: LogIndex,
    /// The memory of the entries that have been read back and wait for flow control.
    pub unsent_bytes: usize,
}

/// The Raft output of one turn. The caller must process the fields in order.
#[derive(Debug, Default)]
pub struct Ready {
    /// The sequence number to pass to [`Node::persisted`] once the snapshot, entries and hard state
    /// are durable.
    pub number: u64,
    /// A snapshot installed from the leader. It must be persisted in the same batch as
    /// `hard_state`.
    pub snapshot: Option<SnapshotMeta>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// Messages that may be sent immediately.
    pub messages: Vec<Message>,
    /// Messages that may only be sent once this `Ready` is durable.
    pub persisted_messages: Vec<Message>,
    /// Entries to apply, which are committed and locally durable. Each is returned once, in log
    /// order.
    pub committed: Vec<Entry>,
    /// The contexts of the [`Node::read_index`] rounds that a quorum has acknowledged.
    pub read_contexts: Vec<Bytes>,
}

/// A cached randomized election timeout, with the term and the election count (`attempt`) from
/// which it was derived.
#[derive(Clone, Copy)]
struct ElectionTimeout {
    term: u64,
    attempt: u64,
    ticks: usize,
}

/// One member of a Raft group.
pub struct Node {
    raw: RawNode<Log>,
    config: NodeConfig,
    /// The number of elections that this member has started since startup. It is hashed into the
    /// randomized election timeout, so that the timeout varies between elections.
    attempt: u64,
    /// The most recently computed election timeout.
    timeout: Option<ElectionTimeout>,
    /// The membership configuration currently in effect on this member.
    membership: Membership,
    /// The index of the last committed entry returned to the caller for applying.
    emitted: u64,
    /// The last entry that recovery has left in the WAL, until the caller has applied it. raft-rs
    /// takes it as applied from the start, because it cannot wait for committed entries.
    last_unloaded: Option<LogIndex>,
    /// A description of the data loss, once acknowledged or committed entries were found missing.
    data_loss: Option<String>,
    /// The last term of which an entry is known to be committed. It saves each read a log lookup.
    committed_term: Cell<Option<u64>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "Node({:?} {:?} {:?} {:?})",
            self.config.group,
            self.config.id,
            self.role(),
            self.term()
        )
    }
}

impl Node {
    /// Creates a member from its recovered log.
    pub fn new(config: NodeConfig, log: RecoveredLog) -> Node {
        let log = log.finish();
        let applied = log.first() - 1;
        let last_unloaded = Some(LogIndex(applied)).filter(|last| *last > log.snapshot().index);
        let raft_config = Config {
            id: config.id.0,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied,
            max_size_per_msg: config.max_append_bytes,
            max_inflight_msgs: config.max_inflight,
            skip_bcast_commit: !config.broadcast_commits,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: APPLY_BATCH_BYTES,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .expect("the configuration is valid and the log was checked");
        let mut node = Node {
            raw,
            config,
            attempt: 0,
            committed_term: Cell::new(None),
            timeout: None,
            membership: Membership::default(),
            emitted: applied,
            last_unloaded,
            data_loss: None,
        };
        node.reload_membership();
        node.set_seeded_timeout();
        node
    }

    /// Overrides the random election timeout of raft-rs with one derived from the seed.
    fn set_seeded_timeout(&mut self) {
        let (term, attempt) = (self.raw.raft.term, self.attempt);
        let known = self.timeout.filter(|known| (known.term, known.attempt) == (term, attempt));
        let timeout = known.unwrap_or_else(|| ElectionTimeout {
            term,
            attempt,
            ticks: self.seeded_timeout(term, attempt),
        });
        self.timeout = Some(timeout);
        self.raw.raft.set_randomized_election_timeout(timeout.ticks);
    }

    fn seeded_timeout(&self, term: u64, attempt: u64) -> usize {
        let mut input = [0u8; 32];
        let parts = [self.config.group.0, self.config.id.0, term, attempt];
        for (chunk, part) in input.as_chunks_mut().0.iter_mut().zip(parts) {
            *chunk = part.to_le_bytes();
        }
        let span = self.config.election_ticks;
        let extra = xxh3_64_with_seed(&input, self.config.seed) % span as u64;
        span + extra as usize
    }

    /// Replaces the random election timeout with one that is `extra_ticks` above the minimum, until
    /// the next election.
    pub fn hasten_election(&mut self, extra_ticks: usize) {
        let span = self.config.election_ticks;
        let (term, attempt) = (self.raw.raft.term, self.attempt);
        self.timeout =
            Some(ElectionTimeout { term, attempt, ticks: span + extra_ticks.min(span - 1) });
        self.set_seeded_timeout();
    }

    /// Returns the highest index that `id` is known to have, or `None` if it is not a member.
    pub fn matched(&self, id: InstanceId) -> Option<LogIndex> {
        self.raw.raft.prs().get(id.0).map(|progress| LogIndex(progress.matched))
    }

    /// Returns the index up to which the local log is durable.
    pub fn durable_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.persisted)
    }

    /// Returns whether this member may start an election. A witness never may, because it has no
    /// data. Others must wait until an installed snapshot is durable and counts as applied, and
    /// until the unloaded entries are applied, among which raft-rs cannot find membership changes.
    pub fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        !self.config.id.is_witness()
            && self.last_unloaded.is_none()
            && log.applied + 1 >= self.first_index().0
    }

    /// Returns the last entry that recovery has [left in the WAL](RecoveredLog::skip), or `None` if
    /// there is none or it has been applied.
    #[inline]
    pub fn last_unloaded(&self) -> Option<LogIndex> {
        self.last_unloaded
    }

    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.role() == Role::Leader
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Returns the candidate that this member voted for in the current term, if any.
    pub fn vote(&self) -> Option<InstanceId> {
        Some(InstanceId(self.raw.raft.vote)).filter(|id| id.0 != 0)
    }

    pub fn group(&self) -> GroupId {
        self.config.group
    }

    pub fn id(&self) -> InstanceId {
        self.config.id
    }

    /// Returns the leader of the current term, if known.
    pub fn leader(&self) -> Option<InstanceId> {
        match self.raw.raft.leader_id {
            0 => None,
            id => Some(InstanceId(id)),
        }
    }

    /// Returns the commit index, which may be ahead of the locally persisted log.
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// Returns the highest index that is both committed and locally durable, and so may be applied.
    pub fn appliable(&self) -> LogIndex {
        let log = &self.raw.raft.raft_log;
        LogIndex(log.committed.min(log.persisted))
    }

    /// Returns the index of the first entry in memory.
    pub fn first_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.first_index().max(self.raw.store().first()))
    }

    /// Returns the index after which entries can be sent to followers, from memory or the WAL.
    pub fn log_start(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.first_index() - 1)
    }

    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// Returns the term of the entry at `index`, if the log still has it.
    pub fn entry_term(&self, index: LogIndex) -> Option<Term> {
        self.raw.raft.raft_log.term(index.0).ok().map(Term)
    }

    /// Returns whether an entry of the current term is committed. Until then, a leader knows
    /// neither the true commit index nor whether it is still the leader.
    pub fn committed_in_term(&self) -> bool {
        let term = Some(self.raw.raft.term);
        if self.committed_term.get() != term && self.raw.raft.commit_to_current_term() {
            self.committed_term.set(term);
        }
        self.committed_term.get() == term
    }

    /// Returns whether the log may contain a membership change after the index `applied`, in which
    /// case no other change may be proposed yet. Meaningful only on the leader.
    pub fn change_pending(&self, applied: LogIndex) -> bool {
        self.raw.raft.pending_conf_index > applied.0
    }

    /// Becomes a follower in the current term. The next leader will have a later term.
    pub fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.set_seeded_timeout();
    }

    /// Returns whether a leadership transfer is in progress.
    pub fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Returns the memory footprint of the log entries in bytes.
    pub fn log_bytes(&self) -> usize {
        self.raw.store().bytes()
    }

    /// Returns the bytes of log memory that a new snapshot would free.
    pub fn log_bytes_to_free(&self) -> usize {
        self.raw.store().uncovered_bytes()
    }

    /// Returns the bytes of all entries after the newest snapshot, in memory or only on disk.
    pub fn log_bytes_after_snapshot(&self) -> usize {
        self.raw.store().bytes_after_snapshot()
    }

    /// Returns the entry at `index`, durable or not, or `None` if it is not in memory.
    pub fn entry(&self, index: LogIndex) -> Option<Entry> {
        if let Some(entry) = self.raw.store().get(index.0) {
            let unstable = &self.raw.raft.raft_log.unstable;
            if index.0 < unstable.offset {
                return Some(entry.clone());
            }
        }
        let unstable = &self.raw.raft.raft_log.unstable;
        let at = usize::try_from(index.0.checked_sub(unstable.offset)?).ok()?;
        unstable.entries.get(at).map(Entry::from_raft)
    }

    /// Returns the membership configuration currently in effect on this member.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    fn reload_membership(&mut self) {
        self.free_inflight_buffers();
        self.membership = Membership::from_raft(&self.raw.raft.prs().conf().to_conf_state());
    }

    /// Returns the replication progress of each member, ordered by id, or nothing on a follower.
    pub fn progress(&self) -> Vec<Progress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let mut all: Vec<Progress> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(id, p)| Progress {
                id: InstanceId(*id),
                matched: LogIndex(p.matched),
                recent_active: p.recent_active,
            })
            .collect();
        all.sort_unstable_by_key(|p| p.id);
        all
    }

    /// Returns the members that are being sent a snapshot, in unspecified order, as (member,
    /// snapshot index, whether its heartbeat responses show that it installed the snapshot). Empty
    /// on a follower.
    pub fn snapshot_receivers(&self) -> impl Iterator<Item = (InstanceId, LogIndex, bool)> {
        let members = self.raw.raft.prs().iter().filter(|_| self.is_leader());
        let receiving = members.filter(|(_, p)| p.state == raft::ProgressState::Snapshot);
        receiving.map(|(id, p)| {
            let is_installed = p.committed_index >= p.pending_snapshot;
            (InstanceId(*id), LogIndex(p.pending_snapshot), is_installed)
        })
    }

    /// Advances the Raft timers by one tick.
    ///
    /// The tick does not trigger a campaign in two cases. A sole voter must wait until its log is
    /// durable, because raft-rs asserts this. A member with a large apply backlog could not serve
    /// as the leader, and raft-rs would copy the whole backlog for each campaign. The time since
    /// the last leader contact still advances in both cases, because raft-rs grants no vote until
    /// an election timeout has elapsed.
    pub fn tick(&mut self) {
        let previous_role = self.raw.raft.state;
        let waits = self.is_only_voter() && !self.log_is_durable() || self.is_replaying();
        if previous_role != StateRole::Leader && (waits || !self.may_campaign()) {
            let raft = &mut self.raw.raft;
            raft.election_elapsed = (raft.election_elapsed + 1).min(raft.election_timeout());
            return;
        }
        let fired = self.raw.tick();
        if fired && previous_role != StateRole::Leader {
            self.attempt += 1;
        }
        self.set_seeded_timeout();
    }

    /// Returns whether the backlog of committed entries to apply is too large to campaign.
    pub fn is_replaying(&self) -> bool {
        self.last_unloaded.is_some() || self.appliable().0 > self.emitted + CAMPAIGN_BACKLOG_MAX
    }

    fn is_only_voter(&self) -> bool {
        let Membership { voters, voters_outgoing, .. } = &self.membership;
        voters_outgoing.is_empty() && voters.as_slice() == [InstanceId(self.raw.raft.id)]
    }

    fn log_is_durable(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index()
    }

    /// Returns the ticks since this member last heard from a leader, granted a vote or campaigned.
    pub fn silent_ticks(&self) -> usize {
        self.raw.raft.election_elapsed
    }

    /// Returns the ticks until the next Raft timer fires, or `None` if no timer is running.
    pub fn ticks_to_event(&self) -> Option<usize> {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => {
                let beat = raft.heartbeat_timeout().saturating_sub(raft.heartbeat_elapsed());
                let quorum = raft.election_timeout().saturating_sub(raft.election_elapsed);
                Some(beat.min(quorum).max(1))
            }
            _ if !raft.promotable() || self.config.id.is_witness() => None,
            _ => {
                let left = raft.randomized_election_timeout().saturating_sub(raft.election_elapsed);
                Some(left.max(1))
            }
        }
    }

    /// Processes a message from a peer. Drops messages that raft-rs rejects (from a non-member, for
    /// example), malformed appends, and messages that reveal lost entries, on which raft-rs would
    /// panic or wrongly assume that the logs match.
    pub fn step(&mut self, message: Message) {
        let is_transfer = message.0.get_msg_type() == eraftpb::MessageType::MsgTimeoutNow;
        if forced_membership::is_fenced(message.0.term, self.raw.raft.term)
            || is_transfer && !self.may_campaign()
            || has_decreasing_terms(&message.0)
            || self.reveals_lost_entries(&message.0)
            || self.conflicts_with_committed(&message.0)
            || self.acks_past_end_of_log(&message.0)
        {
            return;
        }
        let may_restore = message.0.get_msg_type() == eraftpb::MessageType::MsgSnapshot;
        if let Err(error) = self.raw.step(message.0) {
            tracing::debug!(group = %self.config.group, %error, "rejected Raft message");
        }
        if may_restore {
            self.reload_membership();
        }
        self.set_seeded_timeout();
    }

    /// Returns a description of the data loss if acknowledged or committed entries were found to be
    /// missing. The member must then not continue under its current id.
    pub fn lost_entries(&self) -> Option<&str> {
        self.data_loss.as_deref()
    }

    /// Returns whether a heartbeat proves that this member lost acknowledged entries, and records
    /// it.
    ///
    /// The leader caps the commit index in a heartbeat at the index that this member acknowledged
    /// *in the leader's term*. Acknowledged entries are durable and can only be overwritten in a
    /// later term. A heartbeat of the current term, even if delayed or duplicated, therefore never
    /// refers to an entry past the end of an intact log. This does not hold for appends, whose
    /// commit index may exceed their last entry; raft-rs uses the smaller of the two.
    fn reveals_lost_entries(&mut self, message: &eraftpb::Message) -> bool {
        let last = self.last_index();
        let lost = message.get_msg_type() == eraftpb::MessageType::MsgHeartbeat
            && message.term >= self.raw.raft.term
            && message.commit > last.0
            && !self.is_leader();
        if lost {
            let group = self.config.group;
            self.data_loss.get_or_insert_with(|| {
                format!(
                    "the log of group {group} ends at {last}, but entries up to {} were acknowledged",
                    message.commit
                )
            });
        }
        lost
    }

    /// Returns whether an append proves that the leader's log lacks entries that this member has
    /// committed, and records it.
    ///
    /// This can happen if members restart from older copies of their disks. raft-rs does not
    /// compare committed entries, so the replicas would silently diverge. A compacted entry can
    /// only be checked against an upper bound, the term of the last compacted entry.
    fn conflicts_with_committed(&mut self, message: &eraftpb::Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_append = message.get_msg_type() == eraftpb::MessageType::MsgAppend;
        if !is_append || message.term < self.raw.raft.term || message.index > log.committed {
            return false;
        }
        let appended = message.entries.iter().map(|entry| (entry.index, entry.term));
        let leader_entries = std::iter::once((message.index, message.log_term)).chain(appended);
        let mut committed = leader_entries.take_while(|(index, _)| *index <= log.committed);
        let compacted = log.first_index() - 1;
        let other = committed.find(|(index, term)| match log.term((*index).max(compacted)) {
            Ok(own) if *index < compacted => *term > own,
            Ok(own) => *term != own,
            Err(_) => false,
        });
        let Some((index, term)) = other else { return false };
        let group = self.config.group;
        self.data_loss.get_or_insert_with(|| {
            format!(
                "entry {index} of group {group} is committed, but the leader has a conflicting entry of term {term}; \
                 members may have been restored from older copies of their data"
            )
        });
        true
    }

    /// Returns whether a follower acknowledges entries past the end of this leader's log. Such a
    /// response must not count toward a quorum. The follower detects the divergence itself
    /// ([`Node::conflicts_with_committed`]).
    fn acks_past_end_of_log(&self, message: &eraftpb::Message) -> bool {
        message.get_msg_type() == eraftpb::MessageType::MsgAppendResponse
            && !message.reject
            && message.index > self.last_index().0
            && self.is_leader()
    }

    /// Advances a follower's commit index to `index` if its entry there is of `term`. That entry
    /// must be known to be committed.
    pub fn learn_commit(&mut self, index: LogIndex, term: Term) {
        // A candidate must not apply a membership change in the middle of its election.
        if self.role() == Role::Follower && index <= self.last_index() {
            self.raw.raft.raft_log.maybe_commit(index.0, term.0);
        }
    }

    /// Appends an entry to the leader's log and returns its index.
    pub fn propose(&mut self, data: Bytes) -> Result<LogIndex, ProposeError> {
        if !self.is_leader() || self.is_transferring() {
            return Err(ProposeError::NotLeader);
        }
        let mut message = eraftpb::Message::default();
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        message.from = self.config.id.0;
        let mut entry = eraftpb::Entry::default();
        entry.data = data;
        message.entries = vec![entry].into();
        self.raw.raft.step(message).map_err(|_| ProposeError::NotLeader)?;
        Ok(self.last_index())
    }

    /// Returns the data of the entry at `index`, if that is the last one of this leader's log and
    /// has not been in a [`Ready`] yet. No disk and no other member has seen such an entry.
    pub fn unsent_last(&self, index: LogIndex) -> Option<&Bytes> {
        let last = self.raw.raft.raft_log.unstable.entries.last()?;
        let is_own = self.is_leader() && last.term == self.raw.raft.term;
        (is_own && last.index == index.0).then_some(&last.data)
    }

    /// Replaces the data of the entry at `index`. Panics unless that is [`Node::unsent_last`].
    pub fn amend(&mut self, index: LogIndex, data: &Bytes) {
        let replaced = self.unsent_last(index).expect("only an unsent entry is amended").len();
        let raft = &mut self.raw.raft;
        // raft-rs has already copied the entry into the appends for the next `Ready`.
        let copies = raft.msgs.iter_mut().filter_map(|message| message.entries.last_mut());
        let unstable = &mut raft.r.raft_log.unstable;
        unstable.entries_size = unstable.entries_size + data.len() - replaced;
        for entry in copies.chain(unstable.entries.last_mut()) {
            if (entry.index, entry.term) == (index.0, raft.r.term) {
                entry.data = data.clone();
            }
        }
    }

    /// Proposes `changes` as one membership change and returns the index of its log entry. The
    /// change always goes through a joint configuration, which the leader leaves automatically.
    /// Panics if `changes` is empty.
    pub fn propose_change(&mut self, changes: &[MemberChange]) -> Result<LogIndex, ProposeError> {
        assert!(!changes.is_empty(), "an empty change means leaving a joint configuration");
        let mut change = ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Implicit);
        let singles: Vec<ConfChangeSingle> = changes.iter().map(to_conf_change).collect();
        change.set_changes(singles.into());
        self.propose_conf(&change)
    }

    /// Proposes leaving the current joint configuration and returns the index of the log entry.
    /// This is needed when the automatic transition was lost in a leader change.
    pub fn leave_joint(&mut self) -> Result<LogIndex, ProposeError> {
        self.propose_conf(&ConfChangeV2::default())
    }

    fn propose_conf(&mut self, change: &ConfChangeV2) -> Result<LogIndex, ProposeError> {
        if !self.is_leader() || self.is_transferring() {
            return Err(ProposeError::NotLeader);
        }
        // raft-rs would append an empty entry instead of returning an error.
        if self.raw.raft.has_pending_conf() {
            return Err(ProposeError::Busy);
        }
        self.raw
            .propose_conf_change(Vec::new(), change.clone())
            .map_err(|_| ProposeError::NotLeader)?;
        Ok(self.last_index())
    }

    /// Commits this member's whole log without a quorum, and makes it the only voter. The members
    /// in `learners` stay as learners, and all others are removed and ignored from now on.
    ///
    /// This loses the committed entries that this member lacks, and splits the group if a quorum of
    /// the former voters is still running.
    pub fn force_sole_voter(&mut self, learners: &[InstanceId]) {
        let changes: Vec<MemberChange> = std::iter::once(MemberChange::AddVoter(self.config.id))
            .chain(learners.iter().copied().map(MemberChange::AddLearner))
            .collect();
        forced_membership::commit(&mut self.raw, changes.iter().map(to_conf_change).collect());
        self.set_seeded_timeout();
    }

    /// Applies a committed membership change and returns the new membership.
    ///
    /// # Errors
    /// Fails if the entry cannot be decoded or is invalid for the current membership. The error is
    /// deterministic, so every replica fails alike and keeps its previous membership.
    pub fn apply_change(&mut self, entry: &Entry) -> Result<Membership, String> {
        assert_eq!(
            entry.kind,
            EntryKind::Config,
            "entry {} is not a membership change",
            entry.index
        );
        if entry.data.len() > CHANGE_BYTES_MAX {
            return Err(format!("membership change of {} bytes is too large", entry.data.len()));
        }
        let mut change = ConfChangeV2::default();
        change.merge_from_bytes(&entry.data).map_err(|e| e.to_string())?;
        let state = match forced_membership::is_forced(&change) {
            true => forced_membership::apply(&mut self.raw, &change),
            false => self.raw.apply_conf_change(&change),
        };
        let state = state.map_err(|e| e.to_string())?;
        self.membership = Membership::from_raft(&state);
        self.free_inflight_buffers();
        if self.is_leader() && !self.membership.is_voter(self.config.id) {
            // raft-rs would remain the leader and then panic on the next response, when it looks up
            // the leader's own progress.
            self.step_down();
        }
        self.set_seeded_timeout();
        Ok(self.membership.clone())
    }

    /// Frees the unused flow control buffers, which are allocated again on demand. raft-rs 0.7
    /// reserves 8 bytes per permitted append for every member, also on followers and learners,
    /// which in a ring of 2,000 instances is 4 MB on each.
    fn free_inflight_buffers(&mut self) {
        self.raw.raft.maybe_free_inflight_buffers();
    }

    /// Starts a read-index round to confirm leadership. Once a quorum responds, `context` is
    /// returned in `Ready::read_contexts`. Does nothing on a follower.
    pub fn read_index(&mut self, context: Vec<u8>) {
        if self.is_leader() {
            self.raw.read_index(context);
        }
    }

    /// Transfers leadership to `to`, provided that it catches up within an election timeout.
    pub fn transfer_leader(&mut self, to: InstanceId) {
        self.raw.transfer_leader(to.0);
    }

    /// Starts an election immediately, if this member may. Intended for the sole voter of a new
    /// group.
    pub fn campaign(&mut self) {
        if self.may_campaign() {
            let _ = self.raw.campaign();
            self.set_seeded_timeout();
        }
    }

    /// Reports to the leader that messages to `id` were lost.
    pub fn report_unreachable(&mut self, id: InstanceId) {
        self.raw.report_unreachable(id.0);
    }

    /// Reports to the leader whether the snapshot transfer to `id` succeeded.
    pub fn report_snapshot(&mut self, id: InstanceId, ok: bool) {
        let status = if ok { raft::SnapshotStatus::Finish } else { raft::SnapshotStatus::Failure };
        self.raw.report_snapshot(id.0, status);
    }

    pub fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Returns the Raft output of this turn and adds its entries to the in-memory log. They count
    /// as durable only after the caller invokes [`Node::persisted`].
    pub fn ready(&mut self) -> Ready {
        let mut raw = self.raw.ready();
        let mut out = Ready { number: raw.number(), ..Ready::default() };
        if raw.snapshot().get_metadata().index != 0 {
            let meta = SnapshotMeta::from_raft(raw.snapshot());
            self.raw.mut_store().restore(meta.clone());
            self.emitted = meta.index.0;
            out.snapshot = Some(meta);
        }
        let entries = raw.take_entries();
        self.raw.mut_store().append(&entries);
        out.entries = entries.iter().map(Entry::from_raft).collect();
        if let Some(state) = raw.hs() {
            let state = HardState::from_raft(state);
            self.raw.mut_store().set_hard_state(state);
            out.hard_state = Some(state);
        }
        out.messages = raw.take_messages().into_iter().map(Message).collect();
        out.persisted_messages = raw.take_persisted_messages().into_iter().map(Message).collect();
        out.committed = raw.take_committed_entries().iter().map(Entry::from_raft).collect();
        if let (Some(first), Some(last)) = (out.committed.first(), out.committed.last()) {
            assert_eq!(
                first.index.0,
                self.emitted + 1,
                "committed entries must be emitted in order"
            );
            assert!(
                last.index <= self.appliable(),
                "entry {} is not committed and durable",
                last.index
            );
        }
        self.emitted = out.committed.last().map_or(self.emitted, |entry| entry.index.0);
        out.read_contexts =
            raw.take_read_states().into_iter().map(|s| s.request_ctx.into()).collect();
        self.raw.advance_append_async(raw);
        out
    }

    /// Records that every `Ready` up to `number` is durable.
    pub fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Records that the entries up to `index` have been applied. An installed snapshot is applied
    /// before it is durable, so the index is capped at the persisted index until a later call.
    pub fn applied(&mut self, index: LogIndex) {
        self.last_unloaded.take_if(|last| *last <= index);
        let log = &self.raw.raft.raft_log;
        let index = index.0.min(log.committed).min(log.persisted);
        if index > log.applied {
            assert!(index <= self.emitted, "entry {index} was applied before it was emitted");
            self.raw.advance_apply_to(index);
        }
    }

    /// Records that the local snapshot described by `meta` is durable.
    pub fn set_snapshot(&mut self, meta: SnapshotMeta) {
        self.raw.mut_store().set_snapshot(meta);
    }

    /// Returns whether a follower needs a snapshot but cannot use the newest one, because that
    /// snapshot predates the follower's membership or ends before the log begins.
    pub fn needs_newer_snapshot(&self) -> bool {
        let SnapshotMeta { membership: known, index, .. } = self.snapshot();
        let before = self.log_start().0;
        let is_short = index.0 < before;
        let mut members = self.raw.raft.prs().iter();
        self.is_leader()
            && (is_short || *known != self.membership)
            && members.any(|(id, p)| {
                // An inactive member could not receive the snapshot.
                let cannot_use = is_short && p.recent_active || !known.contains(InstanceId(*id));
                p.matched < before && cannot_use
            })
    }

    /// Returns the metadata of the newest durable snapshot.
    pub fn snapshot(&self) -> &SnapshotMeta {
        self.raw.store().snapshot()
    }

    /// Discards the entries up to `index`, which the newest snapshot must cover.
    pub fn compact(&mut self, index: LogIndex) {
        self.raw.mut_store().compact(index);
    }

    /// Records that the WAL retains the entries after `index`, so that followers can be served from
    /// it. An index before [`Node::log_start`] has no effect.
    pub fn retain_in_wal(&mut self, index: LogIndex) {
        self.raw.mut_store().retain_in_wal(index);
    }

    /// Returns the lowest index after which the entries that are only in the WAL, and that the
    /// newest snapshot covers, take at most `bytes`.
    pub fn covered_suffix(&self, bytes: u64) -> LogIndex {
        self.raw.store().covered_suffix(bytes)
    }

    /// Returns the next entry that this leader must send to `id`, if that is only in the WAL.
    pub fn next_from_wal(&self, id: InstanceId) -> Option<LogIndex> {
        let progress = self.raw.raft.prs().get(id.0).filter(|_| self.is_leader())?;
        let next = LogIndex(progress.next_idx);
        let is_in_wal = self.log_start() < next && next < self.first_index();
        (is_in_wal && progress.state != raft::ProgressState::Snapshot).then_some(next)
    }

    /// Sends `id` the entries that were [read back](Node::add_read_back) for it, as far as flow
    /// control allows. Returns the next entry to read, or `None` if it needs none from the WAL.
    pub fn send_read_back(&mut self, id: InstanceId) -> Option<WalDemand> {
        let mut next = self.next_from_wal(id);
        while next.is_some() {
            self.raw.raft.send_append(id.0);
            let previous = std::mem::replace(&mut next, self.next_from_wal(id));
            if next == previous {
                break;
            }
        }
        let next = next?;
        let unsent = self.raw.mut_store().read_back.entry(id).or_default();
        if unsent.front().is_some_and(|first| first.index > next) {
            // Entries were lost on their way, and must be read again.
            unsent.clear();
        }
        unsent.drain(..unsent.partition_point(|entry| entry.index < next));
        Some(WalDemand {
            next: LogIndex(next.0 + unsent.len() as u64),
            unsent_bytes: unsent.iter().map(|entry| size_of::<Entry>() + entry.data.len()).sum(),
        })
    }

    /// Queues consecutive `entries` from the WAL for `id`. The first must be the one that
    /// [`Node::send_read_back`] has last asked for.
    pub fn add_read_back(&mut self, id: InstanceId, entries: Vec<Entry>) {
        let unsent = self.raw.mut_store().read_back.entry(id).or_default();
        for entry in entries {
            let follows = unsent.back().is_none_or(|last| last.index.0 + 1 == entry.index.0);
            assert!(follows, "entry {} is read back out of order", entry.index);
            unsent.push_back(entry);
        }
    }

    /// Frees the entries that were read back for `id`.
    pub fn drop_read_back(&mut self, id: InstanceId) {
        self.raw.mut_store().read_back.remove(&id);
    }

    /// Discards the entries up to `applied` from memory if the group has no other member that could
    /// need them. They remain in the WAL.
    pub fn discard_applied(&mut self, applied: LogIndex) {
        if self.membership == Membership::single(self.config.id) {
            let handed_out = LogIndex(self.raw.raft.raft_log.applied);
            self.raw.mut_store().discard(applied.min(handed_out));
        }
    }

    /// Discards the oldest applied entries, at most up to `index`, while the log in memory is
    /// larger than `retained_bytes`. They remain in the WAL.
    pub fn discard_excess(&mut self, index: LogIndex, retained_bytes: usize) {
        let last = index.min(LogIndex(self.raw.raft.raft_log.applied));
        while self.log_bytes() > retained_bytes && self.first_index() <= last {
            let first = self.first_index();
            self.raw.mut_store().discard(first);
        }
    }
}

/// Returns whether the terms of an append's entries decrease, starting from the term of the entry
/// that precedes them. raft-rs does not check this.
fn has_decreasing_terms(message: &eraftpb::Message) -> bool {
    let terms = message.entries.iter().map(|entry| entry.term);
    message.get_msg_type() == eraftpb::MessageType::MsgAppend
        && !std::iter::once(message.log_term).chain(terms).is_sorted()
}

fn to_conf_change(change: &MemberChange) -> ConfChangeSingle {
    let (kind, id) = match change {
        MemberChange::AddVoter(id) => (ConfChangeType::AddNode, id),
        MemberChange::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
        MemberChange::Remove(id) => (ConfChangeType::RemoveNode, id),
    };
    let mut out = ConfChangeSingle::default();
    out.set_change_type(kind);
    out.node_id = id.0;
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test cases for a follower that has entries 2, 3 and 4 of term 2 and has committed entry 2.
    /// Each line is one leader message: term, type, index/log term, commit index. After `->` come
    /// the follower's last index, its commit index, and whether it detected data loss.
    const LEADER_MESSAGE_CASES: &str = "
        2 heartbeat 0/0 commit 2 -> last 4 committed 2
        2 heartbeat 0/0 commit 4 -> last 4 committed 4
        2 heartbeat 0/0 commit 5 -> last 4 committed 2 lost
        3 heartbeat 0/0 commit 5 -> last 4 committed 2 lost
        1 heartbeat 0/0 commit 9 -> last 4 committed 2
        2 append 4/2 commit 9 -> last 5 committed 5
        2 append 7/2 commit 9 -> last 4 committed 2
        3 append 2/2 commit 9 -> last 3 committed 3
        3 append 3/1 commit 9 -> last 4 committed 2
        1 append 3/1 commit 9 -> last 4 committed 2
        2 append 1/1 commit 9 -> last 4 committed 2
        3 append 1/1 commit 9 -> last 4 committed 2 lost
        3 append 2/1 commit 9 -> last 4 committed 2 lost
        1 append 2/1 commit 9 -> last 4 committed 2
    ";

    #[test]
    fn oversized_membership_change_is_refused() {
        for (padding, is_accepted) in [(100, true), (CHANGE_BYTES_MAX, false)] {
            let mut change = ConfChangeV2::default();
            change.mut_changes().push(to_conf_change(&MemberChange::AddLearner(InstanceId(4))));
            change.set_context(vec![0; padding].into());
            let (kind, data) = (EntryKind::Config, change.write_to_bytes().unwrap().into());
            let entry = Entry { index: LogIndex(2), term: Term(2), kind, data };
            assert_eq!(follower((1, 1)).apply_change(&entry).is_ok(), is_accepted);
        }
    }

    /// Returns a follower whose log is compacted up to the given (index, term), followed by three
    /// entries of term 2, of which the first is committed.
    fn follower(compacted: (u64, u64)) -> Node {
        let membership =
            Membership { voters: [1, 2, 3].map(InstanceId).to_vec(), ..Membership::default() };
        let meta =
            SnapshotMeta { index: LogIndex(compacted.0), term: Term(compacted.1), membership };
        let entries = [1, 2, 3].map(|at| Entry {
            index: LogIndex(compacted.0 + at),
            term: Term(2),
            kind: EntryKind::Normal,
            data: Bytes::new(),
        });
        let commit = LogIndex(compacted.0 + 1);
        let hard_state = HardState { term: Term(2), commit, ..HardState::default() };
        let config = NodeConfig {
            group: GroupId(1),
            id: InstanceId(1),
            election_ticks: 15,
            heartbeat_ticks: 3,
            seed: 7,
            max_append_bytes: 1 << 20,
            max_inflight: 256,
            broadcast_commits: true,
        };
        let mut log = RecoveredLog::new(meta, hard_state);
        entries.iter().for_each(|entry| log.push(entry));
        Node::new(config, log)
    }

    fn message(line: &str) -> Message {
        let words: Vec<&str> = line.split([' ', '/']).collect();
        let number = |at: usize| words[at].parse::<u64>().unwrap();
        let mut message = eraftpb::Message::default();
        (message.from, message.to, message.term) = (2, 1, number(0));
        (message.index, message.log_term, message.commit) = (number(2), number(3), number(5));
        message.set_msg_type(match words[1] {
            "heartbeat" => eraftpb::MessageType::MsgHeartbeat,
            _ => eraftpb::MessageType::MsgAppend,
        });
        if words[1] == "append" {
            let mut entry = eraftpb::Entry::default();
            (entry.index, entry.term) = (message.index + 1, message.term);
            message.entries = vec![entry].into();
        }
        Message(message)
    }

    #[test]
    fn only_the_current_leader_can_reveal_lost_entries() {
        for line in LEADER_MESSAGE_CASES.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (input, expected) = line.split_once(" -> ").unwrap();
            let mut node = follower((1, 1));
            node.step(message(input));
            let lost = if node.lost_entries().is_some() { " lost" } else { "" };
            let actual = format!("last {} committed {}{lost}", node.last_index(), node.committed());
            assert_eq!(actual, expected, "{input}");
        }
    }

    #[test]
    fn append_with_decreasing_terms_is_dropped() {
        for (term, last) in [(2, 5), (1, 4)] {
            let mut node = follower((1, 1));
            let mut append = message("2 append 4/2 commit 2");
            append.0.entries[0].term = term;
            node.step(append);
            assert_eq!(node.last_index(), LogIndex(last), "entry of term {term}");
        }
    }

    /// Checks that a follower reports data loss if an append refers to an already compacted entry
    /// with a term higher than that of the follower's last compacted entry, and not otherwise.
    #[test]
    fn compacted_entries_are_checked_against_the_compaction_term() {
        for (input, lost) in [("2 append 5/2 commit 9", false), ("3 append 5/2 commit 9", true)] {
            let mut node = follower((10, 2));
            node.step(message(input));
            assert_eq!(node.lost_entries().is_some(), lost, "{input}");
        }
    }
}
