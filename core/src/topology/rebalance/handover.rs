//! The change of a bucket's owner, once the destination has all of its rows.
//!
//! The source logs `Given`, the destination then logs `Own`, and the ring finally updates the
//! bucket map. After `Given` there is no way back, so any leader of the source completes the other
//! steps. The destination is registered in the ring beforehand, because it may then hold the only
//! copy of the rows and must not be expelled.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, Term};
use basalt_cluster::RingEntry;
use basalt_cluster::topology::LostReplicaset;
use basalt_runtime::Mono;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ledger::{BucketChange, OwnershipState};

use crate::context::replicas::Replicas;
use crate::context::replicas::handovers::{Handover, unfinished_handovers};
use crate::context::replicas::leader::migration::MigrationState;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client;
use crate::services::wait;
use crate::transactions::txn::remote::global_copies::announce;

/// The interval for polling a condition that a migration is waiting for.
pub const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The timeout for each step of a migration.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which a leader looks for unfinished handovers.
const RESUME_INTERVAL: Duration = Duration::from_millis(200);
/// The idle time after a migration before its destination is unregistered.
const UNREGISTER_DELAY: Duration = Duration::from_secs(1);

pub fn migration_error(reason: &str) -> SqlError {
    let message = format!("cannot migrate buckets: {reason}");
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// Appends a bucket ownership change and waits until it is applied.
///
/// # Errors
/// `40001` if the change was not appended, or if `term` has ended and its outcome is unknown.
pub async fn apply_bucket_change(
    instance: &InstanceHandle,
    term: Term,
    change: BucketChange,
) -> SqlResult<()> {
    let (index, committed) = {
        let state = &mut *instance.borrow_mut();
        let now = state.env.now;
        let shard = state.replicas.shard.as_mut().filter(|shard| shard.leader_term() == Some(term));
        let shard = shard.filter(|shard| shard.may_serve(now)).ok_or_else(transaction_lost)?;
        if matches!(change, BucketChange::Adopt { .. }) && shard.format() < LostReplicaset::FORMAT {
            return Err(transaction_lost());
        }
        let released: &[BucketId] = match &change {
            BucketChange::Given { buckets, .. } => buckets,
            BucketChange::DropCopy => &[BucketId::GLOBAL],
            _ => &[],
        };
        let is_frozen = released.is_empty() || shard.ledger.frozen().iter().eq(released);
        assert!(is_frozen, "buckets are given up without being frozen");
        let index = shard.change_buckets(now, change).map_err(|_| transaction_lost())?;
        (index, shard.wait_committed(&state.env.spawner, index))
    };
    committed.await;
    let is_applied = move |state: &State| {
        let shard = state.replicas.shard.as_ref().filter(|shard| shard.leader_term() == Some(term));
        shard.map(|shard| shard.applied >= index)
    };
    wait::while_blocked(instance, Mono::NEVER, move |state| is_applied(state) == Some(false)).await;
    is_applied(&instance.borrow()).map(drop).ok_or_else(transaction_lost)
}

/// Tells the destination to take ownership, and then records the new owner in the ring.
/// `seen` is a ring index that this instance had applied while its ledger showed the handover.
pub async fn complete(
    instance: &InstanceHandle,
    term: Term,
    handover: Handover,
    seen: LogIndex,
) -> SqlResult<()> {
    let Handover { to, attempt, buckets } = handover;
    let lost = instance.borrow().replicas.lost_replicaset(to);
    if let Some(lost) = lost {
        // The rows have gone with their destination, and the bucket map never ceased to name this
        // replica set. Its copy of the global tables is intact.
        let change = match buckets[..] {
            [BucketId::GLOBAL] => BucketChange::Copied { listed_at: seen },
            _ => BucketChange::Adopt { buckets, epoch: lost.epoch },
        };
        return apply_bucket_change(instance, term, change).await;
    }
    let (from, deadline, clock, retention) = {
        let state = instance.borrow();
        let retention =
            state.replicas.shard.as_ref().and_then(|shard| shard.feed.inherited_retention());
        (
            state.replicas.own_group(),
            state.env.now.mono + STEP_TIMEOUT,
            state.current_stamp(),
            retention,
        )
    };
    let request =
        ShardRequest::TakeOwnership { buckets: buckets.clone(), from, attempt, clock, retention };
    match client::call_shard(instance, to, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Done) => {}
        RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
        _ => return Err(migration_error("the new owner is not responding")),
    }
    if buckets == [BucketId::GLOBAL] {
        let listed_at = announce(instance, RingEntry::AddGlobalCopy { set: to }).await?;
        return apply_bucket_change(instance, term, BucketChange::Copied { listed_at }).await;
    }
    let source = Some((from, seen));
    for (first, last) in contiguous_ranges(&buckets) {
        announce(instance, RingEntry::SetBucketOwner { first, last, owner: to, source }).await?;
    }
    // Wait for the local bucket map, because it determines whether this step is repeated.
    let buckets = buckets.to_vec();
    let is_old = move |state: &State| {
        buckets.iter().any(|bucket| state.replicas.bucket_map.owner(*bucket) == from)
    };
    wait::while_blocked(instance, deadline, is_old).await;
    Ok(())
}

