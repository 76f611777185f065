//! Distributed statements, which access several replica sets and are coordinated by the session's
//! instance.
//!
//! The coordinator runs the ordinary executor over a cache of remote rows. On a cache miss, the
//! statement's fiber waits for the rows and then continues:
//!
//! ```text
//!   scan       fetches the next page of a range, at first from all replica sets at once
//!   gather     runs a fragment, and those that feed it, on every replica set
//!   lookup     fetches a row by key, together with the reads that operators have announced
//! ```
//!
//! Each replica set records the reads in the statement's transaction, which is implicit in
//! autocommit mode. Writes are buffered on the replica sets that own the rows. An autocommit
//! statement then commits atomically with two-phase commit, and is retried after a serialization
//! failure.

use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_exec::{CommandTag, ConstraintModes, ExecOutcome, Execution, RowSink, Slice};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, RowLock};
use basalt_session::contention::Contention;
use basalt_session::retry::{RetryPolicy, RetryScope, is_conflict};
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::not_repeatable;

use super::fetch::{ROWS_PER_TURN, RemoteExecutor};
use super::reader::DistributedReader;
use super::row_cache::RemoteRowCache;
use super::streaming::{ResultStream, is_paged};
use super::{deferred_fk, direct_load, stages};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::WaitingSession;
use crate::services::fiber::FiberConfig;
use crate::services::wait::{self, boxed, next_turn};
use crate::statements::query::local::streaming::closed_outcome;
use crate::statements::query::route::{
    keeps_snapshot_on_one_leader, may_take_snapshot, predicted_groups,
};
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::statements::query::statement::{Statement, is_read_only};
use crate::transactions::txn::commit::definitions::check_definitions;
use crate::transactions::txn::commit::large_commit::is_large;
use crate::transactions::txn::commit::unsent_writes::UnsentWrites;
use crate::transactions::txn::commit::{self, coordinator, outcomes};
use crate::transactions::txn::locks::deadlocks;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::snapshots::global_snapshot::{SnapshotKind, SnapshotRequest};
use crate::transactions::txn::snapshots::one_set;
use crate::transactions::txn::snapshots::{global_snapshot, shared_snapshot};

/// The number of optimistic attempts before a query takes a global snapshot.
const OPTIMISTIC_ATTEMPTS: u32 = 2;
/// The same number for a query that reserves its reads. Its transaction is expected to write, which
/// an old snapshot would prevent.
const RESERVING_ATTEMPTS: u32 = 10;
/// The time that one attempt may spend on restarts after stale reads.
const RESTART_TIME_MAX: Duration = Duration::from_millis(250);

