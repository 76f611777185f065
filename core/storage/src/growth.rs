//! Estimates of the memory by which writes change their tables, once the rows that they replace
//! have been freed.

use basalt_base::BucketId;
use basalt_types::RowWrite;

use crate::store::Store;
use crate::table::Table;

/// The typical overhead of a row in a tree, in bytes.
const ROW_BYTES: usize = 16;
/// The typical overhead of an entry in a secondary index or a key directory, in bytes.
const ENTRY_BYTES: usize = 8;
/// One in this number of the writes in a log entry is compared with the row that it replaces.
const SAMPLE_INTERVAL: usize = 16;

/// The growth of a table, extrapolated from a sample of its writes in proportion to their size.
/// Deletes are sampled separately, because their size says nothing about the memory that they free.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GrowthEstimate {
    /// The deletes, and the other writes.
    strata: [Stratum; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Stratum {
    writes: usize,
    bytes: u64,
    sampled_bytes: u64,
    sampled_growth: i64,
}

fn size_of_write(key: &[u8], row: Option<&[u8]>) -> u64 {
    (ROW_BYTES + key.len() + row.map_or(0, <[u8]>::len)) as u64
}

impl GrowthEstimate {
    /// Returns whether the next write, of `row`, belongs to a sample of one in `interval` writes.
    pub fn is_sampled(&self, row: Option<&[u8]>, interval: usize) -> bool {
        self.strata[usize::from(row.is_some())].writes.is_multiple_of(interval)
    }

    /// Counts the write of `row` to `key`, whether or not it belongs to the sample.
    pub fn add(&mut self, key: &[u8], row: Option<&[u8]>) {
        let stratum = &mut self.strata[usize::from(row.is_some())];
        stratum.writes += 1;
        stratum.bytes += size_of_write(key, row);
    }

    /// Adds a write that replaces the row `old` of `table` with `new` to the sample.
    pub fn sample(&mut self, table: &Table, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let bytes = |row: Option<&[u8]>| row.map_or(0, |row| table.memory_of_row(key, row));
        let stratum = &mut self.strata[usize::from(new.is_some())];
        stratum.sampled_bytes += size_of_write(key, new);
        stratum.sampled_growth += bytes(new) as i64 - bytes(old) as i64;
    }

    /// Returns the growth in bytes, which is negative if the table shrinks.
    pub fn growth(&self) -> i64 {
        let extrapolate = |stratum: &Stratum| {
            let scaled = i128::from(stratum.sampled_growth) * i128::from(stratum.bytes);
            (scaled / i128::from(stratum.sampled_bytes.max(1))) as i64
        };
        self.strata.iter().map(extrapolate).sum()
    }
}

impl Table {
    /// Returns the newest version of the row with the primary key `key`, unless that is a delete.
    pub(crate) fn newest_row(&self, bucket: BucketId, key: &[u8]) -> Option<&[u8]> {
        self.chain(bucket, key)?.newest.row
    }

    /// Estimates the bytes that `row` takes together with its index entries.
    fn memory_of_row(&self, key: &[u8], row: &[u8]) -> u64 {
        let is_listed = self.directory().is_some_and(|directory| !directory.entries.is_empty());
        let mut bytes = if is_listed { ENTRY_BYTES + key.len() } else { 0 };
        for index in self.indexes() {
            let entries = index.keys_of(self.layout(), row, key);
            bytes += match index.def().is_tree() {
                true => entries.map(|entry| ENTRY_BYTES + entry.len()).sum::<usize>(),
                false => entries.len() * key.len(),
            };
        }
        size_of_write(key, Some(row)) + bytes as u64
    }
}

impl Store {
    /// Estimates the bytes by which `writes`, at most one per row, change the tables in memory.
    pub fn growth_of(&self, writes: &[RowWrite]) -> i64 {
        let of_table = |writes: &[RowWrite]| {
            let table = self.tables.get(&writes[0].table).filter(|table| table.cold.is_none())?;
            let mut estimate = GrowthEstimate::default();
            for RowWrite { bucket, key, row, .. } in writes {
                if estimate.is_sampled(row.as_deref(), SAMPLE_INTERVAL) {
                    estimate.sample(table, key, table.newest_row(*bucket, key), row.as_deref());
                }
                estimate.add(key, row.as_deref());
            }
            Some(estimate.growth())
        };
        writes.chunk_by(|a, b| a.table == b.table).filter_map(of_table).sum()
    }
}
