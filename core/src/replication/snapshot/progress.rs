//! The leader's tracking of followers that are receiving a snapshot.
//!
//! ```text
//!   Raft offers one ─> pulls chunk 0, 1, … ─> installed ─> caught up with the newest snapshot: untracked
//!          └──────────── stops pulling ──┴─> failure reported to Raft, which offers the newest snapshot
//! ```
//! While a follower is tracked, the in-memory log is retained from the index at which it will
//! resume, up to twice the size that is retained for ordinary lagging followers.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::Progress;
use basalt_runtime::Mono;

/// The time without a pull after which a started snapshot transfer counts as failed, so that a
/// snapshot is offered again.
pub const PULL_PATIENCE: Duration = Duration::from_secs(5);
/// The timeout for a transfer that has not started or whose chunk could not be sent. The offer may
/// have been lost, or the file may be unreadable.
const OFFER_PATIENCE: Duration = Duration::from_secs(1);

/// The transfer progress of a follower that needs a snapshot.
struct Receiver {
    offered: LogIndex,
    /// When the snapshot was offered, or when a pull last showed progress.
    progress: Mono,
    /// One past the highest chunk number at which a pull has started.
    next_chunk: u32,
    /// Whether the follower has installed the snapshot, so that Raft sends it log entries again.
    has_it: bool,
}

impl Receiver {
    fn new(offered: LogIndex, now: Mono) -> Receiver {
        Receiver { offered, progress: now, next_chunk: 0, has_it: false }
    }

    fn has_stopped(&self, now: Mono) -> bool {
        let has_begun = self.next_chunk > 0;
        now.since(self.progress) > if has_begun { PULL_PATIENCE } else { OFFER_PATIENCE }
    }
}

/// The result of polling a group's snapshot transfers.
#[derive(Default)]
pub struct Seen {
    /// The followers whose transfers must be reported to Raft, each with whether it succeeded.
    pub reports: Vec<(InstanceId, bool)>,
    /// Whether a follower no longer needs a snapshot file that was retained for it.
    pub somebody_left: bool,
}

/// The snapshot transfers of all groups that this instance leads.
#[derive(Default)]
pub struct Receivers {
    all: BTreeMap<(GroupId, InstanceId), Receiver>,
}

impl Receivers {
    fn of(&self, group: GroupId) -> impl Iterator<Item = (InstanceId, &Receiver)> {
        let range = (group, InstanceId(0))..=(group, InstanceId(u64::MAX));
        self.all.range(range).map(|((_, id), receiver)| (*id, receiver))
    }

    /// Records a follower's pull of `chunk`. The request is untrusted, so it counts only if it
    /// matches the offered snapshot and advances.
    pub fn asks(&mut self, group: GroupId, id: InstanceId, index: LogIndex, chunk: u32, now: Mono) {
        let Some(receiver) = self.all.get_mut(&(group, id)) else { return };
        if receiver.offered == index && chunk >= receiver.next_chunk {
            receiver.progress = now;
            receiver.next_chunk = chunk.saturating_add(1);
        }
    }

    /// Resets a follower's progress after a requested chunk could not be sent.
    pub fn was_sent_nothing(&mut self, group: GroupId, id: InstanceId, index: LogIndex, now: Mono) {
        if let Some(receiver) = self.all.get_mut(&(group, id))
            && receiver.offered == index
        {
            *receiver = Receiver::new(index, now);
        }
    }

    /// Synchronizes the tracked transfers with Raft's view of `group`, and detects completed and
    /// stalled ones.
    pub fn look(&mut self, group: GroupId, member: Option<&Group>, now: Mono) -> Seen {
        let mut seen = Seen::default();
        let Some(member) = member.filter(|member| member.is_leader()) else {
            let before = self.all.len();
            self.all.retain(|(of, _), _| *of != group);
            seen.somebody_left = self.all.len() < before;
            return seen;
        };
        for (id, offered, has_it) in member.node().snapshot_receivers() {
            let receiver =
                self.all.entry((group, id)).or_insert_with(|| Receiver::new(offered, now));
            if receiver.offered != offered || receiver.has_it {
                *receiver = Receiver::new(offered, now);
                seen.somebody_left = true;
            }
            if has_it {
                basalt_runtime::sometimes!("snapshots: installation learned from a heartbeat");
                seen.reports.push((id, true));
            } else if receiver.has_stopped(now) {
                seen.reports.push((id, false));
            }
        }
        if self.of(group).next().is_some() {
            self.forget(group, member, &mut seen);
        }
        seen.reports.sort_unstable();
        seen
    }

