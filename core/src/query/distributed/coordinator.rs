//! Distributed statements, which access several replica sets and are coordinated by the session's
//! instance.
//!
//! The coordinator runs the ordinary executor over a cache of remote rows. On a cache miss it
//! fetches the data and then either resumes or restarts:
//!
//! ```text
//!   scan       the next page of a range          operators suspend, then resume with the page
//!   fragment   runs on every replica set         operators suspend, then resume with all results
//!   lookup     a row by key, where operators     treated as absent; some slices later all misses are
//!              cannot suspend                    fetched in one batch and the statement restarts
//! ```
//! Each restart runs twice as long before fetching missing rows, so wasted work never exceeds
//! useful work.
//!
//! Each replica set records the reads in the statement's transaction, which is implicit in
//! autocommit mode. Writes are buffered on the replica sets that own the rows. An autocommit
//! statement then commits atomically with two-phase commit, and is retried after a serialization
//! failure.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_cluster::activity;
use basalt_exec::{CommandTag, ConstraintModes, ExecOutcome, Execution, RowSink, Slice};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Rng;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::reader::StoreReader;
use basalt_shard::transactions::read_conflict;
use bytes::Bytes;

use super::fetch::{ROWS_PER_TURN, RemoteExecutor};
use super::row_cache::{DistributedReader, RemoteRowCache, RowKey};
use crate::ddl::ring_view::RingView;
use crate::query::async_calls::{Statement, settings_for};
use crate::rpc::message::WaitingSession;
use crate::state::{InstanceHandle, State};
use crate::txn::{commit, coordinator, deferred_fk, global_snapshot};
use crate::wait::{self, next_turn};

/// The maximum number of retries after serialization failures before the error is returned to the
/// client.
const RETRIES_MAX: u32 = 20;
/// The number of optimistic attempts before a query takes a global snapshot, or a write pins the
/// buckets.
const OPTIMISTIC_ATTEMPTS: u32 = 2;
/// The maximum number of restarts for cache misses within one attempt.
const RESTARTS_MAX: u32 = 1_000;

/// The timeout for pinning the buckets of all replica sets.
const PIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Executes a distributed statement to completion, and commits it if it is an autocommit statement.
pub async fn run(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<CommandTag> {
    basalt_runtime::sometimes!("statement: over several replica sets");
    if let Some(transaction) = &statement.context.transaction {
        if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred }) =
            &statement.prepared.plan
        {
            deferred_fk::set_constraints(instance, transaction, names, *is_deferred, interrupt)
                .await?;
            return Ok(CommandTag::SetConstraints);
        }
        transaction.begin_statement();
        let had_snapshot = transaction.has_global_snapshot();
        let result = run_in_transaction(instance, statement, transaction, interrupt, rows).await;
        if result
            .as_ref()
            .is_err_and(|error| error.is_bucket_not_owned() || error.is_table_changed())
        {
            // Discard its writes, which some replica sets may have buffered already, because it is
            // retried after the migration or schema change.
            transaction.restart_statement();
            if !had_snapshot {
                // After the restart, a new leader may recreate its part without the snapshot.
                transaction.drop_global_snapshot();
            }
        }
        let outcome = result?;
        transaction.next_statement();
        return Ok(outcome.tag);
    }
    let mut attempts = 0;
    loop {
        let transaction = {
            let state = &mut *instance.borrow_mut();
            let id = state.instance_id();
            Transaction::begin(state.transactions.begin(id), state.now.wall.since_2000())
        };
        transaction.begin_statement();
        let result = if attempts < OPTIMISTIC_ATTEMPTS {
            run_until_valid(instance, statement, &transaction, interrupt, rows).await
        } else if is_read_only(statement.prepared) {
            let tables = statement.prepared.access.tables().collect();
            run_on_global_snapshot(instance, statement, &transaction, interrupt, tables, rows).await
        } else {
            run_with_pinned_buckets(instance, statement, &transaction, interrupt, rows).await
        };
        let done = match result {
            Ok(outcome) => {
                transaction.next_statement();
                coordinator::commit(instance, &transaction, interrupt).await.map(|()| outcome.tag)
            }
            Err(error) => {
                coordinator::roll_back(instance, &transaction);
                Err(error)
            }
        };
        commit::forget(instance, &transaction);
        match done {
            Err(error) if is_retryable_conflict(&error) && attempts < RETRIES_MAX => attempts += 1,
            done => return done,
        }
        interrupt.check()?;
        basalt_runtime::sometimes!("statement: distributed retry after a conflict");
        rows.restart();
        let pause = {
            let state = &mut *instance.borrow_mut();
            let max_backoff_us = 1 + 1_000 * u64::from(attempts.min(20));
            Duration::from_micros(state.rng.next_u64() % max_backoff_us)
        };
        wait::pause_for(instance, pause).await;
    }
}

