//! WAL recovery.
//!
//! [`Replay`] reads and validates the segments in order, in blocks. In a segment that others
//! follow, it ignores everything after the last batch, because the next segment's LSN reveals any
//! gap.
//!
//! Before its result is used, [`recover`] makes it durable. The last batch is rewritten and synced,
//! because it may have been read from the page cache after a process died before syncing it. The
//! following sector is zeroed, so that a torn batch can never reappear. Writing continues at that
//! position.
//!
//! An unreadable segment is skipped together with all earlier ones, because the next segment's
//! preamble has every group's state and end of log. If an entry after a snapshot then turns out to
//! be missing, recovery fails with the disk error instead of reporting corruption, because the
//! entry may still be intact.

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_base::codec::{CodecError, Reader};
use basalt_base::{GroupId, LogIndex};
use basalt_runtime::{DiskError, DiskErrorKind, DiskOp, FileId, OpenMode, Sync};
use bytes::Bytes;

use super::batch::{Batch, BatchRead, SECTOR, SegmentIdentity, claimed_size, read_at};
use super::log::{RetentionTracker, Segment, Wal, change_of};
use super::record::{BatchItem, LogEntry, Record, WalOwner, read_item};
use super::{
    HardState, LoadLimit, Lsn, RecoveredGroup, RecoveredWal, SnapshotMark, UnloadedEntries,
    WAL_DIR, WalConfig, WalError, WalPosition, segment_path, segment_seq,
};
use crate::DiskHandle;
use crate::disk::ROOT_DIR;
use crate::read_ahead::ReadAhead;

/// The largest valid index, term, LSN or segment number. Larger values are treated as corruption,
/// because incrementing them could overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;

/// The bytes of WAL that are read at once and processed in one turn.
const READ_BLOCK_BYTES: usize = 4 << 20;

/// The size in bytes from which [`UnloadedEntries`] take no further entry.
const UNLOADED_RUN_BYTES: usize = 1 << 20;

fn read_block_bytes() -> usize {
    if basalt_runtime::buggify!("wal: recover with small reads") {
        4 << 10
    } else {
        READ_BLOCK_BYTES
    }
}

/// Recovers the WAL of `owner`, makes the recovered records durable, and returns the writer and the
/// recovered state. A new log uses `salt`, which must be unpredictable to clients.
///
/// `durable` is an LSN that is known to have been durable, or 0. A log that ends before it is not
/// torn but damaged, and is left unchanged.
///
/// The caller must execute the submitted disk operations for the future to complete. The returned
/// [`Wal`] submits its own operations from its first flush on.
pub async fn recover(
    disk: DiskHandle,
    owner: WalOwner,
    config: WalConfig,
    salt: u64,
    durable: Lsn,
) -> Result<(Wal, RecoveredWal), WalError> {
    disk.run(DiskOp::MakeDir { dir: WAL_DIR.into() }).await?;
    disk.sync_dir(ROOT_DIR).await?;
    let WalConfig { recovered_bytes_max: bytes_max, load_limit, .. } = config;
    let uncovered = Replay::new(owner, EntryRetention::Uncovered, bytes_max, load_limit);
    let mut replay = uncovered.read(&disk).await?;
    replay.check_reaches(durable)?;
    if replay.lacks_entries() {
        if replay.has_discarded {
            return Err(WalError::TooLarge);
        }
        replay = Replay::new(owner, EntryRetention::All, u64::MAX, load_limit).read(&disk).await?;
    }
    // Sync the names first, because a patch erases the start of a recycled segment. If its rename
    // were then lost, the oldest segment would appear to be corrupt.
    disk.sync_dir(WAL_DIR).await?;
    for patch in replay.patches() {
        patch.write(&disk).await?;
    }
    if let Some(last) = &mut replay.tracker.current {
        (last.file, _) = disk.open(&segment_path(last.seq), OpenMode::Existing).await?;
    }
    Ok(replay.finish(config, salt))
}

/// Reads the WAL of `owner` without changing it, and returns the LSN of its last record.
///
/// # Errors
/// As [`recover`] with the same `durable`.
pub async fn check(disk: &DiskHandle, owner: WalOwner, durable: Lsn) -> Result<Lsn, WalError> {
    let replay = Replay::new(owner, EntryRetention::Uncovered, u64::MAX, None).read(disk).await?;
    replay.check_reaches(durable).map(|()| replay.last_lsn())
}

