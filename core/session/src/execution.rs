//! Executes one statement, synchronously if possible and as a future otherwise.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::RowSink;
use basalt_pgwire::backend;
use basalt_plan::{AnalyzeOptions, Plan, Prepared};
use basalt_runtime::futures::boxed;
use basalt_types::Datum;

use super::client_stream::{ClientStream, drive};
use super::engine::{
    BatchResult, BoundStatement, Call, CommandCompletion, Engine, FastPathResult, Outcome, Tag,
};
use super::handle::SessionShared;
use super::sessions::Sessions;
use crate::context::SessionContext;
use crate::output_queue::{OutputSegment, outcome_unknown};
use crate::replay::journal::{self, Obstacle, Reply};
use crate::result_rows::{ResultEncoding, ResultFormats, RowWriter};
use crate::runner;
use crate::spooled_rows::SpooledRows;
use crate::streamed_rows::{ClientOutlet, Outlet, StreamedRows, is_streamable};
use crate::transaction::Transaction;

/// A statement to execute, with its parameters, result formats and limits.
#[derive(Clone, Copy)]
pub(super) struct Execution<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub params: &'a [Datum],
    pub formats: &'a ResultFormats,
    pub context: &'a SessionContext,
    pub timeout: Option<Duration>,
    /// The maximum result size in bytes for this execution.
    pub result_bytes: usize,
    /// The result, if the statement has already run in a batch.
    pub result: Option<&'a SqlResult<BatchResult>>,
}

/// The destination of a statement's result rows.
pub(super) enum RowDestination<'a> {
    /// The client's reply buffer.
    Reply,
    /// A portal's buffer, from which the rows are sent incrementally.
    Portal(&'a mut SpooledRows),
}

/// Runs a statement, writing its result rows to `rows_to`, and returns its command tag, which the
/// caller must still write. Its rows, notices or error, and all later output, are held until its
/// commit barrier opens.
pub(super) async fn run<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    execution: Execution<'_>,
    rows_to: RowDestination<'_>,
) -> SqlResult<Tag> {
    let (rows, is_kept) = match rows_to {
        RowDestination::Reply => (&mut SpooledRows::new(&client.spools), false),
        RowDestination::Portal(rows) => (rows, true),
    };
    execution.context.routines.has_committed.set(false);
    let (result, mark) = run_into(client, engine, execution, rows, is_kept).await;
    if client.journal.is_recording() {
        let is_revisable = !is_kept && rows.count() == 0;
        journal::record_execution(client, execution, Reply { rows, mark, is_revisable }, &result);
    }
    let tag = result?;
    if is_kept || rows.is_exhausted() {
        return Ok(tag);
    }
    let is_committed = has_committed(execution.context, execution.prepared);
    send_result(client, rows, usize::MAX, is_committed).await.map(|_| tag)
}

/// Returns whether `prepared`, which has just succeeded in [`run`], has committed changes.
pub(super) fn has_committed(context: &SessionContext, prepared: &Prepared) -> bool {
    context.transaction.is_none()
        && (!prepared.access.relations.writes.is_empty() || context.routines.has_committed.get())
}

/// Sends up to `wanted` of a statement's `rows`, and returns their number. If the statement
/// `is_committed`, ignores cancellation and reports any failure as an unknown outcome.
pub(super) async fn send_result(
    client: &mut ClientStream,
    rows: &mut SpooledRows,
    wanted: usize,
    is_committed: bool,
) -> SqlResult<usize> {
    let sent = Box::pin(client.send_rows(rows, wanted, !is_committed)).await;
    sent.map_err(|error| if is_committed { outcome_unknown() } else { error })
}

