//! Exactly-once execution of an autocommit write or a `COMMIT` that is forwarded to a leader.
//!
//! The sender gives each attempt a [`WriteId`], which the leader logs with the rows and the
//! response. If the response is lost, the sender asks the current leader for it:
//!
//! ```text
//!   sender                    leader of term 4         leader of term 5
//!   Write{id, term 4} ──────► logs the rows and a receipt, then fails
//!   WriteOutcome{id} ────────────────────────────────► applies its whole log
//!                    ◄──────────────────────────────── the logged response, or "not executed"
//! ```
//! This adds no message and no log entry to a write. The exception is a sender outside the replica
//! set, which needs one round trip to learn the log position in a new term, and another whenever
//! its position has become too old. See [`basalt_shard::txn::receipts`] for the safety argument.

use basalt_base::{GroupId, LogIndex, SqlState, Term, TransactionId};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::txn::receipts::{WriteId, WriteOutcome};
use bytes::Bytes;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait::{self, unless_interrupted};

/// The number of entries by which a write's log position may trail the commit index. Replicas
/// remember about twice as many receipts, so that they can still prove that the write is absent.
const POSITION_LAG_MAX: u64 = 16_384;
/// The maximum size of a result that is logged, in bytes.
pub const LOGGED_BYTES_MAX: usize = 4 << 10;

/// Sends `request`, which commits writes, to the leader of `group`, and looks up its outcome if the
/// response is lost. The response [`ResponseKind::LogPosition`] means that the request was not
/// executed and can be sent again at once. Returns `None` if the outcome remains unknown, because
/// `interrupt` was raised or no leader could be reached.
pub async fn call(
    instance: &InstanceHandle,
    group: GroupId,
    request: RequestKind,
    deadline: Mono,
    interrupt: &Interrupt,
) -> Option<RpcOutcome> {
    let id = {
        let state = &mut *instance.borrow_mut();
        let attempt = state.transactions.next_id(state.env.instance_id());
        write_id(state, group, attempt)
    };
    call_as(instance, group, id, request, deadline, interrupt).await
}

/// Like [`call`], for a write that already has its `id`.
pub async fn call_as(
    instance: &InstanceHandle,
    group: GroupId,
    id: WriteId,
    request: RequestKind,
    deadline: Mono,
    interrupt: &Interrupt,
) -> Option<RpcOutcome> {
    let request = RequestKind::Write { group, id, request: Box::new(request) };
    let mut outcome =
        client::call_leader_interruptible(instance, group, request, deadline, interrupt).await?;
    if is_in_doubt(&outcome) {
        let lookup = wait::boxed(|| look_up(instance, group, id));
        let response = unless_interrupted(interrupt, lookup).await??;
        outcome = RpcOutcome::Response(response);
    }
    if let RpcOutcome::Response(ResponseKind::LogPosition { term, committed }) = outcome {
        instance.borrow_mut().txn.log_positions.insert(group, (term, committed));
    }
    Some(outcome)
}

fn is_in_doubt(outcome: &RpcOutcome) -> bool {
    match outcome {
        RpcOutcome::Unknown => true,
        RpcOutcome::Response(ResponseKind::Failed(error)) => {
            error.state == SqlState::TransactionResolutionUnknown
        }
        _ => false,
    }
}

/// Asks the leader of `group` for the outcome of the write `id`. Returns `None` if no leader
/// responds within the leader wait timeout.
async fn look_up(instance: &InstanceHandle, group: GroupId, id: WriteId) -> Option<ResponseKind> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        let request = RequestKind::WriteOutcome { group, id };
        match client::call_leader(instance, group, request, deadline).await {
            RpcOutcome::Response(response) => return Some(response),
            RpcOutcome::NotExecuted => return None,
            RpcOutcome::Unknown => wait::pause(instance).await,
        }
    }
}

/// Returns the response that the write `id` had or would have had, as the leader of its replica
/// set. If the write has not committed, ensures that it never does.
pub async fn report_outcome(
    instance: &InstanceHandle,
    id: WriteId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let (term, last, deadline) = {
        let state = &mut *instance.borrow_mut();
        let deadline = state.env.leader_wait_deadline();
        let Some(shard) = &mut state.replicas.shard else { return ResponseKind::NotLeader(None) };
        let Some(term) = shard.leader_term().filter(|term| *term >= id.term) else {
            return ResponseKind::NotLeader(None);
        };
        if term == id.term && !shard.receipts.fence(id) {
            return ResponseKind::Failed(outcome_unknown());
        }
        (term, shard.group.last_index(), deadline)
    };
    loop {
        {
            let state = instance.borrow();
            let is_waiting = state.env.now.mono < deadline && interrupt.reason().is_none();
            let shard =
                state.replicas.shard.as_ref().filter(|shard| shard.leader_term() == Some(term));
            let Some(shard) = shard.filter(|_| is_waiting) else {
                return ResponseKind::NotLeader(None);
            };
            if shard.applied >= last {
                return response_for(shard.receipts.outcome(id), term, last);
            }
        }
        let is_behind = move |state: &State| {
            let shard = state.replicas.shard.as_ref();
            shard.is_some_and(|shard| shard.leader_term() == Some(term) && shard.applied < last)
        };
        wait::for_release(instance, deadline, is_behind).await;
    }
}

/// Converts the outcome of a write to its response. `term` and `committed` are the leader's log
/// position, with which the sender can retry.
fn response_for(outcome: WriteOutcome<'_>, term: Term, committed: LogIndex) -> ResponseKind {
    match outcome {
        WriteOutcome::Committed(response) => {
            basalt_runtime::sometimes!("forwarded write: lost response is found in the log");
            ResponseKind::decode(Bytes::copy_from_slice(response))
                .unwrap_or_else(|_| ResponseKind::Failed(outcome_unknown()))
        }
        WriteOutcome::Absent => {
            basalt_runtime::sometimes!("forwarded write: retried because it is not in the log");
            ResponseKind::LogPosition { term, committed }
        }
        WriteOutcome::Unknown => ResponseKind::Failed(outcome_unknown()),
    }
}

/// Returns the response that rejects the write `id` if it names another term than this leader's or
/// a log position that is too old.
pub fn reject_outdated_write(replicas: &Replicas, id: WriteId) -> Option<ResponseKind> {
    let group = &replicas.shard.as_ref()?.group;
    let (term, committed) = (group.term(), group.committed());
    let is_outdated = id.term != term || committed.0.saturating_sub(id.after.0) > POSITION_LAG_MAX;
    is_outdated.then_some(ResponseKind::LogPosition { term, committed })
}

/// Returns the id of the `attempt` to forward a write to the leader of `group`. Its term is one in
/// which a leader has already been elected, so no later response can come from an earlier term.
pub fn write_id(state: &State, group: GroupId, attempt: TransactionId) -> WriteId {
    let member = state.replicas.group(group).filter(|member| member.leader().is_some());
    let local = member.map(|member| (member.term(), member.committed()));
    let reported = state.txn.log_positions.get(&group).copied();
    let (term, after) = local.max(reported).unwrap_or_default();
    WriteId { attempt, term, after }
}
