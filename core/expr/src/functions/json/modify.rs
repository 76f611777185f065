//! Functions that return a modified `jsonb` value: `jsonb_set`, `jsonb_insert`, `||`, `-`, `#-` and
//! others.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::garbage::List;
use basalt_fiber::preemption::{Charging, charge};
use basalt_types::Datum;
use basalt_types::array::check_element_count;
use basalt_types::json::{JSON_DEPTH_MAX, Json, parse, parse_canonical};

use super::super::{array, elements, invalid_parameter, text};
use super::construct::{WRONG_DIMENSIONS, array_shape_error};
use super::{BOOL, INT4, JSON, JSONB, TEXT, TEXTS, extract};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::text_search::arguments::optional_text;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(3301, "jsonb_concat", &[JSONB, JSONB], JSONB, |a, _| concat(jsonb(a, 0)?, jsonb(a, 1)?)),
    row(3302, "jsonb_delete", &[JSONB, TEXT], JSONB, |a, _| delete_keys(jsonb(a, 0)?, &a[1..])),
    row(3343, "jsonb_delete", &[JSONB, TEXTS], JSONB, |a, _| delete_keys(jsonb(a, 0)?, text_array_arg(a, 1)?)),
    row(3303, "jsonb_delete", &[JSONB, INT4], JSONB, |a, _| delete_element(jsonb(a, 0)?, super::integer(a, 1)?)),
    row(3304, "jsonb_delete_path", &[JSONB, TEXTS], JSONB, |a, _| edit_at_path(a, &PathEdit::Delete, "cannot delete path in scalar")),
    row(3305, "jsonb_set", &[JSONB, TEXTS, JSONB, BOOL], JSONB, |a, _| {
        let change = PathEdit::Set { value: jsonb(a, 2)?, create_if_missing: a[3] == Datum::Bool(true) };
        edit_at_path(a, &change, SET_IN_SCALAR_MESSAGE)
    }),
    row(16_364, "jsonb_set", &[JSONB, TEXTS, JSONB], JSONB, |a, _| {
        edit_at_path(a, &PathEdit::Set { value: jsonb(a, 2)?, create_if_missing: true }, SET_IN_SCALAR_MESSAGE)
    }),
    row(16_203, "jsonb_set_lax", &[JSONB, TEXTS, JSONB], JSONB, set_lax).non_strict(),
    row(16_204, "jsonb_set_lax", &[JSONB, TEXTS, JSONB, BOOL], JSONB, set_lax).non_strict(),
    row(5054, "jsonb_set_lax", &[JSONB, TEXTS, JSONB, BOOL, TEXT], JSONB, set_lax).non_strict(),
    row(3579, "jsonb_insert", &[JSONB, TEXTS, JSONB, BOOL], JSONB, |a, _| {
        let change = PathEdit::Insert { value: jsonb(a, 2)?, after: a[3] == Datum::Bool(true) };
        edit_at_path(a, &change, SET_IN_SCALAR_MESSAGE)
    }),
    row(16_365, "jsonb_insert", &[JSONB, TEXTS, JSONB], JSONB, |a, _| {
        edit_at_path(a, &PathEdit::Insert { value: jsonb(a, 2)?, after: false }, SET_IN_SCALAR_MESSAGE)
    }),
    row(16_202, "jsonb_set_element", &[JSONB, TEXTS, JSONB, BOOL], JSONB, |a, _| set_element(a)).non_strict(),
    row(3262, "jsonb_strip_nulls", &[JSONB], JSONB, |a, _| Ok(Datum::text(strip_nulls(&mut jsonb(a, 0)?).to_string()))),
    row(3261, "json_strip_nulls", &[JSON], JSON, |a, _| Ok(Datum::text(strip_nulls(&mut parse(text(a, 0)?)?).to_compact()))),
    row(3306, "jsonb_pretty", &[JSONB], TEXT, |a, _| Ok(Datum::text(jsonb(a, 0)?.to_pretty()))),
];

