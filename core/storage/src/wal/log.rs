//! The WAL writer: group commit, and the preallocation, recycling and removal of segments.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::codec::Writer;
use basalt_base::{GroupId, LogIndex, OpId};
use basalt_runtime::{DiskError, DiskErrorKind, DiskOp, DiskResult, FileId, OpenMode, Sync};
use bytes::Bytes;

use super::batch::{HEADER, SECTOR, seal, size_on_disk};
use super::read_back::WalExtent;
use super::record::{Record, SnapshotMark, WalOwner, write_segment};
use super::{HardState, Lsn, SEGMENT_BYTES_MIN, WAL_DIR, WalConfig, WalPosition, segment_path};
use crate::DiskHandle;

/// The space that is reserved for the records of one append, in bytes.
const APPEND_BYTES: usize = 4 << 10;

/// The number of batches after which preallocating the next segment is retried when the disk is
/// full.
const ALLOCATION_RETRY_BATCHES: u64 = 100;

/// The effect of a completed disk operation on the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalEvent {
    /// The WAL did not submit this operation.
    Unrelated,
    /// The operation was handled, but no new records became durable.
    Progress,
    /// All records up to this LSN are durable.
    Durable(Lsn),
    /// Batches are waiting for a new segment, but the disk is full. No data is lost or in doubt,
    /// and the caller may retry with [`Wal::retry_allocation`].
    DiskFull(DiskError),
    /// The disk failed. No further record will become durable, so the instance must stop.
    Failed(DiskError),
}

/// Counters of the writes submitted since the WAL was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalWriteStats {
    pub batches: u64,
    pub bytes: u64,
}

/// The write-ahead log of an instance, created by [`super::recover`].
#[derive(Debug)]
pub struct Wal {
    written: WalWriteStats,
    config: WalConfig,
    owner: WalOwner,
    /// The log's random salt, which is stored in every batch header.
    salt: u64,
    tracker: RetentionTracker,
    /// The group whose entries after the index stay on disk for followers, even if released.
    hold: Option<(GroupId, LogIndex)>,
    /// The batches not yet written, oldest first. Only the last one accepts more records.
    pending: VecDeque<PendingBatch>,
    /// The batch being written. At most one write is in flight.
    writing: Option<InFlightWrite>,
    /// The running sequence of file maintenance operations, if any.
    job: Option<Job>,
    /// The preallocated segment that follows the current one.
    next: Option<Segment>,
    /// Whether the file of the next segment already exists from a previous run.
    leftover: bool,
    /// The files of sealed segments that are still open.
    to_close: Vec<FileId>,
    /// Whether a batch is waiting for the next segment.
    needs_next: bool,
    /// The number of batches that had been written when preallocating the next segment failed on a
    /// full disk, which determines when to retry. `None` if no such failure is outstanding.
    disk_full_at: Option<u64>,
    /// Whether batches are blocked on a full disk until [`Wal::retry_allocation`] is called.
    waits_for_space: bool,
    last_lsn: Lsn,
    durable: Lsn,
    failed: bool,
}

/// A batch that is still accumulating records or waiting to be written.
#[derive(Debug)]
struct PendingBatch {
    /// Space for the batch header, followed by the encoded records.
    bytes: Writer,
    records: u32,
    first_lsn: Lsn,
    changes: Vec<RetentionChange>,
}

#[derive(Debug)]
struct InFlightWrite {
    op: OpId,
    bytes_on_disk: u64,
    last_lsn: Lsn,
    changes: Vec<RetentionChange>,
}

/// The effect of a record on segment retention.
#[derive(Clone, Debug)]
pub(super) enum RetentionChange {
    Entries {
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
    },
    HardState(GroupId, HardState),
    Mark(GroupId, SnapshotMark),
    Truncate {
        group: GroupId,
        from: LogIndex,
    },
    Remove(GroupId),
    /// A [`Wal::release`] call. It is not logged, but is queued after the records that must be
    /// durable before it takes effect.
    Release {
        group: GroupId,
        index: LogIndex,
    },
}