/// Executes a distributed statement to completion, and commits it if it is an autocommit statement.
pub async fn run(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<CommandTag> {
    basalt_runtime::sometimes!("statement: over several replica sets");
    // A query with a snapshot of its own on followers needs nothing from its transaction.
    let enclosing = statement.context.transaction.as_ref();
    if let Some(transaction) = enclosing.filter(|own| !own.followers.borrow().is_per_statement()) {
        if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred }) =
            &statement.prepared.plan
        {
            let database = statement.context.database;
            deferred_fk::set_constraints(
                instance,
                database,
                transaction,
                names,
                *is_deferred,
                interrupt,
            )
            .await?;
            return Ok(CommandTag::SetConstraints);
        }
        transaction.begin_statement();
        let had_snapshot = transaction.has_global_snapshot();
        let result = if transaction.is_read_committed() && !had_snapshot {
            let result =
                boxed(|| run_read_committed(instance, statement, transaction, interrupt, rows))
                    .await;
            // Release the snapshots of a failed statement, because the transaction may stay open.
            // After a conflict, the owner of a retained snapshot restarts, and needs the locks.
            result.inspect_err(|error| {
                if !(transaction.reads_retained_snapshot() && is_conflict(error)) {
                    commit::rollback_to_savepoint(instance, transaction);
                }
            })
        } else if transaction.is_read_committed() && !is_read_only(statement.prepared) {
            boxed(|| lock_on_global_snapshot(instance, statement, transaction, interrupt, rows))
                .await
        } else {
            boxed(|| run_in_transaction(instance, statement, transaction, interrupt, rows)).await
        };
        if result
            .as_ref()
            .is_err_and(|error| error.is_bucket_not_owned() || error.is_table_changed())
            && !statement.side_effects.has_released_rows.get()
        {
            // Discard its writes, which some replica sets may have buffered already, because it is
            // retried after the migration or schema change.
            transaction.restart_statement();
            if !had_snapshot {
                // After the restart, a new leader may recreate its part without the snapshot.
                transaction.drop_global_snapshot();
            }
            transaction.forget_unused_participants();
        }
        let outcome = result?;
        transaction.next_statement();
        if !outcome.writes.is_empty() {
            let owners = Owners { instance, transaction, interrupt };
            boxed(|| direct_load::store(owners, outcome.writes)).await?;
        }
        return Ok(outcome.tag);
    }
    let (mut retry, mut lost_deadlocks) = (RetryPolicy::new(RetryScope::Transaction), 0);
    let mut contention = Contention::default();
    loop {
        if lost_deadlocks > 0 && !basalt_runtime::canary!(ForgetLostDeadlocks) {
            deadlocks::favor_next_transaction(&mut instance.borrow_mut(), lost_deadlocks);
        }
        let transaction = instance.borrow_mut().begin_transaction();
        let mut unsent = UnsentWrites::default();
        transaction.allow_followers(statement.context);
        transaction.begin_reads();
        transaction.begin_statement();
        let (is_query, is_optimistic) =
            (is_read_only(statement.prepared), retry.retries() < OPTIMISTIC_ATTEMPTS);
        let mut locked = Ok(());
        if !is_query && retry.retries() >= OPTIMISTIC_ATTEMPTS {
            transaction.reserve(contention.reservation(), statement.context);
            let owners = Owners { instance, transaction: &transaction, interrupt };
            let tables = contention.tables_to_lock();
            locked = boxed(|| owners.lock_contested(statement.context, tables)).await;
            transaction.begin_statement();
        }
        // A single query is the same at every isolation level.
        let result = if let Err(error) = locked {
            Err(error)
        } else if is_query && (!is_optimistic || retry.retries() == 0 && is_paged(statement, rows))
        {
            let tables = statement.prepared.access.tables().collect();
            boxed(|| {
                run_on_global_snapshot(instance, statement, &transaction, interrupt, tables, rows)
            })
            .await
        } else if !is_query && statement.context.settings.borrow().is_read_committed() {
            transaction.enter_statement(true);
            boxed(|| run_read_committed(instance, statement, &transaction, interrupt, rows)).await
        } else if retry.retries() == 0
            && !is_query
            && !statement.prepared.access.effects.has_lasting_effects
        {
            let unsent = Some(&mut unsent);
            boxed(|| run_until_sent(instance, statement, &transaction, interrupt, unsent, rows))
                .await
        } else {
            boxed(|| run_until_valid(instance, statement, &transaction, interrupt, rows)).await
        };
        let done = match result {
            Ok(outcome) => {
                transaction.next_statement();
                if !is_query {
                    transaction.record_row_locks();
                }
                let check = |state: &State| {
                    check_definitions(&state.replicas, statement.prepared, statement.context)?;
                    Ok(Some(state.replicas.catalog_version()))
                };
                let done = boxed(|| {
                    coordinator::commit(instance, &transaction, &unsent, &check, interrupt)
                })
                .await;
                done.map(|()| outcome.tag)
            }
            Err(error) => {
                outcomes::abort(instance, &transaction);
                Err(error)
            }
        };
        commit::forget(instance, &transaction);
        let is_moving = done.as_ref().is_err_and(SqlError::is_bucket_not_owned);
        let is_reversible = statement.side_effects.is_reversible();
        let is_contended = is_reversible && done.as_ref().is_err_and(|of| contention.record(of));
        match done {
            Err(error) if retry.allows(&error, is_reversible) || is_contended => {
                lost_deadlocks += u32::from(error.state == SqlState::DeadlockDetected);
            }
            done => return done,
        }
        interrupt.check()?;
        basalt_runtime::sometimes!("statement: distributed retry after a conflict");
        rows.restart();
        match is_moving {
            // Wait for the handover instead of escalating to a global snapshot.
            true => wait::pause(instance).await,
            false => back_off(instance, retry.retries()).await,
        }
    }
}

