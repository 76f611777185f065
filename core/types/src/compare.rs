//! Value comparison, following PostgreSQL's B-tree ordering for each type.
//!
//! - Text is compared bytewise unless its type has a collation. `char(n)` ignores trailing spaces.
//! - `citext` is compared in lowercase, and `tsquery` without its weights and prefix flags.
//! - For floats, -0 equals 0 and NaN is greater than every other value.
//! - Numerics are compared by value, regardless of scale.
//! - Arrays and rows are compared element by element, then by length.
//! - `jsonb` values are compared by their memcomparable encoding.
//!
//! As with PostgreSQL's cross-type operators, integers of different widths, floats of different
//! widths, and dates and timestamps can be compared with each other.

use std::cmp::Ordering;

use basalt_search::{lowercase, query};

use super::datetime::{self, DAY_MICROS};
use super::{Array, Datum, Record, SqlType, range};
use crate::collation::CollatedType;
use crate::memcomparable::{self, KeyOrder};

/// Compares two values. `ty` is the type of either operand and selects the ordering for types that
/// share a representation, such as `text`, `char(n)` and `jsonb`. The order is total: values that
/// no SQL operator compares are ordered by their `Datum` variant, with NULL last.
#[inline]
pub fn compare(ty: SqlType, a: &Datum, b: &Datum) -> Ordering {
    match (a, b) {
        (Datum::Int4(a), Datum::Int4(b)) => a.cmp(b),
        (Datum::Int8(a), Datum::Int8(b)) | (Datum::Timestamp(a), Datum::Timestamp(b)) => a.cmp(b),
        _ => compare_others(ty, a, b),
    }
}

