//! Fuzzes WAL recovery with arbitrary segment contents.
//!
//! ```text
//! flags u8             bit 0: recompute checksums, so that corruption reaches the record decoder;
//!                      bit 1: the rest is input for `log_builder` instead of segments
//! seq u8, sectors u8   a segment's sequence number (255 means u64::MAX) and length
//! bytes                sectors × 512 bytes, or the remaining input; then the next segment
//! ```

use basalt_core::base::{GroupId, InstanceId, LogIndex, Term};
use basalt_core::storage::DiskHandle;
use basalt_core::storage::wal::{
    HardState, LogEntry, Lsn, Record, RecoveredGroup, RecoveredWal, SnapshotMark, Wal, WalConfig,
    WalError, WalEvent, WalOwner, recover,
};
use basalt_storage::model_disk::ModelDisk;
use bytes::Bytes;

use crate::{Seeds, block_on, wal_builder};

const REPAIR: u8 = 1;
const GENERATED: u8 = 2;
pub(crate) const SECTOR: usize = 512;
pub(crate) const HEADER: usize = 44;
/// The number of batch header bytes that precede the checksum.
const CHECKSUM_OFFSET: usize = 40;
const SALT: u64 = 7;
const OWNER: WalOwner = WalOwner { cluster: [1; 16], instance: [2; 16] };
const CONFIG: WalConfig = WalConfig {
    segment_bytes: 4096,
    first_segment_bytes: 4096,
    spare_segments: 1,
    allocation_step_bytes: 1536,
    recovered_bytes_max: u64::MAX,
    load_limit: None,
};
/// The group for the record that is appended after recovery.
const GROUP: GroupId = GroupId(77);

type Outcome = Result<(Wal, RecoveredWal), WalError>;

/// Fuzzes WAL recovery. `data` is a flags byte followed by either raw segment contents or input for
/// the segment generator in `log_builder`.
pub fn run(data: &[u8]) {
    let Some((flags, segments)) = data.split_first() else { return };
    let is_generated = flags & GENERATED != 0;
    let segments =
        if is_generated { wal_builder::segments(segments, OWNER) } else { split(segments) };
    let mut disk = ModelDisk::default();
    for (seq, mut bytes) in segments {
        if is_generated || flags & REPAIR != 0 {
            repair(seq, &mut bytes);
        }
        disk.put(&format!("wal/{seq:016x}"), bytes);
    }
    let Ok((_, first)) = recover_wal(&mut disk) else { return };
    check_contiguous(&first);
    if first.durable.0 >= u64::MAX >> 1 {
        // This is the highest LSN that recovery accepts, so no record can be appended.
        return;
    }
    let (wal, second) = recover_wal(&mut disk).expect("a second recovery must succeed");
    assert_eq!((&first.groups, first.durable), (&second.groups, second.durable));
    append_record(wal, &mut disk);
    let (_, third) = recover_wal(&mut disk).expect("recovery must succeed after an append");
    assert_eq!(third.durable.0, first.durable.0 + 1, "one record was added");
    let mut expected = first.groups;
    expected.entry(GROUP).or_default().hard_state = appended_record().1;
    for (id, group) in expected {
        // Recovery may omit a group that has no state.
        let found = third.groups.get(&id).cloned().unwrap_or_default();
        assert_eq!(without_older_marks(found), without_older_marks(group), "of group {id}");
    }
}

fn split(mut rest: &[u8]) -> Vec<(u64, Vec<u8>)> {
    let mut segments = Vec::new();
    while let [seq, sectors, bytes @ ..] = rest {
        let len = bytes.len().min(usize::from(*sectors) * SECTOR);
        let seq = if *seq == u8::MAX { u64::MAX } else { u64::from(*seq) };
        segments.push((seq, bytes[..len].to_vec()));
        rest = &bytes[len..];
    }
    segments
}

/// Writes the sequence number `seq`, the salt and a valid checksum into each batch of the WAL
/// `segment`, so that recovery does not reject fuzzed contents at the checksum.
fn repair(seq: u64, segment: &mut [u8]) {
    for start in (0..segment.len()).step_by(SECTOR) {
        let batch = &mut segment[start..];
        if batch.len() < HEADER || !batch.starts_with(b"BWAL") {
            continue;
        }
        batch[8..16].copy_from_slice(&seq.to_le_bytes());
        batch[32..CHECKSUM_OFFSET].copy_from_slice(&SALT.to_le_bytes());
        let len = u32::from_le_bytes([batch[28], batch[29], batch[30], batch[31]]) as usize;
        let Some(payload) = batch.get(HEADER..HEADER + len) else { continue };
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&seq.to_le_bytes());
        hasher.update(&batch[..CHECKSUM_OFFSET]);
        hasher.update(payload);
        batch[CHECKSUM_OFFSET..HEADER].copy_from_slice(&hasher.finalize().to_le_bytes());
    }
}

fn recover_wal(disk: &mut ModelDisk) -> Outcome {
    block_on(disk, |handle| recover(handle, OWNER, CONFIG, SALT, Lsn(0)))
}

