//! The `jsonb` containment and existence operators: `@>`, `<@`, `?`, `?|` and `?&`.

use std::collections::BTreeSet;

use basalt_base::SqlResult;
use basalt_fiber::preemption::{Charging, charge};
use basalt_types::Datum;
use basalt_types::json::{Json, parse_canonical, unescape};

use super::super::{elements, text};
use super::extract::Members;
use super::{BOOL, JSONB, TEXT, TEXTS, extract};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::step_budget::COMPARISON_STEPS;

/// The steps for one search or insertion in a set.
const SEARCH_STEPS: usize = 100;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(4046, "jsonb_contains", &[JSONB, JSONB], BOOL, |a, c| contains(text(a, 0)?, text(a, 1)?, c)),
    row(4050, "jsonb_contained", &[JSONB, JSONB], BOOL, |a, c| contains(text(a, 1)?, text(a, 0)?, c)),
    row(4047, "jsonb_exists", &[JSONB, TEXT], BOOL, |a, _| {
        Ok(Datum::Bool(top_level_strings(text(a, 0)?)?.iter().any(|name| Some(name.as_str()) == text(a, 1).ok())))
    }),
    row(4048, "jsonb_exists_any", &[JSONB, TEXTS], BOOL, |a, _| {
        let names = top_level_set(text(a, 0)?)?;
        Ok(Datum::Bool(elements(a, 1)?.iter().any(|wanted| is_among(wanted, &names))))
    }),
    row(4049, "jsonb_exists_all", &[JSONB, TEXTS], BOOL, |a, _| {
        let names = top_level_set(text(a, 0)?)?;
        Ok(Datum::Bool(elements(a, 1)?.iter().all(|wanted| wanted.is_null() || is_among(wanted, &names))))
    }),
];

/// Returns the [`top_level_strings`] of `json` as a set.
fn top_level_set(json: &str) -> SqlResult<BTreeSet<String>> {
    // Collecting the set would sort all strings in one step.
    let mut names = BTreeSet::new();
    names.extend(top_level_strings(json)?.into_iter().charging(SEARCH_STEPS));
    Ok(names)
}

fn is_among(wanted: &Datum, names: &BTreeSet<String>) -> bool {
    charge(SEARCH_STEPS);
    matches!(wanted, Datum::Text(wanted) if names.contains(&**wanted))
}

/// Returns the strings that `?` tests: an object's keys, an array's string elements, or the value
/// itself if it is a string.
fn top_level_strings(json: &str) -> SqlResult<Vec<String>> {
    let strings: Vec<&str> = match extract::fields(json)? {
        Some(fields) => fields.into_iter().map(|(key, _)| key).collect(),
        None => extract::elements(json)?.unwrap_or_else(|| vec![json]),
    };
    strings
        .into_iter()
        .filter(|contained| contained.starts_with('"'))
        .charging(20)
        .retaining(size_of::<String>() + 16)
        .map(unescape)
        .collect()
}

fn contains(container: &str, contained: &str, context: &EvalContext) -> SqlResult<Datum> {
    if contained.starts_with('{') {
        return text_contains(container, contained, context).map(Datum::Bool);
    }
    let (container, contained) = (parse_canonical(container)?, parse_canonical(contained)?);
    let found = match (&container, &contained) {
        // As a special case at the top level only, an array contains a scalar that is one of its
        // elements.
        (Json::Array(_), scalar) if scalar.is_scalar() => {
            deep_contains(&container, &Json::Array(vec![contained.clone()].into()), context)?
        }
        _ => deep_contains(&container, &contained, context)?,
    };
    Ok(Datum::Bool(found))
}

/// Like [`deep_contains`], for canonical text. Only the arrays that are compared are parsed.
fn text_contains(container: &str, contained: &str, context: &EvalContext) -> SqlResult<bool> {
    let kind = extract::kind(contained);
    if kind != extract::kind(container) {
        return Ok(false);
    }
    match kind {
        "object" => {}
        "array" => {
            return deep_contains(
                &parse_canonical(container)?,
                &parse_canonical(contained)?,
                context,
            );
        }
        "number" => {
            return Ok(without_trailing_zeros(container) == without_trailing_zeros(contained));
        }
        _ => return Ok(container == contained),
    }
    // Both objects have their keys in the same order, so one pass finds all of them.
    let (mut all, mut wanted) = (Members::of(container), Members::of(contained));
    while let Some((key, part)) = wanted.next_member()? {
        let value = loop {
            match all.next_member()? {
                Some((name, value)) if name == key => break value,
                Some(_) => {}
                None => return Ok(false),
            }
        };
        if !text_contains(value, part, context)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the `digits` of a canonical number, which has no exponent, in a form in which equal
/// numbers are identical.
fn without_trailing_zeros(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

/// A scalar of canonical `jsonb`, in a form in which equal values are identical.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ScalarKey<'a> {
    Null,
    Bool(bool),
    Number(&'a str),
    String(&'a str),
}

impl ScalarKey<'_> {
    fn of(json: &Json) -> Option<ScalarKey<'_>> {
        Some(match json {
            Json::Null => ScalarKey::Null,
            Json::Bool(value) => ScalarKey::Bool(*value),
            Json::Number(digits) => ScalarKey::Number(without_trailing_zeros(digits)),
            Json::String(text) => ScalarKey::String(text),
            Json::Array(_) | Json::Object(_) => return None,
        })
    }
}

/// Returns whether `container` contains `contained`, recursively. Comparing arrays of arrays or
/// objects takes quadratic time, so each comparison charges the step budget.
fn deep_contains(container: &Json, contained: &Json, context: &EvalContext) -> SqlResult<bool> {
    context.budget.charge(COMPARISON_STEPS)?;
    match (container, contained) {
        (Json::Array(all), Json::Array(wanted)) => {
            let mut missing = BTreeSet::new();
            missing.extend(wanted.iter().charging(SEARCH_STEPS).filter_map(ScalarKey::of));
            context.budget.charge((all.len() + wanted.len()) as u64)?;
            for scalar in all.iter().charging(SEARCH_STEPS).filter_map(ScalarKey::of) {
                missing.remove(&scalar);
            }
            if !missing.is_empty() {
                return Ok(false);
            }
            for wanted in wanted.iter().filter(|wanted| !wanted.is_scalar()) {
                let mut is_found = false;
                for element in all {
                    if deep_contains(element, wanted, context)? {
                        is_found = true;
                        break;
                    }
                }
                if !is_found {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (Json::Object(all), Json::Object(wanted)) => {
            for (key, wanted) in wanted {
                let compare_key =
                    |(known, _): &(String, Json)| (known.len(), known).cmp(&(key.len(), key));
                let Ok(at) = all.binary_search_by(compare_key) else { return Ok(false) };
                if !deep_contains(&all[at].1, wanted, context)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (container, contained) => {
            Ok(ScalarKey::of(container).is_some_and(|key| Some(key) == ScalarKey::of(contained)))
        }
    }
}
