//! Model-based crash tests of the WAL: random histories, crashes at any disk operation with lost
//! and torn unsynced writes, and corruption of any byte.
//!
//! ```text
//!   append ─ append ─ flush ─ op op ✗      states of the model:  s0 s1 s2 s3 s4 s5
//!                                                                       └ reported durable
//!   recover = one of s2..=s5
//! ```

use std::collections::{BTreeMap, VecDeque};

use basalt_base::codec::Writer;
use basalt_base::{InstanceId, LogIndex, Term};
use basalt_runtime::{DiskErrorKind, DiskOp, Executor, Rng};
use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::DiskHandle;
use crate::model_disk::ModelDisk;

const OWNER: WalOwner = WalOwner { cluster: [1; 16], instance: [2; 16] };
const SALT: u64 = 0x5a17_5a17_5a17_5a17;
const SMALL: WalConfig = WalConfig {
    segment_bytes: 4096,
    first_segment_bytes: 4096,
    spare_segments: 1,
    allocation_step_bytes: 1536,
    recovered_bytes_max: u64::MAX,
    load_limit: None,
};

/// The state that recovery is expected to return for one Raft group. Unlike the WAL, this model
/// never discards entries that a snapshot covers.
#[derive(Clone, Debug, Default, PartialEq)]
struct ModelGroup {
    state: RecoveredGroup,
    released: LogIndex,
}

type Model = BTreeMap<GroupId, ModelGroup>;

impl ModelGroup {
    fn last(&self) -> u64 {
        let covered = self.state.mark.as_ref().map_or(0, |m| m.index.0);
        self.state.entries.last().map_or(covered, |e| e.index.0.max(covered))
    }

    fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(_, entry) => {
                self.state.entries.retain(|e| e.index < entry.index);
                self.state.entries.push(entry.clone());
            }
            Record::HardState(_, state) => self.state.hard_state = *state,
            Record::SnapshotMark(_, mark) => {
                if self.state.entries.last().is_some_and(|e| e.index < mark.index) {
                    self.state.entries.clear();
                }
                self.state.older_marks.retain(|older| older.index < mark.index);
                let earlier = self.state.mark.replace(mark.clone());
                self.state.older_marks.extend(earlier.filter(|older| older.index < mark.index));
            }
            Record::Truncate { from, .. } => {
                self.state.entries.retain(|e| e.index < *from);
                if self.state.mark.as_ref().is_some_and(|mark| *from <= mark.index) {
                    self.state.older_marks.clear();
                }
            }
            Record::Remove(_) => {}
        }
    }

    /// Returns whether the recovered state `got` matches this model.
    fn matches(&self, got: &RecoveredGroup) -> bool {
        let covered = self.state.mark.as_ref().map_or(LogIndex(0), |mark| mark.index);
        got.hard_state == self.state.hard_state
            && got.mark == self.state.mark
            && self.older_marks_match(got)
            && got.entries.iter().eq(self.state.entries.iter().filter(|e| e.index > covered))
    }
}

impl ModelGroup {
    /// Returns whether recovery returned the right superseded snapshot marks in `got`. Each must
    /// have been written, and none may be missing if the WAL must still have all entries after it.
    fn older_marks_match(&self, got: &RecoveredGroup) -> bool {
        let own = &self.state;
        let covered = own.mark.as_ref().map_or(LogIndex(0), |mark| mark.index);
        let is_contiguous = |older: &&SnapshotMark| {
            (older.index.0 + 1..=covered.0).all(|at| own.entries.iter().any(|e| e.index.0 == at))
        };
        let needed = own.older_marks.iter().filter(|older| older.index >= self.released);
        got.older_marks.iter().all(|older| own.older_marks.contains(older) && is_contiguous(&older))
            && needed.filter(is_contiguous).all(|older| got.older_marks.contains(older))
    }
}

/// Returns whether the recovered WAL `got` has the state that `model` expects for every Raft group.
/// Groups without state are ignored, because recovery may or may not report them.
fn matches(model: &Model, got: &RecoveredWal) -> bool {
    let has_state = |state: &RecoveredGroup| *state != RecoveredGroup::default();
    let expected = model.iter().filter(|(_, m)| has_state(&m.state));
    let found = got.groups.iter().filter(|(_, g)| has_state(g));
    expected.clone().count() == found.clone().count()
        && expected.zip(found).all(|((a, m), (b, g))| a == b && m.matches(g))
}

