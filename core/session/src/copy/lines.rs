//! The bytes of a client, cut into lines.
//!
//! What ends the first line ends all: `\n`, `\r` or `\r\n`. In text a backslash before it, in CSV quotes around it make
//! it a part of a value.
//!
//! A line that is only `\.` ends text. In CSV it is data, as in PostgreSQL from version 18 on; but for the last line,
//! because psql sends it as such up to version 17.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::copy::{CopyFormat, CopyKind};
use memchr::memchr3;

/// Bytes of a line (54000): a row may have half as many, and each may stand behind a backslash.
const LINE_BYTES_MAX: usize = 32 << 20;
const END_MARK: &[u8] = b"\\.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Newline {
    Lf,
    Cr,
    CrLf,
}

#[derive(Debug)]
pub struct Lines {
    buffer: Vec<u8>,
    /// Where the next line begins.
    start: usize,
    /// How far it was looked at.
    seen: usize,
    /// What was seen last leaves quotes open.
    in_quotes: bool,
    /// The last byte seen takes the meaning from the one behind it.
    is_escaped: bool,
    newline: Option<Newline>,
    /// Nothing more will come.
    is_complete: bool,
    /// What comes is not looked at.
    is_over: bool,
    /// The number of the last line given, from 1; those within quotes count.
    pub number: u64,
}

fn corrupt(message: &str) -> SqlError {
    SqlError::new(SqlState::BadCopyFileFormat, message)
}

