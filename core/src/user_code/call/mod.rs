//! The statements that need a routine context: `CALL`, `DO`, and those that call functions or fire
//! triggers.
//!
//! In a transaction block, each is one statement of the client's transaction. Otherwise it is a
//! transaction of its own, which is repeated after a conflict.
//!
//! [`body`] executes a procedure once, in any language. [`delegation`] sends a statement with all its
//! user code to the leader of its rows, where [`delegated`] runs it.

pub mod body;
mod delegated;
pub mod delegation;
mod work;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_exec::{CommandTag, RowSink, Slice, SqlRunner};
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_expr::function::Body;
use basalt_plan::{CallArguments, CallPlan, Plan, Prepared};
use basalt_plugin_runtime::{self as plugin, remote_call};
use basalt_routine::RoutineContext;
use basalt_routine::must_be_serializable;
use basalt_runtime::futures::Task;
use basalt_session::{
    BarrierState, Call, CommandCompletion, CommitBarrier, Notice, Outcome, StatementEngine, Tag,
    Undo, result_not_sent,
};
use basalt_shard::transactions::transaction_lost;
use basalt_subscriber::subscription_statement;
use basalt_types::Datum;
use basalt_types::function_def::FunctionBody;
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;

use self::work::{Work, run_as_statement};
use crate::context::state::{Delegated, InstanceHandle, RoutineRunner};
use crate::foundations::errors::{failed, not_retried};
use crate::foundations::message::BlockProgress;
use crate::services::fiber::FiberConfig;
use crate::statements::engine::{InstanceEngine, plugins, subscriptions};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::statements::query::statement::side_effects::SideEffects;

/// The result of a statement that has succeeded.
struct Called<T> {
    output: T,
    notices: Vec<Notice>,
    barrier: Option<CommitBarrier>,
}

/// The instance's [`RoutineRunner`].
pub struct Routines;

impl RoutineRunner for Routines {
    fn execute<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        rows: &'a mut dyn RowSink,
    ) -> Task<'a, Outcome> {
        execute(instance, call, rows)
    }

    fn execute_delegated<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        delegated: Delegated<'a>,
        rows: &'a mut dyn RowSink,
    ) -> Task<'a, (SqlResult<CommandTag>, Option<Box<BlockProgress>>)> {
        Box::pin(delegated::execute(instance, call, delegated, rows))
    }

    fn convert_rows<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'_>,
        rewrite: &'a mut TableRewrite,
        rows: &'a [Bytes],
    ) -> Task<'a, SqlResult<WriteBlock>> {
        let Call { prepared, context, interrupt, .. } = *call;
        let convert = move |routine_context: &mut RoutineContext<'_>| {
            routine_context.convert_rows(prepared, rewrite, rows)
        };
        Box::pin(async move {
            let engine = InstanceEngine::new(instance.clone());
            RoutineContext::run(&engine, interrupt, context.clone(), convert).await
        })
    }
}

/// Executes a statement that runs further statements.
fn execute<'a>(
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    rows: &'a mut dyn RowSink,
) -> Task<'a, Outcome> {
    let outcome = |called: SqlResult<Called<Tag>>| match called {
        Ok(Called { output: tag, notices, barrier }) => {
            Outcome { result: Ok(CommandCompletion { tag, notices }), barrier }
        }
        Err(error) => failed(error),
    };
    if call.prepared.fires_event_triggers() {
        return Box::pin(async move { outcome(run_with_event_triggers(instance, call).await) });
    }
    if let Plan::Ddl(ddl, _) = &call.prepared.plan
        && let Some(request) = ddl.publisher_request()
    {
        return Box::pin(async move {
            if let Err(error) = subscriptions::check_own_subscriptions(instance) {
                return failed(error);
            }
            let engine = subscriptions::engine(instance);
            let result = subscription_statement::execute(&engine, call, request).await;
            Outcome { result, barrier: None }
        });
    }
    match &call.prepared.plan {
        Plan::Call(plan) if !plan.steps.is_empty() => Box::pin(async move {
            let mut block = |routine_context: &mut RoutineContext<'_>| {
                rows.restart();
                routine_context
                    .run_block(call.prepared, &plan.steps, call.params, &mut *rows)
                    .map(|()| Tag { command: "DO", rows: None })
            };
            outcome(run_in_routine_context(instance, call, &mut block).await)
        }),
        Plan::Call(plan) => Box::pin(async move {
            let Called { output, notices, barrier } = match run(instance, call, plan, rows).await {
                Ok(called) => called,
                Err(error) => return failed(error),
            };
            let sent = if output.is_empty() { Ok(()) } else { rows.row(&output) };
            let sent = sent.map_err(|error| match call.context.transaction {
                Some(_) => error,
                None => result_not_sent(&error),
            });
            let tag =
                Tag { command: if plan.procedure.oid == 0 { "DO" } else { "CALL" }, rows: None };
            Outcome { result: sent.map(|()| CommandCompletion { tag, notices }), barrier }
        }),
        Plan::Plugin(_) => Box::pin(async move {
            Outcome {
                result: plugin::statement::execute(&plugins::manager(instance), call).await,
                barrier: None,
            }
        }),
        Plan::Session(_) => Box::pin(async move {
            let mut fire = |routine_context: &mut RoutineContext<'_>| {
                routine_context
                    .fire_deferred(routine_context.transaction()?.routines.get().is_committing)
                    .map(|()| Tag::default())
            };
            outcome(run_in_routine_context(instance, call, &mut fire).await)
        }),
        _ => Box::pin(async move { outcome(run_procedural(instance, call, rows).await) }),
    }
}

