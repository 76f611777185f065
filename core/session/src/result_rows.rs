//! Encodes result rows in the formats that the client requested.
//!
//! Values arrive as [`Datum`]s from the executor, or as stored bytes from a lookup or a table scan.
//! Storage uses PostgreSQL's binary format, so a stored value is copied directly to a binary
//! column, and a stored string also to a text column, without an intermediate `Datum`.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::spill::spool::BLOCK_BYTES_MAX;
use basalt_exec::{ColumnFormats, Memory, RowSink};
use basalt_expr::StyleChanges;
use basalt_pgwire::backend::DataRow;
use basalt_pgwire::{Encoding, Format, Formats};
use basalt_plan::ResultColumn;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, FormatSettings, RowRef, SqlType, binary_format, text_format};
use bytes::Bytes;

use crate::spooled_rows::SpooledRows;

/// The number of bytes of a result that are exempt from memory accounting. Beyond it, memory is
/// reserved in steps of this size.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// The formats of a result's columns: none (all text), one for all columns, or one per column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultFormats {
    codes: Vec<Format>,
    /// The formats if there are no `codes`.
    without_codes: ColumnFormats,
}

impl From<ColumnFormats> for ResultFormats {
    #[inline]
    fn from(formats: ColumnFormats) -> ResultFormats {
        ResultFormats { codes: Vec::new(), without_codes: formats }
    }
}

impl ResultFormats {
    /// Returns formats that use `format` for every column.
    pub fn all(format: Format) -> ResultFormats {
        ResultFormats { codes: vec![format], ..ResultFormats::default() }
    }

    /// Replaces the formats with the codes from a `Bind` message, reusing the allocation.
    pub fn assign(&mut self, formats: Formats<'_>) {
        self.codes.clear();
        self.without_codes = ColumnFormats::default();
        self.codes.extend((0..formats.count()).map(|k| formats.get(k)));
    }

    pub fn get(&self, column: usize) -> Format {
        match self.codes.as_slice() {
            [] if self.without_codes.is_binary(column) => Format::Binary,
            [] => Format::Text,
            [all] => *all,
            each => each.get(column).copied().unwrap_or_default(),
        }
    }

    /// Returns the formats of the first `columns` columns as a bit mask, or `None` if the columns
    /// that share its highest bit have different formats.
    pub(crate) fn compact(&self, columns: usize) -> Option<ColumnFormats> {
        if self.codes.is_empty() {
            return Some(self.without_codes);
        }
        let mut formats = ColumnFormats::default();
        for column in 0..columns {
            let is_binary = self.get(column) == Format::Binary;
            if column < ColumnFormats::DISTINCT_MAX {
                formats.0 |= u64::from(is_binary) << column;
            } else if formats.is_binary(column) != is_binary {
                return None;
            }
        }
        Some(formats)
    }
}

/// The formats, settings and encoding that determine how values are encoded for a client.
#[derive(Clone, Copy, Debug)]
pub struct ResultEncoding<'a> {
    pub formats: &'a ResultFormats,
    pub style: &'a FormatSettings,
    pub encoding: Encoding,
}

/// A row sink that appends `DataRow` messages to a buffer.
#[derive(Debug)]
pub struct RowWriter<'a> {
    out: &'a mut Vec<u8>,
    columns: &'a [ResultColumn],
    presentation: ResultEncoding<'a>,
    /// The maximum length of the buffer.
    limit: usize,
    /// The buffer length up to which memory is reserved. Writing beyond it needs a new reservation.
    reserved: usize,
    memory: &'a Memory,
    rows: u64,
    start: usize,
    overflow: Option<Overflow<'a>>,
    style_changes: Option<&'a StyleChanges>,
}

/// The destination of the rows that fill a block of a [`RowWriter`]'s buffer.
#[derive(Debug)]
struct Overflow<'a> {
    rows: &'a mut SpooledRows,
    /// The maximum size of `rows` in bytes.
    limit: usize,
}

