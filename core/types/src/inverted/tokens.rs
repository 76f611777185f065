//! The terms of a value.
//!
//! Terms are stored in the files of cold tables, so they must not change. The empty token marks a
//! special case of each class: every `tsvector` has it, and so has an array without values and a
//! `jsonb` value that is too large to parse.

use basalt_search::vector::Vector;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::class::OperatorClass;
use super::codes::code_entry;
use super::term::term;
use crate::extension::Support;
use crate::json::{self, Json};
use crate::{Datum, KeyOrder, SqlType, memcomparable};

/// A declared column of an inverted index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvertedColumn {
    /// The position among the declared columns of the index.
    pub position: u8,
    pub ty: SqlType,
    pub class: OperatorClass,
}

impl InvertedColumn {
    /// Appends the terms of `value`, in any order and with duplicates. NULL has none. For a
    /// vector index, it appends the term together with the code of `value`.
    pub fn add_terms(self, value: &Datum, terms: &mut Vec<Vec<u8>>) {
        if self.class.metric().is_some() {
            return terms.push(code_entry(self.ty, value));
        }
        self.tokens(value, &mut |token| terms.push(term(self.position, token)));
    }

    pub(crate) fn tokens(self, value: &Datum, add: &mut dyn FnMut(&[u8])) {
        match (self.class, value) {
            (_, Datum::Null) => {}
            (OperatorClass::Lexemes, Datum::Bytea(vector)) => {
                add(&[]);
                Vector::new(vector).entries().for_each(|entry| add(entry.bytes));
            }
            (OperatorClass::Jsonb | OperatorClass::JsonbPaths, Datum::Text(text)) => {
                match json::parse(text) {
                    Ok(json) if self.class == OperatorClass::Jsonb => json_tokens(&json, add),
                    Ok(json) => path_tokens(&json, 0, add),
                    Err(_) => add(&[]),
                }
            }
            (OperatorClass::Elements, Datum::Array(array)) => {
                let ty = self.ty.element().unwrap_or(self.ty);
                let mut values = array.iter().filter(|value| !value.is_null()).peekable();
                if values.peek().is_none() {
                    add(&[]);
                }
                values.for_each(|value| add(&scalar_token(ty, value)));
            }
            (OperatorClass::Defined(_), value) => {
                let support = self.class.definition().map(|def| def.support);
                if let Some(Support::Terms { tokens, .. }) = support {
                    tokens(self, value, add);
                }
            }
            (_, value) => add(&scalar_token(self.ty, value)),
        }
    }
}

/// Returns the token that consists of `tag` and `text`.
pub(crate) fn tagged(tag: u8, text: &str) -> Vec<u8> {
    [&[tag], text.as_bytes()].concat()
}

/// Returns the token of a key, or of a string in a JSON array, which the operator `?` also finds.
pub(crate) fn key_token(key: &str) -> Vec<u8> {
    tagged(b'K', key)
}

fn scalar_token(ty: SqlType, value: &Datum) -> Vec<u8> {
    let mut token = Vec::new();
    // A value without a key gets a part of one, which is the same for equal values.
    let _ = memcomparable::encode(ty, value, KeyOrder::ASCENDING, &mut token);
    token
}

/// Returns the token of a JSON scalar. Equal numbers have the same token whatever their scale.
pub(super) fn json_scalar_token(scalar: &Json) -> Vec<u8> {
    match scalar {
        Json::String(text) => tagged(b'S', text),
        Json::Number(digits) if digits.contains('.') => {
            tagged(b'V', digits.trim_end_matches('0').trim_end_matches('.'))
        }
        other => tagged(b'V', &other.to_compact()),
    }
}

fn json_tokens(json: &Json, add: &mut dyn FnMut(&[u8])) {
    match json {
        Json::Array(elements) => elements.iter().for_each(|element| json_tokens(element, add)),
        Json::Object(fields) => {
            for (key, value) in fields {
                add(&key_token(key));
                match value.is_scalar() {
                    true => add(&json_scalar_token(value)),
                    false => json_tokens(value, add),
                }
            }
        }
        Json::String(text) => add(&key_token(text)),
        scalar => add(&json_scalar_token(scalar)),
    }
}

/// Returns the token that [`path_tokens`] adds for a `scalar` to which `keys` lead.
pub(super) fn path_token(keys: &[&str], scalar: &Json) -> [u8; 8] {
    let path = keys.iter().fold(0, |path, key| xxh3_64_with_seed(key.as_bytes(), path));
    xxh3_64_with_seed(&json_scalar_token(scalar), path).to_be_bytes()
}

/// Adds a token for each scalar in `json`. `path` is the hash of the keys that lead to `json`.
fn path_tokens(json: &Json, path: u64, add: &mut dyn FnMut(&[u8])) {
    match json {
        Json::Array(elements) => elements.iter().for_each(|of| path_tokens(of, path, add)),
        Json::Object(fields) => {
            for (key, value) in fields {
                path_tokens(value, xxh3_64_with_seed(key.as_bytes(), path), add);
            }
        }
        scalar => add(&xxh3_64_with_seed(&json_scalar_token(scalar), path).to_be_bytes()),
    }
}
