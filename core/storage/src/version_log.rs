//! The row versions that garbage collection has removed, kept for reads of the past.
//!
//! Leaving old versions in the trees would slow down every scan and index for as long as they are
//! kept. Garbage collection instead appends each to a log of its table, with the period in which it
//! was visible, much like the undo log of Oracle's flashback queries:
//!
//! ```text
//!   writes   insert a=1 at 10    update a=2 at 30    delete a at 50
//!   log      a=1 in 10..30       a=2 in 30..50
//! ```
//! The rows at a timestamp are those that the trees still have for it, and the records whose
//! periods contain it. An insert needs no record.
//!
//! When the log is full, the table with the most records loses its oldest ones. A table that is
//! updated all the time therefore does not shorten the past of the others. The log is neither
//! replicated nor written to disk.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;

use basalt_base::{BucketId, Timestamp};
use basalt_types::SharedRow;
use bytes::Buf;

use crate::version::{Version, VersionRef};

/// The bounds of a segment's size in bytes, unless one record is larger. Both are powers of two.
const SEGMENT_BYTES: Range<u64> = 512..64 << 10;
/// A new segment takes about the size of its table's log divided by this number.
const SEGMENT_DIVISOR: u64 = 16;
/// A full log frees its limit divided by this number, so that it rarely has to compare the tables.
const EVICTION_DIVISOR: u64 = 64;
/// The size of a record's period, bucket, kind, key length and row length.
const HEADER_BYTES: usize = 8 + 8 + 2 + 1 + 4 + 4;
/// The size in bytes of a segment that begins with a shared row.
const SHARING_SEGMENT_BYTES: u64 = 4 << 10;

/// The reason for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// A row that garbage collection has removed.
    Superseded,
    /// A write of a distributed transaction, from its stamp to the later timestamp at which this
    /// replica set has applied it. It takes precedence over the version that it replaces.
    LateWrite,
    /// The same period of a transaction whose writes are too many to record.
    Gap,
}

/// A row version and the period in which it was visible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionRecord<'a> {
    pub kind: RecordKind,
    pub period: Range<Timestamp>,
    pub bucket: BucketId,
    pub key: &'a [u8],
    /// The encoded row, which is never empty, or `None` for a delete or a shared row.
    pub row: Option<&'a [u8]>,
    pub shared_row: Option<&'a SharedRow>,
}

impl<'a> VersionRecord<'a> {
    #[inline(always)]
    fn size(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.row.map_or(0, <[u8]>::len)
    }

    #[inline(always)]
    fn write(&self, out: &mut Vec<u8>) {
        let (row, mut header) = (self.row.unwrap_or_default(), [0; HEADER_BYTES]);
        header[..8].copy_from_slice(&self.period.start.0.to_le_bytes());
        header[8..16].copy_from_slice(&self.period.end.0.to_le_bytes());
        header[16..18].copy_from_slice(&self.bucket.0.to_le_bytes());
        header[18] = self.kind as u8;
        header[19..23].copy_from_slice(&(self.key.len() as u32).to_le_bytes());
        header[23..].copy_from_slice(&(row.len() as u32).to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(self.key);
        out.extend_from_slice(row);
    }

    fn read(mut bytes: &'a [u8]) -> VersionRecord<'a> {
        let period = Timestamp(bytes.get_u64_le())..Timestamp(bytes.get_u64_le());
        let bucket = BucketId(bytes.get_u16_le());
        let kinds = [RecordKind::Superseded, RecordKind::LateWrite, RecordKind::Gap];
        let kind = kinds[usize::from(bytes.get_u8())];
        let (key_len, row_len) = (bytes.get_u32_le() as usize, bytes.get_u32_le() as usize);
        let (key, row) = bytes[..key_len + row_len].split_at(key_len);
        let row = Some(row).filter(|row| !row.is_empty());
        VersionRecord { kind, period, bucket, key, row, shared_row: None }
    }
}

/// Consecutive records of one table. Its buffer never grows.
#[derive(Debug)]
struct Segment {
    /// The position among all segments that the log has ever had.
    number: u64,
    records: Vec<u8>,
    /// The latest end of a record's period.
    newest: Timestamp,
    /// The shared rows by the offsets of their records. All have the same allocation.
    shared_rows: Vec<(usize, SharedRow)>,
    /// The memory of `records` and `shared_rows`, as if no table used their allocation anymore.
    bytes: u64,
}

impl Segment {
    #[inline(always)]
    fn has_room_for(&self, record: &VersionRecord<'_>) -> bool {
        let is_known =
            |row: &SharedRow| self.shared_rows.last().is_some_and(|(_, of)| of.shares_with(row));
        self.records.capacity() - self.records.len() >= record.size()
            && record.shared_row.is_none_or(is_known)
    }

    /// Appends `record`, and returns the memory that it takes outside of `records`, in bytes.
    #[inline(always)]
    fn push(&mut self, record: &VersionRecord<'_>) -> u64 {
        let offset = self.records.len();
        self.newest = self.newest.max(record.period.end);
        record.write(&mut self.records);
        let Some(row) = record.shared_row else { return 0 };
        let own_bytes = row.size() - row.values().len() + size_of::<(usize, SharedRow)>();
        let bytes = own_bytes + if self.shared_rows.is_empty() { row.heap_bytes() } else { 0 };
        self.shared_rows.push((offset, row.clone()));
        self.bytes += bytes as u64;
        bytes as u64
    }

    /// Returns the record at `offset`, or `None` at the end.
    fn read(&self, offset: usize) -> Option<VersionRecord<'_>> {
        let rest = Some(&self.records[offset..]).filter(|rest| !rest.is_empty())?;
        let found = self.shared_rows.binary_search_by_key(&offset, |(offset, _)| *offset);
        let shared_row = found.ok().map(|at| &self.shared_rows[at].1);
        Some(VersionRecord { shared_row, ..VersionRecord::read(rest) })
    }
}

#[derive(Debug, Default)]
struct TableLog {
    /// The segments, oldest first.
    segments: VecDeque<Segment>,
    bytes: u64,
    /// The timestamp from which no record has been evicted.
    complete_from: Timestamp,
}

impl TableLog {
    /// Frees the oldest segment, and returns its size in bytes.
    fn evict_oldest(&mut self) -> u64 {
        let Some(Segment { bytes, newest, .. }) = self.segments.pop_front() else { return 0 };
        self.complete_from = self.complete_from.max(newest);
        self.bytes -= bytes;
        bytes
    }
}

/// The position of a reader in the log of one table. The default is its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogPosition {
    segment: u64,
    offset: usize,
}

