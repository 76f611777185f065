//! Calibrates the runtime's cost meter by comparing the estimated cost of bulk operations with
//! their measured time.
//!
//! The reported throughput is estimated nanoseconds per second. At 1 Gelem/s the estimate is exact,
//! and at 2 Gelem/s the operation takes half the estimated time.

use std::time::{Duration, Instant};

use basalt_core::base::{GroupId, LogIndex, Term, Timestamp};
use basalt_core::runtime::{WorkKind, WorkMeter};
use basalt_core::shard::txn::ShardEntry;
use basalt_core::storage::Store;
use basalt_core::storage::snapshot::{ScanStep, SliceLimits, SnapshotMeta, SnapshotScan};
use basalt_core::types::RowWrite;
use bytes::Bytes;
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, Throughput};

use crate::accounts::Accounts;
use crate::statements::populated_world;

const ROWS: i64 = 50_000;

/// An operation on a store with [`ROWS`] rows and two indexes.
type StoreOperation = fn(&mut Store, &[RowWrite]);

pub fn work(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("work");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);
    let cases: [(WorkKind, StoreOperation, StoreOperation); 5] = [
        (WorkKind::Apply, |_, _| (), apply),
        (WorkKind::Undo, apply, |store, _| assert!(store.undo_above(LogIndex(0), usize::MAX))),
        (WorkKind::Free, apply_twice, |store, _| while store.gc(Timestamp(9), 1_000) {}),
        (WorkKind::Snapshot, apply_committed, scan),
        (WorkKind::Code, |_, _| (), encode_and_decode),
    ];
    for (kind, prepare, run) in cases {
        bench_store_operation(&mut group, kind, prepare, run);
    }
    for (name, sql) in [
        ("select", "SELECT count(*) FROM item WHERE content > 'the content of row 1'"),
        ("update", "UPDATE item SET content = content || '.'"),
        ("delete", "DELETE FROM item"),
    ] {
        statement(&mut group, name, sql);
    }
    group.finish();
}

fn bench_store_operation(
    group: &mut BenchmarkGroup<'_, WallTime>,
    kind: WorkKind,
    prepare: StoreOperation,
    run: StoreOperation,
) {
    let accounts = Accounts::new();
    let writes: Vec<RowWrite> = (0..ROWS).map(|id| accounts.write(id)).collect();
    let once = || {
        let meter = WorkMeter::default();
        let mut store = Store::with_work(&meter);
        store.create_table(accounts.table.clone());
        prepare(&mut store, &writes);
        meter.take();
        let start = Instant::now();
        run(&mut store, &writes);
        (start.elapsed(), meter.take())
    };
    let (_, work) = once();
    assert_eq!(work.dominant().map(|(kind, _)| kind), Some(kind));
    group.throughput(Throughput::Elements(work.cost_ns()));
    group.bench_function(kind.name(), |bencher| {
        bencher.iter_custom(|times| (0..times).map(|_| once().0).sum());
    });
}

/// Adds the benchmark `name` to `group`, which times `sql` on a freshly populated instance. The
/// throughput counts the statement's metered cost in nanoseconds, for comparison with the real
/// time.
fn statement(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, sql: &str) {
    let once = || {
        let mut world = populated_world(ROWS);
        let mut client = world.connect();
        world.take_work();
        let start = Instant::now();
        world.query(&mut client, sql);
        (start.elapsed(), world.take_work())
    };
    group.throughput(Throughput::Elements(once().1.cost_ns()));
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|times| (0..times).map(|_| once().0).sum::<Duration>());
    });
}

fn apply(store: &mut Store, writes: &[RowWrite]) {
    assert!(store.apply(LogIndex(1), Timestamp(1), writes));
}

fn apply_committed(store: &mut Store, writes: &[RowWrite]) {
    apply(store, writes);
    store.committed(LogIndex(1));
}

fn apply_twice(store: &mut Store, writes: &[RowWrite]) {
    apply(store, writes);
    assert!(store.apply(LogIndex(2), Timestamp(2), writes));
    store.committed(LogIndex(2));
}

fn scan(store: &mut Store, _: &[RowWrite]) {
    let (index, term, ts) = (LogIndex(1), Term(1), Timestamp(1));
    let meta = SnapshotMeta { group: GroupId(1), index, term, ts, state: Bytes::new() };
    let mut scan = SnapshotScan::start(store, &meta);
    while scan.next_chunk(store, SliceLimits::default()) != ScanStep::Done {}
}

fn encode_and_decode(store: &mut Store, writes: &[RowWrite]) {
    let entry = ShardEntry::encode_write(Timestamp(1), writes, &Default::default());
    store.work().add(WorkKind::Code, 2 * entry.len());
    let decoded = ShardEntry::decode(entry).expect("an encoded entry must decode");
    assert!(matches!(decoded, ShardEntry::Write { writes: all, .. } if all.len() == writes.len()));
}
