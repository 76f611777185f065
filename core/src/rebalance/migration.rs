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
use basalt_shard::transactions::lost;
use basalt_shard::txn::ledger::{Arrival, BucketChange, Holding, HoldingState, Prepared};
use basalt_shard::{ShardMember, TURN_BYTES, TURN_ROWS};
use basalt_storage::{ALL_KEYS, Store};
use basalt_types::RowWrite;

use crate::rpc::client;
use crate::rpc::message::{PartRequest, RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::txn::leader_state::Moving;
use crate::wait;

/// The interval for polling a condition that a migration is waiting for.
const PAUSE: Duration = Duration::from_millis(1);
/// The timeout for each step of a migration.
const PATIENCE: Duration = Duration::from_secs(3);
/// The longest that a global snapshot reader can pin the buckets before it has started reading.
const BUCKETS_KEPT_MAX: Duration = Duration::from_secs(5);
/// How long a migration waits for row locks in its buckets to be released.
const LOCKS_PATIENCE: Duration = Duration::from_millis(500);
/// The longest that migrations are postponed for large transactions and long statements.
const POSTPONED_MAX: Duration = Duration::from_secs(60);
/// The number of row batches that are sent to the destination concurrently.
const PARTS_UNDER_WAY: usize = 4;
/// How long the destination waits for the predecessor of a batch that arrived out of order.
const PART_PATIENCE: Duration = Duration::from_millis(500);
/// The delay between migration attempts.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The delay before the next migration after a destination refused one, for example for lack of
/// memory.
const AFTER_REFUSAL: Duration = Duration::from_secs(2);
/// The idle time after a migration before the cleanup starts.
const CLEANUP_AFTER: Duration = Duration::from_secs(1);
/// The timeout for a registration or cleanup request, which is retried later if it fails.
const REQUEST_PATIENCE: Duration = Duration::from_secs(1);
/// How long the response to the governor waits for a migration to complete.
const MOVE_PATIENCE: Duration = Duration::from_secs(4);

/// Migrates `buckets` to the replica set `to`, as requested by the governor. Responds when the ring
/// records the new owner, or after a timeout.
pub async fn give(me: &Shared, buckets: Vec<BucketId>, to: GroupId) -> ResponseKind {
    wait_for_map(me, &buckets, to).await;
    wait_for_locks(me, &buckets).await;
    wait_for_readers(me).await;
    let (leaves, until) = {
        let state = &mut *me.borrow_mut();
        let own = state.own_group();
        let may_leave =
            !state.moving.begins && state.are_owned_by(own, &buckets) && state.may_give();
        (may_leave, state.now.mono + MOVE_PATIENCE)
    };
    if leaves {
        // Use a separate task, because the request may be canceled partway.
        let spawner = me.borrow().spawner.clone();
        let (left, resolver) = spawner.completion();
        me.borrow_mut().moving.begins = true;
        let (state, leaving) = (me.clone(), buckets.clone());
        spawner.spawn(async move {
            let left = leave(&state, &leaving, to).await;
            state.borrow_mut().moving.begins = false;
            resolver.resolve(left);
        });
        match left.await.unwrap_or_else(|| Err(lost())) {
            Ok(()) => {
                // Start sending immediately, because statements now block on these buckets.
                me.borrow_mut().moving.next_try = Mono::default();
                advance(me);
            }
            Err(error) if error == lost() => return ResponseKind::NotLeader(None),
            Err(error) => tracing::debug!(%error, "bucket migration did not start"),
        }
    }
    while !me.borrow().are_owned_by(to, &buckets) && me.borrow().now.mono < until {
        wait::pause(me).await;
    }
    ResponseKind::Done
}

async fn leave(me: &Shared, buckets: &[BucketId], to: GroupId) -> SqlResult<()> {
    let term = me.borrow().leading_term()?;
    announce(me, to).await?;
    if !me.borrow_mut().may_give() {
        return Err(refused("a conflicting operation has started"));
    }
    change(me, term, BucketChange::Leave { buckets: buckets.to_vec(), to }).await
}

/// Registers `to` in the ring as a migration destination. It may soon hold the only copy of the
/// rows, before the bucket map reflects that.
async fn announce(me: &Shared, to: GroupId) -> SqlResult<()> {
    let (term, takers, entry, deadline) = {
        let state = &mut *me.borrow_mut();
        let (giver, order) = state.next_attempt()?;
        let term = state.leading_term()?;
        let known = state.moving.announced.as_ref().filter(|(of, _)| *of == term);
        if known.is_some_and(|(_, takers)| takers.contains(&to)) {
            return Ok(());
        }
        let mut takers = state.takers();
        takers.insert(to);
        let told = takers.iter().copied().collect();
        let entry = RingEntry::SetTakers { giver, order, takers: told }.encode();
        (term, takers, entry, state.now.mono + REQUEST_PATIENCE)
    };
    match client::ask_leader(me, GroupId::RING, RequestKind::Ring { entry }, deadline).await {
        Answer::Response(ResponseKind::Applied { .. }) => {
            me.borrow_mut().moving.announced = Some((term, takers));
            Ok(())
        }
        Answer::Response(ResponseKind::Failed(error)) => Err(error),
        _ => Err(refused("the ring is not responding")),
    }
}

/// The cleanup after migrations, in which destinations drop the rows of failed attempts and are
/// unregistered from the ring.
struct Cleanup {
    giver: GroupId,
    order: u64,
    schema: CatalogVersion,
    /// The replica sets that may hold rows of failed migrations.
    takers: Vec<GroupId>,
    /// The buckets that this replica set owns, each with the epoch that it would have had at a
    /// destination.
    buckets: Vec<(BucketId, u32)>,
}

async fn clean_up(me: Shared, cleanup: Cleanup) {
    let Cleanup { giver, order, schema, takers, buckets } = cleanup;
    let deadline = me.borrow().now.mono + REQUEST_PATIENCE;
    let take_back = |taker: &GroupId| {
        let arrival = Arrival::cancellation(giver, order, buckets.clone());
        client::ask_part(&me, *taker, PartRequest::Arrive { schema, arrival }, deadline)
    };
    let answers = wait::join(takers.iter().map(take_back)).await;
    for (taker, answer) in takers.iter().zip(answers) {
        if matches!(answer, Answer::Response(ResponseKind::Done)) {
            me.borrow_mut().moving.uncleaned_takers.remove(taker);
        }
    }
    // Unregister unresponsive destinations too, because they hold no needed rows and must not block
    // other operations.
    let entry = RingEntry::SetTakers { giver, order, takers: Vec::new() }.encode();
    let deadline = me.borrow().now.mono + REQUEST_PATIENCE;
    if me.borrow().takers_told(giver) {
        client::ask_leader(&me, GroupId::RING, RequestKind::Ring { entry }, deadline).await;
    }
    let state = &mut *me.borrow_mut();
    state.moving.is_cleaning_up = false;
    state.moving.clean_up_at = state.now.mono + CLEANUP_AFTER;
}

impl State {
    /// Returns whether the bucket map assigns all `buckets` to `owner`.
    fn are_owned_by(&self, owner: GroupId, buckets: &[BucketId]) -> bool {
        buckets.iter().all(|bucket| self.routes.owner(*bucket) == owner)
    }

    /// Returns whether a new outbound migration may start.
    fn may_give(&mut self) -> bool {
        let is_postponed = self.postpones_moves();
        self.shard.as_ref().is_some_and(|shard| {
            !is_postponed
                && shard.building().is_none()
                && !self.changes_rows()
                && self.now.mono >= self.moving.not_before
                && shard.ledger.leaving().next().is_none()
        })
    }

    /// Returns this replica set's ID and a new attempt number, which is higher than any earlier one
    /// because it includes the term.
    fn next_attempt(&mut self) -> SqlResult<(GroupId, u64)> {
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        let term = shard.leading().ok_or_else(lost)?;
        self.moving.attempts += 1;
        Ok((shard.group.id(), term.0 << 32 | self.moving.attempts))
    }

    /// Returns the destination of a bucket whose outbound migration is unfinished: it is leaving,
    /// or has been relinquished but the bucket map does not show that yet.
    fn taker_of(&self, (bucket, held): (BucketId, Holding)) -> Option<GroupId> {
        match held.state {
            HoldingState::Leaving { to } => Some(to),
            HoldingState::Given { to, .. } if self.routes.owner(bucket) == self.own_group() => {
                Some(to)
            }
            _ => None,
        }
    }

    /// Returns the replica sets that may hold rows of this replica set's buckets.
    fn takers(&self) -> BTreeSet<GroupId> {
        let holdings = self.shard.iter().flat_map(|shard| shard.ledger.holdings());
        let told = self.ring.iter().flat_map(|ring| ring.state.takers_of(self.own_group()));
        holdings.filter_map(|held| self.taker_of(held)).chain(told.copied()).collect()
    }

    fn takers_told(&self, giver: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| !ring.state.takers_of(giver).is_empty())
    }

    /// Starts a cleanup if one is due and any destinations are registered or uncleaned, and returns
    /// its parameters. No migration may be in progress.
    fn begin_cleanup(&mut self) -> Option<Cleanup> {
        let Moving { begins, is_cleaning_up, clean_up_at, .. } = self.moving;
        let shard = self.shard.as_ref()?;
        // The entries of earlier leaders must be applied first.
        let knows_all = Some(shard.applied_term) == shard.leading();
        if begins || is_cleaning_up || self.now.mono < clean_up_at || !knows_all || !self.caught_up
        {
            return None;
        }
        let mut takers = &self.takers() | &self.moving.uncleaned_takers;
        if takers.is_empty() {
            return None;
        }
        takers.retain(|taker| !self.has_ended(*taker));
        let schema = shard.schema;
        let stayed = shard.ledger.holdings().filter(|(_, held)| held.state == HoldingState::Owned);
        let buckets = stayed.map(|(bucket, held)| (bucket, held.epoch + 1)).collect();
        self.moving.uncleaned_takers.clone_from(&takers);
        let (giver, order) = self.next_attempt().ok()?;
        (self.moving.announced, self.moving.is_cleaning_up) = (None, true);
        Some(Cleanup { giver, order, schema, takers: takers.into_iter().collect(), buckets })
    }

    /// Returns the next batch number that this destination expects for the attempt of `arrival`.
    fn next_part(&self, arrival: &Arrival) -> u32 {
        let appended = self.moving.appended.get(&arrival.from);
        let appended = appended.filter(|(attempt, _)| *attempt == arrival.attempt);
        let committed = arrival.buckets.first().and_then(|(bucket, _)| {
            let held = self.shard.as_ref()?.ledger.holding(*bucket)?;
            match held.state {
                HoldingState::Arriving { next, .. }
                    if held.came_by(arrival.from, arrival.attempt) =>
                {
                    Some(next)
                }
                _ => None,
            }
        });
        appended.map(|(_, next)| *next).max(committed).unwrap_or(0)
    }

    /// Returns whether migrations are postponed for work that would be expensive to retry: a large
    /// transaction, such as a bulk load, or a long statement with an exclusive lock.
    fn postpones_moves(&mut self) -> bool {
        let now = self.now.mono;
        if !self.transactions.has_large_writer(now) && self.slices.exclusive_locks() == 0 {
            self.moving.postponed_since = None;
            return false;
        }
        let since = *self.moving.postponed_since.get_or_insert(now);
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
async fn wait_for_map(me: &Shared, buckets: &[BucketId], to: GroupId) {
    let late = me.borrow().now.mono + PATIENCE;
    let is_old = |state: &State| {
        let is_known = |owner| state.are_owned_by(owner, buckets);
        state.now.mono < late && !is_known(state.own_group()) && !is_known(to)
    };
    while is_old(&me.borrow()) {
        wait::pause_for(me, PAUSE).await;
    }
}

/// Waits, with a timeout, until no global snapshot reader has pinned the buckets, because a
/// migration would fail its reads.
async fn wait_for_readers(me: &Shared) {
    let late = me.borrow().now.mono + PATIENCE;
    let is_read = |state: &State| {
        let now = state.now.mono;
        state.transactions.has_pinned_buckets(now) && now < late
    };
    while is_read(&me.borrow()) {
        wait::pause_for(me, PAUSE).await;
    }
}

/// Waits briefly for a moment when no transaction holds a row lock in `buckets`, because a
/// migration would abort it.
async fn wait_for_locks(me: &Shared, buckets: &[BucketId]) {
    let late = me.borrow().now.mono + LOCKS_PATIENCE;
    let buckets = buckets.iter().copied().collect();
    let is_locked =
        |state: &State| state.now.mono < late && state.transactions.locks.has_any_in(&buckets);
    while is_locked(&me.borrow()) {
        wait::pause_for(me, 5 * PAUSE).await;
    }
}

/// Pins this replica set's buckets until the transaction `id` ends or the pin expires. Returns once
/// no outbound migration is in progress, or after a timeout.
pub async fn pin(me: &Shared, id: TransactionId, interrupt: &Interrupt) -> SqlResult<()> {
    let late = {
        let state = &mut *me.borrow_mut();
        let until = state.now.mono + BUCKETS_KEPT_MAX;
        state.transactions.pin_buckets(id, until);
        state.now.mono + PATIENCE
    };
    let is_unsettled = |state: &State| {
        let own = state.own_group();
        let holdings = state.shard.iter().flat_map(|shard| shard.ledger.holdings());
        let mut on_their_way = holdings.filter(|(bucket, held)| match held.state {
            HoldingState::Leaving { .. } => true,
            HoldingState::Given { .. } => state.routes.owner(*bucket) == own,
            HoldingState::Owned | HoldingState::Arriving { .. } => false,
        });
        state.now.mono < late && (state.moving.begins || on_their_way.next().is_some())
    };
    while is_unsettled(&me.borrow()) {
        interrupt.check()?;
        wait::pause_for(me, PAUSE).await;
    }
    Ok(())
}

/// Checks that rows encoded for `schema` may be ingested. A truncation on only one side would
/// resurrect or lose rows, and a running backfill or unique index build would miss them.
fn check_arrives(state: &State, schema: CatalogVersion) -> SqlResult<()> {
    let is_building = state.shard.as_ref().is_some_and(|shard| shard.building().is_some());
    if state.has_tables_of(schema) && !state.changes_rows() && !is_building {
        return Ok(());
    }
    Err(refused("a schema change is in progress"))
}

/// Ingests a batch of migrating rows on the destination, or drops the rows of a canceled attempt.
/// Returns once the change is committed and applied.
pub async fn arrive(
    me: &Shared,
    schema: CatalogVersion,
    mut arrival: Arrival,
) -> SqlResult<Option<LogIndex>> {
    if arrival.is_cancellation() {
        let state = me.borrow();
        let ledger = state.shard.as_ref().map(|shard| &shard.ledger);
        let ends = |(bucket, epoch): &(BucketId, u32)| {
            let held = ledger.and_then(|ledger| ledger.holding(*bucket));
            held.is_some_and(|held| arrival.ends(held, *epoch))
        };
        arrival.buckets = arrival.buckets.iter().copied().filter(ends).collect();
        if arrival.buckets.is_empty() {
            return Ok(None);
        }
        basalt_runtime::sometimes!("buckets: rows of a failed migration dropped");
    }
    check_arrives(&me.borrow(), schema)?;
    me.borrow_mut().admit(Store::memory_for(&arrival.rows))?;
    let Arrival { from, attempt, part, .. } = arrival;
    let late = me.borrow().now.mono + PART_PATIENCE;
    while me.borrow().next_part(&arrival) < part && me.borrow().now.mono < late {
        basalt_runtime::sometimes!("buckets: batch arrived out of order");
        wait::pause_for(me, PAUSE).await;
    }
    // Check again, because a schema change may have started during the wait.
    check_arrives(&me.borrow(), schema)?;
    me.borrow_mut().moving.appended.insert(from, (attempt, part + 1));
    let buckets: Vec<BucketId> = arrival.buckets.iter().map(|(bucket, _)| *bucket).collect();
    let term = me.borrow().leading_term()?;
    change(me, term, BucketChange::Arrive(arrival)).await?;
    let state = me.borrow();
    let has_come = |bucket: &BucketId| {
        let held = state.shard.as_ref().and_then(|shard| shard.ledger.holding(*bucket));
        held.is_some_and(|held| {
            let next = match held.state {
                HoldingState::Arriving { next, .. } => next,
                _ => 0,
            };
            held.came_by(from, attempt) && next > part
        })
    };
    if buckets.iter().all(has_come) { Ok(None) } else { Err(refused("the attempt was superseded")) }
}

/// Takes ownership of buckets whose rows have been ingested and which the source has relinquished.
/// This is idempotent.
pub async fn own(
    me: &Shared,
    buckets: Vec<BucketId>,
    from: GroupId,
    attempt: u64,
) -> SqlResult<Option<LogIndex>> {
    let has_all = |state: &State| {
        let shard = state.shard.as_ref();
        // The bucket may have been owned and then migrated onward since.
        let is_past = |bucket: &BucketId| {
            let held = shard.and_then(|shard| shard.ledger.holding(*bucket));
            held.is_some_and(|held| !matches!(held.state, HoldingState::Arriving { .. }))
        };
        buckets.iter().all(is_past)
    };
    if !has_all(&me.borrow()) {
        let term = me.borrow().leading_term()?;
        change(me, term, BucketChange::Own { buckets: buckets.clone(), from, attempt }).await?;
    }
    if has_all(&me.borrow()) { Ok(None) } else { Err(refused("the rows have not arrived")) }
}

fn refused(why: &str) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, format!("cannot migrate buckets: {why}"))
}

