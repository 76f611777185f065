//! Splits a line of text or CSV input into fields.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::copy::{CopyFormat, CopyKind};
use memchr::memchr2;

/// The fields of one line. The buffers are reused for the next line to avoid allocations.
#[derive(Debug, Default)]
pub struct Fields {
    /// The concatenated field values, with quotes and escapes removed.
    bytes: Vec<u8>,
    /// For each field, its end offset in `bytes` and whether it matches the NULL string.
    ends: Vec<(usize, bool)>,
}

impl Fields {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the bytes of field `at` and whether it matches the NULL string. The bytes are
    /// returned in either case.
    pub fn get(&self, at: usize) -> (&[u8], bool) {
        let start = if at == 0 { 0 } else { self.ends[at - 1].0 };
        let (end, is_null) = self.ends[at];
        (&self.bytes[start..end], is_null)
    }

    /// Replaces the contents with the fields of `line`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 22P04 on an unterminated quote or a corrupt end-of-copy marker.
    pub fn split(&mut self, line: &[u8], format: &CopyFormat) -> SqlResult<()> {
        self.bytes.clear();
        self.ends.clear();
        let mut rest = Some(line);
        while let Some(field) = rest {
            let (raw, was_quoted) = match format.kind {
                CopyKind::Csv => self.parse_csv(field, format)?,
                _ => (self.parse_text(field, format.delimiter)?, false),
            };
            let is_null = !was_quoted && field[..raw] == *format.null.as_bytes();
            self.ends.push((self.bytes.len(), is_null));
            rest = field.get(raw + 1..);
        }
        Ok(())
    }

    /// Unescapes the text-format field at the start of `line` and appends it to the value buffer.
    /// Returns the number of input bytes consumed, excluding the delimiter.
    fn parse_text(&mut self, line: &[u8], delimiter: u8) -> SqlResult<usize> {
        let mut at = 0;
        while let Some(next) = memchr2(delimiter, b'\\', &line[at..]) {
            self.bytes.extend_from_slice(&line[at..at + next]);
            at += next;
            if line[at] == delimiter {
                return Ok(at);
            }
            at += 1 + self.parse_escape(&line[at + 1..])?;
        }
        self.bytes.extend_from_slice(&line[at..]);
        Ok(line.len())
    }

    /// Decodes the escape sequence at the start of `rest`, the input after a backslash, and appends
    /// the byte to the current field. Returns the number of input bytes consumed.
    fn parse_escape(&mut self, rest: &[u8]) -> SqlResult<usize> {
        let Some(first) = rest.first().copied() else { return Ok(0) };
        let number = |from: usize, max_digits: usize, radix: u32| {
            let digits =
                rest[from..].iter().take(max_digits).map_while(|b| char::from(*b).to_digit(radix));
            digits.fold((0, from), |(value, length), digit| (value * radix + digit, length + 1))
        };
        let (byte, length) = match first {
            b'b' => (0x08, 1),
            b'f' => (0x0c, 1),
            b'n' => (b'\n', 1),
            b'r' => (b'\r', 1),
            b't' => (b'\t', 1),
            b'v' => (0x0b, 1),
            b'0'..=b'7' => {
                let (value, length) = number(0, 3, 8);
                (value as u8, length)
            }
            b'x' => match number(1, 2, 16) {
                (_, 1) => (b'x', 1),
                (value, length) => (value as u8, length),
            },
            b'.' => {
                let message = "end-of-copy marker corrupt";
                return Err(SqlError::new(SqlState::BadCopyFileFormat, message));
            }
            other => (other, 1),
        };
        self.bytes.push(byte);
        Ok(length)
    }

    /// Unquotes the CSV field at the start of `line` and appends it to the value buffer. Returns
    /// the number of input bytes consumed and whether any part of the field was quoted.
    fn parse_csv(&mut self, line: &[u8], format: &CopyFormat) -> SqlResult<(usize, bool)> {
        let (mut at, mut was_quoted) = (0, false);
        while let Some(next) = memchr2(format.delimiter, format.quote, &line[at..]) {
            self.bytes.extend_from_slice(&line[at..at + next]);
            at += next;
            if line[at] == format.delimiter {
                return Ok((at, was_quoted));
            }
            was_quoted = true;
            at += 1 + self.parse_quoted(&line[at + 1..], format)?;
        }
        self.bytes.extend_from_slice(&line[at..]);
        Ok((line.len(), was_quoted))
    }

    /// Appends the quoted text at the start of `rest`, the input after an opening quote, to the
    /// current field. Returns the number of input bytes consumed, including the closing quote.
    fn parse_quoted(&mut self, rest: &[u8], format: &CopyFormat) -> SqlResult<usize> {
        let CopyFormat { quote, escape, .. } = *format;
        let mut at = 0;
        while let Some(next) = memchr2(quote, escape, &rest[at..]) {
            self.bytes.extend_from_slice(&rest[at..at + next]);
            at += next;
            let following = rest.get(at + 1).copied().filter(|b| *b == quote || *b == escape);
            match (rest[at], following) {
                (byte, Some(literal)) if byte == escape => {
                    self.bytes.push(literal);
                    at += 2;
                }
                (byte, _) if byte == quote => return Ok(at + 1),
                (byte, _) => {
                    self.bytes.push(byte);
                    at += 1;
                }
            }
        }
        Err(SqlError::new(SqlState::BadCopyFileFormat, "unterminated CSV quoted field"))
    }
}