impl<'a> RowWriter<'a> {
    /// Creates a writer that appends at most `limit` bytes to `out`. The rows are charged to
    /// `memory` for as long as they are buffered, and writing fails if it is exhausted.
    pub fn new(
        out: &'a mut Vec<u8>,
        columns: &'a [ResultColumn],
        presentation: ResultEncoding<'a>,
        limit: usize,
        memory: &'a Memory,
    ) -> RowWriter<'a> {
        let start = out.len();
        let limit = start.saturating_add(limit);
        let reserved = limit.min(start + UNCOUNTED_BYTES);
        let (overflow, style_changes) = (None, None);
        RowWriter {
            out,
            columns,
            presentation,
            limit,
            reserved,
            memory,
            rows: 0,
            start,
            overflow,
            style_changes,
        }
    }

    /// Makes the writer move each full block of rows from its buffer to `rows`, up to `limit`
    /// bytes. The buffer then ends up with only the last rows of a large result.
    pub(crate) fn with_overflow(self, rows: &'a mut SpooledRows, limit: usize) -> RowWriter<'a> {
        RowWriter { overflow: Some(Overflow { rows, limit }), ..self }
    }

    /// Makes the writer follow the `changes` that the statement makes to the format settings.
    pub(crate) fn with_style_changes(self, changes: &'a StyleChanges) -> RowWriter<'a> {
        RowWriter { style_changes: Some(changes), ..self }
    }

    fn style(&self) -> &'a FormatSettings {
        let initial = self.presentation.style;
        self.style_changes.map_or(initial, |changes| changes.current(initial))
    }

    /// Returns the number of rows written so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the size in bytes of the rows that [`RowWriter::release`] would pass on, or `None`
    /// if there is no overflow or it has rows on disk.
    pub(crate) fn releasable_bytes(&self) -> Option<usize> {
        let Overflow { rows, .. } = self.overflow.as_ref().filter(|of| of.rows.is_in_memory())?;
        Some(rows.bytes() + self.out.len() - self.start)
    }

    /// Empties the buffer and the overflow, and calls `send` with their messages in order.
    pub(crate) fn release(&mut self, send: impl FnMut(Bytes)) {
        let overflow = self.overflow.as_mut().expect("the rows are releasable");
        let (preamble, last) = self.out.split_at(self.start);
        let [preamble, last] = [preamble, last].map(|bytes| [Bytes::copy_from_slice(bytes)]);
        let blocks = preamble.into_iter().chain(overflow.rows.take_all()).chain(last);
        blocks.filter(|block| !block.is_empty()).for_each(send);
        self.start = 0;
        self.clear_buffer();
    }

    fn check_width(&self, width: usize) -> SqlResult<()> {
        if width == self.columns.len() {
            return Ok(());
        }
        let columns = self.columns.len();
        Err(SqlError::internal(format!("a row of {width} values for {columns} columns")))
    }

    fn write(
        &mut self,
        column: impl FnMut(&mut Self, usize, &mut DataRow) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let mut data = DataRow::begin(self.out, self.columns.len())?;
        if let Err(error) = self.values(column, &mut data) {
            data.abandon(self.out);
            return Err(error);
        }
        self.end_row()
    }

    /// Counts the row that has just been written, and moves a full block to the overflow.
    #[inline(always)]
    fn end_row(&mut self) -> SqlResult<()> {
        self.rows += 1;
        let block = &self.out[self.start..];
        if let Some(Overflow { rows, limit }) = &mut self.overflow
            && block.len() >= rows.block_bytes()
        {
            if rows.bytes() + block.len() > *limit {
                return Err(too_large());
            }
            rows.push(block)?;
            self.clear_buffer();
        }
        Ok(())
    }

    fn clear_buffer(&mut self) {
        self.out.truncate(self.start);
        // The capacity that one large row has needed is no longer reserved.
        if self.out.capacity() > 4 * BLOCK_BYTES_MAX {
            self.out.shrink_to(BLOCK_BYTES_MAX);
        }
        self.memory.shrink_to(self.start);
        self.reserved = self.limit.min(self.start + UNCOUNTED_BYTES);
    }

    /// Writes the values of the `DataRow` message `data` by calling `column` with each column
    /// index, then ends the message. The size limit is checked after each value, so the buffer
    /// exceeds it by at most one value.
    fn values(
        &mut self,
        mut column: impl FnMut(&mut Self, usize, &mut DataRow) -> SqlResult<()>,
        data: &mut DataRow,
    ) -> SqlResult<()> {
        for k in 0..self.columns.len() {
            column(self, k, data)?;
            if self.out.len() > self.reserved {
                self.reserve()?;
            }
        }
        data.end(self.out)
    }

    /// Reserves memory for the bytes written since the last reservation, plus some headroom.
    #[cold]
    fn reserve(&mut self) -> SqlResult<()> {
        if self.out.len() > self.limit {
            return Err(too_large());
        }
        let new_reserved = self.limit.min(self.out.len() + UNCOUNTED_BYTES);
        self.memory.reserve(new_reserved - self.reserved)?;
        self.reserved = new_reserved;
        Ok(())
    }

    #[inline(always)]
    fn datum(&mut self, k: usize, value: &Datum, data: &mut DataRow) -> SqlResult<()> {
        if value.is_null() {
            data.null(self.out);
            return Ok(());
        }
        let ty = self.columns[k].ty;
        if self.presentation.encoding.converts() && may_have_text(ty) {
            return self.write_converted(k, value, data);
        }
        match self.presentation.formats.get(k) {
            Format::Text => {
                let style = self.style();
                data.value(self.out, |out| {
                    text_format::write_in(ty, value, style, out);
                    Ok(())
                })
            }
            Format::Binary => data.value(self.out, |out| binary_format::send(ty, value, out)),
        }
    }

    /// Appends `value`, from the column at index `k`, to the message `data`, converting its text to
    /// the client encoding. Fails for a binary-format array that contains non-ASCII text.
    #[cold]
    fn write_converted(&mut self, k: usize, value: &Datum, data: &mut DataRow) -> SqlResult<()> {
        let ty = self.columns[k].ty;
        let is_binary = self.presentation.formats.get(k) == Format::Binary;
        let text = match value {
            Datum::Text(text) => text.to_string(),
            value => text_format::to_string_in(ty, value, self.style()),
        };
        if !is_binary || matches!(value, Datum::Text(_)) {
            return data.bytes(self.out, &self.presentation.encoding.encode(&text)?);
        }
        if text.is_ascii() {
            return data.value(self.out, |out| binary_format::send(ty, value, out));
        }
        let name = self.presentation.encoding.name();
        Err(SqlError::unsupported(format_args!("a binary array of text in {name}")))
    }

    fn stored_value(
        &mut self,
        k: usize,
        value: Option<&[u8]>,
        data: &mut DataRow,
    ) -> SqlResult<()> {
        let Some(bytes) = value else {
            data.null(self.out);
            return Ok(());
        };
        let ty = self.columns[k].ty;
        let converts = self.presentation.encoding.converts() && may_have_text(ty);
        if self.presentation.formats.get(k) == Format::Binary && !converts && is_sent_as_stored(ty)
        {
            return data.bytes(self.out, bytes);
        }
        match ty.uncollated() {
            SqlType::Text
            | SqlType::Varchar
            | SqlType::Bpchar
            | SqlType::Name
            | SqlType::Json
            | SqlType::Unknown
                if !converts =>
            {
                data.bytes(self.out, bytes)
            }
            SqlType::Jsonb if !converts && bytes.first() == Some(&binary_format::JSONB_VERSION) => {
                data.bytes(self.out, &bytes[1..])
            }
            // Other types are decoded first. Only variable-width values allocate, and they are
            // rare.
            _ => {
                let value = binary_format::decode(ty, bytes)?;
                self.datum(k, &value, data)
            }
        }
    }
}