/// Runs a statement that calls functions or fires triggers, locally or at the leader of its rows.
async fn run_procedural(
    instance: &InstanceHandle,
    call: &Call<'_>,
    rows: &mut dyn RowSink,
) -> SqlResult<Called<Tag>> {
    let mut copy = call.context.routines.copy.take();
    if copy.is_none()
        && delegation::destination(&instance.borrow(), call, &[]).is_some()
        && let Some(done) = Box::pin(delegation::execute(instance, call, &[], rows)).await?
    {
        return Ok(Called { output: done.tag.into(), notices: done.notices, barrier: None });
    }
    let before = delegation::completed_statements(call);
    let sole_call = sole_function_call(call);
    let mut statement = |routine_context: &mut RoutineContext<'_>| {
        rows.restart();
        routine_context.frames.sole_call = sole_call;
        let tag = routine_context.run_procedural(
            call.prepared,
            call.params,
            rows,
            copy.as_deref_mut(),
        )?;
        let returned = tag.rows.filter(|_| call.prepared.columns.is_some());
        delegation::review(instance, routine_context, call, &[], returned.unwrap_or(0), before);
        Ok(tag)
    };
    let called = run_in_routine_context(instance, call, &mut statement).await;
    call.context.routines.copy.replace(copy);
    called
}

/// Returns the OID of the function if `call` is an autocommit statement of the form `SELECT f(…)`,
/// in which nothing can fail after the function has returned.
fn sole_function_call(Call { prepared, context, .. }: &Call<'_>) -> Option<u32> {
    let Expr::Call { function, args } = prepared.sole_expression()? else { return None };
    let is_sole = context.transaction.is_none()
        && matches!(function.body, Body::User(_))
        && !args.iter().any(Expr::calls_user_code)
        && prepared
            .procedural
            .as_ref()
            .is_some_and(|plan| plan.parts.is_empty() && plan.tables.is_empty())
        && !context.settings.borrow().client_encoding().converts();
    is_sole.then_some(function.oid)
}

/// Runs a schema change or grant that fires event triggers.
async fn run_with_event_triggers(
    instance: &InstanceHandle,
    call: &Call<'_>,
) -> SqlResult<Called<Tag>> {
    let plan = &call.prepared.plan;
    let is_sole_command = call.context.transaction.is_none();
    if is_sole_command && matches!(plan, Plan::Ddl(ddl, _) if ddl.publisher_request().is_some()) {
        return with_routine_context(instance, call, |routine_context| {
            run_between_event_triggers(routine_context, call).map(|tag| (tag, None))
        })
        .await;
    }
    run_in_routine_context(instance, call, &mut |routine_context| {
        routine_context.run_with_event_triggers(call.prepared, call.params, is_sole_command)
    })
    .await
}

/// Runs a command that cannot be part of a transaction. The event triggers before it have one
/// transaction, and those after it another.
fn run_between_event_triggers(
    routine_context: &mut RoutineContext<'_>,
    call: &Call<'_>,
) -> SqlResult<Tag> {
    let (command, barrier) = run_transaction(routine_context, call.prepared, &mut |context| {
        context.start_command(call.prepared)
    })?;
    routine_context.wait_for_commit(barrier)?;
    routine_context.send_notifications();
    let change = routine_context.run_command(&command, call.params)?;
    let ended = run_transaction(routine_context, &command, &mut |context| {
        context.end_command(&command, &change)
    });
    let Err(mut error) = ended.and_then(|((), barrier)| routine_context.wait_for_commit(barrier))
    else {
        return Ok(Tag { command: command.plan.event_tag().unwrap_or_default(), rows: None });
    };
    error.retry_reason = None;
    Err(error.with_hint("The command itself has committed before this event trigger."))
}

