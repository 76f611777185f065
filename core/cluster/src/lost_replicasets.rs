//! The ring's part in giving up replica sets whose every replica is permanently lost.
//!
//! One entry expels them and their instances. The bucket map still names a lost replica set until
//! its *heir*, another one of its tier, has logged that it serves those buckets without their rows.
//! The heir then changes the map, as the source of a migration does.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_runtime::Wall;

use crate::ring::{Applied, ApplyOutcome, RingState};
use crate::topology::{InstanceState, LostReplicaset, ReplicasetState};

/// The distance between the epochs of two losses. No bucket migrates that often in between.
const EPOCH_STEP: u32 = 1 << 20;

impl RingState {
    /// Checks that the cluster can continue without the replica sets `sets`.
    ///
    /// # Errors
    /// `0A000` during an upgrade, or `55000` if no other replica set stores rows.
    pub fn check_give_up(&self, sets: &BTreeSet<GroupId>) -> SqlResult<()> {
        self.format().check_feature(LostReplicaset::FORMAT, "giving up a replica set")?;
        if self.global_copies.iter().all(|set| sets.contains(set)) {
            let message = "cannot give up the last replica set that stores rows";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Restore a backup into a new cluster."));
        }
        Ok(())
    }

    /// Applies [`RingEntry::GiveUpReplicasets`](crate::RingEntry::GiveUpReplicasets).
    pub(crate) fn give_up(&mut self, sets: &BTreeSet<GroupId>, at: Wall) -> ApplyOutcome {
        self.check_give_up(sets)?;
        let last_epoch = self.lost_replicasets.values().map(|lost| lost.epoch).max().unwrap_or(0);
        let Some(epoch) = last_epoch.checked_add(EPOCH_STEP) else {
            let message = "replica sets have been given up too often";
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
        };
        let is_new = |id: &GroupId| {
            self.replicasets.contains_key(id) && !self.lost_replicasets.contains_key(id)
        };
        let new: Vec<GroupId> = sets.iter().copied().filter(is_new).collect();
        if new.is_empty() {
            return Ok(Applied::NoChange(String::new()));
        }
        for id in new {
            self.lost_replicasets.insert(id, LostReplicaset { heir: None, epoch });
            self.expel_lost(id, at);
        }
        // A consumer of the change feed has rows that are now gone, without any deletion.
        self.slots.invalidate(Timestamp::MAX);
        Ok(Applied::Done)
    }

    /// Expels the replica set `id` and its instances, and removes everything that waits for it.
    fn expel_lost(&mut self, id: GroupId, at: Wall) {
        let set = self.replicasets.get_mut(&id).expect("the replica set exists");
        (set.state, set.weight) = (ReplicasetState::Expelled, 0);
        let expelled = Some(InstanceState::Expelled);
        for instance in set.instances.clone() {
            // This fails only for an instance that is expelled already.
            let _ = self.set_instance_state(instance, expelled, expelled, "recovery", at);
        }
        self.global_copies.retain(|listed| *listed != id);
        self.migration_destinations.remove(&id);
        for planned in Arc::make_mut(&mut self.moves) {
            planned.is_pinned &= planned.to != id;
        }
        for lost in self.lost_replicasets.values_mut() {
            lost.heir.take_if(|heir| *heir == id);
        }
    }

    /// Gives each lost replica set an heir, if it has none and its tier has a candidate. An heir is
    /// replaced only if it is lost too, because it may have logged its ownership at any time.
    pub(crate) fn choose_heirs(&mut self) {
        let without_heir = self.lost_replicasets.iter().filter(|(_, lost)| lost.heir.is_none());
        for id in without_heir.map(|(id, _)| *id).collect::<Vec<_>>() {
            let tier = self.buckets_in_tier_of(id);
            let candidates = self.global_copies.iter().copied();
            let heir = candidates
                .filter(|set| self.accepts_buckets(*set) && self.buckets_in_tier_of(*set) == tier)
                .min_by_key(|set| !self.has_online_majority(*set));
            self.lost_replicasets.entry(id).and_modify(|lost| lost.heir = heir);
        }
    }
}
