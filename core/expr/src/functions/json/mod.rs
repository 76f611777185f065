//! Functions and operators of `json` and `jsonb`. This file has the ones that extract parts of a
//! value.
//!
//! | module | contents |
//! |---|---|
//! | [`extract`] | locating fields and elements in JSON text |
//! | [`construct`] | construction from SQL values: `to_json`, `jsonb_build_object`, … |
//! | [`modify`] | modification of `jsonb`: `jsonb_set`, `-`, `\|\|`, … |
//! | [`contain`] | containment and existence in `jsonb`: `@>`, `?`, … |
//! | [`path`] | evaluation of `jsonpath` |
//! | [`record`] | conversions from and to rows: `json_populate_record`, `row_to_json`, … |
//! | [`standard`] | the functions behind SQL/JSON syntax: `JSON_VALUE`, `JSON_TABLE`, … |
//!
//! A `jsonb` value is stored as canonical text, and each nested value in canonical text is itself
//! canonical, so most functions serve both types.

mod construct;
mod contain;
mod extract;
mod modify;
mod path;
mod path_datetime;
mod record;
pub mod standard;

pub use construct::{
    ARRAY_TO_JSON, PAIR, STRICT_ELEMENT, STRICT_PAIR, TO_ELEMENT, TO_JSON, TO_JSONB, TO_VALUE,
    takes_type_oid,
};
pub use record::{POPULATE_RECORD, POPULATE_RECORDSET};

use basalt_base::SqlResult;
use basalt_fiber::preemption::Charging;
use basalt_types::json::unescape;
use basalt_types::{Datum, SqlType};

use super::{elements, integer, text};
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const TEXTS: SqlType = SqlType::TextArray;
const JSON: SqlType = SqlType::Json;
const JSONB: SqlType = SqlType::Jsonb;
const JSONS: SqlType = SqlType::JsonArray;
const JSONBS: SqlType = SqlType::JsonbArray;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;

/// The function tables of all JSON modules.
pub(super) const TABLES: [&[Function]; 7] =
    [ROWS, construct::ROWS, modify::ROWS, contain::ROWS, path::ROWS, record::ROWS, standard::ROWS];

