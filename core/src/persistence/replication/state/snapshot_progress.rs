//! The leader's tracking of followers that are receiving a snapshot.
//!
//! ```text
//!   Raft offers one ─> pulls chunk 0, 1, … ─> installed ─> caught up with the newest snapshot: untracked
//!          └──────────── stops pulling ──┴─> failure reported to Raft, which offers the newest snapshot
//! ```
//! While a follower is tracked, the log is retained from the index at which it will resume: in the
//! [WAL](crate::persistence::replication::catch_up) for a replica set, and in memory up to a limit
//! for the ring.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::Progress;
use basalt_runtime::Mono;

/// The time without a pull after which a started snapshot transfer counts as failed, so that a
/// snapshot is offered again.
pub const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a transfer that has not started or whose chunk could not be sent. The offer may
/// have been lost, or the file may be unreadable.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The transfer progress of a follower that needs a snapshot.
struct SnapshotTransfer {
    offered: LogIndex,
    /// When the snapshot was offered, or when a pull last showed progress.
    progress: Mono,
    /// The lowest chunk number that the follower's next request must start at to count as progress,
    /// so that repeated requests do not keep a stalled transfer alive.
    next_chunk: u32,
    /// Whether the follower has installed the snapshot, so that Raft sends it log entries again.
    is_installed: bool,
}

impl SnapshotTransfer {
    fn new(offered: LogIndex, now: Mono) -> SnapshotTransfer {
        SnapshotTransfer { offered, progress: now, next_chunk: 0, is_installed: false }
    }

    fn is_stalled(&self, now: Mono) -> bool {
        let has_started = self.next_chunk > 0;
        now.since(self.progress) > if has_started { PULL_TIMEOUT } else { OFFER_TIMEOUT }
    }
}

/// The result of polling a group's snapshot transfers.
#[derive(Default)]
pub struct TransferPoll {
    /// The followers whose transfers must be reported to Raft, each with whether it succeeded.
    pub(in crate::persistence::replication) reports: Vec<(InstanceId, bool)>,
    /// Whether a follower no longer needs a snapshot file that was retained for it.
    pub(in crate::persistence::replication) has_released_snapshot: bool,
}

/// The snapshot transfers of all groups that this instance leads.
#[derive(Default)]
pub struct SnapshotTransfers {
    all: BTreeMap<(GroupId, InstanceId), SnapshotTransfer>,
}

impl SnapshotTransfers {
    fn in_group(&self, group: GroupId) -> impl Iterator<Item = (InstanceId, &SnapshotTransfer)> {
        let range = (group, InstanceId(0))..=(group, InstanceId(u64::MAX));
        self.all.range(range).map(|((_, id), receiver)| (*id, receiver))
    }

    /// Records that the follower `id` has requested `chunk` of the snapshot at `index`. The request
    /// is untrusted, so it counts as progress only if it is for the offered snapshot and for a
    /// later chunk than before.
    pub fn record_pull(
        &mut self,
        group: GroupId,
        id: InstanceId,
        index: LogIndex,
        chunk: u32,
        now: Mono,
    ) {
        let Some(receiver) = self.all.get_mut(&(group, id)) else { return };
        if receiver.offered == index && chunk >= receiver.next_chunk {
            receiver.progress = now;
            receiver.next_chunk = chunk.saturating_add(1);
        }
    }

    /// Resets the transfer progress of the follower `id` after a chunk of `group`'s snapshot at
    /// `index` could not be sent. Does nothing if the follower has since been offered another
    /// snapshot.
    pub fn record_send_failure(
        &mut self,
        group: GroupId,
        id: InstanceId,
        index: LogIndex,
        now: Mono,
    ) {
        if let Some(receiver) = self.all.get_mut(&(group, id))
            && receiver.offered == index
        {
            *receiver = SnapshotTransfer::new(index, now);
        }
    }

