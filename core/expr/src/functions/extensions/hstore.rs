//! The functions and operators of `hstore`.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{self, Charging, charge};
use basalt_search::hstore::{self, Pair, find};
use basalt_types::array::ArrayDims;
use basalt_types::inverted::Strategy::{ContainedBy, Contains, HasAllKeys, HasAnyKey};
use basalt_types::json::{self, Json};
use basalt_types::text_search::sql_error;
use basalt_types::{Array, Datum, FormatSettings, Record, SqlType, text_format};

use super::module::{Cast, Module, Strategies, cast};
use crate::cast::CastContext::Explicit;
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::text_search::arguments::{BOOL, TEXT, TEXTS, optional_text, string_set};
use crate::functions::{array, bytes, record_sets, text, unexpected};
use crate::operator::TypeOperators;

const HSTORE: SqlType = SqlType::Hstore;
const RECORD: SqlType = SqlType::Record;

/// The OID of the internal form of `populate_record`. Its third argument is a row of NULLs with the
/// result's type.
pub const POPULATE_RECORD: u32 = 11_145;
/// The OID of the function that converts an `hstore` to the `bytea` by which it is sorted.
pub const SORT_KEY: u32 = 11_142;

pub(super) static MODULE: Module =
    Module { functions: ROWS, operators: OPERATORS, casts: CASTS, strategies, ..Module::EMPTY };

const CASTS: &[Cast] = &[
    cast(HSTORE, SqlType::Json, Explicit, cast_to_json),
    cast(HSTORE, SqlType::Jsonb, Explicit, cast_to_json),
    cast(TEXTS, HSTORE, Explicit, |value| from_array(array(std::slice::from_ref(value), 0)?)),
];

