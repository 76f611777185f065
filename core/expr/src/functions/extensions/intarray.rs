//! The functions and operators of `intarray`, which treat arrays of integers as sets or lists.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, retain};
use basalt_types::array::{ArrayDims, check_element_count};
use basalt_types::extension::intarray::formula;
use basalt_types::inverted::Strategy::{ContainedBy, Contains, Overlaps, Satisfies};
use basalt_types::{Array, Datum, FormatSettings, SqlType};

use super::module::{Module, Strategies};
use crate::function::{Function, row};
use crate::functions::{array, bytes, count, elements, integer, invalid_parameter, text};
use crate::operator::TypeOperators;

const INTS: SqlType = SqlType::Int4Array;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;
const QUERY: SqlType = SqlType::QueryInt;
const PAIR: &[SqlType] = &[INTS, INTS];

pub(super) static MODULE: Module = Module {
    functions: ROWS,
    operators: OPERATORS,
    strategies,
    unsupported: &["querytree"],
    ..Module::EMPTY
};

#[rustfmt::skip]
const OPERATORS: TypeOperators = &[
    ("@@", 14_110), ("~~", 14_111), ("@>", 14_112), ("<@", 14_113), ("&&", 14_114), ("|", 14_117),
    ("&", 14_118), ("#", 14_120), ("#", 14_126), ("+", 14_129), ("+", 14_130), ("-", 14_131),
    ("|", 14_132), ("-", 14_133),
];

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(14_110, "boolop", &[INTS, QUERY], BOOL, |a, _| satisfies(&set(a, 0)?, bytes(a, 1)?)),
    row(14_111, "rboolop", &[QUERY, INTS], BOOL, |a, _| satisfies(&set(a, 1)?, bytes(a, 0)?)),
    row(14_112, "_int_contains", PAIR, BOOL, |a, _| Ok(Datum::Bool(set(a, 0)?.is_superset(&set(a, 1)?)))),
    row(14_113, "_int_contained", PAIR, BOOL, |a, _| Ok(Datum::Bool(set(a, 0)?.is_subset(&set(a, 1)?)))),
    row(14_114, "_int_overlap", PAIR, BOOL, |a, _| Ok(Datum::Bool(!set(a, 0)?.is_disjoint(&set(a, 1)?)))),
    row(14_115, "_int_same", PAIR, BOOL, |a, _| Ok(Datum::Bool(sorted(a, 0)? == sorted(a, 1)?))),
    row(14_116, "_int_different", PAIR, BOOL, |a, _| Ok(Datum::Bool(sorted(a, 0)? != sorted(a, 1)?))),
    row(14_117, "_int_union", PAIR, INTS, |a, _| build(set(a, 0)?.union(&set(a, 1)?).copied())),
    row(14_118, "_int_inter", PAIR, INTS, |a, _| build(set(a, 0)?.intersection(&set(a, 1)?).copied())),
    row(14_119, "intset", &[INT4], INTS, |a, _| build(list(a, 0)?)),
    row(14_120, "icount", &[INTS], INT4, |a, _| count(elements(a, 0)?.len())),
    row(14_121, "sort", &[INTS, SqlType::Text], INTS, |a, _| sort(a, text(a, 1)?)),
    row(14_122, "sort", &[INTS], INTS, |a, _| sort(a, "asc")),
    row(14_123, "sort_asc", &[INTS], INTS, |a, _| sort(a, "asc")),
    row(14_124, "sort_desc", &[INTS], INTS, |a, _| sort(a, "desc")),
    row(14_125, "uniq", &[INTS], INTS, |a, _| unique(a)),
    row(14_126, "idx", &[INTS, INT4], INT4, |a, _| position(&list(a, 0)?, integer(a, 1)?)),
    row(14_127, "subarray", &[INTS, INT4, INT4], INTS, |a, _| subarray(a, integer(a, 2)?)),
    row(14_128, "subarray", &[INTS, INT4], INTS, |a, _| subarray(a, 0)),
    row(14_129, "intarray_push_elem", &[INTS, INT4], INTS, |a, _| build([list(a, 0)?, list(a, 1)?].concat())),
    row(14_130, "intarray_push_array", PAIR, INTS, |a, _| build([list(a, 0)?, list(a, 1)?].concat())),
    row(14_131, "intarray_del_elem", &[INTS, INT4], INTS, |a, _| without(list(a, 0)?, integer(a, 1)?)),
    row(14_132, "intset_union_elem", &[INTS, INT4], INTS, |a, _| build(set(a, 0)?.union(&set(a, 1)?).copied())),
    row(14_133, "intset_subtract", PAIR, INTS, |a, _| build(set(a, 0)?.difference(&set(a, 1)?).copied())),
];