/// Reads the WAL of `owner` without changing it, and returns the state that [`recover`] would find.
pub async fn read_groups(
    disk: &DiskHandle,
    owner: WalOwner,
) -> Result<BTreeMap<GroupId, RecoveredGroup>, WalError> {
    let replay = Replay::new(owner, EntryRetention::All, u64::MAX, None).read(disk).await?;
    Ok(replay.groups.into_iter().map(|(id, group)| (id, group.finish())).collect())
}

/// Rereads the WAL and returns the state of `group` with its entries after an older snapshot
/// `mark`. [`recover`] only returns the entries after the newest mark.
pub async fn entries_after(
    disk: &DiskHandle,
    owner: WalOwner,
    group: GroupId,
    mark: LogIndex,
    load_limit: Option<LoadLimit>,
) -> Result<RecoveredGroup, WalError> {
    let mut replay =
        Replay::new(owner, EntryRetention::All, u64::MAX, load_limit).read(disk).await?;
    let mut found = replay.groups.remove(&group).unwrap_or_default();
    if found.missing_to() > mark {
        let at = WalPosition { segment_seq: replay.previous_seq.unwrap_or(1), offset: 0 };
        let reason = format!("entries of group {group} after {mark} are missing");
        return Err(replay.read_error.map_or(WalError::Corrupt { at, reason }, WalError::Disk));
    }
    found.drop_to(mark);
    Ok(found.recovered)
}

/// Bytes that must be written to a segment before the WAL is used.
struct Patch {
    at: WalPosition,
    data: Bytes,
}

impl Patch {
    async fn write(self, disk: &DiskHandle) -> Result<(), DiskError> {
        let path = segment_path(self.at.segment_seq);
        let (file, _) = disk.open(&path, OpenMode::Existing).await?;
        disk.run(DiskOp::WriteAt {
            file,
            offset: self.at.offset,
            data: self.data,
            then: Sync::Data,
        })
        .await?;
        disk.close(file).await
    }
}

/// The entries that replay keeps in memory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryRetention {
    /// Only the entries after each group's newest snapshot mark.
    Uncovered,
    All,
}

/// The state of a WAL replay in progress.
struct Replay {
    owner: WalOwner,
    retention: EntryRetention,
    /// The limit on the bytes of the entries in memory, and an upper bound on those bytes.
    bytes_max: u64,
    bytes_bound: u64,
    /// Whether entries have been discarded because of `bytes_max`.
    has_discarded: bool,
    load_limit: Option<LoadLimit>,
    /// The log's salt, or `None` before the first batch.
    salt: Option<u64>,
    groups: BTreeMap<GroupId, GroupReplay>,
    tracker: RetentionTracker,
    /// The LSN that the next batch must have, or `None` before the first batch.
    expected: Option<Lsn>,
    previous_seq: Option<u64>,
    /// The position and bytes of the last valid batch.
    last_batch: Option<Patch>,
    /// The positions at which the log appears to end, each with the sector found there: the end of
    /// the last nonempty segment, and the start of an empty segment after it, if any. Recovery
    /// checks that no valid batch follows them.
    ends: Vec<Patch>,
    /// The start of the last segment read, if it has no batch.
    empty_segment: Option<WalPosition>,
    torn_at: Option<WalPosition>,
    /// The disk error because of which the beginning of the WAL was skipped.
    read_error: Option<DiskError>,
}

fn corrupt<T>(at: WalPosition, reason: impl Into<String>) -> Result<T, WalError> {
    Err(WalError::Corrupt { at, reason: reason.into() })
}

impl Replay {
    fn new(
        owner: WalOwner,
        retention: EntryRetention,
        bytes_max: u64,
        load_limit: Option<LoadLimit>,
    ) -> Replay {
        Replay {
            owner,
            retention,
            bytes_max,
            bytes_bound: 0,
            has_discarded: false,
            load_limit,
            salt: None,
            groups: BTreeMap::new(),
            tracker: RetentionTracker::default(),
            expected: None,
            previous_seq: None,
            last_batch: None,
            ends: Vec::new(),
            empty_segment: None,
            torn_at: None,
            read_error: None,
        }
    }

