//! Formats query results for `COPY TO`.

use std::cell::Cell;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::{Encoding, backend};
use basalt_plan::copy::{CopyFormat, CopyHeader, CopyKind, CopyOut, ForceQuote};

use super::input::SIGNATURE;

/// A formatter that converts `DataRow` messages into `CopyData` messages.
pub struct CopyWriter<'a> {
    format: &'a CopyFormat,
    /// For each column, whether `FORCE_QUOTE` applies.
    forced: Vec<bool>,
    /// Whether the binary header still has to be written. As in PostgreSQL, it is sent in the same
    /// message as the first row, because psycopg requires that.
    needs_header: Cell<bool>,
}

impl CopyWriter<'_> {
    /// Creates a writer for the columns `names`. Fails with SQLSTATE 42703 if `FORCE_QUOTE` names a
    /// column that is not in the result.
    pub fn new<'a>(copy: &'a CopyOut, names: &[&str]) -> SqlResult<CopyWriter<'a>> {
        let is_forced = |name: &&str| match &copy.force_quote {
            ForceQuote::None => false,
            ForceQuote::All => true,
            ForceQuote::Columns(columns) => columns.iter().any(|column| column == name),
        };
        if let ForceQuote::Columns(columns) = &copy.force_quote
            && let Some(missing) = columns.iter().find(|column| !names.contains(&column.as_str()))
        {
            let message = format!("column \"{missing}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        }
        Ok(CopyWriter {
            format: &copy.format,
            forced: names.iter().map(is_forced).collect(),
            needs_header: Cell::new(true),
        })
    }

    /// Returns the message with the header line of column `names` in `encoding`, or nothing unless
    /// `HEADER` was requested for text or CSV output. Fails with 22P05 if `encoding` cannot
    /// represent a name.
    pub fn header(&self, names: &[&str], encoding: Encoding) -> SqlResult<Vec<u8>> {
        let mut out = Vec::new();
        if self.format.kind != CopyKind::Binary && self.format.header != CopyHeader::None {
            let names = names.iter().map(|name| encoding.encode(name));
            let names = names.collect::<SqlResult<Vec<_>>>()?;
            backend::copy_data(&mut out, |out| {
                self.line(names.iter().map(|name| Some(&**name)), &[], out);
            });
        }
        Ok(out)
    }

    /// Converts leading messages of `rows`, which must be complete `DataRow` messages, until about
    /// `limit` input bytes are consumed. Returns the number of bytes and rows consumed.
    pub fn rows(&self, rows: &[u8], limit: usize, out: &mut Vec<u8>) -> (usize, u64) {
        let (mut at, mut count) = (0, 0);
        while at < rows.len().min(limit) {
            let (length, _) = backend::leading_messages(&rows[at..], 1);
            let Some(body) = rows.get(at + 5..at + length) else { return (rows.len(), count) };
            backend::copy_data(out, |out| match self.format.kind {
                CopyKind::Binary => self.binary(body, out),
                _ => self.line(backend::data_row_values(body), &self.forced, out),
            });
            at += length;
            count += 1;
        }
        (at, count)
    }

    /// Appends the trailer, if the format has one.
    pub fn end(&self, out: &mut Vec<u8>) {
        if self.format.kind == CopyKind::Binary {
            backend::copy_data(out, |out| self.binary(&(-1i16).to_be_bytes(), out));
        }
    }

    fn binary(&self, body: &[u8], out: &mut Vec<u8>) {
        if self.needs_header.take() {
            out.extend_from_slice(SIGNATURE);
            out.extend_from_slice(&[0; 8]);
        }
        out.extend_from_slice(body);
    }

    fn line<'v>(
        &self,
        values: impl Iterator<Item = Option<&'v [u8]>>,
        forced: &[bool],
        out: &mut Vec<u8>,
    ) {
        for (at, value) in values.enumerate() {
            if at > 0 {
                out.push(self.format.delimiter);
            }
            match value {
                None => out.extend_from_slice(self.format.null.as_bytes()),
                Some(value) if self.format.kind == CopyKind::Csv => {
                    let is_forced = forced.get(at).copied().unwrap_or(false);
                    self.csv(value, is_forced, out);
                }
                Some(value) => self.text(value, out),
            }
        }
        out.push(b'\n');
    }

    fn text(&self, value: &[u8], out: &mut Vec<u8>) {
        // This has no early exit, so that the compiler can check many bytes at once.
        let is_special =
            |byte: &u8| (*byte <= b'\r') | (*byte == b'\\') | (*byte == self.format.delimiter);
        if !value.iter().fold(false, |found, byte| found | is_special(byte)) {
            return out.extend_from_slice(value);
        }
        for byte in value {
            let escaped = match byte {
                0x08 => b'b',
                0x0c => b'f',
                b'\n' => b'n',
                b'\r' => b'r',
                b'\t' => b't',
                0x0b => b'v',
                byte if *byte == b'\\' || *byte == self.format.delimiter => *byte,
                byte => {
                    out.push(*byte);
                    continue;
                }
            };
            out.extend_from_slice(&[b'\\', escaped]);
        }
    }

    fn csv(&self, value: &[u8], is_forced: bool, out: &mut Vec<u8>) {
        let CopyFormat { delimiter, quote, escape, null, .. } = self.format;
        let is_plain = |byte: &u8| ![*delimiter, *quote, b'\n', b'\r'].contains(byte);
        // Unquoted and alone on a line, this value would be read as the end-of-data marker.
        let is_end_mark = self.forced.len() == 1 && value == b"\\.";
        let is_quoted =
            is_forced || is_end_mark || value == null.as_bytes() || !value.iter().all(is_plain);
        if !is_quoted {
            return out.extend_from_slice(value);
        }
        out.push(*quote);
        for byte in value {
            if byte == quote || byte == escape {
                out.push(*escape);
            }
            out.push(*byte);
        }
        out.push(*quote);
    }
}

