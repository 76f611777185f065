//! Copies of scanned rows without the large values that the statement does not use.

use basalt_base::{BucketId, SqlResult};
use basalt_plan::physical::TableScan;
use basalt_types::RowParts;
use basalt_types::row::parts::LARGE_VALUE_BYTES;
use bytes::Bytes;

use crate::ExecContext;
use crate::vectorized::{RowCopies, ScannedRows};

/// Returns a copy of the stored `row` without the large values that `plan` does not use, or `None`
/// if it has none. The scan of a statement's target abbreviates its carried values instead.
#[inline]
fn narrow_row(plan: &TableScan, row: &[u8], context: &ExecContext<'_>) -> Option<Vec<u8>> {
    if row.len() <= LARGE_VALUE_BYTES {
        return None;
    }
    let carried = context.carried.filter(|_| !context.reader.is_remote());
    if let Some(abbreviated) = carried.and_then(|carried| carried.abbreviate_scanned(plan, row)) {
        return Some(abbreviated);
    }
    let used = plan.columns_used();
    let kept = |column, value: &[u8]| if used.contains(column) { value.len() } else { 0 };
    RowParts::Whole(row).shortened(&plan.layout, |column| used.contains(column), kept)
}

/// Returns [narrowed](narrow_row) copies of `rows`, or `None` if that would not halve their size.
pub(super) fn narrow_rows<'s>(
    plan: &TableScan,
    rows: &[&[u8]],
    context: &ExecContext<'_>,
) -> Option<ScannedRows<'s>> {
    let narrowed: Vec<_> = rows.iter().map(|row| narrow_row(plan, row, context)).collect();
    let copies = narrowed.iter().zip(rows).map(|(copy, row)| copy.as_deref().unwrap_or(row));
    let whole_bytes: usize = rows.iter().map(|row| row.len()).sum();
    let is_worthwhile = 2 * copies.clone().map(<[u8]>::len).sum::<usize>() <= whole_bytes;
    is_worthwhile.then(|| RowCopies::of(copies).into())
}

/// Returns the row of the table of `plan` with the primary key `key`. Only the columns that `plan`
/// uses can be read from it.
#[inline]
pub fn get_used_columns(
    plan: &TableScan,
    bucket: BucketId,
    key: &[u8],
    context: &ExecContext<'_>,
) -> SqlResult<Option<Bytes>> {
    let copy = |row: &[u8]| {
        narrow_row(plan, row, context).map_or_else(|| Bytes::copy_from_slice(row), Bytes::from)
    };
    context.reader.get_with(&plan.table, bucket, key, &copy)
}
