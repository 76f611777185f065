//! The functions that parse documents: `to_tsvector` and `ts_headline`, for text and JSON.

use basalt_base::SqlResult;
use basalt_search::analyze;
use basalt_search::headline::{self, Options};
use basalt_types::json::{self, Json};
use basalt_types::text_search::{self, sql_error};
use basalt_types::{Datum, SqlType};

use super::arguments::{CONFIG, QUERY, TEXT, VECTOR, configured, optional_text, query, stored};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::{check_length, invalid_parameter, text};

const JSON: SqlType = SqlType::Json;
const JSONB: SqlType = SqlType::Jsonb;

#[rustfmt::skip]
pub static ROWS: &[Function] = &[
    row(3745, "to_tsvector", &[CONFIG, TEXT], VECTOR, to_vector),
    row(3749, "to_tsvector", &[TEXT], VECTOR, to_vector).stable(),
    row(4211, "to_tsvector", &[CONFIG, JSONB], VECTOR, json_to_vector),
    row(4209, "to_tsvector", &[JSONB], VECTOR, json_to_vector).stable(),
    row(4212, "to_tsvector", &[CONFIG, JSON], VECTOR, json_to_vector),
    row(4210, "to_tsvector", &[JSON], VECTOR, json_to_vector).stable(),
    row(4214, "jsonb_to_tsvector", &[CONFIG, JSONB, JSONB], VECTOR, json_to_vector),
    row(4213, "jsonb_to_tsvector", &[JSONB, JSONB], VECTOR, json_to_vector).stable(),
    row(4216, "json_to_tsvector", &[CONFIG, JSON, JSONB], VECTOR, json_to_vector),
    row(4215, "json_to_tsvector", &[JSON, JSONB], VECTOR, json_to_vector).stable(),
    row(3743, "ts_headline", &[CONFIG, TEXT, QUERY, TEXT], TEXT, |a, c| highlight(TEXT, a, c)),
    row(3744, "ts_headline", &[CONFIG, TEXT, QUERY], TEXT, |a, c| highlight(TEXT, a, c)),
    row(3754, "ts_headline", &[TEXT, QUERY, TEXT], TEXT, |a, c| highlight(TEXT, a, c)).stable(),
    row(3755, "ts_headline", &[TEXT, QUERY], TEXT, |a, c| highlight(TEXT, a, c)).stable(),
    row(4201, "ts_headline", &[CONFIG, JSONB, QUERY, TEXT], JSONB, |a, c| highlight(JSONB, a, c)),
    row(4202, "ts_headline", &[CONFIG, JSONB, QUERY], JSONB, |a, c| highlight(JSONB, a, c)),
    row(4203, "ts_headline", &[JSONB, QUERY, TEXT], JSONB, |a, c| highlight(JSONB, a, c)).stable(),
    row(4204, "ts_headline", &[JSONB, QUERY], JSONB, |a, c| highlight(JSONB, a, c)).stable(),
    row(4205, "ts_headline", &[CONFIG, JSON, QUERY, TEXT], JSON, |a, c| highlight(JSON, a, c)),
    row(4206, "ts_headline", &[CONFIG, JSON, QUERY], JSON, |a, c| highlight(JSON, a, c)),
    row(4207, "ts_headline", &[JSON, QUERY, TEXT], JSON, |a, c| highlight(JSON, a, c)).stable(),
    row(4208, "ts_headline", &[JSON, QUERY], JSON, |a, c| highlight(JSON, a, c)).stable(),
    row(3759, "get_current_ts_config", &[], CONFIG, |a, c| Ok(text_search::object(CONFIG, configured(a, c)?.0.oid()))).stable(),
];

pub fn to_vector(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (configuration, args) = configured(args, context)?;
    stored(analyze::to_vector(configuration, &[text(args, 0)?], context.budget))
}

