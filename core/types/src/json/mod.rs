//! Parsing and formatting of `json` and `jsonb` values.
//!
//! Both types are stored as text. A `json` value keeps its input text. A `jsonb` value is
//! canonicalized, so any nested value is also canonical and can be extracted as a substring:
//!
//! ```text
//!   {"b":1, "aa":[1e2,1.50 ], "b":"\u00e9"}    json
//!   {"b": "é", "aa": [100, 1.50]}              jsonb: unique keys sorted by length, then bytewise; numbers as `numeric`
//! ```
//!
//! Equal `jsonb` values can still have different text, because numbers keep trailing fractional
//! zeros. Their order and equality are defined by the memcomparable key encoding.

mod parse;
pub mod path;

use std::fmt::Write as _;

pub use parse::{check, parse, parse_canonical, unescape};

use basalt_base::SqlResult;
use basalt_fiber::garbage::List;
use basalt_fiber::preemption::{Charging, charge, retain};

/// The maximum nesting depth of arrays and objects (error 54001). Bounds the recursion of JSON
/// functions.
pub const JSON_DEPTH_MAX: usize = 512;
/// The maximum number of nodes in a parsed [`Json`] tree (error 54000). Bounds memory, because each
/// node takes tens of bytes.
pub const JSON_NODES_MAX: usize = 2 << 20;
/// The memory of a node or a key without its text, in bytes.
const NODE_BYTES: usize = 48;

/// A parsed JSON value.
#[derive(Debug, PartialEq, Eq)]
pub enum Json {
    Null,
    Bool(bool),
    /// The number's text: as written for `json`, normalized for `jsonb`.
    Number(String),
    String(String),
    Array(List<Json>),
    /// The members of an object. For `jsonb`, they are in the order given by
    /// [`Json::canonical_object`].
    Object(List<(String, Json)>),
}

/// Converts JSON text to canonical `jsonb` text.
///
/// Errors: 22P02 for invalid syntax, 22P05 for `\u0000`, 22003 for a number out of range for
/// `numeric`, 54000 for too many nodes, 54001 for excessive nesting.
pub fn canonical(text: &str) -> SqlResult<String> {
    Ok(parse_canonical(text)?.to_string())
}

impl Json {
    /// Builds a `jsonb` object. Keys are sorted by length and then bytewise, and the last value of
    /// a duplicate key wins.
    pub fn canonical_object(mut fields: List<(String, Json)>) -> Json {
        fields.sort_by(|(a, _), (b, _)| {
            charge(10);
            (a.len(), a).cmp(&(b.len(), b))
        });
        fields.dedup_by(|later, kept| {
            charge(10);
            let is_duplicate = later.0 == kept.0;
            if is_duplicate {
                std::mem::swap(later, kept);
            }
            is_duplicate
        });
        Json::Object(fields)
    }

    pub fn is_scalar(&self) -> bool {
        !matches!(self, Json::Array(_) | Json::Object(_))
    }

