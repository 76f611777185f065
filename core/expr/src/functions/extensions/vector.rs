//! The functions, operators, casts and aggregates of pgvector. `vector` and `halfvec` have the same
//! ones, which differ only in the precision of their results.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge};
use basalt_types::SqlType::{Bit, Float4Array, Float8, Float8Array, HalfVec, Int4, Int4Array};
use basalt_types::SqlType::{NumericArray, Vector};
use basalt_types::extension::vector::{check_dimensions, elements, precision, to_datum};
use basalt_types::inverted::Strategy;
use basalt_types::{Datum, FormatSettings, SqlType, bit_string};
use basalt_vector::code::Metric;
use basalt_vector::distance;

use super::module::{Cast, Module, Strategies, cast};
use crate::aggregate::{Aggregate, AggregateSteps};
use crate::cast::CastContext::{Assignment, Implicit};
use crate::function::{Function, row};
use crate::functions::{bytes, count, integer};
use crate::operator::TypeOperators;

pub(super) static MODULE: Module = Module {
    functions: ROWS,
    operators: OPERATORS,
    casts: CASTS,
    aggregates: AGGREGATES,
    strategies,
    ..Module::EMPTY
};

#[rustfmt::skip]
const OPERATORS: TypeOperators = &[
    ("<->", 14_520), ("<#>", 14_521), ("<=>", 14_522), ("<+>", 14_523),
    ("+", 14_531), ("-", 14_532), ("*", 14_533), ("||", 14_534),
    ("<->", 14_540), ("<#>", 14_541), ("<=>", 14_542), ("<+>", 14_543),
    ("+", 14_551), ("-", 14_552), ("*", 14_553), ("||", 14_554),
    ("<~>", 14_560), ("<%>", 14_561),
];

fn strategies(function: &Function, _: &FormatSettings) -> Strategies {
    let metric = match function.oid {
        14_520 | 14_540 => Metric::Euclidean,
        14_521 | 14_541 => Metric::NegativeInnerProduct,
        14_522 | 14_542 => Metric::Cosine,
        _ => return [None; 2],
    };
    [Some(Strategy::Nearest(metric)); 2]
}

/// Declares the functions of each type, given its first OID, its name and that of its norm.
#[rustfmt::skip]
macro_rules! functions {
    ($(($ty:ident, $oid:literal, $name:literal, $norm:literal)),*) => { &[$(
        row($oid, "l2_distance", &[$ty, $ty], Float8, |a, _| measure($ty, a, |x, y| distance::squared_euclidean(x, y).sqrt())),
        row($oid + 1, concat!($name, "_negative_inner_product"), &[$ty, $ty], Float8, |a, _| measure($ty, a, |x, y| -distance::inner_product(x, y))),
        row($oid + 2, "cosine_distance", &[$ty, $ty], Float8, |a, _| measure($ty, a, distance::cosine)),
        row($oid + 3, "l1_distance", &[$ty, $ty], Float8, |a, _| measure($ty, a, distance::taxicab)),
        row($oid + 4, "inner_product", &[$ty, $ty], Float8, |a, _| measure($ty, a, distance::inner_product)),
        row($oid + 5, concat!($name, "_l2_squared_distance"), &[$ty, $ty], Float8, |a, _| measure($ty, a, distance::squared_euclidean)),
        row($oid + 6, "vector_dims", &[$ty], Int4, |a, _| count(bytes(a, 0)?.len() / precision($ty).element_bytes())),
        row($oid + 7, $norm, &[$ty], Float8, |a, _| Ok(Datum::Float8(distance::norm(&argument($ty, a, 0)?)))),
        row($oid + 8, "l2_normalize", &[$ty], $ty, |a, _| normalize($ty, &argument($ty, a, 0)?)),
        row($oid + 9, "binary_quantize", &[$ty], Bit, |a, _| quantize(&argument($ty, a, 0)?)),
        row($oid + 10, "subvector", &[$ty, Int4, Int4], $ty, |a, _| subvector($ty, a)),
        row($oid + 11, concat!($name, "_add"), &[$ty, $ty], $ty, |a, _| combine($ty, a, |x, y| x + y)),
        row($oid + 12, concat!($name, "_sub"), &[$ty, $ty], $ty, |a, _| combine($ty, a, |x, y| x - y)),
        row($oid + 13, concat!($name, "_mul"), &[$ty, $ty], $ty, |a, _| multiply($ty, a)),
        row($oid + 14, concat!($name, "_concat"), &[$ty, $ty], $ty, |a, _| to_datum($ty, &[argument($ty, a, 0)?, argument($ty, a, 1)?].concat())),
        row($oid + 15, concat!($name, "_cmp"), &[$ty, $ty], Int4, |a, _| Ok(Datum::Int4(bytes(a, 0)?.cmp(bytes(a, 1)?) as i32))),
        )*
        row(14_560, "hamming_distance", &[Bit, Bit], Float8, |a, _| Ok(Datum::Float8(count_bits(a)?.different))),
        row(14_561, "jaccard_distance", &[Bit, Bit], Float8, |a, _| Ok(Datum::Float8(count_bits(a)?.jaccard()))),
    ] };
}

