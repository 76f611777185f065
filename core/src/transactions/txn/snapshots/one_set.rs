//! The prediction that a `READ ONLY` or `REPEATABLE READ` transaction will use one replica set.
//!
//! A [global snapshot](super::global_snapshot) involves every replica set, so short transactions
//! that take one cannot scale out. Most read the rows of one tenant, though, and one leader's
//! snapshot is strict for its own rows. Each instance therefore records, by first query, whether
//! transactions have stayed on one replica set, and then forwards their statements to it.
//!
//! If such a transaction needs a second replica set, it takes the global snapshot then. That fails
//! with `40001` if its earlier results have changed, so the prediction is cautious:
//!
//! - It begins after many transactions on one replica set, and the first on several ends it.
//! - It omits `DEFERRABLE` transactions, and those at `REPEATABLE READ` that only read, which
//!   cannot fail in PostgreSQL.
//! - It is not used while buckets move, or on a leader with prepared writes. Those may have
//!   committed elsewhere, so a later statement could not use a snapshot that lacks them.

use basalt_session::{Call, FirstQuery, Transaction};

use super::shared_snapshot;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::foundations::message::format4;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;
use crate::transactions::txn::state::TxnState;

/// The number of transactions on one replica set after which the next are expected to stay there.
const STREAK_MIN: u8 = 16;

/// The number of first queries that are remembered. Later ones always get a global snapshot,
/// because forgetting one could repeat a wrong prediction.
const QUERIES_MAX: usize = 4_096;

/// Decides whether the transaction of `call` expects one replica set, if `call` is its first query.
#[inline]
pub fn predict(state: &State, call: &Call<'_>) {
    if let Some(transaction) = call.context.transaction.as_deref()
        && transaction.awaits_first_query()
        && let Some(query) = first_query(&state.replicas, call)
    {
        transaction.first_query.set(Some(query));
        let streak = state.txn.one_set_streaks.get(&query).copied().flatten();
        let is_likely = streak >= Some(STREAK_MIN);
        transaction.expects_one_set.set(is_likely && !are_buckets_moving(&state.replicas));
    }
}

/// Returns the key of `call`, if it is a query that would take a global snapshot but may do without.
fn first_query(replicas: &Replicas, call: &Call<'_>) -> Option<FirstQuery> {
    let Call { prepared, context, .. } = *call;
    shared_snapshot::kind_for(context)?;
    let settings = context.settings.borrow();
    let is_read_only = settings.requires_snapshot();
    let is_eligible = is_read_only != settings.is_repeatable_read()
        && replicas.sole_owner(context.database).is_none()
        && !format4::applies(replicas.cluster_format())
        && !context.is_remote
        && prepared.query_id != 0
        && prepared.procedural.is_none()
        && !(prepared.access.is_internal || prepared.access.is_page || reads_ring_only(prepared))
        && !prepared.access.effects.exports_snapshot
        && !settings.is_deferrable();
    let (database, query_id) = (context.database, prepared.query_id);
    is_eligible.then_some(FirstQuery { database, query_id, is_read_only })
}

fn are_buckets_moving(replicas: &Replicas) -> bool {
    let mut sources =
        replicas.ring.iter().flat_map(|ring| ring.state.migration_destinations.values());
    sources.any(|(_, destinations)| !destinations.is_empty())
}

/// Returns whether the first query of `transaction` must not take its only snapshot on this leader.
#[inline]
pub fn is_refused_here(replicas: &Replicas, transaction: Option<&Transaction>) -> bool {
    transaction.is_some_and(|own| own.expects_one_set.get() && !own.has_read())
        && replicas.shard.as_ref().is_some_and(|shard| shard.ledger.has_prepared())
}

/// Ends the expectation of `transaction`, whose next statement needs a coordinator. Returns whether
/// it had one, and must therefore take a global snapshot.
pub fn abandon(txn: &mut TxnState, transaction: &Transaction) -> bool {
    let was_expected = transaction.expects_one_set.replace(false);
    if was_expected && transaction.has_read() {
        basalt_runtime::sometimes!("snapshot: a transaction of one replica set needs another");
        record(txn, transaction, false);
    }
    was_expected
}

/// Records the replica sets of `transaction`, which is about to commit or else to roll back.
#[inline]
pub fn record_end(txn: &mut TxnState, transaction: &Transaction, commits: bool) {
    let Some(query) = transaction.first_query.get() else { return };
    let is_on_one_set = transaction.participant_count() <= 1;
    // A rollback does not show whether the transaction would have written.
    if commits || query.is_read_only || !is_on_one_set {
        record(
            txn,
            transaction,
            is_on_one_set && (query.is_read_only || transaction.has_written()),
        );
    }
}

/// Extends the streak of the first query of `transaction` if that `fits` the prediction, and
/// otherwise ends it for good.
fn record(txn: &mut TxnState, transaction: &Transaction, fits: bool) {
    let streaks = &mut txn.one_set_streaks;
    let Some(query) = transaction.first_query.take() else { return };
    if streaks.len() < QUERIES_MAX || streaks.contains_key(&query) {
        let streak = streaks.entry(query).or_insert(Some(0));
        *streak = streak.filter(|_| fits).map(|count| count.saturating_add(1));
    }
}