/// Sleeps for a random time that grows with the number of failed `attempts`.
async fn back_off(instance: &InstanceHandle, attempts: u32) {
    let pause = {
        let state = &mut *instance.borrow_mut();
        let max_backoff_us = 1 + 1_000 * u64::from(attempts.min(20));
        Duration::from_micros(state.env.rng.next_u64() % max_backoff_us)
    };
    wait::pause_for(instance, pause).await;
}

/// Runs a statement of a transaction block, and validates that its result is consistent with all
/// earlier results of the transaction.
///
/// The statement is retried if only its own reads have changed. If it [may](may_take_snapshot), it
/// then falls back to a global snapshot, which a `READ ONLY` or `REPEATABLE READ` transaction takes
/// immediately. The statement fails with `40001` if the reads of an earlier statement have changed.
async fn run_in_transaction(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let was_on_one_set = one_set::abandon(&mut instance.borrow_mut().txn, transaction);
    let may_take_snapshot = may_take_snapshot(&statement);
    // Until the client has seen a row, the transaction can start over after any conflict.
    let may_start_over = may_take_snapshot && !transaction.has_read();
    // A query on a global snapshot cannot conflict, but it loses the rows that a failed follower
    // had yet to send. The leaders still have the snapshot.
    let is_repeatable = transaction.has_global_snapshot() && is_read_only(statement.prepared);
    let retry = RetryPolicy::new(match (may_start_over, is_repeatable) {
        (true, _) => RetryScope::Transaction,
        (false, true) => RetryScope::SnapshotQuery,
        (false, false) => RetryScope::Statement,
    });
    let optimistic_attempts =
        if transaction.reserves() { RESERVING_ATTEMPTS } else { OPTIMISTIC_ATTEMPTS };
    let mut retry = if may_take_snapshot { retry } else { retry.at_most(optimistic_attempts) };
    // Once a page has been sent, a conflict with it would fail the whole `COPY`.
    let is_report = statement.context.settings.borrow().read_only()
        || statement.prepared.access.is_page
        || is_paged(statement, rows);
    // A new snapshot would show commits that followed the transaction's first query.
    let needs_snapshot = (is_report || was_on_one_set)
        && !keeps_snapshot_on_one_leader(&instance.borrow().replicas, &statement);
    let shared_kind = shared_snapshot::kind_for(statement.context).filter(|_| may_start_over);
    loop {
        let result = if let Some(kind) = shared_kind {
            match shared_snapshot::join(instance, transaction, kind, interrupt).await {
                Ok(()) => run_once(instance, statement, transaction, interrupt, rows).await,
                Err(error) => Err(error),
            }
        } else if may_take_snapshot && (needs_snapshot || retry.retries() >= optimistic_attempts) {
            let all = Vec::new();
            boxed(|| run_on_global_snapshot(instance, statement, transaction, interrupt, all, rows))
                .await
        } else {
            match run_until_valid(instance, statement, transaction, interrupt, rows).await {
                Ok(outcome) => coordinator::validate_reads(instance, transaction, None, interrupt)
                    .await
                    .map(|()| outcome),
                Err(error) => Err(error),
            }
        };
        match result {
            Err(error) if retry.allows(&error, statement.side_effects.is_reversible()) => {}
            Err(error) if error.is_statement_outdated() => return Err(not_repeatable(error)),
            result => return result,
        }
        interrupt.check()?;
        transaction.restart_statement();
        rows.restart();
    }
}

