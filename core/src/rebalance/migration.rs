//! Online migration of buckets between replica sets.
//!
//! The governor chooses the buckets and their destination. The source's leader drives the
//! migration, and after a failover the new leader resumes it from the state in the log:
//!
//! ```text
//!   source                                              destination
//!   register the destination in the ring as possibly holding rows
//!   Leave: reads and writes of the buckets stop
//!   wait for earlier writes to commit
//!   rows ─────────────────────────────────────────────► Arrive … Arrive (last batch)
//!   Given: ownership is relinquished ─────────────────► Own: reads and writes resume
//!   update the ring's bucket map; until then, Own is resent
//!   when idle: destinations drop the rows of failed attempts and are unregistered
//! ```
//! The shard's ledger of bucket ownership guarantees that a bucket has at most one owner.
//! Statements that need a migrating bucket wait for it, and a transaction that has already used it
//! must be retried.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{
    BucketId, CatalogVersion, GroupId, LogIndex, SqlError, SqlResult, SqlState, Term, Timestamp,
    TransactionId,
};
use basalt_cluster::RingEntry;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ledger::{
    BucketChange, BucketOwnership, MigrationPart, OwnershipState, PreparedTransaction,
};
use basalt_shard::{ShardReplica, TURN_BYTES};
use basalt_storage::{ALL_KEYS, Store};
use basalt_types::RowWrite;

use super::global_copies;
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind, ShardRequest};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::txn::leader_state::MigrationState;
use crate::wait;

/// The interval for polling a condition that a migration is waiting for.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The timeout for each step of a migration.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest that a global snapshot reader can pin the buckets before it has started reading.
const PIN_MAX: Duration = Duration::from_secs(5);
/// How long a migration waits for row locks in its buckets to be released.
const LOCKS_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest that migrations are postponed for large transactions and long statements.
const POSTPONED_MAX: Duration = Duration::from_secs(60);
/// The number of row batches that are sent to the destination concurrently.
const BATCHES_IN_FLIGHT: usize = 4;
/// How long the destination waits for the predecessor of a batch that arrived out of order.
const BATCH_REORDER_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between migration attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay before the next migration after a destination refused one, for example for lack of
/// memory.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(2);
/// The idle time after a migration before the cleanup starts.
const CLEANUP_DELAY: Duration = Duration::from_secs(1);
/// The timeout for a registration or cleanup request, which is retried later if it fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the response to the governor waits for a migration to complete.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(4);

/// Migrates `buckets` to the replica set `to`, as requested by the governor. Responds when the ring
/// records the new owner, or after a timeout.
pub async fn migrate(
    instance: &InstanceHandle,
    buckets: Vec<BucketId>,
    to: GroupId,
) -> ResponseKind {
    wait_for_map(instance, &buckets, to).await;
    wait_for_locks(instance, &buckets).await;
    wait_for_readers(instance).await;
    let Ok(term) = instance.borrow().leading_term() else { return ResponseKind::NotLeader(None) };
    let (leaves, until) = {
        let state = &mut *instance.borrow_mut();
        let may_leave = !state.is_migration_starting()
            && state.may_send(&buckets, to)
            && state.may_start_migration(term);
        (may_leave, state.now.mono + MIGRATION_TIMEOUT)
    };
    if leaves {
        // Use a separate task, because the request may be canceled partway.
        let spawner = instance.borrow().spawner.clone();
        let (left, resolver) = spawner.completion();
        if let Some(migration) = instance.borrow_mut().migration_in(term) {
            migration.is_starting = true;
        }
        let (state, leaving) = (instance.clone(), buckets.clone());
        spawner.spawn(async move {
            let left = start_migration(&state, term, &leaving, to).await;
            if let Some(migration) = state.borrow_mut().migration_in(term) {
                migration.is_starting = false;
            }
            resolver.resolve(left);
        });
        match left.await.unwrap_or_else(|| Err(transaction_lost())) {
            Ok(()) => {
                // Start sending immediately, because statements now block on these buckets.
                if let Some(migration) = instance.borrow_mut().migration_in(term) {
                    migration.next_attempt_at = Mono::default();
                }
                advance(instance);
            }
            Err(error) if error == transaction_lost() => return ResponseKind::NotLeader(None),
            Err(error) => tracing::debug!(%error, "bucket migration did not start"),
        }
    }
    while !instance.borrow().are_owned_by(to, &buckets) && instance.borrow().now.mono < until {
        wait::pause(instance).await;
    }
    ResponseKind::Done
}

