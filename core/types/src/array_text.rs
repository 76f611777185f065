//! The text format of arrays, such as `{a,"b c",NULL}` or `{{1,2},{3,4}}`.
//!
//! An element is quoted if it is empty, spells `NULL`, or contains a brace, comma, quote, backslash
//! or whitespace. A literal may start with explicit bounds, as in `[1:2][1:2]={{1,2},{3,4}}`.
//!
//! Source: PostgreSQL manual, section 8.15.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge, retain};

use super::array::{ArrayDims, DIMENSIONS_MAX, check_element_count, too_many_dimensions};

/// Parses an array literal into its dimensions and its unquoted elements in row-major order. A
/// `None` element is NULL.
///
/// Errors: 22P02 for a malformed literal, 2202E for inverted bounds, 54000 for too many
/// elements or dimensions.
pub fn split(text: &str) -> SqlResult<(ArrayDims, Vec<Option<String>>)> {
    let mut body = text.trim_matches(is_blank);
    let mut declared = None;
    if body.starts_with('[') {
        let (lengths, rest) = bounds(text, body)?;
        (declared, body) = (Some(lengths), rest);
    }
    if !body.starts_with('{') {
        let detail = match declared {
            None => "Array value must start with \"{\" or dimension information.",
            Some(_) => "Array contents must start with \"{\".",
        };
        return Err(malformed(text, detail));
    }
    let mut parser = Parser { text, rest: body, elements: Vec::new(), lengths: Vec::new() };
    parser.array()?;
    let lengths = ArrayDims::new(&parser.lengths)?;
    if declared.is_some_and(|declared| declared[..] != lengths[..]) {
        let detail = "Specified array dimensions do not match array contents.";
        return Err(malformed(text, detail));
    }
    Ok((declared.unwrap_or(lengths), parser.elements))
}

/// Parses the explicit bounds, such as `[1:2][3]=`, at the start of `body`. Returns the dimensions
/// and the text after the `=`. `text` is the whole array literal, for error messages.
fn bounds<'t>(text: &str, body: &'t str) -> SqlResult<(ArrayDims, &'t str)> {
    let detail = "\"[\" must introduce explicitly-specified array dimensions.";
    let invalid_bounds = || malformed(text, detail);
    let (mut all, mut rest) = (Vec::new(), body);
    while let Some(inner) = rest.strip_prefix('[') {
        let (bounds, after) = inner.split_once(']').ok_or_else(invalid_bounds)?;
        let (first, last) = bounds.split_once(':').unwrap_or(("1", bounds));
        let number = |text: &str| text.trim().parse::<i32>().map_err(|_| invalid_bounds());
        let (first, last) = (number(first)?, number(last)?);
        if last < first {
            let message = "upper bound cannot be less than lower bound";
            return Err(SqlError::new(SqlState::ArraySubscriptError, message));
        }
        all.push((first, last));
        rest = after.trim_start_matches(is_blank);
    }
    let contents = rest
        .strip_prefix('=')
        .ok_or_else(|| malformed(text, "Missing \"=\" after array dimensions."))?;
    Ok((ArrayDims::from_bounds(&all)?, contents.trim_start_matches(is_blank)))
}

/// Appends the already formatted text of an array element to `out`, quoted if necessary. Appends
/// `NULL` if `element` is `None`.
pub fn write_element(element: Option<&Vec<u8>>, out: &mut Vec<u8>) {
    charge(50 + element.map_or(0, Vec::len));
    match element {
        None => out.extend_from_slice(b"NULL"),
        Some(bytes) if needs_quotes(bytes) => write_quoted(bytes, out),
        Some(bytes) => out.extend_from_slice(bytes),
    }
}

fn is_blank(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\u{b}'
}

fn needs_quotes(bytes: &[u8]) -> bool {
    let special =
        |b: &u8| matches!(b, b'{' | b'}' | b',' | b'"' | b'\\') || is_blank(char::from(*b));
    bytes.is_empty() || bytes.eq_ignore_ascii_case(b"null") || bytes.iter().any(special)
}

