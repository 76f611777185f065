//! The fast path for a read by key outside a transaction whose row is on another instance.
//!
//! Such a read has no effects, and the attempt to execute it locally has already prepared and
//! routed it. Its first remote attempt is therefore only a request and a response. If that does not
//! end the statement, the general path continues as if it had made the attempt. An instance with a
//! [`mirror`] of the row tries that first.

use basalt_base::{GroupId, SqlResult};
use basalt_exec::{CommandTag, RowSink};
use basalt_runtime::Mono;
use basalt_session::{Call, CommandCompletion, Outcome};

use super::dispatch;
use super::route_feedback::{check_forwarding, record_local_statement, record_remote_statement};
use super::steps::{FirstAttempt, complete, statement_of};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::foundations::message::{RequestKind, StatementOutput};
use crate::services::rpc::client::PendingCall;
use crate::services::rpc::row_codec::RowEncoding;
use crate::services::wait::{boxed, unless_interrupted};
use crate::statements::follower::mirror;
use crate::statements::follower::routing::follower_policy;
use crate::statements::query::route::Route;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::statements::remote::guest_row::is_plain_lookup;
use crate::statements::remote::sender::{Attempt, RemoteCall};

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
    let effects = &SideEffects::default();
    let statement = statement_of(call, effects);
    if instance.borrow().is_for_mirror(statement) {
        let arrival = instance.borrow().arrive_at_mirror(call.context);
        mirror::reads::confirm(instance, arrival, call.interrupt).await;
        let state = &mut *instance.borrow_mut();
        if let Some(result) = state.try_mirror_read(statement, arrival, rows) {
            state.env.collector.record_statement(state.env.now.mono, arrival.time, None, false);
            record_local_statement(&mut state.env, call);
            let complete =
                |tag: CommandTag| CommandCompletion { tag: tag.into(), notices: Vec::new() };
            return Outcome { result: result.map(complete), barrier: None };
        }
        // The session's next read must not see an older state than the leader shows this one.
        call.context.reads.ticket.set(None);
    }
    let (began, silent_until) = {
        let env = &instance.borrow().env;
        (env.now.mono, env.now.mono + env.config.times.leader_wait_timeout.min(KEEPALIVE_TIMEOUT))
    };
    let remote = RemoteCall { instance, call, effects, group };
    let result = match attempt(remote, silent_until, rows).await {
        Ok(Ok(output)) => Ok(complete(call, group, output)),
        Ok(Err(miss)) => {
            let outcome = dispatch::Outcome::of(group, miss);
            return boxed(|| resume(FirstAttempt { began, silent_until, outcome }, rows)).await;
        }
        Err(error) => Err(error),
    };
    conclude(instance, call, group, began, result)
}

/// Does what [`RemoteCall::execute`] does for a statement that neither streams nor commits. The
/// leader must respond or send a keepalive by `deadline`.
#[inline]
async fn attempt(
    remote: RemoteCall<'_>,
    deadline: Mono,
    rows: &mut dyn RowSink,
) -> Attempt<StatementOutput> {
    let RemoteCall { instance, call, group, .. } = remote;
    let request = remote.request(None, rows)?;
    let encoding = RowEncoding::of(&request.executions[0], call.prepared);
    let pending = PendingCall::to_leader(instance, group, RequestKind::Execute(request), deadline);
    match remote.reply(unless_interrupted(call.interrupt, pending).await, encoding, false)? {
        Ok(reply) => remote.accept(reply, rows).await,
        Err(miss) => Ok(Err(miss)),
    }
}

/// Records a read that has ended with this `result`.
fn conclude(
    instance: &InstanceHandle,
    call: &Call<'_>,
    group: GroupId,
    began: Mono,
    result: SqlResult<CommandCompletion>,
) -> Outcome {
    let state = &mut *instance.borrow_mut();
    state.record_forwarded(call, began);
    let State { env, replicas, .. } = state;
    let mut outcome = Outcome { result, barrier: None };
    env.collector.record_statement(env.now.mono, began, None, false);
    record_remote_statement(env, replicas, call, Route::One(group), &mut outcome);
    outcome
}
