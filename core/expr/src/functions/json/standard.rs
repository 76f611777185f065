//! The functions behind the SQL/JSON syntax: constructors, `IS JSON`, the query functions and
//! `JSON_TABLE`. See the PostgreSQL 17 manual, section 9.16.
//!
//! A call has one result type, so `JSON_VALUE` and `JSON_QUERY` return text that is known to be
//! valid input for the type after `RETURNING`. The binder adds the cast.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::array::check_element_count;
use basalt_types::composite::CompositeField;
use basalt_types::json::{self, Json, unescape, write_string};
use basalt_types::{Datum, SqlType, text_format};

use super::super::{check_length, elements, integer, text, unexpected};
pub use super::path::DATETIME_VARIABLE;
use super::path::{find_items, find_sql_items, item_exists, suppress_data_errors};
use super::record::convert_field;
use super::{BOOL, INT4, JSON, JSONB, JSONBS, TEXT, TEXTS, extract};
use crate::context::EvalContext;
use crate::function::{ANY, Function, row};

const PATH: SqlType = SqlType::Jsonpath;
/// The OID of `sql_json_object(omits_nulls, has_unique_keys, key, json, …)`.
pub const OBJECT: u32 = 15_400;
/// The OID of `sql_json_array(omits_nulls, json, …)`.
pub const ARRAY: u32 = 15_401;
/// The OID of `sql_json_query(document, path, variables, options, template, on_empty, on_error)`.
/// `template` is a row whose only field has the result type.
pub const QUERY: u32 = 15_402;
/// The OID of the stable version of [`QUERY`], for calls that read the time zone or the date style.
pub const QUERY_TZ: u32 = 15_411;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(OBJECT, "sql_json_object", &[BOOL, ANY], JSON, |a, _| object(a)).non_strict().variadic(),
    row(ARRAY, "sql_json_array", &[ANY], JSON, |a, _| array(a)).non_strict().variadic(),
    row(QUERY, "sql_json_query", &[JSONB, PATH, JSONB, INT4, ANY, TEXT, TEXT], TEXT, query).non_strict(),
    row(15_403, "sql_json_exists", &[JSONB, PATH, JSONB, BOOL, BOOL], BOOL, exists).non_strict(),
    row(15_404, "sql_json_rows", &[JSONB, JSONB, TEXTS, SqlType::Int4Array, BOOL], JSONBS, rows),
    row(QUERY_TZ, "sql_json_query_tz", &[JSONB, PATH, JSONB, INT4, ANY, TEXT, TEXT], TEXT, query).non_strict().stable(),
    row(15_412, "sql_json_exists_tz", &[JSONB, PATH, JSONB, BOOL, BOOL], BOOL, exists).non_strict().stable(),
    row(15_413, "sql_json_rows_tz", &[JSONB, JSONB, TEXTS, SqlType::Int4Array, BOOL], JSONBS, rows).stable(),
    row(15_405, "sql_is_json", &[TEXT, TEXT, BOOL], BOOL, |a, _| is_json(a)),
    row(15_406, "sql_json_unique", &[JSON], JSON, |a, _| {
        if has_unique_keys(&json::parse(text(a, 0)?)?) { Ok(a[0].clone()) } else { Err(duplicate_key("")) }
    }),
];

/// The clauses of `JSON_VALUE` and `JSON_QUERY`, as the bits of the argument `options`.
pub mod options {
    /// The function is `JSON_VALUE`.
    pub const SCALAR: i32 = 1;
    pub const WRAP_ALWAYS: i32 = 2;
    pub const WRAP_SEVERAL: i32 = 4;
    pub const OMIT_QUOTES: i32 = 8;
    pub const RAISE_ON_EMPTY: i32 = 16;
    pub const RAISE_ON_ERROR: i32 = 32;
}

fn is_set(args: &[Datum], at: usize) -> bool {
    args.get(at) == Some(&Datum::Bool(true))
}

fn json_or_null(value: &Datum) -> &str {
    if let Datum::Text(json) = value { json } else { "null" }
}

fn duplicate_key(suffix: &str) -> SqlError {
    let message = format!("duplicate JSON object key value{suffix}");
    SqlError::new(SqlState::DuplicateJsonObjectKeyValue, message)
}

