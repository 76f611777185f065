//! The governor's state: the facts gathered from status reports, and the steps in flight.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_cluster::governor::DiskUse;
use basalt_cluster::governor::{ObservedGroup, ObservedInstance, RESTART_GRACE, Step};
use basalt_runtime::Mono;
use basalt_runtime::memory::MemoryUse;

use crate::message::{GroupReport, Report};

/// The governor's view of the cluster during one term of the ring leader.
#[derive(Debug, Default)]
pub struct GovernorState {
    liveness: BTreeMap<InstanceId, InstanceLiveness>,
    /// The latest status of each Raft group as reported by its leader, with that leader's term. The
    /// governor plans from these. After the leader has stepped down or stalled, the status names no
    /// leader, and its schema version follows the reports of any member.
    groups: BTreeMap<GroupId, (Term, ObservedGroup)>,
    /// Recent samples of each group's commit index, for measuring lag.
    commit_samples: BTreeMap<GroupId, CommitSamples>,
    pub in_flight: Vec<Step>,
    /// Whether the governor must plan again, because the reported cluster state changed, a step
    /// ended or this instance became the ring leader.
    pub dirty: bool,
    pub planned_at: LogIndex,
    /// When leader balance across failure domains was last checked.
    pub balanced_at: Mono,
    /// When leaders with full disks were last looked for.
    pub disks_checked_at: Mono,
    /// The leadership transfers planned by the last balance check.
    pub last_transfers: Vec<Step>,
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
        self.dirty |= liveness.memory.is_nearly_full() != report.memory.is_nearly_full();
        // Homes spread and gather at multiples of 5% of the memory limit.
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
        liveness.disk = report.disk;
        // Reachability is recomputed by `update_reachability`.
        liveness.leaving = report.leaving;
        for group in report.groups {
            let known = self.groups.get_mut(&group.group);
            let is_current = known.as_ref().is_none_or(|(term, _)| group.term >= *term);
            if group.is_leader && is_current {
                let first = CommitSamples::starting_at(now, group.committed);
                let samples = self.commit_samples.entry(group.group).or_insert(first);
                samples.record(now, group.committed);
                let facts = facts_of(report.from, &group, samples.old);
                self.dirty |= known.is_none_or(|(_, known)| *known != facts);
                self.groups.insert(group.group, (group.term, facts));
            } else if let Some((_, facts)) = known
                && is_current
            {
                // A delayed report from before the sender's election wrongly clears the leader, but
                // its next report corrects that.
                self.dirty |= facts.leader.take_if(|leader| *leader == report.from).is_some();
                self.dirty |= facts.leader.is_none() && merge_schema_facts(facts, &group);
            }
        }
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
        let facts = |h: &InstanceLiveness| ObservedInstance {
            reachable: h.reachable,
            unchanged_for: now.since(h.since),
            memory: h.memory,
            disk: h.disk,
        };
        self.liveness.iter().map(|(id, liveness)| (*id, facts(liveness))).collect()
    }

    /// Returns the last reported status of each Raft group. A leader that has stopped reporting is
    /// not named as the leader, because it may have been deposed.
    pub fn group_facts(&self) -> BTreeMap<GroupId, ObservedGroup> {
        let is_reporting =
            |id: &InstanceId| self.liveness.get(id).is_some_and(|liveness| !liveness.silent);
        let facts = |facts: &ObservedGroup| ObservedGroup {
            leader: facts.leader.filter(is_reporting),
            ..facts.clone()
        };
        self.groups.iter().map(|(id, (_, known))| (*id, facts(known))).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct InstanceLiveness {
    last_report: Mono,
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
}

impl InstanceLiveness {
    /// Returns the state of an instance that is first tracked at `now`.
    fn new(now: Mono, status: LivenessStatus) -> InstanceLiveness {
        let LivenessStatus { leaving, reachable } = status;
        let memory = MemoryUse::default();
        InstanceLiveness {
            last_report: now,
            leaving,
            silent: false,
            reachable,
            since: now,
            lost: false,
            is_past_grace: false,
            memory,
            disk: None,
            disk_low_mark: u64::MAX,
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Updates the governor's reachability state once for each turn number in `turns`, with turns
    /// 10 ms apart. Returns the numbers of the turns after which planning is needed.
    fn turns(governor: &mut GovernorState, turns: std::ops::Range<u64>) -> Vec<u64> {
        let plans = |at: &u64| {
            governor.dirty = false;
            let tolerated = || Duration::from_millis(300);
            governor.update_reachability(
                Mono(at * 10_000_000),
                Duration::from_millis(100),
                tolerated,
            );
            governor.dirty
        };
        turns.filter(plans).collect()
    }

    #[test]
    fn plans_when_an_instance_goes_silent_and_when_it_is_lost() {
        let mut governor = GovernorState::default();
        let report = |from| report_of(from, Vec::new());
        governor.record_report(Mono(0), report(1));
        assert_eq!(turns(&mut governor, 0..1_000), [0, 11, 42]);
        governor.record_report(Mono(10_000_000_000), report(1));
        assert_eq!(turns(&mut governor, 1_000..2_000), [1_000, 1_011, 1_042]);
    }

    #[test]
    fn plans_when_the_restart_grace_period_ends() {
        let mut governor = GovernorState::default();
        governor.presume_unreachable(Mono(0), InstanceId(1));
        assert_eq!(turns(&mut governor, 0..4_000).last(), Some(&3_000));
    }

    /// Returns a report from the instance `from`.
    fn report_of(from: u64, groups: Vec<GroupReport>) -> Report {
        let memory = MemoryUse::default();
        Report { from: InstanceId(from), leaving: false, memory, disk: None, groups }
    }

    fn group_report(term: u64, committed: u64) -> GroupReport {
        GroupReport {
            group: GroupId(1),
            term: Term(term),
            is_leader: true,
            committed: LogIndex(committed),
            applied: LogIndex(committed),
            schema: Default::default(),
            membership: None,
            changing: false,
            is_needed: true,
            is_degraded: false,
            progress: vec![(InstanceId(2), LogIndex(committed.min(7)), true)],
        }
    }

    /// Builds a status report about Raft group 1 in `term` from the instance `from`, which reports
    /// itself as the leader if `is_leader` is set.
    fn member_report(from: u64, term: u64, is_leader: bool) -> Report {
        let group = GroupReport { is_leader, ..group_report(term, 5) };
        report_of(from, vec![group])
    }

    #[test]
    fn deposed_or_silent_leader_is_not_reported() {
        let mut governor = GovernorState::default();
        let leader = |governor: &mut GovernorState, at_ms: u64| {
            let timeout = Duration::from_millis(100);
            governor.update_reachability(Mono(at_ms * 1_000_000), timeout, || Duration::MAX);
            governor.group_facts()[&GroupId(1)].leader
        };
        governor.record_report(Mono(0), member_report(1, 2, true));
        governor.record_report(Mono(0), member_report(2, 3, false));
        assert_eq!(leader(&mut governor, 0), Some(InstanceId(1)), "follower in a later term");
        governor.record_report(Mono(0), member_report(1, 1, false));
        assert_eq!(leader(&mut governor, 0), Some(InstanceId(1)), "stale report");
        governor.dirty = false;
        governor.record_report(Mono(0), member_report(1, 2, false));
        assert_eq!((governor.dirty, leader(&mut governor, 0)), (true, None));

        governor.record_report(Mono(0), member_report(2, 3, true));
        assert_eq!(leader(&mut governor, 100), Some(InstanceId(2)));
        assert_eq!(leader(&mut governor, 110), None, "silent");
        governor.record_report(
            Mono(200_000_000),
            Report { leaving: true, ..member_report(2, 3, true) },
        );
        assert_eq!(
            leader(&mut governor, 200),
            Some(InstanceId(2)),
            "a leader that is shutting down still counts"
        );
        assert_eq!(leader(&mut governor, 310), None, "gone");
    }

    #[test]
    fn followers_report_schema_progress_without_a_leader() {
        let mut governor = GovernorState::default();
        let mut record = |from, leads, schema| {
            let mut report = member_report(from, 2, leads);
            report.groups[0].schema = basalt_base::CatalogVersion(schema);
            governor.dirty = false;
            governor.record_report(Mono(0), report);
            (governor.groups[&GroupId(1)].1.schema_version.0, governor.dirty)
        };
        assert_eq!(record(1, true, 4), (4, true));
        assert_eq!(record(2, false, 5), (4, false), "only the leader's report counts");
        assert_eq!(record(1, false, 4), (4, true));
        assert_eq!(record(2, false, 5), (5, true));
    }

    #[test]
    fn raising_the_tolerance_applies_to_a_current_outage() {
        let mut governor = GovernorState::default();
        let report = report_of(1, Vec::new());
        governor.record_report(Mono(0), report);
        let mut watch = |at_ms: u64, tolerated_ms: u64| {
            governor.dirty = false;
            let tolerated = || Duration::from_millis(tolerated_ms);
            governor.update_reachability(
                Mono(at_ms * 1_000_000),
                Duration::from_millis(100),
                tolerated,
            );
            governor.dirty
        };
        assert!(watch(0, 300) && watch(110, 300), "heard, then silent");
        assert!(watch(420, 300), "lost");
        assert!(watch(430, 900), "no longer lost");
        assert!(!watch(1_000, 900) && watch(1_020, 900) && !watch(1_030, 900), "lost again");
    }

    #[test]
    fn report_triggers_planning_only_if_facts_change() {
        let mut governor = GovernorState::default();
        let mut plans = |at_ms: u64, from, term, committed| {
            governor.dirty = false;
            let report = report_of(from, vec![group_report(term, committed)]);
            governor.record_report(Mono(at_ms * 1_000_000), report);
            governor.dirty
        };
        assert!(plans(0, 1, 2, 5), "first report of a group");
        assert!(!plans(250, 1, 2, 6), "no lag");
        assert!(!plans(500, 1, 2, 9), "newest entries may be in flight");
        assert!(plans(750, 1, 2, 9), "a follower lags");
        assert!(plans(750, 3, 3, 9), "new leader");
        assert!(!plans(750, 1, 2, 7), "report from an earlier term");
    }

    #[test]
    fn in_flight_entries_do_not_count_as_lag() {
        let mut governor = GovernorState::default();
        let mut lag = |at_ms: u64, committed: u64, matched: u64| {
            let progress = vec![(InstanceId(2), LogIndex(matched), true)];
            let report = GroupReport { progress, ..group_report(2, committed) };
            governor.record_report(Mono(at_ms * 1_000_000), report_of(1, vec![report]));
            governor.group_facts()[&GroupId(1)].lag[&InstanceId(2)]
        };
        // Five commits per millisecond, 100 ms of replication delay, and a report every 50 ms.
        let committed = |at_ms: u64| 10_000 + 5 * at_ms;
        let lags: Vec<u64> =
            (0..20).map(|k| 50 * k).map(|at| lag(at, committed(at), committed(at) - 500)).collect();
        assert_eq!(lags[..5], [500, 250, 0, 0, 0]);
        assert!(lags[5..].iter().all(|lag| *lag == 0), "{lags:?}");
        // After a gap in the reports there is no recent sample, so the full lag counts.
        assert_eq!(lag(9_000, 50_000, 20_000), 30_000);
        assert_eq!(lag(9_500, 50_000, 20_000), 30_000, "real lag persists");
    }
}