/// The state of a randomized crash test, in which one instance repeatedly writes to its WAL,
/// crashes and recovers from the same simulated disk.
struct World {
    rng: Rng,
    disk: ModelDisk,
    config: WalConfig,
    /// The states that recovery may produce, each with the LSN at which it was reached.
    states: Vec<(Lsn, Model)>,
    durable: Lsn,
    recycled: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng::from_u64(seed);
        let spare_segments = rng.below(3) as usize;
        World {
            rng,
            disk: ModelDisk::default(),
            config: WalConfig { spare_segments, ..SMALL },
            states: vec![(Lsn(0), Model::new())],
            durable: Lsn(0),
            recycled: false,
        }
    }

    /// Runs one incarnation: recovers, verifies the recovered state, and writes until the next
    /// crash.
    fn run_incarnation(&mut self) {
        let mut executor = Executor::new();
        let disk = DiskHandle::new(executor.spawner());
        if self.rng.chance(200_000) {
            self.disk.ops_left = Some(self.rng.below(12));
        }
        let task = recover(disk.clone(), OWNER, self.config, SALT, Lsn(0));
        if let Some(outcome) = self.disk.block_on(&mut executor, &disk, task) {
            let (wal, recovered) = outcome.expect("a crash alone never damages the log");
            self.adopt(&recovered);
            self.disk.ops_left = Some(self.rng.below(150));
            self.work(wal, &disk);
        }
        // Unlike a power loss, killing the process preserves unsynced writes.
        if self.rng.chance(300_000) {
            self.disk.close_all();
            self.disk.ops_left = None;
        } else {
            self.disk.crash(&mut self.rng);
        }
    }

    fn adopt(&mut self, recovered: &RecoveredWal) {
        assert!(recovered.durable >= self.durable, "{recovered:?} lost {:?}", self.durable);
        let state = self.states.iter().find(|(lsn, _)| *lsn == recovered.durable);
        let (lsn, mut model) = state.expect("a batch ends where an append ends").clone();
        assert!(matches(&model, recovered), "at {lsn:?}\n{model:?}\n{recovered:?}");
        model.retain(|id, _| recovered.groups.contains_key(id));
        for (id, group) in &mut model {
            group.state.older_marks = recovered.groups[id].older_marks.clone();
        }
        self.states = vec![(lsn, model)];
        self.durable = lsn;
    }

    fn work(&mut self, mut wal: Wal, disk: &DiskHandle) {
        let mut pending = VecDeque::new();
        loop {
            for _ in 0..self.rng.below(4) {
                self.append_something(&mut wal);
            }
            wal.flush(disk);
            pending.extend(disk.take_ops());
            if pending.is_empty() {
                self.append_something(&mut wal);
            }
            for _ in 0..self.rng.below(4) {
                let Some((id, op)) = pending.pop_front() else { break };
                self.recycled |= matches!(op, DiskOp::Rename { .. });
                let Some(result) = self.disk.run(op) else { return };
                match wal.disk_done(id, &result, disk) {
                    WalEvent::Durable(lsn) => self.durable = lsn,
                    WalEvent::Progress => {}
                    other => panic!("{other:?}"),
                }
                pending.extend(disk.take_ops());
            }
        }
    }

    fn append_something(&mut self, wal: &mut Wal) {
        let mut model = self.states.last().expect("never empty").1.clone();
        let id = GroupId(self.rng.below(3));
        let group = model.entry(id).or_default();
        let records = self.random_records(id, group);
        records.iter().for_each(|record| group.apply(record));
        if matches!(records[..], [Record::Remove(_)]) {
            model.remove(&id);
        }
        let lsn = wal.append(&records);
        self.states.push((lsn, model));
        if self.rng.chance(200_000) {
            self.release(wal, id);
        }
    }

    fn random_records(&mut self, id: GroupId, group: &ModelGroup) -> Vec<Record> {
        let covered = group.state.mark.as_ref().map_or(0, |m| m.index.0);
        let commit = group.state.hard_state.commit.0.max(covered);
        let (last, term) = (group.last(), group.state.hard_state.term.0);
        let state = |term, commit| {
            let commit = LogIndex(commit);
            Record::HardState(id, HardState { term: Term(term), vote: InstanceId(3), commit })
        };
        match self.rng.below(20) {
            0 => vec![Record::Truncate {
                group: id,
                from: LogIndex(self.rng.range(commit, last) + 1),
            }],
            1 => vec![Record::Remove(id)],
            // A snapshot from the leader replaces the log.
            2 => {
                let to = last + self.rng.range(1, 20);
                let truncate = Record::Truncate { group: id, from: LogIndex(0) };
                vec![truncate, mark(id, to, term), state(term + 1, to)]
            }
            3..=5 => vec![mark(id, commit, term)],
            6..=8 => vec![state(term + 1, self.rng.range(commit, last))],
            _ => {
                let from = if self.rng.chance(100_000) { commit } else { last };
                let first = self.rng.range(from, last) + 1;
                let count = self.rng.range(1, 5);
                let big = self.rng.chance(20_000);
                (first..first + count).map(|index| self.entry(id, index, term, big)).collect()
            }
        }
    }

    fn entry(&mut self, id: GroupId, index: u64, term: u64, big: bool) -> Record {
        let mut data = vec![0; self.rng.below(if big { 6000 } else { 300 }) as usize];
        self.rng.fill(&mut data);
        let (index, term) = (LogIndex(index), Term(term));
        Record::Entry(id, LogEntry { index, term, kind: 0, data: data.into() })
    }

    fn release(&mut self, wal: &mut Wal, id: GroupId) {
        let Some(group) = self.states.last_mut().expect("never empty").1.get_mut(&id) else {
            return;
        };
        let Some(mark) = &group.state.mark else { return };
        let older = group.state.older_marks.last().filter(|_| self.rng.chance(700_000));
        let index = older.unwrap_or(mark).index;
        group.released = index.max(group.released);
        wal.release(id, index);
        // The release may take effect once the current state is durable, and is permanent.
    }
}

