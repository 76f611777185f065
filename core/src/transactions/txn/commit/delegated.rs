//! The commit of a statement that another instance has delegated to this leader.
//!
//! The statement is a [forwarded write](super::forwarded_write), so its receipt must be logged in
//! this replica set, by the entry that commits it. If it has used other replica sets, this leader
//! is both the coordinator and the primary of an ordinary [two-phase commit](super::coordinator),
//! and the receipt is part of the decision:
//!
//! ```text
//!   session's instance      this leader                        other participant
//!   Write{id} ────────────► prepare or validate ─────────────►
//!                           Prepare, End with the receipt
//!   ◄────────────────────── end ─────────────────────────────►
//! ```
//! No vote is final, and only this leader can decide, in the term of the write. The absence of the
//! receipt therefore proves an abort, as it does for a write on one replica set.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_session::{Interrupt, Transaction};
use basalt_shard::PreparedOutcome;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::entry::END_RECEIPTS_SINCE;
use basalt_shard::txn::ledger::TwoPhaseRecord;
use basalt_shard::txn::receipts::Receipt;

use super::coordinator::{prepare, writers_of};
use super::definitions::validate_definitions;
use super::outcomes::{self, CommitDecision};
use super::participant::report_decision;
use super::unsent_writes::UnsentWrites;
use super::{CommitRequest, forget, handle_commit, notify_rollback};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::{EntryRole, HeldResponse};
use crate::foundations::message::ResponseKind;
use crate::services::readiness::wait_for_known_catalog;
use crate::services::wait::boxed;

/// Commits `transaction`, which has written, together with `receipt`. Ends the transaction in every
/// case.
///
/// # Errors
/// `08007` if the outcome is unknown, and [`SqlError::needs_coordinator`] if this replica set
/// cannot decide it. After any other error, typically `40001`, it is aborted.
pub async fn commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    receipt: Receipt,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let result = match commit_alone(instance, transaction, &receipt, interrupt).await {
        Some(result) => result,
        None => boxed(|| commit_as_primary(instance, transaction, receipt, interrupt)).await,
    };
    let is_in_doubt = |error: &SqlError| error.state == SqlState::TransactionResolutionUnknown;
    if result.as_ref().is_err_and(|error| !is_in_doubt(error)) {
        outcomes::abort(instance, transaction);
    }
    forget(instance, transaction);
    result
}

/// Commits `transaction` in one phase. Returns `None`, and leaves it open, if it needs two.
async fn commit_alone(
    instance: &InstanceHandle,
    transaction: &Transaction,
    receipt: &Receipt,
    interrupt: &Interrupt,
) -> Option<SqlResult<()>> {
    let group = instance.borrow().replicas.own_group();
    if transaction.participant_count() > 1 || !transaction.has_participant(group) {
        return None;
    }
    let catalog = match validate_definitions(&instance.borrow().replicas, transaction) {
        Ok(catalog) => catalog,
        Err(error) => return Some(Err(error)),
    };
    notify_rollback(instance, &instance.borrow(), transaction, transaction.bystanders());
    let (progress, receipt) = (transaction.progress(group), Some(receipt.clone()));
    let request = CommitRequest { progress, catalog, receipt };
    match handle_commit(instance, group, request, interrupt).await {
        ResponseKind::Done => Some(Ok(())),
        ResponseKind::NeedsPrepare => None,
        ResponseKind::Failed(error) => Some(Err(error)),
        _ => Some(Err(transaction_lost())),
    }
}

async fn commit_as_primary(
    instance: &InstanceHandle,
    transaction: &Transaction,
    receipt: Receipt,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (primary, writers) = (instance.borrow().replicas.own_group(), writers_of(transaction));
    {
        let state = instance.borrow();
        let format = state.replicas.shard.as_ref().map(|shard| shard.format());
        // The primary of a large transaction is the writer that prepares last.
        if !writers.contains(&primary)
            || state.may_be_large(transaction)
            || format < Some(END_RECEIPTS_SINCE)
        {
            return Err(SqlError::needs_coordinator());
        }
    }
    let unsent = UnsentWrites::default();
    prepare(instance, transaction, &writers, Some(primary), &unsent, interrupt).await?;
    // The responses have reported the schema changes that precede this transaction.
    wait_for_known_catalog(instance, interrupt).await?;
    validate_definitions(&instance.borrow().replicas, transaction)?;
    let decision = decide(&mut instance.borrow_mut(), transaction, receipt)?;
    let result = match decision.release().await {
        ResponseKind::Stamp(stamp) => {
            basalt_runtime::sometimes!("routine: a delegated call commits on several replica sets");
            let decision = CommitDecision { primary, stamp, is_logged: true };
            outcomes::commit(instance, transaction, decision);
            Ok(())
        }
        ResponseKind::Failed(error) => Err(error),
        other => unreachable!("a decision has the response {other:?}"),
    };
    instance.borrow_mut().monitor.record_commit_reply(transaction.id(), result.as_ref().err());
    result
}

/// Proposes the decision to commit `transaction` with `receipt`, and returns its stamp as a
/// response. Fails with `40001`, and proposes nothing, if that is no longer possible.
fn decide(
    state: &mut State,
    transaction: &Transaction,
    receipt: Receipt,
) -> SqlResult<HeldResponse> {
    let (id, primary) = (transaction.id(), state.replicas.own_group());
    let record = state.replicas.shard.as_ref().and_then(|shard| shard.ledger.transaction(id));
    // A participant that has timed out may have had the transaction aborted.
    let Some(TwoPhaseRecord::Prepared(prepared)) = record else { return Err(transaction_lost()) };
    assert!(prepared.final_vote.is_none(), "{id:?} could commit without its receipt");
    let mut others = writers_of(transaction);
    others.retain(|group| *group != primary);
    let (clock, receipt) = (transaction.clock(), Some(receipt));
    let index = state.end_transaction(id, PreparedOutcome::Decide { clock, others, receipt })?;
    let stamp = report_decision(&state.replicas, id);
    Ok(HeldResponse::new(&state.env, &mut state.replicas, index, EntryRole::Commit, stamp))
}
