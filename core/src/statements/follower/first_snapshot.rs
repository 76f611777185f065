//! The snapshot of a `READ ONLY` transaction that may use followers, if its first query does not
//! take one itself.
//!
//! The later statements are unknown, and only leaders can run some of them. The leaders therefore
//! take a global snapshot, which followers copy. A session that allows stale reads must not depend
//! on a leader, so it opens an [exclusive](SnapshotKind::Exclusive) snapshot instead where it can.
//! A [mirror](super::mirror) can hand its transactions over, so it takes their snapshots itself.

use basalt_base::{GroupId, SqlResult};
use basalt_exec::NullSink;
use basalt_session::Call;
use basalt_session::follower_reads::{FollowerPolicy, ReadPreference, SnapshotKind, Staleness};

use super::mirror;
use super::routing::{FollowerOutcome, FollowerRouter, snapshot_kind};
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::statements::query::route::Route;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;
use crate::transactions::txn::snapshots::pending_snapshot;

/// Takes the snapshot that the statement of `call` [needs](pending_snapshot::is_needed), so that
/// followers can serve the rest of its transaction if the session prefers them.
///
/// # Errors
/// As [`pending_snapshot::take`].
pub async fn take(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<()> {
    let side_effects = SideEffects::default();
    let statement = statement_of(call, &side_effects);
    if mirror::reads::fix_snapshot(instance, statement, call.interrupt).await {
        return Ok(());
    }
    let policy = policy_for(&instance.borrow().replicas, call);
    let Some(policy) = policy else { return pending_snapshot::take(instance, call).await };
    let only_group = instance.borrow().replicas.bucket_map.sole_owner();
    if let Some(group) = only_group {
        if policy.kind == SnapshotKind::Exclusive
            && policy.staleness != Staleness::Strict
            && reads_ring_only(call.prepared)
            && open_exclusive(instance, call, policy, group).await?
        {
            return Ok(());
        }
        let followers = {
            let state = &*instance.borrow();
            state.followers.preferred_followers(
                &state.env,
                &state.replicas,
                &state.rpc,
                group,
                policy,
            )
        };
        if followers.is_empty() {
            return pending_snapshot::take(instance, call).await;
        }
    }
    let kind = SnapshotKind::Copied;
    // The policy applies to the global snapshot for as long as the router exists.
    let _router =
        FollowerRouter::with_policy(instance, call, statement, FollowerPolicy { kind, ..policy });
    pending_snapshot::take(instance, call).await
}

/// Returns the policy of the transaction of `call`, or `None` if its snapshot is only for leaders.
fn policy_for(replicas: &Replicas, call: &Call<'_>) -> Option<FollowerPolicy> {
    let (context, settings) = (call.context, call.context.settings.borrow());
    let preference = settings.read_preference();
    if preference == ReadPreference::Leader
        || !settings.requires_snapshot()
        || call.prepared.access.effects.exports_snapshot
    {
        return None;
    }
    let kind = snapshot_kind(replicas, context.transaction.as_deref()?, false)?;
    let (staleness, backend_pid) = (settings.max_staleness(), context.values.backend_pid);
    Some(FollowerPolicy { preference, staleness, kind, backend_pid })
}

/// Opens the transaction of `call` on a follower of `group`, with a query that reads no row.
/// Returns whether any follower has served it.
async fn open_exclusive(
    instance: &InstanceHandle,
    call: &Call<'_>,
    policy: FollowerPolicy,
    group: GroupId,
) -> SqlResult<bool> {
    let prepared = instance.borrow_mut().prepare(call.context, "SELECT 1", &[])?;
    let (call, side_effects) =
        (Call { prepared: &prepared, params: &[], ..*call }, SideEffects::default());
    let statement = statement_of(&call, &side_effects);
    let mut router = FollowerRouter::with_policy(instance, &call, statement, policy);
    // The second offer also reaches the replicas that are not preferred, if no leader is needed.
    for _ in 0..2 {
        let outcome = router.execute(Route::One(group), &mut NullSink).await;
        if let FollowerOutcome::Done { result, .. } = outcome {
            return result.map(|_| true);
        }
    }
    Ok(false)
}

fn statement_of<'a>(call: &Call<'a>, side_effects: &'a SideEffects) -> Statement<'a> {
    let Call { prepared, params, context, .. } = *call;
    Statement { prepared, params, context, side_effects, receipt: None }
}