/// The old row versions of a store, by the [storage ID](crate::Store::storage_id) of their table.
/// The default records nothing.
#[derive(Debug, Default)]
pub struct VersionLog {
    tables: BTreeMap<u64, TableLog>,
    /// The memory of all segments, in bytes.
    bytes: u64,
    /// The limit of `bytes`, or `None` if the log is disabled.
    bytes_max: Option<u64>,
    next_segment: u64,
}

impl VersionLog {
    /// Returns the memory of the records in bytes. [`Store::bytes`](crate::Store::bytes) omits it.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the memory of one table's records in bytes.
    pub fn table_bytes(&self, storage_id: u64) -> u64 {
        self.tables.get(&storage_id).map_or(0, |table| table.bytes)
    }

    /// Returns the timestamp from which a table has lost no record for lack of memory.
    pub fn complete_from(&self, storage_id: u64) -> Timestamp {
        self.tables.get(&storage_id).map_or(Timestamp(0), |table| table.complete_from)
    }

    /// Enables the log, and limits its memory to `bytes_max`.
    pub fn set_limit(&mut self, bytes_max: u64) {
        self.bytes_max = Some(bytes_max);
        self.evict(bytes_max);
    }

    /// Frees all records, and makes no more.
    pub fn disable(&mut self) {
        (self.tables, self.bytes, self.bytes_max) = Default::default();
    }

    /// Frees the segments that only reads before `oldest` need. The caller must refuse such reads.
    pub fn expire(&mut self, oldest: Timestamp) {
        self.tables.retain(|_, table| {
            while table.segments.front().is_some_and(|segment| segment.newest <= oldest) {
                self.bytes -= table.evict_oldest();
            }
            !table.segments.is_empty() || table.complete_from > oldest
        });
    }

    pub(crate) fn remove_table(&mut self, storage_id: u64) {
        self.bytes -= self.tables.remove(&storage_id).map_or(0, |table| table.bytes);
    }

    /// Records that `version` of `key` was visible before `until`. A tombstone needs no record,
    /// because the trees have no older version either.
    #[inline(always)]
    pub(crate) fn append_superseded(
        &mut self,
        storage_id: u64,
        bucket: BucketId,
        key: &[u8],
        version: &Version,
        until: Timestamp,
    ) {
        let (VersionRef { ts, row, .. }, shared_row) = (version.header(), version.shared_row());
        if row.is_some() {
            let (kind, period) = (RecordKind::Superseded, ts..until);
            let row = row.filter(|_| shared_row.is_none());
            self.append(storage_id, &VersionRecord { kind, period, bucket, key, row, shared_row });
        }
    }

