//! Consistency checks of a store, for tests and the simulator.
//!
//! These functions visit every version of every row, so they only suit small stores.

use std::collections::BTreeMap;

use basalt_base::{BucketId, TableId, Timestamp};

use super::secondary::SecondaryIndex;
use super::store::Store;
use super::table::Table;
use crate::key_directory::KeyDirectory;
use crate::mvcc_tree::MvccTree;
use crate::ordered_map::ALL_KEYS;

/// A bucket and its rows.
type BucketRows<'a> = (BucketId, &'a MvccTree);

impl Store {
    /// Verifies that the index entries correspond exactly to the row versions and that the byte
    /// count is accurate. Returns a description of the first inconsistency.
    ///
    /// # Panics
    /// If the structure of a B+tree or of a version chain is corrupt.
    pub fn check(&self) -> Result<(), String> {
        for table in self.each_table() {
            self.check_table(table)
                .map_err(|reason| format!("table {}: {reason}", table.def().name))?;
        }
        let (counted, actual) = (self.bytes(), self.recount_bytes());
        if counted == actual {
            return Ok(());
        }
        Err(format!("{counted} bytes are accounted for, but {actual} are in use"))
    }

    /// Recomputes the store's size in bytes from scratch.
    pub(super) fn recount_bytes(&self) -> u64 {
        let rows =
            |table: &Table| self.rows(table).map(|(_, tree)| tree.recount_bytes()).sum::<u64>();
        let tables = self.each_table().map(|table| rows(table) + index_bytes(table)).sum::<u64>();
        tables + self.recount_queued() + self.pending_free_bytes() + self.changes.memory()
    }