/// Runs `work` as the statement `call`. After an error, leaves its notices with the session.
async fn run_in_routine_context<T>(
    instance: &InstanceHandle,
    call: &Call<'_>,
    work: Work<'_, T>,
) -> SqlResult<Called<T>> {
    with_routine_context(instance, call, |routine_context| match call.context.transaction {
        None => run_transaction(routine_context, call.prepared, work),
        Some(_) => run_as_statement(routine_context, work).map(|output| (output, None)),
    })
    .await
}

/// Like [`run_in_routine_context`], for a `body` that runs its own transactions and returns the
/// barrier of the last.
async fn with_routine_context<T>(
    instance: &InstanceHandle,
    call: &Call<'_>,
    body: impl FnOnce(&mut RoutineContext<'_>) -> SqlResult<(T, Option<CommitBarrier>)>,
) -> SqlResult<Called<T>> {
    let engine = InstanceEngine::new(instance.clone());
    RoutineContext::run(&engine, call.interrupt, call.context.clone(), |routine_context| {
        routine_context.share_statement_time();
        routine_context.context.values.style_changes = call.context.values.style_changes.share();
        let done = body(routine_context);
        let notices = std::mem::take(&mut routine_context.notices);
        match done {
            Ok((output, barrier)) => Ok(Called { output, notices, barrier }),
            Err(error) => {
                call.context.routines.notices.replace(notices);
                Err(error)
            }
        }
    })
    .await
}

/// Evaluates the arguments of a `CALL` or `DO` and runs its procedure, locally or on another
/// instance. Returns the values of the output parameters, unless it has sent them to `rows`.
async fn run(
    instance: &InstanceHandle,
    call: &Call<'_>,
    plan: &CallPlan,
    rows: &mut dyn RowSink,
) -> SqlResult<Called<Vec<Datum>>> {
    let is_autocommit = call.context.transaction.is_none();
    let arguments = match &plan.arguments {
        CallArguments::Pure(exprs) => {
            let slice = &Slice::for_one_turn(SLICE_ROWS);
            let values = evaluate(CallMode::FastPath(&instance.borrow()), call, exprs, slice);
            if slice.work().is_exceeded() {
                Box::pin(evaluate_in_slices(instance, call, exprs)).await?
            } else {
                values?
            }
        }
        // The procedure's transaction may run in another tier.
        CallArguments::Query(prepared)
            if prepared.procedural.is_some()
                && is_autocommit
                && plan.procedure.body == FunctionBody::Plugin =>
        {
            Box::pin(read_only_arguments(instance, &Call { prepared, ..*call })).await?
        }
        // User code can write, so it must run in the procedure's transaction.
        CallArguments::Query(query) if query.procedural.is_some() => {
            let mut work = |routine_context: &mut RoutineContext<'_>| -> SqlResult<Vec<Datum>> {
                let mut rows: Vec<Vec<Datum>> = Vec::new();
                routine_context.frames.current.owns_transaction = false;
                routine_context.execute(query, call.params, &mut rows)?;
                let arguments =
                    rows.pop().ok_or_else(|| SqlError::internal("CALL has no arguments"))?;
                routine_context.frames.current.owns_transaction = is_autocommit;
                body::run(instance, routine_context, plan, &arguments)
            };
            return run_in_routine_context(instance, call, &mut work).await;
        }
        CallArguments::Query(prepared) => {
            Box::pin(query_arguments(instance, &Call { prepared, ..*call })).await?
        }
    };
    if delegation::destination(&instance.borrow(), call, &arguments).is_some()
        && let Some(done) = Box::pin(delegation::execute(instance, call, &arguments, rows)).await?
    {
        return Ok(Called { output: Vec::new(), notices: done.notices, barrier: None });
    }
    if is_autocommit
        && plan.procedure.body == FunctionBody::Plugin
        && let manager = &plugins::manager(instance)
        && remote_call::is_needed(manager, &plan.procedure)
        && let Some(done) = Box::pin(remote_call::send(manager, call, plan, &arguments)).await?
    {
        let notices = done.notices.into_iter().map(as_notice).collect();
        return Ok(Called { output: done.outputs, notices, barrier: None });
    }
    let before = delegation::completed_statements(call);
    let is_sole_call = is_autocommit && plan.procedure.body == FunctionBody::Plpgsql;
    run_in_routine_context(instance, call, &mut |routine_context| {
        routine_context.frames.current.owns_transaction = is_autocommit;
        routine_context.frames.sole_call = is_sole_call.then_some(plan.procedure.oid);
        body::run(instance, routine_context, plan, &arguments)
            .inspect(|_| delegation::review(instance, routine_context, call, &arguments, 1, before))
    })
    .await
}