fn object(args: &[Datum]) -> SqlResult<Datum> {
    let (mut members, mut keys) = (Vec::<String>::new(), BTreeSet::new());
    for pair in args[2..].as_chunks::<2>().0 {
        let Datum::Text(key) = &pair[0] else {
            let message = "null value not allowed for object key";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        let mut quoted = String::new();
        write_string(key, &mut quoted);
        if is_set(args, 1) && !keys.insert(key) {
            return Err(duplicate_key(&format!(": {quoted}")));
        }
        if !(is_set(args, 0) && pair[1].is_null()) {
            members.push(format!("{quoted} : {}", json_or_null(&pair[1])));
        }
    }
    enclose("{", &Vec::from_iter(members.iter().map(String::as_str)), "}")
}

fn array(args: &[Datum]) -> SqlResult<Datum> {
    let values = args[1..].iter().filter(|value| !(is_set(args, 0) && value.is_null()));
    enclose("[", &Vec::from_iter(values.map(json_or_null)), "]")
}

/// Returns `parts`, separated by commas, between `open` and `close`.
fn enclose(open: &str, parts: &[&str], close: &str) -> SqlResult<Datum> {
    check_length(parts.iter().map(|part| part.len() + 2).sum())?;
    Ok(Datum::text(format!("{open}{}{close}", parts.join(", "))))
}

/// Fails with `22030` if the members of `object` repeat a key. Nested objects are not checked.
pub fn check_unique_members(object: &str) -> SqlResult<()> {
    let mut keys = BTreeSet::new();
    for (key, _) in extract::fields(object)?.unwrap_or_default().into_iter().charging(40) {
        if !keys.insert(unescape(key)?) {
            return Err(duplicate_key(&format!(": {key}")));
        }
    }
    Ok(())
}

/// The OIDs of the aggregates that omit NULL values, and yet require their keys to be unique. They
/// collect each value in an array, which is empty for NULL.
pub const UNIQUE_STRICT_AGGREGATES: [u32; 2] = [6282, 6290];

/// Returns the result of one of the [`UNIQUE_STRICT_AGGREGATES`], given the `object` that it has
/// collected.
pub fn present_members(object: &str) -> SqlResult<String> {
    let mut members = Vec::new();
    for (key, array) in extract::fields(object)?.unwrap_or_default().into_iter().charging(40) {
        let value = array.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            members.push(format!("{key} : {value}"));
        }
    }
    Ok(format!("{{ {} }}", members.join(", ")))
}

fn has_unique_keys(root: &Json) -> bool {
    let mut pending = vec![root];
    while let Some(value) = pending.pop() {
        match value {
            Json::Array(elements) => pending.extend(elements.iter().charging(10)),
            Json::Object(members) => {
                let mut keys = BTreeSet::new();
                if !members.iter().charging(40).all(|(key, _)| keys.insert(key)) {
                    return false;
                }
                pending.extend(members.iter().map(|(_, value)| value));
            }
            _ => {}
        }
    }
    true
}

/// Implements `IS JSON`. The arguments are the text, the required kind and `WITH UNIQUE KEYS`.
fn is_json(args: &[Datum]) -> SqlResult<Datum> {
    let json = text(args, 0)?;
    if suppress_data_errors(json::check(json))?.is_none() {
        return Ok(Datum::Bool(false));
    }
    let has_kind = match (text(args, 1)?, extract::kind(json)) {
        ("scalar", kind) => kind != "array" && kind != "object",
        (wanted, kind) => wanted.is_empty() || wanted == kind,
    };
    Ok(Datum::Bool(has_kind && (!is_set(args, 2) || has_unique_keys(&json::parse(json)?))))
}

/// Implements `JSON_EXISTS`. The last arguments are `ERROR ON ERROR` and the result for an error.
fn exists(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if args[..3].iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let found = item_exists(&args[..3], context);
    if is_set(args, 3) {
        return found;
    }
    Ok(suppress_data_errors(found)?.unwrap_or_else(|| args[4].clone()))
}

fn query(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if args[..3].iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let flags = integer(args, 3)? as i32;
    let Datum::Record(template) = &args[4] else { return Err(unexpected(args, 4)) };
    let field = template.shape().fields.first().ok_or_else(|| unexpected(args, 4))?;
    let items = if flags & options::SCALAR != 0 && !is_json_type(field.ty) {
        find_sql_items(&args[..3], context)
    } else {
        find_items(&args[..3], context)
    };
    let result = items.and_then(|items| {
        (!items.is_empty()).then(|| extract_value(&items, flags, field, context)).transpose()
    });
    let result = match flags & options::RAISE_ON_ERROR {
        0 => suppress_data_errors(result)?,
        _ => Some(result?),
    };
    match result {
        Some(Some(value)) => Ok(value),
        Some(None) if flags & options::RAISE_ON_EMPTY != 0 => {
            let message = "no SQL/JSON item found for specified path";
            Err(SqlError::new(SqlState::NoSqlJsonItem, message))
        }
        Some(None) => Ok(args[5].clone()),
        None => Ok(args[6].clone()),
    }
}

fn is_json_type(ty: SqlType) -> bool {
    matches!(ty, SqlType::Json | SqlType::Jsonb)
}