fn check_contiguous(recovered: &RecoveredWal) {
    for (id, group) in &recovered.groups {
        for pair in group.entries.windows(2) {
            assert_eq!(pair[0].index.0 + 1, pair[1].index.0, "entries of group {id}");
        }
        let covered = group.mark.as_ref().map_or(0, |m| m.index.0);
        if let Some(first) = group.entries.first() {
            assert_eq!(first.index.0, covered.saturating_add(1), "first index of group {id}");
        }
        for older in &group.older_marks {
            assert!(older.index.0 < covered, "group {id} has {older:?} before its mark");
        }
    }
}

/// Returns `group` without its records of older snapshots, so that the results of two recoveries
/// can be compared. Those records may be lost in between, because only logs written by the real WAL
/// repeat them in each segment header.
fn without_older_marks(mut group: RecoveredGroup) -> RecoveredGroup {
    group.older_marks.clear();
    group
}

fn appended_record() -> (Record, HardState) {
    let state = HardState { term: Term(9), vote: InstanceId(0), commit: LogIndex(0) };
    (Record::HardState(GROUP, state), state)
}

/// Appends a fixed test record to `wal`, executes the resulting operations on `disk`, and asserts
/// that the record becomes durable.
fn append_record(mut wal: Wal, disk: &mut ModelDisk) {
    let executor = basalt_core::runtime::Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    let lsn = wal.append(&[appended_record().0]);
    drain(&mut wal, &handle, disk);
    assert_eq!(wal.durable(), lsn, "the appended record must be durable");
}

fn drain(wal: &mut Wal, handle: &DiskHandle, disk: &mut ModelDisk) {
    wal.flush(handle);
    for _ in 0..1000 {
        let ops = handle.take_ops();
        if ops.is_empty() {
            return;
        }
        for (id, op) in ops {
            let result = disk.run(op).expect("the disk has no crash point");
            let event = wal.disk_done(id, &result, handle);
            assert!(matches!(event, WalEvent::Durable(_) | WalEvent::Progress), "{event:?}");
        }
        wal.flush(handle);
    }
    panic!("the WAL keeps issuing disk operations");
}

/// Returns seeds written by the real WAL with one or more segments, a torn log, and generator
/// inputs.
pub fn seeds() -> Seeds {
    let mut seeds = Seeds::new();
    for (name, batches) in [("empty", 0), ("one-batch", 1), ("three", 3), ("many-segments", 12)] {
        let mut disk = ModelDisk::default();
        let (mut wal, _) = recover_wal(&mut disk).expect("an empty disk is an empty log");
        let executor = basalt_core::runtime::Executor::new();
        let handle = DiskHandle::new(executor.spawner());
        for number in 1..=batches {
            wal.append(&seed_batch(number));
            drain(&mut wal, &handle, &mut disk);
        }
        seeds.push((name.to_owned(), input(&mut disk)));
    }
    seeds.push(("torn".into(), torn(&seeds[2].1)));
    for step in [1, 5, 37, 101, 183] {
        let choices = (0..120u8).map(|k| k.wrapping_mul(step));
        seeds.push((format!("built-{step}"), [GENERATED].into_iter().chain(choices).collect()));
    }
    seeds
}

/// Returns a copy of the fuzzer input `whole` that simulates a torn write: the last sector is
/// removed, and the flags byte is cleared so that checksums are not recomputed.
fn torn(whole: &[u8]) -> Vec<u8> {
    let mut torn = whole[..whole.len() - SECTOR].to_vec();
    torn[0] = 0;
    torn
}

/// Returns the WAL records, such as a Raft entry and hard state, to write as batch `number`
/// (from 1) of a log in the seed corpus.
fn seed_batch(number: u64) -> Vec<Record> {
    let (group, index) = (GroupId(1 + number % 2), LogIndex(1 + (number - 1) / 2));
    let data = Bytes::from(vec![number as u8; 300]);
    let entry = LogEntry { index, term: Term(2), kind: 1, data };
    let state = HardState { term: Term(2), vote: InstanceId(1), commit: index };
    let mut records = vec![Record::Entry(group, entry), Record::HardState(group, state)];
    if number == 6 {
        let conf = Bytes::from_static(b"conf");
        records.push(Record::SnapshotMark(group, SnapshotMark { index, term: Term(2), conf }));
    }
    if number == 9 {
        records.push(Record::Truncate { group: GroupId(3), from: LogIndex(1) });
        records.push(Record::Remove(GroupId(3)));
    }
    records
}

/// Converts the segments on `disk` to a fuzzer input, omitting trailing zero sectors.
fn input(disk: &mut ModelDisk) -> Vec<u8> {
    let mut input = vec![REPAIR];
    for path in disk.paths() {
        let content = disk.file(&path);
        let seq = path.rsplit('/').next().and_then(|name| u64::from_str_radix(name, 16).ok());
        let used = content.iter().rposition(|b| *b != 0).map_or(0, |at| at / SECTOR + 1);
        input.push(seq.unwrap_or(0) as u8);
        input.push(used as u8);
        input.extend_from_slice(&content[..used * SECTOR]);
    }
    input
}
