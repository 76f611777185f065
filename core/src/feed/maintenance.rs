//! The background work of the change feed: passing confirmed positions on to the ring, ending
//! leases, dropping consumed segments and enforcing the size limit.

use std::time::Duration;

use basalt_base::{BucketId, TransactionId};
use basalt_cluster::slots::{Slot, SlotEntry};
use basalt_cluster::{RingEntry, RingState, parameters};
use basalt_shard::ShardReplica;
use basalt_shard::feed::{FeedChange, FeedRetention};
use basalt_storage::cold::ColdWait;

use crate::phase::Phase;
use crate::rebalance::global_copies::announce;
use crate::state::{InstanceHandle, State};
use crate::{cold, wait};

/// The shortest interval between an instance's updates of the slots in the ring.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a failed read of replaced rows is repeated.
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);
/// A segment is full once it has the size of a cold file and this fraction of the whole feed.
const SEGMENT_SHARE: u64 = 8;

/// Runs as part of housekeeping. It does nothing in a cluster without slots.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if state.phase != Phase::Running {
        return;
    }
    let now = state.now.mono;
    state.feed.parked.retain(|_, parked| now < parked.expires_at);
    if let Some(change) = state.due_segment_change()
        && let Ok(index) = state.change_feed(change)
    {
        state.feed.last_proposal = index;
    }
    if state.feed.is_updating_slots || now < state.feed.next_slot_update {
        return;
    }
    let entries = state.due_slot_entries();
    if !entries.is_empty() {
        state.feed.is_updating_slots = true;
        state.spawner.spawn(update_slots(instance.clone(), entries));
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
    state.feed.next_slot_update = state.now.mono + UPDATE_INTERVAL;
}

/// Runs after the replica set may have applied entries: wakes the requests that wait for that, and
/// starts the disk reads that the next entry needs.
pub fn after_apply(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(shard) = &mut state.shard else { return };
    if std::mem::replace(&mut state.feed.woken_at, shard.applied) != shard.applied {
        state.feed.waiting.drain(..).for_each(|waiter| waiter.resolve(()));
    }
    if let Some(wait) = shard.replaced_rows.wanted.take() {
        state.spawner.spawn(read_replaced_rows(instance.clone(), wait));
    }
}

async fn read_replaced_rows(instance: InstanceHandle, wait: ColdWait) {
    let loaded = cold::read::load(&instance, wait).await;
    if loaded.is_err() {
        wait::pause_for(&instance, READ_RETRY_DELAY).await;
    }
    let Some(shard) = &mut instance.borrow_mut().shard else { return };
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

impl State {
    /// Returns the size in bytes of the changes that this replica keeps, before compression.
    pub fn feed_bytes(&self) -> u64 {
        self.shard.as_ref().map_or(0, |shard| shard.feed.bytes())
    }

    /// Returns the replica and the ring if this instance leads a replica set that records changes.
    fn recording_leader(&self) -> Option<(&ShardReplica, &RingState)> {
        let shard = self.shard.as_ref().filter(|shard| shard.feed.is_recording())?;
        Some((shard, &self.ring.as_ref()?.state)).filter(|_| self.is_shard_leader())
    }

    /// Returns the entry that drops or adds a segment, if one is due.
    fn due_segment_change(&self) -> Option<FeedChange> {
        let (shard, ring) = self.recording_leader()?;
        if shard.applied < self.feed.last_proposal.min(shard.group.last_index()) {
            return None;
        }
        let retention =
            FeedRetention { ring_index: ring.applied, after: ring.slots.needed_after() };
        let full_at = self.config.limits.cold.file.min(keep_bytes(ring) / SEGMENT_SHARE);
        if shard.feed.would_drop(retention) {
            Some(FeedChange::Retain(retention))
        } else {
            let full_at = full_at.max(shard.feed.bytes() / SEGMENT_SHARE).max(1);
            shard.feed.is_segment_full(full_at).then_some(FeedChange::StartSegment)
        }
    }

    /// Returns the entries that bring the ring's slots up to date with what this instance knows.
    fn due_slot_entries(&mut self) -> Vec<SlotEntry> {
        let Some(ring) = self.ring.as_ref().map(|ring| &ring.state) else { return Vec::new() };
        let slots = || ring.slots.by_name.values();
        let is_named = |id: TransactionId| slots().any(|slot| leases_of(slot).any(|of| of == id));
        let ended: Vec<TransactionId> = (self.feed.leases.keys().copied())
            .filter(|id| !self.feed.is_lease_held(*id) && !is_named(*id))
            .collect();
        self.feed.leases.retain(|id, _| !ended.contains(id));
        let mut entries = Vec::new();
        for slot in slots() {
            let lease = slot.reader.and_then(|reader| self.feed.leases.get(&reader.id));
            if let Some(lease) = lease.filter(|lease| lease.confirmed.get() > slot.confirmed) {
                entries.push(SlotEntry::Confirm {
                    lease: lease.slot.id,
                    stamp: lease.confirmed.get(),
                });
            }
            let ended = leases_of(slot).filter(|lease| self.has_lease_ended(ring, *lease));
            entries.extend(ended.map(|lease| SlotEntry::Release { lease }));
        }
        entries.extend(self.due_retention_entry());
        entries
    }

    /// Returns whether this instance is responsible for ending the lease `id`.
    fn has_lease_ended(&self, ring: &RingState, id: TransactionId) -> bool {
        if id.instance == self.instance_id() {
            return !self.feed.is_lease_held(id);
        }
        let is_online = ring.instances.get(&id.instance).is_some_and(|issuer| issuer.is_online());
        !is_online && self.ring_leader_term().is_some()
    }

    /// Returns the entry that invalidates slots which exceed the size limit on this replica set, or
    /// that lets it leave the cluster.
    fn due_retention_entry(&self) -> Option<SlotEntry> {
        let (shard, ring) = self.recording_leader()?;
        let (feed, set, after) = (&shard.feed, shard.group.id(), ring.slots.needed_after()?);
        if ring.slots.drained.contains(&set) {
            let is_empty =
                !self.owns(BucketId::GLOBAL) && shard.applied == shard.group.last_index();
            let is_consumed = is_empty && !feed.has_undecided() && feed.newest() <= after;
            return is_consumed.then_some(SlotEntry::ForgetDrained { set });
        }
        let is_too_large = feed.bytes() > keep_bytes(ring) || self.is_disk_low();
        let before = feed.oldest_segment_end().filter(|end| is_too_large && *end > after)?;
        basalt_runtime::sometimes!("feed: a slot exceeds the size limit");
        tracing::error!(
            bytes = feed.bytes(),
            is_disk_low = self.is_disk_low(),
            "too many changes are unconfirmed, invalidating the slowest replication slots"
        );
        Some(SlotEntry::Invalidate { before })
    }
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
