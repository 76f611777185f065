//! One execution of a statement: the plain call, or the wait where one is needed.

use std::sync::Arc;
use std::time::Duration;

use basalt_base::SqlResult;
use basalt_exec::{Memory, RowSink};
use basalt_pgwire::backend;
use basalt_plan::{Analyze, Prepared};
use basalt_types::Datum;

use super::client_stream::{ClientStream, drive};
use super::engine::{Attempt, Call, Done, Engine, Outcome, SessionContext, Tag, Transaction};
use super::handle::Shared;
use super::output::Stretch;
use super::rows::{Presentation, ResultFormats, RowWriter};
use super::sessions::Sessions;

/// What is executed.
#[derive(Clone, Copy)]
pub(super) struct Execution<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub params: &'a [Datum],
    pub formats: &'a ResultFormats,
    pub context: &'a SessionContext,
    pub timeout: Option<Duration>,
    /// Bytes that its result may have, beside the limit of any.
    pub result_bytes: usize,
}

/// Where the rows go.
pub(super) enum Rows<'a> {
    /// To the client.
    Reply,
    /// Into the buffer of a portal, to be sent piece by piece.
    Portal(&'a mut Vec<u8>, &'a Memory),
}

/// Runs a statement. Rows, notices and whatever follows wait for its gate; so does its error.
/// Gives the tag of the completion, which is not written yet.
pub(super) async fn run<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    execution: Execution<'_>,
    mut rows_to: Rows<'_>,
) -> SqlResult<Tag> {
    let Execution { prepared, params, formats, context, timeout, result_bytes } = execution;
    let shared = client.shared.clone();
    let call = Call { prepared, params, context, interrupt: &shared.interrupt };
    let columns = prepared.columns.as_deref().unwrap_or(&[]);
    let limit = client.sessions.limits.result_bytes.min(result_bytes);
    let shown = Presentation { formats, style: &context.values.style, encoding: client.encoding };
    // What follows this place in the replies depends on the outcome.
    let mut mark = client.out.bytes.len();

    // The time that a statement took is known in the turn behind it.
    let must_wait = client.is_in_doubt() || prepared.analyzes.is_some();
    let (buffer, kept) = rows_to.buffer(&mut client.out);
    let mut rows = RowWriter::new(buffer, columns, shown, limit, kept);
    let attempt = if must_wait { Attempt::MustWait } else { engine.try_execute(&call, &mut rows) };
    let outcome = match attempt {
        Attempt::Done(outcome) => outcome,
        Attempt::MustWait => {
            rows.restart();
            // Replies to earlier statements need not wait for this one.
            client.hand_over();
            mark = client.out.bytes.len();
            let (buffer, kept) = rows_to.buffer(&mut client.out);
            let mut rows = RowWriter::new(buffer, columns, shown, limit, kept);
            let running = async {
                let began = engine.now();
                let outcome = engine.execute(&call, &mut rows).await;
                match (&prepared.analyzes, &outcome.result) {
                    (Some(Analyze { json: false, summary: true, .. }), Ok(_)) => {
                        engine.timer(engine.now()).await;
                        add_time(outcome, engine.now() - began, &mut rows)
                    }
                    _ => outcome,
                }
            };
            wait(engine, (&shared, &client.sessions), timeout, running).await
        }
    };
    match &context.transaction {
        None => client.sessions.counters.borrow_mut().transaction(outcome.result.is_ok()),
        Some(transaction) if outcome.result.is_ok() && prepared.touches.locks_any_rows() => {
            transaction.note_locks();
        }
        Some(_) => {}
    }
    settle(client, outcome, mark)
}

/// The last line of an `EXPLAIN ANALYZE`.
fn add_time(outcome: Outcome, time: Duration, rows: &mut RowWriter<'_>) -> Outcome {
    let line = format!("Execution Time: {:.3} ms", time.as_secs_f64() * 1_000.0);
    match rows.row(&[Datum::text(line)]) {
        Ok(()) => outcome,
        Err(error) => Outcome { result: Err(error), ..outcome },
    }
}

/// Commits a transaction; what follows waits until it is durable.
pub(super) async fn commit<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    transaction: &Transaction,
    timeout: Option<Duration>,
) -> SqlResult<Tag> {
    let attempt =
        if client.is_in_doubt() { Attempt::MustWait } else { engine.try_commit(transaction) };
    let mut mark = client.out.bytes.len();
    let outcome = match attempt {
        Attempt::Done(outcome) => outcome,
        Attempt::MustWait => {
            client.hand_over();
            mark = client.out.bytes.len();
            let shared = client.shared.clone();
            let running = engine.commit(transaction, &shared.interrupt);
            wait(engine, (&shared, &client.sessions), timeout, running).await
        }
    };
    client.sessions.counters.borrow_mut().transaction(outcome.result.is_ok());
    settle(client, outcome, mark)
}

/// Waits until nothing that was answered can be taken back any more.
///
/// # Errors
/// What the client was told where the present response has failed; that of an interrupt.
pub(super) async fn certainty<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    timeout: Option<Duration>,
) -> SqlResult<()> {
    if client.is_certain() {
        return Ok(());
    }
    client.hand_over();
    let done = async { Outcome { result: Ok(Done::default()), gate: None } };
    wait(engine, (&client.shared, &client.sessions), timeout, done).await.result.map(drop)
}

/// Waits for the end of what was asked of the engine, or until it is interrupted.
async fn wait<E: Engine>(
    engine: &E,
    (shared, sessions): (&Shared, &Sessions),
    timeout: Option<Duration>,
    asked: impl Future<Output = Outcome>,
) -> Outcome {
    let timer = timeout.map(|t| engine.deadline(engine.now() + t));
    shared.begin_statement();
    let running = async {
        // Where it runs now, an earlier change may never have happened.
        if let Err(error) = shared.certainty().await {
            return Outcome { result: Err(error), gate: None };
        }
        asked.await
    };
    let outcome = drive(shared, sessions, timer, running).await;
    shared.end_statement();
    outcome
}

/// Puts the gate in front of the reply, with what announced it, and writes what is written either way.
fn settle(client: &mut ClientStream, outcome: Outcome, mark: usize) -> SqlResult<Tag> {
    if let Some(gate) = &outcome.gate {
        client.gate(mark, gate);
    }
    match outcome.result {
        Ok(done) => {
            client.has_skipped =
                done.notices.iter().any(|notice| notice.message.state.is_duplicate());
            for notice in &done.notices {
                client.notice(notice);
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
    backend::command_complete(&mut client.out.bytes, tag.words, tag.rows);
    client.end_reply();
}

impl Rows<'_> {
    fn buffer<'b>(&'b mut self, reply: &'b mut Stretch) -> (&'b mut Vec<u8>, &'b Memory) {
        match self {
            Rows::Reply => (&mut reply.bytes, &reply.kept),
            Rows::Portal(buffer, kept) => (buffer, kept),
        }
    }
}