/// Runs a statement and leaves its rows in `spooled`. Unless `always_spools` is set, it streams the
/// first rows of a large query to the client, and leaves less than a block in the reply buffer.
/// Returns the result, and the offset in that buffer from which the rest of the reply follows.
pub(super) async fn run_into<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    execution: Execution<'_>,
    spooled: &mut SpooledRows,
    always_spools: bool,
) -> (SqlResult<Tag>, usize) {
    let Execution { prepared, params, formats, context, timeout, result_bytes, result } = execution;
    let shared = client.shared.clone();
    let call = Call { prepared, params, context, interrupt: &shared.interrupt };
    let columns = prepared.columns.as_deref().unwrap_or(&[]);
    let limit = client.sessions.limits.result_bytes.min(result_bytes);
    let presentation =
        ResultEncoding { formats, style: &context.values.style, encoding: client.encoding };
    // All output after this offset depends on the statement's outcome.
    let mut mark = client.out.bytes.len();

    enter_statement(context, prepared);
    // EXPLAIN ANALYZE must wait, because the clock only advances in the next turn.
    let must_wait = client.is_in_doubt() || prepared.analyze.is_some();
    let OutputSegment { bytes, memory, .. } = &mut client.out;
    let mut rows = RowWriter::new(bytes, columns, presentation, limit, memory)
        .with_overflow(spooled, result_bytes)
        .with_style_changes(&context.values.style_changes);
    let attempt = match result {
        Some(result) => {
            FastPathResult::Done(Outcome { result: replay(result, &mut rows), barrier: None })
        }
        None if must_wait => FastPathResult::MustWait,
        None => engine.try_execute(&call, &mut rows),
    };
    let outcome = match attempt {
        FastPathResult::Done(outcome) => outcome,
        FastPathResult::MustWait | FastPathResult::RemoteRow(_) => {
            let remote = match attempt {
                FastPathResult::RemoteRow(group) => Some(group),
                _ => {
                    rows.restart();
                    None
                }
            };
            // Replies to earlier statements do not have to wait for this one.
            client.submit_output();
            mark = client.out.bytes.len();
            let OutputSegment { bytes, memory, .. } = &mut client.out;
            let writer = RowWriter::new(bytes, columns, presentation, limit, memory)
                .with_overflow(spooled, result_bytes)
                .with_style_changes(&context.values.style_changes);
            let output_bytes = client.sessions.limits.output_bytes;
            let outlet: &dyn Outlet = &ClientOutlet { shared: &shared, output_bytes };
            let outlet = (!always_spools && is_streamable(prepared)).then_some(outlet);
            let mut rows = StreamedRows::new(writer, outlet);
            let mut outcome = {
                // The future stays in place, because `wait` would copy it several times.
                let running = pin!(async {
                    match (remote, &prepared.analyze) {
                        (Some(group), _) => engine.read_remote_row(&call, group, &mut rows).await,
                        (_, Some(options @ AnalyzeOptions { summary: true, .. })) => {
                            boxed(|| explain_with_time(engine, &call, options, &mut rows.writer))
                                .await
                        }
                        _ => engine.execute(&call, &mut rows).await,
                    }
                });
                wait(engine, &shared, &client.sessions, timeout, running).await
            };
            shared.waits_for_capacity.set(false);
            if let released @ 1.. = rows.finish(&mut outcome) {
                // The preamble has left the buffer with the first rows.
                client.record_released(released);
                client.journal.give_up(Obstacle::LargeResult);
                mark = 0;
            }
            outcome
        }
    };
    if always_spools || spooled.count() > 0 {
        spooled.push_last(&client.out.bytes[mark..]);
        client.out.truncate(mark);
    }
    (conclude(client, engine, context, prepared, outcome, mark), mark)
}

/// Runs an `EXPLAIN ANALYZE` that has these `options`, and adds its execution time to its lines.
async fn explain_with_time<E: Engine>(
    engine: &E,
    call: &Call<'_>,
    options: &AnalyzeOptions,
    rows: &mut RowWriter<'_>,
) -> Outcome {
    let (began, mut lines) = (engine.now(), ExplainLines::default());
    let outcome = engine.execute(call, &mut lines).await;
    if outcome.result.is_err() {
        return outcome;
    }
    engine.timer(engine.now()).await;
    basalt_plan::explain::add_execution_time(&mut lines.0, options, engine.now() - began);
    lines.send(outcome, rows)
}

/// Sends the rows of a statement that has run in a batch to `rows`.
fn replay(result: &SqlResult<BatchResult>, rows: &mut dyn RowSink) -> SqlResult<CommandCompletion> {
    let result = result.as_ref().map_err(Clone::clone)?;
    result.rows.iter().try_for_each(|row| rows.row(row))?;
    Ok(result.completion.clone())
}

/// Awaits [`Engine::execute_batch`] for the nonempty `batch`, which may take `timeout` as a whole.
pub(super) async fn run_batch<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    context: &SessionContext,
    batch: &[BoundStatement],
    is_last: bool,
    timeout: Option<Duration>,
) -> SqlResult<Vec<SqlResult<BatchResult>>> {
    enter_statement(context, &batch[0].prepared);
    client.submit_output();
    let mut results = Vec::new();
    let running = async {
        let done = engine.execute_batch(context, batch, is_last, &client.shared.interrupt).await;
        let result = done.map(|done| results = done).map(|()| CommandCompletion::default());
        Outcome { result, barrier: None }
    };
    let Outcome { result, .. } =
        wait(engine, &client.shared, &client.sessions, timeout, running).await;
    result.map_err(|error| engine.redact(context.user, context.database, None, &[], error))?;
    if let Some(transaction) = context.transaction.as_ref().filter(|own| own.is_read_committed())
        && batch.iter().all(|bound| is_plain_query(&bound.prepared))
    {
        transaction.forget_new_participants();
    }
    Ok(results)
}

