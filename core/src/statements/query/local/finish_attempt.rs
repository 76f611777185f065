//! The end of a local statement attempt: validating it, locking the rows that it returned, and
//! committing or buffering its writes.

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_exec::{CommandTag, ConstraintLocks, ExecOutcome, RowOrder};
use basalt_plan::{RowLock, WaitPolicy};
use basalt_session::Interrupt;
use basalt_shard::row_locks::{LockRequest, Locker, bucket_of, write_locks};
use basalt_shard::transactions::Transactions;
use basalt_shard::{ShardReplica, TURN_BYTES, TURN_ROWS};
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::attempt::{AttemptOutcome, StatementAttempt, reads_fixed_snapshot};
use super::blind_update::{revealed_by, revealed_index};
use super::turns::{record_writer, take_turn};
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::WaitingSession;
use crate::persistence::cold::spill::wait_until_spilled;
use crate::services::wait::next_turn;
use crate::statements::query::statement::Statement;
use crate::transactions::txn::commit::definitions::check_definitions;
use crate::transactions::txn::commit::large_commit::{
    LargeCommit, LargeCommitError, commit_intents, is_large,
};
use crate::transactions::txn::history;
use crate::transactions::txn::locks::lock_wait::wait_for_row;
use crate::transactions::txn::locks::write_admission::{WriteAdmission, WriteDelay};
use crate::transactions::txn::open_transactions::explain_conflict;
use crate::transactions::txn::reads::read_age::read_report;

impl StatementAttempt<'_> {
    /// Returns whether the statement has selected more rows for locking than one turn can lock.
    pub fn locks_many_rows(&self) -> bool {
        self.transaction.is_some() && self.rows_to_lock.borrow().len() > TURN_ROWS
    }

    /// Takes the requests for the rows that the statement has selected for locking, followed by
    /// those for its `constraints`.
    fn take_lock_requests(
        &self,
        constraints: ConstraintLocks,
    ) -> impl Iterator<Item = LockRequest> + use<> {
        let selected = self.rows_to_lock.take();
        self.has_claims.set(selected.iter().any(|row| row.wait == WaitPolicy::Skip));
        self.selected_rows.set(selected.len());
        let constraints = constraints.into_iter().map(|lock| LockRequest::for_constraint(&lock));
        selected.into_iter().chain(constraints)
    }
}

impl WriteAdmission<'_> {
    /// Returns the outcome that ends `attempt` if it may no longer write.
    fn check_admission(&self, attempt: &StatementAttempt<'_>) -> Option<AttemptOutcome> {
        if self.is_locked_out(attempt) {
            basalt_runtime::sometimes!("statement: restarted by a table lock");
            return Some(AttemptOutcome::Outdated);
        }
        match self.statement_delay(attempt.statement) {
            Some(WriteDelay::LargeTransaction) => {
                basalt_runtime::sometimes!("statement: restarted by a large commit");
                return Some(AttemptOutcome::Outdated);
            }
            Some(WriteDelay::GlobalSnapshot) => {
                basalt_runtime::sometimes!("statement: restarted by a global snapshot");
                return Some(AttemptOutcome::Outdated);
            }
            Some(WriteDelay::SchemaChange) => return Some(AttemptOutcome::Outdated),
            _ => {}
        }
        if !self.replicas.shard.as_ref().is_some_and(|s| s.may_serve(self.env.now)) {
            return Some(AttemptOutcome::LeadershipLost);
        }
        None
    }
}