fn is_read_only(prepared: &Prepared) -> bool {
    prepared.access.writes.is_empty() && !prepared.access.locks_any_rows()
}

/// Returns whether `statement` may switch its transaction to a global snapshot. The transaction
/// must not have one yet, and neither it nor the statement may write or lock rows.
pub fn may_take_snapshot(statement: &Statement<'_>) -> bool {
    is_read_only(statement.prepared)
        && statement.context.transaction.as_ref().is_some_and(|transaction| {
            !transaction.has_global_snapshot()
                && !transaction.has_written()
                && !transaction.has_locked()
        })
}

/// Runs a statement of a transaction block, and validates that its result is consistent with all
/// earlier results of the transaction.
///
/// The statement is retried if only its own reads have changed. If it [may](may_take_snapshot), it
/// then falls back to a global snapshot, which a `READ ONLY` transaction takes immediately. The
/// statement fails with `40001` if the reads of an earlier statement have changed.
async fn run_in_transaction(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let parts = transaction.participants();
    // A snapshot covers only the replica sets that own buckets, so it could not validate earlier
    // reads on one that has been drained since.
    let owns_buckets =
        |(group, _): &(_, bool)| instance.borrow().bucket_map.groups().contains(group);
    let may_take_snapshot = may_take_snapshot(&statement) && parts.iter().all(owns_buckets);
    // Until the client has seen a row, the transaction can start over after any conflict.
    let may_start_over = may_take_snapshot && parts.is_empty();
    let may_retry = |error: &SqlError| match may_start_over {
        true => is_retryable_conflict(error),
        false => error.is_statement_outdated(),
    };
    let attempts_max = if may_take_snapshot { RETRIES_MAX } else { OPTIMISTIC_ATTEMPTS };
    let is_read_only = statement.context.settings.borrow().read_only();
    let mut attempts = if may_take_snapshot && is_read_only { OPTIMISTIC_ATTEMPTS } else { 0 };
    loop {
        let result = if may_take_snapshot && attempts >= OPTIMISTIC_ATTEMPTS {
            run_on_global_snapshot(instance, statement, transaction, interrupt, Vec::new(), rows)
                .await
        } else {
            match run_until_valid(instance, statement, transaction, interrupt, rows).await {
                Ok(outcome) => coordinator::validate_reads(instance, transaction, interrupt)
                    .await
                    .map(|()| outcome),
                Err(error) => Err(error),
            }
        };
        match result {
            Err(error) if may_retry(&error) && attempts < attempts_max => attempts += 1,
            Err(error) if error.is_statement_outdated() => return Err(read_conflict()),
            result => return result,
        }
        interrupt.check()?;
        transaction.restart_statement();
        rows.restart();
    }
}

/// Executes a read-only statement against a global snapshot of `tables`, or of all tables if that
/// is empty. Concurrent writes cannot invalidate it.
async fn run_on_global_snapshot(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    tables: Vec<TableId>,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let (routes, deadline) = {
        let state = instance.borrow();
        (state.bucket_map.clone(), state.leader_wait_deadline())
    };
    global_snapshot::take(instance, transaction, routes.groups(), tables, deadline).await?;
    run_once(instance, statement, transaction, interrupt, rows).await
}