async fn start_migration(
    instance: &InstanceHandle,
    term: Term,
    buckets: &[BucketId],
    to: GroupId,
) -> SqlResult<()> {
    register_destination(instance, term, to).await?;
    if !instance.borrow_mut().may_start_migration(term) {
        return Err(migration_error("a conflicting operation has started"));
    }
    apply_bucket_change(instance, term, BucketChange::Leave { buckets: buckets.to_vec(), to }).await
}

/// Drops this replica set's copy of the global tables, as requested by the governor, which repeats
/// the request until the ring no longer lists the copy.
pub async fn drop_global_tables(instance: &InstanceHandle) -> SqlResult<()> {
    let term = instance.borrow().leading_term()?;
    wait_for_locks(instance, &[BucketId::GLOBAL]).await;
    wait_for_readers(instance).await;
    let may_drop = {
        let state = &mut *instance.borrow_mut();
        !state.is_migration_starting() && state.may_start_migration(term)
    };
    if may_drop {
        apply_bucket_change(instance, term, BucketChange::DropCopy).await?;
    }
    global_copies::unlist_if_dropped(instance).await
}

/// Registers `to` in the ring as a migration destination. It may soon hold the only copy of the
/// rows, before the bucket map reflects that.
async fn register_destination(instance: &InstanceHandle, term: Term, to: GroupId) -> SqlResult<()> {
    let (destinations, entry, deadline) = {
        let state = &mut *instance.borrow_mut();
        let (source, order) = state.next_attempt(term)?;
        if state.migration_in(term).is_some_and(|migration| migration.announced.contains(&to)) {
            return Ok(());
        }
        let mut destinations = state.destinations();
        destinations.insert(to);
        let registered = destinations.iter().copied().collect();
        let entry = RingEntry::SetMigrationDestinations { source, order, destinations: registered }
            .encode();
        (destinations, entry, state.now.mono + REQUEST_TIMEOUT)
    };
    match client::call_leader(instance, GroupId::RING, RequestKind::Ring { entry }, deadline).await
    {
        RpcOutcome::Response(ResponseKind::Applied { .. }) => {
            let state = &mut *instance.borrow_mut();
            state.migration_in(term).ok_or_else(transaction_lost)?.announced = destinations;
            Ok(())
        }
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        _ => Err(migration_error("the ring is not responding")),
    }
}

/// The cleanup after migrations, in which destinations drop the rows of failed attempts and are
/// unregistered from the ring.
struct Cleanup {
    source: GroupId,
    order: u64,
    schema: CatalogVersion,
    /// The replica sets that may hold rows of failed migrations.
    destinations: Vec<GroupId>,
    /// The buckets that the source replica set still owns, whose leftover rows the destinations
    /// must drop. Each is paired with its current epoch plus one, which is the epoch that a failed
    /// migration would have used.
    buckets: Vec<(BucketId, u32)>,
}

async fn clean_up(instance: InstanceHandle, term: Term, cleanup: Cleanup) {
    let Cleanup { source, order, schema, destinations, buckets } = cleanup;
    let deadline = instance.borrow().now.mono + REQUEST_TIMEOUT;
    let cancel = |destination: &GroupId| {
        let arrival = MigrationPart::cancellation(source, order, buckets.clone());
        client::call_shard(
            &instance,
            *destination,
            ShardRequest::IngestRows { schema, arrival },
            deadline,
        )
    };
    let outcomes = wait::join(destinations.iter().map(cancel)).await;
    if instance.borrow().leading_term() != Ok(term) {
        // A later term repeats the cleanup.
        return;
    }
    for (destination, outcome) in destinations.iter().zip(outcomes) {
        if matches!(outcome, RpcOutcome::Response(ResponseKind::Done)) {
            instance.borrow_mut().uncleaned_destinations.remove(destination);
        }
    }
    // Unregister unresponsive destinations too, because they hold no needed rows and must not block
    // other operations.
    let entry =
        RingEntry::SetMigrationDestinations { source, order, destinations: Vec::new() }.encode();
    let deadline = instance.borrow().now.mono + REQUEST_TIMEOUT;
    if instance.borrow().has_registered_destinations(source) {
        client::call_leader(&instance, GroupId::RING, RequestKind::Ring { entry }, deadline).await;
    }
    let state = &mut *instance.borrow_mut();
    let now = state.now.mono;
    let Some(migration) = state.migration_in(term) else { return };
    assert!(migration.is_cleaning_up, "two cleanups ran concurrently in term {term}");
    migration.is_cleaning_up = false;
    migration.clean_up_at = now + CLEANUP_DELAY;
}