    /// Adds `record` to the log of a table, unless the log is disabled or the period is empty.
    #[inline]
    pub fn append(&mut self, storage_id: u64, record: &VersionRecord<'_>) {
        let Some(bytes_max) = self.bytes_max.filter(|_| !record.period.is_empty()) else { return };
        let table = self.tables.entry(storage_id).or_default();
        if let Some(last) = table.segments.back_mut().filter(|last| last.has_room_for(record)) {
            let added = last.push(record);
            if added > 0 {
                (table.bytes, self.bytes) = (table.bytes + added, self.bytes + added);
                self.evict(bytes_max);
            }
            return;
        }
        let usual = match record.shared_row {
            Some(_) => SHARING_SEGMENT_BYTES,
            None => (table.bytes / SEGMENT_DIVISOR).next_power_of_two(),
        };
        let bytes = usual.clamp(SEGMENT_BYTES.start, SEGMENT_BYTES.end).max(record.size() as u64);
        if bytes + record.shared_row.map_or(0, SharedRow::heap_bytes) as u64 > bytes_max {
            table.complete_from = table.complete_from.max(record.period.end);
            return;
        }
        self.next_segment += 1;
        let records = Vec::with_capacity(bytes as usize);
        let mut segment = Segment {
            number: self.next_segment,
            bytes: records.capacity() as u64,
            records,
            newest: record.period.end,
            shared_rows: Vec::new(),
        };
        segment.push(record);
        table.bytes += segment.bytes;
        self.bytes += segment.bytes;
        table.segments.push_back(segment);
        self.evict(bytes_max);
    }

    /// Frees the oldest segments of the largest tables if the log exceeds `bytes_max`.
    fn evict(&mut self, bytes_max: u64) {
        if self.bytes <= bytes_max {
            return;
        }
        basalt_runtime::sometimes!("history: old versions are evicted for lack of memory");
        let mut largest = BinaryHeap::from_iter(self.tables.iter().map(|(id, of)| (of.bytes, *id)));
        while self.bytes > bytes_max - bytes_max / EVICTION_DIVISOR {
            let (_, storage_id) = largest.pop().expect("the bytes belong to a table");
            let table = self.tables.get_mut(&storage_id).expect("no table is removed");
            self.bytes -= table.evict_oldest();
            largest.push((table.bytes, storage_id));
        }
    }

    /// Returns the record of a table at `position` and advances that, or returns `None` at the end.
    /// Skips the segments whose periods have all ended by `at`.
    pub fn next(
        &self,
        storage_id: u64,
        at: Timestamp,
        position: &mut LogPosition,
    ) -> Option<VersionRecord<'_>> {
        let segments = &self.tables.get(&storage_id)?.segments;
        let first = segments.partition_point(|segment| segment.number < position.segment);
        segments.range(first..).filter(|segment| segment.newest > at).find_map(|segment| {
            let offset = if segment.number == position.segment { position.offset } else { 0 };
            let record = segment.read(offset)?;
            *position = LogPosition { segment: segment.number, offset: offset + record.size() };
            Some(record)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(until: u64, row: &[u8]) -> VersionRecord<'_> {
        let (period, row) = (Timestamp(until - 1)..Timestamp(until), Some(row));
        VersionRecord {
            kind: RecordKind::Superseded,
            period,
            bucket: BucketId(7),
            key: b"k",
            row,
            shared_row: None,
        }
    }

    proptest! {
        #[test]
        fn log_has_every_record_that_it_claims_within_its_limit(
            writes in prop::collection::vec((0..3_u64, 1..900_usize), 0..80),
            bytes_max in 0..20_000_u64,
        ) {
            let (mut log, row) = (VersionLog::default(), [1; 900]);
            log.set_limit(bytes_max);
            for (until, (table, len)) in (1..).zip(&writes) {
                log.append(*table, &record(until, &row[..*len]));
                prop_assert!(log.bytes() <= bytes_max);
            }
            for table in 0..3 {
                let (at, mut position) = (log.complete_from(table), LogPosition::default());
                let all = (1..).zip(&writes).filter(|(until, of)| of.0 == table && *until > at.0);
                let expected = all.map(|(until, (_, len))| record(until, &row[..*len]));
                let found = std::iter::from_fn(|| log.next(table, at, &mut position));
                prop_assert!(found.filter(|record| record.period.end > at).eq(expected));
            }
        }
    }

    #[test]
    fn busy_table_does_not_evict_the_records_of_a_quiet_one() {
        let mut log = VersionLog::default();
        log.set_limit(10_000);
        log.append(1, &record(1, b"quiet"));
        (2..10_000).for_each(|until| log.append(2, &record(until, b"busy")));
        assert_eq!(log.complete_from(1), Timestamp(0));
        assert!(log.complete_from(2) > Timestamp(9_000));
        log.expire(Timestamp(10_000));
        assert_eq!(log.bytes(), 0);
    }
}
