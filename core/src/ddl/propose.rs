//! Execution of statements that change the catalog, by proposing entries to the ring one at a time.

use std::cell::Cell;
use std::time::Duration;

use basalt_base::{GroupId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, DdlResult, DdlStatus, SchemaOp, TableAlteration};
use basalt_cluster::RingEntry;
use basalt_exec::Slice;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_parser::DdlOptions;
use basalt_plan::{Ddl, Plan};
use basalt_runtime::Mono;
use basalt_session::{Call, CommandCompletion, Interrupt, Notice, Outcome, Tag, write_command};

use super::roles_and_parameters;
use crate::errors::{failed, no_leader, outcome_unknown, starting};
use crate::query::call_context::{CallContext, CallMode};
use crate::query::side_effects::SideEffects;
use crate::query::statement::Statement;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending_requests::RpcOutcome;
use crate::rpc::{broadcast, client};
use crate::state::{InstanceHandle, State};
use crate::wait::{self, unless_interrupted};

/// Proposes `entry` to the ring, waits until this instance has applied it, and returns its log
/// index. `deadline` limits the wait for the ring leader.
///
/// # Errors
/// SQLSTATE `08007` if the entry may have been committed, including when the statement is
/// interrupted after the proposal was sent. After any other error the entry had no effect.
async fn propose(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    entry: &RingEntry,
    deadline: Mono,
) -> SqlResult<LogIndex> {
    interrupt.check()?;
    let request = RequestKind::Ring { entry: entry.encode() };
    let sent = Cell::new(false);
    let proposed = async {
        match client::call_leader_tracking(instance, GroupId::RING, request, deadline, &sent).await
        {
            RpcOutcome::Response(ResponseKind::Applied { index }) => {
                let reached = {
                    let state = &mut *instance.borrow_mut();
                    let Some(ring) = &mut state.ring else { return Err(starting()) };
                    ring.wait_applied(&state.spawner, index)
                };
                reached.await.map(|()| index).ok_or_else(outcome_unknown)
            }
            RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
            RpcOutcome::NotExecuted => Err(no_leader(GroupId::RING)),
            _ => Err(outcome_unknown()),
        }
    };
    // Bound the wait, because a partitioned instance may never get the response or apply the entry.
    let timer = instance.borrow_mut().deadline(deadline);
    let proposed = wait::with_timeout(unless_interrupted(interrupt, proposed), timer).await;
    if let Some(ring) = &mut instance.borrow_mut().ring {
        ring.remove_abandoned_waiters();
    }
    match proposed {
        Some(result) => result,
        None if sent.get() => Err(outcome_unknown()),
        None => Err(interrupt.check().err().unwrap_or_else(|| no_leader(GroupId::RING))),
    }
}

/// The number of catalog changes that a dry run applies per turn.
const DRY_RUN_ENTRIES_PER_TURN: usize = 50;

/// Adjusts the error of a multi-change statement that failed after `done` changes had been applied,
/// so that it reports the partial execution.
pub fn partial_execution_error(error: SqlError, done: usize) -> SqlError {
    if done == 0 {
        return error;
    }
    let mut text = format!("Number of changes applied before the failure: {done}.");
    if let Some(detail) = &error.fields.detail {
        text = format!("{detail}\n{text}");
    }
    let mut error = error.with_detail(text);
    // These SQLSTATEs would tell the client that the statement had no effect.
    if let SqlState::CannotConnectNow | SqlState::QueryCanceled | SqlState::AdminShutdown =
        error.state
    {
        error.state = SqlState::StatementCompletionUnknown;
        error.message = format!("statement was partially executed: {}", error.message);
    }
    error
}

/// Applies `entries` to a copy of the ring state, so that a statement that would fail partway fails
/// before it changes anything. Concurrent catalog changes can still make it fail partway.
async fn dry_run(instance: &InstanceHandle, entries: &[RingEntry]) -> SqlResult<()> {
    if entries.len() < 2 {
        return Ok(());
    }
    let state = instance.borrow().ring.as_ref().map(|ring| ring.state.clone());
    let mut state = state.ok_or_else(starting)?;
    for (k, chunk) in entries.chunks(DRY_RUN_ENTRIES_PER_TURN).enumerate() {
        if k > 0 {
            wait::pause(instance).await;
        }
        for entry in chunk {
            state.apply(LogIndex(state.applied.0 + 1), entry)?;
        }
    }
    Ok(())
}

