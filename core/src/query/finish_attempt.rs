//! The end of a local statement attempt: validating it, locking the rows that it returned, and
//! committing or buffering its writes.

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_exec::ExecOutcome;
use basalt_parser::SessionStmt;
use basalt_plan::Plan;
use basalt_session::Interrupt;
use basalt_shard::ShardReplica;
use basalt_shard::row_locks::{LockKey, Locker, lock_keys};
use basalt_shard::transactions::read_conflict;
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::attempt::{AttemptOutcome, StatementAttempt};
use crate::state::{InstanceHandle, State};
use crate::txn::large_commit::{LargeCommit, LargeCommitOutcome, is_large};
use crate::txn::write_admission::WriteDelay;
use crate::wait::next_turn;

impl State {
    /// Returns the lock keys that `write` needs: its row and any unique index keys.
    pub fn lock_keys_of(&self, write: &RowWrite) -> impl Iterator<Item = LockKey> {
        self.shard.as_ref().into_iter().flat_map(move |shard| lock_keys(&shard.store, write))
    }

    /// Returns a prepared transaction whose outcome could change the rows that the statement has
    /// read. If `has_more_slices` is set, also considers the rows that it may still read.
    pub fn in_doubt_conflict(
        &self,
        attempt: &StatementAttempt<'_>,
        has_more_slices: bool,
    ) -> Option<TransactionId> {
        let shard = self.shard.as_ref().filter(|shard| shard.ledger.has_prepared())?;
        let mut tables = attempt.statement.prepared.access.tables();
        if attempt.snapshot_pin.is_some() {
            // No transaction was prepared on these tables in the first slice. A reader's snapshot
            // is unaffected by later ones, but a writer must wait for them.
            let writes = !attempt.statement.prepared.access.writes.is_empty();
            return tables
                .filter(|_| writes && !has_more_slices)
                .find_map(|t| shard.ledger.writer_to(t));
        }
        if has_more_slices {
            return tables.find_map(|table| shard.ledger.writer_to(table));
        }
        let reads = attempt.reads.borrow();
        let within = attempt.transaction.map(|progress| progress.id);
        let earlier = within.into_iter().flat_map(|id| self.transactions.reads_of(id));
        shard.conflicting_prepared(within, earlier.chain([(&*reads, attempt.read_ts)]))
    }

    /// Locks the rows returned by a `SELECT … FOR UPDATE` or `FOR SHARE`. Returns `None` on
    /// success, and otherwise the outcome that ends the attempt.
    pub fn lock_result_rows(
        &mut self,
        attempt: &StatementAttempt<'_>,
        wait: Option<LogIndex>,
    ) -> Option<AttemptOutcome> {
        let touches = &attempt.statement.prepared.access;
        let shares = touches.has_only_shared_locks();
        if attempt.transaction.is_none() && touches.fails_if_locked {
            // An autocommit statement takes no locks, but `NOWAIT` must still fail on rows that
            // others have locked.
            let (rows, locks) = (attempt.rows_to_lock.take(), &self.transactions.locks);
            return locks
                .first_conflict_in_mode(rows.into_iter(), None, shares)
                .map(AttemptOutcome::Blocked);
        }
        let progress = attempt.transaction.filter(|_| !attempt.rows_to_lock.borrow().is_empty())?;
        if !self.may_write(progress.id) {
            return Some(AttemptOutcome::Finished((Err(read_conflict()), wait)));
        }
        let shard = self.shard.as_ref().filter(|_| attempt.snapshot_pin.is_some());
        if shard.is_some_and(|shard| {
            !attempt.reads.borrow().is_valid_since(&shard.store, attempt.read_ts)
        }) {
            basalt_runtime::sometimes!("transaction: rows changed before they could be locked");
            return Some(match self.reads_fixed_snapshot(attempt) {
                true => AttemptOutcome::Finished((Err(read_conflict()), wait)),
                false => AttemptOutcome::Outdated,
            });
        }
        let locks = &mut self.transactions.locks;
        let conflict = locks.first_conflict_in_mode(
            attempt.rows_to_lock.borrow().iter().cloned(),
            attempt.lock_owner,
            shares,
        );
        if let Some(row) = conflict {
            return Some(AttemptOutcome::Blocked(row));
        }
        locks.acquire(
            attempt.rows_to_lock.take().into_iter(),
            Locker::for_statement(progress).with_shared(shares),
        );
        None
    }

