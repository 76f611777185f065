//! Snapshots: cutting logs, and bringing newcomers up to date.
//!
//! ```text
//!   log too long ─> take: scan in slices ─> file ─> mark in the log ─> forget entries
//!
//!   leader                                   follower that is too far behind
//!   MsgSnapshot (position only) ───────────> offered: pull chunk 0, 1, …
//!   send_chunks, from its file  <─── pull ──   each is checked, written, loaded aside
//!                               ─ 8 chunks ─>  the last: file durable, then raft takes the message,
//!                                              and the loaded state takes the place of the old one
//! ```
//! A follower acknowledges through raft only, after the file and its mark are durable. A pull that
//! stops tells the leader, which then tries again from the beginning. Where what the follower acknowledged is
//! lost, its heartbeats tell.
//!
//! A group's own snapshot and one that is fetched are never written at the same time: who is offered
//! one gives up its own. Where the newest cannot be read while somebody pulls it, another one is taken.
//! One that a follower was offered stays on disk while newer ones are taken, and up to a bound the log behind
//! it in memory ([`receivers`](crate::instance::state::receivers)): to pull it may take longer than the leader takes to fill its log.
//!
//! # Two snapshots back each other
//!
//! ```text
//!      older          newest                    end of the log
//!   ─────┴───────────────┴───────────────────────────┴
//!        │ on disk: kept for a start from the older   │
//!        in memory: some of it, for followers that are a little behind
//! ```
//! The log on disk is cut below the older of the last two snapshots. Where a start finds the newest
//! damaged, it loads the older one, runs what the log holds behind it, and takes another. The
//! state that a group begins with counts as a snapshot that is never damaged. Older files go when the
//! mark of the newer one is durable; until then, recovery would ask for them.
//!
//! The log on disk has a bound, while snapshots can be taken: `3 * log_before_snapshot + 5 * wal_segment`.
//! Beyond two of each, groups whose old entries keep it long take a snapshot, and a group that rests gets an
//! entry without a meaning to have something new to show. With one more of each, the log begins behind the
//! newest snapshot. It goes by whole segments, once what was written meanwhile is durable: that takes the last
//! two. Where no snapshot can be taken, the log behind the newest one grows as long as the disk has room. So
//! does the log behind the older one where the newest is known to be damaged: there is nothing else to start
//! from until another is taken.

use std::collections::BTreeSet;

use basalt_base::{GroupId, LogIndex};
use basalt_storage::wal::Wal;
use bytes::Bytes;

use super::snapshot::create::{sweep_alone, take};
use super::snapshot::progress::PULL_PATIENCE;
use super::snapshot::send::close;
use super::snapshot::state::Snapshots;
use crate::membership::phase::Phase;
use crate::state::{Shared, State};

/// Once a tick, in the first turn that keeps house: begins what is due.
pub fn advance(me: &Shared) {
    let (due, unswept) = {
        let state = &mut *me.borrow_mut();
        let now = state.now.mono;
        if now < state.snapshots.next_look || state.phase != Phase::Running {
            return;
        }
        state.snapshots.next_look = now + state.config.times.group.tick;
        state.watch_receivers();
        state.close_idle_readers();
        let pinned = state.pinned();
        state.release_covered(&pinned);
        state.forget_applied();
        state.keep_within_bounds(&pinned);
        state.make_news(&pinned);
        let due = state.snapshots_due(&pinned);
        // Who takes one sweeps at its end.
        let unswept = state.sweeps_due(&due);
        let begun = due.iter().chain(&unswept).map(|group| (*group, ()));
        state.snapshots.taking.extend(begun);
        (due, unswept)
    };
    for group in due {
        let task = take(me.clone(), group);
        me.borrow().spawner.spawn(task);
    }
    for group in unswept {
        let task = sweep_alone(me.clone(), group);
        me.borrow().spawner.spawn(task);
    }
}

impl State {
    /// Groups whose oldest entries keep a log on disk that is too long.
    fn pinned(&self) -> Vec<GroupId> {
        let limits = &self.config.limits;
        let Some(wal) = self.durability.wal() else { return Vec::new() };
        // Up to the newest snapshot, and behind it.
        let long = 2 * limits.log_before_snapshot + 2 * limits.wal_segment;
        let full = wal.retains_more_than(long);
        if full { wal.pinned_by().into_iter().map(|(g, _)| g).collect() } else { Vec::new() }
    }

    /// Gives up the log of older snapshots where new ones do not come, or not fast enough, but for those that
    /// a start would need: their newest cannot be read.
    fn keep_within_bounds(&mut self, pinned: &[GroupId]) {
        let limits = &self.config.limits;
        let bound = 3 * limits.log_before_snapshot + 3 * limits.wal_segment;
        let too_long = |wal: &Wal| wal.retains_more_than(bound);
        if pinned.is_empty() || !self.durability.wal().is_some_and(too_long) {
            return;
        }
        for group in pinned {
            let Some(member) = self.group(*group) else { continue };
            let newest = member.node().snapshot().index;
            if self.snapshots.unreadable.get(group) == Some(&newest) {
                continue;
            }
            let Some(older) = self.snapshots.older.remove(group) else { continue };
            basalt_runtime::sometimes!("snapshots: the log grew too long for an older snapshot");
            tracing::warn!(%group, %older, %newest, "the log is too long to be kept for two snapshots");
            self.durability.release(*group, newest);
        }
    }

