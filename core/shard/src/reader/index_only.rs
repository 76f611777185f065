//! Index-only scans, which build rows from the keys of an index or a key directory.
//!
//! Storage decides for each entry whether its row must be fetched to determine its visibility. The
//! scan records the same key ranges and columns either way, so validation does not depend on that.

use basalt_base::{SqlError, SqlResult};
use basalt_exec::{ScanPosition, ScanRequest, ScanSink, ScanSource};
use basalt_storage::inline_key::Key;
use basalt_types::key_decoder::KeyDecoder;

use crate::replica::ShardReplica;

/// The builder of the rows that one batch of a scan does not fetch.
pub(super) struct IndexOnlyRows {
    decoder: KeyDecoder,
    count: usize,
    /// The first error in decoding a key.
    error: Option<SqlError>,
}

impl IndexOnlyRows {
    /// Returns a builder if `position` allows an index-only scan, and the keys cover its columns.
    pub fn new(request: &ScanRequest<'_>, position: &ScanPosition) -> Option<IndexOnlyRows> {
        let (table, needed) = (request.table, position.index_only?);
        let indexed = match request.source {
            ScanSource::Index(id) | ScanSource::IndexInBucket(id, _) => {
                table.indexes.iter().find(|index| index.id == id)?.stored_columns(table)
            }
            ScanSource::KeyOrder => Default::default(),
            ScanSource::AllBuckets | ScanSource::Bucket(_) => return None,
        };
        let decoder = KeyDecoder::new(table, &indexed, |at| needed.contains(at))?;
        Some(IndexOnlyRows { decoder, count: 0, error: None })
    }

    /// Returns whether the rows of keys with a floating-point zero must be fetched.
    pub fn has_floats(&self) -> bool {
        self.decoder.has_floats()
    }

    /// Adds the row of the entry `key` to `rows`, and returns its size in bytes.
    pub fn add(&mut self, key: impl Into<Key>, rows: &mut dyn ScanSink<'_>) -> usize {
        self.count += 1;
        if let Some(count) = rows.counter() {
            *count += 1;
            return 0;
        }
        match self.decoder.row_of(key.into().as_slice()) {
            Ok(row) => {
                rows.add_copy(row);
                row.len()
            }
            Err(error) => {
                self.error.get_or_insert(error);
                0
            }
        }
    }

    /// Counts the rows in the statistics of `shard`. Fails if a key was invalid.
    pub fn finish(self, shard: &ShardReplica, request: &ScanRequest<'_>) -> SqlResult<()> {
        if self.count > 0 {
            basalt_runtime::sometimes!("statement: rows are built from index keys");
            shard.load.count_unfetched(request, self.count);
        }
        self.error.map_or(Ok(()), Err)
    }
}
