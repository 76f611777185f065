//! The mapping from a row's distribution columns to its bucket.
//!
//! The hash and the encodings of the common types are defined by [`basalt_bucket`], which drivers
//! share. All other types are hashed in their [`memcomparable`] encoding. Equal values have the
//! same bucket, including integers of different widths and the different string types. A
//! deterministic collation does not affect the hash.
//!
//! Buckets are numbered from 1. The function determines where data is stored, so it must never
//! change.

use basalt_base::{BucketId, SqlResult, TierBuckets, wire_struct};
use basalt_bucket::{Decimal, KeyHasher, KeyValue};

use crate::{Datum, KeyOrder, Numeric, SqlType, compare, memcomparable};

/// Returns the bucket, among `buckets`, of a row whose distribution columns have the given types
/// and values. Panics if there are no buckets.
///
/// Errors: as [`memcomparable::encode`].
#[inline]
pub fn bucket_of(columns: &[(SqlType, &Datum)], buckets: TierBuckets) -> SqlResult<BucketId> {
    let mut hasher = BucketHasher::default();
    columns.iter().try_for_each(|(ty, value)| hasher.write(*ty, value))?;
    Ok(hasher.bucket(buckets))
}

impl SqlType {
    /// Returns the type that represents this one for drivers, because equal values of both have the
    /// same bucket. Returns `None` if only the server can hash the type.
    pub fn hashed_as(self) -> Option<SqlType> {
        Some(match self.equality_type() {
            SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => SqlType::Int8,
            SqlType::Float4 | SqlType::Float8 => SqlType::Float8,
            SqlType::Text | SqlType::Varchar | SqlType::Name | SqlType::Bpchar => SqlType::Text,
            SqlType::Bool | SqlType::Numeric | SqlType::TimestampTz | SqlType::Uuid => self,
            _ => return None,
        })
    }
}

/// An incremental form of [`bucket_of`], which takes the distribution columns one at a time.
#[derive(Clone, Debug, Default)]
pub struct BucketHasher(KeyHasher);

impl BucketHasher {
    /// Appends the `value` of the next distribution column, which has type `ty`.
    ///
    /// Errors: as [`memcomparable::encode`].
    #[inline]
    pub fn write(&mut self, ty: SqlType, value: &Datum) -> SqlResult<()> {
        let ty = ty.equality_type();
        let value = match (ty, value) {
            (_, Datum::Null) => KeyValue::Null,
            (_, Datum::Bool(value)) => KeyValue::Boolean(*value),
            (_, Datum::Int2(value)) => KeyValue::Integer(i64::from(*value)),
            (_, Datum::Int4(value)) => KeyValue::Integer(i64::from(*value)),
            (_, Datum::Int8(value)) => KeyValue::Integer(*value),
            (_, Datum::Float4(value)) => KeyValue::Double(f64::from(*value)),
            (_, Datum::Float8(value)) => KeyValue::Double(*value),
            (_, Datum::Uuid(value)) => KeyValue::Uuid(*value),
            (SqlType::Text | SqlType::Varchar | SqlType::Name, Datum::Text(value)) => {
                KeyValue::Text(value)
            }
            (SqlType::Bpchar, Datum::Text(value)) => KeyValue::Text(compare::trim_padding(value)),
            (SqlType::TimestampTz, Datum::Timestamp(micros)) => {
                KeyValue::from_postgres_timestamp(*micros)
            }
            (_, Datum::Numeric(value)) => {
                self.write_numeric(value);
                return Ok(());
            }
            _ => return self.write_memcomparable(ty, value),
        };
        self.0.write(value);
        Ok(())
    }

    /// Returns the bucket, among `buckets`, of the columns appended so far. Panics if there are
    /// no buckets.
    #[inline]
    pub fn bucket(&self, buckets: TierBuckets) -> BucketId {
        buckets.id(self.0.bucket_id(buckets.count()))
    }

    fn write_numeric(&mut self, value: &Numeric) {
        let text = value.to_string();
        self.0.write(match value {
            Numeric::NegInfinity => KeyValue::Double(f64::NEG_INFINITY),
            Numeric::Infinity => KeyValue::Double(f64::INFINITY),
            Numeric::NaN => KeyValue::Double(f64::NAN),
            Numeric::Small { .. } | Numeric::Large(_) => KeyValue::Decimal(
                Decimal::parse(&text).expect("a finite numeric is displayed in plain notation"),
            ),
        });
    }

    fn write_memcomparable(&mut self, ty: SqlType, value: &Datum) -> SqlResult<()> {
        let mut key = Vec::with_capacity(32);
        memcomparable::encode(ty, value, KeyOrder::ASCENDING, &mut key)?;
        self.0.write(KeyValue::Encoded(&key));
        Ok(())
    }
}