#[derive(Debug)]
pub(super) struct Segment {
    pub seq: u64,
    pub file: FileId,
    /// The length of the file in bytes.
    pub len: u64,
    /// The offset at which the next batch is written.
    pub end: u64,
    /// The highest index of each group's entries in this segment, ignoring truncated and
    /// overwritten ones.
    pub highest: BTreeMap<GroupId, LogIndex>,
}

impl Segment {
    /// Creates the state of a segment that has not been opened or read yet.
    pub fn new(seq: u64, len: u64) -> Segment {
        Segment { seq, file: FileId(0), len, end: 0, highest: BTreeMap::new() }
    }
}

/// A sequence of file maintenance operations that run one at a time.
#[derive(Debug)]
struct Job {
    op: OpId,
    space_demand: SpaceDemand,
    steps: VecDeque<DiskOp>,
    then: JobResult,
}

/// The kind of disk space that a file maintenance operation allocates, which determines how a
/// disk-full error from it is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SpaceDemand {
    Nothing,
    /// The operation may create a file, which needs a directory entry.
    DirectoryEntry,
    /// The operation extends an open file, which needs data blocks.
    Bytes,
}

impl SpaceDemand {
    fn of(step: &DiskOp) -> SpaceDemand {
        match step {
            DiskOp::Open { .. } => SpaceDemand::DirectoryEntry,
            DiskOp::Allocate { .. } => SpaceDemand::Bytes,
            _ => SpaceDemand::Nothing,
        }
    }
}

#[derive(Debug)]
enum JobResult {
    NextReady(Segment),
    NextGrown(u64),
    Trimmed,
}

/// The per-group and per-segment state implied by the durable batches, which determines the
/// segments that are still needed.
#[derive(Debug, Default)]
pub(super) struct RetentionTracker {
    groups: BTreeMap<GroupId, GroupRetention>,
    /// The sealed segments, oldest first. Their sequence numbers are consecutive and precede the
    /// current one.
    pub sealed: VecDeque<Segment>,
    pub current: Option<Segment>,
}

#[derive(Debug, Default)]
struct GroupRetention {
    hard_state: Option<HardState>,
    mark: Option<SnapshotMark>,
    last: LogIndex,
    released: LogIndex,
}

impl Wal {
    pub(super) fn new(
        config: WalConfig,
        owner: WalOwner,
        salt: u64,
        tracker: RetentionTracker,
        durable: Lsn,
        leftover: bool,
    ) -> Wal {
        for bytes in [config.first_segment_bytes, config.segment_bytes] {
            assert!(
                (SEGMENT_BYTES_MIN..=1 << 31).contains(&bytes)
                    && bytes.is_multiple_of(SECTOR as u64),
                "invalid WAL segment size of {bytes} bytes"
            );
        }
        assert!(
            config.allocation_step_bytes > 0
                && config.allocation_step_bytes.is_multiple_of(SECTOR as u64),
            "invalid WAL allocation step of {} bytes",
            config.allocation_step_bytes
        );
        Wal {
            written: WalWriteStats::default(),
            config,
            owner,
            salt,
            tracker,
            hold: None,
            pending: VecDeque::new(),
            writing: None,
            job: None,
            next: None,
            leftover,
            to_close: Vec::new(),
            needs_next: false,
            disk_full_at: None,
            waits_for_space: false,
            last_lsn: durable,
            durable,
            failed: false,
        }
    }

