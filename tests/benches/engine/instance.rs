//! Benchmarks for single-row statements through a complete instance, with and without pipelining.
//!
//! Without pipelining, each request takes its own turn and pays the full end-of-turn cost, which
//! measures the latency of the core. With pipelining, 64 statements share one turn, and inserts
//! share one WAL write.

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};

use crate::statements::{BenchStatement, Exchange, PIPELINE, empty_world, populated_world};

const ROWS: i64 = 100_000;
/// The step between the IDs of consecutively accessed rows. It is coprime with [`ROWS`], so that
/// every row is visited, without locality.
const STRIDE: i64 = 61_803;

/// Benchmarks primary key lookups in a table with [`ROWS`] rows.
pub fn get(criterion: &mut Criterion) {
    let mut world = populated_world(ROWS);
    let mut ids = (0..).map(|k: i64| k * STRIDE % ROWS);
    let mut group = criterion.benchmark_group("instance/get");
    for depth in [1, PIPELINE] {
        group.throughput(Throughput::Elements(depth.unsigned_abs()));
        group.bench_function(BenchmarkId::from_parameter(depth), |bencher| {
            bencher.iter_batched_ref(
                || Exchange::new(BenchStatement::Get, ids.by_ref().take(depth as usize)),
                |exchange| world.exchange(exchange),
                BatchSize::LargeInput,
            );
        });
    }
    group.finish();
}

/// Benchmarks single-row inserts into a table that grows from empty to several hundred thousand
/// rows.
pub fn insert(criterion: &mut Criterion) {
    let mut world = empty_world();
    let mut ids = 0..;
    let mut group = criterion.benchmark_group("instance/insert");
    for depth in [1, PIPELINE] {
        group.throughput(Throughput::Elements(depth.unsigned_abs()));
        group.bench_function(BenchmarkId::from_parameter(depth), |bencher| {
            bencher.iter_batched_ref(
                || Exchange::new(BenchStatement::Insert, ids.by_ref().take(depth as usize)),
                |exchange| world.exchange(exchange),
                BatchSize::LargeInput,
            );
        });
    }
    group.finish();
}