impl State {
    /// Returns the migration state of `term`, or `None` once that term has ended.
    fn migration_in(&mut self, term: Term) -> Option<&mut MigrationState> {
        self.leader_state_in(term).map(|leader| &mut leader.migration)
    }

    /// Returns whether this leader is starting an outbound migration, so that the entry that marks
    /// the buckets as leaving is or will soon be in the log.
    fn is_migration_starting(&self) -> bool {
        self.current_leader_state().is_some_and(|leader| leader.migration.is_starting)
    }

    /// Returns whether the bucket map assigns all `buckets` to `owner`.
    fn are_owned_by(&self, owner: GroupId, buckets: &[BucketId]) -> bool {
        buckets.iter().all(|bucket| self.bucket_map.owners(*bucket).contains(&owner))
    }

    /// Returns whether, by the bucket map, this replica set may send `buckets` to `to`. The global
    /// tables must go first, so that every owner of buckets can read them locally.
    fn may_send(&self, buckets: &[BucketId], to: GroupId) -> bool {
        let has_copy = self.bucket_map.global_copies().contains(&to);
        let is_next = |bucket: &BucketId| (*bucket == BucketId::GLOBAL) != has_copy;
        buckets.iter().all(|at| is_next(at) && self.bucket_map.owner(*at) == self.own_group())
    }

    /// Returns whether a new outbound migration may start in `term`.
    fn may_start_migration(&mut self, term: Term) -> bool {
        let is_postponed = self.postpones_migrations(term);
        let Some(&mut MigrationState { not_before, .. }) = self.migration_in(term) else {
            return false;
        };
        self.shard.as_ref().is_some_and(|shard| {
            !is_postponed
                && shard.drafts().is_empty()
                && !self.transactions.forbid_migrations()
                && self.now.mono >= not_before
                && shard.ledger.leaving().next().is_none()
        })
    }

    /// Returns this replica set's ID and a new attempt number, which is higher than any earlier one
    /// because it includes the term.
    fn next_attempt(&mut self, term: Term) -> SqlResult<(GroupId, u64)> {
        let own = self.own_group();
        let migration = self.migration_in(term).ok_or_else(transaction_lost)?;
        migration.attempts += 1;
        assert!(migration.attempts < 1 << 32, "migration attempt number overflows into the term");
        Ok((own, term.0 << 32 | migration.attempts))
    }

    /// Returns the destination of a bucket whose outbound migration is unfinished: it is leaving,
    /// or has been relinquished but the bucket map does not show that yet.
    fn destination_of(&self, (bucket, ownership): (BucketId, BucketOwnership)) -> Option<GroupId> {
        match ownership.state {
            OwnershipState::Leaving { to } => Some(to),
            OwnershipState::Given { to, .. }
                if self.bucket_map.owner(bucket) == self.own_group() =>
            {
                Some(to)
            }
            _ => None,
        }
    }

    /// Returns the replica sets that may hold rows of this replica set's buckets.
    fn destinations(&self) -> BTreeSet<GroupId> {
        let holdings = self.shard.iter().flat_map(|shard| shard.ledger.ownerships());
        let registered = self
            .ring
            .iter()
            .flat_map(|ring| ring.state.migration_destinations_of(self.own_group()));
        holdings
            .filter_map(|ownership| self.destination_of(ownership))
            .chain(registered.copied())
            .collect()
    }

    fn has_registered_destinations(&self, source: GroupId) -> bool {
        self.ring
            .as_ref()
            .is_some_and(|ring| !ring.state.migration_destinations_of(source).is_empty())
    }

    /// Starts the cleanup that makes destinations drop the rows of failed migrations, and returns
    /// its parameters. Returns `None` if no cleanup is due or no destination needs one. No
    /// migration may be in progress.
    fn begin_cleanup(&mut self, term: Term) -> Option<Cleanup> {
        let MigrationState { is_starting, is_cleaning_up, clean_up_at, .. } =
            *self.migration_in(term)?;
        let shard = self.shard.as_ref()?;
        // The entries of earlier leaders must be applied first.
        let has_applied_all = shard.applied_term == term;
        if is_starting
            || is_cleaning_up
            || self.now.mono < clean_up_at
            || !has_applied_all
            || !self.membership.caught_up
        {
            return None;
        }
        let mut destinations = &self.destinations() | &self.uncleaned_destinations;
        if destinations.is_empty() {
            return None;
        }
        destinations.retain(|destination| !self.is_group_removed(*destination));
        let schema = shard.schema;
        let owned = shard
            .ledger
            .ownerships()
            .filter(|(_, ownership)| ownership.state == OwnershipState::Owned);
        let buckets = owned.map(|(bucket, ownership)| (bucket, ownership.epoch + 1)).collect();
        self.uncleaned_destinations.clone_from(&destinations);
        let (source, order) = self.next_attempt(term).ok()?;
        let migration = self.migration_in(term)?;
        migration.announced.clear();
        migration.is_cleaning_up = true;
        Some(Cleanup {
            source,
            order,
            schema,
            destinations: destinations.into_iter().collect(),
            buckets,
        })
    }

