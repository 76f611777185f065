//! The commit of a [batch](super::batch) that is a whole transaction, in the batch's own round
//! trip.
//!
//! Each share carries the request for a [final vote](crate::transactions::txn::commit::one_round):
//!
//! ```text
//!   separately   run A, B, C ─► prepare A, B, C ─► reply
//!   together     run and prepare A, B, C ─► reply
//! ```
//! The transaction may have committed before its caller has seen a result, so nothing that the
//! caller does afterward may be able to fail. A prepared share also cannot return to a savepoint.
//! The batch therefore runs in a transaction of its own, and only if that of its session has done
//! nothing. If a share meets a lock or an error, all are aborted, and the statements run one by one
//! in the session's transaction.
//!
//! A share is a [forwarded write](crate::transactions::txn::commit::forwarded_write), whose ID has
//! the number of the transaction. Its results are logged with the prepare and survive a lost
//! response. It is never sent again in a later term, because the leader of an earlier one may have
//! reported that it has no vote.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{CatalogVersion, GroupId, SqlResult, SqlState};
use basalt_cluster::draft::concurrent_change;
use basalt_session::{BatchResult, CommandCompletion, Interrupt, Transaction, result_not_sent};
use basalt_shard::txn::receipts::WriteId;

use super::batch::{Batch, Share, may_write};
use crate::context::state::State;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::{
    End, Execute, Executed, Prepare, RequestKind, ResponseKind, Vote,
};
use crate::services::wait;
use crate::transactions::txn::commit::{coordinator, forget, forwarded_write, one_round};
use crate::transactions::txn::message::OneRoundOffer;

/// The maximum number of executions. More would rarely have results that fit in the log.
const EXECUTIONS_MAX: usize = 64;

/// Returns the request for final votes if `batch`, which nothing follows in its transaction, can
/// carry the commit.
pub(super) fn offer(batch: &Batch<'_>) -> Option<OneRoundOffer> {
    let (state, transaction) = (&*batch.instance.borrow(), batch.transaction);
    let is_possible = batch.calls.len() <= EXECUTIONS_MAX
        && transaction.is_unused()
        // At READ COMMITTED, each statement is validated on its own.
        && !transaction.is_read_committed()
        && batch.calls.iter().all(|(_, call)| !call.prepared.may_defer_keys());
    if !is_possible {
        return None;
    }
    let mut has_writes = BTreeMap::<GroupId, bool>::new();
    for (group, call) in &batch.calls {
        *has_writes.entry(*group).or_default() |= may_write(call);
    }
    if has_writes.values().any(|writes| !writes) {
        return None;
    }
    let writers: Vec<GroupId> = has_writes.into_keys().collect();
    one_round::offer(state, &writers, |state| check_definitions(state, batch))
}

/// The [check](coordinator::DefinitionCheck) of the definitions that `batch` and its caller use.
fn check_definitions(state: &State, batch: &Batch<'_>) -> SqlResult<Option<CatalogVersion>> {
    let current = state.replicas.committed_catalog(batch.context.database)?;
    let known = batch.transaction.definitions.borrow();
    let own = batch.calls.iter().map(|(_, call)| &call.prepared.access.relations.definition_reads);
    let mut all = own.chain(known.iter().map(|known| &known.reads));
    let hold = all.all(|reads| reads.hold_in(&current));
    hold.then_some(Some(current.version)).ok_or_else(concurrent_change)
}