const SET_IN_SCALAR_MESSAGE: &str = "cannot set path in scalar";

fn jsonb(args: &[Datum], at: usize) -> SqlResult<Json> {
    parse_canonical(text(args, at)?)
}

/// Returns the keys or path elements in the argument at index `at`. Fails if the array is
/// multidimensional.
fn text_array_arg(args: &[Datum], at: usize) -> SqlResult<&[Datum]> {
    if array(args, at)?.is_multidimensional() {
        return Err(array_shape_error(WRONG_DIMENSIONS));
    }
    elements(args, at)
}

/// Implements `jsonb || jsonb`. Two objects are merged, and the right one wins on duplicate keys.
/// Otherwise the operands are concatenated as arrays, with a non-array counting as one element.
fn concat(left: Json, right: Json) -> SqlResult<Datum> {
    let parts = |value| match value {
        Json::Array(elements) => elements,
        other => vec![other].into(),
    };
    let joined = match (left, right) {
        (Json::Object(mut fields), Json::Object(mut more)) => {
            fields.append(&mut more);
            Json::canonical_object(fields)
        }
        (left, right) => {
            let mut elements = parts(left);
            elements.append(&mut parts(right));
            Json::Array(elements)
        }
    };
    Ok(Datum::text(joined.to_string()))
}

fn delete_keys(value: Json, names: &[Datum]) -> SqlResult<Datum> {
    let mut set = BTreeSet::new();
    set.extend(names.iter().charging(100).filter_map(optional_text));
    let is_named = |text: &str| {
        charge(50);
        set.contains(text)
    };
    let rest = match value {
        Json::Object(mut fields) => {
            fields.retain(|(key, _)| !is_named(key));
            Json::Object(fields)
        }
        Json::Array(mut elements) => {
            elements.retain(|element| !matches!(element, Json::String(text) if is_named(text)));
            Json::Array(elements)
        }
        _ => return Err(invalid_parameter("cannot delete from scalar")),
    };
    Ok(Datum::text(rest.to_string()))
}

fn delete_element(value: Json, at: i64) -> SqlResult<Datum> {
    match value {
        Json::Array(mut elements) => {
            if let Some(at) =
                extract::resolve_index(at, elements.len()).filter(|at| *at < elements.len())
            {
                elements.remove(at);
            }
            Ok(Datum::text(Json::Array(elements).to_string()))
        }
        Json::Object(_) => Err(invalid_parameter("cannot delete from object using integer index")),
        _ => Err(invalid_parameter("cannot delete from scalar")),
    }
}

fn strip_nulls(value: &mut Json) -> &Json {
    charge(10);
    match value {
        Json::Object(fields) => fields.retain_mut(|(_, value)| *strip_nulls(value) != Json::Null),
        Json::Array(elements) => elements.iter_mut().for_each(|element| _ = strip_nulls(element)),
        _ => {}
    }
    value
}

/// Implements `jsonb_set_lax`: like `jsonb_set`, but `null_value_treatment` decides how to handle a
/// new value that is SQL NULL.
fn set_lax(args: &[Datum], _: &EvalContext) -> SqlResult<Datum> {
    if args[..2].iter().chain(args.get(3)).any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let create_if_missing = args.get(3) != Some(&Datum::Bool(false));
    let treatment = match args.get(4) {
        None => "use_json_null",
        Some(Datum::Text(treatment)) => treatment,
        Some(_) => return Err(unknown_treatment()),
    };
    if !args[2].is_null() {
        return edit_at_path(
            args,
            &PathEdit::Set { value: jsonb(args, 2)?, create_if_missing },
            SET_IN_SCALAR_MESSAGE,
        );
    }
    match treatment {
        "use_json_null" => edit_at_path(
            args,
            &PathEdit::Set { value: Json::Null, create_if_missing },
            SET_IN_SCALAR_MESSAGE,
        ),
        "delete_key" => edit_at_path(args, &PathEdit::Delete, "cannot delete path in scalar"),
        "return_target" => Ok(args[0].clone()),
        "raise_exception" => {
            let message = "JSON value must not be null";
            Err(SqlError::new(SqlState::NullValueNotAllowed, message)
                .with_detail("Exception was raised because null_value_treatment is \"raise_exception\".")
                .with_hint("To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is not passed."))
        }
        _ => Err(unknown_treatment()),
    }
}