    /// Buffers records that become durable atomically, and returns the LSN of the last one.
    pub fn append(&mut self, records: &[Record]) -> Lsn {
        let Some((first, rest)) = records.split_first() else { return self.last_lsn };
        let mut encoded = Writer::with_capacity(APPEND_BYTES);
        first.write(&mut encoded);
        rest.iter().for_each(|record| record.write(&mut encoded));
        let first_lsn = Lsn(self.last_lsn.0 + 1);
        let full = self.config.segment_bytes / 2;
        let fits = |g: &PendingBatch| (g.bytes.len() + encoded.len()) as u64 <= full;
        if !self.pending.back().is_some_and(fits)
            || basalt_runtime::buggify!("wal: start a new batch for an append")
        {
            let mut bytes = Writer::new();
            bytes.raw(&[0; HEADER]);
            self.pending.push_back(PendingBatch { bytes, records: 0, first_lsn, changes: vec![] });
        }
        let batch = self.pending.back_mut().expect("a batch was just ensured");
        batch.bytes.raw(encoded.as_slice());
        for record in records {
            batch.records += 1;
            self.last_lsn.0 += 1;
            push_change(&mut batch.changes, record);
        }
        self.last_lsn
    }

    /// Starts writing the oldest buffered batch unless a write is in flight, and starts segment
    /// maintenance. Must be called at the end of each turn.
    pub fn flush(&mut self, disk: &DiskHandle) {
        if self.failed {
            return;
        }
        self.start_write(disk);
        self.housekeep(disk);
    }

    /// Handles the completion of the disk operation `op` and returns its effect on the WAL, such as
    /// a new durable LSN or a disk failure. Returns `Unrelated` if the WAL did not submit `op`.
    pub fn disk_done(&mut self, op: OpId, result: &DiskResult, disk: &DiskHandle) -> WalEvent {
        let is_write = self.writing.as_ref().is_some_and(|w| w.op == op);
        let is_job = self.job.as_ref().is_some_and(|j| j.op == op);
        if !is_write && !is_job {
            return WalEvent::Unrelated;
        }
        if let Err(error) = result {
            if is_job && error.kind == DiskErrorKind::NoSpace && self.abort_preallocation(disk) {
                let is_waited_for = self.waits_for_space;
                return if is_waited_for {
                    WalEvent::DiskFull(error.clone())
                } else {
                    WalEvent::Progress
                };
            }
            // Never retry, because the file's contents are now unknown and a later success would
            // hide that.
            self.failed = true;
            return WalEvent::Failed(error.clone());
        }
        if self.failed {
            return WalEvent::Progress;
        }
        if is_write {
            self.write_done();
            return WalEvent::Durable(self.durable);
        }
        self.job_step_done(disk);
        WalEvent::Progress
    }

    /// Retries the failed segment allocation at the next flush.
    pub fn retry_allocation(&mut self) {
        self.waits_for_space = false;
    }

    /// Returns the file of the current segment, if there is one.
    pub fn file(&self) -> Option<FileId> {
        self.tracker.current.as_ref().map(|segment| segment.file)
    }

    /// Returns the number of batches and bytes submitted so far.
    pub fn written(&self) -> WalWriteStats {
        self.written
    }

    /// Returns the LSN up to which all records are durable.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Returns the LSN of the last appended record.
    pub fn last_lsn(&self) -> Lsn {
        self.last_lsn
    }

    /// Declares that the entries of `group` up to `index` are no longer needed. `index` must not
    /// exceed the group's snapshot mark. Takes effect once all records appended so far are durable.
    pub fn release(&mut self, group: GroupId, index: LogIndex) {
        let change = RetentionChange::Release { group, index };
        if let Some(batch) = self.pending.back_mut() {
            batch.changes.push(change);
        } else if let Some(writing) = &mut self.writing {
            writing.changes.push(change);
        } else {
            self.tracker.apply(change);
        }
    }

    /// Keeps the entries of `group` after `index` on disk even if they are released, so that they
    /// can be read back. Replaces any earlier hold.
    pub fn hold(&mut self, group: GroupId, index: LogIndex) {
        self.hold = Some((group, index));
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.tracker.sealed.iter().chain(&self.tracker.current)
    }

    /// Returns the start of the oldest segment that can have the entry of `group` at `index`, or
    /// `None` if the durable log ends before it.
    pub fn seek(&self, group: GroupId, index: LogIndex) -> Option<WalPosition> {
        let has_entry = |segment: &&Segment| segment.highest.get(&group) >= Some(&index);
        let segment = self.segments().find(has_entry)?;
        Some(WalPosition { segment_seq: segment.seq, offset: 0 })
    }