/// Returns a prepared transaction whose outcome could change the rows that the statement has read.
/// If `has_more_slices` is set, also considers the rows that it may still read.
#[inline(always)]
pub fn in_doubt_conflict(
    replicas: &Replicas,
    transactions: &Transactions,
    attempt: &StatementAttempt<'_>,
    has_more_slices: bool,
) -> Option<TransactionId> {
    let shard = replicas.shard.as_ref().filter(|shard| shard.ledger.has_prepared())?;
    if attempt.follower.is_some_and(|read| read.is_pinned) {
        return None;
    }
    let mut tables = attempt.statement.prepared.access.tables();
    if attempt.snapshot_pin.is_some() {
        // No transaction was prepared on these tables in the first slice. A reader's snapshot
        // is unaffected by later ones, but a writer must wait for them.
        let writes = !attempt.statement.prepared.access.relations.writes.is_empty();
        return tables
            .filter(|_| writes && !has_more_slices)
            .find_map(|t| shard.ledger.writer_to(t));
    }
    let within = attempt.transaction.map(|progress| progress.id);
    let earlier = within.into_iter().flat_map(|id| transactions.reads_of(id));
    if has_more_slices {
        let writer = tables.find_map(|table| shard.ledger.writer_to(table));
        return writer.or_else(|| shard.conflicting_prepared(within, earlier));
    }
    let reads = attempt.reads.borrow();
    shard.conflicting_prepared(within, earlier.chain([(&*reads, attempt.read_ts)]))
}

/// Grants `requests` to the statement's transaction, provided that it can also lock the rows of
/// `writes`. Otherwise returns the request to wait for. An autocommit statement ends in this turn,
/// so it only checks for conflicts.
#[inline(always)]
fn lock_rows(
    replicas: &Replicas,
    transactions: &mut Transactions,
    attempt: &StatementAttempt<'_>,
    requests: &[LockRequest],
    writes: &[RowWrite],
) -> Option<LockRequest> {
    let store = &replicas.shard.as_ref()?.store;
    // Written rows are locked when the writes are recorded. Only READ COMMITTED rechecks them
    // before.
    if requests.is_empty()
        && attempt.transaction.as_ref().is_none_or(|own| !own.is_read_committed)
        && !transactions.locks.has_other_holders(attempt.lock_owner)
    {
        return None;
    }
    let writes = if basalt_runtime::canary!(SkipRowLock) { &[] } else { writes };
    let written = writes.iter().flat_map(|write| write_locks(store, write));
    if attempt.statement.waits_without_locks(writes) {
        let unwritten = written.clone().map(|row| LockRequest { mode: RowLock::Instant, ..row });
        if let Some(row) = transactions.locks.first_conflict(unwritten, attempt.lock_owner) {
            attempt.statement.count_lockless_wait();
            return Some(row);
        }
    }
    // As in PostgreSQL, a statement waits for its own rows before it checks foreign keys. It
    // may no longer need the parents afterward.
    let (selected, constraints) =
        requests.split_at(requests.len().min(attempt.selected_rows.get()));
    let all = selected.iter().cloned().chain(written).chain(constraints.iter().cloned());
    let blocked = match attempt.transaction {
        Some(progress) => transactions.first_blocked(progress, all),
        None => transactions.locks.first_conflict(all, attempt.lock_owner),
    };
    match (&blocked, attempt.transaction) {
        (None, Some(progress)) => transactions.lock(progress, requests.iter().cloned()),
        (None, None) => {}
        (Some(_), _) if attempt.has_claims.get() => release_skipped_rows(transactions, attempt),
        (Some(_), _) => lock_preceding_rows(transactions, attempt, selected),
    }
    blocked
}

/// Grants the selected rows in `requests` up to the one that the statement must wait for. It would
/// otherwise get that row first, and could deadlock with others that lock in the same order.
fn lock_preceding_rows(
    transactions: &mut Transactions,
    attempt: &StatementAttempt<'_>,
    requests: &[LockRequest],
) {
    let locker = attempt.transaction.map(Locker::for_statement);
    let locker = locker.or(attempt.lock_owner.map(Locker::for_autocommit));
    if let (Some(locker), Some(_)) =
        (locker, attempt.statement.prepared.access.locking.strongest_lock)
    {
        let rows = requests.iter().take(TURN_ROWS).filter(|row| bucket_of(&row.key).is_some());
        transactions.locks.acquire_until_conflict(rows.cloned(), locker);
    }
}

