//! The governor's state: the facts gathered from status reports, and the steps in flight.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{DatabaseId, GroupId, InstanceId, LogIndex, Term};
use basalt_cluster::RingState;
use basalt_cluster::governor::{DRAIN_STALL_TIME, DiskUse, HomeSpread};
use basalt_cluster::governor::{ObservedGroup, ObservedInstance, RESTART_GRACE, Step};
use basalt_cluster::health::{InstanceHealth, RowBytes};
use basalt_cluster::load::ReplicasetLoad;
use basalt_runtime::Mono;
use basalt_runtime::memory::MemoryUse;

use crate::foundations::cluster_clock::{ClockReading, ClockSamples};
use crate::foundations::message::{GroupReport, Report};

/// The governor's view of the cluster during one term of the ring leader.
#[derive(Debug, Default)]
pub struct GovernorState {
    liveness: BTreeMap<InstanceId, InstanceLiveness>,
    /// The latest status of each Raft group as reported by its leader, with that leader's term. The
    /// governor plans from these. After the leader has stepped down or stalled, the status names no
    /// leader, and its schema version follows the reports of any member.
    groups: BTreeMap<GroupId, (Term, ObservedGroup)>,
    /// The groups whose leaders have yielded to a candidate within [`ELECTION_GRACE`], and when.
    elections: BTreeMap<GroupId, Mono>,
    /// Recent samples of each group's commit index, for measuring lag.
    commit_samples: BTreeMap<GroupId, CommitSamples>,
    /// The progress of each leaving replica set that still has buckets.
    drains: BTreeMap<GroupId, DrainProgress>,
    /// The lasting rows of each replica set, and the time of that report.
    rows: BTreeMap<GroupId, (Mono, RowBytes)>,
    /// The databases whose homes have spread or are about to, as they were last logged.
    pub(super) home_spreads: BTreeMap<DatabaseId, HomeSpread>,
    /// The latest load from each instance that leads a replica set. A change causes no planning.
    loads: BTreeMap<InstanceId, ReplicasetLoad>,
    /// The last move from each replica set that was logged.
    pub(super) logged_moves: BTreeMap<GroupId, Step>,
    pub clocks: ClockSamples,
    pub(super) in_flight: Vec<Step>,
    /// Whether the governor must plan again, because the reported cluster state changed, a step
    /// ended or this instance became the ring leader.
    pub(super) dirty: bool,
    pub(super) planned_at: LogIndex,
    /// When leader balance across failure domains was last checked.
    pub(super) balanced_at: Mono,
    /// When full leaders and stalled drains were last looked for.
    pub(super) room_checked_at: Mono,
    /// The leadership transfers planned by the last balance check.
    pub(super) last_transfers: Vec<Step>,
}

/// The number of buckets that a leaving replica set has left, and the time since which it has.
#[derive(Clone, Copy, Debug)]
struct DrainProgress {
    buckets: u64,
    since: Mono,
    is_stalled: bool,
}

/// Two samples of a group's commit index. Lag is measured against the older one, because under load
/// the newest entries are always in flight to a distant member.
#[derive(Clone, Copy, Debug)]
struct CommitSamples {
    /// The commit index against which follower lag is measured. It is at least [`LAG_GRACE`] old,
    /// except just after the first sample.
    old: LogIndex,
    new: (Mono, LogIndex),
}

/// The age below which committed entries do not count as lag.
const LAG_GRACE: Duration = Duration::from_millis(250);
/// The gap between reports, in multiples of [`LAG_GRACE`], after which the samples are discarded as
/// too old.
const SAMPLE_GAP_MAX: u32 = 4;

/// How long a group may lack a leader without an alert, after its leader has seen a higher term.
/// Every transfer of leadership passes through that state.
const ELECTION_GRACE: Duration = Duration::from_secs(2);

/// How long the rows of a replica set are not updated from reports that are made during large
/// commits.
const LARGE_COMMIT_GRACE: Duration = Duration::from_secs(1);

impl CommitSamples {
    fn starting_at(now: Mono, committed: LogIndex) -> CommitSamples {
        CommitSamples { old: committed, new: (now, committed) }
    }

    /// Records the commit index reported at `now`.
    fn record(&mut self, now: Mono, committed: LogIndex) {
        let (since, before) = self.new;
        if now.since(since) > LAG_GRACE * SAMPLE_GAP_MAX {
            *self = CommitSamples::starting_at(now, committed);
        } else if now.since(since) >= LAG_GRACE {
            *self = CommitSamples { old: before, new: (now, committed) };
        }
    }
}

