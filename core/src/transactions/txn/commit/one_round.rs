//! The commit of a distributed transaction in one round of replication.
//!
//! Two-phase commit needs its second round because reads are validated after the prepares. If a
//! participant has written every row that it has read, and can log its locks on all others, its
//! prepare record protects them, and its vote is [final](basalt_shard::txn::ledger::FinalVote). A
//! transaction has committed as soon as the final votes of all participants are durable:
//!
//! ```text
//!   client      coordinator         primary               other writer
//!   COMMIT ───► prepare ──────────► Prepare, final ──┐    Prepare, final ──┐
//!   ◄── done ───────────◄────────────────────────────┴─────────────────────┘
//!               end ──────────────► End, commit           End, commit
//! ```
//!
//! The stamp is the highest timestamp in the votes, so recovery computes the same one. If a vote is
//! not final, the commit continues with the validation and the primary's decision.
//!
//! A transaction whose votes can all be final must not be aborted. A coordinator that has lost a
//! vote asks the primary, and so does a participant that times out. The primary asks for the other
//! votes. A participant without one discards its state of the transaction, and so can never prepare
//! it. One that commits before the primary remembers that until the primary has committed too.
//!
//! A request that both opens and prepares a transaction needs no such state. It must be a
//! [forwarded write](super::forwarded_write) instead, in a term that the coordinator knew before it
//! sent any request, and a participant without a vote [fences](fence) the transaction in its term.
//!
//! This resembles the parallel commits of CockroachDB (Taft et al., SIGMOD 2020, section 3.1.2).
//! Its price is that rows in doubt wait for any participant that is down, not only for the primary.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{
    CatalogVersion, GroupId, LogIndex, SqlError, SqlResult, SqlState, Timestamp, TransactionId,
};
use basalt_cluster::feed_position::{FINAL_VOTE_CHANGES_MAX, room_for};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::{Transactions, transaction_lost};
use basalt_shard::txn::ledger::{FinalVote, SHARED_LOCKS_SINCE, SharedLock, TwoPhaseRecord};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::RowWrite;

use super::gates::{PrepareRound, is_delayed};
use super::unsent_writes::UnsentWrites;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait::{self, respond_when_committed};
use crate::transactions::txn::message::OneRoundOffer;

/// How long a primary waits for the other votes before it lets its caller ask again.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// The result of asking all participants for final votes.
#[derive(Debug, PartialEq, Eq)]
pub enum Votes {
    /// The transaction has committed with this stamp.
    Final(Timestamp),
    /// All have prepared, but the primary must decide. The reads on these participants must be
    /// validated first.
    Conditional(Vec<GroupId>),
    /// The transaction cannot have committed, and must abort.
    Refused(SqlError),
    /// The missing votes may be final too.
    Incomplete,
}

/// Returns the request for final votes from `writers`, which are all participants of a transaction,
/// or `None` if it needs a decision or none at all. `check` validates its definitions.
pub fn offer(
    state: &State,
    writers: &[GroupId],
    check: impl FnOnce(&State) -> SqlResult<Option<CatalogVersion>>,
) -> Option<OneRoundOffer> {
    if writers.len() < 2 {
        return None;
    }
    let catalog =
        check(state).ok().filter(|catalog| !state.replicas.has_newer_catalog(*catalog))?;
    Some(OneRoundOffer { writers: writers.to_vec(), catalog })
}