static ROWS: &[Function] =
    functions![(Vector, 14_520, "vector", "vector_norm"), (HalfVec, 14_540, "halfvec", "l2_norm")];

#[rustfmt::skip]
const CASTS: &[Cast] = &[
    cast(Int4Array, Vector, Assignment, |value| from_array(Vector, value)),
    cast(Float4Array, Vector, Assignment, |value| from_array(Vector, value)),
    cast(Float8Array, Vector, Assignment, |value| from_array(Vector, value)),
    cast(NumericArray, Vector, Assignment, |value| from_array(Vector, value)),
    cast(Int4Array, HalfVec, Assignment, |value| from_array(HalfVec, value)),
    cast(Float4Array, HalfVec, Assignment, |value| from_array(HalfVec, value)),
    cast(Float8Array, HalfVec, Assignment, |value| from_array(HalfVec, value)),
    cast(NumericArray, HalfVec, Assignment, |value| from_array(HalfVec, value)),
    cast(Vector, Float4Array, Implicit, |value| to_array(Vector, value)),
    cast(HalfVec, Float4Array, Assignment, |value| to_array(HalfVec, value)),
    cast(Vector, HalfVec, Implicit, |value| to_datum(HalfVec, &of_value(Vector, value)?)),
    cast(HalfVec, Vector, Assignment, |value| to_datum(Vector, &of_value(HalfVec, value)?)),
];

static AGGREGATES: &[Aggregate] = &[
    Aggregate::from_steps(14_570, "sum", &[Vector], Vector, &SUM),
    Aggregate::from_steps(14_571, "sum", &[HalfVec], HalfVec, &SUM),
    Aggregate::from_steps(14_572, "avg", &[Vector], Vector, &AVERAGE),
    Aggregate::from_steps(14_573, "avg", &[HalfVec], HalfVec, &AVERAGE),
];

/// The state of both aggregates is the number of vectors followed by the sum of each dimension, all
/// as little-endian doubles.
const SUM: AggregateSteps = AggregateSteps {
    state: SqlType::Bytea,
    start: |ty, value| {
        Ok(to_state([1.0].into_iter().chain(of_value(ty, value)?.into_iter().map(f64::from))))
    },
    combine: |ty, first, second| {
        let (first, second) = (from_state(first)?, from_state(second)?);
        check_same_dimensions(ty, first.len().saturating_sub(1), second.len().saturating_sub(1))?;
        Ok(to_state(first.into_iter().zip(second).map(|(a, b)| a + b)))
    },
    finish: |ty, state| {
        checked_result(ty, from_state(state)?.into_iter().skip(1).map(|sum| sum as f32))
    },
};

const AVERAGE: AggregateSteps = AggregateSteps {
    finish: |ty, state| {
        let sums = from_state(state)?;
        checked_result(ty, sums.iter().skip(1).map(|sum| (sum / sums[0]) as f32))
    },
    ..SUM
};

fn to_state(numbers: impl Iterator<Item = f64>) -> Datum {
    Datum::Bytea(numbers.charging(2).flat_map(f64::to_le_bytes).collect::<Vec<u8>>().into())
}

fn from_state(state: &Datum) -> SqlResult<Vec<f64>> {
    let (numbers, _) = bytes(std::slice::from_ref(state), 0)?.as_chunks::<8>();
    Ok(numbers.iter().copied().map(f64::from_le_bytes).collect())
}

fn argument(ty: SqlType, args: &[Datum], at: usize) -> SqlResult<Vec<f32>> {
    bytes(args, at).map(|stored| elements(ty, stored))
}

fn of_value(ty: SqlType, value: &Datum) -> SqlResult<Vec<f32>> {
    argument(ty, std::slice::from_ref(value), 0)
}

fn check_same_dimensions(ty: SqlType, first: usize, second: usize) -> SqlResult<()> {
    if first == second {
        return Ok(());
    }
    let message = format!("different {} dimensions {first} and {second}", ty.name());
    Err(SqlError::new(SqlState::DataException, message))
}

/// Returns both arguments. Fails with `22000` if their dimensions differ.
fn pair(ty: SqlType, args: &[Datum]) -> SqlResult<(Vec<f32>, Vec<f32>)> {
    let (first, second) = (argument(ty, args, 0)?, argument(ty, args, 1)?);
    check_same_dimensions(ty, first.len(), second.len()).map(|()| (first, second))
}