    /// Returns the durable batches from `position` to the end of their segment, or the next segment
    /// if there are none. Returns `None` at the end of the log, or if the segment was removed.
    pub fn extent_at(&self, position: WalPosition) -> Option<WalExtent> {
        let mut segments = self.segments().skip_while(|of| of.seq != position.segment_seq);
        let own = segments.next()?;
        let (segment, offset) = match position.offset < own.end {
            true => (own, position.offset),
            false => (segments.next().filter(|next| next.end > 0)?, 0),
        };
        let start = WalPosition { segment_seq: segment.seq, offset };
        Some(WalExtent { start, end: segment.end, salt: self.salt })
    }

    /// Returns the durable batches of each segment that recovery needs if the groups have
    /// `snapshots` at these indexes. It always needs the current segment.
    pub fn extents_after(&self, snapshots: &[(GroupId, LogIndex)]) -> Vec<WalExtent> {
        let is_covered = |segment: &&Segment| {
            snapshots.iter().all(|(group, index)| segment.highest.get(group) <= Some(index))
        };
        let sealed = self.tracker.sealed.iter().skip_while(is_covered);
        let extent = |segment: &Segment| {
            let start = WalPosition { segment_seq: segment.seq, offset: 0 };
            (segment.end > 0).then_some(WalExtent { start, end: segment.end, salt: self.salt })
        };
        sealed.chain(&self.tracker.current).filter_map(extent).collect()
    }

    /// Returns the number of oldest segments that are neither needed nor [held](Wal::hold).
    fn removable(&self) -> usize {
        let is_held = |segment: &Segment| {
            self.hold.is_some_and(|(group, index)| segment.highest.get(&group) > Some(&index))
        };
        let unheld = self.tracker.sealed.iter().take_while(|segment| !is_held(segment)).count();
        // This runs in every turn, and a long hold can span thousands of released segments.
        if unheld == 0 { 0 } else { unheld.min(self.tracker.releasable()) }
    }

    /// Returns the bytes that are appended but not yet durable.
    pub fn bytes_waiting(&self) -> u64 {
        let gathered: usize = self.pending.iter().map(|batch| batch.bytes.len()).sum();
        gathered as u64 + self.writing.as_ref().map_or(0, |writing| writing.bytes_on_disk)
    }

    /// Returns whether [`Wal::bytes_retained`] exceeds `bytes`.
    pub fn retains_more_than(&self, bytes: u64) -> bool {
        let all = self.tracker.sealed.iter().map(|s| s.len).sum::<u64>()
            + self.tracker.current.as_ref().map_or(0, |s| s.end);
        // Check the total size first, because it is an upper bound that needs no per-group lookups.
        all > bytes && self.bytes_retained() > bytes
    }

    /// Returns the bytes from the oldest needed segment to the end of the log. Only snapshots can
    /// reduce it.
    pub fn bytes_retained(&self) -> u64 {
        let needed = self.tracker.sealed.iter().skip(self.tracker.releasable());
        let current = self.tracker.current.as_ref().map_or(0, |s| s.end);
        needed.map(|s| s.len).sum::<u64>() + current
    }

    /// Returns the sequence number and the length in bytes of each segment file, oldest first.
    pub fn segment_sizes(&self) -> Vec<(u64, u64)> {
        let segments = self.tracker.sealed.iter().chain(&self.tracker.current).chain(&self.next);
        segments.map(|segment| (segment.seq, segment.len)).collect()
    }

    /// Returns the groups that retain the oldest needed segment, each with the index that it must
    /// release to free the segment. Empty if only the current segment is needed.
    pub fn pinned_by(&self) -> Vec<(GroupId, LogIndex)> {
        let Some(oldest) = self.tracker.sealed.get(self.tracker.releasable()) else {
            return Vec::new();
        };
        oldest
            .highest
            .iter()
            .filter(|&(group, last)| *last > self.tracker.released(*group))
            .map(|(group, last)| (*group, *last))
            .collect()
    }

