//! Reading the log back.
//!
//! [`Replay`] reads the segments in order, piece by piece, and judges them. Of a segment that others follow it reads
//! nothing behind the last batch: the numbers in the next one tell whether anything is missing.
//!
//! Before anyone acts on what was read, [`recover`] makes sure that it is durable: the last batch may have
//! been read from the page cache of a process that died before its sync, so it is written again.
//! The sector after it is cleared, so that a torn batch stays cut whatever happens next. The log goes on there.
//!
//! A segment that the disk cannot read is passed over, with all before it: the head of the next one tells what every
//! group's state was, and where its log went on. Where an entry behind a snapshot is missing in the end, nothing is
//! known of it, and the disk's error is all there is to say.

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_base::codec::{CodecError, Reader};
use basalt_base::{GroupId, LogIndex};
use basalt_runtime::{DiskError, DiskErrorKind, DiskOp, FileId, OpenMode, Sync};
use bytes::Bytes;

use super::batch::{Batch, Found, Origin, SECTOR, claimed_size, read_at};
use super::log::{Segment, Tracker, Wal, change_of};
use super::record::{Item, LogEntry, Record, WalOwner, read_item};
use super::{
    HardState, Lsn, Recovered, RecoveredGroup, SnapshotMark, WAL_DIR, WalConfig, WalDamage,
    WalPosition, segment_path, segment_seq,
};
use crate::DiskHandle;
use crate::disk::ROOT_DIR;
use crate::read_ahead::ReadAhead;

/// No log counts this far: a larger number is damage, and there may be none after it.
const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Bytes of the log that are read at once, and looked through in one turn.
const PIECE_BYTES: usize = 4 << 20;

fn piece_bytes() -> usize {
    if basalt_runtime::buggify!("wal: read back in small pieces") { 4 << 10 } else { PIECE_BYTES }
}

/// Reads the log of `owner`, makes what was read durable and gives the log to continue. A log that begins gets this
/// `salt`, which nobody else may know.
///
/// The operations it submits must be carried out for it to finish, and those of the returned
/// [`Wal`] follow by themselves with its first flush.
pub async fn recover(
    disk: DiskHandle,
    owner: WalOwner,
    config: WalConfig,
    salt: u64,
) -> Result<(Wal, Recovered), WalDamage> {
    disk.run(DiskOp::MakeDir { dir: WAL_DIR.into() }).await?;
    disk.sync_dir(ROOT_DIR).await?;
    let mut replay = Replay::read(&disk, owner, Kept::Uncovered).await?;
    if replay.lacks_entries() {
        replay = Replay::read(&disk, owner, Kept::All).await?;
    }
    for patch in replay.patches() {
        patch.write(&disk).await?;
    }
    disk.sync_dir(WAL_DIR).await?;
    if let Some(last) = &mut replay.tracker.current {
        (last.file, _) = disk.open(&segment_path(last.seq), OpenMode::Existing).await?;
    }
    Ok(replay.finish(config, salt))
}

/// The entries of a group behind an older mark that [`recover`] has found: those that the newest one covers are not in
/// what it gives.
pub async fn entries_behind(
    disk: &DiskHandle,
    owner: WalOwner,
    group: GroupId,
    mark: LogIndex,
) -> Result<Vec<LogEntry>, WalDamage> {
    let mut replay = Replay::read(disk, owner, Kept::All).await?;
    let mut found = replay.groups.remove(&group).unwrap_or_default();
    if found.missing_to() > mark {
        let at = WalPosition { segment_seq: replay.previous_seq.unwrap_or(1), offset: 0 };
        let why = format!("entries of group {group} after {mark} are missing");
        return Err(replay.unread.map_or(WalDamage::Corrupt { at, why }, WalDamage::Disk));
    }
    found.drop_to(mark);
    Ok(found.known.entries)
}

/// Bytes to write into a segment before the log may be used.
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

/// Which entries stay in memory while the log is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kept {
    /// Those behind the newest mark.
    Uncovered,
    All,
}