fn mark(id: GroupId, index: u64, term: u64) -> Record {
    let (index, term) = (LogIndex(index), Term(term));
    Record::SnapshotMark(id, SnapshotMark { index, term, conf: Bytes::from_static(b"conf") })
}

fn entry(id: u64, index: u64, data: &'static [u8]) -> Record {
    let (index, term) = (LogIndex(index), Term(1));
    Record::Entry(GroupId(id), LogEntry { index, term, kind: 0, data: Bytes::from_static(data) })
}

fn recover_on(disk: &mut ModelDisk, owner: WalOwner) -> Result<(Wal, RecoveredWal), WalError> {
    recover_with(disk, owner, SMALL)
}

fn recover_with(
    disk: &mut ModelDisk,
    owner: WalOwner,
    config: WalConfig,
) -> Result<(Wal, RecoveredWal), WalError> {
    disk.close_all();
    let mut executor = Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    // Tests continue with new handles, so use file ids that theirs will not collide with.
    for _ in 0..1_000 {
        handle.new_file();
    }
    let task = recover(handle.clone(), owner, config, SALT, Lsn(0));
    disk.block_on(&mut executor, &handle, task).expect("no crash point is set")
}

/// Rereads the WAL on `disk` and returns the log indexes of Raft group 1's entries after the index
/// `mark`.
fn entries_after_on(disk: &mut ModelDisk, mark: LogIndex) -> Result<Vec<u64>, WalError> {
    disk.close_all();
    let mut executor = Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    let task_disk = handle.clone();
    let task = async move { entries_after(&task_disk, OWNER, GroupId(1), mark, None).await };
    let group = disk.block_on(&mut executor, &handle, task).expect("no crash point is set")?;
    Ok(group.entries.iter().map(|entry| entry.index.0).collect())
}

/// Flushes the WAL and executes its disk operations until it is idle.
fn flush_until_idle(wal: &mut Wal, disk: &mut ModelDisk, handle: &DiskHandle) {
    loop {
        wal.flush(handle);
        let ops = handle.take_ops();
        if ops.is_empty() {
            return;
        }
        for (id, op) in ops {
            let result = disk.run(op).expect("no crash point is set");
            let event = wal.disk_done(id, &result, handle);
            assert!(!matches!(event, WalEvent::Unrelated | WalEvent::Failed(_)), "{event:?}");
        }
    }
}

