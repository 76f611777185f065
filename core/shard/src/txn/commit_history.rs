//! The latest distributed transactions that a replica set has committed.
//!
//! Two-phase commit needs no such record. It serves as evidence when another replica set has lost
//! its data: the decisions of that replica set are gone, and presumed abort would undo a
//! transaction that has committed elsewhere. The history is kept per counterpart, so that it stops
//! changing when the counterpart fails, however busy the others remain.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{GroupId, LogIndex, TransactionId, Wire};

/// The number of transactions that are remembered per counterpart.
pub const HISTORY_MAX: usize = 512;

/// The transactions by counterpart, oldest first. A primary's counterparts are the other
/// participants, and a participant's counterpart is the primary.
pub type RecentCommits = BTreeMap<GroupId, Vec<TransactionId>>;

/// The history of one replica set as of its last committed log entry.
#[derive(Clone, Debug, Default)]
pub struct CommitHistory {
    committed: BTreeMap<GroupId, VecDeque<TransactionId>>,
    /// The additions of entries that may still be rolled back, in log order. They are not encoded.
    pending: VecDeque<(LogIndex, GroupId, TransactionId)>,
}

impl CommitHistory {
    /// Records that the entry at `index` commits `id`, which involves `counterparts`.
    pub(super) fn add(&mut self, index: LogIndex, id: TransactionId, counterparts: &[GroupId]) {
        let sets = counterparts.iter().filter(|group| **group != GroupId::RING);
        self.pending.extend(sets.map(|group| (index, *group, id)));
    }

    pub(super) fn committed(&mut self, index: LogIndex) {
        while let Some((_, group, id)) =
            self.pending.front().copied().filter(|(at, ..)| *at <= index)
        {
            self.pending.pop_front();
            let history = self.committed.entry(group).or_default();
            if history.len() >= HISTORY_MAX {
                history.pop_front();
            }
            history.push_back(id);
        }
    }

    pub(super) fn undo_above(&mut self, index: LogIndex) {
        self.pending.retain(|(at, ..)| *at <= index);
    }

    /// Returns whether this replica set has been told by `primary` to commit `id`.
    pub fn has_followed(&self, primary: GroupId, id: TransactionId) -> bool {
        self.committed.get(&primary).is_some_and(|history| history.contains(&id))
            || self.pending.iter().any(|(_, group, known)| (*group, *known) == (primary, id))
    }

    pub fn recent(&self) -> RecentCommits {
        let list = |history: &VecDeque<TransactionId>| history.iter().copied().collect();
        self.committed.iter().map(|(group, history)| (*group, list(history))).collect()
    }
}

impl Wire for CommitHistory {
    fn write(&self, w: &mut Writer) {
        self.recent().write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<CommitHistory> {
        let committed = RecentCommits::read(r)?.into_iter().map(|(group, ids)| (group, ids.into()));
        Ok(CommitHistory { committed: committed.collect(), pending: VecDeque::new() })
    }
}