    /// Replays all WAL segments in order, validating them and checking that they belong to the
    /// owner, and returns the resulting state.
    async fn read(mut self, disk: &DiskHandle) -> Result<Replay, WalError> {
        let names = disk.list(WAL_DIR).await?;
        let mut seqs: Vec<u64> = names.iter().filter_map(|name| segment_seq(name)).collect();
        seqs.sort_unstable();
        match self.segments(disk, &seqs).await {
            // The apparent corruption may be caused by the skipped segments, so report the disk
            // error.
            Err(WalError::Corrupt { at, reason }) if self.read_error.is_some() => {
                tracing::error!(
                    %at,
                    reason,
                    "WAL recovery failed: a required segment is unreadable"
                );
                Err(self.read_error.map_or(WalError::Corrupt { at, reason }, WalError::Disk))
            }
            read => read.map(|()| self),
        }
    }

    async fn segments(&mut self, disk: &DiskHandle, seqs: &[u64]) -> Result<(), WalError> {
        for (at, seq) in seqs.iter().enumerate() {
            let (file, len) = disk.open(&segment_path(*seq), OpenMode::Existing).await?;
            let read =
                self.segment(*seq, ReadAhead::new(disk, file, len, read_block_bytes()), len).await;
            disk.close(file).await?;
            match read {
                Err(WalError::Disk(error))
                    if error.kind == DiskErrorKind::Io && at + 1 < seqs.len() =>
                {
                    self.skip_segments(&seqs[..=at], error);
                }
                read => read?,
            }
        }
        self.check_tails(disk).await?;
        self.check_end()
    }

    /// Restarts the replay after the segments `seqs`, the last of which is unreadable. They are
    /// tracked as unneeded, so that they are eventually removed.
    fn skip_segments(&mut self, seqs: &[u64], error: DiskError) {
        tracing::warn!(
            segment = seqs.last(),
            error = error.message,
            "WAL segment is unreadable, skipping it and all earlier segments"
        );
        let mut tracker = RetentionTracker::default();
        tracker.sealed.extend(seqs.iter().map(|seq| Segment::new(*seq, 0)));
        *self = Replay {
            salt: self.salt,
            tracker,
            previous_seq: seqs.last().copied(),
            read_error: Some(error),
            ..Replay::new(self.owner, self.retention, self.bytes_max, self.load_limit)
        };
    }

    fn segment_identity(&self, segment_seq: u64) -> SegmentIdentity {
        SegmentIdentity { segment_seq, salt: self.salt }
    }

    /// Replays the valid batches of the segment with the sequence number `seq`, reading its file of
    /// `len` bytes from `content`.
    async fn segment(
        &mut self,
        seq: u64,
        mut content: ReadAhead,
        len: u64,
    ) -> Result<(), WalError> {
        self.begin_segment(seq, len)?;
        let mut end = 0;
        loop {
            let block = content.peek(SECTOR).await?;
            let mut taken = self.batches(seq, end, &block)?;
            let claimed = claimed_size(&block, self.segment_identity(seq));
            if taken == 0
                && let Some(size) = claimed.filter(|size| *size > block.len())
            {
                let size = size.next_multiple_of(SECTOR);
                taken = self.batches(seq, end, &content.peek(size).await?)?;
            }
            if taken == 0 {
                self.end_segment(seq, end, block.slice(..block.len().min(SECTOR)));
                return Ok(());
            }
            content.skip(taken);
            end += taken as u64;
            self.limit_entries(taken as u64);
        }
    }

    /// Applies the load limit after `read` more bytes of the WAL, and discards the longest log if
    /// the entries in memory still exceed `bytes_max`. A later snapshot mark may show that they are
    /// not needed.
    fn limit_entries(&mut self, read: u64) {
        if let Some(LoadLimit { group, bytes }) = self.load_limit
            && let Some(group) = self.groups.get_mut(&group)
            && (!group.recovered.unloaded.is_empty() || group.loaded_bytes() > bytes)
        {
            group.unload_committed();
        }
        self.bytes_bound += read;
        if self.bytes_bound <= self.bytes_max {
            return;
        }
        self.bytes_bound = self.groups.values().map(GroupReplay::loaded_bytes).sum();
        if self.bytes_bound > self.bytes_max
            && let Some(longest) = self.groups.values_mut().max_by_key(|group| group.loaded_bytes())
        {
            longest.drop_to(LogIndex(u64::MAX));
            self.has_discarded = true;
        }
    }