#[rustfmt::skip]
static OPERATORS: TypeOperators = &[
    ("->", 11_110), ("->", 11_111), ("?", 11_113), ("?|", 11_115), ("?&", 11_116),
    ("-", 11_119), ("-", 11_120), ("-", 11_121), ("||", 11_122), ("@>", 11_123), ("<@", 11_124),
    ("%%", 11_134), ("%#", 11_135),
];

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_110, "fetchval", &[HSTORE, TEXT], TEXT, |a, _| Ok(value_of(&pairs(a, 0)?, &a[1]))),
    row(11_111, "slice_array", &[HSTORE, TEXTS], TEXTS, |a, _| {
        let pairs = pairs(a, 0)?;
        array(a, 1)?.map(|key| SqlResult::Ok(value_of(&pairs, key))).map(Datum::Array)
    }),
    row(11_112, "slice", &[HSTORE, TEXTS], HSTORE, |a, _| keys(a).and_then(|keys| retain(a, &|(key, _)| keys.contains(key)))),
    row(11_113, "exist", &[HSTORE, TEXT], BOOL, |a, _| Ok(Datum::Bool(lookup(a)?.is_some()))),
    row(11_114, "isexists", &[HSTORE, TEXT], BOOL, |a, _| Ok(Datum::Bool(lookup(a)?.is_some()))),
    row(11_115, "exists_any", &[HSTORE, TEXTS], BOOL, |a, _| Ok(Datum::Bool(count_present(a)? > 0))),
    row(11_116, "exists_all", &[HSTORE, TEXTS], BOOL, |a, _| Ok(Datum::Bool(count_present(a)? == keys(a)?.len()))),
    row(11_117, "defined", &[HSTORE, TEXT], BOOL, |a, _| Ok(Datum::Bool(matches!(lookup(a)?, Some((_, Some(_))))))),
    row(11_118, "isdefined", &[HSTORE, TEXT], BOOL, |a, _| Ok(Datum::Bool(matches!(lookup(a)?, Some((_, Some(_))))))),
    row(11_119, "delete", &[HSTORE, TEXT], HSTORE, |a, _| text(a, 1).and_then(|gone| retain(a, &|(key, _)| key != gone))),
    row(11_120, "delete", &[HSTORE, TEXTS], HSTORE, |a, _| keys(a).and_then(|gone| retain(a, &|(key, _)| !gone.contains(key)))),
    row(11_121, "delete", &[HSTORE, HSTORE], HSTORE, |a, _| pairs(a, 1).and_then(|gone| retain(a, &|pair| !has(&gone, pair)))),
    row(11_122, "hs_concat", &[HSTORE, HSTORE], HSTORE, |a, _| Ok(build([pairs(a, 1)?, pairs(a, 0)?].concat()))),
    row(11_123, "hs_contains", &[HSTORE, HSTORE], BOOL, |a, _| Ok(contains(&pairs(a, 0)?, &pairs(a, 1)?))),
    row(11_124, "hs_contained", &[HSTORE, HSTORE], BOOL, |a, _| Ok(contains(&pairs(a, 1)?, &pairs(a, 0)?))),
    row(11_125, "tconvert", &[TEXT, TEXT], HSTORE, |a, _| Ok(from_pair(a))).non_strict(),
    row(11_126, "hstore", &[TEXT, TEXT], HSTORE, |a, _| Ok(from_pair(a))).non_strict(),
    row(11_127, "hstore", &[TEXTS, TEXTS], HSTORE, |a, _| from_arrays(a)).non_strict(),
    row(11_128, "hstore", &[TEXTS], HSTORE, |a, _| from_array(array(a, 0)?)),
    row(11_129, "hstore", &[RECORD], HSTORE, from_record),
    row(11_130, "hstore_to_json", &[HSTORE], SqlType::Json, |a, _| to_json(bytes(a, 0)?).map(Datum::text)),
    row(11_131, "hstore_to_jsonb", &[HSTORE], SqlType::Jsonb, |a, _| to_json(bytes(a, 0)?).map(Datum::text)),
    row(11_132, "hstore_to_json_loose", &[HSTORE], SqlType::Json, |a, _| Ok(Datum::text(json_text(&pairs(a, 0)?, loose_value)))),
    row(11_133, "hstore_to_jsonb_loose", &[HSTORE], SqlType::Jsonb, |a, _| json::canonical(&json_text(&pairs(a, 0)?, loose_value)).map(Datum::text)),
    row(11_134, "hstore_to_array", &[HSTORE], TEXTS, |a, _| Ok(Datum::Array(pairs(a, 0)?.into_iter().flat_map(fields).collect()))),
    row(11_135, "hstore_to_matrix", &[HSTORE], TEXTS, |a, _| to_matrix(&pairs(a, 0)?)),
    row(11_136, "akeys", &[HSTORE], TEXTS, |a, _| column(a, 0)),
    row(11_137, "avals", &[HSTORE], TEXTS, |a, _| column(a, 1)),
    row(11_138, "skeys", &[HSTORE], TEXTS, |a, _| column(a, 0)),
    row(11_139, "svals", &[HSTORE], TEXTS, |a, _| column(a, 1)),
    row(11_140, "each", &[HSTORE], SqlType::RecordArray, |a, c| {
        record_sets::collect("each", pairs(a, 0)?.into_iter().map(|pair| Ok(fields(pair).into())), c)
    }),
    row(11_141, "hstore_set", &[HSTORE, TEXT, TEXT], HSTORE, |a, _| assign(a)).non_strict(),
    row(SORT_KEY, "hstore_sort_key", &[HSTORE], SqlType::Bytea, |a, _| Ok(Datum::Bytea(hstore::sort_key(&pairs(a, 0)?).into()))),
    row(POPULATE_RECORD, "populate_record", &[RECORD, HSTORE, RECORD], RECORD, populate_record).non_strict(),
];

