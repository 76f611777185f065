//! Tests of the governor's view of the cluster.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term};
use basalt_runtime::Mono;
use basalt_runtime::memory::MemoryUse;

use basalt_core::internals::cluster_clock::ClockReading;
use basalt_core::internals::governor::state::GovernorState;
use basalt_core::message::{GroupReport, Report};

/// Updates the governor's reachability state once for each turn number in `turns`, with turns
/// 10 ms apart. Returns the numbers of the turns after which planning is needed.
fn turns(governor: &mut GovernorState, turns: std::ops::Range<u64>) -> Vec<u64> {
    let plans = |at: &u64| {
        governor.clear_dirty();
        let tolerated = || Duration::from_millis(300);
        governor.update_reachability(Mono(at * 10_000_000), Duration::from_millis(100), tolerated);
        governor.is_dirty()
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
    Report {
        from: InstanceId(from),
        leaving: false,
        memory,
        disk: None,
        groups,
        health: Default::default(),
        clock: None,
        leaderless_boot: None,
        rows: None,
        load: None,
    }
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
    governor.clear_dirty();
    governor.record_report(Mono(0), member_report(1, 2, false));
    assert_eq!((governor.is_dirty(), leader(&mut governor, 0)), (true, None));

    governor.record_report(Mono(0), member_report(2, 3, true));
    assert_eq!(leader(&mut governor, 100), Some(InstanceId(2)));
    assert_eq!(leader(&mut governor, 110), None, "silent");
    governor
        .record_report(Mono(200_000_000), Report { leaving: true, ..member_report(2, 3, true) });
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
        governor.clear_dirty();
        governor.record_report(Mono(0), report);
        (governor.group_facts()[&GroupId(1)].schema_version.0, governor.is_dirty())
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
        governor.clear_dirty();
        let tolerated = || Duration::from_millis(tolerated_ms);
        governor.update_reachability(
            Mono(at_ms * 1_000_000),
            Duration::from_millis(100),
            tolerated,
        );
        governor.is_dirty()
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
        governor.clear_dirty();
        let report = report_of(from, vec![group_report(term, committed)]);
        governor.record_report(Mono(at_ms * 1_000_000), report);
        governor.is_dirty()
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

#[test]
fn late_duplicate_of_a_report_does_not_hide_the_leader() {
    let report = |is_leader, mono_us, local_epoch| Report {
        clock: Some(ClockReading { mono_us, local_epoch, cluster_epoch: None }),
        ..member_report(1, 2, is_leader)
    };
    let mut governor = GovernorState::default();
    for (is_leader, mono_us) in [(false, 5_000_000), (true, 5_010_000), (false, 5_000_000)] {
        governor.record_report(Mono(0), report(is_leader, mono_us, 0));
    }
    assert_eq!(governor.group_facts()[&GroupId(1)].leader, Some(InstanceId(1)));
    governor.record_report(Mono(0), report(false, 1_000, 6_000_000));
    assert_eq!(governor.group_facts()[&GroupId(1)].leader, None, "after a restart");
}