    /// Starts replaying the segment with the sequence number `seq`, whose file has `len` bytes.
    /// Reports corruption if the preceding segment was empty or the sequence numbers have a gap.
    fn begin_segment(&mut self, seq: u64, len: u64) -> Result<(), WalError> {
        let start = WalPosition { segment_seq: seq, offset: 0 };
        check_number(start, seq)?;
        if let Some(at) = self.empty_segment {
            return corrupt(at, "no batch in a segment that is not the last");
        }
        if self.previous_seq.is_some_and(|previous| previous + 1 != seq) {
            return corrupt(start, "the segment before it is missing");
        }
        self.previous_seq = Some(seq);
        self.tracker.sealed.extend(self.tracker.current.replace(Segment::new(seq, len)));
        Ok(())
    }

    /// Records that the valid batches of segment `seq` end at offset `end`. `rest` is the sector at
    /// that offset, in which a batch header indicates a torn write.
    fn end_segment(&mut self, seq: u64, end: u64, rest: Bytes) {
        let at = WalPosition { segment_seq: seq, offset: end };
        if end == 0 {
            // The file is not part of the log yet, and will become its next segment.
            self.empty_segment = Some(at);
            self.tracker.current = self.tracker.sealed.pop_back();
        } else {
            self.torn_at = None;
            self.ends.clear();
        }
        // A batch header at this position indicates a torn write.
        self.torn_at = self.torn_at.or(claimed_size(&rest, self.segment_identity(seq)).map(|_| at));
        self.ends.push(Patch { at, data: rest });
    }

    /// Replays the complete batches in `block`, which was read at offset `start` of the segment
    /// `seq`, and stops at the first invalid or incomplete one. Returns the number of bytes
    /// consumed.
    fn batches(&mut self, seq: u64, start: u64, block: &Bytes) -> Result<usize, WalError> {
        let mut taken = 0;
        loop {
            let at = WalPosition { segment_seq: seq, offset: start + taken as u64 };
            match read_at(block, taken, self.segment_identity(seq)) {
                BatchRead::Invalid => return Ok(taken),
                BatchRead::UnknownVersion(version) => return Err(newer(at, version)),
                BatchRead::Batch(batch) => {
                    self.batch(at, &batch)?;
                    let end = taken + batch.bytes_on_disk;
                    let data = block.slice(taken..block.len().min(end));
                    self.last_batch = Some(Patch { at, data });
                    taken = end;
                    let segment = self.tracker.current.as_mut().expect("the segment being read");
                    segment.end = start + taken as u64;
                }
            }
        }
    }

    /// Fails if a valid batch follows the apparent end of the log, because that indicates
    /// corruption rather than a torn write.
    async fn check_tails(&self, disk: &DiskHandle) -> Result<(), WalError> {
        for end in &self.ends {
            let seq = end.at.segment_seq;
            let (file, len) = disk.open(&segment_path(seq), OpenMode::Existing).await?;
            let after = end.at.offset + SECTOR as u64;
            let found = find_batch(disk, file, after..len, self.segment_identity(seq)).await;
            disk.close(file).await?;
            if let Some(offset) = found? {
                return corrupt(end.at, format!("a bad batch before a good one at byte {offset}"));
            }
        }
        Ok(())
    }

