//! An instance's part in the [horizon](basalt_session::horizon): reporting the age of the rows that
//! it has read, and remembering the positions of other leaders.

use std::rc::Rc;

use basalt_base::{GroupId, Timestamp, TransactionProgress};
use basalt_session::Transaction;
use basalt_session::horizon::{Horizon, LeaderPosition, ReadReport};
use basalt_shard::txn::{ReadSet, Revealed};

use crate::context::replicas::Replicas;
use crate::context::state::State;

/// Returns a report that has only this leader's position, or `None` on a follower.
pub fn position_report(replicas: &Replicas) -> Option<ReadReport> {
    Some(ReadReport { position: leader_position(replicas)?, unchanged_since: None })
}

/// Returns the report on `reads`, which a request with `progress` has made at the snapshot `at`, or
/// `None` on a follower.
pub fn read_report(
    replicas: &Replicas,
    progress: TransactionProgress,
    reads: &ReadSet,
    at: Timestamp,
    revealed: Revealed,
) -> Option<ReadReport> {
    let store = &replicas.shard.as_ref()?.store;
    let unchanged_since = if revealed == Revealed::Nothing {
        Some(Timestamp(0))
    } else if progress.is_read_committed {
        // Only the reads of a statement that runs user code must agree with earlier ones.
        (progress.snapshot.slots_in_use == 0).then_some(Timestamp(0))
    } else {
        // A version after the snapshot is not the one that was read.
        Some(reads.newest_change(store, revealed)).filter(|since| *since <= at)
    };
    Some(ReadReport { unchanged_since, ..position_report(replicas)? })
}

/// Makes followers wait for the uncommitted writes that `transaction` may have read on this leader.
/// Call it before any instant at which its reads on another replica set are current.
///
/// A local statement does not wait for the writes that it has read to commit. The transaction
/// orders them before the later writes to the rows that it reads elsewhere, so a reader that sees
/// those must not miss them.
pub fn publish_local_reads(replicas: &mut Replicas, transaction: &Transaction) {
    if transaction.has_participant(replicas.own_group())
        && let Some(shard) = &mut replicas.shard
    {
        shard.extend_read_index();
    }
}

fn leader_position(replicas: &Replicas) -> Option<LeaderPosition> {
    let shard = replicas.shard.as_ref()?;
    let layout = shard.ledger.changes() + shard.store.table_changes();
    Some(LeaderPosition { term: shard.leader_term()?, layout, committed: shard.applied_at })
}

impl State {
    /// Begins a transaction that this instance coordinates.
    pub fn begin_transaction(&mut self) -> Rc<Transaction> {
        let began = self.env.now.wall.since_2000();
        let id = self.transactions.begin(self.env.instance_id());
        let transaction = Rc::new(Transaction::begin(id, began));
        self.prepare_transaction(&transaction);
        transaction
    }

    /// Tells a `transaction` that has no statements yet what it needs to know of the cluster.
    #[inline]
    pub fn prepare_transaction(&self, transaction: &Transaction) {
        transaction.set_horizon(self.horizon());
        let format = self.replicas.cluster_format();
        transaction.may_reserve.set(format >= basalt_base::format::FormatVersion(5));
    }

    /// Returns the positions that the leaders are known to have reached by now.
    pub fn horizon(&self) -> Horizon {
        self.txn
            .horizon
            .with_own(leader_position(&self.replicas).map(|own| (self.replicas.own_group(), own)))
    }

    /// Remembers the position in a `report` of the leader of `group`, for later transactions.
    pub fn observe_report(&mut self, group: GroupId, report: Option<ReadReport>) {
        if let Some(report) = report.filter(|_| !self.serves_group(group)) {
            self.txn.horizon.record(group, report.position);
        }
    }
}