/// Returns a disk whose log has `batches` batches, each with one entry of group 1.
fn written_log(batches: u64) -> ModelDisk {
    let mut disk = ModelDisk::default();
    let (mut wal, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert!(recovered.fresh);
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..=batches {
        wal.append(&[entry(1, index, &[7; 700])]);
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    disk
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn durable_records_survive_any_crash(seed in any::<u64>()) {
        // Enable fault injection, so that some cases use single-append batches and early segment
        // switches.
        basalt_runtime::probe::begin_run(Vec::new(), Some(Rng::from_u64(seed).fork("buggify")));
        let mut world = World::new(seed);
        for _ in 0..8 {
            world.run_incarnation();
        }
        basalt_runtime::probe::begin_run(Vec::new(), None);
    }

    #[test]
    fn flipped_bit_is_never_recovered_as_data(seed in any::<u64>()) {
        let mut rng = Rng::from_u64(seed);
        let batches = rng.range(1, 12);
        let mut disk = written_log(batches);
        let paths = disk.paths();
        let path = rng.choose(&paths).expect("a log has segments").clone();
        let content = disk.file(&path);
        let at = rng.below(content.len() as u64) as usize;
        content[at] ^= 1 << rng.below(8);
        match recover_on(&mut disk, OWNER) {
            Ok((_, recovered)) => {
                // The flip hit padding, unused space or the last batch.
                prop_assert!(recovered.durable.0 + 1 >= batches);
                let entries = recovered.groups.get(&GroupId(1)).map_or(&[][..], |g| &g.entries);
                prop_assert!(entries.iter().all(|e| e.data[..] == [7; 700]));
            }
            Err(WalError::Corrupt { .. }) => {}
            Err(other) => prop_assert!(false, "{}", other),
        }
    }

    #[test]
    fn recovery_never_panics(content in proptest::collection::vec(any::<u8>(), 0..2000)) {
        let mut disk = written_log(1);
        *disk.file("wal/0000000000000001") = content;
        let _ = recover_on(&mut disk, OWNER);
    }
}

#[test]
fn released_segments_are_recycled() {
    let recycled = (0..20).filter(|seed| {
        let mut world = World::new(*seed);
        (0..8).for_each(|_| world.run_incarnation());
        world.recycled
    });
    assert!(recycled.count() > 5);
}

/// Returns the disk of a process that was killed right after it renamed a segment to recycle it.
fn killed_while_recycling() -> ModelDisk {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..100 {
        wal.append(&[entry(1, index, &[7; 700])]);
        if index % 10 == 0 {
            wal.append(&[mark(GroupId(1), index, 1)]);
            wal.release(GroupId(1), LogIndex(index));
        }
        wal.flush(&handle);
        let mut pending = VecDeque::from(handle.take_ops());
        while let Some((id, op)) = pending.pop_front() {
            let is_rename = matches!(op, DiskOp::Rename { .. });
            let result = disk.run(op).unwrap();
            if is_rename {
                disk.close_all();
                return disk;
            }
            wal.disk_done(id, &result, &handle);
            wal.flush(&handle);
            pending.extend(handle.take_ops());
        }
    }
    panic!("no segment was recycled");
}

#[test]
fn power_loss_during_recovery_does_not_damage_a_recycled_segment() {
    for ops in 0.. {
        for seed in 0..8 {
            let (mut disk, mut executor) = (killed_while_recycling(), Executor::new());
            let handle = DiskHandle::new(executor.spawner());
            let task = recover(handle.clone(), OWNER, SMALL, SALT, Lsn(0));
            disk.ops_left = Some(ops);
            if disk.block_on(&mut executor, &handle, task).is_some() {
                return;
            }
            disk.crash(&mut Rng::from_u64(seed));
            recover_on(&mut disk, OWNER).expect("a crash alone never damages the log");
        }
    }
}

#[test]
fn the_log_stays_small_while_groups_release() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..=200 {
        wal.append(&[entry(1, index, &[7; 700])]);
        if index % 10 == 0 {
            wal.append(&[mark(GroupId(1), index, 1)]);
            wal.release(GroupId(1), LogIndex(index));
        }
        flush_until_idle(&mut wal, &mut disk, &handle);
        assert!(wal.bytes_retained() < 30_000, "{} at {index}", wal.bytes_retained());
    }
    let paths = disk.paths();
    assert!(paths.len() <= 5, "{paths:?}");
    assert!(paths.last().unwrap().as_str() > "wal/0000000000000020", "{paths:?}");
    assert_eq!(wal.pinned_by(), []);
}

#[test]
fn pinned_by_reports_the_retaining_group() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    wal.append(&[entry(2, 1, b"idle")]);
    for index in 1..=20 {
        wal.append(&[entry(1, index, &[7; 700])]);
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    wal.append(&[mark(GroupId(1), 20, 1)]);
    wal.release(GroupId(1), LogIndex(20));
    flush_until_idle(&mut wal, &mut disk, &handle);
    assert_eq!(wal.pinned_by(), [(GroupId(2), LogIndex(1))]);
    wal.append(&[Record::Remove(GroupId(2))]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    assert_eq!(wal.pinned_by(), []);
}

#[test]
fn appends_are_batched_while_a_write_is_in_flight() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    flush_until_idle(&mut wal, &mut disk, &handle);
    assert_eq!(wal.append(&[entry(1, 1, b"a")]), Lsn(1));
    wal.flush(&handle);
    let first = handle.take_ops();
    assert_eq!(first.len(), 1);
    assert_eq!(wal.append(&[entry(1, 2, b"b"), entry(1, 3, b"c")]), Lsn(3));
    wal.flush(&handle);
    assert_eq!(handle.take_ops(), []);
    let (id, op) = first.into_iter().next().unwrap();
    let result = disk.run(op).unwrap();
    assert_eq!(wal.disk_done(id, &result, &handle), WalEvent::Durable(Lsn(1)));
    assert!(wal.bytes_waiting() > 0);
    flush_until_idle(&mut wal, &mut disk, &handle);
    assert_eq!((wal.durable(), wal.bytes_waiting()), (Lsn(3), 0));
}

#[test]
fn writes_interleave_with_segment_preallocation() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    flush_until_idle(&mut wal, &mut disk, &handle);
    let mut pending = VecDeque::new();
    let mut lengths = BTreeMap::new();
    let mut done = String::new();
    for index in 1..=200 {
        wal.append(&[entry(1, index, &[7; 20])]);
        wal.flush(&handle);
        pending.extend(handle.take_ops());
        let (id, op) = pending.pop_front().unwrap();
        match &op {
            DiskOp::Allocate { file, len, reserve } => {
                let before = lengths.insert(*file, *len).unwrap_or(0);
                assert!(*len - before <= SMALL.allocation_step_bytes && *reserve >= *len, "{op:?}");
                done.push('a');
            }
            DiskOp::WriteAt { .. } => done.push('w'),
            _ => {}
        }
        let result = disk.run(op).unwrap();
        assert!(!matches!(wal.disk_done(id, &result, &handle), WalEvent::Failed(_)));
    }
    assert!(done.matches('a').count() > 12 && !done.contains("aa"), "{done}");
}

#[test]
fn load_limit_leaves_the_committed_entries_after_the_mark_on_disk() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let (handle, group) = (DiskHandle::new(Executor::new().spawner()), GroupId(1));
    for index in 1..=40 {
        let state = HardState { commit: LogIndex(index.min(37)), ..HardState::default() };
        wal.append(&[entry(1, index, &[7; 700]), Record::HardState(group, state)]);
        if index == 30 {
            wal.append(&[mark(group, 10, 1)]);
        }
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    for (bytes, unloaded, first_loaded) in [(2_000, vec![(11, 37)], 38), (30_000, vec![], 11)] {
        let config = WalConfig { load_limit: Some(LoadLimit { group, bytes }), ..SMALL };
        let (_, recovered) = recover_with(&mut disk, OWNER, config).unwrap();
        let log = &recovered.groups[&group];
        let runs: Vec<_> = log.unloaded.iter().map(|run| (run.first.0, run.last.0)).collect();
        assert_eq!(runs, unloaded);
        assert!(log.entries.iter().map(|entry| entry.index.0).eq(first_loaded..=40));
    }
}

