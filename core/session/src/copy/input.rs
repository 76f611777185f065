//! Parses `COPY FROM` input into rows of values for the target columns.
//!
//! The binary format starts with a signature, flags and a header extension. Each row is a field
//! count followed by the length and bytes of each field, as in `DataRow`. A field count of -1 ends
//! the data.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::Encoding;
use basalt_pgwire::frontend::utf8;
use basalt_plan::copy::{CopyHeader, CopyIn, CopyKind};
use basalt_types::{Datum, SqlType, TextContext, binary_format, text_format, typmod};

use super::batch::{BatchBuilder, truncate_for_display};
use super::fields::Fields;
use super::lines::Lines;
use crate::extended_query::decode_binary;
use crate::result_rows::may_have_text;

/// The signature at the start of the binary format.
pub const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// The header flags that a reader must reject if it does not recognize them. PostgreSQL sets none
/// of them.
const CRITICAL_FLAGS: u32 = 0xffff_0000;
const FLAG_OIDS: u32 = 1 << 16;
/// The maximum size of a row in binary format. Larger rows fail with SQLSTATE 54000.
const ROW_BYTES_MAX: usize = 32 << 20;

/// An incremental parser for `COPY FROM` data in any format.
#[derive(Debug)]
pub struct CopyParser {
    relation: String,
    encoding: Encoding,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Lines { lines: Lines, fields: Fields, header: CopyHeader },
    Binary(BinaryParser),
}

#[derive(Debug, Default)]
struct BinaryParser {
    buffer: Vec<u8>,
    at: usize,
    has_header: bool,
    is_complete: bool,
    saw_end_marker: bool,
    rows: u64,
    /// The number of additional bytes needed before parsing of the current row can continue.
    missing_bytes: usize,
}

impl CopyParser {
    pub fn new(copy: &CopyIn, encoding: Encoding) -> CopyParser {
        let source = match copy.format.kind {
            CopyKind::Binary => Source::Binary(BinaryParser::default()),
            _ => {
                let (lines, fields) = (Lines::new(), Fields::default());
                Source::Lines { lines, fields, header: copy.format.header }
            }
        };
        CopyParser { relation: copy.relation.clone(), encoding, source }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        match &mut self.source {
            Source::Lines { lines, .. } => lines.push(bytes),
            Source::Binary(binary) => {
                binary.buffer.drain(..std::mem::take(&mut binary.at));
                binary.buffer.extend_from_slice(bytes);
                binary.missing_bytes = binary.missing_bytes.saturating_sub(bytes.len());
            }
        }
    }

    /// Returns the number of bytes that have been pushed and not parsed.
    pub fn buffered_bytes(&self) -> usize {
        match &self.source {
            Source::Lines { lines, .. } => lines.buffered_bytes(),
            Source::Binary(binary) => binary.buffer.len() - binary.at,
        }
    }

    /// Marks the end of the input.
    pub fn finish(&mut self) {
        match &mut self.source {
            Source::Lines { lines, .. } => lines.finish(),
            Source::Binary(binary) => binary.is_complete = true,
        }
    }

    /// Adds the current input line number to `error` as its context.
    pub fn add_context(&self, error: SqlError) -> SqlError {
        let line = match &self.source {
            Source::Lines { lines, .. } => lines.number + 1,
            Source::Binary(binary) => binary.rows + 1,
        };
        error.with_context(format!("COPY {}, line {line}", self.relation))
    }

    /// Parses the next buffered row into `batch`, using the format and columns of the statement
    /// `copy` and the text input settings in `context`. Returns `false` if no complete row is
    /// buffered or the data has ended.
    ///
    /// # Errors
    /// Fails on malformed data, with the line and column in the error context.
    pub fn next_row(
        &mut self,
        copy: &CopyIn,
        context: &TextContext<'_>,
        batch: &mut BatchBuilder,
    ) -> SqlResult<bool> {
        let CopyParser { encoding, source, .. } = self;
        match source {
            Source::Binary(binary) => binary.next_row(copy, *encoding, batch),
            Source::Lines { lines, fields, header } => loop {
                let line = match lines.next(&copy.format) {
                    Ok(Some(line)) => line,
                    Ok(None) => return Ok(false),
                    Err(error) => {
                        let line = lines.number + 1;
                        let location = format!("COPY {}, line {line}", copy.relation);
                        return Err(error.with_context(location));
                    }
                };
                let line = Line { number: lines.number, bytes: lines.bytes(line) };
                match std::mem::replace(header, CopyHeader::None) {
                    CopyHeader::None => {
                        line.parse_row(copy, fields, *encoding, context, batch)?;
                        return Ok(true);
                    }
                    CopyHeader::Names => {}
                    CopyHeader::Match => line.check_header(copy, fields, *encoding)?,
                }
            },
        }
    }
}

