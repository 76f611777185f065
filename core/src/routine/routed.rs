//! A `CALL` that runs at the leader of its rows.
//!
//! `basalt.route_by` names the row that a procedure works on. An autocommit call is sent to that
//! row's leader, where all its statements are local, so it takes one round trip and one log entry.
//!
//! The call is a [forwarded write](crate::txn::forwarded_write): its result is logged with its rows,
//! and so survives a lost response. That works only for a commit on one replica set. If the
//! procedure turns out to need another one, or to change its session, the leader rolls it back and
//! the client's instance runs it instead. The route therefore never affects the result.

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Wire, format, wire_struct};
use basalt_exec::key_encoding;
use basalt_plan::{CallPlan, Plan};
use basalt_session::{Call, Interrupt, Notice, SessionSequences};
use basalt_shard::txn::receipts::{Receipt, WriteId};
use basalt_types::Datum;
use basalt_types::function_def::FunctionBody;
use bytes::Bytes;

use super::body;
use super::host::{SqlHost, is_fatal};
use crate::errors::{no_leader, outcome_unknown};
use crate::plugin;
use crate::query::forward;
use crate::query::side_effects::SideEffects;
use crate::rpc::message::{ForwardedStatement, RequestKind, ResponseKind};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::txn::{commit, coordinator, forwarded_write};
use crate::wait::{self, unless_interrupted};

/// The maximum size of a result that is logged, in bytes.
const LOGGED_BYTES_MAX: usize = 4 << 10;

/// The response to a routed call.
pub struct RoutedResult {
    pub outputs: Vec<Datum>,
    pub notices: Vec<SqlError>,
    sequences: SessionSequences,
}

wire_struct!(RoutedResult { outputs, notices, sequences });

/// Restores the severity of a notice that has been sent to another instance.
pub fn as_notice(message: SqlError) -> Notice {
    let is_warning = message.state.code().starts_with("01");
    Notice { severity: if is_warning { "WARNING" } else { "NOTICE" }, message }
}

/// Returns the replica set that a call should be sent to, or `None` if the procedure has no route,
/// this instance leads that replica set, or its tier does not run the procedure's plugin.
pub fn remote_owner(state: &State, plan: &CallPlan, arguments: &[Datum]) -> Option<GroupId> {
    let route = plan.route.as_ref()?;
    if route.arguments.iter().any(|at| arguments[*at].is_null()) {
        return None;
    }
    let columns = route.table.distribution_columns();
    let value = |column| {
        let position = columns.iter().position(|known| *known == column);
        &arguments[route.arguments[position.expect("the column is in the distribution key")]]
    };
    let bucket = key_encoding::bucket(&route.table, value);
    let owner = state.bucket_map.owner(bucket.ok()?);
    let is_remote = owner != state.own_group() || !state.is_shard_leader();
    (is_remote && plugin::procedure::may_run_in(state, &plan.procedure, owner)).then_some(owner)
}

/// Runs an autocommit call at the leader of its route. Returns `None` if nothing has happened and
/// this instance must run the call.
///
/// # Errors
/// The procedure's error, `57P03` if there is no leader, or `08007` if the outcome is unknown.
pub async fn send(
    instance: &InstanceHandle,
    call: &Call<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Option<RoutedResult>> {
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        call.interrupt.check()?;
        let Some(group) = remote_owner(&instance.borrow(), plan, arguments) else {
            return Ok(None);
        };
        if instance.borrow().now.mono >= deadline {
            return Err(no_leader(group));
        }
        let Ok(RequestKind::Statement { mut statement, .. }) =
            forward::build_request(group, call, &SideEffects::default())
        else {
            return Ok(None);
        };
        statement.sequences = Some(call.context.sequences.borrow().clone());
        let request =
            RequestKind::Call { group, statement, arguments: encode(&arguments.to_vec()) };
        match forwarded_write::call(instance, group, request, deadline, call.interrupt).await {
            Some(RpcOutcome::Response(ResponseKind::Payload(result))) => {
                let mut result: RoutedResult = decode(result).map_err(|_| outcome_unknown())?;
                call.context.sequences.replace(std::mem::take(&mut result.sequences));
                return Ok(Some(result));
            }
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => {
                if error.is_bucket_not_owned() {
                    basalt_runtime::sometimes!("routine: a routed call returns to its sender");
                    return Ok(None);
                }
                let cause = call.interrupt.check().err();
                return Err(cause
                    .filter(|_| error.state == SqlState::QueryCanceled)
                    .unwrap_or(error));
            }
            Some(RpcOutcome::Response(ResponseKind::LogPosition { .. })) => {}
            None | Some(RpcOutcome::Unknown) => return Err(outcome_unknown()),
            Some(_) => {
                let pause = wait::pause_for_leader(instance, group, wait::RETRY_DELAY, deadline);
                unless_interrupted(call.interrupt, pause).await;
            }
        }
    }
}

