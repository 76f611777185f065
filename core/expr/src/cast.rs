//! Type casts: which casts are allowed in which context, following PostgreSQL's `pg_cast`, and
//! their implementations.
//!
//! Some casts depend on session settings, such as the text form of dates, times, floats and
//! `bytea`, and conversions that involve a time zone. [`depends_on_session`] identifies them.
//!
//! In addition to the listed casts, every type can be cast to text by assignment and from text
//! explicitly (I/O conversion), and an array can be cast wherever its elements can.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use basalt_types::composite::CompositeType;
use basalt_types::datetime::{self, DAY_MICROS, Interval, TimeTz, arithmetic};
use basalt_types::inet::Inet;
use basalt_types::{
    Array, Datum, Numeric, Record, SqlType, TextContext, bit_string, compare, composite, lsn,
    macaddr, money, numeric, text_format, text_search, typmod,
};

use super::cast::CastContext::{Assignment, Explicit, Implicit};
use crate::functions::extensions;

/// The syntactic context of a cast, which determines whether it is allowed. Each context also
/// allows the casts of the preceding ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CastContext {
    /// Anywhere in an expression, without cast syntax.
    Implicit,
    /// An assignment to a column in INSERT or UPDATE.
    Assignment,
    /// `CAST(x AS t)` or `x::t`.
    Explicit,
}