/// Returns whether the stored bytes of the type are known to equal its binary format for clients.
fn is_sent_as_stored(ty: SqlType) -> bool {
    use SqlType as T;
    matches!(ty, T::Bool | T::Int2 | T::Int4 | T::Int8 | T::Float4 | T::Float8 | T::Numeric)
        || matches!(ty, T::Date | T::Timestamp | T::TimestampTz | T::Uuid | T::Bytea | T::Jsonb)
}

/// Returns whether values of the type can contain non-ASCII characters.
pub fn may_have_text(ty: SqlType) -> bool {
    let ty = ty.element().unwrap_or(ty);
    matches!(ty.info().category, 'C' | 'E' | 'S')
        || (ty.is_stored_raw() && ty != SqlType::Tid)
        || matches!(
            ty,
            SqlType::Xml
                | SqlType::Json
                | SqlType::Jsonb
                | SqlType::Jsonpath
                | SqlType::Record
                | SqlType::Unknown
        )
}

/// Returns the error (SQLSTATE 54000) for rows that exceed a writer's limit. A client sees it only
/// for a single row.
fn too_large() -> SqlError {
    SqlError::new(SqlState::ProgramLimitExceeded, "the result of the statement is too large")
        .with_hint("Select fewer or shorter values per row.")
}

