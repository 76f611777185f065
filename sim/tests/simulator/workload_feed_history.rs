//! Tests of [`basalt_sim::workload::feed::history`].

use basalt_sim::workload::feed::history::*;
use basalt_sim::workload::feed::replica::Tables;

fn counter(version: i64) -> Tables {
    [(("counter".to_owned(), 1), [version, 0])].into()
}

/// Returns a history in which the counter has the version `k` from the position `10 * k` on.
fn history() -> CommittedHistory {
    let mut history = CommittedHistory::default();
    (1..=3).for_each(|k| history.record(10 * k, &counter(k as i64).into()).unwrap());
    history.cover(10, 35);
    history
}

#[test]
fn copies_must_match_the_history() {
    let copies = |position, version| {
        CommittedHistory {
            copies: vec![(String::new(), position, counter(version).into())],
            ..history()
        }
        .check()
        .is_ok()
    };
    assert!(copies(19, 1) && copies(20, 2) && copies(36, 9));
    assert!(!copies(19, 2) && !copies(20, 1));
    let is_live_read = |positions, version| {
        let live_reads = vec![(positions, counter(version).into())];
        CommittedHistory { live_reads, ..history() }.check().is_ok()
    };
    assert!(is_live_read([10, 30], 1) && is_live_read([10, 30], 3));
    assert!(!is_live_read([10, 30], 2) && !is_live_read([20, 20], 1));
    let mirrors = |versions: &[i64]| {
        let reads = versions.iter().copied().map(counter).collect();
        CommittedHistory { mirrored: [("counter".to_owned(), reads)].into(), ..history() }
            .check()
            .is_ok()
    };
    assert!(mirrors(&[1, 1, 3]) && !mirrors(&[2, 1]) && !mirrors(&[4]));
    assert!(history().record(20, &counter(3).into()).is_err());
}
