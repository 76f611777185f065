//! Splits `COPY FROM` input into lines.
//!
//! The first line's terminator (`\n`, `\r` or `\r\n`) must be used for all lines. A terminator is
//! part of a value if it follows a backslash in text format, or is inside quotes in CSV.
//!
//! In text format, a line that contains only `\.` ends the data. In CSV it is ordinary data, as in
//! PostgreSQL 18 and later, unless it is the last line, because psql up to version 17 sends it as
//! an end marker.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::copy::{CopyFormat, CopyKind};
use memchr::memchr3;

/// The maximum size of a line. Longer lines fail with SQLSTATE 54000. It is twice the maximum row
/// size, because every byte may be escaped with a backslash.
const LINE_BYTES_MAX: usize = 32 << 20;
const END_MARK: &[u8] = b"\\.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Newline {
    Lf,
    Cr,
    CrLf,
}

/// An incremental line splitter for text and CSV input.
#[derive(Debug)]
pub struct Lines {
    buffer: Vec<u8>,
    /// The offset at which the next line starts.
    start: usize,
    /// The offset up to which the buffer has been scanned for a terminator.
    scanned: usize,
    /// Whether the scan position is inside a quoted CSV field.
    in_quotes: bool,
    /// Whether the last scanned byte escapes the next one.
    is_escaped: bool,
    newline: Option<Newline>,
    /// Whether all input has been received.
    is_complete: bool,
    /// Whether the end-of-data marker was seen. Any further input is ignored.
    saw_end_marker: bool,
    /// The 1-based number of the last line returned. Newlines inside quotes count as lines.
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
            scanned: 0,
            in_quotes: false,
            is_escaped: false,
            newline: None,
            is_complete: false,
            saw_end_marker: false,
            number: 0,
        }
    }

    /// Returns the number of bytes after the last line that was returned.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len() - self.start
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if self.saw_end_marker {
            return;
        }
        self.buffer.drain(..self.start);
        self.scanned -= self.start;
        self.start = 0;
        self.buffer.extend_from_slice(bytes);
    }

    pub fn finish(&mut self) {
        self.is_complete = true;
    }

    /// Returns the text of a line, given its buffer range `line` as returned by [`Lines::next`].
    pub fn bytes(&self, line: Range<usize>) -> &[u8] {
        &self.buffer[line]
    }

    /// Returns the buffer range of the next line, without its terminator. Returns `None` if no
    /// complete line is buffered or the data has ended.
    ///
    /// # Errors
    /// Fails with SQLSTATE 22P04 on inconsistent line terminators, or 54000 if the line is too
    /// long.
    pub fn next(&mut self, format: &CopyFormat) -> SqlResult<Option<Range<usize>>> {
        if self.saw_end_marker {
            return Ok(None);
        }
        let is_csv = format.kind == CopyKind::Csv;
        let begin = self.start;
        let end = if is_csv { self.end_of_csv(format)? } else { self.end_of_text()? };
        let line = match end {
            Some(end) => begin..end,
            None if self.buffer.len() - begin > LINE_BYTES_MAX => {
                let message = format!("COPY line exceeds {LINE_BYTES_MAX} bytes");
                return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
            }
            None if self.is_complete && begin < self.buffer.len() => {
                (self.start, self.scanned) = (self.buffer.len(), self.buffer.len());
                begin..self.buffer.len()
            }
            None => return Ok(None),
        };
        if self.buffer[line.clone()] == *END_MARK {
            let is_last = self.start == self.buffer.len();
            if is_csv && is_last && !self.is_complete {
                // Wait for more input, because the marker ends the data only if it is the last
                // line.
                (self.start, self.scanned) = (begin, begin);
                return Ok(None);
            }
            if !is_csv || is_last {
                self.saw_end_marker = true;
                return Ok(None);
            }
        }
        self.number += 1;
        Ok(Some(line))
    }

    fn end_of_text(&mut self) -> SqlResult<Option<usize>> {
        if self.is_escaped && self.scanned < self.buffer.len() {
            self.scanned += 1;
            self.is_escaped = false;
        }
        while let Some(next) = memchr3(b'\\', b'\n', b'\r', &self.buffer[self.scanned..]) {
            let at = self.scanned + next;
            if self.buffer[at] != b'\\' {
                return self.newline_at(at, "literal", "\"\\n\"", "\"\\r\"");
            }
            self.scanned = (at + 2).min(self.buffer.len());
            self.is_escaped = at + 1 == self.buffer.len();
        }
        self.scanned = self.buffer.len();
        Ok(None)
    }

    fn end_of_csv(&mut self, format: &CopyFormat) -> SqlResult<Option<usize>> {
        let escape = (format.escape != format.quote).then_some(format.escape);
        let counted = if self.newline == Some(Newline::Cr) { b'\r' } else { b'\n' };
        while let Some(byte) = self.buffer.get(self.scanned).copied() {
            if !self.in_quotes && matches!(byte, b'\n' | b'\r') {
                let quoted = "quoted CSV field";
                return self.newline_at(self.scanned, "unquoted", quoted, quoted);
            }
            if byte == format.quote && !self.is_escaped {
                self.in_quotes = !self.in_quotes;
            }
            self.is_escaped = self.in_quotes && Some(byte) == escape && !self.is_escaped;
            self.number += u64::from(self.in_quotes && byte == counted);
            self.scanned += 1;
        }
        Ok(None)
    }

    /// Handles the line terminator at buffer offset `at` and returns the offset at which the line
    /// ends. Returns `None` if more input is needed to distinguish CR from CRLF.
    ///
    /// Fails if the terminator differs from that of earlier lines. `kind` is the first word of the
    /// error message, and `for_lf` and `for_cr` are the notations that its hint suggests for a
    /// newline and a carriage return.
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
                self.scanned = at;
                return Ok(None);
            }
            (_, Some(b'\n')) if self.newline != Some(Newline::Cr) => Newline::CrLf,
            _ => Newline::Cr,
        };
        if *self.newline.get_or_insert(found) != found {
            let (subject, instead) = match found {
                Newline::Lf => ("newline", for_lf),
                _ => ("carriage return", for_cr),
            };
            return Err(corrupt(&format!("{kind} {subject} found in data"))
                .with_hint(format!("Use {instead} to represent {subject}.")));
        }
        self.start = at + if found == Newline::CrLf { 2 } else { 1 };
        self.scanned = self.start;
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

    /// Splits `text`, fed in chunks of `size` bytes, and returns the numbered lines or the error
    /// message.
    fn split_lines(kind: CopyKind, text: &str, size: usize) -> String {
        let format = format(kind);
        let mut lines = Lines::new();
        let mut found = Vec::new();
        let mut chunks = text.as_bytes().chunks(size);
        loop {
            match lines.next(&format) {
                Err(error) => return error.message,
                Ok(Some(line)) => {
                    let text = String::from_utf8_lossy(lines.bytes(line)).into_owned();
                    found.push(format!("{}:{text}", lines.number));
                }
                Ok(None) => match chunks.next() {
                    Some(chunk) => lines.push(chunk),
                    None if lines.is_complete => return found.join("|"),
                    None => lines.finish(),
                },
            }
        }
    }

    #[test]
    fn first_terminator_applies_with_any_chunk_size() {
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
                assert_eq!(split_lines(kind, text, size), expected, "{text:?} in chunks of {size}");
            }
        }
    }
}
