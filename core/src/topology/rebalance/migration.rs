//! Online migration of buckets between replica sets.
//!
//! The governor chooses the buckets and their destination, and the source's leader does the rest:
//!
//! ```text
//!   source                                                destination
//!   copy      scan the rows ────────────────────────────► Arrive … Arrive
//!   catch up  send the rows written since ──────────────► Arrive … Arrive
//!   drain     wait for the transactions that use the buckets
//!   freeze    stop serving; send at most one more round ► Arrive, the last part
//!   Given     ownership is relinquished ────────────────► Own: reads and writes resume
//!             update the ring's bucket map
//! ```
//!
//! The buckets are served until the freeze, whose duration does not depend on their size. Nothing
//! before `Given` is in the source's log. If its leader fails earlier, the next one serves the
//! buckets at once, the destination discards its copy, and the governor starts over.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{BucketId, GroupId, SqlResult, SqlState, Term, TierBuckets};
use basalt_cluster::activity::{MigrationPhase, MigrationProgress};
use basalt_cluster::parameters;
use basalt_runtime::memory::{MemoryDemand, MemoryUse};
use basalt_shard::transactions::{AlsoAffected, BucketUser, Transactions, transaction_lost};
use basalt_shard::txn::ledger::BucketChange;

use super::handover::{
    self, POLL_INTERVAL, STEP_TIMEOUT, apply_bucket_change, migration_error, next_attempt,
};
use super::row_stream::RowStream;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::replicas::handovers::{Handover, is_handing_over};
use crate::context::replicas::leader::drain::{Drain, DrainConditions};
use crate::context::replicas::leader::migration::Outbound;
use crate::context::replicas::leader::throttle::{Lag, Throttle};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::services::wait;
use crate::transactions::txn::locks::migration_gate;
use crate::transactions::txn::remote::global_copies;

/// The interval at which a migration checks on the long transactions that it waits for.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before the next migration after one has failed or was refused.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay before the next migration after a destination ran out of memory.
const OUT_OF_MEMORY_BACKOFF: Duration = Duration::from_secs(2);
/// How long the response to the governor waits for a migration to complete.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a migration waits for long transactions after the governor has last requested it.
const REQUEST_LIFETIME: Duration = Duration::from_secs(15);
/// New transactions wait for a handover for at most the leader wait timeout divided by this number.
const PAUSE_DIVISOR: u32 = 5;
/// How long a handover waits for transactions once its source is running out of memory.
const URGENT_HANDOVER_TIMEOUT: Duration = Duration::from_millis(200);
/// A source counts as having at least its memory limit divided by this number as room, so that a
/// few writes do not make a handover urgent.
const GROWTH_DIVISOR_MAX: u64 = 50;

