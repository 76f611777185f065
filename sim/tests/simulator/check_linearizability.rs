//! Tests of [`basalt_sim::check::linearizability`].

use basalt_sim::check::linearizability::*;
use basalt_sim::workload::{Entry, History, Op, Outcome};

/// Builds a history from (operation, start, end) triples, where the operation is written like
/// `w5` or `r5`. An end of 0 means an unknown outcome.
fn history(operations: &[(&str, u64, u64)]) -> History {
    let mut entries = Vec::new();
    for (process, (label, start, end)) in (0..).zip(operations) {
        let value: i64 = label[1..].parse().unwrap();
        let is_read = label.starts_with('r');
        let op = if is_read { Op::Read { key: 1 } } else { Op::Write { key: 1, value } };
        let rows = if is_read { vec![(1, Some(value))] } else { vec![] };
        let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op, outcome };
        entries.push(entry(*start, Outcome::Invoked));
        if *end > 0 {
            entries.push(entry(*end, Outcome::Ok(rows)));
        }
    }
    entries.sort_by_key(|entry| entry.time_ns);
    History { entries, ..History::default() }
}

fn is_linearizable(operations: &[(&str, u64, u64)]) -> bool {
    check(&history(operations)).is_ok()
}

#[test]
fn known_histories() {
    assert!(is_linearizable(&[("w1", 1, 2), ("r1", 3, 4)]));
    assert!(!is_linearizable(&[("w1", 1, 2), ("r0", 3, 4)]), "stale read");
    assert!(is_linearizable(&[("w1", 1, 4), ("r0", 2, 3)]), "concurrent: may be before");
    assert!(!is_linearizable(&[("w1", 1, 9), ("r1", 2, 3), ("r0", 4, 5)]), "seen, then unseen");
    assert!(
        is_linearizable(&[("w1", 1, 0), ("r0", 5, 6), ("r1", 7, 8)]),
        "unknown, took effect late"
    );
    assert!(
        !is_linearizable(&[("w1", 1, 0), ("r1", 5, 6), ("r0", 7, 8)]),
        "unknown, seen, then lost"
    );
    assert!(!is_linearizable(&[("w1", 1, 2), ("w2", 3, 4), ("r1", 5, 6)]), "lost write");
    assert!(!is_linearizable(&[("r1", 1, 2), ("w1", 3, 4)]), "read before the write began");
    assert!(!is_linearizable(&[("r7", 1, 2)]), "value never written");
}