/// Groups the sorted `buckets` into inclusive ranges of consecutive numbers.
pub fn contiguous_ranges(buckets: &[BucketId]) -> Vec<(u16, u16)> {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for bucket in buckets {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == bucket.0 => *last = bucket.0,
            _ => runs.push((bucket.0, bucket.0)),
        }
    }
    runs
}

/// Registers `to` in the ring as a destination of this replica set. No handover may be unfinished.
pub async fn register(instance: &InstanceHandle, term: Term, to: GroupId) -> SqlResult<()> {
    set_destinations(instance, term, [to].into()).await
}

/// Replaces the destinations that the ring lists for this replica set.
async fn set_destinations(
    instance: &InstanceHandle,
    term: Term,
    destinations: BTreeSet<GroupId>,
) -> SqlResult<()> {
    let entry = {
        let state = &mut *instance.borrow_mut();
        state.replicas.migration_in(term)?.registered.clear();
        let (source, order) =
            (state.replicas.own_group(), next_attempt(&mut state.replicas, term)?);
        let destinations = destinations.iter().copied().collect();
        RingEntry::SetMigrationDestinations { source, order, destinations }
    };
    announce(instance, entry).await?;
    instance.borrow_mut().replicas.migration_in(term)?.registered = destinations;
    Ok(())
}

/// Completes unfinished handovers as part of housekeeping, or unregisters the destinations if there
/// are none.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let (now, Ok(term)) = (state.env.now.mono, state.replicas.leading_term()) else { return };
    let is_due = |migration: &mut MigrationState| !migration.is_busy && now >= migration.resume_at;
    if !state.replicas.migration_in(term).is_ok_and(is_due)
        || !state.replicas.knows_all_handovers(&state.env)
    {
        return;
    }
    let (unfinished, seen) =
        (unfinished_handovers(&state.replicas), state.replicas.seen_ring_index());
    let source = state.replicas.own_group();
    let is_registered = state
        .replicas
        .ring
        .iter()
        .any(|ring| !ring.state.migration_destinations_of(source).is_empty());
    let Ok(migration) = state.replicas.migration_in(term) else { return };
    migration.resume_at = now + RESUME_INTERVAL;
    if unfinished.is_empty() && (!is_registered || now < migration.unregister_at) {
        return;
    }
    migration.is_busy = true;
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        let mut done = Ok(());
        if unfinished.is_empty() {
            done = set_destinations(&instance, term, BTreeSet::new()).await;
        }
        for handover in unfinished {
            basalt_runtime::sometimes!("buckets: an interrupted handover is resumed");
            done = done.and(complete(&instance, term, handover, seen).await);
        }
        if let Err(error) = done {
            tracing::debug!(%error, "could not finish bucket handover: will retry");
        }
        let state = &mut *instance.borrow_mut();
        let now = state.env.now.mono;
        if let Ok(migration) = state.replicas.migration_in(term) {
            migration.end_task(now);
        }
    });
}

impl MigrationState {
    /// Records that the task that set [`MigrationState::is_busy`] has ended at `now`.
    pub fn end_task(&mut self, now: Mono) {
        assert!(self.is_busy, "two tasks drive the migrations of one term");
        self.is_busy = false;
        self.unregister_at = now + UNREGISTER_DELAY;
    }
}

/// Returns a new attempt number, which is higher than any earlier one of this replica set because
/// it includes the term.
pub fn next_attempt(replicas: &mut Replicas, term: Term) -> SqlResult<u64> {
    let migration = replicas.migration_in(term)?;
    migration.attempts += 1;
    assert!(migration.attempts < 1 << 32, "migration attempt number overflows into the term");
    Ok(term.0 << 32 | migration.attempts)
}

impl State {
    /// Returns whether this replica set will never hand over the rows that it has sent in the
    /// attempt numbered `attempt`. Returns `false` if that is not certain.
    pub fn has_abandoned(&self, attempt: u64) -> bool {
        let mut ownerships = self.replicas.shard.iter().flat_map(|shard| shard.ledger.ownerships());
        let is_given = ownerships.any(|(_, ownership)| {
            matches!(ownership.state, OwnershipState::Given { attempt: of, .. } if of == attempt)
        });
        let is_running =
            self.replicas.outbound_migration().is_some_and(|out| out.attempt == attempt);
        self.replicas.knows_all_handovers(&self.env) && !is_running && !is_given
    }
}