/// Releases the locks of a `SKIP LOCKED` statement that must restart. It may then select other
/// rows, and other transactions would skip these in vain.
fn release_skipped_rows(transactions: &mut Transactions, attempt: &StatementAttempt<'_>) {
    if let Some(progress) = attempt.transaction.filter(|_| attempt.has_claims.get()) {
        transactions.locks.release_above(progress.id, progress.completed_statements);
    }
}

impl State {
    /// Locks the rows that a statement without writes has selected for locking. Returns `None` on
    /// success, and otherwise the outcome that ends the attempt.
    pub fn lock_result_rows(
        &mut self,
        attempt: &StatementAttempt<'_>,
        wait: Option<LogIndex>,
    ) -> Option<AttemptOutcome> {
        if attempt.rows_to_lock.borrow().is_empty() {
            return None;
        }
        if let Some(progress) = attempt.transaction
            && !self.may_write(progress.id)
        {
            let error = explain_conflict(&self.replicas, &self.transactions, progress.id);
            return Some(AttemptOutcome::Finished((Err(error), wait)));
        }
        let requests: Vec<_> = attempt.take_lock_requests(ConstraintLocks::new()).collect();
        if let Some(blocked) =
            lock_rows(&self.replicas, &mut self.transactions, attempt, &requests, &[])
        {
            return Some(AttemptOutcome::Blocked(blocked));
        }
        self.recheck_locked_rows(attempt, wait)
    }

    /// Checks that the rows that a transaction's statement has locked did not change since its
    /// snapshot, which is possible if it ran for several turns. Returns `None` if they are current,
    /// and otherwise the outcome that ends the attempt.
    #[inline(always)]
    fn recheck_locked_rows(
        &mut self,
        attempt: &StatementAttempt<'_>,
        wait: Option<LogIndex>,
    ) -> Option<AttemptOutcome> {
        let progress = attempt.transaction.as_ref().filter(|_| attempt.snapshot_pin.is_some())?;
        let (shard, prepared) = (self.replicas.shard.as_ref()?, attempt.statement.prepared);
        let has_changed = match progress.is_read_committed {
            true => self.transactions.locked_rows_changed(shard, progress.id),
            // Validation at commit covers written rows, but not those that are only locked.
            false if !prepared.access.locks_any_rows() => return None,
            false => !attempt.reads.borrow().is_valid_since(&shard.store, attempt.read_ts),
        };
        // A large commit that checked the row locks earlier may be about to change the rows.
        let is_delayed = matches!(
            self.admission().statement_delay(attempt.statement),
            Some(WriteDelay::LargeTransaction)
        );
        if !has_changed && !is_delayed {
            return None;
        }
        basalt_runtime::sometimes!("transaction: rows changed before they could be locked");
        if has_changed && reads_fixed_snapshot(&self.transactions, attempt) {
            let error = shard.explain_outdated(&attempt.reads.borrow(), attempt.read_ts);
            return Some(AttemptOutcome::Finished((Err(error), wait)));
        }
        release_skipped_rows(&mut self.transactions, attempt);
        Some(AttemptOutcome::Outdated)
    }

    /// Records the reads of `attempt` and its `writes` in the statement's explicit transaction, if
    /// it has one. `writes` is `None` if the statement failed.
    ///
    /// # Errors
    /// Fails if the reads and writes could not be recorded.
    #[inline(always)]
    pub fn record_in_transaction(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        writes: Option<&[RowWrite]>,
    ) -> SqlResult<()> {
        let (Some(progress), Some(transaction)) =
            (&attempt.transaction, &attempt.statement.context.transaction)
        else {
            return Ok(());
        };
        // The reads of a transaction's only participant are never validated.
        let report = writes.filter(|_| progress.has_other_participants).and_then(|writes| {
            let revealed = revealed_by(attempt, writes);
            read_report(
                &self.replicas,
                *progress,
                &attempt.reads.borrow(),
                attempt.read_ts,
                revealed,
            )
        });
        let (group, reads) = (self.replicas.own_group(), std::mem::take(attempt.reads.get_mut()));
        let recorded = match self.transactions_and_shard() {
            Ok((transactions, shard)) if attempt.statement.side_effects.is_speculative.get() => {
                transactions
                    .record_speculative(shard, *progress, reads, writes)
                    .and_then(|()| transactions.record(shard, progress, Default::default(), writes))
            }
            Ok((transactions, shard)) => transactions.record(shard, progress, reads, writes),
            Err(error) => Err(error),
        };
        match writes {
            Some(writes) if recorded.is_ok() => {
                transaction.advance(group, !writes.is_empty(), report)
            }
            Some(_) => {}
            // A failed statement still counts as a read, because its error may depend on rows.
            None => transaction.record_response(group),
        }
        recorded
    }

