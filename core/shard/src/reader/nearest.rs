//! Scans of vector indexes, which return rows in the order of a lower bound of their distances.
//!
//! One call reads the codes of one chunk of the entries, and returns the page of rows with the
//! least bounds after those of the previous page. An entry does not change while a statement can
//! see its row, so the pages neither repeat nor miss a row, whatever is written between them.
//!
//! Any new vector could be the nearest, so the read set gets the whole index.

use std::cmp::Ordering;

use basalt_base::{BucketId, IndexId, SqlResult};
use basalt_exec::operators::nearest::{VectorPosition, VectorSearch, decode, encode};
use basalt_exec::storage_reader::BATCH_BYTES;
use basalt_exec::{ScanPosition, ScanRequest, ScanSink};
use basalt_plan::layout_of;
use basalt_storage::posting_lists::{Posting, PostingCursor, PostingLists};
use basalt_types::RowRef;
use basalt_types::extension::vector::elements;
use basalt_types::inverted::{CODE_TERM, InvertedColumn, split_code};
use basalt_types::memcomparable::prefix_end;
use basalt_types::schema::ColumnIndex;
use basalt_vector::code::{Estimator, Metric};
use bytes::Bytes;

use super::StoreReader;
use crate::replica::ShardReplica;
use crate::txn::ReadSource;

/// The size of the entries of a chunk in bytes. Reading them takes about a millisecond.
const CHUNK_BYTES: usize = 6 << 20;
/// The number of bytes of entries that cost as much as one row of a sequential scan.
const ENTRY_BYTES_PER_ROW: usize = 512;

/// An entry and the bound of its distance. The `primary_key` of its posting starts with the code.
struct Candidate<'a> {
    bound: f32,
    posting: Posting<'a>,
}

impl Candidate<'_> {
    fn compare(&self, bound: f32, entry: &[u8]) -> Ordering {
        self.bound.total_cmp(&bound).then_with(|| self.posting.primary_key.cmp(entry))
    }

    fn order(&self, other: &Self) -> Ordering {
        self.compare(other.bound, other.posting.primary_key)
    }
}

/// The candidates with the least bounds in a part of a chunk.
struct Page<'a> {
    candidates: Vec<Candidate<'a>>,
    capacity: usize,
    /// The bound above which an entry cannot be part of the page.
    limit: f32,
}

impl Page<'_> {
    /// Drops the candidates that exceed the capacity.
    fn trim(&mut self) {
        if self.candidates.len() >= self.capacity {
            let (_, last, _) =
                self.candidates.select_nth_unstable_by(self.capacity - 1, Candidate::order);
            self.limit = last.bound;
            self.candidates.truncate(self.capacity);
        }
    }
}

/// The entries of one chunk, each with its code.
struct Chunk<'a, 'e> {
    cursor: PostingCursor<'a>,
    /// The only bucket to search, if there is one.
    bucket: Option<BucketId>,
    /// The size of the entries that have been read, and the size at which the chunk ends.
    bytes: usize,
    bytes_max: usize,
    /// The entry at which the chunk ends, if an earlier page has determined it.
    end: Option<&'e [u8]>,
    /// The first entry after the chunk, once it has been reached.
    following: Option<&'a [u8]>,
}

impl<'a> Iterator for Chunk<'a, '_> {
    type Item = (&'a [u8], Posting<'a>);

    // This is the innermost loop of a search.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let posting = self.cursor.advance()?;
            let entry = posting.primary_key;
            if self.bytes >= self.bytes_max || self.end.is_some_and(|end| entry >= end) {
                self.following = Some(entry);
                return None;
            }
            self.bytes += entry.len();
            if self.bucket.is_none_or(|only| only == posting.bucket) {
                return Some((split_code(entry).0, posting));
            }
        }
    }
}

/// The inputs of one `scan` call.
pub(super) struct VectorScan<'s, 'r> {
    pub reader: &'s StoreReader<'s>,
    pub shard: &'s ShardReplica,
    pub request: &'r ScanRequest<'r>,
    pub index: IndexId,
    /// The indexed column and its position in the table.
    pub column: (ColumnIndex, InvertedColumn),
    pub metric: Metric,
}