fn unknown_treatment() -> SqlError {
    invalid_parameter(
        "null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \"raise_exception\"",
    )
}

/// Implements the subscripted assignment `SET value[path] = new`.
///
/// Missing objects and arrays along the path are created, and gaps in arrays are filled with JSON
/// null. A NULL target starts as an empty array if the last argument is true, and otherwise as an
/// empty object.
fn set_element(args: &[Datum]) -> SqlResult<Datum> {
    let path = elements(args, 1)?;
    if path.iter().any(Datum::is_null) {
        let message = "jsonb subscript in assignment must not be null";
        return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
    }
    if path.len() > JSON_DEPTH_MAX {
        return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
    }
    let path: Vec<&str> = (0..path.len()).map(|at| text(path, at)).collect::<SqlResult<_>>()?;
    let mut value = match &args[0] {
        Datum::Null if args[3] == Datum::Bool(true) => Json::Array(List::default()),
        Datum::Null => Json::Object(List::default()),
        _ => jsonb(args, 0)?,
    };
    let new = if args[2].is_null() { Json::Null } else { jsonb(args, 2)? };
    assign(&mut value, &path, 0, new)?;
    Ok(Datum::text(value.to_string()))
}

fn assign(value: &mut Json, path: &[&str], level: usize, new: Json) -> SqlResult<()> {
    let Some(&step) = path.get(level) else {
        *value = new;
        return Ok(());
    };
    match value {
        Json::Object(fields) => {
            let compare_key =
                |(key, _): &(String, Json)| (key.len(), &**key).cmp(&(step.len(), step));
            match fields.binary_search_by(compare_key) {
                Ok(at) => assign(&mut fields[at].1, path, level + 1, new),
                Err(at) => {
                    fields.insert(at, (step.to_owned(), wrap_in_path(&path[level + 1..], new)?));
                    Ok(())
                }
            }
        }
        Json::Array(elements) => {
            let Some(index) = extract::index(step) else {
                return Err(non_integer_index(level, step));
            };
            match extract::resolve_index(index, elements.len()) {
                Some(at) if at < elements.len() => assign(&mut elements[at], path, level + 1, new),
                Some(at) => {
                    check_element_count(at)?;
                    elements.resize(at, Json::Null);
                    elements.push(wrap_in_path(&path[level + 1..], new)?);
                    Ok(())
                }
                None => Err(invalid_parameter(format!(
                    "path element at position {} is out of range: {index}",
                    level + 1
                ))),
            }
        }
        _ => Err(invalid_parameter("cannot replace existing key")
            .with_detail("The path assumes key is a composite object, but it is a scalar value.")),
    }
}

/// Wraps `value` in the nested objects and arrays needed to place it at `path`.
fn wrap_in_path(path: &[&str], value: Json) -> SqlResult<Json> {
    path.iter().rev().try_fold(value, |value, step| {
        let Some(index) = extract::index(step) else {
            return Ok(Json::Object(vec![((*step).to_owned(), value)].into()));
        };
        let gap = usize::try_from(index).unwrap_or(0);
        check_element_count(gap)?;
        let mut elements = vec![Json::Null; gap];
        elements.push(value);
        Ok(Json::Array(elements.into()))
    })
}

/// Returns the 22P02 error for the path element `step`, at the 0-based position `level`, which is
/// used as an array index but is not an integer.
fn non_integer_index(level: usize, step: &str) -> SqlError {
    let message = format!("path element at position {} is not an integer: \"{step}\"", level + 1);
    SqlError::new(SqlState::InvalidTextRepresentation, message)
}