    /// Validates a statement's writes, and then commits them or buffers them in its transaction. If
    /// that is not possible yet, the returned outcome tells the caller to wait, to restart the
    /// statement, or to write the rows in several log entries.
    pub fn finish_writes(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        mut outcome: ExecOutcome,
    ) -> AttemptOutcome {
        if !attempt.is_admitted
            && let Some(end) = self.admission().check_admission(attempt)
        {
            return end;
        }
        let wait = self.replicas.uncommitted_index(attempt.observed);
        if let Some(progress) = attempt.transaction
            && !self.may_write(progress.id)
        {
            return AttemptOutcome::Finished((
                Err(explain_conflict(&self.replicas, &self.transactions, progress.id)),
                wait,
            ));
        }
        if attempt.snapshot_pin.is_some() && self.admission().is_outdated(attempt) {
            return AttemptOutcome::Outdated;
        }
        let prepared = self
            .replicas
            .shard
            .as_ref()
            .and_then(|s| s.ledger.conflicting_writer(&outcome.writes, attempt.lock_owner));
        if let Some(transaction) = prepared {
            return AttemptOutcome::InDoubt(transaction);
        }
        debug_assert!(
            self.replicas.owns_all_of(&outcome.writes),
            "a statement writes to a remote bucket"
        );
        // The commit checks again, but only this error can be caught by a handler around the
        // statement.
        if let Err(error) = self.disk_space.check(&self.env, &self.replicas, &outcome.writes) {
            return AttemptOutcome::Finished((Err(error), wait));
        }
        if let Some(turn) = take_turn(self, attempt, &outcome.writes) {
            return AttemptOutcome::Reserved(turn);
        }
        if attempt.locks_many_rows()
            || is_large(&outcome.writes, self.env.config.limits.entry_rows)
            || outcome.orders.iter().map(RowOrder::row_bytes).sum::<usize>() > TURN_BYTES
        {
            return match self.admission().yields_to_handover(attempt) {
                true => AttemptOutcome::HeldBack,
                false => {
                    record_writer(&mut self.replicas, attempt.statement, &outcome.writes);
                    AttemptOutcome::Large(outcome)
                }
            };
        }
        let mut requests = Vec::new();
        if !outcome.locks.is_empty() || !attempt.rows_to_lock.borrow().is_empty() {
            requests.extend(attempt.take_lock_requests(std::mem::take(&mut outcome.locks)));
        }
        if let Some(blocked) =
            lock_rows(&self.replicas, &mut self.transactions, attempt, &requests, &outcome.writes)
        {
            return AttemptOutcome::Blocked(blocked);
        }
        if let Some(end) = self.recheck_locked_rows(attempt, wait) {
            return end;
        }
        record_writer(&mut self.replicas, attempt.statement, &outcome.writes);
        if let Some(progress) = &attempt.transaction {
            self.transactions.record_orders(progress, &outcome.writes, &outcome.orders);
            let wait = wait.and_then(|observed| {
                revealed_index(&self.replicas, &mut self.transactions, attempt, &outcome, observed)
            });
            let tag =
                self.record_in_transaction(attempt, Some(&outcome.writes)).map(|()| outcome.tag);
            return AttemptOutcome::Finished((tag, wait));
        }
        if let Err(error) =
            check_definitions(&self.replicas, attempt.statement.prepared, attempt.statement.context)
        {
            return AttemptOutcome::Finished((Err(error), None));
        }
        let receipt = attempt.statement.receipt.map(|source| source.receipt(outcome.tag, &[]));
        let committed = match outcome.orders.is_empty() {
            true => self.commit(&outcome.writes, &Default::default(), receipt.as_ref()),
            false => history::of_statement(&self.replicas, &outcome.writes, outcome.orders)
                .and_then(|entry| self.commit(&entry.writes, &entry.history, receipt.as_ref())),
        };
        AttemptOutcome::Finished(match committed {
            Ok(index) => (Ok(outcome.tag), Some(index)),
            Err(error) if error.state == SqlState::OutOfMemory && self.is_reclaiming_memory() => {
                return AttemptOutcome::OutOfMemory(Store::memory_for(&outcome.writes), error);
            }
            Err(error) => (Err(error), wait),
        })
    }
}

