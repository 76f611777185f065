//! Memcomparable key encoding: encoded keys sort bytewise in the same order as their values.
//!
//! An index key is the concatenation of its encoded columns. Each column encoding is prefix-free,
//! so column boundaries are unambiguous and keys can be decoded.
//!
//! | column | bytes |
//! |---|---|
//! | NULL | `00` for NULLS FIRST, `02` for NULLS LAST |
//! | value | `01`, then the body, with all body bytes inverted for descending order |
//!
//! | type | body |
//! |---|---|
//! | bool | `00` or `01` |
//! | int2, int4, int8, date, timestamp, time | big-endian, sign bit inverted |
//! | timetz | UTC microseconds as int8, then seconds west of UTC as int4 |
//! | interval | total microseconds with 30-day months: 16 bytes, big-endian, sign bit inverted |
//! | oid, uuid, "char" | big-endian, unchanged |
//! | float4, float8 | big-endian float8 bits: all inverted if negative, otherwise only the sign bit; NaN is all ones |
//! | text, bytea, ... | `00` is escaped as `00 FF`; terminated by `00 01`; char(n) drops trailing spaces |
//! | numeric | class: `00` -Infinity, `01` negative, `02` zero, `03` positive, `04` Infinity, `05` NaN |
//! | ... finite, nonzero | decimal exponent of the first digit (4 bytes, sign bit inverted), each digit pair plus 1, `00`; all inverted if negative |
//! | jsonb | see [`json`] |
//! | text with an ICU collation | its sort key as bytea, then the text if the collation is deterministic |
//! | ranges, multiranges | `01` and both bounds per range, then `00` |
//! | rows | `00 body` per field or `01` for NULL, then `02`; trailing NULLs are omitted |
//! | arrays | `01 body` per element or `02` for NULL, then `00` and the dimensions |
//! | ... one dimension | `01`; or `00` or `02` and the lower bound as an int4, if that is below or above 1 |
//! | ... several | their number plus 1, each length as 4 big-endian bytes, and each lower bound as an int4 |
//!
//! Equal values have identical encodings, so decoding returns an equal value but not necessarily
//! the original one: -0 becomes 0, `1.50` becomes `1.5`, `char(n)` loses its padding, and 30 days
//! become a month. The row stores the original value. A `record` and a string with a
//! nondeterministic collation cannot be decoded at all.

pub(super) mod json;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::{BigInt, Sign};

use super::array::ArrayDims;
use super::collation::{CollatedType, Collation};
use super::composite::CompositeType;
use super::datetime::{Interval, SECOND_MICROS, TimeTz};
use super::range::{self, Bound, Bounds};
use super::{Array, Datum, Numeric, Record, SqlType, binary_format, compare};

/// The sort direction and NULL placement of a key column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct KeyOrder {
    pub descending: bool,
    pub nulls_first: bool,
}

impl KeyOrder {
    /// `ASC NULLS LAST`, PostgreSQL's default order.
    pub const ASCENDING: KeyOrder = KeyOrder { descending: false, nulls_first: false };
    /// `DESC NULLS FIRST`, PostgreSQL's default for descending order.
    pub const DESCENDING: KeyOrder = KeyOrder { descending: true, nulls_first: true };
}

const NULL_FIRST: u8 = 0x00;
const NOT_NULL: u8 = 0x01;
const NULL_LAST: u8 = 0x02;

const ESCAPE: u8 = 0x00;
const ESCAPED_ZERO: u8 = 0xFF;
const TEXT_END: u8 = 0x01;

const ARRAY_END: u8 = 0x00;
/// The bytes that follow [`ARRAY_END`] if an array has at most one dimension.
const STARTS_BELOW_ONE: u8 = 0x00;
const STARTS_AT_ONE: u8 = 0x01;
const STARTS_ABOVE_ONE: u8 = 0x02;

/// Returns whether the type has a sort order and can therefore be used in keys.
#[inline]
pub fn is_orderable(ty: SqlType) -> bool {
    !ty.contains(&|ty| {
        let ty = ty.element().unwrap_or(ty);
        let has_no_order = matches!(
            ty,
            SqlType::Json
                | SqlType::Jsonpath
                | SqlType::Point
                | SqlType::PgSnapshot
                | SqlType::TxidSnapshot
                | SqlType::Void
                | SqlType::Xml
                | SqlType::Refcursor
        );
        has_no_order || ty.is_signature_only() || ty.provided().is_some_and(|def| !def.is_ordered)
    })
}

/// Appends the encoding of one key column of type `ty`.
///
/// Errors: 42883 if the type has no sort order, XX000 if the value does not have type `ty`.
pub fn encode(ty: SqlType, value: &Datum, order: KeyOrder, out: &mut Vec<u8>) -> SqlResult<()> {
    if value.is_null() {
        out.push(if order.nulls_first { NULL_FIRST } else { NULL_LAST });
        return Ok(());
    }
    out.push(NOT_NULL);
    let start = out.len();
    encode_body(ty, value, out)?;
    if order.descending {
        invert(&mut out[start..]);
    }
    Ok(())
}

/// Encodes a multi-column key. Errors: 54000 if the result exceeds [`limits::KEY_BYTES_MAX`], or as
/// [`encode`].
pub fn encode_key<'a>(
    columns: impl IntoIterator<Item = (SqlType, &'a Datum, KeyOrder)>,
) -> SqlResult<Vec<u8>> {
    let mut out = Vec::with_capacity(32);
    for (ty, value, order) in columns {
        encode(ty, value, order, &mut out)?;
    }
    if out.len() > limits::KEY_BYTES_MAX {
        return Err(SqlError::new(
            SqlState::ProgramLimitExceeded,
            format!("index row size {} exceeds maximum {}", out.len(), limits::KEY_BYTES_MAX),
        ));
    }
    Ok(out)
}

