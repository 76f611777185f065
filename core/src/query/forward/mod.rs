//! Forwarding of statements from a session's instance to a replica set's leader, and of their
//! results back.

pub mod forwarded_rows;
pub mod forwarded_session;

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, LogIndex, SqlError, SqlResult, SqlState, limits};
use basalt_consensus::group::commit_waiters::EntryOutcome;
use basalt_exec::{CommandTag, RowSink, Spool};
use basalt_plan::Prepared;
use basalt_session::{Call, Interrupt, SessionSequences};
use basalt_shard::txn::receipts::WriteId;
use basalt_sysviews::virtual_table::SESSION_TABLE_OIDS;
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

use self::forwarded_rows::Outbox;
use self::forwarded_session::{ResolvedStatement, resolve, template_of};
use super::local::attempt::StatementResult;
use super::local::{self, on_follower};
use super::planning::{needs_routine_context, specialize};
use super::statement::Statement;
use super::statement::receipt_source::ReceiptSource;
use super::statement::side_effects::SideEffects;
use crate::errors::outcome_unknown;
use crate::message::stream::Shipment;
use crate::message::{ForwardedStatement, RequestKind, ResponseKind};
use crate::rpc::row_codec::ResultWriter;
use crate::state::{InstanceHandle, State};
use crate::transport::streams::{BATCH_BYTES_MAX, Lifetime};
use crate::txn::reads::follower_read_index::catch_up_with_catalog;
use crate::txn::reads::read_age::position_report;
use crate::wait::boxed;

/// Builds the request that forwards a statement to the leader of `group`.
///
/// # Errors
/// `54000` if the statement is too large, or `0A000` if it reads a session-local system view.
pub fn build_request(
    instance: &InstanceHandle,
    group: GroupId,
    call: &Call<'_>,
    effects: &SideEffects,
) -> SqlResult<RequestKind> {
    Ok(RequestKind::Statement { group, statement: describe(instance, group, call, effects)? })
}

/// Returns the binary value of each parameter of `call`, with `None` for NULL.
pub fn encode_parameters(call: &Call<'_>) -> SqlResult<Vec<Option<Bytes>>> {
    let encode = |(ty, value): (&SqlType, &Datum)| {
        if value.is_null() {
            return Ok(None);
        }
        let mut out = Vec::new();
        binary_format::encode(*ty, value, &mut out).map(|()| Some(out.into()))
    };
    call.prepared.params.iter().zip(call.params).map(encode).collect()
}

/// Returns the statement in the request of [`build_request`], which has the same errors.
pub fn describe(
    instance: &InstanceHandle,
    group: GroupId,
    call: &Call<'_>,
    effects: &SideEffects,
) -> SqlResult<ForwardedStatement> {
    if call
        .prepared
        .access
        .relations
        .reads
        .iter()
        .any(|table| SESSION_TABLE_OIDS.contains(&table.0))
    {
        let feature =
            "reading the session's prepared statements or cursors in a forwarded statement";
        return Err(
            SqlError::unsupported(feature).with_hint("Query the view in a separate statement.")
        );
    }
    let parameters = encode_parameters(call)?;
    let sizes = parameters.iter().map(|value| value.as_ref().map_or(0, Bytes::len));
    check_forwarded_size(call.prepared.text.len() + sizes.sum::<usize>())?;
    // A plan does not cover the statements of the routines that it calls.
    let reads_channels =
        call.prepared.access.effects.reads_channels || needs_routine_context(call.prepared);
    let channels = if reads_channels { call.context.channels.names() } else { Vec::new() };
    let (handle, template) = template_of(&mut instance.borrow_mut().rpc.sent_templates, call);
    Ok(ForwardedStatement {
        handle,
        template: Some(template),
        parameters,
        backend_pid: call.context.values.backend_pid,
        statement_time: call.context.statement_time,
        channels,
        transaction: call
            .context
            .transaction
            .as_ref()
            .map(|transaction| transaction.progress(group)),
        sequences: call
            .prepared
            .access
            .effects
            .uses_sequences
            .then(|| call.context.sequences.borrow().clone()),
        random_seed: effects.random.seed(),
        sequence_values: effects
            .sequence_values
            .borrow()
            .iter()
            .map(|(id, values)| (*id, values.clone()))
            .collect(),
        follower: None,
        inbox: None,
    })
}