/// Takes the locks of a statement and buffers the writes in its `outcome`, which are too many for
/// one turn, in the transaction that `progress` identifies, one batch per turn. Returns the
/// statement's result, or the reason that the attempt ended early, such as a loss of leadership.
pub async fn buffer_large_writes(
    instance: &InstanceHandle,
    mut attempt: StatementAttempt<'_>,
    progress: TransactionProgress,
    outcome: ExecOutcome,
    interrupt: &Interrupt,
) -> AttemptOutcome {
    basalt_runtime::sometimes!("transaction: large write buffered over several turns");
    if attempt.snapshot_pin.is_none() {
        attempt.snapshot_pin = instance.borrow_mut().pin_snapshot(&attempt);
    }
    let ExecOutcome { tag, writes, orders, locks } = outcome;
    let has_writes = !writes.is_empty();
    let (mut requests, mut writes) = (attempt.take_lock_requests(locks), writes.into_iter());
    let mut orders = orders.into_iter();
    let batch_rows = instance.borrow().env.config.limits.entry_rows;
    for number in 0.. {
        let batch = WriteBatch {
            number,
            requests: requests.by_ref().take(batch_rows).collect(),
            writes: writes.by_ref().take(batch_rows).collect(),
            orders: orders.by_ref().take(batch_rows).collect(),
        };
        if batch.requests.is_empty() && batch.writes.is_empty() {
            break;
        }
        if let Some(end) = buffer_batch(instance, &attempt, progress, &batch, interrupt).await {
            return end;
        }
    }
    instance.borrow_mut().finish_large_writes(&mut attempt, progress, tag, has_writes)
}

/// One turn's share of the lock requests and writes of a large statement.
struct WriteBatch {
    number: u64,
    requests: Vec<LockRequest>,
    writes: Vec<RowWrite>,
    orders: Vec<RowOrder>,
}