/// Blocks bucket migrations for a few seconds and then executes a writing statement. A statement
/// that writes many rows accesses most buckets, and could otherwise starve during a rebalance.
async fn run_with_pinned_buckets(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let (routes, deadline) = {
        let state = instance.borrow();
        (state.bucket_map.clone(), state.now.mono + PIN_TIMEOUT)
    };
    // Ignore failures, because pinning is only an optimization and an unreachable replica set may
    // be irrelevant to the statement.
    drop(global_snapshot::pin_buckets(instance, transaction.id(), routes.groups(), deadline).await);
    run_until_valid(instance, statement, transaction, interrupt, rows).await
}

/// Returns whether `error` is a serialization failure or deadlock that a retry with the same plan
/// may avoid.
fn is_retryable_conflict(error: &SqlError) -> bool {
    let may_succeed =
        matches!(error.state, SqlState::SerializationFailure | SqlState::DeadlockDetected);
    // A schema change requires replanning, which is up to the caller.
    may_succeed && !error.is_table_changed()
}

/// Executes `statement` in `transaction` and sends its result to `rows`. Restarts the statement, up
/// to [`RETRIES_MAX`] times, if its own reads were invalidated but those of earlier statements were
/// not, for example after it waited for a row lock.
async fn run_until_valid(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let mut attempts = 0;
    loop {
        match run_once(instance, statement, transaction, interrupt, rows).await {
            Err(error) if error.is_statement_outdated() && attempts < RETRIES_MAX => attempts += 1,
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
    transaction.next_attempt();
    let waiter = WaitingSession::from_context(statement.context);
    let executor = RemoteExecutor { instance, transaction, waiter, interrupt };
    let async_calls = {
        let seed = instance.borrow_mut().random();
        statement.async_calls.for_distributed(Rng::from_seed(seed))
    };
    let statement = Statement { async_calls: &async_calls, ..statement };
    let touches = &statement.prepared.access;
    let mut cache = RemoteRowCache::new(&instance.borrow());
    cache.locks_rows = touches.locks_rows.is_some();
    // Prefer the plan with fragments. If a fragment's result exceeds the response limit, fall back
    // to fetching raw rows.
    let distributed =
        if touches.locks_any_rows() { None } else { statement.prepared.distributed() };
    let mut use_fragments = true;
    let time = instance.borrow().now.wall.since_2000();
    // An autocommit statement uses the default constraint modes.
    let constraint_modes = statement
        .context
        .transaction
        .as_ref()
        .map_or_else(ConstraintModes::default, |of| of.constraint_modes());
    let mut starts = 0;
    let (mut outcome, deferred_checks) = 'restart: loop {
        starts += 1;
        if starts > RESTARTS_MAX {
            let message = "distributed statement restarted too many times to fetch rows";
            return Err(SqlError::new(SqlState::StatementTooComplex, message));
        }
        rows.restart();
        cache.rows_to_lock.take();
        cache.conflicting_row.take();
        if let Some(pending_call) = async_calls.begin_attempt(statement.prepared) {
            async_calls.resolve(instance, statement.context, pending_call, interrupt).await?;
            continue;
        }
        let memory = instance.borrow().statement_memory();
        let prepared = distributed.as_ref().filter(|_| use_fragments).unwrap_or(statement.prepared);
        let mut execution = Execution::new(prepared, statement.params, memory)?
            .constraint_modes(constraint_modes.clone());
        let mut wasted_slices = 0_u64;
        loop {
            interrupt.check()?;
            let advanced = instance.borrow().advance_distributed(
                &mut execution,
                &statement,
                &cache,
                time,
                rows,
            );
            if let Some(fragment) = cache.pending_fragment.take() {
                match executor.run_fragment(&cache, fragment).await {
                    Err(error) if error.state == SqlState::ProgramLimitExceeded => {
                        basalt_runtime::sometimes!("statement: fragment result too large");
                        use_fragments = false;
                        continue 'restart;
                    }
                    cache => cache?,
                }
                continue;
            }
            if let Some(pending_call) = async_calls.take_pending_call() {
                async_calls.resolve(instance, statement.context, pending_call, interrupt).await?;
                continue 'restart;
            }
            let missing_values = async_calls.missing_sequence_values();
            let has_misses = cache.has_misses() || !missing_values.is_empty();
            wasted_slices += u64::from(has_misses);
            if has_misses && (advanced.is_ready() || wasted_slices >> starts.min(32) > 0) {
                for (sequence, count) in missing_values {
                    async_calls.add_sequence_values(
                        sequence,
                        executor.fetch_sequence_values(sequence, count).await?,
                    );
                }
                executor.fetch_missing(&cache).await?;
                continue 'restart;
            }
            if let Some(page) = cache.pending_page.take() {
                executor.fetch_page(&cache, page).await?;
                continue;
            }
            match advanced {
                // A scan missed a migrating bucket, which no replica set serves.
                Poll::Ready(_) if cache.is_incomplete.get() => {
                    return Err(SqlError::bucket_not_owned());
                }
                Poll::Ready(_)
                    if cache.is_invalidated_by_migration(&instance.borrow().bucket_map) =>
                {
                    basalt_runtime::sometimes!("statement: buckets moved during a full scan");
                    return Err(SqlError::bucket_not_owned());
                }
                Poll::Ready(Err(error)) => {
                    let error = executor.confirm_error(&cache, error).await;
                    let is_first =
                        transaction.completed_statements() == 0 && is_read_only(statement.prepared);
                    // Report a serialization failure, so that the caller's retries escalate to a
                    // global snapshot.
                    let should_escalate = is_first && error.is_statement_outdated();
                    return Err(if should_escalate { read_conflict() } else { error });
                }
                Poll::Ready(Ok(outcome)) => {
                    break 'restart (outcome, execution.take_deferred_checks());
                }
                Poll::Pending => {
                    if execution.waits_for_disk() {
                        wait::suspend_once().await;
                    }
                    next_turn(instance).await;
                }
            }
        }
    };
    async_calls.run_deferred_work(instance, statement.context, interrupt).await;
    interrupt.check()?;
    executor.lock(&cache, touches).await?;
    executor.buffer_writes(&cache, std::mem::take(&mut outcome.writes)).await?;
    free_in_background(instance, cache.rows.values.take());
    transaction.defer(deferred_checks);
    Ok(outcome)
}

/// Frees a statement's cached rows, in a background task over several turns if there are many.
fn free_in_background(instance: &InstanceHandle, mut rows: BTreeMap<RowKey, Option<Bytes>>) {
    if rows.len() <= ROWS_PER_TURN {
        return;
    }
    let (instance, spawner) = (instance.clone(), instance.borrow().spawner.clone());
    spawner.spawn(async move {
        while !rows.is_empty() {
            next_turn(&instance).await;
            (0..ROWS_PER_TURN).for_each(|_| drop(rows.pop_first()));
        }
    });
}

impl State {
    fn advance_distributed(
        &self,
        execution: &mut Execution<'_>,
        statement: &Statement<'_>,
        cache: &RemoteRowCache,
        time: i64,
        rows: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let ring = RingView::new(self.ring.as_ref(), statement.context.transaction.as_deref())?;
        let Statement { context, async_calls, .. } = *statement;
        let settings = settings_for(statement);
        let activity = async_calls.activity();
        let known = activity.as_deref().unwrap_or(&activity::EMPTY);
        let local_reader = StoreReader::new(None, &ring, context.user, &settings, Timestamp::MAX);
        let local_reader = local_reader.with_time(time).view_context(known, &context.objects);
        let reader = DistributedReader { local: local_reader, cache };
        let slice = Slice::new(self.config.limits.slice_rows);
        let (advanced, _) = self.with_eval_context(&ring, statement, time, &slice, |eval| {
            execution.advance(&reader, eval, &slice, rows)
        });
        advanced
    }
}
