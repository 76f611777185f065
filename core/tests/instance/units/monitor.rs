//! Tests of the statement statistics.

use std::time::Duration;

use basalt_base::{DatabaseId, UserId};
use basalt_cluster::RingState;
use basalt_cluster::statistics::{STATEMENTS_MAX, StatementFilter, StatementKey, Statistics};
use basalt_runtime::Mono;
use basalt_session::{CommitBarrier, FinishedStatement};

use basalt_core::internals::monitor::state::statements::{StatementTracker, TEXT_BYTES_MAX};

const MS: u64 = 1_000_000;

fn statement(query_id: i64, text: &str) -> FinishedStatement<'_> {
    FinishedStatement {
        key: StatementKey { query_id, user: UserId(1), database: DatabaseId::DEFAULT },
        text,
        pid: 1,
        began: Mono(0),
        result: Ok(1),
        barrier: None,
        is_tracked: true,
        log_threshold: None,
    }
}

fn report(tracker: &mut StatementTracker) -> Statistics {
    tracker.report(&RingState::new(), Mono(0), STATEMENTS_MAX)
}

fn total_us(tracker: &mut StatementTracker, query_id: i64) -> Option<u64> {
    report(tracker).statements.get(&statement(query_id, "").key).map(|of| of.totals.total_us)
}

#[test]
fn statement_lasts_until_the_end_of_the_turn_that_releases_its_reply() {
    let (mut tracker, ring) = (StatementTracker::default(), RingState::new());
    let (barrier, log_threshold) = (CommitBarrier::new(), Some(Duration::from_millis(5)));
    tracker.record(FinishedStatement { log_threshold, ..statement(1, "select") });
    let write = FinishedStatement { log_threshold, ..statement(2, "update") };
    tracker.record(FinishedStatement { barrier: Some(barrier.clone()), ..write });
    tracker.end_turn(Mono(0));
    tracker.record_turn_end(Mono(MS));
    tracker.measure_released(&ring);
    assert_eq!((total_us(&mut tracker, 1), total_us(&mut tracker, 2)), (Some(1_000), None));
    barrier.open();
    tracker.end_turn(Mono(5 * MS));
    tracker.measure_released(&ring);
    assert_eq!((total_us(&mut tracker, 2), tracker.slow_statements()), (Some(5_000), 1));
}

#[test]
fn eviction_keeps_the_limits_and_spares_frequent_and_slow_statements() {
    for (text, count) in [("a".to_owned(), 3 * STATEMENTS_MAX), ("a".repeat(4_000), 3_000)] {
        let mut tracker = StatementTracker::default();
        tracker.record(statement(-1, "slow"));
        tracker.end_turn(Mono(100 * MS));
        tracker.measure_released(&RingState::new());
        for query_id in 0..count as i64 {
            tracker.record(statement(query_id, &text));
            tracker.record(statement(-2, "frequent"));
            let (entries, text_bytes) = tracker.size();
            assert!(entries <= STATEMENTS_MAX);
            assert!(text_bytes <= TEXT_BYTES_MAX);
        }
        assert_eq!(total_us(&mut tracker, -1), Some(100_000));
        let before = report(&mut tracker);
        assert_eq!(before.statements[&statement(-2, "").key].totals.calls, count as u64);
        assert!(before.evictions > 0 && total_us(&mut tracker, 0).is_none());
        tracker.reset(StatementFilter::default(), 7);
        let ((_, text_bytes), after) = (tracker.size(), report(&mut tracker));
        assert_eq!((text_bytes, after.evictions, after.reset_at), (0, 0, 7));
    }
}
