//! The state from which a replica derives its [history](super::history).

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use basalt_base::{BucketId, LogIndex, Timestamp};
use basalt_cluster::history::{HistoryLimit, HistoryStart};
use basalt_runtime::Mono;

use crate::txn::ledger::PreparedTransaction;

/// The state of a replica's history, apart from the row versions.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The start for all tables, or `None` while no versions are kept.
    pub(super) start: Option<HistoryStart>,
    /// The cause of the last suspension, if there has been one.
    pub(super) suspended_by: Option<HistoryLimit>,
    /// The recent arrivals of buckets, oldest first. Each has a stamp that no commit to its rows on
    /// the previous owner exceeds, or [`Timestamp::MAX`] until the next maintenance.
    pub(super) arrivals: VecDeque<(Timestamp, BTreeSet<BucketId>)>,
    /// The late commits whose log entries may still be rolled back, in log order.
    pub(super) late_commits: VecDeque<LateCommit>,
    pub(super) next_maintenance: Mono,
}

/// A distributed transaction that the entry at `index` applies at a timestamp after its stamp.
#[derive(Debug)]
pub(super) struct LateCommit {
    pub(super) index: LogIndex,
    /// The period from the stamp to that timestamp.
    pub(super) period: Range<Timestamp>,
    pub(super) prepared: Rc<PreparedTransaction>,
}

impl History {
    pub(super) fn note_arrival(&mut self, buckets: &[BucketId]) {
        if self.start.is_some() {
            self.arrivals.push_back((Timestamp::MAX, buckets.iter().copied().collect()));
            self.next_maintenance = Mono::default();
        }
    }

    /// Records that the entry at `index` commits `prepared`, whose rows belong to the past from the
    /// start of `period` but have its end as their timestamp.
    pub(super) fn note_commit(
        &mut self,
        index: LogIndex,
        period: Range<Timestamp>,
        prepared: &Rc<PreparedTransaction>,
    ) {
        if self.start.is_some() && !period.is_empty() && !basalt_runtime::canary!(IgnoreLateCommits)
        {
            self.late_commits.push_back(LateCommit { index, period, prepared: prepared.clone() });
        }
    }

    pub(super) fn undo_above(&mut self, index: LogIndex) {
        self.late_commits.retain(|commit| commit.index <= index);
    }
}