fn write_quoted(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in bytes.iter().charging(1) {
        if matches!(byte, b'"' | b'\\') {
            retain(1);
            out.push(b'\\');
        }
        out.push(*byte);
    }
    out.push(b'"');
}

fn malformed(text: &str, detail: &str) -> SqlError {
    let message = format!("malformed array literal: \"{text}\"");
    SqlError::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    elements: Vec<Option<String>>,
    /// The length of each dimension, or 0 until the first subarray of that dimension has been
    /// parsed.
    lengths: Vec<usize>,
}

impl Parser<'_> {
    /// Parses the entire literal, which must start with a brace.
    fn array(&mut self) -> SqlResult<()> {
        // All elements have the same depth, so the leading braces give the number of dimensions.
        let is_opening = |c: &char| *c == '{' || is_blank(*c);
        let opening = self.rest.chars().take_while(is_opening).filter(|c| *c == '{');
        let dimensions = opening.count();
        if dimensions > DIMENSIONS_MAX {
            return Err(too_many_dimensions(dimensions));
        }
        self.lengths = vec![0; dimensions];
        self.accept('{');
        self.skip_blanks();
        if dimensions > 1 || !self.accept('}') {
            self.items(0)?;
        }
        self.skip_blanks();
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(malformed(self.text, "Junk after closing right brace."))
    }

    /// Parses the items of one subarray in `dimension`, from after its opening brace through its
    /// closing brace.
    fn items(&mut self, dimension: usize) -> SqlResult<()> {
        let mut count = 0;
        loop {
            self.skip_blanks();
            if dimension + 1 < self.lengths.len() {
                if !self.accept('{') {
                    return Err(self.unexpected());
                }
                self.items(dimension + 1)?;
            } else {
                retain(size_of::<String>());
                charge(40);
                let element = self.element()?;
                self.elements.push(element);
                check_element_count(self.elements.len())?;
            }
            count += 1;
            self.skip_blanks();
            if self.accept('}') {
                break;
            }
            if !self.accept(',') {
                return Err(match self.rest.chars().next() {
                    Some('{') => self.unexpected(),
                    Some(_) => malformed(self.text, "Unexpected array element."),
                    None => malformed(self.text, "Unexpected end of input."),
                });
            }
        }
        let is_first = self.lengths[dimension] == 0;
        if !is_first && self.lengths[dimension] != count {
            let detail = "Multidimensional arrays must have sub-arrays with matching dimensions.";
            return Err(malformed(self.text, detail));
        }
        self.lengths[dimension] = count;
        Ok(())
    }

    fn element(&mut self) -> SqlResult<Option<String>> {
        match self.rest.chars().next() {
            Some('"') => self.quoted().map(Some),
            Some('{' | ',' | '}') | None => Err(self.unexpected()),
            Some(_) => self.unquoted(),
        }
    }

    fn quoted(&mut self) -> SqlResult<String> {
        let mut value = String::new();
        let mut chars = self.rest.char_indices().skip(1).charging(2);
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.rest = &self.rest[at + 1..];
                    return Ok(value);
                }
                '\\' => match chars.next() {
                    Some((_, escaped)) => value.push(escaped),
                    None => break,
                },
                c => value.push(c),
            }
        }
        Err(malformed(self.text, "Unexpected end of input."))
    }

    fn unquoted(&mut self) -> SqlResult<Option<String>> {
        let mut value = String::new();
        // Trailing whitespace is dropped unless it is escaped.
        let mut trimmed_len = 0;
        let mut escaped_any = false;
        let mut chars = self.rest.char_indices().charging(2);
        while let Some((at, c)) = chars.next() {
            match c {
                ',' | '}' => {
                    self.rest = &self.rest[at..];
                    value.truncate(trimmed_len);
                    let is_null = !escaped_any && value.eq_ignore_ascii_case("null");
                    return Ok((!is_null).then_some(value));
                }
                '"' => return Err(malformed(self.text, "Unexpected array element.")),
                '{' => return Err(malformed(self.text, "Unexpected \"{\" character.")),
                '\\' => {
                    let Some((_, escaped)) = chars.next() else { break };
                    value.push(escaped);
                    trimmed_len = value.len();
                    escaped_any = true;
                }
                c => {
                    value.push(c);
                    if !is_blank(c) {
                        trimmed_len = value.len();
                    }
                }
            }
        }
        Err(malformed(self.text, "Unexpected end of input."))
    }

    fn unexpected(&self) -> SqlError {
        match self.rest.chars().next() {
            Some(c) if !matches!(c, '{' | ',' | '}') => {
                malformed(self.text, "Unexpected array element.")
            }
            Some(c) => malformed(self.text, &format!("Unexpected \"{c}\" character.")),
            None => malformed(self.text, "Unexpected end of input."),
        }
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start_matches(is_blank);
    }

    fn accept(&mut self, expected: char) -> bool {
        let found = self.rest.strip_prefix(expected);
        self.rest = found.unwrap_or(self.rest);
        found.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Array, Datum, SqlType, text_format};
    use proptest::prelude::*;

    fn round_trip(input: &str) -> String {
        let array = text_format::parse(SqlType::TextArray, -1, input).unwrap();
        text_format::to_string(SqlType::TextArray, &array)
    }

    /// Checks that array literals parse as in PostgreSQL 15's `select 'input'::text[]`.
    #[test]
    fn literals_match_postgres() {
        for (input, expected) in [
            (
                r#"{a, "b c" ,NULL,"NULL",null,"",a\"b, x y }"#,
                r#"{a,"b c",NULL,"NULL",NULL,"","a\"b","x y"}"#,
            ),
            ("{}", "{}"),
            ("  { 1 , 2 } ", "{1,2}"),
            ("{ {1, 2},{ 3,NULL} }", "{{1,2},{3,NULL}}"),
            ("[1:1][2]={{1,2}}", "{{1,2}}"),
        ] {
            assert_eq!(round_trip(input), expected);
        }
    }

    #[test]
    fn malformed_literals() {
        let ragged = "Multidimensional arrays must have sub-arrays with matching dimensions.";
        for (input, detail) in [
            ("{1,2", "Unexpected end of input."),
            ("", "Array value must start with \"{\" or dimension information."),
            ("{1,2}x", "Junk after closing right brace."),
            ("{1,}", "Unexpected \"}\" character."),
            ("{,1}", "Unexpected \",\" character."),
            ("{{1,2},{3}}", ragged),
            ("{{1},2}", "Unexpected array element."),
            ("{1,{2}}", "Unexpected \"{\" character."),
            ("{{1}{2}}", "Unexpected \"{\" character."),
            ("{{},{}}", "Unexpected \"}\" character."),
            ("{{1,2},{3,4}", "Unexpected end of input."),
            ("[1:2]={1}", "Specified array dimensions do not match array contents."),
        ] {
            let error = split(input).unwrap_err();
            assert_eq!(error.message, format!("malformed array literal: \"{input}\""));
            assert_eq!(error.fields.detail.as_deref(), Some(detail), "{input}");
        }
        assert_eq!(split("{{{{{{{1}}}}}}}").unwrap_err().state, SqlState::ProgramLimitExceeded);
    }

    proptest! {
        #[test]
        fn text_format_round_trips(elements in any::<Vec<Option<String>>>(), rows in 1..4usize) {
            let elements = elements.into_iter().map(|text| text.map_or(Datum::Null, Datum::text));
            let row: Array = elements.collect();
            let array = Datum::Array(Array::stack((0..rows).map(|_| &row)).unwrap().unwrap());
            let text = text_format::to_string(SqlType::TextArray, &array);
            prop_assert_eq!(text_format::parse(SqlType::TextArray, -1, &text).unwrap(), array);
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in "[{},\\[\\]:=0-9a\" \\\\]{0,30}") {
            let _ = split(&text);
        }
    }
}