    fn start_write(&mut self, disk: &DiskHandle) {
        if self.writing.is_some() {
            return;
        }
        let Some(batch) = self.pending.front() else { return };
        let payload = batch.bytes.len() - HEADER;
        // Saturate, because a file truncated within the padding of its last batch is shorter than
        // `end`.
        let free_bytes = self.tracker.current.as_ref().map_or(0, |s| s.len.saturating_sub(s.end));
        let fits = free_bytes >= size_on_disk(payload) as u64;
        let preamble = if fits && !self.leaves_segment_early() {
            SegmentPreamble::default()
        } else {
            let preamble = self.segment_preamble();
            let needed = size_on_disk(preamble.bytes.len() + payload) as u64;
            if !self.switch_segment(needed, disk) {
                return;
            }
            preamble
        };
        let batch = self.pending.pop_front().expect("the queue was checked above");
        self.write(batch, preamble, disk);
    }

    /// Returns whether fault injection forces a switch to the next segment before the current one
    /// is full.
    fn leaves_segment_early(&self) -> bool {
        let used = |segment: &Segment| segment.end >= segment.len / 4;
        self.next.is_some()
            && self.tracker.current.as_ref().is_some_and(used)
            && basalt_runtime::buggify!("wal: switch segments early")
    }

    fn write(&mut self, batch: PendingBatch, preamble: SegmentPreamble, disk: &DiskHandle) {
        let segment = self.tracker.current.as_ref().expect("the current segment has space");
        let last_lsn = Lsn(batch.first_lsn.0 + u64::from(batch.records) - 1);
        let mut bytes = batch.bytes.into_vec();
        bytes.splice(HEADER..HEADER, preamble.bytes);
        seal(&mut bytes, segment.seq, self.salt, batch.first_lsn, batch.records + preamble.records);
        let bytes_on_disk = bytes.len() as u64;
        assert!(
            segment.end + bytes_on_disk <= segment.len,
            "batch of {bytes_on_disk} bytes at offset {} overflows a segment of {} bytes",
            segment.end,
            segment.len
        );
        let op = disk.submit(DiskOp::WriteAt {
            file: segment.file,
            offset: segment.end,
            data: Bytes::from(bytes),
            then: Sync::Data,
        });
        self.written.batches += 1;
        self.written.bytes += bytes_on_disk;
        self.writing = Some(InFlightWrite { op, bytes_on_disk, last_lsn, changes: batch.changes });
    }

    fn write_done(&mut self) {
        let done = self.writing.take().expect("the completed write");
        let segment = self.tracker.current.as_mut().expect("the segment written to");
        segment.end += done.bytes_on_disk;
        for change in done.changes {
            self.tracker.apply(change);
        }
        self.durable = done.last_lsn;
    }

    /// Encodes the preamble of a new segment: the `Segment` record, followed by a copy of each
    /// group's snapshot mark, end of log and hard state.
    fn segment_preamble(&self) -> SegmentPreamble {
        let mut carried = Writer::new();
        let mut records = 0;
        for (group, track) in &self.tracker.groups {
            if let Some(mark) = &track.mark {
                Record::SnapshotMark(*group, mark.clone()).write(&mut carried);
                records += 1;
            }
            if track.last > LogIndex(0) {
                let from = LogIndex(track.last.0 + 1);
                Record::Truncate { group: *group, from }.write(&mut carried);
                records += 1;
            }
            if let Some(state) = track.hard_state {
                Record::HardState(*group, state).write(&mut carried);
                records += 1;
            }
        }
        let mut bytes = Writer::new();
        write_segment(&mut bytes, &self.owner, u64::from(records));
        bytes.raw(carried.as_slice());
        SegmentPreamble { bytes: bytes.into_vec(), records: records + 1 }
    }