#[test]
fn preallocation_keeps_up_with_large_batches() {
    let config = WalConfig {
        segment_bytes: 64 << 10,
        first_segment_bytes: 64 << 10,
        spare_segments: 1,
        allocation_step_bytes: 1 << 10,
        recovered_bytes_max: u64::MAX,
        load_limit: None,
    };
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_with(&mut disk, OWNER, config).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    flush_until_idle(&mut wal, &mut disk, &handle);
    let data = Bytes::from(vec![7; 5 << 10]);
    for index in (1..=50).map(LogIndex) {
        let entry = LogEntry { index, term: Term(1), kind: 0, data: data.clone() };
        let (written, mut turns) = (wal.append(&[Record::Entry(GroupId(1), entry)]), 0);
        while wal.durable() < written {
            turns += 1;
            wal.flush(&handle);
            for (id, op) in handle.take_ops() {
                wal.disk_done(id, &disk.run(op).unwrap(), &handle);
            }
        }
        assert_eq!(turns, 1, "entry {index} has waited for a segment");
    }
}

#[test]
fn segments_double_in_size_up_to_the_limit() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_with(&mut disk, OWNER, WalConfig::new(64 << 10)).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    let mut sizes = Vec::new();
    for index in 1..=120 {
        let written = wal.append(&[entry(1, index, &[7; 900])]);
        while wal.durable() < written {
            wal.flush(&handle);
            for (id, op) in handle.take_ops() {
                if let DiskOp::Allocate { reserve, .. } = op {
                    sizes.push(reserve >> 10);
                }
                wal.disk_done(id, &disk.run(op).unwrap(), &handle);
            }
        }
    }
    assert_eq!(sizes[..5], [8, 16, 32, 64, 64]);
}

#[test]
fn first_write_waits_for_at_most_one_allocation() {
    let first = [SMALL.segment_bytes];
    for (disk, waited_for) in [(&mut ModelDisk::default(), &first[..]), (&mut written_log(1), &[])]
    {
        let (mut wal, _) = recover_on(disk, OWNER).unwrap();
        let handle = DiskHandle::new(Executor::new().spawner());
        let written = wal.append(&[entry(1, 2, b"d")]);
        let mut lengths = Vec::new();
        while wal.durable() < written {
            wal.flush(&handle);
            let (id, op) = handle.take_ops().remove(0);
            if let DiskOp::Allocate { len, .. } = &op {
                lengths.push(*len);
            }
            let result = disk.run(op).unwrap();
            assert!(!matches!(wal.disk_done(id, &result, &handle), WalEvent::Failed(_)));
        }
        assert_eq!(lengths, waited_for);
    }
}

#[test]
fn a_failed_write_stops_the_log() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    flush_until_idle(&mut wal, &mut disk, &handle);
    wal.append(&[entry(1, 1, b"a")]);
    wal.flush(&handle);
    let (id, _) = handle.take_ops().remove(0);
    let error = DiskError { kind: DiskErrorKind::Io, message: "fsync".into() };
    assert_eq!(wal.disk_done(id, &Err(error.clone()), &handle), WalEvent::Failed(error));
    wal.append(&[entry(1, 2, b"b")]);
    wal.flush(&handle);
    assert_eq!(handle.take_ops(), [], "nothing is retried");
    assert_eq!(wal.durable(), Lsn(0));
}

#[test]
fn damage_before_good_batches_is_corruption() {
    type Damage = fn(&mut ModelDisk);
    let damages: [(&str, Damage); 5] = [
        ("first batch of a segment", |d| d.file("wal/0000000000000002")[100] ^= 1),
        ("batch inside a segment", |d| d.file("wal/0000000000000001")[1100] ^= 1),
        ("zero-filled segment", |d| d.file("wal/0000000000000002").fill(0)),
        ("truncated segment", |d| d.file("wal/0000000000000002").truncate(600)),
        ("missing segment", |d| d.remove("wal/0000000000000002")),
    ];
    for (case, damage) in damages {
        let mut disk = written_log(10);
        damage(&mut disk);
        let outcome = recover_on(&mut disk, OWNER);
        assert!(matches!(outcome, Err(WalError::Corrupt { .. })), "{case}: {outcome:?}");
    }
}

#[test]
fn missing_oldest_segments_are_corruption() {
    let mut disk = written_log(10);
    disk.remove("wal/0000000000000001");
    let outcome = recover_on(&mut disk, OWNER);
    assert!(matches!(outcome, Err(WalError::Corrupt { .. })), "{outcome:?}");
}

#[test]
fn torn_last_batch_is_truncated_permanently() {
    let mut disk = written_log(2);
    disk.file("wal/0000000000000001")[1100] ^= 1;
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(recovered.torn_at, Some(WalPosition { segment_seq: 1, offset: 1024 }));
    assert_eq!(recovered.durable, Lsn(1));
    // Repairing the bit later must not resurrect the truncated batch.
    disk.file("wal/0000000000000001")[1100] ^= 1;
    assert_eq!(recover_on(&mut disk, OWNER).unwrap().1.durable, Lsn(1));
}