/// Runs a statement at READ COMMITTED, as often as it takes to get a result that stands.
///
/// Each attempt takes all its locks and is then validated. A retry keeps the locks, so it cannot
/// lose a race for the same rows again. If rows that the statement only reads keep changing, it
/// falls back to a global snapshot, on which only the locked rows are validated.
///
/// # Errors
/// `40001` only if the transaction has lost its state on a participant, if a retry would repeat an
/// irreversible side effect, or after too many failures that are not conflicts.
async fn run_read_committed(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let (is_retained, needs_global) =
        (transaction.reads_retained_snapshot(), transaction.needs_global_snapshot());
    // A writer may need one attempt just to wait for its locks.
    let optimistic_attempts = OPTIMISTIC_ATTEMPTS + u32::from(!is_read_only(statement.prepared));
    let optimistic_attempts =
        if needs_global || is_paged(statement, rows) { 0 } else { optimistic_attempts };
    let (mut attempts, mut failures) = (0_u32, RetryPolicy::new(RetryScope::ReadCommitted));
    loop {
        // Alternate, because only an optimistic attempt waits for the prepared transactions that it
        // conflicts with.
        let fallbacks = attempts.checked_sub(optimistic_attempts);
        let mut result = if needs_global && is_read_only(statement.prepared)
            || fallbacks.is_some_and(|count| count % 2 == 0)
        {
            basalt_runtime::sometimes!("read committed: statement on a global snapshot");
            // The later readers of a procedural statement's snapshot can use any table.
            let access = &statement.prepared.access;
            let tables = access.tables().filter(|_| !is_retained || access.is_page).collect();
            run_on_global_snapshot(instance, statement, transaction, interrupt, tables, rows).await
        } else {
            run_once(instance, statement, transaction, interrupt, rows).await
        };
        if needs_global && is_read_only(statement.prepared) && result.is_ok() {
            return result;
        }
        let is_validated = statement.side_effects.has_released_rows.get()
            && transaction.has_consistent_reads()
            && !transaction.has_global_snapshot();
        if coordinator::depends_on_reads(&result) && !is_validated {
            let valid = coordinator::validate_participants(instance, transaction, interrupt).await;
            result = valid.and(result);
        }
        if !is_retained || result.is_err() {
            transaction.drop_global_snapshot();
        }
        let Err(error) = result else {
            transaction.mark_reads_consistent();
            return result;
        };
        transaction.restart_statement();
        if !statement.side_effects.is_reversible() {
            return Err(if error.is_statement_outdated() { not_repeatable(error) } else { error });
        }
        if !error.is_statement_outdated() {
            if !failures.allows(&error, true) {
                return Err(error);
            }
            // A retry is pointless if the failure has affected earlier statements.
            coordinator::validate_participants(instance, transaction, interrupt).await?;
        }
        basalt_runtime::sometimes!("read committed: distributed statement retried");
        interrupt.check()?;
        rows.restart();
        attempts = attempts.saturating_add(1);
        if fallbacks.is_some() {
            back_off(instance, attempts).await;
        }
    }
}

/// Runs a locking query at READ COMMITTED on the global snapshot that an earlier query has
/// retained.
///
/// # Errors
/// [`SqlError::statement_outdated`] if a locked row has changed since that snapshot.
async fn lock_on_global_snapshot(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let outcome = run_once(instance, statement, transaction, interrupt, rows).await?;
    coordinator::validate_participants(instance, transaction, interrupt).await?;
    Ok(outcome)
}

/// Executes a statement against a global snapshot of `tables`, or of all tables if that is empty.
/// Concurrent writes cannot invalidate its reads.
async fn run_on_global_snapshot(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    tables: Vec<TableId>,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let optional = {
        let state = instance.borrow();
        let needed = state.predict_buckets(&statement).unwrap_or_default();
        state.replicas.bucket_map.groups() - &predicted_groups(&state.replicas, &needed, &statement)
    };
    if !transaction.is_read_committed() {
        // The snapshot of an earlier query would not agree with the other replica sets.
        transaction.leave_shared_snapshot();
    }
    let request = SnapshotRequest { kind: SnapshotKind::Strict, tables, optional };
    global_snapshot::take(instance, transaction, request, interrupt).await?;
    run_once(instance, statement, transaction, interrupt, rows).await
}

/// Executes `statement` in `transaction` and sends its result to `rows`. Restarts the statement, a
/// limited number of times, if its own reads were invalidated but those of earlier statements were
/// not, for example after it waited for a row lock.
async fn run_until_valid(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let mut retry = RetryPolicy::new(RetryScope::Statement);
    let mut second_attempt_began = None;
    loop {
        let result = run_once(instance, statement, transaction, interrupt, rows).await;
        // Restarts gain no priority, so a long statement leaves them to its caller. The first
        // attempt does not count, because it may have spent its time in the queue for a row.
        if result.is_err() {
            let now = instance.borrow().env.now.mono;
            if now.since(*second_attempt_began.get_or_insert(now)) >= RESTART_TIME_MAX {
                return result;
            }
        }
        match result {
            // After an irreversible effect, the next attempt fails with an error that explains it.
            Err(error) if retry.allows(&error, !statement.side_effects.has_released_rows.get()) => {
            }
            done => return done,
        }
        basalt_runtime::sometimes!("statement: distributed restart after stale reads");
        interrupt.check()?;
        transaction.restart_statement();
        rows.restart();
    }
}