#[cfg(test)]
mod tests {
    use super::super::fields::Fields;
    use super::super::lines::Lines;
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Checks that COPY output parses back to the same rows, including special characters.
        #[test]
        fn rows_round_trip(
            rows in prop::collection::vec(
                prop::collection::vec(prop::option::of("[a\\\\.,'\"\n\r\t\u{8}x0N ]{0,4}"), 2),
                1..6,
            ),
            is_csv in any::<bool>(),
            escape in prop::sample::select(&b"\"\\"[..]),
            force_quote in any::<bool>(),
        ) {
            let (kind, null) = if is_csv { (CopyKind::Csv, "") } else { (CopyKind::Text, "\\N") };
            let format = CopyFormat {
                kind,
                delimiter: b',',
                null: null.into(),
                header: CopyHeader::None,
                quote: b'"',
                escape,
                encoding: None,
            };
            let force_quote = if force_quote { ForceQuote::All } else { ForceQuote::None };
            let copy = CopyOut { table: None, query: String::new(), buckets: basalt_base::TierBuckets::default(), force_quote, format };
            let output = CopyWriter::new(&copy, &["a", "b"]).unwrap();
            let mut text = Vec::new();
            for row in &rows {
                let values = row.iter().map(|value| value.as_ref().map(|value| value.as_bytes()));
                output.line(values, &output.forced, &mut text);
            }
            let (mut lines, mut fields) = (Lines::new(), Fields::default());
            lines.push(&text);
            lines.finish();
            for row in &rows {
                let line = lines.next(&copy.format).unwrap().unwrap();
                fields.split(lines.bytes(line), &copy.format).unwrap();
                let read = (0..fields.len()).map(|at| fields.get(at)).map(|(value, is_null)| {
                    (!is_null).then(|| String::from_utf8(value.to_vec()).unwrap())
                });
                prop_assert_eq!(&read.collect::<Vec<_>>(), row);
            }
            prop_assert_eq!(lines.next(&copy.format).unwrap(), None);
        }
    }
}