/// The log as far as it was read.
struct Replay {
    owner: WalOwner,
    kept: Kept,
    /// Of all batches; `None` before the first.
    salt: Option<u64>,
    groups: BTreeMap<GroupId, GroupReplay>,
    tracker: Tracker,
    /// The lsn the next batch must have; `None` before the first.
    expected: Option<Lsn>,
    previous_seq: Option<u64>,
    /// The last batch and where it is.
    last_batch: Option<Patch>,
    /// Where the last segment with a batch ends, and the one after it, with the sector found there.
    ends: Vec<Patch>,
    /// The last segment read holds no batch.
    empty_segment: Option<WalPosition>,
    cut: Option<WalPosition>,
    /// Why the beginning of the log was passed over.
    unread: Option<DiskError>,
}

fn corrupt<T>(at: WalPosition, why: impl Into<String>) -> Result<T, WalDamage> {
    Err(WalDamage::Corrupt { at, why: why.into() })
}

impl Replay {
    fn new(owner: WalOwner, kept: Kept) -> Replay {
        Replay {
            owner,
            kept,
            salt: None,
            groups: BTreeMap::new(),
            tracker: Tracker::default(),
            expected: None,
            previous_seq: None,
            last_batch: None,
            ends: Vec::new(),
            empty_segment: None,
            cut: None,
            unread: None,
        }
    }

    /// Reads and judges all segments.
    async fn read(disk: &DiskHandle, owner: WalOwner, kept: Kept) -> Result<Replay, WalDamage> {
        let names = disk.list(WAL_DIR).await?;
        let mut seqs: Vec<u64> = names.iter().filter_map(|name| segment_seq(name)).collect();
        seqs.sort_unstable();
        let mut replay = Replay::new(owner, kept);
        match replay.segments(disk, &seqs).await {
            // What is wrong may come from what could not be read.
            Err(WalDamage::Corrupt { at, why }) if replay.unread.is_some() => {
                tracing::error!(%at, why, "the log cannot do without what cannot be read");
                Err(replay.unread.map_or(WalDamage::Corrupt { at, why }, WalDamage::Disk))
            }
            read => read.map(|()| replay),
        }
    }

    async fn segments(&mut self, disk: &DiskHandle, seqs: &[u64]) -> Result<(), WalDamage> {
        for (at, seq) in seqs.iter().enumerate() {
            let (file, len) = disk.open(&segment_path(*seq), OpenMode::Existing).await?;
            let read =
                self.segment(*seq, ReadAhead::new(disk, file, len, piece_bytes()), len).await;
            disk.close(file).await?;
            match read {
                Err(WalDamage::Disk(error))
                    if error.kind == DiskErrorKind::Io && at + 1 < seqs.len() =>
                {
                    self.pass_over(&seqs[..=at], error);
                }
                read => read?,
            }
        }
        self.check_tails(disk).await?;
        self.check_end()
    }

    /// Begins anew behind these segments, the last of which cannot be read. They go as soon as segments are removed.
    fn pass_over(&mut self, seqs: &[u64], error: DiskError) {
        tracing::warn!(
            segment = seqs.last(),
            error = error.message,
            "a part of the log cannot be read"
        );
        let mut tracker = Tracker::default();
        tracker.sealed.extend(seqs.iter().map(|seq| Segment::new(*seq, 0)));
        *self = Replay {
            salt: self.salt,
            tracker,
            previous_seq: seqs.last().copied(),
            unread: Some(error),
            ..Replay::new(self.owner, self.kept)
        };
    }

    fn origin(&self, segment_seq: u64) -> Origin {
        Origin { segment_seq, salt: self.salt }
    }

    /// Takes the batches of the next segment, a file of `len` bytes.
    async fn segment(
        &mut self,
        seq: u64,
        mut content: ReadAhead,
        len: u64,
    ) -> Result<(), WalDamage> {
        self.begin_segment(seq, len)?;
        let mut end = 0;
        loop {
            let piece = content.peek(SECTOR).await?;
            let mut taken = self.batches(seq, end, &piece)?;
            let claimed = claimed_size(&piece, self.origin(seq));
            if taken == 0
                && let Some(size) = claimed.filter(|size| *size > piece.len())
            {
                let size = size.next_multiple_of(SECTOR);
                taken = self.batches(seq, end, &content.peek(size).await?)?;
            }
            if taken == 0 {
                self.end_segment(seq, end, piece.slice(..piece.len().min(SECTOR)));
                return Ok(());
            }
            content.skip(taken);
            end += taken as u64;
        }
    }