/// A source type, its target types, and the most restrictive context that allows these casts.
type CastRule = (SqlType, &'static [SqlType], CastContext);

const INTEGERS_FROM_NUMERIC: &[SqlType] = &[SqlType::Int2, SqlType::Int4, SqlType::Int8];

static CASTS: &[CastRule] = &[
    (
        SqlType::Int2,
        &[
            SqlType::Int4,
            SqlType::Int8,
            SqlType::Float4,
            SqlType::Float8,
            SqlType::Numeric,
            SqlType::Oid,
        ],
        Implicit,
    ),
    (
        SqlType::Int4,
        &[SqlType::Int8, SqlType::Float4, SqlType::Float8, SqlType::Numeric, SqlType::Oid],
        Implicit,
    ),
    (SqlType::Int8, &[SqlType::Float4, SqlType::Float8, SqlType::Numeric, SqlType::Oid], Implicit),
    (SqlType::Float4, &[SqlType::Float8], Implicit),
    (SqlType::Numeric, &[SqlType::Float4, SqlType::Float8], Implicit),
    (SqlType::Char, &[SqlType::Text], Implicit),
    (SqlType::Name, &[SqlType::Text], Implicit),
    (SqlType::Text, &[SqlType::Bpchar, SqlType::Varchar, SqlType::Name], Implicit),
    (SqlType::Varchar, &[SqlType::Text, SqlType::Name, SqlType::Bpchar], Implicit),
    (SqlType::Bpchar, &[SqlType::Varchar, SqlType::Text, SqlType::Name], Implicit),
    (SqlType::Date, &[SqlType::Timestamp, SqlType::TimestampTz], Implicit),
    (SqlType::Timestamp, &[SqlType::TimestampTz], Implicit),
    (SqlType::Time, &[SqlType::Interval, SqlType::TimeTz], Implicit),
    (SqlType::Int4, &[SqlType::Int2], Assignment),
    (SqlType::Int8, &[SqlType::Int2, SqlType::Int4], Assignment),
    (SqlType::Float4, INTEGERS_FROM_NUMERIC, Assignment),
    (SqlType::Float4, &[SqlType::Numeric], Assignment),
    (SqlType::Float8, INTEGERS_FROM_NUMERIC, Assignment),
    (SqlType::Float8, &[SqlType::Float4, SqlType::Numeric], Assignment),
    (SqlType::Numeric, INTEGERS_FROM_NUMERIC, Assignment),
    (SqlType::Oid, &[SqlType::Int4, SqlType::Int8], Assignment),
    (SqlType::Regproc, &[SqlType::Regprocedure], Implicit),
    (SqlType::Regprocedure, &[SqlType::Regproc], Implicit),
    (SqlType::Regoper, &[SqlType::Regoperator], Implicit),
    (SqlType::Regoperator, &[SqlType::Regoper], Implicit),
    (SqlType::Text, &[SqlType::Regclass], Implicit),
    (SqlType::Varchar, &[SqlType::Regclass], Implicit),
    (SqlType::Text, &[SqlType::Char], Assignment),
    (SqlType::Varchar, &[SqlType::Char], Assignment),
    (SqlType::Bpchar, &[SqlType::Char], Assignment),
    (SqlType::Timestamp, &[SqlType::Date, SqlType::Time], Assignment),
    (
        SqlType::TimestampTz,
        &[SqlType::Timestamp, SqlType::Date, SqlType::Time, SqlType::TimeTz],
        Assignment,
    ),
    (SqlType::TimeTz, &[SqlType::Time], Assignment),
    (SqlType::Interval, &[SqlType::Time], Assignment),
    (SqlType::Json, &[SqlType::Jsonb], Assignment),
    (SqlType::Cidr, &[SqlType::Inet], Implicit),
    (SqlType::Inet, &[SqlType::Cidr], Assignment),
    (SqlType::Xid8, &[SqlType::Xid], Explicit),
    (SqlType::Citext, &[SqlType::Text, SqlType::Varchar], Implicit),
    (SqlType::Bit, &[SqlType::Varbit], Implicit),
    (SqlType::Varbit, &[SqlType::Bit], Implicit),
    (SqlType::Bit, &[SqlType::Int4, SqlType::Int8], Explicit),
    (SqlType::Int4, &[SqlType::Bit], Explicit),
    (SqlType::Int8, &[SqlType::Bit], Explicit),
    (SqlType::Macaddr, &[SqlType::Macaddr8], Implicit),
    (SqlType::Macaddr8, &[SqlType::Macaddr], Implicit),
    (SqlType::Money, &[SqlType::Numeric], Assignment),
    (SqlType::Numeric, &[SqlType::Money], Assignment),
    (SqlType::Int4, &[SqlType::Money], Assignment),
    (SqlType::Int8, &[SqlType::Money], Assignment),
    (SqlType::Jsonb, &[SqlType::Json], Assignment),
    (
        SqlType::Jsonb,
        &[
            SqlType::Bool,
            SqlType::Numeric,
            SqlType::Int2,
            SqlType::Int4,
            SqlType::Int8,
            SqlType::Float4,
            SqlType::Float8,
        ],
        Explicit,
    ),
    (SqlType::Bool, &[SqlType::Int4], Explicit),
    (SqlType::Int4, &[SqlType::Bool, SqlType::Char], Explicit),
    (SqlType::Char, &[SqlType::Int4], Explicit),
];

/// Iterates over the source, target and context of the casts that do not follow from a general
/// rule, such as those for arrays, OID aliases and conversion through text.
pub fn declared() -> impl Iterator<Item = (SqlType, SqlType, CastContext)> {
    let provided = extensions::modules().flat_map(|module| module.casts);
    CASTS
        .iter()
        .flat_map(|(from, targets, context)| targets.iter().map(|to| (*from, *to, *context)))
        .chain(provided.map(|cast| (cast.from, cast.to, cast.context)))
}

fn is_oid_or_integer(ty: SqlType) -> bool {
    matches!(ty, SqlType::Oid | SqlType::Int2 | SqlType::Int4 | SqlType::Int8)
}

fn is_string(ty: SqlType) -> bool {
    ty.info().category == 'S'
}

/// Returns the most restrictive context that allows a cast from `from` to `to`, or `None` if there
/// is no such cast. Every type casts to itself implicitly.
pub fn cast_context(from: SqlType, to: SqlType) -> Option<CastContext> {
    let (from, to) = (from.uncollated(), to.uncollated());
    if from == to || from == SqlType::Unknown {
        return Some(Implicit);
    }
    if from == SqlType::Void && !is_string(to) || to == SqlType::Void || to == SqlType::Unknown {
        return None;
    }
    if from.is_row() && to.is_row() {
        let is_anonymous = |ty: SqlType| ty.info().oid == SqlType::Record.info().oid;
        let has_anonymous_record = is_anonymous(from) || is_anonymous(to);
        return has_anonymous_record.then_some(Implicit);
    }
    if from.range_family().is_some_and(|family| family.multirange == to) {
        return Some(Explicit);
    }
    let listed = CASTS.iter().find(|(source, targets, _)| *source == from && targets.contains(&to));
    if let Some((_, _, context)) = listed {
        return Some(*context);
    }
    if let Some(cast) = extensions::declared_cast(from, to) {
        return Some(cast.context);
    }
    let is_object = |ty: SqlType| ty.is_oid_alias() || ty.is_search_object();
    match (from.element(), to.element()) {
        (Some(from), Some(to)) => cast_context(from, to),
        // An object identifier type such as `regclass` is an OID that is displayed as a name.
        _ if is_object(from) && to == SqlType::Oid => Some(Implicit),
        _ if is_object(to) && is_oid_or_integer(from) => Some(Implicit),
        _ if is_object(from) && matches!(to, SqlType::Int4 | SqlType::Int8) => Some(Assignment),
        _ if is_string(to) => Some(Assignment),
        _ if is_string(from) => Some(Explicit),
        _ => None,
    }
}

/// Returns whether a cast from `from` to `to` is allowed in `context`.
pub fn can_coerce(from: SqlType, to: SqlType, context: CastContext) -> bool {
    cast_context(from, to).is_some_and(|needed| needed <= context)
}

/// Returns whether `from` is binary coercible to `to`, so that the cast leaves the datum unchanged.
pub fn is_relabel(from: SqlType, to: SqlType) -> bool {
    let (from, to) = (from.uncollated(), to.uncollated());
    let texts = [SqlType::Text, SqlType::Varchar];
    from == to
        || (from == SqlType::Jsonb && to == SqlType::Json)
        || (texts.contains(&from) && (texts.contains(&to) || to == SqlType::Bpchar))
        || (from == SqlType::Name && to == SqlType::Text)
        || matches!((from, to), (SqlType::Bit, SqlType::Varbit) | (SqlType::Varbit, SqlType::Bit))
}

/// Returns whether the result of the cast depends on the session's time zone, its format settings
/// or the current time.
pub fn depends_on_session(from: SqlType, to: SqlType) -> bool {
    let (from, to) = (from.uncollated(), to.uncollated());
    let (from, to) = (from.element().unwrap_or(from), to.element().unwrap_or(to));
    let is_nested = |ty: SqlType| ty.is_row() || ty.subtype().is_some();
    if is_nested(from) || is_nested(to) {
        let is_same_value =
            from == to || to == SqlType::Record || to.is_multirange() && is_nested(from);
        return !is_same_value && [from, to].into_iter().any(composite::depends_on_style);
    }
    let is_text = |ty: SqlType| is_string(ty) || ty == SqlType::Unknown;
    let has_zone = |ty| matches!(ty, SqlType::TimestampTz | SqlType::TimeTz);
    let is_temporal = |ty: SqlType| matches!(ty.info().category, 'D' | 'T');
    let has_configurable_output = |ty| {
        is_temporal(ty)
            || matches!(ty, SqlType::Float4 | SqlType::Float8 | SqlType::Bytea | SqlType::Point)
    };
    from != to
        && ((is_text(from) && is_temporal(to))
            || (has_configurable_output(from) && is_text(to))
            || (has_zone(from) || has_zone(to)))
}

/// Returns the 42846 error for a cast that does not exist.
pub fn cannot_cast(from: SqlType, to: SqlType) -> SqlError {
    let (from, to) = (from.sql_name(), to.sql_name());
    SqlError::new(SqlState::CannotCoerce, format!("cannot cast type {from} to {to}"))
}

/// The type modifier of the cast to `timestamptz` that stands in for one of PostgreSQL's cross-type
/// comparisons, such as `date < timestamptz`. See [`convert_for_comparison`].
pub const COMPARISON_TYPMOD: i32 = -2;

/// Converts a `date` or `timestamp`, or an array of them, to the `timestamptz` with which it is
/// compared. A value that is out of range becomes one between the valid timestamps and infinity.
/// It is not a valid timestamp itself, so the result must only be compared or hashed.
pub fn convert_for_comparison(
    value: Datum,
    from: SqlType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    let is_late = match &value {
        Datum::Date(days) => *days > 0,
        Datum::Timestamp(micros) => *micros > 0,
        Datum::Array(array) => {
            let from = from.element().unwrap_or(from);
            let convert = |element: &Datum| {
                charge(100);
                convert_for_comparison(element.clone(), from, context)
            };
            return array.map(convert).map(Datum::Array);
        }
        _ => return Ok(value),
    };
    let beyond = if is_late {
        datetime::TIMESTAMP_INFINITY - 1
    } else {
        datetime::TIMESTAMP_NEG_INFINITY + 1
    };
    match convert(value, from, SqlType::TimestampTz, context) {
        Err(error) if error.state == SqlState::DatetimeFieldOverflow => {
            Ok(Datum::Timestamp(beyond))
        }
        converted => converted,
    }
}

/// Casts `value` from type `from` to type `to`, without applying a type modifier. NULL stays NULL.
///
/// Errors: 22003, 22P02 and other data exceptions for an invalid value; 42846 if there is no such
/// cast.
pub fn convert(
    value: Datum,
    from: SqlType,
    to: SqlType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    if value.is_null() || is_relabel(from, to) {
        return Ok(value);
    }
    let (from, to) = (from.uncollated(), to.uncollated());
    if let Some(converted) = convert_number(&value, to)? {
        return Ok(converted);
    }
    if matches!(value, Datum::Bytea(_) | Datum::Array(_))
        && let Some(cast) = extensions::declared_cast(from, to)
    {
        return (cast.convert)(&value);
    }
    match (value, to) {
        (value @ Datum::Record(_), SqlType::Record) => Ok(value),
        (Datum::Record(record), SqlType::Composite(to)) => convert_record(record, to, context),
        (value @ Datum::Ranges(_), _) if to.is_multirange() => Ok(value),
        (value, SqlType::Bit) if is_integer_to_bits(from, to) => integer_to_bits(&value, -1),
        (Datum::Bytea(bits), SqlType::Int4 | SqlType::Int8) => bits_to_integer(&bits, to),
        (Datum::Bytea(bytes), SqlType::Macaddr8) => {
            Ok(Datum::Bytea(macaddr::extend(&bytes)?.into()))
        }
        (Datum::Bytea(bytes), SqlType::Macaddr) => {
            Ok(Datum::Bytea(macaddr::shorten(&bytes)?.into()))
        }
        (Datum::Bytea(bytes), SqlType::Numeric) => {
            Ok(Datum::Numeric(Numeric::from_parts(money::cents(&bytes)?, 2)))
        }
        (Datum::Text(text), _) if is_string(from) || from == SqlType::Unknown => {
            convert_text(text, from, to, context)
        }
        (Datum::Text(text), _) if from == SqlType::Json && to == SqlType::Jsonb => {
            text_format::parse(to, -1, &text)
        }
        (Datum::Text(text), _) if from == SqlType::Jsonb && !is_string(to) => {
            convert_jsonb(&text, to)
        }
        (Datum::Text(text), SqlType::Int4) if from == SqlType::Char => {
            Ok(Datum::Int4(i32::from(text.bytes().next().unwrap_or(0) as i8)))
        }
        (Datum::Int4(v), SqlType::Char) => int4_to_char(v),
        (Datum::Int4(v), SqlType::Bool) => Ok(Datum::Bool(v != 0)),
        (Datum::Bool(v), SqlType::Int4) => Ok(Datum::Int4(i32::from(v))),
        (Datum::Bool(v), to) if is_string(to) => Ok(Datum::text(if v { "true" } else { "false" })),
        (Datum::Array(array), _) if to.element().is_some() => {
            convert_array(&array, from, to, context)
        }
        (value, SqlType::Xid) if from == SqlType::Xid8 => {
            Ok(Datum::Oid(lsn::from_datum(&value)? as u32))
        }
        (Datum::Bytea(bytes), SqlType::Inet) if from == SqlType::Cidr => Ok(Datum::Bytea(bytes)),
        (Datum::Bytea(bytes), SqlType::Cidr) if from == SqlType::Inet => {
            let inet = Inet::from_bytes(&bytes)?;
            Ok(Datum::Bytea(Inet { address: inet.network(), ..inet }.to_bytes().into()))
        }
        // Unlike the output function, the cast always includes the netmask length.
        (Datum::Bytea(bytes), to) if from == SqlType::Inet && is_string(to) => {
            text_format::parse(to, -1, &Inet::from_bytes(&bytes)?.text(SqlType::Cidr))
        }
        (value, to) if is_string(to) => {
            text_format::parse(to, -1, &text_format::to_string_in(from, &value, context.style))
        }
        (value, _) => convert_time(&value, from, to, context),
    }
}

/// Returns the 42846 error for a row of `count` fields that is cast to a type with another number.
pub(crate) fn wrong_field_count(count: usize, to: CompositeType) -> SqlError {
    let few = if count < to.shape().fields.len() { "few" } else { "many" };
    cannot_cast(SqlType::Record, SqlType::Composite(to))
        .with_detail(format!("Input has too {few} columns."))
}

/// Returns the 42846 error for a row whose field at the zero-based position `at` has the type
/// `from`, which cannot be cast to the type of that field in `to`.
pub(crate) fn cannot_cast_field(from: SqlType, to: CompositeType, at: usize) -> SqlError {
    let (from, wanted) = (from.sql_name(), to.shape().fields[at].ty.sql_name());
    cannot_cast(SqlType::Record, SqlType::Composite(to))
        .with_detail(format!("Cannot cast type {from} to {wanted} in column {}.", at + 1))
}

/// Casts a row field by field.
fn convert_record(
    record: Record,
    to: CompositeType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    if record.ty().is_identical(to) {
        return Ok(Datum::Record(record));
    }
    if record.ty() == to {
        return Ok(Datum::Record(Record::new(to, record.fields_as(to))));
    }
    if record.fields().len() != to.shape().fields.len() {
        return Err(wrong_field_count(record.fields().len(), to));
    }
    let mut values = Vec::with_capacity(record.fields().len());
    for (at, ((from, value), field)) in record.entries().zip(to.shape().fields.iter()).enumerate() {
        if !value.is_null() && cast_context(from.ty, field.ty).is_none() {
            return Err(cannot_cast_field(from.ty, to, at));
        }
        let value = convert(value.clone(), from.ty, field.ty, context)?;
        values.push(typmod::apply(field.ty, field.typmod, value, false)?);
    }
    Ok(Datum::Record(Record::new(to, values)))
}

/// Returns whether the cast is one from integers to `bit`, whose result depends on the length.
#[inline]
pub(crate) fn is_integer_to_bits(from: SqlType, to: SqlType) -> bool {
    use SqlType::{Bit, BitArray, Int4, Int4Array, Int8, Int8Array};
    matches!((to, from), (Bit, Int4 | Int8) | (BitArray, Int4Array | Int8Array))
}

/// Casts an integer, or each in an array, to `bit(length)`: its rightmost bits, sign-extended.
pub(crate) fn integer_to_bits(value: &Datum, length: i32) -> SqlResult<Datum> {
    let number = match value {
        Datum::Int4(number) => i64::from(*number),
        Datum::Int8(number) => *number,
        Datum::Array(array) => return array.map(|v| integer_to_bits(v, length)).map(Datum::Array),
        _ => return Ok(Datum::Null),
    };
    bit_string::check_length(length.max(1) as usize)?;
    let bits = (0..length.max(1)).rev().map(|shift| (number >> shift.min(63)) & 1 == 1);
    bit_string::to_datum(&bits.collect::<Vec<bool>>())
}

fn bits_to_integer(bytes: &[u8], to: SqlType) -> SqlResult<Datum> {
    let bits = bit_string::unpack(bytes);
    let number = bits.iter().fold(0i64, |number, bit| (number << 1) | i64::from(*bit));
    match (to, bits.len()) {
        (SqlType::Int4, ..=32) => Ok(Datum::Int4(number as i32)),
        (SqlType::Int8, ..=64) => Ok(Datum::Int8(number)),
        _ => Err(numeric::out_of_range(&to.sql_name())),
    }
}

/// Casts between date and time types.
fn convert_time(
    value: &Datum,
    from: SqlType,
    to: SqlType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    let zone = &context.style.zone;
    // Converts a timestamp to local time in the session's time zone.
    let local = |micros: i64| match from {
        SqlType::TimestampTz => arithmetic::to_local(micros, zone),
        _ => Ok(micros),
    };
    Ok(match (value, to) {
        (Datum::Date(days), SqlType::Timestamp) => {
            Datum::Timestamp(datetime::date_to_timestamp(*days)?)
        }
        (Datum::Date(days), SqlType::TimestampTz) => {
            Datum::Timestamp(arithmetic::from_local(datetime::date_to_timestamp(*days)?, zone)?)
        }
        (Datum::Timestamp(micros), SqlType::TimestampTz) => {
            Datum::Timestamp(arithmetic::from_local(*micros, zone)?)
        }
        (Datum::Timestamp(micros), SqlType::Timestamp) => Datum::Timestamp(local(*micros)?),
        (Datum::Timestamp(micros), SqlType::Date) => {
            Datum::Date(datetime::timestamp_to_date(local(*micros)?))
        }
        (Datum::Timestamp(micros), _) if datetime::is_infinite(*micros) => Datum::Null,
        (Datum::Timestamp(micros), SqlType::Time) => {
            Datum::Time(local(*micros)?.rem_euclid(DAY_MICROS))
        }
        (Datum::Timestamp(micros), SqlType::TimeTz) => {
            let (time, east) = (local(*micros)?.rem_euclid(DAY_MICROS), zone.seconds_at(*micros));
            Datum::TimeTz(TimeTz { micros: time, west: -east })
        }
        (Datum::Time(micros), SqlType::Interval) => Datum::Interval(Interval::new(0, 0, *micros)),
        (Datum::Time(micros), SqlType::TimeTz) => {
            let today = arithmetic::to_local(context.now(), zone)?.div_euclid(DAY_MICROS);
            let east = zone.seconds_at_local(today * DAY_MICROS + micros);
            Datum::TimeTz(TimeTz { micros: *micros, west: -east })
        }
        (Datum::TimeTz(time), SqlType::Time) => Datum::Time(time.micros),
        (Datum::Interval(interval), SqlType::Time) => {
            Datum::Time(interval.micros.rem_euclid(DAY_MICROS))
        }
        _ => return Err(cannot_cast(from, to)),
    })
}

fn convert_array(
    array: &Array,
    from: SqlType,
    to: SqlType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    let (Some(source), Some(target)) = (from.element(), to.element()) else {
        return Err(cannot_cast(from, to));
    };
    let array = array.map(|element| {
        charge(100);
        convert(element.clone(), source, target, context)
    })?;
    if from.is_vector() == to.is_vector() || array.is_empty() {
        return Ok(Datum::Array(array));
    }
    // The subscripts of a vector start at 0, although its value is stored with a lower bound of 1.
    let dimensions = array.lengths().starting_at(&[i32::from(to.is_vector())])?;
    Ok(Datum::Array(Array::new(dimensions, array.to_vec())))
}

fn convert_text(
    text: Arc<str>,
    from: SqlType,
    to: SqlType,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    let text = if from == SqlType::Bpchar && to != SqlType::Bpchar {
        compare::trim_padding(&text).into()
    } else {
        text
    };
    match to {
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar => Ok(Datum::Text(text)),
        _ => text_format::parse_in(to, -1, &text, context),
    }
}

/// Casts a `jsonb` number to any numeric type, or a `jsonb` boolean to `boolean`.
fn convert_jsonb(text: &str, to: SqlType) -> SqlResult<Datum> {
    let kind = match (text.as_bytes().first(), to) {
        (Some(b't' | b'f'), SqlType::Bool) => return Ok(Datum::Bool(text == "true")),
        (Some(b'-' | b'0'..=b'9'), to) if to != SqlType::Bool => {
            let number = convert_numeric(&Numeric::parse(text)?, to)?;
            return number.ok_or_else(|| cannot_cast(SqlType::Jsonb, to));
        }
        (Some(b't' | b'f'), _) => "boolean",
        (Some(b'n'), _) => "null",
        (Some(b'"'), _) => "string",
        (Some(b'['), _) => "array",
        (Some(b'{'), _) => "object",
        _ => "numeric",
    };
    let message = format!("cannot cast jsonb {kind} to type {}", to.sql_name());
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

fn int4_to_char(value: i32) -> SqlResult<Datum> {
    match u8::try_from(value) {
        Ok(0) => Ok(Datum::text("")),
        Ok(byte) if byte.is_ascii() => Ok(Datum::text(char::from(byte).to_string())),
        Ok(_) => Err(SqlError::unsupported("a \"char\" that is not ASCII")),
        Err(_) if (-128..0).contains(&value) => {
            Err(SqlError::unsupported("a \"char\" that is not ASCII"))
        }
        Err(_) => Err(numeric::out_of_range("\"char\"")),
    }
}

/// Casts between numeric types, including OIDs. Returns `None` if the source or target is not
/// numeric.
fn convert_number(value: &Datum, to: SqlType) -> SqlResult<Option<Datum>> {
    let converted = match value {
        Datum::Oid(oid) if to.is_search_object() => Some(text_search::object(to, *oid)),
        Datum::Int2(v) => convert_integer(i64::from(*v), to)?,
        Datum::Int4(v) => convert_integer(i64::from(*v), to)?,
        Datum::Int8(v) => convert_integer(*v, to)?,
        Datum::Object { oid, .. } if to == SqlType::Oid => Some(Datum::Oid(*oid)),
        Datum::Oid(v) | Datum::Object { oid: v, .. } => match to {
            // The bits are preserved, so an OID of 2^31 or more becomes a negative integer.
            SqlType::Int4 => Some(Datum::Int4(*v as i32)),
            SqlType::Int8 => Some(Datum::Int8(i64::from(*v))),
            _ => None,
        },
        Datum::Float4(v) if to == SqlType::Numeric => Some(Datum::Numeric(Numeric::from_f32(*v))),
        Datum::Float4(v) => convert_float(f64::from(*v), to)?,
        Datum::Float8(v) => convert_float(*v, to)?,
        Datum::Numeric(v) => convert_numeric(v, to)?,
        _ => None,
    };
    Ok(converted)
}

fn narrow<T: TryFrom<i64>>(value: i64, ty: SqlType) -> SqlResult<T> {
    T::try_from(value).map_err(|_| numeric::out_of_range(&ty.sql_name()))
}

fn convert_integer(value: i64, to: SqlType) -> SqlResult<Option<Datum>> {
    Ok(Some(match to {
        SqlType::Int2 => Datum::Int2(narrow(value, to)?),
        SqlType::Int4 => Datum::Int4(narrow(value, to)?),
        SqlType::Int8 => Datum::Int8(value),
        SqlType::Float4 => Datum::Float4(value as f32),
        SqlType::Float8 => Datum::Float8(value as f64),
        SqlType::Numeric => Datum::Numeric(Numeric::from(value)),
        SqlType::Money => {
            let cents = value.checked_mul(100).ok_or_else(|| numeric::out_of_range("bigint"))?;
            money::to_datum(Some(cents))?
        }
        SqlType::Regconfig | SqlType::Regdictionary => {
            text_search::object(to, narrow(value, SqlType::Oid)?)
        }
        SqlType::Oid => match (u32::try_from(value), i32::try_from(value)) {
            (Ok(oid), _) => Datum::Oid(oid),
            (_, Ok(negative)) => Datum::Oid(negative as u32),
            _ => return Err(numeric::out_of_range("OID")),
        },
        _ => return Ok(None),
    }))
}

/// Rounds `value` to the nearest integer with ties to even, like PostgreSQL's use of `rint`. Fails
/// with 22003, naming the target type `ty`, if the result does not fit in 64 bits.
fn float_to_integer(value: f64, ty: SqlType) -> SqlResult<i64> {
    let rounded = value.round_ties_even();
    // -2^63 is exact as a double, 2^63 is the first double out of range.
    if !(-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&rounded) {
        return Err(numeric::out_of_range(&ty.sql_name()));
    }
    Ok(rounded as i64)
}

fn convert_float(value: f64, to: SqlType) -> SqlResult<Option<Datum>> {
    Ok(Some(match to {
        SqlType::Int2 => Datum::Int2(narrow(float_to_integer(value, to)?, to)?),
        SqlType::Int4 => Datum::Int4(narrow(float_to_integer(value, to)?, to)?),
        SqlType::Int8 => Datum::Int8(float_to_integer(value, to)?),
        SqlType::Float4 => Datum::Float4(narrow_float(value)?),
        SqlType::Float8 => Datum::Float8(value),
        SqlType::Numeric => Datum::Numeric(Numeric::from_f64(value)),
        _ => return Ok(None),
    }))
}

fn narrow_float(value: f64) -> SqlResult<f32> {
    let narrowed = value as f32;
    if narrowed.is_infinite() && !value.is_infinite() {
        return Err(float_overflow());
    }
    if narrowed == 0.0 && value != 0.0 {
        return Err(float_underflow());
    }
    Ok(narrowed)
}

/// Returns the 22003 error for floating-point overflow.
pub fn float_overflow() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "value out of range: overflow")
}