/// A modification to apply at the end of a path.
enum PathEdit {
    Delete,
    /// Replaces the value. With `create_if_missing`, also adds it if the last path element does not
    /// exist.
    Set {
        value: Json,
        create_if_missing: bool,
    },
    /// Inserts the value before or after an array element, or as a new object field.
    Insert {
        value: Json,
        after: bool,
    },
}

/// Applies `change` to the first argument at the path given by the second.
///
/// Errors: 22023 with `scalar_message` if the target is a scalar, 22004 for a NULL path element,
/// 22P02 for an array index that is not an integer.
fn edit_at_path(args: &[Datum], change: &PathEdit, scalar_message: &str) -> SqlResult<Datum> {
    let (mut value, path) = (jsonb(args, 0)?, text_array_arg(args, 1)?);
    if value.is_scalar() {
        return Err(invalid_parameter(scalar_message));
    }
    // PostgreSQL does not validate the path if the array is empty and nothing can be added.
    let has_elements = !matches!(&value, Json::Array(elements) if elements.is_empty());
    if !path.is_empty() && (has_elements || change.new_value().is_some()) {
        change.apply(&mut value, path, 0)?;
    }
    Ok(Datum::text(value.to_string()))
}

impl PathEdit {
    fn apply(&self, value: &mut Json, path: &[Datum], level: usize) -> SqlResult<()> {
        let Datum::Text(step) = &path[level] else {
            let message = format!("path element at position {} is null", level + 1);
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        if value.is_scalar() {
            return Ok(());
        }
        let is_last = level + 1 == path.len();
        match value {
            Json::Object(fields) => {
                let compare_key =
                    |(key, _): &(String, Json)| (key.len(), &**key).cmp(&(step.len(), &**step));
                match fields.binary_search_by(compare_key) {
                    Ok(at) if is_last => self.apply_to_field(fields, at)?,
                    Ok(at) => self.apply(&mut fields[at].1, path, level + 1)?,
                    Err(at) if is_last => {
                        if let Some(value) = self.new_value() {
                            fields.insert(at, (step.to_string(), value.clone()));
                        }
                    }
                    Err(_) => {}
                }
            }
            Json::Array(elements) => {
                let Some(index) = extract::index(step) else {
                    return Err(non_integer_index(level, step));
                };
                match extract::resolve_index(index, elements.len()) {
                    Some(at) if at < elements.len() && is_last => {
                        self.apply_to_element(elements, at)
                    }
                    Some(at) if at < elements.len() => {
                        self.apply(&mut elements[at], path, level + 1)?;
                    }
                    position if is_last => {
                        if let Some(value) = self.new_value() {
                            let at = position.map_or(0, |_| elements.len());
                            elements.insert(at, value.clone());
                        }
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the value that this edit adds when the last path element does not exist, or `None`
    /// if the edit only deletes or replaces existing values.
    fn new_value(&self) -> Option<&Json> {
        match self {
            PathEdit::Delete | PathEdit::Set { create_if_missing: false, .. } => None,
            PathEdit::Set { value, .. } | PathEdit::Insert { value, .. } => Some(value),
        }
    }

    fn apply_to_field(&self, fields: &mut Vec<(String, Json)>, at: usize) -> SqlResult<()> {
        match self {
            PathEdit::Delete => drop(fields.remove(at)),
            PathEdit::Set { value, .. } => fields[at].1 = value.clone(),
            PathEdit::Insert { .. } => {
                return Err(invalid_parameter("cannot replace existing key")
                    .with_hint("Try using the function jsonb_set to replace key value."));
            }
        }
        Ok(())
    }

    fn apply_to_element(&self, elements: &mut Vec<Json>, at: usize) {
        match self {
            PathEdit::Delete => drop(elements.remove(at)),
            PathEdit::Set { value, .. } => elements[at] = value.clone(),
            PathEdit::Insert { value, after } => {
                elements.insert(at + usize::from(*after), value.clone());
            }
        }
    }
}