    /// Returns the bytes needed for the newest version of each row and for the indexes. Anything
    /// beyond that is superseded, rolled back, deleted or dropped data awaiting garbage collection.
    pub fn needed_bytes(&self) -> u64 {
        let rows = |(_, tree): BucketRows<'_>| {
            let deletes = tree.range(ALL_KEYS).filter(|(_, chain)| chain.newest.row.is_none());
            tree.bytes() - tree.older_bytes() - deletes.count() as u64
        };
        let rows = |table: &Table| -> u64 {
            // A cold table needs its tombstones and replaced rows until they are flushed.
            let all = |(_, tree): BucketRows<'_>| tree.bytes();
            match table.cold {
                Some(_) => table.buckets().map(all).sum(),
                None => table.buckets().map(rows).sum(),
            }
        };
        self.each_table().map(|table| rows(table) + index_bytes(table)).sum()
    }

    /// Describes the data retained beyond the newest row versions, for diagnosing leaks.
    pub fn describe_surplus(&self) -> String {
        let (mut old, mut deleted, mut intents) = (0, 0, 0);
        let trees = self.each_table().flat_map(Table::buckets);
        for (_, chain) in trees.flat_map(|(_, tree)| tree.range(ALL_KEYS)) {
            old += chain.versions().count() - 1;
            deleted += usize::from(chain.newest.row.is_none());
            intents += usize::from(chain.newest.is_intent());
        }
        let (queued, dropped) = (self.queued_bytes, self.pending_free_bytes());
        format!(
            "{old} old versions, {deleted} deleted rows and {intents} intents, {queued} bytes in queues, {dropped} bytes of \
             dropped data"
        )
    }

    /// Returns a table's buckets, including dropped buckets that its indexes still reference.
    fn rows<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = BucketRows<'a>> {
        let id: TableId = table.def().id;
        table.buckets().chain(self.dropped_bucket_rows(id).map(|rows| (rows.bucket, &*rows.tree)))
    }

    fn check_table(&self, table: &Table) -> Result<(), String> {
        self.rows(table).for_each(|(_, tree)| tree.check());
        let newest = self.rows(table).flat_map(|(_, tree)| tree.range(ALL_KEYS));
        let newest = newest.flat_map(|(_, chain)| chain.versions());
        let newest = newest.filter(|version| !version.is_intent()).map(|version| version.ts).max();
        if newest.unwrap_or(Timestamp(0)) > table.newest_write() {
            return Err(format!("a version is newer than {}", table.newest_write()));
        }
        table.check_files()?;
        if table.cold.is_some() && !table.has_valid_digests() {
            return Err("rows have changed without a write".into());
        }
        for index in indexes(table) {
            self.check_index(table, index)
                .map_err(|reason| format!("index {}: {reason}", index.def().name))?;
        }
        table.directory().map_or(Ok(()), |directory| self.check_directory(table, directory))
    }

    fn check_directory(&self, table: &Table, directory: &KeyDirectory) -> Result<(), String> {
        let detached = self.dropped_bucket_rows(table.def().id);
        let detached = detached.map(|rows| (rows.bucket, &*rows.tree, &rows.indexes.directory));
        let stored = table.buckets().map(|(bucket, tree)| (bucket, tree, &directory.progress));
        let mut expected = BTreeMap::new();
        for (bucket, tree, progress) in stored.chain(detached) {
            let keys = tree.range(ALL_KEYS).map(|(key, _)| key.to_key());
            for key in keys.filter(|key| progress.covers(bucket, key.as_slice())) {
                expected.entry(key).or_insert((bucket, 0)).1 += 1;
            }
        }
        let listed = directory.entries.all_entries().into_iter();
        if listed.map(|(key, entry)| (key, (entry.bucket, entry.versions))).eq(expected) {
            return Ok(());
        }
        Err("the key directory does not match the rows".into())
    }

    fn check_index(&self, table: &Table, index: &SecondaryIndex) -> Result<(), String> {
        let building = table.backfill().filter(|b| std::ptr::eq(b.index(), index));
        let mut expected: BTreeMap<Vec<u8>, (BucketId, u32)> = BTreeMap::new();
        let mut documents = BTreeMap::<_, u32>::new();
        let attached = table.buckets().map(|(bucket, tree)| (bucket, tree, None));
        let detached = self.dropped_bucket_rows(table.def().id);
        let detached = detached.map(|rows| (rows.bucket, &*rows.tree, Some(&rows.indexes)));
        for (bucket, tree, referencing) in attached.chain(detached) {
            for (key, chain) in tree.range(ALL_KEYS) {
                let key = key.to_key();
                let key = key.as_slice();
                let is_indexed = match referencing {
                    Some(indexes) => indexes.covers(index.def().id, key),
                    None => building.is_none_or(|b| b.covers(bucket, key)),
                };
                if !is_indexed {
                    continue;
                }
                for row in chain.versions().filter_map(|version| version.row) {
                    if index.excludes(table.layout(), row) {
                        continue;
                    }
                    if let Some(digest) = index.digest_of(table.layout(), row, None, key) {
                        let versions = documents.entry(digest).or_insert(0);
                        *versions += 1;
                        if *versions > 1 {
                            continue;
                        }
                    }
                    let index_keys = index.keys_of(table.layout(), row, key);
                    if index.def().is_tree() && index_keys.len() == 0 {
                        return Err(format!("row {key:02x?} is corrupt"));
                    }
                    index_keys.for_each(|key| expected.entry(key).or_insert((bucket, 0)).1 += 1);
                }
            }
        }
        if documents != *index.documents() {
            return Err("the counts of large documents do not match the rows".into());
        }
        for (key, entry) in index.all_entries() {
            let found = expected.remove(key.as_slice());
            if found != Some((entry.bucket, entry.versions)) {
                return Err(format!("entry {key:?} is {entry:?}, but the rows imply {found:?}"));
            }
        }
        match expected.first_key_value() {
            Some((key, versions)) => Err(format!("{key:02x?} of {versions:?} is missing")),
            None => Ok(()),
        }
    }
}

fn indexes(table: &Table) -> impl Iterator<Item = &SecondaryIndex> {
    table.indexes().iter().chain(table.backfill().map(|building| building.index()))
}

/// Recomputes the bytes of a table's indexes and key directory.
fn index_bytes(table: &Table) -> u64 {
    let directory = table.directory().map(|directory| directory.entries.recount_bytes());
    indexes(table).map(SecondaryIndex::recount_bytes).chain(directory).sum()
}
