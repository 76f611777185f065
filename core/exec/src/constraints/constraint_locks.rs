//! The locks that keep the result of a statement's constraint checks true until it commits.
//!
//! A transaction at READ COMMITTED is not validated at commit, so writers at every isolation level
//! protect their checks with locks:
//!
//! | check | lock | held on |
//! |---|---|---|
//! | the parent row exists | `FOR KEY SHARE` on that row | the row's replica set |
//! | no row has this unique value | the lock of the write that adds the value, or its entry in a global index | that write's replica set |
//! | no row references this removed key | the lock of the write that removes it | the parent's replica set |
//!
//! In the last case, another transaction may have added a child between the statement's snapshot
//! and its lock. The statement therefore also lists the removed key, so that each replica set can
//! search the rows written since the snapshot for it.

use std::collections::BTreeSet;

use basalt_base::{BucketId, SqlResult, TableId};
use basalt_plan::is_hashable;
use basalt_types::Datum;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::key_encoding::hash_key;

/// The pseudo-bucket of a unique value. The key is the index ID followed by the indexed values.
pub const UNIQUE_VALUES: BucketId = BucketId(u16::MAX);
/// The pseudo-bucket of a removed parent key, in the referencing table. The key comes from
/// [`reference`] or [`any_reference`].
pub const REMOVED_KEYS: BucketId = BucketId(u16::MAX - 1);

/// A parent row, or a key in one of the pseudo-buckets.
pub type ConstraintLock = (TableId, BucketId, Vec<u8>);

/// The constraint locks of a statement. All transactions acquire them in this order.
pub type ConstraintLocks = BTreeSet<ConstraintLock>;

/// Returns whether `bucket` is one of the pseudo-buckets, which no replica set owns.
pub fn is_pseudo_bucket(bucket: BucketId) -> bool {
    bucket == UNIQUE_VALUES || bucket == REMOVED_KEYS
}

/// Returns the entry for a removed key, which had `values` in the `referenced` columns of `parent`
/// and is referenced by the `columns` of `child`.
pub(crate) fn removed_key(
    child: &TableDef,
    columns: &[ColumnIndex],
    parent: &TableDef,
    referenced: &[ColumnIndex],
    values: &[Datum],
) -> SqlResult<ConstraintLock> {
    let mut key = any_reference(columns);
    let ty = |table: &TableDef, column: &ColumnIndex| table.columns[usize::from(*column)].ty;
    let mut pairs = columns.iter().zip(referenced);
    // Without a common encoding, every new reference has to count as one to this key.
    if pairs.all(|(own, other)| is_hashable(ty(child, own), ty(parent, other))) {
        for (column, value) in referenced.iter().zip(values) {
            hash_key(ty(parent, column), value, &mut key)?;
        }
    }
    Ok((child.id, REMOVED_KEYS, key))
}

/// Returns the key that matches every row with a reference in `columns`.
pub fn any_reference(columns: &[ColumnIndex]) -> Vec<u8> {
    let count = columns.len() as ColumnIndex;
    std::iter::once(&count).chain(columns).flat_map(|number| number.to_be_bytes()).collect()
}

/// Returns the key that a row of `child` references through `columns`, or `None` if one of them is
/// NULL. `value` returns the row's value in a column.
pub fn reference(
    child: &TableDef,
    columns: &[ColumnIndex],
    value: impl Fn(usize) -> SqlResult<Datum>,
) -> SqlResult<Option<Vec<u8>>> {
    let mut key = any_reference(columns);
    for column in columns.iter().map(|column| usize::from(*column)) {
        if !hash_key(child.columns[column].ty, &value(column)?, &mut key)? {
            return Ok(None);
        }
    }
    Ok(Some(key))
}