/// Runs and commits the `shares` of `batch`. Returns `None` if they have been aborted.
///
/// # Errors
/// `08007` if the outcome or a result is unknown, or the error of an interrupt.
pub(super) async fn commit(
    batch: &Batch<'_>,
    shares: BTreeMap<GroupId, Share>,
    offer: OneRoundOffer,
) -> SqlResult<Option<Vec<SqlResult<BatchResult>>>> {
    let Batch { instance, interrupt, .. } = *batch;
    interrupt.check()?;
    let (transaction, own, deadline) = {
        let state = &mut *instance.borrow_mut();
        let id = state.transactions.begin(state.env.instance_id());
        let transaction = Transaction::begin(id, batch.transaction.began());
        (transaction, state.replicas.own_group(), state.env.leader_wait_deadline())
    };
    let primary = if offer.writers.contains(&own) { own } else { offer.writers[0] };
    let requests = add_prepares(batch, &transaction, shares, primary, &offer);
    let (mut votes, mut responses) = (Vec::new(), BTreeMap::new());
    let send = async |(id, share): (_, Arc<Execute>)| (share.group, send(batch, id, share).await);
    for (group, (vote, response)) in wait::join(requests.into_iter().map(send)).await {
        votes.push((group, vote));
        responses.extend(response.map(|response| (group, response.outputs.into_iter())));
    }
    let votes = one_round::collect_votes(&transaction, votes);
    let check = &|state: &State| check_definitions(state, batch);
    let done = coordinator::follow_votes(
        instance,
        &transaction,
        primary,
        votes,
        deadline,
        check,
        interrupt,
    )
    .await;
    instance.borrow_mut().monitor.record_commit_reply(transaction.id(), done.as_ref().err());
    forget(instance, &transaction);
    match done {
        Ok(()) => basalt_runtime::sometimes!("batch: commits in its own round trip"),
        Err(error) if error.state == SqlState::TransactionResolutionUnknown => return Err(error),
        Err(_) => {
            basalt_runtime::sometimes!("batch: its commit is aborted");
            return interrupt.check().map(|()| None);
        }
    }
    batch.transaction.has_committed_early.set(true);
    let mut results = Vec::with_capacity(batch.calls.len());
    for (group, call) in &batch.calls {
        let lost =
            || outcome_unknown().with_detail("The transaction committed, but its result was lost.");
        let output = responses.get_mut(group).and_then(Iterator::next).ok_or_else(lost)?;
        let result = batch.read_output(*group, call, &output).and_then(|rows| {
            let completion = CommandCompletion { tag: output.tag.into(), notices: output.notices };
            batch.count(*group, call, rows, completion)
        });
        results.push(Ok(result.map_err(|error| result_not_sent(&error))?));
    }
    Ok(Some(results))
}

/// Records the executions of `batch` in the new `transaction` as if they had succeeded, and returns
/// the `shares` with their prepares and the IDs under which to send them.
fn add_prepares(
    batch: &Batch<'_>,
    transaction: &Transaction,
    shares: BTreeMap<GroupId, Share>,
    primary: GroupId,
    offer: &OneRoundOffer,
) -> Vec<(WriteId, Arc<Execute>)> {
    transaction.begin_statement();
    transaction.next_attempt();
    let count = shares.len();
    let request = |(group, share)| batch.request(group, share, count, transaction.progress(group));
    let requests: Vec<Execute> = shares.into_iter().map(request).collect();
    for (group, call) in &batch.calls {
        transaction.advance(*group, may_write(call), None);
    }
    let with_prepare = |request: Execute| {
        let progress = transaction.progress(request.group);
        let prepare = Prepare { transaction: progress, primary, offer: offer.clone() };
        let id =
            forwarded_write::write_id(&batch.instance.borrow(), request.group, transaction.id());
        (id, Arc::new(Execute { prepare: Some(Box::new(prepare)), ..request }))
    };
    requests.into_iter().map(with_prepare).collect()
}

/// Sends `share` to the leader of its replica set as the write `id`. Returns the leader's vote, and
/// the results of the statements or `None` if they are unknown. The results can be known without
/// the vote, because the log stores only the results.
async fn send(
    batch: &Batch<'_>,
    id: WriteId,
    share: Arc<Execute>,
) -> (RpcOutcome, Option<Box<Executed>>) {
    let (instance, group) = (batch.instance, share.group);
    let outcome = if instance.borrow().serves_group(group) {
        batch.serve_locally(share, Some(id)).await
    } else {
        let deadline = instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT;
        // An interrupt cannot stop this step, because it may already have committed.
        let (request, never) = (RequestKind::Execute(share), Interrupt::default());
        let outcome = forwarded_write::call_as(instance, group, id, request, deadline, &never);
        outcome.await.unwrap_or(RpcOutcome::Unknown)
    };
    let executed = match outcome {
        RpcOutcome::Response(ResponseKind::Executed(executed)) => executed,
        RpcOutcome::Response(ResponseKind::NotLeader(_) | ResponseKind::LogPosition { .. }) => {
            return (RpcOutcome::NotExecuted, None);
        }
        outcome => return (outcome, None),
    };
    // A share that has not run to its end has not been prepared either.
    let End::Voted { vote, committed } = executed.end else {
        return (RpcOutcome::NotExecuted, None);
    };
    instance.borrow_mut().txn.advance_log_position(group, id.term, committed);
    let vote = vote.map(|vote| match vote {
        Vote::Final(timestamp) => ResponseKind::FinalVote(timestamp),
        Vote::Conditional { has_read, clock, changes } => {
            ResponseKind::Prepared { has_read, clock, changes }
        }
    });
    (vote.map_or(RpcOutcome::Unknown, RpcOutcome::Response), Some(executed))
}