fn strategies(function: &Function, _: &FormatSettings) -> Strategies {
    match function.oid {
        11_113 | 11_115 => [Some(HasAnyKey), None],
        11_116 => [Some(HasAllKeys), None],
        11_123 => [Some(Contains), Some(ContainedBy)],
        11_124 => [Some(ContainedBy), Some(Contains)],
        _ => [None; 2],
    }
}

fn cast_to_json(value: &Datum) -> SqlResult<Datum> {
    to_json(bytes(std::slice::from_ref(value), 0)?).map(Datum::text)
}

fn pairs(args: &[Datum], at: usize) -> SqlResult<Vec<Pair<'_>>> {
    hstore::pairs(bytes(args, at)?).map_err(sql_error)
}

fn build(pairs: Vec<Pair<'_>>) -> Datum {
    Datum::Bytea(hstore::build(pairs).into())
}

/// Returns the keys in the second argument, ignoring NULLs.
fn keys(args: &[Datum]) -> SqlResult<BTreeSet<&str>> {
    string_set(args, 1)
}

fn lookup(args: &[Datum]) -> SqlResult<Option<Pair<'_>>> {
    Ok(find(&pairs(args, 0)?, text(args, 1)?))
}

fn value_of(pairs: &[Pair<'_>], key: &Datum) -> Datum {
    optional_text(key).and_then(|key| find(pairs, key)?.1).map_or(Datum::Null, Datum::text)
}

fn count_present(args: &[Datum]) -> SqlResult<usize> {
    let keys = keys(args)?;
    Ok(pairs(args, 0)?.iter().charging(80).filter(|(key, _)| keys.contains(key)).count())
}

fn has(pairs: &[Pair<'_>], pair: Pair<'_>) -> bool {
    find(pairs, pair.0).is_some_and(|(_, value)| value == pair.1)
}

fn contains(all: &[Pair<'_>], wanted: &[Pair<'_>]) -> Datum {
    Datum::Bool(wanted.iter().all(|pair| has(all, *pair)))
}

fn retain(args: &[Datum], is_kept: &dyn Fn(Pair<'_>) -> bool) -> SqlResult<Datum> {
    Ok(build(pairs(args, 0)?.into_iter().charging(80).filter(|pair| is_kept(*pair)).collect()))
}

fn fields(pair: Pair<'_>) -> [Datum; 2] {
    preemption::retain(2 * crate::functions::ELEMENT_BYTES);
    charge(30);
    [Datum::text(pair.0), pair.1.map_or(Datum::Null, Datum::text)]
}

/// Returns the array of the keys for `at` 0, and that of the values for 1.
fn column(args: &[Datum], at: usize) -> SqlResult<Datum> {
    Ok(Datum::Array(pairs(args, 0)?.into_iter().map(|pair| fields(pair)[at].clone()).collect()))
}

fn to_matrix(pairs: &[Pair<'_>]) -> SqlResult<Datum> {
    let elements: Vec<Datum> = pairs.iter().copied().flat_map(fields).collect();
    Ok(Datum::Array(match pairs.len() {
        0 => elements.into(),
        rows => Array::new(ArrayDims::new(&[rows, 2])?, elements),
    }))
}

fn from_pair(args: &[Datum]) -> Datum {
    optional_text(&args[0]).map_or(Datum::Null, |key| build(vec![(key, optional_text(&args[1]))]))
}

/// Implements `SET column[key] = value`.
fn assign(args: &[Datum]) -> SqlResult<Datum> {
    let Some(key) = optional_text(&args[1]) else {
        let message = "hstore subscript in assignment must not be null";
        return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
    };
    let old = if args[0].is_null() { Vec::new() } else { pairs(args, 0)? };
    Ok(build([(key, optional_text(&args[2]))].into_iter().chain(old).collect()))
}

fn pair<'a>(key: &'a Datum, value: Option<&'a Datum>) -> SqlResult<Pair<'a>> {
    let key = optional_text(key).ok_or_else(|| sql_error(hstore::null_key()))?;
    Ok((key, value.and_then(optional_text)))
}

fn wrong_shape(message: &str) -> SqlResult<Datum> {
    Err(SqlError::new(SqlState::ArraySubscriptError, message))
}

fn from_arrays(args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Array(keys) = &args[0] else { return Ok(Datum::Null) };
    let values = if let Datum::Array(values) = &args[1] { Some(values) } else { None };
    if keys.is_multidimensional() || values.is_some_and(Array::is_multidimensional) {
        return wrong_shape("wrong number of array subscripts");
    }
    if values.is_some_and(|values| values.len() != keys.len()) {
        return wrong_shape("arrays must have same bounds");
    }
    let pairs =
        keys.iter().enumerate().map(|(at, key)| pair(key, values.and_then(|of| of.get(at))));
    pairs.collect::<SqlResult<_>>().map(build)
}

/// Converts an array of alternating keys and values, or one with a row for each pair.
fn from_array(array: &Array) -> SqlResult<Datum> {
    match array.lengths()[..] {
        [length] if length % 2 == 1 => wrong_shape("array must have even number of elements"),
        [] | [_] | [_, 2] => {
            array.chunks(2).map(|of| pair(&of[0], of.get(1))).collect::<SqlResult<_>>().map(build)
        }
        [_, _] => wrong_shape("array must have two columns"),
        _ => wrong_shape("wrong number of array subscripts"),
    }
}

fn from_record(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Datum::Record(record) = &args[0] else { return Err(unexpected(args, 0)) };
    let style = context.session.current_style();
    let texts = record.entries().map(|(field, value)| {
        (
            &*field.name,
            (!value.is_null()).then(|| text_format::to_string_in(field.ty, value, style)),
        )
    });
    let texts: Vec<(&str, Option<String>)> = texts.collect();
    Ok(build(texts.iter().map(|(key, value)| (*key, value.as_deref())).collect()))
}

fn populate_record(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Datum::Record(nulls) = &args[2] else { return Err(unexpected(args, 2)) };
    let changes = if args[1].is_null() { Vec::new() } else { pairs(args, 1)? };
    let base = match &args[0] {
        Datum::Record(base) => base,
        _ if args[1].is_null() => return Ok(Datum::Null),
        _ => nulls,
    };
    let mut values = base.fields_as(nulls.ty());
    for (field, value) in nulls.shape().fields.iter().zip(&mut values) {
        *value = match find(&changes, &field.name) {
            None => continue,
            Some((_, None)) => Datum::Null,
            Some((_, Some(text))) => {
                text_format::parse_in(field.ty, field.typmod, text, &context.text())?
            }
        };
    }
    Ok(Datum::Record(Record::new(nulls.ty(), values)))
}

/// Returns a JSON object with the keys of `pairs`, whose values `convert` has converted.
fn json_text(pairs: &[Pair<'_>], convert: fn(&str) -> Json) -> String {
    let field = |(key, value): &Pair<'_>| ((*key).to_owned(), value.map_or(Json::Null, convert));
    Json::Object(pairs.iter().charging(60).retaining(96).map(field).collect()).to_string()
}

/// Returns a stored value as JSON. This is also canonical `jsonb`, which orders keys in the same
/// way.
pub fn to_json(stored: &[u8]) -> SqlResult<String> {
    Ok(json_text(&hstore::pairs(stored).map_err(sql_error)?, |text| Json::String(text.to_owned())))
}

/// Converts text that looks like a Boolean or a number to one.
fn loose_value(text: &str) -> Json {
    let is_number = || matches!(json::parse(text), Ok(Json::Number(digits)) if digits == text);
    match text {
        "t" | "f" => Json::Bool(text == "t"),
        _ if text.starts_with(|c: char| c == '-' || c.is_ascii_digit()) && is_number() => {
            Json::Number(text.to_owned())
        }
        _ => Json::String(text.to_owned()),
    }
}
