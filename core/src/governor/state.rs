//! The governor's state: the facts gathered from status reports, and the steps in flight.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, InstanceId, LogIndex, SqlError, Term};
use basalt_cluster::governor::{GroupFacts, InstanceFacts, RESTART_GRACE, Step};
use basalt_runtime::Mono;
use basalt_runtime::memory::MemoryUse;

use crate::rpc::message::{GroupReport, Report};

/// The governor's view of the cluster on the ring leader, plus every instance's own reporting
/// state.
#[derive(Debug, Default)]
pub struct Governing {
    heard: BTreeMap<InstanceId, Heard>,
    /// The latest facts reported by each group's leader, with its term. After that leader has
    /// stepped down or stalled, `leader` is `None` and the schema version follows the reports of
    /// any member.
    groups: BTreeMap<GroupId, (Term, GroupFacts)>,
    /// Recent samples of each group's commit index, for measuring lag.
    commit_samples: BTreeMap<GroupId, CommitSamples>,
    pub in_flight: Vec<Step>,
    /// Whether planning is needed, because a fact changed, a step ended or this instance became the
    /// leader.
    pub dirty: bool,
    pub planned_at: LogIndex,
    /// When leader balance across failure domains was last checked.
    pub balanced_at: Mono,
    /// The leadership transfer planned by the last balance check, if any.
    pub last_transfer: Option<Step>,
    pub next_report: Mono,
    pub last_report: Vec<GroupReport>,
    /// The ring leader at the time of the last report.
    pub reported_to: Option<InstanceId>,
    pub founding: bool,
    pub updating: bool,
    /// The ring index at which this instance's registration was last found to be current.
    pub known_at: LogIndex,
    pub leads_ring: bool,
}

/// Two samples of a group's commit index. Lag is measured against the older one, because under load
/// the newest entries are always in flight to a distant member.
#[derive(Clone, Copy, Debug)]
struct CommitSamples {
    /// A commit index that is at least [`LAG_GRACE`] old, except just after the first sample.
    old: LogIndex,
    new: (Mono, LogIndex),
}

/// The age below which committed entries do not count as lag.
const LAG_GRACE: Duration = Duration::from_millis(250);
/// The gap between reports, in multiples of [`LAG_GRACE`], after which the samples are discarded as
/// too old.
const SAMPLE_GAP_MAX: u32 = 4;

impl CommitSamples {
    fn first(now: Mono, committed: LogIndex) -> CommitSamples {
        CommitSamples { old: committed, new: (now, committed) }
    }

    /// Records the commit index reported at `now`.
    fn follow(&mut self, now: Mono, committed: LogIndex) {
        let (since, before) = self.new;
        if now.since(since) > LAG_GRACE * SAMPLE_GAP_MAX {
            *self = CommitSamples::first(now, committed);
        } else if now.since(since) >= LAG_GRACE {
            *self = CommitSamples { old: before, new: (now, committed) };
        }
    }
}

impl Governing {
    /// Resets the state when this instance becomes the ring leader. The `expected` instances are
    /// presumed reachable as of `now`.
    pub fn begin(&mut self, now: Mono, expected: impl Iterator<Item = InstanceId>) {
        self.groups.clear();
        self.commit_samples.clear();
        self.balanced_at = now;
        self.heard = expected.map(|id| (id, Heard::first(now, false, true))).collect();
        self.dirty = true;
    }

    /// Marks an instance as unreachable since `now`, unless it is already being tracked.
    pub fn presume_unreachable(&mut self, now: Mono, id: InstanceId) {
        // As after a graceful shutdown, only a report can make the instance reachable again.
        let (leaving, reachable) = (true, false);
        self.heard.entry(id).or_insert_with(|| Heard::first(now, leaving, reachable));
    }