/// Prepares `transaction` on all writers of `offer` at once. The `deadline` moves while a writer
/// waits for a large commit, and only then can `interrupt` end the step.
pub async fn prepare(
    instance: &InstanceHandle,
    transaction: &Transaction,
    primary: GroupId,
    offer: &OneRoundOffer,
    unsent: &UnsentWrites,
    deadline: &mut Mono,
    interrupt: &Interrupt,
) -> Votes {
    assert!(offer.writers.contains(&primary), "the primary participant is not a writer");
    let first = *deadline;
    let prepare = async |group: &GroupId| {
        let (progress, offer) = (transaction.progress(*group), Some(offer.clone()));
        let request = ShardRequest::Prepare { transaction: progress, primary, offer };
        (*group, call_shard(instance, *group, unsent.attach_to(*group, request), first).await)
    };
    let mut votes = wait::join(offer.writers.iter().map(prepare)).await;
    if votes.iter().any(is_delayed) {
        let offer = Some(offer);
        let round =
            PrepareRound { instance, transaction, primary, offer, prepared: &[], interrupt };
        *deadline = wait::boxed(|| round.repeat_delayed(&mut votes)).await;
    }
    collect_votes(transaction, votes)
}

/// Records the `votes` of all writers in `transaction`, and [counts](count_votes) them.
pub fn collect_votes(transaction: &Transaction, votes: Vec<(GroupId, RpcOutcome)>) -> Votes {
    for (_, vote) in &votes {
        match *vote {
            RpcOutcome::Response(ResponseKind::FinalVote(clock)) => {
                observe_vote(transaction, clock, FINAL_VOTE_CHANGES_MAX);
            }
            RpcOutcome::Response(ResponseKind::Prepared { clock, changes, .. }) => {
                observe_vote(transaction, clock, changes);
            }
            _ => {}
        }
    }
    count_votes(votes)
}

/// Records a participant's vote with its `clock` and its number of `changes`, from which the
/// primary derives the stamp of `transaction` unless all votes are final.
pub fn observe_vote(transaction: &Transaction, clock: Timestamp, changes: u64) {
    transaction.observe_clock(clock);
    if changes > 0 {
        transaction.leave_room(room_for(changes));
    }
}

/// Combines the writers' responses to a prepare request into one result.
pub fn count_votes(votes: Vec<(GroupId, RpcOutcome)>) -> Votes {
    assert!(!votes.is_empty(), "a transaction without votes would count as committed");
    let (mut stamp, mut readers) = (Timestamp(0), Vec::new());
    let (mut is_final, mut is_complete) = (true, true);
    for (group, vote) in votes {
        match vote {
            RpcOutcome::Response(ResponseKind::FinalVote(timestamp)) => {
                stamp = stamp.max(timestamp)
            }
            RpcOutcome::Response(ResponseKind::Prepared { has_read, .. }) => {
                is_final = false;
                readers.extend(has_read.then_some(group));
            }
            RpcOutcome::Response(ResponseKind::Failed(error))
                if error.state != SqlState::TransactionResolutionUnknown =>
            {
                return Votes::Refused(error);
            }
            RpcOutcome::NotExecuted => return Votes::Refused(outcome_to_error(vote)),
            _ => is_complete = false,
        }
    }
    match (is_final, is_complete) {
        (true, true) => Votes::Final(stamp),
        (true, false) => Votes::Incomplete,
        (false, true) => Votes::Conditional(readers),
        (false, false) => Votes::Refused(transaction_lost()),
    }
}

/// The outcome of a transaction, as the votes of its participants determine it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveredOutcome {
    /// The transaction has committed with this stamp.
    Committed(Timestamp),
    Aborted,
    /// A participant has not answered.
    InDoubt,
}