fn strategies(function: &Function, _: &FormatSettings) -> Strategies {
    match function.oid {
        14_110 => [Some(Satisfies), None],
        14_111 => [None, Some(Satisfies)],
        14_112 => [Some(Contains), Some(ContainedBy)],
        14_113 => [Some(ContainedBy), Some(Contains)],
        14_114 => [Some(Overlaps); 2],
        _ => [None; 2],
    }
}

/// Returns the elements of the argument `at`, which is an array or a single integer. Fails with
/// `22004` if one is NULL.
fn list(args: &[Datum], at: usize) -> SqlResult<Vec<i32>> {
    let values = if let Datum::Array(array) = &args[at] { &**array } else { &args[at..=at] };
    retain(size_of_val(values));
    let number = |value: &Datum| match value {
        Datum::Int4(number) => Ok(*number),
        _ => Err(SqlError::new(SqlState::NullValueNotAllowed, "array must not contain nulls")),
    };
    values.iter().charging(8).map(number).collect()
}

fn set(args: &[Datum], at: usize) -> SqlResult<BTreeSet<i32>> {
    let mut set = BTreeSet::new();
    set.extend(list(args, at)?.into_iter().charging(30));
    Ok(set)
}

fn sorted(args: &[Datum], at: usize) -> SqlResult<Vec<i32>> {
    let mut numbers = list(args, at)?;
    numbers.sort_unstable();
    Ok(numbers)
}

fn build(numbers: impl IntoIterator<Item = i32>) -> SqlResult<Datum> {
    let elements: Vec<Datum> = numbers.into_iter().charging(8).map(Datum::Int4).collect();
    check_element_count(elements.len())?;
    Ok(Datum::Array(elements.into()))
}

fn satisfies(set: &BTreeSet<i32>, query: &[u8]) -> SqlResult<Datum> {
    Ok(Datum::Bool(formula(query)?.evaluate(|number| set.contains(number))))
}

/// Sorts the elements of an array, which keeps its dimensions.
fn sort(args: &[Datum], direction: &str) -> SqlResult<Datum> {
    let mut numbers = sorted(args, 0)?;
    if direction.eq_ignore_ascii_case("desc") {
        numbers.reverse();
    } else if !direction.eq_ignore_ascii_case("asc") && numbers.len() > 1 {
        return Err(invalid_parameter("second parameter must be \"ASC\" or \"DESC\""));
    }
    let elements = numbers.into_iter().map(Datum::Int4).collect();
    Ok(Datum::Array(Array::new(array(args, 0)?.lengths(), elements)))
}

/// Removes the adjacent duplicates from an array, which keeps its lower bound.
fn unique(args: &[Datum]) -> SqlResult<Datum> {
    let numbers = list(args, 0)?;
    let runs = numbers.chunk_by(|x, y| x == y).charging(8);
    let elements: Vec<Datum> = runs.map(|run| Datum::Int4(run[0])).collect();
    let before = array(args, 0)?.lengths();
    if elements.len() == numbers.len() {
        return Ok(args[0].clone());
    }
    let lengths = ArrayDims::new(&[elements.len()])?.starting_at(before.lower_bounds())?;
    Ok(Datum::Array(Array::new(lengths, elements)))
}

fn position(numbers: &[i32], wanted: i64) -> SqlResult<Datum> {
    count(numbers.iter().position(|number| i64::from(*number) == wanted).map_or(0, |at| at + 1))
}

fn without(numbers: Vec<i32>, removed: i64) -> SqlResult<Datum> {
    build(numbers.into_iter().filter(|number| i64::from(*number) != removed))
}

/// Returns `length` elements from the position in the second argument on. A negative position
/// counts from the end. A length that is not positive is the number of elements to omit at the end.
fn subarray(args: &[Datum], length: i64) -> SqlResult<Datum> {
    let (numbers, start) = (list(args, 0)?, integer(args, 1)?);
    let total = numbers.len() as i64;
    let start = if start < 0 { total + start } else { (start - 1).max(0) };
    let end = if length > 0 { start + length } else { total + length };
    let [start, end] = [start, end].map(|at| at.clamp(0, total) as usize);
    build(numbers[start..end.max(start)].iter().copied())
}