    /// Updates the facts from an instance's status report.
    pub fn reported(&mut self, now: Mono, report: Report) {
        let fresh = || Heard::first(now, report.leaving, false);
        let heard = self.heard.entry(report.from).or_insert_with(fresh);
        heard.last = now;
        self.dirty |= heard.memory.is_nearly_full() != report.memory.is_nearly_full();
        heard.memory = report.memory;
        // Reachability is recomputed by `update_reachability`.
        heard.leaving = report.leaving;
        for group in report.groups {
            let known = self.groups.get_mut(&group.group);
            let is_news = known.as_ref().is_none_or(|(term, _)| group.term >= *term);
            if group.leads && is_news {
                let first = CommitSamples::first(now, group.committed);
                let samples = self.commit_samples.entry(group.group).or_insert(first);
                samples.follow(now, group.committed);
                let facts = facts_of(report.from, &group, samples.old);
                self.dirty |= known.is_none_or(|(_, known)| *known != facts);
                self.groups.insert(group.group, (group.term, facts));
            } else if let Some((_, facts)) = known
                && is_news
            {
                // A delayed report from before the sender's election wrongly clears the leader, but
                // its next report corrects that.
                self.dirty |= facts.leader.take_if(|leader| *leader == report.from).is_some();
                self.dirty |= facts.leader.is_none() && follow_schema(facts, &group);
            }
        }
    }

    pub fn next_wake(&self) -> Mono {
        self.next_report
    }

    /// Returns whether this instance is the ring leader and planning is needed.
    pub fn wants_to_plan(&self) -> bool {
        self.leads_ring && self.dirty
    }

    /// Returns the number of steps in flight.
    pub fn steps_under_way(&self) -> usize {
        self.in_flight.len()
    }

    /// Updates each instance's reachability at `now`. An instance is silent after `timeout` without
    /// a report, and lost after being unreachable for `tolerated()`. Only transitions trigger
    /// planning.
    pub fn watch(&mut self, now: Mono, patience: Duration, tolerated: impl Fn() -> Duration) {
        let mut limit = None;
        for heard in self.heard.values_mut() {
            let silent = now.since(heard.last) > patience;
            self.dirty |= silent != heard.silent;
            heard.silent = silent;
            let reachable = !heard.leaving && !silent;
            if reachable != heard.reachable {
                *heard = Heard { reachable, since: now, ..*heard };
                self.dirty = true;
            }
            // Recompute every time, because the limit is configurable and may change during an
            // outage.
            let lost = !reachable && now.since(heard.since) > *limit.get_or_insert_with(&tolerated);
            if lost != heard.lost {
                heard.lost = lost;
                self.dirty = true;
            }
            let is_past_grace = now.since(heard.since) >= RESTART_GRACE;
            self.dirty |= is_past_grace && !heard.is_past_grace;
            heard.is_past_grace = is_past_grace;
        }
    }

    /// Returns whether the instance `id` has reported recently and is not shutting down.
    pub fn hears(&self, id: InstanceId) -> bool {
        self.heard.get(&id).is_some_and(|heard| heard.reachable)
    }

    /// Returns whether `group`, as last reported by its leader, has a quorum of reachable voters
    /// without the instance `id`. Returns `false` during a membership change.
    pub fn has_majority_without(&self, group: GroupId, id: InstanceId) -> bool {
        let Some((_, facts)) = self.groups.get(&group) else { return false };
        let others = facts.voters.iter().filter(|voter| **voter != id && self.hears(**voter));
        !facts.changing && 2 * others.count() > facts.voters.len()
    }

    pub fn instance_facts(&self, now: Mono) -> BTreeMap<InstanceId, InstanceFacts> {
        let facts = |h: &Heard| InstanceFacts {
            reachable: h.reachable,
            for_time: now.since(h.since),
            memory: h.memory,
        };
        self.heard.iter().map(|(id, heard)| (*id, facts(heard))).collect()
    }