    /// Records the reads of `attempt` and the writes in `result` in the statement's explicit
    /// transaction, if it has one. Returns the statement's result, or an error if they could not be
    /// recorded.
    pub fn record_in_transaction(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        result: SqlResult<ExecOutcome>,
    ) -> SqlResult<ExecOutcome> {
        let Some(progress) = attempt.transaction else { return result };
        let writes = result.as_ref().ok().map(|outcome| &outcome.writes[..]);
        let recorded = self.transactions_and_shard().and_then(|(transactions, shard)| {
            let deferred_checks = attempt.execution.take_deferred_checks();
            transactions.record(shard, progress, attempt.reads.take(), writes, deferred_checks)
        });
        let transaction = attempt.statement.context.transaction.as_ref();
        let group = self.own_group();
        if result.is_err() {
            // A failed statement still counts as a read, because its error may depend on rows.
            transaction.inspect(|transaction| transaction.record_response(group));
        }
        let outcome = result?;
        recorded?;
        if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred }) =
            &attempt.statement.prepared.plan
        {
            self.set_constraints(progress, names, *is_deferred)?;
        }
        transaction.inspect(|transaction| transaction.advance(group, !outcome.writes.is_empty()));
        Ok(outcome)
    }

    /// Validates a statement's writes, and then commits them or buffers them in its transaction. If
    /// that is not possible yet, the returned outcome tells the caller to wait, to restart the
    /// statement, or to write the rows in several log entries.
    pub fn finish_writes(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        outcome: ExecOutcome,
    ) -> AttemptOutcome {
        if self.is_locked_out(attempt) {
            basalt_runtime::sometimes!("statement: restarted by a table lock");
            return AttemptOutcome::Outdated;
        }
        match self.write_delay(attempt.statement.prepared) {
            Some(WriteDelay::LargeTransaction) => {
                basalt_runtime::sometimes!("statement: restarted by a large commit");
                return AttemptOutcome::Outdated;
            }
            Some(WriteDelay::GlobalSnapshot) => {
                basalt_runtime::sometimes!("statement: restarted by a global snapshot");
                return AttemptOutcome::Outdated;
            }
            _ => {}
        }
        if !self.shard.as_ref().is_some_and(|s| s.may_serve(self.now)) {
            return AttemptOutcome::LeadershipLost;
        }
        let wait = self.uncommitted_index(attempt.observed);
        if let Some(progress) = attempt.transaction
            && !self.may_write(progress.id)
        {
            return AttemptOutcome::Finished((Err(read_conflict()), wait));
        }
        if attempt.snapshot_pin.is_some() && self.is_outdated(attempt) {
            return AttemptOutcome::Outdated;
        }
        let prepared = self
            .shard
            .as_ref()
            .and_then(|s| s.ledger.conflicting_writer(&outcome.writes, attempt.lock_owner));
        if let Some(transaction) = prepared {
            return AttemptOutcome::InDoubt(transaction);
        }
        let rows = outcome.writes.iter().flat_map(|write| self.lock_keys_of(write));
        if let Some(row) = self.transactions.locks.first_conflict(rows, attempt.lock_owner) {
            return AttemptOutcome::Blocked(row);
        }
        if !self.owns_all_of(&outcome.writes) {
            return AttemptOutcome::Finished((Err(SqlError::bucket_not_owned()), wait));
        }
        if let Some(end) = self.lock_result_rows(attempt, wait) {
            return end;
        }
        if is_large(&outcome.writes, self.config.limits.entry_rows) {
            return AttemptOutcome::Large(outcome);
        }
        if attempt.transaction.is_some() {
            let tag = self.record_in_transaction(attempt, Ok(outcome)).map(|outcome| outcome.tag);
            return AttemptOutcome::Finished((tag, wait));
        }
        AttemptOutcome::Finished(match self.commit(&outcome.writes) {
            Ok(index) => (Ok(outcome.tag), Some(index)),
            Err(error) if error.state == SqlState::OutOfMemory && self.is_reclaiming_memory() => {
                return AttemptOutcome::OutOfMemory(Store::memory_for(&outcome.writes), error);
            }
            Err(error) => (Err(error), wait),
        })
    }
}

