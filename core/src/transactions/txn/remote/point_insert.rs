//! The commit of an autocommit `INSERT` of one row in a single round trip, although its keys and
//! parents are on several replica sets.
//!
//! The coordinator [assumes](crate::statements::query::distributed::blind_insert) that the keys are
//! new and that the parents exist. Each participant checks its share of those assumptions, and
//! gives a [final vote](crate::transactions::txn::commit::one_round) in the same turn:
//!
//! ```text
//!   coordinator ─┬► row's set      the key is absent: prepare the row
//!                ├► entry's set    the unique value is absent: prepare the index entry
//!                └► parent's set   the parent exists: prepare a shared lock on it
//! ```
//!
//! The prepare entry protects each assumption until the outcome: an absent key by the write to it,
//! and a parent by the logged lock. A participant that finds an assumption false, or would have to
//! wait, refuses. The transaction then aborts, and the statement takes the general path, which also
//! produces its error.
//!
//! A share opens and prepares its transaction, so it is valid in only one term, and a leader that
//! has reported no vote rejects it. It is sent at most once, so that a refusal is final too.

use std::collections::BTreeMap;

use basalt_base::{
    CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionProgress,
};
use basalt_plan::RowLock;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::{row_locked, transaction_lost};
use basalt_types::RowWrite;

use super::apply::{is_row_available, lock_requests};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::HeldResponse;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind, ShardRequest};
use crate::services::rpc::client::call_leader_once;
use crate::services::wait;
use crate::transactions::txn::commit::coordinator::{DefinitionCheck, follow_votes};
use crate::transactions::txn::commit::forget;
use crate::transactions::txn::commit::forwarded_write::write_id;
use crate::transactions::txn::commit::one_round::{self, Votes};
use crate::transactions::txn::commit::participant::prepare_at_once;
use crate::transactions::txn::message::{ApplyBatch, InsertShare, RowLocator};
use crate::transactions::txn::open_transactions::stored_table;

/// An insert that has been evaluated without reading a row.
#[derive(Debug, Default)]
pub struct Insert {
    /// The version of each table that it writes or references.
    pub versions: Vec<(TableId, CatalogVersion)>,
    pub by_group: BTreeMap<GroupId, InsertedRows>,
}

/// The rows of an [`Insert`] on one replica set.
#[derive(Clone, Debug, Default)]
pub struct InsertedRows {
    pub parents: Vec<RowLocator>,
    pub writes: Vec<RowWrite>,
}

/// The request for each participant of an [`Insert`].
type Shares = Vec<(GroupId, Box<InsertShare>)>;

/// The result of an attempt to commit an [`Insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertOutcome {
    Committed,
    /// The transaction has aborted, and the statement must take the general path.
    Refused,
    /// The transaction has aborted because a leader has a term that this instance knows only now.
    StaleTerm,
}

/// Tries to commit `insert`, which has rows on several replica sets. `check` validates its
/// definitions.
///
/// # Errors
/// `08007` if the outcome is unknown.
pub async fn commit(
    instance: &InstanceHandle,
    insert: &Insert,
    check: DefinitionCheck<'_>,
    interrupt: &Interrupt,
) -> SqlResult<InsertOutcome> {
    let Some((transaction, shares)) = begin(&mut instance.borrow_mut(), insert, check) else {
        return Ok(InsertOutcome::Refused);
    };
    let (primary, deadline) = (shares[0].1.primary, instance.borrow().env.leader_wait_deadline());
    // An interrupt must not drop this step, because it may already have committed.
    let send = async |(group, share)| (group, send(instance, group, share).await);
    let mut votes = wait::join(shares.into_iter().map(send)).await;
    let mut refusal = InsertOutcome::Refused;
    for (group, vote) in &mut votes {
        match *vote {
            RpcOutcome::Response(ResponseKind::LogPosition { term, committed }) => {
                instance.borrow_mut().txn.advance_log_position(*group, term, committed);
                (*vote, refusal) = (RpcOutcome::NotExecuted, InsertOutcome::StaleTerm);
            }
            RpcOutcome::Response(ResponseKind::NotLeader(_)) => *vote = RpcOutcome::NotExecuted,
            _ => {}
        }
    }
    let votes = match one_round::collect_votes(&transaction, votes) {
        // The participants have recorded no reads, so a second round could validate nothing.
        Votes::Conditional(_) => Votes::Refused(transaction_lost()),
        votes => votes,
    };
    let done =
        follow_votes(instance, &transaction, primary, votes, deadline, check, interrupt).await;
    instance.borrow_mut().monitor.record_commit_reply(transaction.id(), done.as_ref().err());
    forget(instance, &transaction);
    match done {
        Ok(()) => Ok(InsertOutcome::Committed),
        Err(error) if error.state == SqlState::TransactionResolutionUnknown => Err(error),
        Err(_) => Ok(refusal),
    }
}