    /// Returns the facts about each group. A silent leader is omitted, because it may have been
    /// deposed.
    pub fn group_facts(&self) -> BTreeMap<GroupId, GroupFacts> {
        let speaks = |id: &InstanceId| self.heard.get(id).is_some_and(|heard| !heard.silent);
        let facts = |facts: &GroupFacts| GroupFacts {
            leader: facts.leader.filter(speaks),
            ..facts.clone()
        };
        self.groups.iter().map(|(id, (_, known))| (*id, facts(known))).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    last: Mono,
    leaving: bool,
    /// Whether the instance has missed its recent reports.
    silent: bool,
    /// Whether the instance is neither silent nor shutting down.
    reachable: bool,
    /// When `reachable` last changed.
    since: Mono,
    /// Whether the instance has been unreachable for longer than the cluster tolerates.
    lost: bool,
    /// Whether `reachable` has been unchanged for [`RESTART_GRACE`].
    is_past_grace: bool,
    /// The memory use in the latest report.
    memory: MemoryUse,
}

impl Heard {
    /// Returns the state of an instance that is first tracked at `now`.
    fn first(now: Mono, leaving: bool, reachable: bool) -> Heard {
        let memory = MemoryUse::default();
        Heard {
            last: now,
            leaving,
            silent: false,
            reachable,
            since: now,
            lost: false,
            is_past_grace: false,
            memory,
        }
    }
}

/// Updates the schema facts of a leaderless group from any member's report. Returns whether they
/// changed.
fn follow_schema(facts: &mut GroupFacts, report: &GroupReport) -> bool {
    let is_further = report.schema > facts.schema;
    facts.schema = facts.schema.max(report.schema);
    let version = |refused: &Option<(CatalogVersion, SqlError)>| refused.as_ref().map(|r| r.0);
    let is_refused = version(&report.refused) > version(&facts.refused).max(Some(facts.schema));
    if is_refused {
        facts.refused.clone_from(&report.refused);
    }
    is_further || is_refused
}

/// Derives a group's facts from its leader's report. Lag is measured against `committed`.
fn facts_of(leader: InstanceId, report: &GroupReport, committed: LogIndex) -> GroupFacts {
    let membership = report.membership.clone().unwrap_or_default();
    let lag = |matched: &LogIndex| committed.0.saturating_sub(matched.0);
    GroupFacts {
        leader: Some(leader),
        voters: membership.voters.iter().copied().collect(),
        learners: membership.learners.iter().copied().collect(),
        changing: report.changing || membership.is_joint(),
        // A new leader does not know the progress of followers that have not responded yet.
        lag: (report.progress.iter())
            .filter(|(_, matched, _)| matched.0 > 0)
            .map(|(id, matched, _)| (*id, lag(matched)))
            .collect(),
        schema: report.schema,
        is_needed: report.is_needed,
        refused: report.refused.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_base::SqlState;

    /// Runs one turn every 10 ms, and returns the turns after which planning is needed.
    fn turns(governing: &mut Governing, turns: std::ops::Range<u64>) -> Vec<u64> {
        let plans = |at: &u64| {
            governing.dirty = false;
            let tolerated = || Duration::from_millis(300);
            governing.watch(Mono(at * 10_000_000), Duration::from_millis(100), tolerated);
            governing.dirty
        };
        turns.filter(plans).collect()
    }

    #[test]
    fn a_silent_instance_is_planned_for_when_it_falls_silent_and_when_it_is_lost() {
        let mut governing = Governing::default();
        let report = |from| report_of(from, Vec::new());
        governing.reported(Mono(0), report(1));
        assert_eq!(turns(&mut governing, 0..1_000), [0, 11, 42]);
        governing.reported(Mono(10_000_000_000), report(1));
        assert_eq!(turns(&mut governing, 1_000..2_000), [1_000, 1_011, 1_042]);
    }

    #[test]
    fn an_absent_instance_is_planned_for_when_its_grace_is_over() {
        let mut governing = Governing::default();
        governing.presume_unreachable(Mono(0), InstanceId(1));
        assert_eq!(turns(&mut governing, 0..4_000).last(), Some(&3_000));
    }

    /// Returns a report from the instance `from`.
    fn report_of(from: u64, groups: Vec<GroupReport>) -> Report {
        let memory = MemoryUse::default();
        Report { from: InstanceId(from), leaving: false, memory, groups }
    }

    fn group_report(term: u64, committed: u64) -> GroupReport {
        GroupReport {
            group: GroupId(1),
            term: Term(term),
            leads: true,
            committed: LogIndex(committed),
            applied: LogIndex(committed),
            schema: Default::default(),
            membership: None,
            changing: false,
            is_needed: true,
            progress: vec![(InstanceId(2), LogIndex(committed.min(7)), true)],
            refused: None,
        }
    }

    /// Returns a report about group 1 from its leader or a follower.
    fn word(from: u64, term: u64, leads: bool) -> Report {
        let group = GroupReport { leads, ..group_report(term, 5) };
        report_of(from, vec![group])
    }

    #[test]
    fn one_that_leads_no_more_or_is_not_heard_is_taken_for_no_leader() {
        let mut governing = Governing::default();
        let leader = |governing: &mut Governing, at_ms: u64| {
            let patience = Duration::from_millis(100);
            governing.watch(Mono(at_ms * 1_000_000), patience, || Duration::MAX);
            governing.group_facts()[&GroupId(1)].leader
        };
        governing.reported(Mono(0), word(1, 2, true));
        governing.reported(Mono(0), word(2, 3, false));
        assert_eq!(leader(&mut governing, 0), Some(InstanceId(1)), "follower in a later term");
        governing.reported(Mono(0), word(1, 1, false));
        assert_eq!(leader(&mut governing, 0), Some(InstanceId(1)), "stale report");
        governing.dirty = false;
        governing.reported(Mono(0), word(1, 2, false));
        assert_eq!((governing.dirty, leader(&mut governing, 0)), (true, None));

        governing.reported(Mono(0), word(2, 3, true));
        assert_eq!(leader(&mut governing, 100), Some(InstanceId(2)));
        assert_eq!(leader(&mut governing, 110), None, "silent");
        governing.reported(Mono(200_000_000), Report { leaving: true, ..word(2, 3, true) });
        assert_eq!(
            leader(&mut governing, 200),
            Some(InstanceId(2)),
            "a leader that is shutting down still counts"
        );
        assert_eq!(leader(&mut governing, 310), None, "gone");
    }

    #[test]
    fn without_a_leader_any_member_tells_how_far_the_schema_is() {
        let mut governing = Governing::default();
        let refused = |version| {
            let error = SqlError::new(SqlState::UniqueViolation, "duplicate key");
            Some((CatalogVersion(version), error))
        };
        let mut told = |from, leads, schema, refused| {
            let mut report = word(from, 2, leads);
            report.groups[0].schema = CatalogVersion(schema);
            report.groups[0].refused = refused;
            governing.dirty = false;
            governing.reported(Mono(0), report);
            let (_, facts) = &governing.groups[&GroupId(1)];
            (facts.schema.0, facts.refused.as_ref().map(|r| r.0.0), governing.dirty)
        };
        assert_eq!(told(1, true, 4, None), (4, None, true));
        assert_eq!(told(2, false, 5, None), (4, None, false), "only the leader's report counts");
        assert_eq!(told(1, false, 4, None), (4, None, true));
        assert_eq!(told(2, false, 5, refused(6)), (5, Some(6), true));
        assert_eq!(told(3, false, 4, refused(3)), (5, Some(6), false), "lagging follower");
    }

    #[test]
    fn a_longer_silence_that_is_tolerated_later_counts() {
        let mut governing = Governing::default();
        let report = report_of(1, Vec::new());
        governing.reported(Mono(0), report);
        let mut watch = |at_ms: u64, tolerated_ms: u64| {
            governing.dirty = false;
            let tolerated = || Duration::from_millis(tolerated_ms);
            governing.watch(Mono(at_ms * 1_000_000), Duration::from_millis(100), tolerated);
            governing.dirty
        };
        assert!(watch(0, 300) && watch(110, 300), "heard, then silent");
        assert!(watch(420, 300), "lost");
        assert!(watch(430, 900), "no longer lost");
        assert!(!watch(1_000, 900) && watch(1_020, 900) && !watch(1_030, 900), "lost again");
    }

    #[test]
    fn a_report_is_planned_for_where_a_fact_changed() {
        let mut governing = Governing::default();
        let mut plans = |at_ms: u64, from, term, committed| {
            governing.dirty = false;
            let report = report_of(from, vec![group_report(term, committed)]);
            governing.reported(Mono(at_ms * 1_000_000), report);
            governing.dirty
        };
        assert!(plans(0, 1, 2, 5), "first report of a group");
        assert!(!plans(250, 1, 2, 6), "no lag");
        assert!(!plans(500, 1, 2, 9), "newest entries may be in flight");
        assert!(plans(750, 1, 2, 9), "a follower lags");
        assert!(plans(750, 3, 3, 9), "new leader");
        assert!(!plans(750, 1, 2, 7), "report from an earlier term");
    }

    #[test]
    fn a_member_far_away_is_not_behind_for_what_is_on_its_way() {
        let mut governing = Governing::default();
        let mut lag = |at_ms: u64, committed: u64, matched: u64| {
            let progress = vec![(InstanceId(2), LogIndex(matched), true)];
            let report = GroupReport { progress, ..group_report(2, committed) };
            governing.reported(Mono(at_ms * 1_000_000), report_of(1, vec![report]));
            governing.group_facts()[&GroupId(1)].lag[&InstanceId(2)]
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