/// Decodes one column from the front of `input` and advances past it. Errors: XX001 for an invalid
/// encoding.
#[inline]
pub fn decode(ty: SqlType, order: KeyOrder, input: &mut &[u8]) -> SqlResult<Datum> {
    match take::<1>(input)?[0] {
        NOT_NULL => decode_body(ty, &mut KeyReader { rest: input, inverted: order.descending }),
        NULL_FIRST if order.nulls_first => Ok(Datum::Null),
        NULL_LAST if !order.nulls_first => Ok(Datum::Null),
        _ => Err(corrupt("invalid NULL marker in key")),
    }
}

/// Appends the order-preserving key encoding of `text`, as an ascending column of the string type
/// `ty`, to `out`. Produces the same bytes as [`encode`] without requiring a `Datum`.
#[inline]
pub fn encode_text(ty: SqlType, text: &str, out: &mut Vec<u8>) {
    let text = if ty == SqlType::Bpchar { compare::trim_padding(text) } else { text };
    out.push(NOT_NULL);
    encode_bytes(text.as_bytes(), out);
}

/// Appends the same bytes as [`encode`] does for `value` in an ascending `bigint` column.
#[inline]
pub fn encode_int8(value: i64, out: &mut Vec<u8>) {
    let mut encoded = [NOT_NULL; 9];
    encoded[1..].copy_from_slice(&(value ^ i64::MIN).to_be_bytes());
    out.extend_from_slice(&encoded);
}

/// Appends the start of the encoding that all strings with `prefix` have in a column whose type has
/// the ICU `collation`. Other strings can have it too.
pub fn encode_text_prefix(collation: Collation, prefix: &str, order: KeyOrder, out: &mut Vec<u8>) {
    out.push(NOT_NULL);
    let start = out.len();
    encode_bytes(&collation.sort_key_prefix(prefix).unwrap_or_default(), out);
    out.truncate(out.len() - [ESCAPE, TEXT_END].len());
    if order.descending {
        invert(&mut out[start..]);
    }
}

/// Returns whether `key` may contain a floating-point zero, whose sign the encoding drops.
pub fn may_have_float_zero(key: &[u8]) -> bool {
    let zero = float_bits(0.0);
    key.windows(8).any(|bytes| bytes == zero.to_be_bytes() || bytes == (!zero).to_be_bytes())
}

/// Returns the exclusive upper bound of all keys whose leading columns encode to `columns`.
#[inline]
pub fn columns_end(mut columns: Vec<u8>) -> Vec<u8> {
    // Every following column starts with a smaller byte.
    columns.push(NULL_LAST + 1);
    columns
}

/// Returns the smallest byte string greater than every string that starts with `prefix`, or `None`
/// if the prefix is empty or all `FF`.
#[inline]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|b| *b != 0xFF)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

pub(crate) fn invert(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}

fn corrupt(message: &str) -> SqlError {
    SqlError::new(SqlState::DataCorrupted, message)
}