    /// Turns to the next segment, whose file has `len` bytes.
    fn begin_segment(&mut self, seq: u64, len: u64) -> Result<(), WalDamage> {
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

    /// The last good batch of a segment ends at `end`; the next sector is `rest`.
    fn end_segment(&mut self, seq: u64, end: u64, rest: Bytes) {
        let at = WalPosition { segment_seq: seq, offset: end };
        if end == 0 {
            // Not part of the log: the file that will be its next segment.
            self.empty_segment = Some(at);
            self.tracker.current = self.tracker.sealed.pop_back();
        } else {
            self.cut = None;
            self.ends.clear();
        }
        // A batch that began here did not arrive whole.
        self.cut = self.cut.or(claimed_size(&rest, self.origin(seq)).map(|_| at));
        self.ends.push(Patch { at, data: rest });
    }

    /// Takes the batches of a piece, which begins at `start` of its segment; gives the bytes up to the first that is not
    /// whole.
    fn batches(&mut self, seq: u64, start: u64, piece: &Bytes) -> Result<usize, WalDamage> {
        let mut taken = 0;
        loop {
            let at = WalPosition { segment_seq: seq, offset: start + taken as u64 };
            match read_at(piece, taken, self.origin(seq)) {
                Found::Nothing => return Ok(taken),
                Found::Newer(version) => return Err(newer(at, version)),
                Found::Batch(batch) => {
                    self.batch(at, &batch)?;
                    let end = taken + batch.bytes_on_disk;
                    let data = piece.slice(taken..piece.len().min(end));
                    self.last_batch = Some(Patch { at, data });
                    taken = end;
                    let segment = self.tracker.current.as_mut().expect("the segment being read");
                    segment.end = start + taken as u64;
                }
            }
        }
    }

    /// A good batch after the end shows that what ends there is no torn tail.
    async fn check_tails(&self, disk: &DiskHandle) -> Result<(), WalDamage> {
        for end in &self.ends {
            let seq = end.at.segment_seq;
            let (file, len) = disk.open(&segment_path(seq), OpenMode::Existing).await?;
            let behind = end.at.offset + SECTOR as u64;
            let found = find_batch(disk, file, behind..len, self.origin(seq)).await;
            disk.close(file).await?;
            if let Some(offset) = found? {
                return corrupt(end.at, format!("a bad batch before a good one at byte {offset}"));
            }
        }
        Ok(())
    }

    fn batch(&mut self, at: WalPosition, batch: &Batch) -> Result<(), WalDamage> {
        let lsn = batch.header.lsn;
        self.salt = Some(batch.header.salt);
        check_number(at, lsn.0)?;
        if lsn.0 == 0 {
            return corrupt(at, "lsn 0, though the first is 1");
        }
        if self.expected.is_some_and(|expected| expected != lsn) {
            let expected = self.expected.map_or(0, |e| e.0);
            return corrupt(at, format!("lsn {} where {expected} should be", lsn.0));
        }
        let mut reader = Reader::new(batch.payload.clone(), "log batch");
        let mut carried = 0;
        for number in 0..batch.header.records {
            match read_item(&mut reader).map_err(|error| unreadable(at, error))? {
                Item::Segment { owner, .. } if owner != self.owner => {
                    return Err(WalDamage::Foreign { at, found: owner });
                }
                Item::Segment { carried: count, .. } if at.offset == 0 && number == 0 => {
                    // The record that says so repeats nothing either.
                    carried = count.saturating_add(1);
                }
                Item::Fact(record) if at.offset > 0 || number > 0 => {
                    self.record(at, record, u64::from(number) < carried)?;
                }
                _ => return corrupt(at, "a segment's owner is not where it should be"),
            }
        }
        reader.finish().map_err(|error| unreadable(at, error))?;
        let Some(new) = u64::from(batch.header.records).checked_sub(carried) else {
            return corrupt(at, "fewer records than it says it carries");
        };
        self.expected = Some(Lsn(lsn.0 + new));
        Ok(())
    }

    /// Takes a record; one that is `carried` repeats what earlier segments said.
    fn record(
        &mut self,
        at: WalPosition,
        record: Record,
        is_carried: bool,
    ) -> Result<(), WalDamage> {
        check_number(at, largest_number(&record))?;
        self.tracker.apply(change_of(&record));
        let group = self.groups.entry(record.group()).or_default();
        match record {
            Record::Entry(id, entry) => {
                if let Err(last) = group.put(entry, self.kept) {
                    return corrupt(at, format!("a gap after entry {last} of group {id}"));
                }
            }
            Record::HardState(_, state) => group.known.hard_state = state,
            Record::SnapshotMark(_, mark) => group.add_mark(mark, self.kept),
            Record::Truncate { from, .. } if is_carried => group.goes_on_at(from),
            Record::Truncate { from, .. } => {
                group.truncate(from);
                if group.known.mark.as_ref().is_some_and(|mark| from <= mark.index) {
                    group.known.older_marks.clear();
                }
            }
            Record::Remove(id) => {
                self.groups.remove(&id);
            }
        }
        Ok(())
    }

    /// Judges the log as a whole.
    fn check_end(&self) -> Result<(), WalDamage> {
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
            let HardState { commit, .. } = group.known.hard_state;
            if commit > last {
                return corrupt(
                    at,
                    format!("group {id} ends at {last}, but had committed {commit}"),
                );
            }
        }
        Ok(())
    }

