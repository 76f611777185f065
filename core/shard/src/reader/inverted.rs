//! Scans of inverted indexes, for tables of either engine.
//!
//! The index only proposes primary keys. Each is then looked up like any other key, which takes
//! care of visibility and of the transaction's own writes. The start of the scan's range holds the
//! encoded [`TermSearch`], and its position holds the primary key from which it continues.
//!
//! The read set gets the entries of enough terms that no row can start or stop to match without
//! having one of them, which prevents phantoms.

use std::cell::OnceCell;
use std::sync::Arc;

use basalt_base::{BucketId, IndexId, SqlError, SqlResult, Timestamp};
use basalt_exec::storage_reader::BATCH_BYTES;
use basalt_exec::{ScanPosition, ScanRequest, ScanSink};
use basalt_plan::layout_of;
use basalt_storage::Store;
use basalt_storage::cold::{ColdError, ColdWait};
use basalt_storage::inline_key::Key;
use basalt_storage::term_search::{Candidates, PostingSource, find_candidates};
use basalt_types::inverted::{InvertedColumn, TermQuery, TermSearch};
use basalt_types::memcomparable::prefix_end;
use basalt_types::schema::ColumnIndex;
use basalt_types::{RowLayout, RowRef};
use bytes::Bytes;

use super::StoreReader;
use super::nearest::VectorScan;
use crate::replica::ShardReplica;
use crate::txn::ReadSource;

/// The cost of a batch of a cold table, in rows. Its missing rows are read from disk concurrently.
const COLD_BATCH_ROWS: usize = 64;

/// The number of bytes of the rows that a batch tests for an exact search, beyond which it ends. A
/// test may have to parse the row's document.
const TESTED_BYTES_MAX: usize = 32 << 10;

/// The inputs of one `scan` call.
struct InvertedScan<'s, 'r> {
    pub reader: &'s StoreReader<'s>,
    pub shard: &'s ShardReplica,
    pub request: &'r ScanRequest<'r>,
    pub index: IndexId,
    search: TermSearch,
    /// It is built when the first row is tested.
    definition: OnceCell<IndexDefinition>,
}

/// The layout of a table, and the columns of its index with their positions.
type IndexDefinition = (Arc<RowLayout>, Vec<(ColumnIndex, InvertedColumn)>);

impl StoreReader<'_> {
    /// Continues a scan whose source is an inverted index.
    pub(super) fn scan_inverted<'s>(
        &'s self,
        shard: &'s ShardReplica,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let index = request.inverted_index().expect("the source is an inverted index");
        let def = request.table.indexes.iter().find(|def| def.id == index);
        if let Some(&[column]) = def.map(|def| def.inverted_columns(request.table)).as_deref()
            && let Some(metric) = column.1.class.metric()
        {
            let scan = VectorScan { reader: self, shard, request, index, column, metric };
            return scan.run(position, rows);
        }
        let (search, definition) = (TermSearch::decode(&request.range.start)?, OnceCell::new());
        InvertedScan { reader: self, shard, request, index, search, definition }
            .run(position, limit, rows)
    }
}