/// Converts the `items` that a path has found to the text of the type of `field`.
fn extract_value(
    items: &[Json],
    flags: i32,
    field: &CompositeField,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let has = |option: i32| flags & option != 0;
    let is_json = is_json_type(field.ty);
    let wraps = has(options::WRAP_ALWAYS) || has(options::WRAP_SEVERAL) && items.len() > 1;
    let not_scalar = "JSON path expression in JSON_VALUE must return single scalar item";
    let input = match items {
        _ if wraps => {
            let elements = Vec::from_iter(items.iter().map(Json::to_string)).join(", ");
            return populate(field, format!("[{elements}]"), context);
        }
        [item] if has(options::SCALAR) => match item {
            Json::Null => return Ok(Datum::Null),
            Json::Array(_) | Json::Object(_) => {
                return Err(SqlError::new(SqlState::SqlJsonScalarRequired, not_scalar));
            }
            Json::String(string) if !is_json => string.clone(),
            Json::Bool(value) if !is_json => if *value { "t" } else { "f" }.to_owned(),
            other => other.to_string(),
        },
        [Json::Null] if !is_json && field.ty.info().category != 'S' => return Ok(Datum::Null),
        [Json::String(string)] if has(options::OMIT_QUOTES) => string.clone(),
        [item] => return populate(field, item.to_string(), context),
        _ if has(options::SCALAR) => {
            return Err(SqlError::new(SqlState::MoreThanOneSqlJsonItem, not_scalar));
        }
        _ => {
            let message = "JSON path expression in JSON_QUERY must return single item when no \
                           wrapper is requested";
            return Err(SqlError::new(SqlState::MoreThanOneSqlJsonItem, message)
                .with_hint("Use the WITH WRAPPER clause to wrap SQL/JSON items into an array."));
        }
    };
    checked_input(field, input, context)
}

/// Converts `json`, with its quotes if it is a string, to the text of the type of `field`.
fn populate(field: &CompositeField, json: String, context: &EvalContext) -> SqlResult<Datum> {
    let is_nested = field.ty.element().is_some() || field.ty.is_row();
    if !is_nested || extract::kind(&json) == "string" {
        return checked_input(field, json, context);
    }
    let value = convert_field(field, &json, context)?;
    let style = context.session.current_style();
    Ok(Datum::text(text_format::to_string_in(field.ty, &value, style)))
}

/// Returns `input`, or fails if it is not valid input for the type of `field`.
fn checked_input(field: &CompositeField, input: String, context: &EvalContext) -> SqlResult<Datum> {
    text_format::parse_in(field.ty, field.typmod, &input, &context.text())?;
    Ok(Datum::text(input))
}

/// The paths of a `JSON_TABLE`, each after its parent.
struct RowPaths<'a, 'c> {
    paths: &'a [Datum],
    /// The index of the parent of each path, or -1 for the first.
    parents: &'a [Datum],
    variables: &'a Datum,
    raises_errors: bool,
    context: &'a EvalContext<'c>,
}

/// Returns the rows of a `JSON_TABLE`. Each is a JSON array with one entry per path: the item's
/// ordinal number and the item, or null if the row does not belong to that path.
fn rows(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (paths, parents) = (elements(args, 2)?, elements(args, 3)?);
    if paths.is_empty() || paths.len() != parents.len() || paths.len() > PATHS_MAX {
        let message = format!("JSON_TABLE must have between 1 and {PATHS_MAX} paths");
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    let raises_errors = is_set(args, 4);
    let table = RowPaths { paths, parents, variables: &args[1], raises_errors, context };
    let mut rows = Vec::new();
    table.add_rows(0, &args[0], &mut vec!["null".to_owned(); paths.len()], &mut rows)?;
    Ok(Datum::Array(rows.into_iter().collect()))
}

/// The maximum number of paths in a `JSON_TABLE`, which bounds the recursion over them.
const PATHS_MAX: usize = 128;

impl RowPaths<'_, '_> {
    /// Adds the rows of the path `at` in `document`. `entries` has the items of its ancestors.
    fn add_rows(
        &self,
        at: usize,
        document: &Datum,
        entries: &mut [String],
        rows: &mut Vec<Datum>,
    ) -> SqlResult<()> {
        let args = [document.clone(), self.paths[at].clone(), self.variables.clone()];
        let items = find_items(&args, self.context);
        let items = if self.raises_errors { Some(items?) } else { suppress_data_errors(items)? };
        for (ordinal, item) in (1..).zip(items.unwrap_or_default().iter()) {
            let (item, before) = (item.to_string(), rows.len());
            entries[at] = format!("[{ordinal}, {item}]");
            let item = Datum::text(item);
            for child in at + 1..self.paths.len() {
                if self.parents[child] == Datum::Int4(at as i32) {
                    self.add_rows(child, &item, entries, rows)?;
                }
            }
            // As in an outer join, an item without nested rows is a row by itself.
            if rows.len() == before {
                let row = format!("[{}]", entries.join(", "));
                check_element_count(rows.len() + 1)?;
                self.context.budget.charge_retained(row.len() as u64)?;
                rows.push(Datum::text(row));
            }
        }
        "null".clone_into(&mut entries[at]);
        Ok(())
    }
}
