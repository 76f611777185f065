//! The simple functions that PostgreSQL 16 to 18 have added.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use basalt_types::SqlType::{Bool, Int4, Int8, Interval, Text, TimestampTz};
use basalt_types::array::ArrayDims;
use basalt_types::datetime::arithmetic::add_in_zone;
use basalt_types::{Array, Datum, Record, SqlType, compare, text_format};

use super::time::zone;
use super::{array, integer, interval, text, timestamp, unexpected};
use crate::context::EvalContext;
use crate::function::{ANY_ARRAY, Function, SAME_ARRAY, row};

/// The implementation of `array_sort`. Its array is the only field of a row, because a datum does
/// not tell its type. It returns such a row too.
pub static SORT_ARRAY: &Function = &ROWS[0];
/// The implementation of `pg_input_is_valid`. The only field of its second argument has the type.
pub static IS_VALID_INPUT: &Function = &ROWS[1];

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(15_470, "basalt_sort_array", &[SqlType::Record, Bool, Bool], SqlType::Record, |a, _| sort(a)).since(5),
    row(15_471, "basalt_is_valid_input", &[Text, SqlType::Record], Bool, is_valid_input).stable().since(5),
    row(6381, "array_reverse", &[ANY_ARRAY], SAME_ARRAY, |a, _| {
        let all = array(a, 0)?;
        with_items(all, items_of(all).into_iter().rev().collect(), all.first_subscript())
    }).since(5),
    row(6215, "array_shuffle", &[ANY_ARRAY], SAME_ARRAY, |a, c| {
        let all = array(a, 0)?;
        with_items(all, sample(items_of(all), usize::MAX, c), all.first_subscript())
    }).volatile().since(5),
    row(6216, "array_sample", &[ANY_ARRAY, Int4], SAME_ARRAY, array_sample).volatile().since(5),
    row(6339, "random", &[Int4, Int4], Int4, |a, c| random(a, c).map(|n| Datum::Int4(n as i32))).volatile().since(5),
    row(6340, "random", &[Int8, Int8], Int8, |a, c| random(a, c).map(Datum::Int8)).volatile().since(5),
    row(6221, "date_add", &[TimestampTz, Interval], TimestampTz, |a, c| date_add(a, interval(a, 1)?, c)).stable().since(5),
    row(6222, "date_add", &[TimestampTz, Interval, Text], TimestampTz, |a, c| date_add(a, interval(a, 1)?, c)).since(5),
    row(6223, "date_subtract", &[TimestampTz, Interval], TimestampTz, |a, c| date_add(a, interval(a, 1)?.negate()?, c)).stable().since(5),
    row(6273, "date_subtract", &[TimestampTz, Interval, Text], TimestampTz, |a, c| date_add(a, interval(a, 1)?.negate()?, c)).since(5),
    row(6330, "to_bin", &[Int4], Text, |a, _| Ok(Datum::text(format!("{:b}", integer(a, 0)? as i32)))).since(5),
    row(6331, "to_bin", &[Int8], Text, |a, _| Ok(Datum::text(format!("{:b}", integer(a, 0)?)))).since(5),
    row(6332, "to_oct", &[Int4], Text, |a, _| Ok(Datum::text(format!("{:o}", integer(a, 0)? as i32)))).since(5),
    row(6333, "to_oct", &[Int8], Text, |a, _| Ok(Datum::text(format!("{:o}", integer(a, 0)?)))).since(5),
];

/// Returns the items of the first dimension of `all`, each as the elements that it consists of.
fn items_of(all: &Array) -> Vec<&[Datum]> {
    let count = all.lengths().first().copied().unwrap_or(1);
    all.chunks((all.len() / count).max(1)).collect()
}

/// Returns an array with the inner dimensions of `all`, whose `items` are numbered from `first`.
fn with_items(all: &Array, items: Vec<&[Datum]>, first: i32) -> SqlResult<Datum> {
    if items.is_empty() {
        return Ok(Datum::Array(Array::from([])));
    }
    let mut bounds = Vec::from_iter((0..).map_while(|dimension| all.lengths().bounds(dimension)));
    bounds[0] = (first, first + (items.len() as i32 - 1));
    Ok(Datum::Array(Array::new(ArrayDims::from_bounds(&bounds)?, items.concat())))
}

