//! The functions and operators of `ltree`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::extension::ltree::path::{self, is_ancestor, to_datum};
use basalt_types::extension::ltree::pattern::{Pattern, text_query};
use basalt_types::inverted::Strategy::{ContainedBy, Contains, Regex, Satisfies};
use basalt_types::{Datum, FormatSettings, SqlType};

use super::module::{Module, Strategies};
use crate::function::{Function, row};
use crate::functions::{bytes, count, integer, invalid_parameter, text};
use crate::operator::TypeOperators;

const PATH: SqlType = SqlType::Ltree;
const PATHS: SqlType = SqlType::LtreeArray;
const QUERY: SqlType = SqlType::Lquery;
const QUERIES: SqlType = SqlType::LqueryArray;
const WORDS: SqlType = SqlType::Ltxtquery;
const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;

pub(super) static MODULE: Module =
    Module { functions: ROWS, operators: OPERATORS, strategies, ..Module::EMPTY };

#[rustfmt::skip]
const OPERATORS: TypeOperators = &[
    ("@>", 14_020), ("<@", 14_021), ("@>", 14_022), ("<@", 14_023), ("<@", 14_024), ("@>", 14_025),
    ("~", 14_026), ("~", 14_027), ("?", 14_028), ("?", 14_029), ("~", 14_030), ("~", 14_031),
    ("?", 14_032), ("?", 14_033), ("@", 14_034), ("@", 14_035), ("@", 14_036), ("@", 14_037),
    ("?@>", 14_038), ("?<@", 14_039), ("?~", 14_040), ("?@", 14_041),
    ("||", 14_042), ("||", 14_043), ("||", 14_044),
];

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(14_020, "ltree_isparent", &[PATH, PATH], BOOL, |a, _| any(&a[0], &a[1], is_above)),
    row(14_021, "ltree_risparent", &[PATH, PATH], BOOL, |a, _| any(&a[1], &a[0], is_above)),
    row(14_022, "_ltree_isparent", &[PATHS, PATH], BOOL, |a, _| any(&a[0], &a[1], is_above)),
    row(14_023, "_ltree_r_isparent", &[PATH, PATHS], BOOL, |a, _| any(&a[1], &a[0], is_above)),
    row(14_024, "_ltree_risparent", &[PATHS, PATH], BOOL, |a, _| any(&a[1], &a[0], is_above)),
    row(14_025, "_ltree_r_risparent", &[PATH, PATHS], BOOL, |a, _| any(&a[0], &a[1], is_above)),
    row(14_026, "ltq_regex", &[PATH, QUERY], BOOL, |a, _| any(&a[0], &a[1], matches)),
    row(14_027, "ltq_rregex", &[QUERY, PATH], BOOL, |a, _| any(&a[1], &a[0], matches)),
    row(14_028, "lt_q_regex", &[PATH, QUERIES], BOOL, |a, _| any(&a[0], &a[1], matches)),
    row(14_029, "lt_q_rregex", &[QUERIES, PATH], BOOL, |a, _| any(&a[1], &a[0], matches)),
    row(14_030, "_ltq_regex", &[PATHS, QUERY], BOOL, |a, _| any(&a[0], &a[1], matches)),
    row(14_031, "_ltq_rregex", &[QUERY, PATHS], BOOL, |a, _| any(&a[1], &a[0], matches)),
    row(14_032, "_lt_q_regex", &[PATHS, QUERIES], BOOL, |a, _| any(&a[0], &a[1], matches)),
    row(14_033, "_lt_q_rregex", &[QUERIES, PATHS], BOOL, |a, _| any(&a[1], &a[0], matches)),
    row(14_034, "ltxtq_exec", &[PATH, WORDS], BOOL, |a, _| any(&a[0], &a[1], has_words)),
    row(14_035, "ltxtq_rexec", &[WORDS, PATH], BOOL, |a, _| any(&a[1], &a[0], has_words)),
    row(14_036, "_ltxtq_exec", &[PATHS, WORDS], BOOL, |a, _| any(&a[0], &a[1], has_words)),
    row(14_037, "_ltxtq_rexec", &[WORDS, PATHS], BOOL, |a, _| any(&a[1], &a[0], has_words)),
    row(14_038, "_ltree_extract_isparent", &[PATHS, PATH], PATH, |a, _| first(&a[0], &a[1], is_above)),
    row(14_039, "_ltree_extract_risparent", &[PATHS, PATH], PATH, |a, _| first(&a[0], &a[1], |x, y| is_above(y, x))),
    row(14_040, "_ltq_extract_regex", &[PATHS, QUERY], PATH, |a, _| first(&a[0], &a[1], matches)),
    row(14_041, "_ltxtq_extract_exec", &[PATHS, WORDS], PATH, |a, _| first(&a[0], &a[1], has_words)),
    row(14_042, "ltree_addltree", &[PATH, PATH], PATH, |a, _| concatenate(a)),
    row(14_043, "ltree_addtext", &[PATH, TEXT], PATH, |a, _| concatenate(a)),
    row(14_044, "ltree_textadd", &[TEXT, PATH], PATH, |a, _| concatenate(a)),
    row(14_045, "subltree", &[PATH, INT4, INT4], PATH, |a, _| between(&labels(a, 0)?, integer(a, 1)?, integer(a, 2)?)),
    row(14_046, "subpath", &[PATH, INT4, INT4], PATH, |a, _| subpath(a)),
    row(14_047, "subpath", &[PATH, INT4], PATH, |a, _| subpath(a)),
    row(14_048, "index", &[PATH, PATH], INT4, |a, _| index(a, 0)),
    row(14_049, "index", &[PATH, PATH, INT4], INT4, |a, _| index(a, integer(a, 2)?)),
    row(14_050, "nlevel", &[PATH], INT4, |a, _| count(labels(a, 0)?.len())),
    row(14_051, "ltree2text", &[PATH], TEXT, |a, _| Ok(Datum::text(labels(a, 0)?.join(".")))),
    row(14_052, "text2ltree", &[TEXT], PATH, |a, _| to_datum(&labels(a, 0)?)),
    row(14_053, "ltree_cmp", &[PATH, PATH], INT4, |a, _| Ok(Datum::Int4(bytes(a, 0)?.cmp(bytes(a, 1)?) as i32))),
    row(14_054, "lca", &[PATHS], PATH, |a, _| common_ancestor(values(&a[0])?)),
    row(14_055, "lca", &[PATH, PATH], PATH, |a, _| common_ancestor(a)).variadic(),
];

