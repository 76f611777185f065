//! The functions of `citext`, which are versions of those for `text` that ignore case.

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::{Charging, charge};
use basalt_search::lowercase;
use basalt_types::inverted::Strategy;
use basalt_types::{Datum, FormatSettings, SqlType, compare};

use super::module::{Module, Strategies};
use crate::context::EvalContext;
use crate::function::{self, Body, Function, row};
use crate::functions::{array, integer, text};
use crate::operator::TypeOperators;

const CITEXT: SqlType = SqlType::Citext;
const TEXT: SqlType = SqlType::Text;
const TEXTS: SqlType = SqlType::TextArray;
const BOOL: SqlType = SqlType::Bool;
const INT4: SqlType = SqlType::Int4;

/// The OID of the function that converts a `citext` to the `text` by which it is compared.
pub const FOLD: u32 = 11_012;
/// The OID of the form of [`FOLD`] for arrays.
pub const FOLD_ARRAY: u32 = 11_013;
/// The array functions to whose `citext` arguments the type checker applies [`FOLD`].
pub const FOLDING_FUNCTIONS: [&str; 6] = [
    "array_position",
    "array_positions",
    "arraycontained",
    "arraycontains",
    "arrayoverlap",
    "width_bucket",
];

pub(super) static MODULE: Module =
    Module { functions: ROWS, operators: OPERATORS, strategies, ..Module::EMPTY };

static OPERATORS: TypeOperators = &[("~*", 11_010), ("~", 11_010), ("!~*", 11_011), ("!~", 11_011)];

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_010, "texticregexeq", &[CITEXT, TEXT], BOOL, |a, c| call("texticregexeq", a, c)),
    row(11_011, "texticregexne", &[CITEXT, TEXT], BOOL, |a, c| call("texticregexne", a, c)),
    row(FOLD, "citext_fold", &[CITEXT], TEXT, |a, _| fold(&a[0])),
    row(FOLD_ARRAY, "citext_fold", &[SqlType::CitextArray], TEXTS, |a, _| fold(&a[0])),
    row(11_014, "citext_cmp", &[CITEXT, CITEXT], INT4, |a, _| Ok(Datum::Int4(compare::compare(CITEXT, &a[0], &a[1]) as i32))),
    row(11_015, "strpos", &[CITEXT, CITEXT], INT4, |a, c| call("strpos", &[fold(&a[0])?, fold(&a[1])?], c)),
    row(11_016, "replace", &[CITEXT, CITEXT, CITEXT], TEXT, replace),
    row(11_017, "split_part", &[CITEXT, CITEXT, INT4], TEXT, split_part),
    row(11_018, "translate", &[CITEXT, CITEXT, TEXT], TEXT, translate),
    row(11_020, "regexp_match", &[CITEXT, CITEXT], TEXTS, |a, c| regexp("regexp_match", 2, a, c)),
    row(11_021, "regexp_match", &[CITEXT, CITEXT, TEXT], TEXTS, |a, c| regexp("regexp_match", 2, a, c)),
    row(11_022, "regexp_matches", &[CITEXT, CITEXT], TEXTS, |a, c| regexp("regexp_matches", 2, a, c)),
    row(11_023, "regexp_matches", &[CITEXT, CITEXT, TEXT], TEXTS, |a, c| regexp("regexp_matches", 2, a, c)),
    row(11_024, "regexp_replace", &[CITEXT, CITEXT, TEXT], TEXT, |a, c| regexp("regexp_replace", 3, a, c)),
    row(11_025, "regexp_replace", &[CITEXT, CITEXT, TEXT, TEXT], TEXT, |a, c| regexp("regexp_replace", 3, a, c)),
    row(11_026, "regexp_split_to_array", &[CITEXT, CITEXT], TEXTS, |a, c| regexp("regexp_split_to_array", 2, a, c)),
    row(11_027, "regexp_split_to_array", &[CITEXT, CITEXT, TEXT], TEXTS, |a, c| regexp("regexp_split_to_array", 2, a, c)),
    row(11_028, "regexp_split_to_table", &[CITEXT, CITEXT], TEXTS, |a, c| regexp("regexp_split_to_array", 2, a, c)),
    row(11_029, "regexp_split_to_table", &[CITEXT, CITEXT, TEXT], TEXTS, |a, c| regexp("regexp_split_to_array", 2, a, c)),
];

fn strategies(function: &Function, _: &FormatSettings) -> Strategies {
    [(function.oid == 11_010).then_some(Strategy::Regex), None]
}

fn fold(value: &Datum) -> SqlResult<Datum> {
    charge(40);
    match value {
        Datum::Text(text) => Ok(Datum::text(lowercase(text))),
        Datum::Array(array) => array.map(fold).map(Datum::Array),
        other => Ok(other.clone()),
    }
}

/// Calls the built-in function `name` whose arguments are all of type `text`.
fn call(name: &str, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let fits = |of: &&Function| of.args.len() == args.len() && of.args.iter().all(|ty| *ty == TEXT);
    match function::named(name).find(fits).map(|found| found.body) {
        Some(Body::Native(body)) => body(args, context),
        _ => Err(SqlError::internal(format!("function {name} is missing"))),
    }
}

/// Calls the regular expression function `name`, whose flags are at index `flags_at`. The flag `c`
/// overrides the `i` that is put in front of them.
fn regexp(name: &str, flags_at: usize, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let flags = if args.len() > flags_at { text(args, flags_at)? } else { "" };
    call(name, &[&args[..flags_at], &[Datum::text(format!("i{flags}"))]].concat(), context)
}

/// Returns a regular expression that matches `literal`.
fn literal_pattern(literal: &str) -> Datum {
    let mut pattern = String::with_capacity(literal.len());
    for c in literal.chars().charging(4) {
        if c.is_ascii_punctuation() {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    Datum::text(pattern)
}

/// Implements `replace`. Unlike the version for `text`, it expands escapes such as `\&` in the
/// replacement, and finds an empty string at every position.
fn replace(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let pattern = literal_pattern(text(args, 1)?);
    call("regexp_replace", &[args[0].clone(), pattern, args[2].clone(), Datum::text("gi")], context)
}

/// Implements `split_part`. Unlike the version for `text`, it returns NULL for a position that is
/// not positive or is after the last part.
fn split_part(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let pattern = literal_pattern(text(args, 1)?);
    let split = [regexp("regexp_split_to_array", 2, &[args[0].clone(), pattern], context)?];
    let parts = array(&split, 0)?;
    let at = usize::try_from(integer(args, 2)? - 1).ok();
    Ok(at.and_then(|at| parts.get(at)).cloned().unwrap_or(Datum::Null))
}

fn translate(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let upper = call("upper", &args[1..2], context)?;
    let first = call("translate", &[args[0].clone(), fold(&args[1])?, args[2].clone()], context)?;
    call("translate", &[first, upper, args[2].clone()], context)
}