/// Returns the 22003 error for floating-point underflow.
pub fn float_underflow() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "value out of range: underflow")
}

fn convert_numeric(value: &Numeric, to: SqlType) -> SqlResult<Option<Datum>> {
    let name = to.sql_name();
    Ok(Some(match to {
        SqlType::Int2 => Datum::Int2(narrow(value.to_i64(&name)?, to)?),
        SqlType::Int4 => Datum::Int4(narrow(value.to_i64(&name)?, to)?),
        SqlType::Int8 => Datum::Int8(value.to_i64(&name)?),
        SqlType::Float4 => Datum::Float4(value.to_f32()?),
        SqlType::Float8 => Datum::Float8(value.to_f64()?),
        SqlType::Numeric => Datum::Numeric(value.clone()),
        SqlType::Money => {
            money::to_datum(Some(value.multiply(&Numeric::from(100))?.to_i64("bigint")?))?
        }
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_types::FormatSettings;

    /// Checks that casts give the same results as PostgreSQL. Each case is a source type, its input
    /// text, a target type, and the result of `(source 'text')::target`.
    #[test]
    fn values_convert_as_in_postgresql() {
        use SqlType::*;
        for (from, text, to, expected) in [
            (Float8, "2.5", Int4, "2"),
            (Float8, "3.5", Int4, "4"),
            (Float8, "-2.5", Int4, "-2"),
            (Numeric, "2.5", Int4, "3"),
            (Float8, "NaN", Int4, "integer out of range"),
            (Float8, "1e20", Int8, "bigint out of range"),
            (Float8, "9223372036854775807", Int8, "bigint out of range"),
            (Int8, "2147483648", Int4, "integer out of range"),
            (Int4, "40000", Int2, "smallint out of range"),
            (Numeric, "NaN", Int4, "cannot convert NaN to integer"),
            (Float8, "1e50", Float4, "value out of range: overflow"),
            (Float8, "1e-50", Float4, "value out of range: underflow"),
            (Float4, "0.1", Float8, "0.10000000149011612"),
            (Float4, "0.1", Numeric, "0.1"),
            (Bool, "t", Text, "true"),
            (Bool, "t", Int4, "1"),
            (Int4, "2", Bool, "t"),
            (Bpchar, "a  ", Text, "a"),
            (Date, "2020-01-02", Timestamp, "2020-01-02 00:00:00"),
            (TimestampTz, "2020-01-02 03:00+00", Date, "2020-01-02"),
            (Text, "12", Int4, "12"),
            (Text, "x", Int4, "invalid input syntax for type integer: \"x\""),
            (Int4, "65", Char, "A"),
            (Int4, "-1", Oid, "4294967295"),
            (Int8, "-5000000000", Oid, "OID out of range"),
            (Int4Array, "{1,NULL}", TextArray, "{1,NULL}"),
            (TextArray, "{1,2}", Int8Array, "{1,2}"),
            (Bool, "t", Date, "cannot cast type boolean to date"),
        ] {
            let value = text_format::parse(from, -1, text).unwrap();
            let context = TextContext::new(FormatSettings::defaults(), 0);
            let got = match convert(value, from, to, &context) {
                Ok(value) => text_format::to_string(to, &value),
                Err(error) => error.message,
            };
            assert_eq!(got, expected, "{from:?} {text} to {to:?}");
        }
    }

    #[test]
    fn contexts_nest() {
        assert!(can_coerce(SqlType::Int4, SqlType::Int8, Implicit));
        assert!(!can_coerce(SqlType::Int8, SqlType::Int4, Implicit));
        assert!(can_coerce(SqlType::Int8, SqlType::Int4, Assignment));
        assert!(!can_coerce(SqlType::Text, SqlType::Int4, Assignment));
        assert!(can_coerce(SqlType::Text, SqlType::Int4, Explicit));
        assert!(can_coerce(SqlType::Uuid, SqlType::Text, Assignment));
        assert!(!can_coerce(SqlType::Bool, SqlType::Date, Explicit));
        assert!(can_coerce(SqlType::Unknown, SqlType::Uuid, Implicit));
        assert!(can_coerce(SqlType::Int4Array, SqlType::Int8Array, Implicit));
    }
}