impl RowSink for RowWriter<'_> {
    /// Appends a row. Fails with SQLSTATE 54000 if a limit is exceeded, 53200 if all buffered
    /// results together are, and XX000 if the row has the wrong number of columns.
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.check_width(values.len())?;
        self.write(|writer, k, data| writer.datum(k, &values[k], data))
    }

    fn restart(&mut self) {
        self.clear_buffer();
        self.overflow.iter_mut().for_each(|overflow| overflow.rows.clear());
        self.rows = 0;
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.overflow.as_mut().map_or(Poll::Ready(Ok(())), |overflow| overflow.rows.poll_flush())
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        self.check_width(columns.len())?;
        self.write(|writer, k, data| {
            let at = usize::from(columns[k]);
            if !row.has_bytes(at) {
                return writer.datum(k, &row.datum(at)?, data);
            }
            writer.stored_value(k, row.raw(at)?, data)
        })
    }

    fn message_formats(
        &self,
        columns: &[ResultColumn],
        style: &FormatSettings,
    ) -> Option<ColumnFormats> {
        let is_same_type = |(own, other): (&ResultColumn, &ResultColumn)| own.ty == other.ty;
        let has_columns = std::ptr::eq(self.columns, columns)
            || self.columns.len() == columns.len()
                && self.columns.iter().zip(columns).all(is_same_type);
        if !has_columns || self.presentation.encoding.converts() || self.style() != style {
            return None;
        }
        self.presentation.formats.compact(columns.len())
    }

    /// Appends the messages. Has the errors of [`RowWriter::row`], and fails with XX000 if a
    /// message is not a whole `DataRow`.
    fn messages(&mut self, mut messages: &[u8]) -> SqlResult<()> {
        while !messages.is_empty() {
            let (width, length) = measure_data_row(messages)
                .ok_or_else(|| SqlError::internal("malformed DataRow message in a response"))?;
            self.check_width(width)?;
            let (start, (message, rest)) = (self.out.len(), messages.split_at(length));
            self.out.extend_from_slice(message);
            if self.out.len() > self.reserved {
                self.reserve().inspect_err(|_| self.out.truncate(start))?;
            }
            self.end_row()?;
            messages = rest;
        }
        Ok(())
    }
}