/// Begins the transaction of `insert` as if it had run, and returns the request for each
/// participant. Returns `None` if their votes could not be final.
fn begin(
    state: &mut State,
    insert: &Insert,
    check: DefinitionCheck<'_>,
) -> Option<(Transaction, Shares)> {
    let groups: Vec<GroupId> = insert.by_group.keys().copied().collect();
    // The rows of the others would be in doubt for as long as a participant stays down.
    let is_down = |group: &GroupId| {
        state.replicas.is_down(*group) || state.rpc.is_replica_set_silent(&state.replicas, *group)
    };
    if groups.iter().any(is_down) {
        return None;
    }
    let offer = one_round::offer(state, &groups, check)?;
    let writers = insert.by_group.iter().filter(|(_, rows)| !rows.writes.is_empty());
    let own = state.replicas.own_group();
    let primary = writers.map(|(group, _)| *group).min_by_key(|group| *group != own)?;
    let id = state.transactions.begin(state.env.instance_id());
    let transaction = Transaction::begin(id, state.env.now.wall.since_2000());
    transaction.next_attempt();
    let share = |(group, rows): (&GroupId, &InsertedRows)| {
        let InsertedRows { parents, writes } = rows.clone();
        let (mode, orders) = (RowLock::KeyShare, Vec::new());
        let share = InsertShare {
            transaction: TransactionProgress {
                has_other_participants: true,
                ..transaction.progress(*group)
            },
            id: write_id(state, *group, id),
            versions: insert.versions.clone(),
            batch: ApplyBatch { locks: parents, mode, writes, orders, part: 0, is_last: true },
            primary,
            offer: offer.clone(),
        };
        (*group, Box::new(share))
    };
    let shares = insert.by_group.iter().map(share).collect();
    for group in groups {
        transaction.record_execution(group, true);
    }
    transaction.next_statement();
    Some((transaction, shares))
}

/// Sends `share` once to the leader of `group`, and returns its vote.
async fn send(instance: &InstanceHandle, group: GroupId, share: Box<InsertShare>) -> RpcOutcome {
    if instance.borrow().serves_group(group) {
        let held = vote(&mut instance.borrow_mut(), &share);
        return RpcOutcome::Response(held.release().await);
    }
    let deadline = instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT;
    let request = RequestKind::Shard { group, request: ShardRequest::Insert(share) };
    call_leader_once(instance, group, request, deadline).await
}

/// Checks and prepares `share` on the serving leader of its replica set, and returns the vote. A
/// refusal leaves no state behind.
pub fn vote(state: &mut State, share: &InsertShare) -> HeldResponse {
    let Some(shard) = state.replicas.shard.as_ref().filter(|_| state.is_shard_leader()) else {
        return ResponseKind::NotLeader(None).into();
    };
    let (id, term) = (share.transaction.id, shard.group.term());
    if share.id.term != term {
        return ResponseKind::LogPosition { term, committed: shard.group.committed() }.into();
    }
    if share.id.attempt != id || shard.ledger.transaction(id).is_some() {
        return ResponseKind::Failed(SqlError::internal("an insert is prepared twice")).into();
    }
    let vote = match shard.receipts.may_be_fenced(share.id) {
        true => Err(transaction_lost()),
        false => prepare(state, share),
    };
    if !state.replicas.has_prepared(id) {
        basalt_runtime::sometimes!("insert: a participant refuses its share");
        state.transactions.close(id);
    }
    vote.unwrap_or_else(|error| ResponseKind::Failed(error).into())
}

/// Does the work of [`vote`] for a share that is valid in this term.
fn prepare(state: &mut State, share: &InsertShare) -> SqlResult<HeldResponse> {
    let InsertShare { transaction: progress, ref batch, primary, ref offer, .. } = *share;
    let locks = lock_requests(&batch.locks, batch.mode);
    if state.admission().holds_for_successor(progress.id)
        || state.replicas.has_newer_catalog(offer.catalog)
        || !locks
            .iter()
            .all(|lock| is_row_available(&state.replicas, &state.transactions, lock, progress.id))
        || !has_expected_rows(state, share)
        // This also checks that the buckets are owned, and that no other writer is in progress.
        || state.try_apply(progress, &locks, batch)?.is_some()
    {
        return Err(row_locked());
    }
    state.transactions.end_statement(progress);
    let progress = TransactionProgress {
        completed_statements: 1,
        last_statement: 1,
        first_answered: Some(progress.attempt),
        has_written: true,
        ..progress
    };
    prepare_at_once(state, progress, primary, Some(offer), None).map_err(|_| row_locked())
}

/// Returns whether all parents of `share` exist and none of its written rows does, in the tables
/// that its coordinator has planned with.
fn has_expected_rows(state: &State, share: &InsertShare) -> bool {
    let Some(shard) = &state.replicas.shard else { return false };
    let exists = |table: TableId, bucket, key: &[u8]| {
        let (_, version) = share.versions.iter().find(|(planned, _)| *planned == table)?;
        stored_table(&state.replicas, &state.transactions, share.transaction.id, table, *version)?;
        let row = shard.store.cached_row(table, bucket, key, Timestamp::MAX).ok()?;
        Some(row.is_some())
    };
    let (mut parents, mut writes) = (share.batch.locks.iter(), share.batch.writes.iter());
    parents.all(|(table, (bucket, key))| exists(*table, *bucket, key) == Some(true))
        && writes.all(|write| exists(write.table, write.bucket, &write.key) == Some(false))
}
