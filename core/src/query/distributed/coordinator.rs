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
use basalt_exec::{CommandTag, ExecOutcome, Execution, Judged, RowSink, Slice};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Rng;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::reader::StoreReader;
use basalt_shard::transactions::read_changed;
use bytes::Bytes;

use super::fetch::{Asking, ROWS_A_TURN};
use super::row_cache::{Gathered, RowKey, SpreadReader};
use crate::errors::starting;
use crate::query::async_calls::{Statement, settings_for};
use crate::rpc::message::Waiter;
use crate::state::{Shared, State};
use crate::txn::{commit, coordinator, deferred_fk, global_snapshot};
use crate::wait::{self, next_turn};

/// The maximum number of retries after serialization failures before the error is returned to the
/// client.
const ATTEMPTS: u32 = 20;
/// The number of optimistic attempts before a query takes a global snapshot, or a write pins the
/// buckets.
const OPTIMISTIC_ATTEMPTS: u32 = 2;
/// The maximum number of restarts for cache misses within one attempt.
const BEGINNINGS_MAX: u32 = 1_000;

/// The timeout for pinning the buckets of all replica sets.
const PIN_PATIENCE: Duration = Duration::from_secs(3);

/// Executes a distributed statement to completion, and commits it if it is an autocommit statement.
pub async fn run(
    me: &Shared,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<CommandTag> {
    basalt_runtime::sometimes!("statement: over several replica sets");
    if let Some(transaction) = &statement.context.transaction {
        if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred }) =
            &statement.prepared.plan
        {
            let change = (&names[..], *is_deferred);
            deferred_fk::set_constraints(me, transaction, change, interrupt).await?;
            return Ok(CommandTag::SetConstraints);
        }
        transaction.begin_statement();
        let had_snapshot = transaction.has_global_snapshot();
        let ran = run_in_transaction(me, statement, transaction, interrupt, rows).await;
        if ran.as_ref().is_err_and(SqlError::is_rows_elsewhere) {
            // Discard its writes, which some replica sets may have buffered already, because it is
            // retried after the migration.
            transaction.restart_statement();
            if !had_snapshot {
                // After the restart, a new leader may recreate its part without the snapshot.
                transaction.drop_global_snapshot();
            }
        }
        let outcome = ran?;
        transaction.next_statement();
        return Ok(outcome.tag);
    }
    let mut attempts = 0;
    loop {
        let transaction = {
            let state = &mut *me.borrow_mut();
            let id = state.me();
            Transaction::begin(state.transactions.begin(id), state.now.wall.since_2000())
        };
        transaction.begin_statement();
        let ran = if attempts < OPTIMISTIC_ATTEMPTS {
            run_until_valid(me, statement, &transaction, interrupt, rows).await
        } else if only_reads(statement.prepared) {
            let tables = statement.prepared.touches.tables().collect();
            run_fixed(me, statement, &transaction, (interrupt, tables), rows).await
        } else {
            run_with_pinned_buckets(me, statement, &transaction, interrupt, rows).await
        };
        let done = match ran {
            Ok(outcome) => {
                transaction.next_statement();
                coordinator::commit(me, &transaction, interrupt).await.map(|()| outcome.tag)
            }
            Err(error) => {
                coordinator::roll_back(me, &transaction);
                Err(error)
            }
        };
        commit::forget(me, &transaction);
        match done {
            Err(error) if is_lost_race(&error) && attempts < ATTEMPTS => attempts += 1,
            done => return done,
        }
        interrupt.check()?;
        basalt_runtime::sometimes!("statement: distributed retry after a conflict");
        rows.restart();
        let pause = {
            let state = &mut *me.borrow_mut();
            let most = 1 + 1_000 * u64::from(attempts.min(20));
            Duration::from_micros(state.rng.next_u64() % most)
        };
        wait::pause_for(me, pause).await;
    }
}

fn only_reads(prepared: &Prepared) -> bool {
    prepared.touches.writes.is_empty() && !prepared.touches.locks_any_rows()
}

