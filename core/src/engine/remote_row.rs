//! The fast path for a read by key outside a transaction whose row is on another instance.
//!
//! Such a read has no effects, and the attempt to execute it locally has already prepared and
//! routed it. Its first remote attempt is therefore only a request and a response. If that does not
//! end the statement, the general path continues as if it had made the attempt.

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_exec::{CommandTag, RowSink};
use basalt_runtime::Mono;
use basalt_session::{Call, CommandCompletion, Outcome};

use super::dispatch::Outcome::RowsLost;
use super::route_feedback::{check_forwarding, record_remote_statement};
use super::steps::{FirstAttempt, outcome_without_rows};
use crate::follower::routing::follower_policy;
use crate::message::{RequestKind, ResponseKind};
use crate::query::forward::{self, guest_row::is_plain_lookup};
use crate::query::route::Route;
use crate::query::statement::side_effects::SideEffects;
use crate::rpc::client::PendingCall;
use crate::rpc::row_codec::RowEncoding;
use crate::rpc::stream_reader::read_result;
use crate::state::{InstanceHandle, State};
use crate::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::transport::pending_requests::RpcOutcome;
use crate::wait::{boxed, unless_interrupted};

/// Returns whether the general path would begin `call`, which is routed to `group`, as [`read`]
/// does.
pub(super) fn applies(state: &State, call: &Call<'_>, group: GroupId) -> bool {
    let Call { prepared, context, .. } = *call;
    context.transaction.is_none()
        && is_plain_lookup(prepared)
        && !prepared.access.is_internal
        && !state.serves_group(group)
        && follower_policy(&state.replicas, context, prepared).is_none()
        && check_forwarding(&state.env, &state.replicas, call, Route::One(group)).is_ok()
        && !basalt_runtime::buggify!("statement: a remote read by key takes the general path")
}

/// Executes `call` on the leader of `group`, and sends its row to `rows`. Calls `resume` with the
/// first attempt if that has not ended the statement.
pub(super) async fn read(
    instance: &InstanceHandle,
    call: &Call<'_>,
    group: GroupId,
    rows: &mut dyn RowSink,
    resume: impl AsyncFnOnce(FirstAttempt, &mut dyn RowSink) -> Outcome,
) -> Outcome {
    let (began, silent_until) = {
        let env = &instance.borrow().env;
        (env.now.mono, env.now.mono + env.config.times.leader_wait_timeout.min(KEEPALIVE_TIMEOUT))
    };
    let (encoding, pending) = match send(instance, call, group, silent_until, rows) {
        Ok(sent) => sent,
        Err(error) => return conclude(instance, call, group, began, Err(error)),
    };
    let next = match unless_interrupted(call.interrupt, pending).await {
        Some(RpcOutcome::Response(ResponseKind::Rows { count, rows: found, report, .. })) => {
            instance.borrow_mut().observe_report(group, report);
            match read_result(instance, found, encoding, call.interrupt, rows).await {
                Ok(()) => return conclude(instance, call, group, began, Ok(count)),
                Err(SqlError { state: SqlState::SerializationFailure, .. }) => Ok(RowsLost(group)),
                Err(error) => Err(error),
            }
        }
        response => {
            outcome_without_rows(instance, call, &SideEffects::default(), group, false, response)
        }
    };
    rows.restart();
    match next {
        Ok(outcome) => boxed(|| resume(FirstAttempt { began, silent_until, outcome }, rows)).await,
        Err(error) => conclude(instance, call, group, began, Err(error)),
    }
}

/// Sends `call` to the leader of `group`, which must respond or send a keepalive by `deadline`.
#[inline]
fn send<'a>(
    instance: &'a InstanceHandle,
    call: &Call<'_>,
    group: GroupId,
    deadline: Mono,
    rows: &dyn RowSink,
) -> SqlResult<(RowEncoding, PendingCall<'a>)> {
    let request = forward::request(instance, group, call, &SideEffects::default(), rows)?;
    let encoding = RowEncoding::of(&request, call.prepared);
    Ok((encoding, PendingCall::to_leader(instance, group, RequestKind::Execute(request), deadline)))
}

/// Records a read that has ended with this `result`, which is its number of rows.
fn conclude(
    instance: &InstanceHandle,
    call: &Call<'_>,
    group: GroupId,
    began: Mono,
    result: SqlResult<u64>,
) -> Outcome {
    let State { env, replicas, .. } = &mut *instance.borrow_mut();
    let done =
        |rows| CommandCompletion { tag: CommandTag::Select(rows).into(), notices: Vec::new() };
    let mut outcome = Outcome { result: result.map(done), barrier: None };
    env.collector.record_statement(env.now.mono, began, None, false);
    record_remote_statement(env, replicas, call, Route::One(group), &mut outcome);
    outcome
}