/// Records the `outcome` of `prepared` in its transaction, and applies it to the reply that starts
/// at offset `mark` of the reply buffer.
#[inline(always)]
pub(super) fn conclude<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    context: &SessionContext,
    prepared: &Prepared,
    mut outcome: Outcome,
    mark: usize,
) -> SqlResult<Tag> {
    match &context.transaction {
        None => client.count_transaction(outcome.result.is_ok()),
        Some(transaction) if transaction.is_read_committed() && is_plain_query(prepared) => {
            transaction.forget_new_participants();
        }
        Some(_) => {}
    }
    runner::record_result(engine, context, prepared, &mut outcome.result);
    apply_outcome(client, Some(prepared), outcome, mark)
        .inspect_err(|_| send_routine_notices(client, context))
}

/// Runs a query of a transaction block like [`run`], but passes its rows to `rows` as values.
pub(super) async fn collect<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    execution: Execution<'_>,
    rows: &mut dyn RowSink,
) -> SqlResult<Tag> {
    let Execution { prepared, params, context, timeout, .. } = execution;
    enter_statement(context, prepared);
    let shared = client.shared.clone();
    let call = Call { prepared, params, context, interrupt: &shared.interrupt };
    // Merged inserts usually finish within the turn, unlike the queries of cursors.
    let may_be_fast = matches!(prepared.plan, Plan::Insert(_))
        && prepared.analyze.is_none()
        && !client.is_in_doubt();
    let mut outcome = match may_be_fast.then(|| engine.try_execute(&call, rows)) {
        Some(FastPathResult::Done(outcome)) => outcome,
        attempt => {
            if attempt.is_some() {
                rows.restart();
            }
            client.submit_output();
            wait(engine, &shared, &client.sessions, timeout, engine.execute(&call, rows)).await
        }
    };
    runner::record_result(engine, context, prepared, &mut outcome.result);
    let mark = client.out.bytes.len();
    apply_outcome(client, Some(prepared), outcome, mark)
        .inspect_err(|_| send_routine_notices(client, context))
}

/// Gives the transaction of `context` the isolation level of its settings, which a query fixes.
#[inline]
pub(super) fn enter_statement(context: &SessionContext, prepared: &Prepared) {
    if let Some(transaction) = &context.transaction {
        let settings = &mut *context.settings.borrow_mut();
        transaction.enter_statement(settings.is_read_committed());
        if !matches!(prepared.plan, Plan::Session(_)) {
            settings.record_query();
        }
    }
}

/// Returns whether `prepared` runs routines. A `COMMIT` is executed only to fire deferred triggers.
pub(super) fn runs_routines(prepared: &Prepared) -> bool {
    prepared.procedural.is_some()
        || matches!(
            prepared.plan,
            Plan::Call(_) | Plan::Session(basalt_parser::SessionStmt::Commit { .. })
        )
}

/// Sends the notices that the routines of a failed statement have raised.
fn send_routine_notices(client: &mut ClientStream, context: &SessionContext) {
    context.routines.notices.take().iter().for_each(|notice| client.routine_notice(notice));
}

/// Returns whether `prepared` is a query that neither writes nor locks rows.
pub(super) fn is_plain_query(prepared: &Prepared) -> bool {
    matches!(prepared.plan, Plan::Query(_) | Plan::Point(_))
        && prepared.procedural.is_none()
        && prepared.access.relations.writes.is_empty()
        && !prepared.access.locks_any_rows()
}

/// The output of `EXPLAIN ANALYZE`, which is held until its execution time is known.
#[derive(Default)]
struct ExplainLines(Vec<String>);

impl ExplainLines {
    /// Writes the lines to `rows`. Returns `outcome`, with an error as its result if that fails.
    fn send(self, outcome: Outcome, rows: &mut RowWriter<'_>) -> Outcome {
        match self.0.into_iter().try_for_each(|line| rows.row(&[Datum::text(line)])) {
            Ok(()) => outcome,
            Err(error) => Outcome { result: Err(error), ..outcome },
        }
    }
}

impl RowSink for ExplainLines {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        let [Datum::Text(line)] = values else {
            return Err(SqlError::internal("a row of EXPLAIN is not a line of text"));
        };
        self.0.push(line.to_string());
        Ok(())
    }

    fn restart(&mut self) {
        self.0.clear();
    }
}

