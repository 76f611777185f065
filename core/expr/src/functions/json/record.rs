//! Conversions between rows and JSON objects: `row_to_json`, `json_populate_record` and related
//! functions.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::array::{DIMENSIONS_MAX, check_element_count, too_many_dimensions};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::json::unescape;
use basalt_types::{Array, Datum, Record, SqlType, text_format};

use super::super::{invalid_parameter, text, unexpected};
use super::construct::render;
use super::{BOOL, JSON, TEXT, extract};
use crate::context::EvalContext;
use crate::function::{ANY_ARRAY, Function, row};
use crate::step_budget;

const RECORD: SqlType = SqlType::Record;

/// The OID of the internal form of `json_populate_record` and `json_to_record`. It takes the base
/// row, the JSON, a row of NULLs with the result's type, and the name of the function.
pub const POPULATE_RECORD: u32 = 16_374;
/// The OID of the corresponding form of `json_populate_recordset` and `json_to_recordset`.
pub const POPULATE_RECORDSET: u32 = 16_375;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(POPULATE_RECORD, "json_record_row", &[RECORD, JSON, RECORD, TEXT], RECORD, record).non_strict().stable(),
    row(POPULATE_RECORDSET, "json_record_rows", &[RECORD, JSON, RECORD, TEXT], SqlType::RecordArray, records).non_strict().stable(),
    row(3155, "row_to_json", &[RECORD], JSON, |a, c| Ok(Datum::text(render(RECORD, &a[0], c)))).stable(),
    row(3156, "row_to_json", &[RECORD, BOOL], JSON, |a, c| {
        pretty_print(&[Datum::text(render(RECORD, &a[0], c)), a[1].clone()])
    }).stable(),
    row(3154, "array_to_json", &[ANY_ARRAY, BOOL], JSON, |a, _| pretty_print(a)),
];

fn result_type(args: &[Datum]) -> SqlResult<CompositeType> {
    if let Datum::Record(nulls) = &args[2] { Ok(nulls.ty()) } else { Err(unexpected(args, 2)) }
}

fn record(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Datum::Text(json) = &args[1] else { return Ok(args[0].clone()) };
    populate(result_type(args)?, &args[0], json, context)
}

fn records(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Datum::Text(json) = &args[1] else { return Ok(Datum::Null) };
    let (ty, function) = (result_type(args)?, text(args, 3)?);
    let Some(objects) = extract::elements(json)? else {
        let subject = match extract::kind(json) {
            _ if function.starts_with("jsonb") => "a non-array",
            "object" => "an object",
            _ => "a scalar",
        };
        return Err(invalid_parameter(format!("cannot call {function} on {subject}")));
    };
    check_element_count(objects.len())?;
    super::array_of(objects, |object| match extract::kind(object) {
        "object" => populate(ty, &args[0], object, context),
        _ => Err(invalid_parameter(format!("argument of {function} must be an array of objects"))),
    })
}

/// Converts a JSON object to a row of type `ty`. Fields that it lacks are taken from `base`.
fn populate(
    ty: CompositeType,
    base: &Datum,
    json: &str,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let Some(members) = extract::fields(json)? else {
        let subject = if extract::kind(json) == "array" { "an array" } else { "a scalar" };
        return Err(invalid_parameter(format!("cannot call populate_composite on {subject}")));
    };
    // An empty object of two bytes becomes a row of any width.
    context
        .budget
        .charge_retained(step_budget::value_steps(base) + (ty.shape().fields.len() * 24) as u64)?;
    let members = members.into_iter().map(|(key, value)| Ok((unescape(key)?, value)));
    let members = members.collect::<SqlResult<BTreeMap<String, &str>>>()?;
    let mut values = match base {
        Datum::Record(base) => base.fields_as(ty),
        _ => vec![Datum::Null; ty.shape().fields.len()],
    };
    for (field, value) in ty.shape().fields.iter().zip(&mut values) {
        if let Some(json) = members.get(&field.name) {
            *value = FieldConverter { field, context }.convert(field.ty, value, json)?;
        }
    }
    Ok(Datum::Record(Record::new(ty, values)))
}

/// Converts `json` to the type of `field`, as `json_populate_record` does.
pub(super) fn convert_field(
    field: &CompositeField,
    json: &str,
    context: &EvalContext,
) -> SqlResult<Datum> {
    FieldConverter { field, context }.convert(field.ty, &Datum::Null, json)
}

/// A converter from JSON to the value of one field.
struct FieldConverter<'a> {
    field: &'a CompositeField,
    context: &'a EvalContext<'a>,
}

impl FieldConverter<'_> {
    /// Converts `json` to `ty`, which is the type of the field or of its elements.
    fn convert(&self, ty: SqlType, base: &Datum, json: &str) -> SqlResult<Datum> {
        let parse =
            |text: &str| text_format::parse_in(ty, self.field.typmod, text, &self.context.text());
        match (extract::kind(json), ty) {
            ("null", _) => Ok(Datum::Null),
            (_, SqlType::Json | SqlType::Jsonb) => parse(json.trim()),
            ("string", _) => parse(&unescape(json.trim())?),
            (_, SqlType::Composite(row)) => populate(row, base, json, self.context),
            _ => match ty.element() {
                Some(element) => self.array(element, json, 1).map(Datum::Array),
                None => parse(json.trim()),
            },
        }
    }

    /// Converts a JSON array that is nested `depth` levels deep. Nested arrays add dimensions.
    fn array(&self, element: SqlType, json: &str, depth: usize) -> SqlResult<Array> {
        let invalid = |message| SqlError::new(SqlState::InvalidTextRepresentation, message);
        let Some(parts) = extract::elements(json)? else {
            let hint = format!("See the value of key \"{}\".", self.field.name);
            return Err(invalid("expected JSON array").with_hint(hint));
        };
        check_element_count(parts.len())?;
        if parts.first().is_none_or(|first| extract::kind(first) != "array") {
            return parts
                .into_iter()
                .map(|part| self.convert(element, &Datum::Null, part))
                .collect();
        }
        if depth == DIMENSIONS_MAX {
            return Err(too_many_dimensions(depth + 1));
        }
        let arrays = parts.into_iter().map(|part| self.array(element, part, depth + 1));
        Array::stack(arrays.collect::<SqlResult<Vec<Array>>>()?.iter())?.ok_or_else(|| {
            invalid("malformed JSON array").with_detail(
                "Multidimensional arrays must have sub-arrays with matching dimensions.",
            )
        })
    }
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
