//! The release of a large query's rows between its time slices, and its suspension while their
//! reader is behind.
//!
//! Rows may leave an attempt only if nothing can invalidate them later: the replica reads one
//! pinned snapshot, the writes that it has seen are committed, and no other replica set has to
//! validate the transaction. From then on, an event that would restart the query fails it instead.
//!
//! A suspended query holds its snapshot and its memory. If the instance needs either, the query
//! runs to its end, and its remaining rows wait in a temporary file.
//!
//! This module serves the instance that executes the query. Its reader is a session, or [another
//! instance](crate::statements::remote::streamed_rows). A query over several replica sets has
//! [further rules](crate::statements::query::distributed::streaming).

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{CatalogVersion, SqlResult, TableId};
use basalt_exec::{CommandTag, ExecOutcome, Flow, RowSink};
use basalt_session::Interrupt;

use super::attempt::{AttemptOutcome, PinnedDefinitions, StatementAttempt};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::services::memory::state::MemoryState;
use crate::services::wait;
use crate::statements::query::statement::Statement;
use crate::transactions::txn::commit::definitions::{may_postdate_snapshot, read_definitions};

/// The interval at which a suspended query checks whether it may stay suspended.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number and the size in bytes of the old row versions that a suspended query may retain.
const RETAINED_VERSIONS_MAX: usize = 100_000;
const RETAINED_BYTES_MAX: u64 = 16 << 20;

/// Releases the rows in `sink` if they are final, and waits while no more are wanted. Returns the
/// outcome of `attempt` if it ends before its last row.
pub async fn deliver(
    instance: &InstanceHandle,
    attempt: &mut StatementAttempt<'_>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Option<AttemptOutcome> {
    loop {
        {
            let state = &mut *instance.borrow_mut();
            if sink.flow()? == Flow::Open && has_final_rows(&state.replicas, attempt) {
                if let Some(outcome) = state.check_attempt(attempt) {
                    return Some(outcome);
                }
                if let Err(error) = state.record_released_reads(attempt) {
                    return Some(AttemptOutcome::Finished((Err(error), None)));
                }
                release(attempt.statement, sink);
            }
            match sink.flow()? {
                Flow::Closed => return Some(state.end_early(attempt)),
                Flow::Paused if interrupt.reason().is_none() && state.may_suspend(attempt) => {}
                Flow::Paused | Flow::Open => return None,
            }
        }
        wait_for_reader(instance, interrupt, sink).await;
    }
}

/// Passes the rows of `statement` in `sink`, whose flow must be open, to their reader.
pub fn release(statement: Statement<'_>, sink: &mut dyn RowSink) {
    basalt_runtime::sometimes!("statement: rows are released before its end");
    statement.side_effects.has_released_rows.set(true);
    sink.release();
}

/// Waits while the flow of `sink` is paused, but at most for [`CHECK_INTERVAL`].
pub async fn wait_for_reader(instance: &InstanceHandle, interrupt: &Interrupt, sink: &dyn RowSink) {
    let timer = {
        let state = &mut *instance.borrow_mut();
        state.env.deadline(state.env.now.mono + CHECK_INTERVAL)
    };
    let resumed = poll_fn(|_| match (sink.flow(), interrupt.reason()) {
        (Some(Flow::Paused), None) => Poll::Pending,
        _ => Poll::Ready(Some(())),
    });
    wait::with_timeout(resumed, timer).await;
}

/// Returns the outcome of a query whose reader needs no further rows.
pub fn closed_outcome() -> ExecOutcome {
    ExecOutcome::without_writes(CommandTag::Select(0))
}

impl StatementAttempt<'_> {
    /// Returns the table versions with which the attempt may go on reading after a schema change.
    /// There are none as long as it can restart with a new plan instead.
    #[inline]
    pub fn earlier_versions(&self) -> &[(TableId, CatalogVersion)] {
        match &self.snapshot_pin {
            Some(pin) if self.statement.side_effects.has_released_rows.get() => {
                &pin.definitions.versions
            }
            _ => &[],
        }
    }
}

/// Returns whether `attempt` has released rows, and its tables still have the rows and indexes that
/// it was planned with. A new index or constraint does not affect its snapshot.
pub fn outlives_schema_changes(replicas: &Replicas, attempt: &StatementAttempt<'_>) -> bool {
    let (Some(shard), Some(pin)) = (attempt.replica(replicas), &attempt.snapshot_pin) else {
        return false;
    };
    let PinnedDefinitions { table_changes, versions } = &pin.definitions;
    attempt.statement.side_effects.has_released_rows.get()
        && versions.iter().all(|(table, _)| {
            shard.store.incompatible_since(*table).is_some_and(|since| since <= *table_changes)
        })
}