/// Runs recovery on a handcrafted WAL that consists of one batch with the LSN `lsn` and a valid
/// checksum. `write` must encode the batch's two records.
fn recover_crafted(lsn: u64, write: impl Fn(&mut Writer)) -> Result<(Wal, RecoveredWal), WalError> {
    let mut w = Writer::new();
    w.raw(&[0; batch::HEADER]);
    write(&mut w);
    let mut bytes = w.into_vec();
    batch::seal(&mut bytes, 1, SALT, Lsn(lsn), 2);
    let mut disk = written_log(1);
    *disk.file("wal/0000000000000001") = bytes;
    recover_on(&mut disk, OWNER)
}

fn crafted(record: &Record) -> Result<(Wal, RecoveredWal), WalError> {
    recover_crafted(1, |w| {
        record::write_segment(w, &OWNER, 0);
        record.write(w);
    })
}

#[test]
fn out_of_range_numbers_are_corruption() {
    let id = GroupId(1);
    let state = |term, commit| {
        let state = HardState { term: Term(term), vote: InstanceId(0), commit: LogIndex(commit) };
        Record::HardState(id, state)
    };
    assert!(crafted(&entry(1, 1, b"")).is_ok());
    let from_zero = recover_crafted(0, |w| {
        record::write_segment(w, &OWNER, 0);
        entry(1, 1, b"").write(w);
    });
    assert!(matches!(from_zero, Err(WalError::Corrupt { .. })), "lsn 0: {from_zero:?}");
    assert!(crafted(&mark(id, u64::MAX >> 1, 1)).is_ok());
    for number in [1 << 63, u64::MAX] {
        let records = [
            entry(1, number, b""),
            mark(id, number, 1),
            mark(id, 1, number),
            state(number, 0),
            state(1, number),
        ];
        for record in records {
            let found = crafted(&record);
            assert!(matches!(found, Err(WalError::Corrupt { .. })), "{record:?}: {found:?}");
        }
        let found = recover_crafted(number, |w| {
            record::write_segment(w, &OWNER, 0);
            entry(1, 1, b"").write(w);
        });
        assert!(matches!(found, Err(WalError::Corrupt { .. })), "lsn {number}: {found:?}");
        let found = recover_crafted(1, |w| {
            record::write_segment(w, &OWNER, number);
            entry(1, 1, b"").write(w);
        });
        assert!(matches!(found, Err(WalError::Corrupt { .. })), "carries {number}: {found:?}");
    }
}