fn strategies(function: &Function, _: &FormatSettings) -> Strategies {
    match function.oid {
        14_020 | 14_022 | 14_025 => [Some(Contains), Some(ContainedBy)],
        14_021 | 14_023 | 14_024 => [Some(ContainedBy), Some(Contains)],
        14_026 | 14_028 | 14_030 | 14_032 => [Some(Regex), None],
        14_027 | 14_029 | 14_031 | 14_033 => [None, Some(Regex)],
        14_034 | 14_036 => [Some(Satisfies), None],
        14_035 | 14_037 => [None, Some(Satisfies)],
        _ => [None; 2],
    }
}

/// Returns the labels of the argument `at`, which is a path or its text.
fn labels(args: &[Datum], at: usize) -> SqlResult<Vec<&str>> {
    match &args[at] {
        Datum::Bytea(stored) => path::labels(stored),
        _ => path::parse(text(args, at)?),
    }
}

/// Returns the elements of an array, or else the value itself.
fn values(value: &Datum) -> SqlResult<&[Datum]> {
    let Datum::Array(array) = value else { return Ok(std::slice::from_ref(value)) };
    if array.is_multidimensional() {
        return Err(SqlError::new(SqlState::ArraySubscriptError, "array must be one-dimensional"));
    }
    if array.iter().charging(1).any(Datum::is_null) {
        return Err(SqlError::new(SqlState::NullValueNotAllowed, "array must not contain nulls"));
    }
    Ok(&**array)
}

