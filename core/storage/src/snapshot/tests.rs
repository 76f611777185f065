//! Tests that a snapshot reproduces the state at its start, despite concurrent writes, crashes and
//! corruption.

use basalt_base::{BucketId, GroupId, LogIndex, TableId, Term, Timestamp};
use basalt_runtime::{Executor, Rng};
use basalt_types::RowWrite;
use basalt_types::inverted::{InvertedIndex, InvertedMethod, OperatorClass};
use basalt_types::schema::IndexMethod;
use bytes::Bytes;
use proptest::prelude::*;

use super::file::{clean, list};
use super::*;
use crate::model_disk::ModelDisk;
use crate::store_tests::{put, table, write};
use crate::{DiskHandle, Store};

fn meta(index: u64, ts: u64) -> SnapshotMeta {
    SnapshotMeta {
        group: GroupId(3),
        index: LogIndex(index),
        term: Term(2),
        ts: Timestamp(ts),
        state: Bytes::from_static(b"prepared and decided"),
    }
}

fn empty_store() -> Store {
    let mut store = Store::new();
    store.create_table(table(1, true));
    store.create_table(table(2, false));
    store
}

/// A store and a generator that applies one random write per log entry.
struct RandomWriter {
    rng: Rng,
    store: Store,
    index: u64,
}

impl RandomWriter {
    fn write_one(&mut self) {
        self.index += 1;
        let (table, id) = (self.rng.range(1, 2) as u32, self.rng.below(40) as i64);
        let bucket = (id % 5) as u16;
        let write = match self.rng.below(4) {
            0 => write(table, bucket, id, None),
            value => put(table, bucket, id, value as i32),
        };
        let index = LogIndex(self.index);
        self.store.apply(index, Timestamp(self.index * 10), &[write]);
    }

    fn commit(&mut self) {
        self.store.committed(LogIndex(self.index));
    }
}

/// Takes the snapshot that `meta` describes and returns its chunks. The scan runs in slices of
/// random size, between which `writes` applies writes, commits and garbage collection.
fn scan_under_load(writes: &mut RandomWriter, meta: &SnapshotMeta) -> Vec<Bytes> {
    let mut scan = SnapshotScan::start(&mut writes.store, meta);
    let mut chunks = vec![meta.to_chunk()];
    loop {
        let limits = SliceLimits {
            bytes: writes.rng.range(1, 200) as usize,
            keys: writes.rng.range(1, 10) as usize,
        };
        match scan.next_chunk(&writes.store, limits) {
            ScanStep::Chunk(chunk) => chunks.push(chunk),
            ScanStep::Empty => {}
            ScanStep::Done => break,
            ScanStep::Outdated => panic!("nothing was prepared"),
        }
        for _ in 0..writes.rng.below(6) {
            writes.write_one();
        }
        if writes.rng.chance(500_000) {
            writes.commit();
            writes.store.gc(Timestamp::MAX, 100);
        }
    }
    drop(scan);
    chunks
}

/// Takes the snapshot that `meta` describes, in small slices, and returns its chunks.
fn scan_idle(store: &mut Store, meta: &SnapshotMeta) -> Vec<Bytes> {
    let mut chunks = vec![meta.to_chunk()];
    let mut scan = SnapshotScan::start(store, meta);
    loop {
        match scan.next_chunk(store, SliceLimits { bytes: 100, keys: 7 }) {
            ScanStep::Chunk(chunk) => chunks.push(chunk),
            ScanStep::Empty => {}
            ScanStep::Done => return chunks,
            ScanStep::Outdated => panic!("the store has not changed"),
        }
    }
}

fn load(chunks: &[Bytes]) -> Result<Store, SnapshotError> {
    let mut store = empty_store();
    let mut load = SnapshotLoad::start(&chunks[0])?;
    for chunk in &chunks[1..] {
        load.chunk(&mut store, chunk)?;
    }
    load.finish(&mut store);
    Ok(store)
}

#[test]
fn inverted_index_is_built_in_slices() {
    let mut def = basalt_types::schema::TableDef::clone(&table(1, true));
    let method = InvertedIndex::new(&[OperatorClass::Scalar], InvertedMethod::Gin);
    def.indexes[0].method = IndexMethod::Inverted(method);
    let (id, index, def) = (def.id, def.indexes[0].id, std::sync::Arc::new(def));
    let (mut source, mut store) = (Store::new(), Store::new());
    source.create_table(def.clone());
    store.create_table(def);
    let rows: Vec<RowWrite> = (0..100).map(|n| put(1, n % 7, n.into(), n.into())).collect();
    source.apply(LogIndex(1), Timestamp(10), &rows);
    source.committed(LogIndex(1));

    let (meta, empty_size) = (meta(1, 10), store.index_size(id, index));
    let mut scan = SnapshotScan::start(&mut source, &meta);
    let mut load = SnapshotLoad::start(&meta.to_chunk()).unwrap();
    while let ScanStep::Chunk(chunk) = scan.next_chunk(&source, SliceLimits::default()) {
        load.chunk(&mut store, &chunk).unwrap();
    }
    assert_eq!((load.rows(), store.index_size(id, index)), (100, empty_size));
    // Each row counts as one entry in addition to its term and its key in the directory.
    let slices = (0..).take_while(|_| !load.fill_indexes(&mut store, 10)).count();
    assert_eq!(slices, 30);
    load.finish(&mut store);
    assert_eq!(store.check(), Ok(()));
}

