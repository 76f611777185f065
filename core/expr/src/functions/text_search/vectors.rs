//! The functions that edit a `tsvector`.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_search::vector::{self as tsvector, Lexeme, Weight};
use basalt_types::{Datum, SqlType, compare};

use super::arguments::{INT4, TEXT, TEXTS, VECTOR, stored, string_set, strings, vector};
use crate::function::{Function, row};
use crate::functions::{count, invalid_parameter, text};
use crate::operator::TypeOperators;

const CHAR: SqlType = SqlType::Char;

pub static OPERATORS: TypeOperators = &[("||", 3625)];

#[rustfmt::skip]
pub static ROWS: &[Function] = &[
    row(3625, "tsvector_concat", &[VECTOR, VECTOR], VECTOR, |a, _| stored(vector(a, 0)?.concat(vector(a, 1)?))),
    row(3622, "tsvector_cmp", &[VECTOR, VECTOR], INT4, |a, _| Ok(Datum::Int4(compare::compare(VECTOR, &a[0], &a[1]) as i32))),
    row(3711, "length", &[VECTOR], INT4, |a, _| count(vector(a, 0)?.len())),
    row(3623, "strip", &[VECTOR], VECTOR, |a, _| stored(vector(a, 0)?.filter_map(|lexeme| {
        lexeme.positions.clear();
        true
    }))),
    row(3624, "setweight", &[VECTOR, CHAR], VECTOR, |a, _| set_weight(a, None)),
    row(3320, "setweight", &[VECTOR, CHAR, TEXTS], VECTOR, |a, _| set_weight(a, Some(string_set(a, 2)?))),
    row(3321, "ts_delete", &[VECTOR, TEXT], VECTOR, |a, _| delete(a, &BTreeSet::from([text(a, 1)?]))),
    row(3323, "ts_delete", &[VECTOR, TEXTS], VECTOR, |a, _| delete(a, &string_set(a, 1)?)),
    row(3319, "ts_filter", &[VECTOR, SqlType::CharArray], VECTOR, |a, _| filter(a)),
    row(3326, "tsvector_to_array", &[VECTOR], TEXTS, |a, _| {
        Ok(Datum::Array(vector(a, 0)?.entries().map(|entry| Datum::text(entry.text())).collect()))
    }),
    row(3327, "array_to_tsvector", &[TEXTS], VECTOR, |a, _| from_array(a)),
];

fn weight(letter: &str) -> SqlResult<Weight> {
    let found = letter.chars().next().and_then(Weight::from_letter);
    found.ok_or_else(|| invalid_parameter(format!("unrecognized weight: \"{letter}\"")))
}

/// Labels the positions of `lexemes`, or of all lexemes for `None`.
fn set_weight(args: &[Datum], lexemes: Option<BTreeSet<&str>>) -> SqlResult<Datum> {
    let weight = weight(text(args, 1)?)?;
    stored(vector(args, 0)?.filter_map(|lexeme| {
        if lexemes.as_ref().is_none_or(|lexemes| lexemes.contains(&*lexeme.text)) {
            lexeme.positions.iter_mut().for_each(|position| position.weight = weight);
        }
        true
    }))
}

fn delete(args: &[Datum], lexemes: &BTreeSet<&str>) -> SqlResult<Datum> {
    stored(vector(args, 0)?.filter_map(|lexeme| !lexemes.contains(&*lexeme.text)))
}

fn has_nulls(array: &str) -> SqlError {
    SqlError::new(SqlState::NullValueNotAllowed, format!("{array} array may not contain nulls"))
}

fn filter(args: &[Datum]) -> SqlResult<Datum> {
    let mut wanted = 0;
    for letter in strings(args, 1)? {
        wanted |= weight(letter.ok_or_else(|| has_nulls("weight"))?)?.bit();
    }
    stored(vector(args, 0)?.filter_map(|lexeme| {
        lexeme.positions.retain(|position| position.weight.bit() & wanted != 0);
        !lexeme.positions.is_empty()
    }))
}

fn from_array(args: &[Datum]) -> SqlResult<Datum> {
    let lexemes = strings(args, 0)?.into_iter().map(|text| match text {
        None => Err(has_nulls("lexeme")),
        Some("") => {
            let message = "lexeme array may not contain empty strings";
            Err(SqlError::new(SqlState::ZeroLengthCharacterString, message))
        }
        Some(text) => Ok(Lexeme { text: text.into(), positions: Vec::new() }),
    });
    basalt_fiber::preemption::retain(lexemes.len() * size_of::<Lexeme>());
    stored(tsvector::build(lexemes.collect::<SqlResult<_>>()?))
}