/// Returns whether a statement may move its transaction to a global snapshot, which requires that
/// neither of them writes or locks rows.
pub fn may_take_snapshot(statement: &Statement<'_>) -> bool {
    only_reads(statement.prepared)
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
    me: &Shared,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let parts = transaction.parts();
    // A snapshot covers only the replica sets that own buckets, so it could not validate earlier
    // reads on one that has been drained since.
    let owns_buckets = |(group, _): &(_, bool)| me.borrow().routes.groups().contains(group);
    let may_take_snapshot = may_take_snapshot(&statement) && parts.iter().all(owns_buckets);
    // Until the client has seen a row, the transaction can start over after any conflict.
    let may_start_over = may_take_snapshot && parts.is_empty();
    let may_retry = |error: &SqlError| match may_start_over {
        true => is_lost_race(error),
        false => error.is_statement_outdated(),
    };
    let attempts_max = if may_take_snapshot { ATTEMPTS } else { OPTIMISTIC_ATTEMPTS };
    let is_read_only = statement.context.settings.borrow().read_only();
    let mut attempts = if may_take_snapshot && is_read_only { OPTIMISTIC_ATTEMPTS } else { 0 };
    loop {
        let ran = if may_take_snapshot && attempts >= OPTIMISTIC_ATTEMPTS {
            run_fixed(me, statement, transaction, (interrupt, Vec::new()), rows).await
        } else {
            match run_until_valid(me, statement, transaction, interrupt, rows).await {
                Ok(outcome) => {
                    coordinator::validate_reads(me, transaction, interrupt).await.map(|()| outcome)
                }
                Err(error) => Err(error),
            }
        };
        match ran {
            Err(error) if may_retry(&error) && attempts < attempts_max => attempts += 1,
            Err(error) if error.is_statement_outdated() => return Err(read_changed()),
            ran => return ran,
        }
        interrupt.check()?;
        transaction.restart_statement();
        rows.restart();
    }
}

/// Executes a read-only statement against a global snapshot of `tables`, or of all tables if that
/// is empty. Concurrent writes cannot invalidate it.
async fn run_fixed(
    me: &Shared,
    statement: Statement<'_>,
    transaction: &Transaction,
    (interrupt, tables): (&Interrupt, Vec<TableId>),
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let (routes, deadline) = {
        let state = me.borrow();
        (state.routes.clone(), state.patience_ends())
    };
    global_snapshot::take(me, transaction, (routes.groups(), tables), deadline).await?;
    run_once(me, statement, transaction, interrupt, rows).await
}

/// Blocks bucket migrations for a few seconds and then executes a writing statement. A statement
/// that writes many rows accesses most buckets, and could otherwise starve during a rebalance.
async fn run_with_pinned_buckets(
    me: &Shared,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let (routes, deadline) = {
        let state = me.borrow();
        (state.routes.clone(), state.now.mono + PIN_PATIENCE)
    };
    // Ignore failures, because pinning is only an optimization and an unreachable replica set may
    // be irrelevant to the statement.
    drop(global_snapshot::pin_buckets(me, transaction.id(), routes.groups(), deadline).await);
    run_until_valid(me, statement, transaction, interrupt, rows).await
}

/// Returns whether `error` is a serialization failure or deadlock that a retry with the same plan
/// may avoid.
fn is_lost_race(error: &SqlError) -> bool {
    let may_succeed =
        matches!(error.state, SqlState::SerializationFailure | SqlState::DeadlockDetected);
    // A schema change requires replanning, which is up to the caller.
    may_succeed && !error.is_table_changed()
}

