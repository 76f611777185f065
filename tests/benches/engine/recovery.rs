//! A benchmark of crash recovery from the WAL.
//!
//! Timing ends when the last inserted row has been read. This includes reading and verifying the
//! WAL, the instance electing itself leader, and applying all entries. The row count is verified
//! outside the timed section.

use std::time::{Duration, Instant};

use basalt_core::runtime::Inspect;
use criterion::{Criterion, SamplingMode, Throughput};

use crate::statements::{BenchStatement, Exchange, populated_world, reconnect};
use crate::world::World;

const ROWS: i64 = 100_000;

pub fn recovery(criterion: &mut Criterion) {
    let mut before = populated_world(ROWS);
    let (elements, bytes) = (ROWS.unsigned_abs(), log_bytes(&mut before));
    let last = Exchange::new(BenchStatement::Get, [ROWS - 1]);
    let mut group = criterion.benchmark_group("recovery");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);
    group.measurement_time(Duration::from_secs(5));
    group.throughput(Throughput::ElementsAndBytes { elements, bytes });
    group.bench_function("inserts", |bencher| {
        bencher.iter_custom(|times| (0..times).map(|_| recover(&before, &last)).sum());
    });
    group.finish();
}

fn recover(before: &World, last: &Exchange) -> Duration {
    let disk = before.copy_disk();
    let start = Instant::now();
    let mut world = World::start(disk, before.now_ns());
    let mut client = reconnect(&mut world);
    world.exchange(last);
    let elapsed = start.elapsed();
    let reply = world.query(&mut client, "SELECT count(*) FROM item");
    assert_eq!(reply.single_value(), Some(ROWS.to_string().as_str()), "row count after recovery");
    elapsed
}

/// Returns the number of bytes written to the WAL, from the instance's metrics.
fn log_bytes(world: &mut World) -> u64 {
    let page = world.inspect(Inspect::Metrics);
    let value = page.lines().find_map(|line| line.strip_prefix("basalt_wal_bytes_total "));
    value.and_then(|value| value.parse().ok()).expect("the WAL size metric exists")
}