/// Asks the other participants of the transaction `id` for their votes, on the primary that has
/// given the final vote `own`.
pub async fn recover(
    instance: &InstanceHandle,
    id: TransactionId,
    own: FinalVote,
) -> RecoveredOutcome {
    basalt_runtime::sometimes!("transaction: the primary asks for final votes");
    let (primary, deadline) = {
        let state = instance.borrow();
        (state.replicas.own_group(), state.env.now.mono + QUERY_TIMEOUT)
    };
    let query = async |group: &GroupId| {
        // A replica set is not removed while it has a vote, unless it has lost its data.
        if instance.borrow().replicas.is_group_removed(*group) {
            return RpcOutcome::Response(ResponseKind::Failed(transaction_lost()));
        }
        call_shard(instance, *group, ShardRequest::QueryVote { transaction: id }, deadline).await
    };
    let others = own.writers.iter().filter(|group| **group != primary);
    let (mut stamp, mut is_refused, mut is_complete) = (own.timestamp, false, true);
    for answer in wait::join(others.map(query)).await {
        match answer {
            // This outweighs the refusal of a replica set that has lost its vote with its data.
            RpcOutcome::Response(ResponseKind::Stamp(stamp)) => {
                return RecoveredOutcome::Committed(stamp);
            }
            RpcOutcome::Response(ResponseKind::FinalVote(timestamp)) => {
                stamp = stamp.max(timestamp)
            }
            RpcOutcome::Response(ResponseKind::Failed(_)) => is_refused = true,
            _ => is_complete = false,
        }
    }
    match (is_refused, is_complete) {
        (true, _) => RecoveredOutcome::Aborted,
        (false, true) => RecoveredOutcome::Committed(stamp),
        (false, false) => RecoveredOutcome::InDoubt,
    }
}

/// Responds to [`ShardRequest::QueryVote`] for the transaction `id`.
pub async fn report_vote(instance: &InstanceHandle, id: TransactionId) -> ResponseKind {
    let (response, index) = {
        let state = &mut *instance.borrow_mut();
        let Some(shard) = state.replicas.shard.as_ref().filter(|_| state.is_shard_leader()) else {
            return ResponseKind::NotLeader(None);
        };
        let refusal = || ResponseKind::Failed(transaction_lost());
        let response = match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Committed { stamp, .. }) => ResponseKind::Stamp(*stamp),
            Some(TwoPhaseRecord::Prepared(prepared)) => (prepared.final_vote.as_ref())
                .map_or_else(refusal, |vote| ResponseKind::FinalVote(vote.timestamp)),
            None => {
                fence(state, id);
                refusal()
            }
        };
        (response, state.replicas.last_uncommitted_index())
    };
    respond_when_committed(instance, index, response).await
}

/// Ensures that a request that is still on its way to this leader cannot prepare the transaction
/// `id`.
pub fn fence(state: &mut State, id: TransactionId) {
    state.transactions.close(id);
    if let Some(shard) = &mut state.replicas.shard
        && let Some(term) = shard.leader_term()
    {
        // If too many are fenced already, no transaction can prepare with its first request.
        shard.receipts.fence(WriteId { attempt: id, term, after: LogIndex(0) });
    }
}

/// Returns the locks that the prepare entry of the transaction `id` must log beside its `writes` to
/// protect all rows that it depends on. Returns `None` if no entry can, so that the vote is not
/// final.
pub fn locks_for_final_vote(
    replicas: &Replicas,
    transactions: &Transactions,
    id: TransactionId,
    writes: &[RowWrite],
) -> Option<Vec<SharedLock>> {
    let written: BTreeSet<_> = writes.iter().map(|w| (w.table, &w.key[..])).collect();
    let is_written = |table, key: &[u8]| written.contains(&(table, key));
    if !transactions.reads_of(id).all(|(reads, _)| reads.reads_only_keys(is_written)) {
        return None;
    }
    let locks = transactions.locks_to_log(id, is_written)?;
    (locks.is_empty() || replicas.cluster_format() >= SHARED_LOCKS_SINCE).then_some(locks)
}

/// Returns whether the vote of this leader for the transaction `id` is likely to be final.
pub fn expects_final_vote(
    replicas: &Replicas,
    transactions: &Transactions,
    id: TransactionId,
    unsent: &UnsentWrites,
) -> bool {
    unsent.only_writes(replicas.own_group()).is_some_and(|mut writes| {
        writes.extend(transactions.writes_of(id).into_iter().flat_map(|of| of.newest_writes()));
        locks_for_final_vote(replicas, transactions, id, &writes).is_some()
    })
}