    /// Whether entries were let go that are needed: an older mark took the place of a newer one, whose snapshot was
    /// damaged.
    fn lacks_entries(&self) -> bool {
        let lacks = |group: &GroupReplay| {
            (group.known.entries.len() as u64) < group.last.0.saturating_sub(group.covered().0)
        };
        self.groups.values().any(lacks)
    }

    /// What must be written before the log may be used: the last batch again, and zeros after it.
    fn patches(&mut self) -> Vec<Patch> {
        let mut patches: Vec<Patch> = self.last_batch.take().into_iter().collect();
        let dirty = self.ends.drain(..).filter(|end| end.data.iter().any(|byte| *byte != 0));
        patches.extend(dirty.map(|end| Patch { data: vec![0; end.data.len()].into(), ..end }));
        patches
    }

    fn finish(self, config: WalConfig, salt: u64) -> (Wal, Recovered) {
        let fresh = self.expected.is_none();
        let durable = Lsn(self.expected.map_or(0, |next| next.0.saturating_sub(1)));
        let groups = self.groups.into_iter().map(|(id, group)| (id, group.finish())).collect();
        let recovered = Recovered { groups, durable, cut: self.cut, fresh };
        let leftover = self.empty_segment.is_some();
        let identity = (self.owner, self.salt.unwrap_or(salt));
        (Wal::new(config, identity, self.tracker, durable, leftover), recovered)
    }
}

/// Where the first whole batch of a segment is in a part of its file, which begins at a sector.
async fn find_batch(
    disk: &DiskHandle,
    file: FileId,
    part: Range<u64>,
    origin: Origin,
) -> Result<Option<u64>, DiskError> {
    let mut start = part.start;
    let mut content = ReadAhead::of_part(disk, file, part, piece_bytes());
    loop {
        let piece = content.peek(SECTOR).await?;
        if piece.is_empty() {
            return Ok(None);
        }
        for at in (0..piece.len()).step_by(SECTOR) {
            let Some(size) = claimed_size(&piece[at..], origin) else { continue };
            let (at, size) = (start + at as u64, u32::try_from(size).unwrap_or(u32::MAX));
            if read_at(&disk.read_at(file, at, size).await?, 0, origin) != Found::Nothing {
                return Ok(Some(at));
            }
        }
        content.skip(piece.len());
        start += piece.len() as u64;
    }
}

fn check_number(at: WalPosition, number: u64) -> Result<(), WalDamage> {
    if number > NUMBER_MAX {
        return corrupt(at, format!("the number {number}, to which no log counts"));
    }
    Ok(())
}

