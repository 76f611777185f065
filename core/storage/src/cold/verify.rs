//! Complete reads and consistency checks of cold tables, for tests and the simulator. They read the
//! [`Archive`](basalt_lsm::Archive) instead of the disk, and panic if there is none.

use std::collections::BTreeMap;

use basalt_base::{BucketId, TableId, Timestamp};
use basalt_lsm::{Access, Cursor, ScanOptions, Tree};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::files::{TableFiles, index_value, split_row_key};
use super::read::ColdReader;
use crate::ordered_map::ALL_KEYS;
use crate::store::Store;
use crate::table::Table;
use crate::version::AsOf;

/// The most runs that compaction leaves in a tree, apart from the young ones. It suffices for any
/// table that fits on a disk.
const LEVELS_MAX: usize = 10;

impl Store {
    /// Calls `visit` with the primary key and the newest version of each row that a table of either
    /// engine has in `bucket`, in key order.
    pub fn audit_rows(
        &self,
        table: TableId,
        bucket: BucketId,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) {
        if let Some(Ok(reader)) = self.cold_reader(table, Timestamp::MAX, Access::Audit) {
            return reader.audit_bucket(bucket, visit);
        }
        for (key, seen) in self.scan(table, bucket, ALL_KEYS, Timestamp::MAX) {
            if let Some(row) = seen.row {
                visit(key.to_key().as_slice(), row);
            }
        }
    }
}

impl Table {
    /// Returns the sum of the hashes of a cold table's rows in `bucket`, or `None` for a table in
    /// memory. Intents count if `commit` gives their position.
    pub(crate) fn cold_digest(&self, bucket: BucketId, commit: Option<AsOf>) -> Option<u64> {
        let reader = ColdReader::current(self, self.cold.as_deref()?, commit, Access::Audit);
        let mut sum = 0_u64;
        reader.audit_bucket(bucket, &mut |key, row| {
            sum = sum.wrapping_add(xxh3_64_with_seed(row, xxh3_64_with_seed(key, bucket.0.into())));
        });
        Some(sum)
    }

    /// Verifies that the row counts and the index trees of a cold table match its tree of rows.
    pub(crate) fn check_files(&self) -> Result<(), String> {
        let mut all = self.cold.iter().flat_map(|cold| cold.all_files());
        all.try_for_each(|files| self.check_trees(files))
    }

    fn check_trees(&self, files: &TableFiles) -> Result<(), String> {
        if files.trees().any(|tree| tree.run_count() - tree.young_runs() > LEVELS_MAX) {
            return Err("a tree has too many levels".into());
        }
        let rows = contents(&files.rows);
        let mut counts = BTreeMap::new();
        rows.keys().for_each(|key| *counts.entry(split_row_key(key).0).or_default() += 1);
        if counts != *files.counts {
            return Err(format!("the files have {counts:?} rows instead of {:?}", files.counts));
        }
        for index in self.all_indexes() {
            let name = &index.def().name;
            let stored = files.index(index.def().id).ok_or(format!("index {name} has no tree"))?;
            let covered = rows.iter().filter(|(key, _)| stored.covers(key));
            let expected = covered.flat_map(|(key, row)| {
                let (bucket, key) = split_row_key(key);
                let value = index_value(bucket, key);
                index.keys_of(self.layout(), row, key).map(move |key| (key, value.to_vec()))
            });
            let (found, expected) = (contents(&stored.tree), BTreeMap::from_iter(expected));
            if found != expected {
                let [extra, missing] = [(&found, &expected), (&expected, &found)].map(|(a, b)| {
                    Vec::from_iter(a.iter().filter(|(key, value)| b.get(*key) != Some(value)))
                });
                return Err(format!(
                    "the files of index {name} do not match those of the rows: of {} entries, {} \
                     are missing, and there are {} others, such as {:02x?}",
                    expected.len(),
                    missing.len(),
                    extra.len(),
                    extra.first().or(missing.first()),
                ));
            }
        }
        Ok(())
    }
}

fn contents(tree: &Tree) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let (mut cursor, mut all) =
        (Cursor::new(tree, ScanOptions::all(Access::Audit, 1)), BTreeMap::new());
    while let Some(entry) = cursor.peek().expect("the archive has every block") {
        all.extend(entry.value.map(|value| (entry.key.to_vec(), value.to_vec())));
        cursor.step();
    }
    all
}