/// Migrates `buckets` to the replica set `to`, as requested by the governor. Responds when the
/// migration has ended, or after a timeout, in which case it continues.
pub async fn migrate(
    instance: &InstanceHandle,
    buckets: Vec<BucketId>,
    to: GroupId,
) -> ResponseKind {
    wait_for_map(instance, &buckets, to).await;
    match request(instance, buckets.into_iter().collect(), Some(to)).await {
        Ok(()) => ResponseKind::Done,
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Drops this replica set's copy of the global tables, as requested by the governor, which repeats
/// the request until the ring no longer lists the copy.
pub async fn drop_global_tables(instance: &InstanceHandle) -> SqlResult<()> {
    if instance.borrow().replicas.owns(BucketId::GLOBAL) {
        request(instance, [BucketId::GLOBAL].into(), None).await?;
    }
    global_copies::unlist_if_dropped(instance).await
}

/// Waits, with a timeout, until the local bucket map assigns `buckets` to this replica set or
/// already to `to`. With a staler map, a migration could appear recorded in the ring before it is.
async fn wait_for_map(instance: &InstanceHandle, buckets: &[BucketId], to: GroupId) {
    let deadline = instance.borrow().env.now.mono + STEP_TIMEOUT;
    let buckets = buckets.to_vec();
    let is_old = move |state: &State| {
        let is_known =
            |owner| buckets.iter().all(|at| state.replicas.bucket_map.owners(*at).contains(&owner));
        !is_known(state.replicas.own_group()) && !is_known(to)
    };
    wait::while_blocked(instance, deadline, is_old).await;
}

/// The reaction of a source to a request for a migration.
enum Admission {
    Started(u64),
    /// The attempt with this number is already in progress, possibly for other buckets.
    Running(u64),
    /// A migration can start shortly.
    Delayed,
    Refused,
}

/// Starts sending `buckets` to `to`, or dropping them for `None`, unless a migration is in
/// progress. Waits, with a timeout, for that migration to end. Fails if this instance stops being
/// the leader.
async fn request(
    instance: &InstanceHandle,
    buckets: BTreeSet<BucketId>,
    to: Option<GroupId>,
) -> SqlResult<()> {
    let term = instance.borrow().replicas.leading_term()?;
    let deadline = instance.borrow().env.now.mono + RESPONSE_TIMEOUT;
    let attempt = loop {
        let admission = {
            let state = &mut *instance.borrow_mut();
            let memory = state.memory.usage(&state.env, &state.replicas);
            admit_migration(&state.env, &mut state.replicas, memory, term, &buckets, to)?
        };
        match admission {
            Admission::Started(attempt) => {
                // Use a separate task, because the migration can outlast the request.
                instance.borrow().env.spawner.spawn(run(instance.clone(), term, to));
                break attempt;
            }
            Admission::Running(attempt) => break attempt,
            Admission::Delayed if instance.borrow().env.now.mono < deadline => {
                wait::pause(instance).await
            }
            Admission::Delayed | Admission::Refused => {
                wait::pause_for(instance, RETRY_DELAY).await;
                return Ok(());
            }
        }
    };
    let is_running = move |state: &State| {
        state.replicas.outbound_migration().is_some_and(|out| out.attempt == attempt)
    };
    wait::while_blocked(instance, deadline, is_running).await;
    Ok(())
}

/// Runs the outbound migration of `term` to its end.
async fn run(instance: InstanceHandle, term: Term, to: Option<GroupId>) {
    let done = match to {
        Some(to) => send_buckets(&instance, term, to).await,
        None => drop_copy(&instance, term).await,
    };
    let state = &mut *instance.borrow_mut();
    let now = state.env.now.mono;
    let Ok(migration) = state.replicas.migration_in(term) else { return };
    migration.outbound = None;
    migration.end_task(now);
    if let Err(error) = done {
        tracing::debug!(%error, "bucket migration failed: will retry");
        let is_full = error.state == SqlState::OutOfMemory;
        migration.not_before = now + if is_full { OUT_OF_MEMORY_BACKOFF } else { RETRY_DELAY };
    }
}

async fn send_buckets(instance: &InstanceHandle, term: Term, to: GroupId) -> SqlResult<()> {
    let handover = {
        let state = &mut *instance.borrow_mut();
        let Outbound { attempt, buckets, .. } = state.replicas.outbound_in(term)?;
        Handover { to, attempt: *attempt, buckets: buckets.iter().copied().collect() }
    };
    let mut stream = RowStream::begin(instance, term, to)?;
    let mut frozen_at = None;
    let released = async {
        freeze_when_ready(instance, term, Some(&mut stream)).await?;
        frozen_at = Some(instance.borrow().env.now.mono);
        stream.send_last_rows().await?;
        let Handover { to, attempt, buckets } = handover.clone();
        apply_bucket_change(instance, term, BucketChange::Given { buckets, to, attempt }).await
    };
    let mut done = released.await;
    if done.is_ok() {
        basalt_runtime::sometimes!("buckets: migrated to another replica set");
        let is_served = handover.buckets.iter().any(|at| instance.borrow().replicas.owns(*at));
        assert!(!is_served, "a bucket would have two owners");
        let count = handover.buckets.len() as u64;
        instance.borrow_mut().env.collector.metrics.migrations.buckets_sent += count;
        let seen = instance.borrow().replicas.seen_ring_index();
        done = handover::complete(instance, term, handover, seen).await;
    } else {
        let state = &mut *instance.borrow_mut();
        abandon_migration(&mut state.env, &mut state.replicas, term);
    }
    if let Some(frozen_at) = frozen_at {
        let state = &mut *instance.borrow_mut();
        let metrics = &mut state.env.collector.metrics.migrations;
        metrics.handover_time.observe(state.env.now.mono.since(frozen_at));
        if let Ok(outbound) = state.replicas.outbound_in(term) {
            outbound.drain = Drain::default();
        }
    }
    stream.close().await;
    done
}

async fn drop_copy(instance: &InstanceHandle, term: Term) -> SqlResult<()> {
    let dropped = async {
        freeze_when_ready(instance, term, None).await?;
        apply_bucket_change(instance, term, BucketChange::DropCopy).await
    };
    dropped.await.inspect_err(|_| {
        let state = &mut *instance.borrow_mut();
        abandon_migration(&mut state.env, &mut state.replicas, term);
    })
}

/// The next action of a migration whose buckets are still served.
enum Next {
    Register(GroupId),
    Send,
    Wait(Duration),
    Frozen,
}

/// Sends rows through `stream`, if any, until the destination has caught up and no transaction uses
/// the buckets, and then freezes them.
async fn freeze_when_ready(
    instance: &InstanceHandle,
    term: Term,
    mut stream: Option<&mut RowStream<'_>>,
) -> SqlResult<()> {
    let steps = async {
        loop {
            let next = instance.borrow_mut().advance_migration(term, stream.as_deref_mut())?;
            match (next, &mut stream) {
                (Next::Frozen, _) => return Ok(()),
                (Next::Register(to), _) => handover::register(instance, term, to).await?,
                (Next::Wait(time), _) => wait::pause_for(instance, time).await,
                (Next::Send, Some(stream)) => {
                    // The backlog may consist of rows that wait for a schema change.
                    if !stream.send_round().await? && !stream.copy.can_scan() {
                        wait::pause_for(instance, POLL_INTERVAL).await;
                    }
                }
                (Next::Send, None) => unreachable!("a migration without a destination sends rows"),
            }
        }
    };
    wait::with_background(steps, migration_gate::admit_lock_holders(instance, term)).await
}

/// Returns how long a handover waits for transactions before it aborts them.
pub fn handover_timeout(env: &Env, replicas: &Replicas) -> Duration {
    let ring = replicas.ring.as_ref().map(|ring| &ring.state);
    let seconds =
        ring.map(|ring| ring.tier_number(parameters::HANDOVER_TIMEOUT, replicas.own_tier(env)));
    Duration::from_secs(seconds.unwrap_or(0))
}

/// Returns how long the outbound migration waits for transactions. One session must not make all
/// writes fail, so the wait ends while the growing rows still fit, or at the latest when one does
/// not.
fn patience(state: &State) -> Duration {
    let State { env, replicas, memory, .. } = state;
    let timeout = handover_timeout(env, replicas);
    let is_urgent = replicas.outbound_migration().is_some_and(|outbound| {
        replicas.row_bytes() > outbound.row_bytes_max
            || memory.is_under_pressure(env) && memory.is_short(env, replicas)
    });
    if is_urgent { timeout.min(URGENT_HANDOVER_TIMEOUT) } else { timeout }
}

/// Returns the longest that the gate for new transactions may stay closed.
fn gate_timeout(env: &Env) -> Duration {
    env.config.times.leader_wait_timeout / PAUSE_DIVISOR
}

/// Returns whether the governor may move rows to the replica set `to`, or for `None`, make this one
/// drop them.
fn is_rebalancing_enabled(replicas: &Replicas, to: Option<GroupId>) -> bool {
    replicas.ring.iter().any(|ring| ring.state.may_rebalance(to.unwrap_or(replicas.own_group())))
}

/// Returns whether the replica set `to` may receive buckets, which it may not once it leaves.
fn is_destination(replicas: &Replicas, to: GroupId) -> bool {
    let set = replicas.ring.as_ref().and_then(|ring| ring.state.replicasets.get(&to));
    set.is_some_and(|set| !set.is_leaving())
        && !replicas.is_group_removed(to)
        && to != replicas.own_group()
}

/// Returns whether, by the bucket map, this replica set may send `buckets` to `to`. The global
/// tables must go first, so that every owner of buckets can read them locally.
fn may_send(replicas: &Replicas, buckets: &BTreeSet<BucketId>, to: GroupId) -> bool {
    let has_copy = replicas.bucket_map.global_copies().contains(&to);
    let is_next = |bucket: &BucketId| (*bucket == BucketId::GLOBAL) != has_copy;
    let tier = replicas.ring.as_ref().map(|ring| ring.state.buckets_in_tier_of(to));
    let tier = tier.unwrap_or_default();
    is_destination(replicas, to)
        && !tier.is_empty()
        && buckets.iter().all(|at| *at == BucketId::GLOBAL || tier.contains(*at))
        && buckets
            .iter()
            .all(|at| is_next(at) && replicas.bucket_map.owner(*at) == replicas.own_group())
}

/// Returns whether this replica set can do without the global tables. The governor cannot tell,
/// because the bucket map does not show unfinished handovers.
fn may_drop_copy(replicas: &Replicas) -> bool {
    replicas.owned_bucket_count() == 0
        && replicas.shard.iter().all(|shard| shard.ledger.staged_attempts().is_empty())
}

/// Decides on a request to send `buckets` to `to`, and creates the state of a new migration.
fn admit_migration(
    env: &Env,
    replicas: &mut Replicas,
    memory: MemoryUse,
    term: Term,
    buckets: &BTreeSet<BucketId>,
    to: Option<GroupId>,
) -> SqlResult<Admission> {
    let now = env.now;
    let migration = replicas.migration_in(term)?;
    if let Some(outbound) = &mut migration.outbound {
        if outbound.progress.destination == to {
            outbound.requested_at = now.mono;
        }
        return Ok(Admission::Running(outbound.attempt));
    }
    let is_delayed = migration.is_busy || now.mono < migration.not_before;
    if is_delayed || !replicas.knows_all_handovers(env) || is_handing_over(replicas) {
        return Ok(Admission::Delayed);
    }
    let is_owned = !buckets.is_empty() && buckets.iter().all(|bucket| replicas.owns(*bucket));
    let is_allowed = match to {
        Some(to) => may_send(replicas, buckets, to),
        None => may_drop_copy(replicas),
    };
    if !is_owned || !is_allowed {
        return Ok(Admission::Refused);
    }
    let store = &replicas.shard.as_ref().ok_or_else(transaction_lost)?.store;
    let progress = MigrationProgress {
        source: replicas.own_group(),
        destination: to,
        phase: MigrationPhase::Copying,
        started: now.wall.since_2000(),
        buckets: buckets.len() as u64,
        rows_total: buckets.iter().map(|bucket| store.bucket_keys(*bucket)).sum(),
        rows_sent: 0,
        rows_pending: 0,
        blockers: Vec::new(),
    };
    let (attempt, is_automatic) =
        (next_attempt(replicas, term)?, is_rebalancing_enabled(replicas, to));
    // The other half of the room is for the rows that arrive during the handover and later steps.
    let room = memory.available(MemoryDemand::Growth).max(memory.limit / GROWTH_DIVISOR_MAX);
    let row_bytes_max = replicas.row_bytes() + room / 2;
    let migration = replicas.migration_in(term)?;
    migration.is_busy = true;
    migration.outbound = Some(Outbound {
        attempt,
        buckets: buckets.clone(),
        requested_at: now.mono,
        is_automatic,
        progress,
        drain: Drain::default(),
        blocked_since: None,
        row_bytes_max,
        throttle: Throttle::default(),
    });
    Ok(Admission::Started(attempt))
}

/// Fails if the governor no longer wants the outbound migration.
fn check_wanted(env: &Env, replicas: &Replicas) -> SqlResult<()> {
    let outbound = replicas.outbound_migration().ok_or_else(transaction_lost)?;
    let is_expired = env.now.mono >= outbound.requested_at + REQUEST_LIFETIME;
    if outbound.is_automatic && !is_rebalancing_enabled(replicas, outbound.progress.destination) {
        Err(migration_error("rebalancing was paused"))
    } else if outbound.progress.destination.is_some_and(|to| !is_destination(replicas, to)) {
        Err(migration_error("the destination is leaving the cluster"))
    } else if is_expired && outbound.drain.has_long_blockers() {
        Err(migration_error("the governor has stopped requesting it"))
    } else {
        Ok(())
    }
}

/// Returns the transactions and statements that the outbound migration would abort or restart.
fn bucket_users(replicas: &Replicas, transactions: &Transactions) -> SqlResult<Vec<BucketUser>> {
    let (Some(shard), Some(outbound)) = (&replicas.shard, replicas.outbound_migration()) else {
        return Err(transaction_lost());
    };
    let also = match outbound.progress.destination {
        None => AlsoAffected::All,
        Some(_) if splits_database(replicas, &outbound.buckets) => AlsoAffected::Serializable,
        Some(_) => AlsoAffected::None,
    };
    let mut users = transactions.users_of(shard, &outbound.buckets, also);
    // A large commit checks only once that its buckets are owned, before it has any intents.
    users.extend(replicas.has_large_commit().then(|| BucketUser::large_commit(shard)));
    users.extend(stranded_lockers(replicas, transactions));
    Ok(users)
}

/// Returns the transactions with locks on the tables of a home whose last buckets on this replica
/// set are migrating. Later table locks reach only the owners of a home, and would miss them.
fn stranded_lockers(replicas: &Replicas, transactions: &Transactions) -> Vec<BucketUser> {
    let (Some(shard), Some(outbound)) = (&replicas.shard, replicas.outbound_migration()) else {
        return Vec::new();
    };
    let is_moving = |bucket: BucketId| outbound.buckets.contains(&bucket);
    let is_vacated = |home: &TierBuckets| {
        outbound.buckets.range(home.first()..=home.last()).next().is_some()
            && home.ids().all(|bucket| is_moving(bucket) || !shard.ledger.owns(bucket))
    };
    let homes = replicas.ring.iter().flat_map(|ring| ring.homes().values());
    let vacated: BTreeSet<_> = homes.map(|home| home.buckets).filter(is_vacated).collect();
    if vacated.is_empty() {
        return Vec::new();
    }
    transactions.lockers_of(|id| {
        shard.store.table(id).is_some_and(|table| vacated.contains(&table.buckets()))
    })
}

/// Returns whether moving `buckets` takes rows from a database that has all of them on this replica
/// set. Its transactions read without a global snapshot.
fn splits_database(replicas: &Replicas, buckets: &BTreeSet<BucketId>) -> bool {
    let mut homes = replicas.ring.iter().flat_map(|ring| ring.homes().values());
    replicas.bucket_map.sole_owner().is_some()
        || homes.any(|home| {
            replicas.bucket_map.sole_owner_of(home.buckets).is_some()
                && buckets.range(home.buckets.first()..=home.buckets.last()).next().is_some()
        })
}

/// Resumes serving the buckets after a migration has failed without giving them up. If `term` has
/// ended, the step-down has taken care of that.
fn abandon_migration(env: &mut Env, replicas: &mut Replicas, term: Term) {
    basalt_runtime::sometimes!("buckets: migration abandoned");
    env.collector.metrics.migrations.abandoned += 1;
    if let Some(shard) = replicas.shard.as_mut().filter(|shard| shard.leader_term() == Some(term)) {
        assert!(!shard.is_releasing_buckets(), "buckets are thawed after they were given up");
        shard.ledger.thaw();
    }
}

impl State {
    /// Returns the next action of the outbound migration of `term`, and freezes its buckets if that
    /// is possible.
    fn advance_migration(
        &mut self,
        term: Term,
        stream: Option<&mut RowStream<'_>>,
    ) -> SqlResult<Next> {
        let (now, to) = (self.env.now.mono, self.replicas.outbound_in(term)?.progress.destination);
        check_wanted(&self.env, &self.replicas)?;
        let skips_copy = basalt_runtime::canary!(FreezeBeforeCopy);
        let Some((stream, to)) = stream.zip(to) else { return self.freeze_if_drained(term, true) };
        stream.copy.refresh(self.replicas.shard.as_ref().ok_or_else(transaction_lost)?);
        let (backlog, is_caught_up) = (stream.copy.backlog().rows(), stream.is_caught_up());
        let outbound = self.replicas.outbound_in(term)?;
        outbound.progress.rows_pending = backlog as u64;
        let lag = Lag { pending: backlog as u64, sent: outbound.progress.rows_sent };
        // Throttling is pointless while the handover has to wait anyway.
        match stream.copy.is_scanned() && !outbound.drain.has_long_blockers() {
            true => outbound.throttle.update(now, (!is_caught_up).then_some(lag)),
            false => outbound.throttle = Throttle::default(),
        }
        if stream.copy.can_scan() && !skips_copy {
            outbound.progress.phase = MigrationPhase::Copying;
            return Ok(Next::Send);
        }
        if !self.replicas.migration_in(term)?.registered.contains(&to) {
            return Ok(Next::Register(to));
        }
        let is_ready = is_caught_up && stream.is_confirmed(now) || skips_copy;
        Ok(match self.freeze_if_drained(term, is_ready)? {
            Next::Wait(_) if stream.is_round_due(now) && !skips_copy => Next::Send,
            next => next,
        })
    }

    /// Updates the drain of the outbound migration of `term`. Freezes its buckets if no transaction
    /// is awaited and the copy `is_caught_up`.
    fn freeze_if_drained(&mut self, term: Term, is_caught_up: bool) -> SqlResult<Next> {
        let users = bucket_users(&self.replicas, &self.transactions)?;
        let conditions = DrainConditions {
            now: self.env.now.mono,
            timeout: patience(self),
            pause_max: gate_timeout(&self.env),
            is_caught_up,
        };
        let may_serve = self.is_shard_leader();
        let leader = self.replicas.leader.get_mut(term).ok_or_else(transaction_lost)?;
        let Outbound { drain, progress, blocked_since, .. } =
            leader.migration.outbound.as_mut().ok_or_else(transaction_lost)?;
        drain.update(users, conditions, |id| self.transactions.is_active(id));
        *blocked_since = drain.has_long_blockers().then(|| blocked_since.unwrap_or(conditions.now));
        if drain.blockers().is_empty() && is_caught_up && may_serve {
            return self.freeze_buckets(term).map(|()| Next::Frozen);
        }
        progress.phase = match drain.has_long_blockers() || is_caught_up {
            true => MigrationPhase::WaitingForTransactions,
            false => MigrationPhase::CatchingUp,
        };
        Ok(Next::Wait(if drain.has_long_blockers() { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }))
    }

    fn freeze_buckets(&mut self, term: Term) -> SqlResult<()> {
        // An attempt that had to restart can leave a sequence's advance for a later turn to log.
        self.log_sequences().map_err(|_| transaction_lost())?;
        // Transactions on the only replica set take no global snapshot, which would wait for the
        // handover. The gate makes them wait instead, because its end would invalidate their scans.
        let is_splitting = self
            .replicas
            .outbound_migration()
            .is_some_and(|of| splits_database(&self.replicas, &of.buckets));
        let drain = match is_splitting {
            true => Drain::closed(self.env.now.mono, gate_timeout(&self.env)),
            false => Drain::default(),
        };
        // An overdue transaction must not continue as if it still had its table locks.
        for user in stranded_lockers(&self.replicas, &self.transactions) {
            self.transactions.close(user.id);
        }
        let outbound = self.replicas.outbound_in(term)?;
        let overdue = std::mem::replace(&mut outbound.drain, drain).overdue_count() as u64;
        outbound.throttle = Throttle::default();
        outbound.progress.phase = MigrationPhase::HandingOver;
        let (buckets, to) = (outbound.buckets.clone(), outbound.progress.destination);
        let registered = &self.replicas.migration_in(term)?.registered;
        assert!(to.is_none_or(|to| registered.contains(&to)), "{to:?} could still be expelled");
        let shard = self.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        let is_written = (shard.ledger.prepared().flat_map(|(_, prepared)| prepared.buckets()))
            .any(|bucket| buckets.contains(&bucket));
        assert!(
            !is_written && !shard.store.has_intents(),
            "a logged transaction can change frozen rows"
        );
        shard.ledger.freeze(&buckets);
        if overdue > 0 {
            basalt_runtime::sometimes!("buckets: handed over despite open transactions");
            tracing::warn!(
                transactions = overdue,
                "the handover cannot wait longer: transactions that use the moving buckets will fail"
            );
            self.env.collector.metrics.migrations.transactions_aborted += overdue;
        }
        Ok(())
    }
}