/// Buffers the writes in `outcome`, which are too many for one turn, in the transaction that
/// `progress` identifies, one batch per turn. Returns the statement's result, or the reason that
/// the attempt ended early, such as a loss of leadership.
pub async fn buffer_large_writes(
    instance: &InstanceHandle,
    mut attempt: StatementAttempt<'_>,
    progress: TransactionProgress,
    outcome: ExecOutcome,
    interrupt: &Interrupt,
) -> AttemptOutcome {
    basalt_runtime::sometimes!("transaction: large write buffered over several turns");
    let ExecOutcome { tag, writes } = outcome;
    let mut writes = writes.into_iter();
    let mut batch_number = 0;
    while !writes.as_slice().is_empty() {
        next_turn(instance).await;
        let state = &mut *instance.borrow_mut();
        if state.shard.as_ref().and_then(ShardReplica::leader_term) != attempt.term
            || !state.transactions.is_latest_attempt(progress)
        {
            return AttemptOutcome::LeadershipLost;
        }
        if batch_number == 0 && state.is_locked_out(&attempt) {
            return AttemptOutcome::Outdated;
        }
        let batch: Vec<RowWrite> = writes.by_ref().take(state.config.limits.entry_rows).collect();
        let rows = batch.iter().flat_map(|write| state.lock_keys_of(write));
        if let Some(row) = state.transactions.locks.first_conflict(rows, attempt.lock_owner) {
            return AttemptOutcome::Blocked(row);
        }
        let recorded = interrupt.check().and_then(|()| {
            let (transactions, shard) = state.transactions_and_shard()?;
            transactions.record_batch(shard, progress, batch_number, &batch)
        });
        if let Err(error) = recorded {
            return AttemptOutcome::Finished((
                Err(error),
                state.uncommitted_index(attempt.observed),
            ));
        }
        batch_number += 1;
    }
    let state = &mut *instance.borrow_mut();
    let wait = state.uncommitted_index(attempt.observed);
    let recorded = state.transactions_and_shard().and_then(|(transactions, shard)| {
        let deferred_checks = attempt.execution.take_deferred_checks();
        transactions.record(shard, progress, attempt.reads.take(), Some(&[]), deferred_checks)
    });
    if let (Ok(()), Some(transaction)) = (&recorded, &attempt.statement.context.transaction) {
        transaction.advance(state.own_group(), true);
    }
    AttemptOutcome::Finished((recorded.map(|()| tag), wait))
}

/// Commits the writes in `outcome`, which an autocommit statement has produced, in several log
/// entries while its tables are locked. Returns the statement's result, or the reason that it must
/// wait or restart.
pub async fn commit_large(
    instance: &InstanceHandle,
    attempt: StatementAttempt<'_>,
    outcome: ExecOutcome,
    interrupt: &Interrupt,
) -> AttemptOutcome {
    let touches = &attempt.statement.prepared.access;
    let tables = touches.reads.iter().chain(&touches.writes).copied().collect();
    let ended = match LargeCommit::begin(instance, tables, interrupt).await {
        Ok(_) if instance.borrow().is_outdated(&attempt) => return AttemptOutcome::Outdated,
        // One check suffices, because no bucket migrates while the tables are locked.
        Ok(_) if !instance.borrow().owns_all_of(&outcome.writes) => {
            return AttemptOutcome::Finished((Err(SqlError::bucket_not_owned()), None));
        }
        Ok(commit) => {
            let (locker, observed) = (attempt.lock_owner, attempt.observed);
            // Release the statement's snapshot and memory, which are no longer needed.
            drop(attempt);
            let ended = match commit.check_locks(&outcome.writes, locker).await {
                Ok(()) => commit.commit(outcome.writes).await,
                Err(ended) => ended,
            };
            (ended, observed)
        }
        Err(ended) => (ended, attempt.observed),
    };
    match ended {
        (LargeCommitOutcome::Committed(index), _) => {
            AttemptOutcome::Finished((Ok(outcome.tag), Some(index)))
        }
        (LargeCommitOutcome::LeadershipLost, _) => AttemptOutcome::LeadershipLost,
        (LargeCommitOutcome::Blocked(row), _) => AttemptOutcome::Blocked(row),
        (LargeCommitOutcome::Failed(error), observed) => {
            AttemptOutcome::Finished((Err(error), instance.borrow().uncommitted_index(observed)))
        }
    }
}