/// Executes a statement forwarded by another instance, and returns the response once everything
/// that it reflects is committed. `id` identifies an autocommit write in the log.
pub async fn run_forwarded(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    if let Some(progress) = forwarded.transaction.filter(|_| forwarded.follower.is_none()) {
        crate::txn::commit::roll_back_in_slices(instance, progress).await;
    }
    let side_effects = &SideEffects::default();
    side_effects.random.start(forwarded.random_seed);
    for (id, values) in &forwarded.sequence_values {
        side_effects.sequence_values.borrow_mut().insert(*id, values.clone());
    }
    let PendingResponse { mut response, wait, commits, spool } =
        match run_request(instance, forwarded, id, side_effects, interrupt).await {
            Ok(Some(pending)) => pending,
            Ok(None) => return ResponseKind::NotLeader(None),
            Err(error) => return ResponseKind::Failed(error),
        };
    let wait = wait.and_then(|index| {
        let state = &mut *instance.borrow_mut();
        let spawner = state.env.spawner.clone();
        state.replicas.shard.as_mut().map(|shard| shard.wait_committed(&spawner, index))
    });
    if let Some(wait) = wait {
        match wait.await {
            Some(EntryOutcome::Committed) => {}
            // The entry was overwritten, so the statement had no effect and is retried on the next
            // leader.
            Some(EntryOutcome::Overwritten) => return ResponseKind::NotLeader(None),
            _ if !commits => return ResponseKind::NotLeader(None),
            _ => return ResponseKind::Failed(outcome_unknown()),
        }
    }
    if let (ResponseKind::Rows { rows, .. }, Some(spool)) = (&mut response, spool) {
        let is_streamed =
            !commits && basalt_runtime::buggify!("statement: a small result is streamed");
        let first_bytes_max = if is_streamed { 0 } else { BATCH_BYTES_MAX };
        let state = &*instance.borrow();
        *rows = state.rpc.ship(&state.env, spool, first_bytes_max, Lifetime::WhileFetched);
    }
    response
}

/// A response that may have to wait for a log entry to commit.
struct PendingResponse {
    response: ResponseKind,
    /// The log index that must commit before the response is sent.
    wait: Option<LogIndex>,
    /// Whether the statement's own writes commit at that index.
    commits: bool,
    /// The result rows, which are not yet part of `response`.
    spool: Option<Spool>,
}

impl PendingResponse {
    fn with_rows(
        tag: CommandTag,
        rows: ResultWriter,
        side_effects: &SideEffects,
        wait: Option<LogIndex>,
        commits: bool,
        sequences: Option<SessionSequences>,
    ) -> PendingResponse {
        let (tag, count) = tag.to_wire();
        let types = rows.types().to_vec();
        let (spool, rows) = (Some(rows.finish()), Shipment::default());
        let (warnings, changes) = (side_effects.take_warnings(), side_effects.session_changes());
        let response = ResponseKind::Rows {
            tag,
            count,
            types,
            rows,
            warnings,
            sequences,
            changes,
            report: None,
        };
        PendingResponse { response, wait, commits, spool }
    }
}

