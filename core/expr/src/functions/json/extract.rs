//! Extraction of fields and elements as substrings of JSON text, so that operators such as `->` do
//! not have to parse or copy the whole document.
//!
//! The text was validated on input, so [`Scanner`] only finds the boundaries of values.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{charge, retain};
use basalt_types::json::unescape;

pub fn malformed() -> SqlError {
    SqlError::new(SqlState::InvalidTextRepresentation, "invalid input syntax for type json")
}

/// Returns the type of a JSON value, as named by `json_typeof`.
pub fn kind(json: &str) -> &'static str {
    match json.trim_start().bytes().next() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

/// Returns the value of `key` in an object, or the last such value if the key is repeated. Returns
/// `None` if the key is missing or `json` is not an object.
pub fn field<'a>(json: &'a str, key: &str) -> SqlResult<Option<&'a str>> {
    let Some(fields) = fields(json)? else { return Ok(None) };
    for (name, value) in fields.into_iter().rev() {
        let is_match =
            if name.contains('\\') { unescape(name)? == key } else { strip_quotes(name) == key };
        if is_match {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Strips the quotes from a JSON string that has no escapes.
fn strip_quotes(string: &str) -> &str {
    &string[1..string.len() - 1]
}

/// Returns the key/value pairs of an object in order, or `None` if `json` is not an object. Keys
/// keep their quotes and escapes.
pub fn fields(json: &str) -> SqlResult<Option<Vec<(&str, &str)>>> {
    let mut scanner = Scanner { rest: json.trim() };
    if !scanner.accept(b'{') {
        return Ok(None);
    }
    let mut fields = Vec::new();
    if scanner.accept(b'}') {
        return Ok(Some(fields));
    }
    loop {
        let name = scanner.value()?;
        if !scanner.accept(b':') {
            return Err(malformed());
        }
        retain(2 * size_of::<&str>());
        fields.push((name, scanner.value()?));
        if !scanner.accept(b',') {
            return Ok(Some(fields));
        }
    }
}

/// Returns the elements of an array, or `None` if `json` is not an array.
pub fn elements(json: &str) -> SqlResult<Option<Vec<&str>>> {
    let mut scanner = Scanner { rest: json.trim() };
    if !scanner.accept(b'[') {
        return Ok(None);
    }
    let mut values = Vec::new();
    if scanner.accept(b']') {
        return Ok(Some(values));
    }
    loop {
        retain(size_of::<&str>());
        values.push(scanner.value()?);
        if !scanner.accept(b',') {
            return Ok(Some(values));
        }
    }
}

/// Returns the array element at index `at`, counting from 0. A negative index counts from the end.
pub fn element(json: &str, at: i64) -> SqlResult<Option<&str>> {
    let Some(values) = elements(json)? else { return Ok(None) };
    Ok(resolve_index(at, values.len()).and_then(|at| values.get(at).copied()))
}

/// Converts index `at`, which counts from the end if negative, to an offset in an array of `count`
/// elements. Returns `None` if it is before the start; the upper bound is not checked.
pub fn resolve_index(at: i64, count: usize) -> Option<usize> {
    usize::try_from(if at < 0 { count as i64 + at } else { at }).ok()
}

/// Parses the JSON path element `step` as an array index, skipping leading whitespace as C's
/// `strtol` does. Returns `None` if it is not a 32-bit integer.
pub fn index(step: &str) -> Option<i64> {
    let digits = step.trim_start_matches([' ', '\t', '\n', '\u{b}', '\u{c}', '\r']);
    digits.parse::<i32>().ok().map(i64::from)
}

/// A cursor that consumes values from the start of valid JSON text.
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn accept(&mut self, wanted: u8) -> bool {
        let rest = self.rest.trim_start();
        if rest.as_bytes().first() != Some(&wanted) {
            return false;
        }
        self.rest = &rest[1..];
        true
    }

    /// Consumes the next value and returns its text.
    fn value(&mut self) -> SqlResult<&'a str> {
        let rest = self.rest.trim_start();
        let end = match rest.as_bytes().first() {
            Some(b'"') => string_end(rest.as_bytes(), 0),
            Some(b'{' | b'[') => nested_end(rest.as_bytes()),
            Some(_) => rest.find([',', ']', '}', ' ', '\t', '\n', '\r', ':']).or(Some(rest.len())),
            None => None,
        };
        let (value, after) = end.and_then(|at| rest.split_at_checked(at)).ok_or_else(malformed)?;
        charge(15);
        self.rest = after;
        Ok(value)
    }
}

/// Returns the offset just past the JSON string whose opening quote is at `start` in `bytes`, or
/// `None` if the string is unterminated.
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    while at < bytes.len() {
        charge(1);
        match bytes[at] {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    None
}

/// Returns the offset just past the object or array at the start of `bytes`.
fn nested_end(bytes: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0usize, 0);
    while at < bytes.len() {
        charge(1);
        match bytes[at] {
            b'"' => {
                at = string_end(bytes, at)?;
                continue;
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth == 1 => return Some(at + 1),
            b'}' | b']' => depth = depth.checked_sub(1)?,
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extraction_preserves_original_text() {
        let json = r#" {"a" : [1, 2.50 ,{"b":"x,]"}], "c\u0041":null, "a2":"q\"\n", "a2":0} "#;
        assert_eq!(field(json, "a").unwrap(), Some(r#"[1, 2.50 ,{"b":"x,]"}]"#));
        assert_eq!(field(json, "cA").unwrap(), Some("null"));
        assert_eq!(field(json, "a2").unwrap(), Some("0"));
        assert_eq!(field(json, "zz").unwrap(), None);
        let array = field(json, "a").unwrap().unwrap();
        assert_eq!(element(array, 1).unwrap(), Some("2.50"));
        assert_eq!(element(array, -1).unwrap(), Some(r#"{"b":"x,]"}"#));
        assert_eq!(element(array, 3).unwrap(), None);
        assert_eq!(element("1", 0).unwrap(), None);
    }
}