impl<'s> InvertedScan<'s, '_> {
    /// Implements [`Reader::scan`](basalt_exec::Reader::scan). `position` is unchanged after an
    /// error.
    pub fn run(
        &self,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let query = &self.search.query;
        let is_cold = self.reader.reads_files(self.request.table.id);
        let limit = if is_cold { limit.min(COLD_BATCH_ROWS) } else { limit };
        let start = position.after.as_ref().map_or(&[][..], |(_, key)| key);
        let found = find_candidates(query, &self.sources()?, start, limit);
        let Candidates { rows: mut keys, mut rest, cost, is_widened } =
            found.map_err(|wait| self.wait(wait))?;
        let only = self.request.source.bucket().filter(|_| !self.request.table.is_global());
        keys.retain(|(bucket, _)| {
            only.is_none_or(|only| only == *bucket) && self.shard.ledger.owns(*bucket)
        });
        let mut tested = 0;
        if !is_cold {
            let mut bytes = 0;
            for (bucket, key) in &keys {
                if bytes >= BATCH_BYTES || tested >= TESTED_BYTES_MAX {
                    rest = Some(key.as_slice().to_vec());
                    break;
                }
                let Some(row) = self.row(*bucket, key) else { continue };
                let is_certain =
                    !self.search.is_exact || !is_widened && self.has_current_entries(*bucket, key);
                if is_certain || self.selects(row, &mut tested)? {
                    rows.add(row);
                    bytes += row.len();
                }
            }
        } else if let Some(missing) = self.add_cold_rows(&keys, rows, &mut tested)? {
            rest = Some(missing.as_slice().to_vec());
        }
        self.record(query);
        position.done = rest.is_none();
        position.after = rest.map(|key| (BucketId(0), key));
        Ok(if tested >= TESTED_BYTES_MAX { limit } else { cost })
    }

    /// Returns whether the only index entries of a row in memory are those of its visible version.
    fn has_current_entries(&self, bucket: BucketId, key: &Key) -> bool {
        let (table, key) = (self.request.table.id, key.as_slice());
        self.shard.store.has_entries_of_one_version(table, bucket, key)
            && self
                .own_writes()
                .is_none_or(|own| own.get(table, bucket, key, Timestamp::MAX).is_none())
    }

    /// Returns whether the query selects `row`, and adds the size of the row to `tested`.
    fn selects(&self, row: &[u8], tested: &mut usize) -> SqlResult<bool> {
        basalt_runtime::sometimes!("search: an exact search tests a candidate");
        let table = self.request.table;
        let (layout, columns) = self.definition.get_or_init(|| {
            let index = table.indexes.iter().filter(|index| index.id == self.index);
            (layout_of(table), index.flat_map(|index| index.inverted_columns(table)).collect())
        });
        *tested += row.len();
        self.search.query.selects_row(columns, RowRef::new(layout, row)?)
    }

    fn wait(&self, wait: ColdWait) -> SqlError {
        self.reader.fail(ColdError::Wait(wait))
    }

    fn own_writes(&self) -> Option<&'s Store> {
        self.reader.own_store(self.request.table.id)
    }

    /// Returns the places that have entries for the rows that the statement can see.
    fn sources(&self) -> SqlResult<Vec<PostingSource<'s>>> {
        let (store, table) = (&self.shard.store, self.request.table.id);
        let in_memory = |store: &'s Store| {
            let lists = store.posting_lists(table, self.index);
            lists.filter(|lists| !lists.is_empty()).map(PostingSource::Memory)
        };
        let mut sources = match store.is_cold(table) {
            true => {
                let cold = self.reader.cold_reader(store, table)?;
                cold.posting_sources(self.index).map_err(|error| self.reader.fail(error))?
            }
            false => Vec::from_iter(in_memory(store)),
        };
        if let Some(own) = self.own_writes() {
            let spilled = own.spilled_index(table, self.index).map_err(|wait| self.wait(wait))?;
            sources.extend(in_memory(own).into_iter().chain(spilled.map(PostingSource::Files)));
        }
        Ok(sources)
    }

    /// Returns the transaction's buffered write to a row, which is `Some(None)` for a delete.
    fn own_row(&self, bucket: BucketId, key: &Key) -> Option<Option<&'s [u8]>> {
        self.reader.overlay?.row(self.request.table.id, bucket, key.as_slice())
    }

    /// Returns the visible version of a row in memory.
    fn row(&self, bucket: BucketId, key: &Key) -> Option<&'s [u8]> {
        self.own_row(bucket, key).unwrap_or_else(|| {
            let (table, at) = (self.request.table.id, self.reader.snapshot_ts);
            self.reader.observe_row(&self.shard.store.get(table, bucket, key.as_slice(), at)?)
        })
    }

    fn cold_row(&self, bucket: BucketId, key: &Key) -> SqlResult<Result<Option<Bytes>, ColdWait>> {
        if let Some(own) = self.own_row(bucket, key) {
            return Ok(Ok(own.map(Bytes::copy_from_slice)));
        }
        let (store, table) = (&self.shard.store, self.request.table.id);
        self.reader.or_wait(self.reader.get_cold(store, table, bucket, key.as_slice()))
    }

    /// Adds the rows with `keys` up to the first that is on disk, and returns the key of that one.
    /// If it is the very first, asks to wait for all missing rows instead. Also stops once `tested`
    /// has reached its limit.
    fn add_cold_rows<'k>(
        &self,
        keys: &'k [(BucketId, Key)],
        rows: &mut dyn ScanSink<'s>,
        tested: &mut usize,
    ) -> SqlResult<Option<&'k Key>> {
        for (at, (bucket, key)) in keys.iter().enumerate() {
            if *tested >= TESTED_BYTES_MAX {
                return Ok(Some(key));
            }
            match self.cold_row(*bucket, key)? {
                Ok(None) => {}
                Ok(Some(row)) => {
                    if !self.search.is_exact || self.selects(&row, tested)? {
                        rows.add_shared(&row);
                    }
                    self.record_row(*bucket, key);
                }
                Err(_) if at > 0 => return Ok(Some(key)),
                Err(mut wait) => {
                    for (bucket, key) in &keys[1..] {
                        self.cold_row(*bucket, key)?.err().into_iter().for_each(|w| wait.absorb(w));
                    }
                    return Err(self.wait(wait));
                }
            }
        }
        Ok(None)
    }

    /// Adds a found row of a cold table to the read set. Validation might otherwise not know that
    /// the version on disk had one of the recorded terms.
    fn record_row(&self, bucket: BucketId, key: &Key) {
        if let Some(own) = self.reader.overlay.filter(|_| !self.request.skips_validation) {
            let table = self.request.table;
            let columns = self.reader.columns_with_index(table, self.index);
            own.reads.borrow_mut().add_key(table.id, bucket, key.as_slice(), columns);
        }
    }

    /// Adds the rarest terms that cover `query` to the read set.
    fn record(&self, query: &TermQuery) {
        let is_recorded = !self.request.skips_validation;
        let Some(own) = self.reader.overlay.filter(|_| is_recorded) else { return };
        let table = self.request.table;
        let columns = self.reader.columns_with_index(table, self.index);
        let source = ReadSource { table: table.id, index: Some(self.index), columns };
        let lists = self.shard.store.posting_lists(table.id, self.index);
        for prefix in query.cover(&|prefix| lists.map_or(0, |lists| lists.frequency(prefix))) {
            own.reads.borrow_mut().add_range(source, prefix, prefix_end(prefix).as_deref());
        }
    }
}
