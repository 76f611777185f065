//! The release of a large query's rows between its time slices, and its suspension while their
//! reader is behind.
//!
//! Rows may leave an attempt only if nothing can invalidate them later: the leader reads one pinned
//! snapshot, the writes that it has seen are committed, and no other replica set has to validate the
//! transaction. From then on, an event that would restart the query fails it instead.
//!
//! A suspended query holds its snapshot and its memory. If the instance needs either, the query runs
//! to its end, and its remaining rows wait in a temporary file.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{CommandTag, ExecOutcome, Flow, RowSink};
use basalt_session::Interrupt;

use super::attempt::{AttemptOutcome, StatementAttempt};
use crate::state::{InstanceHandle, State};
use crate::txn::definitions::may_postdate_snapshot;
use crate::wait;

/// The interval at which a suspended query checks whether it may stay suspended.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number and the size in bytes of the old row versions that a suspended query may retain.
const RETAINED_VERSIONS_MAX: usize = 100_000;
const RETAINED_BYTES_MAX: u64 = 16 << 20;

/// The progress of one attempt's result.
#[derive(Default)]
pub struct ResultStream {
    has_released: bool,
}

impl ResultStream {
    /// Releases the rows in `sink` if they are final, and waits while no more are wanted. Returns the
    /// outcome of `attempt` if the reader needs no further rows.
    pub async fn deliver(
        &mut self,
        instance: &InstanceHandle,
        attempt: &mut StatementAttempt<'_>,
        interrupt: &Interrupt,
        sink: &mut dyn RowSink,
    ) -> Option<AttemptOutcome> {
        loop {
            let timer = {
                let state = &mut *instance.borrow_mut();
                if sink.flow()? == Flow::Open
                    && state.uncommitted_index(attempt.observed).is_none()
                    && (self.has_released || state.has_final_rows(attempt))
                {
                    basalt_runtime::sometimes!("statement: rows are released before its end");
                    self.has_released = true;
                    sink.release();
                }
                match sink.flow()? {
                    Flow::Closed => {
                        let outcome = ExecOutcome::without_writes(CommandTag::Select(0));
                        return Some(state.end_early(attempt, Ok(outcome)));
                    }
                    Flow::Paused if interrupt.reason().is_none() && state.may_suspend(attempt) => {
                        state.deadline(state.now.mono + CHECK_INTERVAL)
                    }
                    Flow::Paused | Flow::Open => return None,
                }
            };
            let resumed = poll_fn(|_| match (sink.flow(), interrupt.reason()) {
                (Some(Flow::Paused), None) => Poll::Pending,
                _ => Poll::Ready(Some(())),
            });
            wait::with_timeout(resumed, timer).await;
        }
    }

    /// Returns the outcome of `attempt`, which was interrupted with `error`.
    pub fn interrupt(
        &self,
        instance: &InstanceHandle,
        attempt: &mut StatementAttempt<'_>,
        error: SqlError,
    ) -> AttemptOutcome {
        // The transaction can continue from a savepoint, and then depends on the released rows.
        if self.has_released && attempt.transaction.is_some() {
            instance.borrow_mut().end_early(attempt, Err(error.clone()));
        }
        AttemptOutcome::Finished((Err(error), None))
    }

    /// Replaces an `outcome` that asks for another attempt with an error, if rows were released.
    pub fn forbid_retry(&self, outcome: AttemptOutcome) -> AttemptOutcome {
        let is_final = matches!(&outcome, AttemptOutcome::Finished((result, _))
            if result.as_ref().err().is_none_or(|error| error.retry_reason.is_none()));
        if is_final || !self.has_released {
            return outcome;
        }
        let message = "could not restart a query that has already returned rows";
        let error = SqlError::new(SqlState::SerializationFailure, message)
            .with_detail("The leader, a table's definition or the owner of a bucket has changed.")
            .with_hint("Retry the transaction.");
        AttemptOutcome::Finished((Err(error), None))
    }
}

impl State {
    /// Returns whether no check at the end of `attempt` can reject the rows that it has produced.
    fn has_final_rows(&self, attempt: &StatementAttempt<'_>) -> bool {
        let (prepared, context) = (attempt.statement.prepared, attempt.statement.context);
        let transaction = context.transaction.as_ref();
        attempt.follower.is_none()
            // The query restarts if it reaches a partition that is locked.
            && prepared.access.relations.unconditional.is_none()
            && !transaction.is_some_and(|own| own.needs_validation_after(self.own_group()))
            && !may_postdate_snapshot(prepared, context)
            && self.read_definitions(context, &prepared.access.relations.definition_reads).is_ok()
    }

    /// Returns whether `attempt` can go on waiting for its reader without harm to other work.
    fn may_suspend(&self, attempt: &StatementAttempt<'_>) -> bool {
        let shard = self.shard.as_ref().filter(|_| attempt.term.is_some());
        let holds_back_others = shard.is_some_and(|shard| {
            let versions = shard.store.writes_after(attempt.read_ts);
            self.outbound_migration().is_some()
                || versions > RETAINED_VERSIONS_MAX
                || versions as u64 * shard.store.garbage_bytes_per_write() > RETAINED_BYTES_MAX
        });
        attempt.follower.is_none()
            && !holds_back_others
            && !self.is_under_memory_pressure()
            && !self.query.resources.memory.is_half_used()
            && self.check_attempt(attempt).is_none()
    }

    /// Ends `attempt` with `result` before its last row, and records its reads in its transaction.
    fn end_early(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        result: SqlResult<ExecOutcome>,
    ) -> AttemptOutcome {
        if let Some(outcome) = self.check_attempt(attempt) {
            return outcome;
        }
        let Poll::Ready(outcome) = self.end_slice(attempt, Poll::Ready(result)) else {
            unreachable!("an attempt that has a result needs no further slice");
        };
        outcome
    }
}