    /// Returns the number of the next row batch that this replica set, as a migration destination,
    /// expects from the migration attempt that sent `arrival`.
    fn next_batch(&self, arrival: &MigrationPart) -> u32 {
        let leader = self.current_leader_state();
        let appended =
            leader.and_then(|leader| leader.migration.ingest_progress.get(&arrival.from));
        let appended = appended.filter(|(attempt, _)| *attempt == arrival.attempt);
        let committed = arrival.buckets.first().and_then(|(bucket, _)| {
            let ownership = self.shard.as_ref()?.ledger.ownership(*bucket)?;
            match ownership.state {
                OwnershipState::Arriving { next, .. }
                    if ownership.is_from_attempt(arrival.from, arrival.attempt) =>
                {
                    Some(next)
                }
                _ => None,
            }
        });
        appended.map(|(_, next)| *next).max(committed).unwrap_or(0)
    }

    /// Returns whether the leader of `term` should postpone migrations for work that would be
    /// expensive to retry: a large transaction, such as a bulk load, or a long statement with an
    /// exclusive lock. Migrations are postponed for at most [`POSTPONED_MAX`].
    fn postpones_migrations(&mut self, term: Term) -> bool {
        let now = self.now.mono;
        let has_long_work =
            self.transactions.has_large_writer(now) || self.query.scheduler.exclusive_locks() > 0;
        let Some(migration) = self.migration_in(term) else { return false };
        if !has_long_work {
            migration.postponed_since = None;
            return false;
        }
        let since = *migration.postponed_since.get_or_insert(now);
        if now >= since + POSTPONED_MAX {
            // The limit is reached. Allow migrations until there is a moment without such work.
            return false;
        }
        basalt_runtime::sometimes!("buckets: migration postponed for long-running work");
        true
    }
}