fn sort(args: &[Datum]) -> SqlResult<Datum> {
    let [Datum::Record(row), Datum::Bool(is_descending), Datum::Bool(nulls_first)] = args else {
        return Err(unexpected(args, 0));
    };
    let ty = row.shape().fields.first().and_then(|field| field.ty.element());
    let (Some(ty), [Datum::Array(all)]) = (ty, row.fields()) else { return Ok(Datum::Null) };
    if !basalt_types::memcomparable::is_orderable(ty) {
        return Err(basalt_types::memcomparable::not_orderable(ty));
    }
    let directed = |order: Ordering| if *is_descending { order.reverse() } else { order };
    let compare_elements = |(a, b): (&Datum, &Datum)| {
        charge(10 + a.data_bytes().min(b.data_bytes()) / 2);
        match a.is_null().cmp(&b.is_null()) {
            Ordering::Equal if a.is_null() => Ordering::Equal,
            Ordering::Equal => directed(compare::compare(ty, a, b)),
            // Within a subarray, NULL is the greatest value.
            order if all.is_multidimensional() => directed(order),
            order if *nulls_first => order.reverse(),
            order => order,
        }
    };
    let mut items = items_of(all);
    items.sort_by(|a, b| {
        let mut orders = a.iter().zip(*b).map(compare_elements);
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    let sorted = with_items(all, items, all.first_subscript())?;
    Ok(Datum::Record(Record::new(row.ty(), vec![sorted])))
}

/// Returns the random number generator of one call, which a replay of its transaction gets again.
fn generator(context: &EvalContext) -> basalt_runtime::Rng {
    let fresh = context.rng.borrow_mut().next_u64();
    basalt_runtime::Rng::from_u64(context.catalog.map_or(fresh, |of| of.draw_random(fresh)))
}

/// Returns at most `count` of `items` in a random order, by a partial Fisher-Yates shuffle.
fn sample<T>(mut items: Vec<T>, count: usize, context: &EvalContext) -> Vec<T> {
    let (mut rng, length) = (generator(context), items.len());
    for at in 0..count.min(length) {
        items.swap(at, at + rng.below((length - at) as u64) as usize);
    }
    items.truncate(count);
    items
}

fn array_sample(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let all = array(args, 0)?;
    let items = items_of(all);
    let count = usize::try_from(integer(args, 1)?).ok().filter(|count| *count <= items.len());
    let Some(count) = count else {
        let message = format!("sample size must be between 0 and {}", items.len());
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    };
    with_items(all, sample(items, count, context), 1)
}

/// Returns a uniformly distributed integer between the two `args`, inclusive.
fn random(args: &[Datum], context: &EvalContext) -> SqlResult<i64> {
    let (low, high) = (integer(args, 0)?, integer(args, 1)?);
    if low > high {
        let message = "lower bound must be less than or equal to upper bound";
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    let mut rng = generator(context);
    let offset = match high.abs_diff(low).checked_add(1) {
        Some(count) => rng.below(count),
        None => rng.next_u64(),
    };
    Ok(low.wrapping_add_unsigned(offset))
}

/// Adds `step` to the first argument, in the zone that the third names or else in the session's.
fn date_add(
    args: &[Datum],
    step: basalt_types::datetime::Interval,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let zone = if args.len() > 2 { &zone::named(text(args, 2)?)? } else { context.zone() };
    add_in_zone(timestamp(args, 0)?, step, zone).map(Datum::Timestamp)
}

fn is_valid_input(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let [_, Datum::Record(row)] = args else { return Err(unexpected(args, 1)) };
    let shape = row.shape();
    let Some(field) = shape.fields.first() else { return Ok(Datum::Null) };
    match text_format::parse_in(field.ty, field.typmod, text(args, 0)?, &context.text()) {
        Err(error) if error.state == SqlState::FeatureNotSupported => Err(error),
        parsed => Ok(Datum::Bool(parsed.is_ok())),
    }
}
