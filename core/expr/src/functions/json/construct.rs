//! Construction of JSON from SQL values: `to_json`, `json_build_object` and others.
//!
//! A datum does not carry its type, so a text datum could be a string or already JSON. The builder
//! ([`crate::typecheck`]) therefore passes the type's OID after each polymorphic value, as a
//! hidden argument:
//!
//! ```text
//!   json_build_object('a', x)      json_build_object('a', json_value(x, 23))
//! ```

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::format_settings::DateStyle;
use basalt_types::json::{canonical, write_string};
use basalt_types::{Datum, FormatSettings, SqlType, text_format};

use super::super::{array, integer, invalid_parameter, text};
use super::{JSON, JSONB, TEXT, TEXTS};
use crate::context::EvalContext;
use crate::function::{ANY, ANY_ARRAY, Function, row};

/// The OID of `to_json(value, type)`, which returns NULL for NULL.
pub const TO_JSON: u32 = 3176;
/// The OID of `to_jsonb(value, type)`, which returns NULL for NULL.
pub const TO_JSONB: u32 = 3787;
/// The OID of `array_to_json(array, type)`.
pub const ARRAY_TO_JSON: u32 = 3153;
/// The OID of the internal `json_value(value, type)`, which renders a value as JSON and NULL as
/// JSON null.
pub const TO_VALUE: u32 = 16_370;
/// The OID of the internal `json_element(value, type)`. It is like [`TO_VALUE`], but starts rows
/// and arrays on a new line, as `json_agg` does.
pub const TO_ELEMENT: u32 = 16_371;
/// The OID of the internal `json_pair(name, json)`, which renders one field for `json_object_agg`.
pub const PAIR: u32 = 16_373;
/// The OID of the version of [`TO_ELEMENT`] that renders NULL as an empty string.
pub const STRICT_ELEMENT: u32 = 15_407;
/// The OID of the version of [`PAIR`] that renders a field whose value is NULL as an empty string.
pub const STRICT_PAIR: u32 = 15_408;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(TO_JSON, "to_json", &[ANY], JSON, |a, c| to_json(a, c).map(Datum::text)).stable(),
    row(TO_JSONB, "to_jsonb", &[ANY], JSONB, |a, c| canonical(&to_json(a, c)?).map(Datum::text)).stable(),
    row(TO_VALUE, "json_value", &[ANY], JSON, |a, c| to_json(a, c).map(Datum::text)).non_strict().stable(),
    row(TO_ELEMENT, "json_element", &[ANY], JSON, to_element).non_strict().stable(),
    row(STRICT_ELEMENT, "json_element_strict", &[ANY], JSON, |a, c| {
        if a[0].is_null() { Ok(Datum::text("")) } else { to_element(a, c) }
    }).non_strict().stable(),
    row(STRICT_PAIR, "json_pair_strict", &[TEXT, JSON], JSON, |a, _| match a {
        [Datum::Text(_), Datum::Null] => Ok(Datum::text("")),
        _ => render_pairs(a, ["", "", " : ", ""], |_| null_key_error()).map(Datum::text),
    }).non_strict(),
    row(PAIR, "json_pair", &[TEXT, JSON], JSON, |a, _| {
        render_pairs(a, ["", "", " : ", ""], |_| null_key_error()).map(Datum::text)
    }).non_strict(),
    row(ARRAY_TO_JSON, "array_to_json", &[ANY_ARRAY], JSON, |a, c| to_json(a, c).map(Datum::text)).stable(),
    row(3200, "json_build_object", &[ANY], JSON, |a, _| build_object(a, "json_build_object").map(Datum::text)).non_strict().variadic(),
    row(3273, "jsonb_build_object", &[ANY], JSONB, |a, _| canonical(&build_object(a, "jsonb_build_object")?).map(Datum::text)).non_strict().variadic(),
    row(3201, "json_build_object", &[], JSON, |_, _| Ok(Datum::text("{}"))),
    row(3274, "jsonb_build_object", &[], JSONB, |_, _| Ok(Datum::text("{}"))),
    row(3198, "json_build_array", &[ANY], JSON, |a, _| build_array(a).map(Datum::text)).non_strict().variadic(),
    row(3271, "jsonb_build_array", &[ANY], JSONB, |a, _| canonical(&build_array(a)?).map(Datum::text)).non_strict().variadic(),
    row(3199, "json_build_array", &[], JSON, |_, _| Ok(Datum::text("[]"))),
    row(3272, "jsonb_build_array", &[], JSONB, |_, _| Ok(Datum::text("[]"))),
    row(3202, "json_object", &[TEXTS], JSON, |a, _| render_string_object(pairs_from_array(a)?).map(Datum::text)),
    row(3263, "jsonb_object", &[TEXTS], JSONB, |a, _| canonical(&render_string_object(pairs_from_array(a)?)?).map(Datum::text)),
    row(3203, "json_object", &[TEXTS, TEXTS], JSON, |a, _| render_string_object(pairs_from_two_arrays(a)?).map(Datum::text)),
    row(3264, "jsonb_object", &[TEXTS, TEXTS], JSONB, |a, _| canonical(&render_string_object(pairs_from_two_arrays(a)?)?).map(Datum::text)),
];