impl<'s> VectorScan<'s, '_> {
    /// Implements [`Reader::scan`](basalt_exec::Reader::scan), except that the size of the page
    /// limits the rows. `position` is unchanged after an error.
    pub fn run(
        &self,
        position: &mut ScanPosition,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let (search, mut at) =
            (decode::<VectorSearch>(&self.request.range.start)?, VectorPosition::of(position)?);
        if self.reader.reads_files(self.request.table.id) {
            at.is_incomplete = true;
            position.after = Some((BucketId(0), encode(&at)));
            return Ok(1);
        }
        let estimator = Estimator::new(self.metric, &elements(self.column.1.ty, &search.vector));
        let limit = estimator.rank(f64::from_bits(search.cutoff));
        let mut page =
            Page { candidates: Vec::new(), capacity: search.page_rows.max(1) as usize, limit };
        let own_writes = self.reader.own_store(self.request.table.id);
        let store = if at.reads_own_writes { own_writes } else { Some(&self.shard.store) };
        let lists = store.and_then(|store| store.posting_lists(self.request.table.id, self.index));
        let has_more = at.last.is_none() || f32::from_bits(at.last_bound) <= limit;
        let scanned_bytes = match lists {
            Some(lists) if has_more => self.fill(&mut page, lists, &estimator, &mut at),
            _ => 0,
        };
        let (mut is_chunk_done, mut bytes) = (page.candidates.len() < page.capacity, 0);
        let mut last = None;
        for candidate in &page.candidates {
            if bytes >= 4 * BATCH_BYTES {
                is_chunk_done = false;
                break;
            }
            if let Some(row) = self.row(candidate.posting, at.reads_own_writes)? {
                rows.add(row);
                bytes += row.len();
            }
            last = Some(candidate);
        }
        if let Some(last) = last.filter(|_| !is_chunk_done) {
            at.last = Some(Bytes::copy_from_slice(last.posting.primary_key));
            at.last_bound = last.bound.to_bits();
        } else {
            let is_source_done = at.end.is_none();
            position.done = is_source_done && (at.reads_own_writes || own_writes.is_none());
            at = VectorPosition {
                reads_own_writes: at.reads_own_writes || is_source_done,
                finished_chunks: at.finished_chunks + 1,
                start: at.end.unwrap_or_default(),
                ..VectorPosition::default()
            };
        }
        position.after = Some((BucketId(0), encode(&at)));
        self.record();
        Ok(1 + scanned_bytes / ENTRY_BYTES_PER_ROW)
    }

    /// Fills `page` from the current chunk of `lists`, and returns the bytes of the entries that it
    /// has read. For the first page, it also determines the end of the chunk.
    fn fill<'a>(
        &self,
        page: &mut Page<'a>,
        lists: &'a PostingLists,
        estimator: &Estimator,
        at: &mut VectorPosition,
    ) -> usize {
        let bucket = self.request.source.bucket().filter(|_| !self.request.table.is_global());
        let is_small = basalt_runtime::buggify!("vector search: a chunk is small");
        let bytes_max = match at.last {
            Some(_) => usize::MAX,
            None if is_small => 200,
            None => CHUNK_BYTES,
        };
        let (last, last_bound) = (at.last.as_deref(), f32::from_bits(at.last_bound));
        let (mut cursor, end) = (lists.cursor(CODE_TERM), at.end.as_deref());
        cursor.seek(&at.start);
        let mut chunk = Chunk { cursor, bucket, bytes: 0, bytes_max, end, following: None };
        while let Some((bound, posting)) = estimator.next_within(&mut chunk, page.limit) {
            let candidate = Candidate { bound, posting };
            if last.is_none_or(|last| candidate.compare(last_bound, last).is_gt()) {
                page.candidates.push(candidate);
                if page.candidates.len() >= 2 * page.capacity {
                    page.trim();
                }
            }
        }
        page.trim();
        page.candidates.sort_unstable_by(Candidate::order);
        let Chunk { bytes, following, .. } = chunk;
        if at.last.is_none() {
            at.end = following.map(Bytes::copy_from_slice);
        }
        bytes
    }

    /// Returns the row that the statement sees, if `entry` belongs to that version. A row that the
    /// transaction has written is returned only for an entry that `is_own`.
    fn row(&self, entry: Posting<'_>, is_own: bool) -> SqlResult<Option<&'s [u8]>> {
        let (table, bucket, (code, key)) =
            (self.request.table, entry.bucket, split_code(entry.primary_key));
        let (store, at) = (&self.shard.store, self.reader.snapshot_ts);
        let written = self.reader.overlay.and_then(|own| own.row(table.id, bucket, key));
        let row = match written {
            _ if written.is_some() != is_own || !self.shard.ledger.owns(bucket) => None,
            Some(row) => row,
            None => store
                .get(table.id, bucket, key, at)
                .and_then(|found| self.reader.observe_row(&found)),
        };
        let Some(row) = row else { return Ok(None) };
        if !is_own && store.has_entries_of_one_version(table.id, bucket, key) {
            return Ok(Some(row));
        }
        basalt_runtime::sometimes!("vector search: a row has the entries of several versions");
        let ((position, column), layout, mut terms) = (self.column, layout_of(table), Vec::new());
        column.add_terms(&RowRef::new(&layout, row)?.datum(usize::from(position))?, &mut terms);
        let own_code = split_code(&terms[0][CODE_TERM.len()..]).0;
        Ok((own_code == code).then_some(row))
    }

    /// Adds the whole index to the read set.
    fn record(&self) {
        let Some(own) = self.reader.overlay.filter(|_| !self.request.skips_validation) else {
            return;
        };
        let table = self.request.table;
        let columns = self.reader.columns_with_index(table, self.index);
        let source = ReadSource { table: table.id, index: Some(self.index), columns };
        own.reads.borrow_mut().add_range(source, CODE_TERM, prefix_end(CODE_TERM).as_deref());
    }
}
