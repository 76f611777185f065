//! The delivery of outcomes to participants, in bulk.
//!
//! No client waits for the second phase of a commit, so it need not cost a request per transaction.
//! The notices for a replica set queue up, and one request carries all those of a turn:
//!
//! ```text
//!   coordinator                                  participant
//!   End 7, End 8, Release 9 ───────────────────► applies them, and logs the outcomes
//!                           ◄─────────────────── done, once these entries have committed
//!   End 12, Delivered 7, Delivered 8 ──────────► may forget its records of 7 and 8
//! ```
//!
//! # Invariants
//!
//! - `Delivered` is sent only after every participant has acknowledged the `End`, and so has a
//!   durable outcome. A participant that forgot a commit earlier would report an abort.
//! - `End` and `Release` leave in the turn in which the transaction ends, so that they precede the
//!   next statement of its session.
//! - Any notice may be lost or repeated. [Recovery](super::in_doubt) replaces a lost one.

use std::time::Duration;

use basalt_base::{GroupId, LogIndex, SqlError, SqlResult, Timestamp, TransactionId};
use basalt_session::Transaction;
use basalt_shard::transactions::transaction_lost;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::HeldResponse;
use crate::context::transport::outcome_queues::Departure;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{OutcomeNotice, ResponseKind, ShardRequest};
use crate::services::rpc::client::call_shard;
use crate::services::wait;

/// The timeout for a request that delivers or queries the outcome of a prepared transaction.
pub const IN_DOUBT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest that a `Delivered` waits for other notices.
const DELIVERED_DELAY: Duration = Duration::from_millis(5);

/// The outcome of a transaction that has committed.
#[derive(Clone, Copy, Debug)]
pub struct CommitDecision {
    pub primary: GroupId,
    pub stamp: Timestamp,
    /// Whether the primary has logged it. Otherwise it follows from the final votes.
    pub is_logged: bool,
}

/// Sends the commit of `transaction` to all its participants in the background. Once they have
/// acknowledged it, those that keep a record of it are told that they can forget it.
pub fn commit(instance: &InstanceHandle, transaction: &Transaction, decision: CommitDecision) {
    let CommitDecision { primary, stamp, is_logged } = decision;
    let (id, mut receivers) = (transaction.id(), transaction.involved());
    let keepers = if is_logged {
        receivers.retain(|group| *group != primary);
        Vec::from_iter(Some(primary).filter(|primary| *primary != GroupId::RING))
    } else {
        transaction.participants().into_iter().map(|(group, _)| group).collect()
    };
    if receivers.is_empty() {
        return report_delivery(instance, id, keepers);
    }
    instance.borrow_mut().rpc.outcomes.expect(id, receivers.len(), keepers);
    let end = OutcomeNotice::End { transaction: id, commit: Some(stamp), is_early: !is_logged };
    for group in receivers {
        enqueue(instance, group, end, Departure::ThisTurn);
    }
}

/// Aborts `transaction` on all its participants, without waiting.
pub fn abort(instance: &InstanceHandle, transaction: &Transaction) {
    let end = OutcomeNotice::End { transaction: transaction.id(), commit: None, is_early: false };
    for group in transaction.involved() {
        enqueue(instance, group, end, Departure::ThisTurn);
    }
}

/// Aborts `transaction`, whose commit has failed with `error`, unless its session will do so once
/// the row locks have passed to its [replay](super::restart).
pub fn abort_after(instance: &InstanceHandle, transaction: &Transaction, error: &SqlError) {
    if !transaction.outlasts(error) {
        abort(instance, transaction);
    }
}

/// Has the other leaders discard the state of a committed transaction that has neither written nor
/// locked anything.
pub fn release(instance: &InstanceHandle, transaction: &Transaction) {
    let release = OutcomeNotice::Release { transaction: transaction.id() };
    for group in transaction.involved() {
        if !instance.borrow().serves_group(group) {
            enqueue(instance, group, release, Departure::ThisTurn);
        }
    }
}