/// Restores the severity of a notice that a plugin's procedure has raised on another instance.
fn as_notice(message: SqlError) -> Notice {
    let is_warning = message.state.code().starts_with("01");
    Notice { severity: if is_warning { "WARNING" } else { "NOTICE" }, message }
}

/// Evaluates the arguments `exprs` of `call`, which have no side effects.
#[inline]
fn evaluate(
    mode: CallMode<'_>,
    call: &Call<'_>,
    exprs: &[Expr],
    slice: &Slice,
) -> SqlResult<Vec<Datum>> {
    let Call { prepared, params, context, .. } = *call;
    let side_effects = &SideEffects::default();
    let statement = Statement { prepared, params, context, side_effects, receipt: None };
    let calls = CallContext::new(mode, statement);
    calls.evaluate(calls.with_state(|state| state.env.now.wall.since_2000()), slice, |eval| {
        exprs.iter().map(|expr| expr.eval(&NoRow, &eval)).collect()
    })
}

/// Like [`evaluate`], for arguments that are too costly for one turn.
async fn evaluate_in_slices(
    instance: &InstanceHandle,
    call: &Call<'_>,
    exprs: &[Expr],
) -> SqlResult<Vec<Datum>> {
    let Call { context, interrupt, .. } = *call;
    let routine_context = FiberConfig { instance, interrupt, budget: &context.memory, hooks: None };
    routine_context
        .run(|_| evaluate(CallMode::Pure(instance), call, exprs, &Slice::new(SLICE_ROWS)))
        .await?
}

/// Evaluates arguments with the procedural query of `call` in a transaction of its own. Fails with
/// `0A000` if it writes, because a failure of the procedure would not undo that.
async fn read_only_arguments(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<Vec<Datum>> {
    let mut work = |routine_context: &mut RoutineContext<'_>| -> SqlResult<Vec<Datum>> {
        let mut rows: Vec<Vec<Datum>> = Vec::new();
        routine_context.run_procedural(call.prepared, call.params, &mut rows, None)?;
        if routine_context.transaction()?.has_changed_database() {
            let feature = "writing in the arguments of a plugin's procedure in autocommit mode";
            return Err(SqlError::unsupported(feature)
                .with_hint("Call the procedure in a serializable transaction block."));
        }
        rows.pop().ok_or_else(|| SqlError::internal("CALL has no arguments"))
    };
    // The commit of a transaction that has not written waits for the barriers of its reads.
    run_in_routine_context(instance, call, &mut work).await.map(|called| called.output)
}

/// Evaluates volatile arguments by running the query of `call`.
async fn query_arguments(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<Vec<Datum>> {
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    let Outcome { result, barrier } =
        InstanceEngine::new(instance.clone()).execute(call, &mut rows).await;
    let spawner = instance.borrow().env.spawner.clone();
    if let Some(barrier) = barrier
        && barrier.resolved(&spawner).await != BarrierState::Open
    {
        return Err(transaction_lost());
    }
    result.and_then(|_| rows.pop().ok_or_else(|| SqlError::internal("CALL has no arguments")))
}

/// Runs the `work` of the statement `prepared` as a transaction of its own. Returns its output, and
/// the barrier of its commit.
fn run_transaction<T>(
    routine_context: &mut RoutineContext<'_>,
    prepared: &Prepared,
    work: Work<'_, T>,
) -> SqlResult<(T, Option<CommitBarrier>)> {
    let mut retries = routine_context.retry_policy();
    let mark = routine_context.context.mark();
    loop {
        if must_be_serializable(prepared) {
            routine_context.begin(false)
        } else {
            routine_context.begin_for_session();
            // The statement itself is the first query of its transaction.
            routine_context.context.settings.borrow_mut().record_query();
        }
        let done = work(routine_context)
            .and_then(|output| Ok((output, routine_context.commit()?)))
            .map_err(|error| routine_context.abort(error));
        routine_context.end_for_session(done.is_ok());
        let Err(error) = done else { return done };
        if routine_context.frames.has_committed_early {
            return Err(result_not_sent(&error));
        }
        if routine_context.frames.has_committed {
            // The session must not repeat the statement either.
            if error.retry_reason.is_none() {
                return Err(error);
            }
            return Err(not_retried()
                .with_detail("The procedure's earlier transactions remain committed.")
                .with_hint("Call it again only if it is safe to repeat them."));
        }
        routine_context.retry(error.clone(), &mut retries)?;
        routine_context.notices.clear();
        routine_context.roll_back_session(&mark, Undo::Attempt);
        if error.is_table_changed()
            && prepared.procedural.is_some()
            && !routine_context.is_current(prepared)
        {
            return Err(error);
        }
    }
}
