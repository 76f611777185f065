//! Raft data types, and their conversions to and from the protobuf types of raft-rs.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{InstanceId, LogIndex, Term};
use bytes::Bytes;
use raft::eraftpb;

/// The type of a Raft log entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EntryKind {
    /// A state machine command. The no-op entry that starts a leader's term has empty data.
    Normal,
    /// A membership change, encoded as a raft-rs `ConfChangeV2`.
    Config,
}

/// A Raft log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    pub index: LogIndex,
    pub term: Term,
    pub kind: EntryKind,
    pub data: Bytes,
}

/// The Raft state that a member must persist across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    pub term: Term,
    /// The candidate that this member voted for in `term`, or 0 if it has not voted.
    pub vote: InstanceId,
    pub commit: LogIndex,
}

/// The membership configuration of a Raft group.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    pub voters: Vec<InstanceId>,
    pub learners: Vec<InstanceId>,
    /// The voters of the outgoing configuration. Empty except in a joint configuration.
    pub voters_outgoing: Vec<InstanceId>,
    /// Outgoing voters that become learners when the joint configuration is left.
    pub learners_next: Vec<InstanceId>,
    /// Whether the leader leaves the joint configuration automatically.
    pub auto_leave: bool,
}

/// The index and term of the last entry that a snapshot covers, and the membership at that entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotMeta {
    pub index: LogIndex,
    pub term: Term,
    pub membership: Membership,
}

/// A change to one member. Several of them form one joint membership change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MemberChange {
    AddVoter(InstanceId),
    AddLearner(InstanceId),
    Remove(InstanceId),
}

impl Membership {
    /// Returns a membership whose only member is the voter `id`.
    pub fn single(id: InstanceId) -> Membership {
        Membership { voters: vec![id], ..Membership::default() }
    }

    /// Returns whether `id` is a member in any role.
    pub fn contains(&self, id: InstanceId) -> bool {
        self.members().any(|m| m == id)
    }

    /// Returns whether `id` is a voter in the incoming or the outgoing configuration.
    pub fn is_voter(&self, id: InstanceId) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }

    /// Returns whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns the members in all roles, possibly with duplicates.
    pub fn members(&self) -> impl Iterator<Item = InstanceId> + '_ {
        self.voters
            .iter()
            .chain(&self.learners)
            .chain(&self.voters_outgoing)
            .chain(&self.learners_next)
            .copied()
    }

    pub fn encode(&self, w: &mut Writer) {
        for list in [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next] {
            w.list(list, |w, id| w.varint(id.0));
        }
        w.bool(self.auto_leave);
    }

    pub fn decode(r: &mut Reader) -> CodecResult<Membership> {
        let mut list = || r.list(|r| Ok(InstanceId(r.varint()?)));
        let (voters, learners, voters_outgoing, learners_next) =
            (list()?, list()?, list()?, list()?);
        Ok(Membership { voters, learners, voters_outgoing, learners_next, auto_leave: r.bool()? })
    }

    pub(super) fn to_raft(&self) -> eraftpb::ConfState {
        // Sort the ids, as `from_raft` does, so that both conversions produce the same order.
        let ids = |list: &[InstanceId]| {
            let mut ids: Vec<u64> = list.iter().map(|id| id.0).collect();
            ids.sort_unstable();
            ids
        };
        let mut state = eraftpb::ConfState::default();
        state.set_voters(ids(&self.voters));
        state.set_learners(ids(&self.learners));
        state.set_voters_outgoing(ids(&self.voters_outgoing));
        state.set_learners_next(ids(&self.learners_next));
        state.auto_leave = self.auto_leave;
        state
    }

    pub(super) fn from_raft(state: &eraftpb::ConfState) -> Membership {
        let ids = |list: &[u64]| {
            let mut ids: Vec<InstanceId> = list.iter().map(|id| InstanceId(*id)).collect();
            // Sort the ids, because raft-rs keeps members in hash sets whose order varies between
            // runs.
            ids.sort_unstable();
            ids
        };
        Membership {
            voters: ids(state.get_voters()),
            learners: ids(state.get_learners()),
            voters_outgoing: ids(state.get_voters_outgoing()),
            learners_next: ids(state.get_learners_next()),
            auto_leave: state.auto_leave,
        }
    }
}

impl SnapshotMeta {
    pub(super) fn to_raft(&self) -> eraftpb::Snapshot {
        let mut snapshot = eraftpb::Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = self.index.0;
        meta.term = self.term.0;
        meta.set_conf_state(self.membership.to_raft());
        snapshot
    }

    pub(super) fn from_raft(snapshot: &eraftpb::Snapshot) -> SnapshotMeta {
        let meta = snapshot.get_metadata();
        SnapshotMeta {
            index: LogIndex(meta.index),
            term: Term(meta.term),
            membership: Membership::from_raft(meta.get_conf_state()),
        }
    }
}

impl HardState {
    pub(super) fn from_raft(state: &eraftpb::HardState) -> HardState {
        HardState {
            term: Term(state.term),
            vote: InstanceId(state.vote),
            commit: LogIndex(state.commit),
        }
    }

    pub(super) fn to_raft(self) -> eraftpb::HardState {
        let mut state = eraftpb::HardState::default();
        state.term = self.term.0;
        state.vote = self.vote.0;
        state.commit = self.commit.0;
        state
    }
}

impl Entry {
    pub(super) fn from_raft(entry: &eraftpb::Entry) -> Entry {
        Entry {
            index: LogIndex(entry.index),
            term: Term(entry.term),
            kind: match entry.get_entry_type() {
                eraftpb::EntryType::EntryNormal => EntryKind::Normal,
                eraftpb::EntryType::EntryConfChange | eraftpb::EntryType::EntryConfChangeV2 => {
                    EntryKind::Config
                }
            },
            data: entry.data.clone(),
        }
    }

    pub(super) fn to_raft(&self) -> eraftpb::Entry {
        let mut entry = eraftpb::Entry::default();
        entry.index = self.index.0;
        entry.term = self.term.0;
        entry.set_entry_type(match self.kind {
            EntryKind::Normal => eraftpb::EntryType::EntryNormal,
            EntryKind::Config => eraftpb::EntryType::EntryConfChangeV2,
        });
        entry.data = self.data.clone();
        entry
    }
}