    /// Returns the type name that `jsonb_typeof` reports.
    pub fn kind(&self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Number(_) => "number",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }
    }

    fn write(&self, spacing: &Spacing, out: &mut String) {
        charge(10);
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Json::Number(digits) => out.push_str(digits),
            Json::String(text) => write_string(text, out),
            Json::Array(elements) => {
                for (at, element) in elements.iter().enumerate() {
                    out.push_str(if at == 0 { "[" } else { spacing.comma });
                    element.write(spacing, out);
                }
                out.push_str(if elements.is_empty() { "[]" } else { "]" });
            }
            Json::Object(fields) => {
                for (at, (key, value)) in fields.iter().enumerate() {
                    out.push_str(if at == 0 { "{" } else { spacing.comma });
                    write_string(key, out);
                    out.push_str(spacing.colon);
                    value.write(spacing, out);
                }
                out.push_str(if fields.is_empty() { "{}" } else { "}" });
            }
        }
    }

    /// Formats the value without whitespace, as the `json` functions do.
    pub fn to_compact(&self) -> String {
        let mut out = String::new();
        self.write(&Spacing { comma: ",", colon: ":" }, &mut out);
        out
    }

    /// Formats the value with one element per line, as `jsonb_pretty` does.
    pub fn to_pretty(&self) -> String {
        let mut out = String::new();
        self.write_pretty(0, &mut out);
        out
    }

    fn write_pretty(&self, level: usize, out: &mut String) {
        let line = |level: usize, out: &mut String| {
            retain(4 * level);
            charge(10 + 4 * level);
            out.push('\n');
            out.extend(std::iter::repeat_n("    ", level));
        };
        match self {
            Json::Array(elements) => {
                out.push('[');
                for (at, element) in elements.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    line(level + 1, out);
                    element.write_pretty(level + 1, out);
                }
                line(level, out);
                out.push(']');
            }
            Json::Object(fields) => {
                out.push('{');
                for (at, (key, value)) in fields.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    line(level + 1, out);
                    write_string(key, out);
                    out.push_str(": ");
                    value.write_pretty(level + 1, out);
                }
                line(level, out);
                out.push('}');
            }
            scalar => scalar.write(&CANONICAL, out),
        }
    }
}

// A document can have millions of nodes, so its copy needs preemption points.
impl Clone for Json {
    fn clone(&self) -> Json {
        retain(match self {
            Json::Number(text) | Json::String(text) => NODE_BYTES + text.len(),
            Json::Object(fields) => fields.iter().map(|(key, _)| NODE_BYTES + key.len()).sum(),
            _ => NODE_BYTES,
        });
        charge(30);
        match self {
            Json::Null => Json::Null,
            Json::Bool(value) => Json::Bool(*value),
            Json::Number(digits) => Json::Number(digits.clone()),
            Json::String(text) => Json::String(text.clone()),
            Json::Array(elements) => Json::Array(elements.clone()),
            Json::Object(fields) => Json::Object(fields.clone()),
        }
    }
}

/// Formats the value with the spacing of canonical `jsonb` text.
impl std::fmt::Display for Json {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = String::new();
        self.write(&CANONICAL, &mut out);
        f.write_str(&out)
    }
}

/// The separators to write between elements and after keys.
struct Spacing {
    comma: &'static str,
    colon: &'static str,
}

const CANONICAL: Spacing = Spacing { comma: ", ", colon: ": " };

/// Appends `text` as a quoted and escaped JSON string.
pub fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for c in text.chars().charging(4) {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c < ' ' => {
                retain(5);
                write!(out, "\\u{:04x}", u32::from(c)).expect("writing to a String cannot fail")
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jsonb_text_is_canonicalized() {
        for (text, expected) in [
            (r#" {"b":1, "aa":[1e2,1.50 ], "b":"\u00e9"} "#, r#"{"b": "é", "aa": [100, 1.50]}"#),
            ("[ ]", "[]"),
            ("{ }", "{}"),
            ("-0", "0"),
            ("1E-5", "0.00001"),
            (r#""\ud83d\ude04\/\u0001\n""#, r#""😄/\u0001\n""#),
        ] {
            assert_eq!(canonical(text).unwrap(), expected);
            assert_eq!(canonical(expected).unwrap(), expected);
        }
    }

    #[test]
    fn depth_and_size_are_bounded() {
        let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(check(&nested(JSON_DEPTH_MAX)).is_ok());
        assert_eq!(check(&nested(JSON_DEPTH_MAX + 1)).unwrap_err().state.code(), "54001");
        let wide = |parts: usize| format!("[{}1]", "1,".repeat(parts - 2));
        assert!(parse(&wide(JSON_NODES_MAX)).is_ok());
        assert_eq!(parse(&wide(JSON_NODES_MAX + 1)).unwrap_err().state.code(), "54000");
    }
}