/// Waits, with a timeout, until the local bucket map assigns `buckets` to this replica set or
/// already to `to`. With a staler map, a migration could appear recorded in the ring before it is.
async fn wait_for_map(instance: &InstanceHandle, buckets: &[BucketId], to: GroupId) {
    let deadline = instance.borrow().now.mono + STEP_TIMEOUT;
    let is_old = |state: &State| {
        let is_known = |owner| state.are_owned_by(owner, buckets);
        state.now.mono < deadline && !is_known(state.own_group()) && !is_known(to)
    };
    while is_old(&instance.borrow()) {
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
}

/// Waits, with a timeout, until no global snapshot reader has pinned the buckets, because a
/// migration would fail its reads.
async fn wait_for_readers(instance: &InstanceHandle) {
    let deadline = instance.borrow().now.mono + STEP_TIMEOUT;
    let is_read = |state: &State| {
        let now = state.now.mono;
        state.transactions.has_pinned_buckets(now) && now < deadline
    };
    while is_read(&instance.borrow()) {
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
}

/// Waits briefly for a moment when no transaction holds a row lock in `buckets`, because a
/// migration would abort it.
async fn wait_for_locks(instance: &InstanceHandle, buckets: &[BucketId]) {
    let deadline = instance.borrow().now.mono + LOCKS_TIMEOUT;
    let buckets = buckets.iter().copied().collect();
    let is_locked =
        |state: &State| state.now.mono < deadline && state.transactions.locks.has_any_in(&buckets);
    while is_locked(&instance.borrow()) {
        wait::pause_for(instance, 5 * POLL_INTERVAL).await;
    }
}

/// Pins this replica set's buckets until the transaction `id` ends or the pin expires. Returns once
/// no outbound migration is in progress, or after a timeout.
pub async fn pin(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = {
        let state = &mut *instance.borrow_mut();
        let until = state.now.mono + PIN_MAX;
        state.transactions.pin_buckets(id, until);
        state.now.mono + STEP_TIMEOUT
    };
    let is_migrating = |state: &State| {
        let own = state.own_group();
        let holdings = state.shard.iter().flat_map(|shard| shard.ledger.ownerships());
        let mut migrating = holdings.filter(|(bucket, ownership)| match ownership.state {
            OwnershipState::Leaving { .. } => true,
            OwnershipState::Given { .. } => state.bucket_map.owner(*bucket) == own,
            _ => false,
        });
        state.now.mono < deadline && (state.is_migration_starting() || migrating.next().is_some())
    };
    while is_migrating(&instance.borrow()) {
        interrupt.check()?;
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    Ok(())
}

/// Checks that rows encoded for `schema` may be ingested. A truncation on only one side would
/// resurrect or lose rows.
fn check_may_ingest(state: &State, schema: CatalogVersion) -> SqlResult<()> {
    let is_changing =
        |shard: &ShardReplica| shard.is_building_indexes() || shard.has_pending_schema_change();
    if state.is_at_schema(schema) && !state.shard.as_ref().is_some_and(is_changing) {
        return Ok(());
    }
    Err(migration_error("a schema change is in progress"))
}

/// Ingests a batch of migrating rows on the destination, or drops the rows of a canceled attempt.
/// Returns once the change is committed and applied.
pub async fn ingest(
    instance: &InstanceHandle,
    schema: CatalogVersion,
    mut arrival: MigrationPart,
) -> SqlResult<Option<LogIndex>> {
    if arrival.is_cancellation() {
        let state = instance.borrow();
        let ledger = state.shard.as_ref().map(|shard| &shard.ledger);
        let ends = |(bucket, epoch): &(BucketId, u32)| {
            let ownership = ledger.and_then(|ledger| ledger.ownership(*bucket));
            ownership.is_some_and(|ownership| arrival.supersedes(ownership, *epoch))
        };
        arrival.buckets = arrival.buckets.iter().copied().filter(ends).collect();
        if arrival.buckets.is_empty() {
            return Ok(None);
        }
        basalt_runtime::sometimes!("buckets: rows of a failed migration dropped");
    }
    check_may_ingest(&instance.borrow(), schema)?;
    instance.borrow_mut().admit(Store::memory_for(&arrival.rows))?;
    let MigrationPart { from, attempt, part: batch, .. } = arrival;
    let term = instance.borrow().leading_term()?;
    let deadline = instance.borrow().now.mono + BATCH_REORDER_TIMEOUT;
    while instance.borrow().next_batch(&arrival) < batch && instance.borrow().now.mono < deadline {
        basalt_runtime::sometimes!("buckets: batch arrived out of order");
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    // Check again, because a schema change may have started during the wait.
    check_may_ingest(&instance.borrow(), schema)?;
    if let Some(migration) = instance.borrow_mut().migration_in(term) {
        migration.ingest_progress.insert(from, (attempt, batch + 1));
    }
    let buckets: Vec<BucketId> = arrival.buckets.iter().map(|(bucket, _)| *bucket).collect();
    apply_bucket_change(instance, term, BucketChange::Arrive(arrival)).await?;
    let state = instance.borrow();
    let has_arrived = |bucket: &BucketId| {
        let ownership = state.shard.as_ref().and_then(|shard| shard.ledger.ownership(*bucket));
        ownership.is_some_and(|ownership| {
            let next = match ownership.state {
                OwnershipState::Arriving { next, .. } => next,
                _ => 0,
            };
            ownership.is_from_attempt(from, attempt) && next > batch
        })
    };
    if buckets.iter().all(has_arrived) {
        Ok(None)
    } else {
        Err(migration_error("the attempt was superseded"))
    }
}

/// Takes ownership of `buckets`, which the replica set `from` has sent in the migration attempt
/// numbered `attempt` and then relinquished. This is idempotent, and fails if the rows have not all
/// arrived. The change is already applied on success, so the returned log index to wait for is
/// always `None`.
pub async fn take_ownership(
    instance: &InstanceHandle,
    buckets: Vec<BucketId>,
    from: GroupId,
    attempt: u64,
) -> SqlResult<Option<LogIndex>> {
    let has_all = |state: &State| {
        let shard = state.shard.as_ref();
        // The bucket may have been owned and then migrated onward since.
        let is_past = |bucket: &BucketId| {
            let ownership = shard.and_then(|shard| shard.ledger.ownership(*bucket));
            ownership.is_some_and(|ownership| {
                !matches!(ownership.state, OwnershipState::Arriving { .. })
            })
        };
        buckets.iter().all(is_past)
    };
    if !has_all(&instance.borrow()) {
        let term = instance.borrow().leading_term()?;
        apply_bucket_change(
            instance,
            term,
            BucketChange::Own { buckets: buckets.clone(), from, attempt },
        )
        .await?;
    }
    if has_all(&instance.borrow()) {
        Ok(None)
    } else {
        Err(migration_error("the rows have not arrived"))
    }
}

fn migration_error(reason: &str) -> SqlError {
    SqlError::new(
        SqlState::ObjectNotInPrerequisiteState,
        format!("cannot migrate buckets: {reason}"),
    )
}

/// Appends a bucket ownership change and waits until it is applied. Fails unless this instance is
/// still the leader in `term`, because an intervening leader may have restarted the migration,
/// which makes the destination drop the rows sent earlier.
async fn apply_bucket_change(
    instance: &InstanceHandle,
    term: Term,
    change: BucketChange,
) -> SqlResult<()> {
    let index = {
        let state = &mut *instance.borrow_mut();
        let now = state.now;
        let serves =
            |shard: &&mut ShardReplica| shard.leader_term() == Some(term) && shard.may_serve(now);
        let shard = state.shard.as_mut().filter(serves).ok_or_else(transaction_lost)?;
        shard.change_buckets(now, change).map_err(|_| transaction_lost())?
    };
    wait_applied(instance, term, index).await
}

async fn wait_applied(instance: &InstanceHandle, term: Term, index: LogIndex) -> SqlResult<()> {
    loop {
        {
            let state = instance.borrow();
            let shard = state.shard.as_ref().filter(|shard| shard.leader_term() == Some(term));
            if shard.ok_or_else(transaction_lost)?.applied >= index {
                return Ok(());
            }
        }
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
}

/// Resumes unfinished outbound migrations as part of housekeeping, or starts the cleanup if there
/// are none.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let now = state.now;
    let Some(shard) = &state.shard else { return };
    let (Some(term), Some(leader)) = (shard.leader_term(), state.current_leader_state()) else {
        return;
    };
    let is_due =
        !leader.migration.is_driver_running && now.mono >= leader.migration.next_attempt_at;
    if !is_due || !shard.may_serve(now) {
        return;
    }
    let has_unfinished =
        shard.ledger.ownerships().any(|ownership| state.destination_of(ownership).is_some());
    let Some(migration) = state.migration_in(term) else { return };
    if !has_unfinished {
        migration.next_attempt_at = now.mono + RETRY_DELAY;
        if let Some(cleanup) = state.begin_cleanup(term) {
            state.spawner.spawn(clean_up(instance.clone(), term, cleanup));
        }
        return;
    }
    migration.is_driver_running = true;
    let instance = instance.clone();
    state.spawner.spawn(async move {
        let moved = advance_migrations(&instance, term).await;
        let state = &mut *instance.borrow_mut();
        let now = state.now.mono;
        let Some(migration) = state.migration_in(term) else { return };
        assert!(migration.is_driver_running, "two tasks drive the migrations of term {term}");
        migration.is_driver_running = false;
        migration.clean_up_at = now + CLEANUP_DELAY;
        if let Err(error) = moved {
            tracing::debug!(%error, "bucket migration failed: will retry");
            migration.next_attempt_at = now + RETRY_DELAY;
            // Clean up promptly, so that the destination drops the rows of an aborted migration.
            migration.clean_up_at = now;
        }
    });
}

/// Advances every unfinished outbound migration: notifies the new owners of relinquished buckets,
/// and sends and relinquishes the leaving ones.
async fn advance_migrations(instance: &InstanceHandle, term: Term) -> SqlResult<()> {
    let (own, leaving, given) = {
        let state = instance.borrow();
        let shard = state.shard.as_ref().filter(|shard| shard.leader_term() == Some(term));
        let shard = shard.ok_or_else(transaction_lost)?;
        let own = shard.group.id();
        let mut leaving: BTreeMap<GroupId, Vec<(BucketId, u32)>> = BTreeMap::new();
        let mut given: BTreeMap<(GroupId, u64), Vec<BucketId>> = BTreeMap::new();
        for (bucket, ownership) in shard.ledger.ownerships() {
            match ownership.state {
                OwnershipState::Leaving { to } => {
                    leaving.entry(to).or_default().push((bucket, ownership.epoch + 1));
                }
                OwnershipState::Given { to, attempt } if state.bucket_map.owner(bucket) == own => {
                    given.entry((to, attempt)).or_default().push(bucket);
                }
                _ => {}
            }
        }
        (own, leaving, given)
    };
    for ((to, attempt), buckets) in given {
        finish_migration(instance, term, own, to, attempt, buckets).await?;
    }
    for (to, buckets) in leaving {
        let ids: Vec<BucketId> = buckets.iter().map(|(bucket, _)| *bucket).collect();
        match send_rows(instance, term, own, to, buckets).await {
            Ok(attempt) => {
                basalt_runtime::sometimes!("buckets: migrated to another replica set");
                if basalt_runtime::canary!(OwnBeforeHandoff) {
                    finish_migration(instance, term, own, to, attempt, ids.clone()).await?;
                }
                apply_bucket_change(
                    instance,
                    term,
                    BucketChange::Given { buckets: ids.clone(), attempt },
                )
                .await?;
                assert!(
                    !ids.iter().any(|bucket| instance.borrow().owns(*bucket)),
                    "buckets are handed to replica set {to} while their source still serves them"
                );
                finish_migration(instance, term, own, to, attempt, ids).await?;
            }
            // The next leader resumes the migration.
            Err(error) if error == transaction_lost() => return Err(error),
            Err(error) => {
                basalt_runtime::sometimes!("buckets: migration aborted");
                apply_bucket_change(instance, term, BucketChange::Stay { buckets: ids }).await?;
                let state = &mut *instance.borrow_mut();
                let not_before = state.now.mono + REFUSAL_BACKOFF;
                state.migration_in(term).ok_or_else(transaction_lost)?.not_before = not_before;
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Sends the rows of leaving buckets, given with their new epochs, to `to`. Returns the attempt
/// number under which they were ingested.
async fn send_rows(
    instance: &InstanceHandle,
    term: Term,
    own: GroupId,
    to: GroupId,
    buckets: Vec<(BucketId, u32)>,
) -> SqlResult<u64> {
    let (mut deadline, last) = {
        let state = instance.borrow();
        let shard = state.shard.as_ref().ok_or_else(transaction_lost)?;
        (state.now.mono + STEP_TIMEOUT, shard.group.last_index())
    };
    // New writes to the buckets are rejected, so only earlier entries and in-progress commits can
    // still change them.
    while instance.borrow().has_pending_writes(&buckets, last)
        && !basalt_runtime::canary!(SendRowsEarly)
    {
        if instance.borrow().now.mono >= deadline {
            return Err(migration_error("timed out waiting for transactions"));
        }
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    // The previous leader may have relinquished the buckets in an entry that was only just applied.
    // Sending them again would erase the rows at their new owner.
    let is_leaving = |(bucket, epoch): &(BucketId, u32)| {
        let state = instance.borrow();
        let ownership = state.shard.as_ref().and_then(|shard| shard.ledger.ownership(*bucket));
        ownership.is_some_and(|ownership| {
            ownership.state == OwnershipState::Leaving { to } && ownership.epoch + 1 == *epoch
        })
    };
    if !buckets.iter().all(is_leaving) {
        basalt_runtime::sometimes!("buckets: relinquished by the previous leader");
        return Err(transaction_lost());
    }
    let (attempt, schema) = {
        let state = &mut *instance.borrow_mut();
        let (_, attempt) = state.next_attempt(term)?;
        let shard = state.shard.as_ref().ok_or_else(transaction_lost)?;
        (attempt, shard.schema)
    };
    let (mut batch, mut last, mut is_done) = (0, None, false);
    while !is_done {
        let mut batches = Vec::with_capacity(BATCHES_IN_FLIGHT);
        while batches.len() < BATCHES_IN_FLIGHT && !is_done {
            if !batches.is_empty() {
                wait::next_turn(instance).await;
            }
            let (mut rows, is_last) = {
                let state = instance.borrow();
                let leads = |shard: &&ShardReplica| shard.leader_term() == Some(term);
                let shard = state.shard.as_ref().filter(leads).ok_or_else(transaction_lost)?;
                if !state.is_at_schema(schema) {
                    return Err(migration_error("the tables have changed"));
                }
                rows_after(shard, &buckets, last.as_ref(), state.config.limits.entry_rows)
            };
            last = rows.last().cloned();
            if basalt_runtime::canary!(MoveDropsRow) && rows.len() > 20 {
                rows.pop();
            }
            let buckets = buckets.clone();
            let arrival = MigrationPart { from: own, attempt, buckets, part: batch, is_last, rows };
            batches.push(ShardRequest::IngestRows { schema, arrival });
            (batch, is_done) = (batch + 1, is_last);
        }
        let sent =
            batches.into_iter().map(|request| client::call_shard(instance, to, request, deadline));
        for outcome in wait::join(sent).await {
            match outcome {
                RpcOutcome::Response(ResponseKind::Done) => {}
                RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
                _ => return Err(migration_error("the destination is not responding")),
            }
        }
        // Extend the deadline after each round, because a large bucket takes long.
        deadline = instance.borrow().now.mono + STEP_TIMEOUT;
    }
    Ok(attempt)
}

/// Returns the next batch of rows to migrate, at most `entry_rows` of them, and whether it is the
/// final batch. `buckets` are the leaving buckets, whose epochs are ignored. The batch starts after
/// the row `last`, or at the beginning if that is `None`.
fn rows_after(
    shard: &ShardReplica,
    buckets: &[(BucketId, u32)],
    last: Option<&RowWrite>,
    entry_rows: usize,
) -> (Vec<RowWrite>, bool) {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let begun = last.map(|last| (last.table, last.bucket));
    for table in shard.store.tables().map(|table| table.id) {
        for (bucket, _) in buckets {
            if begun.is_some_and(|begun| (table, *bucket) < begun) {
                continue;
            }
            let after = last.filter(|last| (last.table, last.bucket) == (table, *bucket));
            let start = after.map_or(ALL_KEYS.0, |last| std::ops::Bound::Excluded(&last.key[..]));
            let range = (start, ALL_KEYS.1);
            for (key, seen) in shard.store.scan(table, *bucket, range, Timestamp::MAX) {
                let Some(row) = seen.row else { continue };
                if rows.len() >= entry_rows || bytes >= TURN_BYTES {
                    return (rows, false);
                }
                bytes += key.len() + row.len();
                rows.push(RowWrite {
                    table,
                    bucket: *bucket,
                    key: key.to_vec().into(),
                    row: Some(bytes::Bytes::copy_from_slice(row)),
                });
            }
        }
    }
    (rows, true)
}

/// Tells the replica set `to` to take ownership of `buckets`, which `from` has sent in the
/// migration attempt numbered `attempt`, and then records the new owner in the ring.
async fn finish_migration(
    instance: &InstanceHandle,
    term: Term,
    from: GroupId,
    to: GroupId,
    attempt: u64,
    buckets: Vec<BucketId>,
) -> SqlResult<()> {
    let deadline = instance.borrow().now.mono + STEP_TIMEOUT;
    let request = ShardRequest::TakeOwnership { buckets: buckets.clone(), from, attempt };
    match client::call_shard(instance, to, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Done) => {}
        RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
        _ => return Err(migration_error("the new owner is not responding")),
    }
    if buckets == [BucketId::GLOBAL] {
        let listed_at =
            global_copies::announce(instance, RingEntry::AddGlobalCopy { set: to }).await?;
        return apply_bucket_change(instance, term, BucketChange::Copied { listed_at }).await;
    }
    for (first, last) in contiguous_ranges(&buckets) {
        let entry = RingEntry::SetBucketOwner { first, last, owner: to }.encode();
        let registered =
            client::call_leader(instance, GroupId::RING, RequestKind::Ring { entry }, deadline)
                .await;
        if !matches!(registered, RpcOutcome::Response(ResponseKind::Applied { .. })) {
            return Err(migration_error("the ring is not responding"));
        }
    }
    // Wait for the local bucket map, because it determines whether this step is repeated.
    while instance.borrow().now.mono < deadline
        && buckets.iter().any(|bucket| instance.borrow().bucket_map.owner(*bucket) == from)
    {
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    Ok(())
}

/// Groups the sorted `buckets` into inclusive ranges of consecutive numbers.
fn contiguous_ranges(buckets: &[BucketId]) -> Vec<(u16, u16)> {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for bucket in buckets {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == bucket.0 => *last = bucket.0,
            _ => runs.push((bucket.0, bucket.0)),
        }
    }
    runs
}

impl State {
    /// Returns whether the local shard is at the schema version `schema`.
    fn is_at_schema(&self, schema: CatalogVersion) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.schema == schema)
    }

    /// Returns whether writes to `buckets` may still be applied, by log entries up to the index
    /// `last`, a large commit, or a prepared transaction. The epoch paired with each bucket is
    /// ignored.
    fn has_pending_writes(&self, buckets: &[(BucketId, u32)], last: LogIndex) -> bool {
        let Some(shard) = &self.shard else { return false };
        let is_included = |bucket: BucketId| buckets.iter().any(|(one, _)| *one == bucket);
        let is_written = |prepared: &PreparedTransaction| {
            prepared.writes.iter().any(|write| is_included(write.bucket))
        };
        shard.applied < last
            || shard.store.has_intents()
            || self.has_large_commit()
            || shard.ledger.prepared().any(|(_, prepared)| is_written(prepared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_buckets_form_ranges() {
        let buckets = [3, 4, 5, 9, 11, 12].map(BucketId);
        assert_eq!(contiguous_ranges(&buckets), [(3, 5), (9, 9), (11, 12)]);
    }
}
