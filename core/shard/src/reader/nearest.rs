//! Scans of vector indexes, which return rows in the order of a lower bound of their distances.
//!
//! One call reads the codes of one chunk of the entries, and returns the page of rows with the least
//! bounds after those of the previous page. An entry does not change while a statement can see its
//! row, so the pages neither repeat nor miss a row, whatever is written between them.
//!
//! Any new vector could be the nearest, so the read set gets the whole index.

use std::cmp::Ordering;

use basalt_base::{BucketId, IndexId, SqlResult};
use basalt_exec::nearest::{VectorPosition, VectorSearch, decode, encode};
use basalt_exec::storage_reader::BATCH_BYTES;
use basalt_exec::{ScanPosition, ScanRequest, ScanSink};
use basalt_plan::layout_of;
use basalt_storage::posting_lists::{Posting, PostingLists};
use basalt_types::RowRef;
use basalt_types::extension::vector::elements;
use basalt_types::inverted::{InvertedColumn, code_term, split_code};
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
}

/// The candidates with the least bounds in a part of a chunk.
struct Page<'a> {
    candidates: Vec<Candidate<'a>>,
    capacity: usize,
    /// The bound above which an entry cannot be part of the page.
    limit: f32,
}

impl Page<'_> {
    /// Sorts the candidates and drops those that exceed the capacity.
    fn trim(&mut self) {
        self.candidates.sort_by(|a, b| a.compare(b.bound, b.posting.primary_key));
        self.candidates.truncate(self.capacity);
        if let Some(last) = self.candidates.get(self.capacity - 1) {
            self.limit = last.bound;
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
    /// Implements [`Reader::scan`](basalt_exec::Reader::scan), except that the size of the page limits
    /// the rows. `position` is unchanged after an error.
    pub fn run(
        &self,
        position: &mut ScanPosition,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let (search, mut at) =
            (decode::<VectorSearch>(&self.request.range.start)?, VectorPosition::of(position)?);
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

    /// Fills `page` from the current chunk of `lists`, and returns the bytes of the entries that it has
    /// read. For the first page, it also determines the end of the chunk.
    fn fill<'a>(
        &self,
        page: &mut Page<'a>,
        lists: &'a PostingLists,
        estimator: &Estimator,
        at: &mut VectorPosition,
    ) -> usize {
        let only = self.request.source.bucket().filter(|_| !self.request.table.is_global());
        let is_small = basalt_runtime::buggify!("vector search: a chunk is small");
        let budget = match at.last {
            Some(_) => usize::MAX,
            None if is_small => 200,
            None => CHUNK_BYTES,
        };
        let (last, last_bound) = (at.last.as_deref(), f32::from_bits(at.last_bound));
        let (term, mut bytes, mut rest) = (code_term(), 0, None);
        let mut cursor = lists.cursor(&term);
        cursor.seek(&at.start);
        while let Some(posting) = cursor.advance() {
            if bytes >= budget || at.end.as_deref().is_some_and(|end| posting.primary_key >= end) {
                rest = Some(Bytes::copy_from_slice(posting.primary_key));
                break;
            }
            bytes += posting.primary_key.len();
            if only.is_some_and(|only| only != posting.bucket) {
                continue;
            }
            let bound = estimator.bound(split_code(posting.primary_key).0, page.limit);
            let candidate = Candidate { bound, posting };
            if bound <= page.limit
                && last.is_none_or(|last| candidate.compare(last_bound, last).is_gt())
            {
                page.candidates.push(candidate);
                if page.candidates.len() >= 2 * page.capacity {
                    page.trim();
                }
            }
        }
        page.trim();
        if at.last.is_none() {
            at.end = rest;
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
        let own_code = split_code(&terms[0][code_term().len()..]).0;
        Ok((own_code == code).then_some(row))
    }

    /// Adds the whole index to the read set.
    fn record(&self) {
        let Some(own) = self.reader.overlay.filter(|_| !self.request.skips_validation) else {
            return;
        };
        let (table, term) = (self.request.table, code_term());
        let columns = self.reader.columns_with_index(table, self.index);
        let source = ReadSource { table: table.id, index: Some(self.index), columns };
        own.reads.borrow_mut().add_range(source, &term, prefix_end(&term).as_deref());
    }
}
