//! Appending writes and sequence values to the local replica set's log, and holding back responses
//! until they are committed.

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, TableId};
use basalt_consensus::group::commit_waiters::{CommitWaiter, EntryOutcome};
use basalt_session::CommitBarrier;
use basalt_shard::feed::WriteHistory;
use basalt_shard::sequences::LeadershipLost;
use basalt_shard::txn::receipts::Receipt;
use basalt_storage::Store;
use basalt_types::RowWrite;

use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::foundations::errors::starting;
use crate::transactions::txn::state::{TxnState, WaitReason};

/// Returns a [`CommitBarrier`] that opens when the log is committed up to `index`. Consecutive
/// calls with the same arguments share one.
pub fn commit_barrier_at(
    replicas: &mut Replicas,
    txn: &mut TxnState,
    index: LogIndex,
    reason: WaitReason,
) -> CommitBarrier {
    if let Some((at, cached_reason, gate)) = &txn.last_barrier
        && (*at, *cached_reason) == (index, reason)
        && gate.state() == basalt_session::BarrierState::Pending
    {
        return gate.clone();
    }
    let gate = CommitBarrier::new();
    if let Some(shard) = &mut replicas.shard {
        shard.add_commit_waiter(index, Box::new(BarrierWaiter(gate.clone(), reason)));
    }
    txn.last_barrier = Some((index, reason, gate.clone()));
    gate
}

impl State {
    /// Appends `writes` to the log as one entry, applies them, and returns the entry's index. The
    /// caller must wait for that index to commit before it acknowledges the writes. `receipt` is
    /// set if another instance forwarded them.
    ///
    /// # Errors
    /// `53200` if there is not enough memory, or `40001` if leadership was lost.
    ///
    /// # Panics
    /// If a row is in a bucket that is not served, or belongs to a prepared transaction.
    pub fn commit(
        &mut self,
        writes: &[RowWrite],
        history: &WriteHistory,
        receipt: Option<&Receipt>,
    ) -> SqlResult<LogIndex> {
        let now = self.env.now;
        self.admit(Store::memory_for(writes))?;
        self.disk_space.check(&self.env, &self.replicas, writes)?;
        let Some(shard) = &mut self.replicas.shard else { return Err(starting()) };
        assert!(shard.ledger.owns_rows(writes), "a commit writes to a bucket that is not served");
        let prepared = shard.ledger.conflicting_writer(writes, None);
        assert!(prepared.is_none(), "a commit overwrites a row of the prepared {prepared:?}");
        let writes = match writes {
            [some @ .., _] if !some.is_empty() && basalt_runtime::canary!(LoseLastRow) => some,
            total => total,
        };
        let proposed = match receipt {
            Some(receipt) => shard.commit_forwarded(now, receipt, Some(writes), history),
            None => shard.write(now, writes, history),
        };
        proposed.map_err(|_| {
            SqlError::new(SqlState::SerializationFailure, "leadership changed during the statement")
                .with_hint("Retry the statement.")
        })
    }

    /// Appends the sequence advances that have not been logged yet to the replica set's log.
    /// Returns the index of the new entry, or `None` if no entry was appended.
    #[inline(always)]
    pub fn log_sequences(&mut self) -> Result<Option<LogIndex>, LeadershipLost> {
        let Some(shard) = &mut self.replicas.shard else { return Ok(None) };
        self.query.sequences.get_mut().log(shard, self.env.now)
    }

    /// Logs the exact current value of each sequence among `tables`, so that a query that reads the
    /// sequence as a table sees that value.
    pub fn show_sequences(&mut self, tables: &[TableId]) -> SqlResult<()> {
        let Some(shard) = &mut self.replicas.shard else { return Ok(()) };
        self.query.sequences.get_mut().log_exact_values(shard, self.env.now, tables)
    }
}

/// A commit waiter that releases a session's held-back output.
struct BarrierWaiter(CommitBarrier, WaitReason);

impl CommitWaiter for BarrierWaiter {
    fn mark_in_doubt(&self) {
        self.0.mark_in_doubt();
    }

    fn release(self: Box<Self>, release: EntryOutcome) {
        match release {
            EntryOutcome::Committed => self.0.open(),
            EntryOutcome::Overwritten => self.0.abort(),
            EntryOutcome::Unknown if self.1 == WaitReason::Read => self.0.abort(),
            EntryOutcome::Unknown => self.0.mark_unknown(),
        }
    }
}