    /// Synchronizes the tracked snapshot transfers of `group` with `member`, its local Raft
    /// replica, and returns the completed and stalled ones. Drops the group's transfers if `member`
    /// is `None` or is not the leader.
    pub fn poll(&mut self, group: GroupId, member: Option<&Group>, now: Mono) -> TransferPoll {
        let mut result = TransferPoll::default();
        let Some(member) = member.filter(|member| member.is_leader()) else {
            let before = self.all.len();
            self.all.retain(|(group_id, _), _| *group_id != group);
            result.has_released_snapshot = self.all.len() < before;
            return result;
        };
        for (id, offered, is_installed) in member.node().snapshot_receivers() {
            let receiver =
                self.all.entry((group, id)).or_insert_with(|| SnapshotTransfer::new(offered, now));
            if receiver.offered != offered || receiver.is_installed {
                *receiver = SnapshotTransfer::new(offered, now);
                result.has_released_snapshot = true;
            }
            if is_installed {
                basalt_runtime::sometimes!("snapshots: installation learned from a heartbeat");
                result.reports.push((id, true));
            } else if receiver.is_stalled(now) {
                result.reports.push((id, false));
            }
        }
        if self.in_group(group).next().is_some() {
            self.remove_finished(group, member, &mut result);
        }
        result.reports.sort_unstable();
        result
    }

    /// Stops tracking followers of `group` that have stalled, become inactive, or caught up with
    /// the newest snapshot, so that the leader `member` no longer retains its log for them. Notes
    /// in `result` whether any were removed.
    fn remove_finished(&mut self, group: GroupId, member: &Group, result: &mut TransferPoll) {
        let covered = member.node().snapshot().index;
        let receiving: BTreeMap<InstanceId, bool> = (member.node().snapshot_receivers())
            .map(|(id, _, is_installed)| (id, is_installed))
            .collect();
        let progress = member.progress();
        let before = self.all.len();
        self.all.retain(|(group_id, id), receiver| {
            if *group_id != group {
                return true;
            }
            if receiving.get(id) == Some(&false) {
                return !result.reports.contains(&(*id, false));
            }
            receiver.is_installed = true;
            progress.iter().any(|p| p.id == *id && p.recent_active && p.matched < covered)
        });
        result.has_released_snapshot |= self.all.len() < before;
    }

    /// Returns the log positions from which the group's active followers and snapshot receivers
    /// will resume.
    pub fn retention_needs(&self, member: &Group) -> Vec<RetentionNeed> {
        let known = self.in_group(member.id()).map(|(id, receiver)| (id, receiver.offered));
        let offered = member.node().snapshot_receivers().map(|(id, offered, _)| (id, offered));
        let sent: BTreeMap<InstanceId, LogIndex> = known.chain(offered).collect();
        let need = |p: Progress| match sent.get(&p.id) {
            Some(offered) => {
                Some(RetentionNeed { id: p.id, after: p.matched.max(*offered), is_receiver: true })
            }
            None => p.recent_active.then_some(RetentionNeed {
                id: p.id,
                after: p.matched,
                is_receiver: false,
            }),
        };
        member.progress().into_iter().filter_map(need).collect()
    }
}

/// A follower's requirement on log retention.
#[derive(Clone, Copy, Debug)]
pub struct RetentionNeed {
    pub id: InstanceId,
    /// The index after which the follower needs entries, or 0 if that is unknown because the leader
    /// or the follower is new.
    pub after: LogIndex,
    /// Whether the follower is tracked as a snapshot receiver.
    pub is_receiver: bool,
}

/// Returns the index up to which the ring's log in memory may be compacted. The log starts at
/// `first`, has a size of `bytes`, and is covered by a snapshot up to `covered`.
///
/// Entries are retained for any follower that can still resume from the log while its size is at
/// most twice `limit`, and for snapshot receivers while it is at most four times `limit`.
pub fn compaction_index(
    needs: &[RetentionNeed],
    first: LogIndex,
    covered: LogIndex,
    bytes: u64,
    limit: u64,
) -> LogIndex {
    let compacted = LogIndex(first.0 - 1);
    let counts = |need: &&RetentionNeed| {
        let bound = if need.is_receiver { 4 * limit } else { 2 * limit };
        // A follower that needs already compacted entries gains nothing from retention.
        let is_served = need.after >= compacted || need.after == LogIndex(0);
        is_served && bytes <= bound
    };
    let retained = needs.iter().filter(counts).map(|need| need.after).min();
    retained.map_or(covered, |retained| retained.min(covered)).max(compacted)
}