    fn batch(&mut self, at: WalPosition, batch: &Batch) -> Result<(), WalError> {
        let lsn = batch.header.lsn;
        self.salt = Some(batch.header.salt);
        check_number(at, lsn.0)?;
        if lsn.0 == 0 {
            return corrupt(at, "invalid LSN 0");
        }
        if self.expected.is_some_and(|expected| expected != lsn) {
            let expected = self.expected.map_or(0, |e| e.0);
            return corrupt(at, format!("found LSN {}, expected LSN {expected}", lsn.0));
        }
        let mut reader = Reader::new(batch.payload.clone(), "log batch");
        let mut carried = 0;
        for number in 0..batch.header.records {
            match read_item(&mut reader).map_err(|error| decode_error(at, error))? {
                BatchItem::Segment { owner, .. } if owner != self.owner => {
                    return Err(WalError::Foreign { at, found: owner });
                }
                BatchItem::Segment { carried: count, .. } if at.offset == 0 && number == 0 => {
                    // The `Segment` record itself has no LSN either.
                    carried = count.saturating_add(1);
                }
                BatchItem::Record(record) if at.offset > 0 || number > 0 => {
                    self.record(at, record, u64::from(number) < carried)?;
                }
                _ => return corrupt(at, "missing or misplaced segment header record"),
            }
        }
        reader.finish().map_err(|error| decode_error(at, error))?;
        let Some(new) = u64::from(batch.header.records).checked_sub(carried) else {
            return corrupt(at, "batch has fewer records than its carried-over count");
        };
        self.expected = Some(Lsn(lsn.0 + new));
        Ok(())
    }

    /// Applies a WAL record to the recovered state of its Raft group. `at` is the position to
    /// report if the record is corrupt. `is_carried` is set if the record is at the start of a
    /// segment and only repeats state from earlier segments.
    fn record(
        &mut self,
        at: WalPosition,
        record: Record,
        is_carried: bool,
    ) -> Result<(), WalError> {
        check_number(at, largest_number(&record))?;
        // A carried truncation only states where the log ends, so it must not free any segment.
        if !(is_carried && matches!(record, Record::Truncate { .. })) {
            self.tracker.apply(change_of(&record));
        }
        let group = self.groups.entry(record.group()).or_default();
        match record {
            Record::Entry(id, entry) => {
                if let Err(last) = group.put(entry, self.retention) {
                    return corrupt(at, format!("a gap after entry {last} of group {id}"));
                }
            }
            Record::HardState(_, state) => group.recovered.hard_state = state,
            Record::SnapshotMark(_, mark) => group.add_mark(mark, self.retention),
            Record::Truncate { from, .. } if is_carried => group.continue_at(from),
            Record::Truncate { from, .. } => {
                group.truncate(from);
                if group.recovered.mark.as_ref().is_some_and(|mark| from <= mark.index) {
                    group.recovered.older_marks.clear();
                }
            }
            Record::Remove(id) => {
                self.groups.remove(&id);
            }
        }
        Ok(())
    }

    fn last_lsn(&self) -> Lsn {
        Lsn(self.expected.map_or(0, |next| next.0.saturating_sub(1)))
    }

    /// Verifies that the log has all records up to `durable`.
    fn check_reaches(&self, durable: Lsn) -> Result<(), WalError> {
        let last = self.last_lsn();
        if last >= durable {
            return Ok(());
        }
        let at = self.ends.first().map_or(WalPosition { segment_seq: 1, offset: 0 }, |end| end.at);
        Err(WalError::LostEnd { at, last, durable })
    }

    /// Verifies that every group's log is complete from its snapshot mark to its commit index.
    fn check_end(&self) -> Result<(), WalError> {
        let at = self.ends.last().map_or(WalPosition { segment_seq: 1, offset: 0 }, |end| end.at);
        if self.expected.is_none() && at.segment_seq != 1 {
            return corrupt(at, "no batch in the only segment, which is not the first");
        }
        for (id, group) in &self.groups {
            let covered = group.covered();
            let last = group.last.max(covered);
            if group.missing_to() > covered {
                return corrupt(at, format!("entries of group {id} after {covered} are missing"));
            }
            let HardState { commit, .. } = group.recovered.hard_state;
            if commit > last {
                return corrupt(
                    at,
                    format!("group {id} ends at {last}, but had committed {commit}"),
                );
            }
        }
        Ok(())
    }

    /// Returns whether replay discarded entries that are needed after all. This happens when an
    /// older mark superseded a newer one whose snapshot was corrupt.
    fn lacks_entries(&self) -> bool {
        let lacks = |group: &GroupReplay| {
            let RecoveredGroup { unloaded, entries, .. } = &group.recovered;
            let unloaded: u64 = unloaded.iter().map(|run| run.last.0 - run.first.0 + 1).sum();
            unloaded + (entries.len() as u64) < group.last.0.saturating_sub(group.covered().0)
        };
        self.groups.values().any(lacks)
    }