fn written(seed: u64, entries: u64) -> RandomWriter {
    let mut writes = RandomWriter { rng: Rng::from_u64(seed), store: empty_store(), index: 0 };
    (0..entries).for_each(|_| writes.write_one());
    writes.commit();
    writes
}

async fn write_file(disk: DiskHandle, chunks: Vec<Bytes>) -> Result<(), SnapshotError> {
    let mut writer = SnapshotWriter::create(disk, &SnapshotMeta::from_chunk(&chunks[0])?).await?;
    for chunk in &chunks[1..] {
        writer.append(chunk.clone()).await?;
    }
    writer.finish().await
}

async fn read_file(disk: DiskHandle, index: LogIndex) -> Result<Vec<Bytes>, SnapshotError> {
    let mut reader = SnapshotReader::open(disk, GroupId(3), index, 700).await?;
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next_chunk().await? {
        chunks.push(chunk);
    }
    reader.close().await?;
    Ok(chunks)
}

/// Runs `task` as a new process on `disk`. Returns `None` if it reaches the disk's crash point.
fn process<T: 'static, F: Future<Output = T> + 'static>(
    disk: &mut ModelDisk,
    task: impl FnOnce(DiskHandle) -> F,
) -> Option<T> {
    disk.close_all();
    let mut executor = Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    let task = task(handle.clone());
    disk.block_on(&mut executor, &handle, task)
}

fn sample_chunks() -> Vec<Bytes> {
    let mut writes = written(1, 100);
    scan_under_load(&mut writes, &meta(100, 1000))
}

/// A change to a table or bucket between two slices.
#[derive(Clone, Copy, Debug)]
enum TableChange {
    Drop(u32),
    Truncate(u32),
    /// The first table takes over the rows of the second, which is removed.
    Replace(u32, u32),
    /// A bucket is dropped from all tables. Later writes to it simulate its return.
    DropBucket(u16),
}

/// Checks that a snapshot has the rows as of its start, even if tables are dropped, truncated or
/// rewritten between any two slices of its scan and then written again.
#[test]
fn snapshot_ignores_table_changes_during_the_scan() {
    let one = SliceLimits { bytes: 1, keys: 1 };
    let changes =
        [1, 2, 3].into_iter().flat_map(|id| [TableChange::Drop(id), TableChange::Truncate(id)]);
    let changes = changes.chain([TableChange::Replace(1, 2), TableChange::Replace(2, 1)]);
    let changes: Vec<TableChange> = changes.chain([0, 3].map(TableChange::DropBucket)).collect();
    for (change, before) in (0..70u64).flat_map(|before| changes.iter().map(move |c| (*c, before)))
    {
        let mut writes = written(before, 60);
        let expected = writes.store.state_hash();
        let meta = meta(60, 600);
        let mut scan = SnapshotScan::start(&mut writes.store, &meta);
        let mut chunks = vec![meta.to_chunk()];
        for slice in 0u64.. {
            match change {
                TableChange::DropBucket(bucket) if slice == before + 9 => {
                    writes.store.drop_bucket(BucketId(bucket));
                }
                _ if slice != before => {}
                TableChange::Drop(id) => writes.store.drop_table(TableId(id)),
                TableChange::Truncate(id) => writes.store.truncate_table(TableId(id)),
                TableChange::DropBucket(bucket) => writes.store.drop_bucket(BucketId(bucket)),
                TableChange::Replace(id, rows) => {
                    writes.store.replace_table(table(id, id == 1), TableId(rows));
                    // Also cover dropping the table that took over the rows.
                    if before % 2 == 0 {
                        writes.store.drop_table(TableId(id));
                    }
                }
            }
            writes.write_one();
            writes.commit();
            writes.store.gc(Timestamp::MAX, 1_000);
            match scan.next_chunk(&writes.store, one) {
                ScanStep::Chunk(chunk) => chunks.push(chunk),
                ScanStep::Empty => {}
                ScanStep::Done => break,
                ScanStep::Outdated => panic!("nothing was prepared"),
            }
        }
        assert_eq!(load(&chunks).unwrap().state_hash(), expected, "{change:?} before {before}");
        drop(scan);
        while writes.store.gc(Timestamp::MAX, 10) {}
        assert_eq!(writes.store.pending_free(), 0);
    }
}

