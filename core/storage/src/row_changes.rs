//! Comparison of row versions: the columns and unique keys that a write changes.

use std::cell::OnceCell;

use basalt_base::{BucketId, TableId, Timestamp};
use basalt_types::{RowBytes, RowRef, RowWrite};

use crate::store::Store;

/// The effect of replacing a row version on the table's unique indexes.
#[derive(Debug, Default)]
pub struct UniqueKeyChanges {
    /// The [unique keys](crate::secondary::SecondaryIndex::unique_key) that only the new version
    /// has. Keys of global indexes are omitted, because their entries are rows with locks of their
    /// own.
    pub added: Vec<Vec<u8>>,
    /// Whether the row loses a key that a foreign key could reference. Partial and expression
    /// indexes have no such keys.
    pub removes_referenced: bool,
}

impl Store {
    /// Returns a view of the encoded `row` of `table`, or `None` if the table does not exist or the
    /// row is malformed.
    pub fn decode_row<'a>(&'a self, table: TableId, row: &'a [u8]) -> Option<RowRef<'a>> {
        RowRef::new(self.tables.get(&table)?.layout(), row).ok()
    }

    /// Returns whether two versions of a row differ in existence or in a column for which
    /// `is_compared` holds. `None` stands for an absent row. A malformed row differs from all.
    pub fn rows_differ(
        &self,
        table: TableId,
        versions: [Option<&[u8]>; 2],
        is_compared: impl Fn(usize) -> bool,
    ) -> bool {
        let [Some(old), Some(new)] = versions else { return versions != [None, None] };
        let (Some(old), Some(new)) = (self.decode_row(table, old), self.decode_row(table, new))
        else {
            return true;
        };
        (0..old.len()).filter(|column| is_compared(*column)).any(|column| {
            !matches!((old.raw(column), new.raw(column)), (Ok(old), Ok(new)) if old == new)
        })
    }

    /// Returns the committed versions of a row that are later than `at`, newest first, with `None`
    /// for a delete. May include one version that is visible at `at`.
    pub fn rows_after(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> impl Iterator<Item = Option<&[u8]>> {
        let commit = self.commit_of_intents();
        let later = self.versions(table, bucket, key).rev().take_while(move |row| row.ts > at);
        later.filter(move |row| row.commit_position(commit).is_some()).map(|version| version.row)
    }

    /// Compares the unique keys of the row version `new` with those of the version that `old`
    /// returns. `old` is called only if the table has a unique index.
    pub fn unique_key_changes<'a>(
        &self,
        table: TableId,
        old: impl FnOnce() -> Option<&'a [u8]>,
        new: &[u8],
    ) -> UniqueKeyChanges {
        let mut changes = UniqueKeyChanges::default();
        let Some(table) = self.tables.get(&table) else { return changes };
        let mut unique = table.indexes().iter().filter(|index| index.def().unique).peekable();
        let old = unique.peek().and_then(|_| old());
        for index in unique {
            let old_key = old.and_then(|row| index.unique_key(table.layout(), row));
            let new_key = index.unique_key(table.layout(), new);
            if old_key != new_key {
                // Index expressions and predicates are stored in hidden columns.
                let mut columns = index.def().columns.iter().map(|key| usize::from(key.column));
                let is_plain = columns.all(|column| !table.def().columns[column].hidden);
                changes.removes_referenced |= old_key.is_some() && is_plain;
                let is_local = table.def().global_index(index.def().id).is_none();
                changes.added.extend(new_key.filter(|_| is_local));
            }
        }
        changes
    }

    /// Compares the unique keys of the row version `new` of `write` with those of the newest
    /// committed version. If that is a cold row that is not cached, assumes that all keys change.
    #[inline]
    pub fn unique_key_changes_of(&self, write: &RowWrite, new: &RowBytes) -> UniqueKeyChanges {
        let indexes = self.tables.get(&write.table).map_or(&[][..], |table| table.indexes());
        match indexes.iter().any(|index| index.def().unique) {
            true => self.compare_unique_keys(write, new),
            false => UniqueKeyChanges::default(),
        }
    }

    fn compare_unique_keys(&self, write: &RowWrite, new: &RowBytes) -> UniqueKeyChanges {
        let RowWrite { table, bucket, ref key, .. } = *write;
        let keys = self.tables.get(&table).and_then(|of| new.parts().keys_only(of.layout()));
        let (old, new) = (OnceCell::new(), keys.as_deref().unwrap_or_else(|| &new[..]));
        let read = || old.get_or_init(|| self.cached_row(table, bucket, key, Timestamp::MAX));
        let mut changes = self.unique_key_changes(table, || read().as_ref().ok()?.as_deref(), new);
        changes.removes_referenced |= old.get().is_some_and(Result::is_err);
        changes
    }
}
