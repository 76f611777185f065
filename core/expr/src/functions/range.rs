//! Range functions and operators, with one overload per range type.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::range::{Bound, Range, RangeRelation};
use basalt_types::{Datum, FormatSettings, SqlType};

use super::text;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const BOOL: SqlType = SqlType::Bool;

/// The first OID of the range functions. PostgreSQL has one polymorphic `anyrange` function for
/// each, whereas Basalt gives every range type a block of 100 OIDs starting at this one.
pub const FIRST_OID: u32 = 15_000;

/// The range types, in the order of their OID blocks.
pub const TYPES: [SqlType; 6] = [
    SqlType::Int4Range,
    SqlType::Int8Range,
    SqlType::NumRange,
    SqlType::DateRange,
    SqlType::TsRange,
    SqlType::TstzRange,
];

/// The range operators. Each entry is the name, whether the left and the right operand are ranges
/// (rather than elements), and the function's offset in the OID block.
pub const OPERATORS: [(&str, bool, bool, u32); 13] = [
    ("@>", true, true, 7),
    ("@>", true, false, 8),
    ("<@", true, true, 9),
    ("<@", false, true, 10),
    ("&&", true, true, 11),
    ("<<", true, true, 12),
    (">>", true, true, 13),
    ("&<", true, true, 14),
    ("&>", true, true, 15),
    ("-|-", true, true, 16),
    ("+", true, true, 17),
    ("*", true, true, 18),
    ("-", true, true, 19),
];

macro_rules! rows {
    ($table:ident, $place:literal, $name:literal, $range:ident, $value:ident, $two:literal, $three:literal) => {
        pub(super) static $table: &[Function] = {
            const RANGE: SqlType = SqlType::$range;
            const VALUE: SqlType = SqlType::$value;
            const OID: u32 = FIRST_OID + 100 * $place;
            &[
                row($two, $name, &[VALUE, VALUE], RANGE, |a, _| construct_range(VALUE, a))
                    .non_strict(),
                row($three, $name, &[VALUE, VALUE, TEXT], RANGE, |a, _| construct_range(VALUE, a))
                    .non_strict(),
                row(OID, "lower", &[RANGE], VALUE, |a, _| bound(VALUE, a, |b| b.0.value)),
                row(OID + 1, "upper", &[RANGE], VALUE, |a, _| bound(VALUE, a, |b| b.1.value)),
                row(OID + 2, "isempty", &[RANGE], BOOL, |a, _| {
                    Ok(Datum::Bool(range(VALUE, a, 0)?.0.is_none()))
                }),
                row(OID + 3, "lower_inc", &[RANGE], BOOL, |a, _| {
                    test_bounds(VALUE, a, |b| b.0.is_inclusive)
                }),
                row(OID + 4, "upper_inc", &[RANGE], BOOL, |a, _| {
                    test_bounds(VALUE, a, |b| b.1.is_inclusive)
                }),
                row(OID + 5, "lower_inf", &[RANGE], BOOL, |a, _| {
                    test_bounds(VALUE, a, |b| b.0.value.is_none())
                }),
                row(OID + 6, "upper_inf", &[RANGE], BOOL, |a, _| {
                    test_bounds(VALUE, a, |b| b.1.value.is_none())
                }),
                row(OID + 7, "range_contains", &[RANGE, RANGE], BOOL, |a, _| {
                    contains(VALUE, a, 0, 1)
                }),
                row(OID + 8, "range_contains_elem", &[RANGE, VALUE], BOOL, |a, _| {
                    Ok(Datum::Bool(range(VALUE, a, 0)?.contains_value(&a[1], VALUE)))
                }),
                row(OID + 9, "range_contained_by", &[RANGE, RANGE], BOOL, |a, _| {
                    contains(VALUE, a, 1, 0)
                }),
                row(OID + 10, "elem_contained_by_range", &[VALUE, RANGE], BOOL, |a, _| {
                    Ok(Datum::Bool(range(VALUE, a, 1)?.contains_value(&a[0], VALUE)))
                }),
                row(OID + 11, "range_overlaps", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::Overlaps)
                }),
                row(OID + 12, "range_before", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::Before)
                }),
                row(OID + 13, "range_after", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::After)
                }),
                row(OID + 14, "range_overleft", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::EndsNoLater)
                }),
                row(OID + 15, "range_overright", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::BeginsNoEarlier)
                }),
                row(OID + 16, "range_adjacent", &[RANGE, RANGE], BOOL, |a, _| {
                    relates(VALUE, a, RangeRelation::Adjacent)
                }),
                row(OID + 17, "range_union", &[RANGE, RANGE], RANGE, |a, _| {
                    combine_ranges(VALUE, a, |a, b| a.union(b, VALUE))
                }),
                row(OID + 18, "range_intersect", &[RANGE, RANGE], RANGE, |a, _| {
                    combine_ranges(VALUE, a, |a, b| Ok(a.intersection(b, VALUE)))
                }),
                row(OID + 19, "range_minus", &[RANGE, RANGE], RANGE, |a, _| {
                    combine_ranges(VALUE, a, |a, b| a.difference(b, VALUE))
                }),
                row(OID + 20, "range_merge", &[RANGE, RANGE], RANGE, |a, _| {
                    combine_ranges(VALUE, a, |a, b| Ok(a.span(b, VALUE)))
                }),
            ]
        };
    };
}