/// Appends a bucket ownership change and waits until it is applied. Fails unless this instance is
/// still the leader in `term`, because an intervening leader may have restarted the migration,
/// which makes the destination drop the rows sent earlier.
async fn change(me: &Shared, term: Term, change: BucketChange) -> SqlResult<()> {
    let index = {
        let state = &mut *me.borrow_mut();
        let now = state.now;
        let serves =
            |shard: &&mut ShardMember| shard.leading() == Some(term) && shard.may_serve(now);
        let shard = state.shard.as_mut().filter(serves).ok_or_else(lost)?;
        shard.change_buckets(now, change).map_err(|_| lost())?
    };
    in_force(me, term, index).await
}

async fn in_force(me: &Shared, term: Term, index: LogIndex) -> SqlResult<()> {
    loop {
        {
            let state = me.borrow();
            let shard = state.shard.as_ref().filter(|shard| shard.leading() == Some(term));
            if shard.ok_or_else(lost)?.applied >= index {
                return Ok(());
            }
        }
        wait::pause_for(me, PAUSE).await;
    }
}

/// Resumes unfinished outbound migrations as part of housekeeping, or starts the cleanup if there
/// are none.
pub fn advance(me: &Shared) {
    let spawner = {
        let state = &mut *me.borrow_mut();
        let now = state.now;
        let is_due = !state.moving.is_busy && now.mono >= state.moving.next_try;
        let Some(shard) = state.shard.as_ref().filter(|shard| is_due && shard.may_serve(now))
        else {
            return;
        };
        if !shard.ledger.holdings().any(|held| state.taker_of(held).is_some()) {
            state.moving.next_try = now.mono + AGAIN_AFTER;
            if let Some(cleanup) = state.begin_cleanup() {
                state.spawner.spawn(clean_up(me.clone(), cleanup));
            }
            return;
        }
        state.moving.is_busy = true;
        state.spawner.clone()
    };
    let me = me.clone();
    spawner.spawn(async move {
        let moved = hand_over(&me).await;
        let state = &mut *me.borrow_mut();
        state.moving.is_busy = false;
        state.moving.clean_up_at = state.now.mono + CLEANUP_AFTER;
        if let Err(error) = moved {
            tracing::debug!(%error, "bucket migration failed: will retry");
            state.moving.next_try = state.now.mono + AGAIN_AFTER;
            // Clean up promptly, so that the destination drops the rows of an aborted migration.
            state.moving.clean_up_at = state.now.mono;
        }
    });
}