/// The number of rows below which a table is too small for its distribution to matter.
const SKEWED_ROWS_MIN: u64 = 10_000;
/// The share of a table's rows, in percent, at which its largest bucket counts as too large.
const SKEWED_PERCENT_MIN: u64 = 10;

/// The numbers of rows that have been written to a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowCounters {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

wire_struct!(RowCounters { inserted, updated, deleted });

impl RowCounters {
    pub fn add(&mut self, other: RowCounters) {
        self.inserted = self.inserted.saturating_add(other.inserted);
        self.updated = self.updated.saturating_add(other.updated);
        self.deleted = self.deleted.saturating_add(other.deleted);
    }
}

/// A summary of how the rows of a table are spread over buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketUsage {
    pub rows: u64,
    /// The number of buckets that have rows.
    pub buckets: u64,
    pub largest_bucket_rows: u64,
}

wire_struct!(BucketUsage { rows, buckets, largest_bucket_rows });

impl BucketUsage {
    /// Summarizes buckets that have the given numbers of rows.
    pub fn of(bucket_rows: impl Iterator<Item = u64>) -> BucketUsage {
        let mut usage = BucketUsage::default();
        for rows in bucket_rows {
            usage.add(BucketUsage { rows, buckets: rows.min(1), largest_bucket_rows: rows });
        }
        usage
    }

    /// Adds the summary of other buckets.
    pub fn add(&mut self, other: BucketUsage) {
        self.rows = self.rows.saturating_add(other.rows);
        self.buckets = self.buckets.saturating_add(other.buckets);
        self.largest_bucket_rows = self.largest_bucket_rows.max(other.largest_bucket_rows);
    }

    /// Returns the share of the rows that are in the largest bucket, in percent.
    pub fn largest_bucket_percent(&self) -> u64 {
        self.largest_bucket_rows.saturating_mul(100) / self.rows.max(1)
    }

    /// Returns whether one bucket has so many of the rows that the table cannot be spread evenly
    /// over about ten replica sets.
    pub fn is_skewed(&self) -> bool {
        self.rows >= SKEWED_ROWS_MIN && self.largest_bucket_percent() >= SKEWED_PERCENT_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{binary_format, text_format};
    use std::collections::BTreeMap;

    /// Checks that fixed keys map to fixed buckets, and that a driver that hashes their binary
    /// format agrees. The mapping determines where rows are stored, so it must never change.
    #[test]
    fn golden_buckets() {
        for (ty, text, expected) in [
            (SqlType::Bool, "true", 2131),
            (SqlType::Int2, "1", 1934),
            (SqlType::Int4, "1", 1934),
            (SqlType::Int8, "1", 1934),
            (SqlType::Float4, "1.5", 510),
            (SqlType::Float8, "-0", 84),
            (SqlType::Numeric, "1.00", 2135),
            (SqlType::Numeric, "-12.340", 1933),
            (SqlType::Numeric, "1e-3", 298),
            (SqlType::Numeric, "1234567890123456789012345678.0", 2001),
            (SqlType::Numeric, "NaN", 2629),
            (SqlType::Text, "basalt", 2613),
            (SqlType::Varchar, "basalt", 2613),
            (SqlType::Name, "basalt", 2613),
            (SqlType::Bpchar, "basalt  ", 2613),
            (SqlType::Uuid, "00112233-4455-6677-8899-aabbccddeeff", 1957),
            (SqlType::TimestampTz, "2026-01-01 03:00:00.5+03", 2926),
            (SqlType::Date, "2000-01-02", 789),
        ] {
            let value = text_format::parse(ty, -1, text).unwrap();
            assert_eq!(
                bucket_of(&[(ty, &value)], TierBuckets::of_default_tier(3000)).unwrap().0,
                expected,
                "{ty:?} {text}"
            );
            let (mut bytes, mut driver) = (Vec::new(), KeyHasher::new());
            binary_format::encode(ty, &value, &mut bytes).unwrap();
            let bucket = driver.write_binary(ty.info().oid, Some(&bytes)).ok();
            let bucket = bucket.map(|()| driver.bucket_id(3000));
            assert_eq!(bucket, (ty != SqlType::Date).then_some(expected), "{ty:?} {text}");
        }
    }

    #[test]
    fn buckets_fill_evenly() {
        let mut counts: BTreeMap<u16, u32> = BTreeMap::new();
        for k in 0..30_000 {
            let bucket =
                bucket_of(&[(SqlType::Int8, &Datum::Int8(k))], TierBuckets::of_default_tier(30))
                    .unwrap();
            *counts.entry(bucket.0).or_default() += 1;
        }
        assert_eq!(counts.keys().copied().collect::<Vec<_>>(), (1..=30).collect::<Vec<_>>());
        assert!(counts.values().all(|n| (850..1150).contains(n)), "{counts:?}");
    }
}
