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
    match json.trim_ascii_start().bytes().next() {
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
    let (mut members, mut found) = (Members::of(json), None);
    while let Some(value) = members.find(key)? {
        found = Some(value);
    }
    Ok(found)
}

/// Like [`field`], for `jsonb`. Its keys are unique, so the rest of the object is not read.
pub fn unique_field<'a>(json: &'a str, key: &str) -> SqlResult<Option<&'a str>> {
    Members::of(json).find(key)
}

/// Returns the key/value pairs of an object in order, or `None` if `json` is not an object. Keys
/// keep their quotes and escapes.
pub fn fields(json: &str) -> SqlResult<Option<Vec<(&str, &str)>>> {
    if kind(json) != "object" {
        return Ok(None);
    }
    let (mut members, mut fields) = (Members::of(json), Vec::new());
    while let Some(member) = members.next_member()? {
        retain(2 * size_of::<&str>());
        fields.push(member);
    }
    Ok(Some(fields))
}

/// A cursor over the members of an object.
pub struct Members<'a> {
    scanner: Scanner<'a>,
    has_next: bool,
}

impl<'a> Members<'a> {
    /// Creates a cursor that has no members unless `json` is an object.
    pub fn of(json: &'a str) -> Members<'a> {
        let mut scanner = Scanner { text: json, at: 0 };
        let has_next = scanner.accept(b'{') && !scanner.accept(b'}');
        Members { scanner, has_next }
    }

    /// Returns the next key, with its quotes and escapes, and its value.
    #[inline]
    pub fn next_member(&mut self) -> SqlResult<Option<(&'a str, &'a str)>> {
        if !self.has_next {
            return Ok(None);
        }
        let name = self.scanner.value().filter(|name| name.starts_with('"'));
        let value = self.scanner.accept(b':').then(|| self.scanner.value()).flatten();
        self.has_next = self.scanner.accept(b',');
        name.zip(value).map(Some).ok_or_else(malformed)
    }

    /// Advances to the next member with `key`, and returns its value.
    fn find(&mut self, key: &str) -> SqlResult<Option<&'a str>> {
        while let Some((name, value)) = self.next_member()? {
            let written = &name.as_bytes()[1..name.len() - 1];
            // An escape is longer than its character.
            let is_match = match written.len() >= key.len() && written.contains(&b'\\') {
                true => unescape(name)? == key,
                false => written == key.as_bytes(),
            };
            if is_match {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }
}

/// Returns the elements of an array, or `None` if `json` is not an array.
pub fn elements(json: &str) -> SqlResult<Option<Vec<&str>>> {
    let mut scanner = Scanner { text: json, at: 0 };
    if !scanner.accept(b'[') {
        return Ok(None);
    }
    let mut values = Vec::new();
    if scanner.accept(b']') {
        return Ok(Some(values));
    }
    loop {
        retain(size_of::<&str>());
        values.push(scanner.value().ok_or_else(malformed)?);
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
    text: &'a str,
    /// The offset of the first byte that has not been consumed.
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Skips whitespace, and returns the next byte without consuming it.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        let bytes = self.text.as_bytes();
        while self.at < bytes.len() && bytes[self.at] <= b' ' {
            self.at += 1;
        }
        bytes.get(self.at).copied()
    }

    #[inline]
    fn accept(&mut self, wanted: u8) -> bool {
        let is_next = self.peek() == Some(wanted);
        self.at += usize::from(is_next);
        is_next
    }

    /// Consumes the next value and returns its text, or `None` if the text is not valid.
    #[inline]
    fn value(&mut self) -> Option<&'a str> {
        let (first, start, bytes) = (self.peek()?, self.at, self.text.as_bytes());
        self.at = match first {
            b'"' | b'{' | b'[' => value_end(bytes, start)?,
            _ => {
                let mut end = start;
                while end < bytes.len() && !matches!(bytes[end], b',' | b']' | b'}' | ..=b' ') {
                    end += 1;
                }
                end
            }
        };
        charge(15 + (self.at - start) % CHARGED_BYTES);
        self.text.get(start..self.at)
    }
}

/// The number of bytes of a long value that are scanned between two preemption points.
const CHARGED_BYTES: usize = 1_024;

/// Returns the offset just past the string, object or array at `start` in `bytes`, or `None` if it
/// is unterminated.
fn value_end(bytes: &[u8], start: usize) -> Option<usize> {
    let (mut depth, mut at, mut in_string) = (0_usize, start, false);
    while at < bytes.len() {
        let stop = bytes.len().min(at + CHARGED_BYTES);
        while at < stop {
            let byte = bytes[at];
            at += 1;
            match (byte, in_string) {
                (b'"', true) if depth == 0 => return Some(at),
                (b'"', _) => in_string = !in_string,
                (b'\\', _) => at += 1,
                (b'{' | b'[', false) => depth += 1,
                (b'}' | b']', false) if depth == 1 => return Some(at),
                (b'}' | b']', false) => depth = depth.checked_sub(1)?,
                _ => {}
            }
        }
        charge(CHARGED_BYTES);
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