/// The initial status of an instance whose liveness is tracked.
#[derive(Clone, Copy)]
struct LivenessStatus {
    leaving: bool,
    reachable: bool,
}

impl GovernorState {
    /// Creates the state of a term that begins at `now`. The `expected` instances are presumed
    /// reachable.
    pub fn new(now: Mono, expected: impl Iterator<Item = InstanceId>) -> GovernorState {
        let liveness = expected
            .map(|id| {
                (id, InstanceLiveness::new(now, LivenessStatus { leaving: false, reachable: true }))
            })
            .collect();
        GovernorState { liveness, balanced_at: now, dirty: true, ..GovernorState::default() }
    }

    /// Marks an instance as unreachable since `now`, unless it is already being tracked.
    pub fn presume_unreachable(&mut self, now: Mono, id: InstanceId) {
        // As after a graceful shutdown, only a report can make the instance reachable again.
        let status = LivenessStatus { leaving: true, reachable: false };
        self.liveness.entry(id).or_insert_with(|| InstanceLiveness::new(now, status));
    }

    /// Updates the governor's view of an instance and its Raft groups from the instance's status
    /// report.
    pub fn record_report(&mut self, now: Mono, report: Report) {
        let fresh = || {
            InstanceLiveness::new(now, LivenessStatus { leaving: report.leaving, reachable: false })
        };
        let liveness = self.liveness.entry(report.from).or_insert_with(fresh);
        liveness.last_report = now;
        let is_outdated =
            report.clock.zip(liveness.clock).is_some_and(|(of, last)| of.precedes(last));
        if is_outdated {
            // A duplicate from before an election would hide the winner.
            return;
        }
        liveness.clock = report.clock;
        self.dirty |= liveness.memory.is_nearly_full() != report.memory.is_nearly_full();
        // Plan again whenever the memory use crosses a multiple of 5% of the limit.
        let level = |memory: MemoryUse| memory.counted.checked_div(memory.limit / 20);
        self.dirty |= level(liveness.memory) != level(report.memory);
        liveness.memory = report.memory;
        // Plan again whenever the available disk space has grown by an eighth.
        let available = report.disk.map_or(u64::MAX, |disk| disk.available);
        let has_grown =
            available > liveness.disk_low_mark.saturating_add(liveness.disk_low_mark / 8);
        self.dirty |= has_grown;
        if has_grown || available < liveness.disk_low_mark {
            liveness.disk_low_mark = available;
        }
        self.dirty |= liveness.health.is_replica_full != report.health.is_replica_full;
        (liveness.disk, liveness.health) = (report.disk, report.health);
        // Reachability is recomputed by `update_reachability`.
        liveness.leaving = report.leaving;
        match report.load {
            Some(load) => self.loads.insert(report.from, load),
            None => self.loads.remove(&report.from),
        };
        for group in report.groups {
            let known = self.groups.get_mut(&group.group);
            let is_current = known.as_ref().is_none_or(|(term, _)| group.term >= *term);
            if group.is_leader && is_current {
                if let Some(rows) = report.rows.as_ref().filter(|_| group.group != GroupId::RING) {
                    let last = self.rows.entry(group.group).or_default();
                    if !rows.is_committing || now.since(last.0) >= LARGE_COMMIT_GRACE {
                        let level = |bytes: u64| bytes.checked_div(report.memory.limit / 100);
                        self.dirty |= level(last.1.total) != level(rows.total);
                        *last = (now, rows.clone());
                    }
                }
                let first = CommitSamples::starting_at(now, group.committed);
                let samples = self.commit_samples.entry(group.group).or_insert(first);
                samples.record(now, group.committed);
                let facts = facts_of(report.from, &group, samples.old);
                self.dirty |= known.is_none_or(|(_, known)| *known != facts);
                self.groups.insert(group.group, (group.term, facts));
                self.elections.remove(&group.group);
            } else if let Some((term, facts)) = known
                && is_current
            {
                if facts.leader.take_if(|leader| *leader == report.from).is_some() {
                    self.dirty = true;
                    self.elections.extend((group.term > *term).then_some((group.group, now)));
                }
                self.dirty |= facts.leader.is_none() && merge_schema_facts(facts, &group);
            }
        }
    }