/// A test of a stored path against another path or a pattern.
type Test = fn(&[u8], &[u8]) -> SqlResult<bool>;

fn is_above(ancestor: &[u8], path: &[u8]) -> SqlResult<bool> {
    Ok(is_ancestor(ancestor, path))
}

fn matches(path: &[u8], pattern: &[u8]) -> SqlResult<bool> {
    Ok(Pattern::decode(pattern)?.matches(&path::labels(path)?))
}

fn has_words(path: &[u8], query: &[u8]) -> SqlResult<bool> {
    let labels = path::labels(path)?;
    Ok(text_query(query)?.evaluate(|word| labels.iter().any(|label| word.matches(label))))
}

/// Returns the first of `paths` that passes `test` with one of `operands`, or NULL. Each of the two
/// is an array or a single value.
fn first(paths: &Datum, operands: &Datum, test: Test) -> SqlResult<Datum> {
    let (paths, operands) = (values(paths)?, values(operands)?);
    for (at, path) in paths.iter().enumerate() {
        for operand in 0..operands.len() {
            if test(bytes(paths, at)?, bytes(operands, operand)?)? {
                return Ok(path.clone());
            }
        }
    }
    Ok(Datum::Null)
}

fn any(paths: &Datum, operands: &Datum, test: Test) -> SqlResult<Datum> {
    first(paths, operands, test).map(|found| Datum::Bool(!found.is_null()))
}

fn concatenate(args: &[Datum]) -> SqlResult<Datum> {
    to_datum(&[labels(args, 0)?, labels(args, 1)?].concat())
}

/// Returns the labels from the position `start` up to `end`, counting from 0.
fn between(labels: &[&str], start: i64, end: i64) -> SqlResult<Datum> {
    if start < 0 || start > end || start >= labels.len() as i64 {
        return Err(invalid_parameter("invalid positions"));
    }
    to_datum(&labels[start as usize..labels.len().min(end as usize)])
}

/// Implements `subpath`. A negative offset counts from the end, and a negative length is the number
/// of labels to omit at the end.
fn subpath(args: &[Datum]) -> SqlResult<Datum> {
    let (labels, offset) = (labels(args, 0)?, integer(args, 1)?);
    let total = labels.len() as i64;
    let start = if offset < 0 { total + offset } else { offset };
    let length = if args.len() > 2 { integer(args, 2)? } else { total };
    between(&labels, start, if length < 0 { total + length } else { start + length })
}

/// Returns the position of the first occurrence of the second path in the first from `offset` on,
/// or -1. A negative offset counts from the end.
fn index(args: &[Datum], offset: i64) -> SqlResult<Datum> {
    let (whole, part) = (labels(args, 0)?, labels(args, 1)?);
    let start = if offset < 0 { (whole.len() as i64 + offset).max(0) } else { offset };
    let windows = whole.windows(part.len().max(1)).enumerate().skip(start as usize);
    let found = windows.charging(4 * part.len()).find(|(_, window)| **window == part[..]);
    found.map_or(Ok(Datum::Int4(-1)), |(at, _)| count(at))
}

/// Returns the longest path that is a proper ancestor of all `paths`, or NULL if there is none.
fn common_ancestor(paths: &[Datum]) -> SqlResult<Datum> {
    let mut common: Option<Vec<&str>> = None;
    for at in 0..paths.len() {
        let own = labels(paths, at)?;
        let Some((_, parent)) = own.split_last() else { return Ok(Datum::Null) };
        let common = common.get_or_insert_with(|| parent.to_vec());
        let length = common.iter().zip(parent).take_while(|(a, b)| a == b).count();
        common.truncate(length);
    }
    common.map_or(Ok(Datum::Null), |labels| to_datum(&labels))
}
