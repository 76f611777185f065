//! Support functions for `json_to_record`, `row_to_json` and related functions. The binder expands
//! a record into one call per field.

use basalt_base::SqlResult;
use basalt_types::Datum;
use basalt_types::json::unescape;

use super::super::{invalid_parameter, text};
use super::{BOOL, JSON, JSONS, TEXT, array_of, extract};
use crate::function::{ANY_ARRAY, Function, row};

// The first three functions are internal and do not exist in PostgreSQL.
#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(16_374, "json_record_row", &[JSON, TEXT], JSON, |a, _| record(text(a, 0)?)),
    row(16_375, "json_record_rows", &[JSON, TEXT], JSONS, |a, _| records(text(a, 0)?, text(a, 1)?)),
    row(16_376, "json_array_literal", &[JSON, TEXT], TEXT, |a, _| array_literal(text(a, 0)?, text(a, 1)?)),
    row(3155, "row_to_json", &[JSON], JSON, |a, _| Ok(a[0].clone())),
    row(3156, "row_to_json", &[JSON, BOOL], JSON, |a, _| pretty_print(a)),
    row(3154, "array_to_json", &[ANY_ARRAY, BOOL], JSON, |a, _| pretty_print(a)),
];

fn record(json: &str) -> SqlResult<Datum> {
    match extract::kind(json) {
        "object" => Ok(Datum::text(json)),
        "array" => Err(invalid_parameter("cannot call populate_composite on an array")),
        _ => Err(invalid_parameter("cannot call populate_composite on a scalar")),
    }
}

fn records(json: &str, function: &str) -> SqlResult<Datum> {
    let Some(rows) = extract::elements(json)? else {
        let subject = if extract::kind(json) == "object" { "an object" } else { "a scalar" };
        return Err(invalid_parameter(format!("cannot call {function} on {subject}")));
    };
    array_of(rows, |row| match extract::kind(row) {
        "object" => Ok(Datum::text(row)),
        _ => {
            let message = format!("argument of {function} must be an array of objects");
            Err(invalid_parameter(message))
        }
    })
}

/// Returns the value of field `key` as an array literal, for example `{1,2}` for `[1, 2]`. A string
/// is assumed to be an array literal already.
fn array_literal(json: &str, key: &str) -> SqlResult<Datum> {
    let Some(value) = extract::field(json, key)? else { return Ok(Datum::Null) };
    let Some(elements) = extract::elements(value)? else { return super::as_text(Some(value)) };
    let mut out = String::from("{");
    for (at, element) in elements.into_iter().enumerate() {
        out.push_str(if at == 0 { "" } else { "," });
        let text = match element {
            "null" => {
                out.push_str("NULL");
                continue;
            }
            string if string.starts_with('"') => unescape(string)?,
            other => other.to_owned(),
        };
        out.push('"');
        out.push_str(&text.replace('\\', "\\\\").replace('"', "\\\""));
        out.push('"');
    }
    out.push('}');
    Ok(Datum::text(out))
}

/// Puts each top-level field or element on its own line if the second argument (`pretty`) is true.
fn pretty_print(args: &[Datum]) -> SqlResult<Datum> {
    let json = text(args, 0)?;
    if args[1] != Datum::Bool(true) {
        return Ok(args[0].clone());
    }
    Ok(Datum::text(match (extract::fields(json)?, extract::elements(json)?) {
        (Some(fields), _) => {
            let fields: Vec<String> =
                fields.into_iter().map(|(key, value)| format!("{key}:{value}")).collect();
            format!("{{{}}}", fields.join(",\n "))
        }
        (_, Some(elements)) => format!("[{}]", elements.join(",\n ")),
        _ => json.to_owned(),
    }))
}