/// Returns whether no check of the definitions that `statement` uses can reject its rows later.
pub fn has_final_definitions(replicas: &Replicas, statement: Statement<'_>) -> bool {
    let Statement { prepared, context, side_effects, .. } = statement;
    let reads = &prepared.access.relations.definition_reads;
    side_effects.has_released_rows.get()
        || !may_postdate_snapshot(prepared, context)
            && read_definitions(replicas, context, reads).is_ok()
}

/// Returns whether the instance needs the memory that suspended queries hold.
pub fn needs_query_memory(env: &Env, memory: &MemoryState) -> bool {
    memory.is_under_pressure(env) || memory.budgets.instance.exceeds_quarters(3)
}

/// Returns whether no check at the end of `attempt` can reject the rows that it has produced.
fn has_final_rows(replicas: &Replicas, attempt: &StatementAttempt<'_>) -> bool {
    let Statement { prepared, context, .. } = attempt.statement;
    let transaction = context.transaction.as_ref();
    (attempt.is_on_mirror() || replicas.uncommitted_index(attempt.observed).is_none())
        // The query restarts if it reaches a partition that is locked.
        && prepared.access.relations.unconditional.is_none()
        && !transaction.is_some_and(|own| own.needs_validation_after(replicas.own_group()))
        && has_final_definitions(replicas, attempt.statement)
        && has_all_buckets(replicas, attempt)
}

/// Returns whether `attempt`, which has produced rows here, cannot go on to read a bucket of
/// another replica set. It would then have to restart on a coordinator.
fn has_all_buckets(replicas: &Replicas, attempt: &StatementAttempt<'_>) -> bool {
    let Statement { prepared, side_effects, .. } = attempt.statement;
    let Some(shard) = attempt.replica(replicas) else { return true };
    side_effects.has_released_rows.get()
        || prepared.stays_in_first_bucket(|table| {
            table.is_global() || shard.ledger.owns_tier(table.buckets())
        })
}

impl State {
    /// Adds the reads of `attempt` so far to its transaction. The transaction depends on released
    /// rows even if the query fails, because it can continue from a savepoint.
    fn record_released_reads(&mut self, attempt: &StatementAttempt<'_>) -> SqlResult<()> {
        if attempt.is_on_mirror() {
            return self.record_mirror_reads(attempt);
        }
        let Some(progress) = attempt.transaction else { return Ok(()) };
        let transaction = attempt.statement.context.transaction.as_ref();
        transaction.inspect(|transaction| transaction.record_response(self.replicas.own_group()));
        if progress.is_read_committed {
            return Ok(());
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record(shard, &progress, attempt.reads.take(), None)
    }

    /// Returns whether `attempt` can go on waiting for its reader without harm to other work.
    fn may_suspend(&self, attempt: &StatementAttempt<'_>) -> bool {
        let reads_rows = attempt.term.is_some() || attempt.follower.is_some();
        let holds_back_others =
            attempt.replica(&self.replicas).filter(|_| reads_rows).is_some_and(|shard| {
                let versions = shard.store.writes_after(attempt.read_ts);
                self.replicas.outbound_migration().is_some()
                    || versions > RETAINED_VERSIONS_MAX
                    || versions as u64 * shard.store.garbage_bytes_per_write() > RETAINED_BYTES_MAX
            });
        let retains_mirror = attempt.is_on_mirror() && self.replicas.following_mirror().is_none();
        !holds_back_others
            && !retains_mirror
            && !attempt.statement.context.memory.is_revoked()
            && !needs_query_memory(&self.env, &self.memory)
            && self.check_attempt(attempt).is_none()
    }

    /// Completes `attempt` before its last row.
    fn end_early(&mut self, attempt: &mut StatementAttempt<'_>) -> AttemptOutcome {
        if let Some(outcome) = self.check_attempt(attempt) {
            return outcome;
        }
        let Poll::Ready(outcome) = self.end_slice(attempt, Poll::Ready(Ok(closed_outcome())))
        else {
            unreachable!("an attempt that has a result needs no further slice");
        };
        outcome
    }
}