/// Maps a double to an integer with the same sort order. All NaNs map to one value, as do -0 and 0.
fn float_bits(value: f64) -> u64 {
    if value.is_nan() {
        return u64::MAX;
    }
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

fn float_from_bits(bits: u64) -> f64 {
    if bits == u64::MAX {
        return f64::NAN;
    }
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

fn encode_body(ty: SqlType, value: &Datum, out: &mut Vec<u8>) -> SqlResult<()> {
    match (ty, value) {
        (SqlType::Bool, Datum::Bool(v)) => out.push(u8::from(*v)),
        (SqlType::Int2, Datum::Int2(v)) => out.extend_from_slice(&(v ^ i16::MIN).to_be_bytes()),
        (SqlType::Int4, Datum::Int4(v)) | (SqlType::Date, Datum::Date(v)) => {
            out.extend_from_slice(&(v ^ i32::MIN).to_be_bytes());
        }
        (SqlType::Int8, Datum::Int8(v))
        | (SqlType::Timestamp | SqlType::TimestampTz, Datum::Timestamp(v)) => {
            out.extend_from_slice(&(v ^ i64::MIN).to_be_bytes());
        }
        (SqlType::Time, Datum::Time(v)) => {
            out.extend_from_slice(&(v ^ i64::MIN).to_be_bytes());
        }
        (SqlType::TimeTz, Datum::TimeTz(v)) => {
            out.extend_from_slice(&(v.utc_micros() ^ i64::MIN).to_be_bytes());
            out.extend_from_slice(&(v.west ^ i32::MIN).to_be_bytes());
        }
        (SqlType::Interval, Datum::Interval(v)) => {
            out.extend_from_slice(&(v.span() ^ i128::MIN).to_be_bytes());
        }
        (SqlType::Oid | SqlType::Xid | SqlType::Cid, Datum::Oid(v))
        | (_, Datum::Object { oid: v, .. }) => out.extend_from_slice(&v.to_be_bytes()),
        (SqlType::Uuid, Datum::Uuid(v)) => out.extend_from_slice(v),
        (SqlType::Float8, Datum::Float8(v)) => out.extend_from_slice(&float_bits(*v).to_be_bytes()),
        // A `float4` is encoded as the `float8` with the same value.
        (SqlType::Float4, Datum::Float4(v)) => {
            out.extend_from_slice(&float_bits(f64::from(*v)).to_be_bytes());
        }
        (SqlType::Numeric, Datum::Numeric(v)) => encode_numeric(v, out),
        (SqlType::Char, Datum::Text(v)) => out.push(v.bytes().next().unwrap_or(0)),
        (SqlType::Bpchar, Datum::Text(v)) => encode_bytes(compare::trim_padding(v).as_bytes(), out),
        (SqlType::Text | SqlType::Varchar | SqlType::Name | SqlType::Unknown, Datum::Text(v)) => {
            encode_bytes(v.as_bytes(), out)
        }
        (SqlType::Citext, Datum::Text(v)) => {
            encode_bytes(basalt_search::lowercase(v).as_bytes(), out)
        }
        (SqlType::TsQuery, Datum::Bytea(v)) => encode_bytes(basalt_search::query::sort_key(v), out),
        (SqlType::Point | SqlType::PgSnapshot | SqlType::TxidSnapshot, _) => {
            return Err(not_orderable(ty));
        }
        (_, Datum::Bytea(v)) if ty == SqlType::Bytea || ty.byte_codec().is_some() => {
            encode_bytes(v, out);
        }
        (SqlType::Jsonb, Datum::Text(v)) => json::encode(v, None, out)?,
        (SqlType::Collated(ty), Datum::Text(v)) if ty.base() == SqlType::Jsonb => {
            json::encode(v, Some(ty), out)?
        }
        (SqlType::Collated(ty), Datum::Text(text)) => {
            if ty.collation().is_icu() {
                encode_sort_key(ty, text, out);
            }
            if ty.collation().def().is_deterministic {
                encode_body(ty.base(), value, out)?;
            }
        }
        (_, Datum::Ranges(ranges)) => encode_ranges(ty.subtype().unwrap_or(ty), ranges, out)?,
        (_, Datum::Record(record)) => encode_record(record, out)?,
        (_, Datum::Array(array)) if ty.element().is_some() => {
            let element = ty.element().unwrap_or(SqlType::Text);
            for value in array.iter() {
                encode(element, value, KeyOrder::ASCENDING, out)?;
            }
            out.push(ARRAY_END);
            encode_dimensions(&array.lengths(), out);
        }
        _ if !is_orderable(ty) => return Err(not_orderable(ty)),
        _ => {
            let name = ty.name();
            return Err(SqlError::internal(format!("{value:?} is not a value of type {name}")));
        }
    }
    Ok(())
}

fn encode_dimensions(dimensions: &ArrayDims, out: &mut Vec<u8>) {
    match dimensions.lower_bounds() {
        [] | [1] => return out.push(STARTS_AT_ONE),
        [i32::MIN..1] => out.push(STARTS_BELOW_ONE),
        [_] => out.push(STARTS_ABOVE_ONE),
        bounds => {
            out.push(bounds.len() as u8 + 1);
            dimensions.iter().for_each(|length| out.extend((*length as u32).to_be_bytes()));
        }
    }
    for bound in dimensions.lower_bounds() {
        out.extend((bound ^ i32::MIN).to_be_bytes());
    }
}

/// Returns the error (42883) for a type without a sort order.
pub fn not_orderable(ty: SqlType) -> SqlError {
    if let SqlType::Composite(row) | SqlType::CompositeArray(row) = ty
        && let Some(field) = row.shape().fields.iter().find(|field| !is_orderable(field.ty))
    {
        return not_orderable(field.ty);
    }
    let message = format!("could not identify a comparison function for type {}", ty.sql_name());
    SqlError::new(SqlState::UndefinedFunction, message)
}

fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    let mut rest = bytes;
    while let Some(at) = memchr::memchr(ESCAPE, rest) {
        out.extend_from_slice(&rest[..=at]);
        out.push(ESCAPED_ZERO);
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.extend_from_slice(&[ESCAPE, TEXT_END]);
}

/// Appends the sort key of `text` as [`encode_bytes`] would, but usually without a copy.
fn encode_sort_key(ty: CollatedType, text: &str, out: &mut Vec<u8>) {
    // The sort key of ordinary text is a little longer than the text, which follows it.
    out.reserve(2 * text.len() + 24);
    let start = out.len();
    ty.write_sort_key(text, out);
    let first_zero = memchr::memchr(ESCAPE, &out[start..]).map_or(out.len(), |at| start + at);
    let rest = out.split_off(first_zero);
    encode_bytes(&rest, out);
}

fn encode_numeric(value: &Numeric, out: &mut Vec<u8>) {
    let value = match value {
        Numeric::NegInfinity => return out.push(0),
        Numeric::Infinity => return out.push(4),
        Numeric::NaN => return out.push(5),
        Numeric::Small { digits: 0, .. } => return out.push(2),
        Numeric::Small { digits, scale } => {
            (*digits < 0, digits.unsigned_abs().to_string(), i64::from(*scale))
        }
        // A `Large` value is never zero.
        Numeric::Large(v) => {
            let (digits, scale) = v.as_bigint_and_scale();
            (digits.sign() == Sign::Minus, digits.magnitude().to_string(), scale)
        }
    };
    let (negative, text, scale) = value;
    let power = text.len() as i64 - 1 - scale;
    let power = i32::try_from(power).expect("numeric exponent fits in i32");
    out.push(if negative { 1 } else { 3 });
    let start = out.len();
    out.extend_from_slice(&(power ^ i32::MIN).to_be_bytes());
    for pair in text.trim_end_matches('0').as_bytes().chunks(2) {
        let low = pair.get(1).map_or(0, |d| d - b'0');
        out.push((pair[0] - b'0') * 10 + low + 1);
    }
    out.push(0);
    if negative {
        invert(&mut out[start..]);
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> SqlResult<[u8; N]> {
    let (head, rest) = input.split_first_chunk().ok_or_else(|| corrupt("key is truncated"))?;
    *input = rest;
    Ok(*head)
}

/// A cursor over an encoded column body. Undoes the byte inversion of descending columns.
struct KeyReader<'a, 'b> {
    rest: &'a mut &'b [u8],
    inverted: bool,
}

impl KeyReader<'_, '_> {
    fn take<const N: usize>(&mut self) -> SqlResult<[u8; N]> {
        let mut bytes = take::<N>(self.rest)?;
        if self.inverted {
            invert(&mut bytes);
        }
        Ok(bytes)
    }

    fn byte(&mut self) -> SqlResult<u8> {
        Ok(self.take::<1>()?[0])
    }

    /// Advances past a byte string, as [`Self::bytes`] does.
    fn skip_bytes(&mut self) -> SqlResult<()> {
        let escape = if self.inverted { !ESCAPE } else { ESCAPE };
        loop {
            let at = memchr::memchr(escape, self.rest);
            *self.rest = &self.rest[at.ok_or_else(|| corrupt("key is truncated"))? + 1..];
            if self.byte()? == TEXT_END {
                return Ok(());
            }
        }
    }

    fn bytes(&mut self) -> SqlResult<Vec<u8>> {
        let (mut out, escape) = (Vec::new(), if self.inverted { !ESCAPE } else { ESCAPE });
        loop {
            let at = memchr::memchr(escape, self.rest);
            let (at, start) = (at.ok_or_else(|| corrupt("key is truncated"))?, out.len());
            out.extend_from_slice(&self.rest[..at]);
            if self.inverted {
                invert(&mut out[start..]);
            }
            *self.rest = &self.rest[at + 1..];
            match self.byte()? {
                ESCAPED_ZERO => out.push(0),
                TEXT_END => return Ok(out),
                _ => return Err(corrupt("invalid escape sequence in key")),
            }
        }
    }
}

fn decode_body(ty: SqlType, input: &mut KeyReader) -> SqlResult<Datum> {
    Ok(match ty {
        SqlType::Bool => Datum::Bool(input.byte()? != 0),
        SqlType::Int2 => Datum::Int2(i16::from_be_bytes(input.take()?) ^ i16::MIN),
        SqlType::Int4 => Datum::Int4(i32::from_be_bytes(input.take()?) ^ i32::MIN),
        SqlType::Date => Datum::Date(i32::from_be_bytes(input.take()?) ^ i32::MIN),
        SqlType::Int8 => Datum::Int8(i64::from_be_bytes(input.take()?) ^ i64::MIN),
        SqlType::Timestamp | SqlType::TimestampTz => {
            Datum::Timestamp(i64::from_be_bytes(input.take()?) ^ i64::MIN)
        }
        SqlType::Time => Datum::Time(i64::from_be_bytes(input.take()?) ^ i64::MIN),
        SqlType::TimeTz => {
            let utc_micros = i64::from_be_bytes(input.take()?) ^ i64::MIN;
            let west = i32::from_be_bytes(input.take()?) ^ i32::MIN;
            let micros = utc_micros.wrapping_sub(i64::from(west) * SECOND_MICROS);
            Datum::TimeTz(TimeTz { micros, west })
        }
        SqlType::Interval => {
            let span = i128::from_be_bytes(input.take()?) ^ i128::MIN;
            Datum::Interval(Interval::from_span(span))
        }
        SqlType::Oid | SqlType::Xid | SqlType::Cid => Datum::Oid(u32::from_be_bytes(input.take()?)),
        SqlType::Uuid => Datum::Uuid(input.take()?),
        SqlType::Float8 => Datum::Float8(float_from_bits(u64::from_be_bytes(input.take()?))),
        SqlType::Float4 => Datum::Float4(float_from_bits(u64::from_be_bytes(input.take()?)) as f32),
        SqlType::Numeric => Datum::Numeric(decode_numeric(input)?),
        SqlType::Char => match input.byte()? {
            0 => Datum::text(""),
            byte if byte.is_ascii() => Datum::text(char::from(byte).to_string()),
            _ => return Err(corrupt("non-ASCII \"char\" value in key")),
        },
        SqlType::Regconfig | SqlType::Regdictionary => {
            crate::text_search::object(ty, u32::from_be_bytes(input.take()?))
        }
        SqlType::Text
        | SqlType::Varchar
        | SqlType::Bpchar
        | SqlType::Name
        | SqlType::Citext
        | SqlType::Unknown => {
            let bytes = input.bytes()?;
            Datum::text(binary_format::decode_text(&bytes)?)
        }
        ty if ty == SqlType::Bytea || ty.byte_codec().is_some() => {
            Datum::Bytea(input.bytes()?.into())
        }
        SqlType::Jsonb => json::decode(input, false)?,
        SqlType::Json
        | SqlType::JsonArray
        | SqlType::Jsonpath
        | SqlType::Void
        | SqlType::Xml
        | SqlType::Refcursor
        | SqlType::Trigger
        | SqlType::EventTrigger
        | SqlType::AnyElement
        | SqlType::AnyArray
        | SqlType::AnyNonArray
        | SqlType::AnyEnum
        | SqlType::AnyRange
        | SqlType::AnyCompatible
        | SqlType::AnyCompatibleArray
        | SqlType::AnyMultirange
        | SqlType::Record => {
            return Err(not_orderable(ty));
        }
        SqlType::Composite(ty) => decode_record(ty, input)?,
        SqlType::Collated(ty) if ty.base().element().is_none() => decode_collated(ty, input)?,
        SqlType::Enum(ty) => ty.value_by_position(u32::from_be_bytes(input.take()?))?,
        ty if ty.is_oid_alias() => {
            let oid = u32::from_be_bytes(input.take()?);
            Datum::Object { oid, name: oid.to_string().into() }
        }
        other => match other.subtype() {
            Some(subtype) => decode_ranges(subtype, input)?,
            None => decode_array(other.element().unwrap_or(SqlType::Text), input)?,
        },
    })
}

fn decode_collated(ty: CollatedType, input: &mut KeyReader) -> SqlResult<Datum> {
    if !ty.collation().def().is_deterministic {
        return Err(SqlError::internal(
            "a key with a nondeterministic collation cannot be decoded",
        ));
    }
    if ty.base() == SqlType::Jsonb {
        return json::decode(input, true);
    }
    if ty.collation().is_icu() {
        input.skip_bytes()?;
    }
    decode_body(ty.base(), input)
}

/// The byte that precedes a field of a row.
///
/// `RECORD_END` stands for any number of NULL fields, and sorts after `FIELD` and `NULL_FIELD`. A
/// key therefore stays the same when its type gets another attribute.
const FIELD: u8 = 0;
const NULL_FIELD: u8 = 1;
const RECORD_END: u8 = 2;

fn encode_record(record: &Record, out: &mut Vec<u8>) -> SqlResult<()> {
    let count = record.fields().iter().rposition(|value| !value.is_null()).map_or(0, |at| at + 1);
    for (field, value) in record.entries().take(count) {
        out.push(if value.is_null() { NULL_FIELD } else { FIELD });
        if !value.is_null() {
            encode_body(field.ty, value, out)?;
        }
    }
    out.push(RECORD_END);
    Ok(())
}

fn decode_record(ty: CompositeType, input: &mut KeyReader) -> SqlResult<Datum> {
    let mut values = Vec::new();
    loop {
        let value = match (input.byte()?, ty.shape().fields.get(values.len())) {
            (RECORD_END, _) => return Ok(Datum::Record(Record::new(ty, values))),
            (NULL_FIELD, Some(_)) => Datum::Null,
            (FIELD, Some(field)) => decode_body(field.ty, input)?,
            _ => return Err(corrupt("invalid field marker in key")),
        };
        values.push(value);
    }
}

/// The byte that ends a range or multirange in a key.
///
/// Each non-empty range is encoded as `RANGE` followed by its two bounds. An infinite bound is
/// `NO_LOWER` or `NO_UPPER`. A finite bound is `BOUND`, the value, and one of `BEFORE`, `AT` or
/// `AFTER` to place the bound relative to the value.
const RANGES_END: u8 = 0;
const RANGE: u8 = 1;
const NO_LOWER: u8 = 0;
const BOUND: u8 = 1;
const NO_UPPER: u8 = 2;
const BEFORE: u8 = 0;
const AT: u8 = 1;
const AFTER: u8 = 2;

fn encode_ranges(subtype: SqlType, ranges: &[Bounds], out: &mut Vec<u8>) -> SqlResult<()> {
    for Bounds { lower, upper } in ranges {
        out.push(RANGE);
        for (bound, absent, exclusive) in [(lower, NO_LOWER, AFTER), (upper, NO_UPPER, BEFORE)] {
            let Some(value) = &bound.value else {
                out.push(absent);
                continue;
            };
            out.push(BOUND);
            encode_body(subtype, value, out)?;
            out.push(if bound.is_inclusive { AT } else { exclusive });
        }
    }
    out.push(RANGES_END);
    Ok(())
}

fn decode_ranges(subtype: SqlType, input: &mut KeyReader) -> SqlResult<Datum> {
    let mut ranges = Vec::new();
    while input.byte()? != RANGES_END {
        let mut bound = || -> SqlResult<Bound> {
            if input.byte()? != BOUND {
                return Ok(Bound::new(None, false));
            }
            Ok(Bound::new(Some(decode_body(subtype, input)?), input.byte()? == AT))
        };
        ranges.push(Bounds { lower: bound()?, upper: bound()? });
    }
    Ok(range::to_datum(ranges))
}

/// Decodes the dimensions that follow the elements of an array in a key, and checks them against
/// the element count `elements`.
fn decode_dimensions(elements: usize, input: &mut KeyReader) -> SqlResult<ArrayDims> {
    let mut lengths = Vec::new();
    match input.byte()? {
        STARTS_AT_ONE => return ArrayDims::new(&[elements]),
        STARTS_BELOW_ONE | STARTS_ABOVE_ONE => lengths.push(elements),
        marker => {
            for _ in 1..marker {
                lengths.push(u32::from_be_bytes(input.take()?) as usize);
            }
        }
    }
    let mut bounds = Vec::new();
    for _ in &lengths {
        bounds.push(i32::from_be_bytes(input.take()?) ^ i32::MIN);
    }
    let lengths = ArrayDims::new(&lengths)?.starting_at(&bounds)?;
    if lengths.element_count() != elements {
        return Err(corrupt("array dimensions in key do not match element count"));
    }
    Ok(lengths)
}

fn decode_array(element: SqlType, input: &mut KeyReader) -> SqlResult<Datum> {
    let mut elements = Vec::new();
    loop {
        match input.byte()? {
            ARRAY_END => {
                let lengths = decode_dimensions(elements.len(), input)?;
                return Ok(Datum::Array(Array::new(lengths, elements)));
            }
            NOT_NULL => elements.push(decode_body(element, input)?),
            NULL_LAST => elements.push(Datum::Null),
            _ => return Err(corrupt("invalid array element marker in key")),
        }
    }
}

fn decode_numeric(input: &mut KeyReader) -> SqlResult<Numeric> {
    let negative = match input.byte()? {
        0 => return Ok(Numeric::NegInfinity),
        1 => true,
        2 => return Ok(Numeric::from(0)),
        3 => false,
        4 => return Ok(Numeric::Infinity),
        5 => return Ok(Numeric::NaN),
        _ => return Err(corrupt("invalid numeric class in key")),
    };
    input.inverted ^= negative;
    let power = i64::from(i32::from_be_bytes(input.take()?) ^ i32::MIN);
    let mut text = String::new();
    loop {
        match input.byte()? {
            0 => break,
            pair @ 1..=100 => {
                text.push(char::from(b'0' + (pair - 1) / 10));
                text.push(char::from(b'0' + (pair - 1) % 10));
            }
            _ => return Err(corrupt("invalid numeric digit in key")),
        }
    }
    input.inverted ^= negative;
    let text = text.trim_end_matches('0');
    if text.is_empty() || !(-20_000..=140_000).contains(&power) {
        return Err(corrupt("numeric in key is empty or out of range"));
    }
    let digits: BigInt = text.parse().map_err(|_| corrupt("malformed numeric in key"))?;
    let value =
        BigDecimal::new(if negative { -digits } else { digits }, text.len() as i64 - 1 - power);
    let scale = value.fractional_digit_count().max(0);
    Ok(Numeric::from(value.with_scale(scale)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collation::CollationDef;
    use crate::composite::{CompositeDef, CompositeField};
    use crate::inet::Inet;
    use crate::text_format;
    use proptest::prelude::*;

    fn key(ty: SqlType, value: &Datum, order: KeyOrder) -> Vec<u8> {
        let mut out = Vec::new();
        encode(ty, value, order, &mut out).unwrap();
        out
    }

    /// Generates values of type `ty`, biased toward small and special values.
    fn values(ty: SqlType) -> BoxedStrategy<Datum> {
        let text = prop_oneof!["[ab\u{1}\u{7f}é ]{0,4}", ".{0,6}"]
            .prop_map(|s| Datum::text(s.replace('\0', "")));
        let numeric = prop_oneof![
            Just(Numeric::NaN),
            Just(Numeric::Infinity),
            Just(Numeric::NegInfinity),
            (-120i64..120, 0u16..4).prop_map(|(d, s)| Numeric::from_parts(d, s)),
            (any::<i64>(), 0u16..40).prop_map(|(d, s)| Numeric::from_parts(d, s)),
        ];
        match ty {
            SqlType::Bool => any::<bool>().prop_map(Datum::Bool).boxed(),
            SqlType::Int2 => any::<i16>().prop_map(Datum::Int2).boxed(),
            SqlType::Int4 => any::<i32>().prop_map(Datum::Int4).boxed(),
            SqlType::Int8 => any::<i64>().prop_map(Datum::Int8).boxed(),
            SqlType::Float4 => {
                prop_oneof![Just(0.0f32), Just(-0.0), any::<u32>().prop_map(f32::from_bits)]
                    .prop_map(Datum::Float4)
                    .boxed()
            }
            SqlType::Float8 => {
                prop_oneof![Just(0.0f64), Just(-0.0), any::<u64>().prop_map(f64::from_bits)]
                    .prop_map(Datum::Float8)
                    .boxed()
            }
            SqlType::Numeric => numeric.prop_map(Datum::Numeric).boxed(),
            SqlType::Bytea => {
                prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()], 0..5)
                    .prop_map(|v| Datum::Bytea(v.into()))
                    .boxed()
            }
            SqlType::Inet | SqlType::Cidr => (any::<[u8; 4]>(), 0u8..33)
                .prop_map(|(address, bits)| Inet { address: address.into(), bits })
                .prop_map(|inet| Datum::Bytea(inet.to_bytes().into()))
                .boxed(),
            SqlType::PgLsn | SqlType::Xid8 => {
                prop_oneof![0u64..3, any::<u64>()].prop_map(crate::lsn::to_datum).boxed()
            }
            SqlType::Bit | SqlType::Varbit => prop::collection::vec(any::<bool>(), 0..17)
                .prop_map(|bits| crate::bit_string::to_datum(&bits).unwrap())
                .boxed(),
            SqlType::Macaddr | SqlType::Macaddr8 | SqlType::Money | SqlType::Tid => {
                let byte = prop_oneof![Just(0u8), Just(255), any::<u8>()];
                prop::collection::vec(byte, ty.info().len as usize)
                    .prop_map(|bytes| Datum::Bytea(bytes.into()))
                    .boxed()
            }
            SqlType::Composite(row) => {
                let field = |field: &CompositeField| prop::option::of(values(field.ty));
                let or_null = |value: Option<Datum>| value.unwrap_or(Datum::Null);
                let fields: Vec<_> = row.shape().fields.iter().map(field).collect();
                let record = move |fields: Vec<Option<Datum>>| {
                    Datum::Record(Record::new(row, fields.into_iter().map(or_null).collect()))
                };
                fields.prop_map(record).boxed()
            }
            // Letters that differ at each level, contractions, expansions and ignorable characters.
            SqlType::Collated(_) if ty.element().is_none() => {
                "[aAäÄcChHsßeé\u{301}\u{ad} _\\-019あア]{0,4}".prop_map(Datum::text).boxed()
            }
            SqlType::Citext => "[aAäÄİ ]{0,3}".prop_map(Datum::text).boxed(),
            _ if ty.is_stored_raw() => {
                let pattern = match ty {
                    SqlType::Ltree => "([aé-]{1,2}\\.){0,2}[a-]",
                    SqlType::Vector | SqlType::HalfVec => "\\[(-?[0-2](\\.5)?,){0,2}-?[01]\\]",
                    SqlType::TsVector => "([aé]{1,2}(:[1-3][AB]?)? ){0,3}",
                    SqlType::TsQuery => "(!?[aé]{1,2}( [&|] | <-> )){0,2}[ab]",
                    _ => "([aé]{1,2}=>(NULL|[ab]),){0,2}a=>b",
                };
                pattern.prop_map(move |text| text_format::parse(ty, -1, &text).unwrap()).boxed()
            }
            SqlType::Regconfig | SqlType::Regdictionary => {
                (3740u32..3770).prop_map(move |oid| crate::text_search::object(ty, oid)).boxed()
            }
            SqlType::Date => any::<i32>().prop_map(Datum::Date).boxed(),
            SqlType::Timestamp | SqlType::TimestampTz => {
                any::<i64>().prop_map(Datum::Timestamp).boxed()
            }
            SqlType::Time => any::<i64>().prop_map(Datum::Time).boxed(),
            SqlType::TimeTz => (0..86_400_000_000i64, -57_599i32..57_600)
                .prop_map(|(micros, west)| Datum::TimeTz(TimeTz { micros, west }))
                .boxed(),
            SqlType::Interval => prop_oneof![
                (-2i32..3, -61i32..61, -2i64..3).prop_map(|(months, days, half_days)| {
                    Interval::new(months, days, half_days * 43_200_000_000)
                }),
                any::<(i32, i32, i64)>().prop_map(|(m, d, t)| Interval::new(m, d, t)),
            ]
            .prop_map(Datum::Interval)
            .boxed(),
            SqlType::Uuid => any::<[u8; 16]>().prop_map(Datum::Uuid).boxed(),
            SqlType::Oid | SqlType::Xid | SqlType::Cid => any::<u32>().prop_map(Datum::Oid).boxed(),
            SqlType::Char => "[a-z]?".prop_map(Datum::text).boxed(),
            SqlType::Jsonb => {
                let scalar = r#"null|true|false|-?[1-9]|1\.50?|"[a\x01é]{0,2}""#;
                let nested = scalar.prop_recursive(3, 12, 3, |inner| {
                    let parts = |inner| prop::collection::vec(inner, 0..3);
                    prop_oneof![
                        parts(inner.clone().boxed()).prop_map(|v| format!("[{}]", v.join(", "))),
                        parts(
                            ("[ab]{0,2}", inner).prop_map(|(k, v)| format!("\"{k}\": {v}")).boxed()
                        )
                        .prop_map(|v| format!("{{{}}}", v.join(", "))),
                    ]
                });
                nested
                    .prop_map(|text| text.replace('\u{1}', "\\u0001"))
                    .prop_map(|text| Datum::text(crate::json::canonical(&text).unwrap()))
                    .boxed()
            }
            ty if ty.is_oid_alias() => {
                any::<u32>().prop_map(|oid| Datum::Object { oid, name: "x".into() }).boxed()
            }
            range if range.subtype().is_some() => {
                let subtype = range.subtype().unwrap();
                let bound = || {
                    (prop::option::of(values(subtype)), any::<bool>())
                        .prop_map(|(value, is_inclusive)| Bound::new(value, is_inclusive))
                };
                let one = (bound(), bound()).prop_map(|(a, b)| Bounds::new(a, b).ok().flatten());
                prop::collection::vec(one, 1..if range.is_multirange() { 4 } else { 2 })
                    .prop_map(|all| range::normalize(all.into_iter().flatten().collect()))
                    .prop_map(range::to_datum)
                    .boxed()
            }
            array if array.element().is_some() => {
                let element = values(ty.element().unwrap());
                prop::collection::vec(prop_oneof![Just(Datum::Null), element], 0..4)
                    .prop_map(|v| Datum::Array(v.into()))
                    .boxed()
            }
            _ => text.boxed(),
        }
    }

    fn collated(ty: SqlType, locale: &str, is_deterministic: bool) -> SqlType {
        let root = CollationDef::predefined_named("und-x-icu").unwrap();
        let def = CollationDef { locale: locale.to_owned(), is_deterministic, ..root };
        def.check_locale().unwrap();
        ty.with_collation(Some(Collation::intern(def)))
    }

    fn row(types: &[SqlType]) -> SqlType {
        let field = |ty: &SqlType| CompositeField { name: String::new(), ty: *ty, typmod: -1 };
        let def = CompositeDef::anonymous(types.iter().map(field).collect());
        SqlType::Composite(CompositeType::intern(CompositeDef { oid: 1, relation_oid: 2, ..def }))
    }

    /// Returns the types whose keys can be decoded.
    fn decodable_types() -> Vec<SqlType> {
        let inner = row(&[SqlType::Bool, SqlType::BoolArray, SqlType::Bool]);
        let english = collated(SqlType::Text, "en", true);
        let built_in = SqlType::ALL.into_iter().filter(|t| is_orderable(*t) && !t.has_rows());
        let others = [
            inner,
            inner.array().unwrap(),
            row(&[inner, english, SqlType::NumRange]),
            english,
            english.array().unwrap(),
            collated(SqlType::Bpchar, "cs-u-kn-kf-upper", true),
            collated(SqlType::Varchar, "de@collation=phonebook;colAlternate=shifted", true),
        ];
        built_in.chain(others.into_iter().cycle().take(35)).collect()
    }

    fn nondeterministic_types() -> Vec<SqlType> {
        let locales = ["und-u-ks-level2", "de-u-ks-level1", "fr-CA", "ja-u-ka-shifted-ks-level4"];
        locales.map(|locale| collated(SqlType::Text, locale, false)).repeat(5)
    }

    fn typed_pairs(types: Vec<SqlType>) -> impl Strategy<Value = (SqlType, Datum, Datum)> {
        prop::sample::select(types).prop_flat_map(|ty| {
            let value = || prop_oneof![1 => Just(Datum::Null), 9 => values(ty)];
            (Just(ty), value(), value())
        })
    }

    fn all_pairs() -> impl Strategy<Value = (SqlType, Datum, Datum)> {
        typed_pairs([decodable_types(), nondeterministic_types()].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn equal_values_have_the_same_bucket((ty, a, b) in all_pairs()) {
            let buckets = basalt_base::TierBuckets::of_default_tier(3_000);
            let bucket = |value| crate::bucket::bucket_of(&[(ty, value)], buckets).unwrap();
            if compare::compare_ordered(ty, &a, &b, KeyOrder::ASCENDING).is_eq() {
                prop_assert_eq!(bucket(&a), bucket(&b));
            }
        }

        #[test]
        fn values_survive_every_format((ty, value, _) in all_pairs()) {
            let mut stored = Vec::new();
            // NULL has no format, and the generated dates and times may be out of range.
            let is_covered = ty.has_rows() || ty.subtype().is_some() || ty.byte_codec().is_some();
            if is_covered && ty != SqlType::Cidr && binary_format::encode(ty, &value, &mut stored).is_ok()
                && let Ok(decoded) = binary_format::decode(ty, &stored)
            {
                let mut sent = Vec::new();
                binary_format::send(ty, &value, &mut sent).unwrap();
                let parsed = text_format::parse(ty, -1, &text_format::to_string(ty, &value));
                for copy in [decoded, binary_format::receive(ty, &sent).unwrap(), parsed.unwrap()] {
                    prop_assert_eq!(&copy, &value);
                }
            }
        }

        #[test]
        fn encoding_preserves_order(
            (ty, a, b) in all_pairs(), descending in any::<bool>(), nulls_first in any::<bool>()
        ) {
            let order = KeyOrder { descending, nulls_first };
            let expected = compare::compare_ordered(ty, &a, &b, order);
            prop_assert_eq!(key(ty, &a, order).cmp(&key(ty, &b, order)), expected);
        }

        #[test]
        fn keys_decode_to_equal_values(
            (ty, a, b) in typed_pairs(decodable_types()), descending in any::<bool>(), nulls_first in any::<bool>()
        ) {
            let order = KeyOrder { descending, nulls_first };
            let joined = [key(ty, &a, order), key(ty, &b, order)].concat();
            let mut rest = joined.as_slice();
            for value in [&a, &b] {
                let back = decode(ty, order, &mut rest).unwrap();
                prop_assert!(compare::compare_ordered(ty, &back, value, order).is_eq());
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in any::<Vec<u8>>()) {
            for ty in SqlType::ALL.into_iter().chain([row(&[SqlType::Text, SqlType::Bool])]) {
                let _ = binary_format::decode(ty, &bytes);
                let _ = decode(ty, KeyOrder::ASCENDING, &mut bytes.as_slice());
                let _ = decode(ty, KeyOrder::DESCENDING, &mut bytes.as_slice());
            }
        }
    }

    /// Checks the exact bytes of encoded keys. Keys are persisted in snapshots and logs, so these
    /// encodings must never change.
    #[test]
    fn golden_bytes() {
        for (ty, text, expected) in [
            (SqlType::Int4, "1", "0180000001"),
            (SqlType::Int8, "-1", "017fffffffffffffff"),
            (SqlType::Bool, "t", "0101"),
            (SqlType::Text, "ab", "0161620001"),
            (SqlType::Bytea, "\\x00ff", "0100ffff0001"),
            (SqlType::Bpchar, "a  ", "01610001"),
            (SqlType::Float8, "1", "01bff0000000000000"),
            (SqlType::Float4, "-1", "01400fffffffffffff"),
            (SqlType::Numeric, "12.50", "0103800000010d3300"),
            (SqlType::Numeric, "-12.5", "01017ffffffef2ccff"),
            (SqlType::Numeric, "0.0", "0102"),
            (SqlType::Date, "2000-01-02", "0180000001"),
            (SqlType::Int4Array, "{1,NULL}", "010180000001020001"),
            (SqlType::Int4Range, "[1,)", "01010180000001010200"),
            (SqlType::Int4Multirange, "{}", "0100"),
            (SqlType::Varbit, "00000001", "0107800001"),
            (SqlType::Money, "-0.01", "017fffffffffffffff0001"),
            (row(&[SqlType::Bool; 3]), "(,t,)", "0101000102"),
            (collated(SqlType::Text, "sv", true), "Aä", "012b5e7f03010601dc05000141c3a40001"),
            (collated(SqlType::Text, "und-u-ks-level2", false), "Aä", "012b2b0144960001"),
        ] {
            let value = text_format::parse(ty, -1, text).unwrap();
            let bytes = key(ty, &value, KeyOrder::ASCENDING);
            let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
            assert_eq!(hex, expected, "{ty:?} {text}");
        }
        assert_eq!(key(SqlType::Int2, &Datum::Int2(1), KeyOrder::DESCENDING), [1, 0x7f, 0xfe]);
        assert_eq!(key(SqlType::Int2, &Datum::Null, KeyOrder::DESCENDING), [0]);
        assert_eq!(key(SqlType::Int2, &Datum::Null, KeyOrder::ASCENDING), [2]);
    }

    #[test]
    fn prefix_end_is_the_exclusive_upper_bound() {
        assert_eq!(prefix_end(&[1, 2]), Some(vec![1, 3]));
        assert_eq!(prefix_end(&[1, 0xFF]), Some(vec![2]));
        assert_eq!(prefix_end(&[0xFF]), None);
        assert_eq!(prefix_end(&[]), None);
    }

    #[test]
    fn oversized_keys_and_unorderable_types_are_rejected() {
        let long = Datum::text("x".repeat(limits::KEY_BYTES_MAX));
        let error = encode_key([(SqlType::Text, &long, KeyOrder::ASCENDING)]).unwrap_err();
        assert_eq!(error.state, SqlState::ProgramLimitExceeded);
        let error = encode_key([(SqlType::Json, &long, KeyOrder::ASCENDING)]).unwrap_err();
        assert_eq!(error.message, "could not identify a comparison function for type json");
    }
}