    /// Records the progress of the replica sets that are leaving according to `ring`, and logs a
    /// warning for each whose drain has just stalled.
    pub fn update_drains(&mut self, now: Mono, ring: &RingState) {
        let before = std::mem::take(&mut self.drains);
        for set in ring.replicasets.values().filter(|set| set.is_leaving()) {
            let buckets = ring.bucket_count(set.id);
            if buckets == 0 {
                continue;
            }
            let unchanged = before.get(&set.id).filter(|before| before.buckets == buckets);
            let since = unchanged.map_or(now, |before| before.since);
            let is_stalled = now.since(since) >= DRAIN_STALL_TIME;
            if is_stalled && unchanged.is_some_and(|before| !before.is_stalled) {
                tracing::warn!(
                    replicaset = set.name,
                    buckets,
                    "a drain has stalled: the replica set cannot leave; see `basalt status`"
                );
            }
            self.drains.insert(set.id, DrainProgress { buckets, since, is_stalled });
        }
    }

    /// Returns whether any replica set has reported accesses.
    pub fn has_load(&self) -> bool {
        self.loads.values().any(|load| load.accesses > 0)
    }

    /// Returns the number of drains that have stalled.
    pub fn stalled_drains(&self) -> usize {
        self.drains.values().filter(|drain| drain.is_stalled).count()
    }

    /// Returns the number of steps in flight.
    pub fn steps_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Updates each instance's reachability at `now`. An instance is silent after `timeout` without
    /// a report, and lost after being unreachable for `tolerated()`. Only transitions trigger
    /// planning.
    pub fn update_reachability(
        &mut self,
        now: Mono,
        timeout: Duration,
        tolerated: impl Fn() -> Duration,
    ) {
        self.elections.retain(|_, since| now.since(*since) < ELECTION_GRACE);
        let mut limit = None;
        for liveness in self.liveness.values_mut() {
            let silent = now.since(liveness.last_report) > timeout;
            self.dirty |= silent != liveness.silent;
            liveness.silent = silent;
            let reachable = !liveness.leaving && !silent;
            if reachable != liveness.reachable {
                *liveness = InstanceLiveness { reachable, since: now, ..*liveness };
                self.dirty = true;
            }
            // Recompute every time, because the limit is configurable and may change during an
            // outage.
            let lost =
                !reachable && now.since(liveness.since) > *limit.get_or_insert_with(&tolerated);
            if lost != liveness.lost {
                liveness.lost = lost;
                self.dirty = true;
            }
            let is_past_grace = now.since(liveness.since) >= RESTART_GRACE;
            self.dirty |= is_past_grace && !liveness.is_past_grace;
            liveness.is_past_grace = is_past_grace;
        }
    }

    /// Returns whether the instance `id` has reported recently and is not shutting down.
    pub fn is_reachable(&self, id: InstanceId) -> bool {
        self.liveness.get(&id.host()).is_some_and(|liveness| liveness.reachable)
    }

    /// Returns whether the instance `id` has reported recently, even if it is shutting down.
    pub fn is_reporting(&self, id: InstanceId) -> bool {
        self.liveness.get(&id).is_some_and(|liveness| !liveness.silent)
    }

    /// Returns whether `group`, as last reported by its leader, has a quorum of reachable voters
    /// without the instance `id`. Returns `false` during a membership change.
    pub fn has_majority_without(&self, group: GroupId, id: InstanceId) -> bool {
        let Some((_, facts)) = self.groups.get(&group) else { return false };
        let others =
            facts.voters.iter().filter(|voter| **voter != id && self.is_reachable(**voter));
        // A witness may have entries that only `id` stored. Then no other member can be elected.
        let may_elect = !facts.voters.iter().any(|voter| voter.is_witness())
            || facts.leader.is_some_and(|leader| leader != id && self.is_reachable(leader));
        !facts.config_change_pending && may_elect && 2 * others.count() > facts.voters.len()
    }

    pub fn instance_facts(&self, now: Mono) -> BTreeMap<InstanceId, ObservedInstance> {
        let facts = |id, h: &InstanceLiveness| ObservedInstance {
            reachable: h.reachable,
            unchanged_for: now.since(h.since),
            memory: h.memory,
            disk: h.disk,
            health: h.health,
            has_duplicate: false,
            clock_offset_us: self.clocks.offset_us(id),
        };
        self.liveness.iter().map(|(id, liveness)| (*id, facts(*id, liveness))).collect()
    }

    /// Returns whether every reachable instance has reported after `time`.
    pub fn has_reports_after(&self, time: Mono) -> bool {
        self.liveness.values().all(|instance| !instance.reachable || instance.last_report > time)
    }