/// Checks every position in a large transaction whose later entries, including its decision, a
/// leader has applied but not committed.
#[test]
fn snapshot_omits_uncommitted_intents_and_decision() {
    let batch = |index: u64| -> Vec<RowWrite> {
        (0..10).map(|id| put(1, id % 5, (index as i64 - 61) * 10 + i64::from(id), 77)).collect()
    };
    let with_intents_through = |last| {
        let mut store = written(7, 60).store;
        (61..=last).for_each(|index| assert!(store.put_intents(LogIndex(index), &batch(index))));
        store
    };
    for committed in 60..=63 {
        let mut leader = with_intents_through(63);
        leader.decide_intents(LogIndex(64), Some(Timestamp(700)));
        leader.committed(LogIndex(committed));
        let loaded = load(&scan_idle(&mut leader, &meta(committed, 640))).unwrap();
        assert_eq!(loaded.has_undecided_intents(), committed > 60);
        assert_eq!(loaded.state_hash(), with_intents_through(committed).state_hash());
    }
}

#[test]
fn snapshot_skips_intents_of_a_dropped_table() {
    let mut store = empty_store();
    for table in [1, 2] {
        let rows: Vec<RowWrite> = (0..20).map(|id| put(table, 0, id, 77)).collect();
        store.put_intents(LogIndex(table.into()), &rows);
    }
    store.committed(LogIndex(2));
    store.drop_table(TableId(1));
    let loaded = load(&scan_idle(&mut store, &meta(2, 20))).unwrap();
    assert_eq!(loaded.intents_after(0).count(), 20);
}

#[test]
fn snapshot_includes_prepared_intents_unless_decided() {
    let mut store = written(7, 60).store;
    let before = store.state_hash();
    // A mix of inserts, updates and deletes.
    let rows = |ids: std::ops::Range<i64>| -> Vec<RowWrite> {
        ids.map(|id| match id % 3 {
            0 => write(1, (id % 5) as u16, id, None),
            _ => put(1, (id % 5) as u16, id, 77),
        })
        .collect()
    };
    store.put_intents(LogIndex(61), &rows(0..30));
    store.put_intents(LogIndex(62), &rows(30..60));
    store.committed(LogIndex(62));
    let meta = meta(62, 640);
    let limits = SliceLimits { bytes: 100, keys: 7 };
    let chunks = scan_idle(&mut store, &meta);
    let end = |store: &mut Store, commit: Option<u64>| {
        store.decide_intents(LogIndex(63), commit.map(Timestamp));
        store.committed(LogIndex(63));
        while store.resolve_intents(10) > 0 {}
        assert_eq!(store.check(), Ok(()));
        store.state_hash()
    };
    let loaded = || {
        let loaded = load(&chunks).unwrap();
        assert_eq!(loaded.check(), Ok(()));
        loaded
    };
    assert_eq!(loaded().state_hash(), store.state_hash());
    assert_eq!(end(&mut loaded(), None), before);
    let mut scan = SnapshotScan::start(&mut store, &meta);
    assert!(matches!(scan.next_chunk(&store, limits), ScanStep::Chunk(_)));
    let committed = end(&mut store, Some(700));
    assert_eq!(scan.next_chunk(&store, limits), ScanStep::Outdated);
    assert!(committed != before && end(&mut loaded(), Some(700)) == committed);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn scan_under_load_captures_the_initial_state(seed in any::<u64>()) {
        let mut writes = written(seed, 60);
        let expected = writes.store.state_hash();
        // Uncommitted entries are excluded even if their timestamps precede the snapshot's.
        for _ in 0..5 {
            writes.write_one();
        }
        let chunks = scan_under_load(&mut writes, &meta(60, 640));
        let mut loaded = load(&chunks).unwrap();
        prop_assert_eq!(loaded.state_hash(), expected);
        prop_assert_eq!(loaded.applied(), LogIndex(60));
        loaded.gc(Timestamp(0), usize::MAX);
        prop_assert_eq!(loaded.bytes(), loaded.recount_bytes());
    }

    #[test]
    fn a_crash_leaves_a_whole_snapshot_or_none(seed in any::<u64>()) {
        let mut rng = Rng::from_u64(seed);
        let chunks = sample_chunks();
        let mut disk = ModelDisk::default();
        disk.ops_left = Some(rng.below(60));
        let input = chunks.clone();
        let done = process(&mut disk, |disk| write_file(disk, input)).is_some();
        disk.crash(&mut rng);
        let list = |disk: &mut ModelDisk| {
            process(disk, |disk| async move { list(&disk, GroupId(3)).await.unwrap() }).unwrap()
        };
        let found = list(&mut disk);
        prop_assert!(!done || found == [LogIndex(100)]);
        for index in found {
            prop_assert_eq!(process(&mut disk, |disk| read_file(disk, index)).unwrap(), Ok(chunks.clone()));
        }
        process(&mut disk, |disk| async move { clean(&disk, GroupId(3), &[]).await }).unwrap().unwrap();
        prop_assert_eq!(list(&mut disk), []);
        prop_assert!(disk.paths().is_empty());
    }

    #[test]
    fn flipped_bit_is_detected(at in any::<prop::sample::Index>(), bit in 0..8) {
        let chunks = sample_chunks();
        let mut disk = ModelDisk::default();
        process(&mut disk, |disk| write_file(disk, chunks)).unwrap().unwrap();
        let path = disk.paths().remove(0);
        let content = disk.file(&path);
        let at = at.index(content.len());
        content[at] ^= 1u8 << bit;
        let outcome = process(&mut disk, |disk| read_file(disk, LogIndex(100))).unwrap();
        prop_assert!(matches!(outcome, Err(SnapshotError::Corrupt(_))), "{:?}", outcome);
    }

    #[test]
    fn loading_never_panics(noise in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut chunk = chunk::begin();
        chunk.raw(&noise);
        let chunk = chunk::seal(chunk, chunk::ChunkKind::Rows, 1);
        let _ = load(&[meta(1, 1).to_chunk(), chunk]);
        prop_assert!(SnapshotLoad::start(&Bytes::from(noise)).is_err());
    }
}

