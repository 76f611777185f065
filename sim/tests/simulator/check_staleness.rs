//! Tests of [`basalt_sim::check::staleness`].

use basalt_sim::check::staleness::*;
use basalt_sim::workload::{History, Op, Outcome};

/// Returns whether a read of `value` is accepted 100 ms after the second of two writes, which
/// has the given `outcome`.
fn accepts(outcome: Outcome, value: i64, bound_ms: Option<u64>) -> bool {
    let mut history = History::sequential([
        (0, Op::Write { key: 1, value: 5 }, Outcome::Ok(Vec::new())),
        (0, Op::Write { key: 1, value: 6 }, outcome),
        (1, Op::StaleRead { key: 1, bound_ms }, Outcome::Ok(vec![(1, Some(value))])),
    ]);
    history.entries.iter_mut().for_each(|entry| entry.time_ns *= 100_000_000);
    check(&history).is_ok()
}

#[test]
fn value_must_be_committed_and_within_the_bound() {
    let ok = || Outcome::Ok(Vec::new());
    assert!(accepts(ok(), 6, Some(1)) && accepts(ok(), 5, Some(100)));
    assert!(!accepts(ok(), 5, Some(99)) && !accepts(ok(), 0, Some(199)));
    assert!(accepts(ok(), 0, None) && !accepts(ok(), 7, None));
    assert!(!accepts(Outcome::Fail(String::new()), 6, None));
    assert!(accepts(Outcome::Info(String::new()), 5, Some(1)));
}