/// The parts of a JSON value that are indexed.
#[derive(Default)]
struct JsonFilter {
    keys: bool,
    strings: bool,
    numbers: bool,
    booleans: bool,
}

impl JsonFilter {
    /// Parses a filter such as `["key", "numeric"]`.
    fn parse(text: &str) -> SqlResult<JsonFilter> {
        const HINT: &str =
            r#"Possible values are: "string", "numeric", "boolean", "key", and "all"."#;
        let flags = match json::parse(text)? {
            Json::Object(_) => {
                return Err(invalid_parameter(
                    "wrong flag type, only arrays and scalars are allowed",
                ));
            }
            Json::Array(flags) => flags,
            flag => vec![flag].into(),
        };
        let mut filter = JsonFilter::default();
        for flag in &flags {
            let Json::String(flag) = flag else {
                return Err(invalid_parameter("flag array element is not a string").with_hint(HINT));
            };
            match flag.to_ascii_lowercase().as_str() {
                "all" => {
                    filter = JsonFilter { keys: true, strings: true, numbers: true, booleans: true }
                }
                "key" => filter.keys = true,
                "string" => filter.strings = true,
                "numeric" => filter.numbers = true,
                "boolean" => filter.booleans = true,
                _ => {
                    let message = format!("wrong flag in flag array: \"{flag}\"");
                    return Err(invalid_parameter(message).with_hint(HINT));
                }
            }
        }
        Ok(filter)
    }

    fn collect<'j>(&self, json: &'j Json, parts: &mut Vec<&'j str>) {
        match json {
            Json::String(text) if self.strings => parts.push(text),
            Json::Number(digits) if self.numbers => parts.push(digits),
            Json::Bool(value) if self.booleans => parts.push(if *value { "true" } else { "false" }),
            Json::Array(elements) => elements.iter().for_each(|of| self.collect(of, parts)),
            Json::Object(fields) => {
                for (key, value) in fields {
                    parts.extend(self.keys.then_some(key.as_str()));
                    self.collect(value, parts);
                }
            }
            _ => {}
        }
    }
}

fn json_to_vector(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (configuration, args) = configured(args, context)?;
    let filter = JsonFilter::parse(args.get(1).and_then(optional_text).unwrap_or("\"string\""))?;
    let (document, mut parts) = (json::parse(text(args, 0)?)?, Vec::new());
    filter.collect(&document, &mut parts);
    stored(analyze::to_vector(configuration, &parts, context.budget))
}

/// Implements `ts_headline` for a document of type `ty`. In JSON, each string gets its own
/// headline.
fn highlight(ty: SqlType, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (configuration, args) = configured(args, context)?;
    let options = Options::parse(args.get(2).and_then(optional_text).unwrap_or_default());
    let (options, query, mut bytes) = (options.map_err(sql_error)?, query(args, 1)?, 0);
    let mut of_text = |text: &str| {
        let shown = headline::headline(configuration, text, &query, &options, context.budget);
        let shown = shown.map_err(sql_error)?;
        bytes += shown.len();
        check_length(bytes).map(|()| shown)
    };
    if ty == TEXT {
        return of_text(text(args, 0)?).map(Datum::text);
    }
    let mut document = json::parse(text(args, 0)?)?;
    replace_strings(&mut document, &mut of_text)?;
    Ok(Datum::text(if ty == JSON { document.to_compact() } else { document.to_string() }))
}

fn replace_strings(
    json: &mut Json,
    replace: &mut dyn FnMut(&str) -> SqlResult<String>,
) -> SqlResult<()> {
    match json {
        Json::String(text) => replace(text).map(|new| *text = new),
        Json::Array(elements) => {
            elements.iter_mut().try_for_each(|of| replace_strings(of, replace))
        }
        Json::Object(fields) => {
            fields.iter_mut().try_for_each(|(_, of)| replace_strings(of, replace))
        }
        Json::Null | Json::Bool(_) | Json::Number(_) => Ok(()),
    }
}