    /// Seals the current segment and switches to the next. Returns `false` if the next one is not
    /// ready or is smaller than `needed` bytes, in which case a later flush retries.
    fn switch_segment(&mut self, needed: u64, disk: &DiskHandle) -> bool {
        let Some(next) = self.next.take_if(|next| next.len >= needed) else {
            self.needs_next = true;
            self.grow_next(needed, disk);
            return false;
        };
        self.needs_next = false;
        if let Some(sealed) = self.tracker.current.replace(next) {
            self.to_close.push(sealed.file);
            self.tracker.sealed.push_back(sealed);
        }
        true
    }

    fn grow_next(&mut self, needed: u64, disk: &DiskHandle) {
        let (None, Some(next), false) = (&self.job, &self.next, self.waits_for_space) else {
            return;
        };
        let steps = self.allocation_steps(next.file, next.len, needed).collect();
        self.start_job(steps, JobResult::NextGrown(needed), disk);
    }

    /// Returns the steps that zero-fill a file from `len` to `needed` bytes.
    ///
    /// The host may run disk operations serially, so one large allocation would delay commits. A
    /// single step is used if there is no current segment, because all writes have to wait for it
    /// anyway.
    fn allocation_steps(
        &self,
        file: FileId,
        len: u64,
        needed: u64,
    ) -> impl Iterator<Item = DiskOp> + use<> {
        let is_waited_for = self.tracker.current.is_none();
        let step_bytes = if is_waited_for { needed } else { self.config.allocation_step_bytes };
        let count = (needed - len).div_ceil(step_bytes).max(1);
        (1..=count).map(move |k| {
            let len = needed.min(len + k * step_bytes);
            DiskOp::Allocate { file, len, reserve: needed }
        })
    }

    /// Starts preallocating the next segment or removing an old one, unless a job is running.
    fn housekeep(&mut self, disk: &DiskHandle) {
        if self.job.is_some() {
            return;
        }
        // Recovery relies on the next segment's file being created only after the current one has a
        // durable batch.
        let current_started = self.tracker.current.as_ref().is_none_or(|s| s.end > 0);
        let has_waited = self
            .disk_full_at
            .is_none_or(|at| self.written.batches >= at + ALLOCATION_RETRY_BATCHES);
        let is_due = has_waited || self.needs_next || self.oldest_is_reusable();
        if self.next.is_none() && current_started && is_due && !self.waits_for_space {
            let (steps, segment) = self.plan_next(disk);
            self.start_job(steps, JobResult::NextReady(segment), disk);
        } else if self.tracker.sealed.len() > self.config.spare_segments
            && self.removable() > self.config.spare_segments
        {
            let steps = self.plan_trim();
            self.start_job(steps, JobResult::Trimmed, disk);
        }
    }

    fn plan_next(&mut self, disk: &DiskHandle) -> (VecDeque<DiskOp>, Segment) {
        let seq = self.tracker.last_seq() + 1;
        let file = disk.new_file();
        let path: std::sync::Arc<str> = segment_path(seq).into();
        let mut steps: VecDeque<DiskOp> =
            self.to_close.drain(..).map(|file| DiskOp::Close { file }).collect();
        // A file that was truncated within the padding of its last batch has an odd length.
        let doubled = |current: &Segment| (2 * current.len).next_multiple_of(SECTOR as u64);
        let len = self.tracker.current.as_ref().map_or(0, doubled);
        let mut len = len.max(self.config.first_segment_bytes).min(self.config.segment_bytes);
        let mut written = 0;
        if !std::mem::take(&mut self.leftover) && self.oldest_is_reusable() {
            let oldest = self.tracker.sealed.pop_front().expect("the oldest is reusable");
            steps.push_back(DiskOp::Rename {
                from: segment_path(oldest.seq).into(),
                to: path.clone(),
            });
            (written, len) = (oldest.len, oldest.len);
        }
        steps.push_back(DiskOp::Open { file, path, mode: OpenMode::Create });
        steps.extend(self.allocation_steps(file, written, len));
        steps.push_back(DiskOp::SyncDir { dir: WAL_DIR.into() });
        (steps, Segment { seq, file, len, end: 0, highest: BTreeMap::new() })
    }