rows!(INT4, 0, "int4range", Int4Range, Int4, 3840, 3841);
rows!(INT8, 1, "int8range", Int8Range, Int8, 3945, 3946);
rows!(NUMERIC, 2, "numrange", NumRange, Numeric, 3844, 3845);
rows!(DATE, 3, "daterange", DateRange, Date, 3941, 3942);
rows!(TIMESTAMP, 4, "tsrange", TsRange, Timestamp, 3933, 3934);
rows!(TIMESTAMPTZ, 5, "tstzrange", TstzRange, TimestampTz, 3937, 3938);

fn range(subtype: SqlType, args: &[Datum], at: usize) -> SqlResult<Range> {
    Range::from_canonical(subtype, text(args, at)?)
}

fn range_datum(subtype: SqlType, range: &Range) -> Datum {
    Datum::text(range.to_text(subtype, FormatSettings::defaults()))
}

/// Implements a range constructor. A NULL bound is unbounded, and the optional third argument gives
/// the inclusivity (default `[)`).
fn construct_range(subtype: SqlType, args: &[Datum]) -> SqlResult<Datum> {
    let flags = match args.get(2) {
        None => "[)",
        Some(Datum::Null) => {
            let message = "range constructor flags argument must not be null";
            return Err(SqlError::new(SqlState::DataException, message));
        }
        Some(_) => text(args, 2)?,
    };
    if !["[)", "[]", "(]", "()"].contains(&flags) {
        let hint = "Valid values are \"[]\", \"[)\", \"(]\", and \"()\".";
        return Err(
            SqlError::new(SqlState::SyntaxError, "invalid range bound flags").with_hint(hint)
        );
    }
    let bound = |value: &Datum, is_inclusive: bool| {
        let value = Some(value.clone()).filter(|value| !value.is_null());
        Bound { is_inclusive: is_inclusive && value.is_some(), value }
    };
    let lower = bound(&args[0], flags.starts_with('['));
    let upper = bound(&args[1], flags.ends_with(']'));
    Ok(range_datum(subtype, &Range::new(subtype, lower, upper)?))
}

/// Returns the value that `select` picks from the lower and upper bounds of the range `args[0]`,
/// whose element type is `subtype`. Returns NULL if the range is empty or unbounded on that side.
fn bound(
    subtype: SqlType,
    args: &[Datum],
    select: fn((Bound, Bound)) -> Option<Datum>,
) -> SqlResult<Datum> {
    let bounds = range(subtype, args, 0)?.0;
    Ok(bounds.and_then(|bounds| select((bounds.lower, bounds.upper))).unwrap_or(Datum::Null))
}

/// Returns whether `predicate` holds for the lower and upper bounds of the range `args[0]`, whose
/// element type is `subtype`. The result is false for an empty range.
fn test_bounds(
    subtype: SqlType,
    args: &[Datum],
    predicate: fn((Bound, Bound)) -> bool,
) -> SqlResult<Datum> {
    let bounds = range(subtype, args, 0)?.0;
    Ok(Datum::Bool(bounds.is_some_and(|bounds| predicate((bounds.lower, bounds.upper)))))
}

fn contains(subtype: SqlType, args: &[Datum], whole: usize, part: usize) -> SqlResult<Datum> {
    let (whole, part) = (range(subtype, args, whole)?, range(subtype, args, part)?);
    Ok(Datum::Bool(whole.contains(&part, subtype)))
}

fn relates(subtype: SqlType, args: &[Datum], relation: RangeRelation) -> SqlResult<Datum> {
    let (left, right) = (range(subtype, args, 0)?, range(subtype, args, 1)?);
    Ok(Datum::Bool(left.has_relation(&right, relation, subtype)))
}

fn combine_ranges(
    subtype: SqlType,
    args: &[Datum],
    join: fn(&Range, &Range) -> SqlResult<Range>,
) -> SqlResult<Datum> {
    let (left, right) = (range(subtype, args, 0)?, range(subtype, args, 1)?);
    Ok(range_datum(subtype, &join(&left, &right)?))
}
