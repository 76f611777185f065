//! Parts of JSON as parts of its text: what `->` and its like look for is found without a copy of all the rest.
//!
//! The texts were checked when they were made. [`Scanner`] finds where values begin and end and nothing more.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::json::unescaped;

pub fn malformed() -> SqlError {
    SqlError::new(SqlState::InvalidTextRepresentation, "invalid input syntax for type json")
}

/// What `json_typeof` calls a value.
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

/// The value of the last key of that name, of an object.
pub fn field<'a>(json: &'a str, key: &str) -> SqlResult<Option<&'a str>> {
    let Some(fields) = fields(json)? else { return Ok(None) };
    for (name, value) in fields.into_iter().rev() {
        let is_it = if name.contains('\\') { unescaped(name)? == key } else { plain(name) == key };
        if is_it {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// A string without escapes, without its quotes.
fn plain(string: &str) -> &str {
    &string[1..string.len() - 1]
}

/// The fields of an object in their order: each key with its quotes and escapes, and the value. `None` for a value
/// that is no object.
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
        fields.push((name, scanner.value()?));
        if !scanner.accept(b',') {
            return Ok(Some(fields));
        }
    }
}

/// The elements of an array; `None` for a value that is none.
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
        values.push(scanner.value()?);
        if !scanner.accept(b',') {
            return Ok(Some(values));
        }
    }
}

/// Element `at` of an array, from 0; negative counts from the end.
pub fn element(json: &str, at: i64) -> SqlResult<Option<&str>> {
    let Some(values) = elements(json)? else { return Ok(None) };
    Ok(place(at, values.len()).and_then(|at| values.get(at).copied()))
}

/// The place of element `at` among so many, where a negative one counts from the end.
pub fn place(at: i64, count: usize) -> Option<usize> {
    usize::try_from(if at < 0 { count as i64 + at } else { at }).ok()
}

/// An array's index in a path: a number as C's `strtol` reads it.
pub fn index(step: &str) -> Option<i64> {
    let digits = step.trim_start_matches([' ', '\t', '\n', '\u{b}', '\u{c}', '\r']);
    digits.parse::<i32>().ok().map(i64::from)
}

/// Takes values off the front of valid JSON.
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

    /// The text of the next value.
    fn value(&mut self) -> SqlResult<&'a str> {
        let rest = self.rest.trim_start();
        let end = match rest.as_bytes().first() {
            Some(b'"') => string_end(rest.as_bytes(), 0),
            Some(b'{' | b'[') => nested_end(rest.as_bytes()),
            Some(_) => rest.find([',', ']', '}', ' ', '\t', '\n', '\r', ':']).or(Some(rest.len())),
            None => None,
        };
        let (value, after) = end.and_then(|at| rest.split_at_checked(at)).ok_or_else(malformed)?;
        self.rest = after;
        Ok(value)
    }
}

/// Where the string that starts at `start` ends.
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    while at < bytes.len() {
        match bytes[at] {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    None
}

/// Where the object or array at the front ends.
fn nested_end(bytes: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0usize, 0);
    while at < bytes.len() {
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
    fn parts_keep_their_text() {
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