/// Executes a statement that changes roles, privileges or the system configuration.
pub async fn execute_catalog_change(instance: &InstanceHandle, call: &Call<'_>) -> Outcome {
    let (entries, deadline) = {
        let state = &mut *instance.borrow_mut();
        let deadline = state.now.mono + state.config.times.leader_wait_timeout;
        let entries = match (&call.prepared.plan, &state.ring) {
            (Plan::AlterSystem(stmt), Some(ring)) => {
                roles_and_parameters::alter_system_entries(&ring.state, call.context.user, stmt)
            }
            (Plan::Access(stmt), Some(_)) => {
                roles_and_parameters::access_entries(state, call.context, stmt)
            }
            _ => Err(starting()),
        };
        match entries {
            Ok(entries) => (entries, deadline),
            Err(error) => return failed(error),
        }
    };
    if let Err(error) = dry_run(instance, &entries).await {
        return failed(error);
    }
    for (done, entry) in entries.into_iter().enumerate() {
        if let Err(error) = propose(instance, call.interrupt, &entry, deadline).await {
            return failed(partial_execution_error(error, done));
        }
    }
    broadcast::wait_for_propagation(instance, propagation_deadline(instance)).await;
    let tag = Tag { command: command_tag_of(&call.prepared.plan), rows: None };
    Outcome { result: Ok(CommandCompletion { tag, notices: Vec::new() }), barrier: None }
}

fn command_tag_of(plan: &Plan) -> &'static str {
    match plan {
        Plan::Ddl(ddl, _) => ddl.tag,
        Plan::AlterSystem(_) => "ALTER SYSTEM",
        plan => write_command(plan).unwrap_or(""),
    }
}

/// Executes a DDL statement: proposes it to the ring, then waits until the replica sets have
/// applied it and the ring has recorded its outcome.
pub async fn execute_schema_change(
    instance: &InstanceHandle,
    call: &Call<'_>,
    ddl: &Ddl,
    options: &DdlOptions,
) -> Outcome {
    let deadline = {
        let state = instance.borrow();
        state.now.mono + options.timeout.unwrap_or(state.config.times.leader_wait_timeout)
    };
    let skipped = ddl.notices.iter().cloned();
    let skipped = skipped.map(|text| SqlError::new(SqlState::SuccessfulCompletion, text));
    let mut notices: Vec<Notice> = skipped.map(notice).collect();
    if let Some(request) = &ddl.request {
        let mut request = request.clone();
        instance.borrow().evaluate_stable_defaults(call, &mut request);
        match propose_schema_change(instance, call, request, deadline).await {
            Ok(messages) => notices.extend(messages.into_iter().map(notice)),
            Err(error) => return failed(error),
        }
    }
    notices.extend(ddl.warnings().into_iter().map(warning));
    notices.extend(
        broadcast::wait_applied_option(
            instance,
            call.interrupt,
            options.wait,
            propagation_deadline(instance),
            deadline,
        )
        .await
        .map(warning),
    );
    let tag = Tag { command: command_tag_of(&call.prepared.plan), rows: None };
    Outcome { result: Ok(CommandCompletion { tag, notices }), barrier: None }
}

impl State {
    /// Resolves a DDL statement against the local catalog without executing it. Returns `None` if
    /// it would change nothing.
    pub fn dry_run_schema_change(&self, call: &Call<'_>) -> SqlResult<Option<SchemaOp>> {
        let Plan::Ddl(Ddl { request: Some(request), .. }, _) = &call.prepared.plan else {
            return Ok(None);
        };
        let mut request = request.clone();
        self.evaluate_stable_defaults(call, &mut request);
        let ring = self.ring.as_ref().ok_or_else(starting)?;
        ring.state.resolver(call.context.user).resolve(&request)
    }