/// Locks and buffers `batch` in a later turn. Returns `None` on success, and otherwise the outcome
/// that ends the attempt.
async fn buffer_batch(
    instance: &InstanceHandle,
    attempt: &StatementAttempt<'_>,
    progress: TransactionProgress,
    batch: &WriteBatch,
    interrupt: &Interrupt,
) -> Option<AttemptOutcome> {
    let buffered = loop {
        next_turn(instance).await;
        if let Err(error) = wait_until_spilled(instance, progress.id, interrupt).await {
            break Err(error);
        }
        let blocked = {
            let state = &mut *instance.borrow_mut();
            if state.replicas.shard.as_ref().and_then(ShardReplica::leader_term) != attempt.term
                || !state.transactions.is_latest_attempt(progress)
            {
                return Some(AttemptOutcome::LeadershipLost);
            }
            if batch.number == 0 && state.admission().is_locked_out(attempt) {
                return Some(AttemptOutcome::Outdated);
            }
            match lock_rows(
                &state.replicas,
                &mut state.transactions,
                attempt,
                &batch.requests,
                &batch.writes,
            ) {
                Some(blocked) => blocked,
                None => {
                    break interrupt.check().and_then(|()| {
                        let (transactions, shard) = state.transactions_and_shard()?;
                        transactions.record_orders(&progress, &batch.writes, &batch.orders);
                        transactions.record_batch(shard, &progress, batch.number, &batch.writes)
                    });
                }
            }
        };
        if !progress.is_read_committed
            || blocked.wait != WaitPolicy::Wait
            || attempt.has_claims.get()
        {
            return Some(AttemptOutcome::Blocked(blocked));
        }
        // Collect all locks before restarting, so that one restart is enough.
        let waiter = WaitingSession::from_context(attempt.statement.context);
        let locker = Locker::for_statement(progress);
        if let Err(error) = wait_for_row(instance, blocked, locker, waiter, interrupt).await {
            break Err(error);
        }
    };
    let error = buffered.err()?;
    let wait = instance.borrow().replicas.uncommitted_index(attempt.observed);
    Some(AttemptOutcome::Finished((Err(error), wait)))
}

impl State {
    /// Completes a statement whose locks and writes were recorded in batches.
    fn finish_large_writes(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
        progress: TransactionProgress,
        tag: CommandTag,
        has_writes: bool,
    ) -> AttemptOutcome {
        let wait = self.replicas.uncommitted_index(attempt.observed);
        if let Some(end) = self.recheck_locked_rows(attempt, wait) {
            return end;
        }
        let recorded = self.transactions_and_shard().and_then(|(transactions, shard)| {
            transactions.record(shard, &progress, attempt.reads.take(), Some(&[]))
        });
        if let (Ok(()), Some(transaction)) = (&recorded, &attempt.statement.context.transaction) {
            transaction.advance(self.replicas.own_group(), has_writes, None);
        }
        AttemptOutcome::Finished((recorded.map(|()| tag), wait))
    }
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
    let tables = attempt.statement.known_tables();
    let ended = match LargeCommit::begin(instance, tables, interrupt).await {
        Ok(_) if instance.borrow().admission().is_outdated(&attempt) => {
            return AttemptOutcome::Outdated;
        }
        // One check suffices, because no bucket migrates while the tables are locked.
        Ok(_) if !instance.borrow().replicas.owns_all_of(&outcome.writes) => {
            return AttemptOutcome::Finished((Err(SqlError::bucket_not_owned()), None));
        }
        Ok(commit) => {
            let (locker, observed) = (attempt.lock_owner, attempt.observed);
            let requests = attempt.take_lock_requests(outcome.locks);
            let receipt = attempt.statement.receipt.map(|source| source.receipt(outcome.tag, &[]));
            let Statement { prepared, context, .. } = attempt.statement;
            // Release the statement's snapshot and memory, which are no longer needed.
            drop(attempt);
            let decide = |state: &mut State| {
                check_definitions(&state.replicas, prepared, context)
                    .map_err(LargeCommitError::Failed)?;
                commit_intents(&state.env, &mut state.replicas, receipt.as_ref())
            };
            let ended = match commit.check_locks(requests, &outcome.writes, locker).await {
                Ok(()) => commit.write(outcome.writes, outcome.orders, decide).await,
                Err(ended) => Err(ended),
            };
            (ended, observed)
        }
        Err(ended) => (Err(ended), attempt.observed),
    };
    match ended {
        (Ok(index), _) => AttemptOutcome::Finished((Ok(outcome.tag), Some(index))),
        (Err(LargeCommitError::LeadershipLost), _) => AttemptOutcome::LeadershipLost,
        (Err(LargeCommitError::Blocked(row)), _) => AttemptOutcome::Blocked(row),
        (Err(LargeCommitError::Failed(error)), observed) => AttemptOutcome::Finished((
            Err(error),
            instance.borrow().replicas.uncommitted_index(observed),
        )),
    }
}
