//! Tests of the measurement of load and latency.

use basalt_base::LogIndex;
use basalt_cluster::activity::{LOAD_SAMPLES_MAX, LoadSample};
use basalt_runtime::{Mono, Now};

use basalt_core::internals::MetricsCollector;

const MS: u64 = 1_000_000;

#[test]
fn load_is_sampled_per_period_and_history_is_bounded() {
    let mut collector = MetricsCollector::default();
    collector.booted(Now::default());
    let at = |seconds: u64| Mono(seconds * 1_000 * MS);
    collector.record_statement(Mono(9 * MS), Mono(0), None, false);
    collector.end_period(at(5), 1);
    collector.end_period(at(15), 4);
    let statements: Vec<_> = collector.loads().iter().map(|load| load.statements).collect();
    assert_eq!(statements, [1, 3, 0]);
    assert_eq!(collector.loads()[0], LoadSample { statements: 1, mean_us: 9_000, p99_us: 10_000 });
    assert_eq!(collector.loads()[1].mean_us, 0);
    collector.end_period(at(3_600), 9);
    assert_eq!(collector.loads().len(), LOAD_SAMPLES_MAX);
}

#[test]
fn latency_includes_the_wait_for_commit() {
    let mut collector = MetricsCollector::default();
    for (position, began, writes) in [(5, 0, true), (4, 1, false), (6, 2, true)] {
        collector.record_statement(
            Mono(2 * MS),
            Mono(began * MS),
            Some(LogIndex(position)),
            writes,
        );
    }
    collector.record_commit(Mono(3 * MS), Some(LogIndex(4)));
    assert_eq!(collector.metrics.statement_time.sum_us, 2_000);
    assert_eq!(collector.metrics.commit_time.count, 0);
    collector.record_commit(Mono(4 * MS), Some(LogIndex(5)));
    assert_eq!(
        (collector.metrics.commit_time.count, collector.metrics.commit_time.sum_us),
        (1, 4_000)
    );
    collector.record_commit(Mono(9 * MS), None);
    collector.record_commit(Mono(9 * MS), Some(LogIndex(9)));
    assert_eq!(collector.metrics.statement_time.count, 2, "a lost response is not measured");
}
