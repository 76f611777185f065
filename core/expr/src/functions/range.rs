//! Functions and operators of ranges and multiranges. All but the constructors are polymorphic.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::Datum;
use basalt_types::SqlType::{
    self, Date, DateMultirange, DateRange, Int4, Int4Multirange, Int4Range, Int8, Int8Multirange,
    Int8Range, NumMultirange, NumRange, Numeric, Text, Timestamp, TimestampTz, TsMultirange,
    TsRange, TstzMultirange, TstzRange,
};
use basalt_types::range::RangeRelation::{
    self, Adjacent, After, Before, BeginsNoEarlier, EndsNoLater, Overlaps,
};
use basalt_types::range::{self, Bound, Bounds};

use super::{text, unexpected};
use crate::function::{Function, row};
use crate::operator::TypeOperators;

const RANGE: SqlType = SqlType::AnyRange;
const MULTI: SqlType = SqlType::AnyMultirange;
const ELEMENT: SqlType = SqlType::AnyElement;
const BOOL: SqlType = SqlType::Bool;

#[rustfmt::skip]
pub(crate) const OPERATORS: TypeOperators = &[
    ("&&", 3857), ("@>", 3858), ("@>", 3859), ("<@", 3860), ("<@", 3861), ("-|-", 3862), ("<<", 3863),
    (">>", 3864), ("&<", 3865), ("&>", 3866), ("+", 3867), ("*", 3868), ("-", 3869), ("&&", 4246),
    ("&&", 4247), ("&&", 4248), ("@>", 4249), ("@>", 4250), ("@>", 4251), ("@>", 4541), ("<@", 4252),
    ("<@", 4253), ("<@", 4254), ("<@", 4542), ("-|-", 4255), ("-|-", 4256), ("-|-", 4257), ("<<", 4258),
    ("<<", 4259), ("<<", 4260), (">>", 4261), (">>", 4262), (">>", 4263), ("&<", 4264), ("&<", 4265),
    ("&<", 4266), ("&>", 4267), ("&>", 4268), ("&>", 4269), ("+", 4270), ("-", 4271), ("*", 4272),
];

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(3840, "int4range", &[Int4, Int4], Int4Range, |a, _| construct_range(a)).non_strict(),
    row(3841, "int4range", &[Int4, Int4, Text], Int4Range, |a, _| construct_range(a)).non_strict(),
    row(4280, "int4multirange", &[], Int4Multirange, |a, _| construct_multirange(a)),
    row(4282, "int4multirange", &[Int4Range], Int4Multirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    row(3945, "int8range", &[Int8, Int8], Int8Range, |a, _| construct_range(a)).non_strict(),
    row(3946, "int8range", &[Int8, Int8, Text], Int8Range, |a, _| construct_range(a)).non_strict(),
    row(4295, "int8multirange", &[], Int8Multirange, |a, _| construct_multirange(a)),
    row(4297, "int8multirange", &[Int8Range], Int8Multirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    row(3844, "numrange", &[Numeric, Numeric], NumRange, |a, _| construct_range(a)).non_strict(),
    row(3845, "numrange", &[Numeric, Numeric, Text], NumRange, |a, _| construct_range(a)).non_strict(),
    row(4283, "nummultirange", &[], NumMultirange, |a, _| construct_multirange(a)),
    row(4285, "nummultirange", &[NumRange], NumMultirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    row(3941, "daterange", &[Date, Date], DateRange, |a, _| construct_range(a)).non_strict(),
    row(3942, "daterange", &[Date, Date, Text], DateRange, |a, _| construct_range(a)).non_strict(),
    row(4292, "datemultirange", &[], DateMultirange, |a, _| construct_multirange(a)),
    row(4294, "datemultirange", &[DateRange], DateMultirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    row(3933, "tsrange", &[Timestamp, Timestamp], TsRange, |a, _| construct_range(a)).non_strict(),
    row(3934, "tsrange", &[Timestamp, Timestamp, Text], TsRange, |a, _| construct_range(a)).non_strict(),
    row(4286, "tsmultirange", &[], TsMultirange, |a, _| construct_multirange(a)),
    row(4288, "tsmultirange", &[TsRange], TsMultirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    row(3937, "tstzrange", &[TimestampTz, TimestampTz], TstzRange, |a, _| construct_range(a)).non_strict(),
    row(3938, "tstzrange", &[TimestampTz, TimestampTz, Text], TstzRange, |a, _| construct_range(a)).non_strict(),
    row(4289, "tstzmultirange", &[], TstzMultirange, |a, _| construct_multirange(a)),
    row(4291, "tstzmultirange", &[TstzRange], TstzMultirange, |a, _| construct_multirange(a)).non_strict().variadic(),
    // The constructors of the user-defined types. The first argument only has the type.
    row(16_358, crate::RANGE_CONSTRUCTOR, &[RANGE, ELEMENT, ELEMENT], RANGE, |a, _| construct_range(&a[1..])).non_strict(),
    row(16_359, crate::RANGE_CONSTRUCTOR, &[RANGE, ELEMENT, ELEMENT, Text], RANGE, |a, _| construct_range(&a[1..])).non_strict(),
    row(3848, "lower", &[RANGE], ELEMENT, |a, _| bound(a, |hull| hull.lower)),
    row(3849, "upper", &[RANGE], ELEMENT, |a, _| bound(a, |hull| hull.upper)),
    row(3850, "isempty", &[RANGE], BOOL, |a, _| Ok(Datum::Bool(ranges(a, 0)?.is_empty()))),
    row(3851, "lower_inc", &[RANGE], BOOL, |a, _| test(a, |hull| hull.lower.is_inclusive)),
    row(3852, "upper_inc", &[RANGE], BOOL, |a, _| test(a, |hull| hull.upper.is_inclusive)),
    row(3853, "lower_inf", &[RANGE], BOOL, |a, _| test(a, |hull| hull.lower.value.is_none())),
    row(3854, "upper_inf", &[RANGE], BOOL, |a, _| test(a, |hull| hull.upper.value.is_none())),
    row(4235, "lower", &[MULTI], ELEMENT, |a, _| bound(a, |hull| hull.lower)),
    row(4236, "upper", &[MULTI], ELEMENT, |a, _| bound(a, |hull| hull.upper)),
    row(4237, "isempty", &[MULTI], BOOL, |a, _| Ok(Datum::Bool(ranges(a, 0)?.is_empty()))),
    row(4238, "lower_inc", &[MULTI], BOOL, |a, _| test(a, |hull| hull.lower.is_inclusive)),
    row(4239, "upper_inc", &[MULTI], BOOL, |a, _| test(a, |hull| hull.upper.is_inclusive)),
    row(4240, "lower_inf", &[MULTI], BOOL, |a, _| test(a, |hull| hull.lower.value.is_none())),
    row(4241, "upper_inf", &[MULTI], BOOL, |a, _| test(a, |hull| hull.upper.value.is_none())),
    row(4298, "multirange", &[RANGE], MULTI, |a, _| Ok(a[0].clone())),
    row(4057, "range_merge", &[RANGE, RANGE], RANGE, |a, _| {
        Ok(range::to_datum(range::hull(&range::union(ranges(a, 0)?, ranges(a, 1)?))))
    }),
    row(4228, "range_merge", &[MULTI], RANGE, |a, _| Ok(range::to_datum(range::hull(ranges(a, 0)?)))),
    // `unnest` of a multirange, which returns its rows as an array.
    row(1293, "multirange_unnest", &[MULTI], SqlType::AnyArray, |a, _| {
        Ok(Datum::Array(ranges(a, 0)?.iter().charging(60).map(|part| range::to_datum([part.clone()])).collect()))
    }),
    row(3857, "range_overlaps", &[RANGE, RANGE], BOOL, |a, _| relates(a, Overlaps)),
    row(3858, "range_contains_elem", &[RANGE, ELEMENT], BOOL, |a, _| contains(a, 0, 1)),
    row(3859, "range_contains", &[RANGE, RANGE], BOOL, |a, _| contains(a, 0, 1)),
    row(3860, "elem_contained_by_range", &[ELEMENT, RANGE], BOOL, |a, _| contains(a, 1, 0)),
    row(3861, "range_contained_by", &[RANGE, RANGE], BOOL, |a, _| contains(a, 1, 0)),
    row(3862, "range_adjacent", &[RANGE, RANGE], BOOL, |a, _| relates(a, Adjacent)),
    row(3863, "range_before", &[RANGE, RANGE], BOOL, |a, _| relates(a, Before)),
    row(3864, "range_after", &[RANGE, RANGE], BOOL, |a, _| relates(a, After)),
    row(3865, "range_overleft", &[RANGE, RANGE], BOOL, |a, _| relates(a, EndsNoLater)),
    row(3866, "range_overright", &[RANGE, RANGE], BOOL, |a, _| relates(a, BeginsNoEarlier)),
    row(3867, "range_union", &[RANGE, RANGE], RANGE, |a, _| contiguous(a, "union", range::union)),
    row(3868, "range_intersect", &[RANGE, RANGE], RANGE, |a, _| combine(a, range::intersection)),
    row(3869, "range_minus", &[RANGE, RANGE], RANGE, |a, _| contiguous(a, "difference", range::difference)),
    row(4246, "range_overlaps_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, Overlaps)),
    row(4247, "multirange_overlaps_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, Overlaps)),
    row(4248, "multirange_overlaps_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, Overlaps)),
    row(4249, "multirange_contains_elem", &[MULTI, ELEMENT], BOOL, |a, _| contains(a, 0, 1)),
    row(4250, "multirange_contains_range", &[MULTI, RANGE], BOOL, |a, _| contains(a, 0, 1)),
    row(4251, "multirange_contains_multirange", &[MULTI, MULTI], BOOL, |a, _| contains(a, 0, 1)),
    row(4541, "range_contains_multirange", &[RANGE, MULTI], BOOL, |a, _| contains(a, 0, 1)),
    row(4252, "elem_contained_by_multirange", &[ELEMENT, MULTI], BOOL, |a, _| contains(a, 1, 0)),
    row(4253, "range_contained_by_multirange", &[RANGE, MULTI], BOOL, |a, _| contains(a, 1, 0)),
    row(4254, "multirange_contained_by_multirange", &[MULTI, MULTI], BOOL, |a, _| contains(a, 1, 0)),
    row(4542, "multirange_contained_by_range", &[MULTI, RANGE], BOOL, |a, _| contains(a, 1, 0)),
    row(4255, "range_adjacent_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, Adjacent)),
    row(4256, "multirange_adjacent_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, Adjacent)),
    row(4257, "multirange_adjacent_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, Adjacent)),
    row(4258, "range_before_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, Before)),
    row(4259, "multirange_before_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, Before)),
    row(4260, "multirange_before_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, Before)),
    row(4261, "range_after_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, After)),
    row(4262, "multirange_after_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, After)),
    row(4263, "multirange_after_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, After)),
    row(4264, "range_overleft_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, EndsNoLater)),
    row(4265, "multirange_overleft_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, EndsNoLater)),
    row(4266, "multirange_overleft_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, EndsNoLater)),
    row(4267, "range_overright_multirange", &[RANGE, MULTI], BOOL, |a, _| relates(a, BeginsNoEarlier)),
    row(4268, "multirange_overright_range", &[MULTI, RANGE], BOOL, |a, _| relates(a, BeginsNoEarlier)),
    row(4269, "multirange_overright_multirange", &[MULTI, MULTI], BOOL, |a, _| relates(a, BeginsNoEarlier)),
    row(4270, "multirange_union", &[MULTI, MULTI], MULTI, |a, _| combine(a, range::union)),
    row(4271, "multirange_minus", &[MULTI, MULTI], MULTI, |a, _| combine(a, range::difference)),
    row(4272, "multirange_intersect", &[MULTI, MULTI], MULTI, |a, _| combine(a, range::intersection)),
];

fn ranges(args: &[Datum], at: usize) -> SqlResult<&[Bounds]> {
    match args.get(at) {
        Some(Datum::Ranges(ranges)) => Ok(ranges),
        _ => Err(unexpected(args, at)),
    }
}

/// Implements a range constructor. A NULL bound is unbounded, and the optional third argument gives
/// the inclusivity (default `[)`).
fn construct_range(args: &[Datum]) -> SqlResult<Datum> {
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
    let lower = Bound::new(Some(args[0].clone()), flags.starts_with('['));
    let upper = Bound::new(Some(args[1].clone()), flags.ends_with(']'));
    Bounds::new(lower, upper).map(range::to_datum)
}

fn construct_multirange(args: &[Datum]) -> SqlResult<Datum> {
    let mut all = Vec::with_capacity(args.len());
    for at in 0..args.len() {
        match &args[at] {
            Datum::Null if args.len() == 1 => return Ok(Datum::Null),
            Datum::Null => {
                let message = "multirange values cannot contain null members";
                return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
            }
            _ => all.extend_from_slice(ranges(args, at)?),
        }
    }
    Ok(range::to_datum(range::normalize(all)))
}

/// Returns the value of the outer bound that `select` picks, or NULL if there is none.
fn bound(args: &[Datum], select: fn(Bounds) -> Bound) -> SqlResult<Datum> {
    Ok(range::hull(ranges(args, 0)?).and_then(|hull| select(hull).value).unwrap_or(Datum::Null))
}

/// Returns whether `holds` is true of the outer bounds. The result is false for an empty value.
fn test(args: &[Datum], holds: fn(Bounds) -> bool) -> SqlResult<Datum> {
    Ok(Datum::Bool(range::hull(ranges(args, 0)?).is_some_and(holds)))
}

/// Returns whether the argument at index `whole` contains the ranges or element at index `part`.
fn contains(args: &[Datum], whole: usize, part: usize) -> SqlResult<Datum> {
    let whole = ranges(args, whole)?;
    Ok(Datum::Bool(match &args[part] {
        Datum::Ranges(parts) => range::contains(whole, parts),
        element => range::contains_value(whole, element),
    }))
}

fn relates(args: &[Datum], relation: RangeRelation) -> SqlResult<Datum> {
    Ok(Datum::Bool(range::has_relation(ranges(args, 0)?, ranges(args, 1)?, relation)))
}

type SetOperation = fn(&[Bounds], &[Bounds]) -> Vec<Bounds>;

fn combine(args: &[Datum], operation: SetOperation) -> SqlResult<Datum> {
    Ok(range::to_datum(operation(ranges(args, 0)?, ranges(args, 1)?)))
}

/// Combines two ranges into one. Fails with 22000, naming the operation, if that has a gap.
fn contiguous(args: &[Datum], name: &str, operation: SetOperation) -> SqlResult<Datum> {
    let parts = operation(ranges(args, 0)?, ranges(args, 1)?);
    if parts.len() > 1 {
        let message = format!("result of range {name} would not be contiguous");
        return Err(SqlError::new(SqlState::DataException, message));
    }
    Ok(range::to_datum(parts))
}