/// Compares the values for which [`compare`] would be too large to inline.
#[inline(never)]
fn compare_others(ty: SqlType, a: &Datum, b: &Datum) -> Ordering {
    match (a, b) {
        (Datum::Text(a), Datum::Text(b)) if ty == SqlType::Bpchar => {
            trim_padding(a).as_bytes().cmp(trim_padding(b).as_bytes())
        }
        (Datum::Text(a), Datum::Text(b)) if ty == SqlType::Jsonb && a != b => {
            compare_jsonb(a, b, None)
        }
        (Datum::Text(a), Datum::Text(b)) => match ty {
            SqlType::Collated(ty) if ty.base() == SqlType::Jsonb => compare_jsonb(a, b, Some(ty)),
            SqlType::Collated(ty) => ty.compare(a, b),
            SqlType::Citext => lowercase(a).cmp(&lowercase(b)),
            _ => a.as_bytes().cmp(b.as_bytes()),
        },
        (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
        (Datum::Numeric(a), Datum::Numeric(b)) => a.cmp(b),
        (Datum::Bytea(a), Datum::Bytea(b)) if ty == SqlType::TsQuery => {
            query::sort_key(a).cmp(query::sort_key(b))
        }
        (Datum::Bytea(a), Datum::Bytea(b)) => a.cmp(b),
        (Datum::Uuid(a), Datum::Uuid(b)) => a.cmp(b),
        (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
        (Datum::Time(a), Datum::Time(b)) => a.cmp(b),
        (Datum::TimeTz(a), Datum::TimeTz(b)) => {
            (a.utc_micros(), a.west).cmp(&(b.utc_micros(), b.west))
        }
        (Datum::Interval(a), Datum::Interval(b)) => a.span().cmp(&b.span()),
        (Datum::Array(a), Datum::Array(b)) => {
            compare_arrays(ty.element().unwrap_or(SqlType::Text), a, b)
        }
        (Datum::Record(a), Datum::Record(b)) => compare_records(a, b),
        (Datum::Ranges(a), Datum::Ranges(b)) => range::compare(a, b),
        (Datum::Null, Datum::Null) => Ordering::Equal,
        _ => compare_cross_type(a, b),
    }
}

/// Returns the type to pass to [`compare`] for operands of two comparable types.
#[inline]
pub fn common_type(left: SqlType, right: SqlType) -> SqlType {
    if right.uncollated() == SqlType::Bpchar { right } else { left }
}

/// Returns whether two non-NULL values are equal under the comparison rules of the type `ty`.
#[inline]
pub fn equal(ty: SqlType, a: &Datum, b: &Datum) -> bool {
    compare(ty.equality_type(), a, b).is_eq()
}

/// Compares two possibly NULL values under the sort direction and NULL placement in `order`.
#[inline]
pub fn compare_ordered(ty: SqlType, a: &Datum, b: &Datum, order: KeyOrder) -> Ordering {
    match (a.is_null(), b.is_null()) {
        (true, true) => Ordering::Equal,
        (true, false) if order.nulls_first => Ordering::Less,
        (true, false) => Ordering::Greater,
        (false, true) if order.nulls_first => Ordering::Greater,
        (false, true) => Ordering::Less,
        (false, false) if order.descending => compare(ty, b, a),
        (false, false) => compare(ty, a, b),
    }
}

/// Strips trailing spaces, which are insignificant in `char(n)` values.
#[inline]
pub fn trim_padding(text: &str) -> &str {
    // Searching bytes is several times faster than decoding characters.
    let mut bytes = text.as_bytes();
    while let Some((rest, b"        ")) = bytes.split_last_chunk::<8>() {
        bytes = rest;
    }
    &text[..bytes.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]
}

/// Compares two doubles as PostgreSQL does: NaN equals itself and is greater than all other values,
/// and -0 equals 0.
#[inline]
pub fn compare_f64(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Compares a date with a timestamp. An infinite date equals the infinite timestamp of the same
/// sign.
fn compare_date_timestamp(days: i32, micros: i64) -> Ordering {
    match days {
        datetime::DATE_INFINITY => datetime::TIMESTAMP_INFINITY.cmp(&micros),
        datetime::DATE_NEG_INFINITY => datetime::TIMESTAMP_NEG_INFINITY.cmp(&micros),
        _ if micros == datetime::TIMESTAMP_INFINITY => Ordering::Less,
        days => (i128::from(days) * i128::from(DAY_MICROS)).cmp(&i128::from(micros)),
    }
}

fn compare_jsonb(a: &str, b: &str, collated: Option<CollatedType>) -> Ordering {
    let key = |text| {
        let mut key = Vec::new();
        memcomparable::json::encode(text, collated, &mut key).map(|()| key)
    };
    match (key(a), key(b)) {
        (Ok(a), Ok(b)) => a.cmp(&b),
        // Not reached for valid values, because `jsonb` is validated on input.
        _ => a.cmp(b),
    }
}

fn compare_arrays(element: SqlType, a: &Array, b: &Array) -> Ordering {
    for (left, right) in a.iter().zip(b.iter()) {
        // Within arrays, NULL elements are equal to each other and greater than non-NULL elements.
        let order = compare_ordered(element, left, right, KeyOrder::ASCENDING);
        if order.is_ne() {
            return order;
        }
    }
    a.len().cmp(&b.len()).then_with(|| a.lengths().sort_key().cmp(&b.lengths().sort_key()))
}

fn compare_records(a: &Record, b: &Record) -> Ordering {
    let mut orders = a.entries().zip(b.fields()).map(|((field, left), right)| {
        // As within arrays, NULL fields are equal to each other and greater than other values.
        compare_ordered(field.ty, left, right, KeyOrder::ASCENDING)
    });
    orders.find(|order| order.is_ne()).unwrap_or(a.fields().len().cmp(&b.fields().len()))
}

fn integer(value: &Datum) -> Option<i64> {
    match value {
        Datum::Int2(v) => Some(i64::from(*v)),
        Datum::Int4(v) => Some(i64::from(*v)),
        Datum::Int8(v) => Some(*v),
        Datum::Oid(v) | Datum::Object { oid: v, .. } => Some(i64::from(*v)),
        _ => None,
    }
}

fn float(value: &Datum) -> Option<f64> {
    match value {
        Datum::Float4(v) => Some(f64::from(*v)),
        Datum::Float8(v) => Some(*v),
        _ => None,
    }
}

fn compare_cross_type(a: &Datum, b: &Datum) -> Ordering {
    if let (Some(a), Some(b)) = (integer(a), integer(b)) {
        return a.cmp(&b);
    }
    if let (Some(a), Some(b)) = (float(a), float(b)) {
        return compare_f64(a, b);
    }
    match (a, b) {
        (Datum::Date(a), Datum::Timestamp(b)) => compare_date_timestamp(*a, *b),
        (Datum::Timestamp(a), Datum::Date(b)) => compare_date_timestamp(*b, *a).reverse(),
        _ => rank(a).cmp(&rank(b)),
    }
}

fn rank(value: &Datum) -> u8 {
    match value {
        Datum::Bool(_) => 0,
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) | Datum::Oid(_) | Datum::Object { .. } => {
            1
        }
        Datum::Float4(_) | Datum::Float8(_) => 2,
        Datum::Numeric(_) => 3,
        Datum::Text(_) => 4,
        Datum::Bytea(_) => 5,
        Datum::Date(_) | Datum::Timestamp(_) => 6,
        Datum::Uuid(_) => 7,
        Datum::Array(_) => 8,
        Datum::Time(_) => 9,
        Datum::TimeTz(_) => 10,
        Datum::Interval(_) => 11,
        Datum::Record(_) => 12,
        Datum::Ranges(_) => 13,
        Datum::Null => 14,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(ty: SqlType, a: Datum, b: Datum) -> Ordering {
        compare(ty, &a, &b)
    }

    #[test]
    fn special_values_follow_postgres_order() {
        let f = |v: f64| Datum::Float8(v);
        assert!(order(SqlType::Float8, f(f64::NAN), f(f64::INFINITY)).is_gt());
        assert!(order(SqlType::Float8, f(f64::NAN), f(f64::NAN)).is_eq());
        assert!(order(SqlType::Float8, f(-0.0), f(0.0)).is_eq());
        let (one, padded) = (Datum::text("a"), Datum::text("a  "));
        assert!(order(SqlType::Bpchar, one.clone(), padded.clone()).is_eq());
        assert!(order(SqlType::Text, one, padded).is_lt());
        assert!(order(SqlType::Int8, Datum::Int8(3), Datum::Int2(3)).is_eq());
        assert!(order(SqlType::Date, Datum::Date(1), Datum::Timestamp(DAY_MICROS)).is_eq());
        assert!(order(SqlType::Date, Datum::Date(i32::MAX), Datum::Timestamp(i64::MAX)).is_eq());
    }

    #[test]
    fn arrays_compare_by_element_then_length() {
        let array = |v: &[i32]| Datum::Array(v.iter().map(|v| Datum::Int4(*v)).collect());
        assert!(order(SqlType::Int4Array, array(&[1, 2]), array(&[1, 2, 0])).is_lt());
        assert!(order(SqlType::Int4Array, array(&[2]), array(&[1, 9])).is_gt());
        let null = Datum::Array([Datum::Null].into());
        assert!(order(SqlType::Int4Array, null, array(&[9])).is_gt());
    }

    #[test]
    fn null_placement_follows_key_order() {
        let (null, one) = (Datum::Null, Datum::Int4(1));
        let by = |descending, nulls_first| {
            compare_ordered(SqlType::Int4, &null, &one, KeyOrder { descending, nulls_first })
        };
        assert!(by(false, false).is_gt());
        assert!(by(true, true).is_lt());
        assert!(by(true, false).is_gt());
    }
}