impl Lines {
    pub fn new() -> Lines {
        Lines {
            buffer: Vec::new(),
            start: 0,
            seen: 0,
            in_quotes: false,
            is_escaped: false,
            newline: None,
            is_complete: false,
            is_over: false,
            number: 0,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if self.is_over {
            return;
        }
        self.buffer.drain(..self.start);
        self.seen -= self.start;
        self.start = 0;
        self.buffer.extend_from_slice(bytes);
    }

    pub fn finish(&mut self) {
        self.is_complete = true;
    }

    /// The bytes of a line that [`Lines::next`] has given last.
    pub fn bytes(&self, line: Range<usize>) -> &[u8] {
        &self.buffer[line]
    }

    /// The next line, without what ends it; `None` until it is complete, and at the end.
    ///
    /// # Errors
    /// `22P04`; `54000`.
    pub fn next(&mut self, format: &CopyFormat) -> SqlResult<Option<Range<usize>>> {
        if self.is_over {
            return Ok(None);
        }
        let is_csv = format.kind == CopyKind::Csv;
        let begin = self.start;
        let end = if is_csv { self.end_of_csv(format)? } else { self.end_of_text()? };
        let line = match end {
            Some(end) => begin..end,
            None if self.buffer.len() - begin > LINE_BYTES_MAX => {
                let message = format!("a line of COPY has more than {LINE_BYTES_MAX} bytes");
                return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
            }
            None if self.is_complete && begin < self.buffer.len() => {
                (self.start, self.seen) = (self.buffer.len(), self.buffer.len());
                begin..self.buffer.len()
            }
            None => return Ok(None),
        };
        if self.buffer[line.clone()] == *END_MARK {
            let is_last = self.start == self.buffer.len();
            if is_csv && is_last && !self.is_complete {
                // What follows tells what it is.
                (self.start, self.seen) = (begin, begin);
                return Ok(None);
            }
            if !is_csv || is_last {
                self.is_over = true;
                return Ok(None);
            }
        }
        self.number += 1;
        Ok(Some(line))
    }

    fn end_of_text(&mut self) -> SqlResult<Option<usize>> {
        if self.is_escaped && self.seen < self.buffer.len() {
            self.seen += 1;
            self.is_escaped = false;
        }
        while let Some(next) = memchr3(b'\\', b'\n', b'\r', &self.buffer[self.seen..]) {
            let at = self.seen + next;
            if self.buffer[at] != b'\\' {
                return self.newline_at(at, "literal", "\"\\n\"", "\"\\r\"");
            }
            self.seen = (at + 2).min(self.buffer.len());
            self.is_escaped = at + 1 == self.buffer.len();
        }
        self.seen = self.buffer.len();
        Ok(None)
    }

    fn end_of_csv(&mut self, format: &CopyFormat) -> SqlResult<Option<usize>> {
        let escape = (format.escape != format.quote).then_some(format.escape);
        let counted = if self.newline == Some(Newline::Cr) { b'\r' } else { b'\n' };
        while let Some(byte) = self.buffer.get(self.seen).copied() {
            if !self.in_quotes && matches!(byte, b'\n' | b'\r') {
                let quoted = "quoted CSV field";
                return self.newline_at(self.seen, "unquoted", quoted, quoted);
            }
            if byte == format.quote && !self.is_escaped {
                self.in_quotes = !self.in_quotes;
            }
            self.is_escaped = self.in_quotes && Some(byte) == escape && !self.is_escaped;
            self.number += u64::from(self.in_quotes && byte == counted);
            self.seen += 1;
        }
        Ok(None)
    }

    /// Ends a line at `at`, if that is what ends lines; `kind` and what to write in its place are for errors.
    fn newline_at(
        &mut self,
        at: usize,
        kind: &str,
        for_lf: &str,
        for_cr: &str,
    ) -> SqlResult<Option<usize>> {
        let next = self.buffer.get(at + 1).copied();
        let found = match (self.buffer[at], next) {
            (b'\n', _) => Newline::Lf,
            (_, None) if !self.is_complete => {
                self.seen = at;
                return Ok(None);
            }
            (_, Some(b'\n')) if self.newline != Some(Newline::Cr) => Newline::CrLf,
            _ => Newline::Cr,
        };
        if *self.newline.get_or_insert(found) != found {
            let (what, instead) = match found {
                Newline::Lf => ("newline", for_lf),
                _ => ("carriage return", for_cr),
            };
            return Err(corrupt(&format!("{kind} {what} found in data"))
                .with_hint(format!("Use {instead} to represent {what}.")));
        }
        self.start = at + if found == Newline::CrLf { 2 } else { 1 };
        self.seen = self.start;
        Ok(Some(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_plan::copy::CopyHeader;

    fn format(kind: CopyKind) -> CopyFormat {
        CopyFormat {
            kind,
            delimiter: b',',
            null: String::new(),
            header: CopyHeader::None,
            quote: b'"',
            escape: b'"',
            encoding: None,
        }
    }

    /// The lines of a text that comes in pieces of `size` bytes, with their numbers, or the error.
    fn cut(kind: CopyKind, text: &str, size: usize) -> String {
        let format = format(kind);
        let mut lines = Lines::new();
        let mut found = Vec::new();
        let mut pieces = text.as_bytes().chunks(size);
        loop {
            match lines.next(&format) {
                Err(error) => return error.message,
                Ok(Some(line)) => {
                    let text = String::from_utf8_lossy(lines.bytes(line)).into_owned();
                    found.push(format!("{}:{text}", lines.number));
                }
                Ok(None) => match pieces.next() {
                    Some(piece) => lines.push(piece),
                    None if lines.is_complete => return found.join("|"),
                    None => lines.finish(),
                },
            }
        }
    }

    #[test]
    fn lines_end_as_the_first_one_does_however_they_come() {
        use CopyKind::{Csv, Text};
        for (kind, text, expected) in [
            (Text, "a\nb", "1:a|2:b"),
            (Text, "a\r\nb\r\n", "1:a|2:b"),
            (Text, "a\rb\r\r", "1:a|2:b|3:"),
            (Text, "a\\\nb\\\\\nc\n", "1:a\\\nb\\\\|2:c"),
            (Text, "a\n\\.\nb\n", "1:a"),
            (Text, "a\nb\r\n", "literal carriage return found in data"),
            (Text, "a\r\nb\n", "literal newline found in data"),
            (Csv, "a\n\"b\nc\"\nd", "1:a|3:\"b\nc\"|4:d"),
            (Csv, "a\"\"\"\n\"b\n", "2:a\"\"\"\n\"b"),
            (Csv, "a\n\\.\nb\n", "1:a|2:\\.|3:b"),
            (Csv, "a\n\\.\n", "1:a"),
            (Csv, "a\nb\r", "unquoted carriage return found in data"),
        ] {
            for size in [1, 2, 3, 100] {
                assert_eq!(cut(kind, text, size), expected, "{text:?} in pieces of {size}");
            }
        }
    }
}