    /// Stops tracking followers that have stalled, become inactive, or caught up with the newest
    /// snapshot, so that the log is no longer retained for them.
    fn forget(&mut self, group: GroupId, member: &Group, seen: &mut Seen) {
        let covered = member.node().snapshot().index;
        let receiving: BTreeMap<InstanceId, bool> =
            (member.node().snapshot_receivers()).map(|(id, _, has_it)| (id, has_it)).collect();
        let progress = member.progress();
        let before = self.all.len();
        self.all.retain(|(of, id), receiver| {
            if *of != group {
                return true;
            }
            if receiving.get(id) == Some(&false) {
                return !seen.reports.contains(&(*id, false));
            }
            receiver.has_it = true;
            progress.iter().any(|p| p.id == *id && p.recent_active && p.matched < covered)
        });
        seen.somebody_left |= self.all.len() < before;
    }

    /// Returns the log positions from which the group's active followers and snapshot receivers
    /// will resume.
    pub fn needs(&self, member: &Group) -> Vec<Need> {
        let known = self.of(member.id()).map(|(id, receiver)| (id, receiver.offered));
        let offered = member.node().snapshot_receivers().map(|(id, offered, _)| (id, offered));
        let sent: BTreeMap<InstanceId, LogIndex> = known.chain(offered).collect();
        let need = |p: Progress| match sent.get(&p.id) {
            Some(offered) => Some(Need { behind: p.matched.max(*offered), is_receiver: true }),
            None => p.recent_active.then_some(Need { behind: p.matched, is_receiver: false }),
        };
        member.progress().into_iter().filter_map(need).collect()
    }
}

/// A follower's requirement on log retention.
#[derive(Clone, Copy, Debug)]
pub struct Need {
    /// The index after which the follower needs entries, or 0 if that is unknown because the leader
    /// or the follower is new.
    pub behind: LogIndex,
    /// Whether the follower is tracked as a snapshot receiver.
    pub is_receiver: bool,
}

/// Returns the index up to which an in-memory log may be compacted. The log starts at `first`, has
/// a size of `bytes`, and is covered by a snapshot up to `covered`.
///
/// Entries are retained for any follower that can still resume from the log while its size is at
/// most twice `limit`, and for snapshot receivers while it is at most four times `limit`.
pub fn may_cut(
    needs: &[Need],
    (first, covered): (LogIndex, LogIndex),
    bytes: u64,
    limit: u64,
) -> LogIndex {
    let gone = LogIndex(first.0 - 1);
    let counts = |need: &&Need| {
        let bound = if need.is_receiver { 4 * limit } else { 2 * limit };
        // A follower that needs already compacted entries gains nothing from retention.
        let is_served = need.behind >= gone || need.behind == LogIndex(0);
        is_served && bytes <= bound
    };
    let kept = needs.iter().filter(counts).map(|need| need.behind).min();
    kept.map_or(covered, |kept| kept.min(covered)).max(gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_kept_for_those_it_serves_and_within_bounds() {
        let need = |behind, is_receiver| Need { behind: LogIndex(behind), is_receiver };
        let (near, far, sent) = (need(95, false), need(50, false), need(60, true));
        // The log starts at index 41, and a snapshot covers it up to 90.
        let cut =
            |needs: &[Need], bytes| may_cut(needs, (LogIndex(41), LogIndex(90)), bytes, 100).0;
        assert_eq!(cut(&[near], 10), 90);
        assert_eq!(cut(&[near, far], 200), 50, "retained for a lagging follower");
        assert_eq!(cut(&[near, far], 201), 90, "up to a bound");
        assert_eq!(cut(&[near, far, sent], 200), 50);
        assert_eq!(cut(&[near, far, sent], 201), 60, "a snapshot receiver has a higher bound");
        assert_eq!(cut(&[near, sent], 400), 60);
        assert_eq!(cut(&[near, sent], 401), 90);
        assert_eq!(cut(&[near, need(39, true), need(20, false)], 10), 90, "too far behind");
        assert_eq!(cut(&[near, need(40, true)], 10), 40, "exactly at the start of the log");
        assert_eq!(cut(&[near, need(0, false)], 200), 40, "follower with unknown progress");
        assert_eq!(cut(&[near, need(0, false)], 201), 90);
        assert_eq!(cut(&[], 10), 90);
        assert_eq!(
            may_cut(&[], (LogIndex(96), LogIndex(90)), 10, 100).0,
            95,
            "never before the start"
        );
    }
}
