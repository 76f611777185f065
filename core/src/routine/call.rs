//! The `CALL` statement (PostgreSQL manual, "CALL").
//!
//! In a transaction block, the procedure is one statement of the client's transaction. Otherwise it
//! is a transaction of its own, which is repeated after a conflict.

use std::pin::Pin;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::{RowSink, Slice};
use basalt_expr::context::NoRow;
use basalt_plan::{CallArguments, CallPlan, Plan};
use basalt_session::{
    BarrierState, Call, CommandCompletion, CommitBarrier, Engine, Notice, Outcome, Tag,
};
use basalt_shard::transactions::transaction_lost;
use basalt_types::Datum;
use basalt_types::function_def::FunctionBody;

use super::host::{Retries, SqlHost};
use super::{body, routed};
use crate::errors::failed;
use crate::plugin::{self, remote_call};
use crate::query::call_context::{CallContext, CallMode};
use crate::query::engine::InstanceEngine;
use crate::query::side_effects::SideEffects;
use crate::query::statement::Statement;
use crate::state::InstanceHandle;

/// The result of a procedure that has succeeded.
struct Called {
    outputs: Vec<Datum>,
    notices: Vec<Notice>,
    barrier: Option<CommitBarrier>,
}

/// Executes a statement that runs further statements: `CALL`, or a change of a plugin.
pub fn execute<'a>(
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    rows: &'a mut dyn RowSink,
) -> Pin<Box<dyn Future<Output = Outcome> + 'a>> {
    match &call.prepared.plan {
        Plan::Call(plan) => Box::pin(async move {
            let Called { outputs, notices, barrier } = match run(instance, call, plan).await {
                Ok(called) => called,
                Err(error) => return failed(error),
            };
            let sent = if outputs.is_empty() { Ok(()) } else { rows.row(&outputs) };
            let tag = Tag { command: "CALL", rows: None };
            Outcome { result: sent.map(|()| CommandCompletion { tag, notices }), barrier }
        }),
        _ => Box::pin(async move {
            Outcome { result: plugin::statement::execute(instance, call).await, barrier: None }
        }),
    }
}

async fn run(instance: &InstanceHandle, call: &Call<'_>, plan: &CallPlan) -> SqlResult<Called> {
    let arguments = match &plan.arguments {
        CallArguments::Pure(exprs) => {
            let state = instance.borrow();
            let Call { prepared, params, context, .. } = *call;
            let side_effects = &SideEffects::default();
            let statement = Statement { prepared, params, context, side_effects, receipt: None };
            let slice = Slice::new(state.config.limits.slice_rows);
            let calls = CallContext::new(CallMode::FastPath(&state), statement);
            calls.evaluate(state.now.wall.since_2000(), &slice, |eval| {
                exprs.iter().map(|expr| expr.eval(&NoRow, &eval)).collect::<SqlResult<_>>()
            })?
        }
        CallArguments::Query(prepared) => {
            Box::pin(query_arguments(instance, &Call { prepared, ..*call })).await?
        }
    };
    let is_autocommit = call.context.transaction.is_none();
    if is_autocommit
        && routed::remote_owner(&instance.borrow(), plan, &arguments).is_some()
        && let Some(done) = Box::pin(routed::send(instance, call, plan, &arguments)).await?
    {
        let notices = done.notices.into_iter().map(routed::as_notice).collect();
        return Ok(Called { outputs: done.outputs, notices, barrier: None });
    }
    if is_autocommit
        && remote_call::is_needed(&instance.borrow(), &plan.procedure)
        && let Some(done) = Box::pin(remote_call::send(instance, call, plan, &arguments)).await?
    {
        let notices = done.notices.into_iter().map(routed::as_notice).collect();
        return Ok(Called { outputs: done.outputs, notices, barrier: None });
    }
    SqlHost::run(instance, call.interrupt, call.context.clone(), |host| match is_autocommit {
        true => run_transaction(host, plan, &arguments),
        false => run_as_statement(host, plan, &arguments),
    })
    .await
}

/// Evaluates volatile arguments by running the query of `call`.
async fn query_arguments(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<Vec<Datum>> {
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    let Outcome { result, barrier } =
        InstanceEngine::new(instance.clone()).execute(call, &mut rows).await;
    let spawner = instance.borrow().spawner.clone();
    if let Some(barrier) = barrier
        && barrier.resolved(&spawner).await != BarrierState::Open
    {
        return Err(transaction_lost());
    }
    result.and_then(|_| rows.pop().ok_or_else(|| SqlError::internal("CALL has no arguments")))
}

/// Runs a procedure as a transaction of its own.
fn run_transaction(
    host: &mut SqlHost<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Called> {
    let (settings, mut retries) = (host.context.settings.clone(), Retries::default());
    // A plugin has settings of its own, and is always serializable.
    let uses_settings = plan.procedure.body != FunctionBody::Plugin;
    loop {
        let saved = uses_settings.then(|| settings.borrow().overrides());
        saved.iter().for_each(|_| settings.borrow_mut().begin_transaction());
        let is_read_committed = uses_settings && settings.borrow().is_read_committed();
        host.begin(is_read_committed);
        match body::run(host, plan, arguments).and_then(|outputs| Ok((outputs, host.commit()?))) {
            Ok((outputs, barrier)) => {
                saved.iter().for_each(|_| settings.borrow_mut().end_transaction());
                return Ok(Called { outputs, notices: std::mem::take(&mut host.notices), barrier });
            }
            Err(error) => {
                saved.into_iter().for_each(|saved| settings.borrow_mut().roll_back(saved));
                let error = host.abort(error);
                host.notices.clear();
                host.retry(error, &mut retries)?;
            }
        }
    }
}

/// Runs a procedure as one statement of the current transaction.
fn run_as_statement(
    host: &mut SqlHost<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Called> {
    let transaction = host.transaction()?;
    let done = transaction.completed_statements();
    let notifications = host.context.channels.statement_actions.borrow().count();
    let outputs = body::run(host, plan, arguments);
    match host.settle().and(outputs) {
        Ok(outputs) => {
            Ok(Called { outputs, notices: std::mem::take(&mut host.notices), barrier: None })
        }
        Err(error) => {
            transaction.roll_back_to(done);
            host.engine().rollback_to_savepoint(&transaction);
            host.context.channels.statement_actions.borrow_mut().truncate(notifications);
            Err(error)
        }
    }
}
