//! The background work of the change feed: passing confirmed positions on to the ring, ending
//! leases, dropping consumed segments and enforcing the size limit.

use std::time::Duration;

use basalt_base::{BucketId, Timestamp, TransactionId};
use basalt_cluster::governor::CLOCK_TOLERANCE_US;
use basalt_cluster::slots::{Slot, SlotEntry};
use basalt_cluster::{RingEntry, RingState, parameters};
use basalt_shard::ShardReplica;
use basalt_shard::feed::{FeedChange, FeedRetention};
use basalt_storage::cold::ColdWait;

use super::source::change_feed;
use super::state::FeedState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::phase::Phase;
use crate::persistence::cold;
use crate::services::disk_space::state::DiskSpace;
use crate::services::wait;
use crate::transactions::txn::remote::global_copies::announce;

/// The shortest interval between an instance's updates of the slots in the ring.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a failed read of replaced rows is repeated.
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);
/// A segment is full once it has the size of a cold file and this fraction of the whole feed.
const SEGMENT_SHARE: u64 = 8;
/// The microseconds by which stamps may be ahead of the time before that counts as a clock error.
/// It is well above the difference between two clocks that are both tolerated.
const STAMP_LEAD_US_MAX: u64 = 5 * CLOCK_TOLERANCE_US;

/// Runs as part of housekeeping. Without slots, it only watches for stamps in the future.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if state.env.phase != Phase::Running {
        return;
    }
    let now = state.env.now.mono;
    state.feed.running_since.get_or_insert(now);
    state.backups.close_idle_streams(now);
    if let Some(change) = state.feed.due_segment_change(&state.env, &state.replicas)
        && let Ok(index) = change_feed(&state.env, &mut state.replicas, change)
    {
        state.feed.last_proposal = index;
    }
    if state.feed.is_updating_slots || now < state.feed.next_slot_update {
        return;
    }
    let entries = state.feed.due_slot_entries(&state.env, &state.replicas, &state.disk_space);
    if !entries.is_empty() {
        state.feed.is_updating_slots = true;
        state.env.spawner.spawn(update_slots(instance.clone(), entries));
    }
}

async fn update_slots(instance: InstanceHandle, entries: Vec<SlotEntry>) {
    for entry in entries {
        // The entries are derived again after a failure.
        if announce(&instance, RingEntry::Slot(entry)).await.is_err() {
            break;
        }
    }
    let state = &mut *instance.borrow_mut();
    state.feed.is_updating_slots = false;
    state.feed.next_slot_update = state.env.now.mono + UPDATE_INTERVAL;
}

/// Runs after the replica set may have applied entries: wakes the requests that wait for that, and
/// starts the disk reads that the next entry needs.
pub fn after_apply(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(shard) = &mut state.replicas.shard else { return };
    if std::mem::replace(&mut state.feed.woken_at, shard.applied) != shard.applied {
        state.feed.waiting.drain(..).for_each(|waiter| waiter.resolve(()));
    }
    if let Some(wait) = shard.replaced_rows.wanted.take() {
        state.env.spawner.spawn(read_replaced_rows(instance.clone(), wait));
    }
    if let Some(wait) = shard.deferred_reads.wanted.take() {
        state.env.spawner.spawn(read_deferred_writes(instance.clone(), wait));
    }
}

async fn read_deferred_writes(instance: InstanceHandle, wait: ColdWait) {
    let loaded = cold::read::load(&instance, wait).await;
    if loaded.is_err() {
        wait::pause_for(&instance, READ_RETRY_DELAY).await;
    }
    let Some(shard) = &mut instance.borrow_mut().replicas.shard else { return };
    shard.deferred_reads.is_waiting = false;
    shard.deferred_reads.pins.absorb(loaded.unwrap_or_default());
}

async fn read_replaced_rows(instance: InstanceHandle, wait: ColdWait) {
    let loaded = cold::read::load(&instance, wait).await;
    if loaded.is_err() {
        wait::pause_for(&instance, READ_RETRY_DELAY).await;
    }
    let Some(shard) = &mut instance.borrow_mut().replicas.shard else { return };
    let members = shard.group.membership();
    let is_alone = members.voters.len() + members.learners.len() == 1;
    shard.replaced_rows.is_waiting = false;
    match loaded {
        Ok(pins) => shard.replaced_rows.pins.absorb(pins),
        // No other replica can repair this one, or has to record the same.
        Err(error) if is_alone && error.state == basalt_base::SqlState::DataCorrupted => {
            shard.replaced_rows.skips_missing = true;
        }
        Err(_) => {}
    }
}

impl FeedState {
    /// Returns the entry that drops or adds a segment, if one is due.
    fn due_segment_change(&self, env: &Env, replicas: &Replicas) -> Option<FeedChange> {
        let (shard, ring) = recording_leader(env, replicas)?;
        if shard.applied < self.last_proposal.min(shard.group.last_index()) {
            return None;
        }
        let retention =
            FeedRetention { ring_index: ring.applied, after: ring.slots.needed_after() };
        let full_at = env.config.limits.cold.file.min(keep_bytes(ring) / SEGMENT_SHARE);
        if shard.feed.would_drop(retention) {
            Some(FeedChange::Retain(retention))
        } else {
            let full_at = full_at.max(shard.feed.bytes() / SEGMENT_SHARE).max(1);
            shard.feed.is_segment_full(full_at).then_some(FeedChange::StartSegment)
        }
    }

