//! Size functions: `pg_column_size`, which estimates the size of a value as PostgreSQL would store
//! it, and `pg_size_bytes`.

use basalt_base::SqlResult;
use basalt_types::{Datum, Numeric, SqlType};

use super::{invalid_parameter, text};
use crate::function::{ANY, Function, row};

/// The name of `pg_column_size`. It receives its argument unchanged, whereas other functions that
/// accept any type receive text.
pub const COLUMN_SIZE: &str = "pg_column_size";

/// The maximum length of a value with a one-byte header. Longer values have a four-byte header.
const SHORT_BYTES_MAX: usize = 126;
/// The bytes of an array's fixed header: the number of dimensions, the data offset and the element
/// type. Each dimension adds `ARRAY_DIMENSION` bytes for its length and lower bound.
const ARRAY_HEADER: usize = 12;
const ARRAY_DIMENSION: usize = 8;
const NUMERIC_HEADER: usize = 2;

pub(super) static ROWS: &[Function] = &[
    row(1269, COLUMN_SIZE, &[ANY], SqlType::Int4, |a, _| super::count(column_size(&a[0]))).stable(),
    row(16_022, "pg_size_bytes", &[SqlType::Text], SqlType::Int8, |a, _| size_bytes(text(a, 0)?)),
];

/// The bytes that precede the fields of a row, after its length.
const RECORD_HEADER: usize = 20;
/// The bytes of the type OID and the flags of a range.
const RANGE_HEADER: usize = 5;

fn column_size(value: &Datum) -> usize {
    let with_header = |bytes| bytes + if bytes <= SHORT_BYTES_MAX { 1 } else { 4 };
    match value {
        Datum::Null => 0,
        Datum::Bool(_) => 1,
        Datum::Int2(_) => 2,
        Datum::Int4(_)
        | Datum::Float4(_)
        | Datum::Date(_)
        | Datum::Oid(_)
        | Datum::Object { .. } => 4,
        Datum::Int8(_) | Datum::Float8(_) | Datum::Timestamp(_) | Datum::Time(_) => 8,
        Datum::TimeTz(_) => 12,
        Datum::Interval(_) | Datum::Uuid(_) => 16,
        Datum::Text(text) => with_header(text.len()),
        Datum::Bytea(bytes) => with_header(bytes.len()),
        Datum::Record(record) => {
            with_header(RECORD_HEADER + record.fields().iter().map(column_size).sum::<usize>())
        }
        Datum::Ranges(ranges) => {
            let bounds = ranges.iter().flat_map(|range| range.values());
            with_header(RANGE_HEADER + bounds.map(column_size).sum::<usize>())
        }
        Datum::Numeric(number) => with_header(NUMERIC_HEADER + 2 * numeric_digit_groups(number)),
        Datum::Array(array) => {
            // Variable-length elements have a four-byte header and are aligned to four bytes.
            let element = |element: &Datum| match element {
                Datum::Text(text) => (text.len() + 4).next_multiple_of(4),
                Datum::Bytea(bytes) => (bytes.len() + 4).next_multiple_of(4),
                Datum::Numeric(number) => {
                    (NUMERIC_HEADER + 2 * numeric_digit_groups(number) + 4).next_multiple_of(4)
                }
                other => column_size(other),
            };
            let dimensions = array.lengths().len() * ARRAY_DIMENSION;
            with_header(ARRAY_HEADER + dimensions + array.iter().map(element).sum::<usize>())
        }
    }
}

/// Returns the number of base-10000 digits that PostgreSQL stores for `number`. The groups are
/// aligned at the decimal point, and leading and trailing zero groups are omitted.
fn numeric_digit_groups(number: &Numeric) -> usize {
    let Some(number) = number.to_big_decimal() else { return 0 };
    let text = number.normalized().abs().to_plain_string();
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let whole = whole.trim_start_matches('0').len().div_ceil(4);
    let zeros = fraction.len() - fraction.trim_start_matches('0').len();
    let skipped = if whole == 0 { zeros / 4 } else { 0 };
    // An integer's trailing zero groups are not stored.
    let empty = match fraction {
        "" => (text.len() - text.trim_end_matches('0').len()) / 4,
        _ => 0,
    };
    whole.saturating_sub(empty) + fraction.len().div_ceil(4) - skipped
}

/// Implements `pg_size_bytes`: converts a size such as `1.5 GB` to bytes.
fn size_bytes(shown: &str) -> SqlResult<Datum> {
    let text = shown.trim();
    let is_number = |c: char| c.is_ascii_digit() || matches!(c, '.' | '+' | '-');
    let end = text.find(|c: char| !is_number(c)).unwrap_or(text.len());
    let (number, unit) = (&text[..end], text[end..].trim());
    let invalid = || invalid_parameter(format!("invalid size: \"{shown}\""));
    let number = Numeric::parse(number).ok().and_then(|number| number.to_big_decimal());
    let number = number.ok_or_else(invalid)?;
    let units = ["bytes", "kb", "mb", "gb", "tb", "pb"];
    let lower = unit.to_ascii_lowercase();
    let power = match units.iter().position(|known| *known == lower) {
        Some(power) => power,
        None if matches!(&*lower, "" | "b") => 0,
        None => {
            return Err(invalid()
                .with_detail(format!("Invalid size unit: \"{unit}\"."))
                .with_hint(
                    "Valid units are \"bytes\", \"kB\", \"MB\", \"GB\", \"TB\", and \"PB\".",
                ));
        }
    };
    let bytes = Numeric::from(number * bigdecimal::BigDecimal::from(1_u64 << (10 * power)));
    bytes.to_i64("bigint").map(Datum::Int8)
}