fn report_delivery(instance: &InstanceHandle, transaction: TransactionId, keepers: Vec<GroupId>) {
    for group in keepers {
        enqueue(instance, group, OutcomeNotice::Delivered { transaction }, Departure::Delayed);
    }
}

fn enqueue(instance: &InstanceHandle, group: GroupId, notice: OutcomeNotice, departure: Departure) {
    let state = &mut *instance.borrow_mut();
    if !state.rpc.outcomes.push(group, notice, departure) {
        return;
    }
    let instance = instance.clone();
    match departure {
        Departure::ThisTurn => state.spawn_release(send_queued(instance, group)),
        Departure::Delayed => {
            state.env.spawner.spawn(async move {
                wait::pause_for(&instance, DELIVERED_DELAY).await;
                wait::boxed(|| send_queued(instance, group)).await;
            });
        }
    }
}

/// Sends the notices that are queued for `group`, and counts its acknowledgments of commits.
async fn send_queued(instance: InstanceHandle, group: GroupId) {
    let notices = instance.borrow_mut().rpc.outcomes.take(group);
    let deliver = async |notices: &[OutcomeNotice]| {
        let is_acknowledged = send(&instance, group, notices.to_vec()).await;
        for notice in notices {
            let OutcomeNotice::End { transaction, commit: Some(_), .. } = *notice else { continue };
            if !is_acknowledged {
                instance.borrow_mut().rpc.outcomes.abandon(transaction);
                continue;
            }
            let keepers = instance.borrow_mut().rpc.outcomes.acknowledge(transaction);
            report_delivery(&instance, transaction, keepers.unwrap_or_default());
        }
    };
    wait::join(notices.chunks(OutcomeNotice::LIST_MAX).map(deliver)).await;
}

/// Sends `notices` to the leader of `group`, and returns whether it has made them durable.
pub async fn send(instance: &InstanceHandle, group: GroupId, notices: Vec<OutcomeNotice>) -> bool {
    let deadline = instance.borrow().env.now.mono + IN_DOUBT_TIMEOUT;
    let outcome = call_shard(instance, group, ShardRequest::Outcomes(notices), deadline).await;
    matches!(outcome, RpcOutcome::Response(ResponseKind::Done))
}

/// Applies `notices` on the leader of a participant, and returns the response, which waits until
/// their entries have committed. No client waits for that, so the entries start no sync.
pub fn handle(state: &mut State, notices: &[OutcomeNotice]) -> HeldResponse {
    let Some(shard) = &state.replicas.shard else {
        return ResponseKind::Failed(transaction_lost()).into();
    };
    let (first, awaited) = (LogIndex(shard.group.last_index().0 + 1), shard.last_awaited);
    let response = match apply(state, notices) {
        Ok(index) => wait::hold(state, index, ResponseKind::Done),
        Err(error) => return ResponseKind::Failed(error).into(),
    };
    let shard = state.replicas.shard.as_mut().expect("the replica has applied the notices");
    shard.last_awaited = awaited;
    state.replication.persistence.defer(first..=shard.group.last_index(), state.env.now.mono);
    response
}

/// Applies `notices`, and returns the log index that must commit before they are acknowledged.
///
/// # Errors
/// `40001` if this instance may not serve. Some of the notices may have been applied.
fn apply(state: &mut State, notices: &[OutcomeNotice]) -> SqlResult<Option<LogIndex>> {
    let mut last = None;
    for notice in notices {
        match *notice {
            OutcomeNotice::End { transaction, commit, is_early } => {
                last = last.max(state.apply_outcome(transaction, commit, is_early)?);
            }
            OutcomeNotice::Release { transaction } => state.transactions.close(transaction),
            OutcomeNotice::Delivered { transaction } => {
                if state.replicas.has_committed(transaction)
                    && let Some(leader) = state.replicas.current_leader_state_mut()
                {
                    leader.two_phase.decisions.delivered(state.env.now.mono, transaction);
                }
            }
        }
    }
    if notices.len() > 1 {
        basalt_runtime::sometimes!("transaction: several outcomes arrive in one request");
    }
    Ok(last)
}
