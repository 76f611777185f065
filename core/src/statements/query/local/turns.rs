//! The part that a local statement plays in the reservations of its leader.

use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_plan::WaitPolicy;
use basalt_shard::recent_writers::WritingStatement;
use basalt_shard::row_locks::Locker;
use basalt_shard::transactions::Turn;
use basalt_types::RowWrite;

use super::attempt::StatementAttempt;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::statements::query::statement::Statement;

/// Reserves the reads of `attempt`, which has produced `writes`, if its transaction asks for that.
/// Returns the turn for which it must wait instead, if there is one.
#[inline(always)]
pub fn take_turn(
    state: &mut State,
    attempt: &StatementAttempt<'_>,
    writes: &[RowWrite],
) -> Option<Turn> {
    let reserves = attempt.transaction.as_ref().is_some_and(|own| own.reservation.is_some());
    if reserves || !writes.is_empty() && state.transactions.has_reservations() {
        return find_turn(state, attempt, writes, reserves);
    }
    None
}

fn find_turn(
    state: &mut State,
    attempt: &StatementAttempt<'_>,
    writes: &[RowWrite],
    reserves: bool,
) -> Option<Turn> {
    let Statement { context, side_effects, .. } = attempt.statement;
    // The wait for a row lock comes first, and the statement runs again afterward.
    let selected = attempt.rows_to_lock.borrow();
    if state
        .transactions
        .locks
        .first_conflict(selected.iter().cloned(), attempt.lock_owner)
        .is_some()
    {
        return None;
    }
    // A claim queues only after its own conditions have conflicted.
    let accepts_wait =
        |policy| policy == WaitPolicy::Wait || policy == WaitPolicy::Skip && reserves;
    let may_wait =
        side_effects.is_reversible() && selected.iter().all(|row| accepts_wait(row.wait));
    if let Some(progress) = &attempt.transaction
        && let Some(turn) = state.reserve(progress, &attempt.reads.borrow(), may_wait)
    {
        return Some(turn);
    }
    let shard = state.replicas.shard.as_ref().filter(|_| may_wait && !writes.is_empty())?;
    let writer = attempt.transaction.map(Locker::for_statement);
    let writer = writer.or(attempt.lock_owner.map(Locker::for_autocommit));
    // The wait must not be the reason that the statement times out.
    let timeout = context.settings.borrow().timeouts().statement;
    let patience = timeout.map_or(Duration::MAX, |timeout| timeout / 2);
    state.transactions.turn_to_write(shard, writer, writes, patience, state.env.now.mono)
}

/// Remembers that `statement` makes `writes`, for the errors of the transactions that it fails.
#[inline(always)]
pub fn record_writer(replicas: &mut Replicas, statement: Statement<'_>, writes: &[RowWrite]) {
    let Statement { prepared, context, .. } = statement;
    // The errors of earlier formats cannot name a statement.
    if replicas.cluster_format() >= FormatVersion(5)
        && let Some(shard) = &mut replicas.shard
    {
        let (pid, user, query_id) = (context.values.backend_pid, context.user, prepared.query_id);
        let writer = WritingStatement { pid, user, query_id, text: prepared.text.clone() };
        shard.recent_writers.record(Some(writer), writes, shard.clock.last());
    }
}