/// An input line and its line number.
struct Line<'a> {
    number: u64,
    bytes: &'a [u8],
}

impl Line<'_> {
    fn error(&self, copy: &CopyIn, error: SqlError) -> SqlError {
        let (relation, number, text) =
            (&copy.relation, self.number, truncate_for_display(self.bytes));
        error.with_context(format!("COPY {relation}, line {number}: \"{text}\""))
    }

    fn corrupt(&self, copy: &CopyIn, message: String) -> SqlError {
        self.error(copy, SqlError::new(SqlState::BadCopyFileFormat, message))
    }

    fn parse_row(
        &self,
        copy: &CopyIn,
        fields: &mut Fields,
        encoding: Encoding,
        context: &TextContext<'_>,
        batch: &mut BatchBuilder,
    ) -> SqlResult<()> {
        let decoded = encoding.decode(self.bytes).map_err(|error| self.error(copy, error))?;
        fields.split(&decoded, &copy.format).map_err(|error| self.error(copy, error))?;
        // An empty line has one empty field, unless the table has no columns.
        if fields.len() > copy.columns.len() && !decoded.is_empty() {
            return Err(self.corrupt(copy, "extra data after last expected column".into()));
        }
        if let Some(missing) = copy.columns.get(fields.len()) {
            let message = format!("missing data for column \"{}\"", missing.name);
            return Err(self.corrupt(copy, message));
        }
        batch.values.clear();
        for (at, column) in copy.columns.iter().enumerate() {
            let (bytes, is_null) = fields.get(at);
            let is_null = match is_null {
                true => !column.force_not_null,
                false => column.force_null && bytes == copy.format.null.as_bytes(),
            };
            if is_null {
                batch.values.push_stored(None);
                continue;
            }
            if batch.values.push_simple_text(column.ty, column.typmod, bytes) {
                continue;
            }
            let text = utf8(bytes).map_err(|error| self.error(copy, error))?;
            let is_text = matches!(column.ty.uncollated(), SqlType::Text | SqlType::Varchar);
            if is_text && column.typmod < 0 && !bytes.contains(&0) {
                batch.values.push_stored(Some(bytes));
                continue;
            }
            let value = text_format::parse_in(column.ty, column.typmod, text, context);
            value.and_then(|value| batch.values.push(column.ty, &value)).map_err(|error| {
                let (relation, line) = (&copy.relation, self.number);
                let (name, text) = (&column.name, truncate_for_display(bytes));
                let location = format!("COPY {relation}, line {line}, column {name}: \"{text}\"");
                error.with_context(location)
            })?;
        }
        batch.end_row(self.number, Some(self.bytes)).map_err(|error| self.error(copy, error))?;
        batch.text_bytes += self.bytes.len();
        Ok(())
    }

    fn check_header(
        &self,
        copy: &CopyIn,
        fields: &mut Fields,
        encoding: Encoding,
    ) -> SqlResult<()> {
        let decoded = encoding.decode(self.bytes).map_err(|error| self.error(copy, error))?;
        fields.split(&decoded, &copy.format).map_err(|error| self.error(copy, error))?;
        let (got, expected) = (fields.len(), copy.columns.len());
        if got != expected {
            let message =
                format!("wrong number of fields in header line: got {got}, expected {expected}");
            return Err(self.corrupt(copy, message));
        }
        for (at, column) in copy.columns.iter().enumerate() {
            let (name, is_null) = fields.get(at);
            let got = String::from_utf8_lossy(name);
            if !is_null && got == column.name {
                continue;
            }
            let got = match is_null {
                true => format!("null value (\"{got}\")"),
                false => format!("\"{got}\""),
            };
            let (at, expected) = (at + 1, &column.name);
            return Err(self.corrupt(
                copy,
                format!("column name mismatch in header line field {at}: got {got}, expected \"{expected}\""),
            ));
        }
        Ok(())
    }
}

impl BinaryParser {
    /// Consumes and returns the next `length` bytes of input. If fewer are buffered, records how
    /// many are missing and returns `None`.
    fn take(&mut self, length: usize) -> Option<&[u8]> {
        let end = self.at.checked_add(length)?;
        self.missing_bytes = end.saturating_sub(self.buffer.len());
        let bytes = self.buffer.get(self.at..end)?;
        self.at = end;
        Some(bytes)
    }