    /// Returns the writes that finish recovery: the last batch again, and zeros after it.
    fn patches(&mut self) -> Vec<Patch> {
        let mut patches: Vec<Patch> = self.last_batch.take().into_iter().collect();
        let dirty = self.ends.drain(..).filter(|end| end.data.iter().any(|byte| *byte != 0));
        patches.extend(dirty.map(|end| Patch { data: vec![0; end.data.len()].into(), ..end }));
        patches
    }

    fn finish(self, config: WalConfig, salt: u64) -> (Wal, RecoveredWal) {
        let fresh = self.expected.is_none();
        let durable = self.last_lsn();
        let groups = self.groups.into_iter().map(|(id, group)| (id, group.finish())).collect();
        let recovered = RecoveredWal { groups, durable, torn_at: self.torn_at, fresh };
        let leftover = self.empty_segment.is_some();
        let salt = self.salt.unwrap_or(salt);
        (Wal::new(config, self.owner, salt, self.tracker, durable, leftover), recovered)
    }
}

/// Searches the sector-aligned byte range `part` of a segment file for a batch that has a valid
/// checksum and matches `identity`. Returns the file offset of the first one, or `None` if there is
/// none.
async fn find_batch(
    disk: &DiskHandle,
    file: FileId,
    part: Range<u64>,
    identity: SegmentIdentity,
) -> Result<Option<u64>, DiskError> {
    let mut start = part.start;
    let mut content = ReadAhead::for_range(disk, file, part, read_block_bytes());
    loop {
        let block = content.peek(SECTOR).await?;
        if block.is_empty() {
            return Ok(None);
        }
        for at in (0..block.len()).step_by(SECTOR) {
            let Some(size) = claimed_size(&block[at..], identity) else { continue };
            let (at, size) = (start + at as u64, u32::try_from(size).unwrap_or(u32::MAX));
            if read_at(&disk.read_at(file, at, size).await?, 0, identity) != BatchRead::Invalid {
                return Ok(Some(at));
            }
        }
        content.skip(block.len());
        start += block.len() as u64;
    }
}

fn check_number(at: WalPosition, number: u64) -> Result<(), WalError> {
    if number > NUMBER_MAX {
        return corrupt(at, format!("number {number} is out of range"));
    }
    Ok(())
}

/// Returns the largest index or term in a record, for the overflow check.
fn largest_number(record: &Record) -> u64 {
    match record {
        Record::Entry(_, entry) => entry.index.0.max(entry.term.0),
        Record::HardState(_, state) => state.commit.0.max(state.term.0),
        Record::SnapshotMark(_, mark) => mark.index.0.max(mark.term.0),
        Record::Truncate { from, .. } => from.0.saturating_sub(1),
        Record::Remove(_) => 0,
    }
}

/// The replay state of one group.
///
/// ```text
///                missing_to            last
///   ─────────────────┴──────────────────┴
///    in removed        replayed; some are kept
///    segments          in `recovered.entries`
/// ```
#[derive(Default)]
struct GroupReplay {
    recovered: RecoveredGroup,
    /// The last index of the group's log, which is at least that of its snapshot mark.
    last: LogIndex,
    /// The number of consecutive entries at the end of the group's log that replay has read.
    /// Earlier entries are unavailable, for example because their segments were removed.
    read: u64,
}

impl GroupReplay {
    /// Appends a replayed entry after truncating the group's log at the entry's index. `retained`
    /// determines whether the entry is kept in memory if a snapshot covers it.
    ///
    /// The first replayed entry may have any index. After that, an entry that would leave a gap is
    /// rejected, and the error holds the last index of the log.
    fn put(&mut self, entry: LogEntry, retained: EntryRetention) -> Result<(), LogIndex> {
        self.truncate(entry.index);
        if self.read > 0 && self.last.0 + 1 != entry.index.0 {
            return Err(self.last);
        }
        (self.last, self.read) = (entry.index, self.read + 1);
        if retained == EntryRetention::All || entry.index > self.covered() {
            // Copy the data, so that the entry does not keep the whole read buffer alive.
            let data = Bytes::copy_from_slice(&entry.data);
            self.recovered.entries.push(LogEntry { data, ..entry });
        }
        Ok(())
    }