#[test]
fn log_truncated_in_padding_continues_in_a_new_segment() {
    let mut disk = written_log(1);
    let segment = disk.file("wal/0000000000000001");
    let used = segment.iter().rposition(|byte| *byte != 0).expect("a batch") + 1;
    assert!(!used.is_multiple_of(512), "a batch of {used} bytes needs no padding");
    segment.truncate(used);
    let (mut wal, recovered) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    let lsn = wal.append(&[entry(1, 2, b"more")]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    assert_eq!((wal.durable(), lsn), (lsn, Lsn(recovered.durable.0 + 1)));
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(recovered.durable, lsn);
}

#[test]
fn a_copied_log_is_refused() {
    let mut disk = written_log(1);
    let other = WalOwner { instance: [9; 16], ..OWNER };
    let outcome = recover_on(&mut disk, other);
    assert!(matches!(outcome, Err(WalError::Foreign { found: OWNER, .. })), "{outcome:?}");
}

#[test]
fn a_newer_log_is_refused() {
    let mut bytes = vec![0; batch::HEADER];
    bytes.extend_from_slice(&[1, 200, 1]);
    batch::seal(&mut bytes, 1, SALT, Lsn(1), 1);
    let mut disk = written_log(1);
    disk.file("wal/0000000000000001")[..512].copy_from_slice(&bytes);
    let outcome = recover_on(&mut disk, OWNER);
    assert!(matches!(outcome, Err(WalError::OtherVersion { .. })), "{outcome:?}");
}

#[test]
fn older_mark_is_recovered_while_its_entries_are_retained() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..=40 {
        wal.append(&[entry(1, index, &[7; 700])]);
        flush_until_idle(&mut wal, &mut disk, &handle);
        if index == 10 || index == 20 {
            wal.append(&[mark(GroupId(1), index, 1)]);
            wal.release(GroupId(1), LogIndex(10));
            // Add filler, so that no segment contains both the mark and an entry after it.
            for commit in 1..=10 {
                let state = HardState { commit: LogIndex(commit), ..HardState::default() };
                wal.append(&[mark(GroupId(2), 10, 1), Record::HardState(GroupId(2), state)]);
                flush_until_idle(&mut wal, &mut disk, &handle);
            }
        }
    }
    assert!(disk.paths()[0].as_str() > "wal/0000000000000002", "{:?}", disk.paths());
    let indexes = |marks: &[SnapshotMark]| marks.iter().map(|m| m.index.0).collect::<Vec<_>>();
    let (mut wal, recovered) = recover_on(&mut disk, OWNER).unwrap();
    let group = &recovered.groups[&GroupId(1)];
    assert_eq!(group.mark.as_ref().unwrap().index, LogIndex(20));
    assert_eq!(indexes(&group.older_marks), [10]);
    assert_eq!(group.entries[0].index, LogIndex(21));
    let after = |mark| entries_after_on(&mut disk.clone(), LogIndex(mark));
    let after: Vec<Vec<u64>> = [10, 20].map(after).into_iter().map(Result::unwrap).collect();
    assert_eq!(after, [(11..=40).collect::<Vec<u64>>(), (21..=40).collect()]);
    let gone = entries_after_on(&mut disk.clone(), LogIndex(1));
    assert!(matches!(gone, Err(WalError::Corrupt { .. })), "{gone:?}");
    // Once its entries are released, the older mark is no longer recovered.
    wal.release(GroupId(1), LogIndex(20));
    for index in 41..=60 {
        wal.append(&[entry(1, index, &[7; 700])]);
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(recovered.groups[&GroupId(1)].older_marks, []);
    // A snapshot from the leader replaces the whole log.
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let truncate = Record::Truncate { group: GroupId(1), from: LogIndex(0) };
    wal.append(&[mark(GroupId(1), 60, 1), truncate, mark(GroupId(1), 99, 1)]);
    wal.append(&[entry(1, 100, b"a")]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(recovered.groups[&GroupId(1)].older_marks, []);
}

#[test]
fn entries_that_the_newest_snapshot_covers_are_not_kept_in_memory() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..=35 {
        wal.append(&[entry(1, index, &[7; 700])]);
        if index % 10 == 0 {
            wal.append(&[mark(GroupId(1), index, 1)]);
        }
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    let indexes = |recovered: &RecoveredWal| -> Vec<u64> {
        recovered.groups[&GroupId(1)].entries.iter().map(|entry| entry.index.0).collect()
    };
    let (mut wal, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(indexes(&recovered), [31, 32, 33, 34, 35]);
    // If the newest snapshot was corrupt, a new one may be taken before replay reaches its index.
    wal.append(&[mark(GroupId(1), 25, 1)]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!(indexes(&recovered), (26..=35).collect::<Vec<u64>>());
}

/// Checks that recovery does not mistake client data left in a recycled segment for the next batch,
/// unless that data contains the log's secret salt.
#[test]
fn client_data_cannot_forge_a_batch() {
    let forged = |salt, lsn| {
        let mut w = Writer::new();
        w.raw(&[0; batch::HEADER]);
        entry(1, lsn, b"forged").write(&mut w);
        let mut bytes = w.into_vec();
        batch::seal(&mut bytes, 1, salt, Lsn(lsn), 1);
        bytes
    };
    let segment = "wal/0000000000000001";
    for at in [1024, 2048] {
        for (salt, is_found) in [(0, false), (SALT ^ 1, false), (SALT, true)] {
            let mut disk = written_log(1);
            let bytes = forged(salt, 2);
            disk.file(segment)[at..at + bytes.len()].copy_from_slice(&bytes);
            match recover_on(&mut disk, OWNER) {
                Ok((_, recovered)) => {
                    assert_eq!(recovered.durable.0 == 2, is_found, "{salt} at {at}")
                }
                Err(damage) => assert!(is_found && at > 1024, "{salt} at {at}: {damage}"),
            }
        }
    }
}

/// Returns a disk with a multi-segment WAL whose second segment has an unreadable sector. Group 1
/// has 20 entries and a snapshot at the index `covered`. Group 2 has only two early entries, and
/// its snapshot covers both if `is_quiet_group_covered` is set, otherwise only the first.
fn log_with_a_bad_sector(covered: u64, is_quiet_group_covered: bool) -> ModelDisk {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    for index in 1..=20 {
        wal.append(&[entry(1, index, &[7; 700])]);
        if index == 5 {
            wal.append(&[entry(2, 1, b"quiet"), entry(2, 2, b"quiet")]);
        }
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    wal.append(&[mark(GroupId(1), covered, 1)]);
    wal.append(&[mark(GroupId(2), if is_quiet_group_covered { 2 } else { 1 }, 1)]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    disk.mark_bad_sector("wal/0000000000000002", 700);
    disk
}

#[test]
fn unneeded_unreadable_segment_does_not_fail_recovery() {
    let mut disk = log_with_a_bad_sector(10, true);
    let handle = DiskHandle::new(Executor::new().spawner());
    for covered in [10, 20, 30] {
        let (mut wal, recovered) = recover_on(&mut disk, OWNER).unwrap();
        let found: Vec<u64> =
            recovered.groups[&GroupId(1)].entries.iter().map(|entry| entry.index.0).collect();
        assert_eq!(found, (covered + 1..=covered + 10).collect::<Vec<u64>>());
        assert_eq!(recovered.groups[&GroupId(2)].mark.as_ref().unwrap().index, LogIndex(2));
        for index in covered + 11..=covered + 20 {
            wal.append(&[entry(1, index, &[7; 700])]);
            flush_until_idle(&mut wal, &mut disk, &handle);
        }
        wal.append(&[mark(GroupId(1), covered + 10, 1)]);
        wal.release(GroupId(1), LogIndex(covered + 10));
        wal.release(GroupId(2), LogIndex(2));
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    let paths = disk.paths();
    assert!(
        paths[0].as_str() > "wal/0000000000000002",
        "the unreadable segment was not removed: {paths:?}"
    );
}

#[test]
fn needed_unreadable_segment_is_a_disk_error() {
    let mut last_segment = written_log(2);
    last_segment.mark_bad_sector("wal/0000000000000001", 1100);
    let cases = [
        ("entries after the snapshot", log_with_a_bad_sector(4, true)),
        ("the last entry of a quiet group", log_with_a_bad_sector(10, false)),
        ("the last segment with a batch", last_segment),
    ];
    for (case, mut disk) in cases {
        let outcome = recover_on(&mut disk, OWNER);
        let is_disk_error =
            matches!(&outcome, Err(WalError::Disk(e)) if e.kind == DiskErrorKind::Io);
        assert!(is_disk_error, "{case}: {outcome:?}");
    }
}

/// Checks that recovery returns every batch despite one transient read error, including a batch
/// that spans two of the 4 MiB blocks that recovery reads.
#[test]
fn transient_read_error_loses_no_batch() {
    let config = WalConfig {
        segment_bytes: 16 << 20,
        first_segment_bytes: 16 << 20,
        spare_segments: 1,
        allocation_step_bytes: 16 << 20,
        recovered_bytes_max: u64::MAX,
        load_limit: None,
    };
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_with(&mut disk, OWNER, config).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    let data = Bytes::from(vec![7; (3 << 20) + 100]);
    for index in 1..=4 {
        let entry = LogEntry { index: LogIndex(index), term: Term(1), kind: 0, data: data.clone() };
        wal.append(&[Record::Entry(GroupId(1), entry)]);
        flush_until_idle(&mut wal, &mut disk, &handle);
    }
    let durable = |fail_read_after| {
        let mut disk = disk.clone();
        disk.fail_read_after = fail_read_after;
        recover_with(&mut disk, OWNER, config).map(|(_, recovered)| recovered.durable)
    };
    assert_eq!([None, Some(0), Some(1)].map(durable), [Ok(Lsn(4)), Ok(Lsn(4)), Ok(Lsn(4))]);
}

/// Checks that batches wait while the disk is too full to allocate a segment, and become durable
/// once space is available again.
#[test]
fn batches_wait_for_disk_space() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    flush_until_idle(&mut wal, &mut disk, &handle);
    let no_space = DiskError { kind: DiskErrorKind::NoSpace, message: "no room".into() };
    let mut run = |wal: &mut Wal, has_space: bool| {
        let mut reports = 0;
        loop {
            wal.flush(&handle);
            let ops = handle.take_ops();
            if ops.is_empty() {
                return reports;
            }
            for (id, op) in ops {
                let is_refused = !has_space && matches!(op, DiskOp::Allocate { .. });
                let result = if is_refused { Err(no_space.clone()) } else { disk.run(op).unwrap() };
                match wal.disk_done(id, &result, &handle) {
                    WalEvent::DiskFull(error) => reports += usize::from(error == no_space),
                    event => assert!(!matches!(event, WalEvent::Unrelated | WalEvent::Failed(_))),
                }
            }
        }
    };
    // First write more than fits in the current and the next segment, then batches that are larger
    // than any segment.
    let mut written = Lsn(0);
    for (first, size) in [(1, 700), (21, 6_000)] {
        for index in first..first + 20 {
            let (index, data) = (LogIndex(index), Bytes::from(vec![7; size]));
            let entry = LogEntry { index, term: Term(1), kind: 0, data };
            written = wal.append(&[Record::Entry(GroupId(1), entry)]);
            run(&mut wal, index.0 == first);
        }
        assert!(wal.durable() < written);
        for _ in 0..3 {
            assert_eq!(run(&mut wal, false), 0, "the allocation is not retried in every turn");
            wal.retry_allocation();
            assert_eq!(run(&mut wal, false), 1);
        }
        wal.retry_allocation();
        assert_eq!((run(&mut wal, true), wal.durable()), (0, written));
    }
    let (_, recovered) = recover_on(&mut disk, OWNER).unwrap();
    assert_eq!((recovered.durable, recovered.groups[&GroupId(1)].entries.len()), (written, 40));
}

/// Checks the exact bytes of a log's first batch, which later releases must remain able to read.
#[test]
fn golden_bytes() {
    let mut disk = ModelDisk::default();
    let (mut wal, _) = recover_on(&mut disk, OWNER).unwrap();
    let handle = DiskHandle::new(Executor::new().spawner());
    let state = HardState { term: Term(300), vote: InstanceId(2), commit: LogIndex(4) };
    wal.append(&[
        mark(GroupId(1), 4, 2),
        Record::HardState(GroupId(1), state),
        entry(1, 5, b"abc"),
        Record::Truncate { group: GroupId(0), from: LogIndex(9) },
        Record::Remove(GroupId(0)),
    ]);
    flush_until_idle(&mut wal, &mut disk, &handle);
    let content = disk.file("wal/0000000000000001");
    let text: Vec<String> = content[..128]
        .chunks(16)
        .map(|line| line.iter().map(|b| format!("{b:02x}")).collect())
        .collect();
    assert_eq!(text, GOLDEN);
}

const GOLDEN: [&str; 8] = [
    "4257414c030000000100000000000000",
    "01000000000000000600000046000000",
    "175a175a175a175aa58b765c09010001",
    "01010101010101010101010101010102",
    "02020202020202020202020202020200",
    "030101040204636f6e66020101ac0202",
    "04010101050100036162630401000905",
    "01000000000000000000000000000000",
];