/// Plans and executes a forwarded statement. Returns `None`, with no rows changed, if this instance
/// is not the leader, or cannot serve the statement as the follower that it is meant for.
async fn run_request(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    id: Option<WriteId>,
    side_effects: &SideEffects,
    interrupt: &Interrupt,
) -> SqlResult<Option<PendingResponse>> {
    // Planning would wait for the catalog as long as for a leader, although another replica can
    // serve a follower's read.
    if forwarded.follower.is_some() && !boxed(|| catch_up_with_catalog(instance, interrupt)).await {
        return interrupt.check().map(|()| None);
    }
    let ResolvedStatement { context, prepared, params } =
        resolve(instance, forwarded, interrupt).await?;
    if prepared.procedural.is_some() {
        // The sender would not have forwarded a statement that it knew to run user code.
        return Err(SqlError::table_changed());
    }
    let better = specialize(instance, &context, &prepared, &params, interrupt).await;
    let prepared = better.unwrap_or(prepared);
    if forwarded.follower.is_none() && !instance.borrow().can_run_locally(&prepared) {
        return Ok(None);
    }
    let columns = prepared.columns.as_deref().unwrap_or(&[]);
    let types = columns.iter().map(|column| column.ty).collect();
    let rows = RefCell::new(ResultWriter::new(
        types,
        instance.borrow().env.spool_space(&context.memory).spool(),
    ));
    let sequences = prepared.access.effects.uses_sequences.then_some(&*context.sequences);
    let statement = Statement {
        prepared: &prepared,
        params: &params,
        context: &context,
        side_effects,
        receipt: id.map(|id| ReceiptSource { id, rows: &rows, sequences, side_effects }),
    };
    let overrides = context.settings.borrow().overrides();
    let executed = {
        let outbox = Outbox::new(instance, forwarded.inbox, &rows);
        let sink = &mut outbox.sink();
        let attempt = match forwarded.follower {
            None => try_execute(&mut instance.borrow_mut(), &prepared, statement, interrupt, sink),
            Some(_) => Poll::Pending,
        };
        match attempt {
            Poll::Ready(result) => Some(result),
            Poll::Pending => {
                sink.restart();
                boxed(|| execute(instance, forwarded, statement, interrupt, &outbox)).await
            }
        }
    };
    let Some((result, wait)) = executed else { return Ok(None) };
    // A write that outlasted its term could not be logged, but its sender can retry it.
    let term = instance.borrow().replicas.leading_term().ok();
    if result.is_err() && id.is_some_and(|id| Some(id.term) != term) {
        return Ok(None);
    }
    Ok(Some(match result {
        Ok(tag) => {
            let commits =
                forwarded.transaction.is_none() && !prepared.access.relations.writes.is_empty();
            let sequences = sequences.map(|sequences| sequences.borrow().clone());
            let rows = rows.into_inner();
            let mut pending =
                PendingResponse::with_rows(tag, rows, side_effects, wait, commits, sequences);
            if let ResponseKind::Rows { report, .. } = &mut pending.response {
                let of_reads = context.transaction.as_ref().and_then(|own| own.last_report());
                *report = of_reads.or_else(|| position_report(&instance.borrow().replicas));
            }
            pending
        }
        Err(mut error) => {
            // A custom setting that the statement has defined outlasts its failure. An error cannot
            // carry it, so the sender runs the statement itself, unless it was interrupted.
            let is_repeatable = !matches!(&error.state.code()[..2], "08" | "40" | "55" | "57");
            if is_repeatable && !context.settings.borrow().overrides().lasts_like(&overrides) {
                error = SqlError::bucket_not_owned();
            }
            let has_format = instance.borrow().replicas.cluster_format() >= FormatVersion(4);
            let response = match sequences {
                Some(sequences) if is_repeatable && has_format && error.retry_reason.is_none() => {
                    ResponseKind::FailedWithSequences(error, sequences.take())
                }
                _ => ResponseKind::Failed(error),
            };
            PendingResponse { response, wait, commits: false, spool: None }
        }
    }))
}

/// Executes `statement`, whose plan is `prepared`, within the current turn, as its own session would.
/// Returns `Pending`, without side effects, if it needs more than one time slice or must wait.
fn try_execute(
    state: &mut State,
    prepared: &Arc<Prepared>,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Poll<StatementResult> {
    if interrupt.reason().is_some()
        || !local::may_start_forwarded(state, statement)
        || basalt_runtime::buggify!("statement: a forwarded statement takes the general path")
    {
        return Poll::Pending;
    }
    let Statement { context, params, .. } = statement;
    // A transaction's coordinator needs the age of the rows, which a lookup does not record.
    if context.transaction.is_none()
        && let Some(result) = state.try_point(&Call { prepared, params, context, interrupt }, sink)
    {
        return Poll::Ready(result);
    }
    local::try_run(state, statement, sink)
}

/// Executes `statement`, which may wait and may deliver rows to `outbox` before it ends. Returns
/// `None` if this instance cannot serve it, or if a delivery has failed.
async fn execute(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    outbox: &Outbox<'_>,
) -> Option<StatementResult> {
    let sink = &mut outbox.sink();
    let running = pin!(async {
        match forwarded.follower {
            None => local::run(instance, statement, interrupt, sink).await,
            Some(snapshot) => {
                let running = on_follower::run(instance, statement, snapshot, interrupt, sink);
                Box::pin(running).await.map(|result| (result, None))
            }
        }
    });
    outbox.deliver_during(running).await.flatten()
}

/// Fails with SQLSTATE `54000` if a statement of `bytes` bytes, including its parameters, is too
/// large to forward.
fn check_forwarded_size(bytes: usize) -> SqlResult<()> {
    if bytes <= limits::FORWARDED_BYTES_MAX {
        return Ok(());
    }
    let limit = limits::FORWARDED_BYTES_MAX;
    let message = format!("statement of {bytes} bytes exceeds the forwarding maximum of {limit}");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Connect to the leader of the replica set."))
}