// A variadic function in PostgreSQL has two entries: one takes the array, and the other its
// elements. A set-returning function returns its rows as an array. If it has two columns, there is
// one function per column.
#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(3947, "json_object_field", &[JSON, TEXT], JSON, |a, _| as_json(extract::field(text(a, 0)?, text(a, 1)?)?)),
    row(3478, "jsonb_object_field", &[JSONB, TEXT], JSONB, |a, _| as_json(extract::unique_field(text(a, 0)?, text(a, 1)?)?)),
    row(3948, "json_object_field_text", &[JSON, TEXT], TEXT, |a, _| as_text(extract::field(text(a, 0)?, text(a, 1)?)?)),
    row(3214, "jsonb_object_field_text", &[JSONB, TEXT], TEXT, |a, _| as_text(extract::unique_field(text(a, 0)?, text(a, 1)?)?)),
    row(3949, "json_array_element", &[JSON, INT4], JSON, |a, _| as_json(extract::element(text(a, 0)?, integer(a, 1)?)?)),
    row(3215, "jsonb_array_element", &[JSONB, INT4], JSONB, |a, _| as_json(jsonb_element(text(a, 0)?, integer(a, 1)?)?)),
    row(3950, "json_array_element_text", &[JSON, INT4], TEXT, |a, _| as_text(extract::element(text(a, 0)?, integer(a, 1)?)?)),
    row(3216, "jsonb_array_element_text", &[JSONB, INT4], TEXT, |a, _| as_text(jsonb_element(text(a, 0)?, integer(a, 1)?)?)),
    row(3951, "json_extract_path", &[JSON, TEXTS], JSON, |a, _| as_json(extract_path(text(a, 0)?, elements(a, 1)?)?)),
    row(3217, "jsonb_extract_path", &[JSONB, TEXTS], JSONB, |a, _| as_json(extract_path(text(a, 0)?, elements(a, 1)?)?)),
    row(3953, "json_extract_path_text", &[JSON, TEXTS], TEXT, |a, _| as_text(extract_path(text(a, 0)?, elements(a, 1)?)?)),
    row(3940, "jsonb_extract_path_text", &[JSONB, TEXTS], TEXT, |a, _| as_text(extract_path(text(a, 0)?, elements(a, 1)?)?)),
    row(16_360, "json_extract_path", &[JSON, TEXT], JSON, |a, _| as_json(extract_path(text(a, 0)?, &a[1..])?)).variadic(),
    row(16_361, "jsonb_extract_path", &[JSONB, TEXT], JSONB, |a, _| as_json(extract_path(text(a, 0)?, &a[1..])?)).variadic(),
    row(16_362, "json_extract_path_text", &[JSON, TEXT], TEXT, |a, _| as_text(extract_path(text(a, 0)?, &a[1..])?)).variadic(),
    row(16_363, "jsonb_extract_path_text", &[JSONB, TEXT], TEXT, |a, _| as_text(extract_path(text(a, 0)?, &a[1..])?)).variadic(),
    row(3968, "json_typeof", &[JSON], TEXT, |a, _| Ok(Datum::text(extract::kind(text(a, 0)?)))),
    row(3210, "jsonb_typeof", &[JSONB], TEXT, |a, _| Ok(Datum::text(extract::kind(text(a, 0)?)))),
    row(3956, "json_array_length", &[JSON], INT4, |a, _| array_length(text(a, 0)?)),
    row(3207, "jsonb_array_length", &[JSONB], INT4, |a, _| array_length(text(a, 0)?)),
    row(3955, "json_array_elements", &[JSON], JSONS, |a, _| array_rows(a, "json_array_elements", as_json)),
    row(3219, "jsonb_array_elements", &[JSONB], JSONBS, |a, _| array_rows(a, "", as_json)),
    row(3969, "json_array_elements_text", &[JSON], TEXTS, |a, _| array_rows(a, "json_array_elements_text", as_text)),
    row(3465, "jsonb_array_elements_text", &[JSONB], TEXTS, |a, _| array_rows(a, "", as_text)),
    row(3957, "json_object_keys", &[JSON], TEXTS, |a, _| object_keys(text(a, 0)?, "json_object_keys")),
    row(3931, "jsonb_object_keys", &[JSONB], TEXTS, |a, _| object_keys(text(a, 0)?, "jsonb_object_keys")),
    row(3958, "json_each", &[JSON], JSONS, |a, _| field_rows(a, "", |_, value| as_json(Some(value)))),
    row(3208, "jsonb_each", &[JSONB], JSONBS, |a, _| field_rows(a, "jsonb_each", |_, value| as_json(Some(value)))),
    row(3959, "json_each_text", &[JSON], TEXTS, |a, _| field_rows(a, "", |_, value| as_text(Some(value)))),
    row(3932, "jsonb_each_text", &[JSONB], TEXTS, |a, _| field_rows(a, "jsonb_each_text", |_, value| as_text(Some(value)))),
    row(16_377, "json_each_key", &[JSON], TEXTS, |a, _| field_rows(a, "", |key, _| as_text(Some(key)))),
    row(16_378, "jsonb_each_key", &[JSONB], TEXTS, |a, _| field_rows(a, "jsonb_each", |key, _| as_text(Some(key)))),
    row(16_379, "json_each_text_key", &[JSON], TEXTS, |a, _| field_rows(a, "", |key, _| as_text(Some(key)))),
    row(16_380, "jsonb_each_text_key", &[JSONB], TEXTS, |a, _| field_rows(a, "jsonb_each_text", |key, _| as_text(Some(key)))),
];

fn as_json(part: Option<&str>) -> SqlResult<Datum> {
    Ok(part.map_or(Datum::Null, Datum::text))
}