fn measure(ty: SqlType, args: &[Datum], distance: fn(&[f32], &[f32]) -> f64) -> SqlResult<Datum> {
    let (first, second) = pair(ty, args)?;
    let distance = distance(&first, &second);
    // Processors differ in the sign of the NaN that they produce.
    Ok(Datum::Float8(if distance.is_nan() { f64::NAN } else { distance }))
}

fn range_error(kind: &str) -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, format!("value out of range: {kind}"))
}

/// Returns the vector with the computed `elements`. Fails with `22003` if one has overflowed.
fn checked_result(ty: SqlType, elements: impl Iterator<Item = f32>) -> SqlResult<Datum> {
    let elements: Vec<f32> = elements.charging(4).map(|value| precision(ty).round(value)).collect();
    if elements.iter().any(|value| value.is_infinite()) {
        return Err(range_error("overflow"));
    }
    to_datum(ty, &elements)
}

fn combine(ty: SqlType, args: &[Datum], operation: fn(f32, f32) -> f32) -> SqlResult<Datum> {
    let (first, second) = pair(ty, args)?;
    checked_result(ty, first.into_iter().zip(second).map(|(x, y)| operation(x, y)))
}

fn multiply(ty: SqlType, args: &[Datum]) -> SqlResult<Datum> {
    let (first, second) = pair(ty, args)?;
    let underflows = |(x, y): (f32, f32)| precision(ty).round(x * y) == 0.0 && x != 0.0 && y != 0.0;
    if first.into_iter().zip(second).any(underflows) {
        return Err(range_error("underflow"));
    }
    combine(ty, args, |x, y| x * y)
}

/// Returns `vector` with a norm of 1, unless it is zero.
fn normalize(ty: SqlType, vector: &[f32]) -> SqlResult<Datum> {
    let norm = distance::norm(vector).max(f64::MIN_POSITIVE);
    checked_result(ty, vector.iter().map(|value| (f64::from(*value) / norm) as f32))
}

fn quantize(vector: &[f32]) -> SqlResult<Datum> {
    bit_string::to_datum(&Vec::from_iter(vector.iter().map(|value| *value > 0.0)))
}

/// Returns the elements whose positions, counting from 1, are in the range that has the given start
/// and length.
fn subvector(ty: SqlType, args: &[Datum]) -> SqlResult<Datum> {
    let (vector, start) = (argument(ty, args, 0)?, integer(args, 1)? - 1);
    let end = start + integer(args, 2)?;
    let [start, end] = [start, end].map(|at| at.clamp(0, vector.len() as i64) as usize);
    to_datum(ty, &vector[start..end.max(start)])
}

fn from_array(ty: SqlType, value: &Datum) -> SqlResult<Datum> {
    let array = crate::functions::array(std::slice::from_ref(value), 0)?;
    if array.is_multidimensional() {
        return Err(SqlError::new(SqlState::DataException, "array must be 1-D"));
    }
    check_dimensions(ty, array.len())?;
    let element = |value: &Datum| match value {
        Datum::Int4(number) => Ok(*number as f32),
        Datum::Float4(number) => Ok(*number),
        Datum::Float8(number) => Ok(*number as f32),
        Datum::Numeric(number) => number.to_f32(),
        _ => Err(SqlError::new(SqlState::NullValueNotAllowed, "array must not contain nulls")),
    };
    to_datum(ty, &array.iter().charging(20).map(element).collect::<SqlResult<Vec<f32>>>()?)
}

fn to_array(ty: SqlType, value: &Datum) -> SqlResult<Datum> {
    Ok(Datum::Array(of_value(ty, value)?.into_iter().map(Datum::Float4).collect()))
}

/// The numbers of positions at which both of two bit strings have a one, and at which they differ.
struct BitCounts {
    common: f64,
    different: f64,
}

impl BitCounts {
    fn jaccard(self) -> f64 {
        if self.common == 0.0 { 1.0 } else { 1.0 - self.common / (self.common + self.different) }
    }
}

fn count_bits(args: &[Datum]) -> SqlResult<BitCounts> {
    let (first, second) =
        (bit_string::unpack(bytes(args, 0)?), bit_string::unpack(bytes(args, 1)?));
    if first.len() != second.len() {
        let message = format!("different bit lengths {} and {}", first.len(), second.len());
        return Err(SqlError::new(SqlState::DataException, message));
    }
    charge(first.len());
    let matching = |test: fn(bool, bool) -> bool| {
        first.iter().zip(&second).filter(|(a, b)| test(**a, **b)).count() as f64
    };
    Ok(BitCounts { common: matching(|a, b| a && b), different: matching(|a, b| a != b) })
}
