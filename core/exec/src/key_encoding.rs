//! Key encoding for primary keys, index ranges and hash tables.

use basalt_base::limits::KEY_BYTES_MAX;
use basalt_base::{BucketId, SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_types::bucket::BucketHasher;
use basalt_types::memcomparable::{self, columns_end, prefix_end};
use basalt_types::schema::{ColumnIndex, Distribution, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, SqlType};

use crate::storage_reader::KeyRange;

/// The first byte of the encoding of every non-NULL value.
const NOT_NULL: u8 = 0x01;

/// The result of coercing a value to the type of a key column.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyCoercion {
    Exact(Datum),
    /// The value is smaller than every value of the type.
    Below,
    /// The value is larger than every value of the type.
    Above,
    /// The value is NULL, which matches no key.
    Null,
}

/// Converts `value` to the type `ty` of the key column that it is compared with, or reports that it
/// is NULL or outside the type's range. Only integers are converted, between widths. Other values
/// are returned unchanged.
pub fn coerce_key(value: Datum, ty: SqlType) -> KeyCoercion {
    let number = match value {
        Datum::Null => return KeyCoercion::Null,
        Datum::Int2(v) => i64::from(v),
        Datum::Int4(v) => i64::from(v),
        Datum::Int8(v) => v,
        other => return KeyCoercion::Exact(other),
    };
    let outside = |number: i64| if number < 0 { KeyCoercion::Below } else { KeyCoercion::Above };
    match ty {
        SqlType::Int2 => i16::try_from(number)
            .map_or_else(|_| outside(number), |v| KeyCoercion::Exact(Datum::Int2(v))),
        SqlType::Int4 => i32::try_from(number)
            .map_or_else(|_| outside(number), |v| KeyCoercion::Exact(Datum::Int4(v))),
        _ => KeyCoercion::Exact(Datum::Int8(number)),
    }
}

/// Encodes the primary key of a row. Fails with 54000 if it is too long.
pub fn primary_key(table: &TableDef, row: &[Datum]) -> SqlResult<Vec<u8>> {
    primary_key_by(table, |column| &row[usize::from(column)])
}

/// Like [`primary_key`], for the row in which each column has this `value`.
pub fn primary_key_by<'v>(
    table: &TableDef,
    value: impl Fn(ColumnIndex) -> &'v Datum,
) -> SqlResult<Vec<u8>> {
    // The capacity suffices for a UUID, which is the type of a hidden key, and its marker byte.
    let mut key = Vec::with_capacity(24 * table.primary_key.len());
    encode_primary_key(table, value, &mut key)?;
    Ok(key)
}

/// Like [`primary_key_by`], but encodes the key into `key`, which must be empty.
#[inline(always)]
pub fn encode_primary_key<'v>(
    table: &TableDef,
    value: impl Fn(ColumnIndex) -> &'v Datum,
    key: &mut Vec<u8>,
) -> SqlResult<()> {
    for column in &table.primary_key {
        let ty = table.columns[usize::from(*column)].ty;
        memcomparable::encode(ty, value(*column), KeyOrder::ASCENDING, key)?;
    }
    check_length(key)
}

/// Fails with 54000 if an encoded key exceeds the maximum length.
pub fn check_length(key: &[u8]) -> SqlResult<()> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("index row size {} exceeds the maximum of {KEY_BYTES_MAX} bytes", key.len());
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
}

/// Replaces the contents of `encoded` with a [literal](basalt_plan::physical::is_literal_key)
/// primary `key` of `table`, and returns the row's bucket. Returns `None` if no row can match,
/// because a value is NULL or out of range for its column.
pub fn locate(
    table: &TableDef,
    key: &[Expr],
    params: &[Datum],
    encoded: &mut Vec<u8>,
) -> SqlResult<Option<BucketId>> {
    let value_at = |position: usize| match &key[position] {
        Expr::Constant { value, .. } => Some(value),
        Expr::Param { index, .. } => params.get(*index),
        _ => None,
    };
    encoded.clear();
    for (position, column) in table.primary_key.iter().enumerate() {
        let ty = table.columns[usize::from(*column)].ty;
        let value = value_at(position).ok_or_else(|| SqlError::internal("a key has no value"))?;
        let KeyCoercion::Exact(value) = coerce_key(value.clone(), ty) else { return Ok(None) };
        memcomparable::encode(ty, &value, KeyOrder::ASCENDING, encoded)?;
    }
    // Integers of all widths have the same hash.
    let value_of = |column| {
        let position = table.primary_key.iter().position(|key| *key == column);
        position.and_then(value_at).expect("the primary key contains the distribution columns")
    };
    bucket(table, value_of).map(Some)
}

/// Returns the bucket that stores a row of `table`. `value` returns the row's value for a given
/// column, and is not called for a global table.
pub fn bucket<'v>(
    table: &TableDef,
    value: impl Fn(ColumnIndex) -> &'v Datum,
) -> SqlResult<BucketId> {
    match &table.distribution {
        Distribution::Global => Ok(BucketId::GLOBAL),
        Distribution::Sharded { columns, tier } => {
            let mut hasher = BucketHasher::default();
            for column in columns {
                hasher.write(table.columns[usize::from(*column)].ty, value(*column))?;
            }
            Ok(hasher.bucket(tier.buckets))
        }
    }
}