    /// Returns the last reported status of each Raft group. A leader that has stopped reporting is
    /// not named as the leader, because it may have been deposed.
    pub fn group_facts(&self) -> BTreeMap<GroupId, ObservedGroup> {
        let facts = |id: &GroupId, facts: &ObservedGroup| ObservedGroup {
            leader: facts.leader.filter(|id| self.is_reporting(*id)),
            is_changing_leader: self.elections.contains_key(id),
            is_drain_stalled: self.drains.get(id).is_some_and(|drain| drain.is_stalled),
            rows: self.rows.get(id).map(|(_, rows)| rows.clone()),
            memory_limit: (facts.voters.iter().chain(&facts.learners))
                .filter_map(|member| Some(self.liveness.get(member)?.memory.limit))
                .filter(|limit| *limit > 0)
                .min()
                .unwrap_or(0),
            load: facts
                .leader
                .filter(|leader| *id != GroupId::RING && self.is_reporting(*leader))
                .and_then(|leader| self.loads.get(&leader).cloned()),
            ..facts.clone()
        };
        self.groups.iter().map(|(id, (_, known))| (*id, facts(id, known))).collect()
    }

    /// Returns the spread of each database whose home has spread or is about to.
    pub fn home_spreads(&self) -> impl Iterator<Item = &HomeSpread> {
        self.home_spreads.values()
    }

    #[cfg(feature = "testing")]
    pub fn is_dirty(&self) -> bool {
        self.dirty
    }

    #[cfg(feature = "testing")]
    pub fn clear_dirty(&mut self) {
        self.dirty = false;
    }
}

#[derive(Clone, Copy, Debug)]
struct InstanceLiveness {
    last_report: Mono,
    /// The sender's clocks in the newest report.
    clock: Option<ClockReading>,
    leaving: bool,
    /// Whether the instance has missed its recent reports.
    silent: bool,
    /// Whether the instance is neither silent nor shutting down.
    reachable: bool,
    /// When `reachable` last changed.
    since: Mono,
    /// Whether the instance has been unreachable for longer than the cluster tolerates.
    lost: bool,
    /// Whether the instance has been continuously reachable, or continuously unreachable, for
    /// [`RESTART_GRACE`].
    is_past_grace: bool,
    /// The memory use in the latest report.
    memory: MemoryUse,
    /// The disk use in the latest report.
    disk: Option<DiskUse>,
    /// The least disk space that was available since its growth last caused planning, in bytes.
    disk_low_mark: u64,
    health: InstanceHealth,
}

impl InstanceLiveness {
    /// Returns the state of an instance that is first tracked at `now`.
    fn new(now: Mono, status: LivenessStatus) -> InstanceLiveness {
        let LivenessStatus { leaving, reachable } = status;
        let memory = MemoryUse::default();
        InstanceLiveness {
            last_report: now,
            clock: None,
            leaving,
            silent: false,
            reachable,
            since: now,
            lost: false,
            is_past_grace: false,
            memory,
            disk: None,
            disk_low_mark: u64::MAX,
            health: InstanceHealth::default(),
        }
    }
}

/// Updates the known schema version of a leaderless Raft group from any member's report. Returns
/// whether `facts` changed.
fn merge_schema_facts(facts: &mut ObservedGroup, report: &GroupReport) -> bool {
    let is_newer = report.schema > facts.schema_version;
    facts.schema_version = facts.schema_version.max(report.schema);
    is_newer
}

/// Converts a leader's report into the governor's view of its Raft group. Follower lag is measured
/// against the log index `committed`.
fn facts_of(leader: InstanceId, report: &GroupReport, committed: LogIndex) -> ObservedGroup {
    let membership = report.membership.clone().unwrap_or_default();
    let lag = |matched: &LogIndex| committed.0.saturating_sub(matched.0);
    ObservedGroup {
        leader: Some(leader),
        voters: membership.voters.iter().copied().collect(),
        learners: membership.learners.iter().copied().collect(),
        config_change_pending: report.changing || membership.is_joint(),
        // A new leader does not know the progress of followers that have not responded yet.
        lag: (report.progress.iter())
            .filter(|(_, matched, _)| matched.0 > 0)
            .map(|(id, matched, _)| (*id, lag(matched)))
            .collect(),
        schema_version: report.schema,
        is_needed: report.is_needed,
        is_degraded: report.is_degraded,
        ..ObservedGroup::default()
    }
}
