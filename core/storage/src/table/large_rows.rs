//! Writes of rows whose versions [share](SharedRow) their large values. The write buffer of a cold
//! table has no such rows.

use std::borrow::Cow;

use basalt_base::BucketId;
use basalt_types::row::shared::SHARED_VALUE_BYTES;
use basalt_types::{RowBytes, RowParts, RowWrite, SharedRow};

use super::{Table, is_large, unindex_row};
use crate::version::{AsOf, Version, VersionRef};

/// The size in bytes of the values that the simulator sometimes shares.
const EAGER_VALUE_BYTES: usize = 4;

/// Keys with one version each.
type Rows<'r, 'k, 'v> = Cow<'r, [(&'k [u8], VersionRef<'v>)]>;

impl Table {
    /// Like [`Table::put`], for `write` at the position `written`.
    #[inline(always)]
    pub(crate) fn put_write(&mut self, written: AsOf, write: &RowWrite) -> bool {
        let (AsOf { ts, log_index }, bucket, key) = (written, write.bucket, &write.key[..]);
        if let Some(RowBytes::Shared(row)) = &write.row
            && self.newest_shared(bucket, key).is_some_and(|newest| row.can_take_margins(newest))
            && self.follows_all_versions(bucket, key, written)
        {
            basalt_runtime::sometimes!("storage: a version shares the values of its predecessor");
            return self.put_shared(bucket, key, written, SharedRow::clone(row));
        }
        self.put(bucket, key, VersionRef { ts, log_index, row: write.row.as_deref() })
    }

    fn newest_shared(&self, bucket: BucketId, key: &[u8]) -> Option<&SharedRow> {
        self.bucket(bucket)?.shared_row(key, |_| true)
    }

    fn follows_all_versions(&self, bucket: BucketId, key: &[u8], written: AsOf) -> bool {
        let rank = (written.ts, written.log_index);
        self.chain(bucket, key).is_none_or(|chain| chain.newest.rank() < rank)
    }

    /// Returns the row of a new `version` of `key` as a shared one, if it should be stored so.
    #[inline(always)]
    pub(super) fn shared_copy(
        &self,
        bucket: BucketId,
        key: &[u8],
        version: VersionRef<'_>,
    ) -> Option<SharedRow> {
        let is_eager = basalt_runtime::buggify!("storage: small values are shared");
        let row = version.row.filter(|_| is_eager || is_large(version))?;
        if !self.follows_all_versions(bucket, key, version.position()) {
            return None;
        }
        let bytes_min = if is_eager { EAGER_VALUE_BYTES } else { SHARED_VALUE_BYTES };
        self.share(row, bytes_min, self.newest_shared(bucket, key))
    }

    /// Returns `row` with its values of at least `bytes_min` bytes shared, if it has any. Uses the
    /// allocation of the `previous` version if that has the same values.
    fn share(
        &self,
        row: &[u8],
        bytes_min: usize,
        previous: Option<&SharedRow>,
    ) -> Option<SharedRow> {
        let values = RowParts::Whole(row).span_of_values(&self.layout, bytes_min);
        let values = values.filter(|_| self.cold.is_none())?;
        if let Some(previous) = previous.filter(|of| of.values() == &row[values.clone()]) {
            let rest = [&row[..values.start], &row[values.end..]].concat();
            let next = previous.with_rest(rest.into(), values.start);
            if next.can_take_margins(previous) {
                return Some(next);
            }
        }
        Some(SharedRow::new(row, values))
    }

    /// Like [`Table::put`], with the requirements of [`MvccTree::put_shared`].
    ///
    /// [`MvccTree::put_shared`]: crate::mvcc_tree::MvccTree::put_shared
    pub(super) fn put_shared(
        &mut self,
        bucket: BucketId,
        key: &[u8],
        written: AsOf,
        row: SharedRow,
    ) -> bool {
        self.digests.get_mut().mark_changed(bucket);
        let tree = self.buckets.get_or_insert(bucket);
        let (keys, before) = (tree.len(), tree.bytes());
        tree.put_shared(key, written, row);
        let is_new = tree.len() > keys;
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        // Only now can the row be read without a copy.
        let row = tree.shared_row(key, |_| true).expect("the row was just stored");
        let backfill = self.backfill.as_mut().filter(|backfill| backfill.covers(bucket, key));
        for index in self.indexes.iter_mut().chain(backfill.map(|backfill| &mut backfill.index)) {
            index.add_row(&self.layout, row.whole(), Some(row), bucket, key);
        }
        if is_new {
            self.list_key(bucket, key);
        }
        let may_insert = is_new || self.has_tombstones && !self.follows_row(bucket, key);
        self.record_write(VersionRef::placeholder(written), may_insert);
        !is_new
    }

    /// Removes the index references of a shared version that was `removed` from its tree.
    pub(super) fn unindex_shared(&mut self, bucket: BucketId, key: &[u8], mut removed: Version) {
        let tree = self.buckets.get_mut(bucket).expect("the version was in a tree");
        let backfill = self.backfill.as_mut().filter(|backfill| backfill.covers(bucket, key));
        let indexes = self.indexes.iter_mut().chain(backfill.map(|backfill| &mut backfill.index));
        let layout = &self.layout;
        tree.visit_removed(key, &mut removed, |version| {
            let row = version.shared_row().expect("the version is shared");
            for index in indexes {
                unindex_row(index, layout, row.whole(), Some(row), key);
            }
        });
    }

    /// Returns `rows` with a placeholder for each row that should be shared, and those rows.
    pub(super) fn without_large_rows<'r, 'k, 'v>(
        &self,
        rows: &'r [(&'k [u8], VersionRef<'v>)],
    ) -> (Rows<'r, 'k, 'v>, Vec<(&'k [u8], SharedRow)>) {
        let (mut others, mut shared) = (Cow::Borrowed(rows), Vec::new());
        for (at, (key, version)) in rows.iter().enumerate() {
            let large = version.row.filter(|_| is_large(*version));
            if let Some(row) = large.and_then(|row| self.share(row, SHARED_VALUE_BYTES, None)) {
                others.to_mut()[at].1 = VersionRef::placeholder(version.position());
                shared.push((*key, row));
            }
        }
        (others, shared)
    }
}