    /// Returns the entries that bring the ring's slots up to date with what this instance knows.
    fn due_slot_entries(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        disk_space: &DiskSpace,
    ) -> Vec<SlotEntry> {
        let Some(ring) = replicas.ring.as_ref().map(|ring| &ring.state) else {
            return Vec::new();
        };
        let slots = || ring.slots.by_name.values();
        let is_named = |id: TransactionId| slots().any(|slot| leases_of(slot).any(|of| of == id));
        let ended: Vec<TransactionId> = (self.leases.keys().copied())
            .filter(|id| !self.is_lease_held(*id) && !is_named(*id))
            .collect();
        self.leases.retain(|id, _| !ended.contains(id));
        let mut entries = Vec::new();
        for slot in slots() {
            let lease = slot.reader.and_then(|reader| self.leases.get(&reader.id));
            if let Some(lease) = lease.filter(|lease| lease.confirmed.get() > slot.confirmed) {
                entries.push(SlotEntry::Confirm {
                    lease: lease.slot.id,
                    stamp: lease.confirmed.get(),
                });
            }
            let ended =
                leases_of(slot).filter(|lease| self.has_lease_ended(env, replicas, ring, *lease));
            entries.extend(ended.map(|lease| SlotEntry::Release { lease }));
        }
        entries.extend(due_retention_entry(env, replicas, disk_space));
        entries.extend(due_clock_error(env, replicas, ring));
        entries
    }

    /// Returns whether this instance is responsible for ending the lease `id`.
    fn has_lease_ended(
        &self,
        env: &Env,
        replicas: &Replicas,
        ring: &RingState,
        id: TransactionId,
    ) -> bool {
        if id.instance == env.instance_id() {
            return !self.is_lease_held(id);
        }
        let is_running = ring.instances.get(&id.instance).is_some_and(|issuer| issuer.is_running());
        !is_running && replicas.ring_leader_term().is_some()
    }
}

/// Returns the replica and the ring if this instance leads a replica set that records changes.
fn recording_leader<'a>(
    env: &Env,
    replicas: &'a Replicas,
) -> Option<(&'a ShardReplica, &'a RingState)> {
    let shard = replicas.shard.as_ref().filter(|shard| shard.feed.is_recording())?;
    let state = &replicas.ring.as_ref()?.state;
    replicas.is_shard_leader(env).then_some((shard, state))
}

/// Returns the entry that invalidates slots which exceed the size limit on this replica set, or
/// that lets it leave the cluster.
fn due_retention_entry(
    env: &Env,
    replicas: &Replicas,
    disk_space: &DiskSpace,
) -> Option<SlotEntry> {
    let (shard, ring) = recording_leader(env, replicas)?;
    let (feed, set, after) = (&shard.feed, shard.group.id(), ring.slots.needed_after()?);
    if ring.slots.drained.contains(&set) {
        let is_empty =
            !replicas.owns(BucketId::GLOBAL) && shard.applied == shard.group.last_index();
        let is_consumed = is_empty && !feed.has_undecided() && feed.newest() <= after;
        return is_consumed.then_some(SlotEntry::ForgetDrained { set });
    }
    let is_too_large = feed.bytes() > keep_bytes(ring) || disk_space.is_low(env, replicas);
    let before = feed.oldest_segment_end().filter(|end| is_too_large && *end > after)?;
    basalt_runtime::sometimes!("feed: a slot exceeds the size limit");
    tracing::error!(
        bytes = feed.bytes(),
        is_disk_low = disk_space.is_low(env, replicas),
        "unconfirmed changes exceed max_slot_wal_keep_size or the disk is low: invalidating the \
         slowest replication slots"
    );
    Some(SlotEntry::Invalidate { before })
}

/// Returns the entry that records that this leader's stamps are in the future, unless the ring
/// knows. That happens if the cluster's time was wrong, because no majority could overrule a clock.
fn due_clock_error(env: &Env, replicas: &Replicas, ring: &RingState) -> Option<SlotEntry> {
    let (now, stamp) = (env.now.wall.0, replicas.shard.as_ref()?.clock.last());
    let is_due = stamp.micros() > now.saturating_add(STAMP_LEAD_US_MAX)
        && stamp > ring.slots.clock_error_end()
        && replicas.is_shard_leader(env);
    // Until the time has caught up, each commit advances the stamp by a fraction of a microsecond.
    let until = Timestamp::from_micros(stamp.micros() + CLOCK_TOLERANCE_US);
    let since = match env.clock.since_wrong_jump_us() {
        Some(elapsed_us) => Timestamp::from_micros(now.saturating_sub(elapsed_us)),
        // The clock may have been wrong ever since the previous error, or from the beginning.
        None => ring.slots.clock_errors.last().map_or(Timestamp(0), |(since, _)| *since),
    };
    is_due.then_some(SlotEntry::RecordClockError { since, until })
}

/// Returns the leases that the ring must be told about when they end.
fn leases_of(slot: &Slot) -> impl Iterator<Item = TransactionId> {
    let owner = slot.is_temporary.then_some(slot.creator);
    slot.reader.into_iter().chain(owner).map(|lease| lease.id)
}

/// Returns the size in bytes up to which a replica set keeps changes.
fn keep_bytes(ring: &RingState) -> u64 {
    ring.config_number(parameters::SLOT_KEEP_SIZE_MAX) << 20
}