    /// Replaces the non-volatile defaults, such as `now()`, of the columns that `request` adds with
    /// constants evaluated in the session of `call`, so that existing rows need not be rewritten.
    fn evaluate_stable_defaults(&self, call: &Call<'_>, request: &mut DdlRequest) {
        let DdlRequest::AlterTable(request) = request else { return };
        let Call { prepared, params, context, .. } = *call;
        let statement = Statement {
            prepared,
            params,
            context,
            side_effects: &SideEffects::default(),
            receipt: None,
        };
        let calls = CallContext::new(CallMode::DryRun(self), statement);
        for alteration in &mut request.alterations {
            let TableAlteration::AddColumn(added) = alteration else { continue };
            let value = added.value.clone().and_then(|value| Expr::from_bytes(value).ok());
            let Some(value) = value.filter(|v| v.is_row_independent() && !v.is_volatile()) else {
                continue;
            };
            let slice = Slice::new(self.config.limits.slice_rows);
            let time = self.now.wall.since_2000();
            let found = calls.evaluate(time, &slice, |eval| value.eval(&NoRow, &eval));
            // Leave a failing default unevaluated. The table rewrite raises the error if the table
            // has rows.
            if let Ok(found) = found {
                added.value = Some(Expr::constant(found, value.ty()).to_bytes());
            }
        }
    }
}

/// Proposes the schema change `request` to the ring on behalf of the user of `call`, and waits for
/// its outcome. Returns the notices for the client. `deadline` limits the wait for a ring leader.
async fn propose_schema_change(
    instance: &InstanceHandle,
    call: &Call<'_>,
    request: DdlRequest,
    deadline: Mono,
) -> SqlResult<Vec<SqlError>> {
    let entry = RingEntry::DdlPrepare { requester: call.context.user, request: Box::new(request) };
    let ticket = propose(instance, call.interrupt, &entry, deadline).await?;
    match wait_for_outcome(instance, call, ticket, deadline).await? {
        DdlResult::Done(notices) => Ok(notices),
        DdlResult::Failed(error) => Err(error),
    }
}

/// How long a catalog change waits for the other instances to apply it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

fn propagation_deadline(instance: &InstanceHandle) -> Mono {
    instance.borrow().now.mono + PROPAGATION_TIMEOUT
}

fn notice(message: SqlError) -> Notice {
    Notice { severity: "NOTICE", message }
}

fn warning(text: String) -> Notice {
    Notice { severity: "WARNING", message: SqlError::new(SqlState::Warning, text) }
}

/// Waits for the outcome of the schema change proposed at log index `ticket`. The wait is unbounded
/// while the ring has a leader, and otherwise ends at `deadline` with SQLSTATE `40003`.
async fn wait_for_outcome(
    instance: &InstanceHandle,
    call: &Call<'_>,
    ticket: LogIndex,
    mut deadline: Mono,
) -> SqlResult<DdlResult> {
    let still_running = |cause: &str| {
        let message = format!("schema change is still in progress, but {cause}");
        SqlError::new(SqlState::StatementCompletionUnknown, message)
            .with_hint("Check _pico_table for the outcome.")
    };
    loop {
        {
            let state = instance.borrow();
            let Some(ring) = &state.ring else {
                return Err(still_running("the instance is restarting"));
            };
            match ring.state.ddl.status(ticket) {
                DdlStatus::Finished(result) => return Ok(result),
                DdlStatus::Decided => return Ok(DdlResult::Done(Vec::new())),
                DdlStatus::Expired => {
                    let message = "schema change has finished, but its outcome is no longer known";
                    return Err(SqlError::new(SqlState::StatementCompletionUnknown, message)
                        .with_hint("Check _pico_table for the outcome."));
                }
                DdlStatus::Waiting | DdlStatus::InProgress => {}
            }
            if ring.group.leader().is_some() {
                deadline = state.leader_wait_deadline();
            }
            if state.now.mono >= deadline {
                return Err(still_running("no leader is available to report its outcome"));
            }
        }
        if let Some(reason) = call.interrupt.reason() {
            return Err(still_running(&format!(
                "the wait was interrupted: {}",
                reason.error().message
            )));
        }
        wait::pause(instance).await;
    }
}