    /// Records `mark` as the group's latest snapshot, and discards the entries that it covers
    /// unless `retained` asks to keep them. A log that ends before the mark is emptied. Repeating a
    /// mark has no effect.
    fn add_mark(&mut self, mark: SnapshotMark, retained: EntryRetention) {
        let recovered = &mut self.recovered;
        recovered.older_marks.retain(|older| older.index < mark.index);
        let index = mark.index;
        let earlier = recovered.mark.replace(mark);
        recovered.older_marks.extend(earlier.filter(|earlier| earlier.index < index));
        if self.last < index {
            (self.last, self.read) = (index, 0);
            self.drop_to(index);
        } else if retained == EntryRetention::Uncovered {
            self.drop_to(index);
        }
    }

    /// Handles a segment preamble that says that the log continues at `next`. Earlier entries that
    /// were not replayed count as missing.
    fn continue_at(&mut self, next: LogIndex) {
        let last = LogIndex(next.0.saturating_sub(1));
        if last > self.last {
            (self.last, self.read) = (last, 0);
            self.drop_to(last);
        }
    }

    /// Returns the size of the data of the entries in memory, in bytes.
    fn loaded_bytes(&self) -> u64 {
        self.recovered.entries.iter().map(|entry| entry.data.len() as u64).sum()
    }

    /// Replaces the entries in memory that are known to be committed with a summary.
    fn unload_committed(&mut self) {
        let RecoveredGroup { hard_state, unloaded, entries, .. } = &mut self.recovered;
        let committed = entries.partition_point(|entry| entry.index <= hard_state.commit);
        for LogEntry { index, term, data, .. } in entries.drain(..committed) {
            let bytes = size_of::<LogEntry>() + data.len();
            let is_open = |run: &&mut UnloadedEntries| {
                run.term == term && run.last.0 + 1 == index.0 && run.bytes < UNLOADED_RUN_BYTES
            };
            match unloaded.last_mut().filter(is_open) {
                Some(run) => (run.last, run.bytes) = (index, run.bytes + bytes),
                None => unloaded.push(UnloadedEntries { first: index, last: index, term, bytes }),
            }
        }
    }

    fn covered(&self) -> LogIndex {
        self.recovered.mark.as_ref().map_or(LogIndex(0), |mark| mark.index)
    }

    /// Returns the highest index that was not replayed. All later entries up to `last` were.
    fn missing_to(&self) -> LogIndex {
        LogIndex(self.last.0.saturating_sub(self.read))
    }

    fn truncate(&mut self, from: LogIndex) {
        if from <= self.last {
            let last = LogIndex(from.0.saturating_sub(1));
            self.read = self.read.saturating_sub(self.last.0 - last.0);
            self.last = last;
            let retained = self.recovered.entries.partition_point(|entry| entry.index < from);
            self.recovered.entries.truncate(retained);
            self.recovered.unloaded.retain(|run| run.first < from);
            if let Some(run) = self.recovered.unloaded.last_mut() {
                run.last = run.last.min(last);
            }
        }
    }

    /// Discards the entries up to `index` from memory.
    fn drop_to(&mut self, index: LogIndex) {
        let dropped = self.recovered.entries.partition_point(|entry| entry.index <= index);
        self.recovered.entries.drain(..dropped);
        self.recovered.unloaded.retain(|run| run.last > index);
        if let Some(run) = self.recovered.unloaded.first_mut() {
            run.first = run.first.max(LogIndex(index.0 + 1));
        }
    }

    fn finish(mut self) -> RecoveredGroup {
        self.drop_to(self.covered());
        let missing_to = self.missing_to();
        self.recovered.older_marks.retain(|mark| missing_to <= mark.index);
        self.recovered
    }
}

fn decode_error(at: WalPosition, error: CodecError) -> WalError {
    match error {
        CodecError::NewerVersion { .. } => WalError::OtherVersion { at, source: error },
        other => WalError::Corrupt { at, reason: other.to_string() },
    }
}

fn newer(at: WalPosition, version: u16) -> WalError {
    let source = CodecError::NewerVersion { subject: "log batch", version: version.into() };
    WalError::OtherVersion { at, source }
}