    /// Returns whether the oldest segment can be recycled. A file of nonstandard size is removed
    /// instead.
    fn oldest_is_reusable(&self) -> bool {
        let same_size = |s: &Segment| s.len == self.config.segment_bytes;
        self.removable() > 0 && self.tracker.sealed.front().is_some_and(same_size)
    }

    fn plan_trim(&mut self) -> VecDeque<DiskOp> {
        let mut steps: VecDeque<DiskOp> =
            self.to_close.drain(..).map(|file| DiskOp::Close { file }).collect();
        let oldest = self.tracker.sealed.pop_front().expect("a releasable segment");
        steps.push_back(DiskOp::Remove { path: segment_path(oldest.seq).into() });
        // Sync before the next removal, so that a crash cannot leave a gap in the sequence numbers.
        steps.push_back(DiskOp::SyncDir { dir: WAL_DIR.into() });
        steps
    }

    fn start_job(&mut self, mut steps: VecDeque<DiskOp>, then: JobResult, disk: &DiskHandle) {
        let first = steps.pop_front().expect("a job has steps");
        let space_demand = SpaceDemand::of(&first);
        self.job = Some(Job { op: disk.submit(first), space_demand, steps, then });
    }

    /// Handles a full disk while the next segment is being prepared. This is not fatal, because
    /// that segment has no data yet, and is retried later. Returns `false` if the failed step was
    /// not an allocation.
    fn abort_preallocation(&mut self, disk: &DiskHandle) -> bool {
        let Some(job) = self.job.take_if(|job| job.space_demand != SpaceDemand::Nothing) else {
            return false;
        };
        self.waits_for_space = self.needs_next;
        if self.needs_next {
            basalt_runtime::sometimes!("wal: batches wait for disk space");
        } else {
            basalt_runtime::sometimes!("wal: no disk space to preallocate the next segment");
        }
        self.disk_full_at = Some(self.written.batches);
        if let (JobResult::NextReady(Segment { file, seq, .. }), SpaceDemand::Bytes) =
            (job.then, job.space_demand)
        {
            // Remove the partly allocated file to give its space back.
            let path = segment_path(seq).into();
            let dir = WAL_DIR.into();
            let steps = [DiskOp::Close { file }, DiskOp::Remove { path }, DiskOp::SyncDir { dir }];
            self.start_job(steps.into(), JobResult::Trimmed, disk);
        }
        true
    }

    /// Merges leading allocation `steps`, so that the next segment is ready by the time that the
    /// current one is about half full.
    ///
    /// One step completes per turn, but a turn can write much more than a step. The next segment
    /// would then be late, and all writes would wait for its remaining steps, a turn each. The
    /// replicas reach that point together and stop acknowledging, so their leader steps down.
    fn merge_late_allocations(&self, steps: &mut VecDeque<DiskOp>) {
        let used = self.tracker.current.as_ref().map_or(0, |segment| segment.end);
        while let (Some(DiskOp::Allocate { .. }), Some(DiskOp::Allocate { len, .. })) =
            (steps.front(), steps.get(1))
            && (self.needs_next || *len < 2 * used)
        {
            steps.pop_front();
        }
    }

    fn job_step_done(&mut self, disk: &DiskHandle) {
        let mut job = self.job.take().expect("the job of the completed step");
        self.merge_late_allocations(&mut job.steps);
        if let Some(step) = job.steps.pop_front() {
            job.space_demand = SpaceDemand::of(&step);
            job.op = disk.submit(step);
            self.job = Some(job);
            return;
        }
        match job.then {
            JobResult::NextReady(segment) => {
                self.next = Some(segment);
                (self.needs_next, self.disk_full_at) = (false, None);
            }
            JobResult::NextGrown(len) => {
                self.next.as_mut().expect("the segment that grew").len = len;
            }
            JobResult::Trimmed => {}
        }
    }
}

/// The encoded records that precede the new records in a segment's first batch.
#[derive(Default)]
struct SegmentPreamble {
    bytes: Vec<u8>,
    records: u32,
}