/// Executes a statement once in `transaction`, locks its result rows if required, and buffers its
/// writes on the replica sets that own the rows.
async fn run_once(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    run_until_sent(instance, statement, transaction, interrupt, None, rows).await
}

/// Does the work of [`run_once`]. If `unsent` is given, the writes may be left there instead.
async fn run_until_sent(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    mut unsent: Option<&mut UnsentWrites>,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    loop {
        let unsent = unsent.as_deref_mut();
        match attempt(instance, statement, transaction, interrupt, unsent, rows).await? {
            Some(outcome) => return Ok(outcome),
            None => rows.restart(),
        }
    }
}

/// Returns whether `statement` may try to send its [shares](super::shares) at once. A refusal rolls
/// it back, which must lose nothing but its own locks and writes.
fn may_send_at_once(statement: Statement<'_>, transaction: &Transaction) -> bool {
    let side_effects = statement.side_effects;
    // A second attempt reuses only the sequence values that were taken in advance.
    let would_skip_values = statement.prepared.access.effects.uses_sequences
        && side_effects.sequence_values.borrow().is_empty();
    !would_skip_values
        && side_effects.is_reversible()
        && !statement.prepared.access.effects.has_lasting_effects
        && !transaction.has_global_snapshot()
        && !transaction.reads_retained_snapshot()
        && !transaction.has_draft()
}

/// Makes one attempt at [`run_until_sent`]. Returns `None` if a leader has refused to wait for a
/// lock, and the statement has been rolled back.
async fn attempt(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    unsent: Option<&mut UnsentWrites>,
    rows: &mut dyn RowSink,
) -> SqlResult<Option<ExecOutcome>> {
    transaction.next_attempt();
    statement.begin_attempt(instance, interrupt).await?;
    let waiter = WaitingSession::from_context(statement.context);
    let executor = RemoteExecutor {
        instance,
        transaction,
        access: &statement.prepared.access,
        waiter,
        interrupt,
    };
    let mut cache = RemoteRowCache::new(&instance.borrow(), transaction);
    cache.is_paged = transaction.has_global_snapshot() && is_paged(statement, rows);
    let distributed = stages::distribute(
        &instance.borrow().replicas,
        statement.prepared,
        statement.context,
        cache.is_paged,
    );
    // A fragment would check the foreign keys of its rows at once.
    let distributed = distributed.filter(|_| !statement.changes_pending_checks());
    if let Some(tier) = distributed.as_ref().and_then(|_| statement.prepared.fragment_tier()) {
        cache.run_fragments_in(tier);
    }
    // An autocommit statement uses the default constraint modes.
    let constraint_modes = statement
        .context
        .transaction
        .as_ref()
        .map_or_else(ConstraintModes::default, |of| of.constraint_modes());
    let (prepared, memory) = (
        distributed.as_ref().unwrap_or(statement.prepared),
        instance.borrow().env.statement_memory(&statement.context.memory),
    );
    let mut execution = Execution::new(prepared, statement.params, memory)?;
    execution.set_constraint_modes(constraint_modes);
    let stream = ResultStream::new(&executor, statement, prepared, &cache);
    let result =
        Box::pin(execute(&executor, statement, &mut execution, &cache, stream, rows)).await;
    let deferred_checks = execution.take_deferred_checks();
    drop(execution);
    if cache.is_invalidated_by_migration(&instance.borrow().replicas.bucket_map) {
        basalt_runtime::sometimes!("statement: buckets moved during a full scan");
        return Err(SqlError::bucket_not_owned());
    }
    let mut outcome = match result {
        Ok(outcome) => outcome,
        Err(error) if !error.state.is_data_error() => return Err(error),
        Err(error) => {
            let error = executor.confirm_error(&cache, error).await;
            let is_first =
                transaction.completed_statements() == 0 && is_read_only(statement.prepared);
            // Report a serialization failure, so that the caller's retries escalate to a global
            // snapshot.
            let should_escalate = is_first && error.is_statement_outdated();
            return Err(if should_escalate { not_repeatable(error) } else { error });
        }
    };
    interrupt.check()?;
    let is_first = !statement.side_effects.has_sent_shares.get();
    let is_lockless = statement.waits_without_locks(&outcome.writes)
        && !is_large(&outcome.writes, instance.borrow().env.config.limits.entry_rows);
    if is_lockless && !is_first {
        statement.count_lockless_wait();
        let rows =
            outcome.writes.iter().map(|write| (write.table, (write.bucket, write.key.clone())));
        executor.wait_for_locks(&cache, rows.collect(), RowLock::Instant).await?;
    }
    executor.lock_selected(&cache).await?;
    statement.side_effects.has_sent_shares.set(true);
    // The writes of a direct load stay in the outcome until no retry is possible.
    let owners = Owners { instance, transaction, interrupt };
    let is_direct = transaction.has_draft()
        && !outcome.writes.is_empty()
        && boxed(|| direct_load::is_possible(owners, statement.prepared, &outcome.writes)).await?;
    let writes = if is_direct { Vec::new() } else { std::mem::take(&mut outcome.writes) };
    let (locks, orders) = (std::mem::take(&mut outcome.locks), std::mem::take(&mut outcome.orders));
    let shares = executor.divide(&cache, locks, writes, orders).await?;
    if let Some(unsent) = unsent.filter(|_| shares.may_go_with_commit()) {
        *unsent = executor.leave_unsent(shares);
    } else if (is_lockless && shares.is_small()
        || is_first && executor.gains_by_sending_at_once(&shares))
        && may_send_at_once(statement, transaction)
    {
        match executor.send_at_once(shares).await {
            // The attempt in order reports the conflict again if it is not a matter of waiting.
            Err(error) if is_conflict(&error) => {
                basalt_runtime::sometimes!("statement: runs again to lock in order");
                free_in_background(instance, cache);
                return executor.release_statement().await.map(|()| None);
            }
            sent => sent?,
        }
    } else {
        executor.send_in_order(shares).await?;
    }
    executor.apply_held_writes(&cache).await?;
    free_in_background(instance, cache);
    if !deferred_checks.is_empty() {
        boxed(|| deferred_fk::defer(instance, transaction, statement.context, deferred_checks))
            .await?;
    }
    Ok(Some(outcome))
}