/// Commits a transaction. All later output is held until the commit is durable.
pub(super) async fn commit<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    transaction: &Transaction,
    timeout: Option<Duration>,
) -> SqlResult<Tag> {
    let attempt = if client.is_in_doubt() {
        FastPathResult::MustWait
    } else {
        engine.try_commit(transaction)
    };
    let mut mark = client.out.bytes.len();
    let mut outcome = match attempt {
        FastPathResult::Done(outcome) => outcome,
        FastPathResult::MustWait | FastPathResult::RemoteRow(_) => {
            client.submit_output();
            mark = client.out.bytes.len();
            let shared = client.shared.clone();
            let mut has_begun = false;
            let running = async {
                has_begun = true;
                engine.commit(transaction, &shared.interrupt).await
            };
            let outcome = wait(engine, &shared, &client.sessions, timeout, running).await;
            if !has_begun {
                // The wait for earlier replies has failed, so the engine still has the transaction.
                engine.roll_back(transaction);
            }
            outcome
        }
    };
    outcome.result = outcome
        .result
        .map_err(|error| engine.redact(client.current_user, client.database, None, &[], error));
    apply_outcome(client, None, outcome, mark)
}

/// Runs the foreign key checks that wait for the end of the running `COPY`. Fails with 23503.
pub(super) async fn check_copied_keys<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    transaction: &Transaction,
    timeout: Option<Duration>,
) -> SqlResult<()> {
    let checking = async {
        let checked = engine.check_copied_keys(transaction, &client.shared.interrupt).await;
        Outcome { result: checked.map(|()| CommandCompletion::default()), barrier: None }
    };
    let Outcome { result, .. } =
        wait(engine, &client.shared, &client.sessions, timeout, checking).await;
    let redact = |error| engine.redact(client.current_user, client.database, None, &[], error);
    result.map(drop).map_err(redact)
}

/// Waits until all commits that earlier replies depend on are resolved, so that none of those
/// replies can still be replaced by an error.
///
/// # Errors
/// Returns the error sent to the client if the current response has failed. Also fails on an
/// interrupt.
pub(super) async fn wait_for_barriers<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    timeout: Option<Duration>,
) -> SqlResult<()> {
    if client.is_confirmed() {
        return Ok(());
    }
    client.submit_output();
    let done = async { Outcome { result: Ok(CommandCompletion::default()), barrier: None } };
    wait(engine, &client.shared, &client.sessions, timeout, done).await.result.map(drop)
}

/// Awaits an engine operation, interrupting it on cancellation or when `timeout` expires.
async fn wait<E: Engine>(
    engine: &E,
    shared: &SessionShared,
    sessions: &Sessions,
    timeout: Option<Duration>,
    operation: impl Future<Output = Outcome>,
) -> Outcome {
    let timer = timeout.map(|t| engine.deadline(engine.now() + t));
    shared.begin_statement();
    let running = async {
        // The operation may run on a leader that lacks this session's earlier writes, so wait for
        // them to commit first.
        if let Err(error) = shared.wait_for_barriers().await {
            return Outcome { result: Err(error), barrier: None };
        }
        operation.await
    };
    let outcome = drive(shared, sessions, timer, running).await;
    shared.end_statement();
    outcome
}

/// Applies a statement's outcome to its reply, which starts at offset `mark` of the reply buffer
/// and is held until the outcome's commit barrier opens. On success, writes the notices and returns
/// the command tag. On failure, discards the reply's rows and returns the error. `statement` is
/// `None` for a commit.
fn apply_outcome(
    client: &mut ClientStream,
    statement: Option<&Prepared>,
    outcome: Outcome,
    mark: usize,
) -> SqlResult<Tag> {
    if let Some(barrier) = &outcome.barrier {
        client.add_barrier(mark, barrier);
    }
    match outcome.result {
        Ok(done) => {
            for notice in &done.notices {
                if statement.is_some_and(runs_routines) {
                    client.routine_notice(notice);
                } else {
                    client.notice(notice);
                }
            }
            Ok(done.tag)
        }
        Err(error) => {
            client.out.truncate(mark);
            Err(error)
        }
    }
}

/// Appends `CommandComplete`.
pub(super) fn complete(client: &mut ClientStream, tag: Tag) {
    client.sessions.counters.borrow_mut().statements += 1;
    client.statement_rows = client.statement_rows.max(tag.rows.unwrap_or(0));
    backend::command_complete(&mut client.out.bytes, tag.command, tag.rows);
    client.end_reply();
}
