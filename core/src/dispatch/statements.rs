//! The handler of the statements that other instances forward.
//!
//! Every request is admitted by the same rule, and gets its sessions and plans in the same way.
//! Only then does its [`ExecutionMode`] matter.

use basalt_session::Interrupt;
use basalt_shard::txn::receipts::WriteId;

use crate::call::{in_block, routed};
use crate::engine::batch;
use crate::message::{ExecutionMode, ForwardedRequest, ResponseKind};
use crate::query::forward::guest_session::resolve_all;
use crate::query::forward::guest_statement::{self, Progress};
use crate::state::{InstanceHandle, State};
use crate::txn::commit::forwarded_write::reject_outdated_write;
use crate::txn::reads::follower_read_index::catch_up_with_catalog;
use crate::wait::boxed;

/// Returns whether this instance is the leader or follower that `request` is meant for.
#[inline]
pub(super) fn accepts(state: &State, request: &ForwardedRequest) -> bool {
    if request.is_for_follower() {
        return state.follows_group(request.group);
    }
    state.serves_group(request.group)
        && !basalt_runtime::buggify!("serve: spurious NotLeader response")
}

/// Starts `request` if [`serve`] would start it without waiting. Otherwise returns `None`, and
/// leaves any refusal to the general path. `id` identifies an autocommit write in the log.
#[inline]
pub(super) fn try_start(
    instance: &InstanceHandle,
    request: &ForwardedRequest,
    id: Option<WriteId>,
) -> Option<Progress> {
    let is_outdated = |id| reject_outdated_write(&instance.borrow().replicas, id).is_some();
    if !matches!(request.mode, ExecutionMode::Single)
        || !accepts(&instance.borrow(), request)
        || id.is_some_and(is_outdated)
        || basalt_runtime::buggify!("serve: a statement starts in a task")
    {
        return None;
    }
    guest_statement::try_start(instance, &request.statements[0], id)
}

/// Executes `request`, which this instance [`accepts`], and returns its response. `id` identifies
/// an autocommit write in the log.
pub(super) async fn serve(
    instance: &InstanceHandle,
    request: &ForwardedRequest,
    id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    // Planning would wait for the catalog as long as for a leader, although another replica can
    // serve a follower's read.
    if request.is_for_follower() && !boxed(|| catch_up_with_catalog(instance, interrupt)).await {
        return interrupt
            .check()
            .map_or_else(ResponseKind::Failed, |()| ResponseKind::NotLeader(None));
    }
    let mut statements = match resolve_all(instance, request, interrupt).await {
        Ok(statements) => statements,
        Err(error) => return ResponseKind::Failed(error),
    };
    let arguments = match &request.mode {
        ExecutionMode::Batch(_) => {
            return boxed(|| batch::serve(instance, request, statements, id, interrupt)).await;
        }
        ExecutionMode::Single => None,
        ExecutionMode::Routine { arguments } => Some(arguments.clone()),
    };
    let (forwarded, resolved) = (&request.statements[0], statements.remove(0));
    match (arguments, id) {
        (None, _) => {
            let id = id.filter(|_| !request.is_for_follower());
            boxed(|| guest_statement::run(instance, forwarded, resolved, id, interrupt)).await
        }
        (Some(arguments), Some(id)) => {
            boxed(|| routed::serve(instance, resolved, arguments, id, interrupt)).await
        }
        (Some(arguments), None) if forwarded.transaction.is_some() => {
            boxed(|| in_block::serve(instance, resolved, arguments, interrupt)).await
        }
        (Some(_), None) => ResponseKind::NotLeader(None),
    }
}
