//! The cold files that snapshots refer to.
//!
//! A file stays on the disk for as long as a snapshot does that names it, even after compaction has
//! replaced it or its table was dropped. Ordinary snapshots free such files as the log grows. If
//! they add up, or the writes stop, new snapshots are taken for that purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, LogIndex};
use basalt_runtime::DiskError;
use basalt_storage::lsm::{COLD_DIR, FileName};
use basalt_storage::snapshot::{self, SnapshotError};

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::persistence::replication::snapshot::file::read_cold_files;
use crate::persistence::replication::state::ReplicationState;
use crate::persistence::replication::state::snapshot::{Files, SnapshotState};

/// The time without a flush or compaction after which the instance counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// The share of the live bytes, as a divisor, that obsolete files may take under load and when
/// idle.
const BUSY_GARBAGE_DIVISOR: u64 = 4;
const IDLE_GARBAGE_DIVISOR: u64 = 32;
/// Under load, obsolete files may also take this many snapshot intervals.
const BUSY_GARBAGE_INTERVALS: u64 = 8;

/// Registers the files of the snapshots of `group` that recovery has not loaded, and queues all
/// other files for removal.
pub async fn finish_recovery(instance: &InstanceHandle, group: GroupId) -> Result<(), DiskError> {
    let (disk, space) = (instance.borrow().env.disk.clone(), instance.borrow().cold.space.clone());
    if disk.list(COLD_DIR).await?.is_empty() {
        return Ok(());
    }
    let indexes = snapshot::file::list(&disk, group).await;
    let mut is_complete = indexes.is_ok();
    for index in indexes.unwrap_or_default() {
        if !instance.borrow().replication.snapshots.cold_files.contains_key(&index) {
            match read_cold_files(instance, group, index).await {
                Ok(files) => {
                    instance.borrow_mut().replication.snapshots.retain_cold_files(index, files)
                }
                // The next startup may be able to read this snapshot, and to need it.
                Err(SnapshotError::Disk(_)) => is_complete = false,
                Err(_) => {}
            }
        }
    }
    space.forget_obsolete_files();
    space.find_present_files().await?;
    if is_complete { space.find_orphans().await } else { Ok(()) }
}

impl SnapshotState {
    /// Keeps `files` on the disk until the snapshot at `index` is removed.
    pub fn retain_cold_files(&mut self, index: LogIndex, files: Files) {
        self.cold_files.insert(index, files);
    }

    /// Requests a snapshot of the replica set that is later than `index`.
    pub fn request_after(&mut self, index: LogIndex) {
        self.wanted_after = self.wanted_after.max(Some(index));
    }

    /// Returns the replica set if it needs a new snapshot because of its cold files.
    pub fn group_wanting_snapshot(&self, replicas: &Replicas) -> Option<GroupId> {
        let group = &replicas.shard.as_ref()?.group;
        (group.node().snapshot().index <= self.wanted_after?).then(|| group.id())
    }
}

/// Returns the bytes of obsolete files that justify a snapshot of `cost` bytes, beside `live` bytes
/// of current files.
fn garbage_limit(state: &State, live: u64, cost: u64) -> u64 {
    let State { cold, env, replicas, disk_space, .. } = state;
    if disk_space.is_low(env, replicas) {
        cost / 4
    } else if cold.time_since_change(env.now.mono) >= IDLE_AFTER {
        // Without cold tables, such as after deferred writes, no later garbage would free them.
        if replicas.has_cold_tables() { cost.max(live / IDLE_GARBAGE_DIVISOR) } else { 0 }
    } else {
        (live / BUSY_GARBAGE_DIVISOR).max(BUSY_GARBAGE_INTERVALS * replicas.snapshot_interval(env))
    }
}

fn drop_fallback(replication: &mut ReplicationState, group: GroupId, newest: LogIndex) {
    if replication.snapshots.fallback.remove(&group).is_some() {
        replication.persistence.release(group, newest);
        replication.snapshots.needs_cleanup.insert(group);
    }
}

impl State {
    /// Frees the files that only an abandoned transfer needs, and requests a snapshot if that would
    /// free enough space or replace a damaged file.
    pub fn release_snapshot_files(&mut self) {
        let Some(shard) = self.replicas.shard.as_ref().filter(|shard| !shard.is_loading()) else {
            return;
        };
        let (group, newest) = (shard.group.id(), shard.group.node().snapshot().index);
        self.replication.snapshots.fetched_files.take_if(|(index, _)| *index <= shard.applied);
        let live: BTreeMap<FileName, u64> =
            shard.store.cold_files().map(|f| (f.name(), f.bytes())).collect();
        let obsolete_in = |index| {
            let files = self.replication.snapshots.cold_files(index).iter();
            files.filter(|file| !live.contains_key(&file.name()))
        };
        let fallback = self.replication.snapshots.fallback.get(&group).copied();
        let obsolete = obsolete_in(newest).chain(fallback.into_iter().flat_map(obsolete_in));
        let obsolete: BTreeSet<_> = obsolete.map(|file| (file.name(), file.bytes())).collect();
        let garbage: u64 = obsolete.iter().map(|(_, bytes)| bytes).sum();
        let is_due = garbage > garbage_limit(self, live.values().sum(), shard.store.bytes());
        if !is_due && !obsolete_in(newest).any(|file| file.is_damaged()) {
            return;
        }
        basalt_runtime::sometimes!("cold: a snapshot is taken to free files");
        self.replication.snapshots.request_after(newest);
        // Only a leader can append the entry that a further snapshot needs.
        let is_stuck = !shard.group.is_leader() && shard.applied == newest;
        let snapshots = &self.replication.snapshots;
        if is_due
            && (is_stuck || self.disk_space.is_low(&self.env, &self.replicas))
            && !snapshots.unreadable.contains_key(&group)
        {
            drop_fallback(&mut self.replication, group, newest);
        }
    }
}