/// Appends to `changes` the effect that `record` has on which WAL segments must be retained.
/// Consecutive log entries of one Raft group are merged into a single change.
fn push_change(changes: &mut Vec<RetentionChange>, record: &Record) {
    let change = change_of(record);
    if let RetentionChange::Entries { group, first, .. } = change
        && let Some(RetentionChange::Entries { group: same, last, .. }) = changes.last_mut()
        && *same == group
        && last.0 + 1 == first.0
    {
        *last = first;
        return;
    }
    changes.push(change);
}

pub(super) fn change_of(record: &Record) -> RetentionChange {
    match record {
        Record::Entry(group, entry) => {
            RetentionChange::Entries { group: *group, first: entry.index, last: entry.index }
        }
        Record::HardState(group, state) => RetentionChange::HardState(*group, *state),
        Record::SnapshotMark(group, mark) => RetentionChange::Mark(*group, mark.clone()),
        Record::Truncate { group, from } => {
            RetentionChange::Truncate { group: *group, from: *from }
        }
        Record::Remove(group) => RetentionChange::Remove(*group),
    }
}

impl RetentionTracker {
    /// Applies a change that is durable in the current segment.
    pub(super) fn apply(&mut self, change: RetentionChange) {
        match change {
            RetentionChange::Entries { group, first, last } => {
                if first <= self.groups.entry(group).or_default().last {
                    self.truncate_from(group, first);
                }
                self.groups.entry(group).or_default().last = last;
                let current = self.current.as_mut().expect("entries are in a segment");
                current.highest.insert(group, last);
            }
            RetentionChange::HardState(group, state) => {
                self.groups.entry(group).or_default().hard_state = Some(state);
            }
            RetentionChange::Mark(group, mark) => {
                let track = self.groups.entry(group).or_default();
                track.last = track.last.max(mark.index);
                track.mark = Some(mark);
            }
            RetentionChange::Truncate { group, from } => self.truncate_from(group, from),
            RetentionChange::Release { group, index } => self.release(group, index),
            RetentionChange::Remove(group) => {
                self.groups.remove(&group);
                for segment in self.sealed.iter_mut().chain(&mut self.current) {
                    segment.highest.remove(&group);
                }
            }
        }
    }

    fn truncate_from(&mut self, group: GroupId, from: LogIndex) {
        let retained = LogIndex(from.0.saturating_sub(1));
        let track = self.groups.entry(group).or_default();
        track.last = track.last.min(retained);
        for segment in self.sealed.iter_mut().chain(&mut self.current) {
            if let Some(highest) = segment.highest.get_mut(&group) {
                *highest = retained.min(*highest);
            }
        }
    }

    fn release(&mut self, group: GroupId, index: LogIndex) {
        let Some(track) = self.groups.get_mut(&group) else { return };
        let covered = track.mark.as_ref().map_or(LogIndex(0), |m| m.index);
        assert!(
            index <= covered,
            "group {group} releases entries up to {index}, its snapshot covers {covered}"
        );
        track.released = track.released.max(index);
    }

    fn released(&self, group: GroupId) -> LogIndex {
        self.groups.get(&group).map_or(LogIndex(u64::MAX), |t| t.released)
    }

    /// Returns the number of oldest sealed segments that contain nothing that is still needed.
    fn releasable(&self) -> usize {
        // Until the current segment has its first batch, the last sealed one has the only copy of
        // the groups' state.
        let started = self.current.as_ref().is_some_and(|s| s.end > 0);
        let candidates = self.sealed.len() - usize::from(!started && !self.sealed.is_empty());
        let needed = |s: &Segment| s.highest.iter().any(|(g, last)| *last > self.released(*g));
        self.sealed.iter().take(candidates).take_while(|s| !needed(s)).count()
    }

    fn last_seq(&self) -> u64 {
        let sealed = self.sealed.back().map_or(0, |s| s.seq);
        self.current.as_ref().map_or(sealed, |s| s.seq)
    }
}