#[test]
fn reordered_or_duplicate_chunks_are_rejected() {
    let chunks = sample_chunks();
    for order in [vec![0, 2, 1], vec![0, 1, 1], vec![1], vec![0, 0]] {
        let chosen: Vec<Bytes> = order.iter().map(|at| chunks[*at].clone()).collect();
        assert!(matches!(load(&chosen), Err(SnapshotError::Corrupt(_))), "{order:?}");
    }
}

#[test]
fn missing_and_truncated_files_give_different_errors() {
    let mut disk = ModelDisk::default();
    let outcome = process(&mut disk, |disk| read_file(disk, LogIndex(100))).unwrap();
    assert!(matches!(outcome, Err(SnapshotError::Disk(_))), "{outcome:?}");
    process(&mut disk, |disk| write_file(disk, sample_chunks())).unwrap().unwrap();
    let path = disk.paths().remove(0);
    for len in [0, 10, 500] {
        disk.file(&path).truncate(len);
        let outcome = process(&mut disk, |disk| read_file(disk, LogIndex(100))).unwrap();
        assert!(matches!(outcome, Err(SnapshotError::Corrupt(_))), "{len}: {outcome:?}");
    }
}

#[test]
fn the_snapshots_that_are_needed_are_kept() {
    let mut disk = ModelDisk::default();
    for index in [5, 70, 300] {
        process(&mut disk, |disk| write_file(disk, vec![meta(index, 1).to_chunk()]))
            .unwrap()
            .unwrap();
    }
    let left_by = |disk: &mut ModelDisk, needed: &[u64]| {
        let needed: Vec<LogIndex> = needed.iter().map(|index| LogIndex(*index)).collect();
        let clean = |disk| async move { clean(&disk, GroupId(3), &needed).await };
        process(disk, clean).unwrap().unwrap();
        process(disk, |disk| async move { list(&disk, GroupId(3)).await }).unwrap().unwrap()
    };
    assert_eq!(left_by(&mut disk, &[1, 5, 70, 300]), [5, 70, 300].map(LogIndex));
    // The newest snapshot was fetched but never installed.
    assert_eq!(left_by(&mut disk, &[5, 70]), [5, 70].map(LogIndex));
    assert_eq!(left_by(&mut disk, &[70]), [70].map(LogIndex));
}

/// Checks the snapshot format against fixed bytes, which later releases must remain able to read.
#[test]
fn golden_bytes() {
    let mut w = chunk::begin();
    let as_of = crate::AsOf { ts: Timestamp(300), log_index: LogIndex(7) };
    let (table, bucket) = (basalt_base::TableId(16_384), basalt_base::BucketId(9));
    chunk::ChunkRow { table, bucket, key: b"key", as_of, row: b"row" }.write(&mut w);
    let rows = chunk::seal(w, chunk::ChunkKind::Rows, 1);
    let hex = |bytes: &Bytes| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
    let mut meta = meta(300, 5);
    meta.state = Bytes::from_static(b"s");
    assert_eq!([hex(&meta.to_chunk()), hex(&rows)], GOLDEN);
}

const GOLDEN: [&str; 2] = [
    "42534e5001000100000000000000000007000000e100e52803ac0202050173",
    "42534e500100020001000000000000000f000000a169e47f80800109036b6579ac020703726f77",
];
