//! The state that the transactions of an instance share.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{GroupId, LogIndex, SqlResult, Term};
use basalt_runtime::{Mono, Resolver};
use basalt_session::horizon::Horizon;
use basalt_session::{CommitBarrier, FirstQuery, SharedSnapshot};

/// An instance's state as the coordinator of its sessions' commits and snapshots.
#[derive(Default)]
pub struct TxnState {
    /// The most recently created commit barrier, with its log index and reason, cached so that
    /// responses that wait for the same index share it.
    pub(super) last_barrier: Option<(LogIndex, WaitReason, CommitBarrier)>,
    /// The term and commit index that each replica set's leader last reported, for the ids of
    /// forwarded writes.
    pub(super) log_positions: BTreeMap<GroupId, (Term, LogIndex)>,
    /// The positions that the leaders of other replica sets have last reported.
    pub(super) horizon: Horizon,
    /// A token of which each task that is about to release locks on other instances holds a copy.
    pub(super) unsent_releases: Rc<()>,
    pub(super) snapshot_readers: WaitingReaders,
    /// The number of transactions with each first query that have stayed on
    /// [one replica set](crate::transactions::txn::snapshots::one_set), or `None` once any has not.
    pub(super) one_set_streaks: BTreeMap<FirstQuery, Option<u8>>,
}

impl TxnState {
    /// Records that the leader of `group` in `term` has `committed` an index, unless a later
    /// position is known.
    #[inline]
    pub fn advance_log_position(&mut self, group: GroupId, term: Term, committed: LogIndex) {
        let position = self.log_positions.entry(group).or_default();
        *position = (term, committed).max(*position);
    }
}

pub(super) type Readers = Vec<Resolver<SqlResult<SharedSnapshot>>>;

/// The transactions that wait to [share](crate::transactions::txn::snapshots::shared_snapshot) the
/// next global snapshot of each kind. A task serves each nonempty list.
#[derive(Default)]
pub(super) struct WaitingReaders {
    pub(super) strict: Readers,
    pub(super) by_stamp: Readers,
    /// The earliest time for the next snapshot by stamp.
    pub(super) next_by_stamp: Mono,
}

/// The reason that a response waits for a log entry to commit. It determines the error if the
/// entry's fate cannot be learned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// The response acknowledges the entry's transaction. If the entry's fate is unknown, so is the
    /// transaction's outcome.
    Commit,
    /// The response only reflects data written by the entry. If the entry's fate is unknown, the
    /// statement fails as having had no effect.
    Read,
}