/// Returns the number of values and the size in bytes of the `DataRow` message with which
/// `messages` start, or `None` if they do not start with a whole one.
fn measure_data_row(messages: &[u8]) -> Option<(usize, usize)> {
    let header = messages.first_chunk::<7>()?;
    let [b'D', length @ .., high, low] = *header else { return None };
    let (width, length) =
        (u16::from_be_bytes([high, low]), u32::from_be_bytes(length) as usize + 1);
    (header.len() <= length && length <= messages.len()).then_some((width.into(), length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_exec::Budget;
    use basalt_types::row::RowLayout;

    fn unlimited_memory() -> Memory {
        Memory::new(usize::MAX, &Budget::unlimited())
    }

    fn plain(formats: &ResultFormats) -> ResultEncoding<'_> {
        ResultEncoding { formats, style: FormatSettings::defaults(), encoding: Encoding::UTF8 }
    }

    fn column(ty: SqlType) -> ResultColumn {
        ResultColumn { name: "c".into(), ty, typmod: -1, origin: None, domain: None }
    }

    fn values() -> Vec<(SqlType, Datum)> {
        vec![
            (SqlType::Int4, Datum::Int4(-42)),
            (SqlType::Int8, Datum::Int8(i64::MAX)),
            (SqlType::Bool, Datum::Bool(true)),
            (SqlType::Text, Datum::text("käse")),
            (SqlType::Float8, Datum::Float8(1.5)),
            (SqlType::Uuid, Datum::Uuid([7; 16])),
            (SqlType::TimestampTz, Datum::Timestamp(86_400_000_000)),
            (SqlType::Text, Datum::Null),
        ]
    }

    /// Checks that a row encodes to the same `DataRow` message from its stored bytes as from
    /// datums, in both text and binary format.
    #[test]
    fn stored_rows_and_value_rows_agree() {
        let columns: Vec<ResultColumn> = values().iter().map(|(ty, _)| column(*ty)).collect();
        let datums: Vec<Datum> = values().into_iter().map(|(_, value)| value).collect();
        let layout = RowLayout::from_types(values().iter().map(|(ty, _)| *ty), 1);
        let mut stored = Vec::new();
        layout.encode(&datums, &mut stored).unwrap();
        let all: Vec<ColumnIndex> = (0..columns.len() as ColumnIndex).collect();
        for codes in [vec![], vec![Format::Binary]] {
            let formats = ResultFormats { codes, ..ResultFormats::default() };
            let (mut a, mut b) = (Vec::new(), Vec::new());
            RowWriter::new(&mut a, &columns, plain(&formats), 1 << 20, &unlimited_memory())
                .row(&datums)
                .unwrap();
            RowWriter::new(&mut b, &columns, plain(&formats), 1 << 20, &unlimited_memory())
                .stored(RowRef::new(&layout, &stored).unwrap(), &all)
                .unwrap();
            assert_eq!(a, b);
            assert_eq!(a[0], b'D');
        }
    }

    #[test]
    fn only_whole_messages_of_the_right_width_are_copied() {
        let (columns, formats) = ([column(SqlType::Text)], ResultFormats::default());
        let (mut messages, mut copy, memory) = (Vec::new(), Vec::new(), unlimited_memory());
        let mut writer = RowWriter::new(&mut messages, &columns, plain(&formats), 99, &memory);
        writer.row(&[Datum::text("a")]).and(writer.row(&[Datum::Null])).unwrap();
        let mut writer = RowWriter::new(&mut copy, &columns, plain(&formats), 30, &memory);
        for malformed in
            [&messages[..11], b"E\0\0\0\x06\0\x01", b"D\0\0\0\0\0\x01", b"D\0\0\0\x06\0\0"]
        {
            assert_eq!(writer.messages(malformed).unwrap_err().state, SqlState::InternalError);
        }
        writer.messages(&messages).unwrap();
        assert_eq!(writer.messages(&messages).unwrap_err().state, SqlState::ProgramLimitExceeded);
        assert_eq!(writer.rows(), 2);
        assert_eq!(copy, messages);
    }

    #[test]
    fn results_are_bounded() {
        let columns = [column(SqlType::Text)];
        let formats = ResultFormats::default();
        let mut out = b"earlier".to_vec();
        let memory = unlimited_memory();
        let mut writer = RowWriter::new(&mut out, &columns, plain(&formats), 40, &memory);
        writer.row(&[Datum::text("0123456789")]).unwrap();
        let error = writer.row(&[Datum::text("0123456789")]).unwrap_err();
        assert_eq!(error.state, SqlState::ProgramLimitExceeded);
        writer.restart();
        assert_eq!(writer.rows(), 0);
        assert_eq!(out, b"earlier");
    }

    #[test]
    fn large_results_are_charged_to_the_budget_until_dropped() {
        let columns = [column(SqlType::Text)];
        let formats = ResultFormats::default();
        let budget = Budget::for_instance(1 << 20);
        let memory = Memory::new(usize::MAX, &budget);
        let mut out = b"earlier".to_vec();
        let mut writer = RowWriter::new(&mut out, &columns, plain(&formats), 10 << 20, &memory);
        let row = [Datum::text("x".repeat(10_000))];
        let rows = (0..200).take_while(|_| writer.row(&row).is_ok()).count();
        // One account may hold eight ninths of a budget.
        assert!((93..=100).contains(&rows), "{rows}");
        let error = writer.row(&row).unwrap_err();
        assert_eq!(error.state, SqlState::OutOfMemory);
        writer.restart();
        assert_eq!(budget.used(), 7, "only the remaining bytes stay charged");
        for _ in 0..50 {
            writer.row(&row).unwrap();
        }
        assert!(memory.used() <= out.len() && budget.used() > 400_000, "{}", budget.used());
        drop(memory);
        assert_eq!(budget.used(), 0);
    }

    /// Checks that a row that repeats one long value fails as soon as it reaches the size limit,
    /// not at the end of the row. Covers datums and stored bytes, in text and binary format.
    #[test]
    fn one_row_is_bounded() {
        let columns: Vec<ResultColumn> = (0..1_000).map(|_| column(SqlType::Text)).collect();
        let long = Datum::text("x".repeat(10_000));
        let layout = RowLayout::from_types([SqlType::Text], 1);
        let mut stored = Vec::new();
        layout.encode(std::slice::from_ref(&long), &mut stored).unwrap();
        for codes in [vec![], vec![Format::Binary]] {
            let formats = ResultFormats { codes, ..ResultFormats::default() };
            let mut out = b"earlier".to_vec();
            let memory = unlimited_memory();
            let mut writer = RowWriter::new(&mut out, &columns, plain(&formats), 25_000, &memory);
            let errors = [
                writer.row(&vec![long.clone(); 1_000]).unwrap_err(),
                writer.stored(RowRef::new(&layout, &stored).unwrap(), &[0; 1_000]).unwrap_err(),
            ];
            assert!(errors.iter().all(|error| error.state == SqlState::ProgramLimitExceeded));
            assert_eq!(out, b"earlier");
            assert!(out.capacity() < 100_000, "{}", out.capacity());
        }
    }
}
