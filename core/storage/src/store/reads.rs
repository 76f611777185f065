//! Reads of the rows in memory: lookups and scans at a timestamp, and the writes since one.

use basalt_base::{BucketId, IndexId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_types::byte_arena::ByteArena;
use basalt_types::{RowParts, RowWrite, SharedRow};

use super::{Store, WrittenKey};
use crate::btree::LOOKUPS_MAX;
use crate::dropped_buckets::KeyPosition;
use crate::inline_key::KeyRef;
use crate::intents::{Intents, LargeWrite};
use crate::mvcc_tree::{MvccTree, VersionChain};
use crate::ordered_map::KeyRange;
use crate::scan::BucketScan;
use crate::table::{EntryScan, Fetch, IndexHit, Table, VisibleVersion, visible_version};
use crate::version::{AsOf, VersionRef};

impl Store {
    /// Looks up the row with the primary key `key` and returns the version that is visible at the
    /// timestamp `at`. The result has no row if the key was deleted or written only later, and is
    /// `None` if the key has no versions at all.
    pub fn get(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> Option<VisibleVersion<'_>> {
        Some(visible_version(
            self.in_memory(table)?.chain(bucket, key)?,
            AsOf::ts(at),
            self.commit_of_intents(),
        ))
    }

    /// Returns the rows with the primary key `key` that were committed after the timestamp `after`
    /// and no later than `until`, newest first. A pin at `after` keeps them all.
    pub fn rows_between(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        after: Timestamp,
        until: Timestamp,
    ) -> Vec<&[u8]> {
        let chain = self.in_memory(table).and_then(|table| table.chain(bucket, key));
        let Some(chain) = chain else { return Vec::new() };
        let commit = self.commit_of_intents();
        let versions = chain.versions().rev();
        let committed = versions.filter_map(|of| Some((of.commit_position(commit)?.ts, of.row)));
        let recent = committed.take_while(|(ts, _)| *ts > after);
        recent.filter_map(|(ts, row)| row.filter(|_| ts <= until)).collect()
    }

    /// Returns the result of [`Store::get`] for each of `keys`, which are given with their buckets.
    /// For more than a few keys, this is faster than one lookup after another.
    pub fn get_many(
        &self,
        table: TableId,
        keys: &[(BucketId, &[u8])],
        at: Timestamp,
    ) -> Vec<Option<VisibleVersion<'_>>> {
        let mut found = vec![None; keys.len()];
        let Some(table) = self.in_memory(table) else { return found };
        let commit = self.commit_of_intents();
        for (keys, found) in keys.chunks(LOOKUPS_MAX).zip(found.chunks_mut(LOOKUPS_MAX)) {
            let lookups = keys.iter().map(|(bucket, key)| (table.bucket(*bucket), *key));
            MvccTree::get_many(&lookups.collect::<Vec<_>>(), |position, chain| {
                found[position] = Some(visible_version(chain, AsOf::ts(at), commit));
            });
        }
        found
    }

    /// Like [`Store::is_written_after`], for a snapshot `at` that is pinned. The cost does not
    /// depend on the number of writes since then.
    pub fn is_written_after_pin(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> bool {
        let large = self.commit_of_intents().or(self.large_writes.back().map(|write| write.commit));
        if large.is_none_or(|commit| commit.ts <= at)
            && !self.recent_writes.may_have_write_after(table, key, at)
        {
            return false;
        }
        self.work.add(WorkKind::Validate, 1);
        self.is_written_after(table, bucket, key, at)
    }

    /// Returns whether the newest committed version of a key that is in memory is later than `at`.
    pub fn is_written_after(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> bool {
        self.last_commit(table, bucket, key).is_some_and(|commit| commit.ts > at)
    }

    /// Returns the commit position of the newest committed version of a key that is in memory. That
    /// can be an intent of a large transaction that has committed but is not resolved yet.
    #[inline]
    pub fn last_commit(&self, table: TableId, bucket: BucketId, key: &[u8]) -> Option<AsOf> {
        let commit = self.commit_of_intents();
        self.chain(table, bucket, key)?.headers().rev().find_map(|of| of.commit_position(commit))
    }

    /// Returns all versions of a key, oldest first.
    pub fn versions(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> impl DoubleEndedIterator<Item = VersionRef<'_>> + use<'_> {
        self.chain(table, bucket, key).into_iter().flat_map(VersionChain::versions)
    }

    /// Like [`Store::versions`], but the rows only tell whether they exist, and are never copied.
    pub fn version_headers(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> impl DoubleEndedIterator<Item = VersionRef<'_>> + use<'_> {
        self.chain(table, bucket, key).into_iter().flat_map(VersionChain::headers)
    }

    /// Returns the row of the newest version of a key whose [header](Store::version_headers) is
    /// `wanted`, without copying a shared row. Returns `None` for a tombstone too.
    pub fn row_parts(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        wanted: impl Fn(VersionRef<'_>) -> bool,
    ) -> Option<RowParts<'_>> {
        let tree = self.tables.get(&table)?.bucket(bucket)?;
        match tree.shared_row(key, &wanted) {
            Some(row) => Some(RowParts::Shared(row)),
            None => tree.get(key)?.headers().rfind(|of| wanted(*of))?.row.map(RowParts::Whole),
        }
    }

    /// Returns the row that [`Store::get`] finds in memory, if it is shared.
    pub fn get_shared(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> Option<&SharedRow> {
        let (at, commit) = (AsOf::ts(at), self.commit_of_intents());
        let is_visible = |version: VersionRef<'_>| {
            version.commit_position(commit).is_some_and(|written| at.includes(written))
        };
        self.row_parts(table, bucket, key, is_visible)?.shared()
    }

    /// Returns the keys written after `at`, once per write. Large transactions that wrote to no
    /// `wanted` table may be omitted. The result is complete only if `at` has been pinned
    /// continuously, and not for a table that [was flushed since](Store::is_flushed_after).
    pub fn written_after(
        &self,
        at: Timestamp,
        wanted: impl Fn(TableId) -> bool,
    ) -> impl Iterator<Item = (TableId, BucketId, &[u8])> {
        let is_newer = move |written_key: &&WrittenKey| written_key.ts > at;
        let newer = self.superseded.iter().rev().take_while(is_newer);
        let newer = newer.chain(self.superseded_cold.iter().rev().take_while(is_newer));
        let committed = |intents: &&Intents| intents.commit().is_some_and(|commit| commit.ts > at);
        let intents = self.intents.iter().filter(committed);
        let intents =
            intents.flat_map(|intents| intents.keys.iter().chain(intents.resolved.iter()));
        let is_relevant = |write: &&LargeWrite| {
            write.commit.ts > at && write.tables.iter().any(|table| wanted(*table))
        };
        let large: Vec<&LargeWrite> = self.large_writes.iter().filter(is_relevant).collect();
        let large = large.into_iter().flat_map(|write| write.keys.iter());
        let all = newer.chain(intents.collect::<Vec<_>>()).chain(large);
        let all = all.inspect(|_| self.work.add(WorkKind::Validate, 1));
        all.map(|written_key| (written_key.table, written_key.bucket, written_key.key.as_slice()))
    }

    /// Returns the keys under which `index` lists the row with the primary key `key`, for the
    /// version visible at `at` and for all later committed versions. Returns nothing if the index
    /// does not exist. For a cold table, a version that is only on disk is omitted.
    pub fn index_keys_since(
        &self,
        table: TableId,
        index: IndexId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> impl Iterator<Item = Vec<u8>> {
        let found = self.tables.get(&table).and_then(|table| Some((table, table.index(index)?)));
        let versions: Vec<VersionRef<'_>> = self.versions(table, bucket, key).collect();
        let seen = versions.iter().rposition(|version| version.ts <= at);
        let commit = self.commit_of_intents();
        found.into_iter().flat_map(move |(table, index)| {
            let since = versions[seen.unwrap_or(0)..].iter();
            let written = since.filter(|version| version.commit_position(commit).is_some());
            let rows = written.filter_map(|version| version.row);
            let keys = rows.flat_map(|row| index.keys_of(table.layout(), row, key));
            keys.collect::<Vec<Vec<u8>>>()
        })
    }

    /// Returns the keys that a row would have in an index, which are none if the index does not
    /// exist or excludes the row.
    pub fn index_keys(
        &self,
        table: TableId,
        index: IndexId,
        row: &[u8],
        primary_key: &[u8],
    ) -> impl Iterator<Item = Vec<u8>> + use<> {
        let found = self.tables.get(&table).and_then(|table| Some((table, table.index(index)?)));
        let keys = found.map(|(table, index)| index.keys_of(table.layout(), row, primary_key));
        keys.into_iter().flatten()
    }

    /// Returns the approximate number of row writes after the timestamp `at` that the store still
    /// tracks, apart from the small writes to cold tables, which a flush frees.
    pub fn writes_after(&self, at: Timestamp) -> usize {
        let large = self.large_writes.iter().filter(|write| write.commit.ts > at);
        let large: usize = large.map(|write| write.keys.len()).sum();
        large + self.superseded.len()
            - self.superseded.partition_point(|written_key| written_key.ts <= at)
    }

    /// Returns the newest version of every key as a write, including deletes.
    pub fn writes(&self) -> impl Iterator<Item = RowWrite> {
        self.writes_from(TableId(0), KeyPosition::START)
    }

    /// Returns one page of the store's contents as writes: the newest versions of up to `limit`
    /// keys, including deletes. `after` is the last write of the previous page, or `None` for the
    /// first page.
    pub fn next_writes(&self, after: Option<&RowWrite>, limit: usize) -> Vec<RowWrite> {
        let start = (TableId(0), KeyPosition::START);
        let (table, from) = after.map_or(start, |write| {
            (write.table, KeyPosition { bucket: write.bucket, after: Some(&write.key[..]) })
        });
        // Unlike `collect`, this runs the nested iterators as plain nested loops.
        let mut page = Vec::new();
        self.writes_from(table, from).take(limit).for_each(|write| page.push(write));
        page
    }

    fn writes_from(&self, table: TableId, from: KeyPosition<'_>) -> impl Iterator<Item = RowWrite> {
        let rows = self.rows_from(table, from).inspect(|_| self.work.add(WorkKind::Scan, 1));
        let mut arena = ByteArena::default();
        rows.map(move |(table, bucket, key, chain)| RowWrite {
            table,
            bucket,
            key: arena.concat(key.parts()),
            row: chain.newest.row.map(|row| arena.copy(row).into()),
        })
    }

    /// Scans a key range of one bucket at `at`. Keys that are deleted or only written later are
    /// included, with `row` set to `None`.
    pub fn scan(
        &self,
        table: TableId,
        bucket: BucketId,
        range: KeyRange<'_>,
        at: Timestamp,
    ) -> BucketScan<'_> {
        let tree = self.in_memory(table).and_then(|t| t.bucket(bucket));
        let rows = tree.map(|tree| tree.range(range)).unwrap_or_default();
        BucketScan { rows, at, commit: self.commit_of_intents(), committed: self.committed_bound() }
    }

    /// Returns a log index up to which all versions are committed. It is the maximum if possible,
    /// because the upper bound of a leaf or tree may stem from a rolled-back entry.
    fn committed_bound(&self) -> LogIndex {
        if self.committed >= self.applied { LogIndex(u64::MAX) } else { self.committed }
    }

    /// Returns the options for scanning an index or the key directory of `table` at `at`.
    pub(super) fn entry_scan(&self, table: TableId, at: Timestamp, fetch: Fetch) -> EntryScan {
        let has_dropped_rows = self.has_dropped_buckets();
        let may_skip =
            fetch == Fetch::ForVisibility && !has_dropped_rows && !self.has_intents_in(table);
        // An uncommitted version is fetched, because the reader's reply must wait for its log
        // entry.
        let unfetched_until = may_skip.then(|| AsOf { ts: at, log_index: self.committed_bound() });
        let (at, commit) = (AsOf::ts(at), self.commit_of_intents());
        EntryScan { at, commit, has_dropped_rows, unfetched_until }
    }

    /// Returns the table's buckets in use, in ascending order from `first`.
    pub fn buckets_from(&self, table: TableId, first: BucketId) -> impl Iterator<Item = BucketId> {
        let table = self.tables.get(&table).into_iter();
        table.flat_map(move |table| table.used_buckets_from(first))
    }

    /// Scans the primary key range `range` in each bucket of `table` in turn, and returns each key
    /// with its bucket and the version visible at `at`. Keys are ordered only within a bucket. Keys
    /// that are deleted or only written later have `row` set to `None`.
    pub fn scan_buckets<'a>(
        &'a self,
        table: TableId,
        range: KeyRange<'a>,
        at: Timestamp,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'a>, VisibleVersion<'a>)> + use<'a> {
        let buckets = self.in_memory(table).into_iter().flat_map(Table::buckets);
        let commit = self.commit_of_intents();
        buckets.flat_map(move |(bucket, tree)| {
            let see =
                move |(key, chain)| (bucket, key, visible_version(chain, AsOf::ts(at), commit));
            tree.range(range).map(see)
        })
    }

    /// Scans a secondary index in key order. Entries whose `seen.row` is `None` do not match at
    /// `at`, but are returned so that the caller can track the versions it observed.
    pub fn index_scan<'a>(
        &'a self,
        table: TableId,
        index: IndexId,
        range: KeyRange<'_>,
        at: Timestamp,
        fetch: Fetch,
    ) -> impl DoubleEndedIterator<Item = IndexHit<'a>> + use<'a> {
        let found = self.in_memory(table).and_then(|table| Some((table, table.index(index)?)));
        let scan = self.entry_scan(table, at, fetch);
        let hits = found.map(|(table, index)| table.index_scan(index, range, scan));
        hits.into_iter().flatten()
    }

    /// Fails with SQLSTATE `40001` if garbage collection may have removed versions visible at `at`.
    pub fn check_readable(&self, at: Timestamp) -> SqlResult<()> {
        if at >= self.readable_from {
            return Ok(());
        }
        Err(SqlError::new(SqlState::SerializationFailure, "snapshot too old")
            .with_detail(
                "Row versions that the transaction needs have been removed by garbage collection.",
            )
            .with_hint("Retry the transaction."))
    }

    /// Returns the table `id` for a read that assumes that all rows are in memory.
    #[inline]
    pub(crate) fn in_memory(&self, id: TableId) -> Option<&Table> {
        let table = self.tables.get(&id)?;
        assert!(table.cold.is_none(), "cold table {id} is read without its files");
        Some(table)
    }

    pub(super) fn chain(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> Option<VersionChain<'_>> {
        self.tables.get(&table)?.chain(bucket, key)
    }
}