/// Returns whether calls of the function `oid` have a type OID after their declared argument.
pub fn takes_type_oid(oid: u32) -> bool {
    [TO_JSON, TO_JSONB, ARRAY_TO_JSON, TO_VALUE, TO_ELEMENT, STRICT_ELEMENT].contains(&oid)
}

fn type_of(args: &[Datum]) -> SqlResult<SqlType> {
    let oid = u32::try_from(integer(args, 1)?).ok();
    oid.and_then(SqlType::from_oid)
        .ok_or_else(|| SqlError::internal(format!("{:?} is not a type OID", args[1])))
}

fn to_json(args: &[Datum], context: &EvalContext) -> SqlResult<String> {
    if args[0].is_null() {
        return Ok("null".to_owned());
    }
    Ok(render(type_of(args)?, &args[0], context))
}

fn to_element(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let is_nested = matches!(args[0], Datum::Record(_) | Datum::Array(_));
    Ok(Datum::text(format!("{}{}", if is_nested { "\n " } else { "" }, to_json(args, context)?)))
}

/// Returns `value`, which has the type `ty`, as JSON.
pub(super) fn render(ty: SqlType, value: &Datum, context: &EvalContext) -> String {
    // JSON always uses ISO dates, regardless of the session's DateStyle.
    let mut style = Cow::Borrowed(context.session.current_style());
    if style.date_style != DateStyle::Iso {
        style.to_mut().date_style = DateStyle::Iso;
    }
    let mut out = String::new();
    write(ty, value, &style, &mut out);
    out
}

fn write(ty: SqlType, value: &Datum, style: &FormatSettings, out: &mut String) {
    if let (Datum::Array(array), Some(element)) = (value, ty.element()) {
        for (at, (opens, value, closes)) in array.bracketed().enumerate() {
            out.push_str(if at == 0 { "" } else { "," });
            out.extend(std::iter::repeat_n('[', opens));
            write(element, value, style, out);
            out.extend(std::iter::repeat_n(']', closes));
        }
        return out.push_str(if array.is_empty() { "[]" } else { "" });
    }
    let text = match value {
        Datum::Null => return out.push_str("null"),
        Datum::Record(record) => {
            out.push('{');
            for (at, (field, value)) in record.entries().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                write_string(&field.name, out);
                out.push(':');
                write(field.ty, value, style, out);
            }
            return out.push('}');
        }
        Datum::Bool(value) => return out.push_str(if *value { "true" } else { "false" }),
        Datum::Bytea(pairs) if ty == SqlType::Hstore => {
            let object = crate::functions::extensions::hstore::to_json(pairs);
            return out.push_str(object.as_deref().unwrap_or("null"));
        }
        value => text_format::to_string_in(ty, value, style),
    };
    match ty {
        SqlType::Json | SqlType::Jsonb => out.push_str(&text),
        SqlType::Timestamp => write_string(&text.replacen(' ', "T", 1), out),
        SqlType::TimestampTz => {
            write_string(&with_offset_minutes(&text.replacen(' ', "T", 1)), out)
        }
        // Only finite numbers are unquoted. OIDs and object identifiers are strings, although they
        // are in the numeric category.
        _ if is_number(ty) && text.ends_with(|c: char| c.is_ascii_digit()) => out.push_str(&text),
        _ => write_string(&text, out),
    }
}

fn is_number(ty: SqlType) -> bool {
    use SqlType::{Float4, Float8, Int2, Int4, Int8, Numeric};
    matches!(ty, Int2 | Int4 | Int8 | Float4 | Float8 | Numeric)
}