/// Executes a statement in `transaction`, and restarts it if only its own reads were invalidated,
/// for example after it waited for a row lock.
async fn run_until_valid(
    me: &Shared,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let mut attempts = 0;
    loop {
        match run_once(me, statement, transaction, interrupt, rows).await {
            Err(error) if error.is_statement_outdated() && attempts < ATTEMPTS => attempts += 1,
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
    me: &Shared,
    statement: Statement<'_>,
    transaction: &Transaction,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    transaction.next_attempt();
    let waiter = Waiter::of(statement.context);
    let asking = Asking { me, transaction, waiter, interrupt };
    let access = {
        let seed = me.borrow_mut().random();
        statement.access.spread(Rng::from_seed(seed))
    };
    let statement = Statement { access: &access, ..statement };
    let touches = &statement.prepared.touches;
    let mut gathered = Gathered::new(&me.borrow());
    gathered.locks_rows = touches.locks_rows.is_some();
    // Prefer the plan with fragments. If a fragment's result exceeds the response limit, fall back
    // to fetching raw rows.
    let distributed =
        if touches.locks_any_rows() { None } else { statement.prepared.distributed() };
    let mut has_parts = true;
    let time = me.borrow().now.wall.since_2000();
    // An autocommit statement uses the default constraint modes.
    let judged =
        statement.context.transaction.as_ref().map_or_else(Judged::default, |of| of.judged());
    let mut beginnings = 0;
    let (mut outcome, orphans) = 'restart: loop {
        beginnings += 1;
        if beginnings > BEGINNINGS_MAX {
            let message = "distributed statement restarted too many times to fetch rows";
            return Err(SqlError::new(SqlState::StatementTooComplex, message));
        }
        rows.restart();
        gathered.found.take();
        gathered.in_conflict.take();
        if let Some(question) = access.begin_run(statement.prepared) {
            access.ask(me, question, interrupt).await?;
            continue;
        }
        let memory = me.borrow().statement_memory();
        let prepared = distributed.as_ref().filter(|_| has_parts).unwrap_or(statement.prepared);
        let mut execution =
            Execution::new(prepared, statement.params, memory)?.judged(judged.clone());
        let mut slices_in_vain = 0_u64;
        loop {
            interrupt.check()?;
            let advanced =
                me.borrow().advance_spread(&mut execution, &statement, &gathered, time, rows);
            if let Some(part) = gathered.wanted_part.take() {
                match asking.gather(&gathered, part).await {
                    Err(error) if error.state == SqlState::ProgramLimitExceeded => {
                        basalt_runtime::sometimes!("statement: fragment result too large");
                        has_parts = false;
                        continue 'restart;
                    }
                    gathered => gathered?,
                }
                continue;
            }
            if let Some(question) = access.take_question() {
                access.ask(me, question, interrupt).await?;
                continue 'restart;
            }
            let missing_values = access.missing_values();
            let is_missing_any = gathered.is_missing_any() || !missing_values.is_empty();
            slices_in_vain += u64::from(is_missing_any);
            if is_missing_any && (advanced.is_ready() || slices_in_vain >> beginnings.min(32) > 0) {
                for (sequence, count) in missing_values {
                    access.add_values(sequence, asking.values(sequence, count).await?);
                }
                asking.fill(&gathered).await?;
                continue 'restart;
            }
            if let Some(page) = gathered.wanted.take() {
                asking.turn_page(&gathered, page).await?;
                continue;
            }
            match advanced {
                // A scan missed a migrating bucket, which no replica set serves.
                Poll::Ready(_) if gathered.has_missed_some.get() => {
                    return Err(SqlError::rows_elsewhere());
                }
                Poll::Ready(_) if gathered.is_overtaken_by_moves(&me.borrow().routes) => {
                    basalt_runtime::sometimes!("statement: buckets moved during a full scan");
                    return Err(SqlError::rows_elsewhere());
                }
                Poll::Ready(Err(error)) => {
                    let error = asking.confirm(&gathered, error).await;
                    let is_first = transaction.done() == 0 && only_reads(statement.prepared);
                    // Report a serialization failure, so that the caller's retries escalate to a
                    // global snapshot.
                    let goes_on = is_first && error.is_statement_outdated();
                    return Err(if goes_on { read_changed() } else { error });
                }
                Poll::Ready(Ok(outcome)) => break 'restart (outcome, execution.take_orphans()),
                Poll::Pending => {
                    if execution.waits_for_disk() {
                        wait::woken().await;
                    }
                    next_turn(me).await;
                }
            }
        }
    };
    access.settle(me, statement.context, interrupt).await;
    interrupt.check()?;
    asking.lock(&gathered, touches).await?;
    asking.keep(&gathered, std::mem::take(&mut outcome.writes)).await?;
    free(me, gathered.rows.known.take());
    transaction.defer(orphans);
    Ok(outcome)
}

/// Frees a statement's cached rows, in a background task over several turns if there are many.
fn free(me: &Shared, mut rows: BTreeMap<RowKey, Option<Bytes>>) {
    if rows.len() <= ROWS_A_TURN {
        return;
    }
    let (me, spawner) = (me.clone(), me.borrow().spawner.clone());
    spawner.spawn(async move {
        while !rows.is_empty() {
            next_turn(&me).await;
            (0..ROWS_A_TURN).for_each(|_| drop(rows.pop_first()));
        }
    });
}

impl State {
    fn advance_spread(
        &self,
        execution: &mut Execution<'_>,
        statement: &Statement<'_>,
        gathered: &Gathered,
        time: i64,
        rows: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let Some(ring) = &self.ring else { return Poll::Ready(Err(starting())) };
        let Statement { context, access, .. } = *statement;
        let settings = settings_for(statement);
        let activity = access.activity();
        let known = activity.as_deref().unwrap_or(&activity::NONE);
        let around = StoreReader::new(None, &ring.state, context.user, &settings, Timestamp::MAX);
        let around = around.with_time(time).around(known, &context.objects);
        let reader = SpreadReader { around, gathered };
        let slice = Slice::new(self.config.limits.slice_rows);
        let (advanced, _) = self.evaluating(&ring.state, statement, (time, &slice), |eval| {
            execution.advance(&reader, eval, &slice, rows)
        });
        advanced
    }
}
