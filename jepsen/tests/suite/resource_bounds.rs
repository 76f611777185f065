//! Tests that graph size, search time and report length stay bounded on pathological histories.

use basalt_jepsen::history::{Atom, Outcome};
use basalt_jepsen::{AnomalyKind, CheckOptions, Verdict, check_list_append};

use crate::handwritten::{OperationSpec, OwnedStep, record};

/// Returns 2,000 concurrent operations: 1,000 that append distinct values to key 7, and 1,000 that
/// perform `read`.
fn concurrent_operations(read: &OwnedStep) -> Vec<OperationSpec> {
    let spec = |process, step| OperationSpec {
        process,
        begin: 0,
        end: Some(1),
        outcome: Outcome::Ok,
        steps: vec![step],
    };
    let writes = (0..1000).map(|n| spec(n, OwnedStep::Append(Atom::from(7), Atom::from(n))));
    writes.chain((1000..2000).map(|n| spec(n, read.clone()))).collect()
}

const EDGES_MAX: usize = 100_000;

#[test]
fn anti_dependencies_per_version_are_bounded() {
    let key = Atom::from(7);
    let options = CheckOptions::default();
    let lists = concurrent_operations(&OwnedStep::ReadList(key, Vec::new()));
    let verdict = check_list_append(&record(&lists), &options).unwrap();
    assert!(verdict.is_clean());
    assert_bounded(&verdict);
}

/// Asserts that the checker's dependency graph stayed below `EDGES_MAX` edges, and that the verdict
/// reports the edges that were omitted to keep it there.
fn assert_bounded(verdict: &Verdict) {
    assert!((1000..EDGES_MAX).contains(&verdict.statistics.edges), "{:?}", verdict.statistics);
    assert!(verdict.edges_omitted > 900_000, "{}", verdict.edges_omitted);
    assert!(verdict.to_string().contains("omitted: "), "{verdict}");
}

/// Checks that the report is truncated for a huge lost update anomaly, in which every transaction
/// reads the first version and appends to it.
#[test]
fn large_lost_update_report_is_truncated() {
    let key = Atom::from(7);
    let spec = |process: i64, begin, steps| OperationSpec {
        process,
        begin,
        end: Some(begin + 1),
        outcome: Outcome::Ok,
        steps,
    };
    let first = spec(0, 0, vec![OwnedStep::Append(key, Atom::from(0))]);
    let others = (1..2000).map(|n| {
        let read = OwnedStep::ReadList(key, vec![Atom::from(0)]);
        spec(n, 2, vec![read, OwnedStep::Append(key, Atom::from(n))])
    });
    let all: Vec<OperationSpec> = [first].into_iter().chain(others).collect();
    let verdict = check_list_append(&record(&all), &CheckOptions::default()).unwrap();
    assert_bounded(&verdict);
    let lost = &verdict.anomalies[0];
    assert_eq!((lost.kind, lost.operations.len()), (AnomalyKind::LostUpdate, 1999));
    assert!(lost.explanation.len() < 50, "{}", lost.explanation.len());
    assert!(lost.explanation.iter().any(|line| line == "… and 1959 more"), "{verdict}");
}

/// Checks that a long dependency cycle is shortened in the report. The cycle arises because a
/// process's last operation misses its first write, thousands of operations earlier.
#[test]
fn long_cycle_is_shortened() {
    let mut spec = Vec::new();
    for n in 0..5000 {
        let key = Atom::from(1 + n / 10);
        let seen = ((n / 10 * 10).max(1)..n).map(Atom::from).collect();
        let steps = match n {
            0 => vec![OwnedStep::Append(Atom::from(0), Atom::from(1))],
            _ => vec![OwnedStep::ReadList(key, seen), OwnedStep::Append(key, Atom::from(n))],
        };
        let (begin, end) = (2 * n, Some(2 * n + 1));
        spec.push(OperationSpec { process: n % 7, begin, end, outcome: Outcome::Ok, steps });
    }
    spec[4999].steps = vec![OwnedStep::ReadList(Atom::from(0), Vec::new())];
    spec[4999].process = 0;
    spec[1].steps.remove(0);
    let verdict = check_list_append(&record(&spec), &CheckOptions::default()).unwrap();
    assert_eq!(verdict.names(), ["G-single-process"], "{verdict}");
    assert_eq!(verdict.anomalies[0].cycle.len(), 2, "{verdict}");
}

/// Checks that the checker quickly finds a final read that misses the very first append. This is a
/// worst case, because the whole history becomes one strongly connected component, in which almost
/// every read has an anti-dependency.
#[test]
fn very_stale_read_is_found_quickly() {
    let spec = |process, begin, step| OperationSpec {
        process,
        begin,
        end: Some(begin + 5),
        outcome: Outcome::Ok,
        steps: vec![step],
    };
    let first = spec(-1, -10, OwnedStep::Append(Atom::from(-1), Atom::from(1)));
    let between = (0..40_000).map(|n| {
        let key = Atom::from(n / 20);
        let step = match n % 2 {
            0 => OwnedStep::Append(key, Atom::from(n)),
            _ => OwnedStep::ReadList(key, (n / 20 * 20..n).step_by(2).map(Atom::from).collect()),
        };
        spec(n % 9, 2 * n, step)
    });
    let last = spec(-2, 100_000, OwnedStep::ReadList(Atom::from(-1), Vec::new()));
    let all: Vec<OperationSpec> = [first].into_iter().chain(between).chain([last]).collect();
    let verdict = check_list_append(&record(&all), &CheckOptions::default()).unwrap();
    assert_eq!(verdict.names(), ["G-single-realtime"], "{verdict}");
    assert_eq!(verdict.anomalies[0].cycle.len(), 2, "{verdict}");
}
