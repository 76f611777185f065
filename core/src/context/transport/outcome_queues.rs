//! The [outcomes](crate::transactions::txn::commit::outcomes) that this instance has yet to deliver
//! to participants.

use std::collections::BTreeMap;

use basalt_base::{GroupId, TransactionId};

use crate::foundations::message::OutcomeNotice;

/// The time at which a task sends the notices for one replica set, from the latest to the earliest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// After a delay, so that the notices can join the next request.
    Delayed,
    /// After the tasks that are ready in this turn.
    ThisTurn,
}

/// A commit that some participants have yet to acknowledge.
#[derive(Debug)]
struct PendingCommit {
    /// The number of those participants, which is not 0.
    missing: usize,
    /// The participants that keep a record of the commit until all have acknowledged it.
    keepers: Vec<GroupId>,
}

/// The unsent notices for each replica set, and the commits that await acknowledgments.
#[derive(Debug, Default)]
pub struct OutcomeQueues {
    /// The notices in order, with the earliest departure for which a task has been started.
    unsent: BTreeMap<GroupId, (Departure, Vec<OutcomeNotice>)>,
    commits: BTreeMap<TransactionId, PendingCommit>,
}

impl OutcomeQueues {
    /// Queues `notice` for `group`. Returns whether the caller must start a task that
    /// [takes](OutcomeQueues::take) the queue at `departure`, because none does so by then.
    pub fn push(&mut self, group: GroupId, notice: OutcomeNotice, departure: Departure) -> bool {
        let (planned, notices) = self.unsent.entry(group).or_insert((departure, Vec::new()));
        let needs_task = notices.is_empty() || departure > *planned;
        *planned = departure.max(*planned);
        notices.push(notice);
        needs_task
    }

    /// Removes and returns the notices for `group`.
    pub fn take(&mut self, group: GroupId) -> Vec<OutcomeNotice> {
        self.unsent.remove(&group).map_or_else(Vec::new, |(_, notices)| notices)
    }

    /// Starts to count the acknowledgments of a commit that is sent to `missing` participants.
    pub fn expect(&mut self, transaction: TransactionId, missing: usize, keepers: Vec<GroupId>) {
        assert!(missing > 0, "the commit of {transaction:?} is sent to no participant");
        let earlier = self.commits.insert(transaction, PendingCommit { missing, keepers });
        // One participant could then be counted twice, and the commit be forgotten without another.
        assert!(earlier.is_none(), "the commit of {transaction:?} is announced twice");
    }

    /// Counts one acknowledgment. Returns the keepers of the commit if that was the last one.
    pub fn acknowledge(&mut self, transaction: TransactionId) -> Option<Vec<GroupId>> {
        let pending = self.commits.get_mut(&transaction)?;
        pending.missing -= 1;
        if pending.missing > 0 {
            return None;
        }
        self.commits.remove(&transaction).map(|pending| pending.keepers)
    }

    /// Returns whether a participant has yet to acknowledge a commit.
    pub fn has_pending_commits(&self) -> bool {
        !self.commits.is_empty()
    }

    /// Stops counting for a commit that some participant has not acknowledged.
    pub fn abandon(&mut self, transaction: TransactionId) {
        self.commits.remove(&transaction);
    }
}