/// Advances every unfinished outbound migration: notifies the new owners of relinquished buckets,
/// and sends and relinquishes the leaving ones.
async fn hand_over(me: &Shared) -> SqlResult<()> {
    let term = me.borrow().leading_term()?;
    let (own, leaving, given) = {
        let state = me.borrow();
        let shard = state.shard.as_ref().ok_or_else(lost)?;
        let own = shard.group.id();
        let mut leaving: BTreeMap<GroupId, Vec<(BucketId, u32)>> = BTreeMap::new();
        let mut given: BTreeMap<(GroupId, u64), Vec<BucketId>> = BTreeMap::new();
        for (bucket, held) in shard.ledger.holdings() {
            match held.state {
                HoldingState::Leaving { to } => {
                    leaving.entry(to).or_default().push((bucket, held.epoch + 1));
                }
                HoldingState::Given { to, attempt } if state.routes.owner(bucket) == own => {
                    given.entry((to, attempt)).or_default().push(bucket);
                }
                _ => {}
            }
        }
        (own, leaving, given)
    };
    for ((to, attempt), buckets) in given {
        tell_owner(me, own, (to, attempt), buckets).await?;
    }
    for (to, buckets) in leaving {
        let ids: Vec<BucketId> = buckets.iter().map(|(bucket, _)| *bucket).collect();
        match send_rows(me, term, own, to, buckets).await {
            Ok(attempt) => {
                basalt_runtime::sometimes!("buckets: migrated to another replica set");
                if basalt_runtime::canary!(OwnBeforeHandoff) {
                    tell_owner(me, own, (to, attempt), ids.clone()).await?;
                }
                change(me, term, BucketChange::Given { buckets: ids.clone(), attempt }).await?;
                tell_owner(me, own, (to, attempt), ids).await?;
            }
            // The next leader resumes the migration.
            Err(error) if error == lost() => return Err(error),
            Err(error) => {
                basalt_runtime::sometimes!("buckets: migration aborted");
                change(me, term, BucketChange::Stay { buckets: ids }).await?;
                let state = &mut *me.borrow_mut();
                state.moving.not_before = state.now.mono + AFTER_REFUSAL;
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Sends the rows of leaving buckets, given with their new epochs, to `to`. Returns the attempt
/// number under which they were ingested.
async fn send_rows(
    me: &Shared,
    term: Term,
    own: GroupId,
    to: GroupId,
    buckets: Vec<(BucketId, u32)>,
) -> SqlResult<u64> {
    let (mut deadline, last) = {
        let state = me.borrow();
        let shard = state.shard.as_ref().ok_or_else(lost)?;
        (state.now.mono + PATIENCE, shard.group.last_index())
    };
    // New writes to the buckets are rejected, so only earlier entries and in-progress commits can
    // still change them.
    while me.borrow().has_use_of(&buckets, last) && !basalt_runtime::canary!(SendRowsEarly) {
        if me.borrow().now.mono >= deadline {
            return Err(refused("timed out waiting for transactions"));
        }
        wait::pause_for(me, PAUSE).await;
    }
    // The previous leader may have relinquished the buckets in an entry that was only just applied.
    // Sending them again would erase the rows at their new owner.
    let is_leaving = |(bucket, epoch): &(BucketId, u32)| {
        let state = me.borrow();
        let held = state.shard.as_ref().and_then(|shard| shard.ledger.holding(*bucket));
        held.is_some_and(|held| {
            held.state == HoldingState::Leaving { to } && held.epoch + 1 == *epoch
        })
    };
    if !buckets.iter().all(is_leaving) {
        basalt_runtime::sometimes!("buckets: relinquished by the previous leader");
        return Err(lost());
    }
    let (attempt, schema) = {
        let state = &mut *me.borrow_mut();
        let (_, attempt) = state.next_attempt()?;
        let shard = state.shard.as_ref().ok_or_else(lost)?;
        (attempt, shard.schema)
    };
    let (mut part, mut last, mut is_done) = (0, None, false);
    while !is_done {
        let mut parts = Vec::with_capacity(PARTS_UNDER_WAY);
        while parts.len() < PARTS_UNDER_WAY && !is_done {
            if !parts.is_empty() {
                wait::next_turn(me).await;
            }
            let (mut rows, is_last) = {
                let state = me.borrow();
                let leads = |shard: &&ShardMember| shard.leading() == Some(term);
                let shard = state.shard.as_ref().filter(leads).ok_or_else(lost)?;
                if !state.has_tables_of(schema) {
                    return Err(refused("the tables have changed"));
                }
                rows_behind(shard, &buckets, last.as_ref())
            };
            last = rows.last().cloned();
            if basalt_runtime::canary!(MoveDropsRow) && rows.len() > 20 {
                rows.pop();
            }
            let buckets = buckets.clone();
            let arrival = Arrival { from: own, attempt, buckets, part, is_last, rows };
            parts.push(PartRequest::Arrive { schema, arrival });
            (part, is_done) = (part + 1, is_last);
        }
        let sent = parts.into_iter().map(|what| client::ask_part(me, to, what, deadline));
        for answer in wait::join(sent).await {
            match answer {
                Answer::Response(ResponseKind::Done) => {}
                Answer::Response(ResponseKind::Failed(error)) => return Err(error),
                _ => return Err(refused("the destination is not responding")),
            }
        }
        // Extend the deadline after each round, because a large bucket takes long.
        deadline = me.borrow().now.mono + PATIENCE;
    }
    Ok(attempt)
}

/// Returns the next batch of rows in `buckets` after the row `last`, sized for one log entry, and
/// whether it is the final batch.
fn rows_behind(
    shard: &ShardMember,
    buckets: &[(BucketId, u32)],
    last: Option<&RowWrite>,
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
                if rows.len() >= TURN_ROWS || bytes >= TURN_BYTES {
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

/// Tells the destination to take ownership of `buckets`, and then records the new owner in the
/// ring.
async fn tell_owner(
    me: &Shared,
    from: GroupId,
    (to, attempt): (GroupId, u64),
    buckets: Vec<BucketId>,
) -> SqlResult<()> {
    let deadline = me.borrow().now.mono + PATIENCE;
    let what = PartRequest::Own { buckets: buckets.clone(), from, attempt };
    match client::ask_part(me, to, what, deadline).await {
        Answer::Response(ResponseKind::Done) => {}
        Answer::Response(ResponseKind::Failed(error)) => return Err(error),
        _ => return Err(refused("the new owner is not responding")),
    }
    for (first, last) in runs(&buckets) {
        let entry = RingEntry::SetBucketOwner { first, last, owner: to }.encode();
        let told =
            client::ask_leader(me, GroupId::RING, RequestKind::Ring { entry }, deadline).await;
        if !matches!(told, Answer::Response(ResponseKind::Applied { .. })) {
            return Err(refused("the ring is not responding"));
        }
    }
    // Wait for the local bucket map, because it determines whether this step is repeated.
    while me.borrow().now.mono < deadline
        && buckets.iter().any(|bucket| me.borrow().routes.owner(*bucket) == from)
    {
        wait::pause_for(me, PAUSE).await;
    }
    Ok(())
}

/// Groups the sorted `buckets` into inclusive ranges of consecutive numbers.
fn runs(buckets: &[BucketId]) -> Vec<(u16, u16)> {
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
    /// Returns whether a schema change is rewriting or validating rows, and would miss rows that
    /// migrate.
    fn changes_rows(&self) -> bool {
        let is_closed = |shard: &ShardMember| !shard.closed_tables().is_empty();
        self.changing_rows.is_some() || self.shard.as_ref().is_some_and(is_closed)
    }

    /// Returns whether the local shard is at the schema version `schema`.
    fn has_tables_of(&self, schema: CatalogVersion) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.schema == schema)
    }

    /// Returns whether writes to `buckets` may still be applied: by entries up to `last`, a large
    /// commit, or a prepared transaction.
    fn has_use_of(&self, buckets: &[(BucketId, u32)], last: LogIndex) -> bool {
        let Some(shard) = &self.shard else { return false };
        let is_one = |bucket: BucketId| buckets.iter().any(|(one, _)| *one == bucket);
        let is_written =
            |prepared: &Prepared| prepared.writes.iter().any(|write| is_one(write.bucket));
        shard.applied < last
            || shard.store.has_intents()
            || !self.large.is_free()
            || shard.ledger.prepared().any(|(_, prepared)| is_written(prepared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_told_together() {
        let buckets = [3, 4, 5, 9, 11, 12].map(BucketId);
        assert_eq!(runs(&buckets), [(3, 5), (9, 9), (11, 12)]);
    }
}