/// Runs the call `statement` with the encoded `arguments` for another instance, as the write `id`.
pub async fn serve(
    instance: &InstanceHandle,
    statement: &ForwardedStatement,
    arguments: Bytes,
    id: WriteId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let served = async {
        let context = forward::session_context(instance, statement, interrupt).await?;
        let types: Vec<_> = statement.parameters.iter().map(|(ty, _)| *ty).collect();
        let prepared =
            forward::plan_forwarded(instance, statement, &context, &types, interrupt).await?;
        let arguments: Vec<Datum> = decode(arguments)?;
        let plan = match &prepared.plan {
            Plan::Call(plan) if plan.procedure.inputs().count() == arguments.len() => plan,
            _ => return Err(SqlError::internal("the routed statement is not the expected CALL")),
        };
        if !plugin::procedure::is_hosted(&instance.borrow(), &plan.procedure) {
            return Err(SqlError::bucket_not_owned());
        }
        SqlHost::run(instance, interrupt, context, |host| {
            host.share_statement_time();
            let mut retries = host.retry_policy();
            loop {
                let error = match attempt(host, plan, &arguments, id) {
                    Ok(response) => return Ok(response),
                    Err(error) => host.abort(error),
                };
                // An error cannot carry notices.
                let has_notices = !std::mem::take(&mut host.notices).is_empty();
                if has_notices && !is_fatal(&error) {
                    return Err(SqlError::bucket_not_owned());
                }
                host.context.routines.cursors.borrow_mut().clear();
                let is_deposed = instance.borrow().leading_term().ok() != Some(id.term);
                if is_deposed && error.state != SqlState::TransactionResolutionUnknown {
                    return Ok(ResponseKind::NotLeader(None));
                }
                host.retry(error, &mut retries)?;
            }
        })
        .await
    };
    served.await.unwrap_or_else(ResponseKind::Failed)
}

/// Runs a routed call once, and commits it with its receipt.
fn attempt(
    host: &mut SqlHost<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
    id: WriteId,
) -> SqlResult<ResponseKind> {
    let settings = host.context.settings.clone();
    let (version, overrides) = (settings.borrow().version(), settings.borrow().overrides());
    let uses_settings = plan.procedure.body != FunctionBody::Plugin;
    let is_read_committed = uses_settings && settings.borrow().is_read_committed();
    host.begin(is_read_committed);
    host.frames.current.owns_transaction = true;
    let outputs = body::run(host, plan, arguments)
        .and_then(|outputs| host.fire_deferred(true).map(|()| outputs));
    if settings.borrow().version() != version
        && !settings.borrow().overrides().lasts_like(&overrides)
    {
        return Err(SqlError::bucket_not_owned());
    }
    settings.borrow_mut().rollback_to_savepoint(overrides);
    if settings.borrow().version() != version {
        host.apply_settings();
    }
    let outputs = outputs?;
    let notifies = host.context.channels.statement_actions.borrow().count() > 0;
    let loses_severity =
        |notice: &Notice| as_notice(notice.message.clone()).severity != notice.severity;
    if notifies || host.notices.iter().any(loses_severity) {
        return Err(SqlError::bucket_not_owned());
    }
    let notices = host.notices.drain(..).map(|notice| notice.message).collect();
    let sequences = host.context.sequences.borrow().clone();
    let result = encode(&RoutedResult { outputs, notices, sequences });
    let transaction = host.transaction()?;
    if !transaction.has_written() {
        return host.commit_durably().map(|()| ResponseKind::Payload(result));
    }
    let logged = match result.len() <= LOGGED_BYTES_MAX {
        true => ResponseKind::Payload(result.clone()),
        false => ResponseKind::Failed(
            outcome_unknown().with_detail("The call committed, but its result was lost."),
        ),
    };
    let (instance, group) = (host.instance, host.instance.borrow().own_group());
    let receipt = Some(Receipt { id, response: logged.encode() });
    let catalog = instance.borrow().validate_definitions(&transaction)?;
    let request = commit::CommitRequest { progress: transaction.progress(group), catalog, receipt };
    match host.block_on(commit::handle_commit(instance, group, request, host.interrupt)) {
        ResponseKind::Done => {
            commit::forget(instance, &transaction);
            Ok(ResponseKind::Payload(result))
        }
        ResponseKind::NeedsPrepare => {
            // The commit needs two phases, whose result is not logged, so the sender must run it.
            coordinator::roll_back(instance, &transaction);
            Err(SqlError::bucket_not_owned())
        }
        ResponseKind::Failed(error) => Err(error),
        _ => Err(basalt_shard::transactions::transaction_lost()),
    }
}

/// Encodes the arguments or the result of a call.
pub fn encode(value: &impl Wire) -> Bytes {
    format::encode(value)
}

/// Decodes the arguments or the result of a call.
pub fn decode<T: Wire>(bytes: Bytes) -> SqlResult<T> {
    let decoded = format::decode(bytes, "routed call");
    decoded.map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))
}
