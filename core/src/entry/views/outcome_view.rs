//! The view of two-phase commit outcomes that the simulator checks.

use basalt_base::{GroupId, LogIndex, TransactionId};
use basalt_consensus::raft::EntryKind;
use basalt_shard::txn::ShardEntry;

use crate::entry::instance::Instance;

/// The part that one entry of a replica set's log has in two-phase commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TwoPhaseStep {
    /// `writers` has all participants if the vote is final, and is otherwise empty.
    Prepare {
        transaction: TransactionId,
        primary: GroupId,
        writers: Vec<GroupId>,
    },
    End {
        transaction: TransactionId,
        is_committed: bool,
    },
    Forget {
        transactions: Vec<TransactionId>,
    },
}

impl Instance {
    /// Returns the [flattened](ShardEntry::flatten) entry at `index` of the replica set `group`, or
    /// nothing if it is not in memory or belongs to Raft itself.
    pub fn shard_entries(&self, group: GroupId, index: LogIndex) -> Vec<ShardEntry> {
        let entry = self.state.borrow().replicas.group(group).and_then(|of| of.node().entry(index));
        let command = entry.filter(|entry| entry.kind == EntryKind::Normal);
        let decoded = command.and_then(|entry| ShardEntry::decode(entry.data).ok());
        decoded.map_or_else(Vec::new, ShardEntry::flatten)
    }

    /// Returns the steps that the entry at `index` of the replica set `group` logs. There are none
    /// if that entry is absent or of another kind.
    pub fn two_phase_steps(&self, group: GroupId, index: LogIndex) -> Vec<TwoPhaseStep> {
        let step = |entry| match entry {
            ShardEntry::Prepare { transaction, primary, final_vote: Some(vote), .. } => {
                Some(TwoPhaseStep::Prepare { transaction, primary, writers: vote.writers })
            }
            ShardEntry::Prepare { transaction, primary, .. }
            | ShardEntry::PrepareIntents { transaction, primary } => {
                Some(TwoPhaseStep::Prepare { transaction, primary, writers: Vec::new() })
            }
            ShardEntry::End { commit, transaction, .. } => {
                Some(TwoPhaseStep::End { transaction, is_committed: commit.is_some() })
            }
            ShardEntry::Forget { transactions } => Some(TwoPhaseStep::Forget { transactions }),
            _ => None,
        };
        self.shard_entries(group, index).into_iter().filter_map(step).collect()
    }

    /// Returns the transactions whose commit decision the local replica of the ring holds.
    pub fn committed_drafts(&self) -> Vec<TransactionId> {
        let state = self.state.borrow();
        state
            .replicas
            .ring
            .iter()
            .flat_map(|ring| ring.state.drafts.committed.keys().copied())
            .collect()
    }

    /// Takes the transactions whose commit this instance has reported since the last call, each
    /// with whether it succeeded.
    pub fn take_commit_replies(&self) -> Vec<(TransactionId, bool)> {
        self.state.borrow_mut().monitor.take_commit_replies()
    }
}
