//! The checks that precede the [dispatch](super::dispatch) of a statement, as one function.
//!
//! `execute` carries out each step that it returns. `try_execute` continues only if there is none.

use basalt_base::SqlResult;
use basalt_cluster::draft::concurrent_change;
use basalt_session::Call;

use crate::context::read_only::check_cluster_writable;
use crate::context::state::State;
use crate::statements::query::planning::needs_routine_context;
use crate::transactions::txn::commit::definitions;
use crate::transactions::txn::snapshots::pending_snapshot;

/// The steps before a statement is dispatched, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Step {
    Begin,
    /// Wait until a rollback to a savepoint has finished in the background.
    AwaitRollback,
    TakeSnapshot,
    /// Leave the statement to a routine context, whose own statements take the remaining steps.
    RunUserCode,
    /// Prepare the instance for the first notification of the session.
    AdmitSender,
    /// Wait for a turn, because a locking clause could find the locks of an ended transaction.
    AwaitReleases,
    Dispatch,
}

/// Returns the first step after `done` that the statement of `call` needs.
///
/// # Errors
/// As [`check_cluster_writable`], or `40001` if a definition is newer than a snapshot that is kept.
#[inline(always)]
pub(super) fn next_step(state: &State, call: &Call<'_>, done: Step) -> SqlResult<Step> {
    let Call { prepared, context, .. } = *call;
    if done < Step::AwaitRollback
        && let Some(transaction) = &context.transaction
        && state.transactions.has_unfinished_rollback(transaction.id())
    {
        return Ok(Step::AwaitRollback);
    }
    check_cluster_writable(&state.replicas, prepared, context)?;
    if context.transaction.as_ref().is_some_and(|own| own.keeps_first_snapshot())
        && definitions::may_postdate_snapshot(prepared, context)
    {
        // Only a later snapshot would agree with the definition, as for a global snapshot.
        return Err(concurrent_change());
    }
    Ok(if done < Step::TakeSnapshot && pending_snapshot::is_needed(call) {
        Step::TakeSnapshot
    } else if needs_routine_context(prepared) {
        Step::RunUserCode
    } else if done < Step::AdmitSender
        && prepared.access.effects.notifies
        && !context.channels.may_notify()
    {
        Step::AdmitSender
    } else if done < Step::AwaitReleases
        && prepared.access.locking.strongest_lock.is_some()
        && state.has_unsent_releases()
    {
        Step::AwaitReleases
    } else {
        Step::Dispatch
    })
}