    /// Lets go of entries that a snapshot covers and that were kept in memory for followers which have
    /// them by now. A group that is hardly ever written to would keep them until its next entry.
    fn release_covered(&mut self, pinned: &[GroupId]) {
        let limit = self.log_limit();
        let groups: Vec<GroupId> = self.applied_positions().map(|(group, _)| group).collect();
        for group in groups {
            let Some(member) = self.group(group) else { continue };
            let long = member.node().log_bytes() as u64 > limit;
            if !long && !pinned.contains(&group) {
                continue;
            }
            let cut = self.may_cut(member, member.node().snapshot().index);
            let Some(member) = self.group_mut(group) else { continue };
            if cut >= member.node().first_index() {
                basalt_runtime::sometimes!("snapshots: log kept for followers let go later");
                member.truncate(cut);
            }
        }
    }

    /// Where the replica set has no other members, only the next start needs the entries that were applied, and reads
    /// them from the disk.
    fn forget_applied(&mut self) {
        if let Some(shard) = &mut self.shard {
            shard.group.forget_applied(shard.applied);
        }
    }

    /// Groups whose log should be cut now.
    fn snapshots_due(&mut self, pinned: &[GroupId]) -> Vec<GroupId> {
        let limit = self.log_limit();
        let mut due = Vec::new();
        if let Some(shard) = &mut self.shard {
            shard.snapshot_is_due = false;
        }
        for (group, applied) in self.applied_positions() {
            let Some(member) = self.group(group) else { continue };
            let on_disk = member.node().log_bytes_behind_snapshot() as u64;
            let long = member.node().log_bytes_to_free() as u64 > limit
                || on_disk > self.config.limits.log_before_snapshot;
            let news = applied > member.node().snapshot().index;
            let damaged =
                self.snapshots.unreadable.get(&group) == Some(&member.node().snapshot().index);
            let needed =
                long || damaged || pinned.contains(&group) || member.node().needs_newer_snapshot();
            let may = !self.snapshots.taking.contains_key(&group)
                && !self.snapshots.fetching.contains_key(&group)
                && self.snapshots.not_before.get(&group).is_none_or(|at| *at <= self.now.mono);
            if needed && news && may {
                due.push(group);
            }
        }
        due.retain(|group| self.comes_to_rest(*group));
        due
    }

    /// Groups whose files can be looked through now, besides those a snapshot of which is `due`.
    fn sweeps_due(&mut self, due: &[GroupId]) -> Vec<GroupId> {
        let Snapshots { unswept, taking, fetching, .. } = &mut self.snapshots;
        unswept.retain(|group| !due.contains(group));
        let may = |group: &GroupId| !taking.contains_key(group) && !fetching.contains_key(group);
        let swept: Vec<GroupId> = unswept.iter().copied().filter(may).collect();
        unswept.retain(|group| !swept.contains(group));
        swept
    }

    /// A snapshot that takes the place of one that cannot be read, or lets the log be cut, shows something
    /// newer: in a group that rests, an entry without a meaning.
    fn make_news(&mut self, pinned: &[GroupId]) {
        if pinned.is_empty() && self.snapshots.unreadable.is_empty() {
            return;
        }
        let mut unreadable = std::mem::take(&mut self.snapshots.unreadable);
        unreadable.retain(|group, index| {
            self.group(*group).is_some_and(|member| member.node().snapshot().index == *index)
        });
        let resting = pinned.iter().filter(|group| !self.snapshots.taking.contains_key(group));
        let groups: BTreeSet<GroupId> = unreadable.keys().chain(resting).copied().collect();
        self.snapshots.unreadable = unreadable;
        for group in groups {
            let Some(member) = self.group_mut(group) else { continue };
            if member.is_leader() && member.last_index() == member.node().snapshot().index {
                basalt_runtime::sometimes!("snapshots: nothing is newer than the newest");
                // Refused only by a leader that makes way; who follows it offers its own.
                let _ = member.propose(Bytes::new());
            }
        }
    }

    /// Whether a snapshot of a group that is due can begin. Where it cannot, the rows come to rest for it.
    fn comes_to_rest(&mut self, group: GroupId) -> bool {
        let shard = self.shard.as_mut().filter(|shard| shard.group.id() == group);
        shard.is_none_or(|shard| {
            shard.snapshot_is_due = shard.has_replayed() && !shard.is_at_rest();
            shard.is_at_rest()
        })
    }

    fn applied_positions(&self) -> impl Iterator<Item = (GroupId, LogIndex)> + use<> {
        let ring = self.ring.as_ref().map(|r| (GroupId::RING, r.applied));
        let shard = self.shard.as_ref().map(|s| (s.group.id(), s.applied));
        ring.into_iter().chain(shard)
    }

    /// Tells raft of followers that were offered a snapshot, and have it or stopped pulling it.
    fn watch_receivers(&mut self) {
        let now = self.now.mono;
        let groups: Vec<GroupId> = self.applied_positions().map(|(group, _)| group).collect();
        for group in groups {
            let mut receivers = std::mem::take(&mut self.snapshots.receivers);
            let seen = receivers.look(group, self.group(group), now);
            self.snapshots.receivers = receivers;
            if seen.somebody_left {
                self.snapshots.unswept.insert(group);
            }
            let Some(member) = self.group_mut(group) else { continue };
            for (id, has_it) in seen.reports {
                member.report_snapshot(id, has_it);
            }
        }
    }

    /// A file that nobody reads from keeps its place on the disk.
    fn close_idle_readers(&mut self) {
        let now = self.now.mono;
        let open = self.snapshots.readers.iter();
        let idle = open.filter(|(_, open)| now.since(open.used) > PULL_PATIENCE);
        for key in idle.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if let Some(reader) = self.snapshots.give_up_reader(&key) {
                self.spawner.spawn(close(reader));
            }
        }
    }
}