/// The largest number in a record that others are counted from.
fn largest_number(record: &Record) -> u64 {
    match record {
        Record::Entry(_, entry) => entry.index.0.max(entry.term.0),
        Record::HardState(_, state) => state.commit.0.max(state.term.0),
        Record::SnapshotMark(_, mark) => mark.index.0.max(mark.term.0),
        Record::Truncate { from, .. } => from.0.saturating_sub(1),
        Record::Remove(_) => 0,
    }
}

/// A group while the log is read.
///
/// ```text
///                missing_to            last
///   ─────────────────┴──────────────────┴
///    in segments that  read, of which some
///    are gone          are in `known.entries`
/// ```
#[derive(Default)]
struct GroupReplay {
    known: RecoveredGroup,
    /// Where its log ends; at least the mark.
    last: LogIndex,
    /// So many entries up to there were read.
    read: u64,
}

impl GroupReplay {
    /// Puts an entry after dropping those at and after its index. Where none was read it may have any index; a gap is
    /// refused with the last one.
    fn put(&mut self, entry: LogEntry, kept: Kept) -> Result<(), LogIndex> {
        self.truncate(entry.index);
        if self.read > 0 && self.last.0 + 1 != entry.index.0 {
            return Err(self.last);
        }
        (self.last, self.read) = (entry.index, self.read + 1);
        if kept == Kept::All || entry.index > self.covered() {
            // Entries outlive the segment's buffer.
            let data = Bytes::copy_from_slice(&entry.data);
            self.known.entries.push(LogEntry { data, ..entry });
        }
        Ok(())
    }

    /// Takes the mark that is the latest from here on. One that is repeated says nothing new.
    fn add_mark(&mut self, mark: SnapshotMark, kept: Kept) {
        let known = &mut self.known;
        known.older_marks.retain(|older| older.index < mark.index);
        let index = mark.index;
        let earlier = known.mark.replace(mark);
        known.older_marks.extend(earlier.filter(|earlier| earlier.index < index));
        if self.last < index {
            (self.last, self.read) = (index, 0);
            known.entries.clear();
        } else if kept == Kept::Uncovered {
            self.drop_to(index);
        }
    }

    /// Takes the head of a segment, which says that the log goes on with `next`. Entries before it that were not read are
    /// missing from here on.
    fn goes_on_at(&mut self, next: LogIndex) {
        let last = LogIndex(next.0.saturating_sub(1));
        if last > self.last {
            (self.last, self.read) = (last, 0);
            self.known.entries.clear();
        }
    }

    fn covered(&self) -> LogIndex {
        self.known.mark.as_ref().map_or(LogIndex(0), |mark| mark.index)
    }

    /// The last index that was not read: all entries after it, up to `last`, were.
    fn missing_to(&self) -> LogIndex {
        LogIndex(self.last.0.saturating_sub(self.read))
    }

    fn truncate(&mut self, from: LogIndex) {
        if from <= self.last {
            let last = LogIndex(from.0.saturating_sub(1));
            self.read = self.read.saturating_sub(self.last.0 - last.0);
            self.last = last;
            let kept = self.known.entries.partition_point(|entry| entry.index < from);
            self.known.entries.truncate(kept);
        }
    }

    /// Lets go of entries up to `index`.
    fn drop_to(&mut self, index: LogIndex) {
        let dropped = self.known.entries.partition_point(|entry| entry.index <= index);
        self.known.entries.drain(..dropped);
    }

    fn finish(mut self) -> RecoveredGroup {
        self.drop_to(self.covered());
        let missing_to = self.missing_to();
        self.known.older_marks.retain(|mark| missing_to <= mark.index);
        self.known
    }
}

fn unreadable(at: WalPosition, error: CodecError) -> WalDamage {
    match error {
        CodecError::NewerVersion { .. } => WalDamage::Newer { at, source: error },
        other => WalDamage::Corrupt { at, why: other.to_string() },
    }
}

fn newer(at: WalPosition, version: u16) -> WalDamage {
    let source = CodecError::NewerVersion { what: "log batch", version: version.into() };
    WalDamage::Newer { at, source }
}