    fn number<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn next_row(
        &mut self,
        copy: &CopyIn,
        encoding: Encoding,
        batch: &mut BatchBuilder,
    ) -> SqlResult<bool> {
        let begin = self.at;
        if self.missing_bytes > 0 && !self.is_complete && self.buffer.len() - begin <= ROW_BYTES_MAX
        {
            return Ok(false);
        }
        let line = self.rows + 1;
        let location = |error: SqlError| match error.fields.context {
            Some(_) => error,
            None => error.with_context(format!("COPY {}, line {line}", copy.relation)),
        };
        if !self.has_header {
            match self.header()? {
                true => self.has_header = true,
                false => {
                    self.at = begin;
                    return Ok(false);
                }
            }
            return self.next_row(copy, encoding, batch);
        }
        if self.saw_end_marker {
            return match self.buffer.len() > self.at {
                true => Err(location(corrupt("received copy data after EOF marker"))),
                false => Ok(false),
            };
        }
        let bytes = self.buffer.len() - begin;
        match self.row(copy, encoding, batch).map_err(location)? {
            Some(true) => {
                self.rows += 1;
                batch.end_row(line, None).map_err(location)?;
                batch.text_bytes += self.at - begin;
                Ok(true)
            }
            Some(false) => {
                self.saw_end_marker = true;
                self.next_row(copy, encoding, batch)
            }
            None if bytes > ROW_BYTES_MAX => {
                let message = format!("COPY row exceeds {ROW_BYTES_MAX} bytes");
                Err(location(SqlError::new(SqlState::ProgramLimitExceeded, message)))
            }
            None if self.is_complete && bytes > 0 => {
                Err(location(corrupt("unexpected EOF in COPY data")))
            }
            None => {
                self.at = begin;
                Ok(false)
            }
        }
    }

    /// Reads the file header. Returns `false` if it is still incomplete.
    fn header(&mut self) -> SqlResult<bool> {
        let available = self.buffer.len().min(SIGNATURE.len());
        if self.buffer[..available] != SIGNATURE[..available]
            || available < SIGNATURE.len() && self.is_complete
        {
            return Err(corrupt("COPY file signature not recognized"));
        }
        let read = (|| {
            self.take(SIGNATURE.len())?;
            let flags = u32::from_be_bytes(self.number()?);
            let length = u32::from_be_bytes(self.number()?);
            self.take(length as usize).map(|_| flags)
        })();
        match read {
            Some(flags) if flags & FLAG_OIDS != 0 => {
                Err(corrupt("invalid COPY file header (WITH OIDS)"))
            }
            Some(flags) if flags & CRITICAL_FLAGS != 0 => {
                Err(corrupt("unrecognized critical flags in COPY file header"))
            }
            Some(_) => Ok(true),
            None if self.is_complete => Err(corrupt("invalid COPY file header (missing length)")),
            None if self.buffer.len() > ROW_BYTES_MAX => {
                Err(corrupt("invalid COPY file header (wrong length)"))
            }
            None => Ok(false),
        }
    }

    /// Parses one binary-format row into `batch`. Returns `Some(true)` for a row, `Some(false)` for
    /// the end-of-data marker, and `None` if the row is incomplete.
    fn row(
        &mut self,
        copy: &CopyIn,
        encoding: Encoding,
        batch: &mut BatchBuilder,
    ) -> SqlResult<Option<bool>> {
        let Some(count) = self.number() else { return Ok(None) };
        let count = i16::from_be_bytes(count);
        if count == -1 {
            return Ok(Some(false));
        }
        let expected = copy.columns.len();
        if usize::try_from(count) != Ok(expected) {
            return Err(corrupt(&format!("row field count is {count}, expected {expected}")));
        }
        batch.values.clear();
        for column in &copy.columns {
            let Some(length) = self.number() else { return Ok(None) };
            let value = match i32::from_be_bytes(length) {
                -1 => Datum::Null,
                length => {
                    let length =
                        usize::try_from(length).map_err(|_| corrupt("invalid field size"))?;
                    let Some(bytes) = self.take(length) else { return Ok(None) };
                    let received = match may_have_text(column.ty) {
                        true => decode_binary(column.ty, bytes, encoding)
                            .and_then(|bytes| binary_format::receive(column.ty, &bytes)),
                        false => binary_format::receive(column.ty, bytes),
                    };
                    let fitted = received
                        .and_then(|value| typmod::apply(column.ty, column.typmod, value, false));
                    fitted.map_err(|error| {
                        let (relation, line) = (&copy.relation, self.rows + 1);
                        let location =
                            format!("COPY {relation}, line {line}, column {}", column.name);
                        error.with_context(location)
                    })?
                }
            };
            batch.values.push(column.ty, &value)?;
        }
        Ok(Some(true))
    }
}

fn corrupt(message: &str) -> SqlError {
    SqlError::new(SqlState::BadCopyFileFormat, message)
}