/// Expands a whole-hour UTC offset from `+01`, as in PostgreSQL's text output, to `+01:00`.
fn with_offset_minutes(text: &str) -> String {
    let (timestamp, era) =
        text.strip_suffix(" BC").map_or((text, ""), |timestamp| (timestamp, " BC"));
    let is_short =
        timestamp.len() > 3 && matches!(timestamp.as_bytes()[timestamp.len() - 3], b'+' | b'-');
    format!("{timestamp}{}{era}", if is_short { ":00" } else { "" })
}

/// Renders `args`, which alternates keys and already rendered JSON values, as a JSON object with
/// the given punctuation strings. For a NULL key, returns the error that `null_key` builds from the
/// key's argument index.
fn render_pairs(
    args: &[Datum],
    [open, comma, colon, close]: [&str; 4],
    null_key: impl Fn(usize) -> SqlError,
) -> SqlResult<String> {
    let mut out = open.to_owned();
    for at in (0..args.len()).step_by(2) {
        if args[at].is_null() {
            return Err(null_key(at));
        }
        out.push_str(if at == 0 { "" } else { comma });
        write_string(text(args, at)?, &mut out);
        out.push_str(colon);
        out.push_str(text(args, at + 1)?);
    }
    out.push_str(close);
    Ok(out)
}

fn null_key_error() -> SqlError {
    invalid_parameter("field name must not be null")
}

fn build_object(args: &[Datum], function: &str) -> SqlResult<String> {
    if args.len() % 2 == 1 {
        let hint =
            format!("The arguments of {function}() must consist of alternating keys and values.");
        return Err(
            invalid_parameter("argument list must have even number of elements").with_hint(hint)
        );
    }
    render_pairs(args, ["{", ", ", " : ", "}"], |at| match function {
        "json_build_object" => invalid_parameter(format!("argument {} cannot be null", at + 1))
            .with_hint("Object keys should be text."),
        _ => invalid_parameter(format!("argument {}: key must not be null", at + 1)),
    })
}

fn build_array(args: &[Datum]) -> SqlResult<String> {
    let parts: SqlResult<Vec<&str>> = (0..args.len()).map(|at| text(args, at)).collect();
    Ok(format!("[{}]", parts?.join(", ")))
}

type Pairs<'a> = Vec<(&'a Datum, &'a Datum)>;

pub(super) const WRONG_DIMENSIONS: &str = "wrong number of array subscripts";

pub(super) fn array_shape_error(message: &str) -> SqlError {
    SqlError::new(SqlState::ArraySubscriptError, message)
}

/// Returns the key/value pairs of a one-dimensional array of alternating keys and values, or of an
/// array with two columns.
fn pairs_from_array(args: &[Datum]) -> SqlResult<Pairs<'_>> {
    let parts = array(args, 0)?;
    match *parts.lengths() {
        [length] if length % 2 == 1 => {
            Err(array_shape_error("array must have even number of elements"))
        }
        [] | [_] | [_, 2] => {
            Ok(parts.as_chunks().0.iter().map(|[key, value]| (key, value)).collect())
        }
        [_, _] => Err(array_shape_error("array must have two columns")),
        _ => Err(array_shape_error(WRONG_DIMENSIONS)),
    }
}

fn pairs_from_two_arrays(args: &[Datum]) -> SqlResult<Pairs<'_>> {
    let (keys, values) = (array(args, 0)?, array(args, 1)?);
    if keys.is_multidimensional() || keys.lengths().len() != values.lengths().len() {
        return Err(array_shape_error(WRONG_DIMENSIONS));
    }
    if keys.len() != values.len() {
        return Err(array_shape_error("mismatched array dimensions"));
    }
    Ok(keys.iter().zip(values.iter()).collect())
}

/// Renders `pairs` as a JSON object with string values.
fn render_string_object(pairs: Pairs<'_>) -> SqlResult<String> {
    let mut out = "{".to_owned();
    for (at, (key, value)) in pairs.into_iter().enumerate() {
        let Datum::Text(key) = key else {
            let message = "null value not allowed for object key";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        out.push_str(if at == 0 { "" } else { ", " });
        write_string(key, &mut out);
        out.push_str(" : ");
        match value {
            Datum::Text(value) => write_string(value, &mut out),
            _ => out.push_str("null"),
        }
    }
    out.push('}');
    Ok(out)
}