/// Returns whether `row` can conflict with another in the unique `index`. It cannot if it is
/// outside a partial index, or if a key column is NULL and NULLs are distinct.
pub fn has_unique_key(index: &IndexDef, row: &[Datum]) -> bool {
    let value = |column: ColumnIndex| &row[usize::from(column)];
    let has_null = || index.declared_columns().iter().any(|key| value(key.column).is_null());
    index.predicate().is_none_or(|column| *value(column) == Datum::Bool(true))
        && (index.nulls_not_distinct || !has_null())
}

/// Encodes the indexed columns of a row, without the primary key suffix. Returns `None` unless the
/// row [has a unique key](has_unique_key).
pub fn unique_prefix(
    table: &TableDef,
    index: &IndexDef,
    row: &[Datum],
) -> SqlResult<Option<Vec<u8>>> {
    if !has_unique_key(index, row) {
        return Ok(None);
    }
    let mut key = Vec::with_capacity(16 * index.columns.len());
    for column in &index.columns {
        let at = usize::from(column.column);
        memcomparable::encode(table.columns[at].ty, &row[at], column.order(), &mut key)?;
    }
    Ok(Some(key))
}

/// Returns the range of keys whose leading columns encode to `prefix`.
pub fn prefix_range(prefix: Vec<u8>) -> KeyRange {
    let mut end = Vec::with_capacity(prefix.len() + 1);
    end.extend_from_slice(&prefix);
    KeyRange { start: prefix, end: Some(columns_end(end)) }
}

/// The lower or upper bound of a range of values.
#[derive(Clone, Debug, PartialEq)]
pub struct ValueBound {
    pub value: Datum,
    pub inclusive: bool,
}

/// Returns the range of encoded keys that start with `prefix` and whose next column is non-NULL and
/// between `lower` and `upper`. That column has type `ty` and is sorted in `order`. A bound of
/// `None` is unlimited. Returns `None` if the range is empty.
pub fn bounded_range(
    prefix: &[u8],
    ty: SqlType,
    order: KeyOrder,
    lower: Option<ValueBound>,
    upper: Option<ValueBound>,
) -> SqlResult<Option<KeyRange>> {
    let Some(lower) = coerce_bound(lower, ty, KeyCoercion::Below) else { return Ok(None) };
    let Some(upper) = coerce_bound(upper, ty, KeyCoercion::Above) else { return Ok(None) };
    let (first, last) = if order.descending { (upper, lower) } else { (lower, upper) };
    let encoded = |end: &ValueBound| -> SqlResult<Vec<u8>> {
        let mut key = prefix.to_vec();
        memcomparable::encode(ty, &end.value, order, &mut key)?;
        Ok(key)
    };
    let mut not_null = prefix.to_vec();
    not_null.push(NOT_NULL);
    let start = match &first {
        None => Some(not_null.clone()),
        Some(end) if end.inclusive => Some(encoded(end)?),
        Some(end) => Some(columns_end(encoded(end)?)),
    };
    let end = match &last {
        None => prefix_end(&not_null),
        Some(end) if end.inclusive => Some(columns_end(encoded(end)?)),
        Some(end) => Some(encoded(end)?),
    };
    let range = start.map(|start| KeyRange { start, end });
    Ok(range.filter(|range| !range.is_empty()))
}

/// Coerces one bound of a range scan to the key column's type `ty`. Returns `Some(None)` if the
/// bound excludes no value, and `None` if it excludes all values. `unbounded` is `Below` for a
/// lower bound and `Above` for an upper bound: a bound that overflows the type in that direction
/// excludes nothing.
fn coerce_bound(
    end: Option<ValueBound>,
    ty: SqlType,
    unbounded: KeyCoercion,
) -> Option<Option<ValueBound>> {
    let Some(ValueBound { value, inclusive }) = end else { return Some(None) };
    match coerce_key(value, ty) {
        KeyCoercion::Exact(value) => Some(Some(ValueBound { value, inclusive })),
        outside if outside == unbounded => Some(None),
        _ => None,
    }
}

/// Appends the hash key of a value to `out`. Equal values have equal keys, across integer widths
/// and across text types. Returns false for NULL, in which case `out` must be discarded.
pub fn hash_key(ty: SqlType, value: &Datum, out: &mut Vec<u8>) -> SqlResult<bool> {
    match value {
        Datum::Null => return Ok(false),
        Datum::Int2(v) => memcomparable::encode_int8(i64::from(*v), out),
        Datum::Int4(v) => memcomparable::encode_int8(i64::from(*v), out),
        Datum::Int8(v) => memcomparable::encode_int8(*v, out),
        value => memcomparable::encode(ty.equality_type(), value, KeyOrder::ASCENDING, out)?,
    }
    Ok(true)
}

/// Appends an encoding of `value`, which has type `ty`, to `out` for GROUP BY or DISTINCT. Equal
/// values have equal encodings, across integer widths and across text types, and NULL equals NULL.
pub fn group_key(ty: SqlType, value: &Datum, out: &mut Vec<u8>) -> SqlResult<()> {
    if !hash_key(ty, value, out)? {
        memcomparable::encode(ty, &Datum::Null, KeyOrder::ASCENDING, out)?;
    }
    Ok(())
}
