//! Checks that no bucket is owned by two replica sets at the same time.
//!
//! Ownership changes when a log entry is applied, so the most advanced replica determines which
//! buckets a replica set owns. The source of a migration gives up a bucket before the destination
//! takes it, so the owned sets must never overlap.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::Instance;
use basalt_core::base::{BucketId, GroupId};

use crate::node::Ownership;

/// The state of the bucket ownership check.
#[derive(Default)]
pub struct OwnershipCheck {
    /// The last `ownership_version` observed on each host, used to skip the check while the host's
    /// buckets are unchanged.
    versions: BTreeMap<u16, Option<u64>>,
    /// The buckets of each replica set, according to its replica with the highest applied index.
    newest: BTreeMap<GroupId, Ownership>,
    /// The buckets that have had an owner. The first replica set of each tier starts with all.
    buckets: BTreeSet<BucketId>,
    /// The simulated time at which each bucket's latest owner acquired it.
    acquired_ns: BTreeMap<BucketId, u64>,
    /// The simulated time at which a replica last applied a step of a migration.
    pub changed_ns: u64,
}

impl OwnershipCheck {
    /// Checks that the replica set of `node`, the instance on `host`, owns no bucket that another
    /// replica set also owns. If its buckets have changed, records `now_ns` as the time of the last
    /// change.
    pub fn observe(&mut self, now_ns: u64, host: u16, node: &Instance) -> Result<(), String> {
        let version = node.ownership_version();
        if self.versions.insert(host, version).flatten() == version {
            return Ok(());
        }
        let Some((group, applied, buckets)) = node.owned_buckets() else { return Ok(()) };
        let seen = Ownership { group, applied, buckets };
        let known = self.newest.get(&seen.group);
        if known.is_none_or(|known| known.applied < seen.applied) {
            self.changed_ns = now_ns;
            for bucket in &seen.buckets {
                if known.is_none_or(|known| known.buckets.binary_search(bucket).is_err()) {
                    self.acquired_ns.insert(*bucket, now_ns);
                }
            }
        }
        if seen.buckets.first().is_some_and(|first| !self.buckets.contains(first)) {
            self.buckets.extend(&seen.buckets);
        }
        self.record(seen)
    }

    /// Returns whether a bucket is in transit between two replica sets.
    pub fn has_unowned_buckets(&self) -> bool {
        self.newest.values().map(|owned| owned.buckets.len()).sum::<usize>() < self.buckets.len()
    }

    /// Returns the replica set that has owned `bucket` continuously since `since_ns`, if any.
    pub fn owner_since(&self, bucket: BucketId, since_ns: u64) -> Option<GroupId> {
        if *self.acquired_ns.get(&bucket)? > since_ns {
            return None;
        }
        let owner = self.newest.values().find(|owned| owned.buckets.binary_search(&bucket).is_ok());
        owner.map(|owned| owned.group)
    }

    /// Returns the number of replica sets that own a bucket.
    pub fn owner_count(&self) -> usize {
        self.newest.values().filter(|owned| !owned.buckets.is_empty()).count()
    }

    /// Leaves the buckets of `group` without an owner, because none of its replicas will run again.
    pub fn forget(&mut self, group: GroupId) {
        self.newest.remove(&group);
    }

    pub fn process_started(&mut self, host: u16) {
        self.versions.remove(&host);
    }

    pub fn record(&mut self, seen: Ownership) -> Result<(), String> {
        if self.newest.get(&seen.group).is_some_and(|known| known.applied >= seen.applied) {
            return Ok(());
        }
        for other in self.newest.values().filter(|other| other.group != seen.group) {
            let shared = seen.buckets.iter().find(|own| other.buckets.binary_search(own).is_ok());
            if let Some(bucket) = shared {
                return Err(format!(
                    "bucket {} is owned by group {} at index {} and by group {} at index {}",
                    bucket.0, seen.group, seen.applied, other.group, other.applied
                ));
            }
        }
        self.newest.insert(seen.group, seen);
        Ok(())
    }
}