/// Converts a JSON value to `text` as `->>` does: a string is unquoted and unescaped, and JSON null
/// becomes SQL NULL.
fn as_text(part: Option<&str>) -> SqlResult<Datum> {
    match part.map(str::trim_ascii) {
        None | Some("null") => Ok(Datum::Null),
        Some(part) if part.contains('\\') && part.starts_with('"') => {
            Ok(Datum::text(unescape(part)?))
        }
        Some(part) if part.starts_with('"') => Ok(Datum::text(&part[1..part.len() - 1])),
        Some(part) => Ok(Datum::text(part)),
    }
}

/// Returns the text of the element at the 0-based index `at` of a `jsonb` array, counting from the
/// end if `at` is negative. A scalar counts as a one-element array. Returns `None` for an object or
/// an index that is out of range.
fn jsonb_element(json: &str, at: i64) -> SqlResult<Option<&str>> {
    match extract::kind(json) {
        "array" => extract::element(json, at),
        "object" => Ok(None),
        _ => Ok(extract::resolve_index(at, 1).filter(|at| *at == 0).map(|_| json)),
    }
}

/// Returns the value at a path of keys and array indexes, or `None` if the path does not exist.
fn extract_path<'a>(json: &'a str, path: &[Datum]) -> SqlResult<Option<&'a str>> {
    let mut found = json;
    for at in 0..path.len() {
        if path[at].is_null() {
            return Ok(None);
        }
        let step = text(path, at)?;
        let next = match extract::kind(found) {
            "object" => extract::field(found, step)?,
            "array" => match extract::index(step) {
                Some(index) => extract::element(found, index)?,
                None => None,
            },
            _ => None,
        };
        let Some(next) = next else { return Ok(None) };
        found = next;
    }
    Ok(Some(found))
}

fn array_length(json: &str) -> SqlResult<Datum> {
    match (extract::elements(json)?, extract::kind(json)) {
        (Some(values), _) => super::count(values.len()),
        (None, "object") => Err(super::invalid_parameter("cannot get array length of a non-array")),
        (None, _) => Err(super::invalid_parameter("cannot get array length of a scalar")),
    }
}

fn array_of<T>(
    parts: impl IntoIterator<Item = T>,
    convert: impl Fn(T) -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    let parts = parts.into_iter().charging(40).retaining(super::ELEMENT_BYTES);
    Ok(Datum::Array(parts.map(convert).collect::<SqlResult<_>>()?))
}

/// Implements `json_array_elements` and its variants: returns a SQL array with one entry per
/// element of the JSON array argument, computed by `convert`. `name` is the function name for the
/// error if the argument is not an array, or empty to omit the name.
fn array_rows(
    args: &[Datum],
    name: &str,
    convert: fn(Option<&str>) -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    let json = text(args, 0)?;
    if let Some(parts) = extract::elements(json)? {
        return array_of(parts, |part| convert(Some(part)));
    }
    let is_object = extract::kind(json) == "object";
    Err(super::invalid_parameter(match (name, is_object) {
        ("", true) => "cannot extract elements from an object".to_owned(),
        ("", false) => "cannot extract elements from a scalar".to_owned(),
        (name, true) => format!("cannot call {name} on a non-array"),
        (name, false) => format!("cannot call {name} on a scalar"),
    }))
}

fn object_keys(json: &str, name: &str) -> SqlResult<Datum> {
    match extract::fields(json)? {
        Some(fields) => array_of(fields, |(key, _)| Ok(Datum::text(unescape(key)?))),
        None => {
            let subject = if extract::kind(json) == "array" { "an array" } else { "a scalar" };
            Err(super::invalid_parameter(format!("cannot call {name} on {subject}")))
        }
    }
}

/// Returns one row per field of a JSON object, computed by `convert` from the key and value. `name`
/// is the function to mention in errors, or empty for none.
fn field_rows(
    args: &[Datum],
    name: &str,
    convert: fn(&str, &str) -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    let json = text(args, 0)?;
    if let Some(fields) = extract::fields(json)? {
        return array_of(fields, |(key, value)| convert(key, value));
    }
    Err(super::invalid_parameter(match (name, extract::kind(json)) {
        ("", "array") => "cannot deconstruct an array as an object".to_owned(),
        ("", _) => "cannot deconstruct a scalar".to_owned(),
        (name, _) => format!("cannot call {name} on a non-object"),
    }))
}