/// Runs `execution`, of `statement`, to its end in time slices. Fetches the rows that it reads into
/// `cache`, and sends its result to `rows`.
async fn execute(
    executor: &RemoteExecutor<'_>,
    statement: Statement<'_>,
    execution: &mut Execution<'_>,
    cache: &RemoteRowCache,
    mut stream: ResultStream<'_>,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let RemoteExecutor { instance, transaction, interrupt, .. } = *executor;
    let time = instance.borrow().env.now.wall.since_2000();
    loop {
        interrupt.check()?;
        let slice = Slice::new(instance.borrow().env.config.limits.slice_rows);
        let budget = &statement.context.memory;
        let advanced = FiberConfig { instance, interrupt, budget, hooks: None }.run(|fiber| {
            let reader =
                DistributedReader { fiber, executor, cache, statement: Some((statement, time)) };
            CallContext::new(CallMode::Distributed(fiber, transaction), statement).evaluate(
                time,
                &slice,
                |eval| execution.advance(&reader, eval, &slice, rows),
            )
        });
        if let Poll::Ready(result) = advanced.await? {
            return result;
        }
        if execution.waits_for_disk() {
            wait::suspend_once().await;
        }
        if stream.deliver(rows).await?.is_break() {
            return Ok(closed_outcome());
        }
        next_turn(instance).await;
    }
}

/// Frees a statement's cached rows, in a background task over several turns if there are many.
fn free_in_background(instance: &InstanceHandle, mut cache: RemoteRowCache) {
    if !cache.free(ROWS_PER_TURN) {
        return;
    }
    let (instance, spawner) = (instance.clone(), instance.borrow().env.spawner.clone());
    spawner.spawn(async move {
        next_turn(&instance).await;
        while cache.free(ROWS_PER_TURN) {
            next_turn(&instance).await;
        }
    });
}
